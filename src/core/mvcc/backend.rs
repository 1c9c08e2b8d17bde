//! redb over the `Disk` port: opens the file, and commits each batch in one durable transaction.
//!
//! In production, only the backend thread uses [`Backend`]; in the simulator, the event loop does. redb spawns no
//! threads and reads no clock, and all its I/O goes through [`Blocks`], so a simulated disk can crash in the middle
//! of a commit.
//!
//! The size of redb's cache is 1/32 of the store's, at least 4 and at most 16 MiB. It is set when a file is opened: at
//! the start, after a defragmentation, or when a snapshot is received. All other pages are read from the kernel's page
//! cache.
//!
//! A new store is written as `db.creating`, and renamed when it is complete and durable.

use std::any::Any;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use redb::{
    Database, Durability, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition, TableError,
    WriteTransaction,
};

use super::blocks::{Blocks, directory};
use super::damage;
use super::defrag::{self, Copy, Old};
use super::findings::{DamageSignal, Place};
use super::index::Index;
use super::layout::StoreFile;
use super::lost::Lost;
use super::overlay::{Bucket, BucketChange, Overlay, Seq};
use super::read::{Error, Revision};
use super::reader::Reader;
use super::row::{ROW_KEY_LEN, Row, RowKey, is_tombstone, row_key};
use super::store::Options;
use super::tombstones::{Tombstones, merged};
use super::values::{Stored, Values};
use crate::ports::disk::{Disk, Open};
use crate::tunable::Tunable;

/// The newest version of the store's format. Files with a newer version are refused. Version 3 has packed rows.
/// The version is raised by the first contents that need it.
pub const FORMAT: u32 = 3;
/// The version of the tables, with and without [`Bucket::V2`].
const FORMAT_WITH_V2: u32 = 2;
const FORMAT_WITHOUT_V2: u32 = 1;

pub const META_CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub const META_TERM: &[u8] = b"term";
pub(super) const META_SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
pub(super) const META_FINISHED_COMPACT: &[u8] = b"finishedCompactRev";

type RowTable = TableDefinition<'static, &'static [u8; ROW_KEY_LEN], &'static [u8]>;
type BucketTable = TableDefinition<'static, &'static [u8], &'static [u8]>;
pub(super) type BucketReader = ReadOnlyTable<&'static [u8], &'static [u8]>;
pub(super) type BucketWriter<'txn> = redb::Table<'txn, &'static [u8], &'static [u8]>;

pub(super) const ROWS: RowTable = TableDefinition::new("key");
/// The table with the format version. etcd has no such bucket, so this table is never part of a hash or a snapshot.
const ABOUT: BucketTable = TableDefinition::new("lockstep");
const ABOUT_FORMAT: &[u8] = b"format";

/// When a compaction cannot remove a row because of a damaged page, it leaves that row and this many rows on either
/// side. Removing these neighbours could make redb merge their pages with the damaged one. If the next attempt fails
/// too, it leaves four times as many rows, and so on.
const LEFT_AROUND: usize = 64;
/// Rows are added to the tree in runs of this size. redb's cursor would collect a megabyte in buffers that grow, and
/// the allocator would keep 10 MiB for them.
const APPENDED_BYTES: Tunable = Tunable::new(32 << 10, 256);
/// So many deletions of neighbouring entries of a bucket are cheaper in one pass than one by one.
const PASS_DELETIONS: Tunable = Tunable::new(8, 2);
/// The size of redb's cache while an empty store is created.
const NEW_CACHE_BYTES: usize = 1 << 20;
/// Stands in the text of an assertion that [`guarded`] may catch, so that the error does not blame the file.
pub const BUG: &str = "bug in Lockstep";

pub(super) const fn table(bucket: Bucket) -> BucketTable {
    TableDefinition::new(bucket.name())
}

