//! Connects the peer transport with the member. Messages from peers go into the member's mailbox, and the
//! transport's list of peers follows the cluster's membership.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use lockstep_core::ETCD_VERSION;
use lockstep_core::member::driver::unless_diverged;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::corruption::Landmark;
use lockstep_core::member::jobs::data_check::HashKind;
use lockstep_core::member::lease::serve::Unable;
use lockstep_core::member::membership::border::Claim;
use lockstep_core::member::membership::{Member, Membership, replica};
use lockstep_core::member::raft::Input;
use lockstep_core::mvcc::read::Revision;
use lockstep_core::ports::network::{Links, Network};
use lockstep_core::wal::{self, MAX_DATA_BYTES};
use lockstep_proto::raftpb;
use parking_lot::Mutex;

use super::guard::GuardDriver;
use super::reconfigure::Reconfigure;
use crate::jobs::{corruption, data_check};
use crate::node::snapshots::Snapshots;
use crate::node::threads::{Fatal, Mailbox};
use crate::node::{Clearance, Node};
use crate::peer::{self, LeaseAnswer, LeaseQuestion, PromoteAnswer};
use crate::pool::blocking::run_blocking;
use crate::telemetry::{Who, audit};

/// Handles the transport's callbacks. `set_node` and `set_reconfigure` add the parts that are created after the
/// handler.
pub(crate) struct PeerHandler {
    mailbox: Mailbox,
    node: std::sync::OnceLock<Arc<Node>>,
    log: wal::Reader,
    /// Weak, because it has the transport, which has this handler.
    reconfigure: std::sync::OnceLock<Weak<Reconfigure>>,
    pub guard: Arc<GuardDriver>,
    snapshots: Arc<Snapshots>,
    stop_diverged: Fatal,
    /// When a refused message has last made this member ask its peers for their claims.
    reviewed_at: Mutex<Option<Instant>>,
}

const REVIEW_PAUSE: Duration = Duration::from_millis(250);
/// The time limit for a peer to return its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(1);

impl PeerHandler {
    pub(crate) fn new(
        mailbox: Mailbox,
        log: wal::Reader,
        snapshots: Arc<Snapshots>,
        guard: Arc<GuardDriver>,
        stop_diverged: Fatal,
    ) -> PeerHandler {
        let (node, reconfigure) = (std::sync::OnceLock::new(), std::sync::OnceLock::new());
        PeerHandler { mailbox, node, log, reconfigure, guard, snapshots, stop_diverged, reviewed_at: Mutex::new(None) }
    }

    pub(crate) fn set_node(&self, node: Arc<Node>) {
        let _ = self.node.set(node);
    }

    pub(crate) fn set_reconfigure(&self, reconfigure: &Arc<Reconfigure>) {
        let _ = self.reconfigure.set(Arc::downgrade(reconfigure));
    }

    fn membership(&self) -> Arc<Membership> {
        self.node.get().map(|node| node.membership()).unwrap_or_default()
    }

    /// Whether a message may go on to the guard.
    fn accepts(&self, message: &raftpb::Message) -> bool {
        if !self.guard.refuses(message) {
            return fits_into_log(message);
        }
        let mut reviewed_at = self.reviewed_at.lock();
        if reviewed_at.is_none_or(|at| at.elapsed() >= REVIEW_PAUSE)
            && let Some(reconfigure) = self.reconfigure.get().and_then(Weak::upgrade)
        {
            *reviewed_at = Some(Instant::now());
            reconfigure.transport.review_peers();
        }
        false
    }

    /// Whether a member is an etcd that keeps keys of the v2 API. A later etcd stops for good when it receives any. A
    /// Lockstep member receives them with the database.
    async fn has_v2_api(&self, id: u64) -> Result<bool, String> {
        let node = self.node.get().ok_or(NOT_STARTED)?;
        let membership = node.membership();
        let member = membership.member(id).ok_or("the receiver is no longer a member")?;
        let versions = node.peers().version(&member.peer_urls, VERSION_TIMEOUT).await;
        let versions = versions.map_err(|error| format!("the receiver does not tell its version: {error}"))?;
        Ok(versions.server.starts_with(LAST_WITH_V2_API))
    }
}

