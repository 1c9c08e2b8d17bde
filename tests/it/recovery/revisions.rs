//! No revision means two things: a restored or forced cluster skips those that the former one can have used. The twins
//! are a plain restart, and the restores in which the operator chooses the revision.

use std::fs;
use std::process::Command;

use lockstep::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::{
    CompactionRequest, Compare, HashKvRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::oracle::{Etcd, previous};
use crate::util::request::{get, put, watch_of};

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// The revision of the snapshot, and that which the former cluster has reached.
const SAVED: i64 = 3;
const SEEN: i64 = 23;

/// A stopped cluster with the file `saved.db`, and the hash of that snapshot.
fn former(members: usize) -> (Cluster, u32) {
    let mut cluster = Cluster::lockstep(members, &[]);
    ["old", "saved"].iter().for_each(|value| cluster.set(0, "key", value));
    let client = cluster.client(0);
    let hash = client.hash_kv(HashKvRequest { revision: SAVED }).expect("a hash").hash;
    Ctl::within(cluster.dir()).ok(&format!("--endpoints {} snapshot save saved.db", cluster.members[0].client_url()));
    (SAVED..SEEN).for_each(|_| cluster.set(0, "key", "lost"));
    cluster.members.iter_mut().for_each(|member| member.kill());
    (cluster, hash)
}

/// The arguments that restore the member `i`, whose directory this removes.
fn restore_line(cluster: &Cluster, i: usize, flags: &str) -> String {
    let member = &cluster.members[i];
    fs::remove_dir_all(&member.data_dir).expect("a data directory");
    let all = Vec::from_iter(cluster.members.iter().map(|it| format!("{}={}", it.name, it.peer_url()))).join(",");
    let token = cluster.dir().file_name().expect("a name").display();
    format!(
        "snapshot restore saved.db --name {} --data-dir {} --initial-advertise-peer-urls {} --initial-cluster {all} \
         --initial-cluster-token {token} {flags}",
        member.name,
        member.data_dir.display(),
        member.peer_url()
    )
}

fn restore(cluster: &Cluster, i: usize, flags: &str) {
    Ctl::within(cluster.dir()).ok(&restore_line(cluster, i, flags));
}

fn revision(client: &Client) -> i64 {
    client.range(get("key")).expect("a read").header.expect("a header").revision
}

fn read_at(client: &Client, revision: i64) -> Result<String, String> {
    let found = client.range(RangeRequest { revision, ..get("key") }).map_err(|error| error.message().to_owned())?;
    Ok(String::from_utf8_lossy(&found.kvs[0].value).into_owned())
}

/// Checks all that a client of the former cluster can try. Returns the member's revision.
fn check_skipped(client: &Client, hash: u32) -> i64 {
    let now = revision(client);
    assert!((1_000_000_000..100_000_000_000_000).contains(&now), "{now}");
    assert_eq!([2, SAVED].map(|at| read_at(client, at)), [Ok("old".into()), Ok("saved".into())]);
    assert_eq!(client.hash_kv(HashKvRequest { revision: SAVED }).expect("a hash").hash, hash);
    for skipped in [SAVED + 1, SEEN, 1_000_000_000] {
        assert_eq!(read_at(client, skipped), Err(COMPACTED.into()));
        assert_eq!(client.hash_kv(HashKvRequest { revision: skipped }).expect_err("no hash").message(), COMPACTED);
        let read = RequestOp { request: Some(Request::RequestRange(RangeRequest { revision: skipped, ..get("key") })) };
        let write = RequestOp { request: Some(Request::RequestPut(put("other", ""))) };
        for success in [vec![read.clone()], vec![read, write]] {
            assert_eq!(
                client.txn(TxnRequest { success, ..Default::default() }).expect_err("no txn").message(),
                COMPACTED
            );
        }
        assert!((SEEN + 1..=now).contains(&compaction_after(client, skipped)));
    }
    now
}

/// The compact revision with which the watch of a client is cancelled that has seen this revision.
fn compaction_after(client: &Client, seen: i64) -> i64 {
    let mut watch = client.watch(WatchCreateRequest { start_revision: seen + 1, ..watch_of("key") });
    let canceled = std::iter::repeat_with(|| watch.next().expect("a response")).find(|it| !it.created);
    canceled.filter(|it| it.canceled).expect("a cancellation").compact_revision
}

#[test]
fn members_that_are_restored_at_different_times_skip_the_same_revisions() {
    let (mut cluster, hash) = former(3);
    (0..2).for_each(|i| restore(&cluster, i, ""));
    cluster.members[..2].iter_mut().for_each(|member| member.spawn());
    cluster.members[..2].iter_mut().for_each(|member| member.wait_ready());
    let first = check_skipped(&cluster.client(0), hash);
    restore(&cluster, 2, "");
    cluster.members[2].spawn();
    cluster.members[2].wait_ready();
    assert_eq!([1, 2].map(|i| check_skipped(&cluster.client(i), hash)), [first; 2]);

    let client = cluster.client(2);
    let [old, current] =
        [2, SAVED + 1].map(|start_revision| client.watch(WatchCreateRequest { start_revision, ..watch_of("key") }));
    (SAVED..SEEN).for_each(|_| cluster.set(0, "key", "new"));
    for (mut watch, expected) in [(old, &[2, SAVED, first + 1][..]), (current, &[first + 1])] {
        let events = std::iter::repeat_with(|| watch.next().expect("a response").events).flatten();
        let revisions = Vec::from_iter(events.take(expected.len()).map(|event| event.kv.expect("a key").mod_revision));
        assert_eq!(revisions, expected, "a watch from the common past passes");
    }
    let stale = Compare {
        key: "key".into(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(SEEN)),
        ..Default::default()
    };
    assert!(!client.txn(TxnRequest { compare: vec![stale], ..Default::default() }).expect("a txn").succeeded);
}

#[test]
fn each_restore_passes_the_earlier_ones_and_a_restart_changes_nothing() {
    let (mut cluster, hash) = former(1);
    let (mut seen, mut term) = (SEEN, 0);
    for _ in 0..2 {
        restore(&cluster, 0, "");
        cluster.start_all();
        assert!(check_skipped(&cluster.client(0), hash) > seen);
        assert!(std::mem::replace(&mut term, cluster.status(0).raft_term) < term, "Patroni refuses a lower term");
        seen = cluster.client(0).set("other", "");
        cluster.members[0].terminate();
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    cluster.start_all();
    let client = cluster.client(0);
    assert_eq!(check_skipped(&client, hash), seen);
    client.compact(CompactionRequest { revision: SEEN, physical: true }).expect("a compaction");
    assert_eq!([SAVED, seen - 1].map(|at| read_at(&client, at)), [Err(COMPACTED.into()), Ok("saved".into())]);
}

#[test]
fn a_bump_is_a_lower_bound_unless_the_revision_is_kept() {
    const BUMP: &str = "--bump-revision 10 --mark-compacted";
    let (mut cluster, _) = former(1);
    let mut seen = SEEN;
    for _ in 0..2 {
        let said = Ctl::within(cluster.dir()).run(&restore_line(&cluster, 0, BUMP)).stderr;
        assert!(said.contains("32 bits"), "{said}");
        cluster.start_all();
        let client = cluster.client(0);
        assert_eq!([SAVED, SAVED + 10].map(|at| read_at(&client, at)), [Err(COMPACTED.into()), Ok("saved".into())]);
        assert!([SAVED + 10, seen].iter().all(|seen| compaction_after(&client, *seen) > *seen));
        seen = client.set("key", "later");
        let listed = Ctl::of(&cluster).ok("history key");
        assert_eq!(["saved", "later"].map(|value| listed.matches(value).count()), [1, 1], "{listed}");
        cluster.members[0].kill();
    }
    // Some managers force each restored member.
    cluster.members[0].add_flags(&["--force-new-cluster"]);
    for (bump, expected) in [("", SAVED), (BUMP, SAVED + 10)] {
        let said =
            Ctl::within(cluster.dir()).run(&restore_line(&cluster, 0, &format!("--keep-revision {bump}"))).stderr;
        assert!(!said.contains("32 bits"), "{said}");
        cluster.start_all();
        assert_eq!(revision(&cluster.client(0)), expected, "{bump}");
        cluster.members[0].kill();
    }
}

#[test]
fn a_restore_by_etcdutl_skips() {
    let Some(etcdutl) = Etcd::V37.program("etcdutl") else { return };
    let (mut cluster, hash) = former(1);
    cluster.members[0].add_flags(&["--adopt-etcd-data"]);
    let mut seen = SEEN;
    for flags in ["", "--bump-revision 100 --mark-compacted"] {
        let line = restore_line(&cluster, 0, flags);
        let output = Command::new(&etcdutl).current_dir(cluster.dir()).args(line.split_whitespace()).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
        cluster.start_all();
        let client = cluster.client(0);
        assert!(compaction_after(&client, seen) > seen, "{flags}");
        seen = if flags.is_empty() { check_skipped(&client, hash) } else { seen };
        cluster.members[0].kill();
    }
}

#[test]
fn a_single_member_that_is_forced_skips_whichever_program_has_left_its_directory() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        let Some(mut cluster) = Cluster::start_with(kind, 1, &[]) else { return };
        ["old", "saved"].iter().for_each(|value| cluster.set(0, "key", value));
        let hash = cluster.client(0).hash_kv(HashKvRequest { revision: SAVED }).expect("a hash").hash;
        let member = &mut cluster.members[0];
        member.terminate();
        member.run_as(&Kind::Lockstepd.program().expect("a program"));
        member.add_flags(&["--adopt-etcd-data", "--force-new-cluster"]);
        member.restart();
        member.wait_for_log("32 bits");
        let first = check_skipped(&cluster.client(0), hash);
        cluster.members[0].restart();
        assert!(revision(&cluster.client(0)) > first);
    }
}

#[test]
fn a_forced_survivor_skips_what_it_has_missed() {
    let mut cluster = Cluster::lockstep(3, &[]);
    ["old", "saved"].iter().for_each(|value| cluster.set(0, "key", value));
    let hash = cluster.client(0).hash_kv(HashKvRequest { revision: SAVED }).expect("a hash").hash;
    cluster.members[0].terminate();
    (SAVED..SEEN).for_each(|_| cluster.set(1, "key", "lost"));
    let term = cluster.status(1).raft_term;
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    cluster.members[0].add_flags(&["--force-new-cluster"]);
    cluster.members[0].spawn();
    cluster.members[0].wait_ready();
    check_skipped(&cluster.client(0), hash);
    assert!(cluster.status(0).raft_term > term + 1_000);
}

#[test]
fn a_restored_cluster_with_the_previous_release_skips() {
    let Some(previous) = previous() else { return };
    let (mut cluster, hash) = former(2);
    (0..2).for_each(|i| restore(&cluster, i, ""));
    cluster.members[1].run_as(&previous);
    cluster.start_all();
    assert_eq!(revision(&cluster.client(1)), check_skipped(&cluster.client(0), hash));
}
