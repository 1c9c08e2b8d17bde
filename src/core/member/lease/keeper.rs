//! The leader's lease clock: tracks when each lease expires, answers renewals, and proposes to revoke expired
//! leases.
//!
//! The keeper is synchronous. It learns of leases only through the [`Change`]s of the lease table. Its callers pass
//! in the time, the role of this member, and the terms in which read-index rounds were confirmed. While this member
//! does not lead, the keeper knows the leases but no expiry times.
//!
//! A new leader cannot know when the previous leader last renewed each lease. So it gives every lease its full TTL
//! plus one election time-out, counted from the start of the new leadership. If a lease has a checkpoint, the
//! remaining time in the checkpoint replaces the full TTL.
//!
//! While the leader cannot answer renewals, the time of all leases stands still ([`Keeper::observe`]).
//!
//! These rules make expiry safe:
//!
//! * A lease is renewed only with a proof that this member leads: a read-index round that began after the client's
//!   request had arrived was confirmed in the current term ([`Keeper::renew`]). A deposed leader cannot obtain such
//!   a proof.
//! * A revocation, too, is proposed only after a new read-index round is confirmed ([`Effect::Confirm`],
//!   [`Keeper::confirmed`]). The proposal is bound to the term of this round: if the member no longer leads that
//!   term, consensus drops the proposal and never forwards it.
//! * An expired lease is never renewed.
//! * A lease with a checkpoint is renewed only after a log entry has reset the lease to its full TTL. Otherwise the
//!   next leader would assume less remaining time than the renewal has promised.
//! * An etcd obeys a checkpoint, but by default it does not reset one at a renewal. So while a member may be an etcd,
//!   the keeper writes no checkpoints, resets those that exist, and trusts none ([`Keeper::use_checkpoints`]).
//!
//! These rules make the keeper fast, even with many leases:
//!
//! * A change of leadership takes the same time for any number of leases. The new leader computes the expiry times
//!   later, some of them in each call of [`Keeper::work`].
//! * A queue says when each lease must be checked for its expiry. A renewal rarely changes the queue: if a check
//!   finds that the lease has been renewed, the lease is queued again.
//! * Each call of [`Keeper::work`] does a bounded amount of work, and [`Keeper::wake_at`] says when the next call is
//!   due.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use lockstep_proto::etcdserverpb::{InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};

use super::clock::LeaseClock;
use super::table::Change;
use crate::member::raft::{Role, Status};
use crate::ports::clock::Instant;
use crate::tunable::Tunable;

/// The settings of a keeper.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The time that a new leader adds to every lease: one election time-out.
    pub extend_ms: u64,
    /// The interval at which the remaining time of a lease is written to the log, as a checkpoint. It starts again
    /// with each renewal. A lease that expires sooner gets no checkpoint. The interval of etcd is
    /// [`Settings::CHECKPOINT_MS`].
    pub checkpoint_ms: u64,
    /// The maximal number of revocations that are proposed and not applied yet.
    pub revokes_in_flight: usize,
    /// The maximal number of leases that one call of [`Keeper::work`] processes.
    pub work_leases: usize,
}

impl Settings {
    /// etcd's interval of checkpoints.
    pub(crate) const CHECKPOINT_MS: u64 = 300_000;

    pub fn new(election_timeout_ms: u64) -> Settings {
        Settings {
            extend_ms: election_timeout_ms,
            checkpoint_ms: Settings::CHECKPOINT_MS,
            revokes_in_flight: 1_000,
            work_leases: 512,
        }
    }
}

/// What the caller must do for the keeper.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Start a new read-index round. When this round is confirmed, and all changes up to its index are applied and
    /// passed to [`Keeper::changed`], call [`Keeper::confirmed`]. If that call does not come in time, the keeper
    /// emits this effect again.
    Confirm { term: u64 },
    /// Propose these requests in this order, and only while this member leads `term`. The proposals have no
    /// time-out. The caller adds an id to the header of each request. No client waits for the results.
    Propose { term: u64, requests: Vec<InternalRaftRequest> },
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed, and expires after `ttl_s` seconds.
    Renewed { ttl_s: i64 },
    /// There is no such lease.
    NotFound,
    /// The lease cannot be renewed now. Either it has expired and its revocation is in progress, or a log entry
    /// must first reset the lease to its full TTL. Retry with the same proof after the next call of
    /// [`Keeper::changed`] or [`Keeper::role`].
    Later,
    /// This member does not lead the term of the proof, or no longer leads it. Ask the current leader.
    NotLeader,
}

