//! Simulated clusters under plain `cargo test`: some seeds, their records, and the included scenarios. They run
//! without madsim, the deterministic runtime that `sim/src/sandbox.rs` describes.
//!
//! `make chaos` runs many seeds, and `lockstep-sim` analyses a single one. These tests check that the simulation is
//! deterministic: a seed always gives the same run, and the record of a run gives the same run again without random
//! decisions. Every included scenario must end as its `expect` line says.

use std::fs;
use std::path::Path;

use lockstep_sim::knobs::{Knobs, Profile};
use lockstep_sim::report::Report;
use lockstep_sim::runner;
use lockstep_sim::scenario::{Expect, Scenario};
use lockstep_sim::world::{Options, Script, run};
use lockstep_testing::skip::{skip, soak_only};
use lockstep_testing::soak;

const UNTIL_MS: u64 = 30_000;

fn of_seed(seed: u64, members: u64, profile: Profile) -> Report {
    run(Script::Seed { seed, knobs: Knobs::draw(seed, members, UNTIL_MS, profile) }, Options::default())
}

fn passed(report: &Report) {
    if !report.verdict.has_passed() {
        panic!(
            "seed {:?}: {:?}\n{}\nthe end of the trace:\n{}",
            report.seed, report.verdict, report.knobs, report.trace_tail
        );
    }
}

#[test]
fn seeds_pass_in_clusters_of_every_size() {
    for (seed, members) in soak::cases([(2, 3)], [(1, 5), (3, 1)]) {
        runner::fresh(|| {
            let report = of_seed(seed, members, Profile::Swarm);
            passed(&report);
            assert!(report.acknowledged > 100, "seed {seed}: only {} operations", report.acknowledged);
            assert!(!report.faults.is_empty(), "seed {seed}: no fault struck");
        });
    }
}

#[test]
fn the_calm_profile_has_no_faults() {
    runner::fresh(|| {
        let report = of_seed(5, soak::fixed_or(1, 3), Profile::Calm);
        passed(&report);
        assert_eq!(report.faults.values().sum::<u64>(), 0, "{:?}", report.faults);
    });
}

#[test]
fn a_seed_and_its_record_give_the_same_run() {
    let Some(()) = soak_only() else { return };
    let seed = 7;
    runner::fresh(|| {
        let first = of_seed(seed, 5, Profile::Swarm);
        passed(&first);
        let again = of_seed(seed, 5, Profile::Swarm);
        assert_eq!(first.trace_hash, again.trace_hash, "seed {seed} is two worlds");
        assert_eq!((first.events, &first.faults), (again.events, &again.faults));
        // The record is printed and parsed before it is run, because its text must contain every random decision.
        let record = Scenario::parse(&first.scenario.to_string()).expect("a record can be read");
        let played = run(Script::Scenario(record), Options::default());
        passed(&played);
        assert_eq!(first.trace_hash, played.trace_hash, "the record of seed {seed} is another world");
    });
}

#[test]
fn scenarios_end_as_expected() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../sim/scenarios");
    let mut seen = 0;
    for entry in fs::read_dir(&folder).expect("the scenarios are there") {
        let path = entry.expect("a file").path();
        let text = fs::read_to_string(&path).expect("a scenario can be read");
        seen += 1;
        let has_run = runner::fresh(|| {
            let scenario = Scenario::parse(&text).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
            if scenario.knobs.mutation.is_some() && !lockstep_core::mutation::COMPILED_IN {
                return false;
            }
            let expect = scenario.expect.clone();
            let report = run(Script::Scenario(scenario), Options::default());
            let came = report.verdict.signature().map_or(Expect::Pass, Expect::Fail);
            assert_eq!(came, expect, "{}: {:?}", path.display(), report.verdict);
            true
        });
        if !has_run {
            skip("this build has no deliberate bugs (give make TEST_FEATURES=simulation)");
        }
    }
    assert!(seen >= 8, "{seen} scenarios");
}

/// Runs a scenario that must pass, and returns its trace.
pub(crate) fn played(text: &str) -> String {
    played_for(text, |report| report.trace.expect("the trace is kept"))
}

