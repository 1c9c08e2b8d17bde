//! POST /raft/snapshot transfers a snapshot between members. As in etcd, one body contains the raft message that
//! announces the snapshot, followed by the snapshot's database. A peer that answers at [`WANTED_PATH`] gets the store
//! in Lockstep's own form instead.
//!
//! The sender and the receiver hold only a few chunks in memory at a time. Both give up after [`STALL_LIMIT`] without
//! progress. Otherwise a peer that hangs would delay the next snapshot. It would also let the log grow, because the
//! entries after the snapshot are kept during a transfer. A failed transfer is not repeated here: the failure is
//! reported to raft, which then sends a new snapshot.
//!
//! # The way of a snapshot
//!
//! 1. Raft needs a snapshot, and consensus asks apply for a view. Index, term and members are those of the view. The
//!    view is kept while a member needs it, and for one more election timeout. After a failed transfer the view is
//!    dropped, because a newer one may be readable. The pause before the next snapshot doubles from 1 to 32
//!    ticks.
//! 2. The transport asks `GET /lockstep/snapshot`, and POSTs the `MsgSnap` with the view in one of two forms:
//!    * A member that answers this request gets the rows as they are stored, in one pass (`src/core/mvcc/transfer/`).
//!      If the transfer breaks, the receiver keeps the rows for as long as its process runs. The next transfer sends
//!      only the rest, even if it comes from another leader.
//!    * An etcd gets an etcd database followed by its SHA-256. This takes two passes, the first of
//!      which computes the length. The message itself carries the members in the format of etcd's v2 store, from which
//!      etcd 3.5 and 3.6 restore them. With an etcd 3.5, the keys of the v2 API travel in the same place, in both
//!      directions.
//! 3. The receiver verifies the body, and builds a store from it under a temporary name. It compares the store's index
//!    and members with those in the message. Only then does consensus receive the message. One transfer runs at a time.
//! 4. If raft accepts the snapshot, the log durably records that it continues after the snapshot's index. Then the new
//!    store replaces the old one by a rename. Views of the old store stay readable, watchers catch up by revision, and
//!    the lease table gets the difference. Until then the member votes and accepts entries, but does not campaign.
//! 5. If raft does not need the snapshot, the file is removed.
//!
//! After a crash between the log record and the rename, the next boot finishes the rename; it removes any other
//! temporary store. A peer that accepts nothing for 30 s, or does not answer for five minutes, counts as failed, and
//! raft tries again.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming};
use lockstep_core::member::relay::Throttle;
use lockstep_core::mvcc::read::Revision;
use lockstep_host::net::http1::Connection;
use lockstep_host::net::peer_codec::decode_message;
use lockstep_proto::raftpb::Message;
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tracing::{info, warn};

use super::client::{RequestError, get_with, read_body, within};
use super::conn::{PeerUrl, connect, request};
use super::identity::hex;
use super::remote::Remote;
use super::{Handler, READ_TIMEOUT, Refusal, Shared, relayed_requests};

/// The database of a snapshot in chunks. An error ends the transfer.
pub type Chunks = mpsc::Receiver<io::Result<Bytes>>;
/// The future that [`Handler::snapshot`](super::Handler::snapshot) returns. The error says why the snapshot was not
/// accepted.
pub type Taking<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// The future that [`Handler::v2_store`](super::Handler::v2_store) returns. The error says why the snapshot cannot be
/// sent.
pub(crate) type V2StoreFuture<'a> = Pin<Box<dyn Future<Output = Result<Bytes, String>> + Send + 'a>>;

/// In which form a member takes its next snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Wanted {
    /// An etcd database.
    Database,
    /// A [transfer](lockstep_core::mvcc::transfer) with the rows from this revision on.
    Rows { main: i64, sub: i64 },
    /// None now, because another one is being received.
    Later,
}

pub(super) const PATH: &str = "/raft/snapshot";
pub(super) const WANTED_PATH: &str = "/lockstep/snapshot";
/// The maximum number of snapshots that wait to be sent to one peer. One is enough, because raft waits for the
/// result of a snapshot before it sends the next one.
pub(super) const QUEUE_MESSAGES: usize = 1;
/// A transfer is given up when it has made no progress for this long.
pub(super) const STALL_LIMIT: Duration = Duration::from_secs(30);
/// Time limit for the response once the whole snapshot is sent. Before the receiver responds, it converts the
/// database into a store, which takes a while.
const ANSWER_LIMIT: Duration = Duration::from_secs(300);
const CHUNKS: usize = 8;

