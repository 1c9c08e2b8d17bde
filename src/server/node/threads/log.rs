//! The log thread: appends entries, makes them durable, and reads old entries for members that lag behind.

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant as StdInstant};

use lockstep_core::member::raft::{Fetch, Input};
use lockstep_core::wal::{Spare, Wal};
use lockstep_host::os::disk_space::{DiskSpace, Work};
use lockstep_host::os::queue::Receiver;

use super::{Fatal, Mailbox, ToLog};
use crate::telemetry::metrics::METRICS;
use crate::telemetry::stages;
use crate::telemetry::traces::passage;

pub(super) struct LogThread {
    pub(super) wal: Wal,
    pub(super) disk_space: Arc<DiskSpace>,
    pub(super) consensus: Mailbox,
    /// The channel to the `spares` thread, which prepares the next segment in advance.
    pub(super) spares: Sender<Spare>,
    pub(super) last_sync: Duration,
    /// The number of entries that the last sync made durable.
    pub(super) synced_entries: usize,
    /// The estimated number of entries in the next batch. Before the next sync, the thread waits briefly for this
    /// many entries.
    pub(super) expected_entries: usize,
    /// Failed reads of old entries, which will be retried.
    pub(super) unread: Vec<Fetch>,
    pub(super) unread_since: Option<StdInstant>,
    pub(super) fatal: Fatal,
}

/// Before a sync, the log thread may wait for more entries, so that the same sync covers them. The time limit of
/// this wait is a quarter (`GATHER_PART`) of the duration of the last sync, but at most `GATHER_LIMIT`. If the time
/// limit is below `GATHER_WORTH`, the thread does not wait at all.
const GATHER_PART: u32 = 4;
const GATHER_LIMIT: Duration = Duration::from_millis(5);
const GATHER_WORTH: Duration = Duration::from_micros(100);
/// Failed reads of old entries are retried together, this long after the first of them has failed.
const UNREAD_PAUSE: Duration = Duration::from_secs(5);

/// Whether this work writes a new term, vote or snapshot mark, but no entries. An election may depend on this write,
/// so the thread does not wait for more entries before it syncs.
fn is_urgent(work: &ToLog) -> bool {
    matches!(work, ToLog::Persist(persist) if persist.entries.is_empty())
}

fn entries_of(work: &[ToLog]) -> usize {
    work.iter().map(|work| if let ToLog::Persist(persist) = work { persist.entries.len() } else { 0 }).sum()
}

impl LogThread {
    pub(super) fn run(mut self, inbox: Receiver<ToLog>) {
        let mut waiting = Vec::new();
        loop {
            // Failed reads of old entries end the sleep, because they are retried.
            let retry_at = self.unread_since.map(|since| since + UNREAD_PAUSE);
            if waiting.is_empty() && inbox.take(&mut waiting, retry_at).is_err() {
                return;
            }
            self.gather(&inbox, &mut waiting);
            let disk_space = self.disk_space.clone();
            if let Err(error) = disk_space.insist(Work::Log, || self.work(&mut waiting)) {
                (self.fatal)(error.to_string());
                return;
            }
            // Estimates the size of the next batch: the entries that were queued during this sync, plus one new
            // entry for each entry that was just synced, because most clients send another request when they have a
            // response.
            inbox.take_arrived(&mut waiting);
            self.expected_entries = self.synced_entries + entries_of(&waiting);
        }
    }

    fn work(&mut self, waiting: &mut Vec<ToLog>) -> Result<(), lockstep_core::wal::Error> {
        let entries = entries_of(waiting);
        let mut persisted = None;
        let mut fetches = Vec::new();
        let mut recorded = Vec::new();
        let began = StdInstant::now();
        for work in waiting.drain(..) {
            match work {
                ToLog::Persist(persist) => {
                    persist.append_to(&mut self.wal)?;
                    recorded.extend(passage::recorded(&persist.entries));
                    persisted = Some(persist.number);
                }
                ToLog::Fetch(fetch) => fetches.push(fetch),
                ToLog::Release(index) => self.wal.release_below(index + 1)?,
            }
        }
        if let Some(number) = persisted {
            let started = StdInstant::now();
            METRICS.wal_write_seconds.observe((started - began).as_secs_f64());
            stages::FSYNC.begin(started);
            self.wal.make_durable()?;
            self.last_sync = started.elapsed();
            stages::FSYNC.end(self.last_sync);
            passage::synced(&recorded, started);
            METRICS.wal_fsync_seconds.observe(self.last_sync.as_secs_f64());
            METRICS.wal_written_bytes.set(self.wal.written_bytes() as i64);
            self.synced_entries = entries;
            self.consensus.step(vec![Input::Persisted(number)]);
            self.wal.mark_durable()?;
            self.order_spare();
        }
        if self.unread_since.is_some_and(|since| since.elapsed() >= UNREAD_PAUSE) {
            self.unread_since = None;
            fetches.append(&mut self.unread);
        }
        for fetch in fetches {
            match fetch.read_from(&self.wal) {
                Ok(entries) => self.consensus.consensus(Input::Fetched { id: fetch.id, entries }),
                // This error is not fatal, because only a member that lags behind needs these entries. Once the log
                // has released them, that member receives a snapshot instead.
                Err(error) => {
                    tracing::error!(%error, "cannot read old log entries for a lagging member; will retry");
                    self.unread.push(fetch);
                    self.unread_since.get_or_insert_with(StdInstant::now);
                }
            }
        }
        Ok(())
    }

    /// If syncs are slow, waits briefly for the next requests of the clients whose entries were in the last sync.
    /// Without this wait, about half of these requests would arrive just after the next sync has begun. They would
    /// have to wait for that sync and for the following one.
    fn gather(&self, inbox: &Receiver<ToLog>, waiting: &mut Vec<ToLog>) {
        let limit = (self.last_sync / GATHER_PART).min(GATHER_LIMIT);
        if limit < GATHER_WORTH || waiting.iter().any(is_urgent) {
            return;
        }
        let until = StdInstant::now() + limit;
        while entries_of(waiting) < self.expected_entries {
            let before = waiting.len();
            if inbox.take(waiting, Some(until)).is_err() || waiting.len() == before {
                return;
            }
        }
    }

    fn order_spare(&self) {
        if let Some(spare) = self.wal.spare() {
            let _ = self.spares.send(spare);
        }
    }
}
