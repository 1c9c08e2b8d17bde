//! Decides which mutants are on in which run.
//!
//! A mutant is found only if a seed fails with that mutant alone, and passes with none. All else here saves runs, and
//! can only lower the figure.
//!
//! A run fails if a checker objects, if it crashes or exceeds 4 GiB, or if it takes more than about ten times the CPU
//! time of its seed. The verdict `unknown` does not count.
//!
//! Running each survivor alone with each seed would take hours, so mutants share runs:
//!
//! 1. A switch that is off still reports whether its value would differ. So one run shows which mutants can matter in a
//!    seed.
//! 2. A mutant runs alone in the first four seeds in which it differs. It continues to run alone if it differs in no
//!    more than about one seed of 16.
//! 3. The others run in two groups: those that have changed a trace, and those that have not. A mutant that switches a
//!    feature off hides others, so each mutant of the first group is left out of half of the seeds, and each of the
//!    second group out of a quarter.
//! 4. If a group fails, the mutant that began to differ last runs alone. If that run passes, the group is bisected.
//! 5. If no single mutant reproduces the failure, the likeliest suspect runs alone in twelve more seeds.
//!
//! **The figure is therefore a lower bound.** It most easily misses a mutant that changes most traces and fails in few
//! seeds. `--alone 300` uses no groups, and gives the exact count.

use crate::Result;
use crate::mutants::hash;
use crate::runs::Run;

/// A mutant that differs in at most one of so many seeds always runs alone.
const RARE: u64 = 16;
/// The best suspect of a failure that no single mutant repeats runs alone in so many further seeds.
const SUSPECT_SEEDS: u64 = 12;

/// Runs the current seed with these mutants on. Asking for the same run again must cost nothing.
type Simulate<'a> = &'a mut dyn FnMut(&[usize]) -> Result<Run>;

/// What is known about one mutant.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    /// The seed and the checker.
    pub found: Option<(u64, String)>,
    pub was_reached: bool,
    /// The number of seeds in which its value has differed.
    pub differed: u64,
    /// In how many of these it has run alone.
    pub alone: u64,
    /// Whether it has changed a trace. In a group, it makes another run of the seed for all others.
    pub is_loud: bool,
    /// The number of failed groups that it was in, and of which no single mutant failed.
    pub suspicions: u64,
    owed_alone: u64,
}

pub(crate) struct Search {
    pub records: Vec<Record>,
    /// The seeds that fail without a mutant, and so find nothing.
    pub broken_seeds: Vec<u64>,
    /// The last seed that was begun.
    seed: u64,
    first_alone: u64,
}

impl Search {
    /// Each mutant runs alone in the `first_alone` seeds in which it first differs.
    pub(crate) fn new(mutants: usize, first_alone: u64) -> Search {
        Search { records: vec![Record::default(); mutants], broken_seeds: Vec::new(), seed: 0, first_alone }
    }

    pub(crate) fn found_within(&self, seeds: u64) -> usize {
        self.records.iter().filter(|record| record.found.as_ref().is_some_and(|(seed, _)| *seed <= seeds)).count()
    }

    /// Seeds must ascend from 1.
    pub(crate) fn try_seed(&mut self, seed: u64, simulate: Simulate<'_>) -> Result<()> {
        self.seed = seed;
        let (mut single, mut quiet, mut loud) = (Vec::new(), Vec::new(), Vec::new());
        for (id, record) in self.records.iter().enumerate().filter(|(_, record)| record.found.is_none()) {
            // A mutant that switches a feature off hides the mutants in that feature, so each sits out some seeds.
            let quarter = hash(&format!("{seed} {id}")) % 4;
            match record.is_loud {
                _ if record.differed < self.first_alone + seed / RARE || record.owed_alone > 0 => single.push(id),
                true if quarter >= 2 => loud.push(id),
                false if quarter >= 1 => quiet.push(id),
                _ => {}
            }
        }
        // The run of the quiet mutants also shows which of the others can matter in this seed.
        let mut survey = simulate(&quiet)?;
        if survey.failure.is_some() {
            survey = simulate(&[])?;
        }
        if survey.failure.is_some() {
            self.broken_seeds.push(seed);
            return Ok(());
        }
        survey.reached.iter().for_each(|id| self.records[*id].was_reached = true);
        survey.differed.iter().for_each(|id| self.records[*id].differed += 1);
        for id in single.into_iter().filter(|id| survey.differed.contains(id)) {
            if !self.try_alone(id, simulate)? && !self.records[id].is_loud {
                let trace = simulate(&[id])?.trace_hash;
                self.records[id].is_loud = trace != survey.trace_hash && trace != simulate(&[])?.trace_hash;
            }
        }
        loud.retain(|id| survey.differed.contains(id));
        self.try_group(quiet, simulate)?;
        self.try_group(loud, simulate)
    }

