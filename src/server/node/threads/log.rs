//! The thread of the log stage. It also gathers the entries of several clients for one sync.

use std::time::{Duration, Instant as StdInstant};

use lockstep_core::member::driver::{LogStage, Output, ToLog};
use lockstep_core::member::repair::DOCTOR;
use lockstep_host::os::disk_space::Work;
use lockstep_host::os::queue::Receiver;

use super::Wires;
use crate::pool::heap;

pub(super) struct LogThread {
    stage: LogStage,
    wires: Wires,
    out: Vec<Output>,
    last_sync: Duration,
    /// The estimated number of entries in the next batch. Before the next sync, the thread waits briefly for this
    /// many entries.
    expected_entries: usize,
    /// Rises with each wait for more entries that was in vain, and falls with each other one.
    misses: u32,
    /// So many further waits are left out.
    skips: u32,
}

/// Before a sync, the log thread may wait for more entries, so that the same sync covers them. The time limit of
/// this wait is a quarter (`GATHER_PART`) of the duration of the last sync, but at most `GATHER_LIMIT`. If the time
/// limit is below `GATHER_WORTH`, the thread does not wait at all.
const GATHER_PART: u32 = 4;
const GATHER_LIMIT: Duration = Duration::from_millis(5);
const GATHER_WORTH: Duration = Duration::from_micros(100);
/// While the waits are in vain, only one in 2 to this power is tried.
const MOST_MISSES: u32 = 5;

/// Whether this work writes a new term, vote or snapshot mark, but no entries. An election may depend on this write,
/// so the thread does not wait for more entries before it syncs.
fn is_urgent(work: &ToLog) -> bool {
    matches!(work, ToLog::Persist(persist) if persist.entries.is_empty())
}

fn entries_of(work: &[ToLog]) -> usize {
    work.iter().map(|work| if let ToLog::Persist(persist) = work { persist.entries.len() } else { 0 }).sum()
}

impl LogThread {
    pub(super) fn new(stage: LogStage, wires: Wires) -> LogThread {
        LogThread { stage, wires, out: Vec::new(), last_sync: Duration::ZERO, expected_entries: 0, misses: 0, skips: 0 }
    }

    pub(super) fn run(mut self, inbox: Receiver<ToLog>) {
        let node = self.wires.node.clone();
        let mut waiting = Vec::new();
        while !self.stage.is_stopped() {
            heap::follow_releases();
            let sleep_ms = self.stage.wake_at().map(|at| at.saturating_since(node.now()));
            let wake_at = sleep_ms.map(|ms| StdInstant::now() + Duration::from_millis(ms));
            inbox.take_arrived(&mut waiting);
            if waiting.is_empty() && inbox.take(&mut waiting, wake_at).is_err() {
                return;
            }
            self.gather(&inbox, &mut waiting);
            // Nothing is acknowledged, and no vote is given, from files that no boot would find. An only voter has
            // refused all writes before they came here, and needs its log for logins.
            if node.upkeep.has_lost_files()
                && node.membership().voters().any(|voter| voter.id != node.member_id)
                && !node.wait_for_files()
            {
                return;
            }
            node.space.disk().insist(Work::Log, || self.round(&inbox, &mut waiting));
        }
    }

    /// Leaves in `waiting` what has arrived during the sync.
    fn round(&mut self, inbox: &Receiver<ToLog>, waiting: &mut Vec<ToLog>) {
        let telemetry = &self.wires.node.telemetry;
        let entries = entries_of(waiting);
        let mut recorded = Vec::new();
        for message in &*waiting {
            match message {
                ToLog::Persist(persist) => {
                    if let Some(passages) = telemetry.passages() {
                        recorded.extend(passages.recorded(&persist.entries));
                    }
                }
                ToLog::Release(index) => tracing::debug!("compact-index" = index, "compacted Raft logs"),
                ToLog::Fetch(_) | ToLog::Keep { .. } | ToLog::Stop => {}
            }
        }
        let began = StdInstant::now();
        self.stage.append(waiting.drain(..), &mut self.out);
        if self.stage.needs_sync() {
            let started = StdInstant::now();
            telemetry.metrics.wal_write_seconds.observe((started - began).as_secs_f64());
            telemetry.stages.fsync.begin(started);
            self.stage.sync(&mut self.out);
            self.last_sync = started.elapsed();
            telemetry.stages.fsync.end(self.last_sync);
            if let Some(passages) = telemetry.passages() {
                passages.synced(&recorded, started);
            }
            telemetry.metrics.wal_fsync_seconds.observe(self.last_sync.as_secs_f64());
            telemetry.metrics.wal_written_bytes.set(self.stage.wal().written_bytes() as i64);
            // The next batch will have the entries that were queued during this sync, plus one for each that was just
            // synced, because most clients send another request when they have a response. They are counted before the
            // responses leave. Otherwise a single client could count twice, and would wait for a second one.
            inbox.take_arrived(waiting);
            self.expected_entries = entries + entries_of(waiting);
        }
        self.deliver();
        for error in self.stage.finish(self.wires.node.now(), &mut self.out) {
            tracing::error!(%error, advice = DOCTOR, "cannot read old log entries for a lagging member; will retry");
        }
        self.deliver();
    }

    /// This thread does the step of consensus that its outputs cause: clients wait for it.
    fn deliver(&mut self) {
        // A deleted directory has no place for the next segment, but the exit would close what may be the last copy.
        if self.out.iter().any(|output| matches!(output, Output::Fatal(_))) {
            self.wires.node.upkeep.look_for_files();
            self.wires.node.wait_for_files();
        }
        for output in self.out.drain(..) {
            match output {
                Output::Consensus(message) => self.wires.node.mailbox.step_with(message),
                output => self.wires.deliver(output),
            }
        }
    }

    /// If syncs are slow, waits briefly for the next requests of the clients whose entries were in the last sync.
    /// Without this wait, about half of these requests would arrive just after the next sync has begun. They would
    /// have to wait for that sync and for the following one.
    /// Independent writers do not follow their responses, and gain nothing by the wait.
    fn gather(&mut self, inbox: &Receiver<ToLog>, waiting: &mut Vec<ToLog>) {
        let (limit, at_first) = ((self.last_sync / GATHER_PART).min(GATHER_LIMIT), entries_of(waiting));
        if limit < GATHER_WORTH || at_first >= self.expected_entries || waiting.iter().any(is_urgent) {
            return;
        }
        if self.skips > 0 {
            self.skips -= 1;
            return;
        }
        let until = StdInstant::now() + limit;
        while entries_of(waiting) < self.expected_entries {
            let before = waiting.len();
            if inbox.take(waiting, Some(until)).is_err() || waiting.len() == before {
                break;
            }
        }
        let is_in_vain = 2 * (entries_of(waiting) - at_first) <= self.expected_entries - at_first;
        self.misses = if is_in_vain { (self.misses + 1).min(MOST_MISSES) } else { self.misses.saturating_sub(1) };
        self.skips = if is_in_vain { (1 << self.misses) - 1 } else { 0 };
    }
}
