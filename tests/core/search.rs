//! How the swarm reaches rare states: traps, variations, small sizes, connections that end, and slow transfers.

use lockstep_sim::knobs::{Knobs, Profile};
use lockstep_sim::program::main_with;
use lockstep_sim::report::{Report, Verdict};
use lockstep_sim::runner;
use lockstep_sim::scenario::Scenario;
use lockstep_sim::world::{Options, Script, run};

use crate::simulation::played;

/// A short run whose only faults are crashes.
fn crashing(change: impl FnOnce(&mut Knobs)) -> Report {
    let mut knobs = Knobs::draw(1, 3, 30_000, Profile::Calm);
    (knobs.faults, knobs.fault_every_ms, knobs.fault_most_ms) = (["crash".to_owned()].into(), 1_000, 100);
    change(&mut knobs);
    let report = run(Script::Seed { seed: 1, knobs }, Options { keep_trace: true, ..Options::default() });
    assert_eq!(report.verdict, Verdict::Ok);
    report
}

#[test]
fn marks_set_off_faults_that_the_record_replays() {
    runner::fresh(|| {
        let trapped = crashing(|knobs| (knobs.trap_permille, knobs.sizes_seed) = (1_000, 1));
        assert!(trapped.faults["crash"] > crashing(|_| {}).faults["crash"] + 5, "{:?}", trapped.faults);
        let record = Scenario::parse(&trapped.scenario.to_string()).unwrap();
        assert_eq!(run(Script::Scenario(record), Options::default()).trace_hash, trapped.trace_hash);
    });
}

#[test]
fn a_variation_leaves_its_run_at_the_fork() {
    runner::fresh(|| {
        let [plain, forked] = [0, 5_000_000].map(|at_us| crashing(|knobs| knobs.fork1_us = at_us).trace.unwrap());
        let (_, first) = plain.lines().zip(forked.lines()).find(|(one, other)| one != other).expect("they differ");
        assert!(first.trim_start().starts_with("5.000000 fault crash"), "{first}");
    });
}

#[test]
fn variations_do_not_depend_on_the_cores_and_replay_from_their_command() {
    let rows = |line: &str| {
        let mut out = Vec::new();
        assert_eq!(main_with(format!("{line} --json").split(' '), &mut out, &mut Vec::new()), 0, "{line}");
        Vec::from_iter(String::from_utf8(out).unwrap().lines().map(str::to_owned))
    };
    let [one, two] = [1, 2].map(|jobs| rows(&format!("swarm --seeds 1..2 --vary 2 --until 30s --jobs {jobs}")));
    assert_eq!((one.len(), &one), (4, &two));
    let command = one[3].split('"').find_map(|text| text.strip_prefix("lockstep-sim ")).unwrap();
    assert!(command.contains("--knob fork1_us="), "{command}");
    assert_eq!(rows(command), one[3..]);
}

#[test]
fn a_follower_keeps_a_write_for_the_next_leader_only_if_its_connection_has_ended() {
    for (fault, outcome) in [("kill", "done"), ("crash", "unknown")] {
        let head = "members 3\nuntil 18s\nknob request_timeout_ms 4000";
        let trace = played(&format!("{head}\n2s {fault} 1 for 5s\n2.1s client 1 at 2 put k 1\n"));
        assert!(trace.contains(&format!("is told #1: {outcome}")), "{fault}\n{trace}");
    }
}

#[test]
fn a_transfer_breaks_off_with_its_connection() {
    let puts: String = (0..60).map(|n| format!("{}ms client 1 at 1 put k {n}\n", 2_000 + 40 * n)).collect();
    let trace = played(&format!(
        "members 3\nuntil 18s\nknob log_slack_entries 0\nknob log_catch_up_entries 0\nknob store_commit_ms 100\n\
         knob transfer_most_ms 1\n{puts}2s isolate 3 for 3s\n6s disconnect 1->3 for 2s\nforward #1 late 2s\n"
    ));
    let (before, after) = trace.split_once("1->3 snapshot breaks off").unwrap_or_else(|| panic!("{trace}"));
    assert!(!before.contains("3 Installed:") && after.contains("3 Installed:"), "{trace}");
}
