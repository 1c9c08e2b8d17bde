//! `lockstep-sim check`: checks that a seed always produces the same trace.
//!
//! Each seed runs twice on threads of this process, once in another process, and once in another process without
//! the madsim runtime ([`crate::runner`]). With `--other`, it also runs in a program from another build. If the
//! trace hashes of a seed differ, its traces are compared to find the first event that differs. The cause of a
//! difference is something that a simulated member must not depend on: the real clock, the order of a hash map,
//! thread scheduling or uninitialised memory.

use std::collections::BTreeMap;
use std::fs;
use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::options::{Seeds, WorldArgs, jobs, parse_jobs, parse_seeds};
use super::output::{Keep, first_difference};
use super::pool::{Update, each};
use super::progress_bar::Progress;
use super::swarm::play_seed;
use super::{CommandError, Console, Outcome};

/// If the runs of a seed have different trace hashes, the seed is run again to print the first difference between
/// the traces. This is done for at most this many seeds; the others are only counted.
const SHOWN: usize = 3;
/// A seed is run again up to this many times to find the difference, because it may not occur in every run.
const ATTEMPTS: usize = 10;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Range of seeds, both ends included
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Seeds,
    #[command(flatten)]
    world: WorldArgs,
    /// Another build of lockstep-sim, which must produce the same traces
    #[arg(long, value_name = "PROGRAM")]
    other: Option<PathBuf>,
    /// Number of seeds to run in parallel; one per core unless given
    #[arg(long, value_name = "COUNT", value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
}

/// Where a seed is run.
#[derive(Clone, Debug)]
enum Runner {
    /// A thread of this process.
    Here,
    Process {
        program: PathBuf,
        bare: bool,
    },
}

impl Runner {
    fn name(&self, args: &Args) -> String {
        match self {
            Runner::Here => "here".to_owned(),
            Runner::Process { program, .. } if args.other.as_ref() == Some(program) => program.display().to_string(),
            Runner::Process { bare: false, .. } => "another process".to_owned(),
            Runner::Process { bare: true, .. } => "outside of madsim".to_owned(),
        }
    }
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    args.world.check()?;
    let mut runners = Vec::new();
    if let Some(program) = &console.program {
        runners.push(Runner::Process { program: program.clone(), bare: false });
        runners.extend(cfg!(madsim).then(|| Runner::Process { program: program.clone(), bare: true }));
    }
    if let Some(program) = &args.other {
        if !program.is_file() {
            return Err(CommandError::Usage(format!("there is no program {}", program.display())));
        }
        runners.push(Runner::Process { program: program.clone(), bare: false });
    }

    let mut differing: BTreeMap<u64, Runner> = BTreeMap::new();
    let hashes = twice_here(console, &args, &mut differing)?;
    for runner in &runners {
        for (seed, hash) in there(&args, runner)? {
            if hashes.get(&seed) != Some(&hash) {
                differing.entry(seed).or_insert_with(|| runner.clone());
            }
        }
    }

    let names: Vec<String> = runners.iter().map(|runner| runner.name(&args)).collect();
    let against = match names.as_slice() {
        [] => "twice here".to_owned(),
        names => format!("twice here, {}", names.join(", ")),
    };
    if differing.is_empty() {
        writeln!(console.out, "seeds {}: the same traces ({against})", args.seeds)?;
        return Ok(true);
    }
    writeln!(console.out, "seeds {}: {} of {} differ ({against})", args.seeds, differing.len(), hashes.len())?;
    for (seed, runner) in differing.iter().take(SHOWN) {
        show(console, &args, *seed, runner)?;
    }
    Ok(false)
}

