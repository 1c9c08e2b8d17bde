//! Real server processes for tests: clusters of etcd or `lockstepd` on free ports, in a temporary directory that is
//! removed when the cluster is dropped.
//!
//! `Cluster::start(kind, n)` returns when every member is healthy; dropping the cluster kills the members that
//! still run. Ports are reserved with lock files, and lie outside the kernel's ephemeral port range. So tests that
//! run at the same time on one machine never use the same port, and a restarted member gets its own ports again.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use lockstep::net::tls::Settings;
use tokio::net::TcpSocket;

use super::client::Client;
use super::oracle::Etcd;

/// The server program that a cluster runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Etcd(Etcd),
    Lockstepd,
}

impl Kind {
    /// The path of the program. If it is an oracle that is not installed, reports a skip and returns `None`.
    pub fn program(self) -> Option<PathBuf> {
        match self {
            Kind::Etcd(release) => release.program("etcd"),
            Kind::Lockstepd => Some(PathBuf::from(env!("CARGO_BIN_EXE_lockstepd"))),
        }
    }
}

/// A cluster of server processes. They are killed when the cluster is dropped.
pub struct Cluster {
    pub kind: Kind,
    pub members: Vec<Member>,
    dir: tempfile::TempDir,
}

/// One member and, while it runs, its process.
pub struct Member {
    pub name: String,
    pub data_dir: PathBuf,
    /// The file that receives the standard output and error of the member's process. A restarted process appends to
    /// it.
    pub log_file: PathBuf,
    client: Port,
    peer: Port,
    /// The port of [`Member::secure`] for metrics and health.
    health: Option<Port>,
    program: PathBuf,
    args: Vec<String>,
    env: Vec<(String, String)>,
    child: Option<Child>,
}

impl Cluster {
    /// Starts `n` members and waits until all are healthy. Returns `None` if the program is an oracle that is
    /// missing.
    pub fn start(kind: Kind, n: usize) -> Option<Cluster> {
        Cluster::start_with(kind, n, &[])
    }

    /// Like [`Cluster::start`], with additional flags for every member. They come last on the command line, so they
    /// override the flags that every cluster gets.
    pub fn start_with(kind: Kind, n: usize, flags: &[&str]) -> Option<Cluster> {
        let mut cluster = Cluster::prepare(kind, n, flags)?;
        for i in 0..n {
            cluster.members[i].spawn();
        }
        for member in &mut cluster.members {
            member.wait_ready();
        }
        // Several etcds can take seconds for it, so their tests wait only if they need it.
        if let (Kind::Etcd(_), [only]) = (kind, &cluster.members[..]) {
            only.wait_for_version();
        }
        Some(cluster)
    }

    /// Prepares the members without starting them, for tests that start them one by one.
    pub fn prepare(kind: Kind, n: usize, flags: &[&str]) -> Option<Cluster> {
        let program = kind.program()?;
        let dir = tempfile::Builder::new().prefix("lockstep-it-").tempdir().expect("a temporary folder");
        let ports: Vec<(Port, Port)> = (0..n).map(|_| (Port::reserve(), Port::reserve())).collect();
        let initial: Vec<String> =
            ports.iter().enumerate().map(|(i, (_, peer))| format!("m{i}={}", peer.url())).collect();
        let token = dir.path().file_name().expect("it has a name").to_string_lossy().into_owned();
        // A single member elects itself, so a short heartbeat interval and election timeout are safe. Several
        // members get longer ones: on a busy machine, a scheduling delay must not cause an election.
        let (heartbeat, election) = if n == 1 { ("20", "200") } else { ("100", "1000") };
        let members = ports.into_iter().enumerate().map(|(i, (client, peer))| {
            let name = format!("m{i}");
            let data_dir = dir.path().join(format!("{name}.etcd"));
            let mut args = initial_member_flags(&name, &data_dir, &client, &peer, &initial);
            args.push(format!("--initial-cluster-token={token}"));
            args.push(format!("--heartbeat-interval={heartbeat}"));
            args.push(format!("--election-timeout={election}"));
            args.extend(flags.iter().map(|f| f.to_string()));
            let log_file = dir.path().join(format!("{name}.log"));
            let (program, env) = (program.clone(), Vec::new());
            Member { name, data_dir, log_file, client, peer, health: None, program, args, env, child: None }
        });
        let members = members.collect();
        Some(Cluster { kind, members, dir })
    }

