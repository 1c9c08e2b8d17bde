//! The load generator. In the closed loop, each of N clients waits for its response before it sends the next
//! request. In the open loop, requests are due at a fixed rate, regardless of how fast the server responds. A
//! request that is due waits while all clients have requests in flight. In both loops, the clients share a few
//! connections.
//!
//! In the open loop, latency is measured from the time at which a request was due, so a stalled server cannot hide
//! its stall. A run counts only responses that arrive in the measured time. After this time, the run waits for the
//! remaining responses, but at most for [`GRACE`]. Requests that still have no response are counted as unfinished.

use crate::args::Args;
use crate::client::{self, FRAME_HEAD, Failure};
use crate::usage;
use crate::wire::{Conn, LONGEST_BODY};
use hdrhistogram::Histogram;
use lockstep_proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, StatusResponse};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

const MOST_CONNS: usize = 64;
/// Far more than a compressor looks back.
const VARIED_LETTERS: usize = 16 << 20;
/// How long a client pauses after a failure.
const REST: Duration = Duration::from_millis(10);
/// How long a run waits for the remaining responses after the measured time.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Op {
    Put,
    Linearizable,
    Serializable,
}

impl Op {
    pub fn name(self) -> &'static str {
        match self {
            Op::Put => "put",
            Op::Linearizable => "linearizable",
            Op::Serializable => "serializable",
        }
    }
}

impl FromStr for Op {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ops = [Op::Put, Op::Linearizable, Op::Serializable];
        let found = ops.into_iter().find(|op| text.len() >= 3 && op.name().starts_with(text));
        found.ok_or_else(|| "an operation is put, linearizable or serializable".into())
    }
}

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Load {
    pub op: Op,
    pub endpoints: Vec<String>,
    pub clients: usize,
    pub conns: usize,
    pub threads: usize,
    /// The number of requests per second in the open loop; `None` in the closed loop.
    pub rate: Option<f64>,
    pub key_size: usize,
    pub value_size: usize,
    /// Whether each put has other random letters. Otherwise all have the same value, which compresses to nothing.
    pub varied: bool,
    pub keys: u64,
    pub sequential: bool,
    pub seed: u64,
    pub warm_up: Duration,
    pub seconds: Duration,
    /// If set, the run ends after this many requests. All of them are measured, and there is no warm-up.
    pub total: Option<u64>,
}

impl Load {
    pub fn new(op: Op, endpoints: Vec<String>, clients: usize) -> Self {
        let cores = std::thread::available_parallelism().map_or(2, |n| n.get());
        Load {
            op,
            endpoints,
            clients,
            conns: clients.clamp(1, 8),
            threads: (cores / 2).clamp(1, 4),
            rate: None,
            key_size: 8,
            value_size: 256,
            varied: false,
            keys: 10_000,
            sequential: false,
            seed: 1,
            warm_up: Duration::from_secs(1),
            seconds: Duration::from_secs(5),
            total: None,
        }
    }

    /// Returns the settings of a run that writes every key once.
    pub fn fill(&self) -> Self {
        let clients = 100;
        let total = Some(self.keys);
        let seconds = Duration::from_secs(120);
        let warm_up = Duration::ZERO;
        Load { op: Op::Put, clients, conns: 4, sequential: true, total, seconds, warm_up, rate: None, ..self.clone() }
    }
}

/// The results of a run. They cover only the measured time, without the warm-up.
pub struct Outcome {
    pub ops: u64,
    pub seconds: f64,
    /// The latencies in nanoseconds.
    pub latency: Histogram<u64>,
    pub errors: BTreeMap<String, u64>,
    /// The number of requests that still had no response when the run stopped waiting, [`GRACE`] after the measured
    /// time.
    pub unfinished: u64,
    pub client_cpu_seconds: f64,
}

impl Outcome {
    pub fn ops_per_second(&self) -> f64 {
        self.ops as f64 / self.seconds
    }

