//! The world: a simulated cluster with its network, disks, clients and faults in one event loop, driven by a seed or
//! by a scenario.
//!
//! The simulation has one thread, and one queue of events that is ordered by `(virtual time, class, sequence)`.
//! Each stage of a member (consensus, log, apply, backend) runs in events of its own, so that stages interleave
//! like threads. An fsync takes time, and a crash may happen before the fsync completes, or inside of any disk
//! operation. A client's read gets its view in one event, and takes the keys from this view in a later event.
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

mod archive;
mod clients;
mod cluster;
mod directed;
mod drill;
mod flood;
mod guard;
mod health;
mod jobs;
mod leases;
mod locks;
mod machines;
mod operator;
mod reconfigure;
mod restored;
mod schedule;
mod stalls;
mod swarm;
mod v2;
mod watches;
mod wiped;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;

use lockstep_core::marks;
use lockstep_core::member::v2::Notice;
use lockstep_core::member::watch::Response;
use lockstep_core::mutation::{self, Mutation};
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::raftpb::Message;

use crate::check::{self, Checker, Seen};
use crate::choices::{Choices, ElectionDice, Point, Stage};
use crate::director::{self, Director};
use crate::disk::Loss;
use crate::fault::{Fault, wipe};
use crate::history::Operation;
use crate::knobs::Knobs;
use crate::network::Network;
use crate::profiler::{self, Part};
use crate::report::{Report, Run, Verdict};
use crate::scenario::{self, Expect, Kinds, Scenario};
use crate::timeline::{self, Timeline};
use crate::trace::Trace;
use archive::Archives;
use clients::Clients;
use cluster::{Cluster, Place};
use guard::Guards;
use health::Monitor;
use jobs::Jobs;
use leases::LeaseCalls;
use locks::LockCalls;
pub use machines::{Machine, PowerCut};
use reconfigure::Connections;
use schedule::FaultSchedule;
pub(crate) use stalls::Files;
use stalls::Stalls;
use v2::V2Watches;
use watches::Watches;
use wiped::Wiped;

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
    /// The report contains the timeline, from which a picture of the run is drawn.
    pub keep_timeline: bool,
    /// Kinds of fault that are never drawn at random.
    pub without: BTreeSet<String>,
    /// A deliberate bug to switch on. If the scenario names a mutation, that mutation is used instead.
    pub mutation: Option<Mutation>,
}

/// Your own parts of a run.
#[derive(Default)]
pub struct Plugins {
    pub kinds: Kinds,
    /// They see each event after the built-in checkers.
    pub checkers: Vec<Box<dyn Checker>>,
}

/// Runs the world to its end, or to the first failure.
pub fn run(script: Script, options: Options) -> Report {
    run_with(script, options, Plugins::default()).report
}

/// Like [`run`], with your own parts. The result also has the figures of availability.
pub fn run_with(script: Script, options: Options, plugins: Plugins) -> Run {
    let mut world = World::with_plugins(script, options, plugins);
    while world.next_time_us().is_some() {
        world.step();
    }
    world.into_run()
}

/// A simulated cluster and the state of its run.
pub struct World {
    knobs: Knobs,
    seed: Option<u64>,
    options: Options,
    mutation: Option<Mutation>,
    expect: Expect,
    head: Vec<String>,
    now_us: u64,
    end_us: u64,
    sequence: u64,
    events: BTreeMap<(u64, Class, u64), Happening>,
    choices: Choices,
    dice: ElectionDice,
    machines: BTreeMap<u64, Machine>,
    cluster: Cluster,
    guards: Guards,
    wiped: Wiped,
    connections: Connections,
    network: Network,
    clients: Clients,
    watches: Watches,
    v2_watches: V2Watches,
    lease_calls: LeaseCalls,
    lock_calls: LockCalls,
    /// The jobs of each member's newest process.
    jobs: BTreeMap<u64, Jobs>,
    archives: Archives,
    /// The newest revision that was shown to the checkers.
    made: i64,
    schedule: FaultSchedule,
    stalls: Stalls,
    monitor: Monitor,
    phase: Phase,
    checkers: Vec<Box<dyn Checker>>,
    verdict: Option<Verdict>,
    counted: Counted,
    record: Vec<scenario::Event>,
    director: Director,
    /// The times for which a [`What::Direct`] is scheduled.
    director_turns_us: BTreeSet<u64>,
    /// The lines of the scenario, if some are for the director. They are its record, too.
    directed: Option<Vec<scenario::Event>>,
    own: Kinds,
    trace: Trace,
    timeline: Option<Timeline>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    #[default]
    Safety,
    Core,
    Rest,
}

