//! etcd's rafthttp: the transport between members.
//!
//! Every member dials two long-lived streams to each of its peers, named `msgapp` and `message`. A stream is a GET
//! whose response does not end, and the member that **answers** the GET writes its messages into the response. So
//! there are four streams between two members, two for each direction. Appends use `msgapp`, and all other messages
//! use `message`. If no stream for a message is open, the message is sent by a POST of its own (the pipeline). The
//! wire format is that of etcd 3.5, byte for byte: headers, framings, status codes and bodies.
//!
//! ```text
//! outbox       the bounded queue of a stream                   reader    the streams that this member dials
//! pipeline     POST /raft, four at a time                      probe     GET /raft/probing, every four seconds
//! http         answers the requests of peers                   client    requests to a peer outside of raft
//! identity     headers, versions, cluster id                   status    active or not, and since when
//! conn         the connections to peers                        border    refuses members of other histories
//! stream_body  writes an outbox into its connection
//! older        refuses releases before the previous one
//! kept         the connections of periodic requests
//! hash         the hash of a member's history, for its peers
//! log_sample   a follower compares its log with the leader's
//! promote      a member asks the leader to promote a learner
//! own          makes sure that the process at a peer's URL belongs to this cluster
//! snapshot     POST /raft/snapshot, both ends
//! lease        a follower asks the leader to renew a lease, or for its remaining time
//! lease_messages  the same between Lockstep members, in Raft's streams
//! repair       a damaged member asks for rows, a store or a new ID
//! replaced     a recovered cluster tells the members of the former one to stop
//! remote       another member: its URLs, queues and tasks
//! relay        messages take a detour while a link is dead     relayed_requests  so do snapshots
//! ```
//!
//! [`Transport::send`] never blocks. A message that can be neither sent nor queued is dropped, and raft sends it
//! again. The transport does not trust peers: a message reaches the [`Handler`] only after its size, its receiver,
//! its sender and the order of its entries have been checked.
//!
//! # Differences from etcd
//!
//! * `GET /lockstep/snapshot` tells from which revision a snapshot must have rows, or `"later"` during a transfer. etcd
//!   answers 404 to this, to `/lockstep/log/`, to `/lockstep/relay/` and to `/lockstep/repair/`.
//! * `POST /raft/snapshot` gets 204 when the body is verified and converted, not when it is saved. A second transfer
//!   gets 500. The body ends with its SHA-256; one without it, from an etcd, is accepted.
//! * A `MsgSnap` by `POST /raft` gets 400: without its database it would replace the log by nothing.
//! * A message from an unknown member gets 404. On 403, an etcd concludes that it was removed, and stops.
//! * The context of `MsgReadIndex` and `MsgProp` has 24 bytes: member, epoch, sequence. Other lengths are accepted;
//!   etcd sends 8 bytes and none.
//! * The largest message has 64 MiB, not 512 MiB.
//! * `POST /leases/internal` without a request gets 400, where etcd panics.
//!
//! etcd does not use these fields and messages:
//!
//! * `index` of `MsgHeartbeat`: the leader's applied index.
//! * `rejectHint`, `logTerm` and `index` of `MsgHeartbeatResp`: the follower's state
//!   (`src/core/member/raft/report.rs`), the priority that it claims, and its direct links.
//! * `rejectHint` of `MsgApp`, `MsgHeartbeat` and `MsgProp`, bit 0: a forwarded proposal is appended in its term, or
//!   never.
//! * `rejectHint` of `MsgTimeoutNow`, bit 0: the successor hands back if it replicates slowly.
//! * `MsgUnreachable`: relays and keep-alives.
//! * The header `X-Lockstep-Keep` of periodic requests.

mod border;
pub mod client;
mod conn;
mod hash;
mod http;
mod identity;
mod kept;
mod lease;
mod lease_messages;
mod log_sample;
mod older;
mod outbox;
mod own;
mod pipeline;
mod probe;
mod promote;
mod reader;
mod relay;
mod relayed_requests;
mod remote;
pub(crate) mod repair;
mod replaced;
mod snapshot;
mod snapshot_metrics;
pub(crate) mod stand_in;
mod status;
mod stream_body;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lockstep_core::member::jobs::corruption::Landmark;
use lockstep_core::member::jobs::data_check::HashKind;
use lockstep_core::member::membership::border::Claim;
use lockstep_core::member::membership::version::Version;
use lockstep_core::member::relay::{Envelope, Relay};
use lockstep_core::mvcc::read::Revision;
pub use lockstep_host::net::acceptor::Acceptor as Listener;
use lockstep_host::net::dialer::Dialer;
use lockstep_proto::raftpb::{Message, MessageType};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tracing::{info, warn};

