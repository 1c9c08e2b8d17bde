//! `lockstep-sim sweep`: runs a scenario with many seeds for each value of one setting.

use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::PathBuf;

use super::options::{Seeds, can_write, jobs, parse_jobs, parse_seeds, write_file};
use super::output::Format;
use super::scenario_file::ScenarioArgs;
use super::series::Series;
use super::{Console, Outcome};
use crate::explain::paper::{self, Column};
use crate::figures::{NOT_COUNTED, percentile};
use crate::scenario::has_operator;

const PLOT_COLUMNS: u64 = 56;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Scenario file
    file: PathBuf,
    /// The knob to vary, and its values: election_ms=500,1000,2000
    #[arg(long, value_name = "NAME=A,B,C", value_parser = parse_values)]
    knob: (String, Vec<u64>),
    /// The seeds for each value, both ends included
    #[arg(long, value_name = "A..B", default_value = "1..20", value_parser = parse_seeds)]
    seeds: Seeds,
    /// Number of seeds to run in parallel; one per core unless given
    #[arg(long, value_name = "COUNT", value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
    /// Also write the plot to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    let (name, values) = &args.knob;
    args.svg.iter().try_for_each(|path| can_write(path, "plot"))?;
    let scenario = super::scenario_file::read_to_simulate(&args.file)?;
    if has_operator(&scenario.knobs, &scenario.events) {
        return Err(format!("figures are {NOT_COUNTED}: use `replay --seeds` with `--knob` for its verdicts").into());
    }
    let varied = values.iter().map(|value| scenario.clone().with_knobs(&[(name.clone(), *value)]));
    let varied = varied.collect::<Result<Vec<_>, _>>()?;
    args.format.head(console.out, Some(name))?;
    let width = name.len().max(8);
    if args.format.is_text() {
        writeln!(
            console.out,
            "{name:>width$}  gap, s: least  median    most  answered, %  elections  p99, ms  failed"
        )?;
    }
    let (mut columns, mut remarks) = (Vec::new(), String::new());
    for (value, scenario) in values.iter().zip(&varied) {
        let knobs = vec![(name.clone(), *value)];
        let one = ScenarioArgs { file: args.file.clone(), knobs, seed: None, mutation: None, checkers: None };
        let series = Series::run(console, scenario, (args.seeds, jobs(args.jobs)), |out, row| {
            args.format.row(out, Some((name, *value)), row, &one.repro(row.seed))
        })?;
        let gaps_us = series.sorted(|run| run.all.longest_gap_us());
        if args.format.is_text() {
            let [least, median, most] = [0, 50, 100].map(|at| percentile(&gaps_us, at) as f64 / 1e6);
            let answered = percentile(&series.sorted(|run| run.all.answered_permille()), 50) as f64 / 10.0;
            let elections = percentile(&series.sorted(|run| run.elections), 50);
            let p99 = percentile(&series.sorted(|run| run.all.p99_us), 50) as f64 / 1e3;
            let (gaps, failed) = (format!("{least:15.3}{median:8.3}{most:8.3}"), series.failed());
            writeln!(console.out, "{value:width$}{gaps}{answered:13.1}{elections:11}{p99:9.1}{failed:8}")?;
            console.out.flush()?;
        }
        for (signature, (seed, _)) in &series.failures {
            remarks += &format!("failure     {signature}: {}\n", one.repro(Some(*seed)));
        }
        remarks.extend(series.note.map(|note| format!("note        {name}={value}, {note}\n")));
        columns.push(Column { value: value.to_string(), gaps_us });
    }
    if args.format.is_text() {
        plot(console.out, &columns, width)?;
        write!(console.out, "{remarks}")?;
    }
    args.svg.iter().try_for_each(|path| write_file(path, "plot", &paper::plot(name, &columns)))?;
    Ok(true)
}

fn plot(out: &mut dyn Write, columns: &[Column], width: usize) -> io::Result<()> {
    let most_us = columns.iter().map(|column| percentile(&column.gaps_us, 100)).max().unwrap_or(0).max(1);
    writeln!(out, "\nthe longest gap, from 0 to {:.3} s; o is the median", most_us as f64 / 1e6)?;
    for Column { value, gaps_us } in columns {
        let [least, median, most] = [0, 50, 100].map(|at| (percentile(gaps_us, at) * PLOT_COLUMNS / most_us) as usize);
        writeln!(out, "{value:>width$} |{:least$}{}o{}", "", "-".repeat(median - least), "-".repeat(most - median))?;
    }
    Ok(())
}

fn parse_values(word: &str) -> Result<(String, Vec<u64>), String> {
    let values = |list: &str| list.split(',').map(|value| value.trim().parse().ok()).collect::<Option<Vec<u64>>>();
    let parsed = word.split_once('=').and_then(|(name, list)| Some((name.to_owned(), values(list)?)));
    parsed.ok_or_else(|| "a sweep is like election_ms=500,1000,2000".to_owned())
}
