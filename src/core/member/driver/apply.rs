//! The apply stage: steps the [`Applier`], and addresses its effects. It also parks inputs while a snapshot is being
//! installed, and lets a compaction begin only after the history has been hashed, and go on only as fast as
//! the store commits.

use std::sync::Arc;

use super::{Job, Notice, Output, Snapshots, ToApply, ToBackend, ToConsensus};
use crate::member::apply::{Applier, Effect, Input, Timing};
use crate::member::jobs::corruption::is_comparable;
use crate::member::jobs::hashes::CompactionHashes;
use crate::member::raft::Input as Report;
use crate::member::repair::Diagnosis;
use crate::mvcc::read::Error as StoreError;
use crate::mvcc::{BadReads, HashKv, Pass, Store, View};
use crate::tunable::Tunable;

/// Entries of this size are committed without waiting for the interval, which operators can make long. It is well below
/// the backlog at which consensus holds entries back.
const BATCH_BYTES: Tunable = Tunable::new(16 << 20, 4 << 10);
/// What an entry costs in memory beside its data.
const ENTRY_BYTES: usize = 128;

pub struct ApplyStage {
    applier: Applier,
    snapshots: Arc<Snapshots>,
    diagnosis: Diagnosis,
    /// At the beginning of this step.
    bad_reads: BadReads,
    /// The inputs that wait until a received snapshot is installed, and are then applied to the new store. `None` if
    /// no snapshot is being installed.
    parked: Option<Vec<Input>>,
    /// The applier has asked for the next step of a compaction.
    compacts: bool,
    /// The pass of the last [`HashJob`], and whether that job has ended.
    hashing: Option<(Pass, bool)>,
    /// The size of the entries since the last commit began.
    batch_bytes: usize,
    /// The backend has a batch, and has not reported its commit yet.
    is_committing: bool,
    is_stopping: bool,
    is_stopped: bool,
}

/// Hashes the history that a compaction is about to shorten. As in etcd, `HashKV` at the revision of a recent
/// compaction returns this hash, so it stays the same over the compaction.
pub struct HashJob {
    pub pass: Pass,
    view: Arc<View>,
}

impl HashJob {
    /// Adds the hash to `hashes`. The caller must answer with [`ToApply::Hashed`], even after an error.
    pub fn run(self, hashes: &CompactionHashes) -> Result<HashKv, StoreError> {
        let hash = self.view.hash_before(&self.pass)?;
        hashes.keep(hash, is_comparable(&self.view, hash));
        Ok(hash)
    }
}

impl ApplyStage {
    pub(super) fn start(
        mut applier: Applier,
        snapshots: Arc<Snapshots>,
        diagnosis: Diagnosis,
        out: &mut Vec<Output>,
    ) -> ApplyStage {
        let (bad_reads, effects) = (BadReads::so_far(), applier.start());
        let mut stage = ApplyStage {
            applier,
            snapshots,
            diagnosis,
            bad_reads,
            parked: None,
            compacts: false,
            hashing: None,
            batch_bytes: 0,
            is_committing: false,
            is_stopping: false,
            is_stopped: false,
        };
        stage.address(effects, out);
        stage
    }

    pub fn applier(&self) -> &Applier {
        &self.applier
    }

    /// For the applier's settings and counters.
    pub fn applier_mut(&mut self) -> &mut Applier {
        &mut self.applier
    }

    /// Whether the caller must send [`ToApply::CompactionDue`] after a pause.
    pub fn compacts(&self) -> bool {
        self.compacts && self.parked.is_none() && !self.is_stopping
    }

    /// How long after the first change of the open batch the caller must send [`ToApply::CommitDue`]: `interval_ms`, or
    /// `None` if there is nothing to commit.
    pub fn commit_wait_ms(&self, interval_ms: u64) -> Option<u64> {
        self.applier.store().has_pending().then_some(interval_ms)
    }

