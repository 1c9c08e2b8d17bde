//! Decides when the open batch of the store is committed. An idle member needs no timer.

use super::ApplyStage;
use crate::ports::clock::Instant;

/// The wait without `--backend-batch-interval`. It is etcd's, because operators restore from copies of the store alone,
/// which lack what has not been committed.
pub const BATCH_WAIT_MS: u64 = 100;

#[derive(Debug)]
pub struct CommitTimer {
    interval_ms: u64,
    /// The first change since the timer has last expired.
    changed_at: Option<Instant>,
    deadline: Option<Instant>,
}

impl CommitTimer {
    pub fn new(interval_ms: u64) -> CommitTimer {
        // With no interval at all, the caller would spin during each commit.
        CommitTimer { interval_ms: interval_ms.max(1), changed_at: None, deadline: None }
    }

    /// Must follow each step of the stage. Reads the clock once for each batch.
    pub fn follow(&mut self, stage: &ApplyStage, now: impl FnOnce() -> Instant) {
        let wait_ms = stage.commit_wait_ms(self.interval_ms);
        self.changed_at.take_if(|_| mutation!(CommitTimerRestarts));
        self.changed_at = wait_ms.map(|_| self.changed_at.unwrap_or_else(now));
        self.deadline = self.changed_at.zip(wait_ms).map(|(at, wait_ms)| Instant(at.0.saturating_add(wait_ms)));
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Whether the caller must now send [`ToApply::CommitDue`](super::ToApply::CommitDue).
    pub fn expires(&mut self, now: Instant) -> bool {
        let is_due = self.deadline.take_if(|at| now >= *at).is_some();
        self.changed_at.take_if(|_| is_due);
        is_due
    }
}
