//! A store that packs its large rows: its size, transfers, damage, and a crash after every operation of the disk.
//! `tests/core/alone/store.rs` draws operations on such a store.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::member::jobs::scrub::Scrub;
use lockstep_core::mvcc::read::{RangeOptions, Read, Revision, Write};
use lockstep_core::mvcc::transfer::{self, Failure, Receiver};
use lockstep_core::mvcc::{Backend, CompactProgress, Options, Row, Store, View};
use lockstep_core::ports::disk::Disk;
use lockstep_sim::disk::{Loss, MemDisk, chance};
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

const PATH: &str = "db";
const DICTIONARY_MAGIC: [u8; 4] = [0x37, 0xa4, 0x30, 0xec];

struct Open {
    disk: MemDisk,
    store: Store,
    backend: Backend,
}

#[derive(Clone, Copy, Debug)]
enum Op {
    /// Puts so many keys, from this one on.
    Put {
        first: u64,
        count: u64,
        bytes: usize,
        is_random: bool,
    },
    Delete(u64),
    Compact,
    Commit,
    /// One step of a defragmentation.
    Defragment,
    Restart,
}

fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut noise);
    noise
}

fn key(number: u64) -> Bytes {
    format!("/registry/pods/space{}/{number}", number % 3).into()
}

/// Values that shrink only with a dictionary: seven eighths of each are the same noise.
fn objects(first: u64, count: u64) -> Op {
    Op::Put { first, count, bytes: 2_000, is_random: false }
}

fn secrets(first: u64, count: u64) -> Op {
    Op::Put { first, count, bytes: 500, is_random: true }
}

fn rows(view: &View) -> Vec<Row> {
    view.rows(Revision::default(), usize::MAX).expect("all rows are readable")
}

impl Open {
    fn on(disk: MemDisk) -> Open {
        let (store, backend) = Store::open_lazily(Arc::new(disk.clone()), PATH, Options::default()).expect("a store");
        Open { disk, store, backend }
    }

    fn packed(ops: &[Op]) -> Open {
        let mut open = Open::on(MemDisk::new());
        open.run(ops).expect("the disk works");
        open
    }

    fn run(&mut self, ops: &[Op]) -> Option<()> {
        ops.iter().try_for_each(|op| self.step(*op))
    }

    fn step(&mut self, op: Op) -> Option<()> {
        let Open { store, backend, .. } = self;
        match op {
            Op::Put { first, count, bytes, is_random } => {
                for number in first..first + count {
                    let own = if is_random { bytes } else { bytes / 8 };
                    let value = [noise(0, bytes - own), noise(store.revision() as u64, own)].concat();
                    let lease = store.revision() % 3;
                    store.write().put(key(number), value.into(), lease);
                }
            }
            Op::Delete(number) => _ = store.write().delete_range(&key(number), b""),
            Op::Compact if store.compact(store.revision()).is_ok() => {
                while store.compact_step(10) != CompactProgress::Idle {}
            }
            Op::Compact => {}
            Op::Commit => {
                store.set_consistent_index(store.consistent_index() + 1, 1);
                let batch = store.seal().expect("the index has moved");
                store.committed(backend.commit(&batch).ok()?);
            }
            Op::Defragment if !backend.is_defragmenting() => backend.keep().and(backend.defragment_begin()).ok()?,
            Op::Defragment => backend.defragment_step().ok()?.into_iter().for_each(|done| store.reopened(done)),
            Op::Restart => *self = Open::on(self.disk.fork()),
        }
        self.store.publish(self.store.consistent_index());
        Some(())
    }

    fn file(&self) -> Vec<u8> {
        self.disk.contents(PATH).expect("the file")
    }

    /// The size of the blocks that were ever written.
    fn written_bytes(&self) -> usize {
        self.file().chunks(4096).filter(|block| **block != [0; 4096]).count() * 4096
    }

    fn send(&self, from: Revision) -> Vec<u8> {
        let mut body = Vec::new();
        transfer::send(&self.store.view(), from, &mut body).expect("it is readable");
        body
    }
}

fn receiver(disk: &MemDisk) -> Receiver {
    Receiver::create(&(Arc::new(disk.clone()) as Arc<dyn Disk>), PATH).expect("a new file")
}

fn receive(mut receiver: Receiver, mut body: &[u8]) -> Result<(), Failure> {
    let (entries, mut loader) = (receiver.read(&mut body)?, receiver.into_loader());
    entries.iter().try_for_each(|(bucket, key, value)| loader.entry(*bucket, key, value))?;
    Ok(loader.finish()?)
}

