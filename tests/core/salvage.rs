//! The tolerant readers of store and log, on files with random damage. They return nothing wrong, account for all that
//! they leave out, and lose nothing to a single flipped bit.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockstep_core::bit_flip::Corrector;
use lockstep_core::mvcc::read::{Revision, Write};
use lockstep_core::mvcc::salvage::{self, Found, hash_of};
use lockstep_core::mvcc::{Bucket, Options, Store};
use lockstep_core::ports::disk::{Disk, Open};
use lockstep_core::wal::salvage::Log;
use lockstep_core::wal::{self, Metadata, Wal};
use lockstep_proto::raftpb::{Entry, HardState};
use lockstep_sim::disk::MemDisk;
use lockstep_testing::soak;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

const STORE: &str = "db";
const WAL: &str = "wal";
const LEASES: u64 = 200;

type Rows = BTreeMap<Revision, Vec<u8>>;

fn below(random: &mut ChaCha8Rng, bound: usize) -> usize {
    random.next_u64() as usize % bound
}

fn noise(random: &mut ChaCha8Rng, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    random.fill_bytes(&mut noise);
    noise
}

/// A copy of the disk with one flipped bit, or with worse damage in several places.
fn damaged(disk: &MemDisk, is_one_bit: bool, random: &mut ChaCha8Rng) -> MemDisk {
    let (copy, mut paths) = (disk.fork(), disk.files());
    for _ in 0..if is_one_bit { 1 } else { 1 + below(random, 4) } {
        let path = paths[below(random, paths.len())].clone();
        let bytes = disk.contents(&path).expect("a file");
        // Most of a file is unused.
        let at = std::iter::repeat_with(|| below(random, bytes.len())).find(|at| bytes[*at] != 0).expect("data") as u64;
        match if is_one_bit { 0 } else { below(random, 10) } {
            0 => _ = copy.flip_bit(&path, at, random.next_u32() as u8),
            1 => {
                copy.open(&path, Open::Existing).and_then(|file| file.set_len(at)).expect("a shorter file");
                break;
            }
            2 if paths.len() > 1 => {
                copy.remove(&path).expect("a file");
                paths.retain(|other| *other != path);
            }
            _ => _ = copy.flip_bits(&path, at, random.next_u32() as u8),
        }
    }
    copy
}

/// Each fifth row is packed. Twenty of these are enough to train a dictionary.
fn store(count: usize) -> (MemDisk, Rows) {
    let (disk, random) = (MemDisk::new(), &mut ChaCha8Rng::seed_from_u64(0));
    let (mut store, mut backend) = Store::open(Arc::new(disk.clone()), STORE, Options::default()).expect("a store");
    store.set_packing(true);
    let common = noise(random, 1_700);
    for nth in 0..count {
        let value = [&common[..if nth.is_multiple_of(5) { 1_700 } else { 0 }], &noise(random, 200)[..]].concat();
        store.write().put(format!("key{}", nth % 30).into(), value.into(), 0);
    }
    store.write().delete_range(b"key1", b"key2");
    for id in 0..LEASES {
        store.bucket_put(Bucket::Lease, &id.to_be_bytes(), &id.to_le_bytes());
    }
    store.set_consistent_index(7, 1);
    let batch = store.seal().expect("changes");
    store.committed(backend.commit(&batch).expect("a commit"));
    let rows = store.publish(7).rows(Revision::default(), usize::MAX).expect("the rows");
    (disk.fork(), rows.into_iter().map(|row| (row.revision, row.value.to_vec())).collect())
}

