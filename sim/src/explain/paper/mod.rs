//! Pictures for a paper or a post-mortem: plain SVG on white, without styles or scripts, so that any converter reads
//! them. They are drawn from a [`Run`] with a timeline, of simulated or of real members.

mod answers;
mod canvas;
mod cause;
mod logs;
mod plot;
mod reach;

use std::ops::Range;

pub use self::answers::answers;
use self::canvas::{Canvas, GREEN, ORANGE, RED};
pub use self::cause::cause;
pub use self::logs::logs;
pub(crate) use self::plot::Column;
pub use self::plot::plot;
pub use self::reach::reach;
use crate::figures::Leadership;
use crate::report::{Run, Verdict};
use crate::timeline::Timeline;

/// The most lines that a summary has for the explanation of its verdict.
const STORY_LINES: usize = 6;

/// The verdict, who reaches whom, and the answered requests.
pub fn summary(run: &Run) -> String {
    let mut canvas = Canvas::default();
    let top = draw_verdict(&mut canvas, run);
    let top = reach::draw(&mut canvas, run, top);
    let height = answers::draw(&mut canvas, run, top);
    canvas.finish("The verdict, who reaches whom, and the answered requests", height)
}

/// Returns the lower edge.
fn draw_verdict(canvas: &mut Canvas, run: &Run) -> f64 {
    let verdict = &run.report.verdict;
    let (colour, detail, story) = match verdict {
        Verdict::Ok => (GREEN, String::new(), String::new()),
        Verdict::Limit(met) => (ORANGE, String::new(), met.to_string()),
        Verdict::Unknown { checker, story } => (ORANGE, format!(": {checker}"), story.clone()),
        Verdict::Fail { checker, place, story } => {
            (RED, format!(" at {}: {checker}: {place}", seconds(run.report.simulated_us)), story.clone())
        }
    };
    let bug = run.report.knobs.mutation.map_or(String::new(), |mutation| format!(" with {}", mutation.name()));
    canvas.title(20.0, &format!("Verdict{bug}: {}{detail}", verdict.word()));
    let bottom = canvas.paragraph(20.0, &story, STORY_LINES) + 8.0;
    canvas.rectangle((0.0, 4.0), (6.0, bottom - 4.0), colour);
    bottom
}

fn seconds(us: u64) -> String {
    format!("{:.2} s", us as f64 / 1e6)
}

/// The members that have ever run.
fn members(run: &Run) -> Vec<u64> {
    run.report.timeline.as_ref().map(super::data::members).unwrap_or_default()
}

/// Whether the member has a process at this time.
fn runs(timeline: &Timeline, member: u64, at_us: u64) -> bool {
    let mut processes = timeline.processes.iter().filter(|process| process.member == member);
    processes.any(|process| (process.from_us..process.to_us.unwrap_or(u64::MAX)).contains(&at_us))
}

/// Each leader with its time, which ends when it stops, steps down or has a successor.
fn leaderships(run: &Run) -> Vec<(u64, Range<u64>)> {
    let (Some(timeline), leaders) = (&run.report.timeline, &run.figures.leaders) else { return Vec::new() };
    let span = |(nth, &Leadership { from_us, member, .. }): (usize, &Leadership)| {
        let stops = timeline.processes.iter().filter(|process| process.member == member).filter_map(|it| it.to_us);
        let roles = timeline.roles.iter().filter(|change| change.member == member && change.role != "StateLeader");
        let ends = stops.chain(roles.map(|change| change.at_us)).filter(|end_us| *end_us > from_us);
        (member, from_us..ends.fold(leaders.get(nth + 1).map_or(u64::MAX, |next| next.from_us), u64::min))
    };
    leaders.iter().enumerate().map(span).collect()
}

/// The leader of the newest term at this time.
fn leader_at(run: &Run, at_us: u64) -> Option<u64> {
    run.figures.leaders.iter().rfind(|leader| leader.from_us <= at_us).map(|leader| leader.member)
}
