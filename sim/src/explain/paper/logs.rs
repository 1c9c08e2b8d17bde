//! The members' logs as in Figure 8 of the Raft paper, at each change of the leader or of the faults.

use std::collections::BTreeSet;

use super::canvas::{Canvas, DIM, INK, WIDTH};
use super::{leader_at, seconds};
use crate::report::Run;

const PANELS: usize = 10;
/// A panel shows so many columns, from the end of the logs.
const COLUMNS: usize = 7;
const CELL: (f64, f64) = (50.0, 22.0);
const TERMS: [&str; 6] = ["#cfe8f7", "#fbe3ae", "#bfe8da", "#f0d3e3", "#f7f2a8", "#f5cdb0"];

pub fn logs(run: &Run) -> String {
    let logs = &run.details.logs;
    let first_us = run.figures.leaders.first().map_or(0, |leader| leader.from_us);
    let kept = logs.kept.iter().filter(|(at_us, _)| *at_us > first_us).map(|(at_us, logs)| (*at_us, logs));
    let moments: Vec<_> = kept.chain([(run.report.simulated_us, &logs.newest)]).collect();
    let shown = &moments[moments.len().saturating_sub(PANELS)..];
    let mut canvas = Canvas::default();
    canvas.title(20.0, &format!("The logs, at the last {} of {} moments", shown.len(), moments.len()));
    let height = 56.0 + logs.newest.len() as f64 * CELL.1;
    for (nth, (letter, (at_us, logs))) in ('a'..).zip(shown).enumerate() {
        let (left, top) = (12.0 + (nth % 2) as f64 * WIDTH / 2.0, 44.0 + (nth / 2) as f64 * height);
        let leader = leader_at(run, *at_us).map_or(String::new(), |leader| format!(", newest leader {leader}"));
        canvas.text((left, top), INK, &format!("({letter}) {}{leader}", seconds(*at_us)));
        // A column ends wherever a term, a log or its committed part ends.
        let ends = logs.values().flat_map(|log| log.runs.iter().map(|run| run.0).chain([log.commit]));
        let ends: Vec<u64> = ends.chain([0]).collect::<BTreeSet<u64>>().into_iter().collect();
        for (row, member) in logs.keys().enumerate() {
            canvas.text((left, top + 38.0 + row as f64 * CELL.1), INK, &format!("S{member}"));
        }
        for (column, range) in ends[ends.len().saturating_sub(COLUMNS + 1)..].windows(2).enumerate() {
            let (x, last) = (left + 26.0 + column as f64 * CELL.0, range[1]);
            let label = if range[0] + 1 == last { last.to_string() } else { format!("…{last}") };
            canvas.centred((x + CELL.0 / 2.0, top + 18.0), DIM, &label);
            for (row, log) in logs.values().enumerate() {
                let (Some(term), y) = (log.term_at(last), top + 24.0 + row as f64 * CELL.1) else { continue };
                canvas.rectangle((x, y), (CELL.0 - 2.0, CELL.1 - 3.0), TERMS[term as usize % TERMS.len()]);
                canvas.centred((x + CELL.0 / 2.0, y + 13.0), INK, &term.to_string());
                if last <= log.commit {
                    canvas.rectangle((x, y + CELL.1 - 5.0), (CELL.0 - 2.0, 2.0), INK);
                }
            }
        }
    }
    let bottom = 40.0 + shown.len().div_ceil(2) as f64 * height;
    canvas.text(
        (12.0, bottom),
        DIM,
        "Above a column: its last index. In a box: the term. Underlined: the member knows that it is committed.",
    );
    canvas.finish("The members' logs", bottom + 12.0)
}
