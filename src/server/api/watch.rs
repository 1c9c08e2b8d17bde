//! `etcdserverpb.Watch`: reads a stream of requests and sends a stream of responses, on the thread that serves the
//! connection.
//!
//! One task does both. This task is polled only when the client can take more responses. So if a client does not
//! read its responses, the server does not read its requests either. Events that several watchers receive are
//! encoded only once. Only the header and the watch id are encoded for each watcher.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::Stream;
use futures_util::future::BoxFuture;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::watch::{self, MaybeUnread, StreamId, What};
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{ResponseHeader, WatchRequest, WatchResponse};
use tonic::server::NamedService;
use tonic::{Request, Status, Streaming};

use super::stream_codec::{RequestDecoder, buffers};
use super::watch_body::{WatchBody, broken_off};
use super::watch_load::{self, TenantWatches};
use super::watch_rights::Rights;
use super::{damage, status};
use crate::auth::caller::Caller;
use crate::auth::users::Proof;
use crate::connection::limits::Account;
use crate::node::Node;
use crate::node::admission::wants_leader;
use crate::node::watching::{Taken, Watching};

/// A response before it is encoded.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(super) header: ResponseHeader,
    pub(super) response: watch::Response,
}

impl Frame {
    pub(crate) fn into_message(self) -> WatchResponse {
        self.response.to_message(self.header)
    }
}

/// Even if there are always more responses to send, the next request is read after this many of them.
const RESPONSES_IN_A_ROW: u32 = 64;
/// The initial size of a stream's buffers.
const BUFFER_BYTES: usize = 512;

/// One client's watch stream: takes requests and yields responses. As in etcd, the stream stays open after the
/// client has sent its last request. It ends only after an error, or when it is dropped.
pub(crate) struct WatchStream<S> {
    node: Arc<Node>,
    watching: Arc<Watching>,
    id: StreamId,
    requests: Option<S>,
    ready: VecDeque<watch::Response>,
    /// The sum of [`watch::Response::charge`] over the responses that were sent since the last call of
    /// [`Watching::take`]. The next call reports this sum.
    taken: usize,
    in_a_row: u32,
    is_over: bool,
    /// Whether the consumer reads the events of very large revisions itself, piece by piece.
    takes_unread: bool,
    /// That of the client's connection. In-process callers have none.
    account: Option<Account>,
    rights: Rights,
    of_tenants: TenantWatches,
}

impl<S> WatchStream<S> {
    /// If `wants_leader` is set, the stream ends with an error once there has been no leader for too long.
    pub(crate) fn open(
        node: Arc<Node>,
        caller: Caller,
        proof: Proof,
        wants_leader: bool,
        requests: S,
    ) -> Result<WatchStream<S>, Status> {
        let watching = node.watching().clone();
        let id = watching.open(wants_leader).map_err(status)?;
        Ok(WatchStream {
            rights: Rights::new(&node, caller, proof),
            node,
            watching,
            id,
            requests: Some(requests),
            ready: VecDeque::new(),
            taken: 0,
            in_a_row: 0,
            is_over: false,
            takes_unread: false,
            of_tenants: TenantWatches::default(),
            account: None,
        })
    }

    /// Charges the memory of the watches and of their events to a client's connection.
    pub(super) fn charge_memory(&self, account: Option<&Account>) {
        if let Some(account) = account {
            self.watching.set_account(self.id, self.rights.caller.clone(), account.clone());
        }
    }

    /// The same for a client's own stream, whose watches also count for its tenant.
    pub(crate) fn charged_to(mut self, account: Option<Account>) -> WatchStream<S> {
        self.charge_memory(account.as_ref());
        self.account = account;
        self
    }

    /// Finds as whom a new watch takes turns. Returns `false` if its tenant has too many.
    fn begin_turns(&mut self, request: &WatchRequest) -> bool {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else { return true };
        let flow = self.of_tenants.begin(&self.node, &self.rights.caller, self.account.as_ref(), create);
        flow.inspect(|flow| self.watching.set_caller(self.id, flow.id)).is_some()
    }

    fn frame(&mut self, mut response: watch::Response) -> Result<Frame, Status> {
        if let What::Events { events, .. } = &mut response.what
            && let Some(unread) = events.unread().filter(|_| !self.takes_unread)
        {
            *events = Arc::new(self.node.read_events(unread).map_err(broken_off)?);
        }
        if let What::Lost(reason) = &mut response.what {
            let status = damage::concealed(damage::UNREADABLE, std::mem::take(reason));
            damage::revealed(&self.node, &self.rights.caller, status).message().clone_into(reason);
        }
        self.taken += response.charge;
        self.rights.follow(&response);
        self.of_tenants.follow(&response);
        let (cluster_id, member_id) = (self.node.cluster_id, self.node.member_id);
        let raft_term = self.node.applied_term();
        Ok(Frame { header: ResponseHeader { cluster_id, member_id, revision: response.revision, raft_term }, response })
    }
}

