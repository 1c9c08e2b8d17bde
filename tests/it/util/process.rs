//! Runs programs: to their end, or beside the test as a [`Process`].

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempPath;

use super::wait::{PATIENCE, eventually};

/// The path of the server under test.
pub fn lockstepd() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_lockstepd"))
}

pub fn lockstepctl() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_lockstepctl"))
}

/// A command that runs in `dir` with the environment `env`.
pub fn command(program: &Path, dir: &Path, args: &[&str], env: &[(&str, &str)]) -> Command {
    let mut command = Command::new(program);
    command.args(args).current_dir(dir).env_clear();
    command.envs(env.iter().copied().collect::<BTreeMap<_, _>>());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Exit code and output of a process that has exited.
pub struct Ended {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

/// Runs a command until it exits. A process that still runs after a minute is killed, and its `code` is `None`.
pub fn run_to_end(command: Command) -> Ended {
    run_for(command, PATIENCE)
}

/// Like [`run_to_end`], for a command that may never end by itself.
pub fn run_for(mut command: Command, limit: Duration) -> Ended {
    let mut child = command.spawn().expect("program starts");
    let (mut out, mut err) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
    let read = std::thread::spawn(move || {
        let mut text = String::new();
        let _ = out.read_to_string(&mut text);
        text
    });
    let read_err = std::thread::spawn(move || {
        let mut text = String::new();
        let _ = err.read_to_string(&mut text);
        text
    });
    let status = wait(&mut child, limit);
    if status.is_none() {
        let _ = child.kill();
        let _ = child.wait();
    }
    Ended { code: status.and_then(|s| s.code()), stdout: read.join().unwrap(), stderr: read_err.join().unwrap() }
}

/// Waits until the process exits. Returns `None` if it still runs after `limit`.
fn wait(child: &mut Child, limit: Duration) -> Option<ExitStatus> {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(status) = child.try_wait().expect("child can be waited for") {
            return Some(status);
        }
        if Instant::now() >= deadline {
            return None;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A program that runs beside the test. Dropping this value kills the program, and prints the end of its log if the
/// test is failing. The log is a file `*.log`, where the test runner finds it after a timeout.
pub struct Process {
    pub child: Child,
    /// The lines that [`Process::line`] has passed so far.
    pub seen: Vec<String>,
    unseen: BufReader<File>,
    /// The beginning of a line whose end has not been written yet.
    partial_line: Vec<u8>,
    log_file: PathBuf,
    _temporary: Option<TempPath>,
}

/// Starts a program whose standard error is its log. For a member with the usual flags, use a `Cluster`.
pub fn start(mut command: Command) -> Process {
    let name = Path::new(command.get_program()).file_name().expect("a program has a name");
    let path = tempfile::Builder::new().prefix(name).suffix(".log").tempfile().expect("a file").into_temp_path();
    command.stderr(append_to(&path));
    Process::spawn(command, path.to_path_buf(), Some(path))
}

impl Process {
    /// Starts a program that appends its standard output and error to `log_file`.
    pub fn with_log(mut command: Command, log_file: &Path) -> Process {
        log_to(&mut command, log_file);
        Process::spawn(command, log_file.to_owned(), None)
    }

    /// Starts a program whose outputs the test has connected itself.
    pub fn without_log(command: Command) -> Process {
        Process::spawn(command, PathBuf::from("/dev/null"), None)
    }

    fn spawn(mut command: Command, log_file: PathBuf, temporary: Option<TempPath>) -> Process {
        let mut unseen = BufReader::new(File::open(&log_file).expect("the log file opens"));
        unseen.seek(SeekFrom::End(0)).expect("the log is a file");
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        Process { child, seen: Vec::new(), unseen, partial_line: Vec::new(), log_file, _temporary: temporary }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Everything that the program has logged so far.
    pub fn log(&self) -> String {
        wait_for_log(self.pid());
        read_log(&self.log_file)
    }

    /// Waits for the next log line with this message, and returns the line as JSON.
    #[track_caller]
    pub fn line(&mut self, msg: &str) -> Value {
        let Some(line) = self.find_line(msg) else { panic!("the program has ended without a line {msg:?}") };
        line
    }

    /// Like [`Process::line`]. Returns `None` if the program exits without such a line.
    #[track_caller]
    pub fn find_line(&mut self, msg: &str) -> Option<Value> {
        eventually(&format!("a line {msg:?}"), || {
            let has_ended = self.exit_status().is_some();
            let lines = std::iter::from_fn(|| self.next_line());
            let found = lines.flat_map(|line| serde_json::from_str::<Value>(&line)).find(|line| line["msg"] == msg);
            (found.is_some() || has_ended).then_some(found)
        })
    }

    /// Waits until the program has ended, and adds the rest of its log to `seen`.
    pub fn read_to_end(&mut self) {
        self.wait_end();
        while self.next_line().is_some() {}
    }

    fn next_line(&mut self) -> Option<String> {
        self.unseen.read_until(b'\n', &mut self.partial_line).expect("the log can be read");
        let line = String::from_utf8_lossy(self.partial_line.strip_suffix(b"\n")?).into_owned();
        self.partial_line.clear();
        self.seen.push(line.clone());
        Some(line)
    }

    /// The address on which the server listens for clients, read from its log.
    #[track_caller]
    pub fn client_address(&mut self) -> String {
        let line = self.line("serving client traffic insecurely; this is strongly discouraged!");
        line["address"].as_str().expect("an address").to_string()
    }

    /// `None` while the program runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    #[track_caller]
    pub fn wait_end(&mut self) -> ExitStatus {
        eventually("the program ends", || self.exit_status())
    }

    /// Sends SIGTERM and waits until the program has exited.
    #[track_caller]
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.wait_end()
    }

    pub fn signal(&self, signal: i32) {
        assert!(send_signal(self.pid(), signal), "signal {signal}: {}", std::io::Error::last_os_error());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.exit_status().is_none() {
            wait_for_log(self.pid());
            // A traced server would outlive its tracer.
            for child in children(self.pid()) {
                send_signal(child, libc::SIGKILL);
            }
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            eprintln!("the end of {}:\n{}", self.log_file.display(), tail(&read_log(&self.log_file), 20));
        }
    }
}

fn send_signal(pid: u32, signal: i32) -> bool {
    // SAFETY: kill(2) accesses no memory of this process.
    unsafe { libc::kill(pid as libc::pid_t, signal) == 0 }
}

fn children(pid: u32) -> Vec<u32> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    children.split_whitespace().flat_map(str::parse).collect()
}

fn append_to(file: &Path) -> File {
    OpenOptions::new().create(true).append(true).open(file).expect("the log file opens")
}

/// Appends the program's standard output and error to a file.
pub fn log_to(command: &mut Command, file: &Path) {
    command.stdin(Stdio::null()).stdout(append_to(file)).stderr(append_to(file));
}

/// Waits until a server has written the lines that it has logged: threads of their own write them, and sleep when they
/// are done. The server may be a child of this process, such as a tracer. Gives up on a server that logs all the time.
pub fn wait_for_log(pid: u32) {
    let is_writing = |task: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.split_once("(log-output) ").is_some_and(|(_, state)| state.starts_with(['R', 'D', 't']))
    };
    let pid = children(pid).first().copied().unwrap_or(pid);
    let deadline = Instant::now() + Duration::from_secs(2);
    let tasks = || std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    while tasks().any(is_writing) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Waits until these processes have done all that they can with each other's messages: five times in a row, none of
/// their threads runs or waits for a processor or a disk.
pub fn wait_all_idle(pids: &[u32]) {
    let mut idle_times = 0;
    eventually("the processes are idle", || {
        idle_times = if pids.iter().copied().all(is_idle) { idle_times + 1 } else { 0 };
        std::thread::sleep(Duration::from_millis(10));
        idle_times >= 5
    });
}

/// Whether no thread of the process runs, or waits for a processor or a disk, at this moment.
pub fn is_idle(pid: u32) -> bool {
    let is_busy = |task: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['R', 'D']))
    };
    !std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().any(is_busy)
}

pub fn read_log(file: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}

/// The last `count` lines of a log.
pub fn tail(log: &str, count: usize) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}
