//! A bounded pool of threads for blocking work. If such work ran on a thread that serves clients, it would delay all
//! clients of this thread.
//!
//! Each thread that serves clients has a pool of its own. The pool starts its jobs in the order in which they were
//! submitted, and runs at most [`MOST`] of them at the same time, which limits the memory and the cores that jobs
//! use. Dropping a [`BlockingJob`] cancels the job if it has not begun.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle};

/// The maximum number of jobs that one pool runs at the same time.
pub(crate) const MOST: usize = 4;

/// A handle to a job that runs or waits in the queue. Awaiting the handle returns the result of the job. Dropping
/// the handle cancels the job if it has not begun.
#[derive(Debug)]
pub(crate) struct BlockingJob<T>(JoinHandle<T>);

pub(crate) fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingJob<T> {
    BlockingJob(tokio::task::spawn_blocking(work))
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
