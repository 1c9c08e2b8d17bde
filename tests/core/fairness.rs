//! The fair queues, the limits of tenants, and the sizes of folders.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::fair::{Flow, Gate, Proposals};
use lockstep_core::member::tenants::{Access, Tenants};
use lockstep_core::mvcc::Size;
use lockstep_core::mvcc::folders::{self, By, Largest, ObjectKey};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use lockstep_proto::locksteppb::Tenant;
use lockstep_testing::soak;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use crate::deferring::{Member, adding};

fn tenant(prefix: &str) -> Tenant {
    Tenant { name: prefix.to_owned(), prefixes: vec![prefix.into()], ..Tenant::default() }
}

fn tenants(all: impl IntoIterator<Item = Tenant>) -> Arc<Tenants> {
    let mut member = Member::new(None);
    all.into_iter().for_each(|tenant| _ = member.apply(adding(tenant)));
    member.applier.tenants().clone()
}

fn put(key: &str, value_bytes: usize) -> InternalRaftRequest {
    let put = PutRequest { key: key.to_owned().into(), value: vec![0; value_bytes].into(), ..Default::default() };
    InternalRaftRequest { put: Some(put), ..Default::default() }
}

proptest! {
    #![proptest_config(soak::property(40, 44))]

    #[test]
    fn busy_callers_get_shares_by_weight_whatever_their_costs(callers in vec((1..5_u64, 1..1_000_u64), 2..6)) {
        let (mut gate, mut shares) = (Gate::new(1), vec![0.0; callers.len()]);
        for (at, &(weight, cost)) in callers.iter().enumerate() {
            let flow = Flow { id: at as u64, weight };
            let given_up = gate.wait(flow, 1 << 30, 1, at);
            (0..500).for_each(|_| _ = gate.wait(flow, cost, 1, at));
            prop_assert_eq!(gate.withdraw(given_up), Some(at));
        }
        let share = |at: usize| callers[at].1 as f64 / callers[at].0 as f64;
        for _ in 0..500 {
            let (_, next) = gate.admit().expect("the gate is empty");
            prop_assert!(gate.admit().is_none() && !gate.try_enter(1));
            gate.leave(1);
            shares[next] += share(next);
            prop_assert!((0..callers.len()).all(|other| shares[next] <= shares[other] + share(other) + 0.01));
        }
    }

    #[test]
    fn a_key_has_the_tenant_of_its_prefix(
        prefixes in vec("[ab](a{9})?[ab]{0,3}", 1..12), keys in vec("[a-c](a{9})?[ab]{0,4}", 50),
    ) {
        let (tenants, mut accepted) = (tenants(prefixes.iter().map(|prefix| tenant(prefix))), Vec::<&String>::new());
        for prefix in &prefixes {
            if !accepted.iter().any(|other| other.starts_with(prefix) || prefix.starts_with(*other)) {
                accepted.push(prefix);
            }
        }
        for key in keys.iter().chain(&prefixes) {
            let found = tenants.of_key(key.as_bytes()).map(|tenant| &tenant.settings.name);
            prop_assert_eq!(found, accepted.iter().copied().find(|prefix| key.starts_with(*prefix)));
        }
    }

    #[test]
    fn the_largest_folders_are_found(
        keys in btree_set("[ab/]{1,7}", 1..400), depth in 0..4_usize, most in 1..30_usize,
    ) {
        let (mut member, mut counts) = (Member::new(None), BTreeMap::<&str, u64>::new());
        for key in &keys {
            member.apply(put(key, 0));
            let ends = key.match_indices('/').map(|(at, _)| at + 1).filter(|end| *end > 1).take(depth);
            ends.chain([0]).for_each(|end| *counts.entry(&key[..end]).or_default() += 1);
        }
        let mut expected: Vec<(Vec<u8>, u64)> = counts.into_iter().map(|(name, keys)| (name.into(), keys)).collect();
        expected.sort_by_key(|(_, keys)| std::cmp::Reverse(*keys));
        expected.truncate(most);
        let found = folders::tree(&member.applier.view(), b"", depth, Largest::new(By::Keys, most));
        prop_assert_eq!(Vec::from_iter(found.into_iter().map(|folder| (folder.prefix, folder.keys))), expected);
    }
}

#[test]
fn keys_are_grouped_by_their_resource_or_two_folders() {
    for (key, group, resource) in [
        ("/registry/pods/default/a", "/registry/pods/", Some("pods")),
        ("/registry/minions/a", "/registry/minions/", Some("nodes")),
        ("/registry/services/specs/default/a", "/registry/services/specs/", Some("services")),
        ("/registry/cilium.io/ciliumnodes/a", "/registry/cilium.io/ciliumnodes/", Some("ciliumnodes.cilium.io")),
        ("/shop/registry/events/default/a", "/shop/registry/events/", Some("events")),
        ("/registry/health", "/registry/", None),
        ("/app/queue/7/job", "/app/queue/", None),
        ("plain", "", None),
    ] {
        assert_eq!(folders::group(key.as_bytes()), group.as_bytes());
        assert_eq!(folders::resource(group.as_bytes()).as_deref(), resource);
    }
}

