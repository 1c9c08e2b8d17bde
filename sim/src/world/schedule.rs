//! The fault schedule and the three phases of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::{Failure, Phase, What, World};
use crate::check::Seen;
use crate::fault::budget::{Budget, Standing};
use crate::fault::left_out::LeftOut;
use crate::fault::{self, DrawContext, Fault};
use crate::knobs::Knobs;
use crate::random::{Purpose, Random};
use crate::{scenario, timeline};

/// The number of attempts to draw a fault. An attempt fails if the drawn kind of fault is impossible in the current
/// state of the cluster.
const ATTEMPTS: usize = 4;

pub(super) struct FaultSchedule {
    random: Option<Random>,
    budget: Budget,
    struck: u64,
    lasting: BTreeMap<u64, Lasting>,
    /// Members that are left out of the liveness phase. `true`: the member is down; `false`: it runs, but some or
    /// all of its links are cut, or its disk hangs.
    out: BTreeMap<u64, bool>,
    /// (from, to, number) of a message -> the index of its arrow in the timeline.
    pub(super) arrows: BTreeMap<(u64, u64, u64), usize>,
}

struct Lasting {
    fault: Rc<dyn Fault>,
    bar: usize,
    is_drawn: bool,
}

impl FaultSchedule {
    pub(super) fn new(seed: Option<u64>) -> FaultSchedule {
        FaultSchedule {
            random: seed.map(|seed| Random::new(seed, Purpose::Process)),
            budget: Budget::default(),
            struck: 0,
            lasting: BTreeMap::new(),
            out: BTreeMap::new(),
            arrows: BTreeMap::new(),
        }
    }

    pub(super) fn is_drawn(&self) -> bool {
        self.random.is_some()
    }

    /// Whether this member is left out of the liveness phase.
    pub(super) fn is_out(&self, id: u64) -> bool {
        self.out.contains_key(&id)
    }

    fn is_dead(&self, id: u64) -> bool {
        self.out.get(&id).copied().unwrap_or(false)
    }
}

impl World {
    // Functions that the fault `out` calls.

    pub fn put_out(&mut self, id: u64, dead: bool) {
        self.schedule.out.insert(id, dead);
        if dead && self.is_up(id) {
            self.machine(id).member.kill();
            self.ended(id, "stays out");
        }
    }

    pub fn put_in(&mut self, id: u64) {
        self.schedule.out.remove(&id);
    }

    pub(super) fn must_stay_down(&self, id: u64) -> bool {
        self.schedule.is_dead(id)
    }

    // Drawn and scripted faults.

    pub(super) fn next_fault(&mut self) {
        let every_us = self.knobs.fault_every_ms * 1_000;
        if let Some(random) = &mut self.schedule.random
            && every_us > 0
        {
            let wait_us = random.between(1, 2 * every_us);
            self.script(self.now_us + wait_us, What::DrawFault);
        }
    }

    pub(super) fn draw_fault(&mut self) -> Result<(), Failure> {
        if self.phase != Phase::Safety {
            return Ok(());
        }
        self.next_fault();
        let kinds: Vec<_> = fault::KINDS
            .iter()
            .filter(|kind| self.knobs.faults.contains(kind.name))
            .chain(self.own.faults)
            .filter(|kind| !self.options.without.contains(kind.name))
            .collect();
        let knobs = self.knobs.clone();
        let sight = self.sight(&knobs);
        let Some(random) = self.schedule.random.as_mut().filter(|_| !kinds.is_empty()) else { return Ok(()) };
        let drawn = (0..ATTEMPTS).find_map(|_| (random.pick(&kinds).draw)(random, &sight));
        let Some(fault) = drawn else { return Ok(()) };
        let standing = self.standing();
        if let Err(why) = self.admit_wipe(&*fault).and_then(|()| self.schedule.budget.admit(&*fault, standing)) {
            // Refused faults are not written to the trace: the record of this run does not contain them, and a
            // replay of the record must produce the same trace.
            *self.counted.refused.entry(fault.kind()).or_default() += 1;
            self.counted.notes.push(format!("{}: the budget refuses {fault}: {why}", fault::print_time(self.now_us)));
            return Ok(());
        }
        self.strike_now(fault.into(), true)
    }

    /// Injects a scripted fault. The fault budget does not limit scripted faults.
    pub(super) fn strike(&mut self, fault: Rc<dyn Fault>) -> Result<(), Failure> {
        if fault.step().is_some() {
            self.director.plan(self.now_us, scenario::What::Fault(fault));
            return self.direct();
        }
        self.strike_now(fault, false)
    }

    fn strike_now(&mut self, fault: Rc<dyn Fault>, is_drawn: bool) -> Result<(), Failure> {
        let line = self.trace.line(self.now_us, format_args!("fault {fault}"));
        self.record.push(scenario::Event { at_us: self.now_us, what: scenario::What::Fault(fault.clone()) });
        self.health_changes(&*fault);
        if let Err(why) = fault.strike(self) {
            self.say(&format!("it has no effect: {why}"));
            if is_drawn {
                self.schedule.budget.over(&*fault);
            } else {
                self.director.note(self.now_us, &fault, &why);
            }
            return Ok(());
        }
        *self.counted.faults.entry(fault.kind()).or_default() += 1;
        let bar = self.draw_bar(&*fault, line);
        let Some(lasts_us) = fault.lasts_us() else {
            if is_drawn {
                self.schedule.budget.over(&*fault);
            }
            return Ok(());
        };
        self.schedule.struck += 1;
        let number = self.schedule.struck;
        if let Some(over_us) = self.now_us.checked_add(lasts_us) {
            self.after(over_us - self.now_us, 0, 0, What::FaultOver(number));
        }
        self.schedule.lasting.insert(number, Lasting { fault, bar, is_drawn });
        self.wake_all();
        Ok(())
    }