/// The last release of etcd that has the v2 API. It is also the oldest one that can be a member beside Lockstep.
const LAST_WITH_V2_API: &str = "3.5.";

const NOT_STARTED: &str = "the member has not started yet";
/// The text that a removed member logs, as in etcd.
pub(crate) const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Whether all proposals that a peer forwards in this message are small enough for a log entry. True for messages
/// without proposals. Raft has no message that tells the peer of a refusal, so the peer's client gets a timeout. This
/// happens only with etcd peers, because a Lockstep member does not forward a request that is too large.
fn fits_into_log(message: &raftpb::Message) -> bool {
    if message.r#type() != raftpb::MessageType::MsgProp {
        return true;
    }
    let largest = message.entries.iter().map(|entry| entry.data.as_ref().map_or(0, |data| data.len())).max();
    let fits = largest.is_none_or(|bytes| bytes <= MAX_DATA_BYTES);
    if !fits {
        let from = format!("{:x}", message.from());
        tracing::warn!(
            from,
            bytes = largest,
            limit = MAX_DATA_BYTES,
            "dropped a forwarded proposal that exceeds the size limit of a log entry"
        );
    }
    fits
}

impl peer::Handler for PeerHandler {
    fn message(&self, message: raftpb::Message) {
        if self.accepts(&message)
            && let Some(message) = self.guard.admit_one(message)
        {
            self.mailbox.consensus(Input::Message(Box::new(message)));
        }
    }

    fn messages(&self, mut messages: Vec<raftpb::Message>) {
        messages.retain(|message| self.accepts(message));
        let admitted = self.guard.admit(messages).into_iter();
        self.mailbox.step(admitted.map(|message| Input::Message(Box::new(message))).collect());
    }

    fn part_arrived(&self, peer: u64) {
        self.mailbox.part_arrived(peer);
    }

    fn unreachable(&self, peer: u64) {
        self.mailbox.consensus(Input::Unreachable(peer));
    }

    fn connected(&self, _peer: u64) {
        self.node.get().inspect(|node| node.upkeep.looks.begin_soon());
    }

    fn disconnected(&self, peer: u64) {
        self.node.get().inspect(|node| node.upkeep.note_break(node.status().commit));
        self.mailbox.consensus(Input::Disconnected(peer));
    }

    fn gone(&self, peer: u64) {
        self.mailbox.consensus(Input::Gone(peer));
    }

    fn routed(&self, peer: u64, via: Option<u64>) {
        if let Some(node) = self.node.get() {
            node.cluster.set_detour(peer, via);
        }
    }

    fn snapshot_status(&self, peer: u64, ok: bool) {
        self.mailbox.consensus(Input::SnapshotSent { to: peer, ok });
    }

    fn open_snapshot(&self, index: u64) -> Option<peer::Chunks> {
        self.snapshots.open(index, None)
    }

    fn open_transfer(&self, index: u64, from: Revision) -> Option<peer::Chunks> {
        self.snapshots.open(index, Some(from))
    }