/// The remaining time of a lease in whole seconds, as in etcd. It can be negative, because an expired lease exists
/// until its revocation is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeToLive {
    Left { ttl_s: i64, granted_ttl_s: i64 },
    NotFound,
    NotLeader,
}

/// Counters since the keeper was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub granted: u64,
    pub revoked: u64,
    pub renewed: u64,
    /// Revocations that this member proposed because the lease had expired.
    pub expired: u64,
}

/// The leases, and their expiry times while this member leads.
#[derive(Debug)]
pub struct Keeper {
    settings: Settings,
    /// All times of leases are readings of this clock.
    clock: LeaseClock,
    leases: BTreeMap<i64, LeaseState>,
    /// How often this member has become leader. The value also identifies the latest leadership.
    leadership_number: u32,
    leadership: Option<Leadership>,
    /// The newest term that was reported, and the [`rank`] of the member's role in that term.
    latest_role: (u64, u8),
    /// Queues of past leaderships. A queue may be large, so it is freed in steps.
    old_queues: Vec<BTreeSet<QueueKey>>,
    uses_checkpoints: bool,
    counts: Counts,
}

/// A lease as this member tracks it. `expires_ms`, `check_ms` and `stage` are valid only in the leadership with the
/// number `leadership_number`.
#[derive(Debug)]
struct LeaseState {
    ttl_s: i64,
    /// The remaining time in the last checkpoint; 0 if there is none, or if it reset the lease to its full TTL.
    remaining_s: i64,
    expires_ms: u64,
    /// When to check the lease next for its expiry or for a checkpoint. The queue is sorted by this time. 0 if the
    /// lease is not queued.
    check_ms: u64,
    leadership_number: u32,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Alive,
    /// A checkpoint with this remaining time in seconds is queued or proposed. 0 resets the lease to its full TTL.
    Checkpointing(i64),
    /// The lease has expired, and its revocation is not applied yet.
    Expired,
}

/// The time of a lease's next check, and the id of the lease.
type QueueKey = (u64, i64);

/// A period in which this member leads one term.
#[derive(Debug)]
struct Leadership {
    term: u64,
    since_ms: u64,
    /// A read-index round was confirmed in this term, so every entry of earlier terms is applied.
    settled: bool,
    /// Where the scan that sets the expiry times of all leases continues; `None` when the scan is complete.
    unscanned_from: Option<Bound<i64>>,
    queue: BTreeSet<QueueKey>,
    /// The checkpoints to propose: the id of each lease, and its remaining time in seconds, or 0 to reset the lease
    /// to its full TTL.
    checkpoints: VecDeque<(i64, i64)>,
    expired: VecDeque<i64>,
    /// How many leases at the front of `expired` may be revoked when the read-index round in progress is confirmed.
    /// These leases had expired before the round was requested.
    covered: usize,
    revoking: BTreeSet<i64>,
    /// When to request another read-index round if the one in progress is not confirmed by then; `None` if no round
    /// is in progress.
    confirming_until_ms: Option<u64>,
}

/// The maximal number of checkpoints in one log entry, as in etcd.
const CHECKPOINTS_PER_ENTRY: Tunable = Tunable::new(1_000, 8);
/// The maximal number of log entries with checkpoints that one call of [`Keeper::work`] proposes.
const CHECKPOINT_ENTRIES: usize = 4;
/// Time after which a new read-index round is requested if the previous one was not confirmed.
const CONFIRM_RETRY_MS: u64 = 1_000;

impl Keeper {
    pub fn new(settings: Settings) -> Keeper {
        Keeper {
            settings,
            clock: LeaseClock::default(),
            leases: BTreeMap::new(),
            leadership_number: 0,
            leadership: None,
            latest_role: (0, 0),
            old_queues: Vec::new(),
            uses_checkpoints: true,
            counts: Counts::default(),
        }
    }