    pub fn percentile_us(&self, percentile: f64) -> f64 {
        self.latency.value_at_percentile(percentile) as f64 / 1000.0
    }

    pub fn failed(&self) -> u64 {
        self.errors.values().sum::<u64>() + self.unfinished
    }

    pub fn to_json(&self) -> Value {
        let us = |p| round(self.percentile_us(p));
        json!({
            "ops": self.ops, "seconds": round(self.seconds), "ops_per_second": round(self.ops_per_second()),
            "mean_us": round(self.latency.mean() / 1000.0), "p50_us": us(50.0), "p90_us": us(90.0),
            "p99_us": us(99.0), "p999_us": us(99.9), "max_us": round(self.latency.max() as f64 / 1000.0),
            "client_cpu_us_per_request": round(self.client_cpu_seconds * 1e6 / self.ops.max(1) as f64),
            "errors": self.errors, "unfinished": self.unfinished,
        })
    }
}

pub fn main(mut args: Args) -> Result<bool, String> {
    let endpoints = args.list("--endpoints", "127.0.0.1:2379")?;
    let mut load = Load::new(args.value("--op", Op::Put)?, endpoints, args.value("--clients", 100)?);
    load.rate = args.optional("--rate")?;
    load.conns = args.value("--conns", load.conns)?;
    load.threads = args.value("--threads", load.threads)?;
    load.key_size = args.value("--key-size", load.key_size)?;
    load.value_size = args.value("--value-size", load.value_size)?;
    load.keys = args.value("--keys", load.keys)?;
    load.sequential = args.flag("--sequential");
    load.seed = args.value("--seed", load.seed)?;
    load.warm_up = args.seconds("--warm-up", 1.0)?;
    load.total = args.optional("--total")?;
    load.seconds = args.seconds("--seconds", if load.total.is_some() { 600.0 } else { 5.0 })?;
    let (fill, leader) = (args.flag("--fill"), args.flag("--leader"));
    args.finish()?;
    if leader {
        load.endpoints = vec![find_leader(&load.endpoints)?];
    }
    if fill {
        run(&load.fill(), || ())?;
    }
    let (outcome, ..) = run(&load, || ())?;
    println!("{}", serde_json::to_string_pretty(&outcome.to_json()).expect("plain JSON"));
    Ok(outcome.ops > 0 && outcome.failed() == 0)
}

/// Finds the endpoint of the leader.
pub fn find_leader(endpoints: &[String]) -> Result<String, String> {
    crate::streams::on_this_thread(leader_index(endpoints)).map(|index| endpoints[index].clone())
}

pub async fn leader_index(endpoints: &[String]) -> Result<usize, String> {
    for (index, endpoint) in endpoints.iter().enumerate() {
        let status: StatusResponse = client::unary(endpoint, client::STATUS, &StatusRequest {}).await?;
        if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok(index);
        }
    }
    Err(format!("none of {} is the leader; wait for an election", endpoints.join(",")))
}

