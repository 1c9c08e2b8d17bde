//! Describes what each operation read and wrote, and the part of a history that is searched as one [`Problem`].
//!
//! The model contains what clients can see of etcd's store. A key has a value and a version, which is the number of
//! puts since the key was created. The store has a revision, which every transaction that changes anything
//! increases by one. So an operation is described by what it read, what it wrote, and the revision in its answer.
//!
//! The revisions determine most of the order. Operations with a known revision are ordered by it; only reads at the
//! same revision may be in any order. The search has to place only the operations without an answer. Each revision
//! that no answered operation has made must come from one of these. Revision 0 means "unknown". Operations with
//! revision 0 are ordered by time alone, as in the classical search.
//!
//! This file judges nothing: it builds a [`Problem`], for which [`mod@super::search`] looks for a valid order.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Operation, Outcome};

/// What an operation read and wrote if it took effect.
#[derive(Clone, Debug)]
pub(super) struct Footprint<'a> {
    pub saw: Vec<Saw<'a>>,
    /// The interval of a range request. The keys in this interval that are not in `saw` did not exist.
    pub interval: Option<(&'a str, &'a str)>,
    pub wrote: Vec<(&'a str, Option<&'a str>)>,
    /// The revision in the answer; 0 if it is unknown.
    pub revision: i64,
}

#[derive(Clone, Debug)]
pub(super) struct Saw<'a> {
    pub key: &'a str,
    pub what: What<'a>,
    pub version: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What<'a> {
    Value(&'a str),
    Nothing,
    /// Any value. If an unanswered delete took effect, it has found one, because deleting a missing key changes
    /// nothing.
    Something,
}

impl<'a> Footprint<'a> {
    /// What the operation read and wrote, according to its response; `Err` if that response is impossible. `None` if
    /// the operation was refused, or its outcome is unknown.
    pub(super) fn answered(operation: &'a Operation, outcome: &'a Outcome) -> Result<Option<Footprint<'a>>, String> {
        use Operation as O;
        let revision = match outcome {
            Outcome::Read { revision, .. } | Outcome::Done { revision, .. } => *revision,
            _ => 0,
        };
        let mut footprint = Footprint { saw: Vec::new(), interval: None, wrote: Vec::new(), revision };
        match (operation, outcome) {
            (_, Outcome::Refused { .. } | Outcome::Unknown { .. }) => return Ok(None),
            (O::Get { key, .. }, Outcome::Read { found, versions, .. }) => footprint.see(&[key], found, versions)?,
            (O::Range { key, end, .. }, Outcome::Read { found, versions, .. }) => {
                footprint.interval = Some((key, end));
                let keys: Vec<&str> = found.iter().map(|(key, _)| key.as_str()).collect();
                let ascending = keys.windows(2).all(|pair| pair[0] < pair[1]);
                let within = keys.iter().all(|found| (key.as_str()..end.as_str()).contains(found));
                if !ascending || !within || found.iter().any(|(_, value)| value.is_none()) {
                    return Err(format!("keys {keys:?} for the range from {key} to {end}"));
                }
                footprint.see(&keys, found, versions)?;
            }
            (O::Put { key, value }, Outcome::Done { .. }) => footprint.wrote.push((key, Some(value))),
            (O::Delete { key }, Outcome::Done { found, .. }) => {
                footprint.see(&[key], found, &[])?;
                if footprint.saw[0].what != What::Nothing {
                    footprint.wrote.push((key, None));
                }
            }
            (O::Cas { .. } | O::Transfer { .. }, Outcome::Done { succeeded: true, .. }) => {
                footprint = Footprint { revision, ..Footprint::unanswered(operation).ok_or("a read")? };
            }
            (O::Cas { .. } | O::Transfer { .. }, Outcome::Done { found, .. }) => {
                let compared = Footprint::unanswered(operation).ok_or("a read")?.saw;
                footprint.see(&compared.iter().map(|saw| saw.key).collect::<Vec<_>>(), found, &[])?;
                if footprint.saw.iter().zip(compared).all(|(saw, compared)| saw.what == compared.what) {
                    return Err("failed, though it found what it compared with".into());
                }
            }
            (O::Compact { .. } | O::Watch(_) | O::Lease(_) | O::Lock(_), _) => return Ok(None),
            (_, Outcome::Answer { .. }) => return Err("the answer to a watch, lease or lock request".into()),
            (_, Outcome::Done { .. }) => return Err("the answer to a write".into()),
            (_, Outcome::Read { .. }) => return Err("the answer to a read".into()),
        }
        Ok(Some(footprint))
    }

    /// What an operation without an answer read and wrote, if it took effect; `None` for operations that write
    /// nothing. A txn whose compare fails changes nothing. For the search, this is the same as a txn that never
    /// takes effect. So `saw` contains the values with which the txn compares.
    pub(super) fn unanswered(operation: &'a Operation) -> Option<Footprint<'a>> {
        let saw = |key, what| Saw { key, what, version: None };
        let saw = match operation {
            Operation::Put { .. } => Vec::new(),
            Operation::Delete { key } => vec![saw(key, What::Something)],
            Operation::Cas { key, old, .. } => vec![saw(key, What::of(old))],
            Operation::Transfer { from, .. } => from.iter().map(|(key, value)| saw(key, What::of(value))).collect(),
            Operation::Get { .. } | Operation::Range { .. } | Operation::Compact { .. } => return None,
            Operation::Watch(_) | Operation::Lease(_) | Operation::Lock(_) => return None,
            Operation::User(_) | Operation::V2(_) | Operation::Api(_) => return None,
        };
        Some(Footprint { saw, interval: None, wrote: operation.writes(), revision: 0 })
    }

    /// The keys in `saw` and in `wrote`.
    pub(super) fn keys(&self) -> impl Iterator<Item = &'a str> {
        self.saw.iter().map(|saw| saw.key).chain(self.wrote.iter().map(|(key, _)| *key))
    }

    pub(super) fn touches(&self, keys: &[&str]) -> bool {
        let has = |key: &str| keys.binary_search(&key).is_ok();
        self.keys().any(has) || self.interval.is_some_and(|(key, end)| keys.iter().any(|k| key <= *k && *k < end))
    }

    fn see(&mut self, keys: &[&'a str], found: &'a [(String, Option<String>)], versions: &[i64]) -> Result<(), String> {
        // If a single key was requested and does not exist, the answer may be empty.
        if keys.len() == 1 && found.is_empty() {
            self.saw.push(Saw { key: keys[0], what: What::Nothing, version: None });
            return Ok(());
        }
        if !found.iter().map(|(key, _)| key).eq(keys.iter().copied()) {
            return Err(format!("{} pairs, not those of {keys:?}", found.len()));
        }
        if !versions.is_empty() && versions.len() != found.len() {
            return Err(format!("{} pairs with {} versions", found.len(), versions.len()));
        }
        for (nth, (key, value)) in found.iter().enumerate() {
            let version = versions.get(nth).map(|version| u32::try_from(*version)).transpose();
            let version = version.map_err(|_| format!("{key} with version {}", versions[nth]))?;
            if version.is_some_and(|version| (version == 0) != value.is_none()) {
                return Err(format!("{key} with version {}", versions[nth]));
            }
            self.saw.push(Saw { key, what: What::of(value), version });
        }
        Ok(())
    }
}

