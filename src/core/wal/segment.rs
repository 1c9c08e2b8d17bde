//! Segment files: their names, and how they are created, recycled and prepared in advance.
//!
//! A segment gets its final name only when its header is durable. This name is made durable before the first record
//! is written. So a file named `<sequence>.seg` always has a complete header, and files with other names contain no
//! valid data.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use super::error::Error;
use super::format::Header;
use super::sectors::{SECTOR_BYTES, Sectors};
use crate::ports::disk::{Disk, DiskFile, Open};

/// The maximum number of spare files, which are kept for future segments.
pub(super) const SPARES: usize = 2;
/// A new file is filled with zeros in steps of this size.
const ZEROS_AT_ONCE: u64 = 256 << 10;
const SUFFIX: &str = ".seg";
const SPARE_SUFFIX: &str = ".spare";
const BUILDING: &str = "next.tmp";
const FRESH_BUILDING: &str = "fresh.tmp";
const FRESH: &str = "fresh.spare";

pub(super) fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}{SUFFIX}")
}

pub(super) fn spare_name(sequence: u64) -> String {
    format!("{sequence:016x}{SPARE_SUFFIX}")
}

pub(super) fn join(dir: &str, name: &str) -> String {
    if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") }
}

/// The files in a log's directory, by kind.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The sequence numbers of the segments, ascending.
    pub sequences: Vec<u64>,
    pub spares: Vec<String>,
    pub leftovers: Vec<String>,
    /// The name of a file of etcd's log, if the directory contains one.
    pub foreign: Option<String>,
}

impl Listing {
    pub(super) fn of(disk: &dyn Disk, dir: &str) -> Result<Listing, Error> {
        let mut listing = Listing::default();
        if !disk.exists(dir).map_err(Error::io("look for", dir))? {
            return Ok(listing);
        }
        for name in disk.list(dir).map_err(Error::io("list", dir))? {
            let sequence = name.strip_suffix(SUFFIX).and_then(|hex| u64::from_str_radix(hex, 16).ok());
            if let Some(sequence) = sequence.filter(|sequence| segment_name(*sequence) == name) {
                listing.sequences.push(sequence);
            } else if name.ends_with(SPARE_SUFFIX) {
                listing.spares.push(name);
            } else if name == BUILDING || name == FRESH_BUILDING {
                listing.leftovers.push(name);
            } else if name.ends_with(".wal") {
                listing.foreign = Some(name);
            }
        }
        listing.sequences.sort_unstable();
        Ok(listing)
    }
}

/// Creates segment files.
#[derive(Clone, Copy)]
pub(super) struct Builder<'a> {
    pub disk: &'a dyn Disk,
    pub dir: &'a str,
    pub bytes: u64,
    pub sync: bool,
}

