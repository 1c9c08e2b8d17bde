//! Tests of a member that was down for so long that the other members have released log entries that it lacks. Real
//! processes send real snapshots over the peer port.

use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, HashKvResponse, LeaseGrantRequest, LeaseTimeToLiveRequest,
    PutRequest, RangeRequest, StatusRequest, WatchCreateRequest,
};

use crate::util::cluster::{Cluster, Kind};
use crate::util::metrics::Page;
use crate::util::release::{LOG_RELEASES, write_until_released};
use crate::util::skip::soak_only;
use crate::util::watch::Watch;

const PATIENCE: Duration = Duration::from_secs(60);
const LEASE: i64 = 7;

fn start() -> Cluster {
    Cluster::start_with(Kind::Lockstepd, 3, &["--snapshot-count=100", LOG_RELEASES]).expect("lockstepd is built")
}

/// Puts a key through member `i`. Retries during elections.
fn put(cluster: &Cluster, i: usize, key: String, value: String, lease: i64) {
    let deadline = Instant::now() + PATIENCE;
    let request = PutRequest { key: key.clone().into(), value: value.into(), lease, ..Default::default() };
    while let Err(why) = cluster.client(i).put(request.clone()) {
        assert!(Instant::now() < deadline, "{key} is not accepted: {why}");
    }
}

fn until(what: &str, cluster: &Cluster, i: usize, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "waited too long for {what}:\n{}", cluster.members[i].log());
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn hash(cluster: &Cluster, i: usize) -> (u32, i64, i64) {
    let HashKvResponse { header, hash, compact_revision, .. } =
        cluster.client(i).hash_kv(HashKvRequest { revision: 0 }).expect("a hash");
    (hash, compact_revision, header.expect("a header").revision)
}

/// Waits until all three members have the same hash.
fn agree(cluster: &Cluster) {
    until("the same hash everywhere", cluster, 2, || {
        let hashes: Vec<_> = (0..3).map(|i| hash(cluster, i)).collect();
        hashes[0] == hashes[1] && hashes[1] == hashes[2]
    });
}

#[test]
fn a_member_that_was_down_receives_a_snapshot_and_continues() {
    let mut cluster = start();
    let value = |n: usize| format!("{n}{}", "v".repeat(1_000));
    (0..20).for_each(|n| put(&cluster, 0, format!("early{n:03}"), value(n), 0));
    agree(&cluster);
    cluster.members[2].kill();

    // Creates all kinds of state that the snapshot must transfer: overwritten and deleted keys, leases, and a
    // compaction.
    let client = cluster.client(0);
    // The killed member may have been the leader, so this request is repeated.
    let grant = LeaseGrantRequest { ttl: 600, id: LEASE };
    until("a lease", &cluster, 0, || client.lease_grant(grant).is_ok());
    for n in 0..600 {
        put(&cluster, n % 2, format!("late{:03}", n % 300), value(n), if n % 10 == 0 { LEASE } else { 0 });
    }
    let gone = DeleteRangeRequest { key: "early".into(), range_end: "earlz".into(), ..Default::default() };
    let deleted = client.delete_range(gone).expect("a deletion");
    let revision = deleted.header.expect("a header").revision;
    client.compact(CompactionRequest { revision: revision - 100, physical: true }).expect("a compaction");
    write_until_released(&cluster, &[0, 1], || put(&cluster, 0, "last".into(), "1".into(), 0));

    cluster.members[2].restart();
    agree(&cluster);
    let log = cluster.members[2].log();
    assert!(log.contains("applied snapshot of the leader"), "{log}");
    let pages: Vec<Page> = cluster.members.iter().map(|member| Page::of(&member.client_url())).collect();
    let sum = |name: &str| pages.iter().map(|page| page.sum(name)).sum::<f64>();
    for name in [
        "etcd_network_snapshot_send_success",
        "etcd_network_snapshot_send_total_duration_seconds_count",
        "etcd_network_snapshot_receive_success",
        "etcd_disk_backend_snapshot_duration_seconds_count",
    ] {
        assert!(sum(name) >= 1.0, "{name}: {}", sum(name));
    }
    assert!(pages[2].value("etcd_snap_db_save_total_duration_seconds_count") >= 1.0);
    for name in ["etcd_network_snapshot_send_inflights_total", "etcd_server_snapshot_apply_in_progress_total"] {
        assert_eq!(sum(name), 0.0, "{name}");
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
    (0..50).for_each(|n| put(&cluster, 1 + n % 2, format!("after{n:03}"), value(n), 0));
    cluster.members[2].restart();
    cluster.members[0].restart();
    agree(&cluster);
    assert_eq!(cluster.client(2).range(everything).expect("a read").count, 351);
}

/// The request that brings a snapshot is dropped when its sender goes away. The receiver must not wait for it for ever.
#[test]
fn a_snapshot_whose_sender_stops_during_the_conversion_blocks_no_later_one() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1", LOG_RELEASES];
    let mut cluster = Cluster::start_with(Kind::Lockstepd, 3, &flags).expect("lockstepd is built");
    cluster.members[2].kill();
    (0..40).for_each(|n| put(&cluster, 0, format!("large{n}"), "v".repeat(500_000), 0));
    write_until_released(&cluster, &[0, 1], || put(&cluster, 0, "last".into(), "1".into(), 0));

    cluster.members[2].spawn();
    let deadline = Instant::now() + PATIENCE;
    while !cluster.members[2].log().contains("received and saved database snapshot") {
        assert!(Instant::now() < deadline, "no snapshot is sent:\n{}", cluster.members[2].log());
        std::thread::sleep(Duration::from_millis(1));
    }
    let sender = usize::from(!cluster.members[0].log().contains("sending database snapshot"));
    cluster.members[sender].kill();
    put(&cluster, 1 - sender, "after".into(), "1".into(), 0);
    until("the same hash", &cluster, 2, || {
        cluster.client(2).hash_kv(HashKvRequest { revision: 0 }).is_ok()
            && hash(&cluster, 2) == hash(&cluster, 1 - sender)
    });
}

