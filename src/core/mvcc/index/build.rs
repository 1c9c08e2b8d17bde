//! Builds the index of a store that is opened, from its rows in the order of their keys.
//!
//! A member that installs a snapshot serves from its former index meanwhile. So the new index gets the same bounds of
//! blocks, and shares the keys and the marks that are equal. The member then needs no memory for two indexes.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::RwLock;

use super::block::Block;
use super::keys::{Key, Keys};
use super::sizes::Totals;
use super::{BLOCK_MAX, Blocks, Index};
use crate::mvcc::key_index::{KeyIndex, Mark};

/// A start leaves some room in each block, so that not every new key splits one.
const BUILT_PERCENT: usize = 91;
/// A block is also closed when its keys have so many bytes.
const BUILT_KEY_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(in crate::mvcc) struct Builder {
    blocks: BTreeMap<Box<[u8]>, Block>,
    /// The keys of the open block, one after the other, and where each begins.
    keys: Vec<u8>,
    starts: Vec<usize>,
    marks: Vec<KeyIndex>,
    changed: i64,
    /// The blocks of the former index with their lower bounds, from that of the open block on.
    former: VecDeque<(Box<[u8]>, Block)>,
}

impl Builder {
    pub(in crate::mvcc) fn after(former: Option<&Index>) -> Builder {
        let former = former.map(|index| index.inner.read().blocks.clone());
        Builder { former: former.into_iter().flatten().collect(), ..Builder::default() }
    }

    /// Adds the mark of a stored row. Rows must arrive by key, and then by revision.
    pub(in crate::mvcc) fn push(&mut self, key: &[u8], mark: Mark, created: i64, version: i64) {
        match self.starts.last().zip(self.marks.last_mut()) {
            Some((start, last)) if self.keys[*start..] == *key => last.restore(mark, created, version),
            _ => {
                self.make_room(key);
                self.starts.push(self.keys.len());
                self.keys.extend_from_slice(key);
                self.marks.push(KeyIndex::new(mark, created, version));
            }
        }
        self.changed = self.changed.max(mark.main);
    }

    pub(in crate::mvcc) fn finish(mut self) -> Index {
        self.close();
        let keys = self.blocks.values().map(Block::len).sum();
        let totals = Totals::new(self.blocks.values().map(|block| block.live).sum());
        // A map that is made from a sorted list has full nodes.
        let blocks = BTreeMap::from_iter(self.blocks);
        let moving = Default::default();
        let inner = RwLock::new(Blocks { blocks, pruned: -1, keys, moving, totals, sweeps: Default::default() });
        Index { inner, pages: Default::default(), skipped: Default::default(), digests: Default::default() }
    }

    /// Closes the open block if it is full, or if `key` belongs to a later block of the former index.
    fn make_room(&mut self, key: &[u8]) {
        let passed = self.former.iter().skip(1).take_while(|(least, _)| **least <= *key).count();
        let former_keys = self.former.front().map_or(0, |(_, block)| block.len());
        let is_full = self.marks.len() >= former_keys.max(BLOCK_MAX.get() * BUILT_PERCENT / 100);
        if is_full || self.keys.len() >= BUILT_KEY_BYTES || passed > 0 && !self.marks.is_empty() {
            self.close();
        }
        self.former.drain(..passed);
    }

    fn close(&mut self) {
        let count = self.marks.len();
        self.starts.push(self.keys.len());
        let key = |at: usize| Key::whole(&self.keys[self.starts[at]..self.starts[at + 1]]);
        let least = match self.blocks.last_key_value() {
            Some((_, before)) => key(0).separator(before.entry(before.len() - 1).key()),
            None => Box::default(),
        };
        let mut marks = Vec::with_capacity(count);
        marks.append(&mut self.marks);
        let mut block = Block::of(Keys::of((0..count).map(key)), marks, std::mem::take(&mut self.changed));
        if let Some((_, former)) = self.former.front() {
            block.share(former);
        }
        self.blocks.insert(least, block);
        self.keys.clear();
        self.starts.clear();
    }
}
