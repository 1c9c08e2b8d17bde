//! The JSON gateway: serves the gRPC methods of etcd under `/v3/...`, with the same responses as grpc-gateway 2 in
//! etcd 3.7. Errors also have the fields of etcd 3.5.
//!
//! The JSON of a request is converted to the bytes of its protobuf message ([`decode`]). These bytes go through the
//! gRPC router, like those of a gRPC client ([`call`]). The bytes of the answer are converted to JSON ([`encode`]).
//! Both conversions follow the tables of `lockstep_proto::schema`, so no service needs code of its own here.
//! [`routes`] has a line for each path. Clients can also use a [`websocket`] for a call.

mod body;
pub(crate) mod call;
pub mod decode;
pub mod encode;
mod metadata;
mod print;
pub mod routes;
pub(super) mod websocket;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{Extensions, HeaderName, HeaderValue, Method as HttpMethod, StatusCode, header};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use futures_util::{StreamExt, stream};
use lockstep_proto::schema::Method;
use prost::bytes::Bytes;
use tonic::{Code, Status};

use self::body::{Budget, Stop, Values};
use self::call::Unread;
use self::print::Printer;
use self::websocket::FromWebsocket;
use super::after;
use crate::connection::limits::Account;
use crate::pool::blocking::run_blocking;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::process::METRICS;
use crate::telemetry::traces::calls::LocalAddress;

/// A request's JSON may be this many times as large as the message that it describes, because of base64 and white
/// space.
const JSON_FACTOR: usize = 2;
/// An answer of up to this size is converted to JSON as a whole.
const WHOLE_BYTES: u64 = 256 << 10;
/// A longer answer is sent in chunks of JSON. Each chunk except the last has at least this size.
const CHUNK_BYTES: usize = 64 << 10;
const RANGE: &str = "/etcdserverpb.KV/Range";
/// How long a range waits for the others of its connection to begin their responses.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);
/// The headers in which a client can send its token.
const TOKEN_HEADERS: [&str; 3] = ["authorization", "grpc-metadata-authorization", "grpc-metadata-token"];

#[derive(Clone)]
struct Gateway {
    metrics: Arc<Metrics>,
    services: Router,
    /// The maximum size of a JSON value in a request.
    max_value_bytes: usize,
    bodies: Arc<Budget>,
}

/// The JSON gateway, at `/v3/` and `/v3beta/`. It passes requests on to `services`, the gRPC router.
/// `max_message_bytes` is the largest message that `services` accepts; the gateway derives its limit for JSON from
/// it.
pub fn router(services: Router, max_message_bytes: usize) -> Router {
    router_with(services, max_message_bytes, METRICS.clone())
}

/// Like [`router`], but counts in `metrics`.
pub(crate) fn router_with(services: Router, max_message_bytes: usize, metrics: Arc<Metrics>) -> Router {
    let max_value_bytes = max_message_bytes.saturating_mul(JSON_FACTOR);
    let gateway = Gateway { metrics, services, max_value_bytes, bodies: Budget::new(body::ALL_BODIES_BYTES) };
    Router::new()
        .route("/v3/", any(not_found))
        .route("/v3beta/", any(not_found))
        .route("/v3/{*path}", any(handle))
        .route("/v3beta/{*path}", any(handle))
        .route_layer(middleware::from_fn_with_state(max_value_bytes, websocket::accept))
        .with_state(gateway)
}

/// Whether a request has a token, or belongs to a login. Its client does not rely on the name in its certificate.
pub(super) fn uses_login(request: &Request) -> bool {
    let (headers, path) = (request.headers(), request.uri().path());
    if websocket::is_handshake(headers) && websocket::authorization(headers).is_some() {
        return true;
    }
    let has_token = TOKEN_HEADERS.iter().any(|name| headers.contains_key(*name));
    has_token || path.ends_with("/auth/authenticate") || path.ends_with("/auth/status")
}

async fn not_found(request: Request) -> Response {
    let response = refusal(&Status::not_found("Not Found"));
    if request.extensions().get::<FromWebsocket>().is_some() {
        // The body does not end before the client closes the websocket.
        return response;
    }
    after(request, response).await
}

