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
//! read at that revision or a later one can count the existing keys of the whole block in one step. Likewise, a
//! compaction and its hash skip the blocks that have not changed.

mod block;
mod build;
mod changes;
mod extent;
mod keys;
mod prune;
mod shared;
mod sizes;
mod sweep;

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use self::block::{Block, Entry};
pub(super) use self::build::Builder;
pub(crate) use self::changes::{Changes, IndexedChange};
pub(crate) use self::extent::{Extent, Reach};
use self::prune::Moving;
pub(crate) use self::sizes::Meters;
use self::sizes::Totals;
pub use self::sizes::{Meter, Size};
pub(super) use self::sweep::Doomed;
pub(crate) use self::sweep::Span;
use self::sweep::{Sight, Sweeps};
use super::digests::Digests;
use super::key_index::{KeyIndex, Mark};
use super::pages::Pages;
use super::read::Revision;
use super::row::Header;
use super::view::after;
use crate::tunable::Tunable;

/// The approximate number of keys that a walk over the index visits before it releases the lock for a moment.
pub(super) const CHUNK: Tunable = Tunable::new(1_000, 3);
const BLOCK_MAX: Tunable = Tunable::new(128, 6);
/// Comes after every change.
const NEWEST: Revision = Revision { main: i64::MAX, sub: 0 };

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

    /// The last key of the range, or the first one after it.
    fn limit(&self) -> Option<&'a [u8]> {
        match self {
            KeyRange::One(key) | KeyRange::Between(_, key) => Some(key),
            KeyRange::From(_) => None,
        }
    }

    /// The position behind the range in the block of its limit.
    fn end_in(&self, block: &Block) -> usize {
        match (self, self.limit().map(|limit| block.find(limit))) {
            (KeyRange::One(_), Some(Ok(at))) => at + 1,
            (_, Some(Ok(at) | Err(at))) => at,
            (_, None) => block.len(),
        }
    }
}

/// A key at a revision, with the metadata that the index has.
#[derive(Clone, Debug)]
pub(super) struct Described {
    pub key: Bytes,
    pub revision: Revision,
    /// The key's creation revision and version at `revision`. `None` if the key has changed after `revision`,
    /// because the index has these numbers only for the last change; or if it has a lease, and that is needed.
    pub origin: Option<(i64, i64)>,
}

#[derive(Debug)]
pub(super) struct Index {
    inner: RwLock<Blocks>,
    pub pages: Pages,
    /// The revisions that new histories have skipped.
    pub skipped: RwLock<Vec<std::ops::Range<i64>>>,
    pub digests: Mutex<Digests>,
}

#[derive(Debug)]
struct Blocks {
    /// The blocks by their lower bounds. The lower bound of the first block is the empty key, so every key belongs
    /// to a block.
    blocks: BTreeMap<Box<[u8]>, Block>,
    /// The revision up to which compactions may have removed marks.
    pruned: i64,
    keys: usize,
    moving: Moving,
    totals: Totals,
    sweeps: Sweeps,
}

impl Index {
    /// Adds a put. Returns the key's creation revision and version after the put.
    pub(super) fn put(&self, key: &[u8], mark: Mark) -> (i64, i64) {
        let mut inner = self.inner.write();
        inner.overtake_sweep(key);
        inner.put(key, mark)
    }

    /// Adds a deletion. Returns `false` if the key does not exist before it.
    pub(super) fn tombstone(&self, key: &[u8], revision: Revision) -> bool {
        self.inner.write().tombstone(key, revision)
    }

    /// The revision of the value that `key` has at revision `at`. `None` if the key does not exist then.
    pub(super) fn get(&self, key: &[u8], at: i64) -> Result<Option<Revision>, Pruned> {
        self.find(key, following(at), |_, revision| revision)
    }