/// Why a store cannot be opened. The remedy for damage depends on the other members, so the caller adds that advice.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{doing} the store {path}: {source}; check the disk and the permissions of the data directory")]
    Io { path: String, doing: &'static str, source: io::Error },
    #[error(
        "the store {path} is an etcd (bbolt) database; convert it with `lockstepctl import --from-etcd`, or \
         in place with --adopt-etcd-data, or restore a snapshot of it"
    )]
    Bbolt { path: String },
    #[error("{path} is not a lockstep store ({detail})")]
    NotAStore { path: String, detail: String },
    #[error(
        "the store {path} has format {found}, but this release supports only formats up to {known}; use the newer \
         release that wrote it"
    )]
    Newer { path: String, found: u32, known: u32 },
    #[error("the store {path} is damaged ({detail})")]
    Damaged { path: String, detail: String },
}

/// A batch of changes that is complete and ready to be committed.
#[derive(Debug)]
pub struct Batch {
    pub(super) overlay: Arc<Overlay>,
    /// Rows to delete for a compaction. Some of them may be new rows of this batch.
    pub(super) deletes: Vec<Revision>,
    pub(super) consistent_index: u64,
    pub(super) term: u64,
    /// The sequence number of the last change in the batch.
    pub(super) seq: Seq,
    /// See `Store::set_packing`.
    pub(super) packs: bool,
}

impl Batch {
    /// The consistent index that is durable once this batch is committed.
    pub fn consistent_index(&self) -> u64 {
        self.consistent_index
    }

    /// The number of rows that a compaction deletes in this batch.
    pub fn compacted_rows(&self) -> u64 {
        self.deletes.len() as u64
    }
}

/// The result of a durable commit, to be passed to `Store::committed`.
#[derive(Debug)]
pub struct Committed {
    pub(super) reader: Arc<Reader>,
    pub(super) consistent_index: u64,
    pub(super) live: Live,
    pub(super) seq: Seq,
}

/// The number and the total size of the entries in redb's tables. The file may be longer, because it also has free
/// pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Live {
    pub entries: u64,
    pub bytes: u64,
}

impl Live {
    /// The size that a new file with only these entries would have, rounded up to whole pages.
    pub(super) fn size_bytes(&self) -> u64 {
        const ENTRY: u64 = 8;
        const EMPTY_FILE: u64 = 20 * 1024;
        EMPTY_FILE + (self.bytes + self.entries * ENTRY).next_multiple_of(4096)
    }

    pub(super) fn add(&mut self, key: usize, value: usize) {
        self.entries += 1;
        self.bytes += (key + value) as u64;
    }

    pub(super) fn remove(&mut self, key: usize, value: usize) {
        self.entries -= 1;
        self.bytes -= (key + value) as u64;
    }
}

/// The rows of a commit as redb gets them.
struct Packed<'a> {
    new: Vec<(Revision, Cow<'a, [u8]>)>,
    /// The stubs of old rows whose values were moved.
    moved: Vec<(Revision, Vec<u8>)>,
}

/// Rows that a compaction could not remove.
#[derive(Debug)]
struct Damage {
    left_rows: usize,
    error: String,
}

/// The part of an open store that writes to the file. It does one commit at a time, and after a failed commit it
/// refuses all further ones.
#[derive(Debug)]
pub struct Backend {
    /// `None` only while the backend is being dropped, or replaced by its successor.
    pub(super) db: Option<Database>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: String,
    pub(super) file: Blocks,
    pub(super) values: Values,
    pub(super) options: Options,
    pub(super) live: Live,
    /// See [`Store::open_after`](super::Store::open_after).
    pub(super) index: Weak<Index>,
    damage: Option<Damage>,
    is_damage_news: bool,
    /// The rows that compactions have deleted since the file is damaged. The file or a gap may still have them, so a
    /// defragmentation leaves them out.
    pub(super) compacted: BTreeSet<Revision>,
    pub(super) failed: bool,
    /// The damaged parts of the file that reads have found. Every reader holds a reference, so the reference count
    /// also tells whether the file still has readers.
    pub(super) readers: Arc<Lost>,
    pub(super) signal: DamageSignal,
    /// Replaced files of the store that still have readers.
    pub(super) old: Arc<Mutex<Vec<Old>>>,
    pub(super) copy: Option<Copy>,
    /// Why the copy of a defragmentation was abandoned. The next defragmentation step returns this error.
    pub(super) copy_error: Option<Error>,
}

