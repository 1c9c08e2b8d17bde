//! The responses that wait for one client.
//!
//! A client that reads slowly must neither hold up others nor fill the memory. So an outbox refuses responses beyond
//! its limit. The watches that have missed something continue later from where they are, see [`Merger`](super::merger).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use lockstep_proto::etcdserverpb::WatchResponse;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;

/// How much may wait for one client, while it does not take what is there.
const CLIENT_BYTES_MAX: usize = 1 << 20;
/// How much may wait for all clients. A response that waits for several clients counts once.
const ALL_BYTES_MAX: usize = 128 << 20;

/// How many requests of one client the hub may have before it. The client's next requests are read later.
const REQUESTS_MAX: usize = 1_000;

/// The bytes that wait for all clients of one proxy.
#[derive(Clone, Debug, Default)]
pub(super) struct Backlog(Arc<AtomicUsize>);

/// A marshalled response without its watch id, which clients may share.
#[derive(Clone, Debug)]
pub struct Shared(Bytes);

struct Counted {
    bytes: Vec<u8>,
    backlog: Backlog,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.backlog.0.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

impl Shared {
    pub fn new(response: WatchResponse) -> Shared {
        Backlog::default().share(response)
    }
}

impl Backlog {
    fn frame(&self, response: WatchResponse) -> Frame {
        Frame { watch_id: response.watch_id, rest: self.share(response) }
    }

    /// Encodes a response, and counts it until its last client has taken it.
    pub(super) fn share(&self, mut response: WatchResponse) -> Shared {
        response.watch_id = 0;
        let bytes = response.encode_to_vec();
        self.0.fetch_add(bytes.len(), Ordering::Relaxed);
        Shared(Bytes::from_owner(Counted { bytes, backlog: self.clone() }))
    }
}

/// A response to one client.
#[derive(Clone, Debug)]
pub struct Frame {
    pub watch_id: i64,
    pub rest: Shared,
}

impl Frame {
    pub fn new(response: WatchResponse) -> Frame {
        Backlog::default().frame(response)
    }

    pub(crate) fn encode(&self, into: &mut impl bytes::BufMut) -> Result<(), prost::EncodeError> {
        // The fields of a message may come in any order.
        WatchResponse { watch_id: self.watch_id, ..Default::default() }.encode(into)?;
        into.put_slice(&self.rest.0);
        Ok(())
    }

    fn len(&self) -> usize {
        self.rest.0.len()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    state: Mutex<State>,
    backlog: Backlog,
}

#[derive(Debug, Default)]
struct State {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// Set while the client has taken everything and waits for more.
    waker: Option<Waker>,
    has_missed: bool,
    /// Requests of the client that the hub has not taken yet.
    requests: usize,
    end: Option<Status>,
}

pub(crate) enum Taken {
    Frame(Frame),
    /// The client has read everything that there was, and can go on with what it has missed.
    CaughtUp,
    End(Status),
}

impl Outbox {
    pub(super) fn within(backlog: Backlog) -> Outbox {
        Outbox { state: Mutex::default(), backlog }
    }

    /// Adds these responses, or none of them if they do not fit.
    pub(crate) fn offer(&self, frames: &[Frame]) -> bool {
        let mut state = self.state.lock();
        let bytes: usize = frames.iter().map(Frame::len).sum();
        let has_room = state.frames.is_empty() || state.bytes + bytes <= CLIENT_BYTES_MAX;
        let fits = state.waker.is_some() || has_room && self.backlog.0.load(Ordering::Relaxed) <= ALL_BYTES_MAX;
        if fits {
            state.bytes += bytes;
            state.frames.extend(frames.iter().cloned());
        } else {
            state.has_missed = true;
        }
        state.wake();
        fits
    }

    /// Adds a short response that must not be lost.
    pub(crate) fn push(&self, response: WatchResponse) {
        let frame = self.backlog.frame(response);
        let mut state = self.state.lock();
        state.bytes += frame.len();
        state.frames.push_back(frame);
        state.wake();
    }

    /// Ends the client's stream with this error, after what waits for it.
    pub(crate) fn end(&self, status: Status) {
        let mut state = self.state.lock();
        state.end.get_or_insert(status);
        state.wake();
    }

    /// Whether the client's next request can be read. If not, the client's task is woken when it can.
    pub(crate) fn may_request(&self) -> bool {
        self.state.lock().requests < REQUESTS_MAX
    }

    /// Counts a request on its way to the hub.
    pub(crate) fn requested(&self) {
        self.state.lock().requests += 1;
    }

    /// The hub has taken a request.
    pub(crate) fn request_taken(&self) {
        let mut state = self.state.lock();
        if state.requests == REQUESTS_MAX {
            state.wake();
        }
        state.requests = state.requests.saturating_sub(1);
    }

    pub(crate) fn poll_take(&self, cx: &mut Context<'_>) -> Poll<Taken> {
        let mut state = self.state.lock();
        if let Some(frame) = state.frames.pop_front() {
            state.bytes -= frame.len();
            return Poll::Ready(Taken::Frame(frame));
        }
        if let Some(end) = state.end.take() {
            return Poll::Ready(Taken::End(end));
        }
        if std::mem::take(&mut state.has_missed) {
            return Poll::Ready(Taken::CaughtUp);
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl State {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
