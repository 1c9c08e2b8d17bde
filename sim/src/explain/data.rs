//! The data of the picture as compact JSON: flat arrays of numbers, differences instead of absolute times, and
//! every trace line only once.
//!
//! `model.js` reads this JSON. Times are virtual microseconds. A lane is an index into `members`. A line is the
//! number of a trace line, counted from 1. `messages` and `states` are flat arrays: they contain the values of all
//! items, one item after the other. In these two, a value with `+` is the difference from the previous item.
//!
//! ```text
//! name, end   the scenario's name; the end of the run
//! core, rest  the start of the liveness phase and of the final phase; null for a phase that was not reached
//! members     [id, …]
//! kinds       [name, …]: the types of messages; a kind in `messages` is an index into this array
//! roles       [name, …]: a role in `states` is an index into this array
//! messages    from lane, to lane, kind, +time sent, delay (-1: did not arrive), +line; in the order of sending
//! texts       {n: text}: the text of message n (counted from 0), if its trace line does not contain the text
//! states      lane, role, term, commit, applied, +time, +line; in the order of time
//! processes   [lane, from, to, why it ended, line] for each process; `to` is null if it ran until the end
//! faults      [from, to, [lane, …], kind, text, line]
//! operations  [number, client, lane, from, to, whether its outcome is unknown, text, done|read|refused|unknown,
//!             outcome, line]; a write or a lease of an application has the number 0, and its lane's name as client
//! output      [time, text, line] for each line that the command of a real run has printed
//! lines       the trace; a line that was omitted to save space is ""
//! verdict     {word, named: [[number of an operation, its part in the failure], …]}
//! focus       [from, to]: the time span that shows the failure
//! delay       the median time that a message takes
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{focus, mark, output, push};
use crate::history::Outcome;
use crate::report::Report;
use crate::timeline::{Bar, Span, Timeline};

/// If the trace is longer than this, lines that the picture does not refer to are omitted, the earliest first.
const LINES_BYTES: usize = 4_500_000;

pub(super) fn json(scenario_name: &str, report: &Report, timeline: &Timeline) -> String {
    let members = members(timeline);
    let lane = |id: u64| members.binary_search(&id).expect("every member has a lane") as i64;
    let kinds = names(timeline.messages.iter().map(|arrow| arrow.kind));
    let roles = names(timeline.roles.iter().map(|change| change.role));
    let place = |names: &[&str], name: &str| names.binary_search(&name).expect("every name is listed") as i64;

    let (mut messages, mut texts, mut before) = (Vec::new(), BTreeMap::new(), (0, 0));
    for (nth, arrow) in sorted(&timeline.messages, |arrow| (arrow.sent_us, arrow.line)).into_iter().enumerate() {
        let took = arrow.arrived_us.map_or(-1, |at| difference(at, arrow.sent_us));
        let (at, line) = (difference(arrow.sent_us, before.0), difference(arrow.line, before.1));
        messages.extend([lane(arrow.from), lane(arrow.to), place(&kinds, arrow.kind), at, took, line]);
        if !told(timeline, arrow.line).contains(&arrow.text) {
            texts.insert(nth, &arrow.text);
        }
        before = (arrow.sent_us, arrow.line);
    }
    let (mut states, mut before) = (Vec::new(), (0, 0));
    for change in sorted(&timeline.roles, |change| (change.at_us, change.line)) {
        let [term, commit, applied] = [change.term, change.commit, change.applied].map(u64::cast_signed);
        let (at, line) = (difference(change.at_us, before.0), difference(change.line, before.1));
        states.extend([lane(change.member), place(&roles, change.role), term, commit, applied, at, line]);
        before = (change.at_us, change.line);
    }
    let processes = sorted(&timeline.processes, |run| (run.from_us, run.line)).into_iter().map(|run| {
        json!([lane(run.member), run.from_us, run.to_us, run.to_us.map_or("", |_| &run.ended_by), run.line])
    });
    let faults = faults(timeline).into_iter().map(|fault| {
        let lanes: Value = fault.members.iter().map(|id| lane(*id)).collect();
        json!([fault.from_us, fault.to_us, lanes, fault.kind, fault.text, fault.line])
    });
    let (ends, left_out) = (ends(timeline), left_out(timeline));
    // Beside an application, the scenario's reads only measure the availability.
    let is_shown = |span: &&Span| timeline.deeds.is_none() || !span.operation.is_read() || mark(report, span).is_some();
    let deeds = timeline.deeds.iter().flatten();
    let deeds =
        deeds.map(|it| json!([0, it.lane, lane(it.member), it.from_us, it.to_us, false, it.text, "done", "", it.line]));
    let spans = sorted(&timeline.operations, |span| (span.from_us, span.number));
    let operations = spans.into_iter().filter(is_shown).map(|span| {
        let Span { number, client, member, from_us, to_us, operation, outcome, line, .. } = span;
        let (text, word) = (operation.to_string(), outcome_word(outcome.as_ref()));
        let outcome = outcome.as_ref().map_or("open".into(), Outcome::to_string);
        json!([number, client, lane(*member), from_us, ends[number], to_us.is_none(), text, word, outcome, line])
    });
    let named = timeline.operations.iter().filter_map(|span| Some((span.number, mark(report, span)?)));
    let lines = (1..).zip(&timeline.lines).map(|(nth, line)| if left_out.contains(&nth) { "" } else { line.trim() });
    print(&json!({
        "name": scenario_name, "end": timeline.end_us, "core": timeline.core_us, "rest": timeline.rest_us,
        "focus": focus(report), "delay": usual_delay_us(timeline),
        "verdict": { "word": report.verdict.word(), "named": Vec::from_iter(named) },
        "members": members, "kinds": kinds, "roles": roles, "messages": messages, "texts": texts, "states": states,
        "processes": Vec::from_iter(processes), "faults": Vec::from_iter(faults),
        "output": Vec::from_iter(output::printed(timeline).map(|it| json!([it.at_us, it.text, it.line]))),
        "operations": Vec::from_iter(operations.chain(deeds)), "lines": Vec::from_iter(lines),
    }))
}

