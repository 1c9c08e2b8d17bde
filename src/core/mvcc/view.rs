//! A view: an immutable snapshot of the store at one revision, for any number of readers on any thread.
//!
//! A view holds only references: to the shared key index (filtered by revision), to the batches that redb did not
//! have yet when the view was published, and to one redb read transaction. Later writes and compactions do not
//! change the results of a view. But a compaction may have removed index entries that a read needs. Such a read
//! fails with [`Error::Compacted`] if the request specified the revision, and otherwise with [`Error::Overtaken`].

use std::sync::{Arc, Weak};

use bytes::Bytes;
use lockstep_proto::mvccpb::KeyValue;

use super::backend::{Live, META_CONSISTENT_INDEX, META_TERM};
use super::index::{Changes, Described, Extent, Index, KeyRange, Pruned, Reach, Size, following};
use super::lost::explain;
use super::overlay::{Bucket, BucketChange, BucketEntry, LargeDeletion, Overlay, Seq};
use super::read::{Detail, Error, Overtaken, RangeOptions, RangeResult, Read, Revision};
use super::reader::Reader;
use super::row::{Row, Rows, decode_row, without_value};
use super::values::{PackedRow, Stored};

/// The places from which values are read: redb as of one commit, and the batches after that commit, oldest first.
#[derive(Clone, Debug)]
pub(super) struct Base {
    pub reader: Arc<Reader>,
    pub overlays: Vec<Arc<Overlay>>,
}

/// A reader's position in the history of the store. The reader ignores everything in [`Base`] and [`Index`] that is
/// newer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamp {
    pub rev: i64,
    pub compact_rev: i64,
    /// The last compaction whose deletions are committed, and so have left `live`.
    pub freed_rev: i64,
    pub seq: Seq,
    pub applied_index: u64,
    pub consistent_index: u64,
    pub term: u64,
    pub live: Live,
    pub uncommitted_bytes: u64,
}

/// An immutable view of the store. Creating and sharing a view is cheap, but each view pins pages of redb, so drop
/// it when you are done.
#[derive(Debug)]
pub struct View {
    base: Arc<Base>,
    index: Arc<Index>,
    stamp: Stamp,
    /// For a view in the middle of a transaction: the next change, and what makes compactions wait.
    bookmark: Option<(Revision, Arc<()>)>,
}

/// Compactions after `compact_rev` remove nothing until this is dropped.
#[derive(Debug)]
pub(crate) struct KeptHistory {
    of: Weak<Index>,
    compact_rev: i64,
    _pin: Arc<()>,
}

/// The entries beside the keys, in a store or in a view of one.
pub trait Buckets {
    fn entry(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error>;
    /// All entries of a bucket, in key order.
    fn entries(&self, bucket: Bucket) -> Result<Vec<BucketEntry>, Error>;
}

impl Buckets for View {
    fn entry(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.bucket_get(bucket, key)
    }

    fn entries(&self, bucket: Bucket) -> Result<Vec<BucketEntry>, Error> {
        self.bucket_scan(bucket)
    }
}

impl View {
    pub(super) fn new(base: Arc<Base>, index: Arc<Index>, stamp: Stamp) -> View {
        View { base, index, stamp, bookmark: None }
    }

    pub(super) fn before(self, next: Revision, pin: Arc<()>) -> View {
        View { bookmark: Some((next, pin)), ..self }
    }

    /// The index of the last log entry whose changes this view contains.
    pub fn applied_index(&self) -> u64 {
        self.stamp.applied_index
    }

    /// The consistent index that the store had when this view was published.
    pub fn consistent_index(&self) -> u64 {
        self.stamp.consistent_index
    }

    /// The term of the log entry at the consistent index.
    pub fn term(&self) -> u64 {
        self.stamp.term
    }

    /// The size that the store's file would have without free pages and compression, in whole pages. It is computed
    /// from the number and the size of all entries. The quota and `dbSize` use this size.
    pub fn size_bytes(&self) -> u64 {
        self.stamp.live.size_bytes()
    }

    /// Whether the size still includes rows that a compaction removes.
    pub(crate) fn is_shrinking(&self) -> bool {
        self.stamp.freed_rev < self.stamp.compact_rev
    }

