//! Coverage marks: rare situations that a good set of simulated runs reaches now and then.
//!
//! `sometimes!("torn tail repaired")` counts how often this line of code is reached. With a condition, as in
//! `sometimes!(is_torn, "torn tail repaired")`, only the times when the condition is true are counted. If no run
//! reaches a mark, the faults, the workload or the knobs (the settings of a run) are too mild to test this line.
//!
//! `sim/src/marks.rs` lists the names of all marks, and says which marks are required. `tests/tidy.rs` checks that
//! every mark in the code is in this list, and the other way round.
//!
//! Without the feature `simulation` a mark does nothing: its condition is compiled, but never evaluated.

#[cfg(feature = "simulation")]
use std::cell::RefCell;
use std::collections::BTreeMap;

#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {
        $crate::marks::hit($name)
    };
    ($condition:expr, $name:literal) => {
        if $condition {
            $crate::marks::hit($name);
        }
    };
}

#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {{}};
    ($condition:expr, $name:literal) => {
        if false {
            let _: bool = $condition;
        }
    };
}

#[cfg(feature = "simulation")]
thread_local! {
    static COUNTS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Increments the count of a mark on this thread.
#[cfg(feature = "simulation")]
pub fn hit(name: &'static str) {
    COUNTS.with_borrow_mut(|counts| *counts.entry(name).or_default() += 1);
}

/// Returns how often each mark was hit on this thread since the last call, and resets the counts.
#[cfg(feature = "simulation")]
pub fn take() -> BTreeMap<&'static str, u64> {
    COUNTS.take()
}

/// Returns an empty map: without the feature `simulation`, hits are not counted.
#[cfg(not(feature = "simulation"))]
pub fn take() -> BTreeMap<&'static str, u64> {
    BTreeMap::new()
}