impl<'a> What<'a> {
    pub(super) fn of(value: &'a Option<String>) -> What<'a> {
        value.as_deref().map_or(What::Nothing, What::Value)
    }
}

/// An operation with its place in time. `asked` and `answered` are positions in the sequence of the run's events.
#[derive(Clone, Debug)]
pub(super) struct Case<'a> {
    /// The index of the operation in the checker's records.
    pub record: usize,
    pub asked: usize,
    /// The position of the answer; `None` if there is none. In that case, `footprint` comes from
    /// [`Footprint::unanswered`].
    pub answered: Option<usize>,
    pub footprint: Footprint<'a>,
}

/// The cases of all keys, and what is computed from all of them together.
#[derive(Debug)]
pub(super) struct Whole<'a> {
    pub cases: Vec<Case<'a>>,
    /// For each case, the highest revision that was returned before its request.
    floors: Vec<i64>,
    /// The revisions whose writer is known, as ranges: the first and the last revision of each.
    taken: Vec<(i64, i64)>,
    /// The cases that name each key.
    by_key: BTreeMap<&'a str, Vec<usize>>,
    /// The cases with an interval.
    ranges: Vec<usize>,
    /// The writes without a known revision, in the order of their floors.
    unranked: Vec<usize>,
}

impl<'a> Whole<'a> {
    pub(super) fn new(cases: Vec<Case<'a>>, foreign: &ForeignRevisions) -> Whole<'a> {
        let (mut by_key, mut ranges, mut unranked) = (BTreeMap::<_, Vec<_>>::new(), Vec::new(), Vec::new());
        for (nth, Case { footprint, .. }) in cases.iter().enumerate() {
            footprint.keys().for_each(|key| by_key.entry(key).or_default().push(nth));
            ranges.extend(footprint.interval.map(|_| nth));
            unranked.extend((!footprint.wrote.is_empty() && footprint.revision == 0).then_some(nth));
        }
        let floors = floors(&cases);
        unranked.sort_by_key(|nth| floors[*nth]);
        Whole { floors, taken: taken(&cases, foreign), cases, by_key, ranges, unranked }
    }

    fn touching(&self, keys: &[&str]) -> BTreeSet<usize> {
        let ranges = self.ranges.iter().filter(|nth| self.cases[**nth].footprint.touches(keys));
        keys.iter().filter_map(|key| self.by_key.get(key)).flatten().chain(ranges).copied().collect()
    }
}

/// The state of a key. `value` is a number that stands for the key's value, or [`NOTHING`] if the key does not
/// exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cell {
    pub value: u32,
    pub version: u32,
}

