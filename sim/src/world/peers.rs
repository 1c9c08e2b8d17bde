//! Streams between running members, as in `src/server/peer/`.
//!
//! Claims are compared when a stream is dialled, when a history changes, and for each message that has no stream. A
//! member notices at its next tick that a stream has ended. In a scenario whose members publish nothing, there are no
//! streams and no claims.

use std::collections::BTreeSet;

use lockstep_core::member::life_cycle::record_stop;
use lockstep_core::member::membership::Membership;
use lockstep_core::member::membership::border::Known;
use lockstep_core::member::raft::Input;
use lockstep_core::member::repair::Cause;
use lockstep_core::sometimes;

use super::Simulation;
use super::events::What;
use super::fleet::deeds::Deed;
use super::state::naming::home;
use super::state::peering::Stream;

/// When a member has applied its own removal, its process ends after this time, as that of a real server does.
const LEAVE_US: u64 = 1_000_000;

impl Simulation {
    /// At each tick.
    pub(super) fn dial_peers(&mut self, at: u64) -> Option<()> {
        let site = &self.site;
        let streams = &site.running(at).filter(|_| site.has_guards)?.peering.streams;
        let ended = streams.iter().filter(|(id, stream)| !site.is_open(at, **id, stream)).map(|(id, _)| *id);
        for id in Vec::from_iter(ended) {
            self.close_stream(at, id);
        }
        let running = self.site.running(at)?;
        let (own, peers) = (running.local.member_id, running.membership().members().map(|peer| peer.id));
        for id in Vec::from_iter(peers.filter(|id| *id != own && !running.streams.contains_key(id))) {
            let to = self.site.home_of(id);
            if self.call(at, id).is_some() && self.site.running(to)?.membership().member(own).is_some() {
                let stream = Stream { boot: self.site.boot_of(to), since_us: self.site.now_us };
                self.site.running_mut(at)?.0.streams.insert(id, stream);
            }
        }
        let (peering, member) = self.site.running_mut(at)?;
        member.server().map(|server| server.set_connected(peering.streams.keys().copied().collect()))
    }

    /// Whether the member at this machine takes a message of the member `id`.
    pub(super) fn admits(&mut self, at: u64, id: u64) -> bool {
        let (site, from) = (&self.site, self.site.home_of(id));
        let Some(running) = site.running(at).filter(|_| site.has_guards) else { return true };
        let (own, boot) = (running.local.member_id, running.streams.get(&id).map(|stream| stream.boot));
        if site.running(from).is_none_or(|sender| sender.local.member_id != id) {
            // The sender's claim has ended with its process.
            return boot.is_some() || !site.is_operated();
        }
        if boot == Some(site.boot_of(from)) {
            return true;
        }
        self.close_stream(at, id);
        let is_taken = self.compare_claims(from, at, own).is_some();
        if !is_taken {
            self.site.machine(from).member.input(Input::Unreachable(own));
        }
        is_taken
    }

    /// The member reports a new list of members.
    pub(super) fn members_changed(&mut self, at: u64, membership: &Membership) -> Option<()> {
        membership.members().for_each(|member| self.site.naming.note_home(member.id, home(member)));
        let (peering, history) = (self.site.running_mut(at)?.0, membership.history());
        let (own, is_new_history) = (peering.local.member_id, peering.history.replace(history) != Some(history));
        let ids = peering.streams.keys().copied().chain(membership.members().map(|peer| peer.id));
        for id in BTreeSet::from_iter(ids.filter(|id| *id != own)) {
            let is_compared =
                is_new_history && self.site.has_guards && self.site.reach(at, self.site.home_of(id)).is_some();
            if membership.member(id).is_none() || is_compared && self.call(at, id).is_none() {
                self.close_stream(at, id);
                self.close_stream(self.site.home_of(id), own);
            }
        }
        if membership.is_removed(own) {
            self.site.after(LEAVE_US, at, self.site.boot_of(at), What::Leave);
        }
        self.keep_notes(at)
    }

    /// A request of the machine `from` for the member `id`. `None` unless both ends accept each other.
    pub(super) fn call(&mut self, from: u64, id: u64) -> Option<()> {
        let (caller, to) = (self.site.running(from)?, Some(self.site.home_of(id)).filter(|to| *to != from)?);
        if !self.site.is_running(to) && self.site.machines.get(&to)?.has_process() {
            let (cluster_id, knows_start) = (caller.local.cluster_id, caller.claim(id).peer == Known::Started);
            self.site.knock(from, cluster_id, knows_start, to);
        }
        self.site.can_question(from, to).then(|| self.compare_claims(from, to, id))?
    }

    /// Ends a member that must not take part.
    pub(super) fn exclude(&mut self, at: u64, reason: &str) -> Option<()> {
        let running = self.site.running(at)?;
        if let Some(cause) = Cause::of_exclusion(&running.status(), running.membership().history()) {
            let _ = record_stop(self.site.repair_flags(), &self.site.files_of(at), cause, reason);
        }
        self.observe(at, Deed::IsRefused);
        self.site.after(0, at, self.site.boot_of(at), What::Exit(reason.to_owned()));
        Some(())
    }

    fn compare_claims(&mut self, from: u64, to: u64, id: u64) -> Option<()> {
        let (local, shown) = self.site.running(from).map(|caller| (caller.local, caller.claim(id)))?;
        let called = self.site.running(to).filter(|called| called.local.cluster_id == local.cluster_id)?;
        let (theirs, is_meant) = (called.claim(local.member_id), called.local.member_id == id);
        let is_leader = called.status().leader == local.member_id;
        let is_second_cluster = theirs.is_second_cluster(called.membership(), &shown);
        let is_refused = self.site.are_strangers((to, &theirs), (from, &shown));
        let is_gone =
            theirs.peer == Known::Removed && if is_refused { shown.obeys_removal(Some(&theirs)) } else { !is_leader };
        if theirs.history.is_named() && matches!(theirs.peer, Known::Started | Known::Unstarted) {
            self.site.answered(to, local.member_id, &shown);
        }
        if is_second_cluster {
            self.observe(to, Deed::IsSecondCluster { beside: from });
            let exit = What::Exit("it has bootstrapped a second cluster".to_owned());
            self.site.after(0, to, self.site.boot_of(to), exit);
        }
        let is_taken = (!is_refused && !is_gone && is_meant).then_some(());
        // A link may work in one direction only.
        if !self.site.can_question(from, to) {
            return is_taken;
        }
        let own = self.site.answered(from, id, &theirs)?;
        self.site.running_mut(from)?.0.is_left_out |= own.is_left_out_by(&theirs);
        if is_gone && own.obeys_removal(Some(&theirs)) {
            self.observe(from, Deed::IsDismissed { by: to });
            self.site.after(0, from, self.site.boot_of(from), What::Leave);
        } else if own.is_stranger_to(&theirs) {
            sometimes!("judged: fleet's histories meet");
            self.close_stream(from, id);
            self.close_stream(to, local.member_id);
            return None;
        }
        is_taken
    }

    fn close_stream(&mut self, at: u64, peer: u64) {
        if self.site.peerings.get_mut(&at).is_some_and(|peering| peering.streams.remove(&peer).is_some()) {
            self.observe(at, Deed::LosesStream);
        }
    }
}
