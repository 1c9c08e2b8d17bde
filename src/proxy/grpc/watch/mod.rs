//! The Watch service of the proxy.
//!
//! ```text
//! merger    which clients share a watch, and how far each of them is
//! hub       connects a merger with its clients and a member
//! outbox    the responses that wait for one client
//! ```
//!
//! As in the server, a client's requests are read only while it also reads its responses.

pub(crate) mod hub;
pub mod merger;
pub mod outbox;
#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::Stream;
use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{ResponseHeader, WatchRequest};
use lockstep_server::connection::limits::{Account, WatchMemory};
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic::{Request, Status, Streaming};

use self::hub::{Command, Hub};
use self::merger::{Merger, StreamId, refusal};
use self::outbox::{Backlog, Frame, Outbox, Taken};
use super::caller::{Caller, Rights};
use super::namespace::Namespace;
use super::payloads::Payloads;
use super::raw::{Raw, decode};
use super::shared::{SharedTasks, may_share};
use super::upstream::Upstream;

const PATH: &str = "/etcdserverpb.Watch/Watch";
/// Even if there are always more responses, the next request is read after this many of them.
const RESPONSES_IN_A_ROW: u32 = 64;
/// The memory of a watch in the merger, without its keys and filters.
const WATCH_BYTES: usize = 700;

pub(crate) struct Watches {
    upstream: Arc<Upstream>,
    namespace: Namespace,
    /// By the rights of the clients, and whether they need a leader.
    hubs: SharedTasks<(Rights, bool), Command>,
    last_stream: AtomicU64,
    backlog: Backlog,
    payloads: Payloads,
}

impl Watches {
    pub(crate) fn new(upstream: Arc<Upstream>, namespace: Namespace) -> Watches {
        Watches {
            upstream,
            namespace,
            hubs: SharedTasks::default(),
            last_stream: AtomicU64::new(0),
            backlog: Backlog::default(),
            payloads: Payloads::default(),
        }
    }

    pub(super) fn logging(self, payloads: Payloads) -> Watches {
        Watches { payloads, ..self }
    }

    /// Opens a client's stream.
    pub(crate) async fn admit(&self, request: Request<Streaming<Bytes>>) -> WatchStream {
        let caller = Caller::of(&request);
        self.join(&caller, may_share(&self.upstream, &caller).await, request)
    }

    fn join(&self, caller: &Caller, is_shared: bool, request: Request<Streaming<Bytes>>) -> WatchStream {
        let start = |(rights, needs_leader): &(Rights, bool)| {
            let merger = Merger::within(self.namespace.clone(), self.backlog.clone());
            hub::spawn(self.upstream.clone(), Caller::with(rights, *needs_leader), merger)
        };
        let key = (caller.rights(), caller.needs_leader());
        let hub = if is_shared { self.hubs.get(key, start) } else { start(&key) };
        let id = self.last_stream.fetch_add(1, Ordering::Relaxed);
        let outbox = Arc::new(Outbox::within(self.backlog.clone()));
        let _ = hub.send(Command::Open(id, outbox.clone()));
        let account = request.extensions().get::<Account>().cloned();
        WatchStream {
            id,
            hub,
            outbox,
            requests: Some(request.into_inner()),
            account,
            payloads: self.payloads,
            in_a_row: 0,
            is_over: false,
        }
    }
}

/// One client's stream. It stays open after the client's last request, as in etcd.
pub(crate) struct WatchStream {
    id: StreamId,
    hub: Hub,
    outbox: Arc<Outbox>,
    requests: Option<Streaming<Bytes>>,
    account: Option<Account>,
    payloads: Payloads,
    in_a_row: u32,
    is_over: bool,
}

impl WatchStream {
    /// Charges the memory of the watch that `request` creates.
    fn charge(&self, request: &WatchRequest) -> Result<Option<WatchMemory>, EtcdError> {
        let (Some(account), Some(RequestUnion::CreateRequest(create))) = (&self.account, &request.request_union) else {
            return Ok(None);
        };
        let filter_bytes = create.filters.capacity() * size_of::<i32>();
        let memory = account.hold_watch(WATCH_BYTES + create.key.len() + create.range_end.len() + filter_bytes);
        memory.map(Some).ok_or(EtcdError::TooManyRequests)
    }

    /// Returns `true` if a request has arrived.
    fn poll_request(&mut self, cx: &mut Context<'_>) -> Result<bool, Status> {
        self.in_a_row = 0;
        let Some(requests) = self.requests.as_mut().filter(|_| self.outbox.may_request()) else { return Ok(false) };
        match Pin::new(requests).poll_next(cx) {
            Poll::Ready(Some(message)) => {
                let message = message?;
                self.payloads.received(PATH, &message);
                let request: WatchRequest = decode(message)?;
                match self.charge(&request) {
                    Ok(memory) => {
                        self.outbox.requested();
                        let _ = self.hub.send(Command::Request(self.id, request, memory));
                    }
                    Err(error) => self.outbox.push(refusal(ResponseHeader::default(), error.to_string())),
                }
                Ok(true)
            }
            Poll::Ready(None) => {
                self.requests = None;
                Ok(false)
            }
            Poll::Pending => Ok(false),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, Status>> {
        loop {
            if self.in_a_row >= RESPONSES_IN_A_ROW {
                self.poll_request(cx)?;
            }
            match self.outbox.poll_take(cx) {
                Poll::Ready(Taken::Frame(frame)) => {
                    self.in_a_row += 1;
                    if self.payloads.are_logged {
                        let mut message = Vec::new();
                        let _ = frame.encode(&mut message);
                        self.payloads.returned(PATH, &message);
                    }
                    return Poll::Ready(Ok(frame));
                }
                Poll::Ready(Taken::CaughtUp) => drop(self.hub.send(Command::CaughtUp(self.id))),
                Poll::Ready(Taken::End(status)) => return Poll::Ready(Err(status)),
                Poll::Pending if self.poll_request(cx)? => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

impl Stream for WatchStream {
    type Item = Result<Frame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let polled = self.poll(cx);
        self.is_over = matches!(polled, Poll::Ready(Err(_)));
        polled.map(Some)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let _ = self.hub.send(Command::Close(self.id));
    }
}

/// Encodes frames, and leaves requests as bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = Frame;
    type Decode = Bytes;
    type Encoder = WatchCodec;
    type Decoder = Raw;

    fn encoder(&mut self) -> WatchCodec {
        WatchCodec
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for WatchCodec {
    type Item = Frame;
    type Error = Status;

    fn encode(&mut self, frame: Frame, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        frame.encode(into).map_err(|error| Status::internal(error.to_string()))
    }

    /// The buffer is small, because there may be many thousands of streams.
    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(512, 32 << 10)
    }
}
