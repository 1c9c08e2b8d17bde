//! What operators do after a loss, and the mistakes that they can make on the way: no id is used again, no log is
//! shared, and no message sends them to delete the last copy of the data.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use lockstep::proto::etcdserverpb::*;

use super::recover::{answering, waiting_page};
use crate::util::cluster::{Cluster, Kind, Member, STEADY};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::process::{Ended, command, lockstepctl, run_to_end};
use crate::util::wait::eventually;

fn ctl(words: &[&str]) -> Ended {
    run_to_end(command(&lockstepctl(), &std::env::temp_dir(), words, &[]))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Restores a snapshot or a data directory for this member, which keeps its ids.
fn restore(from: &Path, member: &mut Member) {
    let (to, initial) = (member.data_dir.clone(), format!("--initial-cluster={}={}", member.name, member.peer_url()));
    let is_needed = |arg: &&String| arg.starts_with("--initial-") && !arg.starts_with("--initial-cluster=");
    let own: Vec<String> = member.args_mut().iter().filter(is_needed).cloned().collect();
    let mut words = vec!["snapshot", "restore", text(from), "--data-dir", text(&to), "--name", &member.name, &initial];
    words.extend(own.iter().map(String::as_str).filter(|arg| !arg.starts_with("--initial-cluster-state")));
    let ended = ctl(&words);
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp runs").success());
}

/// Each of these clusters has the member id of the first one.
#[test]
fn no_lease_id_of_an_earlier_cluster_is_generated_again() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let (mut leases, mut members) = (BTreeSet::new(), BTreeSet::new());
    let mut grant = |cluster: &Cluster, what: &str| {
        // Each thread that serves clients counts for itself, and connections go to the threads in turn.
        for client in (0..4).map(|_| cluster.client(0)) {
            for _ in 0..8 {
                let granted = client.lease_grant(LeaseGrantRequest { id: 0, ttl: 600 });
                let granted = granted.unwrap_or_else(|error| panic!("{what}: {error}"));
                assert!(granted.id > 0 && leases.insert(granted.id), "{what}: lease {:x}", granted.id);
                members.insert(granted.header.expect("a header").member_id);
            }
        }
    };
    grant(&cluster, "new");
    let (saved, copied) = (cluster.dir().join("saved.db"), cluster.dir().join("copied"));
    Ctl::of(&cluster).ok("snapshot save saved.db");
    cluster.members[0].kill();
    copy(&cluster.members[0].data_dir, &copied);

    type Prepare<'a> = &'a dyn Fn(&mut Member);
    let table: [(&str, Prepare<'_>); 4] = [
        ("restored", &|member| restore(&saved, member)),
        ("bootstrapped again", &|_| ()),
        ("started from a copy", &|member| copy(&copied, &member.data_dir)),
        ("forced", &|member| {
            copy(&copied, &member.data_dir);
            member.add_flags(&["--force-new-cluster"]);
        }),
    ];
    for (what, prepare) in table.iter().flat_map(|case| [case, case]) {
        let member = &mut cluster.members[0];
        member.kill();
        fs::remove_dir_all(&member.data_dir).expect("it is there");
        prepare(member);
        member.restart();
        grant(&cluster, what);
    }
    assert_eq!(members.len(), 1);
}

#[test]
fn the_log_of_a_running_member_is_refused_to_other_processes() {
    for is_separate in [true, false] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let separate = folder.path().join("wal");
        let flag = format!("--wal-dir={}", separate.display());
        let mut first = if is_separate { Cluster::lockstep(1, &[&flag]) } else { Cluster::lockstep(1, &[]) };
        let log = if is_separate { separate } else { first.members[0].data_dir.join("member/wal") };
        let refusal = format!("the write-ahead log in {} is in use by another process", log.display());
        first.set(0, "before", "v");

        let mut second = Cluster::lockstep(1, &[]);
        let other = &mut second.members[0];
        other.kill();
        let (data_dir, exported) = (other.data_dir.clone(), folder.path().join("exported"));
        for words in [&["verify"][..], &["defrag"], &["log", "dump"], &["export", "--to-etcd", text(&exported)]] {
            let ended = ctl(&[words, &["--data-dir", text(&data_dir), "--wal-dir", text(&log)]].concat());
            assert!(ended.code != Some(0) && ended.stderr.contains(&refusal), "{words:?}: {}", ended.stderr);
        }
        fs::remove_dir_all(&data_dir).expect("it is there");
        other.args_mut().push(format!("--wal-dir={}", log.display()));
        other.spawn();
        assert_eq!(other.wait_end().code(), Some(1));
        assert!(other.log().contains(&refusal), "{}", other.log());

        first.set(0, "after", "v");
        first.members[0].restart();
        assert!(first.value(0, "before").is_some() && first.value(0, "after").is_some());
    }
}

