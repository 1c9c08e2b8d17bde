//! The layer between redb and the store's file. It verifies the checksum of every block that redb reads. While a
//! member opens an existing store, this layer also keeps redb's writes in memory.
//!
//! **Corruption.** redb verifies the checksums of its pages only when it opens a file. A bit that flips later could
//! reach readers, hashes and rewritten pages. So this layer keeps the CRC-32 of each block in memory. It records
//! the CRC when it writes the block, or when it reads the block for the first time, and compares every later read
//! with it. That takes 4 bytes of memory per block of 4 KiB, and nothing on disk. Only the file's header has no
//! such CRC: it is smaller than a block, and redb reads and writes it separately. redb itself verifies the header
//! when it opens the file. [`damage`] defines which requests fail because of an unreadable block.
//!
//! **Held writes.** When redb opens a file after a crash, it repairs the file. The repair may go back to the second
//! to last commit and overwrite the last one. Whether the write-ahead log can replay the lost commit is known only
//! later. If the log cannot do that, the member refuses the store, and the file must stay unchanged for inspection
//! and repair. So this layer holds all writes in memory until the member has accepted the store
//! ([`Blocks::release`]).
//!
//! **Failed fsyncs.** When an fsync fails, the data that it could not write is lost, but the kernel may mark the
//! pages of that data as clean and keep them in the page cache. The next process would then read data that is not
//! on disk, and rely on it. So a failed fsync makes this layer create an empty file `<store>.suspect`. If the next
//! process finds that file, it rewrites and syncs the whole store before it treats any data as durable. If
//! `<store>.suspect` cannot be created, or the process is killed before it creates that file, the next power
//! failure may leave a store that is refused.
//!
//! **Copies.** A defragmentation writes a copy of the store, and must leave some disk space free for other files.
//! So this layer checks the free space whenever some more of a copy is written. redb doubles the length of a file
//! whenever the file is full, and then also writes to the end of it. Blocks that were never written take no disk
//! space. For a copy, this layer only records the requested length, and [`Blocks::finish`] sets it.
//!
//! This layer relies on only one detail of redb's file format: the header is in the first block.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};

use super::damage::{self, BadBytes};
use super::staged::StagedPages;
use crate::ports::disk::{Disk, DiskFile, Open, read_with_retry};
use crate::tunable::Tunable;

pub(super) const BLOCK_BYTES: u64 = 4096;
/// A disk writes this many bytes completely or not at all.
pub(super) const SECTOR_BYTES: usize = 512;
/// Takes the place of a block's checksum while the checksum is not known, for example because the block was not
/// read yet. The function `checksum` never returns this value.
const UNKNOWN: u32 = 0;
const COPY_BYTES: Tunable = Tunable::new(256 << 10, 16 << 10);
/// Write-back starts each time so many bytes were written without a sync. The number is small, because an fsync of the
/// write-ahead log waits for what the disk is writing.
const STREAM_BYTES: Tunable = Tunable::new(512 << 10, 16 << 10);
/// The free space is checked each time so many bytes of a copy were written.
const GROWTH_BYTES: u64 = 8 << 20;

/// The error of a read that was not allowed to wait for the disk. It says nothing about damage.
pub(super) const NOT_CACHED: &str = "the data is not cached";

/// A switch that makes every further access to the file fail. The simulator, for example, sets it when it simulates
/// the crash of a process. Otherwise redb would still write to the file while its database is dropped, which a
/// crashed process cannot do.
#[derive(Clone, Debug, Default)]
pub(crate) struct Poison(Arc<AtomicBool>);

impl Poison {
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::SeqCst) { Err(io::Error::other("the store's process is gone")) } else { Ok(()) }
    }
}

