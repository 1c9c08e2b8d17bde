//! After the same requests, every gauge and counter on `/metrics` has the same value as on a real etcd, except as the
//! tables here say. `metrics.rs` compares names, types and labels.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::*;

use crate::util::client::{Client, Watch};
use crate::util::cluster::{Cluster, Kind};
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::oracle::Etcd;
use crate::util::request::put;
use crate::util::wait::eventually;

/// The beginnings of the samples that cannot be equal, and why.
const UNEQUAL: &[(&str, &str)] = &[
    ("go_", "there is no Go runtime"),
    ("lockstep_", "etcd has none of these"),
    ("process_", "they measure the process"),
    ("os_fd_", "they measure the process"),
    ("etcd_server_go_version", "it names the language"),
    ("etcd_mvcc_db_total_size_", "the store has another format"),
    ("etcd_disk_wal_write_bytes_total", "the log has another format"),
    ("etcd_mvcc_db_open_read_transactions", "it counts the revisions that readers use"),
    ("etcd_debugging_mvcc_db_compaction_last", "it is a time"),
    ("etcd_debugging_mvcc_range_total", "etcd 3.7 no longer counts under this name"),
    ("etcd_server_slow_", "they depend on the load of the machine"),
    ("etcd_network_client_grpc_sent_bytes_total", "responses have IDs and sizes of varying length"),
];

