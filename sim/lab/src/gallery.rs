//! Plays the scenarios of a gallery on real servers, and writes their rows. The simulator has the format of the page.

use std::path::{Path, PathBuf};

use lockstep_sim::program::gallery::{Page, Section, row};
use lockstep_sim::program::read_scenario;
use lockstep_sim::report::Run;

use crate::args::{Args, print};
use crate::record::LAGGED;
use crate::setup::Setup;
use crate::{jobs, play};

/// Returns whether the old server has failed wherever it should.
pub(crate) fn write(args: &Args, folder: &Path) -> Result<bool, String> {
    let mut page = Page::read(folder, &args.only)?;
    // Simulations would take processor time from the real members, so they come first.
    page.chosen().into_iter().try_for_each(|section| section.simulate().map(drop))?;
    let shown = jobs::each(page.chosen().into_iter(), args.jobs, |section, clear| {
        section.real.clear();
        args.setup.servers.iter().try_for_each(|server| add_row(&args.setup, section, server).map(drop))?;
        let Some(old) = args.old_server.as_ref().filter(|_| section.names_old_etcd()) else { return Ok(true) };
        let has_failed = add_row(&args.setup, section, old)?;
        if !has_failed {
            clear();
            print(|out| writeln!(out, "{} does not fail on {}", section.name, old.display()))?;
        }
        Ok(has_failed)
    })?;
    page.write().map(|()| !shown.contains(&false))
}

/// Returns whether the run has failed.
fn add_row(setup: &Setup, section: &mut Section, server: &Path) -> Result<bool, String> {
    let scenario = read_scenario(&section.file)?;
    let mut setup = Setup { servers: vec![PathBuf::from(server)], ..setup.clone() };
    let flags = scenario.head.iter().filter_map(|line| line.strip_prefix("Real only: `")?.split('`').next());
    setup.flags.extend(flags.map(str::to_owned));
    let played = play::play(&scenario, &setup, false);
    let played = played.map_err(|error| format!("{}: {error}", section.file.display()))?;
    let Run { report, figures, .. } = &played.run;
    let failure = report.verdict.signature();
    let mut verdict = failure.as_ref().map_or(report.verdict.word().to_owned(), |how| format!("**fails**: {how}"));
    if report.notes.iter().any(|note| note.contains(LAGGED)) {
        verdict += "; the machine was too busy";
    }
    section.real.push(row(&played.programs[0], Some(figures), &verdict));
    Ok(failure.is_some())
}