/// The store's file, with the checksums of its blocks and the writes that are held in memory. Clones share the same
/// file and state.
#[derive(Clone, Debug)]
pub(super) struct Blocks {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    disk: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    path: RwLock<String>,
    poison: Poison,
    /// The length and the disk space of this file while it is the unfinished copy of a defragmentation. `None` for
    /// any other file.
    growth: Mutex<Option<Growth>>,
    is_growing: AtomicBool,
    /// Whether pages are staged. Any other access to the file writes them first.
    is_unfinished: AtomicBool,
    staged: Mutex<StagedPages>,
    /// See [`Blocks::give_up`].
    is_given_up: AtomicBool,
    skips_syncs: AtomicBool,
    /// The CRC-32 of each block, by the block's number.
    checksums: RwLock<Vec<AtomicU32>>,
    held: RwLock<Option<Held>>,
    /// The byte ranges of the file that were written since the last sync.
    unsynced: Mutex<Vec<Range<u64>>>,
    /// Bytes written since the last sync or write-back.
    dirty_bytes: AtomicUsize,
}

/// The length and the disk space of an unfinished copy.
#[derive(Debug)]
struct Growth {
    /// The length that redb has requested. The file gets this length when the copy is finished.
    len: u64,
    /// The end of the written part, which is the actual length of the file.
    written: u64,
    /// Bytes of disk space that must stay free for other files when this file grows.
    headroom: u64,
    /// How many bytes may be written until the free space is checked again.
    checked: u64,
}

/// Writes that are held in memory until [`Blocks::release`]: the new length of the file, and all changed blocks.
#[derive(Debug)]
struct Held {
    len: u64,
    blocks: BTreeMap<u64, Vec<u8>>,
    /// The length of the file itself, which does not change meanwhile.
    stored: u64,
}

impl Blocks {
    /// Opens a file whose writes are not held in memory.
    pub(super) fn direct(disk: &Arc<dyn Disk>, path: &str, how: Open) -> io::Result<Blocks> {
        let file = disk.open(path, how)?;
        Ok(Blocks::new(disk.clone(), file, path, Poison::default(), None))
    }

    /// Creates an empty file for a new store, which nothing else reads before [`Blocks::finish`].
    pub(super) fn unfinished(disk: &Arc<dyn Disk>, path: &str) -> io::Result<Blocks> {
        let blocks = Blocks::direct(disk, path, Open::CreateNew)?;
        blocks.shared.is_unfinished.store(true, Ordering::Release);
        Ok(blocks)
    }

    /// Creates an empty file for a copy that will replace the file `of`. Both files share one [`Poison`].
    pub(super) fn copy(disk: &Arc<dyn Disk>, path: &str, of: &Blocks, headroom: u64) -> io::Result<Blocks> {
        of.poison().check()?;
        let file = disk.open(path, Open::CreateNew)?;
        let growth = Growth { len: 0, written: 0, headroom, checked: 0 };
        Ok(Blocks::new(disk.clone(), file, path, of.poison().clone(), Some(growth)))
    }

    fn new(disk: Arc<dyn Disk>, file: Arc<dyn DiskFile>, path: &str, poison: Poison, growth: Option<Growth>) -> Blocks {
        let shared = Shared {
            disk,
            file,
            path: RwLock::new(path.to_owned()),
            poison,
            is_growing: AtomicBool::new(growth.is_some()),
            is_unfinished: AtomicBool::new(growth.is_some()),
            staged: Mutex::default(),
            is_given_up: AtomicBool::new(false),
            skips_syncs: AtomicBool::new(false),
            growth: Mutex::new(growth),
            checksums: RwLock::default(),
            held: RwLock::default(),
            unsynced: Mutex::default(),
            dirty_bytes: AtomicUsize::new(0),
        };
        Blocks { shared: Arc::new(shared) }
    }

    /// Checks that the disk has space for a copy of `bytes` bytes, and in addition for the `headroom` that must
    /// stay free for other files.
    pub(super) fn check_space(&self, bytes: u64) -> io::Result<()> {
        let Some(growth) = &*self.shared.growth.lock() else { return Ok(()) };
        check_free(&*self.shared.file, 0, bytes + growth.headroom)
    }

    /// Completes a new store or a copy: gives the file the length that redb has requested, and syncs it. From then on
    /// it is an ordinary store file.
    pub(super) fn finish(&self) -> io::Result<()> {
        self.prepare_access()?;
        self.shared.is_unfinished.store(false, Ordering::Release);
        if let Some(Growth { len, .. }) = self.shared.growth.lock().take() {
            self.shared.file.set_len(len)?;
            self.shared.is_growing.store(false, Ordering::Release);
        }
        self.shared.sync()
    }

