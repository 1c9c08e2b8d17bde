//! Sends keep-alives, some of them as raw bytes, to a simulated cluster of three members. The leader changes, the
//! clock is simulated, and each member applies the log at its own pace.
//!
//! Checks what leases guarantee. The answer to a grant or a keep-alive contains a TTL, and the leader does not
//! revoke the lease before this time has passed. A lease is never renewed after the leader has proposed to revoke
//! it. When renewals stop, all leases expire in time.
#![no_main]

use std::collections::{BTreeMap, BTreeSet};

use libfuzzer_sys::fuzz_target;
use lockstep_core::member::lease::{Effect, Keeper, Renewal, Settings, Table, TimeToLive};
use lockstep_core::member::raft::Role;
use lockstep_core::ports::clock::Instant;
use lockstep_fuzz::choices::Choices;
use lockstep_proto::etcdserverpb::*;
use prost::Message;

const MEMBERS: usize = 3;
const MAX_STEPS: usize = 500;
const EXTEND_MS: u64 = 1_000;
const MAX_TTL_S: i64 = 40;
/// The time that the leader may need to revoke leases after they have expired. It is several seconds, because the
/// leader waits for a second before it repeats an unconfirmed leadership check.
const SLACK_MS: u64 = 5_000;

fuzz_target!(|data: &[u8]| {
    let mut choices = Choices::new(data);
    let settings = Settings {
        extend_ms: EXTEND_MS,
        checkpoint_ms: choices.one_of(&[1_000, 5_000, 300_000]),
        revokes_in_flight: choices.one_of(&[1, 3, 1_000]),
        work_leases: choices.one_of(&[1, 5, 512]),
    };
    let mut cluster = Cluster::new(settings);
    for _ in 0..MAX_STEPS {
        if choices.is_empty() {
            break;
        }
        cluster.choose(&mut choices);
    }
    cluster.settle();
});

struct Cluster {
    members: Vec<Member>,
    /// The index in `members` of the leader of `term`.
    leader: usize,
    term: u64,
    log: Vec<Entry>,
    now: Instant,
    /// For each lease id, the earliest time at which the lease may expire.
    promised: BTreeMap<i64, Instant>,
}

struct Entry {
    term: u64,
    request: InternalRaftRequest,
    /// For a request that a member's lease keeper has proposed: how many entries this member had applied at that
    /// time. `None` for a client's request.
    seen: Option<usize>,
}

impl Entry {
    fn grants(&self, id: i64) -> bool {
        self.request.lease_grant.is_some_and(|grant| grant.id == id)
    }
}

struct Member {
    table: Table,
    keeper: Keeper,
    /// The number of applied entries.
    applied: usize,
    /// The term of the leadership check that the keeper has requested; `None` if no check is in progress.
    confirming: Option<u64>,
}

impl Cluster {
    fn new(settings: Settings) -> Cluster {
        let member =
            |_| Member { table: Table::default(), keeper: Keeper::new(settings), applied: 0, confirming: None };
        let members = (0..MEMBERS).map(member).collect();
        let log = Vec::new();
        Cluster { members, leader: 0, term: 1, log, now: Instant(1_000), promised: BTreeMap::new() }
    }

    fn choose(&mut self, choices: &mut Choices<'_>) {
        let at = usize::from(choices.below(MEMBERS as u8));
        match choices.below(20) {
            0..2 => {
                let ttl = match choices.below(8) {
                    0 => choices.number(),
                    _ => 1 + i64::from(choices.byte()) % MAX_TTL_S,
                };
                let lease_grant = Some(LeaseGrantRequest { id: id(choices), ttl });
                self.append(self.term, InternalRaftRequest { lease_grant, ..Default::default() }, None);
            }
            2 => {
                let lease_revoke = Some(LeaseRevokeRequest { id: id(choices) });
                self.append(self.term, InternalRaftRequest { lease_revoke, ..Default::default() }, None);
            }
            3..5 => self.apply(at, self.log.len().min(self.members[at].applied + 1 + usize::from(choices.below(4)))),
            5..9 => {
                let asked = match choices.below(4) {
                    0 => LeaseKeepAliveRequest::decode(choices.bytes()).map(|request| request.id),
                    _ => Ok(id(choices)),
                };
                if let Ok(id) = asked {
                    self.renew(id);
                }
            }
            9 => self.time_to_live(id(choices)),
            10 => self.notify_role(at),
            // A keeper must not accept a proof of leadership from an earlier term.
            11 => {
                self.notify_role(at);
                let stale = self.term - 1;
                let member = &mut self.members[at];
                assert_eq!(member.keeper.renew(self.now, id(choices), stale), Renewal::NotLeader);
                assert!(member.keeper.confirmed(self.now, stale).is_empty());
            }
            12 => self.elect(at, choices),
            13..16 => self.work(at),
            16 => self.confirm(),
            17 => self.now.0 += u64::from(choices.byte()),
            _ => self.now.0 += u64::from(choices.byte()) * 50,
        }
    }

