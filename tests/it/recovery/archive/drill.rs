//! `archive drill`.

use std::fs;
use std::process::Command;

use lockstep::proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};

use super::Archived;
use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::wait::eventually;

const PASSED: &str = "is that of the cluster";

/// Runs a drill, which must say this, and leave nothing behind.
#[track_caller]
fn check(ctl: &Ctl, arguments: &str, says: &str) {
    let scratch = tempfile::tempdir().expect("a folder");
    let ctl = ctl.clone().with("TMPDIR", &scratch.path().to_string_lossy());
    let ended = ctl.run(&format!("archive drill {arguments}"));
    let (code, said, silent) =
        if says == PASSED { (0, ended.stdout, ended.stderr) } else { (1, ended.stderr, ended.stdout) };
    assert!(ended.code == Some(code) && said.contains(says) && silent.is_empty(), "{arguments}: {said}{silent}");
    assert_eq!(fs::read_dir(scratch.path()).expect("a folder").count(), 0);
}

#[test]
fn a_drill_passes_beside_writes_compactions_and_snapshots() {
    let mut archived = Archived::start(1, &["--archive-snapshot-interval=1s"]);
    let (ctl, url, client) = (archived.ctl.clone(), archived.url.clone(), archived.cluster.client(0));
    for line in ["get a", "compaction 0", "put a 1", "compaction 2", "del a", "compaction 3"] {
        ctl.ok(line);
        check(&ctl, &url, PASSED);
    }
    std::thread::scope(|scope| {
        let drills = scope.spawn(|| (0..6).for_each(|_| check(&ctl, &url, PASSED)));
        for number in (0..).take_while(|_| !drills.is_finished()) {
            let key = |keys: i64| format!("k{}", number % keys).into();
            client.put(PutRequest { key: key(7), value: "v".into(), ..Default::default() }).expect("a put");
            let deleted = client.delete_range(DeleteRangeRequest { key: key(11), ..Default::default() });
            let revision = deleted.expect("a deletion").header.expect("a header").revision - number % 2;
            if number % 3 == 0 {
                client.compact(CompactionRequest { revision, physical: false }).expect("a compaction");
            }
        }
    });
    archived.wait();
    archived.lose_all();
    archived.restore("");
    let revision = archived.wait();
    let shown = ctl.json(&format!("archive drill {url}"));
    assert!(shown["timeline"] == 2 && shown["revision"] == revision && shown["seconds"].is_f64(), "{shown}");
    check(&ctl, &format!("{url} --timeline 1"), "timeline 1 has nothing of cluster");
}

#[test]
fn a_drill_fails_unless_the_archive_has_the_state_of_this_cluster() {
    let mut archived = Archived::start(1, &[]);
    let (ctl, url, dir) = (archived.ctl.clone(), archived.url.clone(), archived.cluster.dir().to_owned());
    for value in 0..6 {
        ctl.ok(&format!("put a {value}"));
    }
    check(&ctl, &url, PASSED);
    check(&Ctl::of(&Cluster::lockstep(1, &[])), &format!("{url} --wait 0s"), "the archive has nothing of cluster");
    check(&ctl, &format!("{url}/none --wait 0s"), "archive");
    assert!(!dir.join("archive/none").exists());

    // A copy of the archive lacks a change that has no revision.
    Command::new("cp").args(["-a", "archive", "stale"]).current_dir(&dir).status().expect("cp runs");
    ctl.ok("role add reader");
    check(&ctl, &format!("file://{}/stale --wait 0s", dir.display()), "timeline 1 ends with entry");
    check(&ctl, &url, PASSED);
    let last_index = archived.cluster.status(0).raft_applied_index;
    archived.lose_all();
    let files = archived.files("");
    check(&ctl, &url, "nothing was compared");

    // A cluster with the same IDs has another history: first a shorter one, and then one of the same length.
    archived.cluster.members[0].args_mut().retain(|flag| !flag.starts_with("--archive-"));
    archived.cluster.start_all();
    archived.cluster.members[0].wait_for_version();
    let at_once = format!("{url} --wait 0s");
    check(&ctl, &at_once, "has entries that the cluster lacks");
    while archived.cluster.status(0).raft_applied_index < last_index {
        ctl.ok(if ctl.revision() < 7 { "put a other" } else { "lease grant 600" });
    }
    check(&ctl, &at_once, "the archive and the cluster differ");
    assert_eq!(archived.files(""), files);
    fs::remove_dir_all(dir.join("archive/000001/parts")).expect("a folder");
    check(&ctl, &at_once, "is missing");
}

#[test]
fn a_drill_waits_for_the_first_timeline() {
    let archived = Archived::start(1, &[]);
    archived.wait();
    let (late, hashes) = (archived.cluster.dir().join("late"), "etcd_mvcc_hash_rev_duration_seconds_count");
    let count = || {
        let (_, page) = http_get(&archived.cluster.members[0].client_url(), "/metrics")?;
        page.lines().find_map(|line| line.strip_prefix(hashes)?.trim().parse::<u64>().ok())
    };
    let (before, ctl) = (eventually("the metric", count), &archived.ctl);
    std::thread::scope(|scope| {
        scope.spawn(|| check(ctl, &format!("file://{}", late.display()), PASSED));
        eventually("the drill has its hash", || count() > Some(before));
        ctl.fails(&format!("archive drill file://{} --wait 0s", late.display()), "no archive");
        std::os::unix::fs::symlink("archive", &late).expect("a link");
    });
}

#[test]
fn a_drill_works_with_users_and_tls_and_needs_a_quorum() {
    let authority = Authority::new();
    let members = authority.issue("member", &["127.0.0.1"]);
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[STEADY]).expect("lockstepd is built");
    let url = format!("file://{}/archive", cluster.dir().display());
    for member in &mut cluster.members {
        member.secure(&members);
        member.add_flags(&["--archive-url", &url, "--archive-interval=50ms"]);
    }
    cluster.start_all();
    authority.issue("root", &[]);
    let untrusting = Ctl::within(authority.dir.path()).with("ETCDCTL_ENDPOINTS", &cluster.endpoints());
    let files = [("ETCDCTL_CACERT", "ca.pem"), ("ETCDCTL_CERT", "root.pem"), ("ETCDCTL_KEY", "root-key.pem")];
    let ctl = files.iter().fold(untrusting.clone(), |ctl, (name, file)| ctl.with(name, file));
    for line in ["put a 1", "user add root:root", "user add app:app", "user grant-role root root", "auth enable"] {
        ctl.ok(line);
    }
    eventually("a snapshot", || ctl.attempt(&format!("archive verify {url}")));
    check(&ctl, &format!("{url} --user root:root"), PASSED);
    check(&ctl, &format!("{url} --user app:app"), "permission denied");
    check(&untrusting, &url, "certificate");
    cluster.members[0].terminate();
    check(&ctl, &url, PASSED);
    cluster.members[1].kill();
    check(&ctl.with("ETCDCTL_COMMAND_TIMEOUT", "300ms"), &url, "nothing was compared");
}
