//! Builds the index of a store that is opened, from its rows in the order of their keys.

use std::collections::BTreeMap;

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
}

impl Builder {
    /// Adds the mark of a stored row. Rows must arrive by key, and then by revision.
    pub(in crate::mvcc) fn push(&mut self, key: &[u8], mark: Mark, created: i64, version: i64) {
        match self.starts.last().zip(self.marks.last_mut()) {
            Some((start, last)) if self.keys[*start..] == *key => last.restore(mark, created, version),
            _ => {
                if self.marks.len() == BLOCK_MAX.get() * BUILT_PERCENT / 100 || self.keys.len() >= BUILT_KEY_BYTES {
                    self.close();
                }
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
        self.blocks.insert(least, Block::of(Keys::of((0..count).map(key)), marks, std::mem::take(&mut self.changed)));
        self.keys.clear();
        self.starts.clear();
    }
}
