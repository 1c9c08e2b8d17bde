//! Tests of `lockstepctl` commands that work on the files of a stopped member: hash, verify, dump, defragment,
//! restore. The commands are refused while the member runs, and those that only read change no file.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use lockstep::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep::proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RequestOp, TxnRequest, request_op,
};
use lockstep::proto::raftpb::Entry;
use lockstep_core::wal;
use lockstep_host::os::disk::RealDisk;
use sha2::{Digest, Sha256};

use crate::recovery::snapshot::{State, fill};
use crate::storage::wait_for_last_commit;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::process::lockstepctl;
use crate::util::search::positions;
use crate::util::wait::eventually;

#[test]
fn offline_commands_work_on_a_stopped_member_only() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let client = cluster.client(0);
    fill(&client, 2_000);
    let dir = cluster.members[0].data_dir.clone();
    let dir = dir.to_str().expect("a plain name");
    let db = Path::new(dir).join("member/snap/db");
    let file = db.to_str().expect("a plain name");
    for words in [&["hashkv", file][..], &["hashkv", "--data-dir", dir], &["verify", "--data-dir", dir]]
        .into_iter()
        .chain([&["log", "dump", "--data-dir", dir][..], &["defrag", "--data-dir", dir]])
    {
        let error = run("lockstepctl", words).expect_err("it runs");
        assert!(error.contains("is in use by a running server (pid "), "{words:?}: {error}");
    }
    let before = State::of(&client);
    // The store file has only the changes up to its last commit. Later changes are only in the log.
    wait_for_last_commit(&cluster.members[0], &db);
    cluster.members[0].kill();

    let hash = run("lockstepctl", &["hashkv", "--data-dir", dir]).expect("a hash");
    let numbers: Vec<i64> = hash.trim().split(", ").map(|number| number.parse().expect("a number")).collect();
    let [newest, revision, _] = numbers[..] else { panic!("{hash}") };
    cluster.members[0].restart();
    let client = cluster.client(0);
    let hash_at = |revision| client.hash_kv(HashKvRequest { revision }).expect("a hash");
    assert_eq!(i64::from(hash_at(revision).hash), newest, "{hash}, and then {}", before.revision);
    let old = hash_at(revision - 5);
    cluster.members[0].kill();
    let files = files(Path::new(dir));
    let rev = (revision - 5).to_string();
    let json = run("lockstepctl", &["hashkv", "--data-dir", dir, "--rev", &rev, "-w", "json"]).expect("a hash");
    let (hash, compact) = (old.hash, old.compact_revision);
    assert_eq!(json, format!("{{\"hash\":{hash},\"hashRevision\":{rev},\"compactRevision\":{compact}}}\n"));
    let future = run("lockstepctl", &["hashkv", "--data-dir", dir, "--rev", "999999"]).expect_err("no revision yet");
    assert!(future.contains("future revision"), "{future}");
    let found = run("lockstepctl", &["verify", "--data-dir", dir]).expect("it is sound");
    assert!(found.contains(&format!(", compacted up to {compact}, ")), "{found}");
    run("lockstepctl", &["log", "dump", "--data-dir", dir]).expect("a log");
    assert!(self::files(Path::new(dir)) == files, "a read-only command has changed a file");

    let bytes = || fs::metadata(&db).expect("a store").len();
    let file = run("lockstepctl", &["hashkv", file]).expect("a store's file");
    assert_eq!(file, run("lockstepctl", &["hashkv", "--data-dir", dir]).expect("a hash"));
    let long = bytes();
    run("lockstepctl", &["defrag", "--data-dir", dir]).expect("a defragmentation");
    assert!(bytes() < long, "{long} bytes became {}", bytes());
    run("lockstepctl", &["verify", "--data-dir", dir]).expect("it is sound");
    cluster.members[0].restart();
    assert!(State::of(&cluster.client(0)) == before);

    // Bits are flipped, first in the store and then in the log.
    cluster.members[0].terminate();
    let log =
        fs::read_dir(Path::new(dir).join("member/wal")).expect("a log").map(|entry| entry.expect("a file").path());
    let log = log.filter(|path| path.extension().is_some_and(|ext| ext == "seg")).min().expect("a segment");
    let flip_all = |file: &mut [u8], what: &[u8]| {
        let places = positions(file, what);
        assert!(!places.is_empty());
        places.into_iter().for_each(|at| file[at] ^= 0x10);
    };
    for (path, what, expected) in [(&db, "key0000100", "is damaged"), (&log, "key0000100", "is damaged at offset")] {
        let whole = fs::read(path).expect("a file");
        let mut corrupt = whole.clone();
        flip_all(&mut corrupt, what.as_bytes());
        fs::write(path, corrupt).expect("a file");
        for words in [&["verify"][..], &["defrag"]] {
            let error = run("lockstepctl", &[words, &["--data-dir", dir]].concat()).expect_err("a corrupt file");
            assert!(error.contains(expected), "{words:?}: {error}");
        }
        fs::write(path, whole).expect("a file");
    }
    for missing in ["/nowhere/at/all", cluster.dir().to_str().expect("a plain name")] {
        let error = run("lockstepctl", &["verify", "--data-dir", missing]).expect_err("no directory");
        assert!(error.contains("is not a data directory"), "{error}");
    }
}

