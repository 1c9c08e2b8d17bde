//! Which streams between members are open, and what a caller shows of itself.

use std::collections::BTreeMap;

use lockstep_core::member::life_cycle::callers::Caller;
use lockstep_core::member::membership::border::Claim;

use super::site::{Failure, Site};
use super::state::peering::Running;
use super::state::peering::{Peering, Stream};
use crate::fault::change::peer_url;

impl Site {
    /// For how long each open stream of this member has been open, by the ID of the peer.
    pub(super) fn connected_ms(&self, at: u64) -> BTreeMap<u64, u64> {
        let streams = self.peerings.get(&at).into_iter().flat_map(|peering| &peering.streams);
        let open = streams.filter(|(id, stream)| self.is_open(at, **id, stream));
        open.map(|(id, stream)| (*id, (self.now_us - stream.since_us) / 1_000)).collect()
    }

    /// The IDs of the peers that are connected with this member, and answer.
    pub(super) fn connected(&self, at: u64) -> Vec<u64> {
        let ids = if self.has_guards { self.connected_ms(at).into_keys().collect() } else { self.ids() };
        ids.into_iter().filter(|id| self.home_of(*id) != at && self.can_ask(at, self.home_of(*id))).collect()
    }

    /// A process that has not booted notes who calls it.
    pub(super) fn knock(&mut self, from: u64, cluster_id: u64, knows_start: bool, to: u64) {
        let Some(machine) = self.machines.get(&to).filter(|it| it.patient.is_some() || it.callers.is_some()) else {
            return;
        };
        if !self.are_linked(from, to) || machine.paused_until_us > self.now_us {
            return;
        }
        let url = peer_url(self.machines[&from].home);
        let machine = self.machine(to);
        machine.patient.iter_mut().for_each(|patient| patient.repair.called_by(cluster_id, &url));
        if let Some((_, callers)) = &mut machine.callers {
            callers.push(Caller { cluster_id, peer_urls: vec![url], knows_start });
        }
    }

    /// Whether the members of two machines take each other for strangers. Only an operator or a wipe makes them so.
    pub(super) fn are_strangers(&mut self, (at, own): (u64, &Claim), (peer, theirs): (u64, &Claim)) -> bool {
        let is_refused = self.has_guards && own.is_stranger_to(theirs);
        if is_refused && !self.is_operated() && !self.was_wiped(at) && !self.was_wiped(peer) {
            let story = format!("member {at} with {own:?} refuses member {peer} with {theirs:?}");
            self.note_internal(Err(Failure {
                checker: "admission",
                place: "members of one history are strangers",
                story,
            }));
        }
        is_refused
    }

    pub(super) fn is_open(&self, at: u64, id: u64, stream: &Stream) -> bool {
        let peer = self.home_of(id);
        let is_cut = self.network.is_cut(at, peer) || self.network.is_cut(peer, at);
        self.is_running(peer) && self.boot_of(peer) == stream.boot && !is_cut
    }

    /// Returns the member's own claim.
    pub(super) fn answered(&mut self, at: u64, peer: u64, theirs: &Claim) -> Option<Claim> {
        let (Peering { border, guard, .. }, member) = self.running_mut(at)?;
        Some(border.answered(guard, &member.status()?, member.membership()?, peer, Some(theirs)))
    }

    pub(super) fn are_linked(&self, one: u64, other: u64) -> bool {
        self.network.is_open(one, other) && self.network.is_open(other, one)
    }

    /// The member at the machine `to`, if it has booted and `from` can call it.
    pub(super) fn reach(&self, from: u64, to: u64) -> Option<Running<'_>> {
        self.running(to).filter(|_| self.can_ask(from, to))
    }

    /// The question takes the detour of Raft's messages, if they have one.
    pub(super) fn can_question(&self, by: u64, at: u64) -> bool {
        self.via(by, at).map_or(self.can_ask(by, at), |via| self.can_ask(by, via) && self.can_ask(via, at))
    }
}