async fn handle(State(gateway): State<Gateway>, Path(path): Path<String>, request: Request) -> Response {
    let Some((_, grpc_path)) = routes::ROUTES.iter().find(|(known, _)| *known == path) else {
        return not_found(request).await;
    };
    if request.method() != HttpMethod::POST {
        return after(request, refusal(&Status::unimplemented("Method Not Allowed"))).await;
    }
    gateway.metrics.gateway_requests.inc();
    let Some(method) = Method::find(grpc_path) else { return not_found(request).await };
    match gateway.answer(method, request).await {
        Ok(response) => response,
        Err(status) => refusal(&status),
    }
}

impl Gateway {
    async fn answer(&self, method: &'static Method, request: Request) -> Result<Response, Status> {
        let (head, body) = request.into_parts();
        let (metadata, limit) = metadata::of(&head.headers, head.extensions.get())?;
        // The account of the connection is passed on, so that the call's memory is charged to it.
        let mut extensions = Extensions::new();
        if let Some(account) = head.extensions.get::<Account>() {
            extensions.insert(account.clone());
        }
        if let Some(address) = head.extensions.get::<LocalAddress>() {
            extensions.insert(address.clone());
        }
        let mut values = Values::new(body, method.input, self.max_value_bytes, self.bodies.clone());
        if head.extensions.get::<FromWebsocket>().is_some() {
            values.allow_pauses();
        }
        let first = match values.next().await {
            Ok(first) => Some(first),
            Err(Stop::End) => None,
            Err(Stop::Failed(status)) if status.code() != Code::Unknown => return Err(status),
            Err(Stop::Failed(status)) => return Err(Status::invalid_argument(status.message())),
        };
        if !method.client_streams && !method.server_streams {
            drop(values);
            // The response counts only from its first chunk of JSON on.
            let _turn = match head.extensions.get::<Account>().filter(|_| method.path == RANGE) {
                Some(account) => Some(account.unsized_answer(TURN_TIMEOUT).await?),
                None => None,
            };
            let calling =
                call::call_once(self.services.clone(), method, metadata, extensions, first.unwrap_or_default());
            return within(limit, async { answer_once(method, calling.await?).await }).await;
        }
        let calling = async {
            if method.client_streams {
                // As in etcd, an invalid JSON value ends the stream of requests, but not the stream of answers.
                let open = first.is_some();
                let messages = stream::unfold((first, values), move |(first, mut values)| async move {
                    let message = match first {
                        Some(first) => first,
                        None if open => values.next().await.ok()?,
                        None => return None,
                    };
                    Some((message, (None, values)))
                });
                call::call(self.services.clone(), method, metadata, extensions, messages).await
            } else {
                drop(values);
                call::call(
                    self.services.clone(),
                    method,
                    metadata,
                    extensions,
                    stream::iter([first.unwrap_or_default()]),
                )
                .await
            }
        };
        within(limit, async { Ok(answer_stream(method, calling.await).await) }).await
    }
}

async fn within(
    limit: Option<Duration>,
    answer: impl Future<Output = Result<Response, Status>>,
) -> Result<Response, Status> {
    let Some(limit) = limit else { return answer.await };
    let late = || Status::deadline_exceeded("context deadline exceeded");
    tokio::time::timeout(limit, answer).await.unwrap_or_else(|_| Err(late()))
}

/// Converts the single answer of a unary method to JSON. A long answer is converted in chunks, as fast as the
/// client reads them.
async fn answer_once(method: &'static Method, answer: Unread) -> Result<Response, Status> {
    let mut json = Vec::new();
    if answer.length <= WHOLE_BYTES {
        encode::encode(method.output, &answer.whole().await?, &mut json).ok_or_else(|| unreadable(method))?;
        return Ok(answered(json.into()));
    }
    let printer = Printer::new(method.output, answer.length, &mut json);
    let chunks = stream::try_unfold((printer, answer, json), move |(mut printer, mut answer, mut json)| async move {
        while json.len() < CHUNK_BYTES {
            let Some(read) = answer.next().await? else { break };
            // The conversion runs on the blocking pool, so that it does not delay other requests of this thread.
            let printing = run_blocking(move || {
                let printed = printer.feed(&read, &mut json);
                (printed, printer, json)
            });
            let printed;
            (printed, printer, json) =
                printing.await.map_err(|e| Status::internal(format!("converting the answer did not complete: {e}")))?;
            printed.ok_or_else(|| unreadable(method))?;
        }
        if json.is_empty() {
            // A truncated answer must end with an error. Otherwise the client would take it for complete.
            return if printer.is_done() { Ok(None) } else { Err(unreadable(method)) };
        }
        Ok::<_, Status>(Some((Bytes::from(json), (printer, answer, Vec::new()))))
    });
    // With its first chunk, the response is charged to its connection at once.
    let mut chunks = Box::pin(chunks);
    let first = chunks.next().await;
    let rest = first.as_ref().is_some_and(Result::is_ok).then_some(chunks);
    Ok(answered(Body::from_stream(stream::iter(first).chain(stream::iter(rest).flatten()))))
}

