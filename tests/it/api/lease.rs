//! Tests of leases in three parts: the lease table, the keeper (the leader's lease clock) in virtual time, and real
//! servers. One of the tests also runs on a real etcd.

use std::time::{Duration, Instant as StdInstant};

use lockstep::proto::etcdserverpb::*;
use lockstep::proto::mvccpb::KeyValue;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::lease::{
    Change, Effect, Keeper, MAX_TTL_S, Renewal, Settings, Table, TimeToLive, min_ttl_s,
};
use lockstep_core::member::raft::Role;
use lockstep_core::ports::clock::Instant;

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::request::{get, put};
use crate::util::wait::eventually;

// The lease table.

#[test]
fn the_shortest_ttl_is_one_and_a_half_elections() {
    for (election_ticks, heartbeat_ms, ttl_s) in [(10, 100, 2), (10, 20, 1), (50, 100, 8), (9, 100, 2), (1, 1, 1)] {
        assert_eq!(min_ttl_s(election_ticks, heartbeat_ms), ttl_s, "{election_ticks} ticks of {heartbeat_ms} ms");
    }
}

#[test]
fn the_table_refuses_as_etcd_does() {
    let mut table = Table::default();
    for (id, ttl_s, outcome) in [
        (0, 10, Err(EtcdError::LeaseNotFound)),
        (0, MAX_TTL_S + 1, Err(EtcdError::LeaseNotFound)),
        (7, MAX_TTL_S + 1, Err(EtcdError::LeaseTtlTooLarge)),
        (7, MAX_TTL_S, Ok(MAX_TTL_S)),
        (7, 5, Err(EtcdError::LeaseExists)),
        (7, MAX_TTL_S + 1, Err(EtcdError::LeaseTtlTooLarge)),
        (-7, -5, Ok(1)),
    ] {
        assert_eq!(table.grant(id, ttl_s), outcome, "grant {id} for {ttl_s} s");
    }
    assert!(!table.revoke(8) && !table.checkpoint(8, 1), "lease 8 was never granted");
    assert!(table.revoke(7) && !table.exists(7));
}

/// etcd's format: the key is the lease id as a big-endian number, and the value is a `leasepb.Lease`.
#[test]
fn a_lease_is_stored_in_the_format_of_etcd() {
    let mut table = Table::default();
    table.grant(0x0102, 300).expect("it is new");
    assert_eq!(table.record(0x0102), Some(([0, 0, 0, 0, 0, 0, 1, 2], vec![8, 0x82, 2, 16, 0xac, 2])));
    assert!(table.checkpoint(0x0102, 100));
    let (_, record) = table.record(0x0102).expect("it is there");
    assert_eq!(record, vec![8, 0x82, 2, 16, 0xac, 2, 24, 100]);

    let attachments = vec![("a".into(), 0x0102), ("b".into(), 99)];
    let mut found = Table::load([record.as_slice()], attachments).expect("sound");
    assert_eq!(found.take_changes(), [Change::Granted { id: 0x0102, ttl_s: 300, remaining_s: 100 }]);
    assert_eq!(Vec::from_iter(found.keys_from(0x0102, b"")), ["a"]);
    assert_eq!(found.lease_of(b"b"), None, "its lease does not exist");
    for damaged in [&[0xff_u8][..], &[16, 5], &[8, 5]] {
        assert!(Table::load([damaged], Vec::new()).is_err(), "{damaged:?} is no lease");
    }
}

#[test]
fn keys_follow_the_puts_and_deletions_of_entries() {
    let put = |key: &'static str, lease| KeyValue { key: key.into(), version: 1, lease, ..Default::default() };
    let gone = |key: &'static str| KeyValue { key: key.into(), ..Default::default() };
    let mut table = Table::default();
    table.grant(1, 10).expect("it is new");
    table.grant(2, 10).expect("it is new");
    let steps: [(&[KeyValue], &str, &str); 8] = [
        (&[put("b", 1), put("a", 1), put("x", 0)], "a b", ""),
        (&[put("a", 1)], "a b", ""),
        (&[put("a", 2)], "b", "a"),
        (&[put("a", 0), put("c", 2)], "b", "c"),
        (&[gone("b"), gone("never")], "", "c"),
        (&[put("b", 1), gone("b"), put("b", 2)], "", "b c"),
        (&[gone("c"), put("c", 1)], "c", "b"),
        (&[put("c", 77)], "", "b"),
    ];
    for (changes, first, second) in steps {
        table.follow(changes);
        let keys = |id| table.keys_from(id, b"").map(|k| k.escape_ascii().to_string()).collect::<Vec<_>>();
        assert_eq!((keys(1).join(" "), keys(2).join(" ")), (first.to_owned(), second.to_owned()), "{changes:?}");
    }
    table.revoke(2);
    assert_eq!(table.lease_of(b"b"), None);
}

