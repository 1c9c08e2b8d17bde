//! The checkers of one history. A run without an operator has only one.

use std::collections::BTreeSet;

use crate::check::Checker;
use crate::health::Health;

pub(in crate::world) struct HistoryCheckers {
    /// Empty once the history is no longer judged.
    pub checkers: Vec<Box<dyn Checker>>,
    /// The newest revision, and the last committed entry, that they have seen.
    pub made: i64,
    pub committed: u64,
    /// With an operator, they see no rows and no clients until a member serves.
    pub awaits_clients: bool,
    /// As they have last seen it.
    pub health: Health,
    /// The timelines that its members write to in the archive.
    pub timelines: BTreeSet<u64>,
}

/// The history whose checkers see a machine, and the ID under which they know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) struct JudgedAs {
    pub history: usize,
    pub member: u64,
}

impl HistoryCheckers {
    pub(in crate::world) fn new(checkers: Vec<Box<dyn Checker>>, awaits_clients: bool) -> HistoryCheckers {
        let (health, timelines) = Default::default();
        HistoryCheckers { checkers, made: 1, committed: 0, awaits_clients, health, timelines }
    }
}
