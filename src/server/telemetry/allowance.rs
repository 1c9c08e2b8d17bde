//! Limits the bytes that clients without rights can put into a log, whose buffer and history they share with others.
//!
//! Each source has a token bucket, and all sources together have one of four times that size and rate. So one source
//! cannot silence the others, and many cannot exceed the total. A line is charged after it is written: no time is
//! spent on formatting lines that are omitted.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const SHARES: u32 = 4;
/// Sources with a full bucket are forgotten after so many new ones.
const PRUNE_EVERY: usize = 256;

pub(super) struct Allowance {
    /// The time in which the common bucket regains one byte.
    per_byte: Duration,
    /// The time in which an empty bucket fills.
    refill: Duration,
    /// When the common bucket is full again.
    all: Instant,
    sources: BTreeMap<String, Instant>,
}

impl Allowance {
    /// Both figures are for all sources together.
    pub(super) fn new(burst_bytes: u32, bytes_per_day: u32) -> Allowance {
        let per_byte = Duration::from_secs(86_400) / bytes_per_day.max(1);
        Allowance { per_byte, refill: per_byte * burst_bytes, all: Instant::now(), sources: BTreeMap::new() }
    }

    pub(super) fn allows(&self, source: &str) -> bool {
        let empty = Instant::now() + self.refill;
        self.all < empty && self.sources.get(source).is_none_or(|full| *full < empty)
    }

    pub(super) fn charge(&mut self, source: &str, bytes: usize) {
        let (now, cost) = (Instant::now(), self.per_byte * bytes as u32);
        if self.sources.len().is_multiple_of(PRUNE_EVERY) {
            self.sources.retain(|_, full| *full > now);
        }
        let full = self.sources.entry(source.to_owned()).or_insert(now);
        *full = now.max(*full) + cost * SHARES;
        self.all = now.max(self.all) + cost;
    }
}
