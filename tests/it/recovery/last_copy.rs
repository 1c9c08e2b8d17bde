//! A replica has the last copy of writes, because all voters have lost their volumes or returned to old copies.

use std::fs;

use super::one_command::at;
use super::repair::copy_dir;
use super::two_sites::{page, sites};
use crate::util::cluster::{Cluster, Member};
use crate::util::release::{LOG_RELEASES, write_until_released};
use crate::util::wait::eventually;

/// Starts all voters on empty directories. The last member is the replica.
fn empty_voters(cluster: &mut Cluster) {
    let (replica, voters) = cluster.members.split_last_mut().expect("members");
    eventually("the note of its peers", || replica.data_dir.join("member/peers.json").exists());
    voters.iter_mut().for_each(Member::kill);
    for voter in voters {
        fs::remove_dir_all(&voter.data_dir).expect("a data directory");
        voter.add_flags(&["--replica-peer-urls", &replica.peer_url()]);
        voter.spawn();
    }
}

#[test]
fn empty_voters_wait_for_a_damaged_replica_until_it_is_emptied() {
    let mut cluster = sites(1, 1, &["--auto-rejoin"]);
    // So the replica does not call the voter.
    at(&cluster, 0).ok(&format!("member update {:x} --peer-urls unix://former:1", cluster.member_id(0)));
    let dir = cluster.members[1].data_dir.clone();
    eventually("the note", || fs::read_to_string(dir.join("member/peers.json")).is_ok_and(|it| it.contains("former")));
    cluster.members.iter_mut().for_each(Member::kill);
    fs::write(dir.join("member/snap/db"), [7; 8192]).expect("a store");
    cluster.members[1].spawn();
    empty_voters(&mut cluster);
    eventually("it waits", || page(&cluster, 0, "/status.json").contains("does not serve, but may have"));
    cluster.members[1].kill();
    fs::remove_dir_all(dir).expect("a data directory");
    cluster.members[1].spawn();
    assert_eq!(cluster.value(0, "a"), None);
}

#[test]
fn empty_voters_join_a_restored_one_beside_the_former_replica() {
    let mut cluster = sites(3, 1, &["--auto-rejoin"]);
    let ctl = at(&cluster, 0);
    ctl.ok("snapshot save backup.db");
    cluster.set(0, "a", "2");
    cluster.value(3, "a");
    empty_voters(&mut cluster);
    (0..3).for_each(|voter| eventually("it waits", || page(&cluster, voter, "/status.json").contains("a learner")));
    let (restored, kind, first) = (cluster.dir().join("restored"), cluster.kind, &mut cluster.members[0]);
    first.kill();
    let names = ["--name=", "--initial-cluster=", "--initial-advertise-peer-urls="];
    let mut flags = first.args_mut().clone();
    flags.retain(|flag| names.iter().any(|name| flag.starts_with(name)));
    ctl.ok(&format!("snapshot restore backup.db --data-dir restored {}", flags.join(" ")));
    first.switch_to(kind, &restored);
    first.spawn();
    (0..3).for_each(|voter| assert_eq!(cluster.value(voter, "a"), Some("1".into())));
    assert_eq!(at(&cluster, 3).ok("get a --consistency s"), "a\n2\n");
}

#[test]
fn a_replica_refuses_a_snapshot_that_lacks_its_writes() {
    // The voter's copy is at revision 3. It has the keys `a` and `b`.
    for (lost, later) in [
        ("", "put a 2;del b;put c 1"),
        ("", "put a 2;del b;put b 2;put c 1;compaction 7"),
        ("put a 2", ""),
        // If an entry arrives before its commit, the log records that commit only with the next entry.
        ("put only-in-log 1;lease grant 900", ""),
        ("put a 2", "put a 3"),
        ("put c 1", "del a"),
        ("put a 2", "put b 2;put b 3;compaction 5"),
        ("del a", "put b 2;put a 2;compaction 5"),
        ("put c 1", "put d 1;put d 2;compaction 5"),
    ] {
        let mut cluster = sites(1, 1, &[]);
        let (ctl, copy) = (at(&cluster, 0), cluster.dir().join("copy"));
        let run = |lines: &str| lines.split_terminator(';').for_each(|line| drop(ctl.ok(line)));
        run("put b 1");
        cluster.members[0].terminate();
        copy_dir(&cluster.members[0].data_dir, &copy);
        cluster.members[0].restart();
        run(lost);
        let had = eventually("the replica's keys", || at(&cluster, 1).attempt("get a z"));
        cluster.members[1].terminate();
        if lost.contains("only-in-log") {
            fs::remove_file(cluster.members[1].data_dir.join("member/snap/db")).expect("a store");
        }
        cluster.members[0].kill();
        cluster.members[0].switch_to(cluster.kind, &copy);
        cluster.members[0].add_flags(&["--snapshot-count=10", "--snapshot-catchup-entries=1", LOG_RELEASES]);
        cluster.members[0].restart();
        run(later);
        let grant = || run("lease grant 900");
        // The voter's log overtakes the replica's.
        (0..8).for_each(|_| grant());
        write_until_released(&cluster, &[0], grant);
        cluster.members[1].spawn();
        eventually("the snapshot", || {
            let log = cluster.members[1].log();
            // Without its store, the member does not know yet that it is a replica. So it also compares its log.
            log.contains("received and saved database snapshot")
                || lost.contains("only-in-log") && log.contains("has another entry")
        });
        if lost.is_empty() {
            assert!(cluster.value(1, "c").is_some());
            continue;
        }
        assert!(!cluster.members[1].wait_end().success(), "{lost}; {later}");
        assert!(cluster.members[1].data_dir.join("member/diverged.json").exists());
        cluster.members[0].kill();
        cluster.members[1].add_flags(&["--force-new-cluster"]);
        cluster.members[1].restart();
        assert_eq!(at(&cluster, 1).ok("get a z"), had);
    }
}
