//! The pictures and exports of a run, as files.

use std::path::{Path, PathBuf};

use crate::explain::{self, paper};
use crate::export;
use crate::report::Run;

#[derive(clap::Args, Clone, Debug, Default)]
pub struct Artifacts {
    /// Write pictures to this folder: summary.svg, reach.svg, answers.svg, logs.svg, cause.svg and run.html
    #[arg(long, value_name = "FOLDER")]
    pub pictures: Option<PathBuf>,
    /// Write porcupine.jsonl, history.edn for Jepsen, and shiviz.log to this folder
    #[arg(long, value_name = "FOLDER")]
    pub export: Option<PathBuf>,
}

impl Artifacts {
    pub(crate) fn are_wanted(&self) -> bool {
        self.pictures.is_some() || self.export.is_some()
    }

    /// Makes the folders. Call this before the run.
    pub fn prepare(&self) -> Result<(), String> {
        self.pictures.iter().chain(&self.export).try_for_each(|folder| super::save::prepare(folder))
    }

    /// The run needs a timeline.
    pub fn write(&self, name: &str, run: &Run) -> Result<(), String> {
        if let Some(folder) = &self.pictures {
            write(folder, "reach.svg", &paper::reach(run))?;
            write(folder, "answers.svg", &paper::answers(run))?;
            write(folder, "summary.svg", &paper::summary(run))?;
            write(folder, "logs.svg", &paper::logs(run))?;
            write(folder, "cause.svg", &paper::cause(run))?;
            write(folder, "run.html", &explain::html(name, &run.report))?;
        }
        if let (Some(folder), Some(timeline)) = (&self.export, &run.report.timeline) {
            write(folder, "porcupine.jsonl", &export::porcupine(timeline))?;
            write(folder, "history.edn", &export::jepsen(timeline))?;
            write(folder, "shiviz.log", &export::shiviz(timeline))?;
        }
        Ok(())
    }
}

fn write(folder: &Path, name: &str, text: &str) -> Result<(), String> {
    let path = folder.join(name);
    std::fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}
