//! Answers the HTTP/1.1 requests of peers. Paths, methods, status codes and bodies are etcd's, also when a request
//! is refused.
//!
//! A raft message reaches the member only after the headers of its request and the message itself have been
//! checked. A connection is closed when a request on it is refused, and when the peer sends its headers or its body
//! too slowly. Other connections are not affected.

use std::convert::Infallible;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{ALLOW, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use lockstep_host::net::acceptor::{Accepted, Acceptor, TLS_CLIENT, TLS_HANDSHAKE, tls_of};
use lockstep_host::net::http1::is_browser;
use lockstep_host::net::limited::Limited;
use lockstep_host::net::peer_codec::decode_message;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::identity::{
    X_ETCD_CLUSTER_ID, X_PEER_URLS, X_RAFT_TO, X_SERVER_FROM, X_SERVER_VERSION, hex, hex_value, parse_hex, release,
    text,
};
use super::kept::Handshake;
use super::outbox::StreamKind;
use super::snapshot::{self, Chunks, Failure};
use super::stream_body::StreamBody;
use super::{
    READ_TIMEOUT, Refusal, Shared, border, client, hash, lease, lease_messages, log_sample, probe, promote, relay,
    relayed_requests, repair, replaced,
};
use crate::wire::date;

/// A joining etcd asks here whether a downgrade is enabled. If so, it joins only while the cluster version is still one
/// above its own release, and then stops when it learns that version. If not, it joins once the version is lowered to
/// its release. So the answer is always `false`.
const DOWNGRADE_PATH: &str = "/downgrade/enabled";
const MAX_HEADERS: usize = 64;
const MAX_HEADER_BYTES: usize = 64 * 1024;
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause after a connection could not be accepted. The usual reason is that the process has no free file
/// descriptors, and then only waiting helps.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Serves peers until `shutdown` completes or the transport stops.
pub(super) async fn serve(shared: Arc<Shared>, listener: Acceptor, shutdown: impl Future<Output = ()>) {
    let mut stopped = shared.stopped.subscribe();
    let mut stop = pin!(async move {
        tokio::select! {
            _ = shutdown => {}
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    });
    let slots = Arc::new(Semaphore::new(shared.max_connections));
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            _ = &mut stop => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(accepted) => match slots.clone().try_acquire_owned() {
                    Ok(slot) => {
                        let shared = shared.clone();
                        connections.spawn(async move {
                            serve_connection(shared, accepted).await;
                            drop(slot);
                        });
                    }
                    Err(_) => warn!("remote-addr" = %accepted.remote(), "rejected connection: too many are open"),
                },
                Err(error) => {
                    warn!(%error, "failed to accept a peer connection");
                    sleep(ACCEPT_RETRY).await;
                }
            },
        }
    }
    // Aborts the tasks of all connections. A stream would not end on its own, because the response to its request
    // has no end.
    connections.shutdown().await;
}

async fn serve_connection(shared: Arc<Shared>, accepted: Accepted) {
    let remote = accepted.remote();
    let handshake = Handshake::begin(tls_of(&accepted));
    let stream = match accepted.open().await {
        Ok(stream) => stream,
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return,
        Err(error) => return warn!("remote-addr" = remote, %error, "rejected connection on peer endpoint"),
    };
    let served_before = AtomicBool::new(false);
    let service = service_fn(|request: Request<Incoming>| {
        let confirmation = handshake.confirmation(request.headers());
        served_before.store(true, Ordering::Relaxed);
        let (shared, remote) = (shared.clone(), remote.clone());
        async move {
            let (claim, refusal) = shared.meet_caller(request.headers());
            let mut answer = match refusal {
                Some(refusal) => with_cluster_id(&shared, refusal),
                None => route(shared, request, &remote).await,
            };
            answer.headers_mut().extend(claim.map(border::header));
            answer.headers_mut().extend(confirmation);
            date::add(answer.headers_mut());
            Ok::<_, Infallible>(answer)
        }
    });
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .max_headers(MAX_HEADERS)
        .max_header_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(Limited::new(stream, None, Some(shared.timeouts.write))), service);
    if let Err(error) = (&mut connection).await {
        // Two kinds of errors are logged as warnings: invalid HTTP, and a timeout before the first request. Other
        // errors, such as the disconnect of a peer or the timeout of an idle connection, are normal and logged at
        // debug level.
        let error_text = client::chain(&error);
        if error.is_parse() && connection.into_parts().read_buf.first() == Some(&TLS_HANDSHAKE) {
            warn!("remote-addr" = %remote, error = TLS_CLIENT, "rejected connection on peer endpoint");
        } else if error.is_parse() || (error.is_timeout() && !served_before.load(Ordering::Relaxed)) {
            let local = shared.identity.member();
            warn!("local-member-id" = %local, "remote-addr" = %remote, error = %error_text, "rejected connection");
        } else {
            debug!("remote-addr" = %remote, error = %error_text, "peer connection closed");
        }
    }
}

