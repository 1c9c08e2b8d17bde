//! Limits on the memory that clients can occupy with open streams, headers, unfinished messages, unread responses
//! and watches. `docs/reference/limits.md` lists the limits.
//!
//! Each of these resources has a limit for one connection, and a limit for all connections together. When the total
//! limit is reached, each connection may still use its fair share. So a client that uses much does not lock out
//! clients that use little. This module does not depend on HTTP/2: the server passes each request to
//! [`Account::serve`], whatever its protocol.
//!
//! # What counts
//!
//! * A request counts as open until its client has read the response.
//! * A response with a single key counts only if its connection has more than 64 open requests.
//! * A header counts three times its length, because of the buffers that it occupies.
//! * A watch counts with its keys and its places in the indexes. Existing watches continue when the limit is reached.
//! * A call of `Lock`, `Campaign` or `Observe` counts among the watches, until it has left its queue.
//! * Each answered request lowers the count of canceled requests by one.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderMap, Request, Response, StatusCode};
use axum::response::IntoResponse;
use futures_util::future::Either;
use hyper::body::{Frame, SizeHint};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::Flow;
use lockstep_core::member::watch;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, Sleep, timeout};
use tonic::Status;
use tower::BoxError;

use super::app::App;
use super::kind::{Kind, has_grpc_type};
pub use super::totals::Limits;
use crate::pool::turns::Turns;
use crate::wire::date;

/// The maximum number of open streams of one connection, if `--max-concurrent-streams` is not set.
pub(crate) const CONNECTION_STREAMS: u32 = 20_000;

/// The limit of received bytes for one connection. It is enough for the largest request that the log accepts, and for
/// the request's headers.
const CONNECTION_RECEIVED_BYTES: usize = 96 << 20;
/// Kubernetes has at most 200 writes in flight by default, of at most 1.5 MiB each.
const CONNECTION_PENDING_BYTES: usize = 512 << 20;
const CONNECTION_UNREAD_BYTES: usize = 64 << 20;
/// The rows of long answers that are read before the client takes them.
const CONNECTION_BUFFERED_BYTES: u64 = 64 << 20;
const CONNECTION_QUEUED_BYTES: usize = 64 << 20;
const CONNECTION_WATCHED_BYTES: usize = 256 << 20;
/// The answers of unknown size that one connection has in the making.
const CONNECTION_UNSIZED_ANSWERS: usize = 16;

/// Headers of up to this size are not charged. They need no limit, because the stream itself occupies more memory.
const FREE_BYTES: usize = 4 << 10;
/// Bytes of overhead of each header, and of each chunk of a response.
const ITEM_BYTES: usize = 128;
/// How many bytes of memory each byte of a header occupies. It is more than one, because the header keeps the buffer
/// alive into which it was read.
const HEADER_FACTOR: usize = 3;
/// The interval at which a waiting response checks whether its client has read enough.
const PAUSE: Duration = Duration::from_millis(100);

/// How much one connection holds of each resource. Each request carries the account of its connection as an
/// extension.
#[derive(Clone)]
pub struct Account(Arc<Usage>);

struct Usage {
    number: u64,
    limits: Arc<Limits>,
    /// The client's address, for the log.
    remote: String,
    is_encrypted: bool,
    /// The name in the client's certificate, if it is that of a user.
    user: Option<Arc<str>>,
    /// The name in the client's certificate, else the connection.
    flow: Flow,
    /// The length of `remote` without the port.
    address_bytes: usize,
    max_streams: usize,
    streams: AtomicUsize,
    received: AtomicUsize,
    pending: AtomicUsize,
    unread: AtomicUsize,
    queued: AtomicUsize,
    watched: AtomicUsize,
    buffered: Turns,
    unsized_answers: Semaphore,
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.limits.disconnect();
    }
}

impl Account {
    /// Opens the account of a new connection. `max_streams` is the number of open streams that HTTP/2 allows
    /// the client. Connections with the same `name` in their certificates take turns as one caller.
    pub(crate) fn new(
        limits: Arc<Limits>,
        remote: String,
        max_streams: u32,
        is_encrypted: bool,
        user: Option<Arc<str>>,
        name: &str,
    ) -> Account {
        let number = limits.connect();
        let zero = || AtomicUsize::new(0);
        let max_streams = max_streams as usize;
        Account(Arc::new(Usage {
            limits,
            number,
            flow: if name.is_empty() { Flow::numbered(number) } else { Flow::named(b'c', name) },
            address_bytes: remote.rfind(':').unwrap_or(remote.len()),
            remote,
            is_encrypted,
            user,
            max_streams,
            streams: zero(),
            received: zero(),
            pending: zero(),
            unread: zero(),
            queued: zero(),
            watched: zero(),
            buffered: Turns::new(CONNECTION_BUFFERED_BYTES),
            unsized_answers: Semaphore::new(CONNECTION_UNSIZED_ANSWERS),
        }))
    }

