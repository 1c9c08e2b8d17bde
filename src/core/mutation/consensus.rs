//! Bugs in commitment, membership and leadership.

rows! {
    /// A leader commits entries of earlier terms by counting replicas, before it has committed an entry of its own
    /// term. Another leader may still overwrite these entries (figure 8 of the Raft paper). The mutation also limits
    /// each append to one entry; otherwise the leader's own entry would always arrive together with the old ones.
    CommitOfOldTerm "commit-of-old-term" {
        about: "entries of earlier terms are committed by counting replicas",
        source: "Raft 5.4.2 and figure 8",
        checkers: LOST,
        trigger: LEADER_CHANGES,
        knobs: [("late_permille", 200), ("late_most_us", 500_000), ("fault_every_ms", 500)],
    }

    /// An entry is committed although its replicas are one too few for a majority. The other members are a majority,
    /// and may lack the entry. No fault is needed: `state-machine-safety` counts the replicas at each commit.
    CommitWithoutMajority "commit-without-majority" {
        about: "entries are committed with one replica fewer than a majority",
        source: "Raft 5.3; an off-by-one in counting",
        checkers: LOST,
        trigger: &[],
        knobs: [],
    }

    /// raft-rs adds new entries to a queued empty append that has another log position, and followers do not check
    /// appends. So a follower acknowledges an entry that it lacks. No fault is needed: a slow follower is enough.
    BatchAppend "batch-append" {
        about: "raft-rs's batch_append is on, and appends are not checked",
        source: "raft-rs 0.7; found by this simulator",
        checkers: LOST,
        trigger: &[],
        knobs: [],
    }

    /// A leader accepts a membership change before it has committed an entry of its own term, or while another change
    /// is in progress. Two majorities may then not intersect. Only the membership changes themselves trigger the bug.
    ConfChangeUnguarded "conf-change-unguarded" {
        about: "membership changes overlap",
        source: "raft-dev, July 2015; raft-rs's pending_conf_index",
        checkers: &["membership"],
        trigger: CHANGES,
        knobs: [("spares", 4), ("fault_every_ms", 500)],
        faults: ["add", "learner", "promote", "remove", "update", "replace", "move-leader"],
    }

    /// Messages of a removed member are accepted, so even members that have applied its removal may elect it. The
    /// removed member has the removal in its log, but campaigns because it does not know that this entry is committed.
    RemovedMemberHeard "removed-member-heard" {
        about: "messages of a removed member are accepted",
        source: "thesis 4.2.3",
        checkers: &["membership"],
        trigger: CHANGES,
        knobs: [("spares", 4), ("fault_every_ms", 500), ("clients", 2), ("think_most_ms", 2_000),
            ("strict_reconfig", 0)],
        faults: ["add", "remove", "one-way", "crash", "crash-all", "pause"],
    }

    /// A leader that has applied its own removal stops at once. A follower may have the removal in its log without
    /// knowing that it is committed. If this follower needs the old leader's vote for a majority, it is never elected.
    LeaderLeavesAtOnce "leader-leaves-at-once" {
        about: "a removed leader stops before another member can lead",
        source: "thesis 4.2.2",
        checkers: &["availability", "progress"],
        trigger: CHANGES,
        members: 2,
        knobs: [("spares", 4), ("fault_every_ms", 500), ("late_permille", 200), ("late_most_us", 500_000),
            ("strict_reconfig", 0)],
        faults: ["add", "remove", "update"],
    }

    /// A promoted member that does not know of its promotion yet refuses to vote, though a majority may need its vote.
    LearnerRefusesToVote "learner-refuses-to-vote" {
        about: "a promoted learner that does not know of its promotion refuses to vote",
        source: "etcd's campaign_learner_must_vote",
        checkers: &["availability", "progress"],
        trigger: CHANGES,
        members: 3,
        knobs: [("spares", 4), ("fault_every_ms", 500), ("strict_reconfig", 0)],
        faults: ["learner", "promote", "isolate", "pause", "crash", "slow-start"],
    }

    /// A snapshot taken for one member is also sent to a member that was added later. The new member is not in the
    /// snapshot's configuration, so it refuses the snapshot each time, until a compaction or a new leader leads to a
    /// new snapshot.
    SnapshotWithoutReceiver "snapshot-without-receiver" {
        about: "a new member is sent a snapshot that was taken before it was added",
        source: "found by this simulator; raft-rs's restore refuses a snapshot that does not contain its receiver",
        checkers: &["membership"],
        trigger: CHANGES,
        members: 2,
        knobs: [("spares", 4), ("fault_every_ms", 500), ("late_permille", 200), ("late_most_us", 500_000),
            ("log_slack_entries", 0), ("log_catch_up_entries", 0), ("log_cache_bytes", 1)],
        faults: ["add", "remove", "update"],
    }

    /// A learner whose URLs are updated becomes a voter in the member list, but stays a learner in raft.
    UpdateForgetsLearner "update-forgets-learner" {
        about: "an update of a member clears its learner flag",
        source: "etcd #21694",
        checkers: &["membership"],
        trigger: &["update"],
        knobs: [("spares", 4), ("fault_every_ms", 500)],
        faults: ["add", "learner", "promote", "remove", "update", "replace", "move-leader"],
    }

    /// A member with an empty data directory asks its peers only at boot, when perhaps none of them runs. It then votes
    /// for a member that lacks entries which it had acknowledged itself, and acknowledged writes are lost.
    WipedMemberUnguarded "wiped-member-unguarded" {
        about: "a wiped member that finds no peer at boot takes part as if it were new",
        source: "an earlier version of Lockstep",
        checkers: &["linearizability", "stale-reads"],
        trigger: &["wipe"],
        members: 3,
        knobs: [("clients", 8), ("think_most_ms", 50), ("fault_every_ms", 500), ("fault_most_ms", 3_000),
            ("store_commit_ms", 100), ("spares", 4)],
        faults: ["pause"],
    }

    /// The messages of one step are sent in reverse order. A follower rejects all appends except the one with the
    /// lowest index, and the leader goes back to probing. No fault is needed: several proposals at a time are enough.
    AppendsReversed "appends-reversed" {
        about: "appends to a follower are sent in reverse order",
        source: "etcd 3.7.0 to 3.7.2: processMessages",
        checkers: &["appends"],
        trigger: &[],
        knobs: [("clients", 8), ("think_most_ms", 20), ("backlog_bytes", 0)],
    }

    /// Pre-vote is off. A member that does not hear the leader raises its term over and over, and deposes the leader
    /// when they meet again. No fault is needed: the liveness phase itself cuts members off.
    NoPreVote "no-pre-vote" {
        about: "pre-vote is off",
        source: "Cloudflare 2020-11-02; thesis 9.6",
        checkers: &["availability"],
        trigger: &[],
        knobs: [],
    }

    /// A pre-vote with an old term gets no answer, so its sender does not learn the newer term. If the member with that
    /// term has the shorter log, neither of the two is elected. Terms drift so far apart while pre-vote is still off.
    OldPreVoteIgnored "old-pre-vote-ignored" {
        about: "a pre-vote with an old term is dropped instead of rejected",
        source: "etcd #8501",
        checkers: &["expect"],
        trigger: &["isolate"],
        members: 3,
        knobs: [],
    }

    /// Check-quorum is off. A leader that can send but not receive keeps its followers from campaigning, and commits
    /// nothing. No fault is needed: the liveness phase itself cuts members off.
    NoCheckQuorum "no-check-quorum" {
        about: "a leader without a quorum does not step down",
        source: "thesis 6.2",
        checkers: &["availability", "progress"],
        trigger: &[],
        knobs: [],
    }
}
