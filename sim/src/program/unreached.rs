//! The marks that the swarm of `make soak` need not reach, each below its reason.

const UNREACHED: &[&str] = &[
    // Simulated operators request no downgrade.
    "cluster version lowered",
    "log released that is obsolete",
    // The reader and the writer of the log must run at the same time, but a stage is one event.
    "segment released while it was read",
    // The power must fail while a member creates its first store.
    "half-made store made anew",
    // The simulated stages have not been seen in the order that these need.
    "compaction waited for the next view",
    "conf change of before the snapshot left out",
    "view kept the older transaction of the store",
    // Damage must hit a page that is in no cache, shortly before its use. `tests/core/damage.rs` aims its damage.
    "corruption noticed in a running store",
    "rows left by a compaction because of a damaged page",
    "watcher canceled because its events cannot be read",
    // The disk must fail for the copy of a defragmentation, but not for the store in the same commit.
    "commit not repeated in the copy of the store",
    // Races that 8,500 runs can miss. `tests/core/simulation.rs` plays each.
    "checkpoint of a former lease set back",
    "fragments dropped because their stream had ended",
];

pub(super) fn is_listed(mark: &str) -> bool {
    UNREACHED.contains(&mark)
}