    /// Frees the disk space of an unfinished copy at once. Every further access to the file fails.
    pub(super) fn give_up(&self) {
        if !self.shared.is_given_up.swap(true, Ordering::Relaxed) {
            // If this fails, the space is freed later, when the file is removed.
            let _ = self.shared.file.set_len(0);
        }
    }

    /// Fails if the file must no longer be accessed.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.shared.is_given_up.load(Ordering::Relaxed) {
            return Err(io::Error::other("no space left on the disk, so the copy was given up for a commit"));
        }
        self.shared.poison.check()
    }

    /// Like [`Blocks::check`], and writes the staged pages.
    fn prepare_access(&self) -> io::Result<()> {
        self.check()?;
        if !self.shared.is_unfinished.load(Ordering::Acquire) {
            return Ok(());
        }
        self.shared.staged.lock().flush(|offset, run| self.shared.write(offset, run))
    }

    /// Records the file's new path after it was renamed.
    pub(super) fn renamed(&self, path: &str) {
        *self.shared.path.write() = path.to_owned();
    }

    /// Opens an existing file, and holds all writes in memory until [`Blocks::release`].
    pub(super) fn held(disk: &Arc<dyn Disk>, path: &str) -> io::Result<Blocks> {
        let blocks = Blocks::direct(disk, path, Open::Existing)?;
        let len = blocks.shared.file.len()?;
        *blocks.shared.held.write() = Some(Held { len, blocks: BTreeMap::new(), stored: len });
        Ok(blocks)
    }

    pub(super) fn file(&self) -> &dyn DiskFile {
        &*self.shared.file
    }

    /// The file and its path, unless it lacks held writes or must no longer be accessed.
    pub(super) fn settled(&self) -> Option<(Arc<dyn DiskFile>, String)> {
        let is_settled = self.shared.held.read().is_none() && self.check().is_ok();
        is_settled.then(|| (self.shared.file.clone(), self.shared.path.read().clone()))
    }

    pub(super) fn poison(&self) -> &Poison {
        &self.shared.poison
    }

    /// Writes the held blocks to the file and syncs it. From then on, writes go directly to the file. The header is
    /// written last, because it may refer to any other block. After an error, every further access to the file
    /// fails, because redb relies on writes that are not in the file.
    pub(super) fn release(&self) -> io::Result<()> {
        self.check()?;
        let mut held = self.shared.held.write();
        let Some(held) = held.take() else { return Ok(()) };
        self.write_held(held).inspect_err(|_| self.shared.poison.set())
    }

    fn write_held(&self, Held { len, mut blocks, .. }: Held) -> io::Result<()> {
        let file = &self.shared.file;
        let suspect = suspect_path(&self.shared.path.read());
        let is_suspect = self.shared.disk.exists(&suspect)?;
        if is_suspect {
            self.shared.rewrite()?;
        }
        if len != file.len()? {
            file.set_len(len)?;
        }
        let header = blocks.remove(&0);
        for (block, bytes) in blocks {
            self.shared.write(block * BLOCK_BYTES, cut(&bytes, block, len))?;
        }
        self.shared.sync()?;
        if let Some(bytes) = header {
            // If there are two sectors, the first has the length of redb's file, on which the second relies.
            let sectors = (0..).step_by(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES));
            for (offset, sector) in sectors.filter(|(_, sector)| **sector != [0; SECTOR_BYTES]) {
                self.shared.write(offset, sector)?;
                self.shared.sync()?;
            }
        }
        if is_suspect {
            self.shared.disk.remove(&suspect)?;
            self.shared.disk.sync_dir(directory(&suspect))?;
        }
        Ok(())
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        self.prepare_access()?;
        if let Some(len) = self.shared.copy_len() {
            return Ok(len);
        }
        match &*self.shared.held.read() {
            Some(held) => Ok(held.len),
            None => self.shared.file.len(),
        }
    }

    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.prepare_access()?;
        if let Some(len) = self.shared.copy_len() {
            let stored = self.shared.file.len()?;
            return read_within(len, stored, offset, out, |out| self.shared.read(offset, out));
        }
        let read = match &*self.shared.held.read() {
            Some(held) => return self.shared.read_over(held, offset, out),
            None => self.shared.read(offset, out),
        };
        let end = offset + out.len() as u64;
        let is_new = || self.shared.unsynced.lock().iter().any(|new| new.start < end && offset < new.end);
        read.map_err(|error| damage::met(error, is_new))
    }

    /// Reads a packed row, whose checksum is in its stub.
    pub(super) fn read_value(&self, offset: u64, out: &mut [u8], checksum: u32) -> io::Result<()> {
        self.prepare_access()?;
        // The bytes may have been corrupted on their way from the disk.
        for _ in 0..2 {
            self.shared.read_unverified(offset, out)?;
            if crc32fast::hash(out) == checksum || mutation!(CorruptPageAccepted) {
                return Ok(());
            }
        }
        sometimes!("corrupt value noticed");
        Err(io::Error::new(io::ErrorKind::InvalidData, self.damaged(out.len(), offset, "differ from what was written")))
    }

    pub(super) fn damaged(&self, bytes: usize, from: u64, why: &str) -> BadBytes {
        self.shared.damaged(bytes, from, why)
    }

    pub(super) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let is_page = data.len() as u64 == BLOCK_BYTES && offset.is_multiple_of(BLOCK_BYTES);
        if is_page && self.shared.is_unfinished.load(Ordering::Acquire) {
            self.check()?;
            let mut staged = self.shared.staged.lock();
            staged.add(offset, data);
            return if staged.is_full() { staged.flush(|offset, run| self.shared.write(offset, run)) } else { Ok(()) };
        }
        self.prepare_access()?;
        if self.shared.held.read().is_none() {
            return self.shared.write(offset, data);
        }
        let mut held = self.shared.held.write();
        let held = held.as_mut().expect("only one thread opens a store");
        for (block, range) in block_ranges(offset, data.len()) {
            let bytes = match held.blocks.remove(&block) {
                Some(bytes) => bytes,
                None => {
                    let mut bytes = vec![0; BLOCK_BYTES as usize];
                    let end = held.len.min((block + 1) * BLOCK_BYTES);
                    let known = end.saturating_sub(block * BLOCK_BYTES) as usize;
                    // The old content of a block is read only if a part of it stays. So an unreadable block can
                    // still be overwritten completely.
                    if range.len() < BLOCK_BYTES as usize {
                        self.shared.read_over(held, block * BLOCK_BYTES, &mut bytes[..known])?;
                    }
                    bytes
                }
            };
            let bytes = held.blocks.entry(block).or_insert(bytes);
            let from = (block * BLOCK_BYTES + range.start as u64 - offset) as usize;
            bytes[range.clone()].copy_from_slice(&data[from..from + range.len()]);
        }
        held.len = held.len.max(offset + data.len() as u64);
        Ok(())
    }

    pub(super) fn set_len(&self, len: u64) -> io::Result<()> {
        self.prepare_access()?;
        if let Some(held) = &mut *self.shared.held.write() {
            held.len = len;
            held.blocks.retain(|block, _| block * BLOCK_BYTES < len);
            return Ok(());
        }
        let file = &self.shared.file;
        match &mut *self.shared.growth.lock() {
            Some(growth) => growth.set_len(&**file, len)?,
            None => file.set_len(len)?,
        }
        self.shared.checksums.write().truncate((len / BLOCK_BYTES) as usize);
        Ok(())
    }

    /// For a temporary file, which no start reads after a crash.
    pub(super) fn skip_syncs(&self, skips: bool) {
        self.shared.skips_syncs.store(skips, Ordering::Relaxed);
    }

    pub(super) fn sync_data(&self) -> io::Result<()> {
        self.prepare_access()?;
        let is_skipped = self.shared.held.read().is_some() || self.shared.skips_syncs.load(Ordering::Relaxed);
        if is_skipped { Ok(()) } else { self.shared.sync() }
    }
}

