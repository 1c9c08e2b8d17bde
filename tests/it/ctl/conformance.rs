//! Conformance of the command line. Each session, a list of commands, runs with two pairs of client and server. Both
//! clients must print the same bytes and exit with the same codes. Only values that may differ (ports, times, sizes,
//! addresses in log lines) are masked.

mod completion;
mod every_flag;
mod masks;
mod on_purpose;
mod sessions;
mod texts;
mod users;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::io::{Read, Write as _};
use std::net::TcpListener;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Once, OnceLock};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use masks::is_start_of_usage;
pub use masks::mask_log;
use sessions::{SESSIONS, Session};
use users::USERS;
use waiting::WAITING;

use crate::util::cluster::{Cluster, Kind};
use crate::util::http::http_get;
use crate::util::oracle::Etcd;
use crate::util::parallel::side_by_side;
use crate::util::port::Port;
use crate::util::process::{self, Process, lockstepctl, lockstepd, wait_all_idle};
use crate::util::skip::soak_only;
use crate::util::soak;
use crate::util::wait::eventually;

/// A client, and the server that it connects to.
#[derive(Clone, Debug, PartialEq)]
struct Pair {
    client: PathBuf,
    server: PathBuf,
}

impl Pair {
    /// The client and the server of the reference release, which the caller has found installed.
    fn reference() -> Pair {
        let program = |name| Etcd::V37.program(name).expect("a program that was there before");
        Pair { client: program("etcdctl"), server: program("etcd") }
    }
}

/// Whether the servers of both pairs are the same program. If they are not, terms and versions are masked, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Servers {
    Same,
    Different,
}

/// One test, so that the reference pair runs each session only once.
#[test]
fn client_and_server_each_stand_in_for_those_of_etcd() {
    lockstepctl_prints_what_etcdctl_prints();
    [Etcd::V37, Etcd::V35, Etcd::V34].into_iter().for_each(compare_servers);
}

fn lockstepctl_prints_what_etcdctl_prints() {
    let (Some(etcd), Some(etcdctl)) = (Etcd::V37.program("etcd"), Etcd::V37.program("etcdctl")) else { return };
    let links = tempfile::tempdir().unwrap();
    let ours = Pair { client: our_etcdctl(links.path()), server: etcd.clone() };
    let theirs = Pair { client: etcdctl, server: etcd };
    let transcripts = compare(&theirs, &ours, Servers::Same, |_| true);
    every_flag::was_there(&transcripts);
}

/// Runs a real etcdctl against lockstepd and against etcd. Leaves out command lines that etcdctl refuses by itself:
/// the server has no part in them, and `lockstepctl_prints_what_etcdctl_prints` runs them. In the fixed set, the
/// older etcdctls run only the sessions of watches and transactions.
fn compare_servers(release: Etcd) {
    let (Some(etcd), Some(client)) = (Etcd::V37.program("etcd"), release.program("etcdctl")) else { return };
    let theirs = Pair { client: client.clone(), server: etcd };
    let ours = Pair { client, server: lockstepd() };
    let has_all = release == Etcd::V37 || soak::is_soak();
    compare(&theirs, &ours, Servers::Different, |name| has_all || ["watch", "txn"].contains(&name));
}

/// A reader that closes the pipe early causes neither an error message nor a panic.
#[test]
fn lockstepctl_survives_a_closed_pipe() {
    let links = tempfile::tempdir().unwrap();
    for args in [&["help"][..], &["version"], &["bogus"]] {
        let mut command = client(&our_etcdctl(links.path()));
        let mut child = command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        drop(child.stdout.take());
        let output = child.wait_with_output().unwrap();
        assert!(output.status.code().is_some_and(|code| code < 2), "{args:?}: {:?}", output.status);
        assert!(!String::from_utf8_lossy(&output.stderr).contains("panicked"), "{args:?}");
    }
}