pub(super) const NOTHING: u32 = 0;
/// Stands for all values of a key that no operation of the problem reads or compares with. No operation can
/// distinguish these values.
const UNSEEN: u32 = 1;
/// Stands for any value, in a step that only needs the key to exist.
pub(super) const SOMETHING: u32 = u32::MAX;

/// A `Case` whose keys and values are replaced by numbers.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub asked: usize,
    pub answered: Option<usize>,
    pub revision: i64,
    /// The highest revision that was returned before the request. If the step writes, its revision is higher than
    /// this.
    pub floor: i64,
    /// The keys that were read, the state of each, and whether the version in this state is known.
    pub saw: Vec<(usize, Cell, bool)>,
    pub wrote: Vec<(usize, u32)>,
    /// All keys in `saw` and `wrote`.
    pub keys: BTreeSet<usize>,
    /// If this step is unanswered: another unanswered step that has the same effect and was requested earlier. The
    /// search tries only orders in which that step comes before this one, because it can always take this one's
    /// place.
    pub twin: Option<usize>,
}

impl Step {
    /// Whether the revision of the step is known.
    pub(super) fn ranked(&self) -> bool {
        self.revision != 0
    }
}

/// What the remaining steps with a known revision need from one key. The reader is the next of these steps that
/// reads the key.
#[derive(Clone, Debug, Default)]
pub(super) struct Ahead {
    /// The number of puts with a known revision before the reader.
    pub puts: u32,
    /// The value that the last of these `puts` writes; `None` if there are no such puts.
    pub last: Option<u32>,
    /// The state of the key that the reader has seen, whether the version in this state is known, and the revision
    /// of the reader. `None` if no remaining step is a reader.
    pub seen: Option<(Cell, bool, i64)>,
}

/// A group of keys, and all operations on them.
#[derive(Debug, Default)]
pub(super) struct Problem {
    pub steps: Vec<Step>,
    pub keys: usize,
    /// The steps with a known revision, in the order of their revisions.
    pub ranked: Vec<usize>,
    /// The steps without a known revision.
    pub free: Vec<usize>,
    /// For each key, what the remaining steps with a known revision need. The inner index is the number of
    /// completed steps with a known revision that touch the key.
    pub ahead: Vec<Vec<Ahead>>,
    /// For each key, the steps in `free` that write this key, with the values that they write.
    pub writers: Vec<Vec<(usize, u32)>>,
    /// The revisions whose writer is known, as in [`Whole`].
    taken: Vec<(i64, i64)>,
    /// Unanswered writes outside of this problem may have made revisions without a known writer. This is the lowest
    /// `floor` of these writes; `None` if there are no such writes.
    pub strangers: Option<i64>,
}

impl Problem {
    /// Builds the problem for a group of keys. `keys` must be sorted. A case that touches one of these keys must
    /// not touch keys of other groups.
    pub(super) fn new(whole: &Whole<'_>, keys: &[&str]) -> Problem {
        Problem::of(whole, keys, &whole.touching(keys))
    }

    /// Builds a smaller problem, without the unanswered writes that no operation can have read. It allows more
    /// orders: these writes no longer change any key, and any number of revisions without a known writer may be
    /// attributed to them. So if the smaller problem has no valid order, the whole problem has none either.
    ///
    /// `explain` needs this, because it treats most answered operations as unanswered. With all these unanswered
    /// writes, the search would take too long.
    pub(super) fn lean(whole: &Whole<'_>, keys: &[&str]) -> Problem {
        let dropped = droppable(&whole.cases, keys);
        Problem::of(whole, keys, &whole.touching(keys).into_iter().filter(|nth| !dropped[*nth]).collect())
    }

