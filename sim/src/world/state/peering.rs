//! What a process that has booted knows about itself and its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use lockstep_core::member::membership::border::{Border, Claim};
use lockstep_core::member::membership::guard::{Guard, Local};
use lockstep_core::member::membership::history::History;
use lockstep_core::member::membership::{Membership, replica};
use lockstep_core::member::raft::Status;
use lockstep_core::mvcc::View;

use crate::member::SimMember;

pub(in crate::world) struct Peering {
    pub local: Local,
    pub joins: bool,
    pub has_force_flag: bool,
    pub guard: Guard,
    pub answers: Answers,
    pub border: Border,
    /// Whether it has applied its publication, and whether its history has then skipped revisions.
    pub is_published: bool,
    pub serves: bool,
    /// The streams that it has dialled, by the ID of the peer.
    pub streams: BTreeMap<u64, Stream>,
    /// That of its last list of members.
    pub history: Option<History>,
    /// A cluster that was forced out of its history calls it removed.
    pub is_left_out: bool,
}

/// What peers have answered a guard, by which its decisions are judged.
#[derive(Default)]
pub(in crate::world) struct Answers {
    /// The peers that have taken this process for that of a new member.
    pub vouching: BTreeSet<u64>,
    /// A peer's messages may be ignored until 100 ms after its answer.
    pub ignored_ms: BTreeMap<u64, u64>,
    pub is_refused: bool,
}

pub(in crate::world) struct Stream {
    /// That of the peer.
    pub boot: u64,
    pub since_us: u64,
}

#[derive(Clone, Copy)]
pub(in crate::world) struct Running<'a> {
    pub member: &'a SimMember,
    pub peering: &'a Peering,
}

impl Deref for Running<'_> {
    type Target = Peering;

    fn deref(&self) -> &Peering {
        self.peering
    }
}

impl<'a> Running<'a> {
    pub(in crate::world) fn status(self) -> Status {
        self.member.status().expect("it runs")
    }

    pub(in crate::world) fn membership(self) -> &'a Membership {
        self.member.membership().expect("it runs")
    }

    pub(in crate::world) fn view(self) -> Arc<View> {
        self.member.view().expect("it runs")
    }

    pub(in crate::world) fn is_replica(self) -> bool {
        self.member.has_replica_flag && replica::lacks_vote(self.membership(), self.local.member_id)
    }

    pub(in crate::world) fn claim(self, peer: u64) -> Claim {
        self.border.claim(&self.guard, &self.status(), self.membership(), peer)
    }
}
