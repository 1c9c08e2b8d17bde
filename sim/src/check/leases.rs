//! Checks that a lease is not revoked before its TTL has passed, and that this time does not begin anew. etcd has
//! violated both: a deposed leader revokes leases (#15247, #12528), and every new leader restarts the TTL (#9888).
//!
//! * **Never revoked while kept alive.** An answered keep-alive or grant protects the lease for its TTL, counted
//!   from the time at which the request was sent. When a revocation enters the log, the TTL must have passed on the
//!   clock of the leader that proposed the revocation, or on the clocks of successive leaders together. This must
//!   hold even if clocks drift or jump. Leases that their clients have revoked are not checked.
//! * **Keys go with their lease.** At the end of the run, no key may be attached to a revoked lease.
//! * **Time counts across leader changes.** The time that has passed under former leaders is deducted from the TTL.
//!   A client that asks for the remaining time must not be told more than the difference. For each former leader,
//!   the checker counts only the time in which this leader kept committing, minus an election timeout, the
//!   checkpoint interval and some seconds.
//!
//! The checker has the view of the clients, who cannot tell two leases with the same id apart. It leaves the times of
//! an id that is granted again to `lease_times`, which sees the decisions of the keepers. `availability` demands
//! that an abandoned lease expires.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockstep_core::member::raft::{Role, Status};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{RangeOptions, Read};
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;
use lockstep_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest};
use lockstep_proto::raftpb::Entry;
use prost::Message;

use super::alarms::Alarms;
use super::{Checker, Objection, Seen, object, unseen};
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;
use crate::ops::{LeaseOp, OpAnswer};

/// The time that a checkpoint may take.
const CHECKPOINT_MS: u64 = 2_000;
/// If a leader commits nothing for longer than this, the pause does not count as time that has passed under this
/// leader. During the pause, the leader may have been unable to commit a checkpoint, which would tell the next
/// leader how much time has passed.
const STEADY_MS: u64 = 500;
/// The tolerance for the difference between two clock readings, which have a resolution of one millisecond.
const ROUNDING_MS: u64 = 2;

#[derive(Debug, Default)]
pub struct Leases {
    /// The time by which a new leader extends every lease.
    extend_ms: u64,
    checkpoint_ms: u64,
    patience_us: u64,
    clocks: BTreeMap<u64, Instant>,
    leases: BTreeMap<i64, Lease>,
    /// The effects of log entries on leases and alarms, by index and term. An entry is recorded when the first
    /// member writes it to its log.
    entries: BTreeMap<(u64, u64), Act>,
    /// The data of each written entry. The only voter of a cluster appends entries before its term is durable. After a
    /// crash, it may write other entries with the same indexes and the same term.
    data: BTreeMap<(u64, u64), Bytes>,
    committed: u64,
    alarms: Alarms,
    /// Counts requests and revocations, to know their order.
    sequence: u64,
    leadership: Leadership,
    /// For each unanswered request for a lease's remaining time, by operation number: the longest time in ms that
    /// the answer may contain.
    left: BTreeMap<u64, u64>,
    /// The sum of the times that all leaders so far have led, each measured on the leader's own clock.
    led_ms: u64,
    /// The last clock reading of the newest leader.
    led_at: Instant,
}

#[derive(Debug, Default)]
struct Lease {
    exists: bool,
    ttl_ms: u64,
    /// Whether a client has requested the revocation of this lease.
    is_given_up: bool,
    /// The id was granted again after a revocation, or a user has revoked it, who may have lacked the right.
    is_ambiguous: bool,
    /// The newest answered keep-alive or grant.
    promise: Option<Sent>,
    /// The unanswered keep-alives and grants, by kind (`true` for a grant) and number.
    open: BTreeMap<(bool, u64), Sent>,
    revoked: Vec<Revoked>,
    /// The term when the lease was last renewed, or may have been renewed, and how long that term's leader had been
    /// committing by then ([`Leadership::steady_ms`]).
    touched_in: (u64, u64),
    /// The time that has certainly passed under former leaders since the last renewal.
    used_ms: i64,
}

/// A keep-alive or grant that a client has sent, with the readings of all clocks at that time.
#[derive(Clone, Debug)]
struct Sent {
    sequence: u64,
    at_us: u64,
    clocks: BTreeMap<u64, Instant>,
    /// [`Leases::led_ms`] when the request was sent.
    led_ms: u64,
}