/// What to do with the pages of a store before it is used.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Pages {
    /// Check redb's pages, and all packed rows.
    CheckAll,
    /// Check redb's pages.
    Check,
    Trust,
}

impl Backend {
    /// Opens the file, or creates it if it is missing. A crash during the creation leaves only a temporary file.
    pub(super) fn open(disk: &Arc<dyn Disk>, path: &str, options: Options, pages: Pages) -> Result<Backend, OpenError> {
        let io = |doing| move |source| OpenError::Io { path: path.to_string(), doing, source };
        if !disk.exists(path).map_err(io("looking for"))? {
            create(disk, path)?;
        }
        let blocks = Blocks::held(disk, path).map_err(io("opening"))?;
        let file = StoreFile::open(blocks, path)?;
        let mut backend = open_file(disk, file.clone(), path, options, pages)?;
        backend.check_format()?;
        let values = guarded(|| Values::open(file, &backend.db().begin_read()?));
        backend.values = values.map_err(|e| OpenError::Damaged { path: path.to_string(), detail: e.detail() })?;
        Ok(backend)
    }

    /// Accepts the opened store. Opening a store may repair its file. The writes of this repair are held in memory
    /// until this call, so a store that is refused stays unchanged on disk. The first commit also accepts the
    /// store.
    pub fn keep(&mut self) -> Result<(), Error> {
        let kept = self.file.release().and_then(|()| defrag::remove_leftover(&*self.disk, &self.path));
        kept.map_err(|error| Error::Storage(format!("writing to the store {}: {error}", self.path)))
    }

    /// Whether an error has made it uncertain which changes are durable. All further commits then fail.
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Returns a log message about rows that recent commits could not remove because of a damaged page. Returns
    /// `None` if there were no such rows since the last call.
    pub fn take_damage(&mut self) -> Option<String> {
        let damage = self.damage.as_ref().filter(|_| std::mem::take(&mut self.is_damage_news))?;
        Some(format!(
            "{}; compaction leaves {} rows around the damaged page, and all tombstones: their space is not freed",
            damage.error, damage.left_rows
        ))
    }

    /// The length of the file.
    pub fn file_bytes(&self) -> u64 {
        self.file.len().unwrap_or(0)
    }

    /// Commits a batch and its consistent index in one durable transaction.
    pub fn commit(&mut self, batch: &Batch) -> Result<Committed, Error> {
        let committed = self.commit_to_store(batch)?;
        self.follow_commit(batch);
        Ok(committed)
    }

    /// The part of [`Backend::commit`] that must succeed. [`Backend::follow_commit`] must come next.
    pub(crate) fn commit_to_store(&mut self, batch: &Batch) -> Result<Committed, Error> {
        if self.failed {
            return Err(Error::Storage(format!("the store {} failed before: restart the member", self.path)));
        }
        let result = guarded(|| {
            // A caller that commits has accepted the store, so the held writes go to the file now.
            self.file.release().map_err(redb::Error::Io)?;
            let live = batch.overlay.with_rows(|new, swept| self.write(batch, new, swept))?;
            Ok((live, self.reader()?))
        });
        match result {
            Ok((live, reader)) => {
                self.live = live;
                let reader = Arc::new(reader);
                Ok(Committed { reader, consistent_index: batch.consistent_index, live, seq: batch.seq })
            }
            Err(error) => {
                sometimes!("commit of the store failed");
                let error = error.to_string();
                self.failed = true;
                Err(Error::Storage(format!("committing to the store {}: {error}; restart the member", self.path)))
            }
        }
    }

