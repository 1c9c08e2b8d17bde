//! The outgoing side of a stream: a bounded queue of messages for the connection that a peer has dialled.
//!
//! When a connection is lost or replaced, its queued messages are dropped. The peer may have restarted, and must not
//! receive messages that were meant for its former process.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use lockstep_proto::raftpb::Message;
use parking_lot::Mutex;

/// The maximum number of messages in a queue, as in etcd.
const QUEUE_MESSAGES: usize = 4096;
/// The maximum total size of the messages in a queue, which etcd does not limit. An empty queue accepts a message
/// of any size.
const QUEUE_BYTES: usize = 64 * 1024 * 1024;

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
    /// Whether the peer has asked for the envelopes of relays on this connection.
    takes_envelopes: bool,
    queue: VecDeque<Message>,
    bytes: usize,
    waker: Option<Waker>,
}

/// The result of queueing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pushed {
    Queued,
    Full,
    /// No connection for this message is attached, and the message was left with the caller.
    Detached,
}

pub(super) struct Attached {
    pub generation: u64,
    /// Whether this connection replaced another one.
    pub replaced: bool,
    /// Whether messages of the previous connection were dropped from the queue.
    pub lost: bool,
}

impl Outbox {
    /// Queues a message, which is sent after the next call of [`Outbox::wake`].
    pub(super) fn push(&self, message: &mut Message, is_envelope: bool) -> Pushed {
        let bytes = weight(message);
        let mut state = self.state.lock();
        if !state.attached || (is_envelope && !state.takes_envelopes) {
            return Pushed::Detached;
        }
        // A member that catches up through this peer must not hold back the peer's own appends.
        let most_bytes = if is_envelope { QUEUE_BYTES / 8 } else { QUEUE_BYTES };
        if state.queue.len() >= QUEUE_MESSAGES || (state.bytes + bytes > most_bytes && !state.queue.is_empty()) {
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

    pub(super) fn is_attached(&self) -> bool {
        self.state.lock().attached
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
    pub(super) fn attach(&self, takes_envelopes: bool) -> Attached {
        let mut state = self.state.lock();
        let (replaced, lost) = (state.attached, !state.queue.is_empty());
        let waker = state.reset();
        (state.attached, state.takes_envelopes) = (true, takes_envelopes);
        let generation = state.generation;
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Attached { generation, replaced, lost }
    }

    /// Detaches a connection that has closed, and returns whether queued messages were lost with it. Returns `None`
    /// if this connection was already detached.
    pub(super) fn detach(&self, generation: u64) -> Option<bool> {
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
    pub(super) fn poll_take(&self, generation: u64, batch: &mut VecDeque<Message>, cx: &Context<'_>) -> Poll<bool> {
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

/// The approximate memory that a message takes. The exact size is expensive to compute, so it is computed only
/// once, when the message is encoded.
fn weight(message: &Message) -> usize {
    const FIXED: usize = 128;
    let entries: usize = message.entries.iter().map(|entry| FIXED + entry.data().len()).sum();
    FIXED + entries + message.context().len()
}
