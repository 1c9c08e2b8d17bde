//! Mutations: deliberate bugs of the product, one of which can be switched on for the thread that runs a simulation.
//!
//! A checker that has never reported a failure proves nothing. So each mutation is a bug that someone has shipped, or
//! that a careful reader would look for. Its code is next to the correct code: `if mutation!(AckBeforeFsync) { .. }`. A
//! mutation is killed when one of its checkers reports a failure. Without the mutation, the same seeds must pass. They
//! must also pass with the mutation if the faults that trigger it are switched off: this shows that these faults reveal
//! the bug. The liveness phase of a run, which cuts some members off, does not count as a fault.
//!
//! Without the feature `simulation`, `mutation!(..)` is always false and no bug is compiled in.

#[cfg(feature = "simulation")]
use std::cell::Cell;

use crate::mutation_groups::{
    ABSENCES, BOOTS, CHANGES, CORRUPTED, DIVERGED, FORGOTTEN, LEADER_CHANGES, LOST, POWER, RESTARTS, STALE,
    TWO_LEADERS, USERS, V2,
};

/// Whether this deliberate bug is switched on for this thread.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! mutation {
    ($name:ident) => {
        $crate::mutation::Mutation::$name.is_on()
    };
}

#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! mutation {
    ($name:ident) => {
        $crate::mutation::never()
    };
}

#[cfg(not(feature = "simulation"))]
pub const fn never() -> bool {
    false
}

pub const COMPILED_IN: bool = cfg!(feature = "simulation");

/// The description of a mutation, in addition to its doc comment. The methods of [`Mutation`] explain the fields.
struct Row {
    name: &'static str,
    about: &'static str,
    source: &'static str,
    checkers: &'static [&'static str],
    trigger: &'static [&'static str],
    members: u64,
    knobs: &'static [(&'static str, u64)],
    faults: &'static [&'static str],
}

const MEMBERS: u64 = 5;

macro_rules! mutations {
    ($($(#[doc = $doc:literal])+ $variant:ident $name:literal {
        about: $about:expr,
        source: $source:expr,
        checkers: $checkers:expr,
        trigger: $trigger:expr,
        $(members: $members:expr,)?
        knobs: $knobs:expr,
        $(faults: [$($fault:literal),*],)?
    })+) => {
        /// One deliberate bug. The doc comment of each variant says what happens, and how the bug shows.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutation {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Mutation {
            /// All mutations, in the order of the table that `lockstep-sim mutants` prints.
            pub const ALL: &[Mutation] = &[$(Mutation::$variant,)+];

            fn row(self) -> &'static Row {
                match self {
                    $(Mutation::$variant => &Row {
                        name: $name,
                        about: $about,
                        source: $source,
                        checkers: $checkers,
                        trigger: $trigger,
                        members: [$($members,)? MEMBERS][0],
                        knobs: &$knobs,
                        faults: &[$($($fault),*)?],
                    },)+
                }
            }
        }
    };
}

