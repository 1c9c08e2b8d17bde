//! Members that have lost their data directory (the fault `wipe`), and the operator who replaces them.
//!
//! For the checkers, such a member is lost: of its later processes, they see only whether one takes part. A member that
//! had nothing to forget is judged like any other.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::membership::Membership;
use lockstep_core::member::nonce::Nonce;
use lockstep_core::member::repair::Part;

use super::Simulation;
use super::events::What;
use super::site::{Phase, Site};
use crate::check::Seen;
use crate::disk::MemDisk;
use crate::facts::{ArchiverFact, Fact};
use crate::fault::change::{self, Change, MOST_MEMBERS};
use crate::fault::{Fault, wipe};
use crate::machine::Place;

/// The interval at which the operator asks for the next change, or repeats it.
const REPLACE_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct Wiped {
    members: BTreeSet<u64>,
    /// The members that have voted, or have left the term of the bootstrap.
    experienced: BTreeSet<u64>,
    /// For each member, the lowest applied index at which a member has reported its client URLs.
    published: BTreeMap<u64, u64>,
}

/// The operator's work of replacing a wiped member.
#[derive(Clone, Copy)]
pub(super) struct Replacement {
    wiped: u64,
    /// The machine whose addition has been requested.
    spare: Option<u64>,
    /// The member that got the last request.
    by: u64,
}

impl Wiped {
    pub(super) fn members_shown(&mut self, index: u64, membership: &Membership) {
        for member in membership.members().filter(|member| !member.client_urls.is_empty()) {
            let first = self.published.entry(member.id).or_insert(index);
            *first = index.min(*first);
        }
    }

    pub(super) fn see(&mut self, seen: &Seen) {
        if let Seen::Stepped { status, .. } = seen
            && (status.term > 1 || status.vote != 0)
        {
            self.experienced.insert(status.id);
        }
    }

    /// Whether this is a report of a wiped member about itself.
    pub(super) fn hides(&self, seen: &Seen) -> bool {
        let is_wiped = |member: u64| self.members.contains(&member);
        match seen {
            Seen::Within { fact: Fact::WipedIsUnknown | Fact::WipedHears { .. } | Fact::Repair(_), .. } => false,
            // The request of an earlier process may reach the bucket late.
            Seen::Within { fact: Fact::Archiver(ArchiverFact::Removed(_) | ArchiverFact::Lost(_)), .. } => false,
            Seen::Booted { member, .. }
            | Seen::Within { member, .. }
            | Seen::Ended { member }
            | Seen::Persist { member, .. }
            | Seen::Synced { member, .. }
            | Seen::Committed { member, .. }
            | Seen::Replaced { member, .. }
            | Seen::Published { member, .. }
            | Seen::Members { member, .. }
            | Seen::Alarms { member, .. }
            | Seen::Stored { member, .. }
            | Seen::Queued { member, .. }
            | Seen::Turn { member, .. }
            | Seen::V2Tree { member, .. } => is_wiped(*member),
            Seen::Stepped { status, .. } => is_wiped(status.id),
            Seen::Sent { message, .. } => is_wiped(message.from()),
            _ => false,
        }
    }
}

impl Site {
    pub(super) fn was_wiped(&self, id: u64) -> bool {
        self.wiped.members.contains(&id)
    }
}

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
