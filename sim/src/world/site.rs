//! The site of a run: the machines and their network, the queue of events, and those who watch.
//!
//! Each actor of the world, such as the clients or the archivers, owns its state, and acts on the [`Site`] alone or on
//! the actors that it is handed. The site calls no actor: it only schedules their events.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockstep_core::member::raft::Role;
use lockstep_core::member::repair::Flags;
use lockstep_core::member::repair::files::Files;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::mvccpb::KeyValue;

use super::events::{Class, Happening, What};
use super::state::cluster::Cluster;
use super::state::history::{HistoryCheckers, JudgedAs};
use super::state::monitor::Monitor;
use super::state::naming::Naming;
use super::state::peering::Peering;
use super::state::peering::Running;
use super::state::stalls::Stalls;
use super::state::wiped::Wiped;
use crate::check::{Checker, Objection, Seen};
use crate::choices::{Choices, Point, Stage};
use crate::director::Director;
use crate::facts::Fact;
use crate::knobs::Knobs;
use crate::limits::Met;
use crate::machine::{Machine, Place};
use crate::member::SimMember;
use crate::member::server::SimServer;
use crate::network::Network;
use crate::profiler::{self, Part};
use crate::random::Random;
use crate::report::Verdict;
use crate::timeline::Timeline;
use crate::trace::Trace;

const COMPACT_PAUSE_US: u64 = 10_000;
/// In the rest phase, clients send requests only during the first `1 / REST_PARTS` of the phase. Then the cluster
/// becomes quiet.
const REST_PARTS: u64 = 3;
/// A run with an operator has no phases. Its clients rest for so long in the end.
const OPERATED_REST_US: u64 = 1_500_000;

pub(super) struct Site {
    pub knobs: Knobs,
    pub now_us: u64,
    pub end_us: u64,
    /// The end, unless a preferred member claims the leadership just before it. That transfer is awaited.
    pub last_us: u64,
    pub phase: Phase,
    pub sequence: u64,
    pub events: BTreeMap<(u64, Class, u64), Happening>,
    pub choices: Choices,
    pub machines: BTreeMap<u64, Machine>,
    /// Of each process that has booted.
    pub peerings: BTreeMap<u64, Peering>,
    pub naming: Naming,
    /// Whether members publish their attributes, and have guards and streams.
    pub has_guards: bool,
    pub cluster: Cluster,
    pub wiped: Wiped,
    pub network: Network,
    pub stalls: Stalls,
    pub monitor: Monitor,
    pub histories: Vec<HistoryCheckers>,
    /// Your own checkers, until there is a history. They see only the first.
    pub plugins: Vec<Box<dyn Checker>>,
    /// By machine.
    pub judged_as: BTreeMap<u64, JudgedAs>,
    pub verdict: Option<Verdict>,
    pub limits: Met,
    pub counted: Counted,
    pub director: Director,
    pub trace: Trace,
    pub timeline: Option<Timeline>,
    /// Members that are left out of the liveness phase. `true`: the member is down; `false`: it runs, but some or
    /// all of its links are cut, or its disk hangs.
    pub out: BTreeMap<u64, bool>,
    /// (from, to, number) of a message -> the index of its arrow in the timeline.
    pub arrows: BTreeMap<(u64, u64, u64), usize>,
    /// For each paused member, the events that wait for it, with the paused boot and the boot that they are for.
    pub deferred: BTreeMap<u64, Vec<(u64, u64, What)>>,
    /// Counts the tasks that [`Site::delay`] may hold.
    pub delayed: u64,
    /// Counts the requests between members, and their answers.
    pub forwarded: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    #[default]
    Safety,
    Core,
    Rest,
}

#[derive(Default)]
pub(super) struct Counted {
    pub events: u64,
    pub messages: u64,
    pub faults: BTreeMap<&'static str, u64>,
    pub refused: BTreeMap<&'static str, u64>,
    pub work: BTreeMap<String, u64>,
    pub acknowledged: u64,
    pub notes: Vec<String>,
}

/// A failure, which ends the run. `checker` and `place` are its signature, by which failures are grouped.
pub(super) struct Failure {
    pub checker: &'static str,
    pub place: &'static str,
    pub story: String,
}