/// Runs a load. Calls `sample` at the start and at the end of the measured time, and returns both results.
pub fn run<T>(load: &Load, sample: impl Fn() -> T) -> Result<(Outcome, T, T), String> {
    check(load)?;
    let threads = load.threads.min(load.conns);
    let next = Arc::new(Counters::default());
    let (connected, ready) = mpsc::channel();
    let mut workers = Vec::new();
    for number in 0..threads {
        let (load, next, connected) = (load.clone(), next.clone(), connected.clone());
        let (go, start) = mpsc::channel::<Instant>();
        let run = move || worker(&load, number, threads, &next, &connected, &start);
        workers.push((std::thread::spawn(run), go));
    }
    drop(connected);
    for _ in 0..threads {
        ready.recv().map_err(|_| "a client thread stopped while it connected".to_string())??;
    }
    let start = Instant::now();
    for (_, go) in &workers {
        let _ = go.send(start);
    }
    let warm_up = if load.total.is_some() { Duration::ZERO } else { load.warm_up };
    std::thread::sleep((start + warm_up).saturating_duration_since(Instant::now()));
    let (first, own, opened) = (sample(), usage::own_cpu_seconds(), Instant::now());
    let deadline = opened + load.seconds;
    while Instant::now() < deadline && !(load.total.is_some() && workers.iter().all(|(t, _)| t.is_finished())) {
        let rest = deadline.saturating_duration_since(Instant::now());
        std::thread::sleep(if load.total.is_some() { rest.min(Duration::from_millis(2)) } else { rest });
    }
    let (last, own_after, seconds) = (sample(), usage::own_cpu_seconds(), opened.elapsed().as_secs_f64());
    let latency = histogram();
    let client_cpu_seconds = own_after - own;
    let mut outcome = Outcome { ops: 0, seconds, latency, errors: BTreeMap::new(), unfinished: 0, client_cpu_seconds };
    for (thread, _) in workers {
        let part = thread.join().map_err(|_| "a client thread panicked".to_string())?;
        outcome.ops += part.ops;
        outcome.unfinished += part.unfinished;
        outcome.latency.add(&part.latency).map_err(|why| why.to_string())?;
        for (text, count) in part.errors {
            *outcome.errors.entry(text).or_default() += count;
        }
    }
    Ok((outcome, first, last))
}

fn check(load: &Load) -> Result<(), String> {
    let wrong = |what: &str| Err(format!("a load needs {what}"));
    if load.clients == 0 || load.conns == 0 || load.threads == 0 || load.keys == 0 {
        return wrong("clients, conns, threads and keys of at least 1");
    }
    if load.key_size + load.value_size > LONGEST_BODY - 64 {
        return wrong("keys and values that fit one HTTP/2 frame, 16 KiB together");
    }
    if load.conns > MOST_CONNS || load.endpoints.is_empty() {
        return wrong("an endpoint and at most 64 connections");
    }
    if !(4..=4096).contains(&load.key_size) || load.keys.ilog10() as usize >= load.key_size {
        return wrong("a key size of 4 to 4096 bytes that holds the number of keys in decimal");
    }
    if load.rate.is_some_and(|rate| !(rate.is_finite() && rate > 0.0)) {
        return wrong("a rate above 0");
    }
    Ok(())
}

/// The results of one thread. [`run`] adds them up to an [`Outcome`].
struct Part {
    ops: u64,
    latency: Histogram<u64>,
    errors: BTreeMap<String, u64>,
    unfinished: u64,
}

impl Part {
    fn record(&mut self, took: Duration, result: Result<(), Failure>) {
        match result {
            Ok(()) => {
                self.ops += 1;
                self.latency.saturating_record(took.as_nanos() as u64);
            }
            Err(why) => {
                // Error messages may contain text that differs each time, so only the first 20 different messages
                // are counted separately.
                let known = self.errors.contains_key(why.as_ref()) || self.errors.len() < 20;
                let text = if known { why.into_owned() } else { "other errors".into() };
                *self.errors.entry(text).or_default() += 1;
            }
        }
    }
}

fn worker(
    load: &Load,
    number: usize,
    threads: usize,
    next: &Arc<Counters>,
    connected: &mpsc::Sender<Result<(), String>>,
    start: &mpsc::Receiver<Instant>,
) -> Part {
    let part = Part { ops: 0, latency: histogram(), errors: BTreeMap::new(), unfinished: 0 };
    let mine = (number..load.conns).step_by(threads);
    let endpoints: Vec<_> = mine.map(|conn| load.endpoints[conn % load.endpoints.len()].clone()).collect();
    let lines: Result<Vec<_>, _> = endpoints.iter().map(|endpoint| Line::open(endpoint, path(load.op))).collect();
    let lines = match lines {
        Ok(lines) => lines,
        Err(why) => {
            let _ = connected.send(Err(why));
            return part;
        }
    };
    let _ = connected.send(Ok(()));
    let Ok(start) = start.recv() else { return part };
    let clients = load.clients / threads + usize::from(number < load.clients % threads);
    let warm_up = if load.total.is_some() { Duration::ZERO } else { load.warm_up };
    let pace = load.rate.map(|rate| Pace { start, each: threads as f64 / rate, first: number as f64 / rate, sent: 0 });
    Driver {
        window: (start + warm_up, start + warm_up + load.seconds),
        requests: Requests::new(load, number as u64, next.clone()),
        path: path(load.op),
        since: vec![start; clients],
        idle: (0..clients).rev().collect(),
        resting: VecDeque::new(),
        pace,
        lines,
        part,
    }
    .run()
}

