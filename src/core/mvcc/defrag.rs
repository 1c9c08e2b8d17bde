//! Online defragmentation: copies the store to a second file in steps. The complete copy is then renamed, and so
//! replaces the store's file.
//!
//! ```text
//! begin      creates the empty file db.defrag
//! step       copies the next entries as they are now: one bucket after the other, then the rows by revision
//! commit     writes to the old file, and repeats changes of already copied entries in the copy
//! last step  adds the consistent index, makes the copy durable, renames it to db, and syncs the directory
//! ```
//!
//! Commits can come between steps, but the backend runs only one step or commit at a time. So no commit comes
//! between the last copied entry and the rename, and the renamed copy has exactly the contents of the old file,
//! including the consistent index. After a crash, the name `db` refers to either the old file or the complete copy.
//!
//! The commits of the steps remain in free pages of the new file, where a [salvage](super::salvage) may find them. They
//! have no consistent index, so that none passes for a state of the store.
//!
//! Rows are packed anew, with new dictionaries. So the copy has no trace of values that were compacted before.
//!
//! If anything fails before the rename, only the copy is abandoned, and the old file stays in use. An unreadable
//! page in the old file is such a failure, unless its rows are [mended](super::mended). So an incomplete copy never
//! replaces the store. After the rename, the old file stays open until its last reader is done.
//!
//! A step copies about 64 KiB. The copy is flushed 512 KiB at a time, because the log's next fsync has to wait for the
//! flush. For the same reason, the copy's disk space is reserved but not zero-filled. A defragmentation fails if the
//! disk is too full: 16 MiB are left for the log and for commits.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::Mutex;
use redb::{Database, Durability, ReadableDatabase};

use super::backend::{
    Backend, Batch, Live, META_CONSISTENT_INDEX, META_TERM, ROWS, Trouble, create_tables, guarded, read_bucket,
    read_guarded, set, table, write_bucket,
};
use super::blocks::{Blocks, Poison, directory};
use super::findings::Place;
use super::layout::StoreFile;
use super::lost::{Lost, span};
use super::overlay::Bucket;
use super::read::{Error, Revision};
use super::reader::Reader;
use super::row::{ROW_KEY_LEN, parse_row_key, row_key};
use super::values::{Stored, Values};
use super::view::after;
use crate::ports::disk::Disk;
use crate::tunable::Tunable;

/// The maximum number of entries that one step copies. [`Options::copy_step_bytes`](super::Options) limits the
/// total size of these entries.
const STEP_ENTRIES: Tunable = Tunable::new(10_000, 32);
/// How many steps are done at once if nobody waits for the disk.
const STRIDE: Tunable = Tunable::new(32, 2);
/// A step of a compressed store is up to this many times as large.
const MOST_GAIN: u64 = 8;
/// The copy of the store is synced each time this many bytes have been copied. The number is small, because the
/// next sync of the write-ahead log has to wait until the disk has written these bytes.
const SYNC_BYTES: Tunable = Tunable::new(512 << 10, 4 << 10);
/// While the store is in use, redb compacts a finished copy only up to this size. Compacting a larger one would
/// block commits for too long.
const SMALL_BYTES: Tunable = Tunable::new(16 << 20, 0);

/// The result of a defragmentation. The caller passes it to `Store::reopened`.
#[derive(Debug)]
pub struct Reopened {
    pub(super) reader: Arc<Reader>,
    /// The length of the store's file before the defragmentation.
    pub before_bytes: u64,
    /// The length of the store's file after the defragmentation.
    pub after_bytes: u64,
}

/// An unfinished copy.
#[derive(Debug)]
pub(super) struct Copy {
    db: Database,
    file: Blocks,
    values: Values,
    live: Live,
    progress: Progress,
    unsynced_bytes: usize,
}

/// How much has been copied: all tables before the one with the number `table`, and the entries of that table up to
/// and including `key`. The tables are numbered as in [`Bucket::EVERY`], and the table of rows is the last one.
#[derive(Debug, Default)]
struct Progress {
    table: usize,
    key: Option<Vec<u8>>,
    /// Whether the next entries could not be read from the old file.
    is_unreadable: bool,
}

impl Progress {
    /// Advances past the entries of `chunk`, which the caller writes to the copy next. If `chunk` is an error,
    /// records that the entries could not be read.
    fn follow<K: AsRef<[u8]>>(&mut self, chunk: Result<Chunk<K>, Error>) -> Result<Chunk<K>, Error> {
        let chunk = chunk.inspect_err(|_| self.is_unreadable = true)?;
        if let Some((last, _)) = chunk.last() {
            self.key = Some(last.as_ref().to_vec());
        }
        Ok(chunk)
    }

