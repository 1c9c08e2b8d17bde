//! The threads that serve clients. Each has a single-threaded runtime, and a connection stays on the same thread.
//!
//! In a work-stealing runtime, the task of a connection runs right after each finished request, so each response is
//! written with a system call of its own. In a single-threaded runtime, a batch of answers first wakes the tasks of
//! all its requests. The task of the connection runs after them, and writes all their responses with one system
//! call. See `docs/internals/decisions.md`. No task here may block for long: blocking work goes to
//! [`blocking`].
//!
//! A member has a runtime for each core, but starts a runtime's thread only when the load requires it: see [`Spread`].

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;

use super::blocking::{Pool, SPARE_THREADS};
use super::spread::{Load, Spread};
use super::{beat, heap};

/// A handle to the threads that serve clients. Clones are cheap, and the threads end when the last clone is
/// dropped.
#[derive(Clone)]
pub struct Workers(Arc<Shared>);

struct Shared {
    handles: Vec<Handle>,
    /// The number of tasks of [`Workers::spawn`] on each thread.
    tasks: Vec<Arc<AtomicUsize>>,
    placing: Mutex<Placing>,
    pool: Pool,
    alive: watch::Sender<()>,
}

struct Placing {
    /// The runtimes without a thread. The last one starts next.
    unstarted: Vec<Runtime>,
    /// `None`: all threads run, and take tasks in turn.
    spread: Option<Spread>,
    turn: usize,
}

/// Counts a task until it is dropped.
struct Counted(Arc<AtomicUsize>);

impl Workers {
    /// Starts all threads at once. They take tasks in turn.
    pub fn start(count: usize) -> io::Result<Workers> {
        Workers::with(count.max(1), count.max(1), None)
    }

    /// Starts a few threads, and further ones as the load requires.
    pub(crate) fn on_demand(most: usize) -> io::Result<Workers> {
        Workers::with(most.max(1), most.clamp(1, Spread::FEW), Some(Spread::new(Instant::now())))
    }

    fn with(count: usize, started: usize, spread: Option<Spread>) -> io::Result<Workers> {
        let mut pool = Pool::for_cores(count);
        // The last runtime starts first, and has the threads of the pool.
        let threads = |number| if number == count { pool.threads() } else { SPARE_THREADS };
        let build = |number| {
            let mut builder = Builder::new_current_thread();
            builder.max_blocking_threads(threads(number)).on_thread_park(heap::follow_releases).enable_all().build()
        };
        let unstarted = (1..=count).map(build).collect::<io::Result<Vec<_>>>()?;
        pool.runtime = unstarted.last().map(|runtime| runtime.handle().clone());
        let handles = unstarted.iter().rev().map(|runtime| runtime.handle().clone()).collect();
        let workers = Workers::of(handles, Placing { unstarted, spread, turn: 0 }, pool);
        (0..started).try_for_each(|_| workers.0.start_thread(&mut workers.0.placing.lock()))?;
        Ok(workers)
    }

    fn of(handles: Vec<Handle>, placing: Placing, pool: Pool) -> Workers {
        let tasks = handles.iter().map(|_| Arc::default()).collect();
        Workers(Arc::new(Shared { handles, tasks, placing: Mutex::new(placing), pool, alive: watch::Sender::new(()) }))
    }

    /// Runs a task on one of the threads.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let thread = self.0.choose();
        self.0.tasks[thread].fetch_add(1, Ordering::Relaxed);
        let counted = Counted(self.0.tasks[thread].clone());
        // An async block would keep two copies of the task's future.
        self.0.handles[thread].spawn(futures_util::FutureExt::map(task, move |()| drop(counted)));
    }

    /// Measures the load of the threads until the caller's runtime shuts down.
    pub(crate) async fn keep_measuring(self) {
        loop {
            beat::sleep_about(Duration::from_secs(1)).await;
            let Placing { unstarted, spread: Some(spread), .. } = &mut *self.0.placing.lock() else { return };
            spread.measure(Instant::now(), &self.0.loads(self.0.handles.len() - unstarted.len()));
        }
    }

    /// The runtime of each thread. Tasks that are spawned on one wait until its thread has started.
    pub(crate) fn handles(&self) -> &[Handle] {
        &self.0.handles
    }
}

impl Shared {
    fn choose(&self) -> usize {
        let placing = &mut *self.placing.lock();
        let started = self.handles.len() - placing.unstarted.len();
        let Some(spread) = &mut placing.spread else {
            placing.turn += 1;
            return (placing.turn - 1) % started;
        };
        let choice = spread.choose(Instant::now(), &self.loads(started));
        if !choice.is_full || placing.unstarted.is_empty() {
            return choice.thread;
        }
        match self.start_thread(placing) {
            Ok(()) => started,
            Err(error) => {
                tracing::warn!(%error, "failed to start a further thread for clients; the others take its connections");
                choice.thread
            }
        }
    }

    fn loads(&self, started: usize) -> Vec<Load> {
        let load = |(handle, tasks): (&Handle, &Arc<AtomicUsize>)| Load {
            busy: handle.metrics().worker_total_busy_duration(0),
            connections: tasks.load(Ordering::Relaxed),
        };
        self.handles.iter().zip(&self.tasks).take(started).map(load).collect()
    }

    /// The runtime stays in `placing` if the system refuses the thread.
    fn start_thread(&self, placing: &mut Placing) -> io::Result<()> {
        let number = self.handles.len() - placing.unstarted.len() + 1;
        let (hand_over, handed) = std::sync::mpsc::channel::<Runtime>();
        let mut gone = self.alive.subscribe();
        let pool = self.pool.clone();
        std::thread::Builder::new().name(format!("serve-{number}")).spawn(move || {
            let Ok(runtime) = handed.recv() else { return };
            pool.use_here();
            // `changed` returns when the sender, `alive`, is dropped, and not before, because nothing is ever sent.
            let _ = runtime.block_on(gone.changed());
            runtime.shutdown_background();
        })?;
        placing.unstarted.pop().into_iter().for_each(|runtime| drop(hand_over.send(runtime)));
        Ok(())
    }
}

impl Drop for Placing {
    /// A plain drop of a runtime panics within a task.
    fn drop(&mut self) {
        self.unstarted.drain(..).for_each(Runtime::shutdown_background);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Workers without threads: their tasks run on the caller's runtime, and follow its clock.
pub fn on_current_runtime() -> Workers {
    Workers::of(vec![Handle::current()], Placing { unstarted: Vec::new(), spread: None, turn: 0 }, Pool::for_cores(1))
}