/// A connection, and the clients whose requests wait until the connection accepts another request.
struct Line {
    endpoint: String,
    conn: Option<Conn>,
    queue: VecDeque<usize>,
}

impl Line {
    fn open(endpoint: &str, path: &str) -> Result<Line, String> {
        let conn = Some(Conn::open(endpoint, path)?);
        Ok(Line { endpoint: endpoint.to_string(), conn, queue: VecDeque::new() })
    }
}

/// The times at which one thread sends its requests in the open loop.
struct Pace {
    start: Instant,
    each: f64,
    first: f64,
    sent: u64,
}

impl Pace {
    fn due(&self) -> Instant {
        self.start + Duration::from_secs_f64(self.first + self.sent as f64 * self.each)
    }
}

/// Runs the clients of one thread on the connections of this thread. A client is identified by its index, and has
/// at most one request in flight.
struct Driver {
    window: (Instant, Instant),
    requests: Requests,
    path: &'static str,
    lines: Vec<Line>,
    /// For each client, the time from which the latency of its request is measured.
    since: Vec<Instant>,
    /// In the open loop, the clients that can send the next request. In the closed loop, this list is empty once the
    /// run has started.
    idle: Vec<usize>,
    /// Clients that pause after a failure, each with the end of its pause. Without these pauses, a broken server
    /// would cause a busy loop.
    resting: VecDeque<(Instant, usize)>,
    pace: Option<Pace>,
    part: Part,
}

impl Driver {
    fn run(mut self) -> Part {
        let mut events = Vec::new();
        if self.pace.is_none() {
            let clients = std::mem::take(&mut self.idle);
            let now = Instant::now();
            clients.into_iter().rev().for_each(|client| self.begin(client, now));
        }
        loop {
            let now = Instant::now();
            self.wake(now);
            let waiting = self.waiting();
            let idle = waiting == 0 && self.resting.is_empty();
            if now >= self.window.1 + GRACE || idle && (now >= self.window.1 || self.pace.is_none()) {
                self.part.unfinished = waiting;
                return self.part;
            }
            self.flush();
            let ready = self.wait(now);
            for line in (0..self.lines.len()).filter(|line| ready[*line].revents != 0) {
                let Some(conn) = &mut self.lines[line].conn else { continue };
                let received = conn.receive(&mut events);
                let now = Instant::now();
                for event in events.drain(..) {
                    let result = event.result.and_then(|length| self.requests.check(length));
                    self.finish(event.token, now, result);
                }
                if let Err(why) = received {
                    self.lose(line, &why);
                }
                self.release(line);
            }
        }
    }

    /// Starts the requests that are due. In the closed loop, these are the requests of clients whose pause is over.
    /// In the open loop, these are the next requests of the schedule.
    fn wake(&mut self, now: Instant) {
        while self.resting.front().is_some_and(|(until, _)| *until <= now) {
            let (_, client) = self.resting.pop_front().expect("there is a front");
            if self.pace.is_some() { self.idle.push(client) } else { self.begin(client, now) }
        }
        while let Some(pace) = &mut self.pace {
            let due = pace.due();
            if due > now || due >= self.window.1 {
                return;
            }
            let Some(client) = self.idle.pop() else { return };
            pace.sent += 1;
            self.begin(client, due);
        }
    }

