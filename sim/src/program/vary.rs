//! Keeps the runs that have reached new pairs of marks, and varies them.
//!
//! A variation repeats a run up to its rare pair, and has other faults from then on. It is a seed with a few knobs, so
//! one command line replays it. A variation that reaches a new pair is varied in turn.

use std::collections::BTreeMap;

use super::options::WorldArgs;
use crate::marks::Pairs;
use crate::random::{Purpose, Random};

const FORK_KNOBS: [&str; 3] = ["fork1_us", "fork2_us", "fork3_us"];

/// A seed, and the times at which its run forks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Variation {
    pub seed: u64,
    forks_us: Vec<u64>,
}

/// What it draws depends on which runs it was given, but not on their order, and so not on the number of cores.
pub(super) struct Corpus {
    pairs: BTreeMap<(&'static str, &'static str), Reached>,
    random: Random,
}

struct Reached {
    /// The runs that have reached the pair by themselves, and the variations that have begun at it.
    runs: u64,
    /// One of these runs, and the time.
    by: (Variation, u64),
}

impl Variation {
    pub(super) fn none(seed: u64) -> Variation {
        Variation { seed, forks_us: Vec::new() }
    }

    pub(super) fn of(&self, world: &WorldArgs) -> WorldArgs {
        let mut world = world.clone();
        world.knobs.extend(FORK_KNOBS.map(str::to_owned).into_iter().zip(self.forks_us.iter().copied()));
        world
    }

    /// `17`, or `17-4100250` for a variation.
    pub(super) fn name(&self) -> String {
        self.forks_us.iter().fold(self.seed.to_string(), |name, at_us| format!("{name}-{at_us}"))
    }
}

impl Corpus {
    pub(super) fn new(seed: u64) -> Corpus {
        Corpus { pairs: BTreeMap::new(), random: Random::new(seed, Purpose::Schedule) }
    }

    pub(super) fn pairs(&self) -> usize {
        self.pairs.len()
    }

    pub(super) fn add(&mut self, run: &Variation, pairs: &Pairs) {
        let own = pairs.iter().filter(|(_, at_us)| Some(*at_us) >= run.forks_us.last());
        for (pair, at_us) in own {
            let by = (run.clone(), *at_us);
            let reached = self.pairs.entry(*pair).or_insert_with(|| Reached { runs: 0, by: by.clone() });
            reached.runs += 1;
            if by < reached.by {
                reached.by = by;
            }
        }
    }

    /// Draws a variation that begins at one of the rarest pairs. `None` if no run can be varied.
    pub(super) fn draw(&mut self) -> Option<Variation> {
        let open = self.pairs.values_mut().filter(|reached| reached.by.0.forks_us.len() < FORK_KNOBS.len());
        let rarest = open.min_by_key(|reached| (reached.runs, self.random.below(u64::MAX)))?;
        rarest.runs += 1;
        let (mut variation, at_us) = rarest.by.clone();
        let most_us = *self.random.pick(&[100, 10_000, 300_000]);
        variation.forks_us.push(at_us + self.random.between(1, most_us));
        Some(variation)
    }
}
