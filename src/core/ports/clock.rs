//! The clock of a member.
//!
//! The contract: code in `member/` never reads a clock. The code that drives a member reads the clock, and passes
//! the time with each input. For one member this time never goes back. Production uses a monotonic clock; the
//! simulator uses virtual time, with an offset and a drift for each member.

/// Milliseconds on one member's monotonic clock. Each clock has its own zero, so readings of different members
/// cannot be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub u64);

impl Instant {
    pub fn saturating_since(self, earlier: Instant) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A monotonic clock.
pub trait Clock: Send + Sync {
    fn now(&self) -> Instant;
}