/// All faults, in the order in which the page lists them. The page's table of faults and its script identify a
/// fault by its index in this list.
pub(super) fn faults(timeline: &Timeline) -> Vec<&Bar> {
    sorted(&timeline.faults, |fault: &Bar| (fault.from_us, fault.line))
}

/// All members that need a lane: the initial members, and every other member that an event names.
pub(super) fn members(timeline: &Timeline) -> Vec<u64> {
    let mut ids: BTreeSet<u64> = (1..=timeline.members).collect();
    ids.extend(timeline.roles.iter().map(|change| change.member));
    ids.extend(timeline.processes.iter().map(|run| run.member));
    ids.extend(timeline.messages.iter().flat_map(|arrow| [arrow.from, arrow.to]));
    ids.extend(timeline.faults.iter().flat_map(|fault| fault.members.iter().copied()));
    ids.extend(timeline.operations.iter().map(|span| span.member));
    ids.extend(timeline.deeds.iter().flatten().map(|deed| deed.member));
    ids.into_iter().collect()
}

/// Number of an operation -> when its span ends in the picture. If the outcome of the operation is unknown, its
/// span ends when the client sends its next request, because the client has given up by then.
pub(super) fn ends(timeline: &Timeline) -> BTreeMap<u64, u64> {
    let mut next: BTreeMap<u64, u64> = BTreeMap::new();
    let mut ends = BTreeMap::new();
    for span in sorted(&timeline.operations, |span: &Span| (span.from_us, span.number)).into_iter().rev() {
        let next_us = next.insert(span.client, span.from_us).unwrap_or(timeline.end_us);
        ends.insert(span.number, span.to_us.unwrap_or(next_us.max(span.from_us)));
    }
    ends
}

/// The median delay of the messages that arrived. A message that did not arrive counts as lost only if it was sent
/// more than this delay before the end of the run. Otherwise it may still have been in flight.
pub(super) fn usual_delay_us(timeline: &Timeline) -> u64 {
    let mut delays: Vec<u64> =
        timeline.messages.iter().filter_map(|arrow| Some(arrow.arrived_us?.saturating_sub(arrow.sent_us))).collect();
    delays.sort_unstable();
    delays.get(delays.len() / 2).copied().unwrap_or(1_000)
}

/// A word for the outcome of an operation. It selects the colour of the operation and its text in the legend.
pub(super) fn outcome_word(outcome: Option<&Outcome>) -> &'static str {
    match outcome {
        Some(Outcome::Done { .. } | Outcome::Answer { .. }) => "done",
        Some(Outcome::Read { .. }) => "read",
        Some(Outcome::Refused { .. }) => "refused",
        Some(Outcome::Unknown { .. }) | None => "unknown",
    }
}

pub(super) fn sorted<T, K: Ord>(items: &[T], key: impl Fn(&T) -> K) -> Vec<&T> {
    let mut items: Vec<&T> = items.iter().collect();
    items.sort_by_key(|item| key(item));
    items
}

fn told(timeline: &Timeline, line: u64) -> &str {
    let nth = usize::try_from(line).ok().and_then(|line| line.checked_sub(1));
    nth.and_then(|nth| timeline.lines.get(nth)).map_or("", String::as_str)
}

/// The numbers of the trace lines that are omitted to limit the size of the page.
fn left_out(timeline: &Timeline) -> BTreeSet<u64> {
    let mut surplus = timeline.lines.iter().map(String::len).sum::<usize>().saturating_sub(LINES_BYTES);
    if surplus == 0 {
        return BTreeSet::new();
    }
    let mut needed: BTreeSet<u64> = timeline.messages.iter().map(|arrow| arrow.line).collect();
    needed.extend(timeline.roles.iter().map(|change| change.line));
    needed.extend(timeline.processes.iter().map(|run| run.line));
    needed.extend(timeline.faults.iter().map(|fault| fault.line));
    needed.extend(timeline.operations.iter().map(|span| span.line));
    let free = (1..).zip(&timeline.lines).filter(|(nth, _)| !needed.contains(nth));
    let leave = free.take_while(|(_, line)| {
        let is_too_much = surplus > 0;
        surplus = surplus.saturating_sub(line.len());
        is_too_much
    });
    leave.map(|(nth, _)| nth).collect()
}

fn names(all: impl Iterator<Item = &'static str>) -> Vec<&'static str> {
    all.collect::<BTreeSet<_>>().into_iter().collect()
}

fn difference(a: u64, b: u64) -> i64 {
    a.cast_signed().wrapping_sub(b.cast_signed())
}

/// Prints JSON that is safe inside a `<script>` element: it cannot begin a tag, a comment or an entity.
fn print(value: &Value) -> String {
    let field = |(name, value): (&String, &Value)| format!("\"{name}\":{}", print(value));
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(print)).join(",")),
        Value::Object(fields) => format!("{{{}}}", Vec::from_iter(fields.iter().map(field)).join(",")),
        Value::String(text) => string(text),
        other => other.to_string(),
    }
}

fn string(text: &str) -> String {
    let mut out = String::from('"');
    for c in text.chars() {
        let is_unsafe = c.is_control() || matches!(c, '<' | '&' | '\u{2028}' | '\u{2029}');
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if is_unsafe => push(&mut out, format_args!("\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out + "\""
}
