//! How many keys and bytes there are below a prefix. The index knows the length of each value, so no row is read.
//!
//! Sizes are those of the newest state. The history is counted apart. The keys of a large deletion count
//! until they are swept.

use std::iter::Sum;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::{Block, Entry, Index, KeyRange, NEWEST};
use crate::mvcc::prefixes::Prefixes;
use crate::mvcc::read::{Revision, prefix_end};

/// A number of keys, and the length of these keys and their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub keys: u64,
    pub bytes: u64,
}

/// A [`Size`] that threads share.
#[derive(Debug, Default)]
pub struct Meter {
    keys: AtomicU64,
    bytes: AtomicU64,
}

/// The rows below some prefixes.
#[derive(Debug, Default)]
pub(crate) struct Meters {
    pub live: Meter,
    /// Former values and deletions, until they are compacted.
    pub history: Meter,
}

/// The sizes that each change keeps up to date.
#[derive(Debug)]
pub(super) struct Totals {
    pub all: Size,
    pub meters: Prefixes<Arc<Meters>>,
}

/// An estimate counts no further.
const ESTIMATED_KEYS: u64 = 100_000;
/// Reading so many keys is faster than a binary search for the last one that is alike.
const SHORT_RUN: usize = 8;

impl Meter {
    pub fn get(&self) -> Size {
        Size { keys: self.keys.load(Relaxed), bytes: self.bytes.load(Relaxed) }
    }

    /// Replaces a part of the sum. Returns the former sum.
    pub fn replace(&self, before: Size, after: Size) -> Size {
        let keys = self.keys.fetch_add(after.keys.wrapping_sub(before.keys), Relaxed);
        Size { keys, bytes: self.bytes.fetch_add(after.bytes.wrapping_sub(before.bytes), Relaxed) }
    }
}

impl Totals {
    pub(super) fn new(all: Size) -> Totals {
        Totals { all, meters: Prefixes::default() }
    }

    /// The key at position `at` had the size `before`, until revision `main`.
    pub(super) fn changed(&mut self, block: &mut Block, (at, key): (usize, &[u8]), before: Size, main: i64) {
        block.changed = block.changed.max(main);
        block.has_history |= !block.marks[at].is_single_put();
        let entry = block.entry(at);
        let after = entry.size();
        if let Some(meters) = self.meters.of_key(key) {
            let tombstone = entry.size_with((after.keys == 0).then_some(0));
            meters.history.replace(Size::default(), before + tombstone);
            meters.live.replace(before, after);
        }
        if after == before {
            return;
        }
        if after.keys != before.keys {
            block.live_changed = block.live_changed.max(main);
        }
        block.live = block.live + after - before;
        self.all = self.all + after - before;
        block.resized = block.resized.max(main);
    }

    /// Deletes the key at position `at`. Returns `false` if it does not exist before `revision`.
    pub(super) fn delete(&mut self, block: &mut Block, (at, key): (usize, &[u8]), revision: Revision) -> bool {
        let before = block.entry(at).size();
        let is_deleted = block.marks[at].tombstone(revision);
        if is_deleted {
            self.changed(block, (at, key), before, revision.main);
        }
        is_deleted
    }
}

impl Index {
    /// Adds the size of a prefix to `meter`, and keeps that up to date. Only the writer may call this.
    pub(in crate::mvcc) fn start_meter(&self, prefix: &[u8], meter: Arc<Meters>) {
        // Readers could sweep between the two steps.
        self.sweep_up_to(i64::MAX);
        let _ = self.walk(KeyRange::new(prefix, &prefix_end(prefix)), NEWEST, |_, block, from, to| {
            meter.live.replace(Size::default(), size_of(block, from, to));
            meter.history.replace(Size::default(), block.entries(from..to).map(Entry::history).sum());
            to - from
        });
        self.inner.write().totals.meters.insert(prefix, meter);
    }

    pub(in crate::mvcc) fn stop_meter(&self, prefix: &[u8]) {
        self.inner.write().totals.meters.remove(prefix);
    }

