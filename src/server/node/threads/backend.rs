//! The thread of the backend stage. It also has the pauses between the steps of a defragmentation.

use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use lockstep_core::member::driver::{BackendStage, Done, Output, Space, ToBackend, close_old_files};
use lockstep_core::member::repair::DOCTOR;
use lockstep_core::mvcc::Expendable;
use lockstep_host::os::disk_space::{DiskSpace, Work};
use lockstep_host::os::queue::Receiver;

use super::Wires;
use crate::pool::heap;

/// A defragmentation of a store in use pauses between its steps, so that other work can use the disk and the processor.
/// A pause is twice as long as the step before it, but at least `DEFRAGMENT_PAUSE` and at most
/// `DEFRAGMENT_LONGEST_PAUSE`. Without the maximum, a step that a busy disk has slowed down would delay the next step
/// for long.
const DEFRAGMENT_PAUSE: Duration = Duration::from_millis(2);
const DEFRAGMENT_LONGEST_PAUSE: Duration = Duration::from_millis(20);
/// How often the thread looks whether a replaced file still has readers.
const OLD_FILES_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct BackendThread {
    stage: BackendStage,
    wires: Wires,
    out: Vec<Output>,
    defragmenting_since: StdInstant,
    /// When the next defragmentation step is due. Commits in between do not postpone this step.
    defragment_next: StdInstant,
    /// Whether a replaced file had readers at the last look.
    had_old_files: bool,
}

/// A commit waits while the disk is full.
pub struct WaitForSpace<'a>(pub &'a Arc<DiskSpace>);

impl Space for WaitForSpace<'_> {
    fn insist<T>(&self, expendable: Expendable, commit: impl FnOnce() -> T) -> T {
        self.0.insist_freeing(Work::Store, move || expendable.free(), commit)
    }
}

impl BackendThread {
    pub(super) fn new(stage: BackendStage, wires: Wires) -> BackendThread {
        let now = StdInstant::now();
        BackendThread {
            stage,
            wires,
            out: Vec::new(),
            defragmenting_since: now,
            defragment_next: now,
            had_old_files: false,
        }
    }

    pub(super) fn run(mut self, inbox: Receiver<ToBackend>) {
        let node = self.wires.node.clone();
        let mut waiting = Vec::new();
        while inbox.take(&mut waiting, self.wake_at()).is_ok() {
            if waiting.is_empty() && self.stage.backend().is_defragmenting() {
                let began = StdInstant::now();
                let done = self.stage.copy(node.now(), &mut self.out);
                if !self.report(done, began) {
                    return;
                }
            }
            for message in waiting.drain(..) {
                self.announce(&message);
                let began = StdInstant::now();
                let done = self.stage.take(node.now(), message, &WaitForSpace(node.space.disk()), &mut self.out);
                if !self.report(done, began) {
                    return;
                }
            }
        }
    }

    fn wake_at(&mut self) -> Option<StdInstant> {
        let has_old_files = close_old_files(&self.stage);
        if std::mem::replace(&mut self.had_old_files, has_old_files) && !has_old_files {
            // Their caches are free.
            heap::release();
        }
        let looks_again = has_old_files.then(|| StdInstant::now() + OLD_FILES_PAUSE);
        self.stage.backend().is_defragmenting().then_some(self.defragment_next).or(looks_again)
    }

    fn announce(&mut self, message: &ToBackend) {
        let metrics = &self.wires.node.telemetry.metrics;
        match message {
            ToBackend::Commit(batch) => metrics.compacted_rows.inc_by(batch.compacted_rows()),
            ToBackend::Defragment => {
                self.defragmenting_since = StdInstant::now();
                metrics.defragmenting.set(1);
            }
            ToBackend::Install(_) => {
                metrics.defragmenting.set(0);
                metrics.snapshot_applying.set(1);
            }
            ToBackend::Stop => {}
        }
    }

    /// Measures a step, and delivers its outputs. Returns whether the stage goes on.
    fn report(&mut self, done: Done, began: StdInstant) -> bool {
        let metrics = &self.wires.node.telemetry.metrics;
        match &done {
            Done::Committed { damage } => {
                if let Some(damage) = damage {
                    tracing::error!(advice = DOCTOR, "compaction met a damaged page of the store: {damage}");
                }
                metrics.backend_committed(began.elapsed());
                metrics.store_file_bytes.set(self.stage.backend().file_bytes() as i64);
            }
            Done::Copied { pauses: true } => {
                let pause = (2 * began.elapsed()).clamp(DEFRAGMENT_PAUSE, DEFRAGMENT_LONGEST_PAUSE);
                self.defragment_next = StdInstant::now() + pause;
            }
            Done::Defragmented { before_bytes, after_bytes } => {
                let took = self.defragmenting_since.elapsed();
                metrics.defragment_blocking_seconds.observe(began.elapsed().as_secs_f64());
                metrics.defragment_seconds.observe(took.as_secs_f64());
                metrics.store_file_bytes.set(*after_bytes as i64);
                tracing::info!(
                    "current-db-size-bytes-diff" = *after_bytes as i64 - *before_bytes as i64,
                    "current-db-size-bytes" = after_bytes,
                    took = ?took,
                    "finished defragmenting the store's file"
                );
                metrics.defragmenting.set(0);
            }
            Done::Abandoned => metrics.defragmenting.set(0),
            Done::Copied { pauses: false } | Done::Installed | Done::Stopped => {}
        }
        self.out.drain(..).for_each(|output| self.wires.deliver(output));
        if matches!(done, Done::Defragmented { .. } | Done::Installed) {
            heap::release();
        }
        done != Done::Stopped
    }
}
