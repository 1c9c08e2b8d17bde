//! The fault schedule and the three phases of a run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use super::events::What;
use super::fleet::deeds::Deed;
use super::site::{Failure, Phase, Site};
use super::traps::TRAP_KINDS;
use super::{Simulation, drawing, episode, health, operator, plot, process, wiped};
use crate::check::Seen;
use crate::fault::budget::{Budget, Standing};
use crate::fault::change::REPLICA;
use crate::fault::left_out::LeftOut;
use crate::fault::{self, DrawContext, Fault};
use crate::knobs::Knobs;
use crate::random::{Purpose, Random};
use crate::{scenario, timeline, words};

/// The number of attempts to draw a fault. An attempt fails if the drawn kind of fault is impossible in the current
/// state of the cluster.
const ATTEMPTS: usize = 4;
/// The number of attempts to draw a fault of one kind that hits a certain member.
const AIMS: usize = 16;
/// A running member seldom reads its files again. So half of these faults are followed at once by one of [`CRASHES`].
const READ_AT_START: &[&str] = &["rot-wal", "rot-store", "corrupt", "read-error"];
const CRASHES: &[&str] = &["crash", "crash-prefix", "crash-torn"];
/// The pause between two requests for a replica.
const REPLICA_US: u64 = 600_000;

#[derive(Default)]
pub(super) struct FaultSchedule {
    random: Option<Random>,
    budget: Budget,
    struck: u64,
    /// In an episode: how many faults may still be drawn.
    left: Option<u64>,
    /// The steps of the plot that are still to come, and its member `A`.
    plot: VecDeque<String>,
    victim: Option<u64>,
    lasting: BTreeMap<u64, Lasting>,
}

struct Lasting {
    fault: Rc<dyn Fault>,
    bar: usize,
    is_drawn: bool,
}

impl FaultSchedule {
    pub(super) fn new(seed: Option<u64>) -> FaultSchedule {
        FaultSchedule { random: seed.map(|seed| Random::new(seed, Purpose::Process)), ..FaultSchedule::default() }
    }

    pub(super) fn is_drawn(&self) -> bool {
        self.random.is_some()
    }
}

impl Simulation {
    pub(crate) fn put_out(&mut self, id: u64, dead: bool) {
        self.site.out.insert(id, dead);
        if dead && fault::Target::is_up(self, id) {
            self.site.machine(id).member.kill();
            self.ended(id, "stays out");
        }
    }

    pub(crate) fn put_in(&mut self, id: u64) {
        self.site.out.remove(&id);
    }

    pub(super) fn plan_faults(&mut self, seed: u64) {
        if self.site.knobs.replicas > 0 && !self.options.without.contains(REPLICA.name) {
            self.site.script(2 * REPLICA_US, What::AddReplicas(self.site.knobs.replicas));
        }
        self.site.knobs.replicas = 0;
        let Some(plot) = self.site.knobs.episode.clone() else {
            self.next_fault();
            return self.site.script(self.site.knobs.safety_ms * 1_000 + 1, What::DrawOut);
        };
        // A record lists its faults, and does not need this setting.
        self.site.knobs.episode = None;
        self.schedule.plot = plot::steps(&plot).map(|(_, fault)| fault).collect();
        self.schedule.left = Some(episode::MOST_FAULTS);
        if let Some(links) =
            episode::links(seed, &self.site.knobs).filter(|it| !self.options.without.contains(it.kind()))
        {
            self.site.script(0, What::Strike(links));
        }
        if self.site.knobs.fault_every_ms > 0 {
            episode::fault_times_us(seed, &plot).into_iter().for_each(|at_us| self.site.script(at_us, What::DrawFault));
        }
    }

