//! Linearizable reads that have their read index, and wait until this member has applied it.

use std::collections::BTreeMap;

use crate::member::raft::ReadRequest;
use crate::ports::clock::Instant;

/// The reads of a read-index round that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmed {
    pub reads: Vec<ReadRequest>,
    /// The reads may use any view that has applied all entries up to this index.
    pub index: u64,
    /// The term in which the round has confirmed this member as the leader; `None` if another member leads.
    pub led: Option<u64>,
}

#[derive(Debug)]
pub struct WaitingReads {
    /// The applied index of the newest view.
    applied: u64,
    /// By their read index.
    waiting: BTreeMap<u64, Vec<Confirmed>>,
    /// When expired reads are dropped next.
    sweep_at: Instant,
}

/// Without a sweep, a member that applies nothing would keep every read for ever.
const SWEEP_MS: u64 = 1_000;

impl WaitingReads {
    pub fn new(applied: u64) -> WaitingReads {
        WaitingReads { applied, waiting: BTreeMap::new(), sweep_at: Instant(0) }
    }

    /// Returns the reads if they may use the newest view, and keeps them otherwise.
    pub fn confirmed(&mut self, now: Instant, confirmed: Confirmed) -> Option<Confirmed> {
        if confirmed.index <= self.applied || mutation!(ReadBeforeApply) {
            return Some(confirmed);
        }
        sometimes!("read waited for apply");
        if now >= self.sweep_at {
            self.sweep_at = Instant(now.0 + SWEEP_MS);
            self.waiting.retain(|_, rounds| {
                rounds.retain(|round| round.reads.iter().any(|read| read.expires > now));
                !rounds.is_empty()
            });
        }
        self.waiting.entry(confirmed.index).or_default().push(confirmed);
        None
    }

    /// A view with this applied index has become the newest. Returns the reads that may use it.
    pub fn published(&mut self, applied: u64) -> impl Iterator<Item = Confirmed> + use<> {
        self.applied = applied;
        let later = self.waiting.split_off(&(applied + 1));
        std::mem::replace(&mut self.waiting, later).into_values().flatten()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn clear(&mut self) {
        self.waiting.clear();
    }
}
