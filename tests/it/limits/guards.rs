//! Rights and limits hold on every way to the store, and for as long as the work lasts.

use std::io::Write;
use std::net::TcpStream;
use std::time::Instant;

use lockstep::proto::authpb::permission;
use lockstep::proto::etcdserverpb::compare::CompareTarget;
use lockstep::proto::etcdserverpb::request_op::Request as Op;
use lockstep::proto::etcdserverpb::*;
use lockstep::proto::locksteppb::SizesRequest;
use lockstep::proto::v3electionpb::{LeaderKey, LeaderRequest, ResignRequest};
use lockstep::proto::v3lockpb::UnlockRequest;
use lockstep_core::base64;
use prost::Message;

use crate::auth::users::{allow, with_alice};
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::metrics::Page;
use crate::util::request::put;
use crate::util::wait::eventually;

const MIB: usize = 1 << 20;

fn start(members: usize, flags: &[&str]) -> Cluster {
    Cluster::lockstep(members, &[&["--unsafe-no-fsync"], flags].concat())
}

fn all() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

fn txn(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    TxnRequest { success: ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect(), ..Default::default() }
}

/// Each request is refused for what the store contains. A client without the right must not find that out.
#[test]
fn a_denial_comes_before_all_that_depends_on_the_store() {
    let cluster = start(1, &["--quota-backend-bytes=69000000"]);
    let (root, alice) = with_alice(&cluster);
    (0..65).for_each(|nth| _ = root.set(format!("k{nth}"), vec![7; MIB]));
    let (list, write) = (Op::RequestRange(all()), Op::RequestPut(put("a", "v")));
    let compare =
        Compare { key: "k".into(), range_end: "l".into(), target: CompareTarget::Value.into(), ..Default::default() };
    let keep = |nth| Op::RequestPut(PutRequest { ignore_value: true, ..put(format!("k{nth}"), "") });
    let delete = Op::RequestDeleteRange(DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true });
    let cases = [
        (txn(vec![list.clone(); 40]), "larger than max"),
        (txn([Op::RequestTxn(txn(vec![list; 40]))]), "larger than max"),
        (txn(vec![delete; 40]), "larger than max"),
        (txn([Op::RequestRange(RangeRequest { revision: 999, ..all() })]), "future revision"),
        (TxnRequest { compare: vec![compare], ..txn([write]) }, "compared or kept bytes"),
        (txn((0..65).map(keep)), "compared or kept bytes"),
        (txn((0..3).map(keep)), "space exceeded"),
        (txn([Op::RequestPut(put("k", vec![7; MIB]))]), "space exceeded"),
    ];
    for (client, denial) in [(&cluster.client(0), Some("user name is empty")), (&alice, Some("denied")), (&root, None)]
    {
        assert_eq!(root.alarm(AlarmRequest::default()).expect("a list").alarms, []);
        for (nth, (request, refusal)) in cases.iter().enumerate() {
            let error = client.txn(request.clone()).expect_err("a refusal");
            assert!(error.message().contains(denial.unwrap_or(refusal)), "case {nth}: {error}");
        }
    }
}

#[test]
fn a_lease_needs_the_right_to_each_key_between_the_permitted_ranges() {
    let cluster = start(1, &[]);
    let (root, alice) = with_alice(&cluster);
    for (key, end) in [("d", "f"), ("g", "i"), ("x", "\0")] {
        allow(&root, "r", permission::Type::Readwrite, key, end).expect("a permission");
    }
    let cases = [("e", true, true), ("b", true, false), ("0", false, false), ("f", false, false), ("w", false, false)];
    for (id, (other, may_read, may_write)) in (1..).zip(cases) {
        root.lease_grant(LeaseGrantRequest { id, ttl: 1_000 }).expect("a lease");
        let leased = |key: &str| PutRequest { lease: id, ..put(key, "") };
        root.txn(txn(["a", "d", "d1", "g", "h", "z", other].map(|key| Op::RequestPut(leased(key))))).expect("puts");
        assert_eq!(alice.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).is_ok(), may_read, "{other}");
        let revoke = || alice.lease_revoke(LeaseRevokeRequest { id }).is_ok();
        assert_eq!(
            [alice.put(leased("a")).is_ok(), alice.keep_alive(&[id]).is_ok(), revoke()],
            [may_write; 3],
            "{other}"
        );
    }
}

#[test]
fn each_call_counts_for_a_rate() {
    const RATE: usize = 20;
    let cluster = start(1, &[]);
    let (root, alice) = with_alice(&cluster);
    allow(&root, "r", permission::Type::Readwrite, "k", "l").expect("a permission");
    root.set("k/leader", "v");
    Ctl::of(&cluster).ok(&format!("--user root:root tenant add t --user alice --read-rate {RATE} --write-rate {RATE}"));
    let leader = Some(LeaderKey { key: "k1".into(), ..Default::default() });
    for (path, message) in [
        ("/etcdserverpb.KV/Range", all().encode_to_vec()),
        ("/etcdserverpb.KV/RangeStream", all().encode_to_vec()),
        ("/etcdserverpb.KV/Txn", txn([Op::RequestRange(all())]).encode_to_vec()),
        ("/etcdserverpb.Lease/LeaseTimeToLive", Vec::new()),
        ("/etcdserverpb.Lease/LeaseLeases", Vec::new()),
        (
            "/locksteppb.Tenancy/Sizes",
            SizesRequest { prefix: "k".into(), limit: 1, ..Default::default() }.encode_to_vec(),
        ),
        ("/v3electionpb.Election/Leader", LeaderRequest { name: "k".into() }.encode_to_vec()),
        ("/v3electionpb.Election/Observe", LeaderRequest { name: "k".into() }.encode_to_vec()),
        ("/v3electionpb.Election/Resign", ResignRequest { leader }.encode_to_vec()),
        ("/v3lockpb.Lock/Unlock", UnlockRequest { key: "k1".into() }.encode_to_vec()),
    ] {
        // One second's worth may pass at once. A slow machine cannot fail this lower bound.
        let began = Instant::now();
        (0..RATE + RATE / 4).for_each(|_| _ = alice.call_raw(path, &message, 1).expect(path));
        assert!(began.elapsed().as_millis() >= 240, "{path}");
    }
}

