//! What a history has begun with, which tells the volumes that belong to it.

use std::collections::BTreeSet;

use super::ledger::Past;

pub(super) struct HistoryOrigin {
    pub cluster_id: u64,
    pub data: FirstData,
    /// The IDs that a volume has taken.
    pub taken: BTreeSet<u64>,
    /// The members that it has begun with, and all that it has ever listed.
    pub initial: BTreeSet<u64>,
    pub listed: BTreeSet<u64>,
    pub has_had_leader: bool,
    pub has_committed_request: bool,
}

#[derive(PartialEq)]
pub(super) enum FirstData {
    /// None, or a snapshot.
    Unused(Past),
    /// Images of this time.
    Images(u64, Past),
    Forced,
    /// A clone, an image that has no history, or running members.
    Unknown,
}

impl HistoryOrigin {
    pub(super) fn new(cluster_id: u64) -> HistoryOrigin {
        let (taken, initial, listed, has_had_leader, has_committed_request) = Default::default();
        let data = FirstData::Unused(Past::Empty);
        HistoryOrigin { cluster_id, data, taken, initial, listed, has_had_leader, has_committed_request }
    }

    /// Whether a volume that begins with these data may be the member `id` of this history.
    pub(super) fn admits(&self, id: u64, data: &FirstData) -> bool {
        let is_kin = match (data, &self.data) {
            (FirstData::Forced | FirstData::Unknown, _) => false,
            (FirstData::Unused(Past::Empty), FirstData::Unused(_)) if !self.has_committed_request => true,
            (FirstData::Unused(Past::Empty), FirstData::Unused(_)) => self.listed.contains(&id),
            (FirstData::Unused(Past::Empty), _) => self.listed.contains(&id) && !self.initial.contains(&id),
            // Empty members wait for a restored one.
            (FirstData::Unused(_), FirstData::Unused(Past::Empty)) => !self.has_had_leader,
            (own, first) => own == first,
        };
        is_kin && !self.taken.contains(&id)
    }
}
