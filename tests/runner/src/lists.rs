//! A file with a table for each test program, whose lists have the beginnings of tests' names.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

pub(crate) struct Lists<Table> {
    file: PathBuf,
    programs: BTreeMap<String, Table>,
}

impl<Table: DeserializeOwned> Lists<Table> {
    pub(crate) fn read(file: &Path) -> Result<Lists<Table>, String> {
        let text = std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
        let programs = toml::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))?;
        Ok(Lists { file: file.to_owned(), programs })
    }

    pub(crate) fn of(&self, program: &str) -> Option<&Table> {
        self.programs.get(program)
    }

    pub(crate) fn check_programs(&self, is_built: impl Fn(&str) -> bool) -> Result<(), String> {
        match self.programs.keys().find(|program| !is_built(program)) {
            Some(program) => Err(format!("{program} was not built: correct its table in {}", self.file.display())),
            None => Ok(()),
        }
    }

    /// Refuses an entry that matches no test. Otherwise a renamed test would leave its list unnoticed.
    pub(crate) fn check(
        &self,
        program: &str,
        tests: &[String],
        lists: fn(&Table) -> [&Vec<String>; 2],
    ) -> Result<(), String> {
        let is_stale = |prefix: &&String| !tests.iter().any(|test| test.starts_with(*prefix));
        match self.of(program).into_iter().flat_map(lists).flatten().find(is_stale) {
            Some(stale) => Err(format!("{program} has no test {stale}: correct {}", self.file.display())),
            None => Ok(()),
        }
    }
}

pub(crate) fn has(list: &[String], test: &str) -> bool {
    list.iter().any(|prefix| test.starts_with(prefix))
}
