//! A connection whose reads and writes have time limits. So a host that has vanished or hangs does not hold up the
//! other side for ever.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::stream::Stream;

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
    waiting: Option<Pin<Box<Sleep>>>,
}

impl Limited {
    /// `read` is the time in which the other side must send something, and `write` that in which it must accept
    /// something. `None`: there is no limit.
    pub fn new(socket: Stream, read: Option<Duration>, write: Option<Duration>) -> Limited {
        let limit = |duration| Limit { duration, waiting: None };
        Limited { socket, read: limit(read), write: limit(write) }
    }
}

impl Limit {
    /// Returns the result of a read or write, or an error if it has been pending for too long.
    fn check<T>(&mut self, cx: &mut Context<'_>, done: Poll<io::Result<T>>, what: &str) -> Poll<io::Result<T>> {
        let Some(duration) = self.duration.filter(|_| done.is_pending()) else {
            self.waiting = None;
            return done;
        };
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(sleep(duration)));
        ready!(waiting.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, format!("the peer has {what} for {duration:?}"))))
    }

    fn check_write<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.check(cx, written, "accepted no data")
    }
}

impl AsyncRead for Limited {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.socket).poll_read(cx, buf);
        self.read.check(cx, read, "sent no data")
    }
}

impl AsyncWrite for Limited {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, buf);
        self.write.check_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, bufs);
        self.write.check_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.socket).poll_flush(cx);
        self.write.check_write(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