    fn of(whole: &Whole<'_>, keys: &[&str], mine: &BTreeSet<usize>) -> Problem {
        let Whole { cases, floors, taken, unranked, .. } = whole;
        let strangers = unranked.iter().find(|nth| !mine.contains(nth)).map(|nth| floors[*nth]);
        let mut problem = Problem { keys: keys.len(), taken: taken.clone(), strangers, ..Problem::default() };
        let seen: BTreeSet<(&str, &str)> = mine.iter().flat_map(|nth| values_seen(&cases[*nth])).collect();
        let numbers: BTreeMap<(&str, &str), u32> = seen.into_iter().zip(UNSEEN + 1..).collect();
        let number = |key, what| match what {
            What::Nothing => NOTHING,
            What::Something => SOMETHING,
            What::Value(value) => numbers.get(&(key, value)).copied().unwrap_or(UNSEEN),
        };
        let place = |key: &str| keys.binary_search(&key).expect("a problem holds all keys of its cases");
        for (nth, case) in mine.iter().map(|nth| (*nth, &cases[*nth])) {
            let footprint = &case.footprint;
            let mut saw: Vec<(usize, Cell, bool)> = footprint
                .saw
                .iter()
                .map(|saw| {
                    let cell = Cell { value: number(saw.key, saw.what), version: saw.version.unwrap_or(0) };
                    (place(saw.key), cell, saw.version.is_some())
                })
                .collect();
            if let Some((from, end)) = footprint.interval {
                for (at, _) in keys.iter().enumerate().filter(|(_, key)| from <= **key && **key < end) {
                    if saw.iter().all(|(seen, ..)| *seen != at) {
                        saw.push((at, Cell::default(), false));
                    }
                }
            }
            let value = |value: Option<_>| value.map_or(What::Nothing, What::Value);
            let wrote: Vec<(usize, u32)> =
                footprint.wrote.iter().map(|(key, wrote)| (place(key), number(key, value(*wrote)))).collect();
            problem.steps.push(Step {
                asked: case.asked,
                answered: case.answered,
                revision: footprint.revision,
                floor: floors[nth],
                keys: saw.iter().map(|(key, ..)| *key).chain(wrote.iter().map(|(key, _)| *key)).collect(),
                saw,
                wrote,
                twin: None,
            });
        }
        problem.arrange();
        problem
    }

    /// Returns `revision` if it has no known writer, otherwise the next revision without a known writer.
    pub(super) fn untold_from(&self, revision: i64) -> i64 {
        let run = self.taken.partition_point(|(first, _)| *first <= revision);
        match run.checked_sub(1).map(|run| self.taken[run]) {
            Some((_, last)) if last >= revision => last + 1,
            _ => revision,
        }
    }

    fn arrange(&mut self) {
        // Among steps with the same revision, the write comes first, then the reads in the order of their requests.
        // This order agrees with real time, and another order of these reads would not change their results.
        let (mut ranked, free): (Vec<usize>, Vec<usize>) = (0..self.steps.len()).partition(|s| self.steps[*s].ranked());
        ranked.sort_by_key(|step| {
            let step = &self.steps[*step];
            (step.revision, step.wrote.is_empty(), step.asked)
        });
        self.writers = vec![Vec::new(); self.keys];
        for step in &free {
            for (key, value) in &self.steps[*step].wrote {
                self.writers[*key].push((*step, *value));
            }
        }
        // If two unanswered steps have the same effect, the step with the earlier request can always take the place
        // of the other one. So only orders in which it comes first need to be tried.
        let mut open: Vec<usize> = free.iter().copied().filter(|step| self.steps[*step].answered.is_none()).collect();
        open.sort_by_key(|step| self.steps[*step].asked);
        for (nth, step) in open.iter().enumerate() {
            let same = |other: &&usize| {
                let (a, b) = (&self.steps[**other], &self.steps[*step]);
                a.saw == b.saw && a.wrote == b.wrote
            };
            let twin = open[..nth].iter().rev().find(same).copied();
            self.steps[*step].twin = twin;
        }
        self.ahead = (0..self.keys).map(|_| vec![Ahead::default()]).collect();
        for step in ranked.iter().rev().map(|step| &self.steps[*step]) {
            for key in step.keys.iter().copied() {
                let next = self.ahead[key].last().expect("the end is there");
                let seen = step.saw.iter().find(|(k, ..)| *k == key);
                let wrote = step.wrote.iter().find(|(k, _)| *k == key).map(|(_, value)| *value);
                let here = match (seen, wrote) {
                    (Some((_, cell, told)), _) => {
                        Ahead { puts: 0, last: None, seen: Some((*cell, *told, step.revision)) }
                    }
                    (None, wrote) => Ahead { puts: next.puts + 1, last: next.last.or(wrote), seen: next.seen },
                };
                self.ahead[key].push(here);
            }
        }
        for ahead in &mut self.ahead {
            ahead.reverse();
        }
        (self.ranked, self.free) = (ranked, free);
    }
}

