//! The outgoing side of a stream: a bounded queue of messages, and the response body that writes the queued
//! messages into the connection that a peer has dialled.
//!
//! The body takes all queued messages at once and encodes them into one buffer, so that a burst of messages needs
//! only one write. It needs no task of its own: hyper polls the body, and [`Outbox::wake`] wakes hyper's task. When
//! a connection is lost or replaced, its queued messages are dropped. The peer may have restarted, and must not
//! receive messages that were meant for its former process.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hyper::body::Frame;
use lockstep_proto::raftpb::Message;
use parking_lot::Mutex;
use tokio::time::{Interval, MissedTickBehavior, interval_at};
use tracing::{info, warn};

use super::codec::{Encoder, MsgAppV2Encoder, link_heartbeat};
use super::remote::Remote;
use super::{READ_TIMEOUT, Shared};

/// The maximum number of messages in a queue, as in etcd.
const QUEUE_MESSAGES: usize = 4096;
/// The maximum total size of the messages in a queue, which etcd does not limit. An empty queue accepts a message
/// of any size.
const QUEUE_BYTES: usize = 64 * 1024 * 1024;
/// The buffer is passed to hyper when it has reached this size, so that the first messages are sent while the rest
/// is being encoded.
const WRITE_BYTES: usize = 256 * 1024;
/// The interval of the heartbeats: a third of the reader's timeout, so that one late heartbeat does not end the
/// stream.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(READ_TIMEOUT.as_millis() as u64 / 3);

/// The two kinds of streams between members. Each peer has one stream of each kind in each direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamKind {
    MsgApp,
    Message,
}

impl StreamKind {
    pub(super) const ALL: [StreamKind; 2] = [StreamKind::MsgApp, StreamKind::Message];

    /// The stream's name in the URL.
    pub(super) fn path(self) -> &'static str {
        match self {
            StreamKind::MsgApp => "msgapp",
            StreamKind::Message => "message",
        }
    }

    /// The stream's name in the log.
    pub(super) fn name(self) -> &'static str {
        match self {
            StreamKind::MsgApp => "stream MsgApp v2",
            StreamKind::Message => "stream Message",
        }
    }
}

/// The queue of one stream. It holds messages only while a connection is attached.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Increases whenever a connection is attached or detached. A connection remembers the value at which it was
    /// attached, and may drain the queue only while `generation` still has that value.
    generation: u64,
    attached: bool,
    queue: VecDeque<Message>,
    bytes: usize,
    waker: Option<Waker>,
}

/// The result of queueing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pushed {
    Queued,
    Full,
    /// No connection is attached, and the message was left with the caller.
    Detached,
}

struct Attached {
    generation: u64,
    /// Whether this connection replaced another one.
    replaced: bool,
    /// Whether messages of the previous connection were dropped from the queue.
    lost: bool,
}

impl Outbox {
    /// Queues a message, which is sent after the next call of [`Outbox::wake`].
    pub(super) fn push(&self, message: &mut Message) -> Pushed {
        let bytes = weight(message);
        let mut state = self.state.lock();
        if !state.attached {
            return Pushed::Detached;
        }
        if state.queue.len() >= QUEUE_MESSAGES || (state.bytes + bytes > QUEUE_BYTES && !state.queue.is_empty()) {
            return Pushed::Full;
        }
        state.bytes += bytes;
        state.queue.push_back(std::mem::take(message));
        Pushed::Queued
    }

