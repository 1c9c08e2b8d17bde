//! Flags for operators: what a member tells systemd, log files, slow requests, and how much the store does at a time. A
//! real etcd 3.7.5 runs beside the member where it has the flag.

mod hung_outputs;
mod log_files;
mod systemd;

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep::proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DefragmentRequest, DeleteRangeRequest, LeaseGrantRequest, RangeRequest,
    StatusRequest,
};
use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::mvcc::read::Write;
use lockstep_core::mvcc::{Options, Store};
use lockstep_host::net::dialer::{Address, Dialer};
use lockstep_host::net::tls::Protocol;
use lockstep_host::os::disk::RealDisk;
use lockstep_proto::health::health_check_response::ServingStatus;
use lockstep_proto::health::health_client::HealthClient;
use lockstep_proto::health::{HealthCheckRequest, HealthCheckResponse};
use lockstep_proto::schema;
use lockstep_server::config;
use lockstep_server::telemetry::request_text::text;
use proptest::prelude::*;
use serde_json::Value;
use tonic::transport::Endpoint;

use crate::util::STEADY_WITHOUT_FSYNC;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, Member};
use crate::util::metrics::Page;
use crate::util::noise;
use crate::util::oracle::Etcd;
use crate::util::process::{command, run_to_end, start};
use crate::util::skip::skip;
use crate::util::soak;
use crate::util::wait::eventually;

const BOTH: [Kind; 2] = [Kind::Lockstepd, Kind::Etcd(Etcd::V37)];
/// Flags that select free ports.
const FREE: [&str; 3] = [
    "--listen-client-urls=http://127.0.0.1:0",
    "--listen-peer-urls=http://127.0.0.1:0",
    "--advertise-client-urls=http://127.0.0.1:1",
];

/// Runs a server that refuses to start, and returns the last error in its log.
fn refusal(program: &Path, flags: &[&str]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let ended = run_to_end(command(program, dir.path(), flags, &[]));
    assert_eq!(ended.code, Some(1), "{flags:?}: {}", ended.stderr);
    let lines = ended.stderr.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let error = lines.filter_map(|line| line["error"].as_str().map(str::to_owned)).next_back();
    error.unwrap_or_else(|| panic!("no error: {}", ended.stderr))
}

/// The lines of a member's log with this message.
fn lines(member: &Member, message: &str) -> Vec<Value> {
    let log = member.log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["msg"] == message).collect()
}

fn compact(client: &Client, revision: i64) {
    client.compact(CompactionRequest { revision, physical: true }).expect("a compaction");
}

/// Puts and deletes 16 MB, of which the store's file keeps the space.
fn leave_space(client: &Client, member: &Member) {
    for n in 0..16 {
        client.set(format!("big{n}"), noise(1_000_000));
    }
    eventually("the store is committed", || store_bytes(member) > 16_000_000);
    let all =
        DeleteRangeRequest { key: b"big".to_vec().into(), range_end: b"bih".to_vec().into(), ..Default::default() };
    let revision = client.delete_range(all).expect("a deletion").header.expect("a header").revision;
    compact(client, revision);
}

/// Bytes that the store's file takes on the disk.
fn store_bytes(member: &Member) -> u64 {
    std::fs::metadata(member.data_dir.join(STORE_PATH)).expect("the store's file").blocks() * 512
}

#[test]
fn cve_2020_15113_a_data_directory_that_others_can_read_is_reported() {
    let warnings = BOTH.into_iter().filter_map(|kind| {
        let mut cluster = Cluster::prepare(kind, 1, &["--unsafe-no-fsync"])?;
        let dir = cluster.members[0].data_dir.clone();
        std::fs::create_dir(&dir).expect("a new directory");
        std::fs::set_permissions(&dir, Permissions::from_mode(0o754)).expect("own directory");
        cluster.members[0].spawn();
        cluster.members[0].wait_ready();
        // The member creates this directory itself.
        assert_eq!(dir.join("member").metadata().expect("a directory").mode() & 0o777, 0o700);
        let line = lines(&cluster.members[0], "check file permission").swap_remove(0);
        Some(line["error"].as_str().expect("a text").replace(dir.to_str().expect("a plain name"), "DIR"))
    });
    let warnings: Vec<String> = warnings.collect();
    assert!(warnings[0].contains("drwxr-xr--") && warnings.iter().all(|line| *line == warnings[0]), "{warnings:?}");
}

