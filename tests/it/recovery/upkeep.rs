//! What a member notices about its own files, and what it tells while it waits for a repair.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, symlink};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::Duration;

use lockstep::proto::etcdserverpb::{DefragmentRequest, MemberRemoveRequest, MoveLeaderRequest};
use lockstep_core::member::boot::{STORE_PATH, WAL_DIR};
use serde_json::Value;

use super::repair::copy_dir;
use crate::auth::users::with_alice;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, Member};
use crate::util::http::{Connection, connect, http_get};
use crate::util::metrics::Page;
use crate::util::noise;
use crate::util::request::put;
use crate::util::search::positions;
use crate::util::wait::{PATIENCE, eventually};

const SEGMENT: &str = "0000000000000001.seg";
const DOCTOR: &str = "`lockstepctl doctor";
/// A member without files exits only if its streams outlast every pause.
const LASTING_STREAMS: &str = "--raft-read-timeout=60s";

fn get(member: &Member, path: &str) -> (u16, String) {
    eventually(path, || http_get(&member.client_url(), path))
}

/// Has the member look at its files.
fn examine(member: &Member) -> Value {
    serde_json::from_str(&get(member, "/lockstep/recovery?verify").1).expect("JSON")
}

fn metric(member: &Member, name: &str) -> f64 {
    Page::of(&member.client_url()).value(name)
}

fn snapshot_has(client: &Client, value: &[u8]) -> bool {
    let snapshot = Vec::from_iter(client.snapshot().expect("a snapshot").into_iter().flat_map(|part| part.blob));
    !positions(&snapshot, value).is_empty()
}

/// Writes a value, and flips one of its bits in the log of each of these members.
fn damage_logs(cluster: &Cluster, members: &[usize]) -> Vec<u8> {
    let value = noise(2_000);
    cluster.set(0, "key", &value);
    for i in members {
        let path = cluster.members[*i].data_dir.join(WAL_DIR).join(SEGMENT);
        // The checksum of a sector may interrupt one of the two parts.
        let find =
            |file: Vec<u8>| [0, 16].into_iter().find_map(|at| Some((positions(&file, &value[at..at + 16]).pop()?, at)));
        let (place, at) = eventually("the log has the value", || find(fs::read(&path).unwrap()));
        fs::File::options().write(true).open(&path).unwrap().write_all_at(&[value[at] ^ 1], place as u64).unwrap();
    }
    value
}

#[test]
fn a_single_member_refuses_writes_until_its_files_are_back() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 1, &[]).expect("a member");
    let [log, real, away] = ["log", "real", "away"].map(|name| cluster.dir().join(name));
    let data = cluster.members[0].data_dir.clone();
    fs::create_dir(&real).and_then(|()| symlink(&real, &data)).unwrap();
    cluster.members[0].add_flags(&[&format!("--wal-dir={}", log.display())]);
    cluster.start_all();
    let (member, client) = (&cluster.members[0], cluster.client(0));
    client.defragment(DefragmentRequest {}).expect("a new file");
    assert!(examine(member)["files_lost"].is_null());

    let check = |path: &Path, is_replaced: bool| {
        fs::rename(path, &away).unwrap();
        if is_replaced {
            fs::copy(&away, path).unwrap();
        }
        eventually("the loss is noticed", || examine(member)["files_lost"].is_string());
        assert_eq!(examine(member)["are_files_replaced"], is_replaced, "{path:?}");
        assert_eq!(client.put(put("key", "")).unwrap_err().code(), tonic::Code::Unavailable, "{path:?}");
        assert!(client.defragment(DefragmentRequest {}).is_err(), "{path:?}");
        assert_eq!(["/health", "/readyz", "/livez"].map(|page| get(member, page).0), [503, 503, 200], "{path:?}");
        fs::rename(&away, path).unwrap();
        eventually("the files are back", || examine(member)["files_lost"].is_null());
        client.set("key", "");
    };
    check(&data.join(STORE_PATH), true);
    check(&log.join(SEGMENT), false);
    check(&log, false);
    check(&real, false);
}

