//! A block of the key index: neighbouring keys, and the search among them.

use super::{BLOCK_MAX, Size};
use crate::mvcc::key_index::KeyIndex;

#[derive(Debug, Default)]
pub(super) struct Block {
    pub entries: Vec<Entry>,
    /// The length of the prefix that all keys of the block share.
    shared: usize,
    /// For each key, the eight bytes after the shared prefix, as a number. A search compares whole keys only if
    /// these numbers are equal.
    heads: Vec<u64>,
    /// The keys that exist at the newest revision.
    pub live: Size,
    /// The main revision at which a key of this block was last created or deleted, or a later one.
    pub live_changed: i64,
    /// The main revision at which a value last changed its length, if that is after `live_changed`.
    pub resized: i64,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub key: Box<[u8]>,
    pub index: KeyIndex,
}

impl Entry {
    /// The size at the newest revision.
    pub(super) fn size(&self) -> Size {
        self.size_with(self.index.value_bytes())
    }

    pub(super) fn size_with(&self, value_bytes: Option<u64>) -> Size {
        value_bytes.map_or(Size::default(), |bytes| Size { keys: 1, bytes: self.key.len() as u64 + bytes })
    }

    /// The rows that a compaction will remove: former values, and deletions.
    pub(super) fn history(&self) -> Size {
        let rows = self.index.marks().map(|mark| self.size_with(mark.value_bytes().or(Some(0))));
        rows.sum::<Size>() - self.size()
    }
}

impl Block {
    pub(super) fn with_room() -> Block {
        Block { entries: Vec::with_capacity(BLOCK_MAX.get()), ..Block::default() }
    }

    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(first) = self.entries.first() else {
            return Err(0);
        };
        let shared = &first.key[..self.shared];
        if !key.starts_with(shared) {
            return Err(if key < shared { 0 } else { self.entries.len() });
        }
        let head = head(key, self.shared);
        let from = count_below(&self.heads, head);
        let equal = match self.heads.get(from + 1) {
            Some(next) if *next == head => self.heads[from..].partition_point(|h| *h == head),
            _ => usize::from(self.heads.get(from) == Some(&head)),
        };
        // If the head has the whole rest of the key, the other key need not be read.
        if equal == 1 && key.len() <= self.shared + 8 && key.len() == self.entries[from].key.len() {
            return Ok(from);
        }
        let found = self.entries[from..from + equal].binary_search_by(|e| (*e.key).cmp(key));
        found.map(|at| from + at).map_err(|at| from + at)
    }

    pub(super) fn insert(&mut self, at: usize, entry: Entry) {
        let shared = match self.entries.first() {
            Some(first) => shared_len(&first.key[..self.shared], &entry.key),
            None => entry.key.len(),
        };
        self.heads.insert(at, head(&entry.key, shared));
        self.entries.insert(at, entry);
        if shared < self.shared {
            self.measure();
        }
        self.shared = shared;
    }

    /// Recomputes the shared prefix and the heads.
    pub(super) fn measure(&mut self) {
        self.shared = match &self.entries[..] {
            [first, .., last] => shared_len(&first.key, &last.key),
            [only] => only.key.len(),
            [] => 0,
        };
        self.heads.clear();
        self.heads.extend(self.entries.iter().map(|e| head(&e.key, self.shared)));
    }

    /// Splits the block in the middle, and returns the right part. `inserted` is the position of the entry that was
    /// just inserted. If this is the last position, only that entry is split off. So when keys arrive in order, the
    /// blocks on the left stay full.
    pub(super) fn split(&mut self, inserted: usize) -> Block {
        let at = if inserted + 1 == self.entries.len() { inserted } else { self.entries.len() / 2 };
        let entries = self.entries.split_off(at);
        let live = entries.iter().map(Entry::size).sum();
        self.live -= live;
        if at < inserted {
            self.entries.shrink_to(BLOCK_MAX.get() * 3 / 4);
        }
        self.measure();
        let mut right =
            Block { entries, live, live_changed: self.live_changed, resized: self.resized, ..Block::default() };
        right.measure();
        right
    }
}

/// The number of heads below `head`. The heads are seldom in the processor's cache, and each step of a binary search
/// would wait for the one before. These reads, one for each cache line, do not depend on each other.
fn count_below(heads: &[u64], head: u64) -> usize {
    const LINE: usize = 8;
    let from = heads.chunks_exact(LINE).filter(|line| line[LINE - 1] < head).count() * LINE;
    from + heads[from..].iter().take(LINE).filter(|other| **other < head).count()
}

pub(in crate::mvcc) fn shared_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// The eight bytes of a key after its first `skip` bytes, as a number. If there are fewer than eight bytes, zeros
/// are appended. A greater key never has a smaller head, but different keys may have equal heads.
pub(in crate::mvcc) fn head(key: &[u8], skip: usize) -> u64 {
    let rest = &key[skip..];
    match rest.first_chunk::<8>() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => {
            let mut bytes = [0; 8];
            bytes[..rest.len()].copy_from_slice(rest);
            u64::from_be_bytes(bytes)
        }
    }
}