impl Builder<'_> {
    /// Creates the segment that `header` describes, and makes its name durable. If `spare` names a spare file, this
    /// file becomes the segment.
    pub(super) fn build(&self, header: &Header, spare: Option<&str>) -> Result<Sectors, Error> {
        let from = match spare {
            Some(name) => join(self.dir, name),
            None => self.create(BUILDING, |file| self.fill(file))?,
        };
        let file = self.disk.open(&from, Open::Existing).map_err(Error::io("open", &from))?;
        if file.len().map_err(Error::io("get the length of", &from))? < self.file_bytes() {
            file.allocate(self.file_bytes()).map_err(Error::io("allocate", &from))?;
        }
        let file = Sectors::new(file);
        file.write_at(0, &header.encode()).map_err(Error::io("write", &from))?;
        self.sync_file(&file, &from)?;
        file.uncache();
        let to = join(self.dir, &segment_name(header.sequence));
        self.disk.rename(&from, &to).map_err(Error::io("rename a segment to", &to))?;
        if !mutation!(SegmentNameNotSynced) {
            self.sync_dir()?;
        }
        Ok(file)
    }

    /// Makes a spare at once, and returns its name. Its blocks are reserved but not written, so its fsyncs are slower.
    pub(super) fn quick_spare(&self) -> Result<String, Error> {
        self.create(BUILDING, |file| self.reserve(file)).map(|_| BUILDING.to_owned())
    }

    pub(super) fn sync_file(&self, file: &Sectors, path: &str) -> Result<(), Error> {
        if self.sync { file.sync_data().map_err(Error::io("fsync", path)) } else { Ok(()) }
    }

    fn file_bytes(&self) -> u64 {
        self.bytes.next_multiple_of(SECTOR_BYTES)
    }

    pub(super) fn sync_dir(&self) -> Result<(), Error> {
        if self.sync { self.disk.sync_dir(self.dir).map_err(Error::io("fsync", self.dir)) } else { Ok(()) }
    }

    fn reserve(&self, file: &dyn DiskFile) -> io::Result<()> {
        file.reserve(self.file_bytes())?;
        file.set_len(self.file_bytes())
    }

    /// Writes the zeros in small steps. Written at once, they would delay the fsyncs of other files by a tenth of a
    /// second.
    fn fill(&self, file: &dyn DiskFile) -> io::Result<()> {
        file.reserve(self.file_bytes())?;
        let mut len = 0;
        while len < self.file_bytes() {
            len = (len + ZEROS_AT_ONCE).min(self.file_bytes());
            file.allocate(len)?;
            if self.sync {
                file.write_back()?;
            }
        }
        Ok(())
    }

    /// Creates a file of zeros, and returns its path. If the disk space cannot be allocated, the file is removed
    /// again.
    fn create(&self, name: &str, fill: impl FnOnce(&dyn DiskFile) -> io::Result<()>) -> Result<String, Error> {
        let path = join(self.dir, name);
        if self.disk.exists(&path).map_err(Error::io("look for", &path))? {
            self.disk.remove(&path).map_err(Error::io("remove", &path))?;
        }
        let file = self.disk.open(&path, Open::CreateNew).map_err(Error::io("create", &path))?;
        if let Err(error) = fill(&*file) {
            // If the removal fails too, only the error of the allocation is returned.
            let _ = self.disk.remove(&path);
            return Err(Error::io("allocate", &path)(error));
        }
        Ok(path)
    }
}

const IDLE: u8 = 0;
const PREPARING: u8 = 1;
const READY: u8 = 2;

/// Whether another thread is preparing a spare file, or has prepared one that is not used yet.
#[derive(Debug, Default)]
pub(super) struct Preparation(AtomicU8);

impl Preparation {
    pub(super) fn begin(&self) -> bool {
        self.0.compare_exchange(IDLE, PREPARING, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    pub(super) fn is_running(&self) -> bool {
        self.0.load(Ordering::Acquire) == PREPARING
    }

    /// Returns the name of the prepared file, if it is ready. Each prepared file is returned only once.
    pub(super) fn take(&self) -> Option<String> {
        self.0.compare_exchange(READY, IDLE, Ordering::AcqRel, Ordering::Acquire).is_ok().then(|| FRESH.to_owned())
    }
}

/// A job that prepares the file of a future segment on another thread, by filling it with zeros. On the log thread,
/// this would delay an append by a tenth of a second. The job is optional: without it, the log creates each segment
/// when it needs it.
#[derive(Debug)]
pub struct Spare {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: String,
    pub(super) bytes: u64,
    /// With `false`, the file's blocks are only reserved.
    pub(super) fills: bool,
    pub(super) sync: bool,
    pub(super) preparation: Arc<Preparation>,
}

impl Spare {
    /// Does nothing if the file would take more than half of the free space. The store may need that sooner.
    pub fn prepare(self) -> Result<(), Error> {
        if self.disk.free_bytes(&self.dir).is_some_and(|free| free / 2 < self.bytes) {
            return Ok(());
        }
        let builder = Builder { disk: &*self.disk, dir: &self.dir, bytes: self.bytes, sync: self.sync };
        let make = if self.fills { Builder::fill } else { Builder::reserve };
        let from = builder.create(FRESH_BUILDING, |file| make(&builder, file))?;
        let file = self.disk.open(&from, Open::Existing).map_err(Error::io("open", &from))?;
        let file = Sectors::new(file);
        builder.sync_file(&file, &from)?;
        file.uncache();
        let to = join(&self.dir, FRESH);
        self.disk.rename(&from, &to).map_err(Error::io("rename a segment to", &to))?;
        builder.sync_dir()?;
        self.preparation.0.store(READY, Ordering::Release);
        Ok(())
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        let _ = self.preparation.0.compare_exchange(PREPARING, IDLE, Ordering::AcqRel, Ordering::Acquire);
    }
}