    pub(super) fn fault_over(&mut self, number: u64) -> Result<(), Failure> {
        let Some(Lasting { fault, bar, is_drawn }) = self.schedule.lasting.remove(&number) else { return Ok(()) };
        self.say(&format!("over: {fault}"));
        fault.end(self);
        self.health_changes(&*fault);
        if is_drawn {
            self.schedule.budget.over(&*fault);
        }
        if let Some(bar) = self.timeline.as_mut().and_then(|timeline| timeline.faults.get_mut(bar)) {
            bar.to_us = self.now_us;
        }
        self.restart_stopped();
        self.wake_all();
        Ok(())
    }

    fn all_over(&mut self) -> Result<(), Failure> {
        for number in self.schedule.lasting.keys().copied().collect::<Vec<_>>() {
            self.fault_over(number)?;
        }
        for id in self.ids() {
            let now_us = self.now_us;
            let machine = self.machine(id);
            machine.paused_until_us = machine.paused_until_us.min(now_us);
            machine.crash_in_commit = None;
            machine.crash_after_defragment = None;
            self.resume(id);
            self.put_out_fuse(id);
            self.start_soon(id);
        }
        self.restart_stopped();
        Ok(())
    }

    // The start of each phase.

    pub(super) fn core_begins(&mut self) -> Result<(), Failure> {
        self.say("the safety phase is over");
        self.all_over()?;
        self.lift_quotas();
        self.phase = Phase::Core;
        if let Some(timeline) = &mut self.timeline {
            timeline.core_us = Some(self.now_us);
        }
        Ok(())
    }

    pub(super) fn draw_out(&mut self) -> Result<(), Failure> {
        let mut knobs = self.knobs.clone();
        knobs.faults.retain(|kind| !self.options.without.contains(kind));
        let sight = self.sight(&knobs);
        let Some(random) = &mut self.schedule.random else { return Ok(()) };
        if self.knobs.fault_every_ms == 0 || self.options.without.contains(fault::left_out::KIND.name) {
            return Ok(());
        }
        let outs = LeftOut::draw(random, &sight);
        let (standing, mut away) = (self.standing(), BTreeSet::new());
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
        let members: Vec<u64> = self.members().into_iter().filter(|id| !self.schedule.is_out(*id)).collect();
        // The fault budget does not limit a scenario, so a scenario may leave out too many members.
        if !self.has_quorum_of(&members) {
            self.say("too few are left for a majority");
            return Ok(());
        }
        let clients = self.client_ids();
        self.say(&format!("members {} must get on alone", fault::print_members(&members)));
        self.show_clocks()?;
        self.show(&Seen::Core { members: &members, clients: &clients })
    }

    pub(super) fn rest_begins(&mut self) -> Result<(), Failure> {
        self.say("everyone is well");
        self.phase = Phase::Rest;
        self.readers_hurry();
        self.retire_removed();
        self.all_over()?;
        if let Some(timeline) = &mut self.timeline {
            timeline.rest_us = Some(self.now_us);
        }
        self.show_clocks()?;
        self.show(&Seen::Healed)
    }

    fn sight<'a>(&self, knobs: &'a Knobs) -> DrawContext<'a> {
        let members: Vec<u64> = self.ids().into_iter().filter(|id| self.takes_part(*id)).collect();
        let up = members.iter().copied().filter(|id| self.is_up(*id)).collect();
        let disks = self.machines.iter().map(|(id, machine)| (*id, machine.member.disk().clone())).collect();
        let Standing { voters, learners, lost, .. } = self.standing();
        let voters: Vec<u64> = voters.last().into_iter().flatten().copied().collect();
        let lost = voters.iter().copied().filter(|id| lost.contains(id)).collect();
        let spares = self.spares();
        let learners = learners.into_iter().collect();
        DrawContext { knobs, members, up, voters, learners, lost, spares, leaders: self.leaders(), disks }
    }

    fn wake_all(&mut self) {
        for id in self.ids() {
            self.wake(id);
        }
    }

    // The timeline, from which pictures are drawn.

    fn draw_bar(&mut self, fault: &dyn Fault, line: u64) -> usize {
        let now_us = self.now_us;
        let Some(timeline) = &mut self.timeline else { return usize::MAX };
        timeline.faults.push(timeline::Bar {
            from_us: now_us,
            to_us: now_us,
            members: fault.members(),
            kind: fault.kind(),
            text: fault.to_string(),
            line,
        });
        timeline.faults.len() - 1
    }

    pub(super) fn bars_to_the_end(&self, timeline: &mut timeline::Timeline) {
        for lasting in self.schedule.lasting.values() {
            if let Some(bar) = timeline.faults.get_mut(lasting.bar) {
                bar.to_us = self.now_us;
            }
        }
    }
}