pub(crate) use self::border::is_stranger;
pub use self::client::{ClusterError, RemoteCluster, get_cluster_from_peers, get_version};
pub use self::conn::PeerUrl;
pub(crate) use self::conn::{dial_limit, refuses_connections, with_default_limit};
pub use self::hash::HashError;
pub(crate) use self::hash::{HashFuture, PeerHash};
use self::identity::{Identity, hex};
pub(crate) use self::kept::Kept;
pub use self::lease::LeaseClient;
pub(crate) use self::lease::{LeaseAnswer, LeaseError, LeaseFuture, LeaseQuestion};
pub(crate) use self::own::Peers;
pub(crate) use self::promote::{PromoteAnswer, PromoteFuture};
pub(crate) use self::promote::{has_caught_up, promote_as};
pub(crate) use self::relayed_requests::members_through;
pub(crate) use self::remote::{PeerReport, PeerStats};
use self::remote::{Remote, Sent};
pub use self::snapshot::{Chunks, Taking};
pub(crate) use self::snapshot::{V2StoreFuture, Wanted};
pub(crate) use self::snapshot_metrics::TransferReport;

/// The default of [`Timeouts::read`]. This is also the time limit for small requests to a peer.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The parts of a message are reported once it has been arriving for this long. So a connection that breaks again and
/// again after its first packets does not look like progress.
const SLOW_MESSAGE: Duration = Duration::from_millis(20);
/// The maximum number of remotes, that is, members that are not peers yet. See [`Transport::add_remote`].
const MAX_REMOTES: usize = 64;

/// `--raft-read-timeout` and `--raft-write-timeout`. Shorter ones than the defaults would end streams between two
/// heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// A stream from a peer is closed if no data arrives for this long.
    pub read: Duration,
    /// A connection is closed if the peer accepts no data for this long.
    pub write: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts { read: READ_TIMEOUT, write: conn::WRITE_TIMEOUT }
    }
}

/// The settings of the transport: this member's identity, and the limits for its peers.
#[derive(Clone, Debug)]
pub struct Config {
    pub member_id: u64,
    pub cluster_id: u64,
    /// Sent to peers as `X-Server-Version`, for example "3.7.5".
    pub server_version: String,
    /// The oldest version of a peer that is accepted, for example "3.7.0". See also [`Transport::set_oldest`].
    pub min_cluster_version: String,
    /// This member's advertised peer URLs, sent to peers as `X-PeerURLs`.
    pub peer_urls: Vec<String>,
    /// The largest message that is accepted from a peer; normally [`DEFAULT_MAX_MESSAGE_BYTES`].
    pub max_message_bytes: usize,
    /// The maximum number of connections that a listener serves at a time.
    pub max_connections: usize,
    /// Opens the connections to peers.
    pub dialer: Dialer,
    pub timeouts: Timeouts,
}

/// The default limit for a message from a peer. etcd accepts 512 MiB. Here, 64 MiB are enough for the largest log
/// entry ([`MAX_DATA_BYTES`](lockstep_core::wal::MAX_DATA_BYTES)), and a message with several entries is much smaller.
pub(crate) const DEFAULT_MAX_MESSAGE_BYTES: usize = 64 * 1024 * 1024;