    fn is_past(&self, table: usize, key: &[u8]) -> bool {
        table < self.table || (table == self.table && self.key.as_deref().is_some_and(|last| key <= last))
    }
}

/// A former file of the store, which a defragmentation or a received snapshot has replaced. It stays open until its
/// last reader is done.
#[derive(Debug)]
pub(super) struct Old {
    db: Option<Database>,
    readers: Arc<Lost>,
    poison: Poison,
}

impl Old {
    pub(super) fn new(db: Database, readers: Arc<Lost>, poison: Poison) -> Old {
        Old { db: Some(db), readers, poison }
    }

    pub(super) fn poison(&self) {
        self.poison.set();
    }

    pub(super) fn is_read(&self) -> bool {
        Arc::strong_count(&self.readers) > 1
    }
}

impl Drop for Old {
    fn drop(&mut self) {
        super::backend::close(self.db.take());
    }
}

/// The files of a backend that the store can do without: an unfinished copy, and former files. A commit that meets a
/// full disk frees them through this handle, while the backend itself is busy with that commit.
#[derive(Debug)]
pub struct Expendable {
    copy: Option<Blocks>,
    old: Arc<Mutex<Vec<Old>>>,
}

impl Expendable {
    /// Empties the copy, whose defragmentation then fails, and closes the former files that nobody reads any more.
    pub fn free(&self) {
        self.copy.iter().for_each(Blocks::give_up);
        self.old.lock().retain(Old::is_read);
    }
}

pub(super) fn copy_path(path: &str) -> String {
    format!("{path}.defrag")
}

/// Removes the files of an unfinished copy, which a crash or an error may have left.
pub(super) fn remove_leftover(disk: &dyn Disk, path: &str) -> io::Result<()> {
    for name in [copy_path(path), format!("{}.suspect", copy_path(path))] {
        if disk.exists(&name)? {
            sometimes!("half-made copy of the store removed");
            disk.remove(&name)?;
        }
    }
    Ok(())
}

/// Why a store behind a symbolic link is not defragmented, and what to do instead.
pub fn link_refusal(store: impl Display, target: impl Display) -> String {
    format!("{store} is a symbolic link to {target}: link or mount its directory instead of the file")
}

impl Backend {
    /// Begins a defragmentation, which [`Backend::defragment_step`] continues.
    pub fn defragment_begin(&mut self) -> Result<(), Error> {
        self.begin_copy(self.options.cache_bytes_for(self.live.size_bytes()))
    }

    fn begin_copy(&mut self, cache_bytes: usize) -> Result<(), Error> {
        assert!(self.copy.is_none(), "one defragmentation at a time");
        // At the end, the copy is renamed to the store's path. That would replace a link, but not its target.
        if let Some(target) = self.disk.link_target(&self.path) {
            return Err(Error::Storage(link_refusal(&self.path, &target)));
        }
        let begun = guarded(|| {
            remove_leftover(&*self.disk, &self.path).map_err(redb::Error::Io)?;
            let headroom = self.options.copy_headroom_bytes;
            let file = Blocks::copy(&self.disk, &copy_path(&self.path), &self.file, headroom);
            let file = file.map_err(redb::Error::Io)?;
            // A copy that does not fit on the disk fails here, before it fills the disk.
            file.check_space(self.packed_size_bytes())?;
            let shared = StoreFile::new(file.clone());
            let db = create_tables(shared.clone(), cache_bytes)?;
            let (values, live) = (Values::new(shared), Live::default());
            Ok(Copy { db, file, values, live, progress: Progress::default(), unsynced_bytes: 0 })
        });
        match begun {
            Ok(copy) => self.copy = Some(copy),
            Err(error) => return Err(self.abandon(error)),
        }
        Ok(())
    }

    fn packed_size_bytes(&self) -> u64 {
        self.live.size_bytes().saturating_sub_signed(self.values.source().saved_bytes)
    }

    pub(crate) fn expendable(&self) -> Expendable {
        Expendable { copy: self.copy.as_ref().map(|copy| copy.file.clone()), old: self.old.clone() }
    }

    pub fn is_defragmenting(&self) -> bool {
        self.copy.is_some() || self.copy_error.is_some()
    }

