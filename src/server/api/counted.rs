//! Middleware for all gRPC calls. Counts the calls, their messages, bytes, results and durations; charges the
//! memory of requests to the client's connection; and applies [`gzip`].
//!
//! The counting code does not decode messages: it reads only the five-byte header of each message. Calls of the
//! JSON gateway pass through this middleware as well.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::middleware::Next;
use axum::response::Response;
use hyper::body::{Frame, SizeHint};
use prometheus::IntCounter;
use prost::bytes::{Buf, Bytes};
use tokio::time::Sleep;
use tonic::{Code, Status};

use super::gzip;
use crate::auth::caller::Caller;
use crate::connection::limits::{Account, RequestMemory, exhausted};
use crate::telemetry::Telemetry;
use crate::telemetry::metrics::calls::{Calls, MethodId, MethodMetrics};
use crate::telemetry::slow::{Outcome, Sizes};
use crate::telemetry::stages::Stage;

pub(super) async fn count(
    State((telemetry, max_message)): State<(Arc<Telemetry>, usize)>,
    request: Request,
    next: Next,
) -> Response {
    counted(&telemetry, max_message, request, |request| next.run(request)).await
}

/// Counts a call that `answer` answers.
pub(super) async fn counted<F: Future<Output = Response>>(
    telemetry: &Arc<Telemetry>,
    max_message: usize,
    mut request: Request,
    answer: impl FnOnce(Request) -> F,
) -> Response {
    if telemetry.audit.is_on() {
        // tonic does not pass the path on to a service.
        let uri = request.uri().clone();
        request.extensions_mut().insert(uri);
    }
    let calls = &telemetry.metrics.calls;
    let Some(method) = calls.id(request.uri().path()) else {
        return match unknown_method(calls, request.uri().path()) {
            Some(refusal) => refusal.into_http(),
            None => answer(request).await,
        };
    };
    let account = request.extensions().get::<Account>().cloned();
    let mut call = Call::new(telemetry, method, request.headers(), account.clone());
    let is_gzip = match gzip::is_used(request.headers()) {
        Ok(is_gzip) => is_gzip,
        Err(refusal) => {
            call.code = Some(refusal.code());
            return refusal.into_http();
        }
    };
    // A service drops the body when it has the message, but keeps the message until it answers.
    let until_answered = call.of().is_unary().then(Arc::default);
    let whole = until_answered.clone();
    let held = account.clone().map(|of| MessageMemory { of, bytes: 0, is_partial: false, idle: None, whole });
    let side = Side::Request(telemetry.clone(), method);
    let mut body =
        Body::new(Counted { body: std::mem::take(request.body_mut()), messages: Messages::default(), side, held });
    if is_gzip {
        body = gzip::inflated(request.headers_mut(), body, max_message, account);
    }
    *request.body_mut() = body;
    let mut response = answer(request).await;
    if is_gzip {
        let body = std::mem::take(response.body_mut());
        *response.body_mut() = gzip::compressed(response.headers_mut(), body);
    }
    // A status in the headers means that the call has failed without a message, and no trailers will follow.
    call.code = response.headers().get("grpc-status").map(|v| Code::from_bytes(v.as_bytes()));
    call.answer_with(response)
}

/// grpc-go's error for a path that is none of the methods, if its service exists.
fn unknown_method(calls: &Calls, path: &str) -> Option<Status> {
    let (service, method) = path.strip_prefix('/')?.rsplit_once('/')?;
    calls.has_service(service).then(|| Status::unimplemented(format!("unknown method {method} for service {service}")))
}

/// A call in progress. If it is dropped without a code, the client has gone away and the call counts as cancelled.
pub(super) struct Call<'a> {
    /// Borrowed until the call moves into the body of a response, which a short call never does.
    telemetry: Cow<'a, Arc<Telemetry>>,
    method: MethodId,
    began: Instant,
    pub code: Option<Code>,
    account: Option<Account>,
    /// Whether a body continues this call, and counts its end.
    has_moved: bool,
}

