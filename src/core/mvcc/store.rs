//! The side of the store that writes: applies changes, publishes views, and seals batches for the backend. Readers
//! use the views.
//!
//! Everything here is synchronous and owned by the apply state machine. A change is in memory at once, and readers
//! see it after the next [`Store::publish`]. To make changes durable, [`Store::seal`] closes the batch that
//! contains them, `Backend::commit` writes this batch to redb, and [`Store::committed`] receives the result. Until
//! then, only the write-ahead log has the changes on disk.
//!
//! Each batch has a consistent index: the index of the last log entry whose changes are in the batch. So a batch
//! must be sealed between two log entries, never while one is being applied. Only one sealed batch can be committed
//! at a time.

use std::sync::Arc;

use bytes::Bytes;

use super::backend::{Backend, Batch, Committed, Live, OpenError, Pages, guard_damage};
use super::compact::Compaction;
use super::defrag::Reopened;
use super::index::{Doomed, Index, Meters, following};
use super::overlay::{Bucket, BucketEntry, LargeDeletion, Overlay, Seq};
use super::read::{Error, Revision};
use super::reader::Reader;
use super::restored::Restored;
use super::row::{ROW_KEY_LEN, Row};
use super::txn::WriteTxn;
use super::view::{Base, Buckets, Stamp, View, after};
use crate::ports::disk::Disk;
use crate::tunable::Tunable;

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The maximum size of redb's cache.
    pub cache_bytes: usize,
    /// The maximum number of bytes that one step of a defragmentation copies.
    pub copy_step_bytes: usize,
    /// Disk space that a defragmentation leaves free, for the write-ahead log and for concurrent commits.
    pub copy_headroom_bytes: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options { cache_bytes: 16 << 20, copy_step_bytes: 64 << 10, copy_headroom_bytes: 16 << 20 }
    }
}

impl Options {
    /// The size of redb's cache for a file that is opened with this length. redb fills the cache with the pages that it
    /// writes, whether or not anybody reads them. The cache should hold the pages of a commit, and the inner pages of
    /// the tree, which are about a hundredth of the file. The kernel's page cache has the others.
    pub(super) fn cache_bytes_for(&self, file_bytes: u64) -> usize {
        const LEAST_BYTES: u64 = 4 << 20;
        (file_bytes / 32).max(LEAST_BYTES).min(self.cache_bytes as u64) as usize
    }
}

/// The writing half of the store. Its only owner is the apply state machine.
#[derive(Debug)]
pub struct Store {
    pub(super) index: Arc<Index>,
    base: Arc<Base>,
    pending: Pending,
    committing: Option<Committing>,
    /// The number and size of the entries in redb, as of the last commit.
    live: Live,
    /// The revision, the indexes and the size that the next view will have. The applied index is filled in when the
    /// view is published.
    stamp: Stamp,
    durable_index: u64,
    /// The sequence number of the last change in redb.
    durable_seq: Seq,
    view: Arc<View>,
    pub(super) compaction: Compaction,
    attachments: Vec<(Bytes, i64)>,
    packs: bool,
    /// See [`Store::set_sweep_keys`].
    sweep_keys: Option<usize>,
    /// A pin against later compactions, for each large deletion since [`Store::sweep`] last had nothing to do.
    sweeps: Vec<Arc<()>>,
}

/// Further deletions are done at once, because a read asks every sweep about each key, and no batch is sealed.
pub(super) const MOST_SWEEPS: Tunable = Tunable::new(256, 2);
/// A step of a sweep takes this part of the time of the largest deletion that is done at once.
const SWEEP_PART: usize = 8;

/// The open batch, which receives new changes.
#[derive(Debug, Default)]
struct Pending {
    overlay: Arc<Overlay>,
    deletes: Vec<Revision>,
    /// How many of them do not follow the one before. Each of these probably rewrites a page of its own.
    scattered: usize,
    ops: usize,
    added: Live,
}

#[derive(Debug)]
struct Committing {
    batch: Arc<Batch>,
    added: Live,
    freed_rev: i64,
}

