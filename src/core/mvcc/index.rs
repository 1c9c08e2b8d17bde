//! The key index: the revisions of each key, shared by all readers.
//!
//! The index has a [`Mark`] for each put and each deletion of a key. Readers filter the marks by revision: a view
//! at revision 7 ignores every mark above 7. So a write is invisible until a view at its revision, or at a later
//! one, is published.
//!
//! Only compaction removes marks. `pruned` is the revision up to which marks may have been removed. Reads below
//! `pruned` fail, because their results could be wrong. A long walk over the index releases the lock after about
//! [`CHUNK`] keys, and checks `pruned` again each time it takes the lock.
//!
//! Keys are stored in sorted blocks. A deleted key stays in its block until it is compacted, so a block records how
//! many of its keys exist. It also records the revision at which one of its keys was last created or deleted. A
//! read at that revision or a later one can count the existing keys of the whole block in one step.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::RwLock;

use super::key_index::{Compacted, KeyIndex, Mark};
use super::pages::Pages;
use super::read::Revision;

/// The approximate number of keys that a walk over the index visits before it releases the lock for a moment.
pub(super) const CHUNK: usize = 1_000;
const BLOCK_MAX: usize = 128;
/// A start leaves some room in each block, so that not every new key splits one.
const BLOCK_BUILT: usize = 116;
const BLOCK_MERGE: usize = 48;

/// The error of a read whose revision is too old. The index may lack revisions that the read needs, because a
/// compaction has removed them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pruned;

/// The range of keys in a request, parsed from etcd's `key` and `range_end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyRange<'a> {
    One(&'a [u8]),
    From(&'a [u8]),
    Between(&'a [u8], &'a [u8]),
}

impl<'a> KeyRange<'a> {
    /// `end` is etcd's `range_end`. If it is empty, the range is only `key`. If it is `\0`, the range is every key
    /// from `key` on. Any other `end` is the first key after the range.
    pub(super) fn new(key: &'a [u8], end: &'a [u8]) -> KeyRange<'a> {
        match end {
            [] => KeyRange::One(key),
            [0] => KeyRange::From(key),
            _ => KeyRange::Between(key, end),
        }
    }

    fn start(&self) -> &'a [u8] {
        match self {
            KeyRange::One(key) | KeyRange::From(key) | KeyRange::Between(key, _) => key,
        }
    }

    fn is_past(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::One(only) => key > *only,
            KeyRange::From(_) => false,
            KeyRange::Between(_, end) => key >= *end,
        }
    }
}

/// A key at a revision, with the metadata that the index has.
#[derive(Clone, Debug)]
pub(super) struct Described {
    pub key: Bytes,
    pub revision: Revision,
    /// The key's creation revision and version at `revision`. `None` if the key has changed after `revision`,
    /// because the index has these numbers only for the last change.
    pub origin: Option<(i64, i64)>,
}

/// The result of one pruning step.
#[derive(Clone, Debug, Default)]
pub(super) struct PruneStep {
    /// The revisions whose rows can be deleted.
    pub dropped: Vec<Revision>,
    /// The key at which the next step continues. `None` after the last key.
    pub next: Option<Box<[u8]>>,
}

#[derive(Debug)]
pub(super) struct Index {
    inner: RwLock<Blocks>,
    pub pages: Pages,
}

#[derive(Debug)]
struct Blocks {
    /// The blocks by their lower bounds. The lower bound of the first block is the empty key, so every key belongs
    /// to a block.
    blocks: BTreeMap<Box<[u8]>, Block>,
    /// The revision up to which compactions may have removed marks.
    pruned: i64,
    keys: usize,
    /// The sum of [`Block::live`].
    live: usize,
}

#[derive(Debug, Default)]
struct Block {
    entries: Vec<Entry>,
    /// The length of the prefix that all keys of the block share.
    shared: usize,
    /// For each key, the eight bytes after the shared prefix, as a number. A search compares whole keys only if
    /// these numbers are equal.
    heads: Vec<u64>,
    /// The number of keys that exist at the newest revision.
    live: usize,
    /// The main revision at which a key of this block was last created or deleted, or a later one.
    live_changed: i64,
}

#[derive(Debug)]
struct Entry {
    key: Box<[u8]>,
    index: KeyIndex,
}

/// Builds the index of a store that is opened.
#[derive(Default)]
pub(super) struct Builder {
    blocks: Vec<(Box<[u8]>, Block)>,
    open: Block,
}

impl Builder {
    /// Adds the mark of a stored row. Rows must arrive by key, and then by revision.
    pub(super) fn push(&mut self, key: &[u8], mark: Mark, created: i64, version: i64) {
        match self.open.entries.last_mut() {
            Some(last) if *last.key == *key => last.index.restore(mark, created, version),
            _ => {
                if self.open.entries.len() == BLOCK_BUILT {
                    self.close();
                }
                self.open.entries.push(Entry { key: key.into(), index: KeyIndex::new(mark, created, version) });
            }
        }
        self.open.live_changed = self.open.live_changed.max(mark.main);
    }

