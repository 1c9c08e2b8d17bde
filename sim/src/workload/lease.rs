//! Leases with keys. Some leases are kept alive and some are left to expire, and clients ask for their remaining
//! time. Some keep-alives come just when the lease expires, and some ids are granted again.
//!
//! Finds leases that are revoked before their TTL has passed, by a deposed leader or by a leader with a wrong
//! clock; leases that never expire, because every new leader restarts the TTL; and keys that outlive their lease.

use std::collections::BTreeMap;

use super::{Kind, Work};
use crate::history::{Operation, Outcome};
use crate::ops::{LeaseOp, OpAnswer};
use crate::random::Random;

pub(crate) const KIND: Kind = Kind { name: "lease", make: |_| Box::new(Leases::default()), weight: 4 };

/// Each client has at most this many leases at a time.
const MOST_LEASES: usize = 2;
const FIRST: i64 = 100_000;

#[derive(Debug, Default)]
struct Leases {
    made: i64,
    /// The last lease that a client has given up.
    former: Option<i64>,
    of: BTreeMap<u64, Vec<Lease>>,
}

#[derive(Debug)]
struct Lease {
    id: i64,
    ttl_s: i64,
    is_granted: bool,
    is_kept: bool,
}

impl Work for Leases {
    fn next(&mut self, client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        let leases = self.of.entry(client).or_default();
        let ready: Vec<usize> = (0..leases.len()).filter(|at| leases[*at].is_granted).collect();
        if ready.is_empty() || (leases.len() < MOST_LEASES && random.permille(300)) {
            self.made += 1;
            let lease = self.former.take_if(|_| random.permille(300)).unwrap_or(FIRST + self.made);
            let ttl_s = *random.pick(&[2, 2, 3, 4, 20]);
            leases.retain(|lease| lease.is_granted);
            leases.push(Lease { id: lease, ttl_s, is_granted: false, is_kept: false });
            return Operation::Lease(LeaseOp::Grant { lease, ttl_s });
        }
        let at = *random.pick(&ready);
        let Lease { id: lease, ttl_s, is_kept, .. } = leases[at];
        Operation::Lease(match random.below(20) {
            0..7 if !is_kept && ttl_s < 20 => {
                leases[at].is_kept = true;
                let (ttl_us, is_late) = (ttl_s as u64 * 1_000_000, random.permille(250));
                let every_us =
                    if is_late { ttl_us - 50_000 + random.below(150_000) } else { ttl_us / random.between(3, 6) };
                LeaseOp::Keep { lease, every_us }
            }
            0..10 => LeaseOp::Left { lease },
            10..16 => LeaseOp::Attach { key: format!("held{}", random.below(6)), value: fresh(), lease },
            16..19 if is_kept => {
                self.former = Some(leases.remove(at).id);
                LeaseOp::Leave { lease }
            }
            16..18 => LeaseOp::Left { lease },
            _ => {
                self.former = Some(leases.remove(at).id);
                LeaseOp::Revoke { lease }
            }
        })
    }

    fn learn(&mut self, client: u64, operation: &Operation, outcome: &Outcome) {
        let Operation::Lease(ask) = operation else { return };
        let leases = self.of.entry(client).or_default();
        let is_gone = match outcome {
            Outcome::Answer { answer: OpAnswer::Granted { .. }, .. } => {
                leases.iter_mut().filter(|known| known.id == ask.lease()).for_each(|known| known.is_granted = true);
                false
            }
            Outcome::Answer { answer: OpAnswer::Left { ttl_s }, .. } => *ttl_s < 0,
            Outcome::Refused { .. } => true,
            _ => false,
        };
        if is_gone {
            leases.retain(|known| known.id != ask.lease());
        }
    }

    fn lost(&mut self, client: u64, lease: i64) {
        self.of.entry(client).or_default().retain(|known| known.id != lease);
    }
}
