//! Deliberate bugs of the archive.

rows! {
    /// The log goes on after entries that were released before they were archived, and no snapshot bridges them. No
    /// fault is needed if the log keeps nothing for the archive.
    ArchiveGapHidden "archive-gap-hidden" {
        about: "the archive goes on after a gap as if nothing were missing",
        source: "gardener/etcd-backup-restore #583",
        checkers: &["archive"],
        trigger: &[],
        members: 3,
        knobs: [("archive_ms", 200), ("archive_log_bytes", 1), ("archive_snapshot_ms", 20_000),
            ("log_slack_entries", 1), ("segment_bytes", 4_096)],
        faults: ["bucket"],
    }

    /// A leader archives the end of its log. If it is deposed, the next leader overwrites these entries. No fault
    /// is needed: the liveness phase itself cuts leaders off.
    ArchiveUncommitted "archive-uncommitted" {
        about: "a leader that is being deposed archives entries that are never committed",
        source: "Raft paper, figure 8",
        checkers: &["archive"],
        trigger: &[],
        members: 3,
        knobs: [("archive_ms", 50), ("fault_every_ms", 1_500), ("clients", 8), ("think_most_ms", 20)],
        faults: ["isolate"],
    }

    /// The object in which a snapshot's log continues usually begins before the snapshot. No fault is needed.
    RetentionCutsChain "retention-cuts-chain" {
        about: "retention removes the log object that continues the oldest snapshot",
        source: "k3s #13769",
        checkers: &["archive"],
        trigger: &[],
        members: 3,
        knobs: [("archive_ms", 500), ("archive_snapshot_ms", 2_000), ("archive_retention_ms", 3_000)],
    }

    /// The newest snapshot from before the retention goes, too. No fault is needed.
    RetentionTooShort "retention-too-short" {
        about: "retention removes the snapshot that its oldest moments need",
        source: "docs/operating/recovery.md",
        checkers: &["archive-upkeep"],
        trigger: &[],
        members: 3,
        knobs: [("archive_ms", 200), ("archive_snapshot_ms", 2_000), ("archive_retention_ms", 3_000)],
    }

    /// The request that completes a snapshot has its effect, but its answer is lost. No fault is needed: single
    /// requests fail by a knob.
    PartsRemovedAfterError "parts-removed-after-error" {
        about: "a part is removed although its snapshot may be complete",
        source: "docs/internals/archive.md",
        checkers: &["archive-upkeep"],
        trigger: &[],
        members: 3,
        knobs: [("archive_ms", 200), ("bucket_error_permille", 50), ("archive_snapshot_ms", 2_000)],
    }

    /// The lane of the failed job stays busy. No fault is needed: single requests fail by a knob.
    ArchiverStopsAfterError "archiver-stops-after-error" {
        about: "one failed request stops the archive until the next leader",
        source: "docs/internals/archive.md",
        checkers: &["archive-upkeep"],
        trigger: &[],
        members: 3,
        knobs: [("archive_ms", 200), ("bucket_error_permille", 50), ("archive_snapshot_ms", 2_000)],
    }

    /// The moments before the next snapshot cannot be restored. No fault is needed: the liveness phase changes leaders,
    /// too.
    GapAfterElection "gap-after-election" {
        about: "a new leader leaves a gap although its log has the entries",
        source: "docs/internals/archive.md",
        checkers: &["archive-upkeep"],
        trigger: &[],
        members: 3,
        knobs: [("archive_ms", 200)],
    }

    /// A follower that becomes leader has to leave a gap. No fault is needed to see the release.
    FollowerKeepsNoLog "follower-keeps-no-log" {
        about: "only the leader keeps its log for the archive",
        source: "docs/operating/recovery.md",
        checkers: &["archive-upkeep"],
        trigger: &[],
        members: 3,
        knobs: [("archive_ms", 200), ("archive_log_bytes", 1 << 20), ("log_slack_entries", 1)],
    }

    /// The store refuses a part with "409 Conflict", and the snapshot is completed without that part.
    ConflictTakenForSuccess "conflict-taken-for-success" {
        about: "a part whose name seems taken counts as stored",
        source: "Lockstep 0.3.0; wal-g #1639",
        checkers: &["archive-upkeep"],
        trigger: &["bucket"],
        members: 3,
        knobs: [("archive_ms", 200), ("archive_snapshot_ms", 2_000), ("archive_harm", 0), ("fault_every_ms", 200)],
        faults: ["bucket"],
    }

    /// The leader believes its uploads. An object of the newest chain is lost, and the metric stays green.
    ChainNeverRead "chain-never-read" {
        about: "the newest chain is not read back",
        source: "Lockstep 0.3.0",
        checkers: &["archive-health"],
        trigger: &["bucket"],
        members: 3,
        knobs: [("archive_ms", 500), ("archive_snapshot_ms", 60_000), ("archive_harm", 1), ("sizes_seed", 0)],
        faults: ["bucket"],
    }

    /// The snapshot that stays has lost a part, so only the removed one led to the oldest moments of the retention.
    PrunedUnverified "pruned-unverified" {
        about: "retention removes a chain without reading the snapshot that takes its place",
        source: "Lockstep 0.3.0",
        checkers: &["archive-health"],
        trigger: &["bucket"],
        members: 3,
        knobs: [("archive_ms", 200), ("archive_snapshot_ms", 3_000), ("archive_retention_ms", 12_000),
            ("archive_harm", 1), ("fault_every_ms", 500)],
        faults: ["bucket"],
    }

    /// The leader's wall clock is far ahead for a moment, and all snapshots but the newest seem expired.
    RetentionTrustsClock "retention-trusts-clock" {
        about: "one reading of the wall clock decides what has expired",
        source: "Lockstep 0.3.0",
        checkers: &["archive-health"],
        trigger: &["bucket"],
        members: 3,
        knobs: [("archive_ms", 200), ("archive_snapshot_ms", 2_000), ("archive_retention_ms", 30_000),
            ("archive_harm", 1), ("fault_every_ms", 500)],
        faults: ["bucket"],
    }

    /// Entries that are archived after a restart have the time of that restart. A restore to a time before the restart
    /// lacks them. No fault is needed: a follower applies entries later than its leader, too.
    InheritedTimesTrusted "inherited-times-trusted" {
        about: "a new leader's times for earlier entries are taken for exact",
        source: "Lockstep 0.3.0",
        checkers: &["archive-times"],
        trigger: &[],
        members: 3,
        knobs: [("archive_ms", 500), ("archive_retention_ms", 0), ("fault_every_ms", 4_000)],
        faults: ["crash-all"],
    }

    /// A leader acknowledges a write, and fails. The others have the entry, but apply it only after an election.
    BacklogVouches "backlog-vouches" {
        about: "members vouch for the revision at a time although entries were waiting in their logs",
        source: "Lockstep 0.6.0",
        checkers: &["times"],
        trigger: &["kill", "isolate"],
        members: 3,
        knobs: [],
        faults: [],
    }
}
