//! Totals over many runs.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use crate::report::Verdict;
use crate::{fault, limits};

use super::output::Row;

/// A range of seeds passes only if at most one in this many runs has the verdict `unknown`.
const RUNS_AN_UNKNOWN: u64 = 100;

#[derive(Default)]
pub(crate) struct Tally {
    pub runs: u64,
    /// Including those that have met a limit.
    pub passed: u64,
    pub limits: Limits,
    pub failed: u64,
    pub unknown: u64,
    pub simulated_us: u64,
    pub events: u64,
    pub messages: u64,
    pub cpu: Duration,
    acknowledged: Vec<u64>,
    /// For each kind of fault, the number of seeds in which it was injected.
    struck: BTreeMap<&'static str, u64>,
    /// For each coverage mark, the number of its hits, and the number of seeds that hit it.
    pub marks: BTreeMap<&'static str, Hits>,
    /// Failures by signature.
    groups: BTreeMap<String, Group>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hits {
    pub hits: u64,
    pub seeds: u64,
}

/// For each limit of the fault model, the seeds that have met it, and how many writes each has lost.
#[derive(Default)]
pub(crate) struct Limits(BTreeMap<&'static str, Vec<(u64, usize)>>);

struct Group {
    failures: u64,
    /// The failure with the fewest events in this group: its number of events, its seed, and its command.
    cheapest: (u64, u64, String),
}

impl Limits {
    pub(super) fn add(&mut self, seed: u64, verdict: &Verdict) {
        let Verdict::Limit(met) = verdict else { return };
        for (name, damage) in &met.0 {
            self.0.entry(name).or_default().push((seed, damage.lost_writes.len()));
        }
    }

    pub(super) fn unmet(&self) -> Vec<&'static str> {
        limits::names().filter(|name| !self.0.contains_key(name)).collect()
    }

    pub(super) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        self.0.iter().try_for_each(|(name, runs)| {
            let (seeds, losing) = (runs.len(), runs.iter().filter(|(_, lost)| *lost > 0).count());
            let (first, _) = runs.iter().min().expect("a run has added it");
            writeln!(out, "limit       {name}: {seeds} seeds, {losing} with lost writes; the first is seed {first}")
        })
    }
}

impl Tally {
    pub(super) fn add(&mut self, seed: u64, row: &Row, repro: &str) {
        self.runs += 1;
        self.simulated_us += row.simulated_us;
        self.events += row.events;
        self.messages += row.messages;
        self.cpu += row.cpu;
        self.acknowledged.push(row.acknowledged);
        for (kind, _) in row.faults.iter().filter(|(_, count)| **count > 0) {
            *self.struck.entry(kind).or_default() += 1;
        }
        for (mark, hits) in row.marks.iter().filter(|(_, hits)| **hits > 0) {
            let of_mark = self.marks.entry(mark).or_default();
            of_mark.hits += hits;
            of_mark.seeds += 1;
        }
        self.limits.add(seed, &row.verdict);
        match &row.verdict {
            Verdict::Ok | Verdict::Limit(_) => self.passed += 1,
            Verdict::Unknown { .. } => self.unknown += 1,
            Verdict::Fail { .. } => {
                self.failed += 1;
                let signature = row.verdict.signature().unwrap_or_default();
                let group = self
                    .groups
                    .entry(signature)
                    .or_insert(Group { failures: 0, cheapest: (u64::MAX, 0, String::new()) });
                group.failures += 1;
                group.cheapest = std::mem::take(&mut group.cheapest).min((row.events, seed, repro.to_owned()));
            }
        }
    }

    /// Whether more runs had the verdict `unknown` than is acceptable. A checker returns `unknown` when it exhausts
    /// its budget. If this happens often, too little was checked, and the range of seeds does not count as passed.
    pub(super) fn too_many_unknown(&self) -> bool {
        self.unknown * RUNS_AN_UNKNOWN > self.runs
    }

    pub(super) fn has_passed(&self) -> bool {
        self.failed == 0 && !self.too_many_unknown()
    }

    pub(super) fn median_acknowledged(&self) -> u64 {
        let mut sorted = self.acknowledged.clone();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().unwrap_or(0)
    }

    pub(super) fn print(&self, out: &mut dyn Write, wall: Duration) -> io::Result<()> {
        let Tally { runs, passed, failed, unknown, .. } = self;
        writeln!(out, "seeds       {runs}: {passed} passed, {failed} failed, {unknown} unknown")?;
        if self.too_many_unknown() {
            writeln!(out, "            more than 1 % unknown is too many: this range does not count as passed")?;
        }
        self.limits.print(out)?;
        writeln!(out, "operations  {} acknowledged in the median run", self.median_acknowledged())?;
        let simulated_s = self.simulated_us as f64 / 1e6;
        writeln!(
            out,
            "speed       {:.1} seeds/s, {:.0} simulated seconds per CPU second ({:.0} in {:.1}; {:.1} s elapsed)",
            *runs as f64 / wall.as_secs_f64(),
            simulated_s / self.cpu.as_secs_f64(),
            simulated_s,
            self.cpu.as_secs_f64(),
            wall.as_secs_f64(),
        )?;
        writeln!(out, "faults      percentage of seeds in which each kind struck:")?;
        let kinds: Vec<&fault::Kind> = fault::drawable_kinds().chain([&fault::operator::KIND]).collect();
        for kinds in kinds.chunks(4) {
            let cells: Vec<String> = kinds
                .iter()
                .map(|kind| {
                    let share = 100.0 * self.struck.get(kind.name).copied().unwrap_or(0) as f64 / (*runs).max(1) as f64;
                    format!("{:20} {share:5.1}", kind.name)
                })
                .collect();
            writeln!(out, "            {}", cells.join("   "))?;
        }
        writeln!(out, "operators   percentage of seeds in which each of these happened:")?;
        for operations in crate::marks::OPERATIONS.chunks(4) {
            let share = |mark| 100.0 * self.marks.get(mark).map_or(0, |hits| hits.seeds) as f64 / (*runs).max(1) as f64;
            let cells: Vec<String> =
                operations.iter().map(|(name, mark)| format!("{name:20} {:5.1}", share(mark))).collect();
            writeln!(out, "            {}", cells.join("   "))?;
        }
        let missed = self.missed_marks(1);
        match missed.as_slice() {
            [] => writeln!(out, "marks       every required one was hit")?,
            missed => writeln!(out, "marks       {} required ones were not hit: {}", missed.len(), missed.join(", "))?,
        }
        for (signature, Group { failures, cheapest }) in &self.groups {
            writeln!(out, "failure     {signature}: {failures} seeds, the shortest is seed {}", cheapest.1)?;
            writeln!(out, "            {}", cheapest.2)?;
        }
        Ok(())
    }

    /// The marks that no run has hit, and for which no reason is listed.
    pub(super) fn unexcused_marks(&self) -> Vec<&'static str> {
        let all = crate::marks::REQUIRED.iter().chain(crate::marks::OTHERS).copied();
        all.filter(|mark| !self.marks.contains_key(mark) && !super::unreached::is_listed(mark)).collect()
    }

    /// The required marks that were hit in fewer than `seeds` seeds.
    pub(super) fn missed_marks(&self, seeds: u64) -> Vec<&'static str> {
        let hit = |mark: &str| self.marks.get(mark).map_or(0, |hits| hits.seeds);
        crate::marks::REQUIRED.iter().copied().filter(|mark| hit(mark) < seeds).collect()
    }
}