impl Buckets for Store {
    fn entry(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.bucket_get(bucket, key)
    }

    fn entries(&self, bucket: Bucket) -> Result<Vec<BucketEntry>, Error> {
        self.bucket_scan(bucket)
    }
}

impl Store {
    /// Opens the store. Creates it if it is missing, and repairs it after a crash. Rebuilds the key index by
    /// reading every row once, and resumes an unfinished compaction.
    pub fn open(disk: Arc<dyn Disk>, path: &str, options: Options) -> Result<(Store, Backend), OpenError> {
        Store::open_with(disk, path, options, Pages::CheckAll, None)
    }

    /// Like [`Store::open`], but reads only the stubs of packed rows. A damaged one is found when it is read, or by
    /// [`View::verify`].
    pub fn open_lazily(disk: Arc<dyn Disk>, path: &str, options: Options) -> Result<(Store, Backend), OpenError> {
        Store::open_with(disk, path, options, Pages::Check, None)
    }

    /// Like [`Store::open`], but does not check all pages first. For a store that this program has written, and that a
    /// server will check when it starts.
    pub fn open_written(disk: Arc<dyn Disk>, path: &str, options: Options) -> Result<(Store, Backend), OpenError> {
        Store::open_with(disk, path, options, Pages::Trust, None)
    }

    /// Like [`Store::open_lazily`], for a store that replaces the one of `former`. Their indexes share what is equal.
    pub fn open_after(former: &Backend, path: &str, options: Options) -> Result<(Store, Backend), OpenError> {
        Store::open_with(former.disk.clone(), path, options, Pages::Check, former.index.upgrade().as_deref())
    }

    fn open_with(
        disk: Arc<dyn Disk>,
        path: &str,
        options: Options,
        pages: Pages,
        former: Option<&Index>,
    ) -> Result<(Store, Backend), OpenError> {
        guard_damage(path, || {
            let mut backend = Backend::open(&disk, path, options, pages)?;
            let restored = Restored::read(&mut backend, pages, former);
            if restored.is_err() {
                // This blocks all writes to the damaged file, which must stay unchanged for inspection.
                backend.poison();
            }
            let restored = restored?;
            backend.set_live(restored.live);
            let store = Store::from_restored(restored);
            backend.index = Arc::downgrade(&store.index);
            Ok((store, backend))
        })
    }

    fn from_restored(restored: Restored) -> Store {
        let Restored { reader, index, attachments, live, rev, finished, scheduled, consistent_index, term } = restored;
        let index = Arc::new(index);
        let base = Arc::new(Base { reader: Arc::new(reader), overlays: vec![Arc::default()] });
        let compact_rev = finished.max(scheduled);
        let applied_index = consistent_index;
        let stamp = Stamp {
            rev,
            compact_rev,
            freed_rev: finished,
            seq: 0,
            applied_index,
            consistent_index,
            term,
            live,
            uncommitted_bytes: 0,
        };
        Store {
            view: Arc::new(View::new(base.clone(), index.clone(), stamp)),
            pending: Pending { overlay: base.overlays[0].clone(), ..Pending::default() },
            committing: None,
            live,
            stamp,
            durable_index: consistent_index,
            durable_seq: 0,
            compaction: Compaction::resume(finished, scheduled),
            index,
            base,
            attachments,
            packs: true,
            sweep_keys: None,
            sweeps: Vec::new(),
        }
    }

    /// With `false`, large rows stay in redb's pages, as in the formats 1 and 2. Tests make such stores.
    pub fn set_packing(&mut self, packs: bool) {
        self.packs = packs;
    }

    /// Leaves deletions of so many keys or more to [`Store::sweep`].
    pub(crate) fn set_sweep_keys(&mut self, keys: Option<usize>) {
        self.sweep_keys = keys.map(|keys| keys.max(1));
    }

    pub(crate) fn sweeps(&self) -> usize {
        self.sweeps.len()
    }

