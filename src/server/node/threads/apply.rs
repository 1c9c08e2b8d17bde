//! The apply thread: applies committed entries, publishes views of the store, and runs compactions in steps.

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Instant as StdInstant;

use lockstep_core::member::apply::{self, Applier, Reply, Timing};
use lockstep_core::member::raft::Input;
use lockstep_core::mvcc::Store;
use lockstep_core::mvcc::read::Read;
use lockstep_host::os::queue::Receiver;
use lockstep_proto::raftpb::Entry;

use super::hashing::Hashing;
use super::{Fatal, Mailbox, Pace, ToApply, ToBackend};
use crate::node::Node;
use crate::node::snapshots::Snapshots;
use crate::telemetry::metrics::METRICS;
use crate::telemetry::slow::{self, Outcome};
use crate::telemetry::stages::{self, Stage};
use crate::telemetry::traces::passage;

pub(super) struct ApplyThread {
    pub(super) applier: Applier,
    pub(super) consensus: Mailbox,
    pub(super) backend: Sender<ToBackend>,
    pub(super) node: Arc<Node>,
    pub(super) snapshots: Arc<Snapshots>,
    /// The inputs that wait until a received snapshot is installed, and are then applied to the new store. `None` if
    /// no snapshot is being installed.
    pub(super) parked: Option<Vec<apply::Input>>,
    pub(super) pace: Pace,
    pub(super) fatal: Fatal,
    pub(super) compact_at: Option<StdInstant>,
    /// The revision of the newest compaction.
    pub(super) compact_rev: i64,
    /// When the compaction in progress began, to measure its duration. `None` if no compaction is measured.
    pub(super) compacting_since: Option<StdInstant>,
    pub(super) hashing: Hashing,
}

/// Finds entries that take long to apply.
struct Timer {
    /// When the current entry began.
    began: StdInstant,
}

impl Timing for Timer {
    fn begin(&mut self) {
        self.began = StdInstant::now();
    }

    fn applied(&mut self, entry: &Entry, reply: Option<&Reply>) {
        let now = StdInstant::now();
        let took = now - std::mem::replace(&mut self.began, now);
        if slow::is_slow_apply(took) {
            METRICS.slow_apply.inc();
            if slow::may_write() {
                slow::applied(took, Stage::Apply, "", &Outcome::of(entry, reply));
            }
            self.began = StdInstant::now();
        }
    }
}

impl ApplyThread {
    pub(super) fn run(mut self, inbox: Receiver<ToApply>, first: Vec<apply::Effect>) {
        for effect in first {
            self.carry_out(effect);
        }
        // The duration of a compaction is measured only if the compaction begins in this process. But if the store
        // was compacted before this start, the loop above has set `compacting_since`, as if that compaction had just
        // begun. If a crash has interrupted that compaction, the next steps finish it, but do not measure it.
        self.compacting_since = None;
        let mut commit_at = StdInstant::now() + self.pace.commit;
        let mut waiting = Vec::new();
        loop {
            let wake_at = self.compact_at.map_or(commit_at, |at| at.min(commit_at));
            if inbox.take(&mut waiting, Some(wake_at)).is_err() {
                return;
            }
            let mut inputs = Vec::with_capacity(waiting.len() + 2);
            let mut stop = false;
            for message in waiting.drain(..) {
                match message {
                    ToApply::Input(input) => self.sort(input, &mut inputs),
                    ToApply::Install(index) => {
                        self.step(std::mem::take(&mut inputs));
                        self.parked = Some(Vec::new());
                        let _ = self.backend.send(ToBackend::Install(index));
                    }
                    ToApply::Installed(store) => {
                        self.step(std::mem::take(&mut inputs));
                        self.installed(*store);
                        inputs = self.parked.take().unwrap_or_default();
                    }
                    ToApply::Stop => stop = true,
                }
            }
            let now = StdInstant::now();
            if now >= commit_at || stop {
                // While a snapshot is being installed, the store is not committed. Otherwise the backend thread
                // would write a batch of the old store into the new one.
                if self.parked.is_none() {
                    inputs.push(apply::Input::Commit);
                }
                commit_at = now + self.pace.commit;
            }
            if !inputs.is_empty() {
                self.step(inputs);
            }
            if self.compact_at.is_some_and(|at| now >= at) && self.parked.is_none() {
                self.compact();
            }
            if stop {
                // The backend thread still commits the batches that it has received. All later changes are recovered
                // from the write-ahead log at the next start.
                return;
            }
        }
    }

    /// Adds an input to `inputs`, to be applied in the next step. But while a snapshot is being installed, the input
    /// is parked until the new store is in place. Reports about the old store's file are dropped: they could make
    /// the apply machine commit another batch of the old store, which the backend would write into the new one.
    fn sort(&mut self, input: apply::Input, inputs: &mut Vec<apply::Input>) {
        match &mut self.parked {
            Some(_) if matches!(input, apply::Input::Committed(_) | apply::Input::Defragmented(_)) => {}
            Some(parked) => parked.push(input),
            None => inputs.push(input),
        }
    }

