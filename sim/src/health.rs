//! Which members and links of a cluster are healthy.

use std::collections::BTreeMap;

/// The members and links that are not healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    pub members: BTreeMap<u64, Condition>,
    /// By sender and receiver.
    pub links: BTreeMap<(u64, u64), LinkState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    Healthy,
    /// The member's log, store or apply is slow or hangs. Its consensus runs, so the member can notice this.
    Stalled,
    /// The member is down, paused or cut from its clients, its clock is wrong, or its disk is damaged.
    Faulty,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    Healthy,
    /// Some messages are lost, late or repeated.
    Impaired,
    /// No message arrives.
    Cut,
}

impl Health {
    pub fn of(&self, member: u64) -> Condition {
        self.members.get(&member).copied().unwrap_or(Condition::Healthy)
    }

    pub(crate) fn link(&self, from: u64, to: u64) -> LinkState {
        self.links.get(&(from, to)).copied().unwrap_or(LinkState::Healthy)
    }

    /// Whether the links between two members are healthy in both directions.
    pub(crate) fn connects(&self, one: u64, other: u64) -> bool {
        !self.links.contains_key(&(one, other)) && !self.links.contains_key(&(other, one))
    }
}