    fn find<T>(
        &self,
        key: &[u8],
        next: Revision,
        show: impl Fn(Entry<'_>, Revision) -> T,
    ) -> Result<Option<T>, Pruned> {
        let inner = self.inner.read();
        let sight = inner.sight(next)?;
        Ok(inner.entry(key).and_then(|entry| Some(show(entry, sight.live(entry)?))))
    }

    /// Looks up the keys of a range that exist at revision `at`. Returns the revisions of the first `want` of them,
    /// in key order, and how many there are in total.
    pub(super) fn revisions(
        &self,
        range: KeyRange<'_>,
        at: i64,
        want: usize,
    ) -> Result<(Vec<Revision>, usize), Pruned> {
        self.revisions_before(range, following(at), want)
    }

    /// Like [`Index::revisions`], just before the change `next`, which may be in the middle of a transaction.
    pub(super) fn revisions_before(
        &self,
        range: KeyRange<'_>,
        next: Revision,
        want: usize,
    ) -> Result<(Vec<Revision>, usize), Pruned> {
        self.select(range, next, want, |_, revision| revision)
    }

    /// Like [`Index::revisions`], but does not count. Returns the last of the `want` keys, if there are so many.
    pub(super) fn first<T>(
        &self,
        range: KeyRange<'_>,
        at: i64,
        want: usize,
        show: impl Fn(&KeyIndex, Revision) -> T,
    ) -> Result<(Vec<T>, Option<Bytes>), Pruned> {
        let (mut found, mut last) = (Vec::new(), None);
        self.walk_while(range, following(at), |sight, block, from, to| {
            if sight.is_empty(block) {
                return Some(1);
            }
            for entry in block.entries(from..to) {
                found.extend(sight.live(entry).map(|revision| show(entry.index, revision)));
                if found.len() == want {
                    last = Some(entry.key().to_vec().into());
                    return None;
                }
            }
            Some(to - from)
        })?;
        Ok((found, last))
    }

    /// Like [`Index::revisions`], but returns each revision with its key and metadata.
    pub(super) fn describe(
        &self,
        range: KeyRange<'_>,
        at: i64,
        want: usize,
        needs_lease: bool,
    ) -> Result<(Vec<Described>, usize), Pruned> {
        self.select(range, following(at), want, |entry, revision| Described {
            key: entry.key().to_vec().into(),
            revision,
            origin: entry.index.head(revision, needs_lease),
        })
    }

    /// Calls `f` for the first of `revisions`, with the fields of their rows but the value, if the index has these. The
    /// keys of `revisions` ascend from `from` on, and others may lie between them. Ends where the next one is not near.
    pub(super) fn heads(
        &self,
        from: &[u8],
        revisions: &[Revision],
        needs_lease: bool,
        mut f: impl FnMut(Option<Header<'_>>),
    ) {
        let (mut rest, mut passed, mut buffer) = (revisions, 0, Vec::new());
        // No compaction is beyond the newest revision.
        let _ = self.walk_while(KeyRange::From(from), NEWEST, |_, block, from, to| {
            for entry in block.entries(from..to) {
                let &revision = rest.first().filter(|_| passed <= BLOCK_MAX.get())?;
                if entry.index.mark_before(after(revision)).is_none_or(|mark| mark.revision() != revision) {
                    passed += 1;
                    continue;
                }
                (rest, passed) = (&rest[1..], 0);
                f(entry.index.head(revision, needs_lease).map(|(create_revision, version)| Header {
                    key: entry.key().read(&mut buffer),
                    create_revision,
                    mod_revision: revision.main,
                    version,
                    ..Header::default()
                }));
            }
            Some(to - from)
        });
    }

    fn select<T>(
        &self,
        range: KeyRange<'_>,
        next: Revision,
        want: usize,
        show: impl Fn(Entry<'_>, Revision) -> T,
    ) -> Result<(Vec<T>, usize), Pruned> {
        if let KeyRange::One(key) = range {
            let found = self.find(key, next, show)?;
            let count = usize::from(found.is_some());
            return Ok((found.into_iter().take(want).collect(), count));
        }
        let mut selected = Vec::new();
        let mut count = 0;
        self.walk(range, next, |sight, block, from, to| {
            let is_counted = selected.len() >= want && to - from == block.len() && sight.is_newest(block);
            if is_counted || sight.is_empty(block) {
                count += block.live.keys as usize;
                return 1;
            }
            for entry in block.entries(from..to) {
                if let Some(revision) = sight.live(entry) {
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
        self.walk(range, following(at), |sight, block, from, to| {
            if sight.is_empty(block) {
                return 1;
            }
            let live = block.entries(from..to).filter(|entry| sight.live(*entry).is_some());
            keys.extend(live.map(|entry| Bytes::from(entry.key().to_vec())));
            to - from
        })?;
        Ok(keys)
    }

    /// Calls `f` with every key that exists at revision `at`, in order, and with the revision of its value.
    pub(super) fn for_each_live(&self, at: i64, mut f: impl FnMut(&[u8], Revision)) -> Result<(), Pruned> {
        let mut buffer = Vec::new();
        self.walk(KeyRange::From(b""), following(at), |sight, block, from, to| {
            for entry in block.entries(from..to) {
                if let Some(revision) = sight.live(entry) {
                    f(entry.key().read(&mut buffer), revision);
                }
            }
            to - from
        })
    }

    /// Calls `f` for every key with its newest mark up to revision `at`. Skips keys that have no such mark.
    pub(super) fn for_each_mark(&self, at: i64, mut f: impl FnMut(Mark)) -> Result<(), Pruned> {
        self.sweep_up_to(at);
        self.walk(KeyRange::From(b""), following(at), |_, block, from, to| {
            block.marks[from..to].iter().filter_map(|index| index.mark_before(following(at))).for_each(&mut f);
            to - from
        })
    }

    /// Calls `f` for every key that has changed after revision `since`, up to `at`, with its newest marks up to these
    /// two. Fails if a compaction beyond `needed` has begun.
    pub(super) fn for_each_changed_key(
        &self,
        since: i64,
        at: i64,
        needed: i64,
        mut f: impl FnMut(Option<Mark>, Mark),
    ) -> Result<(), Pruned> {
        self.sweep_up_to(at);
        self.walk(KeyRange::From(b""), following(needed), |_, block, from, to| {
            if block.changed <= since {
                return 1;
            }
            for index in &block.marks[from..to] {
                if let Some(new) = index.mark_before(following(at)).filter(|new| new.main > since) {
                    f(index.mark_before(following(since)), new);
                }
            }
            to - from
        })
    }

    /// Calls `f` with every mark from revision `first` to `last`, and with its key.
    pub(super) fn for_each_change(&self, first: i64, last: i64, f: impl FnMut(&[u8], Mark)) -> Result<(), Pruned> {
        self.for_each_kept_change(first, first, last, f)
    }

    /// Like [`Index::for_each_change`], but fails only if a compaction beyond `compacted` has begun.
    pub(super) fn for_each_kept_change(
        &self,
        compacted: i64,
        first: i64,
        last: i64,
        mut f: impl FnMut(&[u8], Mark),
    ) -> Result<(), Pruned> {
        self.sweep_up_to(last);
        let mut buffer = Vec::new();
        self.walk(KeyRange::From(b""), following(compacted), |_, block, from, to| {
            if block.changed < first {
                return 1;
            }
            for entry in block.entries(from..to) {
                let mut next = following(last);
                while let Some(mark) = entry.index.mark_before(next).filter(|mark| mark.main >= first) {
                    f(entry.key().read(&mut buffer), mark);
                    next = mark.revision();
                }
            }
            to - from
        })
    }

    /// The number of keys in the index. It includes deleted keys that are not compacted yet.
    pub(super) fn len(&self) -> usize {
        self.inner.read().keys
    }

    /// The number of keys that exist at the newest revision.
    pub(super) fn live(&self) -> usize {
        self.inner.read().totals.all.keys as usize
    }

    /// Calls `f` for each block that has keys in the range. The two numbers that `f` receives say which entries of
    /// the block are in the range: the position of the first one, and the position after the last one. `f` returns
    /// the number of keys that it has visited. After about [`CHUNK`] keys, the lock is released for a moment.
    fn walk(
        &self,
        range: KeyRange<'_>,
        next: Revision,
        mut f: impl FnMut(Sight<'_>, &Block, usize, usize) -> usize,
    ) -> Result<(), Pruned> {
        self.walk_while(range, next, |sight, block, from, to| Some(f(sight, block, from, to)))
    }

    /// Like [`Index::walk`], until `f` returns `None`.
    fn walk_while(
        &self,
        range: KeyRange<'_>,
        next: Revision,
        mut f: impl FnMut(Sight<'_>, &Block, usize, usize) -> Option<usize>,
    ) -> Result<(), Pruned> {
        let mut cursor: Option<Box<[u8]>> = None;
        loop {
            let inner = self.inner.read();
            let sight = inner.sight(next)?;
            let from = cursor.as_deref().unwrap_or(range.start());
            let first = inner.least(from);
            let last = range.limit().map(|limit| inner.least(limit));
            if last.is_some_and(|last| last < first) {
                return Ok(());
            }
            let bounds = (Bound::Included(first), last.map_or(Bound::Unbounded, Bound::Included));
            let mut blocks = inner.blocks.range::<[u8], _>(bounds);
            let mut held = 0;
            cursor = loop {
                let Some((least, block)) = blocks.next() else {
                    return Ok(());
                };
                if held >= CHUNK.get() {
                    break Some(least.clone());
                }
                // No key is read for the blocks in between, so a count passes them quickly.
                let is_at = |bound: &[u8]| std::ptr::eq(bound, &**least);
                let start = if is_at(first) { block.find(from).unwrap_or_else(|at| at) } else { 0 };
                let end = if last.is_some_and(is_at) { range.end_in(block) } else { block.len() };
                if start < end {
                    let Some(visited) = f(sight, block, start, end) else { return Ok(()) };
                    held += visited;
                }
            };
        }
    }
}

impl Blocks {
    fn sight(&self, next: Revision) -> Result<Sight<'_>, Pruned> {
        if next.main <= self.pruned { Err(Pruned) } else { Ok(self.sweeps.sight(next)) }
    }

    /// The lower bound of the block that `key` belongs to.
    fn least(&self, key: &[u8]) -> &[u8] {
        let mut upto = self.blocks.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        upto.next_back().expect("the first block starts at the empty key").0
    }

    fn entry(&self, key: &[u8]) -> Option<Entry<'_>> {
        let (_, block) = self.blocks.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        Some(block.entry(block.find(key).ok()?))
    }

    /// See [`Index::put`].
    fn put(&mut self, key: &[u8], mark: Mark) -> (i64, i64) {
        let block = block_mut(&mut self.blocks, key);
        match block.find(key) {
            Ok(at) => {
                let before = block.entry(at).size();
                let origin = block.marks[at].put(mark);
                self.totals.changed(block, (at, key), before, mark.main);
                origin
            }
            Err(at) => {
                block.insert(at, key, KeyIndex::new(mark, mark.main, 1));
                self.totals.changed(block, (at, key), Size::default(), mark.main);
                if block.is_overfull() {
                    let (least, right) = block.split(at);
                    self.blocks.insert(least, right);
                }
                self.keys += 1;
                (mark.main, 1)
            }
        }
    }

    fn tombstone(&mut self, key: &[u8], revision: Revision) -> bool {
        let block = block_mut(&mut self.blocks, key);
        block.find(key).is_ok_and(|at| self.totals.delete(block, (at, key), revision))
    }
}

fn block_mut<'a>(blocks: &'a mut BTreeMap<Box<[u8]>, Block>, key: &[u8]) -> &'a mut Block {
    let mut upto = blocks.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
    upto.next_back().expect("the first block starts at the empty key").1
}

/// The first change that a read at revision `at` does not see.
pub(super) fn following(at: i64) -> Revision {
    Revision { main: at.saturating_add(1), sub: 0 }
}
