//! Answers that are too long to be held in memory. Their rows are unpacked into chunks while the client takes them.
//!
//! A gRPC message begins with its length, which the store knows without reading large values. A chunk is made when the
//! one before has left, so the allocator hands out the same few buffers, and they stay in the processor's cache. A
//! client that does not read its answer occupies only the memory of its permits and of one chunk.
//!
//! If a row cannot be read, and no peer sends it in time, the answer ends with an error. A client that has received a
//! part of the message may then report only that the message is incomplete.

use std::collections::VecDeque;
use std::convert::identity;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::response::Response;
use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use http::HeaderMap;
use http_body::Frame;
use lockstep_core::member::apply::Deferred;
use lockstep_core::member::apply::outline::{CHUNK_BYTES, ChunkSource, Outline, Rows};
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
use crate::pool::turns::Held;

/// The maximum length of a message in grpc-go.
const MESSAGE_LIMIT_BYTES: u64 = i32::MAX as u64;

/// The body of an answer. It replaces the body that tonic would make from a complete message.
pub(super) struct LongAnswer {
    /// Chunks that are ready to be sent.
    ready: VecDeque<Bytes>,
    later: Later,
}

/// What the body sends after the chunks in `ready`.
enum Later {
    Chunk(BoxFuture<'static, Result<(Bytes, Later), Status>>),
    Trailers(Status),
    Nothing,
}

/// A source, and the chunk that it is filling.
type Progress = (Box<dyn ChunkSource + Send>, Vec<u8>);

/// What is still to be read of an answer.
struct Rest {
    view: HeldView,
    reader: Reader,
    /// An attempt that fails leaves it to the next one.
    progress: Arc<Mutex<Progress>>,
    /// Makes the error for the client of that of a read.
    failure: fn(Status) -> Status,
    /// Allows to make chunks on the thread of the connection.
    inline_turn: Option<Held>,
    /// For the memory of the source.
    _permit: Permit,
}

impl Rest {
    fn later(self) -> Later {
        let failure = self.failure;
        Later::Chunk(Box::pin(async move { self.next_chunk().await.map_err(failure) }))
    }

    async fn next_chunk(mut self) -> Result<(Bytes, Later), Status> {
        let (reader, progress) = (self.reader.clone(), self.progress.clone());
        let room = progress.lock().0.next_rows().and_then(|rows| reader.room_for(rows));
        let gathered_bytes = room.as_ref().map(|room| room.bytes);
        let room = Mutex::new(room);
        let fill = move |view: &Arc<View>| {
            let (source, chunk) = &mut *progress.lock();
            if let Some((rows, room)) = source.next_rows().zip(room.lock().take()) {
                room.gather(rows, view)?;
            }
            source.fill(view, chunk)
        };
        if self.inline_turn.is_none() {
            self.inline_turn = reader.budget.inline_turn();
        }
        let is_last = if self.inline_turn.is_some() && gathered_bytes.is_none() {
            // The other calls of this thread go first.
            tokio::task::yield_now().await;
            reader.few(self.view.get(), fill).await?
        } else {
            let cost = CHUNK_BYTES + gathered_bytes.unwrap_or(0);
            reader.read(cost as u64, self.view.get(), fill).await?.map_err(store_status)?
        };
        let chunk = std::mem::take(&mut self.progress.lock().1).into();
        Ok((chunk, if is_last { Later::ok() } else { self.later() }))
    }
}

impl Later {
    fn ok() -> Later {
        Later::Trailers(Status::ok(""))
    }
}

impl LongAnswer {
    /// Sends what `source` reads from `view`. `permit` provides the memory of the source.
    pub(super) fn of_source(
        reader: &Reader,
        view: HeldView,
        source: impl ChunkSource + Send + 'static,
        permit: Permit,
        failure: fn(Status) -> Status,
    ) -> LongAnswer {
        let progress = Arc::new(Mutex::new((Box::new(source) as _, Vec::new())));
        let rest = Rest { view, reader: reader.clone(), progress, failure, inline_turn: None, _permit: permit };
        LongAnswer { ready: VecDeque::new(), later: rest.later() }
    }

