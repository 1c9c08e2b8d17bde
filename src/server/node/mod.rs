//! The interface through which the gRPC services use the member: they propose requests, get views of the store, and
//! read the member's status.
//!
//! Any thread may call these functions, and none of them blocks the calling thread: the member's threads answer
//! through one-shot channels. No request waits longer than the request timeout, which is 5 s plus two election
//! timeouts, as in etcd. The exception is a compaction: once its deletions have begun, it has no time limit.
//!
//! ```text
//! threads       consensus, log, apply and backend: the threads that drive the member
//! registry      matches responses of the member to waiting requests
//! batch         the requests of a registry that go to consensus together
//! published     the newest view, and the reads that wait for a later one
//! watching      delivers published changes to watch streams
//! leases        renews leases, and revokes expired ones
//! attachments   notices when the keys of a lease may have changed
//! snapshots     snapshots to and from other members
//! admission     the checks before a request, and the header of its answer
//! clearance     the check of rights that each view needs
//! fairness      whose turn it is, and the limits of tenants
//! under_way     what a write holds until it is applied
//! users         identifies callers, and applies the rules for users
//! space         the quota, alarms and defragmentation
//! releases      what the other members run
//! v2            requests and watches of the v2 API
//! ```

pub(crate) mod admission;
mod attachments;
mod batch;
mod clearance;
mod fairness;
pub(crate) mod leases;
mod published;
pub(crate) mod registry;
pub(crate) mod releases;
pub(crate) mod snapshots;
pub(crate) mod space;
pub mod threads;
mod under_way;
pub(crate) mod users;
pub(crate) mod v2;
pub(crate) mod watching;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use lockstep_core::member::apply::{self, Change, Reply, Response};
use lockstep_core::member::driver::{self, Confirmed};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::Flow;
use lockstep_core::member::jobs::hashes::CompactionHashes;
use lockstep_core::member::lease::Change as LeaseChange;
use lockstep_core::member::membership::{Member, Membership};
use lockstep_core::member::moments::{Moment, Moments};
use lockstep_core::member::portable;
use lockstep_core::member::raft::{Input, Lag, Proposal, ReadRequest, Standing, Status};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::{Clock, Instant};
use lockstep_host::net::dialer::Dialer;
use lockstep_host::os::disk_space::DiskSpace;
use lockstep_host::text::time;
use lockstep_proto::etcdserverpb::{AlarmMember, InternalRaftRequest};
use lockstep_proto::raftpb::ConfChange;
use parking_lot::{Mutex, RwLock};
use prometheus::IntGauge;
use prost::Message;
use tokio::sync::watch;

use self::attachments::Attachments;
pub(crate) use self::clearance::{Clearance, Sealed};
use self::fairness::Fairness;
use self::leases::Leases;
use self::published::Published;
use self::registry::{Answers, Granted, Registry, Sorted};
use self::releases::Programs;
use self::threads::{Mailbox, RealClock};
pub(crate) use self::under_way::Holds;
use self::v2::V2;
use self::watching::Watching;
use crate::auth::caller::Caller;
use crate::auth::users::Users;
use crate::peer::Peers;
use crate::telemetry::Telemetry;
use crate::telemetry::log::RAFT;
use crate::telemetry::metrics::requests::Op;
use crate::telemetry::traces::{Span, passage, requests as spans};

