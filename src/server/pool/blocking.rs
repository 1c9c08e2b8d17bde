//! The member's bounded pool of threads for blocking work. On a thread that serves clients, such work would delay all
//! clients of this thread.
//!
//! The reads of all clients take turns by caller and cost, which limits the memory and the cores that they use. One
//! connection may take all turns that are free. Long reads have turns of their own, so a short one never waits for
//! their end. Hashes of the store and other work have turns of their own, too, and take no thread from the reads.
//!
//! Dropping a [`Task`] cancels the job if it has not begun.

use std::cell::RefCell;

use lockstep_core::member::fair::Flow;
use tokio::runtime::Handle;

use super::turns::Turns;
use crate::environment::Task;

/// The reads at a time, for each core. Short ones often wait for the disk.
const SHORT_READS: usize = 3;
const LONG_READS: usize = 1;
/// Further cores add no reads, because each takes memory.
const MOST_CORES: usize = 16;
/// So many cores share one hash of the store at a time.
const CORES_PER_HASH: usize = 2;
/// The other jobs of clients at a time.
const OTHER_JOBS: usize = 16;
/// The threads for what a thread that serves clients starts without a turn, such as the lookup of a client's name.
pub(super) const SPARE_THREADS: usize = 4;
/// A read of a higher cost is long.
const SHORT_COST: u64 = 8 << 20;

thread_local! {
    /// The thread belongs to one member, and ends with it. A thread that serves no clients has turns of its own.
    static POOL: RefCell<Pool> = RefCell::new(Pool::for_cores(1));
}

/// The turns and the threads of a member. Clones share them.
#[derive(Clone)]
pub(crate) struct Pool {
    /// For short and for long reads.
    reads: [Turns; 2],
    hashes: Turns,
    others: Turns,
    cores: usize,
    /// The runtime that has the threads. `None` stands for that of a thread that serves no clients.
    pub runtime: Option<Handle>,
}

/// Who waits for a read, and what it costs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub flow: Flow,
    pub cost: u64,
}

impl Pool {
    pub(crate) fn for_cores(cores: usize) -> Pool {
        let cores = cores.min(MOST_CORES);
        let reads = [SHORT_READS, LONG_READS].map(|reads| Turns::new((reads * cores) as u64));
        let hashes = Turns::new(cores.div_ceil(CORES_PER_HASH) as u64);
        Pool { reads, hashes, others: Turns::new(OTHER_JOBS as u64), cores, runtime: None }
    }

    /// A job that has a turn finds one of these. If the system refuses a thread, the job waits for one that exists.
    pub(super) fn threads(&self) -> usize {
        (SHORT_READS + LONG_READS) * self.cores + self.cores.div_ceil(CORES_PER_HASH) + OTHER_JOBS + SPARE_THREADS
    }

    /// The jobs of the calling thread run here from now on.
    pub(crate) fn use_here(self) {
        POOL.set(self);
    }
}

pub(crate) fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Task<T> {
    match POOL.with_borrow(|pool| pool.runtime.as_ref().map(|_| pool.others.clone())) {
        Some(turns) => run_with(turns, Share { flow: Flow::MEMBER, cost: 1 }, work),
        // The member's own jobs must not wait for one that hangs.
        None => Task::spawn_blocking(&Handle::current(), work),
    }
}

pub(crate) fn run_in_turn<T: Send + 'static>(share: Share, work: impl FnOnce() -> T + Send + 'static) -> Task<T> {
    run_with(POOL.with_borrow(|pool| pool.reads[usize::from(share.cost > SHORT_COST)].clone()), share, work)
}

/// Runs work that may read the whole store to hash it. It waits only for other hashes, and only they wait for it.
pub(crate) fn run_hash<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Task<T> {
    run_with(POOL.with_borrow(|pool| pool.hashes.clone()), Share { flow: Flow::MEMBER, cost: 1 }, work)
}

fn run_with<T: Send + 'static>(turns: Turns, share: Share, work: impl FnOnce() -> T + Send + 'static) -> Task<T> {
    let runtime = POOL.with_borrow(|pool| pool.runtime.clone()).unwrap_or_else(Handle::current);
    // The job itself holds its turn, because it cannot be stopped when its client leaves.
    let start = move |turn| {
        Task::spawn_blocking(&runtime, move || {
            let _turn = turn;
            work()
        })
    };
    match turns.try_take(1) {
        Some(turn) => start(turn),
        None => Task::spawn(async move {
            let result = start(turns.take(share.flow, share.cost, 1).await).await;
            result.unwrap_or_else(|error| std::panic::resume_unwind(Box::new(error.to_string())))
        }),
    }
}
