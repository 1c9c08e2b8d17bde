//! Checks that a damaged minority heals, and that a repair does no harm.
//!
//! * Ten seconds after the last fault, a member that has needed a repair is sound again. A voter is a voter again.
//! * While other faults last, it heals ten seconds after it reaches enough sound peers, plus the pause that it may be
//!   in, and the time limits of its requests to peers that hang. Fetching a store takes two seconds.
//! * No repair happens without its flag. A new ID is that of a learner, and follows the removal of the old one.
//! * Only damage starts a repair. Files are put aside only with a quorum, and not after the member's removal.
//! * A member without its log neither starts a second cluster nor returns under its ID. The exception is that of the
//!   fault model: it has never published its attributes.
//! * Only a member that has lost its files is removed for an applicant.
//! * A member with a fetched store has at least the term of the peer that gave it, and no conflicting log.
//!
//! Each repair is the cheapest that suffices, and keeps the damaged files. A damaged leader with healthy peers hands
//! over within an election timeout. A member that rejoins keeps its role.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::sometimes;

use super::{Checker, Objection, Seen, object};
use crate::facts::{Fact, RepairFact};
use crate::health::{Condition, Health};
use crate::knobs::{Knobs, LEAST_PHASE_MS};
use crate::words::print_time;

const HEALS_US: u64 = 10_000_000;
/// A member that cannot boot needs only one transfer.
const FETCHES_US: u64 = 2_000_000;
/// What a peer that hangs adds: three requests for a store, or for a new ID.
const STORE_LIMITS_US: u64 = 21_000_000;
const REJOIN_LIMITS_US: u64 = 90_000_000;
/// A peer gives so many stores in a row.
const BURST: u64 = 6;

#[derive(Default)]
pub(super) struct Healing {
    has_time: bool,
    repairs: bool,
    rejoins: bool,
    /// Until then, the knobs break or slow down transfers and rewrites without a fault.
    punctual_us: u64,
    health: Health,
    /// The newest voters, and their index.
    voters: (u64, Vec<u64>),
    members: BTreeMap<u64, Member>,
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

#[derive(Clone, Copy, Default)]
struct Member {
    /// When a fault or the lack of peers last kept it from healing.
    hindered_us: u64,
    runs: bool,
    applies: bool,
    was_learner: bool,
    applied: u64,
    offers: u64,
}

impl Healing {
    pub(super) fn new(knobs: &Knobs) -> Healing {
        let is_slow = knobs.flaky_every + knobs.background_pause_us + knobs.transfer_most_ms > 0;
        Healing {
            has_time: knobs.rest_ms >= LEAST_PHASE_MS,
            repairs: knobs.auto_repair > 0,
            rejoins: knobs.auto_rejoin > 0,
            punctual_us: if is_slow { knobs.safety_ms * 1_000 } else { 0 },
            ..Healing::default()
        }
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.entry(id).or_default()
    }

    /// The time in which the member must heal, apart from its pause. `None` while it lacks the peers for that.
    fn bound_us(&self, id: u64) -> Option<u64> {
        let of = |id: u64| self.members.get(&id).copied().unwrap_or_default();
        let (own, health, is_lost) = (of(id), &self.health, self.lost.contains(&id));
        let helps = |peer: &u64| health.of(*peer) == Condition::Healthy && health.connects(id, *peer);
        let others = Vec::from_iter(self.voters.1.iter().copied().filter(|voter| *voter != id));
        let helpers = Vec::from_iter(others.iter().copied().filter(helps));
        let reaches_all = |one: &u64| helpers.iter().all(|other| one == other || health.connects(*one, *other));
        let has_quorum = 2 * helpers.len() > others.len() + 1 && helpers.iter().all(reaches_all);
        let rejoins = own.applies || is_lost;
        let has_source = !rejoins && !own.runs && helpers.iter().any(|peer| of(*peer).applied >= own.applied);
        let is_wanted = own.offers < BURST && (is_lost || !self.removed.contains(&id));
        let hanging = self.members.iter().filter(|(peer, it)| **peer != id && it.runs && !helps(peer)).count() as u64;
        let limits_us = hanging * if rejoins { REJOIN_LIMITS_US } else { STORE_LIMITS_US };
        // Another damaged member may hang, too.
        let is_quick = has_source && self.needy.len() == 1 && self.lost.is_subset(&self.removed);
        (is_wanted && (has_quorum || has_source)).then_some(if is_quick { FETCHES_US } else { HEALS_US } + limits_us)
    }

