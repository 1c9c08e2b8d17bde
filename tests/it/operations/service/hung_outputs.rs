//! A log output or a backup directory that hangs delays no request, and what it misses is counted.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use lockstep::proto::etcdserverpb::HashKvRequest;

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, Member, initial_member_flags};
use crate::util::disks::Disks;
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::port::Port;
use crate::util::preload;
use crate::util::process::{Process, command, lockstepd, run_to_end};
use crate::util::wait::{PATIENCE, eventually};

const DROPPED: &str = "lockstep_log_lines_dropped_total";
const FAILURES: &str = "lockstep_backup_failures_total";
const VIEWS: &str = "etcd_mvcc_db_open_read_transactions";

/// Sends what is meant for the journal to the socket in `JOURNAL`.
const OTHER_JOURNAL: &str = r#"
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>
#define REDIRECT struct sockaddr_un other = {1}; \
    if (to && to->sun_family == 1 && strstr(to->sun_path, "journal")) { \
        strcpy(other.sun_path, getenv("JOURNAL")); to = &other; length = sizeof other; }
int connect(int fd, struct sockaddr_un *to, unsigned length) { REDIRECT return syscall(SYS_connect, fd, to, length); }
long sendto(int fd, void *data, size_t bytes, int flags, struct sockaddr_un *to, unsigned length) {
    REDIRECT return syscall(SYS_sendto, fd, data, bytes, flags, to, length); }"#;

/// A log output that hangs, except while the test reads it.
enum Output {
    Stream(UnixStream),
    /// It has no reader at first, so opening it hangs, too.
    Fifo(PathBuf, Option<File>),
    Files(PathBuf, Disks),
    Journal(UnixDatagram),
}

impl Output {
    /// A stream whose buffer is full, and its other end.
    fn full_stream() -> (Output, Stdio) {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.set_nonblocking(true).unwrap();
        while theirs.write(&[b'\n'; 4_096]).is_ok() {}
        theirs.set_nonblocking(false).unwrap();
        ours.set_nonblocking(true).unwrap();
        (Output::Stream(ours), OwnedFd::from(theirs).into())
    }

