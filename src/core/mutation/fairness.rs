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
        checkers: &["model"],
        trigger: &[],
        knobs: [("flood_writes", 40), ("tenant_keys", 10), ("users", 0), ("quota_bytes", 0)],
    }

    /// A client that gives up frees its room in the quota, although its write is still applied. No fault is needed.
    TimeoutFreesQuota "timeout-frees-quota" {
        about: "a client's timeout frees its room in the quota of a tenant",
        source: "an earlier version of Lockstep",
        checkers: &["model"],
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

    /// A tenant exceeds its read rate by adding a put to each list. No fault is needed.
    ListingTxnReadsFree "listing-txn-reads-free" {
        about: "a txn that writes and lists counts only as a write",
        source: "one rate for each request",
        checkers: &["model"],
        trigger: &[],
        members: 1,
        knobs: [("api", 100), ("users", 0)],
    }

    /// A tenant with little history is refused because others have filled the store. No fault is needed.
    HistoryLimitHitsAll "history-limit-hits-all" {
        about: "a nearly full store refuses every tenant",
        source: "a limit without its second condition",
        checkers: &["model"],
        trigger: &[],
        members: 1,
        knobs: [("flood_writes", 2), ("tenant_keys", 50), ("quota_bytes", 20_000), ("padding_bytes", 0),
            ("backlog_bytes", 0)],
    }

    /// A txn within `--max-txn-compared-keys` is refused. No fault is needed.
    ComparedRowCountsTwice "compared-row-counts-twice" {
        about: "a row counts twice if its value and its lease are compared",
        source: "an earlier version of Lockstep",
        checkers: &["model"],
        trigger: &[],
        members: 1,
        knobs: [("api", 100), ("users", 0), ("sizes_seed", 21)],
    }
}