    /// Like [`View::size_bytes`], with packed rows at their compressed size. It differs between members.
    pub fn packed_size_bytes(&self) -> u64 {
        self.size_bytes().saturating_sub_signed(self.base.reader.values().saved_bytes)
    }

    /// The total size of all entries in the store, including their keys.
    pub fn size_in_use_bytes(&self) -> u64 {
        self.stamp.live.bytes
    }

    /// The number of keys in the key index. The index is shared, so this number is that of the newest state of the
    /// store, not of this view.
    pub fn key_count(&self) -> usize {
        self.index.len()
    }

    /// Like [`View::key_count`], without the deleted keys that are not compacted yet.
    pub fn live_key_count(&self) -> usize {
        self.index.live()
    }

    /// The size of the first `most_keys` keys of a range, in the newest state of the store. This is fast, because it
    /// ends after 100,000 keys, deleted ones included.
    pub fn estimate(&self, key: &[u8], end: &[u8], most_keys: usize) -> Size {
        self.index.estimate(KeyRange::new(key, end), most_keys as u64)
    }

    /// What [`View::locate`] will find. A future revision counts as the newest.
    pub(crate) fn extent(&self, key: &[u8], end: &[u8], rev: i64, reach: Reach) -> Extent {
        let next = match self.bookmark {
            Some((next, _)) if rev <= 0 => next,
            _ => following(if rev <= 0 { self.stamp.rev } else { rev }),
        };
        self.index.extent(KeyRange::new(key, end), next, reach)
    }

    /// The size of the rows that wait in memory for a commit.
    pub(crate) fn uncommitted_bytes(&self) -> u64 {
        self.stamp.uncommitted_bytes
    }

    /// Calls `f` with the keys below a prefix and their sizes, in order and in the newest state of the store. If two
    /// keys `are_alike`, `f` may get the first one for both, and for all between them. The second size is that of the
    /// history.
    pub(crate) fn for_each_size(
        &self,
        prefix: &[u8],
        are_alike: impl Fn(&[u8], &[u8]) -> bool,
        f: impl FnMut(&[u8], Size, Size),
    ) {
        self.index.for_each_size(prefix, are_alike, f);
    }

    /// Like [`View::for_each_size`], but for single keys. `f` returns a weight, and gets only the later keys whose rows
    /// `weigh` more. More rows must not weigh less.
    pub(crate) fn for_each_heavy_key(
        &self,
        prefix: &[u8],
        weigh: impl Fn(Size) -> u64,
        f: impl FnMut(&[u8], Size, Size) -> u64,
    ) {
        self.index.for_each_heavy_key(prefix, weigh, f);
    }

    /// The large deletions after revision `rev`. A view that is published with changes knows all that these lack.
    pub(crate) fn sweeps_after(&self, rev: i64) -> Vec<LargeDeletion> {
        let all = self.base.overlays.iter().flat_map(|overlay| overlay.sweeps.read().clone());
        all.filter(|deletion| rev < deletion.revision && deletion.revision <= self.rev()).collect()
    }

    /// Keeps the history that existed at this deletion. `None` if a compaction may have begun to remove it.
    pub(crate) fn keep_history(&self, deletion: &LargeDeletion) -> Option<KeptHistory> {
        let (of, compact_rev) = (Arc::downgrade(&self.index), deletion.compact_rev);
        Some(KeptHistory { of, compact_rev, _pin: deletion.pin.upgrade()? })
    }

    /// This view without the compactions that wait for `kept`. `None` if a snapshot has replaced that store.
    pub(crate) fn with_history(&self, kept: &KeptHistory) -> Option<View> {
        let stamp = Stamp { compact_rev: kept.compact_rev, ..self.stamp };
        std::ptr::eq(kept.of.as_ptr(), &*self.index).then(|| View::new(self.base.clone(), self.index.clone(), stamp))
    }

    /// Does a step of a large deletion that the history of this view still lacks. Returns `false` if there is none.
    pub(crate) fn sweep_step(&self) -> bool {
        self.index.sweep_step(self.stamp.rev)
    }

