//! Explains why a history is not linearizable, and names as few operations as possible.
//!
//! The history is reduced in two ways, by repeated searches for a valid order of its operations:
//!
//! * By time: every prefix of a linearizable history is linearizable. So there is a first answer with which the
//!   history stops being linearizable. The operation that received this answer is at fault.
//! * By knowledge: the other operations are treated as if they had not been answered, some of them at a time. This
//!   only allows more orders. (A read without an answer does not restrict the order at all.) If there is still no
//!   valid order, the answers of these operations are not needed to show the fault.
//!
//! The objection names the operation at fault, and the operations whose answers are needed. A search may exhaust
//! its budget before it is clear whether the answers that were left out are needed. They then count as needed, and
//! the objection names more operations than necessary.

use std::collections::BTreeSet;

use super::model::ForeignRevisions;
use super::model::{Case, Problem, What, Whole};
use super::search::{Verdict, search};
use super::{Hold, Record, Versions, cases, is_read};
use crate::check::Objection;
use crate::history::{Operation, Outcome};

/// After the reduction by time, each search is limited to `budget / SHARE` steps, or to twice the steps in which
/// that reduction last proved that there is no valid order, whichever is more. Together, these later searches may
/// use `budget` steps. In this sum, every operation that a search has to order counts as one more step.
const SHARE: u64 = 40;
/// The maximal number of needed operations that the objection names. If there are more, it names the latest ones.
/// There can be many if the reduction has exhausted its budget.
const NAMED: usize = 6;

/// Explains why there is no valid order. `failed` contains the groups of keys whose operations cannot be ordered.
pub(super) fn explain(records: &[Record], foreign: &ForeignRevisions, failed: &[Vec<&str>], budget: u64) -> Objection {
    let mut why = Why {
        records,
        foreign,
        keys: &failed[0],
        versions: Versions::All,
        lean: false,
        only: None,
        each: budget,
        left: u64::MAX,
        proof: 0,
    };
    let mut first = usize::MAX;
    for keys in failed {
        let before = std::mem::replace(&mut why.keys, keys);
        let cut = why.first_failing_answer();
        if cut < first {
            first = cut;
        } else {
            why.keys = before;
        }
    }
    (why.each, why.left) = ((budget / SHARE).max(2 * why.proof), budget);
    let mut holds = until(records, first);
    let answered_at = |record: &Record| record.answer.as_ref().map(|answer| answer.position);
    let at = records.iter().position(|record| answered_at(record) == Some(first)).expect("an answer has a record");

    if let Some(refused) = why.refused_that_took_effect(&holds) {
        let what = format!(
            "{} ({}), which needs the effect of {}",
            why.claim(&records[at]),
            times(&records[at]),
            names(records, &[refused])
        );
        return objection(records, "refused write took effect", at, &[refused], &what);
    }
    let place = why.place(at, &holds);
    why.forget(at, &mut holds);
    let (sources, mut others) = why.sources(at, why.needed(at, &holds));
    let more = others.len().saturating_sub(NAMED);
    others.drain(..more);
    let mut what = format!("{} ({})", why.claim(&records[at]), times(&records[at]));
    if !sources.is_empty() {
        what += &format!(", what {} wrote", names(records, &sources));
    }
    let completed = |other: &usize| {
        let answer = records[*other].answer.as_ref().filter(|_| records[*other].is_settled());
        answer.is_some_and(|answer| answer.position < records[at].asked)
    };
    what += &match names(records, &others) {
        _ if others.is_empty() => ", which no order allows".to_owned(),
        names if others.iter().all(completed) => format!(", though {names} had completed before it was asked"),
        names => format!(", and no order allows that together with {names}"),
    };
    if more > 0 {
        what += &format!(" and {more} more");
    }
    objection(records, place, at, &[sources, others].concat(), &what)
}

