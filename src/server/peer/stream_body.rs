//! The response body that writes the messages of an [`Outbox`](super::outbox::Outbox) into a peer's connection.
//!
//! The body takes all queued messages at once and encodes them into one buffer, so that a burst of messages needs
//! only one write. It needs no task of its own: hyper polls the body, and the outbox wakes hyper's task.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hyper::body::Frame;
use lockstep_host::net::peer_codec::{Encoder, MsgAppV2Encoder, link_heartbeat};
use lockstep_proto::raftpb::Message;
use tokio::time::{Interval, MissedTickBehavior, interval_at};
use tracing::{info, warn};

use super::Shared;
use super::outbox::{Attached, StreamKind};
use super::remote::Remote;
use crate::pool::beat;

/// The buffer is passed to hyper when it has reached this size, so that the first messages are sent while the rest
/// is being encoded.
const WRITE_BYTES: usize = 256 * 1024;
/// The interval of the heartbeats: less than a third of the reader's timeout, so that one late heartbeat does not end
/// the stream, and a whole number of [beats](beat).
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1_500);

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
    pub(super) fn attach(
        shared: Arc<Shared>,
        peer: Arc<Remote>,
        kind: StreamKind,
        takes_envelopes: bool,
    ) -> StreamBody {
        let Attached { generation, replaced, lost } = peer.outbox(kind).attach(takes_envelopes);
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
        let first = beat::nearest(tokio::time::Instant::now() + HEARTBEAT_INTERVAL);
        let mut heartbeat = interval_at(first, HEARTBEAT_INTERVAL);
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
            self.peer.disconnected(&self.shared);
            self.peer.report_if_gone(&self.shared);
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
