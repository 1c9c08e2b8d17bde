//! `make run`, as a person uses it: the printed commands go to a shell.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command};

use lockstep_testing::port::Port;
use lockstep_testing::wait::eventually;

struct Run {
    child: Child,
    dir: tempfile::TempDir,
}

impl Run {
    fn start(members: &str, port: &Port, flags: &[&str]) -> Run {
        let dir = tempfile::tempdir().unwrap();
        let output = File::create(dir.path().join("run.log")).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_lockstep-try"));
        command.args([members, &port.number().to_string()]).args(flags).current_dir(&dir).env_clear();
        Run { child: command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap(), dir }
    }

    fn output(&self) -> String {
        fs::read_to_string(self.dir.path().join("run.log")).unwrap()
    }

    /// Waits for a line with `part` after the first `earlier`, and returns the newest such line.
    fn line(&self, earlier: &str, part: &str) -> String {
        eventually(part, || {
            let output = self.output();
            let later = output.split_once(earlier).unwrap_or_default().1;
            later.lines().rfind(|line| line.contains(part)).map(str::to_owned).ok_or(output.clone())
        })
    }

    fn exit_code(&mut self) -> Option<i32> {
        eventually("the program ends", || self.child.try_wait().unwrap()).code()
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn consecutive_ports(count: usize) -> Vec<Port> {
    let are_consecutive = |ports: &Vec<Port>| ports.windows(2).all(|pair| pair[0].number() + 1 == pair[1].number());
    eventually("free ports", || Some((0..count).map(|_| Port::reserve()).collect()).filter(are_consecutive))
}

fn are_closed(ports: &[Port]) -> bool {
    ports.iter().all(|port| TcpStream::connect(port.address()).is_err())
}

#[track_caller]
fn shell(line: &str) -> String {
    let timeouts = [("ETCDCTL_COMMAND_TIMEOUT", "60s"), ("ETCDCTL_DIAL_TIMEOUT", "60s")];
    let ended = Command::new("/bin/sh").args(["-c", line]).env_clear().envs(timeouts).output().unwrap();
    assert!(ended.status.success(), "{line}: {}", String::from_utf8_lossy(&ended.stderr));
    String::from_utf8(ended.stdout).unwrap()
}

#[test]
fn a_member_greets_without_its_log_and_ends_with_a_killed_launcher() {
    let ports = consecutive_ports(2);
    let mut run = Run::start("1", &ports[0], &["--log-level=fatal"]);
    assert!(shell(&run.line("`make build`", "lockstepctl")).contains(&ports[1].url()));
    let page = run.line("", "Status page");
    let mut stream = TcpStream::connect(ports[0].address()).unwrap();
    write!(stream, "GET {} HTTP/1.0\r\n\r\n", page.split_once(&ports[0].url()).unwrap().1).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.contains(" 200 OK") && answer.contains("text/html"), "{answer}");
    run.child.kill().unwrap();
    eventually("the member ends", || are_closed(&ports));
}

#[test]
fn a_cluster_survives_the_printed_kill_and_ends_at_ctrl_c() {
    let ports = consecutive_ports(6);
    let mut run = Run::start("3", &ports[0], &["--election-timeout=5000"]);
    let put = run.line("", "lockstepctl");
    assert_eq!(shell(&put), "OK\n");
    let kill = run.line("", "kill -9");
    shell(&kill);
    run.line(&kill, "is the leader");
    assert_eq!(shell(&put), "OK\n");
    assert_ne!(run.line("runs again", "kill -9"), kill);
    assert!(!ports.chunks(1).any(are_closed));
    shell(&format!("kill -INT {}", run.child.id()));
    assert_eq!(run.exit_code(), Some(0));
    assert!(are_closed(&ports));
}

#[test]
fn a_member_without_a_quorum_is_reported() {
    let ports = consecutive_ports(3);
    let cluster = format!("--initial-cluster=m1={},absent={}", ports[1].url(), ports[2].url());
    let run = Run::start("1", &ports[0], &[&cluster]);
    run.line("", "The member m1 does not serve yet");
    assert!(!run.output().contains("Lockstep is running"));
}

#[test]
fn a_start_that_cannot_work_says_why() {
    let ports = consecutive_ports(6);
    let _taken = TcpListener::bind(ports[5].address()).unwrap();
    let way_out = format!("make run MEMBERS=3 PORT={}", ports[0].number() + 100);
    for (members, flags, code, text) in [
        ("3", &[][..], 1, format!("{} is taken", ports[5].address()).as_str()),
        ("3", &[], 1, &way_out),
        ("three", &[], 1, "MEMBERS=three: give a number from 1 to 9"),
        ("1", &["--no-such-flag"], 2, "flag provided but not defined"),
        ("2", &["--wal-dir=/dev/null/wal"], 1, "cannot use the data directory"),
    ] {
        let mut run = Run::start(members, &ports[0], flags);
        assert_eq!(run.exit_code(), Some(code), "{}", run.output());
        assert!(run.output().contains(text) && are_closed(&ports[..5]), "{}", run.output());
    }
}
