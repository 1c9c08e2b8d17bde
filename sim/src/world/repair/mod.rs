//! Members that repair themselves, in runs with the knobs `auto_repair` and `auto_rejoin`. The core decides; this
//! module asks the peers, and waits.
//!
//! ```text
//! patient    a member that cannot boot fetches a store, puts its files aside, or looks for its place
//! sponsor    a running member judges an applicant
//! running    a running member fetches rows, notes its peers, and has itself promoted
//! ```
//!
//! The ID of a member is the number of its machine. So a member that rejoins gets the ID of a spare, and moves there
//! with its files and its peer URL. Its flags always name all current members.

mod patient;
mod running;
mod sponsor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockstep_core::member::boot::{STORE_PATH, WAL_DIR};
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::repair::{Flags, Part};

pub(super) use self::running::Chore;
use super::World;
use super::events::What;
use super::process::OPERATOR_US;
use super::site::{Failure, Site};
use crate::facts::{Fact, RepairFact};

/// The pause between two attempts.
const PAUSE_US: u64 = 250_000;

#[derive(Default)]
pub(super) struct Repairs {
    patients: BTreeMap<u64, patient::Patient>,
    /// Counts the processes of patients.
    lives: u64,
    /// Members that a sponsor has told to put their files aside.
    dismissed: BTreeSet<u64>,
    /// By the sponsor, and the id of its read.
    hearings: BTreeMap<(u64, u64), sponsor::Hearing>,
    /// The spare whose ID was last proposed for an applicant.
    proposed: BTreeMap<u64, u64>,
    /// Rejoined learners that are to become voters.
    aspirants: BTreeSet<u64>,
    /// Of each member's newest process.
    keepers: BTreeMap<u64, running::Keeper>,
}

pub(super) enum Step {
    /// An event for the process `life` of a member that cannot boot.
    Patient { member: u64, life: u64, news: patient::News },
    /// A sponsor's read has ended. Only the first of these events counts.
    Heard { sponsor: u64, read: u64, has_quorum: bool },
}

impl Repairs {
    /// A member has a view for a linearizable read, which may be that of a sponsor.
    pub(super) fn read_confirmed(&self, site: &mut Site, sponsor: u64, read: u64) {
        if self.hearings.contains_key(&(sponsor, read)) {
            site.after(1, 0, 0, What::Repair(Step::Heard { sponsor, read, has_quorum: true }));
        }
    }
}

impl World {
    /// A fault ends that has flipped these bits, by offset and mask. Returns whether they stay, because the member can
    /// repair their file. If it has not noticed them, it is restarted.
    pub(super) fn leave_damage(&mut self, id: u64, path: &str, flips: &[(u64, u8)]) -> bool {
        let flags = self.site.repair_flags();
        let part = match path {
            STORE_PATH if flags.auto_repair => Part::Store,
            _ if path.ends_with(".seg") && flags.auto_rejoin => Part::Log,
            _ => return false,
        };
        if !self.site.takes_part(id) || self.site.files_of(id).peers().is_none() {
            return false;
        }
        let machine = self.site.machine(id);
        machine.neglected.extend(flips.iter().map(|(offset, mask)| (path.to_owned(), *offset, *mask)));
        if machine.needs.is_none() {
            self.site.needs_repair(id, part);
            if self.site.is_up(id) {
                self.stop(id, OPERATOR_US);
            }
        }
        true
    }

    pub(super) fn repair_step(&mut self, step: Step) -> Result<(), Failure> {
        match step {
            // The cluster becomes quiet before the end of the run.
            _ if self.site.keepers_rest() => Ok(()),
            Step::Patient { member, life, news } => self.patient_hears(member, life, news),
            Step::Heard { sponsor, read, has_quorum } => {
                self.judge_applicant(sponsor, read, has_quorum);
                Ok(())
            }
        }
    }
}

impl Site {
    pub(super) fn repair_flags(&self) -> Flags {
        Flags { auto_repair: self.knobs.auto_repair > 0, auto_rejoin: self.knobs.auto_rejoin > 0 }
    }

    /// From now on, nobody else repairs this part of the member.
    pub(super) fn needs_repair(&mut self, id: u64, part: Part) {
        if self.machine(id).needs.replace(part).is_none() {
            self.tell(id, Fact::Repair(RepairFact::Needed));
        }
    }

    /// The member is not expected to heal any more.
    pub(super) fn give_up_repair(&mut self, id: u64) {
        self.tell(id, Fact::Repair(RepairFact::GivenUp));
    }

    fn files_of(&self, id: u64) -> Files {
        let disk = Arc::new(self.machines[&id].member.disk().clone());
        Files { disk: disk.clone(), wal_disk: disk, wal_dir: WAL_DIR.to_owned() }
    }

    /// The first member after `after`, in a circle, that answers a request of the machine `by`.
    fn next_peer(&self, by: u64, after: u64) -> Option<u64> {
        let peers = Vec::from_iter(self.ids().into_iter().filter(|peer| *peer != by && self.can_ask(by, *peer)));
        peers.iter().find(|peer| **peer > after).or(peers.first()).copied()
    }
}
