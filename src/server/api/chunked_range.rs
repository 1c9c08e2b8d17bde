//! Answers to `Range` that are too long to be held in memory: they are read from the view in chunks, as fast as the
//! client takes them.
//!
//! A unary gRPC answer is a single message that begins with its length. So every row must be read before the first
//! byte is sent. The encoded rows stay in memory as far as the memory budget allows. Of the other rows, only the
//! revisions and the total length stay in memory; these rows are read a second time once the client has taken all
//! rows before them. So a client that does not read its answer occupies only the memory of its permits and of one
//! more chunk, however long the answer is. [`range::select`] decides which rows are in the answer.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::HeaderMap;
use http_body::Frame;
use lockstep_core::member::apply::range::{self, Selection};
use lockstep_core::member::fair::Flow;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error, Revision};
use lockstep_proto::etcdserverpb as pb;
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use tonic::Status;

use super::budget::{Budget, Permit};
use super::held_view::HeldView;
use super::store_status;
use crate::node::Node;
use crate::pool::blocking::{BlockingJob, Share, run_in_turn};

/// A chunk ends with the row that reaches this size. A client that does not read its answer occupies the memory of
/// one chunk, in addition to its permits.
const CHUNK_BYTES: usize = 256 << 10;
/// Once the buffered chunks of one answer have this total size, its other chunks are not buffered.
const KEPT_BYTES: usize = 64 << 20;
/// The maximum length of a message in grpc-go.
const MESSAGE_LIMIT_BYTES: u64 = i32::MAX as u64;
/// The protobuf tag of `kvs`, which is field 2 of `RangeResponse`.
const KVS_TAG: u8 = 0x12;

/// The rows of an answer that are still to be read: those in `revisions` from the position `at` on.
struct Rest {
    view: HeldView,
    flow: Flow,
    request: Arc<pb::RangeRequest>,
    revisions: Vec<Revision>,
    at: usize,
    /// The permit for the memory of `revisions`.
    _permit: Permit,
}

impl Rest {
    /// Reads the next rows, and encodes them as the answer's `kvs`. The result is empty when no rows are left.
    fn chunk(&mut self) -> Result<Bytes, Error> {
        let view = self.view.get();
        let mut chunk = BytesMut::new();
        let rows = &self.revisions[self.at..];
        range::each_selected(&view, &self.request, rows, |_, row| {
            if chunk.capacity() == 0 {
                chunk.reserve(rows.len().saturating_mul(row.len() + 8).min(CHUNK_BYTES) + row.len() + 8);
            }
            chunk.put_u8(KVS_TAG);
            encode_varint(row.len() as u64, &mut chunk);
            chunk.put_slice(row);
            self.at += 1;
            Ok(chunk.len() < CHUNK_BYTES)
        })?;
        Ok(chunk.freeze())
    }

    /// The encoded length of the remaining rows.
    fn len(&mut self) -> Result<u64, Error> {
        let view = self.view.get();
        let mut sum = 0;
        range::each_selected(&view, &self.request, &self.revisions[self.at..], |_, row| {
            sum += 1 + (encoded_len_varint(row.len() as u64) + row.len()) as u64;
            Ok(true)
        })?;
        Ok(sum)
    }
}

/// The body of an answer. It replaces the body that tonic would make from a complete message.
pub(super) struct LongAnswer {
    /// Chunks that are ready to be sent.
    ready: VecDeque<Bytes>,
    later: Later,
    tail: Bytes,
}

/// What the body sends after the chunks in `ready`.
enum Later {
    Rows(Box<Rest>),
    Reading(BlockingJob<(Box<Rest>, Result<Bytes, Error>)>),
    Trailers(Status),
    Nothing,
}