/// The member of this process, as its services see it.
pub struct Node {
    pub member_id: u64,
    pub cluster_id: u64,
    /// The size limit of an encoded request (`--max-request-bytes`).
    pub max_request_bytes: usize,
    pub request_timeout: Duration,
    /// A stream that requires a leader ends when the member has had no leader for this long.
    leaderless: Duration,
    pub(crate) telemetry: Arc<Telemetry>,
    /// Opens connections to other members.
    pub(crate) dialer: Dialer,
    pub(crate) mailbox: Mailbox,
    pub(crate) leases: Leases,
    pub(crate) clock: RealClock,
    /// The ids of the requests of this boot count up from this number.
    first_request_id: u64,
    /// The registries, which hold the requests that wait for an answer. Each thread that serves clients has its own
    /// registry. All other threads share the one at index 0.
    registries: Vec<Arc<Registry>>,
    /// The watch streams: one [`Watching`] for each thread that serves clients.
    pub(crate) watching: Vec<Arc<Watching>>,
    published: Published<View>,
    status: RwLock<Status>,
    alarms: RwLock<Arc<[AlarmMember]>>,
    /// The value of `--quota-backend-bytes`.
    pub(crate) quota: i64,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub(crate) compaction_hashes: CompactionHashes,
    pub(crate) moments: Mutex<Moments>,
    pub users: Users,
    attachments: Attachments,
    listing_keys: tokio::sync::Mutex<()>,
    fairness: Fairness,
    pub(crate) programs: Programs,
    pub(crate) v2: V2,
    membership: watch::Sender<Arc<Membership>>,
    is_learner: AtomicBool,
    /// On the leader, a pair for each member: the member's id, and the index up to which its log is known to match
    /// the leader's. Empty on other members.
    progress: RwLock<Vec<(u64, u64)>>,
    /// The followers that report damage, while this member leads.
    pub(crate) damaged_followers: RwLock<Vec<u64>>,
    /// The leader's id, or 0 while there is no leader.
    leader: watch::Sender<u64>,
    standing: RwLock<Standing>,
    stopping: watch::Sender<bool>,
    /// Whether a peer has reported that this member was removed from the cluster.
    removal_reported: watch::Sender<bool>,
    /// The amount by which `cluster recover` wants the revision raised, once it has chosen this member.
    pub(crate) recovery: watch::Sender<Option<u64>>,
    /// Whether gRPC's health service reports that this member serves requests.
    pub(crate) is_serving: watch::Sender<bool>,
    /// `StopGRPCServiceOnDefrag`: whether it reports the contrary during a defragmentation.
    pub(crate) stops_on_defrag: bool,
}

/// A request as it is proposed to the log.
pub struct Encoded {
    id: u64,
    /// The data of the log entry. The log of slow requests describes the request from it.
    pub data: Bytes,
    op: Op,
    began: std::time::Instant,
    span: Option<Span>,
    /// The revision of a physical compaction. Such a request is answered when the compaction has deleted its rows.
    waits_for: Option<i64>,
}

/// Dropping this value reduces the metric of pending proposals by one.
struct Pending<'a>(&'a IntGauge);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Whether a read waits for a read-index round (`Linearizable`), or uses this member's newest view at once
/// (`Serializable`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    Linearizable,
    Serializable,
}

/// The arguments of [`Node::new`].
pub(crate) struct Parts {
    pub member_id: u64,
    pub cluster_id: u64,
    pub first_request_id: u64,
    pub max_request_bytes: usize,
    pub request_timeout: Duration,
    pub leaderless: Duration,
    pub telemetry: Arc<Telemetry>,
    pub dialer: Dialer,
    pub mailbox: Mailbox,
    pub leases: Leases,
    pub quota: i64,
    pub clock: RealClock,
    pub registries: Vec<Arc<Registry>>,
    pub watching: Vec<Arc<Watching>>,
    pub view: Arc<View>,
    pub membership: Arc<Membership>,
    pub status: Status,
    pub stops_on_defrag: bool,
    pub users: Users,
}

impl Node {
    pub(crate) fn new(parts: Parts) -> Node {
        Node {
            member_id: parts.member_id,
            cluster_id: parts.cluster_id,
            max_request_bytes: parts.max_request_bytes,
            request_timeout: parts.request_timeout,
            leaderless: parts.leaderless,
            telemetry: parts.telemetry,
            dialer: parts.dialer,
            mailbox: parts.mailbox,
            leases: parts.leases,
            clock: parts.clock,
            first_request_id: parts.first_request_id,
            registries: parts.registries,
            watching: parts.watching,
            published: Published::new(parts.view.clone(), parts.view.applied_index()),
            status: RwLock::new(parts.status),
            is_learner: AtomicBool::new(is_learner(&parts.membership, parts.member_id)),
            progress: RwLock::default(),
            damaged_followers: RwLock::default(),
            alarms: RwLock::new(Arc::default()),
            quota: parts.quota,
            disk_space: Arc::default(),
            compaction_hashes: CompactionHashes::default(),
            moments: Mutex::default(),
            users: parts.users,
            attachments: Attachments::default(),
            listing_keys: tokio::sync::Mutex::default(),
            fairness: Fairness::default(),
            programs: Programs::default(),
            v2: V2::default(),
            membership: watch::Sender::new(parts.membership),
            leader: watch::Sender::new(parts.status.leader),
            standing: RwLock::default(),
            stopping: watch::Sender::new(false),
            removal_reported: watch::Sender::new(false),
            recovery: watch::Sender::new(None),
            is_serving: watch::Sender::new(true),
            stops_on_defrag: parts.stops_on_defrag,
        }
    }

