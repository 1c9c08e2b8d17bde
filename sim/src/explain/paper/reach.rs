//! Who reaches whom: a graph of the members for each state of the faults.

use std::f64::consts::TAU;
use std::ops::Range;

use super::canvas::{BLUE, Canvas, DIM, GRID, INK, ORANGE, WHITE, WIDTH, towards};
use super::{leaderships, members, runs, seconds};
use crate::explain::gap_us;
use crate::fault::change;
use crate::health::{Condition, Health, LinkState};
use crate::report::{Run, Verdict};
use crate::timeline::{Bar, Timeline};

const PANELS: usize = 10;
const COLUMNS: usize = 5;
const ROW: f64 = 164.0;
const RADIUS: f64 = 52.0;
const NODE: f64 = 12.0;
/// Faults that begin together make states in between, which last for less than this.
const LEAST_US: u64 = 20_000;

/// Begin, end and health.
type State = (u64, u64, Health);

pub fn reach(run: &Run) -> String {
    let mut canvas = Canvas::default();
    let height = draw(&mut canvas, run, 0.0);
    canvas.finish("Who reaches whom", height)
}

pub(super) fn draw(canvas: &mut Canvas, run: &Run, top: f64) -> f64 {
    let (states, members, leaderships) = (states(run), members(run), leaderships(run));
    let shown = shown(run, &states);
    let part = format!(": states {} to {} of {}", shown.start + 1, shown.end, states.len());
    canvas.title(top + 20.0, &format!("Who reaches whom{}", if shown.len() < states.len() { &part } else { "" }));
    let rows = shown.len().div_ceil(COLUMNS).max(1);
    let columns = shown.len().div_ceil(rows);
    for (panel, (from_us, to_us, health)) in states[shown].iter().enumerate() {
        let (column, row) = ((panel % columns) as f64, (panel / columns) as f64);
        let centre = ((column + 0.5) * WIDTH / columns as f64, top + 100.0 + row * ROW);
        let leader = leaderships.iter().find(|(_, time)| time.contains(&(to_us - 1))).map(|(leader, _)| *leader);
        let place = |nth: usize| {
            let angle = TAU * nth as f64 / members.len() as f64;
            (centre.0 + RADIUS * angle.sin(), centre.1 - RADIUS * angle.cos())
        };
        for (a, b) in (0..members.len()).flat_map(|a| (0..a).map(move |b| (a, b))) {
            let (at_a, at_b) = (towards(place(a), place(b), NODE), towards(place(b), place(a), NODE));
            let links = [health.link(members[a], members[b]), health.link(members[b], members[a])];
            let colour = if links.contains(&LinkState::Impaired) { ORANGE } else { INK };
            match links {
                [LinkState::Cut, LinkState::Cut] => {}
                [_, LinkState::Cut] => canvas.arrow(at_a, at_b, colour),
                [LinkState::Cut, _] => canvas.arrow(at_b, at_a, colour),
                _ => canvas.line(&[at_a, at_b], colour),
            }
        }
        for (nth, member) in members.iter().enumerate() {
            let (fill, ink) = match health.of(*member) {
                Condition::Faulty => (GRID, DIM),
                Condition::Stalled => (ORANGE, INK),
                Condition::Healthy if leader == Some(*member) => (BLUE, WHITE),
                Condition::Healthy => (WHITE, INK),
            };
            canvas.circle(place(nth), NODE, fill, INK);
            canvas.centred((place(nth).0, place(nth).1 + 4.0), ink, &member.to_string());
        }
        let lowest = (0..members.len()).map(|nth| place(nth).1).fold(centre.1, f64::max);
        canvas.centred((centre.0, lowest + 28.0), INK, &format!("{} to {}", seconds(*from_us), seconds(*to_us)));
    }
    let legend = [
        (INK, "link; arrow: one way only"),
        (BLUE, "leader at the end"),
        (ORANGE, "slow or lossy"),
        (GRID, "down, paused or without clients"),
    ];
    let bottom = top + 40.0 + rows as f64 * ROW;
    canvas.legend(bottom, &legend);
    bottom + 12.0
}

/// The states that get a panel: those around the longest gap, or the last ones before a checker has ended the run.
fn shown(run: &Run, states: &[State]) -> Range<usize> {
    let at_us = match run.report.verdict {
        Verdict::Fail { checker, .. } if checker != crate::director::CHECKER => u64::MAX,
        _ => run.report.timeline.as_ref().map_or(0, |timeline| gap_us(timeline).0),
    };
    let before = states.partition_point(|(_, to_us, _)| *to_us <= at_us);
    let end = (before + PANELS / 2).max(PANELS).min(states.len());
    end.saturating_sub(PANELS)..end
}

fn states(run: &Run) -> Vec<State> {
    let (end_us, members) = (run.report.simulated_us, members(run));
    let Some(timeline) = &run.report.timeline else { return Vec::new() };
    // The members start one after the other, which is no fault.
    let first_us = timeline.faults.iter().filter(|bar| bar.kind != "knob").map(|bar| bar.from_us).min();
    let spares = members.iter().filter(|member| **member > timeline.members);
    let first = Health { members: spares.map(|spare| (*spare, Condition::Faulty)).collect(), ..Health::default() };
    let mut states = vec![(0, end_us, first)];
    for (at_us, health) in run.details.health.iter().filter(|(at_us, _)| *at_us >= first_us.unwrap_or(u64::MAX)) {
        let (_, to_us, before) = states.last_mut().expect("there is a first state");
        *to_us = *at_us;
        let condition = |member: u64| match health.of(member) {
            Condition::Faulty if only_obeys(timeline, member, *at_us) => before.of(member),
            condition => condition,
        };
        let conditions = members.iter().map(|member| (*member, condition(*member)));
        let members = conditions.filter(|(_, condition)| *condition != Condition::Healthy).collect();
        states.push((*at_us, end_us, Health { members, links: health.links.clone() }));
    }
    states.retain(|(from_us, to_us, _)| *to_us >= from_us + LEAST_US);
    let equal = states.chunk_by(|one, next| one.2 == next.2);
    equal.map(|equal| (equal[0].0, equal[equal.len() - 1].1, equal[0].2.clone())).collect()
}

/// Whether nothing but a command of the operator concerns a running member now. For the checkers, such a member counts
/// as faulty for a moment.
fn only_obeys(timeline: &Timeline, member: u64, at_us: u64) -> bool {
    let is_command = |bar: &Bar| change::is_one(bar.kind) || matches!(bar.kind, "defragment" | "knob");
    let begun = || timeline.faults.iter().filter(|bar| bar.from_us == at_us);
    runs(timeline, member, at_us)
        && begun().any(is_command)
        && begun().all(|bar| is_command(bar) || !bar.members.contains(&member))
}
