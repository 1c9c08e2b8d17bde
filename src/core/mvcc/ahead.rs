//! Reads the values of consecutive rows in larger pieces.
//!
//! A read of one value costs more for the system call than for the bytes. So [`Ahead`] reads the bytes behind a
//! requested value, too, and keeps them for a moment. How many it reads depends on how many of the last ones were of
//! use: if a store was overwritten often, the order of its values is random.

use crate::ports::disk::DiskFile;

/// A value that was moved elsewhere must not displace what was read ahead.
const PIECES: usize = 4;
const LEAST_BYTES: usize = 512;
const MOST_BYTES: usize = 256 << 10;

/// The latest pieces of a file that does not change.
#[derive(Debug)]
pub(super) struct Ahead {
    /// The length of the file.
    end: u64,
    /// The least recently used one is the first.
    pieces: Vec<Piece>,
    /// How much is read next.
    bytes: usize,
}

#[derive(Debug)]
struct Piece {
    offset: u64,
    bytes: Vec<u8>,
    used: usize,
}

impl Piece {
    fn get(&self, offset: u64, len: usize) -> Option<&[u8]> {
        let from = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        self.bytes.get(from..from.checked_add(len)?)
    }
}

impl Ahead {
    pub(super) fn new(end: u64) -> Ahead {
        Ahead { end, pieces: Vec::new(), bytes: LEAST_BYTES }
    }

    /// Returns the `len` bytes at `offset`, or `None` if they cannot be read. The caller then reads them itself, and
    /// gets the error if there is one.
    pub(super) fn read(&mut self, file: &dyn DiskFile, offset: u64, len: usize) -> Option<&[u8]> {
        let held = self.pieces.iter().rposition(|piece| piece.get(offset, len).is_some());
        let mut piece = match held {
            Some(at) => self.pieces.remove(at),
            None => self.next(file, offset, len)?,
        };
        piece.used += len;
        self.pieces.push(piece);
        self.pieces.last()?.get(offset, len)
    }

    /// Reads the piece that begins at `offset`, in place of the least recently used one.
    fn next(&mut self, file: &dyn DiskFile, offset: u64, least: usize) -> Option<Piece> {
        let mut bytes = Vec::new();
        if self.pieces.len() == PIECES {
            let old = self.pieces.remove(0);
            let was_useful = old.used >= old.bytes.len() / 2;
            self.bytes = if was_useful { self.bytes * 2 } else { self.bytes / 2 }.clamp(LEAST_BYTES, MOST_BYTES);
            bytes = old.bytes;
        }
        let left = usize::try_from(self.end.checked_sub(offset)?).unwrap_or(usize::MAX);
        bytes.resize(self.bytes.max(least).min(left), 0);
        (bytes.len() >= least && file.read_at(offset, &mut bytes).is_ok()).then_some(Piece { offset, bytes, used: 0 })
    }
}
