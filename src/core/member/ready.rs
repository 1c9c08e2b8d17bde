//! Decides when the start of a member is complete. A playbook then goes on to the next member, and may stop it.

use super::membership::guard::Local;
use super::membership::{Member, Membership, replica};
use super::repair::rejoin;

/// A member that has been without a leader for so long may lack the next member for its quorum.
pub const LEADERLESS_LIMIT_MS: u64 = 30_000;

/// What the start waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// An initial member: its cluster gets a quorum only when the next member is started.
    Nothing,
    /// The member serves clients, or has had no leader for [`LEADERLESS_LIMIT_MS`].
    Service,
    /// The member has added itself as a learner. Ask again when the membership has changed.
    Promotion,
}

impl Awaited {
    /// `joins` is false for an initial member. One that joins is not in its own membership at first.
    pub fn of(local: Local, peer_urls: &[String], joins: bool, membership: &Membership) -> Awaited {
        let unlisted =
            Member { id: local.member_id, peer_urls: peer_urls.to_vec(), is_learner: true, ..Member::default() };
        match membership.member(local.member_id) {
            _ if replica::is_replica(membership, local.member_id) || mutation!(ReadyBeforeVote) => Awaited::Service,
            own if rejoin::is_to_be_promoted(local.cluster_id, own.unwrap_or(&unlisted)) => Awaited::Promotion,
            Some(own) if own.is_learner || !own.client_urls.is_empty() => Awaited::Service,
            None if joins => Awaited::Service,
            _ => Awaited::Nothing,
        }
    }
}
