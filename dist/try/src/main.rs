//! The program of `make run`: `lockstep-try MEMBERS PORT [FLAGS]` starts the `lockstepd` beside it, once for each
//! member, and says what to try. It restarts a cluster's members that are killed, and stops all of them at Ctrl-C.

/// Like `println!`, but a closed pipe does not stop the members.
macro_rules! say {
    ($($text:tt)*) => {{
        use std::io::Write;
        let _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

mod greeting;
mod member;

use std::io::IsTerminal;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use self::member::Member;

const DEFAULT_PORT: u16 = 2379;
const MAX_MEMBERS: u16 = 9;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Long enough to try a command while the member is down.
const RESTART_AFTER: Duration = Duration::from_secs(10);
const SLOW_START: Duration = Duration::from_secs(3);

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
    let Err(error) = run(&args) else { return ExitCode::SUCCESS };
    eprintln!("make run: {error}");
    ExitCode::FAILURE
}

fn run(args: &[String]) -> Result<(), String> {
    let [count, port, given @ ..] = args else { return Err("usage: lockstep-try MEMBERS PORT [FLAGS]".to_owned()) };
    let count = number("MEMBERS", count, MAX_MEMBERS)?;
    let port = number("PORT", port, u16::MAX - 2 * count)?;
    // A script may read the log of a single member, and flags may ask for more of it.
    let shows_log = count == 1 && !(given.is_empty() && std::io::stderr().is_terminal());
    let mut members = Vec::new();
    for index in 0..count {
        let flags = [flags_of(index, count, port), given.to_vec()].concat();
        let Some(member) = Member::new(&flags, shows_log) else {
            // The server prints the help, explains the mistake, or is a proxy.
            return Err(format!("cannot run lockstepd: {}", Command::new(program("lockstepd")).args(flags).exec()));
        };
        if let Some(address) = member.taken_address() {
            let size = if count > 1 { format!(" MEMBERS={count}") } else { String::new() };
            let other = port.checked_add(100).unwrap_or(DEFAULT_PORT);
            return Err(format!(
                "{address} is taken, perhaps by an etcd or by another `make run`.\n\
                 Stop that program, or use other ports: make run{size} PORT={other}"
            ));
        }
        members.push(member);
    }
    catch_signals();
    members.iter_mut().try_for_each(Member::start)?;
    // Dropping a member stops it.
    supervise(&mut members)
}

fn number(name: &str, text: &str, max: u16) -> Result<u16, String> {
    let number = text.parse().ok().filter(|number| (1..=max).contains(number));
    number.ok_or_else(|| format!("{name}={text}: give a number from 1 to {max}"))
}

/// Each member has two ports. The data has the members' URLs, so each size and port gets a directory of its own.
fn flags_of(index: u16, count: u16, port: u16) -> Vec<String> {
    if count == 1 && port == DEFAULT_PORT {
        return Vec::new();
    }
    let name = |index: u16| format!("m{}", index + 1);
    let peer_url = |index: u16| format!("http://127.0.0.1:{}", port + 2 * index + 1);
    let client_url = format!("http://127.0.0.1:{}", port + 2 * index);
    let cluster: Vec<String> = (0..count).map(|index| format!("{}={}", name(index), peer_url(index))).collect();
    vec![
        format!("--name={}", name(index)),
        format!("--data-dir=cluster-{count}-{port}.etcd/{}", name(index)),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
        format!("--listen-peer-urls={}", peer_url(index)),
        format!("--initial-advertise-peer-urls={}", peer_url(index)),
        format!("--initial-cluster={}", cluster.join(",")),
    ]
}

fn supervise(members: &mut [Member]) -> Result<(), String> {
    let is_cluster = members.len() > 1;
    let mut has_greeted = false;
    let mut slow_at = Some(Instant::now() + SLOW_START);
    let mut shown_leader = None;
    while !IS_INTERRUPTED.load(Ordering::Relaxed) {
        for member in &mut *members {
            match member.poll() {
                Some(status) if !is_cluster && status.success() => return Ok(()),
                Some(status) if !is_cluster || !has_greeted => return Err(member.explain(status)),
                Some(status) if status.signal().is_some() => {
                    say!("{} has ended ({status}), and restarts in {RESTART_AFTER:?}.", member.config.name);
                    member.restart_at = Some(Instant::now() + RESTART_AFTER);
                }
                Some(status) => say!("{}", member.explain(status)),
                None if member.restart_at.take_if(|time| *time <= Instant::now()).is_some() => {
                    member.start()?;
                    say!("{} runs again.", member.config.name);
                }
                None => {}
            }
        }
        let all_serve = members.iter().all(Member::serves);
        if !has_greeted && all_serve {
            greeting::greet(members);
            has_greeted = true;
        } else if !has_greeted && slow_at.take_if(|time| *time <= Instant::now()).is_some() {
            members.iter().filter(|member| !member.serves()).for_each(greeting::show_wait);
        }
        // A kill is only suggested if the quorum survives it.
        let has_spare = all_serve && members.len() > 2;
        if let Some(leader) = members.iter().find(|member| is_cluster && has_greeted && member.leads()) {
            let state = Some((leader.pid(), has_spare));
            if std::mem::replace(&mut shown_leader, state) != state {
                greeting::show_leader(leader, has_spare);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// A program of the same build.
fn program(name: &str) -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name(name)
}

fn catch_signals() {
    extern "C" fn note(_: libc::c_int) {
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
    }
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the handler only stores to an atomic.
        unsafe { libc::signal(signal, note as *const () as libc::sighandler_t) };
    }
}
