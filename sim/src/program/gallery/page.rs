//! The page of a folder of scenarios: each with its picture, and a table with a row for each program that played it.
//!
//! The first line of a scenario's head comment is its title, and the others are Markdown.
//!
//! The page keeps what stands before its marker line, and all rows that are not played again.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::figures::Figures;
use crate::program::scenario_file::{read_scenario, scenarios_in};

const MARKER: &str = "<!-- make gallery writes the rest -->";
const COLUMNS: &str = "longest gap, s | failed requests | slowest request, s | \
                       answered at each member, % | elections | \
                       verdict |\n| --- | ---: | ---: | ---: | --- | ---: | --- |\n";

pub struct Page {
    path: PathBuf,
    introduction: String,
    sections: Vec<Section>,
    only: Vec<String>,
}

pub struct Section {
    pub file: PathBuf,
    pub name: String,
    head: Vec<String>,
    pub(super) simulated: Vec<String>,
    pub real: Vec<String>,
}

impl Page {
    /// `only` names the scenarios that are to be played; if it is empty, all are.
    pub fn read(folder: &Path, only: &[String]) -> Result<Page, String> {
        let files = scenarios_in(folder)?;
        let path = folder.join("README.md");
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => read.map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        };
        let (introduction, tables) = text.split_once(MARKER).unwrap_or((&text, ""));
        let sections = files.into_iter().map(|file| Section::read(file, tables)).collect::<Result<Vec<_>, _>>()?;
        if let Some(name) = only.iter().find(|name| sections.iter().all(|section| section.name != **name)) {
            return Err(format!("{} has no file {name}.scenario", folder.display()));
        }
        Ok(Page { path, introduction: introduction.to_owned(), sections, only: only.to_vec() })
    }

    pub fn chosen(&mut self) -> Vec<&mut Section> {
        self.sections.iter_mut().filter(|section| self.only.is_empty() || self.only.contains(&section.name)).collect()
    }

    pub fn write(&self) -> Result<(), String> {
        let sections: String = self.sections.iter().map(Section::text).collect();
        fs::write(&self.path, format!("{}{MARKER}\n{sections}", self.introduction))
            .map_err(|error| format!("cannot write {}: {error}", self.path.display()))
    }
}

impl Section {
    fn read(file: PathBuf, tables: &str) -> Result<Section, String> {
        let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let corner = format!("| [{name}.scenario]");
        let table = tables.lines().skip_while(|line| !line.starts_with(&corner));
        let rows = table.take_while(|line| line.starts_with('|')).skip(2).map(|row| format!("{row}\n"));
        let (simulated, real) = rows.partition(|row| row.starts_with("| simulator"));
        Ok(Section { head: read_scenario(&file)?.head, file, name, simulated, real })
    }

    pub fn names_old_etcd(&self) -> bool {
        self.head.iter().any(|line| line.starts_with("Old etcd: "))
    }

    /// The code spans that follow this label at the start of a line of the head.
    pub(super) fn labelled(&self, label: &str) -> Vec<&str> {
        self.head.iter().filter_map(|line| line.strip_prefix(label)?.strip_prefix(": `")?.split('`').next()).collect()
    }

    fn text(&self) -> String {
        let Section { name, head, simulated, real, .. } = self;
        format!(
            "\n## {}\n\n![Who reaches whom, and the answered requests]({name}.svg)\n\n\
             | [{name}.scenario]({name}.scenario) | {COLUMNS}{}{}",
            head.join("\n"),
            simulated.concat(),
            real.concat()
        )
    }
}

/// A row of a table. A run that has ended early has no figures that could be compared with the others.
pub fn row(program: &str, figures: Option<&Figures>, verdict: &str) -> String {
    let Some(figures) = figures.filter(|figures| figures.are_counted) else {
        return format!("| {program} | | | | | | {verdict} |\n");
    };
    let shares: Vec<String> =
        figures.members.values().map(|served| (served.answered_permille() / 10).to_string()).collect();
    let [gap_s, slowest_s] = [figures.all.longest_gap_us(), figures.all.slowest_us].map(|us| us as f64 / 1e6);
    let (failed, shares, elections) = (figures.all.asked - figures.all.answered, shares.join(", "), figures.elections);
    let lost = if figures.leases_lost > 0 { "; a lease is lost" } else { "" };
    format!("| {program} | {gap_s:.2} | {failed} | {slowest_s:.2} | {shares} | {elections} | {verdict}{lost} |\n")
}