async fn route(shared: Arc<Shared>, request: Request<Incoming>, remote: &str) -> Response<Answer> {
    let path = request.uri().path().to_owned();
    match path.as_str() {
        _ if request.headers().contains_key("origin") || is_browser(request.headers()) => {
            Answer::refuse(StatusCode::FORBIDDEN, "the peer port serves no browsers")
        }
        "/raft" => pipeline(&shared, request, remote).await,
        lease::RENEW_PATH | lease::INTERNAL_PATH => lease::serve(&shared, request).await,
        "/raft/probing" => Answer::ok("text/plain; charset=utf-8", probe::answer().into_bytes()),
        snapshot::PATH => snapshot(&shared, request, remote).await,
        snapshot::WANTED_PATH => match only(Method::GET, request.method()) {
            Err(answer) => *answer,
            Ok(()) => {
                let wanted = serde_json::to_vec(&shared.handler.wanted_snapshot()).expect("it has only numbers");
                with_cluster_id(&shared, Answer::ok("application/json", wanted))
            }
        },
        "/members" => match only(Method::GET, request.method()) {
            Err(answer) => *answer,
            Ok(()) => {
                let mut answer = Answer::ok("application/json", shared.handler.members_json());
                answer.headers_mut().insert(X_SERVER_FROM, hex_value(shared.identity.member_id));
                with_cluster_id(&shared, answer)
            }
        },
        path if path.starts_with(promote::PREFIX) => promote::serve(&shared, request).await,
        path if path.starts_with(promote::PROGRESS_PREFIX) => promote::serve_progress(&shared, request).await,
        path if let Some(rest) = path.strip_prefix(relayed_requests::PREFIX) => {
            relayed_requests::serve(&shared, request, rest).await
        }
        path if path.starts_with(repair::PREFIX) => repair::serve(&shared, request, remote).await,
        path if let Some(rest) = path.strip_prefix(log_sample::PREFIX) => {
            with_cluster_id(&shared, log_sample::serve(&shared, request.method().clone(), rest).await)
        }
        path if let Some(rest) = path.strip_prefix(replaced::PREFIX) => {
            replaced::serve(&shared, request.method(), rest)
        }
        hash::PATH => match only(Method::GET, request.method()) {
            Err(answer) => *answer,
            Ok(()) => with_cluster_id(&shared, hash::serve(&shared, request).await),
        },
        DOWNGRADE_PATH => match only(Method::GET, request.method()) {
            Err(answer) => *answer,
            Ok(()) => {
                let enabled = shared.handler.is_downgrade_enabled().to_string();
                with_cluster_id(&shared, Answer::ok("text/plain", enabled.into_bytes()))
            }
        },
        "/version" => match only(Method::GET, request.method()) {
            Err(answer) => *answer,
            Ok(()) => Answer::ok("application/json", shared.handler.version_json()),
        },
        _ => match path.strip_prefix("/raft/stream/") {
            Some(stream) => serve_stream(shared, &request, stream, remote),
            None => Answer::refuse(StatusCode::NOT_FOUND, "404 page not found"),
        },
    }
}

/// POST /raft: the body is one raft message.
async fn pipeline(shared: &Arc<Shared>, request: Request<Incoming>, remote: &str) -> Response<Answer> {
    let sender = text(request.headers(), &X_SERVER_FROM).and_then(parse_hex);
    take_message(shared, request, remote, async |_, body| receive(shared, sender, body).await).await
}

