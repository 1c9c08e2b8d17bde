//! The curve of answered requests, with the faults above it, and a strip for each member below.

use super::canvas::{BLUE, CHARACTER, Canvas, DIM, GREEN, GRID, INK, ORANGE, RED, WHITE, WIDTH, mark_step};
use super::{leaderships, seconds};
use crate::figures::NOT_COUNTED;
use crate::history::Outcome;
use crate::report::Run;
use crate::timeline::{Bar, Span, Timeline};

const LEFT: f64 = 80.0;
const RIGHT: f64 = WIDTH - 24.0;
const HEIGHT: f64 = 120.0;
const ROW: f64 = 17.0;
const FAULTS: usize = 8;

pub fn answers(run: &Run) -> String {
    let mut canvas = Canvas::default();
    let height = draw(&mut canvas, run, 0.0);
    canvas.finish("Answered requests", height)
}

pub(super) fn draw(canvas: &mut Canvas, run: &Run, top: f64) -> f64 {
    if !run.figures.are_counted {
        canvas.title(top + 20.0, &format!("Answered requests: {NOT_COUNTED}"));
        return top + 32.0;
    }
    let all = &run.figures.all;
    let gap = seconds(all.longest_gap_us());
    canvas.title(
        top + 20.0,
        &format!("Answered requests per second: {} of {} in all, longest gap {gap}", all.answered, all.asked),
    );
    let Some(timeline) = &run.report.timeline else { return top + 32.0 };
    let spans: Vec<&Span> = timeline.operations.iter().filter(|span| span.operation.shows_progress()).collect();
    let last_us = spans.iter().map(|span| span.from_us).max().unwrap_or(timeline.end_us) + 1;
    let bin_us = mark_step(last_us, 125);
    let bins = last_us.div_ceil(bin_us);
    let x = |us: u64| LEFT + (RIGHT - LEFT) * (us as f64 / (bins * bin_us) as f64).min(1.0);
    let is_answered = |span: &Span| matches!(span.outcome, Some(Outcome::Done { .. } | Outcome::Read { .. }));

    let top = faults(canvas, timeline, &x, top + 30.0) + 10.0;
    let mut counts = vec![0; bins as usize];
    for at_us in spans.iter().filter(|span| is_answered(span)).filter_map(|span| span.to_us) {
        counts.get_mut((at_us / bin_us) as usize).into_iter().for_each(|count| *count += 1);
    }
    let rates: Vec<u64> = counts.iter().map(|count| count * 1_000_000 / bin_us).collect();
    let most = rates.iter().copied().max().unwrap_or(0).max(1);
    let y = |rate: u64| top + HEIGHT * (1.0 - rate as f64 / most as f64);
    canvas.rectangle((x(all.gap_us.0), top), (x(all.gap_us.1) - x(all.gap_us.0), HEIGHT), "#f9e3d3");
    for rate in (0..=most).step_by(mark_step(most, 5) as usize) {
        canvas.line(&[(LEFT, y(rate)), (RIGHT, y(rate))], GRID);
        canvas.ending((LEFT - 6.0, y(rate) + 4.0), DIM, &rate.to_string());
    }
    let steps = stretches(&rates).flat_map(|(from, to, rate)| [from, to].map(|bin| (x(bin * bin_us), y(*rate))));
    canvas.line(&steps.collect::<Vec<_>>(), BLUE);

    let mut top = top + HEIGHT + 10.0;
    canvas.ending((LEFT - 6.0, top + 11.0), INK, "leader");
    for (leader, time) in leaderships(run) {
        let width = (x(time.end) - x(time.start) - 1.0).max(0.0);
        canvas.rectangle((x(time.start), top), (width, ROW - 3.0), BLUE);
        if width > 2.0 * CHARACTER {
            canvas.text((x(time.start) + 3.0, top + 11.0), WHITE, &leader.to_string());
        }
    }
    for member in run.figures.members.keys() {
        top += ROW;
        canvas.ending((LEFT - 6.0, top + 11.0), INK, &format!("member {member}"));
        let mut colours = vec![WHITE; bins as usize];
        for span in spans.iter().filter(|span| span.member == *member) {
            let (bin, colour) =
                (&mut colours[(span.from_us / bin_us) as usize], if is_answered(span) { GREEN } else { RED });
            *bin = if [WHITE, colour].contains(bin) { colour } else { ORANGE };
        }
        for (from, to, colour) in stretches(&colours) {
            canvas.rectangle((x(from * bin_us), top), (x(to * bin_us) - x(from * bin_us), ROW - 3.0), colour);
        }
    }
    for at_us in (0..=bins * bin_us).step_by(mark_step(last_us, 12) as usize) {
        canvas.centred((x(at_us), top + 30.0), DIM, &format!("{} s", at_us as f64 / 1e6));
    }
    canvas.legend(
        top + 52.0,
        &[(GREEN, "requests that were sent then are answered"), (ORANGE, "some are"), (RED, "none is")],
    );
    top + 64.0
}

/// Draws a row for each fault, and the same row for its repetitions. Returns the lower edge.
fn faults(canvas: &mut Canvas, timeline: &Timeline, x: &dyn Fn(u64) -> f64, top: f64) -> f64 {
    let mut firsts: Vec<&Bar> = Vec::new();
    for bar in &timeline.faults {
        let row = firsts.iter().position(|first| first.text == bar.text).unwrap_or(firsts.len());
        if row < FAULTS {
            firsts.extend((row == firsts.len()).then_some(bar));
            let width = (x(end_us(timeline, bar)) - x(bar.from_us)).max(2.0);
            canvas.rectangle((x(bar.from_us), top + row as f64 * ROW), (width, ROW - 2.0), "#ecd0e0");
        }
    }
    for (row, bar) in firsts.iter().enumerate() {
        let left = (x(bar.from_us) + 4.0).min(RIGHT - bar.text.len() as f64 * CHARACTER).max(LEFT);
        canvas.text((left, top + row as f64 * ROW + 11.0), INK, &bar.text);
    }
    canvas.ending((LEFT - 6.0, top + 11.0), DIM, if firsts.len() == FAULTS { "first faults" } else { "" });
    top + firsts.len() as f64 * ROW
}

/// The end of a fault. One that ends a process lasts until the next start.
fn end_us(timeline: &Timeline, bar: &Bar) -> u64 {
    let own = || timeline.processes.iter().filter(|process| bar.members.contains(&process.member));
    if bar.to_us > bar.from_us || own().all(|process| process.to_us != Some(bar.from_us)) {
        return bar.to_us;
    }
    own().map(|process| process.from_us).filter(|from_us| *from_us >= bar.from_us).min().unwrap_or(timeline.end_us)
}

/// The stretches of equal values: first index, index behind the last, value.
fn stretches<T: PartialEq>(values: &[T]) -> impl Iterator<Item = (u64, u64, &T)> {
    values.chunk_by(T::eq).scan(0, |at, equal| {
        let from = std::mem::replace(at, *at + equal.len() as u64);
        Some((from, *at, &equal[0]))
    })
}
