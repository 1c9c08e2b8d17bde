//! Starts, measures and stops clusters of a program that accepts etcd's flags, in a fresh directory.
//!
//! The kernel kills all servers when this program ends. If a server does not start, the caller gets an error with
//! the end of the server's log, instead of waiting forever.

use crate::client;
use crate::load;
use crate::streams::on_this_thread;
use crate::tls;
use crate::usage;
use lockstep_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse,
};
use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A quota of 64 GiB, which no benchmark reaches.
pub const QUOTA: &[&str] = &["--quota-backend-bytes", "68719476736"];
/// How long a server may take to start. The limit is generous, because loading ten million revisions takes time.
pub const UP_WITHIN: Duration = Duration::from_secs(900);
const RECOVERY: Duration = Duration::from_secs(30);
const STOP_WITHIN: Duration = Duration::from_secs(20);

pub struct Cluster {
    members: Vec<Member>,
    /// The parts of `--initial-cluster`.
    peers: Vec<String>,
    dir: PathBuf,
    keeps_dir: bool,
}

struct Member {
    command: Command,
    child: Child,
    client: String,
    log: PathBuf,
}

/// The ports of a member, on loopback.
#[derive(Clone, Copy)]
pub struct Ports {
    pub client: u16,
    pub peer: u16,
    /// The port that the other members dial: `peer`, or that of a relay before it.
    pub advertised: u16,
}

impl Ports {
    pub fn free(members: usize) -> Result<Vec<Ports>, String> {
        let ports = free_ports(2 * members).map_err(|why| format!("find free ports: {why}"))?;
        Ok(ports.chunks(2).map(|pair| Ports { client: pair[0], peer: pair[1], advertised: pair[1] }).collect())
    }
}

impl Cluster {
    /// Starts members of `program` in `dir`, which is emptied first: one for each element of `fsync_ms`, by which each
    /// fsync of that member is delayed. Waits until every member answers a linearizable read.
    pub fn start(program: &Path, fsync_ms: &[u64], dir: &Path, flags: &[&str]) -> Result<Cluster, String> {
        Cluster::start_at(&Ports::free(fsync_ms.len())?, program, fsync_ms, dir, flags)
    }

    /// Like [`Cluster::start`], with the given ports for each member.
    pub fn start_at(
        ports: &[Ports],
        program: &Path,
        fsync_ms: &[u64],
        dir: &Path,
        flags: &[&str],
    ) -> Result<Cluster, String> {
        Cluster::start_with(ports, fsync_ms.iter().map(|fsync_ms| with_fsync(program, *fsync_ms)), dir, flags)
    }

    /// Like [`Cluster::start_at`], with a command for each member, to which its flags are added.
    pub fn start_with(
        ports: &[Ports],
        commands: impl Iterator<Item = Command>,
        dir: &Path,
        flags: &[&str],
    ) -> Result<Cluster, String> {
        let _ = std::fs::remove_dir_all(dir);
        let mut cluster = Cluster::in_kept_dir(ports, dir)?;
        cluster.keeps_dir = false;
        for (command, ports) in commands.zip(ports) {
            cluster.launch(command, *ports, "new", flags)?;
        }
        cluster.wait_up()?;
        Ok(cluster)
    }

    /// A cluster whose directory is neither emptied nor removed. [`Cluster::launch`] starts its members.
    pub fn in_kept_dir(ports: &[Ports], dir: &Path) -> Result<Cluster, String> {
        std::fs::create_dir_all(dir).map_err(|why| format!("create {}: {why}", dir.display()))?;
        let peers = ports.iter().enumerate().map(|(m, ports)| format!("m{m}={}", url(ports.advertised))).collect();
        Ok(Cluster { members: Vec::new(), peers, dir: dir.to_path_buf(), keeps_dir: true })
    }

    /// Adds a learner. Returns the time from its start until it serves, for which it must have caught up.
    pub fn add_learner(&mut self, program: &Path, flags: &[&str]) -> Result<Duration, String> {
        self.add_learner_at(Ports::free(1)?[0], program, flags)
    }

