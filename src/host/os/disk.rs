//! Implements the `Disk` port with `std::fs`, and the locks that keep a second process out of a member's files.
//!
//! Files are created with mode 0600 and folders with 0700; descriptors are closed on exec (std's default). The disk
//! caches nothing, and refuses paths that lead out of its root. When the file system is full, `disk_space` decides
//! whether a write fails or is retried.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use lockstep_core::ports::disk::{Disk, DiskFile, Open};
use parking_lot::Mutex;
use rustix::fs::statvfs;

use super::cached_reads;
use super::disk_space::{retried, retried_at};
use super::names::Names;

const ZERO_BYTES: usize = 1 << 20;
/// A deleted file of this size is closed by a thread of its own.
const SLOW_CLOSE_BYTES: u64 = 256 << 20;

/// A folder of the real file system as a [`Disk`].
#[derive(Clone, Debug)]
pub struct RealDisk {
    root: PathBuf,
    /// Folders whose sync has failed, each with its error. All later syncs of these folders fail, too. Otherwise a
    /// thread could lose the name of its new file unnoticed: several threads create files in one folder, and Linux
    /// reports a write error only once. So after one thread has received the error, the sync of another thread
    /// would succeed.
    unsynced: Arc<Mutex<BTreeMap<PathBuf, String>>>,
    held: Option<Held>,
    names: Arc<Names>,
}

type Held = Arc<dyn std::any::Any + Send + Sync>;

impl RealDisk {
    /// Opens the folder `root`. If it is missing, it is created durably.
    pub fn new(root: impl Into<PathBuf>) -> io::Result<RealDisk> {
        let root = root.into();
        if !root.is_dir() {
            create_dirs(&root)?;
            let mut above = root.parent();
            while let Some(dir) = above {
                let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
                match File::open(dir) {
                    Ok(handle) => handle.sync_all()?,
                    // A process cannot have created a folder that it may not open. So `dir` and the folders above it
                    // existed before, and need no sync.
                    Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
                    Err(error) => return Err(error),
                }
                above = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
            }
        }
        Ok(RealDisk { root, unsynced: Arc::default(), held: None, names: Arc::default() })
    }

    /// Keeps a value, such as a lock, until this disk is dropped and the last of its files is closed.
    pub fn holding(self, held: Held) -> RealDisk {
        RealDisk { held: Some(held), ..self }
    }

    /// Lists its open files in `names`.
    pub fn listing_in(self, names: Arc<Names>) -> RealDisk {
        RealDisk { names, ..self }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Converts a path relative to the disk's root to a path in the file system.
    fn locate(&self, path: &str) -> io::Result<PathBuf> {
        let inside = Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
        if !inside || path.contains('\0') {
            let message = format!("path {path:?} leaves {}", self.root.display());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(self.root.join(path))
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &str, how: Open) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(0o600);
        match how {
            Open::Existing => {}
            Open::CreateNew => _ = options.create_new(true),
            Open::CreateOrExisting => _ = options.create(true).truncate(false),
        }
        let path = self.locate(path)?;
        self.names.check()?;
        let file = Arc::new(retried(&path, || options.open(&path))?);
        self.names.opened(&path, Arc::downgrade(&file));
        Ok(Arc::new(RealFile { file, path, _held: self.held.clone() }))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.locate(path)?.try_exists()
    }

    fn create_dir_all(&self, path: &str) -> io::Result<()> {
        create_dirs(&self.locate(path)?)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.locate(path)?)? {
            let name = entry?.file_name();
            // The conversion changes no name, because this program creates only ASCII names.
            names.push(name.to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.locate(from)?, self.locate(to)?);
        self.names.change(&from, Some(&to), || retried(&to, || fs::rename(&from, &to)))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.locate(path)?;
        self.names.change(&path, None, || fs::remove_file(&path))
    }

    fn link_target(&self, path: &str) -> Option<String> {
        Some(self.locate(path).ok()?.read_link().ok()?.display().to_string())
    }

    fn free_bytes(&self, path: &str) -> Option<u64> {
        free_bytes(&self.locate(path).ok()?).ok()
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        let path = self.locate(path)?;
        let mut unsynced = self.unsynced.lock();
        if let Some(first) = unsynced.get(&path) {
            return Err(io::Error::other(format!("an earlier sync of {} failed: {first}", path.display())));
        }
        let synced = File::open(&path)?.sync_all();
        if let Err(error) = &synced {
            unsynced.insert(path, error.to_string());
        }
        synced
    }
}

#[derive(Debug)]
struct RealFile {
    file: Arc<File>,
    /// The path as it was opened.
    path: PathBuf,
    _held: Option<Held>,
}

impl Drop for RealFile {
    /// Closing a deleted file frees its blocks, which can take a second for each GB. Commits must not wait for that.
    fn drop(&mut self) {
        if self.file.metadata().is_ok_and(|file| file.nlink() == 0 && file.len() >= SLOW_CLOSE_BYTES) {
            let file = self.file.clone();
            let close_last = move || {
                while Arc::strong_count(&file) > 1 {
                    std::thread::sleep(std::time::Duration::from_millis(1));
                }
            };
            let _ = std::thread::Builder::new().name("close".into()).spawn(close_last);
        }
    }
}

impl RealFile {
    fn retried<T>(&self, change: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        retried_at(|| self.present_path(), change)
    }

