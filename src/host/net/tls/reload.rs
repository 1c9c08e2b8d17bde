//! A value that is made from files, and made again when they change.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::material::LoadedCertificate;

/// Files that could not be read count as changed after this time. The reason can be outside of the files, such as too
/// many open files. And the metric of failures shows that the problem persists.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// TLS settings whose files can be read again while connections use them.
pub trait Reload: Send + Sync {
    /// Reads the files again, for all handshakes from now on. If a file is broken, everything stays as it was.
    fn reload(&self) -> Result<(), String>;
    /// Whether the files should be read again: one has changed since the last attempt, or that attempt failed some time
    /// ago. This only looks at the dates of the files.
    fn files_have_changed(&self) -> bool;
    /// The certificates in use, for metrics of their expiry.
    fn certificates(&self) -> Vec<LoadedCertificate>;
    /// Problems with the settings and files in use that are not errors.
    fn warnings(&self) -> Vec<String>;
}

/// Tells whether a new handshake could end differently from an earlier one, as far as that depends on this side.
pub trait HasEpoch {
    fn epoch(&self) -> Epoch;
}

/// Changes when the files are read again, and when one of their certificates expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Epoch {
    reloads: u64,
    expired: usize,
}

pub(super) struct Reloadable<T> {
    reloads: AtomicU64,
    files: Vec<String>,
    current: watch::Sender<Arc<T>>,
    /// The lock is held while files are read, so that the result of the newest call of `reload` stays.
    last_attempt: Mutex<Attempt>,
}

/// An attempt to read the files.
struct Attempt {
    /// The states of the files immediately before.
    states: Vec<Option<State>>,
    /// `None`: it succeeded.
    failed_at: Option<Instant>,
}

/// Differs after each change of a file. A replaced file has another inode, and a file that was written to has another
/// change time. `None` in place of this: the file cannot be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    device: u64,
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

impl<T> Reloadable<T> {
    /// Makes the value for the first time. `make` reads `files`.
    pub(super) fn new(files: Vec<String>, make: impl FnOnce() -> Result<T, String>) -> Result<Reloadable<T>, String> {
        let last_attempt = Attempt { states: states(&files), failed_at: None };
        let current = watch::Sender::new(Arc::new(make()?));
        Ok(Reloadable { reloads: AtomicU64::new(0), files, current, last_attempt: Mutex::new(last_attempt) })
    }

    pub(super) fn current(&self) -> Arc<T> {
        self.current.borrow().clone()
    }

    pub(super) fn watch(&self) -> watch::Receiver<Arc<T>> {
        self.current.subscribe()
    }

    /// Makes the value again. If this fails, the current value stays.
    pub(super) fn reload(&self, make: impl FnOnce() -> Result<T, String>) -> Result<(), String> {
        let mut attempt = self.last_attempt.lock();
        *attempt = Attempt { states: states(&self.files), failed_at: Some(Instant::now()) };
        let new = make()?;
        self.current.send_replace(Arc::new(new));
        self.reloads.fetch_add(1, Ordering::Release);
        attempt.failed_at = None;
        Ok(())
    }

    pub(super) fn epoch(&self, certificates: impl FnOnce(&T) -> &[LoadedCertificate]) -> Epoch {
        let reloads = self.reloads.load(Ordering::Acquire);
        Epoch { reloads, expired: certificates(&self.current()).iter().filter(|it| it.left_s() < 0).count() }
    }

    /// Whether the files should be read again. A broken file is not reported all the time, but after each change and
    /// every [`RETRY_INTERVAL`].
    pub(super) fn has_changed(&self) -> bool {
        let attempt = self.last_attempt.lock();
        attempt.failed_at.is_some_and(|at| at.elapsed() >= RETRY_INTERVAL) || attempt.states != states(&self.files)
    }
}

fn states(files: &[String]) -> Vec<Option<State>> {
    let state = |path: &String| {
        let file = fs::metadata(path).ok()?;
        let changed = (file.ctime(), file.ctime_nsec());
        Some(State { device: file.dev(), inode: file.ino(), bytes: file.size(), changed })
    };
    files.iter().map(state).collect()
}
