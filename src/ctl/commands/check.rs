//! `check perf | datascale`: `perf` writes keys at a fixed rate, and reports throughput and latency. `datascale`
//! writes a fixed number of keys, and reports how much memory the server uses for them.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lockstep_host::golang::quote;
use lockstep_host::net::dialer::Socket;
use lockstep_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::widen;
use crate::client::{Client, Log, Settings, block_on, never};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::progress;
use crate::{Context, Failure, code, discovery, emit, missing};

pub(crate) static PERF_FLAGS: &[Flag] = &[
    flag("load", Kind::Text, "s", "the load: s(small), m(medium), l(large), xl(xLarge)"),
    flag("prefix", Kind::Text, "/etcdctl-check-perf/", "prefix of the written keys"),
    flag("auto-compact", Kind::Bool, "false", "compact the store afterwards"),
    flag("auto-defrag", Kind::Bool, "false", "defragment the store afterwards"),
];
pub(crate) static DATASCALE_FLAGS: &[Flag] = &[
    flag("load", Kind::Text, "s", "the load: s(small), m(medium), l(large), xl(xLarge)"),
    flag("prefix", Kind::Text, "/etcdctl-check-datascale/", "prefix of the written keys"),
    flag("auto-compact", Kind::Bool, "false", "compact the store afterwards"),
    flag("auto-defrag", Kind::Bool, "false", "defragment the store afterwards"),
];
pub(crate) static DATASCALE_LONG: &str = "With several endpoints, the memory usage of the first one is measured.
";

const PERF_SECONDS: u64 = 60;
const CLEANUP_LIMIT: Duration = Duration::from_secs(30);
const RESIDENT: &str = "process_resident_memory_bytes";

/// A load: the number of puts (per second for `perf`, in total for `datascale`), and the number of clients.
struct Load {
    puts: u64,
    clients: usize,
}

impl Load {
    /// Reads `--load`. `puts` has the number of puts for each load, from small to extra large.
    fn of(flags: &Flags, puts: [u64; 4]) -> Result<Load, Failure> {
        let name = flags.text("load");
        let at = match name.as_str() {
            "s" | "small" => 0,
            "m" | "medium" => 1,
            "l" | "large" => 2,
            "xl" | "xLarge" => 3,
            _ => return Err(Failure::new(code::BAD_FEATURE, format!("unknown load option {name}"))),
        };
        Ok(Load { puts: puts[at], clients: [50, 200, 500, 1_000][at] })
    }
}

/// The clients that write, and their results.
struct Writers {
    clients: Vec<Client>,
    prefix: Vec<u8>,
    key_bytes: usize,
    value_bytes: usize,
    random: AtomicU64,
    outcome: Mutex<Outcome>,
}

#[derive(Default)]
struct Outcome {
    took_s: Vec<f64>,
    errors: BTreeMap<String, u64>,
}

pub(crate) fn perf(context: &mut Context) -> Result<(), Failure> {
    let load = Load::of(&context.flags, [150, 1_000, 8_000, 15_000])?;
    let writers = Arc::new(Writers::open(context, load.clients, (256, 1_024))?);
    block_on(async {
        if writers.has_keys().await? {
            let prefix = writers.prefix_shown();
            let quoted = quote(&writers.prefix);
            let text = format!("prefix {quoted} has keys. Delete with 'etcdctl del --prefix {prefix}' first");
            return Err(Failure::new(code::INVALID_INPUT, text));
        }
        let start = Instant::now();
        let end = start + Duration::from_secs(PERF_SECONDS);
        write_at_rate(&writers, load.puts, end).await?;
        let took_s = start.elapsed().as_secs_f64();
        writers.clean_up(context.flags.bool("auto-compact")).await?;
        let defragmented = writers.defragment(context.flags.bool("auto-defrag")).await;
        report(&writers.outcome.lock(), took_s, load.puts)?;
        defragmented
    })
}

