//! A command that exits with 0 has taken the newest sound data. Each refusal names the flag that overrules it, and each
//! test has the nearest correct procedure, too.

use std::fs;

use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::{AlarmRequest, AlarmType};

use super::one_command::at;
use super::recover::{files, wait_for_no_leader};
use super::two_sites::sites;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::wait::eventually;

/// The hash and the revision of what `snapshot restore` makes of these arguments.
fn restored(cluster: &Cluster, arguments: &str) -> Result<String, String> {
    let ctl = Ctl::within(cluster.dir());
    let _ = fs::remove_dir_all(cluster.dir().join("made"));
    ctl.attempt(&format!("snapshot restore {arguments} --data-dir made"))?;
    Ok(ctl.ok("hashkv --data-dir made"))
}

fn check_refusal(result: Result<String, String>, says: &[&str]) {
    let said = result.expect_err("a refusal");
    assert!(says.iter().all(|text| said.contains(text)), "{said}");
}

#[test]
fn a_member_that_another_one_is_ahead_of_gives_no_backup() {
    let mut cluster = sites(1, 2, &[]);
    cluster.members[1].terminate();
    cluster.set(0, "paid", "1");
    assert!(cluster.value(2, "paid").is_some());
    cluster.members[0].kill();
    cluster.members[1].spawn();
    (1..3).for_each(|replica| wait_for_no_leader(&cluster, replica));
    let (stale, newest) = (at(&cluster, 1), at(&cluster, 2));
    let said = stale.fails("snapshot save stale.db", "--skip-member-check");
    assert!(said.contains(&cluster.members[2].client_url()) && !cluster.dir().join("stale.db").exists(), "{said}");
    stale.ok("snapshot save stale.db --skip-member-check");
    newest.ok("snapshot save newest.db");
    // The 3 s of waiting for a silent member do not count for the download.
    cluster.members[2].signal(libc::SIGSTOP);
    stale.clone().with("ETCDCTL_COMMAND_TIMEOUT", "3s").ok("snapshot save silent.db");
    cluster.members[2].kill();
    stale.ok("snapshot save last.db");
}

#[test]
fn a_file_with_a_wrong_digest_passes_no_check() {
    let cluster = Cluster::lockstep(1, &[]);
    let (ctl, dir) = (Ctl::of(&cluster), cluster.dir());
    ["put key sound-value", "snapshot save good.db"].iter().for_each(|line| _ = ctl.ok(line));
    let mut bytes = fs::read(dir.join("good.db")).expect("a snapshot");
    fs::write(dir.join("bare.db"), &bytes[..bytes.len() - 32]).expect("a file");
    let value = bytes.windows(11).position(|some| some == b"sound-value").expect("the value");
    bytes[value] ^= 1;
    fs::write(dir.join("bad.db"), bytes).expect("a file");
    for command in ["snapshot status", "hashkv", "du --snapshot"] {
        ctl.fails(&format!("{command} bad.db"), "--skip-hash-check");
        for file in ["good.db", "bare.db", "bad.db --skip-hash-check"] {
            ctl.ok(&format!("{command} {file}"));
        }
    }
    let warns = |file| ctl.run(&format!("get key --source {file}")).stderr.contains("has no digest");
    assert_eq!(["good.db", "bare.db", "bare.db --skip-hash-check"].map(warns), [false, true, false]);
}

#[test]
fn a_store_is_restored_with_its_log() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        let Some(mut cluster) = Cluster::start_with(kind, 1, &["--backend-batch-interval=1h"]) else { return };
        cluster.set(0, "paid", "1");
        Ctl::of(&cluster).ok("snapshot save before.db");
        cluster.set(0, "paid", "2");
        cluster.members[0].kill();
        let (dir, store) = (cluster.dir(), "m0.etcd/member/snap/db --skip-hash-check");
        let whole = restored(&cluster, "m0.etcd").expect("the directory");
        assert!(whole.contains(", 3, "), "{whole}");
        assert_eq!(restored(&cluster, store).as_ref(), Ok(&whole));
        fs::copy(dir.join("m0.etcd/member/snap/db"), dir.join("copy")).expect("a copy");
        let alone = restored(&cluster, "copy --skip-hash-check").expect("a copy of the store");
        assert_ne!(alone, whole);

        fs::rename(dir.join("m0.etcd/member/wal"), dir.join("log")).expect("the log");
        if matches!(kind, Kind::Lockstepd) {
            check_refusal(restored(&cluster, store), &["--source-wal-dir", "--skip-log"]);
            check_refusal(restored(&cluster, "m0.etcd"), &["--source-wal-dir"]);
        }
        for source in [store, "m0.etcd"] {
            assert_eq!(restored(&cluster, &format!("{source} --source-wal-dir log")).as_ref(), Ok(&whole));
        }
        assert_eq!(restored(&cluster, &format!("{store} --skip-log")), Ok(alone));
    }
}