#[test]
fn a_resumed_transfer_sends_only_the_rest_and_refuses_another_history() {
    let (sender, disk) = (Open::packed(&[secrets(0, 4_000), Op::Commit]), MemDisk::new());
    let (whole, mut receiver) = (sender.send(Revision::default()), receiver(&disk));
    receiver.read(&mut &whole[..whole.len() * 9 / 10]).expect_err("it breaks off");
    assert!(sender.send(receiver.wanted()).len() < whole.len() / 4);
    let other = Open::packed(&[secrets(1, 4_000), Op::Commit]).send(receiver.wanted());
    assert!(matches!(receive(receiver, &other), Err(Failure::Invalid(_))));
    assert_eq!(disk.files(), [""; 0]);
}

/// The steps migrate the file, train a dictionary, give redb another extent, reuse blocks, and replace the file.
#[test]
fn a_crash_after_any_operation_keeps_a_whole_commit() {
    let mut old = Open::on(MemDisk::new());
    old.store.set_packing(false);
    old.run(&[objects(0, 5), Op::Commit, Op::Defragment, Op::Defragment]).expect("the disk works");
    let small = Op::Put { first: 100, count: 300, bytes: 300, is_random: true };
    let changes = [objects(0, 115), small, objects(0, 15), Op::Compact, Op::Delete(1), secrets(0, 30)];
    let ops = [changes.map(|op| [op, Op::Commit]).as_flattened(), &[Op::Defragment; 5]].concat();
    let start = || Open::on(old.disk.fork());
    let (mut whole, mut commits) = (start(), vec![Vec::new(), rows(&old.store.view())]);
    for op in changes {
        whole.run(&[op, Op::Commit]).expect("the disk works");
        commits.push(rows(&whole.store.view()));
    }
    assert!(old.file().starts_with(b"redb") && whole.file().starts_with(b"LSTPSTOR"));
    assert!(whole.file().windows(4).any(|bytes| bytes == DICTIONARY_MAGIC));
    assert_ne!(whole.file()[28..36], [0; 8], "there is a second extent");
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for operations in 0.. {
        let mut open = start();
        open.disk.crash_after(operations);
        if open.run(&ops).is_some() {
            return assert!(operations > 50);
        }
        open.backend.poison();
        for loss in Loss::ALL.into_iter().chain([Loss::Sectors; 2]) {
            let disk = open.disk.fork();
            disk.restart(loss, &mut chance(&mut random));
            let mut after = Open::on(disk);
            let index = after.store.consistent_index();
            assert!(index >= open.store.durable_index(), "{operations} {loss:?}: a commit is lost");
            after.run(&[secrets(1_000, 10), Op::Commit, Op::Restart]).expect("it goes on");
            assert!(rows(&after.store.view()).starts_with(&commits[index as usize]), "{operations} {loss:?}");
        }
    }
}

/// A random loss of sectors hardly ever keeps all of redb's and loses a value, so this checks the order itself.
#[test]
fn a_value_is_durable_as_soon_as_its_commit_may_be() {
    for operations in 0.. {
        let mut open = Open::packed(&[secrets(0, 1), Op::Commit]);
        open.disk.crash_after(operations);
        let has_ended = open.run(&[secrets(1, 1), Op::Commit]).is_some();
        open.backend.poison();
        let [most, least] = [Loss::Nothing, Loss::Everything].map(|loss| {
            let disk = open.disk.fork();
            disk.restart(loss, &mut |_| 0);
            Open::on(disk)
        });
        let (is_committed, value) = (most.store.consistent_index() == 2, noise(2, 32));
        assert!(!is_committed || least.file().windows(32).any(|bytes| bytes == value), "after {operations}");
        if has_ended {
            return assert!(is_committed);
        }
    }
}

/// The first hundred values come before the dictionary, and stay as they are.
#[test]
fn similar_values_shrink_and_random_ones_do_not_grow() {
    for (is_random, most_percent) in [(false, 25), (true, 105)] {
        let open = Open::packed(&[Op::Put { first: 0, count: 6_000, bytes: 2_500, is_random }, Op::Commit]);
        let percent = 100 * open.written_bytes() as u64 / open.store.size_bytes();
        assert!(percent <= most_percent, "{percent} %");
    }
}

