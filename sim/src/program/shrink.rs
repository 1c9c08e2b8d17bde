//! `lockstep-sim shrink`: minimizes a failing scenario.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::options::{can_write, parse_budget, write_file};
use super::output::Source;
use super::{CommandError, Console, Outcome};
use crate::scenario::{Expect, Scenario};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Scenario file that fails
    file: PathBuf,
    /// File to write the minimized scenario to
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    /// Stop after this much wall-clock time
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_budget)]
    budget: Duration,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    let scenario = super::scenario_file::read_to_simulate(&args.file)?;
    can_write(&args.output, "scenario")?;
    let lines = event_lines(&scenario);
    let Some(signature) = signature_of(&scenario.to_string()) else {
        let message = format!("{} does not fail, so there is nothing to shrink", args.file.display());
        return Err(CommandError::Usage(message));
    };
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
/// them.
pub(crate) fn smaller(
    scenario: &Scenario,
    signature: &str,
    deadline: Instant,
    progress: &mut dyn FnMut(&str),
) -> Small {
    let mut runs = 0;
    let fails_clean = |scenario: &Scenario| {
        let clean = scenario.clone().with_mutation(None);
        signature_of(&clean.to_string()).as_deref() == Some(signature)
    };
    // If the given scenario fails only with its deliberate bug, the same must hold for each smaller scenario.
    // Otherwise the shrinker could end at a failure that has nothing to do with the bug.
    let is_to_blame = scenario.knobs.mutation.is_some() && !fails_clean(scenario);
    // Print each candidate and run the printed text, because `lockstep-sim replay` will run the result from its
    // text, too.
    let mut try_run = |candidate: &Scenario| {
        if Instant::now() >= deadline {
            return None;
        }
        runs += 1;
        let found = signature_of(&candidate.to_string())?;
        if is_to_blame && found == signature {
            runs += 1;
            return (!fails_clean(candidate)).then_some(found);
        }
        Some(found)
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

fn signature_of(text: &str) -> Option<String> {
    // A line for the director may name a client that the shrinker has removed.
    Scenario::parse(text).ok()?;
    Source::Text(text.to_owned()).play().verdict.signature()
}