    fn quorum_round(&self) -> Option<BoxFuture<'_, ()>> {
        let node = self.node.get().filter(|node| node.cluster.commits_directly())?;
        Some(Box::pin(async move { drop(node.confirm().await) }))
    }

    fn wanted_snapshot(&self) -> peer::Wanted {
        let wanted = self.snapshots.driver.wanted();
        wanted.map_or(peer::Wanted::Later, |Revision { main, sub }| peer::Wanted::Rows { main, sub })
    }

    fn v2_store(&self, to: u64, index: u64) -> peer::V2StoreFuture<'_> {
        Box::pin(async move {
            let mut store = self.snapshots.v2_store(index).await?;
            if store.is_used() && !self.has_v2_api(to).await? {
                store.clear();
            }
            let written = tokio::task::spawn_blocking(move || store.write());
            Ok(written.await.map_err(|error| error.to_string())??.into())
        })
    }

    fn snapshot(&self, message: raftpb::Message, body: peer::Chunks) -> peer::Taking<'_> {
        Box::pin(async move {
            if !self.accepts(&message) {
                return Err("the sender has not shown that it has this member's history".into());
            }
            let Some(message) = self.guard.admit_one(message) else {
                return Err("refusing raft messages until a peer confirms that this member never ran before".into());
            };
            let node = self.node.get().ok_or(NOT_STARTED)?.clone();
            let (mailbox, stop_diverged) = (self.mailbox.clone(), self.stop_diverged.clone());
            let hand_over = move |received| {
                // A replica that applies its log again may not have reached its own addition.
                let lacks_vote = replica::lacks_vote(&node.membership(), node.member_id);
                let accepted = match node.cluster.has_replica_flag && lacks_vote {
                    true => unless_diverged(received, &node.newest(Clearance::MEMBER), node.status().commit)?,
                    false => Some(received),
                };
                match accepted {
                    Some(received) => mailbox.snapshot(received),
                    None => stop_diverged(corruption::REPLICA_DIFFERS.to_owned()),
                }
                Ok(())
            };
            self.snapshots.receive(message, body, hand_over).await
        })
    }

    fn members_json(&self) -> Vec<u8> {
        let members: Vec<_> = self.membership().members().cloned().collect();
        serde_json::to_vec(&members).expect("strings and numbers")
    }

    fn version_json(&self) -> Vec<u8> {
        version_json(&self.membership())
    }

    fn is_downgrade_enabled(&self) -> bool {
        self.membership().downgrade().enabled
    }

    fn lease(&self, question: peer::LeaseQuestion) -> peer::LeaseFuture<'_> {
        Box::pin(async move {
            let Some(node) = self.node.get() else { return LeaseAnswer::NotReady };
            answer_about_lease(node, question).await
        })
    }

    fn may_promote<'a>(&'a self, token: Option<&'a [u8]>) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let reconfigure = self.reconfigure.get().and_then(Weak::upgrade).ok_or(NOT_STARTED)?;
            reconfigure.admit_peer(token).await.map_err(|error| error.to_string())
        })
    }

    fn has_caught_up(&self, id: u64) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async move { self.reconfigure.get().and_then(Weak::upgrade)?.is_promotable(id).await })
    }

    fn promote(&self, id: u64) -> peer::PromoteFuture<'_> {
        Box::pin(async move {
            let Some(reconfigure) = self.reconfigure.get().and_then(Weak::upgrade) else {
                return PromoteAnswer::Failed(NOT_STARTED.to_owned());
            };
            let mut entry =
                reconfigure.node.telemetry.audit.begin(Who::default(), "POST /members/promote", || format!("ID:{id}"));
            let promoted = reconfigure.promote_as_leader(id).await;
            entry.end(None, promoted.as_ref().map_or_else(|error| error.message(), |_| audit::OK));
            match promoted {
                Ok(members) => PromoteAnswer::Members(serde_json::to_vec(&members).expect("strings and numbers")),
                Err(EtcdError::MemberNotFound) => PromoteAnswer::NotFound,
                Err(EtcdError::MemberNotLearner) => PromoteAnswer::NotLearner,
                Err(EtcdError::LearnerNotReady) => PromoteAnswer::NotReady,
                Err(error) => PromoteAnswer::Failed(error.to_string()),
            }
        })
    }

    fn hash_kv(&self, revision: i64) -> peer::HashFuture<'_> {
        Box::pin(async move {
            match self.node.get() {
                Some(node) => corruption::answer(node, revision).await,
                None => Err("this member has not started yet".to_owned()),
            }
        })
    }

    fn hash_for_data_check(&self, revision: i64, kind: HashKind) -> peer::HashFuture<'_> {
        Box::pin(async move { data_check::answer(self.node.get().ok_or(NOT_STARTED)?, revision, kind).await })
    }

    fn contradicts(&self, landmarks: Vec<Landmark>) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Some(node) = self.node.get() else { return false };
            let (log, applied) = (self.log.clone(), node.newest(Clearance::MEMBER).applied_index());
            run_blocking(move || landmarks.iter().any(|it| it.is_contradicted_by(&log, applied))).await.unwrap_or(false)
        })
    }

    fn claim(&self, peer: u64) -> Option<Claim> {
        Some(self.guard.claim(peer))
    }

    fn answered(&self, peer: u64, theirs: Option<&Claim>) -> Option<Claim> {
        let own = self.guard.answered(peer, theirs);
        if theirs.is_some_and(|theirs| own.is_left_out_by(theirs)) {
            self.replaced();
        }
        Some(own)
    }

    fn replaced(&self) {
        self.node.get().inspect(|node| node.lifecycle.set_left_out());
    }

    fn stranger_called(&self, peer: u64, theirs: &Claim) {
        self.guard.stranger_called(peer, theirs);
    }

    fn removed_from_cluster(&self, peer: u64) {
        if let Some(node) = self.node.get() {
            tracing::error!("remote-peer-id" = %format_args!("{peer:x}"), "{REMOVED}");
            // A removal within this member's own history was committed by a quorum, which has all of its writes.
            if !node.lifecycle.is_left_out() {
                return node.leave();
            }
            let (node, leaver) = (node.clone(), node.clone());
            tokio::task::spawn_blocking(move || node.exit_with_files(REMOVED, move || leaver.leave()));
        }
    }

    /// While a removed member is still this member's leader, it does not count as removed, so that its messages are
    /// still accepted.
    fn is_removed(&self, peer: u64) -> bool {
        let leads = || self.node.get().is_some_and(|node| node.status().leader == peer);
        self.membership().is_removed(peer) && !leads()
    }
}

