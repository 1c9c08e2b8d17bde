//! Members start on copies of their disks, as volume snapshots and `rsync` make them.

use std::fs;

use super::*;
use crate::recovery::replace::add_learner;

/// A sole voter uses its term again for certain. Its log overtakes the follower's, so Raft finds no conflict.
#[test]
fn a_member_stops_if_its_leader_has_used_a_term_again() {
    let mut cluster = Cluster::lockstep(1, &["--strict-reconfig-check=false"]);
    add_learner(&mut cluster, &[]);
    let copy = cluster.dir().join("copy");
    cluster.members[0].kill();
    copy_dir(&cluster.members[0].data_dir, &copy);
    cluster.members[0].restart();
    cluster.set(0, "lost", "1");
    let read = RangeRequest { key: "lost".into(), serializable: true, ..Default::default() };
    eventually("the key", || cluster.client(1).range(read.clone()).is_ok_and(|answer| answer.count == 1));
    cluster.members[1].terminate();
    cluster.members[0].kill();
    cluster.members[0].switch_to(Kind::Lockstepd, &copy);
    cluster.members[0].restart();
    (0..10).for_each(|n| cluster.set(0, "later", n.to_string()));

    let follower = &mut cluster.members[1];
    follower.spawn();
    assert!(!follower.wait_end().success() && follower.log().contains("as after a start from volume snapshots"));
    assert!(follower.data_dir.join("member/diverged.json").exists());
}

/// The nearest correct procedure. The copies differ in age, but are of one term.
#[test]
fn copies_without_an_election_between_them_start() {
    let mut cluster = Cluster::lockstep(3, &["--log-level=debug"]);
    let leader = cluster.leader();
    for i in [1, 2, 0].map(|step| (leader + step) % 3) {
        if i != leader {
            cluster.set(leader, "key", i.to_string());
        }
        cluster.members[i].kill();
    }
    let checks = |member: &Process| member.log().matches("NoDifference").count();
    let before = Vec::from_iter(cluster.members.iter().map(checks));
    cluster.start_all();
    eventually("the checks", || cluster.members.iter().zip(&before).filter(|(it, n)| checks(it) > **n).count() >= 2);
    await_whole(&mut cluster);
}

#[test]
fn segments_of_an_earlier_copy_are_removed_only_if_the_store_has_their_entries() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd");
    let path = |dir: &Path, sequence: u64| dir.join(WAL_DIR).join(format!("{sequence:016x}.seg"));
    let [early, late] = ["early", "late"].map(|name| cluster.dir().join(name));
    cluster.start_all();
    cluster.members[0].terminate();
    copy_dir(&cluster.members[0].data_dir, &early);
    cluster.members[0].restart();
    while !path(&cluster.members[0].data_dir, 3).exists() {
        cluster.set(0, "large", noise(1 << 20));
    }
    let value = noise(200);
    cluster.set(0, "last", &value);
    await_stored(&cluster.members[0], &value);
    cluster.members[0].terminate();
    copy_dir(&cluster.members[0].data_dir, &late);

    for (steps, refusal) in [
        ("early-segment", None),
        ("early-segment gap", None),
        ("early-segment early-store", Some("is damaged")),
        ("gap early-store", Some("is missing")),
        ("damage", Some("is damaged")),
    ] {
        let dir = cluster.dir().join(steps);
        copy_dir(&late, &dir);
        for step in steps.split(' ') {
            let done = match step {
                "early-segment" => fs::copy(path(&early, 1), path(&dir, 1)).map(drop),
                "early-store" => fs::copy(early.join(STORE_PATH), dir.join(STORE_PATH)).map(drop),
                "gap" => fs::remove_file(path(&dir, 2)),
                _ => fs::File::options().write(true).open(path(&dir, 1)).and_then(|it| it.write_all_at(b"wrong", 200)),
            };
            done.expect(step);
        }
        let member = &mut cluster.members[0];
        let before = member.log().len();
        member.switch_to(Kind::Lockstepd, &dir);
        member.spawn();
        if refusal.is_some() {
            assert!(!member.wait_end().success(), "{steps}");
        } else {
            assert_eq!(cluster.value(0, "last").as_deref(), Some(&value[..]), "{steps}");
            cluster.members[0].terminate();
        }
        let log = cluster.members[0].log().split_off(before);
        assert!(log.contains(refusal.unwrap_or("the store has those entries")), "{steps}: {log}");
        assert_eq!(path(&dir, 1).exists(), refusal.is_some(), "{steps}");
    }
}
