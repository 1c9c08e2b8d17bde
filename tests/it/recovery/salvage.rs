//! `lockstepctl salvage`, on the directory of a real member with each kind of damage.

mod decisions;
mod search;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lockstep::proto::etcdserverpb::PutRequest;
use lockstep::proto::mvccpb::KeyValue;
use lockstep::proto::raftpb::HardState;
use lockstep_core::base64;
use lockstep_core::member::boot::{STORE_PATH, WAL_DIR};
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{Options, Wal};
use lockstep_host::os::disk::RealDisk;
use serde_json::{Value, json};

use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::noise;
use crate::util::request::{get_all, put};
use crate::util::search::positions;
use crate::util::wait::eventually;

/// Masks of damage: one that can be corrected, and one that cannot.
const BIT: u8 = 0x10;
const BYTE: u8 = 0xff;

/// The files of a directory, by their relative paths.
#[derive(Clone, PartialEq)]
struct Files(BTreeMap<PathBuf, Vec<u8>>);

/// A stopped member. It wrote the keys `a…`, then `backup.db` was saved, and then it wrote the keys `b…`.
struct Stopped {
    cluster: Cluster,
    ctl: Ctl,
    files: Files,
    /// The store at the time of the backup.
    old_store: Vec<u8>,
    kvs: Vec<KeyValue>,
    revision: i64,
}

impl Files {
    fn read(dir: &Path) -> Files {
        let (mut files, mut paths) = (BTreeMap::new(), vec![dir.to_owned()]);
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(fs::read_dir(&path).expect("a folder").map(|entry| entry.expect("an entry").path()));
            } else {
                files.insert(path.strip_prefix(dir).expect("inside").to_owned(), fs::read(&path).expect("a file"));
            }
        }
        Files(files)
    }

    fn write(&self, dir: &Path) {
        let _ = fs::remove_dir_all(dir);
        for (path, bytes) in &self.0 {
            let path = dir.join(path);
            fs::create_dir_all(path.parent().expect("a folder"))
                .and_then(|()| fs::write(&path, bytes))
                .expect("a file");
        }
    }

    fn with_store(mut self, change: impl FnOnce(&mut Vec<u8>)) -> Files {
        change(self.0.get_mut(Path::new(STORE_PATH)).expect("a store"));
        self
    }

    /// Damages the value in the store, also in pages that are no longer used.
    fn in_store(self, value: &[u8], mask: u8) -> Files {
        self.with_store(|store| {
            let found = positions(store, &value[..6]);
            assert!(!found.is_empty(), "the value is in the store");
            found.into_iter().for_each(|at| store[at] ^= mask);
        })
    }

    fn in_branches(self, mask: u8) -> Files {
        self.with_store(|store| {
            let branches = store.chunks_exact_mut(4096).filter(|page| page[..2] == [2, 0] && page[3] == 0);
            branches.for_each(|page| page[20] ^= mask);
        })
    }

    fn without_lists(self) -> Files {
        self.with_store(|store| erase_lists(store))
    }

    /// Damages the layout, and both of redb's commit slots.
    fn in_header(self, mask: u8) -> Files {
        self.with_store(|store| [30, 600, 730].into_iter().for_each(|at: usize| store[at] ^= mask))
    }

    fn in_log(mut self, value: &[u8], mask: u8) -> Files {
        let mut segments = self.0.iter_mut().filter(|(path, _)| path.starts_with(WAL_DIR));
        let found = segments.find_map(|(_, bytes)| {
            // The checksum of a sector may split one end of the value.
            let at = *[positions(bytes, &value[..6]), positions(bytes, &value[value.len() - 6..])].concat().first()?;
            Some((bytes, at))
        });
        let (bytes, at) = found.expect("the value is in the log");
        bytes[at] ^= mask;
        self
    }

    fn without(mut self, prefix: &str) -> Files {
        let count = self.0.len();
        self.0.retain(|path, _| !path.starts_with(prefix));
        assert!(self.0.len() < count, "{prefix} exists");
        self
    }

    fn without_segment(self, sequence: u64) -> Files {
        self.without(&format!("{WAL_DIR}/{sequence:016x}.seg"))
    }

    /// The log no longer has its first entries.
    fn released(self) -> Files {
        self.without_segment(1)
    }
}