#[test]
fn damage_behind_the_cache_is_found_and_a_defragmentation_cures_it() {
    let mut cluster = Cluster::lockstep(1, &["--auto-repair=false"]);
    let (member, client, value) = (&cluster.members[0], cluster.client(0), noise(100));
    let path = member.data_dir.join(STORE_PATH);
    client.set("key", &value);
    let cure = || {
        client.defragment(DefragmentRequest {}).expect("a new file");
        let is_intact = |page: Value| page["is_corrupt"] == false && page["store_verified_age_ms"].is_u64();
        eventually("the file is intact", || is_intact(examine(member)));
    };
    let check = |expected: &str, damage: &dyn Fn(fs::File) -> std::io::Result<()>| {
        client.snapshot().expect("all pages are read into the cache");
        damage(fs::File::options().write(true).open(&path).unwrap()).unwrap();
        let page = eventually(expected, || Some(examine(member)).filter(|page| page["store_damage"].is_string()));
        assert!(page["is_corrupt"] == true && page["store_damage"].to_string().contains(expected), "{page}");
        cure();
    };
    cure();
    let places = || positions(&fs::read(&path).unwrap(), &value);
    check("table key", &|file| places().into_iter().try_for_each(|at| file.write_all_at(&[0; 100], at as u64)));
    check("header", &|file| file.write_all_at(&[0; 512], 0));
    check("truncated", &|file| file.set_len(8_192));
    cluster.members[0].kill();
    cluster.start_all();
    assert_eq!(cluster.value(0, "key").as_deref(), Some(&value[..]));
}

#[test]
fn root_can_save_the_last_copy() {
    let cluster = Cluster::lockstep(1, &[]);
    let (member, (mut root, _), value) = (&cluster.members[0], with_alice(&cluster), noise(100));
    root.set("key", &value);
    assert!(examine(member).get("data_dir").is_none(), "only root learns the settings");
    eventually("the deletion", || fs::remove_dir_all(&member.data_dir));
    eventually("the loss is noticed", || metric(member, "lockstep_files_lost") == 1.0);
    root.log_in("root", "root").expect("a login");
    assert!(snapshot_has(&root, &value));
}

#[test]
fn clients_without_a_login_share_one_verification() {
    let mut cluster = Cluster::lockstep(2, &[]);
    with_alice(&cluster);
    cluster.members[1].kill();
    let member = &cluster.members[0];
    eventually("the verification", || examine(member)["verifies_no_more"] == true);
    // Only the first pass after the start may come by itself.
    let passes = || member.log().matches("finished verifying the store").count();
    let before = passes();
    (0..5).for_each(|_| assert!(examine(member)["store_verified_age_ms"].is_u64()));
    assert!(passes() <= before + 1, "{}", member.log());
}

#[test]
fn a_member_without_files_exits_only_if_the_others_do_without_it() {
    let mut cluster = Cluster::lockstep(3, &[LASTING_STREAMS]);
    (0..3).for_each(|i| cluster.set(i, "key", ""));
    let leader = cluster.leader();
    let second = (leader + 1) % 3;
    let member = &mut cluster.members[leader];
    fs::remove_file(member.data_dir.join(STORE_PATH)).unwrap();
    assert_eq!(member.wait_end().code(), Some(1));
    assert!(member.log().contains(&format!("{DOCTOR} --data-dir {}", member.data_dir.display())));
    eventually("a write", || cluster.client(second).put(put("key", "")));

    let member = &cluster.members[second];
    fs::remove_file(member.data_dir.join(STORE_PATH)).unwrap();
    eventually("the loss is noticed", || examine(member)["files_lost"].is_string());
    let stored = examine(member)["last_index"].clone();
    let third = cluster.client((leader + 2) % 3);
    assert!(third.put(put("key", "")).is_err());
    assert_eq!(examine(member)["last_index"], stored);
    cluster.client(second).snapshot().expect("a snapshot");
}

#[test]
fn a_member_without_files_exits_although_it_cannot_store_the_next_term() {
    let mut cluster = Cluster::lockstep(3, &[LASTING_STREAMS]);
    (0..3).for_each(|i| cluster.set(i, "key", ""));
    let leader = cluster.leader();
    let (member, second) = (&cluster.members[leader], (leader + 1) % 3);
    fs::remove_file(member.data_dir.join(STORE_PATH)).unwrap();
    member.wait_for_log("this member has lost its files");
    member.signal(libc::SIGSTOP);
    // A read index would tell it that the next leader's first entry is committed. It is never sent a second one.
    cluster.set(second, "key", "");
    member.signal(libc::SIGCONT);
    assert_eq!(cluster.members[leader].wait_end().code(), Some(1));
}

