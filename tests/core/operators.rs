//! What operators do to simulated machines. Each run must satisfy the checker `operators`, and take the expected way.

use std::collections::BTreeSet;

use lockstep_sim::scenario::Scenario;

use crate::simulation::{played, played_for};

/// `acts` are separated by semicolons, and each begins with its time.
fn lines_of(acts: &str) -> String {
    acts.split("; ").map(|act| act.replacen(' ', " operator ", 1) + "\n").collect()
}

fn trace_of(acts: &str) -> String {
    played(&format!("members 3\nuntil 38s\ndefaults server\nknob auto_rejoin 1\nknob spares 2\n{}", lines_of(acts)))
}

#[track_caller]
fn check(acts: &str, expected: &str) {
    let trace = trace_of(acts);
    assert!(trace.contains(expected), "{acts}: no {expected:?} in\n{trace}");
}

/// A time at which there is a leader, but no member has published itself since `since_ms`.
fn before_publication(acts: &str, since_ms: u64, by_ms: u64) -> u64 {
    first_after(&trace_of(acts), since_ms, "has published itself").0 - by_ms
}

/// Plays the scenario again, with one more act right after the last line of its trace that has this `event`.
fn interrupted(scenario: &str, event: &str, act: &str) -> String {
    let trace = played(scenario);
    let line = trace.lines().rfind(|line| line.contains(event)).expect(event);
    let at_s: f64 = line.split_whitespace().next().and_then(|word| word.parse().ok()).expect("a time");
    played(&format!("{scenario}\n{:.3}s operator {act}", at_s + 0.001))
}

/// The time and the machine of the first line after `since_ms` that has this `event`.
#[track_caller]
fn first_after(trace: &str, since_ms: u64, event: &str) -> (u64, u64) {
    let parse = |line: &str| {
        let mut words = line.split_whitespace();
        Some(((words.next()?.parse::<f64>().ok()? * 1_000.0).round() as u64, words.next()?.parse().ok()?))
    };
    let found = trace.lines().filter(|line| line.contains(event)).filter_map(parse).find(|it| it.0 > since_ms);
    found.unwrap_or_else(|| panic!("no {event:?} after {since_ms} ms in\n{trace}"))
}

#[test]
fn files_stay_beside_another_history() {
    check("4s save 1; 5s restore 1,2 from 1; 9s damage-log 3", "the files are of history");
    check("4s unmount 1,2,3; 9s mount 1; 11s damage-store 1", "it belongs to another history");
    check("4s isolate 1; 4s force 1; 6s unforce 1; 6s connect 1", "2 stops: it was removed");
}

/// The leader still has the entry when the two others ask for it, so both begin to rejoin.
#[test]
fn old_copies_stop_rejoining_if_their_leader_is_rolled_back_too() {
    let head = "members 3\nuntil 34s\ndefaults server\nknob auto_rejoin 1\nknob spares 1";
    let traces = [[1, 2, 3], [2, 3, 1], [3, 1, 2]].map(|[first, second, last]| {
        let acts = format!("5s image 1,2,3; 9.9s roll-back {first}; 9.9s roll-back {second}; 13s roll-back {last}");
        played(&format!("{head}\n{}", lines_of(&acts)))
    });
    assert!(traces.iter().any(|trace| trace.matches("asks for a repair").count() >= 2), "{traces:#?}");
}

/// Member 3 has had no entries before, so nobody knows it for an old copy. It takes what 1 and 4 lack from the leader.
#[test]
fn old_copies_wait_beside_a_copy_that_has_caught_up() {
    let head = "members 4\nuntil 24s\ndefaults server\nknob spares 4\nknob replay_seed 444719";
    let acts = "0s unmount 3; 2s image 3,4,1,2; 2s mount 3; 2.2s roll-back 3; 2.2s roll-back 4,1; 3.3s roll-back 2";
    let trace = played(&format!("{head}\n{}", lines_of(acts)));
    assert_eq!(trace.matches("does not start: this data directory is an old copy").count(), 2, "{trace}");
    assert!(!trace.contains("starts, life 3"), "{trace}");
}

/// The clone's process ends while it has the ID of the leader.
#[test]
fn a_leader_serves_after_its_clone_has_crashed() {
    let acts = lines_of("6s force 3; 6s unmount 1,2; 19s clone 1 from 3");
    let head = "members 3\nuntil 40s\ndefaults server\nknob spares 4\nknob auto_rejoin 1";
    // One of these choices is the power cut during the repair.
    let choices = String::from_iter((1..=1_000).map(|number| format!("forward #{number} late 33us\n")));
    let trace = played(&format!("{head}\n{acts}\n{choices}"));
    let died_ms = first_after(&trace, 19_000, "1 dies starting").0;
    first_after(&trace, died_ms, "3 acknowledges write");
}