    /// Applies changes of the lease table, in log order. Call this before the view that contains the changes is
    /// published, because a renewal waits only for the view.
    pub fn changed(&mut self, now: Instant, changes: &[Change]) {
        for change in changes {
            match *change {
                Change::Granted { id, ttl_s, remaining_s } => {
                    self.granted(self.clock.read(now), id, ttl_s, remaining_s)
                }
                Change::Revoked { id } => self.revoked(id),
                Change::Checkpointed { id, remaining_s } => self.checkpointed(id, remaining_s),
            }
        }
    }

    /// Tells the keeper this member's role in a term. Must be called whenever the role changes. Outdated reports
    /// are ignored.
    pub fn role(&mut self, now: Instant, term: u64, role: Role) {
        let news = (term, rank(role));
        if news <= self.latest_role {
            return;
        }
        self.latest_role = news;
        if let Some(leadership) = self.leadership.take() {
            sometimes!("leader's leases lost their clock");
            self.old_queues.push(leadership.queue);
        }
        if role == Role::Leader {
            self.leadership_number += 1;
            self.leadership = Some(Leadership {
                term,
                since_ms: self.clock.read(now).0,
                settled: false,
                unscanned_from: (!self.leases.is_empty() && !mutation!(InheritedLeaseStays))
                    .then_some(Bound::Unbounded),
                queue: BTreeSet::new(),
                checkpoints: VecDeque::new(),
                expired: VecDeque::new(),
                covered: 0,
                revoking: BTreeSet::new(),
                confirming_until_ms: None,
            });
        }
    }

    /// Tells the keeper this member's status, which includes its role. Must be called several times in each election
    /// time-out. A renewal waits until the leader has committed an entry of its term, and applied all that it has
    /// committed. If it gets no further with that for half an election time-out, no lease ages until it does.
    pub fn observe(&mut self, now: Instant, status: &Status) {
        self.role(now, status.term, status.role);
        let waits = |leadership: &Leadership| !leadership.settled || status.applied < status.commit;
        self.clock.observe(
            now,
            self.leadership.as_ref().is_some_and(waits),
            status.applied,
            self.settings.extend_ms / 2,
        );
    }

    /// Tells the keeper whether every member resets checkpoints when it leads, as Lockstep does.
    pub fn use_checkpoints(&mut self, uses: bool) {
        let has_ended = std::mem::replace(&mut self.uses_checkpoints, uses) && !uses;
        if let Some(leadership) = self.leadership.as_mut().filter(|_| has_ended) {
            leadership.unscanned_from = Some(Bound::Unbounded);
        }
    }

    /// The term that this member leads, as far as the keeper knows.
    pub fn leads(&self) -> Option<u64> {
        self.leadership.as_ref().map(|leadership| leadership.term)
    }

    /// Renews a lease. `term` is the proof that this member leads: a read-index round that began after the client's
    /// request had arrived was confirmed in this term, and all changes up to the index of the round were passed to
    /// [`Keeper::changed`].
    pub fn renew(&mut self, now: Instant, id: i64, term: u64) -> Renewal {
        if !self.accept_proof(now, term) {
            return Renewal::NotLeader;
        }
        if !self.set_expiry(id) {
            return Renewal::NotFound;
        }
        let now = self.clock.read(now);
        let lease = self.leases.get_mut(&id).expect("it was just found");
        let leadership = self.leadership.as_mut().expect("the proof holds");
        if lease.stage == Stage::Expired || lease.expires_ms <= now.0 && !mutation!(ExpiredLeaseRenewed) {
            sometimes!("renewal came after its lease had expired");
            return Renewal::Later;
        }
        // The renewal has come in time. If its answer must wait for an entry, the lease must not expire meanwhile.
        lease.expires_ms = expiry(now, lease.ttl_s);
        // The election time-out that a new leader has added ends here, so the lease may now expire before its check.
        if lease.check_ms > lease.expires_ms {
            leadership.queue.remove(&(lease.check_ms, id));
            leadership.enqueue(id, lease, now.0, self.settings.checkpoint_ms);
        }
        match lease.stage {
            Stage::Alive if lease.remaining_s == 0 || mutation!(RenewalKeepsCheckpoint) => {
                self.counts.renewed += 1;
                Renewal::Renewed { ttl_s: lease.ttl_s }
            }
            Stage::Alive => {
                sometimes!("renewal waited for its lease's checkpoint to be set back");
                leadership.reset(id, lease);
                Renewal::Later
            }
            Stage::Checkpointing(_) => Renewal::Later,
            Stage::Expired => unreachable!("answered above"),
        }
    }

