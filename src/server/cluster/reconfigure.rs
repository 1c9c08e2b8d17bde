//! Executes membership changes and leadership transfers. The core's [`Checks`] decide whether they may go to consensus;
//! this module collects the facts for them, asks the leader, and waits.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use http::{HeaderMap, HeaderValue, header};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::reconfigure::{self, Change, Checks, Promotion, Readiness, Refusal};
use lockstep_core::member::membership::{Member, replica};
use lockstep_core::member::raft::Input;
use tracing::{info, warn};

use crate::auth::caller::ClientAt;
use crate::node::{Clearance, Node};
use crate::peer::{self, PromoteAnswer};
use crate::pool::beat;
use crate::telemetry::metrics::Metrics;

/// The pause between two attempts to have a learner promoted by the leader.
const ASK_PAUSE: Duration = Duration::from_millis(50);
/// The interval at which the leader looks for learners to promote (`--auto-promote-learners`).
const PROMOTE_INTERVAL: Duration = Duration::from_secs(1);

type Members = Result<Vec<Member>, EtcdError>;

/// The time in which the process at a peer URL of the leader must tell its cluster.
const REACH_LIMIT: Duration = Duration::from_secs(2);

/// Counts the result of a promotion.
fn counted(metrics: &Metrics, promoted: Members) -> Members {
    match promoted {
        Ok(_) => metrics.learner_promoted(),
        Err(EtcdError::NotLeader) => {}
        // etcd's labels have the texts of its package `membership`.
        Err(EtcdError::MemberNotFound) => metrics.learner_not_promoted("membership: ID not found"),
        Err(EtcdError::MemberNotLearner) => {
            metrics.learner_not_promoted("membership: can only promote a learner member")
        }
        Err(error) => metrics.learner_not_promoted(error.message()),
    }
    promoted
}

/// Executes membership changes and leadership transfers.
pub(crate) struct Reconfigure {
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
    pub(crate) fn newcomer(&self, peer_urls: Vec<String>, is_learner: bool) -> Member {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        reconfigure::newcomer(&self.node.membership(), peer_urls, is_learner, now.as_secs())
    }

    pub(crate) async fn add(&self, member: Member) -> Members {
        self.add_as(member, false).await
    }

    pub(crate) async fn add_as(&self, member: Member, is_replica: bool) -> Members {
        let membership = self.node.membership();
        let replicas = replica::ids(&membership).len() + usize::from(is_replica);
        let max_learners = Some(replica::limit_with(&membership, self.max_learners, replicas));
        self.change_as(Change::Add { member, max_learners }, is_replica).await
    }

    pub(crate) async fn remove(&self, id: u64) -> Members {
        self.change(Change::Remove { id }).await
    }

    pub(crate) async fn update(&self, id: u64, peer_urls: Vec<String>) -> Members {
        self.change(Change::Update { id, peer_urls }).await
    }

