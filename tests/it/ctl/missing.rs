//! On a terminal, a missing server is one plain line. In a pipe, the errors are etcdctl's.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::telemetry::status::terminal;
use crate::util::ctl::Ctl;
use crate::util::process::Process;

/// The endpoints are Unix sockets, whose dials fail without a race against the time limits.
const LINE: &str = "cannot connect to unix://a:1 (no such file or directory). Start the server, or check --endpoints.";

fn impatient(dir: &tempfile::TempDir) -> Ctl {
    Ctl::within(dir.path()).with("ETCDCTL_COMMAND_TIMEOUT", "2s").with("ETCDCTL_DIAL_TIMEOUT", "2s")
}

/// A command whose standard error is a terminal.
struct OnTerminal {
    process: Process,
    screen: BufReader<File>,
}

impl OnTerminal {
    fn start(mut command: Command) -> OnTerminal {
        let (user, program) = terminal();
        command.stderr(program);
        OnTerminal { process: Process::without_log(command), screen: BufReader::new(user) }
    }

    /// The lines that stay on the screen: a progress bar erases itself.
    fn lines(&mut self) -> impl Iterator<Item = String> {
        let lines = (&mut self.screen).lines().map_while(Result::ok);
        lines.map(|line| line.rsplit('\r').next().unwrap().replace("\x1b[K", ""))
    }

    fn end(mut self) -> (Option<i32>, String) {
        let text = Vec::from_iter(self.lines()).join("\n");
        (self.process.wait_end().code(), text)
    }
}

#[test]
fn a_missing_server_is_one_line_with_the_exit_code_of_a_pipe() {
    let dir = tempfile::tempdir().unwrap();
    let (v3, v2) = (impatient(&dir), impatient(&dir).with("ETCDCTL_API", "2"));
    let cases = [
        (&v3, "put a b", 1, "retrying of unary invoker failed"),
        (&v3, "get a --user a:b", 2, "Error: context deadline exceeded"),
        (&v3, "endpoint health", 1, "unix://a:1 is unhealthy"),
        (&v3, "endpoint status", 1, "Failed to get the status"),
        (&v3, "endpoint hashkv --cluster", 1, "failed to fetch endpoints"),
        (&v3, "defrag", 1, "Failed to defragment"),
        (&v3, "snapshot save FILE", 5, "created temporary db file"),
        (&v3, "top", 2, "no member has told its status"),
        (&v3, "backups now", 2, "dial unix"),
        (&v2, "get a", 2, "error #0"),
    ];
    let running = cases.map(|(ctl, line, ..)| {
        let command = |file| ctl.command(&format!("--endpoints unix://a:1 {}", line.replace("FILE", file)));
        (OnTerminal::start(command("one.db")), command("other.db").spawn().unwrap())
    });
    for ((_, line, code, in_pipe), (on_terminal, piped)) in cases.into_iter().zip(running) {
        assert_eq!(on_terminal.end(), (Some(code), format!("Error: {LINE}")), "{line}");
        let piped = piped.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&piped.stderr);
        assert_eq!(piped.status.code(), Some(code), "{line}");
        assert!(text.contains(in_pipe) && !text.contains("Start the server"), "{line}: {text}");
    }
}

#[test]
fn commands_that_wait_say_why() {
    let dir = tempfile::tempdir().unwrap();
    for line in ["watch a", "lock a", "elect a b", "check perf", "lease keep-alive 1", "make-mirror unix://a:1"] {
        let mut running = OnTerminal::start(impatient(&dir).command(&format!("{line} --endpoints unix://a:1")));
        assert_eq!(running.lines().next(), Some(format!("Waiting: {LINE}")), "{line}");
    }
}

#[test]
fn the_line_names_only_missing_servers_and_hides_no_other_error() {
    let dir = tempfile::tempdir().unwrap();
    let _accepts = UnixListener::bind(dir.path().join("mute")).unwrap();
    let restore = format!("archive restore file://{}/none --if-needed --wait=0", dir.path().display());
    // The program, its arguments and endpoints, a text that is shown, and one that is not.
    let cases = [
        ("lockstepctl", "get a", "unix://a,unix://b", "cannot connect to unix://a, unix://b (no such", "\n"),
        ("lockstepctl", "put a b", "unix://a,unix://mute", "Error: context deadline exceeded", "cannot connect"),
        ("lockstepctl", "endpoint health", "unix://a,unix://mute", "cannot connect to unix://a (", "dialing"),
        ("lockstepctl", "endpoint health", "unix://a,unix://mute", "unix://mute is unhealthy", "a is unhealthy"),
        ("lockstepctl", &restore, "unix://a", "Error: ", "cannot connect"),
        ("lockstepctl", "cluster recover", "unix://a", "run `lockstepctl doctor`", "cannot connect"),
        ("lockstepctl", "get a --debug", "unix://a", "retrying of unary invoker failed", "cannot connect"),
        ("etcdctl", "get a", "unix://a", "retrying of unary invoker failed", "cannot connect"),
    ];
    let running = cases.map(|(program, line, endpoints, ..)| {
        let mut command = impatient(&dir).command(&format!("{line} --endpoints {endpoints}"));
        command.arg0(program);
        OnTerminal::start(command)
    });
    for ((_, line, _, shown, hidden), running) in cases.into_iter().zip(running) {
        let (_, text) = running.end();
        assert!(text.contains(shown) && !text.contains(hidden), "{line}: {text}");
    }
}