    /// The remaining time of a lease. `term` is the same proof as for [`Keeper::renew`].
    pub fn time_to_live(&mut self, now: Instant, id: i64, term: u64) -> TimeToLive {
        if !self.accept_proof(now, term) {
            return TimeToLive::NotLeader;
        }
        if !self.set_expiry(id) {
            return TimeToLive::NotFound;
        }
        let lease = &self.leases[&id];
        // Subtract 1 ms, because a part of the current millisecond has passed. So for a lease that was just granted,
        // the result is one second less than its TTL, as in etcd.
        let left_ms = lease.expires_ms as i64 - self.clock.read(now).0 as i64 - 1;
        TimeToLive::Left { ttl_s: left_ms / 1000, granted_ttl_s: lease.ttl_s }
    }

    /// Lists up to `limit` leases whose ids follow `after`, in the order of their ids. Each item is the expiry time
    /// in milliseconds and the id: etcd's list is sorted by expiry time, so the caller sorts the items. While this
    /// member does not lead, the expiry time is 0.
    pub fn list(&self, after: Option<i64>, limit: usize) -> Vec<(u64, i64)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let leases = self.leases.range((from, Bound::Unbounded)).take(limit);
        leases
            .map(|(id, lease)| match &self.leadership {
                Some(_) if lease.leadership_number == self.leadership_number => (lease.expires_ms, *id),
                Some(leadership) => (self.first_expiry(leadership, lease), *id),
                None => (0, *id),
            })
            .collect()
    }

    /// Whether the lease exists in the state that this member has applied.
    pub fn exists(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    pub fn granted_ttl_s(&self, id: i64) -> Option<i64> {
        self.leases.get(&id).map(|lease| lease.ttl_s)
    }

    pub fn len(&self) -> usize {
        self.leases.len()
    }

    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Processes some of the leases that are due. Call this at the time that [`Keeper::wake_at`] returns, and
    /// whenever another call has changed the keeper.
    pub fn work(&mut self, now: Instant) -> Vec<Effect> {
        let mut left = self.settings.work_leases;
        self.free_old_queues(&mut left);
        if self.leadership.is_none() {
            return Vec::new();
        }
        // After this member has become leader, `scan` must process all leases. In each call, it gets at most half of
        // `left`, so that it does not delay the revocation of expired leases.
        let mut to_scan = left.div_ceil(2);
        left -= to_scan;
        self.scan(&mut to_scan);
        self.check_due(self.clock.read(now), left + to_scan);

        let leadership = self.leadership.as_mut().expect("checked");
        let mut effects = Vec::new();
        if leadership.confirming_until_ms.is_some_and(|until| until <= now.0) {
            sometimes!("round before a revocation asked for again");
            leadership.confirming_until_ms = None;
        }
        let may_revoke =
            !leadership.expired.is_empty() && leadership.revoking.len() <= self.settings.revokes_in_flight / 2;
        if mutation!(RevokedAfterStall) && may_revoke {
            let due = leadership.expired.drain(..).filter(|id| leadership.revoking.insert(*id));
            let revocation =
                |id| InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id }), ..Default::default() };
            effects.push(Effect::Propose { term: leadership.term, requests: due.map(revocation).collect() });
            return effects;
        }
        if (!leadership.settled || may_revoke) && leadership.confirming_until_ms.is_none() {
            leadership.confirming_until_ms = Some(now.0 + CONFIRM_RETRY_MS);
            leadership.covered = leadership.expired.len();
            effects.push(Effect::Confirm { term: leadership.term });
        }
        if leadership.settled {
            let requests = leadership.take_checkpoints(&self.leases, self.leadership_number);
            if !requests.is_empty() {
                effects.push(Effect::Propose { term: leadership.term, requests });
            }
        }
        effects
    }

    /// Handles the confirmation of the read-index round that [`Effect::Confirm`] requested. The round was confirmed
    /// in `term`, and all changes up to its index were passed to [`Keeper::changed`]. Returns the revocations of
    /// expired leases.
    pub fn confirmed(&mut self, now: Instant, term: u64) -> Vec<Effect> {
        if !self.accept_proof(now, term) {
            sometimes!("round before a revocation confirmed too late");
            return Vec::new();
        }
        let leadership = self.leadership.as_mut().expect("the proof holds");
        leadership.confirming_until_ms = None;
        let room = self.settings.revokes_in_flight.saturating_sub(leadership.revoking.len());
        let mut requests = Vec::new();
        while leadership.covered > 0
            && requests.len() < room
            && let Some(id) = leadership.expired.pop_front()
        {
            leadership.covered -= 1;
            // After this lease had expired, it may have been revoked, and another lease granted with the same id.
            // The new lease must not be revoked.
            let is_due = self
                .leases
                .get(&id)
                .is_some_and(|h| h.leadership_number == self.leadership_number && h.stage == Stage::Expired);
            if is_due && leadership.revoking.insert(id) {
                let lease_revoke = Some(LeaseRevokeRequest { id });
                requests.push(InternalRaftRequest { lease_revoke, ..Default::default() });
            }
        }
        if requests.is_empty() {
            return Vec::new();
        }
        self.counts.expired += requests.len() as u64;
        sometimes!("expired leases revoked");
        vec![Effect::Propose { term, requests }]
    }

    /// The time at which [`Keeper::work`] must be called, unless another call changes the keeper before; `None` if
    /// it need not be called. The time is `now` or earlier if the keeper has work already.
    pub fn wake_at(&self, now: Instant) -> Option<Instant> {
        if !self.old_queues.is_empty() {
            return Some(now);
        }
        let leadership = self.leadership.as_ref()?;
        let waits_to_revoke =
            !leadership.expired.is_empty() && leadership.revoking.len() <= self.settings.revokes_in_flight / 2;
        if leadership.settled && (leadership.unscanned_from.is_some() || !leadership.checkpoints.is_empty()) {
            return Some(now);
        }
        let confirm = match leadership.confirming_until_ms {
            Some(until) => Some(until),
            None => (!leadership.settled || waits_to_revoke).then_some(now.0),
        };
        let next_check = leadership.queue.first().and_then(|key| self.clock.when(key.0));
        confirm.into_iter().chain(next_check).min().map(Instant)
    }

    fn granted(&mut self, now: Instant, id: i64, ttl_s: i64, remaining_s: i64) {
        self.counts.granted += 1;
        self.forget(id);
        let mut lease =
            LeaseState { ttl_s, remaining_s, expires_ms: 0, check_ms: 0, leadership_number: 0, stage: Stage::Alive };
        if let Some(leadership) = &mut self.leadership {
            lease.leadership_number = self.leadership_number;
            lease.expires_ms = expiry(now, ttl_s);
            leadership.enqueue(id, &mut lease, now.0, self.settings.checkpoint_ms);
        }
        self.leases.insert(id, lease);
    }

    fn checkpointed(&mut self, id: i64, remaining_s: i64) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        lease.remaining_s = remaining_s;
        let Some(leadership) = self.leadership.as_mut().filter(|_| lease.leadership_number == self.leadership_number)
        else {
            return;
        };
        match lease.stage {
            // This leadership has proposed the checkpoint. It cannot be an older one: a leader proposes checkpoints
            // only after all entries of earlier terms are applied.
            Stage::Checkpointing(_) if remaining_s > 0 && !self.uses_checkpoints => leadership.reset(id, lease),
            Stage::Checkpointing(_) => lease.stage = Stage::Alive,
            // This checkpoint was proposed for an earlier lease with the same id, but was applied to the current
            // lease. The client of the current lease was promised the full TTL, but after a change of leader, it
            // would get only the remaining time in the checkpoint. So propose a checkpoint of 0, which resets the
            // lease to its full TTL.
            Stage::Alive if remaining_s > 0 && leadership.settled => {
                sometimes!("checkpoint of a former lease set back");
                leadership.reset(id, lease);
            }
            Stage::Alive | Stage::Expired => {}
        }
    }

    fn revoked(&mut self, id: i64) {
        self.counts.revoked += 1;
        self.forget(id);
    }

    fn forget(&mut self, id: i64) {
        let Some(lease) = self.leases.remove(&id) else { return };
        if let Some(leadership) = &mut self.leadership
            && lease.leadership_number == self.leadership_number
        {
            leadership.queue.remove(&(lease.check_ms, id));
            leadership.revoking.remove(&id);
        }
    }

    /// Handles the proof that this member led `term`: a read-index round was confirmed in this term. Returns false
    /// if the proof is outdated, because a newer term or role was reported.
    fn accept_proof(&mut self, now: Instant, term: u64) -> bool {
        self.role(now, term, Role::Leader);
        match &mut self.leadership {
            Some(leadership) if leadership.term == term => {
                leadership.settled = true;
                true
            }
            _ => false,
        }
    }

    /// Computes the expiry time of a lease if the lease has none in this leadership yet. Returns false if the lease
    /// does not exist.
    fn set_expiry(&mut self, id: i64) -> bool {
        let Some(lease) = self.leases.get(&id) else { return false };
        let Some(leadership) = &self.leadership else { return false };
        if lease.leadership_number == self.leadership_number {
            return true;
        }
        let expires_ms = self.first_expiry(leadership, lease);
        let lease = self.leases.get_mut(&id).expect("it was just found");
        let leadership = self.leadership.as_mut().expect("it was just found");
        (lease.expires_ms, lease.leadership_number, lease.stage) = (expires_ms, self.leadership_number, Stage::Alive);
        leadership.enqueue(id, lease, leadership.since_ms, self.settings.checkpoint_ms);
        true
    }

    /// The expiry time of a lease that has not been renewed in this leadership.
    fn first_expiry(&self, leadership: &Leadership, lease: &LeaseState) -> u64 {
        let has_less = lease.remaining_s > 0 && self.uses_checkpoints && !mutation!(CheckpointLost);
        let left_s = if has_less { lease.remaining_s } else { lease.ttl_s };
        let extend_ms = if mutation!(ElectionCostsLeaseTime) { 0 } else { self.settings.extend_ms };
        expiry(Instant(leadership.since_ms + extend_ms), left_s)
    }

    /// Frees at most `left` items of the queues of past leaderships, and subtracts their number from `left`.
    fn free_old_queues(&mut self, left: &mut usize) {
        while *left > 0
            && let Some(queue) = self.old_queues.last_mut()
        {
            match queue.pop_first() {
                Some(_) => *left -= 1,
                None => drop(self.old_queues.pop()),
            }
        }
    }

    /// Sets the expiry times of at most `left` leases that have none in this leadership yet, and subtracts the
    /// number of these leases from `left`. Resets their checkpoints if none must exist.
    ///
    /// The scan starts only when all entries of earlier terms are applied. One of these entries may reset a lease to
    /// its full TTL. Until it is applied, the expiry time would be computed from an outdated checkpoint.
    fn scan(&mut self, left: &mut usize) {
        let settled = self.leadership.as_ref().filter(|leadership| leadership.settled);
        let Some(from) = settled.and_then(|leadership| leadership.unscanned_from) else { return };
        if *left == 0 {
            return;
        }
        let ids: Vec<i64> = self.leases.range((from, Bound::Unbounded)).take(*left).map(|(id, _)| *id).collect();
        for id in &ids {
            self.set_expiry(*id);
        }
        let leadership = self.leadership.as_mut().expect("only a leader scans leases");
        for id in ids.iter().filter(|_| !self.uses_checkpoints) {
            let lease = self.leases.get_mut(id).expect("it was just found");
            if lease.remaining_s > 0 && lease.stage == Stage::Alive {
                leadership.reset(*id, lease);
            }
        }
        leadership.unscanned_from = ids.last().filter(|_| ids.len() == *left).map(|last| Bound::Excluded(*last));
        *left -= ids.len();
    }

    /// Checks the leases whose time in the queue has come. Each of them has expired, needs a checkpoint, or was
    /// renewed after it had been queued.
    fn check_due(&mut self, now: Instant, left: usize) {
        let leadership = self.leadership.as_mut().expect("only a leader checks leases");
        for _ in 0..left {
            let Some(&(at_ms, id)) = leadership.queue.first().filter(|key| key.0 <= now.0) else { return };
            leadership.queue.pop_first();
            let lease = self.leases.get_mut(&id).expect("a removed lease is not queued");
            if crate::EXTRA_CHECKS {
                assert_eq!(lease.check_ms, at_ms, "a lease is queued once");
            }
            lease.check_ms = 0;
            if lease.expires_ms <= now.0 {
                lease.stage = Stage::Expired;
                leadership.expired.push_back(id);
                continue;
            }
            // The time to the next checkpoint is counted from the last renewal, so that a lease that is renewed
            // often causes no log entries.
            let left_ms = lease.expires_ms - now.0;
            let gone_ms = (lease.ttl_s as u64).saturating_mul(1000).saturating_sub(left_ms);
            if self.uses_checkpoints && gone_ms >= self.settings.checkpoint_ms && lease.stage == Stage::Alive {
                sometimes!("lease checkpointed");
                let left_s = left_ms.div_ceil(1000) as i64;
                lease.stage = Stage::Checkpointing(left_s);
                leadership.checkpoints.push_back((id, left_s));
            }
            let counted_from = now.0.saturating_sub(gone_ms.min(self.settings.checkpoint_ms.saturating_sub(1)));
            let from = if lease.stage == Stage::Alive && self.uses_checkpoints { counted_from } else { now.0 };
            leadership.enqueue(id, lease, from, self.settings.checkpoint_ms);
        }
    }
}