    /// Proposes a request, and returns its result once this member has applied it.
    pub fn propose(
        &self,
        caller: &Caller,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Response, EtcdError>> + Send + use<'_> {
        let permitted = self.permit(caller, |auth, by| auth.may_propose(by, &request));
        let encoded = permitted.and_then(|()| self.encode(caller, request));
        async move { self.propose_encoded(&mut encoded?).await }
    }

    /// Encodes a request for the log, unless it would be refused. The caller has checked that the user may propose
    /// it. This is not a part of the future that waits for the result: a request takes more than a kilobyte before it
    /// is encoded, and a future is copied several times.
    pub fn encode(&self, caller: &Caller, mut request: InternalRaftRequest) -> Result<Encoded, EtcdError> {
        let (op, began) = (Op::of(&request), std::time::Instant::now());
        let span = spans::proposal(&request);
        let id = self.next_id();
        request.header = Some(caller.request_header(id));
        let mut data = Bytes::from(request.encode_to_vec());
        if data.len() > self.max_request_bytes {
            return Err(EtcdError::RequestTooLarge);
        }
        if portable::prepare(&mut request, self)? {
            data = request.encode_to_vec().into();
        }
        self.check_writable()?;
        driver::admission::check(&self.status(), self.standing())?;
        let compaction = request.compaction.filter(|compaction| compaction.physical);
        Ok(Encoded { id, data, op, began, span, waits_for: compaction.map(|compaction| compaction.revision) })
    }

    /// Like [`Node::propose`], for a request that [`Node::encode`] has encoded.
    pub async fn propose_encoded(&self, encoded: &mut Encoded) -> Result<Response, EtcdError> {
        match self.propose_until(encoded, self.expires()).await? {
            Response::Deferred(deferred) => Box::pin(self.read_deferred(Flow::MEMBER, deferred, u64::MAX)).await,
            answer => Ok(answer),
        }
    }

    async fn propose_until(&self, encoded: &mut Encoded, expires: Instant) -> Result<Response, EtcdError> {
        match self.propose_once(encoded, expires).await {
            Err(EtcdError::AuthOldRevision) => {}
            answer => return answer,
        }
        Box::pin(self.propose_anew(encoded, expires)).await
    }

    pub(crate) async fn propose_once(&self, encoded: &mut Encoded, expires: Instant) -> Result<Response, EtcdError> {
        let id = encoded.id;
        let proposal = Proposal { data: encoded.data.clone(), expires, term: None };
        self.telemetry.metrics.proposals_pending.inc();
        let _pending = Pending(&self.telemetry.metrics.proposals_pending);
        let passage = encoded.span.take().map(|span| passage::Proposal::send(span, id));
        let registry = self.registry();
        let answer = match encoded.waits_for {
            None => registry.propose(id, proposal, expires).await,
            Some(revision) => {
                let compacting = registry.propose(id, proposal, Instant(u64::MAX));
                Box::pin(self.wait_for_compaction(revision, compacting)).await
            }
        };
        // Only a proposal without a result counts as failed in the metrics. A request that was applied and returned
        // an error does not.
        let is_lost = matches!(answer, Err(EtcdError::Timeout | EtcdError::Stopped));
        if is_lost {
            self.telemetry.metrics.proposals_failed.inc();
        }
        if let Some(passage) = passage {
            passage.end(answer.as_ref().err().filter(|_| is_lost));
        }
        self.telemetry.metrics.requests.served(encoded.op, !is_lost, encoded.began);
        answer
    }

