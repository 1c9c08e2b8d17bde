//! The names of all `sometimes!` marks in the product and the simulator. A mark counts how often a rare situation
//! occurs in simulated runs.
//!
//! [`REQUIRED`] lists the marks that `lockstep-sim coverage` must find in at least five seeds. If fewer seeds reach
//! a mark, the simulation no longer tests that situation, and the command fails. The marks in [`OTHERS`] are
//! counted and shown, but may stay at zero: they need a workload, a size or a coincidence that random runs do not
//! produce reliably. `tests/tidy.rs` checks that the two lists contain exactly the marks of the source.
//!
//! Marks steer the search in three ways:
//!
//! * **Traps.** In each run, a few randomly chosen marks trigger a crash, an election, a compaction or one failed
//!   request, usually at the member that hit the mark. The record lists such a fault with its time, so the run can be
//!   replayed and shrunk.
//! * **Variations.** `lockstep-sim swarm --seeds 1..500 --vary 200` notes which mark follows which at a member within
//!   500 ms. It then repeats runs up to their rarest pair of marks, and continues them with different faults. A
//!   variation is a seed with knobs, and a failure prints that command.
//! * **Coverage.** A simulator that never reaches a situation does not test it. `lockstep-sim coverage --seeds 1..1000`
//!   counts the marks, and fails when a required one occurs in fewer than five seeds. `make soak` uses
//!   `swarm --all-marks`, which fails for any mark that is neither reached nor listed with its reason in
//!   `sim/src/program/unreached.rs`. Marks that begin with `judged:` count the judgements of rules that are not always
//!   in force. In the plain search, `coverage` fails if one occurs in less than one seed of 200, or if no bound of
//!   liveness is in force for half of the time with faults. While a required mark is missing, it plays the seeds as
//!   long runs, too.

use std::collections::BTreeMap;

/// Pairs of marks of which a run has hit the second soon after the first, each with the time of that second hit.
pub(crate) type Pairs = BTreeMap<(&'static str, &'static str), u64>;

/// Events that reports count in addition to faults. Most are operator commands or their effects. Each has a name
/// for the report, and the mark that counts it.
pub(crate) const OPERATIONS: &[(&str, &str)] = &[
    ("compaction", "compaction finished"),
    ("snapshot installed", "received snapshot installed"),
    ("defragmentation", "store defragmented"),
    ("quota exceeded", "request exceeded the quota"),
    ("refused for space", "request refused for want of space"),
    ("alarm disarmed", "alarm disarmed"),
    ("member added", "member added"),
    ("learner promoted", "learner promoted"),
    ("member removed", "member removed"),
    ("leader removed", "leader removed"),
    ("learner updated", "learner got other URLs"),
    ("change refused", "change of the membership refused"),
];

