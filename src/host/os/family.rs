//! Runs a command so that it can be stopped with all the processes that it has started.
//!
//! The command's parent is a guard: this program again, under the name `lockstep-guard`. On Linux the guard is a
//! subreaper, so a process whose parent has ended stays its descendant, and is found in `/proc`. Elsewhere, only the
//! command itself is stopped. The guard also stops them all if this program is killed.
//!
//! The command stays in this program's process group, so that it keeps the terminal, and gets Ctrl-C and the signals
//! of `timeout`.
//!
//! The guard's standard input is a socket, to which it writes two numbers: the command's process ID, or the negated
//! error number of its start, and later its wait status. The end of that input tells it that this program has died.

use std::collections::HashSet;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, setpgid, test_kill_process, wait};

/// The name under which this program is a guard. Its arguments are the grace period in milliseconds, and the command.
const GUARD: &str = "lockstep-guard";
/// The shortest time between SIGTERM and SIGKILL.
const MIN_GRACE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A program that only embeds the commands cannot be started as a guard.
static CAN_GUARD: AtomicBool = AtomicBool::new(false);

/// A running command and its descendants. Dropping it ends the guard, and leaves the other processes running.
pub struct ProcessFamily {
    command: Pid,
    guard: Option<(Child, UnixStream)>,
}

/// A function that blocks until a command has ended. It fails if the guard has been killed.
pub type CommandWaiter = Box<dyn FnOnce() -> io::Result<ExitStatus> + Send>;

impl ProcessFamily {
    /// Starts a command without standard input. If this program is killed, the family has `grace` to end. Without a
    /// guard, as where `/proc` is missing, the command is a child of this program.
    pub fn spawn(command: &mut Command, grace: Duration) -> io::Result<(ProcessFamily, CommandWaiter)> {
        // If the caller of this program has ignored the signal, no child can be waited for.
        // SAFETY: this installs no handler.
        unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
        let Some((guard, mut socket)) = spawn_guard(command, grace) else {
            let mut child = command.stdin(Stdio::null()).spawn()?;
            let family = ProcessFamily { command: Pid::from_child(&child), guard: None };
            return Ok((family, Box::new(move || child.wait())));
        };
        let started = read_number(&mut socket)?;
        let command = Pid::from_raw(started.max(0)).ok_or_else(|| io::Error::from_raw_os_error(-started))?;
        let mut reader = socket.try_clone()?;
        let waiter = Box::new(move || read_number(&mut reader).map(ExitStatus::from_raw));
        Ok((ProcessFamily { command, guard: Some((guard, socket)) }, waiter))
    }

    /// Sends SIGTERM to all processes, and SIGKILL to those that still run after `grace`. Blocks until then.
    pub fn stop(self, grace: Duration) {
        stop(self.guard.as_ref().map(|(guard, _)| Pid::from_child(guard)), self.command, grace);
    }
}

impl Drop for ProcessFamily {
    fn drop(&mut self) {
        // The socket closes only afterwards, or else the guard would stop the family.
        if let Some((guard, _)) = &mut self.guard {
            let _ = guard.kill();
            let _ = guard.wait();
        }
    }
}

/// `None` if this program cannot start itself.
fn spawn_guard(command: &Command, grace: Duration) -> Option<(Child, UnixStream)> {
    // On Linux, this path survives an upgrade of the program.
    let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { env::current_exe().ok()? };
    let (socket, of_guard) = UnixStream::pair().ok()?;
    let mut guard = Command::new(program);
    guard.arg0(GUARD).arg(grace.as_millis().to_string()).arg(command.get_program()).args(command.get_args());
    guard.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?)))).stdin(OwnedFd::from(of_guard));
    CAN_GUARD.load(Ordering::Relaxed).then(|| Some((guard.spawn().ok()?, socket)))?
}

