//! Makes the requests of `Lock` and `Election`, for which a [`Contender`] decides. The requests call the other
//! services in process, so they pass the same checks as those of clients.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::queue::{self, Attempts, Contender, Goal, Input, Place, Won};
use lockstep_proto::etcdserverpb::kv_server::Kv as _;
use lockstep_proto::etcdserverpb::lease_server::Lease as _;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{self as pb, WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::watch;
use tonic::{Code, Request, Status};

use super::kv::Kv;
use super::lease::Lease;
use super::too_many_requests;
use super::watch::WatchStream;
use super::watch_load::TenantWatches;
use crate::auth::caller::Caller;
use crate::auth::users::Proof;
use crate::connection::limits::{Account, WatchMemory};
use crate::environment::{self, Observation, observe};
use crate::node::Node;
use crate::node::registry::ATTEMPTS;
use crate::telemetry::traces::calls;

/// TTL of the lease that is granted if the request has no lease.
const LEASE_TTL_S: i64 = 60;
/// The memory of a contender or an observer, without its name and value.
const CALL_BYTES: usize = 8 << 10;
/// A call has its name in the request, the prefix, its key, the answer, and the key that it watches.
const NAME_COPIES: usize = 6;

/// The services that `Lock` and `Election` call.
#[derive(Clone)]
pub(super) struct Queues {
    pub node: Arc<Node>,
    pub kv: Arc<Kv>,
    pub lease: Arc<Lease>,
}

/// One caller's access to the queues. The session sends its requests to the other services on behalf of this
/// caller.
#[derive(Clone)]
pub(super) struct Session {
    queues: Queues,
    caller: Caller,
    account: Option<Account>,
}

/// A contender with its request in progress.
struct Call {
    session: Session,
    contender: Contender,
    attempts: Arc<watch::Sender<Attempts>>,
    responses: BoxStream<'static, Input>,
    /// A stop ends the wait through this, and then waits until it is dropped.
    dismissal: watch::Receiver<bool>,
    /// Stays charged during the clean-up, so the calls that outlive their clients have a limit.
    _memory: Option<WatchMemory>,
}

/// Cancels a call when its client disconnects, and lets it clean up in a task of its own.
struct CancelOnDrop(Option<Call>);

impl Queues {
    /// Starts a client's session, if its request can be served.
    pub(super) async fn admit<T>(&self, request: &Request<T>) -> Result<Session, Status> {
        let caller = self.node.admit(request).await.map_err(|error| match error {
            EtcdError::InvalidAuthToken => without_code(error.into()),
            error => error.into(),
        })?;
        self.node.require_new_identity(&caller).map_err(|error| without_code(error.into()))?;
        Ok(Session {
            queues: self.clone(),
            caller: Proof::of(request).name(caller),
            account: request.extensions().get().cloned(),
        })
    }
}

impl Session {
    /// Makes a request to another service on behalf of this session's caller.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.queues.node.renewed(&self.caller));
        if let Some(account) = &self.account {
            request.extensions_mut().insert(account.clone());
        }
        request
    }

    pub(super) async fn get(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        Ok(self.queues.kv.range(self.request(request)).await?.into_inner())
    }

    pub(super) async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        Ok(self.queues.kv.txn(self.request(request)).await?.into_inner())
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<pb::DeleteRangeResponse, Status> {
        let request = pb::DeleteRangeRequest { key, ..Default::default() };
        Ok(self.queues.kv.delete_range(self.request(request)).await?.into_inner())
    }

    /// Returns `lease`, the lease id of a client's request. If it is 0, grants a new lease and returns the id of
    /// that lease.
    pub(super) async fn lease(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = pb::LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
        Ok(self.queues.lease.lease_grant(self.request(request)).await?.into_inner().id)
    }

    /// Watches a key, or a range, from a revision on.
    pub(super) fn watch(
        &self,
        key: Bytes,
        range_end: Bytes,
        start_revision: i64,
    ) -> Result<impl Stream<Item = Result<WatchResponse, Status>> + use<>, Status> {
        let create =
            WatchCreateRequest { key: key.into(), range_end: range_end.into(), start_revision, ..Default::default() };
        self.open(create, self.account.as_ref())
    }

    /// A watch for puts would be canceled again and again if the key's value is damaged.
    fn watch_deletion(
        &self,
        key: Bytes,
        start_revision: i64,
    ) -> Result<impl Stream<Item = Result<WatchResponse, Status>> + use<>, Status> {
        let filters = vec![pb::watch_create_request::FilterType::Noput.into()];
        self.open(WatchCreateRequest { key: key.into(), start_revision, filters, ..Default::default() }, None)
    }

    /// A contender's watch has no `account`: it must not be refused, and its events have no values.
    fn open(
        &self,
        create: WatchCreateRequest,
        account: Option<&Account>,
    ) -> Result<impl Stream<Item = Result<WatchResponse, Status>> + use<>, Status> {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = futures_util::stream::iter([Ok(request)]);
        let (node, caller) = (self.queues.node.clone(), self.caller.clone());
        let frames = WatchStream::open(node, caller, Proof::Nothing, false, requests)?;
        frames.charge_memory(account);
        Ok(frames.map(|frame| Ok(frame?.into_message())))
    }

    /// Counts an observer of this prefix as a watch of its tenant and its connection, until the result is dropped.
    pub(super) fn count_watch(&self, prefix: &Bytes) -> Result<(TenantWatches, Option<WatchMemory>), Status> {
        let (mut watches, create) =
            (TenantWatches::default(), WatchCreateRequest { key: prefix.to_vec(), ..Default::default() });
        watches.begin(&self.queues.node, &self.caller, self.account.as_ref(), &create).ok_or_else(too_many_requests)?;
        Ok((watches, self.charge(call_bytes(prefix))?))
    }

    /// Counts memory of a call among the watches of its connection, until the result is dropped.
    pub(super) fn charge(&self, bytes: usize) -> Result<Option<WatchMemory>, Status> {
        self.account.as_ref().map(|account| account.hold_call(bytes).ok_or_else(too_many_requests)).transpose()
    }

    /// Enters a queue, and waits until the caller holds the lock or leads.
    pub(super) async fn contend(&self, place: Place, goal: Goal, has_own_lease: bool) -> Result<Won, Status> {
        let value_bytes = if let Goal::Lead(value) = &goal { value.len() } else { 0 };
        let memory = self.charge(call_bytes(&place.prefix) + value_bytes)?;
        let begin = if has_own_lease { queue::begin_with_own_lease } else { Contender::begin };
        let (contender, request) = begin(place, goal);
        let mut guard = CancelOnDrop(None);
        let call = guard.0.insert(Call {
            session: self.clone(),
            contender,
            attempts: Arc::new(watch::Sender::new(Attempts::default())),
            responses: stream::empty().boxed(),
            dismissal: self.queues.node.lifecycle.watch_dismissal(),
            _memory: memory,
        });
        call.responses = call.send(request);
        loop {
            if let Some(answer) = call.advance().await {
                return answer.map_err(Status::unknown);
            }
        }
    }
}

