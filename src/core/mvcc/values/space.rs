//! Knows which blocks hold values, and which are free. None of this is stored: a start derives it from the stubs.
//!
//! Values follow each other without gaps, but a block is written only once until it is free again. So a torn write
//! never touches a committed value.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::mvcc::backend::BUG;
use crate::mvcc::blocks::BLOCK_BYTES;
use crate::tunable::Tunable;

/// So many unused bytes in used blocks are not worth moving anything.
const TOLERATED_BYTES: Tunable = Tunable::new(128 << 10, 8 << 10);

/// All ranges are in bytes.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// For each block of the file, how many of its bytes belong to values.
    filled: Vec<u16>,
    filled_bytes: u64,
    used_blocks: u64,
    /// The runs of free blocks: the end of each by its start, and the same runs as length and start.
    free: BTreeMap<u64, u64>,
    by_length: BTreeSet<(u64, u64)>,
}

impl Space {
    /// Records a value. Returns `false` if a block cannot have room for it.
    pub(super) fn add(&mut self, place: Range<u64>) -> bool {
        self.filled.resize(self.filled.len().max(place.end.div_ceil(BLOCK_BYTES) as usize), 0);
        self.filled_bytes += place.end - place.start;
        shares(place).all(|(block, bytes)| {
            self.used_blocks += u64::from(self.filled[block] == 0);
            self.filled[block] += bytes;
            u64::from(self.filled[block]) <= BLOCK_BYTES
        })
    }

    /// Forgets a value. Returns the blocks that are now empty, which are not free until [`Space::free`].
    pub(super) fn remove(&mut self, place: Range<u64>) -> Option<Range<u64>> {
        self.filled_bytes -= place.end - place.start;
        let mut emptied = None;
        for (block, bytes) in shares(place) {
            self.filled[block] -= bytes;
            if self.filled[block] == 0 {
                self.used_blocks -= 1;
                let start = block as u64 * BLOCK_BYTES;
                emptied.get_or_insert(start..start).end += BLOCK_BYTES;
            }
        }
        emptied
    }

    /// Frees all blocks within `gap` that have no value.
    pub(super) fn free_unused(&mut self, gap: Range<u64>) {
        let (mut start, end) = (gap.start, gap.end / BLOCK_BYTES * BLOCK_BYTES);
        for block in gap.start / BLOCK_BYTES..(end / BLOCK_BYTES).min(self.filled.len() as u64) {
            if self.filled[block as usize] > 0 {
                self.free(start..block * BLOCK_BYTES);
                start = (block + 1) * BLOCK_BYTES;
            }
        }
        self.free(start..end);
    }

    pub(super) fn free(&mut self, mut run: Range<u64>) {
        if run.is_empty() {
            return;
        }
        self.assert_unused(&run);
        let previous = self.free.range(..run.end).next_back();
        assert!(previous.is_none_or(|(_, end)| *end <= run.start), "{BUG}: blocks of {run:?} are freed twice");
        if let Some((&before, _)) = previous.filter(|(_, end)| **end == run.start) {
            run.start = self.take_at(before).expect("it was just found").start;
        }
        if let Some(after) = self.take_at(run.end) {
            run.end = after.end;
        }
        self.free.insert(run.start, run.end);
        self.by_length.insert((run.end - run.start, run.start));
        assert_eq!(self.free.len(), self.by_length.len(), "{BUG}: the lists of free blocks differ");
    }

    /// Takes a run of free blocks for a value of this length. Prefers the shortest run that has room for a few such
    /// values, because what does not fit at the end of a run is wasted.
    pub(super) fn take(&mut self, bytes: u64) -> Option<Range<u64>> {
        let shortest = |least| self.by_length.range((least, 0)..).next();
        let &(_, start) = shortest(bytes.max(4 * bytes.min(BLOCK_BYTES))).or_else(|| shortest(bytes))?;
        self.take_at(start).inspect(|run| self.assert_unused(run))
    }

    /// Whether the used blocks are less than half full.
    pub(super) fn is_wasteful(&self) -> bool {
        self.used_blocks * BLOCK_BYTES > 2 * self.filled_bytes + TOLERATED_BYTES.get_u64()
    }

    /// Whether the blocks of a value are less than three fifths full.
    pub(super) fn is_sparse(&self, place: Range<u64>) -> bool {
        let filled: u64 = shares(place.clone()).map(|(block, _)| u64::from(self.filled[block])).sum();
        5 * filled < 3 * shares(place).count() as u64 * BLOCK_BYTES
    }

    /// Looks only at the first and the last block, which a run could share with its neighbours.
    fn assert_unused(&self, run: &Range<u64>) {
        let is_whole = run.start.is_multiple_of(BLOCK_BYTES) && run.end.is_multiple_of(BLOCK_BYTES);
        let is_empty = |offset: u64| self.filled.get((offset / BLOCK_BYTES) as usize).is_none_or(|bytes| *bytes == 0);
        assert!(is_whole && is_empty(run.start) && is_empty(run.end - 1), "{BUG}: blocks of {run:?} are in use");
    }

    fn take_at(&mut self, start: u64) -> Option<Range<u64>> {
        let end = self.free.remove(&start)?;
        self.by_length.remove(&(end - start, start));
        Some(start..end)
    }
}

/// The blocks of a value, and how many of its bytes are in each.
fn shares(place: Range<u64>) -> impl Iterator<Item = (usize, u16)> {
    (place.start / BLOCK_BYTES..place.end.div_ceil(BLOCK_BYTES)).map(move |block| {
        let start = block * BLOCK_BYTES;
        (block as usize, (place.end.min(start + BLOCK_BYTES) - place.start.max(start)) as u16)
    })
}
