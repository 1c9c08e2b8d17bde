//! What goes into the small state machines of a member, and what comes out.
//!
//! A client cannot tell whether a lost lease, a canceled watcher or a long wait had a cause: that depends on what the
//! member knew at that moment. A [`Fact`] shows this to the checkers. Facts are not in the trace.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockstep_core::member::archive::format::Header;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::quota;
use lockstep_core::member::jobs::routine::{Facts, Note};
use lockstep_core::member::membership::{Membership, reconfigure};
use lockstep_core::member::{apply, queue, watch};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{AlarmMember, WatchRequest};
use lockstep_proto::mvccpb::KeyValue;
use lockstep_proto::raftpb::MessageType;

use crate::ops::LockOp;

/// No fault excuses an error with these words.
pub(crate) use lockstep_core::mvcc::BUG;
pub use lockstep_server::environment::{GateFact, KeeperFact};

/// Something that happens within one member. An [`Instant`] is a reading of that member's clock.
pub enum Fact<'a> {
    /// A fault of the disk may make reads of this process fail from now on.
    FaultyDisk,
    /// A snapshot has replaced the store.
    Installed,
    /// The process has started with this quota.
    Quota(Option<u64>),
    DefragmentationFailed(String),
    /// The member proposes to remove this one.
    RemovalProposed(u64),
    /// Consensus has this linearizable read, or will take it in its next step.
    ReadWaits(u64),
    ReadIndex {
        reads: &'a [u64],
        index: u64,
    },
    Keeper(Instant, KeeperFact),
    Watch(WatchStep),
    /// The client of this watcher is slow to read, so it learns late that its stream has ended.
    SlowReader(u64),
    /// This operation exceeds the rate of its tenant, or it exceeds the quota and waits for a compaction.
    Throttled(u64),
    /// The keep-alive with this number is sent.
    RenewsAs {
        number: u64,
        lease: i64,
        user: &'a str,
    },
    /// The keep-alive with this number gets an error.
    RenewalFails {
        number: u64,
        why: &'a str,
    },
    /// The member has noticed that the client of this operation has left.
    ClientLeft(u64),
    /// The operation `number` relies on a contender's key with this create revision.
    NamesKey {
        number: u64,
        create_revision: i64,
    },
    /// The call of `Observe` that this operation has begun is told of a leader, or has ended.
    Observed {
        number: u64,
        leader: Option<&'a KeyValue>,
    },
    /// The operation `number` begins a call of `Lock`, `Campaign` or `Observe`.
    CallBegins {
        number: u64,
        ask: &'a LockOp,
    },
    /// The member has applied a txn of this call that has created its key. The call may have ended.
    CallCreates {
        number: u64,
        revision: i64,
    },
    CallSteps {
        number: u64,
        input: &'a queue::Input,
        effects: &'a queue::Effects,
        is_done: bool,
        /// All members have announced that a call writes its key again before it wins.
        do_all_claim: bool,
    },
    Archiver(ArchiverFact<'a>),
    /// The automatic compactor has looked at the store, and wants to compact at `chosen`.
    CompactorRuns {
        now: Instant,
        usage: quota::Usage,
        leads: bool,
        chosen: Option<i64>,
    },
    CompactorHears {
        now: Instant,
        result: Result<(), EtcdError>,
    },
    HealerRuns {
        usage: quota::Usage,
        leads: bool,
        alarms: Arc<[AlarmMember]>,
        effects: Vec<quota::Effect>,
    },
    Change(&'a ChangeCheck<'a>),
    /// The guard of a member without data opens, and delivers messages of these types.
    GuardOpens(&'a [MessageType]),
    /// A peer has answered a wiped member, and knows of no earlier start of it.
    WipedIsUnknown,
    /// The member's transport finds this peer gone, rightly or not.
    Gone(u64),
    /// A message to this member will arrive at this time, which is later than the knobs allow without a fault.
    Straggler {
        until_us: u64,
    },
    /// The member sends a message of Raft to this peer through another one.
    Detour(u64),
    /// A message reaches the consensus of a wiped member.
    WipedHears {
        from: u64,
    },
    Repair(RepairFact<'a>),
    /// A fault has altered some clock. In this fact and the next two, the member is 0.
    ClockIsAltered,
    /// What the running members claim for a time.
    RevisionAt {
        at_us: u64,
        revision: i64,
        /// The members that remember it, if that counts as a proof.
        proven_by: &'a [u64],
    },
    /// These members know when this revision was written, and are a majority.
    Dated {
        revision: i64,
        by: &'a [u64],
    },
    /// The run ends, and the final states follow. The member is 0.
    RestIsOver,
}

pub enum RepairFact<'a> {
    /// The member has damage that nobody else will repair. This is repeated while a fault hinders the member.
    Needed,
    /// A process that cannot boot asks its peers. `is_harmed`: a fault has made data on its disk wrong or unreadable.
    Begins {
        reason: &'a str,
        is_harmed: bool,
    },
    /// A peer in `peer_term` sends the store of the entry with this index and term.
    Offered {
        index: u64,
        term: u64,
        peer_term: u64,
    },
    /// The store of a peer in this term is in place.
    Fetched {
        term: u64,
    },
    /// The member has damaged files, and asks a sponsor.
    Applies,
    /// A sponsor tells the member to put its files aside.
    Dismissed {
        has_quorum: bool,
    },
    /// A sponsor proposes the removal of the member.
    Removes,
    /// The member has lost its log, and starts under its ID.
    Returns {
        founds: bool,
    },
    /// The member goes on under this ID.
    Enters {
        id: u64,
        stays_learner: bool,
    },
    Sound,
    /// The machine is out of the cluster for good.
    GivenUp,
}

/// One step of the watch machine.
pub struct WatchStep {
    pub lane: usize,
    pub now: Instant,
    pub input: WatchInput,
    pub sent: Vec<(watch::StreamId, watch::Response)>,
    pub totals: watch::Totals,
    /// The compact revision of the member's newest view.
    pub compacted: i64,
    /// No task of its thread is due, and no watcher rests. Only a tick says so.
    pub is_idle: bool,
    /// Compactions wait for some of its watchers.
    pub keeps_history: bool,
}

/// A [`watch::Input`] without its view, which must not live longer for a checker's sake.
#[derive(Default)]
pub enum WatchInput {
    Open(watch::StreamId),
    Close(watch::StreamId),
    Request {
        stream: watch::StreamId,
        request: WatchRequest,
        newest: i64,
    },
    Published {
        revision: i64,
        compacted: i64,
        changes: Arc<[apply::Change]>,
    },
    Taken {
        stream: watch::StreamId,
        charge: usize,
    },
    /// A look of the simulator, ten times a second.
    Tick,
    #[default]
    Other,
}

pub enum ArchiverFact<'a> {
    Polled(ArchiverPoll),
    /// A job asks for the list of timelines.
    Surveys,
    /// A job asks to create an object, while the member's log begins at `log_first`.
    Creates {
        header: Header,
        log_first: u64,
    },
    /// A request fails, or is late until this time.
    Troubled {
        until_us: u64,
    },
    /// The bucket removes these objects.
    Removed(&'a [String]),
    /// The bucket loses or corrupts this object.
    Lost(&'a str),
    /// The member reads a wall clock that is wrong.
    Misdates,
}

#[derive(Clone, Copy)]
pub struct ArchiverPoll {
    /// The term that the member leads, once it has applied an entry of that term.
    pub leads: Option<u64>,
    /// The last entry that is both applied and in the member's log.
    pub applied: u64,
    pub log_first: u64,
    /// The log takes at most half of `--archive-log-bytes`.
    pub has_room: bool,
    /// The index up to which the member reports the archive as restorable.
    pub reported: u64,
    /// The index and the time that the metric of the alert `ArchiveUnrestorable` stands for.
    pub vouched: Option<(u64, u64)>,
}

/// The verdict of `--strict-reconfig-check`, and what the member knew.
pub struct ChangeCheck<'a> {
    pub change: &'a reconfigure::Change,
    pub membership: Membership,
    pub connected_ms: BTreeMap<u64, u64>,
    /// For the promotion of a learner: its last index, and that of the leader.
    pub progress: Option<(u64, u64)>,
    pub verdict: Result<(), EtcdError>,
}

impl<'a> Fact<'a> {
    /// What a periodic job has decided about space or history. `result` is the answer to its last request.
    pub fn of_job(note: &Note, facts: &Facts, result: Result<(), EtcdError>) -> Option<Fact<'a>> {
        let Facts { now, leads, usage, .. } = *facts;
        match note {
            Note::QuotaChecked(_, effects) => {
                Some(Fact::HealerRuns { usage, leads, alarms: facts.alarms.clone(), effects: effects.clone() })
            }
            Note::HistoryChecked(chosen) => Some(Fact::CompactorRuns { now, usage, leads, chosen: *chosen }),
            Note::Compacted(..) => Some(Fact::CompactorHears { now, result }),
            _ => None,
        }
    }
}
