//! A connection whose reads and writes have time limits. So a host that has vanished or hangs does not hold up the
//! other side for ever.
//!
//! The kernel wakes a writer only when a third of its buffer is free, which can be more than a megabyte. So a write
//! that is pending counts as progress for as long as the other side acknowledges bytes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::stream::Stream;
use super::tcp;

/// How often within its time limit a pending call looks for progress.
const CHECKS: u32 = 5;

#[derive(Debug)]
pub struct Limited {
    socket: Stream,
    read: Limit,
    write: Limit,
}

/// How long one direction of a connection may stand still.
#[derive(Debug)]
struct Limit {
    duration: Option<Duration>,
    waiting: Option<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    timer: Pin<Box<Sleep>>,
    /// The bytes in the kernel's queue at the last check, and the number of checks in a row that have found as many.
    queued: Option<usize>,
    checks: u32,
}

impl Limited {
    /// `read` is the time in which the other side must send something, and `write` that in which it must accept
    /// something. `None`: there is no limit.
    pub fn new(socket: Stream, read: Option<Duration>, write: Option<Duration>) -> Limited {
        let limit = |duration| Limit { duration, waiting: None };
        Limited { socket, read: limit(read), write: limit(write) }
    }

    fn check_write<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let queued = || if let Stream::Tcp(stream) = self.socket.socket() { tcp::unacknowledged(stream) } else { None };
        self.write.check(cx, written, queued, "accepted no data")
    }
}

impl Limit {
    /// Returns the result of a read or write, or an error if it has been pending for too long while `queued` has not
    /// changed.
    fn check<T>(
        &mut self,
        cx: &mut Context<'_>,
        done: Poll<io::Result<T>>,
        queued: impl Fn() -> Option<usize>,
        what: &str,
    ) -> Poll<io::Result<T>> {
        let Some(duration) = self.duration.filter(|_| done.is_pending()) else {
            self.waiting = None;
            return done;
        };
        let timer = || Box::pin(sleep(duration / CHECKS));
        let waiting = self.waiting.get_or_insert_with(|| Waiting { timer: timer(), queued: queued(), checks: 0 });
        while waiting.checks < CHECKS {
            ready!(waiting.timer.as_mut().poll(cx));
            let queued = queued();
            let checks = if queued == waiting.queued { waiting.checks + 1 } else { 0 };
            *waiting = Waiting { timer: timer(), queued, checks };
        }
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, format!("the peer has {what} for {duration:?}"))))
    }
}

impl AsyncRead for Limited {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.socket).poll_read(cx, buf);
        self.read.check(cx, read, || None, "sent no data")
    }
}

impl AsyncWrite for Limited {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, buf);
        self.check_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, bufs);
        self.check_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.socket).poll_flush(cx);
        self.check_write(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