    /// Prepares a member that will join this cluster, and returns its index in `members`. Its `--initial-cluster`
    /// names this new member and the existing members whose indices are in `of`. The test has to add the member to
    /// the cluster and to start it.
    pub fn newcomer(&mut self, of: &[usize], flags: &[&str]) -> usize {
        let i = self.members.len();
        let (client, peer) = (Port::reserve(), Port::reserve());
        let name = format!("m{i}");
        let data_dir = self.dir.path().join(format!("{name}.etcd"));
        let member = |m: &Member| format!("{}={}", m.name, m.peer_url());
        let mut initial: Vec<String> = of.iter().map(|i| member(&self.members[*i])).collect();
        initial.push(format!("{name}={}", peer.url()));
        let mut args = initial_member_flags(&name, &data_dir, &client, &peer, &initial);
        args.push("--initial-cluster-state=existing".to_owned());
        args.extend(flags.iter().map(|f| f.to_string()));
        let log_file = self.dir.path().join(format!("{name}.log"));
        let (program, env) = (self.members[0].program.clone(), Vec::new());
        let member = Member { name, data_dir, log_file, client, peer, health: None, program, args, env, child: None };
        self.members.push(member);
        i
    }

    /// The client URLs of all members, separated by commas as in `--endpoints`.
    pub fn endpoints(&self) -> String {
        self.members.iter().map(Member::client_url).collect::<Vec<_>>().join(",")
    }

    /// A client of member `i`.
    pub fn client(&self, i: usize) -> Client {
        Client::connect(&self.members[i].client_url())
    }

    /// The cluster's temporary directory, where a test may keep files of its own.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl Member {
    pub fn client_url(&self) -> String {
        self.with_scheme(&self.client)
    }

    pub fn peer_url(&self) -> String {
        self.with_scheme(&self.peer)
    }

    fn with_scheme(&self, port: &Port) -> String {
        let scheme = if self.health.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", port.address())
    }

    /// The process id of the running member.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The resident memory of the member's process.
    pub fn resident_bytes(&self) -> usize {
        let pid = self.pid().expect("it runs");
        let statm = std::fs::read_to_string(format!("/proc/{pid}/statm")).expect("the process is there");
        let pages: usize = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("its second number");
        pages * 4096
    }

    /// The most resident memory that the member's process has had.
    pub fn peak_resident_bytes(&self) -> usize {
        let pid = self.pid().expect("it runs");
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is there");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
        peak.trim_end_matches("kB").trim().parse::<usize>().expect("a number") << 10
    }

