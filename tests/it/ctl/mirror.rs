//! Tests of `lockstepctl make-mirror` between real servers. The command copies the same keys as etcdctl's
//! `make-mirror`, keeps transactions together, and loses nothing when the source or the destination is down for a
//! while.

mod converge;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::process::lockstepctl;
use crate::util::process::{self, Process};
use crate::util::request::put;
use crate::util::skip::soak_only;
use crate::util::wait::eventually;

/// A process that runs `make-mirror`; killed when dropped.
pub struct Mirror(Process);

impl Mirror {
    pub fn start(program: &Path, args: &[&str]) -> Mirror {
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::piped());
        Mirror(process::start(command))
    }

    /// Waits until the program exits. Returns the exit code and standard error.
    pub fn end(mut self) -> (Option<i32>, String) {
        (self.0.wait_end().code(), self.0.log())
    }
}

fn run(endpoint: &str, args: &[&str], stdin: &str) -> String {
    let mut command = Command::new(lockstepctl());
    command.arg(format!("--endpoints={endpoint}")).args(args).stdin(Stdio::piped());
    command.args(["--dial-timeout=30s", "--command-timeout=30s"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    std::io::Write::write_all(&mut child.stdin.take().unwrap(), stdin.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Every key (in base64) with its value, version and lease.
fn keys(endpoint: &str) -> Vec<(String, String, i64, i64)> {
    let answer: Value = serde_json::from_str(&run(endpoint, &["get", "", "--from-key", "-w", "json"], "")).unwrap();
    let text = |kv: &Value, name: &str| kv[name].as_str().unwrap_or_default().to_string();
    let number = |kv: &Value, name: &str| kv[name].as_i64().unwrap_or_default();
    let kvs = answer["kvs"].as_array().cloned().unwrap_or_default();
    kvs.iter().map(|kv| (text(kv, "key"), text(kv, "value"), number(kv, "version"), number(kv, "lease"))).collect()
}

/// Waits until a key has this value.
fn expect_copy(endpoint: &str, key: &str, value: &str) {
    let client = Client::connect(endpoint);
    eventually(&format!("{key} is copied to {endpoint}"), || client.value(key).is_some_and(|found| found == value));
}

fn txn(endpoint: &str, requests: &str) {
    run(endpoint, &["txn"], &format!("\n{}\n\n\n", requests.trim_end()));
}

/// Puts `count` keys, a hundred per transaction.
fn fill(endpoint: &str, prefix: &str, count: usize) {
    for hundred in (0..count).collect::<Vec<_>>().chunks(100) {
        txn(endpoint, &hundred.iter().map(|at| format!("put {prefix}{at:04} before\n")).collect::<String>());
    }
}

/// `etcdctl` and `lockstepctl` mirror the same source at the same time, each to its own destination.
#[test]
fn a_mirror_has_the_same_keys_as_that_of_etcdctl() {
    let Some(etcdctl) = Etcd::V35.program("etcdctl") else { return };
    let cases: [(Kind, &[&str]); 4] = [
        (Kind::Etcd(Etcd::V35), &[]),
        (Kind::Etcd(Etcd::V35), &["--prefix", "k/"]),
        (Kind::Lockstepd, &["--prefix", "k/", "--dest-prefix", "elsewhere/"]),
        (Kind::Lockstepd, &["--prefix", "k/", "--no-dest-prefix"]),
    ];
    std::thread::scope(|scope| {
        for (kind, flags) in cases {
            let etcdctl = &etcdctl;
            scope.spawn(move || mirror_both_ways(etcdctl, kind, flags));
        }
    });
}

fn mirror_both_ways(etcdctl: &Path, kind: Kind, flags: &[&str]) {
    // The servers run without fsync. Otherwise the test would be slow, because etcdctl copies the 1,100 keys one by
    // one.
    let servers: Vec<Cluster> = (0..3).filter_map(|_| Cluster::start_with(kind, 1, &["--unsafe-no-fsync"])).collect();
    let [source, theirs, ours] = [0, 1, 2].map(|at| servers[at].members[0].client_url());
    let granted = run(&source, &["lease", "grant", "600"], "");
    let lease = granted.split(' ').nth(1).unwrap();
    fill(&source, "k/", 1_100);
    run(&source, &["put", "k/leased", "x", "--lease", lease], "");
    run(&source, &["put", "not of the prefix", "x"], "");
    let mirrors = [(etcdctl, &theirs), (&lockstepctl(), &ours)].map(|(program, destination)| {
        let endpoints = format!("--endpoints={source}");
        let args = [&["make-mirror", endpoints.as_str()][..], flags, &[destination.as_str()]].concat();
        Mirror::start(program, &args)
    });
    let renamed = |key: &str| match flags {
        [_, prefix, "--no-dest-prefix"] => key.strip_prefix(prefix).unwrap().to_string(),
        [_, prefix, _, other] => key.replacen(prefix, other, 1),
        _ => key.to_string(),
    };
    // `etcdctl` copies the keys one by one, so each hundred has a wait of its own.
    (0..1_100).step_by(100).for_each(|at| expect_copy(&theirs, &renamed(&format!("k/{at:04}")), "before"));
    [&theirs, &ours].iter().for_each(|destination| expect_copy(destination, &renamed("k/leased"), "x"));
    txn(&source, "put k/0001 after\nput k/new \"in one\"\ndel k/0002\nput elsewhere x");
    run(&source, &["del", "k/001", "--prefix"], "");
    run(&source, &["put", "k/0003", "again", "--lease", lease], "");
    run(&source, &["lease", "revoke", lease], "");
    run(&source, &["put", "k/last", "done"], "");
    [&theirs, &ours].iter().for_each(|destination| expect_copy(destination, &renamed("k/last"), "done"));
    assert_eq!(keys(&ours), keys(&theirs), "{flags:?}");
    drop(mirrors);
}

/// Each revision of the source becomes one revision of the destination, unless the revision has more operations
/// than `--max-txn-ops` allows in one transaction.
#[test]
fn a_mirrored_transaction_stays_one_transaction() {
    for (most, revisions) in [("128", 1), ("3", 2), ("2", 3), ("1", 5)] {
        let servers = [(); 2].map(|()| Cluster::lockstep(1, &[]));
        let [source, destination] = servers.each_ref().map(|server| server.members[0].client_url());
        let endpoints = format!("--endpoints={source}");
        let args = ["make-mirror", &endpoints, "--rev", "2", "--max-txn-ops", most, &destination];
        run(&source, &["put", "first", "1"], "");
        let _mirror = Mirror::start(&lockstepctl(), &args);
        expect_copy(&destination, "first", "1");
        txn(&source, "put a 1\nput b 2\nput c 3\nput d 4\ndel first");
        run(&source, &["put", "last", "1"], "");
        expect_copy(&destination, "last", "1");
        let status = run(&destination, &["get", "last", "-w", "fields"], "");
        // The destination starts at revision 1. Then follow one revision for `first`, `revisions` for the
        // transaction, and one for `last`.
        assert!(status.contains(&format!("\"ModRevision\" : {}\n", 3 + revisions)), "--max-txn-ops {most}: {status}");
        txn(&source, "put z 1\ndel y --from-key");
        run(&source, &["put", "last", "2"], "");
        expect_copy(&destination, "last", "2");
    }
}

/// The source and the destination are killed under load and restarted. A mirror that was stopped can continue from
/// the revision that it reports.
#[test]
fn a_mirror_continues_after_a_server_was_down() {
    let mut servers = [(); 2].map(|()| Cluster::lockstep(1, &[]));
    let [source, destination] = servers.each_ref().map(|server| server.members[0].client_url());
    let endpoints = format!("--endpoints={source}");
    let start = |extra: &[&str]| {
        let args = [&["make-mirror", endpoints.as_str(), destination.as_str()][..], extra].concat();
        Mirror::start(&lockstepctl(), &args)
    };
    fill(&source, "old/", 2_500);
    let mirror = start(&[]);
    let written = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let killer = scope.spawn(|| {
            for downtime_ms in [100, 1_500] {
                for side in [1, 0] {
                    let before = written.load(Ordering::Relaxed);
                    eventually("more puts", || written.load(Ordering::Relaxed) >= before + 15);
                    servers[side].members[0].kill();
                    std::thread::sleep(Duration::from_millis(downtime_ms));
                    servers[side].members[0].restart();
                }
            }
        });
        let client = Client::connect(&source);
        for at in (0..).take_while(|_| !killer.is_finished()) {
            // A put that fails while the source is down may or may not have taken effect. The mirror must equal the
            // source in both cases.
            let is_written = client.put(put(format!("k/{}", at % 50), format!("{at}"))).is_ok();
            written.fetch_add(is_written.into(), Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    run(&source, &["put", "mark", "1"], "");
    expect_copy(&destination, "mark", "1");
    let versionless =
        |endpoint: &str| keys(endpoint).into_iter().map(|(key, value, ..)| (key, value)).collect::<Vec<_>>();
    assert_eq!(versionless(&source), versionless(&destination));

    mirror.0.signal(libc::SIGINT);
    let (code, output) = mirror.end();
    let rev = output.rsplit_once("--rev=").map(|(_, rest)| rest.split(' ').next().unwrap().to_string());
    let rev = rev.unwrap_or_else(|| panic!("it does not report where to continue: {output}"));
    assert_eq!(code, None, "{output}");
    run(&source, &["del", "old/", "--prefix"], "");
    run(&source, &["put", "mark", "2"], "");
    let mirror = start(&["--rev", &rev]);
    expect_copy(&destination, "mark", "2");
    assert_eq!(versionless(&source), versionless(&destination));

    // Only with `--prune` can a mirror start from a compacted revision.
    drop(mirror);
    let header = run(&source, &["put", "mark", "3", "-w", "fields"], "");
    let newest = header.split("\"Revision\" : ").nth(1).unwrap().lines().next().unwrap();
    run(&source, &["compaction", newest], "");
    let (code, output) = start(&["--rev", &rev]).end();
    assert_eq!(code, Some(1), "{output}");
    assert!(output.ends_with("Error: etcdserver: mvcc: required revision has been compacted\n"), "{output}");
    let _mirror = start(&["--rev", &rev, "--prune"]);
    expect_copy(&destination, "mark", "3");
}

/// A running mirror prints the number of copied keys every 30 seconds, like etcdctl.
#[test]
fn a_mirror_counts() {
    let Some(()) = soak_only() else { return };
    let servers = [(); 2].map(|()| Cluster::lockstep(1, &[]));
    let [source, destination] = servers.each_ref().map(|server| server.members[0].client_url());
    fill(&source, "k/", 7);
    let mut counting = Mirror::start(&lockstepctl(), &["make-mirror", &format!("--endpoints={source}"), &destination]);
    run(&source, &["put", "big"], &"x".repeat(2_000));
    let mut line = String::new();
    BufReader::new(counting.0.child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "8\n");
}

/// A mirror ends if a retry would be useless: here, the destination refuses a put because it is too large.
#[test]
fn a_mirror_ends_with_a_refusal() {
    let small = Cluster::lockstep(1, &["--max-request-bytes=1024"]);
    let server = Cluster::lockstep(1, &[]);
    let (source, destination) = (server.endpoints(), small.endpoints());
    fill(&source, "k/", 7);
    run(&source, &["put", "big"], &"x".repeat(2_000));
    let (code, output) =
        Mirror::start(&lockstepctl(), &["make-mirror", &format!("--endpoints={source}"), &destination]).end();
    assert_eq!(code, Some(1), "{output}");
    assert!(output.ends_with("Error: etcdserver: request is too large\n"), "{output}");
}

#[test]
fn a_mirror_warns_of_a_future_revision() {
    let server = Cluster::lockstep(1, &[]);
    let url = server.endpoints();
    let waiting = Mirror::start(&lockstepctl(), &["make-mirror", "--endpoints", &url, &url, "--rev=99"]);
    eventually("a warning", || waiting.0.log().contains("before --rev=99 will be skipped"));
}
