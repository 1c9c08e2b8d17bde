//! Members of different histories have the same cluster ID, and leave each other alone.

use std::fs;
use std::path::Path;

use super::*;
use crate::recovery::one_command::at;

const STRANGER: &str = "belongs to another history";

pub(super) fn flag(member: &mut Process, name: &str) -> String {
    member.args_mut().iter().rfind(|flag| flag.starts_with(&format!("--{name}="))).expect("the flag").clone()
}

/// The runbook's restore of a stopped member, with `lockstepctl` or with this other program.
pub(super) fn restore(cluster: &mut Cluster, i: usize, words: &str, program: Option<&Path>) {
    let (dir, member) = (cluster.dir().to_owned(), &mut cluster.members[i]);
    let _ = fs::remove_dir_all(&member.data_dir);
    let names = ["name", "data-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];
    let mut command = Command::new(program.unwrap_or(Path::new(env!("CARGO_BIN_EXE_lockstepctl"))));
    command.current_dir(dir).args(["snapshot", "restore"]).args(words.split(' '));
    let done = command.args(names.map(|name| flag(member, name))).output().expect("the program");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    fs::write(&member.log_file, "").expect("the log");
}

/// Saves `good.db`, and then overwrites the key.
pub(super) fn save(cluster: &Cluster) {
    cluster.set(0, "key", "good");
    at(cluster, 0).ok("snapshot save good.db");
    cluster.set(0, "key", "bad");
}

#[track_caller]
fn assert_restored(cluster: &Cluster, members: &[usize]) {
    for i in members {
        assert_eq!(cluster.value(*i, "key").as_deref(), Some(&b"good"[..]), "member {i}");
    }
    assert!(cluster.members.iter().all(|member| !member.data_dir.join("damaged").exists()));
}

fn history(member: &Process) -> Option<String> {
    let page: serde_json::Value =
        serde_json::from_str(&http_get(&member.client_url(), "/lockstep/recovery")?.1).ok()?;
    Some(format!("{} {}", page["history_began"].as_str()?, page["history"].as_str()?))
}

#[track_caller]
fn await_history(cluster: &Cluster, beginning: &str) {
    eventually(beginning, || {
        let first = history(&cluster.members[0]).filter(|first| first.starts_with(beginning));
        first.is_some() && cluster.members.iter().all(|member| history(member) == first)
    });
}

#[test]
fn a_restore_of_one_member_after_the_other_holds_also_from_the_same_file_again() {
    let (mut cluster, _) = filled(&[REJOIN, "--strict-reconfig-check=false", "--corrupt-check-time=200ms"]);
    // The former cluster calls the ID removed that the restore brings back.
    wipe(&mut cluster.members[2]);
    cluster.members[2].spawn();
    await_whole(&mut cluster);
    save(&cluster);
    for _ in 0..2 {
        for i in [2, 1] {
            cluster.members[i].kill();
            restore(&mut cluster, i, "good.db", None);
            cluster.members[i].spawn();
            cluster.members[i].wait_for_log(STRANGER);
        }
        cluster.set(1, "later", "");
        assert_restored(&cluster, &[1, 2]);
        assert_eq!(at(&cluster, 0).ok("get key --consistency s"), "key\nbad\n");
        cluster.members[0].kill();
        restore(&mut cluster, 0, "good.db", None);
        cluster.members[0].spawn();
        await_whole(&mut cluster);
        assert_restored(&cluster, &[0]);
        await_history(&cluster, "restored");
        cluster.set(0, "key", "bad");
    }
}

#[test]
fn only_members_with_the_same_content_form_a_cluster_whichever_program_restores_them() {
    let Some(etcdutl) = Etcd::V37.program("etcdutl") else { return };
    let mut cluster = Cluster::lockstep(3, &[]);
    ["lease grant 600", "role add reader"].iter().for_each(|line| _ = at(&cluster, 0).ok(line));
    save(&cluster);
    at(&cluster, 0).ok("snapshot save bad.db");
    for raise in ["", " --bump-revision=1000 --mark-compacted"] {
        cluster.members.iter_mut().for_each(Process::kill);
        for (i, file, program) in [(0, "good.db", None), (1, "good.db", Some(&*etcdutl)), (2, "bad.db", None)] {
            restore(&mut cluster, i, &format!("{file}{raise}"), program);
            cluster.members[i].add_flags(&["--adopt-etcd-data"]);
            cluster.members[i].spawn();
        }
        cluster.members[2].wait_for_log(STRANGER);
        assert_restored(&cluster, &[0, 1]);
    }
}

#[test]
fn empty_members_do_not_outvote_a_restored_one() {
    let mut cluster = Cluster::lockstep(3, &[]);
    save(&cluster);
    for flag in ["--initial-cluster-state=existing", "--initial-cluster-state=new", REJOIN] {
        cluster.members.iter_mut().for_each(wipe);
        cluster.members.iter_mut().for_each(|member| member.add_flags(&[flag]));
        restore(&mut cluster, 0, "good.db", None);
        cluster.members[0].spawn();
        cluster.members[0].wait_for_log("serving peer traffic");
        cluster.members[1..].iter_mut().for_each(Process::spawn);
        await_whole(&mut cluster);
        assert_restored(&cluster, &[0, 1, 2]);
    }
}

#[test]
fn volumes_that_return_are_not_given_up_for_the_cluster_that_began_without_them() {
    let (mut cluster, _) = filled(&[REJOIN]);
    cluster.set(0, "key", "good");
    let volume = |member: &Process| member.data_dir.with_extension("volume");
    cluster.members.iter_mut().for_each(Process::kill);
    cluster.members.iter().for_each(|member| fs::rename(&member.data_dir, volume(member)).expect("the directory"));
    cluster.start_all();
    (0..30).for_each(|_| cluster.set(0, "key", "bad"));
    for member in &mut cluster.members[..2] {
        wipe(member);
        fs::rename(volume(member), &member.data_dir).expect("the directory");
        member.spawn();
        member.wait_for_log(STRANGER);
    }
    assert_restored(&cluster, &[0, 1]);
}

#[test]
fn a_member_whose_flags_name_only_itself_serves_no_second_cluster() {
    let mut cluster = Cluster::lockstep(1, &[REJOIN, "--strict-reconfig-check=false"]);
    for _ in 0..2 {
        let new =
            cluster.newcomer(&Vec::from_iter(0..cluster.members.len()), &[REJOIN, "--strict-reconfig-check=false"]);
        cluster.members[new].spawn();
        await_whole(&mut cluster);
    }
    save(&cluster);
    wipe(&mut cluster.members[0]);
    cluster.members[0].add_flags(&["--auto-rejoin=false"]);
    cluster.members[0].spawn();
    assert_eq!(cluster.members[0].wait_end().code(), Some(1));

    // After a restore, the cluster has another ID than these flags yield.
    cluster.members[1..].iter_mut().for_each(Process::kill);
    let [alone, all] = [0, 2].map(|i| flag(&mut cluster.members[i], "initial-cluster"));
    for i in 0..3 {
        cluster.members[i].add_flags(&[REJOIN, &all, "--initial-cluster-token=restored"]);
        restore(&mut cluster, i, "good.db", None);
    }
    cluster.start_all();
    wipe(&mut cluster.members[0]);
    cluster.members[0].add_flags(&[&alone]);
    cluster.members[0].spawn();
    await_whole(&mut cluster);
    assert_restored(&cluster, &[0]);
}

/// Only its log showed that the member was restored, so it put the restored store aside, and joined the former cluster.
#[test]
fn a_restored_member_without_a_readable_log_does_not_rejoin_its_former_cluster() {
    let (mut cluster, _) = filled(&[REJOIN, "--strict-reconfig-check=false"]);
    save(&cluster);
    cluster.members[2].kill();
    // The same damage in a member that has served is repaired.
    fs::write(segment(&cluster.members[2]), noise(8_192)).expect("the log");
    cluster.members[2].spawn();
    await_whole(&mut cluster);
    cluster.members[2].kill();
    restore(&mut cluster, 2, "good.db", None);
    let restored = &mut cluster.members[2];
    fs::write(segment(restored), noise(8_192)).expect("the log");
    restored.spawn();
    assert!(!restored.wait_end().success() && !restored.data_dir.join("damaged").exists(), "{}", restored.log());
}

#[test]
fn the_doctor_advises_no_repair_that_a_fresh_restore_refuses() {
    let mut cluster = Cluster::lockstep(3, &[]);
    save(&cluster);
    cluster.members.iter_mut().for_each(Process::kill);
    (0..3).for_each(|i| restore(&mut cluster, i, "good.db", None));
    let early = &mut cluster.members[2];
    early.spawn();
    eventually("it has noted its peers", || early.data_dir.join("member/peers.json").exists());
    early.kill();
    fs::write(early.data_dir.join(STORE_PATH), noise(8_192)).expect("the store");
    let said = at(&cluster, 0).run("doctor --data-dir m2.etcd").stdout;
    assert!(said.contains("next step: Start ") && !said.contains("It waits for a quorum"), "{said}");
    cluster.members[..2].iter_mut().for_each(Process::spawn);
    cluster.members[..2].iter_mut().for_each(Process::wait_ready);
    let said = at(&cluster, 0).run("doctor --data-dir m2.etcd").stdout;
    assert!(said.contains("next step: Replace "), "{said}");
}

#[test]
fn a_restored_store_does_not_start_on_the_former_log() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd");
    let wal_dir = format!("--wal-dir={}", cluster.dir().join("log").display());
    cluster.members[0].add_flags(&[&wal_dir]);
    cluster.start_all();
    save(&cluster);
    cluster.members[0].terminate();
    restore(&mut cluster, 0, "good.db", None);
    cluster.members[0].spawn();
    assert_eq!(cluster.members[0].wait_end().code(), Some(1));
    assert!(cluster.members[0].log().contains("restored without --wal-dir"));

    fs::remove_dir_all(cluster.dir().join("log")).expect("the former log");
    cluster.members[0].add_flags(&[REJOIN]);
    cluster.members[0].spawn();
    assert_eq!(cluster.members[0].wait_end().code(), Some(1));
    assert!(cluster.members[0].log().contains("--wal-dir is empty"));
}