    /// Waits until the member has done all that it can with the input that it was sent: five times in a row, none of
    /// its threads runs or waits for a processor or a disk. A slow machine makes this wait longer.
    pub fn wait_idle(&self) {
        let tasks = format!("/proc/{}/task", self.pid().expect("it runs"));
        let is_busy = |task: std::fs::DirEntry| {
            let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['R', 'D']))
        };
        let mut idle_times = 0;
        super::load::wait_until("the member is idle", || {
            let is_idle = !std::fs::read_dir(&tasks).expect("the process is there").flatten().any(is_busy);
            idle_times = if is_idle { idle_times + 1 } else { 0 };
            idle_times >= 5
        });
    }

    /// The member's command line flags; a test may change them before a restart.
    pub fn args_mut(&mut self) -> &mut Vec<String> {
        &mut self.args
    }

    /// Sets a variable from the next start on.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Makes the member serve clients and peers with TLS from the next start on, with the files of `settings`. Clients
    /// and peers need a certificate of the same CA. The URLs of this member then begin with `https://`.
    pub fn secure(&mut self, settings: &Settings) {
        self.args.iter_mut().for_each(|arg| *arg = arg.replace("http://", "https://"));
        for kind in ["", "peer-"] {
            self.args.push(format!("--{kind}cert-file={}", settings.cert_file));
            self.args.push(format!("--{kind}key-file={}", settings.key_file));
            self.args.push(format!("--{kind}trusted-ca-file={}", settings.trusted_ca_file));
            self.args.push(format!("--{kind}client-cert-auth"));
        }
        let health = Port::reserve();
        self.args.push(format!("--listen-metrics-urls={}", health.url()));
        self.health = Some(health);
    }

    /// Makes the next start run this program, with the same flags, ports and data directory as before.
    pub fn run_as(&mut self, program: &Path) {
        self.program = program.to_owned();
    }

    /// Whether the next start runs the program of `kind`.
    pub fn runs(&self, kind: Kind) -> bool {
        kind.program().is_some_and(|program| program == self.program)
    }

    /// Makes the next start run the program of `kind` on `data_dir`. The ports and all other flags stay the same.
    pub fn switch_to(&mut self, kind: Kind, data_dir: &Path) {
        self.program = kind.program().expect("a program");
        self.data_dir = data_dir.to_owned();
        let flag = self.args.iter_mut().find(|arg| arg.starts_with("--data-dir=")).expect("it has one");
        *flag = format!("--data-dir={}", data_dir.display());
    }

    /// Starts the process and does not wait until the member is healthy.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        let mut command = Command::new(&self.program);
        command.args(&self.args).envs(self.env.iter().cloned());
        log_to(&mut command, &self.log_file);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD_") {
                command.env_remove(name);
            }
        }
        let child = command.spawn().unwrap_or_else(|e| panic!("starting {}: {e}", self.program.display()));
        self.child = Some(child);
    }

    /// Waits until the member reports that it is healthy. Panics with the end of the member's log if the process
    /// exits before that, or after 60 s.
    pub fn wait_ready(&mut self) {
        let deadline = Instant::now() + Duration::from_secs(60);
        let url = self.health.as_ref().map_or_else(|| self.client_url(), Port::url);
        while http_get(&url, "/health").is_none_or(|(status, _)| status != 200) {
            if let Some(status) = self.child.as_mut().and_then(|c| c.try_wait().expect("a child can be asked")) {
                panic!("{} ended with {status} before it was ready:\n{}", self.name, self.log_tail());
            }
            assert!(Instant::now() < deadline, "{} is not ready after 60 s:\n{}", self.name, self.log_tail());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until the member has stored a cluster version. An etcd serves clients before that.
    pub fn wait_for_version(&self) {
        let url = self.client_url();
        let is_decided = || http_get(&url, "/version").is_some_and(|(_, text)| !text.contains("not_decided"));
        super::load::wait_until("a cluster version", is_decided);
    }

    /// Sends SIGKILL. Does nothing when the member does not run.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            wait_for_log(child.id());
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends SIGTERM and waits until the process has exited.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.child.take().expect("a running member").wait().expect("a child can be waited for")
    }

    /// Waits until the process has exited by itself. Sends no signal.
    pub fn wait_end(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("a running member");
        match super::start::wait(&mut child, Duration::from_secs(30)) {
            Some(status) => status,
            None => {
                self.child = Some(child);
                panic!("{} has not ended:\n{}", self.name, self.log_tail());
            }
        }
    }

    /// Sends a signal. SIGSTOP pauses the member, and SIGCONT resumes it.
    pub fn signal(&self, signal: i32) {
        let pid = self.pid().expect("a running member");
        // SAFETY: kill(2) accesses no memory of this process. The child has not been waited for, so no other
        // process can have its id.
        let rc = unsafe { libc::kill(pid as libc::pid_t, signal) };
        assert_eq!(rc, 0, "signal {signal} to {}: {}", self.name, std::io::Error::last_os_error());
    }

    /// Kills the member if it runs, starts it again on the same data directory and ports, and waits until it is
    /// healthy.
    pub fn restart(&mut self) {
        self.kill();
        self.spawn();
        self.wait_ready();
    }

    /// Everything the member has logged so far.
    pub fn log(&self) -> String {
        self.pid().into_iter().for_each(wait_for_log);
        read_log(&self.log_file)
    }

    fn log_tail(&self) -> String {
        tail(&self.log(), 20)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if std::thread::panicking() && self.child.is_some() {
            eprintln!("the end of {}'s log:\n{}", self.name, self.log_tail());
        }
        self.kill();
    }
}

/// The flags of an initial member. `initial` lists all initial members of the cluster, each as `name=url`.
pub fn initial_member_flags(
    name: &str,
    data_dir: &Path,
    client: &Port,
    peer: &Port,
    initial: &[String],
) -> Vec<String> {
    let set = [
        ("--name", name),
        ("--data-dir", data_dir.to_str().expect("temporary folders have plain names")),
        ("--listen-client-urls", &client.url()),
        ("--advertise-client-urls", &client.url()),
        ("--listen-peer-urls", &peer.url()),
        ("--initial-advertise-peer-urls", &peer.url()),
        ("--initial-cluster", &initial.join(",")),
        ("--initial-cluster-state", "new"),
    ];
    set.iter().map(|(flag, value)| format!("{flag}={value}")).collect()
}