    /// Promotes a learner for a client that may do so, and has sent `token`. Only the leader knows whether the learner
    /// has caught up, so other members ask the leader. Fails with [`EtcdError::NotLeader`] if the leader is an etcd
    /// that needs a token, and there is none.
    pub(crate) async fn promote(&self, id: u64, token: Option<&HeaderValue>) -> Members {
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
                let way =
                    self.check(|checks| Checks { leader: leader.id, ..checks }.promotion(has_users, token.is_some()));
                let answer = match way {
                    Promotion::Forward => peer::promote_as(dialer, &urls, id, token, left).await,
                    Promotion::AskReadiness => match peer::has_caught_up(dialer, &urls, id, left).await {
                        Ok(is_ready) => {
                            return counted(
                                &self.node.telemetry.metrics,
                                self.change(Change::Promote { id, is_ready }).await,
                            );
                        }
                        Err(reason) => PromoteAnswer::Failed(reason),
                    },
                    Promotion::Impossible => return Err(EtcdError::NotLeader),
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
    pub(crate) async fn admit_peer(&self, token: Option<&[u8]>) -> Result<(), EtcdError> {
        let token = token.and_then(|token| HeaderValue::from_bytes(token).ok());
        let headers = HeaderMap::from_iter(token.map(|token| (header::AUTHORIZATION, token)));
        let caller = self.node.identify(&ClientAt(&headers, None, "/members/promote")).await?;
        let report =
            |error: &EtcdError| self.node.users.denials.report(&caller, None, "/members/promote", *error, &String::new);
        self.node.require_root(&caller).inspect_err(report)
    }

    /// Promotes a learner, or fails if this member does not lead.
    pub(crate) async fn promote_as_leader(&self, id: u64) -> Members {
        counted(&self.node.telemetry.metrics, self.try_promote(id).await)
    }

    /// Whether the progress of a member allows its promotion. `None` if this member does not lead.
    pub(crate) async fn is_promotable(&self, id: u64) -> Option<bool> {
        let started = Instant::now();
        loop {
            let waited_ticks = started.elapsed().div_duration_f64(self.tick) as u64;
            match self.check(|checks| checks.readiness(id, self.node.cluster.progress(id), waited_ticks)) {
                Readiness::Ready => return Some(true),
                Readiness::Behind => return Some(false),
                Readiness::NotLeader => return None,
                Readiness::Undecided => tokio::time::sleep(self.tick / 4).await,
            }
        }
    }

    async fn try_promote(&self, id: u64) -> Members {
        let is_ready = self.is_promotable(id).await.ok_or(EtcdError::NotLeader)?;
        self.change(Change::Promote { id, is_ready }).await
    }

    /// Transfers leadership to another member, and returns when that member leads.
    pub(crate) async fn move_leader(&self, to: u64) -> Result<(), EtcdError> {
        let local = self.node.member_id;
        self.check(|checks| checks.transfer(to))?;
        let (from, hex_to) = (format!("{local:x}"), format!("{to:x}"));
        if self.node.cluster.is_damaged(to) && self.node.newest(Clearance::MEMBER).known_damage() == 0 {
            tracing::warn!("transferee-member-id" = %hex_to, "refused a leadership transfer to a damaged member");
            return Err(EtcdError::BadLeaderTransferee);
        }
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
    pub(crate) async fn promote_learners(&self) {
        let mut stopping = self.node.watch_stopping();
        loop {
            tokio::select! {
                _ = beat::sleep_about(PROMOTE_INTERVAL) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            for learner in self.check(|checks| checks.learners_to_promote()) {
                let id = format!("{learner:x}");
                match self.try_promote(learner).await {
                    Ok(_) => {
                        self.node.telemetry.metrics.learner_promoted();
                        info!("promoted-member-id" = %id, "promoted a learner that has caught up");
                    }
                    Err(error) => tracing::debug!("learner-id" = %id, %error, "the learner is not promoted yet"),
                }
            }
        }
    }

    /// Runs a check on what this member knows now.
    pub(super) fn check<T>(&self, check: impl FnOnce(Checks) -> T) -> T {
        let membership = self.node.membership();
        let connected = |m: &Member| Some((m.id, self.transport.active_since(m.id)?.elapsed().as_millis() as u64));
        check(Checks {
            local: self.node.member_id,
            leader: self.node.status().leader,
            membership: &membership,
            connected_ms: membership.members().filter_map(connected).collect(),
            strict: self.strict,
        })
    }

    async fn change(&self, change: Change) -> Members {
        self.change_as(change, false).await
    }

    pub(super) async fn change_as(&self, change: Change, adds_replica: bool) -> Members {
        let checked = self.check(|mut checks| {
            if let Change::Remove { id } | Change::Vacate { id } = change {
                let voters = Vec::from_iter(checks.membership.voters().map(|voter| voter.id));
                let stranded = self.transport.stranded_without(id, &voters);
                checks.connected_ms.retain(|peer, _| !stranded.contains(peer));
            }
            checks.change(&change)
        });
        checked.map_err(|refusal| self.refuse(&change, refusal))?;
        let mut proposal = change.to_conf_change();
        if adds_replica {
            replica::mark(&mut proposal);
        }
        let (kind, id) = (proposal.r#type(), change.id());
        let changed = self.node.propose_conf_change(proposal).await;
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

    fn refuse(&self, change: &Change, Refusal { error, warning }: Refusal) -> EtcdError {
        let Some(warning) = warning else { return error };
        let peer_urls = if let Change::Add { member, .. } = change { &member.peer_urls[..] } else { &[] };
        warn!(
            "local-member-id" = %format_args!("{:x}", self.node.member_id),
            "requested-member-id" = %format_args!("{:x}", change.id()),
            "requested-member-peer-urls" = ?peer_urls,
            error = %error,
            "{warning}"
        );
        error
    }
}
