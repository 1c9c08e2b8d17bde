//! Files, and the exact conditions under which their contents survive a crash.
//!
//! Paths are relative to the disk's root, use `/` as separator, and never lead out of the root. This is the
//! contract, which `tests/it/storage/disk_contract.rs` checks on the real disk and on the simulator's in-memory disk:
//!
//! * A write is visible to every later read at once, and survives a crash only after [`DiskFile::sync_data`] on
//!   that file returned `Ok`. Until then a crash may keep the write, lose it, or keep only some of its sectors. A
//!   later write may survive although an earlier one is lost.
//! * A created, renamed or removed name survives a crash only after [`Disk::sync_dir`] on its directory returned
//!   `Ok`.
//! * After an `Err` from `sync_data`, it stays unknown which of the file's unsynced bytes are on the disk: a later
//!   `Ok` promises nothing about them. The caller must stop using the file.
//! * After an `Err` from `read_at`, the next read may succeed ([`read_with_retry`] retries once).
//! * A file that `set_len` or `allocate` has grown reads as zeros where nothing was written.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

/// Whether [`Disk::open`] may create the file, or must create it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// The file must exist; it can be read and written.
    Existing,
    /// The file must not exist; it is created empty with mode 0600.
    CreateNew,
    /// The file is opened if it exists, and created otherwise.
    CreateOrExisting,
}

/// One open file. Reads and writes take an offset, and there is no cursor, so threads can share a handle.
pub trait DiskFile: Send + Sync + Debug {
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Fills all of `out`. Fails with `UnexpectedEof` if the file ends earlier.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    /// Writes all of `data`, and grows the file where needed.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Grows the file to at least `len` with real, zero-filled blocks, so that a later write there changes no
    /// metadata. Fails with `StorageFull` when the disk is full.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Reserves disk space for a file of `len` bytes, without changing the file's length. Does nothing if the file
    /// system cannot reserve space. Fails with `StorageFull` when the disk is full.
    fn reserve(&self, len: u64) -> io::Result<()>;
    /// Returns `Ok` only when the file's length and every byte that was written before the call will survive a
    /// crash.
    fn sync_data(&self) -> io::Result<()>;
    /// Starts to write the file's dirty data to the disk, and waits for the data that the previous call started to
    /// write. A later sync then has less to write, and delays the syncs of other files less. An `Ok` does not
    /// promise that anything is durable. The caller must treat an `Err` like one from [`DiskFile::sync_data`],
    /// because a later sync may succeed although data was lost.
    fn write_back(&self) -> io::Result<()> {
        Ok(())
    }

    /// Asks the system to drop the file from its page cache, except for data that is not on the disk yet.
    fn uncache(&self) {}

    /// An offset from which the file was never written, and so reads as zeros. `None` if that is not known.
    fn unwritten_from(&self) -> Option<u64> {
        None
    }
}

/// Reads like [`DiskFile::read_at`], but retries once after an error, which may be transient. This is safe because
/// a read changes nothing.
pub fn read_with_retry(file: &dyn DiskFile, offset: u64, out: &mut [u8]) -> io::Result<()> {
    match file.read_at(offset, out) {
        // After `UnexpectedEof` there is no retry: the file is too short, and a second read would fail as well.
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => file.read_at(offset, out),
        read => read,
    }
}

/// A directory tree that only one process uses. The disk does not check this: its user must lock the directory.
pub trait Disk: Send + Sync + Debug {
    fn open(&self, path: &str, how: Open) -> io::Result<Arc<dyn DiskFile>>;
    fn exists(&self, path: &str) -> io::Result<bool>;
    /// Creates the directory and its missing parents with mode 0700. Succeeds if the directory exists already.
    fn create_dir_all(&self, path: &str) -> io::Result<()>;
    /// File and directory names directly below `path`, sorted.
    fn list(&self, path: &str) -> io::Result<Vec<String>>;
    /// Renames `from` to `to`. If `to` exists, it is replaced.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, path: &str) -> io::Result<()>;
    /// The target of a symbolic link; `None` if `path` is something else, or the disk has no links.
    fn link_target(&self, _path: &str) -> Option<String> {
        None
    }
    /// The free space for new files in a directory; `None` if it is not known.
    fn free_bytes(&self, _path: &str) -> Option<u64> {
        None
    }
    fn sync_dir(&self, path: &str) -> io::Result<()>;
}
