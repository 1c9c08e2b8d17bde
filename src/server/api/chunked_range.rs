//! Answers that are too long to be held in memory: they are read from the view in chunks, as fast as the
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
use lockstep_core::member::apply::Deferred;
use lockstep_core::member::apply::outline::{CHUNK_BYTES, Outline, Rows};
use lockstep_core::member::apply::range::{self, Selection};
use lockstep_core::member::fair::work;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Error;
use lockstep_proto::etcdserverpb as pb;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;

use super::budget::{FREE_BYTES, Permit};
use super::held_view::HeldView;
use super::reader::{Reader, excess_status};
use super::store_status;
use crate::connection::limits::exhausted;
use crate::pool::blocking::{BlockingJob, Share, run_in_turn};

/// Once the buffered chunks of one answer have this total size, its other chunks are not buffered.
const KEPT_BYTES: usize = 64 << 20;
/// The maximum length of a message in grpc-go.
const MESSAGE_LIMIT_BYTES: u64 = i32::MAX as u64;

/// What is still to be read of an answer.
struct Rest {
    view: HeldView,
    reader: Reader,
    outline: Outline,
    /// What the client is told if a row cannot be read.
    failure: fn(Error) -> Status,
    /// For the memory of `outline`.
    _permit: Permit,
}

/// The body of an answer. It replaces the body that tonic would make from a complete message.
pub(super) struct LongAnswer {
    /// Chunks that are ready to be sent.
    ready: VecDeque<Bytes>,
    later: Later,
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
        reader: &Reader,
        mut permit: Permit,
        view: Arc<View>,
        request: pb::RangeRequest,
    ) -> Result<Result<LongAnswer, Status>, Error> {
        let Selection { revisions, more, count, rev } = range::select(&view, &request)?;
        permit.shrink_to_rows(revisions.len());
        let head = pb::RangeResponse { header: reader.node.header(rev), ..Default::default() }.encode_to_vec();
        let tail = pb::RangeResponse { more, count, ..Default::default() };
        let mut rows = Rows::of_range(request, revisions);
        let (mut ready, mut kept) = (VecDeque::new(), 0);
        while kept < KEPT_BYTES && !rows.is_read() {
            // The chunks take the place of the gathered rows, and need the connection's share for that.
            if let Some((bytes, (permit, _))) = reader.room_for(&rows) {
                rows.gather(&view, bytes, permit);
            }
            let (at, mut chunk) = (rows.at, BytesMut::new());
            rows.read(&view, &mut chunk)?;
            // The permit is acquired after the read, because the chunk's size is not known earlier. Without a
            // permit the chunk is dropped, and read again later.
            let Some(permit) = reader.buffer(chunk.len()) else {
                rows.at = at;
                break;
            };
            kept += chunk.len();
            ready.push_back(charged(chunk.freeze(), permit));
        }
        rows.release();
        let is_whole = rows.is_read();
        let mut outline = Outline::of_range(&view, rows, &tail)?;
        let len = (head.len() + kept) as u64 + outline.encoded_bytes();
        if let Err(refusal) = check_length(len) {
            return Ok(Err(refusal));
        }
        let mut first = framed(len, head.len());
        first.put_slice(&head);
        ready.push_front(first.freeze());
        if is_whole {
            // The tail may be empty. Then it is not sent, because clients that use h2 close a connection on which
            // they have received too many empty frames.
            ready.extend(Some(outline.chunk(&view)?).filter(|tail| !tail.is_empty()));
            return Ok(Ok(LongAnswer { ready, later: Later::Trailers(Status::ok("")) }));
        }
        let rest =
            Rest { view: reader.hold(view), reader: reader.clone(), outline, failure: store_status, _permit: permit };
        Ok(Ok(LongAnswer { ready, later: Later::Rows(Box::new(rest)) }))
    }

    /// Like [`LongAnswer::prepare`], for a txn or deletion whose rows do not fit into `permit`. `view` must have these
    /// rows. Takes the permit on success.
    pub(super) fn deferred(
        reader: &Reader,
        view: HeldView,
        permit: &mut Permit,
        answer: &Deferred,
        failure: fn(Error) -> Status,
    ) -> Result<Result<LongAnswer, Status>, Error> {
        let rows = work::of_deferred(answer, reader.node.txn_limits).map_err(excess_status);
        let check_returned = |_| check_length(work::returned_by_deferred(answer));
        if let Err(refusal) = rows.and_then(|rows| check_length(rows.bytes).or_else(check_returned)) {
            return Ok(Err(refusal));
        }
        let outline = Outline::of_deferred(answer, |mut header| {
            reader.node.fill(&mut header);
            header
        })?;
        Ok(check_length(outline.encoded_bytes()).and_then(|()| {
            match outline.memory_bytes() as u64 {
                bytes if bytes <= permit.bytes() + FREE_BYTES => permit.shrink_to(bytes),
                bytes => *permit = reader.budget.buffered(bytes as usize).ok_or_else(exhausted)?,
            }
            let ready = [framed(outline.encoded_bytes(), 0).freeze()].into();
            let rest = Rest { view, reader: reader.clone(), outline, failure, _permit: std::mem::take(permit) };
            Ok(LongAnswer { ready, later: Later::Rows(Box::new(rest)) })
        }))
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
        Ok(LongAnswer { ready, later: Later::Trailers(Status::ok("")) })
    }

    /// The length of the message. Nothing may have been sent yet.
    pub(super) fn bytes(&self) -> usize {
        self.ready.front().and_then(|first| first.get(1..5)).map_or(0, |mut length| length.get_u32() as usize)
    }

    /// An answer that is encoded already, with its prefix of gRPC.
    pub(super) fn ready(message: Bytes) -> LongAnswer {
        LongAnswer { ready: [message].into(), later: Later::Trailers(Status::ok("")) }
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
                    let room = rest.outline.next_rows().and_then(|rows| rest.reader.room_for(rows));
                    let cost = CHUNK_BYTES + room.as_ref().map_or(0, |(bytes, _)| *bytes);
                    let share = Share { flow: rest.reader.flow, cost: cost as u64 };
                    self.later = Later::Reading(run_in_turn(share, move || {
                        let view = rest.view.get();
                        if let Some((rows, (bytes, permit))) = rest.outline.next_rows().zip(room) {
                            rows.gather(&view, bytes, permit);
                        }
                        let chunk = rest.outline.chunk(&view);
                        (rest, chunk)
                    }));
                }
                Later::Reading(mut reading) => {
                    let Poll::Ready(read) = Pin::new(&mut reading).poll(cx) else {
                        self.later = Later::Reading(reading);
                        return Poll::Pending;
                    };
                    match read {
                        Ok((_, Ok(chunk))) if chunk.is_empty() => self.later = Later::Trailers(Status::ok("")),
                        Ok((rest, Ok(chunk))) => {
                            self.later = Later::Rows(rest);
                            return Poll::Ready(Some(Frame::data(chunk)));
                        }
                        Ok((rest, Err(error))) => self.later = Later::Trailers((rest.failure)(error)),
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
fn charged(bytes: Bytes, permit: impl Send + 'static) -> Bytes {
    struct Charged<P>(Bytes, P);
    impl<P> AsRef<[u8]> for Charged<P> {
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
