//! Tests of `lockstepctl export`, which converts the data directory of a stopped Lockstep member to one of etcd. An
//! etcd that starts with it is the same member at the same place in the log. If this is not certain, the export is
//! refused.

mod leases;
mod log;

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::Command;

use lockstep::proto::etcdserverpb::{CompactionRequest, MemberListRequest, PutRequest, StatusResponse};
use lockstep_core::member::membership::history;

use crate::migration::mixed::start::{clients, lead};
use crate::recovery::snapshot::{State, fill};
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::process;
use crate::util::search::positions;
use crate::util::soak;
use crate::util::volume::Volume;
use crate::util::wait::eventually;

/// Stops a member, converts its data directory with `words`, and starts the other program with the result.
fn convert(cluster: &mut Cluster, i: usize, to: Kind, words: [&str; 3]) {
    let before = cluster.status(i);
    cluster.members[i].kill();
    let from = cluster.members[i].data_dir.clone();
    let made = from.with_extension(words[0]);
    // It is there if the member was converted like this before.
    let _ = fs::remove_dir_all(&made);
    let [command, flag, to_flag] = words.map(OsStr::new);
    lockstepctl(&[command, flag, from.as_os_str(), to_flag, made.as_os_str()]).expect("it is converted");
    cluster.members[i].switch_to(to, &made);
    cluster.members[i].restart();
    let after = cluster.status(i);
    let ids = |status: &StatusResponse| status.header.map(|header| (header.cluster_id, header.member_id));
    assert_eq!(ids(&after), ids(&before), "{to:?}");
    assert!(after.raft_term >= before.raft_term && after.raft_index >= before.raft_index, "{before:?}, {after:?}");
}

/// Waits until all members have the same data, and returns it.
fn agreed(cluster: &Cluster, what: &str) -> State {
    cluster.set(0, what, "v");
    let states = || -> Vec<State> {
        // A linearizable read waits until the member has applied everything.
        (0..cluster.members.len()).map(|i| State::of(&cluster.client(i))).collect()
    };
    let all = states();
    let members = |i| {
        let list = || cluster.client(i).member_list(MemberListRequest { linearizable: true });
        let mut members = eventually("members", list).members;
        members.sort_by_key(|member| member.id);
        members
    };
    for i in 0..all.len() {
        assert!(all[i] == all[0], "{what}: {i}: {} and {}", all[i].revision, all[0].revision);
        assert_eq!(members(i), members(0), "{what}");
        assert!(!cluster.members[i].log().contains("panic"), "{what}: {}", cluster.members[i].log());
    }
    all.into_iter().next().expect("a member")
}

const IMPORT: [&str; 3] = ["import", "--from-etcd", "--data-dir"];
const EXPORT: [&str; 3] = ["export", "--data-dir", "--to-etcd"];

/// Two of three etcds become Lockstep members and then etcds again, one at a time, while the cluster works.
#[test]
fn members_of_a_cluster_go_to_lockstep_and_back() {
    for release in soak::cases([Etcd::V37], [Etcd::V36, Etcd::V35Newest, Etcd::V35]) {
        let Some(mut cluster) = Cluster::start_with(Kind::Etcd(release), 3, &["--snapshot-count=500"]) else {
            continue;
        };
        fill(&cluster.client(0), 1_000);
        for i in [1, 2] {
            convert(&mut cluster, i, Kind::Lockstepd, IMPORT);
            (0..50).for_each(|n| cluster.set(i, format!("{i}/{n}"), "v"));
        }
        agreed(&cluster, "with two members of Lockstep");
        for i in [1, 2] {
            convert(&mut cluster, i, Kind::Etcd(release), EXPORT);
            (0..50).for_each(|n| cluster.set(i, format!("{i}/{n} again"), "v"));
        }
        agreed(&cluster, "back");
        cluster.members.iter_mut().for_each(|member| member.restart());
        agreed(&cluster, "restarted");
    }
}

