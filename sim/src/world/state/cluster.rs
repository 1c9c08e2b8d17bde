//! The configurations that members have reported, and the changes that are pending.
//!
//! The fault budget, which refuses faults that no cluster could survive, needs all former configurations: a member
//! that was down, or has lost unsynced entries, may still use the voters of an older configuration.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_proto::raftpb::{ConfChange, Entry, EntryType};
use prost::Message;

use crate::fault::change::Change;

#[derive(Debug, Default)]
pub(in crate::world) struct Cluster {
    /// All configurations, oldest first.
    pub history: Vec<Config>,
    pub open: Vec<Open>,
    /// All proposed changes, by the member that was asked and the id of the request.
    pub asked: BTreeMap<(u64, u64), Change>,
}

#[derive(Clone, Debug)]
pub(in crate::world) struct Config {
    pub index: u64,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
}

/// A requested membership change that no member has applied yet.
#[derive(Debug)]
pub(in crate::world) struct Open {
    /// The id in the `ConfChange`.
    pub id: u64,
    pub change: Change,
    /// The log index of the committed change; `None` until the change is committed.
    pub index: Option<u64>,
}

impl Cluster {
    pub(in crate::world) fn new(members: u64) -> Cluster {
        // The log begins with one bootstrap entry for each initial member, so the last bootstrap entry has the index
        // `members`.
        let initial = Config { index: members, voters: (1..=members).collect(), learners: BTreeSet::new() };
        Cluster { history: vec![initial], open: Vec::new(), asked: BTreeMap::new() }
    }

    pub(in crate::world) fn newest(&self) -> &Config {
        self.history.last().expect("the initial configuration is there")
    }

    pub(in crate::world) fn belongs(&self, id: u64) -> bool {
        let newest = self.newest();
        newest.voters.contains(&id) || newest.learners.contains(&id)
    }

    pub(in crate::world) fn is_voter(&self, id: u64) -> bool {
        self.newest().voters.contains(&id)
    }

    /// The log index of the oldest configuration that contains this member.
    pub(in crate::world) fn since(&self, id: u64) -> u64 {
        let is_here = |config: &&Config| config.voters.contains(&id) || config.learners.contains(&id);
        self.history.iter().find(is_here).map_or(u64::MAX, |config| config.index)
    }

    /// Records the log indexes at which requested changes were committed.
    pub(in crate::world) fn committed(&mut self, entries: &[Entry]) {
        for entry in entries.iter().filter(|entry| entry.r#type() == EntryType::EntryConfChange) {
            let Ok(change) = ConfChange::decode(entry.data.clone().unwrap_or_default()) else { continue };
            if let Some(open) = self.open.iter_mut().find(|open| open.id == change.id()) {
                open.index = Some(entry.index());
            }
        }
    }

    /// A member has applied all entries up to `index`, so changes up to this index are no longer pending.
    pub(in crate::world) fn applied(&mut self, index: u64) {
        self.open.retain(|open| open.index.is_none_or(|at| at > index));
    }
}