/// A revocation that the leader `member` has written to its log, with the reading of the leader's clock at that
/// time.
#[derive(Clone, Debug)]
struct Revoked {
    sequence: u64,
    member: u64,
    clock: Instant,
    led_ms: u64,
}

#[derive(Clone, Debug)]
enum Act {
    Grant { lease: i64, ttl_s: i64 },
    Revoke { lease: i64, revoked: Revoked },
    RevokeAsUser { lease: i64 },
    Alarm(AlarmRequest),
}

/// The leadership of the newest term.
#[derive(Debug, Default)]
struct Leadership {
    term: u64,
    commit: u64,
    commit_at: Instant,
    /// The time in which this leader kept committing, without pauses longer than `STEADY_MS`.
    steady_ms: u64,
}

impl Leases {
    pub fn new(knobs: &Knobs) -> Leases {
        Leases {
            extend_ms: knobs.election_ms,
            checkpoint_ms: knobs.lease_checkpoint_ms,
            patience_us: knobs.request_timeout_ms * 1_000,
            ..Leases::default()
        }
    }

    // Requests and answers of clients.

    fn sent(&mut self, now_us: u64, lease: i64, is_grant: bool, number: u64) {
        self.sequence += 1;
        let sent = Sent { sequence: self.sequence, at_us: now_us, clocks: self.clocks.clone(), led_ms: self.led_ms };
        let leadership = (self.leadership.term, self.leadership.steady_ms);
        let lease = self.leases.entry(lease).or_default();
        lease.touch(leadership);
        lease.open.insert((is_grant, number), sent);
    }

    fn promised(&mut self, id: i64, is_grant: bool, number: u64, ttl_s: i64) -> Result<(), Objection> {
        let leadership = (self.leadership.term, self.leadership.steady_ms);
        let Some(lease) = self.leases.get_mut(&id).filter(|lease| !lease.is_ambiguous) else { return Ok(()) };
        let Some(sent) = lease.open.remove(&(is_grant, number)) else { return Ok(()) };
        if ttl_s <= 0 {
            if lease.exists {
                let story =
                    format!("keep-alive {number} is answered that lease {id} does not exist, but it was never revoked");
                return object("lease is not there", story);
            }
            return Ok(());
        }
        lease.touch(leadership);
        lease.ttl_ms = ttl_s as u64 * 1_000;
        if lease.promise.as_ref().is_none_or(|promise| promise.sequence < sent.sequence) {
            lease.promise = Some(sent);
        }
        if lease.exists { Ok(()) } else { lease.judge(id) }
    }

    fn asked(&mut self, now_us: u64, number: u64, ask: &LeaseOp) {
        match ask {
            LeaseOp::Grant { lease, .. } => self.sent(now_us, *lease, true, number),
            LeaseOp::Revoke { lease } => self.leases.entry(*lease).or_default().is_given_up = true,
            LeaseOp::Left { lease } => {
                let patience_us = self.patience_us;
                let leadership = (self.leadership.term, self.leadership.steady_ms);
                let Some(known) = self.leases.get_mut(lease) else { return };
                known.settle(now_us, patience_us, leadership);
                if known.open.is_empty() && known.ttl_ms > 0 {
                    let most_ms = known.ttl_ms + self.extend_ms - (known.used_ms.max(0) as u64).min(known.ttl_ms);
                    self.left.insert(number, most_ms);
                }
            }
            LeaseOp::Keep { .. } | LeaseOp::Leave { .. } | LeaseOp::Attach { .. } | LeaseOp::Keys { .. } => {}
        }
    }

    fn told_left(&mut self, number: u64, lease: i64, ttl_s: i64) -> Result<(), Objection> {
        let Some(most_ms) = self.left.remove(&number) else { return Ok(()) };
        // If the lease may have been renewed since this request was sent, the answer may exceed the limit.
        let is_renewed = self
            .leases
            .get(&lease)
            .is_none_or(|known| known.is_ambiguous || known.used_ms == 0 || !known.open.is_empty());
        sometimes!(!is_renewed, "time to live answered after time had passed under earlier leaders");
        if ttl_s > 0 && ttl_s as u64 * 1_000 > most_ms && !is_renewed {
            let story = format!(
                "operation {number} is answered that lease {lease} has {ttl_s} s left, but at most {most_ms} ms can be \
                 left: the rest passed under former leaders"
            );
            return object("time of a lease begins anew", story);
        }
        Ok(())
    }

