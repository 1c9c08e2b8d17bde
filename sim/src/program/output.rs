//! Executes a run ([`play`]), and prints its result ([`Row`]) as text for people or as JSON for programs.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use lockstep_core::Mutation;
use lockstep_core::mutation::COMPILED_IN;
use lockstep_proto::raftpb::MessageType;
use serde_json::{Value, json};

use super::figures;
use crate::figures::Figures;
use crate::knobs::Knobs;
use crate::marks::{JUDGED, Pairs};
use crate::profiler;
use crate::report::{Run, Verdict};
use crate::runner;
use crate::scenario::Scenario;
use crate::world::{Options, Script};

/// For a failed run, this many lines from the end of the trace are printed.
const TAIL_LINES: usize = 30;
/// Number of equal lines that are printed before the first difference of two traces.
const BEFORE: usize = 3;
const NOTES: usize = 10;

/// What to run: a seed or a scenario. Unlike a [`Script`], a `Source` can be sent to another thread.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Seed {
        seed: u64,
        knobs: Box<Knobs>,
    },
    /// The text of a scenario that has already been parsed successfully.
    Text(String),
}

impl Source {
    pub(super) fn seed(seed: u64, knobs: Knobs) -> Source {
        Source::Seed { seed, knobs: Box::new(knobs) }
    }

    pub(super) fn with_mutation(mut self, mutant: Mutation) -> Source {
        match &mut self {
            Source::Seed { knobs, .. } => knobs.mutation = Some(mutant),
            Source::Text(text) => {
                *text = Scenario::parse(text).expect("it was parsed before").with_mutation(Some(mutant)).to_string();
            }
        }
        self
    }

    /// Like [`play`], without options.
    pub(super) fn play(self) -> Row {
        play(self, Options::default(), Keep::default(), false)
    }
}

/// What to collect during a run, in addition to its figures.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keep {
    pub trace: bool,
    /// Collect the data for a picture. Only [`play_with`] gives access to it, through the report.
    pub timeline: bool,
    /// Record the run as a scenario that begins with these comment lines.
    pub record: Option<Vec<String>>,
    /// Let the run's thread publish which part of the simulation it is executing. `bench` samples this.
    pub watched: bool,
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct Format {
    /// Print one JSON object for each run, and nothing else
    #[arg(long)]
    json: bool,
    /// Print the availability of each run as CSV, and nothing else
    #[arg(long, conflicts_with = "json")]
    pub(super) csv: bool,
}

impl Format {
    pub(super) fn is_text(self) -> bool {
        !self.json && !self.csv
    }

    /// `knob` is the one that a sweep varies.
    pub(super) fn head(self, out: &mut dyn Write, knob: Option<&str>) -> io::Result<()> {
        let knob = knob.map_or(String::new(), |name| format!("{name},"));
        if self.csv { writeln!(out, "{knob}seed,verdict,{}", figures::CSV_HEAD) } else { Ok(()) }
    }