#[test]
fn a_start_defragments_if_that_frees_enough() {
    for kind in BOTH {
        let Some(mut cluster) = Cluster::start_with(kind, 1, &["--unsafe-no-fsync"]) else { continue };
        leave_space(&cluster.client(0), &cluster.members[0]);
        let member = &mut cluster.members[0];
        member.terminate();

        member.args_mut().push("--bootstrap-defrag-threshold-megabytes=1000".to_owned());
        member.spawn();
        eventually("too little to defragment", || !lines(member, "Skipping defragmentation").is_empty());
        member.wait_ready();
        // A member that was stopped right after the compaction may have to repeat it.
        let client = Client::connect(&member.client_url());
        let in_use = || client.status(StatusRequest {}).expect("a status").db_size_in_use;
        eventually("the compaction is finished", || in_use() < 5_000_000);
        member.terminate();

        member.args_mut().push("--bootstrap-defrag-threshold-megabytes=5".to_owned());
        member.spawn();
        eventually(&format!("{kind:?} frees the space"), || store_bytes(member) < 5_000_000);
        member.wait_ready();
    }
}

#[test]
fn the_process_is_locked_in_memory_or_says_why_not() {
    // CAP_IPC_LOCK, with which a process may exceed the limit.
    const IPC_LOCK: libc::c_ulong = 14;
    for kind in BOTH {
        let Some(program) = kind.program() else { continue };
        let dir = tempfile::tempdir().unwrap();
        let flags = [&FREE[..], &["--memory-mlock"]].concat();
        let mut limited = command(&program, dir.path(), &flags, &[]);
        // SAFETY: both calls are safe between fork and exec.
        unsafe {
            limited.pre_exec(|| {
                let limit = libc::rlimit { rlim_cur: 4096, rlim_max: 4096 };
                libc::prctl(libc::PR_CAPBSET_DROP, IPC_LOCK, 0, 0, 0);
                match libc::setrlimit(libc::RLIMIT_MEMLOCK, &limit) {
                    0 => Ok(()),
                    _ => Err(std::io::Error::last_os_error()),
                }
            });
        }
        let ended = run_to_end(limited);
        assert!(ended.code.is_some_and(|code| code != 0), "{kind:?}: {}", ended.stderr);
        if kind == Kind::Lockstepd {
            assert!(ended.stderr.contains("--memory-mlock cannot lock the store in memory"), "{}", ended.stderr);
        }

        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let held = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap();
        if u64::from_str_radix(held.trim(), 16).unwrap() >> IPC_LOCK & 1 == 0 {
            skip("only a privileged process may lock its memory");
            continue;
        }
        let mut running = start(command(&program, dir.path(), &flags, &[]));
        running.client_address();
        let status = std::fs::read_to_string(format!("/proc/{}/status", running.child.id())).unwrap();
        let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:")).unwrap();
        assert_ne!(locked.trim(), "0 kB", "{kind:?}");
    }
}

/// A compaction pauses between its portions.
#[test]
fn compactions_work_in_portions() {
    const PAUSES: &str = "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_count";
    for kind in BOTH {
        for (flags, portions) in [
            (&["--unsafe-no-fsync"][..], 0..=2),
            (&["--unsafe-no-fsync", "--compaction-batch-limit=10", "--compaction-sleep-interval=1ms"], 20..=300),
        ] {
            let Some(cluster) = Cluster::start_with(kind, 1, flags) else { continue };
            let client = cluster.client(0);
            let last = (0..300).map(|n: i32| client.set("key", n.to_string())).last().unwrap();
            compact(&client, last);
            let pauses = Page::of(&cluster.members[0].client_url()).value(PAUSES) as u64;
            assert!(portions.contains(&pauses), "{kind:?} {flags:?}: {pauses}");
        }
    }
}

/// Operators restore from copies of the store alone.
#[test]
fn a_quiet_member_commits_a_single_write_soon() {
    const COMMITS: &str = "etcd_disk_backend_commit_duration_seconds_count";
    let cluster = Cluster::lockstep(1, &[]);
    let (client, member) = (cluster.client(0), &cluster.members[0]);
    let commits = || Page::of(&member.client_url()).value(COMMITS);
    member.wait_for_version();
    let wait = |_| {
        let (before, began) = (commits(), Instant::now());
        client.set("key", b"value");
        eventually("the store commits", || commits() > before);
        began.elapsed()
    };
    // The first commits may be those of the start, and a busy machine delays any of them.
    let waits = Vec::from_iter((0..5).map(wait).skip(2));
    assert!(waits.iter().any(|wait| *wait < Duration::from_secs(4)), "{waits:?}");
}