    /// Waits for a compaction. Its deletions may take longer than the request timeout, so the timeout applies only
    /// until they have begun.
    async fn wait_for_compaction(
        &self,
        revision: i64,
        compacting: impl Future<Output = Result<Response, EtcdError>>,
    ) -> Result<Response, EtcdError> {
        tokio::pin!(compacting);
        match tokio::time::timeout(self.request_timeout, &mut compacting).await {
            Ok(answer) => answer,
            Err(_) if self.compact_revision() >= revision => compacting.await,
            Err(_) => Err(EtcdError::Timeout),
        }
    }

    /// Proposes a membership change, and returns the new list of members once this member has applied the change.
    pub async fn propose_conf_change(&self, mut change: ConfChange) -> Result<Vec<Member>, EtcdError> {
        self.check_writable()?;
        let registry = self.registry();
        let id = registry.next_id(self.first_request_id);
        change.id = Some(id);
        let data = change.encode_to_vec();
        if data.len() > self.max_request_bytes {
            return Err(EtcdError::RequestTooLarge);
        }
        let proposal = Proposal { data: data.into(), expires: self.expires(), term: None };
        match registry.propose_conf_change(id, proposal).await? {
            Response::Members(members) => Ok(members),
            other => unreachable!("a change of the membership was applied and says {other:?}"),
        }
    }

    /// Waits for a read-index round that begins after this call, and then for a view that has applied all entries
    /// up to the read index.
    pub(crate) fn confirm(&self) -> impl Future<Output = Result<Granted, EtcdError>> {
        self.confirm_until(self.expires())
    }

    async fn confirm_until(&self, expires: Instant) -> Result<Granted, EtcdError> {
        self.check_running()?;
        let registry = self.registry();
        let read = registry.read(ReadRequest { id: registry.next_id(self.first_request_id), expires }).await;
        if matches!(read, Err(EtcdError::Timeout)) {
            self.telemetry.metrics.slow_read_indexes.inc();
            self.telemetry.metrics.read_indexes_failed.inc();
        }
        read
    }

    /// Proposes requests of the member itself, in the given order. If this member does not lead in `term`, the
    /// requests are dropped. This function does not wait for their results.
    pub(crate) fn propose_in_term(&self, term: u64, requests: Vec<InternalRaftRequest>) {
        let proposals = requests.into_iter().map(|mut request| {
            request.header = Some(Caller::Member.request_header(self.next_id()));
            let data = request.encode_to_vec().into();
            Input::Propose(Proposal { data, expires: Instant(u64::MAX), term: Some(term) })
        });
        self.mailbox.inputs(proposals.collect());
    }

    /// Proposes a request of the member itself, whether or not this member leads. This function does not wait for
    /// the result.
    pub(crate) fn propose_and_forget(&self, mut request: InternalRaftRequest) {
        request.header = Some(Caller::Member.request_header(self.next_id()));
        let data = request.encode_to_vec().into();
        self.mailbox.consensus(Input::Propose(Proposal { data, expires: self.expires(), term: None }));
    }

    /// The keys that are attached to a lease, as of the last entry that this member has applied.
    pub(crate) async fn lease_keys(&self, lease: i64) -> Result<Vec<Bytes>, EtcdError> {
        // The apply thread copies the keys. With one question at a time, entries do not wait for many copies.
        let turn = tokio::time::timeout(self.request_timeout, self.listing_keys.lock()).await;
        let _turn = turn.map_err(|_| EtcdError::Timeout)?;
        self.ask_for_keys(|id| apply::Input::LeaseKeys { id, lease }).await
    }

    /// The few keys of a lease that decide whether a user may read, or write, all of them.
    pub(crate) async fn deciding_keys(&self, lease: i64, user: &str, writes: bool) -> Result<Vec<Bytes>, EtcdError> {
        self.ask_for_keys(|id| apply::Input::DecidingKeys { id, lease, user: user.to_owned(), writes }).await
    }

    async fn ask_for_keys(&self, question: impl FnOnce(u64) -> apply::Input) -> Result<Vec<Bytes>, EtcdError> {
        self.check_running()?;
        let id = self.next_id();
        match self.registry().ask(id, question(id), self.expires()).await? {
            Response::LeaseKeys(keys) => Ok(keys),
            other => unreachable!("the apply machine was asked for keys and says {other:?}"),
        }
    }

    /// A number that is different if users, roles or the keys of this lease may have changed since the last call.
    pub(crate) fn lease_changes(&self, lease: i64) -> u64 {
        self.auth_changes() + self.attachments.count(lease)
    }

