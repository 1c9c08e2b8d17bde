//! A block of the key index: neighbouring keys, their marks, and what a walk can know without looking at them.
//!
//! A block has five allocations, and a key has one of its own only while it has former values. So a key with one
//! revision takes 48 bytes and the part that it does not share with its neighbours, and memory returns with the blocks.

use std::ops::Range;

use super::keys::{Key, Keys, make_room};
use super::shared::Shared;
use super::{BLOCK_MAX, Size};
use crate::mvcc::key_index::KeyIndex;

/// A new key moves those behind it. So a block with more bytes of keys is split, unless it has only `LEAST_KEYS`.
const MOST_KEY_BYTES: usize = 64 << 10;
const LEAST_KEYS: usize = 16;
/// The shared prefix is limited, too: a new key without it would copy it for each of the others.
const MOST_UNPACKED_BYTES: usize = 16 << 20;

#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    /// The keys that exist at the newest revision.
    pub live: Size,
    /// The main revision at which a key of this block was last created or deleted, or a later one.
    pub live_changed: i64,
    /// The main revision at which a value last changed its length, if that is after `live_changed`.
    pub resized: i64,
    /// The main revision of the newest mark, or a later one.
    pub changed: i64,
    /// Whether a key may have more than a single put. If not, a compaction finds nothing here.
    pub has_history: bool,
    /// In the order of `keys`.
    pub marks: Shared<Vec<KeyIndex>>,
    keys: Shared<Keys>,
}

/// A key of a block with its marks.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub index: &'a KeyIndex,
    keys: &'a Keys,
    at: usize,
}

impl<'a> Entry<'a> {
    pub(super) fn key(self) -> Key<'a> {
        self.keys.get(self.at)
    }

    /// The size at the newest revision.
    pub(super) fn size(self) -> Size {
        self.size_with(self.index.value_bytes())
    }

    pub(super) fn size_with(self, value_bytes: Option<u64>) -> Size {
        value_bytes.map_or(Size::default(), |bytes| Size { keys: 1, bytes: self.key().len() as u64 + bytes })
    }

    /// The rows that a compaction will remove: former values, and deletions.
    pub(super) fn history(self) -> Size {
        let rows = self.index.marks().map(|mark| self.size_with(mark.value_bytes().or(Some(0))));
        rows.sum::<Size>() - self.size()
    }
}

impl Block {
    /// `changed` is the main revision of the newest mark, or a later one.
    pub(super) fn of(keys: Keys, marks: Vec<KeyIndex>, changed: i64) -> Block {
        let has_history = !marks.iter().all(KeyIndex::is_single_put);
        let (keys, marks) = (keys.into(), marks.into());
        let mut block = Block { keys, marks, has_history, changed, live_changed: changed, ..Block::default() };
        block.live = block.entries(0..block.len()).map(Entry::size).sum();
        block
    }

    /// Takes the memory of the keys and the marks of `other`, as far as they are equal.
    pub(super) fn share(&mut self, other: &Block) {
        self.keys.share(&other.keys);
        self.marks.share(&other.marks);
    }

    pub(super) fn len(&self) -> usize {
        self.marks.len()
    }

    pub(super) fn entry(&self, at: usize) -> Entry<'_> {
        Entry { index: &self.marks[at], keys: &self.keys, at }
    }

    pub(super) fn entries(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = Entry<'_>> + Clone {
        range.map(|at| self.entry(at))
    }

    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.keys.find(key)
    }

    pub(super) fn insert(&mut self, at: usize, key: &[u8], index: KeyIndex) {
        self.keys.insert(at, key);
        make_room(&mut self.marks, 1);
        self.marks.insert(at, index);
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.len() > BLOCK_MAX.get() || self.has_long_keys()
    }

    fn has_long_keys(&self) -> bool {
        let unpacked = || self.len() * self.keys.get(0).len();
        self.len() > LEAST_KEYS && (self.keys.packed_bytes() > MOST_KEY_BYTES || unpacked() > MOST_UNPACKED_BYTES)
    }

    pub(super) fn packed_bytes(&self) -> usize {
        self.keys.packed_bytes()
    }

    /// Splits the block in the middle, and returns the right part with its lower bound. `inserted` is the position of
    /// the key that was just inserted. If this is the last position, only that key is split off. So when keys arrive in
    /// order, the blocks on the left stay full.
    pub(super) fn split(&mut self, inserted: usize) -> (Box<[u8]>, Block) {
        let at = if inserted + 1 == self.len() { inserted } else { self.len() / 2 };
        let least = self.keys.get(at).separator(self.keys.get(at - 1));
        let [left_keys, right_keys] = [0..at, at..self.len()].map(|part| Keys::of(self.entries(part).map(Entry::key)));
        let right = Block::of(right_keys, self.marks.split_off(at), self.changed);
        self.keys = left_keys.into();
        *self.marks = moved(std::mem::take(&mut *self.marks));
        self.live -= right.live;
        (least, Block { live_changed: self.live_changed, resized: self.resized, ..right })
    }

    /// Removes deleted keys. `gone` has their positions, in ascending order.
    pub(super) fn remove(&mut self, gone: &[usize]) {
        let stays = |at: &usize| gone.binary_search(at).is_err();
        self.keys = Keys::of((0..self.len()).filter(stays).map(|at| self.keys.get(at))).into();
        let mut marks = Vec::with_capacity(self.len() - gone.len());
        marks.extend(self.marks.drain(..).enumerate().filter(|(at, _)| stays(at)).map(|(_, index)| index));
        self.marks = marks.into();
    }

    /// Moves the block into new allocations.
    pub(super) fn relocate(&mut self) {
        self.remove(&[]);
    }

    /// Takes the keys of the next block.
    pub(super) fn append(&mut self, mut next: Block) {
        if next.len() == 0 {
            return;
        }
        self.keys = Keys::of(self.entries(0..self.len()).chain(next.entries(0..next.len())).map(Entry::key)).into();
        self.marks.reserve_exact(next.len());
        self.marks.append(&mut next.marks);
        self.live += next.live;
        self.live_changed = self.live_changed.max(next.live_changed);
        self.resized = self.resized.max(next.resized);
        self.changed = self.changed.max(next.changed);
        self.has_history |= next.has_history;
    }
}

/// The same list in an allocation of its own size. An allocator may shrink one by half without freeing anything.
fn moved<T>(mut list: Vec<T>) -> Vec<T> {
    let mut fitting = Vec::with_capacity(list.len());
    fitting.append(&mut list);
    fitting
}