    /// Returns whether the run fails.
    fn try_alone(&mut self, id: usize, simulate: Simulate<'_>) -> Result<bool> {
        let record = &mut self.records[id];
        record.alone += 1;
        record.owed_alone = record.owed_alone.saturating_sub(1);
        let Some(checker) = simulate(&[id])?.failure else { return Ok(false) };
        if simulate(&[])?.failure.is_none() {
            record.found = Some((self.seed, checker));
        } else if !self.broken_seeds.contains(&self.seed) {
            self.broken_seeds.push(self.seed);
        }
        Ok(true)
    }

    fn try_group(&mut self, mut group: Vec<usize>, simulate: Simulate<'_>) -> Result<()> {
        while let Some(suspects) = suspects(&group, simulate)? {
            let Some(culprit) = self.narrow(suspects, simulate)? else { break };
            group.retain(|id| *id != culprit);
        }
        Ok(())
    }

    /// Looks for a mutant that fails alone.
    fn narrow(&mut self, mut group: Vec<usize>, simulate: Simulate<'_>) -> Result<Option<usize>> {
        let mut tried = None;
        while let Some(&latest) = group.last() {
            if (tried.is_none() || group.len() == 1) && self.try_alone(*tried.insert(latest), simulate)? {
                return Ok(Some(latest));
            }
            let (earlier, later) = group.split_at(group.len() / 2);
            group = match suspects(later, simulate)? {
                Some(half) => half,
                None => match suspects(earlier, simulate)? {
                    Some(half) => half,
                    None => break,
                },
            };
        }
        // Several mutants fail only together, or one needs the course that the others gave to the run.
        group.iter().for_each(|id| self.records[*id].suspicions += 1);
        let score = |record: &Record| 1_000_000 * record.suspicions.pow(2) / (record.differed + 4 * record.alone + 1);
        if let Some(best) = group.into_iter().max_by_key(|id| score(&self.records[*id])) {
            self.records[best].owed_alone = SUSPECT_SEEDS;
        }
        Ok(None)
    }
}

/// If the group fails, returns those of it that have changed a value. The last one began to do so last.
fn suspects(group: &[usize], simulate: Simulate<'_>) -> Result<Option<Vec<usize>>> {
    if group.is_empty() {
        return Ok(None);
    }
    let run = simulate(group)?;
    Ok(run.failure.map(|_| run.differed.into_iter().filter(|id| group.contains(id)).collect()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    type Fails = fn(u64, &[usize]) -> bool;

    /// Returns the mutants that are found, and the number of runs. Of 20 mutants, those below 6 change the trace,
    /// 18 differs only in seed 77, and 19 never.
    fn search(first_alone: u64, fails: Fails) -> (Vec<usize>, usize) {
        let (mut search, mut runs) = (Search::new(20, first_alone), BTreeSet::new());
        for seed in 1..=300 {
            let mut simulate = |on: &[usize]| {
                runs.insert((seed, on.to_vec()));
                Ok(Run {
                    failure: fails(seed, on).then(String::new),
                    trace_hash: format!("{:?}", Vec::from_iter(on.iter().filter(|id| **id < 6))),
                    differed: (0..if seed == 77 { 19 } else { 18 }).collect(),
                    ..Run::default()
                })
            };
            search.try_seed(seed, &mut simulate).unwrap();
        }
        ((0..20).filter(|id| search.records[*id].found.is_some()).collect(), runs.len())
    }

    #[test]
    fn groups_find_what_single_runs_find_with_a_fraction_of_the_runs() {
        let cases: &[(&str, Fails, &[usize])] = &[
            ("nothing fails", |_, _| false, &[]),
            ("a rare mutant", |seed, on| seed == 77 && on.contains(&18), &[18]),
            ("two in a group", |seed, on| seed % 50 == 0 && (on.contains(&7) || on.contains(&12)), &[7, 12]),
            ("one hides another", |seed, on| seed % 10 == 0 && on.contains(&8) && !on.contains(&9), &[8]),
            ("two fail only together", |seed, on| seed % 20 == 0 && on.contains(&7) && on.contains(&12), &[]),
            ("a seed fails anyway", |seed, _| seed == 2 || seed == 50, &[]),
            ("the group hides that a seed fails anyway", |seed, on| seed == 77 && on.len() < 2, &[]),
            (
                "each group fails in other seeds",
                |seed, on| seed > 9 && on.contains(&2) && seed % 12 == on.len() as u64,
                &[2],
            ),
        ];
        for (name, fails, expected) in cases {
            let ((found, runs), (exact, all_runs)) = (search(4, *fails), search(300, *fails));
            assert_eq!((&found[..], &exact[..]), (*expected, *expected), "{name}");
            assert!(5 * runs < all_runs, "{name}: {runs} of {all_runs} runs");
        }
    }
}
