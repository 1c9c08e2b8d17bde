//! `grpc-timeout`: the server ends a late call, also if its client does not cancel it. Beside a real etcd 3.7.5.
//! `tests/paused/deadlines.rs` has the times.

use lockstep::proto::etcdserverpb::*;
use lockstep::proto::v3lockpb::LockRequest;
use prost::Message;

use crate::util::cluster::{Cluster, Kind};
use crate::util::http2::*;
use crate::util::oracle::Etcd;
use crate::util::wait::eventually;

const LOCK: &str = "/v3lockpb.Lock/Lock";
const PUT: &str = "/etcdserverpb.KV/Put";

fn for_both(check: impl Fn(&Cluster, Frames)) {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        // etcd leaves the key of a lock behind if the deadline passes while the key is written.
        let Some(cluster) = Cluster::start_with(kind, 1, &["--unsafe-no-fsync"]) else { return };
        check(&cluster, Frames::connect(&cluster.members[0].client_url(), 65_535));
    }
}

fn keys(cluster: &Cluster) -> i64 {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), count_only: true, ..Default::default() };
    cluster.client(0).range(all).expect("a range").count
}

fn has_ended(state: &State, stream: u32) -> bool {
    state.heads.contains_key(&stream) || state.resets.iter().any(|reset| reset.0 == stream)
}

#[test]
fn a_late_lock_leaves_the_queue() {
    for_both(|cluster, mut client| {
        let mut lock = |stream, limit| {
            let lease = cluster.client(0).lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).expect("a lease").id;
            let request = LockRequest { name: "l".into(), lease }.encode_to_vec();
            client.send(&grpc_call(stream, &grpc_head(LOCK, &[("grpc-timeout", limit)]), &request));
        };
        // The owner, a patient waiter, and waiters whose deadlines are not in the order of their streams.
        for (stream, count) in [(1, 1), (3, 2)] {
            lock(stream, "99999999H");
            eventually("the lock has its key", || keys(cluster) == count);
        }
        lock(5, "2S");
        lock(7, "1000m");
        assert!(client.wait(|state| has_ended(state, 5) && has_ended(state, 7)), "{:?}", cluster.kind);
        eventually("the late waiters are gone", || keys(cluster) == 2);
        assert!(!client.inspect(|state| has_ended(state, 3)), "{:?}", cluster.kind);
    });
}

/// The first call waits for its message, and the second has begun to answer.
#[test]
fn every_stage_of_a_call_has_the_deadline() {
    for_both(|cluster, mut client| {
        let head = |path| grpc_head(path, &[("grpc-timeout", "500m")]);
        let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let create = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
        client.send(&frame(HEADERS, END_HEADERS, 1, &head(PUT)));
        client.send(&grpc_call(3, &head("/etcdserverpb.Watch/Watch"), &create.encode_to_vec()));
        if cluster.kind == Kind::Lockstepd {
            // If the machine is slow, the watch has not answered yet.
            let ends = |state: &State| {
                state.count_heads("context deadline exceeded") + state.resets.iter().filter(|r| r.1 == CANCEL).count()
            };
            assert!(client.wait(|state| ends(state) == 2));
        }
        assert!(client.wait(|state| has_ended(state, 1) && has_ended(state, 3)), "{:?}", cluster.kind);
    });
}

#[test]
fn a_call_with_a_bad_head_is_not_carried_out() {
    for_both(|cluster, mut client| {
        let put = PutRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
        let cases = [
            ("POST", "0n", "context deadline exceeded"),
            ("POST", "5", "malformed grpc-timeout"),
            ("POST", "5s", "malformed grpc-timeout"),
            ("POST", "-5S", "malformed grpc-timeout"),
            ("POST", "123456789S", "malformed grpc-timeout"),
            ("GET", "1H", "which should be POST"),
            ("PUT", "1H", "which should be POST"),
        ];
        for (stream, (method, limit, error)) in (1..).step_by(2).zip(cases) {
            let before = client.inspect(|state| state.count_heads(error));
            let block = head(method, PUT, &[("content-type", "application/grpc"), ("grpc-timeout", limit)]);
            client.send(&grpc_call(stream, &block, &put));
            assert!(client.wait(|state| has_ended(state, stream)), "{:?}: {method} {limit}", cluster.kind);
            // etcd compresses its headers.
            let is_named = client.inspect(|state| state.count_heads(error)) > before;
            assert!(is_named || cluster.kind != Kind::Lockstepd, "{method} {limit}");
            assert_eq!(keys(cluster), 0, "{:?}: {method} {limit}", cluster.kind);
        }
    });
}
