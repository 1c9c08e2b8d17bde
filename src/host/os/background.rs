//! Work beside a busy server on the same machine: a low priority, and a disk that is written in small steps.
//!
//! An fsync waits for data that other processes write to the same disk, and for the blocks of deleted files that the
//! file system gives back to the disk. So the server's log would be delayed if its neighbour wrote or deleted much at
//! once. [`Background`] does little, waits until that is on the disk, and then rests for twice as long.
//!
//! It also keeps its files out of the page cache, where they would displace the server's own.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use lockstep_core::ports::disk::{Disk, DiskFile, Open};
use parking_lot::Mutex;

/// A step of work ends after this many written bytes.
const STEP_BYTES: usize = 64 << 10;
/// A file is deleted in parts of this size. A disk can need a millisecond to take back two MiB.
const DELETED_BYTES: u64 = 1 << 20;
/// A rest takes this many times as long as the work before it.
const REST: u32 = 2;
/// The longest rest, in case the process was suspended while it worked.
const REST_MAX: Duration = Duration::from_secs(1);
/// The lowest priority for a processor.
const NICENESS: i32 = 19;

/// Gives this thread, and all threads that it starts from now on, the lowest priority for processor and disk. Without
/// the permission or the support of the system, nothing changes.
pub fn lower_priority() {
    let _ = rustix::process::setpriority_process(None, NICENESS);
    #[cfg(target_os = "linux")]
    {
        const PROCESS: libc::c_int = 1;
        // The lowest level of the class "best effort". In the class "idle", an fsync of another process could have to
        // wait for writes that never get their turn.
        const LOWEST: libc::c_int = (2 << 13) | 7;
        // SAFETY: the call takes plain numbers.
        unsafe { libc::syscall(libc::SYS_ioprio_set, PROCESS, 0, LOWEST) };
    }
}

/// A disk that leaves two thirds of the time to others.
#[derive(Debug)]
pub struct Background {
    disk: Arc<dyn Disk>,
    pace: Arc<Mutex<Pace>>,
}

#[derive(Debug)]
struct Pace {
    /// The bytes that were written since the last rest.
    bytes: usize,
    rested: Instant,
}

impl Background {
    pub fn new(disk: Arc<dyn Disk>) -> Background {
        Background { disk, pace: Arc::new(Mutex::new(Pace { bytes: 0, rested: Instant::now() })) }
    }
}

impl Pace {
    /// Ends a step of work.
    fn rest(&mut self) {
        thread::sleep((self.rested.elapsed() * REST).min(REST_MAX));
        *self = Pace { bytes: 0, rested: Instant::now() };
    }
}

impl Disk for Background {
    fn open(&self, path: &str, how: Open) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(BackgroundFile { file: self.disk.open(path, how)?, pace: self.pace.clone() }))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn create_dir_all(&self, path: &str) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let file = self.disk.open(path, Open::Existing)?;
        let mut left = file.len()?;
        while left > DELETED_BYTES {
            left -= DELETED_BYTES;
            let mut pace = self.pace.lock();
            pace.rested = Instant::now();
            file.set_len(left)?;
            file.sync_data()?;
            pace.rest();
        }
        self.disk.remove(path)
    }

    fn link_target(&self, path: &str) -> Option<String> {
        self.disk.link_target(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
}

#[derive(Debug)]
struct BackgroundFile {
    file: Arc<dyn DiskFile>,
    pace: Arc<Mutex<Pace>>,
}

impl BackgroundFile {
    /// Writes all dirty data to the disk. A sync then has only metadata left to write.
    fn write_out(&self) -> io::Result<()> {
        // The second call waits for what the first one has started to write.
        self.file.write_back()?;
        self.file.write_back()?;
        self.file.uncache();
        Ok(())
    }
}

impl DiskFile for BackgroundFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, out)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, data)?;
        let mut pace = self.pace.lock();
        pace.bytes += data.len();
        if pace.bytes >= STEP_BYTES {
            self.write_out()?;
            pace.rest();
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        self.file.reserve(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.write_out()?;
        self.file.sync_data()
    }

    fn write_back(&self) -> io::Result<()> {
        self.file.write_back()
    }

    fn uncache(&self) {
        self.file.uncache();
    }
}
