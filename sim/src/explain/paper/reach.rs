//! Who reaches whom: a graph of the members for each state of the faults.

use std::f64::consts::TAU;

use super::canvas::{BLUE, Canvas, DIM, GRID, INK, ORANGE, WHITE, WIDTH, towards};
use super::{leader_at, members, seconds};
use crate::health::{Condition, Health, LinkState};
use crate::report::Run;

const PANELS: usize = 5;
const RADIUS: f64 = 52.0;
const NODE: f64 = 12.0;
/// Faults that begin together make states in between, which last for less than this.
const LEAST_US: u64 = 20_000;

pub fn reach(run: &Run) -> String {
    let mut canvas = Canvas::default();
    let height = draw(&mut canvas, run);
    canvas.finish("Who reaches whom", height)
}

pub(super) fn draw(canvas: &mut Canvas, run: &Run) -> f64 {
    let (states, members) = (states(run), members(run));
    let more =
        if states.len() > PANELS { format!(": the first {PANELS} of {} states", states.len()) } else { String::new() };
    canvas.title(20.0, &format!("Who reaches whom{more}"));
    for (panel, (from_us, to_us, health)) in states.iter().take(PANELS).enumerate() {
        let centre = ((panel as f64 + 0.5) * WIDTH / states.len().min(PANELS) as f64, 100.0);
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
                Condition::Healthy if leader_at(run, to_us - 1) == Some(*member) => (BLUE, WHITE),
                Condition::Healthy => (WHITE, INK),
            };
            canvas.circle(place(nth), NODE, fill, INK);
            canvas.centred((place(nth).0, place(nth).1 + 4.0), ink, &member.to_string());
        }
        canvas.centred((centre.0, 180.0), INK, &format!("{} to {}", seconds(*from_us), seconds(*to_us)));
    }
    let legend = [
        (INK, "link; arrow: one way only"),
        (BLUE, "newest leader at the end"),
        (ORANGE, "slow or lossy"),
        (GRID, "down, paused or without clients"),
    ];
    canvas.legend(204.0, &legend);
    216.0
}

/// The states with their begin and end.
fn states(run: &Run) -> Vec<(u64, u64, Health)> {
    // The members start one after the other, which is no fault.
    let first_us = run.report.timeline.iter().flat_map(|timeline| &timeline.faults).map(|bar| bar.from_us).min();
    let changes = run.details.health.iter().filter(|(at_us, _)| first_us.is_some_and(|first_us| *at_us >= first_us));
    let mut states = vec![(0, run.report.simulated_us, Health::default())];
    for (at_us, health) in changes {
        states.last_mut().expect("there is a first state").1 = *at_us;
        states.push((*at_us, run.report.simulated_us, health.clone()));
    }
    states.retain(|(from_us, to_us, _)| *to_us >= from_us + LEAST_US);
    states
}
