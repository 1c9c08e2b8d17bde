//! The limits on a tenant's requests and watches at one member.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Local, Tenant};
use crate::ports::clock::Instant;

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;
/// After a pause, the requests of this time may come at once.
const BURST: u64 = SECOND;
/// A request waits for this long at most.
const PATIENCE: u64 = 250 * MS;
/// A request that must not fail may book its time so far ahead, and so comes before those that may.
const LONG_PATIENCE: u64 = 2 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// What becomes of a request. A refusal waits, too, so that a client that retries at once costs little.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pace {
    pub wait_ms: u64,
    pub is_refused: bool,
}

/// Counts as a watch of its tenant until it is dropped.
#[derive(Debug)]
pub struct Watch(Arc<Local>);

impl Tenant {
    /// Counts a request, with the generic cell rate algorithm.
    pub fn pace(&self, access: Access, now: Instant) -> Pace {
        let pace = self.book(access, now, PATIENCE);
        if pace.is_refused {
            self.count_refusal();
        }
        pace
    }

    /// Like [`Tenant::pace`], for a request that asks again after a refusal.
    pub fn pace_patiently(&self, access: Access, now: Instant) -> Pace {
        self.book(access, now, LONG_PATIENCE)
    }

    fn book(&self, access: Access, now: Instant, patience: u64) -> Pace {
        let Some(interval) = SECOND.checked_div(self.rates[access as usize]) else { return Pace::default() };
        let now = now.0.saturating_mul(MS);
        let next = |busy: u64| busy.max(now).saturating_add(interval);
        let wait = |busy: u64| (next(busy) - now).saturating_sub(BURST);
        let take = |busy| (wait(busy) <= patience).then(|| next(busy));
        match self.local.busy_ns[access as usize].fetch_update(Relaxed, Relaxed, take) {
            Ok(busy) => Pace { wait_ms: wait(busy) / MS, is_refused: false },
            Err(_) => Pace { wait_ms: PATIENCE / MS, is_refused: true },
        }
    }

    /// `None` if the tenant has as many watches as it may.
    pub fn watch(&self) -> Option<Watch> {
        let (before, watch) = (self.local.watches.fetch_add(1, Relaxed), Watch(self.local.clone()));
        if (1..=before).contains(&self.settings.max_watches) {
            self.count_refusal();
            return None;
        }
        Some(watch)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.watches.fetch_sub(1, Relaxed);
    }
}
