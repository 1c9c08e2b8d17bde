//! Benchmarks of streams: watches and keep-alives. The two servers take turns as in `compare`, with a fresh member each
//! time.
//!
//! One client thread handles all streams. It counts events without decoding them, which takes so little time that
//! the results show the speed of the server. The client waits for every expected event, so a server that loses
//! events fails.

use crate::args::Args;
use crate::client::{self, Calls, frame};
use crate::compare::{Side, servers};
use crate::report::{cells_of, columns_of, median, print_head};
use crate::servers::{Bound, Cluster, Echo};
use crate::usage;
use bytes::Bytes;
use hdrhistogram::Histogram;
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::*;
use prost::Message;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::LocalSet;

/// The results of a scenario. Each has a name, which includes the unit, and a value.
pub type Figures = Vec<(&'static str, f64)>;

/// The time limit for creating all watchers, and for receiving all expected events after the last write.
const EVENTS_WITHIN: Duration = Duration::from_secs(60);
const CONNECTIONS: usize = 10;
const STREAMS: usize = 10;
const FILL_CLIENTS: usize = 8;
/// The protobuf field number of `events` in a `WatchResponse`.
const EVENTS: u64 = 11;

struct Scenario {
    name: &'static str,
    run: fn(&mut Run) -> Result<Figures, String>,
}

const SCENARIOS: &[Scenario] = &[
    Scenario { name: "watch-1x10000", run: |run| fan_out(run, 1, 100) },
    Scenario { name: "watch-100x1000", run: |run| fan_out(run, 100, 10) },
    Scenario { name: "watch-latency", run: |run| latency(run) },
    Scenario { name: "keep-alive", run: |run| keep_alive(run) },
];

struct Run {
    cluster: Cluster,
    endpoint: String,
    seconds: Duration,
}

pub fn main(mut args: Args) -> Result<bool, String> {
    let sides = servers(&mut args)?;
    let rounds: usize = args.value("--rounds", 5)?;
    let seconds = args.seconds("--seconds", 3.0)?;
    let all = SCENARIOS.iter().map(|scenario| scenario.name).collect::<Vec<_>>().join(",");
    let only: Vec<String> = args.list("--only", &all)?;
    let dir = args.text("--dir")?.map_or_else(|| PathBuf::from("target/bench"), PathBuf::from);
    args.finish()?;
    if let Some(unknown) = only.iter().find(|name| SCENARIOS.iter().all(|scenario| scenario.name != **name)) {
        return Err(format!("--only {unknown}: there are {all}"));
    }
    let names: Vec<&str> = SCENARIOS
        .iter()
        .map(|scenario| scenario.name)
        .filter(|name| only.iter().any(|wanted| wanted == name))
        .collect();
    let (_, good) = in_turns(&sides, &names, rounds, |name, side| {
        let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name).expect("it is one of them");
        turn(scenario, side, &dir, seconds)
    });
    Ok(good)
}

/// A line of the printed table: one result of a scenario, with the medians of the first and the last server.
pub struct Line {
    pub scenario: String,
    pub what: &'static str,
    pub a: f64,
    pub b: f64,
}

/// Runs the scenarios one after another. In each scenario, the servers take turns (A B A B ...). Prints the results
/// of each scenario when it ends. Returns all printed lines, and `false` if something failed.
pub fn in_turns(
    sides: &[Side],
    scenarios: &[&str],
    rounds: usize,
    turn: impl Fn(&str, &Side) -> Result<Figures, String>,
) -> (Vec<Line>, bool) {
    print_head(&format!("scenario | what | {}", columns_of(sides)));
    let (mut lines, mut good) = (Vec::new(), true);
    for &scenario in scenarios {
        let mut figures: Vec<Vec<Figures>> = vec![Vec::new(); sides.len()];
        for round in 1..=rounds {
            for (side, of_side) in sides.iter().zip(&mut figures) {
                usage::progress(&format!("{scenario}: {}, round {round} of {rounds}", side.name));
                match turn(scenario, side) {
                    Ok(measured) => of_side.push(measured),
                    Err(why) => {
                        good = false;
                        println!("| {scenario} | failed | {}: {why} | | |", side.name);
                    }
                }
            }
        }
        usage::progress("");
        let Some(first) = figures.iter().flatten().next_back() else { continue };
        for (nth, &(what, _)) in first.iter().enumerate() {
            let of_side = |rounds: &Vec<Figures>| median(&Vec::from_iter(rounds.iter().map(|figures| figures[nth].1)));
            let medians = Vec::from_iter(figures.iter().map(of_side));
            println!("| {scenario} | {what} | {} |", cells_of(&medians));
            lines.push(Line { scenario: scenario.to_owned(), what, a: medians[0], b: medians[sides.len() - 1] });
        }
    }
    (lines, good)
}

fn turn(scenario: &Scenario, side: &Side, dir: &Path, seconds: Duration) -> Result<Figures, String> {
    let cluster = Cluster::start(&side.program, &[0], &dir.join(format!("streams-{}", std::process::id())), &[])?;
    let endpoint = cluster.endpoints().remove(0);
    let mut run = Run { cluster, endpoint, seconds };
    let figures = (scenario.run)(&mut run)?;
    run.cluster.check()?;
    Ok(figures)
}