/// Writes keys at a fixed rate until `end`, or until SIGINT.
async fn write_at_rate(writers: &Arc<Writers>, rate: u64, end: Instant) -> Result<(), Failure> {
    let drawn = tokio::spawn(async move {
        let bar = progress::bar(PERF_SECONDS);
        for _ in 0..PERF_SECONDS {
            sleep_until(Instant::now() + Duration::from_secs(1)).await;
            bar.inc(1);
        }
    });
    let (over, is_over) = watch::channel(false);
    // Tickets enter this queue at the fixed rate, and a client takes one for each put. If the clients are too slow,
    // the queue fills up, and further tickets wait. Tickets that are not in the queue at `end` are dropped.
    let (tickets, queue) = tokio::sync::mpsc::channel::<()>(writers.clients.len());
    let queue = Arc::new(tokio::sync::Mutex::new(queue));
    let mut tasks = JoinSet::new();
    for at in 0..writers.clients.len() {
        let (writers, queue) = (writers.clone(), queue.clone());
        tasks.spawn(async move {
            loop {
                if queue.lock().await.recv().await.is_none() {
                    return;
                }
                writers.put(at).await;
            }
        });
    }
    let mut ended = is_over.clone();
    let mut pace = interval(Duration::from_nanos(1_000_000_000 / rate));
    pace.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let pacing = tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = pace.tick() => if tickets.send(()).await.is_err() { return },
                () = sleep_until(end) => return,
                _ = ended.changed() => return,
            }
        }
    });
    let mut interrupt = signal(SignalKind::interrupt()).map_err(|why| Failure::new(code::ERROR, why.to_string()))?;
    let interrupted = tokio::select! {
        _ = pacing => false,
        _ = interrupt.recv() => true,
    };
    over.send_replace(true);
    while tasks.join_next().await.is_some() {}
    if interrupted {
        drawn.abort();
    } else {
        let _ = drawn.await;
    }
    Ok(())
}

