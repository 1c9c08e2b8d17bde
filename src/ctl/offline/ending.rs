//! The end of each offline way to a new cluster: its members, the start of its log, and its summary.
//!
//! The new store has no identity of a history, so its member begins a new history when it first boots.

use lockstep_core::interop::restore::NewCluster;
use lockstep_core::member::boot;
use lockstep_core::member::membership::Member;
use lockstep_core::member::skip::{Plan, unused_revision, width_warning};
use lockstep_core::member::summary::{Raised, Summary};
use lockstep_core::wal::{Metadata, SnapshotMark};
use lockstep_host::net::initial_cluster::{Bootstrap, bootstrap_of};
use lockstep_host::text::time;
use lockstep_proto::raftpb::HardState;

use super::Request;
use super::directory::{self, Unfinished};

pub(super) struct Ending {
    pub members: Vec<Member>,
    /// The new store is at this entry, and the log begins after it.
    pub start: SnapshotMark,
    owner: Metadata,
}

impl Ending {
    pub(super) fn new(Bootstrap { members, local_id, cluster_id, .. }: Bootstrap) -> Ending {
        let (start, owner) = (boot::restored_at(members.len()), Metadata { member_id: local_id, cluster_id });
        let members =
            members.into_iter().map(|m| Member { id: m.id, name: m.name, peer_urls: m.peer_urls, ..Member::default() });
        Ending { members: members.collect(), start, owner }
    }

    /// The IDs depend on the flags and on `state`. If that is empty, they are etcd's.
    pub(super) fn of(request: &Request, state: &str) -> Result<Ending, String> {
        let token = format!("{}{state}", request.initial_cluster_token);
        bootstrap_of(&request.name, &request.initial_advertise_peer_urls, &request.initial_cluster, &token)
            .map(Ending::new)
    }

    /// Selects what the new store takes over, and adds the members.
    pub(super) fn keep(&self, bump_revision: i64, plan: Plan) -> NewCluster {
        let rows = self.members.iter().map(|member| (member.id, member.to_json().into())).collect();
        NewCluster::new(bump_revision, (self.start.index, self.start.term), rows).with_plan(plan)
    }

    pub(super) fn write_log(&self, unfinished: &Unfinished<'_>) -> Result<(), directory::Error> {
        let state = HardState { term: Some(self.start.term), vote: Some(0), commit: None };
        Ok(unfinished.log_behind(self.start, self.owner, state)?.sync()?)
    }

    /// The restored state had the revision `restored`, and the new store has `revision`.
    pub(super) fn summary(&self, restored: i64, revision: i64, plan: Plan) -> Summary {
        let members = self.members.iter().map(|member| (member.id, member.name.clone())).collect();
        let (revision, raised) = match plan {
            Plan::Skip { seen, .. } => (unused_revision(seen.max(revision), time::unix_ms()), Raised::BySkip),
            Plan::Keep if revision > restored => (revision, Raised::ByAmount),
            Plan::Keep => (revision.max(1), Raised::No),
        };
        let warning = width_warning(restored, revision);
        Summary { cluster_id: self.owner.cluster_id, members, revision, raised, warning, stops_old_members: false }
    }
}
