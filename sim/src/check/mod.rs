//! Checkers of the properties that must hold in every run. A checker only observes the run and never influences it.
//!
//! The world, which is the simulated cluster with its clients and faults, shows every event ([`Seen`]) to all
//! checkers, in the order in which the events happen. The first objection of any checker ends the run, unless it
//! only says that the checker is undecided ([`Objection::undecided`]), or a [limit](crate::limits) excuses it. The
//! checker's name and the objection's `place` are the signature of the failure. Failures with the same signature are
//! grouped, and a shrunk scenario must fail with the same signature as the original.
//!
//! ```text
//! rule                                       file                    source or example
//! election safety, votes, hard states        election_safety.rs      Raft 5.2, 5.4.1
//! log matching, logs after a crash           log_matching.rs         Raft 5.3
//! leader completeness                        leader_completeness.rs  Raft 5.4.3, figure 8
//! state machine safety, durable majorities   state_machine_safety.rs Raft 5.4.3, etcd #14370
//! a proposal takes effect at most once       at_most_once.rs         thesis 6.3
//! a write that was given up is not sent      withdrawals.rs          the manual
//! a restored cluster repeats no id           fresh_ids.rs            etcd's pkg/idutil
//! members have the same rows at each index   applied_hash.rs         etcd #13766, #17780
//! members have the same hashes at the end    hash_kv.rs              etcd's corruption check
//! the sum of a bank's accounts is constant   invariant_sum.rs        Jepsen's bank: partly applied txns
//! reads are neither stale nor made up        stale_reads.rs          etcd #20418, thesis 6.4
//! a read index is never outdated             read_index.rs           thesis 6.4
//! operations are linearizable                linearizability/        Herlihy and Wing; Wing and Gong; Lowe
//! watches keep their nine guarantees         watches.rs              etcd's robustness tests
//! leases expire, but not too early           leases.rs               etcd #15247, #9888
//! locks and elections have only one holder   locks/                  Jepsen etcd 3.4.3
//! waits of watchers end, with a cause        watch_streams.rs        the manual
//! `no leader` is neither early nor late      no_leader.rs            the manual
//! a lease keeper does what a model does      lease_times.rs          the manual
//! the archive loses nothing without a cause  archive_upkeep.rs       the manual
//! compactions and alarms follow the flags    housekeeping.rs         the manual
//! only fit members take part                 admission.rs            the manual
//! a damaged minority heals, without harm     healing.rs              Alagappan et al., FAST 2018
//! users see and do what they have a right to  rights.rs               etcd's CVEs of 2026
//! the v2 API does what a model of it does    v2/                     etcd 3.4
//! members have the same alarms               alarm_agreement.rs      etcd's alarms are replicated
//! membership follows from the log            membership.rs           Ongaro 2015, etcd #21694
//! no rejected appends on a healthy link      appends.rs              etcd 3.7.0 to 3.7.2
//! every moment of the archive is restorable  archive.rs              gardener/etcd-backup-restore #583
//! a restore by time is exact, or refused     archive_times.rs        the manual
//! members know the revision at a time        times.rs                the manual
//! the archive restores, or its alert is on   archive_health.rs       the manual
//! no caller starves, and quotas hold         fairness.rs             Golestani 1994; etcd #7381
//! answers and rows are those of a model      model/                  etcd #18667
//! all members end in the same state          liveness.rs             TigerBeetle's liveness mode
//! a healthy majority serves within a bound   availability/           Cloudflare 2020-11-02, TiKV #19626
//! ```
//!
//! Several checkers share these modules: `expected_log` (the entries that a member's log must contain),
//! [`alarms`] (the raised `NOSPACE` alarms, which decide what apply refuses), [`users`] (who may do what), [`writes`]
//! (what an answer says about keys), `digest` (a fast hash of rows and entries), `voters` (the newest membership).
//!
//! # Adding a checker
//!
//! A checker is a file in `sim/src/check/` with an `impl Checker`. Its `see` receives every event, and reports a
//! violation as a short constant text and an explanation. If the explanation ends with `; operations: 3 2`, pictures
//! mark these operations. Register the checker in `all()` in `sim/src/check/mod.rs`.
//!
//! # What no checker sees
//!
//! * Nothing checks that reads are queued fairly, or that a gate grows or shrinks. Watches have no limit.
//!   `tests/core/alone/` covers these.
//! * No txn reaches `--max-txn-range-keys` or `--max-txn-compared-bytes`. Nothing checks the turns of `--auto-defrag`,
//!   or the size of the archive's lag at a follower.
//! * The metric of an unreadable archive is checked only without retention.
//! * Only `call` uses tokens; for other operations, a member knows the user of each client. Tokens do not expire, and
//!   there are no JWTs. No client raises the alarm `CORRUPT`.
//! * The HTTP part of the v2 API is not simulated; clients send the requests that it makes.
//! * Two members hash the whole store at every 64th index, and ever more rarely beyond 8,192; rows are compared at
//!   every revision. Between these indexes, other differences are detected only in the rest phase.
//! * No client calls `Leader`, `Proclaim`, `Resign`, `Unlock` or `LeaseLeases`. No tenant has `--max-watches`.
//! * The check for corruption at a start does not run.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use lockstep_core::member::membership::Membership;
use lockstep_core::member::raft::{Persist, Status};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Error;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{AlarmMember, InternalRaftRequest};
use lockstep_proto::mvccpb::{Event, KeyValue};
use lockstep_proto::raftpb::{Entry, EntryType, HardState, Message};

