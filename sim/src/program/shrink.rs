//! `lockstep-sim shrink`: minimizes a failing scenario.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::options::{can_write, parse_budget, write_file};
use super::output::Source;
use super::scenario_file::ScenarioArgs;
use super::{CommandError, Console, Outcome};
use crate::report::Verdict;
use crate::scenario::{Expect, Scenario};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    scenario: ScenarioArgs,
    /// File to write the minimized scenario to
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    /// Stop after this much wall-clock time
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_budget)]
    budget: Duration,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    let (scenario, file) = (args.scenario.read()?, args.scenario.file.display());
    can_write(&args.output, "scenario")?;
    let lines = event_lines(&scenario);
    let Some(signature) = verdict_of(&scenario).and_then(|verdict| verdict.signature()) else {
        return Err(CommandError::Usage(format!("{file} does not fail, so there is nothing to shrink")));
    };
    if let Some(failure) = verdict_without_bug(&scenario).and_then(|verdict| verdict.signature()) {
        let message = format!("{file} also fails without its deliberate bug ({failure}): shrink it without the bug");
        return Err(CommandError::Usage(message));
    }
    let begun = Instant::now();
    let terminal = console.terminal;
    let small = smaller(&scenario, &signature, begun + args.budget, &mut |what| {
        if terminal {
            let _ = write!(console.err, "\r\x1b[K{what}");
            let _ = console.err.flush();
        }
    });
    if terminal {
        let _ = write!(console.err, "\r\x1b[K");
    }
    write_file(&args.output, "scenario", &small.text)?;
    writeln!(console.out, "failure     {signature}")?;
    writeln!(console.out, "lines       {lines} became {}, with {} members", small.lines, small.members)?;
    writeln!(console.out, "tried       {} runs in {:.1} s", small.runs, begun.elapsed().as_secs_f64())?;
    writeln!(console.out, "again       lockstep-sim replay {}", args.output.display())?;
    Ok(true)
}

/// The result of minimizing a scenario.
pub(crate) struct Small {
    /// The minimized scenario as text. Its head states the failure and the trace hash.
    pub text: String,
    /// Number of events and exceptions: all lines below the head.
    pub lines: u64,
    pub members: u64,
    pub runs: u64,
}

/// Searches until the deadline for smaller scenarios that fail with this signature, and returns the smallest of
/// them. If the scenario has a deliberate bug, each smaller one must pass without it.
pub(crate) fn smaller(
    scenario: &Scenario,
    signature: &str,
    deadline: Instant,
    progress: &mut dyn FnMut(&str),
) -> Small {
    let mut runs = 0;
    // A limit is a broken rule, too, so a smaller scenario must not meet one that the given scenario avoids.
    let limits = |verdict: Verdict| match verdict {
        Verdict::Ok => Some(String::new()),
        Verdict::Limit(met) => Some(met.names()),
        Verdict::Fail { .. } | Verdict::Unknown { .. } => None,
    };
    let allowed = verdict_without_bug(scenario).and_then(limits);
    let mut try_run = |candidate: &Scenario| {
        if Instant::now() >= deadline {
            return None;
        }
        runs += 1;
        let found = verdict_of(candidate)?.signature().filter(|found| found == signature)?;
        let Some(verdict) = verdict_without_bug(candidate) else { return Some(found) };
        runs += 1;
        limits(verdict).filter(|met| met.is_empty() || Some(met) == allowed.as_ref()).map(|_| found)
    };
    let mut small = crate::shrink::shrink(scenario, signature, &mut try_run, progress);
    small.expect = Expect::Fail(signature.to_owned());
    small.trace = None;
    let row = Source::Text(small.to_string()).play();
    small.trace = Some(row.trace_hash);
    Small { text: small.to_string(), lines: event_lines(&small), members: small.knobs.members, runs }
}

pub(crate) fn event_lines(scenario: &Scenario) -> u64 {
    (scenario.events.len() + scenario.exceptions.len()) as u64
}

/// Runs the printed scenario, because `lockstep-sim replay` will run the result from its text, too.
fn verdict_of(scenario: &Scenario) -> Option<Verdict> {
    let text = scenario.to_string();
    // A line for the director may name a client that the shrinker has removed.
    Scenario::parse(&text).ok()?;
    Some(Source::Text(text).play().verdict)
}

/// `None` if the scenario has no deliberate bug.
fn verdict_without_bug(scenario: &Scenario) -> Option<Verdict> {
    scenario.knobs.mutation?;
    verdict_of(&scenario.clone().with_mutation(None))
}