/// Starts a cluster whose member 2 has lost its store, and has the last copy of the value. The others are down, and
/// have returned to copies that lack `writes` entries.
fn with_last_copy(value: &[u8], writes: usize) -> Cluster {
    let mut cluster = Cluster::lockstep(3, &[]);
    (0..3).for_each(|i| cluster.set(i, "key", ""));
    let old = |member: &Member| member.data_dir.with_extension("old");
    for member in &cluster.members[..2] {
        member.signal(libc::SIGSTOP);
        copy_dir(&member.data_dir, &old(member));
        member.signal(libc::SIGCONT);
    }
    (0..writes).for_each(|_| cluster.set(2, "key", value));
    let applied = cluster.status(2).raft_applied_index;
    eventually("the value is stored", || examine(&cluster.members[2])["last_index"].as_u64() >= Some(applied));
    for member in &mut cluster.members[..2] {
        member.kill();
        fs::remove_dir_all(&member.data_dir).and_then(|()| fs::rename(old(member), &member.data_dir)).unwrap();
    }
    eventually("no leader", || metric(&cluster.members[2], "etcd_server_has_leader") == 0.0);
    let member = &cluster.members[2];
    fs::rename(member.data_dir.join(STORE_PATH), cluster.dir().join("away")).unwrap();
    member.wait_for_log("this member has lost its files");
    cluster
}

/// Checks that member 2 would exit, gives a snapshot with the value, and exits once its store is back.
fn exit_after_saving(mut cluster: Cluster, value: &[u8]) -> Option<i32> {
    let member = &cluster.members[2];
    member.wait_for_log("this member would exit");
    (0..3).for_each(|_| assert!(examine(member)["files_lost"].is_string()));
    assert!(snapshot_has(&cluster.client(2), value));
    fs::rename(cluster.dir().join("away"), member.data_dir.join(STORE_PATH)).unwrap();
    cluster.members[2].wait_end().code()
}

#[test]
fn the_last_copy_stays_open_if_an_old_copy_removes_its_member() {
    let value = noise(100);
    let mut cluster = with_last_copy(&value, 1);
    cluster.members[0].add_flags(&["--force-new-cluster"]);
    // A force is refused beside a peer that answers.
    cluster.members[2].signal(libc::SIGSTOP);
    cluster.members[0].restart();
    cluster.members[2].signal(libc::SIGCONT);
    assert_eq!(exit_after_saving(cluster, &value), Some(0));
}

/// That is kubespray's order. The peers have been away, so their commits alone do not end the member.
#[test]
fn a_member_without_files_exits_when_its_own_cluster_removes_it() {
    let mut cluster = Cluster::lockstep(3, &["--strict-reconfig-check=false"]);
    let id = cluster.member_id(2);
    (0..3).for_each(|i| cluster.set(i, "key", ""));
    cluster.members[..2].iter_mut().for_each(Member::kill);
    fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    cluster.members[2].wait_for_log("this member has lost its files");
    cluster.members[..2].iter_mut().for_each(Member::spawn);
    eventually("the removal", || {
        drop(cluster.client(0).member_remove(MemberRemoveRequest { id }));
        cluster.members[2].process().exit_status().is_some()
    });
    assert_eq!(cluster.members[2].wait_end().code(), Some(0));
}

#[test]
fn the_last_copy_stays_open_if_old_copies_contradict_it() {
    let value = noise(100);
    let mut cluster = with_last_copy(&value, 100);
    cluster.members[..2].iter_mut().for_each(Member::spawn);
    // Each leader sends it one append, which may be lost.
    eventually("the contradiction", || {
        for (from, to) in [(0, 1), (1, 0)] {
            drop(cluster.client(from).move_leader(MoveLeaderRequest { target_id: cluster.member_id(to) }));
        }
        cluster.members[2].log().contains("this member would exit")
    });
    assert_eq!(exit_after_saving(cluster, &value), Some(1));
}

#[test]
fn a_member_without_files_does_not_trust_peers_that_have_been_away() {
    lose_files_while_peers_are_away(true);
}

/// It took them for peers that had stayed, and exited, although they may have returned on old copies.
#[test]
fn a_member_does_not_trust_peers_that_return_before_it_notices_its_loss() {
    lose_files_while_peers_are_away(false);
}

