//! Deliberate bugs by which one client hurts the others.

rows! {
    /// Writes wait in one line. No fault is needed: a client's write waits behind all those of a flooding neighbour.
    FirstComeFirstServed "first-come-first-served" {
        about: "writes do not take turns by caller",
        source: "one queue for all callers",
        checkers: &["fairness"],
        trigger: &[],
        knobs: [("gate_bytes", 3_000), ("flood_writes", 40), ("fsync_us", 8_000), ("users", 0), ("quota_bytes", 0)],
    }

    /// Writes that a partition has lost count as under way, so later ones wait for their timeouts.
    LostWritesKeepTheirTurn "lost-writes-keep-their-turn" {
        about: "lost writes keep the gate before consensus closed",
        source: "a fixed window of writes",
        checkers: &["fairness"],
        trigger: &[],
        knobs: [("gate_bytes", 1), ("clients", 8), ("request_timeout_ms", 5_000)],
        faults: ["isolate"],
    }

    /// A quota counts only applied writes. No fault is needed: all writes of a burst pass the check together.
    QuotaWithoutReservation "quota-without-reservation" {
        about: "concurrent writes exceed the quota of a tenant",
        source: "a check without a reservation",
        checkers: &["fairness"],
        trigger: &[],
        knobs: [("flood_writes", 40), ("tenant_keys", 10), ("users", 0), ("quota_bytes", 0)],
    }

    /// A client that gives up frees its room in the quota, although its write is still applied. No fault is needed.
    TimeoutFreesQuota "timeout-frees-quota" {
        about: "a client's timeout frees its room in the quota of a tenant",
        source: "an earlier version of Lockstep",
        checkers: &["fairness", "model"],
        trigger: &[],
        knobs: [("flood_writes", 20), ("tenant_keys", 10), ("backlog_bytes", 0), ("flood_gives_up", 5)],
    }

    /// The room of a refused write is never given back, so later writes that fit are refused. No fault is needed.
    RefusedWriteKeepsQuota "refused-write-keeps-quota" {
        about: "a refused write keeps its room in the quota of a tenant",
        source: "a reservation that an early return leaks",
        checkers: &["model"],
        trigger: &[],
        knobs: [("flood_writes", 20), ("tenant_keys", 10), ("backlog_bytes", 0)],
    }
}