impl Open {
    /// Puts `count` values that shrink only with a dictionary of their own folder. Returns the size of all packed rows.
    fn put_into_folder(&mut self, folder: u64, count: u64) -> u64 {
        for number in 0..count {
            let value = [noise(folder, 1_800), noise(self.store.revision() as u64 + 100, 200)].concat();
            self.store.write().put(format!("/registry/kind{folder}/{number}").into(), value.into(), 0);
        }
        self.step(Op::Commit).expect("the disk works");
        self.store.view().packed_size_bytes()
    }
}

#[test]
fn each_busy_resource_keeps_its_dictionary_across_a_restart() {
    let mut open = Open::packed(&[]);
    let mut before = (0..3).map(|folder| open.put_into_folder(folder, 400)).max().expect("a size");
    open.step(Op::Restart);
    for folder in 0..3 {
        let after = open.put_into_folder(folder, 50);
        assert!(after - before < 50 * 2_000 / 3, "folder {folder} takes {}", after - before);
        before = after;
    }
}

/// One value of each block survives, as a pod among node leases.
#[test]
fn scattered_survivors_do_not_keep_their_blocks() {
    let mut open = Open::packed(&[]);
    for survivor in 100..1_600 {
        open.run(&[secrets(0, 7), secrets(survivor, 1)]).expect("the disk works");
        if survivor % 50 == 49 {
            open.run(&[Op::Commit, Op::Compact, Op::Commit, Op::Commit]).expect("the disk works");
        }
    }
    assert!(open.written_bytes() < 4 * open.store.size_bytes() as usize, "{}", open.written_bytes());
    let before = rows(&open.store.view());
    open.step(Op::Restart);
    assert!(before.len() == 1_507 && rows(&open.store.view()) == before);
}

#[test]
fn a_defragmentation_leaves_nothing_of_compacted_values_in_dictionaries() {
    let mut open = Open::packed(&[objects(0, 150), Op::Commit, secrets(0, 150), Op::Compact, Op::Commit]);
    let has_trace = |open: &Open, part: &[u8]| open.file().windows(part.len()).any(|window| window == part);
    assert!(has_trace(&open, &noise(0, 116)[100..]));
    open.backend.defragment().expect("the disk works");
    assert!(!has_trace(&open, &noise(0, 116)[100..]));
}

#[test]
fn a_view_is_sent_whole_after_a_later_compaction() {
    // The view's own compaction has done so many steps, of two rows each.
    for steps in 0..12 {
        let mut open = Open::packed(&[secrets(0, 9), secrets(2, 5), Op::Delete(3), Op::Commit, Op::Delete(4)]);
        open.store.compact(open.store.revision()).expect("a compaction");
        (0..steps).for_each(|_| _ = open.store.compact_step(2));
        open.run(&[Op::Commit, secrets(1, 3)]);
        let (view, expected) = (open.store.view(), open.send(Revision::default()));
        open.run(&[secrets(0, 9), Op::Compact, Op::Commit]);
        assert!(view.locate(&key(0), b"", 0, 1).is_err(), "the index has lost the view's revisions");
        let mut body = Vec::new();
        transfer::send(&view, Revision::default(), &mut body).expect("it is readable");
        assert!(body == expected, "after {steps} steps");
    }
}

#[test]
fn a_damaged_value_is_found_and_never_served() {
    let mut open = Open::packed(&[secrets(0, 20), Op::Commit]);
    let (wanted, disk) = (noise(8, 32), open.disk.clone());
    let at = open.file().windows(32).position(|window| window == wanted).expect("the value of key 7");
    disk.flip_bit(PATH, at as u64, 1).expect("the file");
    let refused = Store::open(Arc::new(disk.fork()), PATH, Options::default()).expect_err("all is checked");
    assert!(refused.to_string().contains("the row of revision 9.0 is damaged"), "{refused}");

    open.step(Op::Restart);
    let view = open.store.view();
    let unreadable = (0..20).filter(|number| view.range(&key(*number), b"", RangeOptions::default()).is_err());
    assert_eq!(Vec::from_iter(unreadable), [7]);
    assert!(view.hash_kv(0).is_err() && transfer::send(&view, Revision::default(), &mut Vec::new()).is_err());
    let step = Scrub::default().step(&view);
    assert_eq!((step.damaged, step.ends_pass), (1, true));
    assert!(step.error.expect("damage").to_string().contains("\"/registry/pods/space1/7\""));

    open.run(&[secrets(7, 1), Op::Compact, Op::Commit]).expect("a compaction does not read values");
    assert_eq!(Scrub::default().step(&open.store.view()).damaged, 0);
}

