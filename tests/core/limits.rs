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
    ] {
        assert_eq!(limits(lines), [expected], "{lines}");
        assert_eq!(limits(twin), [], "{twin}");
    }
}
