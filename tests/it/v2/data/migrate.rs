//! `migrate`: keys of the v2 API become keys of the v3 API, as by etcdctl 3.4. By the name `etcdutl`, the command of
//! that name.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use lockstep::proto::etcdserverpb::DeleteRangeRequest;
use lockstep::proto::mvccpb::KeyValue;

use super::{ask_until, copy_dir, fill, import, run, run_ok, said, without_ttl};
use crate::recovery::snapshot::State;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::process::lockstepctl;

/// Keeps what it reads in a file of its own, and writes the key `/made`. It ends later, because etcdctl can lose the
/// output of a program that ends at once.
const TRANSFORMER: &str = r#"#!/bin/sh
cat > "$0.$SEEN_BY"
printf '\020\000\000\000\000\000\000\000\012\005/made\020\004\030\005\040\001\052\001x'
sleep 1
"#;

fn migrate<'a>(data_dir: &'a Path, more: &[&'a OsStr]) -> Vec<&'a OsStr> {
    [&["migrate".as_ref(), "--data-dir".as_ref(), data_dir.as_os_str()], more].concat()
}

/// Starts member 0 as `kind` on a directory, and returns the keys of the v3 API. The member runs on.
fn start(cluster: &mut Cluster, kind: Kind, data_dir: &Path) -> Vec<KeyValue> {
    let member = &mut cluster.members[0];
    member.kill();
    member.switch_to(kind, data_dir);
    member.restart();
    State::of(&cluster.client(0)).kvs
}

#[test]
fn keys_move_to_the_v3_api_as_with_etcdctl() {
    let flags = ["--enable-v2", "--snapshot-count=20"];
    let Some(mut cluster) = Cluster::start_with(Kind::Etcd(Etcd::V34), 1, &flags) else { return };
    fill(&cluster.members[0].client_url());
    cluster.members[0].kill();
    let (dir, data_dir) = (cluster.dir().to_owned(), cluster.members[0].data_dir.clone());
    let transformer = dir.join("transformer");
    fs::write(&transformer, TRANSFORMER).expect("a file");
    fs::set_permissions(&transformer, fs::Permissions::from_mode(0o700)).expect("its owner");
    let transformer_flag = format!("--transformer={}", transformer.display());
    let etcdctl = Etcd::V34.program("etcdctl").expect("its server is installed");
    for (name, more) in [("all", ""), ("lasting", "--no-ttl"), ("transformed", transformer_flag.as_str())] {
        let more: Vec<&OsStr> = Some(more).filter(|flag| !flag.is_empty()).map(OsStr::new).into_iter().collect();
        let theirs = copy_dir(&data_dir, dir.join(format!("theirs-{name}")));
        let mut command = Command::new(&etcdctl);
        command.env("ETCDCTL_API", "3").env("SEEN_BY", "etcd").args(migrate(&theirs, &more));
        said(command.output().expect("etcdctl runs")).expect("a migration");
        let expected = start(&mut cluster, Kind::Etcd(Etcd::V34), &theirs);
        assert!(!expected.is_empty());

        let ours = dir.join(format!("ours-{name}"));
        run_ok(&import(&data_dir, &ours));
        let mut command = Command::new(lockstepctl());
        let done = command.env("SEEN_BY", "lockstep").args(migrate(&ours, &more)).output().expect("it runs");
        let text = said(done).expect("a migration");
        assert!(text.contains(&format!("{} keys written", expected.len())), "{text}");
        assert_eq!(start(&mut cluster, Kind::Lockstepd, &ours), expected, "{name}");
    }
    let seen = ["etcd", "lockstep"].map(|by| {
        let json = fs::read_to_string(transformer.with_extension(by)).expect("what the transformer has read");
        without_ttl(&json)
    });
    assert_eq!(seen[0], seen[1]);
    let failed = run(&migrate(&dir.join("ours-all"), &["--transformer=/bin/false".as_ref()])).expect_err("it fails");
    assert!(failed.contains("failed to transform keys\nError: /bin/false: exit status: 1"), "{failed}");
}

#[test]
fn a_migration_can_be_repeated() {
    let mut cluster = Cluster::lockstep(1, &["--enable-v2"]);
    let (url, data_dir) = (cluster.members[0].client_url(), cluster.members[0].data_dir.clone());
    let set = |key: &str, value: &str| {
        ask_until(&url, ("PUT", &format!("/v2/keys/{key}"), &format!("value={value}")), |answer| answer.status < 300);
    };
    // `value` and `version` of each key of the v3 API.
    let keys = |cluster: &Cluster| -> Vec<String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let kvs = State::of(&cluster.client(0)).kvs;
        kvs.iter().map(|kv| format!("{}={} {}", text(&kv.key), text(&kv.value), kv.version)).collect()
    };
    let again = |cluster: &mut Cluster, expected: &str| {
        cluster.members[0].kill();
        let text = run(&migrate(&data_dir, &[])).unwrap_or_else(|error| error);
        assert!(text.contains(expected), "{text:?} has no {expected:?}");
        cluster.members[0].restart();
    };
    let used = run(&migrate(&data_dir, &[])).expect_err("a server runs there");
    assert!(used.contains("is in use by a running server"), "{used}");
    again(&mut cluster, "no v2 keys to migrate");
    set("a", "1");
    set("b", "1");
    // The store has a key, so the others get new revisions.
    cluster.client(0).set("/own", "x");
    cluster.client(0).set("/b", "1");
    again(&mut cluster, "1 keys written");
    assert_eq!(keys(&cluster), ["/a=1 1", "/b=1 1", "/own=x 1"]);
    again(&mut cluster, "0 keys written");
    // A key that was changed in the v3 API only stays as it is.
    cluster.client(0).set("/b", "2");
    set("a", "2");
    set("c", "1");
    again(&mut cluster, "2 keys written");
    assert_eq!(keys(&cluster), ["/a=2 2", "/b=2 2", "/c=1 1", "/own=x 1"]);
    cluster.client(0).set("/a", "3");
    set("a", "4");
    set("d", "1");
    again(&mut cluster, "1 keys have another value in the v3 API, such as \"/a\": nothing was migrated");
    assert_eq!(keys(&cluster), ["/a=3 3", "/b=2 2", "/c=1 1", "/own=x 1"]);
}