    /// Does a step of the large deletions, and returns its tombstones. `None` if nothing was left.
    pub(crate) fn sweep(&mut self) -> Option<Vec<Row>> {
        let Some(rows) = self.index.take_swept(self.sweep_keys.unwrap_or(1).div_ceil(SWEEP_PART)) else {
            self.sweeps.clear();
            return None;
        };
        rows.iter().for_each(|row| self.pending.added.add(ROW_KEY_LEN, row.value.len()));
        self.pending.ops += rows.len();
        self.measure();
        Some(rows)
    }

    /// Whether the key exists after all changes so far.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.index.get(key, i64::MAX).is_ok_and(|found| found.is_some())
    }

    /// Adds the size of the keys with this prefix to `meter`, and keeps that up to date. Prefixes must not overlap.
    pub(crate) fn start_meter(&mut self, prefix: &[u8], meter: Arc<Meters>) {
        self.index.start_meter(prefix, meter);
    }

    pub(crate) fn stop_meter(&mut self, prefix: &[u8]) {
        self.index.stop_meter(prefix);
    }

    /// The view that was published last.
    pub fn view(&self) -> Arc<View> {
        self.view.clone()
    }

    /// Publishes a view with all changes so far. `applied_index` is the index of the last applied log entry.
    /// Publishing is cheap, because nothing is copied.
    pub fn publish(&mut self, applied_index: u64) -> Arc<View> {
        self.stamp.applied_index = applied_index;
        self.show(self.stamp);
        self.view.clone()
    }

    /// Begins a write transaction. Its changes share one revision and take effect at once; there is no rollback.
    pub fn write(&mut self) -> WriteTxn<'_> {
        WriteTxn::new(self)
    }

    pub fn revision(&self) -> i64 {
        self.stamp.rev
    }

    /// The revision of the last compaction, finished or not; -1 if there was none.
    pub fn compact_revision(&self) -> i64 {
        self.stamp.compact_rev
    }

    /// The revision of the last compaction that has deleted all its rows, committed or not.
    pub(crate) fn finished_revision(&self) -> i64 {
        self.compaction.finished
    }

    /// The revision of the last compaction whose rows no longer count in the size.
    pub(crate) fn freed_revision(&self) -> i64 {
        self.stamp.freed_rev
    }

    /// Like [`View::size_bytes`], but with all changes so far, published or not.
    pub fn size_bytes(&self) -> u64 {
        self.stamp.live.size_bytes()
    }

    /// The number of keys in the index, including deleted ones that are not compacted yet.
    pub fn keys(&self) -> usize {
        self.index.len()
    }

    /// The keys that had a lease when the store was opened, in key order, with their lease ids. The first call
    /// takes the list, and later calls return an empty one.
    pub fn take_attachments(&mut self) -> Vec<(Bytes, i64)> {
        std::mem::take(&mut self.attachments)
    }

    pub fn bucket_put(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) {
        self.set(bucket, key, Some(Bytes::copy_from_slice(value)));
    }

    pub fn bucket_delete(&mut self, bucket: Bucket, key: &[u8]) {
        self.set(bucket, key, None);
    }

    /// Like [`Store::bucket_delete`] for each of the keys, which must be sorted. It is much cheaper for many keys.
    pub fn bucket_delete_all(&mut self, bucket: Bucket, keys: Vec<Bytes>) {
        self.stamp.seq += 1;
        self.pending.ops += keys.len();
        self.pending.overlay.purge(bucket, keys, self.stamp.seq);
    }

    pub(crate) fn bucket_get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.base.bucket_get(bucket, key, &self.stamp)
    }

    /// All entries of a bucket, in key order.
    pub fn bucket_scan(&self, bucket: Bucket) -> Result<Vec<BucketEntry>, Error> {
        self.base.bucket_scan(bucket, &self.stamp)
    }

    /// The index of the last log entry that was applied to the store. Its changes may not be durable yet.
    pub fn consistent_index(&self) -> u64 {
        self.stamp.consistent_index
    }

    /// Records that the log entry with this index and term was applied. Its index becomes the consistent index, and
    /// is committed in the same batch as the changes of the entry.
    pub fn set_consistent_index(&mut self, index: u64, term: u64) {
        if crate::EXTRA_CHECKS {
            assert!(index >= self.stamp.consistent_index, "entries are applied in order");
        }
        self.stamp.consistent_index = index;
        self.stamp.term = term;
    }

    /// The consistent index of the last durable batch. After a restart, the log entries after this index are
    /// applied again, so they must stay in the log.
    pub fn durable_index(&self) -> u64 {
        self.durable_index
    }

    /// The number of changes in the open batch.
    pub(crate) fn pending_ops(&self) -> usize {
        self.pending.ops
    }

    /// Whether the file lacks a change, or the newest consistent index.
    pub(crate) fn has_pending(&self) -> bool {
        self.committing.is_some() || self.pending.ops > 0 || self.stamp.consistent_index > self.durable_index
    }

    /// Whether the open batch has as many deletions of a compaction as one commit should write: `pages` scattered ones,
    /// or two for each new row, so that a compaction keeps up with any writes.
    pub(crate) fn has_enough_deletes(&self, pages: usize) -> bool {
        /// So many neighbouring rows count as one page.
        const PAGE_ROWS: usize = 16;
        let Pending { deletes, scattered, added, .. } = &self.pending;
        scattered + deletes.len() / PAGE_ROWS >= pages.max(1) && deletes.len() as u64 >= 2 * added.entries
    }

    pub(crate) fn is_committing(&self) -> bool {
        self.committing.is_some()
    }

    /// Seals the open batch, which the caller then passes to `Backend::commit`. Returns `None` while another batch
    /// is being committed or a sweep runs, or if there is nothing to make durable.
    pub fn seal(&mut self) -> Option<Arc<Batch>> {
        let moved = self.stamp.consistent_index > self.durable_index;
        if self.committing.is_some() || self.sweeps() > 0 || (self.pending.ops == 0 && !moved) {
            return None;
        }
        assert!(self.index.is_swept(), "a batch has all tombstones of its deletions");
        let newest = self.pending.overlay.with_rows(|rows, _| rows.last().map(|row| row.revision.main));
        assert!(newest <= Some(self.stamp.rev), "a batch has only whole transactions");
        let sealed = std::mem::take(&mut self.pending);
        let batch = Arc::new(Batch {
            overlay: sealed.overlay,
            deletes: sealed.deletes,
            consistent_index: self.stamp.consistent_index,
            term: self.stamp.term,
            seq: self.stamp.seq,
            packs: self.packs,
        });
        self.committing =
            Some(Committing { batch: batch.clone(), added: sealed.added, freed_rev: self.compaction.finished });
        self.rebase(self.base.reader.clone());
        Some(batch)
    }

    /// Completes a commit. From now on, new views read the changes of the batch from redb. The changes stay in
    /// memory until no older view needs them.
    pub fn committed(&mut self, done: Committed) {
        let committing = self.committing.take().expect("a batch is committed only after it was sealed");
        assert_eq!(committing.batch.seq, done.seq, "the batch in flight is the one committed");
        self.durable_index = done.consistent_index;
        self.durable_seq = done.seq;
        self.live = done.live;
        self.stamp.freed_rev = committing.freed_rev;
        self.rebase(done.reader);
        self.measure();
        self.show_durable();
    }

    /// Completes a defragmentation. From now on, new views use the new file. The old file is closed once no older
    /// view needs it.
    pub fn reopened(&mut self, done: Reopened) {
        self.rebase(done.reader);
        self.show_durable();
    }

    /// Replaces the last view by an equal one that uses the newest redb transaction, so that the view does not pin
    /// an older transaction. This is not possible if redb has changes that the view must not show.
    fn show_durable(&mut self) {
        let shown = *self.view.stamp();
        sometimes!(shown.seq < self.durable_seq, "view kept the older transaction of the store");
        if shown.seq >= self.durable_seq {
            self.show(shown);
        }
    }

    pub(super) fn sweep_keys(&self) -> Option<usize> {
        self.sweep_keys.filter(|_| self.sweeps() < MOST_SWEEPS.get())
    }

    pub(super) fn doom(&mut self, doomed: Doomed, first: Revision) {
        sometimes!("deletion left to a sweep");
        let (compact_rev, pin) = (self.stamp.compact_rev, Arc::downgrade(&self.compaction.pin));
        self.pending.overlay.sweeps.write().push(LargeDeletion {
            revision: first.main,
            keys: doomed.span(),
            compact_rev,
            pin,
        });
        self.index.doom(doomed, first, self.pending.overlay.clone());
        self.stamp.seq += 1;
        self.sweeps.push(self.compaction.pin.clone());
    }

    pub(super) fn bookmark(&self, rev: i64, next: Revision) -> Arc<View> {
        let view = View::new(self.base.clone(), self.index.clone(), Stamp { rev, ..self.stamp });
        Arc::new(view.before(next, self.compaction.pin.clone()))
    }

    pub(super) fn stamp(&self) -> &Stamp {
        &self.stamp
    }

    pub(super) fn base(&self) -> &Base {
        &self.base
    }

    /// Ends a transaction that changed something: increases the store's revision.
    pub(super) fn advance(&mut self) {
        self.stamp.rev += 1;
        self.measure();
    }

    /// Skips to a higher revision, and compacts all before it.
    pub fn raise_revision(&mut self, rev: i64) -> Result<(), Error> {
        self.set_revision(rev);
        self.compact(rev)
    }

    /// Never lowers the revision.
    pub(super) fn set_revision(&mut self, rev: i64) {
        self.stamp.rev = self.stamp.rev.max(rev);
    }

    pub(super) fn set_compact_revision(&mut self, rev: i64) {
        assert!(self.stamp.compact_rev < rev && rev <= self.stamp.rev, "compactions ascend within the history");
        self.stamp.compact_rev = rev;
    }

    pub(super) fn push_row(&mut self, revision: Revision, value: Bytes) {
        assert_eq!(revision.main, self.stamp.rev + 1, "a new row has the next revision");
        self.pending.added.add(ROW_KEY_LEN, value.len());
        self.stamp.seq += 1;
        self.pending.ops += 1;
        self.pending.overlay.push_row(Row { revision, value });
    }

    pub(super) fn drop_rows(&mut self, revisions: &[Revision]) {
        self.stamp.seq += 1;
        self.pending.ops += revisions.len();
        for &revision in revisions {
            let follows = |last: &Revision| [after(*last), following(last.main)].contains(&revision);
            self.pending.scattered += usize::from(!self.pending.deletes.last().is_some_and(follows));
            self.pending.deletes.push(revision);
        }
    }

    fn set(&mut self, bucket: Bucket, key: &[u8], value: Option<Bytes>) {
        self.stamp.seq += 1;
        self.pending.ops += 1;
        self.pending.overlay.set(bucket, key, value, self.stamp.seq, self.view.stamp().seq);
    }

    fn show(&mut self, stamp: Stamp) {
        assert!(stamp.seq >= self.durable_seq, "a view is not older than the file that it reads");
        assert!(stamp.rev >= self.view.stamp().rev, "the revision of views never goes back");
        self.view = Arc::new(View::new(self.base.clone(), self.index.clone(), stamp));
    }

    fn rebase(&mut self, reader: Arc<Reader>) {
        let committing = self.committing.iter().map(|c| c.batch.overlay.clone());
        let overlays = committing.chain([self.pending.overlay.clone()]).collect();
        self.base = Arc::new(Base { reader, overlays });
    }

    fn measure(&mut self) {
        let mut live = self.live;
        for added in self.committing.iter().map(|c| c.added).chain([self.pending.added]) {
            live.entries += added.entries;
            live.bytes += added.bytes;
        }
        self.stamp.live = live;
        self.stamp.uncommitted_bytes = live.bytes - self.live.bytes;
    }
}
