//! Tests of mixed clusters of Lockstep and real etcds. From etcd 3.5 on, a Lockstep member has the same state as the
//! etcds, or stops before its state would differ. With earlier releases it refuses to work, because it would harm
//! the etcds.

mod check;
mod corruption;
mod data_check;
mod entries;
mod ladder;
mod leases;
mod random;
mod single;
mod snapshots;
pub(crate) mod start;
mod users;
mod versions;

use std::path::Path;
use std::process::Command;

use lockstep::proto::etcdserverpb::*;

use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::process::lockstepctl;
use crate::util::wait::eventually;

/// Adds a `lockstepd` to a cluster of etcds, without starting it.
fn newcomer(cluster: &mut Cluster, of: &[usize], is_learner: bool) -> usize {
    let i = cluster.newcomer(of, &["--heartbeat-interval=100", "--election-timeout=1000"]);
    let data_dir = cluster.members[i].data_dir.clone();
    cluster.members[i].switch_to(Kind::Lockstepd, &data_dir);
    let peer_ur_ls = vec![cluster.members[i].peer_url()];
    eventually("add", || cluster.client(0).member_add(MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner }));
    i
}

/// Starts the member and expects it to exit with this error.
fn refuses(cluster: &mut Cluster, i: usize, says: &str) {
    cluster.members[i].spawn();
    assert!(!cluster.members[i].wait_end().success());
    let log = cluster.members[i].log();
    // Other threads may still log something after the error.
    assert!(log.contains(says), "no {says:?} in\n{log}");
}

/// Checks that these etcds accept writes, before and after a restart.
fn are_unharmed(cluster: &mut Cluster, etcds: &[usize]) {
    for i in etcds {
        cluster.set(*i, "after", "v");
        assert!(!cluster.members[*i].log().contains("panic"), "{}", cluster.members[*i].log());
        cluster.members[*i].restart();
        cluster.set(*i, "after a restart", "v");
    }
}

#[test]
fn a_cluster_with_an_etcd_below_3_5_is_not_joined() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V34), 1) else { return };
    cluster.set(0, "before", "v");
    let i = newcomer(&mut cluster, &[0], true);
    for _ in 0..2 {
        refuses(&mut cluster, i, "runs etcd 3.4.23");
    }
    are_unharmed(&mut cluster, &[0]);
}

/// Returns the warnings.
fn import(from: &Path, to: &Path) -> String {
    convert(&["import", "--from-etcd"], from, "--data-dir", to)
}

fn export(from: &Path, to: &Path) {
    convert(&["export", "--data-dir"], from, "--to-etcd", to);
}

fn convert(command: &[&str], from: &Path, flag: &str, to: &Path) -> String {
    let mut program = Command::new(lockstepctl());
    let done = program.args(command).arg(from).arg(flag).arg(to).output().expect("the program runs");
    let said = String::from_utf8_lossy(&done.stderr).into_owned();
    assert!(done.status.success(), "{command:?}: {said}");
    said
}

#[test]
fn an_imported_member_does_not_start_while_etcds_below_3_5_run() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V34), 3) else { return };
    cluster.set(0, "before", "v");
    cluster.members[2].terminate();
    let (old, made) = (cluster.members[2].data_dir.clone(), cluster.dir().join("made"));
    import(&old, &made);
    cluster.members[2].switch_to(Kind::Lockstepd, &made);
    // The second start is refused too.
    for _ in 0..2 {
        refuses(&mut cluster, 2, "runs etcd 3.4.23");
    }
    // The Lockstep member has sent nothing to the other members, so the etcd can continue where it stopped.
    cluster.members[2].switch_to(Kind::Etcd(Etcd::V34), &old);
    cluster.members[2].spawn();
    cluster.members[2].wait_ready();
    are_unharmed(&mut cluster, &[0, 1, 2]);
}

#[test]
fn an_etcd_below_3_5_that_starts_later_is_refused_unharmed() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V34), 3) else { return };
    cluster.set(0, "before", "v");
    let old: Vec<_> = cluster.members.iter().map(|member| member.data_dir.clone()).collect();
    cluster.members.iter_mut().for_each(|member| assert!(!member.terminate().success()));
    for (i, old) in old[..2].iter().enumerate() {
        let made = old.with_extension("made");
        import(old, &made);
        cluster.members[i].switch_to(Kind::Lockstepd, &made);
        cluster.members[i].spawn();
    }
    (0..2).for_each(|i| cluster.members[i].wait_ready());
    cluster.members[2].spawn();
    cluster.members[0].wait_for_log("\"error\":\"incompatible version\"");
    cluster.set(0, "meanwhile", "v");
    let etcd = cluster.members[2].log();
    assert!(cluster.members[2].pid().is_some() && !etcd.contains("panic"), "{etcd}");
    cluster.members[2].kill();
    // After the data of the last etcd has been imported too, its member rejoins the cluster.
    let made = old[2].with_extension("made");
    import(&old[2], &made);
    cluster.members[2].switch_to(Kind::Lockstepd, &made);
    cluster.members[2].restart();
    let found = RangeRequest { key: "meanwhile".into(), ..Default::default() };
    assert_eq!(eventually("range", || cluster.client(2).range(found.clone())).count, 1);
}