pub use self::contents::StoreContents;
#[doc(hidden)]
pub use self::jury::Jury;
pub use self::model::{Answered, Served};
use crate::facts::Fact;
use crate::facts::GateFact;
use crate::health::Health;
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;
use crate::limits::Circumstance;
use crate::ops::{LockOp, WatchSpec};
use crate::restored::Former;

mod admission;
pub(crate) mod alarm_agreement;
#[doc(hidden)]
pub mod alarms;
#[doc(hidden)]
pub mod appends;
pub(crate) mod applied_hash;
mod archive;
mod archive_health;
mod archive_times;
mod archive_upkeep;
pub(crate) mod at_most_once;
#[doc(hidden)]
pub mod availability;
mod contents;
pub(crate) mod digest;

pub(crate) mod election_safety;
pub(crate) mod expected_log;
pub(crate) mod fairness;
pub(crate) mod fresh_ids;
#[doc(hidden)]
pub mod hash_kv;
mod healing;
mod housekeeping;
#[doc(hidden)]
pub mod invariant_sum;
mod jury;
pub(crate) mod leader_completeness;
mod lease_times;
#[doc(hidden)]
pub mod leases;
#[doc(hidden)]
pub mod linearizability;
pub(crate) mod liveness;
#[doc(hidden)]
pub mod locks;
pub(crate) mod log_matching;
#[doc(hidden)]
pub mod membership;
mod model;
mod no_leader;

mod read_index;

pub(crate) mod rights;
#[doc(hidden)]
pub mod stale_reads;
pub(crate) mod state_machine_safety;
mod times;
#[doc(hidden)]
pub mod users;
#[doc(hidden)]
pub mod v2;
pub(crate) mod voters;
mod watch_streams;
#[doc(hidden)]
pub mod watches;
mod withdrawals;
#[doc(hidden)]
pub mod writes;