// The keeper in virtual time.

const NOBODY: [i64; 0] = [];
const NOTHING: [(i64, i64); 0] = [];

/// A keeper with a simulated clock. `term` is the current term of its member.
struct Driven {
    keeper: Keeper,
    now: Instant,
    term: u64,
}

impl Driven {
    fn new(settings: Settings) -> Driven {
        Driven { keeper: Keeper::new(settings), now: Instant(1_000), term: 0 }
    }

    fn leading() -> Driven {
        let mut driven = Driven::new(Settings::new(1_000));
        driven.lead();
        driven
    }

    fn lead(&mut self) {
        self.term += 1;
        self.keeper.role(self.now, self.term, Role::Leader);
    }

    fn grant(&mut self, id: i64, ttl_s: i64) {
        self.keeper.changed(self.now, &[Change::Granted { id, ttl_s, remaining_s: 0 }]);
    }

    fn renew(&mut self, id: i64) -> Renewal {
        self.keeper.renew(self.now, id, self.term)
    }

    fn left(&mut self, id: i64) -> TimeToLive {
        self.keeper.time_to_live(self.now, id, self.term)
    }

    /// Advances the clock to `until`, and lets the keeper do all work that is due by then. If `confirm` is true,
    /// every leadership check succeeds at once; otherwise none gets a response. Checkpoints and revocations are
    /// applied as soon as the keeper proposes them. Returns the ids of the revoked leases, and the checkpoints as
    /// lease id and remaining seconds.
    fn run(&mut self, until: Instant, confirm: bool) -> (Vec<i64>, Vec<(i64, i64)>) {
        let (mut revoked, mut checkpoints) = (Vec::new(), Vec::new());
        while self.now <= until {
            let mut effects = self.keeper.work(self.now);
            while let Some(effect) = effects.pop() {
                match effect {
                    Effect::Confirm { term } if confirm => effects.extend(self.keeper.confirmed(self.now, term)),
                    Effect::Confirm { .. } => {}
                    Effect::Propose { term, requests } => {
                        assert_eq!(term, self.term, "proposals are bound to the leader's term");
                        for request in requests {
                            if let Some(LeaseRevokeRequest { id }) = request.lease_revoke {
                                revoked.push(id);
                                self.keeper.changed(self.now, &[Change::Revoked { id }]);
                            }
                            for c in request.lease_checkpoint.unwrap_or_default().checkpoints {
                                checkpoints.push((c.id, c.remaining_ttl));
                                let change = Change::Checkpointed { id: c.id, remaining_s: c.remaining_ttl };
                                self.keeper.changed(self.now, &[change]);
                            }
                        }
                    }
                }
            }
            self.now = match self.keeper.wake_at(self.now) {
                Some(at) if at > self.now => at.min(Instant(until.0 + 1)),
                Some(_) => self.now,
                None => Instant(until.0 + 1),
            };
        }
        self.now = until;
        (revoked, checkpoints)
    }

    fn after(&self, ms: u64) -> Instant {
        Instant(self.now.0 + ms)
    }
}

#[test]
fn a_lease_is_revoked_when_its_time_is_over_and_not_before() {
    let mut d = Driven::leading();
    d.grant(1, 10);
    d.grant(2, 20);
    assert_eq!(d.left(1), TimeToLive::Left { ttl_s: 9, granted_ttl_s: 10 });
    assert_eq!(d.run(d.after(9_999), true).0, NOBODY);
    assert_eq!(d.run(d.after(1), true).0, [1]);
    assert_eq!((d.renew(1), d.left(1)), (Renewal::NotFound, TimeToLive::NotFound));
    assert_eq!(d.renew(2), Renewal::Renewed { ttl_s: 20 });
    assert_eq!(d.run(d.after(19_999), true).0, NOBODY);
    assert_eq!(d.run(d.after(1), true).0, [2]);
}