    // Log entries that affect leases.

    fn persisted(&mut self, member: u64, entries: &[Entry]) {
        for entry in entries {
            let place = (entry.index(), entry.term());
            let data = entry.data.clone().unwrap_or_default();
            if self.data.get(&place) == Some(&data) {
                continue;
            }
            self.entries.remove(&place);
            self.data.insert(place, data.clone());
            let Ok(request) = InternalRaftRequest::decode(data) else { continue };
            if let Some(grant) = &request.lease_grant {
                self.entries.insert(place, Act::Grant { lease: grant.id, ttl_s: grant.ttl.max(1) });
            }
            if let Some(alarm) = request.alarm {
                self.entries.insert(place, Act::Alarm(alarm));
            }
            if let Some(revoke) = &request.lease_revoke {
                self.sequence += 1;
                let clock = self.clocks.get(&member).copied().unwrap_or_default();
                let revoked = Revoked { sequence: self.sequence, member, clock, led_ms: self.led_ms };
                let lease = revoke.id;
                let is_root = request.header.is_none_or(|header| ["", "root"].contains(&&*header.username));
                self.entries
                    .insert(place, if is_root { Act::Revoke { lease, revoked } } else { Act::RevokeAsUser { lease } });
            }
        }
    }

    fn committed(&mut self, entries: &[Entry]) -> Result<(), Objection> {
        for entry in unseen(&mut self.committed, entries) {
            let act = self.entries.get(&(entry.index(), entry.term())).cloned();
            match act {
                Some(Act::Alarm(alarm)) => self.alarms.committed(&alarm),
                Some(Act::Grant { .. }) if !self.alarms.has_space() => {}
                Some(Act::Grant { lease, ttl_s }) => {
                    let known = self.leases.entry(lease).or_default();
                    if !known.exists {
                        known.exists = true;
                        known.is_ambiguous |= !known.revoked.is_empty();
                        sometimes!(!known.revoked.is_empty(), "lease id granted again");
                        known.ttl_ms = ttl_s as u64 * 1_000;
                    }
                }
                Some(Act::Revoke { lease, revoked }) => {
                    let known = self.leases.entry(lease).or_default();
                    if known.exists {
                        known.exists = false;
                        let is_expired = !known.is_given_up;
                        sometimes!(is_expired, "lease expired");
                        let renewed_in = known.touched_in.0;
                        sometimes!(is_expired && entry.term() > renewed_in, "lease expired under a later leader");
                        known.revoked.push(revoked);
                        known.judge(lease)?;
                    }
                }
                Some(Act::RevokeAsUser { lease }) => self.leases.entry(lease).or_default().is_ambiguous = true,
                None => {}
            }
        }
        Ok(())
    }

    // The time that passes under each leader.

    fn stepped(&mut self, status: &Status) {
        if status.role != Role::Leader || status.term < self.leadership.term {
            return;
        }
        let clock = self.clocks.get(&status.id).copied().unwrap_or_default();
        if status.term > self.leadership.term {
            self.leadership_ended();
            self.leadership = Leadership { term: status.term, commit: status.commit, commit_at: clock, steady_ms: 0 };
            self.led_at = clock;
        }
        self.led_ms += clock.saturating_since(self.led_at);
        self.led_at = clock;
        if status.commit > self.leadership.commit {
            let gap_ms = clock.saturating_since(self.leadership.commit_at);
            self.leadership.steady_ms += if gap_ms <= STEADY_MS { gap_ms } else { 0 };
            (self.leadership.commit, self.leadership.commit_at) = (status.commit, clock);
        }
    }

    fn leadership_ended(&mut self) {
        let Leadership { term, steady_ms, .. } = self.leadership;
        let owed_ms = (self.extend_ms + self.checkpoint_ms + CHECKPOINT_MS) as i64;
        for lease in self.leases.values_mut().filter(|lease| lease.exists) {
            let before_ms = if lease.touched_in.0 == term { lease.touched_in.1 } else { 0 };
            let passed_ms = steady_ms.saturating_sub(before_ms) as i64;
            lease.used_ms = (lease.used_ms + passed_ms - owed_ms).max(0);
        }
    }

