//! Three endpoints of the client port: the log level, the CPU profile, and the gRPC health service. Where etcd has
//! the same endpoint, Lockstep must give the same responses.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockstep_proto::health::health_client::HealthClient;
use lockstep_proto::health::{HealthCheckRequest, HealthCheckResponse};
use prost::Message;
use tonic::transport::Endpoint;
use tonic::{Code, Request};

use crate::api::gateway::{Pair, ask};
use crate::util::STEADY_WITHOUT_FSYNC;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::wait::{PATIENCE, eventually};

const LOG: &str = "/config/local/log";

#[test]
fn the_log_level_changes_as_in_3_4() {
    let Some(mut pair) = Pair::start_beside(Etcd::V34, &[]) else { return };
    for (method, path) in
        [("GET", LOG), ("POST", LOG), ("DELETE", LOG), ("OPTIONS", LOG), ("PUT", "/config/local/log/")]
    {
        pair.ask(method, path, "", br#"{"Level":"DEBUG"}"#);
    }
    #[rustfmt::skip]
    let bodies = [
        r#"{"Level":"DEBUG"}"#, r#"{"Level":"debug"}"#, r#"{"level":"WARNING"}"#, r#"{"LEVEL":"Error"}"#,
        r#"{"Level":"CRITICAL"}"#, r#"{"Level":"TRACE"}"#, r#"{"Level":"NOTICE"}"#, r#"{"Level":"INFO"}"#,
        r#"{"Level":"C"}"#, r#"{"Level":"0"}"#, r#"{"Level":"5"}"#, r#"{"Level":"6"}"#, r#"{"Level":"i"}"#,
        r#"{"Level":"WARN"}"#, r#"{"Level":"PANIC"}"#, r#"{"Level":" INFO"}"#, r#"{"Level":"<a&b>\"x\""}"#,
        r#"{"Level":""}"#, r#"{"Level":null}"#, r#"{"Level":5}"#, r#"{"Level":["INFO"]}"#,
        r#"{"Level":"XX","Level":"I"}"#,
        r#"{"Other":"INFO"}"#, "{}", "null", "[]", "\"INFO\"", "5", "", " ", "{", "x", r#"{"Level":"INFO"} trailing"#,
    ];
    for body in bodies {
        pair.ask("PUT", LOG, "", body.as_bytes());
    }
    pair.agree();
}

/// The member logs a refused request (here, its host is not in the whitelist) at level "warn", a change of the log
/// level at "info", and details of requests at "debug". The test changes the log level, and counts the lines that
/// are still logged.
#[test]
fn the_log_has_only_lines_of_its_level() {
    let cluster = Cluster::lockstep(1, &["--host-whitelist=localhost,127.0.0.1"]);
    let member = &cluster.members[0];
    let url = member.client_url();
    let set = |level: &str| {
        let answer = ask(&url, "PUT", LOG, "", format!("{{\"Level\":\"{level}\"}}").as_bytes());
        assert_eq!(answer.status, 204, "{level}: {}", answer.body);
    };
    // Returns the number of lines in the member's log that have this level.
    let lines = |level: &str| member.log().matches(&format!("\"level\":\"{level}\"")).count();
    // A slow machine causes other warnings.
    let is_refusal = |line: &&str| line.contains("\"level\":\"warn\"") && line.contains("bad.example");
    let refusals = || member.log().lines().filter(is_refusal).count();
    let warn = || {
        let before = refusals();
        assert_eq!(ask(&url, "GET", "/health", "Host: bad.example\r\n", b"").status, 421);
        refusals() - before
    };
    assert_eq!((warn(), lines("debug")), (1, 0));
    set("ERROR");
    assert_eq!(warn(), 0, "warnings are switched off");
    let said = member.log().matches("changed the log level").count();
    assert_eq!(said, 1, "the switch to ERROR is logged before it takes effect");
    set("WARNING");
    assert_eq!(warn(), 1);
    set("DEBUG");
    assert_eq!(warn(), 1);
    assert!(ask(&url, "GET", "/health", "", b"").status == 200);
    assert!(lines("debug") > 0, "{}", member.log());
    set("INFO");
    let debug = lines("debug");
    assert_eq!(ask(&url, "GET", "/health", "", b"").status, 200);
    assert_eq!(lines("debug"), debug);
}

/// Sends a GET request. Returns the status, the head in lower case, and the body of the response.
fn get(url: &str, path: &str) -> (u16, String, Vec<u8>) {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the server accepts");
    write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("the request is sent");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("the answer is read");
    let end = answer.windows(4).position(|w| w == b"\r\n\r\n").expect("the answer has a head");
    let head = String::from_utf8_lossy(&answer[..end]).to_ascii_lowercase();
    let status = head.split(' ').nth(1).and_then(|s| s.parse().ok()).expect("the answer has a status");
    (status, head, answer.split_off(end + 4))
}

/// The fields of pprof's `profile.proto` that this test reads.
#[derive(Clone, PartialEq, Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<Pair64>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Pair64>,
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Pair64 {
    #[prost(int64, tag = "1")]
    first: i64,
    #[prost(int64, tag = "2")]
    second: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    location: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
}

#[test]
fn a_cpu_profile_shows_running_functions() {
    // A member that waits for a slow disk gives hardly any samples.
    let flags = ["--enable-pprof", "--unsafe-no-fsync"];
    let cluster = Cluster::lockstep(1, &flags);
    let url = cluster.members[0].client_url();
    let is_over = AtomicBool::new(false);
    let (profile, puts) = std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let client = cluster.client(0);
            let mut puts = 0;
            while !is_over.load(Ordering::Relaxed) {
                client.set("key", "");
                puts += 1;
            }
            puts
        });
        let profile = scope.spawn(|| get(&url, "/debug/pprof/profile?seconds=3"));
        let profile = profile.join().expect("the profile is read");
        is_over.store(true, Ordering::Relaxed);
        (profile, load.join().expect("the load ran"))
    });
    assert!(puts > 0);

    let (status, head, body) = profile;
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
    assert!(head.contains("content-type: application/octet-stream"), "{head}");
    assert!(body.starts_with(&[0x1f, 0x8b]), "it is gzip");
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(body.as_slice()).read_to_end(&mut bytes).expect("it is whole");
    let profile = Profile::decode(bytes.as_slice()).expect("it is a profile");
    let text = |at: i64| profile.strings[at as usize].as_str();
    let kinds: Vec<_> = profile.sample_type.iter().map(|kind| (text(kind.first), text(kind.second))).collect();
    assert_eq!(kinds, [("samples", "count"), ("cpu", "nanoseconds")]);
    assert_eq!(profile.strings[0], "");
    let samples: i64 = profile.sample.iter().map(|sample| sample.value[0]).sum();
    let nanos: i64 = profile.sample.iter().map(|sample| sample.value[1]).sum();
    assert!(samples > 10, "{samples} samples of a server under load");
    assert_eq!(nanos, samples * profile.period);
    assert!((2_900_000_000..30_000_000_000).contains(&profile.duration_nanos), "{}", profile.duration_nanos);
    let deep = profile.sample.iter().filter(|sample| sample.location.len() > 3).count();
    assert!(deep * 2 > profile.sample.len(), "stacks are unwound: {deep} of {}", profile.sample.len());
    let names: Vec<&str> = profile.function.iter().map(|function| text(function.second)).collect();
    assert!(names.iter().any(|name| name.contains("lockstep_server::")), "{names:?}");
    assert!(!names.is_empty() && profile.strings.iter().any(|name| name == "consensus" || name == "apply"));
    // None of these requests returns a profile: one asks for too long a duration, one for the index page, and two
    // for profiles that do not exist here.
    for (path, status, text) in [
        ("/debug/pprof/profile?seconds=3601", 400, "profile duration exceeds 3600 seconds\n"),
        ("/debug/pprof/", 200, "cmdline\nprofile?seconds=30\n"),
        ("/debug/pprof/nothing", 404, "Unknown profile\n"),
        (
            "/debug/pprof/heap",
            501,
            "heap: not available: this server is not a Go program; there is /debug/pprof/profile\n",
        ),
    ] {
        let answer = get(&url, path);
        assert_eq!((answer.0, String::from_utf8_lossy(&answer.2).as_ref()), (status, text), "{path}");
    }
    // Of two profiles of an hour, one is refused.
    let long = [(); 2].map(|()| {
        let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the server accepts");
        stream.write_all(b"GET /debug/pprof/profile?seconds=3600 HTTP/1.0\r\nHost: x\r\n\r\n").expect("it is sent");
        stream.set_nonblocking(true).expect("a socket");
        stream
    });
    eventually("a refusal", || long.iter().any(|stream| stream.peek(&mut [0]).is_ok()));
    let refused = get(&url, "/debug/pprof/profile?seconds=1");
    let text = "Could not enable CPU profiling: cpu profiling already in use\n";
    assert_eq!((refused.0, refused.2.as_slice()), (500, text.as_bytes()));

    drop(long);
    eventually("the profile of a disconnected client ends", || get(&url, "/debug/pprof/profile?seconds=1").0 == 200);
}

