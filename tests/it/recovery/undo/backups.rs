//! `--source`: a snapshot or an archive is read like the cluster.

use std::fs;
use std::os::unix::fs::FileExt;

use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::{RequestOp, TxnRequest};
use serde_json::json;

use super::sources::{archiving, wait_archived};
use super::{rows, run_all};
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::process;
use crate::util::request::put;
use crate::util::wait::eventually;

const WRITES: [&str; 6] =
    ["put /a/tax 19", "put /b x", "put /a/tax 0", "put /a/new \u{1b}[2J", "del /a/new", "put /a/tax 19"];

#[test]
fn a_snapshot_of_either_server_answers_like_its_cluster() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        let Some(mut cluster) = Cluster::start_with(kind, 1, &[]) else { continue };
        let ctl = Ctl::of(&cluster);
        run_all(&ctl, &WRITES);
        ctl.ok("snapshot save old.db");
        let gets = [
            "get /a/tax",
            "get /a/tax --rev 4",
            "get --prefix / --keys-only",
            "get --prefix / --order DESCEND --limit 1",
        ];
        let got = gets.map(|get| ctl.ok(get));
        let lists = ["history --prefix /a/ --from 2 --to 6", "history /a/tax", "diff --prefix / --from 2 --to 5"];
        let listed = lists.map(|list| rows(&ctl.ok(list), kind == Kind::Lockstepd));
        assert_eq!(listed[0], ["4, -, put, /a/tax, 0", r#"5, -, put, /a/new, "\x1b[2J""#, "6, -, delete, /a/new, "]);
        cluster.members[0].kill();
        assert_eq!(gets.map(|get| ctl.ok(&format!("{get} --source old.db"))), got);
        assert_eq!(lists.map(|list| rows(&ctl.ok(&format!("{list} --source old.db")), false)), listed);
        assert_eq!(ctl.json("du /a/ --source old.db")[0]["history_revisions"], 4);
        ctl.fails("get /a/tax --rev 8 --source old.db", "has revisions 1 to 7");
    }
}

#[test]
fn an_archive_tells_who_has_written() {
    let (mut cluster, ctl) = archiving();
    run_all(
        &ctl,
        &["user add root:x", "user add ann:y", "role add r", "role grant-permission r readwrite /a/ --prefix"],
    );
    run_all(&ctl, &["user grant-role ann r", "put /b x", "put /a/tax 19"]);
    wait_archived(&cluster);
    ctl.ok("auth enable");
    let [root, ann] = ["root:x", "ann:y"].map(|user| ctl.clone().with("ETCDCTL_USER", user));
    ann.ok("put /a/tax 0");
    root.ok("del /a/tax");
    ann.ok("history --prefix /a/");
    for command in ["history --prefix /", "diff --prefix / --from 2", "du", "undo /b --to-revision 1 --dry-run"] {
        ann.fails(command, "permission denied");
    }
    let expected = ["4, ann, put, /a/tax, 0", "5, root, delete, /a/tax, "];
    let history = || rows(&ctl.ok("history --prefix /a/ --from 3 --source archive"), true);
    eventually("the archive has both writes", || history() == expected);
    cluster.members[0].kill();
    assert_eq!(ctl.ok("get /a/tax --rev 4 --source archive"), "/a/tax\n0\n");
    assert_eq!(ctl.json("du --source archive")[0]["keys"], 1);
}

#[test]
fn one_key_returns_from_a_snapshot_and_json_tells_the_plan() {
    let cluster = Cluster::lockstep(1, &[]);
    let ctl = Ctl::of(&cluster);
    run_all(&ctl, &["put /k old", "put /k2 old", "snapshot save old.db", "put /k new", "put /k2 new", "compaction 5"]);
    assert!(ctl.ok("undo /k --source old.db --dry-run").starts_with("~ /k\n    old\nPlan: write 1 keys"));
    let [plan, done] = ["--dry-run", "--yes"].map(|flag| ctl.json(&format!("undo /k --source old.db {flag}")));
    assert_eq!([&plan["is_carried_out"], &done["is_carried_out"]], [&json!(false), &json!(true)]);
    assert_eq!((&plan["changes"], &plan["changes"][0]["value"]), (&done["changes"], &json!("b2xk")));
    assert_eq!(ctl.ok("get --prefix /"), "/k\nold\n/k2\nnew\n");
}

#[test]
fn a_damaged_source_is_named() {
    let cluster = Cluster::lockstep(1, &[]);
    let ctl = Ctl::of(&cluster);
    run_all(&ctl, &["put /k value", "snapshot save old.db"]);
    let mut bytes = fs::read(cluster.dir().join("old.db")).expect("the snapshot");
    let at = bytes.windows(5).position(|five| five == b"value").expect("the value");
    bytes[at] ^= 1;
    for (name, content) in [("flipped.db", &bytes[..]), ("cut.db", &bytes[..5_000]), ("empty.db", b"")] {
        fs::write(cluster.dir().join(name), content).expect("a file");
        for command in ["get /k", "du", "history /k", "diff --prefix / --from 1", "undo /k --yes"] {
            ctl.fails(&format!("{command} --source {name}"), name);
        }
    }
    fs::write(cluster.dir().join("old.db.age"), "age-encryption.org/v1\n".repeat(1_000)).expect("a file");
    ctl.fails("du --source old.db.age", "not an etcd (bbolt) database");
    let full = ctl.command("get /k --source old.db").stdout(fs::File::create("/dev/full").expect("a device")).output();
    assert!(String::from_utf8_lossy(&full.expect("it runs").stderr).contains("the output is incomplete"));
    ctl.fails("get /k --source=", "must not be empty");
}