/// The error names the remedy. The remedy depends on the files that are left.
#[test]
fn a_missing_store_is_reported_with_the_remedy() {
    let mut cluster = Cluster::lockstep(1, &[]);
    fill(&cluster.client(0), 500);
    let before = State::of(&cluster.client(0));
    cluster.members[0].terminate();
    let dir = cluster.members[0].data_dir.clone();
    let store = dir.join("member/snap/db");
    fs::remove_file(&store).expect("a store");
    let later = cluster.dir().join("later");
    log_from(&later, 5);
    let nothing = cluster.dir().join("nothing");
    fs::create_dir_all(nothing.join("member")).expect("a folder");
    let damaged = cluster.dir().join("damaged");
    log_from(&damaged, 1);
    let segment = files(&damaged).into_keys().next().expect("a segment");
    fs::write(&segment, [7; 4096]).expect("a file");
    for (dir, expected) in [
        (
            &dir,
            "store member/snap/db is missing, but the log is complete from its first entry: start the member to \
             rebuild",
        ),
        (&later, "the write-ahead log begins after entry 4, but the store member/snap/db is only at entry 0"),
        (
            &nothing,
            "there is neither a store member/snap/db nor a log: no member has run here, or it used another --wal-dir",
        ),
        (&damaged, segment.file_name().and_then(|name| name.to_str()).expect("a plain name")),
    ] {
        let files = files(dir);
        for command in ["verify", "defrag", "hashkv"] {
            let error = run("lockstepctl", &[command, "--data-dir", dir.to_str().expect("a plain name")]);
            let error = error.expect_err("there is no store");
            assert!(error.contains(expected), "{command}: {error}");
        }
        assert!(self::files(dir) == files, "a read-only command has changed a file");
    }
    // The member does what the first error suggests: it rebuilds the store from its log.
    cluster.members[0].restart();
    assert!(State::of(&cluster.client(0)) == before);
    assert!(store.exists());
}