#[test]
fn profiles_are_off_by_default() {
    for (flag, status) in [("--log-level=info", 404), ("--log-level=debug", 200), ("--enable-pprof", 200)] {
        let Some(mut pair) = Pair::start(&[flag]) else { return };
        for path in ["/debug/pprof/cmdline", "/debug/pprof", "/debug/pprof/nothing"] {
            let [theirs, ours] =
                [&pair.etcd, &pair.ours].map(|c| ask(&c.members[0].client_url(), "GET", path, "", b"").status);
            assert_eq!(ours, theirs, "{flag} {path}");
            assert!(path != "/debug/pprof/cmdline" || ours == status, "{flag} {path}: {ours}");
        }
        pair.ask("GET", "/debug/pprof/nothing", "", b"");
        pair.agree();
    }
}

type Said = Result<i32, (Code, String)>;

/// Calls `Check` and `Watch` of the health service. Returns the response to `Check` and the first response to
/// `Watch`.
fn health(url: &str, service: &str, wants_leader: bool) -> [Said; 2] {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let channel =
            Endpoint::from_shared(url.to_owned()).expect("a URL").connect().await.expect("the server accepts");
        let mut client = HealthClient::new(channel);
        let request = || {
            let mut request = Request::new(HealthCheckRequest { service: service.to_owned() });
            if wants_leader {
                request.metadata_mut().insert("hasleader", "true".parse().expect("plain text"));
            }
            request.set_timeout(PATIENCE);
            request
        };
        let said = |response: HealthCheckResponse| response.status;
        let failed = |status: tonic::Status| (status.code(), status.message().to_owned());
        let check = client.check(request()).await.map(|r| said(r.into_inner())).map_err(failed);
        let watch = async {
            let mut stream = client.watch(request()).await.map_err(failed)?.into_inner();
            let first = stream.message().await.map_err(failed)?.map(said).expect("a first answer");
            // The watch sends no further response.
            let second = tokio::time::timeout(Duration::from_millis(300), stream.message()).await;
            assert!(second.is_err(), "{second:?}");
            Ok(first)
        };
        [check, watch.await]
    })
}

#[test]
fn the_health_service_answers_as_etcd_does() {
    let Some(etcd) = Cluster::start_with(Kind::Etcd(Etcd::V37), 3, &STEADY_WITHOUT_FSYNC) else { return };
    let ours = Cluster::lockstep(3, &STEADY_WITHOUT_FSYNC);
    let mut clusters = [etcd, ours];
    let services = ["", "etcdserverpb.KV", "grpc.health.v1.Health", "nothing"];
    for has_quorum in [true, false] {
        if !has_quorum {
            for cluster in &mut clusters {
                cluster.members[1].kill();
                cluster.members[2].kill();
            }
            for cluster in &clusters {
                let url = cluster.members[0].client_url();
                eventually(&format!("{:?} loses its leader", cluster.kind), || health(&url, "", true)[0].is_err());
            }
        }
        for service in services {
            for wants_leader in [false, true] {
                let [theirs, ours] =
                    [0, 1].map(|at| health(&clusters[at].members[0].client_url(), service, wants_leader));
                assert_eq!(ours, theirs, "{service:?}, quorum {has_quorum}, wants a leader {wants_leader}");
            }
        }
    }
}
