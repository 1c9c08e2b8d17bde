//! The IDs that a machine gives itself and others, by the [naming](super::state::naming) of the run.

use std::borrow::Cow;
use std::sync::Arc;

use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::{Member, ids};
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::skip;
use lockstep_core::ports::dice::SeededDice;
use lockstep_proto::raftpb::Message;

use super::events::What;
use super::site::Site;
use super::state::naming::{Naming, TOKEN};
use crate::fault::change::peer_url;
use crate::machine::Place;

impl Site {
    /// The IDs of the machine `at`, and all members, of a cluster that the machines `named` bootstrap.
    pub(super) fn initial(&self, at: u64, named: &[u64]) -> (Local, Vec<Member>) {
        let member = |at: &u64| {
            let peer_urls = vec![peer_url(*at)];
            let id = if self.is_operated() { ids::member_id(&peer_urls, TOKEN) } else { *at };
            Member { id, name: format!("m{at}"), peer_urls, ..Member::default() }
        };
        let members = Vec::from_iter(named.iter().map(member));
        let cluster_id = match self.naming {
            Naming::Numbers => self.machines[&at].member.setup().boot_config(at).cluster_id,
            Naming::Flags { .. } => ids::cluster_id(&Vec::from_iter(members.iter().map(|member| member.id))),
        };
        (Local { member_id: member(&at).id, cluster_id }, members)
    }

    /// The machines that `at` asks when it has no data. Only an operator leaves stale flags.
    pub(super) fn others(&self, at: u64) -> Vec<u64> {
        let is_named = |other: &u64| match self.naming {
            Naming::Numbers => matches!(self.machines[other].place, Place::Member | Place::Wiped),
            Naming::Flags { .. } => self.machines[&at].flags.named.contains(other),
        };
        self.ids().into_iter().filter(|other| *other != at && is_named(other)).collect()
    }

    /// The wall clock by which members skip revisions.
    pub(super) fn unix_ms(&self) -> u64 {
        skip::EPOCH_MS + 1_000_000_000 + self.now_us / 1_000
    }

    /// Prepares a boot that may be of another member than the last one, or on an image. Returns the time that keeps
    /// such a disk from repeating a boot epoch.
    pub(super) fn renew_identity(&mut self, at: u64) -> u64 {
        let Naming::Flags { random, .. } = &mut self.naming else { return 0 };
        let nonce = random.below(u64::MAX);
        let setup = self.machine(at).member.setup_mut();
        (setup.nonce, setup.raft.dice) = (Nonce(nonce), Arc::new(SeededDice::new(nonce)));
        // They would be taken for messages of the new process.
        let is_stale = |what: &What| matches!(what, What::Arrive(message, _) if message.from() == at);
        self.events.retain(|_, happening| !is_stale(&happening.what));
        self.deferred.values_mut().for_each(|deferred| deferred.retain(|(.., what)| !is_stale(what)));
        self.unix_ms() / 1_000
    }

    /// Addresses a message of the machine `at` for the network. `None` if another member runs at its receiver's URL.
    pub(super) fn on_wire<'a>(&self, at: u64, message: &'a Message) -> Option<Cow<'a, Message>> {
        if !self.is_operated() {
            return Some(Cow::Borrowed(message));
        }
        let to = self.home_of(message.to());
        let is_taken = to != at && (!self.machines.get(&to)?.member.is_up() || self.id_at(to) == message.to());
        is_taken.then(|| Cow::Owned(Message { from: Some(at), to: Some(to), ..message.clone() }))
    }

    pub(super) fn off_wire(&self, message: &mut Message) {
        (message.from, message.to) = (Some(self.id_at(message.from())), Some(self.id_at(message.to())));
    }
}