    /// See [`View::estimate`](crate::mvcc::View::estimate).
    pub(in crate::mvcc) fn estimate(&self, range: KeyRange<'_>, most_keys: u64) -> Size {
        if let KeyRange::One(key) = range {
            return self.inner.read().entry(key).map(Entry::size).unwrap_or_default();
        }
        let (mut sum, mut visited) = (Size::default(), 0);
        // The newest state is never pruned.
        let _ = self.walk_while(range, NEWEST, |_, block, from, to| {
            let count = ((to - from) as u64).min(most_keys - sum.keys);
            sum += size_of(block, from, from + count as usize);
            visited += (to - from) as u64;
            (sum.keys < most_keys && visited < ESTIMATED_KEYS).then_some(1)
        });
        sum
    }

    /// See [`View::for_each_size`](crate::mvcc::View::for_each_size).
    pub(in crate::mvcc) fn for_each_size(
        &self,
        prefix: &[u8],
        are_alike: impl Fn(&[u8], &[u8]) -> bool,
        mut f: impl FnMut(&[u8], Size, Size),
    ) {
        let [mut buffer, mut last] = [Vec::new(), Vec::new()];
        let _ = self.walk(KeyRange::new(prefix, &prefix_end(prefix)), NEWEST, |_, block, from, to| {
            let mut at = from;
            while at < to {
                let first = block.entry(at).key().read(&mut buffer);
                let mut is_alike = |other: usize| are_alike(first, block.entry(other).key().read(&mut last));
                let (mut known, mut end) = (at + SHORT_RUN, to);
                if !is_alike(to - 1) {
                    if known >= to || !is_alike(known) {
                        break;
                    }
                    while known + 1 < end {
                        let middle = known.midpoint(end);
                        (known, end) = if is_alike(middle) { (middle, end) } else { (known, middle) };
                    }
                }
                let with_history = if block.has_history { at..end } else { at..at };
                f(first, size_of(block, at, end), block.entries(with_history).map(Entry::history).sum());
                if end - at == block.len() && !block.has_history {
                    return 1;
                }
                at = end;
            }
            block.entries(at..to).for_each(|entry| f(entry.key().read(&mut buffer), entry.size(), entry.history()));
            to - from
        });
    }

    /// See [`View::for_each_heavy_key`](crate::mvcc::View::for_each_heavy_key).
    pub(in crate::mvcc) fn for_each_heavy_key(
        &self,
        prefix: &[u8],
        weigh: impl Fn(Size) -> u64,
        mut f: impl FnMut(&[u8], Size, Size) -> u64,
    ) {
        let (mut buffer, mut least) = (Vec::new(), 0);
        let _ = self.walk(KeyRange::new(prefix, &prefix_end(prefix)), NEWEST, |_, block, from, to| {
            if !block.has_history && weigh(block.live) <= least {
                return 1;
            }
            for entry in block.entries(from..to) {
                let live = entry.size();
                let history = if entry.index.is_single_put() { Size::default() } else { entry.history() };
                if weigh(live + history) > least {
                    least = f(entry.key().read(&mut buffer), live, history);
                }
            }
            to - from
        });
    }
}

fn size_of(block: &Block, from: usize, to: usize) -> Size {
    if to - from == block.len() { block.live } else { block.entries(from..to).map(Entry::size).sum() }
}

impl Add for Size {
    type Output = Size;

    fn add(self, more: Size) -> Size {
        Size { keys: self.keys + more.keys, bytes: self.bytes + more.bytes }
    }
}

/// Saturates at zero.
impl Sub for Size {
    type Output = Size;

    fn sub(self, less: Size) -> Size {
        Size { keys: self.keys.saturating_sub(less.keys), bytes: self.bytes.saturating_sub(less.bytes) }
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, more: Size) {
        *self = *self + more;
    }
}

impl SubAssign for Size {
    fn sub_assign(&mut self, less: Size) {
        *self = *self - less;
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Size>>(sizes: I) -> Size {
        sizes.fold(Size::default(), Size::add)
    }
}