    /// Copies the next entries. Returns `Some` when the store has switched to the new file. After an error the
    /// store still uses the old file, or has failed for good: see [`Backend::has_failed`].
    pub fn defragment_step(&mut self) -> Result<Option<Reopened>, Error> {
        self.step_of_defragmentation(1, false)
    }

    /// Like [`Backend::defragment_step`], but copies much more at once. This is for a store that nobody writes to at
    /// the moment.
    pub fn defragment_stride(&mut self) -> Result<Option<Reopened>, Error> {
        self.step_of_defragmentation(STRIDE.get(), false)
    }

    /// Copies the next entries, `times` as many as usual. If the copy is then complete, the store switches to it. If
    /// the copy is small, or if `tight` is true, redb first compacts the copy, so that it has no free pages.
    fn step_of_defragmentation(&mut self, times: usize, tight: bool) -> Result<Option<Reopened>, Error> {
        if let Some(error) = self.copy_error.take() {
            return Err(error);
        }
        let mut copy = self.copy.take().expect("a step of a defragmentation that has begun");
        let stepped = guarded(|| {
            copy.values.packs = self.values.packs;
            // Steps count rows before compression, and each ends with a block that is partly filled.
            let gain = (self.live.size_bytes() / self.packed_size_bytes().max(1)).clamp(1, MOST_GAIN) as usize;
            if !copy.step(
                self.db(),
                &self.reader()?,
                &self.compacted,
                times.max(gain) * self.options.copy_step_bytes,
            )? {
                return Ok(None);
            }
            if tight || copy.file.len().map_err(redb::Error::Io)? <= SMALL_BYTES.get_u64() {
                // This moves pages to the front of the file, and truncates it unless values follow.
                copy.db.compact()?;
            }
            copy.file.finish().map_err(redb::Error::Io)?;
            let before_bytes = self.file.len().map_err(redb::Error::Io)?;
            let after_bytes = copy.file.len().map_err(redb::Error::Io)?;
            Ok(Some((before_bytes, after_bytes)))
        });
        match stepped {
            Ok(None) => {
                self.copy = Some(copy);
                Ok(None)
            }
            Ok(Some((before_bytes, after_bytes))) => {
                let from = copy_path(&self.path);
                if let Err(error) = self.disk.rename(&from, &self.path) {
                    // The rename may have taken place despite the error. In that case, the old file no longer has a
                    // name. Commits to it would be lost, so there must be no more of them.
                    self.failed = !self.disk.exists(&from).unwrap_or(false);
                    self.copy = Some(copy);
                    return Err(self.abandon(Error::Storage(error.to_string())));
                }
                self.take_over(copy)?;
                let reader = guarded(|| Ok(self.reader()?)).inspect_err(|_| self.failed = true)?;
                Ok(Some(Reopened { reader: Arc::new(reader), before_bytes, after_bytes }))
            }
            Err(error) => {
                let error = if copy.progress.is_unreadable { self.unreadable(&copy.progress, &error) } else { error };
                self.copy = Some(copy);
                Err(self.abandon(error))
            }
        }
    }

    /// Adds to the text of a read error which bucket, or which range of revisions, is unreadable. `progress` says
    /// what was copied before the error.
    fn unreadable(&self, progress: &Progress, error: &Error) -> Error {
        let key = progress.key.as_deref();
        let error = error.detail();
        let Ok(reader) = self.reader() else { return Error::Storage(error) };
        if let Some(&bucket) = Bucket::EVERY.get(progress.table) {
            reader.suspect(Place::Bucket(bucket));
            return Error::Storage(format!("{error}; this affects bucket {}", bucket.name()));
        }
        let next = key.and_then(parse_row_key).map_or_else(Revision::default, after);
        let lost = reader.suspect_from(next).and_then(|first| span(&reader, first, i64::MAX));
        Error::Storage(match lost {
            Some((first, i64::MAX)) => format!("{error}; all rows after revision {first} are unreadable"),
            Some((first, last)) => format!("{error}; rows after revision {first}, up to {last}, are unreadable"),
            None => error,
        })
    }

    /// Runs a whole defragmentation at once. This is for a store that is not in use. If a large store were in use,
    /// this would block commits for a long time, and the next commit would double the length of the compacted file
    /// anyway.
    pub fn defragment(&mut self) -> Result<Reopened, Error> {
        // To compact the copy, redb reads it many times.
        self.begin_copy(self.options.cache_bytes)?;
        loop {
            if let Some(done) = self.step_of_defragmentation(STRIDE.get(), true)? {
                return Ok(done);
            }
        }
    }

