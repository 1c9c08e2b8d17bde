//! The marks that the swarm of `make soak` need not reach, each below its reason.

const UNREACHED: &[&str] = &[
    // Simulated operators request no downgrade.
    "cluster version lowered",
    "log released that is obsolete",
];

pub(super) fn is_listed(mark: &str) -> bool {
    UNREACHED.contains(&mark)
}
