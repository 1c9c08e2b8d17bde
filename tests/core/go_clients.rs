//! What clients that require a leader see. The checker `no-leader` judges the times in each of these runs.

use lockstep_sim::knobs::{Knobs, Profile};
use lockstep_sim::runner;
use lockstep_sim::scenario::Scenario;
use lockstep_sim::world::{Options, Script, run};

use crate::simulation::played;

fn scenario(lines: &str) -> String {
    format!("members 3\nuntil 15s\ndefaults server\ngo-clients 1\n{lines}\n1.5s client 1 at 1 watch 1 k")
}

#[test]
fn no_leader_is_said_only_after_its_time() {
    // The lines, a text in the trace, and whether anybody hears `no leader`.
    for (lines, expected, is_said) in [
        ("2s kill 1 for 1s\n2.004s client 1 at 2 put k v", "hears of watcher 1: 1 events", false),
        ("2s isolate 1 for 7s", "1 ends watchers {1}", true),
        ("2s isolate 1 for 4s\n8s client 1 at 2 put k v", "hears of watcher 1: 1 events", false),
        ("2s isolate 2 for 7s\n3.5s client 1 at 2 put k v", "#2: refused etcdserver: no leader", true),
        ("2s isolate 2 for 7s\n3.5s client 2 at 2 put k v", "timed out", false),
    ] {
        let trace = played(&scenario(lines));
        assert_eq!((trace.contains(expected), trace.contains(": no leader")), (true, is_said), "{lines}");
    }
}

#[test]
fn the_checker_objects_in_both_directions() {
    if lockstep_testing::skip::lacks_deliberate_bugs() {
        return;
    }
    for (lines, place) in [
        ("no-leader-at-once\n2s kill 1 for 1s", "watch ended too early"),
        ("no-leader-at-once\n2s isolate 2 for 7s\n3.5s client 1 at 2 put k v", "request refused too early"),
        ("leaderless-watch-stays\n2s isolate 1 for 7s", "watch stays without a leader"),
        ("no-check-quorum\n2s isolate 1 for 7s", "cut-off member keeps its leader"),
    ] {
        runner::fresh(|| {
            let scenario = Scenario::parse(&scenario(&format!("mutation {lines}"))).unwrap();
            let verdict = run(Script::Scenario(scenario), Options::default()).verdict;
            assert_eq!(verdict.signature(), Some(format!("no-leader: {place}")));
        });
    }
}

#[test]
fn a_record_keeps_the_kind_of_its_clients() {
    runner::fresh(|| {
        let mut knobs = Knobs::draw(1, 3, 9_000, Profile::Calm);
        (knobs.faults, knobs.fault_every_ms) = (["kill".to_owned()].into(), 500);
        let first = run(Script::Seed { seed: 1, knobs }, Options::default());
        let text = first.scenario.to_string();
        assert!(text.contains("\ngo-clients 1,3"));
        let again = run(Script::Scenario(Scenario::parse(&text).unwrap()), Options::default());
        assert_eq!(first.trace_hash, again.trace_hash);
    });
}