    fn installed(&mut self, store: Store) {
        match self.applier.replace(store) {
            Ok(effects) => {
                METRICS.snapshot_applying.set(0);
                self.compacting_since = None;
                tracing::info!("applied-index" = self.applier.applied(), "applied snapshot of the leader");
                effects.into_iter().for_each(|effect| self.carry_out(effect));
                // The effects above have told consensus that this snapshot is applied. Only now may the next
                // snapshot be received.
                self.snapshots.finish_receiving();
            }
            Err(error) => (self.fatal)(format!("installing a received snapshot: {error}")),
        }
    }

    fn step(&mut self, inputs: Vec<apply::Input>) {
        let mut replies = Vec::new();
        let started = StdInstant::now();
        stages::APPLY.begin(started);
        let effects = self.applier.step_timed(inputs, &mut Timer { began: started });
        let took = started.elapsed();
        stages::APPLY.end(took);
        METRICS.operations(self.applier.take_operations());
        let changes_members = effects.iter().any(|effect| matches!(effect, apply::Effect::ConfChange(_)));
        for effect in effects {
            match effect {
                // Replies are collected, and sent in one batch after all other effects.
                apply::Effect::Reply(reply) => replies.push(reply),
                // Only a change of members can wait in consensus until the one before it is applied. Otherwise, a
                // wake-up would only delay the answers.
                apply::Effect::Applied { index, .. } if !changes_members => {
                    self.consensus.consensus_later(Input::Applied(index));
                }
                effect => self.carry_out(effect),
            }
        }
        METRICS.requests.applied(took, &replies);
        passage::applied(&replies, started);
        self.node.replies(replies);
    }

    /// Runs one compaction step. If there may be more to compact after this step, the apply machine requests another
    /// one with `Effect::Compacting`.
    fn compact(&mut self) {
        if !self.is_hashed() {
            self.compact_at = Some(StdInstant::now() + self.pace.compact);
            return;
        }
        self.compact_at = None;
        let started = StdInstant::now();
        self.step(vec![apply::Input::CompactStep]);
        if self.compact_at.is_some() {
            METRICS.compaction_paused(started.elapsed());
        } else if let Some(since) = self.compacting_since.take() {
            METRICS.compacted(since.elapsed());
            let revision = self.compact_rev;
            tracing::info!("compact-revision" = revision, took = ?since.elapsed(), "finished scheduled compaction");
        }
    }

    /// Whether the next compaction step may run. A compaction begins after the history has been hashed.
    fn is_hashed(&mut self) -> bool {
        let Some(pass) = self.applier.pass_to_begin() else { return true };
        self.hashing.is_done(pass, self.applier.view(), &self.node.compaction_hashes)
    }

    fn carry_out(&mut self, effect: apply::Effect) {
        use apply::Effect;
        match effect {
            Effect::Leases(changes) => {
                METRICS.leases_changed(&changes);
                self.node.leases_changed(&changes);
            }
            Effect::Publish { view, changes } => {
                METRICS.applied(&changes);
                if view.compact_rev() > self.compact_rev {
                    self.compact_rev = view.compact_rev();
                    self.compacting_since.get_or_insert_with(StdInstant::now);
                }
                self.node.publish(view, changes);
            }
            Effect::Applied { index, .. } => self.consensus.consensus(Input::Applied(index)),
            Effect::ConfChange(change) => self.consensus.consensus(Input::ConfChange(change)),
            Effect::Removed(ids) => self.consensus.consensus(Input::Removed(ids)),
            Effect::Membership(membership) => self.node.set_membership(membership),
            Effect::ObsoleteLog(index) => self.consensus.consensus(Input::ObsoleteLog(index)),
            Effect::Reply(reply) => self.node.replies([reply]),
            Effect::Commit(batch) => {
                METRICS.compacted_rows.inc_by(batch.compacted_rows());
                let _ = self.backend.send(ToBackend::Commit(batch));
            }
            Effect::Defragment => {
                let _ = self.backend.send(ToBackend::Defragment);
            }
            Effect::Alarms(alarms) => self.node.set_alarms(alarms),
            Effect::Auth(auth) => self.node.set_auth(auth),
            Effect::LoggedOut(Some(user)) => self.node.users.tokens.forget(&user),
            Effect::LoggedOut(None) => self.node.users.tokens.clear(),
            // Without a prefix, the member that the user has logged in at signs a token.
            Effect::LoggedIn { prefix, .. } if prefix.is_empty() => {}
            Effect::LoggedIn { user, prefix, index } => {
                let _ = self.node.users.tokens.assign(&user, &prefix, index, 0);
            }
            Effect::NoSpace => self.node.ask_for_alarm(),
            Effect::V2(news) => self.node.v2_changed(news),
            Effect::StoreDurable(index) => self.consensus.consensus(Input::StoreDurable(index)),
            Effect::Snapshot { view, meta } => {
                self.snapshots.keep(view);
                self.consensus.consensus(Input::Snapshot(meta));
            }
            Effect::Compacting => {
                self.compact_at = Some(StdInstant::now() + self.pace.compact);
                // Begins to hash the history.
                self.is_hashed();
            }
            Effect::Stop(reason) => (self.fatal)(reason),
        }
    }
}