/// Runs every seed twice in this process, and returns the trace hash of each seed's first run. If the second run of
/// a seed has another hash, adds the seed to `differing`.
fn twice_here(
    console: &mut Console,
    args: &Args,
    differing: &mut BTreeMap<u64, Runner>,
) -> Result<BTreeMap<u64, String>, CommandError> {
    let mut hashes = BTreeMap::new();
    let mut progress = Progress::new(console.terminal, args.seeds.count());
    let work = |seed| [(); 2].map(|()| play_seed(&args.world, seed, Keep::default()).trace_hash);
    each(args.seeds, jobs(args.jobs), None, work, |update| {
        if let Update::Done(seed, [first, second]) = update {
            if first != second {
                differing.insert(seed, Runner::Here);
            }
            hashes.insert(seed, first);
        }
        progress.show(hashes.len() as u64, " twice");
        Ok(ControlFlow::Continue(()))
    })?;
    progress.clear();
    Ok(hashes)
}

/// Runs all seeds in another process, and returns their trace hashes.
fn there(args: &Args, runner: &Runner) -> Result<BTreeMap<u64, String>, CommandError> {
    let Runner::Process { program, .. } = runner else { unreachable!("the caller passes processes only") };
    let mut command = command(args, runner, "swarm");
    command.args(["--json", "--seeds", &args.seeds.to_string(), "--jobs", &jobs(args.jobs).to_string()]);
    let output = command
        .output()
        .map_err(|error| CommandError::Usage(format!("cannot start {}: {error}", program.display())))?;
    let mut hashes = BTreeMap::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let row: Value = serde_json::from_str(line).unwrap_or_default();
        if let (Some(seed), Some(hash)) = (row["seed"].as_u64(), row["trace_hash"].as_str()) {
            hashes.insert(seed, hash.to_owned());
        }
    }
    // The exit code of the process is ignored: a seed that fails a checker has a trace hash, too. But every seed
    // must have a result.
    if hashes.len() as u64 != args.seeds.count() {
        let error = String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("no error message").to_owned();
        let message = format!("{} returned results for only {} seeds: {error}", program.display(), hashes.len());
        return Err(CommandError::Usage(message));
    }
    Ok(hashes)
}

fn command(args: &Args, runner: &Runner, what: &str) -> Command {
    let Runner::Process { program, bare } = runner else { unreachable!("the caller passes processes only") };
    let mut command = Command::new(program);
    command.arg(what).args(args.world.line().split_whitespace());
    if *bare || args.world.bare {
        command.arg("--bare");
    }
    command
}

/// Runs the seed again, here and with `runner`, and prints the first line at which the two traces differ.
fn show(console: &mut Console, args: &Args, seed: u64, runner: &Runner) -> Result<(), CommandError> {
    let name = match runner {
        Runner::Here => "here again".to_owned(),
        Runner::Process { .. } => runner.name(args),
    };
    for _ in 0..ATTEMPTS {
        let left = trace(args, seed, &Runner::Here)?;
        let right = trace(args, seed, runner)?;
        if let Some(difference) = first_difference(&left, &right) {
            writeln!(console.out, "seed {seed} differs at line {}: here and {name}", difference.line)?;
            difference.print(console.out, "here", &name)?;
            return Ok(());
        }
    }
    writeln!(console.out, "seed {seed} differed once (here and {name}), and then not in {ATTEMPTS} more attempts")?;
    Ok(())
}

fn trace(args: &Args, seed: u64, runner: &Runner) -> Result<String, CommandError> {
    let Runner::Process { program, .. } = runner else {
        let keep = Keep { trace: true, ..Keep::default() };
        return Ok(play_seed(&args.world, seed, keep).trace.unwrap_or_default());
    };
    let file = std::env::temp_dir().join(format!("lockstep-sim-{}-{seed}.trace", std::process::id()));
    let started =
        command(args, runner, "run").args(["--json", "--seed", &seed.to_string(), "--trace"]).arg(&file).output();
    let text = started.and_then(|_| fs::read_to_string(&file));
    // The file may not exist.
    let _ = fs::remove_file(&file);
    text.map_err(|error| {
        CommandError::Usage(format!("{} did not write the trace of seed {seed}: {error}", program.display()))
    })
}