pub(crate) fn played_for<T: Send>(text: &str, part: fn(Report) -> T) -> T {
    runner::fresh(|| {
        let scenario = Scenario::parse(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
        let report = run(Script::Scenario(scenario), Options { keep_trace: true, ..Options::default() });
        passed(&report);
        part(report)
    })
}

fn puts(count: u64, from_ms: u64, members: u64) -> String {
    let line = |n| format!("{}ms client 1 at {} put k{} 1.{n}\n", from_ms + 40 * n, n % members + 1, n % 7);
    (0..count).map(line).collect()
}

#[test]
fn members_that_join_a_restored_cluster_receive_its_data() {
    // Number of members, the member that starts without data (0: none), and the added member.
    for (members, without, added) in [(1, 0, 2), (3, 0, 4), (3, 1, 4), (3, 3, 4)] {
        let text = format!(
            "members {members}\nuntil 18s\nknob spares 1\nknob restored_puts 40\nknob restored_without {without}\n{}\
             6s add {added} by 2\n6s learner {added} by 1\n",
            puts(20, 2_000, members)
        );
        let trace = played(&text);
        let sent = |id: u64| trace.lines().any(|line| line.contains(&format!(" {id} Installed:")));
        assert!(
            sent(added),
            "{members} members: the restored data is not in the log, so a snapshot must be sent\n{trace}"
        );
        assert!(
            (1..=members).all(|id| sent(id) == (id == without)),
            "{members} members, {without} begins with nothing"
        );
        assert!(trace.contains("put k0=1.0"), "it accepts writes");
    }
}

#[test]
fn clients_from_before_a_restore_find_none_of_their_leases() {
    let trace = played("members 3\nuntil 18s\nknob restored_puts 10\nknob former_clients 20\n");
    let answers: Vec<&str> =
        trace.lines().filter(|line| line.contains(" keep-alive ") && line.ends_with(" s")).collect();
    assert!(answers.len() >= 5 && answers.iter().all(|line| line.ends_with(": 0 s")), "{answers:#?}");
    assert!(trace.contains("former client revokes lease"));
}

#[test]
fn a_member_follows_while_it_installs_a_snapshot() {
    let head =
        "members 3\nuntil 18s\nknob log_slack_entries 0\nknob log_catch_up_entries 0\nknob store_commit_ms 100\n";
    let text = format!("{head}{}2s isolate 3 for 3s\ninstall 3 #1 late 2s\n", puts(100, 2_000, 2));
    let trace = played(&text);
    let at = |what: &str| {
        let line = trace.lines().find(|line| line.contains(what)).unwrap_or_else(|| panic!("no line says {what:?}"));
        line.split_whitespace().next().and_then(|time| time.parse::<f64>().ok()).expect("a time")
    };
    let (begins, ends) = (at("3 installs a snapshot, and will for 2s"), at("3 Installed:"));
    assert!((ends - begins - 2.0).abs() < 0.001, "from {begins} to {ends}");
    let meanwhile = trace.lines().filter(|line| line.contains("3->1 MsgHeartbeatResp"));
    let times = meanwhile.filter_map(|line| line.split_whitespace().next()?.parse::<f64>().ok());
    assert!(times.filter(|time| (begins..ends).contains(time)).count() > 10);
}

/// The history of the v2 API has 1,000 events. A watch that asks for an earlier one is answered with error 401.
#[test]
fn a_watch_of_the_v2_api_needs_the_history() {
    let writes: String =
        (0..1_002).map(|n| format!("{}ms client 1 at 1 v2-put /a value {n}\n", 1_500 + 5 * n)).collect();
    let text = format!(
        "members 1\nuntil 18s\n{writes}\
         12s client 2 at 1 v2-wait /a waitIndex 5\n12.1s client 2 at 1 v2-wait /a waitIndex 6\n"
    );
    let trace = played(&text);
    for answer in ["error 401 the requested history has been cleared [6/5] 1005", "set /1/a \"2\" 6 6 was \"1\" 5 5"] {
        assert!(trace.contains(answer), "{answer:?} is missing");
    }
}

/// A member loses power while it receives a snapshot. The simulator must notice that the member has stopped.
/// Otherwise it never restarts the member, and the member's watcher waits forever (seed 7700859 of a swarm).
#[test]
fn a_power_failure_while_a_snapshot_arrives_stops_the_member() {
    let trace = played(include_str!("../../sim/scenarios/crash-while-receiving.scenario"));
    let lines = [
        " arrives, MsgSnap",
        "3 crashes, everything unsynced is lost",
        "stream 1 ends: its member is gone",
        "3 starts, life 2",
        "3 Installed:",
        "hears of watcher 1: 4 events",
    ];
    let mut rest = &*trace;
    for line in lines {
        let (_, behind) = rest.split_once(line).unwrap_or_else(|| panic!("{line:?} does not come next\n{trace}"));
        rest = behind;
    }
}

/// The first member that applies a revision may be unable to read this revision back. The simulator must record
/// this revision nevertheless. Otherwise its watch checker reports that the member has invented the event of this
/// revision.
#[test]
fn a_member_with_an_unreadable_store_sends_new_events_to_watchers() {
    let text = "members 3
until 12s
knob store_cache_bytes 4096
knob store_commit_ms 2500

1s        client 1 at 1 watch 1 a to z
1.1s      client 2 at 1 put a 1
4s        read-error 1 member/snap/db for 1s
4.2s      client 2 at 1 put b 2
4.3s      client 2 at 1 put c 3
5.5s      client 2 at 1 put d 4
";
    let trace = played(text);
    for event in ["2:a:put", "3:b:put", "4:c:put", "5:d:put"] {
        assert!(trace.contains(&format!("hears of watcher 1: 1 events {event}")), "{event} is not received\n{trace}");
    }
}

/// Slow disks delay a revocation and a grant of the same ID, so that the first lease's checkpoint follows both.
#[test]
fn a_checkpoint_of_a_former_lease_is_set_back() {
    let (marks, trace) = played_for(
        "members 3\nuntil 8s\nknob lease_checkpoint_ms 2000\n3s client 1 at 1 grant 7 60\n\
         4.7s slow-disks by 500ms for 1s\n4.8s client 1 at 1 revoke 7\n4.9s client 2 at 1 grant 7 60",
        |report| (report.marks, report.trace.expect("the trace is kept")),
    );
    assert!(marks.contains_key("checkpoint of a former lease set back"), "{trace}");
    assert!(trace.contains("checkpoint 7:0]"), "{trace}");
}

/// The member is killed between two fragments of a response.
#[test]
fn a_watcher_that_resumes_within_a_response_receives_all_of_it() {
    let (marks, trace) = played_for(
        "members 3\nuntil 8s\nknob watch_fragment_bytes 10\n3s client 1 at 2 watch 1 k to l fragment\n\
         3.3s client 2 at 1 call txn if version k1 = 0 then put k1 2.1 and put k2 2.2 end\n\
         3.5s kill 2 for 1s\n4s client 1 at 3 resume 1\nstream 1 #3 late 1s",
        |report| (report.marks, report.trace.expect("the trace is kept")),
    );
    assert!(marks.contains_key("fragments dropped because their stream had ended"), "{trace}");
    assert!(trace.contains("hears of watcher 1: 2 events 2:k1:put 2:k2:put"), "{trace}");
}
