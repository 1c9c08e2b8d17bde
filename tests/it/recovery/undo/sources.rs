//! Old states from archives and snapshots, and the commands that `undo` prints.

use super::{keys, printed, rows, run_all};
use crate::recovery::archive::now;
use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::wait::eventually;

/// The archive is the folder `archive` of the cluster.
pub(super) fn archiving() -> (Cluster, Ctl) {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--archive-interval=50ms"]).expect("lockstepd is built");
    let flag = format!("--archive-url=file://{}/archive", cluster.dir().display());
    cluster.members[0].args_mut().push(flag);
    cluster.members[0].restart();
    let ctl = Ctl::of(&cluster);
    wait_archived(&cluster);
    (cluster, ctl)
}

pub(super) fn wait_archived(cluster: &Cluster) {
    let (ctl, status) = (Ctl::of(cluster), format!("archive status file://{}/archive", cluster.dir().display()));
    let range = format!("revisions 1 to {},", ctl.revision());
    eventually("the archive has the revision", || ctl.run(&status).stdout.contains(&range));
}

fn compact(ctl: &Ctl) {
    ctl.ok(&format!("compaction {}", ctl.revision()));
}

#[test]
fn an_archive_that_has_ended_does_not_stand_for_later_times_or_other_histories() {
    let (mut cluster, ctl) = archiving();
    run_all(&ctl, &["put /a old", "snapshot save old.db"]);
    wait_archived(&cluster);
    let member = &mut cluster.members[0];
    member.kill();
    member.args_mut().retain(|flag| !flag.starts_with("--archive"));
    member.restart();
    run_all(&ctl, &["put /a good", "put /b good"]);
    let (good, undo) = (keys(&ctl), format!("undo --prefix / --from archive --yes --to-time {}", now()));
    run_all(&ctl, &["del /b", &undo]);
    assert_eq!(keys(&ctl), good);
    compact(&ctl);
    ctl.fails(&undo, "revision 4");

    member.kill();
    std::fs::remove_dir_all(&member.data_dir).expect("a data directory");
    member.restart();
    run_all(&ctl, &["put /other 1", "put /more 1", "compaction 3"]);
    ctl.fails("undo --prefix / --archive-url archive --to-revision 2 --yes", "another history");
    let from_file = format!("undo --prefix / --from {}/old.db --yes", cluster.dir().display());
    let other = Cluster::lockstep(1, &[]);
    for (ctl, says) in [(ctl, "another history"), (Ctl::of(&other), "another cluster")] {
        assert!(ctl.fails(&from_file, "--allow-other-history").contains(says));
        ctl.ok(&format!("{from_file} --allow-other-history"));
        assert_eq!(keys(&ctl), "/a old ");
    }
}

#[test]
fn a_time_of_an_earlier_cluster_with_the_same_id_is_refused() {
    let (mut cluster, ctl) = archiving();
    ctl.ok("put /a old");
    wait_archived(&cluster);
    let then = now();
    ctl.ok("put /later 1");
    wait_archived(&cluster);
    cluster.members[0].kill();
    std::fs::remove_dir_all(&cluster.members[0].data_dir).expect("a data directory");
    cluster.members[0].add_flags(&["--bootstrap-beside-archive"]);
    cluster.members[0].restart();
    // The new timeline begins with a snapshot, which must not have the next puts.
    wait_archived(&cluster);
    run_all(&ctl, &["put /a 1", "put /a 2", "put /a new", "put /b new"]);
    wait_archived(&cluster);
    ctl.fails(&format!("undo --prefix / --archive-url archive --to-time {then} --yes"), "for other writes");
    assert_eq!(keys(&ctl), "/a new /b new ");
}

