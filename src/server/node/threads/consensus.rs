//! Runs the steps of the consensus stage.
//!
//! A step usually takes a few microseconds, so waking a thread for it would cost more than the step. A thread that has
//! requests, messages or a completed fsync therefore does the step itself ([`Steps::try_here`]). The consensus thread
//! does the ticks, and the steps for all other inputs, including those that arrive during another thread's step.
//!
//! Every input passes through one queue, and only the holder of the machine takes inputs from it. So the machine gets
//! its inputs in the order in which they were sent, whichever thread does the step.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant as StdInstant};

use lockstep_core::member::driver::{ConsensusStage, Output, ToConsensus};
use lockstep_core::member::raft::Input;
use lockstep_host::os::queue::Receiver;
use parking_lot::Mutex;

use super::Wires;
use crate::telemetry::metrics::METRICS;

/// The consensus machine and its inputs, for all threads that do its steps.
pub(super) struct Steps {
    inbox: Receiver<ToConsensus>,
    /// `None` before the member has started, and after it has stopped.
    machine: Mutex<Option<Machine>>,
}

/// The consensus stage, and the buffers for its messages and outputs.
pub(super) struct Machine {
    stage: ConsensusStage,
    waiting: Vec<ToConsensus>,
    out: Vec<Output>,
    wires: Wires,
}

impl Steps {
    pub(super) fn new(inbox: Receiver<ToConsensus>) -> Steps {
        Steps { inbox, machine: Mutex::new(None) }
    }

    pub(super) fn start(&self, machine: Machine) {
        *self.machine.lock() = Some(machine);
    }

    /// Stops consensus, which stops the other stages. Later inputs are dropped.
    pub(super) fn stop(&self) {
        let machine = self.machine.lock().take();
        self.inbox.close();
        if let Some(Machine { stage, mut out, wires, .. }) = machine {
            stage.stop(&mut out);
            out.into_iter().for_each(|output| wires.deliver(output));
        }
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
            let leads = |machine: &Machine| machine.wires.node.status().leader == machine.wires.node.member_id;
            let has_peers = |machine: &&Machine| machine.wires.node.membership().members().nth(1).is_some();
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
            (machine.wires.fatal)("consensus panicked; the panic message is on standard error".to_owned());
            self.inbox.close();
            *slot = None;
        }
    }
}

impl Machine {
    pub(super) fn new(stage: ConsensusStage, wires: Wires) -> Machine {
        Machine { stage, waiting: Vec::new(), out: Vec::new(), wires }
    }

    fn step(&mut self, tick: Option<Input>) {
        let node = &self.wires.node;
        self.waiting.extend(tick.map(ToConsensus::Input));
        // The node learns its standing and the progress of all members at every tick and after every membership change.
        let shows_progress = |message| matches!(message, &ToConsensus::Input(Input::Tick | Input::ConfChange(_)));
        let shows_progress = self.waiting.iter().any(shows_progress);
        self.stage.step(node.now(), self.waiting.drain(..), &mut self.out);
        self.out.drain(..).for_each(|output| self.wires.deliver(output));
        let consensus = self.stage.consensus();
        node.set_status(consensus.status());
        if shows_progress {
            node.set_progress(consensus.progress());
            node.set_standing(consensus.standing());
        }
    }
}