    /// Whether a sealed batch waits for the log. The caller must then not delay an [`Output::ApplyLater`].
    pub fn awaits_log(&self) -> bool {
        self.applier.store().is_committing() && !self.is_committing
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Processes these messages, with as few steps of the applier as possible: each step publishes one view.
    pub fn step(
        &mut self,
        messages: impl IntoIterator<Item = ToApply>,
        timing: &mut impl Timing,
        out: &mut Vec<Output>,
    ) {
        self.bad_reads = BadReads::so_far();
        let mut inputs = Vec::new();
        for message in messages {
            match message {
                ToApply::Input(input) => self.sort(input, &mut inputs),
                ToApply::CommitDue => self.sort(Input::Commit, &mut inputs),
                ToApply::Hashed(pass) => {
                    self.hashing = self.hashing.map(|(begun, has_ended)| (begun, has_ended || begun == pass));
                }
                ToApply::CompactionDue => {
                    // These inputs may contain another compaction.
                    self.apply(std::mem::take(&mut inputs), timing, out);
                    if self.compacts() && self.is_hashed(out) && self.makes_room_for_deletes(timing, out) {
                        self.compacts = false;
                        inputs.push(Input::CompactStep);
                    }
                }
                ToApply::Install(index) => {
                    self.apply(std::mem::take(&mut inputs), timing, out);
                    self.parked = Some(Vec::new());
                    out.push(Output::Backend(ToBackend::Install(index)));
                }
                ToApply::Installed(store) => {
                    self.apply(std::mem::take(&mut inputs), timing, out);
                    inputs = self.parked.take().unwrap_or_default();
                    if let Err(error) = self.replace(*store, out) {
                        self.is_stopped = true;
                        let reason = format!("installing a received snapshot: {error}");
                        return out.push(self.diagnosis.store_fatal(self.bad_reads, reason));
                    }
                }
                ToApply::Stop if self.is_stopping => return self.stop(inputs, timing, out),
                ToApply::Stop => self.is_stopping = true,
            }
        }
        self.apply(inputs, timing, out);
        if self.is_stopping && !self.is_committing && !self.is_stopped {
            self.stop(Vec::new(), timing, out);
        }
    }

    /// What this last commit does not cover is recovered from the log at the next start.
    fn stop(&mut self, mut inputs: Vec<Input>, timing: &mut impl Timing, out: &mut Vec<Output>) {
        self.sort(Input::Commit, &mut inputs);
        self.apply(inputs, timing, out);
        self.is_stopped = true;
        out.push(Output::Backend(ToBackend::Stop));
    }

    /// Adds an input to `inputs`, or parks it while a snapshot is being installed. Commits and reports about the old
    /// store's file are dropped then: they could seal another batch of the old store, which the backend would write
    /// into the new one.
    fn sort(&mut self, input: Input, inputs: &mut Vec<Input>) {
        self.is_committing &= !matches!(input, Input::Committed(_));
        match (&mut self.parked, &input) {
            (None, _) => inputs.push(input),
            (Some(_), Input::Commit) => {}
            (Some(_), Input::Committed(_) | Input::Defragmented(_)) => {
                sometimes!("report of the old store came during an installation");
                if mutation!(OldStoreReported) {
                    inputs.push(input);
                }
            }
            (Some(parked), _) => parked.push(input),
        }
    }

    fn apply(&mut self, mut inputs: Vec<Input>, timing: &mut impl Timing, out: &mut Vec<Output>) {
        if inputs.is_empty() {
            return;
        }
        for input in &inputs {
            if let Input::Entries(entries) = input {
                self.batch_bytes += entries.iter().map(|entry| entry.data().len() + ENTRY_BYTES).sum::<usize>();
            }
        }
        if self.batch_bytes >= BATCH_BYTES.get() {
            self.sort(Input::Commit, &mut inputs);
        }
        let effects = self.applier.step_timed(inputs, timing);
        self.address(effects, out);
    }

    fn replace(&mut self, store: Store, out: &mut Vec<Output>) -> Result<(), StoreError> {
        let effects = self.applier.replace(store)?;
        out.push(Output::Clients(Notice::Installed(self.applier.applied())));
        self.address(effects, out);
        Ok(())
    }

    /// Commits the open batch if it has enough deletions. Returns `false` while that waits for the commit before. So a
    /// compaction follows the disk: by a timer alone, each commit would have more pages to write than the last.
    fn makes_room_for_deletes(&mut self, timing: &mut impl Timing, out: &mut Vec<Output>) -> bool {
        if self.applier.has_enough_deletes() && !self.applier.store().is_committing() {
            self.apply(vec![Input::Commit], timing, out);
        }
        sometimes!(self.applier.has_enough_deletes(), "compaction waited for the disk");
        !self.applier.has_enough_deletes()
    }

    /// Whether the next step of a compaction may run. Begins to hash the history if that step would begin a pass.
    fn is_hashed(&mut self, out: &mut Vec<Output>) -> bool {
        // Without the former compaction revision, the hash would be another one than that of the other members.
        let Some(pass) = self.applier.pass_to_begin().filter(|pass| pass.former.is_some()) else { return true };
        match self.hashing {
            Some((begun, has_ended)) if begun == pass => has_ended,
            _ => {
                sometimes!("history hashed before its compaction");
                self.hashing = Some((pass, false));
                out.push(Output::Job(Job::Hash(HashJob { pass, view: self.applier.view() })));
                false
            }
        }
    }

    fn address(&mut self, effects: Vec<Effect>, out: &mut Vec<Output>) {
        let to_consensus = |input: Report| Output::Consensus(input.into());
        let changes_members = effects.iter().any(|effect| matches!(effect, Effect::ConfChange(_)));
        let mut replies = Vec::new();
        for effect in effects {
            let output = match effect {
                Effect::Reply(reply) => {
                    replies.push(reply);
                    continue;
                }
                Effect::Compacting => {
                    self.compacts = true;
                    self.is_hashed(out);
                    continue;
                }
                // Only a change of members can wait in consensus until the one before it is applied. Otherwise, a
                // wake-up would only delay the answers.
                Effect::Applied { index, .. } if changes_members => to_consensus(Report::Applied(index)),
                Effect::Applied { index, .. } => Output::ConsensusLater(Report::Applied(index).into()),
                Effect::ConfChange(change) => to_consensus(Report::ConfChange(change)),
                Effect::Removed(ids) => to_consensus(Report::Removed(ids)),
                Effect::ObsoleteLog(index) => to_consensus(Report::ObsoleteLog(index)),
                Effect::StoreDurable(index) => to_consensus(Report::StoreDurable(index)),
                Effect::Snapshot { view, meta } => {
                    self.snapshots.keep(Some(view));
                    to_consensus(Report::Snapshot(meta))
                }
                Effect::Commit(batch) => {
                    (self.batch_bytes, self.is_committing) = (0, true);
                    out.push(Output::ConsensusLater(ToConsensus::StoreCommits));
                    Output::Backend(ToBackend::Commit(batch))
                }
                Effect::Defragment => Output::Backend(ToBackend::Defragment),
                Effect::Leases(changes) => Output::Clients(Notice::Leases(changes)),
                Effect::Publish { view, changes } => Output::Clients(Notice::Publish { view, changes }),
                Effect::Membership(membership) => Output::Clients(Notice::Membership(membership)),
                Effect::Alarms(alarms) => Output::Clients(Notice::Alarms(alarms)),
                Effect::Auth(auth) => Output::Clients(Notice::Auth(auth)),
                Effect::LoggedOut(user) => Output::Clients(Notice::LoggedOut(user)),
                Effect::LoggedIn { user, prefix, index } => Output::Clients(Notice::LoggedIn { user, prefix, index }),
                Effect::Sweeping => Output::Apply(ToApply::Input(Input::SweepStep)),
                Effect::Tenants(tenants) => Output::Clients(Notice::Tenants(tenants)),
                Effect::NoSpace => Output::Clients(Notice::NoSpace),
                Effect::V2(news) => Output::Clients(Notice::V2(news)),
                Effect::Stop(reason) => self.diagnosis.store_fatal(self.bad_reads, reason),
            };
            out.push(output);
        }
        if !replies.is_empty() {
            out.push(Output::Clients(Notice::Replies(replies)));
        }
    }
}
