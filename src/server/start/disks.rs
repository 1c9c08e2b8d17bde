//! Opens the data directory and the directory of the log, and locks them.

use std::fs::Metadata;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use lockstep_core::member::boot;
use lockstep_core::member::repair::files::Files;
use lockstep_core::ports::disk::Disk;
use lockstep_host::os::disk::{DirLock, LogLock, RealDisk};
use lockstep_host::os::names::Names;
use tracing::warn;

use super::owner::Owner;
use crate::config::Config;

/// The disk of the data directory, and the disk of the log. Both are the same unless `--wal-dir` is set.
pub(super) struct Disks {
    pub data: Arc<dyn Disk>,
    pub wal: Arc<dyn Disk>,
    _lock: Arc<DirLock>,
    log_lock: Option<LogLock>,
}

impl Disks {
    /// Locks the directory of the log, and creates it if it is missing. Call this just before the boot: a start that
    /// ends earlier must leave no directory that stands in the way of a restore or an import.
    pub(super) fn lock_log(&mut self, config: &Config) -> Result<(), String> {
        if self.log_lock.is_none() {
            self.log_lock = Some(LogLock::to_write(&config.wal_path()).map_err(|error| error.to_string())?);
        }
        Ok(())
    }

    pub(super) fn files(&self, config: &Config) -> Result<Files, String> {
        let wal_dir = match &config.wal_dir {
            Some(dir) => dir.file_name().ok_or("--wal-dir names no directory")?.to_string_lossy().into_owned(),
            None => boot::WAL_DIR.to_owned(),
        };
        Ok(Files { disk: self.data.clone(), wal_disk: self.wal.clone(), wal_dir })
    }
}

pub(super) fn open(config: &Config, owner: &Owner, names: &Arc<Names>) -> Result<Disks, String> {
    let open =
        |path: &Path| RealDisk::new(path).map_err(|e| format!("cannot use the data directory {}: {e}", path.display()));
    let disk = open(&config.data_dir)?;
    // The lock below creates the directory of the member, which would stand in the way of the import.
    if config.data_dir.join(boot::RESTORING_DIR).exists() {
        return Err(boot::Error::Restoring.to_string());
    }
    if config.data_dir.join(boot::PREPARED_DIR).exists() && !config.member_dir().exists() {
        return Err(boot::Error::Prepared.to_string());
    }
    let lock = Arc::new(DirLock::acquire(&config.member_dir()).map_err(|e| e.to_string())?);
    let shared = |disk: RealDisk| -> Arc<dyn Disk> {
        let disk = disk.listing_in(names.clone());
        match owner {
            Owner::Process => Arc::new(disk),
            // No exit ends the threads of this member, and the store writes to its file when it is closed.
            Owner::Program(link) => Arc::new(disk.holding(Arc::new((lock.clone(), link.files.clone())))),
        }
    };
    let disk = shared(disk);
    warn_if_open_to_others(&config.data_dir);
    if let Some(target) = disk.link_target(boot::STORE_PATH) {
        warn!(
            path = boot::STORE_PATH,
            target,
            "the store's file is a symbolic link: it cannot be defragmented, and a snapshot from the leader would \
             replace the link; link or mount its directory instead"
        );
    }
    let wal_disk = match &config.wal_dir {
        Some(dir) => {
            warn_if_open_to_others(dir);
            shared(open(parent_of(dir))?)
        }
        None => disk.clone(),
    };
    Ok(Disks { data: disk, wal: wal_disk, _lock: lock, log_lock: None })
}

/// The parent of `dir`. If `dir` is a bare name, its parent is the working directory, for which `Path::parent`
/// returns "".
fn parent_of(dir: &Path) -> &Path {
    match dir.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => Path::new("/"),
    }
}

/// The line is that of etcd, except that a directory that only the owner can use causes none, even if its mode is not
/// exactly 0700.
fn warn_if_open_to_others(dir: &Path) {
    // A missing directory is created later, for its owner only.
    let Some(found) = dir.metadata().ok().filter(Metadata::is_dir) else { return };
    let mode = found.permissions().mode();
    if mode & 0o077 != 0 {
        let error = format!(
            "directory {:?} exist, but the permission is \"d{}\". The recommended permission is \"-rwx------\" to \
             prevent possible unprivileged access to the data",
            dir.display().to_string(),
            letters(mode)
        );
        warn!(error, "check file permission");
    }
}

/// Permissions as `ls` shows them.
fn letters(mode: u32) -> String {
    (0..9).rev().zip("rwxrwxrwx".chars()).map(|(bit, letter)| if mode >> bit & 1 == 1 { letter } else { '-' }).collect()
}
