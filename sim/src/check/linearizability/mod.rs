//! Checks that the history of client operations is linearizable: each answered operation took effect at one instant
//! between its request and its answer, and each unanswered operation took effect at one instant after its request,
//! or never.
//!
//! ```text
//! mod        collects the history, and checks each answer as far as that is possible without a search
//! model      what an operation read and wrote; turns a group of keys into a problem for the search
//! partition  finds the keys that must be judged together
//! search     looks for a valid order of the operations
//! explain    if there is none: the first answer without a valid order, and the operations that prove the fault
//! ```
//!
//! Serializable reads may return old data, so they are left out of the search. Only the values that they return are
//! checked: a client must have requested to write each of them. Compactions change no value and are left out too.
//! So are the keys that an operation on a lease, a lock or a user has put: a lease deletes keys without a request.
//!
//! etcd returns a revision with every answer, which makes the check strict and the search short:
//!
//! * The revision of each answer is compared with all revisions that were returned before the operation was
//!   requested. The revision of a read must not be lower than any of them, and the revision of a write must be
//!   higher than all of them. No two writes may have the same revision. Each value that was read must come from an
//!   operation that was not refused.
//! * At the end, every revision must belong to a write in the history. So if the simulator itself writes a key, it
//!   must show this write to the checkers as an operation.
//! * After that, the search runs. The revisions of answered operations determine the order of these operations
//!   (`model`).
//!
//! The budget of a search is a number of steps. When the budget is exhausted, the objection is `undecided`: the run
//! has neither passed nor failed.
//!
//! Keys that `call` or `swap` has put are left out as well, and those of a former history. `model`, `watches` and
//! `locks` check the omitted keys by revision.

mod explain;
mod model;
mod partition;
mod search;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::model::ForeignRevisions;
use super::{Checker, Objection, Seen, writes};
use crate::history::{Operation, Outcome};
use crate::{ops, restored};
use model::{Case, FIRST_REVISION, Footprint, Problem, What, Whole};
use search::{Verdict, search};

/// The number of steps that a search may try. A run of 60 s needs some thousands of steps.
const BUDGET: u64 = 400_000;

#[derive(Debug)]
pub struct Linearizability {
    records: Vec<Record>,
    numbers: BTreeMap<u64, usize>,
    /// Counts the events of the run. Requests and answers are ordered by this count.
    position: usize,
    /// The highest revision in an answer so far, and the record of this answer. Serializable reads do not count.
    highest: (i64, Option<usize>),
    /// For each revision that was returned to a write, the record of this write.
    revisions: BTreeMap<i64, usize>,
    /// For each key and value, the operations that write the value, and the first read that returned it.
    values: BTreeMap<String, BTreeMap<String, Known>>,
    /// Revisions that changed only keys that other checkers judge: the keys of leases and locks, and the keys of a
    /// restored snapshot.
    foreign: ForeignRevisions,
    /// The keys that each other revision has changed.
    made: Vec<(i64, Vec<Bytes>)>,
    /// The keys that operations on leases, locks and users have put ([`writes::of_session`]).
    session_keys: BTreeSet<String>,
    budget: u64,
    finished: bool,
}

#[derive(Debug, Default)]
struct Known {
    writers: Vec<usize>,
    first_seen: Option<usize>,
}

/// One operation of the history.
#[derive(Clone, Debug)]
pub struct Record {
    pub number: u64,
    pub client: u64,
    pub operation: Operation,
    pub asked_us: u64,
    pub answer: Option<Answer>,
    asked: usize,
    /// The value of `Linearizability::highest` when the operation was requested.
    floor: (i64, Option<usize>),
    /// The keys of this operation that the search ignores. Set at the end of the run.
    session_keys: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Answer {
    pub us: u64,
    pub outcome: Outcome,
    position: usize,
}

impl Default for Linearizability {
    fn default() -> Linearizability {
        Linearizability::with_budget(BUDGET)
    }
}

impl Linearizability {
    /// Creates a checker. `steps` is the budget of the search for one group of keys.
    pub fn with_budget(steps: u64) -> Linearizability {
        Linearizability {
            records: Vec::new(),
            numbers: BTreeMap::new(),
            position: 0,
            highest: (FIRST_REVISION, None),
            revisions: BTreeMap::new(),
            values: BTreeMap::new(),
            foreign: ForeignRevisions::default(),

            made: Vec::new(),
            session_keys: BTreeSet::new(),
            budget: steps,
            finished: false,
        }
    }

