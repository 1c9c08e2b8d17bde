//! Creates a member's data directory atomically.
//!
//! The contents are built in the directory `member.restoring`, which is renamed to `member` as the last step. Both
//! names are inside the data directory. A temporary directory next to the data directory would not do, because the
//! data directory may be a mount point. If the write-ahead log has a separate directory (`--wal-dir`), that
//! directory is also built under a temporary name, and is renamed just before the last step.
//!
//! After a crash, `member.restoring` is still there, and a server that finds it refuses to start. The command that
//! builds it holds a lock on it, so the next import or export can tell that it is left over, and starts again. After an
//! error, everything that was created is removed.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use crate::os::disk::{DirLock, RealDisk};
use lockstep_core::member::boot;
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{self, Metadata, SnapshotMark, Wal};
use lockstep_proto::raftpb::HardState;

use super::file::reason;

/// The name of the member's directory inside the data directory, as in etcd.
pub const MEMBER: &str = "member";
/// The path of the store, relative to the root of [`Unfinished::disk`].
pub const STORE: &str = lockstep_core::member::salvage::STORE;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Refused(String),
    #[error("{doing} {}: {}", path.display(), reason(source))]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("creating the write-ahead log: {0}")]
    Log(#[from] wal::Error),
}

/// A data directory under construction. Dropping it before [`Unfinished::finish`] removes what was created.
pub struct Unfinished<'a> {
    data_dir: &'a Path,
    wal_dir: Option<&'a Path>,
    /// Whether the data directory existed before. If so, the clean-up leaves it in place.
    did_exist: bool,
    is_finished: bool,
    _lock: File,
    /// The present path of the separate log that this command has created, and its lock.
    own_log: Option<(PathBuf, File)>,
}