    /// Wakes the task of the connection if the queue contains messages.
    pub(super) fn wake(&self) {
        let waker = {
            let mut state = self.state.lock();
            if state.queue.is_empty() { None } else { state.waker.take() }
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Calls `act` if no connection is attached. None can be attached before `act` returns.
    pub(super) fn if_detached(&self, act: impl FnOnce()) {
        let state = self.state.lock();
        if !state.attached {
            act();
        }
    }

    /// Ends the connection, if there is one.
    pub(super) fn close(&self) {
        let waker = self.state.lock().reset();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Attaches a new connection, and detaches the previous one, which then ends.
    fn attach(&self) -> Attached {
        let mut state = self.state.lock();
        let (replaced, lost) = (state.attached, !state.queue.is_empty());
        let waker = state.reset();
        state.attached = true;
        let generation = state.generation;
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Attached { generation, replaced, lost }
    }

    /// Detaches a connection that has closed, and returns whether queued messages were lost with it. Returns `None`
    /// if this connection was already detached.
    fn detach(&self, generation: u64) -> Option<bool> {
        let mut state = self.state.lock();
        if state.generation != generation || !state.attached {
            return None;
        }
        let lost = !state.queue.is_empty();
        state.reset();
        Some(lost)
    }

    /// Moves all queued messages into `batch`. Returns `Ready(false)` if the connection with this generation is no
    /// longer attached.
    fn poll_take(&self, generation: u64, batch: &mut VecDeque<Message>, cx: &Context<'_>) -> Poll<bool> {
        let mut state = self.state.lock();
        if state.generation != generation || !state.attached {
            return Poll::Ready(false);
        }
        if state.queue.is_empty() {
            if state.waker.as_ref().is_none_or(|waker| !waker.will_wake(cx.waker())) {
                state.waker = Some(cx.waker().clone());
            }
            return Poll::Pending;
        }
        std::mem::swap(batch, &mut state.queue);
        state.bytes = 0;
        Poll::Ready(true)
    }
}

impl State {
    /// Detaches the connection and drops the queued messages. Waking the returned waker makes the connection's task
    /// notice that the connection has ended.
    fn reset(&mut self) -> Option<Waker> {
        self.generation += 1;
        self.attached = false;
        self.queue = VecDeque::new();
        self.bytes = 0;
        self.waker.take()
    }
}

/// The body of the response to a stream request. It ends only when the connection is replaced or the peer removed.
pub(super) struct StreamBody {
    shared: Arc<Shared>,
    peer: Arc<Remote>,
    kind: StreamKind,
    generation: u64,
    encoder: Encoder,
    heartbeat: Interval,
    batch: VecDeque<Message>,
    buffer: BytesMut,
}

impl StreamBody {
    /// Attaches a connection to the peer's queue.
    pub(super) fn attach(shared: Arc<Shared>, peer: Arc<Remote>, kind: StreamKind) -> StreamBody {
        let Attached { generation, replaced, lost } = peer.outbox(kind).attach();
        let (local, remote) = (shared.identity.member(), peer.hex());
        if replaced {
            warn!(
                "stream-writer-type" = kind.name(), "local-member-id" = %local, "remote-peer-id" = %remote,
                "closed TCP streaming connection with remote peer"
            );
        }
        info!(
            "stream-writer-type" = kind.name(), "local-member-id" = %local, "remote-peer-id" = %remote,
            "established TCP streaming connection with remote peer"
        );
        if lost {
            peer.lost_messages(&shared);
        }
        peer.status.activate();
        let mut heartbeat = interval_at(tokio::time::Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let encoder = match kind {
            StreamKind::MsgApp => Encoder::MsgAppV2(MsgAppV2Encoder::default()),
            StreamKind::Message => Encoder::Message,
        };
        let (batch, buffer) = (VecDeque::new(), BytesMut::new());
        StreamBody { shared, peer, kind, generation, encoder, heartbeat, batch, buffer }
    }

    /// Returns the bytes of the next write, or `None` when the connection was replaced or the peer removed.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        if self.batch.is_empty() {
            let taken = self.peer.outbox(self.kind).poll_take(self.generation, &mut self.batch, cx);
            if taken == Poll::Ready(false) {
                return Poll::Ready(None);
            }
        }
        if Pin::new(&mut self.heartbeat).poll_tick(cx).is_ready() {
            self.encoder.encode(&link_heartbeat(), &mut self.buffer);
            // An interval wakes this task only if its last poll returned `Pending`. So the interval is polled again
            // after a tick.
            if Pin::new(&mut self.heartbeat).poll_tick(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        while self.buffer.len() < WRITE_BYTES {
            let Some(message) = self.batch.pop_front() else { break };
            self.encoder.encode(&message, &mut self.buffer);
        }
        if self.buffer.is_empty() {
            return Poll::Pending;
        }
        self.peer.counters.sent_bytes.fetch_add(self.buffer.len() as u64, Ordering::Relaxed);
        Poll::Ready(Some(Frame::data(self.buffer.split().freeze())))
    }
}

impl Drop for StreamBody {
    fn drop(&mut self) {
        let current = self.peer.outbox(self.kind).detach(self.generation);
        if current.is_some() {
            self.shared.handler.disconnected(self.peer.id());
            warn!(
                "stream-writer-type" = self.kind.name(), "local-member-id" = %self.shared.identity.member(),
                "remote-peer-id" = %self.peer.hex(), "lost TCP streaming connection with remote peer"
            );
            self.peer.status.deactivate(self.kind.name(), "write", "the connection was closed");
        }
        if current == Some(true) || !self.batch.is_empty() {
            self.peer.lost_messages(&self.shared);
        }
    }
}

/// The approximate memory that a message takes. The exact size is expensive to compute, so it is computed only
/// once, when the message is encoded.
fn weight(message: &Message) -> usize {
    const FIXED: usize = 128;
    let entries: usize = message.entries.iter().map(|entry| FIXED + entry.data().len()).sum();
    FIXED + entries + message.context().len()
}