/// Handles a POST whose body begins with a raft message. Checks the method and the headers, then passes the body to
/// `receive`.
async fn take_message(
    shared: &Arc<Shared>,
    request: Request<Incoming>,
    remote: &str,
    receive: impl AsyncFnOnce(&Shared, Incoming) -> Result<(), Failure>,
) -> Response<Answer> {
    if let Err(answer) = only(Method::POST, request.method()) {
        return *answer;
    }
    let answer = match checked(shared, request.headers(), remote) {
        Err(answer) => *answer,
        Ok(()) => {
            add_remote(shared, text(request.headers(), &X_SERVER_FROM), request.headers());
            match receive(shared, request.into_body()).await {
                Ok(()) => {
                    let mut answer = Response::new(Answer::Full(Bytes::new()));
                    *answer.status_mut() = StatusCode::NO_CONTENT;
                    answer
                }
                Err((status, reason, cause)) => {
                    warn!(
                        "local-member-id" = %shared.identity.member(), "remote-addr" = %remote, error = %cause,
                        "{reason}"
                    );
                    Answer::refuse(status, reason)
                }
            }
        }
    };
    with_cluster_id(shared, answer)
}

async fn receive(shared: &Arc<Shared>, sender: Option<u64>, body: Incoming) -> Result<(), Failure> {
    let (sender, mut since) = (sender.filter(|id| shared.peer(*id).is_some()), None);
    let on_part = || {
        if let Some(from) = sender {
            shared.part_arrived(from, &mut since);
        }
    };
    let bytes = collect_with(shared, body, shared.max_message_bytes, on_part)
        .await
        .map_err(|cause| (StatusCode::BAD_REQUEST, "error reading raft message", cause.to_string()))?;
    let length = bytes.len() as u64;
    let message = decode_message(bytes, shared.max_message_bytes)
        .map_err(|e| (StatusCode::BAD_REQUEST, "error unmarshalling raft message", e.to_string()))?;
    let from = format!("a {} from {}", message.r#type().as_str_name(), hex(message.from()));
    let peer = shared.peer(message.from());
    shared.check(&message).map_err(|refusal| {
        if let Some(peer) = &peer {
            peer.counters.received_failures.fetch_add(1, Ordering::Relaxed);
        }
        match refusal {
            Refusal::Removed => (StatusCode::FORBIDDEN, "cannot process message from removed member", from.clone()),
            Refusal::NotForUs => (StatusCode::FORBIDDEN, "cannot process message to mismatch member", from.clone()),
            // The status is not 403, because an etcd that receives a 403 concludes that it was removed from the
            // cluster, and stops permanently.
            Refusal::Unknown => (StatusCode::NOT_FOUND, "error sender not found", from.clone()),

            other => (StatusCode::BAD_REQUEST, "error processing raft message", format!("{from}: {other}")),
        }
    })?;
    if let Some(peer) = &peer {
        peer.counters.received_bytes.fetch_add(length, Ordering::Relaxed);
    }
    if lease_messages::is_one(&message) {
        lease_messages::receive(shared, message);
    } else if !shared.is_paused() {
        sender.into_iter().for_each(|from| shared.heard(from));
        shared.handler.message(message);
    }
    Ok(())
}

/// POST /raft/snapshot: the body is a raft message, followed by the database of the snapshot.
async fn snapshot(shared: &Arc<Shared>, request: Request<Incoming>, remote: &str) -> Response<Answer> {
    take_message(shared, request, remote, async |shared, body| snapshot::receive(shared, body).await).await
}

/// GET /raft/stream/{msgapp,message}/{from}: the response is a stream, into which this member writes its messages
/// to the peer `from`.
fn serve_stream(shared: Arc<Shared>, request: &Request<Incoming>, path: &str, remote: &str) -> Response<Answer> {
    if let Err(answer) = only(Method::GET, request.method()) {
        return *answer;
    }
    let mut answer = match open_stream(&shared, request.headers(), path, remote) {
        Ok(stream) => {
            let mut answer = Response::new(Answer::Stream(Box::new(stream)));
            answer.headers_mut().insert(super::older::X_RELEASE, HeaderValue::from_static(lockstep_core::VERSION));
            answer
        }
        Err(answer) => *answer,
    };
    answer.headers_mut().insert(X_SERVER_VERSION, shared.identity.server_version.clone());
    with_cluster_id(&shared, answer)
}

fn open_stream(
    shared: &Arc<Shared>,
    headers: &HeaderMap,
    path: &str,
    remote: &str,
) -> Result<StreamBody, Box<Response<Answer>>> {
    let refuse = |status, reason: &'static str, said: &str| {
        warn!(
            "local-member-id" = %shared.identity.member(), "remote-addr" = %remote,
            "remote-peer-id-from" = %said.escape_debug(), error = reason, "rejected stream from remote peer"
        );
        Box::new(Answer::refuse(status, reason))
    };
    // `cluster recover` lists the cluster that it has replaced among the removed members. No other restore does.
    let cluster = text(headers, &X_ETCD_CLUSTER_ID).and_then(parse_hex);
    let is_replaced = |id| shared.handler.is_removed(super::border::history_in(headers).mark(id));
    if cluster.is_some_and(|id| id != shared.identity.cluster_id && is_replaced(id)) {
        return Err(refuse(StatusCode::GONE, "member of the cluster that this one has replaced", path));
    }
    checked(shared, headers, remote)?;
    let (kind, from) = path.split_once('/').unwrap_or((path, ""));
    let kind = StreamKind::ALL.into_iter().find(|k| k.path() == kind && !from.contains('/'));
    let kind = kind.ok_or_else(|| refuse(StatusCode::NOT_FOUND, "invalid path", from))?;
    let id = parse_hex(from).ok_or_else(|| refuse(StatusCode::NOT_FOUND, "invalid from", from))?;
    if shared.handler.is_removed(id) {
        return Err(refuse(StatusCode::GONE, "removed member", from));
    }
    let Some(peer) = shared.peer(id).filter(|peer| peer.has_streams()) else {
        // The sender may be a new member whose addition this member has not applied yet. So the sender is added as a
        // remote: its messages are accepted, but its streams are refused until it is a peer.
        add_remote(shared, Some(from), headers);
        return Err(refuse(StatusCode::NOT_FOUND, "error sender not found", from));
    };
    if text(headers, &X_RAFT_TO) != Some(&shared.identity.member()) {
        return Err(refuse(StatusCode::PRECONDITION_FAILED, "to field mismatch", from));
    }
    if peer.is_older.load(Ordering::Relaxed) {
        return Err(Box::new(Answer::refuse(
            StatusCode::PRECONDITION_FAILED,
            &format!("the caller {}", super::older::REFUSAL),
        )));
    }
    peer.questions.connected(headers);
    peer.set_release(release(headers, &X_SERVER_VERSION));
    let stream = StreamBody::attach(shared.clone(), peer.clone(), kind, relay::is_offered(headers));
    // `Transport::set_oldest` may have closed the peer's streams just before this one was attached.
    checked(shared, headers, remote).inspect_err(|_| peer.close_streams())?;
    Ok(stream)
}

