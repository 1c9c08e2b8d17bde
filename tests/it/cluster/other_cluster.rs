//! A member of another cluster answers at the peer URL of a member. What it says is not taken for this member's answer.

use lockstep_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, MemberListRequest, MemberUpdateRequest,
    PutRequest,
};

use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::{command, lockstepd, start};
use crate::util::wait::eventually;

/// Writes the same number of revisions, with other values, and compacts them.
fn fill(cluster: &Cluster, value: &'static str) {
    let put = PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
    let client = cluster.client(0);
    (0..3).for_each(|_| drop(client.put(put.clone()).expect("a put")));
    client.compact(CompactionRequest { revision: 3, physical: true }).expect("a compaction");
}

/// Changes the peer URLs that the cluster knows of its member `i`.
fn set_urls(cluster: &Cluster, i: usize, urls: Vec<String>) {
    let client = cluster.client(0);
    let members = client.member_list(MemberListRequest { linearizable: true }).expect("the members").members;
    let id = members.iter().find(|member| member.name == format!("m{i}")).expect("a member").id;
    eventually("the URLs are updated", || client.member_update(MemberUpdateRequest { id, peer_ur_ls: urls.clone() }));
}

/// Each URL of the member leads to another cluster. The etcds answer whatever cluster a question names.
#[test]
fn its_hash_and_its_version_do_not_count() {
    let flags = [
        "--corrupt-check-time=100ms",
        "--feature-gates=CompactHashCheck=true",
        "--compact-hash-check-time=100ms",
        STEADY,
    ];
    let kinds = [Kind::Lockstepd, Kind::Etcd(Etcd::V35), Kind::Etcd(Etcd::V34)];
    let others: Vec<Cluster> = kinds.into_iter().filter_map(|kind| Cluster::start(kind, 1)).collect();
    others.iter().for_each(|other| fill(other, "theirs"));
    let mut cluster = Cluster::lockstep(3, &flags);
    cluster.members[2].terminate();
    eventually("a quorum", || cluster.client(0).alarm(AlarmRequest::default()));
    set_urls(&cluster, 2, others.iter().map(|other| other.members[0].peer_url()).collect());
    fill(&cluster, "ours");
    let count = |text: &str| cluster.members[..2].iter().map(|m| m.log().matches(text).count()).sum::<usize>();
    for end in ["finished peer corruption check", "finished compaction hash check"] {
        let before = count(end);
        eventually(end, || count(end) >= before + 3);
    }
    let is_told = |line: &str| line.contains("failed to get the version") && line.contains("cluster ID mismatch");
    eventually("a question for the version", || cluster.members.iter().any(|m| m.log().lines().any(is_told)));
    assert_eq!(cluster.client(0).alarm(AlarmRequest::default()).expect("the alarms").alarms, []);
    cluster.members[1].add_flags(&["--initial-corrupt-check"]);
    cluster.members[1].restart();
}

/// The other leader does not know the lease. A client that is told so gives up its session.
#[test]
fn it_is_not_asked_about_leases() {
    let other = Cluster::lockstep(1, &[]);
    let cluster = Cluster::lockstep(2, &[STEADY]);
    let leader = cluster.leader();
    // Members sort these URLs, and then ask the other cluster first.
    let own = cluster.members[leader].peer_url().replace("127.0.0.1", "localhost");
    set_urls(&cluster, leader, vec![other.members[0].peer_url(), own]);
    eventually("a lease", || cluster.client(0).lease_grant(LeaseGrantRequest { id: 7, ttl: 200 }));
    for client in [cluster.client(0), cluster.client(1)] {
        assert_eq!(client.keep_alive(&[7]).expect("a renewal")[0].ttl, 200);
        let left = client.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: false }).expect("a time");
        assert_eq!(left.granted_ttl, 200);
    }
}

/// With the same token and URL, the other member even has the same ID.
#[test]
fn the_v2_proxy_and_the_check_of_an_import_notice_it() {
    let mut cluster = Cluster::lockstep(3, &["--enable-v2"]);
    // The proxy asks the URLs in this order.
    cluster.members.sort_by_key(|member| member.peer_url());
    let initial: Vec<String> = cluster.members.iter().map(|m| format!("{}={}", m.name, m.peer_url())).collect();
    let port = Port::reserve();
    let flags = [format!("--listen-client-urls={}", port.url()), format!("--initial-cluster={}", initial.join(","))];
    let flags = ["--proxy=on", "--proxy-refresh-interval=1", &flags[0], &flags[1]];
    let _proxy = start(command(&lockstepd(), cluster.dir(), &flags, &[]));
    let members = || http_get(&port.url(), "/v2/members").map_or(0, |(_, text)| text.matches("peerURLs").count());
    eventually("the proxy answers", || members() == 3);

    let data_dir = cluster.dir().join("other.etcd");
    let other = &mut cluster.members[0];
    other.terminate();
    other.switch_to(Kind::Lockstepd, &data_dir);
    other.args_mut().extend([format!("--initial-cluster={}", initial[0]), "--election-timeout=500".to_owned()]);
    // Otherwise it would listen first, and refuse to start beside its callers.
    other.add_flags(&["--unsafe-no-fsync"]);
    other.restart();
    let ctl = Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &cluster.members[1].client_url());
    let said = ctl.run("import --check").stdout;
    assert!(said.contains("another cluster"), "{said}");
    // The proxy updates its list every second. Without the other member, it needs one of its own cluster.
    std::thread::sleep(std::time::Duration::from_millis(2500));
    cluster.members[0].kill();
    eventually("the proxy answers again", || members() == 3);
}
