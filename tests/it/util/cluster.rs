//! The launcher: clusters of etcd or `lockstepd` on free ports, in a temporary directory.
//!
//! `Cluster::start(kind, n)` returns when every member is healthy. Dropping the cluster kills the members that still
//! run, and removes the directory. A restarted member gets its own ports again.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use bytes::Bytes;
use lockstep::proto::etcdserverpb::{PutRequest, StatusRequest, StatusResponse};
use lockstep_host::net::tls::Settings;

use super::client::Client;
use super::http::http_get;
use super::oracle::Etcd;
use super::port::Port;
use super::process::{Process, lockstepd, read_log, wait_all_idle};
use super::request::{get, put};
use super::wait::eventually;

/// For tests that an election would spoil: a pause of a few seconds causes none. Requests time out later, too.
pub const STEADY: &str = "--election-timeout=5000";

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
            Kind::Lockstepd => Some(lockstepd()),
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
    wrapper: Vec<String>,
    process: Option<Process>,
}

impl Cluster {
    /// Starts `n` members of `lockstepd` with additional flags, and waits until all are healthy.
    pub fn lockstep(n: usize, flags: &[&str]) -> Cluster {
        Cluster::start_with(Kind::Lockstepd, n, flags).expect("lockstepd is built with the tests")
    }

    /// Starts `n` members and waits until all are healthy. Returns `None` if the program is an oracle that is
    /// missing.
    pub fn start(kind: Kind, n: usize) -> Option<Cluster> {
        Cluster::start_with(kind, n, &[])
    }

