//! Executes membership changes and leadership transfers, and checks them before they go to consensus.
//!
//! The checks, their order and their error texts are etcd's. The result of a check depends on this member's own
//! connections, and may be outdated a moment later. Conditions on which all members must agree are checked when the
//! change is applied (`member/membership`).

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use http::{HeaderMap, HeaderValue, header};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::membership::{ChangeContext, Member, ids};
use lockstep_core::member::raft::Input;
use lockstep_proto::raftpb::{ConfChange, ConfChangeType};
use tracing::{info, warn};

use crate::auth::caller::Client;
use crate::auth::denied;
use crate::node::Node;
use crate::peer::{self, PromoteAnswer};
use crate::telemetry::metrics::METRICS;

/// A member counts as healthy after it has been connected for this long.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two attempts to have a learner promoted by the leader.
const ASK_PAUSE: Duration = Duration::from_millis(50);
/// A learner gets this number of ticks to show that it has caught up.
const PROGRESS_TICKS: u32 = 3;
/// The interval at which the leader looks for learners to promote (`--auto-promote-learners`).
const PROMOTE_INTERVAL: Duration = Duration::from_secs(1);

fn majority_of(voters: usize) -> usize {
    voters / 2 + 1
}

type Members = Result<Vec<Member>, EtcdError>;

/// The time in which the process at a peer URL of the leader must tell its cluster.
const REACH_LIMIT: Duration = Duration::from_secs(2);

/// Counts the result of a promotion.
fn counted(promoted: Members) -> Members {
    match promoted {
        Ok(_) => METRICS.learner_promoted(),
        Err(EtcdError::NotLeader) => {}
        // etcd's labels have the texts of its package `membership`.
        Err(EtcdError::MemberNotFound) => METRICS.learner_not_promoted("membership: ID not found"),
        Err(EtcdError::MemberNotLearner) => {
            METRICS.learner_not_promoted("membership: can only promote a learner member")
        }
        Err(error) => METRICS.learner_not_promoted(error.message()),
    }
    promoted
}

/// Executes membership changes and leadership transfers.
pub struct Reconfigure {
    pub node: Arc<Node>,
    pub transport: peer::Transport,
    /// `--strict-reconfig-check`.
    pub strict: bool,
    pub max_learners: u64,
    /// `--heartbeat-interval`.
    pub tick: Duration,
}

impl Reconfigure {
    /// A new member with these peer URLs.
    pub fn newcomer(&self, peer_urls: Vec<String>, is_learner: bool) -> Member {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        // A member's id is a hash of its URLs and the time in seconds. If a member is added, removed and added
        // again within the same second, this hash is the id of the removed member, which cannot be used again. So
        // the hash for the next second is used.
        let known = self.node.membership();
        let mut ids = (now.as_secs()..).map(|seconds| ids::added_member_id(&peer_urls, seconds));
        let id = ids.find(|id| !known.is_removed(*id)).unwrap_or_default();
        Member { id, peer_urls, is_learner, ..Member::default() }
    }

    pub async fn add(&self, member: Member) -> Members {
        if self.strict {
            let membership = self.node.membership();
            if !member.is_learner && !membership.is_ready_to_add_voter() {
                let why = "rejecting member add request; not enough healthy members";
                return Err(self.refuse(why, &member, EtcdError::MemberNotEnoughStarted));
            }
            // The new member counts as a voter that is not connected. This check is skipped for a single-member
            // cluster, which could not get a second member otherwise.
            let voters = membership.voters().count();
            if voters > 1 && self.connected_voters() < majority_of(voters + 1) {
                let why = "rejecting member add request; local member has not been connected to majority peers, \
                           reconfigure breaks active quorum";
                return Err(self.refuse(why, &member, EtcdError::Unhealthy));
            }
        }
        let kind = match member.is_learner {
            true => ConfChangeType::ConfChangeAddLearnerNode,
            false => ConfChangeType::ConfChangeAddNode,
        };
        let id = member.id;
        let max_learners = member.is_learner.then_some(self.max_learners);
        self.change(kind, id, Some(ChangeContext { member, is_promote: false, max_learners })).await
    }

    pub async fn remove(&self, id: u64) -> Members {
        self.may_remove(id)?;
        self.change(ConfChangeType::ConfChangeRemoveNode, id, None).await
    }

    pub async fn update(&self, id: u64, peer_urls: Vec<String>) -> Members {
        let member = Member { id, peer_urls, ..Member::default() };
        let context = ChangeContext { member, is_promote: false, max_learners: None };
        self.change(ConfChangeType::ConfChangeUpdateNode, id, Some(context)).await
    }

