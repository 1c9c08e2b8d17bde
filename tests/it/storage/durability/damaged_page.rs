//! A page of the store is damaged on the disk of a running member. Requests that need this page are refused with an
//! error that names the keys on it, and all other requests work.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lockstep::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::{
    CompactionRequest, Compare, DefragmentRequest, HashKvRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest,
    TxnRequest,
};
use lockstep_core::mvcc::read::Write;
use lockstep_core::mvcc::{Options, Store};
use lockstep_host::os::disk::RealDisk;
use tonic::{Code, Status};

use super::{Kv, channel, prepare, revision_of, runtime, wait_up};
use crate::storage::wait_for_last_commit;
use crate::util::cluster::Member;
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::request::put;
use crate::util::wait::PATIENCE;

const STORE: &str = "member/snap/db";
/// The number of keys. Their values need more space than the store's cache has.
const KEYS: usize = 220;

fn key(n: usize) -> String {
    format!("big/{n:03}")
}

/// Returns the value of a key. Each value has its own page, and begins with unique text.
fn value(n: usize) -> Vec<u8> {
    let mut value = vec![b'v'; 500_000];
    let mark = format!("<the value of {n:03}>");
    value[..mark.len()].copy_from_slice(mark.as_bytes());
    value
}

/// Flips a bit in the middle of a value, in every place where the file has this value. A second call restores the
/// bit.
fn flip(dir: &Path, n: usize) {
    let path = dir.join(STORE);
    let bytes = std::fs::read(&path).expect("the store");
    let mark = &value(n)[..24];
    // Searches only the beginning of each page, because a value with its own page starts there. Most pages are in the
    // middle of a value.
    let pages = bytes.chunks(4096).enumerate().filter(|(_, page)| !page.starts_with(b"vvvv"));
    let found = pages.filter_map(|(n, page)| Some(n * 4096 + page[..256].windows(mark.len()).position(|w| w == mark)?));
    let found: Vec<usize> = found.collect();
    assert!(!found.is_empty(), "{} is not in the store", key(n));
    let file = std::fs::File::options().write(true).open(&path).expect("the store");
    for at in found {
        file.write_all_at(&[bytes[at + 100_000] ^ 1], at as u64 + 100_000).expect("a byte");
    }
}

async fn get(kv: &mut Kv, n: usize) -> Result<usize, Status> {
    let range = RangeRequest { key: key(n).into(), ..Default::default() };
    Ok(kv.range(range).await?.into_inner().kvs[0].value.len())
}

/// Damages `count` values, and returns their numbers. A value that can still be read is in the store's cache; such
/// a value is restored and skipped. No two of them are neighbours, because errors name neighbours together.
async fn damage(kv: &mut Kv, dir: &Path, count: usize) -> Vec<usize> {
    let mut lost = Vec::new();
    for n in (1..KEYS).step_by(2) {
        flip(dir, n);
        match get(kv, n).await {
            Ok(_) => flip(dir, n),
            Err(why) => {
                is_lost(&why, n);
                lost.push(n);
            }
        }
        if lost.len() == count {
            break;
        }
    }
    assert_eq!(lost.len(), count, "the other values are cached");
    lost
}

fn is_lost(why: &Status, n: usize) {
    assert_eq!(why.code(), Code::DataLoss, "{why}");
    let text = why.message();
    assert!(text.contains(STORE) && text.contains("damaged"), "which file? {text}");
    assert!(text.contains(&format!("1 keys written at revisions {0} to {0}: \"{1}\"", n + 2, key(n))), "{text}");
}

/// Gives the member a store of format 1, whose values are in pages of redb.
async fn filled(member: &mut Member) -> Kv {
    wait_up(member).await;
    member.terminate();
    let disk = Arc::new(RealDisk::new(&member.data_dir).expect("the directory"));
    let (mut store, mut backend) = Store::open(disk, STORE, Options::default()).expect("the store");
    store.set_packing(false);
    for n in 0..KEYS {
        store.write().put(key(n).into(), value(n).into(), 0);
    }
    backend.commit(&store.seal().expect("a batch")).expect("a commit");
    drop((store, backend));
    member.spawn();
    let kv = wait_up(member).await;
    // A commit may move a value to another page.
    wait_for_last_commit(member, &member.data_dir.join(STORE));
    kv
}