/// The transport's callbacks into the member. They are called on tokio's threads, so they must not block.
/// [`Transport::send`] itself calls [`Handler::unreachable`] and [`Handler::snapshot_status`], so these two must
/// not take a lock that a caller of `send` holds.
pub trait Handler: Send + Sync + 'static {
    /// Receives a message from a peer. The message is addressed to this member, comes from a member of the same
    /// cluster, and has its entries in order. Its type is neither `MsgSnap` nor one that a member sends only to
    /// itself.
    fn message(&self, message: Message);
    /// Receives messages that arrived together on one stream. One call is cheaper than a call for each message.
    fn messages(&self, messages: Vec<Message>) {
        for message in messages {
            self.message(message);
        }
    }
    /// A message of this peer takes long to arrive, and a further part of it has arrived.
    fn part_arrived(&self, _peer: u64) {}
    /// Reports to raft that a message to this peer was dropped or lost (`report_unreachable`).
    fn unreachable(&self, peer: u64);
    /// A stream from or to this peer has ended. Other streams may still be open.
    fn disconnected(&self, _peer: u64) {}
    /// A stream from this peer has been opened.
    fn connected(&self, _peer: u64) {}
    /// All streams from and to this peer have ended, and the peer refuses new ones.
    fn gone(&self, _peer: u64) {}
    /// From now on the member `via` relays to this peer; with `None`, the direct link is used.
    fn routed(&self, _peer: u64, _via: Option<u64>) {}
    /// Reports to raft whether the snapshot for this peer was transferred (`report_snapshot`).
    fn snapshot_status(&self, peer: u64, ok: bool);
    /// Returns the database of the snapshot with this index, to be sent to a peer. `None` if that snapshot is no
    /// longer kept.
    fn open_snapshot(&self, index: u64) -> Option<Chunks>;
    /// Like [`Handler::open_snapshot`], for a Lockstep member that wants the rows from this revision on.
    fn open_transfer(&self, index: u64, _from: Revision) -> Option<Chunks> {
        self.open_snapshot(index)
    }
    /// Completes when a quorum has answered this leader's next heartbeat. A snapshot on a detour waits for that.
    /// `None` if the quorum itself needs a detour.
    fn quorum_round(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }
    /// In which form this member takes its next snapshot.
    fn wanted_snapshot(&self) -> Wanted {
        Wanted::Database
    }
    /// Returns the v2 store of the snapshot with this index, to be sent to the member `to`: the members and, for an
    /// etcd that has them, the keys of the v2 API. A snapshot without a v2 store makes an etcd up to 3.6 stop for good.
    fn v2_store(&self, _to: u64, _index: u64) -> V2StoreFuture<'_> {
        Box::pin(std::future::ready(Ok(Bytes::new())))
    }
    /// Receives a snapshot from a peer. The future completes when the snapshot's database is durable and `message`
    /// has been passed to raft.
    fn snapshot(&self, message: Message, body: Chunks) -> Taking<'_>;
    /// The body of GET /members: etcd's JSON list of members.
    fn members_json(&self) -> Vec<u8>;
    /// The body of GET /version.
    fn version_json(&self) -> Vec<u8>;
    /// The answer to GET /downgrade/enabled.
    fn is_downgrade_enabled(&self) -> bool {
        false
    }
    /// Answers a peer's question about a lease. A member that does not lead answers `NotPrimary`.
    fn lease(&self, _question: LeaseQuestion) -> LeaseFuture<'_> {
        Box::pin(std::future::ready(LeaseAnswer::NotPrimary))
    }
    /// Whether the sender of a request for a promotion may ask for it. `token` is its header `Authorization`. The error
    /// is for the log.
    fn may_promote<'a>(&'a self, _token: Option<&'a [u8]>) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Whether a member has enough of the log to be promoted. `None` if this member does not lead.
    fn has_caught_up(&self, _id: u64) -> BoxFuture<'_, Option<bool>> {
        Box::pin(std::future::ready(None))
    }
    /// Promotes a learner at the request of another member, which believes that this member leads.
    fn promote(&self, _id: u64) -> PromoteFuture<'_> {
        Box::pin(std::future::ready(PromoteAnswer::Failed("this member cannot promote learners".to_owned())))
    }
    /// Returns the hash of this member's history up to a revision, for a peer. The error is the text that the peer
    /// receives.
    fn hash_kv(&self, _revision: i64) -> HashFuture<'_> {
        Box::pin(std::future::ready(Err("this member has not started yet".to_owned())))
    }
    /// Like [`Handler::hash_kv`], for the comparison that needs no flag.
    fn hash_for_data_check(&self, _revision: i64, _kind: HashKind) -> HashFuture<'_> {
        Box::pin(std::future::ready(Err("this member compares no data".to_owned())))
    }
    /// Whether this member's log is not that of a replica. It is called after [`Handler::hash_kv`].
    fn contradicts(&self, _landmarks: Vec<Landmark>) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }
    /// What this member tells the peer about its history. With `None`, all peers are accepted by their cluster ID.
    fn claim(&self, _peer: u64) -> Option<Claim> {
        None
    }
    /// Like [`Handler::claim`], after the process at the peer's URL has answered.
    fn answered(&self, _peer: u64, _theirs: Option<&Claim>) -> Option<Claim> {
        None
    }
    /// A request from another history has been refused.
    fn stranger_called(&self, _peer: u64, _theirs: &Claim) {}
    /// A cluster that a recovery has made without this member has answered.
    fn replaced(&self) {}
    /// Whether `peer` was permanently removed from the cluster.
    fn is_removed(&self, peer: u64) -> bool;
    /// `peer` reports that *this* member was removed from the cluster. As in etcd, the member should then stop. This
    /// default only logs the report.
    fn removed_from_cluster(&self, peer: u64) {
        tracing::error!("remote-peer-id" = %hex(peer), "the member has been permanently removed from the cluster");
    }
}