    /// Starts the next request of a client. The latency of this request is measured from `since`.
    fn begin(&mut self, client: usize, since: Instant) {
        if since >= self.window.1 || !self.requests.take() {
            return;
        }
        self.since[client] = since;
        let line = client % self.lines.len();
        self.lines[line].queue.push_back(client);
        self.release(line);
    }

    /// Sends the requests that wait for this connection, as many as it accepts. If the connection was lost, opens a
    /// new one, and a later call sends the requests. If no new connection can be opened, the requests fail.
    fn release(&mut self, line: usize) {
        let length = self.requests.length();
        let line = &mut self.lines[line];
        if let Some(conn) = &mut line.conn {
            while conn.can_send(length) {
                let Some(client) = line.queue.pop_front() else { return };
                conn.send(client, length, |out| self.requests.append(out));
            }
            return;
        }
        match Conn::open(&line.endpoint, self.path) {
            Ok(conn) => line.conn = Some(conn),
            Err(_) => {
                let now = Instant::now();
                for client in std::mem::take(&mut line.queue) {
                    self.finish(client, now, Err("cannot connect".into()));
                }
            }
        }
    }

    fn finish(&mut self, client: usize, now: Instant, result: Result<(), Failure>) {
        let good = result.is_ok();
        if now >= self.window.0 && now <= self.window.1 {
            self.part.record(now - self.since[client], result);
        }
        if !good {
            self.resting.push_back((now + REST, client));
        } else if self.pace.is_some() {
            self.idle.push(client);
        } else {
            self.begin(client, now);
        }
    }

    fn lose(&mut self, line: usize, why: &Failure) {
        let now = Instant::now();
        if let Some(mut conn) = self.lines[line].conn.take() {
            for client in conn.abandon() {
                self.finish(client, now, Err(why.clone()));
            }
        }
    }

    fn flush(&mut self) {
        for line in 0..self.lines.len() {
            if let Some(Err(why)) = self.lines[line].conn.as_mut().map(Conn::flush) {
                self.lose(line, &why);
            }
        }
    }

    fn waiting(&self) -> u64 {
        let active = |line: &Line| u64::from(line.conn.as_ref().map_or(0, Conn::active));
        self.lines.iter().map(|line| line.queue.len() as u64 + active(line)).sum()
    }

    /// Sleeps until a connection is ready or a request is due. Returns which connections are ready.
    fn wait(&self, now: Instant) -> [libc::pollfd; MOST_CONNS] {
        let mut until = if now < self.window.1 { self.window.1 } else { self.window.1 + GRACE };
        until = self.resting.front().map_or(until, |(rested, _)| until.min(*rested));
        if let Some(pace) = self.pace.as_ref().filter(|_| !self.idle.is_empty()) {
            until = until.min(pace.due());
        }
        let rest = until.saturating_duration_since(now);
        let timeout = libc::timespec { tv_sec: rest.as_secs() as i64, tv_nsec: i64::from(rest.subsec_nanos()) };
        let mut polled = [libc::pollfd { fd: -1, events: 0, revents: 0 }; MOST_CONNS];
        for (slot, line) in polled.iter_mut().zip(&self.lines) {
            if let Some(conn) = &line.conn {
                let write = if conn.wants_write() { libc::POLLOUT } else { 0 };
                *slot = libc::pollfd { fd: conn.fd(), events: libc::POLLIN | write, revents: 0 };
            }
        }
        // SAFETY: the array has at least as many elements as there are lines, the timeout is initialized, and the
        // signal mask may be null.
        unsafe { libc::ppoll(polled.as_mut_ptr(), self.lines.len() as libc::nfds_t, &timeout, std::ptr::null()) };
        polled
    }
}

/// Counters that all threads of a run share: the number of issued requests, and the next key if keys are written in
/// sequential order.
#[derive(Default)]
struct Counters {
    issued: AtomicU64,
    written: AtomicU64,
}

