//! `--replica` on real members. `tests/core` has the rules one by one.

use lockstep::proto::etcdserverpb::{LeaseGrantRequest, MemberAddRequest, MemberListRequest, RangeRequest};

use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::request::{get, watch_of};
use crate::util::wait::eventually;
use crate::util::watch::Watch;
use crate::util::{oracle, process};

/// Adds a learner that runs the first member's program, and does not start it.
pub fn add_learner(cluster: &mut Cluster, flags: &[&str]) -> usize {
    let at = cluster.newcomer(&Vec::from_iter(0..cluster.members.len()), flags);
    let add = MemberAddRequest { peer_ur_ls: vec![cluster.members[at].peer_url()], is_learner: true };
    cluster.members[0].wait_for_version();
    eventually("an addition", || cluster.client(0).member_add(add.clone()));
    at
}

fn start_replica(cluster: &mut Cluster, flags: &[&str]) -> usize {
    let at = add_learner(cluster, &[flags, &["--replica"]].concat());
    cluster.members[at].run_as(&process::lockstepd());
    cluster.members[at].restart();
    at
}

fn is_ready(cluster: &Cluster, at: usize) -> bool {
    http_get(&cluster.members[at].client_url(), "/readyz").is_some_and(|(status, _)| status == 200)
}

fn learners(cluster: &Cluster) -> Vec<String> {
    let listed = eventually("a list", || cluster.client(0).member_list(MemberListRequest { linearizable: true }));
    listed.members.into_iter().filter(|member| member.is_learner).map(|member| member.name).collect()
}

#[test]
fn a_replica_serves_all_clients_and_leaves_the_quota_to_the_voters() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let at = start_replica(&mut cluster, &["--quota-backend-bytes=1"]);
    eventually("it is ready", || is_ready(&cluster, at));
    let (client, url) = (cluster.client(at), cluster.members[at].client_url());
    let mut watch = Watch::open_with(&url, true);
    watch.create(watch_of("a"));
    assert!(watch.response().created);
    let lease = client.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).expect("a lease").id;
    cluster.set_leased(at, "a", "1", lease);
    assert_eq!(watch.response().events.len(), 1);
    assert_eq!(client.keep_alive(&[lease]).expect("a keep-alive")[0].ttl, 600);
    cluster.set(0, "a", "2");
    assert_eq!(cluster.value(at, "a"), Some("2".into()));
    let ctl = Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &url);
    assert_eq!([ctl.ok("lock name echo held").trim(), ctl.ok("alarm list").trim()], ["held", ""]);
    for line in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
        ctl.ok(line);
    }
    ctl.fails("get a", "user name is empty");
    assert_eq!(ctl.ok("get a --print-value-only --user root:secret").trim(), "2");
}

#[test]
fn each_revision_has_its_own_response_at_a_voter_a_replica_and_a_proxy() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let at = start_replica(&mut cluster, &[]);
    let proxy = crate::proxy::Proxy::in_front_of("grpc-proxy", &cluster, &[]);
    let watches = [cluster.members[0].client_url(), cluster.members[at].client_url(), proxy.port.url()].map(|url| {
        let mut watch = Watch::open(&url);
        watch.create(watch_of("a"));
        assert!(watch.response().created);
        watch
    });
    std::thread::scope(|scope| {
        for client in [0; 10].map(|at| cluster.client(at)) {
            scope.spawn(move || (0..10).for_each(|_| _ = client.set("a", "1")));
        }
    });
    for mut watch in watches {
        for revision in 2..102 {
            let response = watch.response();
            assert_eq!((response.header.expect("a header").revision, response.events.len()), (revision, 1));
        }
    }
}

#[test]
fn a_replica_that_is_cut_off_serves_serializable_reads_also_after_a_restart() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let at = start_replica(&mut cluster, &["--early-election=false"]);
    cluster.set(at, "a", "1");
    cluster.members[0].kill();
    eventually("the leader is forgotten", || cluster.status(at).leader == 0);
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.members[at].terminate();
            cluster.members[at].spawn();
        }
        let read = || cluster.client(at).range(RangeRequest { serializable: true, ..get("a") });
        assert_eq!(eventually("a read", read).count, 1);
    }
    assert!(!is_ready(&cluster, at));
    cluster.members[0].restart();
    eventually("it is ready", || is_ready(&cluster, at));
}

#[test]
fn a_replica_gets_no_vote_and_takes_no_place() {
    let flags = ["--auto-rejoin", "--auto-promote-learners"];
    let mut cluster = Cluster::lockstep(1, &flags);
    let at = cluster.newcomer(&[0], &["--auto-rejoin", "--replica"]);
    cluster.members[at].restart();
    let former = cluster.member_id(at);
    cluster.members[at].kill();
    std::fs::remove_dir_all(&cluster.members[at].data_dir).expect("a data directory");
    cluster.members[at].restart();
    assert_ne!(cluster.member_id(at), former);
    let learner = add_learner(&mut cluster, &flags);
    cluster.members[learner].restart();
    eventually("only the learner is promoted", || learners(&cluster) == ["m1"]);
}

#[test]
fn a_replica_bootstraps_no_cluster() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--replica"]).expect("lockstepd is built");
    cluster.members[0].spawn();
    assert!(!cluster.members[0].wait_end().success());
    assert!(cluster.members[0].log().contains("--replica joins a running cluster"));
}

#[test]
fn a_replica_serves_beside_an_etcd_and_says_that_it_takes_a_place() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(oracle::Etcd::V37), 1) else { return };
    let at = start_replica(&mut cluster, &[]);
    cluster.set(at, "a", "1");
    assert_eq!(cluster.value(at, "a"), Some("1".into()));
    cluster.members[at].wait_for_log("take this replica for an ordinary learner");
    let add = MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".into()], is_learner: true };
    assert!(cluster.client(at).member_add(add).expect_err("the etcd's limit").message().contains("too many learner"));
}
