//! `lockstep::embed`. This is a program of its own with one test, because it looks at the whole process.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lockstep::embed::{Builder, Member};
use lockstep::proto::etcdserverpb::kv_client::KvClient;
use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
use lockstep_testing::wait::{PATIENCE, eventually};
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// The next line of the log whose target ends in this name causes a panic.
static DOOMED: Mutex<Option<&str>> = Mutex::new(None);
/// The number of warnings about the limits of connections.
static LIMIT_WARNINGS: AtomicUsize = AtomicUsize::new(0);

struct LogHook;

impl<S: tracing::Subscriber> Layer<S> for LogHook {
    fn on_event(&self, event: &tracing::Event, _: Context<S>) {
        if event.metadata().target().ends_with("connection::totals") {
            LIMIT_WARNINGS.fetch_add(1, Ordering::Relaxed);
        }
        let doomed = DOOMED.lock().unwrap().take_if(|name| event.metadata().target().ends_with(*name));
        assert_eq!(doomed, None, "a deliberate panic");
    }
}

fn ready(builder: &Builder) -> Member {
    let member = builder.start().unwrap();
    member.wait_until_ready(PATIENCE).unwrap();
    member
}

fn connected<T>(member: &Member, call: impl AsyncFnOnce(Channel) -> Option<T>) -> Option<T> {
    let endpoint = Endpoint::from_shared(member.client_urls()[0].clone()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { call(endpoint.connect().await.ok()?).await })
}

/// Writes the member's URL as a key, and returns the revision.
fn next_revision(member: &Member) -> Option<i64> {
    let put = PutRequest { key: member.client_urls()[0].clone().into(), ..Default::default() };
    connected(member, async |channel| Some(KvClient::new(channel).put(put).await.ok()?.into_inner().header?.revision))
}

fn open_two_streams(member: &Member) {
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = || tokio_stream::once(request.clone()).chain(tokio_stream::pending());
    let opened = connected(member, async |channel| {
        let mut client = WatchClient::new(channel);
        let _first = client.watch(requests()).await.ok()?;
        client.watch(requests()).await.ok().map(drop)
    });
    opened.unwrap();
}

fn page(member: &Member, path: &str) -> String {
    let mut stream = TcpStream::connect(member.client_urls()[0].trim_start_matches("http://")).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap()
}

fn metric(member: &Member, name: &str) -> u64 {
    page(member, "/metrics").lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect(name)
}

/// The process's number of threads, and the signals that it handles.
fn status() -> Vec<String> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.lines().filter(|line| line.starts_with("Threads") || line.starts_with("SigCgt")).map(Into::into).collect()
}

fn limit_files(bytes: u64) {
    // SAFETY: neither call keeps a pointer.
    unsafe {
        libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
        libc::setrlimit(libc::RLIMIT_FSIZE, &libc::rlimit { rlim_cur: bytes, rlim_max: libc::RLIM_INFINITY });
    }
}

/// Runs `work` while a child of this process is between its fork and its exec, and so shares all open files.
fn beside_a_starting_child(work: impl FnOnce()) {
    let (mut ours, mut theirs) = UnixStream::pair().unwrap();
    theirs.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut command = Command::new("true");
    // SAFETY: the closure makes only system calls.
    unsafe { command.pre_exec(move || theirs.write_all(&[0]).and_then(|()| theirs.read_exact(&mut [0]))) };
    let child = std::thread::spawn(move || command.status());
    ours.read_exact(&mut [0]).unwrap();
    work();
    ours.write_all(&[0]).unwrap();
    assert!(child.join().unwrap().unwrap().success());
}