#[test]
fn a_damaged_page_fails_only_requests_that_need_it() {
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    member.spawn();
    runtime().block_on(async {
        let mut kv = filled(member).await;
        let mut maintenance = MaintenanceClient::new(channel(&member.client_url(), PATIENCE));
        let lost = damage(&mut kv, &member.data_dir, 1).await[0];
        // Every kind of request that needs the page must fail. Reads are repeated, with other requests in between.
        for round in 0..3 {
            is_lost(&get(&mut kv, lost).await.expect_err("a read"), lost);
            let limit = lost as i64 + 3;
            let all = RangeRequest { key: "big/".into(), range_end: "big0".into(), limit, ..Default::default() };
            is_lost(&kv.range(all).await.expect_err("a range over it"), lost);
            // Values on other pages can be read, although they are not cached.
            for n in (lost + 1..KEYS - 3).step_by(7) {
                assert_eq!(get(&mut kv, n + round).await.expect("another page"), 500_000);
            }
            kv.put(put(format!("round/{round}"), "v")).await.expect("a put");
            tokio::time::sleep(Duration::from_millis(150)).await;
        }
        is_lost(&maintenance.hash_kv(HashKvRequest::default()).await.expect_err("a hash"), lost);
        let why = maintenance.defragment(DefragmentRequest {}).await.expect_err("a defragmentation");
        let rows = format!("rows after revision {}, up to {}, are unreadable", lost + 1, lost + 2);
        assert!(why.message().contains(&rows), "{why}");
        assert!(why.message().contains("the current file stays in use"), "{why}");
        let mut snapshot = match maintenance.snapshot(SnapshotRequest {}).await {
            Ok(snapshot) => snapshot.into_inner(),
            Err(why) => return is_lost(&why, lost),
        };
        loop {
            match snapshot.message().await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("a snapshot of a store that cannot be read"),
                Err(why) => break is_lost(&why, lost),
            }
        }
        assert_eq!(member.process().exit_status(), None);
        assert_eq!(http_get(&member.client_url(), "/health").expect("an answer").0, 503);
        assert_eq!(http_get(&member.client_url(), "/health?exclude=store_intact").expect("an answer").0, 200);
        let ctl = Ctl::within(&std::env::temp_dir()).with("ETCDCTL_ENDPOINTS", &member.client_url());
        ctl.fails("endpoint health", "store is damaged");
    });
}

/// A txn that compares only revisions does not need the damaged page. A write whose response needs a lost value is
/// executed, although it is answered with an error.
#[test]
fn a_key_on_a_damaged_page_can_be_written_again() {
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    // A repair would rewrite the file once the damaged rows are compacted.
    member.add_flags(&["--auto-repair=false"]);
    member.spawn();
    runtime().block_on(async {
        let mut kv = filled(member).await;
        let lost = damage(&mut kv, &member.data_dir, 4).await;
        let [a, b, c, d] = lost[..] else { unreachable!("it returns four") };
        let write =
            |n: usize, prev_kv| PutRequest { key: key(n).into(), value: "new".into(), prev_kv, ..Default::default() };
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key(a).into(),
            target_union: Some(TargetUnion::ModRevision(a as i64 + 2)),
            ..Default::default()
        };
        let success = vec![RequestOp { request: Some(Request::RequestPut(write(a, false))) }];
        let txn = TxnRequest { compare: vec![compare], success, ..Default::default() };
        assert!(kv.txn(txn).await.expect("it compares a revision").into_inner().succeeded);
        assert_eq!(get(&mut kv, a).await.expect("a new value"), 3);

        let why = kv.put(write(b, true)).await.expect_err("the value before is lost");
        assert_eq!(why.code(), Code::DataLoss, "{why}");
        assert!(why.message().contains("was carried out"), "{why}");
        assert_eq!(get(&mut kv, b).await.expect("a new value"), 3);

        let ops = [Request::RequestPut(write(c, true)), Request::RequestPut(write(d, false))];
        let success = ops.map(|request| RequestOp { request: Some(request) }).to_vec();
        let why = kv.txn(TxnRequest { success, ..Default::default() }).await.expect_err("the value before is lost");
        assert!(why.message().contains("was carried out"), "{why}");
        assert_eq!(get(&mut kv, c).await.expect("a new value"), 3);
        assert_eq!(get(&mut kv, d).await.expect("all of the txn is done"), 3);

        // All damaged keys have been overwritten, so a compaction may remove the damaged rows.
        let revision = kv.put(put("last", "v")).await.map(revision_of).expect("a put");
        kv.compact(CompactionRequest { revision, physical: true }).await.expect("a compaction");
        member.wait_for_log("compaction met a damaged page");
        member.wait_idle();
        kv.put(put("after", "v")).await.expect("a put");
        // The damaged pages are no longer in use, so nothing fails because of them.
        let mut maintenance = MaintenanceClient::new(channel(&member.client_url(), PATIENCE));
        maintenance.hash_kv(HashKvRequest::default()).await.expect("a hash");
        let mut snapshot = maintenance.snapshot(SnapshotRequest {}).await.expect("a snapshot").into_inner();
        while snapshot.message().await.expect("the whole of it").is_some() {}
        assert_eq!(member.process().exit_status(), None);

        // After the bits on the disk are restored, the next process can read everything.
        member.kill();
        lost.iter().for_each(|n| flip(&member.data_dir, *n));
        member.spawn();
        let mut kv = wait_up(member).await;
        for n in 0..KEYS {
            let expected = if lost.contains(&n) { 3 } else { 500_000 };
            assert_eq!(get(&mut kv, n).await.expect("a read"), expected, "{}", key(n));
        }
        let mut maintenance = MaintenanceClient::new(channel(&member.client_url(), PATIENCE));
        maintenance.hash_kv(HashKvRequest::default()).await.expect("a hash");
    });
}
