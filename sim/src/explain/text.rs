//! A picture of a run for a terminal: one line for each important event, and one column for each member.
//!
//! ```text
//!     1.250000  *3/41   .       x       .       .       1 leads, term 3
//! ```
//!
//! The member that an event concerns is shown in full: `*3/41` is a leader in term 3 with commit index 41. The
//! other members are shown only by the symbol of their role or state, so that changes stand out. Routine events,
//! such as a new commit index, have no line. Successful operations have lines only if there are few operations, or
//! if the verdict names them.

use std::collections::BTreeMap;

use super::{data, mark, output, push};
use crate::report::{Report, Verdict};
use crate::timeline::{ProcessRun, Span, Timeline};
use crate::words::print_time;

const COLUMNS: usize = 120;
/// At most this many events are shown: the last ones of the run, which ends with the failure if there is one.
const EVENTS: usize = 60;
const TIME: usize = 14;
/// If a run has at most this many operations, each of them has a line. Otherwise successful operations are omitted,
/// unless the verdict names them.
const FEW_OPERATIONS: usize = 20;
/// The smallest width of the event column, however many members there are.
const LEAST_WORDS: usize = 30;

const LEGEND: &str =
    "* leader  ? candidate  ~ pre-candidate  . follower  z paused  x down; then term/commit of whom it is about";

/// An event, before it is formatted.
struct Event {
    at_us: u64,
    line: u64,
    /// The members that the event concerns.
    members: Vec<u64>,
    change: Change,
    words: String,
}

enum Change {
    None,
    /// If only the commit index has changed, the event is quiet: it has no line, but later lines show the new index.
    State {
        symbol: char,
        term: u64,
        commit: u64,
        is_quiet: bool,
    },
    Up,
    Down,
    Paused,
    Resumed,
}

#[derive(Clone, Copy, Default)]
struct Member {
    is_up: bool,
    /// The number of pauses that are in force.
    pauses: u64,
    symbol: Option<char>,
    term: u64,
    commit: u64,
}

/// The run as text of at most 120 columns. It ends with the verdict and its story.
pub fn text(report: &Report) -> String {
    let nothing = Timeline::default();
    let timeline = report.timeline.as_ref().unwrap_or(&nothing);
    let members = data::members(timeline);
    let rows = rows(report, timeline, &members);
    let skipped = rows.len().saturating_sub(EVENTS);

    let widest = rows.iter().flat_map(|(cells, _)| cells.iter().map(|cell| width(cell))).max().unwrap_or(0).max(3) + 2;
    let most = (COLUMNS - TIME - LEAST_WORDS).checked_div(members.len()).unwrap_or(0);
    let column = widest.min(most).max(2);
    let mut out = String::new();
    push(&mut out, format_args!("{LEGEND}\n\n"));
    let head: Vec<String> = members.iter().map(|id| pad(&id.to_string(), column)).collect();
    push_line(&mut out, &format!("{}{}event", pad("        time", TIME), head.concat()));
    if skipped > 0 {
        push_line(&mut out, &format!("{}({skipped} earlier events are not shown)", pad("         ...", TIME)));
    }
    for (cells, event) in &rows[skipped..] {
        let cells: Vec<String> = cells.iter().map(|cell| pad(cell, column)).collect();
        let time = format!("{:>5}.{:06}", event.at_us / 1_000_000, event.at_us % 1_000_000);
        push_line(&mut out, &format!("{}{}{}", pad(&time, TIME), cells.concat(), event.words));
    }
    out.push('\n');
    out.push_str(&ending(report, timeline));
    out
}

