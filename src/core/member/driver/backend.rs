//! The backend stage: commits batches to the store's file, defragments this file, and installs received snapshots.

use std::sync::Arc;

use super::{Output, Snapshots, ToApply, ToBackend};
use crate::member::apply::Input;
use crate::member::repair::Diagnosis;
use crate::mvcc::read::Error;
use crate::mvcc::{Backend, BadReads, Batch, Committed, Expendable, Reopened};
use crate::ports::clock::Instant;

/// After this time without a commit, a defragmentation takes large steps, without pauses.
const IDLE_MS: u64 = 1_000;

pub struct BackendStage {
    backend: Backend,
    snapshots: Arc<Snapshots>,
    diagnosis: Diagnosis,
    /// At the beginning of this step.
    bad_reads: BadReads,
    last_commit: Instant,
    /// The consistent index of the last commit.
    last_index: u64,
    is_stopped: bool,
}

/// What a step has done, for the caller's metrics and log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// `damage` describes a damaged page that a compaction has met.
    Committed {
        damage: Option<String>,
    },
    /// A defragmentation goes on. If `pauses` is set, the store is in use, and the next step should wait a moment.
    Copied {
        pauses: bool,
    },
    Defragmented {
        before_bytes: u64,
        after_bytes: u64,
    },
    /// The defragmentation has failed, and the old file stays in use.
    Abandoned,
    Installed,
    Stopped,
}

/// What a commit does when the disk is full.
pub trait Space {
    /// Runs `commit`. If its writes wait for space, they must first free `expendable`: nothing else can remove the copy
    /// of a defragmentation, or close a replaced file of the store.
    fn insist<T>(&self, expendable: Expendable, commit: impl FnOnce() -> T) -> T;
}

/// A commit does not wait for space, and fails on a full disk.
pub struct NeverFull;

impl Space for NeverFull {
    fn insist<T>(&self, _: Expendable, commit: impl FnOnce() -> T) -> T {
        commit()
    }
}

/// Like [`Backend::commit`], but may wait while the disk is full. Writes to the copy of a defragmentation do not wait:
/// the copy is abandoned instead.
pub fn commit(backend: &mut Backend, batch: &Batch, space: &impl Space) -> Result<Committed, Error> {
    let committed = space.insist(backend.expendable(), || backend.commit_to_store(batch))?;
    backend.follow_commit(batch);
    Ok(committed)
}

/// Closes the files that a defragmentation or a snapshot has replaced, if their readers are done. That frees their
/// space. Returns whether the caller must call this again after a moment.
pub fn close_old_files(stage: &BackendStage) -> bool {
    stage.backend.close_old_files()
}

impl BackendStage {
    pub(super) fn new(backend: Backend, snapshots: Arc<Snapshots>, diagnosis: Diagnosis) -> BackendStage {
        let bad_reads = BadReads::so_far();
        BackendStage {
            backend,
            snapshots,
            diagnosis,
            bad_reads,
            last_commit: Instant(0),
            last_index: 0,
            is_stopped: false,
        }
    }

    pub fn backend(&self) -> &Backend {
        &self.backend
    }

    pub fn take(&mut self, now: Instant, message: ToBackend, space: &impl Space, out: &mut Vec<Output>) -> Done {
        self.bad_reads = BadReads::so_far();
        match message {
            _ if self.is_stopped => Done::Stopped,
            ToBackend::Commit(batch) => {
                sometimes!(self.backend.is_defragmenting(), "commit beside a defragmentation");
                self.last_commit = now;
                // A member that applies entries needs no snapshot, and this commit may need the space.
                if std::mem::replace(&mut self.last_index, batch.consistent_index()) < self.last_index {
                    self.snapshots.drop_partial();
                }
                match commit(&mut self.backend, &batch, space) {
                    Ok(committed) => {
                        out.push(Output::Apply(ToApply::Input(Input::Committed(committed))));
                        Done::Committed { damage: self.backend.take_damage() }
                    }
                    Err(error) => self.fail(&error, out),
                }
            }
            ToBackend::Defragment => match self.backend.defragment_begin() {
                Ok(()) => Done::Copied { pauses: false },
                Err(error) => self.defragmented(Err(error), out),
            },
            ToBackend::Install(index) => match self.snapshots.install(index, &self.backend) {
                Ok((store, backend)) => {
                    let former = std::mem::replace(&mut self.backend, backend);
                    self.backend.succeed(former);
                    // Otherwise the first commit would do this, and readers would wait for its fsync.
                    if let Err(error) = self.backend.keep() {
                        return self.fail(&error, out);
                    }
                    out.push(Output::Apply(ToApply::Installed(Box::new(store))));
                    Done::Installed
                }
                Err(error) => self.fatal(format!("installing the received snapshot of entry {index}: {error}"), out),
            },
            ToBackend::Stop => self.stop(),
        }
    }

    /// Does the next step of a defragmentation. Call this while [`Backend::is_defragmenting`] and no message waits.
    pub fn copy(&mut self, now: Instant, out: &mut Vec<Output>) -> Done {
        self.bad_reads = BadReads::so_far();
        let is_idle = now.saturating_since(self.last_commit) > IDLE_MS;
        sometimes!(is_idle, "idle store defragmented in large steps");
        let stepped = if is_idle { self.backend.defragment_stride() } else { self.backend.defragment_step() };
        match stepped.transpose() {
            None => Done::Copied { pauses: !is_idle },
            Some(result) => self.defragmented(result, out),
        }
    }

    fn defragmented(&mut self, result: Result<Reopened, Error>, out: &mut Vec<Output>) -> Done {
        let done = match &result {
            Ok(Reopened { before_bytes, after_bytes, .. }) => {
                sometimes!("store defragmented");
                Done::Defragmented { before_bytes: *before_bytes, after_bytes: *after_bytes }
            }
            Err(error) if self.backend.has_failed() => return self.fail(error, out),
            Err(_) => Done::Abandoned,
        };
        out.push(Output::Apply(ToApply::Input(Input::Defragmented(result.map_err(|error| error.to_string())))));
        done
    }

    fn fail(&mut self, error: &Error, out: &mut Vec<Output>) -> Done {
        let reason = format!(
            "committing the store: {error}; acknowledged data is in the log of a majority: free disk space or repair \
             the disk, then start the member again"
        );
        self.fatal(reason, out)
    }

    fn fatal(&mut self, reason: String, out: &mut Vec<Output>) -> Done {
        out.push(self.diagnosis.store_fatal(self.bad_reads, reason));
        self.stop()
    }

    fn stop(&mut self) -> Done {
        self.is_stopped = true;
        Done::Stopped
    }
}
