//! Runs one seed in a process of its own, within limits, and keeps the result in a journal.
//!
//! The search depends only on these results. So it resumes by starting again, and taking them from the journal.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Result;

const MEMORY_BYTES: u64 = 4 << 30;
/// The CPU time for a seed that has not passed yet.
const FIRST_LIMIT_S: u64 = 60;
/// A run hangs if it takes this many times the CPU time in which its seed has passed, and two seconds more.
const SLOWDOWN: u64 = 10;
/// A deadlock uses no CPU. It is ended after this many times the limit, which allows for a busy machine.
const WALL_FACTOR: u64 = 20;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(crate) struct Run {
    /// The checker that has objected, or `hang` or `crash`.
    pub failure: Option<String>,
    pub trace_hash: String,
    /// The mutants, on or off, whose value was the correct one at least once.
    pub reached: Vec<usize>,
    /// Those whose value has differed, in the order of the first time.
    pub differed: Vec<usize>,
    pub cpu_ms: u64,
}

pub(crate) struct Runs {
    program: PathBuf,
    mutants: usize,
    journal: File,
    /// By the seed and the states of the switches.
    known: BTreeMap<(u64, String), Run>,
    limits_s: BTreeMap<u64, u64>,
}

impl Runs {
    pub(crate) fn open(program: &Path, mutants: usize, journal: &Path) -> Result<Runs> {
        let (mut journal, mut lines) =
            (File::options().create(true).read(true).append(true).open(journal)?, String::new());
        journal.read_to_string(&mut lines)?;
        // The run of a torn line is repeated.
        let known = lines.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        Ok(Runs { program: program.to_owned(), mutants, journal, known, limits_s: BTreeMap::new() })
    }

    pub(crate) fn run(&mut self, seed: u64, on: &[usize]) -> Result<Run> {
        let key = (seed, states(self.mutants, on));
        if !self.known.contains_key(&key) {
            let run = self.execute(seed, &key.1)?;
            self.journal.write_all(format!("\n{}", serde_json::to_string(&(&key, &run))?).as_bytes())?;
            self.known.insert(key.clone(), run);
        }
        let run = self.known[&key].clone();
        if run.failure.is_none() {
            self.limits_s.entry(seed).or_insert((SLOWDOWN * run.cpu_ms).div_ceil(1000) + 2);
        }
        Ok(run)
    }

    /// The number of runs in the journal, and their CPU time in seconds.
    pub(crate) fn cost(&self) -> (usize, u64) {
        (self.known.len(), self.known.values().map(|run| run.cpu_ms).sum::<u64>() / 1000)
    }

    fn execute(&self, seed: u64, states: &str) -> Result<Run> {
        let limit_s = self.limits_s.get(&seed).copied().unwrap_or(FIRST_LIMIT_S);
        let mut command = Command::new(&self.program);
        command.args(["swarm", "--seeds", &format!("{seed}..{seed}"), "--jobs", "1", "--json"]);
        // SAFETY: `limit` makes only system calls, which are safe between fork and exec.
        unsafe { command.env("LOCKSTEP_BLIND", states).pre_exec(move || limit(limit_s)) };
        let before_ms = children_cpu_ms();
        let output = command.output().map_err(|error| format!("{}: {error}", self.program.display()))?;
        Ok(Run { cpu_ms: children_cpu_ms() - before_ms, ..judge(&output)? })
    }
}

/// The value of `LOCKSTEP_BLIND`.
pub(crate) fn states(mutants: usize, on: &[usize]) -> String {
    (0..mutants).map(|id| if on.contains(&id) { '1' } else { '0' }).collect()
}

fn judge(output: &Output) -> Result<Run> {
    const PANICKED: i32 = 101;
    let row: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let failure = match (row["verdict"].as_str(), output.status.signal(), output.status.code()) {
        (Some("fail"), ..) => row["checker"].as_str(),
        (Some(_), ..) => None,
        (_, Some(libc::SIGXCPU | libc::SIGALRM), _) => Some("hang"),
        (_, Some(libc::SIGABRT | libc::SIGSEGV), _) | (.., Some(PANICKED)) => Some("crash"),
        _ => {
            let last = stderr.lines().rfind(|line| !line.starts_with("blind ")).unwrap_or_default();
            return Err(format!("the simulator has ended without a verdict ({}) {last}", output.status).into());
        }
    };
    let ids = |start: &str| stderr.lines().filter_map(|line| line.strip_prefix(start)?.parse().ok()).collect();
    Ok(Run {
        failure: failure.map(str::to_owned),
        trace_hash: row["trace_hash"].as_str().unwrap_or_default().to_owned(),
        reached: ids("blind reached "),
        differed: ids("blind differs "),
        cpu_ms: 0,
    })
}

fn limit(cpu_s: u64) -> io::Result<()> {
    let limits = [
        (libc::RLIMIT_CPU, cpu_s, cpu_s + 5),
        (libc::RLIMIT_AS, MEMORY_BYTES, MEMORY_BYTES),
        (libc::RLIMIT_CORE, 0, 0),
    ];
    for (resource, rlim_cur, rlim_max) in limits {
        // SAFETY: the pointer is valid during the call.
        if unsafe { libc::setrlimit(resource, &libc::rlimit { rlim_cur, rlim_max }) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    // SAFETY: the call has no preconditions.
    unsafe { libc::alarm((WALL_FACTOR * cpu_s) as u32) };
    Ok(())
}

fn children_cpu_ms() -> u64 {
    // SAFETY: `rusage` consists of integers, and the pointer is valid during the call.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &mut usage);
        usage
    };
    [usage.ru_utime, usage.ru_stime].iter().map(|time| time.tv_sec as u64 * 1000 + time.tv_usec as u64 / 1000).sum()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn only_what_a_mutant_can_cause_is_a_failure() {
        let cases = [
            (r#"{"verdict":"ok"}"#, 0, Some(None)),
            (r#"{"verdict":"unknown","checker":"linearizability"}"#, 1 << 8, Some(None)),
            (r#"{"verdict":"fail","checker":"leases"}"#, 1 << 8, Some(Some("leases"))),
            ("", libc::SIGXCPU, Some(Some("hang"))),
            ("", libc::SIGABRT, Some(Some("crash"))),
            ("", libc::SIGKILL, None),
            ("", 2 << 8, None),
        ];
        for (row, status, expected) in cases {
            let run = judge(&Output { status: ExitStatus::from_raw(status), stdout: row.into(), stderr: Vec::new() });
            assert_eq!(run.as_ref().ok().map(|run| run.failure.as_deref()), expected, "{row} {status}");
        }
    }

    #[test]
    fn a_torn_journal_keeps_its_whole_lines() {
        let folder = tempfile::tempdir().unwrap();
        let (journal, run) = (folder.path().join("journal"), Run { differed: vec![1], ..Run::default() });
        fs::write(&journal, serde_json::to_string(&((7, "01"), &run)).unwrap() + "\n[[8,\"01\"],{").unwrap();
        let mut runs = Runs::open(&folder.path().join("missing"), 2, &journal).unwrap();
        assert_eq!(runs.run(7, &[1]).unwrap(), run);
        assert!(runs.run(8, &[1]).is_err());
    }
}
