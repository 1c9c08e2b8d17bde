//! Streams and requests between the processes of the fleet, as in `src/server/peer/`.
//!
//! Claims are compared when a stream is dialled, when a history changes, and for each message that has no stream.
//! Requests take no time.

use lockstep_core::member::life_cycle::callers::Caller;
use lockstep_core::member::life_cycle::record_stop;
use lockstep_core::member::membership::border::Known;
use lockstep_core::member::membership::guard::{self, Answer, Effect};
use lockstep_core::member::raft::Input;
use lockstep_core::member::repair::Cause;
use lockstep_core::member::repair::rejoin::Heard;
use lockstep_core::sometimes;
use lockstep_proto::raftpb::Message;
use lockstep_proto::raftpb::MessageType::{MsgApp, MsgHeartbeat, MsgSnap};

use super::Fleet;
use super::host::{Process, Running, home};
use super::ledger::Past;
use crate::fault::change::peer_url;

impl Fleet {
    /// The member at the machine `to`, if it has booted and `from` can call it.
    pub(super) fn reach(&self, from: u64, to: u64) -> Option<&Running> {
        self.running(to).filter(|_| self.are_linked(from, to))
    }

    pub(super) fn listen(&self, from: u64, to: u64) -> Heard {
        match &self.hosts[&to].process {
            _ if !self.are_linked(from, to) => Heard::Silent,
            Process::Down => Heard::Silent,
            Process::Waiting(waiting) => Heard::Applicant(waiting.patient.presence()),
            Process::Running(peer) if peer.membership().members().next().is_none() => Heard::Newcomer,
            Process::Running(peer) => Heard::Cluster {
                cluster_id: peer.local.cluster_id,
                members: peer.membership().members().cloned().collect(),
                history: peer.claim(0).history,
            },
        }
    }

    pub(super) fn members_at(&self, from: u64, to: u64) -> Answer {
        match self.listen(from, to) {
            Heard::Silent | Heard::Applicant(_) => Answer::Silent,
            Heard::Newcomer => Answer::NoMembers,
            Heard::Cluster { cluster_id, members, .. } => Answer::Cluster { cluster_id, members },
        }
    }

    /// A process that has not booted notes who calls it.
    pub(super) fn knock(&mut self, from: u64, cluster_id: u64, knows_start: bool, to: u64) {
        if !self.are_linked(from, to) {
            return;
        }
        let host = self.host(to);
        if let Process::Waiting(waiting) = &mut host.process {
            waiting.patient.called_by(cluster_id, &peer_url(from));
        }
        if let Some(callers) = &mut host.callers {
            callers.push(Caller { cluster_id, peer_urls: vec![peer_url(from)], knows_start });
        }
    }

    pub(super) fn dial_peers(&mut self, at: u64) -> Option<()> {
        let (running, since) = (self.running(at)?, self.now);
        let own = running.local.member_id;
        let peers = running.membership().members().filter(|it| home(it) != at && !running.streams.contains_key(&it.id));
        for (id, to) in Vec::from_iter(peers.map(|peer| (peer.id, home(peer)))) {
            if self.call(at, to, id).is_some() && self.running(to)?.membership().member(own).is_some() {
                self.running_mut(at)?.streams.insert(id, since);
            }
        }
        Some(())
    }