/// Builds the objection to the answer of the operation `at`; `what` describes this answer. `others` are the other
/// operations that are involved. The text ends with the numbers of all these operations, so that pictures of the
/// run can highlight them.
pub(super) fn objection(records: &[Record], place: &'static str, at: usize, others: &[usize], what: &str) -> Objection {
    let record = &records[at];
    let numbers: BTreeSet<u64> = others.iter().chain([&at]).map(|at| records[*at].number).collect();
    let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
    let (number, client) = (record.number, record.client);
    Objection::new(place, format!("operation {number} of client {client} {what}; operations: {}", numbers.join(" ")))
}

/// Describes operations, for example as
/// `operation 12 of client 1 (put k=1.7 at revision 40, asked at 2.000s, answered at 2.100s)`.
pub(super) fn names(records: &[Record], which: &[usize]) -> String {
    let name = |record: &Record| {
        format!("operation {} of client {} ({}, {})", record.number, record.client, claim(record, None), times(record))
    };
    which.iter().map(|at| name(&records[*at])).collect::<Vec<_>>().join(" and ")
}

struct Why<'a> {
    records: &'a [Record],
    foreign: &'a ForeignRevisions,
    keys: &'a [&'a str],
    versions: Versions,
    /// Whether searches leave out the unanswered writes that no operation can have read: see [`Problem::lean`].
    lean: bool,
    /// If set, a record and a key: of all keys that the record has read, searches compare only this one.
    only: Option<(usize, &'a str)>,
    /// The budget of each search.
    each: u64,
    /// What is left of the budget that all searches share.
    left: u64,
    /// The number of steps in the last search that proved that there is no valid order.
    proof: u64,
}

impl<'a> Why<'a> {
    fn verdict(&mut self, holds: &[Hold]) -> Verdict {
        if self.left == 0 {
            return Verdict::Undecided;
        }
        let mut cases: Vec<Case<'a>> = cases(self.records, holds, self.versions);
        if let Some((record, key)) = self.only {
            let footprint =
                &mut cases.iter_mut().find(|case| case.record == record).expect("it was answered").footprint;
            footprint.saw.retain(|saw| saw.key == key);
            footprint.interval = None;
            if footprint.saw.is_empty() {
                footprint.saw.push(super::model::Saw { key, what: What::Nothing, version: None });
            }
        }
        let may = self.each.min(self.left);
        let mut budget = may;
        let whole = Whole::new(cases, self.foreign);
        let problem = if self.lean { Problem::lean(&whole, self.keys) } else { Problem::new(&whole, self.keys) };
        let verdict = search(&problem, &mut budget);
        self.left = self.left.saturating_sub(may - budget + problem.steps.len() as u64);
        if verdict == Verdict::Not {
            self.proof = may - budget;
        }
        verdict
    }

    fn fails(&mut self, holds: &[Hold]) -> bool {
        self.verdict(holds) == Verdict::Not
    }

    /// The position of the first answer with which there is no valid order.
    fn first_failing_answer(&mut self) -> usize {
        let records = self.records;
        let mut answers: Vec<usize> =
            records.iter().filter(|r| r.is_settled()).filter_map(|r| r.answer.as_ref()).map(|a| a.position).collect();
        answers.sort_unstable();
        let (mut passes, mut fails) = (0, answers.len() - 1);
        while passes < fails {
            let middle = (passes + fails) / 2;
            if self.fails(&until(records, answers[middle])) {
                fails = middle;
            } else {
                passes = middle + 1;
            }
        }
        answers[fails]
    }

    /// Finds a refused write that explains the fault: there would be a valid order if this write had taken effect.
    fn refused_that_took_effect(&mut self, holds: &[Hold]) -> Option<usize> {
        let asked = |at: &usize| self.records[*at].is_refused() && holds[*at] == Hold::AsTold;
        let refused: Vec<usize> = (0..self.records.len()).filter(asked).collect();
        refused.into_iter().find(|at| {
            let mut holds = holds.to_vec();
            holds[*at] = Hold::Open;
            self.verdict(&holds) == Verdict::Linearizable
        })
    }

