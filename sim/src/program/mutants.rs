//! `lockstep-sim mutants`: checks that each deliberate bug (a mutant) is caught by a checker that should catch it.
//!
//! A mutant counts as killed when three conditions hold. First, one of the checkers that the mutation names reports
//! a failure in some seed of the range. Second, all seeds up to this one pass without the bug. Third, they pass
//! with the bug if the faults that trigger it are disabled. The last two conditions show that the bug caused the
//! failure. The failing run is then minimized.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use lockstep_core::Mutation;
use serde_json::json;

use super::options::{
    Seeds, check_compiled_in, jobs, parse_budget, parse_jobs, parse_mutation, parse_seeds, parse_until_ms, write_file,
};
use super::output::{Keep, Row, Source, play};
use super::pool::each_in_order;
use super::progress_bar::Progress;
use super::shrink::{Small, smaller};
use super::{CommandError, Console, Outcome, save};
use crate::fault::operator;
use crate::knobs::{Knobs, Profile};
use crate::report::Verdict;
use crate::scenario::{Scenario, What};
use crate::words::print_time;
use crate::world::{OPERATORS, Options, SUBJECTS};

/// If at most this many kinds of fault trigger a mutant, all of them are enabled in every seed. If there are more,
/// each seed enables only the kinds of fault that it draws.
const FEW_TRIGGERS: usize = 3;
/// The fraction of a mutant's time in which a failure must be found. The rest is for shrinking the failing run, which
/// takes all the time that it gets, and does not change the verdict.
const HUNT_SHARE: f64 = 0.9;
/// The total number of attempts is at most this many times the number of mutants. A mutant gets another attempt if
/// its last one ran out of time before a failure was found, and if more than [`LEAST_SHARE`] is left of the budget
/// for all mutants.
const TURNS: usize = 4;
const LEAST_SHARE: Duration = Duration::from_secs(5);
const SHRINK_AT_MOST: Duration = Duration::from_secs(20);
/// Mutants that need lines which few seeds draw. Each is tested with a scenario, whose timing the seeds vary.
const SCRIPTED: [(Mutation, &str); 11] = [
    (Mutation::ChainNeverRead, LOST_OBJECTS),
    (Mutation::PrunedUnverified, LOST_OBJECTS),
    (Mutation::ConflictTakenForSuccess, LOST_OBJECTS),
    (Mutation::RemovedMemberHeard, include_str!("../../scenarios/removed-member-campaigns.scenario")),
    (Mutation::LearnerRefusesToVote, include_str!("../../scenarios/promoted-unaware.scenario")),
    (Mutation::ReplicaConfirmsRead, include_str!("../../scenarios/replica-beside-old-leader.scenario")),
    (Mutation::LeaderLeavesAtOnce, include_str!("../../scenarios/removed-leader-is-needed.scenario")),
    (Mutation::OldPreVoteIgnored, LAST_WITHOUT_PRE_VOTE),
    (Mutation::WipedMemberUnguarded, include_str!("../../scenarios/wiped-member.scenario")),
    (Mutation::DamagedMembersSuffice, DAMAGED_STAY),
    (Mutation::BacklogVouches, include_str!("../../scenarios/leader-fails-after-acknowledging.scenario")),
];
/// Mutants that long runs seldom expose, each with the subject of its episodes.
const IN_EPISODES: [(Mutation, &str); 2] =
    [(Mutation::DetourNeverTried, "relays"), (Mutation::RelayOverloadsLink, "narrow-relays")];
const LOST_OBJECTS: &str = include_str!("../../scenarios/bucket-loses-objects.scenario");
const DAMAGED_STAY: &str = "members 3\nuntil 30s\ndefaults server\nknob spares 2\nknob auto_repair 0\n\
    7s operator damage-values 3,1\n9s operator retain 3,1\n";
/// As in the gallery's scenario for etcd #8501.
const LAST_WITHOUT_PRE_VOTE: &str = "members 3\nuntil 20s\nknob pre_vote 0 at 3\nload put every 100ms\n\
    expect gap below 9s\n1s isolate 3 for 7s\n6s knob pre_vote 1 at 3\n6.5s kill 3 for 200ms\n7.5s kill 1 for 12s\n";