    /// Repeats the changes of a committed batch in the copy. If that fails, the copy is abandoned, and the next
    /// step returns the error.
    pub(super) fn repeat_in_copy(&mut self, batch: &Batch) {
        let Some(copy) = &mut self.copy else { return };
        if let Err(error) = guarded(|| {
            copy.file.check().map_err(redb::Error::Io)?;
            Ok(copy.repeat(batch)?)
        }) {
            sometimes!("commit not repeated in the copy of the store");
            let error = self.abandon(error);
            self.copy_error = Some(error);
        }
    }

    /// Makes the copy the store's file, after the copy was renamed.
    fn take_over(&mut self, copy: Copy) -> Result<(), Error> {
        let Copy { db, file, values, live, .. } = copy;
        file.renamed(&self.path);
        (self.file, self.values, self.live) = (file, values, live);
        // The new file has no damaged pages: everything in it was read from the old file and then written.
        self.forget_damage();
        let old = self.db.replace(db).expect("the store is open");
        self.old.lock().push(Old::new(old, std::mem::take(&mut self.readers), self.file.poison().clone()));
        self.signal.follow(&self.readers);
        // Until the directory is synced, a power failure may leave either the old or the new file under the store's
        // name. So an error here is fatal.
        self.disk.sync_dir(directory(&self.path)).map_err(|error| {
            self.failed = true;
            Error::Storage(format!("syncing the directory of the store {}: {error}; restart the member", self.path))
        })
    }

    /// Makes this backend the successor of `former`, whose store was replaced by a received snapshot. Readers of
    /// the former store can continue. If the former store was being defragmented, its copy is abandoned.
    pub(crate) fn succeed(&mut self, mut former: Backend) {
        self.signal = former.signal.clone();
        self.signal.follow(&self.readers);
        if former.copy.is_some() {
            let _ = former.abandon(Error::Storage("the store was replaced".to_owned()));
        }
        let mut old = self.old.lock();
        old.append(&mut former.old.lock());
        if let Some(db) = former.db.take() {
            let readers = std::mem::take(&mut former.readers);
            old.push(Old::new(db, readers, former.file.poison().clone()));
        }
        old.retain(Old::is_read);
    }

    /// Removes the unfinished copy, and returns an error for the operator that includes `error`, the cause.
    fn abandon(&mut self, error: Error) -> Error {
        sometimes!("defragmentation given up");
        let mut is_unreadable = false;
        if let Some(Copy { db, file, progress, .. }) = self.copy.take() {
            is_unreadable = progress.is_unreadable;
            super::backend::close(Some(db));
            drop(file);
        }
        let (error, removed) = (error.detail(), remove_leftover(&*self.disk, &self.path));
        let left = removed.err().map(|e| format!(" (removing {}: {e})", copy_path(&self.path))).unwrap_or_default();
        let advice = if is_unreadable { "" } else { ": check the disk and its free space, then defragment again" };
        Error::Storage(format!(
            "defragmenting the store {}: {error}{left}; the current file stays in use{advice}",
            self.path
        ))
    }
}

impl Copy {
    pub(super) fn into_db(self) -> Database {
        self.db
    }

