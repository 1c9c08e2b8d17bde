//! One member's process. It reports its role as it would to systemd, whatever its flags for the log and for TLS are.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use lockstep_server::config::{self, Config};

use crate::{POLL_INTERVAL, program};

/// A member that has not stopped after this time is killed.
const STOP_LIMIT: Duration = Duration::from_secs(10);
const LOG_TAIL_LINES: usize = 3;

pub(crate) struct Member {
    pub(crate) config: Config,
    /// `None`: the log goes to standard error.
    pub(crate) log_file: Option<PathBuf>,
    pub(crate) restart_at: Option<Instant>,
    flags: Vec<String>,
    process: Option<Process>,
}

struct Process {
    child: Child,
    reports: UnixDatagram,
    /// The last text that `systemctl status` would show.
    status: String,
}

impl Member {
    /// Returns `None` if these flags start no member.
    pub(crate) fn new(flags: &[String], shows_log: bool) -> Option<Member> {
        let env = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let config = config::load(flags, &Vec::from_iter(env)).ok()?.config;
        let log_file = (!shows_log).then(|| config.data_dir.with_added_extension("log"));
        Some(Member { config, log_file, restart_at: None, flags: flags.to_vec(), process: None })
    }

    pub(crate) fn taken_address(&self) -> Option<String> {
        let urls = self.config.listen_client_urls.iter().chain(&self.config.listen_peer_urls);
        let exclusive = urls.filter(|url| !url.is_unix() && !self.config.socket_reuse_port);
        let mut addresses = exclusive.map(|url| url.authority().replace("localhost", "127.0.0.1"));
        addresses
            .find(|address| TcpListener::bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse))
    }

    pub(crate) fn start(&mut self) -> Result<(), String> {
        let mut command = Command::new(program("lockstepd"));
        command.args(&self.flags).stdin(Stdio::null());
        if let Some(path) = &self.log_file {
            let file = path.parent().map_or(Ok(()), fs::create_dir_all);
            match file.and_then(|()| File::options().create(true).append(true).open(path)) {
                Ok(file) => _ = command.stderr(file),
                // The user may own the data directory, but not its parent.
                Err(_) => self.log_file = None,
            }
        }
        let process = Process::start(command, &self.config.name);
        self.process = Some(process.map_err(|error| format!("cannot start {}: {error}", self.config.name))?);
        Ok(())
    }

    /// Reads the member's reports. Returns the exit status, once, if the process has ended.
    pub(crate) fn poll(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.poll()?;
        self.process = None;
        Some(status)
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.child.id())
    }

    pub(crate) fn status(&self) -> &str {
        self.process.as_ref().map_or("stopped", |process| &process.status)
    }

    pub(crate) fn serves(&self) -> bool {
        self.status().starts_with("serving clients")
    }

    pub(crate) fn leads(&self) -> bool {
        self.status() == "serving clients as leader"
    }

    pub(crate) fn explain(&self, status: ExitStatus) -> String {
        let ended = format!("the member {} has ended ({status})", self.config.name);
        let Some(path) = &self.log_file else { return ended };
        let log = fs::read_to_string(path).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        format!("{ended}. The end of {}:\n{tail}", path.display())
    }
}

impl Process {
    fn start(mut command: Command, name: &str) -> io::Result<Process> {
        let socket = format!("lockstep-try-{}-{name:.16}", std::process::id());
        let reports = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&socket)?)?;
        reports.set_nonblocking(true)?;
        // Ctrl-C does not reach another process group, so the member gets one signal only.
        command.env("NOTIFY_SOCKET", format!("@{socket}")).process_group(0);
        // SAFETY: prctl(2) may be called between fork and exec. It ends the member if this program is killed.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM);
                Ok(())
            });
        }
        Ok(Process { child: command.spawn()?, reports, status: "starting".to_owned() })
    }

    fn poll(&mut self) -> Option<ExitStatus> {
        let mut buffer = [0; 512];
        while let Ok(length) = self.reports.recv(&mut buffer) {
            let report = String::from_utf8_lossy(&buffer[..length]);
            if let Some(status) = report.lines().find_map(|line| line.strip_prefix("STATUS=")) {
                self.status = status.to_owned();
            }
        }
        self.child.try_wait().ok()?
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.poll().is_some() {
            return;
        }
        for signal in [libc::SIGTERM, libc::SIGCONT] {
            // SAFETY: kill(2) accesses no memory, and the child has not been reaped.
            unsafe { libc::kill(self.child.id() as libc::pid_t, signal) };
        }
        let began = Instant::now();
        while self.poll().is_none() {
            if began.elapsed() > STOP_LIMIT {
                let _ = self.child.kill();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