#[test]
fn a_start_with_a_wrong_log_directory_does_not_create_it() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let wrong = cluster.dir().join("wrong");
    let member = &mut cluster.members[0];
    member.terminate();
    member.args_mut().push(format!("--wal-dir={}", wrong.display()));
    member.spawn();
    assert_eq!(member.wait_end().code(), Some(1));
    assert!(member.log().contains("there is no write-ahead log in") && !wrong.exists(), "{}", member.log());
}

/// One of two members is removed, and then the other one is lost.
#[test]
fn a_removed_member_names_the_way_to_its_data() {
    let mut cluster = Cluster::lockstep(2, &["--strict-reconfig-check=false", STEADY]);
    cluster.set(0, "k", "v");
    let removed = cluster.leader();
    let id = cluster.member_id(removed);
    cluster.client(removed).member_remove(MemberRemoveRequest { id }).expect("it applies its own removal");
    cluster.members[removed].wait_end();
    cluster.members[1 - removed].kill();

    let kept = cluster.dir().join("kept");
    let member = &mut cluster.members[removed];
    member.add_flags(&["--force-new-cluster"]);
    member.spawn();
    assert_eq!(member.wait_end().code(), Some(1));
    let log = member.log();
    assert!(log.contains("`lockstepctl doctor --data-dir") && !log.contains("must be removed"), "{log}");
    member.args_mut().pop();
    fs::rename(&member.data_dir, &kept).expect("it is there");
    restore(&kept, member);
    member.restart();
    assert!(cluster.value(removed, "k").is_some());
}

#[test]
fn a_restore_if_needed_leaves_a_member_and_a_running_cluster_alone() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd is built");
    let url = format!("file://{}/archive", cluster.dir().display());
    cluster.members[0].add_flags(&[&format!("--archive-url={url}")]);
    cluster.start_all();
    cluster.set(0, "key", "value");
    let ctl = Ctl::of(&cluster);
    eventually("a snapshot", || ctl.attempt(&format!("archive verify {url}")));
    let restore = |dir: &str| ctl.ok(&format!("archive restore --if-needed --wait 0s {url} --data-dir {dir}"));
    fs::create_dir_all(cluster.dir().join("new/member.restoring")).expect("a folder");
    assert!(restore("new").starts_with("Nothing to restore: a member of a cluster answers at"));
    assert!(!cluster.dir().join("new/member.restoring").exists());
    ctl.ok("user add root:secret");
    ctl.ok("user grant-role root root");
    ctl.ok("auth enable");
    assert!(restore("new").starts_with("Nothing to restore: a member of a cluster answers at"));
    ctl.ok("--user root:secret auth disable");
    // A second voter that never starts takes the quorum away.
    ctl.ok("member add absent --peer-urls http://127.0.0.1:1");
    cluster.members[0].terminate();
    cluster.members[0].spawn();
    eventually("its metrics", || http_get(&cluster.members[0].client_url(), "/metrics"));
    assert!(restore("new").starts_with("Nothing to restore: a member of a cluster answers at"));
    Ctl::within(cluster.dir()).fails(&format!("archive restore --if-needed {url}"), "as --endpoints");
    cluster.members[0].terminate();
    assert!(restore("m0.etcd").ends_with("has a member.\n"));
    assert!(restore("new").starts_with("Restored revision 2"));
    assert!(restore("new").ends_with("has a member.\n"));

    // A repair has put the files aside, and has left a note.
    let [aside, note] = ["damaged/member/snap/db", "member/peers.json"].map(|it| cluster.dir().join("left").join(it));
    for file in [&aside, &note] {
        fs::create_dir_all(file.parent().expect("a folder")).and_then(|()| fs::write(file, "{}")).expect("a file");
    }
    let beside = |kind: &str, url: &str| {
        let line = format!("archive restore --if-needed --wait 0s {url} --data-dir left");
        answering(&cluster.members[0].client_url(), &waiting_page(kind, 0), || ctl.run(&line))
    };
    assert!(beside("log", &url).stdout.starts_with("Nothing to restore: a member of a cluster answers at"));
    assert!(beside("empty", &format!("{url}-none")).code == Some(1) && note.exists());
    assert!(beside("empty", &url).stderr.contains("--accept-loss") && note.exists());
    let said = beside("empty", &format!("{url} --accept-loss")).stderr;
    assert!(said.contains("left/damaged is kept") && said.contains("New cluster: ID"), "{said}");
    assert!(aside.exists() && !note.exists() && restore("left").ends_with("has a member.\n"));
}