/// Builds the bodies of requests: copies an encoded template, and writes the digits of the key into the copy. Also
/// knows the minimum length of a response.
struct Requests {
    template: Vec<u8>,
    /// Varied values are cut from these letters. Empty if all values are the same.
    letters: Vec<u8>,
    value_size: usize,
    key_at: usize,
    key_size: usize,
    keys: u64,
    sequential: bool,
    shortest_answer: usize,
    counters: Arc<Counters>,
    total: u64,
    random: Cell<u64>,
}

impl Requests {
    fn new(load: &Load, stream: u64, counters: Arc<Counters>) -> Self {
        let key = vec![b'0'; load.key_size];
        let random = Cell::new(load.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(stream * 2 + 1));
        let letters = |count| (0..count).map(|_| b'a' + (step(&random) % 26) as u8).collect::<Vec<u8>>();
        let value = letters(load.value_size);
        let (template, shortest_answer) = match load.op {
            Op::Put => {
                let put = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
                (client::frame(&put), FRAME_HEAD)
            }
            Op::Linearizable | Op::Serializable => {
                let serializable = load.op == Op::Serializable;
                let range = RangeRequest { key: key.into(), serializable, ..Default::default() };
                (client::frame(&range), FRAME_HEAD + load.key_size + load.value_size)
            }
        };
        // The key is the first field of both messages. It follows a tag of one byte and a length of one or two
        // bytes.
        let key_at = FRAME_HEAD + 1 + if load.key_size < 128 { 1 } else { 2 };
        Requests {
            template: template.to_vec(),
            letters: letters(if load.varied && load.op == Op::Put { VARIED_LETTERS } else { 0 }),
            value_size: load.value_size,
            key_at,
            key_size: load.key_size,
            keys: load.keys,
            sequential: load.sequential,
            shortest_answer,
            counters,
            total: load.total.unwrap_or(u64::MAX),
            random,
        }
    }

    /// Claims the next request. Returns `false` if all requests of the run have been issued.
    fn take(&self) -> bool {
        self.total == u64::MAX || self.counters.issued.fetch_add(1, Ordering::Relaxed) < self.total
    }

    fn length(&self) -> usize {
        self.template.len()
    }

    /// Appends the body of the next request to `out`.
    fn append(&self, out: &mut Vec<u8>) {
        let mut key = match self.sequential {
            true => self.counters.written.fetch_add(1, Ordering::Relaxed) % self.keys,
            false => step(&self.random) % self.keys,
        };
        let at = out.len() + self.key_at;
        out.extend_from_slice(&self.template);
        if !self.letters.is_empty() {
            // The value is the last field.
            let from = step(&self.random) as usize % (self.letters.len() - self.value_size);
            out.truncate(out.len() - self.value_size);
            out.extend_from_slice(&self.letters[from..][..self.value_size]);
        }
        for digit in out[at..at + self.key_size].iter_mut().rev() {
            if key == 0 {
                break;
            }
            *digit = b'0' + (key % 10) as u8;
            key /= 10;
        }
    }

    /// Checks the length of a response. A read of an existing key returns at least the key and its value.
    fn check(&self, length: usize) -> Result<(), Failure> {
        if length < self.shortest_answer {
            return Err("the answer carries no value (was the key space filled?)".into());
        }
        Ok(())
    }
}

fn path(op: Op) -> &'static str {
    match op {
        Op::Put => client::PUT,
        Op::Linearizable | Op::Serializable => client::RANGE,
    }
}

/// A histogram of latencies in nanoseconds, up to ten minutes, with three significant digits.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(100, 600_000_000_000, 3).expect("the bounds are in order")
}

/// The random number generator splitmix64. It is cheap, and yields the same keys for the same seed.
pub fn step(state: &Cell<u64>) -> u64 {
    state.set(state.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    let mut x = state.get();
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

fn round(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}
