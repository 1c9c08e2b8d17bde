//! Judges each decision of a lease keeper by a plain model: one expiry time for each lease, without queues or steps.
//!
//! * A keep-alive succeeds exactly if the lease exists, has not expired, and has no checkpoint.
//! * `LeaseTimeToLive` and checkpoints have the remaining time. No checkpoint is written without need.
//! * A busy keeper may have queued a checkpoint that is due. A keep-alive then waits for it, and for its reset.
//! * Only an expired lease is revoked.
//! * A keeper does not rest while a revocation, a checkpoint or the reset of one is due.
//! * At the same applied index, all keepers know the same leases and checkpoints, also after restarts and snapshots.
//!
//! Times are those of the member's own clock, so no fault is an excuse. [`super::leases`] has the view of the clients.

use std::collections::BTreeMap;

use lockstep_core::member::lease::{Change, Effect};
use lockstep_core::member::raft::{Role, Status};
use lockstep_proto::etcdserverpb::LeaseCheckpoint;

use super::digest::Digest;
use super::{Checker, Objection, Seen, object};
use crate::facts::{Fact, KeeperFact};

/// A keeper waits at most so long for a read-index round, before it asks for another one.
const ROUND_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct LeaseTimes {
    keepers: BTreeMap<u64, Keeper>,
    /// By applied index: the digest of the leases, and the first member that had them.
    tables: BTreeMap<u64, (u64, u64)>,
}

/// All times are lease time, which leaves out the stalls, unless they say otherwise.
#[derive(Default)]
struct Keeper {
    election_ms: u64,
    checkpoint_ms: u64,
    leases: BTreeMap<i64, Lease>,
    /// The term that the member leads, and since when.
    leads: Option<(u64, u64)>,
    /// Whether a round has confirmed this leadership, and whether the keeper has been idle since.
    is_proved: bool,
    has_rested: bool,
    /// The use of checkpoints has changed while the keeper was setting the first expiries of this leadership, lease by
    /// lease. Either expiry is right then, so only the checker `leases` judges this leadership.
    has_unknown_expiries: bool,
    /// The first step since the keeper was idle.
    busy_since_ms: Option<u64>,
    now_ms: u64,
    /// The last reading of the member's clock, and the one at which the open round was requested.
    clock_ms: u64,
    asked_ms: Option<u64>,
    /// The applied index at which the leader is stuck, and since when by its clock.
    stuck: Option<(u64, u64)>,
    stands_still: bool,
    /// A member may be an etcd, which would not reset a checkpoint.
    lacks_checkpoints: bool,
}

#[derive(Debug, Default)]
struct Lease {
    ttl_s: i64,
    checkpoint_s: i64,
    expires_ms: Option<u64>,
    /// The last renewal or checkpoint.
    touched_ms: u64,
    /// A keep-alive waits for the reset of the checkpoint.
    is_awaited: bool,
    /// The expiry before that keep-alive, if the keeper may have queued a checkpoint by then.
    queued_expires_ms: Option<u64>,
    is_checkpointing: bool,
    is_revoking: bool,
}

impl LeaseTimes {
    fn compare(&mut self, member: u64, index: u64) -> Result<(), Objection> {
        let leases = &self.keepers[&member].leases;
        let numbers = leases.iter().flat_map(|(id, lease)| [*id, lease.ttl_s, lease.checkpoint_s]);
        let digest = numbers.fold(Digest::new(), |digest, number| digest.number(number as u64)).finish();
        let (known, other) = *self.tables.entry(index).or_insert((digest, member));
        if known == digest {
            return Ok(());
        }
        object("keepers know different leases", format!("at index {index}, member {other} had others than {leases:?}"))
    }
}

impl Keeper {
    fn see(&mut self, clock_ms: u64, fact: &KeeperFact) -> Result<(), Objection> {
        if !self.stands_still {
            self.now_ms = (self.now_ms + clock_ms).saturating_sub(self.clock_ms);
        }
        self.clock_ms = clock_ms;
        match fact {
            KeeperFact::Started(with) => (self.election_ms, self.checkpoint_ms) = (with.extend_ms, with.checkpoint_ms),
            KeeperFact::Changed(changes) => changes.iter().for_each(|change| self.changed(*change)),
            KeeperFact::Observed { status, uses_checkpoints } => {
                let has_changed =
                    std::mem::replace(&mut self.lacks_checkpoints, !uses_checkpoints) == *uses_checkpoints;
                self.has_unknown_expiries |= has_changed && self.is_proved && !self.has_rested;
                if has_changed && *uses_checkpoints {
                    self.leases.values_mut().for_each(|lease| lease.touched_ms = lease.touched_ms.max(self.now_ms));
                }
                self.observed(status);
            }
            KeeperFact::Proved(term) => self.proved(*term),
            KeeperFact::Renewed { id, ttl_s } => return self.renewed(*id, *ttl_s),
            KeeperFact::Told { id, ttls_s } => return self.told(*id, *ttls_s),
            KeeperFact::Worked { effects, is_confirmed } => return self.worked(effects, *is_confirmed),
            KeeperFact::Idle => return self.idle(),
        }
        Ok(())
    }

