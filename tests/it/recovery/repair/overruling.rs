//! Neither `--force-new-cluster` nor an empty member overrules a cluster. Each test ends with the nearest correct
//! procedure.

use super::*;
use crate::recovery::one_command::at;
use crate::recovery::replace::add_learner;

const FORCE: &str = "--force-new-cluster";
const LAX: &str = "--strict-reconfig-check=false";

#[track_caller]
fn assert_refuses(member: &mut Process, said: &str) {
    std::fs::write(&member.log_file, "").expect("the log");
    member.spawn();
    assert_eq!(member.wait_end().code(), Some(1));
    let log = member.log();
    assert!(log.contains(said) && !log.contains("starting local member"), "{log}");
}

fn unforce(member: &mut Process) {
    member.args_mut().retain(|flag| flag != FORCE);
}

/// Three stopped members, of which the first two have the flag.
fn survivors() -> Cluster {
    let (mut cluster, _) = filled(&[]);
    cluster.members.iter_mut().for_each(Process::kill);
    cluster.members[..2].iter_mut().for_each(|member| member.add_flags(&[FORCE]));
    cluster
}

/// The first member has the flag left over, lacks the key `paid`, and is started alone.
fn left_over() -> Cluster {
    let mut cluster = Cluster::lockstep(3, &[FORCE]);
    cluster.set(0, "key", "");
    let note = cluster.members[0].data_dir.join("member/peers.json");
    eventually("the note", || std::fs::read_to_string(&note).is_ok_and(|it| it.contains(r#""has_force_flag":true"#)));
    cluster.members[0].kill();
    cluster.set(1, "paid", "");
    cluster.members[1..].iter_mut().for_each(Process::kill);
    cluster.members[0].spawn();
    cluster.members[0].wait_for_log("ignored --force-new-cluster");
    cluster
}

#[test]
fn a_left_over_flag_loses_no_write_after_a_power_cut() {
    let mut cluster = left_over();
    cluster.members[1..].iter_mut().for_each(Process::spawn);
    await_whole(&mut cluster);
    assert!(cluster.value(0, "paid").is_some());

    cluster.members.iter_mut().for_each(Process::kill);
    let member = &mut cluster.members[0];
    unforce(member);
    std::fs::write(&member.log_file, "").expect("the log");
    member.spawn();
    member.wait_for_log("starting local member");
    member.kill();
    member.add_flags(&[FORCE]);
    member.restart();
    assert_eq!(members(&cluster).len(), 1);
}

#[test]
fn one_of_two_voters_obeys_a_left_over_flag_only_if_it_has_outlived_the_other_one() {
    let mut cluster = Cluster::lockstep(2, &[FORCE]);
    let note = cluster.members[0].data_dir.join("member/peers.json");
    let noted = |text: &str| std::fs::read_to_string(&note).is_ok_and(|it| it.contains(text));
    eventually("the note", || noted(r#""has_force_flag":true"#));
    cluster.set(1, "paid", "");
    // The second one may have been forced after the first had ended.
    cluster.members.iter_mut().for_each(Process::kill);
    cluster.members[0].spawn();
    cluster.members[0].wait_for_log("ignored --force-new-cluster");
    unforce(&mut cluster.members[1]);
    cluster.members[1].restart();
    cluster.set(0, "later", "");
    assert_eq!(members(&cluster).len(), 2);

    cluster.members[1].kill();
    eventually("the note", || noted(r#""has_outlived_partner":true"#));
    cluster.members[0].restart();
    assert!(members(&cluster).len() == 1 && cluster.value(0, "paid").is_some());
}

#[test]
fn a_left_over_flag_does_not_hinder_the_recovery_command() {
    let cluster = left_over();
    eventually("the recovery", || at(&cluster, 0).attempt("cluster recover --yes"));
    assert_eq!(members(&cluster).len(), 1);
}

#[test]
fn a_force_is_refused_beside_a_majority_also_without_notes() {
    let (mut cluster, _) = filled(&[]);
    cluster.members[0].terminate();
    cluster.set(1, "paid", "");
    cluster.members[0].add_flags(&[FORCE]);
    assert_refuses(&mut cluster.members[0], "cluster has a quorum");
    // So is a directory that an etcd has left.
    std::fs::remove_file(cluster.members[0].data_dir.join("member/peers.json")).expect("the note");
    assert_refuses(&mut cluster.members[0], "cluster has a quorum");
    assert!(cluster.value(2, "paid").is_some());

    cluster.members[1..].iter_mut().for_each(Process::kill);
    cluster.members[0].restart();
    assert!(cluster.value(0, "key").is_some());
}

#[test]
fn a_force_is_refused_beside_a_longer_log() {
    let mut cluster = Cluster::lockstep(5, &[]);
    cluster.set(0, "key", "");
    cluster.members[0].terminate();
    cluster.set(1, "paid", "");
    cluster.members[2..].iter_mut().for_each(Process::kill);
    cluster.members[0].add_flags(&[FORCE]);
    assert_refuses(&mut cluster.members[0], "has a longer log");

    unforce(&mut cluster.members[0]);
    cluster.members[0].spawn();
    cluster.members[1].terminate();
    cluster.members[1].add_flags(&[FORCE]);
    cluster.members[1].restart();
    assert!(cluster.value(1, "paid").is_some());
}

#[test]
fn of_two_survivors_that_are_forced_at_once_one_serves() {
    let mut cluster = survivors();
    cluster.members[..2].iter_mut().for_each(Process::spawn);
    let loser = eventually("a refusal", || (0..2).find(|i| cluster.members[*i].log().contains("was forced too")));
    // If both have booted before they met, the loser stops as a member that is left out.
    let has_run = cluster.members[loser].log().contains("only one may serve");
    assert_eq!(cluster.members[loser].wait_end().code(), Some(if has_run { 0 } else { 1 }));
    let boots = cluster.members[loser].log().matches("starting local member").count();
    assert_eq!(boots, 1 + usize::from(has_run), "the log also has the boot before the force");
    assert!(cluster.value(1 - loser, "key").is_some());
    if !has_run {
        return assert_refuses(&mut cluster.members[loser], "was forced too");
    }
    std::fs::write(&cluster.members[loser].log_file, "").expect("the log");
    cluster.members[loser].spawn();
    cluster.members[loser].wait_end();
    assert!(!cluster.members[loser].log().contains("starting local member"));
}

#[test]
fn of_two_survivors_that_were_forced_in_turn_one_serves() {
    let mut cluster = survivors();
    cluster.members[0].restart();
    cluster.members[0].terminate();
    cluster.members[1].restart();
    unforce(&mut cluster.members[0]);
    assert_refuses(&mut cluster.members[0], "was forced too");

    // A paused member is silent, as behind a partition.
    cluster.members[1].signal(libc::SIGSTOP);
    cluster.members[0].restart();
    cluster.members[1].signal(libc::SIGCONT);
    let is_out = |i: &usize| cluster.members[*i].data_dir.join("member/left-out").exists();
    let loser = eventually("one yields", || (0..2).find(is_out));
    cluster.members[loser].wait_end();
    cluster.set(1 - loser, "later", "");
}

#[test]
fn empty_voters_do_not_bootstrap_while_their_replica_calls() {
    for voters in [1, 3] {
        let mut cluster = Cluster::lockstep(voters, &[LAX]);
        let replica = add_learner(&mut cluster, &["--replica"]);
        cluster.members[..voters].iter_mut().for_each(wipe);
        for voter in &mut cluster.members[..voters] {
            // On a busy machine, the replica may be late.
            eventually("the refusal", || {
                std::fs::write(&voter.log_file, "").expect("the log");
                voter.spawn();
                let said = || ["calls this one", "starting local"].into_iter().find(|it| voter.log().contains(it));
                let is_refused = eventually("a decision", said) == "calls this one";
                wipe(voter);
                is_refused
            });
        }
        cluster.members.remove(replica).kill();
        cluster.start_all();
        assert_eq!(cluster.value(0, "a"), None);
    }
}

#[test]
fn an_empty_voter_stops_for_a_replica_that_calls_late() {
    let mut cluster = Cluster::lockstep(1, &[LAX]);
    let replica = add_learner(&mut cluster, &["--replica"]);
    cluster.members[replica].terminate();
    wipe(&mut cluster.members[0]);
    cluster.members[0].restart();
    cluster.members[replica].spawn();
    assert_eq!(cluster.members[0].wait_end().code(), Some(1));
    let log = cluster.members[0].log();
    assert!(log.contains("bootstrapped a second cluster") && log.contains("member remove"), "{log}");

    // The operator may keep either cluster.
    cluster.members[replica].terminate();
    cluster.members[0].restart();
    cluster.set(0, "new", "");
    cluster.members[0].kill();
    cluster.members[replica].spawn();
    eventually("the recovery", || at(&cluster, replica).attempt("cluster recover --yes"));
    assert!(cluster.value(replica, "a").is_some());
}

#[test]
fn an_empty_member_does_not_bootstrap_beside_its_archive() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd");
    let url = format!("file://{}/archive", cluster.dir().display());
    cluster.members[0].add_flags(&[&format!("--archive-url={url}")]);
    cluster.start_all();
    cluster.set(0, "key", "");
    eventually("a snapshot", || at(&cluster, 0).attempt(&format!("archive verify {url}")));
    wipe(&mut cluster.members[0]);
    assert_refuses(&mut cluster.members[0], "has a cluster's data");
    cluster.members[0].add_flags(&["--bootstrap-beside-archive"]);
    cluster.members[0].restart();
    assert_eq!(cluster.value(0, "key"), None);
}