    /// At most `limit` rows of this view from `from` on, ordered by revision. Rows that a running compaction
    /// removes may or may not be included. Fails with `Compacted` if `from` is positive and below the compaction
    /// revision.
    pub fn rows(&self, from: Revision, limit: usize) -> Result<Vec<Row>, Error> {
        self.rows_within(from, limit, usize::MAX).map(|found| found.rows)
    }

    /// Like [`View::rows`], but also stops when the values have `limit_bytes` bytes in total.
    pub fn rows_within(&self, from: Revision, limit: usize, limit_bytes: usize) -> Result<Rows, Error> {
        let mut found = self.rows_for(from, limit, limit_bytes, |_| true)?;
        for at in std::mem::take(&mut found.unreadable) {
            found.rows[at].value = self.row(found.rows[at].revision)?;
        }
        for (at, packed) in std::mem::take(&mut found.packed) {
            found.rows[at].value = packed.unpack()?;
        }
        Ok(found)
    }

    /// Like [`View::rows_within`], but compressed rows stay packed, and a row may lack its value unless `is_needed`
    /// holds for its key. So a watcher of node leases that catches up reads no pods. An unreadable value is no error:
    /// the result lists it.
    pub(crate) fn rows_for(
        &self,
        from: Revision,
        limit: usize,
        limit_bytes: usize,
        is_needed: impl Fn(&[u8]) -> bool,
    ) -> Result<Rows, Error> {
        if from.main > 0 && from.main < self.stamp.compact_rev {
            return Err(Error::Compacted);
        }
        let upto = self.stamp.rev;
        self.index.sweep_up_to(upto);
        let mut found = Rows::at_most(limit, limit_bytes);
        let read = self.base.reader.rows_from(from, upto, is_needed, &mut found);
        read.map_err(|error| self.explain(found.rows.last().map_or(from, |row| after(row.revision)), error))?;
        for overlay in &self.base.overlays {
            // The rows of an overlay are newer than those in redb and in the previous overlays. So the search
            // continues after the last row that was found.
            let next = found.rows.last().map_or(from, |r| after(r.revision));
            overlay.rows_from(next, upto, &mut found);
        }
        Ok(found)
    }

    /// The changes from revision `from` to `upto`, in order, of the keys for which `is_needed` holds. Each has the
    /// length of its value, unless it is a deletion. This reads no page of the file, but walks the whole key index.
    pub(crate) fn indexed_changes(
        &self,
        from: i64,
        upto: i64,
        is_needed: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<(Revision, Bytes, Option<usize>)>, Error> {
        let mut changes = Vec::new();
        let walked = self.index.for_each_change(from, upto, |key, mark| {
            if is_needed(key) {
                changes.push((
                    mark.revision(),
                    Bytes::copy_from_slice(key),
                    mark.value_bytes().map(|bytes| bytes as usize),
                ));
            }
        });
        walked.map_err(|Pruned| Error::Compacted)?;
        changes.sort_unstable();
        Ok(changes)
    }

    /// See [`Index::changes`]. This reads no page of the file.
    pub(crate) fn changes_of(
        &self,
        (key, end): (&[u8], &[u8]),
        revisions: (i64, i64),
        most: usize,
        most_steps: usize,
    ) -> Option<Changes> {
        self.index.changes(KeyRange::new(key, end), revisions, most, most_steps).ok().flatten()
    }

    /// The revisions of the first `want` keys of a range, in key order, and the number of all keys in the range.
    /// `rev` has the same meaning as in [`RangeOptions`].
    pub fn locate(&self, key: &[u8], end: &[u8], rev: i64, want: usize) -> Result<(Vec<Revision>, usize), Error> {
        // The answer to an applied entry is the same in each release, also in one that knows no skips.
        if self.bookmark.is_none() {
            self.refuse_skipped(rev)?;
        }
        at_revision(&self.stamp, rev, |at| match self.bookmark {
            Some((next, _)) if rev <= 0 => self.index.revisions_before(KeyRange::new(key, end), next, want),
            _ => self.index.pages.locate(&self.index, (key, end), at, want),
        })
    }

    /// Calls `f` with the stored row at a revision that [`View::locate`] has returned. The row is not copied.
    pub fn with_row<T>(&self, revision: Revision, f: impl FnOnce(&[u8]) -> T) -> Result<T, Error> {
        self.with_stored(revision, |stored| self.unpacked(revision, stored, f))?
    }

    /// Unpacks that row to the end of `out`. After an error, a part of it may be there.
    pub(crate) fn append_row(&self, revision: Revision, out: &mut Vec<u8>) -> Result<(), Error> {
        let appended = self.with_stored(revision, |stored| match stored {
            Stored::Stub(stub) => self.base.reader.values().append(&stub, out),
            Stored::Row(row) => {
                out.extend_from_slice(row);
                Ok(())
            }
        })?;
        appended.map_err(|error| self.explain(revision, error))
    }

    /// That row, for the caller to keep.
    pub(crate) fn row(&self, revision: Revision) -> Result<Bytes, Error> {
        self.base.row(revision).map_err(|error| self.explain(revision, error))
    }

    /// Like [`View::row`]. A compressed row comes without its value, and as it is packed.
    pub(crate) fn packed_row(&self, revision: Revision) -> Result<(Bytes, Option<PackedRow>), Error> {
        if let Some(row) = self.base.pending_row(revision) {
            return Ok((row, None));
        }
        let values = self.base.reader.values();
        let read = self.with_stored(revision, |stored| match stored {
            Stored::Stub(stub) => values.packed(&stub).map(|packed| values.keep(revision, &stub, packed.into())),
            Stored::Row(row) => Ok((Bytes::copy_from_slice(row), None)),
        });
        read?.map_err(|error| self.explain(revision, error))
    }

    /// Like [`View::row`], but `None` if it has more than `most_bytes`: then its value is not read.
    pub(crate) fn row_within(&self, revision: Revision, most_bytes: usize) -> Result<Option<Bytes>, Error> {
        let read = |stored: Stored<'_>| match stored {
            Stored::Stub(stub) => self.base.reader.values().row(revision, &stub),
            Stored::Row(row) => Ok(Bytes::copy_from_slice(row)),
        };
        let row = self.with_stored(revision, |stored| (stored.row_len() <= most_bytes).then(|| read(stored)))?;
        row.transpose().map_err(|error| self.explain(revision, error))
    }

