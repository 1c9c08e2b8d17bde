//! `--replica`: a learner that serves all clients, and that automation leaves as it is.
//!
//! To Raft, a replica is a learner. It forwards proposals and asks the leader for read indexes, as a follower does.
//!
//! Each member says in its publication whether it has the flag, in the place of the auth revision. Until then, the
//! change that has added it may say so. An etcd and earlier releases ignore both, so stores may differ about a role.
//! Therefore **no entry is applied differently because of a role**: roles only guide what a member proposes, keeps
//! and sends.
//!
//! | a replica could | but |
//! | --- | --- |
//! | confirm a read | `raft/consensus/pair.rs` counts voters |
//! | get a vote | `--auto-promote-learners` and `--auto-rejoin` pass it over |
//! | take the place of a replacement | each addition carries [`learner_limit`] |
//! | fill the leader's disk during a slow snapshot | `raft/consensus/release.rs` bounds the log |
//! | load the voters' links | it is neither end nor hop of a detour, and `raft/consensus/feed.rs` saves messages |
//! | raise `NOSPACE` | it has no quota |
//! | cause `CORRUPT`, or outvote the voters' hashes | it is no [witness](witnesses), and checks itself |

use lockstep_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use lockstep_proto::raftpb::ConfChange;
use serde_json::{Map, Value};

use super::{Member, Membership};

const WITHOUT_FLAG: u64 = 1;
const WITH_FLAG: u64 = 2;
const CONTEXT_FIELD: &str = "lockstepReplica";

/// Adds to a publication whether its member runs with `--replica`.
pub fn declare(publication: &mut InternalRaftRequest, has_flag: bool) {
    publication.header.get_or_insert_default().auth_revision = if has_flag { WITH_FLAG } else { WITHOUT_FLAG };
}

/// Marks the addition of a learner as that of a replica.
pub fn mark(addition: &mut ConfChange) {
    if let Ok(mut context) = serde_json::from_slice::<Map<String, Value>>(addition.context()) {
        context.insert(CONTEXT_FIELD.to_owned(), true.into());
        addition.context = Some(Value::from(context).to_string().into());
    }
}

pub(super) fn is_marked(addition: &ConfChange) -> bool {
    serde_json::from_slice::<Value>(addition.context()).is_ok_and(|context| context[CONTEXT_FIELD] == true)
}

/// Whether this member last started with `--replica`, or is yet to. An operator may have given it a vote.
pub fn has_flag(membership: &Membership, id: u64) -> bool {
    membership.replica_flags.get(&id) == Some(&true)
}

pub fn is_replica(membership: &Membership, id: u64) -> bool {
    has_flag(membership, id) && lacks_vote(membership, id)
}

/// A member with the flag is a replica while this holds. One that joins is not in its own membership at first.
pub fn lacks_vote(membership: &Membership, id: u64) -> bool {
    membership.member(id).is_none_or(|member| member.is_learner)
}

pub fn ids(membership: &Membership) -> Vec<u64> {
    membership.learners().map(|member| member.id).filter(|id| has_flag(membership, *id)).collect()
}

/// The members that take a replica for an ordinary learner: etcds and earlier releases.
pub fn unaware(membership: &Membership) -> impl Iterator<Item = &Member> {
    membership.members().filter(|it| membership.has_run(it.id) && !membership.replica_flags.contains_key(&it.id))
}

/// How many learners a cluster with this `--max-learners` may have, its replicas included.
pub fn learner_limit(membership: &Membership, max_learners: u64) -> u64 {
    limit_with(membership, max_learners, ids(membership).len())
}

/// The limit with so many replicas.
///
/// An etcd applies each addition by its own limit, and counts all learners. The members must agree on the result.
pub fn limit_with(membership: &Membership, max_learners: u64, replicas: usize) -> u64 {
    if membership.has_etcd() || max_learners == 0 { max_learners } else { max_learners.saturating_add(replicas as u64) }
}

/// The members with which `own` compares its hashes.
pub fn witnesses(membership: &Membership, own: u64) -> impl Iterator<Item = &Member> {
    membership.members().filter(move |member| member.id != own && !is_replica(membership, member.id))
}

/// The members that `own` may ask for data. Replicas come last, because they may be far away.
pub(crate) fn sources(membership: &Membership, own: u64) -> impl Iterator<Item = &Member> {
    let replicas = membership.learners().filter(move |member| member.id != own && has_flag(membership, member.id));
    witnesses(membership, own).chain(replicas)
}

impl Membership {
    /// Applies the header of a publication by the member `id`. Its attributes follow, and save the row.
    pub fn learn_role(&mut self, id: u64, header: Option<&RequestHeader>) {
        match header.map(|header| header.auth_revision).filter(|_| self.members.contains_key(&id)) {
            Some(said @ (WITH_FLAG | WITHOUT_FLAG)) => self.replica_flags.insert(id, said == WITH_FLAG),
            _ => self.replica_flags.remove(&id),
        };
    }
}
