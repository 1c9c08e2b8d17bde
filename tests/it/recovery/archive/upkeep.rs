//! What members do with the archive: outages, retention, restarts, other clusters, and their flags.

use std::fs;
use std::process::Command;
use std::time::Duration;

use super::Archived;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::process;
use crate::util::wait::eventually;

#[test]
fn an_idle_cluster_rests_between_heartbeats_and_a_restart_loses_nothing() {
    let mut archived = Archived::start(1, &["--archive-interval=1h", "--archive-snapshot-interval=1s"]);
    for value in 0..2 {
        archived.ctl.ok(&format!("put a {value}"));
    }
    archived.cluster.members[0].terminate();
    assert_eq!(archived.ranges(), [[(1, 3)]], "a shutdown does not wait for the interval");
    archived.cluster.members[0].restart();
    (2..4).for_each(|value| drop(archived.ctl.ok(&format!("put a {value}"))));
    archived.cluster.members[0].add_flags(&["--archive-interval=50ms"]);
    archived.cluster.members[0].restart();
    archived.wait();
    assert_eq!(archived.ranges(), [[(1, 5)]]);
    archived.cluster.members[0].wait_idle();
    eventually("no upload for longer than the interval of snapshots", || {
        let before = archived.files("");
        std::thread::sleep(Duration::from_millis(1_200));
        archived.files("") == before
    });
}

#[test]
fn a_bucket_that_fails_delays_nothing_and_the_archive_catches_up_or_shows_a_gap() {
    for (kept, ranges) in [("--archive-log-bytes=1000000000", 1), ("--archive-log-bytes=0", 2)] {
        let archived = Archived::start(1, &[kept, "--snapshot-count=1", "--unsafe-no-fsync"]);
        let member = &archived.cluster.members[0];
        // Objects are written in this folder first.
        let unfinished = archived.cluster.dir().join("archive/unfinished");
        eventually("a file is in its place", || {
            fs::remove_dir(&unfinished).and_then(|()| fs::write(&unfinished, "")).is_ok()
        });
        // More than a segment of the log. A busy machine's store may not take them all at once.
        (0..72).for_each(|_| archived.cluster.set(0, "a", vec![b'x'; 1 << 20]));
        let page = || Page::of(&member.client_url());
        eventually("the lag shows", || page().value("lockstep_archive_lag_seconds") >= 2.0);
        eventually("the failure shows", || page().value("lockstep_archive_failing") == 1.0);
        assert!(
            http_get(&member.client_url(), "/status").expect("a page").1.contains("request to the archive has failed")
        );
        eventually("the member is healthy", || http_get(&member.client_url(), "/health").expect("a page").0 == 200);
        assert_eq!(member.log().matches("the archive fails").count(), 1);
        archived.ctl.ok("put b 1");
        fs::remove_file(&unfinished).expect("a repair");
        archived.wait();
        assert_eq!(archived.ranges().concat().len(), ranges, "{kept}");
        assert_eq!(
            archived.ctl.ok(&format!("archive status {}", archived.url)).contains("gap: nothing between"),
            ranges == 2
        );
        eventually("no lag", || {
            page().value("lockstep_archive_lag_seconds") + page().value("lockstep_archive_failing") == 0.0
        });
        assert_eq!(page().value("lockstep_archive_gaps_total"), ranges as f64 - 1.0);
    }
}

#[test]
fn an_archive_that_vanishes_is_reported_and_begun_again() {
    let archived = Archived::start(1, &[]);
    let (member, folder) = (&archived.cluster.members[0], archived.cluster.dir().join("archive"));
    let page = || Page::of(&member.client_url());
    member.wait_idle();
    // A failure makes the leader look at the archive at once, instead of within a minute.
    eventually("a file is in its place", || fs::remove_dir_all(&folder).and_then(|()| fs::write(&folder, "")).is_ok());
    archived.ctl.ok("put a 1");
    eventually("the failure shows", || page().value("lockstep_archive_failing") == 1.0);
    fs::remove_file(&folder).expect("a repair");
    archived.wait();
    assert!(page().value("lockstep_archive_gaps_total") >= 1.0 && archived.files("000001").is_empty());
    eventually("a warning", || member.log().contains("timeline in the archive was removed"));
}