/// A member installs a snapshot while it serves clients. The clients notice only that the member is behind for a
/// while.
#[test]
fn a_paused_member_installs_a_snapshot_while_it_serves() {
    let cluster = start();
    put(&cluster, 0, "a".into(), "1".into(), 0);
    agree(&cluster);
    let third = cluster.client(2);
    let leader = third.status(StatusRequest {}).expect("a status").leader;
    let is =
        |i: usize| cluster.client(i).status(StatusRequest {}).expect("a status").header.expect("a header").member_id;
    // The paused member must be a follower.
    let away = (0..3).find(|i| is(*i) != leader).expect("two of three follow");
    let there = (0..3).find(|i| *i != away).expect("there are three");
    let mut watch = Watch::open(&cluster.members[away].client_url());
    let everything = WatchCreateRequest { key: "n".into(), range_end: "o".into(), ..Default::default() };
    watch.create(everything);
    assert!(watch.next(PATIENCE).expect("an answer").expect("a response").created);
    cluster.members[away].signal(libc::SIGSTOP);
    // More than the 512 appends that a leader sends without an answer. Those may all wait in the socket.
    let count = 700;
    for n in 0..count {
        put(&cluster, there, format!("n{n:03}"), "v".repeat(500), 0);
        if n == 300 {
            std::thread::sleep(Duration::from_secs(4));
        }
    }
    let running: Vec<usize> = (0..3).filter(|i| *i != away).collect();
    write_until_released(&cluster, &running, || put(&cluster, there, "last".into(), "1".into(), 0));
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
    let mut cluster = Cluster::start_with(Kind::Lockstepd, 3, &flags).expect("lockstepd is built");
    let status = |cluster: &Cluster, i: usize| cluster.client(i).status(StatusRequest {}).expect("a status");
    let leader = status(&cluster, 0).leader;
    let leads = |i: &usize| status(&cluster, *i).header.expect("a header").member_id == leader;
    let there = (0..3).find(leads).expect("one of three leads");
    let away = (there + 1) % 3;
    cluster.members[away].kill();
    (0..300).for_each(|n| put(&cluster, there, format!("n{n:03}"), "v".repeat(64 << 10), 0));
    // A member that has not responded for an election timeout counts as unreachable. The log is then released
    // without waiting for this member.
    std::thread::sleep(Duration::from_secs(6));
    (0..50).for_each(|n| put(&cluster, there, format!("n{n:03}"), n.to_string(), 0));
    // Writes some values, and compacts at the newest revision. A snapshot that was taken before can then no longer
    // be sent.
    let compact = |cluster: &Cluster, n: usize| {
        (0..5).for_each(|_| put(cluster, there, format!("n{n:03}"), n.to_string(), 0));
        let revision = status(cluster, there).header.expect("a header").revision;
        cluster.client(there).compact(CompactionRequest { revision, physical: true }).expect("a compaction");
    };
    compact(&cluster, 0);
    std::thread::sleep(Duration::from_millis(500));

    cluster.members[away].spawn();
    let deadline = Instant::now() + PATIENCE;
    while !cluster.members[away].log().contains("receiving snapshot") {
        assert!(Instant::now() < deadline, "no snapshot is sent:\n{}", cluster.members[there].log());
        std::thread::sleep(Duration::from_millis(1));
    }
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