    pub(super) fn finish(mut self) -> Index {
        self.close();
        let keys = self.blocks.iter().map(|(_, block)| block.entries.len()).sum();
        let live = self.blocks.iter().map(|(_, block)| block.live).sum();
        Index {
            inner: RwLock::new(Blocks { blocks: BTreeMap::from_iter(self.blocks), pruned: -1, keys, live }),
            pages: Pages::default(),
        }
    }

    fn close(&mut self) {
        let next = Block { entries: Vec::with_capacity(BLOCK_MAX), ..Block::default() };
        let mut block = std::mem::replace(&mut self.open, next);
        block.live = block.entries.iter().filter(|entry| entry.index.is_live()).count();
        block.measure();
        let least = if self.blocks.is_empty() { Box::default() } else { block.entries[0].key.clone() };
        self.blocks.push((least, block));
    }
}

impl Index {
    /// Adds a put. Returns the key's creation revision and version after the put.
    pub(super) fn put(&self, key: &[u8], revision: Revision) -> (i64, i64) {
        self.inner.write().put(key, revision)
    }

    /// Adds a deletion. Returns `false` if the key does not exist.
    pub(super) fn tombstone(&self, key: &[u8], revision: Revision) -> bool {
        let mut inner = self.inner.write();
        let block = inner.block_mut(key);
        let Ok(at) = block.find(key) else {
            return false;
        };
        let deleted = block.entries[at].index.tombstone(revision);
        if deleted {
            block.live -= 1;
            block.live_changed = revision.main;
            inner.live -= 1;
        }
        deleted
    }

    /// The revision of the value that `key` has at revision `at`. `None` if the key does not exist then.
    pub(super) fn get(&self, key: &[u8], at: i64) -> Result<Option<Revision>, Pruned> {
        self.find(key, at, |_, revision| revision)
    }

    fn find<T>(&self, key: &[u8], at: i64, show: impl Fn(&Entry, Revision) -> T) -> Result<Option<T>, Pruned> {
        let inner = self.inner.read();
        inner.check(at)?;
        let block = inner.block(key);
        let entry = block.find(key).ok().map(|i| &block.entries[i]);
        Ok(entry.and_then(|entry| Some(show(entry, entry.index.live_at(at)?))))
    }

    /// Looks up the keys of a range that exist at revision `at`. Returns the revisions of the first `want` of them,
    /// in key order, and how many there are in total.
    pub(super) fn revisions(
        &self,
        range: KeyRange<'_>,
        at: i64,
        want: usize,
    ) -> Result<(Vec<Revision>, usize), Pruned> {
        self.select(range, at, want, |_, revision| revision)
    }

    /// Like [`Index::revisions`], but does not count. Returns the last of the `want` keys, if there are so many.
    pub(super) fn first(
        &self,
        range: KeyRange<'_>,
        at: i64,
        want: usize,
    ) -> Result<(Vec<Revision>, Option<Bytes>), Pruned> {
        let (mut revisions, mut last) = (Vec::new(), None);
        self.walk_while(range, at, |block, from, to| {
            for entry in &block.entries[from..to] {
                revisions.extend(entry.index.live_at(at));
                if revisions.len() == want {
                    last = Some(Bytes::copy_from_slice(&entry.key));
                    return None;
                }
            }
            Some(to - from)
        })?;
        Ok((revisions, last))
    }

    /// Like [`Index::revisions`], but returns each revision with its key and metadata.
    pub(super) fn describe(
        &self,
        range: KeyRange<'_>,
        at: i64,
        want: usize,
    ) -> Result<(Vec<Described>, usize), Pruned> {
        self.select(range, at, want, |entry, revision| Described {
            key: Bytes::copy_from_slice(&entry.key),
            revision,
            origin: entry.index.origin(revision),
        })
    }

    fn select<T>(
        &self,
        range: KeyRange<'_>,
        at: i64,
        want: usize,
        show: impl Fn(&Entry, Revision) -> T,
    ) -> Result<(Vec<T>, usize), Pruned> {
        if let KeyRange::One(key) = range {
            let found = self.find(key, at, show)?;
            let count = usize::from(found.is_some());
            return Ok((found.into_iter().take(want).collect(), count));
        }
        let mut selected = Vec::new();
        let mut count = 0;
        self.walk(range, at, |block, from, to| {
            if selected.len() >= want && from == 0 && to == block.entries.len() && block.live_changed <= at {
                count += block.live;
                return 1;
            }
            for entry in &block.entries[from..to] {
                if let Some(revision) = entry.index.live_at(at) {
                    count += 1;
                    if selected.len() < want {
                        selected.push(show(entry, revision));
                    }
                }
            }
            to - from
        })?;
        Ok((selected, count))
    }

