//! The interface through which the gRPC services use the member: they propose requests, get views of the store, and
//! read the member's status.
//!
//! Any thread may call these functions, and none of them blocks the calling thread: the member's threads answer
//! through one-shot channels. No request waits longer than the request timeout, which is 5 s plus two election
//! timeouts, as in etcd. The exception is a compaction: once its deletions have begun, it has no time limit.
//!
//! ```text
//! threads       consensus, log, apply and backend: the threads that drive the member
//! cluster_state the leader, the members and their progress
//! lifecycle     whether the member serves, stops, or was removed
//! views         the views of the store, and all that follows their publication
//! notices       takes what the stages report
//! registries    the registries of all threads
//! registry      matches responses of the member to waiting requests
//! batch         the requests or answers of a registry that change threads together
//! published     the newest view, and the reads that wait for a later one
//! watching      delivers published changes to watch streams
//! leases        renews leases, and revokes expired ones
//! attachments   notices when the keys of a lease may have changed
//! snapshots     snapshots to and from other members
//! mending       the reads that wait for rows from a peer
//! upkeep        what is known about the files
//! ailments      what keeps the member from writing
//! admission     the checks before a request, and the header of its answer
//! clearance     the check of rights that each view needs
//! fairness      whose turn it is, and the limits of tenants
//! under_way     what a write holds until it is applied
//! users         identifies callers, and applies the rules for users
//! space         the quota, alarms and defragmentation
//! releases      what the other members run
//! v2            requests and watches of the v2 API
//! ```
//!
//! `Node` has the member's identity, its handles, and a part for each of `ClusterState`, `Views`, `Registries`,
//! `Space`, `Lifecycle`, `Leases`, `Fairness`, `V2` and `Programs`. Each part has private fields and its own locks.

pub(crate) mod admission;
mod ailments;
mod attachments;
mod batch;
mod clearance;
pub(crate) mod cluster_state;
pub(crate) mod fairness;
pub(crate) mod leases;
pub(crate) mod lifecycle;
mod mending;
mod notices;
mod published;
pub(crate) mod registries;
pub(crate) mod registry;
pub(crate) mod releases;
pub(crate) mod snapshots;
pub(crate) mod space;
pub mod threads;
mod under_way;
pub(crate) mod upkeep;
pub(crate) mod users;
pub(crate) mod v2;
pub(crate) mod views;
pub(crate) mod watching;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lockstep_core::member::apply::{self, Response};
use lockstep_core::member::driver::{self};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::{Flow, work};
use lockstep_core::member::membership::{Member, Membership, replica};
use lockstep_core::member::portable;
use lockstep_core::member::raft::{Input, Lag, Proposal, ReadRequest, Status};
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::{Clock, Instant};
use lockstep_host::net::dialer::Dialer;
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{AlarmMember, InternalRaftRequest};
use lockstep_proto::raftpb::ConfChange;
use prometheus::IntGauge;
use prost::Message;
use tokio::sync::watch;

pub(crate) use self::clearance::{Clearance, Sealed};
use self::cluster_state::ClusterState;
use self::fairness::Fairness;
use self::leases::Leases;
use self::lifecycle::Lifecycle;
use self::mending::Mending;
use self::registries::Registries;
use self::registry::Granted;
use self::releases::Programs;
use self::space::Space;
use self::threads::{Mailbox, RealClock};
pub(crate) use self::under_way::Holds;
use self::upkeep::Upkeep;
use self::v2::V2;
use self::views::Views;
use crate::auth::caller::Caller;
use crate::auth::users::Users;
use crate::environment;
use crate::peer::Peers;
use crate::telemetry::Telemetry;
use crate::telemetry::metrics::requests::Op;
use crate::telemetry::traces::{Span, passage, requests as spans};

/// One member, as its services see it. All that changes belongs to one of its parts, whose fields are private. The
/// methods here combine several parts.
pub struct Node {
    pub member_id: u64,
    pub cluster_id: u64,
    /// The size limit of an encoded request (`--max-request-bytes`).
    pub max_request_bytes: usize,
    pub request_timeout: Duration,
    pub users: Users,
    pub(crate) txn_limits: work::Limits,
    pub(crate) telemetry: Arc<Telemetry>,
    /// Opens connections to other members.
    pub(crate) dialer: Dialer,
    pub(crate) mailbox: Mailbox,
    pub(crate) clock: RealClock,
    pub(crate) cluster: ClusterState,
    pub(crate) views: Views,
    pub(crate) space: Space,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) leases: Leases,
    pub(crate) fairness: Fairness,
    pub(crate) v2: V2,
    pub(crate) mending: Mending,
    pub(crate) upkeep: Upkeep,
    registries: Registries,
    programs: Programs,
}

