//! The messages between the stages, and from the stages to peers and clients.

use std::sync::Arc;

use lockstep_proto::etcdserverpb::AlarmMember;
use lockstep_proto::raftpb;

use super::{Confirmed, HashJob, Received, Refused};
use crate::member::apply::{self, Change, Reply, v2};
use crate::member::auth::Auth;
use crate::member::lease::Change as LeaseChange;
use crate::member::membership::Membership;
use crate::member::raft::{Fetch, Input, Persist, Yielded};
use crate::member::tenants::Tenants;
use crate::mvcc::{Batch, Pass, Store, View};
use crate::wal::Spare;

/// A message of a stage, and its receiver.
pub enum Output {
    Consensus(ToConsensus),
    /// Consensus need not wake for this message. It must have it at its next tick at the latest.
    ConsensusLater(ToConsensus),
    Log(ToLog),
    Apply(ToApply),
    /// The apply stage need not wake for this message. It must have it before its next message.
    ApplyLater(ToApply),
    Backend(ToBackend),
    Peers(Vec<raftpb::Message>),
    Clients(Notice),
    Job(Job),
    /// Fatal error: the process must end at once, or the member could acknowledge data that is not durable.
    Fatal(String),
}

pub enum ToConsensus {
    Input(Input),
    /// Nobody waits for the request or membership change with this id any more. Sent later, the request could undo
    /// what its client has done since.
    Withdraw(u64),
    Snapshot(Received),
    /// The backend has been given a batch to commit.
    StoreCommits,
    /// Messages that belong to one step, in order.
    Batch(Vec<ToConsensus>),
}

pub enum ToLog {
    Persist(Persist),
    Fetch(Fetch),
    /// No member needs the log up to this index.
    Release(u64),
    /// The archive needs the entries from `index` on. The log keeps up to `most_bytes` for it.
    Keep {
        index: u64,
        most_bytes: u64,
    },
    Stop,
}

pub enum ToApply {
    Input(apply::Input),
    /// The interval between two commits of the store is over.
    CommitDue,
    /// The pause before the next step of a compaction is over; see [`ApplyStage::compacts`](super::ApplyStage).
    CompactionDue,
    /// The [`HashJob`] for this pass has ended, with or without a hash.
    Hashed(Pass),
    /// Install the received snapshot of this index. The entries in all later messages follow this snapshot.
    Install(u64),
    /// The backend has installed the snapshot, and this is the new store.
    Installed(Box<Store>),
    /// Commit the store and stop. This waits for a commit that is under way, until a second `Stop` comes.
    Stop,
}

pub enum ToBackend {
    Commit(Arc<Batch>),
    Defragment,
    /// Replace the store by the received snapshot of this index.
    Install(u64),
    Stop,
}

/// What the side of a member that serves clients must learn. [`apply::Effect`] explains the variants of the same name.
pub enum Notice {
    /// For [`WaitingReads::confirmed`](super::WaitingReads::confirmed).
    Reads(Confirmed),
    Leases(Arc<[LeaseChange]>),
    Publish {
        view: Arc<View>,
        changes: Arc<[Change]>,
    },
    Membership(Arc<Membership>),
    Alarms(Vec<AlarmMember>),
    Auth(Arc<Auth>),
    Tenants(Arc<Tenants>),
    LoggedOut(Option<String>),
    LoggedIn {
        user: String,
        prefix: String,
        index: u64,
    },
    NoSpace,
    V2(v2::News),
    /// The answers of one step, after everything else that the step has changed.
    Replies(Vec<Reply>),
    /// The received snapshot of this index has replaced the store. The notices about the new store follow.
    Installed(u64),
    /// This leader gives up its leadership.
    Yielded(Yielded),
}

/// Work that may take long, and runs beside the stages.
pub enum Job {
    /// Prepare the next segment of the log. If that fails, the log creates the segment itself, and reports the error
    /// if it occurs again.
    Spare(Spare),
    Hash(HashJob),
    /// Remove a refused snapshot. Consensus must not wait for the disk, and the backend may be waiting for the space
    /// that the snapshot takes.
    Remove(Refused),
}

impl From<Input> for ToConsensus {
    fn from(input: Input) -> ToConsensus {
        ToConsensus::Input(input)
    }
}
