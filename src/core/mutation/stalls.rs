//! Deliberate bugs that make a cluster unavailable when a disk or a link stalls.

rows! {
    /// A leader whose disk hangs keeps sending heartbeats. Soon it applies nothing, and no lease is renewed.
    StalledLeaderStays "stalled-leader-stays" {
        about: "a leader whose disk hangs leads for ever",
        source: "Lockstep 0.2.0; TiKV #19626",
        checkers: &["availability"],
        trigger: &["stall"],
        knobs: [("fault_every_ms", 4_000), ("store_commit_ms", 100), ("backlog_bytes", 1_024), ("clients", 8),
            ("request_timeout_ms", 500)],
        faults: ["stall"],
    }

    /// A leader whose appends are lost keeps its leadership, because its heartbeats arrive.
    IdleLeaderStays "idle-leader-stays" {
        about: "a leader that commits nothing leads for ever",
        source: "etcd 3.7, on a path that drops large packets",
        checkers: &["availability"],
        trigger: &["drop-large"],
        members: 3,
        knobs: [("fault_every_ms", 6_000), ("fault_most_ms", 60_000), ("late_permille", 0),
            ("request_timeout_ms", 500), ("think_most_ms", 200)],
        faults: ["drop-large"],
    }

    /// A member whose disk hangs keeps every entry that it receives in memory.
    BacklogUnbounded "backlog-unbounded" {
        about: "entries queue for a stalled disk without a limit",
        source: "Lockstep 0.2.0",
        checkers: &["availability"],
        trigger: &["stall"],
        knobs: [("fault_every_ms", 4_000), ("store_commit_ms", 100), ("backlog_bytes", 1_024), ("clients", 8),
            ("think_most_ms", 50), ("late_permille", 0)],
        faults: ["stall"],
    }
}
