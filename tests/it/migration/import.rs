//! Tests of `lockstepctl import`, which converts the data directory of a stopped etcd. The imported member must have
//! the data and the member list that the etcd would have after a restart. If this is not certain, the import is
//! refused.
//!
//! `import/logs.rs` tests the reader of etcd's write-ahead log with every kind of damage.
//! `import/prepared.rs` tests imports that were prepared while the etcd ran.

mod logs;
mod prepared;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use lockstep::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, Member, MemberAddRequest, MemberListRequest, MemberRemoveRequest,
    StatusRequest,
};
use lockstep_core::member::auth::Auth;
use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::mvcc::{Options, Store};
use lockstep_ctl::offline::directory::Unfinished;
use lockstep_host::os::disk::{DirLock, RealDisk};

use crate::cluster::membership::settle;
use crate::migration::mixed::with_users;
use crate::recovery::snapshot::{State, fill};
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::request::put;
use crate::util::soak;
use crate::util::wait::eventually;

/// An etcd is killed under load, and its data directory is imported. The cases differ in whether the write-ahead
/// log refers to a snapshot, and in whether its last record is torn.
#[test]
fn a_killed_etcd_is_imported_with_its_data() {
    for (release, flags, is_torn) in soak::cases(
        [(Etcd::V34, &["--snapshot-count=1000"][..], true), (Etcd::V35Newest, &[][..], true)],
        [(Etcd::V34, &[][..], false), (Etcd::V35Newest, &["--snapshot-count=1000"][..], false)],
    ) {
        let Some(mut cluster) = Cluster::start_with(Kind::Etcd(release), 1, flags) else { return };
        // Adds two learners. The first is removed again, and the second never starts.
        for url in ["http://127.0.0.1:1", "http://127.0.0.1:2"] {
            let add = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: true };
            let added = cluster.client(0).member_add(add).expect("a learner").member.expect("a member");
            settle(&cluster.client(0));
            if url.ends_with('1') {
                cluster.client(0).member_remove(MemberRemoveRequest { id: added.id }).expect("a removal");
                settle(&cluster.client(0));
            }
        }
        let acknowledged = work_and_die(&mut cluster);
        let name = format!("{release:?} {flags:?}");
        change(&wal(&cluster.members[0].data_dir), |file| logs::append_put(file, "in the log only"));
        if is_torn {
            change(&wal(&cluster.members[0].data_dir), tear);
        }
        let copy = copied(&cluster, 0);
        let made = cluster.dir().join("made");
        let said = run(&copy, &made, &[]).expect(&name);
        assert_eq!(said.contains("in a write that a crash cut short"), is_torn, "{name}: {said}");

        cluster.members[0].restart();
        let client = cluster.client(0);
        let (before, ids) = (State::of(&client), ids(&client));
        let members = members(&client);
        assert_eq!(members.len(), 2, "{name}");
        assert!(before.revision > 5_000, "{name}: revision {}", before.revision);
        assert!(before.kvs.iter().any(|kv| kv.key == "in the log only"), "{name}");
        let member = &mut cluster.members[0];
        member.kill();
        member.switch_to(Kind::Lockstepd, &made);
        member.restart();
        let client = cluster.client(0);
        let after = State::of(&client);
        let both = (before.revision, after.revision, before.hash, after.hash);
        assert!(after == before, "{name}: {both:?}, {:?} and {:?}", before.leases, after.leases);
        assert_eq!(self::ids(&client), ids, "{name}");
        assert_eq!(self::members(&client), members, "{name}");
        check_acknowledged(&after, &acknowledged);
        // The imported member accepts writes, and keeps them over a restart.
        fill(&client, 300);
        let goes_on = State::of(&client);
        cluster.members[0].restart();
        assert!(State::of(&cluster.client(0)) == goes_on, "{name}");
    }
}