    /// Like [`Cluster::start`], with additional flags for every member. They come last on the command line, so they
    /// override the flags that every cluster gets.
    pub fn start_with(kind: Kind, n: usize, flags: &[&str]) -> Option<Cluster> {
        let mut cluster = Cluster::prepare(kind, n, flags)?;
        cluster.start_all();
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
            let mut member = Member::new(i, dir.path(), &program, client, peer, &initial);
            member.args.push(format!("--initial-cluster-token={token}"));
            member.args.push(format!("--heartbeat-interval={heartbeat}"));
            member.args.push(format!("--election-timeout={election}"));
            member.add_flags(flags);
            member
        });
        let members = members.collect();
        Some(Cluster { kind, members, dir })
    }

    /// Starts all members, and waits until they are healthy.
    pub fn start_all(&mut self) {
        self.members.iter_mut().for_each(Member::spawn);
        self.members.iter_mut().for_each(Member::wait_ready);
    }

    /// Prepares a member that will join this cluster, and returns its index in `members`. Its `--initial-cluster`
    /// names this new member and the existing members whose indices are in `of`. The test has to add the member to
    /// the cluster and to start it.
    pub fn newcomer(&mut self, of: &[usize], flags: &[&str]) -> usize {
        let i = self.members.len();
        let (client, peer) = (Port::reserve(), Port::reserve());
        let member = |m: &Member| format!("{}={}", m.name, m.peer_url());
        let mut initial: Vec<String> = of.iter().map(|i| member(&self.members[*i])).collect();
        initial.push(format!("m{i}={}", peer.url()));
        let mut member = Member::new(i, self.dir.path(), &self.members[0].program, client, peer, &initial);
        member.add_flags(&["--initial-cluster-state=existing"]);
        member.add_flags(flags);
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

    /// Repeats a put at member `i` until it is acknowledged. An election can make the put take effect twice.
    #[track_caller]
    pub fn set(&self, i: usize, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.set_leased(i, key, value, 0);
    }

    #[track_caller]
    pub fn set_leased(&self, i: usize, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) {
        let request = PutRequest { lease, ..put(key, value) };
        eventually("a put is acknowledged", || self.client(i).put(request.clone()));
    }

    /// Repeats a linearizable read at member `i` until it is answered.
    #[track_caller]
    pub fn value(&self, i: usize, key: impl AsRef<[u8]>) -> Option<Bytes> {
        eventually("a read is answered", || self.client(i).range(get(&key))).kvs.pop().map(|kv| kv.value)
    }

    #[track_caller]
    pub fn status(&self, i: usize) -> StatusResponse {
        eventually("a status", || self.client(i).status(StatusRequest {}))
    }

    pub fn member_id(&self, i: usize) -> u64 {
        self.status(i).header.expect("a header").member_id
    }

    /// Waits until a running member leads, and returns its index.
    pub fn leader(&self) -> usize {
        let leads = |i: &usize| self.members[*i].pid().is_some() && self.status(*i).leader == self.member_id(*i);
        eventually("a member leads", || (0..self.members.len()).find(leads))
    }

    /// Waits until member `i` knows a leader, and returns the leader's ID.
    pub fn leader_id(&self, i: usize) -> u64 {
        let leader = || self.client(i).status(StatusRequest {}).ok().map(|status| status.leader);
        eventually("a leader", || leader().filter(|id| *id != 0))
    }

    /// The cluster's temporary directory, where a test may keep files of its own.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl Member {
    fn new(i: usize, dir: &Path, program: &Path, client: Port, peer: Port, initial: &[String]) -> Member {
        let name = format!("m{i}");
        let data_dir = dir.join(format!("{name}.etcd"));
        let mut args = initial_member_flags(&name, &data_dir, &client, &peer, initial);
        // At the default cost, each login occupies a processor for about 50 ms.
        args.push("--bcrypt-cost=4".to_owned());
        Member {
            log_file: dir.join(format!("{name}.log")),
            name,
            data_dir,
            client,
            peer,
            health: None,
            program: program.to_owned(),
            args,
            env: Vec::new(),
            wrapper: Vec::new(),
            process: None,
        }
    }

    pub fn client_url(&self) -> String {
        self.with_scheme(&self.client)
    }

    /// Serves metrics and health without TLS.
    pub fn metrics_url(&self) -> String {
        self.health.as_ref().map_or_else(|| self.client_url(), Port::url)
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
        self.process.as_ref().map(Process::pid)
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
        wait_all_idle(&[self.pid().expect("it runs")]);
    }

    /// The member's command line flags; a test may change them before a restart.
    pub fn args_mut(&mut self) -> &mut Vec<String> {
        &mut self.args
    }

    /// Adds flags from the next start on. They override earlier ones.
    pub fn add_flags(&mut self, flags: &[&str]) {
        self.args.extend(flags.iter().map(|flag| flag.to_string()));
    }

    /// From the next start on, this command runs the server, such as a tracer. An empty command ends that.
    pub fn run_under(&mut self, wrapper: &[&str]) {
        self.wrapper = wrapper.iter().map(|word| word.to_string()).collect();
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
        assert!(self.process.is_none(), "{} runs already", self.name);
        let mut words = self.wrapper.iter().map(Path::new).chain([self.program.as_path()]);
        let mut command = Command::new(words.next().expect("a program"));
        command.args(words).args(&self.args);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD_") {
                command.env_remove(name);
            }
        }
        command.envs(self.env.iter().cloned());
        self.process = Some(Process::with_log(command, &self.log_file));
    }

    /// The process of a member that has been started.
    #[track_caller]
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member has been started")
    }

    /// Waits until the member reports that it is healthy. Panics if the process exits before that.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        let url = self.metrics_url();
        eventually(&format!("{} is ready", self.name), || {
            if let Some(status) = self.process().exit_status() {
                panic!("{} ended with {status} before it was ready", self.name);
            }
            http_get(&url, "/health").is_some_and(|(status, _)| status == 200)
        });
    }

    /// Waits until the member has stored a cluster version. An etcd serves clients before that.
    pub fn wait_for_version(&self) {
        let url = self.client_url();
        let is_decided = || http_get(&url, "/version").is_some_and(|(_, text)| !text.contains("not_decided"));
        eventually("a cluster version", is_decided);
    }

    /// Sends SIGKILL. Does nothing when the member does not run.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends SIGTERM and waits until the process has exited.
    #[track_caller]
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.wait_end()
    }

    /// Waits until the process has exited by itself. Sends no signal.
    #[track_caller]
    pub fn wait_end(&mut self) -> ExitStatus {
        self.process.take().expect("a running member").wait_end()
    }

    /// Sends a signal. SIGSTOP pauses the member, and SIGCONT resumes it.
    pub fn signal(&self, signal: i32) {
        self.process.as_ref().expect("a running member").signal(signal);
    }

    /// Kills the member if it runs, starts it again on the same data directory and ports, and waits until it is
    /// healthy.
    pub fn restart(&mut self) {
        self.kill();
        self.spawn();
        self.wait_ready();
    }

    /// Waits until the log of this or an earlier start contains `text`.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        eventually(&format!("{} logs {text:?}", self.name), || self.log().contains(text));
    }

    /// Like [`Member::wait_for_log`], but looks every millisecond, for a test that must act right after the line.
    #[track_caller]
    pub fn catch_log(&self, text: &str) {
        let is_logged = |_| {
            std::thread::sleep(Duration::from_millis(1));
            read_log(&self.log_file).contains(text)
        };
        eventually(&format!("{} logs {text:?}", self.name), || (0..5_000).any(is_logged));
    }

    /// Everything the member has logged so far.
    pub fn log(&self) -> String {
        self.process.as_ref().map_or_else(|| read_log(&self.log_file), Process::log)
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
