//! Keeps a member running while its disk is full: writes that must succeed are retried until there is space. (etcd
//! stops the member instead.)
//!
//! A write that fails for lack of space has not changed any data that is in use, so it can be repeated. The log
//! thread and the backend thread repeat such writes until there is space. During this time reads continue, and
//! nothing is acknowledged before it is durable. The member logs the reason, and leaves its leadership and its clients
//! to the other members. If those cannot serve, it refuses writes.
//!
//! Other work may fail: the copy that a defragmentation writes, a snapshot from a peer, a log segment that is
//! prepared ahead of need. If the disk is full, such work fails at once and frees the space that it took. A failed
//! fsync is never retried: the data that it should have synced is lost, so the member stops.
//!
//! Whether a write blocks on a full disk depends on the calling thread, not on the file: [`DiskSpace::insist`] sets
//! a thread-local variable, and the real disk passes its writes through [`retried`], which reads that variable. A
//! boot does not wait for space, so that a member that cannot start says why.
//!
//! Before a commit waits, it frees what space it can: it truncates the copy of a running defragmentation, and closes
//! replaced store files that have no readers.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{error, info};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which the error about missing disk space is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

thread_local! {
    static INSISTS: RefCell<Option<Insisting>> = const { RefCell::new(None) };
}

/// What a thread does when one of its writes meets a full disk.
struct Insisting {
    disk_space: Arc<DiskSpace>,
    work: Work,
    free: Box<dyn Fn()>,
}

/// How many threads wait for disk space, and since when.
#[derive(Debug, Default)]
pub struct DiskSpace {
    waiting: AtomicUsize,
    store_waits: AtomicBool,
    since: Mutex<Option<(Instant, String)>>,
}

/// The kinds of work that must succeed, and so wait for disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Log,
    Store,
}

impl DiskSpace {
    /// Runs `todo`. If the disk is full, each write of `todo` blocks until there is space.
    pub fn insist<T>(self: &Arc<DiskSpace>, work: Work, todo: impl FnOnce() -> T) -> T {
        self.insist_freeing(work, || (), todo)
    }

    /// Like [`DiskSpace::insist`]. `free` is called before each repetition of a write that has met a full disk.
    pub fn insist_freeing<T>(
        self: &Arc<DiskSpace>,
        work: Work,
        free: impl Fn() + 'static,
        todo: impl FnOnce() -> T,
    ) -> T {
        if work == Work::Log {
            self.wait_for_store();
        }
        INSISTS.set(Some(Insisting { disk_space: self.clone(), work, free: Box::new(free) }));
        let done = todo();
        INSISTS.set(None);
        done
    }

    /// For how long at least one write has been waiting for space, and the path of the first file that had to wait.
    /// `None` if no write is waiting.
    pub fn lacking(&self) -> Option<(Duration, String)> {
        if !self.is_lacking() {
            return None;
        }
        self.since.lock().as_ref().map(|(since, place)| (since.elapsed(), place.clone()))
    }

    pub fn is_lacking(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Blocks the log while the store waits for space. All entries that the log accepts must later be written to
    /// the store, and would otherwise pile up in memory.
    fn wait_for_store(&self) {
        while self.store_waits.load(Ordering::Relaxed) {
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    fn wait<T>(
        &self,
        work: Work,
        path: &Path,
        mut error: io::Error,
        mut change: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let waiting = Waiting::begin(self, work, path);
        let began = Instant::now();
        let mut logged: Option<Instant> = None;
        loop {
            if logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL) {
                error!(
                    path = %path.display(),
                    error = %error,
                    waited = ?began.elapsed(),
                    "no space left on the disk: reads go on, writes are refused; free space there, and this \
                     member resumes automatically"
                );
                logged = Some(Instant::now());
            }
            std::thread::sleep(RETRY_INTERVAL);
            match change() {
                Err(again) if is_full(&again) => error = again,
                done => {
                    drop(waiting);
                    info!(path = %path.display(), waited = ?began.elapsed(), "there is space on the disk again");
                    return done;
                }
            }
        }
    }
}

impl Insisting {
    /// Repeats a change that has met a full disk, until there is space.
    fn repeat<T>(&self, path: &Path, mut change: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut attempt = || {
            (self.free)();
            change()
        };
        match attempt() {
            Err(error) if is_full(&error) => self.disk_space.wait(self.work, path, error, attempt),
            done => done,
        }
    }
}

/// Makes a change to the file at `path`. If the disk is full, the change is retried until there is space, but only
/// on a thread that is inside [`DiskSpace::insist`]. On other threads it fails.
pub(crate) fn retried<T>(path: &Path, change: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    retried_at(|| path.to_owned(), change)
}

/// Like [`retried`], but asks for the path only if the disk is full.
pub(super) fn retried_at<T>(
    path: impl FnOnce() -> PathBuf,
    mut change: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    match change() {
        Err(error) if is_full(&error) => {
            // The variable is empty meanwhile, so the writes that free space fail instead of waiting for it.
            let Some(insisting) = INSISTS.take() else { return Err(error) };
            let done = insisting.repeat(&path(), change);
            INSISTS.set(Some(insisting));
            done
        }
        done => done,
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

struct Waiting<'a> {
    disk_space: &'a DiskSpace,
    work: Work,
}

impl<'a> Waiting<'a> {
    fn begin(disk_space: &'a DiskSpace, work: Work, path: &Path) -> Waiting<'a> {
        let mut since = disk_space.since.lock();
        since.get_or_insert_with(|| (Instant::now(), path.display().to_string()));
        disk_space.waiting.fetch_add(1, Ordering::Relaxed);
        if work == Work::Store {
            disk_space.store_waits.store(true, Ordering::Relaxed);
        }
        Waiting { disk_space, work }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut since = self.disk_space.since.lock();
        if self.work == Work::Store {
            self.disk_space.store_waits.store(false, Ordering::Relaxed);
        }
        if self.disk_space.waiting.fetch_sub(1, Ordering::Relaxed) == 1 {
            *since = None;
        }
    }
}
