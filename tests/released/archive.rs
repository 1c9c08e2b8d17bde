//! This build and the releases continue and restore each other's archives.

use std::path::Path;
use std::sync::Arc;

use super::{RELEASES, unpack};
use crate::cluster::membership::Writer;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::wait::eventually;
use crate::util::{oracle, process};

/// The first two releases had no archive.
const ARCHIVING: &[&str] = RELEASES.split_at(2).1;

/// Checks that the archive has the cluster's state, in one timeline without a gap.
fn check_unbroken(ctl: &Ctl, archive: &str) {
    ctl.ok(&format!("archive drill {archive}"));
    eventually("one range of revisions", || {
        let status = ctl.json(&format!("archive status {archive}"));
        if status[1].is_null() && status[0]["ranges"][1].is_null() { Ok(()) } else { Err(status.to_string()) }
    });
}

/// Checks that the previous release's `lockstepctl` restores the state of the cluster, and stops that cluster.
fn check_restored_by_previous(ctl: &Ctl, archive: &str, cluster: &mut Cluster) {
    let Some(program) = oracle::previous().map(|server| server.with_file_name("lockstepctl")) else { return };
    if !program.is_file() {
        return oracle::missing("the lockstepctl of the previous release");
    }
    let drilled = ctl.json(&format!("archive drill {archive}"));
    cluster.members.iter_mut().for_each(|member| _ = member.terminate());
    for command in ["verify", "restore --keep-revision --output restored.db"] {
        let line = format!("archive {command} {archive}");
        let ended = process::command(&program, cluster.dir(), &Vec::from_iter(line.split(' ')), &[]).output();
        let ended = ended.expect("the program runs");
        assert!(ended.status.success(), "{line}: {}", String::from_utf8_lossy(&ended.stderr));
    }
    assert_eq!(ctl.json("hashkv restored.db")["hash"], drilled["hash"]);
}

#[test]
fn a_released_member_continues_its_archive() {
    for release in ARCHIVING {
        let data = unpack(release, &["packed", "archive", "archive-key.txt"]);
        let (url, key) = (format!("file://{}/archive", data.path().display()), data.path().join("archive-key.txt"));
        let keys = std::fs::read_to_string(&key).expect("the key");
        let recipient = keys.split_whitespace().find(|word| word.starts_with("age1")).expect("the public key");
        let flags = ["--archive-url", &url, "--archive-recipient", recipient, "--archive-retention=0s"];
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &flags).expect("lockstepd is built");
        cluster.members[0].switch_to(Kind::Lockstepd, &data.path().join("packed"));
        cluster.members[0].restart();
        cluster.set(0, "after", "the upgrade");
        let (ctl, archive) = (Ctl::of(&cluster), format!("{url} --identity {}", key.display()));
        check_unbroken(&ctl, &archive);
        check_restored_by_previous(&ctl, &archive, &mut cluster);
    }
}

#[test]
fn an_archive_goes_on_through_an_upgrade_and_the_way_back() {
    let Some(old) = oracle::previous() else { return };
    let new = process::lockstepd();
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[]).expect("lockstepd is built");
    let url = format!("file://{}/archive", cluster.dir().display());
    for member in &mut cluster.members {
        member.add_flags(&["--archive-url", &url, "--archive-interval=50ms", "--archive-snapshot-interval=1s"]);
        member.run_as(&old);
    }
    cluster.start_all();
    let ctl = Ctl::of(&cluster);
    eventually("a snapshot", || ctl.attempt(&format!("archive verify {url}")));
    let urls = cluster.members.iter().map(|member| member.client_url()).collect();
    let writer = Writer::start(Arc::new(parking_lot::Mutex::new(urls)));
    // Each exchanged member leads, so each build continues what the other one has written.
    let steps: [(usize, &Path); 5] = [(0, &new), (0, &old), (0, &new), (1, &new), (2, &new)];
    for (at, program) in steps {
        cluster.members[at].terminate();
        cluster.members[at].run_as(program);
        cluster.members[at].restart();
        eventually("the member leads", || ctl.attempt(&format!("move-leader {:x}", cluster.member_id(at))));
        writer.progress();
        check_unbroken(&ctl, &url);
    }
    writer.finish(0);
    ctl.ok(&format!("archive verify {url}"));
    check_restored_by_previous(&ctl, &url, &mut cluster);
}