    /// The keys of a range that exist at revision `at`, in order.
    pub(super) fn keys(&self, range: KeyRange<'_>, at: i64) -> Result<Vec<Bytes>, Pruned> {
        let mut keys = Vec::new();
        self.walk(range, at, |block, from, to| {
            let live = block.entries[from..to].iter().filter(|e| e.index.live_at(at).is_some());
            keys.extend(live.map(|e| Bytes::copy_from_slice(&e.key)));
            to - from
        })?;
        Ok(keys)
    }

    /// Calls `f` with every key that exists at revision `at`, in order, and with the revision of its value.
    pub(super) fn for_each_live(&self, at: i64, mut f: impl FnMut(&[u8], Revision)) -> Result<(), Pruned> {
        self.walk(KeyRange::From(b""), at, |block, from, to| {
            for entry in &block.entries[from..to] {
                if let Some(revision) = entry.index.live_at(at) {
                    f(&entry.key, revision);
                }
            }
            to - from
        })
    }

    /// Calls `f` for every key with its newest mark up to revision `at`. Skips keys that have no such mark.
    pub(super) fn for_each_mark(&self, at: i64, mut f: impl FnMut(Mark)) -> Result<(), Pruned> {
        self.walk(KeyRange::From(b""), at, |block, from, to| {
            block.entries[from..to].iter().filter_map(|e| e.index.mark_at(at)).for_each(&mut f);
            to - from
        })
    }

    /// The number of keys in the index. It includes deleted keys that are not compacted yet.
    pub(super) fn len(&self) -> usize {
        self.inner.read().keys
    }

    /// The number of keys that exist at the newest revision.
    pub(super) fn live(&self) -> usize {
        self.inner.read().live
    }

    /// Removes marks that a compaction at revision `at` makes obsolete. Begins at the key `from`, and removes at
    /// most `budget` marks. Reads below `at` fail from the first call on.
    pub(super) fn prune(&self, at: i64, from: &[u8], budget: usize) -> PruneStep {
        let budget = budget.max(1);
        let examine = budget.saturating_mul(8).max(BLOCK_MAX);
        let mut dropped = Vec::new();
        let mut cursor: Box<[u8]> = from.into();
        let mut examined = 0;
        while dropped.len() < budget && examined < examine {
            let mut inner = self.inner.write();
            inner.pruned = inner.pruned.max(at);
            let mut held = 0;
            while held < CHUNK && dropped.len() < budget {
                let (looked, next) = inner.prune_block(&cursor, at, budget, &mut dropped);
                held += looked;
                match next {
                    Some(next) => cursor = next,
                    None => return PruneStep { dropped, next: None },
                }
            }
            examined += held;
        }
        PruneStep { dropped, next: Some(cursor) }
    }

    /// Calls `f` for each block that has keys in the range. The two numbers that `f` receives say which entries of
    /// the block are in the range: the position of the first one, and the position after the last one. `f` returns
    /// the number of keys that it has visited. After about [`CHUNK`] keys, the lock is released for a moment.
    fn walk(
        &self,
        range: KeyRange<'_>,
        at: i64,
        mut f: impl FnMut(&Block, usize, usize) -> usize,
    ) -> Result<(), Pruned> {
        self.walk_while(range, at, |block, from, to| Some(f(block, from, to)))
    }

    /// Like [`Index::walk`], until `f` returns `None`.
    fn walk_while(
        &self,
        range: KeyRange<'_>,
        at: i64,
        mut f: impl FnMut(&Block, usize, usize) -> Option<usize>,
    ) -> Result<(), Pruned> {
        let mut cursor: Option<Box<[u8]>> = None;
        loop {
            let inner = self.inner.read();
            inner.check(at)?;
            let from = cursor.as_deref().unwrap_or(range.start());
            let first = inner.least(from);
            let mut blocks = inner.blocks.range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
            let mut held = 0;
            cursor = loop {
                let Some((least, block)) = blocks.next() else {
                    return Ok(());
                };
                if range.is_past(least) {
                    return Ok(());
                }
                if held >= CHUNK {
                    break Some(least.clone());
                }
                let start = if &**least < from { block.find(from).unwrap_or_else(|at| at) } else { 0 };
                let end = match block.entries.last() {
                    Some(last) if range.is_past(&last.key) => block.entries.partition_point(|e| !range.is_past(&e.key)),
                    _ => block.entries.len(),
                };
                if start < end {
                    let Some(visited) = f(block, start, end) else { return Ok(()) };
                    held += visited;
                }
            };
        }
    }
}

