//! Bugs that acknowledge data before it is durable, or that mishandle a damaged log or store.

rows! {
    /// A follower acknowledges entries, and a leader counts itself towards the quorum, before the fsync of the entries
    /// has completed. After a crash at that time, acknowledged entries are missing; if enough members lack them, a
    /// write is lost. A member that learns from its leader that it lacks such entries stops. (`state-machine-safety` is
    /// no checker here: it compares commits with synced entries, and would report the bug without any fault.)
    AckBeforeFsync "ack-before-fsync" {
        about: "entries are acknowledged before the log's fsync has completed",
        source: "Raft figure 2: the log is on stable storage before a member responds",
        checkers: FORGOTTEN,
        trigger: RESTARTS,
        knobs: [("fsync_us", 8_000), ("slow_fsync_permille", 100), ("slow_fsync_most_us", 50_000),
            ("fault_every_ms", 500), ("spares", 0), ("auto_rejoin", 0)],
    }

    /// A completed fsync also counts for entries that were appended after it had started (as in raft-rs's
    /// `advance_append`). The consequences are those of `ack-before-fsync`, but rarer.
    FsyncCoversLaterWrites "fsync-covers-later-writes" {
        about: "a completed fsync acknowledges entries that were appended after it started",
        source: "raft-rs: RawNode::advance_append marks every outstanding ready persisted",
        checkers: FORGOTTEN,
        trigger: RESTARTS,
        knobs: [("fsync_us", 8_000), ("slow_fsync_permille", 100), ("slow_fsync_most_us", 50_000),
            ("fault_every_ms", 500)],
    }

    /// A vote that comes without new entries is sent but not written to the log (etcd's `MustSync` rule is missing). If
    /// the member then crashes before its next entry, it may vote again in the same term, and two leaders may be
    /// elected. No fault is needed: `election-safety` counts only durable votes, and so reports even the first leader.
    VoteNotDurable "vote-not-durable" {
        about: "a vote is sent before it is durable",
        source: "Raft 5.2 and figure 2; etcd's raft.MustSync",
        checkers: TWO_LEADERS,
        trigger: &[],
        knobs: [("late_permille", 200), ("late_most_us", 500_000), ("fault_every_ms", 500)],
    }

    /// The vote is in the log, but is not restored when the member starts. The member may then vote twice in one term.
    VoteForgotten "vote-forgotten" {
        about: "the vote is not restored when a member starts",
        source: "Raft figure 2, votedFor is persistent state",
        checkers: TWO_LEADERS,
        trigger: RESTARTS,
        knobs: [("late_permille", 200), ("late_most_us", 500_000), ("fault_every_ms", 500)],
    }

    /// A failed fsync counts as successful, and the log continues. But the kernel has dropped the dirty pages. After a
    /// crash, acknowledged entries are missing, possibly in the middle of the log, which then looks corrupt.
    FsyncErrorIgnored "fsync-error-ignored" {
        about: "an fsync error of the log is ignored",
        source: "fsyncgate, PostgreSQL 2018",
        checkers: LOST,
        trigger: &["fsync-error", "error-once"],
        knobs: [],
        // A simulated crash inside an fsync makes it fail, too, so crashes come only between operations.
        faults: ["crash-all", "isolate"],
    }

    /// A write that fails because the disk is full counts as successful, but its entry is not in the log. The entry is
    /// missing after a restart, or when a lagging follower needs it, and the records after it look corrupt.
    DiskFullIgnored "disk-full-ignored" {
        about: "a write error on a full disk is ignored by the log",
        source: "an unchecked error of a write",
        checkers: LOST,
        trigger: &["full"],
        knobs: [("segment_bytes", 4_096)],
    }

    /// The log writes to a new segment before the directory is synced. After a crash, this segment may be missing,
    /// with all its acknowledged entries. The previous segment names the missing one, so the member does not start.
    SegmentNameNotSynced "segment-name-not-synced" {
        about: "the log continues in a segment whose directory entry is not durable",
        source: "ALICE, OSDI '14: directory entries need an fsync of their own",
        checkers: &["process", "log-matching", "linearizability"],
        trigger: POWER,
        knobs: [("segment_bytes", 4_096)],
    }

    /// A torn record at the end of the log is taken for corruption, so a member may refuse to start after a power cut.
    TornTailRefused "torn-tail-refused" {
        about: "a torn tail of the log is refused as corruption",
        source: "etcd #5230",
        checkers: &["process"],
        trigger: POWER,
        knobs: [("fsync_us", 8_000), ("slow_fsync_permille", 100), ("slow_fsync_most_us", 50_000), ("clients", 8),
            ("think_most_ms", 20), ("fault_every_ms", 500)],
        faults: ["crash-torn", "crash-prefix"],
    }

    /// The marks that record how far the log was synced are ignored. A corrupt record in the middle of the log is then
    /// taken for a torn tail, and truncated with every acknowledged entry after it.
    CorruptionCutOff "rot-cut-off" {
        about: "corruption in the middle of the log is truncated as a torn tail",
        source: "Protocol-Aware Recovery, FAST '18, section 3.4",
        checkers: LOST,
        trigger: &["rot-wal", "corrupt", "misdirect"],
        knobs: [("store_commit_ms", 5_000), ("fault_every_ms", 500)],
        faults: ["restart", "kill"],
    }

    /// The checksums of log records are not verified. A record with a flipped bit, or half a record, is accepted.
    CorruptRecordAccepted "rotted-record-accepted" {
        about: "the checksums of the log's records are not verified",
        source: "Jepsen etcd, bitflip-wal",
        checkers: LOST,
        trigger: &["rot-wal", "corrupt", "misdirect"],
        knobs: [("store_commit_ms", 5_000), ("fault_every_ms", 500)],
        faults: ["restart", "kill"],
    }

    /// The checksums of the store's pages are never verified, so a member may serve a value with a flipped bit.
    CorruptPageAccepted "rotted-page-accepted" {
        about: "the checksums of the store's pages are not verified",
        source: "TigerBeetle; Jepsen etcd, bitflip-snap",
        checkers: CORRUPTED,
        trigger: &["rot-store", "corrupt", "misdirect"],
        knobs: [("store_cache_bytes", 4_096), ("fault_every_ms", 500)],
        faults: ["restart", "kill"],
    }
}
