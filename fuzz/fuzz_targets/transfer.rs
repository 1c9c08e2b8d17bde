//! Receives a store whose transfer was changed, with correct checksums of its frames. The receiver must refuse it and
//! leave no file, or make a store that opens. Then the first sector of that store is changed in the same way.
//!
//! The input is a list of changes. Each has two bytes for the offset, and the bits to flip there.

#![no_main]

use std::sync::{Arc, LazyLock};

use libfuzzer_sys::fuzz_target;
use lockstep_core::mvcc::read::{Revision, Write};
use lockstep_core::mvcc::transfer::{MAGIC, Receiver, send};
use lockstep_core::mvcc::{Options, Store};
use lockstep_core::ports::disk::{Disk, Open};
use lockstep_sim::disk::MemDisk;

static SOUND: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let (mut store, mut backend) = Store::open(Arc::new(MemDisk::new()), "db", Options::default()).expect("a store");
    store.set_packing(true);
    for key in 0..30 {
        let value: String = (0..30 * key).map(|number| format!("{number:x}")).collect();
        store.write().put(format!("key{}", key % 20).into(), value.into(), key % 2);
    }
    let batch = store.seal().expect("there are changes");
    store.committed(backend.commit(&batch).expect("the disk works"));
    let mut body = Vec::new();
    send(&store.publish(0), Revision::default(), &mut body).expect("it is readable");
    body
});

fuzz_target!(|input: &[u8]| {
    let mut body = SOUND.clone();
    change(&mut body, input);
    let mut rest = &mut body[MAGIC.len()..];
    while let Some(([a, b, c, d, checksum @ ..], after)) = rest.split_first_chunk_mut::<8>()
        && let Some((frame, after)) = after.split_at_mut_checked(u32::from_le_bytes([*a, *b, *c, *d]) as usize)
    {
        (*checksum, rest) = (crc32fast::hash(frame).to_le_bytes(), after);
    }
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let mut receiver = Receiver::create(&disk, "db").expect("a new file");
    if receiver.read(&mut &body[..]).is_err() {
        drop(receiver);
        return assert!(disk.list("").expect("the root").is_empty(), "a refused transfer leaves no file");
    }
    receiver.into_loader().finish().expect("the disk works");
    let (store, _backend) = Store::open(disk.clone(), "db", Options::default()).expect("a received store opens");
    // With a changed dictionary, values may be unreadable.
    let _ = store.view().hash_kv(0);

    let (file, mut layout) = (disk.open("db", Open::Existing).expect("the store"), [0; 508]);
    file.read_at(0, &mut layout).expect("its first sector");
    // The bytes before have redb's length and its first extent. redb checks them with assertions.
    change(&mut layout[28..], input);
    if layout.starts_with(b"LSTPSTOR") {
        file.write_at(0, &[&layout[..], &crc32fast::hash(&layout).to_le_bytes()].concat()).expect("the disk works");
        let _ = Store::open(disk, "db", Options::default());
    }
});

fn change(bytes: &mut [u8], input: &[u8]) {
    for [low, high, bits] in input.as_chunks().0 {
        bytes[usize::from(u16::from_le_bytes([*low, *high])) % bytes.len()] ^= bits;
    }
}