/// The store is committed after an interval, or earlier if there are many changes.
#[test]
fn the_store_commits_in_batches() {
    const COMMITS: &str = "etcd_disk_backend_commit_duration_seconds_count";
    for kind in BOTH {
        let flags = ["--backend-batch-interval=1h", "--backend-batch-limit=100", "--unsafe-no-fsync"];
        let Some(cluster) = Cluster::start_with(kind, 1, &flags) else { continue };
        let client = cluster.client(0);
        let commits = || Page::of(&cluster.members[0].client_url()).value(COMMITS);
        cluster.members[0].wait_for_version();
        cluster.members[0].wait_idle();
        let before = commits();
        client.set("key", b"value");
        // By default, etcd commits every 100 ms.
        std::thread::sleep(Duration::from_millis(300));
        assert_eq!(commits(), before, "{kind:?}");
        for n in 0..200 {
            client.set("key", [n]);
        }
        eventually(&format!("{kind:?} commits"), || commits() > before);
    }
}

/// With limits of a nanosecond, every request is slow. Lockstep logs the same lines as etcd, with the same fields.
#[test]
fn slow_requests_are_logged_as_by_etcd() {
    let flags = ["--warning-apply-duration=1ns", "--warning-unary-request-duration=1ns"];
    let logged = |kind: Kind| -> Option<BTreeSet<String>> {
        let cluster = Cluster::start_with(kind, 1, &flags)?;
        let client = cluster.client(0);
        client.set("foo", b"secret");
        let range = RangeRequest { key: b"foo".to_vec().into(), ..Default::default() };
        client.range(range.clone()).expect("a range");
        client.range(RangeRequest { serializable: true, ..range }).expect("a range");
        let delete = DeleteRangeRequest { key: b"foo".to_vec().into(), prev_kv: true, ..Default::default() };
        client.delete_range(delete).expect("a deletion");
        client.lease_grant(LeaseGrantRequest { ttl: 100, id: 7 }).expect("a lease");
        client.status(StatusRequest {}).expect("the status");
        let member = &cluster.members[0];
        let is_last = |line: &Value| line["response type"] == "/etcdserverpb.Maintenance/Status";
        eventually("the last request is logged", || lines(member, "request stats").iter().any(is_last));
        assert!(!member.log().contains("secret"), "values are not logged");
        let mut seen = BTreeSet::new();
        for line in lines(member, "request stats") {
            let fields: Vec<&String> = line.as_object().unwrap().keys().collect();
            let of = |name: &str| line[name].to_string();
            let sizes = [of("request count"), of("request size"), of("response count")].join(" ");
            seen.insert(format!("{fields:?} {} {sizes} {}", of("response type"), plain(&line["request content"])));
        }
        for line in lines(member, "apply request took too long") {
            // The member's own requests are not the same in both.
            let request = plain(&line["request"]);
            if request.contains("foo") || request.contains("lease_grant") {
                // etcd does not name the caller here.
                let fields: Vec<&String> = line.as_object().unwrap().keys().filter(|name| *name != "remote").collect();
                seen.insert(format!("{fields:?} {} {} {request}", line["prefix"], line["expected-duration"]));
            }
        }
        Some(seen)
    };
    let ours = logged(Kind::Lockstepd).expect("lockstepd is built");
    assert_eq!(ours.len(), 11, "{ours:#?}");
    if let Some(theirs) = logged(Kind::Etcd(Etcd::V37)) {
        assert!(ours == theirs, "{:#?}", ours.symmetric_difference(&theirs));
    }
}

/// A request's text without what differs: its ID, white space, and the brackets, which are of two kinds in etcd.
fn plain(text: &Value) -> String {
    let text = text.as_str().expect("a text").replace('{', "<").replace('}', ">");
    let is_id = |word: &str| word.starts_with("ID:") && word.len() > "ID:7".len();
    let words = text.split([' ', '<', '>']).filter(|word| !word.is_empty() && !is_id(word));
    // etcd's texts for leases have their own forms of these two.
    let words = words.map(|word| word.replace("ttl:100-second", "ttl:100").replace("id:0000000000000007", "id:7"));
    words.map(|word| word.to_lowercase()).collect::<Vec<_>>().join(" ")
}