fn report(outcome: &Outcome, took_s: f64, rate: u64) -> Result<(), Failure> {
    let mut well = outcome.errors.is_empty();
    let mut lines = errors(outcome);
    let mut judge = |good: bool, pass: String, fail: String| {
        well &= good;
        lines.push_str(if good { &pass } else { &fail });
        lines.push('\n');
    };
    let count = outcome.took_s.len() as f64;
    let rps = count / took_s;
    let writes = rps as u64 + 1;
    judge(
        rps / rate as f64 > 0.9,
        format!("PASS: Throughput is {writes} writes/s"),
        format!("FAIL: Throughput too low: {writes} writes/s"),
    );
    let slowest = outcome.took_s.iter().copied().fold(0.0, f64::max);
    judge(
        slowest <= 0.5,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    let average = outcome.took_s.iter().sum::<f64>() / count;
    let deviation = (outcome.took_s.iter().map(|took| (took - average).powi(2)).sum::<f64>() / count).sqrt();
    let is_even = deviation.is_nan() || deviation <= 0.1;
    judge(is_even, format!("PASS: Stddev is {deviation:.6}s"), format!("Stddev too high: {deviation:.6}s"));
    lines.push_str(if well { "PASS\n" } else { "FAIL\n" });
    emit(lines.as_bytes());
    if well { Ok(()) } else { Err(Failure::silent(code::ERROR)) }
}

fn errors(outcome: &Outcome) -> String {
    if outcome.errors.is_empty() {
        return String::new();
    }
    let lines = outcome.errors.iter().map(|(why, count)| format!("FAIL: ERROR({why}) -> {count}\n"));
    "FAIL: too many errors\n".to_string() + &lines.collect::<String>()
}

pub(crate) fn datascale(context: &mut Context) -> Result<(), Failure> {
    let load = Load::of(&context.flags, [10_000, 100_000, 1_000_000, 3_000_000])?;
    let writers = Arc::new(Writers::open(context, load.clients, (512, 512))?);
    let endpoint = discovery::given(&context.flags).into_iter().next().unwrap_or_default();
    block_on(async {
        if writers.has_keys().await? {
            let prefix = writers.prefix_shown();
            let quoted = quote(&writers.prefix);
            let text = format!("prefix {quoted} has keys. Delete with etcdctl del --prefix {prefix} first");
            return Err(Failure::new(code::INVALID_INPUT, text));
        }
        let before = memory(writers.settings(), &endpoint, "before").await?;
        let (puts, clients) = (load.puts, load.clients);
        emit(
            format!(
                "Start data scale check for work load [{puts} key-value pairs, 1024 bytes per key-value, {clients} \
                 concurrent clients].\n"
            )
            .as_bytes(),
        );
        write_all(&writers, puts).await;
        let after = memory(writers.settings(), &endpoint, "after").await?;
        writers.clean_up(context.flags.bool("auto-compact")).await?;
        let defragmented = writers.defragment(context.flags.bool("auto-defrag")).await;
        let outcome = writers.outcome.lock();
        if !outcome.errors.is_empty() {
            emit(errors(&outcome).as_bytes());
            return Err(Failure::silent(code::ERROR));
        }
        let used_mb = (after - before) / (1024.0 * 1024.0);
        emit(format!("PASS: Approximate system memory used : {used_mb:.2} MB.\n").as_bytes());
        defragmented
    })
}

async fn write_all(writers: &Arc<Writers>, puts: u64) {
    let bar = progress::bar(puts);
    let left = Arc::new(AtomicU64::new(puts));
    let mut tasks = JoinSet::new();
    for at in 0..writers.clients.len() {
        let (writers, bar, left) = (writers.clone(), bar.clone(), left.clone());
        tasks.spawn(async move {
            while left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok() {
                writers.put(at).await;
                bar.inc(1);
            }
        });
    }
    while tasks.join_next().await.is_some() {}
}

/// The memory usage of the server at this endpoint, from its metrics.
async fn memory(settings: &Settings, endpoint: &str, when: &str) -> Result<f64, Failure> {
    let found = match metrics(settings, endpoint).await {
        Ok(text) => {
            let value = text.lines().find_map(|line| line.strip_prefix(RESIDENT)).map(str::trim).unwrap_or_default();
            if value.is_empty() {
                Err(format!("could not find: {RESIDENT}"))
            } else {
                let quoted = quote(value.as_bytes());
                value
                    .parse::<f64>()
                    .map_err(|_| format!("parse error: strconv.ParseFloat: parsing {quoted}: invalid syntax"))
            }
        }
        Err(why) => Err(format!("fetch error: {why}")),
    };
    match found {
        Ok(bytes) if bytes != 0.0 => Ok(bytes),
        found => {
            let why = found.err().map(|why| why + "\n").unwrap_or_default();
            emit(format!("{why}FAIL: Could not read {RESIDENT} {when} the put operations.\n").as_bytes());
            Err(Failure::silent(code::ERROR))
        }
    }
}

/// Fetches `/metrics` from one endpoint.
async fn metrics(settings: &Settings, endpoint: &str) -> Result<String, String> {
    let address = settings.dialing.address(endpoint);
    let Socket::Tcp(host) = &address.socket else { return Err("no TCP endpoint".into()) };
    let scheme = if address.is_tls { "https" } else { "http" };
    let fetched = settings.page(endpoint, "GET", "/metrics").await;
    fetched.map(|(_, body)| body).map_err(|why| format!("Get \"{scheme}://{host}/metrics\": {why}"))
}

impl Writers {
    fn settings(&self) -> &Settings {
        &self.clients[0].settings
    }

    /// `sizes` has two lengths in bytes: that of a key after its prefix, and that of a value.
    fn open(context: &mut Context, clients: usize, sizes: (usize, usize)) -> Result<Writers, Failure> {
        let settings = Settings::read(context)?;
        let endpoints = settings.endpoints.clone();
        // Each client has its own connection to one endpoint. The clients are spread over all endpoints.
        let client = |at: usize| {
            let mut own = endpoints.clone();
            own.rotate_left(at.checked_rem(endpoints.len()).unwrap_or_default());
            own.truncate(1);
            Client::with(&settings, own, Log::Command)
        };
        Ok(Writers {
            clients: (0..clients).map(client).collect::<Result<_, _>>()?,
            prefix: context.flags.bytes("prefix").to_vec(),
            key_bytes: sizes.0,
            value_bytes: sizes.1,
            random: AtomicU64::new(RandomState::new().build_hasher().finish()),
            outcome: Mutex::default(),
        })
    }

    fn prefix_shown(&self) -> String {
        String::from_utf8_lossy(&self.prefix).into_owned()
    }

    async fn has_keys(&self) -> Result<bool, Failure> {
        let (key, range_end) = widen(&self.prefix, None, true, false);
        let request = RangeRequest { key, range_end, limit: 1, ..Default::default() };
        let deadline = Instant::now() + Duration::from_secs(PERF_SECONDS);
        self.clients[0].log_in().await.map_err(|why| Failure::new(code::BAD_CONNECTION, why))?;
        missing::announce_wait();
        let response = self.clients[0].range_until(deadline, request).await;
        response.map(|response| !response.kvs.is_empty()).map_err(|why| Failure::new(code::ERROR, why))
    }

    /// Puts a random key through client number `at`, and records the duration or the error.
    async fn put(&self, at: usize) {
        let mut key = self.prefix.clone();
        key.extend(self.random.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed).to_le_bytes());
        key.resize(self.prefix.len() + self.key_bytes, 0);
        let request = PutRequest { key: key.into(), value: vec![0; self.value_bytes].into(), ..Default::default() };
        let start = Instant::now();
        let answer = self.clients[at].put_until(never(), request).await;
        let took_s = start.elapsed().as_secs_f64();
        let mut outcome = self.outcome.lock();
        match answer {
            Ok(_) => outcome.took_s.push(took_s),
            Err(why) => *outcome.errors.entry(why).or_default() += 1,
        }
    }

    /// Deletes all keys with the prefix, and compacts the store if `compact` is set.
    async fn clean_up(&self, compact: bool) -> Result<(), Failure> {
        let (key, range_end) = widen(&self.prefix, None, true, false);
        let deadline = Instant::now() + CLEANUP_LIMIT;
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let response = match self.clients[0].delete_range_until(deadline, request).await {
            Ok(response) => response,
            Err(why) => {
                emit(format!("FAIL: Cleanup failed during key deletion: ERROR({why})\n").as_bytes());
                return Ok(());
            }
        };
        if compact {
            let revision = response.header.unwrap_or_default().revision;
            emit(format!("Compacting with revision {revision}\n").as_bytes());
            let deadline = Instant::now() + CLEANUP_LIMIT;
            let request = CompactionRequest { revision, physical: true };
            let compacted = self.clients[0].compact_until(deadline, request).await;
            compacted.map_err(|why| Failure::new(code::ERROR, why))?;
            emit(format!("Compacted with revision {revision}\n").as_bytes());
        }
        Ok(())
    }

    async fn defragment(&self, is_wanted: bool) -> Result<(), Failure> {
        if !is_wanted {
            return Ok(());
        }
        for endpoint in &self.clients[0].settings.endpoints {
            let quoted = quote(endpoint.as_bytes());
            emit(format!("Defragmenting {quoted}\n").as_bytes());
            let deadline = Instant::now() + CLEANUP_LIMIT;
            let done = self.clients[0].defragment_until(deadline, endpoint).await;
            if let Err(why) = done {
                // This error is printed now, because the caller still prints its report about the puts before it
                // returns the failure.
                emit(format!("FAIL: {quoted} was not defragmented: ERROR({why})\n").as_bytes());
                return Err(Failure::silent(code::ERROR));
            }
            emit(format!("Defragmented {quoted}\n").as_bytes());
        }
        Ok(())
    }
}
