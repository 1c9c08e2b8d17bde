//! Bugs in reads, in apply, and in the answers to clients.

rows! {
    /// A new leader answers read-index requests before it has committed an entry of its term. Its commit index may be
    /// too low, so that reads miss acknowledged writes. No fault is needed: leaders also change in the liveness phase.
    ReadIndexBeforeOwnCommit "read-index-before-own-commit" {
        about: "a new leader serves reads before it has committed in its term",
        source: "etcd #7331; thesis 6.4",
        checkers: UNCONFIRMED,
        trigger: &[],
        knobs: [("delay_us", 20_000), ("fsync_us", 8_000), ("clients", 8), ("think_most_ms", 50),
            ("request_timeout_ms", 5_000), ("fault_every_ms", 500)],
        faults: ["isolate", "crash"],
    }

    /// The stamps of read-index requests are ignored, so in raft-rs 0.7 a duplicated `MsgReadIndex` starts a second
    /// round. At a deposed leader, late acknowledgements of the first round complete the second and all earlier ones.
    StockReadIndex "stock-read-index" {
        about: "a duplicated read index request reopens its round",
        source: "etcd #20418, etcd-io/raft #397; unfixed in raft-rs 0.7",
        checkers: UNCONFIRMED,
        trigger: &["repeat"],
        members: 3,
        // A new leader must be elected before the copies arrive. Unrelated work would only cost time.
        knobs: [("clients", 6), ("think_most_ms", 50), ("request_timeout_ms", 1_000), ("late_permille", 0),
            ("slow_fsync_permille", 0), ("late_stage_permille", 0), ("fault_every_ms", 500), ("fault_most_ms", 3_000),
            ("safety_ms", 40_000), ("election_ms", 500), ("store_commit_ms", 5_000), ("quota_bytes", 0),
            ("archive_ms", 0), ("flood_writes", 0), ("padding_bytes", 0), ("users", 0), ("v2", 0)],
        faults: ["repeat", "isolate"],
    }

    /// A leader answers every follower's read-index request at once, although the two are no majority. If both are cut
    /// off from the others, the follower serves stale reads.
    PairIsNoMajority "pair-is-no-majority" {
        about: "a leader and the reading member confirm a read without a majority",
        source: "thesis 6.4",
        checkers: UNCONFIRMED,
        trigger: ABSENCES,
        knobs: [("clients", 8), ("think_most_ms", 50), ("fault_every_ms", 500)],
        faults: ["split"],
    }

    /// A leader and a replica that are cut off together serve stale reads.
    ReplicaConfirmsRead "replica-confirms-read" {
        about: "a leader and a replica confirm a read without the other voters",
        source: "thesis 6.4",
        checkers: UNCONFIRMED,
        trigger: ABSENCES,
        knobs: [],
    }

    /// Reads rely on the leader's lease instead of a round of heartbeats. A leader that was paused or cut off, or
    /// whose clock is slow, serves values that its successor has overwritten.
    LeaseReads "lease-reads" {
        about: "reads are served by lease, without a round of heartbeats",
        source: "thesis 6.4.1; etcd's ReadOnlyLeaseBased",
        checkers: STALE,
        trigger: ABSENCES,
        knobs: [("clients", 8), ("think_most_ms", 50), ("fault_every_ms", 500)],
        faults: ["isolate", "pause"],
    }

    /// A read joins a read-index round that was started before the read arrived. The index of this round may miss
    /// writes that were acknowledged in between. No fault is needed: a write and a read that overlap are enough.
    ReadJoinsRound "read-joins-round" {
        about: "a read joins a read index round that is already in progress",
        source: "thesis 6.4 step 2",
        checkers: UNCONFIRMED,
        trigger: &[],
        knobs: [],
    }

    /// A read is served from a view that is older than its read index. No fault is needed: apply always lags a little.
    ReadBeforeApply "read-before-apply" {
        about: "a read does not wait until its index is applied",
        source: "thesis 6.4 step 4",
        checkers: STALE,
        trigger: &[],
        knobs: [],
    }

    /// A late answer to a read-index round of the previous boot is accepted for the new round with the same number.
    PreviousBootAnswers "former-life-answers" {
        about: "read index answers to a previous boot are accepted",
        source: "etcd prevents it with request ids as read contexts",
        checkers: UNCONFIRMED,
        trigger: RESTARTS,
        knobs: [("delay_us", 5_000), ("clients", 8), ("think_most_ms", 50), ("late_permille", 0),
            ("fault_every_ms", 300),
            ("fault_most_ms", 1_500), ("safety_ms", 40_000)],
        faults: ["repeat", "restart", "kill"],
    }

    /// A read-index round that raft-rs has silently dropped is never issued again, so its reads wait forever.
    ReadNeverRetried "read-never-retried" {
        about: "a lost read index round is not issued again",
        source: "raft-rs drops read index requests silently while the leader changes",
        checkers: &["availability", "progress"],
        trigger: ABSENCES,
        knobs: [("clients", 8), ("think_most_ms", 20), ("delay_us", 5_000), ("request_timeout_ms", 500),
            ("fault_every_ms", 500)],
        faults: ["isolate", "one-way"],
    }

    /// A leader applies and answers an entry as soon as it has appended it. If the leader is deposed before the entry
    /// is committed, the write is lost. No fault is needed: the liveness phase also cuts leaders off.
    ReplyBeforeCommit "reply-before-commit" {
        about: "a client is answered when its put is in the leader's log",
        source: "no known report",
        checkers: &["linearizability", "stale-reads"],
        trigger: &[],
        knobs: [],
    }

    /// A forwarded proposal that arrives twice is appended to the log twice.
    ProposalTwice "proposal-twice" {
        about: "a duplicated proposal is accepted again",
        source: "a MsgProp carries nothing that identifies it",
        checkers: &["at-most-once", "linearizability", "stale-reads", "invariant-sum"],
        trigger: &["duplicate", "repeat"],
        knobs: [("propose_again", 0)],
    }

    /// Request ids are composed of 16 bits of the member id, 8 bits of the boot epoch, and a count. Two members that
    /// agree in these bits make the same ids, and each takes the other's replies for its own. (The mutation takes the
    /// highest bits, in which all simulated members agree.) No fault is needed.
    RequestIdsShared "request-ids-shared" {
        about: "two members make the same request ids",
        source: "an earlier version of Lockstep",
        checkers: &["at-most-once", "linearizability", "stale-reads"],
        trigger: &[],
        knobs: [],
    }

    /// A member refuses a compaction while it is still working on the previous one. Other members may accept the same
    /// compaction, and then their hashes differ. No fault is needed: members never run at the same speed.
    CompactionByMember "compaction-by-member" {
        about: "whether a compaction is refused depends on the member's own progress",
        source: "Raft section 2: state machines are deterministic",
        checkers: DIVERGED,
        trigger: &[],
        knobs: [],
    }

    /// The leader compares the revisions of its peers with its own without a linearizable read in between. A follower
    /// that has applied an entry before the leader is taken for corrupt. No fault is needed: members never run at the
    /// same speed.
    CorruptionCheckWithoutRead "corruption-check-without-read" {
        about: "the check for corruption does not wait until the leader has caught up",
        source: "etcd prevents it with a linearizable read in its periodic check",
        checkers: &["alarm-agreement"],
        trigger: &[],
        knobs: [("corrupt_check_ms", 100), ("delay_us", 200), ("late_stage_permille", 100),
            ("late_stage_most_us", 50_000)],
    }

    /// A member compares the voters' revisions with its own without a linearizable read in between. It takes a voter
    /// that has applied an entry before it for one with other data. No fault is needed.
    DataCheckWithoutRead "data-check-without-read" {
        about: "the comparison of the data does not wait until the member has caught up",
        source: "etcd prevents it with a linearizable read in its periodic check",
        checkers: &["hash-kv"],
        trigger: &[],
        knobs: [("corrupt_check_ms", 100), ("delay_us", 200), ("late_stage_permille", 100),
            ("late_stage_most_us", 50_000)],
    }

    /// A member at which no client waits for a txn leaves out its ranges. So it misses that one of them reads a
    /// compacted revision, and applies the writes that the proposer refuses. No fault is needed.
    RangesOnlyAtProposer "ranges-only-at-proposer" {
        about: "only the proposer refuses a txn that reads a compacted revision",
        source: "etcd #18667",
        checkers: &["model", "applied-hash"],
        trigger: &[],
        knobs: [("api", 50)],
    }

    /// A compare of `mod_revision` reads `create_revision`. All members agree, so only a model shows it. No fault is
    /// needed.
    ModCompareReadsCreate "mod-compare-reads-create" {
        about: "a compare of the mod revision reads the create revision",
        source: "every update of Kubernetes depends on this compare",
        checkers: &["model"],
        trigger: &[],
        knobs: [("api", 50)],
    }

    /// A compaction removes the rows that a deferred answer has yet to read. No fault is needed: answers take time.
    CompactionIgnoresAnswers "compaction-ignores-answers" {
        about: "a compaction does not wait for the answers to earlier writes",
        source: "etcd reads these rows while it applies the entry",
        checkers: &["model"],
        trigger: &[],
        knobs: [("api", 50)],
    }
}
