//! Saves and restores snapshots between Lockstep and two releases of etcd, with the commands that operators use.
//! Also tests which files and flags are refused, and that a refused restore leaves no files.

use std::io::Read;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};

use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use lockstep::proto::mvccpb::KeyValue;
use lockstep_core::interop::etcd;
use lockstep_ctl::offline::file::Snapshot;
use sha2::{Digest, Sha256};

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::http2::{Frames, grpc_call, grpc_head};
use crate::util::oracle::Etcd;
use crate::util::process::{Ended, lockstepctl};
use crate::util::request::put;
use crate::util::soak;
use crate::util::wait::eventually;

#[test]
fn keys_leases_and_hashes_survive_restores_between_etcd_and_lockstep() {
    let stops = [Kind::Etcd(Etcd::V34), Kind::Lockstepd, Kind::Etcd(Etcd::V35), Kind::Lockstepd];
    let Some(mut cluster) = Cluster::start(stops[0], 1) else { return };
    fill(&cluster.client(0), soak::fixed_or(10_000, 100_000));
    for (at, kind) in (1..).zip(stops.into_iter().skip(1)) {
        let before = State::of(&cluster.client(0));
        let file = save(&cluster);
        let Some(mut next) = Cluster::prepare(kind, 1, &[]) else { return };
        restore(&next, &file);
        next.members[0].spawn();
        next.members[0].wait_ready();
        let client = next.client(0);
        assert!(State::of(&client) == before, "stop {at}: {:?} after {:?}", kind, cluster.kind);
        // Each server continues with writes of its own.
        fill(&client, 100);
        assert!(State::of(&client).revision > before.revision);
        cluster = next;
    }
}

/// The state that must be the same before and after a restore.
#[derive(Debug, PartialEq)]
pub struct State {
    pub revision: i64,
    pub hash: u32,
    pub kvs: Vec<KeyValue>,
    /// Id, granted TTL, and number of keys.
    pub leases: Vec<(i64, i64, usize)>,
}

impl State {
    pub fn of(client: &Client) -> State {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let answer = client.range(all).expect("a range");
        let mut leases: Vec<_> = client
            .lease_leases(LeaseLeasesRequest {})
            .expect("leases")
            .leases
            .iter()
            .map(|lease| LeaseTimeToLiveRequest { id: lease.id, keys: true })
            .map(|request| client.lease_time_to_live(request).expect("a lease"))
            .map(|lease| (lease.id, lease.granted_ttl, lease.keys.len()))
            .collect();
        leases.sort_unstable();
        State {
            revision: answer.header.expect("a header").revision,
            hash: client.hash_kv(HashKvRequest { revision: 0 }).expect("a hash").hash,
            kvs: answer.kvs,
            leases,
        }
    }
}