/// The body of `GET /version` on the peer port. On the client port, `http/version.rs` returns the same JSON.
pub(crate) fn version_json(membership: &Membership) -> Vec<u8> {
    let cluster = membership.version().unwrap_or("not_decided");
    let storage = membership.storage_version().to_string();
    serde_json::json!({ "etcdserver": ETCD_VERSION, "etcdcluster": cluster, "storage": storage }).to_string().into()
}

impl Network for peer::Transport {
    fn send(&self, messages: Vec<raftpb::Message>) {
        peer::Transport::send(self, messages);
    }

    fn tick(&self, leader: u64) {
        peer::Transport::tick(self, leader);
    }

    fn links(&self) -> Links {
        peer::Transport::links(self)
    }
}

/// The time between the removal of a member and the end of its connections. Messages that are already queued can
/// reach the member in this time.
const REMOVE_DELAY: Duration = Duration::from_millis(500);
const EXIT_PAUSE: Duration = Duration::from_millis(50);

/// Adds, updates and removes the transport's peers whenever the membership changes. Runs until the member stops.
pub(crate) async fn follow_membership(node: Arc<Node>, transport: peer::Transport) {
    let mut watch = node.watch_membership();
    let mut known: Arc<Membership> = Arc::default();
    loop {
        let now = watch.borrow_and_update().clone();
        for member in now.members().filter(|m| m.id != node.member_id) {
            match known.member(member.id) {
                None => transport.add_peer(member.id, member.peer_urls.clone()),
                Some(old) if old.peer_urls != member.peer_urls => {
                    transport.update_peer(member.id, member.peer_urls.clone())
                }
                Some(_) => {}
            }
        }
        for gone in known.members().filter(|m| now.member(m.id).is_none() && m.id != node.member_id) {
            // The queued messages tell the removed member of its removal. If they do not reach it, it learns of the
            // removal when peers refuse its requests.
            let (transport, id) = (transport.clone(), gone.id);
            tokio::spawn(async move {
                tokio::time::sleep(REMOVE_DELAY).await;
                transport.remove_peer(id);
            });
            if !known.has_announced(id) && now.voters().count() == 1 {
                tokio::spawn(report_exit(node.clone(), gone.clone()));
            }
        }
        if now.history() != known.history() && known.members().next().is_some() {
            tracing::info!(history = now.history().shown(), "set the identity of this member's history");
            transport.review_peers();
        }
        transport.set_replicas(replica::ids(&now));
        log_changes(&node, &known, &now);
        known = now;
        if watch.changed().await.is_err() {
            return;
        }
    }
}