#[test]
fn a_member_whose_data_differs_is_not_restored() {
    let mut cluster = sites(1, 1, &[]);
    cluster.members.iter_mut().rev().for_each(|member| _ = member.terminate());
    restored(&cluster, "m1.etcd").expect("a sound replica");
    for member in &cluster.members {
        fs::write(member.data_dir.join("member/diverged.json"), "\"it differs\"").expect("a marker");
    }
    let store = "m1.etcd/member/snap/db --skip-hash-check";
    for source in ["m0.etcd", "m1.etcd", store, &format!("{store} --skip-log")] {
        check_refusal(restored(&cluster, source), &["two histories", "salvage", "--skip-member-check"]);
        restored(&cluster, &format!("{source} --skip-member-check")).expect("the operator's choice");
    }
    Ctl::within(cluster.dir()).fails("export --data-dir m0.etcd --to-etcd exported", "delete member/diverged.json");
}

#[test]
fn a_member_with_a_corrupt_alarm_is_no_source() {
    let mut cluster = Cluster::lockstep(2, &["--backend-batch-interval=1h"]);
    let (ctl, member_id) = (at(&cluster, 0), cluster.member_id(0));
    let raise = AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: AlarmType::Corrupt.into() };
    cluster.client(0).alarm(raise).expect("an alarm");
    ctl.fails("snapshot save corrupt.db", "--skip-member-check");
    at(&cluster, 1).ok("snapshot save sound.db");
    cluster.members[1].terminate();
    wait_for_no_leader(&cluster, 0);
    ctl.fails("cluster recover --yes", "--skip-member-check");
    ctl.ok("cluster recover --dry-run --skip-member-check");
    // Only the log has the alarm.
    cluster.members[0].kill();
    check_refusal(restored(&cluster, "m0.etcd"), &["CORRUPT", "--skip-member-check"]);
    restored(&cluster, "m1.etcd").expect("the other member");
}

#[test]
fn a_recovery_reads_the_archive_of_its_members() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let (url, ctl) = (format!("file://{}/archive", cluster.dir().display()), at(&cluster, 0));
    cluster.members.iter_mut().for_each(|member| member.add_flags(&["--archive-url", &url]));
    cluster.start_all();
    cluster.members[0].terminate();
    cluster.set(1, "paid", "1");
    eventually("the archive", || at(&cluster, 1).attempt(&format!("archive drill {url}")));
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    cluster.members[0].spawn();
    wait_for_no_leader(&cluster, 0);
    assert!(ctl.fails("cluster recover --yes", "--data-dir").contains("The archive has the newest log"));
    let (archive, away) = (cluster.dir().join("archive"), cluster.dir().join("away"));
    fs::rename(&archive, &away).expect("the archive");
    ctl.fails("cluster recover --yes", "an empty --archive-url=");
    assert!(ctl.ok("cluster recover --dry-run --archive-url=").contains("m0 has the newest log"));
    let _ = fs::remove_dir_all(&archive);
    fs::rename(&away, &archive).expect("the archive");

    // The new member has a URL that no old one dials.
    let new = cluster.newcomer(&[], &[]);
    let (dir, peer) = (cluster.members[new].data_dir.display(), cluster.members[new].peer_url());
    let member = format!("--name m{new} --initial-cluster m{new}={peer} --initial-advertise-peer-urls {peer}");
    assert!(ctl.ok(&format!("cluster recover --yes --data-dir {dir} {member}")).contains("Restored the archive"));
    cluster.members[new].restart();
    assert!(cluster.value(new, "paid").is_some());
    cluster.members[1..new].iter_mut().for_each(|old| old.spawn());
    for old in &mut cluster.members[1..new] {
        assert!(old.wait_end().success() && old.data_dir.join("member/left-out").exists());
    }

    // Another cluster with the old flags and the old ID is left alone.
    for old in &mut cluster.members[..new] {
        old.kill();
        fs::remove_dir_all(&old.data_dir).expect("a data directory");
        old.args_mut().retain(|flag| !flag.starts_with("--archive-") && *flag != url);
    }
    cluster.members[..new].iter_mut().for_each(|old| old.spawn());
    eventually("a new cluster", || ctl.attempt("put a 1"));
    ctl.ok("lock wait -- sleep 3");
}

#[test]
fn a_salvage_is_incomplete_if_a_broken_archive_knows_of_later_writes() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let (archive, ctl) = (cluster.dir().join("archive"), Ctl::of(&cluster));
    let url = format!("file://{}", archive.display());
    cluster.members[0].add_flags(&["--archive-url", &url]);
    cluster.start_all();
    let log_objects =
        || Vec::from_iter(files(&archive).into_iter().filter(|path| path.iter().any(|part| part == "log")));
    let archive_value = |cluster: &Cluster, value| {
        cluster.set(0, "paid", value);
        eventually("the archive", || ctl.attempt(&format!("archive drill {url}")));
    };
    ["0", "1"].into_iter().for_each(|value| archive_value(&cluster, value));
    cluster.members[0].terminate();
    let copied = std::process::Command::new("cp").args(["-a", "m0.etcd", "old"]).current_dir(cluster.dir()).status();
    assert!(copied.expect("cp").success());
    let kept = log_objects().len();
    cluster.members[0].restart();
    ["2", "3"].into_iter().for_each(|value| archive_value(&cluster, value));
    cluster.members[0].terminate();
    fs::remove_file(&log_objects()[kept]).expect("an object");
    for (dir, code) in [("old", 10), ("m0.etcd", 0)] {
        let ended = ctl.run(&format!("salvage --data-dir {dir} --output {dir}.new --archive-url {url}"));
        assert_eq!(ended.code, Some(code), "{}{}", ended.stdout, ended.stderr);
    }
}