    pub(super) fn unpacked<T>(
        &self,
        revision: Revision,
        stored: Stored<'_>,
        f: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, Error> {
        let Stored::Stub(stub) = stored else { return Ok(f(stored.head())) };
        Ok(f(&self.base.reader.values().row(revision, &stub).map_err(|error| self.explain(revision, error))?))
    }

    pub(super) fn with_stored<T>(&self, revision: Revision, f: impl FnOnce(Stored<'_>) -> T) -> Result<T, Error> {
        self.base.with_stored(revision, f).map_err(|error| self.explain(revision, error))
    }

    /// Describes the keys that are unreadable, as far as reads have found them.
    pub fn lost(&self) -> String {
        self.base.reader.lost().describe(&self.index, self.stamp.rev)
    }

    /// Adds to the text of a read error which keys are unreadable in this view. `revision` is the position of the
    /// failed read: the unreadable row is the first one at or after it.
    pub(super) fn explain(&self, revision: Revision, error: Error) -> Error {
        explain(&self.base, &self.index, self.stamp.rev, revision, error)
    }

    /// The buckets that the store has.
    pub fn buckets(&self) -> impl Iterator<Item = Bucket> + '_ {
        let Base { reader, overlays } = &*self.base;
        let has = move |bucket| reader.has(bucket) || overlays.iter().any(|o| o.changes(bucket, self.stamp.seq));
        Bucket::EVERY.into_iter().filter(move |bucket| has(*bucket))
    }

    pub fn bucket_get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.base.bucket_get(bucket, key, &self.stamp)
    }

    /// All entries of a bucket, in key order.
    pub fn bucket_scan(&self, bucket: Bucket) -> Result<Vec<BucketEntry>, Error> {
        self.base.bucket_scan(bucket, &self.stamp)
    }

    pub(super) fn base(&self) -> &Base {
        &self.base
    }

    pub(super) fn index(&self) -> &Index {
        &self.index
    }

    pub(super) fn stamp(&self) -> &Stamp {
        &self.stamp
    }
}

impl Read for View {
    fn rev(&self) -> i64 {
        self.stamp.rev
    }

    fn compact_rev(&self) -> i64 {
        self.stamp.compact_rev
    }

