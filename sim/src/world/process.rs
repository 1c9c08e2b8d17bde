//! The ends of a member's process, the power cuts that are planned for it, and its supervisor.

use lockstep_core::member::life_cycle::{old_copy_reason, record_stop};
use lockstep_core::member::repair::Cause;
use lockstep_core::member::repair::Part;

use super::events::{Replacement, What};
use super::fleet::deeds::Deed;
use super::site::{Failure, Site};
use super::{Simulation, drawing, transport};
use crate::check::Seen;
use crate::choices::Point;
use crate::disk::Loss;
use crate::facts::RepairFact;
use crate::facts::{BUG, Fact};
use crate::machine::Place;
use crate::words::print_time;

/// A power cut can be planned for a future disk operation. If that operation has not happened after this time, the
/// power fails anyway.
const FUSE_US: u64 = 300_000;
/// The delay before a stopped process is started again, once no fault keeps it down any more.
pub(super) const OPERATOR_US: u64 = 100_000;
/// The same in a run with an operator, whose members may refuse to start for a long time.
const RESTART_US: u64 = 1_000_000;

/// The interval at which the operator asks for the next change, or repeats it.
pub(super) const REPLACE_US: u64 = 1_000_000;

pub(super) const NO_START: &str = "a member does not start";
pub(super) const REFUSED: &str = "a member that has its data is refused";

impl Simulation {
    /// The power fails now, and is back after `down_us`. If nothing is lost, only the process was killed.
    pub(super) fn crash(&mut self, id: u64, loss: Loss, down_us: u64) {
        self.site.say(&format!("{id:x} crashes, {}, back in {}", loss_name(loss), print_time(down_us)));
        let machine = self.site.machines.get_mut(&id).expect("a member of this world");
        machine.crashes += 1;
        machine.fuse = None;
        let (crash, choices) = (machine.crashes, &mut self.site.choices);
        let mut nth = 0;
        machine.member.crash(loss, &mut |bound| {
            nth += 1;
            let point = Point::Kept { member: id, crash, nth };
            let value = choices.choose(point, |random| random.below(bound as u64));
            value.min(bound as u64 - 1) as usize
        });
        self.ended(id, "crash");
        // A fault may have planned this crash. Those within a repair are over at once.
        if down_us > OPERATOR_US {
            self.observe(id, Deed::Suffers { for_us: down_us });
        }
        if loss == Loss::Nothing {
            transport::hang_up(&mut self.site, id);
        }
        self.site.start_after(id, down_us);
    }

    /// SIGTERM: the process ends, and no written data is lost.
    pub(super) fn stop(&mut self, id: u64, down_us: u64) {
        self.site.say(&format!("{id:x} stops, back in {}", print_time(down_us)));
        self.site.machine(id).member.kill();
        self.ended(id, "stop");
        transport::hang_up(&mut self.site, id);
        self.site.start_after(id, down_us);
    }

    /// Kills the process of a machine, if it has one. The supervisor starts the next one after its pause.
    pub(super) fn kill(&mut self, id: u64, why: &str) {
        self.end_process(id, why);
        self.site.restart_after(id, RESTART_US);
    }

    /// The member has applied its removal, or believes a peer that reports it.
    pub(super) fn leave(&mut self, id: u64) -> Result<(), Failure> {
        let (site, files) = (&self.site, self.site.files_of(id));
        let running = site.running(id).expect("it has an event");
        let (local, membership) = (running.local, running.membership());
        let heard = Vec::from_iter(membership.members().map(|peer| site.hear(id, &peer.peer_urls[0])));
        let reason = old_copy_reason(local, membership, running.border.is_awaited(), &heard);
        if running.is_left_out {
            let _ = files.set_left_out();
        } else if let Some(reason) = reason.filter(|_| site.repair_flags().auto_rejoin) {
            let _ = record_stop(site.repair_flags(), &files, Cause::OldCopy(None), reason);
        }
        if site.is_operated() || site.was_wiped(id) || site.cluster.belongs(id) {
            return self.exit(id, "stops: it was removed", Some(REFUSED));
        }
        self.site.say(&format!("{id:x} was removed, and stops"));
        self.retire(id, Place::Gone, "removed");
        Ok(())
    }