/// Writes keys, some with leases, overwrites and deletes some, compacts, and writes more.
pub fn fill(client: &Client, count: usize) {
    let write = |key: String, value: String, lease| {
        let put = PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let granted = client.lease_grant(LeaseGrantRequest { id: 0, ttl: 9_000 }).expect("a lease").id;
    for round in 0..2 {
        for batch in (0..count / (1 + round)).step_by(100) {
            let one = |at: usize| {
                write(format!("key{at:07}"), "v".repeat(at % 40), if at.is_multiple_of(10) { granted } else { 0 })
            };
            let success = (batch..batch + 100).map(one).collect();
            client.txn(TxnRequest { success, ..Default::default() }).expect("a txn");
        }
        let gone =
            DeleteRangeRequest { key: "key0000020".into(), range_end: "key0000040".into(), ..Default::default() };
        client.delete_range(gone).expect("a deletion");
        let revision = client.put(put("between", "a value")).expect("a put").header.expect("a header").revision;
        if round == 0 {
            client.compact(CompactionRequest { revision, physical: true }).expect("a compaction");
        }
    }
}

/// Saves a snapshot with the server's own client.
pub fn save(cluster: &Cluster) -> PathBuf {
    let path = cluster.dir().join("saved.db");
    let program = match cluster.kind {
        Kind::Etcd(release) => release.program("etcdctl").expect("its server is installed"),
        Kind::Lockstepd => lockstepctl(),
    };
    let endpoint = format!("--endpoints={}", cluster.members[0].client_url());
    ok(Command::new(program)
        .env("ETCDCTL_API", "3")
        .args([&endpoint, "--dial-timeout=30s", "snapshot", "save"])
        .arg(&path));
    let mode = |path: &Path| std::fs::metadata(path).expect("a file").permissions().mode() & 0o777;
    assert_eq!(mode(&path), 0o600);
    assert!(!path.with_extension("db.part").exists());
    path
}

/// Restores a snapshot into the data directory of the single member, with the server's own tool. Keeps the revision.
pub fn restore(cluster: &Cluster, file: &Path) {
    let member = &cluster.members[0];
    let mut command = match cluster.kind {
        Kind::Etcd(release) if release != Etcd::V34 => {
            Command::new(release.program("etcdutl").expect("its server is installed"))
        }
        Kind::Etcd(release) => Command::new(release.program("etcdctl").expect("its server is installed")),
        Kind::Lockstepd => Command::new(lockstepctl()),
    };
    let peer = member.peer_url();
    command.env("ETCDCTL_API", "3").args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(&member.data_dir);
    command.args(["--name", &member.name, "--initial-cluster", &format!("{}={peer}", member.name)]);
    command.args((cluster.kind == Kind::Lockstepd).then_some("--keep-revision"));
    let said = ok(command.args(["--initial-advertise-peer-urls", &peer]));
    if cluster.kind == Kind::Lockstepd {
        let lines: Vec<serde_json::Value> =
            said.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let messages: Vec<&str> = lines.iter().filter_map(|line| line["msg"].as_str()).collect();
        assert_eq!(messages, ["restoring snapshot", "added member", "restored snapshot", "made a new cluster"]);
        assert_eq!(lines[0]["data-dir"].as_str(), member.data_dir.to_str());
        assert_eq!(lines[1]["added-peer-peer-urls"][0].as_str(), Some(&*peer));
        modes(&member.data_dir);
    }
}

/// Checks that all directories have mode 0700 and all files 0600.
fn modes(path: &Path) {
    let found = std::fs::metadata(path).expect("it is there");
    let expected = if found.is_dir() { 0o700 } else { 0o600 };
    assert_eq!(found.permissions().mode() & 0o777, expected, "{}", path.display());
    if found.is_dir() {
        std::fs::read_dir(path).expect("a folder").for_each(|entry| modes(&entry.expect("an entry").path()));
    }
}

/// Runs a command that must succeed. Returns its standard error.
fn ok(command: &mut Command) -> String {
    let Output { status, stderr, .. } = command.output().expect("the program runs");
    let said = String::from_utf8_lossy(&stderr).into_owned();
    assert!(status.success(), "{command:?}: {said}");
    said
}

/// A snapshot is sent as blobs of 32 KiB, each with the number of remaining bytes. The last message has the digest
/// of the whole snapshot.
#[test]
fn a_snapshot_is_sent_in_the_same_chunks_as_by_etcd() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V35)] {
        let Some(cluster) = Cluster::start(kind, 1) else { return };
        fill(&cluster.client(0), 3_000);
        let mut answers = cluster.client(0).snapshot().expect("a snapshot");
        let digest = answers.pop().expect("a digest");
        assert_eq!((digest.blob.len(), digest.remaining_bytes), (32, 0), "{kind:?}");
        let total: u64 = answers.iter().map(|answer| answer.blob.len() as u64).sum();
        let mut sent = 0;
        for (at, answer) in (1..).zip(&answers) {
            sent += answer.blob.len() as u64;
            assert_eq!(answer.remaining_bytes, total - sent, "{kind:?}");
            assert!(answer.blob.len() == 32 << 10 || at == answers.len(), "{kind:?}: chunk {at}");
            assert!(answer.header.is_none());
        }
        assert!(total > 100_000 && total.is_multiple_of(4_096), "{total}");
        let whole: Vec<u8> = answers.iter().flat_map(|answer| answer.blob.to_vec()).collect();
        assert_eq!(Sha256::digest(&whole)[..], digest.blob[..], "{kind:?}");
    }
}