/// Returns whether everything was read.
fn check_store(disk: &MemDisk, rows: &Rows, corrector: &Corrector) -> bool {
    let commits = salvage::commits(disk, STORE, corrector).expect("damage is no error");
    // The commit before the test's own is empty.
    let Some(commit) = commits.iter().find(|commit| commit.index() != Some(0)) else { return false };
    assert!(commit.index().is_none_or(|index| index == 7));
    let (mut missing, mut is_whole) = (rows.clone(), commit.index().is_some());
    let read = commit.for_each_row(|found| {
        is_whole &= matches!(found, Found::Row(..));
        match found {
            Found::Row(revision, row) => assert_eq!(missing.remove(&revision).as_deref(), Some(row)),
            Found::Head(head) => assert_eq!(missing.remove(&head.revision).map(|row| hash_of(&row)), Some(head.hash)),
            Found::Hole(hole) => missing.retain(|revision, _| !hole.contains(revision)),
        }
        Ok::<(), ()>(())
    });
    assert!(read.is_ok() && missing.is_empty(), "missing without a hole: {:?}", missing.keys());
    let leases = commit.table(Bucket::Lease);
    for id in 0..LEASES {
        let key = id.to_be_bytes().to_vec();
        match leases.entries.get(&key) {
            Some(value) => assert_eq!(*value, id.to_le_bytes()),
            None => assert!(leases.holes.iter().any(|hole| hole.contains(&key)), "lease {id}"),
        }
    }
    is_whole && leases.entries.len() as u64 == LEASES
}

/// A log in which new leaders replace uncommitted entries.
fn log(random: &mut ChaCha8Rng) -> (MemDisk, Vec<Entry>) {
    let (disk, options) = (MemDisk::new(), wal::Options { segment_bytes: 2_048, sync: true });
    let mut wal = Wal::create(Arc::new(disk.clone()), WAL, Metadata::default(), options).expect("a log");
    let (mut entries, mut term, mut commit) = (Vec::<Entry>::new(), 1, 0);
    for _ in 0..30 {
        if below(random, 3) == 0 {
            term += 1;
            entries.truncate(commit + below(random, entries.len() - commit + 1));
        }
        let first = entries.len();
        for index in first..=first + below(random, 4) {
            let data = Some(noise(random, 60).into());
            entries.push(Entry { r#type: None, term: Some(term), index: Some(index as u64 + 1), data });
        }
        commit += below(random, entries.len() - commit + 1) / 2;
        let state = HardState { term: Some(term), vote: Some(0), commit: Some(commit as u64) };
        wal.append(Some(&state), &entries[first..]).and_then(|()| wal.sync()).expect("the disk works");
    }
    (disk, entries)
}

/// Returns whether everything was read.
fn check_log(disk: &MemDisk, entries: &[Entry], corrector: &Corrector) -> bool {
    let log = Log::read(disk, WAL, corrector, &mut |_, _| {}).expect("damage is no error");
    let mut read: Vec<Entry> = Vec::new();
    loop {
        let more = log.entries(read.last().map_or(1, |last| last.index() + 1), 200).expect("entries");
        if more.is_empty() {
            break;
        }
        read.extend(more);
    }
    if !log.is_cut {
        assert_eq!(log.last_index, entries.len() as u64);
    }
    for entry in &read {
        assert_eq!(Some(entry), entries.get(entry.index() as usize - 1));
    }
    let unbroken = read.iter().zip(1u64..).take_while(|(entry, index)| entry.index() == *index).count();
    assert_eq!(log.reach(0), unbroken as u64);
    !log.is_cut && read == entries
}

#[test]
fn a_damaged_store_gives_only_its_own_rows_and_bounds_the_others() {
    let (disk, rows) = store(300);
    assert!(check_store(&disk, &rows, &Corrector::with_budget(0)));
    let mut losses = 0;
    for seed in soak::seeds(100, 5_000) {
        println!("seed {seed}");
        let disk = damaged(&disk, false, &mut ChaCha8Rng::seed_from_u64(seed));
        losses += usize::from(!check_store(&disk, &rows, &Corrector::with_budget(0)));
    }
    assert!(losses > 10, "only {losses} cases have met data");
}

#[test]
fn a_damaged_log_gives_no_replaced_entry_and_notices_a_lost_end() {
    for seed in soak::seeds(300, 20_000) {
        println!("seed {seed}");
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let (disk, entries) = log(random);
        assert!(check_log(&disk, &entries, &Corrector::with_budget(0)));
        check_log(&damaged(&disk, false, random), &entries, &Corrector::with_budget(0));
    }
}

#[test]
fn one_flipped_bit_loses_nothing() {
    let (store_disk, rows) = store(60);
    for seed in soak::seeds(30, 1_000) {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        assert!(check_store(&damaged(&store_disk, true, random), &rows, &Corrector::default()), "seed {seed}");
        let (disk, entries) = log(random);
        assert!(check_log(&damaged(&disk, true, random), &entries, &Corrector::default()), "seed {seed}");
    }
}