impl Call {
    /// Makes a request of the contender. Dropping the responses withdraws it.
    fn send(&self, request: queue::Request) -> BoxStream<'static, Input> {
        let session = self.session.clone();
        let node = session.queues.node.clone();
        let responses = match request {
            queue::Request::Txn(txn) if self.contender.is_entering() => {
                once(ATTEMPTS.scope(self.attempts.clone(), async move { session.txn(txn).await.map(Input::Txn) }))
            }
            queue::Request::Txn(txn) => once(async move { session.txn(txn).await.map(Input::Txn) }),
            queue::Request::Range(range) => once(async move { session.get(range).await.map(Input::Range) }),
            queue::Request::Watch { key, start_revision } => {
                let mut dismissal = self.dismissal.clone();
                let dismissed = async move { drop(dismissal.wait_for(|is_due| *is_due).await) };
                match session.watch_deletion(key, start_revision) {
                    Ok(watched) => watched.map(|response| response.map(Input::Watched)).take_until(dismissed).boxed(),
                    Err(why) => stream::iter([Err(why)]).boxed(),
                }
            }
            queue::Request::Outcomes => {
                let (mut attempts, limit) = (self.attempts.subscribe(), node.request_timeout);
                once(async move {
                    let over = attempts.wait_for(Attempts::are_over).map(|_| Input::Outcomes);
                    tokio::time::timeout(limit, over).await.map_err(|_| EtcdError::Timeout.into())
                })
            }
        };
        let failed = move |why: Status| failure(&node, why.message());
        responses.map(move |response| response.unwrap_or_else(&failed)).boxed()
    }

    /// Waits for the next response. Returns the answer for the client if there is one now.
    async fn advance(&mut self) -> Option<Result<Won, String>> {
        let input = self.responses.next().await;
        // Only a watch ends without a response, when the member stops.
        let input = input.unwrap_or_else(|| failure(&self.session.queues.node, EtcdError::Stopped.message()));
        self.step(input)
    }

    fn step(&mut self, input: Input) -> Option<Result<Won, String>> {
        self.contender.learn(&self.attempts.borrow());
        let do_all_claim = Generation::ClaimedKeys.is_known_to_all(&self.session.queues.node.membership());
        let observed = environment::is_simulated().then(|| input.clone());
        let effects = queue::step_in_cluster(&mut self.contender, do_all_claim, input);
        if let Some(input) = observed {
            observe(|| Observation::ContenderSteps {
                input,
                effects: &effects,
                is_done: self.contender.is_done(),
                do_all_claim,
            });
        }
        if let txn @ Some(_) = effects.fallback {
            self.session.queues.node.propose_and_forget(pb::InternalRaftRequest { txn, ..Default::default() });
        }
        match effects.request {
            Some(request) if effects.pause_ms > 0 => {
                let (pause, responses) = (Duration::from_millis(effects.pause_ms), self.send(request));
                self.responses = stream::once(tokio::time::sleep(pause).map(|()| responses)).flatten().boxed();
            }
            Some(request) => self.responses = self.send(request),
            None => {}
        }
        effects.answer
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        let Some(mut call) = self.0.take().filter(|call| !call.contender.is_done()) else { return };
        environment::spawn(async move {
            call.step(Input::Canceled);
            while !call.contender.is_done() {
                call.advance().await;
            }
        });
    }
}

fn call_bytes(prefix: &[u8]) -> usize {
    CALL_BYTES + NAME_COPIES * prefix.len()
}

/// The response to one request, which stays in the trace of its call if another task finishes it.
fn once<T>(response: impl Future<Output = T> + Send + 'static) -> BoxStream<'static, T> {
    stream::once(calls::carry(response)).boxed()
}

fn failure(node: &Node, message: &str) -> Input {
    Input::Failed { message: message.to_owned(), has_leader: node.shown_status().leader != 0 }
}

/// Replaces the code of an error by `Unknown`. In etcd, `Lock` and `Election` call the server through an internal
/// client, which loses the code. But an etcd that stops closes the connection, which its clients see as `Unavailable`.
pub(super) fn without_code(status: Status) -> Status {
    let is_stopped = status.message() == EtcdError::Stopped.message();
    Status::new(if is_stopped { Code::Unavailable } else { Code::Unknown }, status.message())
}

/// A stream of answers, which a separate task sends.
pub(super) type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
