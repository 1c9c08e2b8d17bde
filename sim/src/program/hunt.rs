//! `lockstep-sim hunt`: measures the CPU time until a swarm finds a deliberate bug.
//!
//! Seeds are independent of each other. So each start is the seed behind the one with which the last start has ended.

use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::time::Duration;

use lockstep_core::mutation::Mutation;

use super::mutants::guided_knobs;
use super::options::{Seeds, check_compiled_in, jobs, parse_budget, parse_jobs, parse_mutation};
use super::output::{Keep, Source, play};
use super::pool::{InOrder, Update, each};
use super::progress_bar::Progress;
use super::{CommandError, Console, Outcome};
use crate::figures::percentile;
use crate::knobs::{Knobs, Profile};
use crate::report::Verdict;
use crate::world::Options;

const UNTIL_MS: u64 = 40_000;
/// The mutants of the track record of etcd's robustness tests, and of the bugs in its releases of 2026.
const OF_ETCD: &str = "consistent-index-apart,ack-before-fsync,defragmented-index-stale,progress-ahead,watch-goes-back,\
    txn-event-twice,slow-stream-loses-events,revision-of-rows-alone,compaction-loses-events,installed-before-log,\
    compaction-by-member,future-watch-begins-now,stock-read-index,received-name-not-synced,appends-reversed,\
    store-replaced-in-place,forced-log-cut,watch-end-rewritten";
/// The time of a start that has reached its limit.
const NOT_FOUND: u64 = u64::MAX;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// The deliberate bugs; etcd's historic ones unless given
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', value_parser = parse_mutation)]
    #[arg(default_value = OF_ETCD, hide_default_value = true)]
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

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    check_compiled_in(args.id.first().copied())?;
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

/// Returns the CPU time in milliseconds and the number of seeds of each start.
fn search(console: &mut Console, args: &Args, mutation: Mutation) -> Result<Vec<(u64, u64)>, CommandError> {
    let work = |seed| {
        let knobs = match args.blind {
            true => Knobs::draw(seed, 5, UNTIL_MS, Profile::Swarm),
            false => guided_knobs(UNTIL_MS, mutation, seed),
        };
        let options = Options { mutation: Some(mutation), ..Options::default() };
        let row = play(Source::seed(seed, knobs), options, Keep::default(), false);
        let counts = |checker| args.blind || mutation.checkers().contains(&checker);
        (row.cpu, matches!(row.verdict, Verdict::Fail { checker, .. } if counts(checker)))
    };
    let (all, wanted) = (Seeds { first: 1, last: u64::MAX }, args.starts.get());
    let (mut in_order, mut progress) = (InOrder::new(all), Progress::new(console.terminal, wanted as u64));
    let (mut starts, mut spent, mut seeds) = (Vec::new(), Duration::ZERO, 0);
    each(all, jobs(args.jobs), None, work, |update| {
        if let Update::Done(seed, result) = update {
            for (_, (cpu, is_found)) in in_order.put(seed, result) {
                (spent, seeds) = (spent + cpu, seeds + 1);
                if is_found || spent > args.limit {
                    starts.push((if is_found { spent.as_millis() as u64 } else { NOT_FOUND }, seeds));
                    (spent, seeds) = (Duration::ZERO, 0);
                }
            }
        }
        progress.show(console.err, starts.len() as u64, &format!(" starts for {}", mutation.name()));
        Ok(if starts.len() < wanted { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    progress.clear(console.err);
    starts.truncate(wanted);
    Ok(starts)
}
