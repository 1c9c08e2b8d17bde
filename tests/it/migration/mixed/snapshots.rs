//! Snapshots between Lockstep members and etcds. An etcd that joins, or that was away for longer than the leader's log
//! reaches back, receives a snapshot from a leading `lockstepd`. It must work, also after a restart, and must be able
//! to lead and to send a snapshot itself.

use lockstep::proto::etcdserverpb::*;

use super::check_agreement;
use super::start::{clients, lead};
use crate::util::cluster::{Cluster, Kind};
use crate::util::http::http_get;
use crate::util::oracle::Etcd;
use crate::util::parallel::at_once;
use crate::util::release::{LOG_RELEASES, write_until_released};
use crate::util::soak;
use crate::util::wait::eventually;
use crate::v2::client::ask;

/// A release of etcd with its flags beside those that every member gets: the v2 API, which only 3.5 has.
type Release = (Etcd, &'static [&'static str]);
const FIXED_RELEASES: [Release; 2] = [(Etcd::V37, &[]), (Etcd::V35Newest, &["--enable-v2=true"])];
const MORE_RELEASES: [Release; 2] = [(Etcd::V36, &[]), (Etcd::V35, &["--enable-v2=true"])];
const TIMES: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=1000"];
/// Makes a `lockstepd` release log entries early.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=1"];
const V2_KEY: &str = "/v2/keys/a/b";

/// Adds a member to the cluster and starts it. The members `of` already run.
fn join(cluster: &mut Cluster, kind: Kind, of: &[usize], flags: &[&str]) -> usize {
    let i = cluster.newcomer(of, &[&TIMES[..], flags].concat());
    let data_dir = cluster.members[i].data_dir.clone();
    cluster.members[i].switch_to(kind, &data_dir);
    let peer_ur_ls = vec![cluster.members[i].peer_url()];
    let add = MemberAddRequest { peer_ur_ls, is_learner: false };
    eventually("add", || cluster.client(of[0]).member_add(add.clone()));
    cluster.members[i].spawn();
    cluster.members[i].wait_ready();
    i
}

/// Whether the member has received a snapshot from a leader.
fn has_received(cluster: &Cluster, i: usize) -> bool {
    cluster.members[i].log().contains("applied snapshot")
}

/// The members as a member lists them.
fn members(cluster: &Cluster, i: usize) -> Vec<Member> {
    let list = || cluster.client(i).member_list(MemberListRequest { linearizable: false });
    let mut members = eventually("members", list).members;
    members.sort_by_key(|member| member.id);
    members
}

/// All members have the same data and the same list of members, and nothing has panicked.
fn agree(cluster: &Cluster, all: &[usize], what: &str) {
    cluster.set(all[0], what, "v");
    for i in all {
        let log = cluster.members[*i].log();
        assert!(!log.contains("panic"), "{what}: member {i}:\n{log}");
        let listed = || members(cluster, *i);
        eventually(what, || listed() == members(cluster, all[0]) && listed().iter().all(|m| !m.name.is_empty()));
    }
    check_agreement(cluster, what);
}

/// Waits until the member has this value for the key of the v2 API.
fn has_v2_value(cluster: &Cluster, i: usize, value: &str) {
    let expected = format!("\"value\":\"{value}\"");
    let ask = || ask(&cluster.members[i].client_url(), "GET", V2_KEY, "").body;
    eventually(&expected, || ask().contains(&expected));
}

#[test]
fn an_etcd_works_with_the_snapshot_of_a_lockstep_member() {
    at_once(soak::cases(FIXED_RELEASES, MORE_RELEASES), |(release, flags)| {
        let Some(mut cluster) = Cluster::start_with(Kind::Etcd(release), 1, &[&TIMES[..], flags].concat()) else {
            return;
        };
        let has_v2 = !flags.is_empty();
        (0..20).for_each(|n| cluster.set(0, format!("k{n}"), "v"));
        let lockstepd = [&SHORT_LOG[..], &[LOG_RELEASES], if has_v2 { &["--enable-v2"] } else { &[] }].concat();
        let first = join(&mut cluster, Kind::Lockstepd, &[0], &lockstepd);
        lead(&clients(&cluster), first);
        if has_v2 {
            let answer = ask(&cluster.members[0].client_url(), "PUT", V2_KEY, "value=old");
            assert_eq!(answer.status, 201, "{release:?}: {answer:?}");
        }
        (0..50).for_each(|n| cluster.set(first, format!("k{n}"), "v"));

        // An etcd joins.
        write_until_released(&cluster, &[first], || cluster.set(first, "the last", "v"));
        let new = join(&mut cluster, Kind::Etcd(release), &[0, first], flags);
        assert!(has_received(&cluster, new), "{release:?}:\n{}", cluster.members[new].log());
        agree(&cluster, &[0, first, new], &format!("{release:?}: joined"));
        cluster.members[new].restart();
        agree(&cluster, &[0, first, new], &format!("{release:?}: restarted"));

        // Another one was away.
        cluster.members[0].kill();
        lead(&clients(&cluster), first);
        if has_v2 {
            let answer = ask(&cluster.members[new].client_url(), "PUT", V2_KEY, "value=new");
            assert_eq!(answer.status, 200, "{release:?}: {answer:?}");
        }
        (0..100).for_each(|n| cluster.set(first, format!("k{n}"), "v"));
        write_until_released(&cluster, &[first], || cluster.set(first, "the last", "v"));
        cluster.members[0].restart();
        eventually("a snapshot", || has_received(&cluster, 0));
        agree(&cluster, &[0, first, new], &format!("{release:?}: back"));
        cluster.members[0].restart();
        agree(&cluster, &[0, first, new], &format!("{release:?}: back, and restarted"));

        // It takes over, and its log begins with the snapshot. So it sends snapshots, too.
        lead(&clients(&cluster), 0);
        let after = join(&mut cluster, Kind::Etcd(release), &[0, first, new], flags);
        let last = join(&mut cluster, Kind::Lockstepd, &[0, first, new, after], &lockstepd);
        let all = [0, first, new, after, last];
        agree(&cluster, &all, &format!("{release:?}: led by the etcd"));
        for i in [after, last] {
            assert!(has_received(&cluster, i), "{release:?}:\n{}", cluster.members[i].log());
        }
        all.into_iter().filter(|_| has_v2).for_each(|i| has_v2_value(&cluster, i, "new"));
        let version = http_get(&cluster.members[last].client_url(), "/version").expect("an answer").1;
        assert!(version.contains(&format!("\"etcdcluster\":\"{}", release_of(release))), "{release:?}: {version}");
    });
}

fn release_of(release: Etcd) -> &'static str {
    match release {
        Etcd::V34 => "3.4.0",
        Etcd::V35 | Etcd::V35Newest => "3.5.0",
        Etcd::V36 => "3.6.0",
        Etcd::V37 => "3.7.0",
    }
}