const BEGIN: &str = "<!-- begin: lockstep-sim mutants --table -->";
const END: &str = "<!-- end: lockstep-sim mutants --table -->";

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Test only these mutants
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', value_parser = parse_mutation)]
    id: Vec<Mutation>,
    /// Range of seeds to search for a failure, both ends included
    #[arg(long, value_name = "A..B", default_value = "1..2000", value_parser = parse_seeds)]
    seeds: Seeds,
    /// Simulated duration of a run, at least 30s
    #[arg(long, value_name = "TIME", default_value = "40s", value_parser = parse_until_ms)]
    until: u64,
    /// Wall-clock time for all mutants together
    #[arg(long, value_name = "TIME", default_value = "40m", value_parser = parse_budget)]
    budget: Duration,
    /// Number of seeds to run in parallel; one per core unless given
    #[arg(long, value_name = "COUNT", value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
    /// Directory to save the minimized run of each caught mutant in
    #[arg(long, value_name = "FOLDER")]
    save: Option<PathBuf>,
    /// Write the kill table between its two marker lines in this file
    #[arg(long, value_name = "FILE")]
    table: Option<PathBuf>,
    /// Print one JSON object per mutant, and nothing else
    #[arg(long)]
    json: bool,
}

/// A row of the kill table.
struct Kill {
    mutation: Mutation,
    /// The first failure that one of the mutation's checkers reported.
    found: Option<Found>,
    /// Number of seeds that were run, up to and including the first that failed.
    seeds: u64,
    /// Why the mutant does not count as killed although a checker reported a failure.
    but: Option<String>,
    /// The time for this mutant ended before a failure was found and before all seeds were run.
    out_of_time: bool,
    /// The lines of the minimized run.
    lines: Option<u64>,
}

struct Found {
    seed: u64,
    checker: &'static str,
    signature: String,
}

impl Kill {
    fn is_killed(&self) -> bool {
        self.found.is_some() && self.but.is_none()
    }

    fn json(&self) -> String {
        json!({
            "mutant": self.mutation.name(),
            "killed": self.is_killed(),
            "checker": self.found.as_ref().map(|found| found.checker),
            "seeds": self.seeds,
            "events_after_shrink": self.lines,
        })
        .to_string()
    }

    /// The checker that killed the mutant, or why the mutant is still alive.
    fn fate(&self) -> String {
        match (&self.found, &self.but) {
            (Some(found), None) => found.signature.clone(),
            (Some(found), Some(but)) => format!("alive: {} objects, but {but}", found.checker),
            (None, _) if self.out_of_time => "alive (the time was up)".to_owned(),
            (None, _) => "alive".to_owned(),
        }
    }

    fn without(&self) -> String {
        match (self.mutation.trigger(), self.is_killed()) {
            (_, false) => "-".to_owned(),
            ([], true) => "needs no fault".to_owned(),
            (_, true) => "survives".to_owned(),
        }
    }

    fn lines(&self) -> String {
        self.lines.map_or("-".to_owned(), |lines| lines.to_string())
    }
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    check_compiled_in(Mutation::ALL.first().copied())?;
    if let Some(folder) = &args.save {
        save::prepare(folder)?;
    }
    if let Some(file) = &args.table {
        with_table(file, "")?;
    }
    let mutations = if args.id.is_empty() { Mutation::ALL.to_vec() } else { args.id.clone() };
    let deadline = Instant::now() + args.budget;
    if !args.json {
        writeln!(console.out, "{:30} {:>6} {:>6}  {:14}  killed by", "mutant", "seeds", "lines", "without faults")?;
    }
    // A mutant that was not caught in its share of the time goes back to the end of the queue. It is tried again if
    // the other mutants leave time over.
    let mut waiting: VecDeque<(Mutation, u64)> = mutations.iter().map(|mutation| (*mutation, 0)).collect();
    let mut kills = Vec::new();
    let mut turns = 0;
    while let Some((mutation, tried)) = waiting.pop_front() {
        turns += 1;
        let left = deadline.saturating_duration_since(Instant::now());
        let share = left / (waiting.len() + 1) as u32;
        let kill = hunt(console, &args, mutation, tried, share)?;
        if kill.out_of_time && turns < TURNS * mutations.len() && Instant::now() + LEAST_SHARE < deadline {
            waiting.push_back((mutation, kill.seeds));
            continue;
        }
        match args.json {
            true => writeln!(console.out, "{}", kill.json())?,
            false => writeln!(
                console.out,
                "{:30} {:>6} {:>6}  {:14}  {}",
                mutation.name(),
                kill.seeds,
                kill.lines(),
                kill.without(),
                kill.fate()
            )?,
        }
        console.out.flush()?;
        kills.push(kill);
    }
    kills.sort_by_key(|kill| mutations.iter().position(|mutation| *mutation == kill.mutation));
    if let Some(file) = &args.table {
        let text = with_table(file, &table(&kills))?;
        write_file(file, "kill table", &text)?;
    }
    let killed = kills.iter().filter(|kill| kill.is_killed()).count();
    if !args.json {
        writeln!(console.out, "{killed} of {} killed", kills.len())?;
    }
    Ok(killed == kills.len())
}

