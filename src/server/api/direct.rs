//! The most frequent calls without the layers of HTTP: those of the KV service, and grants and revocations of leases.
//! Short calls are answered as they arrive, with the same metrics, limits and errors as all others. Long calls of the
//! KV service, and streams of keep-alives, skip only the router.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderValue, header};
use lockstep_http2::{Answer, Answering, Head};
use lockstep_proto::etcdserverpb::kv_server::KvServer;
use prost::Message;
use tonic::Status;
use tower::Service;

use super::chunked_range::{LongAnswer, encoded};
use super::{counted, finish, gzip, keep_alive, kv, lease};
use crate::auth::caller::ClientAt;
use crate::connection::direct::{Call, DirectServices, KEEP_ALIVE, ShortCall};
use crate::connection::limits::{self, Account};
use crate::telemetry::metrics::calls::MethodId;

const GRPC: &str = "application/grpc";
/// The headers of a call that is answered here are no larger. Larger ones are charged to their connection.
const HEAD_BYTES: usize = 1 << 10;
/// A longer answer is charged to its connection at once, a shorter one only if the client does not take it.
const MESSAGE_BYTES: usize = 4 << 10;

/// The services behind a [`Direct`](crate::connection::direct::Direct).
pub(super) struct Services {
    pub(super) served: KvServer<kv::Kv>,
    pub(super) kv: Arc<kv::Kv>,
    pub(super) lease: Arc<lease::Lease>,
    pub(super) max_request: usize,
}

/// What is behind a [`Call`].
struct Known {
    kv: Arc<kv::Kv>,
    lease: Arc<lease::Lease>,
    method: Method,
    id: MethodId,
    head: Arc<Head>,
}

#[derive(Clone, Copy)]
enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    LeaseGrant,
    LeaseRevoke,
}

impl DirectServices for Services {
    fn answer(&self, request: axum::extract::Request) -> BoxFuture<'_, Response> {
        let answer = async |request: axum::extract::Request| {
            let Ok(response) = match request.uri().path() {
                KEEP_ALIVE => Ok(keep_alive::answer(self.lease.forwarder(), self.max_request, request).await),
                _ => self.served.clone().call(request).await,
            };
            finish(response.map(Body::new))
        };
        Box::pin(counted::counted(&self.kv.node.telemetry, self.max_request, request, answer))
    }

    fn call(&self, head: &Arc<Head>) -> Option<Call> {
        let method = match head.path.path().strip_prefix("/etcdserverpb.")? {
            "KV/Range" => Method::Range,
            "KV/Put" => Method::Put,
            "KV/DeleteRange" => Method::DeleteRange,
            "KV/Txn" => Method::Txn,
            "KV/Compact" => Method::Compact,
            "Lease/LeaseGrant" => Method::LeaseGrant,
            "Lease/LeaseRevoke" => Method::LeaseRevoke,
            _ => return None,
        };
        let is_plain = head.bytes <= HEAD_BYTES && matches!(gzip::is_used(&head.headers), Ok(false));
        let id = self.kv.node.telemetry.metrics.calls.id(head.path.path()).filter(|_| is_plain)?;
        Some(Call(Arc::new(Known { kv: self.kv.clone(), lease: self.lease.clone(), method, id, head: head.clone() })))
    }
}

impl ShortCall for Known {
    /// Each method has a future of its own, because that of a put is much smaller than that of a txn.
    fn answer(self: Arc<Known>, account: Account, message: Bytes) -> Answering<Answer<limits::Answer>> {
        macro_rules! answer {
            ($service:ident.$method:ident) => {
                Box::pin(async move {
                    let Begun { stream, call } = match begin(&self, &account, &message).await {
                        Ok(begun) => begun,
                        Err(refusal) => return refusal,
                    };
                    let source = ClientAt(&self.head.headers, Some(&account), call.of().path);
                    let answered = match Message::decode(message) {
                        Ok(request) => self.$service.$method(&source, request).await,
                        Err(why) => Err(Status::internal(why.to_string())),
                    };
                    end(stream, call, answered)
                })
            };
        }
        match self.method {
            Method::Range => answer!(kv.answer_range),
            Method::Put => answer!(kv.answer_put),
            Method::DeleteRange => answer!(kv.answer_delete_range),
            Method::Txn => answer!(kv.answer_txn),
            Method::Compact => answer!(kv.answer_compact),
            Method::LeaseGrant => answer!(lease.answer_grant),
            Method::LeaseRevoke => answer!(lease.answer_revoke),
        }
    }
}

/// A call that its connection may have.
struct Begun<'a> {
    stream: limits::Stream,
    call: counted::Call<'a>,
}

async fn begin<'a>(known: &'a Known, account: &Account, message: &Bytes) -> Result<Begun<'a>, Answer<limits::Answer>> {
    let stream = match account.take_stream() {
        Ok(stream) => stream,
        Err(refusal) => return Err(Answer::Response(refusal.into_http().map(limits::Answer::unlimited))),
    };
    if !account.is_drained() {
        Box::pin(account.wait_until_drained()).await;
    }
    let telemetry = &known.kv.node.telemetry;
    let call = counted::Call::begin(telemetry, known.id, &known.head.headers, account.clone(), message.len());
    Ok(Begun { stream, call })
}

/// Encodes the answer. A long one is produced no faster than the client reads.
fn end<M: Message>(
    stream: limits::Stream,
    mut call: counted::Call<'_>,
    answered: Result<tonic::Response<M>, Status>,
) -> Answer<limits::Answer> {
    let mut response = match answered {
        Ok(response) => response,
        Err(status) => {
            call.code = Some(status.code());
            return Answer::Response(status.into_http().map(|body| stream.answer(body)));
        }
    };
    let (long, is_charged) = match LongAnswer::of(&mut response) {
        Some(long) => (long, false),
        None => {
            let message = encoded(response.get_ref(), response.get_ref().encoded_len());
            if message.len() <= MESSAGE_BYTES {
                call.sent(message.len() - counted::HEAD_BYTES);
                return Answer::Message(message);
            }
            // At once: the connection may have many more calls to answer before it sends this.
            (LongAnswer::ready(stream.charge(message)), true)
        }
    };
    let mut response = Response::new(Body::new(long));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(GRPC));
    let charged = |body| if is_charged { stream.answer_charged(body) } else { stream.answer(body) };
    Answer::Response(call.answer_with(response).map(charged))
}