    pub fn add_learner_at(&mut self, ports: Ports, program: &Path, flags: &[&str]) -> Result<Duration, String> {
        self.announce_learner(ports)?;
        let start = Instant::now();
        self.launch(Command::new(program), ports, "existing", flags)?;
        self.wait_for_reads(true)?;
        Ok(start.elapsed())
    }

    /// Adds a learner to the membership, and returns its id. [`Cluster::launch`] starts it.
    pub fn announce_learner(&mut self, ports: Ports) -> Result<u64, String> {
        let add = MemberAddRequest { peer_ur_ls: vec![url(ports.advertised)], is_learner: true };
        let added: MemberAddResponse =
            on_this_thread(client::unary(&self.members[0].client, client::MEMBER_ADD, &add))?;
        self.peers.push(format!("m{}={}", self.members.len(), url(ports.advertised)));
        Ok(added.member.unwrap_or_default().id)
    }

    /// Kills the member that was added last, which has this id, and removes it from the membership.
    pub fn remove_last(&mut self, id: u64) -> Result<(), String> {
        self.members.pop().iter_mut().for_each(Member::kill);
        self.peers.pop();
        let (endpoint, remove) = (&self.members[0].client, MemberRemoveRequest { id });
        on_this_thread(client::unary::<MemberRemoveResponse>(endpoint, client::MEMBER_REMOVE, &remove)).map(drop)
    }