/// The leader still knows the requests that a member forwarded when it ran Lockstep for the first time.
#[test]
fn a_member_can_go_to_lockstep_twice() {
    let Some(mut cluster) = Cluster::start(Kind::Etcd(Etcd::V37), 3) else { return };
    for i in [2, 1] {
        convert(&mut cluster, i, Kind::Lockstepd, IMPORT);
    }
    lead(&clients(&cluster), 2);
    (0..50).for_each(|n| cluster.set(1, format!("first {n}"), "v"));
    convert(&mut cluster, 1, Kind::Etcd(Etcd::V37), EXPORT);
    lead(&clients(&cluster), 2);
    convert(&mut cluster, 1, Kind::Lockstepd, IMPORT);
    (0..50).for_each(|n| cluster.set(1, format!("second {n}"), "v"));
    agreed(&cluster, "twice");
}

/// etcd may have restored its database in between, which keeps the row.
#[test]
fn an_import_drops_the_history_that_an_export_has_left() {
    let mut cluster = Cluster::lockstep(1, &[]);
    cluster.set(0, "a", "1");
    cluster.members[0].terminate();
    let ctl = Ctl::of(&cluster);
    ctl.ok("export --data-dir m0.etcd --to-etcd exported");
    ctl.ok("import --from-etcd exported --data-dir imported");
    let stores = ["exported", "imported"].map(|dir| fs::read(cluster.dir().join(dir).join("member/snap/db")));
    assert_eq!(stores.map(|store| positions(&store.expect("a store"), history::KEY).is_empty()), [false, true]);
}

/// A cluster of Lockstep members is exported as a whole, with entries that the stores do not have yet.
#[test]
fn a_killed_cluster_continues_with_etcd() {
    if Etcd::V37.program("etcd").is_none() {
        return;
    }
    let mut cluster = Cluster::lockstep(3, &[STEADY]);
    fill(&cluster.client(0), 1_000);
    // Hashes are comparable only if every store has committed the compaction, which a stop does.
    agreed(&cluster, "before");
    cluster.members.iter_mut().for_each(|member| _ = member.terminate());
    cluster.start_all();
    (0..20).for_each(|_| cluster.set(0, "before", "v"));
    let before = agreed(&cluster, "before");
    cluster.members.iter_mut().for_each(|member| member.kill());
    for member in &mut cluster.members {
        let (from, made) = (member.data_dir.clone(), member.data_dir.with_extension("etcd37"));
        let said = run(&from, &made, &["--etcd-version=3.7.5"]).expect("an export");
        assert!(said.contains("for etcd 3.7, or later"), "{said}");
        // What was exported is the same when it is imported again. The import applies committed entries of the log, so
        // the two are compared at the revision of the export.
        let revision = said.split_once("revision ").and_then(|(_, rest)| rest.split_once(',')).expect("a revision").0;
        let again = made.with_extension("again");
        let imported = lockstepctl(&["import", "--from-etcd", text(&made), "--data-dir", text(&again)].map(OsStr::new));
        imported.expect("an import");
        let hash = |dir: &Path| lockstepctl(&["hashkv", "--data-dir", text(dir), "--rev", revision].map(OsStr::new));
        assert_eq!(hash(&again).expect("a hash"), hash(&from).expect("a hash"));
        if let Some(etcdutl) = Etcd::V37.program("etcdutl") {
            let database = made.join("member/snap/db");
            let done = Command::new(etcdutl).args(["snapshot", "status", text(&database)]).output().expect("it runs");
            assert!(done.status.success(), "{done:?}");
        }
        member.switch_to(Kind::Etcd(Etcd::V37), &made);
        member.spawn();
    }
    cluster.members.iter_mut().for_each(|member| member.wait_ready());
    let after = agreed(&cluster, "before");
    assert_eq!(
        (after.revision, after.kvs.len(), &after.leases),
        (before.revision + 1, before.kvs.len(), &before.leases)
    );
}