    fn scan(&self, key: &[u8], end: &[u8], detail: Detail, f: &mut dyn FnMut(&KeyValue) -> bool) -> Result<(), Error> {
        self.base.scan(&self.index, self.stamp.rev, (key, end), detail, f)
    }

    fn range(&self, key: &[u8], end: &[u8], options: RangeOptions) -> Result<RangeResult, Error> {
        self.refuse_skipped(options.rev)?;
        self.base.range(&self.index, &self.stamp, KeyRange::new(key, end), options)
    }

    fn heads(&self, key: &[u8], end: &[u8], options: RangeOptions) -> Result<RangeResult, Error> {
        self.refuse_skipped(options.rev)?;
        self.base.heads(&self.index, &self.stamp, KeyRange::new(key, end), options)
    }
}

/// Runs `read` on the newest view, which `view` returns. If a compaction may have removed index entries that `read`
/// needs, runs `read` again on a fresh view.
pub fn read_newest<T, E: Overtaken>(
    mut view: impl FnMut() -> Arc<View>,
    mut read: impl FnMut(&Arc<View>) -> Result<T, E>,
) -> Result<T, E> {
    let mut current = view();
    loop {
        match read(&current) {
            Err(error) if error.is_overtaken() => {
                let fresh = view();
                if Arc::ptr_eq(&fresh, &current) || fresh.rev() <= current.rev() {
                    return Err(error);
                }
                current = fresh;
            }
            result => return result,
        }
    }
}

impl Base {
    pub(super) fn range(
        &self,
        index: &Index,
        stamp: &Stamp,
        range: KeyRange<'_>,
        options: RangeOptions,
    ) -> Result<RangeResult, Error> {
        if options.keys_only {
            return self.heads(index, stamp, range, options);
        }
        let (revisions, count) = at_revision(stamp, options.rev, |at| index.revisions(range, at, options.wanted()))?;
        let explain = |revision, error| explain(self, index, stamp.rev, revision, error);
        let mut kvs = vec![KeyValue::default(); revisions.len()];
        match revisions[..] {
            [one] => kvs[0] = decode_row(one, self.row(one).map_err(|error| explain(one, error))?)?,
            _ => self.each_placed(&revisions, &explain, |at, row| {
                kvs[at] = decode_row(revisions[at], Bytes::copy_from_slice(row))?;
                Ok(true)
            })?,
        }
        Ok(RangeResult { kvs, count: count as i64, rev: stamp.rev })
    }

    /// Reads only the rows for which the index lacks something.
    pub(super) fn heads(
        &self,
        index: &Index,
        stamp: &Stamp,
        range: KeyRange<'_>,
        options: RangeOptions,
    ) -> Result<RangeResult, Error> {
        let describe = |at| index.describe(range, at, options.wanted(), !options.keys_only);
        let (found, count) = at_revision(stamp, options.rev, describe)?;
        let lacking = found.iter().zip(0..).filter(|(it, _)| it.origin.is_none()).map(|(it, at)| (it.revision, at));
        let lacking = Vec::from_iter(lacking);
        let mut kvs = Vec::from_iter(found.into_iter().map(|Described { key, revision, origin }| {
            let (create_revision, version) = origin.unwrap_or_default();
            KeyValue { key, create_revision, mod_revision: revision.main, version, ..KeyValue::default() }
        }));
        let explain = |revision, error| explain(self, index, stamp.rev, revision, error);
        self.each_placed_stored(lacking.into_iter(), &explain, |revision, at, stored| {
            let head = without_value(stored.head(), revision)?;
            kvs[at] = KeyValue { lease: if options.keys_only { 0 } else { head.lease }, ..head };
            Ok(true)
        })?;
        Ok(RangeResult { kvs, count: count as i64, rev: stamp.rev })
    }

    /// The value of the row at `revision`. The revision must come from the key index, so that the row exists.
    pub(super) fn row(&self, revision: Revision) -> Result<Bytes, Error> {
        match self.pending_row(revision) {
            Some(value) => Ok(value),
            None => self.reader.row(revision)?.ok_or_else(|| missing(revision)),
        }
    }

