//! Real members with large values: a transfer that breaks, and a value that is damaged on the disk.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::*;
use lockstep_core::member::boot::{SNAP_DIR, STORE_PATH};
use tonic::Code;

use crate::auth::users::with_alice;
use crate::util::cluster::Cluster;
use crate::util::disks::Disks;
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::noise;
use crate::util::release::{LOG_RELEASES, write_until_released};
use crate::util::search::positions;
use crate::util::wait::eventually;

#[test]
fn the_next_leader_resumes_a_broken_transfer() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1", LOG_RELEASES];
    let mut cluster = Cluster::lockstep(3, &flags);
    cluster.members[2].kill();
    // The first rows fit into the first packet, and the others are more than the buffers between two members hold.
    for (nth, bytes) in [2_000; 3].into_iter().chain([1_000_000; 50]).enumerate() {
        cluster.set(0, format!("key{nth}"), noise(bytes));
    }
    write_until_released(&cluster, &[0, 1], || cluster.set(0, "last", ""));

    let (disks, dir) = (Disks::of(&mut cluster.members[2]), cluster.members[2].data_dir.join(SNAP_DIR));
    let files = || dir.read_dir().expect("the folder").count();
    disks.slow_down(".snap.store", Duration::from_secs(1));
    cluster.members[2].spawn();
    eventually("the transfer has begun", || files() > 1);
    let is_sending =
        |i: usize| Page::of(&cluster.members[i].client_url()).sum("etcd_network_snapshot_send_inflights_total");
    let (sender, other) = if is_sending(0) > 0.0 { (0, 1) } else { (1, 0) };
    cluster.members[sender].kill();
    disks.repair();

    cluster.members[2].wait_ready();
    let hash = |i| eventually("a hash", || cluster.client(i).hash_kv(HashKvRequest::default())).hash;
    eventually("the hashes agree", || hash(2) == hash(other));
    assert!(cluster.members[other].log().contains("resuming database snapshot"), "{}", cluster.members[other].log());
    eventually("only the store is left", || files() == 1);
}