#[test]
fn an_expired_lease_is_neither_renewed_nor_revoked_without_confirmed_leadership() {
    let mut d = Driven::leading();
    d.grant(1, 10);
    assert_eq!(d.run(d.after(60_000), false).0, NOBODY, "without a confirmed leadership nothing is revoked");
    assert_eq!(d.renew(1), Renewal::Later);
    assert_eq!(d.left(1), TimeToLive::Left { ttl_s: -50, granted_ttl_s: 10 });
    // The keeper repeats the leadership check after at most a second.
    assert!(d.keeper.wake_at(d.now).is_some_and(|at| at <= d.after(1_000)));
    assert_eq!(d.run(d.after(1_000), true).0, [1]);
}

#[test]
fn a_deposed_leader_renews_and_revokes_nothing() {
    let mut d = Driven::leading();
    d.grant(1, 10);
    let confirm = d.keeper.work(d.after(11_000));
    assert_eq!(confirm, [Effect::Confirm { term: 1 }]);
    d.keeper.role(d.after(11_000), 2, Role::Follower);
    assert_eq!(d.keeper.confirmed(d.after(11_000), 1), []);
    assert_eq!(d.renew(1), Renewal::NotLeader);
    assert_eq!(d.left(1), TimeToLive::NotLeader);
    assert_eq!(d.run(d.after(100_000), true).0, NOBODY);
    // The member does not count as leader again when it is notified late that it leads term 1, nor when a renewal
    // comes with a proof of leadership in term 1.
    d.keeper.role(d.now, 1, Role::Leader);
    assert_eq!((d.renew(1), d.keeper.leads()), (Renewal::NotLeader, None));
    // But a proof of leadership in a later term is enough, even if it comes before the notification of that term.
    d.term = 3;
    assert_eq!(d.renew(1), Renewal::Renewed { ttl_s: 10 });
    d.keeper.role(d.now, 3, Role::Candidate);
    assert_eq!(d.keeper.leads(), Some(3), "it was a candidate before it led");
    d.keeper.role(d.now, 3, Role::Follower);
    assert_eq!((d.renew(1), d.keeper.leads()), (Renewal::NotLeader, None));
}

#[test]
fn a_new_leader_extends_the_remaining_time_by_an_election() {
    let mut d = Driven::new(Settings::new(1_000));
    d.grant(1, 10);
    d.keeper.changed(d.now, &[Change::Granted { id: 2, ttl_s: 100, remaining_s: 20 }]);
    d.now = d.after(500_000);
    d.lead();
    assert_eq!(d.left(2), TimeToLive::Left { ttl_s: 20, granted_ttl_s: 100 });
    assert_eq!(d.run(d.after(10_999), true).0, NOBODY);
    assert_eq!(d.run(d.after(1), true).0, [1]);
    assert_eq!(d.run(d.after(9_999), true).0, NOBODY);
    assert_eq!(d.run(d.after(1), true).0, [2]);
}

#[test]
fn long_leases_are_checkpointed_and_a_renewal_first_resets_the_checkpoint() {
    let mut d = Driven::leading();
    d.grant(1, 1_000);
    d.grant(2, 300);
    assert_eq!(d.run(d.after(299_999), true).1, NOTHING);
    assert_eq!(d.run(d.after(1), true), (vec![2], vec![(1, 700)]));
    assert_eq!(d.renew(1), Renewal::Later, "the next leader would give 700 s");
    assert_eq!(d.run(d.after(10), true).1, [(1, 0)]);
    assert_eq!(d.renew(1), Renewal::Renewed { ttl_s: 1_000 });
    // The next checkpoint follows five minutes after the renewal, and further ones every five minutes.
    assert_eq!(d.run(d.after(299_999), true).1, NOTHING);
    assert_eq!(d.run(d.after(600_001), true).1, [(1, 700), (1, 400), (1, 100)]);
    assert_eq!(d.run(d.after(99_999), true).0, NOBODY);
    assert_eq!(d.run(d.after(1), true).0, [1]);
}