fn read_number(socket: &mut UnixStream) -> io::Result<i32> {
    let mut bytes = [0; 4];
    socket.read_exact(&mut bytes).map(|()| i32::from_be_bytes(bytes))
}

/// Does not return if this process was started as a guard.
pub(super) fn serve_as_guard(words: &[OsString]) {
    CAN_GUARD.store(true, Ordering::Relaxed);
    if let [name, grace_ms, program, args @ ..] = words
        && name == GUARD
    {
        let grace = Duration::from_millis(grace_ms.to_string_lossy().parse().unwrap_or(0));
        let _ = guard(Command::new(program).args(args), grace);
        std::process::exit(0);
    }
}

/// The work of the guard. Returns if the command cannot start, or has been stopped.
fn guard(command: &mut Command, grace: Duration) -> io::Result<()> {
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut reporter = socket.try_clone()?;
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(getpid()));
    // The guard has to outlast the signals that go to the whole process group, or to all processes of a service. The
    // command inherits no handler, but inherits that a signal is ignored, as under `nohup`.
    extern "C" fn do_nothing(_: libc::c_int) {}
    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the handler does nothing.
        unsafe {
            if libc::signal(signal, do_nothing as *const () as libc::sighandler_t) == libc::SIG_IGN {
                libc::signal(signal, libc::SIG_IGN);
            }
        }
    }
    let command = match command.stdin(Stdio::null()).spawn() {
        Ok(child) => Pid::from_child(&child),
        Err(why) => return socket.write_all(&(-why.raw_os_error().unwrap_or(libc::EINVAL)).to_be_bytes()),
    };
    // The command has started, so it stays in the former process group.
    let _ = setpgid(None, None);
    let _ = socket.write_all(&command.as_raw_nonzero().get().to_be_bytes());
    // This also reaps the adopted processes.
    thread::spawn(move || {
        loop {
            match wait(WaitOptions::empty()) {
                Ok(Some((pid, status))) if pid == command => _ = reporter.write_all(&status.as_raw().to_be_bytes()),
                Ok(_) | Err(Errno::INTR) => {}
                Err(_) => return,
            }
        }
    });
    let _ = socket.read_to_end(&mut Vec::new());
    stop(Some(getpid()), command, grace);
    Ok(())
}

/// Stops the command, its descendants, and those of the guard.
fn stop(guard: Option<Pid>, command: Pid, grace: Duration) {
    let running = |known: &HashSet<Pid>| {
        let mut family = with_descendants(known.iter().copied().chain(guard).collect());
        family.retain(|pid| Some(*pid) != guard && test_kill_process(*pid).is_ok());
        family
    };
    let mut family = running(&HashSet::from([command]));
    family.iter().for_each(|pid| _ = kill_process(*pid, Signal::TERM));
    let began = Instant::now();
    while !family.is_empty() && began.elapsed() < grace.max(MIN_GRACE) {
        thread::sleep(POLL_INTERVAL);
        family = running(&family);
    }
    // A process may start another one just before it is killed.
    let mut killed = HashSet::new();
    while !family.is_subset(&killed) {
        family.iter().for_each(|pid| _ = kill_process(*pid, Signal::KILL));
        killed = family;
        family = running(&killed);
    }
}

fn with_descendants(mut family: HashSet<Pid>) -> HashSet<Pid> {
    let pid = |text: &str| Pid::from_raw(text.parse().ok()?);
    let with_parent = |entry: fs::DirEntry| {
        let (own, stat) = (pid(entry.file_name().to_str()?)?, fs::read(entry.path().join("stat")).ok()?);
        // The program's name is in parentheses. The state and the parent follow.
        Some((own, pid(String::from_utf8_lossy(&stat).rsplit_once(')')?.1.split_whitespace().nth(1)?)?))
    };
    let mut others = Vec::from_iter(fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent));
    while let Some(at) = others.iter().position(|(_, parent)| family.contains(parent)) {
        family.insert(others.swap_remove(at).0);
    }
    family
}
