//! The world: a simulated cluster with its network, disks, clients and faults in one event loop, driven by a seed or
//! by a scenario.
//!
//! The simulation has one thread, and one queue of events that is ordered by `(virtual time, class, sequence)`.
//! Each stage of a member (consensus, log, apply, backend) runs in events of its own, so that stages interleave
//! like threads. An fsync takes time, and a crash may happen before the fsync completes, or inside of any disk
//! operation. Above the stages run the node, the services and the jobs of the real server, whose tasks have events too.
//!
//! A run has three phases: safety, liveness (`core` in the code) and rest.
//!
//! ```text
//! 0 ── safety ───────────── core ─────────── rest ──────── end
//!      clients and faults   some members     no faults;
//!                           stay out, the    then all
//!                           others must      members must
//!                           make progress    be equal
//! ```
//!
//! Random decisions are made in [`Choices`], by the fault kinds and by the workloads. They are recorded as the
//! lines of a [`Scenario`]; a run from a scenario is determined by its text. What members and clients do is shown
//! to all checkers, as a [`Seen`].
//!
//! All runs have the same machines: `start`, `peers`, `guard`, `repair` and `process` are their life. A run with the
//! fault `operator` has the `fleet` in place of phases, checkers for each history, and IDs from flags.
//!
//! The files form no circle. From the bottom: `events` and `state`; the `site` and the questions to it; the clients and
//! the fleet's checker; `process`; what a running member does, up to its `outputs`; `start`; repairs; and what
//! dispatches events, faults and acts.

mod archive;
mod audit;
mod clients;
mod cluster;
mod damage;
mod directed;
mod drawing;
mod drill;
mod episode;
mod events;
mod fleet;
mod flood;
mod guard;
mod health;
mod identities;
mod keep_alives;
mod locks;
mod machines;
mod members;
mod operator;
mod outputs;
mod peers;
mod plot;
mod process;
mod questions;
mod reconfigure;
mod relays;
mod repair;
mod replicas;
mod reports;
mod restored;
mod salvage;
mod schedule;
mod site;
mod stalls;
mod start;
mod state;
mod streams;
mod surveys;
mod swarm;
mod target;
mod times;
mod transport;
mod traps;
mod v2;
mod watches;
mod wiped;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use lockstep_core::{Mutation, marks, tunable};

use self::archive::Archives;
use self::clients::Clients;
pub(crate) use self::episode::{OPERATORS, SUBJECTS, Subject};
use self::events::{Happening, What};
use self::fleet::Fleet;
use self::keep_alives::KeepAlives;
use self::locks::LockCalls;
use self::repair::Repairs;
use self::schedule::FaultSchedule;
use self::site::{Counted, Failure, Phase, Site};
use self::state::cluster::Cluster;
use self::state::history::HistoryCheckers;
use self::state::monitor::Monitor;
use self::state::naming::Naming;
use self::state::stalls::Stalls;
use self::state::wiped::Wiped;
use self::times::Times;
use self::traps::Traps;
use self::v2::V2Watches;
use self::watches::Watches;
use crate::check::{self, Checker, Seen};
use crate::choices::{Choices, ElectionDice, Point};
use crate::director::{self, Director};
use crate::facts::Fact;
pub use crate::fault::World;
use crate::fault::{self, wipe};
use crate::history::Operation;
use crate::knobs::Knobs;
use crate::limits::Met;
use crate::machine::Harm;
pub use crate::machine::Machine;
use crate::network::Network;
use crate::ops::LockOp;
use crate::profiler;
use crate::report::{Report, Run, Verdict};
use crate::scenario::{self, Expect, Kinds, Scenario};
use crate::timeline::{self, Timeline};
use crate::trace::Trace;

/// With a load, member 1 campaigns this long after the members have written their first entries.
const FIRST_ELECTION_US: u64 = 20_000;

/// What drives a run: a seed or a scenario.
pub enum Script {
    Seed { seed: u64, knobs: Knobs },
    Scenario(Scenario),
}

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The report contains the whole trace.
    pub keep_trace: bool,
    /// No trace is made, which is faster. Its hash then identifies nothing.
    pub skip_trace: bool,
    /// The report contains the timeline, from which a picture of the run is drawn.
    pub keep_timeline: bool,
    /// Kinds of fault that are never drawn at random.
    pub without: BTreeSet<String>,
}

