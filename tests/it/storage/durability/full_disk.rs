//! A full disk, on a real file system. Acknowledged writes stay, the member reports the problem, keeps serving
//! reads, and accepts writes again automatically once there is space. The last test has a disk with less space than
//! its file system reports.

use std::io::{Read, Write};
use std::time::Duration;

use lockstep::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use lockstep::proto::etcdserverpb::{DefragmentRequest, HashKvRequest, PutRequest, RangeRequest};
use tonic::Code;

use super::{
    Kv, assert_explained, channel, check_after_restart, prepare, revision_of, runtime, wait_up, write_until_it_breaks,
};
use crate::storage::wait_for_last_commit;
use crate::util::cluster::{Cluster, Member};
use crate::util::ctl::Ctl;
use crate::util::http::{connect, http_get};
use crate::util::noise;
use crate::util::request::{get, put, watch_of};
use crate::util::skip::skip;
use crate::util::volume::{Volume, run};
use crate::util::wait::{PATIENCE, eventually, eventually_async};
use crate::util::watch::Watch;

/// The size of the disk. There is space for two log segments and a part of the store.
const MEGABYTES: u64 = 192;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

#[test]
fn a_member_on_a_full_tmpfs_recovers_automatically() {
    recovers_automatically(|member, _| Volume::tmpfs(&member.data_dir, MEGABYTES));
}

#[test]
fn a_member_on_a_full_ext4_recovers_automatically() {
    recovers_automatically(|member, folder| Volume::ext4(&member.data_dir, &folder.join("image"), MEGABYTES));
}

/// Only the disk of the log is full. This disk is larger than in the other tests, because each round adds a log
/// segment.
#[test]
fn a_member_whose_log_disk_is_full_recovers_automatically() {
    recovers_automatically(|member, folder| {
        let dir = folder.join("log");
        let volume = Volume::tmpfs(&dir, 2 * MEGABYTES)?;
        member.add_flags(&["--wal-dir", &dir.join("wal").display().to_string()]);
        Some(volume)
    });
}

fn recovers_automatically(mount: impl Fn(&mut Member, &std::path::Path) -> Option<Volume>) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    let Some(volume) = mount(member, folder.path()) else { return };
    volume.share_with(member);
    member.spawn();
    let mut acknowledged = Vec::new();
    runtime().block_on(async {
        wait_up(member).await;
        volume.fill(2 << 20);
        for round in 0..2 {
            fill_up(member, &mut acknowledged).await;
            is_full(member, &volume, round).await;
            volume.remove_ballast();
            has_recovered(member, &mut acknowledged).await;
            volume.fill(1 << 20);
        }
        // A member that is killed while its disk is full recovers as well.
        fill_up(member, &mut acknowledged).await;
    });
    member.kill();
    volume.remove_ballast();
    volume.share_with(member);
    member.spawn();
    runtime().block_on(async { all_there(&mut wait_up(member).await, &acknowledged).await });
    member.kill();
}

/// A requested backup must leave space for the next scheduled one, and 16 MiB for other files.
#[test]
fn a_requested_backup_needs_disk_space_for_two() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for (megabytes, expected) in [(22, None), (21, Some(" bytes and the next scheduled one: free space there"))] {
        let mut cluster = prepare(1);
        let member = &mut cluster.members[0];
        let dir = folder.path().join(format!("backups-{megabytes}"));
        let Some(volume) = Volume::tmpfs(&dir, megabytes) else { return };
        member.add_flags(&["--backup-dir", &dir.display().to_string(), "--backup-interval=1h"]);
        volume.share_with(member);
        member.spawn();
        runtime().block_on(async {
            let mut kv = wait_up(member).await;
            for key in 0..5 {
                kv.put(put(format!("{key}"), noise(512 << 10))).await.expect("a put");
            }
        });
        let done = Ctl::within(folder.path()).with("ETCDCTL_ENDPOINTS", &member.client_url()).run("backups now");
        let text = done.stderr;
        assert_eq!(done.code == Some(0), expected.is_none(), "{megabytes}: {text}");
        assert!(text.contains(expected.unwrap_or_default()), "{text}");
        let (_, page) = http_get(&member.client_url(), "/metrics").expect("an answer");
        assert!(page.contains("lockstep_backup_failures_total 0\n"), "the scheduled backup has succeeded");
    }
}

/// Puts until one put is refused because there is no space.
async fn fill_up(member: &mut Member, acknowledged: &mut Vec<i64>) {
    let mut kv = Kv::new(channel(&member.client_url(), Duration::from_secs(2)));
    for _ in 0..1_000 {
        match kv.put(put(format!("k/{:06}", acknowledged.len()), noise(500_000))).await.map(revision_of) {
            Ok(revision) => acknowledged.push(revision),
            Err(why) if why.message() == NO_SPACE => {
                assert_eq!(why.code(), Code::ResourceExhausted);
                return;
            }
            // This put was in progress when the disk became full; it may be written once there is space.
            Err(_) => acknowledged.push(0),
        }
    }
    panic!("500 MB have not filled the disk");
}

