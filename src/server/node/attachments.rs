//! Notices when a key may have been attached to a lease. Only the apply thread knows the keys of a lease, and asking it
//! takes long. So a thread that has asked may keep its result until the count of the lease changes.

use std::sync::atomic::{AtomicU64, Ordering};

use lockstep_core::member::apply::Change;

/// The number of counters is 2 to the power of this. Leases share them, so that they need no memory of their own.
const COUNTERS_BITS: u32 = 10;

pub(super) struct Attachments {
    of_leases: Vec<AtomicU64>,
    /// Counts the installed snapshots, which can change the keys of all leases.
    of_all: AtomicU64,
}

impl Default for Attachments {
    fn default() -> Attachments {
        let of_leases = std::iter::repeat_with(AtomicU64::default).take(1 << COUNTERS_BITS).collect();
        Attachments { of_leases, of_all: AtomicU64::default() }
    }
}

impl Attachments {
    /// Must be called before the puts are answered.
    pub(super) fn follow(&self, changes: &[Change]) {
        for kv in changes.iter().flat_map(|change| &change.events).filter(|kv| kv.lease != 0) {
            self.counter(kv.lease).fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Must be called when the store was replaced by that of a snapshot.
    pub(super) fn replace(&self) {
        self.of_all.fetch_add(1, Ordering::Relaxed);
    }

    /// A number that is different if a key was attached to this lease since the last call.
    pub(super) fn count(&self, lease: i64) -> u64 {
        self.counter(lease).load(Ordering::Relaxed) + self.of_all.load(Ordering::Relaxed)
    }

    fn counter(&self, lease: i64) -> &AtomicU64 {
        // Multiplies by 2^64 divided by the golden ratio, because the ids of leases can have the same low bits.
        let hash = (lease as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - COUNTERS_BITS);
        &self.of_leases[hash as usize]
    }
}
