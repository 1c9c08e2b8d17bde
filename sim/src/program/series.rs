//! Runs one scenario with many seeds, and sums the runs up.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::options::Seeds;
use super::output::{Row, Source};
use super::pool::each_in_order;
use super::progress_bar::Progress;
use super::tally::Limits;
use super::{CommandError, Console};
use crate::figures::{Figures, NOT_COUNTED, percentile};
use crate::scenario::Scenario;

#[derive(Default)]
pub(super) struct Series {
    runs: Vec<Figures>,
    /// By signature: the first seed, and the number of runs.
    pub failures: BTreeMap<String, (u64, u64)>,
    /// The longest gap, and its seed.
    pub worst: (u64, u64),
    /// The first note of any run.
    pub note: Option<String>,
    limits: Limits,
}

impl Series {
    /// Calls `print` for each run, in the order of the seeds.
    pub(super) fn run(
        console: &mut Console,
        scenario: &Scenario,
        (seeds, jobs): (Seeds, usize),
        mut print: impl FnMut(&mut dyn Write, &Row) -> io::Result<()>,
    ) -> Result<Series, CommandError> {
        let mut plain = scenario.clone();
        plain.knobs.draw_seed = 0;
        let text = plain.to_string();
        let work = |seed| {
            let source = Source::Text(format!("knob draw_seed {seed}\n{text}"));
            Row { seed: Some(seed), ..source.play() }
        };
        let (mut series, mut progress) = (Series::default(), Progress::new(console.terminal, seeds.count()));
        each_in_order(seeds, jobs, None, work, |seed, row| {
            progress.clear();
            print(console.out, &row)?;
            console.out.flush()?;
            series.add(seed, row);
            progress.show(series.runs.len() as u64, "");
            Ok(true)
        })?;
        progress.clear();
        Ok(series)
    }

    pub(super) fn sorted(&self, figure: impl Fn(&Figures) -> u64) -> Vec<u64> {
        let mut values: Vec<u64> = self.runs.iter().map(figure).collect();
        values.sort_unstable();
        values
    }

    pub(super) fn failed(&self) -> u64 {
        self.failures.values().map(|(_, count)| count).sum()
    }

    pub(super) fn has_figures(&self) -> bool {
        self.runs.iter().all(|run| run.are_counted)
    }

    pub(super) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.has_figures() {
            self.print_figures(out)?
        } else {
            writeln!(out, "figures     {NOT_COUNTED}")?
        }
        self.limits.print(out)?;
        writeln!(out, "seeds       {}: {} did not pass", self.runs.len(), self.failed())
    }

    fn print_figures(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{:16}{:>10}{:>10}{:>10}{:>10}", "", "least", "median", "p99", "most")?;
        let mut row = |name: &str, unit: f64, digits: usize, figure: &dyn Fn(&Figures) -> u64| {
            let values = self.sorted(figure);
            let cells = [0, 50, 99, 100].map(|at| format!("{:10.digits$}", percentile(&values, at) as f64 / unit));
            writeln!(out, "{name:16}{}", cells.concat())
        };
        row("longest gap, s", 1e6, 3, &|run| run.all.longest_gap_us())?;
        row("elections", 1.0, 0, &|run| run.elections)?;
        row("p99 latency, ms", 1e3, 1, &|run| run.all.p99_us)?;
        row("answered, %", 10.0, 1, &|run| run.all.answered_permille())?;
        let members = self.runs.iter().take(1).flat_map(|run| run.members.keys());
        for member in members.filter(|member| self.runs.iter().all(|run| run.members.contains_key(member))) {
            row(&format!("  at member {member}"), 10.0, 1, &|run| run.members[member].answered_permille())?;
        }
        Ok(())
    }

    fn add(&mut self, seed: u64, row: Row) {
        if !row.verdict.has_passed() {
            let signature = row.verdict.signature().unwrap_or_else(|| row.verdict.word().to_owned());
            self.failures.entry(signature).or_insert((seed, 0)).1 += 1;
        }
        self.limits.add(seed, &row.verdict);
        self.note = self.note.take().or(row.notes.first().map(|note| format!("seed {seed}: {note}")));
        self.worst = self.worst.max((row.figures.all.longest_gap_us(), seed));
        self.runs.push(row.figures);
    }
}
