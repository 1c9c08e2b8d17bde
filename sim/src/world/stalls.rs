//! Disks that hang. The event that completes a disk operation is held back while a fault stalls that disk, so the
//! member's stage stays busy, as its thread would in a system call.

use super::Simulation;
use super::events::What;
use super::site::{Failure, Site};
use super::state::stalls::Held;
use crate::choices::Stage;
use crate::machine::Files;

impl Simulation {
    /// Executes an event of a member, unless it has to wait for a stalled disk.
    pub(super) fn happen_unless_stalled(&mut self, id: u64, boot: u64, what: What) -> Result<(), Failure> {
        if !self.site.stalls.affects(id) {
            return self.happen_to(id, boot, what);
        }
        let files = match what {
            What::Fsync => Files::Log,
            What::Stage(Stage::Backend) => Files::Store,
            _ => return self.happen_to(id, boot, what),
        };
        self.site.stalls.held.entry(id).or_default().push(Held { boot, what, files, since_us: self.site.now_us });
        self.disk_returns(id)
    }

    /// Completes the operations of this member that no fault holds any more.
    pub(super) fn disk_returns(&mut self, id: u64) -> Result<(), Failure> {
        for held in self.site.stalls.held.remove(&id).unwrap_or_default() {
            if !self.site.stalls.hangs(id, held.files) {
                let wait_us = (held.since_us + self.site.stalls.slow_by_us).saturating_sub(self.site.now_us);
                if wait_us == 0 {
                    self.happen_to(id, held.boot, held.what)?;
                    continue;
                }
                self.site.after(wait_us, 0, 0, What::DiskReturns { member: id });
            }
            self.site.stalls.held.entry(id).or_default().push(held);
        }
        Ok(())
    }
}

pub(super) fn stall(site: &mut Site, id: u64, files: Files) {
    site.stalls.hung.push((id, files));
}

pub(super) fn end_stall(site: &mut Site, id: u64, files: Files) {
    let place = site.stalls.hung.iter().position(|hung| *hung == (id, files));
    site.stalls.hung.remove(place.expect("a fault ends the stall that it began"));
    site.after(0, 0, 0, What::DiskReturns { member: id });
}

pub(super) fn slow_disks(site: &mut Site, by_us: u64) {
    site.stalls.slow_by_us += by_us;
}

pub(super) fn end_slow_disks(site: &mut Site, by_us: u64) {
    site.stalls.slow_by_us -= by_us;
    for member in site.ids() {
        site.after(0, 0, 0, What::DiskReturns { member });
    }
}
