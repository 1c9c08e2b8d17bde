//! Disks that hang. The event that completes a disk operation is held back while a fault stalls that disk, so the
//! member's stage stays busy, as its thread would in a system call.

use std::collections::BTreeMap;

use super::{Failure, What, World};
use crate::choices::Stage;

/// The files of a member that a stall affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Files {
    Log,
    Store,
    Both,
}

#[derive(Default)]
pub(super) struct Stalls {
    /// One element for each stall that lasts, with its member.
    hung: Vec<(u64, Files)>,
    /// The additional duration of every operation, on all members.
    slow_by_us: u64,
    held: BTreeMap<u64, Vec<Held>>,
}

/// The event that completes a disk operation.
struct Held {
    boot: u64,
    what: What,
    files: Files,
    since_us: u64,
}

impl Files {
    pub(crate) const ALL: [Files; 3] = [Files::Log, Files::Store, Files::Both];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Files::Log => "log",
            Files::Store => "store",
            Files::Both => "disk",
        }
    }
}

impl Stalls {
    pub(super) fn affects(&self, id: u64) -> bool {
        self.slow_by_us > 0 || self.hung.iter().any(|(member, _)| *member == id)
    }

    fn hangs(&self, id: u64, files: Files) -> bool {
        self.hung.contains(&(id, files)) || self.hung.contains(&(id, Files::Both))
    }
}

impl World {
    // Functions that faults call.

    pub(crate) fn stall(&mut self, id: u64, files: Files) {
        self.stalls.hung.push((id, files));
    }

    pub(crate) fn end_stall(&mut self, id: u64, files: Files) {
        let place = self.stalls.hung.iter().position(|hung| *hung == (id, files));
        self.stalls.hung.remove(place.expect("a fault ends the stall that it began"));
        self.after(0, 0, 0, What::DiskReturns { member: id });
    }

    pub(crate) fn slow_disks(&mut self, by_us: u64) {
        self.stalls.slow_by_us += by_us;
    }

    pub(crate) fn end_slow_disks(&mut self, by_us: u64) {
        self.stalls.slow_by_us -= by_us;
        for member in self.ids() {
            self.after(0, 0, 0, What::DiskReturns { member });
        }
    }

    // The execution of events.

    /// Executes an event of a member, unless it has to wait for a stalled disk.
    pub(super) fn happen_unless_stalled(&mut self, id: u64, boot: u64, what: What) -> Result<(), Failure> {
        if !self.stalls.affects(id) {
            return self.happen_to(id, boot, what);
        }
        let files = match what {
            What::Fsync => Files::Log,
            What::Stage(Stage::Backend) => Files::Store,
            _ => return self.happen_to(id, boot, what),
        };
        self.stalls.held.entry(id).or_default().push(Held { boot, what, files, since_us: self.now_us });
        self.disk_returns(id)
    }

    /// Completes the operations of this member that no fault holds any more.
    pub(super) fn disk_returns(&mut self, id: u64) -> Result<(), Failure> {
        for held in self.stalls.held.remove(&id).unwrap_or_default() {
            if !self.stalls.hangs(id, held.files) {
                let wait_us = (held.since_us + self.stalls.slow_by_us).saturating_sub(self.now_us);
                if wait_us == 0 {
                    self.happen_to(id, held.boot, held.what)?;
                    continue;
                }
                self.after(wait_us, 0, 0, What::DiskReturns { member: id });
            }
            self.stalls.held.entry(id).or_default().push(held);
        }
        Ok(())
    }
}
