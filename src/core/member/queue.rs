//! The queue behind `Lock` and `Election`. Each contender creates a key under the prefix of the lock's or
//! election's name, and attaches the key to a lease. The contender whose key has the lowest create revision wins.
//! etcd's client libraries use the same keys, so clients that use these libraries can wait in the same queue.
//!
//! Each contender watches only the next older key. So there is no polling, and the deletion of a key wakes only one
//! contender.
//!
//! A contender whose call fails or is canceled leaves the queue, but only while an older key exists. All calls with the
//! same lease share one key, so a repeated call may have won with the oldest key, at any member.
//!
//! A [`Contender`] is one call of `Lock` or `Campaign`. It has one [`Request`] in progress, which the caller makes on
//! behalf of the client. A new request replaces the former one, whose responses are then ignored. The caller continues
//! until [`Contender::is_done`], also after the client has been answered or has disconnected.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::compare::CompareResult;
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
    WatchResponse,
};
use lockstep_proto::mvccpb::event::EventType;

use super::error::EtcdError;
use super::ops::{created_at, first_pair, op, revision_of};
use crate::mvcc::read::prefix_end;

/// The error of `Lock` if the contender's key is gone at the end of its wait.
pub const SESSION_EXPIRED: &str = "mutex: session is expired";
/// The error of a campaign or a proclamation if the contender's key is gone.
pub const NOT_LEADER: &str = "election: not leader";

/// A contender's key in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub prefix: Bytes,
    pub key: Bytes,
    pub lease: i64,
}

/// What a contender waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal {
    Lock,
    /// The leadership of an election, with the value that the contender proclaims.
    Lead(Bytes),
}

/// One call of `Lock` or `Campaign`.
#[derive(Debug)]
pub struct Contender {
    place: Place,
    goal: Goal,
    state: State,
    /// Whether another call can have the same lease, and so the same key.
    may_be_repeated: bool,
    /// The revision at which the key was created.
    revision: i64,
    /// The header of the response that created or found the key.
    header: Option<ResponseHeader>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    Txn(TxnRequest),
    /// A linearizable read.
    Range(RangeRequest),
    /// Watch this key. Each response of the watch is an input.
    Watch {
        key: Bytes,
        start_revision: i64,
    },
}

#[derive(Clone, Debug)]
pub enum Input {
    Txn(TxnResponse),
    Range(RangeResponse),
    Watched(WatchResponse),
    /// The request has failed with this message. `has_leader` says whether this member knows a leader.
    Failed {
        message: String,
        has_leader: bool,
    },
    /// The client no longer waits.
    Canceled,
}

/// The result of an input. Without a new request, the former one continues, unless the contender is done.
#[derive(Debug, Default, PartialEq)]
pub struct Effects {
    pub request: Option<Request>,
    /// The answer for the client, or the message of its error.
    pub answer: Option<Result<Won, String>>,
}

/// The contender holds the lock, or leads.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Won {
    pub header: Option<ResponseHeader>,
    /// The revision at which the contender's key was created.
    pub revision: i64,
}

/// The request that is in progress.
#[derive(Debug, PartialEq, Eq)]
enum State {
    /// The txn that creates or finds the key.
    Entering,
    /// The txn that changes the value of a key that was found.
    Proclaiming,
    /// The read of the next older key.
    Looking,
    /// The watch of the next older key.
    Watching,
    /// The read of the contender's own key.
    Checking,
    /// The txn that deletes the key. The client receives `error` afterwards.
    Leaving {
        error: Option<String>,
        may_retry: bool,
    },
    Done,
}

