//! Connects the peer transport with the member. Messages from peers go into the member's mailbox, and the
//! transport's list of peers follows the cluster's membership.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lockstep_core::ETCD_VERSION;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::{Member, Membership, ids};
use lockstep_core::member::raft::Input;
use lockstep_core::ports::network::Network;
use lockstep_core::wal::MAX_DATA_BYTES;
use lockstep_host::net::dialer::Dialer;
use lockstep_proto::raftpb;
use parking_lot::Mutex;

use super::reconfigure::Reconfigure;
use crate::jobs::{corruption, versions};
use crate::node::Node;
use crate::node::leases::Unable;
use crate::node::snapshots::Snapshots;
use crate::node::threads::{Fatal, Mailbox};
use crate::peer::{self, ClusterError, LeaseAnswer, LeaseQuestion, PromoteAnswer};

/// Handles the transport's callbacks. `set_node` and `set_reconfigure` add the parts that are created after the
/// handler.
pub(crate) struct PeerHandler {
    mailbox: Mailbox,
    node: std::sync::OnceLock<Arc<Node>>,
    reconfigure: std::sync::OnceLock<Arc<Reconfigure>>,
    amnesia_guard: Option<Arc<AmnesiaGuard>>,
    snapshots: Arc<Snapshots>,
}

/// Keeps a member with an empty data directory out of raft until it is known that the member is new to the cluster.
///
/// A member that lost its data directory has forgotten its votes and the entries that it acknowledged. If it voted
/// or acknowledged entries again, the cluster could lose acknowledged data. The member cannot tell on its own
/// whether it ran before, and at boot there may have been no peer to ask. So it drops all raft messages until it
/// has asked the first peer that sends one.
///
/// The guard ends in one of two ways:
///
/// * A peer confirms that, as far as the cluster knows, this member has never started.
/// * This process has published its attributes through the log. That takes messages from a majority, and the guard
///   accepts messages only from members that know of no earlier start of this member.
struct AmnesiaGuard {
    fatal: Fatal,
    confirmed: AtomicBool,
    asking: AtomicBool,
    /// Members that do not know the cluster's members yet, because they wait for this member to replicate the log
    /// to them. Their messages are accepted.
    newcomers: Mutex<BTreeSet<u64>>,
}

/// Pause before the next attempt when a peer does not answer.
const ASK_PAUSE: Duration = Duration::from_millis(100);

impl AmnesiaGuard {
    fn new(fatal: Fatal) -> AmnesiaGuard {
        AmnesiaGuard {
            fatal,
            confirmed: AtomicBool::default(),
            asking: AtomicBool::default(),
            newcomers: Mutex::default(),
        }
    }

    /// Whether messages from `sender` are accepted. If it is not known yet whether this member is new, starts a
    /// task that asks `sender`. Messages that are dropped until then are sent again by raft.
    fn admits(self: &Arc<AmnesiaGuard>, sender: u64, node: Option<&Arc<Node>>) -> bool {
        if self.confirmed.load(Ordering::Acquire) || self.newcomers.lock().contains(&sender) {
            return true;
        }
        if let Some(node) = node.cloned()
            && !self.asking.swap(true, Ordering::AcqRel)
        {
            let this = self.clone();
            tokio::spawn(async move { this.ask(sender, &node).await });
        }
        false
    }

    async fn ask(&self, sender: u64, node: &Node) {
        let membership = node.membership();
        let sender_is = membership.member(sender).into_iter();
        match ask_peers(&node.dialer, node.member_id, node.cluster_id, sender_is, ForeignCluster::Ignore).await {
            Ok(Asked { answers: 1.., .. }) => self.confirmed.store(true, Ordering::Release),
            Ok(Asked { newcomers: 1.., .. }) => drop(self.newcomers.lock().insert(sender)),
            Ok(_) => tokio::time::sleep(ASK_PAUSE).await,
            Err(reason) => {
                // Perhaps the peer knows this member as started only because this process has just published its
                // attributes, and the peer has applied them before this member. In that case, `confirmed` is set
                // before this pause ends.
                tokio::time::sleep(ASK_TIMEOUT).await;
                if self.confirmed.load(Ordering::Acquire) {
                    return;
                }
                (self.fatal)(reason);
            }
        }
        self.asking.store(false, Ordering::Release);
    }
}