/// A fetched store hides the rollback from the leader, which has seen requests of two later boots.
#[test]
fn a_member_serves_after_a_rollback_to_a_damaged_store() {
    let acts = lines_of("4s stop 3; 4s damage-store 3; 5s image 3; 5s start 3; 7s crash 3; 11s roll-back 3");
    let trace = played(&format!("members 3\nuntil 14s\ndefaults server\n{acts}"));
    assert_eq!(trace.matches("3 has published itself").count(), 4, "{trace}");
}

#[test]
fn a_member_of_the_same_history_is_repaired() {
    check("4s image 2; 7s roll-back 2", "2 puts its files aside");
    check("7s shrink-disk 1; 7s damage-log 1", "1 deletes its files");
    check("7s damage-store 1", "1 has fetched the store");
    check("9s damage-values 1", "1 is sound again");
}

#[test]
fn stale_flags_start_no_second_cluster() {
    check("7s flags 1 name 1; 7s wipe 1", "proposes ConfChangeAddLearnerNode");
    check("7s force 1; 7s wipe 1", "proposes ConfChangeAddLearnerNode");
    check("7s flags 4,5 name 1,4,5; 7s start 4,5", "describes a new cluster");
}

#[test]
fn no_force_and_no_empty_member_overrules_a_cluster() {
    let grown = "3s stop 2,3; 3s force 1; 5s wipe 2,3; 5s add 2; 12s add 3";
    let rivals = "3s stop 3; 3s isolate 2; 3s force 1,2";
    for (acts, after_s, expected) in [
        // The flag is left over, and its member is the first to return.
        (format!("{grown}; 15s stop 1; 18s stop 2,3; 18s start 1; 21s start 2,3"), 38, " 2 acknowledges write"),
        (format!("{grown}; 15s stop 2,3; 15s unforce 1; 15s crash 1; 18s force 1"), 38, " 1 acknowledges write"),
        ("3s force 1".to_owned(), 3, "cluster has a quorum"),
        (format!("{rivals}; 8s connect 2"), 8, "yields to its rival"),
        (
            format!("{rivals}; 8s unforce 1; 8s stop 1; 8s connect 2; 9s start 1"),
            8,
            "1 does not start: another survivor",
        ),
        ("7s replica 4; 10s wipe 1,2,3".to_owned(), 10, "calls this one"),
        ("7s replica 4; 10s stop 4; 10s wipe 1,2,3".to_owned(), 38, " 1 acknowledges write"),
    ] {
        let trace = played(&format!("members 3\nuntil 42s\ndefaults server\nknob spares 1\n{}", lines_of(&acts)));
        first_after(&trace, after_s * 1_000, expected);
    }
}

#[test]
fn empty_members_that_start_first_wait_for_a_restored_one() {
    let acts = "4s operator save 2\n5s operator wipe 1,3\n5s operator stop 2\n5s operator restore 2 from 2";
    for seed in 1..=4 {
        let head = format!("members 3\nuntil 12s\nknob replay_seed {seed}");
        let trace = played(&format!("{head}\n{acts}\n6.3s operator start 2"));
        assert_eq!(trace.matches("has published itself").count(), 6, "{trace}");
    }
}

/// The restored member is cut off between the survey of the empty ones and their boot.
#[test]
fn empty_members_keep_waiting_for_a_restored_one_that_falls_silent() {
    for cut_ms in (220..=260).step_by(10) {
        let acts = format!(
            "4s save 1; 5s stop 2,3; 5s restore 1 from 1; 5s wipe 2,3; 5.186s start 2,3; 6.{cut_ms}s isolate 1"
        );
        let head = "members 3\nuntil 13s\ndefaults server\nknob auto_rejoin 1";
        let trace = played(&format!("{head}\n{}", lines_of(&format!("{acts}; 10s connect 1"))));
        assert_eq!(trace.matches("has published itself").count(), 6, "{trace}");
    }
}

#[test]
fn a_change_that_cannot_finish_does_not_begin() {
    check("7s standby 4; 9s unmount 1; 12s mount 1", "--max-learners (1) is reached");
    let acts = lines_of("9s damage-values 1; 13s retain 1");
    let trace = played(&format!("members 3\nuntil 15s\ndefaults server\nknob auto_repair 0\n{acts}"));
    assert!(trace.contains("the data of m1 is damaged"), "{trace}");
}