impl Shared {
    /// The length that redb has requested for an unfinished copy. `None` for other files.
    fn copy_len(&self) -> Option<u64> {
        if !self.is_growing.load(Ordering::Acquire) {
            return None;
        }
        self.growth.lock().as_ref().map(|growth| growth.len)
    }

    fn read_over(&self, held: &Held, offset: u64, out: &mut [u8]) -> io::Result<()> {
        read_within(held.len, held.stored, offset, out, |out| self.read(offset, out))?;
        for (block, range) in block_ranges(offset, out.len()) {
            if let Some(bytes) = held.blocks.get(&block) {
                let to = (block * BLOCK_BYTES + range.start as u64 - offset) as usize;
                out[to..to + range.len()].copy_from_slice(&bytes[range]);
            }
        }
        Ok(())
    }

    fn damaged(&self, bytes: usize, from: u64, why: &str) -> BadBytes {
        BadBytes::met(format!(
            "{} is damaged: the {bytes} bytes at offset {from} {why}; the disk may be failing",
            self.path.read()
        ))
    }

    fn read_unverified(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        read_with_retry(&*self.file, offset, out).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => io::Error::new(error.kind(), NOT_CACHED),
            kind => io::Error::new(kind, self.damaged(out.len(), offset, &format!("cannot be read ({error})"))),
        })
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_unverified(offset, out)?;
        if self.first_changed_block(offset, out).is_none() {
            return Ok(());
        }
        // If the data was corrupted on its way from the disk, a second read returns it correctly. If it is corrupt
        // on the disk, the second read returns the same.
        self.read_unverified(offset, out)?;
        let Some(changed) = self.first_changed_block(offset, out) else { return Ok(()) };
        let bad =
            self.damaged(BLOCK_BYTES as usize, changed * BLOCK_BYTES, "differ from what was last read or written");
        Err(io::Error::new(io::ErrorKind::InvalidData, bad))
    }

    /// Returns the number of the first block in `bytes` that does not match its recorded checksum. `offset` is the
    /// position of `bytes` in the file. If a block has no recorded checksum yet, its checksum is recorded now.
    fn first_changed_block(&self, offset: u64, bytes: &[u8]) -> Option<u64> {
        for (block, bytes) in whole_blocks(offset, bytes) {
            let found = checksum(bytes);
            let known = self.checksums.read().get(block).map_or(UNKNOWN, |known| known.load(Ordering::Relaxed));
            if known == UNKNOWN {
                self.record(block, found);
            } else if known != found && !mutation!(CorruptPageAccepted) {
                return Some(block as u64);
            }
        }
        None
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut blocks = offset / BLOCK_BYTES..(offset + data.len() as u64).div_ceil(BLOCK_BYTES);
        // Even a failed write may have changed these blocks, so their old checksums are forgotten before the write.
        blocks.by_ref().for_each(|block| self.record(block as usize, UNKNOWN));
        let end = offset + data.len() as u64;
        self.unsynced.lock().push(offset..end);
        match &mut *self.growth.lock() {
            Some(growth) => {
                growth.grow(&*self.file, offset, data.len())?;
                self.file.write_at(offset, data)?;
            }
            None => self.file.write_at(offset, data)?,
        }
        if self.dirty_bytes.fetch_add(data.len(), Ordering::Relaxed) + data.len() >= STREAM_BYTES.get() {
            self.dirty_bytes.store(0, Ordering::Relaxed);
            self.mark_if_failed(self.file.write_back())?;
        }
        for (block, bytes) in whole_blocks(offset, data) {
            self.record(block, checksum(bytes));
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.mark_if_failed(self.file.sync_data())?;
        self.unsynced.lock().clear();
        self.dirty_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Returns `result`, which is the result of a sync or of a write-back. If it is an error, first creates the
    /// file `<store>.suspect`.
    fn mark_if_failed(&self, result: io::Result<()>) -> io::Result<()> {
        if result.is_err() {
            // An error of creating `<store>.suspect` is ignored, because the caller reports the error in `result`.
            let suspect = suspect_path(&self.path.read());
            let marked = self.disk.open(&suspect, Open::CreateOrExisting);
            let _ = marked.and_then(|_| self.disk.sync_dir(directory(&suspect)));
        }
        result
    }

    /// Makes the disk equal to the page cache, which may differ after a failed fsync: reads the whole file, writes
    /// the same bytes again, and syncs them.
    fn rewrite(&self) -> io::Result<()> {
        let len = self.file.len()?;
        let mut offset = 0;
        while offset < len {
            let mut bytes = vec![0; COPY_BYTES.get_u64().min(len - offset) as usize];
            self.read(offset, &mut bytes)?;
            self.file.write_at(offset, &bytes)?;
            offset += bytes.len() as u64;
        }
        self.sync()
    }

    fn record(&self, block: usize, checksum: u32) {
        if let Some(known) = self.checksums.read().get(block) {
            known.store(checksum, Ordering::Relaxed);
            return;
        }
        if checksum != UNKNOWN {
            let mut checksums = self.checksums.write();
            if checksums.len() <= block {
                checksums.resize_with(block + 1, AtomicU32::default);
            }
            checksums[block].store(checksum, Ordering::Relaxed);
        }
    }
}

impl Growth {
    fn set_len(&mut self, file: &dyn DiskFile, len: u64) -> io::Result<()> {
        self.len = len;
        if self.written > len {
            file.set_len(len)?;
            self.written = len;
        }
        Ok(())
    }

    /// Checks the free disk space from time to time, for a write of `bytes` bytes at `offset`. The space is not filled
    /// with zeros before: the next sync of the write-ahead log would have to wait until they are written.
    fn grow(&mut self, file: &dyn DiskFile, offset: u64, bytes: usize) -> io::Result<()> {
        let bytes = bytes as u64;
        if self.checked < bytes {
            let checked = bytes.max(GROWTH_BYTES);
            check_free(file, self.written, checked + self.headroom)?;
            self.checked = checked;
        }
        self.checked -= bytes;
        self.written = self.written.max(offset + bytes);
        self.len = self.len.max(self.written);
        Ok(())
    }
}

/// Checks that the disk has space for `bytes` more bytes of a file with the length `len`.
fn check_free(file: &dyn DiskFile, len: u64, bytes: u64) -> io::Result<()> {
    file.reserve(len + bytes)?;
    // This was only a check, so the reserved blocks are freed again. They are beyond the end of the file, and
    // truncating a file frees only blocks before its end. So the file is first extended over them.
    file.set_len(len + bytes)?;
    file.set_len(len)
}

/// Reads as if a file had `len` bytes. `stored` is its actual length, and everything behind it reads as zeros. `read`
/// reads the bytes that are stored.
fn read_within(
    len: u64,
    stored: u64,
    offset: u64,
    out: &mut [u8],
    read: impl FnOnce(&mut [u8]) -> io::Result<()>,
) -> io::Result<()> {
    let end = offset + out.len() as u64;
    if end > len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let (stored, beyond) = out.split_at_mut((stored.clamp(offset, end) - offset) as usize);
    beyond.fill(0);
    if stored.is_empty() { Ok(()) } else { read(stored) }
}

fn checksum(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes).max(UNKNOWN + 1)
}

