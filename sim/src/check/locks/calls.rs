//! What a member owes to a call of `Lock` or `Campaign`.
//!
//! * **A loss has a cause.** The call fails, or deletes its key, only if its client has left, its key is gone, or a
//!   request has failed. A timeout at a member with a leader is no cause. It never deletes a later key of the same
//!   name.
//! * **A key that has won goes only by a client's request or with its lease.** Otherwise there would be two holders.
//! * **A call that gives up leaves the queue,** and repeats that after a timeout. Its key stays only if another request
//!   has written it since, or if the call has found it as the oldest, so that an earlier call may hold the lock.
//! * **An unknown outcome is no failure.** That also holds for a key which a txn creates after its timeout.
//! * **A winner** has the key with which it has entered, and its value was proclaimed.
//! * **The wait ends** when the older keys are gone.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::ops::{first_pair, revision_of};
use lockstep_core::member::queue::{Effects, Input, Request};
use lockstep_core::mvcc::read::Read;
use lockstep_proto::etcdserverpb::{TxnResponse, request_op, response_op};

use super::Room;
use crate::check::{Objection, PerMember, Seen, object_naming};
use crate::facts::Fact;
use crate::health::{Condition, Health};
use crate::limits::Circumstance;
use crate::ops::LockOp;

/// The time for which a call may go on watching, after its healthy member has shown that no key is older.
const WAKE_US: u64 = 2_000_000;
/// A canceled call has ended when the cluster has been healthy for so long.
const CLEAN_UP_US: u64 = 9_000_000;

#[derive(Debug, Default)]
pub(super) struct Calls {
    /// By the number of the operation.
    open: BTreeMap<u64, Call>,
    ended: BTreeSet<u64>,
    /// By the create revisions of keys: whether a call has won with the key, or has deleted it.
    fates: BTreeMap<i64, Fate>,
    health: Health,
    /// When the rest phase began, and the calls that were leaving then.
    healed_us: u64,
    canceled_before: BTreeSet<u64>,
    /// The revision that each member serves.
    served: PerMember<i64>,
    /// That of the last step.
    pub circumstance: Option<Circumstance>,
}

