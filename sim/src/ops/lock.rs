//! Operations on locks and elections, as client libraries build them from txns, leases and revisions.
//!
//! The clients that compete for a lock or an election are its contenders. Their keys share a prefix, which is
//! called the *room*. A contender enters the room by creating a key there. This key is named after the contender's
//! lease, and attached to it. The contender whose key has the lowest create revision holds the lock, or is the
//! elected leader. All others wait until the older keys are gone. Writes under a lock are fenced: their txn
//! compares the create revision of the holder's key, so it fails once that key is gone.
//!
//! ```text
//! enter lock/a 7                             a txn: if lock/a/7 does not exist, put it with lease 7, else get it
//! enter elect/a 7 2.4                        the same, with the value 2.4
//! await lock/a 7                             a linearizable read: has the room a key older than lock/a/7?
//! fenced lock/a 7 2.5                        a txn: if lock/a/7 still has its create revision, put 2.5 in guard/lock/a
//! proclaim elect/a 7 2.6                     a txn: if elect/a/7 still has its create revision, put 2.6 in it
//! exit lock/a 7                              a txn: if lock/a/7 still has its create revision, delete it
//! observe elect/a                            a linearizable read: which key of elect/a is the oldest?
//! ```

use std::collections::BTreeMap;
use std::fmt;

use lockstep_core::member::apply::Response;
use lockstep_core::mutation;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error, RangeOptions, Read};
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, compare,
    request_op, response_op,
};

use super::{OpAnswer, prefix_end};
use crate::history::Outcome;
use crate::words::Words;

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
}

impl LockOp {
    pub fn room(&self) -> &str {
        match self {
            LockOp::Enter { room, .. }
            | LockOp::Await { room, .. }
            | LockOp::Fenced { room, .. }
            | LockOp::Proclaim { room, .. }
            | LockOp::Exit { room, .. }
            | LockOp::Observe { room } => room,
        }
    }

    /// The client's own key in the room; `None` for an observer of an election.
    pub fn key(&self) -> Option<String> {
        match self {
            LockOp::Enter { room, lease, .. }
            | LockOp::Await { room, lease }
            | LockOp::Fenced { room, lease, .. }
            | LockOp::Proclaim { room, lease, .. }
            | LockOp::Exit { room, lease } => Some(key(room, *lease)),
            LockOp::Observe { .. } => None,
        }
    }

    pub fn is_read(&self) -> bool {
        matches!(self, LockOp::Await { .. } | LockOp::Observe { .. })
    }

