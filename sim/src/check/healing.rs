//! Checks that a damaged minority heals, and that a repair does no harm.
//!
//! * Ten seconds after the last fault, a member that has needed a repair is sound again. A voter is a voter again.
//! * Only damage starts a repair. Files are put aside only with a quorum, and not after the member's removal.
//! * A member without its log neither starts a second cluster nor returns under its ID. The exception is that of the
//!   fault model: it has never published its attributes.
//! * Only a member that has lost its files is removed for an applicant.
//! * A member with a fetched store has at least the term of the peer that gave it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Checker, Objection, Seen, object};
use crate::facts::{Fact, RepairFact};
use crate::knobs::{Knobs, LEAST_PHASE_MS};
use crate::words::print_time;

#[derive(Default)]
pub(super) struct Healing {
    has_time: bool,
    /// Since when each member has needed a repair.
    needy: BTreeMap<u64, u64>,
    /// The same for rejoined members that are still to be promoted.
    aspirants: BTreeMap<u64, u64>,
    lost: BTreeSet<u64>,
    published: BTreeSet<u64>,
    removed: BTreeSet<u64>,
    /// Members that have applied after their removal.
    unwanted: BTreeSet<u64>,
    least_terms: BTreeMap<u64, u64>,
}

impl Healing {
    pub(super) fn new(knobs: &Knobs) -> Healing {
        Healing { has_time: knobs.rest_ms >= LEAST_PHASE_MS, ..Healing::default() }
    }

    fn repairs(&mut self, now_us: u64, member: u64, fact: &RepairFact) -> Result<(), Objection> {
        let harm = |place, what: &str| object(place, format!("member {member} {what}"));
        match *fact {
            RepairFact::Needed => drop(self.needy.insert(member, now_us)),
            RepairFact::Sound => drop(self.needy.remove(&member)),
            RepairFact::GivenUp => drop((self.needy.remove(&member), self.aspirants.remove(&member))),
            RepairFact::Enters { id, stays_learner: false } => {
                self.aspirants.insert(id, self.needy.get(&member).copied().unwrap_or(now_us));
            }
            RepairFact::Fetched { term } => drop(self.least_terms.insert(member, term)),
            RepairFact::Applies if self.removed.contains(&member) => drop(self.unwanted.insert(member)),
            RepairFact::Begins { reason, is_harmed: false } => {
                return harm("repair without damage", &format!("has sound files, and repairs them: {reason}"));
            }
            RepairFact::Dismissed { has_quorum: false } => {
                return harm("files put aside without a quorum", "is told to give up its files");
            }
            RepairFact::Dismissed { .. } if self.unwanted.contains(&member) => {
                return harm("removed member returns", "was removed, and is told to give up its files");
            }
            RepairFact::Returns { founds: true } => return harm("second cluster", "is empty, and starts a cluster"),
            RepairFact::Returns { .. } if self.published.contains(&member) => {
                return harm("member returns without its log", "has run before, and starts empty under its ID");
            }
            RepairFact::Removes if !self.lost.contains(&member) => {
                return harm("live member is replaced", "has its files, and is removed for an applicant");
            }
            _ => {}
        }
        Ok(())
    }
}

impl Checker for Healing {
    fn name(&self) -> &'static str {
        "healing"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Within { member, fact: Fact::Repair(fact) } => return self.repairs(now_us, *member, fact),
            Seen::Lost { member } => drop(self.lost.insert(*member)),
            Seen::Members { membership, .. } => {
                self.removed.extend(membership.removed());
                self.published.extend(membership.members().filter(|it| !it.client_urls.is_empty()).map(|it| it.id));
                self.aspirants.retain(|id, _| membership.member(*id).is_none_or(|it| it.is_learner));
            }
            Seen::Booted { member, hard_state, .. } => {
                if let Some(least) = self.least_terms.remove(member).filter(|least| hard_state.term() < *least) {
                    let story = format!("member {member} has a store of term {least}, but boots with {hard_state:?}");
                    return object("term of a fetched store is not adopted", story);
                }
            }
            Seen::Within { fact: Fact::RestIsOver, .. } if self.has_time => {
                if let Some((member, since_us)) = self.needy.iter().chain(&self.aspirants).next() {
                    let story = format!("member {member} has needed a repair since {}", print_time(*since_us));
                    return object("a damaged member does not heal", story);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
