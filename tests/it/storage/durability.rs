//! Acknowledged writes are durable. The tests run real processes that have a slow or failing fsync or a full disk,
//! or that are killed at any time.
//!
//! The tests work with any program that accepts etcd's flags; `LOCKSTEP_DURABILITY_SERVER=PATH` selects the
//! program. etcd 3.5.1 fails these tests: a single member answers before its fsync (etcd #14370).

mod damaged_page;
mod defragmented;
mod expendable;
mod full_disk;
mod large_requests;
mod process;
mod slow_disk;

use lockstep::member::boot::WAL_DIR;
use lockstep::os::disk::RealDisk;
use lockstep::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep::proto::etcdserverpb::kv_client::KvClient;
use lockstep::proto::etcdserverpb::lease_client::LeaseClient;
use lockstep::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use lockstep::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    request_op,
};
use lockstep::proto::v3lockpb::lock_client::LockClient;
use lockstep::proto::v3lockpb::{LockRequest, UnlockRequest};
use lockstep::wal::Wal;
use process::{Member, members, works};
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::util::soak;

type Kv = KvClient<Channel>;

/// The server under test.
fn server() -> Option<PathBuf> {
    match std::env::var_os("LOCKSTEP_DURABILITY_SERVER") {
        Some(path) => Some(PathBuf::from(path)),
        None => Some(PathBuf::from(env!("CARGO_BIN_EXE_lockstepd"))),
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

fn channel(endpoint: &str, timeout: Duration) -> Channel {
    let endpoint = Endpoint::from_shared(endpoint.to_string()).expect("a URL");
    endpoint.connect_timeout(Duration::from_secs(1)).timeout(timeout).connect_lazy()
}

async fn put(kv: &mut Kv, key: impl Into<String>, value: impl Into<Vec<u8>>) -> Result<i64, Status> {
    let (key, value) = (key.into().into(), value.into().into());
    let answer = kv.put(PutRequest { key, value, ..Default::default() }).await?;
    Ok(answer.into_inner().header.expect("a header").revision)
}

/// Waits until the member answers a linearizable read.
async fn wait_up(member: &mut Member) -> Kv {
    let mut kv = KvClient::new(channel(&member.endpoint, Duration::from_secs(5)));
    let deadline = Instant::now() + Duration::from_secs(40);
    loop {
        let Err(why) = kv.range(RangeRequest { key: "up".into(), ..Default::default() }).await else { return kv };
        if let Some(status) = member.ended(Duration::ZERO) {
            panic!("the server stopped while it started ({status}):\n{}", member.log_end());
        }
        assert!(Instant::now() < deadline, "{} is not up: {why}\n{}", member.endpoint, member.log_end());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns every key with the prefix, with the key's value and mod revision.
async fn read_all(kv: &mut Kv, prefix: &str) -> Result<BTreeMap<String, (Vec<u8>, i64)>, Status> {
    let mut all = BTreeMap::new();
    let mut key = prefix.as_bytes().to_vec();
    let mut range_end = key.clone();
    *range_end.last_mut().expect("a prefix") += 1;
    loop {
        let range = RangeRequest {
            key: key.clone().into(),
            range_end: range_end.clone().into(),
            limit: 5000,
            ..Default::default()
        };
        let answer = kv.range(range).await?.into_inner();
        for kv in &answer.kvs {
            let name = String::from_utf8(kv.key.to_vec()).expect("our keys are text");
            all.insert(name, (kv.value.to_vec(), kv.mod_revision));
        }
        let Some(last) = answer.kvs.last().filter(|_| answer.more) else { return Ok(all) };
        key = [&last.key[..], &[0]].concat();
    }
}

/// Returns a command that runs the server under strace and traces only syncs. `-D` makes the server, not strace,
/// the child process of the test.
fn strace(inject: &str) -> [&str; 10] {
    ["strace", "-D", "-f", "--seccomp-bpf", "-qqq", "-o", "/dev/null", "-e", "trace=fdatasync,fsync", inject]
}

fn strace_works() -> bool {
    works(&["strace", "-D", "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fdatasync", "true"])
}

#[test]
fn no_write_of_a_single_member_is_answered_before_its_fsync() {
    let Some(program) = server().filter(|_| strace_works()) else { return };
    const DELAY: Duration = Duration::from_millis(500);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut member = members(&program, 1, folder.path()).remove(0);
    member.start(&strace("--inject=fdatasync,fsync:delay_exit=500000"));
    runtime().block_on(async {
        let kv = wait_up(&mut member).await;
        type Write = fn(Kv, i64) -> std::pin::Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;
        let put_one: Write = |mut kv, n| Box::pin(async move { put(&mut kv, format!("k{n}"), "v").await.map(drop) });
        let transact: Write = |mut kv, n| Box::pin(async move { kv.txn(txn(n)).await.map(drop) });
        let delete: Write = |mut kv, n| {
            let request = DeleteRangeRequest { key: format!("k{n}").into(), ..Default::default() };
            Box::pin(async move { kv.delete_range(request).await.map(drop) })
        };
        let table = [("put", put_one), ("txn", transact), ("delete", delete)];
        // Each kind of write is sent several times, first one after another and then concurrently, because a server
        // may answer early only sometimes.
        for round in 0..2 {
            for (name, write) in table {
                let start = Instant::now();
                write(kv.clone(), round).await.expect(name);
                assert!(start.elapsed() >= DELAY, "a {name} was answered after {:?}", start.elapsed());
            }
        }
        let at_once =
            (0..4).flat_map(|n| table.map(|(name, write)| (name, write(kv.clone(), n)))).map(|(name, done)| {
                tokio::spawn(async move {
                    let start = Instant::now();
                    done.await.expect(name);
                    (name, start.elapsed())
                })
            });
        for task in at_once.collect::<Vec<_>>() {
            let (name, took) = task.await.expect("the task");
            assert!(took >= DELAY, "a {name} among others was answered after {took:?}");
        }
    });
}

/// While one fsync takes longer than a request may, a call for a lock keeps waiting, and so it keeps its place.
#[test]
fn a_call_for_a_lock_outlasts_a_slow_fsync() {
    let Some(program) = server().filter(|_| strace_works()) else { return };
    const TIMEOUT: Duration = Duration::from_millis(5_400);
    const CALLS: i64 = 60;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut member = members(&program, 1, folder.path()).remove(0);
    member.add_flags(&["--heartbeat-interval=20", "--election-timeout=200"]);
    // strace counts the syncs of each thread separately. There is one for each lease and one for each call, so the slow
    // one belongs to a call.
    member.start(&strace("--inject=fdatasync:delay_enter=6500000:when=90"));
    runtime().block_on(async {
        let mut kv = wait_up(&mut member).await;
        let channel = channel(&member.endpoint, Duration::from_secs(60));
        for id in 1..=CALLS {
            let request = LeaseGrantRequest { ttl: 600, id };
            LeaseClient::new(channel.clone()).lease_grant(request).await.expect("a lease");
        }
        let locks = LockClient::new(channel);
        let mut calls = Vec::new();
        let mut longest = Duration::ZERO;
        for lease in 1..=CALLS {
            let (mut locks, began) = (locks.clone(), Instant::now());
            calls.push(tokio::spawn(async move { locks.lock(LockRequest { name: b"l".to_vec(), lease }).await }));
            while read_all(&mut kv, "l/").await.expect("a read needs no fsync").len() < calls.len() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            longest = longest.max(began.elapsed());
        }
        assert!(longest > TIMEOUT, "the slowest fsync took {longest:?}");
        let first = calls.remove(0).await.expect("a task").expect("the first call gets the lock").into_inner();
        for call in &mut calls {
            assert!(!call.is_finished(), "a call has not waited for the lock: {:?}", call.await);
        }
        locks.clone().unlock(UnlockRequest { key: first.key }).await.expect("an answer");
        calls.remove(0).await.expect("a task").expect("the next call gets the lock");
    });
}

/// A txn that writes in both cases: if the key exists, and if it does not.
fn txn(n: i64) -> TxnRequest {
    let write = |value: String| {
        let put = PutRequest { key: format!("k{n}").into(), value: value.into(), ..Default::default() };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    let compare = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Version.into(),
        key: format!("k{n}").into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Default::default()
    };
    TxnRequest { compare: vec![compare], success: vec![write("there".into())], failure: vec![write("new".into())] }
}

#[test]
fn after_a_failed_fsync_nothing_is_acknowledged() {
    let Some(program) = server().filter(|_| strace_works()) else { return };
    // strace counts the syncs of each thread separately. In the first case, the 30th sync of a thread and all later
    // ones fail. This is late enough for the log thread to start. In the second case, they fail from the 75th on,
    // which is late enough for the other threads to start, too.
    for inject in ["--inject=fdatasync,fsync:error=EIO:when=30+", "--inject=fdatasync,fsync:error=EIO:when=75+"] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut member = members(&program, 1, folder.path()).remove(0);
        member.start(&strace(inject));
        let acknowledged = runtime().block_on(write_until_it_breaks(&mut member, 100));
        let status = member.ended(Duration::from_secs(10));
        let status = status.unwrap_or_else(|| panic!("{inject}: the server keeps running:\n{}", member.log_end()));
        assert!(!status.success(), "{inject}: the server exited with success");
        assert_explained(&member, "input/output error", "sync");
        check_after_restart(&mut member, &acknowledged);
    }
}

/// Puts until one put fails, and checks that no later put succeeds. Returns the revisions of the acknowledged puts:
/// the revision at index n belongs to the key with number n.
async fn write_until_it_breaks(member: &mut Member, value_size: usize) -> Vec<i64> {
    let mut kv = wait_up(member).await;
    let mut acknowledged = Vec::new();
    loop {
        let value = vec![b'v'; value_size];
        match put(&mut kv, format!("k/{:06}", acknowledged.len()), value).await {
            Ok(revision) => acknowledged.push(revision),
            Err(_) => break,
        }
        assert!(acknowledged.len() < 5000, "5000 writes, and none of them failed");
    }
    assert!(!acknowledged.is_empty(), "not one write was acknowledged:\n{}", member.log_end());
    let until = Instant::now() + Duration::from_secs(2);
    while Instant::now() < until {
        let mut kv = KvClient::new(channel(&member.endpoint, Duration::from_millis(500)));
        let late = put(&mut kv, "late", "v").await;
        assert!(late.is_err(), "acknowledged after a failure:\n{}", member.log_end());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    acknowledged
}

/// Checks that one line of the log names the error. For lockstepd, this line must also name the failed operation
/// and the file or directory.
fn assert_explained(member: &Member, error: &str, doing: &str) {
    let log = member.log().to_lowercase();
    let folder = member.dir.display().to_string().to_lowercase();
    let mut wanted = vec![error];
    if member.program.ends_with("lockstepd") {
        wanted.extend([doing, &folder]);
    }
    let explained = log.lines().any(|line| wanted.iter().all(|word| line.contains(word)));
    assert!(explained, "no line of the log says {wanted:?}:\n{}", member.log_end());
}

fn check_after_restart(member: &mut Member, acknowledged: &[i64]) {
    member.start(&[]);
    runtime().block_on(async {
        let mut kv = wait_up(member).await;
        for (number, revision) in acknowledged.iter().enumerate() {
            let key = format!("k/{number:06}");
            let range = RangeRequest { key: key.clone().into(), ..Default::default() };
            let answer = kv.range(range).await.expect("read after the restart").into_inner();
            let found = answer.kvs.first().map(|kv| kv.mod_revision);
            assert_eq!(found, Some(*revision), "{key} was acknowledged:\n{}", member.log_end());
        }
    });
    member.kill();
}

/// What the writers and the test share. `acknowledged` has the revision of each acknowledged key. A write without a
/// response is not listed, because it may or may not have been executed.
#[derive(Default)]
struct Ledger {
    acknowledged: Mutex<BTreeMap<String, i64>>,
    paused: AtomicBool,
    stopped: AtomicBool,
    /// For each writer, whether it has noticed `paused` and waits.
    idle: [AtomicBool; WRITERS],
}

const WRITERS: usize = 6;

#[test]
fn a_killed_cluster_loses_nothing_acknowledged() {
    let Some(program) = server() else { return };
    let rounds = soak::number("LOCKSTEP_KILL_ROUNDS", soak::fixed_or(5, 25));
    // The rounds of the fixed seed kill one member, two, and all three.
    let mut random = ChaCha8Rng::seed_from_u64(soak::seed(1));
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut cluster = members(&program, 3, folder.path());
    cluster.iter_mut().for_each(|member| member.start(&[]));
    let endpoints: Vec<_> = cluster.iter().map(|member| member.endpoint.clone()).collect();
    runtime().block_on(async {
        for member in &mut cluster {
            wait_up(member).await;
        }
        let ledger = Arc::new(Ledger::default());
        let writers: Vec<_> =
            (0..WRITERS).map(|writer| tokio::spawn(write(writer, endpoints.clone(), ledger.clone()))).collect();
        for round in 1..=rounds {
            tokio::time::sleep(Duration::from_millis(200 + random.next_u64() % 800)).await;
            let victims = victims(&mut random);
            for &victim in &victims {
                cluster[victim].kill();
            }
            tokio::time::sleep(Duration::from_millis(random.next_u64() % 1500)).await;
            for &victim in &victims {
                cluster[victim].start(&[]);
            }
            for member in &mut cluster {
                wait_up(member).await;
            }
            let acknowledged = check_cluster(&mut cluster, &ledger).await;
            println!("round {round}: killed {victims:?}, {acknowledged} acknowledged writes are there");
        }
        ledger.stopped.store(true, Ordering::SeqCst);
        for writer in writers {
            writer.await.expect("a writer");
        }
        assert!(ledger.acknowledged.lock().expect("the ledger").len() as u64 > 20 * rounds, "hardly any load");
    });
}

/// Picks one member, two, or all of them.
fn victims(random: &mut ChaCha8Rng) -> Vec<usize> {
    let first = (random.next_u64() % 3) as usize;
    match random.next_u64() % 4 {
        0 | 1 => vec![first],
        2 => vec![first, (first + 1) % 3],
        _ => vec![0, 1, 2],
    }
}

/// Puts keys that no other writer uses, one after another, and continues at the next member when a put fails.
async fn write(writer: usize, endpoints: Vec<String>, ledger: Arc<Ledger>) {
    let clients: Vec<_> =
        endpoints.iter().map(|endpoint| KvClient::new(channel(endpoint, Duration::from_secs(2)))).collect();
    let mut at = writer;
    for n in 0u64.. {
        while ledger.paused.load(Ordering::SeqCst) {
            ledger.idle[writer].store(true, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        ledger.idle[writer].store(false, Ordering::SeqCst);
        if ledger.stopped.load(Ordering::SeqCst) {
            return;
        }
        let key = format!("w/{writer}/{n:08}");
        match put(&mut clients[at % clients.len()].clone(), key.clone(), key.clone()).await {
            Ok(revision) => drop(ledger.acknowledged.lock().expect("the ledger").insert(key, revision)),
            Err(_) => {
                at += 1;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

/// Checks that every member has every acknowledged write at its revision, and that the members' hashes are equal.
/// Returns the number of writes.
async fn check_cluster(cluster: &mut [Member], ledger: &Ledger) -> usize {
    ledger.paused.store(true, Ordering::SeqCst);
    while !ledger.idle.iter().all(|idle| idle.load(Ordering::SeqCst)) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let acknowledged = ledger.acknowledged.lock().expect("the ledger").clone();
    let mut mark = KvClient::new(channel(&cluster[0].endpoint, Duration::from_secs(10)));
    let revision = put(&mut mark, "mark", "v").await.expect("a write while all members are up");
    let mut hashes = Vec::new();
    for member in cluster.iter() {
        let mut kv = KvClient::new(channel(&member.endpoint, Duration::from_secs(10)));
        let found = read_all(&mut kv, "w/").await.expect("a linearizable read");
        for (key, revision) in &acknowledged {
            let expected = (key.as_bytes().to_vec(), *revision);
            let end = || member.log_end();
            assert_eq!(found.get(key), Some(&expected), "{key} was acknowledged; {}:\n{}", member.endpoint, end());
        }
        let mut maintenance = MaintenanceClient::new(channel(&member.endpoint, Duration::from_secs(10)));
        let hash = maintenance.hash_kv(HashKvRequest { revision }).await.expect("HashKV").into_inner();
        hashes.push((hash.hash, hash.compact_revision));
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "HashKV at revision {revision}: {hashes:?}");
    // Clears the flags while all writers are idle, so that the next check does not see a flag from this one.
    ledger.idle.iter().for_each(|idle| idle.store(false, Ordering::SeqCst));
    ledger.paused.store(false, Ordering::SeqCst);
    acknowledged.len()
}

/// A first boot that crashes between the creation of the log and its first entries leaves an empty log. The next
/// boot takes the initial members from the flags and completes the bootstrap.
#[test]
fn the_next_boot_completes_a_crashed_bootstrap() {
    let Some(program) = server() else { return };
    let scratch = tempfile::tempdir().expect("a folder");
    let mut member = members(&program, 1, scratch.path()).remove(0);
    let runtime = runtime();
    member.start(&[]);
    runtime.block_on(wait_up(&mut member));
    member.kill();

    // Recreates the data directory as such a crash leaves it, with the metadata of this member.
    let open_disk = || Arc::new(RealDisk::new(&member.dir).expect("the data directory"));
    let (wal, _) = Wal::open(open_disk(), WAL_DIR, Default::default(), 0).expect("a whole log");
    let metadata = wal.metadata();
    drop(wal);
    std::fs::remove_dir_all(&member.dir).expect("the member is stopped");
    std::fs::create_dir_all(&member.dir).expect("a folder");
    drop(Wal::create(open_disk(), WAL_DIR, metadata, Default::default()).expect("a new log"));

    member.start(&[]);
    let mut kv = runtime.block_on(wait_up(&mut member));
    runtime.block_on(put(&mut kv, "k", "v")).expect("a member that works");
    member.kill();
}