impl Place {
    /// The place of a lease in the queue of `name`. Each lease has at most one key in a queue.
    pub fn of(name: &[u8], lease: i64) -> Place {
        let prefix = prefix_of(name);
        // Go's `%x` writes negative numbers with a minus sign.
        let hex = format!("{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        Place { key: [&prefix, hex.as_bytes()].concat().into(), prefix, lease }
    }

    /// Creates the key, or reads it if it exists. For a lock, the txn also reads the oldest key.
    pub fn enter(&self, goal: &Goal) -> TxnRequest {
        let (value, owner) = match goal {
            Goal::Lock => (Bytes::new(), Some(op(Op::RequestRange(self.owner())))),
            Goal::Lead(value) => (value.clone(), None),
        };
        let put = PutRequest { key: self.key.clone(), value, lease: self.lease, ..Default::default() };
        TxnRequest {
            compare: vec![created_at(&self.key, 0)],
            success: std::iter::once(op(Op::RequestPut(put))).chain(owner.clone()).collect(),
            failure: std::iter::once(op(Op::RequestRange(self.own()))).chain(owner).collect(),
        }
    }

    /// Reads the newest of the keys that were created before `revision`.
    pub fn predecessor(&self, revision: i64) -> RangeRequest {
        let sort_order = SortOrder::Descend.into();
        RangeRequest { max_create_revision: revision - 1, sort_order, ..self.owner() }
    }

    /// Reads the key itself.
    pub fn own(&self) -> RangeRequest {
        RangeRequest { key: self.key.clone(), ..Default::default() }
    }

    /// Deletes the key that was created at `revision`, unless it is the oldest one.
    fn stop_waiting(&self, revision: i64) -> TxnRequest {
        let none_is_older = Compare {
            result: CompareResult::Greater.into(),
            range_end: prefix_end(&self.prefix),
            ..created_at(&self.prefix, if mutation!(CanceledCallTakesKey) { revision } else { revision - 1 })
        };
        let failure = vec![op(Op::RequestTxn(leave(self.key.clone(), revision)))];
        TxnRequest { compare: vec![none_is_older], success: Vec::new(), failure }
    }

    /// A contender needs no values of the others, so a damaged one does not fail it.
    fn owner(&self) -> RangeRequest {
        RangeRequest { keys_only: true, ..oldest(&self.prefix) }
    }
}

impl Contender {
    /// Returns the contender and its first request.
    pub fn begin(place: Place, goal: Goal) -> (Contender, Request) {
        let request = Request::Txn(place.enter(&goal));
        (Contender { place, goal, state: State::Entering, may_be_repeated: true, revision: 0, header: None }, request)
    }

    pub fn is_done(&self) -> bool {
        self.state == State::Done
    }

    pub fn step(&mut self, input: Input) -> Effects {
        match (&self.state, input) {
            (State::Done, _) => Effects::default(),
            (_, Input::Canceled) => self.canceled(),
            (_, Input::Failed { message, has_leader }) => self.failed(message, has_leader),
            (State::Entering, Input::Txn(response)) => self.entered(&response),
            (State::Proclaiming, Input::Txn(response)) if response.succeeded => self.look(),
            (State::Proclaiming, Input::Txn(_)) => self.lose(),
            (State::Looking, Input::Range(response)) => self.looked(&response),
            (State::Watching, Input::Watched(response)) => self.watched(&response),
            (State::Checking, Input::Range(own)) => self.checked(&own),
            (State::Leaving { error, .. }, Input::Txn(response)) => {
                sometimes!(response.succeeded, "contender gave up when no key was older");
                self.end(error.clone().map(Err))
            }
            (state, input) => unreachable!("{input:?} is no response to the request of {state:?}"),
        }
    }

    fn entered(&mut self, response: &TxnResponse) -> Effects {
        (self.header, self.revision) = (response.header, create_revision(response));
        let found = first_pair(response.responses.first());
        let owner = first_pair(response.responses.get(1));
        match &self.goal {
            Goal::Lock if owner.is_none_or(|kv| kv.create_revision == self.revision) => self.win(self.header),
            Goal::Lead(value) if found.is_some_and(|kv| kv.value != value) => {
                let txn = proclaim(self.place.key.clone(), self.revision, self.place.lease, value.clone());
                self.request(State::Proclaiming, Request::Txn(txn))
            }
            _ => self.look(),
        }
    }

    fn look(&mut self) -> Effects {
        self.request(State::Looking, Request::Range(self.place.predecessor(self.revision)))
    }

    fn looked(&mut self, response: &RangeResponse) -> Effects {
        let Some(predecessor) = response.kvs.first() else { return self.check() };
        let (key, start_revision) = (predecessor.key.clone(), revision_of(&response.header));
        let start_revision = if mutation!(WaiterMissesDeletion) { 0 } else { start_revision };
        self.request(State::Watching, Request::Watch { key, start_revision })
    }

