//! The backend thread: commits batches to the store's file, defragments this file, and installs received snapshots.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant as StdInstant};

use lockstep_core::member::apply;
use lockstep_core::mvcc::read::Error as StoreError;
use lockstep_core::mvcc::{Backend, Batch, Reopened};
use lockstep_host::os::disk_space::DiskSpace;
use lockstep_host::os::queue::Sender;

use super::{Fatal, ToApply, ToBackend, full_disk};
use crate::node::snapshots::Snapshots;
use crate::telemetry::metrics::METRICS;

/// A defragmentation pauses between its steps, so that other work can use the disk and the processor. A pause is
/// twice as long as the step before it, but at least `DEFRAGMENT_PAUSE` and at most `DEFRAGMENT_LONGEST_PAUSE`.
/// Without the maximum, a step that a busy disk has slowed down would delay the next step for long.
///
/// If there was no commit for as long as `IDLE`, there is no pause, and the steps are large.
const DEFRAGMENT_PAUSE: Duration = Duration::from_millis(2);
const DEFRAGMENT_LONGEST_PAUSE: Duration = Duration::from_millis(20);
const IDLE: Duration = Duration::from_secs(1);

pub(super) struct BackendThread {
    pub(super) backend: Backend,
    pub(super) disk_space: Arc<DiskSpace>,
    pub(super) apply: Sender<ToApply>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) fatal: Fatal,
    pub(super) defragmenting_since: StdInstant,
    /// When the next defragmentation step is due. Commits in between do not postpone this step.
    pub(super) defragment_next: StdInstant,
    pub(super) last_commit: StdInstant,
}

impl BackendThread {
    pub(super) fn run(mut self, inbox: Receiver<ToBackend>) {
        loop {
            let work = match self.backend.is_defragmenting() {
                true => inbox.recv_timeout(self.defragment_next.saturating_duration_since(StdInstant::now())),
                false => inbox.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            let done = match work {
                Ok(ToBackend::Commit(batch)) => self.commit(&batch),
                Ok(ToBackend::Defragment) => {
                    self.defragmenting_since = StdInstant::now();
                    METRICS.defragmenting.set(1);
                    self.backend.defragment_begin().or_else(|error| self.defragmented(Err(error)))
                }
                Ok(ToBackend::Install(index)) => {
                    METRICS.defragmenting.set(0);
                    METRICS.snapshot_applying.set(1);
                    match self.snapshots.install(index) {
                        Ok((store, backend)) => {
                            let former = std::mem::replace(&mut self.backend, backend);
                            self.backend.succeed(former);
                            self.apply.send(ToApply::Installed(Box::new(store)));
                            Ok(())
                        }
                        Err(reason) => return (self.fatal)(reason),
                    }
                }
                Err(RecvTimeoutError::Timeout) => {
                    let began = StdInstant::now();
                    let stepped = if self.last_commit.elapsed() > IDLE {
                        self.backend.defragment_stride()
                    } else {
                        let started = StdInstant::now();
                        let stepped = self.backend.defragment_step();
                        let pause = (2 * started.elapsed()).clamp(DEFRAGMENT_PAUSE, DEFRAGMENT_LONGEST_PAUSE);
                        self.defragment_next = StdInstant::now() + pause;
                        stepped
                    };
                    match stepped {
                        Ok(None) => Ok(()),
                        Ok(Some(reopened)) => {
                            METRICS.defragment_blocking_seconds.observe(began.elapsed().as_secs_f64());
                            self.defragmented(Ok(reopened))
                        }
                        Err(error) => self.defragmented(Err(error)),
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if let Err(error) = done {
                (self.fatal)(format!(
                    "committing the store: {error}; acknowledged data is in the log of a majority: free disk space \
                     or repair the disk, then start the member again"
                ));
                return;
            }
        }
    }

    fn commit(&mut self, batch: &Batch) -> Result<(), StoreError> {
        let started = StdInstant::now();
        let committed = full_disk::commit(&mut self.backend, batch, &self.disk_space)?;
        if let Some(damage) = self.backend.take_damage() {
            tracing::error!("compaction met a damaged page of the store: {damage}");
        }
        self.last_commit = StdInstant::now();
        METRICS.backend_committed(started.elapsed());
        METRICS.store_file_bytes.set(self.backend.file_bytes() as i64);
        self.apply.send(ToApply::Input(apply::Input::Committed(committed)));
        Ok(())
    }

    /// Reports to the apply thread that a defragmentation has ended. If it has failed, the old file stays in use.
    /// Returns an error only if the backend can no longer commit.
    fn defragmented(&mut self, done: Result<Reopened, StoreError>) -> Result<(), StoreError> {
        if self.backend.has_failed() {
            return done.map(drop);
        }
        if let Ok(Reopened { before_bytes, after_bytes, .. }) = &done {
            let took = self.defragmenting_since.elapsed();
            METRICS.defragment_seconds.observe(took.as_secs_f64());
            METRICS.store_file_bytes.set(*after_bytes as i64);
            tracing::info!(
                "current-db-size-bytes-diff" = *after_bytes as i64 - *before_bytes as i64,
                "current-db-size-bytes" = after_bytes,
                took = ?took,
                "finished defragmenting the store's file"
            );
        }
        METRICS.defragmenting.set(0);
        let done = done.map_err(|error| error.to_string());
        self.apply.send(ToApply::Input(apply::Input::Defragmented(done)));
        Ok(())
    }
}