/// Searches for a seed in which the mutant is caught. Skips the first `tried` seeds, which an earlier attempt has
/// run.
fn hunt(
    console: &mut Console,
    args: &Args,
    mutation: Mutation,
    tried: u64,
    share: Duration,
) -> Result<Kill, CommandError> {
    let deadline = Instant::now() + share.mul_f64(HUNT_SHARE);
    let mut kill = Kill { mutation, found: None, seeds: tried, but: None, out_of_time: false, lines: None };
    let mut progress = Progress::new(console.terminal, args.seeds.count());
    let seeds = Seeds { first: args.seeds.first + tried, ..args.seeds };
    let work = |seed| guided(args.until, mutation, seed).with_mutation(mutation).play();
    each_in_order(seeds, jobs(args.jobs), Some(deadline), work, |seed, row| {
        kill.seeds += 1;
        kill.found = objection(mutation, seed, &row);
        progress.show(kill.seeds, &format!(" seeds for {}", mutation.name()));
        Ok(kill.found.is_none())
    })?;
    progress.clear();
    let Some(found) = &kill.found else {
        kill.out_of_time = kill.seeds < args.seeds.count();
        return Ok(kill);
    };
    kill.but = doubt(console, args, mutation, found.seed)?;
    // Only these two show the shrunk run.
    if args.save.is_none() && args.table.is_none() {
        return Ok(kill);
    }
    let small = shrunk(args, mutation, found, share.mul_f64(1.0 - HUNT_SHARE).min(SHRINK_AT_MOST));
    if let Some(folder) = &args.save {
        let repro = format!(
            "lockstep-sim mutants --id {} --seeds {} --until {}",
            mutation.name(),
            Seeds { last: found.seed, ..args.seeds },
            print_time(args.until * 1_000)
        );
        let source = Source::Text(small.text.clone());
        save::save(console, folder, mutation.name(), source, Options::default(), false, &repro)?;
        write_file(&folder.join(format!("{}.scenario", mutation.name())), "scenario", &small.text)?;
    }
    kill.lines = Some(small.lines);
    Ok(kill)
}

/// The run in which this seed tests the mutant.
pub(super) fn guided(until_ms: u64, mutation: Mutation, seed: u64) -> Source {
    scripted(mutation, seed, &[]).unwrap_or_else(|| Source::seed(seed, guided_knobs(until_ms, mutation, seed)))
}

/// The scenario of a mutant in [`SCRIPTED`], without some kinds of fault.
pub(super) fn scripted(mutation: Mutation, seed: u64, without: &[&str]) -> Option<Source> {
    let (_, text) = SCRIPTED.iter().find(|(scripted, _)| *scripted == mutation)?;
    let mut scenario = Scenario::parse(text).expect("a shipped scenario parses");
    (scenario.knobs.draw_seed, scenario.knobs.named_checkers_only) = (seed, 1);
    scenario.events.retain(|event| !matches!(&event.what, What::Fault(fault) if without.contains(&fault.kind())));
    Some(Source::Text(scenario.to_string()))
}

/// The knobs of the cluster in which this seed tests the mutant.
fn guided_knobs(until_ms: u64, mutation: Mutation, seed: u64) -> Knobs {
    if let Some(subject) = SUBJECTS.iter().find(|subject| IN_EPISODES.contains(&(mutation, subject.name))) {
        return Knobs { named_checkers_only: 1, ..subject.draw(seed, mutation.members()) };
    }
    let mut knobs = match mutation.trigger() == [operator::KIND.name] {
        // The ledger needs only the local clients.
        true => Knobs {
            work: BTreeSet::new(),
            users: 0,
            api_server: 0,
            archive_ms: 0,
            ..OPERATORS.draw(seed, mutation.members())
        },
        false => Knobs::draw(seed, mutation.members(), super::options::whole_ms(until_ms), Profile::Swarm),
    };
    knobs.named_checkers_only = 1;
    if !mutation.trigger().is_empty() {
        // Here the cluster must not start from restored data. Such a start resembles a restart of all members, and
        // an initial member without the data resembles a member that was down for long. Either could trigger the
        // bug without the faults that are meant to trigger it.
        (knobs.restored_puts, knobs.restored_without) = (0, 0);
    }
    for (name, value) in mutation.knobs() {
        knobs.set(name, *value).expect("a mutation names existing knobs");
    }
    if knobs.store_commit_ms > Knobs::SMALL_BACKLOG_COMMIT_MS {
        // A small backlog is drawn only with frequent commits. Otherwise it would stop the writes by itself.
        knobs.backlog_bytes = 0;
    }
    if !mutation.faults().is_empty() {
        knobs.faults = mutation.faults().iter().map(|kind| (*kind).to_owned()).collect();
    }
    if mutation.trigger().len() <= FEW_TRIGGERS {
        knobs.faults.extend(mutation.trigger().iter().map(|kind| (*kind).to_owned()));
    }
    knobs
}