#[test]
fn a_write_keeps_its_space_when_its_client_gives_up() {
    // The write has to be proposed before the leader is lost, and holds its space for the time limit of requests.
    let cluster = start(2, &["--election-timeout=5000"]);
    Ctl::of(&cluster).ok("tenant add t --prefix k --max-keys 1");
    let (url, client) = (cluster.members[0].client_url(), cluster.client(0));
    client.range(all()).expect("the member knows the tenant");
    cluster.members[0].wait_for_version();
    let wait_for = |count| eventually("proposals", || Page::of(&url).value("etcd_server_proposals_pending") == count);
    wait_for(0.0);
    cluster.members[1].signal(libc::SIGSTOP);
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("a connection");
    let body = format!(r#"{{"key":"{}"}}"#, base64::encode(b"k1"));
    write!(stream, "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .expect("a put");
    wait_for(1.0);
    drop(stream);
    wait_for(0.0);
    assert!(client.put(put("k2", "")).expect_err("no space").message().contains("tenant t"));
    cluster.members[1].signal(libc::SIGCONT);
    eventually("the space is free again", || {
        let delete = DeleteRangeRequest { key: "k1".into(), ..Default::default() };
        client.delete_range(delete).is_ok() && client.put(put("k2", "")).is_ok()
    });
}

#[test]
fn an_answer_above_the_budget_is_sent_in_chunks() {
    let cluster = start(1, &[]);
    let (client, before) = (cluster.client(0), cluster.members[0].peak_resident_bytes());
    let reads = vec![Op::RequestRange(all()); 125];
    let writing = txn([Op::RequestPut(put("k", vec![7; 1_400_000]))].into_iter().chain(reads.clone()));
    for request in [writing, txn(reads)] {
        let answer = client.txn(request).expect("an answer");
        assert!(answer.encoded_len() > 125 * 1_400_000 && answer.header.is_some_and(|header| header.member_id != 0));
    }
    let grown = cluster.members[0].peak_resident_bytes() - before;
    assert!(grown < 128 * MIB, "{} MiB", grown / MIB);
}

#[test]
fn a_long_revision_arrives_as_one_response() {
    let cluster = start(1, &[]);
    let client = cluster.client(0);
    (0..45).for_each(|nth| _ = client.set(format!("k{nth}"), vec![7; 100_000]));
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let deleted = client.delete_range(delete).expect("a deletion");
    let start_revision = deleted.header.expect("a header").revision;
    let create = WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    let mut watch = client.watch(create);
    assert!(watch.next().expect("a response").created);
    let events = watch.next().expect("a response").events;
    assert!(events.into_iter().flat_map(|event| event.prev_kv).eq(deleted.prev_kvs));
    client.set("k", "v");
    assert_eq!(watch.next().expect("a response").events.len(), 1);
}

#[test]
fn a_limit_names_its_flag_and_binds_only_the_member_that_has_it() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 2, &[STEADY]).expect("a cluster");
    let low = ["--max-txn-compared-keys=9", "--max-txn-compared-bytes=9", "--max-txn-range-keys=9"];
    cluster.members[0].add_flags(&[&low[..], &["--max-request-bytes=2000"]].concat());
    cluster.start_all();
    let (strict, lax) = (cluster.client(0), cluster.client(1));
    (0..10).for_each(|nth| _ = strict.set(format!("k{nth}"), [7; 1_000]));
    let keep = |nth| Op::RequestPut(PutRequest { ignore_value: true, ..put(format!("k{nth}"), "") });
    let requests = [txn((0..10).map(keep)), txn((0..5).map(keep)), txn(vec![Op::RequestRange(all()); 9])];
    for (request, flag) in requests.into_iter().zip(low) {
        let refusal = strict.txn(request.clone()).expect_err("a refusal");
        assert!(refusal.message().ends_with(flag.trim_end_matches("=9")), "{refusal}");
        lax.txn(request).expect("a txn");
    }
    assert_eq!(strict.range(all()).expect("a list").kvs, lax.range(all()).expect("a list").kvs);
}

#[test]
fn a_txn_is_not_refused_for_values_that_it_does_not_return() {
    let cluster = start(1, &["--max-txn-ops=3000"]);
    let client = cluster.client(0);
    client.set("k", vec![7; MIB]);
    let lists = vec![Op::RequestRange(RangeRequest { keys_only: true, ..all() }); 2_100];
    for write in [None, Some(Op::RequestPut(put("a", "")))] {
        client.txn(txn(lists.iter().cloned().chain(write))).expect("a short answer");
    }
}
