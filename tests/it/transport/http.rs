//! Tests of the client port: the health and version endpoints, gRPC on the same port, the shutdown, the `Date`
//! header, and Unix sockets.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use lockstep_core::member::raft::Lag;
use lockstep_server::connection::listen::{self, Listener, ServeOptions, SocketOptions};
use lockstep_server::http::{self, AlarmType, Answer, Health};
use lockstep_server::pool::workers::Workers;
use tokio::sync::watch;

use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::{Etcd, missing};
use crate::util::port::Port;
use crate::util::process::{command, lockstepd, start};
use crate::util::wait::eventually;

/// A limit that no test reaches.
const HOUR: Duration = Duration::from_secs(3_600);

/// A member whose state is set by the test.
#[derive(Clone, Default)]
struct Fake {
    leader: bool,
    alarms: Vec<AlarmType>,
    learner: bool,
    lag: Option<Lag>,
    /// Whether the lag begins only when a linearizable read waits.
    lags_later: Option<Arc<AtomicBool>>,
    version: Option<&'static str>,
    /// The error that a serializable read returns, if any. With `"hang"`, the read never returns.
    local: Option<&'static str>,
    /// The same as `local`, but for a linearizable read.
    quorum: Option<&'static str>,
    /// Whether a serializable read has begun.
    is_asked: Arc<AtomicBool>,
}

fn answer(error: Option<&'static str>) -> Answer<'static> {
    Box::pin(async move {
        match error {
            None => Ok(()),
            Some("hang") => std::future::pending().await,
            Some(error) => Err(error.to_string()),
        }
    })
}

impl Health for Fake {
    fn full_disk(&self) -> Option<String> {
        None
    }

    fn lag(&self) -> Option<Lag> {
        self.lag.filter(|_| self.lags_later.as_ref().is_none_or(|has_begun| has_begun.swap(false, Ordering::Relaxed)))
    }
    fn has_leader(&self) -> bool {
        self.leader
    }
    fn alarms(&self) -> Vec<(u64, AlarmType)> {
        self.alarms.iter().map(|kind| (1, *kind)).collect()
    }
    fn is_learner(&self) -> bool {
        self.learner
    }
    fn cluster_version(&self) -> Option<String> {
        self.version.map(str::to_string)
    }
    fn storage_version(&self) -> Option<String> {
        self.version.map(str::to_string)
    }
    fn serializable_read(&self) -> Answer<'_> {
        self.is_asked.store(true, Ordering::Relaxed);
        answer(self.local)
    }
    fn linearizable_read(&self) -> Answer<'_> {
        self.lags_later.iter().for_each(|has_begun| has_begun.store(true, Ordering::Relaxed));
        answer(self.quorum)
    }
}

/// The HTTP endpoints of one `Fake` member. They are served until this value is dropped.
struct Served {
    address: String,
    stop: watch::Sender<bool>,
    runtime: tokio::runtime::Runtime,
    done: tokio::task::JoinHandle<()>,
}

fn options() -> ServeOptions {
    ServeOptions {
        certificates_name_users: false,
        max_connections: 100,
        max_concurrent_streams: u32::MAX,
        keepalive_interval: Duration::from_secs(7_200),
        ping_min_time: Duration::from_secs(5),
        keepalive_timeout: Duration::from_secs(20),
        drain: HOUR,
    }
}

fn serve(member: Fake) -> Served {
    serve_with(member, Duration::from_millis(200))
}

fn serve_with(member: Fake, request_limit: Duration) -> Served {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (stop, stopped) = watch::channel(false);
    let _inside = runtime.enter();
    let url = lockstep_host::net::url::Url::parse("http://127.0.0.1:0").unwrap();
    let listener = Listener::bind(&url, SocketOptions::default()).unwrap();
    let address = listener.address().to_string();
    let app = http::router(Arc::new(member), request_limit).fallback(http::fallback);
    let done = runtime.spawn(listen::serve(vec![listener], app, options(), Workers::start(1).unwrap(), stopped));
    drop(_inside);
    Served { address, stop, runtime, done }
}

/// Sends a request. Returns the status, the head in lower case, and the body of the response.
fn request(stream: &mut (impl Read + Write), method: &str, path: &str, more: &str) -> (u16, String, String) {
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{more}\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let status = head.split(' ').nth(1).and_then(|s| s.parse().ok()).unwrap_or_default();
    (status, head.to_ascii_lowercase(), body.to_string())
}

