//! Operations on locks and elections: calls of a member's services, and the single requests from which client
//! libraries build the same queue. The requests are those of [`queue`].
//!
//! The clients that compete for a lock or an election are its contenders. Their keys share a prefix, which is
//! called the *room*. A contender enters the room by creating a key there. This key is named after the contender's
//! lease, and attached to it. The contender whose key has the lowest create revision holds the lock, or is the
//! elected leader. All others wait until the older keys are gone. Writes under a lock are fenced: their txn
//! compares the create revision of the holder's key, so it fails once that key is gone.
//!
//! ```text
//! contend lock/a 7                           calls Lock with lease 7, in the background
//! contend elect/a 7 2.4                      calls Campaign with the value 2.4, in the background
//! abandon lock/a 7                           disconnects from that call
//! enter lock/a 7                             a txn: if lock/a/7 does not exist, put it with lease 7, else get it
//! enter elect/a 7 2.4                        the same, with the value 2.4
//! await lock/a 7                             a linearizable read: has the room a key older than lock/a/7?
//! fenced lock/a 7 2.5                        a txn: if lock/a/7 still has its create revision, put 2.5 in guard/lock/a
//! proclaim elect/a 7 2.6                     a txn: if elect/a/7 still has its create revision, put 2.6 in it
//! exit lock/a 7                              a txn: if lock/a/7 still has its create revision, delete it
//! observe elect/a                            a linearizable read: which key of elect/a is the oldest?
//! follow elect/a                             calls Observe, in the background, in place of the client's former call
//! ```

use std::collections::BTreeMap;
use std::fmt;

use lockstep_core::member::apply::Response;
use lockstep_core::member::ops::{created_at, op, revision_of};
use lockstep_core::member::queue::{self, Goal, Place};
use lockstep_core::mutation;
use lockstep_proto::etcdserverpb::response_op;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, PutRequest, TxnRequest, request_op};

use super::OpAnswer;
use crate::history::Outcome;
use crate::words::{Words, text};

/// The create revisions of the contenders' keys, as the clients know them.
pub type Entries = BTreeMap<String, i64>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockOp {
    Enter { room: String, lease: i64, value: String },
    Await { room: String, lease: i64 },
    Fenced { room: String, lease: i64, value: String },
    Proclaim { room: String, lease: i64, value: String },
    Exit { room: String, lease: i64 },
    Observe { room: String },
    Follow { room: String },
    Contend { room: String, lease: i64, value: String },
    Abandon { room: String, lease: i64 },
}

impl LockOp {
    pub(crate) fn room(&self) -> &str {
        match self {
            LockOp::Enter { room, .. }
            | LockOp::Await { room, .. }
            | LockOp::Fenced { room, .. }
            | LockOp::Proclaim { room, .. }
            | LockOp::Exit { room, .. }
            | LockOp::Contend { room, .. }
            | LockOp::Abandon { room, .. }
            | LockOp::Follow { room }
            | LockOp::Observe { room } => room,
        }
    }

    /// The client's own key in the room; `None` for an observer of an election.
    pub fn key(&self) -> Option<String> {
        self.lease().map(|lease| key(self.room(), lease))
    }

    fn lease(&self) -> Option<i64> {
        match self {
            LockOp::Enter { lease, .. }
            | LockOp::Await { lease, .. }
            | LockOp::Fenced { lease, .. }
            | LockOp::Proclaim { lease, .. }
            | LockOp::Exit { lease, .. }
            | LockOp::Contend { lease, .. }
            | LockOp::Abandon { lease, .. } => Some(*lease),
            LockOp::Observe { .. } | LockOp::Follow { .. } => None,
        }
    }

    fn place(&self) -> Place {
        Place::of(self.room().as_bytes(), self.lease().unwrap_or(0))
    }

    pub(crate) fn is_election(&self) -> bool {
        self.room().starts_with("elect/")
    }

    /// Whether the operation begins or ends a call in the background.
    pub(crate) fn is_call(&self) -> bool {
        matches!(self, LockOp::Contend { .. } | LockOp::Abandon { .. } | LockOp::Follow { .. })
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(self, LockOp::Await { .. } | LockOp::Observe { .. })
    }

