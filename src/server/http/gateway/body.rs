//! Reads the body of a request, one JSON value after the other. There are two limits: one for the size of each
//! value, and one for the memory of the unfinished bodies of all connections. Memory is charged for the bytes that
//! were received, not for the announced length.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use lockstep_host::golang::json_scan::{Scanner, Step};
use lockstep_proto::schema::Message;
use prost::bytes::{Buf, Bytes, BytesMut};
use tokio_stream::StreamExt;
use tonic::Status;

use super::decode;

/// The maximum size of the unfinished bodies of all connections together.
pub(super) const ALL_BODIES_BYTES: usize = 256 << 20;
/// How many bytes of each body are not charged to the budget.
const FREE_BYTES: usize = 16 << 10;
/// A request fails if no bytes of its body arrive for this long. On a websocket, this applies only within a value.
const IDLE_LIMIT: Duration = Duration::from_secs(60);

/// The memory budget of all unfinished bodies.
#[derive(Debug)]
pub(super) struct Budget {
    left: AtomicUsize,
}

impl Budget {
    pub(super) fn new(bytes: usize) -> Arc<Budget> {
        Arc::new(Budget { left: AtomicUsize::new(bytes) })
    }
}

/// The memory that one body has taken from the budget.
struct Permit {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Permit {
    fn grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes + FREE_BYTES);
        let taken = more == 0
            || self
                .budget
                .left
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(more))
                .is_ok();
        if taken {
            self.bytes += more;
        }
        taken
    }

    fn release(&mut self) {
        self.budget.left.fetch_add(std::mem::take(&mut self.bytes), Ordering::Relaxed);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release();
    }
}

/// Why there is no next value.
pub(super) enum Stop {
    /// The body has ended.
    End,
    Failed(Status),
}

/// The JSON values of a request's body.
pub(super) struct Values {
    body: BodyDataStream,
    message: &'static Message,
    /// The maximum size of a value.
    limit: usize,
    /// The length of the body as announced by the request.
    announced: Option<usize>,
    /// The time limit for the first bytes of the next value.
    pause: Duration,
    buffer: BytesMut,
    /// How many bytes of `buffer` the scanner has processed.
    scanned: usize,
    scanner: Scanner,
    permit: Permit,
}

impl Values {
    pub(super) fn new(body: Body, message: &'static Message, limit: usize, budget: Arc<Budget>) -> Values {
        let announced = body.size_hint().upper().and_then(|n| usize::try_from(n).ok());
        Values {
            body: body.into_data_stream(),
            message,
            limit,
            announced,
            pause: IDLE_LIMIT,
            buffer: BytesMut::new(),
            scanned: 0,
            scanner: Scanner::default(),
            permit: Permit { budget, bytes: 0 },
        }
    }

    /// Lets the client pause between two values for any time.
    pub(super) fn allow_pauses(&mut self) {
        self.pause = Duration::MAX;
    }

    /// Reads the next JSON value and converts it to the bytes of its protobuf message. An error in the JSON has
    /// Go's text and the code `Unknown`. A caller that reports this error to the client must replace the code by
    /// `InvalidArgument`.
    pub(super) async fn next(&mut self) -> Result<Bytes, Stop> {
        loop {
            loop {
                self.scanned += self.scanner.ordinary(&self.buffer[self.scanned..]);
                let Some(&byte) = self.buffer.get(self.scanned) else { break };
                match self.scanner.step(byte).map_err(|e| Stop::Failed(Status::unknown(e)))? {
                    Step::Before => self.buffer.advance(1),
                    Step::Inside => self.scanned += 1,
                    Step::Ends => {
                        self.scanned += 1;
                        return self.take();
                    }
                    Step::Ended => return self.take(),
                }
            }
            let limit = if self.buffer.is_empty() { self.pause } else { IDLE_LIMIT };
            match tokio::time::timeout(limit, self.body.next()).await {
                Ok(Some(Ok(more))) => {
                    let size = self.buffer.len() + more.len();
                    if size > self.limit {
                        let size = self.announced.unwrap_or(size);
                        return Err(Stop::Failed(Status::resource_exhausted(format!(
                            "grpc: received message larger than max ({size} vs. {})",
                            self.limit
                        ))));
                    }
                    if !self.permit.grow_to(size) {
                        return Err(Stop::Failed(crate::connection::limits::exhausted()));
                    }
                    self.buffer.extend_from_slice(&more);
                }
                Ok(None) => {
                    return match self.scanner.end() {
                        None => Err(Stop::End),
                        Some(true) => self.take(),
                        Some(false) => Err(Stop::Failed(Status::unknown("unexpected EOF"))),
                    };
                }
                // The client has disconnected, or has sent nothing for too long.
                Ok(Some(Err(_))) | Err(_) => return Err(Stop::Failed(Status::unknown("unexpected EOF"))),
            }
        }
    }

    fn take(&mut self) -> Result<Bytes, Stop> {
        let value = self.buffer.split_to(self.scanned);
        self.scanned = 0;
        self.scanner = Scanner::default();
        let decoded = decode::decode(self.message, value.trim_ascii());
        self.permit.release();
        decoded.map(Bytes::from).map_err(|e| Stop::Failed(Status::unknown(e)))
    }
}