impl<'a> Unfinished<'a> {
    /// Checks that the data directory is missing or empty, and that the separate directory for the log does not
    /// exist. Changes nothing.
    pub fn check(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Error> {
        if obstacle(data_dir, |_| false).is_some() {
            // The text of etcdutl, which scripts look for.
            return Err(Error::Refused(format!("data-dir {:?} not empty or could not be read", data_dir.display())));
        }
        Unfinished::check_named(["data-dir", "wal-dir"], data_dir, wal_dir)
    }

    /// Like [`Unfinished::check_named`], but also accepts a data directory that has an entry with this name.
    pub fn check_beside(name: &str, data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Error> {
        Unfinished::check_all(["data-dir", "wal-dir"], data_dir, wal_dir, Some(name))
    }

    /// Like [`Unfinished::check`], for directories that come from the flags with these names. Accepts what an
    /// interrupted command or a failed start of the server has left, because [`Unfinished::begin`] removes that.
    pub fn check_named(flags: [&str; 2], data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Error> {
        Unfinished::check_all(flags, data_dir, wal_dir, None)
    }

    fn check_all(
        [data_flag, wal_flag]: [&str; 2],
        data_dir: &Path,
        wal_dir: Option<&Path>,
        beside: Option<&str>,
    ) -> Result<(), Error> {
        let was_interrupted = data_dir.join(boot::RESTORING_DIR).exists();
        let is_accepted = |name: &OsStr| {
            name == boot::RESTORING_DIR
                || was_interrupted && wal_dir.is_some_and(|dir| unfinished(dir) == data_dir.join(name))
                || beside.is_some_and(|beside| name == beside)
                || name == MEMBER && has_unused_member(data_dir)
        };
        if let Some(why) = obstacle(data_dir, is_accepted) {
            return Err(Error::Refused(format!("{data_flag} {:?} {why}: name a new directory", data_dir.display())));
        }
        // `Path::exists` returns false for a dangling symbolic link, although its name is in use.
        let has_name = |dir: &&Path| dir.symlink_metadata().is_ok();
        if let Some(dir) = [data_dir].into_iter().filter(|dir| !dir.exists()).find(has_name) {
            return Err(Error::Refused(format!("{data_flag} {:?} is a dangling symbolic link", dir.display())));
        }
        if let Some(dir) = wal_dir.filter(has_name) {
            let hint = if was_interrupted { ": if the interrupted command has created it, move it away" } else { "" };
            return Err(Error::Refused(format!("{wal_flag} {:?} exists{hint}", dir.display())));
        }
        Ok(())
    }

    pub fn begin(data_dir: &'a Path, wal_dir: Option<&'a Path>) -> Result<Unfinished<'a>, Error> {
        let root = data_dir.join(boot::RESTORING_DIR);
        let (did_exist, was_interrupted) = (data_dir.exists(), root.exists());
        let lock = claim(&root)?;
        let mut begun = Unfinished { data_dir, wal_dir, did_exist, is_finished: false, _lock: lock, own_log: None };
        remove_unused_member(data_dir)?;
        // Another command may have completed since the check.
        if let Some(dir) = [&*data_dir.join(MEMBER)].into_iter().chain(wal_dir).find(|dir| dir.exists()) {
            return Err(Error::Refused(format!("{} exists by now: another command has created it", dir.display())));
        }
        if let Some(log) = wal_dir.map(unfinished) {
            if log.exists() && !was_interrupted {
                let log = log.display();
                return Err(Error::Refused(format!("{log} exists: remove it, or name another directory for the log")));
            }
            begun.own_log = Some((log.clone(), claim(&log)?));
        }
        let snap = "snap";
        let created = begun.disk()?.create_dir_all(snap);
        created.map_err(|source| Error::Io { doing: "creating", path: root.join(snap), source })?;
        Ok(begun)
    }

    /// The disk whose root is the directory that will be renamed to `member`.
    pub fn disk(&self) -> Result<Arc<dyn Disk>, Error> {
        real_disk(&self.root())
    }

    /// Creates a write-ahead log for a store that contains all entries up to the index of `mark`. The log begins
    /// with a record of this index and its term, and the caller appends the later entries.
    pub fn log_behind(&self, mark: SnapshotMark, metadata: Metadata, state: HardState) -> Result<Wal, Error> {
        let (disk, dir) = self.wal()?;
        let mut wal = Wal::create(disk, &dir, metadata, wal::Options::default())?;
        wal.append_snapshot(mark)?;
        wal.append(Some(&HardState { commit: Some(mark.index), ..state }), &[])?;
        Ok(wal)
    }

    /// The directory in which a write-ahead log of etcd is created. It exists afterwards.
    pub fn etcd_wal_dir(&self) -> Result<PathBuf, Error> {
        let dir = self.wal_dir.map_or_else(|| self.root().join("wal"), unfinished);
        real_disk(&dir)?;
        Ok(dir)
    }

    /// The disk and the directory in which the write-ahead log is created.
    fn wal(&self) -> Result<(Arc<dyn Disk>, String), Error> {
        let Some(dir) = self.wal_dir else { return Ok((self.disk()?, "wal".to_owned())) };
        let above = dir.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let name = unfinished(dir).file_name().map(|name| name.to_string_lossy().into_owned());
        let name = name.ok_or_else(|| Error::Refused("--wal-dir is not the path of a directory".to_owned()))?;
        Ok((real_disk(above)?, name))
    }

    /// Syncs all contents, then renames the directories to their final names.
    pub fn finish(mut self) -> Result<(), Error> {
        let (wal_disk, wal_dir) = self.wal()?;
        let synced = self.disk()?.sync_dir("snap").and_then(|()| wal_disk.sync_dir(&wal_dir));
        synced.and_then(|()| File::open(self.root())?.sync_all()).map_err(|source| Error::Io {
            doing: "syncing",
            path: self.root(),
            source,
        })?;
        if let (Some(dir), Some((log, _))) = (self.wal_dir, &mut self.own_log) {
            let renamed = rename(log, dir);
            if !log.exists() {
                *log = dir.to_owned();
            }
            renamed?;
        }
        rename(&self.root(), &self.data_dir.join(MEMBER))?;
        self.is_finished = true;
        Ok(())
    }

    /// The directory that will be renamed to `member`.
    pub fn root(&self) -> PathBuf {
        self.data_dir.join(boot::RESTORING_DIR)
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        // Errors of the clean-up are ignored, because the caller reports the error that made the clean-up
        // necessary.
        if let Some((log, _)) = &self.own_log {
            let _ = fs::remove_dir_all(log);
        }
        let _ = fs::remove_dir_all(self.root());
        if !self.did_exist {
            let _ = fs::remove_dir(self.data_dir);
        }
    }
}

/// Creates the directory if it is missing, locks it, and removes what an interrupted command has left in it. The lock
/// is on the directory itself, so that no file of it ends up among the member's.
fn claim(dir: &Path) -> Result<File, Error> {
    let refused = |why: &str| Err(Error::Refused(format!("{} {why}", dir.display())));
    if dir.is_symlink() {
        return refused("is a symbolic link: remove it, or name a new directory");
    }
    real_disk(dir)?;
    let failed = |doing| move |source| Error::Io { doing, path: dir.to_owned(), source };
    let lock = File::open(dir).map_err(failed("locking"))?;
    match lock.try_lock() {
        Ok(()) => empty(dir).map_err(failed("emptying")).map(|()| lock),
        Err(TryLockError::WouldBlock) => refused("is being written by another command: wait until that one has ended"),
        Err(TryLockError::Error(source)) => Err(failed("locking")(source)),
    }
}

fn empty(dir: &Path) -> io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| {
        let entry = entry?;
        if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path()) } else { fs::remove_file(entry.path()) }
    })
}