    /// The request that is proposed for this operation. `Err` says that the client has not entered the room.
    pub fn request(&self, entries: &Entries) -> Result<InternalRaftRequest, &'static str> {
        let place = self.place();
        let since = self.key().and_then(|own| entries.get(&own).copied()).ok_or("it has not entered");
        let txn = match self {
            // Unlike the txn of a lock, that of an election has a value, and reads no other key.
            LockOp::Enter { value, .. } => place.enter(&Goal::Lead(value.clone().into())),
            LockOp::Fenced { room, value, .. } => {
                let held = vec![created_at(&place.key, since?)];
                let compare = if mutation!(LockNotFenced) { Vec::new() } else { held };
                let put = PutRequest { key: guard(room).into(), value: value.clone().into(), ..Default::default() };
                TxnRequest { compare, success: vec![op(request_op::Request::RequestPut(put))], failure: Vec::new() }
            }
            LockOp::Proclaim { value, .. } => queue::proclaim(place.key, since?, place.lease, value.clone().into()),
            LockOp::Exit { .. } => queue::leave(place.key, since?),
            _ => panic!("{self} is no txn"),
        };
        Ok(InternalRaftRequest { txn: Some(txn), ..Default::default() })
    }

    pub fn outcome(&self, response: &Response) -> Outcome {
        let Response::Txn(txn) = response else { panic!("unexpected answer to {self}: {response:?}") };
        let answer = match self {
            LockOp::Enter { .. } => OpAnswer::Entered { create_revision: queue::create_revision(txn) },
            _ => OpAnswer::Stamped(txn.succeeded),
        };
        Outcome::Answer { revision: revision_of(&txn.header), answer }
    }

    /// The request of `await` or `observe`. An `await` of a client that has not entered asks as if it had lost
    /// its key.
    pub(crate) fn read(&self, entries: &Entries) -> InternalRaftRequest {
        let place = self.place();
        let Some(own) = self.key() else {
            return InternalRaftRequest { range: Some(queue::oldest(&place.prefix)), ..Default::default() };
        };
        let reads = [place.predecessor(entries.get(&own).copied().unwrap_or(1)), place.own()];
        let success = reads.map(|range| op(request_op::Request::RequestRange(range))).into();
        InternalRaftRequest { txn: Some(TxnRequest { success, ..Default::default() }), ..Default::default() }
    }

    /// The answer to [`LockOp::read`]. `since` is the create revision of the client's key.
    pub(crate) fn found(&self, response: &Response, since: Option<i64>) -> Outcome {
        let (header, answer) = match response {
            Response::Range(oldest) => {
                (&oldest.header, OpAnswer::Leads(oldest.kvs.first().map(|kv| (text(&kv.key), text(&kv.value)))))
            }
            Response::Txn(txn) => {
                let range = |nth: usize| match &txn.responses[nth].response {
                    Some(response_op::Response::ResponseRange(range)) => range,
                    _ => panic!("unexpected answer to {self}: {txn:?}"),
                };
                (
                    &txn.header,
                    match (since.is_some_and(|since| queue::has_place(range(1), since)), range(0).kvs.is_empty()) {
                        (false, _) => OpAnswer::Ousted,
                        (true, true) => OpAnswer::Owns,
                        (true, false) => OpAnswer::Waits,
                    },
                )
            }
            _ => panic!("unexpected answer to {self}: {response:?}"),
        };
        Outcome::Answer { revision: revision_of(header), answer }
    }

    pub fn parse(verb: &str, words: &mut Words) -> Result<Option<LockOp>, String> {
        if !"enter await fenced proclaim exit observe follow contend abandon".split(' ').any(|known| known == verb) {
            return Ok(None);
        }
        let room = word(words, "a room")?;
        if !room.starts_with("lock/") && !room.starts_with("elect/") {
            return Err(format!("{room:?} is no room: lock/NAME or elect/NAME"));
        }
        if let "observe" | "follow" = verb {
            return Ok(Some(if verb == "follow" { LockOp::Follow { room } } else { LockOp::Observe { room } }));
        }
        let lease = super::lease::id(words)?;
        Ok(Some(match verb {
            "enter" => LockOp::Enter { room, lease, value: words.try_word().unwrap_or_default().to_owned() },
            "contend" if room.starts_with("elect/") => LockOp::Contend { room, lease, value: word(words, "a value")? },
            "contend" => LockOp::Contend { room, lease, value: String::new() },
            "abandon" => LockOp::Abandon { room, lease },
            "await" => LockOp::Await { room, lease },
            "fenced" => LockOp::Fenced { room, lease, value: word(words, "a value")? },
            "proclaim" => LockOp::Proclaim { room, lease, value: word(words, "a value")? },
            _ => LockOp::Exit { room, lease },
        }))
    }
}

impl fmt::Display for LockOp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LockOp::Enter { room, lease, value } if value.is_empty() => write!(out, "enter {room} {lease}"),
            LockOp::Enter { room, lease, value } => write!(out, "enter {room} {lease} {value}"),
            LockOp::Await { room, lease } => write!(out, "await {room} {lease}"),
            LockOp::Fenced { room, lease, value } => write!(out, "fenced {room} {lease} {value}"),
            LockOp::Proclaim { room, lease, value } => write!(out, "proclaim {room} {lease} {value}"),
            LockOp::Exit { room, lease } => write!(out, "exit {room} {lease}"),
            LockOp::Follow { room } => write!(out, "follow {room}"),
            LockOp::Observe { room } => write!(out, "observe {room}"),
            LockOp::Contend { room, lease, value } if value.is_empty() => write!(out, "contend {room} {lease}"),
            LockOp::Contend { room, lease, value } => write!(out, "contend {room} {lease} {value}"),
            LockOp::Abandon { room, lease } => write!(out, "abandon {room} {lease}"),
        }
    }
}

/// The key of a contender in a room. It is named after the contender's lease, in hexadecimal digits.
pub fn key(room: &str, lease: i64) -> String {
    format!("{room}/{lease:x}")
}

/// The key that [`LockOp::Fenced`] writes.
pub(crate) fn guard(room: &str) -> String {
    format!("guard/{room}")
}

/// Returns the next word of a line, or an error if the word is missing or too long.
pub(super) fn word(words: &mut Words, what: &str) -> Result<String, String> {
    const LONGEST: usize = 4_096;
    let word = words.word(what)?;
    if word.len() > LONGEST {
        return Err(format!("{what} has at most {LONGEST} bytes here, this one has {}", word.len()));
    }
    Ok(word.to_owned())
}