    /// Promotes a learner for a client that may do so, and has sent `token`. Only the leader knows whether the learner
    /// has caught up, so other members ask the leader. Fails with [`EtcdError::NotLeader`] if the leader is an etcd
    /// that needs a token, and there is none.
    pub async fn promote(&self, id: u64, token: Option<&HeaderValue>) -> Members {
        let deadline = Instant::now() + self.node.request_timeout;
        loop {
            match self.promote_as_leader(id).await {
                Err(EtcdError::NotLeader) => {}
                done => return done,
            }
            let (leader, membership) = (self.node.status().leader, self.node.membership());
            if let Some(leader) = membership.member(leader).filter(|m| m.id != self.node.member_id) {
                let (dialer, left) = (&self.node.dialer, deadline.saturating_duration_since(Instant::now()));
                let urls = self.node.peers().urls(&leader.peer_urls, "a promotion", left.min(REACH_LIMIT)).await;
                let has_users = self.node.auth().is_enabled();
                // The leader may be unable to identify the client: a certificate cannot be passed on, and a simple
                // token expires at a member where it is not used.
                let answer = if has_users && membership.knows(leader.id, Generation::GuardedPromotions) {
                    match peer::has_caught_up(dialer, &urls, id, left).await {
                        Ok(is_ready) => return counted(self.propose_promotion(id, is_ready).await),
                        Err(reason) => PromoteAnswer::Failed(reason),
                    }
                } else if has_users && token.is_none() && !membership.has_announced(leader.id) {
                    return Err(EtcdError::NotLeader);
                } else {
                    peer::promote_as(dialer, &urls, id, token, left).await
                };
                match answer {
                    PromoteAnswer::Members(json) => {
                        // The learner has been promoted even if the returned list cannot be parsed. In that case,
                        // this member returns the list that it knows itself.
                        let members = serde_json::from_slice(&json).ok();
                        return Ok(members.unwrap_or_else(|| self.node.membership().members().cloned().collect()));
                    }
                    PromoteAnswer::NotFound => return Err(EtcdError::MemberNotFound),
                    PromoteAnswer::NotLearner => return Err(EtcdError::MemberNotLearner),
                    PromoteAnswer::NotReady => return Err(EtcdError::LearnerNotReady),
                    PromoteAnswer::Failed(reason) => {
                        tracing::debug!(reason, "the leader did not promote the learner");
                    }
                }
            }
            if Instant::now() + ASK_PAUSE >= deadline {
                return Err(EtcdError::Timeout);
            }
            tokio::time::sleep(ASK_PAUSE).await;
        }
    }

    /// Checks that a request for a promotion at the peer port has a token of `root`, if authentication is enabled.
    ///
    /// An earlier release of Lockstep checks its client itself, and sends no token. So none is needed while a voter
    /// runs such a release. That member would promote for anybody if it led.
    pub async fn admit_peer(&self, token: Option<&[u8]>) -> Result<(), EtcdError> {
        let membership = self.node.membership();
        let sends_none = |voter: &Member| {
            let knows = |generation| membership.knows(voter.id, generation);
            voter.id != self.node.member_id && knows(Generation::Users) && !knows(Generation::GuardedPromotions)
        };
        if token.is_none() && membership.voters().any(sends_none) {
            return Ok(());
        }
        let token = token.and_then(|token| HeaderValue::from_bytes(token).ok());
        let headers = HeaderMap::from_iter(token.map(|token| (header::AUTHORIZATION, token)));
        let caller = self.node.identify(&Client(&headers, None)).await?;
        let report = |error: &EtcdError| denied::report(&caller, None, "/members/promote", *error, String::new);
        self.node.require_root(&caller).inspect_err(report)
    }

    /// Promotes a learner, or fails if this member does not lead.
    pub async fn promote_as_leader(&self, id: u64) -> Members {
        counted(self.try_promote(id).await)
    }

    /// Whether the progress of a member allows its promotion. `None` if this member does not lead.
    pub async fn is_promotable(&self, id: u64) -> Option<bool> {
        if self.node.status().leader != self.node.member_id {
            return None;
        }
        // If `id` is unknown or not a learner, the change is refused when it is applied.
        let is_learner = self.node.membership().member(id).is_some_and(|m| m.is_learner);
        Some(!is_learner || self.has_caught_up(id).await)
    }

    async fn try_promote(&self, id: u64) -> Members {
        let is_ready = self.is_promotable(id).await.ok_or(EtcdError::NotLeader)?;
        self.propose_promotion(id, is_ready).await
    }

    /// `is_ready` is the leader's answer to [`Reconfigure::is_promotable`].
    async fn propose_promotion(&self, id: u64, is_ready: bool) -> Members {
        if !is_ready {
            return Err(EtcdError::LearnerNotReady);
        }
        let member = Member { id, ..Member::default() };
        if self.strict && !self.node.membership().is_ready_to_promote() {
            let why = "rejecting member promote request; not enough healthy members";
            return Err(self.refuse(why, &member, EtcdError::MemberNotEnoughStarted));
        }
        let context = ChangeContext { member, is_promote: true, max_learners: None };
        self.change(ConfChangeType::ConfChangeAddNode, id, Some(context)).await
    }

