//! Finds the tests in the programs that cargo has built.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

use crate::tiers::{Tier, Tiers};
use crate::weights::{Weight, Weights};

pub(crate) struct Test {
    pub(crate) name: String,
    pub(crate) weight: Weight,
    pub(crate) tier: Tier,
    pub(crate) program: Program,
}

#[derive(Clone)]
pub(crate) struct Program {
    pub(crate) name: String,
    /// Without Rust's test harness, the whole program is one test.
    pub(crate) has_harness: bool,
    executable: PathBuf,
    package_dir: PathBuf,
}

/// What cargo reports about a test program.
#[derive(Deserialize)]
struct Artifact {
    executable: PathBuf,
    manifest_path: PathBuf,
    target: Target,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
}

pub(crate) fn list(built: &Path, weights: &Weights, tiers: &Tiers) -> Result<Vec<Test>, String> {
    let mut programs = programs(built).map_err(|error| format!("{}: {error}", built.display()))?;
    // Cargo reports the programs in the order in which their builds end.
    programs.sort_by(|a, b| a.name.cmp(&b.name));
    let mut tests = Vec::new();
    for program in programs {
        let names = program.test_names()?;
        weights.check(&program.name, &names)?;
        tiers.check(&program.name, &names)?;
        for name in names {
            tests.push(Test {
                weight: weights.of(&program.name, &name),
                tier: tiers.of(&program.name, &name),
                name,
                program: program.clone(),
            });
        }
    }
    Ok(tests)
}

fn programs(built: &Path) -> Result<Vec<Program>, Box<dyn std::error::Error>> {
    let mut programs = Vec::new();
    for line in std::fs::read_to_string(built)?.lines() {
        let message: serde_json::Value = serde_json::from_str(line)?;
        if message["profile"]["test"] != true {
            continue;
        }
        let Artifact { executable, manifest_path, target } = serde_json::from_value(message)?;
        let manifest = toml::from_str(&std::fs::read_to_string(&manifest_path)?)?;
        let has_harness = has_harness(&manifest, &target);
        let package_dir = manifest_path.parent().ok_or("a manifest is in no folder")?.to_owned();
        programs.push(Program { name: target.name, has_harness, executable, package_dir });
    }
    Ok(programs)
}

/// Cargo's messages do not tell, so this reads the package's manifest.
fn has_harness(manifest: &serde_json::Value, target: &Target) -> bool {
    let mut declared = target.kind.iter().filter_map(|kind| manifest[kind].as_array()).flatten();
    !declared.any(|table| table["name"] == target.name && table["harness"] == false)
}

impl Test {
    pub(crate) fn command(&self) -> Command {
        let mut command = self.program.command();
        if self.program.has_harness {
            // Captured output would be lost when the test is killed.
            command.args(["--exact", &self.name, "--nocapture", "--quiet"]);
        }
        if self.tier == Tier::First {
            command.env("LOCKSTEP_FIRST_TIER", "1");
        }
        command
    }

    /// The test's program, or its folder in `tests/it/`.
    pub(crate) fn area(&self) -> &str {
        match self.name.split_once("::") {
            Some((folder, _)) if self.program.name == "it" => folder,
            _ => &self.program.name,
        }
    }
}

impl Program {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.executable);
        command.current_dir(&self.package_dir).env("CARGO_MANIFEST_DIR", &self.package_dir);
        command
    }

    fn test_names(&self) -> Result<Vec<String>, String> {
        if !self.has_harness {
            return Ok(vec![self.name.clone()]);
        }
        let failed = |why: String| format!("{} does not list its tests: {why}", self.executable.display());
        let listed = self.command().args(["--list", "--format=terse"]).output();
        let listed = listed.map_err(|error| failed(error.to_string()))?;
        if !listed.status.success() {
            return Err(failed(format!("{}\n{}", listed.status, String::from_utf8_lossy(&listed.stderr))));
        }
        let lines = String::from_utf8_lossy(&listed.stdout);
        Ok(lines.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }
}