/// Your own parts of a run.
#[derive(Default)]
pub struct Plugins {
    pub kinds: Kinds,
    /// They see each event after the built-in checkers. With an operator, they see only the first history.
    pub checkers: Vec<Box<dyn Checker>>,
}

/// Runs the world to its end, or to the first failure.
pub fn run(script: Script, options: Options) -> Report {
    run_with(script, options, Plugins::default()).report
}

/// Like [`run`], with your own parts. The result also has the figures of availability.
pub fn run_with(script: Script, options: Options, plugins: Plugins) -> Run {
    let mut world = Simulation::new(script, options, plugins);
    while world.next_time_us().is_some() {
        world.step();
    }
    world.into_run()
}

/// The event loop: a simulated cluster and the state of its run.
pub(crate) struct Simulation {
    site: Site,
    seed: Option<u64>,
    options: Options,
    expect: Expect,
    head: Vec<String>,
    dice: ElectionDice,
    clients: Clients,
    watches: Watches,
    v2_watches: V2Watches,
    keep_alives: KeepAlives,
    lock_calls: LockCalls,
    archives: Archives,
    repairs: Repairs,
    times: Times,
    backup: salvage::Backup,
    fleet: Option<Fleet>,

    schedule: FaultSchedule,
    traps: Traps,
    record: Vec<scenario::Event>,
    /// The times for which a [`What::Direct`] is scheduled.
    director_turns_us: BTreeSet<u64>,
    /// The lines of the scenario, if some are for the director. They are its record, too.
    directed: Option<Vec<scenario::Event>>,
    own: Kinds,
}

