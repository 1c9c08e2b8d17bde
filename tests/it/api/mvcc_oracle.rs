//! Compares the store with real etcds: the same requests must give the same revisions, rows and HashKV.

use std::sync::Arc;

use bytes::Bytes;
use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, RangeRequest, RequestOp, TxnRequest,
};
use lockstep_core::mvcc::read::{RangeOptions, Read, Write};
use lockstep_core::mvcc::{Backend, CompactProgress, Options, Store};
use lockstep_core::ports::disk::Disk;

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::request::put;
use crate::util::small_disk::SmallDisk;

/// Pseudo-random numbers, the same in every run.
struct Draw(u64);

impl Draw {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % n
    }
}

struct Pair {
    etcd: Client,
    disk: Arc<SmallDisk>,
    store: Store,
    backend: Backend,
}

impl Pair {
    /// Runs a transaction on the etcd and on the store. On the store, the test does for each operation what etcd's
    /// applier does.
    fn txn(&mut self, ops: Vec<Request>) {
        let mut txn = self.store.write();
        for op in ops.clone() {
            match op {
                Request::RequestPut(put) => drop(txn.put(put.key, put.value, 0)),
                Request::RequestDeleteRange(delete) => drop(txn.delete_range(&delete.key, &delete.range_end)),
                other => panic!("not a write: {other:?}"),
            }
        }
        drop(txn);
        let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
        let response = self.etcd.txn(TxnRequest { success, ..TxnRequest::default() }).unwrap();
        assert_eq!(response.header.unwrap().revision, self.store.revision());
        self.commit();
    }

    fn compact(&mut self, revision: i64) {
        let ours = self.store.compact(revision).map_err(|e| format!("etcdserver: {e}"));
        let theirs = self.etcd.compact(CompactionRequest { revision, physical: true });
        assert_eq!(ours, theirs.map(|_| ()).map_err(|status| status.message().to_string()));
    }

    fn commit(&mut self) {
        let next = self.store.consistent_index() + 1;
        self.store.set_consistent_index(next, 2);
        if next.is_multiple_of(7) {
            let batch = self.store.seal().unwrap();
            let done = self.backend.commit(&batch).unwrap();
            self.store.committed(done);
        }
    }

    fn sweep(&mut self) {
        self.store.publish(1);
        while self.store.compact_step(3) != CompactProgress::Idle {}
    }

    fn reopen(&mut self) {
        if let Some(batch) = self.store.seal() {
            let done = self.backend.commit(&batch).unwrap();
            self.store.committed(done);
        }
        self.backend.poison();
        self.disk = Arc::new(self.disk.crash(|| true));
        (self.store, self.backend) = open(&self.disk);
    }

    /// Compares HashKV and all keys at several revisions.
    fn compare(&mut self, draw: &mut Draw) {
        let view = self.store.publish(1);
        let (oldest, newest) = (view.compact_rev().max(1), view.rev());
        let mut revisions = vec![0, newest, oldest + 1];
        revisions.extend((0..4).map(|_| oldest + 1 + draw.below((newest - oldest).max(1) as u64) as i64));
        // etcd 3.4 and 3.5 refuse HashKV at the compaction revision, so this revision is not compared. Later
        // releases and the store do not refuse it.
        for rev in revisions.into_iter().filter(|r| *r == 0 || (*r <= newest && *r > view.compact_rev())) {
            let theirs = self.etcd.hash_kv(HashKvRequest { revision: rev }).unwrap();
            let ours = view.hash_kv(rev).unwrap();
            assert_eq!(ours.hash, theirs.hash, "HashKV at {rev} of {newest}, compacted at {oldest}");
            assert_eq!(ours.compact_revision, theirs.compact_revision);

            let request = RangeRequest {
                key: Bytes::from_static(b"\0"),
                range_end: Bytes::from_static(b"\0"),
                revision: rev,
                limit: 3,
                ..RangeRequest::default()
            };
            let theirs = self.etcd.range(request).unwrap();
            let ours = view.range(b"\0", b"\0", RangeOptions { rev, limit: 3, ..RangeOptions::default() }).unwrap();
            assert_eq!((ours.kvs, ours.count), (theirs.kvs, theirs.count), "all keys at {rev}");
        }
    }
}

fn open(disk: &Arc<SmallDisk>) -> (Store, Backend) {
    Store::open(disk.clone() as Arc<dyn Disk>, "db", Options { cache_bytes: 1 << 20, ..Options::default() }).unwrap()
}

fn op_put(key: &str, value: String) -> Request {
    Request::RequestPut(put(key, value))
}

fn delete(key: &str, range_end: &str) -> Request {
    let (key, range_end) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(range_end.as_bytes()));
    Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() })
}

#[test]
fn revisions_and_hashes_are_those_of_etcd_3_5() {
    same_as(Etcd::V35, 1);
}

#[test]
fn revisions_and_hashes_are_those_of_etcd_3_4() {
    same_as(Etcd::V34, 2);
}

fn same_as(etcd: Etcd, seed: u64) {
    let Some(server) = Cluster::start_with(Kind::Etcd(etcd), 1, &["--unsafe-no-fsync"]) else { return };
    let disk = Arc::<SmallDisk>::default();
    let (store, backend) = open(&disk);
    let mut pair = Pair { etcd: server.client(0), disk, store, backend };
    let mut draw = Draw(seed);

    pair.compare(&mut draw);
    for round in 0..12 {
        for _ in 0..25 {
            let key = |draw: &mut Draw| format!("k{}", draw.below(8));
            let value = "v".repeat(draw.below(300) as usize);
            let ops = match draw.below(8) {
                0 => vec![delete("k0", "k3")],
                1 => vec![delete(&key(&mut draw), "")],
                2 => vec![op_put("t1", value.clone()), delete("k1", "k4"), op_put("t2", value)],
                3 => vec![delete("nothing", "")],
                _ => vec![op_put(&key(&mut draw), value)],
            };
            pair.txn(ops);
        }
        pair.compare(&mut draw);
        let (oldest, newest) = (pair.store.compact_revision().max(0), pair.store.revision());
        // In turn, the rounds compact in the middle of the history, twice at the same tombstone, at a future
        // revision, and just before the newest revision.
        match round % 4 {
            0 => pair.compact(oldest + (newest - oldest) / 2),
            1 => {
                pair.txn(vec![op_put("doomed", String::new())]);
                pair.txn(vec![delete("doomed", "")]);
                pair.compact(pair.store.revision());
                pair.compact(pair.store.revision());
            }
            2 => pair.compact(newest + 1),
            _ => pair.compact(newest - 1),
        }
        pair.compare(&mut draw);
        pair.sweep();
        pair.compare(&mut draw);
        if round % 3 == 2 {
            pair.reopen();
            pair.compare(&mut draw);
        }
    }
    // Of the rows up to the compaction revision, HashKV usually includes only the newest row of each existing
    // key. But if no key exists any more, etcd includes all rows that the compaction has not removed.
    pair.compact(pair.store.revision());
    pair.txn(vec![delete("\0", "\0")]);
    pair.compare(&mut draw);
    pair.sweep();
    pair.compare(&mut draw);
    pair.compact(pair.store.revision());
    pair.txn(vec![op_put("again", "1".into())]);
    pair.compare(&mut draw);
}
