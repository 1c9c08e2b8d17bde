//! Reads return correct data. A linearizable read returns the newest state (thesis, section 6.4; etcd #7331,
//! #20418). A serializable read may return an old state, but never one that did not exist.
//!
//! This checker compares revisions, which is cheaper than the search for a linearization in
//! [`super::linearizability`]. It checks two rules:
//!
//! * The revision of an answer is not lower than any revision that was acknowledged before the request was sent.
//!   Serializable reads are exempt.
//! * The result of a read fits the writes. Each value that was read comes from a write that was not refused, and no
//!   other acknowledged write of the same key lies between that write and the revision of the read. A key that was
//!   not found had been deleted, or had not been written yet.
//!
//! Some writes are checked as reads, too: a txn reveals the values that it compared with, and a delete reveals the
//! value that it removed. The keys had these values at the revision before the write.
//!
//! Each read is judged when it is answered, and again at the end of the run, because the write whose value it
//! returned may be acknowledged only later. If that write is never answered, its revision is unknown, and its value
//! is accepted at any revision. The same holds for a put with a lease, and for the deletion at the end of that lease.

use std::collections::BTreeMap;

use lockstep_proto::mvccpb::KeyValue;

use super::writes;
use super::{Checker, Objection, Seen, object_naming};
use crate::history::{Operation, Outcome};

const MADE_UP: &str = "value that nobody wrote";
/// Stands for the number of an attempt that is never answered. No operation has this number.
const NOBODY: u64 = 0;

#[derive(Debug, Default)]
pub struct StaleReads {
    /// The newest acknowledged revision, and the number of the operation that was answered with this revision.
    /// Serializable reads do not count.
    acknowledged: (i64, u64),
    /// Number of an unanswered operation -> the value of `acknowledged` when the operation was sent.
    floors: BTreeMap<u64, (i64, u64)>,
    keys: BTreeMap<String, Key>,
    reads: Vec<Found>,
}

/// The writes of one key.
#[derive(Debug, Default)]
struct Key {
    /// Value -> the numbers and fates of the operations that write this value. The value `None` stands for a
    /// deletion. Workloads write each string only once, except for retries.
    asked: BTreeMap<Option<String>, Vec<(u64, Fate)>>,
    /// Revision -> the value that an acknowledged write gave to the key at this revision.
    done: BTreeMap<i64, Option<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// The write is not answered yet, or its outcome is unknown.
    Open,
    Done(i64),
    Failed,
}

/// The result of a read for one key.
#[derive(Debug)]
struct Found {
    number: u64,
    member: u64,
    revision: i64,
    key: String,
    value: Option<String>,
}

impl StaleReads {
    pub fn new() -> StaleReads {
        StaleReads::default()
    }