    /// Whether the connection uses TLS.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.0.is_encrypted
    }

    /// The user whom the client's certificate names.
    pub(crate) fn user(&self) -> Option<&Arc<str>> {
        self.0.user.as_ref()
    }

    pub fn remote(&self) -> &str {
        &self.0.remote
    }

    /// [`Account::remote`] without the port, which differs between the connections of a client.
    pub(crate) fn address(&self) -> &str {
        &self.0.remote[..self.0.address_bytes]
    }

    pub(crate) fn flow(&self) -> Flow {
        self.0.flow
    }

    /// The memory for the chunks of long answers. Several cores can read them faster than one connection sends them.
    pub(crate) fn buffered(&self) -> Turns {
        self.0.buffered.clone()
    }

    /// Answers a request with `app`, or refuses it if a limit is reached.
    pub fn serve<B>(&self, app: &App, request: Request<B>) -> impl Future<Output = Response<Answer>> + Send + use<B>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let stream = match self.open_stream(&request) {
            Ok(stream) => stream,
            Err(refusal) => {
                let refused = dated(*refusal).map(Answer::unlimited);
                return Either::Left(std::future::ready(refused));
            }
        };
        let mut request = request;
        request.extensions_mut().insert(self.clone());
        let answering = app.answer(request);
        Either::Right(async move {
            // A request waits here while its client has too many unread responses. `app` does not begin with the
            // request until `answering` is polled.
            if !stream.of.is_drained() {
                Box::pin(stream.of.wait_until_drained()).await;
            }
            let mut response = dated(answering.await).map(|body| stream.answer(body));
            // At once: the connection may have many more requests to answer before it asks for the body.
            poll_fn(|cx| {
                response.body_mut().begin(cx);
                Poll::Ready(())
            })
            .await;
            response
        })
    }

    /// Counts one more open stream. Returns the error for the client if there are too many.
    pub fn take_stream(&self) -> Result<Stream, Status> {
        let Usage { max_streams, streams, .. } = &*self.0;
        // The limit is twice `max_streams`, because a cancelled stream is counted here for a moment after HTTP/2
        // has closed it. The limit is at least `CONNECTION_STREAMS`, because `max_streams` does not apply to
        // HTTP/1.
        let most = max_streams.saturating_mul(2).max(CONNECTION_STREAMS as usize);
        if !self.0.limits.streams.take(streams, most, 1) {
            self.0.limits.warn_rarely("too many requests and watches are open at a time; new ones are refused");
            return Err(Status::unavailable("etcdserver: too many streams are open"));
        }
        Ok(Stream { of: self.clone(), header_bytes: 0 })
    }

    /// Charges a short answer that has to wait for its client, and its stream, until the answer is dropped. Its call
    /// has ended, and given back its own [`Stream`]. The charge is never refused, because the answer exists already.
    pub(super) fn hold(&self, message: Bytes) -> Bytes {
        self.0.limits.streams.add(&self.0.streams, 1);
        let stream = Stream { of: self.clone(), header_bytes: 0 };
        Bytes::from_owner(Held { unread: Unread::new(message, self), _stream: stream })
    }

    fn open_stream<B>(&self, request: &Request<B>) -> Result<Stream, Box<Response<Body>>> {
        let Usage { max_streams, streams, .. } = &*self.0;
        let mut stream = self.take_stream().map_err(|status| refusal(request, status))?;
        if *max_streams > 1 && streams.load(Ordering::Relaxed) == *max_streams {
            self.0
                .limits
                .warn_rarely("a connection has as many streams as --max-concurrent-streams allows; its client waits");
        }
        let header_bytes = HEADER_FACTOR * (size(request.headers()) + request.uri().path().len());
        if header_bytes > FREE_BYTES {
            if !self.receive(header_bytes) {
                return Err(refusal(request, exhausted()));
            }
            stream.header_bytes = header_bytes;
        }
        Ok(stream)
    }

    /// Charges bytes that a client has sent and that cannot be processed yet. Returns `false` if they exceed a
    /// limit. This method does not wait until memory is released, because that would also block other requests on
    /// the same connection.
    pub fn receive(&self, bytes: usize) -> bool {
        self.0.limits.received.take(&self.0.received, CONNECTION_RECEIVED_BYTES, bytes)
    }

    pub fn release(&self, bytes: usize) {
        self.0.limits.received.release(&self.0.received, bytes);
    }

    /// Charges a complete request until the result is dropped. `None` if it exceeds a limit.
    pub(crate) fn hold_request(&self, bytes: usize) -> Option<RequestMemory> {
        let fits = self.0.limits.pending.take(&self.0.pending, CONNECTION_PENDING_BYTES, bytes);
        fits.then(|| RequestMemory { bytes, of: self.clone() })
    }

    /// Charges the memory of a watch. Returns `false` if it exceeds a limit.
    pub fn watch(&self, bytes: usize) -> bool {
        self.0.limits.watched.take(&self.0.watched, CONNECTION_WATCHED_BYTES, bytes)
    }

    pub(crate) fn unwatch(&self, bytes: usize) {
        self.0.limits.watched.release(&self.0.watched, bytes);
    }

    /// Like [`Account::watch`], until the result is dropped.
    pub fn hold_watch(&self, bytes: usize) -> Option<WatchMemory> {
        self.watch(bytes).then(|| WatchMemory { bytes, of: self.clone() })
    }

    /// The same for a call that may outlive its connection. It has no guaranteed amount, because a client that connects
    /// again and again would get that each time.
    pub(crate) fn hold_call(&self, bytes: usize) -> Option<WatchMemory> {
        self.hold_watch(bytes).filter(|_| !self.0.limits.watched.is_exhausted())
    }

    /// Waits until the client has read so much of its responses that the next one may be produced.
    pub(crate) async fn wait_until_drained(&self) {
        while !self.is_drained() {
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits like [`Account::wait_until_drained`], and then charges an answer that is still to be produced.
    pub(crate) async fn expect(&self, bytes: usize) -> Expected {
        if !self.is_drained() {
            Box::pin(self.wait_until_drained()).await;
        }
        self.0.limits.unread.add(&self.0.unread, bytes);
        Expected { bytes, of: self.clone() }
    }

    /// Waits for the turn to make an answer that may be long, and is charged only when it exists. Otherwise thousands
    /// would begin before the first is charged. `limit` applies while the client reads, but other answers take long.
    pub(crate) async fn unsized_answer(&self, limit: Duration) -> Result<SemaphorePermit<'_>, Status> {
        loop {
            self.wait_until_drained().await;
            let turn = timeout(limit, self.0.unsized_answers.acquire()).await;
            let turn = turn.ok().and_then(Result::ok).ok_or(EtcdError::Timeout)?;
            if self.is_drained() {
                return Ok(turn);
            }
        }
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.may_answer(1)
    }

    fn may_answer(&self, times: usize) -> bool {
        let own = self.0.unread.load(Ordering::Relaxed);
        self.0.limits.unread.allows(own / times, CONNECTION_UNREAD_BYTES, self.0.limits.unread.held() / times)
    }

    /// Whether this connection has many open requests. If so, even a response with a single key needs a permit from
    /// the memory budget in `api/budget.rs`.
    pub(crate) fn is_crowded(&self) -> bool {
        const FEW_STREAMS: usize = 64;
        self.0.streams.load(Ordering::Relaxed) > FEW_STREAMS
    }
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Account({})", self.0.remote)
    }
}