    pub(super) fn carry(&mut self, from: u64, message: Box<Message>) -> Option<()> {
        let (id, is_snapshot) = (message.to(), message.r#type() == MsgSnap);
        let to = *self.homes.get(&id)?;
        let receiver = self.running(to).filter(|it| it.local.member_id == id && !is_snapshot);
        if receiver.is_some_and(|it| it.streams.contains_key(&message.from())) || self.call(from, to, id).is_some() {
            return self.tell_guard(to, guard::Input::Message(message));
        }
        let failure = if is_snapshot { Input::SnapshotSent { to: id, ok: false } } else { Input::Unreachable(id) };
        self.running_mut(from).map(|sender| sender.member.input(failure))
    }

    pub(super) fn tell_guard(&mut self, at: u64, input: guard::Input) -> Option<()> {
        let now = self.now;
        let running = self.running_mut(at)?;
        if let guard::Input::Message(message) = &input
            && !running.guard.is_open()
            && running.border.disregards(running.membership(), message.from())
        {
            return None;
        }
        if let guard::Input::Message(message) = &input
            && running.border.refuses(message, || running.status())
        {
            return self.call(at, self.homes[&message.from()], message.from());
        }
        for effect in running.guard.step(now, running.member.membership()?, input) {
            match effect {
                Effect::Deliver(message) => self.deliver(at, message)?,
                Effect::Ask(peer) => {
                    let (own, other) = (self.running(at)?, self.reach(at, home(&peer)));
                    let (claim, theirs) = (own.claim(peer.id), other.map(|it| it.claim(own.local.member_id)));
                    let is_refused = !claim.history.is_unknown() && theirs.is_some_and(|it| it.is_stranger_to(&claim));
                    let answer = if is_refused { Answer::Silent } else { self.members_at(at, home(&peer)) };
                    self.tell_guard(at, guard::Input::Answer { peer, answer });
                }
                Effect::WakeAfter { delay_ms } => self.running_mut(at)?.guard_wakes = Some(self.after(delay_ms)),
                Effect::Stop(reason) => self.exclude(at, &reason)?,
            }
        }
        Some(())
    }

    /// Ends all connections of a machine.
    pub(super) fn hang_up(&mut self, at: u64) -> Option<()> {
        for id in Vec::from_iter(self.homes.keys().copied()) {
            self.close_streams(at, id);
        }
        let hearing = self.running_mut(at)?.hearing.take()?;
        self.end_hearing(at, &hearing, Err("the connection has ended".to_owned()))
    }

    pub(super) fn close_streams(&mut self, at: u64, peer: u64) -> Option<()> {
        let running = self.running_mut(at)?;
        let own = running.local.member_id;
        if running.streams.remove(&peer).is_some() {
            running.jobs.breaks.extend(running.member.status().map(|status| status.commit));
        }
        let other = self.running_mut(self.homes[&peer]).filter(|other| other.local.member_id == peer)?;
        other.streams.remove(&own)?;
        other.jobs.breaks.push(other.status().commit);
        other.member.input(Input::Disconnected(own));
        Some(())
    }

    fn exclude(&mut self, at: u64, reason: &str) -> Option<()> {
        let running = self.running(at)?;
        let cause = Cause::of_exclusion(&running.status(), running.membership().history());
        let flags = self.flags();
        let host = self.host(at);
        if let Some(cause) = cause {
            let _ = record_stop(flags, &host.files(), cause, reason);
        }
        host.volume.truth.is_refused |= host.volume.truth.has_voted;
        self.exit(at, reason);
        Some(())
    }

    pub(super) fn are_linked(&self, one: u64, other: u64) -> bool {
        one == other || !self.hosts[&one].is_isolated && !self.hosts[&other].is_isolated
    }

    /// A request for the member `id`. `None` unless both ends accept each other.
    pub(super) fn call(&mut self, from: u64, to: u64, id: u64) -> Option<()> {
        let (local, shown) = self.running(from).map(|caller| (caller.local, caller.claim(id)))?;
        self.knock(from, local.cluster_id, shown.peer == Known::Started, to);
        let called = self.reach(from, to).filter(|called| called.local.cluster_id == local.cluster_id)?;
        let theirs = called.claim(local.member_id);
        let is_refused = theirs.is_stranger_to(&shown);
        let is_gone = theirs.peer == Known::Removed
            && if is_refused { shown.obeys_removal(Some(&theirs)) } else { called.status().leader != local.member_id };
        let is_taken = !is_refused && !is_gone && called.local.member_id == id;
        let is_second_cluster = theirs.is_second_cluster(called.membership(), &shown);
        if theirs.history.is_named() && matches!(theirs.peer, Known::Started | Known::Unstarted) {
            let Running { border, guard, member, .. } = self.running_mut(to)?;
            border.answered(guard, &member.status()?, member.membership()?, local.member_id, Some(&shown));
        }
        if is_second_cluster {
            self.exclude(to, "it has bootstrapped a second cluster");
        }
        let Running { border, guard, member, is_left_out, .. } = self.running_mut(from)?;
        let own = border.answered(guard, &member.status()?, member.membership()?, id, Some(&theirs));
        *is_left_out |= own.is_left_out_by(&theirs);
        if is_gone && own.obeys_removal(Some(&theirs)) {
            let by = self.hosts[&to].volume.truth.past.clone();
            self.judge(from, |ledger, truth| ledger.is_dismissed(truth, &by));
            self.leave(from);
        } else if own.is_stranger_to(&theirs) {
            sometimes!("judged: fleet's histories meet");
            self.close_streams(from, id);
            return None;
        }
        is_taken.then_some(())
    }

    fn deliver(&mut self, at: u64, message: Box<Message>) -> Option<()> {
        let leads = matches!(message.r#type(), MsgApp | MsgHeartbeat | MsgSnap);
        if leads && message.term() >= self.running(at)?.status().term {
            let leader = self.hosts[&self.homes[&message.from()]].volume.truth.past.clone();
            if leader != Past::Empty {
                self.judge(at, |ledger, truth| ledger.follows(truth, &leader));
            }
            self.running_mut(at)?.leader = leader;
        }
        let member = &mut self.running_mut(at)?.member;
        member.input(Input::Message(message));
        let events = member.take_events();
        self.happened(at, events);
        Some(())
    }
}
