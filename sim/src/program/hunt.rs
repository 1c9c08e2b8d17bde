//! `lockstep-sim hunt`: measures the CPU time until a swarm finds a deliberate bug.
//!
//! Seeds are independent of each other. So each start is the seed behind the one with which the last start has ended.

use std::num::NonZeroUsize;
use std::time::Duration;

use lockstep_core::Mutation;

use super::mutants::{guided, scripted};
use super::options::{Seeds, WorldArgs, check_compiled_in, jobs, parse_budget, parse_jobs, parse_mutation};
use super::output::Source;
use super::pool::each_in_order;
use super::progress_bar::Progress;
use super::{CommandError, Console, Outcome};
use crate::figures::percentile;
use crate::report::Verdict;

const UNTIL_MS: u64 = 40_000;
const GUIDED: &str = "This search was **guided**: each bug ran with a cluster size, settings, faults and checkers \
                      that were chosen for it.";
const UNGUIDED: &str = "This search was **not guided**: the seeds drew all settings and faults. But the simulator was \
                        written with these bugs known.";
/// The time of a start that has reached its limit.
const NOT_FOUND: u64 = u64::MAX;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// The deliberate bugs; unless given, those that bear the number of an etcd bug
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', value_parser = parse_mutation)]
    id: Vec<Mutation>,
    /// Number of searches for each bug
    #[arg(long, value_name = "COUNT", default_value = "20")]
    starts: NonZeroUsize,
    /// CPU time after which a search gives up
    #[arg(long, value_name = "TIME", default_value = "120s", value_parser = parse_budget)]
    limit: Duration,
    /// Draw all knobs and faults, as `swarm` does, instead of using those that suit the bug, as `mutants` does
    #[arg(long)]
    blind: bool,
    /// Number of seeds to run in parallel; one per core unless given
    #[arg(long, value_name = "COUNT", value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
}

pub(crate) fn run(console: &mut Console, mut args: Args) -> Outcome {
    if args.id.is_empty() {
        args.id = Mutation::ALL.iter().copied().filter(|mutation| is_hunted(*mutation)).collect();
    }
    check_compiled_in(args.id.first().copied())?;
    writeln!(console.out, "{}\n", if args.blind { UNGUIDED } else { GUIDED })?;
    writeln!(console.out, "| mutant | source | median, CPU s | worst of {}, CPU s | median, seeds |", args.starts)?;
    writeln!(console.out, "| --- | --- | ---: | ---: | ---: |")?;
    let mut has_found_all = true;
    for mutation in &args.id {
        let (mut times_ms, mut seeds): (Vec<u64>, Vec<u64>) = search(console, &args, *mutation)?.into_iter().unzip();
        times_ms.sort_unstable();
        seeds.sort_unstable();
        let [median, worst] = [50, 100].map(|at| match percentile(&times_ms, at) {
            NOT_FOUND => format!("over {}", args.limit.as_secs_f64()),
            ms => format!("{:.2}", ms as f64 / 1e3),
        });
        let (name, source, seeds) = (mutation.name(), mutation.source(), percentile(&seeds, 50));
        writeln!(console.out, "| `{name}` | {source} | {median} | {worst} | {seeds} |")?;
        console.out.flush()?;
        has_found_all &= !times_ms.contains(&NOT_FOUND);
    }
    Ok(has_found_all)
}

/// Whether this is a bug of etcd that seeds search for. Playing a scenario is no search.
fn is_hunted(mutation: Mutation) -> bool {
    let is_numbered = ["etcd #", "etcd CVE-"].iter().any(|number| mutation.source().starts_with(number));
    is_numbered && scripted(mutation, 0, &[]).is_none()
}

/// Returns the CPU time in milliseconds and the number of seeds of each start.
fn search(console: &mut Console, args: &Args, mutation: Mutation) -> Result<Vec<(u64, u64)>, CommandError> {
    let work = |seed| {
        let source = match args.blind {
            true => Source::seed(seed, WorldArgs::default().draw(seed)),
            false => guided(UNTIL_MS, mutation, seed),
        };
        let row = source.with_mutation(mutation).play();
        let counts = |checker| args.blind || mutation.checkers().contains(&checker);
        (row.cpu, matches!(row.verdict, Verdict::Fail { checker, .. } if counts(checker)))
    };
    let (all, wanted) = (Seeds { first: 1, last: u64::MAX }, args.starts.get());
    let mut progress = Progress::new(console.terminal, wanted as u64);
    let (mut starts, mut spent, mut seeds) = (Vec::new(), Duration::ZERO, 0);
    each_in_order(all, jobs(args.jobs), None, work, |_, (cpu, is_found)| {
        (spent, seeds) = (spent + cpu, seeds + 1);
        if is_found || spent > args.limit {
            starts.push((if is_found { spent.as_millis() as u64 } else { NOT_FOUND }, seeds));
            (spent, seeds) = (Duration::ZERO, 0);
        }
        progress.show(starts.len() as u64, &format!(" starts for {}", mutation.name()));
        Ok(starts.len() < wanted)
    })?;
    progress.clear();
    Ok(starts)
}