    fn changed(&mut self, change: Change) {
        match change {
            Change::Granted { id, ttl_s, remaining_s: checkpoint_s } => {
                let (expires_ms, touched_ms) = (self.leads.map(|_| self.now_ms + ms(ttl_s)), self.now_ms);
                self.leases.insert(id, Lease { ttl_s, checkpoint_s, expires_ms, touched_ms, ..Lease::default() });
            }
            Change::Revoked { id } => drop(self.leases.remove(&id)),
            Change::Checkpointed { id, remaining_s } => {
                if let Some(lease) = self.leases.get_mut(&id) {
                    (lease.checkpoint_s, lease.touched_ms) = (remaining_s, self.now_ms);
                    (lease.is_checkpointing, lease.is_awaited, lease.queued_expires_ms) = (false, false, None);
                }
            }
        }
    }

    fn observed(&mut self, status: &Status) {
        self.lead((status.role == Role::Leader).then_some(status.term));
        let waits = self.leads.is_some() && (!self.is_proved || status.applied < status.commit);
        let before = self.stuck.filter(|(applied, _)| *applied == status.applied);
        self.stuck = waits.then(|| before.unwrap_or((status.applied, self.clock_ms)));
        self.stands_still = self.stuck.is_some_and(|(_, since_ms)| since_ms + self.election_ms / 2 <= self.clock_ms);
    }

    fn lead(&mut self, term: Option<u64>) {
        if term == self.leads.map(|(term, _)| term) {
            return;
        }
        self.leads = term.map(|term| (term, self.now_ms));
        (self.is_proved, self.has_rested, self.has_unknown_expiries, self.asked_ms) = (false, false, false, None);
        for lease in self.leases.values_mut() {
            *lease = Lease { ttl_s: lease.ttl_s, checkpoint_s: lease.checkpoint_s, ..Lease::default() };
        }
    }

    /// All entries of earlier terms are applied now, so the checkpoints are final.
    fn proved(&mut self, term: u64) {
        self.lead(Some(term));
        let Some((_, since_ms)) = self.leads.filter(|_| !self.is_proved) else { return };
        self.is_proved = true;
        for lease in self.leases.values_mut() {
            let left_s =
                if lease.checkpoint_s > 0 && !self.lacks_checkpoints { lease.checkpoint_s } else { lease.ttl_s };
            lease.expires_ms.get_or_insert(since_ms + self.election_ms + ms(left_s));
            lease.touched_ms = self.now_ms;
        }
    }

    fn renewed(&mut self, id: i64, ttl_s: Option<i64>) -> Result<(), Objection> {
        let now_ms = self.now_ms;
        if let Some(lease) = self.leases.get_mut(&id)
            && ttl_s.is_none()
            && self.busy_since_ms.is_some()
            && lease.is_due(lease.left_ms(now_ms), self.checkpoint_ms)
        {
            lease.queued_expires_ms = lease.queued_expires_ms.or(lease.expires_ms);
        }
        let place = match (self.leases.get_mut(&id), ttl_s) {
            (None, Some(0)) => return Ok(()),
            (Some(lease), None) if lease.has_expired(now_ms) => return Ok(()),
            (Some(lease), Some(1..)) if lease.has_expired(now_ms) => "expired lease is renewed",
            (Some(lease), Some(1..)) if lease.has_checkpoint() => "renewal leaves a checkpoint",
            // Before its first rest, the keeper may have a checkpoint that it has not proposed yet.
            (Some(lease), None) if !lease.has_checkpoint() && self.has_rested => "renewal waits for nothing",
            (Some(lease), _) if ttl_s.is_none_or(|ttl_s| ttl_s == lease.ttl_s) => {
                (lease.expires_ms, lease.touched_ms) = (Some(now_ms + ms(lease.ttl_s)), now_ms);
                lease.is_awaited = ttl_s.is_none();
                return Ok(());
            }
            _ => "wrong answer to a keep-alive",
        };
        self.object(place, id, &format!("a keep-alive gets {ttl_s:?}"))
    }

    fn told(&self, id: i64, ttls_s: Option<(i64, i64)>) -> Result<(), Objection> {
        if ttls_s == self.leases.get(&id).map(|lease| ((lease.left_ms(self.now_ms) - 1) / 1_000, lease.ttl_s)) {
            return Ok(());
        }
        self.object("wrong time to live", id, &format!("a client is told {ttls_s:?}"))
    }