impl watch::Account for Account {
    fn number(&self) -> u64 {
        self.0.number
    }

    fn has_room(&self, times: usize) -> bool {
        let (own, pool) = (self.0.queued.load(Ordering::Relaxed), &self.0.limits.queued);
        pool.allows(own / times, CONNECTION_QUEUED_BYTES, pool.held() / times)
    }

    fn add(&self, bytes: usize) {
        self.0.limits.queued.add(&self.0.queued, bytes);
    }

    fn release(&self, bytes: usize) {
        self.0.limits.queued.release(&self.0.queued, bytes);
    }

    fn watch(&self, bytes: usize) -> bool {
        Account::watch(self, bytes)
    }

    fn unwatch(&self, bytes: usize) {
        Account::unwatch(self, bytes);
    }
}

/// The charge for a request that waits for its answer.
pub(crate) struct RequestMemory {
    bytes: usize,
    of: Account,
}

impl Drop for RequestMemory {
    fn drop(&mut self) {
        self.of.0.limits.pending.release(&self.of.0.pending, self.bytes);
    }
}

/// Memory that counts among the watches of a connection, until this value is dropped.
#[derive(Debug)]
pub struct WatchMemory {
    bytes: usize,
    of: Account,
}

impl Drop for WatchMemory {
    fn drop(&mut self) {
        self.of.unwatch(self.bytes);
    }
}

/// An open stream, charged to an account. Dropping this value releases the charge, and the charge for the stream's
/// headers.
pub struct Stream {
    of: Account,
    header_bytes: usize,
}

impl Stream {
    /// Charges the body of a response to this stream, and produces it no faster than the client reads.
    pub fn answer(self, body: Body) -> Answer {
        Answer { stream: Some(self), ..Answer::unlimited(body) }
    }