fn etcdctl(cluster: &Cluster, i: usize, words: &[&str]) -> Result<String, String> {
    let program = Etcd::V37.program("etcdctl").expect("its server is installed");
    let endpoint = format!("--endpoints={}", cluster.members[i].client_url());
    let done =
        Command::new(program).args([&endpoint, "--dial-timeout=30s"]).args(words).output().expect("etcdctl runs");
    let said = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    if done.status.success() { Ok(said) } else { Err(said) }
}

/// Checks that all members have the same history up to the newest revision.
pub fn check_agreement(cluster: &Cluster, what: &str) {
    let all = RangeRequest { key: "k".into(), ..Default::default() };
    let newest = eventually(what, || cluster.client(0).range(all.clone())).header.expect("a header").revision;
    let hash = |i| eventually(what, || cluster.client(i).hash_kv(HashKvRequest { revision: newest })).hash;
    let hashes: Vec<u32> = (0..cluster.members.len()).map(hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{what}: revision {newest}: {hashes:?}");
}

/// A txn with `levels` levels of txns inside it. Each level has a put of its own.
fn nested(levels: usize) -> TxnRequest {
    let op = |request| RequestOp { request: Some(request) };
    let put = |level: usize| {
        let key = format!("nested{level}").into();
        op(request_op::Request::RequestPut(PutRequest { key, value: "v".into(), ..Default::default() }))
    };
    (0..levels).fold(TxnRequest { success: vec![put(0)], ..Default::default() }, |txn, level| TxnRequest {
        success: vec![op(request_op::Request::RequestTxn(txn)), put(level + 1)],
        ..Default::default()
    })
}

#[test]
fn a_member_agrees_with_etcd_3_7() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V37), 2) else { return };
    cluster.set(0, "before", "v");
    let i = newcomer(&mut cluster, &[0, 1], false);
    cluster.members[i].spawn();
    cluster.members[i].wait_ready();
    check_agreement(&cluster, "joined");
    // The response is nested as deeply as the txn, which is deeper than this test's client can decode. So the
    // response is ignored.
    let _ = cluster.client(0).txn(nested(60));
    let last = RangeRequest { key: "nested60".into(), ..Default::default() };
    assert_eq!(eventually("nested", || cluster.client(i).range(last.clone())).count, 1);
    check_agreement(&cluster, "a txn 60 deep");
    // etcd writes special log entries for these commands. The members must still agree after them.
    for words in [&["downgrade", "enable", "3.6"][..], &["downgrade", "cancel"], &["auth", "status"], &["user", "list"]]
    {
        let said = etcdctl(&cluster, 0, words);
        cluster.set(i, words.concat(), "v");
        check_agreement(&cluster, &format!("{words:?}: {said:?}"));
    }
    with_users(&cluster, 0);
    check_agreement_as_root(&cluster);
}

/// Enables authentication.
pub fn with_users(cluster: &Cluster, i: usize) {
    let (client, root) = (cluster.client(i), || "root".to_owned());
    let (password, options) = ("secret".to_owned(), Some(Default::default()));
    client.user_add(AuthUserAddRequest { name: root(), password, options, ..Default::default() }).expect("a user");
    client.user_grant_role(AuthUserGrantRoleRequest { user: root(), role: root() }).expect("a role");
    client.auth_enable(AuthEnableRequest {}).expect("authentication is enabled");
}

/// Every member knows the user, lets nobody else in, and has the same data.
fn check_agreement_as_root(cluster: &Cluster) {
    let key = RangeRequest { key: "k".into(), ..Default::default() };
    let mut revisions = Vec::new();
    for i in 0..cluster.members.len() {
        let mut root = cluster.client(i);
        eventually("a login", || root.log_in("root", "secret"));
        root.put(PutRequest { key: "k".into(), ..Default::default() }).expect("a put");
        revisions.push(root.range(key.clone()).expect("a range").header.expect("a header").revision);
        let refused = cluster.client(i).range(key.clone()).expect_err("nobody has logged in");
        assert_eq!(refused.message(), "etcdserver: user name is empty", "member {i}");
    }
    let hash = |i| {
        let mut root = cluster.client(i);
        root.log_in("root", "secret").expect("a login");
        root.hash_kv(HashKvRequest { revision: revisions[0] }).expect("a hash").hash
    };
    let hashes: Vec<u32> = (0..cluster.members.len()).map(hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

#[test]
fn a_cluster_of_etcds_with_users_is_joined() {
    let Some(mut cluster) = Cluster::start_with(Kind::Etcd(Etcd::V37), 2, &["--snapshot-count=10"]) else { return };
    let i = newcomer(&mut cluster, &[0, 1], false);
    with_users(&cluster, 0);
    cluster.members[i].spawn();
    cluster.members[i].wait_ready();
    check_agreement_as_root(&cluster);
}