    fn worked(&mut self, effects: &[Effect], is_confirmed: bool) -> Result<(), Objection> {
        self.busy_since_ms.get_or_insert(self.now_ms);
        self.asked_ms.take_if(|_| is_confirmed);
        for effect in effects {
            let Effect::Propose { requests, .. } = effect else {
                self.asked_ms = Some(self.clock_ms);
                continue;
            };
            for revoke in requests.iter().filter_map(|request| request.lease_revoke.as_ref()) {
                match self.leases.get_mut(&revoke.id).filter(|lease| lease.has_expired(self.now_ms)) {
                    Some(lease) => lease.is_revoking = true,
                    None => return self.object("revoked before its expiry", revoke.id, "the keeper revokes it"),
                }
            }
            let entries = requests.iter().filter_map(|request| request.lease_checkpoint.as_ref());
            entries.flat_map(|entry| &entry.checkpoints).try_for_each(|checkpoint| self.checkpoints(checkpoint))?;
        }
        Ok(())
    }

    fn checkpoints(&mut self, &LeaseCheckpoint { id, remaining_ttl }: &LeaseCheckpoint) -> Result<(), Objection> {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.is_checkpointing = true;
            // A step proposes a limited number of checkpoints, and leaves the others to the next steps.
            let queued_ms = self.busy_since_ms.map_or(0, |since_ms| self.now_ms.saturating_sub(since_ms)) as i64;
            let former_ms = lease.queued_expires_ms.take().map(|expires_ms| expires_ms as i64 - self.now_ms as i64);
            let left_ms = former_ms.unwrap_or(lease.left_ms(self.now_ms));
            let is_rounded_up = (0..1_000 + queued_ms).contains(&(remaining_ttl * 1_000 - left_ms));
            let is_due = lease.is_due(left_ms, self.checkpoint_ms);
            let is_right = if remaining_ttl == 0 { lease.checkpoint_s > 0 } else { is_rounded_up && is_due };
            if is_right || !self.has_rested {
                return Ok(());
            }
        }
        self.object("wrong checkpoint", id, &format!("the keeper records {remaining_ttl} s"))
    }

    fn idle(&mut self) -> Result<(), Objection> {
        self.busy_since_ms = None;
        let asks = self.asked_ms.is_some_and(|asked_ms| self.clock_ms < asked_ms + ROUND_MS);
        if !self.is_proved {
            let is_due = self.leads.is_some() && !asks;
            return if is_due { object("leases never begin to age", "it asks for no round".into()) } else { Ok(()) };
        }
        self.has_rested = true;
        // The number of revocations in flight is limited.
        let revokes = asks || self.leases.values().any(|lease| lease.is_revoking);
        for (id, lease) in &self.leases {
            let is_old =
                !self.lacks_checkpoints && lease.touched_ms + self.election_ms + 2 * self.checkpoint_ms < self.now_ms;
            let place = match lease.has_expired(self.now_ms) {
                true if !revokes => "expired lease is not revoked",
                false if (is_old || lease.is_awaited) && !lease.is_checkpointing => "checkpoint is not written",
                _ => continue,
            };
            return self.object(place, *id, "the keeper has nothing to do");
        }
        Ok(())
    }

    fn object(&self, place: &'static str, id: i64, what: &str) -> Result<(), Objection> {
        if self.has_unknown_expiries {
            return Ok(());
        }
        object(
            place,
            format!("at {} ms of lease time, lease {id} is {:?}, but {what}", self.now_ms, self.leases.get(&id)),
        )
    }
}

impl Lease {
    fn left_ms(&self, now_ms: u64) -> i64 {
        self.expires_ms.map_or(i64::MAX, |expires_ms| expires_ms as i64 - now_ms as i64)
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        self.left_ms(now_ms) <= 0
    }

    fn has_checkpoint(&self) -> bool {
        self.checkpoint_s > 0 || self.is_checkpointing || self.queued_expires_ms.is_some()
    }

    /// Whether the lease needs a checkpoint when so much of its time is left.
    fn is_due(&self, left_ms: i64, checkpoint_ms: u64) -> bool {
        self.ttl_s * 1_000 - left_ms >= checkpoint_ms as i64
    }
}

impl Checker for LeaseTimes {
    fn name(&self) -> &'static str {
        "lease-times"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Ended { member } => drop(self.keepers.remove(member)),
            Seen::Within { member, fact: Fact::Keeper(now, fact) } => {
                self.keepers.entry(*member).or_default().see(now.0, fact).map_err(|it| it.at(*member))?;
                if let KeeperFact::Observed { status, .. } = fact {
                    return self.compare(*member, status.applied).map_err(|it| it.at(*member));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

fn ms(seconds: i64) -> u64 {
    seconds as u64 * 1_000
}
