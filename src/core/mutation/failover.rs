//! Deliberate bugs of early elections, of proposing again, and of relays.

rows! {
    /// The follower that notices first asks too early, and the other one then leaves the election to it.
    EarlyPreVoteForgotten "early-pre-vote-forgotten" {
        about: "a pre-vote is dropped if it comes before its receiver has given up the leader",
        source: "docs/internals/failover.md",
        checkers: &["availability"],
        trigger: ABSENCES,
        members: 3,
        knobs: QUICK,
        faults: ["kill"],
    }

    /// Both followers win their pre-vote, and each votes for itself.
    EarlyElectionUnordered "early-election-unordered" {
        about: "followers that notice together campaign together",
        source: "docs/internals/failover.md",
        checkers: &["availability"],
        trigger: ABSENCES,
        members: 3,
        knobs: QUICK,
        faults: ["kill"],
    }

    /// The follower raises its term, and that deposes a leader that all others hear.
    EarlyElectionWithoutPreVote "early-election-without-pre-vote" {
        about: "one follower's wrong sign starts a real election",
        source: "docs/internals/failover.md",
        checkers: &["availability"],
        trigger: ABSENCES,
        members: 3,
        knobs: QUICK,
        faults: ["disconnect"],
    }

    /// When the connections are back, a pre-vote may arrive before the leader's next heartbeat.
    ResetTakenForDeath "reset-taken-for-death" {
        about: "a reset of all connections counts as the death of the leader",
        source: "docs/internals/failover.md",
        checkers: &["availability"],
        trigger: ABSENCES,
        members: 3,
        knobs: QUICK,
        faults: ["reset"],
    }

    /// Its client waits until the request times out.
    LostWriteForgotten "lost-write-forgotten" {
        about: "a write that was lost with its leader is not proposed again",
        source: "docs/internals/failover.md",
        checkers: &["availability"],
        trigger: ABSENCES,
        members: 3,
        knobs: QUICK,
        faults: ["kill", "pause"],
    }

    /// The next leader gets the proposal from its predecessor, and again from its origin. No fault is needed: the
    /// liveness phase changes leaders.
    BoundProposalPassedOn "bound-proposal-passed-on" {
        about: "a former leader passes a proposal on in spite of its promise",
        source: "docs/internals/failover.md",
        checkers: &["at-most-once"],
        trigger: &[],
        members: 3,
        knobs: QUICK,
        faults: ["pause"],
    }

    /// One member behaves like an earlier release. No fault is needed: the liveness phase changes leaders.
    UnpromisedLeaderTrusted "unpromised-leader-trusted" {
        about: "a write counts as lost although its leader may pass it on",
        source: "docs/internals/failover.md",
        checkers: &["at-most-once"],
        trigger: &[],
        members: 3,
        knobs: [("propose_again", 1), ("plain_member", 1), ("request_timeout_ms", 5_000), ("clients", 8),
            ("think_most_ms", 20), ("fault_every_ms", 1_000)],
        faults: ["move-leader"],
    }

    /// The proposal was among the entries that the snapshot has replaced. No fault is needed: the liveness phase
    /// leaves members behind.
    SnapshotHidesNothing "snapshot-hides-nothing" {
        about: "a write counts as lost although a snapshot may have it",
        source: "docs/internals/failover.md",
        checkers: &["at-most-once"],
        trigger: &[],
        members: 3,
        knobs: [("propose_again", 1), ("plain_member", 0), ("request_timeout_ms", 5_000), ("clients", 8),
            ("log_slack_entries", 0), ("log_catch_up_entries", 0), ("segment_bytes", 4_096), ("store_commit_ms", 100)],
        faults: ["isolate", "pause"],
    }

    /// The new leader has the entry, and commits it. No fault is needed: the liveness phase changes leaders.
    LostAtNewLeader "lost-at-new-leader" {
        about: "a write counts as lost as soon as there is a new leader",
        source: "Raft paper, figure 8",
        checkers: &["at-most-once"],
        trigger: &[],
        members: 3,
        knobs: QUICK,
        faults: ["kill", "isolate"],
    }

    /// The first copy had arrived. No fault is needed: the liveness phase cuts links.
    ResentWithNewStamp "resent-with-new-stamp" {
        about: "a proposal that is sent again looks like a new one",
        source: "Raft thesis, 6.3",
        checkers: &["at-most-once"],
        trigger: &[],
        members: 3,
        knobs: QUICK,
        faults: ["disconnect"],
    }

    /// A member without a link to the leader serves nobody. No fault is needed: the liveness phase cuts links.
    DetourNeverTried "detour-never-tried" {
        about: "probes take only the direct link",
        source: "docs/internals/failover.md",
        checkers: &["availability"],
        trigger: &[],
        members: 3,
        knobs: QUICK,
        faults: ["bridge"],
    }

    /// Messages go on through the third member. No fault is needed: the liveness phase cuts links.
    DetourKept "detour-kept" {
        about: "a link that works again is not used",
        source: "docs/internals/failover.md",
        checkers: &["availability"],
        trigger: &[],
        members: 3,
        knobs: QUICK,
        faults: ["bridge"],
    }

    /// Consensus learns of no detour, so the leader neither hands over nor throttles. Relayed entries then delay those
    /// of the quorum on a narrow link. No fault is needed: the liveness phase cuts links.
    RelayOverloadsLink "relay-overloads-link" {
        about: "a leader treats a detour like a direct link",
        source: "Lockstep 0.4.0",
        checkers: &["availability"],
        trigger: &[],
        members: 3,
        knobs: QUICK,
        faults: ["bridge"],
    }

    /// A client moves its watches from a crashed leader to a follower that has just forgotten that leader, and takes
    /// the refusal as final. No fault is needed: the liveness phase may leave out the leader.
    NoLeaderAtOnce "no-leader-at-once" {
        about: "a member says `no leader` during a routine election",
        source: "Lockstep 0.4.0",
        checkers: &["no-leader"],
        trigger: &[],
        members: 3,
        knobs: QUICK,
        faults: ["kill"],
    }

    /// Its client misses all changes in silence. No fault is needed: the liveness phase cuts members off.
    LeaderlessWatchStays "leaderless-watch-stays" {
        about: "a watch that requires a leader stays open at a member without one",
        source: "docs/internals/failover.md",
        checkers: &["no-leader"],
        trigger: &[],
        members: 3,
        knobs: [("fault_most_ms", 10_000)],
        faults: ["isolate"],
    }
}
