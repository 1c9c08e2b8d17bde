//! Opens a Lockstep data directory read-only. Even a torn tail of the log, which a boot would cut off, stays as it
//! is.
//!
//! To open the store and the log, this module runs the same code as a boot, with all its checks. That code may
//! write repairs to the disk. So it gets the disk `Untouched`, which discards all writes.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lockstep_core::member::boot;
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::repair::with_doctor;
use lockstep_core::mvcc::{self, Backend, Store};
use lockstep_core::ports::disk::{Disk, DiskFile, Open};
use lockstep_core::wal::{self, Recovered, Wal};
use lockstep_host::os::disk::{LogLock, RealDisk};
use lockstep_proto::raftpb::Entry;

use super::directory::MEMBER;
use super::file::reason;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Store(#[from] mvcc::OpenError),
    #[error(transparent)]
    Log(#[from] wal::Error),
    #[error(transparent)]
    Boot(#[from] boot::Error),
    #[error(transparent)]
    Read(#[from] mvcc::read::Error),
}

impl Error {
    /// The text for the operator. If it is about damage, it ends by naming `doctor`.
    pub(crate) fn advised(&self) -> String {
        match self {
            Error::Refused(_)
            | Error::Store(mvcc::OpenError::Bbolt { .. } | mvcc::OpenError::Newer { .. })
            | Error::Boot(boot::Error::Restoring | boot::Error::Prepared) => self.to_string(),
            _ => with_doctor(self),
        }
    }
}

/// The data directory of a stopped member. The member cannot be started while this value exists.
#[derive(Debug)]
pub struct Stopped {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) wal_disk: Arc<dyn Disk>,
    pub(crate) wal_dir: String,
    lock: Option<File>,
    _log_lock: Option<LogLock>,
}

impl Stopped {
    pub fn open(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Stopped, Error> {
        let refused = |text: String| Err(Error::Refused(text));
        let shown = data_dir.display();
        if data_dir.join(boot::RESTORING_DIR).exists() {
            return Err(boot::Error::Restoring.into());
        }
        let member = data_dir.join(MEMBER);
        if let Err(error) = fs::metadata(&member)
            && error.kind() == io::ErrorKind::PermissionDenied
        {
            return refused(format!("open {}: {}", member.display(), reason(&error)));
        }
        if !member.is_dir() && data_dir.join(boot::PREPARED_DIR).is_dir() {
            return Err(boot::Error::Prepared.into());
        }
        if !member.is_dir() {
            return refused(format!("{shown} is not a data directory: {} does not exist", member.display()));
        }
        let lock = lock(data_dir)?;
        let disk: Arc<dyn Disk> = Arc::new(Untouched { real: real(data_dir)?, root: data_dir.to_owned() });
        let log_path = wal_dir.map_or_else(|| data_dir.join(boot::WAL_DIR), Path::to_owned);
        let (wal_disk, wal_dir) = match wal_dir {
            None => (disk.clone(), boot::WAL_DIR.to_owned()),
            Some(dir) => {
                let wal_disk: Arc<dyn Disk> = Arc::new(Untouched { real: real(dir)?, root: dir.to_owned() });
                (wal_disk, String::new())
            }
        };
        let log_lock = log_path.is_dir().then(|| LogLock::to_read(&log_path)).transpose();
        let _log_lock = log_lock.map_err(|error| Error::Refused(error.to_string()))?;
        Ok(Stopped { disk, wal_disk, wal_dir, lock, _log_lock })
    }

    /// The markers beside store and log.
    pub(crate) fn files(&self) -> Files {
        Files { disk: self.disk.clone(), wal_disk: self.wal_disk.clone(), wal_dir: self.wal_dir.clone() }
    }

    /// Opens the store and verifies the checksum of every page.
    pub fn store(&self) -> Result<Looked, Error> {
        if !self.disk.exists(boot::STORE_PATH).unwrap_or(false) {
            return Err(self.without_store());
        }
        let mut looked = open_store(&self.disk, boot::STORE_PATH)?;
        looked.files = Some(self.files());
        Ok(looked)
    }

    /// The error for a missing store. It says whether the log is enough to rebuild the store.
    fn without_store(&self) -> Error {
        let path = boot::STORE_PATH;
        if !Wal::exists(&*self.wal_disk, &self.wal_dir).unwrap_or(false) {
            return Error::Refused(format!(
                "there is neither a store {path} nor a log: no member has run here, or it used another --wal-dir"
            ));
        }
        match self.log() {
            Ok((_, log)) if log.first_index > 1 => {
                boot::Error::LogTooLate { before: log.first_index - 1, applied: 0 }.into()
            }
            Ok(_) => Error::Refused(format!(
                "the store {path} is missing, but the log is complete from its first entry: start the member to \
                 rebuild the store from the log"
            )),
            Err(error) => error,
        }
    }

    /// Opens the log and verifies every record. Entries are not kept in memory.
    pub fn log(&self) -> Result<(Wal, Recovered), Error> {
        self.log_from(u64::MAX)
    }

    /// Like [`Stopped::log`], but keeps the entries from an index on in memory.
    pub(crate) fn log_from(&self, index: u64) -> Result<(Wal, Recovered), Error> {
        let options = wal::Options { sync: false, ..wal::Options::default() };
        Ok(Wal::open(self.wal_disk.clone(), &self.wal_dir, options, index)?)
    }

    /// Checks, as a boot does, that the log continues where the store ends.
    pub fn check(&self, store: &Store, log: &Recovered) -> Result<(), Error> {
        boot::check_log_continues(log.first_index, log.last_index, log.snapshot, store.consistent_index())?;
        Ok(())
    }
}

/// Opens the store of a stopped member. Also returns the entries of its log that the store lacks.
pub fn open_member(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(Looked, Vec<Entry>), Error> {
    let mut stopped = Stopped::open(data_dir, wal_dir)?;
    let mut looked = stopped.store()?;
    let (_, log) = stopped.log_from(looked.store.consistent_index() + 1)?;
    stopped.check(&looked.store, &log)?;
    looked._lock = stopped.lock.take();
    Ok((looked, log.entries))
}

/// The member whose data directory this is. Its server may be running.
pub(crate) fn member_of(data_dir: &Path, wal_dir: Option<&Path>) -> Result<wal::Metadata, Error> {
    let (root, dir) = wal_dir.map_or((data_dir, boot::WAL_DIR), |dir| (dir, ""));
    Ok(Wal::owner(&Untouched { real: real(root)?, root: root.to_owned() }, dir)?)
}

/// A store that is open read-only.
#[derive(Debug)]
pub struct Looked {
    pub store: Store,
    backend: Backend,
    /// The lock that keeps a server from starting in the store's data directory. `None` if a [`Stopped`] holds this
    /// lock, or if there is no lock file.
    _lock: Option<File>,
    /// `None` for a copy of the store alone.
    pub(super) files: Option<Files>,
}

impl Drop for Looked {
    fn drop(&mut self) {
        self.backend.poison();
    }
}

/// Whether the file begins with the magic number of a Lockstep store.
pub(crate) fn is_store(path: &Path) -> bool {
    let mut start = [0; 16];
    File::open(path).and_then(|file| file.read_exact_at(&mut start, 0)).is_ok() && mvcc::is_store(&start)
}

/// Opens the store in the file `path`. The file may be a copy, or the store of a stopped member. In the second case
/// the member cannot be started while the returned value exists.
pub fn open_file(path: &Path) -> Result<Looked, Error> {
    if let Some(data_dir) = data_dir_of(path) {
        let mut stopped = Stopped::open(&data_dir, None)?;
        let mut looked = stopped.store()?;
        looked._lock = stopped.lock.take();
        return Ok(looked);
    }
    let above = path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let disk: Arc<dyn Disk> = Arc::new(Untouched { real: real(above)?, root: above.to_owned() });
    open_store(&disk, &name)
}

fn open_store(disk: &Arc<dyn Disk>, path: &str) -> Result<Looked, Error> {
    let (store, backend) = Store::open(disk.clone(), path, mvcc::Options::default())?;
    Ok(Looked { store, backend, _lock: None, files: None })
}

/// The data directory that contains `store`. `None` if the path of `store` does not end with `member/snap/db`,
/// which is the store's path in every data directory.
pub(super) fn data_dir_of(store: &Path) -> Option<PathBuf> {
    let store = store.canonicalize().ok()?;
    let data_dir = store.ancestors().nth(Path::new(boot::STORE_PATH).iter().count())?;
    store.ends_with(boot::STORE_PATH).then(|| data_dir.to_owned())
}

/// Whether a running server uses `path`, which is a data directory or a database file.
pub(crate) fn is_in_use(path: &Path) -> bool {
    let data_dir = if path.is_dir() { Some(path.to_owned()) } else { data_dir_of(path) };
    let locked = data_dir.map_or(path.to_owned(), |dir| dir.join(MEMBER).join("lock"));
    File::open(locked).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Locks the data directory, so that no server can start there. Fails if a server is running there. Returns `None`
/// if the directory has no lock file: then it is a copy that no server has used.
fn lock(data_dir: &Path) -> Result<Option<File>, Error> {
    let path = data_dir.join(MEMBER).join("lock");
    // NFS grants an exclusive lock only on a file that is open for writing. Who may not write there cannot change the
    // data either, so a shared lock is enough: it keeps a server out.
    let writable = File::options().read(true).write(true).open(&path);
    let is_writable = writable.is_ok();
    let file = match writable.or_else(|_| File::open(&path)) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Error::Refused(format!("open {}: {}", path.display(), reason(&error)))),
    };
    match if is_writable { file.try_lock() } else { file.try_lock_shared() } {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => {
            let holder = fs::read_to_string(&path).unwrap_or_default();
            Err(Error::Refused(format!(
                "{} is in use by a running server (pid {}): stop it first, or query it with --endpoints",
                data_dir.display(),
                holder.trim()
            )))
        }
        Err(TryLockError::Error(error)) => {
            Err(Error::Refused(format!("locking {}: {}", path.display(), reason(&error))))
        }
    }
}

fn real(dir: &Path) -> Result<RealDisk, Error> {
    if !dir.is_dir() {
        return Err(Error::Refused(format!("directory {} does not exist", dir.display())));
    }
    RealDisk::new(dir).map_err(|error| Error::Refused(format!("open {}: {}", dir.display(), reason(&error))))
}

/// A disk that reads the real files, and discards every write.
#[derive(Debug)]
struct Untouched {
    real: RealDisk,
    root: PathBuf,
}

impl Disk for Untouched {
    fn open(&self, path: &str, how: Open) -> io::Result<Arc<dyn DiskFile>> {
        if how == Open::CreateNew {
            return Err(io::Error::other("a directory that is open read-only cannot get new files"));
        }
        Ok(Arc::new(UntouchedFile { file: File::open(self.root.join(path))? }))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.real.exists(path)
    }

    fn create_dir_all(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.real.list(path)
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
struct UntouchedFile {
    file: File,
}

impl DiskFile for UntouchedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(out, offset)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn reserve(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}