    /// Asks for one replica after the other, until the cluster has so many.
    pub(super) fn add_replicas(&mut self, count: u64) -> Result<(), Failure> {
        let site = &mut self.site;
        let added = site.members().into_iter().filter(|id| site.has_replica_flag(*id)).count() as u64;
        if added >= count || site.phase != Phase::Safety {
            return Ok(());
        }
        site.script(site.now_us + REPLICA_US, What::AddReplicas(count));
        let mut sight = sight(site, &site.knobs);
        // A request may be late instead of lost, so it is repeated for the same machine.
        sight.spares.sort_unstable();
        sight.up.retain(|id| sight.leaders.contains(id));
        let fault = aim(&REPLICA, 0, &mut Random::new(site.now_us, Purpose::Process), &sight);
        fault.filter(|fault| self.admit(&**fault)).map_or(Ok(()), |fault| self.strike_now(fault, true))
    }

    fn next_fault(&mut self) {
        let every_us = self.site.knobs.fault_every_ms * 1_000;
        if let Some(random) = &mut self.schedule.random
            && every_us > 0
        {
            let wait_us = random.between(1, 2 * every_us);
            self.site.script(self.site.now_us + wait_us, What::DrawFault);
        }
    }

    pub(super) fn draw_fault(&mut self) -> Result<(), Failure> {
        if self.site.phase == Phase::Safety && self.schedule.left.is_none() {
            self.next_fault();
        }
        let Some(step) = self.schedule.plot.pop_front() else { return self.draw_among(|_| true, 0) };
        let sight = sight(&self.site, &self.site.knobs);
        let random = self.schedule.random.as_mut().expect("a plot has a seed");
        let victim = *self.schedule.victim.get_or_insert_with(|| fault::links::anyone(random, &sight).unwrap_or(1));
        let line = plot::cast(step, victim, sight.knobs);
        let (kind, rest) = line.split_once(' ').unwrap_or((&line, "0"));
        let kind = fault::kind(kind).filter(|kind| !self.options.without.contains(kind.name));
        let fault = kind.and_then(|kind| match rest.parse() {
            Ok(member) => aim(kind, member, random, &sight),
            Err(_) => scenario::parse_fault(&line, sight.knobs.machines()).ok(),
        });
        fault.filter(|fault| self.admit(&**fault)).map_or(Ok(()), |fault| self.strike_now(fault, true))
    }

    /// Mostly, the fault hits the member that has hit the mark.
    pub(super) fn spring_trap(&mut self, member: u64) -> Result<(), Failure> {
        let is_aimed = self.schedule.random.as_mut().is_some_and(|random| random.permille(750));
        self.draw_among(|kind| TRAP_KINDS.contains(&kind), if is_aimed { member } else { 0 })
    }

    /// From now on, the time of the fork decides about the faults, too. The first one comes at once.
    pub(super) fn fork(&mut self) -> Result<(), Failure> {
        let seed = self.seed.unwrap_or_default() ^ self.site.now_us.rotate_left(32);
        self.schedule.random = Some(Random::new(seed, Purpose::Process));
        self.schedule.left = self.schedule.left.map(|left| left.max(1));
        self.traps.draw_from(seed);
        self.spring_trap(0)
    }

    /// Draws a fault of one of the run's kinds, and injects it. Unless `member` is 0, the fault hits that member.
    fn draw_among(&mut self, is_wanted: fn(&str) -> bool, member: u64) -> Result<(), Failure> {
        if self.site.phase != Phase::Safety || self.schedule.left == Some(0) {
            return Ok(());
        }
        let kinds: Vec<_> = fault::KINDS
            .iter()
            .filter(|kind| self.site.knobs.faults.contains(kind.name))
            .chain(self.own.faults)
            .filter(|kind| is_wanted(kind.name) && !self.options.without.contains(kind.name))
            .collect();
        let knobs = self.site.knobs.clone();
        let sight = sight(&self.site, &knobs);
        let Some(random) = self.schedule.random.as_mut().filter(|_| !kinds.is_empty()) else { return Ok(()) };
        let drawn = (0..ATTEMPTS).find_map(|_| aim(random.pick::<&fault::Kind>(&kinds), member, random, &sight));
        let Some(fault) = drawn.filter(|fault| self.admit(&**fault)) else { return Ok(()) };
        let crashes =
            READ_AT_START.contains(&fault.kind()) && self.schedule.random.as_mut().is_some_and(|it| it.permille(500));
        let victim = fault.members().first().copied().filter(|_| crashes);
        // Damage and the crash that exposes it count as one fault.
        self.schedule.left = self.schedule.left.map(|left| left - u64::from(victim.is_none()));
        self.strike_now(fault, true)?;
        victim.map_or(Ok(()), |victim| self.draw_among(|kind| CRASHES.contains(&kind), victim))
    }

