//! The queue behind `Lock` and `Election`. Each contender creates a key under the prefix of the lock's or
//! election's name, and attaches the key to a lease. The contender whose key has the lowest create revision wins.
//! etcd's client libraries use the same keys, so clients that use these libraries can wait in the same queue.
//!
//! Each contender watches only the next older key. So there is no polling, and the deletion of a key wakes only one
//! contender.
//!
//! A contender whose call fails or is canceled leaves the queue. But all calls with the same lease share one key, so
//! another call may have won with it, at any member. Three rules keep that from making two holders:
//!
//! 1. A call wins only if the key is the oldest, and its last write is the call's own. So a call that finds the key, or
//!    finds it changed, *claims* it: it writes the key again.
//! 2. A call deletes the oldest key only if the last write is still its own.
//! 3. A call that has claimed the oldest key never deletes it, because an earlier call may hold the lock.
//!
//! An etcd wins without a claim. Beside such a member, no call deletes the oldest key.
//!
//! A txn that enters may be applied after it has timed out, or after its client has left. The member applies it like
//! any other, so the call withdraws it, waits for the outcomes of its [`Attempts`], and deletes the key that one has
//! created. An attempt that has never left the member is lost at once, so calls during an outage leave nothing behind.
//! If an outcome stays unknown although there is a leader, the call sends a txn without an effect through the log.
//!
//! A [`Contender`] is one call of `Lock` or `Campaign`. It has one [`Request`] in progress, which the caller makes on
//! behalf of the client. A new request withdraws the former one, whose responses are then ignored. The caller continues
//! until [`Contender::is_done`], also after the client has been answered or has disconnected.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::compare::CompareResult;
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
    WatchResponse,
};
use lockstep_proto::mvccpb::event::EventType;

use super::apply::Response;
use super::error::EtcdError;
use super::ops::{created_at, first_pair, modified_at, op, revision_of};
use crate::mvcc::read::prefix_end;

/// The error of `Lock` if the contender's key is gone at the end of its wait.
pub(crate) const SESSION_EXPIRED: &str = "mutex: session is expired";
/// The error of a campaign or a proclamation if the contender's key is gone.
pub const NOT_LEADER: &str = "election: not leader";

/// After these errors, a contender tries again to leave.
const PASSING: [EtcdError; 4] =
    [EtcdError::Timeout, EtcdError::TooManyRequests, EtcdError::NoSpace, EtcdError::Unhealthy];

/// Between two attempts to leave a queue, or to learn whether an attempt to enter it has succeeded.
const LEAVE_PAUSE_MS: u64 = 1_000;

/// The proposal of an attempt expires so long after its timeout. Consensus reports nothing about an expired proposal,
/// and the call must learn that its withdrawn one is lost, also after an outage.
pub const ATTEMPT_FOLLOWED_MS: u64 = 600_000;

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
    /// Whether the calls at all members follow rule 1.
    do_all_claim: bool,
    /// The client has left, or has got its error, while a write was under way.
    is_canceled: bool,
    attempts: Attempts,
    /// The revision at which the key was created.
    revision: i64,
    /// The revision of this call's last write of the key, if it is known.
    written: Option<i64>,
    /// The header of the response that created or found the key.
    header: Option<ResponseHeader>,
    /// Whether [`Effects::fallback`] was used.
    has_fallen_back: bool,
}

/// What has become of the txns with which one call has tried to enter, whether or not they have timed out.
#[derive(Clone, Debug, Default)]
pub struct Attempts {
    /// The request IDs of those that may still be applied.
    open: BTreeSet<u64>,
    /// The revision at which one has created the key.
    created: Option<i64>,
    /// One may have been applied without a response.
    is_hidden: bool,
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
    /// Wait until [`Attempts::are_over`], for one request timeout at most.
    Outcomes,
}

#[derive(Clone, Debug)]
pub enum Input {
    Txn(TxnResponse),
    Range(RangeResponse),
    Watched(WatchResponse),
    /// The response to [`Request::Outcomes`].
    Outcomes,
    /// The request has failed with this message. `has_leader` says whether this member knows a leader.
    Failed {
        message: String,
        has_leader: bool,
    },
    /// The client no longer waits.
    Canceled,
}

