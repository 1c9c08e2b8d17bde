//! The thread of the apply stage. It also has the timers for commits of the store and for the steps of a compaction.

use std::time::Instant as StdInstant;

use lockstep_core::member::apply::{Reply, Timing};
use lockstep_core::member::driver::{ApplyStage, CommitTimer, Notice, Output, ToApply};
use lockstep_core::mvcc::read::Read;
use lockstep_host::os::queue::Receiver;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::Entry;
use prost::Message;

use super::{Pace, Wires};
use crate::pool::heap;
use crate::telemetry::slow::Outcome;
use crate::telemetry::stages::Stage;
use crate::telemetry::{Telemetry, Who};

pub(super) struct ApplyThread {
    stage: ApplyStage,
    wires: Wires,
    out: Vec<Output>,
    pace: Pace,
    /// The revision of the newest compaction.
    compact_rev: i64,
    /// When the compaction in progress began, to measure its duration. `None` if no compaction is measured.
    compacting_since: Option<StdInstant>,
}

/// Finds entries that take long to apply.
struct Timer<'a> {
    telemetry: &'a Telemetry,
    /// When the current entry began.
    began: StdInstant,
}

impl Timing for Timer<'_> {
    fn begin(&mut self) {
        self.began = StdInstant::now();
    }

    fn applied(&mut self, entry: &Entry, reply: Option<&Reply>) {
        let now = StdInstant::now();
        let took = now - std::mem::replace(&mut self.began, now);
        let telemetry = self.telemetry;
        if telemetry.slow.is_slow_apply(took) {
            telemetry.metrics.slow_apply.inc();
            if telemetry.slow.may_write() {
                let header = InternalRaftRequest::decode(entry.data()).ok().and_then(|request| request.header);
                let who = Who { user: header.as_ref().map_or("", |header| &header.username), ..Who::default() };
                telemetry.slow.applied(took, Stage::Apply, who, "", &Outcome::of(entry, reply));
            }
            self.began = StdInstant::now();
        }
    }
}

impl ApplyThread {
    pub(super) fn new(stage: ApplyStage, wires: Wires, pace: Pace) -> ApplyThread {
        // A compaction is measured only if it begins in this process.
        let compact_rev = stage.applier().view().compact_rev();
        ApplyThread { stage, wires, out: Vec::new(), pace, compact_rev, compacting_since: None }
    }

    pub(super) fn run(mut self, inbox: Receiver<ToApply>, first: Vec<Output>) {
        first.into_iter().for_each(|output| self.wires.deliver(output));
        self.wires.node.end_step_of_apply();
        let mut timer = CommitTimer::new(self.pace.commit.as_millis() as u64);
        let mut compact_at = None;
        let mut waiting = Vec::new();
        while !self.stage.is_stopped() {
            if self.stage.compacts() {
                compact_at.get_or_insert_with(|| StdInstant::now() + self.pace.compact);
            }
            timer.follow(&self.stage, || self.wires.node.now());
            let commit_at = timer.deadline().map(|at| self.wires.node.clock.real(at));
            heap::follow_releases();
            inbox.set_eager(self.stage.awaits_log());
            if inbox.take(&mut waiting, commit_at.into_iter().chain(compact_at).min()).is_err() {
                return;
            }
            let now = StdInstant::now();
            if timer.expires(self.wires.node.clock.at(now)) {
                waiting.push(ToApply::CommitDue);
            }
            if !waiting.is_empty() {
                self.step(waiting.drain(..));
            }
            if compact_at.take_if(|at| now >= *at).is_some() && self.stage.compacts() && !self.stage.is_stopped() {
                self.compact();
            }
        }
    }

    /// Returns whether the step has published a view.
    fn step(&mut self, messages: impl IntoIterator<Item = ToApply>) -> bool {
        let started = StdInstant::now();
        let telemetry = &self.wires.node.telemetry;
        telemetry.stages.apply.begin(started);
        self.stage.step(messages, &mut Timer { telemetry, began: started }, &mut self.out);
        let took = started.elapsed();
        telemetry.stages.apply.end(took);
        telemetry.metrics.operations(self.stage.applier_mut().take_operations());
        let mut has_published = false;
        for output in self.out.drain(..) {
            match &output {
                Output::Clients(Notice::Replies(replies)) => {
                    telemetry.metrics.requests.applied(took, replies);
                    if let Some(passages) = telemetry.passages() {
                        passages.applied(replies, started);
                    }
                }
                Output::Clients(Notice::Installed(_)) => self.compacting_since = None,
                Output::Clients(Notice::Publish { view, .. }) => {
                    has_published = true;
                    if view.compact_rev() > self.compact_rev {
                        self.compact_rev = view.compact_rev();
                        self.compacting_since.get_or_insert(started);
                    }
                }
                _ => {}
            }
            self.wires.deliver(output);
        }
        self.wires.node.end_step_of_apply();
        has_published
    }

    fn compact(&mut self) {
        let started = StdInstant::now();
        // Nothing happens while the history is being hashed.
        if !self.step([ToApply::CompactionDue]) {
            return;
        }
        if self.stage.compacts() {
            self.wires.node.telemetry.metrics.compaction_paused(started.elapsed());
        } else if let Some(since) = self.compacting_since.take() {
            self.wires.node.telemetry.metrics.compacted(since.elapsed());
            let revision = self.compact_rev;
            tracing::info!("compact-revision" = revision, took = ?since.elapsed(), "finished scheduled compaction");
        }
    }
}