    /// All operations so far in the order of their requests, except compactions and operations on watches, leases
    /// and locks.
    pub fn history(&self) -> &[Record] {
        &self.records
    }

    fn ask(&mut self, now_us: u64, number: u64, client: u64, operation: &Operation) {
        self.session_keys.extend(writes::of_session(operation).map(|(key, _)| key));
        if matches!(operation, Operation::Compact { .. })
            || operation.is_session()
            || self.numbers.contains_key(&number)
        {
            return;
        }
        let record = self.records.len();
        self.numbers.insert(number, record);
        for (key, value) in operation.writes() {
            let Some(value) = value else { continue };
            self.values.entry(key.to_owned()).or_default().entry(value.to_owned()).or_default().writers.push(record);
        }
        self.records.push(Record {
            number,
            client,
            operation: operation.clone(),
            asked_us: now_us,
            answer: None,
            asked: self.position,
            floor: self.highest,
            session_keys: Vec::new(),
        });
    }

    fn answer(&mut self, now_us: u64, number: u64, outcome: &Outcome) -> Result<(), Objection> {
        let Some(&at) = self.numbers.get(&number) else { return Ok(()) };
        if self.records[at].is_settled() {
            return Err(self.object("answered twice", at, &[], &format!("was answered a second time: {outcome:?}")));
        }
        let answer = Answer { us: now_us, outcome: outcome.clone(), position: self.position };
        self.records[at].answer = Some(answer);
        if matches!(outcome, Outcome::Refused { .. }) {
            return self.refused(at);
        }
        let operation = self.records[at].operation.clone();
        let footprint = match Footprint::answered(&operation, outcome) {
            Err(error) => return Err(self.object("impossible answer", at, &[], &format!("was answered: {error}"))),
            Ok(None) => return Ok(()),
            Ok(Some(footprint)) => footprint,
        };
        self.values_have_writers(at, &footprint)?;
        if is_serializable(&operation) || footprint.revision == 0 {
            return Ok(());
        }
        self.in_order(at, &footprint)
    }

    /// Called when the operation `at` is refused. Objects if a read has already returned a value that this
    /// operation should have written, unless another operation, which was not refused, writes the same value.
    fn refused(&self, at: usize) -> Result<(), Objection> {
        for (key, value) in self.records[at].operation.writes() {
            let Some(value) = value else { continue };
            let known = &self.values[key][value];
            if let Some(reader) = known.first_seen.filter(|_| self.all_refused(known)) {
                let what = format!("was refused, though {key}={value} had been read by {}", self.names(&[reader]));
                return Err(self.object("refused write took effect", at, &[reader], &what));
            }
        }
        Ok(())
    }

    fn values_have_writers(&mut self, at: usize, footprint: &Footprint<'_>) -> Result<(), Objection> {
        for saw in &footprint.saw {
            let What::Value(value) = saw.what else { continue };
            if self.session_keys.contains(saw.key) {
                continue;
            }
            let Some(known) = self.values.get(saw.key).and_then(|values| values.get(value)) else {
                let what = format!("read {}={value}, which no operation had requested to write", saw.key);
                return Err(self.object("value from nowhere", at, &[], &what));
            };
            if self.all_refused(known) {
                let what = format!("read {}={value}, the refused write of {}", saw.key, self.names(&known.writers));
                return Err(self.object("refused write took effect", at, &known.writers, &what));
            }
            if known.first_seen.is_none() {
                let known = self.values.get_mut(saw.key).and_then(|values| values.get_mut(value));
                known.expect("looked at above").first_seen = Some(at);
            }
        }
        Ok(())
    }

