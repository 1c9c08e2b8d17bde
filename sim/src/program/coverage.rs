//! `lockstep-sim coverage`: counts which rare situations (`sometimes!` marks) a range of seeds reaches.
//!
//! A swarm that never reaches a rare situation does not test it. So the command fails if too few seeds hit one of
//! the marks in [`crate::marks::REQUIRED`], or if a rule is seldom in force.

use std::num::NonZeroUsize;
use std::time::Instant;

use super::options::{Seeds, WorldArgs, jobs, parse_jobs, parse_seeds};
use super::output::Keep;
use super::pool::each_in_order;
use super::progress_bar::Progress;
use super::swarm::play_seed;
use super::tally::{Hits, Tally};
use super::{Console, Outcome};
use crate::knobs::Profile;
use crate::marks::RULES;
use crate::world::OPERATORS;

/// Each required mark must be hit by at least this many seeds.
const LEAST_SEEDS: u64 = 5;
/// In the plain search, each rule must judge in at least one of so many seeds. A rule of the fleet counts only
/// the runs with operators.
const SEEDS_A_JUDGEMENT: u64 = 200;
/// And a bound of liveness must be in force for this share of the time with faults.
const LEAST_PERCENT_IN_FORCE: u64 = 50;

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
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    args.world.check()?;
    let begun = Instant::now();
    let mut tally = Tally::default();
    let mut progress = Progress::new(console.terminal, args.seeds.count());
    let work = |seed| play_seed(&args.world, seed, Keep::default());
    each_in_order(args.seeds, jobs(args.jobs), None, work, |seed, row| {
        tally.add(seed, &row, &args.world.repro(seed));
        progress.show(tally.runs, "");
        Ok(true)
    })?;
    // In a range with fewer seeds than `LEAST_SEEDS`, every seed must hit each required mark.
    let (runs, least) = (tally.runs, LEAST_SEEDS.min(tally.runs));
    // Some marks need long runs. While one is missing, the seeds of the episodes are played as long runs, too.
    let long = WorldArgs { profile: Some(Profile::Swarm), ..args.world.clone() };
    let work = |seed| {
        (long.subject(seed).is_none() && args.world.subject(seed).is_some())
            .then(|| play_seed(&long, seed, Keep::default()))
    };
    each_in_order(args.seeds, jobs(args.jobs), None, work, |seed, row| {
        if let Some(mut row) = row {
            row.marks.retain(|mark, _| !RULES.contains(mark));
            tally.add(seed, &row, &long.repro(seed));
        }
        progress.show(seed - args.seeds.first, ", as long runs");
        Ok(!tally.missed_marks(least).is_empty())
    })?;
    progress.clear();
    writeln!(console.out, "{:>12} {:>7}  mark", "hits", "seeds")?;
    let never = crate::marks::REQUIRED.iter().chain(RULES).filter(|mark| !tally.marks.contains_key(*mark));
    let mut marks: Vec<(&str, Hits)> = tally.marks.iter().map(|(mark, hits)| (*mark, *hits)).collect();
    marks.extend(never.map(|mark| (*mark, Hits::default())));
    marks.sort_by_key(|(mark, hits)| (RULES.contains(mark), std::cmp::Reverse(hits.seeds), *mark));
    for (mark, Hits { hits, seeds }) in &marks {
        writeln!(console.out, "{hits:>12} {seeds:>7}  {mark}")?;
    }
    let missed = tally.missed_marks(least);
    writeln!(
        console.out,
        "{} marks hit in {} seeds and {:.0} s; {} of {} required marks hit in at least {least} seeds",
        marks.iter().filter(|(_, hits)| hits.seeds > 0).count(),
        runs,
        begun.elapsed().as_secs_f64(),
        crate::marks::REQUIRED.len() - missed.len(),
        crate::marks::REQUIRED.len(),
    )?;
    for mark in &missed {
        writeln!(console.out, "missing     {mark}")?;
    }
    let of = |rule: &str| tally.marks.get(rule).copied().unwrap_or_default();
    let percent = 100 * of("judged: tick with faults, under a bound").hits / of("judged: tick with faults").hits.max(1);
    writeln!(console.out, "in force    a bound of liveness, for {percent} % of the time with faults")?;
    let has_operators = |seed: &u64| args.world.subject(*seed).is_some_and(|it| it.name == OPERATORS.name);
    let fleets = (args.seeds.first..).take(runs as usize).filter(has_operators).count() as u64;
    let runs_of = |rule: &str| if rule.starts_with("judged: fleet") { fleets } else { runs };
    let seldom = RULES.iter().copied().filter(|rule| of(rule).seeds * SEEDS_A_JUDGEMENT < runs_of(rule));
    let seldom = Vec::from_iter(seldom.chain((percent < LEAST_PERCENT_IN_FORCE).then_some("the bounds of liveness")));
    seldom.iter().try_for_each(|rule| writeln!(console.out, "seldom      {rule}"))?;
    // Options may rule out what a rule is about.
    Ok(missed.is_empty() && (seldom.is_empty() || !args.world.line().is_empty()))
}