impl<'a> Call<'a> {
    fn new(telemetry: &'a Arc<Telemetry>, method: MethodId, headers: &HeaderMap, account: Option<Account>) -> Call<'a> {
        let calls = &telemetry.metrics.calls;
        let of = calls.get(method);
        of.started.inc();
        calls.requested(of, headers.get("client-api-version").and_then(|v| v.to_str().ok()));
        Call {
            telemetry: Cow::Borrowed(telemetry),
            method,
            began: Instant::now(),
            code: None,
            account,
            has_moved: false,
        }
    }

    /// Begins a call whose only message, of `bytes`, has arrived.
    pub(super) fn begin(
        telemetry: &'a Arc<Telemetry>,
        method: MethodId,
        headers: &HeaderMap,
        account: Account,
        bytes: usize,
    ) -> Call<'a> {
        let call = Call::new(telemetry, method, headers, Some(account));
        call.of().received.inc();
        telemetry.metrics.grpc_received_bytes.inc_by(bytes as u64);
        call
    }

    pub(super) fn of(&self) -> &MethodMetrics {
        self.telemetry.metrics.calls.get(self.method)
    }

    /// Ends the call with a message of `bytes`.
    pub(super) fn sent(mut self, bytes: usize) {
        self.of().sent.inc();
        self.telemetry.metrics.grpc_sent_bytes.inc_by(bytes as u64);
        self.code = Some(Code::Ok);
    }

    /// Counts the messages of the response, and ends the call with it.
    pub(super) fn answer_with(mut self, response: Response) -> Response {
        self.has_moved = true;
        let Call { method, began, code, .. } = self;
        let telemetry = Cow::Owned(Arc::clone(&self.telemetry));
        let side =
            Side::Response(Call { telemetry, method, began, code, account: self.account.take(), has_moved: false });
        response.map(|body| Body::new(Counted { body, messages: Messages::default(), side, held: None }))
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if self.has_moved {
            return;
        }
        let Telemetry { metrics, slow, stages, .. } = &**self.telemetry;
        let of = self.of();
        let took = self.began.elapsed();
        metrics.calls.handled(of, self.code.unwrap_or(Code::Cancelled), took.as_secs_f64());
        // Calls on keys, grants and revocations report themselves, because they know their content and their user.
        let has_own_report = || {
            let method = of.path.trim_start_matches("/etcdserverpb.");
            method.starts_with("KV/") || ["Lease/LeaseGrant", "Lease/LeaseRevoke"].contains(&method)
        };
        if slow.is_slow_answer(took) && of.is_unary() && !has_own_report() && slow.may_write() {
            let who = Caller::Client.who(self.account.as_ref());
            let stage = stages.of_write(self.began, Stage::Other);
            let error = self.code.is_none().then_some("the client has given up");
            slow.answered(self.began, stage, who, of.path, Sizes::UNKNOWN, &Outcome::new(String::new(), error));
        }
    }
}

/// Finds the boundaries of the messages in a gRPC body.
#[derive(Default)]
struct Messages {
    head: u8,
    length: u32,
    /// How many bytes of the current message have passed so far, without its header.
    partial: usize,
    longest: usize,
}

/// The length of a gRPC message's header. The first byte says whether the message is compressed, and the other four
/// are the message's length.
pub(super) const HEAD_BYTES: usize = 5;
/// A request's decoder has a buffer that grows to the size of the longest message, and is kept until the request's
/// body is dropped. A buffer up to this size is not charged to the connection.
pub(super) const KEPT_BYTES: usize = 16 << 10;

