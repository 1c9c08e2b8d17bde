//! A process after its boot: its ticks, the events of its stages, and its end.
//!
//! Functions that return `Option<()>` stop early when the process is not running.

use lockstep_core::member::life_cycle::force::spends_flag;
use lockstep_core::member::life_cycle::{old_copy_reason, record_stop};
use lockstep_core::member::membership::{Membership, guard};
use lockstep_core::member::raft::{Input, Role};
use lockstep_core::member::ready::Awaited;
use lockstep_core::member::repair::Cause;
use lockstep_core::member::repair::files::Peers;
use lockstep_core::member::skip::{self, Step};
use lockstep_core::member::watch::What;
use lockstep_core::mvcc::read::Revision;
use lockstep_core::sometimes;
use lockstep_proto::raftpb::{EntryType, MessageType};

use super::Fleet;
use super::host::{Process, home};
use super::ledger::{Past, writes_in};
use crate::check::request_of;
use crate::facts::BUG;
use crate::fault::change::peer_url;
use crate::member::Event;

/// The pause of the supervisor.
const RESTART_MS: u64 = 1_000;
/// A member publishes itself, or gets requests, once in so many ticks.
const REQUEST_TICKS: u64 = 7;
const COMMIT_TICKS: u64 = 20;
const SURVEY_TICKS: u64 = 25;

impl Fleet {
    pub(super) fn tick(&mut self, at: u64) -> Option<()> {
        let now = self.now;
        self.host(at).due = self.after(self.knobs.heartbeat_ms);
        let running = self.running_mut(at)?;
        if running.ticks == 0 {
            // This stands for the scrub. Values are damaged only while a member is down.
            running.view().verify(Revision::default(), usize::MAX);
        }
        running.ticks += 1;
        running.member.input(Input::Tick);
        running.member.take_facts();
        running.member.set_clock(now);
        let events = running.member.beat();
        self.happened(at, events);
        let running = self.running_mut(at)?;
        if running.ticks % COMMIT_TICKS == 0 {
            running.member.commit_due();
        }
        if running.guard_wakes.take_if(|due| *due <= now).is_some() {
            self.tell_guard(at, guard::Input::Wake);
        }
        self.dial_peers(at);
        self.watch_rivals(at);
        self.skip_revisions(at);
        if self.running(at)?.ticks % REQUEST_TICKS == 1 {
            self.request(at);
        }
        if self.running(at)?.ticks % SURVEY_TICKS == 0 {
            self.audit_recovery(at);
        }
        self.pursue_changes(at)
    }

    /// Runs the member's stages until they are idle.
    pub(super) fn work(&mut self, at: u64) -> Option<()> {
        loop {
            let (now, expires) = (self.now, self.expires());
            let member = &mut self.running_mut(at)?.member;
            member.set_clock(now);
            let queues = member.queues();
            let events = if queues.inputs > 0 { Some(member.step(now)) } else { member.work_without_commit() };
            let events = events
                .or_else(|| (queues.batches > 0).then(|| member.store_commit()))
                .or_else(|| (queues.published > 0 || queues.watch).then(|| member.watch_work(usize::MAX)))
                .or_else(|| queues.lease.then(|| member.lease_work(expires)))?;
            self.happened(at, events);
        }
    }

    pub(super) fn happened(&mut self, at: u64, events: Vec<Event>) {
        let Some(Event::Died(reason)) = events.last() else {
            return events.into_iter().for_each(|event| _ = self.event(at, event));
        };
        let cause = self.running(at).and_then(|running| running.member.cause);
        if let Some(cause) = cause {
            let _ = record_stop(self.flags(), &self.hosts[&at].files(), cause, reason);
        }
        if cause == Some(Cause::Diverged) {
            self.judge(at, |ledger, truth| ledger.diverges(truth));
        }
        let is_old_copy = matches!(cause, Some(Cause::OldCopy(_)));
        sometimes!(is_old_copy, "judged: fleet's old copy stays out");
        let truth = &mut self.host(at).volume.truth;
        if is_old_copy {
            (truth.is_shown_old, truth.unmarked_in) = (true, Vec::new());
        }
        self.exit(at, reason);
    }

