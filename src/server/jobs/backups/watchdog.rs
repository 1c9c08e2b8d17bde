//! The threads that use the backup directory, and the verdict that it hangs.
//!
//! A call to a file system cannot be cancelled: on a lost NFS server, it keeps its thread until the server is back. So
//! these calls never run on a pool that other work needs. Each job has a thread of its own, and the number of jobs is
//! limited.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

pub(super) struct Watchdog {
    /// The directory hangs if a job makes no progress for this long.
    pub limit: Duration,
    state: Mutex<State>,
}

struct State {
    /// When each running job has started, oldest first.
    jobs: Vec<Instant>,
    progressed: Instant,
}

/// A running job. It ends when this value is dropped, also by a panic.
struct Job {
    watchdog: Arc<Watchdog>,
    started: Instant,
    _permit: OwnedSemaphorePermit,
}

impl Watchdog {
    pub(super) fn new(limit: Duration) -> Watchdog {
        Watchdog { limit, state: Mutex::new(State { jobs: Vec::new(), progressed: Instant::now() }) }
    }

    /// Runs `work` on a new thread, which holds the permit until the work has ended.
    pub(super) fn spawn<T: Send + 'static>(
        self: &Arc<Watchdog>,
        permit: OwnedSemaphorePermit,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<oneshot::Receiver<T>> {
        let job = {
            let (mut state, started) = (self.state.lock(), Instant::now());
            state.jobs.push(started);
            Job { watchdog: self.clone(), started, _permit: permit }
        };
        let (done, result) = oneshot::channel();
        std::thread::Builder::new().name("backups".to_owned()).spawn(move || {
            let result = work();
            drop(job);
            let _ = done.send(result);
        })?;
        Ok(result)
    }

    /// A long job calls this after each of its steps.
    pub(super) fn progress(&self) {
        self.state.lock().progressed = Instant::now();
    }

    pub(super) fn hangs(&self) -> bool {
        let state = self.state.lock();
        state.jobs.first().is_some_and(|started| state.progressed.max(*started).elapsed() >= self.limit)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let jobs = &mut self.watchdog.state.lock().jobs;
        if let Some(at) = jobs.iter().position(|started| *started == self.started) {
            jobs.remove(at);
        }
    }
}