    fn notify_role(&mut self, at: usize) {
        let role = if at == self.leader { Role::Leader } else { Role::Follower };
        self.members[at].keeper.role(self.now, self.term, role);
    }

    /// Appends a request to the log. A request that was proposed in an earlier term is dropped, as in Raft.
    fn append(&mut self, term: u64, request: InternalRaftRequest, seen: Option<usize>) {
        if term != self.term {
            return;
        }
        if let Some(LeaseRevokeRequest { id }) = request.lease_revoke.filter(|_| seen.is_some()) {
            let until = self.promised.get(&id);
            assert!(until.is_none_or(|until| *until <= self.now), "lease {id} was promised until {until:?}");
        }
        self.log.push(Entry { term, request, seen });
    }

    fn apply(&mut self, at: usize, upto: usize) {
        let newest = self.members.iter().map(|m| m.applied).max().unwrap_or_default();
        while self.members[at].applied < upto {
            let index = self.members[at].applied;
            let Member { table, keeper, .. } = &mut self.members[at];
            let Entry { request, seen, .. } = &self.log[index];
            // Whether `id` was granted again before this entry, but the keeper had not applied that grant yet when
            // it proposed this entry. Then the keeper meant the earlier lease with this id. But its proposal
            // changes the new lease, as in etcd, so the time that was promised for the new lease no longer counts.
            let granted_since =
                |id: i64| seen.is_some_and(|seen| self.log[seen..index].iter().any(|entry| entry.grants(id)));
            if let Some(LeaseGrantRequest { id, ttl }) = request.lease_grant {
                // The client may get its answer as soon as one member has applied the entry, so the TTL counts from
                // this moment.
                if let Ok(ttl_s) = table.grant(id, ttl)
                    && index >= newest
                {
                    self.promised.insert(id, Instant(self.now.0 + ttl_s as u64 * 1_000));
                }
            } else if let Some(LeaseRevokeRequest { id }) = request.lease_revoke {
                if table.revoke(id) && index >= newest {
                    self.promised.remove(&id);
                }
            } else if let Some(LeaseCheckpointRequest { checkpoints }) = &request.lease_checkpoint {
                for checkpoint in checkpoints {
                    table.checkpoint(checkpoint.id, checkpoint.remaining_ttl);
                    if granted_since(checkpoint.id)
                        && let Some(until) = self.promised.get_mut(&checkpoint.id)
                    {
                        *until = self.now.min(*until);
                    }
                }
            }
            keeper.changed(self.now, &table.take_changes());
            self.members[at].applied += 1;
            let Member { table, keeper, .. } = &self.members[at];
            assert_eq!(table.len(), keeper.len());
        }
    }

    /// Does what a confirmed read index requires: the leader applies all entries that any member has applied, and
    /// all entries of earlier terms.
    fn prove(&mut self) {
        let newest = self.members.iter().map(|m| m.applied).max().unwrap_or_default();
        let former = self.log.partition_point(|entry| entry.term < self.term);
        self.apply(self.leader, newest.max(former));
    }

    fn renew(&mut self, id: i64) {
        self.prove();
        let Member { table, keeper, applied, .. } = &mut self.members[self.leader];
        match keeper.renew(self.now, id, self.term) {
            Renewal::Renewed { ttl_s } => {
                // Whether a keeper has proposed to revoke this lease. A proposal from before the id was granted
                // again does not count: it was meant for an earlier lease with the same id.
                let is_given_up = self.log[*applied..].iter().any(|entry| {
                    entry.request.lease_revoke.is_some_and(|revoke| revoke.id == id)
                        && entry.seen.is_some_and(|seen| !self.log[seen..*applied].iter().any(|entry| entry.grants(id)))
                });
                assert!(table.exists(id) && !is_given_up, "a lease with a proposed revocation is not renewed");
                self.promised.insert(id, Instant(self.now.0 + ttl_s as u64 * 1_000));
            }
            Renewal::NotFound => assert!(!table.exists(id)),
            Renewal::Later => assert!(table.exists(id)),
            Renewal::NotLeader => panic!("this member is the leader"),
        }
    }

