//! What this member knows about its cluster. The member's threads write it, and any thread reads it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockstep_core::member::leaderless::Leadership;
use lockstep_core::member::membership::Membership;
use lockstep_core::member::raft::{Standing, Status};
use parking_lot::RwLock;
use prometheus::IntCounter;
use tokio::sync::watch;

use crate::telemetry::log::RAFT;
use crate::telemetry::metrics::Metrics;

pub(crate) struct ClusterState {
    member_id: u64,
    status: RwLock<Status>,
    standing: RwLock<Standing>,
    /// The leader's id, or 0 while there is no leader.
    leader: watch::Sender<u64>,
    /// See [`ConsensusStage::recent_leader`](lockstep_core::member::driver::ConsensusStage::recent_leader).
    recent_leader: watch::Sender<Option<(u64, u64)>>,
    leader_changes: IntCounter,
    /// A stream that requires a leader ends when the member has had no leader for this long.
    leaderless: Duration,
    membership: watch::Sender<Arc<Membership>>,
    is_learner: AtomicBool,
    /// `--replica`.
    pub has_replica_flag: bool,
    /// On the leader, a pair for each member: the member's id, and the index up to which its log is known to match
    /// the leader's. Empty on other members.
    progress: RwLock<Vec<(u64, u64)>>,
    /// The followers that report damage, while this member leads.
    damaged_followers: RwLock<Vec<u64>>,
    commits_directly: AtomicBool,
    /// The peers that are reached through another member, and that member.
    detours: watch::Sender<BTreeMap<u64, u64>>,
}

impl ClusterState {
    pub(crate) fn new(
        status: Status,
        membership: Arc<Membership>,
        has_replica_flag: bool,
        leaderless: Duration,
        metrics: &Metrics,
    ) -> ClusterState {
        ClusterState {
            member_id: status.id,
            status: RwLock::new(status),
            standing: RwLock::default(),
            leader: watch::Sender::new(status.leader),
            recent_leader: watch::Sender::new(None),
            leader_changes: metrics.leader_changes.clone(),
            leaderless,
            has_replica_flag,
            is_learner: AtomicBool::new(is_learner(&membership, status.id)),
            membership: watch::Sender::new(membership),
            progress: RwLock::default(),
            damaged_followers: RwLock::default(),
            commits_directly: AtomicBool::new(false),
            detours: watch::Sender::default(),
        }
    }

    /// The status of consensus, whose applied index may be behind that of the newest view.
    pub(super) fn status(&self) -> Status {
        *self.status.read()
    }

    pub(super) fn recent_leader(&self) -> Option<(u64, u64)> {
        *self.recent_leader.borrow()
    }

    pub(super) fn leadership(&self) -> Leadership {
        Leadership::of(self.status().leader, self.recent_leader())
    }

    /// Waits while an election is under way, for an election timeout at most. Returns whether there is a leader.
    pub(super) async fn await_election(&self) -> bool {
        let (mut leader, mut recent) = (self.watch_leader(), self.recent_leader.subscribe());
        loop {
            match self.leadership() {
                Leadership::Electing => {}
                settled => return settled == Leadership::Known,
            }
            tokio::select! {
                biased;
                _ = leader.changed() => {}
                _ = recent.changed() => {}
            }
        }
    }

    pub(crate) fn is_damaged(&self, follower: u64) -> bool {
        self.damaged_followers.read().contains(&follower)
    }

    /// Whether this member leads, and can commit without detours.
    pub(crate) fn commits_directly(&self) -> bool {
        self.commits_directly.load(Ordering::Relaxed)
    }

    /// The member that relays to this peer, while the direct link is dead.
    pub(crate) fn via(&self, peer: u64) -> Option<u64> {
        self.detours.borrow().get(&peer).copied()
    }

    /// Waits until the way to this peer is no longer `via`.
    pub(crate) async fn rerouted(&self, peer: u64, via: Option<u64>) {
        // Waiting fails only when the sender has been dropped, and this value owns the sender.
        let _ = self.detours.subscribe().wait_for(|detours| detours.get(&peer).copied() != via).await;
    }

    pub(crate) fn set_detour(&self, peer: u64, via: Option<u64>) {
        self.detours.send_modify(|detours| match via {
            Some(via) => drop(detours.insert(peer, via)),
            None => drop(detours.remove(&peer)),
        });
    }

    pub(super) fn membership(&self) -> Arc<Membership> {
        self.membership.borrow().clone()
    }

    pub(super) fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    pub(super) fn watch_membership(&self) -> watch::Receiver<Arc<Membership>> {
        self.membership.subscribe()
    }

    pub(super) fn watch_leader(&self) -> watch::Receiver<u64> {
        self.leader.subscribe()
    }

    pub(super) async fn leaderless(&self) {
        let mut leader = self.watch_leader();
        loop {
            // Waiting fails only when the sender has been dropped, and this value owns the sender.
            let _ = leader.wait_for(|id| *id == 0).await;
            if tokio::time::timeout(self.leaderless, leader.wait_for(|id| *id != 0)).await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn standing(&self) -> Standing {
        *self.standing.read()
    }

    /// On the leader, returns two match indexes: that of member `id`, and the leader's own. A match index is the
    /// index up to which a member's log is known to match the leader's. Returns `None` if this member does not
    /// lead, or has no match index of `id` yet.
    pub(crate) fn progress(&self, id: u64) -> Option<(u64, u64)> {
        let progress = self.progress.read();
        let of = |id: u64| progress.iter().find(|(member, _)| *member == id).map(|(_, matched)| *matched);
        Some((of(id)?, of(self.member_id)?))
    }

    pub(super) fn set_status(&self, status: Status, recent_leader: Option<(u64, u64)>) {
        if self.recent_leader() != recent_leader {
            self.recent_leader.send_replace(recent_leader);
        }
        *self.status.write() = status;
        let former = *self.leader.borrow();
        if former != status.leader {
            log_leader_change(former, &status);
            if status.leader != 0 {
                self.leader_changes.inc();
            }
            self.leader.send_replace(status.leader);
        }
    }

    pub(super) fn set_standing(&self, standing: Standing) {
        let former = std::mem::replace(&mut *self.standing.write(), standing);
        match standing.lag {
            lag if lag == former.lag => {}
            Some(lag) => tracing::warn!(reason = %lag, "this member does not keep up"),
            None => tracing::info!("this member keeps up again"),
        }
    }

    pub(super) fn set_membership(&self, membership: Arc<Membership>) {
        self.is_learner.store(is_learner(&membership, self.member_id), Ordering::Relaxed);
        self.membership.send_replace(membership);
    }

    pub(super) fn set_followers(&self, progress: Vec<(u64, u64)>, damaged: Vec<u64>, commits_directly: bool) {
        self.commits_directly.store(commits_directly, Ordering::Relaxed);
        *self.progress.write() = progress;
        *self.damaged_followers.write() = damaged;
    }
}

/// Logs a change of the leader in etcd's words, because people and scripts search the log for them.
fn log_leader_change(former: u64, status: &Status) {
    let Status { id, leader, term, .. } = status;
    match (former, leader) {
        (0, _) => tracing::info!(target: RAFT, "raft.node: {id:x} elected leader {leader:x} at term {term}"),
        (_, 0) => tracing::info!(target: RAFT, "raft.node: {id:x} lost leader {former:x} at term {term}"),
        _ => tracing::info!(
            target: RAFT,
            "raft.node: {id:x} changed leader from {former:x} to {leader:x} at term {term}"
        ),
    }
}

fn is_learner(membership: &Membership, id: u64) -> bool {
    membership.member(id).is_some_and(|m| m.is_learner)
}