/// The highest revision that was returned before the request of each case.
fn floors(cases: &[Case<'_>]) -> Vec<i64> {
    let mut told: Vec<(usize, i64)> =
        cases.iter().filter_map(|case| case.answered.map(|at| (at, case.footprint.revision))).collect();
    told.sort_unstable();
    let mut highest = FIRST_REVISION;
    for (_, revision) in &mut told {
        highest = highest.max(*revision);
        *revision = highest;
    }
    let floor = |case: &Case<'_>| {
        let before = told.partition_point(|(at, _)| *at < case.asked);
        before.checked_sub(1).map_or(FIRST_REVISION, |last| told[last].1)
    };
    cases.iter().map(floor).collect()
}

/// The revision of an empty store.
pub(super) const FIRST_REVISION: i64 = 1;

/// The revisions whose writes are not among the operations.
#[derive(Debug, Default)]
pub(super) struct ForeignRevisions {
    /// All up to this one are those of a former history, or skipped.
    pub inherited: i64,
    pub revisions: BTreeSet<i64>,
}

fn taken(cases: &[Case<'_>], foreign: &ForeignRevisions) -> Vec<(i64, i64)> {
    let writes = cases.iter().filter(|case| !case.footprint.wrote.is_empty()).map(|case| case.footprint.revision);
    let told = BTreeSet::from_iter(writes.chain(foreign.revisions.iter().copied()).chain([foreign.inherited]));
    let told = Vec::from_iter(told.range(foreign.inherited.max(1)..).copied());
    let first = |revision: i64| if revision == foreign.inherited { FIRST_REVISION } else { revision };
    told.chunk_by(|last, next| last + 1 == *next).map(|run| (first(run[0]), run[run.len() - 1])).collect()
}

fn values_seen<'a>(case: &Case<'a>) -> impl Iterator<Item = (&'a str, &'a str)> {
    case.footprint.saw.iter().filter_map(|saw| match saw.what {
        What::Value(value) => Some((saw.key, value)),
        What::Nothing | What::Something => None,
    })
}

/// Finds the unanswered writes that can be left out. Such a write writes only values that no operation reads or
/// compares with, and only to keys whose version no operation reads. So in any valid order, the next step that
/// touches one of these keys is either a write that does not read the key, or an unanswered delete. If the key did
/// not exist before the write, this delete can be left out together with the write. So the order remains valid
/// without the write, except for the revision that the write made.
///
/// A txn that is left out no longer reads the values with which it compares. If no other operation reads these
/// values, the writes of them become droppable too.
///
/// The search of a whole run does not leave out such writes. There, versions are read nearly everywhere, and each
/// revision needs a writer.
fn droppable(cases: &[Case<'_>], keys: &[&str]) -> Vec<bool> {
    let counted: BTreeSet<&str> = cases
        .iter()
        .flat_map(|case| &case.footprint.saw)
        .filter(|saw| saw.version.is_some() && saw.what != What::Nothing)
        .map(|saw| saw.key)
        .collect();
    let mut seen: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for pair in cases.iter().flat_map(values_seen) {
        *seen.entry(pair).or_default() += 1;
    }
    let mut dropped = vec![false; cases.len()];
    loop {
        let before = seen.len();
        for (nth, case) in
            cases.iter().enumerate().filter(|(_, case)| case.answered.is_none() && case.footprint.touches(keys))
        {
            let unseen = |(key, value): &(&str, Option<&str>)| {
                value.is_some_and(|value| !seen.contains_key(&(*key, value))) && !counted.contains(key)
            };
            if dropped[nth] || !case.footprint.wrote.iter().all(unseen) {
                continue;
            }
            dropped[nth] = true;
            for pair in values_seen(case) {
                let count = seen.get_mut(&pair).expect("counted above");
                *count -= 1;
                if *count == 0 {
                    seen.remove(&pair);
                }
            }
        }
        if seen.len() == before {
            return dropped;
        }
    }
}