/// What a client does, and by how much some samples then grow more on etcd.
type Step = (&'static str, for<'a> fn(&mut Session<'a>), &'static [(&'static str, f64)]);

#[rustfmt::skip]
const STEPS: &[Step] = &[
    // These features are always on.
    ("the start", |_| {}, &[
        ("etcd_server_feature_enabled{name=\"LeaseCheckpoint\",stage=\"ALPHA\"}", -1.0),
        ("etcd_server_feature_enabled{name=\"LeaseCheckpointPersist\",stage=\"ALPHA\"}", -1.0),
        ("etcd_server_feature_enabled{name=\"NonBlockingDefrag\",stage=\"BETA\"}", -1.0),
        ("etcd_server_feature_enabled{name=\"PriorityRequest\",stage=\"ALPHA\"}", -1.0),
    ]),
    ("puts", |s| ["a", "a", "b", "c", "d1", "d2", "d3"].into_iter().for_each(|key| s.write(put(key, "value"))), &[]),
    ("a put with the previous value", |s| s.write(PutRequest { prev_kv: true, ..put("a", "value") }), &[]),
    ("a put that keeps the lease", |s| s.write(PutRequest { ignore_lease: true, ..put("a", "value") }), &[]),
    ("a put that lacks its key", |s| refused(s.client.put(PutRequest { ignore_lease: true, ..put("x", "value") })), &[]),
    ("a put that lacks its lease", |s| refused(s.client.put(PutRequest { lease: 9, prev_kv: true, ..put("a", "value") })), &[]),
    ("a put without a key", |s| refused(s.client.put(put("", "value"))), &[]),
    ("a deletion", |s| ok(s.client.delete_range(delete("b", ""))), &[]),
    ("a deletion of nothing", |s| ok(s.client.delete_range(delete("b", ""))), &[]),
    ("a deletion of three keys", |s| ok(s.client.delete_range(DeleteRangeRequest { prev_kv: true, ..delete("d", "e") })), &[]),
    ("a deleted key again", |s| s.write(put("b", "value")), &[]),
    ("a read", |s| ok(s.client.range(range("a", ""))), &[]),
    ("a read of all keys", |s| ok(s.client.range(RangeRequest { serializable: true, ..range("a", "z") })), &[]),
    ("a read of the future", |s| refused(s.client.range(RangeRequest { revision: 999, ..range("a", "") })), &[]),
    ("a stream of keys", |s| ok(s.client.range_stream(range("a", "z"))), &[]),
    ("an update", |s| s.txn(&[0], vec![Op::RequestPut(put("t", "value"))], vec![Op::RequestRange(range("t", ""))]), &[]),
    ("a lost update", |s| s.txn(&[1, 0, 1], vec![Op::RequestPut(put("t", "value"))], vec![Op::RequestRange(range("t", ""))]), &[]),
    ("a txn that reads", |s| s.txn(&[1], vec![Op::RequestRange(range("a", ""))], vec![]), &[]),
    ("an empty txn", |s| s.txn(&[], vec![], vec![]), &[]),
    ("a nested txn", |s| {
        let inner = txn(&[1], vec![Op::RequestPut(PutRequest { prev_kv: true, ..put("a", "value") })], vec![]);
        s.txn(&[1], vec![Op::RequestTxn(inner), Op::RequestDeleteRange(delete("c", ""))], vec![]);
    }, &[]),
    ("a refused txn", |s| refused(s.client.txn(txn(&[1, 1], vec![Op::RequestPut(PutRequest { lease: 9, ..put("a", "value") })], vec![]))), &[]),
    ("a lease with keys", |s| {
        ok(s.client.lease_grant(LeaseGrantRequest { id: 1, ttl: 200 }));
        ["l1", "l2"].into_iter().for_each(|key| s.write(PutRequest { lease: 1, ..put(key, "value") }));
    }, &[]),
    ("the same lease again", |s| refused(s.client.lease_grant(LeaseGrantRequest { id: 1, ttl: 200 })), &[]),
    ("renewals", |s| ok(s.client.keep_alive(&[1, 1, 9])), &[]),
    ("the time to live", |s| ok(s.client.lease_time_to_live(LeaseTimeToLiveRequest { id: 1, keys: true })), &[]),
    ("a revocation", |s| ok(s.client.lease_revoke(LeaseRevokeRequest { id: 1 })), &[]),
    ("the same revocation again", |s| refused(s.client.lease_revoke(LeaseRevokeRequest { id: 1 })), &[]),
    ("an expiry", |s| {
        ok(s.client.lease_grant(LeaseGrantRequest { id: 2, ttl: 1 }));
        s.revocations = 2.0;
    }, &[]),
    ("a watch of the past", |s| {
        let mut watch = s.client.watch(WatchCreateRequest { key: "b".into(), start_revision: 1, ..Default::default() });
        ok(watch.next().and_then(|_| watch.next()));
        s.watch = Some(watch);
    }, &[]),
    ("a second watch", |s| {
        s.watch().create(WatchCreateRequest { key: "w".into(), ..Default::default() });
        ok(s.watch().next());
    }, &[]),
    ("an event", |s| { s.write(put("w", "value")); ok(s.watch().next()) }, &[]),
    ("the end of the watches", |s| { s.watch = None; ok(s.client.status(StatusRequest {})) }, &[]),
    // etcd reads a key to learn its revision.
    ("a compaction", |s| ok(s.client.compact(CompactionRequest { revision: 14, physical: true })), &[("etcd_mvcc_range_total", 1.0)]),
    ("the same compaction again", |s| refused(s.client.compact(CompactionRequest { revision: 14, physical: true })), &[]),
    ("hashes", |s| ok(s.client.hash(HashRequest {}).and_then(|_| s.client.hash_kv(HashKvRequest::default()))), &[]),
    ("a defragmentation", |s| ok(s.client.defragment(DefragmentRequest {})), &[]),
    ("an alarm", |s| s.alarm(alarm_request::AlarmAction::Activate), &[]),
    ("a put during the alarm", |s| refused(s.client.put(put("a", "value"))), &[]),
    ("a failed health check", |s| s.get("/health"), &[]),
    ("the end of the alarm", |s| s.alarm(alarm_request::AlarmAction::Deactivate), &[]),
    ("health checks", |s| ["/health", "/livez", "/readyz"].into_iter().for_each(|path| s.get(path)), &[]),
    ("the members", |s| ok(s.client.member_list(MemberListRequest::default())), &[]),
    ("a role", |s| ok(s.client.role_add(AuthRoleAddRequest { name: "r".into() })), &[]),
    // Lockstep refuses it when it applies the entry, and so cannot miss a member that was just added.
    ("a promotion of nobody", |s| refused(s.client.member_promote(MemberPromoteRequest { id: 9 })), &[
        ("etcd_server_proposals_applied_total", -1.0),
        ("etcd_server_proposals_committed_total", -1.0),
    ]),
];

/// A client of one server.
struct Session<'a> {
    client: &'a Client,
    url: String,
    member_id: u64,
    watch: Option<Watch<'a>>,
    /// A step is not over before so many leases have been revoked.
    revocations: f64,
}

#[test]
fn gauges_and_counters_have_the_values_of_etcd() {
    let Some(etcd) = Cluster::start(Kind::Etcd(Etcd::V37), 1) else { return };
    let ours = Cluster::lockstep(1, &[]);
    ours.members[0].wait_for_version();
    let clients = [etcd.client(0), ours.client(0)];
    let mut sessions = [Session::new(&etcd, &clients[0]), Session::new(&ours, &clients[1])];
    // How much higher each sample is on etcd. The servers were asked for their health until they were ready.
    let mut leads = leads_of_etcd(&sessions);
    leads.retain(|sample, _| ["_health", "_range_total"].iter().any(|part| sample.contains(part)));
    for (what, step, more) in STEPS {
        sessions.iter_mut().for_each(step);
        more.iter().for_each(|(sample, by)| *leads.entry(sample.to_string()).or_default() += by);
        leads.retain(|_, lead| *lead != 0.0);
        // Both servers count how often they are asked.
        let is_over = |session: &Session<'_>| {
            Page::of(&session.url).value("etcd_debugging_lease_revoked_total") >= session.revocations
        };
        if sessions[0].revocations > 0.0 {
            eventually(what, || sessions.each_ref().map(is_over) == [true, true]);
            sessions.iter_mut().for_each(|session| session.revocations = 0.0);
        }
        // Some samples change after the response.
        eventually(what, || {
            let found = leads_of_etcd(&sessions);
            let difference = |sample: &String| {
                let by = found.get(sample).unwrap_or(&0.0) - leads.get(sample).unwrap_or(&0.0);
                (by != 0.0).then(|| format!("{sample} is higher on etcd by {by}"))
            };
            let wrong: BTreeSet<String> = found.keys().chain(leads.keys()).filter_map(difference).collect();
            if wrong.is_empty() { Ok(()) } else { Err(wrong) }
        });
    }
}

/// Needs no etcd, and has a restart, at which the number is counted anew.
#[test]
fn deleted_keys_are_not_counted() {
    let mut cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let client = cluster.client(0);
    (0..300).for_each(|number| _ = client.set(format!("{number:03}"), "value"));
    ok(client.delete_range(delete("010", "290")));
    let url = cluster.members[0].client_url();
    assert_eq!(Page::of(&url).value("etcd_debugging_mvcc_keys_total"), 20.0);
    cluster.members[0].restart();
    assert_eq!(Page::of(&url).value("etcd_debugging_mvcc_keys_total"), 20.0);
}

/// The samples that differ, and by how much they are higher on etcd. A missing sample counts as 0.
fn leads_of_etcd([etcd, ours]: &[Session<'_>; 2]) -> BTreeMap<String, f64> {
    let mut leads = BTreeMap::new();
    for (session, sign) in [(etcd, 1.0), (ours, -1.0)] {
        let Page { families, samples } = Page::of(&session.url);
        for (sample, value) in samples {
            let family = families.get(sample.split('{').next().unwrap_or_default());
            let is_number = family.is_some_and(|(_, kind)| kind == "gauge" || kind == "counter");
            if is_number && !UNEQUAL.iter().any(|(start, _)| sample.starts_with(start)) {
                let sample = sample.replace(&format!("{:x}", session.member_id), "ID");
                *leads.entry(sample).or_default() += sign * value;
            }
        }
    }
    leads.retain(|_, lead| *lead != 0.0);
    leads
}

impl<'a> Session<'a> {
    fn new(cluster: &Cluster, client: &'a Client) -> Session<'a> {
        let member_id = client.status(StatusRequest {}).expect("a status").header.expect("a header").member_id;
        Session { client, url: cluster.members[0].client_url(), member_id, watch: None, revocations: 0.0 }
    }

    fn write(&self, request: PutRequest) {
        ok(self.client.put(request));
    }

    fn txn(&self, versions: &[i64], success: Vec<Op>, failure: Vec<Op>) {
        ok(self.client.txn(txn(versions, success, failure)));
    }

    fn watch(&mut self) -> &mut Watch<'a> {
        self.watch.as_mut().expect("an earlier step has opened it")
    }

    fn alarm(&self, action: alarm_request::AlarmAction) {
        ok(self.client.alarm(AlarmRequest { action: action as i32, member_id: 7, alarm: AlarmType::Nospace as i32 }));
    }

    fn get(&self, path: &str) {
        http_get(&self.url, path).expect("a response");
    }
}

fn ok<T>(result: Result<T, tonic::Status>) {
    result.expect("a response");
}

fn refused<T>(result: Result<T, tonic::Status>) {
    assert!(result.is_err());
}

fn delete(key: &'static str, end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false }
}

fn range(key: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

/// A txn that compares the version of the key `t` with each of these.
fn txn(versions: &[i64], success: Vec<Op>, failure: Vec<Op>) -> TxnRequest {
    let compare = |version: &i64| Compare {
        key: "t".into(),
        target: CompareTarget::Version as i32,
        target_union: Some(TargetUnion::Version(*version)),
        ..Default::default()
    };
    let ops = |ops: Vec<Op>| ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { compare: versions.iter().map(compare).collect(), success: ops(success), failure: ops(failure) }
}