    /// Returns the `place` of the objection. Also sets `versions`, `lean` and `only`, so that the following
    /// searches compare no more than is needed to show the fault.
    fn place(&mut self, at: usize, holds: &[Hold]) -> &'static str {
        let operation = &self.records[at].operation;
        self.versions = Versions::None;
        if !self.fails(holds) {
            self.versions = Versions::Of(at);
            self.lean = true;
            if !self.fails(holds) {
                (self.versions, self.lean) = (Versions::All, false);
            }
            return "wrong version";
        }
        self.lean = true;
        self.lean = self.fails(holds);
        let keys = self.keys;
        match operation {
            Operation::Get { key, .. } if keys.contains(&key.as_str()) => "stale read",
            Operation::Range { key, end, .. } => {
                for key in keys.iter().filter(|k| key.as_str() <= **k && **k < end.as_str()) {
                    self.only = Some((at, key));
                    if self.fails(holds) {
                        return "stale read";
                    }
                }
                self.only = None;
                "torn read"
            }
            _ if is_read(operation) => "not linearizable",
            _ => "lost update",
        }
    }

    /// Treats operations as unanswered if their answers are not needed to show the fault. Reads are tried first,
    /// because searches are shorter without them. Then come the writes that have no key in common with the
    /// operation `at`, and then the other writes.
    fn forget(&mut self, at: usize, holds: &mut Vec<Hold>) {
        let all = cases(self.records, holds, Versions::All);
        let mine: BTreeSet<&str> =
            all.iter().filter(|c| c.record == at).flat_map(|case| case.footprint.keys()).collect();
        let near = |case: &&Case<'_>| case.footprint.keys().any(|key| mine.contains(key));
        let near: BTreeSet<usize> = all.iter().filter(near).map(|case| case.record).collect();
        let (reads, writes): (Vec<usize>, Vec<usize>) =
            self.needed(at, holds).into_iter().partition(|other| is_read(&self.records[*other].operation));
        let (near, far) = writes.into_iter().partition(|other| near.contains(other));
        for which in [reads, far, near] {
            self.forget_among(which, holds);
        }
    }

    /// Tries to treat all these operations as unanswered at once, then one half at a time, one quarter, and so on.
    fn forget_among(&mut self, mut which: Vec<usize>, holds: &mut Vec<Hold>) {
        let mut size = which.len();
        while size > 0 {
            for chunk in which.chunks(size) {
                let mut less = holds.clone();
                chunk.iter().for_each(|other| less[*other] = Hold::Open);
                if self.fails(&less) {
                    *holds = less;
                }
            }
            which.retain(|other| holds[*other] == Hold::AsTold);
            size = if size == 1 { 0 } else { size.div_ceil(2).min(which.len()) };
        }
    }

    /// The operations except `at` whose answers still restrict the order.
    fn needed(&self, at: usize, holds: &[Hold]) -> Vec<usize> {
        let says = |other: &usize| {
            let record = &self.records[*other];
            let told = holds[*other] == Hold::AsTold && record.is_settled() && !record.is_refused();
            *other != at && told && !super::is_serializable(&record.operation)
        };
        (0..self.records.len()).filter(says).collect()
    }

    /// Returns the operations that wrote what `at` has read, and separately the other needed operations. The
    /// writers are named even if their answers are not needed, because the user will ask where the values came
    /// from. If `at` has read many keys, only transfers count as writers, because `at` may have seen a part of a
    /// transfer.
    fn sources(&self, at: usize, needed: Vec<usize>) -> (Vec<usize>, Vec<usize>) {
        let all = cases(self.records, &vec![Hold::AsTold; self.records.len()], Versions::All);
        let saw: Vec<_> = all.iter().filter(|case| case.record == at).flat_map(|case| &case.footprint.saw).collect();
        let many = self.only.is_none() && matches!(self.records[at].operation, Operation::Range { .. });
        let wrote_it = |case: &&Case<'_>| {
            case.footprint.wrote.iter().any(|(key, value)| {
                let seen = saw.iter().any(|saw| saw.key == *key && value.is_some_and(|v| saw.what == What::Value(v)));
                seen && self.only.is_none_or(|(_, only)| only == *key)
            })
        };
        let is_fit = |other: &usize| {
            *other != at && (!many || matches!(self.records[*other].operation, Operation::Transfer { .. }))
        };
        let sources: Vec<usize> = all.iter().filter(wrote_it).map(|case| case.record).filter(is_fit).collect();
        let others = needed.into_iter().filter(|other| !sources.contains(other)).collect();
        (sources, others)
    }

    fn claim(&self, record: &Record) -> String {
        claim(record, self.only.map(|(_, key)| key))
    }
}