    /// The request that is proposed for this operation. `Err` says that the client has not entered the room.
    pub fn request(&self, entries: &Entries) -> Result<InternalRaftRequest, &'static str> {
        let own = self.key().unwrap_or_default();
        let known = entries.get(&own).copied();
        let since = known.ok_or("it has not entered");
        let txn = match self {
            LockOp::Enter { lease, value, .. } => TxnRequest {
                compare: vec![created(&own, 0)],
                success: vec![put(&own, value, *lease)],
                failure: vec![get(&own)],
            },
            LockOp::Fenced { room, value, .. } => {
                let held = vec![created(&own, since?)];
                let compare = if mutation!(LockNotFenced) { Vec::new() } else { held };
                TxnRequest { compare, success: vec![put(&guard(room), value, 0)], failure: Vec::new() }
            }
            LockOp::Proclaim { lease, value, .. } => TxnRequest {
                compare: vec![created(&own, since?)],
                success: vec![put(&own, value, *lease)],
                failure: Vec::new(),
            },
            LockOp::Exit { .. } => {
                TxnRequest { compare: vec![created(&own, since?)], success: vec![delete(&own)], failure: Vec::new() }
            }
            LockOp::Await { .. } | LockOp::Observe { .. } => panic!("{self} is a read"),
        };
        Ok(InternalRaftRequest { txn: Some(txn), ..Default::default() })
    }

    pub fn outcome(&self, response: &Response) -> Outcome {
        let Response::Txn(txn) = response else { panic!("unexpected answer to {self}: {response:?}") };
        let revision = txn.header.as_ref().map_or(0, |header| header.revision);
        let answer = match self {
            LockOp::Enter { .. } if txn.succeeded => OpAnswer::Entered { create_revision: revision },
            LockOp::Enter { .. } => match txn.responses.first().and_then(|op| op.response.as_ref()) {
                Some(response_op::Response::ResponseRange(range)) => {
                    let found = range.kvs.first().expect("the key exists, or the txn had succeeded");
                    OpAnswer::Entered { create_revision: found.create_revision }
                }
                _ => panic!("unexpected answer to {self}: {txn:?}"),
            },
            _ => OpAnswer::Stamped(txn.succeeded),
        };
        Outcome::Answer { revision, answer }
    }

    /// The range with the keys of all contenders.
    pub fn contenders(&self) -> (String, String) {
        let first = format!("{}/", self.room());
        let end = prefix_end(&first);
        (first, end)
    }

    pub fn read(&self, view: &View, entries: &Entries) -> Result<Outcome, Error> {
        let (first, end) = self.contenders();
        let found = view.range(first.as_bytes(), end.as_bytes(), RangeOptions::default())?;
        let oldest = found.kvs.iter().min_by_key(|kv| kv.create_revision);
        let answer = match self.key() {
            None => OpAnswer::Leads(oldest.map(|kv| (text(&kv.key), text(&kv.value)))),
            Some(own) => {
                let since = entries.get(&own).copied();
                let is_there =
                    found.kvs.iter().any(|kv| *kv.key == *own.as_bytes() && Some(kv.create_revision) == since);
                match since {
                    // The client's key may be gone, because its lease may have expired while the client waited.
                    // Without this check the client would then find no older key, and believe that it holds the
                    // lock.
                    _ if !is_there && !mutation!(LockNotRechecked) => OpAnswer::Ousted,
                    Some(since) if oldest.is_none_or(|oldest| oldest.create_revision >= since) => OpAnswer::Owns,
                    Some(_) => OpAnswer::Waits,
                    None => OpAnswer::Ousted,
                }
            }
        };
        Ok(Outcome::Answer { revision: found.rev, answer })
    }

    pub fn parse(verb: &str, words: &mut Words) -> Result<Option<LockOp>, String> {
        if !matches!(verb, "enter" | "await" | "fenced" | "proclaim" | "exit" | "observe") {
            return Ok(None);
        }
        let room = word(words, "a room")?;
        if !room.starts_with("lock/") && !room.starts_with("elect/") {
            return Err(format!("{room:?} is no room: lock/NAME or elect/NAME"));
        }
        if verb == "observe" {
            return Ok(Some(LockOp::Observe { room }));
        }
        let lease = super::lease::id(words)?;
        Ok(Some(match verb {
            "enter" => LockOp::Enter { room, lease, value: words.try_word().unwrap_or_default().to_owned() },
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
            LockOp::Observe { room } => write!(out, "observe {room}"),
        }
    }
}

/// The key of a contender in a room. It is named after the contender's lease.
pub fn key(room: &str, lease: i64) -> String {
    format!("{room}/{lease}")
}

/// The key that [`LockOp::Fenced`] writes.
pub fn guard(room: &str) -> String {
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

fn created(key: &str, revision: i64) -> Compare {
    Compare {
        result: compare::CompareResult::Equal as i32,
        target: compare::CompareTarget::Create as i32,
        key: key.as_bytes().to_vec().into(),
        target_union: Some(compare::TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

fn put(key: &str, value: &str, lease: i64) -> RequestOp {
    let put = PutRequest {
        key: key.as_bytes().to_vec().into(),
        value: value.as_bytes().to_vec().into(),
        lease,
        ..Default::default()
    };
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

fn get(key: &str) -> RequestOp {
    let get = RangeRequest { key: key.as_bytes().to_vec().into(), ..Default::default() };
    RequestOp { request: Some(request_op::Request::RequestRange(get)) }
}

fn delete(key: &str) -> RequestOp {
    let delete = DeleteRangeRequest { key: key.as_bytes().to_vec().into(), ..Default::default() };
    RequestOp { request: Some(request_op::Request::RequestDeleteRange(delete)) }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
