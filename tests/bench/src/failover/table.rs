//! Derives figures from the rounds, judges them, and prints Markdown.

use super::client::Request;
use super::rows::{Fault, Goal, Row};
use super::run::Round;
use crate::report::{median, whole};
use std::collections::{BTreeMap, BTreeSet};

pub struct Figure {
    what: &'static str,
    of_round: fn(&Round) -> f64,
    /// Combines the rounds.
    of_all: fn(&[f64]) -> f64,
}

/// Prints each row when it has been measured, and keeps what follows the table.
#[derive(Default)]
pub struct Table<'a> {
    /// The defaults come last.
    names: [&'a str; 3],
    goals: String,
    reasons: String,
    /// The rows that are worse, miss a goal, or could not be measured.
    bad_rows: BTreeSet<&'static str>,
    audited_puts: usize,
    applied_twice: usize,
    missing: usize,
}

pub const GAP: Figure = Figure { what: "time without a write, ms", of_round: gap_ms, of_all: median };
pub const WORST_GAP: Figure = Figure { what: "worst time without a write, ms", of_all: highest, ..GAP };
pub const FAILED: Figure = count("failed requests", |round| failures(affected(round)));
pub const FAILED_AT_HEALTHY: Figure = count("failed at healthy members", |round| failures(at_healthy(round)));
pub const ELECTIONS: Figure = count("elections", |round| round.elections as f64);
pub const LATE_PERCENT: Figure = count("% not answered in 0.5 s, at the worst member with a link", late_percent);
const LASTING: Figure = Figure { what: "lasting latency, ms", of_round: lasting_latency_ms, ..GAP };

/// Each with the noise of one round. [`RULE`] repeats these numbers.
const COLUMNS: [(Figure, f64); 7] = [
    (FAILED, 5.0),
    (FAILED_AT_HEALTHY, 5.0),
    (count("ended watches", |round| round.report.ended_watches.len() as f64), 0.0),
    (count("lost leases", |round| round.report.lost_leases.len() as f64), 1.0),
    (GAP, 100.0),
    (LASTING, 25.0),
    (Figure { what: "highest latency, ms", of_round: highest_latency_ms, ..GAP }, 250.0),
];
const NOISE_FACTOR: f64 = 1.25;
const RULE: &str = "\
The defaults are worse, and bold, where they exceed 1.25 times another contender's figure plus an allowance: 5 requests,
no watch, 1 lease, 100 ms without a write, 25 ms of lasting latency, 250 ms of highest latency. The allowance is divided
by the square root of the number of rounds.";

