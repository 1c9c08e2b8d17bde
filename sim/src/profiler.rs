//! A sampling profiler for simulations.
//!
//! Simulated code must not read a clock, so a simulation cannot measure itself. Its thread only publishes which
//! [`Part`] of the simulation it is executing. Another thread, outside of the simulation, samples the published
//! part at short intervals. Only the command `bench` takes samples. During all other commands, publishing costs no
//! more than the test of a flag.

use std::cell::Cell;
use std::sync::atomic::{AtomicU8, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Part {
    Loop,
    Consensus,
    Log,
    Apply,
    Store,
    Network,
    Clients,
    Watch,
    Faults,
    Checkers,
    Trace,
}

impl Part {
    pub(crate) const ALL: [Part; 11] = [
        Part::Loop,
        Part::Consensus,
        Part::Log,
        Part::Apply,
        Part::Store,
        Part::Network,
        Part::Clients,
        Part::Watch,
        Part::Faults,
        Part::Checkers,
        Part::Trace,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Part::Loop => "event loop",
            Part::Consensus => "members: consensus",
            Part::Log => "members: write-ahead log",
            Part::Apply => "members: apply",
            Part::Store => "members: store (redb)",
            Part::Network => "network",
            Part::Clients => "clients",
            Part::Watch => "watches and leases",
            Part::Faults => "faults, boots",
            Part::Checkers => "checkers",
            Part::Trace => "trace",
        }
    }
}

/// The part that the profiled thread is executing.
static CURRENT: AtomicU8 = AtomicU8::new(Part::Loop as u8);

thread_local! {
    static IS_WATCHED: Cell<bool> = const { Cell::new(false) };
}

/// The guard that [`inside`] returns. While the guard exists, its thread counts as inside the given part. When the
/// guard is dropped, the previous part is current again.
#[must_use]
pub(crate) struct Inside(Option<u8>);

#[inline]
pub(crate) fn inside(part: Part) -> Inside {
    Inside(IS_WATCHED.get().then(|| CURRENT.swap(part as u8, Ordering::Relaxed)))
}

impl Drop for Inside {
    #[inline]
    fn drop(&mut self) {
        if let Some(before) = self.0 {
            CURRENT.store(before, Ordering::Relaxed);
        }
    }
}

/// Selects the calling thread for profiling. At most one thread may be selected at a time, because there is only
/// one variable for the published part.
pub(crate) fn watch_this_thread() {
    IS_WATCHED.set(true);
}

/// The part that the profiled thread is executing now.
pub(crate) fn sample() -> Part {
    Part::ALL[usize::from(CURRENT.load(Ordering::Relaxed))]
}