#[derive(Debug)]
struct Call {
    ask: LockOp,
    member: u64,
    doing: Doing,
    /// The create revision of its key, once it has entered.
    since: Option<i64>,
    /// The revision of its last write of the key.
    written: Option<i64>,
    is_canceled: bool,
    has_failed: bool,
    /// A member may have been an etcd, whose calls win with a key that they only find.
    has_unknown_peer: bool,
    is_answered: bool,
    first_since_us: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doing {
    Entering,
    Claiming,
    Reading,
    Watching,
    Leaving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Won,
    Deleted,
}

impl Calls {
    /// `last` is the newest revision that `rooms` know.
    pub(super) fn see(
        &mut self,
        now_us: u64,
        seen: &Seen,
        rooms: &BTreeMap<String, Room>,
        last: i64,
    ) -> Result<(), Objection> {
        self.circumstance = None;
        match seen {
            Seen::Health(health) => self.health.clone_from(health),
            Seen::Ended { member } => self.open.retain(|_, call| call.member != *member),
            Seen::Published { member, view } => *self.served.of(*member) = view.rev(),
            Seen::Within { member, fact: Fact::CallBegins { number, ask: ask @ LockOp::Contend { .. } } } => {
                self.open.insert(*number, Call::new(*member, ask));
            }
            Seen::Within { fact: Fact::CallCreates { number, revision }, .. } => {
                if self.ended.contains(number) {
                    let story = format!("the call has ended, and then creates its key at revision {revision}");
                    return object_naming("key is left in the queue", story, &[*number]);
                }
                self.open.entry(*number).and_modify(|it| (it.since, it.written) = (Some(*revision), Some(*revision)));
            }
            Seen::Within { fact: Fact::CallSteps { number, input, effects, is_done, do_all_claim }, .. } => {
                let Some(mut call) = self.open.remove(number) else { return Ok(()) };
                call.has_unknown_peer |= !do_all_claim;
                let header = match input {
                    Input::Txn(response) => response.header,
                    Input::Range(response) => response.header,
                    _ => None,
                };
                // A damaged member may answer before any member has shown the rows.
                if revision_of(&header) > last {
                    return Ok(());
                }
                let none = Room::default();
                let room = rooms.get(call.ask.room()).unwrap_or(&none);
                let judged = call.hear(input, room).and_then(|()| call.act(input, effects, *is_done, room));
                let spares_oldest = matches!(input, Input::Txn(txn) if txn.succeeded && txn.responses.is_empty());
                let is_wary = call.has_unknown_peer && (!call.is_canceled || spares_oldest);
                self.circumstance = is_wary.then_some(Circumstance::UnknownRelease);
                if let Err(place) = judged.and_then(|()| self.note_fate(&call, input, effects)) {
                    return object_naming(place, format!("{call:?} hears {input:?}, and does {effects:?}"), &[*number]);
                }
                self.ended.extend(is_done.then_some(*number));
                self.open.extend((!is_done).then_some((*number, call)));
            }
            Seen::Queued { member, .. } => return self.waits(now_us, *member, rooms),
            Seen::Healed => {
                self.healed_us = now_us;
                self.canceled_before = self.open.iter().filter(|it| it.1.is_canceled).map(|it| *it.0).collect();
            }
            Seen::Over if now_us >= self.healed_us + CLEAN_UP_US => {
                if let Some((number, call)) = self.open.iter().find(|it| self.canceled_before.contains(it.0)) {
                    return object_naming(
                        "canceled call stays in the queue",
                        format!("{call:?} never ends"),
                        &[*number],
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn note_fate(&mut self, call: &Call, input: &Input, effects: &Effects) -> Result<(), &'static str> {
        let fate = match (&effects.answer, input) {
            (Some(Ok(_)), _) => Fate::Won,
            (_, Input::Txn(response)) if has_deleted(response) => Fate::Deleted,
            _ => return Ok(()),
        };
        let former = call.since.and_then(|since| self.fates.insert(since, fate));
        if former.is_some_and(|former| former != fate) { Err("winning key deleted without a request") } else { Ok(()) }
    }

    fn waits(&mut self, now_us: u64, member: u64, rooms: &BTreeMap<String, Room>) -> Result<(), Objection> {
        let (revision, runs) = (*self.served.of(member), self.health.of(member) != Condition::Faulty);
        for (number, call) in self.open.iter_mut().filter(|(_, it)| it.member == member && it.doing == Doing::Watching)
        {
            let first = rooms.get(call.ask.room()).and_then(|room| room.first(revision));
            let is_first = runs && first.is_none_or(|first| Some(first.from) >= call.since);
            call.first_since_us = is_first.then(|| call.first_since_us.unwrap_or(now_us));
            if call.first_since_us.is_some_and(|since_us| since_us + WAKE_US < now_us) {
                let story = format!("no key is older at revision {revision}, but {call:?} still waits");
                return object_naming("waiter is not woken", story, &[*number]);
            }
        }
        Ok(())
    }
}

impl Call {
    fn new(member: u64, ask: &LockOp) -> Call {
        Call {
            ask: ask.clone(),
            member,
            doing: Doing::Entering,
            since: None,
            written: None,
            is_canceled: false,
            has_failed: false,
            has_unknown_peer: false,
            is_answered: false,
            first_since_us: None,
        }
    }

    fn hear(&mut self, input: &Input, room: &Room) -> Result<(), &'static str> {
        let key = self.ask.key().unwrap_or_default();
        match input {
            Input::Canceled => self.is_canceled = true,
            Input::Failed { message, has_leader } => {
                let is_busy = *has_leader && message == EtcdError::Timeout.message();
                self.has_failed |=
                    !is_busy || !matches!(self.doing, Doing::Entering | Doing::Claiming | Doing::Reading);
            }
            Input::Txn(response) if self.doing == Doing::Entering => {
                let own = room.there(revision_of(&response.header)).find(|own| own.key == key);
                self.since = Some(own.ok_or("entered without a key")?.from);
                self.written = self.since.filter(|_| response.succeeded || self.written == self.since);
            }
            Input::Txn(response) if self.doing == Doing::Leaving => {
                // A snapshot may have hidden that the call has created the key which it now finds.
                if let Some(found) = first_pair(response.responses.first()) {
                    self.since = Some(found.create_revision);
                    self.written = self.written.filter(|written| *written == found.create_revision);
                }
                if has_deleted(response) {
                    return room.stamped(self.since.unwrap_or(0), revision_of(&response.header), true);
                }
            }
            Input::Txn(response) => {
                self.written = response.succeeded.then(|| revision_of(&response.header));
                return room.stamped(self.since.unwrap_or(0), revision_of(&response.header), response.succeeded);
            }
            Input::Range(_) | Input::Watched(_) | Input::Outcomes => {}
        }
        Ok(())
    }

    /// Whether the key is still there, and no other call can rely on it.
    fn owes_key(&self, room: &Room) -> bool {
        let own = room.contenders.iter().rfind(|own| Some(own.from) == self.since && own.to == i64::MAX);
        let Some((own, written)) = own.zip(self.written) else { return false };
        let may_be_held = written > own.from && room.first(written).is_some_and(|first| first.from == own.from);
        own.values.last().is_some_and(|(revision, _)| *revision == written) && !may_be_held
    }

    fn act(&mut self, input: &Input, effects: &Effects, is_done: bool, room: &Room) -> Result<(), &'static str> {
        let own = room.contenders.iter().rfind(|own| Some(own.from) == self.since);
        let is_gone = own.is_some_and(|own| own.to < i64::MAX);
        let has_lost = self.has_failed || is_gone;
        if let Some(request) = &effects.request {
            (self.doing, self.first_since_us) = (Call::purpose_of(request), None);
            if self.doing == Doing::Leaving && !has_lost && !self.is_canceled {
                return Err("key deleted without a cause");
            }
        }
        self.is_answered |= effects.answer.is_some();
        let has_value = |wanted: &String| own.is_some_and(|own| own.values.iter().any(|(_, value)| value == wanted));
        let may_end = match input {
            Input::Canceled => false,
            Input::Failed { message, .. } if self.doing == Doing::Leaving => {
                message != EtcdError::Timeout.message() || self.since.is_none()
            }
            _ => !self.owes_key(room),
        };
        match (&effects.answer, &self.ask) {
            (Some(Ok(_)), _) if self.is_canceled => Err("canceled call stays in the queue"),
            (Some(Ok(won)), _) if Some(won.revision) != self.since => Err("winner has another key"),
            (Some(Ok(_)), LockOp::Contend { value, .. }) if self.ask.is_election() && !has_value(value) => {
                Err("leader has another value")
            }
            (Some(Ok(_)), _) => Ok(()),
            (Some(Err(_)), _) if !has_lost => Err("call fails without a cause"),
            _ if is_done && !self.is_answered && !self.is_canceled => Err("call is never answered"),
            _ if is_done && !is_gone && !may_end => Err("key is left in the queue"),
            _ if self.is_canceled && self.doing == Doing::Watching && !is_done => {
                Err("canceled call stays in the queue")
            }
            _ => Ok(()),
        }
    }

    fn purpose_of(request: &Request) -> Doing {
        let txn = match request {
            Request::Txn(txn) => txn,
            Request::Range(_) => return Doing::Reading,
            Request::Watch { .. } => return Doing::Watching,
            Request::Outcomes => return Doing::Leaving,
        };
        match txn.success.first().and_then(|op| op.request.as_ref()) {
            Some(request_op::Request::RequestPut(_)) if !txn.failure.is_empty() => Doing::Entering,
            Some(request_op::Request::RequestPut(_)) => Doing::Claiming,
            _ => Doing::Leaving,
        }
    }
}

fn has_deleted(response: &TxnResponse) -> bool {
    response.responses.iter().any(|answer| match &answer.response {
        Some(response_op::Response::ResponseDeleteRange(deletion)) => deletion.deleted > 0,
        Some(response_op::Response::ResponseTxn(nested)) => has_deleted(nested),
        _ => false,
    })
}
