//! Tells the checker `healing` that a member needs a repair, and while faults keep it from healing.

use lockstep_core::member::repair::Part;

use super::events::{RepairStep, What};
use super::site::Site;
use crate::facts::{Fact, RepairFact};
use crate::machine::Place;

const POLL_US: u64 = 50_000;

impl Site {
    /// From now on, nobody else repairs this part of the member.
    pub(super) fn needs_repair(&mut self, id: u64, part: Part) {
        if self.machine(id).needs.replace(part).is_none() && !self.is_operated() {
            self.tell(id, Fact::Repair(RepairFact::Needed));
            self.watch_healing(id);
        }
    }

    pub(super) fn watch_healing(&mut self, id: u64) {
        let machine = &self.machines[&id];
        if machine.needs.is_none() || matches!(machine.place, Place::Gone | Place::Lost) {
            return;
        }
        if !machine.has_process() || machine.paused_until_us > self.now_us || machine.damaged > 0 || self.is_slow(id) {
            self.tell(id, Fact::Repair(RepairFact::Needed));
        }
        self.after(POLL_US, 0, 0, What::Repair(RepairStep::Examine(id)));
    }

    pub(super) fn is_slow(&self, id: u64) -> bool {
        let machine = &self.machines[&id];
        machine.extra_fsync_us > 0 || self.stalls.affects(id) || !machine.clock.is_steady(self.now_us)
    }
}
