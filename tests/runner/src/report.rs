//! What the runner prints. A pipe gets the lines of `cargo test`, and a terminal a bar in place of the passed tests.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::running::Outcome;

const BAR_COLUMNS: usize = 40;
const CLEAR_LINE: &str = "\r\x1b[K";
/// A failed comparison can print megabytes in one line. The test's folder has the whole output.
const MAX_LINE_CHARS: usize = 1_000;

pub(crate) struct Report<'a> {
    outcomes: Vec<Outcome<'a>>,
    chosen: usize,
    filtered_out: usize,
    started: Instant,
    has_bar: bool,
}

#[derive(Default)]
struct Area {
    tests: usize,
    cpu_time: Duration,
    wall_time: Duration,
}

impl<'a> Report<'a> {
    pub(crate) fn new(chosen: usize, filtered_out: usize) -> Report<'a> {
        println!("\nrunning {chosen} tests");
        let has_bar = std::io::stdout().is_terminal();
        let report = Report { outcomes: Vec::new(), chosen, filtered_out, started: Instant::now(), has_bar };
        report.draw_bar();
        report
    }

    pub(crate) fn add(&mut self, outcome: Outcome<'a>) {
        self.clear_bar();
        if outcome.failure.is_some() {
            println!("test {} ... FAILED", outcome.test.name);
            print_indented(outcome.output.lines().filter(|line| !line.starts_with("test result: ")));
        } else if !self.has_bar {
            println!("test {} ... {}", outcome.test.name, if is_skipped(&outcome) { "ignored" } else { "ok" });
            print_indented(skips(&outcome));
        }
        self.outcomes.push(outcome);
        self.draw_bar();
    }

    /// Prints the summary. Its last lines name the failed tests.
    pub(crate) fn finish(&self) -> ExitCode {
        self.clear_bar();
        println!("\nsummary of the tests:");
        self.print_areas();
        for (outcome, why) in self.failures() {
            println!("{} {why}", outcome.test.name);
            print_indented(outcome.output.lines().skip_while(|line| !line.contains("panicked at")).take(4));
        }
        let failed = self.failures().count();
        if failed > 0 {
            println!("\nfailures:");
            print_indented(self.failures().map(|(outcome, _)| outcome.test.name.as_str()));
            println!();
        }
        let is_ok = failed == 0 && self.outcomes.len() == self.chosen;
        let skipped = self.outcomes.iter().filter(|outcome| is_skipped(outcome)).count();
        let passed = self.outcomes.len() - failed - skipped;
        if skipped > 0 {
            println!("{skipped} of the tests were skipped in whole or in part, and count as ignored");
        }
        println!(
            "test result: {}. {passed} passed; {failed} failed; {} ignored; 0 measured; {} filtered out; \
             finished in {:.2}s",
            if is_ok { "ok" } else { "FAILED" },
            self.chosen - passed - failed,
            self.filtered_out,
            self.started.elapsed().as_secs_f64(),
        );
        if is_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    /// A table of all tests, the slowest first.
    pub(crate) fn times(&self) -> String {
        let mut outcomes: Vec<&Outcome> = self.outcomes.iter().collect();
        outcomes.sort_by_key(|outcome| Reverse(outcome.wall_time));
        let mut table = "wall_s\tcpu_s\tprogram\ttest\n".to_owned();
        for Outcome { test, wall_time, cpu_time, .. } in outcomes {
            let [wall_s, cpu_s] = [wall_time, cpu_time].map(|time| time.as_secs_f64());
            table += &format!("{wall_s:.1}\t{cpu_s:.1}\t{}\t{}\n", test.program.name, test.name);
        }
        table
    }

    /// The most expensive area comes first. Tests run beside each other, so their wall times overlap.
    fn print_areas(&self) {
        let mut areas: BTreeMap<&str, Area> = BTreeMap::new();
        for outcome in &self.outcomes {
            let area = areas.entry(outcome.test.area()).or_default();
            area.tests += 1;
            area.cpu_time += outcome.cpu_time;
            area.wall_time += outcome.wall_time;
        }
        let mut areas = Vec::from_iter(areas);
        areas.sort_by_key(|(_, area)| Reverse(area.cpu_time));
        println!(" tests   CPU s  wall s  area");
        for (name, Area { tests, cpu_time, wall_time }) in areas {
            println!("{tests:6} {:7.1} {:7.1}  {name}", cpu_time.as_secs_f64(), wall_time.as_secs_f64());
        }
    }

    fn failures(&self) -> impl Iterator<Item = (&Outcome<'a>, &String)> {
        self.outcomes.iter().filter_map(|outcome| Some((outcome, outcome.failure.as_ref()?)))
    }

    fn draw_bar(&self) {
        if self.has_bar {
            let done = self.outcomes.len();
            let bar = "=".repeat(BAR_COLUMNS * done / self.chosen);
            print!("[{bar:BAR_COLUMNS$}] {done}/{}, {} failed", self.chosen, self.failures().count());
            let _ = std::io::stdout().flush();
        }
    }

    fn clear_bar(&self) {
        if self.has_bar {
            print!("{CLEAR_LINE}");
        }
    }
}

/// The runner cannot know how much of a test has run, so no test with a skip counts as passed.
fn is_skipped(outcome: &Outcome) -> bool {
    outcome.failure.is_none() && skips(outcome).next().is_some()
}

fn skips<'a>(outcome: &'a Outcome) -> impl Iterator<Item = &'a str> {
    outcome.output.lines().filter(|line| line.starts_with("SKIPPED "))
}

fn print_indented<'a>(lines: impl Iterator<Item = &'a str>) {
    for line in lines {
        println!("    {line:.MAX_LINE_CHARS$}");
    }
}