/// An etcd that leads renews a lease without resetting its checkpoint, and cuts the renewal to the time in it.
#[test]
fn there_are_no_checkpoints_while_a_member_may_be_an_etcd() {
    let mut d = Driven::leading();
    d.grant(1, 2_000);
    assert_eq!(d.run(d.after(300_000), true).1, [(1, 1_700)]);
    d.keeper.use_checkpoints(false);
    assert_eq!(d.run(d.after(600_000), true).1, [(1, 0)]);
    d.keeper.use_checkpoints(true);
    assert_eq!(d.run(d.after(300_000), true).1, [(1, 800)]);

    // An etcd has led since, so the lease may have been renewed.
    d.keeper.use_checkpoints(false);
    d.lead();
    assert_eq!(d.run(d.after(2_000_999), true), (vec![], vec![(1, 0)]));
    assert_eq!(d.run(d.after(1), true).0, [1]);

    // A checkpoint is in flight when the etcd appears.
    d.keeper.use_checkpoints(true);
    d.grant(2, 1_000);
    d.now = d.after(300_000);
    assert!(matches!(d.keeper.work(d.now)[..], [Effect::Propose { .. }]));
    d.keeper.use_checkpoints(false);
    assert_eq!(d.run(d.after(10), true).1, NOTHING);
    d.keeper.changed(d.now, &[Change::Checkpointed { id: 2, remaining_s: 700 }]);
    assert_eq!(d.run(d.after(10), true).1, [(2, 0)]);
}

/// While a checkpoint is in flight, a renewal waits. Otherwise the checkpoint would undo a renewal that was already
/// acknowledged.
#[test]
fn a_renewal_waits_for_a_checkpoint_in_flight() {
    let mut d = Driven::leading();
    d.grant(1, 1_000);
    d.run(d.after(10), true);
    d.now = d.after(300_000);
    let proposed = d.keeper.work(d.now);
    assert!(matches!(&proposed[..], [Effect::Propose { .. }]), "{proposed:?}");
    assert_eq!(d.renew(1), Renewal::Later);
    d.keeper.changed(d.now, &[Change::Checkpointed { id: 1, remaining_s: 700 }]);
    assert_eq!(d.renew(1), Renewal::Later);
    assert_eq!(d.run(d.after(1), true).1, [(1, 0)]);
    assert_eq!(d.renew(1), Renewal::Renewed { ttl_s: 1_000 });
}

/// The entry that resets the checkpoint waited behind a full backlog, and the lease was revoked meanwhile.
#[test]
fn a_lease_does_not_expire_while_its_renewal_waits_for_an_entry() {
    let mut d = Driven::leading();
    d.grant(1, 1_000);
    assert_eq!(d.run(d.after(999_999), true).0, NOBODY);
    assert_eq!(d.renew(1), Renewal::Later);
    d.now = d.after(500);
    assert_eq!(d.run(d.after(10), true), (vec![], vec![(1, 0)]));
    assert_eq!(d.renew(1), Renewal::Renewed { ttl_s: 1_000 });
}

#[test]
fn work_and_revocations_in_flight_are_bounded() {
    const LEASES: i64 = 10_000;
    let mut d = Driven::new(Settings { revokes_in_flight: 100, work_leases: 64, ..Settings::new(1_000) });
    for id in 1..=LEASES {
        d.grant(id, 10);
    }
    d.lead();
    assert_eq!(d.keeper.confirmed(d.now, 1), []);
    d.now = d.after(60_000);
    let mut calls = 0;
    while d.keeper.work(d.now).is_empty() {
        calls += 1;
    }
    assert!(calls < 3, "the first expired leases are revoked before all leases have been checked");
    let proposed = d.keeper.confirmed(d.now, 1);
    let [Effect::Propose { requests, .. }] = &proposed[..] else { panic!("{proposed:?}") };
    assert!((1..=100).contains(&requests.len()));
    for _ in 0..1_000 {
        for effect in d.keeper.work(d.now) {
            let Effect::Confirm { term } = effect else { panic!("{effect:?}") };
            for effect in d.keeper.confirmed(d.now, term) {
                let Effect::Propose { requests, .. } = effect else { panic!("{effect:?}") };
                assert!(requests.len() <= 100);
            }
        }
    }
    assert!(d.keeper.counts().expired <= 100, "no revocation was applied: {:?}", d.keeper.counts());
    // The renewal of an expired lease waits for its revocation. Other leases can be granted and renewed at once.
    assert_eq!(d.renew(LEASES), Renewal::Later);
    d.grant(LEASES + 1, 30);
    assert_eq!(d.renew(LEASES + 1), Renewal::Renewed { ttl_s: 30 });
}