#[test]
fn what_etcd_could_not_continue_is_refused() {
    let mut cluster = Cluster::lockstep(1, &["--enable-v2"]);
    fill(&cluster.client(0), 200);
    let dir = cluster.members[0].data_dir.clone();
    let made = cluster.dir().join("made");
    let refused = |from: &Path, to: &Path, more: &[&str], expected: &str| {
        let error = run(from, to, more).expect_err(expected);
        assert!(error.contains(expected), "{error:?} has no {expected:?}");
        assert!(!made.exists(), "{expected}");
    };
    refused(&dir, &made, &[], "is in use by a running server");
    cluster.members[0].terminate();

    let taken = cluster.dir().join("taken");
    fs::create_dir_all(taken.join("file")).expect("a folder");
    let etcd = cluster.dir().join("of-etcd");
    fs::create_dir_all(etcd.join("member/snap")).expect("a folder");
    fs::write(etcd.join("member/snap/db"), [0; 4096]).expect("a file");
    let inside = dir.join("member/made");
    let nowhere = cluster.dir().join("nowhere");
    let cases: &[(&Path, &Path, &[&str], &str)] = &[
        (&dir, &taken, &[], "to-etcd"),
        (&dir, &taken, &[], "not empty"),
        (&dir, &made, &["--to-wal-dir", text(&taken)], "to-wal-dir"),
        (&dir, &inside, &[], "is inside lockstepd's directory"),
        (&nowhere, &made, &[], "is not a data directory"),
        (&etcd, &made, &[], "is not a store of lockstepd"),
        (&dir, &made, &["--etcd-version=3.6"], "`lockstepctl downgrade enable 3.6`"),
        (&dir, &made, &["--etcd-version=3.5.37"], "`lockstepctl downgrade enable 3.6`"),
        (&dir, &made, &["--etcd-version=3.5.37"], "export it for an etcd 3.6; when all members run that"),
        (&dir, &made, &["--etcd-version=3.4"], "use 3.5 or later"),
        (&dir, &made, &["--etcd-version=new"], "is not a version such as 3.6"),
        (&dir, &made, &["more"], "takes no arguments"),
    ];
    for (from, to, more, expected) in cases {
        refused(from, to, more, expected);
    }

    cluster.members[0].restart();
    let answer = crate::v2::client::ask(&cluster.members[0].client_url(), "PUT", "/v2/keys/a", "value=1");
    assert_eq!(answer.status, 201, "{answer:?}");
    cluster.members[0].terminate();
    refused(&dir, &made, &[], "with --ignore-v2-keys");
    run(&dir, &made, &["--ignore-v2-keys"]).expect("an export");
}

#[test]
fn an_export_needs_enough_space() {
    let mut cluster = Cluster::lockstep(1, &[]);
    for n in 0..16 {
        let put = PutRequest { key: format!("{n}").into(), value: vec![b'v'; 1 << 20].into(), ..Default::default() };
        cluster.client(0).put(put).expect("a put");
    }
    // Afterwards the values are in the store, whose size the export checks, and not only in the log.
    cluster.client(0).compact(CompactionRequest { revision: 17, physical: true }).expect("a compaction");
    cluster.members[0].terminate();
    let Some(volume) = Volume::tmpfs(&cluster.dir().join("small"), 8) else { return };
    let (from, made) = (&cluster.members[0].data_dir, volume.dir.join("made"));
    let program = text(&process::lockstepctl()).to_owned();
    let words =
        [program, "export".into(), "--data-dir".into(), text(from).into(), "--to-etcd".into(), text(&made).into()];
    let words = [volume.prefix(), words.to_vec()].concat();
    let done = Command::new(&words[0]).args(&words[1..]).output().expect("the program runs");
    let error = String::from_utf8_lossy(&done.stderr);
    assert!(!done.status.success() && error.contains("are free: free some space"), "{error}");
    assert!(!made.exists());
}

#[test]
fn an_export_tells_the_size_that_counts_for_the_quota_of_etcd() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let put = PutRequest { key: "k".into(), value: vec![b'v'; 1 << 20].into(), ..Default::default() };
    cluster.client(0).put(put).expect("a put");
    cluster.members[0].terminate();
    let made = cluster.dir().join("made");
    let done = Ctl::within(cluster.dir()).run("export --data-dir m0.etcd --to-etcd made");
    let bytes = made.join("member/snap/db").metadata().expect("a database").len();
    assert!(done.stderr.contains(&format!("({bytes} bytes) against its quota")), "{}", done.stderr);
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary folders have plain names")
}

fn run(from: &Path, made: &Path, more: &[&str]) -> Result<String, String> {
    let words = ["export", "--data-dir", text(from), "--to-etcd", text(made)];
    lockstepctl(&words.iter().chain(more).map(OsStr::new).collect::<Vec<_>>())
}

/// Runs `lockstepctl`. Returns standard output, or standard error if the program failed.
fn lockstepctl(words: &[&OsStr]) -> Result<String, String> {
    let done = Command::new(process::lockstepctl()).args(words).output().expect("the program runs");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if done.status.success() { Ok(text(&done.stdout)) } else { Err(text(&done.stderr)) }
}