#[derive(Default)]
struct Counted {
    events: u64,
    messages: u64,
    faults: BTreeMap<&'static str, u64>,
    refused: BTreeMap<&'static str, u64>,
    work: BTreeMap<String, u64>,
    acknowledged: u64,
    notes: Vec<String>,
}

/// Client operations and faults belong to `Script`. Of several events at the same time, these come first, so that a
/// recorded run replays in the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Script,
    World,
}

/// An event, and the member to which it belongs; `member` is 0 if the event belongs to no member.
struct Happening {
    member: u64,
    /// The number of the member's boot. The event is dropped if the member has restarted since this boot. 0: any
    /// boot.
    boot: u64,
    what: What,
}

enum What {
    // Events of a running member.
    Tick,
    Arrive(Box<Message>, u64),
    /// The beginning of a snapshot arrives, whose rest is lost.
    PartOfSnapshot(Box<Message>),
    /// The sender's transport learns whether a snapshot was accepted.
    SnapshotSent {
        to: u64,
        ok: bool,
    },
    Stage(Stage),
    Fsync,
    /// The log does what it has put off until its fsync was reported.
    FinishLog,
    StoreCommitDue,
    /// The periodic tick of the watch machine and the lease keeper, every 100 ms.
    Beat,
    WatchTaken {
        stream: u64,
        charge: usize,
    },
    Guard(guard::Step),
    LockCall(locks::Step),
    Job(jobs::Step),
    Archive(archive::Step),
    /// The member stops, because it has applied its own removal.
    Leave,
    /// A pause of the member's process is over.
    Resume,
    /// A planned power cut happens now if the disk operation for which it was planned has not happened.
    Fuse,
    // Events of a member that may be down.
    Start,
    // Events of clients.
    Ask {
        client: u64,
    },
    Play {
        client: u64,
        member: u64,
        operation: Operation,
    },
    TimeOut {
        client: u64,
        number: u64,
    },
    Look {
        client: u64,
        number: u64,
        view: Arc<View>,
    },
    /// A response arrives on a watch stream.
    Hear {
        stream: u64,
        response: Response,
    },
    /// An event of a watch of the v2 API arrives.
    V2Hear {
        member: u64,
        notice: Notice,
    },
    /// It is time to renew a lease.
    Renew {
        lease: i64,
        turn: u64,
    },
    /// A lease request is tried, answered or given up.
    LeaseCall {
        call: u64,
        step: leases::Step,
    },
    /// The turn of a client that holds a lease from before the restore.
    FormerClient {
        turn: u64,
        lease: i64,
    },
    // Events of the whole simulation.
    BucketArrival(Box<archive::Arrival>),
    ShowBucket,
    OperatorPoll,
    Flood {
        round: u64,
    },
    Replace(wiped::Replacement),
    PollConnections,
    Direct,
    FirstElection,
    DrawFault,
    Strike(Rc<dyn Fault>),
    FaultOver(u64),
    /// A stalled disk operation of this member may complete.
    DiskReturns {
        member: u64,
    },
    CoreBegins,
    DrawOut,
    CoreStands,
    RestBegins,
}