    /// Copies the next entries of `from`, the old file. Returns `true` if all entries are copied and durable.
    fn step(
        &mut self,
        from: &Database,
        reader: &Reader,
        compacted: &BTreeSet<Revision>,
        bytes: usize,
    ) -> Result<bool, Trouble> {
        let mut txn = self.db.begin_write()?;
        self.values.reclaim();
        let mut budget = Budget { bytes, entries: STEP_ENTRIES.get() };
        while self.progress.table < Bucket::EVERY.len() && budget.is_left() {
            let bucket = Bucket::EVERY[self.progress.table];
            let start = self.progress.key.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let chunk = read_guarded(|| {
                let Some(source) = read_bucket(&from.begin_read()?, bucket)? else { return Ok(Vec::new()) };
                let entries = source.range::<&[u8]>((start, Bound::Unbounded))?;
                budget.fill(entries.map(|entry| {
                    let (key, value) = entry?;
                    Ok((key.value().to_vec(), value.value().to_vec()))
                }))
            });
            let chunk = self.progress.follow(chunk).map_err(Trouble::Ours)?;
            if !chunk.is_empty() {
                let mut target = write_bucket(&txn, bucket)?;
                for (key, value) in chunk {
                    let is_index = bucket == Bucket::Meta && key == META_CONSISTENT_INDEX;
                    if !is_index || mutation!(DefragmentedIndexStale) {
                        set(&mut target, &key, Some(&value), &mut self.live)?;
                    }
                }
            }
            if budget.is_left() {
                self.progress = Progress { table: self.progress.table + 1, ..Progress::default() };
            }
        }
        let mut is_done = false;
        if budget.is_left() {
            let start = self.progress.key.as_deref().and_then(parse_row_key).map_or_else(Revision::default, after);
            let (mut scan, mut rows) = (reader.values().scan(), Vec::new());
            let read = reader.for_each_stored(start, i64::MAX, |revision, stored| {
                if !compacted.contains(&revision) {
                    let row = scan.owned_row(Stored::parse(stored))?;
                    budget.spend(ROW_KEY_LEN + row.len());
                    rows.push((row_key(revision), row));
                }
                Ok(budget.is_left())
            });
            let rows = self.progress.follow(read.map(|()| rows)).map_err(Trouble::Ours)?;
            rows.iter().for_each(|(_, row)| self.live.add(ROW_KEY_LEN, row.len()));
            self.values.append(&txn, rows.iter().map(|(key, value)| (*key, &**value)))?;
            is_done = budget.is_left();
        }
        if is_done && !mutation!(DefragmentedIndexStale) {
            let mut meta = txn.open_table(table(Bucket::Meta))?;
            for key in [META_CONSISTENT_INDEX, META_TERM] {
                let value = reader.entry(Bucket::Meta, key).map_err(Trouble::Ours)?;
                set(&mut meta, key, value.as_deref(), &mut self.live)?;
            }
        }
        self.unsynced_bytes += bytes.saturating_sub(budget.bytes);
        let durability = match is_done || self.unsynced_bytes >= SYNC_BYTES.get() {
            true => {
                self.unsynced_bytes = 0;
                Durability::Immediate
            }
            false => Durability::None,
        };
        txn.set_durability(durability)?;
        self.values.commit(txn)?;
        if is_done {
            // redb returns to the commit before a damaged one. That must not be an incomplete copy.
            self.db.begin_write()?.commit()?;
        }
        Ok(is_done)
    }

    /// Applies a committed batch to the copy, but only its changes in the part of the store that is already copied.
    /// Later steps copy the other changes from the old file.
    fn repeat(&mut self, batch: &Batch) -> Result<(), redb::Error> {
        let mut txn = self.db.begin_write()?;
        txn.set_durability(Durability::None)?;
        for (bucket, entries) in batch.overlay.buckets() {
            let mut target = write_bucket(&txn, bucket)?;
            for (key, value) in entries.iter().filter(|(key, _)| self.progress.is_past(bucket as usize, key)) {
                set(&mut target, key, value.as_deref(), &mut self.live)?;
            }
        }
        let rows = Bucket::EVERY.len();
        if self.progress.table == rows {
            let mut target = txn.open_table(ROWS)?;
            // Only deletions are repeated. A new row has a higher revision than the last copied row, so a later
            // step copies it.
            for &revision in &batch.deletes {
                let key = row_key(revision);
                if self.progress.is_past(rows, &key)
                    && let Some(old) = target.remove(&key)?
                {
                    self.live.remove(ROW_KEY_LEN, Stored::parse(old.value()).row_len());
                    self.values.remove(old.value());
                }
            }
        }
        self.values.commit(txn)
    }
}

/// Entries that were read from the old file, but are not written to the copy yet.
type Chunk<K> = Vec<(K, Vec<u8>)>;

/// The remaining budget of a step.
struct Budget {
    bytes: usize,
    entries: usize,
}

impl Budget {
    /// Collects entries until the budget is used up.
    fn fill<K: AsRef<[u8]>>(
        &mut self,
        entries: impl Iterator<Item = Result<(K, Vec<u8>), Trouble>>,
    ) -> Result<Chunk<K>, Trouble> {
        let mut chunk = Vec::new();
        for entry in entries {
            let (key, value) = entry?;
            self.spend(key.as_ref().len() + value.len());
            chunk.push((key, value));
            if !self.is_left() {
                break;
            }
        }
        Ok(chunk)
    }

    fn spend(&mut self, entry_bytes: usize) {
        (self.bytes, self.entries) = (self.bytes.saturating_sub(entry_bytes), self.entries - 1);
    }

    fn is_left(&self) -> bool {
        self.bytes > 0 && self.entries > 0
    }
}