/// Whether `member` has nothing but the lock. A server leaves it so if it was started too early, and was refused.
fn has_unused_member(data_dir: &Path) -> bool {
    let member = data_dir.join(MEMBER);
    member.join(DirLock::FILE).is_file() && obstacle(&member, |name| name == DirLock::FILE).is_none()
}

/// Removes a `member` that has nothing but the lock. Fails while a server holds that lock.
pub(crate) fn remove_unused_member(data_dir: &Path) -> Result<(), Error> {
    if !has_unused_member(data_dir) {
        return Ok(());
    }
    let path = data_dir.join(MEMBER);
    let _lock = DirLock::acquire(&path).map_err(|error| Error::Refused(error.to_string()))?;
    let removed = fs::remove_file(path.join(DirLock::FILE)).and_then(|()| fs::remove_dir(&path));
    removed.map_err(|source| Error::Io { doing: "removing", path, source })
}

/// Refuses to create a directory inside one of the directories that are only read. `created` has the flags of the new
/// directories, and `owner` is whose directories are read.
pub fn check_apart(created: [(&str, Option<&Path>); 2], read: [Option<&Path>; 2], owner: &str) -> Result<(), Error> {
    for (flag, dir) in created.into_iter().filter_map(|(flag, dir)| Some((flag, dir?))) {
        for of in read.into_iter().flatten() {
            if existing(dir).is_some_and(|dir| fs::canonicalize(of).is_ok_and(|of| dir.starts_with(of))) {
                return Err(Error::Refused(format!(
                    "{flag} {:?} is inside {owner}'s directory {:?}, which is never written to: choose one outside of \
                     it",
                    dir.display(),
                    of.display()
                )));
            }
        }
    }
    Ok(())
}

/// Returns `dir` if it exists, and otherwise its nearest existing ancestor. Symbolic links are resolved.
fn existing(dir: &Path) -> Option<PathBuf> {
    path::absolute(dir).ok()?.ancestors().find_map(|above| fs::canonicalize(above).ok())
}

pub fn real_disk(root: &Path) -> Result<Arc<dyn Disk>, Error> {
    let disk = RealDisk::new(root);
    Ok(Arc::new(disk.map_err(|source| Error::Io { doing: "creating", path: root.to_owned(), source })?))
}

fn unfinished(wal_dir: &Path) -> PathBuf {
    // The components have no slash at their end.
    let mut name = wal_dir.components().as_path().as_os_str().to_owned();
    name.push(".restoring");
    name.into()
}

/// Why a directory cannot be filled. `None` if it is missing, or has only entries whose names are accepted.
fn obstacle(dir: &Path, is_accepted: impl Fn(&OsStr) -> bool) -> Option<String> {
    let other = fs::read_dir(dir).and_then(|entries| {
        let mut names = entries.map(|entry| entry.map(|entry| entry.file_name()));
        names.find(|name| !name.as_ref().is_ok_and(|name| is_accepted(name))).transpose()
    });
    match other {
        Ok(other) => other.map(|name| format!("is not empty (it contains {name:?})")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => Some(format!("cannot be read ({error})")),
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    let above = to.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let renamed = fs::rename(from, to).and_then(|()| File::open(above)?.sync_all());
    renamed.map_err(|source| Error::Io { doing: "renaming to", path: to.to_owned(), source })
}