#[test]
fn retention_keeps_the_last_chain_and_shows_what_it_would_remove() {
    let mut archived = Archived::start(1, &["--archive-snapshot-interval=1s"]);
    let (ctl, url) = (archived.ctl.clone(), archived.url.clone());
    let write_until = |what, is_done: &dyn Fn() -> bool| eventually(what, || ctl.ok("put a 1") == "OK\n" && is_done());
    write_until("a second snapshot", &|| archived.files("000001/snapshots").len() >= 2);
    let revision = archived.wait();
    archived.cluster.members[0].terminate();
    let before = archived.files("");
    assert_eq!(ctl.ok(&format!("archive prune {url} --retention 1h")), "Nothing has expired.\n");
    assert!(
        ctl.ok(&format!("archive prune {url} --retention 1ms --dry-run"))
            .starts_with("timeline 1: all before revision")
    );
    ctl.fails(&format!("archive prune {url} --retention 1ms"), "not confirmed");
    ctl.fails(&format!("archive prune {url} --timeline 1 --all --yes"), "has the newest write that can be restored");
    assert_eq!(archived.files(""), before);
    ctl.ok(&format!("archive prune {url} --retention 1ms --yes"));
    let (oldest, newest) = archived.ranges()[0][0];
    assert!(oldest > 1 && newest == revision);
    ctl.ok(&format!("archive verify {url}"));

    archived.cluster.members[0].add_flags(&["--archive-retention=1ms"]);
    archived.cluster.members[0].restart();
    write_until("the leader prunes", &|| archived.ranges().concat().first().is_some_and(|range| range.0 > oldest));
    archived.cluster.members[0].terminate();
    ctl.ok(&format!("archive verify {url}"));
}

#[test]
fn a_copy_of_a_cluster_cannot_damage_its_archive() {
    let mut archived = Archived::start(1, &[]);
    archived.ctl.ok("put shared 1");
    archived.cluster.members[0].terminate();
    let copy = Cluster::prepare(Kind::Lockstepd, 1, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let copied =
        Command::new("cp").arg("-a").args([&archived.cluster.members[0].data_dir, &copy.members[0].data_dir]).status();
    assert!(copied.expect("cp runs").success());
    archived.cluster.members[0].spawn();
    let copy = Archived::start_at(copy, &archived.url, &[], &[]);
    archived.cluster.members[0].wait_ready();
    for (cluster, name, count) in [(&archived, "original", 3), (&copy, "copy", 5)] {
        (0..count).for_each(|_| drop(cluster.ctl.ok(&format!("put {name} 1"))));
        cluster.wait();
    }
    archived.ctl.ok("put original 1");
    archived.wait();
    let (ctl, url) = (archived.ctl.clone(), archived.url.clone());
    ctl.ok(&format!("archive verify {url}"));
    ctl.fails(&format!("archive restore {url} --output a.db"), "timelines with different histories");
    drop(copy);
    let mut keys = Vec::new();
    for timeline in [1, 2] {
        archived.lose_all();
        archived.restore(&format!("--timeline {timeline}"));
        keys.push(ctl.ok("get --from-key --keys-only a").replace('\n', " "));
    }
    keys.sort();
    assert_eq!(keys, ["copy  shared  ", "original  shared  "]);
    archived.wait();
    ctl.fails(&format!("archive prune {url} --timeline {} --all --yes", archived.ranges().len()), "may still run");
    ctl.ok(&format!("archive prune {url} --timeline 1 --all --yes"));
    assert!(archived.files("000001").is_empty());
}

#[test]
fn wrong_flags_are_refused_with_their_cause() {
    let dir = tempfile::tempdir().expect("a folder");
    let inside = format!(
        "--data-dir=data --archive-url=file://{}/data/archive",
        dir.path().canonicalize().expect("a path").display()
    );
    for (flags, says) in [
        ("--archive-interval=1s", "--archive-interval needs --archive-url"),
        ("--archive-url=backups", "not a URL"),
        ("--archive-url=file://backups/etcd", "needs an absolute path"),
        ("--archive-url=s3://key:hunter2@bucket/prefix", "belong in the environment"),
        ("--archive-url=ftp://host/x", "unknown scheme"),
        (&inside, "lies within the data directory"),
        ("--archive-url=file:///a --archive-interval=0s", "must be at least 10ms"),
        ("--archive-url=file:///a --archive-retention=-1h", "must be at least 0s"),
        ("--archive-url=file:///a --archive-recipient=", "needs 1 to 16 keys"),
        ("--archive-url=file:///a --archive-recipient=age1hunter", "is mistyped"),
        ("--archive-url=file:///a --archive-recipient=AGE-SECRET-KEY-1hunter2", "this is a private key"),
        ("--force-new-cluster-bump-amount=5", "needs --force-new-cluster"),
    ] {
        let args: Vec<&str> = flags.split(' ').collect();
        let ended = process::run_to_end(process::command(&process::lockstepd(), dir.path(), &args, &[]));
        let error = ended.stderr.lines().find(|line| line.contains(says));
        assert!(
            ended.code == Some(1) && error.is_some_and(|line| !line.contains("hunter2")),
            "{flags}: {}",
            ended.stderr
        );
    }
    Ctl::within(dir.path()).fails("archive status", "exactly one argument");
}