    /// The member has applied its removal, or believes a peer that reports it.
    pub(super) fn leave(&mut self, at: u64) -> Option<()> {
        let running = self.running(at)?;
        let (local, membership) = (running.local, running.membership());
        let heard = Vec::from_iter(membership.members().map(|peer| self.listen(at, home(peer))));
        let reason = old_copy_reason(local, membership, running.border.is_awaited(), &heard);
        if running.is_left_out {
            let _ = self.hosts[&at].files().set_left_out();
        } else if let Some(reason) = reason.filter(|_| self.flags().auto_rejoin) {
            let _ = record_stop(self.flags(), &self.hosts[&at].files(), Cause::OldCopy(None), reason);
        }
        self.exit(at, "it was removed");
        Some(())
    }

    pub(super) fn exit(&mut self, at: u64, why: &str) {
        assert!(!why.contains(BUG), "machine {at}: {why}");
        self.report(at, format!("exits: {why}"));
        self.judge(at, |ledger, truth| ledger.exits(truth, why));
        self.kill(at);
    }

    pub(super) fn kill(&mut self, at: u64) {
        self.hang_up(at);
        self.host(at).callers = None;
        if let Process::Running(mut running) = std::mem::replace(&mut self.host(at).process, Process::Down) {
            running.member.kill();
        }
        let client = &mut self.host(at).client;
        (client.open, client.is_watching) = Default::default();
        self.host(at).due = self.after(RESTART_MS);
    }

    /// Says what has become of the process, unless that is no news.
    pub(super) fn report(&mut self, at: u64, state: String) {
        if self.hosts[&at].trouble != state {
            self.say(at, &state);
            self.host(at).trouble = state;
        }
    }

    /// The wall clock of all machines.
    pub(super) fn unix_ms(&self) -> u64 {
        skip::EPOCH_MS + 1_000_000_000 + self.now.0
    }

    fn skip_revisions(&mut self, at: u64) -> Option<()> {
        let (now, unix_ms, expires) = (self.now, self.unix_ms(), self.expires());
        let running = self.running_mut(at)?;
        running.published.take_if(|_| running.member.is_previous);
        let (waited_ms, is_connected) =
            (now.saturating_since(running.published?), |id| running.streams.contains_key(&id));
        match skip::next_step(&running.view(), running.membership(), is_connected, waited_ms, unix_ms).ok()? {
            Step::Serve => running.published = None,
            Step::Wait => {}
            Step::Propose(request) => _ = running.member.propose_and_forget(*request, expires),
        }
        Some(())
    }

    fn request(&mut self, at: u64) -> Option<()> {
        let expires = self.expires();
        let running = self.running_mut(at)?;
        if let Some(publications) = &mut running.publications {
            publications.extend(running.member.publish(at, expires));
        } else if running.published.is_none()
            && (running.is_replica() || !running.membership().member(running.local.member_id)?.is_learner)
        {
            self.send_requests(at);
        }
        Some(())
    }