    /// The part of [`Backend::commit`] that may fail: it writes only to files that the store can do without.
    pub(crate) fn follow_commit(&mut self, batch: &Batch) {
        self.repeat_in_copy(batch);
        self.close_old_files();
    }

    /// Closes the former files of the store that nobody reads any more. Returns whether any is left.
    pub(crate) fn close_old_files(&self) -> bool {
        let mut old = self.old.lock();
        old.retain(Old::is_read);
        !old.is_empty()
    }

    /// Blocks all further access to the file, including the writes that redb makes when its database is dropped.
    pub fn poison(&self) {
        self.file.poison().set();
        self.old.lock().iter().for_each(Old::poison);
    }

    /// The signal stays valid over defragmentations and received snapshots.
    pub(crate) fn damage_signal(&self) -> DamageSignal {
        self.signal.follow(&self.readers);
        self.signal.clone()
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn set_live(&mut self, live: Live) {
        self.live = live;
    }

    pub(super) fn reader(&self) -> Result<Reader, redb::Error> {
        Reader::new(&self.db().begin_read()?, self.values.source(), self.readers.clone())
    }

    pub(super) fn db(&self) -> &Database {
        self.db.as_ref().expect("the backend is being dropped")
    }

    /// Writes a batch. If rows that a compaction deletes are on or next to an unreadable page, these rows stay in
    /// the file, and the rest of the batch is written.
    fn write(&mut self, batch: &Batch, new: &[Row], swept: &[Tombstones]) -> Result<Live, redb::Error> {
        let mut deletes = batch.deletes.clone();
        deletes.sort_unstable();
        self.values.packs = batch.packs || self.values.has_packed();
        let packed = self.pack(new, &deletes)?;
        let mut around = LEFT_AROUND;
        loop {
            let (at, error) = match self.attempt(batch, &packed, swept, &deletes)? {
                Ok(live) => {
                    if self.damage.is_some() || self.readers.mended.expects_gaps() {
                        self.compacted.extend(&batch.deletes);
                    }
                    return Ok(live);
                }
                Err(met) => met,
            };
            sometimes!("rows left by a compaction because of a damaged page");
            // Rows that the batch itself adds are not in the file yet, so they cannot be on the unreadable page.
            // Only the rows before them in `deletes` may stay in the file.
            let first =
                new.first().map(|row| row.revision).into_iter().chain(swept.first().map(|step| step.first)).min();
            let stored = deletes.partition_point(|&revision| first.is_none_or(|first| revision < first));
            let upto = stored.min(at + around);
            let mut skipped = deletes.drain(at.saturating_sub(around).min(upto)..upto);
            let (left, reader) = (skipped.len(), self.reader()?);
            skipped.any(|revision| reader.suspect(Place::Row(revision)));
            if left == 0 {
                return Err(redb::Error::Io(error));
            }
            around *= 4;
            let damage = self.damage.get_or_insert_with(|| Damage { left_rows: 0, error: String::new() });
            damage.left_rows += left;
            damage.error = error.to_string();
            self.is_damage_news = true;
        }
    }

    /// Makes the large ones of the `new` rows durable, except those that the same batch deletes.
    fn pack<'a>(&mut self, new: &'a [Row], deletes: &[Revision]) -> Result<Packed<'a>, redb::Error> {
        self.values.reclaim();
        // A compaction that is under way empties most sparse blocks anyway.
        let tidies = deletes.is_empty() && self.values.is_untidy();
        let moved = if tidies { self.values.tidy(&self.reader()?)? } else { Vec::new() };
        let new = new.iter().map(|Row { revision, value }| match deletes.binary_search(revision) {
            Ok(_) => Ok((*revision, Cow::Borrowed(&**value))),
            Err(_) => Ok((*revision, self.values.pack(value)?)),
        });
        let new = new.collect::<io::Result<_>>()?;
        self.values.sync()?;
        Ok(Packed { new, moved })
    }

    /// Commits a batch in one transaction. If a page cannot be read while rows are deleted, aborts the transaction,
    /// and returns the position in `deletes` that was reached, and the error.
    fn attempt(
        &mut self,
        batch: &Batch,
        packed: &Packed<'_>,
        swept: &[Tombstones],
        deletes: &[Revision],
    ) -> Result<Result<Live, (usize, io::Error)>, redb::Error> {
        assert!(self.values.is_durable(), "{BUG}: stubs are committed before their values are durable");
        let mut live = self.live;
        let mut txn = self.db().begin_write()?;
        txn.set_durability(Durability::Immediate)?;
        if mutation!(ConsistentIndexApart) {
            self.write_index(batch, &txn, &mut live)?;
            txn.commit()?;
            txn = self.db().begin_write()?;
        }
        // The number of new rows that this batch also compacts. They are never written.
        let mut unwritten = 0;
        let rows = packed.new.iter().map(|(revision, stored)| (*revision, Cow::Borrowed(&**stored)));
        let swept = swept.iter().flat_map(|step| step.rows_from(step.first));
        let swept = swept.map(|row| (row.revision, Cow::Owned(row.value.into())));
        let new = merged(rows, swept, |(revision, _)| *revision).filter(|(revision, stored): &(_, Cow<[u8]>)| {
            if deletes.binary_search(revision).is_ok() && !self.keeps(stored) {
                sometimes!("row compacted before it was ever stored");
                unwritten += 1;
                return false;
            }
            live.add(ROW_KEY_LEN, Stored::parse(stored).row_len());
            true
        });
        append_rows(&txn, new.map(|(revision, stored)| (row_key(revision), stored)))?;
        for (revision, stub) in &packed.moved {
            txn.open_table(ROWS)?.insert(&row_key(*revision), &**stub)?;
        }
        let (mut at, mut removed_stubs) = (0, Vec::new());
        let removed = damage::removing(|| -> Result<(), redb::Error> {
            let mut rows = txn.open_table(ROWS)?;
            for (n, &revision) in deletes.iter().enumerate() {
                at = n;
                let key = row_key(revision);
                if self.damage.is_some()
                    && let Some(row) = rows.get(&key)?.filter(|row| self.keeps(row.value()))
                {
                    // The tombstone stays in the file, but no longer counts towards the store's size. Otherwise
                    // this member would reach the quota before the others.
                    live.remove(ROW_KEY_LEN, row.value().len());
                    continue;
                }
                let Some(old) = rows.remove(&key)? else {
                    unwritten -= 1;
                    continue;
                };
                let stored = Stored::parse(old.value());
                live.remove(ROW_KEY_LEN, stored.row_len());
                if let Stored::Stub(_) = stored {
                    removed_stubs.push(old.value().to_vec());
                }
            }
            Ok(())
        });
        match removed {
            Ok(removed) => removed?,
            Err(error) => {
                txn.abort()?;
                return Ok(Err((at, error)));
            }
        }
        assert_eq!(unwritten, 0, "compaction takes only rows that exist");
        for (bucket, entries) in batch.overlay.buckets() {
            set_all(&mut write_bucket(&txn, bucket)?, &entries, &mut live)?;
        }
        self.write_index(batch, &txn, &mut live)?;
        removed_stubs.iter().for_each(|stub| self.values.remove(stub));
        self.values.commit(txn)?;
        Ok(Ok(live))
    }

    pub(super) fn forget_damage(&mut self) {
        (self.damage, self.is_damage_news, self.compacted) = (None, false, BTreeSet::new());
    }

    /// Whether this row is a tombstone that must be kept. Once a compaction has left any row in the file, all
    /// tombstones are kept: if the tombstone of that row's key were removed, the key would exist again after the
    /// next start.
    fn keeps(&self, row: &[u8]) -> bool {
        self.damage.is_some() && is_tombstone(row)
    }

    fn write_index(&self, batch: &Batch, txn: &WriteTransaction, live: &mut Live) -> Result<(), redb::Error> {
        let mut meta = txn.open_table(table(Bucket::Meta))?;
        set(&mut meta, META_CONSISTENT_INDEX, Some(&batch.consistent_index.to_be_bytes()), live)?;
        set(&mut meta, META_TERM, Some(&batch.term.to_be_bytes()), live)
    }

    fn check_format(&self) -> Result<(), OpenError> {
        let path = || self.path.clone();
        let found = self.format().map_err(|e| OpenError::NotAStore { path: path(), detail: e.to_string() })?;
        match found {
            Some(FORMAT_WITHOUT_V2..=FORMAT) => Ok(()),
            Some(found) if found > FORMAT => Err(OpenError::Newer { path: path(), found, known: FORMAT }),
            _ => Err(OpenError::NotAStore { path: path(), detail: "it has no format version".to_string() }),
        }
    }

    fn format(&self) -> Result<Option<u32>, redb::Error> {
        let about = self.db().begin_read()?.open_table(ABOUT)?;
        let format = about.get(ABOUT_FORMAT)?;
        Ok(format.and_then(|f| Some(u32::from_be_bytes(f.value().try_into().ok()?))))
    }
}

