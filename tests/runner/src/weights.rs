//! How much of the machine a test needs, from `tests/weights.toml`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

/// An ordinary test mostly waits for its servers.
const PERMITS_PER_CORE: u32 = 6;
const HEAVY_PERMITS: u32 = 3;
/// More cores bring no further disk.
const MAX_CORES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Weight {
    Alone,
    Heavy,
    Ordinary,
}

pub(crate) struct Weights {
    file: PathBuf,
    programs: BTreeMap<String, Prefixes>,
}

/// Beginnings of the names of one program's tests.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Prefixes {
    alone: Vec<String>,
    heavy: Vec<String>,
}

pub(crate) fn default_permits() -> u32 {
    if let Some(threads) = std::env::var("RUST_TEST_THREADS").ok().and_then(|text| text.parse().ok()) {
        return threads;
    }
    PERMITS_PER_CORE * std::thread::available_parallelism().map_or(1, |cores| cores.get().min(MAX_CORES) as u32)
}

impl Weight {
    pub(crate) fn permits(self, all: u32) -> u32 {
        match self {
            Weight::Alone => all,
            Weight::Heavy => all.min(HEAVY_PERMITS),
            Weight::Ordinary => 1,
        }
    }
}

impl Weights {
    pub(crate) fn read(file: &Path) -> Result<Weights, String> {
        let text = std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
        let programs = toml::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))?;
        Ok(Weights { file: file.to_owned(), programs })
    }

    pub(crate) fn of(&self, program: &str, test: &str) -> Weight {
        let is_in = |list: &[String]| list.iter().any(|prefix| test.starts_with(prefix));
        match self.programs.get(program) {
            Some(listed) if is_in(&listed.alone) => Weight::Alone,
            Some(listed) if is_in(&listed.heavy) => Weight::Heavy,
            _ => Weight::Ordinary,
        }
    }

    /// Refuses an entry that matches no test. Otherwise a renamed flood would run beside other tests unnoticed.
    pub(crate) fn check(&self, program: &str, tests: &[String]) -> Result<(), String> {
        let Some(listed) = self.programs.get(program) else { return Ok(()) };
        let is_stale = |prefix: &&String| !tests.iter().any(|test| test.starts_with(*prefix));
        match listed.alone.iter().chain(&listed.heavy).find(is_stale) {
            Some(stale) => Err(format!("{program} has no test {stale}: correct {}", self.file.display())),
            None => Ok(()),
        }
    }
}