/// The result of an input. Without a new request, the former one continues, unless the contender is done.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Effects {
    pub request: Option<Request>,
    /// The time to wait before the request is made.
    pub pause_ms: u64,
    /// The member proposes this txn in its own name, and awaits no answer. A key that stays would hold the lock, also
    /// if its caller has lost the right to delete it, or its tenant is at a limit.
    pub fallback: Option<TxnRequest>,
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
    /// The txn that writes the key again, after it was found or at the end of the wait.
    Claiming {
        has_waited: bool,
    },
    /// The read of the next older key.
    Looking,
    /// The watch of the next older key.
    Watching,
    /// The read of the contender's own key.
    Checking,
    /// The wait for the outcomes of the attempts to enter. The client no longer waits.
    Withdrawing,
    /// The txn without an effect that follows attempts with an unknown outcome.
    Settling,
    /// The txn that deletes the key. The client receives `error` afterwards.
    Leaving {
        error: Option<String>,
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

    /// Reads the key, but through the log: it has a deletion that never runs.
    pub fn settle(&self) -> TxnRequest {
        let failure = vec![op(Op::RequestRange(RangeRequest { keys_only: true, ..self.own() }))];
        TxnRequest { failure, ..leave(self.key.clone(), -1) }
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

    /// Writes the key that was created at `revision` again, with its value or a new one. Reads the oldest key.
    fn claim(&self, revision: i64, value: Option<Bytes>) -> TxnRequest {
        let (key, lease, ignore_value) = (self.key.clone(), self.lease, value.is_none());
        let put = PutRequest { key, lease, ignore_value, value: value.unwrap_or_default(), ..Default::default() };
        let success = vec![op(Op::RequestPut(put)), op(Op::RequestRange(self.owner()))];
        TxnRequest { compare: vec![created_at(&self.key, revision)], success, failure: Vec::new() }
    }

    /// Runs `deletion`, unless no key was created before `revision`.
    fn unless_oldest(&self, revision: i64, deletion: TxnRequest) -> TxnRequest {
        let none_is_older = Compare {
            result: CompareResult::Greater.into(),
            range_end: prefix_end(&self.prefix),
            ..created_at(&self.prefix, revision - 1)
        };
        let failure = vec![op(Op::RequestTxn(deletion))];
        TxnRequest { compare: vec![none_is_older], success: Vec::new(), failure }
    }

    /// A contender needs no values of the others, so a damaged one does not fail it.
    fn owner(&self) -> RangeRequest {
        RangeRequest { keys_only: true, ..oldest(&self.prefix) }
    }
}

impl Attempts {
    /// A txn that enters was proposed with this request ID.
    pub fn proposed(&mut self, id: u64) {
        self.open.insert(id);
    }

    /// Takes a reply of consensus or apply, at any time. Returns the revision of the key if this attempt has created
    /// it.
    pub fn answered(&mut self, id: u64, result: &Result<Response, EtcdError>) -> Option<i64> {
        // Consensus gives up a doubtful proposal with a timeout.
        if *result == Err(EtcdError::Timeout) || !self.open.remove(&id) {
            return None;
        }
        self.is_hidden |= *result == Err(EtcdError::NoSpaceLeft);
        let response = match result.as_ref().ok()? {
            Response::Deferred(deferred) => deferred.without_rows(),
            whole => whole,
        };
        let Response::Txn(TxnResponse { succeeded: true, header, .. }) = response else { return None };
        Some(*self.created.insert(revision_of(header)))
    }

    /// The member has installed a snapshot in place of entries.
    pub fn skipped_entries(&mut self) {
        self.is_hidden |= !self.open.is_empty();
    }

    pub fn is_open(&self, id: u64) -> bool {
        self.open.contains(&id)
    }

    /// Whether a further wait would tell nothing: all have their replies, or a reply may never come.
    pub fn are_over(&self) -> bool {
        self.open.is_empty() || self.is_hidden
    }

    fn may_have_key(&self) -> bool {
        !self.open.is_empty() || self.created.is_some() || self.is_hidden
    }
}

impl Contender {
    /// Returns the contender and its first request.
    pub fn begin(place: Place, goal: Goal) -> (Contender, Request) {
        let request = Request::Txn(place.enter(&goal));
        let contender = Contender {
            place,
            goal,
            state: State::Entering,
            may_be_repeated: true,
            do_all_claim: false,
            is_canceled: false,
            attempts: Attempts::default(),
            revision: 0,
            written: None,
            header: None,
            has_fallen_back: false,
        };
        (contender, request)
    }

    pub fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// Whether the request in progress is one of the [`Attempts`].
    pub fn is_entering(&self) -> bool {
        self.state == State::Entering
    }

    /// Call this before each step.
    pub fn learn(&mut self, attempts: &Attempts) {
        self.attempts.clone_from(attempts);
    }

    pub fn step(&mut self, input: Input) -> Effects {
        match (&self.state, input) {
            (State::Done, _) => Effects::default(),
            (_, Input::Canceled) => self.canceled(),
            (State::Settling | State::Leaving { .. }, Input::Failed { message, has_leader }) => {
                let falls_back = self.state != State::Settling && !std::mem::replace(&mut self.has_fallen_back, true);
                let fallback = falls_back.then(|| self.deletion());
                Effects { pause_ms: LEAVE_PAUSE_MS, fallback, ..self.failed(message, has_leader) }
            }
            (_, Input::Failed { message, has_leader }) => self.failed(message, has_leader),
            (State::Entering, Input::Txn(response)) => self.entered(&response),
            (State::Claiming { .. }, Input::Txn(response)) if response.succeeded => self.claimed(&response),
            // An earlier call has just left the queue.
            (State::Claiming { has_waited: false }, Input::Txn(_)) if !self.is_canceled => self.enter(),
            (State::Claiming { .. }, Input::Txn(_)) => self.lose(),
            (State::Looking, Input::Range(response)) => self.looked(&response),
            (State::Watching, Input::Watched(response)) => self.watched(&response),
            (State::Checking, Input::Range(own)) => self.checked(&own),
            (State::Withdrawing, Input::Outcomes) => self.follow_attempts(false),
            (State::Settling, Input::Txn(response)) => {
                self.clean_up(first_pair(response.responses.first()).map(|found| found.create_revision))
            }
            (State::Leaving { error }, Input::Txn(_)) => self.end(error.clone().map(Err)),
            (state, input) => unreachable!("{input:?} is no response to the request of {state:?}"),
        }
    }

    fn enter(&mut self) -> Effects {
        self.request(State::Entering, Request::Txn(self.place.enter(&self.goal)))
    }

    fn entered(&mut self, response: &TxnResponse) -> Effects {
        (self.header, self.revision) = (response.header, create_revision(response));
        let is_unchanged = first_pair(response.responses.first()).is_some_and(|kv| kv.mod_revision == self.revision);
        let has_created = response.succeeded || is_unchanged && self.attempts.created == Some(self.revision);
        self.written = has_created.then_some(self.revision);
        match has_created {
            false => self.claim(false),
            true if self.goal == Goal::Lock && self.is_oldest(response) => self.win(self.header),
            true => self.look(),
        }
    }

    fn withdraw(&mut self) -> Effects {
        self.is_canceled = true;
        self.request(State::Withdrawing, Request::Outcomes)
    }

    /// Goes on after a withdrawal. `is_overdue` says that an open attempt has had its time under a leader.
    fn follow_attempts(&mut self, is_overdue: bool) -> Effects {
        match self.attempts.open.is_empty() {
            true if !self.attempts.is_hidden => self.clean_up(self.attempts.created),
            false if !self.attempts.is_hidden && !is_overdue => self.withdraw(),
            _ => self.request(State::Settling, Request::Txn(self.place.settle())),
        }
    }

    /// `found` is the create revision of the key. If another call has created it, that call may wait or hold with it.
    fn clean_up(&mut self, found: Option<i64>) -> Effects {
        let is_own = found == self.attempts.created;
        let Some(revision) = found.filter(|_| is_own || self.attempts.is_hidden) else { return self.end(None) };
        (self.revision, self.written) = (revision, is_own.then_some(revision));
        self.leave(None)
    }

    fn claim(&mut self, has_waited: bool) -> Effects {
        sometimes!("contender claimed the key of another call");
        self.written = None;
        let value = match &self.goal {
            // After the wait, the key may have the value of a later call.
            Goal::Lead(value) if !has_waited => Some(value.clone()),
            _ => None,
        };
        self.request(State::Claiming { has_waited }, Request::Txn(self.place.claim(self.revision, value)))
    }

    fn claimed(&mut self, response: &TxnResponse) -> Effects {
        if self.is_oldest(response) {
            return self.win(if self.goal == Goal::Lock { response.header } else { self.header });
        }
        self.written = Some(revision_of(&response.header));
        if self.is_canceled { self.leave(None) } else { self.look() }
    }

    fn is_oldest(&self, response: &TxnResponse) -> bool {
        first_pair(response.responses.get(1)).is_none_or(|owner| owner.create_revision == self.revision)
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
        if own.kvs.first().is_some_and(|kv| kv.create_revision == self.revision && Some(kv.mod_revision) > self.written)
        {
            return self.claim(true);
        }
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
        let may_pass = PASSING.iter().any(|error| error.message() == message);
        match &mut self.state {
            State::Entering if is_busy => self.enter(),
            &mut State::Claiming { has_waited } if is_busy && !self.is_canceled => self.claim(has_waited),
            State::Looking if is_busy => self.look(),
            State::Checking if is_busy => self.check(),
            // The client is told at once, but only a response can tell which key must go.
            State::Entering if self.attempts.may_have_key() => {
                Effects { answer: Some(Err(message)), ..self.withdraw() }
            }
            State::Withdrawing => self.follow_attempts(has_leader),
            State::Settling if may_pass => self.follow_attempts(has_leader),
            State::Settling => self.clean_up(self.attempts.created),
            State::Entering => self.end(Some(Err(message))),
            State::Claiming { .. } if self.is_canceled => self.leave(None),
            // `Campaign` reports a failed wait at once, and `Lock` after it has left.
            State::Looking | State::Watching | State::Checking if self.goal != Goal::Lock => {
                Effects { answer: Some(Err(message)), ..self.leave(None) }
            }
            State::Claiming { .. } | State::Looking | State::Watching | State::Checking => self.leave(Some(message)),
            State::Leaving { error } => {
                let answer = error.take().map(Err);
                if may_pass { Effects { answer, ..self.leave(None) } } else { self.end(answer) }
            }
            State::Done => Effects::default(),
        }
    }

    fn canceled(&mut self) -> Effects {
        match &mut self.state {
            State::Entering => return self.withdraw(),
            // Only the response tells which key this call may delete.
            State::Claiming { .. } => self.is_canceled = true,
            State::Looking | State::Watching | State::Checking => {
                sometimes!("canceled contender leaves its queue");
                return self.leave(None);
            }
            State::Leaving { error } => *error = None,
            State::Withdrawing | State::Settling | State::Done => {}
        }
        Effects::default()
    }

    /// Leaves the queue. If a client waits for `error`, it waits for one attempt, and further ones may follow.
    fn leave(&mut self, error: Option<String>) -> Effects {
        self.request(State::Leaving { error }, Request::Txn(self.deletion()))
    }

    fn deletion(&self) -> TxnRequest {
        let mut txn = leave(self.place.key.clone(), self.revision);
        if self.may_be_repeated && !mutation!(CanceledCallTakesKey) {
            txn.compare.extend(self.written.map(|written| modified_at(&self.place.key, written)));
            if self.written.is_none() || !self.do_all_claim || mutation!(FailedWaiterKeepsKey) {
                txn = self.place.unless_oldest(self.revision, txn);
            }
        }
        txn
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
        Effects { request: Some(request), ..Effects::default() }
    }

    fn end(&mut self, answer: Option<Result<Won, String>>) -> Effects {
        self.state = State::Done;
        Effects { answer: answer.filter(|_| !self.is_canceled), ..Effects::default() }
    }
}

/// [`Contender::begin`] for a call whose lease the server has granted. No client knows its key, so it may always go.
pub fn begin_with_own_lease(place: Place, goal: Goal) -> (Contender, Request) {
    let (contender, request) = Contender::begin(place, goal);
    (Contender { may_be_repeated: false, ..contender }, request)
}

/// [`Contender::step`] in a cluster that may not know `Generation::ClaimedKeys`.
pub fn step_in_cluster(contender: &mut Contender, do_all_claim: bool, input: Input) -> Effects {
    contender.do_all_claim = do_all_claim;
    contender.step(input)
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
pub(crate) fn is_queued(own: &RangeResponse) -> bool {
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
