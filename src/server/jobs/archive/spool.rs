//! Keeps a slow upload from filling the member's disk.
//!
//! While a view is open, the store cannot reuse its pages, and grows with every write. Once that growth costs more than
//! a copy would, the rest of the snapshot goes to a file without a name, and is uploaded from there.

use std::fs::{self, File};
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lockstep_core::member::archive::{Log, LogError};
use lockstep_core::mvcc::View;
use lockstep_core::wal;
use lockstep_host::os::disk::free_bytes;
use lockstep_proto::raftpb::Entry;

/// The store's growth is measured after so many bytes of the snapshot.
const STEP_BYTES: u64 = 1 << 20;

/// What the archiver's jobs read of their member.
#[derive(Clone)]
pub(super) struct Source {
    pub log: wal::Reader,
    pub store_path: PathBuf,
}

struct Spool<'a> {
    upload: &'a mut dyn Write,
    file: Option<BufWriter<File>>,
    store_path: &'a Path,
    /// The space that the store took at the beginning.
    store_bytes: u64,
    /// An estimate.
    snapshot_bytes: u64,
    uploaded_bytes: u64,
}

impl Log for Source {
    fn last_index(&self) -> u64 {
        self.log.last_index()
    }

    fn first_index(&self) -> u64 {
        self.log.first_index()
    }

    fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        Log::read(&self.log, low, high, max_bytes)
    }

    fn export_owned(&self, view: Arc<View>, upload: &mut dyn Write) -> Result<(), String> {
        let (store_path, snapshot_bytes) = (self.store_path.as_path(), view.size_bytes());
        let store_bytes = used_bytes(store_path);
        let mut spool = Spool { upload, file: None, store_path, store_bytes, snapshot_bytes, uploaded_bytes: 0 };
        self.export(&view, &mut spool)?;
        drop(view);
        spool.finish().map_err(|error| format!("uploading a snapshot from a temporary file: {error}"))
    }
}

impl Spool<'_> {
    /// Whether the store, at its pace so far, will grow by more than the rest of the snapshot takes.
    fn is_file_cheaper(&self) -> bool {
        used_bytes(self.store_path).saturating_sub(self.store_bytes) > self.uploaded_bytes
            && free_bytes(self.store_path).is_ok_and(|free_bytes| free_bytes / 2 > self.snapshot_bytes)
    }

    fn create_file(&self) -> io::Result<BufWriter<File>> {
        let path = self.store_path.with_file_name("archive.spool");
        let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        fs::remove_file(path)?;
        tracing::info!("the upload of a snapshot is slow, and goes on from a temporary file");
        Ok(BufWriter::with_capacity(STEP_BYTES as usize, file))
    }

    fn finish(self) -> io::Result<()> {
        let Some(file) = self.file else { return Ok(()) };
        let mut file = file.into_inner()?;
        file.rewind()?;
        io::copy(&mut file, self.upload).map(drop)
    }
}

impl Write for Spool<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(file) = &mut self.file {
            return file.write(bytes);
        }
        let (steps, count) = (self.uploaded_bytes / STEP_BYTES, self.upload.write(bytes)?);
        self.uploaded_bytes += count as u64;
        if self.uploaded_bytes / STEP_BYTES > steps && self.is_file_cheaper() {
            // Without the file, the upload goes on as before.
            self.file = self.create_file().ok();
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn used_bytes(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.blocks() * 512)
}
