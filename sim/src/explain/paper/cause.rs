//! The few messages behind a failure, or behind the longest gap, as a sequence diagram in logical time.
//!
//! Rules choose the messages; no experiment proves that each is needed. In the order of their rank:
//!
//! 1. appends and acknowledgements at the index of an entry that the verdict names;
//! 2. messages that arrive much later than usual, or a second time;
//! 3. the votes of the last election;
//! 4. requests for votes and pre-votes that arrive and get no answer, and rejections of such requests;
//! 5. messages of a member while it serves an operation that the verdict names;
//! 6. lost messages, unless their receiver is down.
//!
//! Of those with the same rank, link and type, only the first is drawn. Lost ones, and those for a read, count as
//! types of their own.

use std::collections::BTreeSet;

use super::canvas::{BLUE, Canvas, DIM, GRID, INK, ORANGE, RED, WHITE};
use super::{members, runs, seconds};
use crate::explain::{gap_us, mark};
use crate::figures::NOT_COUNTED;
use crate::report::{Run, Verdict};
use crate::timeline::{Arrow, Span, Timeline};

const MESSAGES: usize = 16;
const NOTES: usize = 8;
const LATE_US: u64 = 100_000;
const ROW: f64 = 22.0;
const LABELS: f64 = 370.0;

enum Row<'a> {
    Sent(&'a Arrow),
    Late(&'a Arrow),
    Unanswered(&'a Arrow),
    /// An event of a member, or of the cluster, with its colour.
    Note(Option<u64>, &'static str, String),
}

pub fn cause(run: &Run) -> String {
    let nothing = Timeline::default();
    let rows = rows(run, run.report.timeline.as_ref().unwrap_or(&nothing));
    let gap = format!("The longest gap, {}", seconds(run.figures.all.longest_gap_us()));
    let gap = if run.figures.are_counted { gap } else { format!("The longest gap: {NOT_COUNTED}") };
    let title = run.report.verdict.signature().unwrap_or(gap);
    let (members, mut canvas) = (members(run), Canvas::default());
    canvas.title(20.0, &title);
    let pitch = (LABELS - 120.0) / (members.len().max(2) - 1) as f64;
    let x = |member: u64| 96.0 + members.iter().position(|id| *id == member).unwrap_or(0) as f64 * pitch;
    let y = |row: usize| 76.0 + row as f64 * ROW;
    for member in &members {
        canvas.line(&[(x(*member), 46.0), (x(*member), y(rows.len()))], GRID);
        canvas.circle((x(*member), 46.0), 11.0, WHITE, INK);
        canvas.centred((x(*member), 50.0), INK, &member.to_string());
    }
    for (nth, (at_us, row)) in rows.iter().enumerate() {
        let here = |member: u64| (x(member), y(nth));
        let (colour, label) = match row {
            Row::Sent(arrow) if arrow.arrived_us.is_none() => {
                let end = (x(arrow.to) + (x(arrow.from) - x(arrow.to)).signum() * pitch / 3.0, y(nth));
                canvas.line(&[here(arrow.from), end], RED);
                canvas.cross(end, RED);
                (RED, format!("lost: {}", arrow.text))
            }
            Row::Sent(arrow) if is_late(run, arrow) => (INK, arrow.text.clone()),
            Row::Sent(arrow) => {
                canvas.arrow(here(arrow.from), here(arrow.to), INK);
                (INK, arrow.text.clone())
            }
            Row::Unanswered(arrow) => {
                canvas.arrow(here(arrow.from), here(arrow.to), RED);
                (RED, format!("arrives, but gets no answer: {}", arrow.text))
            }
            Row::Late(arrow) => {
                let sent = rows.iter().position(|row| matches!(row.1, Row::Sent(sent) if sent.line == arrow.line));
                canvas.arrow((x(arrow.from), y(sent.unwrap_or(nth))), here(arrow.to), ORANGE);
                let is_copy = run.details.copies.iter().any(|copy| std::ptr::eq(copy, *arrow));
                (INK, format!("arrives {}: {}", if is_copy { "again" } else { "late" }, arrow.text))
            }
            Row::Note(member, colour, text) => {
                member.iter().for_each(|member| canvas.circle(here(*member), 4.0, colour, colour));
                (*colour, text.clone())
            }
        };
        canvas.ending((70.0, y(nth) + 4.0), DIM, &format!("{:.3} s", *at_us as f64 / 1e6));
        canvas.text((LABELS, y(nth) + 4.0), colour, &label);
    }
    let legend = [
        (INK, "message"),
        (ORANGE, "late or repeated"),
        (RED, "lost or unanswered"),
        (BLUE, "leader or client"),
        (DIM, "fault"),
    ];
    canvas.legend(y(rows.len()) + 20.0, &legend);
    canvas.finish(&title, y(rows.len()) + 32.0)
}

fn is_late(run: &Run, arrow: &Arrow) -> bool {
    arrow.arrived_us.is_some_and(|arrived_us| arrived_us > arrow.sent_us + run.report.knobs.delay_us + LATE_US)
}

/// The indexes of the entries that a text names as `term/index`.
fn indexes(text: &str) -> impl Iterator<Item = u64> {
    let pairs = text.split([' ', ',', '[', ']', ':']).filter_map(|word| word.split_once('/'));
    pairs.filter_map(|(term, index)| term.parse::<u64>().and(index.parse()).ok())
}

fn is_about_entry(arrow: &Arrow, index: u64) -> bool {
    let entries = match arrow.kind {
        "MsgApp" => arrow.text.split_once("Entries:").unwrap_or_default().1,
        "MsgAppResp" if !arrow.text.contains("Rejected") => &arrow.text,
        _ => "",
    };
    indexes(entries).any(|named| named == index)
}

/// The trace lines of the requests for a vote or pre-vote that have arrived, and got no answer within `within_us`.
fn unanswered_votes(timeline: &Timeline, within_us: u64) -> BTreeSet<u64> {
    let votes = || timeline.messages.iter().filter(|arrow| arrow.kind.contains("Vote"));
    let answers = votes().filter_map(|it| Some((it.kind.strip_suffix("Resp")?, it.to, it.from, it.sent_us)));
    let answers: BTreeSet<_> = answers.collect();
    let is_unanswered = |arrow: &&Arrow| {
        let answer_at = |at_us| (arrow.kind, arrow.from, arrow.to, at_us);
        let due_us = arrow.arrived_us.map(|at_us| at_us + within_us).filter(|due_us| *due_us <= timeline.end_us);
        due_us.is_some_and(|due_us| answers.range(answer_at(arrow.sent_us)..answer_at(due_us)).next().is_none())
    };
    votes().filter(|arrow| arrow.kind.ends_with("Vote")).filter(is_unanswered).map(|arrow| arrow.line).collect()
}

fn rows<'a>(run: &'a Run, timeline: &'a Timeline) -> Vec<(u64, Row<'a>)> {
    let report = &run.report;
    let named: Vec<&Span> =
        timeline.operations.iter().filter(|span| mark(report, span).is_some()).take(NOTES).collect();
    let end_us = |span: &Span| span.told_us.unwrap_or(timeline.end_us);
    let entry = timeline.verdict.as_ref().and_then(|verdict| indexes(&verdict.story).next());
    let has_entry = |arrow: &Arrow| entry.is_some_and(|index| is_about_entry(arrow, index));
    let (from_us, to_us) = match report.verdict {
        Verdict::Fail { checker, .. } if checker != crate::director::CHECKER => {
            let from_us = named.iter().map(|span| span.from_us).min().unwrap_or(timeline.end_us);
            let to_us = named.iter().map(|span| end_us(span)).max().unwrap_or(timeline.end_us);
            let appended_us = timeline.messages.iter().find(|arrow| has_entry(arrow)).map_or(to_us, |it| it.sent_us);
            (from_us.saturating_sub(3_000 * report.knobs.election_ms).min(appended_us), to_us)
        }
        _ => {
            let (from_us, to_us) = gap_us(timeline);
            (from_us.saturating_sub(LATE_US), to_us)
        }
    };
    let is_inside = |at_us: u64| (from_us..=to_us).contains(&at_us);
    let leaders: Vec<_> = run.figures.leaders.iter().skip(1).filter(|leader| is_inside(leader.from_us)).collect();
    let term = leaders.last().map(|leader| format!("Term:{}", leader.term));
    let election_us = 1_000 * report.knobs.election_ms;
    let unanswered = unanswered_votes(timeline, election_us);
    let rank = |arrow: &Arrow| {
        let is_vote = arrow.kind.starts_with("MsgVote") && arrow.text.split(' ').nth(2) == term.as_deref();
        let serves = |span: &&Span| {
            [arrow.from, arrow.to].contains(&span.member) && (span.from_us..end_us(span)).contains(&arrow.sent_us)
        };
        let is_lost = arrow.arrived_us.is_none();
        let is_denied =
            unanswered.contains(&arrow.line) || arrow.kind.ends_with("VoteResp") && arrow.text.contains("Rejected");
        let rules = [has_entry(arrow), is_late(run, arrow), is_vote, is_denied, named.iter().any(serves), is_lost];
        let is_in_flight = is_lost && arrow.sent_us + report.knobs.delay_us >= timeline.end_us;
        rules.iter().position(|applies| *applies && !is_in_flight)
    };
    let arrows = timeline.messages.iter().chain(&run.details.copies);
    let arrows = arrows.filter(|arrow| is_inside(arrow.arrived_us.unwrap_or(arrow.sent_us)));
    let arrows = arrows.filter(|arrow| runs(timeline, arrow.to, arrow.arrived_us.unwrap_or(arrow.sent_us)));
    let mut ranked: Vec<(usize, &Arrow)> = arrows.filter_map(|arrow| Some((rank(arrow)?, arrow))).collect();
    let mut known = BTreeSet::new();
    let kind = |arrow: &Arrow| (arrow.kind, arrow.arrived_us.is_none(), arrow.text.contains(" Ctx:"));
    ranked.retain(|(rank, arrow)| known.insert((*rank, arrow.from, arrow.to, kind(arrow))));
    ranked.sort_by_key(|(rank, _)| *rank);

    let mut rows = Vec::new();
    let faults = timeline.faults.iter().filter(|bar| bar.from_us <= to_us && bar.to_us + election_us >= from_us);
    rows.extend(faults.take(NOTES).map(|bar| (bar.from_us, Row::Note(None, DIM, bar.text.clone()))));
    for leader in leaders.iter().rev().take(NOTES) {
        let text = format!("{} leads term {}", leader.member, leader.term);
        rows.push((leader.from_us, Row::Note(Some(leader.member), BLUE, text)));
    }
    for (_, arrow) in ranked.into_iter().take(MESSAGES) {
        let is_unanswered = unanswered.contains(&arrow.line) && !is_late(run, arrow);
        rows.push((arrow.sent_us, if is_unanswered { Row::Unanswered(arrow) } else { Row::Sent(arrow) }));
        rows.extend(arrow.arrived_us.filter(|_| is_late(run, arrow)).map(|at_us| (at_us, Row::Late(arrow))));
    }
    for span in named {
        let note = |text: String| Row::Note(Some(span.member), BLUE, format!("client {} {text}", span.client));
        let part = mark(report, span).unwrap_or_default();
        rows.push((span.from_us, note(format!("asks: {}", span.operation))));
        rows.extend(span.outcome.iter().map(|outcome| (end_us(span), note(format!("is told: {outcome} ({part})")))));
    }
    rows.sort_by_key(|(at_us, _)| *at_us);
    rows
}