/// Each member of an etcd cluster is imported separately. The imported members form the cluster again, and have the
/// same data.
#[test]
fn a_cluster_is_imported_member_by_member() {
    for release in soak::cases([Etcd::V35Newest], [Etcd::V34]) {
        let Some(mut cluster) = Cluster::start_with(Kind::Etcd(release), 3, &["--snapshot-count=500", STEADY]) else {
            return;
        };
        let acknowledged = work_and_die(&mut cluster);
        let before: Vec<PathBuf> = (0..3).map(|i| copied(&cluster, i)).collect();
        for kind in [cluster.kind, Kind::Lockstepd] {
            if kind == Kind::Lockstepd {
                for (member, from) in cluster.members.iter_mut().zip(&before) {
                    member.kill();
                    let made = from.with_extension("made");
                    run(from, &made, &[]).expect("an import");
                    member.switch_to(kind, &made);
                }
            }
            cluster.start_all();
            let states: Vec<State> = (0..3).map(|i| State::of(&cluster.client(i))).collect();
            assert!(states.iter().all(|state| *state == states[0]), "{release:?}, {kind:?}");
            check_acknowledged(&states[0], &acknowledged);
        }
        fill(&cluster.client(1), 300);
        let hash = State::of(&cluster.client(1)).hash;
        assert!((0..3).all(|i| State::of(&cluster.client(i)).hash == hash), "{release:?}");
    }
}

#[test]
fn data_that_cannot_be_imported_is_refused() {
    let Some(mut etcd) = Cluster::start(Kind::Etcd(Etcd::V34), 1) else { return };
    fill(&etcd.client(0), 200);
    let dir = etcd.members[0].data_dir.clone();
    let made = etcd.dir().join("made");
    let refused = |from: &Path, made: &Path, more: &[&str], expected: &str| {
        let count = || fs::read_dir(made).ok().map(Iterator::count);
        let before = count();
        let error = run(from, made, more).expect_err(expected);
        assert!(error.contains(expected), "{error:?} has no {expected:?}");
        assert_eq!(count(), before, "{expected}");
    };
    refused(&dir, &made, &[], "is in use by a running etcd: stop it");
    let hash = lockstepctl(&["hashkv".as_ref(), dir.join("member/snap/db").as_os_str()]).expect_err("it runs");
    assert!(hash.contains("member/snap/db is in use by a running etcd"), "{hash}");
    let mut ours = Cluster::lockstep(1, &[]);
    ours.members[0].terminate();
    let data_dir = &ours.members[0].data_dir;
    refused(data_dir, &made, &[], "holds a log of lockstepd");
    let found = lockstepctl(&["verify".as_ref(), "--data-dir".as_ref(), data_dir.as_os_str()]).expect("it is sound");
    assert!(found.contains("revision 1, never compacted, 0 keys"), "{found}");
    refused(&dir.join("member"), &made, &[], "does not exist: this is not the --data-dir");
    let within = dir.join("member/new");
    refused(&dir, &within, &[], "which is never written to: choose one outside of it");
    refused(&dir, &made, &["--wal-dir", &within.join("wal").display().to_string()], "wal-dir");
    assert!(!within.exists());

    etcd.members[0].kill();
    let whole = copied(&etcd, 0);
    let left = etcd.dir().join("left");
    run(&whole, &left, &[]).expect("it is whole");
    refused(&whole, &left, &[], "not empty");
    let found = lockstepctl(&["verify".as_ref(), "--data-dir".as_ref(), left.as_os_str()]).expect("it is sound");
    assert!(found.contains("revision 8, compacted up to 5, 201 keys"), "{found}");

    let broken = |name: &str, change: &dyn Fn(&Path)| {
        let copy = etcd.dir().join(name);
        copy_dir(&whole, &copy);
        change(&copy);
        copy
    };
    type Change = fn(&Path);
    let cases: &[(&str, Change, &str)] = &[
        ("no-log", |dir| fs::remove_file(wal(dir)).expect("it is there"), "there is no write-ahead log"),
        ("no-folder", |dir| fs::remove_dir_all(dir.join("member/wal")).expect("it is there"), "as --from-wal-dir"),
        ("flipped", |dir| change(&wal(dir), |file| file[2_000] ^= 4), "is damaged at offset"),
        ("a-bad-db", |dir| fs::write(dir.join("member/snap/db"), [7; 9_000]).expect("a file"), "database"),
        ("short", |dir| truncate(&wal(dir), 5_000), "the end of the log is missing"),
    ];
    for (name, change, expected) in cases {
        refused(&broken(name, change), &made, &[], expected);
    }

    let Some(mut auth) = Cluster::start(Kind::Etcd(Etcd::V35Newest), 1) else { return };
    with_users(&auth, 0);
    auth.members[0].kill();
    let users = |made: &Path| {
        let disk = Arc::new(RealDisk::new(made).expect("a directory"));
        let (store, _backend) = Store::open(disk, STORE_PATH, Options::default()).expect("a store");
        let users = Auth::load(&store).expect("users");
        assert!(users.is_enabled() && users.user("root").is_some_and(|root| root.roles == ["root"]));
        users.revision()
    };
    // The log of the killed etcd has changes of users that the database does not have yet.
    run(&auth.members[0].data_dir, &made, &[]).expect("an import");
    let revision = users(&made);
    auth.members[0].restart();
    auth.members[0].terminate();
    let restored = auth.dir().join("restored");
    let database = auth.members[0].data_dir.join("member/snap/db");
    let words = ["snapshot", "restore", "--skip-hash-check", "--data-dir"].map(OsStr::new);
    lockstepctl(&[&words[..], &[restored.as_os_str(), database.as_os_str()]].concat()).expect("a restore");
    assert_eq!(users(&restored), revision);
}

