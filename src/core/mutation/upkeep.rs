//! Bugs in the upkeep of a cluster: its history, its space and its members.

rows! {
    /// Clients lose history that the flag has promised. No fault is needed.
    CompactorKeepsTooLittle "compactor-keeps-too-little" {
        about: "automatic compaction keeps half of its period",
        source: "docs/operating/maintenance.md",
        checkers: &["housekeeping"],
        trigger: &[],
        members: 3,
        knobs: [("auto_compaction_ms", 1_000), ("auto_compaction_revisions", 0)],
    }

    /// Writes are refused although there is space. No fault is needed.
    AlarmBelowQuota "alarm-below-quota" {
        about: "the space alarm is raised at half of the quota",
        source: "docs/operating/maintenance.md",
        checkers: &["housekeeping"],
        trigger: &[],
        members: 3,
        knobs: [("quota_bytes", 50_000)],
    }

    /// Each time, further writes pass the quota. No fault is needed.
    DisarmedWithoutSpace "disarmed-without-space" {
        about: "the leader disarms the space alarm although the store is still full",
        source: "docs/operating/maintenance.md",
        checkers: &["housekeeping"],
        trigger: &[],
        members: 3,
        knobs: [("quota_bytes", 20_000), ("quota_auto_heal", 1)],
    }

    /// They are unreadable once they have left the memory, as if the disk were damaged. No fault is needed.
    ValuesNotFlushed "values-not-flushed" {
        about: "the last packed values of a commit are not written",
        source: "docs/internals/storage.md",
        checkers: &["applied-hash"],
        trigger: &[],
        members: 3,
        knobs: [("padding_bytes", 3_000), ("quota_bytes", 0), ("backlog_bytes", 0)],
    }

    /// The quorum then waits for a voter that lacks the log.
    LearnerPromotedEarly "learner-promoted-early" {
        about: "a learner is promoted before it has caught up",
        source: "etcd's isLearnerReady prevents it",
        checkers: &["admission"],
        trigger: &["learner"],
        members: 3,
        knobs: [("spares", 4), ("strict_reconfig", 0), ("fault_every_ms", 500)],
        faults: ["promote", "isolate"],
    }

    /// The member campaigns alone, and so raises its term. At its next start, that term looks like data, and opens the
    /// guard.
    WipedMemberRaisesTerm "wiped-member-raises-term" {
        about: "without pre-vote, a wiped member that is started twice takes part",
        source: "an earlier version of Lockstep",
        checkers: &["admission"],
        trigger: &["wipe"],
        members: 3,
        knobs: [("pre_vote", 0)],
        faults: ["wipe"],
    }

    /// Under steady writes, the store is committed only when its batch is full. No fault is needed.
    CommitTimerRestarts "commit-timer-restarts" {
        about: "each step restarts the wait for a commit of the store",
        source: "a timer that counts from the last change",
        checkers: &["housekeeping"],
        trigger: &[],
        members: 3,
        knobs: [("sizes_seed", 0), ("backlog_bytes", 0)],
    }
}