fn get(address: &str, method: &str, path: &str) -> (u16, String, String) {
    request(&mut TcpStream::connect(address).unwrap(), method, path, "")
}

/// A path, with the expected status and body of the response.
type Page<'a> = (&'a str, u16, &'a str);

#[test]
fn pages() {
    let well = Fake { leader: true, version: Some("3.7.0"), ..Fake::default() };
    let alone = Fake { quorum: Some("etcdserver: no leader"), ..Fake::default() };
    let full = Fake { alarms: vec![AlarmType::Nospace], ..well.clone() };
    let corrupt = Fake { alarms: vec![AlarmType::Nospace, AlarmType::Corrupt], ..well.clone() };
    let stuck = Fake { quorum: Some("hang"), learner: true, ..well.clone() };
    let lagging = Fake { lag: Some(Lag::Store), ..well.clone() };
    let unhealthy = format!("{{\"health\":\"false\",\"reason\":\"DOES NOT KEEP UP: {}\"}}\n", Lag::Store);
    let lags = format!("[-]keeps_up failed: {}\n\n", Lag::Store);
    let unready = format!("[+]data_corruption ok\n[+]serializable_read ok\n[+]non_learner ok\n{lags}");
    let all_ok = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n";
    let timed_out = "etcdserver: request timed out";
    let cases: &[(&Fake, &[Page])] = &[
        (
            &well,
            &[
                ("/health", 200, r#"{"health":"true","reason":""}"#),
                ("/health?serializable=true&exclude=NOSPACE", 200, r#"{"health":"true","reason":""}"#),
                ("/livez", 200, "ok\n"),
                ("/livez?verbose", 200, "[+]serializable_read ok\nok\n"),
                ("/livez/serializable_read", 200, "ok\n"),
                ("/livez/linearizable_read", 404, "404 page not found\n"),
                ("/readyz", 200, "ok\n"),
                ("/readyz?verbose=", 200, &format!("{all_ok}ok\n")),
                (
                    "/readyz?verbose&exclude=linearizable_read&exclude=non_learner&exclude=nothing&exclude=",
                    200,
                    "[+]data_corruption ok\n[+]serializable_read ok\nok\n",
                ),
                ("/readyz/non_learner?verbose", 200, "[+]non_learner ok\nok\n"),
                ("/readyz/keeps_up?verbose", 200, "[+]keeps_up ok\nok\n"),
                ("/version", 200, r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#),
                ("/", 404, "404 page not found\n"),
                ("/nothing", 404, "404 page not found\n"),
            ],
        ),
        (
            &alone,
            &[
                ("/health", 503, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n"),
                ("/health?serializable=true", 200, r#"{"health":"true","reason":""}"#),
                (
                    "/health?serializable=false&serializable=true",
                    503,
                    "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n",
                ),
                ("/livez", 200, "ok\n"),
                (
                    "/readyz",
                    503,
                    "[+]data_corruption ok\n[+]serializable_read ok\n\
                [-]linearizable_read failed: etcdserver: no leader\n[+]non_learner ok\n\n",
                ),
                ("/readyz?exclude=linearizable_read", 200, "ok\n"),
                (
                    "/readyz/linearizable_read?exclude=linearizable_read",
                    503,
                    "[-]linearizable_read failed: etcdserver: no leader\n\n",
                ),
                ("/version", 200, r#"{"etcdserver":"3.7.5","etcdcluster":"not_decided","storage":"unknown"}"#),
            ],
        ),
        (
            &full,
            &[
                ("/health", 503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n"),
                ("/health?exclude=NOSPACE", 200, r#"{"health":"true","reason":""}"#),
                ("/health?exclude=%4EOSPACE", 200, r#"{"health":"true","reason":""}"#),
                ("/health?exclude=nospace", 503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n"),
                ("/readyz", 200, "ok\n"),
            ],
        ),
        (
            &corrupt,
            &[
                ("/health?exclude=NOSPACE", 503, "{\"health\":\"false\",\"reason\":\"ALARM CORRUPT\"}\n"),
                ("/readyz/data_corruption", 503, "[-]data_corruption failed: alarm activated: CORRUPT\n\n"),
            ],
        ),
        (
            &lagging,
            &[
                ("/health", 503, &unhealthy),
                ("/health?exclude=keeps_up", 200, r#"{"health":"true","reason":""}"#),
                ("/health?serializable=true", 200, r#"{"health":"true","reason":""}"#),
                ("/livez", 200, "ok\n"),
                ("/readyz", 503, &unready),
                ("/readyz/keeps_up", 503, &lags),
                ("/readyz/linearizable_read", 200, "ok\n"),
                ("/readyz?verbose&exclude=keeps_up", 200, &format!("{all_ok}ok\n")),
            ],
        ),
        (
            &stuck,
            &[
                ("/health", 503, &format!("{{\"health\":\"false\",\"reason\":\"RANGE ERROR:{timed_out}\"}}\n")),
                ("/readyz/linearizable_read", 503, &format!("[-]linearizable_read failed: {timed_out}\n\n")),
                ("/readyz/non_learner", 503, "[-]non_learner failed: not supported for learner\n\n"),
            ],
        ),
    ];
    for (member, requests) in cases {
        let served = serve((*member).clone());
        for (path, status, body) in *requests {
            let got = get(&served.address, "GET", path);
            assert_eq!((got.0, got.2.as_str()), (*status, *body), "{path}");
            if *status == 503 {
                assert!(got.1.contains("x-content-type-options: nosniff"), "{path}: {}", got.1);
            }
        }
    }
}

#[test]
fn lag_that_begins_during_a_read_ends_the_wait() {
    let lags_later = Some(Arc::default());
    let member = Fake { leader: true, quorum: Some("hang"), lag: Some(Lag::Log), lags_later, ..Fake::default() };
    let served = serve_with(member, HOUR);
    for path in ["/health", "/readyz"] {
        let (status, _, body) = get(&served.address, "GET", path);
        assert!(status == 503 && body.contains(&Lag::Log.to_string()), "{path}: {body}");
    }
}

/// Compares responses with those of a real etcd 3.7.5.
#[test]
fn pages_are_the_same_as_in_etcd() {
    let Some(etcd) = Cluster::start_with(Kind::Etcd(Etcd::V37), 1, &["--unsafe-no-fsync"]) else { return };
    let theirs = etcd.members[0].client_url().replace("http://", "");
    let ours = serve(Fake { leader: true, version: Some("3.7.0"), ..Fake::default() });
    for (method, path) in [
        ("GET", "/health"),
        ("POST", "/health"),
        ("HEAD", "/health"),
        ("PUT", "/health?serializable=true"),
        ("POST", "/version"),
        ("DELETE", "/version"),
        ("GET", "/nothing"),
        ("POST", "/nothing"),
    ] {
        let headers = |head: &str| -> Vec<String> {
            let kept = ["content-type:", "allow:", "x-content-type-options:"];
            let mut lines: Vec<String> =
                head.lines().filter(|l| kept.iter().any(|k| l.starts_with(k))).map(str::to_string).collect();
            lines.sort();
            lines
        };
        let (a, b) = (get(&theirs, method, path), get(&ours.address, method, path));
        assert_eq!((a.0, headers(&a.1), a.2), (b.0, headers(&b.1), b.2), "{method} {path}");
    }
}

/// gRPC and HTTP/1 requests are served on the same port. A gRPC call of an unknown service returns a gRPC error.
#[test]
fn grpc_on_the_same_port() {
    let served = serve(Fake::default());
    let status = served.runtime.block_on(async {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", served.address)).unwrap();
        let channel = endpoint.connect().await.unwrap();
        let mut client = lockstep::proto::etcdserverpb::kv_client::KvClient::new(channel);
        client.range(lockstep::proto::etcdserverpb::RangeRequest::default()).await.unwrap_err()
    });
    assert_eq!((status.code(), status.message()), (tonic::Code::Unimplemented, "unknown service etcdserverpb.KV"));
    assert_eq!(get(&served.address, "GET", "/livez").0, 200);
}

/// `tests/paused/shutdown.rs` has the times.
#[test]
fn a_stop_is_bounded_and_answers_requests_in_flight() {
    let member = Fake { local: Some("hang"), ..Fake::default() };
    let mut served = serve(member.clone());
    let mut idle = TcpStream::connect(&served.address).unwrap();
    let mut busy = TcpStream::connect(&served.address).unwrap();
    write!(busy, "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    eventually("the request is in flight", || member.is_asked.load(Ordering::Relaxed));
    served.stop.send(true).unwrap();
    eventually("the server stops", || served.done.is_finished());
    served.runtime.block_on(&mut served.done).unwrap();
    assert!(TcpStream::connect(&served.address).is_err(), "the port is closed");
    let mut answer = String::new();
    busy.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 503 "), "a request in flight was answered: {answer:?}");
    let mut nothing = Vec::new();
    assert_eq!(idle.read_to_end(&mut nothing).unwrap_or(0), 0);
}

/// The server's clock is an hour ahead at first, and is set back while the server runs. The `Date` header must
/// follow.
#[test]
fn dates_follow_a_clock_that_is_set_back() {
    let libraries = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let Some(faketime) = libraries.map(|dir| dir.path().join("faketime/libfaketimeMT.so.1")).find(|f| f.is_file())
    else {
        return missing("faketime");
    };
    let dir = tempfile::tempdir().unwrap();
    let offset = dir.path().join("offset");
    std::fs::write(&offset, "+3600").unwrap();
    let env = [
        ("LD_PRELOAD", faketime.to_str().unwrap()),
        ("FAKETIME_TIMESTAMP_FILE", offset.to_str().unwrap()),
        ("FAKETIME_NO_CACHE", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("DONT_FAKE_MONOTONIC", "1"),
    ];
    let metrics = Port::reserve();
    let flag = format!("--listen-metrics-urls={}", metrics.url());
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[&flag]).unwrap();
    let member = &mut cluster.members[0];
    env.iter().for_each(|(name, value)| member.set_env(name, value));
    member.restart();
    let is_dated = |url: &str, ahead_s: u64| {
        let now = || UNIX_EPOCH.elapsed().unwrap().as_secs() + ahead_s;
        let asked = now();
        let (_, head, _) = get(url.trim_start_matches("http://"), "GET", "/version");
        let header = |at| {
            format!("\r\ndate: {}", httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(at)).to_ascii_lowercase())
        };
        assert!((asked..=now()).any(|at| head.contains(&header(at))), "{ahead_s} s ahead: {head}");
    };
    let ports = [member.client_url(), member.peer_url(), metrics.url()];
    // Each server thread may cache its own date, so several requests are sent to each port.
    (0..10).for_each(|_| ports.iter().for_each(|port| is_dated(port, 3_600)));
    std::fs::write(&offset, "+0").unwrap();
    (0..10).for_each(|_| ports.iter().for_each(|port| is_dated(port, 0)));
}

#[test]
fn a_socket_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("client:1");
    let listen = format!("--listen-client-urls=unix://{}", path.display());
    let words = [&listen, "--advertise-client-urls=http://h:1", "--listen-peer-urls=unix://peer:0"];
    for left_behind in [false, true] {
        let mut running = start(command(&lockstepd(), dir.path(), &words, &[]));
        assert_eq!(running.client_address(), path.to_str().unwrap());
        let got = request(&mut UnixStream::connect(&path).unwrap(), "GET", "/version", "");
        assert_eq!(got.0, 200, "{got:?}");
        assert!(got.2.contains(r#""etcdserver":"3.7.5""#), "{got:?}");
        // A second server neither takes over the socket file nor removes it.
        let second = crate::util::process::run_to_end(command(&lockstepd(), dir.path(), &words, &[]));
        assert!(second.stderr.contains("bind: address already in use"), "{}", second.stderr);
        assert!(UnixStream::connect(&path).is_ok());
        if left_behind {
            drop(running);
            assert!(path.exists(), "a killed server leaves its file, and the next start replaces it");
        } else {
            assert_eq!(running.stop().signal(), Some(15));
            assert!(!path.exists(), "a stopped server removes its file");
        }
    }
    let mut again = start(command(&lockstepd(), dir.path(), &words, &[]));
    again.client_address();
    drop(again);
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, "precious").unwrap();
    let refused = crate::util::process::run_to_end(command(&lockstepd(), dir.path(), &words, &[]));
    assert!(refused.stderr.contains("a file that is no socket is in the way"), "{}", refused.stderr);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
}
