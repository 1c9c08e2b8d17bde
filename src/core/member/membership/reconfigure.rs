//! The checks before a membership change or a leadership transfer goes to consensus.
//!
//! The checks, their order and their error texts are etcd's. The result of a check depends on the connections of the
//! member that is asked, and may be outdated a moment later. Conditions on which all members must agree are checked
//! when the change is applied ([`Membership::apply_conf_change`]).

use std::collections::BTreeMap;

use lockstep_proto::raftpb::{ConfChange, ConfChangeType};

use super::{ChangeContext, FOR_REJOIN, Member, Membership, ids, replica};
use crate::member::error::EtcdError;

/// A member counts as healthy after it has been connected for this long.
const HEALTH_INTERVAL_MS: u64 = 5_000;
/// A connected learner gets this number of ticks to show that it has caught up.
const PROGRESS_TICKS: u64 = 3;

/// A change that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a voter or a learner. `max_learners` is the limit of the member that is asked, replicas included.
    Add {
        member: Member,
        max_learners: Option<u64>,
    },
    Remove {
        id: u64,
    },
    /// A sponsor's removal, after which the member is [awaited](Membership::is_awaited).
    Vacate {
        id: u64,
    },
    Update {
        id: u64,
        peer_urls: Vec<String>,
    },
    /// `is_ready` is the leader's verdict, from [`Checks::readiness`].
    Promote {
        id: u64,
        is_ready: bool,
    },
}

/// What the member that is asked knows at this moment.
#[derive(Clone, Debug)]
pub struct Checks<'a> {
    pub local: u64,
    /// The leader that this member knows; 0 if there is none.
    pub leader: u64,
    pub membership: &'a Membership,
    /// For each peer that is connected: for how long it has been.
    pub connected_ms: BTreeMap<u64, u64>,
    /// `--strict-reconfig-check`.
    pub strict: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub error: EtcdError,
    /// etcd's warning in the log, if it has one.
    pub warning: Option<&'static str>,
}

/// Whether the progress of a member allows its promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The learner may have caught up since its progress was noted. The caller waits, and checks again.
    Undecided,
    Behind,
    NotLeader,
}

/// How a follower has a learner promoted. Only the leader knows whether the learner has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promotion {
    /// The follower passes the request on, with the client's token.
    Forward,
    /// The follower asks the leader for the learner's readiness, and proposes the change itself. The leader may be
    /// unable to identify the client: a certificate cannot be passed on, and a simple token expires at a member where
    /// it is not used.
    AskReadiness,
    /// The leader is an etcd that needs a token, and there is none.
    Impossible,
}

impl Change {
    /// The member that changes.
    pub fn id(&self) -> u64 {
        match self {
            Change::Add { member, .. } => member.id,
            Change::Remove { id } | Change::Vacate { id } | Change::Update { id, .. } | Change::Promote { id, .. } => {
                *id
            }
        }
    }

    /// The proposal for this change, without a request id.
    pub fn to_conf_change(&self) -> ConfChange {
        use ConfChangeType as T;
        let member = Member { id: self.id(), ..Member::default() };
        let context = |member| ChangeContext { member, ..ChangeContext::default() };
        let (kind, context) = match self.clone() {
            Change::Add { member, max_learners } if member.is_learner => {
                (T::ConfChangeAddLearnerNode, Some(ChangeContext { max_learners, ..context(member) }))
            }
            Change::Add { member, .. } => (T::ConfChangeAddNode, Some(context(member))),
            Change::Remove { .. } => (T::ConfChangeRemoveNode, None),
            Change::Vacate { id } => {
                return ConfChange { context: Some(FOR_REJOIN.into()), ..Change::Remove { id }.to_conf_change() };
            }
            Change::Update { peer_urls, .. } => {
                (T::ConfChangeUpdateNode, Some(context(Member { peer_urls, ..member })))
            }
            Change::Promote { .. } => {
                (T::ConfChangeAddNode, Some(ChangeContext { is_promote: true, ..context(member) }))
            }
        };
        let context = context.map(|context| context.to_json().into());
        ConfChange { id: None, r#type: Some(kind as i32), node_id: Some(self.id()), context }
    }
}

impl Checks<'_> {
    /// Whether this change may be proposed.
    pub fn change(&self, change: &Change) -> Result<(), Refusal> {
        let checked = match change {
            Change::Promote { is_ready: false, .. } => {
                Err(Refusal { error: EtcdError::LearnerNotReady, warning: None })
            }
            _ if !self.strict => Ok(()),
            Change::Add { member, .. } => self.add(member.is_learner),
            Change::Remove { id } | Change::Vacate { id } => self.remove(*id),
            Change::Promote { .. } if !self.membership.is_ready_to_promote() => refuse(
                EtcdError::MemberNotEnoughStarted,
                "rejecting member promote request; not enough healthy members",
            ),
            Change::Promote { .. } | Change::Update { .. } => Ok(()),
        };
        sometimes!(checked.is_err(), "change of the membership refused before its proposal");
        checked
    }

