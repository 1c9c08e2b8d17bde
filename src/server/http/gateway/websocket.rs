//! Websockets of the gateway (RFC 6455), for clients that cannot send a request little by little, such as browsers.
//!
//! As in etcd, every path of the gateway accepts websockets, and a websocket carries one call. Each message from the
//! client is a part of the body that a POST would have. Each message to the client is one line of the response that
//! the POST would receive. So [`accept`] answers the handshake, and passes the call on to the gateway's routes as a
//! POST. When the response ends, the server closes the websocket.
//!
//! A websocket has the limits of other requests: it counts as an open stream, and its unread answers and unfinished
//! messages are charged to the account of its connection.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, SplitSink, SplitStream};
use futures_util::{FutureExt, SinkExt, Stream, StreamExt};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use lockstep_host::golang;
use prost::bytes::Buf;
use sha1::{Digest, Sha1};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, Sleep};
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::{CapacityError, ProtocolError};
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::super::{after, plain};
use crate::connection::limits::{self, Account};
use crate::connection::serve::Upgrading;

/// The text that a server appends to the client's key, to prove that it understands websockets.
const PROOF: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The cookie that may hold the client's token.
const TOKEN_COOKIE: &str = "token";
/// Longer messages to the client are sent in frames of this size, because the library keeps a buffer that is as large
/// as the largest frame.
const FRAME_BYTES: usize = 64 << 10;
/// Memory that each websocket occupies for received data, even if it is idle.
const READ_BYTES: usize = 4 << 10;
/// A message from the client must not pause for longer than this.
const STALL_LIMIT: Duration = Duration::from_secs(60);

type Socket = WebSocketStream<Charged>;

/// An extension of requests that came through a websocket.
#[derive(Clone, Copy)]
pub(crate) struct FromWebsocket;

/// Whether a request asks for a websocket.
pub(crate) fn is_handshake(headers: &HeaderMap) -> bool {
    has_token(headers, header::CONNECTION, "upgrade") && has_token(headers, header::UPGRADE, "websocket")
}

/// Answers the handshakes of websockets, and passes on all other requests. `max_message_bytes` is the largest message
/// that a client may send.
pub(crate) async fn accept(State(max_message_bytes): State<usize>, mut request: Request, next: Next) -> Response {
    if !is_handshake(request.headers()) {
        return next.run(request).await;
    }
    let proof = match proof(&request) {
        Ok(proof) => proof,
        Err(status) => return after(request, refusal(status)).await,
    };
    let extensions = request.extensions_mut();
    let upgrade = extensions.remove::<OnUpgrade>();
    let (Some(upgrade), Some(upgrading), Some(account)) =
        (upgrade, extensions.remove::<Upgrading>(), extensions.get::<Account>().cloned())
    else {
        // HTTP/1.0 has no upgrades.
        return after(request, refusal(StatusCode::BAD_REQUEST)).await;
    };
    let stream = match account.take_stream() {
        Ok(stream) => stream,
        Err(status) => return plain(StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", status.message())),
    };
    let mut response = StatusCode::SWITCHING_PROTOCOLS.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, proof);
    if protocol(request.headers()).is_some_and(|protocol| protocol.starts_with("Bearer")) {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    let call = Call { next, request: as_post(request.into_parts().0), stream };
    tokio::spawn(async move {
        // An error means that the client has disconnected before it received the response.
        if let Ok(upgraded) = upgrade.await {
            serve(TokioIo::new(upgraded), call, account, upgrading, max_message_bytes).await;
        }
    });
    response
}

fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|found| found.trim().eq_ignore_ascii_case(token))
}

/// Checks a handshake. Returns the value of `Sec-WebSocket-Accept`, or etcd's status for the error.
fn proof(request: &Request) -> Result<HeaderValue, StatusCode> {
    if request.method() != Method::GET {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let headers = request.headers();
    let key = headers.get(header::SEC_WEBSOCKET_KEY).map_or(&b""[..], HeaderValue::as_bytes);
    // The key is 16 bytes in base64.
    let is_key = key.len() == 24
        && key.ends_with(b"==")
        && key[..22].iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'/'));
    if !is_key || !has_token(headers, header::SEC_WEBSOCKET_VERSION, "13") {
        return Err(StatusCode::BAD_REQUEST);
    }
    let digest = Sha1::new().chain_update(key).chain_update(PROOF).finalize();
    HeaderValue::try_from(golang::base64(&digest)).map_err(|_| StatusCode::BAD_REQUEST)
}

fn refusal(status: StatusCode) -> Response {
    let mut response = plain(status, format!("{}\n", status.canonical_reason().unwrap_or_default()));
    response.headers_mut().insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    response
}

fn protocol(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok().filter(|protocol| !protocol.is_empty())
}

