//! Reads objects on a pool of threads, ahead of the caller.
//!
//! The size of an object is not known in advance. To bound the memory, an object that turns out to be large is dropped,
//! and read again when it is among the next few.

use std::collections::VecDeque;
use std::iter::Enumerate;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use lockstep_core::ports::bucket::{Error, Object};

use super::{Archive, MOST_OBJECT_BYTES};

/// How many objects are read at the same time, if they are large and if they are small.
const LARGE_AHEAD: usize = 6;
const SMALL_AHEAD: usize = 64;
const SMALL_BYTES: usize = 1 << 20;

pub(super) struct Ahead {
    archive: Archive,
    names: Enumerate<std::vec::IntoIter<String>>,
    /// The threads get the objects in rotation.
    threads: Vec<Option<SyncSender<Job>>>,
    reading: VecDeque<Reading>,
    width: usize,
}

struct Job {
    name: String,
    /// Gets a message when the object may be large.
    permit: Receiver<()>,
    result: SyncSender<Result<(Object, usize), Error>>,
}

/// The caller's side of a [`Job`].
struct Reading {
    permit: SyncSender<()>,
    result: Receiver<Result<(Object, usize), Error>>,
}

impl Ahead {
    pub(super) fn new(archive: Archive, names: Vec<String>) -> Ahead {
        let (names, threads) = (names.into_iter().enumerate(), vec![None; SMALL_AHEAD]);
        Ahead { archive, names, threads, reading: VecDeque::new(), width: LARGE_AHEAD }
    }

    fn begin(&mut self, number: usize, name: String) {
        let ((grant, permit), (result, outcome)) = (sync_channel(1), sync_channel(1));
        if self.reading.len() < LARGE_AHEAD {
            let _ = grant.try_send(());
        }
        self.reading.push_back(Reading { permit: grant, result: outcome });
        let thread = self.threads[number % SMALL_AHEAD].get_or_insert_with(|| {
            let ((jobs, inbox), archive) = (sync_channel::<Job>(1), self.archive.clone());
            let work = move || inbox.into_iter().for_each(|job| job.run(&archive));
            // Without its thread a job is dropped, which `next` reports.
            let _ = std::thread::Builder::new().name("archive".into()).spawn(work);
            jobs
        });
        let _ = thread.send(Job { name, permit, result });
    }
}

impl Iterator for Ahead {
    type Item = Result<Object, Error>;

    fn next(&mut self) -> Option<Result<Object, Error>> {
        if let Some(near) = self.reading.get(LARGE_AHEAD - 1) {
            let _ = near.permit.try_send(());
        }
        while self.reading.len() < self.width
            && let Some((number, name)) = self.names.next()
        {
            self.begin(number, name);
        }
        let no_thread = |_| Err(Error::Failed("a thread that reads the archive did not start, or has panicked".into()));
        let object = self.reading.pop_front()?.result.recv().unwrap_or_else(no_thread);
        let is_small = object.as_ref().is_ok_and(|(_, bytes)| *bytes < SMALL_BYTES);
        self.width = if is_small { SMALL_AHEAD } else { LARGE_AHEAD };
        Some(object.map(|(object, _)| object))
    }
}

impl Job {
    fn run(self, archive: &Archive) {
        let object = match self.permit.try_recv() {
            Ok(()) => archive.get_within(&self.name, MOST_OBJECT_BYTES),
            Err(_) => match archive.get_within(&self.name, SMALL_BYTES as u64) {
                Err(Error::Damaged { .. }) if self.permit.recv().is_ok() => {
                    archive.get_within(&self.name, MOST_OBJECT_BYTES)
                }
                object => object,
            },
        };
        let _ = self.result.send(object);
    }
}