fn lose_files_while_peers_are_away(is_noticed: bool) {
    let mut cluster = Cluster::lockstep(3, &[]);
    (0..3).for_each(|i| cluster.set(i, "key", ""));
    cluster.members[..2].iter_mut().for_each(Member::kill);
    // Its next periodic look comes as late as possible.
    examine(&cluster.members[2]);
    fs::remove_file(cluster.members[2].data_dir.join(STORE_PATH)).unwrap();
    if is_noticed {
        cluster.members[2].wait_for_log("this member has lost its files");
    }
    cluster.members[..2].iter_mut().for_each(Member::spawn);
    cluster.set(0, "key", "");
    let member = &cluster.members[2];
    eventually("a leader", || metric(member, "etcd_server_has_leader") == 1.0);
    member.wait_for_log("this member does not keep up");
    (0..3).for_each(|_| assert!(examine(member)["files_lost"].is_string()));
}

#[test]
fn a_damaged_log_is_reported_or_repaired_and_the_repair_is_remembered() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 2, &[]).expect("a cluster");
    cluster.members[1].add_flags(&["--auto-repair=false"]);
    cluster.start_all();
    let value = damage_logs(&cluster, &[0, 1]);
    let [repaired, damaged] = &mut cluster.members[..] else { unreachable!() };
    eventually("the damage is found", || examine(damaged)["is_corrupt"] == true);
    assert_eq!(metric(damaged, "lockstep_log_damaged"), 1.0);
    assert!(get(damaged, "/status").1.contains("The log is damaged"));

    let note = repaired.data_dir.join("member/repairs.json");
    eventually("the repair", || examine(repaired)["log_damage"].is_null() && note.exists());
    repaired.kill();
    repaired.spawn();
    repaired.wait_ready();
    eventually("the repair shows", || get(repaired, "/status").1.contains("has repaired itself"));
    fs::remove_file(note).unwrap();
    eventually("the warning ends", || examine(repaired)["repair_age_ms"].is_null());
    assert_eq!(cluster.value(0, "key").as_deref(), Some(&value[..]));
}

#[test]
fn a_waiting_member_tells_its_position_and_keeps_the_connections_of_probes() {
    let mut cluster = Cluster::lockstep(3, &["--auto-rejoin", "--auto-repair=false"]);
    (0..3).for_each(|i| cluster.set(i, "early", ""));
    damage_logs(&cluster, &[2]);
    cluster.set(2, "late", "");
    let before = examine(&cluster.members[2]);
    cluster.members[2].terminate();
    cluster.members.iter_mut().for_each(Member::kill);
    let member = &mut cluster.members[2];
    member.spawn();

    let pages = ["/health", "/readyz", "/lockstep/recovery", "/livez", "/version"].map(|path| get(member, path));
    assert_eq!(pages.each_ref().map(|page| page.0), [503, 503, 503, 200, 200]);
    assert!(pages[0].1.contains("WAITING") && pages[0].1.contains(DOCTOR), "{pages:?}");
    assert_eq!(["lockstep_waiting", "etcd_server_has_leader"].map(|name| metric(member, name)), [1.0, 0.0]);
    let page = eventually("the position", || Some(examine(member)).filter(|page| page["last_index"] != 0));
    assert_eq!(page["waiting"]["kind"], "log");
    ["cluster_id", "member_id", "history"].into_iter().for_each(|field| assert_eq!(page[field], before[field]));
    assert!(["last_term", "last_index"].iter().all(|field| page[field].as_u64() >= before[field].as_u64()), "{page}");
    assert_eq!(member.terminate().signal(), Some(libc::SIGTERM));

    member.spawn();
    get(member, "/livez");
    let (mut http, mut grpc) = (Connection::open(&member.client_url()), connect(&member.client_url()));
    assert_eq!(http.ask("GET", "/health", "", b"").status, 503);
    grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    grpc.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    assert_eq!(grpc.read(&mut [0]).expect_err("no frame while it waits").kind(), ErrorKind::WouldBlock);
    cluster.members[..2].iter_mut().for_each(Member::spawn);
    grpc.set_read_timeout(Some(PATIENCE)).unwrap();
    let _bytes = grpc.read(&mut [0; 9]).expect("the server's first frame, or the end once the others serve");
    eventually("the same connection is served", || http.ask("GET", "/readyz", "", b"").status == 200);
}