    /// Prints nothing if the format is text.
    pub(super) fn row(self, out: &mut dyn Write, knob: Option<(&str, u64)>, row: &Row, repro: &str) -> io::Result<()> {
        if self.json {
            let mut object = row.json(repro);
            knob.into_iter().for_each(|(name, value)| object[name] = json!(value));
            writeln!(out, "{object}")?;
        } else if self.csv {
            let value = knob.map_or(String::new(), |(_, value)| format!("{value},"));
            let seed = row.seed.map_or(String::new(), |seed| seed.to_string());
            figures::csv(out, &format!("{value}{seed},{}", row.verdict.word()), &row.figures)?;
        }
        Ok(())
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub seed: Option<u64>,
    pub is_scenario: bool,
    pub knobs: Knobs,
    pub trace_hash: String,
    pub trace_lines: u64,
    pub simulated_us: u64,
    pub events: u64,
    pub messages: u64,
    /// The number of snapshots that members have sent.
    pub snapshots: Option<u64>,
    pub faults: BTreeMap<&'static str, u64>,
    pub refused: BTreeMap<&'static str, u64>,
    pub work: BTreeMap<String, u64>,
    pub acknowledged: u64,
    pub marks: BTreeMap<&'static str, u64>,
    pub pairs: Pairs,
    pub verdict: Verdict,
    pub tail: String,
    /// CPU time of the thread on which the simulation ran.
    pub cpu: Duration,
    pub figures: Figures,
    /// The lines of a scenario that had no effect.
    pub notes: Vec<String>,
    pub trace: Option<String>,
    pub record: Option<String>,
}

/// Executes the run on a new thread. With `bare`, it runs outside of madsim even in a build that has madsim.
pub(crate) fn play(source: Source, options: Options, keep: Keep, bare: bool) -> Row {
    play_with(source, options, keep, bare, |_| ()).0
}

/// Like [`play`], but also calls `inspect` with the report, and returns its result. `inspect` is called on the
/// run's thread, because a [`Run`] cannot be sent to another thread.
pub(crate) fn play_with<T: Send>(
    source: Source,
    options: Options,
    keep: Keep,
    bare: bool,
    inspect: impl FnOnce(&Run) -> T + Send,
) -> (Row, T) {
    runner::fresh(move || {
        if keep.watched {
            profiler::watch_this_thread();
        }
        let begin = cpu_time(libc::CLOCK_THREAD_CPUTIME_ID);
        let options = Options { keep_trace: keep.trace, keep_timeline: keep.timeline, ..options };
        let script = match source {
            Source::Seed { seed, knobs } => Script::Seed { seed, knobs: *knobs },
            Source::Text(text) => Script::Scenario(Scenario::parse(&text).expect("the text has been parsed before")),
        };
        let run = if bare { runner::measure_bare(script, options) } else { runner::measure(script, options) };
        let cpu = cpu_time(libc::CLOCK_THREAD_CPUTIME_ID).saturating_sub(begin);
        let inspected = inspect(&run);
        let Run { report, figures, details } = run;
        let record = keep.record.map(|head| {
            let mut scenario = report.scenario;
            scenario.head = head;
            scenario.trace = Some(report.trace_hash.clone());
            scenario.to_string()
        });
        let row = Row {
            seed: report.seed,
            is_scenario: report.seed.is_none(),
            knobs: report.knobs,
            trace_hash: report.trace_hash,
            trace_lines: report.trace_lines,
            simulated_us: report.simulated_us,
            events: report.events,
            messages: report.messages,
            snapshots: figures.are_counted.then(|| details.sent.get(&MessageType::MsgSnap).copied().unwrap_or(0)),
            faults: report.faults,
            refused: report.refused,
            work: report.work,
            acknowledged: report.acknowledged,
            marks: report.marks,
            pairs: details.pairs,
            verdict: report.verdict,
            tail: report.trace_tail,
            cpu,
            figures,
            notes: if report.seed.is_none() { report.notes } else { Vec::new() },
            trace: report.trace,
            record,
        };
        (row, inspected)
    })
}

/// CPU time used so far by this thread or this process, depending on `clock`.
pub(crate) fn cpu_time(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid timespec, and the call writes nothing else.
    let code = unsafe { libc::clock_gettime(clock, &mut time) };
    assert_eq!(code, 0, "every Unix since 2001 has this clock");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

impl Row {
    /// The result as a JSON object, for other programs. No key is ever removed.
    fn json(&self, repro: &str) -> Value {
        let checker = match &self.verdict {
            Verdict::Ok | Verdict::Limit(_) => None,
            Verdict::Fail { checker, .. } | Verdict::Unknown { checker, .. } => Some(*checker),
        };
        let object = json!({
            "seed": self.seed,
            "trace_hash": self.trace_hash,
            "faults": self.faults,
            "ops": self.acknowledged,
            "verdict": self.verdict.word(),
            "checker": checker,
            "repro": repro,
        });
        let mut object = figures::add_json(object, &self.figures);
        object["snapshots"] = json!(self.snapshots);
        object["notes"] = json!(self.notes);
        let met = if let Verdict::Limit(met) = &self.verdict { Some(&met.0) } else { None };
        let limits = met.into_iter().flatten();
        object["limits"] = limits
            .map(|(name, it)| json!({"name": name, "lost_writes": it.lost_writes.len(), "rules": it.rules}))
            .collect();
        object["marks"] = json!(self.marks);
        object
    }

    /// Prints faults, operations, figures, verdict, and the command that reproduces the run.
    pub(super) fn print(&self, out: &mut dyn Write, repro: &str) -> io::Result<()> {
        let simulated_s = self.simulated_us as f64 / 1e6;
        writeln!(out, "faults      {}", counts(self.faults.iter().map(|(kind, count)| (*kind, *count))))?;
        if !self.refused.is_empty() {
            let refused = counts(self.refused.iter().map(|(kind, count)| (*kind, *count)));
            writeln!(out, "refused     {refused} (beyond what the cluster can survive)")?;
        }
        let work = counts(self.work.iter().map(|(kind, count)| (kind.as_str(), *count)));
        // `work` counts only operations that were drawn from a seed. It is empty after the replay of a scenario,
        // which lists its operations itself.
        let requested = if self.work.is_empty() { String::new() } else { format!("; requested: {work}") };
        writeln!(out, "operations  {} acknowledged{requested}", self.acknowledged)?;
        writeln!(
            out,
            "simulated   {simulated_s:.1} s in {:.2} s of CPU: {} events, {} messages",
            self.cpu.as_secs_f64(),
            self.events,
            self.messages
        )?;
        self.snapshots.iter().try_for_each(|count| writeln!(out, "snapshots   {count} sent"))?;
        self.print_marks(out)?;
        writeln!(out, "trace       {} {} lines", self.trace_hash, self.trace_lines)?;
        figures::print(out, &self.figures)?;
        self.notes.iter().take(NOTES).try_for_each(|note| writeln!(out, "note        {note}"))?;
        self.print_verdict(out)?;
        writeln!(out, "again       {repro}")
    }

    /// Names the marks of a scenario's run. A seed's run reaches too many to read, so only its JSON has the names.
    fn print_marks(&self, out: &mut dyn Write) -> io::Result<()> {
        if !COMPILED_IN {
            return writeln!(out, "marks       not counted in this build");
        }
        let marks = Vec::from_iter(self.marks.iter().filter(|(name, _)| !name.starts_with(JUDGED)));
        writeln!(out, "marks       {} rare situations reached", marks.len())?;
        let mut named = marks.into_iter().filter(|_| self.is_scenario);
        named.try_for_each(|(name, hits)| writeln!(out, "{hits:>11} {name}"))
    }

    pub(super) fn print_verdict(&self, out: &mut dyn Write) -> io::Result<()> {
        match &self.verdict {
            Verdict::Ok => writeln!(out, "verdict     ok"),
            Verdict::Limit(met) => {
                writeln!(out, "verdict     limit: {}", met.to_string().replace('\n', "\n            "))
            }
            Verdict::Unknown { checker, story } => writeln!(out, "verdict     unknown: {checker}: {story}"),
            Verdict::Fail { checker, place, story } => {
                let shown = if *checker == crate::director::CHECKER { 0 } else { TAIL_LINES };
                let skip = self.tail.lines().count().saturating_sub(shown);
                for line in self.tail.lines().skip(skip) {
                    writeln!(out, "  {line}")?;
                }
                writeln!(out, "verdict     fail: {checker}: {place}")?;
                story.lines().try_for_each(|line| writeln!(out, "            {line}"))
            }
        }
    }
}

/// Formats names and their counts: `crash 3, pause 1`, or `none` if all counts are 0.
fn counts<'a>(named: impl Iterator<Item = (&'a str, u64)>) -> String {
    let list: Vec<String> =
        named.filter(|(_, count)| *count > 0).map(|(name, count)| format!("{name} {count}")).collect();
    if list.is_empty() { "none".to_owned() } else { list.join(", ") }
}

