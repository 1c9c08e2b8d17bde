//! `lockstepctl` with TLS, beside etcdctl: the same certificates, endpoints and mistakes, with a server of Lockstep and
//! with a real etcd.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rcgen::date_time_ymd;

use crate::ctl::conformance::{client, mask_log, our_etcdctl};
use crate::util::certificates::{Authority, named_ca};
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::parallel::side_by_side;
use crate::util::port::Port;
use crate::util::process;
use crate::util::soak;
use crate::util::wait::eventually;

/// What lockstepctl prints, compared with etcdctl.
#[derive(Clone, Copy, Debug)]
enum Ours {
    Same,
    /// The same, but etcdctl ends with `context deadline exceeded`, and lockstepctl adds this reason.
    Reason(&'static str),
    /// Like [`Ours::Reason`], for a server that refuses the client. etcdctl may miss the refusal, and then its log has
    /// a failed write instead.
    Refusal(&'static str),
    /// Like [`Ours::Refusal`] if the server is Lockstep's. A real etcd closes the connection without a reply, as a
    /// proxy may do, and then lockstepctl adds no reason.
    Reply(&'static str),
    /// Another error about a file. Exit code 128 in any case; etcdctl ignores some broken files.
    File(&'static str),
}

use Ours::{File, Reason, Refusal, Reply, Same};

const UNKNOWN: &str = "tls: failed to verify certificate: x509: certificate signed by unknown authority";

/// Command lines, grouped by what lockstepctl prints. `#` begins a comment.
///
/// `@M` is a server that demands a certificate, and `@P` its port without TLS. `@S` demands none, and its own
/// certificate is only valid for `localhost`. The certificate of `@X` has expired. `@/` is the folder of certificates,
/// `@U` that of Unix sockets, and `@ID` stands for the certificate of a client.
const CASES: &[(Ours, &str)] = &[
    (
        Same,
        r#"
--endpoints=https://@M --cacert=@/ca.pem @ID get a
--endpoints=@M --cacert=@/ca.pem @ID get a
--endpoints=HTTPS://@M/ --cacert=@/ca.pem @ID get a
--endpoints=https://@M,http://@P --cacert=@/ca.pem @ID get a
--endpoints=https://localhost:@s --cacert=@/ca.pem get a
ETCDCTL_ENDPOINTS=https://@M ETCDCTL_CACERT=@/ca.pem @ENV get a
ETCDCTL_CACERT=@/other.pem --endpoints=https://@M --cacert=@/ca.pem @ID get a
# A call that fails on an encrypted connection.
--endpoints=https://@M --cacert=@/ca.pem @ID get a --rev=999
# Endpoints without TLS.
--endpoints=http://@P --cacert=@/ca.pem get a
--endpoints=http://@P --insecure-transport=false get a
--endpoints=http://@P --insecure-skip-tls-verify get a
# Every certificate of the server is accepted.
--endpoints=https://@X --insecure-skip-tls-verify get a
--endpoints=@X --insecure-skip-tls-verify get a
ETCDCTL_INSECURE_SKIP_TLS_VERIFY=true --endpoints=https://@X --insecure-transport=false get a
# For a Unix socket, the server's certificate must have the name of its file.
--endpoints=unix://@U/plain get a
--endpoints=unixs://@U/localhost --cacert=@/ca.pem @ID get a
# Files that cannot be read, and missing flags.
--endpoints=https://@M --cacert=@/none get a
--endpoints=http://@P --cacert=@/none get a
--endpoints=https://@M --cacert=@/ get a
--endpoints=https://@M --cacert=@/ca.pem --cert=@/client.pem --key=@/none get a
--endpoints=https://@M --cacert=@/ca.pem --cert=@/none --key=@/client-key.pem get a
--endpoints=https://@M --cacert=@/ca.pem --cert=@/client.pem get a
--endpoints=https://@M --cacert=@/ca.pem --key=@/client-key.pem get a
ETCDCTL_KEY=@/client-key.pem --endpoints=https://@M get a
--endpoints=https://@M --cacert= get a
--endpoints=http://@P make-mirror https://@S --dest-cacert=@/none
--endpoints=http://@P make-mirror https://@S --dest-cert=@/client.pem
--endpoints=http://@P make-mirror https://@S --dest-key=@/client-key.pem
"#,
    ),
    (
        Reason(UNKNOWN),
        r#"
--endpoints=https://@M --cacert=@/other.pem @ID get a
--endpoints=https://@M --cacert=@/other.pem @ID endpoint health
--endpoints=https://@M --cacert=@/other.pem @ID endpoint status --cluster
--endpoints=https://@M put a b
--endpoints=@M --insecure-transport=false get a
ETCDCTL_INSECURE_TRANSPORT=false --endpoints=@M get a
--endpoints=http://@P make-mirror https://@M --dest-cacert=@/other.pem --dest-user=a:b
--endpoints=http://@P make-mirror @M --dest-insecure-transport=false --dest-user=a:b
--endpoints=http://@P --insecure-skip-tls-verify make-mirror https://@M --dest-user=a:b
"#,
    ),
    (
        Reason("x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs"),
        "--endpoints=https://@S --cacert=@/ca.pem get a",
    ),
    (
        Reason("x509: certificate is valid for localhost, not other"),
        "--endpoints=unixs://@U/other --cacert=@/ca.pem @ID get a",
    ),
    (
        Reason("x509: certificate has expired or is not yet valid: current time 20"),
        "--endpoints=https://@X --cacert=@/ca.pem get a",
    ),
    (Refusal("remote error: tls: certificate required"), "--endpoints=https://@M --cacert=@/ca.pem get a"),
    (
        Refusal("remote error: tls: unknown certificate authority"),
        "--endpoints=https://@M --cacert=@/ca.pem --cert=@/stranger.pem --key=@/stranger-key.pem get a",
    ),
    (
        Refusal("remote error: tls: expired certificate"),
        "--endpoints=https://@M --cacert=@/ca.pem --cert=@/expired.pem --key=@/expired-key.pem get a",
    ),
    (
        Reply(": if the server uses TLS, the endpoint must begin with https://"),
        r#"
--endpoints=http://@S get a
--endpoints=@S get a
"#,
    ),
    (
        Refusal("does not use TLS"),
        r#"
--endpoints=https://@P --cacert=@/ca.pem get a
--endpoints=@P --insecure-skip-tls-verify get a
"#,
    ),
    (
        File("/text contains no certificate"),
        r#"
--endpoints=https://@M --cacert=@/text get a
--endpoints=https://@M --cacert=@/ca.pem --cert=@/text --key=@/client-key.pem get a
--endpoints=http://@P make-mirror https://@S --dest-cacert=@/text
"#,
    ),
    (
        File("/text contains no private key"),
        "--endpoints=https://@M --cacert=@/ca.pem --cert=@/client.pem --key=@/text get a",
    ),
    (
        File("are the files of certificate and key swapped?"),
        "--endpoints=https://@M --cacert=@/ca.pem --cert=@/client-key.pem --key=@/client.pem get a",
    ),
    (
        File("tls: private key does not match public key: "),
        "--endpoints=https://@M --cacert=@/ca.pem --cert=@/client.pem --key=@/server-key.pem get a",
    ),
    (
        File("/encrypted contains an encrypted private key"),
        "--endpoints=https://@M --cacert=@/ca.pem --cert=@/client.pem --key=@/encrypted get a",
    ),
];

/// A CA, and the files of [`CASES`].
fn certificates() -> Authority {
    let authority = Authority::new();
    authority.issue("server", &["localhost", "127.0.0.1"]);
    authority.issue("local", &["localhost"]);
    authority.issue("client", &["localhost"]);
    authority.issue_with("expired", &["localhost", "127.0.0.1"], |params| params.not_after = date_time_ymd(2020, 1, 1));
    let other = Authority::with(|params| *params = named_ca("other CA"));
    authority.write("other.pem", other.ca.pem());
    let stranger = other.issue("stranger", &["localhost"]);
    authority.write("stranger.pem", std::fs::read(stranger.cert_file).unwrap());
    authority.write("stranger-key.pem", std::fs::read(stranger.key_file).unwrap());
    authority.write("text", "This is no certificate.\n");
    let key = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n";
    authority.write("encrypted", key);
    authority
}

/// A member with one port for TLS and one without, and with Unix sockets.
struct Server {
    cluster: Cluster,
    secure: Port,
}

impl Server {
    /// Starts a member with this certificate of the authority. `None`: the program is missing.
    fn start(kind: Kind, authority: &Authority, certificate: &str, flags: &[&str]) -> Option<Server> {
        let file = |name: &str| authority.dir.path().join(name).display().to_string();
        let mut cluster = Cluster::prepare(kind, 1, flags)?;
        let secure = Port::reserve();
        let (dir, url) = (cluster.dir().display().to_string(), format!("https://{}", secure.address()));
        let member = &mut cluster.members[0];
        let sockets = format!("unix://{dir}/plain,unixs://{dir}/localhost,unixs://{dir}/other");
        let args = [
            format!("--listen-client-urls={},{url},{sockets}", member.client_url()),
            format!("--advertise-client-urls={url}"),
            format!("--cert-file={}", file(&format!("{certificate}.pem"))),
            format!("--key-file={}", file(&format!("{certificate}-key.pem"))),
        ];
        member.args_mut().extend(args);
        member.spawn();
        member.wait_ready();
        Some(Server { cluster, secure })
    }

    fn plain(&self) -> String {
        self.cluster.members[0].client_url().replace("http://", "")
    }
}

/// The servers of [`CASES`].
struct Servers {
    demanding: Server,
    local: Server,
    expired: Server,
}

impl Servers {
    fn start(kind: Kind, authority: &Authority) -> Option<Servers> {
        let ca = format!("--trusted-ca-file={}", authority.dir.path().join("ca.pem").display());
        std::thread::scope(|scope| {
            let demanding = scope.spawn(|| Server::start(kind, authority, "server", &[&ca, "--client-cert-auth"]));
            let local = scope.spawn(|| Server::start(kind, authority, "local", &[]));
            let expired = Server::start(kind, authority, "expired", &[]);
            Some(Servers { demanding: demanding.join().unwrap()?, local: local.join().unwrap()?, expired: expired? })
        })
    }

    /// The names and values of the placeholders in [`CASES`].
    fn names(&self, authority: &Authority) -> [(&'static str, String); 9] {
        let (demanding, dir) = (&self.demanding, authority.dir.path().display());
        [
            ("@ID", "--cert=@/client.pem --key=@/client-key.pem".to_owned()),
            ("@ENV", "ETCDCTL_CERT=@/client.pem ETCDCTL_KEY=@/client-key.pem".to_owned()),
            ("@/", format!("{dir}/")),
            ("@U", demanding.cluster.dir().display().to_string()),
            ("@M", demanding.secure.address()),
            ("@P", demanding.plain()),
            ("@S", self.local.secure.address()),
            ("@s", self.local.secure.number().to_string()),
            ("@X", self.expired.secure.address()),
        ]
    }
}

/// What a command has printed.
#[derive(Debug, PartialEq, Eq)]
struct Said {
    code: Option<i32>,
    stdout: String,
    /// The log lines on standard error.
    log: String,
    /// The other lines on standard error.
    stderr: String,
}

/// Runs a line of [`CASES`] with this time limit.
fn speak(program: &Path, line: &str, limit: Duration) -> Said {
    let mut command = client(program);
    let mut words = line.split(' ').peekable();
    while let Some((name, value)) = words.next_if(|word| word.starts_with("ETCDCTL_")).and_then(|w| w.split_once('=')) {
        command.env(name, value);
    }
    let limit_ms = limit.as_millis();
    command.arg(format!("--command-timeout={limit_ms}ms")).arg(format!("--dial-timeout={limit_ms}ms")).args(words);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let ended = process::run_to_end(command);
    let (log, other): (Vec<&str>, Vec<&str>) =
        ended.stderr.split_inclusive('\n').partition(|line| line.starts_with('{'));
    // An expired certificate is reported with the time of the handshake, such as `2026-12-20T02:08:22Z`.
    let without_time = |line: &str| match line.split_once("current time ") {
        Some((before, after)) => format!("{before}{}", &after[20..]),
        None => line.to_owned(),
    };
    let log = log.into_iter().map(|line| without_time(&mask_log(line))).collect();
    Said { code: ended.code, stdout: ended.stdout, log, stderr: other.concat() }
}

/// Whether lockstepctl has printed what it should print.
fn is_right(expected: Ours, server: Kind, theirs: &Said, ours: &Said) -> bool {
    let reason = match expected {
        Same => return ours == theirs,
        File(text) => {
            let is_one_line = ours.stderr.starts_with("Error: ") && ours.stderr.lines().count() == 1;
            return ours.code == Some(128) && is_one_line && ours.stderr.contains(text) && ours.log.is_empty();
        }
        Reason(reason) | Refusal(reason) | Reply(reason) => reason,
    };
    const BARE: &str = "context deadline exceeded";
    let (before, after) = theirs.stderr.split_once(BARE).unwrap_or_default();
    let added = ours.stderr.strip_prefix(&format!("{before}{BARE}")).and_then(|rest| rest.strip_suffix(after));
    let is_added = added.is_some_and(|added| match (expected, server) {
        (Reply(_), Kind::Etcd(_)) => added.is_empty(),
        _ => added.starts_with(": cannot connect to ") && added.contains(reason),
    });
    is_added
        && (ours.code, &ours.stdout) == (theirs.code, &theirs.stdout)
        && (ours.log == theirs.log || matches!(expected, Refusal(_) | Reply(_)))
}

#[test]
fn lockstepctl_does_what_etcdctl_does() {
    let Some(etcdctl) = Etcd::V37.program("etcdctl") else { return };
    let links = tempfile::tempdir().unwrap();
    let lockstepctl = our_etcdctl(links.path());
    let authority = certificates();
    let kinds = [Kind::Etcd(Etcd::V37), Kind::Lockstepd];
    let Some(servers) = kinds.iter().map(|kind| Servers::start(*kind, &authority)).collect::<Option<Vec<_>>>() else {
        return;
    };
    let lines = CASES.iter().flat_map(|(ours, lines)| lines.lines().map(move |line| (*ours, line)));
    let lines: Vec<(Ours, &str)> = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).collect();
    let cases: Vec<_> =
        servers.iter().zip(kinds).flat_map(|both| lines.iter().map(move |line| (both, *line))).collect();
    let next = AtomicUsize::new(0);
    let work = || {
        let mut failed = Vec::new();
        while let Some(((servers, kind), (expected, line))) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
            let names = servers.names(&authority);
            let filled = names.iter().fold(line.to_string(), |line, (name, value)| line.replace(name, value));
            // A client that cannot connect reports the reason when this time is over. With more than 5 s,
            // lockstepctl would also report the reason while it waits.
            let limit = Duration::from_secs(if matches!(expected, Same) { 30 } else { 4 });
            let (theirs, ours) =
                side_by_side(|| speak(&etcdctl, &filled, limit), || speak(&lockstepctl, &filled, limit));
            if !is_right(*expected, *kind, &theirs, &ours) {
                failed.push(format!("{kind:?}: {line}: {expected:?}\n  {theirs:?}\n  {ours:?}"));
            }
        }
        failed
    };
    let failed: Vec<String> = std::thread::scope(|scope| {
        // The workers mostly wait.
        let workers: Vec<_> = (0..12).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

fn lockstepctl(args: &[&str]) -> Command {
    let mut command = client(&process::lockstepctl());
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command that must succeed. Returns its standard output.
fn run(args: &[&str]) -> String {
    let output = lockstepctl(args).args(["--dial-timeout=30s", "--command-timeout=30s"]).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Commands that wait forever do not hide why.
#[test]
fn a_waiting_command_reports_problems_with_tls() {
    let authority = certificates();
    let server = Server::start(Kind::Lockstepd, &authority, "server", &[]).unwrap();
    let endpoint = format!("https://{}", server.secure.address());
    let destination = server.plain();
    let (endpoints, other) = (format!("--endpoints={endpoint}"), authority.dir.path().join("other.pem"));
    let ca = format!("--cacert={}", other.display());
    let commands: [&[&str]; 5] =
        [&["watch", "a"], &["lock", "a"], &["elect", "a", "b"], &["check", "perf"], &["make-mirror", &destination]];
    let running = commands.map(|words| process::start(lockstepctl(&[&[&*endpoints, &*ca], words].concat())));
    for (running, words) in running.into_iter().zip(commands) {
        let line = eventually("a line", || running.log().split_once('\n').map(|(line, _)| line.to_owned()));
        assert_eq!(line, format!("cannot connect to {endpoint}: {UNKNOWN}; trying again"), "{words:?}");
    }
}

#[test]
fn the_check_before_a_migration_names_the_missing_flag() {
    let authority = certificates();
    let server = Server::start(Kind::Lockstepd, &authority, "server", &[]).unwrap();
    let secure = server.secure.address();
    for (endpoint, hint) in [
        (format!("https://{secure}"), "name the CA of the members with --cacert"),
        (format!("http://{secure}"), "if the server uses TLS, the endpoint must begin with https://"),
    ] {
        let output = lockstepctl(&["--endpoints", &endpoint, "import", "--check"]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(2) && said.trim_end().ends_with(hint), "{endpoint}: {said}");
    }
}

/// Commands that open several connections, or connections without gRPC.
#[test]
fn every_command_works_with_tls() {
    let authority = certificates();
    let file = |name: &str| authority.dir.path().join(name).display().to_string();
    let backups = tempfile::tempdir().unwrap();
    let flags = [
        &*format!("--trusted-ca-file={}", file("ca.pem")),
        "--client-cert-auth",
        "--unsafe-no-fsync",
        &*format!("--backup-dir={}", backups.path().display()),
    ];
    let server = Server::start(Kind::Lockstepd, &authority, "server", &flags).unwrap();
    let (secure, plain) = (format!("https://{}", server.secure.address()), server.plain());
    let identity = [("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client-key.pem")];
    let own = identity.map(|(flag, name)| format!("--{flag}={}", file(name)));
    let with = |endpoint: &str, words: &[&str]| {
        let endpoints = format!("--endpoints={endpoint}");
        run(&[&[&*endpoints, &*own[0], &*own[1], &*own[2]], words].concat())
    };
    // The members advertise `https`, also to clients that use the port without TLS.
    for endpoint in [&*secure, &*format!("http://{plain}")] {
        let health = with(endpoint, &["endpoint", "health", "--cluster"]);
        assert!(health.starts_with(&format!("{secure} is healthy")), "{health}");
        assert!(with(endpoint, &["endpoint", "status", "--cluster"]).starts_with(&format!("{secure}, ")));
        assert!(with(endpoint, &["defrag", "--cluster"]).contains(&secure));
    }
    let taken = with(&secure, &["backups", "now"]);
    assert!(with(&secure, &["backups", "list"]).contains(&taken), "{taken}");
    let snapshot = backups.path().join("saved").display().to_string();
    assert!(with(&secure, &["snapshot", "save", &snapshot]).starts_with("Snapshot saved at"));
    // This makes 10,000 puts.
    if soak::is_soak() {
        let scale = with(&secure, &["check", "datascale"]);
        assert!(scale.contains("PASS: Approximate system memory used"), "{scale}");
    }

    // A check of the performance takes a minute, unless it is interrupted.
    let command = lockstepctl(&[&format!("--endpoints={secure}"), &own[0], &own[1], &own[2], "check", "perf"]);
    let mut check = process::start(command);
    eventually("the check writes", || {
        !with(&secure, &["get", "/etcdctl-check-perf/", "--prefix", "--limit=1"]).is_empty()
    });
    check.signal(libc::SIGINT);
    let said = std::io::read_to_string(check.child.stdout.take().unwrap()).unwrap();
    assert!(said.contains("Throughput") && !said.contains("ERROR"), "{said}");
}

/// TLS on both sides of a mirror, or on one side only.
#[test]
fn mirrors_work_with_tls() {
    let authority = certificates();
    let file = |name: &str| authority.dir.path().join(name).display().to_string();
    let ca = format!("--trusted-ca-file={}", file("ca.pem"));
    let server = || Server::start(Kind::Lockstepd, &authority, "server", &[&ca, "--client-cert-auth"]).unwrap();
    let (source, destination) = (server(), server());
    let flags = |prefix: &str| {
        let files = [("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client-key.pem")];
        files.map(|(flag, name)| format!("--{prefix}{flag}={}", file(name))).to_vec()
    };
    run(&["--endpoints", &source.plain(), "put", "a", "1"]);
    let sides = |server: &Server, prefix: &str| {
        let secure = server.secure.address();
        [(format!("https://{secure}"), flags(prefix)), (secure, flags(prefix)), (server.plain(), Vec::new())]
    };
    let mut mirrors = Vec::new();
    for (from, source_flags) in sides(&source, "") {
        for (to, destination_flags) in sides(&destination, "dest-") {
            let prefix = format!("{}/", mirrors.len());
            let endpoints = format!("--endpoints={from}");
            let mut args = vec![&*endpoints, "make-mirror", &*to, "--prefix=a", "--dest-prefix", &*prefix];
            args.extend(source_flags.iter().chain(&destination_flags).map(String::as_str));
            mirrors.push(process::start(lockstepctl(&args)));
        }
    }
    let count =
        || run(&["--endpoints", &destination.plain(), "get", "", "--from-key", "--print-value-only"]).lines().count();
    eventually("all mirrors work", || count() >= mirrors.len());
}