/// If this member does not know the sender of a request, adds the sender with the URLs from the request's headers.
/// See [`Transport::add_remote`](super::Transport::add_remote).
fn add_remote(shared: &Arc<Shared>, from: Option<&str>, headers: &HeaderMap) {
    let (Some(id), Some(urls)) = (from.and_then(parse_hex), text(headers, &X_PEER_URLS)) else { return };
    if shared.peer(id).is_none() && !shared.handler.is_removed(id) {
        shared.add(id, urls.split(',').map(str::to_owned).collect(), false);
    }
}

/// Checks the versions and the cluster id in the headers. The error is the response with status 412 that etcd
/// sends.
fn checked(shared: &Shared, headers: &HeaderMap, remote: &str) -> Result<(), Box<Response<Answer>>> {
    shared.identity.check(headers).map_err(|error| {
        warn!(
            "local-member-id" = %shared.identity.member(),
            "local-member-cluster-id" = %hex(shared.identity.cluster_id),
            "remote-addr" = %remote,
            "remote-peer-server-name" = %text(headers, &X_SERVER_FROM).unwrap_or_default().escape_debug(),
            "remote-peer-server-version" = %text(headers, &X_SERVER_VERSION).unwrap_or_default().escape_debug(),
            "remote-peer-cluster-id" = %text(headers, &X_ETCD_CLUSTER_ID).unwrap_or_default().escape_debug(),
            %error, "rejected request from remote peer"
        );
        Box::new(Answer::refuse(StatusCode::PRECONDITION_FAILED, &error.to_string()))
    })
}

