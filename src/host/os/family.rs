//! Stops a command with all the processes that it has started.
//!
//! The command stays in this program's process group, so that it keeps the terminal, and gets Ctrl-C and the signals
//! of `timeout`. Its descendants are found in `/proc`. Elsewhere, only the command itself is stopped.

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use rustix::process::{Pid, Signal, kill_process};

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_millis(500);
/// The name under which this program is a [`Guard`].
const GUARD: &str = "lockstep-guard";

/// A program that only embeds the commands cannot be started as a guard.
static CAN_GUARD: AtomicBool = AtomicBool::new(false);

/// A process that stops a command if this program is killed before it drops the guard. The kernel's signal for the
/// death of a parent would reach only the command itself.
pub struct Guard(Child);

impl Guard {
    /// `None` if this program cannot start itself.
    pub fn start() -> Option<Guard> {
        // On Linux, this path survives an upgrade of the program.
        let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { env::current_exe().ok()? };
        let mut guard = Command::new(program);
        guard.arg0(GUARD).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        CAN_GUARD.load(Ordering::Relaxed).then(|| guard.spawn().ok().map(Guard))?
    }

    pub fn watch(&mut self, command: Pid) {
        let _ = self.0.stdin.as_mut().map(|pipe| pipe.write_all(&command.as_raw_nonzero().get().to_be_bytes()));
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Does not return if this process was started as a [`Guard`].
pub(super) fn serve_as_guard() {
    CAN_GUARD.store(true, Ordering::Relaxed);
    if env::args_os().eq([GUARD]) {
        let mut told = Vec::new();
        let _ = io::stdin().read_to_end(&mut told);
        told.try_into().ok().map(i32::from_be_bytes).and_then(Pid::from_raw).into_iter().for_each(stop);
        std::process::exit(0);
    }
}

/// Blocks for up to half a second.
pub fn stop(command: Pid) {
    let family = with_descendants(vec![command]);
    family.iter().for_each(|pid| _ = kill_process(*pid, Signal::TERM));
    let (began, runs) = (Instant::now(), |pid: &Pid| rustix::process::test_kill_process(*pid).is_ok());
    while family.iter().any(runs) && began.elapsed() < GRACE {
        thread::sleep(Duration::from_millis(10));
    }
    with_descendants(family.into_iter().filter(runs).collect())
        .iter()
        .for_each(|pid| _ = kill_process(*pid, Signal::KILL));
}

fn with_descendants(mut family: Vec<Pid>) -> Vec<Pid> {
    let pid = |text: &str| Pid::from_raw(text.parse().ok()?);
    let with_parent = |entry: fs::DirEntry| {
        let (own, stat) = (pid(entry.file_name().to_str()?)?, fs::read(entry.path().join("stat")).ok()?);
        // The program's name is in parentheses. The state and the parent follow.
        Some((own, pid(String::from_utf8_lossy(&stat).rsplit_once(')')?.1.split_whitespace().nth(1)?)?))
    };
    let mut others = Vec::from_iter(fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent));
    while let Some(at) = others.iter().position(|(_, parent)| family.contains(parent)) {
        family.push(others.swap_remove(at).0);
    }
    family
}
