//! `lockstep-sim swarm`: runs many seeds, groups the failures and saves each of them.

use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::options::{Seeds, WorldArgs, jobs, parse_budget, parse_jobs, parse_seeds};
use super::output::{Format, Keep, Row, Source, play};
use super::pool::{InOrder, Update, each};
use super::progress_bar::Progress;
use super::tally::Tally;
use super::{CommandError, Console, Outcome, save};
use crate::report::Verdict;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Range of seeds, both ends included
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Seeds,
    #[command(flatten)]
    world: WorldArgs,
    /// Number of seeds to run in parallel; one per core unless given
    #[arg(long, value_name = "COUNT", value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
    /// Start no new seed after this much wall-clock time
    #[arg(long, value_name = "TIME", value_parser = parse_budget)]
    budget: Option<Duration>,
    /// Directory to save each failure in
    #[arg(long, value_name = "FOLDER")]
    save: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    args.world.check()?;
    args.format.head(console.out, None)?;
    if let Some(folder) = &args.save {
        save::prepare(folder)?;
    }
    let begun = Instant::now();
    let deadline = args.budget.map(|budget| begun + budget);
    let mut tally = Tally::default();
    let mut progress = Progress::new(console.terminal, args.seeds.count());
    let mut in_order = InOrder::new(args.seeds);
    let work = |seed| play_seed(&args.world, seed, Keep::default());
    each(args.seeds, jobs(args.jobs), deadline, work, |update| {
        if let Update::Done(seed, row) = update {
            tally.add(seed, &row);
            if row.verdict != Verdict::Ok {
                progress.clear(console.err);
                report_failure(console, &args, seed, &row)?;
            }
            if !args.format.is_text() {
                for (seed, row) in in_order.put(seed, row) {
                    args.format.row(console.out, None, &row, &args.world.repro(seed))?;
                }
                console.out.flush()?;
            }
        }
        let note = if tally.failed > 0 { format!(", {} failed", tally.failed) } else { String::new() };
        progress.show(console.err, tally.runs, &note);
        Ok(ControlFlow::Continue(()))
    })?;
    progress.clear(console.err);
    if tally.runs == 0 {
        return Err(CommandError::Usage("the time budget ended before the first seed was run".to_owned()));
    }
    if !args.format.is_text() {
        for (seed, row) in in_order.rest() {
            args.format.row(console.out, None, &row, &args.world.repro(seed))?;
        }
    } else {
        if tally.runs < args.seeds.count() {
            let (runs, all) = (tally.runs, args.seeds.count());
            writeln!(console.out, "budget      {runs} of {all} seeds were run, then the time was up")?;
        }
        tally.print(console.out, begun.elapsed(), &|seed| args.world.repro(seed))?;
    }
    Ok(tally.has_passed())
}

pub(crate) fn play_seed(world: &WorldArgs, seed: u64, keep: Keep) -> Row {
    let knobs = world.draw(seed);
    play(Source::seed(seed, knobs), world.options(), keep, world.bare)
}

/// Prints the verdict of a run that did not pass, while other seeds are still running. With `--save`, a failed run
/// is also saved.
fn report_failure(console: &mut Console, args: &Args, seed: u64, row: &Row) -> Result<(), CommandError> {
    let repro = args.world.repro(seed);
    if args.format.is_text() {
        match &row.verdict {
            Verdict::Fail { checker, place, .. } => writeln!(console.out, "seed {seed} fails: {checker}: {place}")?,
            Verdict::Unknown { checker, .. } => writeln!(console.out, "seed {seed} is unknown: {checker}")?,
            Verdict::Ok => {}
        }
        console.out.flush()?;
    }
    let Some(folder) = args.save.as_ref().filter(|_| matches!(row.verdict, Verdict::Fail { .. })) else {
        return Ok(());
    };
    let world = &args.world;
    let knobs = world.draw(seed);
    let name = format!("seed-{seed}");
    let source = Source::seed(seed, knobs);
    let again = save::save(console, folder, &name, source, world.options(), world.bare, &repro)?;
    if again.trace_hash != row.trace_hash {
        writeln!(console.err, "lockstep-sim: seed {seed} is not deterministic: see `lockstep-sim check`")?;
    }
    Ok(())
}
