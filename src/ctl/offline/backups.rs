//! Lists the scheduled backups in a folder, and verifies a backup. The server runs the same verification before it
//! gives a new backup its final name.

use std::path::{Path, PathBuf};

use lockstep_core::interop::backup;
pub(crate) use lockstep_core::interop::backup::Backup;
use lockstep_core::interop::status::Status;
use lockstep_host::os::backup_dir::list;

use super::file::{self, Snapshot, reason};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    File(#[from] file::Error),
    #[error("{}: {source}", path.display())]
    Bad { path: PathBuf, source: backup::Error },
    #[error("reading {}: {}", path.display(), reason(source))]
    Folder { path: PathBuf, source: std::io::Error },
}

/// Returns the backups in a folder, oldest first, with the lengths of their files.
pub(crate) fn of(dir: &Path) -> Result<Vec<(Backup, u64)>, Error> {
    list(dir).map_err(|source| Error::Folder { path: dir.to_owned(), source })
}

/// Verifies a whole snapshot file, which need not be a scheduled backup. If the file's name is that of a scheduled
/// backup, also checks that no row is newer than the revision in the name.
pub(crate) fn verify(path: &Path) -> Result<Status, Error> {
    let named = path.file_name().and_then(|name| Backup::parse(name.to_str()?)).map(|backup| backup.revision);
    let snapshot = Snapshot::open(path, "open")?;
    backup::verify(&&snapshot, snapshot.bytes(), named).map_err(|source| Error::Bad { path: path.to_owned(), source })
}