impl Stopped {
    fn new(has_archive: bool) -> Stopped {
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--unsafe-no-fsync"]).expect("lockstepd is built");
        let (ctl, url) = (Ctl::of(&cluster), archive_url(&cluster));
        if has_archive {
            cluster.members[0].add_flags(&[&format!("--archive-url={url}"), "--archive-interval=50ms"]);
        }
        cluster.start_all();
        let write = |cluster: &Cluster, letter: char, numbers: std::ops::Range<u32>| {
            let client = cluster.client(0);
            for key in numbers.map(|number| format!("{letter}{number:03}")) {
                client.set(&key, format!("<{key}>{}[{key}]", ".".repeat(80)));
            }
        };
        for key in ["changed", "deleted", "b-large"] {
            cluster.set(0, key, "old");
        }
        write(&cluster, 'a', 0..60);
        cluster.set(0, "changed", "new");
        ctl.ok("del deleted");
        write(&cluster, 'a', 60..120);
        cluster.set(0, "a-large", noise(2_000));
        ctl.ok("snapshot save backup.db");
        cluster.members[0].terminate();
        let dir = cluster.members[0].data_dir.clone();
        let old_store = fs::read(dir.join(STORE_PATH)).expect("a store");

        cluster.members[0].restart();
        cluster.set(0, "b-large", noise(2_000));
        write(&cluster, 'b', 0..120);
        cluster.client(0).put(PutRequest { ignore_value: true, ..put("a-large", "") }).expect("a put");
        let (kvs, revision) = (cluster.client(0).range(get_all()).expect("the keys").kvs, ctl.revision());
        if has_archive {
            let status = format!("archive status {url}");
            eventually("the archive has the revision", || ctl.run(&status).stdout.contains(&format!("to {revision},")));
        }
        cluster.members[0].terminate();
        split_log(&dir);
        Stopped { files: Files::read(&dir), cluster, ctl, old_store, kvs, revision }
    }

    fn files(&self) -> Files {
        self.files.clone()
    }

    /// The log has entries that the store lacks, as after a crash.
    fn with_old_store(&self) -> Files {
        self.files().with_store(|store| store.clone_from(&self.old_store))
    }

    fn value(&self, key: &str) -> Vec<u8> {
        self.kvs.iter().find(|kv| kv.key == key).expect("a key").value.to_vec()
    }

    fn kvs_without(&self, key: &str) -> Vec<KeyValue> {
        self.kvs.iter().filter(|kv| kv.key != key).cloned().collect()
    }

    /// Salvages these files, and starts the member on the result with its old flags. Returns the report and the keys.
    #[track_caller]
    fn salvage(&mut self, files: &Files, flags: &str) -> (Value, Vec<KeyValue>) {
        let (damaged, new) = (self.cluster.dir().join("damaged"), self.cluster.dir().join("new"));
        files.write(&damaged);
        let _ = fs::remove_dir_all(&new);
        let ended = self.ctl.run(&format!("salvage --data-dir damaged --output new -w json {flags}"));
        let report: Value = serde_json::from_str(&ended.stdout).expect(&ended.stderr);
        assert_eq!(ended.code, Some(if report["complete"] == true { 0 } else { 10 }), "{report}");
        assert!(Files::read(&damaged) == *files, "the original is unchanged");
        assert_eq!(fs::read_dir(new.join("member")).expect("a member").count(), 2, "only the store and the log");
        self.cluster.members[0].switch_to(Kind::Lockstepd, &new);
        self.cluster.members[0].restart();
        let found = eventually("the keys", || self.cluster.client(0).range(get_all()));
        self.cluster.members[0].kill();
        let revision = found.header.expect("a header").revision;
        let least = report["new_revision"].as_i64().expect("a revision");
        assert!((self.revision + 1..=revision).contains(&least), "{revision}: {report}");
        assert!(ended.stderr.contains(&format!("New revision: {least}")), "{}", ended.stderr);
        (report, found.kvs)
    }