    pub(super) fn with_stored<T>(&self, revision: Revision, f: impl FnOnce(Stored<'_>) -> T) -> Result<T, Error> {
        match self.pending_row(revision) {
            Some(value) => Ok(f(Stored::Row(&value))),
            None => self.reader.with_stored(revision, f)?.ok_or_else(|| missing(revision)),
        }
    }

    pub(super) fn pending_row(&self, revision: Revision) -> Option<Bytes> {
        let value = self.overlays.iter().rev().find_map(|overlay| overlay.row(revision))?;
        sometimes!(self.overlays.len() > 1, "value read from memory while the store was committing");
        Some(value)
    }

    pub(super) fn bucket_get(&self, bucket: Bucket, key: &[u8], stamp: &Stamp) -> Result<Option<Vec<u8>>, Error> {
        if let Some(value) = own_meta(bucket, stamp).and_then(|own| own.into_iter().find(|(k, _)| *k == key)) {
            return Ok(Some(value.1.to_vec()));
        }
        for overlay in self.overlays.iter().rev() {
            if let Some(value) = overlay.entry(bucket, key, stamp.seq) {
                return Ok(value.map(Vec::from));
            }
        }
        self.reader.entry(bucket, key)
    }

    pub(super) fn bucket_scan(&self, bucket: Bucket, stamp: &Stamp) -> Result<Vec<BucketEntry>, Error> {
        let mut entries = self.reader.entries(bucket)?;
        for overlay in &self.overlays {
            let changes = overlay.entries(bucket, stamp.seq);
            if !changes.is_empty() {
                entries = merge(entries, changes);
            }
        }
        if let Some(own) = own_meta(bucket, stamp) {
            let own = own.map(|(k, v)| (Bytes::from_static(k), Some(Bytes::copy_from_slice(&v))));
            entries = merge(entries, own.into());
        }
        Ok(entries)
    }
}

/// Runs the index query `ask` for a read at `rev`, which has the same meaning as in [`RangeOptions`]. Fails if that
/// revision is compacted, or is newer than the reader, whose position is `stamp`.
fn at_revision<T>(stamp: &Stamp, rev: i64, ask: impl FnOnce(i64) -> Result<T, Pruned>) -> Result<T, Error> {
    let newest = rev <= 0;
    let at = if newest { stamp.rev } else { rev };
    if at > stamp.rev {
        return Err(Error::FutureRev);
    }
    if at < stamp.compact_rev {
        sometimes!("read below the compaction refused");
        return Err(Error::Compacted);
    }
    let overtaken = if newest { Error::Overtaken } else { Error::Compacted };
    ask(at).map_err(|Pruned| {
        sometimes!("view overtaken by a compaction");
        overtaken
    })
}

fn missing(revision: Revision) -> Error {
    Error::Storage(format!("the row of revision {}.{} is missing", revision.main, revision.sub))
}

/// The lowest revision that is higher than `revision`.
pub(super) fn after(revision: Revision) -> Revision {
    Revision { main: revision.main, sub: revision.sub + 1 }
}

/// The entries of the bucket `Meta` that are read from the stamp: the consistent index and its term. They change
/// with every log entry, so they are not recorded as changes of the batch. The backend adds them when it commits
/// the batch.
fn own_meta(bucket: Bucket, stamp: &Stamp) -> Option<[(&'static [u8], [u8; 8]); 2]> {
    let own = [(META_CONSISTENT_INDEX, stamp.consistent_index.to_be_bytes()), (META_TERM, stamp.term.to_be_bytes())];
    (bucket == Bucket::Meta && stamp.consistent_index > 0).then_some(own)
}

/// Merges `changes` into `entries`. Both are in key order. A change replaces the entry with the same key, or
/// deletes it if the change is `None`.
fn merge(entries: Vec<BucketEntry>, changes: Vec<BucketChange>) -> Vec<BucketEntry> {
    let mut merged = Vec::with_capacity(entries.len() + changes.len());
    let mut entries = entries.into_iter().peekable();
    for (key, value) in changes {
        while let Some(entry) = entries.next_if(|(k, _)| **k < *key) {
            merged.push(entry);
        }
        entries.next_if(|(k, _)| **k == *key);
        if let Some(value) = value {
            merged.push((key.to_vec(), value.to_vec()));
        }
    }
    merged.extend(entries);
    merged
}
