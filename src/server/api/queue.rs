//! The queue behind `Lock` and `Election`. Each contender creates a key under the prefix of the lock's or
//! election's name, and attaches the key to a lease. The contender whose key has the lowest create revision wins.
//! etcd's client libraries use the same keys, so clients that use these libraries can wait in the same queue.
//!
//! The queue calls the other services in process, so its requests pass the same checks as those of clients. Each
//! contender watches only the next older key. So there is no polling, and the deletion of a key wakes only one
//! contender. A contender whose client disconnects leaves the queue.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::prefix_end;
use lockstep_proto::etcdserverpb::kv_server::Kv as _;
use lockstep_proto::etcdserverpb::lease_server::Lease as _;
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{self as pb, ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use lockstep_proto::mvccpb::event::EventType;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tonic::{Code, Request, Status};

use super::kv::Kv;
use super::lease::Lease;
use super::ops::{created_at, first_pair, op, revision_of};
use super::watch::WatchStream;
use crate::auth::caller::Caller;
use crate::auth::users::Proof;
use crate::node::Node;
use crate::telemetry::traces::calls;

/// TTL of the lease that is granted if the request has no lease.
const LEASE_TTL_S: i64 = 60;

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
}

/// A contender in a queue, which owns one key.
pub(super) struct Contender {
    session: Session,
    prefix: Bytes,
    pub key: Bytes,
    /// The revision at which the key was created.
    pub revision: i64,
    /// The header of the response that created or found the key.
    pub header: Option<ResponseHeader>,
    on_drop: OnDrop,
    runtime: Handle,
}

/// What happens to the key when the contender is dropped.
enum OnDrop {
    KeepKey,
    /// The request that may create the key is in progress. The key is deleted if that request has created it.
    DeleteIfCreated(JoinHandle<Result<pb::TxnResponse, Status>>),
    DeleteKey,
}

impl Queues {
    /// Starts a client's session, if its request can be served.
    pub(super) async fn admit<T>(&self, request: &Request<T>) -> Result<Session, Status> {
        let caller = self.node.admit(request).await.map_err(|error| match error {
            EtcdError::InvalidAuthToken => without_code(error.into()),
            error => error.into(),
        })?;
        self.node.require_new_identity(&caller).map_err(|error| without_code(error.into()))?;
        Ok(Session { queues: self.clone(), caller: Proof::of(request).name(caller) })
    }
}

impl Session {
    /// Makes a request to another service on behalf of this session's caller.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.queues.node.renewed(&self.caller));
        request
    }

    pub(super) async fn get(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        Ok(self.queues.kv.range(self.request(request)).await?.into_inner())
    }

    /// Makes a request again each time it has timed out. While there is a leader, a timeout means that the member is
    /// very busy, and a contender must not lose its place because of that. The request must have the same result if it
    /// is carried out twice.
    pub(super) async fn outlast<A, F>(&self, ask: impl Fn() -> F) -> Result<A, Status>
    where
        F: Future<Output = Result<A, Status>>,
    {
        loop {
            let answer = ask().await;
            let is_late = answer.as_ref().is_err_and(|why| why.message() == EtcdError::Timeout.message());
            if !is_late || self.queues.node.status().leader == 0 {
                return answer;
            }
        }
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
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = futures_util::stream::iter([Ok(request)]);
        let (node, caller) = (self.queues.node.clone(), self.caller.clone());
        let frames = WatchStream::open(node, caller, Proof::Nothing, false, requests)?;
        Ok(frames.map(|frame| Ok(frame?.into_message())))
    }

    /// Enters the queue of `name`. Each lease has at most one key in the queue. This function creates the key of
    /// `lease`, or finds it if it exists already. The range `also` is read in the same txn.
    pub(super) async fn enter(
        &self,
        name: &[u8],
        lease: i64,
        value: Bytes,
        also: Option<pb::RangeRequest>,
    ) -> Result<(Contender, pb::TxnResponse), Status> {
        let prefix = prefix_of(name);
        let key: Bytes = [&prefix, hex(lease).as_bytes()].concat().into();
        let also: Vec<pb::RequestOp> = also.into_iter().map(|range| op(Op::RequestRange(range))).collect();
        let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let request = pb::TxnRequest {
            compare: vec![created_at(&key, 0)],
            success: [vec![op(Op::RequestPut(put))], also.clone()].concat(),
            failure: [vec![op(Op::RequestRange(get))], also].concat(),
        };
        let session = self.clone();
        let entering = tokio::spawn(calls::carry(async move {
            // If the first request is carried out after its timeout, the second one finds the key.
            session.outlast(|| session.txn(request.clone())).await
        }));
        let mut contender = Contender {
            session: self.clone(),
            prefix,
            key,
            revision: 0,
            header: None,
            on_drop: OnDrop::DeleteIfCreated(entering),
            runtime: Handle::current(),
        };
        let OnDrop::DeleteIfCreated(entering) = &mut contender.on_drop else { unreachable!("it was just set") };
        let entered = entering.await.unwrap_or_else(|why| Err(Status::internal(why.to_string())));
        contender.on_drop = OnDrop::KeepKey;
        let response = entered?;
        let own = first_pair(response.responses.first()).filter(|_| !response.succeeded);
        contender.header = response.header;
        contender.revision = own.map_or(revision_of(&response.header), |kv| kv.create_revision);
        Ok((contender, response))
    }
}