/// Returns the run's failure if one of the checkers that the mutation names reported it.
fn objection(mutation: Mutation, seed: u64, row: &Row) -> Option<Found> {
    let Verdict::Fail { checker, .. } = row.verdict else { return None };
    let signature = row.verdict.signature()?;
    mutation.checkers().contains(&checker).then_some(Found { seed, checker, signature })
}

/// Checks that the bug caused the failure. Runs the seeds up to the failing one again: without the bug, and with
/// the bug but without the faults that trigger it. If one of these runs fails as well, the kill does not count, and
/// the reason is returned. With `--save`, that run is also saved, as `MUTANT-doubt`, because no other command can
/// repeat it: its knobs depend on the mutation.
fn doubt(console: &Console, args: &Args, mutation: Mutation, last: u64) -> Result<Option<String>, CommandError> {
    let seeds = Seeds { first: args.seeds.first, last };
    let without: BTreeSet<String> = mutation.trigger().iter().map(|kind| (*kind).to_owned()).collect();
    let source = |seed| guided(args.until, mutation, seed);
    let work = |seed| {
        let clean = source(seed).play();
        if let Some(signature) = clean.verdict.signature() {
            let story = format!("seed {seed} fails without it too: {signature}");
            return Some((source(seed), Options::default(), story));
        }
        if without.is_empty() {
            return None;
        }
        let options = Options { without: without.clone(), ..Options::default() };
        let calm = scripted(mutation, seed, mutation.trigger()).unwrap_or_else(|| source(seed)).with_mutation(mutation);
        let untriggered = play(calm.clone(), options.clone(), Keep::default(), false);
        let found = objection(mutation, seed, &untriggered)?;
        Some((calm, options, format!("seed {seed} fails without its triggers too: {}", found.signature)))
    };
    let mut doubt = None;
    each_in_order(seeds, jobs(args.jobs), None, work, |_, found| {
        doubt = found;
        Ok(doubt.is_none())
    })?;
    let Some((source, options, story)) = doubt else { return Ok(None) };
    if let Some(folder) = &args.save {
        let name = format!("{}-doubt", mutation.name());
        save::save(console, folder, &name, source, options, false, &story)?;
    }
    Ok(Some(story))
}

fn shrunk(args: &Args, mutation: Mutation, found: &Found, time: Duration) -> Small {
    let source = guided(args.until, mutation, found.seed).with_mutation(mutation);
    let keep =
        Keep { record: Some(vec![mutation.about().to_owned(), mutation.source().to_owned()]), ..Keep::default() };
    let record = play(source, Options::default(), keep, false).record.expect("the record was requested");
    let scenario = Scenario::parse(&record).expect("a printed scenario parses");
    smaller(&scenario, &found.signature, Instant::now() + time, &mut |_| {})
}

fn table(kills: &[Kill]) -> String {
    let mut text = String::from(
        "| mutant | what is wrong | source | killed by | seeds | lines | without its faults |\n\
         | --- | --- | --- | --- | --- | --- | --- |\n",
    );
    for kill in kills {
        let mutation = kill.mutation;
        text += &format!(
            "| `{}` | {} | {} | {} | {} | {} | {} |\n",
            mutation.name(),
            mutation.about(),
            mutation.source(),
            kill.fate(),
            kill.seeds,
            kill.lines(),
            kill.without()
        );
    }
    text
}

/// Returns the text of `file` with `table` between the two marker lines.
fn with_table(file: &Path, table: &str) -> Result<String, CommandError> {
    let text = fs::read_to_string(file).map_err(|error| {
        CommandError::Usage(format!("cannot read {} to put the table there: {error}", file.display()))
    })?;
    let parts = text.split_once(BEGIN).and_then(|(head, rest)| Some((head, rest.split_once(END)?.1)));
    let Some((head, foot)) = parts else {
        let message = format!("{} has no place for the table: the lines {BEGIN} and {END}", file.display());
        return Err(CommandError::Usage(message));
    };
    Ok(format!("{head}{BEGIN}\n\n{table}\n{END}{foot}"))
}
