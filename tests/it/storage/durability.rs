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
mod slow_disk;

use lockstep::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep::proto::etcdserverpb::kv_client::KvClient;
use lockstep::proto::etcdserverpb::lease_client::LeaseClient;
use lockstep::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use lockstep::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, PutRequest, PutResponse, RangeRequest, RequestOp,
    TxnRequest, request_op,
};
use lockstep::proto::v3lockpb::lock_client::LockClient;
use lockstep::proto::v3lockpb::{LockRequest, UnlockRequest};
use lockstep_core::member::boot::WAL_DIR;
use lockstep_core::wal::Wal;
use lockstep_host::os::disk::RealDisk;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::util::cluster::{Cluster, Kind, Member, STEADY};
use crate::util::leadership::Leadership;
use crate::util::request::{get, put};
use crate::util::skip::skip;
use crate::util::soak;
use crate::util::volume::run;
use crate::util::wait::{PATIENCE, eventually_async};

type Kv = KvClient<Channel>;

/// Prepares members of the server under test, without starting them.
fn prepare(count: usize) -> Cluster {
    let flags: &[&str] = if count == 1 { &["--heartbeat-interval=100", STEADY] } else { &[] };
    let mut cluster = Cluster::prepare(Kind::Lockstepd, count, flags).expect("lockstepd is built");
    if let Some(program) = std::env::var_os("LOCKSTEP_DURABILITY_SERVER") {
        cluster.members.iter_mut().for_each(|member| member.run_as(program.as_ref()));
    }
    cluster
}

