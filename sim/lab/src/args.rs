//! The command line, and the results in the format that it asks for.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use lockstep_sim::program::{Artifacts, Seeds, figures, parse_budget, parse_knob, parse_seeds};
use lockstep_sim::report::{Run, Verdict};
use serde_json::json;

use crate::play;
use crate::setup::Setup;

/// Play a scenario on real members of Lockstep, of etcd, or of both
#[derive(Parser)]
#[command(name = "lockstep-sim real", bin_name = "lockstep-sim real", version)]
#[command(after_help = include_str!("help.txt"))]
#[command(group = clap::ArgGroup::new("what").args(["file", "seeds", "gallery"]).required(true))]
pub(crate) struct Args {
    /// Scenario file to play
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub setup: Setup,
    /// Knobs to set, instead of those of the file
    #[arg(long = "knob", value_name = "NAME=NUMBER", value_delimiter = ',', value_parser = parse_knob)]
    pub knobs: Vec<(String, u64)>,
    /// Draw a scenario from each of these seeds, some with TLS and users unless there is a command
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, conflicts_with = "pictures")]
    pub seeds: Option<Seeds>,
    /// With --seeds: add a replica, which gets its share of clients and faults
    #[arg(long, conflicts_with_all = ["file", "gallery", "run"])]
    pub replica: bool,
    /// Start no new seed after this much time
    #[arg(long, value_name = "TIME", value_parser = parse_budget, conflicts_with_all = ["file", "gallery"])]
    pub budget: Option<Duration>,
    /// Play each scenario of this folder on the simulator and on each server, and write README.md there
    #[arg(long, value_name = "FOLDER", conflicts_with_all = ["pictures", "export", "knobs", "save", "json", "csv"])]
    pub gallery: Option<PathBuf>,
    /// With --gallery: play only these scenarios, and keep the rows of the others
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', conflicts_with_all = ["file", "seeds"])]
    pub only: Vec<String>,
    /// With --gallery: an etcd that must fail the scenarios whose head says `Old etcd:`
    #[arg(long, value_name = "PATH", conflicts_with_all = ["file", "seeds"])]
    pub old_server: Option<PathBuf>,
    /// Number of clusters that run side by side
    #[arg(long, value_name = "COUNT", default_value = "1", value_parser = clap::value_parser!(u8).range(1..=32))]
    pub jobs: u8,
    /// Keep scenario, trace, pictures and the members' logs here; with --seeds, those of each failure
    /// [default with --seeds and --run: failures]
    #[arg(long, value_name = "FOLDER")]
    pub save: Option<PathBuf>,
    #[command(flatten)]
    pub artifacts: Artifacts,
    /// Print one JSON object for each run, and nothing else
    #[arg(long)]
    pub json: bool,
    /// Print the availability of each run as CSV, and nothing else
    #[arg(long, conflicts_with = "json")]
    pub csv: bool,
}

impl Args {
    /// Prints a run as JSON, as CSV, or with `text`.
    pub(crate) fn report(
        &self,
        seed: Option<u64>,
        played: &play::Played,
        text: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), String> {
        let run = &played.run;
        let (report, word) = (&run.report, run.report.verdict.word());
        let (checker, story) = match &report.verdict {
            Verdict::Ok | Verdict::Limit(_) => (None, None),
            Verdict::Fail { checker, story, .. } | Verdict::Unknown { checker, story } => (Some(checker), Some(story)),
        };
        let object = json!({
            "seed": seed, "faults": report.faults, "ops": report.acknowledged, "verdict": word, "checker": checker,
            "notes": report.notes, "story": story, "snapshots": played.snapshots(),
            "cancelled_watches": played.tested.and_then(|it| it.cancelled_watches),
            "expired_leases": played.tested.map(|it| it.expired_leases),
        });
        let seed = seed.map_or(String::new(), |seed| seed.to_string());
        print(|out| match (self.json, self.csv) {
            (true, _) => writeln!(out, "{}", figures::add_json(object, &run.figures)),
            (_, true) => figures::csv(out, &format!("{seed},{word}"), &run.figures),
            _ => text(out),
        })
    }
}

pub(crate) fn print(text: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<(), String> {
    text(&mut io::stdout().lock()).map_err(|error| format!("cannot write the results: {error}"))
}

pub(crate) fn verdict(run: &Run) -> String {
    match &run.report.verdict {
        Verdict::Ok | Verdict::Limit(_) => run.report.verdict.word().to_owned(),
        Verdict::Unknown { checker, story } => format!("unknown: {checker}: {story}"),
        Verdict::Fail { checker, place, story } => {
            let lines = story.lines().map(|line| format!("\n            {}", line.replace(char::is_control, "?")));
            format!("fail: {checker}: {place}{}", lines.collect::<String>())
        }
    }
}