impl What {
    /// The part of the simulator to which the profiler attributes the CPU time of this event. Nested calls of
    /// `profiler::inside` may name a more specific part.
    fn part(&self) -> Part {
        match self {
            What::Tick | What::Stage(Stage::Consensus) => Part::Consensus,
            What::Stage(Stage::Log) | What::Fsync | What::FinishLog => Part::Log,
            What::Stage(Stage::Apply) => Part::Apply,
            What::Stage(Stage::Backend | Stage::Compaction) | What::StoreCommitDue | What::Job(_) => Part::Store,
            What::Stage(Stage::Watch | Stage::Lease) | What::Beat | What::WatchTaken { .. } => Part::Watch,
            What::Hear { .. } | What::V2Hear { .. } | What::Renew { .. } => Part::Watch,
            What::LeaseCall { .. } | What::LockCall(_) => Part::Watch,
            What::Arrive(..) | What::PartOfSnapshot(_) | What::SnapshotSent { .. } => Part::Network,
            What::Ask { .. } | What::Play { .. } | What::TimeOut { .. } | What::Look { .. } => Part::Clients,
            _ => Part::Faults,
        }
    }
}

impl World {
    pub fn new(script: Script, options: Options) -> World {
        World::with_plugins(script, options, Plugins::default())
    }