/// The first migration leaves out keys with a TTL, and the third one those that the v3 API has deleted.
#[test]
fn another_migration_copies_what_was_left_out() {
    let mut cluster = Cluster::lockstep(1, &["--enable-v2"]);
    let (url, data_dir) = (cluster.members[0].client_url(), cluster.members[0].data_dir.clone());
    ask_until(&url, ("PUT", "/v2/keys/a", "value=1"), |answer| answer.status < 300);
    ask_until(&url, ("PUT", "/v2/keys/lasts", "value=1&ttl=5000"), |answer| answer.status < 300);
    let delete = DeleteRangeRequest { key: "/a".into(), ..Default::default() };
    for (flags, expected) in [(&["--no-ttl".as_ref()][..], 1), (&[], 1), (&[], 0)] {
        cluster.members[0].kill();
        let text = run(&migrate(&data_dir, flags)).expect("a migration");
        assert!(text.contains(&format!("{expected} keys written")), "{text}");
        cluster.members[0].restart();
        cluster.client(0).delete_range(delete.clone()).expect("a deletion");
    }
    assert_eq!(State::of(&cluster.client(0)).kvs.len(), 1);
}

#[test]
fn a_member_that_is_behind_is_not_migrated() {
    let mut cluster = Cluster::lockstep(3, &["--enable-v2"]);
    let url = cluster.members[0].client_url();
    ask_until(&url, ("PUT", "/v2/keys/a", "value=1"), |answer| answer.status < 300);
    ask_until(&cluster.members[2].client_url(), ("GET", "/v2/keys/a", ""), |answer| answer.status == 200);
    cluster.members[2].terminate();
    ask_until(&url, ("PUT", "/v2/keys/b", "value=1"), |answer| answer.status < 300);
    ask_until(&cluster.members[1].client_url(), ("GET", "/v2/keys/b", ""), |answer| answer.status == 200);
    for member in &mut cluster.members[..2] {
        member.terminate();
    }
    let error = run(&migrate(&cluster.members[0].data_dir, &[])).expect_err("there are others");
    let state = error.split_whitespace().find(|word| word.starts_with("--cluster-state=")).expect("a state");
    let mut told = cluster.members.iter().map(|member| run(&migrate(&member.data_dir, &[state.as_ref()])));
    let mut next = || told.next().expect("three members");
    let (first, second, third) = (next(), next(), next());
    assert!(first.as_ref().is_ok_and(|text| text.contains("2 keys written, ")), "{first:?}");
    let hash = |text: Result<String, String>| text.expect("it works").split("revision ").last().map(str::to_owned);
    assert_eq!(hash(first), hash(second));
    assert!(third.as_ref().is_err_and(|error| error.contains("if it is behind, replace it")), "{third:?}");
}

#[test]
fn etcdutl_migrates_to_a_version() {
    let mut cluster = Cluster::lockstep(1, &[]);
    let (dir, ours) = (cluster.dir().to_owned(), cluster.members[0].data_dir.clone());
    let etcdutl = dir.join("etcdutl");
    symlink(lockstepctl(), &etcdutl).expect("a link");
    let run = |program: &Path, data_dir: &Path, words: &[&str]| {
        let done = Command::new(program).arg("migrate").arg("--data-dir").arg(data_dir).args(words).output();
        let done = done.expect("it runs");
        let text = String::from_utf8_lossy(&done.stderr).into_owned();
        let error = text.lines().rfind(|line| line.starts_with("Error: ")).map(str::to_owned);
        (done.status.code(), error, text)
    };
    let (_, used, _) = run(&etcdutl, &ours, &["--target-version=3.6"]);
    assert!(used.is_some_and(|error| error.contains("is in use by a running server")));
    cluster.members[0].terminate();
    let (code, _, text) = run(&etcdutl, &ours, &["--target-version=3.6"]);
    assert!(code == Some(0) && text.contains(r#""storage version up-to-date","storage-version":"3.6""#), "{text}");

    let Some(program) = Etcd::V37.program("etcdutl") else { return };
    let Some(mut etcd) = Cluster::start(Kind::Etcd(Etcd::V37), 1) else { return };
    etcd.members[0].terminate();
    let theirs = etcd.members[0].data_dir.clone();
    for words in [
        &[][..],
        &["--target-version=3"],
        &["--target-version=3.6.1"],
        &["--target-version=3.x"],
        &["--target-version=3.4"],
        &["--target-version=3.8"],
        &["--target-version=4.0"],
        &["--target-version=3.7"],
        &["--target-version=3.8", "--force"],
    ] {
        let (expected, found) = (run(&program, &theirs, words), run(&etcdutl, &ours, words));
        assert_eq!((found.0, found.1), (expected.0, expected.1), "{words:?}");
    }
}
