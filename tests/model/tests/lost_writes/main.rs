//! Checks the rule by which a member proposes a lost write again, in every reachable state of three members and one
//! write.
//!
//! The origin sends a proposal for one term. It declares the proposal lost, and proposes the request again, only if
//!
//! 1. it has seen a committed entry of a later term,
//! 2. the proposal was in none of the committed entries that it has seen,
//! 3. it has accepted no snapshot since it sent the proposal, and
//! 4. it has heard the promise of that term's leader, or was that leader.
//!
//! It relies on the receivers:
//!
//! 5. A forwarded proposal is appended only in the term that it names.
//! 6. A leader that has promised never passes a bound proposal on.
//! 7. A stamp is accepted once.
//! 8. No release passes on a proposal for a term that it led before a restart.
//!
//! The model shares no code with the server. It has no membership changes, no batches of proposals, and no disk that
//! loses entries.
//!
//! Three terms give 1.4 million states, and four give 31 million in `make soak`. If any one condition is removed, the
//! model checker finds a write that is applied twice.

mod raft;
mod rule;

use stateright::{Checker, HasDiscoveries, Model};

use self::rule::{AT_MOST_ONCE, Flaw, Rule};

#[test]
fn a_write_that_is_proposed_again_commits_at_most_once() {
    let is_soak = std::env::var("LOCKSTEP_SOAK").is_ok_and(|value| value != "0");
    let terms = if is_soak { 4 } else { 3 };
    let checker = Rule { terms, flaw: None }.checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join();
    println!("{terms} terms: {} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn without_any_one_condition_a_write_commits_twice() {
    // Each case has the number of the condition, its flaw, and the steps of the shortest counterexample.
    let cases = [
        (1, Flaw::LaterTermSuffices, 7),
        (1, Flaw::UncommittedEntrySuffices, 7),
        (2, Flaw::CommittedEntriesIgnored, 12),
        (3, Flaw::SnapshotIgnored, 13),
        (4, Flaw::PromiseNotNeeded, 14),
        (5, Flaw::AppendedInAnyTerm, 10),
        (6, Flaw::PromiseBroken, 14),
        (7, Flaw::StampAcceptedTwice, 8),
        (8, Flaw::PassedOnAfterRestart, 10),
    ];
    for (condition, flaw, steps) in cases {
        let checker = Rule { terms: 2, flaw: Some(flaw) }.checker().spawn_bfs().join();
        let path = checker.discovery(AT_MOST_ONCE).unwrap_or_else(|| panic!("{flaw:?} causes no duplicate"));
        let actions = path.into_actions();
        println!("condition {condition}, {flaw:?}: {actions:?}");
        assert_eq!(actions.len(), steps, "{flaw:?}");
    }
}
