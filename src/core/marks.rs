//! Coverage marks: rare situations that a good set of simulated runs reaches now and then.
//!
//! `sometimes!("torn tail repaired")` counts how often this line of code is reached. With a condition, as in
//! `sometimes!(is_torn, "torn tail repaired")`, only the times when the condition is true are counted. If no run
//! reaches a mark, the faults, the workload or the knobs (the settings of a run) are too mild to test this line.
//!
//! `sim/src/marks.rs` lists the names of all marks, and says which marks are required. `tests/tidy.rs` checks that
//! every mark in the code is in this list, and the other way round.
//!
//! Marks set off faults, so they count in every build of the simulator. In a server, a mark only reads a flag of its
//! thread, and does not evaluate its condition.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {
        if $crate::marks::are_counted() {
            $crate::marks::hit($name);
        }
    };
    ($condition:expr, $name:literal) => {
        if $crate::marks::are_counted() && $condition {
            $crate::marks::hit($name);
        }
    };
}

thread_local! {
    static ARE_COUNTED: Cell<bool> = const { Cell::new(false) };
    static COUNTS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Switches the counting on this thread on or off. With the feature `simulation`, it is always on.
pub fn count(is_on: bool) {
    ARE_COUNTED.set(is_on);
}

#[inline]
pub fn are_counted() -> bool {
    cfg!(feature = "simulation") || ARE_COUNTED.get()
}

/// Increments the count of a mark on this thread.
#[cold]
pub fn hit(name: &'static str) {
    COUNTS.with_borrow_mut(|counts| *counts.entry(name).or_default() += 1);
}

/// Returns how often each mark was hit on this thread since the last call, and resets the counts.
pub fn take() -> BTreeMap<&'static str, u64> {
    COUNTS.take()
}
