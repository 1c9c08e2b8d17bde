//! Real members repair themselves: with rows, with a store, and with `--auto-rejoin` under a new ID.

mod checks;
mod copies;
mod histories;
mod overruling;
mod procedures;
mod rights;

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use lockstep::proto::etcdserverpb::*;
use lockstep_core::member::boot::{STORE_PATH, WAL_DIR};

use crate::auth::users::with_alice;
use crate::util::cluster::{Cluster, Kind, Member as Process};
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::noise;
use crate::util::oracle::Etcd;
use crate::util::release::{LOG_RELEASES, write_until_released};
use crate::util::request::{put, watch_of};
use crate::util::search::positions;
use crate::util::wait::eventually;

const REJOIN: &str = "--auto-rejoin";
const WAITS: &str = "waits for its peers";

/// Flips a bit wherever the file has the beginning of this value.
fn flip(path: &Path, value: &[u8]) {
    let find = || positions(&std::fs::read(path).expect("the file"), &value[..64]);
    eventually("the file has the value", || !find().is_empty());
    let file = std::fs::File::options().write(true).open(path).expect("the file");
    find().into_iter().for_each(|at| file.write_all_at(&[value[0] ^ 1], at as u64).expect("a byte"));
}

fn await_stored(member: &Process, value: &[u8]) {
    let path = member.data_dir.join(STORE_PATH);
    eventually("the store has the value", || {
        !positions(&std::fs::read(&path).expect("the store"), &value[..64]).is_empty()
    });
}

fn segment(member: &Process) -> PathBuf {
    member.data_dir.join(WAL_DIR).join("0000000000000001.seg")
}

fn wipe(member: &mut Process) {
    member.kill();
    std::fs::remove_dir_all(&member.data_dir).expect("the data directory");
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp").success());
}

fn repairs(member: &Process, kind: &str) -> f64 {
    Page::of(&member.client_url()).value(&format!("lockstep_repairs_total{{kind=\"{kind}\"}}"))
}

fn members(cluster: &Cluster) -> Vec<Member> {
    eventually("a list", || cluster.client(0).member_list(MemberListRequest { linearizable: true })).members
}

/// Waits until all members are voters, and have the same data.
fn await_whole(cluster: &mut Cluster) {
    cluster.members.iter_mut().for_each(Process::wait_ready);
    let count = cluster.members.len();
    eventually("all are voters", || members(cluster).iter().filter(|member| !member.is_learner).count() == count);
    let hash = |i| cluster.client(i).hash_kv(HashKvRequest::default()).map(|answer| answer.hash).ok();
    eventually("the hashes agree", || hash(0).is_some() && (1..count).all(|i| hash(i) == hash(0)));
}

/// A cluster in which each member has a value in its store, and knows its peers.
fn filled(flags: &[&str]) -> (Cluster, Vec<u8>) {
    let (cluster, value) = (Cluster::lockstep(3, flags), noise(200));
    cluster.members.iter().for_each(Process::wait_for_version);
    cluster.set(0, "key", &value);
    cluster.members.iter().for_each(|member| await_stored(member, &value));
    (cluster, value)
}

#[test]
fn members_that_are_damaged_in_different_rows_serve_all_of_them() {
    let (mut cluster, _) = filled(&[]);
    let values = [(); 4].map(|()| noise(2_000));
    for (n, value) in values.iter().enumerate() {
        cluster.set(0, format!("large{n}"), value);
        cluster.members.iter().for_each(|member| await_stored(member, value));
    }
    for (member, value) in cluster.members.iter().zip(&values) {
        flip(&member.data_dir.join(STORE_PATH), value);
    }
    assert_eq!(cluster.value(0, "large0").as_deref(), Some(&values[0][..]));
    let all = RangeRequest { key: "large".into(), range_end: "largf".into(), ..Default::default() };
    let found = cluster.client(1).range(all).expect("a list").kvs;
    assert_eq!(Vec::from_iter(found.iter().map(|kv| kv.value.to_vec())), values);
    let keep = PutRequest { key: "large2".into(), ignore_value: true, ..Default::default() };
    cluster.client(2).put(keep).expect("a write that needs the value");

    for member in &cluster.members {
        member.wait_for_log("finished defragment\"");
        assert_eq!(repairs(member, "rows"), 1.0);
        assert!(http_get(&member.client_url(), "/status").expect("a page").1.contains("has repaired itself"));
    }
    cluster.members.iter_mut().for_each(Process::kill);
    cluster.members.iter_mut().for_each(|member| member.add_flags(&["--auto-repair=false"]));
    cluster.start_all();
    for (i, value) in values.iter().enumerate().take(3) {
        assert_eq!(cluster.value(i, format!("large{i}")).as_deref(), Some(&value[..]));
    }
}

