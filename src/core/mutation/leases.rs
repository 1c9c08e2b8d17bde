//! Bugs in leases and locks.

rows! {
    /// A leader revokes expired leases without confirming that it leads, and does not bind the revocation to its term.
    /// After a stall, a deposed leader forwards it to its successor, where clients have renewed the lease.
    RevokedAfterStall "revoked-after-stall" {
        about: "a deposed leader revokes leases after a stall",
        source: "etcd #15247",
        checkers: &["leases"],
        trigger: ABSENCES,
        knobs: [("fault_every_ms", 1_000), ("fault_most_ms", 6_000), ("clients", 8), ("think_most_ms", 50)],
        faults: ["pause"],
    }

    /// Checkpoints record the remaining time of leases, but a new leader ignores them. If leaders change often enough,
    /// no lease ever expires. No fault is needed: the liveness phase alone changes leaders, too.
    CheckpointLost "checkpoint-lost" {
        about: "a new leader grants every lease its full TTL again",
        source: "etcd #9888",
        checkers: &["leases"],
        trigger: &[],
        knobs: [("lease_checkpoint_ms", 300), ("fault_every_ms", 4_000), ("fault_most_ms", 3_000)],
        faults: ["isolate", "crash"],
    }

    /// A client that waited for a lock sees no older contender, and takes the lock without checking that its own key
    /// still exists. But the client's lease may have expired during the wait. This is a bug of clients; etcd's own lock
    /// service had it, too. No fault is needed: some clients stop keeping their lease alive.
    LockNotRechecked "lock-not-rechecked" {
        about: "a client that waited for a lock takes it without checking that its own key still exists",
        source: "etcd #11456; Jepsen etcd 3.4.3",
        checkers: &["locks"],
        trigger: &[],
        knobs: [],
    }

    /// A contender stops waiting when its predecessor is gone. But the predecessor may have left the queue while an
    /// older contender holds the lock. No fault is needed: some clients abandon their calls.
    LockAfterOneWait "lock-after-one-wait" {
        about: "a contender wins as soon as its predecessor is gone",
        source: "ZooKeeper's recipe for locks prevents it by listing the contenders again",
        checkers: &["locks"],
        trigger: &[],
        knobs: [("clients", 8), ("think_most_ms", 50)],
    }

    /// A write under a lock does not check that the client's own key still exists. So a client whose lease has expired
    /// may write when another client holds the lock. No fault is needed: some clients stop keeping their lease alive.
    LockNotFenced "lock-not-fenced" {
        about: "writes under a lock are not fenced",
        source: "Jepsen etcd 3.4.3",
        checkers: &["locks"],
        trigger: &[],
        knobs: [],
    }
}