impl<'a> Table<'a> {
    pub fn begin(names: [&'a str; 3]) -> Table<'a> {
        println!("Each cell has {}. Counts are means of the rounds, and times are medians.", names.join(" / "));
        println!("{RULE}\n");
        println!("| fault | rounds | {} | worse than |", COLUMNS.map(|(figure, _)| figure.what).join(" | "));
        println!("| --- | ---: |{} --- |", " ---: |".repeat(COLUMNS.len()));
        Table { names, ..Table::default() }
    }

    pub fn add(&mut self, row: &Row, measured: &[Result<Vec<Round>, String>; 3]) {
        let rounds = measured.each_ref().map(|rounds| rounds.as_deref().unwrap_or_default());
        self.print_line(row, rounds);
        self.judge_goals(row, rounds);
        for (name, measured) in self.names.into_iter().zip(measured) {
            measured.iter().flatten().for_each(|round| self.add_audit(row, round));
            let reasons = measured.as_deref().map_or_else(|why| format!("NOT MEASURED: {why}"), reasons);
            if !reasons.is_empty() {
                self.reasons += &format!("* {}, {name}: {reasons}\n", row.name);
            }
        }
    }

    /// Returns whether all rows are good. The reasons of failures go to standard error.
    pub fn finish(self) -> bool {
        if !self.goals.is_empty() {
            print!("\n| fault | what | measured | goal | |\n| --- | --- | ---: | --- | --- |\n{}", self.goals);
        }
        let (puts, missing, twice) = (whole(self.audited_puts as f64), self.missing, self.applied_twice);
        println!("\nOf {puts} acknowledged puts, {missing} were missing at a member; {twice} puts were applied twice.");
        let bad_rows = Vec::from_iter(self.bad_rows).join(", ");
        match bad_rows.as_str() {
            "" => println!("In no row are the defaults worse, and all goals are held."),
            _ => println!("These rows do not pass: {bad_rows}."),
        }
        eprint!("\n{}", self.reasons);
        bad_rows.is_empty()
    }

    fn print_line(&mut self, row: &Row, rounds: [&[Round]; 3]) {
        let mut better = BTreeSet::new();
        let cells = COLUMNS.map(|(figure, noise)| {
            // Such a round ends with the recovery.
            if figure.what == LASTING.what && matches!(row.fault, Fault::Exit(_)) {
                return String::new();
            }
            let values = figure.of(rounds);
            let allowance = |other: usize| noise / (rounds[other].len().min(rounds[2].len()) as f64).sqrt();
            let others = (0..2).filter(|&other| values[2] > NOISE_FACTOR * values[other] + allowance(other));
            better.extend(others.clone().map(|other| self.names[other]));
            if others.count() > 0 { format!("**{}**", cell(values)) } else { cell(values) }
        });
        if rounds.iter().any(|rounds| rounds.is_empty()) {
            better.insert("NOT MEASURED");
        }
        let verdict = if better.is_empty() {
            "neither".to_owned()
        } else {
            self.bad_rows.insert(row.name);
            Vec::from_iter(better).join(", ")
        };
        let counts = rounds.map(|rounds| rounds.len() as f64);
        let counts = if counts == [counts[0]; 3] { whole(counts[0]) } else { cell(counts) };
        println!("| {} | {counts} | {} | {verdict} |", row.name, cells.join(" | "));
    }

    fn judge_goals(&mut self, row: &Row, rounds: [&[Round]; 3]) {
        for (figure, goal) in row.goals {
            let values = figure.of(rounds);
            let (goal, most) = match goal {
                Goal::AtMost(most) => (format!("at most {}", whole(*most)), *most),
                Goal::NoMoreThanA => (format!("no more than {}", self.names[0]), values[0]),
            };
            let verdict = if values[2] <= most {
                "held"
            } else {
                self.bad_rows.insert(row.name);
                "MISSED"
            };
            self.goals += &format!("| {} | {} | {} | {goal} | {verdict} |\n", row.name, figure.what, cell(values));
        }
    }

    fn add_audit(&mut self, row: &Row, round: &Round) {
        self.audited_puts += round.report.acknowledged_puts().count();
        self.applied_twice += round.audit.applied_twice;
        self.missing += round.audit.missing;
        if round.audit.applied_twice + round.audit.missing > 0 {
            self.bad_rows.insert(row.name);
        }
    }
}

impl Figure {
    /// NaN for a contender without rounds.
    fn of(&self, rounds: [&[Round]; 3]) -> [f64; 3] {
        rounds.map(|rounds| (self.of_all)(&rounds.iter().map(self.of_round).collect::<Vec<_>>()))
    }
}

/// The longest time without an acknowledged put. It need not be the first after the fault: followers still acknowledge
/// what was committed before.
pub fn gap_ms(round: &Round) -> f64 {
    let end = round.report.load_ended_ms;
    let times: Vec<f64> = round.report.acknowledged_puts().map(|put| put.ended_ms.min(end)).chain([end]).collect();
    times.windows(2).filter(|pair| pair[1] > 0.0).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
}

const fn count(what: &'static str, of_round: fn(&Round) -> f64) -> Figure {
    Figure { what, of_round, of_all: mean }
}

/// The requests that ended after the fault, except those that the fault's preparation had held up for a second.
fn affected(round: &Round) -> impl Iterator<Item = &Request> {
    round.report.requests.iter().filter(|request| request.ended_ms > 0.0 && request.due_ms > -1000.0)
}

fn at_healthy(round: &Round) -> impl Iterator<Item = &Request> {
    affected(round).filter(|request| request.member.is_some() && request.member != round.struck)
}

fn failures<'a>(requests: impl Iterator<Item = &'a Request>) -> f64 {
    requests.filter(|request| request.error.is_some()).count() as f64
}

/// The mean in the second half of a fault, when elections are over. A median would jump between the latency at the
/// leader and that at a follower.
fn lasting_latency_ms(round: &Round) -> f64 {
    let late = at_healthy(round).filter(|request| request.due_ms > round.report.load_ended_ms / 2.0);
    mean(&late.map(Request::latency_ms).collect::<Vec<_>>())
}

fn highest_latency_ms(round: &Round) -> f64 {
    at_healthy(round).map(Request::latency_ms).fold(f64::NAN, f64::max)
}

/// A struck leader has no link left, and does not count.
fn late_percent(round: &Round) -> f64 {
    let mut late = BTreeMap::<_, Vec<f64>>::new();
    for request in affected(round).filter(|request| request.due_ms > 0.0) {
        late.entry(request.member).or_default().push(if request.latency_ms() > 500.0 { 100.0 } else { 0.0 });
    }
    if round.struck == Some(round.leader) {
        late.remove(&round.struck);
    }
    late.values().map(|late| mean(late)).fold(f64::NAN, f64::max)
}

/// Counts the failures of all rounds by their reason.
fn reasons(rounds: &[Round]) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    let mut add = |kind, why, count| *counts.entry((kind, why)).or_default() += count;
    for round in rounds {
        // The last part of an error has no port numbers.
        let errors = affected(round).filter_map(|request| request.error.as_ref()?.rsplit(": ").next());
        errors.for_each(|why| add("requests", why, 1));
        round.report.ended_watches.iter().for_each(|why| add("watches", why, 1));
        round.report.lost_leases.iter().for_each(|why| add("leases", why, 1));
        add("puts", "APPLIED TWICE", round.audit.applied_twice);
        add("puts", "MISSING", round.audit.missing);
    }
    counts.retain(|_, count| *count > 0);
    counts.iter().map(|((kind, why), count)| format!("{count} {kind} `{why}`")).collect::<Vec<_>>().join(", ")
}

fn cell(values: [f64; 3]) -> String {
    let text = |value: f64| match value {
        _ if value.fract() == 0.0 => whole(value),
        ..0.1 => format!("{value:.2}"),
        0.1..10.0 => format!("{value:.1}"),
        _ => whole(value),
    };
    values.map(text).join(" / ")
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn highest(values: &[f64]) -> f64 {
    values.iter().copied().fold(f64::NAN, f64::max)
}