/// Turns a handshake into the head of the POST that calls the method. As in etcd, only these headers are passed on.
fn as_post(mut request: Parts) -> Parts {
    let mut headers = HeaderMap::new();
    for name in [header::ORIGIN, header::REFERER] {
        if let Some(value) = request.headers.get(&name) {
            headers.insert(name, value.clone());
        }
    }
    if let Some(value) = authorization(&request.headers) {
        headers.insert(header::AUTHORIZATION, value);
    }
    request.method = Method::POST;
    request.headers = headers;
    request.extensions.insert(FromWebsocket);
    request
}

/// The client's token. Scripts in a browser cannot set the header `Authorization` of a handshake. So etcd takes the
/// token from a cookie, or from the names of subprotocols: `Bearer, TOKEN`.
pub(super) fn authorization(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookies = headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let mut cookies = cookies.flat_map(|value| value.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
    let token = match cookies.find(|(name, _)| *name == TOKEN_COOKIE) {
        Some((_, token)) => token.trim_matches('"'),
        None => match protocol(headers)?.split_once("Bearer,") {
            Some((_, token)) => token.trim_matches(' '),
            // etcd regards the names of other subprotocols as an invalid token.
            None => return Some(HeaderValue::from_static("")),
        },
    };
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// The call that a websocket carries.
struct Call {
    /// The gateway's route.
    next: Next,
    request: Parts,
    stream: limits::Stream,
}

impl Call {
    /// Makes the call, and returns the body of its response.
    async fn answer(self, messages: mpsc::Receiver<Bytes>) -> impl Stream<Item = Result<Bytes, axum::Error>> + Send {
        // As in etcd, each message ends with a line break. So a number cannot continue in the next message.
        let lines = ReceiverStream::new(messages).flat_map(|text| stream::iter([text, Bytes::from_static(b"\n")]));
        let body = Body::from_stream(lines.map(Ok::<_, Infallible>));
        let response = self.next.run(Request::from_parts(self.request, body)).await;
        Body::new(self.stream.answer(response.into_body())).into_data_stream()
    }
}

/// Serves a websocket until the call ends, the client closes the websocket, or the server shuts down.
async fn serve(
    io: TokioIo<Upgraded>,
    call: Call,
    account: Account,
    mut upgrading: Upgrading,
    max_message_bytes: usize,
) {
    let options = upgrading.options;
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        .max_frame_size(Some(max_message_bytes))
        .max_message_size(Some(max_message_bytes));
    let unfinished = Arc::new(Unfinished { account, bytes: AtomicUsize::new(0) });
    let io = Charged { io, unfinished: unfinished.clone(), stalled: None };
    let socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await;
    let (mut sink, mut source) = socket.split();
    let (messages, received) = mpsc::channel(1);
    let silence = options.keepalive_interval.saturating_add(options.keepalive_timeout);
    let answers = call.answer(received).flatten_stream();
    let last = tokio::select! {
        _ = upgrading.shutdown() => closing(CloseCode::Away, "the server shuts down"),
        last = receive(&mut source, messages, &unfinished, silence) => last,
        last = send(&mut sink, answers, options.keepalive_interval, silence) => last,
    };
    let ending = async {
        if let Some(frame) = last {
            let _ = sink.send(Message::Close(Some(frame))).await;
        }
        let Ok(socket) = sink.reunite(source) else { return };
        let mut io = socket.into_inner().io;
        let _ = io.shutdown().await;
        // If the connection were closed while it has unread data, the kernel would reset it, and the client might
        // not receive the last messages.
        let _ = tokio::io::copy(&mut io, &mut tokio::io::sink()).await;
    };
    // When the time is over, the connection is closed, whatever the client does.
    let _ = tokio::time::timeout(options.drain, ending).await;
}

fn closing(code: CloseCode, reason: &'static str) -> Option<CloseFrame> {
    Some(CloseFrame { code, reason: reason.into() })
}

/// Passes the client's messages on, no faster than the call takes them. Returns when no more can follow, with the
/// frame that closes the websocket. Returns `None` if the client has closed it. `silence` is the time limit for the
/// next message or the answer to a ping.
async fn receive(
    source: &mut SplitStream<Socket>,
    messages: mpsc::Sender<Bytes>,
    unfinished: &Unfinished,
    silence: Duration,
) -> Option<CloseFrame> {
    loop {
        let message = match tokio::time::timeout(silence, source.next()).await {
            Ok(Some(Ok(message))) => message,
            Ok(Some(Err(error))) => return reason(&error),
            Ok(None) => return None,
            Err(_) => return closing(CloseCode::Policy, "no answer to a ping"),
        };
        let message = unfinished.complete(match message {
            Message::Text(text) => text.into(),
            Message::Binary(bytes) => bytes,
            // The library answers pings, and closes the websocket after a close frame.
            _ => Bytes::new(),
        });
        if !message.is_empty() {
            // An error means that the call takes no more messages. They are discarded, as in etcd.
            let _ = messages.send(message).await;
        }
    }
}

/// The frame that tells the client about an error, or `None` if the connection is broken.
fn reason(error: &Error) -> Option<CloseFrame> {
    match error {
        Error::Capacity(CapacityError::MessageTooLong { size, max_size }) => {
            let reason = format!("received message larger than max ({size} vs. {max_size})").into();
            Some(CloseFrame { code: CloseCode::Size, reason })
        }
        Error::Utf8(_) => closing(CloseCode::Invalid, "the text is not valid UTF-8"),
        Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => None,
        Error::Protocol(error) => Some(CloseFrame { code: CloseCode::Protocol, reason: error.to_string().into() }),
        Error::Io(error) if error.kind() == io::ErrorKind::TimedOut => {
            closing(CloseCode::Policy, "a message was not completed")
        }
        Error::Io(error) if error.kind() == io::ErrorKind::OutOfMemory => {
            closing(CloseCode::Again, "too much memory is in use for clients")
        }
        _ => None,
    }
}

/// Sends the lines of the response, and pings. Returns when the response has ended, with the frame that closes the
/// websocket. Returns `None` if the client accepts no data for the time `silence`.
async fn send(
    sink: &mut SplitSink<Socket, Message>,
    answers: impl Stream<Item = Result<Bytes, axum::Error>>,
    ping_interval: Duration,
    silence: Duration,
) -> Option<CloseFrame> {
    let mut answers = pin!(answers);
    let mut pings = tokio::time::interval_at(Instant::now() + ping_interval, ping_interval);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut lines = Lines::default();
    let mut last = None;
    while last.is_none() {
        tokio::select! {
            answer = answers.next() => match answer {
                Some(Ok(text)) => lines.add(text),
                Some(Err(_)) => return closing(CloseCode::Error, "the answer is incomplete"),
                None => {
                    lines.end();
                    last = closing(CloseCode::Normal, "");
                }
            },
            _ = pings.tick() => lines.frames.push(Message::Ping(Bytes::new())),
        }
        for frame in lines.frames.drain(..) {
            let Ok(Ok(())) = tokio::time::timeout(silence, sink.send(frame)).await else { return None };
        }
    }
    last
}

/// Makes a message of each line of a response. A long line is sent before its end is known.
#[derive(Default)]
struct Lines {
    /// Frames that can be sent.
    frames: Vec<Message>,
    /// The last part of the line that was begun. It is kept back, because only the last frame of a message is marked
    /// as such. It is empty between two lines.
    held: Bytes,
    /// Whether a frame of this line was made already.
    is_begun: bool,
}

impl Lines {
    fn add(&mut self, mut text: Bytes) {
        while let Some(length) = text.iter().position(|b| *b == b'\n') {
            self.hold(text.split_to(length));
            text.advance(1);
            self.end();
        }
        self.hold(text);
    }

    fn end(&mut self) {
        let last = std::mem::take(&mut self.held);
        self.cut(last, true);
        self.is_begun = false;
    }

    fn hold(&mut self, text: Bytes) {
        if !text.is_empty() {
            let before = std::mem::replace(&mut self.held, text);
            self.cut(before, false);
        }
    }

    /// Cuts a part of a line into frames.
    fn cut(&mut self, mut text: Bytes, is_last: bool) {
        while !text.is_empty() {
            let part = text.split_to(text.len().min(FRAME_BYTES));
            let kind = if self.is_begun { Data::Continue } else { Data::Text };
            self.is_begun = true;
            let is_final = is_last && text.is_empty();
            self.frames.push(Message::Frame(Frame::message(part, OpCode::Data(kind), is_final)));
        }
    }
}

/// Charges a client for the message that it has sent in part.
struct Unfinished {
    account: Account,
    bytes: AtomicUsize,
}

impl Unfinished {
    fn grow(&self, more: usize) -> io::Result<()> {
        if !self.account.receive(more) {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.bytes.fetch_add(more, Ordering::Relaxed);
        Ok(())
    }

    /// The message is complete. It stays charged until the returned value is dropped.
    fn complete(&self, message: Bytes) -> Bytes {
        let charge = self.bytes.swap(0, Ordering::Relaxed);
        Bytes::from_owner(Received { message, charge, account: self.account.clone() })
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.account.release(*self.bytes.get_mut());
    }
}

/// A message of a client that has not been processed yet.
struct Received {
    message: Bytes,
    charge: usize,
    account: Account,
}

impl AsRef<[u8]> for Received {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.account.release(self.charge);
    }
}

/// The connection of a websocket. It charges what it reads, and fails if the client stops in the middle of a message.
struct Charged {
    io: TokioIo<Upgraded>,
    unfinished: Arc<Unfinished>,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for Charged {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        if let Poll::Ready(read) = Pin::new(&mut this.io).poll_read(cx, buf) {
            this.stalled = None;
            return Poll::Ready(read.and_then(|()| this.unfinished.grow(buf.filled().len() - before)));
        }
        if this.unfinished.bytes.load(Ordering::Relaxed) == 0 {
            return Poll::Pending;
        }
        let stalled = this.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(STALL_LIMIT)));
        stalled.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncWrite for Charged {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(cx)
    }
}