    /// Whether a learner has at least nine tenths of the leader's log. [`Node::progress`] is updated only at each
    /// tick, so the learner may have caught up since the last tick. If the learner is connected, this function waits
    /// a few ticks before it returns false.
    async fn has_caught_up(&self, id: u64) -> bool {
        let deadline = Instant::now() + PROGRESS_TICKS * self.tick;
        loop {
            let (matched, last) = self.node.progress(id).unwrap_or((0, 1));
            if matched * 10 >= last * 9 {
                return true;
            }
            if self.transport.active_since(id).is_none() || Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(self.tick / 4).await;
        }
    }

    /// Transfers leadership to another member, and returns when that member leads.
    pub async fn move_leader(&self, to: u64) -> Result<(), EtcdError> {
        let local = self.node.member_id;
        if self.node.status().leader != local {
            return Err(EtcdError::NotLeader);
        }
        if self.node.membership().member(to).is_none_or(|m| m.is_learner) {
            return Err(EtcdError::BadLeaderTransferee);
        }
        let (from, hex_to) = (format!("{local:x}"), format!("{to:x}"));
        info!("local-member-id" = %from, "transferee-member-id" = %hex_to, "leadership transfer starting");
        let started = Instant::now();
        let mut leader = self.node.watch_leader();
        if to != local {
            self.node.mailbox.consensus(Input::Transfer(to));
        }
        match tokio::time::timeout(self.node.request_timeout, leader.wait_for(|id| *id == to)).await {
            Ok(Ok(_)) => {
                let took = started.elapsed();
                info!(
                    "old-leader-member-id" = %from, "new-leader-member-id" = %hex_to, ?took,
                    "leadership transfer finished"
                );
                Ok(())
            }
            _ => Err(EtcdError::TimeoutLeaderTransfer),
        }
    }

    /// `--auto-promote-learners`: on the leader, promotes learners that have caught up.
    pub async fn promote_learners(&self) {
        let mut stopping = self.node.watch_stopping();
        loop {
            tokio::select! {
                _ = tokio::time::sleep(PROMOTE_INTERVAL) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            if self.node.status().leader != self.node.member_id {
                continue;
            }
            let membership = self.node.membership();
            // Learners that have not published their attributes are skipped, because they may never have run.
            for learner in membership.learners().filter(|m| m.is_started()) {
                let id = format!("{:x}", learner.id);
                match self.try_promote(learner.id).await {
                    Ok(_) => {
                        METRICS.learner_promoted();
                        info!("promoted-member-id" = %id, "promoted a learner that has caught up");
                    }
                    Err(error) => tracing::debug!("learner-id" = %id, %error, "the learner is not promoted yet"),
                }
            }
        }
    }

    fn may_remove(&self, id: u64) -> Result<(), EtcdError> {
        let membership = self.node.membership();
        if !self.strict || membership.member(id).is_some_and(|m| m.is_learner) {
            return Ok(());
        }
        let member = Member { id, ..Member::default() };
        if !membership.is_ready_to_remove_voter(id) {
            let why = "rejecting member remove request; not enough healthy members";
            return Err(self.refuse(why, &member, EtcdError::MemberNotEnoughStarted));
        }
        // Removing a voter that is not connected leaves the number of connected voters unchanged, so it needs no
        // further check.
        if id != self.node.member_id && self.transport.active_since(id).is_none() {
            return Ok(());
        }
        let voters = membership.voters().count();
        if self.connected_voters() < 2 + voters.saturating_sub(1) / 2 {
            let why = "rejecting member remove request; local member has not been connected to all peers, \
                       reconfigure breaks active quorum";
            return Err(self.refuse(why, &member, EtcdError::Unhealthy));
        }
        Ok(())
    }

    /// How many voters this member has been connected to for [`HEALTH_INTERVAL`], itself included.
    fn connected_voters(&self) -> usize {
        let since = |id| self.transport.active_since(id).is_some_and(|since| since.elapsed() > HEALTH_INTERVAL);
        self.node.membership().voters().filter(|m| m.id == self.node.member_id || since(m.id)).count()
    }

    async fn change(&self, kind: ConfChangeType, id: u64, context: Option<ChangeContext>) -> Members {
        let change = ConfChange {
            id: None,
            r#type: Some(kind as i32),
            node_id: Some(id),
            context: context.map(|context| context.to_json().into()),
        };
        let changed = self.node.propose_conf_change(change).await;
        if changed != Err(EtcdError::Timeout) {
            info!(
                "local-member-id" = %format_args!("{:x}", self.node.member_id),
                "raft-conf-change" = %kind.as_str_name(),
                "raft-conf-change-node-id" = %format_args!("{id:x}"),
                "applied a configuration change through raft"
            );
        }
        changed
    }

    fn refuse(&self, why: &'static str, member: &Member, error: EtcdError) -> EtcdError {
        warn!(
            "local-member-id" = %format_args!("{:x}", self.node.member_id),
            "requested-member-id" = %format_args!("{:x}", member.id),
            "requested-member-peer-urls" = ?member.peer_urls,
            error = %error,
            "{why}"
        );
        error
    }
}
