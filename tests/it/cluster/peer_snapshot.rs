//! Tests of a member that was down for so long that the other members have released log entries that it lacks. Real
//! processes send real snapshots over the peer port.

use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, HashKvResponse, LeaseGrantRequest, LeaseTimeToLiveRequest,
    RangeRequest, StatusRequest, WatchCreateRequest,
};

use crate::util::cluster::{Cluster, STEADY};
use crate::util::leadership::Leadership;
use crate::util::metrics::Page;
use crate::util::release::{LOG_RELEASES, write_until_released};
use crate::util::skip::soak_only;
use crate::util::wait::{PATIENCE, eventually};
use crate::util::watch::Watch;

const LEASE: i64 = 7;
/// The tests with these flags make hundreds of writes, and only kill processes, which loses no unsynced data.
const FLAGS: [&str; 3] = ["--snapshot-count=100", "--unsafe-no-fsync", LOG_RELEASES];

fn hash(cluster: &Cluster, i: usize) -> (u32, i64, i64) {
    let HashKvResponse { header, hash, compact_revision, .. } =
        cluster.client(i).hash_kv(HashKvRequest { revision: 0 }).expect("a hash");
    (hash, compact_revision, header.expect("a header").revision)
}

/// Waits until all three members have the same hash.
fn agree(cluster: &Cluster) {
    eventually("the same hash everywhere", || {
        let hashes: Vec<_> = (0..3).map(|i| hash(cluster, i)).collect();
        hashes[0] == hashes[1] && hashes[1] == hashes[2]
    });
}

#[test]
fn a_member_that_was_down_receives_a_snapshot_and_continues() {
    let mut cluster = Cluster::lockstep(3, &FLAGS);
    let value = |n: usize| format!("{n}{}", "v".repeat(1_000));
    (0..20).for_each(|n| cluster.set(0, format!("early{n:03}"), value(n)));
    agree(&cluster);
    cluster.members[2].kill();

    // Creates all kinds of state that the snapshot must transfer: overwritten and deleted keys, leases, and a
    // compaction.
    let client = cluster.client(0);
    // The killed member may have been the leader, so this request is repeated.
    let grant = LeaseGrantRequest { ttl: 600, id: LEASE };
    eventually("a lease", || client.lease_grant(grant).is_ok());
    for n in 0..600 {
        cluster.set_leased(n % 2, format!("late{:03}", n % 300), value(n), if n % 10 == 0 { LEASE } else { 0 });
    }
    let gone = DeleteRangeRequest { key: "early".into(), range_end: "earlz".into(), ..Default::default() };
    let deleted = eventually("a deletion", || {
        let before = Leadership::at(&cluster.members[0].client_url());
        before.check(client.delete_range(gone.clone()))
    });
    let revision = deleted.header.expect("a header").revision;
    client.compact(CompactionRequest { revision: revision - 100, physical: true }).expect("a compaction");
    write_until_released(&cluster, &[0, 1], || cluster.set(0, "last", "1"));

    cluster.members[2].restart();
    agree(&cluster);
    let log = cluster.members[2].log();
    assert!(log.contains("applied snapshot of the leader"), "{log}");
    let page = |i: usize| Page::of(&cluster.members[i].client_url());
    let sum = |name: &str| (0..3).map(|i| page(i).sum(name)).sum::<f64>();
    for name in [
        "etcd_network_snapshot_send_success",
        "etcd_network_snapshot_send_total_duration_seconds_count",
        "etcd_network_snapshot_receive_success",
        "etcd_disk_backend_snapshot_duration_seconds_count",
    ] {
        eventually(name, || sum(name) >= 1.0);
    }
    assert!(page(2).value("etcd_snap_db_save_total_duration_seconds_count") >= 1.0);
    for name in ["etcd_network_snapshot_send_inflights_total", "etcd_server_snapshot_apply_in_progress_total"] {
        eventually(name, || sum(name) == 0.0);
    }
    let third = cluster.client(2);
    let everything = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        serializable: true,
        count_only: true,
        ..Default::default()
    };
    assert_eq!(third.range(everything.clone()).expect("a read").count, 301);
    let lease = third.lease_time_to_live(LeaseTimeToLiveRequest { id: LEASE, keys: true }).expect("a lease");
    assert_eq!((lease.granted_ttl, lease.keys.len()), (600, 30));

    // The member takes part in consensus: with one of the others it forms a quorum, and it may lead.
    cluster.members[0].kill();
    (0..50).for_each(|n| cluster.set(1 + n % 2, format!("after{n:03}"), value(n)));
    cluster.members[2].restart();
    cluster.members[0].restart();
    agree(&cluster);
    assert_eq!(cluster.client(2).range(everything).expect("a read").count, 351);
}

