//! Runs the commands of `watch … -- command` and `lock name command`, with Go's texts for failures. Also catches
//! the signals that end `lock` and `elect`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use lockstep_host::golang::quote;
use lockstep_host::os::errno_text;
use lockstep_host::os::family::ProcessFamily;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;

use crate::{Failure, code};

/// A failed command.
#[derive(Debug)]
pub struct Ended {
    pub text: String,
    /// The exit code of the command, or 255 if a signal has ended it; `None` if it was not started, or stopped.
    pub code: Option<u8>,
}

/// What happens if a variable for the command is already in the environment that the command inherits: the new value
/// replaces the inherited one, or the inherited value is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variables {
    Replace,
    Keep,
}

/// The reason to stop a command, and the time that it gets between SIGTERM and SIGKILL.
pub(crate) struct StopOrder {
    pub reason: &'static str,
    pub grace: Duration,
}

/// Runs a command to its end, without standard input. Other tasks of this program continue meanwhile.
pub async fn run(words: &[Vec<u8>], variables: Vec<(&'static str, String)>, how: Variables) -> Result<(), Ended> {
    let mut command = command(words, variables, how);
    let ran = spawn_blocking(move || command.stdin(Stdio::null()).status()).await;
    outcome(&words[0], ran.unwrap_or_else(|why| Err(why.into())))
}

/// Like [`run`], but stops the command and all its descendants when `order` returns. If this program is killed, they
/// have `grace` to end.
pub(crate) async fn run_until(
    words: &[Vec<u8>],
    variables: Vec<(&'static str, String)>,
    grace: Duration,
    order: impl Future<Output = StopOrder>,
) -> Result<(), Ended> {
    let (family, waiter) = match ProcessFamily::spawn(&mut command(words, variables, Variables::Keep), grace) {
        Ok(started) => started,
        Err(why) => return outcome(&words[0], Err(why)),
    };
    let order = tokio::select! {
        ran = spawn_blocking(waiter) => match ran {
            Ok(Ok(status)) => return outcome(&words[0], Ok(status)),
            _ => StopOrder { reason: "the process lockstep-guard has ended, so the command was stopped", grace },
        },
        order = order => order,
    };
    family.stop(order.grace);
    Err(Ended { text: order.reason.to_owned(), code: None })
}

fn command(words: &[Vec<u8>], variables: Vec<(&'static str, String)>, how: Variables) -> Command {
    let (name, args) = words.split_first().expect("there is a command");
    let mut command = Command::new(OsStr::from_bytes(name));
    command.args(args.iter().map(|arg| OsStr::from_bytes(arg)));
    for (variable, value) in variables {
        if how == Variables::Replace || std::env::var_os(variable).is_none() {
            command.env(variable, value);
        }
    }
    command
}

/// Describes how the command `name` has failed to start, or has ended.
fn outcome(name: &[u8], ran: io::Result<ExitStatus>) -> Result<(), Ended> {
    match ran {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            Err(Ended { text: status_text(status), code: Some(status.code().map_or(255, |code| code as u8)) })
        }
        Err(_) if !name.contains(&b'/') => {
            Err(Ended { text: format!("exec: {}: executable file not found in $PATH", quote(name)), code: None })
        }
        Err(why) => {
            let name = String::from_utf8_lossy(name);
            Err(Ended { text: format!("fork/exec {name}: {}", errno_text(&why)), code: None })
        }
    }
}

fn status_text(status: ExitStatus) -> String {
    let Some(signal) = status.signal() else { return format!("exit status {}", status.code().unwrap_or_default()) };
    let name = match signal {
        libc::SIGHUP => "hangup",
        libc::SIGINT => "interrupt",
        libc::SIGQUIT => "quit",
        libc::SIGILL => "illegal instruction",
        libc::SIGTRAP => "trace/breakpoint trap",
        libc::SIGABRT => "aborted",
        libc::SIGBUS => "bus error",
        libc::SIGFPE => "floating point exception",
        libc::SIGKILL => "killed",
        libc::SIGUSR1 => "user defined signal 1",
        libc::SIGSEGV => "segmentation fault",
        libc::SIGUSR2 => "user defined signal 2",
        libc::SIGPIPE => "broken pipe",
        libc::SIGALRM => "alarm clock",
        libc::SIGTERM => "terminated",
        _ => "",
    };
    let dumped = if status.core_dumped() { " (core dumped)" } else { "" };
    if name.is_empty() { format!("signal: signal {signal}{dumped}") } else { format!("signal: {name}{dumped}") }
}

/// Catches SIGINT and SIGTERM, so that `lock` and `elect` can delete their key before the program ends.
#[derive(Debug)]
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub(crate) fn listen() -> Result<Signals, Failure> {
        let on = |kind| signal(kind).map_err(|why| Failure::new(code::ERROR, why.to_string()));
        Ok(Signals { interrupt: on(SignalKind::interrupt())?, terminate: on(SignalKind::terminate())? })
    }

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