/// All events that have a line. Each comes with one cell for each member, which shows the member's state after the
/// event.
fn rows(report: &Report, timeline: &Timeline, members: &[u64]) -> Vec<(Vec<String>, Event)> {
    let mut events = states(timeline);
    runs(timeline, &mut events);
    faults(timeline, &mut events);
    snapshots(timeline, &mut events);
    operations(report, timeline, &mut events);
    for output::Printed { at_us, text, line } in output::printed(timeline) {
        events.push(event(at_us, line, Vec::new(), Change::None, format!("command: {text}")));
    }
    for (at_us, words) in [(timeline.core_us, "liveness phase: the core alone"), (timeline.rest_us, "all healed: rest")]
    {
        events.extend(at_us.map(|at_us| event(at_us, 0, Vec::new(), Change::None, format!("-- {words} --"))));
    }
    // Events at the same time are in the order of the trace, except that boots and the start of a phase come first.
    events.sort_by_key(|event| (event.at_us, event.line));

    let mut states: BTreeMap<u64, Member> = members.iter().map(|id| (*id, Member::default())).collect();
    let mut rows = Vec::new();
    for event in events {
        let mut is_news = !matches!(event.change, Change::State { is_quiet: true, .. });
        for id in &event.members {
            let member = states.get_mut(id).expect("every member has a lane");
            match event.change {
                Change::None => {}
                Change::State { symbol, term, commit, .. } => {
                    // A member always starts as a follower, so this first state needs no line after the line of the
                    // boot.
                    is_news &= member.symbol.is_some() || symbol != '.';
                    (member.symbol, member.term, member.commit) = (Some(symbol), term, commit);
                }
                Change::Up => {
                    // The boots at the start of the run have no line, because all initial members boot then.
                    is_news = event.at_us > 0;
                    *member = Member { is_up: true, ..Member::default() };
                }
                Change::Down => *member = Member::default(),
                Change::Paused => member.pauses += 1,
                Change::Resumed => member.pauses = member.pauses.saturating_sub(1),
            }
        }
        if is_news {
            let cells = members.iter().map(|id| states[id].cell(event.members.contains(id))).collect();
            rows.push((cells, event));
        }
    }
    rows
}

impl Member {
    fn cell(&self, is_full: bool) -> String {
        let symbol = match self {
            Member { is_up: false, .. } => 'x',
            Member { pauses: 1.., .. } => 'z',
            Member { symbol, .. } => symbol.unwrap_or('.'),
        };
        match is_full && self.is_up && self.symbol.is_some() {
            true => format!("{symbol}{}/{}", self.term, self.commit),
            false => symbol.to_string(),
        }
    }
}

fn event(at_us: u64, line: u64, members: Vec<u64>, change: Change, words: String) -> Event {
    Event { at_us, line, members, change, words }
}

fn states(timeline: &Timeline) -> Vec<Event> {
    let mut last: BTreeMap<u64, (&str, u64)> = BTreeMap::new();
    let mut events = Vec::new();
    for state in data::sorted(&timeline.roles, |state| (state.at_us, state.line)) {
        let (id, term, commit) = (state.member, state.term, state.commit);
        let (symbol, word) = match state.role {
            "StateLeader" => ('*', "leads"),
            "StateCandidate" => ('?', "is a candidate"),
            "StatePreCandidate" => ('~', "asks for pre-votes"),
            _ => ('.', "follows"),
        };
        let is_quiet = last.insert(id, (state.role, term)) == Some((state.role, term));
        let change = Change::State { symbol, term, commit, is_quiet };
        let words = format!("{id} {word}, term {term}");
        events.push(event(state.at_us, state.line, vec![id], change, words));
    }
    events
}

fn runs(timeline: &Timeline, events: &mut Vec<Event>) {
    for run in data::sorted(&timeline.processes, |run: &ProcessRun| (run.from_us, run.line)) {
        let words = format!("{} boots", run.member);
        // The first state of the process has the same time as the boot. Line 0 sorts the boot before this state.
        events.push(event(run.from_us, 0, vec![run.member], Change::Up, words));
        if let Some(to_us) = run.to_us {
            let words = format!("{} is down: {}", run.member, run.ended_by);
            events.push(event(to_us, run.line, vec![run.member], Change::Down, words));
        }
    }
}

fn faults(timeline: &Timeline, events: &mut Vec<Event>) {
    for fault in data::faults(timeline) {
        let is_pause = fault.kind == "pause";
        let change = |change| if is_pause { change } else { Change::None };
        let words = format!("! {}", fault.text);
        events.push(event(fault.from_us, fault.line, fault.members.clone(), change(Change::Paused), words));
        // A fault that lasts until the end of the run has no line for its end.
        if fault.to_us > fault.from_us && fault.to_us < timeline.end_us {
            let words = format!("! over after {}: {}", print_time(fault.to_us - fault.from_us), fault.text);
            events.push(event(fault.to_us, fault.line, fault.members.clone(), change(Change::Resumed), words));
        }
    }
}