    /// Refused faults are not written to the trace: the record lacks them, and its replay must have the same trace.
    fn admit(&mut self, fault: &dyn Fault) -> bool {
        let site = &mut self.site;
        let verdict = wiped::admit_wipe(site, fault).and_then(|()| self.schedule.budget.admit(fault, site.standing()));
        let Err(why) = verdict else { return site.phase == Phase::Safety };
        *site.counted.refused.entry(fault.kind()).or_default() += 1;
        site.counted.notes.push(format!("{}: the budget refuses {fault}: {why}", words::print_time(site.now_us)));
        false
    }

    pub(super) fn strike_now(&mut self, fault: Rc<dyn Fault>, is_drawn: bool) -> Result<(), Failure> {
        let line = self.site.trace.line(self.site.now_us, format_args!("fault {fault}"));
        self.record.push(scenario::Event { at_us: self.site.now_us, what: scenario::What::Fault(fault.clone()) });
        health::health_changes(&mut self.site, &*fault);
        if let Err(why) = fault.strike(self) {
            self.site.say(&format!("it has no effect: {why}"));
            if is_drawn {
                self.schedule.budget.over(&*fault);
            } else {
                self.site.director.note(self.site.now_us, &fault, &why);
            }
            return Ok(());
        }
        *self.site.counted.faults.entry(fault.kind()).or_default() += 1;
        if fault.kind() != fault::operator::KIND.name {
            self.observe(0, Deed::Suffers { for_us: fault.lasts_us().unwrap_or(0) });
        }
        let bar = drawing::draw_bar(&mut self.site, &*fault, line);
        let Some(lasts_us) = fault.lasts_us() else {
            if is_drawn {
                self.schedule.budget.over(&*fault);
            }
            return Ok(());
        };
        self.schedule.struck += 1;
        let number = self.schedule.struck;
        if let Some(over_us) = self.site.now_us.checked_add(lasts_us) {
            self.site.after(over_us - self.site.now_us, 0, 0, What::FaultOver(number));
        }
        self.schedule.lasting.insert(number, Lasting { fault, bar, is_drawn });
        self.site.wake_all();
        Ok(())
    }

    pub(super) fn fault_over(&mut self, number: u64) -> Result<(), Failure> {
        let Some(Lasting { fault, bar, is_drawn }) = self.schedule.lasting.remove(&number) else { return Ok(()) };
        self.site.say(&format!("over: {fault}"));
        fault.end(self);
        health::health_changes(&mut self.site, &*fault);
        if is_drawn {
            self.schedule.budget.over(&*fault);
        }
        if let Some(bar) = self.site.timeline.as_mut().and_then(|timeline| timeline.faults.get_mut(bar)) {
            bar.to_us = self.site.now_us;
        }
        process::restart_stopped(&mut self.site);
        self.site.wake_all();
        Ok(())
    }

    fn all_over(&mut self) -> Result<(), Failure> {
        for number in self.schedule.lasting.keys().copied().collect::<Vec<_>>() {
            self.fault_over(number)?;
        }
        for id in self.site.ids() {
            let now_us = self.site.now_us;
            let machine = self.site.machine(id);
            machine.paused_until_us = machine.paused_until_us.min(now_us);
            machine.crash_in_commit = None;
            machine.crash_after_defragment = None;
            process::resume(&mut self.site, id);
            process::put_out_fuse(&mut self.site, id);
            process::start_soon(&mut self.site, id);
        }
        process::restart_stopped(&mut self.site);
        Ok(())
    }