pub(super) fn start(shared: &Arc<Shared>, peer: &Arc<Remote>, mut queued: mpsc::Receiver<Message>) -> AbortHandle {
    let runtime = shared.runtime.clone();
    let (shared, peer) = (shared.clone(), peer.clone());
    let run = async move {
        while let Some(message) = queued.recv().await {
            let index = index_of(&message);
            let local = shared.identity.member();
            info!("local-member-id" = %local, "remote-peer-id" = %peer.hex(), index, "sending database snapshot");
            let transfer = peer.sends.begin();
            let sent = send(&shared, &peer, message).await;
            transfer.end(sent.is_ok());
            match &sent {
                Ok(bytes) => {
                    peer.counters.sent_bytes.fetch_add(*bytes, Ordering::Relaxed);
                    info!("remote-peer-id" = %peer.hex(), index, bytes, "sent database snapshot");
                }
                Err(error) => {
                    peer.counters.sent_failures.fetch_add(1, Ordering::Relaxed);
                    warn!("remote-peer-id" = %peer.hex(), index, %error, "failed to send database snapshot");
                    if matches!(error, RequestError::Removed) {
                        shared.handler.removed_from_cluster(peer.id());
                    }
                    shared.handler.unreachable(peer.id());
                }
            }
            shared.handler.snapshot_status(peer.id(), sent.is_ok());
        }
    };
    runtime.spawn(run).abort_handle()
}

fn index_of(message: &Message) -> u64 {
    message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref()).map_or(0, |meta| meta.index())
}

/// Sends a snapshot, and returns the number of bytes sent.
async fn send(shared: &Shared, peer: &Remote, mut message: Message) -> Result<u64, RequestError> {
    let index = index_of(&message);
    let failed = |why: String| RequestError::Dial(io::Error::other(why));
    let via = shared.relay().and_then(|relay| relay.via(peer.id()));
    let via = via.and_then(|via| shared.peer(via));
    let path = |path: &str| if via.is_some() { relayed_requests::path(peer.id(), path) } else { path.to_owned() };
    let urls = &via.as_deref().unwrap_or(peer).urls;
    let url = urls.pick().ok_or(RequestError::NoUrl)?;
    let chunks = match ask(shared, &url, &path(WANTED_PATH)).await.inspect_err(|_| urls.unreachable(&url))? {
        Wanted::Later => return Err(failed("the peer is still receiving another snapshot".to_owned())),
        Wanted::Rows { main, sub } => {
            if main > 0 {
                info!("remote-peer-id" = %peer.hex(), index, "from-revision" = main, "resuming database snapshot");
            }
            shared.handler.open_transfer(index, Revision { main, sub })
        }
        Wanted::Database => {
            let v2_store = shared.handler.v2_store(peer.id(), index).await.map_err(failed)?;
            if let Some(snapshot) = &mut message.snapshot {
                snapshot.data = (!v2_store.is_empty()).then_some(v2_store);
            }
            shared.handler.open_snapshot(index)
        }
    };
    let mut chunks = chunks.ok_or_else(|| failed("the snapshot is no longer kept".to_owned()))?;
    if via.is_some() {
        let (sender, throttled) = mpsc::channel(1);
        tokio::spawn(throttle(shared.handler.clone(), std::mem::replace(&mut chunks, throttled), sender));
    }
    // Producing the first chunk takes long for a large store, because the whole store is scanned first. So the
    // connection is opened only when the first chunk exists. Otherwise the peer might time out while it waits for
    // data. If a compaction has already removed something that the snapshot needs, `recv` returns an error here,
    // and no connection is opened.
    let first = chunks.recv().await.transpose().map_err(RequestError::Dial)?;
    let sent = async {
        let mut connection = Connection::new(connect(&shared.dialer, &url, STALL_LIMIT).await?).await?;

        let message = message.encode_to_vec();
        let mut head = BytesMut::with_capacity(8 + message.len());
        head.extend_from_slice(&(message.len() as u64).to_be_bytes());
        head.extend_from_slice(&message);
        let (progress, mut moved) = watch::channel(0);
        let begin = [Some(head.freeze()), first].into_iter().flatten().collect();
        let mut headers = shared.headers_for(peer.id());
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        let body = ChunksBody { begin, chunks, progress };
        let request = request(Method::POST, url.host(), &path(PATH), headers, body);

        let mut answer = std::pin::pin!(connection.send(request));
        loop {
            tokio::select! {
                // A response that arrives before the whole snapshot is sent is a refusal.
                early = &mut answer => {
                    let bytes = *moved.borrow();
                    return judge(early?, bytes).await;
                }
                // A chunk can take long on a slow link. The connection itself notices if no bytes move.
                more = timeout(ANSWER_LIMIT, moved.changed()) => match more {
                    Ok(Ok(())) => {}
                    // `ChunksBody` has been dropped, which means that the whole snapshot is sent.
                    Ok(Err(_)) => break,
                    Err(_) => return Err(RequestError::TimedOut("the peer to take more of the snapshot")),
                },
            }
        }
        let limit = |_| RequestError::TimedOut("the answer to a snapshot");
        let response = timeout(ANSWER_LIMIT, answer).await.map_err(limit)??;
        let bytes = *moved.borrow();
        judge(response, bytes).await
    };
    sent.await.inspect_err(|_| urls.unreachable(&url))
}

