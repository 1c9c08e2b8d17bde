//! One test while it runs: its processes, its temporary folder and its output.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::suite::Test;

const OUTPUT_FILE: &str = "output";
const LOG_TAIL_LINES: usize = 20;

pub(crate) struct Running<'a> {
    pub(crate) test: &'a Test,
    group: Group,
    /// The test's `TMPDIR`. It is kept if the test fails.
    dir: TempDir,
    started: Instant,
    cpu_time: Duration,
}

pub(crate) struct Outcome<'a> {
    pub(crate) test: &'a Test,
    /// Continues a sentence that begins with the test's name.
    pub(crate) failure: Option<String>,
    pub(crate) output: String,
    pub(crate) wall_time: Duration,
    /// Includes the processes that the test has waited for.
    pub(crate) cpu_time: Duration,
}

/// The process group of a test. Dropping it kills the group.
struct Group {
    test: Child,
    /// Leads the group, and kills it when its standard input ends. So no server survives a runner that is killed.
    watchdog: Child,
}

impl<'a> Running<'a> {
    pub(crate) fn start(test: &'a Test) -> io::Result<Running<'a>> {
        // The name is short, because the path of a Unix socket may have only 107 bytes.
        let dir = tempfile::Builder::new().prefix("test-").tempdir()?;
        // Some tests run a server as another user.
        fs::set_permissions(&dir, Permissions::from_mode(0o755))?;
        let output = File::options().create(true).append(true).open(dir.path().join(OUTPUT_FILE))?;
        let mut command = test.command();
        command.env("TMPDIR", dir.path());
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        Ok(Running { test, group: Group::start(command)?, dir, started: Instant::now(), cpu_time: Duration::ZERO })
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        let before = cpu_time_of_ended_children();
        let has_ended = self.group.is_over();
        self.cpu_time += cpu_time_of_ended_children() - before;
        has_ended
    }

    /// Judges a test that has ended.
    pub(crate) fn finish(mut self) -> Outcome<'a> {
        let status = self.group.test.wait().expect("the test is a child");
        let lacks_verdict = self.test.program.has_harness && !self.output().contains("test result: ok. 1 passed");
        let failure = if status.success() {
            lacks_verdict.then(|| "has ended without a verdict".to_owned())
        } else {
            Some(format!("has ended with {status}"))
        };
        self.into_outcome(failure)
    }

    pub(crate) fn abort(self, why: &str) -> Outcome<'a> {
        self.into_outcome(Some(why.to_owned()))
    }

    fn output(&self) -> String {
        read(&self.dir.path().join(OUTPUT_FILE))
    }

    fn into_outcome(self, failure: Option<String>) -> Outcome<'a> {
        let wall_time = self.elapsed();
        let mut output = self.output();
        drop(self.group);
        if failure.is_some() {
            // A test that panics prints the logs itself, and removes them. A test that is killed leaves them.
            output.extend(logs_in(self.dir.path()).iter().map(|log| tail(log)));
            output += &format!("the test's files are in {}\n", self.dir.keep().display());
        }
        Outcome { test: self.test, failure, output, wall_time, cpu_time: self.cpu_time }
    }
}

impl Group {
    fn start(mut command: Command) -> io::Result<Group> {
        let mut shell = Command::new("/bin/sh");
        let watchdog = shell.args(["-c", "read line; kill -KILL 0"]).stdin(Stdio::piped()).process_group(0).spawn()?;
        let test = command.process_group(watchdog.id() as libc::pid_t).spawn()?;
        Ok(Group { test, watchdog })
    }

    fn is_over(&mut self) -> bool {
        self.test.try_wait().expect("the test is a child").is_some()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let leader = self.watchdog.id() as libc::pid_t;
        // A descendant may have left the group.
        let descendants = if self.is_over() { Vec::new() } else { descendants(self.test.id() as libc::pid_t) };
        for target in [-leader].into_iter().chain(descendants) {
            // SAFETY: kill(2) accesses no memory of this process.
            unsafe { libc::kill(target, libc::SIGKILL) };
        }
        let _ = self.test.wait();
        let _ = self.watchdog.wait();
    }
}

fn descendants(pid: libc::pid_t) -> Vec<libc::pid_t> {
    let mut found = Vec::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        for child in read(&thread.path().join("children")).split_whitespace().flat_map(str::parse) {
            found.push(child);
            found.extend(descendants(child));
        }
    }
    found
}

fn cpu_time_of_ended_children() -> Duration {
    // SAFETY: `rusage` consists of integers, and getrusage(2) writes only to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &mut usage);
        usage
    };
    let duration = |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1_000);
    duration(usage.ru_utime) + duration(usage.ru_stime)
}

/// The regular files `*.log`. Reading a pipe of that name would block.
fn logs_in(dir: &Path) -> Vec<PathBuf> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => logs.extend(logs_in(&path)),
            Ok(kind) if kind.is_file() && path.extension().is_some_and(|end| end == "log") => logs.push(path),
            _ => {}
        }
    }
    logs.sort();
    logs
}

fn tail(log: &Path) -> String {
    let text = read(log);
    let lines: Vec<&str> = text.lines().collect();
    format!("the end of {}:\n{}\n", log.display(), lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"))
}

fn read(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}