    fn check_times(&mut self, now_us: u64) -> Result<(), Objection> {
        for (id, since_us) in self.needy.clone() {
            let bound_us = self.bound_us(id).filter(|_| now_us >= self.punctual_us);
            let hindered_us = self.member(id).hindered_us;
            // Pauses double, so none is longer than the time of the attempts before it.
            let pause_us = hindered_us - since_us;
            match bound_us {
                None => self.member(id).hindered_us = now_us,
                Some(bound_us) if now_us > hindered_us + pause_us + bound_us => {
                    let story = format!("member {id} has reached sound peers since {}", print_time(hindered_us));
                    return object("a damaged member does not heal", story);
                }
                Some(_) => sometimes!("judged: time of a repair"),
            }
        }
        Ok(())
    }

    fn repairs(&mut self, now_us: u64, member: u64, fact: &RepairFact) -> Result<(), Objection> {
        let harm = |place, what: &str| object(place, format!("member {member} {what}"));
        match *fact {
            RepairFact::Needed => {
                self.needy.entry(member).or_insert(now_us);
                self.member(member).hindered_us = now_us;
            }
            RepairFact::Offered { .. } if !self.repairs => return harm("repair without its flag", "fetches a store"),
            RepairFact::Applies if !self.rejoins => return harm("repair without its flag", "asks for a new ID"),
            RepairFact::Offered { .. } => self.member(member).offers += 1,
            RepairFact::Sound => drop(self.needy.remove(&member)),
            RepairFact::GivenUp => drop((self.needy.remove(&member), self.aspirants.remove(&member))),
            RepairFact::Enters { id, .. } if !self.removed.contains(&member) || !self.member(id).was_learner => {
                return harm("unsafe order of rejoining", "returns before its removal, or as a voter");
            }
            RepairFact::Enters { id, stays_learner } if !stays_learner || !self.member(member).was_learner => {
                self.aspirants.insert(id, self.needy.get(&member).copied().unwrap_or(now_us));
            }
            RepairFact::Fetched { term } => drop(self.least_terms.insert(member, term)),
            RepairFact::Applies if self.removed.contains(&member) => drop(self.unwanted.insert(member)),
            RepairFact::Applies => self.member(member).applies = true,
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
            Seen::Queued { .. } => return self.check_times(now_us),
            Seen::Health(health) => {
                self.health = (*health).clone();
                self.members.values_mut().for_each(|member| member.hindered_us = now_us);
            }
            Seen::Ended { member } => (self.member(*member).runs, self.member(*member).hindered_us) = (false, now_us),
            Seen::Published { member, view } => self.member(*member).applied = view.applied_index(),
            Seen::Members { index, membership, .. } => {
                if *index >= self.voters.0 {
                    self.voters = (*index, membership.voters().map(|voter| voter.id).collect());
                }
                membership.learners().for_each(|learner| self.member(learner.id).was_learner = true);
                self.removed.extend(membership.removed());
                self.published.extend(membership.members().filter(|it| !it.client_urls.is_empty()).map(|it| it.id));
                self.aspirants.retain(|id, _| membership.member(*id).is_none_or(|it| it.is_learner));
            }
            Seen::Booted { member, hard_state, view, log, .. } => {
                if log.iter().any(|entry| entry.index() == view.applied_index() && entry.term() != view.term()) {
                    return object("log contradicts the store", format!("member {member} boots with both"));
                }
                sometimes!(self.least_terms.contains_key(member), "judged: term and log under a fetched store");
                let own = self.member(*member);
                (own.runs, own.applies, own.applied) = (true, false, view.applied_index());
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
