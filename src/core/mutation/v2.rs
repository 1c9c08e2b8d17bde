//! Bugs in the v2 API.

rows! {
    /// A compare-and-swap or compare-and-delete does not compare the index. No fault is needed: two clients that change
    /// a key are enough.
    V2PrevIndexIgnored "v2-prev-index-ignored" {
        about: "a compare-and-swap of the v2 API ignores `prevIndex`",
        source: "no known report",
        checkers: &["v2"],
        trigger: &[],
        knobs: V2,
    }

    /// A member does not load the events of the v2 API when it starts or installs a snapshot. A watch with a
    /// `waitIndex` of before that time then waits, and misses what has happened since.
    V2HistoryForgotten "v2-history-forgotten" {
        about: "snapshots and restarts lose the events that watches of the v2 API ask for",
        source: "etcd prevents it by saving the event history with the tree",
        checkers: &["v2"],
        trigger: BOOTS,
        knobs: [("v2", 1), ("clients", 8), ("think_most_ms", 50), ("log_slack_entries", 10_000),
            ("log_catch_up_entries", 5_000)],
    }

    /// A member that receives a snapshot does not pass the skipped events to its watchers. No fault is needed: when the
    /// log is short, members with late messages receive snapshots.
    V2SnapshotSkipsEvents "v2-snapshot-skips-events" {
        about: "watchers of the v2 API miss the events that their member has received in a snapshot",
        source: "no known report",
        checkers: &["v2"],
        trigger: &[],
        knobs: [("v2", 1), ("clients", 8), ("think_most_ms", 50), ("log_slack_entries", 0),
            ("log_catch_up_entries", 0), ("store_commit_ms", 100), ("fault_every_ms", 500)],
        faults: ["isolate"],
    }

    /// Each member removes expired nodes as soon as they have expired by its own clock, and not only the leader. If a
    /// clock is ahead, keys are gone before their time.
    V2ExpiryByFollowers "v2-expiry-by-followers" {
        about: "nodes of the v2 API expire by the clock of any member",
        source: "etcd prevents it by letting only the leader propose `SYNC`",
        checkers: &["v2"],
        trigger: &["clock-offset", "clock-drift", "clock-jump"],
        knobs: V2,
    }
}