fn revision_of(response: tonic::Response<PutResponse>) -> i64 {
    response.into_inner().header.expect("a header").revision
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

fn channel(endpoint: &str, timeout: Duration) -> Channel {
    let endpoint = Endpoint::from_shared(endpoint.to_string()).expect("a URL");
    endpoint.timeout(timeout).connect_lazy()
}

/// Waits until the member answers a linearizable read.
async fn wait_up(member: &mut Member) -> Kv {
    let mut kv = KvClient::new(channel(&member.client_url(), PATIENCE));
    eventually_async("the member answers a read", async || {
        assert_eq!(member.process().exit_status(), None, "the server stopped while it started");
        kv.range(get("up")).await
    })
    .await;
    kv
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
    let works = run(&["strace", "-D", "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fdatasync", "true"]);
    if !works {
        skip("strace is missing, or may not trace here");
    }
    works
}

#[test]
fn no_write_of_a_single_member_is_answered_before_its_fsync() {
    if !strace_works() {
        return;
    }
    const DELAY: Duration = Duration::from_millis(500);
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    member.run_under(&strace("--inject=fdatasync,fsync:delay_exit=500000"));
    member.spawn();
    runtime().block_on(async {
        let kv = wait_up(member).await;
        type Write = fn(Kv, i64) -> std::pin::Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;
        let put_one: Write = |mut kv, n| Box::pin(async move { kv.put(put(format!("k{n}"), "v")).await.map(drop) });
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
    if !strace_works() {
        return;
    }
    const TIMEOUT: Duration = Duration::from_millis(5_400);
    const CALLS: i64 = 60;
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    member.add_flags(&["--heartbeat-interval=20", "--election-timeout=200"]);
    // strace counts the syncs of each thread separately. There is one for each lease and one for each call, so the slow
    // one belongs to a call.
    member.run_under(&strace("--inject=fdatasync:delay_enter=6500000:when=90"));
    member.spawn();
    runtime().block_on(async {
        let mut kv = wait_up(member).await;
        let channel = channel(&member.client_url(), PATIENCE);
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
            eventually_async("the call has written its key", async || {
                read_all(&mut kv, "l/").await.expect("a read needs no fsync").len() >= calls.len()
            })
            .await;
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
    if !strace_works() {
        return;
    }
    // strace counts the syncs of each thread separately. In the first case, the 30th sync of a thread and all later
    // ones fail. This is late enough for the log thread to start. In the second case, they fail from the 75th on,
    // which is late enough for the other threads to start, too.
    for inject in ["--inject=fdatasync,fsync:error=EIO:when=30+", "--inject=fdatasync,fsync:error=EIO:when=75+"] {
        let mut cluster = prepare(1);
        let member = &mut cluster.members[0];
        member.run_under(&strace(inject));
        member.spawn();
        let acknowledged = runtime().block_on(write_until_it_breaks(member, 100));
        let status = member.wait_end();
        assert!(!status.success(), "{inject}: the server exited with success");
        assert_explained(member, "input/output error", "sync");
        check_after_restart(member, &acknowledged);
    }
}

/// Puts until one put fails, and checks that no later put succeeds. Returns the revisions of the acknowledged puts:
/// the revision at index n belongs to the key with number n.
async fn write_until_it_breaks(member: &mut Member, value_size: usize) -> Vec<i64> {
    let mut kv = wait_up(member).await;
    let mut acknowledged = Vec::new();
    loop {
        let value = vec![b'v'; value_size];
        match kv.put(put(format!("k/{:06}", acknowledged.len()), value)).await.map(revision_of) {
            Ok(revision) => acknowledged.push(revision),
            Err(_) => break,
        }
        assert!(acknowledged.len() < 5000, "5000 writes, and none of them failed");
    }
    assert!(!acknowledged.is_empty(), "not one write was acknowledged");
    eventually_async("the server stops", async || {
        let mut kv = KvClient::new(channel(&member.client_url(), Duration::from_millis(500)));
        assert!(kv.put(put("late", "v")).await.is_err(), "acknowledged after a failure");
        member.process().exit_status()
    })
    .await;
    acknowledged
}

/// Checks that one line of the log names the error. For lockstepd, this line must also name the failed operation
/// and the file or directory.
fn assert_explained(member: &Member, error: &str, doing: &str) {
    let log = member.log().to_lowercase();
    let folder = member.data_dir.display().to_string().to_lowercase();
    let mut wanted = vec![error];
    if member.runs(Kind::Lockstepd) {
        wanted.extend([doing, &folder]);
    }
    let explained = log.lines().any(|line| wanted.iter().all(|word| line.contains(word)));
    assert!(explained, "no line of the log says {wanted:?}");
}

fn check_after_restart(member: &mut Member, acknowledged: &[i64]) {
    member.run_under(&[]);
    member.spawn();
    runtime().block_on(async {
        let mut kv = wait_up(member).await;
        for (number, revision) in acknowledged.iter().enumerate() {
            let key = format!("k/{number:06}");
            let range = RangeRequest { key: key.clone().into(), ..Default::default() };
            let answer = kv.range(range).await.expect("read after the restart").into_inner();
            let found = answer.kvs.first().map(|kv| kv.mod_revision);
            assert_eq!(found, Some(*revision), "{key} was acknowledged");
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
    let rounds = soak::number("LOCKSTEP_KILL_ROUNDS", soak::fixed_or(5, 25));
    // The rounds of the fixed seed kill one member, two, and all three.
    let mut random = ChaCha8Rng::seed_from_u64(soak::seed(1));
    let mut cluster = prepare(3);
    cluster.members.iter_mut().for_each(|member| member.spawn());
    let endpoints: Vec<_> = cluster.members.iter().map(|member| member.client_url()).collect();
    runtime().block_on(async {
        for member in &mut cluster.members {
            wait_up(member).await;
        }
        let ledger = Arc::new(Ledger::default());
        let writers: Vec<_> =
            (0..WRITERS).map(|writer| tokio::spawn(write(writer, endpoints.clone(), ledger.clone()))).collect();
        let count = || ledger.acknowledged.lock().expect("the ledger").len();
        for round in 1..=rounds {
            let before = count();
            eventually_async("the cluster is under load", async || count() > before + 20).await;
            tokio::time::sleep(Duration::from_millis(200 + random.next_u64() % 800)).await;
            let victims = victims(&mut random);
            for &victim in &victims {
                cluster.members[victim].kill();
            }
            tokio::time::sleep(Duration::from_millis(random.next_u64() % 1500)).await;
            for &victim in &victims {
                cluster.members[victim].spawn();
            }
            for member in &mut cluster.members {
                wait_up(member).await;
            }
            let acknowledged = check_cluster(&cluster.members, &ledger).await;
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
        match clients[at % clients.len()].clone().put(put(&key, &key)).await.map(revision_of) {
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
async fn check_cluster(members: &[Member], ledger: &Ledger) -> usize {
    ledger.paused.store(true, Ordering::SeqCst);
    eventually_async("the writers pause", async || ledger.idle.iter().all(|idle| idle.load(Ordering::SeqCst))).await;
    let acknowledged = ledger.acknowledged.lock().expect("the ledger").clone();
    let mut mark = KvClient::new(channel(&members[0].client_url(), PATIENCE));
    let revision = revision_of(
        eventually_async("a write", async || {
            let before = Leadership::at(&members[0].client_url());
            before.check(mark.put(put("mark", "v")).await)
        })
        .await,
    );
    let mut hashes = Vec::new();
    for member in members {
        let mut kv = KvClient::new(channel(&member.client_url(), PATIENCE));
        let found = eventually_async("a linearizable read", async || {
            let before = Leadership::at(&member.client_url());
            before.check(read_all(&mut kv, "w/").await)
        })
        .await;
        for (key, revision) in &acknowledged {
            let expected = (key.as_bytes().to_vec(), *revision);
            assert_eq!(found.get(key), Some(&expected), "{key} was acknowledged; {}", member.name);
        }
        let mut maintenance = MaintenanceClient::new(channel(&member.client_url(), PATIENCE));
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
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    let runtime = runtime();
    member.spawn();
    runtime.block_on(wait_up(member));
    member.kill();

    // Recreates the data directory as such a crash leaves it, with the metadata of this member.
    let open_disk = || Arc::new(RealDisk::new(&member.data_dir).expect("the data directory"));
    let (wal, _) = Wal::open(open_disk(), WAL_DIR, Default::default(), 0).expect("a whole log");
    let metadata = wal.metadata();
    drop(wal);
    std::fs::remove_dir_all(&member.data_dir).expect("the member is stopped");
    std::fs::create_dir_all(&member.data_dir).expect("a folder");
    drop(Wal::create(open_disk(), WAL_DIR, metadata, Default::default()).expect("a new log"));

    member.spawn();
    let mut kv = runtime.block_on(wait_up(member));
    runtime.block_on(kv.put(put("k", "v"))).expect("a member that works");
    member.kill();
}
