//! Runs many seeds in parallel. Each worker thread takes the next seed as soon as it is free, and the calling
//! thread processes the results.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use super::CommandError;
use super::options::Seeds;

/// What [`each`] passes to its calling thread.
pub(crate) enum Update<T> {
    Done(u64, T),
    /// No result has arrived for a while. The progress bar should be redrawn.
    Idle,
}

/// Calls `work` for every seed on worker threads, and passes the results to `take` on the calling thread, in any
/// order. No new seed starts after the deadline, or once `take` has returned `Break` or an error. Returns the
/// number of results.
pub(crate) fn each<T: Send>(
    seeds: Seeds,
    jobs: usize,
    deadline: Option<Instant>,
    work: impl Fn(u64) -> T + Sync,
    mut take: impl FnMut(Update<T>) -> Result<ControlFlow<()>, CommandError>,
) -> Result<u64, CommandError> {
    let begun = AtomicU64::new(0);
    let enough = AtomicBool::new(false);
    let is_over = || enough.load(Ordering::Relaxed) || deadline.is_some_and(|deadline| Instant::now() >= deadline);
    let jobs = (jobs as u64).min(seeds.count()) as usize;
    let (sender, receiver) = mpsc::channel();
    let mut done = 0;
    let mut outcome = Ok(());
    thread::scope(|scope| {
        for _ in 0..jobs {
            let (sender, begun, is_over, work) = (sender.clone(), &begun, &is_over, &work);
            scope.spawn(move || {
                while !is_over() {
                    let number = begun.fetch_add(1, Ordering::Relaxed);
                    if number >= seeds.count() {
                        break;
                    }
                    let seed = seeds.first + number;
                    if sender.send((seed, work(seed))).is_err() {
                        break;
                    }
                }
            });
        }
        drop(sender);
        loop {
            let update = match receiver.recv_timeout(Duration::from_millis(200)) {
                Ok((seed, found)) => {
                    done += 1;
                    Update::Done(seed, found)
                }
                Err(RecvTimeoutError::Timeout) => Update::Idle,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            match take(update) {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(())) => break,
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            }
        }
        // The workers take no further seed, but each finishes the seed that it is running.
        enough.store(true, Ordering::Relaxed);
    });
    outcome.map(|()| done)
}

/// Like [`each`], but passes on the results in the order of the seeds, so that nothing depends on the number of cores.
pub(crate) fn each_in_order<T: Send>(
    seeds: Seeds,
    jobs: usize,
    deadline: Option<Instant>,
    work: impl Fn(u64) -> T + Sync,
    mut wants_more: impl FnMut(u64, T) -> Result<bool, CommandError>,
) -> Result<u64, CommandError> {
    let mut in_order = InOrder::new(seeds);
    each(seeds, jobs, deadline, work, |update| {
        let Update::Done(seed, result) = update else { return Ok(ControlFlow::Continue(())) };
        for (seed, result) in in_order.put(seed, result) {
            if !wants_more(seed, result)? {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Receives results in any order, and returns them in the order of their seeds.
pub(crate) struct InOrder<T> {
    /// The seed whose result is returned next; `None` after the last possible seed.
    next: Option<u64>,
    early: BTreeMap<u64, T>,
}

impl<T> InOrder<T> {
    pub(super) fn new(seeds: Seeds) -> InOrder<T> {
        InOrder { next: Some(seeds.first), early: BTreeMap::new() }
    }

    /// Adds the result of a seed. Returns all results that are now next in order.
    pub(super) fn put(&mut self, seed: u64, found: T) -> Vec<(u64, T)> {
        self.early.insert(seed, found);
        let mut ready = Vec::new();
        while let Some(next) = self.next
            && let Some(found) = self.early.remove(&next)
        {
            ready.push((next, found));
            self.next = next.checked_add(1);
        }
        ready
    }

    /// The results that were held back because the result of an earlier seed never arrived.
    pub(super) fn rest(self) -> impl Iterator<Item = (u64, T)> {
        self.early.into_iter()
    }
}