proptest! {
    #![proptest_config(soak::property(2_000, 1))]

    /// The log also describes entries that other members have written.
    #[test]
    fn any_bytes_have_a_short_text(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        assert!(text(&schema::ETCDSERVERPB_INTERNALRAFTREQUEST, &bytes).len() < 20_000);
    }
}

/// A txn in a txn, and so on.
#[test]
fn a_deep_txn_has_a_short_text() {
    let mut nested = Vec::new();
    for level in 0..10_000 {
        // The field `success` of a txn, and the field `request_txn` of an operation.
        let mut outer = vec![if level % 2 == 1 { 0x22 } else { 0x12 }];
        prost::encoding::encode_varint(nested.len() as u64, &mut outer);
        outer.append(&mut nested);
        nested = outer;
    }
    let text = text(&schema::ETCDSERVERPB_REQUESTOP, &nested);
    assert!(text.starts_with("request_txn:<success:<request_txn:<") && text.len() < 20_000, "{text:.100}");
}

/// Two of three members advance their election timers, and one does not.
#[test]
fn the_first_election_comes_early() {
    for kind in BOTH {
        let Some(mut cluster) = Cluster::prepare(kind, 3, &STEADY_WITHOUT_FSYNC) else { continue };
        cluster.members[2].args_mut().push("--initial-election-tick-advance=false".to_owned());
        cluster.members.iter_mut().for_each(Member::spawn);
        cluster.members.iter_mut().for_each(Member::wait_ready);
        let forward = |member: &Member| lines(member, "initialized peer connections; fast-forwarding election ticks");
        let advanced: Vec<Value> = cluster.members.iter().flat_map(forward).collect();
        // A member that has heard of a leader before its connections are complete has no reason to advance.
        assert!(advanced.len() <= 2 && (kind != Kind::Lockstepd || !advanced.is_empty()), "{kind:?}: {advanced:?}");
        assert!(advanced.iter().all(|line| line["forward-ticks"] == 48 && line["forward-duration"] == "4.8s"));
        let skipped = "skipping initial election tick advance";
        // The member that starts last may serve before it has looked at its connections.
        eventually(skipped, || !lines(&cluster.members[2], skipped).is_empty());
        assert_eq!(cluster.members.iter().flat_map(|member| lines(member, skipped)).count(), 1, "{kind:?}");
    }
}

#[test]
fn timeouts_between_members_have_a_minimum() {
    let flags = ["--raft-read-timeout=1m", "--raft-write-timeout=1s", "--name=m", "--data-dir=d"].map(str::to_owned);
    let loaded = config::load(&flags, &[]).unwrap();
    let timeouts = loaded.config.peer_timeouts;
    assert_eq!((timeouts.read, timeouts.write), (Duration::from_secs(60), Duration::from_secs(5)));
    for kind in BOTH {
        let Some(program) = kind.program() else { continue };
        let dir = tempfile::tempdir().unwrap();
        let flags = [&FREE[..], &["--raft-read-timeout=1m", "--raft-write-timeout=1s"]].concat();
        let mut running = start(command(&program, dir.path(), &flags, &[]));
        running.client_address();
        let is_logged = |text: &str| running.seen.iter().any(|line| line.contains(text));
        assert!(is_logged("raft-write-timeout increased to minimum value: 5s"), "{kind:?}");
        assert!(!is_logged("raft-read-timeout increased"), "{kind:?}");
    }
}

