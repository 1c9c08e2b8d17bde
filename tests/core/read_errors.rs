//! Transient read errors of the disk have no visible effect, and permanent read errors affect as little data as
//! possible.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::mvcc::read::{RangeOptions, Read, Write};
use lockstep_core::mvcc::{Backend, CompactProgress, Options, Store};
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{self, Metadata, Wal};
use lockstep_proto::raftpb::Entry;
use lockstep_testing::small_disk::{ReadFault, SmallDisk};
use lockstep_testing::soak;

const STORE: &str = "member/snap/db";
const LOG: &str = "member/wal";

/// Opens the store without a cache, so that every access to a page reads the disk.
fn open(disk: &Arc<SmallDisk>) -> (Store, Backend) {
    let options = Options { cache_bytes: 0, ..Options::default() };
    let (store, mut backend) = Store::open(disk.clone() as Arc<dyn Disk>, STORE, options).expect("the store opens");
    backend.keep().expect("it is found right");
    (store, backend)
}

fn put(store: &mut Store, key: &str, value: &[u8]) {
    store.write().put(Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value), 0);
}

fn commit(store: &mut Store, backend: &mut Backend) {
    let index = store.consistent_index() + 1;
    store.set_consistent_index(index, 1);
    store.publish(index);
    let batch = store.seal().expect("there is something to seal");
    store.committed(backend.commit(&batch).expect("the batch commits"));
}

fn compact(store: &mut Store, backend: &mut Backend) {
    store.compact(store.revision()).expect("a compaction");
    store.publish(store.consistent_index());
    while !matches!(store.compact_step(100), CompactProgress::Done(_)) {}
    commit(store, backend);
}

/// Returns all keys and the HashKV that a reader sees, as text.
fn seen(store: &mut Store) -> String {
    let view = store.publish(store.consistent_index());
    let all = view.range(b"\0", b"\0", RangeOptions::default()).expect("a range");
    format!("{:?} {:?}", all.kvs, view.hash_kv(0).expect("a hash"))
}

/// Reads, writes, compacts and defragments a store of 300 keys. Returns everything that was read.
fn work(store: &mut Store, backend: &mut Backend) -> String {
    let mut all = seen(store);
    for n in (0..300).step_by(9) {
        put(store, &format!("key{n:03}"), b"new");
    }
    commit(store, backend);
    compact(store, backend);
    all += &seen(store);
    // redb alone verifies the header of the new copy, and does not read it again. Only that copy is given up.
    let reopened = backend.defragment().or_else(|error| {
        assert!(error.to_string().contains("Primary is corrupted"), "{error}");
        backend.defragment()
    });
    store.reopened(reopened.expect("a defragmentation"));
    all + &seen(store)
}

fn filled() -> Arc<SmallDisk> {
    let disk = Arc::new(SmallDisk::default());
    let (mut store, mut backend) = open(&disk);
    for n in 0..300 {
        put(&mut store, &format!("key{n:03}"), &[b'v'; 200]);
        if n % 50 == 49 {
            commit(&mut store, &mut backend);
        }
    }
    drop((store, backend));
    Arc::new(disk.crash(|| true))
}

#[test]
fn a_store_survives_any_single_read_error() {
    let disk = filled();
    let (expected, opening, reads) = {
        let disk = Arc::new(disk.crash(|| true));
        let (mut store, mut backend) = open(&disk);
        let opening = disk.reads();
        (work(&mut store, &mut backend), opening, disk.reads())
    };
    assert!(reads > opening + 100, "too few reads: {opening} of {reads}");
    for fault in [ReadFault::Error, ReadFault::Bit] {
        // The store detects a flipped bit with a checksum that it has recorded at an earlier read or write of the
        // block. While the file is being opened, there may be no such checksum yet, so bits are flipped only after
        // that.
        let from = if fault == ReadFault::Bit { opening } else { 0 };
        for nth in soak::sample(from..reads, (reads - from) as usize / soak::fixed_or(12, 150)) {
            let disk = Arc::new(disk.crash(|| true));
            disk.fault_read(nth, fault);
            let (mut store, mut backend) = open(&disk);
            assert!(work(&mut store, &mut backend) == expected, "{fault:?} at read {nth} of {reads}");
        }
    }
}

#[test]
fn a_log_survives_any_single_read_error() {
    let disk = Arc::new(SmallDisk::default());
    let options = wal::Options { segment_bytes: 8 << 10, sync: true };
    let entry =
        |index| Entry { index: Some(index), term: Some(1), data: Some(vec![b'v'; 300].into()), ..Default::default() };
    let mut log = Wal::create(disk.clone(), LOG, Metadata::default(), options).expect("a log");
    for first in (1..200).step_by(4) {
        let entries: Vec<Entry> = (first..first + 4).map(entry).collect();
        log.append(None, &entries).expect("an append");
        log.sync().expect("a sync");
    }
    drop(log);
    let look = |disk: &Arc<SmallDisk>| {
        let (log, recovered) = Wal::open(disk.clone(), LOG, options, 150).expect("the log opens");
        assert_eq!(recovered.repaired, None);
        (recovered.entries, log.read(1, 201, u64::MAX).expect("old entries"))
    };
    let copy = || Arc::new(disk.crash(|| true));
    let sound = copy();
    let expected = look(&sound);
    assert_eq!((expected.0.len(), expected.1.len()), (51, 200));
    for fault in [ReadFault::Error, ReadFault::Bit] {
        for nth in 0..sound.reads() {
            let disk = copy();
            disk.fault_read(nth, fault);
            assert!(look(&disk) == expected, "{fault:?} at read {nth}");
        }
    }
}

/// If a compaction cannot remove the older rows of a deleted key, it must not remove the tombstone either.
/// Otherwise the key would exist again after the disk is repaired.
#[test]
fn a_compaction_with_a_damaged_page_restores_no_deleted_key() {
    let disk = Arc::new(SmallDisk::default());
    let (mut store, mut backend) = open(&disk);
    let mark = b"the value that is going to be lost";
    for n in 0..400 {
        put(&mut store, &format!("key{n:03}"), if n == 50 { mark } else { &[b'v'; 100] });
    }
    commit(&mut store, &mut backend);
    for n in 0..400 {
        match n % 2 {
            0 => _ = store.write().delete_range(format!("key{n:03}").as_bytes(), b""),
            _ => put(&mut store, &format!("key{n:03}"), b"new"),
        }
    }
    commit(&mut store, &mut backend);
    let file = disk.read(STORE);
    let places: Vec<usize> = (0..file.len() - mark.len()).filter(|at| file[*at..].starts_with(mark)).collect();
    places.iter().for_each(|at| disk.flip(STORE, *at));
    let before = store.publish(store.consistent_index()).range(b"k", b"l", RangeOptions::default()).expect("a range");
    assert_eq!(before.count, 200);

    compact(&mut store, &mut backend);
    let damage = backend.take_damage().expect("it reports the damage");
    assert!(damage.contains(STORE) && damage.contains("compaction leaves"), "{damage}");
    put(&mut store, "after", b"v");
    commit(&mut store, &mut backend);
    assert_eq!(backend.take_damage(), None, "it is reported once");
    let expected = seen(&mut store);

    drop((store, backend));
    places.iter().for_each(|at| disk.flip(STORE, *at));
    let disk = Arc::new(disk.crash(|| true));
    let (mut store, mut backend) = open(&disk);
    assert_eq!(seen(&mut store), expected);
    put(&mut store, "later", b"v");
    compact(&mut store, &mut backend);
    assert_eq!(backend.take_damage(), None);
}
