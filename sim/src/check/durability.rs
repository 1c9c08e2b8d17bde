//! Checks that no acknowledged write is ever lost (Raft thesis, section 6.3). In etcd #14370, a write was
//! acknowledged and then lost in a power cut. The Jepsen and LazyFS tests look for the same fault.
//!
//! After every boot, the checker looks for one entry in the logs: the newest one on which an answer to a client
//! depends. By log matching, it stands for all entries before it. The voters without a durable copy of the entry,
//! in their log or in their store, must not be a majority. A member that had synced the entry must still have it
//! after the boot.
//!
//! At the end of the run, the checker compares the stores with the acknowledged writes:
//!
//! * If the last acknowledged write of a key was a put, the key exists, with the revision of this put or a later
//!   one.
//! * If it was a deletion, the key is absent, unless a later write has created it again.
//! * The rows above the compact revision contain each acknowledged write at its revision.
//!
//! A key may also be missing because of a deletion that was never acknowledged, but has taken effect.
//!
//! An answer contains a revision, but no log index. So the checker takes the applied index of the first view that
//! contains this revision. This is the index of the entry that made the revision, or of a later entry that was
//! applied in the same step.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::mvcc::read::{Error, RangeOptions, Read, Revision};
use lockstep_core::mvcc::{Row, View};
use lockstep_proto::raftpb::Entry;

use super::expected_log::Mirror;
use super::voters::Newest;
use super::writes;
use super::{Checker, Objection, PerMember, Seen, is_majority, object, object_naming};
use crate::history::{Operation, Outcome};

const LOST: &str = "acknowledged write lost";

#[derive(Debug)]
pub(crate) struct Durability {
    cluster: Newest,
    of: PerMember<Member>,
    /// The term of each committed entry, by its index.
    terms: BTreeMap<u64, u64>,
    /// Revision of a published view -> the applied index of the first view with this revision.
    shown_at: BTreeMap<i64, u64>,
    newest: Option<Answered>,
    /// The acknowledged writes, by revision and key.
    writes: BTreeMap<(i64, String), Write>,
    /// The deletions that may still take effect, by operation number: the key, and how often the deletion was sent.
    /// A deletion that was sent more than once stays here even after an answer, because another attempt may still
    /// take effect.
    open_deletes: BTreeMap<u64, (String, u64)>,
    /// The keys that the end of a lease may have deleted.
    leased: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct Member {
    mirror: Mirror,
    /// The applied index of the member's durable store at the member's last boot.
    stored: u64,
}

/// The newest log entry on which an answer to a client depends, and that answer.
#[derive(Clone, Debug)]
struct Answered {
    index: u64,
    term: u64,
    number: u64,
    told: String,
}

#[derive(Clone, Debug)]
struct Write {
    /// The written value; `None` for a deletion.
    value: Option<String>,
    number: u64,
    client: u64,
}

impl Durability {
    pub(crate) fn new(members: u64) -> Durability {
        Durability {
            cluster: Newest::initial(members),
            of: PerMember::default(),
            terms: BTreeMap::new(),
            shown_at: BTreeMap::new(),
            newest: None,
            writes: BTreeMap::new(),
            open_deletes: BTreeMap::new(),
            leased: BTreeSet::new(),
        }
    }

    fn booted(&mut self, member: u64, first: u64, log: &[Entry], view: &View) -> Result<(), Objection> {
        let this = self.of.of(member);
        let newest = self.newest.clone();
        let had = newest.as_ref().is_some_and(|newest| this.holds(newest));
        // The result is ignored here, because `log_matching` objects to a wrong log.
        let _ = this.mirror.booted(first, log);
        this.stored = view.applied_index();
        let (first, stored) = (this.mirror.durable().first(), this.stored);
        if first > stored + 1 {
            let story =
                format!("member {member} boots with a store up to entry {stored}, but its log begins at {first}");
            return object("hole between store and log", story);
        }
        let Some(newest) = newest else { return Ok(()) };
        let Answered { index, term, number, told } = &newest;
        if had && !self.of.of(member).holds(&newest) {
            let last = log.last().map_or(0, Entry::index);
            let story = format!(
                "member {member} had synced entry {term}/{index}, but boots without it, with a log up to {last} and a \
                 store up to {stored}; {told}"
            );
            return object_naming(LOST, story, &[*number]);
        }
        let holders: Vec<u64> = self.of.iter().filter(|of| of.1.holds(&newest)).map(|(id, _)| id).collect();
        // A voter that was never started belongs to the voters without the entry. A voter whose machine is lost
        // does not: it will never vote again, so it cannot help to elect a leader that lacks the entry.
        let Newest { voters, lost, .. } = &self.cluster;
        let voters: Vec<u64> = voters.iter().copied().collect();
        let others: Vec<u64> =
            voters.iter().copied().filter(|id| !holders.contains(id) && !lost.contains(id)).collect();
        if !is_majority(&others, &voters) {
            return Ok(());
        }
        let story =
            format!("after member {member} has booted, entry {term}/{index} is held by {holders:?} only; {told}");
        object_naming(LOST, story, &[*number])
    }

    fn answered(&mut self, number: u64, client: u64, operation: &Operation, outcome: &Outcome) {
        let attempts = self.open_deletes.get(&number).map_or(0, |(_, attempts)| *attempts);
        if attempts == 1 && !matches!(outcome, Outcome::Unknown { .. }) {
            self.open_deletes.remove(&number);
        }
        if let Some(revision) = writes::changed_at(operation, outcome) {
            for (key, value) in operation.writes() {
                let write = Write { value: value.map(str::to_owned), number, client };
                self.writes.insert((revision, key.to_owned()), write);
            }
        }
        let Outcome::Done { revision, .. } = outcome else { return };
        let shown = self.shown_at.range(revision..).next();
        let Some((&index, &term)) = shown.and_then(|(_, index)| self.terms.range(..=index).next_back()) else { return };
        if index > self.newest.as_ref().map_or(0, |newest| newest.index) {
            let told = format!("operation {number} ({operation}) of client {client} was done at revision {revision}");
            self.newest = Some(Answered { index, term, number, told });
        }
    }