/// The member's connections to its peers. Clones share the connections. All connections close when the last clone
/// is dropped, or on [`Transport::stop`].
#[derive(Clone)]
pub struct Transport {
    shared: Arc<Shared>,
    _stop: Arc<StopOnDrop>,
}

/// The state that all tasks of the transport share.
struct Shared {
    identity: Identity,
    handler: Arc<dyn Handler>,
    runtime: Handle,
    started: Instant,
    max_message_bytes: usize,
    max_connections: usize,
    dialer: Dialer,
    timeouts: Timeouts,
    peers: RwLock<BTreeMap<u64, Arc<Remote>>>,
    /// A permit for each byte of the request bodies that are being read.
    bodies: Semaphore,
    /// Set if this member relays.
    relay: OnceLock<Mutex<Relay>>,
    /// For the requests that this member passes on.
    leases: LeaseClient,
    relayed_transfers: Semaphore,
    helper: OnceLock<Weak<dyn repair::Helper>>,
    strangers: Mutex<border::Strangers>,
    paused: AtomicBool,
    stopped: watch::Sender<bool>,
}

struct StopOnDrop(Arc<Shared>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl Transport {
    /// Must be called within a tokio runtime. The transport's tasks run on the same runtime.
    pub fn new(config: Config, handler: Arc<dyn Handler>) -> Transport {
        let shared = Arc::new(Shared {
            identity: Identity::new(&config),
            relay: OnceLock::new(),
            leases: LeaseClient::of(Peers::of(&config.dialer, config.cluster_id)),
            relayed_transfers: Semaphore::new(relayed_requests::TRANSFERS),
            helper: OnceLock::new(),
            handler,
            runtime: Handle::current(),
            started: Instant::now(),
            max_message_bytes: config.max_message_bytes,
            max_connections: config.max_connections,
            dialer: config.dialer,
            timeouts: config.timeouts,
            peers: RwLock::default(),
            bodies: Semaphore::new(http::ALL_BODIES_BYTES),
            strangers: Mutex::default(),
            paused: AtomicBool::new(false),
            stopped: watch::Sender::new(false),
        });
        Transport { _stop: Arc::new(StopOnDrop(shared.clone())), shared }
    }

    /// Adds a peer. URLs that cannot be used are logged and left out; messages from a peer without usable URLs are
    /// still accepted. If the peer is already known, it keeps its connections and gets the new URLs.
    pub fn add_peer(&self, id: u64, urls: Vec<String>) {
        self.shared.add(id, urls, true);
    }

    /// Adds a remote, that is, a member of the cluster that is not a peer yet. Its messages are accepted, and
    /// messages to it are sent by POST, but no stream to it is dialled. To a joining member, all others are remotes
    /// until it has applied the log entries that added them.
    pub fn add_remote(&self, id: u64, urls: Vec<String>) {
        self.shared.add(id, urls, false);
    }

    /// Sets the URLs of a peer. The new URLs are used when a connection to the peer is dialled the next time.
    pub fn update_peer(&self, id: u64, urls: Vec<String>) {
        if let Some(peer) = self.shared.peer(id) {
            info!(
                "local-member-id" = %self.shared.identity.member(), "remote-peer-id" = %peer.hex(),
                "updated-remote-peer-urls" = ?urls, "updated remote peer"
            );
            peer.set_urls(urls);
        }
    }

    /// Sets the oldest release of a peer that is accepted, and closes the streams of peers that run older ones. Such a
    /// peer then receives nothing from this member, and logs `incompatible version`.
    pub(crate) fn set_oldest(&self, release: Version) {
        if self.shared.identity.set_oldest(release) {
            let peers = self.shared.peers.read();
            peers.values().filter(|peer| peer.release().is_some_and(|known| known < release)).for_each(|peer| {
                warn!(
                    "local-member-id" = %self.shared.identity.member(), "remote-peer-id" = %peer.hex(),
                    "oldest-version" = %release, "closing streams to remote peer that runs an older release"
                );
                peer.close_streams();
            });
        }
    }

    /// Removes a peer, and closes every connection with it.
    pub fn remove_peer(&self, id: u64) {
        let removed = self.shared.peers.write().remove(&id);
        if let Some(peer) = removed {
            peer.stop();
            info!(
                "local-member-id" = %self.shared.identity.member(), "removed-remote-peer-id" = %peer.hex(),
                "removed remote peer"
            );
        }
    }

    /// Queues the messages and returns. A message to a peer whose queue is full is dropped, and the peer is
    /// reported as unreachable. A message without a receiver or to an unknown member is dropped.
    pub fn send(&self, messages: Vec<Message>) {
        self.shared.send(messages);
    }

    /// The time at which this peer became active, that is, reachable. `None` while it is unreachable.
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        if let Some(peers) = stand_in::connected() {
            return peers.contains(&id).then(Instant::now);
        }
        self.shared.peer(id)?.status.since()
    }

    /// Like [`Transport::active_since`], but the end of any stream counts. The peer has not restarted since.
    pub(crate) fn unbroken_since(&self, id: u64) -> Option<Instant> {
        self.shared.peer(id)?.status.unbroken_since()
    }

    /// Whether this peer has opened its stream from this member, and so knows this member's address.
    pub(crate) fn is_dialled_by(&self, id: u64) -> bool {
        self.shared.peer(id).is_some_and(|peer| peer.outbox(outbox::StreamKind::Message).is_attached())
    }

    /// Whether this peer is active, and since when it is or is not.
    pub(crate) fn activity(&self, id: u64) -> Option<(bool, Instant)> {
        Some(self.shared.peer(id)?.status.state())
    }

    /// How many peers are active.
    pub fn active_peers(&self) -> usize {
        if let Some(peers) = stand_in::connected() {
            return peers.len();
        }
        self.shared.peers.read().values().filter(|peer| peer.status.since().is_some()).count()
    }

    /// The traffic to and from this peer.
    pub fn stats(&self, id: u64) -> Option<PeerStats> {
        Some(self.shared.peer(id)?.stats())
    }

    /// The reports of all peers, for `/metrics`.
    pub(crate) fn reports(&self) -> Vec<PeerReport> {
        self.shared.peers.read().values().filter(|peer| peer.has_streams()).map(|peer| peer.report()).collect()
    }

    /// Answers peers on this listener until `shutdown` completes or the transport stops, and then closes their
    /// connections.
    pub async fn serve(&self, listener: Listener, shutdown: impl Future<Output = ()>) {
        http::serve(self.shared.clone(), listener, shutdown).await;
    }

    /// Drops all further messages in both directions but keeps the connections.
    pub fn pause(&self) {
        self.shared.paused.store(true, Ordering::Relaxed);
    }

    /// Ends [`Transport::pause`].
    pub fn resume(&self) {
        self.shared.paused.store(false, Ordering::Relaxed);
    }

    /// Closes every connection and ends every `serve`. The transport stays stopped.
    pub fn stop(&self) {
        self.shared.stop();
    }
}

