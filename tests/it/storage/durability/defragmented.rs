//! After a defragmentation, a store takes no more disk space than before, and can still grow until a small file
//! system is full. A copy that was not written completely never replaces the store.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use lockstep::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use lockstep::proto::etcdserverpb::{DefragmentRequest, RangeRequest};

use super::{channel, prepare, runtime, strace_works, wait_up};
use crate::storage::wait_for_last_commit;
use crate::util::http::http_get;
use crate::util::noise;
use crate::util::request::put;
use crate::util::volume::Volume;
use crate::util::wait::PATIENCE;

const STORE: &str = "member/snap/db";

/// Returns the disk space that a file uses.
fn real_bytes(path: &Path) -> u64 {
    std::fs::metadata(path).unwrap_or_else(|why| panic!("{}: {why}", path.display())).blocks() * 512
}

#[test]
fn a_defragmented_store_needs_no_more_disk_space_than_before() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    let Some(volume) = Volume::tmpfs(&member.data_dir, 360) else { return };
    member.add_flags(&["--wal-dir", &folder.path().join("log").display().to_string()]);
    volume.share_with(member);
    member.spawn();
    runtime().block_on(async {
        let mut kv = wait_up(member).await;
        let mut maintenance = MaintenanceClient::new(channel(&member.client_url(), PATIENCE));
        for n in 0..140 {
            kv.put(put(format!("k/{n:03}"), noise(1_000_000))).await.expect("a put");
        }
        wait_for_last_commit(member, &volume.path(STORE));
        let before = real_bytes(&volume.path(STORE));
        maintenance.defragment(DefragmentRequest {}).await.expect("there is space for a copy");
        let after = real_bytes(&volume.path(STORE));
        println!("real bytes before {before}, after {after}");
        assert!(after <= before + before / 20, "it took {before} bytes of the disk, and takes {after} now");
        // The store can still grow until the disk is almost full.
        for n in 140..310 {
            let done = kv.put(put(format!("k/{n:03}"), noise(1_000_000))).await;
            done.unwrap_or_else(|why| panic!("put {n} of 310 MB on 360: {why}"));
        }
        let (_, page) = http_get(&member.client_url(), "/metrics").expect("an answer");
        assert!(page.contains("lockstep_disk_full 0"), "{page}");
    });
}

/// The kernel reports a failed write only once. Here `sync_file_range` reports the failure, and the fdatasync after
/// it succeeds. A defragmentation that relied on the fdatasync alone would replace the store by a broken copy.
#[test]
fn a_copy_that_was_not_written_never_replaces_the_store() {
    if !strace_works() {
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    let trace = folder.path().join("trace").display().to_string();
    let inject = "--inject=sync_file_range:error=EIO:when=3";
    // The log and the store use the call, too.
    let copy = member.data_dir.join("member/snap/db.defrag").display().to_string();
    let files = ["-P", &copy];
    let calls = ["-e", "trace=sync_file_range", inject];
    member.run_under(&[&["strace", "-D", "-f", "-qqq", "-o", &trace][..], &files, &calls].concat());
    member.spawn();
    runtime().block_on(async {
        let mut kv = wait_up(member).await;
        let mut maintenance = MaintenanceClient::new(channel(&member.client_url(), PATIENCE));
        for n in 0..20 {
            kv.put(put(format!("k/{n:03}"), noise(1_000_000))).await.expect("a put");
        }
        let why = maintenance.defragment(DefragmentRequest {}).await.expect_err("a copy that was not written");
        assert!(why.message().contains("Input/output error"), "{why}");
        assert!(!member.data_dir.join("member/snap/db.defrag").exists(), "the copy was left");
        assert!(!member.data_dir.join("member/snap/db.suspect").exists(), "the store itself is as it was");
        kv.put(put("k/020", "after it")).await.expect("a put after it");
        // The error occurs only once.
        maintenance.defragment(DefragmentRequest {}).await.expect("the disk works again");
        let calls = std::fs::read_to_string(&trace).expect("the trace").lines().count();
        assert!(calls > 3, "the copy is not written back while it grows");
        // The new file takes commits.
        for n in 21..31 {
            kv.put(put(format!("k/{n:03}"), noise(1_000_000))).await.expect("a put");
        }
        let all = RangeRequest { key: "k/".into(), range_end: "k0".into(), count_only: true, ..Default::default() };
        assert_eq!(kv.range(all).await.expect("a read").into_inner().count, 31);
    });
}

/// The same failure in a commit: the next start must not trust the page cache.
#[test]
fn a_failed_write_back_of_the_store_counts_as_a_failed_sync() {
    if !strace_works() {
        return;
    }
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    let (store, inject) = (member.data_dir.join(STORE).display().to_string(), "--inject=sync_file_range:error=EIO");
    member.run_under(&["strace", "-D", "-f", "-qqq", "-P", &store, "-e", "trace=sync_file_range", inject]);
    member.spawn();
    // The member may stop before it answers.
    let _ = runtime().block_on(async { wait_up(member).await.put(put("k", noise(1_000_000))).await });
    member.wait_for_log("fatal");
    assert!(member.data_dir.join("member/snap/db.suspect").exists());
}