impl LongAnswer {
    /// Selects the rows of the answer, and reads as many of them as the budget allows. `permit` provides the memory
    /// for the selection. The inner error refuses an answer that is too long for a gRPC message. Blocks the thread.
    pub(super) fn prepare(
        node: Arc<Node>,
        budget: &Budget,
        flow: Flow,
        mut permit: Permit,
        view: Arc<View>,
        request: Arc<pb::RangeRequest>,
    ) -> Result<Result<LongAnswer, Status>, Error> {
        let Selection { revisions, more, count, rev } = range::select(&view, &request)?;
        permit.shrink_to_rows(revisions.len());
        let head = pb::RangeResponse { header: node.header(rev), ..Default::default() }.encode_to_vec();
        let tail: Bytes = pb::RangeResponse { more, count, ..Default::default() }.encode_to_vec().into();
        let view = HeldView::new(node, view);
        let mut rest = Rest { view, flow, request, revisions, at: 0, _permit: permit };
        let (mut ready, mut kept) = (VecDeque::new(), 0);
        let mut len = (head.len() + tail.len()) as u64;
        while kept < KEPT_BYTES {
            let at = rest.at;
            let chunk = rest.chunk()?;
            if chunk.is_empty() {
                break;
            }
            // The permit is acquired after the read, because the chunk's size is not known earlier. Without a
            // permit the chunk is dropped, and read again later.
            let Some(permit) = budget.buffered(chunk.len()) else {
                rest.at = at;
                break;
            };
            kept += chunk.len();
            ready.push_back(charged(chunk, permit));
        }
        len += kept as u64 + rest.len()?;
        let is_whole = rest.at == rest.revisions.len();
        if let Err(refusal) = check_length(len) {
            return Ok(Err(refusal));
        }
        let mut first = framed(len, head.len());
        first.put_slice(&head);
        ready.push_front(first.freeze());
        if is_whole {
            // The tail may be empty. Then it is not sent, because clients that use h2 close a connection on which
            // they have received too many empty frames.
            if !tail.is_empty() {
                ready.push_back(tail);
            }
            return Ok(Ok(LongAnswer { ready, later: Later::Trailers(Status::ok("")), tail: Bytes::new() }));
        }
        Ok(Ok(LongAnswer { ready, later: Later::Rows(Box::new(rest)), tail }))
    }

    /// Encodes an answer that exists as a complete message. `permit` provides the memory for that message. Blocks
    /// the thread.
    pub(super) fn whole<M: Message>(message: M, mut permit: Permit) -> Result<LongAnswer, Status> {
        let len = message.encoded_len();
        check_length(len as u64)?;
        let bytes = encoded(&message, len);
        drop(message);
        permit.shrink_to(bytes.len() as u64);
        let bytes = charged(bytes, permit);
        // The message is sent in chunks, because hyper asks for a chunk only after it has passed the previous one
        // to h2. So only the chunks that h2 has received count as unread data of the connection, and not the whole
        // message.
        let ready = (0..bytes.len()).step_by(CHUNK_BYTES).map(|at| bytes.slice(at..bytes.len().min(at + CHUNK_BYTES)));
        let ready = ready.collect();
        Ok(LongAnswer { ready, later: Later::Trailers(Status::ok("")), tail: Bytes::new() })
    }

    /// The length of the message. Nothing may have been sent yet.
    pub(super) fn bytes(&self) -> usize {
        self.ready.front().and_then(|first| first.get(1..5)).map_or(0, |mut length| length.get_u32() as usize)
    }

    /// An answer that is encoded already, with its prefix of gRPC.
    pub(super) fn ready(message: Bytes) -> LongAnswer {
        LongAnswer { ready: [message].into(), later: Later::Trailers(Status::ok("")), tail: Bytes::new() }
    }

    /// The answer that a response carries.
    pub(super) fn of<M>(response: &mut tonic::Response<M>) -> Option<LongAnswer> {
        response.extensions_mut().remove::<Substitute>()?.0.lock().take()
    }