impl Drop for Backend {
    /// redb reads and writes the file when the database is dropped. This may panic if the file is corrupt, and the
    /// panic must not disturb a shutdown.
    fn drop(&mut self) {
        close(self.copy.take().map(Copy::into_db));
        close(self.db.take());
    }
}

pub(super) fn close(db: Option<Database>) {
    let _ = catch_unwind(AssertUnwindSafe(|| drop(db)));
}

/// An error in a function that calls redb: an error of redb, data of an unexpected shape, or an error of our own.
pub(super) enum Trouble {
    Redb(redb::Error),
    Shape(&'static str),
    Ours(Error),
}

impl<E: Into<redb::Error>> From<E> for Trouble {
    fn from(error: E) -> Trouble {
        Trouble::Redb(error.into())
    }
}

/// Runs `f`, which calls redb. The file may have been corrupted since it was opened, and redb checks what it reads
/// with assertions. So a panic is converted to an error, and the member can stop in an orderly way.
pub(super) fn guarded<T>(f: impl FnOnce() -> Result<T, Trouble>) -> Result<T, Error> {
    match catch_unwind(AssertUnwindSafe(f)) {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(Trouble::Redb(error))) => Err(Error::Storage(error.to_string())),
        Ok(Err(Trouble::Shape(what))) => Err(Error::Storage(what.to_string())),
        Ok(Err(Trouble::Ours(error))) => Err(error),
        Err(panic) if panic_text(&*panic).contains(BUG) => Err(Error::Storage(panic_text(&*panic))),
        Err(panic) => {
            sometimes!("corruption noticed in a running store");
            Err(Error::Storage(match damage::error_in(&*panic) {
                Some(error) => error.to_string(),
                None => format!("the file is damaged: {}", panic_text(&*panic)),
            }))
        }
    }
}