    fn at_rest(&self, member: u64, view: &View) -> Result<(), Objection> {
        let Ok(everything) = view.range(b"\0", b"\0", RangeOptions::default()) else { return Ok(()) };
        for kv in everything.kvs.iter().filter(|kv| kv.lease != 0) {
            if self.leases.get(&kv.lease).is_some_and(|lease| !lease.exists) {
                let key = String::from_utf8_lossy(&kv.key);
                let story = format!("at the end member {member} has {key}, but its lease {} was revoked", kv.lease);
                return object("key outlives its lease", story);
            }
        }
        Ok(())
    }
}

impl Lease {
    fn touch(&mut self, leadership: (u64, u64)) {
        self.touched_in = leadership;
        self.used_ms = 0;
    }

    /// Drops unanswered requests whose timeout has passed. Such a request may have renewed the lease at any time
    /// until now, so the lease is treated as renewed now. An unanswered grant is kept as long as the lease does not
    /// exist.
    fn settle(&mut self, now_us: u64, patience_us: u64, leadership: (u64, u64)) {
        let before = self.open.len();
        self.open.retain(|(is_grant, _), sent| *is_grant && !self.exists || sent.at_us + patience_us > now_us);
        if self.open.len() < before {
            self.touch(leadership);
        }
    }

    /// Objects if the lease was revoked before the TTL of its newest answered keep-alive or grant had passed.
    fn judge(&self, id: i64) -> Result<(), Objection> {
        let (Some(promise), false) = (&self.promise, self.is_given_up || self.is_ambiguous) else { return Ok(()) };
        for revoked in self.revoked.iter().filter(|revoked| revoked.sequence > promise.sequence) {
            let sent = promise.clocks.get(&revoked.member).copied().unwrap_or_default();
            // The TTL may also have passed on the clocks of successive leaders together.
            let passed_ms = revoked.clock.saturating_since(sent).max(revoked.led_ms - promise.led_ms);
            if passed_ms + ROUNDING_MS < self.ttl_ms {
                let story = format!(
                    "lease {id} was granted or renewed for {} ms, but revoked when {passed_ms} ms had passed on the \
                     clock of member {}, the leader at that time",
                    self.ttl_ms, revoked.member
                );
                return object("revoked while kept alive", story);
            }
        }
        Ok(())
    }
}

impl Checker for Leases {
    fn name(&self) -> &'static str {
        "leases"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Begins { index, contents, .. } => {
                let lease = |ttl_s: i64| Lease { exists: true, ttl_ms: ttl_s as u64 * 1_000, ..Lease::default() };
                self.leases = contents.leases.iter().map(|(id, ttl_s)| (*id, lease(*ttl_s))).collect();
                self.committed = *index;
            }
            // A former history may have written these.
            Seen::Booted { member, log, .. } => {
                self.persisted(*member, &log[log.partition_point(|entry| entry.index() <= self.committed)..])
            }
            Seen::Clocks(clocks) => self.clocks.extend(clocks.iter().copied()),
            Seen::Asked { number, operation: Operation::Lease(ask), .. } => self.asked(now_us, *number, ask),
            Seen::Answered { number, operation: Operation::Lease(ask), outcome, .. } => match outcome {
                Outcome::Answer { answer: OpAnswer::Granted { ttl_s }, .. } => {
                    return self.promised(ask.lease(), true, *number, *ttl_s);
                }
                Outcome::Answer { answer: OpAnswer::Left { ttl_s }, .. } => {
                    return self.told_left(*number, ask.lease(), *ttl_s);
                }
                _ => {}
            },
            Seen::Renews { number, lease } => self.sent(now_us, *lease, false, *number),
            Seen::Renewed { number, lease, ttl_s } => return self.promised(*lease, false, *number, *ttl_s),
            Seen::Persist { member, persist } => self.persisted(*member, &persist.entries),
            Seen::Committed { entries, .. } => return self.committed(entries),
            Seen::Stepped { status, .. } => self.stepped(status),
            Seen::AtRest { status, view } => return self.at_rest(status.id, view),
            _ => {}
        }
        Ok(())
    }
}