fn unreadable(method: &Method) -> Status {
    Status::internal(format!("failed to decode the answer of {}", method.path))
}

/// Converts the answers of a streaming method to JSON. As in etcd, the HTTP headers are sent together with the
/// first answer. If the first answer is an error, the error sets the HTTP status.
async fn answer_stream(method: &'static Method, opened: Result<tonic::Streaming<Bytes>, Status>) -> Response {
    let refused = |status: &Status| json_response(http_code(status.code()), stream_error(status));
    let answers = match opened {
        Ok(answers) => answers,
        Err(status) => return refused(&status),
    };
    let mut chunks = Box::pin(answers.map(move |answer| match answer {
        Ok(message) => chunk(method, &message),
        Err(status) => Err(status),
    }));
    let first = chunks.next().await;
    let is_empty = first.is_none();
    if let Some(Err(status)) = &first {
        return refused(status);
    }
    let rest = stream::iter(first)
        .chain(chunks)
        .map(|chunk| Ok::<_, std::convert::Infallible>(chunk.unwrap_or_else(|status| stream_error(&status))));
    let mut response = answered(Body::from_stream(rest));
    if is_empty {
        // If the stream ends without an answer, the response has neither `Content-Type` nor
        // `Grpc-Metadata-Content-Type`.
        response.headers_mut().remove(GRPC_TYPE);
        response.headers_mut().remove(header::CONTENT_TYPE);
    }
    response
}

fn chunk(method: &Method, message: &[u8]) -> Result<Bytes, Status> {
    let mut json = b"{\"result\":".to_vec();
    encode::encode(method.output, message, &mut json)
        .ok_or_else(|| Status::internal(format!("failed to decode an answer of {}", method.path)))?;
    json.extend_from_slice(b"}\n");
    Ok(json.into())
}

const GRPC_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

fn answered(body: Body) -> Response {
    let mut response = body.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(GRPC_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn refusal(status: &Status) -> Response {
    // The field `error` is that of etcd 3.5, which scripts read. Later releases have only the other two.
    let mut body = b"{\"error\":".to_vec();
    encode::string(status.message(), &mut body);
    body.push(b',');
    status_fields(status, &mut body);
    body.push(b'}');
    let mut response = json_response(http_code(status.code()), body.into());
    if status.code() == Code::Unauthenticated
        && let Ok(reason) = HeaderValue::from_str(status.message())
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, reason);
    }
    response
}

fn json_response(code: StatusCode, body: Bytes) -> Response {
    (code, [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], body).into_response()
}

/// The line that ends a stream with an error. The fields of etcd 3.5 follow those of later releases.
fn stream_error(status: &Status) -> Bytes {
    let (code, http) = (status.code() as i32, http_code(status.code()));
    let mut body = b"{\"error\":{".to_vec();
    status_fields(status, &mut body);
    body.extend_from_slice(format!(r#","grpc_code":{code},"http_code":{},"http_status":"#, http.as_u16()).as_bytes());
    encode::string(http.canonical_reason().unwrap_or_default(), &mut body);
    body.extend_from_slice(b"}}\n");
    body.into()
}

/// Appends the fields of a `google.rpc.Status`.
fn status_fields(status: &Status, json: &mut Vec<u8>) {
    json.extend_from_slice(format!("\"code\":{}", status.code() as i32).as_bytes());
    if !status.message().is_empty() {
        json.extend_from_slice(b",\"message\":");
        encode::string(status.message(), json);
    }
}

/// Maps a gRPC code to an HTTP status as grpc-gateway does.
fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // 499 is nginx's status for a request whose client has disconnected, so no client receives it.
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
