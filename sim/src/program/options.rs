//! Command-line options that several commands share (simulated cluster, seeds, parallelism), and their parsers.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::num::NonZeroUsize;
use std::path::Path;
use std::thread;
use std::time::Duration;

use lockstep_core::Mutation;

use super::CommandError;
use crate::fault;
use crate::knobs::{Knobs, LEAST_PHASE_MS, Profile};
use crate::scenario::check_knob;
use crate::words::{parse_time_us, print_time};
use crate::world::{Options, SUBJECTS, Subject};

/// The usual duration of a long run.
const LONG_MS: u64 = 60_000;

/// The kind of cluster that each seed simulates.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct WorldArgs {
    /// Number of cluster members; each seed draws it unless given, mostly 3
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=9))]
    pub members: Option<u64>,
    /// Number of replicas that join and serve clients; unless given, every ninth seed has one or two
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(0..=4))]
    pub replicas: Option<u64>,
    /// Only episodes about this subject. Without this, --until and --profile, nine seeds in ten are episodes
    #[arg(long, value_name = "SUBJECT", value_parser = parse_subject, conflicts_with_all = ["until", "profile"])]
    pub episode: Option<&'static Subject>,
    /// Only long runs, of this simulated duration [default: 60s]. Below 30s: the time for faults, which 20s follow
    #[arg(long, value_name = "TIME", value_parser = parse_until_ms)]
    pub until: Option<u64>,
    /// Only long runs, with these faults: swarm (everything; the default), lite (few and short) or calm (none)
    #[arg(long, value_name = "NAME", value_parser = parse_profile)]
    pub profile: Option<Profile>,
    /// Kinds of fault to draw from, instead of those that each seed chooses
    #[arg(long, value_name = "KIND,KIND", value_delimiter = ',', value_parser = parse_drawn_kind)]
    pub faults: Vec<String>,
    /// Kinds of fault to disable
    #[arg(long, value_name = "KIND,KIND", value_delimiter = ',', value_parser = parse_kind)]
    pub without: Vec<String>,
    /// Knobs to set, instead of their drawn values
    #[arg(long = "knob", value_name = "NAME=NUMBER", value_delimiter = ',', value_parser = parse_knob)]
    pub knobs: Vec<(String, u64)>,
    /// Deliberate bug to enable
    #[arg(long, value_name = "NAME", value_parser = parse_mutation)]
    pub mutation: Option<Mutation>,
    /// Run outside of madsim, even in a build that has it
    #[arg(long, hide = true)]
    pub bare: bool,
}

impl WorldArgs {
    /// The knobs of a seed.
    pub(super) fn draw(&self, seed: u64) -> Knobs {
        let members = self.members(seed);
        let mut knobs = match self.subject(seed) {
            Some(subject) => subject.draw(seed, members),
            None => {
                Knobs::draw(seed, members, whole_ms(self.until.unwrap_or(LONG_MS)), self.profile.unwrap_or_default())
            }
        };
        if !self.faults.is_empty() {
            knobs.faults = self.faults.iter().cloned().collect();
            knobs.episode = knobs.episode.and(Some(String::new()));
        }
        let is_drawn = self.faults.is_empty() && self.profile.unwrap_or_default() == Profile::Swarm;
        knobs.add_replicas(self.replicas.unwrap_or(if is_drawn { Knobs::draw_replicas(seed) } else { 0 }));
        for (name, value) in &self.knobs {
            knobs.set(name, *value).expect("the parser has checked the name");
        }
        knobs.mutation = self.mutation;
        knobs
    }

    fn members(&self, seed: u64) -> u64 {
        let draw = if self.subject(seed).is_some() { Subject::draw_members } else { Knobs::draw_members };
        self.members.unwrap_or_else(|| draw(seed))
    }

    pub(super) fn subject(&self, seed: u64) -> Option<&'static Subject> {
        self.episode.or_else(|| Subject::of(seed).filter(|_| self.until.is_none() && self.profile.is_none()))
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check_compiled_in(self.mutation)?;
        self.draw(0).check()
    }

    pub(super) fn options(&self) -> Options {
        let mut without: BTreeSet<String> = self.without.iter().cloned().collect();
        without.extend((!self.faults.is_empty()).then(|| fault::left_out::KIND.name.to_owned()));
        Options { without, ..Options::default() }
    }

    /// The options that determine the run of a seed, as they are written on the command line.
    pub(super) fn line(&self) -> String {
        let list = |names: &[String]| (!names.is_empty()).then(|| names.join(","));
        let options = [
            ("members", self.members.map(|members| members.to_string())),
            ("replicas", self.replicas.map(|replicas| replicas.to_string())),
            ("episode", self.episode.map(|subject| subject.name.to_owned())),
            ("until", self.until.map(|ms| print_time(ms * 1_000))),
            ("profile", self.profile.map(|profile| profile.name().to_owned())),
            ("faults", list(&self.faults)),
            ("without", list(&self.without)),
        ];
        let knobs = self.knobs.iter().map(|(name, value)| ("knob", Some(format!("{name}={value}"))));
        let all = options.into_iter().chain(knobs).chain([("mutation", self.mutation.map(|it| it.name().to_owned()))]);
        Vec::from_iter(all.filter_map(|(name, value)| Some(format!("--{name} {}", value?)))).join(" ")
    }

    /// The command line that reproduces the run.
    pub(super) fn repro(&self, seed: u64) -> String {
        let episode = self.subject(seed);
        let until = episode.is_none().then(|| self.until.unwrap_or(LONG_MS));
        let world = WorldArgs { members: Some(self.members(seed)), episode, until, ..self.clone() };
        format!("lockstep-sim run --seed {seed} {}", world.line())
    }
}

