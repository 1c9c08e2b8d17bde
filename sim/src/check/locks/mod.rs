//! Checks mutual exclusion by locks and elections, with fenced writes. In Jepsen's test of etcd 3.4.3, locks did
//! not exclude anybody once a lease had expired.
//!
//! * **One holder.** When a client is told that it holds a lock, or has won an election, its key must be the oldest
//!   among the contenders' keys at the revision of that answer. So the next client can become the holder only after
//!   the key of the current holder is gone, because this holder has released the lock or its lease has ended.
//!   The answer of `Campaign` has the revision at which it began, so its key must have been the oldest at some time.
//! * **Fenced writes.** A fenced write is a txn that compares the create revision of the holder's key. It may take
//!   effect only while this key exists, and never after a fenced write of a later contender.
//! * **Observers.** An observer of an election must be told who was the leader at the revision of the answer. A call of
//!   `Observe` misses no value of a leader, and hears of the next leader.
//! * **Proclamations and resignations** succeed if and only if the client's key still has the create revision that the
//!   client knows. A contender's key keeps its lease.
//!
//! The checker sees the rows of each revision, not what clients believe. A client may still believe that it holds
//! the lock when its key is gone. This is why writes are fenced.
//!
//! A call fails or deletes its key only for a cause, never deletes a key that has won, and its wait ends. A call
//! that has failed keeps no key, even if its txn is applied after the timeout.

mod calls;
mod observers;

use std::collections::BTreeMap;

use lockstep_core::sometimes;
use lockstep_proto::mvccpb::KeyValue;

use self::calls::Calls;
use super::contents::skip_in;
use super::{Checker, Objection, Seen, object, object_naming};
use crate::facts::Fact;
use crate::history::{Operation, Outcome};
use crate::limits::Circumstance;
use crate::ops::OpAnswer;
use crate::ops::lock::{LockOp, guard};

#[derive(Debug, Default)]
pub(crate) struct Locks {
    /// The contenders of each lock and election, by name: `lock/a`, `elect/a`.
    rooms: BTreeMap<String, Room>,
    /// The requested fenced writes, by the name of the lock or election and the written value. Each has its
    /// operation number, and the contender's key that the write depends on.
    fenced: BTreeMap<(String, String), (u64, String)>,
    /// The create revision of its key, as each open operation names it.
    named: BTreeMap<u64, i64>,
    calls: Calls,
    observers: observers::ElectionObservers,
    last: i64,
    /// Whether revisions were compacted before the checker saw them. If so, nothing can be judged any more.
    is_blind: bool,
}

/// The contenders of one lock or election.
#[derive(Debug, Default)]
struct Room {
    contenders: Vec<Contender>,
    /// The create revision of the key that the newest fenced write depended on.
    newest: i64,
}

/// The key of a contender, which exists in the revisions `from..to`.
#[derive(Debug)]
struct Contender {
    key: String,
    from: i64,
    to: i64,
    lease: i64,
    values: Vec<(i64, String)>,
}

impl Contender {
    fn is_there(&self, revision: i64) -> bool {
        self.from <= revision && revision < self.to
    }
}

impl Room {
    fn there(&self, revision: i64) -> impl Iterator<Item = &Contender> {
        self.contenders.iter().filter(move |c| c.is_there(revision))
    }

    /// Judges a txn that compares a key's create revision with `since`, and is answered at `revision`.
    fn stamped(&self, since: i64, revision: i64, succeeded: bool) -> Result<(), &'static str> {
        match (succeeded, self.there(revision - i64::from(succeeded)).any(|own| own.from == since)) {
            (true, false) => Err("former contender acts"),
            (false, true) => Err("contender is fenced off without a cause"),
            _ => Ok(()),
        }
    }

    fn first(&self, revision: i64) -> Option<&Contender> {
        self.there(revision).min_by_key(|c| c.from)
    }
}