fn members_own_their_telemetry_and_limits(folder: &Path) {
    let audit_log = |name: &str| folder.join(format!("{name}.audit"));
    let [first, second] = ["first", "second"].map(|name| {
        let builder = Builder::new(folder.join(name)).unwrap();
        builder.flag("audit-log", audit_log(name).display()).flag("max-concurrent-streams", 2)
    });
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    collector.set_nonblocking(true).unwrap();
    let second = second
        .flag("enable-distributed-tracing", true)
        .flag("distributed-tracing-address", collector.local_addr().unwrap())
        .flag("distributed-tracing-sampling-rate", 1_000_000)
        .flag("warning-unary-request-duration", "1ns");
    let members = [("first", ready(&first), 2), ("second", ready(&second), 3)];
    for (_, member, count) in &members {
        for _ in 0..*count {
            next_revision(member).unwrap();
            page(member, "/health?serializable=true");
        }
    }
    let calls = r#"grpc_server_started_total{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    for (_, member, count) in &members {
        for name in ["etcd_mvcc_put_total", "etcd_server_health_success", calls] {
            assert_eq!(metric(member, name), *count, "{name}");
        }
    }
    eventually("the second member connects to its collector", || collector.accept());

    let slow_put = format!(r#"key:\"{}\""#, members[1].1.client_urls()[0]);
    let shows_slow_put = members.each_ref().map(|(_, member, _)| page(member, "/status.json").contains(&slow_put));
    assert_eq!(shows_slow_put, [false, true]);

    // One set of limits warns once a minute, so shared limits would warn for the first member only.
    for (name, member, _) in &members {
        open_two_streams(member);
        assert_eq!(LIMIT_WARNINGS.swap(0, Ordering::Relaxed), 1, "{name}");
    }

    // The second member writes its last line after the first one has stopped.
    for (name, member, count) in &members {
        next_revision(member).unwrap();
        member.stop().unwrap();
        let lines = std::fs::read_to_string(audit_log(name)).unwrap();
        assert_eq!(lines.matches('\n').count() as u64, count + 1, "{name}: {lines}");
        assert!(lines.lines().all(|line| line.contains(&member.client_urls()[0])), "{name}: {lines}");
    }
    assert_eq!(metric(&ready(&first), calls), 0);
}

fn a_failing_audit_log_stops_the_writes_of_its_member_only(folder: &Path) {
    let [failing, healthy] = [("failing", "/dev/full"), ("healthy", "/dev/null")].map(|(name, file)| {
        ready(&Builder::new(folder.join(name)).unwrap().flag("audit-log", file).flag("audit-log-on-failure", "refuse"))
    });
    next_revision(&failing).unwrap();
    eventually("the audit log fails", || metric(&failing, "lockstep_audit_log_failing") == 1);
    assert_eq!([next_revision(&failing), next_revision(&healthy)], [None, Some(2)]);
}

#[test]
fn members_start_fail_and_stop_without_a_trace_in_the_process() {
    let (folder, before) = (tempfile::tempdir().unwrap(), status());
    let builder = Builder::new(folder.path().join("one")).unwrap().flag("enable-v2", true);
    for revision in 2..5 {
        let member = ready(&builder);
        assert_eq!(next_revision(&member), Some(revision));
        member.stop().unwrap();
    }
    let member = ready(&builder);
    beside_a_starting_child(|| {
        member.stop().unwrap();
        ready(&builder).stop().unwrap();
    });
    for (flag, cause) in [("frog", "not defined"), ("enable-pprof", "needs a process of its own")] {
        assert!(builder.clone().flag(flag, true).start().unwrap_err().to_string().contains(cause), "{flag}");
    }

    let member = ready(&builder);
    let second = Builder::new(folder.path().join("one")).unwrap().start().unwrap();
    assert!(second.wait_until_ready(PATIENCE).unwrap_err().to_string().contains("in use"));
    limit_files(1);
    let (answer, ended) = (next_revision(&member), member.wait());
    limit_files(libc::RLIM_INFINITY);
    assert!(answer.is_none() && ended.clone().unwrap_err().to_string().contains("too large"), "{answer:?} {ended:?}");
    assert_eq!(next_revision(&ready(&builder)), Some(5));

    let alone = Builder::cluster(folder.path(), 3).unwrap().remove(0).flag("auto-tls", true);
    let alone = alone.flag("listen-client-urls", "https://127.0.0.1:0").start().unwrap();
    assert!(alone.wait_until_ready(Duration::from_secs(1)).unwrap_err().to_string().contains("majority"));
    alone.stop().unwrap();

    // Apply logs its compactions, and consensus its leaders.
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(LogHook)).unwrap();
    let builder = builder.flag("auto-compaction-retention", "100ms");
    for (target, cause) in [("apply", "the apply thread panicked"), ("raft", "consensus panicked")] {
        *DOOMED.lock().unwrap() = Some(target);
        let member = builder.start().unwrap();
        eventually("the member panics", || DOOMED.lock().unwrap().is_none());
        let reason = member.wait().unwrap_err().to_string();
        assert!(reason.contains(cause), "{reason}");
        assert!(next_revision(&ready(&builder)) > Some(5));
    }

    members_own_their_telemetry_and_limits(folder.path());
    a_failing_audit_log_stops_the_writes_of_its_member_only(folder.path());

    // The thread of an audit log ends only when its member's telemetry is freed.
    eventually(&format!("the process is back at {before:?}"), || {
        let now = status();
        if now == before { Ok(()) } else { Err(now) }
    });
}
