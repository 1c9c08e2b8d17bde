//! `lockstep-sim run`: runs one seed.

use std::path::PathBuf;

use super::options::{WorldArgs, write_file};
use super::output::{Format, Keep, Source, play};
use super::{Console, Outcome};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Seed of all random decisions
    #[arg(long, value_name = "NUMBER")]
    seed: u64,
    #[command(flatten)]
    world: WorldArgs,
    /// Write the trace of events to this file; its SHA-256 is the trace hash
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write the run to this file as a scenario, which replays without the seed
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    args.world.check()?;
    args.format.head(console.out, None)?;
    let Args { seed, world, .. } = &args;
    let repro = world.repro(*seed);
    let knobs = world.draw(*seed);
    if args.format.is_text() {
        writeln!(console.out, "{}, seed {seed}", console.version())?;
        write!(console.out, "{knobs}")?;
        console.out.flush()?;
    }
    let keep = Keep {
        trace: args.trace.is_some(),
        record: args.record.as_ref().map(|_| console.record_head(&repro)),
        ..Keep::default()
    };
    let row = play(Source::seed(*seed, knobs), world.options(), keep, world.bare);
    if let Some(path) = &args.trace {
        write_file(path, "trace", row.trace.as_deref().unwrap_or_default())?;
    }
    if let Some(path) = &args.record {
        write_file(path, "record", row.record.as_deref().unwrap_or_default())?;
    }
    match args.format.is_text() {
        false => args.format.row(console.out, None, &row, &repro)?,
        true => row.print(console.out, &repro)?,
    }
    Ok(row.verdict.has_passed())
}