/// Marks that random runs must hit.
pub const REQUIRED: &[&str] = &[
    "read index of a follower waited for the leader's first commit",
    // Calls.
    "token accepted",
    "token refused",
    "write proposed again after a change of users",
    // Repairs.
    "rows fetched",
    "store fetched",
    "member rejoined",
    "power cut during a repair",
    // Fairness.
    "write waited for its turn",
    "gate opened because no write returned",
    "write exceeded the quota of a tenant",
    "deletion left to a sweep",
    // Failover.
    "leader given up because its connections ended",
    "end of the leader's connections not trusted",
    "pre-vote answered that had come before the leader was given up",
    "pre-vote ignored in favour of the member's own",
    "proposal known to be lost",
    "proposal given up as doubtful",
    "proposal sent again to the same leader",
    "lost write proposed again",
    "message took a detour",
    "detour replaced by another",
    "detour given up because it echoed nothing",
    "direct link used again",
    // Elections.
    "election won",
    "rejection came after its position was acknowledged",
    "vote granted",
    "vote refused",
    "pre-vote refused",
    "leader learnt that it was deposed",
    "leader stepped down and knew no successor",
    // The log in memory, and its replication.
    "append refused because of a gap or a conflict",
    "follower truncated a conflicting suffix",
    "leader's append left before its own fsync",
    "entry applied before it was durable here",
    "commit of the store waited for the log",
    "three writes of a member were in flight at once",
    "entry evicted from memory",
    "lagging follower's entries fetched from the log",
    "log released that nobody needs",
    // Snapshots.
    "snapshot sent to a member that was too far behind",
    "snapshot accepted from the leader",
    "received snapshot installed",
    "snapshot did not arrive",
    "transfer of a snapshot broke off",
    // Disk space: compaction, defragmentation and the quota.
    "compaction finished",
    "history hashed before its compaction",
    "commit beside a defragmentation",
    "store defragmented",
    "request exceeded the quota",
    "request refused for want of space",
    "write refused before its proposal for want of space",
    "alarm disarmed",
    // Users.
    "request refused for lack of a right",
    "watch stream ended because its user lost a right",
    // Proposals.
    "several proposals went into one message",
    "proposal forwarded to the leader",
    "proposal dropped as a repeat",
    "proposal dropped that was for another leader",
    "proposal waited for a leader",
    "proposal expired before there was a leader",
    // Reads.
    "read did not join the round under way",
    "read index confirmed by the leader and the reader alone",
    "read waited for apply",
    "read index dropped as a repeat",
    "read index retried after leader change",
    "read index retried after a time-out",
    "read index came after its round was given up",
    "read expired before it had its index",
    "stamp taken although a newer one came before",
    "stamps of a member restart with its next boot",
    // The write-ahead log.
    "several appends shared one fsync",
    "process ended between append and fsync",
    "torn tail repaired",
    "torn mark wiped",
    "tail without a mark made durable again",
    "conflicting suffix overwritten in the log",
    "recovery dropped a conflicting suffix",
    "log went on in a new segment",
    "segment made long for a batch",
    "segment recycled",
    "released segment kept as a spare",
    "released segment removed",
    "spare segment found at boot",
    "fsync of the log failed",
    "log met a full disk",
    // The boot of a member.
    "boot found entries that the store had not yet",
    "commit raised at boot to what the store had applied",
    "process ended by its own decision",
    // The store.
    "request refused when it was applied",
    "commit skipped because one was under way",
    "commit of the store failed",
    "process ended before the store's commit",
    "value read from memory while the store was committing",
    "row compacted before it was ever stored",
    "compaction ordered while another was under way",
    "compaction refused because of a later one",
    "view overtaken by a compaction",
    // Watches and leases.
    "keep-alive not answered in time",
    "lease expired",
    "lease expired under a later leader",
    "lease request left a former leader",
    "keep-alive refused for lack of a right",
    "timeline is continued by another history",
    "lock changed hands",
    "contender found its key created again",
    "contender claimed the key of another call",
    "lease id granted again",
    "watcher of a large deletion outlived a compaction",
    "snapshot for the archive begun",
    "contender woken by the deletion of its predecessor",
    "canceled contender leaves its queue",
    "question passed on to a peer",
    "time to live answered after time had passed under earlier leaders",
    "watcher resumed at another member",
    "watcher resumed behind a compaction",
    "progress waited for watchers that were behind",
    "several watchers caught up together",
    "watcher canceled because compaction overtook it",
    "watcher fell behind because its stream was full",
    "progress waited for what was published already",
    "expired leases revoked",
    "lease checkpointed",
    "renewal waited for its lease's checkpoint to be set back",
    "renewal came after its lease had expired",
    "leader's leases lost their clock",
    // Background jobs.
    "leader disarms the space alarm after its compaction",
    "history compacted automatically",
    "periodic check found a peer's hash equal",
    "all members have the same hash of a compaction",
    "a majority has the data of a member",
    "leader compacts before the space alarm",
    "log kept for the archive",
    "new leader continued the archive",
    "archiver found its next object taken",
    "archive began again after a gap",
    "expired snapshots removed from the archive",
    "archive restored from a snapshot and its log",
    // The v2 API.
    "node of the v2 API expired",
    "watch of the v2 API answered with an event of the past",
    "watchers of the v2 API received events from a snapshot",
    // The membership.
    "kept snapshot did not name its receiver",
    "change of the membership refused",
    "change of the membership refused before its proposal",
    "change of the membership waited for its turn",
    "leader removed",
    "learner got other URLs",
    "learner promoted",
    "member added",
    "member removed",
];