    #[track_caller]
    fn loses_nothing(&mut self, what: &str, files: &Files, flags: &str) -> Value {
        let (report, kvs) = self.salvage(files, flags);
        assert!(report["complete"] == true && report["revision"] == self.revision, "{what}: {report}");
        assert!(kvs == self.kvs, "{what}: {report}");
        report
    }

    #[track_caller]
    fn refuses(&self, files: &Files, flags: &str, says: &str) {
        files.write(&self.cluster.dir().join("damaged"));
        self.ctl.fails(&format!("salvage --data-dir damaged --output refused {flags}"), says);
        assert!(!self.cluster.dir().join("refused").exists());
    }
}

/// Erases the lists of tables of all commits.
fn erase_lists(store: &mut [u8]) {
    positions(store, b"members_removed").into_iter().for_each(|at| store[at / 4096 * 4096..][..4096].fill(0));
}

fn values(kvs: &[KeyValue]) -> Vec<(&[u8], &[u8])> {
    kvs.iter().map(|kv| (&kv.key[..], &kv.value[..])).collect()
}

fn archive_url(cluster: &Cluster) -> String {
    format!("file://{}/archive", cluster.dir().display())
}

/// Rewrites the log with small segments. A member needs 64 MiB of writes for its second one.
fn split_log(dir: &Path) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(dir).expect("a directory"));
    let options = Options { segment_bytes: 4096, sync: false };
    let (_, log) = Wal::open(disk.clone(), WAL_DIR, options, 1).expect("a log");
    fs::remove_dir_all(dir.join(WAL_DIR)).expect("a log");
    let mut wal = Wal::create(disk, WAL_DIR, log.metadata, options).expect("a log");
    for entry in log.entries {
        let state = HardState { term: entry.term, vote: Some(0), commit: entry.index };
        wal.append(Some(&state), &[entry]).and_then(|()| wal.sync()).expect("an entry");
    }
}

fn key(text: &str) -> String {
    base64::encode(text.as_bytes())
}

#[test]
fn a_complete_log_replaces_any_damaged_store() {
    let mut member = Stopped::new(false);
    let cases = [
        ("a value", member.files().in_store(&member.value("b-large"), BYTE)),
        ("a leaf", member.files().in_store(&member.value("a060"), BYTE)),
        ("a branch", member.files().in_branches(BYTE)),
        ("the header", member.files().in_header(BYTE)),
        ("a short store", member.files().with_store(|store| store.truncate(10_000))),
        ("no store", member.files().without(STORE_PATH)),
    ];
    for (what, files) in cases {
        assert_eq!(member.loses_nothing(what, &files, "")["sources"], json!(["log"]), "{what}");
    }
}

#[test]
fn a_store_without_its_header_or_an_upper_page_is_searched() {
    let mut member = Stopped::new(false);
    let files = member.files().released();
    member.loses_nothing("the layout", &files.clone().with_store(|store| store[..512].fill(0)), "");
    let (report, kvs) = member.salvage(&files.clone().in_branches(BYTE), "");
    assert!(kvs == member.kvs && report["decided"]["unverified_rows"] == true, "{report}");
    assert_eq!(report["doubtful"]["up_to_revision"], member.revision);
    let no_list = files.clone().without_lists();
    let url = member.cluster.members[0].peer_url();
    let flags = format!("--allow-auth-off --name m0 --initial-advertise-peer-urls {url}");
    let no_header = files.with_store(|store| store[..4096].fill(0));
    for (files, flags) in [(no_header, ""), (no_list.clone(), &flags)] {
        let (report, kvs) = member.salvage(&files, flags);
        assert!(kvs == member.kvs && report["decided"]["searched_store"] == true, "{report}");
    }
    // Only leaves are left. The log has the one value that is lost, too.
    let leaves = no_list.in_store(&member.value("b-large"), BYTE).with_store(|store| {
        store.chunks_exact_mut(4096).filter(|page| page[..2] == [2, 0]).for_each(|branch| branch.fill(0));
    });
    member.refuses(&leaves, &flags, "give a --bump-revision");
    let (report, kvs) = member.salvage(&leaves, &format!("{flags} --bump-revision 1000"));
    assert!(values(&kvs) == values(&member.kvs) && report["lost"]["replaced_values"] == json!([]), "{report}");
}