#[test]
fn a_watch_a_hash_and_the_answer_to_a_write_wait_for_their_rows() {
    let (cluster, _) = filled(&[]);
    let value = noise(2_000);
    let start_revision = cluster.client(0).put(put("large", &value)).expect("a put").header.expect("a header").revision;
    let other = noise(2_000);
    cluster.set(0, "other", &other);
    for (member, value) in cluster.members.iter().zip([&value, &value, &other]) {
        await_stored(member, value);
        flip(&member.data_dir.join(STORE_PATH), value);
    }
    let replace = PutRequest { prev_kv: true, ..put("other", "new") };
    assert_eq!(cluster.client(2).put(replace).expect("a put").prev_kv.expect("the value before").value, other);
    let client = cluster.client(0);
    let mut watch = client.watch(WatchCreateRequest { start_revision, ..watch_of("large") });
    let response = std::iter::repeat_with(|| watch.next().expect("a response")).find(|it| !it.created);
    assert_eq!(response.expect("a response").events[0].kv.as_ref().expect("a value").value, value);
    let hash = |i| cluster.client(i).hash_kv(HashKvRequest::default()).expect("a hash").hash;
    assert_eq!(hash(1), hash(2));
    cluster.members.iter().for_each(|member| assert_eq!(repairs(member, "rows"), 1.0));
}

#[test]
fn a_member_with_a_damaged_store_keeps_its_id() {
    let (mut cluster, value) = filled(&["--snapshot-count=10", "--snapshot-catchup-entries=1", LOG_RELEASES]);
    let id = cluster.member_id(2);
    // Only the file beside its store tells this member where its peers are.
    let alone = format!("--initial-cluster=m2={}", cluster.members[2].peer_url());
    cluster.members[2].add_flags(&[&alone]);
    // A store that is damaged in its last commit would fall back to the one before.
    let later = noise(200);
    cluster.set(0, "later", &later);
    await_stored(&cluster.members[2], &later);
    cluster.members[2].terminate();
    flip(&cluster.members[2].data_dir.join(STORE_PATH), &value);
    write_until_released(&cluster, &[0, 1], || cluster.set(0, "meanwhile", ""));

    cluster.members[2].spawn();
    await_whole(&mut cluster);
    assert_eq!((cluster.member_id(2), repairs(&cluster.members[2], "store")), (id, 1.0));
    assert!(cluster.members[2].data_dir.join("damaged").join(STORE_PATH).exists());
}

#[test]
fn a_write_that_needs_a_damaged_row_restarts_the_member_for_a_store() {
    let (mut cluster, _) = filled(&[]);
    let values = [(); 2].map(|()| noise(2_000));
    for (n, value) in values.iter().enumerate() {
        cluster.set(0, format!("large{n}"), value);
        await_stored(&cluster.members[2], value);
    }
    flip(&cluster.members[2].data_dir.join(STORE_PATH), &values[0]);
    let keep = PutRequest { key: "large0".into(), ignore_value: true, ..Default::default() };
    cluster.client(0).put(keep).expect("a write at a sound member");
    // The daily verification may have come first.
    cluster.members[2].wait_for_log("repaired this member");
    await_whole(&mut cluster);
    assert_eq!(cluster.value(2, "large0").as_deref(), Some(&values[0][..]));
}

#[test]
fn with_users_and_without_certificates_nobody_gets_data_or_a_place() {
    let (mut cluster, _) = filled(&[REJOIN]);
    with_alice(&cluster);
    cluster.members[2].terminate();
    std::fs::write(cluster.members[2].data_dir.join(STORE_PATH), noise(8_192)).expect("the store");
    for is_wiped in [false, true] {
        if is_wiped {
            wipe(&mut cluster.members[2]);
        }
        cluster.members[2].spawn();
        assert_eq!(cluster.members[2].wait_end().code(), Some(1));
        let log = cluster.members[2].log();
        let last = log.lines().last().expect("a line");
        assert!(last.contains("--peer-client-cert-auth") && last.contains("lockstepctl"), "{last}");
    }
}