impl Messages {
    fn feed(&mut self, mut data: &[u8], count: &IntCounter, bytes: &IntCounter) {
        while data.has_remaining() {
            if usize::from(self.head) < HEAD_BYTES {
                let byte = data.get_u8();
                // The first byte is the compression flag, the other four are the length.
                self.length = if self.head == 0 { 0 } else { self.length << 8 | u32::from(byte) };
                self.head += 1;
            } else {
                let taken = data.len().min(self.length as usize);
                data.advance(taken);
                self.length -= taken as u32;
                self.partial += taken;
                bytes.inc_by(taken as u64);
            }
            if usize::from(self.head) == HEAD_BYTES && self.length == 0 {
                self.head = 0;
                self.longest = self.longest.max(self.partial);
                self.partial = 0;
                count.inc();
            }
        }
    }
}

struct Counted {
    body: Body,
    messages: Messages,
    side: Side,
    held: Option<MessageMemory>,
}

enum Side {
    Request(Arc<Telemetry>, MethodId),
    Response(Call<'static>),
}

impl Counted {
    fn count(&mut self, data: &[u8]) {
        match &self.side {
            Side::Request(telemetry, method) => {
                let metrics = &telemetry.metrics;
                self.messages.feed(data, &metrics.calls.get(*method).received, &metrics.grpc_received_bytes);
            }
            Side::Response(call) => self.messages.feed(data, &call.of().sent, &call.telemetry.metrics.grpc_sent_bytes),
        }
    }
}

/// The memory of a request's messages, which is charged to the connection's account.
struct MessageMemory {
    of: Account,
    bytes: usize,
    /// Whether a message is incomplete.
    is_partial: bool,
    idle: Option<Pin<Box<Sleep>>>,
    /// Takes the charge for the complete message of a unary call, if that is large.
    whole: Option<Arc<OnceLock<RequestMemory>>>,
}

/// A request fails if one of its messages is incomplete and no bytes arrive for this long.
const IDLE_LIMIT: Duration = Duration::from_secs(60);

impl MessageMemory {
    /// Called after bytes were received. Charges the connection for the memory that the request's messages take
    /// now.
    fn hold(&mut self, partial: usize, longest: usize) -> Result<(), Status> {
        self.idle = None;
        self.is_partial = partial > 0;
        let bytes = if longest > KEPT_BYTES { partial.max(longest) } else { partial };
        if bytes < self.bytes {
            self.of.release(self.bytes - bytes);
        } else if bytes > self.bytes && !self.of.receive(bytes - self.bytes) {
            return Err(exhausted());
        }
        self.bytes = bytes;
        if let Some(whole) = self.whole.take_if(|_| longest > KEPT_BYTES) {
            let _ = whole.set(self.of.hold_request(longest).ok_or_else(exhausted)?);
        }
        Ok(())
    }

    /// Must be called when no bytes are available. Returns an error once a message is incomplete and no bytes have
    /// arrived for [`IDLE_LIMIT`].
    fn wait(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        if !self.is_partial {
            return Poll::Pending;
        }
        let idle = self.idle.get_or_insert_with(|| Box::pin(tokio::time::sleep(IDLE_LIMIT)));
        ready!(idle.as_mut().poll(cx));
        Poll::Ready(Status::deadline_exceeded("timed out waiting for the rest of the message"))
    }
}

impl Drop for MessageMemory {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.of.release(self.bytes);
        }
    }
}

impl HttpBody for Counted {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            let Some(held) = &mut self.held else { return Poll::Pending };
            return held.wait(cx).map(|given_up| Some(Err(axum::Error::new(given_up))));
        };
        if let Some(Ok(frame)) = &frame {
            if let Some(data) = frame.data_ref() {
                self.count(data);
                let Messages { partial, longest, .. } = self.messages;
                if let Some(held) = &mut self.held
                    && let Err(refusal) = held.hold(partial, longest)
                {
                    return Poll::Ready(Some(Err(axum::Error::new(refusal))));
                }
            }
            if let (Side::Response(call), Some(trailers)) = (&mut self.side, frame.trailers_ref()) {
                call.code = Status::from_header_map(trailers).map(|status| status.code());
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
