//! Tests of the helpers that start real servers: ports, kills, restarts on the same data.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::MemberListRequest;

use crate::util::cluster::{Cluster, Kind};
use crate::util::leadership::across_elections;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::request::{get_all, put};
use crate::util::wait::eventually;

#[test]
fn a_cluster_survives_kill_pause_and_restart_of_its_members() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V35), 3) else { return };
    assert_eq!(cluster.endpoints().split(',').count(), 3);
    let client = cluster.client(0);
    assert_eq!(client.member_list(MemberListRequest::default()).expect("members").members.len(), 3);
    let url = cluster.members[0].client_url();
    let write = |key: &str| across_elections(&url, || client.put(put(key, "v")));
    write("before");

    // A killed follower misses a write, and has it after its restart.
    let leader = cluster.leader_id(0);
    let follower = (1..3).find(|i| cluster.member_id(*i) != leader).expect("two of three are followers");
    let (old_pid, urls) = (cluster.members[follower].pid(), cluster.endpoints());
    cluster.members[follower].kill();
    let first_log = cluster.members[follower].log();
    assert_eq!(cluster.members[follower].pid(), None);
    write("meanwhile");
    cluster.members[follower].restart();
    assert_ne!(cluster.members[follower].pid(), old_pid);
    assert_eq!(cluster.endpoints(), urls);
    let found = across_elections(&cluster.members[follower].client_url(), || cluster.client(follower).range(get_all()));
    assert_eq!(found.count, 2);

    // The follower is paused, resumed and terminated. Its log file has the output of both of its starts.
    cluster.members[follower].signal(libc::SIGSTOP);
    write("paused");
    cluster.members[follower].signal(libc::SIGCONT);
    let status = cluster.members[follower].terminate();
    assert_eq!(cluster.members[follower].pid(), None, "ended with {status}");
    let log = cluster.members[follower].log();
    assert!(first_log.len() > 1000 && log.starts_with(&first_log), "the log of the first start is still there");
    assert!(log.len() > first_log.len() + 1000, "and that of the second follows it");
    assert!(cluster.members[follower].data_dir.join("member").is_dir());
}

/// All three members are killed. One of them has lost its data directory. It starts first, when it can ask no peer
/// whether the cluster knows it. If it rejoined as a new member, it could form a quorum with a member that had
/// missed a write, and this write would be lost.
#[test]
fn a_wiped_member_does_not_rejoin() {
    let mut cluster = Cluster::lockstep(3, &[]);
    // Puts fail while there is no leader, so they are retried.
    let client = cluster.client(1);
    let write = |key: &str| eventually(key, || client.put(put(key, "v")));
    write("seen by all");
    cluster.members[0].kill();
    write("missed by the first");
    cluster.members[1].kill();
    cluster.members[2].kill();
    std::fs::remove_dir_all(&cluster.members[2].data_dir).expect("the directory goes");

    cluster.members[2].spawn();
    cluster.members[0].spawn();
    eventually("the wiped member is refused", || cluster.members[2].log().contains("has already been bootstrapped"));
    cluster.members[1].spawn();
    cluster.members[0].wait_ready();
    let found = across_elections(&cluster.members[0].client_url(), || cluster.client(0).range(get_all()));
    assert_eq!(found.count, 2);
}

#[test]
fn reserved_ports_are_exclusive() {
    let start = Instant::now();
    let ports: Vec<Port> = (0..40).map(|_| Port::reserve()).collect();
    let numbers: BTreeSet<u16> = ports.iter().map(Port::number).collect();
    assert_eq!(numbers.len(), ports.len());
    assert!(start.elapsed() < Duration::from_secs(5));
}