    /// The process ends by its own decision, or because the power has failed. `objection` is the rule that this breaks,
    /// unless a fault or an operator is the cause.
    pub(super) fn exit(&mut self, id: u64, reason: &str, objection: Option<&'static str>) -> Result<(), Failure> {
        let fail = |place| Err(Failure { checker: "process", place, story: format!("member {id} {reason}") });
        let (has_booted, is_wiped) = (self.site.peerings.contains_key(&id), self.site.was_wiped(id));
        if reason.contains(BUG) {
            return fail(objection.unwrap_or(NO_START));
        }
        if self.site.machines[&id].member.disk().crashed() {
            if !has_booted {
                self.site.say(&format!("{id:x} dies starting"));
            }
            let (loss, down_us) = self.site.machine(id).fuse.take().unwrap_or((Loss::Everything, OPERATOR_US));
            self.crash(id, loss, down_us);
            return Ok(());
        }
        self.site.report(id, reason);
        self.observe(id, Deed::Exits(reason));
        self.end_process(id, reason);
        let machine = &self.site.machines[&id];
        match objection {
            _ if self.site.is_operated() => self.site.restart_after(id, RESTART_US),
            Some(_) if is_wiped => self.take_out(id),
            _ if !has_booted && !is_wiped && !self.site.cluster.belongs(id) => self.retire(id, Place::Gone, "removed"),
            Some(place) if !machine.may_fail() => return fail(place),
            // The end of the fault starts it.
            Some(_) if machine.damaged > 0 => {}
            _ => self.site.start_after(id, OPERATOR_US),
        }
        Ok(())
    }

    /// Only the end of a process that has booted is an event for checkers and peers.
    pub(super) fn end_process(&mut self, id: u64, why: &str) {
        let machine = self.site.machine(id);
        machine.member.kill();
        (machine.patient, machine.callers) = (None, None);
        why.clone_into(&mut machine.ended_by);
        if self.site.peerings.contains_key(&id) {
            self.ended(id, why);
            transport::hang_up(&mut self.site, id);
        }
    }

    pub(super) fn ended(&mut self, id: u64, why: &str) {
        let machine = self.site.machine(id);
        (machine.patient, machine.callers) = (None, None);
        self.site.peerings.remove(&id);
        why.clone_into(&mut self.site.machine(id).ended_by);
        drawing::draw_death(&mut self.site, id, why);
        let shown = self.site.show(&Seen::Ended { member: id });
        self.site.note(shown);
        self.clients.drop_client_connections(&mut self.site, id);
        self.watches.drop_watch_streams(&mut self.site, &mut self.clients, id);
        self.keep_alives.drop_streams(&mut self.site, id);
        self.lock_calls.drop_lock_calls(&mut self.site, &mut self.clients, id);
        self.v2_watches.drop_v2_watches(id);
    }

    /// Stops a machine for good. `place` says whether its member was removed or the machine was lost.
    pub(super) fn retire(&mut self, id: u64, place: Place, why: &str) {
        let machine = self.site.machine(id);
        (machine.patient, machine.callers) = (None, None);
        if place != Place::Wiped {
            self.site.tell(id, Fact::Repair(RepairFact::GivenUp));
        }
        let machine = self.site.machine(id);
        machine.place = place;
        machine.member.disk().crash_after(u64::MAX);
        if machine.member.is_up() {
            machine.member.kill();
            self.ended(id, why);
        }
    }

    /// Removes a machine permanently, together with its disk.
    pub(crate) fn lose(&mut self, id: u64) {
        self.site.say(&format!("{id:x} is lost, and its disk with it"));
        self.retire(id, Place::Lost, "lost");
        let shown = self.site.show(&Seen::Lost { member: id });
        self.site.note(shown);
    }