#[test]
fn printed_commands_work_after_a_compaction() {
    let (cluster, ctl) = archiving();
    let elsewhere = Ctl::within(&cluster.members[0].data_dir);
    run_all(&ctl, &["put /a 1", "put /b 1", "snapshot save old.db"]);
    let by_time = format!("--from archive --to-time {}", now());
    for from in [&by_time, "--from archive --to-revision 3", "--from old.db"] {
        ctl.ok("del --prefix /");
        wait_archived(&cluster);
        let said = ctl.ok(&format!("undo --prefix / {from} --yes"));
        run_all(&ctl, &["del /a", "put /b newer"]);
        compact(&ctl);
        let mut resume = printed(&said, "resume it with");
        if !from.contains("archive") {
            elsewhere.fails(&resume, "--include-deleted");
            resume += " --include-deleted";
        }
        elsewhere.fails(&resume, "! /b: changed after the plan");
        assert_eq!(keys(&ctl), "/a 1 /b newer ");
        if from.contains("archive") {
            elsewhere.ok(&printed(&said, "To undo it"));
            assert_eq!(keys(&ctl), "");
        }
    }
}

#[test]
fn a_plan_is_not_widened_because_the_archive_fails() {
    let (cluster, ctl) = archiving();
    run_all(&ctl, &["put /a 1", "put /later 1", "snapshot save old.db", "del /a", "del /later", "compaction 5"]);
    wait_archived(&cluster);
    let resume = "undo --prefix / --from old.db --archive-url archive --planned-at 4 --dry-run";
    assert!(ctl.ok(resume).starts_with("+ /a\n    1\nPlan"));
    for object in
        std::fs::read_dir(cluster.dir().join("archive/000001/log/000000000000/0000")).expect("a log").flatten()
    {
        // The leader's temporary files come and go.
        let mut bytes = std::fs::read(object.path()).unwrap_or_default();
        if bytes.pop().is_some() {
            std::fs::write(object.path(), bytes).expect("a shorter object");
        }
    }
    ctl.fails(resume, "make a new plan without --planned-at");
}

#[test]
fn printed_commands_have_tls_and_user_but_no_password() {
    let authority = Authority::new();
    let files = authority.issue("root", &["127.0.0.1"]);
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--bcrypt-cost=4"]).expect("lockstepd is built");
    cluster.members[0].secure(&files);
    cluster.start_all();
    let root = Ctl::of(&cluster).with("ETCDCTL_CACERT", &files.trusted_ca_file);
    let root = root.with("ETCDCTL_CERT", &files.cert_file).with("ETCDCTL_KEY", &files.key_file);
    run_all(&root, &["put /a 1", "put /b 1", "del --prefix /", "user add root:x", "user add ann:sesame", "role add r"]);
    run_all(&root, &["role grant-permission r read / --prefix", "role grant-permission r write /b"]);
    run_all(&root, &["user grant-role ann r", "auth enable"]);
    let ann = root.clone().with("ETCDCTL_USER", "ann:sesame");
    let other_member = ann.clone().with("ETCDCTL_ENDPOINTS", "unix://other:1");
    for shell in [&ann, &other_member, &Ctl::within(cluster.dir()).with("ETCDCTL_PASSWORD", "sesame")] {
        let said = ann.fails("undo --prefix / --to-revision 3 --yes", "! /a: etcdserver: permission denied");
        assert!(said.contains("--user=ann ") && !said.contains("sesame"), "{said}");
        assert_eq!(keys(&root), "/b 1 ");
        shell.ok(&printed(&said, "To undo it"));
        assert_eq!(keys(&root), "");
    }
}

#[test]
fn history_and_diff_read_an_archive_without_a_cluster() {
    let (mut cluster, ctl) = archiving();
    run_all(&ctl, &["put /a one", "put /b one"]);
    let then = now();
    run_all(&ctl, &["put /a two", "del /a", "put /b two", "compaction 6", "put /c new"]);
    wait_archived(&cluster);
    cluster.members[0].kill();
    let read = |command: &str| rows(&ctl.ok(&format!("{command} --archive-url archive")), true);
    assert_eq!(read("history /a"), ["2, -, put, /a, one", "4, -, put, /a, two", "5, -, delete, /a, "]);
    assert_eq!(read(&format!("history /b --from {then}")), ["6, -, put, /b, two"]);
    assert_eq!(read(&format!("diff --prefix / --from {then}")), ["5, deleted, /a", "6, changed, /b", "7, added, /c"]);
    assert_eq!(read("diff --prefix / --from 3 --to 4"), ["4, changed, /a"]);
}
