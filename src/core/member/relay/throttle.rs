//! The pace of entries and snapshots on a detour, whose first link may also carry the quorum's entries.
//!
//! After each burst the sender times a round trip. Bursts grow while they cause no delay. Otherwise they shrink, and
//! the sender rests.
//!
//! Entries and snapshots go in bursts of at least 64 KiB, which grow while round trips stay short. If one exceeds the
//! quickest by 20 ms and a quarter, the burst is halved, and the leader rests for three times that delay. So a member
//! behind a narrow or erratic detour can fall behind. An entry is never split, and can delay the quorum for as long as
//! it occupies the link.

use crate::tunable::Tunable;

/// The smallest burst takes 26 ms at 20 Mbit/s.
const SMALLEST_BURST_BYTES: Tunable = Tunable::new(64 << 10, 256);
const LARGEST_BURST_BYTES: u64 = 4 << 20;
/// Round trips vary by this much, and by a quarter of their length. A longer one has waited in a queue.
const JITTER_MS: u64 = 20;
/// A rest is this many times as long as the delay, so relayed traffic gets about a quarter of a narrow link.
const REST_FACTOR: u64 = 3;
const LONGEST_REST_MS: u64 = 3_000;

#[derive(Debug)]
pub struct Throttle {
    burst_bytes: u64,
    quickest_ms: u64,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle { burst_bytes: SMALLEST_BURST_BYTES.get_u64(), quickest_ms: u64::MAX }
    }
}

impl Throttle {
    pub fn burst_bytes(&self) -> u64 {
        self.burst_bytes
    }

    /// Notes how long a round trip may take without a queue.
    pub(crate) fn observe(&mut self, took_ms: u64) {
        self.quickest_ms = self.quickest_ms.min(took_ms);
    }

    /// Takes the round trip that has ended a burst, and returns the rest before the next burst.
    pub fn rest_ms(&mut self, took_ms: u64) -> u64 {
        self.observe(took_ms);
        let delay_ms = took_ms - self.quickest_ms;
        if delay_ms < JITTER_MS + self.quickest_ms / 4 {
            self.burst_bytes = LARGEST_BURST_BYTES.min(self.burst_bytes + self.burst_bytes / 4);
            return 0;
        }
        self.burst_bytes = SMALLEST_BURST_BYTES.get_u64().max(self.burst_bytes / 2);
        LONGEST_REST_MS.min(REST_FACTOR * delay_ms)
    }
}
