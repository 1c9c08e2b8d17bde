//! A segment's file with a checksum in each sector: 508 bytes of data, followed by their CRC-32.
//!
//! Disks write sectors completely or not at all. So after a crash during an unsynced write, each sector has its old
//! contents, its new contents, or the initial zeros. Each of these is valid, so a sector with a wrong checksum is
//! corrupt. This distinguishes a torn tail from corruption at the end of a log, where no later mark proves what was
//! durable.
//!
//! Only recovery refuses data because of these checksums ([`Sectors::corrupt_sector`]). Other readers may see a
//! sector while it is being rewritten, so they rely on the CRCs of the records instead.
//!
//! Offsets are logical: they do not count the checksums. Only errors contain offsets in the file.
//!
//! An append rewrites the sector in which it begins. A write that begins a page of 4 KiB pads the page with zeros, so
//! that the kernel need not read it first.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::ports::disk::{DiskFile, read_with_retry};

pub(super) const SECTOR_BYTES: u64 = 512;
const DATA_BYTES: u64 = SECTOR_BYTES - 4;
/// The unit of the kernel's page cache on most machines.
const PAGE_BYTES: u64 = 4096;
const SECTOR: usize = SECTOR_BYTES as usize;
const DATA: usize = DATA_BYTES as usize;

/// A file that is read and written by logical offsets. Clones share the same file.
#[derive(Clone, Debug)]
pub(super) struct Sectors {
    file: Arc<dyn DiskFile>,
    /// The last sector that was written. The next write usually begins within this sector. It must write the whole
    /// sector again, and so needs the sector's data.
    last: Arc<Mutex<Option<Last>>>,
}

/// Converts a logical offset to an offset in the file.
pub(super) fn file_offset(offset: u64) -> u64 {
    (offset / DATA_BYTES).saturating_mul(SECTOR_BYTES).saturating_add(offset % DATA_BYTES)
}

/// Whether a sector has a correct checksum, or was never written.
pub(super) fn verifies(raw: &[u8]) -> bool {
    let (data, checksum) = raw.split_at(DATA);
    raw == [0; SECTOR] || crc32fast::hash(data).to_le_bytes() == *checksum || mutation!(CorruptRecordAccepted)
}

/// The length of a file that holds `len` bytes of data and their checksums.
pub(super) fn file_bytes(len: u64) -> u64 {
    len.div_ceil(DATA_BYTES).saturating_mul(SECTOR_BYTES)
}

/// Rounds a logical offset down to the beginning of its sector.
pub(super) fn whole_sectors(offset: u64) -> u64 {
    offset / DATA_BYTES * DATA_BYTES
}

/// The number of a sector, and its data.
type Last = (u64, [u8; DATA]);

impl Sectors {
    pub(super) fn new(file: Arc<dyn DiskFile>) -> Sectors {
        Sectors { file, last: Arc::default() }
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        Ok(self.file.len()? / SECTOR_BYTES * DATA_BYTES)
    }

    pub(super) fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Call this after the whole file was written or read. That leaves it in large folios of the page cache, and each
    /// small append would make a whole one dirty.
    pub(super) fn uncache(&self) {
        self.file.uncache();
    }

    /// A logical offset from which the file has only zeros. Reading the file may raise it.
    pub(super) fn zeros_from(&self) -> u64 {
        self.file.unwritten_from().map_or(u64::MAX, |offset| offset.div_ceil(SECTOR_BYTES) * DATA_BYTES)
    }

