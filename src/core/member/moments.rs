//! When a member has applied which entry. Entries carry no time, so this is the only link from times to revisions.
//!
//! A time is an upper bound: the entry was applied then or earlier. So the state "at a time" never contains a later
//! write. Memory is bounded: when the list is full, old moments are thinned out in proportion to their age.

use serde::{Deserialize, Serialize};

/// The list is thinned out at this length, which takes 3 MiB.
const MOST_MOMENTS: usize = 1 << 17;
/// Thinning may make the time of an entry later by this fraction of its age: by 0.9 s after an hour.
const PRECISION: u64 = 4_096;

/// By `unix_ms`, the entries up to `index` were applied, and the store had reached `revision`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    pub index: u64,
    pub revision: i64,
    pub unix_ms: u64,
}

/// The moments of one process, in the order of their indexes.
#[derive(Debug, Default)]
pub struct Moments {
    all: Vec<Moment>,
    /// When the list was last thinned out.
    thinned_ms: u64,
}

impl Moments {
    /// Call this before a client can learn of the entries.
    pub fn record(&mut self, moment: Moment) {
        match self.all.last_mut() {
            Some(last) if last.index >= moment.index => {}
            Some(last) if last.unix_ms == moment.unix_ms => *last = moment,
            _ => self.all.push(moment),
        }
        if self.all.len() >= MOST_MOMENTS {
            self.thin(moment.unix_ms);
        }
    }

    /// The moments whose index is greater than `index`.
    pub fn after(&self, index: u64) -> &[Moment] {
        &self.all[self.all.partition_point(|moment| moment.index <= index)..]
    }

    /// The newest moment up to this time. `None` if this process has applied nothing by then.
    pub fn at(&self, unix_ms: u64) -> Option<Moment> {
        self.all.iter().rev().find(|moment| moment.unix_ms <= unix_ms).copied()
    }

    /// By how much thinning may have postponed the times of the entries around `unix_ms`.
    pub fn blur_ms(&self, unix_ms: u64) -> u64 {
        self.thinned_ms.saturating_sub(unix_ms) / PRECISION
    }

    /// Keeps the first moment, and the last one of each burst.
    fn thin(&mut self, now_ms: u64) {
        let mut precision = PRECISION;
        self.thinned_ms = now_ms;
        // One round is enough, unless the wall clock has jumped back and forth.
        while self.all.len() > MOST_MOMENTS / 2 {
            let mut kept: Vec<Moment> = Vec::with_capacity(MOST_MOMENTS);
            for moment in self.all[1..].iter().rev() {
                let spacing_ms = (now_ms.abs_diff(moment.unix_ms) / precision).max(1);
                if kept.last().is_none_or(|later| later.unix_ms.saturating_sub(moment.unix_ms) >= spacing_ms) {
                    kept.push(*moment);
                }
            }
            kept.push(self.all[0]);
            kept.reverse();
            (self.all, precision) = (kept, (precision / 2).max(1));
        }
    }
}
