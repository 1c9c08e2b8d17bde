//! The life of a member's process: its starts, its ends, and the power cuts that are planned for it.

use super::events::What;
use super::site::{Failure, Site};
use super::{Simulation, drawing, guard, transport, v2};
use crate::check::Seen;
use crate::choices::Point;
use crate::disk::Loss;
use crate::facts::{BUG, Fact};
use crate::knobs::BEAT_US;
use crate::machine::Place;
use crate::words::print_time;

/// A power cut can be planned for a future disk operation. If that operation has not happened after this time, the
/// power fails anyway.
const FUSE_US: u64 = 300_000;
/// The delay before a stopped process is started again, once no fault keeps it down any more.
pub(super) const OPERATOR_US: u64 = 100_000;

impl Simulation {
    /// The power fails now, and is back after `down_us`. If nothing is lost, only the process was killed.
    pub(super) fn crash(&mut self, id: u64, loss: Loss, down_us: u64) {
        self.site.say(&format!("{id:x} crashes, {}, back in {}", loss_name(loss), print_time(down_us)));
        self.site.machine(id).patient = None;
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

    pub(super) fn start(&mut self, id: u64) -> Result<(), Failure> {
        self.site.machine(id).starting = false;
        if self.site.must_stay_down(id) || !matches!(self.site.machines[&id].place, Place::Member | Place::Wiped) {
            return Ok(());
        }
        if self.site.machines[&id].has_process() || !self.prepare_boot(id) {
            return Ok(());
        }
        self.boot_member(id)
    }

    pub(super) fn boot_member(&mut self, id: u64) -> Result<(), Failure> {
        let now_us = self.site.now_us;
        let machine = self.site.machines.get_mut(&id).expect("a member of this world");
        machine.member.set_clock(machine.clock.now(now_us));
        for (path, offset, mask) in machine.harmless.drain(..) {
            machine.member.disk().repair_bits(&path, offset, mask);
        }
        if self.site.knobs.audit_seed > 0 {
            machine.member.disk().sample_syncs(self.site.knobs.audit_seed << 8 | id);
        }
        let booted = machine.member.try_boot();
        let is_cut = machine.member.disk().crashed();
        if let Err(error) = &booted
            && !is_cut
            && self.repair_after(id, error)
        {
            return Ok(());
        }
        match booted.map_err(|error| error.to_string()) {
            Ok(events) => {
                match self.guards.guard_boot(&mut self.site, id) {
                    Ok(true) => {}
                    Ok(false) => return Ok(()),
                    Err(stop) => return self.guard_stops(id, stop),
                }
                let machine = self.site.machine(id);
                (machine.boot, machine.excused_beats) = (machine.boot + 1, 0);
                machine.due = Default::default();
                machine.installing = false;
                machine.paused_until_us = 0;
                (machine.shown, machine.unaudited_members) = (None, None);
                let boot = machine.boot;
                let line = self.site.trace.line(now_us, format_args!("{id:x} starts, life {boot}"));
                drawing::draw_life(&mut self.site, id, line);
                let member = &self.site.machines[&id].member;
                let log = match member.log_entries() {
                    Ok(log) => log,
                    Err(error) => {
                        self.site.machine(id).member.kill();
                        return self.ends_itself(
                            id,
                            format!("cannot read its log back: {error}"),
                            "a log is unreadable",
                        );
                    }
                };
                let (view, hard_state) = (member.view().expect("it runs"), member.log_hard_state().unwrap_or_default());
                let first = member.log_first();
                self.site.machine(id).stored = view.applied_index();
                self.site.tell_facts(id);
                self.site.show(&Seen::Booted { member: id, first, log: &log, hard_state, view: &view })?;
                v2::show_v2_tree(&mut self.site, id)?;
                self.times.boot(&self.site, id);
                self.jobs.start_jobs(&mut self.site, id);
                self.archives.start_archiver(&mut self.site, id);
                self.start_chores(id);
                self.happened(id, events)?;
                let point = Point::FirstTick { member: id, boot };
                let tick_us =
                    self.site.choices.choose(point, |random| random.below(self.site.knobs.heartbeat_ms * 1_000));
                self.site.after(tick_us, id, boot, What::Tick);
                self.site.after(tick_us + BEAT_US / 2, id, boot, What::Beat);
                self.site.wake(id);
                Ok(())
            }
            Err(reason) if reason.contains(BUG) => self.ends_itself(id, reason, "a member does not start"),
            Err(_) if is_cut => {
                self.site.trace.line(now_us, format_args!("{id:x} dies starting"));
                let (loss, down_us) = self.site.machine(id).fuse.take().unwrap_or((Loss::Everything, OPERATOR_US));
                self.crash(id, loss, down_us);
                Ok(())
            }
            Err(reason) if !self.site.cluster.belongs(id) => {
                self.site.say(&format!("{id:x} does not start: {reason}"));
                self.retire(id, Place::Gone, "removed");
                Ok(())
            }
            Err(reason) => self.ends_itself(id, format!("does not start: {reason}"), "a member does not start"),
        }
    }

    pub(super) fn guard_stops(&mut self, id: u64, guard::Stop(reason): guard::Stop) -> Result<(), Failure> {
        self.site.machine(id).member.kill();
        self.ends_itself(id, reason, "a member that has its data is refused")
    }

    pub(super) fn ends_itself(&mut self, id: u64, reason: String, place: &'static str) -> Result<(), Failure> {
        self.site.say(&format!("{id:x} {reason}"));
        let machine = &self.site.machines[&id];
        let (may_fail, is_mended) = (machine.may_fail() && !reason.contains(BUG), machine.damaged == 0);
        self.ended(id, &reason);
        transport::hang_up(&mut self.site, id);
        if self.site.was_wiped(id) && !reason.contains(BUG) {
            self.take_out(id);
            return Ok(());
        }
        if !may_fail {
            return Err(Failure { checker: "process", place, story: format!("member {id} {reason}") });
        }
        if is_mended {
            self.site.start_after(id, OPERATOR_US);
        }
        Ok(())
    }

    pub(super) fn ended(&mut self, id: u64, why: &str) {
        self.site.machine(id).patient = None;
        why.clone_into(&mut self.site.machine(id).ended_by);
        drawing::draw_death(&mut self.site, id, why);
        let shown = self.site.show(&Seen::Ended { member: id });
        self.site.note(shown);
        self.clients.drop_client_connections(&mut self.site, id);
        self.watches.drop_watch_streams(&mut self.site, &mut self.clients, id);
        self.lease_calls.drop_lease_calls(&mut self.site, id);
        self.lock_calls.drop_lock_calls(&mut self.site, &mut self.clients, id);
        self.v2_watches.drop_v2_watches(id);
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