    pub(super) fn core_begins(&mut self) -> Result<(), Failure> {
        self.site.say("the safety phase is over");
        self.times.ask(&mut self.site);
        self.all_over()?;
        operator::lift_quotas(&mut self.site);
        self.start_awaited_voters();
        self.site.phase = Phase::Core;
        if let Some(timeline) = &mut self.site.timeline {
            timeline.core_us = Some(self.site.now_us);
        }
        Ok(())
    }

    pub(super) fn draw_out(&mut self) -> Result<(), Failure> {
        let mut knobs = self.site.knobs.clone();
        knobs.faults.retain(|kind| !self.options.without.contains(kind));
        let sight = sight(&self.site, &knobs);
        let Some(random) = &mut self.schedule.random else { return Ok(()) };
        if self.site.knobs.fault_every_ms == 0 || self.options.without.contains(fault::left_out::KIND.name) {
            return Ok(());
        }
        let outs = LeftOut::draw(random, &sight);
        let (standing, mut away) = (self.site.standing(), BTreeSet::new());
        for out in outs {
            away.extend(out.members());
            if standing.bears(&away) {
                self.strike_now(Rc::new(out), true)?;
            } else {
                away.retain(|id| !out.members().contains(id));
            }
        }
        Ok(())
    }

    pub(super) fn core_stands(&mut self) -> Result<(), Failure> {
        let is_fit = |id: &u64| !self.site.is_out(*id) && self.site.machines[id].needs.is_none();
        let members: Vec<u64> = self.site.members().into_iter().filter(is_fit).collect();
        // The fault budget does not limit a scenario, so a scenario may leave out too many members.
        if !self.site.has_quorum_of(&members) {
            self.site.say("too few are left for a majority");
            return Ok(());
        }
        let clients = self.clients.client_ids(&self.site);
        self.site.say(&format!("members {} must get on alone", words::print_members(&members)));
        self.site.show_clocks()?;
        self.site.show(&Seen::Core { members: &members, clients: &clients })
    }

    pub(super) fn rest_begins(&mut self) -> Result<(), Failure> {
        self.site.say("everyone is well");
        self.site.phase = Phase::Rest;
        self.watches.readers_hurry(&mut self.site);
        self.retire_removed();
        self.start_awaited_voters();
        self.all_over()?;
        if let Some(timeline) = &mut self.site.timeline {
            timeline.rest_us = Some(self.site.now_us);
        }
        self.site.show_clocks()?;
        self.site.show(&Seen::Healed)
    }

    pub(super) fn bars_to_the_end(&self, timeline: &mut timeline::Timeline) {
        for lasting in self.schedule.lasting.values() {
            if let Some(bar) = timeline.faults.get_mut(lasting.bar) {
                bar.to_us = self.site.now_us;
            }
        }
    }
}

fn aim(kind: &fault::Kind, member: u64, random: &mut Random, sight: &DrawContext) -> Option<Rc<dyn Fault>> {
    let mut faults = (0..AIMS).map_while(|_| (kind.draw)(random, sight));
    faults.find(|fault| member == 0 || fault.members().contains(&member)).map(Rc::from)
}

fn sight<'a>(site: &Site, knobs: &'a Knobs) -> DrawContext<'a> {
    let members: Vec<u64> = site.ids().into_iter().filter(|id| site.takes_part(*id)).collect();
    let up = site.ids().into_iter().filter(|id| site.is_up(*id) || site.machines[id].patient.is_some()).collect();
    let disks = site.machines.iter().map(|(id, machine)| (*id, machine.member.disk().clone())).collect();
    let Standing { voters, learners, lost, .. } = site.standing();
    let voters: Vec<u64> = voters.last().into_iter().flatten().copied().collect();
    let lost = voters.iter().copied().filter(|id| lost.contains(id)).collect();
    let spares = site.spares();
    let learners = learners.into_iter().collect();
    DrawContext { knobs, members, up, voters, learners, lost, spares, leaders: site.leaders(), disks }
}
