//! Copies a commit, draws the sample, and builds the simulator of that commit with the sample's mutants.
//!
//! A sample consists of the mutants with the lowest hashes of `--sample`, file, function and change, so it is nearly
//! the same at two commits. All its mutants are compiled into one copy of the commit, each with its own switch. A
//! mutant that does not compile is replaced by the next in line.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use serde_json::Value;

use crate::mutants::{self, Mutant};
use crate::rewrite::{SWITCHES, rewrite};
use crate::scope::{self, CORE};
use crate::{Args, Result};

pub(crate) struct Built {
    /// The folder of this commit and sample.
    pub folder: PathBuf,
    pub program: PathBuf,
    pub sample: Vec<Mutant>,
    pub population: usize,
    /// How many mutants were drawn and did not compile.
    pub rejected: usize,
}

/// An error of the compiler.
struct Diagnostic {
    file: String,
    line: usize,
    text: String,
}

pub(crate) fn git(args: &[&str]) -> Result<String> {
    output(Command::new("git").args(args))
}

/// Builds nothing if an earlier call has finished.
pub(crate) fn build(args: &Args, commit: &str) -> Result<Built> {
    let (mut sources, mut ranked) = (BTreeMap::new(), Vec::new());
    for file in git(&["ls-tree", "-r", "--name-only", commit, CORE])?.lines().filter(|file| scope::has_file(file)) {
        let source = git(&["show", &format!("{commit}:{file}")])?;
        ranked.extend(mutants::list(file, &source).map_err(|error| format!("{file}: {error}"))?);
        sources.insert(file.to_owned(), source);
    }
    if ranked.is_empty() {
        return Err(format!("{commit} has no code in {CORE}: run this in the root of the repository").into());
    }
    ranked.sort_by_cached_key(|mutant| mutant.rank(args.sample));
    sources.entry(format!("{CORE}lib.rs")).or_default().push_str("mod blind;\n");
    sources.insert(format!("{CORE}blind.rs"), SWITCHES.to_owned());

    // With other rules for mutants, the switches of an earlier build have another meaning.
    let rules = ranked.iter().fold(0, |all, mutant| all ^ mutant.rank(0) as u16);
    let root = std::path::absolute(&args.folder)?;
    let folder = root.join(format!("{commit}-{}-{}-{rules:04x}", args.sample, args.count));
    let (tree, program, list) = (folder.join("tree"), folder.join("lockstep-sim"), folder.join("rejected.json"));
    let mut rejected: Vec<u64> = fs::read(&list).map_or(Ok(Vec::new()), |json| serde_json::from_slice(&json))?;
    fs::create_dir_all(&tree)?;
    // All copies share one target directory, in which cargo takes them for the same packages.
    let (target, lock) = (root.join("build"), fs::File::create(root.join("build.lock"))?);
    if !program.exists() {
        lock.lock()?;
        extract(commit, &tree)?;
    }
    loop {
        let sample = draw(ranked.iter().filter(|mutant| !rejected.contains(&mutant.rank(0))), args.count.get());
        if program.exists() {
            return Ok(Built { folder, program, sample, population: ranked.len(), rejected: rejected.len() });
        }
        eprintln!("building {commit} with {} mutants; {} others did not compile", sample.len(), rejected.len());
        for (file, source) in &sources {
            fs::write(tree.join(file), rewrite(file, source, &sample))?;
        }
        let errors = compile(&tree, &target, &args.profile, &program)?;
        let blamed = errors.iter().flat_map(|error| blame(&sample, error));
        let mut blamed: Vec<u64> = blamed.map(|mutant| mutant.rank(0)).collect();
        if blamed.is_empty() && !program.exists() {
            let texts: String = errors.into_iter().map(|error| error.text).collect();
            return Err(format!("{} does not compile, and no mutant is the cause\n{texts}", tree.display()).into());
        }
        blamed.sort_unstable();
        blamed.dedup();
        rejected.extend(blamed);
        fs::write(&list, serde_json::to_vec(&rejected)?)?;
    }
}

fn draw<'a>(ranked: impl Iterator<Item = &'a Mutant>, count: usize) -> Vec<Mutant> {
    let mut sample = Vec::new();
    for mutant in ranked {
        if sample.len() < count && !sample.iter().any(|other| mutant.excludes(other)) {
            sample.push(mutant.clone());
        }
    }
    sample
}

/// The files get the present time, so that cargo does not keep what it has built from another commit.
fn extract(commit: &str, tree: &Path) -> Result<()> {
    let archive = tree.with_extension("tar");
    output(Command::new("git").args(["archive", commit, "-o"]).arg(&archive))?;
    output(Command::new("tar").arg("-xmf").arg(&archive).current_dir(tree))?;
    Ok(fs::remove_file(archive)?)
}

/// Creates `program` if the build succeeds.
fn compile(tree: &Path, target: &Path, profile: &str, program: &Path) -> Result<Vec<Diagnostic>> {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or("cargo".into()));
    cargo.args(["build", "-p", "lockstep-sim", "--bin", "lockstep-sim", "--features", "simulation"]);
    cargo.args(["--message-format", "json", "--profile", profile, "--target-dir"]).arg(target);
    cargo.args(["--config", r#"build.rustflags=["--cfg","madsim"]"#]).env_remove("RUSTFLAGS");
    let built = cargo.current_dir(tree).stderr(Stdio::inherit()).output().map_err(|error| format!("cargo: {error}"))?;
    let mut errors = Vec::new();
    for record in serde_json::Deserializer::from_slice(&built.stdout).into_iter::<Value>() {
        let record = record?;
        if let Some(executable) = record["executable"].as_str() {
            fs::copy(executable, program.with_extension("new"))?;
            fs::rename(program.with_extension("new"), program)?;
        }
        let message = &record["message"];
        if message["level"] == "error" {
            let primary = message["spans"].as_array().into_iter().flatten().find(|span| span["is_primary"] == true);
            let mut span = primary.unwrap_or(&Value::Null);
            while span["expansion"].is_object() {
                span = &span["expansion"]["span"];
            }
            errors.push(Diagnostic {
                file: span["file_name"].as_str().unwrap_or_default().to_owned(),
                line: span["line_start"].as_u64().unwrap_or_default() as usize,
                text: message["rendered"].as_str().unwrap_or_default().to_owned(),
            });
        }
    }
    Ok(errors)
}

/// The mutant of the error's function that is nearest to the error.
fn blame<'a>(sample: &'a [Mutant], error: &Diagnostic) -> Option<&'a Mutant> {
    let near = sample.iter().filter(|mutant| mutant.file == error.file && mutant.function_lines.contains(&error.line));
    near.min_by_key(|mutant| (!mutant.lines.contains(&error.line), mutant.lines.start().abs_diff(error.line)))
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