    /// Selects the rows of the answer, and reads its first chunk. `permit` provides the memory for the selection. The
    /// inner error refuses an answer that is too long for a gRPC message. Blocks the thread.
    pub(super) fn prepare(
        reader: &Reader,
        mut permit: Permit,
        view: Arc<View>,
        request: pb::RangeRequest,
    ) -> Result<Result<LongAnswer, Status>, Error> {
        let Selection { revisions, more, count, rev } = range::select(&view, &request)?;
        permit.shrink_to_rows(revisions.len());
        let mut rows = Rows::of_range(request, revisions);
        if let Some(room) = reader.room_for(&rows) {
            room.gather(&mut rows, &view)?;
        }
        let rest = pb::RangeResponse { header: reader.node.header(rev), more, count, kvs: Vec::new() };
        let outline = Outline::of_range(&view, rows, &rest)?;
        match check_length(outline.encoded_bytes()) {
            Ok(()) => LongAnswer::begin(reader, reader.hold(view), outline, &mut permit, identity).map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Reads the first chunk at once, so that a short answer fails before it has begun, with an error that each client
    /// shows. Takes the permit on success.
    fn begin(
        reader: &Reader,
        mut view: HeldView,
        mut outline: Outline,
        permit: &mut Permit,
        failure: fn(Status) -> Status,
    ) -> Result<LongAnswer, Error> {
        let mut first = Vec::new();
        begin_message(outline.encoded_bytes(), &mut first);
        if outline.fill(&view.get(), &mut first)? {
            return Ok(LongAnswer::ready(first.into()));
        }
        let rest = LongAnswer::of_source(reader, view, outline, std::mem::take(permit), failure);
        Ok(LongAnswer { ready: [first.into()].into(), ..rest })
    }

    /// Like [`LongAnswer::prepare`], for a txn or deletion whose rows do not fit into `permit`. `view` must have these
    /// rows. Takes the permit on success.
    pub(super) fn deferred(
        reader: &Reader,
        view: HeldView,
        permit: &mut Permit,
        answer: &Deferred,
        failure: fn(Status) -> Status,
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
        let admitted = check_length(outline.encoded_bytes()).and_then(|()| {
            match outline.memory_bytes() as u64 {
                bytes if bytes <= permit.bytes() + FREE_BYTES => permit.shrink_to(bytes),
                bytes => *permit = reader.budget.buffered(bytes as usize).ok_or_else(exhausted)?,
            }
            Ok(())
        });
        match admitted {
            Ok(()) => LongAnswer::begin(reader, view, outline, permit, failure).map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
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
        Ok(LongAnswer { ready, later: Later::ok() })
    }

    /// The length of the message. Nothing may have been sent yet.
    pub(super) fn bytes(&self) -> usize {
        self.ready.front().and_then(|first| first.get(1..5)).map_or(0, |mut length| length.get_u32() as usize)
    }

    /// An answer that is encoded already, with its prefix of gRPC.
    pub(super) fn ready(message: Bytes) -> LongAnswer {
        LongAnswer { ready: [message].into(), later: Later::ok() }
    }

    /// The answer that a response carries.
    pub(super) fn of<M>(response: &mut tonic::Response<M>) -> Option<LongAnswer> {
        response.extensions_mut().remove::<Substitute>()?.0.lock().take()
    }

    pub(super) fn into_response<M: Default>(self) -> tonic::Response<M> {
        self.in_place_of(M::default())
    }

    /// Returns a response with an empty message or stream for tonic. The response's extensions carry this answer to
    /// [`substitute_body`].
    pub(super) fn in_place_of<M>(self, empty: M) -> tonic::Response<M> {
        let mut response = tonic::Response::new(empty);
        response.extensions_mut().insert(Substitute(Arc::new(Mutex::new(Some(self)))));
        response
    }

    fn next_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        if let Some(chunk) = self.ready.pop_front() {
            return Poll::Ready(Some(Frame::data(chunk)));
        }
        while let Later::Chunk(reading) = &mut self.later {
            let chunk;
            (chunk, self.later) =
                ready!(reading.as_mut().poll(cx)).unwrap_or_else(|status| (Bytes::new(), Later::Trailers(status)));
            // Clients that use h2 close a connection on which they have received too many empty frames.
            if !chunk.is_empty() {
                return Poll::Ready(Some(Frame::data(chunk)));
            }
        }
        let Later::Trailers(status) = std::mem::replace(&mut self.later, Later::Nothing) else {
            return Poll::Ready(None);
        };
        let mut trailers = HeaderMap::new();
        // This cannot fail: the statuses here are plain text.
        let _ = status.add_header(&mut trailers);
        Poll::Ready(Some(Frame::trailers(trailers)))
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
    let mut bytes = Vec::with_capacity(5 + len);
    begin_message(len as u64, &mut bytes);
    message.encode_raw(&mut bytes);
    bytes.into()
}

/// Appends the header of an uncompressed gRPC message, whose length is below 2^31.
pub(super) fn begin_message(len: u64, out: &mut Vec<u8>) {
    out.put_u8(0);
    out.put_u32(len as u32);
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
