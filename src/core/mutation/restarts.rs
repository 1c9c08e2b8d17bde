//! Bugs in restarts and snapshots.

rows! {
    /// The consistent index is committed in a transaction of its own, before the changes that it covers. After a crash
    /// between the two transactions, the member never applies these changes.
    ConsistentIndexApart "consistent-index-apart" {
        about: "the consistent index is not committed in the transaction of its changes",
        source: "etcd #13766, postmortem of v3.5",
        checkers: DIVERGED,
        trigger: &["crash-in-commit", "crash-in-operation", "full", "fsync-error", "error-once", "read-error",
            "corrupt", "misdirect"],
        knobs: [("store_commit_ms", 100)],
    }

    /// A defragmentation copies the store, but commits during the copying do not update the copy's consistent index.
    /// After a crash between the switch to the copy and the next commit, the member applies entries a second time.
    DefragmentedIndexStale "defragmented-index-stale" {
        about: "commits during a defragmentation do not update the consistent index of its copy",
        source: "etcd #14685",
        checkers: DIVERGED,
        trigger: &["crash-after-defragment"],
        members: 3,
        // With slow stages, the copying lasts beyond the next commit.
        knobs: [("store_commit_ms", 100), ("quota_bytes", 0), ("stage_us", 5_000), ("fault_every_ms", 500),
            ("fault_most_ms", 500)],
        faults: ["crash-after-defragment"],
    }

    /// A compaction also removes a tombstone at the compaction revision, and a starting member derives its revision
    /// only from the remaining rows. If that tombstone was the newest row, the revision is then lower than before.
    /// No fault is needed to see that the tombstone is gone.
    RevisionOfRowsAlone "revision-of-rows-alone" {
        about: "a compaction removes the newest tombstone, and boot derives the revision from the remaining rows",
        source: "etcd prevents it by raising its revision to that of the last compaction",
        checkers: DIVERGED,
        trigger: &[],
        knobs: [("quota_bytes", 20_000), ("store_commit_ms", 100), ("fault_every_ms", 500)],
    }

    /// A starting member does not resume the compaction that it had begun. The rows stay, and no client sees them. No
    /// fault is needed: audits start members from copies of their disks.
    CompactionNotResumed "compaction-not-resumed" {
        about: "an interrupted compaction is not resumed at boot",
        source: "etcd prevents it by storing the scheduled revision beside the finished one",
        checkers: &["process"],
        trigger: &[],
        knobs: [("named_checkers_only", 0), ("fault_every_ms", 0), ("store_commit_ms", 100)],
    }

    /// A member applies writes although a `NOSPACE` alarm is raised. No fault is needed: a small quota is enough.
    AlarmIgnored "alarm-ignored" {
        about: "requests that need space are applied despite the NOSPACE alarm",
        source: "etcd prevents it with its capped applier",
        checkers: &["model"],
        trigger: &[],
        knobs: [("quota_bytes", 20_000)],
    }

    /// A member does not load alarms when it starts or installs a snapshot, and applies writes that others refuse.
    AlarmForgotten "alarm-forgotten" {
        about: "raised alarms are not loaded from the store",
        source: "etcd prevents it by restoring alarms from the store",
        checkers: &["alarm-agreement", "model", "applied-hash"],
        trigger: BOOTS,
        knobs: [("quota_bytes", 20_000)],
    }

    /// A starting member reads a consistent index that is one too low, and applies the last entry a second time.
    AppliedAgainAfterRestart "applied-again-after-restart" {
        about: "the entry at the consistent index is applied again after a restart or a snapshot",
        source: "an off-by-one in the consistent index",
        checkers: DIVERGED,
        trigger: &[],
        knobs: [("log_catch_up_entries", 5_000)],
    }

    /// A starting member takes the commit index only from its log. There it may be outdated, because a new commit index
    /// alone is not synced. raft-rs panics if the applied index of the store is above the commit index.
    CommitNotRaised "commit-not-raised" {
        about: "the commit index is not raised at boot to the applied index of the store",
        source: "raft-rs: Raft::new refuses applied > commit",
        checkers: &["panic", "process", "election-safety"],
        trigger: RESTARTS,
        knobs: [("store_commit_ms", 100)],
    }

    /// The boot epoch is not incremented, so a restarted member uses the same request ids and stamps again. A new
    /// request may get the result of an entry from before the restart, and the leader drops new requests as duplicates.
    EpochReused "epoch-reused" {
        about: "the boot epoch is the same after every restart",
        source: "etcd prevents it with a boot time in its request ids (pkg/idutil)",
        checkers: &["linearizability", "stale-reads", "at-most-once", "progress"],
        trigger: RESTARTS,
        knobs: [],
    }

    /// Request ids, lease ids and stamps depend only on the member id and the boot epoch. A restored cluster has the
    /// same of both, so it gives the lease ids of its former clients to new ones.
    NonceIgnored "nonce-ignored" {
        about: "a restored cluster generates the ids of the cluster that it replaces",
        source: "etcd prevents it with a boot time in its request ids (pkg/idutil)",
        checkers: &["fresh-ids"],
        trigger: &[],
        knobs: [("restored_puts", 10), ("former_clients", 20)],
    }

    /// The log is released up to the applied index, although the store is durable only up to a lower index. After a
    /// crash, the entries in between are lost, and the member does not start.
    LogReleasedTooFar "log-released-too-far" {
        about: "the log is released beyond what the store holds durably",
        source: "Raft section 7: only a complete snapshot replaces entries",
        checkers: &["process"],
        trigger: RESTARTS,
        knobs: [("log_slack_entries", 0), ("segment_bytes", 4_096), ("store_commit_ms", 5_000)],
    }

    /// A member that applies entries before its own fsync also commits them to its store before that. After a crash,
    /// the log ends before the store's applied index, and the member does not start.
    StoreAheadOfLog "store-ahead-of-log" {
        about: "the store commits entries that are not durable in the member's log",
        source: "raft-rs 0.7 prevents it by applying only persisted entries",
        checkers: &["process"],
        trigger: RESTARTS,
        knobs: [("store_commit_ms", 100), ("slow_fsync_permille", 100), ("slow_fsync_most_us", 500_000)],
    }

    /// A received snapshot replaces the store before the log has durably recorded that it continues after the
    /// snapshot. After a crash in between, the log ends before the store's applied index.
    InstalledBeforeLog "installed-before-log" {
        about: "a received snapshot is installed before the log has recorded it durably",
        source: "etcd's failpoints between the WAL's snapshot record and the snapshot file",
        checkers: &["process"],
        trigger: ABSENCES,
        knobs: [("log_slack_entries", 0), ("log_catch_up_entries", 0), ("store_commit_ms", 100), ("fsync_us", 8_000),
            ("slow_fsync_permille", 100), ("slow_fsync_most_us", 500_000), ("fault_every_ms", 500)],
        faults: ["crash", "isolate", "pause"],
    }

    /// A received snapshot is renamed, but the directory is not synced before the log continues after the snapshot.
    /// After a power cut, the snapshot and the log entries before it may be missing, and the member does not start.
    ReceivedNameNotSynced "received-name-not-synced" {
        about: "the directory is not synced after a received snapshot is renamed",
        source: "etcd #22340: panic after a power cut, fixed in 3.7.2",
        checkers: &["process"],
        trigger: POWER,
        knobs: [("log_slack_entries", 0), ("log_catch_up_entries", 0), ("store_commit_ms", 100),
            ("install_most_ms", 4_000), ("fault_every_ms", 500), ("quota_bytes", 0)],
        faults: ["isolate", "pause", "crash", "crash-torn"],
    }

    /// A member that is installing a snapshot campaigns, as a transferee or after its election timeout. raft-rs then
    /// needs the entries between the applied index and the snapshot, and panics because the log lacks them.
    CampaignsWhileInstalling "campaigns-while-installing" {
        about: "a member campaigns while it installs a snapshot",
        source: "raft-rs 0.7",
        checkers: &["panic"],
        trigger: ABSENCES,
        knobs: [("log_slack_entries", 0), ("log_catch_up_entries", 0), ("store_commit_ms", 100),
            ("install_most_ms", 4_000), ("fault_every_ms", 500), ("quota_bytes", 0)],
        faults: ["isolate", "pause", "crash"],
    }

    /// A received snapshot is written over the store's file while a reader is still hashing this file, so the hash
    /// covers parts of two stores. No fault is needed: members also receive snapshots in the liveness phase.
    StoreReplacedInPlace "store-replaced-in-place" {
        about: "the store is hashed while a snapshot replaces it",
        source: "etcd prevents it by renaming the received file",
        checkers: &["hash-kv"],
        trigger: &[],
        knobs: [("log_slack_entries", 0), ("log_catch_up_entries", 0), ("store_cache_bytes", 4_096),
            ("store_commit_ms", 100), ("fault_every_ms", 500)],
        faults: ["isolate", "pause"],
    }

    /// A report about the old store's file is applied while a snapshot is being installed. A defragmentation that has
    /// waited for it seals another batch of the old store, and the backend writes that into the new one.
    OldStoreReported "old-store-reported" {
        about: "a batch of the old store is written into an installed snapshot",
        source: "Lockstep, commit 135b07d5",
        checkers: DIVERGED,
        trigger: &["defragment"],
        members: 3,
        knobs: [("log_slack_entries", 0), ("log_catch_up_entries", 0), ("store_commit_ms", 100), ("think_most_ms", 200),
            ("backlog_bytes", 1_024), ("fault_every_ms", 300), ("quota_bytes", 0), ("quota_auto_heal", 0)],
        faults: ["stall", "isolate", "defragment"],
    }

    /// A transfer that breaks off does not end the turn of its snapshot. The member refuses all later snapshots, and
    /// never catches up. No fault is needed: a short log leads to snapshots, and `flaky_every` breaks some off.
    SnapshotTurnKept "snapshot-turn-kept" {
        about: "one interrupted snapshot blocks all later ones",
        source: "Lockstep 0.2.0",
        checkers: &["availability", "progress"],
        trigger: &[],
        knobs: [("log_slack_entries", 0), ("log_catch_up_entries", 0), ("store_commit_ms", 100),
            ("fault_every_ms", 500), ("flaky_every", 3)],
        faults: ["isolate", "loss", "one-way"],
    }

    /// `--force-new-cluster` truncates the log after the recorded commit index. This index may be outdated, because a
    /// new commit index alone is not synced. The store may then have applied entries that the log no longer has.
    ForcedLogCut "forced-log-cut" {
        about: "`--force-new-cluster` continues with the store ahead of the log",
        source: "etcd before 3.7.4: entries that are not known to be committed are discarded",
        checkers: &["process", "panic"],
        trigger: &["force-new-cluster"],
        knobs: [("store_commit_ms", 100)],
    }

    /// An entry whose index is already in the log is not written, even if its term differs from that of the old entry.
    /// The log in memory is correct, but after a restart the old suffix is back.
    ConflictingSuffixKept "conflicting-suffix-kept" {
        about: "the log keeps a conflicting suffix on disk",
        source: "Raft 5.3: delete the existing entry and all that follow it",
        checkers: LOST,
        trigger: ABSENCES,
        knobs: [("fault_every_ms", 500), ("store_commit_ms", 5_000)],
    }
}