#[test]
fn a_replacement_is_finished_although_the_volume_returns_in_its_middle() {
    let knobs = "members 3\nuntil 32s\ndefaults server\nknob auto_rejoin 1\n9s operator unmount 1";
    let trace = interrupted(knobs, "proposes ConfChangeRemoveNode", "mount 1");
    assert!(trace.contains("1 puts its files aside"), "{trace}");
}

/// Two replacements compete for the one place of a learner, so the sponsor of 4 fails after the removal.
#[test]
fn a_volume_that_returns_without_a_successor_rejoins() {
    let head = "members 5\nuntil 34s\ndefaults server\nknob auto_rejoin 1\nknob spares 4";
    let scenario = format!("{head}\n{}", lines_of("3s wipe 1; 3.003s unmount 4"));
    let undisturbed = played(&scenario);
    let (first_ms, _) = first_after(&undisturbed, 3_000, "proposes ConfChangeRemoveNode");
    let (second_ms, _) = first_after(&undisturbed, first_ms, "proposes ConfChangeRemoveNode");
    assert!(first_after(&undisturbed, second_ms, "proposes ConfChangeAddLearner").0 > second_ms + 100, "{undisturbed}");
    let trace = played(&format!("{scenario}{}ms operator mount 4", second_ms + 20));
    assert!(trace.contains("4 puts its files aside"), "{trace}");
}

/// The volume returns before the removal is applied everywhere, or long after it.
#[test]
fn a_member_rejoins_although_its_sponsor_crashes_after_the_removal() {
    let head = "members 3\nuntil 36s\ndefaults server\nknob spares 4\nknob auto_rejoin 1\n8s operator unmount 2";
    let (at_ms, sponsor) = first_after(&played(head), 8_000, "proposes ConfChangeRemoveNode");
    for wait_ms in [160, 1_960] {
        let acts = lines_of(&format!("{}ms crash {sponsor}; {}ms mount 2", at_ms + 20, at_ms + wait_ms));
        first_after(&played(&format!("{head}\n{acts}")), 30_000, " 2 acknowledges write");
    }
}

/// Two volumes are missing, and the third member starts just as the empty ones elect a leader. It took that leader's
/// entries for a proof of lost writes, and never started again. It also followed that leader, if it had once voted for
/// the same ID in the same term.
#[test]
fn an_empty_leader_stops_no_member_with_data() {
    for seed in 4..=7 {
        let head = format!("members 3\nuntil 15s\ndefaults server\nknob replay_seed {seed}\n");
        let head = head + &lines_of("4s stop 1; 4s unmount 2,3");
        let (elected_ms, _) = first_after(&played(&head), 4_000, "has published itself");
        for start_ms in elected_ms - 10..=elected_ms - 4 {
            let acts = lines_of(&format!("{start_ms}ms start 1; 10s stop 3; 10s mount 2"));
            first_after(&played(&format!("{head}{acts}")), 11_000, " 1 acknowledges write");
        }
    }
}

/// The third member is killed before its store has the publications of the first restore.
#[test]
fn a_second_restore_of_one_file_outlasts_a_former_member_whose_store_is_behind() {
    let head =
        "members 3\nuntil 10s\ndefaults server\nknob spares 4\nknob strict_reconfig 0\nknob replay_seed 473593\n";
    let head = head.to_owned() + &lines_of("2.25s save 3; 2.25s restore 3,1,2 from 3");
    let (published_ms, _) = first_after(&played(&head), 2_250, "has published itself");
    let (killed_ms, again_ms) = (published_ms + 190, published_ms + 370);
    let acts = format!("{killed_ms}ms unmount 2; {again_ms}ms restore 3 from 3; {again_ms}ms mount 2");
    let trace = played(&format!("{head}{}", lines_of(&format!("{acts}; {again_ms}ms restore 1 from 3"))));
    first_after(&trace, again_ms, " 1 has published itself");
}

#[test]
fn a_member_that_has_just_rejoined_gets_a_store() {
    let lines = "members 3\nuntil 30s\ndefaults server\nknob auto_rejoin 1\n7s operator damage-log 1";
    let trace = interrupted(lines, "1 starts as", "damage-store 1");
    assert!(trace.contains("1 has fetched the store"), "{trace}");
}

#[test]
fn a_replica_whose_volume_returns_late_rejoins() {
    check("7s replica 4; 10s unmount 4; 17s mount 4", "4 puts its files aside");
}

#[test]
fn a_volume_that_returns_with_a_damaged_store_rejoins() {
    check("3s damage-store 2; 3s unmount 2; 7s mount 2", "2 puts its files aside");
}