    pub fn with_plugins(script: Script, options: Options, plugins: Plugins) -> World {
        let (seed, knobs, scenario) = match script {
            Script::Seed { seed, knobs } => (Some(seed), knobs, None),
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
        let machine = |id| (id, Machine::new(id, &knobs, &dice));
        let machines = (1..=knobs.machines()).map(machine).collect();
        let (mutation, expect, head, lines) = match scenario {
            Some(s) => (s.mutation.or(options.mutation), s.expect, s.head, s.events),
            None => (options.mutation, Expect::Pass, Vec::new(), Vec::new()),
        };
        // The marks and the mutation are thread-local. Marks of an earlier run on this thread are dropped.
        marks::take();
        mutation::set(mutation);
        let mut checkers = check::all(&knobs);
        if let Some(mutation) = mutation.filter(|_| knobs.named_checkers_only > 0) {
            checkers.retain(|checker| mutation.checkers().contains(&checker.name()));
        }
        if knobs.pre_vote == 0 || knobs.check_quorum == 0 {
            // Raft needs both for the bound of that checker. The figures show what their lack costs.
            checkers.retain(|checker| checker.name() != "availability");
        }
        checkers.extend(plugins.checkers);
        let wipes = |line: &scenario::Event| {
            let example = line.what.step().and_then(director::Step::example);
            matches!(example.as_ref().unwrap_or(&line.what), scenario::What::Fault(f) if f.kind() == wipe::KIND.name)
        };
        let guards = Guards::new(knobs.publish > 0 || knobs.strict_reconfig > 0 || lines.iter().any(wipes));
        let mut world = World {
            seed,
            mutation,
            expect,
            head,
            now_us: 0,
            end_us: (knobs.safety_ms + knobs.core_ms + knobs.rest_ms) * 1_000,
            sequence: 0,
            events: BTreeMap::new(),
            choices,
            dice,
            machines,
            cluster: Cluster::new(knobs.members),
            guards,
            wiped: Wiped::default(),
            connections: Connections::new(),
            network: if seed.is_some() || is_redrawn { Network::new() } else { Network::for_replay(knobs.replay_seed) },
            clients: Clients::new(&knobs, seed, plugins.kinds.workloads),
            watches: Watches::default(),
            v2_watches: V2Watches::default(),
            lease_calls: LeaseCalls::default(),
            lock_calls: LockCalls::default(),
            jobs: BTreeMap::new(),
            archives: Archives::default(),
            made: 1,
            schedule: FaultSchedule::new(seed),
            stalls: Stalls::default(),
            monitor: Monitor::default(),
            phase: Phase::Safety,
            checkers,
            verdict: None,
            counted: Counted::default(),
            record: Vec::new(),
            director: Director::new(&knobs, options.keep_timeline),
            director_turns_us: BTreeSet::new(),
            directed: lines.iter().any(|line| line.what.step().is_some()).then(|| lines.clone()),
            own: plugins.kinds,
            trace: Trace::default(),
            timeline: options.keep_timeline.then(|| Timeline { members: knobs.members, ..Timeline::default() }),
            options,
            knobs,
        };
        world.begin(lines);
        if has_load {
            world.after(FIRST_ELECTION_US + 4 * world.knobs.fsync_us, 0, 0, What::FirstElection);
        }
        world
    }

    /// The time of the next event; `None` if the run is over.
    pub fn next_time_us(&self) -> Option<u64> {
        if self.has_failed() {
            return None;
        }
        self.events.first_key_value().map(|((time_us, ..), _)| *time_us).filter(|time_us| *time_us <= self.end_us)
    }

    /// Executes the next event. A panic of the product counts as a failure like any other.
    pub fn step(&mut self) {
        let Some(((time_us, ..), happening)) = self.events.pop_first() else { return };
        (self.now_us, self.network.now_us) = (time_us, time_us);
        self.counted.events += 1;
        self.guarded(|world| {
            world.happen(happening)?;
            world.show_health()
        });
        self.wake_director();
    }

    /// Checks the final state, and returns the report.
    pub fn finish(self) -> Report {
        self.into_run().report
    }

    /// Like [`World::finish`], with the figures.
    pub fn into_run(mut self) -> Run {
        if !self.has_failed() {
            self.now_us = self.end_us;
            self.guarded(World::check_the_end);
        }
        let figures = self.director.meter.figures();
        let judged = self.director.judge(&figures);
        self.note(judged.map_err(|unmet| Failure {
            checker: director::CHECKER,
            place: unmet.place,
            story: unmet.story,
        }));
        self.counted.notes.extend(self.director.notes());
        mutation::set(None);
        let verdict = self.verdict.take().unwrap_or(Verdict::Ok);
        if let Some(signature) = verdict.signature() {
            self.expect = Expect::Fail(signature);
        }
        let exceptions = self.choices.exceptions().into_iter();
        let exceptions =
            exceptions.filter(|e| !matches!(e.point, Point::Election { .. })).chain(self.dice.exceptions());
        let trace_hash = self.trace.hash();
        let timeline = self.timeline.take().map(|timeline| self.complete(timeline, &verdict));
        let report = Report {
            seed: self.seed,
            knobs: self.knobs.clone(),
            trace_hash: trace_hash.clone(),
            trace_lines: self.trace.lines(),
            simulated_us: self.now_us,
            events: self.counted.events,
            messages: self.counted.messages,
            faults: self.counted.faults,
            refused: self.counted.refused,
            work: self.counted.work,
            acknowledged: self.counted.acknowledged,
            notes: self.counted.notes,
            marks: marks::take(),
            trace_tail: self.trace.tail(),
            scenario: Scenario {
                head: self.head,
                knobs: self.knobs,
                mutation: self.mutation,
                expect: self.expect,
                events: self.directed.unwrap_or(self.record),
                exceptions: exceptions.collect(),
                trace: Some(trace_hash),
            },
            trace: self.options.keep_trace.then(|| self.trace.into_text()),
            timeline,
            verdict,
        };
        Run { report, figures, details: self.director.meter.details.unwrap_or_default() }
    }

    pub fn has_failed(&self) -> bool {
        matches!(self.verdict, Some(Verdict::Fail { .. }))
    }

    // Functions that faults call.

    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    pub fn ids(&self) -> Vec<u64> {
        self.machines.keys().copied().collect()
    }

    pub fn knobs(&self) -> &Knobs {
        &self.knobs
    }

    pub fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    pub fn machine(&mut self, id: u64) -> &mut Machine {
        self.machines.get_mut(&id).expect("a member of this world")
    }

    /// Whether this member runs, and serves clients.
    pub fn is_up(&self, id: u64) -> bool {
        self.is_running(id) && self.machines[&id].place != Place::Wiped
    }

    /// Whether this machine has a process, even if that is a wiped member.
    fn is_running(&self, id: u64) -> bool {
        self.machines.get(&id).is_some_and(|machine| machine.member.is_up())
    }

    /// Adds a line to the trace.
    pub fn say(&mut self, what: &str) {
        self.trace.line(self.now_us, format_args!("{what}"));
    }

    // The event loop.

    fn begin(&mut self, lines: Vec<scenario::Event>) {
        if self.knobs.restored_puts > 0 {
            self.guarded(World::restore);
        }
        for id in 1..=self.knobs.members {
            self.after(0, id, 0, What::Start);
        }
        let core_us = self.knobs.safety_ms * 1_000;
        let rest_us = core_us + self.knobs.core_ms * 1_000;
        self.after(core_us, 0, 0, What::CoreBegins);
        self.after(core_us + 2, 0, 0, What::CoreStands);
        self.after(rest_us, 0, 0, What::RestBegins);
        self.guarded(World::show_bucket);
        self.operator_begins();
        self.plan_flood(0);
        self.poll_connections();
        if self.seed.is_some() {
            for client in 1..=self.knobs.clients {
                self.think(client);
            }
            self.next_fault();
            self.script(core_us + 1, What::DrawOut);
        }
        for line in lines {
            let what = match line.what {
                scenario::What::Client { client, member, operation } => What::Play { client, member, operation },
                scenario::What::Fault(fault) => What::Strike(fault),
            };
            self.script(line.at_us, what);
        }
    }

    fn happen(&mut self, happening: Happening) -> Result<(), Failure> {
        let Happening { member, boot, what } = happening;
        let _inside = profiler::inside(what.part());
        if member != 0 {
            return self.happen_unless_stalled(member, boot, what);
        }
        match what {
            What::Ask { client } => self.ask(client),
            What::Play { client, member, operation } => self.play(client, member, operation),
            What::TimeOut { client, number } => self.time_out(client, number),
            What::Look { client, number, view } => self.look(client, number, &view),
            What::Hear { stream, response } => self.hear(stream, response),
            What::V2Hear { member, notice } => self.v2_hear(member, &notice),
            What::Renew { lease, turn } => self.renew_due(lease, turn),
            What::LeaseCall { call, step } => self.call_step(call, step),
            What::FormerClient { turn, lease } => self.former_client(turn, lease),
            What::BucketArrival(arrival) => self.bucket_arrival(*arrival),
            What::ShowBucket => self.show_bucket(),
            What::OperatorPoll => self.operator_poll(),
            What::Flood { round } => {
                self.flood(round);
                Ok(())
            }
            What::Replace(work) => {
                self.replace(work);
                Ok(())
            }
            What::PollConnections => {
                self.poll_connections();
                Ok(())
            }
            What::Direct => self.direct(),
            What::FirstElection => {
                self.hasten_first_election();
                Ok(())
            }
            What::DrawFault => self.draw_fault(),
            What::Strike(fault) => self.strike(fault),
            What::FaultOver(number) => self.fault_over(number),
            What::DiskReturns { member } => self.disk_returns(member),
            What::CoreBegins => self.core_begins(),
            What::DrawOut => self.draw_out(),
            What::CoreStands => self.core_stands(),
            What::RestBegins => self.rest_begins(),
            _ => unreachable!("an event of a member without one"),
        }
    }

    fn guarded(&mut self, what: impl FnOnce(&mut World) -> Result<(), Failure>) {
        let outcome = catch_unwind(AssertUnwindSafe(|| what(self))).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned())).unwrap_or_default();
            Err(Failure { checker: "panic", place: "the product panics", story: text })
        });
        self.note(outcome);
    }

    /// Records a failure. Only the first failure of a run counts.
    fn note(&mut self, outcome: Result<(), Failure>) {
        if let Err(Failure { checker, place, story }) = outcome
            && !self.has_failed()
        {
            self.trace.line(self.now_us, format_args!("FAILURE {checker}: {place}"));
            self.verdict = Some(Verdict::Fail { checker, place, story });
        }
    }

    /// Shows an event to all checkers.
    fn show(&mut self, seen: &Seen) -> Result<(), Failure> {
        if self.wiped.hides(seen) {
            return Ok(());
        }
        self.director.see(self.now_us, seen);
        show(&mut self.checkers, &mut self.verdict, self.now_us, seen)
    }

    fn check_the_end(&mut self) -> Result<(), Failure> {
        let members = self.members();
        let end = self.machines.values().filter(|m| members.contains(&m.member.id()));
        let end: Vec<_> = end.map(|m| (m.member.id(), m.member.status(), m.member.view())).collect();
        for (id, status, view) in end {
            let (Some(status), Some(view)) = (status, view) else {
                let story = format!("member {id} is down at the end: {}", self.machines[&id].ended_by);
                return Err(Failure { checker: "process", place: "a member does not come back", story });
            };
            self.show(&Seen::AtRest { status: &status, view: &view })?;
            self.show_v2_tree(id)?;
        }
        self.open_to_the_end()?;
        self.show_bucket()?;
        self.show(&Seen::Over)
    }

    fn complete(&self, mut timeline: Timeline, verdict: &Verdict) -> Timeline {
        timeline.end_us = self.now_us;
        timeline.lines = self.trace.text().lines().map(str::to_owned).collect();
        self.bars_to_the_end(&mut timeline);
        if let Verdict::Fail { checker, place, story } = verdict {
            timeline.verdict = Some(timeline::Verdict::new(checker, place, story));
        }
        timeline
    }

    // Scheduling.

    fn clock_of(&self, id: u64) -> Instant {
        self.machines[&id].clock.now(self.now_us)
    }

    /// The time at which a request expires that this member makes now.
    fn expires_at(&self, id: u64) -> Instant {
        Instant(self.clock_of(id).0 + self.knobs.request_timeout_ms)
    }

    fn after(&mut self, wait_us: u64, member: u64, boot: u64, what: What) {
        self.monitor.scheduled(self.now_us, wait_us, member, &what);
        self.at(self.now_us + wait_us, Class::World, Happening { member, boot, what });
    }

    /// Schedules a client operation or a fault. It precedes all events of [`Class::World`] at the same time.
    fn script(&mut self, at_us: u64, what: What) {
        self.at(at_us, Class::Script, Happening { member: 0, boot: 0, what });
    }

    fn at(&mut self, at_us: u64, class: Class, happening: Happening) {
        self.sequence += 1;
        self.events.insert((at_us, class, self.sequence), happening);
    }
}

/// A failure, which ends the run. `checker` and `place` are its signature, by which failures are grouped.
struct Failure {
    checker: &'static str,
    place: &'static str,
    story: String,
}

fn show(
    checkers: &mut [Box<dyn Checker>],
    verdict: &mut Option<Verdict>,
    now_us: u64,
    seen: &Seen,
) -> Result<(), Failure> {
    let _inside = profiler::inside(Part::Checkers);
    for checker in checkers {
        match checker.see(now_us, seen) {
            Ok(()) => {}
            Err(objection) if objection.undecided => {
                verdict.get_or_insert(Verdict::Unknown { checker: checker.name(), story: objection.story });
            }
            Err(objection) => {
                let (checker, place) = (checker.name(), objection.place);
                return Err(Failure { checker, place, story: objection.story });
            }
        }
    }
    Ok(())
}

/// How the trace describes the effect of a crash on unsynced data.
fn loss_name(loss: Loss) -> &'static str {
    match loss {
        Loss::Everything => "everything unsynced is lost",
        Loss::Nothing => "nothing is lost",
        Loss::Prefix => "the first unsynced changes survive",
        Loss::Sectors => "some unsynced sectors survive",
    }
}