    pub(super) fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if out.is_empty() {
            return Ok(());
        }
        let first = offset / DATA_BYTES;
        let end = (offset + out.len() as u64).div_ceil(DATA_BYTES);
        let mut raw = vec![0; ((end - first) * SECTOR_BYTES) as usize];
        self.read_sectors(first, &mut raw)?;
        let mut skip = (offset % DATA_BYTES) as usize;
        let mut out = out;
        for sector in raw.chunks_exact(SECTOR) {
            let take = (DATA - skip).min(out.len());
            let (now, later) = out.split_at_mut(take);
            now.copy_from_slice(&sector[skip..skip + take]);
            out = later;
            skip = 0;
        }
        Ok(())
    }

    /// Reads sectors. If a checksum is wrong, all of them are read again, because the error may have occurred in
    /// the transfer from the disk.
    fn read_sectors(&self, first: u64, raw: &mut [u8]) -> io::Result<()> {
        read_with_retry(&*self.file, first * SECTOR_BYTES, raw)?;
        if raw.chunks_exact(SECTOR).all(verifies) {
            return Ok(());
        }
        read_with_retry(&*self.file, first * SECTOR_BYTES, raw)
    }

    /// Writes `data`, and fills the rest of the last sector with zeros. No data is lost, because nothing follows
    /// the newest write in a log.
    pub(super) fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write(offset, data, 0)
    }

    /// Like [`Sectors::write_at`], but a page that this write begins is filled with zeros, up to the logical length
    /// `len` of the file. For a part of a page that is not cached, the kernel would first read the page from the disk.
    pub(super) fn append_at(&self, offset: u64, data: &[u8], len: u64) -> io::Result<()> {
        let (start, end) = (offset / DATA_BYTES * SECTOR_BYTES, file_bytes(offset + data.len() as u64));
        let begins_page = start.next_multiple_of(PAGE_BYTES) < end;
        let padded = if begins_page { end.next_multiple_of(PAGE_BYTES).min(file_bytes(len)) } else { end };
        self.write(offset, data, padded.saturating_sub(end) as usize)
    }

    /// Writes the sectors with `data`, and then `zeros` bytes of sectors that are all zeros.
    fn write(&self, offset: u64, data: &[u8], zeros: usize) -> io::Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let (first, head) = (offset / DATA_BYTES, (offset % DATA_BYTES) as usize);
        let mut last = self.last.lock();
        let mut plain = [0; DATA];
        match &*last {
            _ if head == 0 => {}
            Some((sector, bytes)) if *sector == first => plain[..head].copy_from_slice(&bytes[..head]),
            _ => self.read_at(first * DATA_BYTES, &mut plain[..head])?,
        }
        let mut raw = Vec::with_capacity(((head + data.len()) / DATA + 1) * SECTOR + zeros);
        let (mut sector, mut from, mut data) = (first, head, data);
        loop {
            let (now, later) = data.split_at(data.len().min(DATA - from));
            // Only the first and the last sector need a copy in `plain`.
            let whole = if from == 0 && !later.is_empty() {
                now
            } else {
                plain[from..from + now.len()].copy_from_slice(now);
                plain[from + now.len()..].fill(0);
                &plain
            };
            raw.extend_from_slice(whole);
            raw.extend_from_slice(&crc32fast::hash(whole).to_le_bytes());
            if later.is_empty() {
                break;
            }
            (sector, from, data) = (sector + 1, 0, later);
        }
        raw.resize(raw.len() + zeros, 0);
        // If the write fails, the contents of the sector are unknown. So `last` stays empty until the write has
        // succeeded.
        *last = None;
        self.file.write_at(first * SECTOR_BYTES, &raw)?;
        *last = Some((sector, plain));
        Ok(())
    }

    /// The logical end of the sectors right after `from` whose data was overwritten with zeros; 0 if there is none.
    /// Unlike sectors that were never written, they have a checksum.
    pub(super) fn wiped_to(&self, from: u64) -> io::Result<u64> {
        let (mut raw, mut end) = ([0; SECTOR], 0);
        for sector in from.div_ceil(DATA_BYTES)..self.file.len()? / SECTOR_BYTES {
            self.read_sectors(sector, &mut raw)?;
            if raw[..DATA] != [0; DATA] || raw == [0; SECTOR] {
                break;
            }
            end = (sector + 1) * DATA_BYTES;
        }
        Ok(end)
    }

    /// Like [`Sectors::corrupt_sector`], for the sectors that a writer may be rewriting. Only a second look delays it.
    pub(super) fn is_corrupt_at_rest(&self, from: u64, to: u64) -> io::Result<bool> {
        if self.corrupt_sector(from, to)?.is_none() {
            return Ok(false);
        }
        let _no_write = self.last.lock();
        Ok(self.corrupt_sector(from, to)?.is_some())
    }

    /// Returns the offset in the file of the first sector with a wrong checksum, if there is one. `from` and `to`
    /// are logical.
    pub(super) fn corrupt_sector(&self, from: u64, to: u64) -> io::Result<Option<u64>> {
        let sectors = self.file.len()? / SECTOR_BYTES;
        let mut raw = [0; SECTOR];
        for sector in from / DATA_BYTES..to.div_ceil(DATA_BYTES).min(sectors) {
            self.read_sectors(sector, &mut raw)?;
            if !verifies(&raw) {
                return Ok(Some(sector * SECTOR_BYTES));
            }
        }
        Ok(None)
    }

    /// Whether one of the first sectors has data and our checksum, which shows the file's format.
    pub(super) fn has_sound_sector(&self) -> bool {
        let mut raw = [0; SECTOR];
        (0..16).any(|sector| self.read_sectors(sector, &mut raw).is_ok() && raw != [0; SECTOR] && verifies(&raw))
    }
}
