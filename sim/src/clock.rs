//! The simulated clock of one machine. It determines which time the member reads, and how often the member ticks.
//!
//! # Model
//!
//! The clock is monotonic, counts milliseconds and has an arbitrary start. It follows the virtual time of the
//! simulation until a fault alters the clock. Faults can change the clock's speed ([`Clock::drift`]), add a
//! temporary offset ([`Clock::shift`]) or make the clock jump permanently ([`Clock::jump`]). Faults of the same
//! type add up, and a fault that ends undoes only its own effect.
//!
//! Readings never go back, as the contract of the port requires ([`lockstep_core::ports::clock`]). When a fault sets
//! the clock back, the clock stands still until its new time has caught up with the last reading. Only
//! [`Clock::wall_ms`] goes back.
//!
//! A reading depends only on the virtual time and the faults before it, never on who reads the clock or how often.

use lockstep_core::member::skip;
use lockstep_core::ports::clock::Instant;

/// The reading at the start of a run. It is greater than any offset by which a fault sets a clock back, so that
/// readings stay positive.
const START_US: i64 = 1_000_000_000_000;
/// The speed stays within these two limits, in thousandths of the correct speed, however many drifts add up.
const SLOWEST_PERMILLE: i64 = 100;
const FASTEST_PERMILLE: i64 = 10_000;

/// The wall clock that belongs to a reading of the monotonic clock, in nanoseconds of Unix time. The v2 API expires its
/// keys by wall clocks.
pub fn unix_ns(reading: Instant) -> i64 {
    (skip::EPOCH_MS + reading.0) as i64 * 1_000_000
}

/// A monotonic clock that faults can alter.
#[derive(Clone, Debug)]
pub struct Clock {
    /// The virtual time at which the speed last changed.
    since_us: u64,
    /// The reading at `since_us` without the offset, plus all jumps since then.
    base_us: i64,
    drift_permille: i64,
    offset_us: i64,
    /// The reading at the time when a fault last altered the clock. Later readings are never lower.
    floor_us: i64,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock::new()
    }
}

impl Clock {
    pub fn new() -> Clock {
        Clock { since_us: 0, base_us: START_US, drift_permille: 0, offset_us: 0, floor_us: 0 }
    }

    /// The reading that a member gets with its inputs.
    pub fn now(&self, now_us: u64) -> Instant {
        Instant(self.shown_us(now_us).max(0) as u64 / 1_000)
    }

    /// The same as a wall clock, which goes back instead of standing still.
    pub(crate) fn wall_ms(&self, now_us: u64) -> u64 {
        self.unshifted_us(now_us).saturating_add(self.offset_us).max(0) as u64 / 1_000
    }

    /// How long, in virtual time, this clock takes to advance by `period_us`.
    pub fn tick_us(&self, period_us: u64) -> u64 {
        (period_us.saturating_mul(1_000) / self.pace_permille()).max(1)
    }

    /// The speed in thousandths of the correct speed: a clock with more than 1000 is too fast.
    pub fn pace_permille(&self) -> u64 {
        (1_000 + self.drift_permille).clamp(SLOWEST_PERMILLE, FASTEST_PERMILLE) as u64
    }

    /// Whether no fault alters the clock's speed or reading now, and the clock does not stand still after one.
    pub(crate) fn is_steady(&self, now_us: u64) -> bool {
        self.drift_permille == 0 && self.offset_us == 0 && self.unshifted_us(now_us) >= self.floor_us
    }

    pub(crate) fn was_altered(&self) -> bool {
        self.floor_us > 0
    }

    /// Adds `permille` to the speed. A negative value makes the clock slower.
    pub fn drift(&mut self, now_us: u64, permille: i64) {
        self.hold_floor(now_us);
        self.base_us = self.unshifted_us(now_us);
        self.since_us = now_us;
        self.drift_permille += permille;
    }

    /// Adds `by_us` to the offset. A negative value sets the clock back.
    pub fn shift(&mut self, now_us: u64, by_us: i64) {
        self.hold_floor(now_us);
        self.offset_us = self.offset_us.saturating_add(by_us);
    }

    /// Moves the clock ahead permanently.
    pub fn jump(&mut self, now_us: u64, by_us: u64) {
        self.hold_floor(now_us);
        self.base_us = self.base_us.saturating_add_unsigned(by_us);
    }

    fn hold_floor(&mut self, now_us: u64) {
        self.floor_us = self.shown_us(now_us);
    }

    fn shown_us(&self, now_us: u64) -> i64 {
        self.unshifted_us(now_us).saturating_add(self.offset_us).max(self.floor_us)
    }

    fn unshifted_us(&self, now_us: u64) -> i64 {
        let passed_us = now_us.saturating_sub(self.since_us).saturating_mul(self.pace_permille()) / 1_000;
        self.base_us.saturating_add_unsigned(passed_us)
    }
}