    /// Starts the next member.
    pub fn launch(&mut self, mut command: Command, ports: Ports, state: &str, flags: &[&str]) -> Result<(), String> {
        let (number, client, peer) = (self.members.len(), url(ports.client), url(ports.peer));
        let log = self.dir.join(format!("m{number}.log"));
        command
            .args(["--name", &format!("m{number}"), "--data-dir"])
            .arg(self.dir.join(format!("m{number}.etcd")))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &url(ports.advertised)])
            .args(["--initial-cluster", &self.peers.join(","), "--initial-cluster-state", state])
            .args(tls::server_flags())
            .args(flags);
        let child = spawn(&mut command, &log)?;
        self.members.push(Member { command, child, client: format!("127.0.0.1:{}", ports.client), log });
        Ok(())
    }

    /// Restarts every member with its existing data. Returns the time from the start until all members answer.
    pub fn restart(&mut self) -> Result<Duration, String> {
        stop(&mut self.members);
        let start = Instant::now();
        for member in &mut self.members {
            member.child = spawn(&mut member.command, &member.log)?;
        }
        self.wait_up()?;
        Ok(start.elapsed())
    }

    /// Kills a member and starts it again, without waiting until it answers.
    pub fn respawn(&mut self, number: usize) -> Result<(), String> {
        let member = &mut self.members[number];
        member.kill();
        member.child = spawn(&mut member.command, &member.log)?;
        Ok(())
    }

    /// Adds a flag for the next start of every member.
    pub fn add_flag(&mut self, flag: &str) {
        self.members.iter_mut().for_each(|member| _ = member.command.arg(flag));
    }

    /// Sends SIGKILL to a member.
    pub fn kill(&mut self, number: usize) {
        let _ = self.members[number].child.kill();
    }

    /// Ends all members with SIGTERM, and waits for them.
    pub fn stop(&mut self) {
        stop(&mut self.members);
    }

    /// Ends all members at once. After SIGTERM, a leader would wait seconds for its transfer.
    pub fn kill_all(&mut self) {
        self.members.iter_mut().for_each(Member::kill);
    }

    pub fn signal(&mut self, number: usize, signal: libc::c_int) {
        self.members[number].signal(signal);
    }

    /// Whether a member has exited or is frozen. A signal takes effect some time after it was sent.
    pub fn is_down(&self, number: usize) -> bool {
        // With `WNOWAIT`, the process is left for `Child` to reap.
        let options = libc::WEXITED | libc::WSTOPPED | libc::WNOHANG | libc::WNOWAIT;
        // SAFETY: all zeros are a valid `siginfo_t`, and `waitid` writes only to it.
        unsafe {
            let mut info: libc::siginfo_t = std::mem::zeroed();
            libc::waitid(libc::P_PID, self.members[number].child.id(), &mut info, options) != 0 || info.si_pid() != 0
        }
    }

    /// Starts a member again if it has exited, and thaws it otherwise. Waits until it has caught up.
    pub fn revive(&mut self, number: usize) -> Result<(), String> {
        let member = &mut self.members[number];
        match member.child.try_wait() {
            Ok(None) => member.signal(libc::SIGCONT),
            _ => member.child = spawn(&mut member.command, &member.log)?,
        }
        self.wait_up()
    }

    /// Stops a member, converts its data directory with `convert`, and continues with another program on the result.
    /// The arguments of `convert` are the old directory and the new one, which is [`Cluster::next_dir`].
    pub fn exchange(
        &mut self,
        number: usize,
        program: &Path,
        convert: impl FnOnce(&Path, &Path) -> Result<(), String>,
    ) -> Result<(), String> {
        stop(std::slice::from_mut(&mut self.members[number]));
        let old = self.dir.join(format!("m{number}.etcd"));
        let new = self.next_dir(number);
        convert(&old, &new)?;
        let member = &mut self.members[number];
        let mut command = Command::new(program);
        command.args(member.command.get_args().map(|arg| if arg == old { new.as_os_str() } else { arg }));
        member.child = spawn(&mut command, &member.log)?;
        member.command = command;
        // The old directory stays, as it would for a user. Removing it would also delay every fsync on this disk.
        self.wait_up()
    }

    /// The data directory of a member after its exchange.
    pub fn next_dir(&self, number: usize) -> PathBuf {
        self.dir.join(format!("m{number}.exchanged"))
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client.clone()).collect()
    }

    /// The number of the member that leads.
    pub async fn leader(&self) -> Result<usize, String> {
        load::leader_index(&self.endpoints()).await
    }

    /// The value of `--initial-cluster`.
    pub fn peers(&self) -> String {
        self.peers.join(",")
    }

    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.child.id()).collect()
    }

    /// The directory that holds the members' data.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The CPU seconds that all members have used, without those of strace.
    pub fn cpu_seconds(&self) -> f64 {
        self.members.iter().filter_map(|member| usage::cpu_seconds(member.child.id())).sum()
    }

    /// The bytes that all members have written to files.
    pub fn written_bytes(&self) -> Result<u64, String> {
        let bytes: Option<u64> = self.members.iter().map(|member| usage::written_bytes(member.child.id())).sum();
        bytes.ok_or_else(|| "a member has stopped, or the kernel has no /proc/PID/io".to_owned())
    }

    pub fn store_dir(&self, number: usize) -> PathBuf {
        self.dir.join(format!("m{number}.etcd/member/snap"))
    }

    /// The disk space of the first member's store.
    pub fn store_bytes(&self) -> Result<u64, String> {
        self.store_bytes_of(0)
    }

    pub fn store_bytes_of(&self, number: usize) -> Result<u64, String> {
        let dir = self.store_dir(number);
        let sum = |files: std::fs::ReadDir| files.map(|file| Ok(file?.metadata()?.blocks() * 512)).sum();
        std::fs::read_dir(&dir).and_then(sum).map_err(|why| format!("read {}: {why}", dir.display()))
    }

    /// Resident memory of all members, now and at its highest, in MiB.
    pub fn memory_mib(&self) -> (f64, f64) {
        let memory = self.members.iter().filter_map(|member| usage::memory_mib(member.child.id()));
        memory.fold((0.0, 0.0), |sum, (now, high)| (sum.0 + now, sum.1 + high))
    }

    /// Fails if a member has stopped. The error contains the end of that member's log.
    pub fn check(&mut self) -> Result<(), String> {
        for member in &mut self.members {
            if let Ok(Some(status)) = member.child.try_wait() {
                return Err(format!("the member at {} stopped ({status}): {}", member.client, log_end(&member.log)));
            }
        }
        Ok(())
    }

    pub fn wait_up(&mut self) -> Result<(), String> {
        self.wait_for_reads(false)
    }

    /// A learner answers only serializable reads.
    fn wait_for_reads(&mut self, has_learner: bool) -> Result<(), String> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|why| why.to_string())?;
        let deadline = Instant::now() + UP_WITHIN;
        for endpoint in self.endpoints() {
            loop {
                self.check()?;
                if has_learner {
                    // After a snapshot, an etcd refuses to publish itself until it has applied another entry.
                    let put = PutRequest { key: "up".into(), ..Default::default() };
                    let _ = runtime.block_on(client::unary::<PutResponse>(&self.members[0].client, client::PUT, &put));
                }
                let range = RangeRequest { key: "up".into(), serializable: has_learner, ..Default::default() };
                let answer = runtime.block_on(client::unary::<RangeResponse>(&endpoint, client::RANGE, &range));
                match answer {
                    Ok(_) => break,
                    Err(why) if Instant::now() > deadline => {
                        return Err(format!("not up in {} s: {why}", UP_WITHIN.as_secs()));
                    }
                    Err(_) => std::thread::sleep(Duration::from_millis(10)),
                }
            }
        }
        Ok(())
    }
}

