//! Reads a scenario from a file as editors save it, and applies the options that vary it.

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use lockstep_core::Mutation;

use super::options::{check_compiled_in, parse_knob, parse_mutation};
use crate::scenario::Scenario;

const MOST_BYTES: u64 = 256 << 20;

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ScenarioArgs {
    /// Scenario file
    pub file: PathBuf,
    /// Knobs to set, instead of those of the file
    #[arg(long = "knob", value_name = "NAME=NUMBER", value_delimiter = ',', value_parser = parse_knob)]
    pub knobs: Vec<(String, u64)>,
    /// Keep the lines of the file, and draw timeouts, delays and load from this seed
    #[arg(long, value_name = "NUMBER")]
    pub seed: Option<u64>,
    /// Deliberate bug to enable, instead of that of the file
    #[arg(long, value_name = "NAME", value_parser = parse_mutation)]
    pub mutation: Option<Mutation>,
    /// The checkers that judge the run, instead of those of the file
    #[arg(long, value_name = "WHICH")]
    pub checkers: Option<Checkers>,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checkers {
    /// Also those of the members' internal rules
    All,
    /// Only those that judge what clients can see
    Clients,
}

impl ScenarioArgs {
    pub(super) fn read(&self) -> Result<Scenario, String> {
        let knobs = self.knobs.iter().cloned().chain(self.seed.map(|seed| ("draw_seed".to_owned(), seed)));
        let only_clients = self.checkers.map(|checkers| u64::from(checkers == Checkers::Clients));
        let knobs = knobs.chain(only_clients.map(|value| ("client_checkers_only".to_owned(), value)));
        let scenario = read_to_simulate(&self.file)?.with_knobs(&knobs.collect::<Vec<_>>())?;
        check_compiled_in(self.mutation)?;
        Ok(match self.mutation {
            Some(mutation) => Scenario { trace: None, ..scenario.with_mutation(Some(mutation)) },
            None => scenario,
        })
    }

    pub(super) fn name(&self) -> String {
        self.file.file_stem().map_or_else(String::new, |name| name.to_string_lossy().into_owned())
    }

    /// The command line that repeats a run.
    pub(super) fn repro(&self, seed: Option<u64>) -> String {
        let knobs = self.knobs.iter().map(|(name, value)| format!(" --knob {name}={value}"));
        let mutation = self.mutation.map(|mutation| format!(" --mutation {}", mutation.name()));
        let checkers = self.checkers.and_then(|checkers| checkers.to_possible_value());
        let checkers = checkers.map(|value| format!(" --checkers {}", value.get_name()));
        let seed = seed.map(|seed| format!(" --seed {seed}"));
        let options: String = knobs.chain(mutation).chain(checkers).chain(seed).collect();
        format!("lockstep-sim replay {}{options}", self.file.display())
    }
}

/// The scenario files of a folder, sorted by name.
pub(super) fn scenarios_in(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let files = folder.read_dir().map_err(|error| format!("cannot read the folder {}: {error}", folder.display()))?;
    let mut files: Vec<PathBuf> = files.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "scenario"));
    files.sort();
    if files.is_empty() {
        return Err(format!("{} has no file that ends in .scenario", folder.display()));
    }
    Ok(files)
}

pub fn read_scenario(path: &Path) -> Result<Scenario, String> {
    let text = read_text(path).map_err(|error| format!("cannot read the scenario {}: {error}", path.display()))?;
    Scenario::parse(&text).map_err(|error| format!("{}: {error}", path.display()))
}

pub(super) fn read_to_simulate(path: &Path) -> Result<Scenario, String> {
    let scenario = read_scenario(path)?;
    check_compiled_in(scenario.knobs.mutation).map(|()| scenario)
}

fn read_text(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| {
        lockstep_core::encoding::decoded(std::io::BufReader::new(file))?.take(MOST_BYTES).read_to_end(&mut bytes)
    });
    if read.map_err(|error| error.to_string())? as u64 == MOST_BYTES {
        return Err(format!("a scenario has less than {} MiB", MOST_BYTES >> 20));
    }
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\u{fffd}'));
    let text = text.ok_or("it is neither UTF-8 nor UTF-16; save it as UTF-8")?;
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}
