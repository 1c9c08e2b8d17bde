//! A member's part in a quick failover: its flags, the way of its messages, and the writes that it proposes again.

use lockstep_core::member::apply::Reply;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::replica;
use lockstep_core::member::raft::{Input, Proposal};
use lockstep_core::member::relay::{Effect, Envelope, Relay};
use lockstep_core::ports::clock::Instant;
use lockstep_core::ports::network::Links;
use lockstep_core::sometimes;
use lockstep_proto::raftpb::Message;

use super::{Process, SimMember};
use crate::facts::Fact;
use crate::knobs::Knobs;

/// `--early-election`, `--propose-again` and `--peer-relay`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flags {
    pub early_election: bool,
    pub propose_again: bool,
    pub relay: bool,
}

impl SimMember {
    pub(crate) fn with_failover(mut self, knobs: &Knobs) -> SimMember {
        let is_on = |knob| knob > 0 && knobs.plain_member != self.id;
        self.is_previous = knobs.previous_member == self.id;
        self.failover = Flags {
            early_election: is_on(knobs.early_election),
            propose_again: is_on(knobs.propose_again),
            relay: is_on(knobs.relay),
        };
        self
    }

    pub(crate) fn failover(&self) -> Flags {
        self.failover
    }

    pub fn set_ailment(&mut self, has_ailment: bool) {
        self.process.iter_mut().for_each(|process| process.consensus.set_ailment(has_ailment));
    }

    pub fn set_links(&mut self, links: Links) {
        self.process.iter_mut().for_each(|process| process.consensus.set_links(links.clone()));
    }

    /// All connections with this peer have ended, and a new one was refused.
    pub(crate) fn find_gone(&mut self, peer: u64) {
        if let Some(process) = self.process.as_mut().filter(|_| self.failover.early_election) {
            process.facts.push(Fact::Gone(peer));
            process.input(Input::Gone(peer));
        }
    }

    /// `None` if the member is down, or does not relay.
    pub(crate) fn relay(&mut self) -> Option<&mut Relay> {
        self.process.as_mut()?.relay.as_mut()
    }

    pub(crate) fn via(&self, peer: u64) -> Option<u64> {
        self.process.as_ref()?.relay.as_ref()?.via(peer)
    }

    /// Returns what to send for this message: the message itself, or an envelope.
    pub(crate) fn address(&mut self, message: Message) -> Message {
        match self.relay() {
            Some(relay) => relay.address(message),
            None => message,
        }
    }

    pub(crate) fn tick_relay(&mut self) -> Vec<Effect> {
        let Some(Process { relay: Some(relay), apply, consensus, .. }) = &mut self.process else { return Vec::new() };
        let members = Vec::from_iter(apply.applier().membership().members().map(|member| member.id));
        let effects = relay.tick(self.now, &members, consensus.consensus().status().leader);
        consensus.set_links(relay.links());
        effects
    }

    pub(crate) fn open_envelope(&mut self, now: Instant, from: u64, envelope: Envelope) -> Option<Effect> {
        let Some(Process { relay: Some(relay), consensus, .. }) = &mut self.process else { return None };
        let effect = relay.receive(now, from, envelope);
        if let Some(Effect::Routed { .. }) = effect {
            consensus.set_links(relay.links());
        }
        effect
    }
}

impl Process {
    pub(super) fn learn_replicas(&mut self) {
        let replicas = replica::ids(self.apply.applier().membership());
        self.relay.iter_mut().for_each(|relay| relay.set_replicas(replicas.clone()));
        self.consensus.set_replicas(replicas);
    }

    /// Proposes the request of a client, which may have to be proposed again.
    pub(super) fn propose_for_client(&mut self, id: u64, proposal: Proposal) {
        self.proposed.insert(id, proposal.clone());
        self.input(Input::Propose(proposal));
    }

    /// Returns the reply that the client gets; `None` if its write was lost and is proposed again.
    pub(super) fn unless_lost(&mut self, now: Instant, reply: Reply) -> Option<Reply> {
        let proposal = self.proposed.remove(&reply.id);
        if !matches!(reply.result, Err(EtcdError::LeaderChanged)) {
            return Some(reply);
        }
        match proposal.filter(|proposal| proposal.expires > now) {
            Some(proposal) => {
                sometimes!("lost write proposed again");
                self.propose_for_client(reply.id, proposal);
                None
            }
            None => Some(Reply { result: Err(EtcdError::Timeout), ..reply }),
        }
    }
}
