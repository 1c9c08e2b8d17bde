//! Members that have lost their data directory (the fault `wipe`), and the operator who replaces them.

use lockstep_core::member::nonce::Nonce;

use super::Simulation;
use super::events::{Replacement, What};
use super::process::REPLACE_US;
use super::site::{Phase, Site};
use crate::disk::MemDisk;
use crate::fault::change::{self, Change, MOST_MEMBERS};
use crate::fault::{Fault, wipe};

impl Simulation {
    /// Replaces a member's disk by an empty one, and starts the member after `down_us`.
    pub(super) fn wipe(&mut self, id: u64, down_us: u64) {
        self.site.say(&format!("{id:x} loses its data directory"));
        if self.site.wiped.experienced.contains(&id) || self.site.knobs.restored_puts > 0 {
            self.forget_member(id, "wiped");
            self.site.machine(id).harm.log = true;
        } else {
            self.end_process(id, "wiped");
        }
        // The epoch is lost with the disk, so only a new nonce keeps the member from repeating request IDs.
        let nonce = Nonce(self.site.sequence);
        let member = &mut self.site.machine(id).member;
        member.setup_mut().nonce = nonce;
        member.replace_disk(MemDisk::new());
        self.site.start_after(id, down_us);
    }

    /// Asks for the removal of the wiped member, and when that is applied, for the addition of a spare. Changes of the
    /// membership end with the safety phase.
    pub(super) fn replace(&mut self, mut work: Replacement) {
        if self.site.phase != Phase::Safety {
            return;
        }
        let change = if self.site.cluster.belongs(work.wiped) {
            Change { what: change::What::Remove, member: work.wiped }
        } else {
            let spares = self.site.spares();
            let Some(spare) = work.spare.or(spares.first().copied()) else { return };
            if !spares.contains(&spare) || self.site.members().len() >= MOST_MEMBERS {
                return;
            }
            work.spare = Some(spare);
            Change { what: change::What::Add, member: spare }
        };
        work.by = self.site.next_voter(work.by);
        if self.site.is_up(work.by) {
            let verb = if work.spare.is_some() { "add" } else { "remove" };
            self.site.say(&format!("the operator asks {:x} to {verb} {:x}", work.by, change.member));
            self.change_membership(work.by, change);
        }
        self.site.after(REPLACE_US, 0, 0, What::Replace(work));
    }
}

/// The part of the fault budget that needs the members' stores: refuses a drawn `wipe` while a peer that the member
/// would ask may not know that it has started. With `--auto-rejoin`, one peer that knows is enough.
pub(super) fn admit_wipe(site: &Site, fault: &dyn Fault) -> Result<(), String> {
    let Some(id) = fault.loses().filter(|_| fault.kind() == wipe::KIND.name) else { return Ok(()) };
    let published = site.wiped.published.get(&id).copied().unwrap_or(u64::MAX);
    let is_asked =
        |peer: &u64| *peer != id && site.takes_part(*peer) && site.cluster.since(*peer) <= site.cluster.since(id);
    let (knowing, stale): (Vec<u64>, Vec<u64>) =
        site.ids().into_iter().filter(is_asked).partition(|peer| site.machines[peer].stored >= published);
    let is_known = !knowing.is_empty() && (stale.is_empty() || site.knobs.auto_rejoin > 0);
    is_known.then_some(()).ok_or_else(|| format!("only the stores of {knowing:?} record that member {id} has started"))
}
