//! Starts `lockstepd` or a real etcd with a given command line, and reads its output.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// The path of the server under test.
pub fn lockstepd() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_lockstepd"))
}

/// A command that runs in `dir` with exactly the environment `env`.
pub fn command(program: &Path, dir: &Path, args: &[&str], env: &[(&str, &str)]) -> Command {
    let mut command = Command::new(program);
    command.args(args).current_dir(dir).env_clear().envs(env.iter().copied().collect::<BTreeMap<_, _>>());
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
    run_for(command, super::load::LIMIT)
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
pub fn wait(child: &mut Child, limit: Duration) -> Option<ExitStatus> {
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

/// Repeats `attempt` until it succeeds. Fails with its error after a minute.
pub fn until_ok<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match attempt() {
            Ok(result) => return result,
            Err(why) => assert!(Instant::now() < deadline, "{why}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A running server. It is killed when this value is dropped.
pub struct Running {
    pub child: Child,
    lines: std::sync::mpsc::Receiver<String>,
    pub seen: Vec<String>,
}

/// Starts a server and collects its log lines.
pub fn start(mut command: Command) -> Running {
    let mut child = command.spawn().expect("program starts");
    let (send, lines) = std::sync::mpsc::channel();
    let err = child.stderr.take().unwrap();
    std::thread::spawn(move || {
        for line in BufReader::new(err).lines().map_while(Result::ok) {
            if send.send(line).is_err() {
                break;
            }
        }
    });
    Running { child, lines, seen: Vec::new() }
}

impl Running {
    /// Waits for the next log line with this message, and returns the line as JSON.
    pub fn line(&mut self, msg: &str) -> Value {
        self.find_line(msg).unwrap_or_else(|| panic!("no line {msg:?}; the log so far:\n{}", self.seen.join("\n")))
    }

    /// Like [`Running::line`]. Returns `None` if the server exits without such a line.
    pub fn find_line(&mut self, msg: &str) -> Option<Value> {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.lines.recv_timeout(left).ok()?;
            self.seen.push(line.clone());
            if let Ok(value) = serde_json::from_str::<Value>(&line)
                && value["msg"] == msg
            {
                return Some(value);
            }
        }
    }

    /// Reads the rest of the log of a server that has ended.
    pub fn read_to_end(&mut self) {
        self.seen.extend(self.lines.iter());
    }

    /// The address on which the server listens for clients, read from its log.
    pub fn client_address(&mut self) -> String {
        let line = self.line("serving client traffic insecurely; this is strongly discouraged!");
        line["address"].as_str().expect("an address").to_string()
    }

    /// Sends SIGTERM and waits until the process exits. Returns `None` if it still runs after `limit`.
    pub fn terminate(&mut self, limit: Duration) -> Option<ExitStatus> {
        self.signal(libc::SIGTERM);
        wait(&mut self.child, limit)
    }

    pub fn signal(&self, signal: i32) {
        let args = [format!("-{signal}"), self.child.id().to_string()];
        assert!(Command::new("kill").args(args).status().expect("kill runs").success());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
