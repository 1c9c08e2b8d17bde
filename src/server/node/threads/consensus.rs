//! Runs the steps of the consensus stage.
//!
//! A step is short, so a thread that has requests, messages or a completed fsync does it itself, and the consensus
//! thread does the ticks and what is left: see [`lockstep_host::os::steps`].

use std::time::Duration;

use lockstep_core::member::driver::{ConsensusStage, Output, ToConsensus};
use lockstep_core::member::membership::replica;
use lockstep_core::member::raft::Input;
use lockstep_host::os::steps;

use super::Wires;

/// The consensus stage, and the buffer for its outputs.
pub(super) struct Machine {
    stage: ConsensusStage,
    out: Vec<Output>,
    wires: Wires,
    tick: Duration,
}

impl Machine {
    pub(super) fn new(stage: ConsensusStage, wires: Wires, tick: Duration) -> Machine {
        wires.node.views.doubts().replays(stage.consensus().status().last_index);
        Machine { stage, out: Vec::new(), wires, tick }
    }

    /// Stops consensus, which stops the other stages.
    pub(super) fn stop(self) {
        let Machine { stage, mut out, wires, .. } = self;
        stage.stop(&mut out);
        out.into_iter().for_each(|output| wires.deliver(output));
    }
}

impl steps::Machine for Machine {
    type Input = ToConsensus;

    fn step(&mut self, inputs: &mut Vec<ToConsensus>, tick: Option<Duration>) {
        let node = &self.wires.node;
        if let Some(late) = tick {
            let leads_others = || node.status().leader == node.member_id && node.membership().members().count() > 1;
            if late > 2 * self.tick && leads_others() {
                node.telemetry.metrics.heartbeat_send_failures.inc();
            }
            let arriving = std::mem::take(&mut *node.mailbox.arriving.lock());
            arriving.into_iter().for_each(|from| self.stage.part_arrived(from));
            self.stage.set_replicas(replica::ids(&node.membership()));
            self.stage.set_ailment(node.ailment().is_some());
            inputs.push(ToConsensus::Input(Input::Tick));
        }
        let shows_progress = |message| matches!(message, &ToConsensus::Input(Input::Tick | Input::ConfChange(_)));
        let shows_progress = inputs.iter().any(shows_progress);
        if inputs.iter().any(|message| matches!(message, ToConsensus::Input(Input::Tick | Input::Unreachable(_)))) {
            self.stage.set_links(self.wires.network.links());
        }
        self.stage.step(node.now(), inputs.drain(..), &mut self.out);
        self.out.drain(..).for_each(|output| self.wires.deliver(output));
        node.end_step_of_consensus(&self.stage);
        if tick.is_some() {
            self.wires.network.tick(self.stage.consensus().status().leader);
        }
        if shows_progress {
            node.take_progress(&self.stage, self.tick);
        }
    }

    fn panicked(&self) {
        (self.wires.fatal)("consensus panicked; the panic message is on standard error".to_owned());
    }
}