/// A lease that was revoked and granted again with the same id is a new lease. A revocation that was planned for
/// the old lease does not affect the new one.
#[test]
fn a_lease_granted_again_is_another_one() {
    let mut d = Driven::leading();
    d.grant(1, 10);
    d.run(d.after(5), true);
    d.now = d.after(20_000);
    assert_eq!(d.keeper.work(d.now), [Effect::Confirm { term: 1 }]);
    d.keeper.changed(d.now, &[Change::Revoked { id: 1 }]);
    d.grant(1, 10);
    assert_eq!(d.keeper.confirmed(d.now, 1), []);
    assert_eq!(d.renew(1), Renewal::Renewed { ttl_s: 10 });
    assert_eq!(d.run(d.after(9_999), true).0, NOBODY);
    assert_eq!(d.run(d.after(1), true).0, [1]);
}

/// A new leader may be notified of its role before it has applied all entries that its predecessor committed. If one
/// of the remaining entries is a checkpoint that records a renewal, the new leader must take this renewal into
/// account (found by the fuzz target `lease_stream`).
#[test]
fn renewals_of_a_former_leader_are_kept_however_late_they_are_applied() {
    let granted = Change::Granted { id: 1, ttl_s: 1_000, remaining_s: 0 };
    let checkpoint = |remaining_s| Change::Checkpointed { id: 1, remaining_s };
    let histories: [(&[Change], &[Change], u64); 5] = [
        (&[granted, checkpoint(10)], &[checkpoint(0)], 1_001),
        (&[granted, checkpoint(10)], &[checkpoint(0), checkpoint(700)], 701),
        (&[granted, checkpoint(10)], &[Change::Revoked { id: 1 }, granted], 1_000),
        (&[granted], &[checkpoint(700)], 701),
        (&[], &[granted, checkpoint(700), checkpoint(0)], 1_000),
    ];
    for (before, after, seconds) in histories {
        // In some cases, the new leader at first knows of only 10 remaining seconds. The lease then expires during
        // the longest pause, but the entries that are applied after the pause must still extend it.
        for pause_ms in [0, 500, 12_000] {
            let mut d = Driven::new(Settings { checkpoint_ms: 10_000_000, ..Settings::new(1_000) });
            d.keeper.changed(d.now, before);
            d.lead();
            let promoted = d.now;
            assert_eq!(d.run(d.after(pause_ms), false).0, NOBODY);
            let counted_from = if after.contains(&granted) { d.now } else { promoted };
            d.keeper.changed(d.now, after);
            let due = Instant(counted_from.0 + seconds * 1_000);
            assert_eq!(d.run(Instant(due.0 - 1), true).0, NOBODY, "{before:?} {after:?} {pause_ms}");
            assert_eq!(d.run(due, true).0, [1], "{before:?} {after:?} {pause_ms}");
        }
    }
}

#[test]
fn the_list_is_paged_and_has_expiries_on_the_leader() {
    let mut d = Driven::new(Settings::new(1_000));
    for (id, ttl_s) in [(3, 30), (1, 20), (2, 10), (-5, 40)] {
        d.grant(id, ttl_s);
    }
    assert_eq!(d.keeper.list(None, 3), [(0, -5), (0, 1), (0, 2)]);
    assert_eq!(d.keeper.list(Some(2), 3), [(0, 3)]);
    d.lead();
    assert_eq!(d.keeper.list(Some(-5), 2), [(22_000, 1), (12_000, 2)]);
}

// Real servers.

fn grant(client: &Client, id: i64, ttl: i64) -> LeaseGrantResponse {
    client.lease_grant(LeaseGrantRequest { id, ttl }).unwrap_or_else(|e| panic!("granting {id}: {e}"))
}

fn exists(client: &Client, key: &str) -> bool {
    client.value(key).is_some()
}

/// Checks that the key is gone within `limit_s`. Only the pauses between acknowledged writes count, so a slow machine
/// or disk extends the limit.
#[track_caller]
fn check_expiry(client: &Client, key: &str, limit_s: u32) {
    let is_gone = (0..10 * limit_s).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        eventually("a put", || client.put(put("step", "")));
        eventually("a read", || client.range(get(key))).count == 0
    });
    assert!(is_gone, "{key} has not expired within {limit_s} s");
}

/// Renews lease 1 until another lease of `span_s` has expired. Each renewal must return `ttl_s`.
fn keep_alive_for(client: &Client, ttl_s: i64, span_s: i64) {
    let timer = grant(client, 0, span_s).id;
    eventually("the other lease expires", || {
        assert_eq!(client.keep_alive(&[1]).expect("a keep-alive")[0].ttl, ttl_s);
        ttl(client, timer).1 == 0
    });
}