impl Member {
    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    fn signal(&mut self, signal: libc::c_int) {
        // The id of a process that has been reaped may belong to another one.
        if matches!(self.child.try_wait(), Ok(None)) {
            // SAFETY: `kill` accesses no memory of this process.
            unsafe { libc::kill(self.child.id() as libc::pid_t, signal) };
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        stop(&mut self.members);
        if !self.keeps_dir {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

/// Repeats an attempt for as long as a cluster may take to recover.
pub fn retry<T>(mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + RECOVERY;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(20)),
            outcome => return outcome.map_err(|why| format!("after {RECOVERY:?}: {why}")),
        }
    }
}

pub fn url(port: u16) -> String {
    format!("{}://127.0.0.1:{port}", tls::scheme())
}

/// Ends the members' processes.
fn stop(members: &mut [Member]) {
    members.iter_mut().for_each(|member| member.signal(libc::SIGTERM));
    let deadline = Instant::now() + STOP_WITHIN;
    for member in members {
        while matches!(member.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        member.kill();
    }
}

/// What echo servers do before they answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bound {
    Plain,
    Log,
    ReplicatedLog,
    ConfirmedRead,
}

impl Bound {
    pub fn name(self) -> &'static str {
        match self {
            Bound::Plain => "echo",
            Bound::Log => "echo with a log",
            Bound::ReplicatedLog => "echo with a replicated log",
            Bound::ConfirmedRead => "echo that asks a peer",
        }
    }

    fn logs(self) -> usize {
        match self {
            Bound::Plain => 0,
            Bound::Log => 1,
            Bound::ReplicatedLog | Bound::ConfirmedRead => 3,
        }
    }
}

/// This program's echo servers, each in a process of its own.
pub struct Echo {
    children: Vec<Child>,
    /// The leader's comes first.
    pub endpoints: Vec<String>,
    logs: Vec<PathBuf>,
}