/// Passes chunks on as a [`Throttle`] allows, until either end is closed.
async fn throttle(handler: Arc<dyn Handler>, mut chunks: Chunks, out: mpsc::Sender<io::Result<Bytes>>) -> Option<()> {
    let mut throttle = Throttle::default();
    let mut allowed = 0;
    loop {
        let mut chunk = match chunks.recv().await? {
            Ok(chunk) => chunk,
            failure => return out.send(failure).await.ok(),
        };
        while !chunk.is_empty() {
            if allowed == 0 {
                if let Some(round) = handler.quorum_round() {
                    let began = Instant::now();
                    round.await;
                    let rest_ms = throttle.rest_ms(began.elapsed().as_millis() as u64);
                    tokio::time::sleep(Duration::from_millis(rest_ms)).await;
                }
                allowed = throttle.burst_bytes() as usize;
            }
            let part = chunk.split_to(allowed.min(chunk.len()));
            allowed -= part.len();
            out.send(Ok(part)).await.ok()?;
        }
    }
}

/// An etcd, an older release, or a proxy before the peer port does not know the question.
async fn ask(shared: &Shared, url: &PeerUrl, path: &str) -> Result<Wanted, RequestError> {
    match get_with(&shared.dialer, url, path, shared.identity.headers(), READ_TIMEOUT).await {
        Ok((_, body)) => Ok(serde_json::from_slice(&body).unwrap_or(Wanted::Database)),
        Err(RequestError::Refused { .. }) if path == WANTED_PATH => Ok(Wanted::Database),
        Err(error) => Err(error),
    }
}

async fn judge(response: Response<Incoming>, bytes: u64) -> Result<u64, RequestError> {
    let status = response.status();
    let text = within(READ_TIMEOUT, "the rest of the answer", read_body(response)).await?;
    if status == StatusCode::NO_CONTENT { Ok(bytes) } else { Err(RequestError::refused(status, &text)) }
}

/// The body of the request: the buffers in `begin`, then the chunks of the database as they are produced.
/// `progress` counts the bytes that were passed to hyper.
struct ChunksBody {
    begin: VecDeque<Bytes>,
    chunks: Chunks,
    progress: watch::Sender<u64>,
}

impl Body for ChunksBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let chunk = match self.begin.pop_front() {
            Some(chunk) => chunk,
            None => match ready!(self.chunks.poll_recv(cx)) {
                Some(Ok(chunk)) => chunk,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            },
        };
        self.progress.send_modify(|bytes| *bytes += chunk.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }
}

