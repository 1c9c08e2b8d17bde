//! Checks that no caller starves at the gates of a member, and that a member keeps the quota of a tenant.
//!
//! * While a caller's next write waits, another caller passes at most as much, by cost and weight, and two writes more.
//! * Writes do not wait while nothing moves.
//! * A tenant's keys at a member, with those that the member has under way, stay within the quota.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::fair::SMALL_BYTES;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::prefix_end;
use lockstep_core::ports::clock::Instant;

use super::{Checker, Objection, PerMember, Seen, object};
use crate::history::Turn;
use crate::knobs::Knobs;

/// The keys of the neighbour that floods. No other client reads them.
pub(crate) const FLOOD_PREFIX: &str = "~flood/";
const STILL_MS: u64 = 1_000;

pub(super) struct Fairness {
    tenant_keys: u64,
    of: PerMember<Gates>,
}

#[derive(Default)]
struct Gates {
    view: Option<Arc<View>>,
    /// In the order of their arrival.
    waiting: Vec<Waiting>,
    /// The tenant's puts without an answer.
    puts: BTreeMap<u64, Bytes>,
    /// The first tick at which writes have waited, since one has last passed or returned.
    still_since: Option<Instant>,
}

struct Waiting {
    id: u64,
    /// Whether it is large, and its caller.
    flow: (bool, u64),
    /// Its cost, divided by its weight.
    share: u64,
    /// By caller, the sum and the largest of the shares that have passed since this is its caller's next write.
    passed: BTreeMap<u64, (u64, u64)>,
}

impl Fairness {
    pub(super) fn new(knobs: &Knobs) -> Fairness {
        Fairness { tenant_keys: knobs.tenant_keys, of: PerMember::default() }
    }

    fn turn(&mut self, member: u64, turn: &Turn) -> Result<(), Objection> {
        let gates = self.of.of(member);
        match turn {
            Turn::Arrives { id, flow, cost, of_tenant } => {
                let (flow, share) = ((*cost > SMALL_BYTES, flow.id), cost / flow.weight);
                gates.waiting.push(Waiting { id: *id, flow, share, passed: BTreeMap::new() });
                let of_tenant = of_tenant.clone().filter(|key| key.starts_with(FLOOD_PREFIX.as_bytes()));
                gates.puts.extend(of_tenant.clone().map(|key| (*id, key)));
                if let Some(keys) =
                    of_tenant.as_ref().and_then(|_| gates.keys()).filter(|keys| *keys > self.tenant_keys)
                {
                    return object(
                        "quota exceeded",
                        format!("member {member} lets a tenant have {keys} of {} keys", self.tenant_keys),
                    );
                }
            }
            Turn::Weighed(_) => {}
            Turn::Passes { id } => return gates.pass(member, *id),
            Turn::Leaves { id, is_applied } => {
                gates.waiting.retain(|write| write.id != *id);
                gates.puts.remove(id);
                gates.still_since.take_if(|_| *is_applied || gates.waiting.is_empty());
            }
            Turn::Tick(_) if gates.waiting.is_empty() => {}
            Turn::Tick(now) => {
                let waited_ms = now.saturating_since(*gates.still_since.get_or_insert(*now));
                if waited_ms > STILL_MS {
                    return object(
                        "gate stays closed",
                        format!("writes wait at member {member}, and none has moved for {waited_ms} ms"),
                    );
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
        let mut seen = vec![passes.flow];
        for write in self.waiting.iter_mut().filter(|write| write.flow.0 == passes.flow.0) {
            if seen.contains(&write.flow) {
                continue;
            }
            seen.push(write.flow);
            let (sum, largest) = write.passed.entry(passes.flow.1).or_default();
            (*sum, *largest) = (*sum + passes.share, passes.share.max(*largest));
            if *sum > write.share + 2 * *largest {
                let (caller, share) = (write.flow.1, write.share);
                let story = format!(
                    "at member {member}, caller {caller:x} waits with {share} bytes, and another has passed {sum}"
                );
                return object("caller starves", story);
            }
        }
        Ok(())
    }

    /// The tenant's keys, counted in the index and not by its meter.
    fn keys(&self) -> Option<u64> {
        let view = self.view.as_ref()?;
        let count = |key: &[u8], end: &[u8]| view.locate(key, end, 0, 0).ok().map(|(_, count)| count);
        let new = self.puts.values().filter(|key| count(key, b"") == Some(0)).count();
        Some((count(FLOOD_PREFIX.as_bytes(), &prefix_end(FLOOD_PREFIX.as_bytes()))? + new) as u64)
    }
}

impl Checker for Fairness {
    fn name(&self) -> &'static str {
        "fairness"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Ended { member } => *self.of.of(*member) = Gates::default(),
            Seen::Published { member, view } if self.tenant_keys > 0 => {
                self.of.of(*member).view = Some(Arc::clone(view))
            }
            Seen::Turn { member, turn } => return self.turn(*member, turn),
            _ => {}
        }
        Ok(())
    }
}