/// Members compare their data after each compaction. One of them has been tampered with.
#[test]
fn a_compaction_reveals_a_corrupt_member() {
    let flags = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=200ms"];
    for kind in BOTH {
        let Some(mut cluster) = Cluster::start_with(kind, 3, &[STEADY_WITHOUT_FSYNC, flags].concat()) else { continue };
        let client = cluster.client(0);
        client.set("key", b"1");
        let revision = client.set("key", b"2");
        compact(&client, revision);
        let is_checked = |member: &Member| !lines(member, "successfully checked hash on whole cluster").is_empty();
        eventually(&format!("{kind:?} checks a compaction"), || cluster.members.iter().any(is_checked));
        if kind != Kind::Lockstepd {
            continue;
        }

        let member = &mut cluster.members[2];
        member.terminate();
        let disk = Arc::new(RealDisk::new(&member.data_dir).unwrap());
        let (mut store, mut backend) = Store::open(disk, STORE_PATH, Options::default()).unwrap();
        store.write().put(b"key".to_vec().into(), b"tampered".to_vec().into(), 0);
        backend.commit(&store.seal().expect("a change")).expect("a commit");
        drop((store, backend));
        member.spawn();
        member.wait_ready();
        let revision = client.set("key", b"3");
        compact(&client, revision);
        let list = AlarmRequest { action: AlarmAction::Get as i32, ..Default::default() };
        let alarms = || client.alarm(list).expect("the alarms").alarms;
        eventually("an alarm", || !alarms().is_empty());
        let id = cluster.member_id(2);
        let raised: Vec<(u64, AlarmType)> = alarms().iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect();
        assert_eq!(raised, [(id, AlarmType::Corrupt)]);
    }
}

/// During a defragmentation, gRPC's health service reports that the member does not serve requests.
#[test]
fn health_changes_during_a_defragmentation() {
    for kind in BOTH {
        let flags = ["--feature-gates=StopGRPCServiceOnDefrag=true", "--unsafe-no-fsync"];
        let Some(cluster) = Cluster::start_with(kind, 1, &flags) else { continue };
        let (client, member) = (cluster.client(0), &cluster.members[0]);
        for n in 0..16 {
            client.set(format!("big{n}"), noise(1_000_000));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let statuses = runtime.block_on(async {
            let channel = Endpoint::from_shared(member.client_url()).unwrap().connect().await.unwrap();
            let watched = HealthClient::new(channel).watch(HealthCheckRequest::default()).await.unwrap();
            let mut watched = watched.into_inner();
            let mut next = async || watched.message().await.unwrap().map(|m: HealthCheckResponse| m.status());
            let first = next().await;
            let defragment = std::thread::spawn(move || client.defragment(DefragmentRequest {}));
            // etcd may be done before it has sent the first change.
            let changed = if kind == Kind::Lockstepd { [next().await, next().await] } else { [None; 2] };
            defragment.join().unwrap().expect("a defragmentation");
            (first, changed)
        });
        assert_eq!(statuses.0, Some(ServingStatus::Serving));
        if kind == Kind::Lockstepd {
            assert_eq!(statuses.1, [Some(ServingStatus::NotServing), Some(ServingStatus::Serving)]);
        }
        let logged = lines(member, "grpc service status changed");
        let logged: Vec<&Value> = logged.iter().map(|line| &line["status"]).collect();
        assert!(logged.ends_with(&[&"NOT_SERVING".into(), &"SERVING".into()]), "{kind:?}: {logged:?}");
    }
}

/// `SetMemberLocalAddr`: a member connects to others from its advertised address.
#[test]
fn a_member_chooses_the_advertised_address() {
    let peers = "http://localhost:7,http://127.0.0.1:7,http://[::1]:7,http://192.0.2.7:7,http://192.0.2.8:7";
    let cluster = peers.split(',').map(|url| format!("default={url}")).collect::<Vec<_>>().join(",");
    let (peers, cluster) = (format!("--initial-advertise-peer-urls={peers}"), format!("--initial-cluster={cluster}"));
    let flags = [&FREE[..], &["--feature-gates=SetMemberLocalAddr=true", &peers, &cluster]].concat();
    for kind in BOTH {
        let Some(program) = kind.program() else { continue };
        let dir = tempfile::tempdir().unwrap();
        let mut running = start(command(&program, dir.path(), &flags, &[]));
        assert_eq!(running.line("setting member local address")["LocalAddr"], "192.0.2.7", "{kind:?}");
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::of(&listener.local_addr().unwrap().to_string(), false);
        let dialer = |local: &str| Dialer { local_address: Some(local.parse().unwrap()), ..Dialer::default() };
        let _stream = dialer("127.0.0.2").dial(&address, Protocol::Http1).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1.ip().to_string(), "127.0.0.2");
        let error = dialer("::1").dial(&address, Protocol::Http1).await.unwrap_err().to_string();
        assert_eq!(error, "dial tcp ::1->127.0.0.1: no suitable address found");
    });
}