/// Restores a cluster from the store file of a killed member, for the case that nothing else is left of the cluster.
/// This works with the file in the data directory, and with a copy of it.
#[test]
fn the_store_of_a_stopped_member_is_restored() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let client = cluster.client(0);
    fill(&client, 2_000);
    let before = State::of(&client);
    let name = |path: &Path| path.to_str().expect("a plain name").to_owned();
    let saved = name(&cluster.dir().join("saved.db"));
    let endpoint = cluster.members[0].client_url();
    run("lockstepctl", &["--endpoints", &endpoint, "snapshot", "save", &saved]).expect("a snapshot");
    let data_dir = cluster.members[0].data_dir.clone();
    let (store, copy) = (name(&data_dir.join("member/snap/db")), name(&cluster.dir().join("copy")));
    let peer = cluster.members[0].peer_url();
    let restore = |file: &str, to: &Path, flags: &[&str]| {
        let initial = format!("m0={peer}");
        let words = ["snapshot", "restore", file, "--data-dir", to.to_str().expect("a plain name"), "--name", "m0"];
        let urls = ["--initial-cluster", &initial, "--initial-advertise-peer-urls", &peer];
        run("lockstepctl", &[&words[..], &urls, flags].concat())
    };
    let made = cluster.dir().join("made");
    for error in [
        run("lockstepctl", &["snapshot", "status", &store]).expect_err("it runs"),
        restore(&store, &made, &["--skip-hash-check"]).expect_err("it runs"),
    ] {
        assert!(error.contains("is in use by a running server (pid "), "{error}");
    }
    // A killed member's store lacks the writes that it had not committed yet. A restart applies them again.
    let status = |file: &str| run("lockstepctl", &["snapshot", "status", file]);
    eventually("the store is complete", || {
        if cluster.members[0].pid().is_none() {
            cluster.members[0].restart();
        }
        wait_for_last_commit(&cluster.members[0], Path::new(&store));
        cluster.members[0].kill();
        status(&store) == status(&saved)
    });
    fs::copy(&store, &copy).expect("a copy");
    let error = restore(&copy, &made, &[]).expect_err("it has no digest");
    assert!(error.contains("snapshot missing hash but --skip-hash-check=false"), "{error}");
    let whole = files(&data_dir);
    for file in [&store, &copy] {
        for format in ["simple", "json", "fields", "table"] {
            let status = |file: &str| run("lockstepctl", &["snapshot", "status", file, "-w", format]);
            assert_eq!(status(file), status(&saved), "{file}");
        }
        restore(file, &made, &["--skip-hash-check", "--keep-revision"]).expect("a restore");
        assert!(files(&data_dir) == whole, "what is restored from stays as it was");
        let lost = data_dir.with_extension("lost");
        fs::rename(&data_dir, &lost).expect("a folder");
        fs::rename(&made, &data_dir).expect("a folder");
        cluster.members[0].restart();
        assert!(State::of(&cluster.client(0)) == before, "{file}");
        cluster.members[0].kill();
        fs::remove_dir_all(&data_dir).expect("a folder");
        fs::rename(&lost, &data_dir).expect("a folder");
    }
    let ahead = ["--skip-hash-check", "--bump-revision", "1000", "--mark-compacted"];
    restore(&copy, &made, &ahead).expect("a restore");
    let hash = run("lockstepctl", &["hashkv", "--data-dir", &name(&made)]).expect("a hash");
    assert!(hash.contains(&format!(", {}, ", before.revision + 1_000)), "{hash}");
    fs::remove_dir_all(&made).expect("a folder");

    // After a crash, a store whose newest commit is damaged is opened at the commit before. After an orderly end the
    // newest commit is known to be complete, so its damage is an error.
    cluster.members[0].restart();
    cluster.members[0].terminate();
    let mut corrupt = fs::read(&store).expect("a file");
    // A page that is no longer used may contain the key, too. Damage there would go unnoticed.
    let places = positions(&corrupt, b"key0000100");
    assert!(!places.is_empty(), "the store contains the key");
    places.into_iter().for_each(|at| corrupt[at] ^= 0x10);
    fs::write(&copy, &corrupt).expect("a file");
    for error in [
        restore(&copy, &made, &["--skip-hash-check"]).expect_err("it is damaged"),
        run("lockstepctl", &["snapshot", "status", &copy]).expect_err("it is damaged"),
    ] {
        assert!(error.contains("is damaged"), "{error}");
    }
    fs::write(&copy, &corrupt[..5_000]).expect("a file");
    let error = restore(&copy, &made, &["--skip-hash-check"]).expect_err("it is cut");
    assert!(error.contains("copy"), "{error}");
    assert!(!made.exists());
}

/// Defragmentation replaces the store file. If the file were a symbolic link, the link would be replaced, and not
/// the file that it refers to. So the command refuses a link.
#[test]
fn a_store_behind_a_link_is_not_defragmented() {
    let mut cluster = Cluster::lockstep(1, &[]);
    fill(&cluster.client(0), 100);
    cluster.members[0].terminate();
    let data_dir = cluster.members[0].data_dir.clone();
    let (store, moved) = (data_dir.join("member/snap/db"), cluster.dir().join("moved"));
    fs::rename(&store, &moved).expect("a file");
    std::os::unix::fs::symlink(&moved, &store).expect("a link");
    let error = run("lockstepctl", &["defrag", "--data-dir", data_dir.to_str().expect("a name")]).expect_err("a link");
    assert!(error.contains("member/snap/db is a symbolic link to "), "{error}");

    cluster.members[0].restart();
    let endpoint = format!("--endpoints={}", cluster.members[0].client_url());
    let error = run("lockstepctl", &[&endpoint, "defrag"]).expect_err("a link");
    assert!(error.contains("member/snap/db is a symbolic link to "), "{error}");
    assert!(store.is_symlink());
}