    /// Returns a response with an empty message for tonic. The response's extensions carry this answer to
    /// [`substitute_body`].
    pub(super) fn into_response<M: Default>(self) -> tonic::Response<M> {
        let mut response = tonic::Response::new(M::default());
        response.extensions_mut().insert(Substitute(Arc::new(Mutex::new(Some(self)))));
        response
    }

    fn next_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        if let Some(chunk) = self.ready.pop_front() {
            return Poll::Ready(Some(Frame::data(chunk)));
        }
        loop {
            match std::mem::replace(&mut self.later, Later::Nothing) {
                Later::Rows(mut rest) => {
                    let share = Share { flow: rest.flow, cost: CHUNK_BYTES as u64 };
                    self.later = Later::Reading(run_in_turn(share, move || {
                        let chunk = rest.chunk();
                        (rest, chunk)
                    }));
                }
                Later::Reading(mut reading) => {
                    let Poll::Ready(read) = Pin::new(&mut reading).poll(cx) else {
                        self.later = Later::Reading(reading);
                        return Poll::Pending;
                    };
                    match read {
                        Ok((_, Ok(chunk))) if chunk.is_empty() => {
                            self.later = Later::Trailers(Status::ok(""));
                            // The tail is not empty here, because an answer of several chunks has a `count`.
                            return Poll::Ready(Some(Frame::data(std::mem::take(&mut self.tail))));
                        }
                        Ok((rest, Ok(chunk))) => {
                            self.later = Later::Rows(rest);
                            return Poll::Ready(Some(Frame::data(chunk)));
                        }
                        Ok((_, Err(error))) => self.later = Later::Trailers(store_status(error)),
                        Err(lost) => {
                            self.later = Later::Trailers(Status::internal(format!("the read did not complete: {lost}")))
                        }
                    }
                }
                Later::Trailers(status) => {
                    let mut trailers = HeaderMap::new();
                    // This cannot fail: the statuses here are plain text.
                    let _ = status.add_header(&mut trailers);
                    return Poll::Ready(Some(Frame::trailers(trailers)));
                }
                Later::Nothing => return Poll::Ready(None),
            }
        }
    }
}

/// Returns the same bytes, which release `permit` when they are dropped.
fn charged(bytes: Bytes, permit: Permit) -> Bytes {
    struct Charged(Bytes, #[expect(dead_code)] Permit);
    impl AsRef<[u8]> for Charged {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Charged(bytes, permit))
}

/// Refuses messages that are too long, with grpc-go's error.
pub(super) fn check_length(bytes: u64) -> Result<(), Status> {
    if bytes <= MESSAGE_LIMIT_BYTES {
        return Ok(());
    }
    let text = format!("trying to send message larger than max ({bytes} vs. {MESSAGE_LIMIT_BYTES})");
    Err(Status::resource_exhausted(text))
}

/// A message with its header. `len` is its encoded length.
pub(super) fn encoded(message: &impl Message, len: usize) -> Bytes {
    let mut bytes = framed(len as u64, len);
    // Encoding cannot fail, because a `BytesMut` grows as needed.
    let _ = message.encode(&mut bytes);
    bytes.freeze()
}

/// The header of an uncompressed gRPC message, in a buffer with capacity for `more` bytes after it.
fn framed(len: u64, more: usize) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(5 + more);
    bytes.put_u8(0);
    // [`check_length`] has checked that `len` is below 2^31.
    bytes.put_u32(len as u32);
    bytes
}

/// Carries an answer through tonic, as an extension of the response.
#[derive(Clone)]
struct Substitute(Arc<Mutex<Option<LongAnswer>>>);

/// If the response carries a [`LongAnswer`], makes it the response's body.
pub(super) fn substitute_body(mut response: Response) -> Response {
    if let Some(Substitute(answer)) = response.extensions_mut().remove()
        && let Some(answer) = answer.lock().take()
    {
        *response.body_mut() = Body::new(answer);
    }
    response
}

impl http_body::Body for LongAnswer {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.get_mut().next_frame(cx).map(|frame| frame.map(Ok))
    }
}