#[test]
fn the_log_continues_a_store_that_has_lost_its_position() {
    let mut member = Stopped::new(false);
    let url = member.cluster.members[0].peer_url();
    let flags = format!("--allow-auth-off --name m0 --initial-advertise-peer-urls {url}");
    let files = member.with_old_store().released().without_lists();
    let (report, kvs) = member.salvage(&files, &flags);
    assert!(kvs == member.kvs && report["doubtful"]["entries"]["last"].is_u64(), "{report}");
    // The entry of the store's newest value is in a gap.
    let (report, kvs) = member.salvage(&files.in_log(&member.value("a-large"), BYTE), &flags);
    assert!(values(&kvs) == values(&member.kvs), "{report}");
    // The log ends before that entry, so the store has all of it.
    let last = member.files.0.keys().filter(|path| path.extension().is_some_and(|it| it == "seg")).count();
    let (report, kvs) = member.salvage(&member.files().released().without_lists().without_segment(last as u64), &flags);
    assert!(kvs == member.kvs && report["doubtful"]["entries"].is_null(), "{report}");
}

#[test]
fn single_flipped_bits_are_corrected() {
    let mut member = Stopped::new(false);
    let cases = [
        ("a value", member.files().in_store(&member.value("b-large"), BIT)),
        ("a leaf", member.files().in_store(&member.value("a060"), BIT)),
        ("a branch", member.files().in_branches(BIT)),
        ("the header", member.files().in_header(BIT)),
        ("the log", member.with_old_store().in_log(&member.value("b060"), BIT)),
    ];
    for (what, files) in cases {
        assert_ne!(member.loses_nothing(what, &files.released(), "")["corrected_bits"], 0, "{what}");
    }
}

#[test]
fn store_and_log_fill_each_others_gaps() {
    let mut member = Stopped::new(false);
    let (early, late) = (member.value("a060"), member.value("b060"));
    let cases = [
        ("an applied entry", member.with_old_store().in_log(&early, BYTE)),
        ("a segment", member.files().without_segment(3)),
        ("a value", member.files().released().in_store(&member.value("b-large"), BYTE)),
        ("a leaf and a later entry", member.files().in_store(&early, BYTE).in_log(&late, BYTE)),
    ];
    for (what, files) in cases {
        member.loses_nothing(what, &files, "");
    }
    let report = member.loses_nothing("no damage", &member.files(), "--bump-revision 1000");
    assert!(report["new_revision"].as_i64() > Some(1_000_000_000), "a bump is a lower bound: {report}");
}

#[test]
fn a_lost_value_is_named_and_no_older_one_takes_its_place() {
    let mut member = Stopped::new(false);
    let files = member.files().without(WAL_DIR).in_store(&member.value("b-large"), BYTE);
    let (report, kvs) = member.salvage(&files, "");
    assert!(kvs == member.kvs_without("b-large"), "{report}");
    assert_eq!(report["lost"]["keys"][0]["key"], key("b-large"));
    assert!(report["lost"]["entries"][0]["first"].is_u64() && report["lost"]["entries"][0]["last"].is_null());
    member.ctl.fails("salvage --data-dir damaged --output other", "Lost: key \"b-large\", written at revision");

    // The last entry copies this value.
    let value = member.value("a-large");
    let (report, kvs) = member.salvage(&member.with_old_store().in_store(&value, BYTE).in_log(&value, BYTE), "");
    assert!(kvs == member.kvs_without("a-large"), "{report}");
    assert_eq!(report["lost"]["keys"][0]["key"], key("a-large"));
    assert_eq!(report["doubtful"]["keys"], json!([{ "key": key("a-large"), "range_end": "" }]));
}