/// A snapshot is consistent, however much is written while it is taken.
#[test]
fn writes_continue_while_a_snapshot_is_taken() {
    let cluster = Cluster::lockstep(1, &[]);
    fill(&cluster.client(0), 5_000);
    let written = AtomicUsize::new(0);
    // Only writes during a snapshot count. Eight rounds of seven writes include a compaction.
    let snapshot_beside_writes = |client: &Client| {
        let mut concurrent = 0;
        eventually("writes are acknowledged during snapshots", || {
            let before = written.load(Ordering::Relaxed);
            let chunks = client.snapshot().expect("a snapshot");
            concurrent += written.load(Ordering::Relaxed) - before;
            (concurrent >= 7).then(|| Vec::from_iter(chunks.iter().map(|chunk| &chunk.blob[..])).concat())
        })
    };
    let files = std::thread::scope(|scope| {
        let taking = scope.spawn(|| [(); 8].map(|()| snapshot_beside_writes(&cluster.client(0))));
        let client = cluster.client(0);
        for number in (1..).take_while(|_| !taking.is_finished()) {
            // One txn writes the same value to both keys, so the keys must be equal in every snapshot.
            let write = |key| RequestOp { request: Some(Request::RequestPut(put(key, format!("{number}")))) };
            let both = TxnRequest { success: vec![write("one"), write("other")], ..Default::default() };
            let revision = client.txn(both).expect("a txn").header.expect("a header").revision;
            written.store(number, Ordering::Relaxed);
            if number % 50 == 0 {
                client.compact(CompactionRequest { revision, physical: false }).expect("a compaction");
            }
        }
        taking.join().expect("the snapshots")
    });
    for (at, file) in files.iter().enumerate() {
        let path = cluster.dir().join(format!("{at}.db"));
        std::fs::write(&path, file).expect("a file");
        let Some(mut next) = Cluster::prepare(Kind::Lockstepd, 1, &[]) else { return };
        restore(&next, &path);
        next.members[0].spawn();
        next.members[0].wait_ready();
        let range = |key: &'static str| {
            let request = RangeRequest { key: key.into(), ..Default::default() };
            next.client(0).range(request).expect("a range").kvs.first().map(|kv| (kv.mod_revision, kv.value.clone()))
        };
        assert_eq!(range("one"), range("other"), "snapshot {at}");
    }
}

/// The client grants no flow-control window, so the snapshot cannot end before the writes.
#[test]
fn an_unfinished_snapshot_blocks_no_write() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync", STEADY]);
    let client = cluster.client(0);
    // More than the buffers of a snapshot hold.
    (0..10).for_each(|nth| _ = client.set(format!("k{nth}"), vec![b'v'; 500_000]));
    let mut reader = Frames::connect(&cluster.members[0].client_url(), 0);
    reader.send(&grpc_call(1, &grpc_head("/etcdserverpb.Maintenance/Snapshot", &[]), b""));
    assert!(reader.wait(|state| state.heads.contains_key(&1)), "the snapshot begins");
    cluster.members[0].wait_idle();
    (0..50).for_each(|_| _ = client.set("k0", "new"));
    assert!(reader.inspect(|state| state.resets.is_empty() && state.count_heads("grpc-message") == 0));
}

#[test]
fn status_prints_what_etcdutl_prints() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V34), Kind::Etcd(Etcd::V35), Kind::Etcd(Etcd::V37)] {
        let (Some(etcdutl), Some(cluster)) = (Etcd::V37.program("etcdutl"), Cluster::start(kind, 1)) else { return };
        fill(&cluster.client(0), 300);
        let file = save(&cluster);
        for format in ["simple", "table", "json", "fields", "protobuf"] {
            let run = |program: &Path| {
                let mut command = Command::new(program);
                let output = command.args(["snapshot", "status", "-w", format]).arg(&file).output().expect("it runs");
                (output.status.code(), output.stdout, output.stderr)
            };
            assert_eq!(run(&lockstepctl()), run(&etcdutl), "{kind:?} {format}");
        }
    }
}