impl Simulation {
    pub(crate) fn new(script: Script, options: Options, plugins: Plugins) -> Simulation {
        let mut acts = Vec::new();
        let (seed, mut knobs, scenario) = match script {
            Script::Seed { seed, mut knobs } if knobs.faults.contains(fault::operator::KIND.name) => {
                knobs.go_clients = (1..=knobs.clients).step_by(2).collect();
                acts = fleet::incidents::draw(seed, &mut knobs);
                acts.retain(
                    |act| !matches!(&act.what, scenario::What::Fault(it) if options.without.contains(it.kind())),
                );
                (Some(seed), knobs, None)
            }
            Script::Seed { seed, mut knobs } => {
                // The other clients keep asking members that have no leader.
                knobs.go_clients = (1..=knobs.clients).step_by(2).collect();
                knobs.auto_defrag = knobs.quota_auto_heal > 0;
                (Some(seed), knobs, None)
            }
            Script::Scenario(scenario) => (None, scenario.knobs.clone(), Some(scenario)),
        };
        let choices = || match (&scenario, seed) {
            (Some(scenario), _) => Choices::record(&scenario.exceptions),
            (None, seed) => Choices::chance(seed.unwrap_or(0)),
        };
        let is_redrawn = seed.is_none() && knobs.draw_seed > 0;
        let (choices, timeouts) = match is_redrawn {
            true => (Choices::chance(knobs.draw_seed), Choices::record(&[])),
            false => (choices(), choices()),
        };
        let dice = ElectionDice::with_replay_seed(timeouts, knobs.scenario_seed());
        let has_load = scenario.as_ref().is_some_and(Scenario::has_load);
        let loosest = scenario.as_ref().map_or_else(|| knobs.clone(), Scenario::loosest_knobs);
        let (expect, head, lines) = match scenario {
            Some(s) => (s.expect, s.head, s.events),
            None => (Expect::Pass, Vec::new(), acts),
        };
        let is_operated = scenario::has_operator(&knobs, &lines);
        let mut counted = Counted::default();
        // The checkers of a new history cannot begin with tenants, logins, v2 keys or alarms.
        let Knobs { api, v2, quota_bytes, restored_puts, .. } = &mut knobs;
        for (name, knob) in [("api", api), ("v2", v2), ("quota_bytes", quota_bytes), ("restored_puts", restored_puts)] {
            if is_operated && std::mem::take(knob) > 0 {
                counted.notes.push(format!("a run with an operator ignores the knob {name}"));
            }
        }
        let harm = Harm { store: is_operated, log: is_operated };
        let machine = |id| (id, Machine { is_operated, harm, ..Machine::new(id, &knobs, &dice) });
        let machines = (1..=knobs.machines()).map(machine).collect();
        // The marks and the mutation are thread-local. Marks of an earlier run on this thread are dropped.
        marks::take();
        Mutation::set(knobs.mutation);
        let (histories, own_checkers) = match is_operated {
            true => (Vec::new(), plugins.checkers),
            false => {
                let checkers = check::of_run(&loosest).into_iter().chain(plugins.checkers).collect();
                (vec![HistoryCheckers::new(checkers, false)], Vec::new())
            }
        };
        let needs_guards = |line: &scenario::Event| {
            let example = line.what.step().and_then(director::Step::example);
            let kinds = [wipe::KIND.name, fault::change::REPLICA.name];
            match example.as_ref().unwrap_or(&line.what) {
                scenario::What::Fault(fault) => kinds.contains(&fault.kind()),
                scenario::What::Client { operation, .. } => {
                    matches!(operation, Operation::Lock(LockOp::Contend { .. }))
                }
            }
        };
        // A server takes a member that has not published itself for an etcd, and then makes no claims or checkpoints.
        let has_checkpoints = knobs.lease_checkpoint_ms != Knobs::plain(0, 0).lease_checkpoint_ms;
        let has_guards = knobs.publish + knobs.strict_reconfig + knobs.auto_rejoin > 0
            || is_operated
            || has_checkpoints
            || lines.iter().any(needs_guards);
        let end_us = (knobs.safety_ms + knobs.core_ms + knobs.rest_ms) * 1_000;
        let site = Site {
            now_us: 0,
            end_us,
            last_us: end_us,
            phase: Phase::Safety,
            sequence: 0,
            events: BTreeMap::new(),
            choices,
            machines,
            peerings: BTreeMap::new(),
            naming: if is_operated { Naming::by_flags(&knobs) } else { Naming::Numbers },
            has_guards,
            cluster: Cluster::new(knobs.members),
            wiped: Wiped::default(),
            network: if seed.is_some() || is_redrawn { Network::new() } else { Network::for_replay(knobs.replay_seed) },
            stalls: Stalls::default(),
            monitor: Monitor::default(),
            histories,
            plugins: own_checkers,
            judged_as: BTreeMap::new(),
            verdict: None,
            limits: Met::default(),
            counted,
            director: Director::new(&knobs, options.keep_timeline),
            trace: Trace::new(options.skip_trace),
            timeline: options.keep_timeline.then(|| Timeline { members: knobs.members, ..Timeline::default() }),
            out: BTreeMap::new(),
            arrows: BTreeMap::new(),
            deferred: BTreeMap::new(),
            delayed: 0,
            forwarded: 0,
            knobs,
        };
        let mut world = Simulation {
            seed,
            expect,
            head,
            dice,
            clients: Clients::new(
                &site.knobs,
                is_operated.then(|| site.knobs.scenario_seed()).or(seed),
                plugins.kinds.workloads,
            ),
            watches: Watches::default(),
            v2_watches: V2Watches::default(),
            keep_alives: KeepAlives::default(),
            lock_calls: LockCalls::default(),
            archives: Archives::default(),
            repairs: Repairs::default(),
            times: Times::default(),
            backup: salvage::Backup::default(),
            fleet: is_operated.then(|| Fleet::new(&site)),

            schedule: FaultSchedule::new(seed),
            traps: Traps::default(),
            record: Vec::new(),
            director_turns_us: BTreeSet::new(),
            directed: lines.iter().any(|line| line.what.step().is_some()).then(|| lines.clone()),
            own: plugins.kinds,
            options,
            site,
        };
        world.begin(lines);
        if has_load {
            world.site.after(FIRST_ELECTION_US + 4 * world.site.knobs.fsync_us, 0, 0, What::FirstElection);
        }
        world
    }

    /// The time of the next event; `None` if the run is over.
    pub(crate) fn next_time_us(&self) -> Option<u64> {
        if self.site.has_failed() {
            return None;
        }
        self.site
            .events
            .first_key_value()
            .map(|((time_us, ..), _)| *time_us)
            .filter(|time_us| *time_us <= self.site.last_us)
    }

    /// Executes the next event. A panic of the product counts as a failure like any other.
    pub(crate) fn step(&mut self) {
        let Some(((time_us, ..), happening)) = self.site.events.pop_first() else { return };
        (self.site.now_us, self.site.network.now_us) = (time_us, time_us);
        self.site.counted.events += 1;
        let member = happening.member;
        self.guarded(|world| {
            world.happen(happening)?;
            world.judge_fleet()?;
            audit::power_cut(&world.site, member)?;
            world.backup.take(&world.site, member);
            health::show_health(&mut world.site)
        });
        self.traps.collect(&mut self.site, member);
        self.wake_director();
    }