    fn time_to_live(&mut self, id: i64) {
        self.prove();
        let Member { table, keeper, .. } = &mut self.members[self.leader];
        match keeper.time_to_live(self.now, id, self.term) {
            TimeToLive::Left { ttl_s, granted_ttl_s } => {
                // The remaining time may exceed the granted TTL by an election timeout, because a new leader
                // extends leases by that much. Times are rounded to whole seconds.
                assert!(ttl_s <= granted_ttl_s + EXTEND_MS as i64 / 1_000 && table.exists(id));
                let promised_ms = self.promised[&id].saturating_since(self.now) as i64;
                assert!(promised_ms == 0 || ttl_s >= (promised_ms - 1) / 1_000, "{ttl_s} s of {promised_ms} ms");
            }
            TimeToLive::NotFound => assert!(!table.exists(id)),
            TimeToLive::NotLeader => panic!("this member is the leader"),
        }
    }

    /// Elects a new leader. Entries that no member has applied may be lost.
    fn elect(&mut self, at: usize, choices: &mut Choices<'_>) {
        let newest = self.members.iter().map(|m| m.applied).max().unwrap_or_default();
        let kept = newest + usize::from(choices.byte()) % (self.log.len() - newest + 1);
        self.log.truncate(kept);
        self.leader = at;
        self.term += 1;
        // In half of the elections, the new leader's keeper starts to work before this member has applied all
        // committed entries.
        if choices.one_in(2) {
            self.notify_role(at);
            self.work(at);
        }
    }

    fn work(&mut self, at: usize) {
        let effects = self.members[at].keeper.work(self.now);
        self.carry_out(at, effects);
    }

    /// Completes the leadership check that the leader requested.
    fn confirm(&mut self) {
        let asked = self.members[self.leader].confirming.take();
        if asked == Some(self.term) {
            self.prove();
            let effects = self.members[self.leader].keeper.confirmed(self.now, self.term);
            self.carry_out(self.leader, effects);
        }
    }

    fn carry_out(&mut self, at: usize, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Confirm { term } => self.members[at].confirming = Some(term),
                Effect::Propose { term, requests } => {
                    assert!(at == self.leader || term != self.term, "only the term's leader proposes");
                    let (mut ids, seen) = (BTreeSet::new(), self.members[at].applied);
                    for request in requests {
                        assert!(request.lease_revoke.is_none_or(|revoke| ids.insert(revoke.id)));
                        self.append(term, request, Some(seen));
                    }
                }
            }
        }
    }

    /// Stops renewals and lets all members catch up. Every lease must expire.
    fn settle(&mut self) {
        let leader = self.leader;
        self.notify_role(leader);
        self.apply(leader, self.log.len());
        // Some leases have a very long TTL. Clients revoke those that would expire later than `limit`.
        let limit = Instant(self.now.0 + MAX_TTL_S as u64 * 1_000 + EXTEND_MS);
        for (_, id) in self.members[leader].keeper.list(None, usize::MAX).into_iter().filter(|at| at.0 > limit.0) {
            let lease_revoke = Some(LeaseRevokeRequest { id });
            self.append(self.term, InternalRaftRequest { lease_revoke, ..Default::default() }, None);
        }
        let end = Instant(limit.0 + SLACK_MS);
        for _ in 0..100_000 {
            self.work(leader);
            self.confirm();
            self.apply(leader, self.log.len());
            match self.members[leader].keeper.wake_at(self.now) {
                Some(at) if at > end => break,
                Some(at) => self.now = self.now.max(at),
                None => break,
            }
        }
        let Member { table, keeper, .. } = &self.members[leader];
        assert!(table.is_empty() && keeper.is_empty(), "leases left at {end:?}: {:?}", keeper.list(None, 9));
        for at in 0..MEMBERS {
            self.apply(at, self.log.len());
            assert!(self.members[at].table.is_empty());
        }
    }
}

fn id(choices: &mut Choices<'_>) -> i64 {
    i64::from(choices.below(5))
}
