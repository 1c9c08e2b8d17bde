//! The sizes of the log's entries, recorded only per chunk of consecutive entries. That is precise enough to find
//! the index at which the last N bytes of the log begin.

use std::collections::VecDeque;

/// The log as a list of chunks. Each chunk is one entry or several consecutive ones, and costs 16 bytes of memory.
#[derive(Debug)]
pub(super) struct Sizes {
    /// For each chunk, ascending: the index of its last entry, and the total size of the log up to that entry. The
    /// total includes released entries whose sizes were recorded here.
    chunks: VecDeque<(u64, u64)>,
    chunk_bytes: u64,
}

impl Sizes {
    /// A chunk ends with the entry that brings the chunk's size to `chunk_bytes` or more.
    pub(super) fn new(chunk_bytes: u64) -> Sizes {
        Sizes { chunks: VecDeque::new(), chunk_bytes }
    }

    /// Adds the entries after the last recorded one, up to the index `last`. Together they take `bytes` bytes.
    pub(super) fn push(&mut self, last: u64, bytes: u64) {
        let total = self.total();
        let begin = self.chunks.iter().nth_back(1).map_or(0, |chunk| chunk.1);
        match self.chunks.back_mut() {
            Some(chunk) if total - begin < self.chunk_bytes => *chunk = (last, total + bytes),
            _ => self.chunks.push_back((last, total + bytes)),
        }
    }

    /// Removes entry `index` and all entries after it. A chunk that loses only some of its entries keeps its
    /// recorded size.
    pub(super) fn truncate_from(&mut self, index: u64) {
        while self.chunks.back().is_some_and(|chunk| chunk.0 >= index) {
            let (_, total) = self.chunks.pop_back().expect("checked");
            let before = self.chunks.back().map_or(0, |chunk| chunk.0);
            if before + 1 < index {
                self.chunks.push_back((index - 1, total));
                return;
            }
        }
    }

    /// Removes the chunks that end at or below `index`, except the last of them: its total size is needed to compute
    /// the sizes of the chunks after it.
    pub(super) fn release(&mut self, index: u64) {
        while self.chunks.get(1).is_some_and(|chunk| chunk.0 <= index) {
            self.chunks.pop_front();
        }
    }

    /// Returns the highest index for which the entries after it, up to and including `end`, have at least `bytes`
    /// bytes together. The index is rounded down to the end of a chunk. Returns 0 if all entries up to `end` have
    /// fewer bytes.
    pub(super) fn step_back(&self, end: u64, bytes: u64) -> u64 {
        let upto = self.chunks.partition_point(|chunk| chunk.0 <= end);
        let Some((_, total)) = upto.checked_sub(1).and_then(|last| self.chunks.get(last)) else { return 0 };
        let before = self.chunks.partition_point(|chunk| chunk.1 + bytes <= *total);
        before.checked_sub(1).map_or(0, |chunk| self.chunks[chunk].0)
    }

    /// The size of the chunks that end after `index`.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        let upto = self.chunks.partition_point(|chunk| chunk.0 <= index);
        self.total() - upto.checked_sub(1).map_or(0, |last| self.chunks[last].1)
    }

    fn total(&self) -> u64 {
        self.chunks.back().map_or(0, |chunk| chunk.1)
    }
}
