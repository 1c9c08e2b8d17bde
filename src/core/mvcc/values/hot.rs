//! Keeps the rows that are read again and again, so that they are not decompressed each time.
//!
//! A revision has one slot. Its first read only claims the slot, and the second one fills it. So rows that are read
//! once, as in a list, take no memory.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::mvcc::read::{Error, Revision};
use crate::tunable::Tunable;

const SLOTS: Tunable = Tunable::new(4_093, 7);
/// No row is added beyond this total size.
const FULL_BYTES: Tunable = Tunable::new(4 << 20, 2 << 10);

pub(super) struct Hot {
    /// The row is empty until its second read.
    slots: Vec<Mutex<(Revision, Bytes)>>,
    bytes: AtomicUsize,
}

impl Hot {
    pub(super) fn new() -> Hot {
        Hot { slots: (0..SLOTS.get()).map(|_| Mutex::default()).collect(), bytes: AtomicUsize::new(0) }
    }

    /// No lock is held while `read` runs.
    pub(super) fn get(&self, revision: Revision, read: impl FnOnce() -> Result<Bytes, Error>) -> Result<Bytes, Error> {
        let slot = &self.slots[(revision.main as u64 ^ (revision.sub as u64) << 20) as usize % self.slots.len()];
        let is_claimed = match &*slot.lock() {
            (of, row) if *of == revision && !row.is_empty() => return Ok(row.clone()),
            (of, _) => *of == revision,
        };
        let row = read()?;
        let is_kept = is_claimed && self.bytes.load(Ordering::Relaxed) + row.len() <= FULL_BYTES.get();
        let kept = if is_kept { row.clone() } else { Bytes::new() };
        self.bytes.fetch_add(kept.len(), Ordering::Relaxed);
        let (_, former) = std::mem::replace(&mut *slot.lock(), (revision, kept));
        self.bytes.fetch_sub(former.len(), Ordering::Relaxed);
        Ok(row)
    }
}