    fn inherit(&mut self, row: &KeyValue) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (key, value) = (self.keys.entry(text(&row.key)).or_default(), (row.version > 0).then(|| text(&row.value)));
        key.asked.entry(value.clone()).or_default().push((NOBODY, Fate::Done(row.mod_revision)));
        key.asked.entry(None).or_default().extend((row.lease != 0).then_some((NOBODY, Fate::Open)));
        key.done.insert(row.mod_revision, value);
    }

    fn asked(&mut self, number: u64, operation: &Operation) {
        self.floors.entry(number).or_insert(self.acknowledged);
        for (key, value) in writes::of_session(operation) {
            let asked = &mut self.keys.entry(key).or_default().asked;
            for value in [Some(value.to_owned()), None] {
                asked.entry(value).or_default().push((NOBODY, Fate::Open));
            }
        }
        for (key, value) in operation.writes() {
            let key = self.keys.entry(key.to_owned()).or_default();
            let writes = key.asked.entry(value.map(str::to_owned)).or_default();
            match writes.iter_mut().find(|(known, _)| *known == number) {
                None => writes.push((number, Fate::Open)),
                // The operation was refused before, and is sent again.
                Some(write) if write.1 == Fate::Failed => write.1 = Fate::Open,
                // The operation is sent again before it was answered. Only one of the two attempts can be answered;
                // the other one stays open permanently.
                Some(_) => writes.push((NOBODY, Fate::Open)),
            }
        }
    }

    fn answered(
        &mut self,
        number: u64,
        member: u64,
        operation: &Operation,
        outcome: &Outcome,
    ) -> Result<(), Objection> {
        self.learn(number, operation, outcome);
        let floor = self.floors.remove(&number).unwrap_or_default();
        let Some(revision) = writes::revision(outcome) else { return Ok(()) };
        if !operation.is_serializable() {
            let (least, by) = floor;
            if revision < least {
                let story = format!(
                    "operation {number} ({operation}) at member {member} is answered as of revision {revision}, but \
                     {least} was acknowledged (to operation {by}) before it was asked"
                );
                let is_read = matches!(outcome, Outcome::Read { .. });
                let place = if is_read { "stale read" } else { "write into the past" };
                return object_naming(place, story, &[number, by]);
            }
            self.acknowledged = self.acknowledged.max((revision, number));
        }
        let (revision, found) = writes::observed(operation, outcome);
        if let Operation::Range { key, end, .. } = operation {
            let among = |key: &String| found.binary_search_by(|(found, _)| found.cmp(key)).is_ok();
            let known = self.keys.range(key.clone()..).map(|(key, _)| key).take_while(|known| *known < end);
            let missing: Vec<String> = known.filter(|key| !among(key)).cloned().collect();
            for key in missing {
                self.read(Found { number, member, revision, key, value: None })?;
            }
        }
        for (key, value) in found {
            self.read(Found { number, member, revision, key, value })?;
        }
        Ok(())
    }

    fn learn(&mut self, number: u64, operation: &Operation, outcome: &Outcome) {
        let made = writes::changed_at(operation, outcome);
        let fate = match (outcome, made) {
            (Outcome::Unknown { .. }, _) => return,
            (_, Some(revision)) => Fate::Done(revision),
            _ => Fate::Failed,
        };
        for (key, value) in operation.writes() {
            let value = value.map(str::to_owned);
            let key = self.keys.entry(key.to_owned()).or_default();
            let asked = key.asked.get_mut(&value).into_iter().flatten();
            for write in asked.filter(|(known, _)| *known == number) {
                write.1 = fate;
            }
            if let Some(revision) = made {
                key.done.insert(revision, value);
            }
        }
    }

    fn read(&mut self, found: Found) -> Result<(), Objection> {
        self.judge(&found)?;
        self.reads.push(found);
        Ok(())
    }

    fn judge(&self, found: &Found) -> Result<(), Objection> {
        let object = |place, why: &str| object_naming(place, found.story(why), &[found.number]);
        let Some(key) = self.keys.get(&found.key) else {
            return if found.value.is_none() { Ok(()) } else { object(MADE_UP, "no client wrote that key") };
        };
        let last = key.done.range(..=found.revision).next_back();
        let asked = key.asked.get(&found.value).map_or(&[][..], Vec::as_slice);
        let is_open = asked.iter().any(|(_, fate)| *fate == Fate::Open);
        if last.is_some_and(|(_, value)| *value == found.value) || is_open {
            return Ok(());
        }
        match (&found.value, last) {
            (None, None) => Ok(()),
            (Some(_), _) if asked.is_empty() => object(MADE_UP, "no client wrote that value"),
            (Some(_), _) if asked.iter().all(|(_, fate)| *fate == Fate::Failed) => {
                object("value that was refused", "its client was told that the write was not done")
            }
            (Some(_), None) => object("value from the future", &format!("it was written later: {asked:?}")),
            (_, Some((revision, value))) => {
                let value = value.as_deref().unwrap_or("nothing");
                object("read contradicts the history", &format!("at revision {revision} it became {value}"))
            }
        }
    }
}

impl Found {
    fn story(&self, why: &str) -> String {
        format!(
            "operation {} at member {} finds {} to be {} as of revision {}, but {why}",
            self.number,
            self.member,
            self.key,
            self.value.as_deref().unwrap_or("nothing"),
            self.revision
        )
    }
}

impl Checker for StaleReads {
    fn name(&self) -> &'static str {
        "stale-reads"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Inherits(contents) => {
                contents.rows.iter().for_each(|row| self.inherit(row));
                Ok(())
            }
            Seen::Asked { number, operation, .. } => {
                self.asked(*number, operation);
                Ok(())
            }
            Seen::Answered { number, member, operation, outcome, .. } => {
                self.answered(*number, *member, operation, outcome)
            }
            Seen::Over => self.reads.iter().try_for_each(|found| self.judge(found)),
            _ => Ok(()),
        }
    }
}