    /// The same for a body whose data went through [`Stream::charge`].
    pub(crate) fn answer_charged(self, body: Body) -> Answer {
        Answer { is_charged: true, ..self.answer(body) }
    }

    /// Charges data of the response until it is dropped. The charge is never refused, because the data exists already.
    pub fn charge(&self, data: Bytes) -> Bytes {
        Bytes::from_owner(Unread::new(data, &self.of))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.of.0.limits.streams.release(&self.of.0.streams, 1);
        if self.header_bytes > 0 {
            self.of.release(self.header_bytes);
        }
    }
}

/// The body of a response, produced no faster than the client reads.
pub struct Answer {
    body: Body,
    /// What the body has said already: its first chunk, or its end.
    first: Option<Option<Result<Frame<Bytes>, axum::Error>>>,
    stream: Option<Stream>,
    is_charged: bool,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Answer {
    /// A body that is charged to nobody, such as that of a refusal.
    pub(crate) fn unlimited(body: Body) -> Answer {
        Answer { body, first: None, stream: None, is_charged: false, pause: None }
    }

    /// Produces and charges the first chunk, if it exists already. Until then, a response with one large value occupies
    /// memory that nobody counts.
    fn begin(&mut self, cx: &mut Context<'_>) {
        // An error of gRPC is only a head. The client would not understand one with an empty body.
        if self.is_end_stream() {
            return;
        }
        if let Poll::Ready(first) = Pin::new(&mut *self).poll_frame(cx) {
            self.first = Some(first);
        }
    }

    /// Waits until the next chunk of the response may be produced. The limits are twice as high as for beginning a
    /// new response. So while new responses have to wait, those that have begun can still finish.
    fn poll_budget(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.stream.as_ref().is_some_and(|stream| !stream.of.may_answer(2)) {
            let pause = self.pause.get_or_insert_with(|| Box::pin(tokio::time::sleep(PAUSE)));
            ready!(pause.as_mut().poll(cx));
            pause.as_mut().reset(Instant::now() + PAUSE);
        }
        self.pause = None;
        Poll::Ready(())
    }

    fn charge(&self, data: Bytes) -> Bytes {
        let is_charged = self.is_charged || data.is_empty();
        match self.stream.as_ref().filter(|_| !is_charged) {
            // `poll_budget` checks the limits before the next chunk is produced.
            Some(stream) => stream.charge(data),
            None => data,
        }
    }
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if let Some(first) = this.first.take() {
            return Poll::Ready(first);
        }
        ready!(this.poll_budget(cx));
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(|data| this.charge(data)))))
    }

    fn is_end_stream(&self) -> bool {
        match &self.first {
            Some(first) => first.is_none(),
            None => self.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let mut hint = self.body.size_hint();
        if let Some(Some(Ok(first))) = &self.first {
            let bytes = first.data_ref().map_or(0, Bytes::len) as u64;
            if let Some(upper) = hint.upper() {
                hint.set_upper(upper + bytes);
            }
            hint.set_lower(hint.lower() + bytes);
        }
        hint
    }
}

/// A chunk of a response. It is charged until it is dropped, which happens after it was written to the socket.
struct Unread {
    data: Bytes,
    charge: usize,
    of: Account,
}

impl Unread {
    fn new(data: Bytes, of: &Account) -> Unread {
        let charge = data.len() + ITEM_BYTES;
        of.0.limits.unread.add(&of.0.unread, charge);
        Unread { data, charge, of: of.clone() }
    }
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.of.0.limits.unread.release(&self.of.0.unread, self.charge);
    }
}

/// The charge for an answer that does not exist yet.
pub(crate) struct Expected {
    bytes: usize,
    of: Account,
}

impl fmt::Debug for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Expected({})", self.bytes)
    }
}

impl Drop for Expected {
    fn drop(&mut self) {
        self.of.0.limits.unread.release(&self.of.0.unread, self.bytes);
    }
}

/// A whole response, which keeps its stream counted.
struct Held {
    unread: Unread,
    _stream: Stream,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.unread.data
    }
}

fn size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + ITEM_BYTES).sum()
}

fn refusal<B>(request: &Request<B>, status: Status) -> Box<Response<Body>> {
    Box::new(match Kind::of(request) {
        Kind::Call => status.into_http(),
        Kind::Page => (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", status.message())).into_response(),
    })
}

/// Adds a `Date` header to the response, unless it is a gRPC response. etcd does the same.
fn dated(mut response: Response<Body>) -> Response<Body> {
    if !has_grpc_type(response.headers()) {
        date::add(response.headers_mut());
    }
    response
}

/// The error for a request that needs more memory than it can get.
pub(crate) fn exhausted() -> Status {
    Status::resource_exhausted(EtcdError::TooManyRequests.message())
}
