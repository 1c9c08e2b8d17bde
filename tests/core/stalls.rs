//! Simulated clusters with default timeouts, whose disks or links stall. These figures are tighter than the general
//! bound of the checker `availability`.

use lockstep_sim::history::Outcome;
use lockstep_sim::report::Verdict;
use lockstep_sim::scenario::Scenario;
use lockstep_sim::timeline::Timeline;
use lockstep_sim::world::{Options, Script, run};

/// Runs a cluster with a fault from 3 s to 24 s. A client renews a lease throughout, and another one puts at the last
/// member. The lease must survive.
fn played(members: u64, fault: &str, seed: u64) -> Timeline {
    let puts: String = (0..40).map(|n| format!("{}ms client 2 at {members} put k {n}\n", 3_000 + 250 * n)).collect();
    let text = format!(
        "members {members}\nuntil 36s\nknob replay_seed {seed}\nknob request_timeout_ms 200
         2s client 1 at {members} grant 7 3\n2.1s client 1 at {members} attach held 1 7
         2.2s client 1 at {members} keep 7 every 1s\n3s {fault} for 21s\n{puts}29s client 1 at {members} get held"
    );
    let scenario = Scenario::parse(&text).expect(fault);
    let report = run(Script::Scenario(scenario), Options { keep_timeline: true, ..Options::default() });
    assert_eq!(report.verdict, Verdict::Ok, "{fault}");
    let timeline = report.timeline.expect("it was to be kept");
    let last = timeline.operations.last().and_then(|get| get.outcome.as_ref()).expect("an answer");
    assert!(last.to_string().starts_with("read held=1"), "{fault}: {last}");
    timeline
}

#[test]
fn a_stalled_leader_is_replaced_within_four_seconds() {
    let faults = ["stall 1 log", "stall 1 store", "stall 1 disk", "drop-large 1->* above 48 bytes"];
    for (seed, fault) in (1..).zip(faults) {
        let timeline = played(3 + 2 * (seed % 2), fault, seed);
        let elected = timeline.roles.iter().find(|change| change.role == "StateLeader" && change.member != 1);
        assert!(elected.is_some_and(|change| change.at_us < 7_000_000), "{fault}: {elected:?}");
        for put in timeline.operations.iter().filter(|put| put.client == 2 && put.from_us >= 7_000_000) {
            assert!(matches!(put.outcome, Some(Outcome::Done { .. })), "{fault}: {put:?}");
        }
    }
}

#[test]
fn a_leader_stays_if_all_disks_are_slow() {
    for (members, fault) in [(3, "slow-disks by 1s"), (3, "slow-disks by 10s"), (1, "stall 1 disk")] {
        let timeline = played(members, fault, 1);
        assert!(timeline.roles.iter().all(|change| change.term <= 2), "{fault}");
    }
}

/// Five members need a round of heartbeats for each read, and all their disks are busy.
#[test]
fn a_read_waits_for_no_fsync() {
    for (members, fsync_ms) in [(3, 20), (3, 80), (5, 40), (5, 80)] {
        let puts =
            String::from_iter((0..200).map(|n| format!("{}ms client {} at 1 put k {n}\n", 3_000 + 7 * n, 2 + n % 30)));
        let gets = (0..30).map(|n| format!("{}ms client 1 at {} get other\n", 3_300 + 31 * n, 1 + n % members));
        let text = format!(
            "members {members}\nuntil 12s\nknob clients 32\n2.5s slow-disks by {fsync_ms}ms for 4s\n{puts}{}",
            String::from_iter(gets)
        );
        let scenario = Scenario::parse(&text).expect("a scenario");
        let report = run(Script::Scenario(scenario), Options { keep_timeline: true, ..Options::default() });
        assert_eq!(report.verdict, Verdict::Ok);
        let operations = report.timeline.expect("it was to be kept").operations;
        let waits =
            operations.iter().filter(|get| get.client == 1).map(|get| get.to_us.expect("an answer") - get.from_us);
        let longest_us = waits.max().expect("reads");
        assert!(longest_us < 10_000, "{longest_us} µs with {members} members, and fsyncs of {fsync_ms} ms");
    }
}

#[test]
fn timers_do_not_pile_up_behind_a_late_step_of_apply() {
    for step in 1..=3 {
        crate::simulation::played(&format!("members 3\nuntil 12s\nknob store_commit_ms 10\napply 3 #{step} late 4s"));
    }
}

#[test]
fn a_wiped_member_without_pre_vote_stays_out_after_two_starts() {
    let trace = crate::simulation::played(
        "members 3\nuntil 36s\nknob spares 1\nknob pre_vote 0
         3s client 1 at 2 put k 1.1\n5s kill 1 for 10s\n9s client 1 at 2 put k 1.2
         9.5s kill 2 for 12s\n9.6s wipe 3 for 100ms\n14s kill 3 for 100ms\n20s client 1 at 1 get k",
    );
    assert!(trace.contains("has already been bootstrapped"), "{trace}");
}
