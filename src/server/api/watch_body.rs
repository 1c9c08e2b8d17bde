//! Encodes the responses of a watch stream.
//!
//! A revision is one message, however many events it has. tonic would encode that message at once, which holds up the
//! other connections of the thread and doubles its memory. This body encodes it in chunks, as fast as the client reads.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, StreamExt};
use http::HeaderMap;
use lockstep_core::member::apply::outline::CHUNK_BYTES;
use lockstep_core::member::watch::{Events, MaybeUnread, What};
use lockstep_core::mvcc::read::Error;
use prost::Message;
use tonic::Status;

use super::stream_codec::FLUSH_BYTES;
use super::watch::Frame;
use crate::node::Node;

/// Longer events are encoded in chunks, even if several watchers share them.
const WHOLE_BYTES: usize = 4 << 20;
/// The number of the field `events` in `WatchResponse`.
const EVENTS: u32 = 11;

pub(super) struct WatchBody<S> {
    node: Arc<Node>,
    frames: S,
    buffer: BytesMut,
    /// The events of a long or unread response, and the position of the next one.
    long: Option<(Arc<Events>, usize)>,
    state: State,
}

enum State {
    Open,
    Ending(Status),
    Ended,
}

impl<S> WatchBody<S> {
    pub(super) fn new(node: Arc<Node>, frames: S, buffer_bytes: usize) -> WatchBody<S> {
        WatchBody { node, frames, buffer: BytesMut::with_capacity(buffer_bytes), long: None, state: State::Open }
    }

    fn begin(&mut self, frame: Frame) -> Result<(), Status> {
        let rest = frame.response.without_events(frame.header);
        let events = if let What::Events { events, .. } = frame.response.what { Some(events) } else { None };
        let bytes = rest.encoded_len() + events.as_ref().map_or(0, |events| events.encoded_len());
        let too_long = |_| Status::resource_exhausted("a revision has more than 4 GiB of events; ask for fragments");
        let length = u32::try_from(bytes).map_err(too_long)?;
        let is_shared = events.as_ref().is_some_and(|events| Arc::strong_count(events) > 1);
        let is_long = bytes > if is_shared { WHOLE_BYTES } else { CHUNK_BYTES };
        self.buffer.reserve(if is_long { CHUNK_BYTES + FLUSH_BYTES } else { 5 + bytes });
        self.buffer.put_u8(0);
        self.buffer.put_u32(length);
        rest.encode_raw(&mut self.buffer);
        match events {
            Some(events) if is_long || events.unread().is_some() => self.long = Some((events, 0)),
            Some(events) if is_shared => self.buffer.put_slice(events.encoded()),
            Some(events) => events.message().encode_raw(&mut self.buffer),
            None => {}
        }
        Ok(())
    }

    fn continue_long(&mut self, events: Arc<Events>, mut done: usize) -> Result<(), Status> {
        let room = (CHUNK_BYTES + FLUSH_BYTES).saturating_sub(self.buffer.len()).min(events.encoded_len());
        if let Some(unread) = events.unread() {
            // Rows are unpacked into a vector. Neither conversion copies a buffer that is not shared.
            let mut chunk = Vec::from(std::mem::take(&mut self.buffer));
            chunk.reserve(room);
            let next = self.node.encode_events(unread, done as i64, &mut chunk, CHUNK_BYTES);
            self.buffer = Bytes::from(chunk).into();
            self.long = next.map_err(broken_off)?.map(|next| (events, next as usize));
            return Ok(());
        }
        self.buffer.reserve(room);
        while let Some(event) = events.list().get(done).filter(|_| self.buffer.len() < CHUNK_BYTES) {
            prost::encoding::message::encode(EVENTS, event, &mut self.buffer);
            done += 1;
        }
        self.long = (done < events.list().len()).then_some((events, done));
        Ok(())
    }
}

/// Ends a stream whose unread events cannot be read after all. Its client resumes, and learns then if it cannot.
pub(super) fn broken_off(error: Error) -> Status {
    let why = match error {
        Error::Compacted => "the events of a large revision were compacted before the client took them",
        _ => "the events of a revision cannot be read",
    };
    // In the middle of a response, a client sees only that it is incomplete.
    tracing::warn!(%error, "ended a watch stream because {why}");
    Status::unavailable(format!("lockstep: {why}; watch again"))
}

impl<S: Stream<Item = Result<Frame, Status>> + Unpin> http_body::Body for WatchBody<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, Infallible>>> {
        while self.buffer.len() < FLUSH_BYTES && matches!(self.state, State::Open) {
            if let Some((events, done)) = self.long.take() {
                if let Err(status) = self.continue_long(events, done) {
                    self.state = State::Ending(status);
                }
                continue;
            }
            let Poll::Ready(next) = self.frames.poll_next_unpin(cx) else { break };
            if let Err(status) = next.unwrap_or_else(|| Err(Status::ok(""))).and_then(|frame| self.begin(frame)) {
                self.state = State::Ending(status);
            }
        }
        if !self.buffer.is_empty() {
            // What remains of a split buffer keeps its whole allocation, also while the stream is idle.
            let is_large = self.buffer.capacity() > 2 * FLUSH_BYTES;
            let data = if is_large { std::mem::take(&mut self.buffer) } else { self.buffer.split() };
            return Poll::Ready(Some(Ok(http_body::Frame::data(data.freeze()))));
        }
        match &self.state {
            State::Open => Poll::Pending,
            State::Ending(status) => {
                let mut trailers = HeaderMap::new();
                // This cannot fail: the statuses here are plain text.
                let _ = status.add_header(&mut trailers);
                self.state = State::Ended;
                Poll::Ready(Some(Ok(http_body::Frame::trailers(trailers))))
            }
            State::Ended => Poll::Ready(None),
        }
    }
}
