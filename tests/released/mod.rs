//! Compatibility with released builds: this build opens their data and gives the same answers, and their clusters
//! can be upgraded member by member under load.
//!
//! `<commit>/README.md` describes `<commit>/data.tar.zst`, the data that a release has written. `<commit>/api.rs` is
//! a separate test program. It uses the library as programs for that release do, and must still compile and pass.
//! So must the release's examples.

mod archive;
mod upgrade;

use std::fs::File;
use std::path::Path;

use lockstep::proto::etcdserverpb::{HashKvRequest, LeaseLeasesRequest, RangeRequest};
use serde_json::json;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::oracle::RELEASES;
use crate::util::port::Port;
use crate::util::preload;

/// The members in `three/` of the archive know each other at the ports 45301 to 45303. These are ephemeral ports, which
/// any client on the machine may hold. So this library redirects connections to the three reserved `PORTS`.
const REDIRECT: &str = "
#include <netinet/in.h>
#include <sys/syscall.h>
#include <unistd.h>
int connect(int fd, const struct sockaddr *address, socklen_t length) {
    static const int ports[] = { PORTS };
    if (address->sa_family != AF_INET) return syscall(SYS_connect, fd, address, length);
    struct sockaddr_in target = *(const struct sockaddr_in *) address;
    unsigned member = ntohs(target.sin_port) - 45301;
    if (member < 3) target.sin_port = htons(ports[member]);
    return syscall(SYS_connect, fd, &target, sizeof target);
}";

fn folder(release: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release)
}

fn new_dir() -> TempDir {
    tempfile::Builder::new().prefix("lockstep-released-").tempdir().expect("a temporary folder")
}

/// Returns a copy of these files and directories of the release's archive. Most of the data are zeros, the free ends of
/// logs. So make a new archive from a copy by `cp -a --sparse=always`, with `tar --sparse --format=gnu --zstd`.
fn unpack(release: &str, names: &[&str]) -> TempDir {
    let dir = new_dir();
    let file = File::open(folder(release).join("data.tar.zst")).expect("the release's data");
    let mut archive = tar::Archive::new(zstd::Decoder::new(file).expect("a decoder"));
    for entry in archive.entries().expect("an archive") {
        let mut entry = entry.expect("an entry");
        if names.iter().any(|name| entry.path().expect("a path").starts_with(name)) {
            entry.unpack_in(&dir).expect("the entry is unpacked");
        }
    }
    assert!(names.iter().all(|name| dir.path().join(name).exists()), "{release} lacks one of {names:?}");
    dir
}

/// Asks a running member for the five answers that an `.answers` file has, one on each line. The README of the
/// release lists them.
fn answers(client: &Client) -> Vec<String> {
    let all = client.range(RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() });
    let all = all.expect("all keys");
    let kvs: Vec<serde_json::Value> = all
        .kvs
        .iter()
        .map(|kv| {
            let mut json = json!({
                "key": base64(&kv.key),
                "create_revision": kv.create_revision,
                "mod_revision": kv.mod_revision,
                "version": kv.version,
                "value": base64(&kv.value),
            });
            if kv.lease != 0 {
                json["lease"] = kv.lease.into();
            }
            json
        })
        .collect();
    let text = format!("{}\n", json!({ "kvs": kvs, "count": all.count }));
    let hash = client.hash_kv(HashKvRequest { revision: 0 }).expect("a hash").hash;
    let old = client.range(RangeRequest { key: "k7".into(), revision: 100, ..Default::default() }).expect("history");
    let leases = client.lease_leases(LeaseLeasesRequest {}).expect("leases").leases;
    vec![
        sha256(&text),
        hash.to_string(),
        String::from_utf8_lossy(&old.kvs[0].value).into_owned(),
        format!("{:016x}", leases.last().expect("a lease").id),
        all.header.expect("a header").revision.to_string(),
    ]
}

fn sha256(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let group = |chunk: &[u8]| {
        let number = (0..3).fold(0, |number, i| number << 8 | u32::from(chunk.get(i).copied().unwrap_or_default()));
        let digit =
            |i: usize| if i > chunk.len() { '=' } else { char::from(DIGITS[(number >> (18 - 6 * i)) as usize & 63]) };
        [digit(0), digit(1), digit(2), digit(3)]
    };
    bytes.chunks(3).flat_map(group).collect()
}

fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::to_owned).collect()
}

fn lockstepctl(words: &[&str]) -> String {
    let done = Ctl::within(&std::env::temp_dir()).command("").args(words).output().expect("the program runs");
    let said = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    assert!(done.status.success(), "{words:?}: {said}");
    said
}

#[test]
fn a_released_member_that_was_killed_gives_the_same_answers() {
    // Earlier releases skipped no revisions.
    let skipped = RELEASES[6..].iter().map(|release| (release, "skipped"));
    for (release, name) in RELEASES.iter().map(|release| (release, "one")).chain(skipped) {
        let answers_file = format!("{name}.answers");
        let data = unpack(release, &[name, &answers_file]);
        let expected = std::fs::read_to_string(data.path().join(answers_file)).expect("its answers");
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd is built");
        cluster.members[0].switch_to(Kind::Lockstepd, &data.path().join(name));
        // The member is started twice, because the second start reads what the first one has written.
        for _ in 0..2 {
            cluster.members[0].restart();
            assert_eq!(answers(&cluster.client(0)), lines(&expected), "{release}");
            cluster.members[0].terminate();
        }
    }
}

