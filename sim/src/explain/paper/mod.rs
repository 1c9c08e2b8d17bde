//! Pictures for a paper or a post-mortem: plain SVG on white, without styles or scripts, so that any converter reads
//! them. They are drawn from a [`Run`] with a timeline, of simulated or of real members.

mod answers;
mod canvas;
mod cause;
mod logs;
mod plot;
mod reach;

pub use self::answers::answers;
pub use self::cause::cause;
pub use self::logs::logs;
pub use self::plot::{Column, plot};
pub use self::reach::reach;
use crate::report::Run;

/// Who reaches whom, above the answered requests.
pub fn summary(run: &Run) -> String {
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

/// The leader of the newest term at this time.
fn leader_at(run: &Run, at_us: u64) -> Option<u64> {
    run.figures.leaders.iter().rfind(|leader| leader.from_us <= at_us).map(|leader| leader.member)
}