impl Contender {
    /// Waits until no key in the queue is older than this contender's key. From the start of this call until
    /// [`Contender::keep`] is called, dropping the contender deletes its key.
    pub(super) async fn wait(&mut self) -> Result<(), Status> {
        self.on_drop = OnDrop::DeleteKey;
        self.wait_for_older().await
    }

    /// From now on, dropping the contender does not delete its key. Called when the client holds the lock or leads.
    pub(super) fn keep(&mut self) {
        self.on_drop = OnDrop::KeepKey;
    }

    async fn wait_for_older(&self) -> Result<(), Status> {
        loop {
            let request = pb::RangeRequest {
                max_create_revision: self.revision - 1,
                sort_order: SortOrder::Descend.into(),
                ..first_created(&self.prefix)
            };
            let response = self.session.outlast(|| self.session.get(request.clone())).await?;
            let Some(before) = response.kvs.first() else { return Ok(()) };
            let watched = self.session.watch(before.key.clone(), Bytes::new(), revision_of(&response.header))?;
            let mut watched = std::pin::pin!(watched);
            loop {
                let Some(response) = watched.next().await.transpose()? else {
                    return Err(super::status(EtcdError::Stopped));
                };
                let deleted = response.events.iter().any(|event| event.r#type() == EventType::Delete);
                // If the watch was canceled because its history is compacted, the older key is looked up again.
                if deleted || response.canceled {
                    break;
                }
            }
        }
    }

    /// Deletes the contender's key. If the key was deleted and created again since the contender entered the queue,
    /// the new key is kept.
    pub(super) async fn leave(&mut self) {
        self.on_drop = OnDrop::DeleteKey;
        if leave(&self.session, self.key.clone(), self.revision).await.is_ok() {
            self.on_drop = OnDrop::KeepKey;
        }
    }
}

/// Deletes `key` if it was created at `revision`.
pub(super) async fn leave(session: &Session, key: Bytes, revision: i64) -> Result<pb::TxnResponse, Status> {
    let compare = vec![created_at(&key, revision)];
    let delete = pb::DeleteRangeRequest { key, ..Default::default() };
    session
        .txn(pb::TxnRequest { compare, success: vec![op(Op::RequestDeleteRange(delete))], failure: Vec::new() })
        .await
}

impl Drop for Contender {
    fn drop(&mut self) {
        let (session, key, revision) = (self.session.clone(), self.key.clone(), self.revision);
        match std::mem::replace(&mut self.on_drop, OnDrop::KeepKey) {
            OnDrop::KeepKey => {}
            OnDrop::DeleteKey => drop(self.runtime.spawn(async move { leave(&session, key, revision).await })),
            OnDrop::DeleteIfCreated(entering) => drop(self.runtime.spawn(async move {
                if let Ok(Ok(response)) = entering.await
                    && response.succeeded
                {
                    let _ = leave(&session, key, revision_of(&response.header)).await;
                }
            })),
        }
    }
}

/// The request that reads the oldest key under a prefix.
pub(super) fn first_created(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// The prefix of all keys in the queue of a name.
pub(super) fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Replaces the code of an error by `Unknown`. In etcd, `Lock` and `Election` call the server through an internal
/// client, which loses the code.
pub(super) fn without_code(status: Status) -> Status {
    Status::new(Code::Unknown, status.message())
}

/// Formats a number like Go's `%x`, which writes negative numbers with a minus sign.
fn hex(id: i64) -> String {
    let sign = if id < 0 { "-" } else { "" };
    format!("{sign}{:x}", id.unsigned_abs())
}

/// A stream of answers, which a separate task sends.
pub(super) type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
