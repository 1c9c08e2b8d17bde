//! Deliberate bugs that show when operators restore, force or roll back.

rows! {
    /// An old member overwrites a restored cluster.
    HistoriesMixed "histories-mixed" {
        about: "members of different histories accept each other",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// Their reads differ.
    OriginIgnored "origin-ignored" {
        about: "members that are restored from different files form one cluster",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// A cluster that began empty takes the returning volumes for old copies.
    SealIgnored "seal-ignored" {
        about: "histories with the same origin count as one",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// A watcher that resumes misses events, and a stale compare succeeds.
    RevisionsUsedAgain "revisions-used-again" {
        about: "a restored or forced cluster goes on at the revision of its data",
        source: "docs/reference/recovery.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// A former member gives up writes that the forced one lacks.
    RecoveryKeepsHistory "recovery-keeps-history" {
        about: "a forced cluster keeps the identity of its former cluster",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// One late machine costs a restored cluster its quorum.
    StrangerRemoves "stranger-removes" {
        about: "a member stops when another history calls it removed",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// A restore is undone, or the last copy is given up.
    StrangerSponsors "stranger-sponsors" {
        about: "a member puts its files aside for a cluster of another history",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// A restore has changed the cluster ID, but not the flags.
    ForeignCallerIgnored "foreign-caller-ignored" {
        about: "an empty member bootstraps although a cluster with another ID dials it",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// Its flags name neither the members that were added later, nor the replicas.
    EmptyIgnoresCaller "empty-ignores-caller" {
        about: "without `--auto-rejoin`, an empty member bootstraps although its cluster dials it",
        source: "Lockstep 0.6.0",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// The member starts first after a power cut, and lacks what the others have written meanwhile.
    SpentForceObeyed "spent-force-obeyed" {
        about: "a left-over `--force-new-cluster` takes effect",
        source: "Lockstep 0.6.0",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// The majority stops, and its later writes are lost.
    ForceOverrulesPeers "force-overrules-peers" {
        about: "`--force-new-cluster` takes effect beside a sound cluster",
        source: "Lockstep 0.6.0",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// They were cut off from each other when they were forced, and neither dials the other.
    RivalsBothServe "rivals-both-serve" {
        about: "two forced survivors of one cluster keep serving",
        source: "Lockstep 0.6.0",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// It helps a stale member to win.
    OldCopyForgotten "old-copy-forgotten" {
        about: "a member that was shown to be an old copy votes after a restart",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// It skips the leader's entries, and serves its own.
    ReusedTermUnnoticed "reused-term-unnoticed" {
        about: "a follower does not notice that old copies have used a term again",
        source: "docs/reference/recovery.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [("data_check_ms", 0)],
    }

    /// The last sound copy leaves the cluster.
    DamagedMembersSuffice "damaged-members-suffice" {
        about: "a member is removed although those that stay are damaged",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// A standby learner has the only place.
    RemovalBeforeLearnerCheck "removal-before-learner-check" {
        about: "a voter is removed although its successor cannot be added",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// The member becomes a voter that cannot write.
    AsideFillsDisk "aside-fills-disk" {
        about: "files that are put aside leave no space for the new member",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// A playbook stops the next member too early.
    ReadyBeforeVote "ready-before-vote" {
        about: "a member that replaces itself reports the end of its start as a learner",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// Test members become voters in production.
    OutsiderJoins "outsider-joins" {
        about: "flags with the default token that name one member suffice to join",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// The restored member is left alone.
    EmptyOutvotesRestore "empty-outvotes-restore" {
        about: "empty initial members bootstrap beside a restored one",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// Writes from after the snapshot return.
    FormerLogReplayed "former-log-replayed" {
        about: "a member applies its former log in `--wal-dir` to a restored store",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// The entries up to the backup's index are skipped.
    SalvageMixesHistories "salvage-mixes-histories" {
        about: "`salvage` continues a backup with the log of another history",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }

    /// The survivor is behind them.
    WaitingCountsAsDead "waiting-counts-as-dead" {
        about: "`cluster recover` ignores the logs of members that wait for a repair",
        source: "docs/internals/repair.md",
        checkers: &["operators"],
        trigger: &["operator"],
        members: 3,
        knobs: [],
    }
}
