//! `make blind`: measures how many mechanical mutants of the core the plain swarm finds. This program knows the
//! simulator only by its command line, so it works on other commits, too.
//!
//! ```text
//! make blind                                    # HEAD; changes that are not committed are left out
//! make blind ARGS="--sample 2 --commit HEAD~9"  # other mutants, another commit
//! make blind ARGS="--seeds 12"                  # a first look; a later call continues from there
//! ```
//!
//! The command prints the surviving mutants and the counts. An interrupted measurement resumes with the same command.
//! Each commit and sample has a folder in `target/blind/`, whose `report.md` also has the seed and the checker of each
//! mutant that was found.
//!
//! A survivor has one of these results:
//!
//! * **never reached:** no seed ran the code, so a workload or a fault is missing.
//! * **reached, never differs:** the wrong code always gave the correct value, so a state is missing, or the mutant is
//!   equivalent.
//! * **differs in N seeds:** a value was wrong, or a dropped statement would have run. So a checker is missing, or no
//!   harm followed.
//! * **changes traces:** members or clients behaved differently, and no checker objected.
//! * **in N failed groups:** the mutant was active in runs that failed, but no single mutant reproduced the failure.
//!
//! To repeat a run, set `LOCKSTEP_BLIND` to a `0` for each mutant, with a `1` at the position that the report gives,
//! counted from 0. For mutant 7 of 100, in the sample's folder:
//!
//! ```text
//! LOCKSTEP_BLIND=$(printf '%07d1%092d' 0 0) ./lockstep-sim run --seed 11
//! ```

mod copy;
mod mutants;
mod rewrite;
mod runs;
mod scope;
mod search;
#[expect(dead_code, reason = "only the copy of the core calls it; here it is formatted and linted")]
mod switches;

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write as _};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

use self::copy::Built;
use self::runs::Runs;
use self::search::{Record, Search};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Measure how many mechanical mutants of src/core the plain swarm finds. The same command resumes a measurement
#[derive(Parser)]
struct Args {
    /// Commit to measure; changes that are not committed are left out
    #[arg(long, default_value = "HEAD")]
    commit: String,
    /// Seed from which the mutants are drawn
    #[arg(long, value_name = "NUMBER", default_value = "1")]
    sample: u64,
    /// Number of mutants
    #[arg(long, default_value = "100")]
    count: NonZeroUsize,
    /// Run the swarm's seeds from 1 to this one
    #[arg(long, value_name = "LAST", default_value = "1500")]
    seeds: u64,
    /// Seeds in which a mutant runs alone before it joins a group; as many as --seeds give the exact figure
    #[arg(long, value_name = "COUNT", default_value = "4")]
    alone: u32,
    /// Cargo's profile for the simulator
    #[arg(long, default_value = "sim-test", value_parser = ["sim-test", "release"])]
    profile: String,
    /// Directory for copies, builds and results
    #[arg(long, default_value = "target/blind")]
    folder: PathBuf,
}

fn main() -> ExitCode {
    let Err(error) = measure(&Args::parse()) else { return ExitCode::SUCCESS };
    eprintln!("lockstep-blind: {error}");
    ExitCode::FAILURE
}

fn measure(args: &Args) -> Result<()> {
    let commit = copy::git(&["rev-parse", "--verify", "--short=12", &format!("{}^{{commit}}", args.commit)])?;
    let built = copy::build(args, commit.trim())?;
    let (count, path) = (built.sample.len(), built.folder.join("report.md"));
    let mut runs = Runs::open(&built.program, count, &built.folder.join("runs.jsonl"))?;
    let mut search = Search::new(count, args.alone.into());
    eprintln!("{} is updated after each seed", path.display());
    for seed in 1..=args.seeds {
        let (bar, found) = ("#".repeat((30 * seed / args.seeds) as usize), search.found_within(seed));
        search.try_seed(seed, &mut |on| {
            show(&format!(
                "[{bar:30}] seed {seed} of {}, {found} of {count} found, {} runs",
                args.seeds,
                runs.cost().0
            ));
            runs.run(seed, on)
        })?;
        let tables = [true, false].map(|found| table(&built, &search, found)).concat();
        std::fs::write(&path, tables + &summary(&built, &search, &runs, seed)?)?;
    }
    show("");
    Ok(write!(io::stdout(), "{}{}", table(&built, &search, false), summary(&built, &search, &runs, args.seeds)?)?)
}

fn show(progress: &str) {
    if io::stderr().is_terminal() {
        eprint!("\r\x1b[K{progress}");
    }
}

/// The mutants that were found, or the survivors, in Markdown.
fn table(built: &Built, search: &Search, found: bool) -> String {
    let mut ids: Vec<_> = (0..built.sample.len()).filter(|id| search.records[*id].found.is_some() == found).collect();
    ids.sort_by_key(|id| (&built.sample[*id].file, built.sample[*id].bytes.start));
    let mut text = format!("| {} | place | change | result |\n", if found { "found" } else { "survivor" });
    text += "| ---: | --- | --- | --- |\n";
    for id in ids {
        let mutant = &built.sample[id];
        let (change, result) = (format!("{:.110}", mutant.change).replace('|', "\\|"), result(&search.records[id]));
        text += &format!("| {id} | {}:{} | `{change}` | {result} |\n", mutant.file, mutant.lines.start());
    }
    text + "\n"
}

fn result(record: &Record) -> String {
    match record {
        Record { found: Some((seed, checker)), .. } => format!("seed {seed}: {checker}"),
        Record { differed: 0, was_reached: false, .. } => "never reached".to_owned(),
        Record { differed: 0, .. } => "reached, never differs".to_owned(),
        Record { differed, alone, is_loud, suspicions, .. } => {
            let trace = if *is_loud { ", changes traces" } else { "" };
            let groups = if *suspicions > 0 { format!(", in {suspicions} failed groups") } else { String::new() };
            format!("differs in {differed} seeds, alone in {alone}{trace}{groups}")
        }
    }
}

fn summary(built: &Built, search: &Search, runs: &Runs, seeds: u64) -> Result<String> {
    let (count, (runs, cpu_s)) = (built.sample.len(), runs.cost());
    let mut text = format!("* {count} of {} mutants; {} more did not compile\n", built.population, built.rejected);
    for last in [12, 60, 300].into_iter().filter(|last| *last < seeds).chain([seeds]) {
        writeln!(text, "* seeds 1..{last} find at least {} of {count}", search.found_within(last))?;
    }
    if !search.broken_seeds.is_empty() {
        writeln!(text, "* seeds that fail without a mutant, and do not count: {:?}", search.broken_seeds)?;
    }
    writeln!(text, "* {runs} runs in {cpu_s} s of CPU")?;
    Ok(text)
}