/// How many peers returned the members of this cluster (`answers`), and how many do not know the cluster's members
/// yet (`newcomers`).
#[derive(Default)]
pub(crate) struct Asked {
    pub answers: usize,
    pub newcomers: usize,
}

/// What a member with an empty data directory does if the process at a peer URL belongs to another cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ForeignCluster<'a> {
    /// The member ignores the other cluster, because messages from it are never accepted.
    Ignore,
    /// The member refuses to start. This is for a member that joins a cluster: all members that it asks must belong
    /// to the same cluster.
    Refuse,
    /// The member refuses to start if the other cluster was bootstrapped with the same `token`; otherwise it
    /// starts. This is for a member that bootstraps a new cluster at URLs where members of an old cluster may still
    /// run. Ids are derived from URLs and token, so the ids in the old cluster show whether its token was the same.
    /// If it was, this member may have belonged to the old cluster and lost its data directory.
    Tolerate { token: &'a str },
}

impl ForeignCluster<'_> {
    fn check(self, peer: &Member, cluster_id: u64, remote: &peer::RemoteCluster) -> Result<(), String> {
        let (urls, id) = (peer.peer_urls.join(","), remote.cluster_id);
        match self {
            ForeignCluster::Ignore => Ok(()),
            ForeignCluster::Refuse => Err(format!(
                "the member at {urls} belongs to cluster {id:x}, but other members in --initial-cluster belong to \
                 cluster {cluster_id:x}; list the members of one cluster only"
            )),
            ForeignCluster::Tolerate { token } => {
                let is_initial_member = |m: &peer::RemoteMember| m.id == ids::member_id(&m.peer_urls, token);
                if !remote.members.iter().any(is_initial_member) {
                    tracing::warn!(
                        "remote-peer-urls" = %urls, "remote-cluster-id" = %format_args!("{id:x}"),
                        "cluster-id" = %format_args!("{cluster_id:x}"),
                        "a member of another cluster is running at a URL in --initial-cluster; stop it to free the URL \
                         for the new cluster"
                    );
                    return Ok(());
                }
                Err(format!(
                    "the member at {urls} runs in cluster {id:x}, which has the same --initial-cluster-token ({token}) \
                     as the new cluster {cluster_id:x}: this member may have lost its data directory. To bootstrap a \
                     new cluster, use another --initial-cluster-token, or stop the members of the old one first; to \
                     rejoin the old cluster, remove this member from it, add it again, and start it with \
                     --initial-cluster-state=existing"
                ))
            }
        }
    }
}

/// Asks `peers` whether they know this member as started. The error says why this member, whose data directory is
/// empty, must not take part in the cluster.
pub(crate) async fn ask_peers<'a>(
    dialer: &Dialer,
    member_id: u64,
    cluster_id: u64,
    peers: impl Iterator<Item = &'a Member>,
    foreign: ForeignCluster<'_>,
) -> Result<Asked, String> {
    let mut asked = Asked::default();
    for member in peers.filter(|m| m.id != member_id) {
        let remote = match peer::get_cluster_from_peers(dialer, &member.peer_urls, ASK_TIMEOUT).await {
            Ok(remote) => remote,
            Err(ClusterError::NoMembers { .. }) => {
                asked.newcomers += 1;
                continue;
            }
            Err(ClusterError::NoAnswer { .. }) => continue,
        };
        let known = remote.members.iter().find(|m| m.id == member_id);
        if known.is_some_and(|m| !m.client_urls.is_empty()) {
            return Err(format!(
                "member {:x} has already been bootstrapped, but its data directory is empty: set --data-dir to the \
                 directory that it had, restore the directory, or remove the member from the cluster and add it again; \
                 if the member was an etcd, first run `lockstepctl import --from-etcd DIR` with this --data-dir",
                member_id
            ));
        }
        if remote.cluster_id != cluster_id {
            foreign.check(member, cluster_id, &remote)?;
            continue;
        }
        asked.answers += 1;
        versions::check_releases(peer::Peers { dialer, cluster_id }, std::iter::once(member.clone())).await?;
    }
    Ok(asked)
}

/// Time limit for each peer to return the members of its cluster.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