/// Compares the output of `check` without its measured values. Each check must delete its keys at the end.
#[test]
fn lockstepctl_checks_as_etcdctl_does() {
    let Some(()) = soak_only() else { return };
    let (Some(etcd), Some(etcdctl)) = (Etcd::V37.program("etcd"), Etcd::V37.program("etcdctl")) else { return };
    let links = tempfile::tempdir().unwrap();
    let figures = |said: Said| {
        let text = String::from_utf8(said.stdout).unwrap();
        let lines = text.lines().map(|line| {
            let plain = line.replace(|c: char| c.is_ascii_digit() || c == '.', "");
            // Hides the effects of a busy machine (failed checks) and of freed memory (a negative number).
            plain
                .replace("FAIL: Throughput too low:", "PASS: Throughput is")
                .replace("request took too long:", "request took")
                .replace("Stddev too high:", "Stddev is")
                .replace("used : -", "used : ")
        });
        // etcdctl writes its progress bar to standard error, even if that is not a terminal. lockstepctl does not.
        let stderr = String::from_utf8(said.stderr).unwrap();
        let stderr = if stderr.contains(" p/s") { String::new() } else { stderr };
        (lines.collect::<Vec<_>>(), stderr, said.code)
    };
    let check = |program: &Path| {
        let server = Server::start(&etcd, &[]);
        let mut talk = Talk::new(program, &server);
        let mut said = Vec::new();
        let lines = [
            "check datascale --auto-compact",
            "check datascale --load x",
            "check perf --load=x",
            "put p/a 1",
            "check perf --prefix p/",
            "check datascale --prefix p/ --load small",
            "A> check perf --load s --prefix q/ --auto-compact --auto-defrag=false",
            "pause 1500",
            "A!INT",
            "A.",
            "get q/ --prefix",
            "get /etcdctl-check-datascale/ --prefix",
        ];
        for line in lines {
            said.extend(talk.step(line).map(|(line, said)| (line, figures(said))));
        }
        // Removes the verdict of the interrupted check, because it depends on the machine's speed.
        let (_, (lines, _, code)) = &mut said[6];
        lines.retain(|line| !["FAIL", "PASS"].contains(&line.as_str()));
        lines.iter_mut().for_each(|line| *line = line.trim_start_matches("PASS: ").to_string());
        assert!(code.take().is_some_and(|code| code < 2));
        said
    };
    let (theirs, ours) = std::thread::scope(|scope| {
        let theirs = scope.spawn(|| check(&etcdctl));
        let ours = check(&our_etcdctl(links.path()));
        (theirs.join().unwrap(), ours)
    });
    assert_eq!(theirs, ours);
}

/// With `--auto-defrag`, the check names each defragmented endpoint before the verdict.
#[test]
fn a_check_with_auto_defrag_defragments() {
    let links = tempfile::tempdir().unwrap();
    let program = our_etcdctl(links.path());
    let server = Server::start(&lockstepd(), &[]);
    let said = speak(&program, &server, "check datascale --auto-defrag");
    let text = String::from_utf8(said.stdout).unwrap();
    let [.., defragmenting, defragmented, verdict] = text.lines().collect::<Vec<_>>()[..] else { panic!("{text}") };
    assert_eq!(defragmenting, format!("Defragmenting {:?}", server.address));
    assert_eq!(defragmented, format!("Defragmented {:?}", server.address));
    assert!(verdict.starts_with("PASS: Approximate system memory used"), "{verdict}");
    assert_eq!(said.code, Some(0));
}