fn ttl(client: &Client, id: i64) -> (i64, i64, Vec<String>) {
    let request = LeaseTimeToLiveRequest { id, keys: true };
    let response = client.lease_time_to_live(request).expect("a time to live");
    let mut keys: Vec<_> = response.keys.iter().map(|k| String::from_utf8_lossy(k).into_owned()).collect();
    keys.sort();
    (response.ttl, response.granted_ttl, keys)
}

fn leader(cluster: &Cluster, among: &[usize]) -> usize {
    eventually("a leader", || {
        among.iter().copied().find(|i| {
            let status = cluster.client(*i).status(StatusRequest::default());
            status.is_ok_and(|s| s.leader != 0 && s.leader == s.header.expect("a header").member_id)
        })
    })
}

/// Runs the check on Lockstep and on a real etcd. The run on etcd shows that the check expects etcd's behaviour.
fn on_both(check: impl Fn(Kind, &Cluster)) {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        if let Some(cluster) = Cluster::start_with(kind, 1, &["--unsafe-no-fsync"]) {
            check(kind, &cluster);
        }
    }
}

#[test]
fn a_single_member_answers_as_etcd() {
    on_both(|kind, cluster| {
        let client = cluster.client(0);
        let code = |error: tonic::Status| (error.code() as i32, error.message().to_owned());
        // Tests valid and invalid grants and revocations.
        let granted = grant(&client, 0, 0);
        assert!(granted.id > 0 && granted.ttl == 1 && granted.error.is_empty(), "{kind:?}: {granted:?}");
        let taken = grant(&client, 0, 1_000).id;
        for (id, ttl, error) in [(taken, 5, EtcdError::LeaseExists), (5, MAX_TTL_S + 1, EtcdError::LeaseTtlTooLarge)] {
            let refused = client.lease_grant(LeaseGrantRequest { id, ttl }).expect_err("it must be refused");
            assert_eq!(code(refused), (error.code().number(), error.message().to_owned()), "{kind:?}");
        }
        client.lease_revoke(LeaseRevokeRequest { id: taken }).expect("a revocation");
        let refused = client.lease_revoke(LeaseRevokeRequest { id: 404 }).expect_err("there is no such lease");
        assert_eq!(code(refused).1, EtcdError::LeaseNotFound.message(), "{kind:?}");
        assert_eq!(ttl(&client, 404), (-1, 0, vec![]), "{kind:?}");

        // Tests which keys belong to which lease.
        let began = StdInstant::now();
        for (id, ttl) in [(10, 1_000), (11, 500), (12, 100)] {
            grant(&client, id, ttl);
        }
        for (key, lease) in [("b", 10), ("a", 10), ("c", 10), ("c", 11), ("d", 11), ("e", 11)] {
            client.set_leased(key, "v", lease);
        }
        client.delete_range(DeleteRangeRequest { key: "e".into(), ..Default::default() }).expect("a deletion");
        let (left, whole, keys) = ttl(&client, 10);
        assert!((999 - began.elapsed().as_secs() as i64..=999).contains(&left), "{kind:?}: {left}");
        assert_eq!((whole, keys), (1_000, vec!["a".into(), "b".into()]), "{kind:?}");
        assert_eq!(ttl(&client, 11).2, ["c", "d"], "{kind:?}");
        let listed = client.lease_leases(LeaseLeasesRequest {}).expect("a list");
        let listed: Vec<i64> = listed.leases.iter().map(|l| l.id).filter(|id| *id != granted.id).collect();
        assert_eq!(listed, [12, 11, 10], "{kind:?}: ordered by expiry");

        // Keep-alives are answered in order. An unknown lease gets TTL 0, and the header is that of the member that
        // answers.
        let answers = client.keep_alive(&[10, 404, 12, 10]).expect("keep-alives");
        let ttls: Vec<_> = answers.iter().map(|a| (a.id, a.ttl)).collect();
        assert_eq!(ttls, [(10, 1_000), (404, 0), (12, 100), (10, 1_000)], "{kind:?}");
        let header = answers[0].header.expect("a header");
        assert!(header.revision > 1 && header.member_id != 0 && header.raft_term != 0, "{kind:?}: {header:?}");

        // These ids have the longest encoding, and together they are longer than the buffers of a stream.
        let ids: Vec<i64> = (-300..0).collect();
        let answers = client.keep_alive(&ids).expect("keep-alives");
        assert_eq!(answers.iter().map(|a| a.id).collect::<Vec<_>>(), ids, "{kind:?}");

        // A revocation deletes all keys of the lease in one revision. If the lease has no keys, there is no new
        // revision.
        let revoked = client.lease_revoke(LeaseRevokeRequest { id: 11 }).expect("a revocation");
        assert_eq!(revoked.header.expect("a header").revision, header.revision + 1, "{kind:?}");
        assert!(!exists(&client, "c") && !exists(&client, "d") && exists(&client, "a"), "{kind:?}");
        let revoked = client.lease_revoke(LeaseRevokeRequest { id: 12 }).expect("a revocation");
        assert_eq!(revoked.header.expect("a header").revision, header.revision + 1, "{kind:?}");

        // A lease with the shortest possible TTL expires, and its keys are deleted.
        let (began, lease) = eventually("three puts within the TTL", || {
            let (began, lease) = (StdInstant::now(), grant(&client, 0, 1).id);
            let write = |request: PutRequest| {
                let answer = client.put(request);
                assert!(answer.is_ok() || began.elapsed() >= Duration::from_millis(990), "{kind:?}: {answer:?}");
                answer
            };
            for key in ["short", "kept"] {
                write(PutRequest { lease, ..put(key, "v") })?;
            }
            // This put fails if the key has already expired.
            write(PutRequest { ignore_value: true, ..put("kept", "") }).map(|_| (began, lease))
        });
        check_expiry(&client, "short", 10);
        assert!(began.elapsed() >= Duration::from_millis(990), "{kind:?}: gone after {:?}", began.elapsed());
        assert!(exists(&client, "kept"), "{kind:?}: it had no lease any more");
        assert_eq!(client.keep_alive(&[lease]).expect("a keep-alive")[0].ttl, 0, "{kind:?}");
    });
}

