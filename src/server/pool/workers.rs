//! The threads that serve clients. Each has a single-threaded runtime, and a connection stays on the same thread.
//!
//! In a work-stealing runtime, the task of a connection runs right after each finished request, so each response is
//! written with a system call of its own. In a single-threaded runtime, a batch of answers first wakes the tasks of
//! all its requests. The task of the connection runs after them, and writes all their responses with one system
//! call. See `docs/internals/decisions.md`. No task here may block for long: blocking work goes to
//! [`blocking`].

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

use super::blocking;

/// A handle to the threads that serve clients. Clones are cheap, and the threads end when the last clone is
/// dropped.
#[derive(Clone)]
pub struct Workers(Arc<Shared>);

struct Shared {
    handles: Vec<Handle>,
    next: AtomicUsize,
    _alive: watch::Sender<()>,
}

impl Workers {
    pub fn start(count: usize) -> io::Result<Workers> {
        let (alive, gone) = watch::channel(());
        let mut handles = Vec::with_capacity(count);
        for number in 1..=count.max(1) {
            let runtime = Builder::new_current_thread().max_blocking_threads(blocking::MOST).enable_all().build()?;
            handles.push(runtime.handle().clone());
            let mut gone = gone.clone();
            std::thread::Builder::new().name(format!("serve-{number}")).spawn(move || {
                // `changed` returns when the sender, `_alive`, is dropped, and not before, because nothing is ever
                // sent.
                let _ = runtime.block_on(gone.changed());
                runtime.shutdown_background();
            })?;
        }
        Ok(Workers(Arc::new(Shared { handles, next: AtomicUsize::new(0), _alive: alive })))
    }

    /// Runs a task on one of the threads, round robin.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let turn = self.0.next.fetch_add(1, Ordering::Relaxed);
        self.0.handles[turn % self.0.handles.len()].spawn(task);
    }

    /// The runtime of each thread.
    pub(crate) fn handles(&self) -> &[Handle] {
        &self.0.handles
    }
}

/// Workers without threads: their tasks run on the caller's runtime, and follow its clock.
pub fn on_current_runtime() -> Workers {
    let handles = vec![Handle::current()];
    Workers(Arc::new(Shared { handles, next: AtomicUsize::new(0), _alive: watch::Sender::new(()) }))
}
