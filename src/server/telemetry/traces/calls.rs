//! The span of each gRPC call, with the name and the attributes that etcd gives it.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use futures_util::future::Either;
use http::HeaderMap;
use hyper::body::{Frame, SizeHint};
use lockstep_host::net::stream::Stream;
use lockstep_proto::schema::Method;
use prost::bytes::Bytes;
use tonic::{Code, Status};

use super::context::{SAMPLED, TraceParent, trace_state};
use super::messages::{self, Attribute};
use super::{Parent, Span, Trace, Tracer};

tokio::task_local! {
    /// The span of the call that the current task serves.
    static CALL: Parent;
}

/// The span of the call that the current task serves; `None` if it is not recorded.
pub(crate) fn current() -> Option<Parent> {
    CALL.try_with(Parent::clone).ok()
}

/// Makes the current call known to a future that another task will run.
pub(crate) fn carry<F: Future>(future: F) -> impl Future<Output = F::Output> {
    match current() {
        Some(call) => Either::Left(CALL.scope(call, future)),
        None => Either::Right(future),
    }
}

/// The address at which a connection was accepted. It is an attribute of the connection's calls.
#[derive(Clone)]
pub(crate) struct LocalAddress(Arc<[Attribute]>);

impl LocalAddress {
    pub(crate) fn of_socket(stream: &Stream) -> Option<LocalAddress> {
        Some(LocalAddress(match stream.socket() {
            Stream::Tcp(stream) => {
                let address = stream.local_addr().ok()?;
                let ip: IpAddr = address.ip().to_canonical();
                Arc::new([
                    Attribute::new("server.address", ip.to_string().as_str()),
                    Attribute::new("server.port", i64::from(address.port())),
                ])
            }
            Stream::Unix(stream) => {
                let address = stream.local_addr().ok()?;
                Arc::new([Attribute::new("server.address", address.as_pathname()?.to_string_lossy().as_ref())])
            }
            Stream::Tls(_) => return None,
        }))
    }
}

/// Middleware that records calls. The services find the call's span with [`current`].
pub(crate) async fn record(State(tracer): State<Arc<Tracer>>, request: Request, next: Next) -> Response {
    let Some(mut call) = Call::begin(tracer, &request) else {
        return next.run(request).await;
    };
    let response = CALL.scope(call.span.here.clone(), next.run(request)).await;
    // A status in the headers means that the call has failed without a message, and no trailers will follow.
    call.status = Status::from_header_map(response.headers());
    call.answer = call.has_answer.then(|| call.span.begin("answer"));
    response.map(|body| Body::new(Answer { body, call }))
}

/// A call in progress. If it is dropped without a status, the client has cancelled it.
struct Call {
    /// The time in which the response is encoded and taken by the client.
    answer: Option<Span>,
    span: Span,
    status: Option<Status>,
    /// Whether the client sends only one message, and so waits for an answer.
    has_answer: bool,
}

impl Call {
    /// Returns `None` for calls that are not recorded, and, as in etcd, for unknown methods.
    fn begin(tracer: Arc<Tracer>, request: &Request) -> Option<Call> {
        let path = request.uri().path();
        tracer.metrics.calls.method(path)?;
        let parent = parent(request.headers());
        let trace = match parent {
            Some(parent) if parent.is_sampled() => {
                let state = request.headers().get("tracestate").and_then(|state| state.to_str().ok());
                Trace::new(tracer, parent.trace_id, state.map(trace_state).unwrap_or_default(), parent.flags)
            }
            Some(_) => return None,
            None => {
                let id = tracer.trace_id();
                tracer.samples(id).then(|| Trace::new(tracer, id, String::new(), SAMPLED))?
            }
        };
        let name = path.trim_start_matches('/');
        let mut span = Span::new(Arc::new(trace), name, Instant::now());
        span.record.kind = messages::SERVER;
        span.record.parent_span_id = parent.map(|parent| parent.span_id.to_vec()).unwrap_or_default();
        span.record.flags |= messages::REMOTE_PARENT;
        span.set("rpc.method", name);
        span.set("rpc.system.name", "grpc");
        if let Some(LocalAddress(attributes)) = request.extensions().get() {
            span.record.attributes.extend_from_slice(attributes);
        }
        let has_answer = Method::find(path).is_none_or(|method| !method.client_streams);
        Some(Call { answer: None, span, status: None, has_answer })
    }
}

fn parent(headers: &HeaderMap) -> Option<TraceParent> {
    TraceParent::parse(headers.get("traceparent")?.as_bytes())
}

impl Drop for Call {
    fn drop(&mut self) {
        let code = self.status.as_ref().map_or(Code::Cancelled, Status::code);
        self.span.set("rpc.response.status_code", CODES[code as usize]);
        // Other codes mean that the client has made a mistake, or that it may expect this error.
        let is_fault = matches!(
            code,
            Code::Unknown
                | Code::DeadlineExceeded
                | Code::Unimplemented
                | Code::Internal
                | Code::Unavailable
                | Code::DataLoss
        );
        if let Some(status) = self.status.take().filter(|_| is_fault) {
            let status = messages::Status { message: status.message().to_owned(), code: messages::FAILED };
            self.span.record.status = Some(status);
        }
    }
}

/// The names of the gRPC status codes, indexed by the code's number.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The body of a response. The call ends with it.
struct Answer {
    body: Body,
    call: Call,
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && let Some(trailers) = frame.trailers_ref()
        {
            self.call.status = Status::from_header_map(trailers);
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