/// Appends the program's standard output and error to a file.
pub fn log_to(command: &mut Command, file: &Path) {
    let log = OpenOptions::new().create(true).append(true).open(file).expect("the log file opens");
    command.stdin(Stdio::null()).stdout(log.try_clone().expect("the log file's second handle")).stderr(log);
}

/// Waits until a server has written the lines that it has logged: threads of their own write them, and sleep when they
/// are done. The server may be a child of this process, such as a tracer. Gives up on a server that logs all the time.
pub fn wait_for_log(pid: u32) {
    let is_writing = |task: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.split_once("(log-output) ").is_some_and(|(_, state)| state.starts_with(['R', 'D', 't']))
    };
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let pid = children.split_whitespace().next().map_or(pid.to_string(), str::to_owned);
    let deadline = Instant::now() + Duration::from_secs(2);
    let tasks = || std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    while tasks().any(is_writing) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
}

pub fn read_log(file: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}

/// The last `count` lines of a log.
pub fn tail(log: &str, count: usize) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// Sends an HTTP GET. Returns the status and the body of the response, or `None` if there is no valid response.
pub fn http_get(url: &str, path: &str) -> Option<(u16, String)> {
    let host = url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(host).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}

/// A TCP port of 127.0.0.1. It is reserved until this value is dropped.
pub struct Port {
    number: u16,
    _lock: File,
    _bound: Option<TcpSocket>,
}

impl Port {
    /// Reserves a free port. A lock file keeps other tests from reserving the same port, even while no server
    /// listens on it.
    pub fn reserve() -> Port {
        const FIRST: u16 = 12_000;
        const COUNT: u16 = 18_000;
        static NEXT: AtomicU16 = AtomicU16::new(0);
        let dir = std::env::temp_dir().join("lockstep-ports");
        std::fs::create_dir_all(&dir).expect("the folder of port locks");
        let start = (std::process::id().wrapping_mul(97) % u32::from(COUNT)) as u16;
        for _ in 0..COUNT {
            let offset = (u32::from(start) + u32::from(NEXT.fetch_add(1, Ordering::Relaxed))) % u32::from(COUNT);
            let number = FIRST + offset as u16;
            let path = dir.join(number.to_string());
            let lock = match OpenOptions::new().create(true).truncate(false).write(true).open(&path) {
                Ok(lock) => lock,
                Err(e) if e.kind() == ErrorKind::PermissionDenied => continue,
                Err(e) => panic!("opening the port lock {}: {e}", path.display()),
            };
            // The probe does not listen: a child that another test is just starting would keep such a socket open
            // until its exec, and the port would be in use.
            let probe = TcpSocket::new_v4().expect("a socket");
            probe.set_reuseaddr(true).expect("SO_REUSEADDR");
            if lock.try_lock().is_ok() && probe.bind(([127, 0, 0, 1], number).into()).is_ok() {
                return Port { number, _lock: lock, _bound: None };
            }
        }
        panic!("no free port from {FIRST} on");
    }

    /// Reserves the port `number`. If another test uses it, waits until it is free. The operating system may have given
    /// it to a client, whose test can take minutes.
    ///
    /// A socket stays bound to the port, so that no client gets it from now on. That socket does not listen, so a
    /// server can still bind the port.
    pub fn wait_for(number: u16) -> Port {
        let dir = std::env::temp_dir().join("lockstep-ports");
        std::fs::create_dir_all(&dir).expect("the folder of port locks");
        let path = dir.join(number.to_string());
        let lock = OpenOptions::new().create(true).truncate(false).write(true).open(&path).expect("the port's lock");
        lock.lock().expect("the lock is taken");
        let deadline = Instant::now() + Duration::from_secs(600);
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).expect("SO_REUSEADDR");
        let address = SocketAddr::from(([127, 0, 0, 1], number));
        while let Err(error) = socket.bind(address) {
            assert!(Instant::now() < deadline, "port {number} is taken: {error}");
            std::thread::sleep(Duration::from_millis(100));
        }
        Port { number, _lock: lock, _bound: Some(socket) }
    }

    pub fn number(&self) -> u16 {
        self.number
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }
}
