//! Salvages a store and a log whose files were changed. This must not panic, and must return only rows and entries
//! that were written.
//!
//! The input is a list of changes: bytes are overwritten, a sector is copied from elsewhere, or a file is cut or
//! removed. An overwritten sector may get the checksum that the log's sectors and the store's layout have.

#![no_main]

use std::sync::{Arc, LazyLock};

use libfuzzer_sys::fuzz_target;
use lockstep_core::bit_flip::Corrector;
use lockstep_core::mvcc::read::{Revision, Write};
use lockstep_core::mvcc::salvage::{self, Found};
use lockstep_core::mvcc::{Options, Row, Store};
use lockstep_core::wal::{self, Metadata, Wal};
use lockstep_fuzz::choices::Choices;
use lockstep_proto::raftpb::{Entry, HardState};
use lockstep_sim::disk::MemDisk;

const SECTOR: usize = 512;
/// Enough to correct a few sectors.
const CORRECTED_BYTES: u64 = 8 << 20;

struct Sound {
    files: Vec<(String, Vec<u8>)>,
    rows: Vec<Row>,
    entries: Vec<Entry>,
}

static SOUND: LazyLock<Sound> = LazyLock::new(|| {
    let (disk, options) = (MemDisk::new(), wal::Options { segment_bytes: 4_096, sync: true });
    let mut wal = Wal::create(Arc::new(disk.clone()), "wal", Metadata::default(), options).expect("a log");
    let (mut store, mut backend) = Store::open(Arc::new(disk.clone()), "db", Options::default()).expect("a store");
    store.set_packing(true);
    for index in 1..=60 {
        let value: String = (0..10 * index).map(|number| format!("{number:x}")).collect();
        store.write().put(format!("key{}", index % 20).into(), value.into(), 0);
        let (term, data) = (Some(1 + index / 10), Some(vec![index as u8; 50].into()));
        let state = HardState { term, vote: Some(1), commit: Some(index / 2) };
        let entry = Entry { r#type: None, term, index: Some(index), data };
        wal.append(Some(&state), &[entry]).and_then(|()| wal.sync()).expect("the disk works");
    }
    let batch = store.seal().expect("there are changes");
    store.committed(backend.commit(&batch).expect("the disk works"));
    Sound {
        files: disk.files().iter().map(|path| (path.clone(), disk.contents(path).expect("a file"))).collect(),
        rows: store.publish(0).rows(Revision::default(), usize::MAX).expect("the rows"),
        entries: wal.read(1, 61, u64::MAX).expect("the entries"),
    }
});

fuzz_target!(|input: &[u8]| {
    let (mut choices, mut files, disk) = (Choices::new(input), SOUND.files.clone(), MemDisk::new());
    while !choices.is_empty() {
        let nth = choices.below(files.len() as u8);
        change(&mut files[usize::from(nth)].1, &mut choices);
    }
    for (path, file) in files.iter().filter(|(_, file)| !file.is_empty()) {
        disk.plant(path, file).expect("a path");
    }
    salvage_store(&disk);
    salvage_log(&disk);
    assert_eq!(disk.counters().mutations(), 0, "salvage writes nothing");
});

fn change(file: &mut Vec<u8>, choices: &mut Choices) {
    let sectors = file.as_chunks_mut::<SECTOR>().0;
    let used: Vec<usize> = (0..sectors.len()).filter(|nth| sectors[*nth] != [0; SECTOR]).collect();
    if used.is_empty() {
        return;
    }
    let (nth, at) = (choices.one_of(&used), 2 * usize::from(choices.byte()));
    match choices.below(8) {
        0 => file.truncate(nth * SECTOR + at),
        1 => sectors[nth] = sectors[choices.one_of(&used)],
        2 => sectors[nth].fill(0),
        kind => {
            sectors[nth][at..].iter_mut().take(choices.below(17).into()).for_each(|byte| *byte = choices.byte());
            if kind < 5 {
                let (data, checksum) = sectors[nth].split_at_mut(SECTOR - 4);
                checksum.copy_from_slice(&crc32fast::hash(data).to_le_bytes());
            }
        }
    }
}

fn salvage_store(disk: &MemDisk) {
    let written = |revision| &SOUND.rows.iter().find(|row| row.revision == revision).expect("a known row").value;
    for commit in salvage::commits(disk, "db", &Corrector::with_budget(CORRECTED_BYTES)).unwrap_or_default() {
        let _ = (commit.index(), commit.compacted());
        let _ = commit.for_each_row(|found| {
            match found {
                Found::Row(revision, row) => assert_eq!(row, &written(revision)[..]),
                Found::Head(head) => assert_eq!(head.hash, salvage::hash_of(written(head.revision))),
                Found::Hole(_) => {}
            }
            Ok::<(), ()>(())
        });
    }
}

fn salvage_log(disk: &MemDisk) {
    let corrector = Corrector::with_budget(CORRECTED_BYTES);
    let Ok(log) = wal::salvage::Log::read(disk, "wal", &corrector, &mut |_, _| {}) else { return };
    let mut next = 1;
    while let entries @ [first, ..] = &log.entries(next, 1_000).expect("what was found can be read")[..] {
        assert!(SOUND.entries[first.index() as usize - 1..].starts_with(entries));
        next = first.index() + entries.len() as u64;
        assert!(log.reach(first.index() - 1) >= next - 1);
    }
}
