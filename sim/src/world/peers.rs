//! Streams between running members, as in `src/server/peer/`.
//!
//! Claims are compared when a stream is dialled, when a history changes, and for each message that has no stream. A
//! member notices at its next tick that a stream has ended. In a scenario whose members publish nothing, there are no
//! streams and no claims.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use lockstep_core::member::life_cycle::callers::Caller;
use lockstep_core::member::life_cycle::record_stop;
use lockstep_core::member::membership::border::{Border, Claim, Known};
use lockstep_core::member::membership::guard::{Guard, Local};
use lockstep_core::member::membership::history::History;
use lockstep_core::member::membership::{Membership, replica};
use lockstep_core::member::raft::{Input, Status};
use lockstep_core::member::repair::Cause;
use lockstep_core::mvcc::View;
use lockstep_core::sometimes;

use super::Simulation;
use super::events::What;
use super::fleet::Deed;
use super::guard::Answers;
use super::naming::home;
use super::site::{Failure, Site};
use crate::fault::change::peer_url;
use crate::member::SimMember;

/// When a member has applied its own removal, its process ends after this time, as that of a real server does.
const LEAVE_US: u64 = 1_000_000;

/// What a process that has booted keeps about itself and its peers.
pub(super) struct Peering {
    pub local: Local,
    pub joins: bool,
    pub has_force_flag: bool,
    pub guard: Guard,
    pub answers: Answers,
    pub border: Border,
    /// Whether it has applied its publication, and whether its history has then skipped revisions.
    pub is_published: bool,
    pub serves: bool,
    /// The streams that it has dialled, by the ID of the peer.
    pub streams: BTreeMap<u64, Stream>,
    /// That of its last list of members.
    pub history: Option<History>,
    /// A cluster that was forced out of its history calls it removed.
    pub is_left_out: bool,
}

pub(super) struct Stream {
    /// That of the peer.
    boot: u64,
    since_us: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Running<'a> {
    pub member: &'a SimMember,
    peering: &'a Peering,
}

impl Deref for Running<'_> {
    type Target = Peering;

    fn deref(&self) -> &Peering {
        self.peering
    }
}

impl<'a> Running<'a> {
    pub(super) fn status(self) -> Status {
        self.member.status().expect("it runs")
    }

    pub(super) fn membership(self) -> &'a Membership {
        self.member.membership().expect("it runs")
    }

    pub(super) fn view(self) -> Arc<View> {
        self.member.view().expect("it runs")
    }

    pub(super) fn is_replica(self) -> bool {
        self.member.has_replica_flag && replica::lacks_vote(self.membership(), self.local.member_id)
    }

    pub(super) fn claim(self, peer: u64) -> Claim {
        self.border.claim(&self.guard, &self.status(), self.membership(), peer)
    }
}

impl Site {
    pub(super) fn running(&self, at: u64) -> Option<Running<'_>> {
        let member = &self.machines.get(&at)?.member;
        self.peerings.get(&at).filter(|_| member.is_up()).map(|peering| Running { member, peering })
    }

    pub(super) fn running_mut(&mut self, at: u64) -> Option<(&mut Peering, &mut SimMember)> {
        let member = &mut self.machines.get_mut(&at)?.member;
        self.peerings.get_mut(&at).filter(|_| member.is_up()).map(|peering| (peering, member))
    }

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

    fn is_open(&self, at: u64, id: u64, stream: &Stream) -> bool {
        let peer = self.home_of(id);
        let is_cut = self.network.is_cut(at, peer) || self.network.is_cut(peer, at);
        self.is_running(peer) && self.boot_of(peer) == stream.boot && !is_cut
    }

    /// Returns the member's own claim.
    fn answered(&mut self, at: u64, peer: u64, theirs: &Claim) -> Option<Claim> {
        let (Peering { border, guard, .. }, member) = self.running_mut(at)?;
        Some(border.answered(guard, &member.status()?, member.membership()?, peer, Some(theirs)))
    }
}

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
