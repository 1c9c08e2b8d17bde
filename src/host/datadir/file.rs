//! Random access to a snapshot file, and the verification of its digest.

use std::cell::RefCell;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use lockstep_core::interop::bbolt::{self, Db};
use lockstep_core::interop::etcd::{self, Etcd};
use lockstep_core::interop::{ReadAt, snapshot};

use super::damage::Damage;

/// An open snapshot file, or a bbolt database without a digest at its end.
#[derive(Debug)]
pub struct Snapshot {
    path: PathBuf,
    file: File,
    bytes: u64,
    modified: Option<SystemTime>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The text is in the form of Go's errors, because scripts match on it.
    #[error("{doing} {}: {}", path.display(), reason(source))]
    Open { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("{}: {detail}", path.display())]
    NoFile { path: PathBuf, detail: &'static str },
    #[error("{}", .0.advised())]
    Digest(#[from] snapshot::Error),
    #[error("{}", .0.advised())]
    Database(#[from] bbolt::Error),
    #[error("{}", .0.advised())]
    Etcd(#[from] etcd::Error),
    #[error("{} is in use by a running etcd: stop it first", path.display())]
    InUse { path: PathBuf },
    #[error("{} has changed while it was read: wait until it is complete, or read a copy", path.display())]
    Changed { path: PathBuf },
}

impl Snapshot {
    /// Opens a snapshot file. `doing` is the name of the operation for error texts, such as "open".
    pub fn open(path: &Path, doing: &'static str) -> Result<Snapshot, Error> {
        let failed = |source| Error::Open { doing, path: path.to_owned(), source };
        // A pipe is refused before it is opened: it has no random access, and opening it would block until it has a
        // writer.
        let kind = std::fs::metadata(path).map_err(failed)?;
        if !kind.is_file() {
            return Err(Error::NoFile { path: path.to_owned(), detail: "not a regular file" });
        }
        File::open(path).and_then(|file| Snapshot::of_file(file, path)).map_err(failed)
    }

    /// A snapshot in a file that is open for reading. `path` is for error texts.
    pub fn of_file(file: File, path: &Path) -> io::Result<Snapshot> {
        let metadata = file.metadata()?;
        Ok(Snapshot { path: path.to_owned(), file, bytes: metadata.len(), modified: metadata.modified().ok() })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps etcd from opening the file until this value is dropped. Fails if etcd has the file open.
    pub fn lock(&self) -> Result<(), Error> {
        lock(&self.file, &self.path)
    }

    /// The length of the file, including the digest.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads the whole file and compares its digest. With `skip`, does nothing, so a wrong or missing digest is
    /// accepted.
    pub fn verify(&self, skip: bool) -> Result<(), Error> {
        if !skip {
            snapshot::verify(&self, self.bytes)?;
        }
        Ok(())
    }

    /// Fails if the file was written since it was opened. Call it after the last read: a digest vouches only for the
    /// bytes that its own pass has read.
    pub fn check_unchanged(&self) -> Result<(), Error> {
        let now =
            self.file.metadata().map_err(|source| Error::Open { doing: "stat", path: self.path.clone(), source })?;
        if now.len() != self.bytes || now.modified().ok() != self.modified {
            return Err(Error::Changed { path: self.path.clone() });
        }
        Ok(())
    }

    /// Whether the file consists of whole pages, like a copy of a database, and so has no digest.
    pub fn is_bare(&self) -> bool {
        self.bytes.is_multiple_of(512)
    }

    /// The length of the database, without the digest.
    pub fn database_bytes(&self) -> u64 {
        snapshot::database_bytes(self.bytes).0
    }

    pub fn database(&self) -> Result<Db<&Snapshot>, Error> {
        Ok(Db::open(self, self.database_bytes())?)
    }

    pub fn etcd(&self) -> Result<Etcd<&Snapshot>, Error> {
        Ok(Etcd::new(self.database()?)?)
    }
}

/// Takes a shared lock on etcd's database, which keeps etcd from opening the database until `file` is closed. Fails
/// if etcd has the database open.
pub fn lock(file: &File, path: &Path) -> Result<(), Error> {
    let path = || path.to_owned();
    file.try_lock_shared().map_err(|error| match error {
        TryLockError::WouldBlock => Error::InUse { path: path() },
        TryLockError::Error(source) => Error::Open { doing: "lock", path: path(), source },
    })
}

impl ReadAt for Snapshot {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(out, offset)
    }
}

/// Gives access to a snapshot, and reports how many of its bytes have been read.
pub struct Watched<'a> {
    file: &'a Snapshot,
    /// The number of bytes read so far, and the callback that receives this number.
    progress: RefCell<(u64, &'a mut dyn FnMut(u64))>,
}

impl<'a> Watched<'a> {
    pub fn new(file: &'a Snapshot, report: &'a mut dyn FnMut(u64)) -> Watched<'a> {
        Watched { file, progress: RefCell::new((0, report)) }
    }
}

impl ReadAt for Watched<'_> {
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, out)?;
        let (bytes, report) = &mut *self.progress.borrow_mut();
        // A page may be read more than once, so the number is limited to the length of the database.
        *bytes = (*bytes + out.len() as u64).min(self.file.database_bytes());
        report(*bytes);
        Ok(())
    }
}

/// The error text that Go prints for the same errno.
pub fn reason(error: &io::Error) -> String {
    crate::os::errno_text(error)
}