#[test]
fn keys_that_a_lost_leaf_may_have_changed_are_doubtful() {
    let mut member = Stopped::new(false);
    let files = member.files().released().in_store(&member.value("a059"), BYTE).in_store(&member.value("a060"), BYTE);
    let (report, kvs) = member.salvage(&files, "");
    let number = |value: &Value| value.as_i64().expect("a revision");
    let lost = number(&report["lost"]["revisions"][0]["first"])..=number(&report["lost"]["revisions"][0]["last"]);
    assert!(report["complete"] == false && lost.clone().count() < 100, "{report}");
    for kv in member.kvs.iter().filter(|kv| !kvs.contains(kv)) {
        assert!(lost.contains(&kv.mod_revision), "{kv:?}: {report}");
    }
    let wrong: Vec<&KeyValue> = kvs.iter().filter(|kv| !member.kvs.contains(kv)).collect();
    assert_eq!(wrong.len(), 2, "an old value and a deleted key return: {wrong:?}");
    assert!(wrong.iter().all(|kv| kv.mod_revision <= number(&report["doubtful"]["up_to_revision"])), "{report}");
}

#[test]
fn entries_after_a_lost_one_are_applied_and_doubtful() {
    let mut member = Stopped::new(false);
    let (report, kvs) = member.salvage(&member.with_old_store().in_log(&member.value("b060"), BYTE), "");
    let values = |kvs: Vec<KeyValue>| Vec::from_iter(kvs.into_iter().map(|kv| (kv.key, kv.value)));
    assert!(values(kvs) == values(member.kvs_without("b060")), "{report}");
    let lost = report["lost"]["entries"][0]["first"].as_u64().expect("an entry");
    assert_eq!(report["lost"]["entries"], json!([{ "first": lost, "last": lost }]));
    assert_eq!(report["doubtful"]["entries"]["first"], lost + 1);
    let doubtful = report["doubtful"]["keys"].as_array().expect("keys");
    let is_named = |name: &str| doubtful.iter().any(|one| one["key"] == key(name));
    assert!(is_named("b061") && !is_named("b059"), "{report}");
}

#[test]
fn without_a_store_a_partial_log_tells_neither_authentication_nor_revision() {
    let mut member = Stopped::new(false);
    let files = member.files().without(STORE_PATH).without_segment(3);
    member.refuses(&files, "--bump-revision 1000", "--allow-auth-off");
    member.refuses(&files, "--allow-auth-off", "--bump-revision");
    let (report, _) = member.salvage(&files, "--allow-auth-off --bump-revision 1000");
    assert!(report["lost"]["tables"].as_array().expect("tables").contains(&json!("authUsers")), "{report}");
}

#[test]
fn a_backup_or_the_archive_has_what_the_directory_lacks() {
    let mut member = Stopped::new(true);
    let archive = format!("--archive-url {}", archive_url(&member.cluster));
    member.cluster.members[0].args_mut().retain(|arg| !arg.starts_with("--archive-"));
    let no_store = member.files().released().without(STORE_PATH);
    assert_eq!(member.loses_nothing("backup", &no_store, "--backup backup.db")["sources"], json!(["backup", "log"]));
    assert_eq!(member.loses_nothing("archive", &no_store, &archive)["sources"][0], "archive");

    let no_log = member.files().without(WAL_DIR).in_store(&member.value("a060"), BYTE);
    let (report, kvs) = member.salvage(&no_log, "--backup backup.db");
    assert!(kvs == member.kvs && report["lost"]["revisions"] == json!([]), "{report}");
    assert_eq!(report["sources"], json!(["store", "backup"]));

    let other = Stopped::new(false);
    let backup = format!("--backup {}/backup.db", member.cluster.dir().display());
    other.refuses(&other.files(), &backup, "the backup is of another cluster");
    other.refuses(&other.files(), &archive, "the archive is of another cluster");
    other.refuses(&other.files().without(WAL_DIR), &archive, "the archive is of another cluster");
}

