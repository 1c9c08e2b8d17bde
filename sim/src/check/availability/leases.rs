//! While a majority is healthy, a lease that its client renews lives, and one that nobody renews expires.
//!
//! [`crate::check::leases`] protects a lease for one TTL after an *answered* keep-alive. That rule holds in a cluster
//! that answers none, and then revokes the lease. Here it is enough that the client has kept sending keep-alives to
//! members that were obliged to serve. A stall of the leader is no excuse. Other faults of the leader are: a lease
//! may be shorter than an election.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::sometimes;
use lockstep_proto::raftpb::Entry;

use super::Bounds;
use super::duties::{Duties, Duty};
use crate::check::{Objection, Seen, object, request_of, unseen};
use crate::history::{Operation, Outcome};
use crate::ops::{LeaseOp, OpAnswer};

#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The leases that a client has asked for, and that no client or leader has revoked.
    leases: BTreeMap<i64, Lease>,
    /// The ids of the others. If one is granted again, a late revocation may hit the new lease.
    ended: BTreeSet<i64>,
    committed: u64,
}

#[derive(Debug, Default)]
struct Lease {
    /// 0 until the grant is answered.
    ttl_us: u64,
    /// When the grant, or the newest answered keep-alive, was sent.
    renewed_us: u64,
    /// When the lease may have been renewed last.
    touched_us: u64,
    /// The keep-alives that were sent after `renewed_us`.
    unanswered: Vec<KeepAlive>,
}

#[derive(Debug)]
struct KeepAlive {
    number: u64,
    member: u64,
    sent_us: u64,
}

impl Leases {
    pub(super) fn see(&mut self, now_us: u64, seen: &Seen, duties: &Duties, bounds: &Bounds) -> Result<(), Objection> {
        match seen {
            Seen::Asked { operation: Operation::Lease(LeaseOp::Grant { lease, .. }), .. }
                if !self.ended.contains(lease) =>
            {
                self.leases.entry(*lease).or_insert_with(|| Lease { renewed_us: now_us, ..Lease::default() });
            }
            Seen::Begins { contents, .. } => {
                let lease =
                    |ttl_s: i64| Lease { ttl_us: ttl_s as u64 * 1_000_000, touched_us: now_us, ..Lease::default() };
                self.leases = contents.leases.iter().map(|(id, ttl_s)| (*id, lease(*ttl_s))).collect();
            }
            Seen::Asked { operation: Operation::Lease(LeaseOp::Revoke { lease }), .. } => {
                self.leases.remove(lease);
                self.ended.insert(*lease);
            }
            Seen::Answered {
                operation: Operation::Lease(ask),
                outcome: Outcome::Answer { answer: OpAnswer::Granted { ttl_s }, .. },
                ..
            } => {
                if let Some(lease) = self.leases.get_mut(&ask.lease()) {
                    (lease.ttl_us, lease.touched_us) = (*ttl_s as u64 * 1_000_000, now_us);
                }
            }
            Seen::RenewsAt { number, lease, member } => {
                if let Some(lease) = self.leases.get_mut(lease) {
                    lease.unanswered.push(KeepAlive { number: *number, member: *member, sent_us: now_us });
                    lease.touched_us = now_us + bounds.patience_us();
                }
            }
            Seen::Renewed { number, lease, ttl_s: 1.. } => {
                if let Some(lease) = self.leases.get_mut(lease)
                    && let Some(at) = lease.unanswered.iter().position(|sent| sent.number == *number)
                {
                    lease.renewed_us = lease.unanswered[at].sent_us;
                    lease.unanswered.drain(..=at);
                }
            }
            Seen::Committed { entries, .. } => return self.committed(now_us, entries, duties, bounds),
            _ => {}
        }
        Ok(())
    }

    /// Objects to a lease that should have expired.
    pub(super) fn judge(&self, now_us: u64, duties: &Duties, bounds: &Bounds) -> Result<(), Objection> {
        // A leader may notice its stall only when it revokes the lease. Its successor then begins the TTL anew.
        let bound_us = |lease: &Lease| 2 * (lease.ttl_us + bounds.election_us.max(1_000_000)) + bounds.recovery_us;
        let granted = self.leases.iter().filter(|(_, lease)| lease.ttl_us > 0);
        for (id, lease) in granted.filter(|(_, lease)| lease.touched_us + bound_us(lease) < now_us) {
            let Some(since_us) = duties.obliged_since_us() else { break };
            if since_us + bound_us(lease) < now_us {
                let story = format!(
                    "lease {id} has a TTL of {} ms and was not renewed after {} ms, but still exists, although a \
                     majority has been healthy since {} ms",
                    lease.ttl_us / 1_000,
                    lease.touched_us / 1_000,
                    since_us / 1_000
                );
                return object("abandoned lease does not expire", story);
            }
        }
        Ok(())
    }

    fn committed(&mut self, now_us: u64, entries: &[Entry], duties: &Duties, bounds: &Bounds) -> Result<(), Objection> {
        let is_needed = !self.leases.is_empty();
        for entry in unseen(&mut self.committed, entries).iter().filter(|_| is_needed) {
            let Some(revoke) = request_of(entry).and_then(|request| request.lease_revoke) else { continue };
            let Some(lease) = self.leases.remove(&revoke.id) else { continue };
            self.ended.insert(revoke.id);
            sometimes!(duties.any(Duty::Recover), "judged: lease expires only if abandoned");
            if lease.was_kept(now_us, duties, bounds) {
                let story = format!(
                    "lease {} with a TTL of {} ms is revoked. It was renewed at {} ms, and its client has sent {} \
                     keep-alives since, all to members of a healthy majority",
                    revoke.id,
                    lease.ttl_us / 1_000,
                    lease.renewed_us / 1_000,
                    lease.unanswered.len()
                );
                return object("renewed lease is lost", story);
            }
        }
        Ok(())
    }
}

impl Lease {
    /// Whether the client has done its part: it has begun to renew in time, and has waited for an answer at an
    /// obliged member ever since.
    fn was_kept(&self, now_us: u64, duties: &Duties, bounds: &Bounds) -> bool {
        let Some(first) = self.unanswered.first() else { return false };
        let is_in_time = first.sent_us + bounds.hops_us < self.renewed_us + self.ttl_us;
        let ends_us = self.unanswered.iter().skip(1).map(|next| next.sent_us).chain([now_us]);
        let waits =
            |(sent, end_us): (&KeepAlive, u64)| end_us <= sent.sent_us + bounds.patience_us() + bounds.election_us / 10;
        let is_obliged = |sent: &KeepAlive| {
            let owed = duties.of(sent.member);
            owed.duty > Duty::None && owed.undisturbed_since_us <= self.renewed_us
        };
        is_in_time && self.unanswered.iter().zip(ends_us).all(waits) && self.unanswered.iter().all(is_obliged)
    }
}