impl Echo {
    /// Starts a server for each log, or one without a log. The logs are in `dir`.
    pub fn start(bound: Bound, dir: &Path) -> Result<Echo, String> {
        use std::io::BufRead;
        let program = std::env::current_exe().map_err(|why| format!("find this program: {why}"))?;
        let logs = (0..bound.logs()).map(|number| dir.join(format!("echo-{number}.log"))).collect();
        let mut echo = Echo { children: Vec::new(), endpoints: Vec::new(), logs };
        let mut leader = None;
        for number in 0..echo.logs.len().max(1) {
            let mut command = Command::new(&program);
            command.arg("echo").stdout(Stdio::piped());
            if let Some(log) = echo.logs.get(number) {
                command.arg("--log").arg(log);
            }
            let leads = number == 0 && echo.logs.len() > 1;
            command.args(leads.then_some("--lead"));
            if let Some(leader) = &leader {
                command.arg("--follow").arg(leader);
            }
            die_with_us(&mut command);
            let mut child = command.spawn().map_err(|why| format!("start the echo server: {why}"))?;
            let mut lines = io::BufReader::new(child.stdout.take().expect("stdout is a pipe")).lines();
            echo.children.push(child);
            let mut address = || lines.next().and_then(Result::ok).ok_or("the echo server has printed no address");
            echo.endpoints.push(address()?);
            if leads {
                leader = Some(address()?);
            }
        }
        Ok(echo)
    }

    pub fn cpu_seconds(&self) -> f64 {
        self.children.iter().filter_map(|child| usage::cpu_seconds(child.id())).sum()
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
        for log in &self.logs {
            let _ = std::fs::remove_file(log);
        }
    }
}

/// Returns the command that starts `program`. If `fsync_ms` is not 0, the program runs under strace, which delays
/// each fsync. Because of `-D`, our child process is the server and not strace.
///
/// With `--seccomp-bpf`, strace still stops a thread at *every* system call until that thread makes its first traced
/// call. If only fsync were traced, this would be unfair to a server with a dedicated log thread: its other threads
/// would be slow forever, because they never call fsync. In a server whose threads take turns at the log, each
/// thread would soon call fsync, and be fast from then on. So `sigaltstack` is traced too: every thread of either
/// server calls it once, when it starts.
pub fn with_fsync(program: &Path, fsync_ms: u64) -> Command {
    if fsync_ms == 0 {
        return Command::new(program);
    }
    let mut command = Command::new("strace");
    command.args(["-D", "-f", "--seccomp-bpf", "-qqq", "-o", "/dev/null"]);
    command.args(["-e", "trace=fdatasync,fsync,sigaltstack", "-e"]);
    command.arg(format!("inject=fdatasync,fsync:delay_exit={}", fsync_ms * 1000)).arg(program);
    command
}

pub fn spawn(command: &mut Command, log: &Path) -> Result<Child, String> {
    let what = format!("start {}", command.get_program().display());
    let out = File::create(log).map_err(|why| format!("create {}: {why}", log.display()))?;
    let err = out.try_clone().map_err(|why| format!("{what}: {why}"))?;
    command.stdin(Stdio::null()).stdout(out).stderr(err);
    die_with_us(command);
    command.spawn().map_err(|why| format!("{what}: {why}"))
}

/// Runs a command in `dir`, and returns its CPU time. An error has the end of its output.
pub fn command_cpu_seconds(program: &Path, words: &str, dir: &Path) -> Result<f64, String> {
    let (failed, log) = (|why| format!("{}: {why}", program.display()), dir.join("command.log"));
    let mut command = Command::new(std::path::absolute(program).map_err(failed)?);
    command.args(words.split_whitespace()).current_dir(dir).stdout(Stdio::null());
    let before = usage::children_seconds();
    match command.stderr(File::create(&log).map_err(failed)?).status().map_err(failed)?.success() {
        true => Ok(usage::children_seconds() - before),
        false => Err(log_end(&log)),
    }
}

fn die_with_us(command: &mut Command) {
    // SAFETY: `prctl` may be called between fork and exec. The kernel sends the signal when the thread that started
    // the server ends. So a server must be started by a thread that outlives its use.
    unsafe {
        command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
    }
}

/// Finds free ports. All listeners are kept open until all ports are known, so that the ports differ.
pub fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let held = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<Vec<_>>>()?;
    held.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

pub fn log_end(log: &Path) -> String {
    let text = std::fs::read(log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
    let lines: Vec<_> = text.lines().rev().take(3).collect();
    lines.into_iter().rev().map(|line| line.chars().take(400).collect::<String>()).collect::<Vec<_>>().join(" | ")
}
