//! `lockstep-sim real`: plays a scenario on real members, on loopback.
//!
//! The simulator's director, network model, figures and checkers of histories take part unchanged. This crate has
//! what is real. One run has one thread with all its tasks, and one further thread for each process.
//!
//! ```text
//! args       the command line, and the results     setup     how members and the command are started
//! chaos      draws scenarios from seeds            gallery   plays a folder of scenarios, and writes their page
//! play       one run from start to verdict         judge     gives the history to the checkers
//! lab        what the tasks of a run share         member    the state of one member
//! action     what can be played, and how           record    what has happened
//! cluster    the members, their flags and users    process   one process
//! disk       disks that hang or are full           security  certificates
//! relay      stands before each peer port          wire      the fate of raft's messages
//! client     operations and keep-alives            watch     watchers
//! grpc       connections and logins                jobs      runs side by side, and the signals that end them
//! caller     who has opened a connection           command   the application of `--run`
//! keeper     pauses and ends the command           output    what the command prints
//! client_relay   stands between the command and each client port
//! cancellations  counts the command's watches that a compaction cancels
//! expiries       counts the leases that expire
//! application    the command's writes and leases, for the picture
//! ```

mod action;
mod application;
mod args;
mod caller;
mod cancellations;
mod chaos;
mod client;
mod client_relay;
mod cluster;
mod command;
mod disk;
mod expiries;
mod gallery;
mod grpc;
mod jobs;
mod judge;
mod keeper;
mod lab;
mod member;
mod output;
mod play;
mod process;
mod record;
mod relay;
mod security;
mod setup;
mod watch;
mod wire;

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use lockstep_sim::program::{Artifacts, figures, read_scenario};

use self::args::{Args, print, verdict};

fn main() -> ExitCode {
    jobs::take_signals();
    let words = Vec::from_iter(std::env::args_os().skip(1));
    let outcome = match &words[..] {
        [first, command] if first == keeper::ARGUMENT => {
            keeper::keep(&command.to_string_lossy()).map(|()| true).map_err(|error| error.to_string())
        }
        _ => run(&Args::parse()),
    };
    match outcome {
        Ok(has_passed) => ExitCode::from(u8::from(!has_passed)),
        Err(error) => {
            let _ = writeln!(io::stderr(), "lockstep-sim: {error}");
            ExitCode::from(2)
        }
    }
}

fn run(args: &Args) -> Result<bool, String> {
    Artifacts { pictures: args.save.clone(), export: None }.prepare()?;
    if args.csv {
        print(|out| writeln!(out, "seed,verdict,{}", figures::CSV_HEAD))?;
    }
    match (&args.file, args.seeds, &args.gallery) {
        (Some(file), ..) => play_file(args, file),
        (_, Some(seeds), _) => chaos::run(args, seeds),
        (.., folder) => gallery::write(args, folder.as_deref().expect("clap requires one of the three")),
    }
}

fn play_file(args: &Args, file: &Path) -> Result<bool, String> {
    let mut scenario = read_scenario(file)?.with_knobs(&args.knobs)?;
    scenario.head.retain(|line| !line.starts_with("lockstep-sim real "));
    scenario.head.push(args.setup.command_line(file, &args.knobs));
    args.artifacts.prepare()?;
    let played = play::play(&scenario, &args.setup, io::stderr().is_terminal())?;
    args.artifacts.write(&file.to_string_lossy(), &played.run)?;
    args.save.iter().try_for_each(|folder| played.save(folder))?;
    args.report(None, &played, |out| {
        writeln!(out, "members     {}", played.programs.join(", "))?;
        figures::print(out, &played.run.figures)?;
        writeln!(out, "snapshots   {} arrived", played.snapshots())?;
        played.tested.iter().try_for_each(|tested| writeln!(out, "command     {tested}"))?;
        played.run.report.notes.iter().try_for_each(|note| writeln!(out, "note        {note}"))?;
        writeln!(out, "verdict     {}", verdict(&played.run))
    })?;
    Ok(played.run.report.verdict.has_passed())
}
