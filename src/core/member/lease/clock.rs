//! The time by which leases expire. It stands still while the leader cannot answer renewals, because a lease must not
//! expire for a stall that is the cluster's.

use crate::ports::clock::Instant;

#[derive(Debug, Default)]
pub(super) struct LeaseClock {
    /// For how long the clock has stood still, up to `stopped_at`.
    lost_ms: u64,
    stopped_at: Option<Instant>,
    /// Since when the leader has been blocked, and the applied index that it has had since then.
    blocked: Option<(Instant, u64)>,
}

impl LeaseClock {
    /// The clock stops when the leader has been blocked for `patience_ms`, without applying anything.
    pub(super) fn observe(&mut self, now: Instant, is_blocked: bool, applied: u64, patience_ms: u64) {
        let before = self.blocked.filter(|(_, index)| *index == applied);
        self.blocked = is_blocked.then(|| before.unwrap_or((now, applied)));
        if self.blocked.is_some_and(|(since, _)| now.saturating_since(since) >= patience_ms) {
            sometimes!(self.stopped_at.is_none(), "leases stood still during a stall");
            self.stopped_at.get_or_insert(now);
        } else if let Some(at) = self.stopped_at.take() {
            self.lost_ms += now.saturating_since(at);
        }
    }

    pub(super) fn read(&self, now: Instant) -> Instant {
        Instant(self.stopped_at.unwrap_or(now).0.saturating_sub(self.lost_ms))
    }

    /// The member's time at which this clock reads `ms`; `None` if it has stopped before that.
    pub(super) fn when(&self, ms: u64) -> Option<u64> {
        Some(ms.saturating_add(self.lost_ms)).filter(|at| self.stopped_at.is_none_or(|stopped| *at <= stopped.0))
    }
}