    /// Whether a learner has at least nine tenths of the leader's log. `progress` is the last index of the learner and
    /// that of the leader, as of the last tick. `waited_ticks` have passed since the first check for this request.
    pub fn readiness(&self, id: u64, progress: Option<(u64, u64)>, waited_ticks: u64) -> Readiness {
        if self.leader != self.local {
            return Readiness::NotLeader;
        }
        // If `id` is unknown or not a learner, the change is refused when it is applied.
        let is_learner = self.membership.member(id).is_some_and(|m| m.is_learner);
        if !is_learner
            || progress.is_some_and(|(matched, last)| matched * 10 >= last * 9 || mutation!(LearnerPromotedEarly))
        {
            return Readiness::Ready;
        }
        match self.connected_ms.contains_key(&id) && waited_ticks < PROGRESS_TICKS {
            true => Readiness::Undecided,
            false => Readiness::Behind,
        }
    }

    /// `--auto-promote-learners`: the learners whose promotion this member tries now. Learners that have not published
    /// their attributes are skipped, because they may never have run. So are replicas.
    pub fn learners_to_promote(&self) -> Vec<u64> {
        let learners = self.membership.learners().filter(|m| self.leader == self.local && m.is_started());
        learners.map(|m| m.id).filter(|id| !replica::has_flag(self.membership, *id)).collect()
    }

    /// The way of a promotion from this follower to its leader. `has_users` says that authentication is enabled.
    pub fn promotion(&self, has_users: bool, has_token: bool) -> Promotion {
        match has_users {
            true if self.membership.has_announced(self.leader) => Promotion::AskReadiness,
            true if !has_token => Promotion::Impossible,
            _ => Promotion::Forward,
        }
    }

    /// Whether this member may transfer its leadership to the member `to`.
    pub fn transfer(&self, to: u64) -> Result<(), EtcdError> {
        if self.leader != self.local {
            return Err(EtcdError::NotLeader);
        }
        if self.membership.member(to).is_none_or(|m| m.is_learner) {
            return Err(EtcdError::BadLeaderTransferee);
        }
        Ok(())
    }

    fn add(&self, is_learner: bool) -> Result<(), Refusal> {
        if !is_learner && !self.membership.is_ready_to_add_voter() {
            let warning = "rejecting member add request; not enough healthy members";
            return refuse(EtcdError::MemberNotEnoughStarted, warning);
        }
        // The new member counts as a voter that is not connected. This check is skipped for a single-member cluster,
        // which could not get a second member otherwise.
        let voters = self.membership.voters().count();
        if voters > 1 && self.healthy_voters() < majority_of(voters + 1) {
            let warning = "rejecting member add request; local member has not been connected to majority peers, \
                           reconfigure breaks active quorum";
            return refuse(EtcdError::Unhealthy, warning);
        }
        Ok(())
    }

    fn remove(&self, id: u64) -> Result<(), Refusal> {
        if self.membership.member(id).is_some_and(|m| m.is_learner) {
            return Ok(());
        }
        if !self.membership.is_ready_to_remove_voter(id) {
            let warning = "rejecting member remove request; not enough healthy members";
            return refuse(EtcdError::MemberNotEnoughStarted, warning);
        }
        // Removing a voter that is not connected leaves the number of connected voters unchanged, so it needs no
        // further check.
        if id != self.local && !self.connected_ms.contains_key(&id) {
            return Ok(());
        }
        let voters = self.membership.voters().count();
        if self.healthy_voters() < 1 + majority_of(voters.saturating_sub(1)) {
            let warning = "rejecting member remove request; local member has not been connected to all peers, \
                           reconfigure breaks active quorum";
            return refuse(EtcdError::Unhealthy, warning);
        }
        Ok(())
    }

    /// The voters that the check of an addition does not count yet.
    pub fn unhealthy_voters(&self) -> Vec<u64> {
        self.membership.voters().map(|m| m.id).filter(|id| self.strict && !self.is_healthy(*id)).collect()
    }

    fn is_healthy(&self, id: u64) -> bool {
        id == self.local || self.connected_ms.get(&id).is_some_and(|ms| *ms >= HEALTH_INTERVAL_MS)
    }

    /// How many voters this member has been connected to for [`HEALTH_INTERVAL_MS`], itself included.
    fn healthy_voters(&self) -> usize {
        self.membership.voters().filter(|m| self.is_healthy(m.id)).count()
    }
}

/// The member that is added with these peer URLs at this time.
pub fn newcomer(membership: &Membership, peer_urls: Vec<String>, is_learner: bool, unix_seconds: u64) -> Member {
    // A member's id is a hash of its URLs and the time in seconds. If a member is added, removed and added again within
    // the same second, this hash is the id of the removed member, which cannot be used again. So the hash for the next
    // second is used.
    let mut ids = (unix_seconds..).map(|seconds| ids::added_member_id(&peer_urls, seconds));
    let id = ids.find(|id| !membership.is_removed(*id)).unwrap_or_default();
    Member { id, peer_urls, is_learner, ..Member::default() }
}

fn majority_of(voters: usize) -> usize {
    voters / 2 + 1
}

fn refuse(error: EtcdError, warning: &'static str) -> Result<(), Refusal> {
    Err(Refusal { error, warning: Some(warning) })
}