#[test]
fn a_released_member_with_users_and_v2_keys_gives_the_same_answers() {
    // The first release had neither.
    for release in &RELEASES[1..] {
        let data = unpack(release, &["users", "users.answers"]);
        let expected = std::fs::read_to_string(data.path().join("users.answers")).expect("its answers");
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &["--enable-v2", "--peer-auto-tls"]).expect("lockstepd");
        cluster.members[0].switch_to(Kind::Lockstepd, &data.path().join("users"));
        let url = cluster.members[0].client_url();
        let ctl = |user: &str, words: &[&str]| lockstepctl(&[&["--endpoints", &url, "--user", user], words].concat());
        for _ in 0..2 {
            cluster.members[0].restart();
            let mut root = cluster.client(0);
            root.log_in("root", "released").expect("root's password");
            let mut found = answers(&root);
            found.push(sha256(&ctl("root:released", &["role", "get", "app"])));
            found.push(ctl("app:app", &["get", "k7", "--print-value-only"]).trim_end().to_owned());
            found.push(sha256(&http_get(&url, "/v2/keys/?recursive=true&sorted=true").expect("the v2 API").1));
            assert_eq!(found, lines(&expected), "{release}");
            cluster.members[0].terminate();
        }
    }
}

#[test]
fn a_released_packed_store_and_its_archive_give_the_same_answers() {
    // The first two releases had neither.
    for release in &RELEASES[2..] {
        let data = unpack(release, &["packed", "packed.answers", "archive", "archive-key.txt"]);
        let path = |name: &str| data.path().join(name).display().to_string();
        let expected = std::fs::read_to_string(path("packed.answers")).expect("its answers");
        let (archive, key) = (format!("file://{}", path("archive")), format!("--identity={}", path("archive-key.txt")));
        lockstepctl(&["archive", "verify", &archive, &key]);
        lockstepctl(&["archive", "restore", &archive, &key, "--keep-revision", "--data-dir", &path("restored")]);
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd is built");
        for name in ["packed", "packed", "restored"] {
            cluster.members[0].switch_to(Kind::Lockstepd, &data.path().join(name));
            cluster.members[0].restart();
            let mut found = answers(&cluster.client(0));
            let tenants = lockstepctl(&["--endpoints", &cluster.members[0].client_url(), "tenant", "list"]);
            found.push(tenants.lines().filter(|line| line.contains("shop")).count().to_string());
            assert_eq!(found, lines(&expected), "{release}, {name}");
            cluster.members[0].terminate();
        }
    }
}

#[test]
fn a_released_cluster_gives_the_same_answers_at_every_member() {
    let (dir, ports) = (new_dir(), [(); 3].map(|()| Port::reserve()));
    let numbers = ports.each_ref().map(|port| port.number().to_string()).join(", ");
    let redirect = preload::library(dir.path(), &REDIRECT.replace("PORTS", &numbers));
    for release in RELEASES {
        let data = unpack(release, &["three", "three.answers"]);
        let expected = std::fs::read_to_string(data.path().join("three.answers")).expect("its answers");
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[]).expect("lockstepd is built");
        for ((member, port), name) in cluster.members.iter_mut().zip(&ports).zip(["m1", "m2", "m3"]) {
            member.switch_to(Kind::Lockstepd, &data.path().join("three").join(name));
            member.add_flags(&["--listen-peer-urls", &port.url(), STEADY]);
            member.set_env("LD_PRELOAD", &redirect);
            member.spawn();
        }
        for i in 0..3 {
            cluster.members[i].wait_ready();
            assert_eq!(answers(&cluster.client(i)), lines(&expected), "{release}, member {i}");
        }
    }
}

#[test]
fn a_released_snapshot_is_restored_and_gives_the_same_answers() {
    for release in RELEASES {
        let data = unpack(release, &["saved.db"]);
        let readme = std::fs::read_to_string(folder(release).join("README.md")).expect("the README");
        let expected = readme.split("```\n").nth(1).expect("the snapshot's answers");
        let (saved, made) = (data.path().join("saved.db"), data.path().join("restored"));
        let path = |path: &Path| path.display().to_string();
        lockstepctl(&["snapshot", "restore", &path(&saved), "--keep-revision", "--data-dir", &path(&made)]);
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("lockstepd is built");
        cluster.members[0].switch_to(Kind::Lockstepd, &made);
        cluster.members[0].restart();
        assert_eq!(answers(&cluster.client(0)), lines(expected), "{release}");
    }
}

#[test]
fn released_backups_are_good() {
    for release in RELEASES {
        let data = unpack(release, &["backups"]);
        let said = lockstepctl(&["backups", "verify", &data.path().join("backups").display().to_string()]);
        let good = said.lines().filter(|line| line.ends_with(", ok")).count();
        let files = std::fs::read_dir(data.path().join("backups")).expect("the backups").flatten();
        let files = files.filter(|file| file.path().extension().is_some_and(|end| end == "db")).count();
        assert!(files >= 3 && (good, said.lines().count()) == (files, files), "{release}: {said}");
    }
}
