//! Data of the v2 API that comes along: from the files of a stopped etcd 3.4, from a backup by its `etcdctl`, and on to
//! the v3 API.

mod backup;
mod migrate;
mod store;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use lockstep::proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest, RangeRequest};
use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::v2::{Content, State as Tree};
use lockstep_core::mvcc::{Bucket, Options, Store};
use lockstep_host::os::disk::RealDisk;
use prost::encoding::{decode_varint, encode_varint};

use crate::cluster::membership::settle;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::process::lockstepctl;
use crate::v2::client::{ask, ask_until};

/// Requests for keys of every kind: method, key with parameters, and form.
const REQUESTS: &[(&str, &str, &str)] = &[
    ("PUT", "a/b", "value=1"),
    ("PUT", "a/c", "value=<%26>\u{e9}%00"),
    ("PUT", "empty", "dir=true"),
    ("PUT", "kept", "value=x&ttl=5000"),
    ("PUT", "directory", "dir=true&ttl=5000"),
    ("PUT", "directory/file", "value="),
    ("PUT", "short", "value=x&ttl=1"),
    ("PUT", "_hidden/x", "value=h"),
    ("PUT", "a/b", "value=2&prevExist=true"),
    ("PUT", "a/b", "value=3&prevValue=2"),
    ("POST", "queue", "value=first"),
    ("POST", "queue", "value=second"),
    ("PUT", "kept", "refresh=true&ttl=6000&prevExist=true"),
    ("PUT", "gone/x", "value=y"),
    ("DELETE", "gone?recursive=true", ""),
    ("PUT", "a/b", "value=4&prevValue=wrong"),
    ("DELETE", "a/c?prevValue=wrong", ""),
];

/// Makes the requests, and more puts of one key. Waits until the key with the short TTL has expired.
fn fill(url: &str) {
    for (method, key, form) in REQUESTS {
        let answer = ask(url, method, &format!("/v2/keys/{key}"), form);
        assert!(answer.status < 300 || form.contains("wrong") || key.contains("wrong"), "{key}: {answer:?}");
    }
    ask_until(url, ("GET", "/v2/keys/short", ""), |answer| answer.status == 404);
    for value in 0..10 {
        ask(url, "PUT", "/v2/keys/often", &format!("value={value}"));
    }
}

/// What clients of the v2 API see, without TTLs, which change all the time.
#[derive(Debug, PartialEq)]
struct Seen {
    index: u64,
    keys: String,
    hidden: String,
    /// The first event from each index on.
    events: Vec<String>,
}

impl Seen {
    fn of(url: &str) -> Seen {
        let get = |target: &str| ask(url, "GET", &format!("/v2/keys{target}"), "");
        let all = get("?recursive=true&sorted=true&quorum=true");
        assert_eq!(all.status, 200, "{all:?}");
        // Without a later event, a watch would wait.
        let indexes = all.body.split("\"modifiedIndex\":").skip(1).filter_map(|rest| rest.split([',', '}']).next());
        let newest = indexes.filter_map(|index| index.parse::<u64>().ok()).max().expect("a key");
        let events = (1..=newest).map(|i| get(&format!("?recursive=true&wait=true&waitIndex={i}")).body);
        Seen {
            index: all.index(),
            keys: without_ttl(&all.body),
            hidden: without_ttl(&get("/_hidden?recursive=true").body),
            events: events.map(|event| without_ttl(&event)).collect(),
        }
    }
}

fn without_ttl(json: &str) -> String {
    let mut parts = json.split("\"ttl\":");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + part.split_once(',').expect("more fields follow").1)
}

/// Changes the cluster version in all `.snap` files.
fn turn_into_etcd_2(data_dir: &Path) {
    for file in std::fs::read_dir(data_dir.join("member/snap")).expect("a folder") {
        let path = file.expect("a file").path();
        let text = std::fs::read(&path).expect("a file");
        // The message has two fields: the checksum of the data, and the data.
        let mut text = Bytes::from(text);
        assert_eq!(text.get_u8(), 8);
        decode_varint(&mut text).expect("a checksum");
        assert_eq!(text.get_u8(), 18);
        decode_varint(&mut text).expect("a length");
        let mut data = text.to_vec();
        let at = data.windows(5).position(|part| part == b"3.4.0").expect("a version");
        data[at..at + 5].copy_from_slice(b"2.3.0");
        let mut changed = vec![8];
        encode_varint(crc32c::crc32c(&data).into(), &mut changed);
        changed.push(18);
        encode_varint(data.len() as u64, &mut changed);
        std::fs::write(&path, [changed, data].concat()).expect("a file");
    }
}