/// Runs a scenario's client on this thread.
pub fn on_this_thread<T>(client: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|why| why.to_string())?;
    LocalSet::new().block_on(&runtime, client)
}

/// Everything that the watchers have received so far.
#[derive(Default)]
struct Received {
    created: usize,
    events: usize,
    /// For each message, the latency of its first event, measured from the time at which the write was sent.
    latency_us: Option<Histogram<u64>>,
    broken: Option<String>,
}

/// Opens `CONNECTIONS` connections with `STREAMS` streams each, and creates `watchers` watchers on each stream. All
/// of them watch the keys that begin with `w`.
async fn watch(run: &Run, watchers: usize, received: &Rc<RefCell<Received>>) -> Result<(), String> {
    for _ in 0..CONNECTIONS {
        let calls = Calls::open(&run.endpoint).await?;
        for _ in 0..STREAMS {
            let create = WatchCreateRequest { key: b"w".to_vec(), range_end: b"x".to_vec(), ..Default::default() };
            let create = frame(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).freeze();
            let requests: Vec<u8> = std::iter::repeat_n(&create[..], watchers).flatten().copied().collect();
            let mut stream = calls.stream(client::WATCH).await?;
            stream.send(requests.into(), false)?;
            let received = received.clone();
            tokio::task::spawn_local(async move {
                let ended = loop {
                    match stream.message().await {
                        Ok(Some(message)) => count(&message, &mut received.borrow_mut()),
                        Ok(None) => break "a stream ended".to_owned(),
                        Err(why) => break why,
                    }
                };
                received.borrow_mut().broken = Some(ended);
            });
        }
    }
    let wanted = CONNECTIONS * STREAMS * watchers;
    until(received, "the watchers to be created", |received| received.created == wanted).await
}

fn count(message: &[u8], received: &mut Received) {
    let mut rest = message;
    let before = received.events;
    let mut is_created = false;
    while let Ok((field, wire_type)) = prost::encoding::decode_key(&mut rest) {
        if field == 3 {
            is_created = true;
        }
        if u64::from(field) == EVENTS {
            received.events += 1;
            if received.events == before + 1
                && let Some(histogram) = &mut received.latency_us
            {
                let mut event = rest;
                let length = prost::encoding::decode_varint(&mut event).unwrap_or(0) as usize;
                let event = lockstep_proto::mvccpb::Event::decode(&event[..length.min(event.len())]);
                let sent =
                    event.ok().and_then(|event| Some(u64::from_le_bytes(event.kv?.value.get(..8)?.try_into().ok()?)));
                if let Some(sent) = sent {
                    let _ = histogram.record(now_us().saturating_sub(sent).max(1));
                }
            }
        }
        let context = prost::encoding::DecodeContext::default();
        if prost::encoding::skip_field(wire_type, field, &mut rest, context).is_err() {
            received.broken = Some("a response is not a WatchResponse".to_owned());
            return;
        }
    }
    received.created += usize::from(is_created);
}

fn now_us() -> u64 {
    static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    START.get_or_init(Instant::now).elapsed().as_micros() as u64
}