/// A request as it is proposed to the log.
pub struct Encoded {
    pub(crate) id: u64,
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
pub(crate) enum Consistency {
    Linearizable,
    Serializable,
}

/// The arguments of [`Node::new`].
pub(crate) struct Parts {
    pub member_id: u64,
    pub cluster_id: u64,
    pub max_request_bytes: usize,
    pub request_timeout: Duration,
    pub users: Users,
    pub txn_limits: work::Limits,
    pub telemetry: Arc<Telemetry>,
    pub dialer: Dialer,
    pub mailbox: Mailbox,
    pub clock: RealClock,
    pub cluster: ClusterState,
    pub views: Views,
    pub space: Space,
    pub lifecycle: Lifecycle,
    pub upkeep: Upkeep,
    pub leases: Leases,
    pub fairness: Fairness,
    pub registries: Registries,
    pub v2: V2,
}

impl Node {
    pub(crate) fn new(parts: Parts) -> Node {
        Node {
            member_id: parts.member_id,
            cluster_id: parts.cluster_id,
            max_request_bytes: parts.max_request_bytes,
            request_timeout: parts.request_timeout,
            users: parts.users,
            txn_limits: parts.txn_limits,
            telemetry: parts.telemetry,
            dialer: parts.dialer,
            mailbox: parts.mailbox,
            clock: parts.clock,
            cluster: parts.cluster,
            views: parts.views,
            space: parts.space,
            lifecycle: parts.lifecycle,
            upkeep: parts.upkeep,
            leases: parts.leases,
            registries: parts.registries,
            fairness: parts.fairness,
            v2: parts.v2,
            mending: Mending::default(),
            programs: Programs::default(),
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
        let (op, began) = (Op::of(&request), environment::now());
        let span = spans::proposal(&request);
        let id = self.registries.next_id();
        request.header = Some(caller.request_header(id));
        if request.announcement.is_some() {
            self.membership().sign(&mut request);
            replica::declare(&mut request, self.cluster.has_replica_flag);
        }
        let mut data = Bytes::from(request.encode_to_vec());
        if data.len() > self.max_request_bytes {
            return Err(EtcdError::RequestTooLarge);
        }
        if portable::prepare(&mut request, self)? {
            data = request.encode_to_vec().into();
        }
        // A snapshot of the last copy needs a login.
        let lists_alarms = request.alarm.is_some_and(|alarm| alarm.action() == AlarmAction::Get);
        self.check_writable(request.authenticate.is_none() && !lists_alarms)?;
        driver::admission::check(&self.status(), self.cluster.standing())?;
        let compaction = request.compaction.filter(|compaction| compaction.physical);
        Ok(Encoded { id, data, op, began, span, waits_for: compaction.map(|compaction| compaction.revision) })
    }

    /// Like [`Node::propose`], for a request that [`Node::encode`] has encoded.
    pub(crate) async fn propose_encoded(&self, encoded: &mut Encoded) -> Result<Response, EtcdError> {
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
        self.telemetry.metrics.proposals_pending.inc();
        let _pending = Pending(&self.telemetry.metrics.proposals_pending);
        let passage = encoded.span.take().map(|span| passage::Proposal::send(span, id));
        let registry = self.registries.current();
        let answer = loop {
            let proposal = Proposal { data: encoded.data.clone(), expires, term: None };
            let answer = match encoded.waits_for {
                None => registry.propose(id, proposal, expires).await,
                Some(revision) => {
                    let compacting = registry.propose(id, proposal, Instant(u64::MAX));
                    Box::pin(self.wait_for_compaction(revision, compacting)).await
                }
            };
            // Consensus knows that the proposal is lost. If the client has left, this future is gone.
            match answer {
                Err(EtcdError::LeaderChanged) if self.now() < expires => {
                    self.telemetry.metrics.proposals_repeated.inc()
                }
                Err(EtcdError::LeaderChanged) => break Err(EtcdError::Timeout),
                answer => break answer,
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
    pub(crate) async fn propose_conf_change(&self, mut change: ConfChange) -> Result<Vec<Member>, EtcdError> {
        self.check_writable(true)?;
        let registry = self.registries.current();
        let id = registry.next_id();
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
        self.lifecycle.check_running()?;
        let registry = self.registries.current();
        let read = registry.read(ReadRequest { id: registry.next_id(), expires }).await;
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
            request.header = Some(Caller::Member.request_header(self.registries.next_id()));
            let data = request.encode_to_vec().into();
            Input::Propose(Proposal { data, expires: Instant(u64::MAX), term: Some(term) })
        });
        self.mailbox.inputs(proposals.collect());
    }

    /// Proposes a request of the member itself, whether or not this member leads. This function does not wait for
    /// the result.
    pub(crate) fn propose_and_forget(&self, mut request: InternalRaftRequest) {
        request.header = Some(Caller::Member.request_header(self.registries.next_id()));
        let data = request.encode_to_vec().into();
        self.mailbox.consensus(Input::Propose(Proposal { data, expires: self.expires(), term: None }));
    }

    /// The keys that are attached to a lease, as of the last entry that this member has applied.
    pub(crate) async fn lease_keys(&self, lease: i64) -> Result<Vec<Bytes>, EtcdError> {
        const FEW_KEYS: usize = 128;
        let keys = self.ask_for_keys(|id| apply::Input::LeaseKeys { id, lease, max_keys: FEW_KEYS }).await?;
        if keys.len() < FEW_KEYS {
            return Ok(keys);
        }
        // The apply thread copies the keys. With one long list at a time, entries do not wait for many copies.
        let turn = tokio::time::timeout(self.request_timeout, self.leases.listing_turn()).await;
        let _turn = turn.map_err(|_| EtcdError::Timeout)?;
        self.ask_for_keys(|id| apply::Input::LeaseKeys { id, lease, max_keys: usize::MAX }).await
    }

    /// The few keys of a lease that decide whether a user may read, or write, all of them.
    pub(crate) async fn deciding_keys(&self, lease: i64, user: &str, writes: bool) -> Result<Vec<Bytes>, EtcdError> {
        self.ask_for_keys(|id| apply::Input::DecidingKeys { id, lease, user: user.to_owned(), writes }).await
    }

    async fn ask_for_keys(&self, question: impl FnOnce(u64) -> apply::Input) -> Result<Vec<Bytes>, EtcdError> {
        self.lifecycle.check_running()?;
        let id = self.registries.next_id();
        match self.registries.current().ask(id, question(id), self.expires()).await? {
            Response::LeaseKeys(keys) => Ok(keys),
            other => unreachable!("the apply machine was asked for keys and says {other:?}"),
        }
    }

    /// A number that is different if users, roles or the keys of this lease may have changed since the last call.
    pub(crate) fn lease_changes(&self, lease: i64) -> u64 {
        self.auth_changes() + self.views.attachments_of(lease)
    }

    pub(crate) fn peers(&self) -> Peers<'_> {
        Peers { history: self.membership().history(), ..Peers::of(&self.dialer, self.cluster_id) }
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.now()
    }

    pub fn status(&self) -> Status {
        self.cluster.status().with_applied(self.views.peek(View::applied_index))
    }

    /// The status for clients, probes and people. During an election it has the former leader and its term.
    pub(crate) fn shown_status(&self) -> Status {
        match self.status() {
            status
                if status.leader == 0
                    && let Some((leader, term)) = self.cluster.recent_leader() =>
            {
                Status { leader, term, ..status }
            }
            status => status,
        }
    }

    /// Why this member does not keep up with its leader or its clients.
    pub fn lag(&self) -> Option<Lag> {
        self.cluster.standing().lag
    }

    pub(crate) fn raised_alarms(&self) -> Arc<[AlarmMember]> {
        self.space.raised_alarms()
    }

    pub fn membership(&self) -> Arc<Membership> {
        self.cluster.membership()
    }

    /// Whether this member is a learner. As in etcd, a learner serves only few kinds of requests.
    pub(crate) fn is_learner(&self) -> bool {
        self.cluster.is_learner()
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.cluster.has_replica_flag && self.is_learner()
    }

    /// Records that a peer has reported the removal of this member from the cluster. This completes
    /// [`Node::removed`].
    pub fn leave(&self) {
        self.lifecycle.leave()
    }

    /// Waits until this member has applied its own removal, or a peer has reported the removal.
    pub async fn removed(&self) {
        let mut membership = self.watch_membership();
        // Waiting fails only when the sender has been dropped, and this node owns the sender.
        tokio::select! {
            biased;
            _ = membership.wait_for(|membership| membership.is_removed(self.member_id)) => {}
            () = self.lifecycle.removal_reported() => {}
        }
    }

    pub(crate) fn watch_membership(&self) -> watch::Receiver<Arc<Membership>> {
        self.cluster.watch_membership()
    }

    pub(crate) fn watch_leader(&self) -> watch::Receiver<u64> {
        self.cluster.watch_leader()
    }

    /// Waits until this member has had no leader for so long that streams which require a leader must end.
    pub(crate) async fn leaderless(&self) {
        self.cluster.leaderless().await
    }

    pub(crate) fn watch_stopping(&self) -> watch::Receiver<bool> {
        self.lifecycle.watch_stopping()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.lifecycle.is_stopping()
    }

    /// Waits until no request waits for the cluster any more.
    pub async fn answered(&self) {
        self.registries.answered().await
    }

    /// Signals to all tasks that the member is stopping, and ends all waiting requests and all watch streams with
    /// the error `server stopped`.
    pub fn stop(&self) {
        self.lifecycle.stop();
        self.registries.cancel_all();
        self.views.stop();
        self.v2.stop();
    }

    pub(crate) fn expires(&self) -> Instant {
        Instant(self.clock.now().0 + self.request_timeout.as_millis() as u64)
    }
}