impl Locks {
    fn made(&mut self, revision: i64, events: &[KeyValue]) -> Result<(), Objection> {
        self.is_blind |= revision > self.last + 1 && self.last > 0 && skip_in(events).is_none();
        self.last = self.last.max(revision);
        for kv in events {
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            if let Some(room) = key.strip_prefix("guard/") {
                self.written(revision, room, &String::from_utf8_lossy(&kv.value))?;
            } else if key.starts_with("lock/") || key.starts_with("elect/") {
                let name = key.rsplit_once('/').map_or("", |(room, _)| room).to_owned();
                let room = self.rooms.entry(name).or_default();
                let value = String::from_utf8_lossy(&kv.value).into_owned();
                match room.contenders.iter_mut().rfind(|c| c.key == key && c.to == i64::MAX) {
                    Some(contender) if kv.version == 0 => contender.to = revision,
                    Some(contender) if contender.lease != kv.lease => {
                        return object("key has lost its lease", format!("{key} has lease {} at {revision}", kv.lease));
                    }
                    Some(contender) => contender.values.push((revision, value)),
                    None if kv.version == 0 => {}
                    None => {
                        let (from, values) = (kv.create_revision, vec![(revision, value)]);
                        room.contenders.push(Contender { key, from, to: i64::MAX, lease: kv.lease, values });
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks a fenced write that took effect.
    fn written(&mut self, revision: i64, name: &str, value: &str) -> Result<(), Objection> {
        let Some((number, own)) = self.fenced.get(&(name.to_owned(), value.to_owned())) else { return Ok(()) };
        if self.is_blind {
            return Ok(());
        }
        let room = self.rooms.entry(name.to_owned()).or_default();
        let is_own = |c: &&Contender| c.key == *own;
        let Some(from) = room.there(revision).find(is_own).map(|c| c.from) else {
            let when = match room.contenders.iter().rfind(|c| c.key == *own) {
                Some(contender) => format!("was there from {} to {}", contender.from, contender.to),
                None => "was never there".to_owned(),
            };
            let later = room.there(revision).map(|c| c.key.clone()).collect::<Vec<_>>().join(" ");
            let story = format!(
                "operation {number} wrote {} at revision {revision} under the key {own}, which {when}; the contenders \
                 are: {later}",
                guard(name)
            );
            return object_naming("fenced write of who has no lock", story, &[*number]);
        };
        if from < room.newest {
            let story = format!(
                "operation {number} wrote {} at revision {revision} under the key {own}, created at {from}, but a \
                 contender that came at {} had already written",
                guard(name),
                room.newest
            );
            return object_naming("fenced write of who was overtaken", story, &[*number]);
        }
        room.newest = from;
        Ok(())
    }

    fn won(&self, number: u64, ask: &LockOp, revision: i64, create_revision: i64) -> Result<(), Objection> {
        let first = self.rooms.get(ask.room()).and_then(|room| room.first(self.last)).filter(|_| !self.is_blind);
        if let Some(older) = first.filter(|first| first.from < create_revision) {
            let story = format!(
                "operation {number} ({ask}) wins with a key of revision {create_revision}, but {} exists since {}",
                older.key, older.from
            );
            return object_naming("two holders", story, &[number]);
        }
        if let Some(room) = self.rooms.get(ask.room()).filter(|_| !self.is_blind)
            && let Some(own) = room.contenders.iter().find(|c| c.from == create_revision)
            && let Some(older) = room.first(own.to - 1).filter(|first| first.from < own.from)
        {
            let story = format!("operation {number} ({ask}) wins with a key that was deleted behind {}", older.key);
            return object_naming("holder without a key", story, &[number]);
        }
        if ask.is_election() { Ok(()) } else { self.answered(number, ask, revision, &OpAnswer::Owns) }
    }

    fn answered(&self, number: u64, ask: &LockOp, revision: i64, answer: &OpAnswer) -> Result<(), Objection> {
        if self.is_blind {
            return Ok(());
        }
        let none = Room::default();
        let room = self.rooms.get(ask.room()).unwrap_or(&none);
        let first = room.first(revision);
        let own = ask.key().unwrap_or_default();
        let described =
            |c: Option<&Contender>| c.map_or("nobody".to_owned(), |c| format!("{} since {}", c.key, c.from));
        match answer {
            OpAnswer::Owns => {
                sometimes!(room.contenders.iter().any(|c| c.key != own && c.to <= revision), "lock changed hands");
                let is_there = room.there(revision).any(|c| c.key == own);
                if is_there && first.is_some_and(|c| c.key == own) {
                    return Ok(());
                }
                let story = format!(
                    "operation {number} ({ask}) is told at revision {revision} that it is the holder, but as of that \
                     revision it is {}",
                    described(first)
                );
                object_naming(if is_there { "two holders" } else { "holder without a key" }, story, &[number])
            }
            OpAnswer::Waits if first.is_none_or(|c| c.key == own) => {
                let story =
                    format!("operation {number} ({ask}) is told at revision {revision} to wait, but no key is older");
                object_naming("wait for nobody", story, &[number])
            }
            OpAnswer::Stamped(succeeded) if revision <= self.last => {
                let Some(since) = self.named.get(&number) else { return Ok(()) };
                room.stamped(*since, revision, *succeeded).or_else(|place| {
                    let story = format!("operation {number} ({ask}) with a key of {since} is {answer} at {revision}");
                    object_naming(place, story, &[number])
                })
            }
            OpAnswer::Leads(leader) => {
                let value_at = |c: &Contender| c.values.iter().rfind(|value| value.0 <= revision).map(|v| v.1.clone());
                let right = first.map(|c| (c.key.clone(), value_at(c).unwrap_or_default()));
                if *leader == right {
                    return Ok(());
                }
                let story = format!(
                    "operation {number} ({ask}) is told at revision {revision} that the leader is {leader:?}, but as \
                     of that revision it is {right:?}"
                );
                object_naming("not who leads", story, &[number])
            }
            _ => Ok(()),
        }
    }
}

impl Checker for Locks {
    fn name(&self) -> &'static str {
        "locks"
    }

    fn circumstances(&self) -> &[Circumstance] {
        self.calls.circumstance.as_slice()
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        if !self.is_blind {
            self.calls.see(now_us, seen, &self.rooms, self.last)?;
            self.observers.see(now_us, seen, &self.rooms, self.last)?;
        }
        match seen {
            Seen::Inherits(contents) => {
                self.last = contents.revision;
                Ok(())
            }
            Seen::Made { revision, events } => self.made(*revision, events),
            Seen::Won { number, ask, revision, create_revision } => self.won(*number, ask, *revision, *create_revision),
            Seen::Within { fact: Fact::NamesKey { number, create_revision }, .. } => {
                self.named.insert(*number, *create_revision);
                Ok(())
            }
            Seen::Asked { number, operation: Operation::Lock(ask), .. } => {
                if let (LockOp::Fenced { room, value, .. }, Some(key)) = (ask, ask.key()) {
                    self.fenced.insert((room.clone(), value.clone()), (*number, key));
                }
                Ok(())
            }
            Seen::Answered {
                number,
                operation: Operation::Lock(ask),
                outcome: Outcome::Answer { revision, answer },
                ..
            } => self.answered(*number, ask, *revision, answer),
            _ => Ok(()),
        }
    }
}