    /// Objects if the revision of an answer contradicts the order in real time.
    fn in_order(&mut self, at: usize, footprint: &Footprint<'_>) -> Result<(), Objection> {
        let writes = !footprint.wrote.is_empty();
        let (floor, by) = self.records[at].floor;
        if footprint.revision < floor || writes && footprint.revision == floor {
            let place = if is_read(&self.records[at].operation) { "stale read" } else { "lost update" };
            let by: Vec<usize> = by.into_iter().collect();
            let what = format!(
                "{} ({}), though revision {floor} had been returned before it was asked, to {}",
                explain::claim(&self.records[at], None),
                explain::times(&self.records[at]),
                self.names(&by)
            );
            return Err(self.object(place, at, &by, &what));
        }
        if writes && let Some(other) = self.revisions.insert(footprint.revision, at) {
            let what = format!("wrote revision {}, as did {}", footprint.revision, self.names(&[other]));
            return Err(self.object("revision given twice", at, &[other], &what));
        }
        if footprint.revision > self.highest.0 {
            self.highest = (footprint.revision, Some(at));
        }
        Ok(())
    }

    fn all_refused(&self, known: &Known) -> bool {
        known.writers.iter().all(|at| self.records[*at].is_refused())
    }

    fn object(&self, place: &'static str, at: usize, others: &[usize], what: &str) -> Objection {
        explain::objection(&self.records, place, at, others, what)
    }

    fn names(&self, which: &[usize]) -> String {
        explain::names(&self.records, which)
    }

    /// Takes the `session_keys` out of the history. This waits for the end of the run, because a key may get its
    /// lease after other operations have used it.
    fn set_session_keys_aside(&mut self) {
        let is_session = |key: &str| self.session_keys.contains(key);
        for (revision, keys) in &self.made {
            if keys.iter().all(|key| str::from_utf8(key).is_ok_and(is_session)) {
                self.foreign.revisions.insert(*revision);
            }
        }
        for record in &mut self.records {
            let outcome = record.answer.as_ref().map(|answer| &answer.outcome);
            let told = outcome.and_then(|outcome| Footprint::answered(&record.operation, outcome).ok().flatten());
            let footprints = [told, Footprint::unanswered(&record.operation)];
            let keys = footprints.iter().flatten().flat_map(Footprint::keys);
            record.session_keys = keys.filter(|key| is_session(key)).map(str::to_owned).collect();
        }
    }

    fn judge(&self) -> Result<(), Objection> {
        let holds = vec![Hold::AsTold; self.records.len()];
        let whole = Whole::new(cases(&self.records, &holds, Versions::All), &self.foreign);
        self.revisions_have_writers(&whole.cases)?;
        // These operations determine which keys are judged together. Refused writes are among them, so that the
        // objection can name a refused write that did take effect.
        let judged = self.records.iter().filter(|record| !is_serializable(&record.operation));
        let judged = judged.filter(|record| !is_read(&record.operation) || record.is_settled());
        let mut undecided = Vec::new();
        let mut failed = Vec::new();
        for mut keys in partition::groups(judged.map(|record| &record.operation)) {
            keys.retain(|key| !self.session_keys.contains(*key));
            let problem = Problem::new(&whole, &keys);
            match search(&problem, &mut self.budget.clone()) {
                Verdict::Linearizable => {}
                Verdict::Not => failed.push(keys),
                Verdict::Undecided => undecided.push((keys, problem)),
            }
        }
        if !failed.is_empty() {
            return Err(explain::explain(&self.records, &self.foreign, &failed, self.budget));
        }
        let Some((keys, problem)) = undecided.first() else { return Ok(()) };
        let open = problem.steps.iter().filter(|step| step.answered.is_none()).count();
        let story = format!(
            "in {2} steps the search found neither an order of the {0} operations ({open} of them open) on {1}, nor a \
             proof that there is none",
            problem.steps.len(),
            keys.join(" "),
            self.budget
        );
        Err(Objection { place: "undecided", story, undecided: true })
    }