impl PeerHandler {
    /// `took_part` is true if this member needs no [`AmnesiaGuard`]: its data directory shows that it has voted or
    /// appended an entry, or it is joining a cluster whose members it has already asked.
    pub(crate) fn new(mailbox: Mailbox, snapshots: Arc<Snapshots>, took_part: bool, fatal: Fatal) -> PeerHandler {
        let amnesia_guard = (!took_part).then(|| Arc::new(AmnesiaGuard::new(fatal)));
        let (node, reconfigure) = (std::sync::OnceLock::new(), std::sync::OnceLock::new());
        PeerHandler { mailbox, node, reconfigure, amnesia_guard, snapshots }
    }

    fn admits(&self, sender: u64) -> bool {
        self.amnesia_guard.as_ref().is_none_or(|amnesia_guard| amnesia_guard.admits(sender, self.node.get()))
    }

    /// Ends the `AmnesiaGuard`, because this process has published its attributes through the log.
    pub(crate) fn mark_known(&self) {
        if let Some(amnesia_guard) = &self.amnesia_guard {
            amnesia_guard.confirmed.store(true, Ordering::Release);
        }
    }

    pub(crate) fn set_node(&self, node: Arc<Node>) {
        let _ = self.node.set(node);
    }

    pub(crate) fn set_reconfigure(&self, reconfigure: Arc<Reconfigure>) {
        let _ = self.reconfigure.set(reconfigure);
    }

    fn membership(&self) -> Arc<Membership> {
        self.node.get().map(|node| node.membership()).unwrap_or_default()
    }

    /// Whether a member is an etcd that keeps keys of the v2 API. A later etcd stops for good when it receives any. A
    /// Lockstep member receives them with the database.
    async fn has_v2_api(&self, id: u64) -> Result<bool, String> {
        let node = self.node.get().ok_or(NOT_STARTED)?;
        let membership = node.membership();
        let member = membership.member(id).ok_or("the receiver is no longer a member")?;
        let versions = node.peers().version(&member.peer_urls, ASK_TIMEOUT).await;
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
        if !self.admits(message.from()) || !fits_into_log(&message) {
            return;
        }
        self.mailbox.consensus(Input::Message(Box::new(message)));
    }

    fn messages(&self, messages: Vec<raftpb::Message>) {
        if messages.first().is_some_and(|first| !self.admits(first.from())) {
            return;
        }
        let fitting = messages.into_iter().filter(fits_into_log);
        self.mailbox.step(fitting.map(|message| Input::Message(Box::new(message))).collect());
    }

    fn unreachable(&self, peer: u64) {
        self.mailbox.consensus(Input::Unreachable(peer));
    }

    fn disconnected(&self, peer: u64) {
        self.mailbox.consensus(Input::Disconnected(peer));
    }

    fn snapshot_status(&self, peer: u64, ok: bool) {
        self.mailbox.consensus(Input::SnapshotSent { to: peer, ok });
    }

    fn open_snapshot(&self, index: u64) -> Option<peer::Chunks> {
        self.snapshots.open(index)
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
            if !self.admits(message.from()) {
                return Err("refusing raft messages until a peer confirms that this member never ran before".into());
            }
            let mailbox = self.mailbox.clone();
            self.snapshots.receive(message, body, move |received| mailbox.snapshot(received)).await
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
        })
    }

    fn may_promote<'a>(&'a self, token: Option<&'a [u8]>) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let reconfigure = self.reconfigure.get().ok_or(NOT_STARTED)?;
            reconfigure.admit_peer(token).await.map_err(|error| error.to_string())
        })
    }

    fn has_caught_up(&self, id: u64) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async move { self.reconfigure.get()?.is_promotable(id).await })
    }

    fn promote(&self, id: u64) -> peer::PromoteFuture<'_> {
        Box::pin(async move {
            let Some(reconfigure) = self.reconfigure.get() else {
                return PromoteAnswer::Failed(NOT_STARTED.to_owned());
            };
            match reconfigure.promote_as_leader(id).await {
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

    fn removed_from_cluster(&self, peer: u64) {
        if let Some(node) = self.node.get() {
            tracing::error!("remote-peer-id" = %format_args!("{peer:x}"), "{REMOVED}");
            node.leave();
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
}

/// The time between the removal of a member and the end of its connections. Messages that are already queued can
/// reach the member in this time.
const REMOVE_DELAY: Duration = Duration::from_millis(500);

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
        }
        log_changes(&node, &known, &now);
        known = now;
        if watch.changed().await.is_err() {
            return;
        }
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
