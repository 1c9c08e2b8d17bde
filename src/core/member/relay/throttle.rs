//! The pace of entries and snapshots on a detour, whose first link may also carry the quorum's entries.
//!
//! After each burst the sender times a round trip. Bursts grow while they cause no delay. Otherwise they shrink, and
//! the sender rests.

/// The smallest burst takes 26 ms at 20 Mbit/s.
const SMALLEST_BURST_BYTES: u64 = 64 << 10;
const LARGEST_BURST_BYTES: u64 = 4 << 20;
/// A round trip that is so much slower than the quickest one has waited in a queue.
const DELAY_MS: u64 = 10;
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
        Throttle { burst_bytes: SMALLEST_BURST_BYTES, quickest_ms: u64::MAX }
    }
}

impl Throttle {
    pub fn burst_bytes(&self) -> u64 {
        self.burst_bytes
    }

    /// Notes a round trip with little data.
    pub(crate) fn observe(&mut self, took_ms: u64) {
        self.quickest_ms = self.quickest_ms.min(took_ms);
    }

    /// Takes the round trip that has ended a burst, and returns the rest before the next burst.
    pub fn rest_ms(&mut self, took_ms: u64) -> u64 {
        self.observe(took_ms);
        let (rest_ms, bytes) = match took_ms - self.quickest_ms {
            ..DELAY_MS => (0, self.burst_bytes + SMALLEST_BURST_BYTES / 4),
            delay_ms => (Throttle::rest_after(delay_ms), self.burst_bytes / 2),
        };
        self.burst_bytes = bytes.clamp(SMALLEST_BURST_BYTES, LARGEST_BURST_BYTES);
        rest_ms
    }

    pub(crate) fn rest_after(delay_ms: u64) -> u64 {
        (REST_FACTOR * delay_ms).min(LONGEST_REST_MS)
    }
}
