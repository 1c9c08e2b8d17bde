//! `lockstep-sim bench`: measures the speed of the simulation, with faults and checkers on, and profiles it.
//!
//! Seeds per second are measured in wall-clock time. All other speeds are per CPU second of the simulation's own
//! threads, so that other load on the machine hardly changes them. The profile is sampled, see [`crate::profiler`].

use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::options::{Seeds, WorldArgs, jobs, parse_jobs, parse_seeds};
use super::output::Keep;
use super::pool::{Update, each};
use super::progress_bar::Progress;
use super::swarm::play_seed;
use super::tally::Tally;
use super::{CommandError, Console, Outcome};
use crate::profiler::{self, Part};

const SAMPLE: Duration = Duration::from_micros(500);

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Range of seeds, both ends included
    #[arg(long, value_name = "A..B", default_value = "1..20", value_parser = parse_seeds)]
    seeds: Seeds,
    /// Number of seeds to run in parallel; one per core unless given
    #[arg(long, value_name = "COUNT", value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
    #[command(flatten)]
    world: WorldArgs,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    args.world.check()?;
    let cores = jobs(args.jobs);
    let line = args.world.line();
    writeln!(console.out, "worlds      seeds {}, {line}, checkers on; {}", args.seeds, console.version())?;
    if !cfg!(madsim) {
        writeln!(console.out, "            this build may be slow: use that of `make sim-build`")?;
    }
    console.out.flush()?;

    let (one, one_wall) = measure(console, &args, 1, args.world.bare)?;
    let (all, all_wall) = measure(console, &args, cores, args.world.bare)?;
    let per_wall = |tally: &Tally, wall: Duration| tally.runs as f64 / wall.as_secs_f64();
    writeln!(
        console.out,
        "speed       {:.2} seeds per second one at a time, {:.2} with {cores} in parallel",
        per_wall(&one, one_wall),
        per_wall(&all, all_wall)
    )?;
    let cpu_s = one.cpu.as_secs_f64();
    writeln!(
        console.out,
        "            per CPU second: {:.0} simulated seconds, {:.0} events, {:.0} messages",
        simulated_per_cpu_second(&one),
        one.events as f64 / cpu_s,
        one.messages as f64 / cpu_s
    )?;
    if cfg!(madsim) && !args.world.bare {
        let (bare, _) = measure(console, &args, 1, true)?;
        let (inside, outside) = (simulated_per_cpu_second(&one), simulated_per_cpu_second(&bare));
        let overhead = (outside / inside - 1.0) * 100.0;
        writeln!(console.out, "            {outside:.0} simulated seconds without madsim (overhead: {overhead:.0} %)")?;
    }
    writeln!(console.out, "operations  {} acknowledged in the median run", one.median_acknowledged())?;
    if one.passed < one.runs {
        writeln!(console.out, "            {} of {} runs did not pass", one.runs - one.passed, one.runs)?;
    }
    profile(console, &args)?;
    Ok(true)
}

fn simulated_per_cpu_second(tally: &Tally) -> f64 {
    tally.simulated_us as f64 / 1e6 / tally.cpu.as_secs_f64()
}

fn measure(console: &mut Console, args: &Args, jobs: usize, bare: bool) -> Result<(Tally, Duration), CommandError> {
    let mut tally = Tally::default();
    let mut progress = Progress::new(console.terminal, args.seeds.count());
    let world = WorldArgs { bare, ..args.world.clone() };
    let begun = Instant::now();
    let work = |seed| play_seed(&world, seed, Keep::default());
    each(args.seeds, jobs, None, work, |update| {
        if let Update::Done(seed, row) = update {
            tally.add(seed, &row, &world.repro(seed));
        }
        progress.show(tally.runs, "");
        Ok(ControlFlow::Continue(()))
    })?;
    let wall = begun.elapsed();
    progress.clear();
    Ok((tally, wall))
}

fn profile(console: &mut Console, args: &Args) -> Result<(), CommandError> {
    let mut samples = [0u64; Part::ALL.len()];
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for seed in args.seeds.first..=args.seeds.last {
                play_seed(&args.world, seed, Keep { watched: true, ..Keep::default() });
            }
            is_over.store(true, Ordering::Relaxed);
        });
        while !is_over.load(Ordering::Relaxed) {
            thread::sleep(SAMPLE);
            samples[profiler::sample() as usize] += 1;
        }
    });
    let all: u64 = samples.iter().sum();
    let mut parts: Vec<(u64, Part)> = samples.into_iter().zip(Part::ALL).collect();
    parts.sort_by_key(|(count, part)| (std::cmp::Reverse(*count), *part as u8));
    writeln!(console.out, "profile     {all} samples:")?;
    for (count, part) in parts {
        writeln!(console.out, "            {:5.1} %  {}", 100.0 * count as f64 / all.max(1) as f64, part.name())?;
    }
    Ok(())
}
