//! Writes the page of a folder of scenarios: each with its picture, and its figures simulated and real.
//!
//! The first line of a scenario's head comment is its title, and the others are Markdown. The page keeps what stands
//! before its marker line.

use std::path::{Path, PathBuf};

use lockstep_sim::explain::paper;
use lockstep_sim::program::read_scenario;
use lockstep_sim::report::Run;
use lockstep_sim::runner;
use lockstep_sim::world::{Options, Script};

use crate::record::LAGGED;
use crate::{Args, Setup, jobs, play, write_file};

const MARKER: &str = "<!-- make gallery writes the rest -->";
const SEEDS: u64 = 5;

pub(crate) fn write(args: &Args, folder: &Path) -> Result<(), String> {
    let files = folder.read_dir().map_err(|error| format!("cannot read the folder {}: {error}", folder.display()))?;
    let mut files: Vec<PathBuf> = files.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "scenario"));
    files.sort();
    if files.is_empty() {
        return Err(format!("{} has no file that ends in .scenario", folder.display()));
    }
    let sections = jobs::each(files.iter(), args.jobs, |file, _| runner::fresh(|| section(&args.setup, file)))?;
    let page = folder.join("README.md");
    let old = std::fs::read_to_string(&page).unwrap_or_default();
    write_file(&page, format!("{}{MARKER}\n{}", old.split(MARKER).next().unwrap_or_default(), sections.concat()))
}

fn section(setup: &Setup, file: &Path) -> Result<String, String> {
    let (scenario, name) = (read_scenario(file)?, file.file_stem().unwrap_or_default().to_string_lossy());
    let mut runs = Vec::new();
    for seed in 1..=SEEDS {
        let drawn = scenario.clone().with_knobs(&[("draw_seed".to_owned(), seed)])?;
        runs.push(runner::measure(Script::Scenario(drawn), Options { keep_timeline: true, ..Options::default() }));
    }
    runs.sort_by_key(|run| run.figures.all.longest_gap_us());
    let median = &runs[runs.len() / 2];
    write_file(&file.with_extension("svg"), paper::summary(median))?;
    let mut text = format!(
        "\n## {}\n\n![Who reaches whom, and the answered requests]({name}.svg)\n\n\
         | [{name}.scenario]({name}.scenario) | longest gap, s | answered at each member, % | elections | verdict |\n\
         | --- | ---: | --- | ---: | --- |\n{}",
        scenario.head.join("\n"),
        row("simulator", median)
    );
    for server in &setup.servers {
        let played = play::play(&scenario, &Setup { servers: vec![server.clone()], ..setup.clone() }, false);
        let played = played.map_err(|error| format!("{}: {error}", file.display()))?;
        text += &row(&played.programs[0], &played.run);
    }
    Ok(text)
}

fn row(name: &str, Run { report, figures, .. }: &Run) -> String {
    let shares: Vec<String> =
        figures.members.values().map(|served| (served.answered_permille() / 10).to_string()).collect();
    let mut verdict = report.verdict.signature().unwrap_or_else(|| report.verdict.word().to_owned());
    if figures.leases_lost > 0 {
        verdict += "; a lease is lost";
    }
    if report.notes.iter().any(|note| note.contains(LAGGED)) {
        verdict += "; the machine was too busy";
    }
    let gap_s = figures.all.longest_gap_us() as f64 / 1e6;
    format!("| {name} | {gap_s:.1} | {} | {} | {verdict} |\n", shares.join(", "), figures.elections)
}