/// Like [`guarded`], for an `f` that only reads. If a page cannot be read, only this call fails. With [`guarded`],
/// redb would consider the whole file unusable.
pub(super) fn read_guarded<T>(f: impl FnOnce() -> Result<T, Trouble>) -> Result<T, Error> {
    guarded(|| damage::reading(f))
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("redb panicked").to_string()
}

/// Runs `f`, which opens a file with arbitrary contents. If `f` panics, the file is damaged, and an error is
/// returned.
pub(super) fn guard_damage<T>(path: &str, f: impl FnOnce() -> Result<T, OpenError>) -> Result<T, OpenError> {
    let opened = catch_unwind(AssertUnwindSafe(f))
        .unwrap_or_else(|panic| Err(OpenError::Damaged { path: path.to_string(), detail: panic_text(&*panic) }));
    sometimes!(matches!(opened, Err(OpenError::Damaged { .. })), "damaged store refused");
    opened
}

pub(super) fn set(
    table: &mut BucketWriter<'_>,
    key: &[u8],
    value: Option<&[u8]>,
    live: &mut Live,
) -> Result<(), redb::Error> {
    let old = match value {
        Some(value) => {
            live.add(key.len(), value.len());
            table.insert(key, value)?
        }
        None => table.remove(key)?,
    };
    if let Some(old) = old {
        live.remove(key.len(), old.value().len());
    }
    Ok(())
}