    /// Checks the revisions that were not returned to any write. Each of them must have been made by an unanswered
    /// write, so there must be enough such writes. If a write is applied twice, there is one revision too many.
    fn revisions_have_writers(&self, cases: &[Case<'_>]) -> Result<(), Objection> {
        let mut floors: Vec<i64> = cases
            .iter()
            .filter(|case| !case.footprint.wrote.is_empty() && case.footprint.revision == 0)
            .map(|case| self.records[case.record].floor.0)
            .collect();
        floors.sort_unstable();
        let untold = (self.foreign.inherited.max(FIRST_REVISION) + 1..=self.highest.0)
            .filter(|revision| !self.revisions.contains_key(revision) && !self.foreign.revisions.contains(revision));
        for (nth, revision) in untold.enumerate() {
            if floors.get(nth).is_none_or(|floor| *floor >= revision) {
                let told = cases.iter().filter(|case| case.footprint.revision >= revision);
                let next = told.min_by_key(|case| case.footprint.revision).expect("a higher one was told").record;
                let what = format!("shows that revision {revision} exists, which no operation can have made");
                return Err(self.object("revision from nowhere", next, &[], &what));
            }
        }
        Ok(())
    }
}

impl Checker for Linearizability {
    fn name(&self) -> &'static str {
        "linearizability"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        if self.finished {
            return Ok(());
        }
        self.position += 1;
        let verdict = match seen {
            Seen::Asked { number, client, operation, .. } => {
                self.ask(now_us, *number, *client, operation);
                Ok(())
            }
            Seen::Answered { number, outcome, .. } => self.answer(now_us, *number, outcome),
            Seen::Inherits(contents) => {
                self.session_keys.extend(contents.rows.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()));
                self.foreign.inherited = contents.revision;
                Ok(())
            }
            Seen::Made { revision, events } => {
                let is_session = |key: &[u8]| {
                    let unasked = [restored::PREFIX, super::fairness::FLOOD_PREFIX];
                    ops::KEYS.iter().chain(&unasked).any(|prefix| key.starts_with(prefix.as_bytes()))
                };
                if !events.is_empty() && events.iter().all(|kv| is_session(&kv.key)) {
                    self.foreign.revisions.insert(*revision);
                } else if !events.is_empty() {
                    self.made.push((*revision, events.iter().map(|kv| Bytes::copy_from_slice(&kv.key)).collect()));
                }
                Ok(())
            }
            Seen::Over => {
                self.finished = true;
                self.set_session_keys_aside();
                self.judge()
            }
            _ => Ok(()),
        };
        self.finished |= verdict.is_err();
        verdict
    }
}

impl Record {
    /// Whether the client knows the outcome of this operation.
    fn is_settled(&self) -> bool {
        self.answer.as_ref().is_some_and(|answer| !matches!(answer.outcome, Outcome::Unknown { .. }))
    }

    fn is_refused(&self) -> bool {
        self.answer.as_ref().is_some_and(|answer| matches!(answer.outcome, Outcome::Refused { .. }))
    }
}

/// How a search treats a record. `explain` treats records as unanswered to find out which answers are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hold {
    AsTold,
    /// As if the operation had not been answered.
    Open,
    /// As if the operation had not been requested.
    Gone,
}

/// For which reads a search compares the versions of the keys, too, and not only their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Versions {
    All,
    /// Only the record with this index.
    Of(usize),
    None,
}

/// Builds the input of the search. Unanswered reads do not restrict the order, so they are left out.
fn cases<'a>(records: &'a [Record], holds: &[Hold], versions: Versions) -> Vec<Case<'a>> {
    let mut cases = Vec::new();
    for (at, record) in records.iter().enumerate().filter(|(_, record)| !is_serializable(&record.operation)) {
        let told = record.answer.as_ref().filter(|_| record.is_settled() && holds[at] == Hold::AsTold);
        let footprint = match (holds[at], told) {
            (Hold::Gone, _) => None,
            (_, Some(answer)) => {
                Footprint::answered(&record.operation, &answer.outcome).expect("looked at when it came")
            }
            (_, None) => Footprint::unanswered(&record.operation),
        };
        let Some(mut footprint) = footprint else { continue };
        let is_judged = |key: &str| record.session_keys.iter().all(|aside| aside != key);
        footprint.saw.retain(|saw| is_judged(saw.key));
        footprint.wrote.retain(|(key, _)| is_judged(key));
        if versions != Versions::All && versions != Versions::Of(at) {
            footprint.saw.iter_mut().for_each(|saw| saw.version = None);
        }
        let answered = told.map(|answer| answer.position);
        cases.push(Case { record: at, asked: record.asked, answered, footprint });
    }
    cases
}

fn is_read(operation: &Operation) -> bool {
    matches!(operation, Operation::Get { .. } | Operation::Range { .. })
}

fn is_serializable(operation: &Operation) -> bool {
    matches!(operation, Operation::Get { serializable: true, .. } | Operation::Range { serializable: true, .. })
}