#[test]
fn a_lease_that_is_kept_alive_stays() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let client = cluster.client(0);
    grant(&client, 1, 4);
    client.set_leased("k", "v", 1);
    keep_alive_for(&client, 4, 9);
    assert!(exists(&client, "k"));
    check_expiry(&client, "k", 13);
}

#[test]
fn leases_and_their_keys_survive_a_kill() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let client = cluster.client(0);
    grant(&client, 1, 500);
    grant(&client, 2, 8);
    for (key, lease) in [("a", 1), ("b", 2), ("c", 2), ("c", 1)] {
        client.set_leased(key, "v", lease);
    }
    let killed = StdInstant::now();
    cluster.members[0].restart();
    let client = cluster.client(0);
    let (left, granted, keys) = ttl(&client, 1);
    assert_eq!((granted, keys), (500, vec!["a".to_owned(), "c".to_owned()]));
    assert!((499 - killed.elapsed().as_secs() as i64..=500).contains(&left), "{left} s left");
    check_expiry(&client, "b", 20);
    assert!(exists(&client, "c"));
}

#[test]
fn followers_forward_to_the_leader_and_a_new_leader_takes_over() {
    let mut cluster = Cluster::lockstep(3, &["--unsafe-no-fsync"]);
    let first = leader(&cluster, &[0, 1, 2]);
    let others: Vec<usize> = (0..3).filter(|i| *i != first).collect();
    let follower = cluster.client(others[0]);
    grant(&follower, 1, 60);
    grant(&follower, 2, 8);
    follower.set_leased("long", "v", 1);
    follower.set_leased("short", "v", 2);
    assert_eq!(ttl(&follower, 1).2, ["long"]);
    assert_eq!(ttl(&follower, 404).0, -1);
    let answers = follower.keep_alive(&[1, 404, 2]).expect("keep-alives");
    assert_eq!(answers.iter().map(|a| (a.id, a.ttl)).collect::<Vec<_>>(), [(1, 60), (404, 0), (2, 8)]);
    let own = follower.status(StatusRequest::default()).expect("a status").header.expect("a header").member_id;
    assert_eq!(answers[0].header.expect("a header").member_id, own, "the header is the follower's");
    let listed = follower.lease_leases(LeaseLeasesRequest {}).expect("a list").leases;
    assert_eq!(listed.iter().map(|l| l.id).collect::<Vec<_>>(), [1, 2]);

    let killed = StdInstant::now();
    cluster.members[first].kill();
    let second = leader(&cluster, &others);
    let client = cluster.client(second);
    let (left, granted, keys) = ttl(&client, 1);
    let least = 59 - killed.elapsed().as_secs() as i64;
    assert!((least..=61).contains(&left) && granted == 60 && keys == ["long"], "{left} of {granted}, {keys:?}");
    check_expiry(&client, "short", 23);
    assert_eq!(client.keep_alive(&[1]).expect("a keep-alive")[0].ttl, 60);
    assert!(exists(&client, "long"));
}