#[test]
fn a_list_goes_on_after_a_restore_and_may_reach_beyond_the_archive() {
    let (mut cluster, ctl) = archiving();
    run_all(&ctl, &["put /k kept", "snapshot save old.db", "put /k abandoned"]);
    wait_archived(&cluster);
    cluster.members[0].kill();
    ctl.ok("snapshot restore old.db --data-dir restored");
    let restored = cluster.dir().join("restored");
    cluster.members[0].switch_to(Kind::Lockstepd, &restored);
    cluster.members[0].restart();
    ctl.ok("put /k new");
    let values = |flags: &str| {
        let listed = ctl.ok(&format!("history --prefix / --source archive {flags}"));
        Vec::from_iter(listed.lines().filter_map(|line| line.rsplit(", ").next())).join(" ")
    };
    eventually("all writes are listed", || values("--from 1") == "kept abandoned new");
    assert_eq!(values(&format!("--from 1h␣ago --to {}", crate::recovery::archive::now())), "kept abandoned new");
    assert_eq!(
        [values("--from 2 --to 3"), values("--timeline 1"), values("--timeline 2")],
        ["abandoned", "kept abandoned", "kept new"]
    );
    ctl.fails("history /k --source archive --from 2h␣ago --to 1h␣ago", "has nothing between");
    // Revision 2 is the last before the skip.
    ctl.ok("del /k");
    assert_eq!(rows(&ctl.ok("diff --prefix / --from 2"), true), [format!("{}, deleted, /k", ctl.revision())]);
    assert_eq!(ctl.ok("history /k --from 2").lines().count(), 2);
}

#[test]
fn a_list_does_not_begin_before_the_history_of_an_archive() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let (ctl, url) = (Ctl::of(&cluster), format!("file://{}/archive", cluster.dir().display()));
    run_all(&ctl, &["put /k 2", "put /k 3", "put /k 4", "compaction 4"]);
    cluster.members[0].terminate();
    cluster.members[0].add_flags(&["--archive-url", &url]);
    cluster.members[0].restart();
    let history = |from: &str| format!("history /k {from} --source {url}");
    eventually("the archive", || ctl.attempt(&history("")));
    assert_eq!(rows(&ctl.ok(&history("--from 3")), false), ["4, -, put, /k, 4"]);
    for from in ["--from 2", "--from 1h␣ago"] {
        ctl.fails(&history(from), "has been compacted");
    }
}

#[test]
fn a_reader_notices_a_change_of_its_file_and_leaves_no_copy() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let scratch = tempfile::tempdir().expect("a folder");
    let ctl = Ctl::of(&cluster).with("TMPDIR", &scratch.path().to_string_lossy());
    (0..8).for_each(|number| cluster.set(0, format!("/k{number}"), "v".repeat(1 << 20)));
    ctl.ok("snapshot save old.db");
    let get = "get /k --source old.db";
    // `meanwhile` runs during the load. If the reader was faster, it is started again.
    let interrupt = |meanwhile: &dyn Fn(&mut process::Process) -> bool| {
        eventually("the reader is caught", || {
            let mut reader = process::start(ctl.command(get));
            let files = format!("/proc/{}/fd", reader.pid());
            let is_copy = |file: fs::DirEntry| {
                fs::read_link(file.path()).is_ok_and(|path| path.starts_with(scratch.path()))
                    && fs::metadata(file.path()).is_ok_and(|file| file.is_file() && file.len() > 0)
            };
            while !fs::read_dir(&files).into_iter().flatten().flatten().any(is_copy) {
                if reader.exit_status().is_some() {
                    return false;
                }
            }
            meanwhile(&mut reader)
        });
    };
    interrupt(&|reader| {
        reader.signal(libc::SIGKILL);
        reader.wait_end().code().is_none()
    });
    assert_eq!(fs::read_dir(scratch.path()).expect("a folder").count(), 0);
    let file = fs::File::options().write(true).open(cluster.dir().join("old.db")).expect("the snapshot");
    interrupt(&|reader| {
        // This byte is zero already, so the digest stays right.
        file.write_all_at(&[0], 0).expect("a write");
        reader.wait_end().code() == Some(1) && reader.log().contains("has changed while it was read")
    });
}

#[test]
fn long_lists_of_a_snapshot_equal_those_of_the_cluster() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync", "--max-txn-ops=9000"]);
    let ctl = Ctl::of(&cluster);
    // Whole pages, and more than one part of a comparison.
    let puts =
        (0..9_000).map(|number| RequestOp { request: Some(Request::RequestPut(put(format!("/k{number}"), "v"))) });
    cluster.client(0).txn(TxnRequest { success: puts.collect(), ..Default::default() }).expect("a txn");
    run_all(&ctl, &["put /k7 later", "del /k8", "put /z last", "snapshot save old.db"]);
    for list in ["--prefix /", "--prefix / --rev 2", "--prefix /k --min-mod-rev 3", "--prefix /none", "--from-key /k8"]
    {
        let [live, stored] = ["", "--source old.db"].map(|source| ctl.json(&format!("get {list} {source}")));
        assert_eq!((&live["kvs"], &live["count"]), (&stored["kvs"], &stored["count"]), "{list}");
    }
    let live = rows(&ctl.ok("diff --prefix / --from 1"), true);
    assert_eq!((live.len(), live), (9_000, rows(&ctl.ok("diff --prefix / --from 1 --source old.db"), false)));
}
