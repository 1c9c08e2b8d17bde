//! A file. It has the bytes that processes see, the bytes that are durable, the pending changes that are visible
//! but not durable yet, and its open handles.
//!
//! [`super::unsynced_loss`] decides what survives a crash, and [`super::faults`] which calls fail.

use std::fmt;
use std::io;
use std::sync::MutexGuard;

use lockstep_core::ports::disk::DiskFile;

use super::faults::{Corruption, FailedSync, Once};
use super::misdirected::Patches;
use super::{MemDisk, SECTOR_BYTES, State, error, input_output_error};

/// An unsynced change of a file.
#[derive(Clone, Debug)]
pub(super) enum Pending {
    Write { offset: usize, data: Vec<u8> },
    SetLen(usize),
}

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pub live: Vec<u8>,
    pub durable: Vec<u8>,
    pub pending: Vec<Pending>,
    pub handles: usize,
    pub corruption: Vec<Corruption>,
    /// If set, all reads fail. This is the path that the file had when it was made unreadable.
    pub unreadable: Option<String>,
    /// The wrong bytes that misdirected writes have left in this file. Reads return them instead of the bytes in
    /// `live`.
    pub patches: Patches,
    /// A write whose data was lost on its way to the disk. The next sync reports the loss.
    pub lost: Option<Pending>,
}

impl File {
    pub(super) fn durable(contents: &[u8]) -> File {
        File { live: contents.to_vec(), durable: contents.to_vec(), ..File::default() }
    }

    pub(super) fn len(&self) -> u64 {
        self.live.len() as u64
    }

    /// Reads `len` bytes, or up to the end of the file if `len` is `None`. Corruption is included in the result.
    pub(super) fn read(&self, offset: u64, len: Option<u64>) -> io::Result<Vec<u8>> {
        let mut out = vec![0; len.unwrap_or_else(|| self.len().saturating_sub(offset)) as usize];
        self.read_into(offset, &mut out)?;
        Ok(out)
    }

    fn read_into(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let end = offset.checked_add(out.len() as u64).filter(|end| *end <= self.len());
        let Some(end) = end else { return Err(io::ErrorKind::UnexpectedEof.into()) };
        out.copy_from_slice(&self.live[offset as usize..end as usize]);
        self.patches.show(offset, out);
        for corruption in self.corruption.iter().filter(|corruption| (offset..end).contains(&corruption.offset)) {
            out[(corruption.offset - offset) as usize] ^= corruption.mask;
        }
        Ok(())
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) {
        let pending = Pending::Write { offset: offset as usize, data: data.to_vec() };
        pending.apply(&mut self.live);
        self.pending.push(pending);
        let end = offset + data.len() as u64;
        self.corruption.retain(|corruption| !(offset..end).contains(&corruption.offset));
        self.patches.cut(offset..end);
    }

    pub(super) fn set_len(&mut self, len: u64) {
        set_len(&mut self.live, len as usize);
        self.pending.push(Pending::SetLen(len as usize));
        self.corruption.retain(|corruption| corruption.offset < len);
        self.patches.cut(len..u64::MAX);
    }

    /// Loses the data of the newest write on its way to the disk. Reads still return this data, as from the page
    /// cache.
    fn lose_newest(&mut self) {
        self.write_lost();
        self.lost = self.pending.pop();
    }

    /// Turns the lost write into an ordinary pending one again.
    pub(super) fn write_lost(&mut self) {
        if let Some(lost) = self.lost.take() {
            self.pending.insert(0, lost);
        }
    }

    /// Makes all pending changes durable, in whole sectors. Changes that an earlier failed sync has dropped are not
    /// pending any more, so they are not written again.
    pub(super) fn sync(&mut self) {
        for pending in self.pending.drain(..) {
            match pending {
                Pending::SetLen(len) => set_len(&mut self.durable, len),
                Pending::Write { offset, data } if !data.is_empty() => {
                    let end = offset + data.len();
                    grow(&mut self.durable, end);
                    // The disk writes whole sectors. So this copies all live bytes of the sectors, not only the
                    // written ones.
                    let to = end.next_multiple_of(SECTOR_BYTES as usize).min(self.durable.len()).min(self.live.len());
                    let from = (offset - offset % SECTOR_BYTES as usize).min(to);
                    self.durable[from..to].copy_from_slice(&self.live[from..to]);
                }
                Pending::Write { .. } => {}
            }
        }
        set_len(&mut self.durable, self.live.len());
    }

    /// Called when a sync fails. Drops all pending changes, so that no later sync writes them.
    fn give_up(&mut self, mode: FailedSync) {
        self.pending.clear();
        if mode == FailedSync::Revert {
            self.live.clone_from(&self.durable);
        }
    }
}