    /// The member has lost its log and its store.
    pub(super) fn forget_member(&mut self, id: u64, why: &str) {
        self.retire(id, Place::Wiped, why);
        self.write_off(id);
    }

    /// From now on, the checkers take this member for lost.
    pub(super) fn write_off(&mut self, id: u64) {
        self.site.machine(id).place = Place::Wiped;
        let shown = self.site.show(&Seen::Lost { member: id });
        self.site.note(shown);
        self.site.wiped.members.insert(id);
        if self.site.knobs.auto_rejoin > 0 {
            self.site.needs_repair(id, Part::Log);
        }
    }

    /// The process of a wiped member has ended by its own decision. The operator takes the machine out.
    pub(super) fn take_out(&mut self, id: u64) {
        self.retire(id, Place::Lost, "wiped");
        self.site.after(REPLACE_US, 0, 0, What::Replace(Replacement { wiped: id, spare: None, by: id }));
    }
}

impl Site {
    /// Says what has become of the process, unless that is no news.
    pub(super) fn report(&mut self, id: u64, state: &str) {
        if self.machines[&id].trouble != state {
            self.say(&format!("{id:x} {state}"));
            state.clone_into(&mut self.machine(id).trouble);
        }
    }
}

/// Plans a power cut: `operations` more disk operations that change data succeed, and the power fails during the
/// one after them. If there are too few operations, the power fails after [`FUSE_US`].
pub(super) fn crash_after(site: &mut Site, id: u64, operations: u64, loss: Loss, down_us: u64) {
    plan_power_cut(site, id, loss, down_us);
    site.machine(id).member.disk().crash_after(operations);
}

/// Sets what the next power cut loses, and how long the machine is down afterwards. The caller must also tell
/// the machine's disk at which operation the power fails.
pub(super) fn plan_power_cut(site: &mut Site, id: u64, loss: Loss, down_us: u64) {
    let machine = site.machine(id);
    machine.fuse = Some((loss, down_us));
    let boot = machine.boot;
    site.after(FUSE_US, id, boot, What::Fuse);
}

/// Restarts the members that are down and no longer affected by a fault.
pub(super) fn restart_stopped(site: &mut Site) {
    for id in site.ids() {
        let machine = &site.machines[&id];
        let is_wanted = machine.place == Place::Member && !site.must_stay_down(id);
        if !machine.has_process() && machine.damaged == 0 && is_wanted {
            site.start_after(id, OPERATOR_US);
        }
    }
}

/// Cancels a planned power cut.
pub(super) fn put_out_fuse(site: &mut Site, id: u64) {
    let machine = site.machine(id);
    machine.fuse = None;
    machine.member.disk().crash_after(u64::MAX);
}

/// If this member is down, starts it soon, even if its start was planned for later.
pub(super) fn start_soon(site: &mut Site, id: u64) {
    site.machine(id).starting = false;
    let rejoins = site.machines[&id].place == Place::Wiped && site.knobs.auto_rejoin > 0;
    if !site.machines[&id].has_process() && (site.takes_part(id) || rejoins) {
        site.start_after(id, OPERATOR_US);
    }
}

/// Executes the events that a pause has deferred. If the process has been paused again, the events wait until
/// the new pause is over.
pub(super) fn resume(site: &mut Site, id: u64) {
    let until_us = site.machines[&id].paused_until_us;
    if until_us > site.now_us && site.deferred.contains_key(&id) {
        return site.at_boot(until_us, id, 0, What::Resume);
    }
    for (paused, boot, what) in site.deferred.remove(&id).unwrap_or_default() {
        // A message that outlives its connection is late for a process that has started during the pause.
        if boot == 0 && paused != site.boot_of(id) && matches!(what, What::Arrive(..)) {
            site.tell(id, Fact::Straggler { until_us: site.now_us });
        }
        site.after(0, id, boot, what);
    }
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