/// Members are killed. A watch resumes at another member without losing events, and a lease is still kept alive.
#[test]
fn lockstepctl_continues_at_another_member() {
    let Some(mut cluster) = Cluster::start_with(Kind::Etcd(Etcd::V37), 3, &["--unsafe-no-fsync"]) else { return };
    let links = tempfile::tempdir().unwrap();
    let program = our_etcdctl(links.path());
    let urls: Vec<String> = cluster.members.iter().map(|member| member.client_url()).collect();
    let command = |endpoints: &str, words: &[&str]| {
        let mut command = client(&program);
        command.arg(format!("--endpoints={endpoints}")).args(words);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    };
    let run = |words: &[&str]| {
        let output = command(&urls[1], words).output().unwrap();
        assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let granted = run(&["lease", "grant", "4"]);
    let lease = granted.split(' ').nth(1).unwrap().to_string();
    run(&["put", "stays", "here", "--lease", &lease]);
    let both = format!("{},{}", urls[0], urls[1]);
    let mut watching = process::start(command(&both, &["watch", "k", "--prefix", "--rev", "1"]));
    let _keeping = process::start(command(&both, &["lease", "keep-alive", &lease]));
    let seen = Arc::new(Mutex::new(Vec::new()));
    let reader = gather(watching.child.stdout.take().unwrap(), seen.clone());
    let lines = || seen.lock().unwrap().iter().filter(|&&byte| byte == b'\n').count();
    let wait_lines = |count: usize| eventually("the watch prints the event", || lines() >= count);
    let mut expected = String::new();
    for round in 0..3 {
        // Restarts the members that serve the two clients, one after the other.
        for at in 0..2 {
            let value = format!("{round}.{at}");
            let via = &urls[2];
            let put = |value: &str| {
                let output = command(via, &["put", "k/x", value]).output().unwrap();
                assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            };
            put(&value);
            expected.push_str(&format!("PUT\nk/x\n{value}\n"));
            wait_lines(expected.lines().count());
            cluster.members[at].kill();
            sleep(Duration::from_millis(300));
            let value = format!("{value}.down");
            // If the killed member led, puts fail until another member is elected.
            eventually("a leader", || command(via, &["put", "other", "x"]).output().unwrap().status.success());
            put(&value);
            expected.push_str(&format!("PUT\nk/x\n{value}\n"));
            wait_lines(expected.lines().count());
            cluster.members[at].restart();
        }
    }
    assert_eq!(String::from_utf8(seen.lock().unwrap().clone()).unwrap(), expected);
    assert_eq!(run(&["get", "stays"]), "stays\nhere\n");
    drop(watching);
    reader.join().unwrap();
}

/// One endpoint is not an etcd. If the client has no other endpoint, its request fails within the timeout. If it also
/// has the endpoint of an etcd, that etcd answers the request.
#[test]
fn lockstepctl_fails_over_from_endpoints_that_are_not_etcd() {
    let Some(etcd) = Etcd::V37.program("etcd") else { return };
    let links = tempfile::tempdir().unwrap();
    let program = our_etcdctl(links.path());
    let server = Server::start(&etcd, &[]);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let rude = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [silent.local_addr().unwrap(), rude.local_addr().unwrap()];
    std::thread::spawn(move || {
        for stream in rude.incoming().flatten() {
            let _ = (&stream).write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
    });
    let closed = "latest balancer error: connection error: desc = \\\"error reading server preface: ";
    for (stranger, expected) in addresses.iter().zip(["desc = context deadline exceeded", closed]) {
        for command in ["put a b", "get a", "txn < \"\\n\\n\\n\"", "endpoint status"] {
            let start = Instant::now();
            let line = format!("!--endpoints={stranger} --command-timeout=300ms {command}");
            let said = speak(&program, &server, &line);
            let stderr = String::from_utf8_lossy(&said.stderr);
            assert_eq!(said.code, Some(1), "{line}: {stderr}");
            assert!(stderr.contains(expected) && stderr.lines().count() == 2, "{line}: {stderr}");
            assert!(start.elapsed() < Duration::from_secs(5), "{line}: {:?}", start.elapsed());
        }
        for command in ["put a b", "get a", "txn < \"\\n\\n\\n\"", "member list"] {
            let line = format!("--endpoints={stranger},@E {command}");
            let said = speak(&program, &server, &line);
            let stderr = String::from_utf8_lossy(&said.stderr);
            assert!(said.code == Some(0) && stderr.is_empty(), "{line}: {stderr}");
        }
    }
}

/// Runs the wanted sessions with both pairs, each time on a new server. Returns the output of the left pair. If the
/// servers are different programs, leaves out the lines that do not reach them.
fn compare(left: &Pair, right: &Pair, servers: Servers, is_wanted: impl Fn(&str) -> bool) -> Vec<(String, Said)> {
    let start = Instant::now();
    // The sessions in `WAITING` take longest, so they start first.
    let sessions = (WAITING.iter().chain(USERS).chain(SESSIONS))
        .filter(|session| servers == Servers::Same || !session.name.ends_with("of etcd's server"));
    let sessions: Vec<&Session> = sessions.filter(|session| is_wanted(session.name)).collect();
    assert!(!sessions.is_empty());
    let next = AtomicUsize::new(0);
    let outcome = Mutex::new((Vec::new(), String::new()));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while let Some(session) = sessions.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let left_out = match servers {
                        Servers::Same => BTreeSet::new(),
                        Servers::Different => reference(session).refused_by_the_client(),
                    };
                    let held = |pair| hold(session, pair, &left_out).masked(servers, &left_out);
                    let theirs = || {
                        if *left == Pair::reference() {
                            reference(session).masked(servers, &left_out)
                        } else {
                            held(left)
                        }
                    };
                    let (theirs, ours) = side_by_side(theirs, || held(right));
                    let mut outcome = outcome.lock().unwrap();
                    for ((line, expected), (_, got)) in theirs.iter().zip(&ours) {
                        if expected != got {
                            let name = session.name;
                            writeln!(outcome.1, "[{name}] {line}\n  expected {expected}\n  got      {got}").unwrap();
                        }
                    }
                    assert_eq!(theirs.len(), ours.len());
                    outcome.0.extend(theirs);
                }
            });
        }
    });
    let (transcripts, differences) = outcome.into_inner().unwrap();
    let failed = transcripts.iter().filter(|(_, said)| said.code != Some(0)).count();
    println!(
        "{} commands in {} sessions, {failed} of them refused, in {:?}: {} and {}",
        transcripts.len(),
        sessions.len(),
        start.elapsed(),
        left.client.display(),
        right.client.display(),
    );
    assert!(differences.is_empty(), "{differences}");
    transcripts
}