impl Site {
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.verdict, Some(Verdict::Fail { .. }))
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.machines.keys().copied().collect()
    }

    pub(super) fn machine(&mut self, id: u64) -> &mut Machine {
        self.machines.get_mut(&id).expect("a member of this world")
    }

    /// Whether this member runs, and serves clients.
    pub(super) fn is_up(&self, id: u64) -> bool {
        self.is_running(id) && self.machines[&id].place != Place::Wiped
    }

    /// Whether clients get a connection to this member.
    pub(super) fn accepts_clients(&self, id: u64) -> bool {
        self.is_up(id) && !self.machines[&id].is_guarded && (!self.is_operated() || self.peerings[&id].serves)
    }

    /// Whether this machine has a process, even if that is a wiped member.
    pub(super) fn is_running(&self, id: u64) -> bool {
        self.machines.get(&id).is_some_and(|machine| machine.member.is_up())
    }

    /// Adds a line to the trace.
    pub(super) fn say(&mut self, what: &str) {
        self.trace.line(self.now_us, format_args!("{what}"));
    }

    /// Records a failure. Only the first failure of a run counts.
    pub(super) fn note(&mut self, outcome: Result<(), Failure>) {
        if let Err(Failure { checker, place, story }) = outcome
            && !self.has_failed()
        {
            self.trace.line(self.now_us, format_args!("FAILURE {checker}: {place}"));
            self.verdict = Some(Verdict::Fail { checker, place, story });
        }
    }

    /// Like [`Site::note`], for a rule that no client can see, and after which the run could go on.
    pub(super) fn note_internal(&mut self, outcome: Result<(), Failure>) {
        if self.knobs.client_checkers_only == 0 {
            self.note(outcome);
        }
    }

    /// Shows an event to the checkers of its member's history. One without a member is shown to all.
    pub(super) fn show(&mut self, seen: &Seen) -> Result<(), Failure> {
        let at = if self.is_operated() { seen.clone().member_mut().map_or(0, |at| *at) } else { 0 };
        self.show_from(at, seen)
    }

    /// Like [`Site::show`], for an event of the machine `at`, or of none if that is 0.
    pub(super) fn show_from(&mut self, at: u64, seen: &Seen) -> Result<(), Failure> {
        if !self.is_operated() {
            if self.wiped.hides(seen) {
                return Ok(());
            }
            self.wiped.see(seen);
            self.director.see(self.now_us, seen);
            return self.show_to(0, seen);
        }
        if at == 0 {
            return (0..self.histories.len()).try_for_each(|history| self.show_to(history, seen));
        }
        let Some(JudgedAs { history, member }) = self.judged_as.get(&at).copied() else { return Ok(()) };
        // Such a client gets no connection.
        if matches!(seen, Seen::Asked { .. } | Seen::Answered { .. }) && self.histories[history].awaits_clients {
            return Ok(());
        }
        let mut seen = seen.clone();
        seen.member_mut().into_iter().for_each(|at| *at = member);
        self.show_to(history, &seen)
    }

    /// The history whose checkers see this machine.
    pub(super) fn history_of(&self, at: u64) -> Option<usize> {
        let history = if self.is_operated() { self.judged_as.get(&at)?.history } else { 0 };
        (!self.histories[history].checkers.is_empty()).then_some(history)
    }

    pub(super) fn show_to(&mut self, history: usize, seen: &Seen) -> Result<(), Failure> {
        let _inside = profiler::inside(Part::Checkers);
        let HistoryCheckers { checkers, committed, .. } = &mut self.histories[history];
        if let Seen::Committed { entries: [.., last], .. } = seen {
            *committed = last.index().max(*committed);
        }
        for checker in checkers {
            let Err(Objection { place, story, undecided }) = checker.see(self.now_us, seen) else { continue };
            if undecided {
                self.verdict.get_or_insert(Verdict::Unknown { checker: checker.name(), story });
            } else if !self.limits.excuses(place, checker.circumstances(), &[]) {
                return Err(Failure { checker: checker.name(), place, story: self.naming.by_machines(story) });
            }
        }
        Ok(())
    }

    /// Shows these rows, a revision at a time.
    pub(super) fn show_rows(&mut self, history: usize, rows: &[KeyValue]) -> Result<(), Failure> {
        let mut revisions = rows.chunk_by(|one, other| one.mod_revision == other.mod_revision);
        revisions.try_for_each(|events| self.show_to(history, &Seen::Made { revision: events[0].mod_revision, events }))
    }

    /// Shows a fact to the checkers. An objection ends the run after the current event.
    pub(super) fn tell(&mut self, member: u64, fact: Fact) {
        let shown = self.show(&Seen::Within { member, fact: &fact });
        self.note(shown);
    }

    /// Shows the facts that a member has collected, and whether its disk excuses errors.
    pub(super) fn tell_facts(&mut self, id: u64) {
        let machine = self.machine(id);
        let is_faulty = machine.may_fail() || machine.member.disk().crashed();
        for fact in is_faulty.then_some(Fact::FaultyDisk).into_iter().chain(machine.member.take_facts()) {
            self.tell(id, fact);
        }
    }

    pub(super) fn clock_of(&self, id: u64) -> Instant {
        self.machines[&id].clock.now(self.now_us)
    }

    /// The time at which a request expires that this member makes now.
    pub(super) fn expires_at(&self, id: u64) -> Instant {
        Instant(self.clock_of(id).0 + self.knobs.request_timeout_ms)
    }

    pub(super) fn after(&mut self, wait_us: u64, member: u64, boot: u64, what: What) {
        self.monitor.scheduled(self.now_us, wait_us, member, &what);
        self.at(self.now_us + wait_us, Class::World, Happening { member, boot, what });
    }

    /// Schedules a client operation or a fault. It precedes all events of [`Class::World`] at the same time.
    pub(super) fn script(&mut self, at_us: u64, what: What) {
        self.at(at_us, Class::Script, Happening { member: 0, boot: 0, what });
    }

    pub(super) fn at(&mut self, at_us: u64, class: Class, happening: Happening) {
        self.sequence += 1;
        self.events.insert((at_us, class, self.sequence), happening);
    }

    /// Whether clients have stopped sending requests, so that the cluster becomes quiet before the end.
    pub(super) fn clients_rest(&self) -> bool {
        let rest_us = self.knobs.rest_ms * 1_000;
        self.now_us + if self.is_operated() { OPERATED_REST_US } else { rest_us - rest_us / REST_PARTS } > self.end_us
    }

    /// Whether the lease keepers and jobs of the members have stopped, which happens some time after the clients have
    /// stopped. Otherwise the keepers could propose lease checkpoints until the end of the run.
    pub(super) fn keepers_rest(&self) -> bool {
        let rest_us = self.knobs.rest_ms * 1_000 / (2 * REST_PARTS);
        self.now_us + if self.is_operated() { OPERATED_REST_US / 2 } else { rest_us } > self.end_us
    }

    pub(super) fn background_pause_us(&self) -> u64 {
        if self.phase == Phase::Safety { self.knobs.background_pause_us } else { 0 }
    }

    /// Whether the request with this number, or the transfer that ends at this time, fails without a fault.
    pub(super) fn is_flaky(&self, number: u64) -> bool {
        self.now_us < self.knobs.safety_ms * 1_000 && number.checked_rem(self.knobs.flaky_every) == Some(0)
    }

    /// Whether a request of the member `by` to `peer` gets a response now.
    pub(super) fn can_ask(&self, by: u64, peer: u64) -> bool {
        let is_awake = self.is_running(peer) && self.machines[&peer].paused_until_us <= self.now_us;
        is_awake && self.network.is_open(by, peer) && self.network.is_open(peer, by)
    }

    /// The network delay of a forwarded request or its answer; `None` if the message is lost and no member notices.
    pub(super) fn way_us(&mut self, from: u64, to: u64) -> Option<u64> {
        self.forwarded += 1;
        let point = Point::Forward { number: self.forwarded };
        let (permille, most_us) = (self.knobs.late_permille, self.knobs.late_most_us);
        let late_us = self.choices.choose(point, |random| random.delay_us(permille, most_us));
        self.network.is_open(from, to).then_some(self.knobs.delay_us + late_us)
    }

    /// The member through which `from` sends to `to`, if it does not use the direct link.
    pub(super) fn via(&self, from: u64, to: u64) -> Option<u64> {
        self.machines[&from].member.via(self.id_at(to)).map(|via| self.home_of(via))
    }

    /// Whether what `from` sends now can arrive at `to`, directly or through the member `via`.
    pub(super) fn is_open_through(&self, from: u64, via: Option<u64>, to: u64) -> bool {
        let Some(via) = via else { return self.network.is_open(from, to) };
        let is_awake = self.is_running(via) && self.machines[&via].paused_until_us <= self.now_us;
        is_awake && self.network.is_open(from, via) && self.network.is_open(via, to)
    }

    /// Like [`Site::way_us`], through the member `via` if there is one.
    pub(super) fn way_through_us(&mut self, from: u64, via: Option<u64>, to: u64) -> Option<u64> {
        let Some(hop) = via else { return self.way_us(from, to) };
        let way_us = self.way_us(from, hop)? + self.way_us(hop, to)?;
        self.is_open_through(from, via, to).then_some(way_us)
    }

    /// Shows the readings of all clocks to the checkers.
    pub(super) fn show_clocks(&mut self) -> Result<(), Failure> {
        let now_us = self.now_us;
        let clocks: Vec<_> = self.machines.iter().map(|(at, it)| (self.id_at(*at), it.clock.now(now_us))).collect();
        self.show(&Seen::Clocks(&clocks))
    }

    /// Schedules an event of a member at an absolute time. The event is dropped if the member restarts before that
    /// time.
    pub(super) fn at_boot(&mut self, at_us: u64, member: u64, boot: u64, what: What) {
        self.at(at_us, Class::World, Happening { member, boot, what });
    }

    pub(super) fn start_after(&mut self, id: u64, wait_us: u64) {
        let machine = self.machine(id);
        if !machine.starting {
            machine.starting = true;
            let wait_us = wait_us + machine.slow_start_us;
            self.after(wait_us, id, 0, What::Start);
        }
    }

    /// All members that believe they are the leader, ordered by term; the newest term is last.
    pub(super) fn leaders(&self) -> Vec<u64> {
        let statuses = self.machines.iter().filter_map(|(at, machine)| Some((*at, machine.member.status()?)));
        let mut leaders: Vec<_> =
            statuses.filter(|(_, s)| s.role == Role::Leader).map(|(at, s)| (s.term, at)).collect();
        leaders.sort_unstable();
        leaders.into_iter().map(|(_, id)| id).collect()
    }

    pub(super) fn boot_of(&self, id: u64) -> u64 {
        self.machines.get(&id).map_or(0, |machine| machine.boot)
    }

    /// Schedules an event for every stage that has work and no event yet.
    pub(super) fn wake(&mut self, id: u64) {
        let machine = self.machines.get_mut(&id).expect("a member of this world");
        if !machine.member.is_up() {
            return;
        }
        let commit_at = machine.member.check_commit_timer(Instant(self.now_us / 1_000));
        let queues = machine.member.queues();
        let boot = machine.boot;
        let copies = queues.defragments && machine.next_copy_us <= self.now_us;
        if let Some(at) = commit_at {
            self.at_boot(at.0 * 1_000, id, boot, What::StoreCommitDue);
        }
        let keepers_rest = self.keepers_rest();
        for (stage, has_work) in [
            (Stage::Consensus, queues.inputs > 0),
            (Stage::Log, queues.log > 0),
            (Stage::Apply, queues.apply > 0),
            (Stage::Backend, queues.batches > 0 || copies),
            (Stage::Compaction, queues.compaction || queues.jobs > 0),
            (Stage::Watch, queues.serving > 0),
            (Stage::Lease, queues.background > 0 && !keepers_rest),
        ] {
            let machine = self.machines.get_mut(&id).expect("a member of this world");
            if !has_work || machine.due[stage as usize] {
                continue;
            }
            machine.due[stage as usize] = true;
            machine.works[stage as usize] += 1;
            let point = Point::Stage { member: id, stage, number: machine.works[stage as usize] };
            let (permille, most_us) = (self.knobs.late_stage_permille, self.knobs.late_stage_most_us);
            let late_us = self.choices.choose(point, |random| random.delay_us(permille, most_us));
            let constant_us = self.knobs.stage_us
                + match stage {
                    Stage::Backend => 2 * (self.knobs.fsync_us + self.machines[&id].extra_fsync_us),
                    Stage::Compaction => COMPACT_PAUSE_US + self.background_pause_us(),
                    _ => 0,
                };
            self.after(constant_us + late_us, id, boot, What::Stage(stage));
        }
    }

    /// Acts on the server of this member, if it runs.
    pub(super) fn at_server(&mut self, id: u64, act: impl FnOnce(&mut SimServer)) {
        if let Some(server) = self.machine(id).member.server() {
            act(server);
        }
        self.wake(id);
    }

    /// Keeps a task of this member from running for a time.
    pub(super) fn hold(&mut self, id: u64, task: u64, for_us: u64) {
        if for_us > 0 {
            self.at_server(id, |server| server.hold(task, true));
            self.after(for_us, id, self.boot_of(id), What::Release { task });
        }
    }

    /// Holds the task at random, in runs with `call_late_most_ms`.
    pub(super) fn delay(&mut self, id: u64, task: u64) {
        const LATE_PERMILLE: u64 = 400;
        self.delayed += 1;
        let most_us = if self.clients_rest() { 0 } else { self.knobs.call_late_most_ms * 1_000 };
        let draw = |random: &mut Random| if most_us > 0 { random.delay_us(LATE_PERMILLE, most_us) } else { 0 };
        let late_us = self.choices.choose(Point::Call { number: self.delayed }, draw);
        self.hold(id, task, late_us);
    }

    pub(super) fn must_stay_down(&self, id: u64) -> bool {
        self.out.get(&id).copied().unwrap_or(false)
    }

    /// Whether this member is left out of the liveness phase.
    pub(super) fn is_out(&self, id: u64) -> bool {
        self.out.contains_key(&id)
    }

    pub(super) fn wake_all(&mut self) {
        for id in self.ids() {
            self.wake(id);
        }
    }

    pub(super) fn is_operated(&self) -> bool {
        matches!(self.naming, Naming::Flags { .. })
    }

    /// The ID under which this machine has last booted.
    pub(super) fn id_at(&self, at: u64) -> u64 {
        self.machines.get(&at).map_or(at, |machine| machine.member.id())
    }

    /// The machine of a member; 0 if no member has listed it.
    pub(super) fn home_of(&self, id: u64) -> u64 {
        match &self.naming {
            Naming::Numbers => id,
            Naming::Flags { homes, .. } => homes.get(&id).copied().unwrap_or(0),
        }
    }

    pub(super) fn was_wiped(&self, id: u64) -> bool {
        self.wiped.members.contains(&id)
    }

    /// Whether this machine is used by a member that was neither removed nor lost. The member may be down.
    pub(super) fn takes_part(&self, id: u64) -> bool {
        self.machines.get(&id).is_some_and(|machine| machine.place == Place::Member)
    }

    /// Whether the supervisor of this machine starts its process.
    pub(super) fn is_wanted(&self, at: u64) -> bool {
        !self.must_stay_down(at) && matches!(self.machines[&at].place, Place::Member | Place::Wiped)
    }

    pub(super) fn running(&self, at: u64) -> Option<Running<'_>> {
        let member = &self.machines.get(&at)?.member;
        self.peerings.get(&at).filter(|_| member.is_up()).map(|peering| Running { member, peering })
    }

    pub(super) fn running_mut(&mut self, at: u64) -> Option<(&mut Peering, &mut SimMember)> {
        let member = &mut self.machines.get_mut(&at)?.member;
        self.peerings.get_mut(&at).filter(|_| member.is_up()).map(|peering| (peering, member))
    }

    pub(super) fn files_of(&self, id: u64) -> Files {
        let disk = Arc::new(self.machines[&id].member.disk().clone());
        Files { disk: disk.clone(), wal_disk: disk, wal_dir: self.machines[&id].flags.wal_dir.to_owned() }
    }

    pub(super) fn repair_flags(&self) -> Flags {
        Flags { auto_repair: self.knobs.auto_repair > 0, auto_rejoin: self.knobs.auto_rejoin > 0 }
    }

    pub(super) fn has_replica_flag(&self, id: u64) -> bool {
        self.machines.get(&id).is_some_and(|machine| machine.member.has_replica_flag)
    }

    /// Like [`Site::start_after`], but replaces a start that is planned.
    pub(super) fn restart_after(&mut self, id: u64, wait_us: u64) {
        self.events.retain(|_, it| it.member != id || !matches!(it.what, What::Start));
        self.machine(id).starting = false;
        self.start_after(id, wait_us);
    }
}

/// A promise about files or stores, which the checker `healing` cannot see.
pub(super) fn demand(holds: bool, member: u64, place: &'static str) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(Failure { checker: "healing", place, story: format!("member {member}: {place}") }) }
}
