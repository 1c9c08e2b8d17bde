//! The process between this program and the command of `--run`. It ensures that nothing of the command stays behind.
//!
//! The keeper is a subreaper (see prctl(2)), so it inherits each orphan of the command, even a daemon that has left its
//! process group. It ends the command when its standard input is closed, which also happens if this program is killed.
//! Bytes on that input pause and resume the command.
//! The command writes to the keeper's standard error. Standard output has the keeper's [`Outcome`].

use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use libc::pid_t;

/// The first argument that makes this program a keeper. The second one is the command.
pub(crate) const ARGUMENT: &str = "--keep-command";
pub(crate) const PAUSE: u8 = b'p';
pub(crate) const RESUME: u8 = b'r';
/// For children to follow the command's exit, and for the command to obey SIGTERM.
const GRACE: Duration = Duration::from_secs(2);
/// A process of another user, or one that waits for a disk, may never end.
const KILL_LIMIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);

pub(crate) struct Outcome {
    pub status: ExitStatus,
    /// The names of the processes that the command has left, and that were killed.
    pub orphans: Vec<String>,
}

impl Outcome {
    pub(crate) fn parse(report: &str) -> Option<Outcome> {
        let mut lines = report.lines();
        let status = ExitStatus::from_raw(lines.next()?.parse().ok()?);
        Some(Outcome { status, orphans: lines.map(str::to_owned).collect() })
    }
}

struct Keeper {
    shell: pid_t,
    /// As waitpid(2) has reported it.
    status: Option<i32>,
}

pub(crate) fn keep(command: &str) -> io::Result<()> {
    // SAFETY: this call accesses no memory.
    #[cfg(target_os = "linux")]
    unsafe {
        libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1usize)
    };
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).process_group(0).stdin(Stdio::null()).stdout(io::stderr());
    let mut keeper = Keeper { shell: shell.spawn()?.id() as pid_t, status: None };
    let input = std::thread::spawn(|| {
        for order in io::stdin().lock().bytes().map_while(Result::ok) {
            signal_all(if order == PAUSE { libc::SIGSTOP } else { libc::SIGCONT });
        }
    });
    while keeper.reap() && keeper.status.is_none() {
        if input.is_finished() || crate::jobs::is_interrupted() {
            signal(-keeper.shell, libc::SIGTERM);
            break;
        }
        std::thread::sleep(POLL);
    }
    signal_all(libc::SIGCONT);
    keeper.reap_for(GRACE, || ());
    let own = std::process::id() as pid_t;
    let orphans = children(own);
    // The children of a killed child become ours.
    keeper.reap_for(KILL_LIMIT, || children(own).iter().for_each(|(child, _)| signal(*child, libc::SIGKILL)));
    let mut out = io::stdout().lock();
    writeln!(out, "{}", keeper.status.unwrap_or(libc::SIGKILL))?;
    // The report must fit into its pipe, which is read only after this process has ended.
    orphans.iter().take(20).try_for_each(|(_, name)| writeln!(out, "{name}"))
}

impl Keeper {
    /// Collects the children that have ended. Returns whether any still run.
    fn reap(&mut self) -> bool {
        loop {
            let mut status = 0;
            // SAFETY: the call writes only to `status`.
            match unsafe { libc::waitpid(-1, &mut status, libc::WNOHANG) } {
                ..0 => return false,
                0 => return true,
                child if child == self.shell => self.status = Some(status),
                _ => {}
            }
        }
    }

    fn reap_for(&mut self, limit: Duration, meanwhile: impl Fn()) {
        let began = Instant::now();
        while self.reap() && began.elapsed() < limit {
            meanwhile();
            std::thread::sleep(POLL);
        }
    }
}

/// Signals each descendant, and parents first, so that one that is stopped starts no further child.
fn signal_all(number: i32) {
    let mut parents = vec![std::process::id() as pid_t];
    while let Some(parent) = parents.pop() {
        parents.extend(children(parent).into_iter().map(|(child, _)| child).inspect(|child| signal(*child, number)));
    }
}

/// The id and the name of each child.
fn children(parent: pid_t) -> Vec<(pid_t, String)> {
    let own = parent.to_string();
    let child = |entry: std::fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        // `ID (NAME) STATE PARENT …`, where the name may have any character.
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        (rest.split(' ').nth(1)? == own).then(|| (id, name.replace(char::is_control, "?")))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(child).collect()
}

fn signal(target: pid_t, signal: i32) {
    // SAFETY: kill(2) accesses no memory.
    unsafe { libc::kill(target, signal) };
}
