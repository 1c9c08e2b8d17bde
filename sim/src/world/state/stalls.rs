//! The disks that hang, and the events that wait for them.

use std::collections::BTreeMap;

use crate::machine::Files;
use crate::world::events::What;

#[derive(Default)]
pub(in crate::world) struct Stalls {
    /// One element for each stall that lasts, with its member.
    pub hung: Vec<(u64, Files)>,
    /// The additional duration of every operation, on all members.
    pub slow_by_us: u64,
    pub held: BTreeMap<u64, Vec<Held>>,
}

/// The event that completes a disk operation.
pub(in crate::world) struct Held {
    pub boot: u64,
    pub what: What,
    pub files: Files,
    pub since_us: u64,
}

impl Stalls {
    pub(in crate::world) fn affects(&self, id: u64) -> bool {
        self.slow_by_us > 0 || self.hung.iter().any(|(member, _)| *member == id)
    }

    pub(in crate::world) fn hangs(&self, id: u64, files: Files) -> bool {
        self.hung.contains(&(id, files)) || self.hung.contains(&(id, Files::Both))
    }
}
