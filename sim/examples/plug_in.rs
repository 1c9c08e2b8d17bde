//! A workload, a fault and a checker of your own. Together they show that serializable reads can go back in time.

use std::fmt;

use lockstep_sim::check::{Checker, Objection, Seen};
use lockstep_sim::fault::{self, Fault};
use lockstep_sim::history::{Operation, Outcome};
use lockstep_sim::knobs::{Knobs, Profile};
use lockstep_sim::random::Random;
use lockstep_sim::scenario::{Kinds, Scenario};
use lockstep_sim::workload::{self, Work};
use lockstep_sim::world::{Options, Plugins, Script, World, run_with};

const KINDS: Kinds = Kinds {
    workloads: &[workload::Kind { name: "settings", make: |_| Box::new(Settings), weight: 10 }],
    faults: &[fault::Kind {
        name: "deaf",
        draw: |random, cluster| Some(Box::new(Deaf(*random.pick(&cluster.members)))),
        parse: |words| Ok(Box::new(Deaf(words.number("a member")?))),
    }],
};

/// Changes a setting now and then, and reads it cheaply.
#[derive(Debug)]
struct Settings;

/// A member receives nothing for a second.
#[derive(Debug)]
struct Deaf(u64);

/// No read of the setting may be much older than one before it.
#[derive(Default)]
struct Monotonic {
    newest: i64,
}

impl Work for Settings {
    fn next(&mut self, _client: u64, random: &mut Random, fresh: &mut dyn FnMut() -> String) -> Operation {
        let key = "setting".to_owned();
        if random.permille(50) {
            Operation::Put { key, value: fresh() }
        } else {
            Operation::Get { key, serializable: true }
        }
    }
}

impl Fault for Deaf {
    fn kind(&self) -> &'static str {
        "deaf"
    }

    fn members(&self) -> Vec<u64> {
        vec![self.0]
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(1_000_000)
    }

    fn strike(&self, world: &mut World) -> Result<(), String> {
        world.ids().into_iter().for_each(|from| world.network().cut(from, self.0));
        Ok(())
    }

    fn end(&self, world: &mut World) {
        world.ids().into_iter().for_each(|from| world.network().uncut(from, self.0));
    }
}

impl fmt::Display for Deaf {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "deaf {}", self.0)
    }
}

impl Checker for Monotonic {
    fn name(&self) -> &'static str {
        "monotonic"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        let Seen::Answered { member, outcome: Outcome::Read { revision, .. }, .. } = seen else { return Ok(()) };
        self.newest = self.newest.max(*revision);
        if self.newest - revision > 10 {
            return Err(Objection::new(
                "time goes back",
                format!("member {member} is at {revision}, not {}", self.newest),
            ));
        }
        Ok(())
    }
}

fn main() -> Result<(), String> {
    // Scenarios can name them.
    let text = "members 3\nuntil 4s\nload put every 20ms at 1\nload settings every 100ms\n2s deaf follower2";
    let plugins = Plugins { kinds: KINDS, checkers: vec![Box::<Monotonic>::default()] };
    let run = run_with(Script::Scenario(Scenario::parse_with(text, KINDS)?), Options::default(), plugins);
    println!("{:?}", run.report.verdict);
    assert_eq!(run.report.verdict.signature().as_deref(), Some("monotonic: time goes back"));

    // Seeds draw them.
    let knobs = Knobs { fault_every_ms: 2_000, ..Knobs::draw(1, 3, 30_000, Profile::Calm) };
    let plugins = Plugins { kinds: KINDS, ..Plugins::default() };
    let report = run_with(Script::Seed { seed: 1, knobs }, Options::default(), plugins).report;
    println!("{} times deaf, {} requests for settings", report.faults["deaf"], report.work["settings"]);
    Ok(())
}