#[test]
fn keys_of_objects_are_split_into_their_parts() {
    for (key, expected) in [
        ("/registry/pods/shop/a", Some(("pods", Some("shop"), "a"))),
        ("/registry/namespaces/shop", Some(("namespaces", None, "shop"))),
        ("/kubernetes.io/services/specs/shop/a", Some(("services/specs", Some("shop"), "a"))),
        ("/hosted/registry/example.com/regions/a", Some(("example.com/regions", None, "a"))),
        ("/registry/example.com/regions", None),
        ("/registry/pods/shop/", None),
        ("/registry/pods/shop/a/b", None),
        ("/a/b/registry/pods/shop/a", None),
    ] {
        let key = key.as_bytes();
        let parsed = folders::registry(key).and_then(|registry| ObjectKey::parse(&key[registry.len()..]));
        let text = |part| str::from_utf8(part).expect("ASCII");
        assert_eq!(parsed.map(|it| (text(it.resource), it.namespace.map(text), text(it.name))), expected);
    }
}

/// Keeps 100 writes open for 5 s, and returns how many are under way at the end. `took_ms` gets that number.
fn under_way(took_ms: fn(u64) -> u64) -> usize {
    let (mut gates, mut running) = (Proposals::new(2_000), VecDeque::new());
    let mut idle = 100;
    for now in (0..5_000).map(Instant) {
        while let Some((_, passed)) = running.pop_front_if(|(ends, _)| *ends <= now.0) {
            gates.leave(now, passed, true);
            idle += 1;
        }
        let mut new = Vec::from_iter(std::iter::from_fn(|| gates.admit(now)).map(|(passed, ())| passed));
        new.extend((0..std::mem::take(&mut idle)).flat_map(|_| gates.enter(now, Flow::MEMBER, 1_000, || ())));
        new.into_iter().for_each(|passed| running.push_back((now.0 + took_ms(running.len() as u64 + 1), passed)));
    }
    running.len()
}

#[test]
fn a_gate_grows_for_distant_peers_but_not_for_a_busy_member() {
    assert!(under_way(|_| 50) > 60);
    assert!(under_way(|writes| 5 * writes) <= 3);
}

#[test]
fn a_quota_counts_writes_under_way_and_admits_those_that_add_nothing() {
    let mut member = Member::new(None);
    member.apply(adding(Tenant { max_keys: 2, max_bytes: 100, ..tenant("a") }));
    member.apply(put("a1", 48));
    let (tenants, view) = (member.applier.tenants(), member.applier.view());
    assert_eq!(tenants.named("a").expect("a tenant").used(), Size { keys: 1, bytes: 50 });
    let reserve = |key, bytes| {
        let request = put(key, bytes);
        let reserved =
            tenants.reserve(Command::of(&request).expect("a put"), &|_| Ok(()), &|key| view.estimate(key, b"", 1));
        reserved.expect("it is permitted").map_err(|exceeded| exceeded.to_string())
    };
    assert!(reserve("a2", 49).is_err_and(|text| text.contains("tenant a uses 50 of 100 bytes")));
    let under_way = reserve("a2", 48).expect("it just fits");
    for (key, bytes, fits) in [("a3", 0, false), ("a1", 49, false), ("a1", 48, true), ("b", 1_000, true)] {
        assert_eq!(reserve(key, bytes).is_ok(), fits, "{key}, {bytes}");
    }
    drop(under_way);
    assert!(reserve("a3", 48).is_ok());
}

#[test]
fn a_rate_admits_a_burst_then_delays_and_then_refuses() {
    let tenants = tenants([Tenant { write_rate: 100, ..tenant("a") }]);
    let pace = |access, ms| tenants.named("a").expect("a tenant").pace(access, Instant(ms));
    let burst: Vec<_> = (0..200).map(|_| pace(Access::Write, 0)).filter(|pace| !pace.is_refused).collect();
    assert_eq!((burst.len(), burst[99].wait_ms, burst[100].wait_ms, burst[124].wait_ms), (125, 0, 10, 250));
    assert_eq!(pace(Access::Read, 0), Default::default());
    assert_eq!((1..=10_000).filter(|ms| !pace(Access::Write, *ms).is_refused).count(), 1_000);
}

#[test]
fn simulated_calls_meet_the_limits_of_txns_and_tenants() {
    let gets = |count| format!("txn then {} end", vec!["get a"; count].join(" and "));
    let calls = [
        ("txn then put a 1 and put b 1 and put c 1 and put d 1 end", "done"),
        ("txn if value a to d = 1 and lease a to d = 0 then put e 1 end", "done"),
        ("txn if value a to e = 1 then put e 1 end", "too many operations"),
        (&gets(6), "done"),
        (&gets(7), "too many operations"),
        ("tenant add shop prefix s read-rate 1", "done"),
        ("txn then put s1 1 and get s to t end", "done"),
        ("get s1", "too many requests"),
        ("put s2 1", "done"),
    ];
    let lines: String = calls.iter().map(|(call, _)| format!("2s client 1 at 1 call {call}\n")).collect();
    // With this seed, a txn may have six operations, and compare three rows.
    let trace = crate::simulation::played(&format!("members 1\nuntil 6s\nknob sizes_seed 21\n{lines}"));
    let answers = Vec::from_iter(trace.lines().filter(|line| line.contains("client 1 is told")));
    assert_eq!(answers.len(), calls.len());
    for ((call, expected), answer) in calls.iter().zip(answers) {
        assert!(answer.contains(expected), "{call}: {answer}");
    }
}