#[test]
fn a_file_with_a_wrong_layout_is_refused() {
    let sound = Open::packed(&[secrets(0, 20), Op::Commit]).file();
    let changed = |at: usize, byte: u8, is_sealed: bool| {
        let mut file = sound.clone();
        file[at] = byte;
        let checksum = crc32fast::hash(&(if is_sealed { &file } else { &sound })[..508]);
        file[508..512].copy_from_slice(&checksum.to_le_bytes());
        file
    };
    for (file, expected) in [
        (changed(8, 4, true), "has format 4, but this release supports only formats up to 3"),
        (changed(8, 4, false), "the checksum of its first sector is wrong"),
        (changed(20, 1, true), "its list of extents is invalid"),
        (sound[..sound.len() - 4096].to_vec(), "is damaged"),
    ] {
        let disk = MemDisk::new();
        disk.plant(PATH, &file).expect("a file");
        let error = Store::open_lazily(Arc::new(disk.clone()), PATH, Options::default()).expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
        assert!(disk.contents(PATH).expect("it stays") == file);
    }
}

/// There are more rows than a start sorts at once, and keys that differ only in zeros at their end.
#[test]
fn a_start_rebuilds_the_same_index() {
    let (mut open, mut random) = (Open::packed(&[]), ChaCha8Rng::seed_from_u64(1));
    for _ in 0..140_000 {
        let bits = random.next_u64();
        let key: Bytes = (0..=bits % 18).map(|nth| [0, 0, 0, 255][(bits >> (10 + 2 * nth)) as usize % 4]).collect();
        match (bits >> 60) as i64 {
            0..3 => open.store.write().delete_range(&key, b""),
            lease => open.store.write().put(key, Bytes::new(), lease % 2),
        };
    }
    let keys = |open: &Open| {
        let read = |(rev, keys_only)| RangeOptions { rev, keys_only, ..RangeOptions::default() };
        [(0, false), (0, true), (70_000, true)].map(|how| open.store.view().range(b"\0", b"\0", read(how)).unwrap())
    };
    open.step(Op::Commit);
    let before = keys(&open);
    open.step(Op::Restart);
    assert!(keys(&open) == before);
    let leased = before[0].kvs.iter().filter(|kv| kv.lease != 0).map(|kv| (kv.key.clone(), kv.lease));
    assert!(open.store.take_attachments() == Vec::from_iter(leased));
}

/// The second store differs in each way: keys are new, changed, deleted and compacted away, or it has none.
#[test]
fn a_store_and_the_one_that_it_replaces_stay_apart() {
    let base = [secrets(0, 3_000), Op::Commit];
    let deletions = Vec::from_iter((0..400).map(|number| Op::Delete(3 * number)));
    let later = [&base[..], &[secrets(2_900, 500)], &deletions, &[Op::Compact, secrets(7, 1), Op::Commit]].concat();
    let keys = |open: &Open| open.store.view().range(b"\0", b"\0", RangeOptions::default()).expect("readable");
    for (old, new) in [(&base[..], &later[..]), (&later, &base), (&base, &base), (&base, &[]), (&[], &base)] {
        let (mut old, mut expected) = (Open::packed(old), Open::packed(new));
        let before = keys(&old);
        let mut receiver = Receiver::create(&(Arc::new(old.disk.clone()) as Arc<dyn Disk>), "next").unwrap();
        let entries = receiver.read(&mut &expected.send(Revision::default())[..]).unwrap();
        let mut loader = receiver.into_loader();
        entries.iter().for_each(|(bucket, key, value)| loader.entry(*bucket, key, value).unwrap());
        loader.finish().unwrap();
        let (store, backend) = Store::open_after(&old.backend, "next", Options::default()).unwrap();
        let mut new = Open { disk: old.disk.clone(), store, backend };
        assert!(keys(&new) == keys(&expected));

        for open in [&mut new, &mut expected] {
            open.run(&[secrets(1_000, 2_500), Op::Delete(5), Op::Compact]).unwrap();
        }
        assert!(keys(&old) == before);
        old.run(&[Op::Delete(10), secrets(20, 300), Op::Compact]).unwrap();
        assert!(keys(&new) == keys(&expected));
    }
}