    fn event(&mut self, at: u64, event: Event) -> Option<()> {
        let running = self.running_mut(at)?;
        match event {
            Event::Send(message) => {
                let leader = running.leader.clone();
                self.judge(at, |ledger, truth| match message.r#type() {
                    _ if message.reject() => {}
                    MessageType::MsgVote | MessageType::MsgVoteResp => ledger.votes(truth),
                    MessageType::MsgAppResp if message.index() > 0 && leader == Past::Empty => {
                        ledger.follows(truth, &leader)
                    }
                    _ => {}
                });
                self.messages.push((at, message));
            }
            Event::Committed(entries) => {
                running.skips.extend(entries.iter().filter_map(|entry| request_of(entry)?.revision_skip));
                let first = entries.iter().find(|it| it.r#type() == EntryType::EntryNormal && !it.data().is_empty())?;
                let leader = (running.status().role != Role::Leader).then(|| running.leader.clone());
                let witness = self.hosts[&at].volume.truth.witness.filter(|other| self.has_data(*other));
                self.judge(at, |ledger, truth| match &leader {
                    Some(leader) => ledger.copies(truth, leader),
                    None => ledger.commits(truth, first.data(), witness),
                });
            }
            Event::Installed(_) => {
                let (leader, writes) = (running.leader.clone(), writes_in(&running.view()));
                self.judge(at, |ledger, truth| ledger.copies(truth, &leader));
                let truth = &mut self.host(at).volume.truth;
                (truth.writes, truth.lacks_values) = (writes, false);
            }
            Event::Published(view) if running.has_skipped_twice(&view) => {
                self.judge(at, |ledger, _| ledger.object("a history skips twice", "has applied a stale skip"));
            }
            Event::Published(view) => self.judge(at, |ledger, truth| {
                ledger.shows(truth, writes_in(&view));
                ledger.keeps_snapshot(truth, &view);
            }),
            Event::Members { index, membership } => self.members_changed(at, index, &membership)?,
            Event::SnapshotEnded { sender, ok } => {
                let to = running.local.member_id;
                self.running_mut(self.homes[&sender])?.member.input(Input::SnapshotSent { to, ok });
            }
            Event::ReadView { read, view, .. } => {
                self.answer_read(at, read, &view);
                self.continue_hearing(at, read, true)?;
            }
            Event::Watch(mut told) => {
                if let Err(error) = running.member.read_events(&mut told.response) {
                    told.response.what = What::Lost(error.to_string());
                }
                self.answer_watch(at, &told.response)?;
            }
            Event::Reply { request, result: Err(_) } => self.continue_hearing(at, request, false)?,
            Event::Reply { request, .. } => self.applied(at, request)?,
            _ => {}
        }
        Some(())
    }

    fn applied(&mut self, at: u64, request: u64) -> Option<()> {
        self.answer_write(at, request);
        let (now, running) = (self.now, self.running_mut(at)?);
        if running.publications.take_if(|ids| ids.contains(&request)).is_some() {
            running.published = Some(now);
            let (local, membership) = (running.local, running.membership());
            let is_ready = Awaited::of(local, &[peer_url(at)], running.joins, membership) != Awaited::Promotion;
            let (is_learner, history) =
                (membership.member(local.member_id)?.is_learner && !running.is_replica(), membership.history());
            self.say(at, format_args!("has published itself in history {history}"));
            self.judge(at, |ledger, truth| ledger.publishes(truth, is_ready && is_learner));
            self.tell_guard(at, guard::Input::Published);
        }
        self.continue_hearing(at, request, true)
    }

    fn members_changed(&mut self, at: u64, index: u64, membership: &Membership) -> Option<()> {
        self.homes.extend(membership.members().map(|member| (member.id, home(member))));
        self.judge(at, |ledger, truth| ledger.lists(truth, index, membership));
        let (files, running) = (self.hosts[&at].files(), self.running_mut(at)?);
        let (local, history) = (running.local, membership.history());
        let has_force_flag = running.has_force_flag;
        let is_new_history = running.history.replace(history) != Some(history);
        for id in Vec::from_iter(running.streams.keys().copied()) {
            if membership.member(id).is_none_or(|peer| is_new_history && self.call(at, home(peer), id).is_none()) {
                self.close_streams(at, id);
            }
        }
        if membership.is_removed(local.member_id) {
            return self.leave(at);
        }
        membership.member(local.member_id)?;
        let truth = &mut self.host(at).volume.truth;
        truth.peers = membership.members().map(home).filter(|other| *other != at).collect();
        truth.has_spent_force =
            has_force_flag && membership.voters().any(|it| home(it) != at && !it.client_urls.is_empty());
        files.set_history(history).ok()?;
        let peers = Peers::of(local.member_id, local.cluster_id, membership);
        let has_force_flag = Some(has_force_flag && spends_flag(local.member_id, membership));
        files.set_peers(&Peers { has_force_flag, advertised: vec![peer_url(at)], ..peers }).ok()
    }
}
