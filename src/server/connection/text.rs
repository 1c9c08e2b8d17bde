//! The socket of a connection that speaks HTTP/1. Charges it for the head of a request, until there is an answer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use axum::body::Bytes;
use hyper::rt::{Sleep, Timer};
use lockstep_host::net::stream::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::limits::Account;
use super::serve::{HEADER_LIMIT, Presence};

/// How much of a request's head hyper reads before it refuses the request.
const MAX_HEAD_BYTES: usize = 400 << 10;
/// A head that occupies no more than this is not charged: it counts as part of the connection itself.
const FREE_BYTES: usize = 16 << 10;

pub(super) struct Text {
    stream: Stream,
    /// Bytes that were read from `stream` earlier, and are passed on first.
    received: Bytes,
    account: Account,
    /// What was received since the last answer. All of it may belong to one incomplete head.
    begun: usize,
    charged: usize,
    reads: HeadTimer,
    _presence: Presence,
}

/// hyper starts its limit for a head when the connection becomes idle. This timer counts the socket's reads, and starts
/// the limit with the next one. So idle connections stay open.
#[derive(Clone, Default)]
pub(super) struct HeadTimer(Arc<AtomicUsize>);

/// hyper polls this after each read that does not complete a head.
struct HeadLimit {
    timer: HeadTimer,
    earlier_reads: usize,
    running: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl Timer for HeadTimer {
    fn sleep(&self, _: Duration) -> Pin<Box<dyn Sleep>> {
        Box::pin(HeadLimit { timer: self.clone(), earlier_reads: self.0.load(Ordering::Relaxed), running: None })
    }

    fn sleep_until(&self, _: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(HEADER_LIMIT)
    }
}

impl Sleep for HeadLimit {}

impl Future for HeadLimit {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.timer.0.load(Ordering::Relaxed) == self.earlier_reads {
            return Poll::Pending;
        }
        self.running.get_or_insert_with(|| Box::pin(tokio::time::sleep(HEADER_LIMIT))).as_mut().poll(cx)
    }
}

impl Text {
    pub(super) fn new(stream: Stream, received: Bytes, account: Account, presence: Presence) -> Text {
        Text { stream, received, account, begun: 0, charged: 0, reads: HeadTimer::default(), _presence: presence }
    }

    pub(super) fn head_timer(&self) -> HeadTimer {
        self.reads.clone()
    }

    /// Adjusts the connection's charge. Returns `false` if that exceeds a limit.
    fn charge(&mut self) -> bool {
        let held = if self.begun > FREE_BYTES { self.begun } else { 0 };
        if held > self.charged {
            if !self.account.receive(held - self.charged) {
                return false;
            }
        } else if held < self.charged {
            self.account.release(self.charged - held);
        }
        self.charged = held;
        true
    }
}

impl Drop for Text {
    fn drop(&mut self) {
        if self.charged > 0 {
            self.account.release(self.charged);
        }
    }
}

impl AsyncRead for Text {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = match this.received.len().min(buf.remaining()) {
            0 => Pin::new(&mut this.stream).poll_read(cx, buf),
            count => {
                buf.put_slice(&this.received.split_to(count));
                Poll::Ready(Ok(()))
            }
        };
        if polled.is_ready() {
            this.reads.0.fetch_add(1, Ordering::Relaxed);
            this.begun = (this.begun + buf.filled().len() - before).min(MAX_HEAD_BYTES);
            if !this.charge() {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
        }
        polled
    }
}

impl AsyncWrite for Text {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.begun = 0;
        Pin::new(&mut this.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.begun = 0;
        Pin::new(&mut this.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// An encrypted connection can hold data that the socket did not take.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
