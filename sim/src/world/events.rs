//! The events in the queue of a run.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use lockstep_core::member::archive::Lane;
use lockstep_core::member::membership::{Member, guard};
use lockstep_core::member::repair::{boot_repair, rows};
use lockstep_core::member::v2;
use lockstep_proto::etcdserverpb::WatchResponse;
use lockstep_proto::raftpb::Message;
use lockstep_server::environment::Parcel;
use tokio::sync::oneshot;

use crate::bucket::{Answer, Request};
use crate::choices::Stage;
use crate::fault::Fault;
use crate::history::Operation;
use crate::profiler::Part;

/// Client operations and faults belong to `Script`. Of several events at the same time, these come first, so that a
/// recorded run replays in the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Script,
    World,
}

/// An event, and the member to which it belongs; `member` is 0 if the event belongs to no member.
pub(super) struct Happening {
    pub member: u64,
    /// The number of the member's boot. The event is dropped if the member has restarted since this boot. 0: any
    /// boot.
    pub boot: u64,
    pub what: What,
}

pub(super) enum What {
    // Events of a running member.
    Tick,
    Arrive(Box<Message>, u64),
    /// The beginning of a snapshot arrives, whose rest is lost.
    PartOfSnapshot(Box<Message>),
    /// The time for the transfer of a snapshot is over.
    TransferEnds(Box<Message>),
    /// The member notices that the process of this peer has ended.
    Hangup(u64),
    /// The member has dialled this peer again, and was refused.
    Refused(u64),
    /// The sender's transport learns whether a snapshot was accepted.
    SnapshotSent {
        to: u64,
        ok: bool,
    },
    Stage(Stage),
    Fsync,
    /// The log does what it has put off until its fsync was reported.
    FinishLog,
    StoreCommitDue,
    /// The periodic tick of the node, every 100 ms.
    Beat,
    /// A task that was held goes on.
    Release {
        task: u64,
    },
    PeerAsks(Question),
    PeerAnswers(Question),
    Guard(GuardStep),
    Archive(ArchiveStep),
    Chore(Chore),
    /// The member stops, because it was removed.
    Leave,
    /// The member stops for this reason.
    Exit(String),
    /// A pause of the member's process is over.
    Resume,
    /// A planned power cut happens now if the disk operation for which it was planned has not happened.
    Fuse,
    // Events of a member that may be down.
    Start,
    EndListening,
    // Events of clients.
    Ask {
        client: u64,
    },
    Play {
        client: u64,
        member: u64,
        operation: Operation,
    },
    TimeOut {
        client: u64,
        number: u64,
    },
    /// A response arrives on a watch stream.
    Hear {
        stream: u64,
        response: Box<WatchResponse>,
    },
    /// A slow client has read all responses.
    WatchTaken {
        stream: u64,
    },
    /// A client reconnects the watchers of a stream that has ended with its member.
    MoveWatchers(BTreeSet<u64>),
    /// An event of a watch of the v2 API arrives.
    V2Hear {
        number: u64,
        event: Option<Arc<v2::Event>>,
    },
    /// It is time to renew a lease.
    Renew {
        lease: i64,
        turn: u64,
    },
    KeepAliveTimeOut {
        number: u64,
    },
    /// The turn of a client that holds a lease from before the restore.
    FormerClient {
        turn: u64,
        lease: i64,
    },
    // Events of the whole simulation.
    /// A connection between members breaks, whose packets were lost.
    Silence(Question),
    BucketArrival(Box<BucketArrival>),
    ShowBucket,
    OperatorPoll,
    Flood {
        round: u64,
    },
    Replace(Replacement),
    Repair(RepairStep),
    TryChanges,
    Direct,
    FirstElection,
    DrawFault,
    /// This member has hit a mark that is a trap.
    Trap {
        member: u64,
    },
    /// The run leaves the faults of its seed.
    Fork,
    Strike(Rc<dyn Fault>),
    FaultOver(u64),
    /// A stalled disk operation of this member may complete.
    DiskReturns {
        member: u64,
    },
    CoreBegins,
    DrawOut,
    /// A run from a seed wants so many replicas.
    AddReplicas(u64),
    CoreStands,
    RestBegins,
}

pub(super) enum GuardStep {
    /// The answer of this peer is due.
    Answer(Member),
    Input(guard::Input),
}

pub(super) enum ArchiveStep {
    Poll,
    Answered(Lane, Answer),
}

/// A request reaches the bucket. Without a `lane`, nobody gets its answer.
pub(super) struct BucketArrival {
    pub member: u64,
    /// That of the process which has sent it.
    pub history: Option<usize>,
    pub boot: u64,
    pub lane: Option<Lane>,
    pub request: Request,
}

pub(super) struct Question {
    /// The machine that asks.
    pub asker: u64,
    /// The question, and on the way back its answer.
    pub parcel: Parcel,
    pub answer: oneshot::Sender<Parcel>,
}

/// The operator's work of replacing a wiped member.
#[derive(Clone, Copy)]
pub(super) struct Replacement {
    pub wiped: u64,
    /// The machine whose addition has been requested.
    pub spare: Option<u64>,
    /// The member that got the last request.
    pub by: u64,
}

pub(super) enum RepairStep {
    /// An event for the process `life` of a member that cannot boot.
    Waiting { member: u64, life: u64, news: News },
    /// A sponsor's read or change has ended. Only the first of these events counts.
    Heard { sponsor: u64, request: u64, is_ok: bool },
    /// It is time to look whether a fault keeps this member from healing.
    Examine(u64),
}

pub(super) enum News {
    /// A pause has ended, or an answer has arrived.
    Input(boot_repair::Input),
    /// A request that was sent at this time may have arrived.
    Request(boot_repair::Action, u64),
    /// The transfer of a store ends, which the peer has begun in this term.
    Store { peer: u64, term: u64, body: Vec<u8> },
}

pub(super) enum Chore {
    Upkeep,
    Round,
    /// A question that was sent at this time may have arrived.
    Ask(Box<Member>, rows::Question, u64),
}

impl What {
    /// The part of the simulator to which the profiler attributes the CPU time of this event. Nested calls of
    /// `profiler::inside` may name a more specific part.
    pub(super) fn part(&self) -> Part {
        match self {
            What::Tick | What::Stage(Stage::Consensus) => Part::Consensus,
            What::Stage(Stage::Log) | What::Fsync | What::FinishLog => Part::Log,
            What::Stage(Stage::Apply) => Part::Apply,
            What::Stage(Stage::Backend | Stage::Compaction) | What::StoreCommitDue => Part::Store,
            What::Stage(Stage::Watch | Stage::Lease) | What::Beat | What::WatchTaken { .. } => Part::Watch,
            What::Hear { .. } | What::V2Hear { .. } | What::Renew { .. } => Part::Watch,
            What::Arrive(..) | What::TransferEnds(_) | What::PartOfSnapshot(_) | What::SnapshotSent { .. } => {
                Part::Network
            }
            What::Ask { .. } | What::Play { .. } | What::TimeOut { .. } => Part::Clients,
            _ => Part::Faults,
        }
    }
}
