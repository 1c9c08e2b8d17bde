//! `lockstep-sim replay`: replays a scenario file, which always gives the same run, or runs it with many seeds. For a
//! folder, it does that with each scenario there.

use std::fs;
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use super::options::{Seeds, jobs, parse_jobs, parse_seeds, write_file};
use super::output::{Format, Keep, Row, Source, first_difference, play};
use super::scenario_file::{ScenarioArgs, scenarios_in};
use super::series::Series;
use super::{CommandError, Console, Outcome};
use crate::knobs::Knobs;
use crate::scenario::{Expect, Scenario};
use crate::world::Options;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    scenario: ScenarioArgs,
    /// Like --seed, for each of these seeds; prints the spread of the figures
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, conflicts_with_all = ["seed", "trace"])]
    seeds: Option<Seeds>,
    /// Number of seeds to run in parallel; one per core unless given
    #[arg(long, value_name = "COUNT", value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
    /// Write the trace of events to this file; its SHA-256 is the trace hash
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
    /// Run outside of madsim, even in a build that has it
    #[arg(long, hide = true)]
    bare: bool,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    if args.scenario.file.is_dir() { run_folder(console, args) } else { run_file(console, &args) }
}

fn run_folder(console: &mut Console, mut args: Args) -> Outcome {
    if args.trace.is_some() || args.format.csv {
        return Err(CommandError::Usage("--trace and --csv take one scenario file, not a folder".to_owned()));
    }
    let files = scenarios_in(&args.scenario.file)?;
    let mut failed = Vec::new();
    for file in &files {
        args.scenario.file.clone_from(file);
        if !run_file(console, &args)? {
            failed.push(file);
        }
        if args.format.is_text() {
            writeln!(console.out)?;
        }
    }
    if args.format.is_text() {
        writeln!(console.out, "scenarios   {}: {} did not pass", files.len(), failed.len())?;
        failed.iter().try_for_each(|file| writeln!(console.out, "            {}", file.display()))?;
    }
    Ok(failed.is_empty())
}

fn run_file(console: &mut Console, args: &Args) -> Outcome {
    let (scenario, repro) = (args.scenario.read()?, args.scenario.repro(args.scenario.seed));
    args.format.head(console.out, None)?;
    if let Some(seeds) = args.seeds {
        return run_seeds(console, args, &scenario, seeds);
    }
    if args.format.is_text() {
        writeln!(console.out, "{}, {}", console.version(), args.scenario.file.display())?;
        if let Some(mutation) = scenario.knobs.mutation {
            writeln!(console.out, "mutation {}", mutation.name())?;
        }
        if !scenario.has_load() {
            let plain = Knobs::plain(scenario.knobs.members, scenario.until_ms());
            for (name, value) in scenario.knobs.differences(&plain) {
                writeln!(console.out, "knob {name} {value}")?;
            }
        }
        console.out.flush()?;
    }
    let keep = Keep { trace: true, ..Keep::default() };
    let row = play(Source::Text(scenario.to_string()), Options::default(), keep, args.bare);
    let row = Row { seed: args.scenario.seed, ..row };
    if let Some(path) = &args.trace {
        write_file(path, "trace", row.trace.as_deref().unwrap_or_default())?;
    }
    if !args.format.is_text() {
        args.format.row(console.out, None, &row, &repro)?;
    } else {
        row.print(console.out, &repro)?;
        compare(console.out, &args.scenario.file, &scenario, &row)?;
    }
    Ok(row.verdict.has_passed())
}

fn run_seeds(console: &mut Console, args: &Args, scenario: &Scenario, seeds: Seeds) -> Outcome {
    let series = Series::run(console, scenario, (seeds, jobs(args.jobs)), |out, row| {
        args.format.row(out, None, row, &args.scenario.repro(row.seed))
    })?;
    if args.format.is_text() {
        series.print(console.out)?;
        series.note.iter().try_for_each(|note| writeln!(console.out, "note        {note}"))?;
        if series.has_figures() {
            writeln!(console.out, "longest gap {}", args.scenario.repro(Some(series.worst.1)))?;
        }
        for (signature, (seed, count)) in &series.failures {
            writeln!(console.out, "failure     {signature}, in {count} seeds: {}", args.scenario.repro(Some(*seed)))?;
        }
    }
    Ok(series.failures.is_empty())
}

/// Compares the run with the outcome and the trace hash that the scenario's head states.
fn compare(out: &mut dyn Write, file: &Path, scenario: &Scenario, row: &Row) -> io::Result<()> {
    let found = row.verdict.signature();
    match (&scenario.expect, found) {
        (Expect::Pass, None) => writeln!(out, "expected    to pass: it does")?,
        (Expect::Pass, Some(_)) => writeln!(out, "expected    to pass: it does not")?,
        (Expect::Fail(wanted), Some(found)) if *wanted == found || is_renamed(wanted, &found) => {
            writeln!(out, "expected    to fail with {wanted:?}: it does")?;
        }
        (Expect::Fail(wanted), found) => {
            let instead = found.map_or("it passes".to_owned(), |found| format!("it fails with {found:?}"));
            writeln!(out, "expected    to fail with {wanted:?}: {instead}")?;
        }
    }
    let Some(hash) = &scenario.trace else { return Ok(()) };
    if *hash == row.trace_hash {
        return writeln!(out, "recorded    the same trace");
    }
    let trace_file = file.with_extension("trace");
    let (old, new) = (fs::read_to_string(&trace_file).ok(), row.trace.as_deref().unwrap_or_default());
    match old.as_deref().and_then(|old| first_difference(old, new)) {
        Some(difference) => {
            writeln!(out, "recorded    another trace: they part at line {}", difference.line)?;
            difference.print(out, "recorded", "now")
        }
        None => writeln!(out, "recorded    another trace, {hash}; comparing them needs {}", trace_file.display()),
    }
}

/// `availability` has the rules that were those of `failover` and `progress` up to 0.4.
fn is_renamed(wanted: &str, found: &str) -> bool {
    ["failover: ", "progress: no "].iter().any(|old| wanted.starts_with(old)) && found.starts_with("availability: ")
}
