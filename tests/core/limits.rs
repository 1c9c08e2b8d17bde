//! A run says `ok` only if nothing was lost. Each case of a limit has a twin, in which the operator is careful.

use lockstep_sim::report::Verdict;
use lockstep_sim::scenario::Scenario;
use lockstep_sim::world::{Options, Script, run};

/// The limits that the run meets, each with whether it has lost writes. `lines` are separated by semicolons.
fn limits(lines: &str) -> Vec<(&'static str, bool)> {
    let text = format!("members 3; until 36s; defaults server; {lines}").replace("; ", "\n");
    match run(Script::Scenario(Scenario::parse(&text).unwrap()), Options::default()).verdict {
        Verdict::Ok => Vec::new(),
        Verdict::Limit(met) => met.0.iter().map(|(name, damage)| (*name, !damage.lost_writes.is_empty())).collect(),
        other => panic!("{lines}: {other:?}"),
    }
}

#[test]
fn a_loss_has_the_name_of_its_limit_and_its_twin_is_ok() {
    let rollback = "5s operator image 2; 6s operator stop 3; 10s operator stop 1";
    let returns = "11s operator start 3; 15s operator start 1";
    let stray = "load put every 100ms; 3s isolate 1 for 10s";
    let damage = "8.05s rot-wal 3 member/wal/0000000000000001.seg 150 bit 3 for 100ms; 8.05s crash 3 for 1s";
    for (lines, twin, expected) in [
        (
            &*format!("{rollback}; 10s operator roll-back 2; {returns}"),
            &*format!("{rollback}; 10s operator crash 2; {returns}"),
            ("a rolled-back disk votes", true),
        ),
        (
            "4s operator save 1; 8s operator restore 1,2,3 from 1",
            "4s operator save 1; 8s operator crash 1,2,3",
            ("an older snapshot is restored", true),
        ),
        (
            "4s operator stop 1; 8s operator stop 2,3; 8s operator force 1; 8s operator start 1",
            "4s operator stop 1; 8s operator stop 2,3; 8s operator force 2; 8s operator start 2; 9s operator start 1",
            ("a member is forced", true),
        ),
        (
            "4s operator save 1; 30s operator restore 1,2,3 from 1",
            "4s operator save 1; 35s operator crash 1,2,3",
            ("an older snapshot is restored", true),
        ),
        ("4s operator wipe 1,2,3", "4s operator wipe 1", ("an empty cluster starts", true)),
        ("4s operator stop 1,2", "4s operator stop 1", ("a majority is lost", false)),
        (&*format!("{stray}; 3s wipe 2 for 1s; 3s wipe 3 for 1s"), stray, ("an empty member is taken for new", false)),
        (
            &*format!("knob spares 3; knob auto_rejoin 1; 8s add 4 by 1; {damage}"),
            &*format!("knob spares 3; knob auto_rejoin 1; 6s add 4 by 1; {damage}"),
            ("a new voter waits for a member without a log", false),
        ),
    ] {
        assert_eq!(limits(lines), [expected], "{lines}");
        assert_eq!(limits(twin), [], "{twin}");
    }
}

/// Member 3 is cut off, so the wiped member is in each quorum. Its peer cannot know of its first start.
#[test]
fn a_wiped_member_that_is_taken_for_new_is_no_failure() {
    let taken = [("an empty member is taken for new", false)];
    for (wipe, expected) in [
        ("0s wipe 1 for 10ms", &[][..]),
        ("500ms wipe 2 for 10ms", &[]),
        ("knob auto_rejoin 1; 0s wipe 1 for 10ms", &[]),
        // It has voted by now.
        ("910ms wipe 1 for 10ms", &taken),
        ("910ms wipe 2 for 10ms", &taken),
        // It has acknowledged an entry, and stops when the leader says so.
        ("912ms wipe 2 for 10ms", &taken),
        // It has proposed its attributes, and does so again.
        ("914ms wipe 1 for 10ms", &taken),
    ] {
        assert_eq!(limits(&format!("{wipe}; 0s isolate 3 for 3s")), expected, "{wipe}");
    }
}

/// The simulator once took these members for new voters that wait for each other, and changed their flags.
#[test]
fn initial_members_that_meet_late_need_no_operator() {
    assert_eq!(limits("knob auto_rejoin 1; 0s isolate 3 for 30s"), []);
}