/// Runs one session with one pair, without the lines `left_out`.
fn hold(session: &Session, pair: &Pair, left_out: &BTreeSet<String>) -> Held {
    let server = Server::start(&pair.server, session.flags);
    let mut talk = Talk::new(&pair.client, &server);
    let lines = session.lines.lines().filter(|line| !line.is_empty() && !left_out.contains(*line));
    // Commands that only wait for their timeout reach no server, so they run beside the others.
    let (unheard, others): (Vec<&str>, Vec<&str>) =
        lines.partition(|line| is_for_nobody(line) && line.contains("--command-timeout"));
    let said = std::thread::scope(|scope| {
        let run = |line: &str| (line.to_owned(), speak(&pair.client, &server, line));
        let unheard: Vec<_> = unheard.into_iter().map(|line| scope.spawn(move || run(line))).collect();
        let others = others.into_iter().filter_map(|line| talk.step(line));
        others.chain(unheard.into_iter().map(|thread| thread.join().unwrap())).collect()
    });
    Held { said, address: server.address.clone(), nobody: server.nobody.clone() }
}

/// Whether no server listens at any endpoint of this line.
fn is_for_nobody(line: &str) -> bool {
    line.contains("@X") && !line.contains("@E")
}

/// Returns what the reference pair prints in a session. The session runs once, for all tests of this process.
fn reference(session: &Session) -> Arc<Held> {
    type Sessions = BTreeMap<&'static str, Arc<OnceLock<Arc<Held>>>>;
    static HELD: Mutex<Sessions> = Mutex::new(BTreeMap::new());
    let held = HELD.lock().unwrap().entry(session.name).or_default().clone();
    held.get_or_init(|| Arc::new(hold(session, &Pair::reference(), &BTreeSet::new()))).clone()
}

/// The lines of a session with their outputs.
struct Held {
    said: Vec<(String, Said)>,
    /// The address of the session's server.
    address: String,
    /// The address where nothing listened.
    nobody: String,
}

impl Held {
    /// Returns the lines that etcdctl refuses before it connects, those that only print how a command is used, and
    /// those that connect to no server.
    fn refused_by_the_client(&self) -> BTreeSet<String> {
        let is_refused = |(line, said): &&(String, Said)| {
            // These two ask the server first, and may then refuse what it has answered.
            let asks_first = line.contains("move-leader") || line.contains("--cluster");
            let [stdout, stderr] = [&said.stdout, &said.stderr].map(|text| String::from_utf8_lossy(text));
            is_for_nobody(line)
                || (said.code == Some(BAD_ARGUMENTS) && !asks_first)
                || SYNTAX_ERRORS.iter().any(|error| stderr.starts_with(error))
                || stdout.lines().chain(stderr.lines()).any(is_start_of_usage)
        };
        self.said.iter().filter(is_refused).map(|(line, _)| line.clone()).collect()
    }

