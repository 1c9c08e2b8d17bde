//! Shows the ledger what processes do. Without an operator, none of this has an effect.

use lockstep_core::member::membership::Membership;
use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::raft::Role;
use lockstep_core::member::raft::Status;
use lockstep_core::member::ready::Awaited;
use lockstep_core::member::repair::Cause;
use lockstep_core::member::skip;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;
use lockstep_proto::raftpb::MessageType::{MsgApp, MsgAppResp, MsgHeartbeat, MsgSnap, MsgVote, MsgVoteResp};
use lockstep_proto::raftpb::{Entry, EntryType, Message};

use super::Scene;
use super::host::Jobs;
use super::host::Process;
use super::ledger::USED_TWICE;
use super::ledger::{Past, writes_in, writes_up_to};
use crate::fault::change::peer_url;
use crate::limits::Circumstance;
use crate::machine::Place;
use crate::member::Event;
use crate::world::Simulation;
use crate::world::events::What;
use crate::world::state::naming::home;

/// A member is surveyed once in so many ticks.
const SURVEY_TICKS: u64 = 25;

/// What a process does, in the order of its life. Other machines are named by number.
#[derive(Clone, Copy)]
pub(in crate::world) enum Deed<'a> {
    Starts,
    /// It takes its files for no old copy any more.
    DropsMarker,
    /// Its data check has found that the others have other data.
    Diverges(&'a str),
    /// It has no entries, and looks for its cluster.
    IsEmpty,
    /// A peer answers its request for a repair.
    IsAnswered {
        by: u64,
    },
    HasFetched,
    /// It begins to put its files aside, or to delete them.
    GivesUp {
        keeps: bool,
    },
    Bootstraps,
    /// It has opened log and store, and asked the original of a clone.
    Opens {
        may_run: bool,
        forces: bool,
    },
    Boots {
        forces: bool,
    },
    /// It has applied its own attributes.
    Publishes,
    Serves,
    Ticks,
    /// Its consensus gets this message.
    Hears(&'a Message),
    /// Its consensus has done a step, whose results are still to be shown.
    Steps(Status),
    /// One of its stages has done a step.
    HasWorked,
    LosesStream,
    /// It has no damage any more.
    IsSound,
    SeeksPromotion,
    Sponsors {
        applicant: u64,
        change: &'a Change,
    },
    /// It is stopped, because its member ran before.
    IsRefused,
    /// It has bootstrapped alone, and stops because a member of its real cluster calls.
    IsSecondCluster {
        beside: u64,
    },
    /// It believes a peer that calls it removed.
    IsDismissed {
        by: u64,
    },
    Exits(&'a str),
    /// A fault other than the operator has struck, and lasts so long.
    Suffers {
        for_us: u64,
    },
}

impl Simulation {
    pub(in crate::world) fn observe(&mut self, at: u64, deed: Deed) {
        if let Some(fleet) = &mut self.fleet {
            fleet.at(&mut self.site).observe(at, deed);
        }
    }

    pub(in crate::world) fn show_fleet(&mut self, at: u64, event: &Event) {
        if let Some(fleet) = &mut self.fleet {
            fleet.at(&mut self.site).see(at, event);
        }
    }
}

impl Scene<'_> {
    fn observe(&mut self, at: u64, deed: Deed) -> Option<()> {
        match deed {
            Deed::Starts => {
                self.objection_to_force(at);
                let flags = &self.site.machines[&at].flags;
                let has_force = flags.forces || flags.order.is_some();
                self.host(at).volume.truth.has_spent_force &= has_force;
            }
            Deed::Diverges(reason) => self.give_up(at, reason),
            Deed::DropsMarker => {
                let is_shared = self.hosts.iter().any(|it| *it.0 != at && it.1.volume.truth.is_rolled_back);
                self.judge(at, |ledger, truth| ledger.forgets_old_copy(truth, is_shared));
            }
            Deed::IsEmpty => {
                if let Some((sponsor, keeps)) = self.host(at).volume.truth.yields_to.take() {
                    let elsewhere = self.readable(|other| other != at);
                    self.judge(at, |ledger, truth| ledger.gives_up(truth, &sponsor, &elsewhere));
                    let volume = &mut self.host(at).volume;
                    volume.truth.is_crowded = keeps && volume.capacity_bytes.is_some();
                }
                let is_initial = !self.site.machines[&at].flags.joins;
                sometimes!(is_initial && self.witness(at).is_some(), "judged: fleet's empty member is beside data");
            }
            Deed::IsAnswered { by } => {
                self.host(at).helper = self.hosts[&by].volume.truth.past.clone();
                self.host(at).helper_in = self.site.history_of(by);
            }
            Deed::HasFetched => {
                self.relies_on(at, self.hosts[&at].helper_in);
                let helper = self.hosts[&at].helper.clone();
                self.judge(at, |ledger, truth| ledger.fetches(truth, &helper));
            }
            Deed::GivesUp { keeps } => {
                self.host(at).volume.truth.yields_to = Some((self.hosts[&at].helper.clone(), keeps))
            }
            Deed::Bootstraps => self.host(at).volume.truth.witness = self.witness(at),
            Deed::Opens { may_run, .. } if self.hosts[&at].volume.truth.original.is_some() => {
                self.stop_clone(at, may_run)?
            }
            Deed::Opens { forces, .. } => {
                let place = self.objection_to_force(at).filter(|_| forces)?;
                self.judge(at, |ledger, _| ledger.object(place, "is forced into a cluster of its own"));
            }
            Deed::Boots { forces } => self.boots(at, forces)?,
            Deed::Publishes => {
                let running = self.running(at)?;
                let (local, membership) = (running.local, running.membership());
                let is_ready = Awaited::of(local, &[peer_url(at)], running.joins, membership) != Awaited::Promotion;
                let is_learner = membership.member(local.member_id)?.is_learner && !running.is_replica();
                self.judge(at, |ledger, truth| ledger.publishes(truth, is_ready && is_learner));
            }
            Deed::Serves => {
                if skip::is_planned(&self.running(at)?.view()) {
                    self.judge(at, |ledger, _| ledger.object(USED_TWICE, "serves before its history has skipped"));
                }
                self.show_inheritance(at)?
            }
            Deed::Ticks => self.tick(at),
            Deed::Steps(status) => self.note_leader(at, status)?,
            Deed::Hears(message) => {
                self.note_message(at, message);
                let leads = matches!(message.r#type(), MsgApp | MsgHeartbeat | MsgSnap);
                (leads && message.term() >= self.running(at)?.status().term).then_some(())?;
                let leader = self.hosts[&self.site.home_of(message.from())].sent_as.clone();
                if leader != Past::Empty {
                    self.judge(at, |ledger, truth| ledger.follows(truth, &leader));
                }
                self.host(at).process.leader = leader;
            }
            Deed::HasWorked => {
                self.host(at).sent_as = self.hosts[&at].volume.truth.past.clone();
                self.note_history(at);
                self.show_writes(at);
                self.check_log(at);
            }
            Deed::LosesStream => {
                let commit = self.running(at)?.status().commit;
                self.host(at).process.jobs.breaks.push(commit);
            }
            Deed::IsSound => self.host(at).volume.truth.lacks_values = false,
            Deed::SeeksPromotion => {
                self.running(at).filter(|learner| learner.is_replica())?;
                self.judge(at, |ledger, _| {
                    ledger.object("automation gives a replica a vote", "asks for its promotion")
                });
            }
            Deed::Sponsors { applicant, change } => {
                // One member of two is no minority, and that is how clusters grow.
                let homes = Vec::from_iter(self.running(at)?.membership().members().map(home));
                let (flags, is_spare) = (&self.site.machines[&applicant].flags, applicant > self.site.knobs.members);
                let shared = flags.named.iter().filter(|named| homes.contains(named)).count();
                let is_outsider = is_spare && !flags.joins && shared == 1 && homes.len().min(flags.named.len()) > 2;
                self.judge(at, |ledger, truth| ledger.sponsors(truth, change, is_outsider));
            }
            Deed::IsRefused => self.judge(at, |_, truth| truth.is_refused |= truth.has_voted),
            Deed::IsSecondCluster { beside } => {
                let real = self.hosts[&beside].volume.truth.past.clone();
                self.judge(at, |_, truth| truth.is_refused |= truth.past != real);
            }
            Deed::IsDismissed { by } => {
                let by = self.hosts[&by].volume.truth.past.clone();
                self.judge(at, |ledger, truth| ledger.is_dismissed(truth, &by));
            }
            Deed::Exits(why) => self.judge(at, |ledger, truth| ledger.exits(truth, why)),
            Deed::Suffers { for_us } => self.suffer(for_us),
        }
        Some(())
    }

    fn see(&mut self, at: u64, event: &Event) -> Option<()> {
        match event {
            Event::Send(message) => {
                let has_empty_leader = self.hosts[&at].process.leader == Past::Empty;
                self.judge(at, |ledger, truth| match message.r#type() {
                    _ if message.reject() => {}
                    MsgVote | MsgVoteResp => ledger.votes(truth),
                    MsgAppResp if message.index() > 0 && has_empty_leader => ledger.follows(truth, &Past::Empty),
                    _ => {}
                });
                (message.r#type() == MsgAppResp && !message.reject()).then_some(())?;
                let to = self.site.home_of(message.to());
                self.host(at).volume.imaged_ms = self.hosts.get(&to)?.volume.imaged_ms;
                // A leader that has not committed a request may be of this history, or of a second one.
                let leader = self.running(to).filter(|_| has_empty_leader)?.status();
                if leader.role == Role::Leader && leader.term == message.term() && leader.last_index < message.index() {
                    self.judge(at, |ledger, truth| ledger.outruns(truth));
                }
            }
            Event::Committed(entries) => self.commits(at, entries)?,
            Event::Installed(_) => {
                let (leader, writes) = (self.hosts[&at].process.leader.clone(), writes_in(&self.running(at)?.view()));
                self.judge(at, |ledger, truth| ledger.copies(truth, &leader));
                let truth = &mut self.host(at).volume.truth;
                (truth.writes, truth.lacks_values) = (writes, false);
            }
            Event::Published(view) => self.judge(at, |ledger, truth| ledger.keeps_snapshot(truth, view)),
            Event::Members { index, membership } => self.lists(at, *index, membership)?,
            Event::Died(_) => match self.site.machines[&at].member.cause? {
                Cause::Diverged => self.judge(at, |ledger, truth| ledger.diverges(truth)),
                Cause::OldCopy(_) => {
                    sometimes!("judged: fleet's old copy stays out");
                    self.judge(at, |_, truth| (truth.is_shown_old, truth.unmarked_in) = (true, Vec::new()));
                }
                Cause::DamagedStore | Cause::FormerCluster => {}
            },
            _ => {}
        }
        Some(())
    }

    /// The time after the last act counts from the end of the fault, and from the return of its victims.
    fn suffer(&mut self, for_us: u64) {
        let site = &self.site;
        let starts_us = site.events.iter().filter(|(_, it)| matches!(it.what, What::Start)).map(|(key, _)| key.0);
        let ends_us = starts_us.chain(site.machines.values().map(|machine| machine.paused_until_us));
        let until = Instant(ends_us.fold(site.now_us.saturating_add(for_us), u64::max) / 1_000);
        self.operator.calm_since = self.operator.calm_since.max(until);
    }

    fn boots(&mut self, at: u64, forces: bool) -> Option<()> {
        let (now, (local, status)) = (self.now, self.running(at).map(|it| (it.local, it.status()))?);
        self.say(at, format_args!("starts as {:x} of cluster {:x}", local.member_id, local.cluster_id));
        // The boot may have finished the installation of a snapshot.
        let leader = self.hosts[&at].process.leader.clone();
        if self.hosts[&at].volume.truth.past == Past::Empty && self.running(at)?.view().rev() > 1 {
            self.judge(at, |ledger, truth| ledger.copies(truth, &leader));
        }
        let host = self.host(at);
        (host.process, host.steady_since) = (Process { jobs: Jobs::new(now, &status), ..Process::default() }, now);
        let (former, answered) = (self.hosts[&at].volume.truth.past.clone(), forces.then(|| self.writes_of_peers(at)));
        self.judge(at, |ledger, truth| ledger.boots(truth, local.member_id, forces));
        self.attribute(at, forces);
        let answered = answered?;
        self.judge(at, |ledger, truth| ledger.recovers(truth, &former, answered));
        Some(())
    }

    /// A clone that cannot ask its original would run under its ID, which is a known problem. The operator stops it.
    fn stop_clone(&mut self, at: u64, may_run: bool) -> Option<()> {
        let (machine, truth) = (&self.site.machines[&at], &self.hosts[&at].volume.truth);
        let (id, membership) = (machine.member.id(), machine.member.membership()?);
        let is_original = |by: u64| {
            let runs = self.reach(at, by).is_some_and(|peer| peer.local.member_id == id);
            runs && self.hosts[&by].volume.truth.past == truth.past
        };
        let is_listed = membership.member(id).is_some() && membership.members().count() > 1;
        let is_judged = !machine.flags.forces && is_listed && truth.original.is_some_and(is_original);
        sometimes!(is_judged, "judged: fleet's clone is beside its original");
        may_run.then_some(())?;
        let circumstance = (!is_judged).then_some(Circumstance::OriginalIsSilent);
        self.judge(at, |ledger, _| ledger.object_in(circumstance, "a clone runs", "starts beside its original"));
        self.site.machine(at).place = Place::Spare;
        Some(())
    }

    fn tick(&mut self, at: u64) {
        self.host(at).process.ticks += 1;
        let ticks = self.hosts[&at].process.ticks;
        self.watch_rivals(at, ticks);
        if ticks.is_multiple_of(SURVEY_TICKS) && self.now > self.operator.calm_since {
            self.audit_recovery(at);
        }
    }

    fn commits(&mut self, at: u64, entries: &[Entry]) -> Option<()> {
        let first = entries.iter().find(|it| it.r#type() == EntryType::EntryNormal && !it.data().is_empty())?;
        let leader = (self.running(at)?.status().role != Role::Leader).then(|| self.hosts[&at].process.leader.clone());
        let witness = self.hosts[&at].volume.truth.witness.filter(|other| self.has_data(*other));
        self.judge(at, |ledger, truth| match &leader {
            Some(leader) => ledger.copies(truth, leader),
            None => ledger.commits(truth, first.data(), witness),
        });
        Some(())
    }

    /// A member may show writes that only the disks of its peers have yet.
    fn show_writes(&mut self, at: u64) -> Option<()> {
        let (revision, shown) = (self.running(at)?.member.durable_rev(), self.hosts[&at].process.shown_revision);
        let writes = writes_up_to(&self.running(at).filter(|_| revision != shown)?.view(), revision);
        self.host(at).process.shown_revision = revision;
        self.judge(at, |ledger, truth| ledger.shows(truth, writes));
        Some(())
    }

    fn lists(&mut self, at: u64, index: u64, membership: &Membership) -> Option<()> {
        self.judge(at, |ledger, truth| ledger.lists(truth, index, membership));
        let running = self.running(at).filter(|running| membership.member(running.local.member_id).is_some())?;
        let has_peer = membership.voters().any(|it| home(it) != at && !it.client_urls.is_empty());
        let is_one_of_two = membership.voters().count() == 2 && membership.voters().any(|it| home(it) == at);
        self.host(at).volume.truth.has_spent_force = running.has_force_flag && has_peer && !is_one_of_two;
        self.host(at).volume.truth.peers = membership.members().map(home).filter(|other| *other != at).collect();
        Some(())
    }
}