    fn at_rest(&self, member: u64, view: &View) -> Result<(), Objection> {
        let compacted = view.compact_rev().max(1);
        let everything = at_hand(member, view.range(b"\0", b"\0", RangeOptions::default()))?;
        let rows = at_hand(member, view.rows(Revision { main: compacted + 1, sub: 0 }, usize::MAX))?;
        let (Some(everything), Some(rows)) = (everything, rows) else { return Ok(()) };
        let held: BTreeMap<&[u8], i64> = everything.kvs.iter().map(|kv| (&*kv.key, kv.mod_revision)).collect();

        let may_be_gone: BTreeSet<&String> =
            self.open_deletes.values().map(|(key, _)| key).chain(&self.leased).collect();
        let mut judged = BTreeSet::new();
        for ((revision, key), write) in self.writes.iter().rev() {
            if !judged.insert(key) {
                continue;
            }
            let found = held.get(key.as_bytes()).copied();
            let kept = match (found, &write.value) {
                (Some(found), Some(_)) => found >= *revision,
                // The key may exist only if a later write has created it again.
                (Some(found), None) => found > *revision,
                (None, Some(_)) => may_be_gone.contains(key),
                (None, None) => true,
            };
            if !kept {
                let found = found.map_or("is not there".to_owned(), |found| format!("has mod revision {found}"));
                let story = format!("at the end {key} {found} at member {member}; {}", write.story(*revision, key));
                return object_naming(LOST, story, &[write.number]);
            }
        }
        self.compare_rows(member, compacted, &rows)
    }

    /// Checks that the rows above the compact revision contain every acknowledged write, at its revision.
    fn compare_rows(&self, member: u64, compacted: i64, rows: &[Row]) -> Result<(), Objection> {
        for ((revision, key), write) in self.writes.range((compacted + 1, String::new())..) {
            let from = rows.partition_point(|row| row.revision.main < *revision);
            let same = rows[from..].iter().take_while(|row| row.revision.main == *revision);
            let found = same.filter_map(|row| row.decode().ok().map(|kv| (kv, row.is_tombstone())));
            let is_it = |(kv, is_tombstone): (lockstep_proto::mvccpb::KeyValue, bool)| {
                *kv.key == *key.as_bytes()
                    && match &write.value {
                        Some(value) => !is_tombstone && *kv.value == *value.as_bytes(),
                        None => is_tombstone,
                    }
            };
            if !found.into_iter().any(is_it) {
                let story = format!(
                    "at the end the rows of revision {revision} at member {member} do not contain the write; {}",
                    write.story(*revision, key)
                );
                return object_naming(LOST, story, &[write.number]);
            }
        }
        Ok(())
    }
}

impl Member {
    fn holds(&self, entry: &Answered) -> bool {
        let log = self.mirror.durable();
        self.stored >= entry.index || (log.last() > 0 && log.holds(entry.index, entry.term))
    }
}

impl Write {
    fn story(&self, revision: i64, key: &str) -> String {
        let what = self.value.as_ref().map_or(format!("delete {key}"), |value| format!("put {key} {value}"));
        format!("operation {} of client {} ({what}) was done at revision {revision}", self.number, self.client)
    }
}

impl Checker for Durability {
    fn name(&self) -> &'static str {
        "durability"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        self.cluster.see(seen);
        match seen {
            Seen::Booted { member, first, log, view, .. } => return self.booted(*member, *first, log, view),
            Seen::Persist { member, persist } => self.of.of(*member).mirror.persist(persist),
            Seen::Inherits(contents) => {
                let leased = contents.rows.iter().filter(|kv| kv.lease != 0);
                self.leased.extend(leased.map(|kv| String::from_utf8_lossy(&kv.key).into_owned()));
            }
            Seen::Synced { member, number } => self.of.of(*member).mirror.synced(*number),
            Seen::Committed { entries, .. } => self.terms.extend(entries.iter().map(|it| (it.index(), it.term()))),
            Seen::Published { view, .. } => {
                let newest = self.shown_at.last_key_value().map_or(0, |(revision, _)| *revision);
                if view.rev() > newest {
                    self.shown_at.insert(view.rev(), view.applied_index());
                }
            }
            Seen::Asked { number, operation: Operation::Delete { key }, .. } => {
                self.open_deletes.entry(*number).or_insert_with(|| (key.clone(), 0)).1 += 1;
            }
            Seen::Asked { operation, .. } => self.leased.extend(writes::of_session(operation).map(|(key, _)| key)),
            Seen::Answered { number, client, operation, outcome, .. } => {
                self.answered(*number, *client, operation, outcome);
            }
            Seen::AtRest { status, view } => return self.at_rest(status.id, view),
            _ => {}
        }
        Ok(())
    }
}

/// Returns the result of a read at the end of the run; `None` if a compaction has removed the revision that was
/// read.
fn at_hand<T>(member: u64, read: Result<T, Error>) -> Result<Option<T>, Objection> {
    match read {
        Ok(found) => Ok(Some(found)),
        Err(Error::Overtaken | Error::Compacted) => Ok(None),
        Err(error) => Err(Objection::new("store unreadable at rest", format!("member {member}: {error}"))),
    }
}