/// Both restores have one origin, and the second has no seal yet.
#[test]
fn a_second_restore_of_one_file_outlasts_a_restart() {
    let twice = "4s save 3; 4s restore 1,2,3 from 3; 9s restore 3 from 3; 11s restore 1 from 3";
    let at_ms = before_publication(twice, 11_000, 4);
    check(&format!("{twice}; {at_ms}ms stop 1; {at_ms}ms crash 3; 20s start 1"), "3 has published itself in history");
    check(&format!("{twice}; {at_ms}ms damage-store 3"), "3 does not start: the store member/snap/db is damaged");
}

/// With these seeds, the restored members have voted, but have no leader yet, when the former member returns.
#[test]
fn a_second_restore_of_one_file_outlasts_a_split_vote() {
    let acts = lines_of("3s save 1; 3s restore 1,2,3 from 1; 9s stop 3; 9s restore 1,2 from 1; 12s start 3");
    for seed in [10, 99] {
        let head = format!("members 3\nuntil 20s\ndefaults server\nknob replay_seed {seed}");
        let trace = played(&format!("{head}\n{acts}"));
        assert_eq!(trace.matches("has published itself").count(), 8, "{trace}");
    }
}

#[test]
fn a_fresh_restore_takes_nothing_from_the_former_cluster() {
    check("4s save 3; 6s restore 3 from 3; 6s damage-store 3", "3 does not start: the store member/snap/db is damaged");
    check("4s save 3; 4s wal-dir 1,2,3; 9s restore 1,2,3 from 3", "restored without --wal-dir");
}

/// A limit of the fault model: the restore stays out, also when the forced cluster is gone.
#[test]
fn a_forced_cluster_stops_a_new_restore_of_its_file() {
    let forced = "4s save 1; 4s restore 1,2,3 from 1; 9s stop 1,3; 9s force 2; 11s restore 1 from 1; 11s start 1,3; \
                  13s unforce 2";
    check(&format!("{forced}; 15s restore 2 from 1"), "1 does not start: a recovery has left it out");
}

/// The store lacks the first removals, so the second ones are appended, and then refused.
#[test]
fn a_cluster_that_is_forced_twice_can_grow() {
    check("4s stop 1,3; 4s force 2; 5.5s force 2; 8s wipe 3; 8s add 3", "2 proposes ConfChangeAddNode");
}

#[test]
fn a_volume_that_returns_with_an_empty_log_rejoins() {
    let waits = "4s save 1; 4s stop 2,3; 4s restore 1 from 1; 4s wipe 2,3; 6s start 2,3; 6.1s unmount 2";
    check(&format!("{waits}; 14s mount 2"), "2 puts its files aside");
}

/// The volume goes before its member has published itself, so an empty one runs under its ID.
#[test]
fn a_restored_volume_that_returns_is_an_old_copy() {
    let restored = "2s save 2; 2s restore 1,2,3 from 2";
    let at_ms = before_publication(restored, 2_000, 6);
    check(&format!("{restored}; {at_ms}ms unmount 2; 8s mount 2"), "restored from an old copy");
}

#[test]
fn a_wiped_member_gets_no_store_under_its_former_id() {
    let acts = "4s operator stop 1,2\n4s operator wipe 3\n8s operator damage-store 3\n8s operator start 1,2";
    let trace = played(&format!("members 3\nuntil 12s\ndefaults server\n{acts}"));
    assert!(trace.contains("has run before, with another data directory"), "{trace}");
}

#[test]
fn recovery_and_salvage_keep_acknowledged_writes() {
    check("4s stop 3; 7s damage-log 1,2; 7s start 3; 11s recover 3", "m1 may have acknowledged writes");
    check("7s stop 1,2; 11s recover 3", "3 is recovered");
    check("4s save 1; 4s restore 1,2,3 from 1; 12s salvage 1 from 1; 12s stop 1,2,3", "1 is salvaged");
}

#[test]
fn a_member_rejoins_only_beside_a_voter_that_has_all_values() {
    let head = "members 4\nuntil 25s\ndefaults server\nknob auto_repair 0\nknob auto_rejoin 1\nknob strict_reconfig 0";
    for (damaged, rejoins) in [("3,4", true), ("3,4,1", false)] {
        let acts = lines_of(&format!("2.8s unmount 2; 4.2s damage-values {damaged}; 4.2s mount 2"));
        let trace = played(&format!("{head}\n{acts}"));
        assert!(trace.contains("2 asks for a repair"), "{trace}");
        assert_eq!(trace.contains("2 puts its files aside"), rejoins, "{trace}");
    }
}