/// The first difference between two traces.
#[derive(Debug)]
pub(crate) struct Difference<'a> {
    /// The number of the first line that differs, counted from 1.
    pub line: usize,
    /// The last lines before it, which are equal in both traces.
    pub before: Vec<&'a str>,
    /// The line with this number in the left trace; `None` if that trace ends before it.
    pub left: Option<&'a str>,
    /// The line with this number in the right trace; `None` if that trace ends before it.
    pub right: Option<&'a str>,
}

pub(crate) fn first_difference<'a>(left: &'a str, right: &'a str) -> Option<Difference<'a>> {
    if left == right {
        return None;
    }
    let equal: Vec<&str> = left.lines().zip(right.lines()).map_while(|(a, b)| (a == b).then_some(a)).collect();
    let before = equal[equal.len().saturating_sub(BEFORE)..].to_vec();
    let (left, right) = (left.lines().nth(equal.len()), right.lines().nth(equal.len()));
    Some(Difference { line: equal.len() + 1, before, left, right })
}

impl Difference<'_> {
    pub(super) fn print(&self, out: &mut dyn Write, left: &str, right: &str) -> io::Result<()> {
        let width = left.len().max(right.len());
        for line in &self.before {
            writeln!(out, "  {:width$}  {line}", "both")?;
        }
        for (name, line) in [(left, self.left), (right, self.right)] {
            writeln!(out, "  {name:width$}  {}", line.unwrap_or("(ends here)"))?;
        }
        Ok(())
    }
}