#[test]
fn of_the_backups_from_before_a_restore_only_the_restored_one_is_used() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let ctl = Ctl::of(&cluster);
    cluster.set(0, "large", noise(2_000));
    ["snapshot save earlier.db", "put a 1", "snapshot save backup.db"].iter().for_each(|line| _ = ctl.ok(line));
    cluster.members[0].kill();
    let (url, restored) = (cluster.members[0].peer_url(), cluster.dir().join("restored"));
    let token = cluster.dir().file_name().expect("a name").display().to_string();
    ctl.ok(&format!(
        "snapshot restore backup.db --data-dir restored --name m0 --initial-cluster m0={url} \
         --initial-advertise-peer-urls {url} --initial-cluster-token {token}"
    ));
    cluster.members[0].switch_to(Kind::Lockstepd, &restored);
    cluster.members[0].restart();
    ctl.ok("snapshot save own.db");
    // The new log repeats the index of both earlier backups.
    (0..20).for_each(|nth| cluster.set(0, format!("later{nth}"), ""));
    ctl.fails("salvage --data-dir restored --output new", "is in use by a running server");
    let (kvs, revision) = (cluster.client(0).range(get_all()).expect("the keys").kvs, ctl.revision());
    cluster.members[0].terminate();
    let mut member = Stopped { files: Files::read(&restored), cluster, ctl, old_store: Vec::new(), kvs, revision };
    let mut no_store = member.files().with_store(Vec::clear);
    for files in [&member.files(), &no_store] {
        member.refuses(files, "--backup earlier.db", "or from before a restore");
        member.loses_nothing("the origin", files, "--backup backup.db");
    }
    let other_log = "--wal-dir m0.etcd/member/wal";
    member.refuses(&member.files(), other_log, "the log has the history");

    // Earlier releases note no history.
    no_store.0.retain(|path, _| !path.ends_with("history.json"));
    let (report, _) = member.salvage(&no_store, "--backup own.db");
    assert!(report["complete"] == false && report["decided"]["unproven_copy"] == "backup", "{report}");
}

#[test]
fn bad_input_is_refused_and_leaves_nothing() {
    let member = Stopped::new(false);
    let newer = member.files().with_store(|store| {
        store[8] = 99;
        let checksum = crc32fast::hash(&store[..508]);
        store[508..512].copy_from_slice(&checksum.to_le_bytes());
    });
    let etcd = Files(BTreeMap::from([(Path::new(WAL_DIR).join("0000000000000000-0000000000000000.wal"), Vec::new())]));
    let mut aside =
        Files(member.files().0.into_iter().map(|(path, bytes)| (Path::new("damaged").join(path), bytes)).collect());
    aside.0.insert("member/peers.json".into(), Vec::new());
    let cases = [
        (aside, "", "salvage --data-dir damaged/damaged"),
        (newer, "", "has format 99"),
        (etcd, "", "lockstepctl import --from-etcd"),
        (member.files().without(WAL_DIR).with_store(|store| store.fill(0)), "", "neither keys nor entries"),
        (member.files(), "--output m0.etcd", "is not empty"),
        (member.files(), "--output damaged/new", "is never written to"),
        (member.files(), "--data-dir none", "is not a data directory"),
        (member.files(), "--backup none.db", "none.db"),
        (member.files(), "--bump-revision 0", "must be from 1 to"),
        (member.files(), "--initial-cluster other=http://127.0.0.1:1", "couldn't find local name"),
    ];
    for (files, flags, says) in cases {
        member.refuses(&files, flags, says);
    }
}