/// Writes changes that are sorted by key. A single removal rewrites its page, and a pass rewrites each page once.
fn set_all(table: &mut BucketWriter<'_>, changes: &[BucketChange], live: &mut Live) -> Result<(), redb::Error> {
    // The keys of leases and of the v2 API end in a number. Two that differ only in their last byte have few entries
    // between them, which limits what a pass reads in vain.
    let are_near = |a: &[u8], b: &[u8]| a.split_last().zip(b.split_last()).is_some_and(|(a, b)| a.1 == b.1);
    for run in changes.chunk_by(|a, b| a.1.is_none() && b.1.is_none() && are_near(&a.0, &b.0)) {
        if run.len() < PASS_DELETIONS.get() {
            run.iter().try_for_each(|(key, value)| set(table, key, value.as_deref(), live))?;
            continue;
        }
        let mut deleted = run.iter().map(|(key, _)| &**key).peekable();
        table.retain_in(&*run[0].0..=&*run[run.len() - 1].0, |key, value| {
            // The file lacks entries that this batch has created.
            while deleted.next_if(|next| *next < key).is_some() {}
            let is_deleted = deleted.next_if_eq(&key).is_some();
            if is_deleted {
                live.remove(key.len(), value.len());
            }
            !is_deleted
        })?;
    }
    Ok(())
}

/// Creates an empty store under a temporary name, and renames it once it is complete and durable.
fn create(disk: &Arc<dyn Disk>, path: &str) -> Result<(), OpenError> {
    let io = |doing| move |source| OpenError::Io { path: path.to_string(), doing, source };
    let temporary = format!("{path}.creating");
    let directory = directory(path);
    if !directory.is_empty() {
        disk.create_dir_all(directory).map_err(io("creating the directory of"))?;
    }
    if disk.exists(&temporary).map_err(io("looking for an unfinished copy of"))? {
        sometimes!("half-made store made anew");
        disk.remove(&temporary).map_err(io("removing an unfinished copy of"))?;
    }
    let blocks = Blocks::direct(disk, &temporary, Open::CreateNew).map_err(io("creating"))?;
    let made = create_tables(StoreFile::new(blocks.clone()), NEW_CACHE_BYTES).and_then(|db| Ok(db.close()?));
    made.map_err(|e| OpenError::Io { path: path.to_string(), doing: "creating", source: io::Error::other(e) })?;
    blocks.file().sync_data().map_err(io("creating"))?;
    disk.rename(&temporary, path).map_err(io("renaming"))?;
    disk.sync_dir(directory).map_err(io("syncing the directory of"))
}

/// Creates an empty store in a new file.
pub(super) fn create_tables(file: StoreFile, cache_bytes: usize) -> Result<Database, redb::Error> {
    let mut builder = Database::builder();
    builder.set_cache_size(cache_bytes);
    let db = builder.create_with_backend(file)?;
    let txn = db.begin_write()?;
    begin(&txn)?;
    txn.commit()?;
    Ok(db)
}

/// Creates the tables that every store has, and records the format.
pub(super) fn begin(txn: &WriteTransaction) -> Result<(), redb::Error> {
    txn.open_table(ROWS)?;
    for bucket in Bucket::ALL {
        txn.open_table(table(bucket))?;
    }
    txn.open_table(ABOUT)?.insert(ABOUT_FORMAT, &FORMAT_WITHOUT_V2.to_be_bytes()[..])?;
    Ok(())
}

