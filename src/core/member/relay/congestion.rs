//! Stops the probes while all links are congested.
//!
//! Checks of all links send ten times as many messages as Raft does. If the links are slow rather than dead, the probes
//! keep the queues full, late answers start further checks, and no election succeeds. No detour would help then.

use std::collections::BTreeMap;

use super::STALE_TICKS;

/// After the last late echoes, the links are left to an election for so many election timeouts.
const QUIET_ELECTIONS: u64 = 2;

/// An echo is late if it has taken more than an election timeout. All times are ticks since boot.
#[derive(Debug, Default)]
pub(super) struct Congestion {
    /// When a late echo last arrived on the link from each peer.
    late: BTreeMap<u64, u64>,
    last_timely: u64,
    quiet_until: u64,
}

impl Congestion {
    pub(super) fn echoed(&mut self, from: u64, probed: u64, now: u64, election_ticks: u64) {
        if now.saturating_sub(probed) > election_ticks {
            self.late.insert(from, now);
        } else {
            self.last_timely = now;
        }
    }

    /// Returns whether probes may be sent at this tick.
    pub(super) fn tick(&mut self, now: u64, election_ticks: u64) -> bool {
        self.late.retain(|_, at| now - *at <= STALE_TICKS);
        if self.late.len() > 1 && now - self.last_timely > election_ticks {
            self.quiet_until = now + QUIET_ELECTIONS * election_ticks;
        }
        now >= self.quiet_until
    }
}
