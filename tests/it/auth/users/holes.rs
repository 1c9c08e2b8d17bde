//! The holes in etcd's authorization that became known. Each test has the number of its CVE, and would have found it. A
//! patched etcd gives the same answers.

use lockstep::proto::authpb::permission;
use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::request_op::Request as Op;
use lockstep::proto::etcdserverpb::*;

use super::{allow, cluster, error, get, txn, with_alice};
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::request::put;

const DENIED: &str = "etcdserver: permission denied";
const NOBODY: &str = "etcdserver: user name is empty";

/// Runs a test on a Lockstep member and on an etcd, with clients that are `root` and `alice`.
fn on_both(test: impl Fn(&Cluster, Client, Client)) {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        let Some(cluster) = cluster(kind, 1) else { continue };
        let (root, alice) = with_alice(&cluster);
        test(&cluster, root, alice);
    }
}

#[test]
fn cve_2026_33413_calls_without_a_token_are_refused() {
    on_both(|cluster, root, alice| {
        let lease = root.lease_grant(LeaseGrantRequest { ttl: 100, id: 9 }).expect("a lease").id;
        let activate = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: 1 };
        let nobody = cluster.client(0);
        assert_eq!(error(nobody.member_list(MemberListRequest { linearizable: false })), NOBODY);
        assert_eq!(error(nobody.alarm(AlarmRequest::default())), NOBODY);
        assert_eq!(error(nobody.alarm(activate)), NOBODY);
        assert_eq!(error(nobody.lease_grant(LeaseGrantRequest { ttl: 100, id: 0 })), NOBODY);
        assert_eq!(error(nobody.lease_revoke(LeaseRevokeRequest { id: lease })), NOBODY);
        assert_eq!(error(nobody.lease_leases(LeaseLeasesRequest {})), NOBODY);
        assert_eq!(error(nobody.lease_time_to_live(LeaseTimeToLiveRequest { id: lease, keys: false })), NOBODY);
        assert_eq!(error(nobody.keep_alive(&[lease])), NOBODY);
        assert_eq!(error(nobody.compact(CompactionRequest { revision: 1, physical: false })), NOBODY);
        assert_eq!(error(nobody.status(StatusRequest {})), NOBODY);
        assert_eq!(error(nobody.defragment(DefragmentRequest {})), NOBODY);
        assert_eq!(error(nobody.hash_kv(HashKvRequest::default())), NOBODY);
        assert_eq!(error(nobody.snapshot()), NOBODY);
        // A user without the role `root` may look, but not change.
        alice.member_list(MemberListRequest { linearizable: false }).expect("a list");
        alice.alarm(AlarmRequest::default()).expect("a list");
        assert_eq!(error(alice.alarm(activate)), DENIED);
        assert_eq!(error(alice.compact(CompactionRequest { revision: 1, physical: false })), DENIED);
        assert_eq!(error(alice.member_remove(MemberRemoveRequest { id: 1 })), DENIED);
        assert_eq!(error(alice.hash_kv(HashKvRequest::default())), DENIED);
    });
}

#[test]
fn cve_2026_33343_requests_in_nested_txns_are_checked() {
    on_both(|_, root, alice| {
        root.put(put("c", "1")).expect("a put");
        let delete = DeleteRangeRequest { key: "c".into(), ..Default::default() };
        for op in [Op::RequestPut(put("c", "1")), Op::RequestRange(get("c", "")), Op::RequestDeleteRange(delete)] {
            let nested = txn(Op::RequestTxn(txn(Op::RequestTxn(txn(op)))));
            assert_eq!(error(alice.txn(nested.clone())), DENIED, "{nested:?}");
            // The branch that does not run counts, too.
            let other = TxnRequest { failure: nested.success, ..Default::default() };
            assert_eq!(error(alice.txn(other)), DENIED);
        }
        alice.txn(txn(Op::RequestTxn(txn(Op::RequestPut(put("a", "1")))))).expect("its own key");
    });
}

#[test]
fn cve_2026_44283_a_put_needs_the_right_to_read_and_to_all_keys_of_the_lease() {
    on_both(|_, root, alice| {
        allow(&root, "r", permission::Type::Write, "w", "").expect("a permission");
        let id = root.lease_grant(LeaseGrantRequest { ttl: 100, id: 9 }).expect("a lease").id;
        root.put(PutRequest { lease: id, ..put("secret", "1") }).expect("a put");
        alice.put(put("w", "1")).expect("it may write");
        for request in [PutRequest { prev_kv: true, ..put("w", "1") }, PutRequest { lease: id, ..put("a", "1") }] {
            assert_eq!(error(alice.put(request.clone())), DENIED);
            assert_eq!(error(alice.txn(txn(Op::RequestPut(request)))), DENIED);
        }
        assert_eq!(error(alice.lease_revoke(LeaseRevokeRequest { id })), DENIED);
        assert_eq!(error(alice.keep_alive(&[id])), DENIED);
    });
}

#[test]
fn cve_2026_73499_a_watch_needs_the_right_to_its_whole_range() {
    on_both(|_, _, alice| {
        let watch = |key: &str, range_end: &str| WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..Default::default()
        };
        for (key, range_end) in [("a", "\0"), ("a", "b"), ("", "\0"), ("\0", "\0"), ("c", "")] {
            let refused = alice.watch(watch(key, range_end)).next().expect("a response");
            assert!(refused.created && refused.canceled, "{key:?} {range_end:?}: {refused:?}");
            assert!(refused.cancel_reason.ends_with(DENIED), "{refused:?}");
        }
        assert!(!alice.watch(watch("a", "")).next().expect("a response").canceled);
    });
}

#[test]
fn cve_2023_32082_the_keys_of_a_lease_are_shown_to_readers_only() {
    on_both(|_, root, alice| {
        let id = root.lease_grant(LeaseGrantRequest { ttl: 100, id: 9 }).expect("a lease").id;
        root.put(PutRequest { lease: id, ..put("secret", "1") }).expect("a put");
        assert_eq!(error(alice.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true })), DENIED);
        alice.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).expect("the time");
    });
}
