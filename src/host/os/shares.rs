//! Folders for backups. They are often on network shares, which lack locks or cannot sync a folder, or are drop
//! folders that may be written but not read. Data directories need all of that, and must not use these functions.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

/// Locks a file, if its file system can. Returns `false` if another process has the lock.
pub fn lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => unless_unsupported(Err(error)).map(|_: Option<()>| true),
    }
}

/// Makes the names in a folder durable, if that is possible.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    unless_unsupported(File::open(folder).and_then(|folder| folder.sync_all())).map(drop)
}

/// `None` if the folder does not offer this operation, which differs from a failure such as `EIO`.
pub fn unless_unsupported<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    let unsupported = [libc::ENOLCK, libc::ENOSYS, libc::ENOTSUP, libc::EOPNOTSUPP, libc::EINVAL, libc::EACCES];
    match result {
        Err(error) if error.raw_os_error().is_some_and(|code| unsupported.contains(&code)) => Ok(None),
        result => result.map(Some),
    }
}
