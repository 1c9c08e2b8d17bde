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
use super::vary::{Corpus, Variation};
use super::{CommandError, Console, Outcome, save};
use crate::report::Verdict;
use crate::world::Options;

/// So many variations are drawn at once. The next ones can build on their results.
const ROUND: u64 = 32;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Range of seeds, both ends included
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Seeds,
    /// After the seeds, run so many variations of the runs that have reached the rarest pairs of marks
    #[arg(long, value_name = "COUNT", default_value = "0")]
    vary: u64,
    /// Fail if no run reaches a mark for which no reason is listed, and name the limits that none has met
    #[arg(long, conflicts_with_all = ["json", "csv"])]
    all_marks: bool,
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
    let all = args.seeds.count().saturating_add(args.vary);
    let progress = Progress::new(console.terminal, all);
    let corpus = Corpus::new(args.seeds.first);
    let mut swarm = Swarm { console, args: &args, tally: Tally::default(), corpus, progress };
    let seeds_share = args.seeds.count() as f64 / all as f64;
    swarm.play(args.seeds, args.budget.map(|budget| begun + budget.mul_f64(seeds_share)), &Variation::none)?;
    let (seeds, pairs) = (swarm.tally.runs, swarm.corpus.pairs());
    swarm.vary(args.budget.map(|budget| begun + budget))?;
    let Swarm { tally, corpus, mut progress, .. } = swarm;
    progress.clear();
    if seeds == 0 {
        return Err(CommandError::Usage("the time budget ended before the first seed was run".to_owned()));
    }
    if !args.format.is_text() {
        return Ok(tally.has_passed());
    }
    if seeds < args.seeds.count() {
        writeln!(console.out, "budget      {seeds} of {} seeds were run, then the time was up", args.seeds.count())?;
    }
    if args.vary > 0 {
        let (varied, gained) = (tally.runs - seeds, corpus.pairs() - pairs);
        writeln!(
            console.out,
            "pairs       {seeds} seeds reached {pairs} pairs of marks, {varied} variations {gained} more"
        )?;
    }
    tally.print(console.out, begun.elapsed())?;
    let unmet = if args.all_marks { tally.limits.unmet() } else { Vec::new() };
    unmet.iter().try_for_each(|name| writeln!(console.out, "not met     {name}"))?;
    let missed = if args.all_marks { tally.unexcused_marks() } else { Vec::new() };
    missed.iter().try_for_each(|mark| writeln!(console.out, "missing     {mark}"))?;
    Ok(tally.has_passed() && missed.is_empty())
}

struct Swarm<'a, 'b> {
    console: &'a mut Console<'b>,
    args: &'a Args,
    tally: Tally,
    corpus: Corpus,
    progress: Progress,
}

impl Swarm<'_, '_> {
    fn vary(&mut self, deadline: Option<Instant>) -> Result<(), CommandError> {
        let mut left = self.args.vary;
        while deadline.is_none_or(|deadline| Instant::now() < deadline) {
            let round: Vec<Variation> = (0..left.min(ROUND)).map_while(|_| self.corpus.draw()).collect();
            let Some(last) = (round.len() as u64).checked_sub(1) else { break };
            self.play(Seeds { first: 0, last }, deadline, &|nth| round[nth as usize].clone())?;
            left -= round.len() as u64;
        }
        Ok(())
    }

    /// Plays the run that `run_of` returns for each of these numbers.
    fn play(
        &mut self,
        numbers: Seeds,
        deadline: Option<Instant>,
        run_of: &(dyn Fn(u64) -> Variation + Sync),
    ) -> Result<(), CommandError> {
        let args = self.args;
        let Swarm { console, tally, corpus, progress, .. } = self;
        let mut in_order = InOrder::new(numbers);
        let work = |number| {
            let run = run_of(number);
            let world = run.of(&args.world);
            // Only JSON shows the hash of the trace, and only `--save` compares it.
            let options = Options { skip_trace: args.format.is_text() && args.save.is_none(), ..world.options() };
            (play(Source::seed(run.seed, world.draw(run.seed)), options, Keep::default(), world.bare), run)
        };
        each(numbers, jobs(args.jobs), deadline, work, |update| {
            if let Update::Done(number, (row, run)) = update {
                let repro = run.of(&args.world).repro(run.seed);
                tally.add(run.seed, &row, &repro);
                if row.verdict.has_passed() {
                    corpus.add(&run, &row.pairs);
                } else {
                    progress.clear();
                    report_failure(console, args, &run, &row)?;
                }
                for (_, (row, repro)) in in_order.put(number, (row, repro)) {
                    args.format.row(console.out, None, &row, &repro)?;
                }
                console.out.flush()?;
            }
            let note = if tally.failed > 0 { format!(", {} failed", tally.failed) } else { String::new() };
            progress.show(tally.runs, &note);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(in_order.rest().try_for_each(|(_, (row, repro))| args.format.row(console.out, None, &row, &repro))?)
    }
}

pub(crate) fn play_seed(world: &WorldArgs, seed: u64, keep: Keep) -> Row {
    let knobs = world.draw(seed);
    play(Source::seed(seed, knobs), world.options(), keep, world.bare)
}

/// Prints the verdict of a run that did not pass, while other seeds are still running. With `--save`, a failed run
/// is also saved.
fn report_failure(console: &mut Console, args: &Args, run: &Variation, row: &Row) -> Result<(), CommandError> {
    let (world, seed) = (run.of(&args.world), run.name());
    let repro = world.repro(run.seed);
    if args.format.is_text() {
        match &row.verdict {
            Verdict::Fail { checker, place, .. } => writeln!(console.out, "seed {seed} fails: {checker}: {place}")?,
            Verdict::Unknown { checker, .. } => writeln!(console.out, "seed {seed} is unknown: {checker}")?,
            Verdict::Ok | Verdict::Limit(_) => {}
        }
        console.out.flush()?;
    }
    let Some(folder) = args.save.as_ref().filter(|_| matches!(row.verdict, Verdict::Fail { .. })) else {
        return Ok(());
    };
    let name = format!("seed-{seed}");
    let source = Source::seed(run.seed, world.draw(run.seed));
    let again = save::save(console, folder, &name, source, world.options(), world.bare, &repro)?;
    if again.trace_hash != row.trace_hash {
        writeln!(console.err, "lockstep-sim: seed {seed} is not deterministic: see `lockstep-sim check`")?;
    }
    Ok(())
}