#[test]
fn a_member_returns_under_a_new_id_after_each_loss_of_its_log() {
    let (mut cluster, value) = filled(&[REJOIN]);
    let copy = cluster.dir().join("copy");
    for loss in ["the directory", "a bit", "the newest entries"] {
        let (id, member) = (cluster.member_id(2), cluster.members[2].data_dir.clone());
        match loss {
            "the directory" => wipe(&mut cluster.members[2]),
            "a bit" => {
                let marked = noise(100);
                cluster.set(2, "marked", &marked);
                cluster.members[2].terminate();
                let file = std::fs::File::options().write(true).open(segment(&cluster.members[2])).expect("the log");
                file.write_all_at(b"wrong", 200).expect("some bytes");
            }
            _ => {
                cluster.members[2].terminate();
                copy_dir(&member, &copy);
                cluster.members[2].restart();
                cluster.set(2, "forgotten", "");
                wipe(&mut cluster.members[2]);
                std::fs::rename(&copy, &member).expect("the copy");
            }
        }
        cluster.members[2].spawn();
        eventually(loss, || members(&cluster).iter().all(|member| member.id != id));
        await_whole(&mut cluster);
        assert_eq!(cluster.value(2, "key").as_deref(), Some(&value[..]), "{loss}");
        assert_eq!(repairs(&cluster.members[2], "member"), 1.0, "{loss}");
        assert_eq!(member.join("damaged").join(STORE_PATH).exists(), loss != "the directory");
    }
}

#[test]
fn the_first_start_waits_for_all_and_two_empty_members_found_no_second_cluster() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &[REJOIN]).expect("lockstepd");
    cluster.members[1..].iter_mut().for_each(Process::spawn);
    cluster.members[1].wait_for_log("m0 does not answer");
    assert!(!segment(&cluster.members[1]).exists());
    cluster.members[0].spawn();
    await_whole(&mut cluster);
    let value = noise(200);
    cluster.set(0, "key", &value);
    await_stored(&cluster.members[0], &value);

    cluster.members[0].kill();
    for member in &mut cluster.members[1..] {
        wipe(member);
        std::fs::write(&member.log_file, "").expect("the log");
    }
    cluster.members[1..].iter_mut().for_each(Process::spawn);
    cluster.members[1..].iter().for_each(|member| member.wait_for_log(WAITS));
    cluster.members[0].spawn();
    for member in &cluster.members[1..] {
        member.wait_for_log("has no quorum");
        assert!(member.log().contains("lockstepctl doctor") && !segment(member).exists());
    }
}

#[test]
fn a_new_member_adds_itself_and_a_removed_one_stays_out() {
    let (mut cluster, _) = filled(&[REJOIN]);
    let token = cluster.members[0].args_mut().iter().find(|flag| flag.contains("-token=")).expect("a token").clone();
    let new = cluster.newcomer(&[0, 1, 2], &[REJOIN, "--initial-cluster-state=new", &token]);
    cluster.members[new].spawn();
    await_whole(&mut cluster);

    let id = cluster.member_id(new);
    cluster.members[new].terminate();
    eventually("the removal", || cluster.client(0).member_remove(MemberRemoveRequest { id }));
    for is_damaged in [false, true] {
        if is_damaged {
            std::fs::remove_file(segment(&cluster.members[new])).expect("the log");
        }
        cluster.members[new].spawn();
        cluster.members[new].wait_end();
        assert_eq!(members(&cluster).len(), 3);
        assert!(cluster.members[new].data_dir.join(STORE_PATH).exists());
    }
}

#[test]
fn the_founder_of_a_grown_cluster_rejoins_although_its_flags_name_nobody() {
    let mut cluster = Cluster::lockstep(1, &[REJOIN, "--strict-reconfig-check=false"]);
    cluster.set(0, "key", "value");
    for _ in 0..2 {
        let new = cluster.newcomer(&[0], &[REJOIN]);
        cluster.members[new].spawn();
        await_whole(&mut cluster);
    }
    let id = cluster.member_id(0);
    wipe(&mut cluster.members[0]);
    cluster.members[0].spawn();
    await_whole(&mut cluster);
    assert!(cluster.member_id(0) != id && cluster.value(0, "key").is_some());
}

#[test]
fn a_volume_that_was_missing_at_one_start_is_an_old_copy() {
    mount_late(|_| {}, "has rejoined under another ID");
}

