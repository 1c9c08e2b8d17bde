//! A bounded pool of threads for blocking work. If such work ran on a thread that serves clients, it would delay all
//! clients of this thread.
//!
//! Each thread that serves clients has a pool of its own, which limits the memory and the cores that jobs use. The
//! reads of clients take turns by caller and cost. Long ones have threads of their own, so a short one never waits for
//! their end. Dropping a [`BlockingJob`] cancels the job if it has not begun.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use lockstep_core::member::fair::Flow;
use tokio::task::{JoinError, JoinHandle};

use super::turns::Turns;

/// The maximum number of jobs that one pool runs at the same time. Reads leave a thread for other work.
pub(crate) const MOST: usize = (SHORT_READS + LONG_READS) as usize + 1;
const SHORT_READS: u64 = 3;
/// There is a pool for each core.
const LONG_READS: u64 = 1;
/// A read of a higher cost is long.
const SHORT_COST: u64 = 8 << 20;

thread_local! {
    /// The turns at this thread's own pool. The thread belongs to one member, and ends with it.
    static READS: [Turns; 2] = [SHORT_READS, LONG_READS].map(Turns::new);
}

/// Who waits for a read, and what it costs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub flow: Flow,
    pub cost: u64,
}

/// A handle to a job that runs or waits in the queue. Awaiting the handle returns the result of the job. Dropping
/// the handle cancels the job if it has not begun.
#[derive(Debug)]
pub(crate) struct BlockingJob<T>(JoinHandle<T>);

pub(crate) fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingJob<T> {
    BlockingJob(tokio::task::spawn_blocking(work))
}

pub(crate) fn run_in_turn<T: Send + 'static>(
    share: Share,
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingJob<T> {
    let turns = READS.with(|reads| reads[usize::from(share.cost > SHORT_COST)].clone());
    // The job itself holds its turn, because it cannot be stopped when its client leaves.
    let start = |turn| {
        run_blocking(move || {
            let _turn = turn;
            work()
        })
    };
    match turns.try_take(1) {
        Some(turn) => start(turn),
        None => BlockingJob(tokio::spawn(async move {
            let result = start(turns.take(share.flow, share.cost, 1).await).await;
            result.unwrap_or_else(|error| std::panic::resume_unwind(Box::new(error.to_string())))
        })),
    }
}

impl<T> Future for BlockingJob<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx)
    }
}

impl<T> Drop for BlockingJob<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