/// The request that brings a snapshot is dropped when its sender goes away. The receiver must not wait for it for ever.
#[test]
fn a_snapshot_whose_sender_stops_during_the_conversion_blocks_no_later_one() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1", LOG_RELEASES];
    let mut cluster = Cluster::lockstep(3, &flags);
    cluster.members[2].kill();
    (0..40).for_each(|n| cluster.set(0, format!("large{n}"), "v".repeat(500_000)));
    write_until_released(&cluster, &[0, 1], || cluster.set(0, "last", "1"));

    cluster.members[2].spawn();
    cluster.members[2].catch_log("received and saved database snapshot");
    let sender = usize::from(!cluster.members[0].log().contains("sending database snapshot"));
    cluster.members[sender].kill();
    cluster.set(1 - sender, "after", "1");
    eventually("the same hash", || {
        cluster.client(2).hash_kv(HashKvRequest { revision: 0 }).is_ok()
            && hash(&cluster, 2) == hash(&cluster, 1 - sender)
    });
}

/// A member installs a snapshot while it serves clients. The clients notice only that the member is behind for a
/// while.
#[test]
fn a_paused_member_installs_a_snapshot_while_it_serves() {
    let cluster = Cluster::lockstep(3, &[&FLAGS[..], &[STEADY]].concat());
    cluster.set(0, "a", "1");
    agree(&cluster);
    let there = cluster.leader();
    let away = (there + 1) % 3;
    let mut watch = Watch::open(&cluster.members[away].client_url());
    let everything = WatchCreateRequest { key: "n".into(), range_end: "o".into(), ..Default::default() };
    watch.create(everything);
    assert!(watch.next(PATIENCE).expect("an answer").expect("a response").created);
    cluster.members[away].signal(libc::SIGSTOP);
    // More than the 512 appends that a leader sends without an answer. Those may all wait in the socket.
    let count = 700;
    for n in 0..count {
        cluster.set(there, format!("n{n:03}"), "v".repeat(500));
    }
    let running: Vec<usize> = (0..3).filter(|i| *i != away).collect();
    write_until_released(&cluster, &running, || cluster.set(there, "last", "1"));
    cluster.members[away].signal(libc::SIGCONT);
    let mut events = Vec::new();
    while events.len() < count {
        let response = watch.next(PATIENCE).expect("more events").expect("a response");
        let keys = response.events.into_iter().map(|event| event.kv.expect("a key").key);
        events.extend(keys.map(|key| String::from_utf8_lossy(&key).into_owned()));
    }
    let log = cluster.members[away].log();
    assert!(log.contains("applied snapshot of the leader"), "{log}");
    let expected: Vec<String> = (0..count).map(|n| format!("n{n:03}")).collect();
    assert_eq!(events, expected);
    agree(&cluster);
}

/// A member is killed while it receives a snapshot, so the transfer fails. Compactions then remove rows that this
/// snapshot needs. So the leader must take a new snapshot, and the member must still be ready soon after its
/// restart.
#[test]
fn a_member_killed_while_its_snapshot_arrives_is_ready_soon_after_its_restart() {
    let Some(()) = soak_only() else { return };
    let flags = ["--snapshot-count=100", "--snapshot-catchup-entries=0", "--election-timeout=5000"];
    let mut cluster = Cluster::lockstep(3, &flags);
    let status = |cluster: &Cluster, i: usize| cluster.client(i).status(StatusRequest {}).expect("a status");
    let leader = status(&cluster, 0).leader;
    let leads = |i: &usize| status(&cluster, *i).header.expect("a header").member_id == leader;
    let there = (0..3).find(leads).expect("one of three leads");
    let away = (there + 1) % 3;
    cluster.members[away].kill();
    (0..300).for_each(|n| cluster.set(there, format!("n{n:03}"), "v".repeat(64 << 10)));
    // A member that has not responded for an election timeout counts as unreachable. The log is then released
    // without waiting for this member.
    std::thread::sleep(Duration::from_secs(6));
    (0..50).for_each(|n| cluster.set(there, format!("n{n:03}"), n.to_string()));
    // Writes some values, and compacts at the newest revision. A snapshot that was taken before can then no longer
    // be sent.
    let compact = |cluster: &Cluster, n: usize| {
        (0..5).for_each(|_| cluster.set(there, format!("n{n:03}"), n.to_string()));
        let revision = status(cluster, there).header.expect("a header").revision;
        cluster.client(there).compact(CompactionRequest { revision, physical: true }).expect("a compaction");
    };
    compact(&cluster, 0);
    std::thread::sleep(Duration::from_millis(500));

    cluster.members[away].spawn();
    cluster.members[away].catch_log("receiving snapshot");
    cluster.members[away].kill();
    let killed = Instant::now();
    (1..3).for_each(|n| compact(&cluster, n));
    std::thread::sleep(Duration::from_millis(400).saturating_sub(killed.elapsed()));
    let log = cluster.members[away].log();
    assert!(!log.contains("applied snapshot of the leader"), "it was killed too late:\n{log}");

    let started = Instant::now();
    cluster.members[away].restart();
    let took = started.elapsed();
    let log = cluster.members[there].log();
    let tries = log.matches("sending database snapshot").count();
    // The limit is generous, for an unoptimized build on a busy machine. Normally, the restart takes some tenths of
    // a second.
    assert!(took < Duration::from_secs(10) && tries < 10, "{tries} tries in {took:?}:\n{log}");
    agree(&cluster);
}
