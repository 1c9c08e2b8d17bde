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
pub use self::cause::cause;
pub use self::logs::logs;
pub(crate) use self::plot::Column;
pub use self::plot::plot;
pub use self::reach::reach;
use crate::figures::Leadership;
use crate::report::Run;
use crate::timeline::Timeline;

/// Who reaches whom, above the answered requests.
pub(crate) fn summary(run: &Run) -> String {
    let mut canvas = canvas::Canvas::default();
    let top = reach::draw(&mut canvas, run);
    let height = answers::draw(&mut canvas, run, top);
    canvas.finish("Who reaches whom, and the answered requests", height)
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