/// Targets that are not regular files receive the snapshot's bytes, and are not replaced.
#[test]
fn a_snapshot_goes_into_pipes_and_through_links() {
    let cluster = Cluster::lockstep(1, &[]);
    cluster.members[0].wait_for_version();
    fill(&cluster.client(0), 2_000);
    let expected = std::fs::read(save(&cluster)).expect("a file");
    let dir = cluster.dir();
    let save_to = |path: &Path| {
        let endpoint = format!("--endpoints={}", cluster.members[0].client_url());
        let mut command = Command::new(lockstepctl());
        command.arg(endpoint).args(["snapshot", "save"]).arg(path).output().expect("it runs")
    };
    let kind = |path: &Path| std::fs::symlink_metadata(path).expect("it is there").file_type();
    let node = |name: &str, mode: libc::mode_t, device: libc::dev_t| {
        let path = dir.join(name);
        let c_path = std::ffi::CString::new(path.as_os_str().as_encoded_bytes()).expect("a plain name");
        // SAFETY: `mknod` only reads the path, which ends with a zero byte.
        let made = unsafe { libc::mknod(c_path.as_ptr(), mode | 0o600, device) } == 0;
        made.then_some(path)
    };

    let pipe = node("pipe", libc::S_IFIFO, 0).expect("a pipe");
    let read = std::thread::scope(|scope| {
        let reading = scope.spawn(|| std::fs::read(&pipe).expect("a reader"));
        let said = save_to(&pipe);
        assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
        assert!(String::from_utf8_lossy(&said.stdout).starts_with("Snapshot saved at "));
        reading.join().expect("the reader")
    });
    assert!(read == expected && kind(&pipe).is_fifo());

    // Like `/dev/stdout`, this link refers to the standard output of the process that opens it.
    let stdout = dir.join("stdout");
    std::os::unix::fs::symlink("/proc/self/fd/1", &stdout).expect("a link");
    let said = save_to(&stdout);
    assert!(said.status.success() && said.stdout == expected && kind(&stdout).is_symlink());
    assert!(String::from_utf8_lossy(&said.stderr).contains("\nSnapshot saved at "));

    std::fs::create_dir(dir.join("elsewhere")).expect("a folder");
    std::fs::write(dir.join("elsewhere/old.db"), "an older one").expect("a file");
    for name in ["old.db", "new.db"] {
        let link = dir.join(name);
        std::os::unix::fs::symlink(Path::new("elsewhere").join(name), &link).expect("a link");
        assert!(save_to(&link).status.success() && kind(&link).is_symlink());
        assert!(std::fs::read(dir.join("elsewhere").join(name)).expect("a file") == expected);
    }
    // A backup that was kept as a hard link to the previous file does not change.
    let (one, other) = (dir.join("one.db"), dir.join("other.db"));
    std::fs::write(&one, "an older one").expect("a file");
    std::fs::hard_link(&one, &other).expect("a hard link");
    assert!(save_to(&one).status.success() && std::fs::read(&one).expect("a file") == expected);
    assert_eq!(std::fs::read(&other).expect("a file"), b"an older one");
    if let Some(null) = node("null", libc::S_IFCHR, libc::makedev(1, 3)) {
        assert!(save_to(&null).status.success() && kind(&null).is_char_device());
    }

    let socket = dir.join("socket");
    let _listener = std::os::unix::net::UnixListener::bind(&socket).expect("a socket");
    let circle = dir.join("circle");
    std::os::unix::fs::symlink("circle", &circle).expect("a link");
    let before = std::fs::read_dir(dir).expect("a folder").count();
    for (path, why) in
        [(&*socket, "is a socket"), (dir, "is a directory"), (&*circle, "too many levels of symbolic links")]
    {
        let said = save_to(path);
        let stderr = String::from_utf8_lossy(&said.stderr);
        assert!(said.status.code() == Some(5) && stderr.contains(why), "{}: {stderr}", path.display());
    }
    assert_eq!(std::fs::read_dir(dir).expect("a folder").count(), before);
}

