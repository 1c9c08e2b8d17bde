//! Delivers the outputs of the stages: to the queues of the other threads, to the transport, and to the node.

use std::sync::{Arc, mpsc};

use lockstep_core::member::apply::Input;
use lockstep_core::member::driver::{Job, Notice, Output, Refused, ToApply, ToBackend, ToLog};
use lockstep_core::member::raft::Yielded;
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
            Output::Clients(notice) => self.tell(notice),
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

    fn tell(&self, notice: Notice) {
        let node = &self.node;
        match notice {
            Notice::Reads(confirmed) => node.read_ready(confirmed),
            Notice::Leases(changes) => {
                node.telemetry.metrics.leases_changed(&changes);
                node.leases_changed(&changes);
            }
            Notice::Publish { view, changes } => {
                node.telemetry.metrics.applied(&changes);
                node.publish(view, changes);
            }
            Notice::Membership(membership) => node.cluster.set_membership(membership),
            Notice::Alarms(alarms) => node.space.set_alarms(alarms),
            Notice::Auth(auth) => node.set_auth(auth),
            Notice::LoggedOut(Some(user)) => node.users.tokens.forget(&user),
            Notice::LoggedOut(None) => node.users.tokens.clear(),
            // Without a prefix, the member that the user has logged in at signs a token.
            Notice::LoggedIn { prefix, .. } if prefix.is_empty() => {}
            Notice::LoggedIn { user, prefix, index } => drop(node.users.tokens.assign(&user, &prefix, index, 0, None)),
            Notice::Tenants(tenants) => node.fairness.set_tenants(tenants),
            Notice::NoSpace => node.ask_for_alarm(),
            Notice::V2(news) => node.v2_changed(news),
            Notice::Replies(replies) => node.registries.replies(replies),
            Notice::Yielded(Yielded { to, reason }) => {
                warn!("transferee-member-id" = %format_args!("{to:x}"), %reason, "giving up the leadership");
            }
            Notice::Installed(index) => {
                node.telemetry.metrics.snapshot_applying.set(0);
                tracing::info!("applied-index" = index, "applied snapshot of the leader");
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
