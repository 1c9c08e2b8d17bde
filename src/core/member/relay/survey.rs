//! Finds out which direct links of a member work, and how long they are.
//!
//! Followers exchange no messages, but a leader with a dead link needs to know which of them is better connected. So a
//! member probes all its peers while it has a detour, or while its leader probes it.

use std::collections::BTreeMap;

use super::{PATIENCE_TICKS, STALE_TICKS};
use crate::ports::clock::Instant;

#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The tick at which the survey ends.
    pub(super) until: u64,
    next_probes: u64,
    /// The times of the recent ticks. A probe names its tick.
    times: BTreeMap<u64, Instant>,
    echoes: BTreeMap<u64, Echoes>,
}

#[derive(Debug)]
struct Echoes {
    last_tick: u64,
    shortest_ms: u64,
}

impl Survey {
    /// Returns whether all peers are probed at this tick.
    pub(super) fn tick(&mut self, tick: u64, time: Instant, election_ticks: u64) -> bool {
        self.times.remove(&tick.saturating_sub(election_ticks + 1));
        self.times.insert(tick, time);
        self.echoes.retain(|_, echoes| tick - echoes.last_tick <= STALE_TICKS);
        let is_due = (self.next_probes..self.until).contains(&tick);
        if is_due {
            self.next_probes = tick + PATIENCE_TICKS;
        }
        is_due
    }

    pub(super) fn since_ms(&self, tick: u64, time: Instant) -> Option<u64> {
        self.times.get(&tick).map(|then| time.saturating_since(*then))
    }

    /// The probe of the tick `probed` has returned on the direct link.
    pub(super) fn echoed(&mut self, peer: u64, probed: u64, tick: u64, time: Instant) {
        let Some(took_ms) = self.since_ms(probed, time).filter(|_| tick < self.until) else { return };
        let shortest_ms = self.echoes.get(&peer).map_or(took_ms, |echoes| echoes.shortest_ms.min(took_ms));
        self.echoes.insert(peer, Echoes { last_tick: tick, shortest_ms });
    }

    pub(super) fn round_trips_ms(&self) -> BTreeMap<u64, u64> {
        self.echoes.iter().map(|(peer, echoes)| (*peer, echoes.shortest_ms)).collect()
    }
}