#[test]
fn two_saves_to_one_file_do_not_mix() {
    let cluster = Cluster::lockstep(1, &[]);
    fill(&cluster.client(0), 10);
    let (target, part) = (cluster.dir().join("backup.db"), cluster.dir().join("backup.db.part"));
    std::fs::write(&part, "of the first").expect("a file");
    let first = std::fs::File::open(&part).expect("a file");
    first.lock().expect("a lock");
    let save = || {
        let endpoint = format!("--endpoints={}", cluster.members[0].client_url());
        Command::new(lockstepctl()).arg(endpoint).args(["snapshot", "save"]).arg(&target).output().expect("it runs")
    };
    let said = save();
    assert!(String::from_utf8_lossy(&said.stderr).contains("another command is writing it"), "{said:?}");
    assert_eq!(std::fs::read_to_string(&part).expect("it is there"), "of the first");
    // A child that another test is just starting may have the file open, so closing it would not be enough.
    first.unlock().expect("it is locked");
    let said = save();
    assert!(said.status.success() && target.exists() && !part.exists(), "{said:?}");
}

/// A snapshot is saved into a pipe. If the reader of the pipe stops, or the member is down, the command ends, and
/// its exit code reports the failure.
#[test]
fn a_pipe_that_breaks_fails_the_snapshot() {
    let mut cluster = Cluster::lockstep(1, &[]);
    fill(&cluster.client(0), 20_000);
    let (ctl, dir) = (Ctl::of(&cluster), cluster.dir().to_owned());
    std::os::unix::fs::symlink("/proc/self/fd/1", dir.join("link")).expect("a link");
    let mut save = ctl.command("snapshot save link").spawn().expect("lockstepctl runs");
    save.stdout.take().expect("a pipe").read_exact(&mut [0; 10]).expect("the first bytes");
    let output = save.wait_with_output().expect("lockstepctl ends");
    let (code, said) = (output.status.code(), String::from_utf8_lossy(&output.stderr));
    assert!(code == Some(5) && said.contains("Error: write link: broken pipe"), "{said}");
    cluster.members[0].kill();
    let Ended { code, stderr: said, .. } = ctl.with("ETCDCTL_COMMAND_TIMEOUT", "1s").run("snapshot save link");
    assert!(code == Some(5) && said.contains("Error: context deadline exceeded"), "{said}");
}