#[test]
fn keys_of_a_killed_etcd_are_imported_as_they_were() {
    // Without a snapshot, the keys come from the log alone. An etcd 2 has no database.
    for (snapshot_count, has_database) in [(10_000, true), (12, true), (12, false)] {
        let flags = ["--enable-v2", &format!("--snapshot-count={snapshot_count}")];
        let Some(mut cluster) = Cluster::start_with(Kind::Etcd(Etcd::V34), 1, &flags) else { return };
        let url = cluster.members[0].client_url();
        etcdctl_v2(&["--endpoints", &url, "user", "add", "root:secret"]);
        fill(&url);
        let before = Seen::of(&url);
        assert!(before.events.iter().any(|event| event.contains("expire")), "{before:?}");
        cluster.members[0].kill();
        let made = cluster.dir().join("made");
        if !has_database {
            let data_dir = &cluster.members[0].data_dir;
            std::fs::remove_file(data_dir.join(STORE_PATH)).expect("it was there");
            let error = run(&import(data_dir, &made)).expect_err("its database is missing");
            assert!(error.contains("the log does not reach back to the first key"), "{error}");
            turn_into_etcd_2(data_dir);
        }
        run_ok(&[&import(&cluster.members[0].data_dir, &made)[..], &[OsStr::new("--ignore-v2-keys")]].concat());
        assert!(tree(&made).get(b"/1/a").is_err(), "the keys were left out");
        std::fs::remove_dir_all(&made).expect("it was made");
        run_ok(&import(&cluster.members[0].data_dir, &made));
        let user = tree(&made).get(b"/2/users/root").expect("the user").node;
        assert!(
            matches!(&user.content, Content::Value(json) if json.starts_with(br#"{"user":"root","password":"$2a$"#))
        );

        let member = &mut cluster.members[0];
        member.switch_to(Kind::Lockstepd, &made);
        member.restart();
        assert_eq!(Seen::of(&url), before);
        let next = ask_until(&url, ("PUT", "/v2/keys/new", "value=x"), |answer| answer.status == 201);
        assert_eq!(next.index(), before.index + 1);
        let before = Seen::of(&url);
        cluster.members[0].restart();
        assert_eq!(Seen::of(&url), before);
    }
}

/// The members have snapshots of different entries, and the membership has changed before and after them. All count in
/// the same way.
#[test]
fn members_that_are_imported_on_their_own_agree() {
    // With the check, etcd refuses changes of the membership in the first seconds.
    let flags = ["--enable-v2", "--snapshot-count=25", "--strict-reconfig-check=false"];
    let Some(mut cluster) = Cluster::start_with(Kind::Etcd(Etcd::V34), 3, &flags) else { return };
    let change_members = |cluster: &Cluster, url: &str| {
        let client = cluster.client(0);
        let add = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: true };
        let added = client.member_add(add).expect("a learner").member.expect("a member");
        settle(&client);
        client.member_remove(MemberRemoveRequest { id: added.id }).expect("a removal");
        settle(&client);
    };
    change_members(&cluster, "http://127.0.0.1:1");
    fill(&cluster.members[0].client_url());
    // One member is behind for a while, and takes its next snapshot later.
    cluster.members[2].kill();
    for value in 0..20 {
        ask(&cluster.members[1].client_url(), "PUT", "/v2/keys/more", &format!("value={value}"));
    }
    cluster.members[2].restart();
    change_members(&cluster, "http://127.0.0.1:2");
    let urls: Vec<String> = cluster.members.iter().map(|member| member.client_url()).collect();
    ask_until(&urls[0], ("PUT", "/v2/keys/last", "value=x"), |answer| answer.status == 201);
    let before = Seen::of(&urls[0]);
    cluster.members.iter_mut().for_each(|member| member.kill());
    for member in &mut cluster.members {
        let made = member.data_dir.with_extension("made");
        run_ok(&import(&member.data_dir, &made));
        member.switch_to(Kind::Lockstepd, &made);
        member.spawn();
    }
    cluster.members.iter_mut().for_each(|member| member.wait_ready());
    for url in &urls {
        assert_eq!(Seen::of(url), before, "{url}");
    }
    let next = ask_until(&urls[2], ("POST", "/v2/keys/queue", "value=x"), |answer| answer.status == 201);
    assert_eq!(next.index(), before.index + 1);
    let expected = Seen::of(&urls[2]);
    assert!(urls.iter().all(|url| Seen::of(url) == expected));
}

/// An operator restores what `etcdctl backup` has written. etcd itself starts on a copy with `--force-new-cluster`.
#[test]
fn a_backup_by_etcdctl_is_restored() {
    for with_v3 in [false, true] {
        let flags = ["--enable-v2", "--snapshot-count=30"];
        let Some(mut cluster) = Cluster::start_with(Kind::Etcd(Etcd::V34), 1, &flags) else { return };
        let url = cluster.members[0].client_url();
        fill(&url);
        cluster.client(0).set("v3", "x");
        cluster.members[0].terminate();
        let dir = cluster.dir().to_owned();
        let [backup, made, saved, again] = ["backup", "made", "saved.db", "again"].map(|name| dir.join(name));
        let (from, to) = (cluster.members[0].data_dir.display().to_string(), backup.display().to_string());
        let mut words = vec!["backup", "--data-dir", &from, "--backup-dir", &to];
        words.extend(with_v3.then_some("--with-v3"));
        etcdctl_v2(&words);

        let error = run(&import(&backup, &made)).expect_err("it belongs to no cluster");
        assert!(error.contains("is a backup by `etcdctl backup`"), "{error}");
        restore(&cluster, &backup, &made).expect("a restore");

        let member = &mut cluster.members[0];
        member.switch_to(Kind::Etcd(Etcd::V34), &backup);
        member.args_mut().push("--force-new-cluster".to_owned());
        member.restart();
        let seen = |cluster: &Cluster| {
            let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
            let Seen { keys, hidden, .. } = Seen::of(&url);
            (keys, hidden, cluster.client(0).range(all).expect("a range").kvs)
        };
        let expected = seen(&cluster);
        assert_eq!(expected.2.len(), usize::from(with_v3));
        let member = &mut cluster.members[0];
        member.args_mut().pop();
        member.terminate();
        member.switch_to(Kind::Lockstepd, &made);
        member.restart();
        assert_eq!(seen(&cluster), expected);

        // Lockstep's own snapshots have the keys, too.
        run_ok(&["--endpoints".as_ref(), url.as_ref(), "snapshot".as_ref(), "save".as_ref(), saved.as_os_str()]);
        restore(&cluster, &saved, &again).expect("a restore");
        let member = &mut cluster.members[0];
        member.terminate();
        member.switch_to(Kind::Lockstepd, &again);
        member.restart();
        assert_eq!(seen(&cluster), expected);
    }
}

/// Restores a snapshot or a folder to a data directory for member 0.
fn restore(cluster: &Cluster, from: &Path, to: &Path) -> Result<String, String> {
    let (name, peer) = (&cluster.members[0].name, cluster.members[0].peer_url());
    let mut command = Command::new(lockstepctl());
    command.args(["snapshot", "restore", "--name", name, "--initial-cluster", &format!("{name}={peer}")]);
    command.args(["--initial-advertise-peer-urls", &peer, "--data-dir"]).args([to, from]);
    said(command.output().expect("lockstepctl runs"))
}

/// The v2 API's tree in the store of a stopped member.
fn tree(data_dir: &Path) -> Tree {
    let disk = Arc::new(RealDisk::new(data_dir).expect("a directory"));
    let (store, _backend) = Store::open(disk, STORE_PATH, Options::default()).expect("a store");
    Tree::load(store.bucket_scan(Bucket::V2).expect("its rows")).expect("a tree")
}

fn import<'a>(from: &'a Path, made: &'a Path) -> Vec<&'a OsStr> {
    vec!["import".as_ref(), "--from-etcd".as_ref(), from.as_os_str(), "--data-dir".as_ref(), made.as_os_str()]
}

/// Runs a v2 command of the real etcdctl.
fn etcdctl_v2(words: &[&str]) {
    let etcdctl = Etcd::V34.program("etcdctl").expect("its server is installed");
    let done = Command::new(etcdctl)
        .env("ETCDCTL_API", "2")
        .args(crate::ctl::v2::LIMITS)
        .args(words)
        .output()
        .expect("etcdctl runs");
    assert!(done.status.success(), "{words:?}: {done:?}");
}

fn run_ok(words: &[&OsStr]) -> String {
    run(words).unwrap_or_else(|said| panic!("{words:?}: {said}"))
}

/// Runs `lockstepctl`. Returns everything that it prints, as an error if it fails.
fn run(words: &[&OsStr]) -> Result<String, String> {
    said(Command::new(lockstepctl()).args(words).output().expect("lockstepctl runs"))
}

fn said(Output { status, stdout, stderr }: Output) -> Result<String, String> {
    let said = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    if status.success() { Ok(said) } else { Err(said) }
}

fn copy_dir(from: &Path, to: PathBuf) -> PathBuf {
    let copied = Command::new("cp").arg("-a").arg(from).arg(&to).status().expect("cp");
    assert!(copied.success(), "{} to {}", from.display(), to.display());
    to
}