    fn masked(&self, servers: Servers, left_out: &BTreeSet<String>) -> Vec<(String, Said)> {
        let kept = self.said.iter().filter(|(line, _)| !left_out.contains(line));
        kept.map(|(line, said)| (line.clone(), said.clone().mask(&self.address, &self.nobody, servers))).collect()
    }
}

/// etcdctl's exit code for wrong arguments.
const BAD_ARGUMENTS: i32 = 128;
/// How other errors begin that etcdctl finds in a command line before it connects.
const SYNTAX_ERRORS: [&str; 6] = [
    "Error: unknown ",
    "Error: invalid argument ",
    "Error: flag needs an argument",
    "Error: bad flag syntax",
    "Error: bad sort ",
    "Error: unsupported output format",
];

/// A session that is being run.
pub struct Talk<'a> {
    program: &'a Path,
    server: &'a Server,
    /// The id of the last granted lease, in hexadecimal.
    lease: String,
    /// The id of the last added member, in hexadecimal.
    member: String,
    running: BTreeMap<String, Running>,
}

/// A command that runs in the background.
struct Running {
    line: String,
    began: Instant,
    process: Process,
    stdout: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<Vec<u8>>,
}

impl<'a> Talk<'a> {
    pub fn new(program: &'a Path, server: &'a Server) -> Talk<'a> {
        Talk { program, server, lease: String::new(), member: String::new(), running: BTreeMap::new() }
    }

    /// Executes a line of a session. Returns the output of a command that has ended.
    pub fn step(&mut self, line: &str) -> Option<(String, Said)> {
        if let Some(ms) = line.strip_prefix("pause ") {
            sleep(Duration::from_millis(ms.parse().unwrap()));
            return None;
        }
        if line == "settle" {
            self.settle();
            return None;
        }
        let name_ends = line.find(|c: char| !c.is_ascii_uppercase()).unwrap_or(line.len());
        let (name, rest) = line.split_at(name_ends);
        if !name.is_empty() && rest.starts_with(['>', '<', '?', '!', '.']) {
            return self.background(name, rest);
        }
        let command = self.fill(line);
        let said = speak(self.program, self.server, &command);
        self.note(&said.stdout);
        Some((line.to_string(), said))
    }

    fn settle(&self) {
        let commands = self.running.values().map(|running| running.process.pid());
        let pids: Vec<u32> = commands.chain([self.server.process.pid()]).collect();
        wait_all_idle(&pids);
        // etcd serves watches of past revisions by a timer of 100 ms.
        sleep(Duration::from_millis(300));
        wait_all_idle(&pids);
    }

    fn background(&mut self, name: &str, rest: &str) -> Option<(String, Said)> {
        if let Some(line) = rest.strip_prefix("> ") {
            let began = Instant::now();
            let mut process = process::start(prepare(self.program, self.server, &self.fill(line)).0);
            let stdout = Arc::new(Mutex::new(Vec::new()));
            let reader = gather(process.child.stdout.take().unwrap(), stdout.clone());
            self.running.insert(name.into(), Running { line: line.into(), began, process, stdout, reader });
            return None;
        }
        let running = self.running.get_mut(name).unwrap_or_else(|| panic!("{name} does not run"));
        if let Some(text) = rest.strip_prefix("< ") {
            let text = split(text).concat();
            running.process.child.stdin.as_mut().unwrap().write_all(&text).unwrap();
        } else if let Some(lines) = rest.strip_prefix("? ") {
            let lines: usize = lines.parse().unwrap();
            let count = |text: &[u8]| text.iter().filter(|byte| b"\n\r".contains(byte)).count();
            eventually(&format!("{} prints {lines} lines", running.line), || {
                let printed = count(&running.stdout.lock().unwrap());
                // An older etcdctl may refuse the command.
                if printed >= lines || running.process.exit_status().is_some() { Ok(()) } else { Err(printed) }
            });
        } else if let Some(signal) = rest.strip_prefix('!') {
            if running.process.exit_status().is_none() {
                running.process.signal(if signal == "INT" { libc::SIGINT } else { libc::SIGTERM });
            }
        } else {
            let said = self.running.remove(name).unwrap().end();
            return Some(said);
        }
        None
    }

    fn fill(&self, line: &str) -> String {
        line.replace("@L", &self.lease).replace("@M", &self.member)
    }

    fn note(&mut self, stdout: &[u8]) {
        let text = String::from_utf8_lossy(stdout);
        if let Some((id, _)) = text.strip_prefix("Member ").and_then(|rest| rest.split_once(" added ")) {
            self.member = id.trim().to_string();
        }
        if let Some((id, _)) = text.strip_prefix("lease ").and_then(|rest| rest.split_once(" granted")) {
            self.lease = id.to_string();
        }
    }
}

