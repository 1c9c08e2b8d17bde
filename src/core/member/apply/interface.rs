//! What goes into the apply machine, and what comes out.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb as pb;
use lockstep_proto::mvccpb::KeyValue;
use lockstep_proto::raftpb;
use prost::Message;

#[cfg(doc)]
use super::Applier;
use super::{Deferred, v2};
use crate::member::auth::Auth;
use crate::member::error::EtcdError;
use crate::member::lease::Change as LeaseChange;
use crate::member::membership::{Member, Membership};
use crate::member::raft::SnapshotMeta;
use crate::member::tenants::Tenants;
use crate::mvcc::{Batch, Committed, Reopened, View};

/// Inputs of the apply machine.
#[derive(Debug)]
pub enum Input {
    /// Committed entries, in order, without gaps.
    Entries(Vec<raftpb::Entry>),
    /// The index up to which this member's log is durable. A batch with later entries must wait. `None` if the log has
    /// all entries that are applied, as after boot.
    LogDurable(Option<u64>),
    /// Make the changes since the last commit durable.
    Commit,
    /// The backend has committed the batch of the last [`Effect::Commit`].
    Committed(Committed),
    /// Do the next step of the compaction in progress. The work of one step is bounded.
    CompactStep,
    /// Provide a view of the store for a snapshot: a follower needs log entries that have been released.
    Snapshot,
    /// List the first `max_keys` keys that are attached to `lease`. The answer is an [`Effect::Reply`] with this `id`.
    LeaseKeys { id: u64, lease: i64, max_keys: usize },
    /// Like [`Input::LeaseKeys`], but asks only for the few keys that decide whether a user may read, or write, all.
    DecidingKeys { id: u64, lease: i64, user: String, writes: bool },
    /// Free the unused disk space in the store's file. The answer is an [`Effect::Reply`] with this `id`, and is
    /// sent when the file has been defragmented.
    Defragment { id: u64 },
    /// The backend has completed the last [`Effect::Defragment`], or reports why it gave up.
    Defragmented(Result<Reopened, String>),
    /// Read or watch the keys of the v2 API. The answer is an [`Effect::Reply`] with this `id`.
    V2 { id: u64, question: Box<v2::Question> },
    /// The client of a watcher of the v2 API has left.
    V2Unwatch { id: u64, key: Vec<u8> },
    /// Do the next step of the large deletions.
    SweepStep,
}

/// What the caller of [`Applier::step`] must do, in the order of the effects.
#[derive(Debug)]
pub enum Effect {
    /// Changes of leases, for this member's lease keeper. They come before the [`Effect::Publish`] of the view that
    /// contains them.
    Leases(Arc<[LeaseChange]>),
    /// Readers use this view from now on, and watchers receive the changes since the previous view.
    Publish { view: Arc<View>, changes: Arc<[Change]> },
    /// All entries up to and including this index are applied, and readers see their changes.
    Applied { index: u64, term: u64 },
    /// An accepted membership change, for consensus. It comes before the [`Effect::Applied`] of its entry.
    ConfChange(raftpb::ConfChange),
    /// For consensus, after a snapshot was installed: the ids of all members that the cluster has removed.
    Removed(Vec<u64>),
    /// The members, the cluster version and the state of a downgrade: at the start, and whenever they may have
    /// changed.
    Membership(Arc<Membership>),
    /// For consensus: the log up to this index must not be sent to other members any more.
    ObsoleteLog(u64),
    /// The raised alarms: at the start, and whenever they may have changed.
    Alarms(Vec<pb::AlarmMember>),
    /// The users and roles: at the start, and whenever they may have changed.
    Auth(Arc<Auth>),
    /// The tokens of this user are no longer valid. `None`: those of all users.
    LoggedOut(Option<String>),
    /// A user has logged in. It may use the simple token `PREFIX.INDEX` at every member. The prefix is empty if the
    /// members use other tokens.
    LoggedIn { user: String, prefix: String, index: u64 },
    /// A request exceeded this member's quota, and no `NOSPACE` alarm is raised yet: propose one for this member.
    NoSpace,
    /// The answer to a request. Every member emits this effect, but only the member on which a client waits for the
    /// answer uses it.
    Reply(Reply),
    /// The backend must commit this batch durably, and then answer with [`Input::Committed`].
    Commit(Arc<Batch>),
    /// The backend must defragment the store's file, in steps between its commits, and then answer with
    /// [`Input::Defragmented`].
    Defragment,
    /// The store is durable up to this index: a restart needs only the log entries after this index.
    StoreDurable(u64),
    /// The result of [`Input::Snapshot`]: a view, and the metadata that consensus needs.
    Snapshot { view: Arc<View>, meta: SnapshotMeta },
    /// There may be more to compact: send [`Input::CompactStep`] after a pause.
    Compacting,
    /// The keys of the v2 API may have changed. Comes before the answers to the requests.
    V2(v2::News),
    /// Send [`Input::SweepStep`], after the inputs that wait already. Only with [`Applier::set_deferring`].
    Sweeping,
    /// The tenants: at the start, and whenever they may have changed.
    Tenants(Arc<Tenants>),
    /// Fatal error: the member must stop.
    Stop(String),
}