async fn is_full(member: &mut Member, volume: &Volume, round: usize) {
    let mut kv = Kv::new(channel(&member.client_url(), PATIENCE));
    // Every write is refused.
    for _ in 0..3 {
        let why = kv.put(put("late", "v")).await.expect_err("a put on a full disk");
        assert_eq!(why.message(), NO_SPACE);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // Linearizable reads are still answered.
    let read = kv.range(RangeRequest { key: "k/000000".into(), ..Default::default() }).await;
    assert_eq!(read.expect("a read on a full disk").into_inner().count, 1);
    let (code, page) = http_get(&member.client_url(), "/health").expect("an answer");
    assert_eq!(code, 503);
    let dir = volume.dir.display().to_string();
    assert!(page.contains(&format!("NO SPACE LEFT ON DISK: {dir}")), "{page}");
    let (_, page) = http_get(&member.client_url(), "/metrics").expect("an answer");
    assert!(page.contains("lockstep_disk_full 1"), "{page}");
    let log = member.log();
    assert!(log.lines().any(|line| line.contains("free space there") && line.contains(&dir)));
    let said = log.lines().filter(|line| line.contains("reads go on, writes are refused")).count();
    assert!(said <= 10 * (round + 1), "logged {said} times");
    assert_eq!(member.process().exit_status(), None);
}

async fn has_recovered(member: &mut Member, acknowledged: &mut Vec<i64>) {
    let mut kv = Kv::new(channel(&member.client_url(), PATIENCE));
    let key = format!("k/{:06}", acknowledged.len());
    acknowledged.push(revision_of(eventually_async("a write", async || kv.put(put(&key, "v")).await).await));
    assert_eq!(http_get(&member.client_url(), "/health").expect("an answer").0, 200);
    let (_, page) = http_get(&member.client_url(), "/metrics").expect("an answer");
    assert!(page.contains("lockstep_disk_full 0"), "{page}");
    member.wait_for_log("there is space on the disk again");
    all_there(&mut kv, acknowledged).await;
}

/// Checks that all acknowledged puts are there. Revision 0 marks a put with an unknown result, which is not
/// checked.
async fn all_there(kv: &mut Kv, acknowledged: &[i64]) {
    for (number, &revision) in acknowledged.iter().enumerate().filter(|(_, revision)| **revision > 0) {
        let key = format!("k/{number:06}");
        let answer = kv.range(RangeRequest { key: key.clone().into(), ..Default::default() }).await;
        let found = answer.expect("a read").into_inner().kvs.first().map(|kv| kv.mod_revision);
        assert_eq!(found, Some(revision), "{key} was acknowledged");
    }
}

/// The other members keep working, and the member whose disk was full catches up.
#[test]
fn a_leader_with_a_full_disk_is_replaced_and_diverts_its_clients() {
    let mut cluster = prepare(3);
    let mut volumes = Vec::new();
    for member in &mut cluster.members {
        let Some(volume) = Volume::tmpfs(&member.data_dir, MEGABYTES) else { return };
        volume.share_with(member);
        member.spawn();
        volumes.push(volume);
    }
    cluster.members.iter_mut().for_each(Member::wait_ready);
    let full = cluster.leader();
    let (id, other) = (cluster.member_id(full), (full + 1) % 3);
    let url = cluster.members[full].client_url();
    let mut watch = Watch::open(&url);
    watch.create(watch_of("quiet"));
    assert!(watch.response().created);
    volumes[full].fill(1 << 20);
    let is_full = |cluster: &Cluster, at: usize| cluster.status(at).errors.iter().any(|text| text.contains("is full"));
    while !is_full(&cluster, full) {
        cluster.set(other, "large", noise(500_000));
    }
    eventually("another member leads", || cluster.leader_id(other) != id);
    cluster.set(other, "by/others", "v");
    let client = cluster.client(other);
    for n in 0..50 {
        client.set(format!("by/others{n}"), "v");
    }
    watch.next(PATIENCE).expect("an end").expect_err("its connection is closed");
    check_diverts(&cluster, full);

    // Without a quorum of the others, reads are the best that clients can get.
    cluster.members[other].kill();
    let read = RangeRequest { serializable: true, ..get("quiet") };
    eventually("a read", || cluster.client(full).range(read.clone()));
    cluster.members[other].restart();

    volumes[full].remove_ballast();
    cluster.set(full, "again", "v");
    let hash = |i| {
        let answer = cluster.client(i).hash_kv(HashKvRequest::default()).expect("a hash");
        (answer.header.expect("a header").revision, answer.hash)
    };
    eventually("the hashes agree", || hash(0) == hash(1) && hash(1) == hash(2));
}

fn check_diverts(cluster: &Cluster, at: usize) {
    let (url, reason) = (cluster.members[at].client_url(), "this member cannot serve, because its disk is full");
    let answer_to = |request: &[u8]| {
        let (mut stream, mut answer) = (connect(&url), String::new());
        stream.write_all(request).and_then(|()| stream.read_to_string(&mut answer)).expect("the connection ends");
        answer
    };
    assert_eq!(answer_to(lockstep_http2::PREFACE), "", "gRPC's clients get no connection");
    let mut of_go = connect(&url);
    of_go.write_all(&[&lockstep_http2::PREFACE[..], &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat()).expect("empty settings");
    of_go.set_read_timeout(Some(Duration::from_secs(1))).expect("a time limit");
    let held = of_go.read(&mut [0]).expect_err("Go's client gets neither a frame nor a close");
    assert_eq!(held.kind(), std::io::ErrorKind::WouldBlock);
    let began = std::time::Instant::now();
    assert!(answer_to(b"").is_empty() && began.elapsed() < Duration::from_secs(10), "the gateway's probe is closed");
    let refusal = answer_to(b"POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(refusal.starts_with("HTTP/1.1 503") && refusal.contains(reason), "{refusal}");
    assert!(!refusal.ends_with("0\r\n\r\n"), "the body breaks off");
    for (page, status) in [("/health", 503), ("/readyz", 503), ("/livez", 200), ("/metrics", 200)] {
        assert_eq!(http_get(&url, page).expect("an answer").0, status, "{page}");
    }
    let alone = Ctl::within(cluster.dir()).with("ETCDCTL_ENDPOINTS", &url);
    alone.fails("endpoint health", reason);
    alone.ok("snapshot save saved.db --skip-member-check");
    assert!(alone.run("doctor").stdout.contains("disk"));
    (0..5).for_each(|_| drop(Ctl::of(cluster).ok("put any where")));
}

/// A copy of the store that does not fit is abandoned and removed, and writes continue.
#[test]
fn a_defragmentation_without_space_changes_nothing() {
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    let Some(volume) = Volume::tmpfs(&member.data_dir, 600) else { return };
    volume.share_with(member);
    member.spawn();
    let copy = volume.path("member/snap/db.defrag");
    runtime().block_on(async {
        let mut kv = wait_up(member).await;
        for n in 0..60 {
            let value = noise(1_000_000).into();
            kv.put(PutRequest { key: format!("big{n}").into(), value, ..Default::default() }).await.expect("a put");
        }
        // Waits until the log has allocated its segments, and the store is durable.
        wait_for_last_commit(member, &volume.path("member/snap/db"));
        volume.fill(20 << 20);
        let mut maintenance = MaintenanceClient::new(channel(&member.client_url(), PATIENCE));
        let why = maintenance.defragment(DefragmentRequest {}).await.expect_err("no space for a copy");
        assert!(why.message().contains("check the disk and its free space, then defragment again"), "{why}");
        assert!(!copy.exists(), "the copy was left");
        kv.put(put("after", "v")).await.expect("a put after it");
        assert_eq!(http_get(&member.client_url(), "/health").expect("an answer").0, 200);
        volume.remove_ballast();
        maintenance.defragment(DefragmentRequest {}).await.expect("there is space now");
        // The member now writes to the new store file, and must handle a full disk there too.
        volume.fill(1 << 20);
        fill_up(member, &mut Vec::new()).await;
        volume.remove_ballast();
        member.wait_ready();
        kv.put(put("at last", "v")).await.expect("a put");
    });
}

/// The file system is on a device that has less space than the file system reports, so writes that the kernel has
/// accepted fail later. The member stops, because the state of the disk is unknown. Then the device gets enough
/// space, and the restarted member has everything that it acknowledged.
#[test]
fn a_disk_that_fails_behind_the_file_system_loses_nothing_acknowledged() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    let Some(thin) = Volume::tmpfs(&folder.path().join("thin"), 170) else { return };
    if !thin.prefix().is_empty() {
        skip("an ext4 in a file needs root");
        return;
    }
    let image = thin.path("image");
    let Some(volume) = Volume::ext4(&member.data_dir, &image, 1024) else { return };
    member.spawn();
    let acknowledged = runtime().block_on(write_until_it_breaks(member, 500_000));
    let status = member.wait_end();
    assert!(!status.success(), "{status}");
    assert_explained(member, "fatal: shutting down", "");
    drop(volume);
    let (thin_dir, dir) = (thin.dir.display().to_string(), member.data_dir.display().to_string());
    assert!(run(&["mount", "-o", "remount,size=1200m", &thin_dir]), "more space behind it");
    eventually("the file system is mounted again", || {
        run(&["mount", "-o", "loop", &image.display().to_string(), &dir])
    });
    let _again = Volume::mounted(&member.data_dir);
    check_after_restart(member, &acknowledged);
}
