//! A misdirected write: the disk writes the data to the wrong place.
//!
//! The intended place keeps its old contents. Another place, in the same file or in another one, gets the new
//! bytes. Both places stay wrong on the medium, even after crashes, until they are overwritten or
//! [`MemDisk::repair_misdirected`] restores the correct data. If the other place does not exist, the new bytes are
//! lost.
//!
//! At first, reads still return the correct data, as from the page cache. They return the wrong data only once the
//! file was synced twice after the write. If the machine crashes before the second sync, the write is not
//! misdirected after all: like any other write, it is in the intended place if it survives the crash.
//!
//! This delay keeps the fault detectable. Suppose that the newest write of a log is misdirected, and that the
//! machine crashes after the first sync. The log then lacks a write that was reported as durable. To prove that it
//! was durable, the log appends a mark after each sync, but this mark becomes durable only with the second sync.
//! Without the mark, no single machine can distinguish the missing write from one that a power failure has torn
//! (`src/core/wal/mod.rs`). So without the delay, the fault could be an undetectable loss of synced data.

use std::io;
use std::ops::Range;

use super::{MemDisk, State};

/// Reads return the wrong data once the file has been synced this many times after the misdirected write.
const SHOWS_AFTER_SYNCS: u64 = 2;

/// The next write to a file whose path contains `pattern` goes to `offset` in the file at `path`.
#[derive(Clone, Debug)]
pub(super) struct Aim {
    pattern: String,
    path: String,
    offset: u64,
}

/// A misdirected write that has no effect on reads yet: they still return the correct data.
#[derive(Clone, Debug)]
pub(super) struct MisdirectedWrite {
    inode: u64,
    syncs: u64,
    /// The old contents of the intended place, except the parts that later writes have overwritten.
    kept: Patches,
    data: Vec<u8>,
    path: String,
    offset: u64,
}

/// Chunks of data that replace parts of a file, each with its offset in the file.
#[derive(Clone, Debug, Default)]
pub(super) struct Patches(Vec<(u64, Vec<u8>)>);

impl Patches {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn put(&mut self, offset: u64, bytes: Vec<u8>) {
        self.cut(offset..offset + bytes.len() as u64);
        self.0.push((offset, bytes));
    }

    pub(super) fn cut(&mut self, range: Range<u64>) {
        for (offset, bytes) in std::mem::take(&mut self.0) {
            let place = |at: u64| (at.max(offset) - offset).min(bytes.len() as u64) as usize;
            let (before, after) = (&bytes[..place(range.start)], &bytes[place(range.end)..]);
            if !before.is_empty() {
                self.0.push((offset, before.to_vec()));
            }
            if !after.is_empty() {
                self.0.push((offset.max(range.end), after.to_vec()));
            }
        }
    }

    /// Copies the patches into `out`, which contains the bytes of the file from the offset `from` on.
    pub(super) fn show(&self, from: u64, out: &mut [u8]) {
        let end = from + out.len() as u64;
        for (offset, bytes) in &self.0 {
            let (first, last) = ((*offset).max(from), (offset + bytes.len() as u64).min(end));
            if first < last {
                let chunk = &bytes[(first - offset) as usize..(last - offset) as usize];
                out[(first - from) as usize..(last - from) as usize].copy_from_slice(chunk);
            }
        }
    }
}

impl MemDisk {
    /// Arms the fault: the next write to a file whose path contains `pattern` goes to `offset` in the file at
    /// `path`.
    pub fn misdirect(&self, pattern: &str, path: &str, offset: u64) {
        let aim = Aim { pattern: pattern.to_owned(), path: path.to_owned(), offset };
        self.state().faults.aim = Some(aim);
    }

    /// Whether a misdirected write is armed, or has happened and is not repaired yet.
    pub fn misdirects(&self) -> bool {
        let mut state = self.state();
        let mut has_patches = false;
        state.each_file(|file| has_patches |= !file.patches.is_empty());
        has_patches || state.faults.aim.is_some() || state.misdirected.is_some()
    }

    /// Restores the correct data in all places that misdirected writes have made wrong, and disarms the fault.
    pub fn repair_misdirected(&self) {
        let mut state = self.state();
        (state.faults.aim, state.misdirected) = (None, None);
        state.each_file(|file| file.patches = Patches::default());
    }
}

impl State {
    /// Called before every write. If the fault is armed for this write, saves the old contents of the intended
    /// place.
    pub(super) fn misdirect(&mut self, inode: u64, path: &str, offset: u64, data: &[u8]) -> io::Result<()> {
        if let Some(write) = self.misdirected.as_mut().filter(|write| write.inode == inode) {
            write.kept.cut(offset..offset + data.len() as u64);
        }
        let Some(aim) = self.faults.aim.take_if(|aim| path.contains(&aim.pattern)) else { return Ok(()) };
        let file = self.file_mut(inode)?;
        // Beyond the old end of the file, the intended place reads as zeros.
        let mut old = vec![0; data.len()];
        let there = file.len().saturating_sub(offset).min(data.len() as u64);
        old[..there as usize].copy_from_slice(&file.read(offset.min(file.len()), Some(there))?);
        let mut kept = Patches::default();
        kept.put(offset, old);
        let Aim { path, offset, .. } = aim;
        self.misdirected = Some(MisdirectedWrite { inode, syncs: 0, kept, data: data.to_vec(), path, offset });
        Ok(())
    }

    /// Called after every sync of a file. After `SHOWS_AFTER_SYNCS` syncs since the misdirected write, puts the
    /// wrong data into both places.
    pub(super) fn land(&mut self, inode: u64) {
        let Some(write) = self.misdirected.as_mut().filter(|write| write.inode == inode) else { return };
        write.syncs += 1;
        if write.syncs < SHOWS_AFTER_SYNCS {
            return;
        }
        let Some(MisdirectedWrite { kept, mut data, path, offset, .. }) = self.misdirected.take() else { return };
        if let Ok(file) = self.file_mut(inode) {
            kept.0.into_iter().for_each(|(offset, bytes)| file.patches.put(offset, bytes));
            file.patches.cut(file.len()..u64::MAX);
        }
        let Ok(file) = self.find(&path).and_then(|inode| self.file_mut(inode)) else { return };
        data.truncate(file.len().saturating_sub(offset) as usize);
        if !data.is_empty() {
            file.patches.put(offset, data);
        }
    }
}