/// Reduces the history to the requests and answers up to and including this position.
fn until(records: &[Record], position: usize) -> Vec<Hold> {
    let hold = |record: &Record| match &record.answer {
        _ if record.asked > position => Hold::Gone,
        Some(answer) if answer.position > position => Hold::Open,
        _ => Hold::AsTold,
    };
    records.iter().map(hold).collect()
}

/// Describes what an operation did according to its answer, for example `read k=1.4 at revision 40`. If `only` is
/// set, the result of a range request is reduced to this key.
pub(super) fn claim(record: &Record, only: Option<&str>) -> String {
    let pair = |(key, value): &(String, Option<String>)| format!("{key}={}", value.as_deref().unwrap_or("-"));
    let pairs = |found: &[(String, Option<String>)]| found.iter().map(pair).collect::<Vec<_>>().join(" ");
    let outcome = record.answer.as_ref().map(|answer| &answer.outcome);
    let (revision, succeeded, found) = match outcome {
        Some(Outcome::Done { revision, succeeded, found }) => (*revision, *succeeded, found.as_slice()),
        Some(Outcome::Read { revision, found, .. }) => (*revision, true, found.as_slice()),
        _ => (0, true, [].as_slice()),
    };
    let what = match &record.operation {
        Operation::Put { key, value } => format!("put {key}={value}"),
        Operation::Delete { key } => {
            format!("deleted {}", if found.is_empty() { format!("{key}=-") } else { pairs(found) })
        }
        Operation::Get { .. } => format!("read {}", pairs(found)),
        Operation::Range { key, end, .. } => match only {
            Some(only) => {
                let value = found.iter().find(|(key, _)| key == only).and_then(|(_, value)| value.clone());
                format!("read {}", pair(&(only.to_owned(), value)))
            }
            None => format!("read [{}] from {key} to {end}", pairs(found)),
        },
        Operation::Cas { key, old, new } => {
            let old = old.as_deref().unwrap_or("-");
            match succeeded {
                true => format!("swapped {key}={old} for {new}"),
                false => format!("found {} where it compared with {old}", pairs(found)),
            }
        }
        Operation::Transfer { from, to } => match succeeded {
            true => {
                let to: Vec<String> = to.iter().map(|(key, value)| format!("{key}={value}")).collect();
                format!("swapped {} for {}", pairs(from), to.join(" "))
            }
            false => format!("found {} where it compared with {}", pairs(found), pairs(from)),
        },
        Operation::Compact { revision } => format!("compacted {revision}"),
        aside => aside.to_string(),
    };
    if revision == 0 { what } else { format!("{what} at revision {revision}") }
}

pub(super) fn times(record: &Record) -> String {
    let seconds = |us: u64| format!("{}.{:03}s", us / 1_000_000, us / 1_000 % 1_000);
    match record.answer.as_ref().filter(|_| record.is_settled()) {
        Some(answer) if record.is_refused() => {
            format!("asked at {}, refused at {}", seconds(record.asked_us), seconds(answer.us))
        }
        Some(answer) => format!("asked at {}, answered at {}", seconds(record.asked_us), seconds(answer.us)),
        None => format!("asked at {}, never answered", seconds(record.asked_us)),
    }
}
