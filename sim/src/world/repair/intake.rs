//! A process that cannot boot becomes a patient, gets its news, and may end without a repair.

use crate::facts::{Fact, RepairFact};
use crate::machine::Patient;
use crate::world::Simulation;
use crate::world::events::{News, RepairStep, What};
use crate::world::process::{OPERATOR_US, put_out_fuse};
use crate::world::site::Failure;
use crate::world::site::demand;
use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::life_cycle::Start;
use lockstep_core::member::repair::Part;
use lockstep_core::member::repair::boot_repair::{BootRepair, Input, Setup, Symptom};
use lockstep_core::sometimes;

impl Simulation {
    /// `--auto-rejoin`, for a member without entries. `owner` is that of an empty log.
    pub(in crate::world) fn find_place(&mut self, id: u64, owner: Option<u64>, start: Start) {
        if self.repairs.dismissed.remove(&id) && !self.site.was_wiped(id) {
            self.forget_member(id, "files put aside");
        }
        let flags = &self.site.machines[&id].flags;
        let initial = (!flags.joins).then(|| self.site.initial(id, &flags.named).0);
        let repair = self.setup(id).empty(initial, owner);
        self.admit_patient(id, start, repair);
    }

    pub(in crate::world) fn begin_repair(
        &mut self,
        id: u64,
        start: Start,
        part: Part,
        symptom: Symptom,
        reason: &str,
    ) -> Result<(), Failure> {
        let setup = self.setup(id);
        self.site.say(&format!("{id:x} asks for a repair: {reason}"));
        let machine = &self.site.machines[&id];
        let (options, harm) = (machine.member.setup().boot_config(id).wal, machine.harm);
        self.site.tell(id, Fact::Repair(RepairFact::Begins { reason, is_harmed: harm.store || harm.log }));
        match setup.damaged(part, symptom, options) {
            Ok(repair) => {
                let keeps_log = repair.local().is_some();
                let store_suffices = !harm.log && setup.flags.auto_repair && setup.files.peers().is_some();
                self.site.needs_repair(id, if keeps_log { Part::Store } else { Part::Log });
                self.admit_patient(id, start, repair);
                demand(keeps_log || !store_suffices, id, "a sound log is given up")
            }
            Err(error) => self.patient_ends(id, Some(start), &error.to_string()),
        }
    }

    /// That of a new process.
    pub(super) fn setup(&mut self, id: u64) -> Setup {
        self.repairs.lives += 1;
        self.site.setup(id, self.repairs.lives)
    }

    fn admit_patient(&mut self, id: u64, start: Start, repair: BootRepair) {
        self.tell_patient(id, repair.presence().nonce, 0, News::Input(Input::Due));
        let machine = self.site.machine(id);
        (machine.patient, machine.paused_until_us) = (Some(Box::new(Patient { start, repair })), 0);
    }

    pub(super) fn tell_patient(&mut self, member: u64, life: u64, wait_us: u64, news: News) {
        self.site.after(wait_us, 0, 0, What::Repair(RepairStep::Waiting { member, life, news }));
    }

    pub(super) fn patient_ends(&mut self, id: u64, start: Option<Start>, reason: &str) -> Result<(), Failure> {
        let _ = start.map(|mut start| start.end_repair());
        let is_cut = self.site.machines[&id].member.disk().crashed();
        sometimes!(is_cut, "power cut during a repair");
        if !is_cut {
            put_out_fuse(&mut self.site, id);
        }
        self.exit(id, &format!("is not repaired: {reason}"), None)
    }

    /// A fault ends that has flipped these bits, by offset and mask. Returns whether they stay, because the member can
    /// repair their file. If it has not noticed them, it is restarted.
    pub(in crate::world) fn leave_damage(&mut self, id: u64, path: &str, flips: &[(u64, u8)]) -> bool {
        let flags = self.site.repair_flags();
        let part = match path {
            STORE_PATH if flags.auto_repair => Part::Store,
            _ if path.ends_with(".seg") && flags.auto_rejoin => Part::Log,
            _ => return false,
        };
        let files = self.site.files_of(id);
        if !self.site.takes_part(id) || files.peers().is_none() {
            return false;
        }
        let machine = self.site.machine(id);
        // A repair could undo a restore that has not served yet, so the operator repeats that restore.
        if machine.needs.is_none() && files.history().is_some_and(|history| history.is_pending()) {
            return false;
        }
        machine.neglected.extend(flips.iter().map(|(offset, mask)| (path.to_owned(), *offset, *mask)));
        machine.neglected_in = machine.boot;
        if machine.needs.is_none() {
            self.site.needs_repair(id, part);
            if self.site.is_up(id) {
                self.stop(id, OPERATOR_US);
            }
        }
        true
    }
}