/// Marks that may stay at zero.
pub const OTHERS: &[&str] = &[
    "slow candidate asked for a vote again",
    // The checkers read the rows of each view, which completes its sweeps. `tests/core/deferring.rs` reaches these.
    "read met a key that was not swept yet",
    "put overtook the sweep of its key",
    "guard found that the member ran before",
    // An operator must remove a member between the damage of its log and its repair.
    "applicant refused",
    // The events of a watcher that is behind must be damaged.
    "watcher waited for a repair",
    // Snapshots.
    "boot put a received snapshot in place",
    "boot removed a snapshot that was on its way",
    "conf change of before the snapshot left out",
    "no leader was known while a snapshot was installed",
    "leadership refused while a snapshot was installed",
    "received snapshot could not be taken",
    "snapshot came that was of no use",
    "report of the old store came during an installation",
    // Stalls.
    "heartbeat answered before a slow write",
    "leader yielded because it had stalled",
    "leader yielded because it committed nothing",
    "stalled leader stayed because the others were no better",
    "stalled member left an election to the others",
    "leadership transferred to a preferred member",
    "member was behind its leader",
    "member diverted its clients",
    "stall blocked all writes at a member",
    "message dropped because the backlog was full",
    "proposal waited because the backlog was full",
    "leases stood still during a stall",
    // The driver.
    "old entries could not be read for a follower",
    "idle store defragmented in large steps",
    "store migrated to format 3",
    "redb got another extent",
    "dictionary trained",
    "blocks of values reused",
    "values moved out of sparse blocks",
    "corrupt value noticed",
    "transfer of a store resumed",
    // Downgrades of the cluster, which simulated operators do not request.
    "cluster version lowered",
    "log released that is obsolete",
    // Leases.
    "round before a revocation asked for again",
    "round before a revocation confirmed too late",
    "checkpoint of a former lease set back",
    "proposal dropped that was bound to another term",
    "corruption refused before a mark",
    // Marks that need a race within a few milliseconds.
    "answer to a read of an earlier boot dropped",
    "fetched entries were gone when the log came to read them",
    "bootstrap finished by a later boot",
    "half-made segment removed at boot",
    "half-made store made anew",
    "process ended while a read waited for apply",
    "proposal refused by raft waited for its next chance",
    "read waited because of too many rounds under way",
    "segment released while it was read",
    "stamp of an earlier boot refused",
    "view kept the older transaction of the store",
    // Marks that depend on the requests that clients happen to send.
    "fragments dropped because their stream had ended",
    "keep-alive was with a leader that was deposed",
    "publish left out because a watching thread was behind",
    "watching thread slept through a write",
    "large revision outlined",
    "hash of a compaction used kept digests",
    "leaf of rows not read again at a start",
    "compaction waited for the disk",
    "sleeping thread woken for a revision",
    "batch committed because of its size",
    "cluster forced down to one member",
    "new history skipped revisions",
    "message of a removed member refused",
    "compaction resumed after a restart",
    "compaction waited for the next view",
    "compaction went on in another step",
    "physical compaction answered after its deletions",
    "read below the compaction refused",
    "one revision was longer than a step of catching up",
    "stream filled up while catching up",
    // Marks that need corruption at a particular place of a file.
    "damaged store refused",
    "rows left by a compaction because of a damaged page",
    "watcher canceled because its events cannot be read",
    "corruption noticed in a running store",
    "corruption refused in a finished segment",
    // A mark that needs a single-member cluster.
    "new leader's messages waited for its term's fsync",
    // A mark that needs a message that no correct peer sends.
    "message refused that no correct peer sends",
    // Disk space: compaction, defragmentation and the quota.
    "half-made copy of the store removed",
    "commit not repeated in the copy of the store",
    "defragmentation given up",
    "defragmentation asked for while one was under way",
    "defragmentation waited for a commit",
    "hash of an emptied store not compared",
    "leader found the archive ahead of its log",
    "leader found the newest chain broken",
    "retention kept a chain because the next snapshot is broken",
    "archive recorded a step of the clock",
    "archive vouched for a time",
    "archive refused a time",
];

/// A mark whose name begins with this counts the judgements of a rule that is not always in force.
pub(crate) const JUDGED: &str = "judged: ";

/// `lockstep-sim coverage` fails if one of these rules seldom judges.
pub(crate) const RULES: &[&str] = &[
    "judged: detour is needed",
    "judged: working leader stays",
    "judged: time without a leader",
    "judged: revision at a time",
    "judged: salvage of a damaged disk",
    "judged: leader replaced after its exit",
    "judged: leader replaced after its silence",
    "judged: leader hands over to a better member",
    "judged: lease expires only if abandoned",
    "judged: tick with faults",
    "judged: tick with faults, under a bound",
    "judged: tick with faults, under the bound of each request",
    "judged: write is withdrawn",
    "judged: relay is needed by the quorum",
    "judged: replica serves",
    "judged: write answered",
    "judged: read answered",
    "judged: keep-alive answered",
    "judged: write outlives its leader",
    "judged: quota of a tenant",
    "judged: history of a tenant",
    "judged: rate of a tenant",
    "judged: work of a txn",
    "judged: share of a caller",
    "judged: space alarm is healed",
    "judged: automatic compaction",
    "judged: upkeep of the archive after a lost object",
    "judged: upkeep of the archive after a wrong clock",
    "judged: broken chain is replaced",
    "judged: all rows of a mended store",
    "judged: observer of an election",
    "judged: time of a repair",
    "judged: damaged leader hands over",
    "judged: term and log under a fetched store",
    "judged: role after rejoining",
    "judged: restart for a store",
    "judged: fleet acknowledges a write",
    "judged: fleet after an amnesia",
    "judged: fleet gives up a copy",
    "judged: fleet salvages a log",
    "judged: fleet serves after all were reverted",
    "judged: fleet serves restored writes",
    "judged: fleet's clone is beside its original",
    "judged: fleet's empty member is beside data",
    "judged: fleet's force flag is stale",
    "judged: fleet's force is beside a majority",
    "judged: fleet's former member stops",
    "judged: fleet's histories meet",
    "judged: fleet's member equals its leader",
    "judged: fleet's member fetches a store",
    "judged: fleet's member has rejoined",
    "judged: fleet's history begins with leases",
    "judged: fleet's new history has the usual checkers",
    "judged: fleet's new history is at rest",
    "judged: fleet's old copy stays out",
    "judged: fleet's quorum is surveyed",
    "judged: fleet's replica serves",
    "judged: fleet's replica stays a learner",
    "judged: fleet's revision after a recovery",
    "judged: fleet's rivals meet",
    "judged: fleet's sound majority serves",
    "judged: fleet's watch after a recovery",
];
