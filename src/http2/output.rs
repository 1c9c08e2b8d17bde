//! What waits to be written to the socket.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::AsyncWrite;

/// Bodies produce nothing while this much waits.
const FULL_BYTES: usize = 256 << 10;
/// The connection reads nothing while this much waits: the client then sends what must be answered, such as pings, and
/// does not read the answers.
const CLOGGED_BYTES: usize = 1 << 20;
/// Data of this size is written from where it is. Less is copied, so that many answers leave together.
const SHARED_BYTES: usize = 2 << 10;
/// The number of pieces that one system call writes.
const PIECES: usize = 64;
/// A larger buffer is not kept.
const KEPT_BYTES: usize = 256 << 10;

thread_local! {
    /// The buffer for small data. A connection has it only while it has something to write, so that the many idle ones
    /// of a thread need none.
    static SPARE: Cell<BytesMut> = Cell::default();
}

#[derive(Default)]
pub(crate) struct Output {
    pieces: VecDeque<Bytes>,
    pieces_bytes: usize,
    /// What comes after the pieces.
    pub tail: BytesMut,
    has_flushed: bool,
}

impl Output {
    /// Call this before anything is written in a turn of the connection.
    pub(crate) fn begin(&mut self) {
        if self.tail.capacity() == 0 {
            self.tail = SPARE.take();
        }
    }

    pub(crate) fn push(&mut self, data: Bytes) {
        if data.len() < SHARED_BYTES {
            return self.tail.extend_from_slice(&data);
        }
        if !self.tail.is_empty() {
            self.pieces_bytes += self.tail.len();
            self.pieces.push_back(self.tail.split().freeze());
        }
        self.pieces_bytes += data.len();
        self.pieces.push_back(data);
    }

    fn bytes(&self) -> usize {
        self.pieces_bytes + self.tail.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes() >= FULL_BYTES
    }

    pub(crate) fn is_clogged(&self) -> bool {
        self.bytes() >= CLOGGED_BYTES
    }

    /// Writes everything, as far as the socket takes it.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        mut to: Pin<&mut impl AsyncWrite>,
    ) -> Poll<io::Result<()>> {
        while self.bytes() > 0 {
            self.has_flushed = false;
            let written = if self.pieces.is_empty() {
                ready!(to.as_mut().poll_write(cx, &self.tail))?
            } else if to.is_write_vectored() {
                let mut slices = [IoSlice::new(&[]); PIECES];
                let all = self.pieces.iter().map(|piece| &piece[..]).chain([&self.tail[..]]);
                let count = slices.iter_mut().zip(all).map(|(slice, piece)| *slice = IoSlice::new(piece)).count();
                ready!(to.as_mut().poll_write_vectored(cx, &slices[..count]))?
            } else {
                ready!(to.as_mut().poll_write(cx, &self.pieces[0]))?
            };
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.advance(written);
        }
        let spare = std::mem::take(&mut self.tail);
        if (1..=KEPT_BYTES).contains(&spare.capacity()) {
            SPARE.set(spare);
        }
        if !self.has_flushed {
            ready!(to.poll_flush(cx))?;
            self.has_flushed = true;
        }
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(piece) = self.pieces.front_mut() {
            let count = written.min(piece.len());
            self.pieces_bytes -= count;
            written -= count;
            if count < piece.len() {
                return piece.advance(count);
            }
            self.pieces.pop_front();
        }
        if written == self.tail.len() {
            self.tail.clear();
        } else {
            self.tail.advance(written);
        }
    }
}