/// The leader still believes that it leads when the keep-alive arrives.
#[test]
fn a_leader_without_its_followers_renews_nothing() {
    let mut cluster = Cluster::lockstep(3, &["--unsafe-no-fsync"]);
    let first = leader(&cluster, &[0, 1, 2]);
    let client = cluster.client(first);
    grant(&client, 1, 60);
    let mut stream = client.keep_alive_stream();
    assert_eq!(stream.renew(1).expect("a keep-alive").ttl, 60);
    let others: Vec<_> = (0..8).map(|_| cluster.client(first)).collect();
    for follower in (0..3).filter(|i| *i != first) {
        cluster.members[follower].kill();
    }
    std::thread::scope(|scope| {
        // Keep-alives that arrive together are renewed as a batch, which must fail with the same error.
        let batches: Vec<_> = others.iter().map(|client| scope.spawn(|| client.keep_alive(&[1; 10]))).collect();
        assert_eq!(stream.renew(1).expect_err("there is no quorum").message(), EtcdError::NoLeader.message());
        for batch in batches {
            let refusal = batch.join().expect("no panic").expect_err("there is no quorum");
            assert_eq!(refusal.message(), EtcdError::NoLeader.message());
        }
    });
}

/// The leader is paused while requests go through the followers. The requests are answered as soon as there is a
/// new leader.
#[test]
fn requests_to_a_hanging_leader_are_retried_at_the_next_one() {
    let cluster = Cluster::lockstep(3, &["--unsafe-no-fsync"]);
    let first = leader(&cluster, &[0, 1, 2]);
    let others: Vec<usize> = (0..3).filter(|i| *i != first).collect();
    grant(&cluster.client(others[0]), 1, 60);
    type Ask = fn(&Client) -> i64;
    let questions: [(&str, Ask); 2] = [
        ("a keep-alive", |client| client.keep_alive(&[1]).expect("a keep-alive")[0].ttl),
        ("a time to live", |client| ttl(client, 1).1),
    ];
    let clients: Vec<_> = others.iter().flat_map(|at| questions.map(|q| (*at, q, cluster.client(*at)))).collect();
    for (_, (_, ask), client) in &clients {
        assert_eq!(ask(client), 60);
    }
    cluster.members[first].signal(libc::SIGSTOP);
    std::thread::scope(|scope| {
        for (at, (what, ask), client) in clients {
            let members = &cluster.members;
            scope.spawn(move || {
                let started = StdInstant::now();
                assert_eq!(ask(&client), 60, "{what}");
                // The election takes 1 to 2 s of this time. A request that waited for the paused leader would take
                // 7 s, the request timeout.
                let (took, name) = (started.elapsed(), &members[at].name);
                assert!(took < Duration::from_secs(6), "{what} through {name} took {took:?}");
            });
        }
    });
}

/// A paused leader resumes after another leader was elected. The expiry times that the old leader has computed are
/// outdated, and must have no effect.
#[test]
fn a_paused_leader_revokes_no_renewed_lease() {
    let cluster = Cluster::lockstep(3, &["--unsafe-no-fsync"]);
    let first = leader(&cluster, &[0, 1, 2]);
    let others: Vec<usize> = (0..3).filter(|i| *i != first).collect();
    let client = cluster.client(others[0]);
    grant(&client, 1, 5);
    client.set_leased("k", "v", 1);
    cluster.members[first].signal(libc::SIGSTOP);
    leader(&cluster, &others);
    // The grant below must not be forwarded to the paused leader.
    assert_eq!(eventually("a read", || client.range(get("k"))).count, 1);
    keep_alive_for(&client, 5, 6);
    cluster.members[first].signal(libc::SIGCONT);
    keep_alive_for(&client, 5, 3);
    assert!(exists(&client, "k"));
    let awake = cluster.client(first);
    assert_eq!(awake.keep_alive(&[1]).expect("a keep-alive through the old leader")[0].ttl, 5);
}