/// Adds rows after the newest row of the store. They must arrive in the order of their revisions. Unlike single
/// insertions, this searches the tree only once for many rows, and fills each page at once.
pub(super) fn append_rows(
    txn: &WriteTransaction,
    rows: impl Iterator<Item = (RowKey, impl AsRef<[u8]>)>,
) -> Result<(), redb::Error> {
    let (mut rows, mut table) = (rows.peekable(), txn.open_table(ROWS)?);
    while rows.peek().is_some() {
        let (mut end, mut bytes) = (table.upper_bound_mut(Bound::<&RowKey>::Unbounded)?, 0);
        while bytes < APPENDED_BYTES.get()
            && let Some((key, value)) = rows.next()
        {
            end.insert_before(&key, value.as_ref())?;
            bytes += value.as_ref().len();
        }
        end.close()?;
    }
    Ok(())
}

/// Opens a bucket for writing. The first write to [`Bucket::V2`] creates the table, and raises the version of the
/// format: an older release would open the store without this table, and would lose it.
pub(super) fn write_bucket(txn: &WriteTransaction, bucket: Bucket) -> Result<BucketWriter<'_>, redb::Error> {
    if bucket == Bucket::V2 {
        let (mut about, format) = (txn.open_table(ABOUT)?, FORMAT_WITH_V2.to_be_bytes());
        let is_recorded = about.get(ABOUT_FORMAT)?.is_some_and(|known| known.value() == format);
        if !is_recorded {
            about.insert(ABOUT_FORMAT, &format[..])?;
        }
    }
    Ok(txn.open_table(table(bucket))?)
}

/// Opens a bucket for reading. Returns `None` if the store does not have it.
pub(super) fn read_bucket(txn: &ReadTransaction, bucket: Bucket) -> Result<Option<BucketReader>, redb::Error> {
    match txn.open_table(table(bucket)) {
        Ok(table) => Ok(Some(table)),
        Err(TableError::TableDoesNotExist(_)) if bucket == Bucket::V2 => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn open_file(
    disk: &Arc<dyn Disk>,
    file: StoreFile,
    path: &str,
    options: Options,
    pages: Pages,
) -> Result<Backend, OpenError> {
    let io = |source| OpenError::Io { path: path.to_string(), doing: "opening", source };
    let blocks = file.blocks.clone();
    let mut builder = Database::builder();
    builder.set_cache_size(options.cache_bytes_for(blocks.len().map_err(io)?));
    // redb checks all pages now, so that a corrupt page is found before it is served.
    builder.set_check_integrity_on_open(pages != Pages::Trust && !mutation!(CorruptPageAccepted));
    let passes = file.passes.clone();
    builder.set_repair_callback(move |session| passes.report(Some(session.progress())));
    let opened = builder.create_with_backend(file.clone());
    file.passes.report(None);
    match opened {
        Ok(db) => Ok(Backend {
            db: Some(db),
            disk: disk.clone(),
            path: path.to_string(),
            file: blocks,
            values: Values::new(file),
            options,
            live: Live::default(),
            index: Weak::new(),
            damage: None,
            is_damage_news: false,
            compacted: BTreeSet::new(),
            failed: false,
            readers: Arc::default(),
            signal: DamageSignal::default(),
            old: Arc::default(),
            copy: None,
            copy_error: None,
        }),
        // redb reports a corrupt magic number as an I/O error.
        Err(redb::DatabaseError::Storage(redb::StorageError::Io(source))) => match source.to_string() {
            detail if detail.starts_with("Not a redb") => Err(OpenError::Damaged { path: path.to_string(), detail }),
            _ => Err(io(source)),
        },
        Err(redb::DatabaseError::UpgradeRequired(found)) => {
            let detail = format!("redb file format {found}, which only older releases can read");
            Err(OpenError::NotAStore { path: path.to_string(), detail })
        }
        Err(error) => Err(OpenError::Damaged { path: path.to_string(), detail: error.to_string() }),
    }
}