impl Leadership {
    /// Queues a lease for a check at the time when it expires, or when its next checkpoint is due if that is
    /// earlier.
    fn enqueue(&mut self, id: i64, lease: &mut LeaseState, from_ms: u64, checkpoint_ms: u64) {
        let checkpoint_at = from_ms.saturating_add(checkpoint_ms);
        lease.check_ms = match lease.expires_ms > checkpoint_at {
            true => checkpoint_at,
            false => lease.expires_ms,
        };
        self.queue.insert((lease.check_ms, id));
    }

    /// Queues a checkpoint that resets a lease to its full TTL.
    fn reset(&mut self, id: i64, lease: &mut LeaseState) {
        lease.stage = Stage::Checkpointing(0);
        self.checkpoints.push_back((id, 0));
    }

    fn take_checkpoints(
        &mut self,
        leases: &BTreeMap<i64, LeaseState>,
        leadership_number: u32,
    ) -> Vec<InternalRaftRequest> {
        let count = self.checkpoints.len().min(CHECKPOINTS_PER_ENTRY.get() * CHECKPOINT_ENTRIES);
        // Skip a lease that has expired, or was revoked and granted again, after its checkpoint had been queued.
        let wants = |&(id, left_s): &(i64, i64)| {
            leases
                .get(&id)
                .is_some_and(|h| h.leadership_number == leadership_number && h.stage == Stage::Checkpointing(left_s))
        };
        let taken: Vec<_> = self.checkpoints.drain(..count).filter(wants).collect();
        let entry = |leases: &[(i64, i64)]| {
            let checkpoints = leases.iter().map(|&(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl }).collect();
            let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
            InternalRaftRequest { lease_checkpoint, ..Default::default() }
        };
        taken.chunks(CHECKPOINTS_PER_ENTRY.get()).map(entry).collect()
    }
}

/// Orders the roles that a member can have in one term: first candidate, then possibly leader, then possibly
/// follower. A pre-candidate has not begun a new term, so it counts as a follower.
fn rank(role: Role) -> u8 {
    match role {
        Role::Candidate => 1,
        Role::Leader => 2,
        Role::Follower | Role::PreCandidate => 3,
    }
}

fn expiry(from: Instant, seconds: i64) -> u64 {
    from.0.saturating_add(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000))
}
