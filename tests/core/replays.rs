//! A hand-written scenario behaves as a real cluster would, and no checker objects to a cluster that is correct.

use lockstep_core::ports::dice::Dice;
use lockstep_sim::choices::{Choices, ElectionDice, Exception};
use lockstep_sim::knobs::{Knobs, Profile};
use lockstep_sim::report::{Report, Verdict};
use lockstep_sim::scenario::Scenario;
use lockstep_sim::world::{Options, Script, run};

fn replay(text: &str) -> Report {
    let scenario = Scenario::parse(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    run(Script::Scenario(scenario), Options { keep_trace: true, ..Options::default() })
}

/// Returns the trace of a scenario that must pass.
fn passed(text: &str) -> String {
    let report = replay(text);
    assert_eq!(report.verdict, Verdict::Ok, "{text}");
    report.trace.expect("the trace is kept")
}

fn timeouts(lines: &[&str], member: u64) -> Vec<u64> {
    let exceptions: Vec<Exception> = lines.iter().map(|line| Exception::parse(line).expect(line)).collect();
    let dice = ElectionDice::new(Choices::record(&exceptions));
    (0..1_000).map(|_| dice.roll(member, 10)).collect()
}

#[test]
fn election_timeouts_are_uniform_and_independent() {
    let all: Vec<Vec<u64>> = (1..=9).map(|member| timeouts(&[], member)).collect();
    for (at, one) in all.iter().enumerate() {
        assert_eq!(one[0] == 0, at == 0, "member 1 alone times out first");
        for ticks in 0..10 {
            let count = one.iter().filter(|drawn| **drawn == ticks).count();
            assert!((60..140).contains(&count), "member {}: {count} times {ticks}", at + 1);
        }
        for other in &all[..at] {
            let equal = one.iter().zip(other).filter(|(one, other)| one == other).count();
            assert!((60..140).contains(&equal), "member {}: {equal} timeouts of another member", at + 1);
        }
    }
    let mut pinned = all[1].clone();
    pinned[1] = 7;
    assert_eq!(timeouts(&["election 2 #2 waits 7"], 2), pinned, "a line changes one timeout");
}

#[test]
fn a_split_vote_does_not_repeat() {
    let trace = passed(
        "members 7\nuntil 18s\n3s isolate 1 for 9s\n3s isolate 5 for 9s\n3s isolate 6 for 9s
         8s client 1 at 7 put k 1\nelection 2 #2 waits 0\nelection 7 #2 waits 0",
    );
    assert!(trace.contains("is told #1: done"));
}

#[test]
fn any_key_may_have_a_lease() {
    let cases = [
        "attach k 1 7; get k",
        "attach k 1 7; put other 1",
        "attach held0 1 7; get held0 serializable",
        "put k 0; get k; attach k 1 7; range a z; cas k 1 2; get k",
        "put k 0; attach k 1 7; revoke 7; get k; put other 1; range a z",
        "put a 0; attach k 1 7; transfer a 0 1 and k 1 2; attach k 3 7; delete k; get a",
        "swap k 1; enter lock/a 7; range a z; put other 1",
    ];
    for operations in cases {
        let lines: String = operations.split("; ").map(|line| format!("1.6s client 1 at 1 {line}\n")).collect();
        // The lease expires before the last read.
        passed(&format!("members 3\nuntil 9s\n1.5s client 1 at 1 grant 7 2\n{lines}5.5s client 1 at 2 range a z"));
    }
}

#[test]
fn only_a_client_that_keeps_asking_must_make_progress() {
    let head = "members 2\nuntil 30s\nknob safety_ms 10000\nknob core_ms 10000\nknob rest_ms 10000\n";
    let lost = "9.9s drop 2->1 MsgProp for 99ms\n9.994s client 1 at 2 put a 1\n10.003s client 1 at 1 get b\n";
    passed(&format!("{head}{lost}"));
    passed(&format!("{head}{lost}16s client 1 at 1 get b"));
    let outage = replay(&format!("{head}{lost}11s isolate 1 for 9s\n16s client 1 at 1 put a 2"));
    assert_eq!(outage.verdict.signature().as_deref(), Some("progress: no progress"));
}

#[test]
fn random_faults_of_links_act_unless_they_were_recorded() {
    let cases = [
        ("loss", "*->* 1000 permille", "(lost)"),
        ("loss", "1->2 300 permille", "(lost)"),
        ("duplicate", "1->2 300 permille by 5ms", "(twice)"),
    ];
    for (kind, rest, note) in cases {
        let text =
            |head: &str| format!("members 3\nuntil 9s\n{head}\n2s {kind} {rest} for 3s\n3s client 1 at 1 put a 1");
        let report = replay(&text(""));
        let trace = report.trace.as_deref().expect("the trace is kept");
        assert!(trace.matches(note).count() > 2, "{kind} {rest}");
        assert_eq!(trace.contains("is told #1: done"), !rest.starts_with('*'), "{kind} {rest}");
        assert_eq!(replay(&report.scenario.to_string()).trace_hash, report.trace_hash);
        assert_ne!(replay(&text("knob replay_seed 1")).trace_hash, report.trace_hash);
        assert!(!passed(&text(&format!("faults {kind}"))).contains(note), "a record lists the affected messages");
    }
    let reordered = |head: &str| passed(&format!("members 3\nuntil 6s\n{head}\n2s reorder 1->2 by 50ms for 1s"));
    assert_ne!(reordered(""), reordered("faults reorder"));
}

#[test]
fn the_longest_pause_or_delay_may_be_zero() {
    let mut knobs = Knobs { safety_ms: 1_500, core_ms: 0, rest_ms: 0, ..Knobs::draw(1, 3, 30_000, Profile::Calm) };
    (knobs.clients, knobs.think_most_ms) = (1, 0);
    (knobs.late_permille, knobs.slow_fsync_permille, knobs.late_stage_permille) = (500, 500, 500);
    let report = run(Script::Seed { seed: 1, knobs }, Options::default());
    assert!(!matches!(report.verdict, Verdict::Fail { checker: "panic", .. }), "{:?}", report.verdict);
}
