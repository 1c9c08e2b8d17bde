//! Checks that no caller starves at the gates of a member.
//!
//! * While a caller's next write waits, another caller passes at most as much, by cost and weight, and one write more
//!   if it was waiting already.
//! * Writes do not wait at a gate that has room, nor while nothing moves.
//! * Unless it stalls, the gate of small writes grows only by half of what returns while others wait.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::fair::SMALL_BYTES;
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;

use super::{Checker, Objection, PerMember, Seen, object};
use crate::facts::GateFact;
use crate::knobs::Knobs;

/// The keys of the neighbour that floods. No other client reads them.
pub(crate) const FLOOD_PREFIX: &str = "~flood/";
const STILL_MS: u64 = 1_000;

pub(super) struct Fairness {
    gate_bytes: u64,
    of: PerMember<Gates>,
}

#[derive(Default)]
struct Gates {
    /// In the order of their arrival.
    waiting: Vec<Waiting>,
    /// The costs of the writes that wait or are under way.
    costs: BTreeMap<u64, u64>,
    /// The first tick at which writes have waited, since one has last passed or returned.
    still_since: Option<Instant>,
    /// The last tick without any write.
    idle: Instant,
    may_be_open: bool,
    growth_bytes: u64,
    /// Since the last tick: the most that small writes had under way together, less the growth.
    width_bytes: u64,
}

struct Waiting {
    id: u64,
    /// Whether it is large, and its caller.
    flow: (bool, u64),
    /// Its cost, divided by its weight.
    share: u64,
    /// By caller, the shares that have passed since this is its caller's next write; `None` before the one write more.
    passed: BTreeMap<u64, Option<u64>>,
}

impl Fairness {
    pub(super) fn new(knobs: &Knobs) -> Fairness {
        Fairness { gate_bytes: knobs.gate_bytes, of: PerMember::default() }
    }

    fn turn(&mut self, member: u64, turn: &GateFact) -> Result<(), Objection> {
        let gates = self.of.of(member);
        let callers = BTreeMap::from_iter(gates.waiting.iter().map(|write| (write.flow.1, None)));
        gates.heads().filter(|write| write.passed.is_empty()).for_each(|write| write.passed = callers.clone());
        match turn {
            GateFact::Arrives { id, flow, cost } => {
                let (flow, share) = ((*cost > SMALL_BYTES, flow.id), cost / flow.weight);
                gates.waiting.push(Waiting { id: *id, flow, share, passed: BTreeMap::new() });
                gates.costs.insert(*id, *cost);
            }
            GateFact::Passes { id } => return gates.pass(member, *id),
            GateFact::Leaves { id, is_applied } => {
                gates.waiting.retain(|write| write.id != *id);
                if let Some(cost) = gates.costs.remove(id).filter(|cost| *is_applied && *cost <= SMALL_BYTES) {
                    gates.growth_bytes += if gates.waiting.is_empty() { 0 } else { cost.min(self.gate_bytes) / 2 };
                    gates.may_be_open &= !gates.costs.is_empty();
                }
                gates.still_since.take_if(|_| *is_applied || gates.waiting.is_empty());
            }
            GateFact::Tick(now) => {
                gates.may_be_open |= now.saturating_since(gates.idle) >= STILL_MS / 2;
                gates.idle = if gates.costs.is_empty() { *now } else { gates.idle };
                if (1..std::mem::take(&mut gates.width_bytes)).contains(&self.gate_bytes) && !gates.may_be_open {
                    return object("gate is too wide", format!("member {member} has too many writes under way"));
                }
                let Some(first) = gates.waiting.first() else { return Ok(()) };
                let waited_ms = now.saturating_since(*gates.still_since.get_or_insert(*now));
                let lane = gates.costs.iter().filter(|(_, cost)| (**cost > SMALL_BYTES) == first.flow.0);
                let is_empty = lane.clone().all(|(id, _)| gates.waiting.iter().any(|write| write.id == *id));
                if waited_ms > STILL_MS || is_empty || lane.map(|(_, cost)| cost).sum::<u64>() <= self.gate_bytes {
                    let story = format!("writes wait at member {member}, and none has moved for {waited_ms} ms");
                    return object("gate stays closed", story);
                }
            }
        }
        Ok(())
    }
}

impl Gates {
    fn pass(&mut self, member: u64, id: u64) -> Result<(), Objection> {
        self.still_since = None;
        let Some(passes) = self.waiting.extract_if(.., |write| write.id == id).next() else { return Ok(()) };
        let under_way = self.costs.iter().filter(|it| self.waiting.iter().all(|write| write.id != *it.0));
        let small = Vec::from_iter(under_way.map(|it| *it.1).filter(|cost| *cost <= SMALL_BYTES));
        if small.len() > 1 && !self.may_be_open {
            self.width_bytes = self.width_bytes.max(small.iter().sum::<u64>().saturating_sub(self.growth_bytes));
        }
        for write in self.heads().filter(|write| write.flow.0 == passes.flow.0 && write.flow != passes.flow) {
            sometimes!("judged: share of a caller");
            let passed = write.passed.entry(passes.flow.1).or_insert(Some(0));
            let sum = *passed.insert(passed.map_or(0, |sum| sum + passes.share));
            if sum > write.share {
                let (caller, share) = (write.flow.1, write.share);
                let story = format!(
                    "at member {member}, caller {caller:x} waits with {share} bytes, and another has passed {sum}"
                );
                return object("caller starves", story);
            }
        }
        Ok(())
    }

    /// The next write of each caller.
    fn heads(&mut self) -> impl Iterator<Item = &mut Waiting> {
        let mut seen = BTreeSet::new();
        self.waiting.iter_mut().filter(move |write| seen.insert(write.flow))
    }
}

impl Checker for Fairness {
    fn name(&self) -> &'static str {
        "fairness"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Ended { member } => *self.of.of(*member) = Gates::default(),
            Seen::Turn { member, turn } => return self.turn(*member, turn),
            _ => {}
        }
        Ok(())
    }
}