/// A range of seeds, both ends included. It is written `1..500`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seeds {
    pub first: u64,
    pub last: u64,
}

impl Seeds {
    pub(super) fn count(self) -> u64 {
        (self.last - self.first).saturating_add(1)
    }
}

impl std::fmt::Display for Seeds {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}..{}", self.first, self.last)
    }
}

/// The largest number of seeds that may run in parallel. Each running seed takes a thread and some megabytes of
/// memory.
const MOST_JOBS: usize = 256;

/// The number of seeds to run in parallel: `asked`, or one per core if it is `None`.
pub(crate) fn jobs(asked: Option<NonZeroUsize>) -> usize {
    asked.or_else(|| thread::available_parallelism().ok()).map_or(1, NonZeroUsize::get)
}

pub fn parse_seeds(word: &str) -> Result<Seeds, String> {
    let number =
        |part: &str| part.parse::<u64>().map_err(|_| format!("{part:?} is not a seed: a range is like 1..500"));
    let Some((first, last)) = word.split_once("..") else {
        return number(word).map(|seed| Seeds { first: seed, last: seed });
    };
    let seeds = Seeds { first: number(first)?, last: number(last)? };
    if seeds.first > seeds.last {
        return Err(format!("the range ends before it begins: {}..{} would do", seeds.last, seeds.first));
    }
    Ok(seeds)
}

pub(crate) fn parse_jobs(word: &str) -> Result<NonZeroUsize, String> {
    let jobs = word.parse().ok().filter(|jobs: &NonZeroUsize| jobs.get() <= MOST_JOBS);
    jobs.ok_or_else(|| format!("from 1 to {MOST_JOBS} worlds run side by side"))
}

/// Parses a wall-clock duration.
pub fn parse_budget(word: &str) -> Result<Duration, String> {
    let minutes = word.strip_suffix('m').and_then(|number| number.parse::<u64>().ok());
    let us = minutes.and_then(|m| m.checked_mul(60_000_000)).or_else(|| parse_time_us(word));
    us.map(Duration::from_micros).ok_or_else(|| "a time is like 60s or 5m".to_owned())
}

pub(crate) fn parse_until_ms(word: &str) -> Result<u64, String> {
    let until_ms = parse_time_us(word).ok_or("a time is like 60s or 90.5s")? / 1_000;
    (1..=86_400_000).contains(&until_ms).then_some(until_ms).ok_or_else(|| "a run takes from 1ms to 86400s".to_owned())
}

/// A time that is too short for three phases is that of the first phase.
pub(super) fn whole_ms(until_ms: u64) -> u64 {
    if until_ms < 3 * LEAST_PHASE_MS { until_ms + 2 * LEAST_PHASE_MS } else { until_ms }
}

fn parse_subject(word: &str) -> Result<&'static Subject, String> {
    let known = || Vec::from_iter(SUBJECTS.iter().map(|subject| subject.name)).join(", ");
    SUBJECTS.iter().find(|subject| subject.name == word).ok_or_else(|| format!("the subjects are {}", known()))
}

fn parse_drawn_kind(word: &str) -> Result<String, String> {
    let known = Vec::from_iter(fault::drawable_kinds().map(|kind| kind.name));
    known.contains(&word).then(|| word.to_owned()).ok_or_else(|| format!("a seed can draw {}", known.join(", ")))
}

fn parse_profile(word: &str) -> Result<Profile, String> {
    Profile::parse(word).ok_or_else(|| "there are swarm, calm and lite".to_owned())
}

fn parse_kind(word: &str) -> Result<String, String> {
    let known = || fault::KINDS.iter().map(|kind| kind.name).collect::<Vec<_>>().join(", ");
    fault::kind(word).map(|kind| kind.name.to_owned()).ok_or_else(|| format!("the kinds of fault are {}", known()))
}

pub fn parse_knob(word: &str) -> Result<(String, u64), String> {
    let parts = word.split_once('=').and_then(|(name, number)| Some((name, number.parse().ok()?)));
    let (name, value) = parts.ok_or("a knob is like users=1")?;
    if name == "members" {
        return Err("say --members".to_owned());
    }
    Knobs::plain(1, 30_000).set(name, value)?;
    check_knob(name, value)?;
    Ok((name.to_owned(), value))
}

pub(crate) fn check_compiled_in(mutation: Option<Mutation>) -> Result<(), String> {
    if mutation.is_some() && !lockstep_core::mutation::COMPILED_IN {
        return Err("this build does not contain the deliberate bugs: `make sim-build` makes one that does".to_owned());
    }
    Ok(())
}

pub(crate) fn parse_mutation(word: &str) -> Result<Mutation, String> {
    let known = || Mutation::ALL.iter().map(|mutation| mutation.name()).collect::<Vec<_>>().join(", ");
    Mutation::parse(word).ok_or_else(|| format!("the deliberate bugs are {}", known()))
}

/// Checks that a result can be written to `path`. Commands call this before the work that produces the result. The
/// check writes nothing, so a full disk is noticed only when the result is written.
pub(crate) fn can_write(path: &Path, what: &str) -> Result<(), CommandError> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let opened = match path.exists() {
        true => OpenOptions::new().append(true).open(path).map(drop),
        false => std::fs::read_dir(folder).map(drop),
    };
    opened.map_err(|error| CommandError::Usage(format!("cannot write the {what} to {}: {error}", path.display())))
}

pub(crate) fn write_file(path: &Path, what: &str, text: &str) -> Result<(), CommandError> {
    std::fs::write(path, text)
        .map_err(|error| CommandError::Usage(format!("cannot write the {what} to {}: {error}", path.display())))
}