async fn until(received: &Rc<RefCell<Received>>, what: &str, done: impl Fn(&Received) -> bool) -> Result<(), String> {
    let deadline = Instant::now() + EVENTS_WITHIN;
    loop {
        {
            let received = received.borrow();
            if let Some(why) = &received.broken {
                return Err(why.clone());
            }
            if done(&received) {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "waited 60 s for {what}: {} events, {} watchers",
                    received.events, received.created
                ));
            }
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Sends one put after another until the given time. Returns how many puts were acknowledged.
async fn put(calls: Calls, key: String, until: Instant, pause: Option<Duration>) -> Result<usize, String> {
    let mut count = 0;
    while Instant::now() < until {
        let mut value = vec![0; 256];
        value[..8].copy_from_slice(&now_us().to_le_bytes());
        let put = PutRequest { key: key.clone().into(), value: value.into(), ..Default::default() };
        calls.unary::<PutResponse>(client::PUT, &put).await?;
        count += 1;
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
    }
    Ok(count)
}

fn fan_out(run: &Run, writers: usize, watchers: usize) -> Result<Figures, String> {
    on_this_thread(async {
        let received = Rc::new(RefCell::new(Received::default()));
        watch(run, watchers, &received).await?;
        let (cpu, start) = (run.cluster.cpu_seconds(), Instant::now());
        let mut writing = Vec::new();
        for writer in 0..writers {
            let calls = Calls::open(&run.endpoint).await?;
            writing.push(tokio::task::spawn_local(put(calls, format!("w{writer}"), start + run.seconds, None)));
        }
        let mut puts = 0;
        for writer in writing {
            puts += writer.await.map_err(|why| why.to_string())??;
        }
        let expected = puts * CONNECTIONS * STREAMS * watchers;
        until(&received, "the expected events", |received| received.events >= expected).await?;
        let seconds = start.elapsed().as_secs_f64();
        let cpu = run.cluster.cpu_seconds() - cpu;
        if received.borrow().events != expected {
            return Err(format!("expected {expected} events, received {}", received.borrow().events));
        }
        Ok(vec![
            ("events/s", expected as f64 / seconds),
            ("server CPU us an event", cpu * 1e6 / expected as f64),
            ("puts/s", puts as f64 / run.seconds.as_secs_f64()),
            ("RSS MiB, highest", run.cluster.memory_mib().1),
        ])
    })
}

/// Measures the latency from sending a put to receiving its event, with 1,000 watchers and up to 100 puts per
/// second.
fn latency(run: &Run) -> Result<Figures, String> {
    on_this_thread(async {
        let received = Rc::new(RefCell::new(Received::default()));
        watch(run, 10, &received).await?;
        received.borrow_mut().latency_us = Some(Histogram::new(3).expect("three digits"));
        let calls = Calls::open(&run.endpoint).await?;
        let puts = put(calls, "w".to_owned(), Instant::now() + run.seconds, Some(Duration::from_millis(10))).await?;
        let expected = puts * CONNECTIONS * STREAMS * 10;
        until(&received, "the expected events", |received| received.events >= expected).await?;
        let received = received.borrow();
        let histogram = received.latency_us.as_ref().expect("the histogram is set");
        let us = |quantile: f64| histogram.value_at_quantile(quantile) as f64;
        Ok(vec![("p50 us", us(0.5)), ("p99 us", us(0.99))])
    })
}

/// Measures keep-alives on 100 streams. Each stream has its own lease, and sends a keep-alive as soon as the
/// previous one is answered. The echo server then gets the same load: no server can need less than it does.
fn keep_alive(run: &Run) -> Result<Figures, String> {
    let (rate, cpu_us) = renew(&run.endpoint, run.seconds, || run.cluster.cpu_seconds())?;
    let echo = Echo::start(Bound::Plain, run.cluster.dir())?;
    let (_, echo_us) = renew(&echo.endpoints[0], run.seconds, || echo.cpu_seconds())?;
    Ok(vec![("keep-alives/s", rate), ("server CPU us each", cpu_us), ("echo server CPU us each", echo_us)])
}

/// Returns the keep-alives per second, and the server's microseconds of CPU for each.
fn renew(endpoint: &str, seconds: Duration, cpu_seconds: impl Fn() -> f64) -> Result<(f64, f64), String> {
    on_this_thread(async {
        let calls = Calls::open(endpoint).await?;
        let mut streams = Vec::new();
        for _ in 0..100 {
            let granted: LeaseGrantResponse =
                calls.unary(client::GRANT, &LeaseGrantRequest { ttl: 600, id: 0 }).await?;
            streams.push((granted.id, calls.stream(client::KEEP_ALIVE).await?));
        }
        let (cpu, start) = (cpu_seconds(), Instant::now());
        let end = start + seconds;
        let keeping = streams.into_iter().map(|(id, mut stream)| {
            tokio::task::spawn_local(async move {
                let request = frame(&LeaseKeepAliveRequest { id }).freeze();
                let mut count = 0usize;
                while Instant::now() < end {
                    stream.send(request.clone(), false)?;
                    let answer = stream.message().await?.ok_or("a stream of keep-alives ended")?;
                    let answer = LeaseKeepAliveResponse::decode(&answer[..]).map_err(|why| why.to_string())?;
                    if answer.ttl <= 0 {
                        return Err("a lease expired despite keep-alives".to_owned());
                    }
                    count += 1;
                }
                Ok::<_, String>(count)
            })
        });
        let mut count = 0;
        for stream in keeping.collect::<Vec<_>>() {
            count += stream.await.map_err(|why| why.to_string())??;
        }
        Ok((count as f64 / start.elapsed().as_secs_f64(), (cpu_seconds() - cpu) * 1e6 / count as f64))
    })
}

/// Writes `keys` keys with values of 256 B, in transactions of 100 puts. The values differ between generations.
pub async fn fill(calls: &Calls, keys: usize, generation: usize) -> Result<(), String> {
    let filling = (0..FILL_CLIENTS).map(|client| {
        let calls = calls.clone();
        tokio::task::spawn_local(async move {
            for first in (client * 100..keys).step_by(FILL_CLIENTS * 100) {
                let put = |nth: usize| {
                    let put = PutRequest {
                        key: format!("k{nth:08}").into(),
                        value: Bytes::from(vec![(nth + generation) as u8; 256]),
                        ..Default::default()
                    };
                    RequestOp { request: Some(Op::RequestPut(put)) }
                };
                let txn =
                    TxnRequest { success: (first..keys.min(first + 100)).map(put).collect(), ..Default::default() };
                calls.unary::<TxnResponse>(client::TXN, &txn).await?;
            }
            Ok::<_, String>(())
        })
    });
    for client in filling.collect::<Vec<_>>() {
        client.await.map_err(|why| why.to_string())??;
    }
    Ok(())
}
