//! Members of a cluster as processes. Any program that accepts etcd's flags can be run, killed, traced, and started
//! again with the same directory and ports. The server and its tracer never outlive the test.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use crate::util::cluster::initial_member_flags;
use crate::util::port::Port;
use crate::util::process::wait;
use crate::util::process::{log_to, read_log, tail, wait_for_log};
use crate::util::skip::skip;

pub struct Member {
    pub program: PathBuf,
    flags: Vec<String>,
    pub dir: PathBuf,
    pub endpoint: String,
    log: PathBuf,
    _ports: (Port, Port),
    child: Option<Child>,
}

/// Prepares `count` members of a cluster in `dir`, without starting them.
pub fn members(program: &Path, count: usize, dir: &Path) -> Vec<Member> {
    let ports: Vec<_> = (0..count).map(|_| (Port::reserve(), Port::reserve())).collect();
    let cluster: Vec<_> = ports.iter().enumerate().map(|(m, (_, peer))| format!("m{m}={}", peer.url())).collect();
    let member = |(m, ports): (usize, (Port, Port))| {
        let data = dir.join(format!("m{m}.etcd"));
        Member {
            program: program.to_path_buf(),
            flags: initial_member_flags(&format!("m{m}"), &data, &ports.0, &ports.1, &cluster),
            dir: data,
            endpoint: ports.0.url(),
            log: dir.join(format!("m{m}.log")),
            _ports: ports,
            child: None,
        }
    };
    ports.into_iter().enumerate().map(member).collect()
}

impl Member {
    pub fn add_flags(&mut self, flags: &[&str]) {
        self.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
    }

    /// Starts the server. If `prefix` is not empty, it is a command that runs the server, such as a tracer.
    pub fn start(&mut self, prefix: &[&str]) {
        assert!(self.child.is_none(), "{} runs already", self.endpoint);
        let mut command = match prefix {
            [] => Command::new(&self.program),
            [first, rest @ ..] => {
                let mut command = Command::new(first);
                command.args(rest).arg(&self.program);
                command
            }
        };
        command.args(&self.flags);
        log_to(&mut command, &self.log);
        // The new process group lets one signal reach both the server and its tracer. PR_SET_PDEATHSIG kills the
        // server when the test process ends.
        command.process_group(0);
        // SAFETY: prctl is safe between fork and exec.
        unsafe {
            command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            });
        }
        self.child = Some(command.spawn().unwrap_or_else(|why| panic!("start {command:?}: {why}")));
    }

    /// Sends SIGKILL and waits for the end.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // SAFETY: kill(2) touches no memory. The group's leader has not been waited for, so no other process
            // can have its id.
            unsafe { libc::kill(-(child.id() as libc::pid_t), libc::SIGKILL) };
            child.wait().expect("wait for a killed server");
        }
    }

    /// Returns the exit status if the server exits within this time.
    pub fn ended(&mut self, within: Duration) -> Option<ExitStatus> {
        let status = wait(self.child.as_mut().expect("the server was started"), within)?;
        self.child = None;
        Some(status)
    }

    /// The server's output since its first start.
    pub fn log(&self) -> String {
        self.child.iter().for_each(|child| wait_for_log(child.id()));
        read_log(&self.log)
    }

    /// The last lines of the log, for assertion messages.
    pub fn log_end(&self) -> String {
        let end = tail(&self.log(), 12);
        end.lines().map(|line| line.chars().take(300).collect::<String>()).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns whether a helper program works on this machine. Reports a skip if it does not.
pub fn works(command: &[&str]) -> bool {
    let output = Command::new(command[0]).args(&command[1..]).stdin(Stdio::null()).output();
    if output.is_ok_and(|output| output.status.success()) {
        return true;
    }
    skip(&format!("`{}` does not work here", command.join(" ")));
    false
}
