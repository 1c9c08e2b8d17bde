//! The state of the streams of a connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use tokio::time::Instant;

use crate::Service;
use crate::head::Head;
use crate::received::Inbox;

/// The flow-control window of a stream: a message of this size needs no round trip for more.
pub(crate) const WINDOW_BYTES: u32 = 1 << 20;
/// How many streams that have ended are remembered.
const REMEMBERED: usize = 64;

pub(crate) struct Stream<S: Service> {
    pub receiving: Receiving<S::Call>,
    /// How much the client may still send.
    pub receive_window: i64,
    /// What the service has taken, and the client was not granted again.
    pub taken: u32,
    /// How much of the announced body is missing.
    pub missing: Option<u64>,
    /// How much the client takes. Negative if it has made its windows smaller.
    pub send_window: i64,
    /// The place of the future that works on the answer.
    pub place: Option<usize>,
    pub sending: Option<Box<Sending<S::Body>>>,
    pub deadline: Option<Instant>,
}

/// What the client still sends.
pub(crate) enum Receiving<C> {
    /// The message of a unary call. `held` is the message if only the end of the stream is missing.
    Message {
        head: Arc<Head>,
        call: C,
        held: Bytes,
    },
    Body(Arc<Inbox>),
    Ended,
}

/// An answer of which the head was sent.
pub(crate) struct Sending<B> {
    /// `None` while its next frame is awaited, and after the last one.
    pub body: Option<B>,
    pub data: Bytes,
    pub trailers: Option<HeaderMap>,
    /// Whether the body has ended. The stream then ends after `data` and `trailers`.
    pub is_complete: bool,
    /// Whether the stream is in the queue for space or for the window of the connection.
    pub is_queued: bool,
    /// The length of the body's last frame.
    pub frame_bytes: usize,
}

impl<B> Default for Sending<B> {
    fn default() -> Sending<B> {
        Sending { body: None, data: Bytes::new(), trailers: None, is_complete: false, is_queued: false, frame_bytes: 0 }
    }
}

pub(crate) struct Streams<S: Service> {
    pub open: BTreeMap<u32, Stream<S>>,
    /// How many of them wait for the message of a unary call.
    pub expecting: usize,
    /// The newest stream of the client.
    pub last: u32,
    /// The newest stream at the time when the service last had its turn.
    pub last_processed: u32,
    /// Streams that have ended lately, and whether the server has ended them before the client.
    ended: [(u32, bool); REMEMBERED],
    next_ended: usize,
}

impl<S: Service> Default for Streams<S> {
    fn default() -> Streams<S> {
        let ended = [(0, false); REMEMBERED];
        Streams { open: BTreeMap::new(), expecting: 0, last: 0, last_processed: 0, ended, next_ended: 0 }
    }
}

impl<S: Service> Streams<S> {
    /// Whether a stream is open, and the service has not worked on it yet.
    pub(crate) fn is_unprocessed(&self, number: u32) -> bool {
        let waits = |stream: &Stream<S>| matches!(stream.receiving, Receiving::Message { .. });
        self.open.get(&number).is_some_and(|stream| number > self.last_processed || waits(stream))
    }

    pub(crate) fn remember(&mut self, stream: u32, is_early: bool) {
        self.ended[self.next_ended] = (stream, is_early);
        self.next_ended = (self.next_ended + 1) % REMEMBERED;
    }

    /// Whether a stream has ended lately, and if so, whether the client could not know that.
    pub(crate) fn ended(&self, stream: u32) -> Option<bool> {
        self.ended.iter().find(|ended| ended.0 == stream).map(|ended| ended.1)
    }
}