#[test]
fn a_refused_restore_leaves_no_files() {
    let cluster = Cluster::lockstep(1, &[]);
    fill(&cluster.client(0), 200);
    let dir = cluster.dir();
    let good = std::fs::read(save(&cluster)).expect("a file");
    let file = |name: &str, bytes: &[u8]| {
        std::fs::write(dir.join(name), bytes).expect("a file");
        name.to_owned()
    };
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;
    let database = &good[..good.len() - 32];
    let mut broken = database.to_vec();
    broken[9 * 4_096..].fill(0xaa);
    std::fs::create_dir_all(dir.join("full/thing")).expect("a folder");
    std::os::unix::fs::symlink("nowhere", dir.join("dangling")).expect("a link");
    let cases = [
        (file("flipped", &flipped), "", "expected sha256 ["),
        ("flipped".into(), "", "]; for the next step, run `lockstepctl doctor`\n"),
        (file("bare", database), "", "snapshot missing hash but --skip-hash-check=false"),
        (file("broken", &broken), "--skip-hash-check", "the etcd database is damaged: page 1"),
        (file("short", &good[..good.len() / 2]), "--skip-hash-check", "the etcd database is damaged"),
        (file("text", b"no database"), "--skip-hash-check", "not an etcd (bbolt) database"),
        (file("good", &good), "--name other", "couldn't find local name \"other\" in the initial cluster"),
        ("good".into(), "--data-dir full", "data-dir \"full\" not empty or could not be read"),
        ("good".into(), "--wal-dir full", "wal-dir \"full\" exists"),
        ("good".into(), "--wal-dir dangling", "wal-dir \"dangling\" exists"),
        ("good".into(), "--data-dir dangling", "data-dir \"dangling\" is a dangling symbolic link"),
        ("good".into(), "--bump-revision 5", "--mark-compacted required if --revision-bump > 0"),
        ("good".into(), "--mark-compacted", "--mark-compacted required if --revision-bump > 0"),
        ("good".into(), "--bump-revision -5 --mark-compacted", "parsing \"-5\": invalid syntax"),
        ("nowhere".into(), "", "open nowhere: no such file or directory"),
        ("full".into(), "", "full is a folder without member/snap/db: give a snapshot"),
    ];
    for (file, flags, expected) in cases {
        let mut command = Command::new(lockstepctl());
        command.current_dir(dir).args(["snapshot", "restore", &file, "--data-dir", "made"]);
        let output = command.args(flags.split_whitespace()).output().expect("it runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(expected), "{file} {flags}: {said}");
        assert!(!dir.join("made").exists() && dir.join("dangling").is_symlink(), "{file} {flags}");
    }
}

#[test]
fn an_interrupted_restore_does_not_start() {
    let Some(mut cluster) = Cluster::prepare(Kind::Lockstepd, 1, &[]) else { return };
    std::fs::create_dir_all(cluster.members[0].data_dir.join("member.restoring/snap")).expect("a folder");
    let member = &mut cluster.members[0];
    member.spawn();
    member.wait_for_log("restoring a snapshot into it was cut short");
}

#[test]
fn a_bumped_revision_is_never_reused() {
    let cluster = Cluster::lockstep(1, &[]);
    fill(&cluster.client(0), 200);
    let before = State::of(&cluster.client(0));
    let file = save(&cluster);
    let Some(mut next) = Cluster::prepare(Kind::Lockstepd, 1, &[]) else { return };
    let member = &mut next.members[0];
    let peer = member.peer_url();
    let mut command = Command::new(lockstepctl());
    command.args(["snapshot", "restore", "--bump-revision", "1000000", "--mark-compacted"]).arg(&file);
    command.args(["--keep-revision", "--initial-memory-map-size=4096"]);
    command.args(["--name", "m0", "--initial-cluster", &format!("m0={peer}"), "--initial-advertise-peer-urls", &peer]);
    let wal = member.data_dir.with_extension("wal");
    ok(command.arg("--data-dir").arg(&member.data_dir).arg("--wal-dir").arg(&wal));
    member.args_mut().push(format!("--wal-dir={}", wal.display()));
    member.spawn();
    member.wait_ready();
    let client = next.client(0);
    let after = State::of(&client);
    assert_eq!(after.revision, before.revision + 1_000_000);
    assert!(after.kvs == before.kvs && after.leases == before.leases);
    let old = RangeRequest { key: "key0000050".into(), revision: before.revision, ..Default::default() };
    let refused = client.range(old).expect_err("a revision of the old cluster");
    assert_eq!(refused.message(), "etcdserver: mvcc: required revision has been compacted");
    let put = client.put(put("next", "a value")).expect("a put").header.expect("a header").revision;
    assert_eq!(put, after.revision + 1);
}

/// etcd 3.6 does not start on a database with a cluster version above its own. So a saved snapshot contains no
/// cluster version.
#[test]
fn a_snapshot_has_no_cluster_version() {
    let cluster = Cluster::lockstep(1, &[]);
    let version = || http_get(&cluster.members[0].client_url(), "/version").map_or(String::new(), |(_, text)| text);
    eventually("the cluster version", || version().contains("\"etcdcluster\":\"3.7.0\""));
    let saved = Snapshot::open(&save(&cluster), "open").expect("a file");
    let etcd = etcd::Etcd::new(saved.database().expect("a database")).expect("etcd's");
    assert_eq!((etcd.members().expect("members").count(), etcd.cluster_version().expect("readable")), (1, None));
}

#[test]
fn every_etcd_starts_on_a_snapshot_with_its_storage_version() {
    let cluster = Cluster::lockstep(1, &[]);
    cluster.members[0].wait_for_version();
    fill(&cluster.client(0), 300);
    let (before, file) = (State::of(&cluster.client(0)), save(&cluster));
    // With 3.7.0, which etcd 3.7 records, etcd 3.6 would not start.
    let status = Command::new(lockstepctl()).args(["snapshot", "status"]).arg(&file).output().expect("it runs");
    assert!(status.stdout.ends_with(b", 3.6.0\n"), "{status:?}");
    for release in [Etcd::V34, Etcd::V35Newest, Etcd::V36, Etcd::V37] {
        let Some(mut next) = Cluster::prepare(Kind::Etcd(release), 1, &[]) else { continue };
        restore(&next, &file);
        next.members[0].restart();
        next.members[0].wait_for_version();
        assert!(State::of(&next.client(0)) == before, "{release:?}");
    }
}

#[test]
fn what_raises_the_revision_raises_the_term() {
    let file_of = Cluster::lockstep(1, &[]);
    file_of.set(0, "a", "1");
    let file = save(&file_of);
    for size in [1, 3] {
        let mut next = Cluster::prepare(Kind::Lockstepd, size, &[]).expect("lockstepd is built");
        let initial = Vec::from_iter(next.members.iter().map(|m| format!("{}={}", m.name, m.peer_url()))).join(",");
        for member in &next.members {
            let mut restore = Command::new(lockstepctl());
            restore.args(["snapshot", "restore", "--bump-revision=1000000", "--mark-compacted"]).arg(&file);
            restore.args(["--name", &member.name, "--initial-advertise-peer-urls", &member.peer_url()]);
            restore.args(["--initial-cluster", &initial, "--data-dir"]).arg(&member.data_dir);
            assert!(restore.output().expect("it runs").status.success());
        }
        next.start_all();
        let term = |cluster: &Cluster| cluster.status(0).header.expect("a header").raft_term;
        let restored = term(&next);
        assert!(restored >= 1_000_002, "{size} members");
        next.members.iter_mut().for_each(|member| member.kill());
        next.members[0].add_flags(&["--force-new-cluster", "--force-new-cluster-bump-amount=50000000000000"]);
        next.members[0].restart();
        assert!(term(&next) > restored.max(50_000_000_000_000), "{size} members");
    }
}

#[test]
fn a_whole_cluster_is_restored_at_once() {
    let cluster = Cluster::lockstep(1, &[]);
    fill(&cluster.client(0), 500);
    let before = State::of(&cluster.client(0));
    let file = save(&cluster);
    let Some(mut next) = Cluster::prepare(Kind::Lockstepd, 3, &[STEADY]) else { return };
    let initial: Vec<String> = next.members.iter().map(|m| format!("{}={}", m.name, m.peer_url())).collect();
    let output = next.dir().join("out");
    let run = || {
        let mut command = Command::new(lockstepctl());
        command.args(["cluster", "restore", "--keep-revision"]).arg(&file).arg("--output").arg(&output);
        command.args(["--initial-cluster", &initial.join(","), "--initial-cluster-token", "again"]);
        command.output().expect("it runs")
    };
    let made = run();
    let said = String::from_utf8_lossy(&made.stdout).into_owned();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let expected = format!("revision {}, hash {}", before.revision, before.hash);
    assert_eq!(said.lines().filter(|line| line.ends_with(&expected)).count(), 3, "{said}");
    assert!(said.ends_with("3 members restored, all with the same data\n"), "{said}");
    let summary = format!("New revision: {}, not raised", before.revision);
    assert_eq!(String::from_utf8_lossy(&made.stderr).matches(&summary).count(), 1);
    // A second restore is refused, and does not change the files of the first one.
    let again = run();
    assert!(!again.status.success() && output.join("m0/member/wal").is_dir());
    for member in &mut next.members {
        let dir = output.join(&member.name);
        member.args_mut().push(format!("--data-dir={}", dir.display()));
        member.spawn();
    }
    next.members.iter_mut().for_each(|member| member.wait_ready());
    for i in 0..3 {
        assert!(State::of(&next.client(i)) == before, "member {i}");
    }
    next.client(1).put(put("next", "a value")).expect("a put");
    // A restored member that has lost its store cannot rebuild the store from the log. The member must not start
    // with an empty store.
    next.members[2].kill();
    std::fs::remove_file(output.join("m2/member/snap/db")).expect("the store");
    next.members[2].add_flags(&["--auto-repair=false"]);
    next.members[2].spawn();
    assert!(!next.members[2].wait_end().success());
    let expected = "but the store member/snap/db is only at entry 0: it was lost, ";
    assert!(next.members[2].log().contains(expected), "{}", next.members[2].log());
}

/// The log of a restored cluster does not contain the restored data. So a member that starts without this data must
/// receive it as a snapshot. This applies to a member that joins later, and to an initial member with an empty
/// directory.
#[test]
fn members_that_join_a_restored_cluster_receive_its_data() {
    let cluster = Cluster::lockstep(1, &[]);
    fill(&cluster.client(0), 500);
    let before = State::of(&cluster.client(0));
    let file = save(&cluster);
    for initial_members in [1, 3] {
        let Some(mut next) = Cluster::prepare(Kind::Lockstepd, initial_members, &[]) else { return };
        let initial: Vec<String> = next.members.iter().map(|m| format!("{}={}", m.name, m.peer_url())).collect();
        let output = next.dir().join("out");
        let mut command = Command::new(lockstepctl());
        command.args(["cluster", "restore", "--keep-revision"]).arg(&file).arg("--output").arg(&output);
        let token = next.dir().file_name().expect("its members' token");
        ok(command.args(["--initial-cluster", &initial.join(","), "--initial-cluster-token"]).arg(token));
        // The last of three initial members does not get its restored directory, and starts with an empty one.
        for member in next.members.iter_mut().take(2) {
            let dir = output.join(&member.name);
            member.args_mut().push(format!("--data-dir={}", dir.display()));
        }
        next.start_all();
        let of: Vec<usize> = (0..initial_members).collect();
        let newcomer = crate::cluster::membership::add(&mut next, 0, &of, false);
        for i in [&of[..], &[newcomer]].concat() {
            assert!(State::of(&next.client(i)) == before, "member {i} of {initial_members} initial members");
        }
        next.members[newcomer].kill();
        next.members[newcomer].restart();
        assert!(State::of(&next.client(newcomer)) == before, "{initial_members} initial members");
    }
}

#[test]
fn commands_that_read_a_damaged_snapshot_fail() {
    let cluster = Cluster::lockstep(1, &[]);
    let (ctl, path) = (Ctl::of(&cluster), cluster.dir().join("saved.db"));
    cluster.set(0, "k", "a value");
    ctl.ok(&format!("snapshot save {}", path.display()));
    let sound = std::fs::read(&path).expect("a file");
    let mut flipped = sound.clone();
    flipped[sound.windows(7).position(|bytes| bytes == b"a value").expect("the value")] ^= 1;
    let cut = |bytes| &sound[..sound.len() - bytes];
    for (content, is_damaged) in [(cut(0), false), (cut(32), false), (cut(1), true), (&flipped[..], true)] {
        std::fs::write(&path, content).expect("a file");
        for command in ["snapshot status", "hashkv", "du --snapshot"] {
            let ended = ctl.run(&format!("{command} {}", path.display()));
            assert_eq!(
                (ended.code, ended.stderr.contains("is damaged")),
                (Some(is_damaged.into()), is_damaged),
                "{command}"
            );
            ctl.ok(&format!("{command} {} --skip-hash-check", path.display()));
        }
    }
}