/// One event of a run.
#[derive(Clone)]
pub enum Seen<'a> {
    /// The history begins with a store that has applied the entry with this index.
    Begins { index: u64, membership: &'a Membership, contents: &'a StoreContents },
    /// In a run with an operator: what the first member has when it begins to serve. No client of this history has
    /// written these rows. They follow as the first [`Seen::Made`].
    Inherits(&'a StoreContents),
    /// The ids that were used before this cluster was restored. Shown before any member starts.
    Former(&'a Former),
    /// A member has booted. `log` holds the entries of its write-ahead log. `first` is the index of the first of
    /// these entries; if the log is empty, it is the index that the next entry will get. `view` is the content of
    /// the member's store.
    Booted { member: u64, first: u64, log: &'a [Entry], hard_state: HardState, view: &'a View },
    /// An object was created in the archive's bucket.
    Archived { name: &'a str, header: &'a [u8], body: &'a bytes::Bytes },
    /// The archive's bucket: now and then, and at the end.
    Bucket { bucket: &'a crate::bucket::MemBucket, is_end: bool },
    /// A member's process has ended: its machine has crashed, or the process was killed or has stopped.
    Ended { member: u64 },
    /// A member's consensus has finished a step, in which it has processed its inputs. `status` is the member's
    /// state after this step, and `voters` are the voters in its raft configuration.
    Stepped { status: &'a Status, voters: &'a [u64] },
    /// A member's consensus submits these records to the log. They are not durable before [`Seen::Synced`] reports
    /// `persist.number` or a higher number.
    Persist { member: u64, persist: &'a Persist },
    /// A member's log is durable up to and including the persist with this number.
    Synced { member: u64, number: u64 },
    /// A member's store is durable up to and including this index.
    Stored { member: u64, index: u64 },
    /// The number of messages that wait for a member's log, apply machine and store. Shown about every 100 ms.
    Queued { member: u64, messages: usize },
    /// These entries are committed, and are passed to the apply machine of this member in this order.
    Committed { member: u64, entries: &'a [Entry] },
    /// A member sends a message. `in_time` is true if the network delivers the message exactly once, after the
    /// usual delay (`knobs.delay_us`).
    Sent { message: &'a Message, in_time: bool },
    /// A received snapshot has replaced a member's store. `before` and `after` are hashes of the same view of the
    /// old store, computed before and after the replacement. `index` is the applied index of this view.
    Replaced { member: u64, index: u64, before: u32, after: Result<u32, Error> },
    /// The member has published this view: its readers get this view from now on.
    Published { member: u64, view: &'a Arc<View> },
    /// The membership that a member reports at this applied index. A member reports its membership at boot,
    /// whenever a change may have been applied, and when a snapshot has replaced its store.
    Members { member: u64, index: u64, membership: &'a Membership },
    /// A member's machine is lost permanently, with its disk.
    Lost { member: u64 },
    /// The raised alarms that a member reports at this applied index. A member reports its alarms at boot, whenever
    /// a change may have been applied, and when a snapshot has replaced its store.
    Alarms { member: u64, index: u64, raised: &'a [AlarmMember] },
    /// A revision becomes visible on a member, for the first time in the run. `events` are the rows of this
    /// revision, in order. The row of a deletion has version 0.
    Made { revision: i64, events: &'a [KeyValue] },
    /// Something happens to a client's watcher: a response arrives at the client, the client sends a request about
    /// the watcher, or the watcher's stream ends. `member` is the member at the other end of the stream.
    Watch { watcher: u64, member: u64, event: WatchEvent<'a> },
    /// Something happens to the watch of the v2 API that this operation has begun.
    V2Watch { number: u64, event: V2Heard<'a> },
    /// The tree of the v2 API in a member's memory, when the member has applied this log index. `index` is the tree's
    /// own. A member shows it after its start, after it has received a snapshot, and at the end of the run.
    V2Tree { member: u64, applied: u64, index: u64, tree: &'a str },
    /// The current clock readings of these members. The world shows them before each event that a checker judges by
    /// these readings.
    Clocks(&'a [(u64, Instant)]),
    /// A client sends a keep-alive for a lease. `number` identifies the keep-alive.
    Renews { number: u64, lease: i64 },
    /// Follows [`Seen::Renews`], and names the member that receives the keep-alive.
    RenewsAt { number: u64, lease: i64, member: u64 },
    /// The keep-alive with this number is answered. `ttl_s` is the renewed TTL, or 0 if the lease does not exist.
    Renewed { number: u64, lease: i64, ttl_s: i64 },
    /// The call of `Lock` or `Campaign` that this operation has begun is answered: the client holds the lock, or leads.
    /// `revision` is in the header of the answer, and `create_revision` is that of the client's key.
    Won { number: u64, ask: &'a LockOp, revision: i64, create_revision: i64 },
    /// A client sends this operation to a member. `number` counts the operations of the run from 1; a retry gets a
    /// new number.
    Asked { number: u64, client: u64, member: u64, operation: &'a Operation },
    /// The operation with this number is proposed as a request with this id. Shown for writes of the v2 API.
    Proposed { number: u64, request: u64 },
    /// The operation with this number was answered or refused, or its outcome is unknown ([`Outcome::Unknown`]),
    /// for example after a timeout.
    Answered { number: u64, client: u64, member: u64, operation: &'a Operation, outcome: &'a Outcome },
    /// Something happens at the gates of this member.
    Turn { member: u64, turn: &'a GateFact },
    /// A member serves a request.
    Served { member: u64, served: &'a Served<'a> },
    /// Something happens within this member that no client sees.
    Within { member: u64, fact: &'a Fact<'a> },
    /// The health of members or links has changed.
    Health(&'a Health),
    /// The liveness phase begins. During this phase these members are healthy and connected, and all others are
    /// down or cut off. `clients` are the clients that must make progress.
    Core { members: &'a [u64], clients: &'a [u64] },
    /// The liveness phase is over. All faults end, and all members run again.
    Healed,
    /// The final state of one member, after clients and faults have stopped. Shown once for each member at the end
    /// of the run.
    AtRest { status: &'a Status, view: &'a Arc<View> },
    /// The last event of a run.
    Over,
}

impl Seen<'_> {
    /// The member that the event concerns, if it has such a field.
    pub(crate) fn member_mut(&mut self) -> Option<&mut u64> {
        match self {
            Seen::Booted { member, .. }
            | Seen::Ended { member }
            | Seen::Persist { member, .. }
            | Seen::Synced { member, .. }
            | Seen::Stored { member, .. }
            | Seen::Queued { member, .. }
            | Seen::Committed { member, .. }
            | Seen::Replaced { member, .. }
            | Seen::Published { member, .. }
            | Seen::Members { member, .. }
            | Seen::Lost { member }
            | Seen::Alarms { member, .. }
            | Seen::Watch { member, .. }
            | Seen::V2Tree { member, .. }
            | Seen::RenewsAt { member, .. }
            | Seen::Asked { member, .. }
            | Seen::Answered { member, .. }
            | Seen::Turn { member, .. }
            | Seen::Served { member, .. }
            | Seen::Within { member, .. } => Some(member),
            _ => None,
        }
    }
}

/// What happens to a watch of the v2 API.
#[derive(Clone, Copy, Debug)]
pub enum V2Heard<'a> {
    Event(&'a str),
    /// The member ends the watch, because events are missing.
    Lost,
    /// The client has left.
    Left,
}

/// What happens to a watcher.
#[derive(Clone, Copy, Debug)]
pub enum WatchEvent<'a> {
    /// The client creates the watcher at a member, or resumes it there. `from` is the start revision; 0 means from
    /// now on, as in etcd.
    Asked {
        spec: &'a WatchSpec,
        from: i64,
    },
    Created {
        revision: i64,
    },
    /// The client requests progress. `newest` is the newest revision that the member shows to readers at this time.
    Wants {
        newest: i64,
    },
    /// A complete response, joined from all its fragments.
    Events {
        revision: i64,
        events: &'a [Event],
    },
    /// `asked` is true if this response answers a progress request of the client; periodic notifications need no
    /// request.
    Progress {
        revision: i64,
        asked: bool,
    },
    /// The member cancels the watcher, because the history below this revision is compacted.
    Compacted {
        revision: i64,
    },
    Canceled,
    Refused {
        error: &'a str,
    },
    /// The watch stream has ended: the client has closed it, or the process of the member has ended.
    Broken,
}

impl fmt::Display for WatchEvent<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WatchEvent::Asked { spec, from } => write!(out, "asked for {spec} from:{from}"),
            WatchEvent::Created { revision } => write!(out, "created rev:{revision}"),
            WatchEvent::Events { revision, events } => {
                write!(out, "{} events", events.len())?;
                for kv in events.iter().filter_map(|event| event.kv.as_ref()) {
                    let what = if kv.version == 0 { "gone" } else { "put" };
                    write!(out, " {}:{}:{what}", kv.mod_revision, String::from_utf8_lossy(&kv.key))?;
                }
                write!(out, " rev:{revision}")
            }
            WatchEvent::Wants { newest } => write!(out, "wants progress from:{newest}"),
            WatchEvent::Progress { revision, .. } => write!(out, "progress rev:{revision}"),
            WatchEvent::Compacted { revision } => write!(out, "compacted {revision}"),
            WatchEvent::Canceled => write!(out, "canceled"),
            WatchEvent::Refused { error } => write!(out, "refused {error}"),
            WatchEvent::Broken => write!(out, "broken"),
        }
    }
}

/// Observes a run and objects to what must not happen.
pub trait Checker {
    /// The name of the checker in the output of `--json` and in the kill table, which says which checker finds
    /// which mutant.
    fn name(&self) -> &'static str;

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection>;

    /// The circumstances of the last objection. The table in [`crate::limits`] decides whether they excuse it.
    fn circumstances(&self) -> &[Circumstance] {
        &[]
    }
}

/// What a checker found wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Objection {
    /// A short name for the violated rule, such as "stale read" or "two leaders in a term". Every violation of the
    /// rule has the same name, in all runs.
    pub place: &'static str,
    /// The full explanation, with the indexes, revisions or operations that show the violation.
    pub story: String,
    /// True if the checker has used up its budget of search steps without a result. The run then counts as
    /// "unknown", not as failed.
    pub undecided: bool,
}

impl Objection {
    pub fn new(place: &'static str, story: String) -> Objection {
        Objection { place, story, undecided: false }
    }

    /// Names the member at the beginning of the story.
    fn at(self, member: u64) -> Objection {
        Objection { story: format!("member {member}: {}", self.story), ..self }
    }
}

/// The checkers that the knob `client_checkers_only` keeps.
const OF_CLIENTS: [&str; 8] =
    ["rights", "stale-reads", "linearizability", "invariant-sum", "watches", "leases", "locks", "v2"];

/// All checkers, for a run with these knobs. Each event is shown to the checkers in this order, and the first
/// objection ends the run. So a checker that reports a cause comes before the checkers that report its
/// consequences.
pub fn all(knobs: &Knobs) -> Vec<Box<dyn Checker>> {
    let members = knobs.members;
    // Seeds and their records have `go-clients`. Other scenarios keep the verdicts that they were written for.
    let progress_ms = if knobs.go_clients.is_empty() && knobs.pre_vote > 0 { knobs.core_ms } else { 0 };
    let mut checkers: Vec<Box<dyn Checker>> = vec![
        Box::new(election_safety::ElectionSafety::default()),
        Box::new(log_matching::LogMatching::new()),
        Box::new(leader_completeness::LeaderCompleteness::new()),
        Box::new(state_machine_safety::StateMachineSafety::default()),
        Box::new(membership::MembershipModel::default()),
        Box::new(at_most_once::AtMostOnce::new()),
        Box::new(withdrawals::Withdrawals::new(knobs)),
        Box::new(fresh_ids::FreshIds::default()),
        Box::new(applied_hash::AppliedHash::new(knobs.machines())),
        Box::new(hash_kv::HashKvAtRest::new()),
        Box::new(alarm_agreement::AlarmAgreement::default()),
        Box::new(rights::Rights::default()),
        Box::new(stale_reads::StaleReads::new()),
        Box::new(read_index::ReadIndex::new(knobs)),
        Box::new(linearizability::Linearizability::default()),
        Box::new(invariant_sum::InvariantSum::default()),
        Box::new(watches::Watches::default()),
        Box::new(leases::Leases::new(knobs)),
        Box::new(locks::Locks::default()),
        Box::new(watch_streams::WatchStreams::new(knobs)),
        Box::new(no_leader::NoLeader::new(knobs)),
        Box::new(lease_times::LeaseTimes::default()),
        Box::new(archive_upkeep::ArchiveUpkeep::new(knobs)),
        Box::new(housekeeping::Housekeeping::new(knobs)),
        Box::new(admission::Admission::default()),
        Box::new(healing::Healing::new(knobs)),
        Box::new(v2::V2::new(knobs)),
        Box::new(appends::Appends::new(knobs)),
        Box::new(archive::Archive::default()),
        Box::new(archive_times::ArchiveTimes::default()),
        Box::new(times::Times::new(knobs)),
        Box::new(archive_health::ArchiveHealth::new(knobs)),
        Box::new(fairness::Fairness::new(knobs)),
        Box::new(model::Model::new(knobs)),
        Box::new(liveness::Progress::new(members, progress_ms)),
        Box::new(availability::Availability::new(knobs)),
    ];
    checkers.retain(|checker| knobs.client_checkers_only == 0 || OF_CLIENTS.contains(&checker.name()));
    checkers
}

/// Those of [`all`] that a run needs.
pub(crate) fn of_run(knobs: &Knobs) -> Vec<Box<dyn Checker>> {
    let mut checkers = all(knobs);
    checkers.retain(|checker| knobs.archive_ms > 0 || !checker.name().starts_with("archive"));
    if let Some(mutation) = knobs.mutation.filter(|_| knobs.named_checkers_only > 0) {
        checkers.retain(|checker| mutation.checkers().contains(&checker.name()));
    }
    checkers
}

fn object(place: &'static str, story: String) -> Result<(), Objection> {
    Err(Objection::new(place, story))
}

/// An objection that concerns these operations. The story ends with their numbers, so that pictures of the run can
/// mark these operations.
fn object_naming(place: &'static str, story: String, operations: &[u64]) -> Result<(), Objection> {
    let numbers: Vec<String> = operations.iter().map(u64::to_string).collect();
    object(place, format!("{story}; operations: {}", numbers.join(" ")))
}

/// Whether more than half of the voters are among the members `some`.
fn is_majority(some: &[u64], voters: &[u64]) -> bool {
    2 * voters.iter().filter(|id| some.contains(id)).count() > voters.len()
}

/// The committed entries behind the index `looked`, which moves to the last of them. All members commit the same ones.
fn unseen<'a>(looked: &mut u64, entries: &'a [Entry]) -> &'a [Entry] {
    let new = &entries[entries.partition_point(|entry| entry.index() <= *looked)..];
    *looked = new.last().map_or(*looked, Entry::index);
    new
}

pub(crate) fn request_of(entry: &Entry) -> Option<InternalRaftRequest> {
    prost::Message::decode(entry.data.clone().filter(|_| entry.r#type() == EntryType::EntryNormal)?).ok()
}

/// One value for each member, found by the member's id.
#[derive(Debug, Default)]
struct PerMember<T>(BTreeMap<u64, T>);

impl<T: Default> PerMember<T> {
    fn of(&mut self, member: u64) -> &mut T {
        self.0.entry(member).or_default()
    }

    fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.0.iter().map(|(id, value)| (*id, value))
    }
}