impl Shared {
    fn peer(&self, id: u64) -> Option<Arc<Remote>> {
        self.peers.read().get(&id).cloned()
    }

    fn send(&self, mut messages: Vec<Message>) {
        if self.paused.load(Ordering::Relaxed) {
            return;
        }
        if let Some(mut relay) = self.relay() {
            // A snapshot finds its way when its transfer begins.
            for message in messages.iter_mut().filter(|message| message.r#type() != MessageType::MsgSnap) {
                *message = relay.address(std::mem::take(message));
            }
        }
        // The handler is called only after the lock has been released, because it may add or remove peers.
        let mut failed = Vec::new();
        {
            let peers = self.peers.read();
            for message in messages {
                let snapshot = message.r#type() == MessageType::MsgSnap;
                let Some(peer) = peers.get(&message.to()) else {
                    if message.to() != 0 {
                        tracing::debug!("remote-peer-id" = %hex(message.to()), "ignored message to an unknown peer");
                    }
                    // Raft waits for the result of a snapshot, so the failure is reported, and raft tries again
                    // later. The receiver may be a new member that has not been added as a peer yet.
                    if snapshot {
                        failed.push((message.to(), true));
                    }
                    continue;
                };
                let destination = Envelope::read(&message).map_or(peer.id(), |envelope| envelope.destination);
                if peer.is_older.load(Ordering::Relaxed) || peer.push(message) == Sent::Dropped {
                    failed.push((destination, snapshot));
                }
            }
            peers.values().for_each(|peer| peer.wake());
        }
        for (peer, snapshot) in failed {
            self.handler.unreachable(peer);
            if snapshot {
                self.handler.snapshot_status(peer, false);
            }
        }
    }

