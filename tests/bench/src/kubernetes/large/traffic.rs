//! What goes on beside the upkeep, on a thread of its own: updates of random pods in an open loop, to the members in
//! turn; a probe of each member's `/readyz` every second; and samples of their heaps.

use crate::client::Calls;
use crate::kubernetes::bulk::{self, scattered};
use crate::kubernetes::objects::Objects;
use crate::streams::on_this_thread;
use crate::{metrics, usage};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::task::spawn_local;
use tokio::time::{Interval, MissedTickBehavior, timeout};

const WRITE_EVERY: Duration = Duration::from_millis(5);
const WRITE_WITHIN: Duration = Duration::from_secs(5);
const PROBE_EVERY: Duration = Duration::from_secs(1);
const SAMPLE_EVERY: Duration = Duration::from_millis(50);

pub struct Traffic {
    shared: Shared,
    thread: Option<JoinHandle<Result<(), String>>>,
}

#[derive(Clone)]
pub struct Target {
    pub pid: u32,
    pub client: String,
    pub probed: String,
    /// Otherwise the member is starting, and only its heap is sampled.
    pub serves: bool,
}

#[derive(Default)]
pub struct Tally {
    pub writes: Attempts,
    pub probes: Attempts,
    /// The longest time without an acknowledged write.
    pub longest_gap: Duration,
    pub slowest_probe: Duration,
    pub peak_heap_mib: f64,
}

#[derive(Default)]
pub struct Attempts {
    pub all: usize,
    pub failed: usize,
    pub first_failure: Option<String>,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    targets: BTreeMap<usize, Target>,
    tally: Tally,
    /// The last acknowledgement, or before that the first write.
    gap_began: Option<Instant>,
    is_over: bool,
}

impl Traffic {
    pub fn start(keys: usize) -> Traffic {
        let shared = Shared::default();
        let of_thread = shared.clone();
        let run = async move {
            spawn_local(write(of_thread.clone(), keys));
            spawn_local(probe(of_thread.clone()));
            sample(of_thread).await;
            Ok(())
        };
        Traffic { shared, thread: Some(std::thread::spawn(|| on_this_thread(run))) }
    }

    pub fn set_target(&self, number: usize, target: Target) {
        self.shared.lock().targets.insert(number, target);
    }

    /// Returns what has happened since the last call.
    pub fn take_tally(&self) -> Tally {
        let mut state = self.shared.lock();
        state.note_gap();
        std::mem::take(&mut state.tally)
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.shared.lock().is_over = true;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Attempts {
    fn count<T>(&mut self, outcome: Result<T, String>) {
        self.all += 1;
        if let Err(why) = outcome {
            self.failed += 1;
            self.first_failure.get_or_insert(why);
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    fn serving(&self) -> Vec<Target> {
        self.lock().targets.values().filter(|target| target.serves).cloned().collect()
    }
}

impl State {
    fn note_gap(&mut self) {
        let gap = self.gap_began.map(|began| began.elapsed()).unwrap_or_default();
        self.tally.longest_gap = self.tally.longest_gap.max(gap);
    }

    fn count_write(&mut self, outcome: Result<(), String>) {
        if outcome.is_ok() {
            self.note_gap();
            self.gap_began = Some(Instant::now());
        }
        self.tally.writes.count(outcome);
    }
}

async fn write(shared: Shared, keys: usize) {
    let pods = Objects::pods();
    let random = Cell::new(u64::from(std::process::id()));
    // By process id, so that a restarted member gets a new connection.
    let mut connections = BTreeMap::<u32, Calls>::new();
    let mut ticks = every(WRITE_EVERY);
    for nth in 0.. {
        ticks.tick().await;
        let serving = shared.serving();
        let Some(target) = serving.get(nth % serving.len().max(1)) else { continue };
        shared.lock().gap_began.get_or_insert_with(Instant::now);
        let calls = match connections.get(&target.pid) {
            Some(calls) => Ok(calls.clone()),
            None => {
                Calls::open(&target.client).await.inspect(|calls| _ = connections.insert(target.pid, calls.clone()))
            }
        };
        let put = bulk::pods(&pods, scattered(1, keys, &random));
        let shared = shared.clone();
        spawn_local(async move {
            let outcome = timeout(WRITE_WITHIN, async { put.send(&calls?).await }).await;
            shared.lock().count_write(outcome.unwrap_or_else(|_| Err(format!("a write took over {WRITE_WITHIN:?}"))));
        });
    }
}

async fn probe(shared: Shared) {
    let mut ticks = every(PROBE_EVERY);
    loop {
        ticks.tick().await;
        for target in shared.serving() {
            let shared = shared.clone();
            spawn_local(async move {
                let began = Instant::now();
                let outcome = metrics::get(&target.probed, "/readyz").await;
                let tally = &mut shared.lock().tally;
                tally.slowest_probe = tally.slowest_probe.max(began.elapsed());
                tally.probes.count(outcome);
            });
        }
    }
}

/// Returns when the traffic is to end.
async fn sample(shared: Shared) {
    let mut ticks = every(SAMPLE_EVERY);
    while !shared.lock().is_over {
        ticks.tick().await;
        let state = &mut *shared.lock();
        let heaps = state.targets.values().filter_map(|target| usage::heap_mib(target.pid));
        state.tally.peak_heap_mib = heaps.fold(state.tally.peak_heap_mib, f64::max);
    }
}

fn every(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}
