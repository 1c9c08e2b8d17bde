//! Members that repair themselves, in runs with the knobs `auto_repair` and `auto_rejoin`. This module carries out
//! the actions of the core's state machines.
//!
//! ```text
//! patient    a member that cannot boot fetches a store, puts its files aside, or looks for its place
//! helper     a running member gives rows or its store, or judges an applicant
//! running    a running member fetches rows, notes its peers, and has itself promoted
//! ```
//!
//! The simulator does not undo flipped bits in these runs. It restarts the affected member so that it notices them.
//! Crashes, pauses and cut links reach a member during its repair. A third of the repair steps that change a disk are
//! hit by a power cut, and transfers are interrupted or corrupted. The checker `healing` verifies the outcome, and
//! deliberate bugs test it.
//!
//! The episodes `repair` and `rejoin` follow plots (`sim/src/world/plot.rs`), which aim damage at leaves in use,
//! deposed leaders, learners, and members whose peers are stale, silent, or absent for more than 30 s. A peer must
//! supply each readable row. The pauses, the peers' refusals and repeated losses of one member are tested in
//! `tests/core/alone/`.
//!
//! Without an operator, a new ID is that of a spare, so a learner that is damaged again before its promotion stays a
//! learner. Only `tests/it/recovery/repair/` tests tickets.

mod helper;
mod patient;
mod running;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::repair::files::Files;
use lockstep_core::member::repair::helper::{Declined, Helper, later};
use lockstep_core::member::repair::{Flags, Part};

pub(super) use self::running::Chore;
use super::Simulation;
use super::events::What;
use super::process::OPERATOR_US;
use super::site::{Failure, Site};
use crate::facts::{Fact, RepairFact};
use crate::machine::Place;

/// The interval at which a request looks whether it can go on.
const POLL_US: u64 = 50_000;
/// The server's time limit for opening a connection.
const DIAL_LIMIT_MS: u64 = 2_000;

#[derive(Default)]
pub(super) struct Repairs {
    /// Counts the processes of patients.
    lives: u64,
    /// Counts the answers with rows or a store.
    answers: u64,
    /// Members that a sponsor has told to put their files aside.
    dismissed: BTreeSet<u64>,
    /// By the sponsor, and the id of its read or its change.
    hearings: BTreeMap<(u64, u64), helper::Hearing>,
    /// The spare whose ID was last proposed for an applicant.
    proposed: BTreeMap<u64, u64>,
    /// Rejoined learners that are to become voters.
    aspirants: BTreeSet<u64>,
    /// Of each member's newest process.
    keepers: BTreeMap<u64, running::Keeper>,
    helpers: BTreeMap<u64, Helper>,
}

pub(super) enum Step {
    /// An event for the process `life` of a member that cannot boot.
    Waiting { member: u64, life: u64, news: patient::News },
    /// A sponsor's read or change has ended. Only the first of these events counts.
    Heard { sponsor: u64, request: u64, is_ok: bool },
    /// It is time to look whether a fault keeps this member from healing.
    Examine(u64),
}

impl Repairs {
    /// A member has answered a read or a proposal, which may be that of a sponsor.
    pub(super) fn request_ended(&self, site: &mut Site, sponsor: u64, request: u64, is_ok: bool) {
        if self.hearings.contains_key(&(sponsor, request)) {
            site.after(1, 0, 0, What::Repair(Step::Heard { sponsor, request, is_ok }));
        }
    }
}

impl Simulation {
    /// A fault ends that has flipped these bits, by offset and mask. Returns whether they stay, because the member can
    /// repair their file. If it has not noticed them, it is restarted.
    pub(super) fn leave_damage(&mut self, id: u64, path: &str, flips: &[(u64, u8)]) -> bool {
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

    pub(super) fn repair_step(&mut self, step: Step) -> Result<(), Failure> {
        match step {
            // The cluster becomes quiet before the end of the run.
            _ if self.site.keepers_rest() => {}
            Step::Waiting { member, life, news } => self.patient_hears(member, life, news)?,
            Step::Heard { sponsor, request, is_ok } => self.judge_applicant(sponsor, request, is_ok),
            Step::Examine(member) => self.site.watch_healing(member),
        }
        Ok(())
    }
}

impl Site {
    pub(super) fn repair_flags(&self) -> Flags {
        Flags { auto_repair: self.knobs.auto_repair > 0, auto_rejoin: self.knobs.auto_rejoin > 0 }
    }

    /// From now on, nobody else repairs this part of the member.
    pub(super) fn needs_repair(&mut self, id: u64, part: Part) {
        if self.machine(id).needs.replace(part).is_none() && !self.is_operated() {
            self.tell(id, Fact::Repair(RepairFact::Needed));
            self.watch_healing(id);
        }
    }

    fn watch_healing(&mut self, id: u64) {
        let machine = &self.machines[&id];
        if machine.needs.is_none() || matches!(machine.place, Place::Gone | Place::Lost) {
            return;
        }
        if !machine.has_process() || machine.paused_until_us > self.now_us || machine.damaged > 0 || self.is_slow(id) {
            self.tell(id, Fact::Repair(RepairFact::Needed));
        }
        self.after(POLL_US, 0, 0, What::Repair(Step::Examine(id)));
    }

    fn is_slow(&self, id: u64) -> bool {
        let machine = &self.machines[&id];
        machine.extra_fsync_us > 0 || self.stalls.affects(id) || !machine.clock.is_steady(self.now_us)
    }

    pub(super) fn files_of(&self, id: u64) -> Files {
        let disk = Arc::new(self.machines[&id].member.disk().clone());
        Files { disk: disk.clone(), wal_disk: disk, wal_dir: self.machines[&id].flags.wal_dir.to_owned() }
    }

    /// The machine that takes a request which `by` has sent to `url` at `sent_us`. `None` while the request waits for a
    /// link, or for a paused process.
    fn taker(&self, by: u64, url: &str, sent_us: u64, limit_ms: u64) -> Option<Result<u64, Declined>> {
        let Some(peer) = self.process_at(url) else { return Some(Err(later("connection refused"))) };
        let limit_ms = match self.are_linked(by, peer) {
            true if self.machines[&peer].paused_until_us <= self.now_us => return Some(Ok(peer)),
            true => limit_ms,
            false => limit_ms.min(DIAL_LIMIT_MS),
        };
        (self.now_us >= sent_us + limit_ms * 1_000).then(|| Err(later("timed out")))
    }
}

/// A promise about files or stores, which the checker `healing` cannot see.
pub(super) fn demand(holds: bool, member: u64, place: &'static str) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(Failure { checker: "healing", place, story: format!("member {member}: {place}") }) }
}