impl Running {
    /// Waits until the command ends.
    fn end(mut self) -> (String, Said) {
        let code = eventually(&format!("{} ends", self.line), || self.process.exit_status()).code();
        let mut stdout = self.reader.join().unwrap();
        // A mirror prints its count every 30 s. Whether a session takes so long depends on the machine.
        let is_count = stdout.iter().all(|byte| byte.is_ascii_digit() || *byte == b'\n');
        if self.line.contains("make-mirror") && self.began.elapsed().as_secs() >= 30 && is_count {
            stdout.clear();
        }
        (self.line, Said { stdout, stderr: self.process.log().into_bytes(), code })
    }
}

/// Reads `from` to the end, in a thread. `shared` holds the output so far.
fn gather(mut from: impl Read + Send + 'static, shared: Arc<Mutex<Vec<u8>>>) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut chunk = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut chunk) {
            shared.lock().unwrap().extend_from_slice(&chunk[..count]);
        }
        shared.lock().unwrap().clone()
    })
}

/// The output and exit code of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Said {
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    pub code: Option<i32>,
}

impl std::fmt::Display for Said {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [out, err] = [&self.stdout, &self.stderr].map(|bytes| bytes.escape_ascii().to_string());
        write!(f, "{:?} stdout \"{out}\" stderr \"{err}\"", self.code)
    }
}

/// Runs one line of a session.
pub fn speak(program: &Path, server: &Server, line: &str) -> Said {
    let (mut command, stdin) = prepare(program, server, line);
    let mut child = command.spawn().unwrap();
    // A command that refuses its arguments does not read standard input, so a broken pipe is not an error.
    let _ = child.stdin.take().unwrap().write_all(&stdin);
    let output = child.wait_with_output().unwrap();
    Said { stdout: output.stdout, stderr: output.stderr, code: output.status.code() }
}

/// Returns the command that a line describes, and the text for its standard input.
fn prepare(program: &Path, server: &Server, line: &str) -> (Command, Vec<u8>) {
    let (line, automatic) = match line.strip_prefix('!') {
        Some(line) => (line, false),
        None => (line, !line.contains("@E") && !line.contains("@X")),
    };
    let mut words = split(line);
    let stdin = words.iter().position(|word| word == b"<").map(|at| words.drain(at..at + 2).nth(1).unwrap());
    let mut command = client(program);
    let fill = |word: &[u8]| -> OsString {
        match String::from_utf8(word.to_vec()) {
            Ok(text) => text.replace("@E", &server.address).replace("@X", &server.nobody).into(),
            Err(bytes) => OsString::from_vec(bytes.into_bytes()),
        }
    };
    let mut words = words.into_iter().peekable();
    while let Some(word) = words.next_if(|word| word.contains(&b'=') && word[0].is_ascii_alphabetic()) {
        let at = word.iter().position(|&b| b == b'=').unwrap();
        command.env(OsStr::from_bytes(&word[..at]), fill(&word[at + 1..]));
    }
    if automatic {
        command.arg(format!("--endpoints={}", server.address));
    }
    command.args(words.map(|word| fill(&word)));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let stdin = stdin.unwrap_or_default();
    (command, if stdin == b"@BIG" { vec![b'x'; 3 << 20] } else { stdin })
}