    fn add(self: &Arc<Self>, id: u64, urls: Vec<String>, streams: bool) {
        if id == self.identity.member_id || id == 0 {
            return;
        }
        let mut peers = self.peers.write();
        if *self.stopped.borrow() {
            return;
        }
        if let Some(known) = peers.get(&id) {
            if streams {
                known.set_urls(urls);
                known.start_streams(self);
            }
            return;
        }
        if !streams && peers.values().filter(|peer| !peer.has_streams()).count() >= MAX_REMOTES {
            return warn!("remote-peer-id" = %hex(id), "ignored remote peer: too many unknown members");
        }
        peers.insert(id, Remote::start(self, id, urls, streams));
    }

    fn stop(&self) {
        let mut peers = self.peers.write();
        // Setting `stopped` ends all connections. The peers are stopped first, because a connection that ends while
        // its peer is running is logged as lost. `add` checks `stopped` under the same lock, so no peer is added
        // afterwards.
        peers.values().for_each(|peer| peer.stop());
        peers.clear();
        self.stopped.send_replace(true);
    }

    fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed)
    }

    /// Reports a part of a message. `since` is the time of its first part, which sets it.
    fn part_arrived(&self, from: u64, since: &mut Option<Instant>) {
        if since.get_or_insert_with(Instant::now).elapsed() >= SLOW_MESSAGE && !self.is_paused() {
            self.heard(from);
            self.handler.part_arrived(from);
        }
    }

    /// Checks whether this message may be passed to raft.
    fn check(&self, message: &Message) -> Result<(), Refusal> {
        use MessageType::*;
        if message.to() != self.identity.member_id {
            return Err(Refusal::NotForUs);
        }
        // A follower forwards a request for a leadership transfer to the leader, with the transferee as the sender.
        // The transferee may be the leader itself, so such a message may name this member as its sender.
        let from = message.from();
        let ourselves = from == self.identity.member_id && message.r#type() == MsgTransferLeader;
        if self.handler.is_removed(from) {
            return Err(Refusal::Removed);
        }
        let is_older = |peer: &Remote| peer.is_older.load(Ordering::Relaxed);
        let is_known =
            self.peers.read().get(&from).inspect(|it| it.count_received(message)).is_some_and(|it| !is_older(it));
        if !ourselves && !is_known {
            return Err(Refusal::Unknown);
        }
        match message.r#type.map_or(Ok(MsgHup), MessageType::try_from) {
            Err(_) => Err(Refusal::UnknownType),
            Ok(MsgUnreachable) if lease_messages::is_one(message) => Ok(()),
            Ok(MsgHup | MsgBeat | MsgUnreachable | MsgSnapStatus | MsgCheckQuorum) => Err(Refusal::Local),
            Ok(MsgSnap) => Err(Refusal::Snapshot),
            Ok(MsgApp) => check_entries(message),
            Ok(_) => Ok(()),
        }
    }
}

/// Why a message from a peer is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error("cannot process message to mismatch member")]
    NotForUs,
    #[error("cannot process message from removed member")]
    Removed,
    #[error("cannot process message from unknown member")]
    Unknown,
    #[error("cannot process message of unknown type")]
    UnknownType,
    #[error("cannot process message that only the member itself may send")]
    Local,
    #[error("cannot process snapshot without its database")]
    Snapshot,
    #[error("cannot process append whose entries are out of order")]
    Entries,
}

/// Checks that the entries of an append follow the append's index without a gap, and that their terms never
/// decrease. The log relies on this order, and stops the member if it is violated.
fn check_entries(message: &Message) -> Result<(), Refusal> {
    let (mut index, mut term) = (message.index(), message.log_term());
    for entry in &message.entries {
        index = index.checked_add(1).ok_or(Refusal::Entries)?;
        if entry.index() != index || entry.term() < term || entry.term() > message.term() {
            return Err(Refusal::Entries);
        }
        term = entry.term();
    }
    Ok(())
}
