//! `lockstep::embed`. This is a program of its own with one test, because it looks at the whole process.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use lockstep::embed::{Builder, Member};
use lockstep::proto::etcdserverpb::PutRequest;
use lockstep::proto::etcdserverpb::kv_client::KvClient;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

const LIMIT: Duration = Duration::from_secs(60);

/// The next line of the log whose target ends in this name causes a panic.
static DOOMED: Mutex<Option<&str>> = Mutex::new(None);

struct Doom;

impl<S: tracing::Subscriber> Layer<S> for Doom {
    fn on_event(&self, event: &tracing::Event, _: Context<S>) {
        let doomed = DOOMED.lock().unwrap().take_if(|name| event.metadata().target().ends_with(*name));
        assert_eq!(doomed, None, "a deliberate panic");
    }
}

fn ready(builder: &Builder) -> Member {
    let member = builder.start().unwrap();
    member.wait_until_ready(LIMIT).unwrap();
    member
}

/// Returns the revision.
fn put(member: &Member) -> Option<i64> {
    let endpoint = tonic::transport::Endpoint::from_shared(member.client_urls()[0].clone()).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let put = PutRequest { key: "k".into(), ..Default::default() };
        Some(KvClient::new(endpoint.connect().await.ok()?).put(put).await.ok()?.into_inner().header?.revision)
    })
}

/// The process's number of threads, and the signals that it handles.
fn status() -> Vec<String> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.lines().filter(|line| line.starts_with("Threads") || line.starts_with("SigCgt")).map(Into::into).collect()
}

#[track_caller]
fn wait_for<T: PartialEq + std::fmt::Debug>(expected: T, found: impl Fn() -> T) {
    let began = Instant::now();
    while found() != expected {
        assert!(began.elapsed() < LIMIT, "{:?} instead of {expected:?}", found());
        std::thread::sleep(Duration::from_millis(20));
    }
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
    theirs.set_read_timeout(Some(LIMIT)).unwrap();
    let mut command = Command::new("true");
    // SAFETY: the closure makes only system calls.
    unsafe { command.pre_exec(move || theirs.write_all(&[0]).and_then(|()| theirs.read_exact(&mut [0]))) };
    let child = std::thread::spawn(move || command.status());
    ours.read_exact(&mut [0]).unwrap();
    work();
    ours.write_all(&[0]).unwrap();
    assert!(child.join().unwrap().unwrap().success());
}

#[test]
fn members_start_fail_and_stop_without_a_trace_in_the_process() {
    let (folder, before) = (tempfile::tempdir().unwrap(), status());
    let builder = Builder::new(folder.path().join("one")).unwrap().flag("enable-v2", true);
    for revision in 2..5 {
        let member = ready(&builder);
        assert_eq!(put(&member), Some(revision));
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
    assert!(second.wait_until_ready(LIMIT).unwrap_err().to_string().contains("in use"));
    limit_files(1);
    let (answer, ended) = (put(&member), member.wait());
    limit_files(libc::RLIM_INFINITY);
    assert!(answer.is_none() && ended.clone().unwrap_err().to_string().contains("too large"), "{answer:?} {ended:?}");
    assert_eq!(put(&ready(&builder)), Some(5));

    let alone = Builder::cluster(folder.path(), 3).unwrap().remove(0).flag("auto-tls", true);
    let alone = alone.flag("listen-client-urls", "https://127.0.0.1:0").start().unwrap();
    assert!(alone.wait_until_ready(Duration::from_secs(1)).unwrap_err().to_string().contains("majority"));
    alone.stop().unwrap();

    // Apply logs its compactions, and consensus its leaders.
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(Doom)).unwrap();
    let builder = builder.flag("auto-compaction-retention", "100ms");
    for (target, cause) in [("apply", "the apply thread panicked"), ("raft", "consensus panicked")] {
        *DOOMED.lock().unwrap() = Some(target);
        let member = builder.start().unwrap();
        wait_for(None, || *DOOMED.lock().unwrap());
        let reason = member.wait().unwrap_err().to_string();
        assert!(reason.contains(cause), "{reason}");
        assert!(put(&ready(&builder)) > Some(5));
    }

    wait_for(before, status);
}
