//! `lockstep-sim explain`: renders a scenario's run as an HTML page, an SVG picture or text.

use std::path::PathBuf;

use super::options::write_file;
use super::output::{Keep, Source, play_with};
use super::scenario_file::ScenarioArgs;
use super::{Artifacts, CommandError, Console, Outcome};
use crate::explain;
use crate::report::Report;
use crate::world::Options;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    scenario: ScenarioArgs,
    #[command(flatten)]
    artifacts: Artifacts,
    /// Write a self-contained HTML page to this file
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write an SVG picture of the failure to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Print the important events as text
    #[arg(long)]
    text: bool,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    if args.html.is_none() && args.svg.is_none() && !args.text && !args.artifacts.are_wanted() {
        let message = "what is it to be: --html FILE, --svg FILE or --text? Or --pictures FOLDER, or --export FOLDER?";
        return Err(CommandError::Usage(message.to_owned()));
    }
    let source = Source::Text(args.scenario.read()?.to_string());
    args.artifacts.prepare()?;
    let keep = Keep { timeline: true, ..Keep::default() };
    let name = args.scenario.name();
    let (html, svg, text) = (args.html.is_some(), args.svg.is_some(), args.text);
    let (_, (written, html, svg, text)) = play_with(source, Options::default(), keep, false, |run| {
        let report = &run.report;
        (
            args.artifacts.write(&name, run),
            html.then(|| explain::html(&name, report)),
            svg.then(|| picture(report)),
            text.then(|| explain::text(report)),
        )
    });
    written?;
    if let (Some(path), Some(page)) = (&args.html, html) {
        write_file(path, "page", &page)?;
    }
    if let (Some(path), Some(picture)) = (&args.svg, svg) {
        write_file(path, "picture", &picture)?;
    }
    if let Some(text) = text {
        write!(console.out, "{text}")?;
    }
    Ok(true)
}

/// A picture of the time span that shows the failure.
fn picture(report: &Report) -> String {
    let (from_us, to_us) = explain::focus(report);
    explain::svg(report, from_us, to_us)
}