    /// Checks the final state, and returns the report with the figures.
    pub(crate) fn into_run(mut self) -> Run {
        if !self.site.has_failed() {
            self.site.now_us = self.site.last_us;
            self.guarded(Simulation::check_the_end);
        }
        self.traps.collect(&mut self.site, 0);
        let figures = self.site.director.meter.figures();
        self.site.director.reached.marks = self.traps.hits();
        let judged = self.site.director.judge(&figures);
        self.site.note(judged.map_err(|unmet| Failure {
            checker: director::CHECKER,
            place: unmet.place,
            story: unmet.story,
        }));
        self.site.counted.notes.extend(self.site.director.notes());
        Mutation::set(None);
        let met = std::mem::take(&mut self.site.limits);
        let verdict =
            self.site.verdict.take().unwrap_or(if met.0.is_empty() { Verdict::Ok } else { Verdict::Limit(met) });
        if let Some(signature) = verdict.signature() {
            self.expect = Expect::Fail(signature);
        }
        let exceptions = self.site.choices.exceptions().into_iter();
        let exceptions =
            exceptions.filter(|e| !matches!(e.point, Point::Election { .. })).chain(self.dice.exceptions());
        let trace_hash = self.site.trace.hash();
        let timeline = self.site.timeline.take().map(|timeline| self.complete(timeline, &verdict));
        let report = Report {
            seed: self.seed,
            knobs: self.site.knobs.clone(),
            trace_hash: trace_hash.clone(),
            trace_lines: self.site.trace.lines(),
            simulated_us: self.site.now_us,
            events: self.site.counted.events,
            messages: self.site.counted.messages,
            faults: self.site.counted.faults,
            refused: self.site.counted.refused,
            work: self.site.counted.work,
            acknowledged: self.site.counted.acknowledged,
            notes: self.site.counted.notes,
            marks: self.site.director.reached.marks,
            trace_tail: self.site.trace.tail(),
            scenario: Scenario {
                head: self.head,
                knobs: self.site.knobs,
                expect: self.expect,
                events: self.directed.unwrap_or(self.record),
                exceptions: exceptions.collect(),
                trace: Some(trace_hash),
            },
            trace: self.options.keep_trace.then(|| self.site.trace.into_text()),
            timeline,
            verdict,
        };
        let mut details = self.site.director.meter.details.unwrap_or_default();
        details.pairs = self.traps.pairs;
        details.sent = self.site.director.reached.sent;
        Run { report, figures, details }
    }

    fn begin(&mut self, lines: Vec<scenario::Event>) {
        if self.site.knobs.restored_puts > 0 {
            self.guarded(|world| restored::restore(&mut world.site));
        }
        for id in 1..=self.site.knobs.members {
            self.site.after(0, id, 0, What::Start);
        }
        match self.fleet {
            Some(_) => {
                self.guarded(|world| world.archives.show_bucket(&mut world.site));
                (1..=self.site.knobs.clients).for_each(|client| self.clients.think(&mut self.site, client));
            }
            None => self.begin_phases(),
        }
        for line in lines {
            let what = match line.what {
                scenario::What::Client { client, member, operation } => What::Play { client, member, operation },
                scenario::What::Fault(fault) => What::Strike(fault),
            };
            self.site.script(line.at_us, what);
        }
    }

    fn begin_phases(&mut self) {
        let core_us = self.site.knobs.safety_ms * 1_000;
        let rest_us = core_us + self.site.knobs.core_ms * 1_000;
        self.site.after(core_us, 0, 0, What::CoreBegins);
        self.site.after(core_us + 2, 0, 0, What::CoreStands);
        self.site.after(rest_us, 0, 0, What::RestBegins);
        self.guarded(|world| world.archives.show_bucket(&mut world.site));
        operator::operator_begins(&mut self.site);
        flood::plan_flood(&mut self.site, 0);
        self.site.try_changes();
        if let Some(seed) = self.seed {
            self.traps.draw_from(seed);
            let Knobs { fork1_us, fork2_us, fork3_us, .. } = self.site.knobs;
            for at_us in [fork1_us, fork2_us, fork3_us].into_iter().filter(|at_us| *at_us > 0) {
                self.site.script(at_us, What::Fork);
            }
            for client in 1..=self.site.knobs.clients {
                self.clients.think(&mut self.site, client);
            }
            self.plan_faults(seed);
        }
    }