/// Splits a line into words, as described in `sessions`.
fn split(line: &str) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    let mut chars = line.chars().peekable();
    while let Some(&first) = chars.peek() {
        if first == ' ' {
            chars.next();
            continue;
        }
        if first == '#' {
            break;
        }
        let mut word = Vec::new();
        while let Some(c) = chars.next_if(|&c| c != ' ') {
            match c {
                '\'' => word.extend(chars.by_ref().take_while(|&c| c != '\'').collect::<String>().bytes()),
                '"' => loop {
                    match chars.next().expect("a quote is closed") {
                        '"' => break,
                        '\\' => match chars.next().expect("an escape has a letter") {
                            'n' => word.push(b'\n'),
                            't' => word.push(b'\t'),
                            'r' => word.push(b'\r'),
                            'a' => word.push(7),
                            'v' => word.push(11),
                            'x' => {
                                let digits: String = chars.by_ref().take(2).collect();
                                word.push(u8::from_str_radix(&digits, 16).unwrap());
                            }
                            'u' => {
                                let digits: String = chars.by_ref().take(4).collect();
                                let c = char::from_u32(u32::from_str_radix(&digits, 16).unwrap()).unwrap();
                                word.extend(c.to_string().bytes());
                            }
                            other => word.push(other as u8),
                        },
                        other => word.extend(other.to_string().bytes()),
                    }
                },
                other => word.extend(other.to_string().bytes()),
            }
        }
        words.push(word);
    }
    words
}

/// A server on free ports, with its data in a temporary directory. The member's id is the same in every run.
pub struct Server {
    process: Process,
    pub address: String,
    /// An address where nothing listens.
    pub nobody: String,
    _ports: [Port; 3],
    _dir: tempfile::TempDir,
}

impl Server {
    pub fn start(program: &Path, extra: &[&str]) -> Server {
        let dir = tempfile::tempdir().unwrap();
        // All ports have five digits, so that tables have the same width in every run.
        let ports: [Port; 3] = std::array::from_fn(|_| Port::reserve());
        let [address, peer, nobody] = ports.each_ref().map(Port::address);
        let urls = [
            format!("--listen-client-urls=http://{address}"),
            format!("--advertise-client-urls=http://{address}"),
            format!("--listen-peer-urls=http://{peer}"),
        ];
        let mut command = Command::new(program);
        command
            .args(urls)
            .arg("--data-dir")
            .arg(dir.path().join("data"))
            .args(["--initial-advertise-peer-urls=http://10.0.0.1:2380", "--log-level=error"])
            .args(["--initial-cluster=default=http://10.0.0.1:2380", "--unsafe-no-fsync"])
            // The rarest ticks that this election timeout allows: `settle` needs moments in which no thread runs.
            .args(["--heartbeat-interval=40", "--election-timeout=200", "--bcrypt-cost=4"])
            .args(extra);
        let mut process = Process::with_log(command, &dir.path().join("server.log"));
        eventually("a cluster version", || {
            assert_eq!(process.exit_status(), None, "{} does not start", program.display());
            http_get(&address, "/version")
                .is_some_and(|(_, text)| text.contains("etcdcluster") && !text.contains("not_decided"))
        });
        Server { process, address, nobody, _ports: ports, _dir: dir }
    }
}

/// Creates a link to `lockstepctl` that has the name `etcdctl`.
pub fn our_etcdctl(dir: &Path) -> PathBuf {
    let link = dir.join("etcdctl");
    if !link.exists() {
        std::os::unix::fs::symlink(lockstepctl(), &link).unwrap();
    }
    link
}

pub fn client(program: &Path) -> Command {
    let mut command = Command::new(program);
    let kept = ["HOME", "PATH"].into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
    command.env_clear().envs(kept);
    // Restores SIGINT's default, which the command inherits: processes in the background of a shell ignore SIGINT.
    // The test process does this for itself. With `pre_exec`, `Command` would fork the test process for each command,
    // and copying its page tables takes longer than most commands.
    static RESTORED: Once = Once::new();
    RESTORED.call_once(|| {
        // SAFETY: signal(2) accesses no memory.
        let former = unsafe { libc::signal(libc::SIGINT, libc::SIG_DFL) };
        assert_ne!(former, libc::SIG_ERR, "{}", std::io::Error::last_os_error());
    });
    command
}