    fn watched(&mut self, response: &WatchResponse) -> Effects {
        let is_deleted = response.events.iter().any(|event| event.r#type() == EventType::Delete);
        // A watch is canceled if its history is compacted. The predecessor is then looked up again.
        if !is_deleted && !response.canceled {
            return Effects::default();
        }
        sometimes!(is_deleted, "contender woken by the deletion of its predecessor");
        // The predecessor may have left without ever winning, so older keys may remain.
        if mutation!(LockAfterOneWait) { self.check() } else { self.look() }
    }

    /// No key is older. That is also true if the contender has lost its own key, and a younger one has won.
    fn check(&mut self) -> Effects {
        self.request(State::Checking, Request::Range(self.place.own()))
    }

    fn checked(&mut self, own: &RangeResponse) -> Effects {
        let is_own = has_place(own, self.revision);
        sometimes!(!is_own && is_queued(own), "contender found its key created again");
        match (&self.goal, is_own || mutation!(LockKeyByName) && is_queued(own)) {
            (Goal::Lock, true) => self.win(own.header),
            (Goal::Lead(_), true) => self.win(self.header),
            (_, false) => self.lose(),
        }
    }

    fn failed(&mut self, message: String, has_leader: bool) -> Effects {
        // While there is a leader, a timeout means that the member is very busy, and a contender must not lose its
        // place because of that. If the txn that enters is carried out after its timeout, the next one finds the key.
        let is_busy = has_leader && message == EtcdError::Timeout.message();
        match &mut self.state {
            State::Entering if is_busy => {
                Effects { request: Some(Request::Txn(self.place.enter(&self.goal))), answer: None }
            }
            State::Looking if is_busy => self.look(),
            State::Checking if is_busy => self.check(),
            State::Entering => self.end(Some(Err(message))),
            // `Campaign` reports a failed wait at once, and `Lock` after it has left.
            State::Looking | State::Watching | State::Checking if self.goal != Goal::Lock => {
                Effects { answer: Some(Err(message)), ..self.leave(None) }
            }
            State::Proclaiming | State::Looking | State::Watching | State::Checking => self.leave(Some(message)),
            State::Leaving { error, may_retry: true } => Effects { answer: error.take().map(Err), ..self.leave(None) },
            // The key stays until its lease ends.
            State::Leaving { .. } | State::Done => self.end(None),
        }
    }

    fn canceled(&mut self) -> Effects {
        match &mut self.state {
            // As in etcd, a key that this txn creates stays. A repeated call may be waiting with it.
            State::Entering | State::Proclaiming => self.state = State::Done,
            State::Looking | State::Watching | State::Checking => {
                sometimes!("canceled contender leaves its queue");
                return self.leave(None);
            }
            State::Leaving { error, .. } => *error = None,
            State::Done => {}
        }
        Effects::default()
    }

    /// Leaves the queue. If a client waits for `error`, it waits for one attempt, and a second one may follow.
    fn leave(&mut self, error: Option<String>) -> Effects {
        let txn = match self.may_be_repeated {
            true => self.place.stop_waiting(self.revision),
            false => leave(self.place.key.clone(), self.revision),
        };
        self.request(State::Leaving { may_retry: error.is_some(), error }, Request::Txn(txn))
    }

    /// The key is gone.
    fn lose(&mut self) -> Effects {
        let error = if self.goal == Goal::Lock { SESSION_EXPIRED } else { NOT_LEADER };
        self.end(Some(Err(error.to_owned())))
    }

    fn win(&mut self, header: Option<ResponseHeader>) -> Effects {
        self.end(Some(Ok(Won { header, revision: self.revision })))
    }

    fn request(&mut self, state: State, request: Request) -> Effects {
        self.state = state;
        Effects { request: Some(request), answer: None }
    }

    fn end(&mut self, answer: Option<Result<Won, String>>) -> Effects {
        self.state = State::Done;
        Effects { request: None, answer }
    }
}

/// [`Contender::begin`] for a call whose lease the server has granted. No client knows its key, so it may always go.
pub fn begin_with_own_lease(place: Place, goal: Goal) -> (Contender, Request) {
    let (contender, request) = Contender::begin(place, goal);
    (Contender { may_be_repeated: false, ..contender }, request)
}

/// The prefix of all keys in the queue of a name.
pub fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Reads the oldest key under a prefix.
pub fn oldest(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// The create revision of a contender's key, from the response to [`Place::enter`].
pub fn create_revision(entered: &TxnResponse) -> i64 {
    first_pair(entered.responses.first()).map_or(revision_of(&entered.header), |found| found.create_revision)
}

/// Whether a contender still has the key that was created at `revision`, from the response to [`Place::own`]. A key of
/// the same name that was created later has another place in the queue.
pub fn has_place(own: &RangeResponse, revision: i64) -> bool {
    own.kvs.first().is_some_and(|kv| kv.create_revision == revision) || mutation!(LockNotRechecked)
}

/// Whether the key exists. Only [`has_place`] tells whether it is the contender's.
#[doc(hidden)]
pub fn is_queued(own: &RangeResponse) -> bool {
    !own.kvs.is_empty()
}

/// Changes the value of `key` if it was created at `revision`.
pub fn proclaim(key: Bytes, revision: i64, lease: i64, value: Bytes) -> TxnRequest {
    let compare = if mutation!(ProclaimNotFenced) { Vec::new() } else { vec![created_at(&key, revision)] };
    let put = PutRequest { key, value, lease, ..Default::default() };
    TxnRequest { compare, success: vec![op(Op::RequestPut(put))], failure: Vec::new() }
}

/// Deletes `key` if it was created at `revision`. A key that was deleted and created again since then is kept.
pub fn leave(key: Bytes, revision: i64) -> TxnRequest {
    let compare = vec![created_at(&key, revision)];
    let delete = DeleteRangeRequest { key, ..Default::default() };
    TxnRequest { compare, success: vec![op(Op::RequestDeleteRange(delete))], failure: Vec::new() }
}
