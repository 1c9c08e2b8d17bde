//! Deliberate bugs of a member's self-repair.

rows! {
    /// Two empty members of three would start a second cluster with the ID of the first.
    SilenceFounds "silence-founds" {
        about: "an empty member starts a new cluster although other initial members are silent",
        source: "docs/internals/repair.md",
        checkers: &["healing"],
        trigger: DAMAGES,
        members: 3,
        knobs: REPAIRS,
        faults: ["wipe"],
    }

    /// It has forgotten its votes and its acknowledgements.
    WipedMemberKeepsId "wiped-member-keeps-id" {
        about: "a member without its log returns under its former ID",
        source: "Alagappan et al., Protocol-aware recovery (FAST 2018)",
        checkers: &["healing"],
        trigger: DAMAGES,
        members: 3,
        knobs: REPAIRS,
        faults: ["wipe"],
    }

    /// With its files aside, the member is like a new one, and has itself added.
    RemovedMemberRejoins "removed-member-rejoins" {
        about: "a damaged member that an operator has removed puts its files aside",
        source: "docs/internals/repair.md",
        checkers: &["healing"],
        trigger: DAMAGES,
        members: 3,
        knobs: REPAIRS,
        faults: ["rot-wal", "crash", "remove", "isolate"],
    }

    /// It shows while the sponsor has no connection with the real member.
    TwinReplacesMember "twin-replaces-member" {
        about: "a second process with the flags of a member has that member replaced",
        source: "docs/internals/repair.md",
        checkers: &["healing"],
        trigger: &["twin"],
        members: 3,
        knobs: REPAIRS,
        faults: ["kill", "isolate"],
    }

    /// The member gives up sound files, and their votes, for nothing.
    AnyErrorIsDamage "any-error-is-damage" {
        about: "a start that fails for a full disk or a failed fsync counts as damage",
        source: "docs/reference/recovery.md",
        checkers: &["healing"],
        trigger: &["full", "fsync-error"],
        members: 3,
        knobs: REPAIRS,
        faults: ["kill"],
    }

    /// The files may be the last copy of acknowledged writes.
    SponsorWithoutQuorum "sponsor-without-quorum" {
        about: "a damaged member puts its files aside although its cluster has no quorum",
        source: "docs/reference/recovery.md",
        checkers: &["healing"],
        trigger: DAMAGES,
        members: 3,
        knobs: REPAIRS,
        faults: ["rot-wal", "crash", "isolate"],
    }

    /// The member forgets entries that it has acknowledged.
    FetchedStoreCutsLog "fetched-store-cuts-log" {
        about: "the log begins anew behind a fetched store, although it has later entries",
        source: "docs/internals/repair.md",
        checkers: LOST,
        trigger: DAMAGES,
        members: 3,
        knobs: REPAIRS,
        faults: ["rot-store", "crash", "latency", "isolate"],
    }

    /// The member could answer a deposed leader with the index of an entry that this leader does not have.
    FetchedStoreKeepsTerm "fetched-store-keeps-term" {
        about: "a member that fetches a store does not adopt the peer's term",
        source: "docs/internals/repair.md",
        checkers: &["healing"],
        trigger: DAMAGES,
        members: 3,
        knobs: REPAIRS,
        faults: ["rot-store", "crash"],
    }

    /// The copies are gone at the next start.
    MendedRowsNotWritten "mended-rows-not-written" {
        about: "fetched rows stay in memory, and the file stays damaged",
        source: "docs/internals/repair.md",
        checkers: &["healing"],
        trigger: DAMAGES,
        members: 3,
        knobs: REPAIRS,
        faults: ["rot-store"],
    }

    /// The member heals, but the cluster loses a vote meanwhile.
    SoundLogGivenUp "sound-log-given-up" {
        about: "a member takes a new ID although only its store is damaged",
        source: "docs/reference/recovery.md",
        checkers: &["healing"],
        trigger: DAMAGES,
        members: 3,
        knobs: REPAIRS,
        faults: ["rot-store", "crash"],
    }

    /// It shows while that peer is down.
    OnlyFirstPeerAsked "only-first-peer-asked" {
        about: "a member that cannot boot asks only its first peer",
        source: "docs/reference/recovery.md",
        checkers: &["healing"],
        trigger: DAMAGES,
        knobs: REPAIRS,
        faults: ["rot-store", "crash", "wipe", "replace"],
    }
}
