//! Delivers the outputs of the stages: to the queues of the other threads, to the transport, and to the node.

use std::sync::{Arc, mpsc};

use lockstep_core::member::apply::Input;
use lockstep_core::member::driver::{Job, Output, Refused, ToApply, ToBackend, ToLog};
use lockstep_core::ports::network::Network;
use lockstep_core::wal::Spare;
use lockstep_host::os::queue::Sender;
use tracing::warn;

use super::{Fatal, hashing};
use crate::node::Node;

#[derive(Clone)]
pub(super) struct Wires {
    pub(super) node: Arc<Node>,
    pub(super) network: Arc<dyn Network>,
    pub(super) log: Sender<ToLog>,
    pub(super) backend: Sender<ToBackend>,
    pub(super) spares: mpsc::Sender<Spare>,
    pub(super) fatal: Fatal,
}

impl Wires {
    pub(super) fn deliver(&self, output: Output) {
        let mailbox = &self.node.mailbox;
        match output {
            Output::Consensus(message) => mailbox.consensus.send(message),
            Output::ConsensusLater(message) => mailbox.consensus.send_later(message),
            Output::Log(message) => self.log.send(message),
            Output::Apply(message) => {
                if let ToApply::Input(Input::Entries(entries)) = &message
                    && let Some(passages) = self.node.telemetry.passages()
                {
                    passages.committed(entries);
                }
                mailbox.apply.send(message);
            }
            Output::ApplyLater(message) => mailbox.apply.send_later(message),
            Output::Backend(message) => self.backend.send(message),
            Output::Peers(messages) => self.network.send(messages),
            Output::Clients(notice) => self.node.tell(notice),
            Output::Job(Job::Spare(spare)) => drop(self.spares.send(spare)),
            Output::Job(Job::Hash(job)) => hashing::start(job, &self.node),
            Output::Job(Job::Remove(refused)) => remove(refused),
            Output::Fatal(reason) => {
                (self.fatal)(reason);
                // The process of an embedded member goes on, but this stage must not.
                std::panic::resume_unwind(Box::new(()));
            }
        }
    }
}

fn remove(refused: Refused) {
    let index = refused.index;
    let remove = move || {
        if let Err(error) = refused.remove() {
            warn!(%error, index, "failed to remove a refused snapshot");
        }
    };
    if let Err(error) = std::thread::Builder::new().name("snapshot".into()).spawn(remove) {
        warn!(%error, index, "failed to remove a refused snapshot; the next start removes it");
    }
}
