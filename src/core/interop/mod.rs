//! etcd's file formats: its bbolt database, snapshots (a database followed by its digest), and its write-ahead log.
//!
//! ```text
//! etcd.rs            etcd's buckets in a database: revisions, leases, members, progress
//! store.rs           exports a view of the store as a database, and loads a store from one
//! restore.rs         the parts of a snapshot that a new cluster keeps
//! status.rs          the numbers that `snapshot status` prints
//! backup.rs          scheduled backups: file names, expiry, verification
//! snapshot.rs        the SHA-256 digest at the end of a snapshot, written and verified
//! bbolt/             the database file: a reader that validates everything, a writer for streams
//! wal/               the write-ahead log: its entries, and their translation into entries of Lockstep's log
//! raft_snapshot.rs   `.snap` files: the index at which the log starts, and the v2 store at that index
//! v2_store/          the v2 store: keys, users and roles of the v2 API, and the membership
//! ```
//!
//! All code here is synchronous. etcd's files are read through [`ReadAt`], and written sequentially to a
//! `std::io::Write`. So the same code works with files, with network streams, and with buffers in tests.

pub mod backup;
pub mod bbolt;
pub mod etcd;
pub mod raft_snapshot;
pub mod release;
pub mod restore;
pub mod sha256;
pub mod snapshot;
pub mod status;
pub mod store;
pub mod v2_store;
pub mod wal;

use std::io;

use bytes::Bytes;

/// A random-access source of bytes.
pub trait ReadAt {
    /// Fills all of `out` with the bytes from `offset` on. Fails with `UnexpectedEof` if there are too few bytes.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
}

impl<T: ReadAt + ?Sized> ReadAt for &T {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        (**self).read_at(offset, out)
    }
}

impl ReadAt for Bytes {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let start = usize::try_from(offset).ok();
        let found = start.and_then(|start| self.get(start..start.checked_add(out.len())?));
        out.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}