pub(super) fn only(allowed: Method, method: &Method) -> Result<(), Box<Response<Answer>>> {
    if *method == allowed {
        return Ok(());
    }
    let mut answer = Answer::refuse(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    let name = HeaderValue::from_str(allowed.as_str()).unwrap_or_else(|_| unreachable!("a method is a header value"));
    answer.headers_mut().insert(ALLOW, name);
    Err(Box::new(answer))
}

pub(super) fn with_cluster_id(shared: &Shared, mut answer: Response<Answer>) -> Response<Answer> {
    if answer.status() != StatusCode::METHOD_NOT_ALLOWED {
        answer.headers_mut().insert(X_ETCD_CLUSTER_ID, shared.identity.cluster());
    }
    answer
}

/// Why a body was not read to its end.
#[derive(Debug, thiserror::Error)]
pub(super) enum BodyError {
    #[error("{0}")]
    TooLarge(String),
    #[error("{0}")]
    Broken(String),
}

/// The limit for the total size of all request bodies that are being read, over all connections. Normally little of
/// it is used, because a peer sends raft messages by POST only while its streams are down.
pub(super) const ALL_BODIES_BYTES: usize = 256 << 20;

/// Reads a body to its end. Fails if the body has more than `limit` bytes, or if no data arrives for
/// `READ_TIMEOUT`.
pub(super) async fn collect(shared: &Shared, body: Incoming, limit: usize) -> Result<Bytes, BodyError> {
    collect_with(shared, body, limit, || ()).await
}

async fn collect_with(
    shared: &Shared,
    mut body: Incoming,
    limit: usize,
    mut on_part: impl FnMut(),
) -> Result<Bytes, BodyError> {
    if body.size_hint().lower() > limit as u64 {
        let said = body.size_hint().lower();
        return Err(BodyError::TooLarge(format!("{said} bytes are over the limit of {limit}")));
    }
    let mut bytes = BytesMut::new();
    let mut permit: Option<SemaphorePermit> = None;
    loop {
        let data = match timeout(READ_TIMEOUT, body.frame()).await {
            Err(_) => return Err(BodyError::Broken(format!("no data for {READ_TIMEOUT:?}"))),
            Ok(None) => return Ok(bytes.freeze()),
            Ok(Some(Err(error))) => return Err(BodyError::Broken(client::chain(&error))),
            Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
        };
        if bytes.len() + data.len() > limit {
            return Err(BodyError::TooLarge(format!("the body exceeds the limit of {limit} bytes")));
        }
        // The cast loses nothing, because a chunk is far smaller than 2^32 bytes.
        let more = shared.bodies.try_acquire_many(data.len() as u32);
        let more = more.map_err(|_| BodyError::TooLarge("too many large messages are being received".to_owned()))?;
        match &mut permit {
            Some(permit) => permit.merge(more),
            None => permit = Some(more),
        }
        bytes.extend_from_slice(&data);
        on_part();
    }
}

/// The body of a response: complete, or a stream.
pub(super) enum Answer {
    Full(Bytes),
    Stream(Box<StreamBody>),
    /// An error ends the body. Its reader must know by the content whether it is complete.
    Chunks(Chunks),
}

impl Answer {
    pub(super) fn ok(content_type: &'static str, body: Vec<u8>) -> Response<Answer> {
        let mut answer = Response::new(Answer::Full(body.into()));
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        answer
    }

    /// A text response, as Go's http.Error writes it.
    pub(super) fn say(status: StatusCode, reason: &str) -> Response<Answer> {
        let mut answer = Answer::ok("text/plain; charset=utf-8", format!("{reason}\n").into_bytes());
        *answer.status_mut() = status;
        answer.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        answer
    }

    /// Creates a text response like [`Answer::say`], and closes the connection after it.
    pub(super) fn refuse(status: StatusCode, reason: &str) -> Response<Answer> {
        let mut answer = Answer::say(status, reason);
        answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        answer
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match &mut *self {
            Answer::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Answer::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Answer::Stream(stream) => stream.poll_next(cx).map(|frame| frame.map(Ok)),
            Answer::Chunks(chunks) => chunks.poll_recv(cx).map(|chunk| Some(Ok(Frame::data(chunk?.ok()?)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Answer::Full(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Answer::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Answer::Stream(_) | Answer::Chunks(_) => SizeHint::default(),
        }
    }
}
