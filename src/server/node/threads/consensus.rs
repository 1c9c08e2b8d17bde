//! Steps the raft state machine, and sends its effects to the other threads.
//!
//! A step usually takes a few microseconds, so waking a thread for it would cost more than the step. A thread that has
//! requests, messages or a completed fsync therefore does the step itself ([`Steps::try_here`]). The consensus thread
//! does the ticks, and the steps for all other inputs, including those that arrive during another thread's step.
//!
//! Every input passes through one queue, and only the holder of the machine takes inputs from it. So the machine gets
//! its inputs in the order in which they were sent, whichever thread does the step.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use lockstep_core::member::apply;
use lockstep_core::member::raft::{Consensus, Effect, Input};
use lockstep_core::ports::clock::Clock;
use lockstep_core::ports::network::Network;
use lockstep_host::os::queue::{Receiver, Sender};
use parking_lot::Mutex;

use super::{Fatal, RealClock, ToApply, ToConsensus, ToLog};
use crate::node::Node;
use crate::node::snapshots::Snapshots;
use crate::telemetry::metrics::METRICS;
use crate::telemetry::traces::passage;

/// The consensus machine and its inputs, for all threads that do its steps.
pub(super) struct Steps {
    inbox: Receiver<ToConsensus>,
    /// `None` before the member has started, and after it has stopped.
    machine: Mutex<Option<Machine>>,
}

/// The consensus machine, and the receivers of its effects.
pub(super) struct Machine {
    pub(super) consensus: Consensus,
    /// The buffer for the inputs of a step.
    pub(super) waiting: Vec<ToConsensus>,
    pub(super) log: Sender<ToLog>,
    pub(super) apply: Sender<ToApply>,
    pub(super) node: Arc<Node>,
    pub(super) network: Arc<dyn Network>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) clock: RealClock,
    pub(super) fatal: Fatal,
}

impl Steps {
    pub(super) fn new(inbox: Receiver<ToConsensus>) -> Steps {
        Steps { inbox, machine: Mutex::new(None) }
    }

    pub(super) fn start(&self, machine: Machine) {
        *self.machine.lock() = Some(machine);
    }

    /// Drops the machine, which stops the log thread and the apply thread. Later inputs are dropped.
    pub(super) fn stop(&self) {
        let machine = self.machine.lock().take();
        self.inbox.close();
        drop(machine);
    }

    /// Does a step for the queued inputs on the calling thread. If another thread has the machine, leaves the inputs
    /// to the consensus thread.
    pub(super) fn try_here(&self) {
        match self.machine.try_lock() {
            Some(mut machine) => self.step(&mut machine, None),
            None => self.inbox.wake(),
        }
    }

    /// The consensus thread.
    pub(super) fn run(&self, tick: Duration) {
        let mut next_tick = StdInstant::now() + tick;
        while self.inbox.wait(next_tick).is_ok() {
            let mut machine = self.machine.lock();
            let now = StdInstant::now();
            let leads = |machine: &Machine| machine.node.status().leader == machine.node.member_id;
            let has_peers = |machine: &&Machine| machine.node.membership().members().nth(1).is_some();
            if now > next_tick + 2 * tick && machine.as_ref().filter(has_peers).is_some_and(leads) {
                METRICS.heartbeat_send_failures.inc();
            }
            let is_due = now >= next_tick;
            if is_due {
                // If several ticks were missed, for example while the process was suspended, at most two ticks
                // follow each other immediately. The others are skipped.
                next_tick = (next_tick + tick).max(now);
            }
            self.step(&mut machine, is_due.then_some(Input::Tick));
        }
    }

    /// A panic ends the process. Otherwise, it would end only the task of a connection, and the next step would use a
    /// machine in an unknown state.
    fn step(&self, slot: &mut Option<Machine>, tick: Option<Input>) {
        let Some(machine) = slot else { return };
        self.inbox.take_arrived(&mut machine.waiting);
        if catch_unwind(AssertUnwindSafe(|| machine.step(tick))).is_err() {
            (machine.fatal)("consensus panicked; the panic message is on standard error".to_owned());
            self.inbox.close();
            *slot = None;
        }
    }
}

impl Machine {
    fn step(&mut self, tick: Option<Input>) {
        let mut inputs = Vec::new();
        for message in self.waiting.drain(..) {
            match message {
                ToConsensus::Input(input) => inputs.push(input),
                ToConsensus::Inputs(more) if inputs.is_empty() => inputs = more,
                ToConsensus::Inputs(more) => inputs.extend(more),
            }
        }
        inputs.extend(tick);
        // At every tick and after every membership change, the new replication progress of all members is stored in
        // `node`.
        let shows_progress = inputs.iter().any(|input| matches!(input, Input::Tick | Input::ConfChange(_)));
        for effect in self.consensus.step(self.clock.now(), inputs) {
            self.carry_out(effect);
        }
        self.node.set_status(self.consensus.status());
        if shows_progress {
            self.node.set_progress(self.consensus.progress());
        }
    }

    fn carry_out(&self, effect: Effect) {
        match effect {
            Effect::Send(messages) => self.network.send(messages),
            Effect::Persist(persist) => {
                self.log.send(ToLog::Persist(persist));
            }
            Effect::Apply(entries) => {
                passage::committed(&entries);
                self.apply.send(ToApply::Input(apply::Input::Entries(entries)));
            }
            // No client waits for a commit of the store.
            Effect::LogDurable(index) => self.apply.send_later(ToApply::Input(apply::Input::LogDurable(index))),
            Effect::ReadReady { reads, index, led } => self.node.read_ready(reads, index, led),
            Effect::Fetch(fetch) => {
                self.log.send(ToLog::Fetch(fetch));
            }
            Effect::Release { index } => {
                tracing::debug!("compact-index" = index, "compacted Raft logs");
                self.log.send(ToLog::Release(index));
            }
            Effect::TakeSnapshot => {
                self.apply.send(ToApply::Input(apply::Input::Snapshot));
            }
            Effect::DropSnapshot => self.snapshots.drop_kept(),
            Effect::Install { index } => {
                self.apply.send(ToApply::Install(index));
            }
            Effect::SnapshotRefused { index } => self.snapshots.discard(index),
            Effect::Stop(reason) => (self.fatal)(reason),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.apply.send(ToApply::Stop);
    }
}