impl Blocks {
    fn check(&self, at: i64) -> Result<(), Pruned> {
        if at < self.pruned { Err(Pruned) } else { Ok(()) }
    }

    /// The lower bound of the block that `key` belongs to.
    fn least(&self, key: &[u8]) -> &[u8] {
        let mut upto = self.blocks.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        upto.next_back().expect("the first block starts at the empty key").0
    }

    fn block(&self, key: &[u8]) -> &Block {
        let mut upto = self.blocks.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        upto.next_back().expect("the first block starts at the empty key").1
    }

    fn block_mut(&mut self, key: &[u8]) -> &mut Block {
        let mut upto = self.blocks.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        upto.next_back().expect("the first block starts at the empty key").1
    }

    /// See [`Index::put`].
    fn put(&mut self, key: &[u8], revision: Revision) -> (i64, i64) {
        let block = self.block_mut(key);
        let found = block.find(key);
        let creates = !found.is_ok_and(|at| block.entries[at].index.is_live());
        if creates {
            block.live += 1;
            block.live_changed = revision.main;
        }
        let origin = match found {
            Ok(at) => block.entries[at].index.put(revision),
            Err(at) => {
                let index = KeyIndex::new(Mark::new(revision, false), revision.main, 1);
                block.insert(at, Entry { key: key.into(), index });
                if block.entries.len() > BLOCK_MAX {
                    let right = block.split(at);
                    self.blocks.insert(right.entries[0].key.clone(), right);
                }
                self.keys += 1;
                (revision.main, 1)
            }
        };
        self.live += usize::from(creates);
        origin
    }

    /// Removes obsolete marks from the block of the key `from`, beginning at that key, until `dropped` holds
    /// `budget` revisions. Returns how many keys the block had before, and the key at which the next call has to
    /// continue, or `None` after the last block.
    fn prune_block(
        &mut self,
        from: &[u8],
        at: i64,
        budget: usize,
        dropped: &mut Vec<Revision>,
    ) -> (usize, Option<Box<[u8]>>) {
        let least: Box<[u8]> = self.least(from).into();
        let after = (Bound::Excluded(&*least), Bound::Unbounded);
        let mut next = self.blocks.range::<[u8], _>(after).next().map(|(k, _)| k.clone());
        let block = self.blocks.get_mut(&least).expect("the block was just found");
        let before = block.entries.len();
        if !block.entries.iter().all(|e| e.index.is_single_put()) {
            let mut stopped = false;
            block.entries.retain_mut(|entry| {
                if stopped || &*entry.key < from {
                    return true;
                }
                match entry.index.compact(at, budget - dropped.len(), dropped) {
                    Compacted::Finished => true,
                    Compacted::Gone => false,
                    Compacted::Unfinished => {
                        stopped = true;
                        next = Some(entry.key.clone());
                        true
                    }
                }
            });
        }
        let left = block.entries.len();
        self.keys -= before - left;
        if left < before {
            block.measure();
            self.merge(&least, left);
        }
        (before.max(1), next)
    }

    /// Merges a block that has few keys left into the previous block, unless that would make the previous block too
    /// full. `least` is the lower bound of the small block, and `left` is the number of its keys.
    fn merge(&mut self, least: &[u8], left: usize) {
        if least.is_empty() || left > BLOCK_MERGE {
            return;
        }
        let (previous, fits) = {
            let mut before = self.blocks.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(least)));
            let (key, block) = before.next_back().expect("the first block starts at the empty key");
            (key.clone(), block.entries.len() + left <= BLOCK_MAX - BLOCK_MERGE)
        };
        if !fits && left > 0 {
            return;
        }
        let mut small = self.blocks.remove(least).expect("the block was just found");
        let previous = self.blocks.get_mut(&previous).expect("the block was just found");
        previous.entries.append(&mut small.entries);
        previous.measure();
        previous.live += small.live;
        previous.live_changed = previous.live_changed.max(small.live_changed);
    }
}

impl Block {
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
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

    fn insert(&mut self, at: usize, entry: Entry) {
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
    fn measure(&mut self) {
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
    fn split(&mut self, inserted: usize) -> Block {
        let at = if inserted + 1 == self.entries.len() { inserted } else { self.entries.len() / 2 };
        let entries = self.entries.split_off(at);
        let live = entries.iter().filter(|e| e.index.is_live()).count();
        self.live -= live;
        if at < inserted {
            self.entries.shrink_to(BLOCK_MAX * 3 / 4);
        }
        self.measure();
        let mut right = Block { entries, live, live_changed: self.live_changed, ..Block::default() };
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

pub(super) fn shared_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// The eight bytes of a key after its first `skip` bytes, as a number. If there are fewer than eight bytes, zeros
/// are appended. A greater key never has a smaller head, but different keys may have equal heads.
pub(super) fn head(key: &[u8], skip: usize) -> u64 {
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