/// Concurrent writes share an fsync.
const WRITERS: usize = 20;
const KEYS: i64 = 100;

/// Writes keys and leases, compacts the store, and kills the cluster while several clients write. Returns, for each
/// client, the number of its last acknowledged write. Writes are counted from 0.
fn work_and_die(cluster: &mut Cluster) -> Vec<i64> {
    let client = cluster.client(0);
    fill(&client, 2_000);
    for at in 0..20 {
        let id = client.lease_grant(LeaseGrantRequest { id: 1_000 + at, ttl: 9_000 }).expect("a lease").id;
        client.set_leased(format!("leased{at}"), "v", id);
        if at % 3 == 0 {
            client.lease_revoke(LeaseRevokeRequest { id }).expect("a revocation");
        }
    }
    let written = AtomicUsize::new(0);
    let acknowledged: Vec<AtomicI64> = (0..WRITERS).map(|_| AtomicI64::new(-1)).collect();
    std::thread::scope(|scope| {
        for (writer, last) in acknowledged.iter().enumerate() {
            let (client, written) = (cluster.client(0), &written);
            scope.spawn(move || {
                for at in 0.. {
                    let key = format!("writer{writer}/{}", at % KEYS);
                    if client.put(put(&key, at.to_string())).is_err() {
                        return;
                    }
                    last.store(at, Ordering::Relaxed);
                    written.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for count in (500..=5_000).step_by(500) {
            eventually("writes are acknowledged", || written.load(Ordering::Relaxed) >= count);
        }
        for i in (0..cluster.members.len()).rev() {
            cluster.members[i].kill();
        }
    });
    acknowledged.iter().map(|last| last.load(Ordering::Relaxed)).collect()
}

fn check_acknowledged(state: &State, acknowledged: &[i64]) {
    for (writer, last) in acknowledged.iter().enumerate() {
        let key = format!("writer{writer}/{}", last % KEYS);
        let found = state.kvs.iter().find(|kv| kv.key == key.as_bytes()).expect("a key that was written");
        let value: i64 = std::str::from_utf8(&found.value).expect("text").parse().expect("a number");
        assert!(value >= *last, "{key} is {value}, and {last} was acknowledged");
    }
}

fn members(client: &Client) -> Vec<Member> {
    let mut members = client.member_list(MemberListRequest { linearizable: true }).expect("a list").members;
    members.sort_by_key(|member| member.id);
    members
}

fn ids(client: &Client) -> (u64, u64) {
    let header = client.status(StatusRequest {}).expect("a status").header.expect("a header");
    (header.cluster_id, header.member_id)
}

fn run(from: &Path, made: &Path, more: &[&str]) -> Result<String, String> {
    let words = ["import".as_ref(), "--from-etcd".as_ref(), from.as_os_str(), "--data-dir".as_ref(), made.as_os_str()];
    lockstepctl(&words.into_iter().chain(more.iter().map(OsStr::new)).collect::<Vec<_>>())
}

/// Runs `lockstepctl`. Returns standard output and standard error together, as an error if the program failed.
fn lockstepctl(words: &[&OsStr]) -> Result<String, String> {
    let done = Ctl::within(&std::env::temp_dir()).command("").args(words).output().expect("the program runs");
    let said = [done.stdout, done.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    if done.status.success() { Ok(said) } else { Err(said) }
}

/// Copies the data directory of a stopped member. Returns the path of the copy.
fn copied(cluster: &Cluster, i: usize) -> PathBuf {
    let to = cluster.dir().join(format!("copy{i}"));
    copy_dir(&cluster.members[i].data_dir, &to);
    to
}

fn copy_dir(from: &Path, to: &Path) {
    let copied = Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to).status().expect("cp");
    assert!(copied.success(), "{} to {}", from.display(), to.display());
}

/// Returns the last file of etcd's write-ahead log.
fn wal(dir: &Path) -> PathBuf {
    let names = fs::read_dir(dir.join("member/wal")).expect("a log");
    let paths = names.map(|entry| entry.expect("an entry").path());
    paths.filter(|path| path.extension().is_some_and(|ext| ext == "wal")).max().expect("a file")
}

/// Appends the beginning of a record, as if the etcd had crashed during a write.
fn tear(file: &mut Vec<u8>) {
    let end = logs::end_of(file);
    file.resize(file.len().max(end + 8_192), 0);
    file[end..end + 8].copy_from_slice(&4_000u64.to_le_bytes());
    file[end + 8..end + 1_000].fill(0x5a);
}

fn change(path: &Path, with: impl FnOnce(&mut Vec<u8>)) {
    let mut file = fs::read(path).expect("a file");
    with(&mut file);
    fs::write(path, file).expect("a file");
}

fn truncate(path: &Path, bytes: u64) {
    fs::OpenOptions::new().write(true).open(path).expect("a file").set_len(bytes).expect("a shorter file");
}

#[test]
fn an_import_removes_what_an_earlier_attempt_has_left() {
    let Some(mut etcd) = Cluster::start(Kind::Etcd(Etcd::V35), 1) else { return };
    fill(&etcd.client(0), 200);
    let before = State::of(&etcd.client(0));
    etcd.members[0].terminate();
    let (from, made, log) = (etcd.members[0].data_dir.clone(), etcd.dir().join("made"), etcd.dir().join("log"));
    let import = || run(&from, &made, &["--wal-dir", &format!("{}/", log.display())]);
    let (unfinished, unfinished_log) = (made.join("member.restoring"), etcd.dir().join("log.restoring"));
    let left = [unfinished.join("snap/db"), unfinished.join("half"), unfinished_log.join("half")];
    let interrupt = || {
        for file in &left {
            fs::create_dir_all(file.parent().expect("a folder")).expect("a folder");
            fs::write(file, "half").expect("a file");
        }
    };
    // Without a sign of an earlier attempt, a directory with the log's temporary name is somebody else's.
    fs::create_dir_all(unfinished_log.join("notes")).expect("a folder");
    assert!(import().expect_err("it is taken").contains("log.restoring exists: remove it"));
    assert!(unfinished_log.join("notes").exists() && !made.exists());

    interrupt();
    let other_import = fs::File::open(&unfinished).expect("it is there");
    other_import.lock().expect("nobody has it");
    assert!(import().expect_err("it is locked").contains("is being written by another command"));
    assert!(left.iter().all(|file| file.exists()));
    other_import.unlock().expect("it is locked");

    // A server does not create the directory that the import is about to create.
    etcd.members[0].switch_to(Kind::Lockstepd, &made);
    etcd.members[0].spawn();
    assert!(!etcd.members[0].wait_end().success());
    assert!(etcd.members[0].log().contains("or repeat the import") && !made.join("member").exists());

    // A server that was started before the import leaves only its lock.
    let server = DirLock::acquire(&made.join("member")).expect("nobody has it");
    assert!(import().expect_err("it is locked").contains("is in use by another process"));
    drop(server);
    interrupt();

    import().expect("nothing stands in the way");
    assert!(!unfinished.exists() && !made.join("member/half").exists() && !log.join("half").exists());
    etcd.members[0].args_mut().push(format!("--wal-dir={}", log.display()));
    etcd.members[0].restart();
    assert!(State::of(&etcd.client(0)) == before);
}

#[test]
fn a_command_that_is_overtaken_leaves_the_result_of_the_other_one() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let (made, log) = (dir.path().join("made"), dir.path().join("log"));
    Unfinished::check(&made, Some(&log)).expect("they are new");
    Unfinished::begin(&made, Some(&log)).and_then(Unfinished::finish).expect("the quicker command");
    for data_dir in [&made, &dir.path().join("other")] {
        let error = Unfinished::begin(data_dir, Some(&log)).err().expect("it comes too late").to_string();
        assert!(error.contains("another command has created it"), "{error}");
        assert!(log.exists() && made.join("member/snap").exists() && !data_dir.join("member.restoring").exists());
    }
}
