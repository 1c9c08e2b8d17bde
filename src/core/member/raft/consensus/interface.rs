//! What the consensus machine is created from, and its inputs and effects.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::raftpb;

use super::super::log::Fetch;
use super::super::reads::ReadRequest;
use crate::ports::clock::Instant;
use crate::ports::dice::Dice;
use crate::wal::{self, SnapshotMark, Wal};

/// Settings that are fixed for the lifetime of the process.
#[derive(Clone, Debug)]
pub struct Config {
    pub id: u64,
    /// The minimal election time-out. The actual time-out is random, from `[election_ticks, 2 * election_ticks)`.
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    pub pre_vote: bool,
    pub check_quorum: bool,
    /// How many bytes of applied entries are kept in memory for followers. Entries that are not applied yet are
    /// always kept.
    pub log_cache_bytes: u64,
    /// How many entries the log keeps below the store's durable index, for followers that lag a little.
    pub log_slack_entries: u64,
    /// How many entries the log keeps beyond `log_slack_entries` for followers that respond, so that they can catch up
    /// from the log. A follower that does not respond, or lags further, is sent a snapshot.
    pub log_catch_up_entries: u64,
    /// The boot epoch. It must be durable, and greater than in all earlier boots of this member.
    pub epoch: u64,
    /// Source of the random election time-outs.
    pub dice: Arc<dyn Dice>,
}

/// The state that boot read from disk.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    pub hard_state: raftpb::HardState,
    /// The voters and learners as of `applied`.
    pub conf_state: raftpb::ConfState,
    /// The store's durable consistent index.
    pub applied: u64,
    /// Index and term of the last released entry: consensus reads only later entries from the write-ahead log.
    pub truncated: (u64, u64),
    /// The first index and the term of each run of consecutive entries with the same term in the write-ahead log.
    pub term_runs: Vec<(u64, u64)>,
    pub last_index: u64,
    /// The newest entries, including at least all entries above `applied`.
    pub entries: Vec<raftpb::Entry>,
    /// Removed members, as of `applied`.
    pub removed: Vec<u64>,
}

/// A request to append an entry to the log. The result is known when the entry is applied. A lost proposal has no
/// result.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// A marshalled `InternalRaftRequest`, or `ConfChange`.
    pub data: Bytes,
    /// If the proposal is still queued at this time, it is dropped: no client waits for the result any more.
    pub expires: Instant,
    /// If set, the proposal is appended only while this member leads this term. If it does not lead this term, the
    /// proposal is dropped, and not forwarded.
    pub term: Option<u64>,
}

/// Inputs of the consensus machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// One tick has passed. In a server, a tick is the heartbeat interval.
    Tick,
    Message(Box<raftpb::Message>),
    Propose(Proposal),
    /// A membership change. It is queued until it may be proposed.
    ProposeConfChange(Proposal),
    Read(ReadRequest),
    /// The [`Persist`] with this number and all earlier ones are durable.
    Persisted(u64),
    /// The apply machine has applied all entries up to this index.
    Applied(u64),
    /// The store is durable up to this index, so a restart does not need the log up to this index.
    StoreDurable(u64),
    /// The log up to this index must not be sent to followers, so a follower that needs it is sent a snapshot. The log
    /// sets a cluster version there that was lowered since, and that would stop an older etcd.
    ObsoleteLog(u64),
    /// The apply machine accepted this membership change.
    ConfChange(raftpb::ConfChange),
    /// The members that are listed as removed in the snapshot that was just installed.
    Removed(Vec<u64>),
    Fetched {
        id: u64,
        entries: Vec<raftpb::Entry>,
    },
    Unreachable(u64),
    /// A connection with this member has ended, so its process may have ended, too.
    Disconnected(u64),
    /// All connections with this member have ended, and a new one was refused. Its process has probably ended.
    Gone(u64),
    /// The result of [`Effect::TakeSnapshot`].
    Snapshot(SnapshotMeta),
    /// The transfer of a snapshot to the member `to` has ended.
    SnapshotSent {
        to: u64,
        ok: bool,
    },
    /// Transfer leadership to the member with this id; with 0, to the best successor.
    Transfer(u64),
}

/// What the caller of [`Consensus::step`](super::Consensus::step) must do, in the order given.
#[derive(Clone, Debug)]
pub enum Effect {
    Send(Vec<raftpb::Message>),
    Persist(Persist),
    /// Committed entries, for the apply machine.
    Apply(Vec<raftpb::Entry>),
    /// For the apply machine: the index up to which this member's log is durable, while later entries are applied.
    /// `None` if all entries to apply are durable here, as after boot.
    LogDurable(Option<u64>),
    /// These reads may be answered from a view that contains all entries up to `index`. `led` is the current term if
    /// this member leads it. The read-index round that confirmed the leadership began after the reads had arrived.
    ReadReady {
        reads: Vec<ReadRequest>,
        index: u64,
        led: Option<u64>,
    },
    Fetch(Fetch),
    /// A follower needs entries that the log has released. Keep a view of the store as a snapshot, and report its
    /// metadata with [`Input::Snapshot`].
    TakeSnapshot,
    /// Drop the snapshot that is kept since [`Effect::TakeSnapshot`]. No further transfer of it will start.
    DropSnapshot,
    /// The log now durably starts after the received snapshot with this index. Replace the member's store by the
    /// store of the snapshot.
    Install {
        index: u64,
    },
    /// Consensus does not accept the received snapshot with this index. Delete its file.
    SnapshotRefused {
        index: u64,
    },
    /// No member needs the log up to `index`. Delete the segments that contain only such entries.
    Release {
        index: u64,
    },
    /// Fatal error: the member must stop, because its log lacks entries that it has acknowledged.
    Stop(String),
}

/// Data to append to the write-ahead log and to make durable.
#[derive(Clone, Debug, PartialEq)]
pub struct Persist {
    pub number: u64,
    /// If set, the log restarts after this snapshot, and `entries` follow the snapshot.
    pub snapshot: Option<SnapshotMark>,
    pub hard_state: raftpb::HardState,
    pub entries: Vec<raftpb::Entry>,
}

impl Persist {
    /// Appends the data to the log. The data is durable after the next sync of the log.
    pub(crate) fn append_to(&self, wal: &mut Wal) -> Result<(), wal::Error> {
        if let Some(mark) = self.snapshot {
            wal.append_snapshot(mark)?;
        }
        wal.append(Some(&self.hard_state), &self.entries)
    }
}

/// The log position and the membership of the state that a snapshot holds.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotMeta {
    pub index: u64,
    pub term: u64,
    pub conf_state: raftpb::ConfState,
}

impl SnapshotMeta {
    /// The metadata of the snapshot in a `MsgSnap`; `None` for any other message.
    pub fn of(message: &raftpb::Message) -> Option<SnapshotMeta> {
        let meta = message.snapshot.as_ref().filter(|_| message.r#type() == raftpb::MessageType::MsgSnap)?;
        let meta = meta.metadata.as_ref()?;
        let conf_state = meta.conf_state.clone().unwrap_or_default();
        Some(SnapshotMeta { index: meta.index(), term: meta.term(), conf_state })
    }
}