fn snapshots(timeline: &Timeline, events: &mut Vec<Event>) {
    for arrow in timeline.messages.iter().filter(|arrow| arrow.kind == "MsgSnap") {
        let fate = if arrow.arrived_us.is_some() { "" } else { ", which does not arrive" };
        let words = format!("{} sends {} a snapshot{fate}", arrow.from, arrow.to);
        events.push(event(arrow.sent_us, arrow.line, vec![arrow.from, arrow.to], Change::None, words));
    }
}

/// Adds the events of operations that were refused or have an unknown outcome, and of all operations that the
/// verdict names. If there are only a few operations, adds all of them.
fn operations(report: &Report, timeline: &Timeline, events: &mut Vec<Event>) {
    let ends = data::ends(timeline);
    let is_short = timeline.operations.len() <= FEW_OPERATIONS;
    for span in data::sorted(&timeline.operations, |span: &Span| (span.from_us, span.number)) {
        let mark = mark(report, span);
        let word = data::outcome_word(span.outcome.as_ref());
        if mark.is_none() && !is_short && !matches!(word, "refused" | "unknown") {
            continue;
        }
        let (number, client, operation) = (span.number, span.client, &span.operation);
        let head = format!("#{number} client {client} at {}: {operation}", span.member);
        if let Some(mark) = mark {
            let words = format!(">> {head}   [{mark}]");
            events.push(event(span.from_us, span.line, vec![span.member], Change::None, words));
        }
        let Some(outcome) = &span.outcome else { continue };
        let words = match mark {
            Some(mark) => format!("<< #{number} {outcome}   [{mark}]"),
            None => format!("{head}: {outcome}"),
        };
        let told_us = span.told_us.unwrap_or(ends[&span.number]);
        events.push(event(told_us, span.line, vec![span.member], Change::None, words));
    }
}

fn ending(report: &Report, timeline: &Timeline) -> String {
    let mut out = String::new();
    let at = timeline.end_us;
    let (s, us) = (at / 1_000_000, at % 1_000_000);
    match &report.verdict {
        Verdict::Ok => push(&mut out, format_args!("{s:>5}.{us:06}  ok\n")),
        Verdict::Limit(met) => {
            push_line(&mut out, &format!("{s:>5}.{us:06}  LIMIT of the fault model"));
            wrap(&mut out, &met.to_string());
        }
        Verdict::Fail { checker, place, story } => {
            push_line(&mut out, &format!("{s:>5}.{us:06}  FAIL {checker}: {place}"));
            wrap(&mut out, story);
        }
        Verdict::Unknown { checker, story } => {
            push_line(&mut out, &format!("{s:>5}.{us:06}  UNKNOWN: {checker} could not decide"));
            wrap(&mut out, story);
        }
    }
    out
}

/// Appends a story. It is wrapped at blanks, and indented so that it stands to the right of the time column.
fn wrap(out: &mut String, story: &str) {
    for line in story.lines() {
        let mut row = String::new();
        for word in line.split_whitespace() {
            if !row.is_empty() && TIME + width(&row) + 1 + width(word) > COLUMNS {
                push_line(out, &format!("{}{row}", pad("", TIME)));
                row.clear();
            }
            if !row.is_empty() {
                row.push(' ');
            }
            row.push_str(word);
        }
        push_line(out, &format!("{}{row}", pad("", TIME)));
    }
}

/// Appends a line. Control characters, which a terminal might interpret, are replaced, and long lines are
/// truncated.
fn push_line(out: &mut String, line: &str) {
    let plain: Vec<char> = line.trim_end().chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect();
    if plain.len() > COLUMNS {
        out.extend(&plain[..COLUMNS - 1]);
        out.push('…');
    } else {
        out.extend(&plain);
    }
    out.push('\n');
}

fn pad(text: &str, columns: usize) -> String {
    format!("{text:columns$.most$}", most = columns.saturating_sub(1))
}

fn width(text: &str) -> usize {
    text.chars().count()
}