impl<S: Stream<Item = Result<WatchRequest, Status>> + Unpin> WatchStream<S> {
    /// If a request has arrived, passes it on to the watchers and returns `true`. An error ends the stream.
    fn poll_request(&mut self, cx: &mut Context<'_>) -> Result<bool, Status> {
        self.in_a_row = 0;
        let Some(requests) = &mut self.requests else { return Ok(false) };
        match Pin::new(requests).poll_next(cx) {
            Poll::Ready(Some(request)) => {
                let request = request.map_err(super::as_grpc_go)?;
                let has_room = self.begin_turns(&request);
                match self.rights.permit(&self.node, self.account.as_ref(), &request) {
                    Err(refusal) => self.watching.refuse(&self.node, self.id, refusal),
                    Ok(()) if has_room => self.watching.request(&self.node, self.id, request),
                    Ok(()) => self.watching.refuse(&self.node, self.id, EtcdError::TooManyRequests),
                }
                Ok(true)
            }
            Poll::Ready(None) => {
                self.requests = None;
                Ok(false)
            }
            Poll::Pending => Ok(false),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, Status>> {
        self.rights.check(&self.node, self.account.as_ref())?;
        loop {
            if self.in_a_row >= RESPONSES_IN_A_ROW {
                self.poll_request(cx)?;
            }
            if let Some(response) = self.ready.pop_front() {
                self.in_a_row += 1;
                return Poll::Ready(self.frame(response));
            }
            let taken = std::mem::take(&mut self.taken);
            match self.watching.take(self.id, taken, &mut self.ready, cx.waker()) {
                Taken::Some => {
                    // These responses may be newer than the last check.
                    self.rights.check(&self.node, self.account.as_ref())?;
                    watch_load::count(
                        &self.node.telemetry.load,
                        self.rights.caller.who(self.account.as_ref()),
                        &self.ready,
                    );
                }
                Taken::Nothing if self.poll_request(cx)? => {}
                Taken::Nothing => {
                    // A change between the first check and this call did not find a waker yet.
                    self.rights.check(&self.node, self.account.as_ref())?;
                    return Poll::Pending;
                }
                Taken::End(error) => return Poll::Ready(Err(status(error))),
            }
        }
    }
}

impl<S: Stream<Item = Result<WatchRequest, Status>> + Unpin> Stream for WatchStream<S> {
    type Item = Result<Frame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let polled = self.poll(cx);
        self.is_over = matches!(polled, Poll::Ready(Err(_)));
        polled.map(Some)
    }
}

impl<S> Drop for WatchStream<S> {
    fn drop(&mut self) {
        self.watching.close(self.id);
    }
}

/// The gRPC service. It is written by hand because generated services cannot use a [`WatchBody`].
#[derive(Clone)]
pub(crate) struct WatchServer {
    pub node: Arc<Node>,
    pub max_request: usize,
}

impl NamedService for WatchServer {
    const NAME: &'static str = "etcdserverpb.Watch";
}

impl<B> tower::Service<http::Request<B>> for WatchServer
where
    B: hyper::body::Body + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>> + Send,
{
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        if request.uri().path() != "/etcdserverpb.Watch/Watch" {
            return Box::pin(ready(Ok(Status::unimplemented("").into_http())));
        }
        let (node, decoder) = (self.node.clone(), RequestDecoder::new(buffers(BUFFER_BYTES)));
        let request = request.map(|body| Streaming::new_request(decoder, body, None, Some(self.max_request)));
        Box::pin(async move {
            let body = match open(node.clone(), Request::from_http(request)).await {
                Ok(mut frames) => {
                    frames.takes_unread = true;
                    WatchBody::new(node, frames, BUFFER_BYTES)
                }
                Err(refusal) => return Ok(refusal.into_http()),
            };
            let mut response = http::Response::new(tonic::body::Body::new(body));
            response.headers_mut().insert(http::header::CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
            Ok(response)
        })
    }
}

async fn open(
    node: Arc<Node>,
    request: Request<Streaming<WatchRequest>>,
) -> Result<WatchStream<Streaming<WatchRequest>>, Status> {
    let caller = match node.admit_stream(&request).await {
        // As in etcd, the stream stays open, and each of its watches is refused with this reason.
        Err(EtcdError::InvalidAuthToken) => Caller::Client,
        admitted => admitted?,
    };
    let proof = Proof::of(&request);
    let wants_leader = wants_leader(request.metadata().as_ref());
    let account = request.extensions().get::<Account>().cloned();
    Ok(WatchStream::open(node, caller, proof, wants_leader, request.into_inner())?.charged_to(account))
}
