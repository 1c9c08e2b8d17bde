//! Checks the descriptions of the deliberate bugs in `src/core/mutation/`: each has a name and a source (an issue or
//! a paper), and refers to existing checkers, faults and knobs.
//!
//! The command `lockstep-sim mutants` checks that the simulator finds these bugs. A bug counts as found only if one
//! of the checkers in its description reports it. The command then repeats the runs without the faults in the
//! description, to show that these faults reveal the bug. So a misspelt name would make the results wrong.

use std::collections::BTreeSet;

use lockstep_core::Mutation;
use lockstep_sim::knobs::Knobs;
use lockstep_sim::scenario::Scenario;
use lockstep_sim::{check, fault, marks};

/// Names that a description may always use. `process` and `panic` are no checkers: the simulator itself reports
/// these failures.
const BESIDE_THE_CHECKERS: &[&str] = &["process", "panic", "linearizability", "expect", "operators"];

#[test]
fn labels_refer_to_existing_checkers_faults_and_knobs() {
    let plain = Knobs::plain(5, 30_000);
    let checkers: BTreeSet<&str> = check::all(&plain).iter().map(|checker| checker.name()).collect();
    let mut names = BTreeSet::new();
    for mutation in Mutation::ALL {
        let name = mutation.name();
        assert!(names.insert(name), "two mutations are called {name}");
        let is_plain = name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
        assert!(is_plain, "{name} is not like ack-before-fsync");
        assert_eq!(Mutation::parse(name), Some(*mutation), "{name} is not found by its name");
        assert!(mutation.about().len() > 10 && mutation.source().len() > 5, "{name} says too little about itself");
        assert!(!mutation.checkers().is_empty(), "{name} can never be killed");
        for checker in mutation.checkers() {
            let is_known = checkers.contains(checker) || BESIDE_THE_CHECKERS.contains(checker);
            assert!(is_known, "{name} refers to the missing checker {checker}");
        }
        for kind in mutation.trigger() {
            assert!(fault::kind(kind).is_some(), "{name} refers to the missing fault {kind}");
        }
        let mut knobs = Knobs::plain(mutation.members(), 30_000);
        for (knob, value) in mutation.knobs() {
            knobs.set(knob, *value).unwrap_or_else(|error| panic!("{name}: {error}"));
        }
    }
    assert_eq!(Mutation::parse("ack-before-fsync-"), None);
    assert!(names.len() >= 20, "there are only {} deliberate bugs", names.len());
}

#[test]
fn a_scenario_names_any_bug() {
    for name in Mutation::ALL.iter().map(|mutant| mutant.name()) {
        let text = format!("members 3\nuntil 6s\nmutation {name}\nwork bank\n");
        let scenario = Scenario::parse(&text).unwrap();
        assert_eq!((scenario.to_string(), scenario.knobs.mutation), (text, Mutation::parse(name)));
    }
}

#[test]
fn marks_have_one_name_each() {
    let all: Vec<&str> = marks::REQUIRED.iter().chain(marks::OTHERS).copied().collect();
    let different: BTreeSet<&str> = all.iter().copied().collect();
    assert_eq!(all.len(), different.len());
    assert!(marks::REQUIRED.len() >= 40, "only {} marks are required", marks::REQUIRED.len());
}
