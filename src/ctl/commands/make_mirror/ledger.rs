//! Which keys at the destination are the mirror's, and which ones others have written.
//!
//! The mirror keeps no state in either cluster, and no list of keys. It knows its own keys by their revisions. A
//! restored etcd uses revisions again, so a Bloom filter of all that the mirror has written must agree, too. The filter
//! has a fixed size: after tens of millions of writes it agrees with most keys, and the revisions decide alone.

use std::collections::{BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use lockstep_proto::mvccpb::KeyValue;

/// After so many further runs, the destination is read to find those that can be joined.
const RUNS_MAX: usize = 1 << 16;
const FILTER_BITS: u64 = 1 << 26;
const FILTER_HASHES: u64 = 3;

#[derive(Default)]
pub(super) struct Ledger {
    /// The destination's revision when the mirror started. Whoever starts it allows it to overwrite older keys.
    start: i64,
    /// The revisions of which no key is another client's, as ascending runs.
    runs: Vec<Range<i64>>,
    runs_after_audit: usize,
    filter: Vec<u64>,
    /// The fingerprints of the keys that were there at the start, and were no copies.
    strangers: HashSet<u64>,
    /// Whether others may have written in revisions that `runs` includes, for example by deleting keys.
    had_others: bool,
}

impl Ledger {
    pub(super) fn new(start: i64, had_others: bool) -> Ledger {
        let (runs, filter) = (std::iter::once(0..start + 1).collect(), vec![0; (FILTER_BITS / 64) as usize]);
        Ledger { start, runs, filter, had_others, ..Ledger::default() }
    }

    /// The mirror has written these changes in one revision.
    pub(super) fn record(&mut self, changes: &[KeyValue], revision: i64) {
        for change in changes {
            self.adopt(&KeyValue { mod_revision: revision, ..change.clone() });
        }
        while self.runs.pop_if(|run| run.start > revision).is_some() {}
        match self.runs.last_mut() {
            Some(run) if run.end >= revision => run.end = revision + 1,
            _ => self.runs.push(revision..revision + 1),
        }
    }

    /// Counts a key from before the start as a copy.
    pub(super) fn adopt(&mut self, kv: &KeyValue) {
        bits(kv).for_each(|(word, bit)| self.filter[word] |= bit);
    }

    pub(super) fn add_stranger(&mut self, kv: &KeyValue) {
        self.strangers.insert(fingerprint(kv));
    }

    pub(super) fn is_stranger(&self, kv: &KeyValue) -> bool {
        self.strangers.contains(&fingerprint(kv))
    }

    pub(super) fn strangers(&self) -> u64 {
        self.strangers.len() as u64
    }

    /// Whether the mirror has written or adopted this state of a key.
    pub(super) fn is_copy(&self, kv: &KeyValue) -> bool {
        self.covers(kv.mod_revision, kv.mod_revision)
            && bits(kv).all(|(word, bit)| self.filter[word] & bit != 0)
            && !self.is_stranger(kv)
    }

    /// Whether another client has written this state of a key since the start.
    pub(super) fn is_foreign(&self, kv: &KeyValue) -> bool {
        kv.mod_revision > self.start && !self.is_copy(kv)
    }

    pub(super) fn covers(&self, first: i64, last: i64) -> bool {
        self.runs.get(self.runs.partition_point(|run| run.end <= last)).is_some_and(|run| run.start <= first)
    }

    /// Whether nobody else has written or deleted anything up to this revision, not even outside of the prefix.
    pub(super) fn is_alone(&self, revision: i64) -> bool {
        !self.had_others && self.covers(0, revision)
    }

    pub(super) fn needs_audit(&self) -> bool {
        self.runs.len() > self.runs_after_audit + RUNS_MAX
    }

    /// The destination has been read after `revision`, and its foreign keys have the revisions `foreign`.
    pub(super) fn audit(&mut self, revision: i64, foreign: &BTreeSet<i64>, was_restored: bool) {
        // The revisions that a restore skips are nobody's.
        let has_gaps = if was_restored { self.runs.len() > 1 } else { !self.covers(0, revision) };
        self.had_others |= has_gaps || !foreign.is_empty();
        self.start = self.start.min(revision);
        self.runs.clear();
        let mut first = 0;
        for end in foreign.range(..=revision).copied().chain([revision + 1]) {
            self.runs.extend(Some(first..end).filter(|run| !run.is_empty()));
            first = end + 1;
        }
        self.runs_after_audit = self.runs.len();
    }
}

fn fingerprint(kv: &KeyValue) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&kv.key, &kv.value, kv.mod_revision).hash(&mut hasher);
    hasher.finish()
}

/// The words of the filter for a key, each with its bit.
fn bits(kv: &KeyValue) -> impl Iterator<Item = (usize, u64)> + use<> {
    let hash = fingerprint(kv);
    let places = (0..FILTER_HASHES).map(move |nth| hash.wrapping_add(nth * (hash >> 32 | 1)) % FILTER_BITS);
    places.map(|place| ((place / 64) as usize, 1 << (place % 64)))
}
