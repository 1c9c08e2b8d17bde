//! Stops a command with all the processes that it has started.
//!
//! The command stays in this program's process group, so that it keeps the terminal, and gets Ctrl-C and the signals
//! of `timeout`. Its descendants are found in `/proc`. Elsewhere, only the command itself is stopped.

use std::fs;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_millis(500);

/// Makes the command end with the calling thread, even if this program is killed.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(super) fn tie(command: &mut Command) {
    // SAFETY: the closure makes one system call, and allocates nothing.
    #[cfg(target_os = "linux")]
    unsafe {
        let tie = || Ok(rustix::process::set_parent_process_death_signal(Some(Signal::TERM))?);
        std::os::unix::process::CommandExt::pre_exec(command, tie);
    }
}

pub(super) async fn stop(command: Pid) {
    let family = with_descendants(vec![command]);
    family.iter().for_each(|pid| _ = kill_process(*pid, Signal::TERM));
    let (began, runs) = (Instant::now(), |pid: &Pid| rustix::process::test_kill_process(*pid).is_ok());
    while family.iter().any(runs) && began.elapsed() < GRACE {
        sleep(Duration::from_millis(10)).await;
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