/// Returns the number and the content of each block that lies completely within `bytes`. `offset` is the position
/// of `bytes` in the file.
fn whole_blocks(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let skip = (offset.next_multiple_of(BLOCK_BYTES) - offset) as usize;
    let first = (offset.div_ceil(BLOCK_BYTES)) as usize;
    let whole = bytes.get(skip..).unwrap_or_default().chunks_exact(BLOCK_BYTES as usize);
    whole.enumerate().map(move |(n, bytes)| (first + n, bytes))
}

/// Returns the number of each block that overlaps with the `len` bytes at `offset`, and which part of the block
/// overlaps.
fn block_ranges(offset: u64, len: usize) -> impl Iterator<Item = (u64, std::ops::Range<usize>)> {
    let end = offset + len as u64;
    (offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)).map(move |block| {
        let start = block * BLOCK_BYTES;
        let from = offset.max(start) - start;
        let to = end.min(start + BLOCK_BYTES) - start;
        (block, from as usize..to as usize)
    })
}

/// Returns the part of a block that lies within a file of `len` bytes. `bytes` is the whole block.
fn cut(bytes: &[u8], block: u64, len: u64) -> &[u8] {
    &bytes[..(len - block * BLOCK_BYTES).min(BLOCK_BYTES) as usize]
}

fn suspect_path(path: &str) -> String {
    format!("{path}.suspect")
}

/// The directory part of a path.
pub(super) fn directory(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}