/// The quiet time begins when the last of these faults has ended.
#[test]
fn other_faults_hit_the_machines_of_an_operator() {
    let head = "members 3\nuntil 45s\ndefaults server\nknob auto_rejoin 1\n7s operator wipe 2";
    for (faults, is_judged) in [
        ("8s pause 1 for 3s\n9s one-way 3->1 for 2s\n12s crash-torn 3 for 1s", true),
        ("8s loss 1->3 200 permille for 4s\n8s stall 1 log for 3s", true),
        ("20s crash 1 for 30s\n20s kill 3 for 30s", false),
        ("15s crash 1 after 3 for 60s\n15s crash-torn 3 after 3 for 60s", false),
    ] {
        let (struck, marks) = played_for(&format!("{head}\n{faults}"), |report| (report.faults, report.marks));
        assert_eq!(struck.values().sum::<u64>(), 1 + faults.lines().count() as u64, "{faults}");
        assert_eq!(marks.contains_key("judged: fleet's member has rejoined"), is_judged, "{faults}");
    }
}

#[test]
fn each_promise_of_the_manual_is_judged() {
    let page = include_str!("../../docs/internals/promises.md");
    let listed = BTreeSet::from_iter(page.split('`').filter(|quoted| quoted.starts_with("fleet")));
    let mut judged = BTreeSet::new();
    for (until_s, acts) in [
        (37, "7s replica 4; 9s image 3; 10s damage-store 2; 14s roll-back 3"),
        (22, "7s replica 4; 10s stop 1,2,3; 13s recover 4; 17s start 1"),
        (12, "5s save 1; 7s restore 1,2 from 1"),
        (28, "3s image 1,2,3; 6s roll-back 1,2,3"),
        (14, "3s save 1; 3s restore 1,2,3 from 1; 7s clone 4 from 1; 12s salvage 2 from 1"),
        (23, "3s stop 2,3; 3s force 1; 5s wipe 2,3; 5s add 2; 12s add 3; 19s crash 1"),
        (14, "3s force 1; 5s stop 3; 5s isolate 2; 5s force 2; 9s connect 2"),
    ] {
        let head = format!("members 3\nuntil {until_s}s\ndefaults server\nknob auto_rejoin 1\nknob spares 1");

        let marks = played_for(&format!("{head}\n{}", lines_of(acts)), |report| report.marks).into_keys();
        judged.extend(marks.filter_map(|mark| mark.strip_prefix("judged: ")).filter(|it| it.starts_with("fleet")));
    }
    assert_eq!(Vec::from_iter(judged.symmetric_difference(&listed)), Vec::<&&str>::new());
}

/// Clients with users, locks and watches go on through a restore, a force and a rollback of all disks.
#[test]
fn each_history_has_the_usual_checkers() {
    let head = "members 3\nuntil 24s\ndefaults server\nknob users 1\nknob archive_ms 500\nknob data_check_ms 2000\n\
                knob think_most_ms 200\nknob api_server 5\nwork registers watch lock compaction";
    for acts in
        ["9s save 1; 12s restore 1,2,3 from 1", "10s stop 2,3; 12s force 1", "9s image 1,2,3; 12s roll-back 1,2,3"]
    {
        let trace = played(&format!("{head}\n{}", lines_of(acts)));
        first_after(&trace, 12_000, "begins history 1");
        first_after(&trace, 20_000, "acknowledges write");
        assert!(!trace.contains("the checkers of history 1 end"), "{acts}");
    }
}

/// Real images are never made at one moment.
#[test]
fn checkers_begin_again_after_a_rollback() {
    for acts in ["5s image 2; 5s roll-back 2", "5s image 1; 5.01s image 2; 5.02s image 3; 8s roll-back 1,2,3"] {
        let scenario = format!("members 3\nuntil 20s\ndefaults server\nwork lease\n{}", lines_of(acts));
        let notes = played_for(&scenario, |report| report.notes);
        let unjudged = notes.iter().find_map(|note| note.strip_prefix("only the checker `operators` has judged "));
        let count = unjudged.and_then(|rest| rest.split(' ').next()?.parse().ok());
        assert!(count.is_none_or(|count: u64| count < 20), "{acts}: {notes:?}");
    }
}

#[test]
fn wrong_lines_are_refused() {
    for (lines, expected) in [
        ("1s operator dance 1", "the acts are: stop start"),
        ("1s operator restore 1 from 4", "4 is not from 1 to 3"),
        ("1s operator wipe 1\n2s wipe 2 for 1s", "has only `operator` lines"),
    ] {
        let error = Scenario::parse(&format!("members 3\nuntil 9s\n{lines}")).unwrap_err();
        assert!(error.contains(expected), "{lines}: {error}");
    }
}
