//! Finds the stage in which a slow request spent its time.
//!
//! Only few requests are slow, so no request is followed on its way through the member's threads. Instead, these
//! threads note when their own work has taken long. The time of a slow request is then compared with these notes: a
//! put that has waited for 300 ms, of which an fsync took 280, was held up by the disk. The stages have the names of
//! the spans in [`traces`](super::traces), which follow single requests.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// There was no leader.
    Election,
    /// This member made its log durable.
    Fsync,
    /// Other members had to store the request, or to lead it through their stages.
    Quorum,
    /// Entries of the log were applied: the request itself, or those before it.
    Apply,
    /// The leader made sure that it still leads, for a linearizable read.
    Confirm,
    /// Keys were read from the store.
    Read,
    Other,
}

impl Stage {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Stage::Election => "election",
            Stage::Fsync => "fsync",
            Stage::Quorum => "quorum",
            Stage::Apply => "apply",
            Stage::Confirm => "confirm",
            Stage::Read => "read",
            Stage::Other => "other",
        }
    }
}

/// Work for which requests wait, one piece after the other.
pub(crate) struct Work {
    start: Instant,
    /// When the work in progress began, in nanoseconds since `start`. 0: there is none.
    began_ns: AtomicU64,
    /// Beginning and end of past work that has taken at least [`NOTED`].
    past: Mutex<VecDeque<(u64, u64)>>,
    /// A request waits for at most this number of pieces.
    most_awaited: usize,
}

/// The recent work of one member.
pub(crate) struct Stages {
    /// The fsyncs of the log. A request waits for the one that is in progress when it arrives, and for its own.
    pub fsync: Work,
    pub apply: Work,
    /// The times without a leader.
    pub election: Work,
}

const NOTED: Duration = Duration::from_millis(10);
/// With [`NOTED`], this covers at least ten seconds, and so every request that has not timed out.
const PAST_LENGTH: usize = 1_024;

impl Work {
    fn new(most_awaited: usize) -> Work {
        Work { start: Instant::now(), began_ns: AtomicU64::new(0), past: Mutex::new(VecDeque::new()), most_awaited }
    }

    pub(crate) fn begin(&self, at: Instant) {
        self.began_ns.store(self.since_start(at).max(1), Ordering::Relaxed);
    }

    /// Ends the work that began last, and took this long.
    pub(crate) fn end(&self, took: Duration) {
        let began_ns = self.began_ns.swap(0, Ordering::Relaxed);
        if took >= NOTED && began_ns != 0 {
            let mut past = self.past.lock();
            if past.len() == PAST_LENGTH {
                past.pop_front();
            }
            past.push_back((began_ns, began_ns + took.as_nanos() as u64));
        }
    }

    fn since_start(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.start).as_nanos() as u64
    }

    /// For how many nanoseconds of this time a request has waited for the work.
    fn awaited(&self, from: Instant, to: Instant) -> u64 {
        let (from_ns, to_ns) = (self.since_start(from), self.since_start(to));
        let running = match self.began_ns.load(Ordering::Relaxed) {
            0 => None,
            began_ns => Some((began_ns, to_ns)),
        };
        let past = self.past.lock();
        let within = |(began, ended): &(u64, u64)| (*ended).min(to_ns).saturating_sub((*began).max(from_ns));
        let mut parts: Vec<u64> = past.iter().chain(&running).map(within).filter(|ns| *ns > 0).collect();
        parts.sort_unstable_by(|a, b| b.cmp(a));
        parts.iter().take(self.most_awaited).sum()
    }
}

impl Stages {
    pub(super) fn new() -> Stages {
        Stages { fsync: Work::new(2), apply: Work::new(usize::MAX), election: Work::new(usize::MAX) }
    }

    /// The stage that took most of the time of a write, or of another request that goes through the log. `rest` is the
    /// stage of the time in which this member had nothing to do for it.
    pub(crate) fn of_write(&self, began: Instant, rest: Stage) -> Stage {
        longest(
            began,
            Instant::now(),
            &[(Stage::Election, &self.election), (Stage::Fsync, &self.fsync), (Stage::Apply, &self.apply)],
            rest,
        )
    }

    /// The stage that took most of the time of a read. `reading` is when the read from the store began; `None` if the
    /// request did not get so far.
    pub(crate) fn of_read(&self, began: Instant, reading: Option<Instant>) -> Stage {
        let now = Instant::now();
        let reading = reading.unwrap_or(now);
        if now.saturating_duration_since(reading) > reading.saturating_duration_since(began) {
            return Stage::Read;
        }
        // The view must have applied all entries that were committed when the read arrived.
        longest(began, reading, &[(Stage::Election, &self.election), (Stage::Apply, &self.apply)], Stage::Confirm)
    }
}

fn longest(from: Instant, to: Instant, work: &[(Stage, &Work)], rest: Stage) -> Stage {
    let total_ns = to.saturating_duration_since(from).as_nanos() as u64;
    let mut parts: Vec<(u64, Stage)> = work.iter().map(|(stage, work)| (work.awaited(from, to), *stage)).collect();
    let known_ns: u64 = parts.iter().map(|(ns, _)| ns).sum();
    parts.push((total_ns.saturating_sub(known_ns), rest));
    parts.into_iter().max_by_key(|(ns, _)| *ns).map_or(rest, |(_, stage)| stage)
}
