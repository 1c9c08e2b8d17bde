//! Breaks clusters of real members, and does only what `doctor` prints, until it reports no problem.

mod operator;
mod site;

use lockstep::proto::etcdserverpb::MemberListRequest;
use lockstep_core::mvcc::read::Write as _;
use serde_json::Value;

use self::operator::Operator;
use self::site::{MIXED, Site, TLS, Write};
use crate::util::http::http_get;
use crate::util::request::{get, put};
use crate::util::wait::eventually;

const ALL: &[usize] = &[0, 1, 2];
const REJOIN: &str = "--auto-rejoin";
const NO_REPAIR: &str = "--auto-repair=false";
const STRICT: &str = "--strict-reconfig-check=true";
const WAL_DIR: &str = "--wal-dir=@.wal";
const BACKUPS: &str = "--backup-dir=@.backups";
const ARCHIVE: &str = "--archive-url=file://%/archive --archive-interval=100ms";

/// Each case has the number of members, their flags, the keys that even the best cure loses, and what breaks it.
macro_rules! drills {
    ($($name:ident: $size:expr, $flags:expr, $lost:expr, $break:expr;)*) => {
        $(#[test] fn $name() { check($size, $flags, &$lost, $break) })*
    };
}

drills! {
    a_lost_machine: 3, "", [], |s| s.lose(&[2]);
    two_emptied_members_of_five_with_tls: 5, TLS, [], |s| s.wipe(&[3, 4]);
    a_damaged_etcd_in_a_mixed_cluster: 3, MIXED, [], |s| s.stop(2).damage_log(&[2]).adopt(2);
    a_damaged_log_in_a_wal_dir: 3, WAL_DIR, [], |s| s.stop(2).damage_log(&[2]);
    a_destroyed_store: 3, "", [], |s| s.stop(2).destroy_store(2);
    two_members_with_a_damaged_value: 3, NO_REPAIR, [], |s| s.damage_value(0).damage_value(1);
    an_old_copy: 3, "--election-timeout=5000", [], Site::roll_back;
    a_cloned_disk: 3, "", [], |s| s.stop(0).copy(0).start(&[0]).await_health(0).wipe(&[2]).put_copy(0, 2);
    a_removed_member: 3, STRICT, [], |s| s.remove(2);
    a_member_that_was_never_started: 2, "", [], Site::add_learner;
    a_corruption_alarm: 3, "", [], |s| s.accuse(s.cluster.leader());
    a_member_with_another_hash: 3, "", [], |s| {
        // A member that joins a restored cluster gets a snapshot, and with it the key that no entry has.
        s.save().restore(ALL, "second").start(ALL).write("new");
        (0..2).for_each(|i| _ = s.stop(i).falsify(i, |store| _ = store.write().put("other".into(), "".into(), 0)));
        s.stop(2).falsify(2, |store| _ = store.write().put("first".into(), "".into(), 0)).start(ALL)
    };

    a_lost_quorum_with_users: 3, NO_REPAIR, ["late"],
        |s| s.enable_users().stop(0).write("late").lose(&[1, 2]).start(&[0]);
    a_deleted_last_copy_with_users: 3, NO_REPAIR, [], |s| s.enable_users().lose(&[1, 2]).delete(&[0]);
    a_lost_quorum_with_a_newer_archive: 3, ARCHIVE, [],
        |s| s.stop(0).write("late").await_archive().lose(&[1, 2]).start(&[0]);
    two_waiting_members_and_a_stale_one: 3, REJOIN, [],
        |s| s.stop(2).write("late").kill(ALL).damage_log(&[0, 1]).start(ALL);
    a_lost_machine_and_a_log_without_its_end: 3, REJOIN, ["late"],
        |s| s.stop(2).write("late").kill(ALL).lose(&[0]).destroy_log_end(1).destroy_store(1).start(&[2]);
    a_forced_cluster_whose_flag_stays: 3, "", [],
        |s| s.kill(ALL).add_flag(0, "--force-new-cluster").start(&[0]).await_health(0);
    three_damaged_logs: 3, "", [], |s| s.stop(0).write("late").kill(ALL).damage_log(ALL);

    a_single_member_with_a_damaged_log: 1, WAL_DIR, [], |s| s.stop(0).damage_log(&[0]);
    a_single_member_with_a_lost_value: 1, "", ["first"], |s| s.save().restore(&[0], "second").damage_value(0);
    a_single_member_whose_directory_is_deleted: 1, "", [], |s| s.delete(&[0]);
    a_volume_that_is_mounted_late: 1, "", [],
        |s| s.stop(0).copy(0).delete(&[0]).start(&[0]).await_health(0).delete(&[0]).put_copy(0, 0);
    the_loss_of_all_data_and_the_newest_backup: 1, BACKUPS, ["late"],
        |s| s.run("backups now").write("late").run("backups now").wipe(&[0]).damage_newest_backup();
    a_single_member_with_a_backup: 1, BACKUPS, [], |s| {
        s.save().restore(&[0], "second").start(&[0]).write("new").run("backups now");
        s.write("late").stop(0).destroy_store(0)
    };

    different_snapshots: 3, "", [],
        |s| s.save().write("late").save().restore(&[0], "second").restore(&[1, 2], "late").start(ALL);
    a_rolling_restore_after_one_member: 3, REJOIN, [],
        |s| s.save().write("late").restore(&[0], "second").start(&[0]).know_only(0);
    a_rolling_restore_that_is_finished: 3, "", ["late"],
        |s| s.save().write("late").restore(&[0], "second").start(&[0]).want_restore();
    an_old_member_beside_a_restored_cluster: 3, REJOIN, ["late"],
        |s| s.save().write("late").kill(ALL).restore(&[0, 1], "second").start(&[0, 1]).write("new").start(&[2]);
    a_restore_beside_old_wal_dirs: 3, WAL_DIR, ["late"], |s| s.save().write("late").restore(ALL, "second");
    a_majority_that_was_rolled_back: 3, "", [], |s| {
        s.kill(&[1, 2]).copy(1).copy(2).start(&[1, 2]).write("late");
        // The copies use that term again. If they wrote as many entries in it, Raft would take the logs for equal.
        (0..20).for_each(|_| s.cluster.set(0, "filler", ""));
        s.write("later").stop(0).wipe(&[1, 2]).put_copy(1, 1).put_copy(2, 2);
        // Their term must pass that of the lost writes.
        (0..3).for_each(|_| _ = s.start(&[1, 2]).await_health(1).await_health(2));
        s.start(&[0]).await_exit(0)
    };
    an_empty_cluster_beside_the_last_copy: 3, "", ["new"],
        |s| s.kill(ALL).wipe(&[0, 1]).start(&[0, 1]).write("new").start(&[2]);
}

fn check(size: usize, flags: &str, expected: &[&str], break_it: fn(&mut Site) -> &mut Site) {
    let Some(mut site) = Site::new(size, flags) else { return };
    let Operator { losses, transcript, .. } = Operator::cure(break_it(&mut site));
    println!("{transcript}");
    assert!(!transcript.is_empty(), "doctor has found nothing");
    let size = site.cluster.members.len();
    for i in 0..size {
        let page = eventually("a page", || http_get(&site.url(i), "/lockstep/recovery")).1;
        assert!(!page.contains(r#""force_new_cluster":true"#), "{page}");
    }
    for client in (0..size).map(|i| site.client(i)) {
        eventually("a put", || client.put(put("cured", "")));
        let members = eventually("a list", || client.member_list(MemberListRequest { linearizable: true })).members;
        assert_eq!(Vec::from_iter(members.iter().map(|member| member.is_learner)), vec![false; size]);
        let is_lost = |write: &&Write| {
            eventually("a read", || client.range(get(write.key))).kvs.first().is_none_or(|kv| kv.value != write.value)
        };
        let lost = Vec::from_iter(site.writes.iter().filter(is_lost));
        assert_eq!(Vec::from_iter(lost.iter().map(|write| write.key)), expected);
        for write in lost {
            assert!(losses.iter().any(|loss| announces(loss, write, &transcript)), "{}: {losses:?}", write.key);
        }
    }
}

fn announces(loss: &Value, write: &Write, transcript: &str) -> bool {
    let is_given_up = |i: &usize| loss["only_at"].as_array().is_some_and(|all| all.contains(&format!("m{i}").into()));
    loss["after_revision"].as_i64().is_some_and(|revision| write.revision > revision)
        || !write.holders.is_empty() && write.holders.iter().all(is_given_up)
        || loss["unreadable"] == true && transcript.contains(&format!("Lost: key {:?}", write.key))
}