#[test]
fn a_late_volume_with_a_damaged_store_is_put_aside() {
    mount_late(
        |dir| std::fs::write(dir.join(STORE_PATH), noise(8_192)).expect("the store"),
        "asking its peers for help",
    );
}

fn mount_late(harm: fn(&Path), said: &str) {
    let (mut cluster, value) = filled(&[REJOIN]);
    let (dir, volume) = (cluster.members[2].data_dir.clone(), cluster.dir().join("volume"));
    cluster.members[2].terminate();
    std::fs::rename(&dir, &volume).expect("the directory");
    cluster.members[2].spawn();
    await_whole(&mut cluster);
    wipe(&mut cluster.members[2]);
    std::fs::rename(&volume, &dir).expect("the directory");
    harm(&dir);
    cluster.members[2].spawn();
    cluster.members[2].wait_for_log(said);
    eventually("the repair", || dir.join("damaged").join(STORE_PATH).exists());
    await_whole(&mut cluster);
    assert_eq!(cluster.value(2, "key").as_deref(), Some(&value[..]));
}

#[test]
fn a_member_stops_and_keeps_its_files_if_the_others_have_lost_its_committed_entries() {
    let (mut cluster, _) = filled(&[REJOIN]);
    let (dir, copy) = (cluster.members[0].data_dir.clone(), cluster.dir().join("copy"));
    cluster.members[2].terminate();
    cluster.members[0].terminate();
    copy_dir(&dir, &copy);
    cluster.members[0].restart();
    (0..20).for_each(|n| cluster.set(1, "forgotten", n.to_string()));
    let term = cluster.status(1).raft_term;
    cluster.members[1].terminate();
    wipe(&mut cluster.members[0]);
    std::fs::rename(&copy, &dir).expect("the copy");
    // The copy has also forgotten its votes, so it may use the terms of the lost entries again.
    loop {
        [0, 2].into_iter().for_each(|i| cluster.members[i].spawn());
        [0, 2].into_iter().for_each(|i| cluster.members[i].wait_ready());
        if cluster.status(0).raft_term > term {
            break;
        }
        [0, 2].into_iter().for_each(|i| cluster.members[i].kill());
    }
    cluster.members[1].spawn();
    assert_eq!(cluster.members[1].wait_end().code(), Some(1));
    assert!(cluster.members[1].log().contains("the other members have lost acknowledged writes"));
    cluster.members[1].spawn();
    assert_eq!(cluster.members[1].wait_end().code(), Some(1));
    assert!(cluster.members[1].log().contains("diverged.json keeps this member from starting"));
    assert!(!cluster.members[1].data_dir.join("damaged").exists());
}

#[test]
fn an_added_member_starts_beside_etcds_of_which_one_is_down() {
    let Some(mut cluster) = Cluster::start_with(Kind::Etcd(Etcd::V37), 3, &["--strict-reconfig-check=false"]) else {
        return;
    };
    let new = cluster.newcomer(&[0, 1, 2], &[REJOIN]);
    let data_dir = cluster.members[new].data_dir.clone();
    cluster.members[new].switch_to(Kind::Lockstepd, &data_dir);
    let add = MemberAddRequest { peer_ur_ls: vec![cluster.members[new].peer_url()], is_learner: true };
    eventually("the addition", || cluster.client(0).member_add(add.clone()));
    eventually("all know it", || cluster.client(1).member_list(MemberListRequest { linearizable: true }));
    cluster.members[2].terminate();
    cluster.members[new].spawn();
    cluster.members[new].wait_ready();
}

#[test]
fn a_second_process_replaces_nobody() {
    let (mut cluster, _) = filled(&[REJOIN]);
    let (before, url) = (members(&cluster), cluster.members[2].peer_url());
    let initial = cluster.members[2].args_mut().iter().find(|flag| flag.contains("-cluster=")).expect("a list").clone();
    let same_url = format!("--initial-advertise-peer-urls={url}");
    for (flag, reason) in [(&same_url[..], "another process runs at"), (REJOIN, "has this name")] {
        let second = cluster.newcomer(&[], &[REJOIN, "--name=m2", &initial, flag]);
        cluster.members[second].spawn();
        cluster.members[second].wait_for_log(reason);
        assert_eq!(members(&cluster), before);
    }
    let refused = || cluster.client(3).put(put("a", "")).expect_err("it has no data");
    eventually("its clients are diverted", || refused().message().contains("because it waits for its data"));
}