    /// Reads until `wanted` has arrived, and returns all text up to there.
    fn read_until(&mut self, wanted: &str) -> String {
        if let Output::Files(_, disks) = self {
            disks.repair();
        }
        let mut bytes = Vec::new();
        eventually(wanted, || {
            self.read_more(&mut bytes);
            String::from_utf8_lossy(&bytes).contains(wanted)
        });
        if let Output::Files(dir, disks) = self {
            // A rotation may have hidden a file from the last reading.
            disks.hang("/logs");
            bytes = read_files(dir);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn read_more(&mut self, bytes: &mut Vec<u8>) {
        // Each read ends with the error that it would block.
        match self {
            Output::Stream(stream) => drop(stream.read_to_end(bytes)),
            Output::Fifo(path, reader) => {
                let open = || OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(&*path).unwrap();
                drop(reader.get_or_insert_with(open).read_to_end(bytes));
            }
            Output::Files(dir, _) => *bytes = read_files(dir),
            Output::Journal(socket) => {
                let mut entry = vec![0; 1 << 16];
                while let Ok(length) = socket.recv(&mut entry) {
                    bytes.extend(&entry[..length]);
                }
            }
        }
    }
}

fn read_files(dir: &Path) -> Vec<u8> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    files.map(|file| fs::read(file.path()).unwrap_or_default()).collect::<Vec<_>>().concat()
}

/// The command of a single member, and its ports for clients and for peers.
fn member_in(dir: &Path) -> (Command, [Port; 2]) {
    let (client, peer) = (Port::reserve(), Port::reserve());
    let mut member = command(&lockstepd(), dir, &["--unsafe-no-fsync"], &[]);
    member.args(initial_member_flags("m", &dir.join("data"), &client, &peer, &[format!("m={}", peer.url())]));
    (member, [client, peer])
}

fn wait_healthy(url: &str) {
    eventually("a healthy member", || http_get(url, "/health").is_some_and(|(status, _)| status == 200));
}

/// Makes the member log a line that contains `text`.
fn log(url: &str, text: &str) {
    assert_eq!(http_get(url, &format!("/livez?exclude={text}")).map(|(status, _)| status), Some(200));
}

/// `connect` makes the member log to an output that hangs.
fn check_hung_output(connect: impl FnOnce(&Path, &mut Command) -> Output) {
    let dir = tempfile::tempdir().unwrap();
    let (mut member, ports) = member_in(dir.path());
    let mut output = connect(dir.path(), &mut member);
    let (mut process, url) = (Process::without_log(member), ports[0].url());
    wait_healthy(&url);
    let flood = |lines| (0..lines).for_each(|_| log(&url, &"x".repeat(30_000)));
    // 6 MB, of which the queue holds 4 MiB.
    flood(200);
    Client::connect(&url).set("key", "");
    log(&url, "the-newest-line");
    assert!(Page::of(&url).value(DROPPED) >= 40.0);

    let text = output.read_until("the-newest-line");
    let notices = text.lines().filter_map(|line| line.split_once(" log line(s) were dropped here"));
    let told: f64 = notices.map(|(before, _)| before.rsplit('"').next().unwrap().parse::<f64>().unwrap()).sum();
    assert!(told >= 40.0 && told <= Page::of(&url).value(DROPPED), "{told}");

    flood(20);
    assert_eq!(process.stop().signal(), Some(libc::SIGTERM));
}

#[test]
fn standard_error_that_nobody_reads_delays_nothing() {
    check_hung_output(|_, member| {
        let (output, theirs) = Output::full_stream();
        member.stderr(theirs);
        output
    });
}

#[test]
fn standard_output_that_nobody_reads_delays_nothing() {
    check_hung_output(|_, member| {
        let (output, theirs) = Output::full_stream();
        member.arg("--log-outputs=stdout").stdout(theirs);
        output
    });
}

#[test]
fn a_fifo_without_a_reader_delays_nothing() {
    check_hung_output(|dir, member| {
        assert!(Command::new("mkfifo").arg(dir.join("fifo")).status().unwrap().success());
        member.arg("--log-outputs=fifo");
        Output::Fifo(dir.join("fifo"), None)
    });
}

#[test]
fn rotated_files_on_a_hung_disk_delay_nothing() {
    check_hung_output(|dir, member| {
        let disks = Disks::new(&dir.join("disks"));
        disks.hang("/logs");
        member.envs(disks.env()).arg(format!("--log-outputs={}/logs/member.log", dir.display()));
        member.args(["--enable-log-rotation", "--log-rotation-config-json={\"maxsize\": 1}"]);
        Output::Files(dir.join("logs"), disks)
    });
}

#[test]
fn a_journal_that_takes_nothing_delays_nothing() {
    check_hung_output(|dir, member| {
        let socket = UnixDatagram::bind(dir.join("socket")).unwrap();
        socket.set_nonblocking(true).unwrap();
        member.env("LD_PRELOAD", preload::library(dir, OTHER_JOURNAL)).env("JOURNAL", dir.join("socket"));
        member.arg("--log-outputs=systemd/journal");
        Output::Journal(socket)
    });
}

#[test]
fn the_last_lines_reach_a_slow_output_beside_a_hung_one() {
    let dir = tempfile::tempdir().unwrap();
    let disks = Disks::new(&dir.path().join("disks"));
    disks.slow_down("member.log", Duration::from_millis(5));
    let last_line = || fs::read_to_string(dir.path().join("member.log")).unwrap().lines().last().unwrap().to_owned();
    let (mut member, ports) = member_in(dir.path());
    let (_hung, theirs) = Output::full_stream();
    member.envs(disks.env()).arg("--log-outputs=stdout,member.log").stdout(theirs);
    let mut process = Process::without_log(member);
    wait_healthy(&ports[0].url());
    assert_eq!(process.stop().signal(), Some(libc::SIGTERM));
    assert!(last_line().contains("closed etcd server"), "{}", last_line());

    let flags = ["--log-outputs=member.log", "--listen-peer-urls=http://127.0.0.1:99999"];
    assert_eq!(run_to_end(command(&lockstepd(), dir.path(), &flags, &disks.env())).code, Some(1));
    assert!(last_line().starts_with("{\"level\":\"fatal\""), "{}", last_line());
}

#[test]
fn proxies_serve_while_their_log_hangs() {
    let cluster = Cluster::lockstep(1, &[]);
    for kind in ["gateway", "grpc-proxy"] {
        let port = Port::reserve();
        let (listen, endpoints) =
            (format!("--listen-addr={}", port.address()), format!("--endpoints={}", cluster.endpoints()));
        let (mut output, theirs) = Output::full_stream();
        let mut proxy = command(&lockstepd(), cluster.dir(), &[kind, "start", &listen, &endpoints], &[]);
        proxy.stderr(theirs);
        let mut process = Process::without_log(proxy);
        wait_healthy(&port.url());
        Client::connect(&port.url()).set(kind, "");
        match kind {
            "gateway" => drop(output.read_until("ready to proxy client requests")),
            _ => assert_eq!(process.stop().signal(), Some(libc::SIGTERM)),
        }
    }
}

/// A member that takes a backup every second, so that its directory hangs after ten seconds without an answer.
fn member_with_backups() -> (Cluster, Disks) {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--backup-interval=1s"]).expect("lockstepd is built");
    let flag = format!("--backup-dir={}/backups", cluster.dir().display());
    cluster.members[0].args_mut().push(flag);
    let disks = Disks::of(&mut cluster.members[0]);
    cluster.members[0].restart();
    (cluster, disks)
}

fn wait_for_backup(member: &Member) {
    let taken = || member.log().matches("took a backup").count();
    let before = taken();
    eventually("another backup", || taken() > before);
}

#[test]
fn requests_for_a_hung_backup_directory_take_no_threads_from_other_requests() {
    let (mut cluster, disks) = member_with_backups();
    let (client, member) = (cluster.client(0), &mut cluster.members[0]);
    let url = member.client_url();
    disks.hang("/backups");
    // More than the blocking pools of all threads can run.
    let requests = 5 * std::thread::available_parallelism().unwrap().get().min(16);
    let ask = |_| {
        let mut stream = std::net::TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        stream.write_all(b"GET /lockstep/backups HTTP/1.0\r\n\r\n").unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream
    };
    let waiting: Vec<_> = (0..requests).map(ask).collect();
    client.hash_kv(HashKvRequest::default()).expect("a hash from the blocking pool");
    for stream in waiting {
        let answer = std::io::read_to_string(stream).unwrap();
        assert!(answer.starts_with("HTTP/1.0 503") && answer.contains("no answer for 10s"), "{answer}");
    }
    eventually("skipped backups are counted", || Page::of(&url).value(FAILURES) >= 2.0);
    assert!(http_get(&url, "/status").unwrap().1.contains("The last scheduled backup has failed"));
    assert_eq!(member.terminate().signal(), Some(libc::SIGTERM));
}

#[test]
fn a_backup_that_hangs_releases_its_view_and_the_next_one_succeeds() {
    let (cluster, disks) = member_with_backups();
    let (member, url) = (&cluster.members[0], cluster.members[0].client_url());
    wait_for_backup(member);
    disks.hang("/.tmp-backup");
    // A view is counted once there is a newer one.
    let views = || {
        Client::connect(&url).set("key", "");
        Page::of(&url).value(VIEWS)
    };
    eventually("the backup holds a view", || views() > 1.0);
    // Reading the log is much cheaper than asking for metrics for ten seconds.
    eventually("the hang is logged", || member.log().contains("no answer for 10s"));
    eventually("the hang is counted", || Page::of(&url).value(FAILURES) >= 1.0);
    eventually("the view is released", || views() == 1.0);
    disks.repair();
    wait_for_backup(member);
    assert!(member.log().contains("the backup directory answers again"), "{}", member.log());
}