#[test]
fn a_member_starts_with_a_damaged_value_and_finds_it() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let (value, path) = (noise(2_000), cluster.members[0].data_dir.join(STORE_PATH));
    let find = || positions(&std::fs::read(&path).expect("the store"), &value[..64]).first().copied();
    cluster.set(0, "damaged", &value);
    cluster.set(0, "sound", vec![b'v'; 2_000]);
    eventually("the value is in the store", || find().is_some());
    cluster.members[0].terminate();
    let file = std::fs::File::options().write(true).open(&path).expect("the store");
    file.write_all_at(&[!value[0]], find().expect("it stays") as u64).expect("a byte");

    cluster.members[0].restart();
    let get = |key: &'static str| cluster.client(0).range(RangeRequest { key: key.into(), ..Default::default() });
    assert_eq!(get("damaged").expect_err("it is not served").code(), Code::DataLoss);
    assert_eq!(get("sound").expect("its neighbour is").kvs[0].value, vec![b'v'; 2_000]);
    let member = &cluster.members[0];
    eventually("the store is verified", || member.log().contains("finished verifying the store"));
    assert!(member.log().contains(r#"\"damaged\""#), "{}", member.log());
    assert_eq!(Page::of(&member.client_url()).value("lockstep_store_damaged_rows"), 1.0);
}

/// Puts these keys, and damages their values at member `i`.
fn damage(cluster: &Cluster, i: usize, keys: &[&str], value_bytes: usize) {
    let path = cluster.members[i].data_dir.join(STORE_PATH);
    let find = |value: &[u8]| positions(&std::fs::read(&path).expect("the store"), &value[..64]).first().copied();
    // When the last value is in the file, the commits before it have ended, and their rows are no longer in memory.
    let values = Vec::from_iter(keys.iter().chain(&["last"]).map(|key| {
        let value = noise(value_bytes);
        cluster.set(0, key, &value);
        eventually("the value is in the store", || find(&value).is_some());
        value
    }));
    let file = std::fs::File::options().write(true).open(&path).expect("the store");
    for value in &values[..keys.len()] {
        file.write_all_at(&[!value[0]], find(value).expect("it stays") as u64).expect("a byte");
    }
}

#[test]
fn a_damaged_member_says_so_and_does_not_lead_until_the_row_is_compacted() {
    let cluster = Cluster::lockstep(3, &["--auto-repair=false"]);
    cluster.members.iter().for_each(|member| member.wait_for_version());
    let status = |i: usize| cluster.client(i).status(StatusRequest {}).expect("a status");
    let id = |i| status(i).header.expect("a header").member_id;
    let leader = || (0..3).find(|i| status(*i).leader == id(*i));
    let damaged = cluster.leader();
    let page = |path| http_get(&cluster.members[damaged].client_url(), path).expect("a page");
    // The probes read this key.
    damage(&cluster, damaged, &["health"], 2_000);
    cluster.client(damaged).hash_kv(HashKvRequest::default()).expect_err("it meets the damage");
    eventually("another member leads", || leader().is_some_and(|i| i != damaged));

    for path in ["/health", "/readyz", "/readyz/store_intact"] {
        assert!(matches!(page(path), (503, text) if text.contains("store is damaged")), "{path}");
    }
    for path in ["/livez", "/health?serializable=true", "/readyz?exclude=store_intact"] {
        eventually(path, || page(path).0 == 200);
    }
    assert!(page("/status").1.contains("The store is damaged"));
    assert_eq!(status(damaged).errors, ["lockstep: a part of this member's store is damaged"]);
    let move_back = || cluster.client(leader().unwrap_or(0)).move_leader(MoveLeaderRequest { target_id: id(damaged) });
    eventually("the log names the key", || cluster.members[damaged].log().contains(r#": \"health\""#));
    eventually("a transfer is refused", || {
        // A new leader learns of the damage with its first heartbeats.
        std::thread::sleep(Duration::from_millis(500));
        move_back().is_err_and(|why| why.message().contains("bad leader transferee"))
    });

    // The damaged member sends its clients elsewhere.
    let sound = (damaged + 1) % 3;
    cluster.set(sound, "health", "");
    let revision = status(sound).header.expect("a header").revision;
    cluster.client(sound).compact(CompactionRequest { revision, physical: true }).expect("a compaction");
    eventually("it is sound", || page("/health").0 == 200 && status(damaged).errors.is_empty());
    eventually("it may lead", || move_back().is_ok());
}

/// A value of this size is read only when its chunk is due.
#[test]
fn damage_in_the_middle_of_an_answer_ends_it_with_an_error() {
    let cluster = Cluster::lockstep(1, &[]);
    for key in ["a", "b", "z"] {
        cluster.set(0, key, noise(300_000));
    }
    damage(&cluster, 0, &["c"], 20_000);
    let client = cluster.client(0);
    let up_to = |end: &'static str| RangeRequest { key: "a".into(), range_end: end.into(), ..Default::default() };
    assert_eq!(client.range(up_to("c")).expect("the sound rows").kvs.len(), 2);
    assert!(client.range(up_to("zz")).is_err());
    // Once the damage is known, an answer fails before it has begun.
    let success = vec![RequestOp { request: Some(Request::RequestRange(up_to("zz"))) }];
    for why in [
        client.range(up_to("zz")).err(),
        client.range_stream(up_to("zz")).err(),
        client.txn(TxnRequest { success, ..Default::default() }).err(),
    ] {
        assert_eq!(why.as_ref().map(tonic::Status::code), Some(Code::DataLoss), "{why:?}");
    }
}

#[test]
fn only_root_is_told_which_keys_are_damaged() {
    let cluster = Cluster::lockstep(1, &[]);
    damage(&cluster, 0, &["a", "hidden"], 2_000);
    let (root, alice) = with_alice(&cluster);
    let get = RangeRequest { key: "a".into(), ..Default::default() };
    let put = PutRequest { key: "a".into(), ..Default::default() };
    let read = vec![RequestOp { request: Some(Request::RequestRange(get.clone())) }];
    let compare = vec![Compare { key: "a".into(), target: compare::CompareTarget::Value.into(), ..Default::default() }];
    for (client, is_root) in [(&root, true), (&alice, false)] {
        let mut watch = client.watch(WatchCreateRequest { key: "a".into(), start_revision: 1, ..Default::default() });
        watch.next().expect("it is created");
        let reason = watch.next().expect("it is canceled").cancel_reason;
        assert_eq!((reason.contains("damaged"), reason.contains("hidden")), (true, is_root), "{reason}");
        let why = client.range(get.clone()).expect_err("it is damaged");
        assert_eq!((why.code(), why.message().contains("hidden")), (Code::DataLoss, is_root), "{why}");
    }
    for why in [
        alice.call_raw("/etcdserverpb.KV/RangeStream", &prost::Message::encode_to_vec(&get), 1).err(),
        alice.txn(TxnRequest { success: read, ..Default::default() }).err(),
        alice.txn(TxnRequest { compare, ..Default::default() }).err(),
        alice.put(PutRequest { ignore_value: true, ..put.clone() }).err(),
        alice.put(PutRequest { prev_kv: true, ..put }).err(),
    ] {
        assert_eq!(why.as_ref().map(tonic::Status::code), Some(Code::DataLoss), "{why:?}");
        assert!(!format!("{why:?}").contains("hidden"), "{why:?}");
    }
}