    /// An id that is unique among the requests of all members.
    pub(crate) fn next_id(&self) -> u64 {
        self.registry().next_id(self.first_request_id)
    }

    pub(crate) fn peers(&self) -> Peers<'_> {
        Peers { dialer: &self.dialer, cluster_id: self.cluster_id }
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.now()
    }

    pub fn status(&self) -> Status {
        let status = *self.status.read();
        status.with_applied(self.published.peek(View::applied_index))
    }

    pub(crate) fn standing(&self) -> Standing {
        *self.standing.read()
    }

    /// Why this member does not keep up with its leader or its clients.
    pub fn lag(&self) -> Option<Lag> {
        self.standing().lag
    }

    pub fn raised_alarms(&self) -> Arc<[AlarmMember]> {
        self.alarms.read().clone()
    }

    /// Replaces the list of raised alarms, and returns the previous list.
    pub(crate) fn replace_alarms(&self, alarms: Vec<AlarmMember>) -> Arc<[AlarmMember]> {
        std::mem::replace(&mut *self.alarms.write(), alarms.into())
    }

    pub fn membership(&self) -> Arc<Membership> {
        self.membership.borrow().clone()
    }

    /// Whether this member is a learner. As in etcd, a learner serves only few kinds of requests.
    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    /// Records that a peer has reported the removal of this member from the cluster. This completes
    /// [`Node::removed`].
    pub fn leave(&self) {
        self.removal_reported.send_replace(true);
    }

    /// Waits until this member has applied its own removal, or a peer has reported the removal.
    pub async fn removed(&self) {
        let (mut membership, mut reported) = (self.watch_membership(), self.removal_reported.subscribe());
        // Waiting fails only when the sender has been dropped, and this node owns both senders.
        tokio::select! {
            _ = membership.wait_for(|membership| membership.is_removed(self.member_id)) => {}
            _ = reported.wait_for(|reported| *reported) => {}
        }
    }

    /// On the leader, returns two match indexes: that of member `id`, and the leader's own. A match index is the
    /// index up to which a member's log is known to match the leader's. Returns `None` if this member does not
    /// lead, or has no match index of `id` yet.
    pub(crate) fn progress(&self, id: u64) -> Option<(u64, u64)> {
        let progress = self.progress.read();
        let of = |id: u64| progress.iter().find(|(member, _)| *member == id).map(|(_, matched)| *matched);
        Some((of(id)?, of(self.member_id)?))
    }

    pub fn watch_membership(&self) -> watch::Receiver<Arc<Membership>> {
        self.membership.subscribe()
    }

    pub fn watch_leader(&self) -> watch::Receiver<u64> {
        self.leader.subscribe()
    }

    /// Waits until this member has had no leader for so long that streams which require a leader must end.
    pub async fn leaderless(&self) {
        let mut leader = self.watch_leader();
        loop {
            // Waiting fails only when the sender has been dropped, and this node owns the sender.
            let _ = leader.wait_for(|id| *id == 0).await;
            if tokio::time::timeout(self.leaderless, leader.wait_for(|id| *id != 0)).await.is_err() {
                return;
            }
        }
    }

    pub fn watch_stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    pub fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Waits until no request waits for the cluster any more.
    pub async fn answered(&self) {
        while !self.registries.iter().all(|registry| registry.is_idle()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Signals to all tasks that the member is stopping, and ends all waiting requests and all watch streams with
    /// the error `server stopped`.
    pub fn stop(&self) {
        self.stopping.send_replace(true);
        for registry in &self.registries {
            registry.cancel_all();
        }
        for watching in &self.watching {
            watching.stop();
        }
        self.v2.stop();
        self.published.drop_reads();
    }

    /// Subscribes the watch streams of one thread. They receive every view that is published after the returned
    /// one.
    pub(crate) fn subscribe(&self, watching: &Watching) -> Arc<View> {
        self.published.subscribe(|| watching.subscribe())
    }

    pub(crate) fn registry(&self) -> Arc<Registry> {
        Registry::here().unwrap_or_else(|| self.registries[0].clone())
    }

    fn check_running(&self) -> Result<(), EtcdError> {
        if self.is_stopping() { Err(EtcdError::Stopped) } else { Ok(()) }
    }

    /// Fails if this member is stopping, or cannot write to its log because the disk is full. Without this check,
    /// the request would wait until its timeout.
    fn check_writable(&self) -> Result<(), EtcdError> {
        self.check_running()?;
        if self.disk_space.is_lacking() { Err(EtcdError::NoSpace) } else { Ok(()) }
    }

    pub(crate) fn expires(&self) -> Instant {
        Instant(self.clock.now().0 + self.request_timeout.as_millis() as u64)
    }
}

/// Functions that the member's threads call.
impl Node {
    pub(crate) fn publish(&self, view: Arc<View>, changes: Arc<[Change]>) {
        self.moments.lock().record(Moment {
            index: view.applied_index(),
            revision: view.rev(),
            unix_ms: time::unix_ms(),
        });
        self.attachments.follow(&changes);
        let (ready, subscribed) = self.published.publish(view.clone(), view.applied_index(), |before| {
            // Watchers are notified if the revision has changed, even if `changes` is empty. It is empty after a
            // snapshot was installed, and the watchers then read the events that they lack from the view.
            if changes.is_empty() && before.rev() != view.rev() {
                self.attachments.replace();
            }
            match before.rev() == view.rev() {
                true => Vec::new(),
                false => self.watching.iter().filter(|watching| watching.is_subscribed()).collect(),
            }
        });
        for watching in subscribed {
            watching.publish(view.clone(), changes.clone());
        }
        for Confirmed { reads, led, .. } in ready {
            self.give_view(reads, Granted { view: view.clone(), led });
        }
    }

    /// The number of views in memory: the newest one, and the older ones that readers still hold.
    pub(crate) fn open_views(&self) -> usize {
        self.published.open_views()
    }

    pub(crate) fn replies(&self, replies: impl IntoIterator<Item = Reply>) {
        let mut sorted = Sorted::default();
        for reply in replies {
            sorted.push(Registry::of_id(reply.id), reply);
        }
        for (registry, replies) in sorted.drain() {
            // This member also applies requests of other members, which need no answer here. The id of such a
            // request may contain the number of a registry that does not exist in this process.
            if let Some(registry) = self.registries.get(registry) {
                registry.answer(Answers::Replies(replies));
            }
        }
    }

    /// Passes changes of leases to the lease keeper. Must be called before the view with these changes is published.
    pub(crate) fn leases_changed(&self, changes: &[LeaseChange]) {
        self.leases.changed(self.now(), changes);
    }

    /// Serves these reads from the first view that has applied their read index.
    pub(crate) fn read_ready(&self, confirmed: Confirmed) {
        if let Some((Confirmed { reads, led, .. }, view)) = self.published.confirmed(self.now(), confirmed) {
            self.give_view(reads, Granted { view, led });
        }
    }

    pub(crate) fn set_status(&self, status: Status) {
        *self.status.write() = status;
        let former = *self.leader.borrow();
        if former != status.leader {
            log_leader_change(former, &status);
            if status.leader != 0 {
                self.telemetry.metrics.leader_changes.inc();
            }
            self.leader.send_replace(status.leader);
        }
    }

    pub(crate) fn set_standing(&self, standing: Standing) {
        let former = std::mem::replace(&mut *self.standing.write(), standing);
        match standing.lag {
            lag if lag == former.lag => {}
            Some(lag) => tracing::warn!(reason = %lag, "this member does not keep up"),
            None => tracing::info!("this member keeps up again"),
        }
    }

    pub(crate) fn set_progress(&self, progress: Vec<(u64, u64)>) {
        *self.progress.write() = progress;
    }

    pub(crate) fn set_membership(&self, membership: Arc<Membership>) {
        self.is_learner.store(is_learner(&membership, self.member_id), Ordering::Relaxed);
        self.membership.send_replace(membership);
    }

    fn give_view(&self, reads: Vec<ReadRequest>, granted: Granted) {
        let mut sorted = Sorted::default();
        for read in reads {
            sorted.push(Registry::of_id(read.id), read.id);
        }
        for (registry, ids) in sorted.drain() {
            self.registries[registry].answer(Answers::Reads { ids, granted: granted.clone() });
        }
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
