//! Checks that a proposal takes effect at most once (Raft thesis, section 6.3): no request id may be committed at
//! two indexes.
//!
//! The proposing member builds the request id from its member id, its boot epoch and a counter. So a duplicate id
//! means that the network or consensus has repeated a proposal, not that a client has sent its request twice. The
//! checker reads the header of each committed entry once. It does not notice when a member applies an entry twice;
//! [`super::applied_hash`] does.

use std::collections::BTreeMap;

use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::{Entry, EntryType};
use prost::Message;

use super::{Checker, Objection, Seen, object};

#[derive(Debug, Default)]
pub(crate) struct AtMostOnce {
    /// The index of the last committed entry that was checked. Every member reports the same entries, so entries up
    /// to this index are skipped.
    looked: u64,
    /// The index at which each request id was committed.
    at: BTreeMap<u64, u64>,
}

impl AtMostOnce {
    pub(crate) fn new() -> AtMostOnce {
        AtMostOnce::default()
    }

    fn committed(&mut self, entry: &Entry) -> Result<(), Objection> {
        let index = entry.index();
        if index <= self.looked {
            return Ok(());
        }
        self.looked = index;
        let Some(data) = &entry.data else { return Ok(()) };
        let is_request = entry.r#type() == EntryType::EntryNormal && !data.is_empty();
        let Some(request) = is_request.then(|| InternalRaftRequest::decode(data.clone()).ok()).flatten() else {
            return Ok(());
        };
        let id = request.header.map_or(0, |header| header.id);
        match self.at.insert(id, index) {
            Some(first) if id != 0 => object(
                "proposal committed twice",
                format!("request {id:x} is committed at index {index}, and was at index {first}"),
            ),
            _ => Ok(()),
        }
    }
}

impl Checker for AtMostOnce {
    fn name(&self) -> &'static str {
        "at-most-once"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Committed { entries, .. } => entries.iter().try_for_each(|entry| self.committed(entry)),
            _ => Ok(()),
        }
    }
}
