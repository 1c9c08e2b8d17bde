//! Lists that several deliberate bugs of [`crate::mutation`] share: checkers that find them, faults that trigger them,
//! and knobs.

/// Checkers that can find a bug that loses acknowledged data or makes two logs diverge.
pub(crate) const LOST: &[&str] = &[
    "election-safety",
    "state-machine-safety",
    "leader-completeness",
    "log-matching",
    "linearizability",
    "stale-reads",
    "invariant-sum",
    "applied-hash",
    "hash-kv",
    "process",
    "panic",
];

/// Checkers that can find a bug that lets a term have two leaders.
pub(crate) const TWO_LEADERS: &[&str] = &[
    "election-safety",
    "state-machine-safety",
    "leader-completeness",
    "log-matching",
    "linearizability",
    "applied-hash",
    "hash-kv",
    "panic",
];

/// Checkers that can find a bug by which members that have applied the same entries have different states.
pub(crate) const DIVERGED: &[&str] =
    &["applied-hash", "hash-kv", "linearizability", "stale-reads", "invariant-sum", "process", "panic"];

/// Checkers that can find a bug by which a member serves values that were never written to its store.
pub(crate) const CORRUPTED: &[&str] = &["applied-hash", "hash-kv", "linearizability", "stale-reads", "invariant-sum"];

/// Checkers that can find a bug by which a linearizable read misses an acknowledged write.
pub(crate) const STALE: &[&str] = &["linearizability", "stale-reads"];

/// The same, and the checker that sees a wrong read index before a client has read anything stale.
pub(crate) const UNCONFIRMED: &[&str] = &joined::<{ STALE.len() + 1 }>(STALE, &["read-index"]);

/// Checkers that can find the loss of data that was acknowledged to a client, or by a member to its leader. The loss
/// shows in what clients read, or when the member restarts.
pub(crate) const FORGOTTEN: &[&str] =
    &["log-matching", "linearizability", "stale-reads", "invariant-sum", "process", "panic"];

/// Many requests of several users.
pub(crate) const USERS: [(&str, u64); 3] = [("users", 1), ("clients", 8), ("think_most_ms", 50)];

/// Many requests of the v2 API.
pub(crate) const V2: [(&str, u64); 3] = [("v2", 1), ("clients", 8), ("think_most_ms", 50)];

/// All members fail over quickly, nothing is late without a fault, and clients are many and patient.
pub(crate) const QUICK: [(&str, u64); 13] = [
    ("early_election", 1),
    ("propose_again", 1),
    ("relay", 1),
    ("plain_member", 0),
    ("pre_vote", 1),
    ("late_permille", 0),
    ("slow_fsync_permille", 0),
    ("late_stage_permille", 0),
    ("backlog_bytes", 0),
    ("fault_every_ms", 3_000),
    ("request_timeout_ms", 5_000),
    ("clients", 8),
    ("think_most_ms", 50),
];

/// Members repair themselves, many of their values are packed, and there are spare IDs.
pub(crate) const REPAIRS: [(&str, u64); 7] = [
    ("auto_repair", 1),
    ("auto_rejoin", 1),
    ("spares", 6),
    ("padding_bytes", 3_000),
    ("quota_bytes", 0),
    ("backlog_bytes", 0),
    ("fault_every_ms", 1_000),
];

/// Faults after which a member may have to repair itself.
pub(crate) const DAMAGES: &[&str] =
    &["wipe", "rot-wal", "rot-store", "corrupt", "misdirect", "fsync-error", "error-once"];

/// Faults by which a disk loses unsynced data: power cuts, and `force-new-cluster`, which simulates a power cut.
pub(crate) const POWER: &[&str] = &[
    "crash",
    "crash-all",
    "crash-torn",
    "crash-prefix",
    "crash-in-operation",
    "crash-in-commit",
    "crash-after-defragment",
    "crash-before-dir-sync",
    "force-new-cluster",
];

/// Faults that end a process, which is started again later. The process loses the data that it had not written yet
/// and, in a power cut, also the data that was not synced.
pub(crate) const RESTARTS: &[&str] = &joined::<{ POWER.len() + 12 }>(
    POWER,
    &[
        "kill",
        "restart",
        "wipe",
        "full",
        "fsync-error",
        "error-once",
        "read-error",
        "rot-wal",
        "rot-store",
        "corrupt",
        "misdirect",
        "out",
    ],
);

/// Faults by which a member is down, slow or cut off for so long that another member may be elected.
pub(crate) const ABSENCES: &[&str] = &joined::<{ RESTARTS.len() + 21 }>(
    RESTARTS,
    &[
        "pause",
        "slow-start",
        "slow-disk",
        "slow-disks",
        "stall",
        "drop-large",
        "clock-offset",
        "clock-drift",
        "clock-jump",
        "loss",
        "latency",
        "reorder",
        "one-way",
        "isolate",
        "split",
        "bridge",
        "ring",
        "clog",
        "half-open",
        "disconnect",
        "reset",
    ],
);

/// Faults that change the membership.
pub(crate) const CHANGES: &[&str] = &["add", "learner", "promote", "remove", "update", "replace"];

/// Faults after which a member may start from its disk, or from a snapshot.
pub(crate) const BOOTS: &[&str] = &joined::<{ ABSENCES.len() + CHANGES.len() }>(ABSENCES, CHANGES);

/// Faults after which another member may lead.
pub(crate) const LEADER_CHANGES: &[&str] = &joined::<{ BOOTS.len() + 1 }>(BOOTS, &["move-leader"]);

/// Concatenates two lists. A wrong length `N` is a compile-time error.
const fn joined<const N: usize>(first: &[&'static str], second: &[&'static str]) -> [&'static str; N] {
    assert!(N == first.len() + second.len());
    let mut all = [""; N];
    let mut at = 0;
    while at < N {
        all[at] = if at < first.len() { first[at] } else { second[at - first.len()] };
        at += 1;
    }
    all
}