impl Pending {
    pub(super) fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Pending::SetLen(len) => set_len(bytes, *len),
            Pending::Write { offset, data } => {
                let end = offset + data.len();
                grow(bytes, end);
                bytes[*offset..end].copy_from_slice(data);
            }
        }
    }

    pub(super) fn len_after(&self, len: usize) -> usize {
        match self {
            Pending::SetLen(len) => *len,
            Pending::Write { offset, data } => len.max(offset + data.len()),
        }
    }

    pub(super) fn sectors(&self) -> std::ops::Range<usize> {
        match self {
            Pending::Write { offset, data } if !data.is_empty() => {
                offset / SECTOR_BYTES as usize..(offset + data.len()).div_ceil(SECTOR_BYTES as usize)
            }
            _ => 0..0,
        }
    }
}

/// A handle of an open file. A crash of the disk makes the handle invalid.
pub(super) struct MemFile {
    disk: MemDisk,
    inode: u64,
    incarnation: u64,
    path: String,
}

impl MemFile {
    pub(super) fn new(disk: MemDisk, inode: u64, incarnation: u64, path: &str) -> MemFile {
        MemFile { disk, inode, incarnation, path: path.to_owned() }
    }

    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.powered()?;
        if state.incarnation != self.incarnation {
            return Err(io::Error::other(format!("stale handle of {}: opened before the crash", self.path)));
        }
        Ok(state)
    }
}

impl fmt::Debug for MemFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "MemFile({})", self.path)
    }
}

impl Drop for MemFile {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.incarnation == self.incarnation
            && let Ok(file) = state.file_mut(self.inode)
        {
            file.handles -= 1;
        }
    }
}

impl DiskFile for MemFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state()?.file_mut(self.inode)?.len())
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut state = self.state()?;
        state.counters.reads += 1;
        let file = state.file_mut(self.inode)?;
        if file.unreadable.is_some() || state.faults.take_once(Once::Read, &self.path) {
            return Err(input_output_error());
        }
        let file = state.file_mut(self.inode)?;
        file.read_into(offset, out).map_err(|cause| error(cause.kind(), &self.path))
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.state()?;
        let end =
            offset.checked_add(data.len() as u64).ok_or_else(|| error(io::ErrorKind::FileTooLarge, &self.path))?;
        state.check_free_space(self.inode, end)?;
        state.mutate()?;
        state.counters.writes += 1;
        state.counters.bytes_written += data.len() as u64;
        if state.faults.take_once(Once::Write, &self.path) {
            return Err(input_output_error());
        }
        state.misdirect(self.inode, &self.path, offset, data)?;
        let is_lost = state.faults.take_once(Once::WriteBack, &self.path);
        let file = state.file_mut(self.inode)?;
        file.write(offset, data);
        if is_lost {
            file.lose_newest();
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.state()?;
        state.check_free_space(self.inode, len)?;
        state.mutate()?;
        state.counters.set_lens += 1;
        state.file_mut(self.inode)?.set_len(len);
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.reserve(len)?;
        let mut state = self.state()?;
        let file = state.file_mut(self.inode)?;
        if len > file.len() {
            file.set_len(len);
        }
        Ok(())
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        let mut state = self.state()?;
        state.check_free_space(self.inode, len)?;
        state.mutate()?;
        state.counters.allocates += 1;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state()?;
        state.mutate()?;
        state.counters.syncs += 1;
        state.before_sync(&self.path);
        if state.faults.take_sync_failure(&self.path) {
            let mode = state.faults.failed_sync;
            state.file_mut(self.inode)?.give_up(mode);
            return Err(input_output_error());
        }
        let file = state.file_mut(self.inode)?;
        file.sync();
        if file.lost.take().is_some() {
            state.faults.reported = true;
            return Err(input_output_error());
        }
        state.land(self.inode);
        Ok(())
    }
}

/// Extends `bytes` with zeros if they are shorter than `len`.
pub(super) fn grow(bytes: &mut Vec<u8>, len: usize) {
    set_len(bytes, len.max(bytes.len()));
}

/// Truncates `bytes` to `len`, or extends them with zeros. This function does not use `Vec::resize`, because that
/// writes byte by byte in debug builds: the tests would take a minute longer.
pub(super) fn set_len(bytes: &mut Vec<u8>, len: usize) {
    const ZEROS: &[u8] = &[0; 4096];
    match len.checked_sub(bytes.len()) {
        None => bytes.truncate(len),
        Some(more) if more <= ZEROS.len() => bytes.extend_from_slice(&ZEROS[..more]),
        Some(_) => {
            let mut grown = vec![0; len];
            grown[..bytes.len()].copy_from_slice(bytes);
            *bytes = grown;
        }
    }
}
