//! etcd's two automatic compactors, which keep a period of the history or a number of revisions.
//!
//! The compactor runs on every member, but only the leader compacts. The caller waits for
//! [`Compactor::interval_ms`], calls [`Compactor::check`], proposes the compaction if there is one, and reports its
//! result to [`Compactor::finished`] before it waits again.

use std::collections::VecDeque;

use crate::member::error::EtcdError;
use crate::ports::clock::Instant;

/// etcd's time between two compactions by revision.
pub const REVISION_INTERVAL_MS: u64 = 5 * 60_000;
const HOUR_MS: u64 = 60 * 60_000;
/// How many times an hour the current revision is recorded. If the retention period is shorter than an hour, the
/// revision is recorded this many times in each period. After a failed compaction, the next attempt follows when
/// the revision is recorded again.
const SAMPLES: u64 = 10;

#[derive(Debug)]
pub struct Compactor {
    interval_ms: u64,
    mode: Mode,
}

#[derive(Debug)]
enum Mode {
    Periodic {
        period_ms: u64,
        /// The revisions of the last period, the oldest first.
        samples: VecDeque<i64>,
        /// The start, or the end of the last successful compaction.
        last: Instant,
        /// The time from `last` to the next compaction.
        wait_ms: u64,
    },
    Revisions {
        kept: i64,
        compacted: i64,
    },
}

impl Compactor {
    /// Compacts to the revision that the store had one period ago. The first compaction takes place one period after
    /// the start. The next ones follow every hour, or every period if that is shorter than an hour. `revision` is the
    /// store's current one.
    pub fn periodic(now: Instant, period_ms: u64, revision: i64) -> Compactor {
        let mode = Mode::Periodic { period_ms, samples: VecDeque::from([revision]), last: now, wait_ms: period_ms };
        Compactor { interval_ms: (period_ms.min(HOUR_MS) / SAMPLES).max(1), mode }
    }

    /// Compacts all but the newest `kept` revisions, once in each interval.
    pub fn revisions(kept: i64, interval_ms: u64) -> Compactor {
        Compactor { interval_ms, mode: Mode::Revisions { kept, compacted: 0 } }
    }

    pub fn interval_ms(&self) -> u64 {
        self.interval_ms
    }

    /// Returns the revision to compact to, if a compaction is due. `revision` is the store's current one.
    pub fn check(&mut self, now: Instant, revision: i64, leads: bool) -> Option<i64> {
        match &mut self.mode {
            Mode::Periodic { period_ms, samples, last, wait_ms } => {
                let oldest = samples[0];
                samples.push_back(revision);
                if samples.len() as u64 > *period_ms / self.interval_ms + 1 {
                    samples.pop_front();
                }
                if !leads || now.saturating_since(*last) < *wait_ms {
                    return None;
                }
                *wait_ms = HOUR_MS.min(*period_ms);
                Some(if mutation!(CompactorKeepsTooLittle) { samples[samples.len() / 2] } else { oldest })
            }
            Mode::Revisions { kept, compacted } => {
                Some(revision - *kept).filter(|target| leads && *target > 0 && target != compacted)
            }
        }
    }

    /// Takes the result of the compaction to `revision`, and returns the error if it counts as failed. A revision that
    /// was compacted already is no failure.
    pub fn finished(&mut self, now: Instant, revision: i64, result: Result<(), EtcdError>) -> Result<(), EtcdError> {
        if result != Err(EtcdError::Compacted) {
            result?;
        }
        sometimes!(result.is_ok(), "history compacted automatically");
        match &mut self.mode {
            Mode::Periodic { last, .. } => *last = now,
            Mode::Revisions { compacted, .. } => *compacted = revision,
        }
        Ok(())
    }
}