/// Tells consensus when a removed etcd that still leads has exited. The transport no longer dials a removed member.
async fn report_exit(node: Arc<Node>, etcd: Member) {
    while node.status().leader == etcd.id && !node.is_stopping() {
        if peer::refuses_connections(&node.dialer, &etcd.peer_urls).await {
            return node.mailbox.consensus(Input::Gone(etcd.id));
        }
        tokio::time::sleep(EXIT_PAUSE).await;
    }
}

/// Logs changes of the membership with etcd's messages.
fn log_changes(node: &Node, known: &Membership, now: &Membership) {
    let (cluster, local) = (format!("{:x}", node.cluster_id), format!("{:x}", node.member_id));
    // The membership at boot is not a change.
    if known.members().next().is_none() {
        return;
    }
    for member in now.members() {
        let (id, urls) = (format!("{:x}", member.id), crate::telemetry::log::json(&member.peer_urls));
        match known.member(member.id) {
            None => tracing::info!(
                "cluster-id" = %cluster, "local-member-id" = %local, "added-peer-id" = %id,
                "added-peer-peer-urls" = ?urls, "added-peer-is-learner" = member.is_learner, "added member"
            ),
            Some(old) => {
                if old.is_learner && !member.is_learner {
                    tracing::info!(
                        "cluster-id" = %cluster, "local-member-id" = %local, "promoted-member-id" = %id,
                        "promote member"
                    );
                }
                if old.peer_urls != member.peer_urls {
                    tracing::info!(
                        "cluster-id" = %cluster, "local-member-id" = %local, "updated-remote-peer-id" = %id,
                        "updated-remote-peer-urls" = ?urls, "updated member"
                    );
                }
            }
        }
    }
    for gone in known.members().filter(|m| now.member(m.id).is_none()) {
        let id = format!("{:x}", gone.id);
        tracing::info!(
            "cluster-id" = %cluster, "local-member-id" = %local, "removed-remote-peer-id" = %id,
            "removed-remote-peer-urls" = ?crate::telemetry::log::json(&gone.peer_urls), "removed member"
        );
    }
}

/// What this member tells a peer that takes it for the leader.
pub(crate) async fn answer_about_lease(node: &Node, question: LeaseQuestion) -> LeaseAnswer {
    let answer = match question {
        LeaseQuestion::Renew { id } => node.renew_leases(&[id]).await.map(|ttls| match ttls[0] {
            0 => LeaseAnswer::NotFound,
            ttl_s => LeaseAnswer::Renewed { ttl_s },
        }),
        LeaseQuestion::TimeToLive(request) => node
            .lease_time_to_live(request)
            .await
            .map(|found| found.map_or(LeaseAnswer::NotFound, LeaseAnswer::TimeToLive)),
    };
    match answer {
        Ok(answer) => answer,
        Err(Unable::NotPrimary) => LeaseAnswer::NotPrimary,
        Err(Unable::Failed(_)) => LeaseAnswer::NotReady,
    }
}