    /// The path for messages. The store and the segments of the log are renamed while they are open.
    fn present_path(&self) -> PathBuf {
        fs::read_link(format!("/proc/self/fd/{}", self.file.as_raw_fd())).unwrap_or_else(|_| self.path.clone())
    }
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        cached_reads::read_exact_at(&self.file, out, offset)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.retried(|| self.file.write_all_at(data, offset))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.retried(|| self.file.set_len(len))
    }

    /// Reserves the blocks first, so that a full disk is noticed at once and the file is contiguous. Then writes
    /// zeros to them: the first write to a block that is only reserved changes metadata, which would slow down a
    /// later fdatasync.
    fn allocate(&self, len: u64) -> io::Result<()> {
        let old = self.len()?;
        if len <= old {
            return Ok(());
        }
        self.retried(|| {
            let grown = reserve(&self.file, old, len - old).and_then(|()| write_zeros(&self.file, old, len));
            if grown.is_err() {
                // The error in `grown` is the one to report, so an error of this clean-up is ignored.
                let _ = self.file.set_len(old);
            }
            grown
        })
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        let old = self.len()?;
        if len <= old { Ok(()) } else { self.retried(|| reserve(&self.file, old, len - old)) }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Linux reports a failed write-back once to each open file. `SYNC_FILE_RANGE_WAIT_BEFORE` "will detect any I/O
    /// errors or ENOSPC conditions and will return those to the caller, after clearing" them (`fs/sync.c`). The
    /// next fdatasync then succeeds, although the pages are lost. So the caller must treat an error of `write_back`
    /// like a failed sync.
    fn write_back(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        {
            let how = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE;
            // SAFETY: the descriptor belongs to `self.file`, which is open; the call touches no memory.
            if unsafe { libc::sync_file_range(self.file.as_raw_fd(), 0, 0, how) } != 0 {
                let error = io::Error::last_os_error();
                // These errors mean that the kernel lacks this call, or does not support it for this file. Then the
                // call has not waited for any data, and there is no write error to report.
                let is_missing = matches!(
                    error.raw_os_error(),
                    Some(libc::ENOSYS | libc::EOPNOTSUPP | libc::EINVAL | libc::ESPIPE | libc::EPERM)
                );
                return if is_missing { Ok(()) } else { Err(error) };
            }
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn uncache(&self) {
        // The call is only advice, so its result does not matter.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }

    /// Blocks that are only reserved count as a hole until they are cached. No read or write uses the file's position.
    #[cfg(target_os = "linux")]
    fn unwritten_from(&self) -> Option<u64> {
        use rustix::fs::{SeekFrom, seek};
        let hole = seek(&self.file, SeekFrom::Hole(0)).ok()?;
        (seek(&self.file, SeekFrom::Data(hole)) == Err(rustix::io::Errno::NXIO)).then_some(hole)
    }
}

/// A locked file. Closing it would not unlock it while a child of this process is between its fork and its exec.
#[derive(Debug)]
struct Locked(File);

impl Drop for Locked {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// A lock that keeps other processes out of a data directory until it is dropped.
///
/// etcd locks `member/snap/db` and each WAL file. Here, a single lock file is locked before the store or the log is
/// opened. The log has a [`LogLock`] too, because it can be reached without its data directory.
#[derive(Debug)]
pub struct DirLock {
    _file: Locked,
}

impl DirLock {
    pub const FILE: &str = "lock";

    /// Locks `dir` by locking the file `lock` in it. Fails at once if another process holds the lock.
    pub fn acquire(dir: &Path) -> io::Result<DirLock> {
        let path = dir.join(DirLock::FILE);
        let named = |error: io::Error| {
            let message = format!(
                "cannot lock the data directory by {}: {error}; check its owner and permissions",
                path.display()
            );
            io::Error::new(error.kind(), message)
        };
        create_dirs(dir).map_err(named)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut file = options.open(&path).map_err(named)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let holder = fs::read_to_string(&path).unwrap_or_default();
                let message = format!(
                    "{} is in use by another process (pid {}); stop that one first, or give this one its own \
                     --data-dir",
                    dir.display(),
                    holder.trim()
                );
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
            }
            Err(TryLockError::Error(error)) => return Err(named(error)),
        }
        file.set_len(0).map_err(named)?;
        writeln!(file, "{}", std::process::id()).map_err(named)?;
        Ok(DirLock { _file: Locked(file) })
    }
}

/// A lock on the directory of a write-ahead log. Two members with their own data directories can have the same
/// `--wal-dir` by mistake. The lock is on the directory itself, so the log has no file beside its segments.
#[derive(Debug)]
pub struct LogLock {
    _dir: Locked,
    /// The directory, if it was created for this lock.
    created: Option<PathBuf>,
}

impl LogLock {
    /// Keeps all other processes out. Creates the directory if it is missing.
    pub fn to_write(dir: &Path) -> io::Result<LogLock> {
        let created = (!dir.exists()).then(|| dir.to_owned());
        let made = create_dirs(dir).map_err(TryLockError::Error);
        let locked = made.and_then(|()| LogLock::open(dir, File::try_lock));
        let advice = "stop that one first, or give this one its own --wal-dir";
        Ok(LogLock { _dir: locked.map_err(|error| LogLock::explain(dir, error, advice))?, created })
    }

    /// Keeps a server out.
    pub fn to_read(dir: &Path) -> io::Result<LogLock> {
        let locked = LogLock::open(dir, File::try_lock_shared);
        let advice = "stop that one first, or check --wal-dir";
        Ok(LogLock { _dir: locked.map_err(|error| LogLock::explain(dir, error, advice))?, created: None })
    }

    fn open(dir: &Path, lock: fn(&File) -> Result<(), TryLockError>) -> Result<Locked, TryLockError> {
        let file = File::open(dir).map_err(TryLockError::Error)?;
        lock(&file).map(|()| Locked(file))
    }

    fn explain(dir: &Path, error: TryLockError, advice: &str) -> io::Error {
        let dir = dir.display();
        match error {
            TryLockError::WouldBlock => io::Error::new(
                io::ErrorKind::ResourceBusy,
                format!("the write-ahead log in {dir} is in use by another process; {advice}"),
            ),
            TryLockError::Error(error) => io::Error::new(
                error.kind(),
                format!("cannot lock the write-ahead log in {dir}: {error}; check its owner and permissions"),
            ),
        }
    }
}

impl Drop for LogLock {
    /// A refused boot leaves no empty directory behind. A directory with a log in it stays.
    fn drop(&mut self) {
        if let Some(dir) = &self.created {
            let _ = fs::remove_dir(dir);
        }
    }
}

fn create_dirs(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Free bytes that an unprivileged process can use for new files on the file system of `path`. It is `u64::MAX` if the
/// file system reports no size, as ramfs and some FUSE mounts do.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let stats = statvfs(path)?;
    if stats.f_blocks == 0 && stats.f_bavail == 0 {
        return Ok(u64::MAX);
    }
    // A file system without a table of inodes reports none at all.
    let lacks_inodes = stats.f_files > 0 && stats.f_favail == 0;
    Ok(if lacks_inodes { 0 } else { stats.f_bavail.saturating_mul(stats.f_frsize) })
}

#[cfg(not(target_os = "linux"))]
fn reserve(_: &File, _: u64, _: u64) -> io::Result<()> {
    Ok(())
}

#[cfg(target_os = "linux")]
fn reserve(file: &File, offset: u64, len: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::{Errno, retry_on_intr};
    if i64::try_from(offset.max(len)).is_err() {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    match retry_on_intr(|| fallocate(file, FallocateFlags::KEEP_SIZE, offset, len)) {
        // The file system does not support `fallocate`, so nothing is reserved. `allocate` still gets its blocks when
        // it writes the zeros, but that is slower.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        reserved => Ok(reserved?),
    }
}

fn write_zeros(file: &File, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; ZERO_BYTES.min((to - from) as usize)];
    let mut offset = from;
    while offset < to {
        let count = (zeros.len() as u64).min(to - offset);
        file.write_all_at(&zeros[..count as usize], offset)?;
        offset += count;
    }
    Ok(())
}