/// Writes a log whose only entry has the index `first`. If `first` is greater than 1, the log begins like that of a
/// member that has received a snapshot of all earlier entries.
fn log_from(dir: &Path, first: u64) {
    fs::create_dir_all(dir.join("member/wal")).expect("a folder");
    let disk = Arc::new(RealDisk::new(dir).expect("a disk"));
    let metadata = wal::Metadata { member_id: 1, cluster_id: 2 };
    let mut log = wal::Wal::create(disk, "member/wal", metadata, wal::Options::default()).expect("a log");
    if first > 1 {
        log.append_snapshot(wal::SnapshotMark { index: first - 1, term: 1 }).expect("a mark");
    }
    let entry = Entry { r#type: Some(0), term: Some(1), index: Some(first), data: None };
    log.append(None, &[entry]).expect("an entry");
    log.sync().expect("a sync");
}

#[test]
fn the_log_is_dumped_as_text_and_json() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let client = cluster.client(0);
    client.lease_grant(LeaseGrantRequest { id: 0x1a2b, ttl: 900 }).expect("a lease");
    client.set_leased("k1", "a\nvalue", 0x1a2b);
    client.lease_revoke(LeaseRevokeRequest { id: 0x1a2b }).expect("a revocation");
    let (key, range_end) = ("a".into(), "z".into());
    client.delete_range(DeleteRangeRequest { key, range_end, prev_kv: false }).expect("a deletion");
    client.compact(CompactionRequest { revision: 2, physical: true }).expect("a compaction");
    let compare = |target: CompareTarget, result: CompareResult, operand| Compare {
        result: result.into(),
        target: target.into(),
        key: "k1".into(),
        range_end: Default::default(),
        target_union: Some(operand),
    };
    let compares = vec![
        compare(CompareTarget::Version, CompareResult::Equal, TargetUnion::Version(1)),
        compare(CompareTarget::Create, CompareResult::Greater, TargetUnion::CreateRevision(2)),
        compare(CompareTarget::Mod, CompareResult::Less, TargetUnion::ModRevision(-3)),
        compare(CompareTarget::Value, CompareResult::NotEqual, TargetUnion::Value("a\nvalue".into())),
        compare(CompareTarget::Lease, CompareResult::Equal, TargetUnion::Lease(0x1a2b)),
    ];
    let put = PutRequest { key: "k2".into(), value: "v".into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    client.txn(TxnRequest { compare: compares, success, ..Default::default() }).expect("a txn");
    fill(&client, 100);
    cluster.members[0].kill();
    let dir = cluster.members[0].data_dir.to_str().expect("a plain name").to_owned();
    let dump = |more: &[&str]| run("lockstepctl", &[&["log", "dump", "--data-dir", &dir], more].concat());
    let text = dump(&[]).expect("a log");
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[..3], ["Snapshot:", "empty", "WAL metadata:"]);
    assert!(lines[3].starts_with("nodeID=") && lines[3].contains(" commitIndex="), "{}", lines[3]);
    assert_eq!(lines[4], "WAL entries:");
    assert_eq!(lines[6], "term\t     index\ttype\tdata");
    assert!(lines[7].starts_with("   1\t         1\tconf\tmethod=ConfChangeAddNode id="), "{}", lines[7]);
    for words in [
        " put key=\"k1\" value=\"a\\nvalue\" lease=1a2b",
        " lease_grant lease=1a2b ttl_s=900",
        " lease_revoke lease=1a2b",
        " delete_range key=\"a\" range_end=\"z\"",
        " compaction revision=2 physical=1",
        " txn compare=[] success=[put key=\"key0000000\" value=\"\"",
        " txn compare=[compare target=VERSION result=EQUAL key=\"k1\" version=1; compare target=CREATE result=GREATER \
         key=\"k1\" create_revision=2; compare target=MOD result=LESS key=\"k1\" mod_revision=-3; compare target=VALUE \
         result=NOT_EQUAL key=\"k1\" value=\"a\\nvalue\"; compare target=LEASE result=EQUAL key=\"k1\" lease=1a2b] \
         success=[put key=\"k2\" value=\"v\"] failure=[]",
        " cluster_member_attr_set member=",
    ] {
        let count = lines.iter().filter(|line| line.contains(words)).count();
        assert_eq!(count, 1 + usize::from(words.contains("compare=[] ")), "{words}");
    }
    let last: u64 = lines[5].strip_prefix("lastIndex=").and_then(|last| last.parse().ok()).expect("an index");
    assert_eq!(lines.last(), Some(&&*format!("Entry types (Normal,ConfigChange) count is : {last}")));

    let some = dump(&["--entry-type", "IRRPut,ConfigChange", "-w", "json"]).expect("a log");
    let lines: Vec<serde_json::Value> = some.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert!(lines.iter().all(|line| line["type"] == "conf" || line["request"]["kind"] == "put"), "{some}");
    assert!(lines.iter().any(|line| line["request"]["key"] == "azE=" && line["request"]["lease"] == "1a2b"), "{some}");
    let txns = dump(&["--entry-type", "IRRTxn", "-w", "json"]).expect("a log");
    let operands = r#""key":"azE=","version":1},"#;
    assert!(txns.contains(operands) && txns.contains(r#""value":"YQp2YWx1ZQ=="},"#), "{txns}");
    let from = dump(&["--start-index", &last.to_string(), "-w", "json"]).expect("a log");
    assert!(from.starts_with(&format!("{{\"term\":2,\"index\":{last},")) && from.lines().count() == 1, "{from}");
    let error = dump(&["--entry-type", "IRRput"]).expect_err("no such kind");
    assert!(error.contains("\"IRRput\" is not a valid entry-type"), "{error}");
}

/// A saved snapshot has the same hash as its member. When `lockstepctl` is called as `etcdutl`, it behaves like
/// etcdutl.
#[test]
fn snapshots_and_etcdutl() {
    let utl = tempfile::tempdir().expect("a folder");
    let name = utl.path().join("etcdutl");
    std::os::unix::fs::symlink(lockstepctl(), &name).expect("a link");
    let utl = name.to_str().expect("a plain name").to_owned();
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V34), Kind::Etcd(Etcd::V35)] {
        let Some(cluster) = Cluster::start(kind, 1) else { return };
        fill(&cluster.client(0), 1_000);
        let State { hash, revision, .. } = State::of(&cluster.client(0));
        let file = cluster.dir().join("saved.db");
        let file = file.to_str().expect("a plain name");
        run(&utl, &["snapshot", "save", file, "--endpoints", &cluster.members[0].client_url()]).expect("a snapshot");
        let found = run(&utl, &["hashkv", file, "-w", "fields"]).expect("a hash");
        assert!(
            found.starts_with(&format!("\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n")),
            "{kind:?}: {found}"
        );
        let table = run(&utl, &["hashkv", file, "-w", "table"]).expect("a hash");
        assert!(table.contains(" │ HASH REVISION │ COMPACT REVISION │"), "{table}");
        let Some(theirs) = Etcd::V37.program("etcdutl") else { return };
        let theirs = theirs.to_str().expect("a plain name").to_owned();
        let made = cluster.dir().join("made");
        for words in [
            &["snapshot", "status", file][..],
            &["snapshot", "status", file, "-w", "table"],
            &["snapshot", "status", file, "-w", "json"],
            &["snapshot", "status", file, "-w", "fields"],
            &["snapshot", "status"],
        ] {
            assert_eq!(run(&utl, words), run(&theirs, words), "{kind:?}: {words:?}");
        }
        run(&utl, &["snapshot", "restore", file, "--data-dir", made.to_str().expect("a name")]).expect("a restore");
        let hash_of_made = run(&utl, &["hashkv", "--data-dir", made.to_str().expect("a name")]).expect("a hash");
        assert!(hash_of_made.starts_with(&format!("{hash}, {revision}, ")), "{kind:?}: {hash_of_made}");
    }
    let version = format!("etcdutl version: {}\nAPI version: 3.7\n", lockstep::ETCD_VERSION);
    assert_eq!(run(&utl, &["version"]).expect("a version"), version);
    let error = run(&utl, &["defrag"]).expect_err("it asks no server");
    assert!(error.contains("required flag(s) \"data-dir\" not set"), "{error}");
    let error = run(&utl, &["put", "a", "b"]).expect_err("it asks no server");
    assert!(error.contains("unknown command \"put\" for \"etcdutl\""), "{error}");
}

/// Runs a program. Returns its output, or its error output if it fails.
fn run(program: &str, words: &[&str]) -> Result<String, String> {
    let program = if program == "lockstepctl" { lockstepctl() } else { program.into() };
    let Output { status, stdout, stderr } = Command::new(program).args(words).output().expect("the program runs");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    if status.success() { Ok(text(stdout)) } else { Err(text(stderr)) }
}

/// Returns the digest of every file in the directory and below.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let digest = Sha256::digest(fs::read(&path).expect("a file"));
            found.insert(path, digest.to_vec());
        }
    }
    found
}