mutations! {
    // Durability before acknowledgement.

    /// A follower acknowledges entries, and a leader counts itself towards the quorum, before the fsync of the entries
    /// has completed. After a crash at that time, acknowledged entries are missing; if enough members lack them, a
    /// write is lost. A member that learns from its leader that it lacks such entries stops. (`state-machine-safety` is
    /// no checker here: it compares commits with synced entries, and would report the bug without any fault.)
    AckBeforeFsync "ack-before-fsync" {
        about: "entries are acknowledged before the log's fsync has completed",
        source: "etcd #14370; Jepsen with LazyFS",
        checkers: FORGOTTEN,
        trigger: RESTARTS,
        knobs: [("fsync_us", 8_000), ("slow_fsync_permille", 100), ("slow_fsync_most_us", 50_000),
            ("fault_every_ms", 500)],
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
        source: "fsyncgate, PostgreSQL 2018; etcd #2819",
        checkers: LOST,
        trigger: &["fsync-error", "error-once"],
        knobs: [],
    }

    /// A write that fails because the disk is full counts as successful, but its entry is not in the log. The entry is
    /// missing after a restart, or when a lagging follower needs it, and the records after it look corrupt.
    DiskFullIgnored "disk-full-ignored" {
        about: "a write error on a full disk is ignored by the log",
        source: "etcd #2819",
        checkers: LOST,
        trigger: &["full"],
        knobs: [("segment_bytes", 4_096)],
    }

    /// The log writes to a new segment before the directory is synced. After a crash, this segment may be missing,
    /// with all its acknowledged entries. The previous segment names the missing one, so the member does not start.
    SegmentNameNotSynced "segment-name-not-synced" {
        about: "the log continues in a segment whose directory entry is not durable",
        source: "ALICE, OSDI '14: directory entries need an fsync of their own",
        checkers: &["process", "log-matching", "durability", "linearizability"],
        trigger: POWER,
        knobs: [("segment_bytes", 4_096)],
    }

    // Damaged logs and stores.

    /// A torn record at the end of the log is taken for corruption, so a member may refuse to start after a power cut.
    TornTailRefused "torn-tail-refused" {
        about: "a torn tail of the log is refused as corruption",
        source: "etcd #5230, #14098",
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
        source: "Protocol-Aware Recovery, FAST '18, section 3.4; etcd #2736",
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

    // Restarts and snapshots.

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
        knobs: [("store_commit_ms", 100), ("quota_bytes", 0)],
    }

    /// A compaction also removes a tombstone at the compaction revision, and a starting member derives its revision
    /// only from the remaining rows. If that tombstone was the newest row, the revision is then lower than before.
    RevisionOfRowsAlone "revision-of-rows-alone" {
        about: "a compaction removes the newest tombstone, and boot derives the revision from the remaining rows",
        source: "etcd #17780",
        checkers: DIVERGED,
        trigger: RESTARTS,
        knobs: [("quota_bytes", 20_000), ("store_commit_ms", 100), ("fault_every_ms", 500)],
    }

    /// A member applies writes although a `NOSPACE` alarm is raised. No fault is needed: a small quota is enough.
    AlarmIgnored "alarm-ignored" {
        about: "requests that need space are applied despite the NOSPACE alarm",
        source: "etcd prevents it with its capped applier",
        checkers: &["space"],
        trigger: &[],
        knobs: [("quota_bytes", 20_000)],
    }

    /// A member does not load alarms when it starts or installs a snapshot, and applies writes that others refuse.
    AlarmForgotten "alarm-forgotten" {
        about: "raised alarms are not loaded from the store",
        source: "etcd prevents it by restoring alarms from the store",
        checkers: &["alarm-agreement", "space", "applied-hash"],
        trigger: BOOTS,
        knobs: [("quota_bytes", 20_000)],
    }

    /// A starting member reads a consistent index that is one too low, and applies the last entry a second time.
    AppliedAgainAfterRestart "applied-again-after-restart" {
        about: "the entry at the consistent index is applied again after a restart",
        source: "the inverse of etcd #13766",
        checkers: DIVERGED,
        trigger: BOOTS,
        knobs: [],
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
        checkers: &["linearizability", "stale-reads", "revisions", "at-most-once", "durability", "progress"],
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
        source: "related to etcd #14685",
        checkers: &["process", "durability"],
        trigger: RESTARTS,
        knobs: [("log_slack_entries", 0), ("segment_bytes", 4_096), ("store_commit_ms", 5_000)],
    }

    /// A member that applies entries before its own fsync also commits them to its store before that. After a crash,
    /// the log ends before the store's applied index, and the member does not start.
    StoreAheadOfLog "store-ahead-of-log" {
        about: "the store commits entries that are not durable in the member's log",
        source: "raft-rs 0.7 prevents it by applying only persisted entries",
        checkers: &["process", "durability"],
        trigger: RESTARTS,
        knobs: [("store_commit_ms", 100), ("slow_fsync_permille", 100), ("slow_fsync_most_us", 500_000)],
    }

    /// A received snapshot replaces the store before the log has durably recorded that it continues after the
    /// snapshot. After a crash in between, the log ends before the store's applied index.
    InstalledBeforeLog "installed-before-log" {
        about: "a received snapshot is installed before the log has recorded it durably",
        source: "etcd's failpoints between the WAL's snapshot record and the snapshot file; etcd #18055",
        checkers: &["process", "durability"],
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
        checkers: &["process", "durability"],
        trigger: POWER,
        knobs: [("log_slack_entries", 0), ("log_catch_up_entries", 0), ("store_commit_ms", 100),
            ("install_most_ms", 4_000), ("fault_every_ms", 500), ("quota_bytes", 0)],
        faults: ["isolate", "pause", "crash", "crash-torn"],
    }

    /// A member that is installing a snapshot campaigns, as a transferee or after its election timeout. raft-rs then
    /// needs the entries between the applied index and the snapshot, and panics because the log lacks them.
    CampaignsWhileInstalling "campaigns-while-installing" {
        about: "a member campaigns while it installs a snapshot",
        source: "raft-rs 0.7; etcd #9079",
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
        source: "etcd before 3.7.3: Hash races with a snapshot being installed",
        checkers: &["hash-kv"],
        trigger: &[],
        knobs: [("log_slack_entries", 0), ("log_catch_up_entries", 0), ("store_cache_bytes", 4_096),
            ("store_commit_ms", 100), ("fault_every_ms", 500)],
        faults: ["isolate", "pause"],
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

    // Commitment and membership.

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
        knobs: [("spares", 4), ("fault_every_ms", 500), ("clients", 2), ("think_most_ms", 2_000)],
        faults: ["add", "remove", "one-way", "crash", "crash-all", "pause"],
    }

    /// A leader that has applied its own removal stops at once. A follower may have the removal in its log without
    /// knowing that it is committed. If this follower needs the old leader's vote for a majority, it is never elected.
    LeaderLeavesAtOnce "leader-leaves-at-once" {
        about: "a removed leader stops before another member can lead",
        source: "etcd #12359; thesis 4.2.2",
        checkers: &["progress"],
        trigger: CHANGES,
        members: 2,
        knobs: [("spares", 4), ("fault_every_ms", 500), ("late_permille", 200), ("late_most_us", 500_000)],
        faults: ["add", "remove", "update"],
    }

    /// A promoted member that does not know of its promotion yet refuses to vote, though a majority may need its vote.
    LearnerRefusesToVote "learner-refuses-to-vote" {
        about: "a promoted learner that does not know of its promotion refuses to vote",
        source: "etcd's campaign_learner_must_vote",
        checkers: &["progress"],
        trigger: CHANGES,
        members: 3,
        knobs: [("spares", 4), ("fault_every_ms", 500)],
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

    /// The messages of one step are sent in reverse order. A follower rejects all appends except the one with the
    /// lowest index, and the leader goes back to probing. No fault is needed: several proposals at a time are enough.
    AppendsReversed "appends-reversed" {
        about: "appends to a follower are sent in reverse order",
        source: "etcd 3.7.0 to 3.7.2: processMessages",
        checkers: &["appends"],
        trigger: &[],
        knobs: [("clients", 8), ("think_most_ms", 20)],
    }

    // Leadership.

    /// Pre-vote and check-quorum are off. A member that can send but not receive raises the term over and over, and
    /// deposes every leader. No fault is needed: the liveness phase itself cuts members off.
    NoPreVote "no-pre-vote" {
        about: "pre-vote and check-quorum are off",
        source: "Cloudflare 2020-11-02; thesis 9.6",
        checkers: &["progress"],
        trigger: &[],
        knobs: [],
    }

    /// Check-quorum is off. A leader that can send but not receive keeps its followers from campaigning, and commits
    /// nothing. No fault is needed: the liveness phase itself cuts members off.
    NoCheckQuorum "no-check-quorum" {
        about: "a leader without a quorum does not step down",
        source: "thesis 6.2",
        checkers: &["progress"],
        trigger: &[],
        knobs: [],
    }

    // Reads.

    /// A new leader answers read-index requests before it has committed an entry of its term. Its commit index may be
    /// too low, so that reads miss acknowledged writes. No fault is needed: leaders also change in the liveness phase.
    ReadIndexBeforeOwnCommit "read-index-before-own-commit" {
        about: "a new leader serves reads before it has committed in its term",
        source: "etcd #7331; thesis 6.4",
        checkers: STALE,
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
        checkers: STALE,
        trigger: &["duplicate", "repeat"],
        knobs: [("clients", 6), ("think_most_ms", 50), ("request_timeout_ms", 1_000), ("late_permille", 0),
            ("slow_fsync_permille", 0), ("late_stage_permille", 0), ("fault_every_ms", 1_000), ("fault_most_ms", 3_000),
            ("safety_ms", 40_000)],
        faults: ["duplicate", "repeat", "isolate"],
    }

    /// A leader answers every follower's read-index request at once, although the two are no majority. If both are cut
    /// off from the others, the follower serves stale reads.
    PairIsNoMajority "pair-is-no-majority" {
        about: "a leader and the reading member confirm a read without a majority",
        source: "thesis 6.4",
        checkers: STALE,
        trigger: ABSENCES,
        knobs: [("clients", 8), ("think_most_ms", 50), ("fault_every_ms", 500)],
        faults: ["split"],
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
        checkers: STALE,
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
        checkers: STALE,
        trigger: RESTARTS,
        knobs: [("delay_us", 5_000), ("clients", 8), ("think_most_ms", 50), ("late_permille", 0),
            ("fault_every_ms", 300),
            ("fault_most_ms", 1_500), ("safety_ms", 40_000)],
        faults: ["repeat", "restart", "kill"],
    }

    /// A read-index round that raft-rs has silently dropped is never issued again, so its reads wait forever.
    ReadNeverRetried "read-never-retried" {
        about: "a lost read index round is not issued again",
        source: "etcd #9566: read index requests are dropped silently while the leader changes",
        checkers: &["progress"],
        trigger: ABSENCES,
        knobs: [("clients", 8), ("think_most_ms", 20), ("delay_us", 5_000), ("request_timeout_ms", 500),
            ("fault_every_ms", 500)],
        faults: ["isolate", "one-way"],
    }

    // Answers to clients, and apply.

    /// A put is answered when it is proposed, with a guessed revision, before any store has it. No fault is needed.
    ReplyBeforeCommit "reply-before-commit" {
        about: "a client is answered when its put is proposed",
        source: "no known report",
        checkers: &["revisions", "linearizability", "stale-reads", "durability"],
        trigger: &[],
        knobs: [],
    }

    /// A forwarded proposal that arrives twice is appended to the log twice.
    ProposalTwice "proposal-twice" {
        about: "a duplicated proposal is accepted again",
        source: "a MsgProp carries nothing that identifies it",
        checkers: &["at-most-once", "linearizability", "stale-reads", "invariant-sum", "revisions"],
        trigger: &["duplicate", "repeat"],
        knobs: [],
    }

    /// A member refuses a compaction while it is still working on the previous one. Other members may accept the same
    /// compaction, and then their hashes differ. No fault is needed: members never run at the same speed.
    CompactionByMember "compaction-by-member" {
        about: "whether a compaction is refused depends on the member's own progress",
        source: "etcd #18667, replicas that apply the same entry differently",
        checkers: DIVERGED,
        trigger: &[],
        knobs: [],
    }

    // Watches.

    /// A manual progress request is answered although watchers of the stream are still catching up. These watchers
    /// also receive progress notifications as if they were synced. So a client resumes after events that it never
    /// received. No fault is needed: watchers that start in the past, and slow readers, are enough.
    ProgressAhead "progress-ahead" {
        about: "watchers that are still catching up receive progress notifications",
        source: "etcd #15220",
        checkers: &["watches"],
        trigger: &[],
        knobs: [],
    }

    /// All watchers that catch up together receive the whole batch of events, so a watcher that was further ahead
    /// receives old revisions again. No fault is needed: watchers that are behind by different amounts are enough.
    WatchGoesBack "watch-goes-back" {
        about: "a watcher that catches up with others receives events from before its own position",
        source: "etcd #15271",
        checkers: &["watches"],
        trigger: &[],
        knobs: [],
    }

    /// Events for a stream with a full buffer are dropped, but its watcher counts as synced. A slow reader is enough.
    SlowStreamLosesEvents "slow-stream-loses-events" {
        about: "events for a stream whose buffer is full are dropped",
        source: "etcd #17529",
        checkers: &["watches"],
        trigger: &[],
        knobs: [("watch_stream_bytes", 256)],
    }

    /// A watcher whose next revision was compacted is not canceled. It continues with the history that is left, and
    /// misses events. No fault is needed: a client that compacts is enough.
    CompactionLosesEvents "compaction-loses-events" {
        about: "a watcher continues after a compaction that removed events it had not received",
        source: "etcd #18089, #19179",
        checkers: &["watches"],
        trigger: &[],
        knobs: [("watch_stream_bytes", 256), ("watch_catch_up_rows", 1)],
    }

    /// A watcher that is to start at a future revision receives all events from now on. No fault is needed.
    FutureWatchBeginsNow "future-watch-begins-now" {
        about: "a watch from a future revision receives earlier events",
        source: "etcd #20221",
        checkers: &["watches"],
        trigger: &[],
        knobs: [],
    }

    /// The last event of a txn with several changes is published twice. No fault is needed.
    TxnEventTwice "txn-event-twice" {
        about: "the last event of a txn is published twice",
        source: "etcd #17247",
        checkers: &["watches"],
        trigger: &[],
        knobs: [],
    }

    // Users.

    /// Members propose the compactions and alarms of any client, without a check of its user. No fault is needed: a
    /// user without the role `root` compacts.
    CallsUnchecked "calls-unchecked" {
        about: "some calls do not check who sends them",
        source: "etcd CVE-2026-33413",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    /// Requests in a txn that is itself in a txn are not checked. No fault is needed.
    NestedTxnUnchecked "nested-txn-unchecked" {
        about: "requests in nested txns are not checked",
        source: "etcd CVE-2026-33343",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    /// A put in a txn needs only the right to write its key, although it returns the previous value. No fault is
    /// needed.
    TxnPutHalfChecked "txn-put-half-checked" {
        about: "a put in a txn returns a value that its user may not read",
        source: "etcd CVE-2026-44283",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    /// The range end that means "all further keys" is removed before the check, so that only the first key is checked.
    /// No fault is needed.
    WatchEndRewritten "watch-end-rewritten" {
        about: "a right to one key is enough to watch all keys behind it",
        source: "etcd CVE-2026-73499",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    /// Everybody may list the keys of a lease. No fault is needed.
    LeaseKeysUnchecked "lease-keys-unchecked" {
        about: "the keys of a lease are shown to users who may not read them",
        source: "etcd CVE-2023-32082",
        checkers: &["rights"],
        trigger: &[],
        knobs: USERS,
    }

    // The v2 API.

    /// A compare-and-swap or compare-and-delete does not compare the index. No fault is needed: two clients that change
    /// a key are enough.
    V2PrevIndexIgnored "v2-prev-index-ignored" {
        about: "a compare-and-swap of the v2 API ignores `prevIndex`",
        source: "no known report",
        checkers: &["v2"],
        trigger: &[],
        knobs: V2,
    }

    /// A member does not load the events of the v2 API when it starts or installs a snapshot. A watch with a
    /// `waitIndex` of before that time then waits, and misses what has happened since.
    V2HistoryForgotten "v2-history-forgotten" {
        about: "snapshots and restarts lose the events that watches of the v2 API ask for",
        source: "etcd prevents it by saving the event history with the tree",
        checkers: &["v2"],
        trigger: BOOTS,
        knobs: [("v2", 1), ("clients", 8), ("think_most_ms", 50), ("log_slack_entries", 10_000),
            ("log_catch_up_entries", 5_000)],
    }

    /// A member that receives a snapshot does not pass the skipped events to its watchers. No fault is needed: when the
    /// log is short, members with late messages receive snapshots.
    V2SnapshotSkipsEvents "v2-snapshot-skips-events" {
        about: "watchers of the v2 API miss the events that their member has received in a snapshot",
        source: "no known report",
        checkers: &["v2"],
        trigger: &[],
        knobs: [("v2", 1), ("clients", 8), ("think_most_ms", 50), ("log_slack_entries", 0),
            ("log_catch_up_entries", 0), ("store_commit_ms", 100), ("fault_every_ms", 500)],
        faults: ["isolate"],
    }

    /// Each member removes expired nodes as soon as they have expired by its own clock, and not only the leader. If a
    /// clock is ahead, keys are gone before their time.
    V2ExpiryByFollowers "v2-expiry-by-followers" {
        about: "nodes of the v2 API expire by the clock of any member",
        source: "etcd prevents it by letting only the leader propose `SYNC`",
        checkers: &["v2"],
        trigger: &["clock-offset", "clock-drift", "clock-jump"],
        knobs: V2,
    }

    // Leases and locks.

    /// A leader revokes expired leases without confirming that it leads, and does not bind the revocation to its term.
    /// After a stall, a deposed leader forwards it to its successor, where clients have renewed the lease.
    RevokedAfterStall "revoked-after-stall" {
        about: "a deposed leader revokes leases after a stall",
        source: "etcd #15247, #12528",
        checkers: &["leases"],
        trigger: ABSENCES,
        knobs: [("fault_every_ms", 1_000), ("fault_most_ms", 6_000), ("clients", 8), ("think_most_ms", 50)],
        faults: ["pause"],
    }

    /// Checkpoints record the remaining time of leases, but a new leader ignores them. If leaders change often enough,
    /// no lease ever expires. No fault is needed: the liveness phase alone changes leaders, too.
    CheckpointLost "checkpoint-lost" {
        about: "a new leader grants every lease its full TTL again",
        source: "etcd #9888",
        checkers: &["leases"],
        trigger: &[],
        knobs: [("lease_checkpoint_ms", 300), ("fault_every_ms", 4_000), ("fault_most_ms", 3_000)],
        faults: ["isolate", "crash"],
    }

    /// A client that waited for a lock sees no older contender, and takes the lock without checking that its own key
    /// still exists. But the client's lease may have expired during the wait. This is a bug of clients; etcd's own lock
    /// service had it, too. No fault is needed: some clients stop keeping their lease alive.
    LockNotRechecked "lock-not-rechecked" {
        about: "a client that waited for a lock takes it without checking that its own key still exists",
        source: "Jepsen etcd 3.4.3; etcd #11456",
        checkers: &["locks"],
        trigger: &[],
        knobs: [],
    }

    /// A write under a lock does not check that the client's own key still exists. So a client whose lease has expired
    /// may write when another client holds the lock. No fault is needed: some clients stop keeping their lease alive.
    LockNotFenced "lock-not-fenced" {
        about: "writes under a lock are not fenced",
        source: "Jepsen etcd 3.4.3",
        checkers: &["locks"],
        trigger: &[],
        knobs: [],
    }
}

impl Mutation {
    /// The id of the mutation on the command line and in scenarios, such as `ack-before-fsync`.
    pub fn name(self) -> &'static str {
        self.row().name
    }

    pub fn parse(name: &str) -> Option<Mutation> {
        Mutation::ALL.iter().copied().find(|mutation| mutation.name() == name)
    }

    /// A description of the bug in one line.
    pub fn about(self) -> &'static str {
        self.row().about
    }

    /// Where the bug is described, or how etcd prevents it.
    pub fn source(self) -> &'static str {
        self.row().source
    }

    /// The checkers whose failures count as a kill.
    pub fn checkers(self) -> &'static [&'static str] {
        self.row().checkers
    }

    /// The kinds of fault that trigger the bug. With all of them switched off, the mutation must survive. Empty if the
    /// bug needs no fault; the doc comment of the mutation then says why.
    pub fn trigger(self) -> &'static [&'static str] {
        self.row().trigger
    }

    #[cfg(feature = "simulation")]
    pub fn is_on(self) -> bool {
        ON.get() == Some(self)
    }

    /// Always false: this build contains no mutations.
    #[cfg(not(feature = "simulation"))]
    pub const fn is_on(self) -> bool {
        false
    }

    /// The size of the cluster in which the bug shows.
    pub fn members(self) -> u64 {
        self.row().members
    }

    /// Knobs that make the bug likely to show. They override the values that a seed draws.
    pub fn knobs(self) -> &'static [(&'static str, u64)] {
        self.row().knobs
    }

    /// The kinds of fault that occur in the runs of this mutation. If the list is empty, each seed draws its own kinds.
    /// A list is given where drawn kinds would rarely combine in the right way.
    pub fn faults(self) -> &'static [&'static str] {
        self.row().faults
    }
}

#[cfg(feature = "simulation")]
thread_local! {
    static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
}

/// Switches this mutation, if any, on for this thread, and all others off. Panics if mutations are not [`COMPILED_IN`]:
/// a run without the requested bug must not count as a run in which the bug survived.
pub fn set(mutation: Option<Mutation>) {
    assert!(COMPILED_IN || mutation.is_none(), "this build contains no mutations: build with --features simulation");
    #[cfg(feature = "simulation")]
    ON.set(mutation);
}