    fn happen(&mut self, happening: Happening) -> Result<(), Failure> {
        let Happening { member, boot, what } = happening;
        let _inside = profiler::inside(what.part());
        if member != 0 {
            return self.happen_unless_stalled(member, boot, what);
        }
        let Simulation { site, clients, .. } = self;
        match what {
            What::Ask { client } => self.ask(client)?,
            What::Play { client, member, operation } => self.play(client, member, operation)?,
            What::TimeOut { client, number } => clients.time_out(site, client, number)?,
            What::Hear { stream, response } => self.watches.hear(site, clients, stream, &response)?,
            What::WatchTaken { stream } => self.watches.read_on(site, stream),
            What::MoveWatchers(names) => self.watches.move_watchers(site, clients, names)?,
            What::V2Hear { number, event } => self.v2_watches.v2_hear(site, number, event.as_deref())?,
            What::Renew { lease, turn } => self.keep_alives.renew_due(site, clients, lease, turn)?,
            What::KeepAliveTimeOut { number } => self.keep_alives.time_out(site, number),
            What::Silence(question) => drop(question),
            What::FormerClient { turn, lease } => restored::former_client(site, &mut self.keep_alives, turn, lease)?,
            What::BucketArrival(arrival) => self.archives.bucket_arrival(site, *arrival)?,
            What::ShowBucket => self.archives.show_bucket(site)?,
            What::OperatorPoll => operator::operator_poll(site)?,
            What::Flood { round } => flood::flood(site, round),
            What::Replace(work) => self.replace(work),
            What::Repair(step) => self.repair_step(step)?,
            What::TryChanges => site.try_changes(),
            What::Direct => self.direct()?,
            What::FirstElection => directed::hasten_first_election(site),
            What::DrawFault => self.draw_fault()?,
            What::Trap { member } => self.spring_trap(member)?,
            What::Fork => self.fork()?,
            What::Strike(fault) => self.strike(fault)?,
            What::FaultOver(number) => self.fault_over(number)?,
            What::DiskReturns { member } => self.disk_returns(member)?,
            What::CoreBegins => self.core_begins()?,
            What::AddReplicas(count) => self.add_replicas(count)?,
            What::DrawOut => self.draw_out()?,
            What::CoreStands => self.core_stands()?,
            What::RestBegins => self.rest_begins()?,
            _ => unreachable!("an event of a member without one"),
        }
        Ok(())
    }

    fn guarded(&mut self, what: impl FnOnce(&mut Simulation) -> Result<(), Failure>) {
        marks::count(true);
        tunable::draw(self.site.knobs.sizes_seed);
        let outcome = catch_unwind(AssertUnwindSafe(|| what(self))).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned())).unwrap_or_default();
            Err(Failure { checker: "panic", place: "the product panics", story: text })
        });
        tunable::draw(0);
        marks::count(false);
        self.site.note(outcome);
    }

    fn check_the_end(&mut self) -> Result<(), Failure> {
        if self.fleet.is_some() {
            return self.end_histories();
        }
        self.times.ask(&mut self.site);
        self.site.show(&Seen::Within { member: 0, fact: &Fact::RestIsOver })?;
        let members = self.site.members();
        let end = self.site.machines.values().filter(|m| members.contains(&m.member.id()));
        let end: Vec<_> = end.map(|m| (m.member.id(), m.member.status(), m.member.view())).collect();
        for (id, status, view) in end {
            let (Some(status), Some(view)) = (status, view) else {
                let story = format!("member {id} is down at the end: {}", self.site.machines[&id].ended_by);
                return Err(Failure { checker: "process", place: "a member does not come back", story });
            };
            self.site.show(&Seen::AtRest { status: &status, view: &view })?;
            v2::show_v2_tree(&mut self.site, id)?;
        }
        self.clients.open_to_the_end(&mut self.site)?;
        self.archives.show_bucket(&mut self.site)?;
        self.site.show(&Seen::Over)?;
        audit::at_the_end(&mut self.site)?;
        salvage::audit(&self.site, &self.backup)
    }

    fn complete(&self, mut timeline: Timeline, verdict: &Verdict) -> Timeline {
        timeline.end_us = self.site.now_us;
        timeline.lines = self.site.trace.text().lines().map(str::to_owned).collect();
        self.bars_to_the_end(&mut timeline);
        if let Verdict::Fail { checker, place, story } = verdict {
            timeline.verdict = Some(timeline::Verdict::new(checker, place, story));
        }
        timeline
    }
}