/// The changes of one revision, in the order of its operations. A deletion is a `KeyValue` with only a key and a
/// revision. Its `version` is 0, which no put has. Deletions that are left to a sweep are missing.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    pub revision: i64,
    pub events: Vec<KeyValue>,
}

/// The answer to one request.
#[derive(Debug, Clone, PartialEq)]
pub struct Reply {
    pub id: u64,
    pub result: Result<Response, EtcdError>,
}

/// The result of a request. Response headers contain only the revision; the server adds the other fields.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    Range(pb::RangeResponse),
    Put(pb::PutResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compaction(pb::CompactionResponse),
    LeaseGrant(pb::LeaseGrantResponse),
    LeaseRevoke(pb::LeaseRevokeResponse),
    /// The members, after a membership change was applied.
    Members(Vec<Member>),
    /// The keys that are attached to a lease, in key order.
    LeaseKeys(Vec<Bytes>),
    Alarm(pb::AlarmResponse),
    Defragmented(Result<(), String>),
    /// The user has logged in, at this auth revision. `index` is that of its simple token.
    LoggedIn {
        index: u64,
        revision: u64,
    },
    /// The v2 API has errors of its own.
    V2(Box<Result<crate::member::v2::Answer, crate::member::v2::Error>>),
    /// The request was applied, and has no result.
    Empty,
    /// Only with [`Applier::set_deferring`].
    Deferred(Box<Deferred>),
    /// The error says why the change was refused.
    TenantChanged(Result<(), String>),
}

impl Response {
    /// The length of the message in which the client gets this response; 0 if it is no message of its own.
    pub fn encoded_len(&self) -> usize {
        match self {
            Response::Range(response) => response.encoded_len(),
            Response::Put(response) => response.encoded_len(),
            Response::DeleteRange(response) => response.encoded_len(),
            Response::Txn(response) => response.encoded_len(),
            Response::Compaction(response) => response.encoded_len(),
            Response::LeaseGrant(response) => response.encoded_len(),
            Response::LeaseRevoke(response) => response.encoded_len(),
            Response::Alarm(response) => response.encoded_len(),
            Response::Deferred(deferred) => deferred.without_rows().encoded_len(),
            Response::Members(_)
            | Response::TenantChanged(_)
            | Response::LeaseKeys(_)
            | Response::Defragmented(_)
            | Response::LoggedIn { .. }
            | Response::V2(_)
            | Response::Empty => 0,
        }
    }
}

/// Learns when entries are applied. The machine has no clock, so a caller that measures times does that here.
pub trait Timing {
    /// The next entries are about to be applied.
    fn begin(&mut self) {}

    /// An entry was applied. `reply` is the answer to its request, if there is one already.
    fn applied(&mut self, _entry: &raftpb::Entry, _reply: Option<&Reply>) {}
}

impl Timing for () {}

/// How much the machine does at a time. The result does not depend on it.
#[derive(Clone, Copy, Debug)]
pub struct Portions {
    /// The maximum number of revisions that one [`Input::CompactStep`] removes.
    pub compact_revisions: usize,
    /// The number of changes after which a batch is committed without waiting for the next [`Input::Commit`].
    pub batch_operations: usize,
}

/// For work without clients. A server commits smaller batches: see `--backend-batch-limit`.
impl Default for Portions {
    fn default() -> Portions {
        Portions { compact_revisions: 1_000, batch_operations: 10_000 }
    }
}
