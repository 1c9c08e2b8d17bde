//! `lockstep-sim gallery`: writes the pictures and the simulated rows of a gallery's page.
//!
//! `lockstep-sim real --gallery` adds the rows of real servers. That program has no deliberate bugs, so it leaves the
//! rows of mutants as they are.
//!
//! `docs/laboratory.md` lists the lines of a scenario's comment that have an effect.

mod page;

use std::path::PathBuf;

use lockstep_core::Mutation;
use lockstep_core::mutation::COMPILED_IN;

pub use self::page::{Page, Section, row};
use super::options::{check_compiled_in, parse_mutation};
use super::output::{Keep, Row, Source, play_with};
use super::scenario_file::read_to_simulate;
use super::{Console, Outcome};
use crate::director;
use crate::explain::paper;
use crate::report::Verdict;
use crate::scenario::Scenario;
use crate::world::Options;

const SEEDS: u64 = 5;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Folder with the scenarios and their README.md
    folder: PathBuf,
    /// Play only these scenarios, and keep the rows of the others
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',')]
    only: Vec<String>,
    /// Write nothing; check that each mutant fails as the page says, and that the same run passes without it
    #[arg(long)]
    check: bool,
}

pub(crate) fn run(console: &mut Console, args: Args) -> Outcome {
    let (mut page, mut has_passed) = (Page::read(&args.folder, &args.only)?, true);
    for section in page.chosen() {
        let mutants = section.mutants()?;
        check_compiled_in(mutants.first().copied())?;
        if args.check && mutants.is_empty() {
            continue;
        }
        let doubt = if args.check { section.check()? } else { section.simulate()? };
        writeln!(console.out, "{:32} {}", section.name, doubt.as_deref().unwrap_or("as expected"))?;
        console.out.flush()?;
        has_passed &= doubt.is_none();
    }
    if !args.check {
        page.write()?;
    }
    Ok(has_passed)
}

impl Section {
    /// Makes the picture and the simulated rows. Returns what is wrong if the scenario fails, or if a mutant does not.
    pub fn simulate(&mut self) -> Result<Option<String>, String> {
        let (sources, keep) = (self.sources()?, Keep { timeline: true, ..Keep::default() });
        let draw = |source| play_with(source, Options::default(), keep.clone(), false, paper::summary);
        let mut runs: Vec<(Row, String)> = sources.iter().cloned().map(draw).collect();
        runs.sort_by_key(|(run, _)| run.figures.all.longest_gap_us());
        let (runs, pictures): (Vec<Row>, Vec<String>) = runs.into_iter().unzip();
        let path = self.file.with_extension("svg");
        std::fs::write(&path, &pictures[pictures.len() / 2])
            .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        let mut doubt = runs.iter().find_map(|run| run.verdict.signature()).map(|how| format!("fails: {how}"));
        let mut rows = vec![summary("simulator", runs)];
        for mutant in self.mutants()? {
            if !COMPILED_IN {
                rows.extend(self.row_of(mutant).cloned());
                continue;
            }
            let runs: Vec<Row> = sources.iter().map(|source| source.clone().with_mutation(mutant).play()).collect();
            if runs.iter().all(|run| run.verdict.signature().is_none()) {
                doubt = Some(format!("does not fail with {}", mutant.name()));
            }
            rows.push(summary(&label(mutant), runs));
        }
        self.simulated = rows;
        Ok(doubt)
    }

    fn check(&self) -> Result<Option<String>, String> {
        let sources = self.sources()?;
        let is_shown = |mutant: Mutation, source: &Source| {
            let failure = source.clone().with_mutation(mutant).play().verdict.signature();
            self.row_of(mutant).zip(failure).is_some_and(|(row, failure)| row.contains(&failure))
                && source.clone().play().verdict.has_passed()
        };
        let hidden = self.mutants()?.into_iter().find(|mutant| !sources.iter().any(|source| is_shown(*mutant, source)));
        Ok(hidden.map(|mutant| format!("no run fails with {} as the page says, and passes without", mutant.name())))
    }

    fn mutants(&self) -> Result<Vec<Mutation>, String> {
        let mutants = self.labelled("Mutant").into_iter().map(parse_mutation).collect::<Result<_, _>>();
        mutants.map_err(|error| format!("{}: {error}", self.file.display()))
    }

    fn row_of(&self, mutant: Mutation) -> Option<&String> {
        self.simulated.iter().find(|row| row.contains(&label(mutant)))
    }

    /// The scenario with its lines for the simulator, once for each seed.
    fn sources(&self) -> Result<Vec<Source>, String> {
        let (knobs, events): (Vec<&str>, Vec<&str>) =
            self.labelled("Simulator only").into_iter().partition(|line| line.starts_with("knob "));
        let text = format!("{}\n{}{}", knobs.join("\n"), read_to_simulate(&self.file)?, events.join("\n"));
        let scenario = Scenario::parse(&text)
            .map_err(|error| format!("{}, with its lines for the simulator: {error}", self.file.display()))?;
        let drawn = |seed| scenario.clone().with_knobs(&[("draw_seed".to_owned(), seed)]);
        (1..=SEEDS).map(|seed| Ok(Source::Text(drawn(seed)?.to_string()))).collect()
    }
}

fn label(mutant: Mutation) -> String {
    format!("simulator with `{}`", mutant.name())
}

/// The row of the run with the median gap. If runs have failed, only those count that failed like the first.
fn summary(program: &str, mut runs: Vec<Row>) -> String {
    let failure = runs.iter().find_map(|run| run.verdict.signature());
    runs.retain(|run| run.verdict.signature() == failure);
    runs.sort_by_key(|run| run.figures.all.longest_gap_us());
    let median = &runs[runs.len() / 2];
    let has_ended_early = matches!(median.verdict, Verdict::Fail { checker, .. } if checker != director::CHECKER);
    let verdict = match failure {
        Some(signature) => format!("**fails** in {} of {SEEDS} runs: {signature}", runs.len()),
        None => median.verdict.word().to_owned(),
    };
    row(program, (!has_ended_early).then_some(&median.figures), &verdict)
}