/// Why a message was rejected: status and text for the peer, and the cause for this member's log.
pub(super) type Failure = (StatusCode, &'static str, String);

/// Receives a snapshot from the body of a request whose headers were checked.
pub(super) async fn receive(shared: &Shared, body: Incoming) -> Result<(), Failure> {
    let broken = |cause: String| (StatusCode::BAD_REQUEST, "error reading raft message", cause);
    let mut body = BodyReader { body, rest: Bytes::new() };
    let length = body.take(8).await.map_err(broken)?.get_u64();
    let length = usize::try_from(length).ok().filter(|length| *length <= shared.max_message_bytes);
    let length = length.ok_or_else(|| broken("the message is over the limit".to_owned()))?;
    let message = body.take(length).await.map_err(broken)?;
    let message = decode_message(message, shared.max_message_bytes)
        .map_err(|e| (StatusCode::BAD_REQUEST, "error unmarshalling raft message", e.to_string()))?;
    let from = format!("a {} from {}", message.r#type().as_str_name(), hex(message.from()));
    let (status, reason) = match shared.check(&message) {
        Err(Refusal::Snapshot) => (StatusCode::OK, ""),
        Err(Refusal::Removed) => (StatusCode::FORBIDDEN, "cannot process message from removed member"),
        Err(Refusal::NotForUs) => (StatusCode::FORBIDDEN, "cannot process message to mismatch member"),
        Err(Refusal::Unknown) => (StatusCode::NOT_FOUND, "error sender not found"),
        Ok(()) | Err(_) => (StatusCode::BAD_REQUEST, "wrong raft message type"),
    };
    if status != StatusCode::OK {
        return Err((status, reason, from));
    }
    if shared.is_paused() {
        return Err((StatusCode::SERVICE_UNAVAILABLE, "paused", from));
    }
    let peer = shared.peer(message.from());
    let index = index_of(&message);
    let local = shared.identity.member();
    info!("local-member-id" = %local, "remote-snapshot-sender-id" = %hex(message.from()), index, "receiving snapshot");
    let transfer = peer.as_ref().map(|peer| peer.receives.begin());
    let (chunks, taken) = mpsc::channel(CHUNKS);
    let (bytes, took) = tokio::join!(body.forward(chunks), shared.handler.snapshot(message, taken));
    if let Some(peer) = &peer {
        peer.counters.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
    if let Some(transfer) = transfer {
        transfer.end(took.is_ok());
    }
    took.map_err(|cause| {
        if let Some(peer) = &peer {
            peer.counters.received_failures.fetch_add(1, Ordering::Relaxed);
        }
        (StatusCode::INTERNAL_SERVER_ERROR, "error processing snapshot", cause)
    })
}

/// A body that is read in parts.
struct BodyReader {
    body: Incoming,
    rest: Bytes,
}

impl BodyReader {
    /// Reads the next chunk; `None` at the end of the body. Fails if no data arrives for `STALL_LIMIT`.
    async fn chunk(&mut self) -> Result<Option<Bytes>, String> {
        if !self.rest.is_empty() {
            return Ok(Some(std::mem::take(&mut self.rest)));
        }
        loop {
            let frame = timeout(STALL_LIMIT, self.body.frame()).await;
            match frame.map_err(|_| format!("no data for {} s", STALL_LIMIT.as_secs()))? {
                None => return Ok(None),
                Some(Err(error)) => return Err(super::client::chain(&error)),
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data()
                        && !data.is_empty()
                    {
                        return Ok(Some(data));
                    }
                }
            }
        }
    }

    async fn take(&mut self, count: usize) -> Result<Bytes, String> {
        let mut taken = BytesMut::new();
        while taken.len() < count {
            let mut chunk = self.chunk().await?.ok_or("the body ends too early")?;
            taken.extend_from_slice(&chunk.split_to(chunk.len().min(count - taken.len())));
            self.rest = chunk;
        }
        Ok(taken.freeze())
    }

    /// Passes the rest of the body to `chunks`, as fast as the receiver accepts chunks. Returns the number of
    /// bytes.
    async fn forward(mut self, chunks: mpsc::Sender<io::Result<Bytes>>) -> u64 {
        let mut bytes = 0;
        loop {
            let chunk = match self.chunk().await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return bytes,
                Err(cause) => {
                    let _ = chunks.send(Err(io::Error::other(cause))).await;
                    return bytes;
                }
            };
            bytes += chunk.len() as u64;
            if chunks.send(Ok(chunk)).await.is_err() {
                return bytes;
            }
        }
    }
}
