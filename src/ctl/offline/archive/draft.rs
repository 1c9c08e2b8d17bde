//! The disk of a store that is being rebuilt.
//!
//! After a crash, such a store is thrown away. So a sync only starts the write-back, which then runs beside the next
//! commit, and the caller syncs the finished file once. The disk also ends the work after a signal, and keeps the first
//! failed write: the store's own error would be worded for a running member, and closing a store reports none.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use lockstep_core::ports::disk::{Disk, DiskFile, Open};

use super::Error;
use super::unnamed::UnnamedDisk;
use crate::offline::directory::real_disk;
use crate::offline::file::reason;
use crate::offline::interrupt;

/// A disk, or one of its files.
#[derive(Debug)]
struct Draft<T> {
    real: T,
    failure: Arc<OnceLock<String>>,
}

/// Runs `work` on the folder `root`. Nothing that it writes is durable afterwards.
pub(crate) fn with_draft<T>(root: &Path, work: impl FnOnce(Arc<dyn Disk>) -> Result<T, Error>) -> Result<T, Error> {
    on_disk(real_disk(root)?, root, work)
}

/// Like [`with_draft`], but the files get no names in `folder`. Each lasts as long as it is open.
pub(crate) fn with_temporary_draft<T>(
    folder: &Path,
    work: impl FnOnce(Arc<dyn Disk>) -> Result<T, Error>,
) -> Result<T, Error> {
    on_disk(Arc::new(UnnamedDisk::new(folder)), folder, work)
}

fn on_disk<T>(
    real: Arc<dyn Disk>,
    root: &Path,
    work: impl FnOnce(Arc<dyn Disk>) -> Result<T, Error>,
) -> Result<T, Error> {
    let failure = Arc::new(OnceLock::new());
    let done = work(Arc::new(Draft { real, failure: failure.clone() }));
    let Some(why) = failure.get() else { return done };
    let advice = "this needs a sound disk with space for twice the store";
    Err(Error::Refused(format!("writing to {}: {why}; {advice}", root.display())))
}

impl<T> Draft<T> {
    fn written(&self, result: io::Result<()>) -> io::Result<()> {
        result.and(interrupt::check()).inspect_err(|error| _ = self.failure.set(reason(error)))
    }
}

impl Disk for Draft<Arc<dyn Disk>> {
    fn open(&self, path: &str, how: Open) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Draft { real: self.real.open(path, how)?, failure: self.failure.clone() }))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.real.exists(path)
    }

    fn create_dir_all(&self, path: &str) -> io::Result<()> {
        self.written(self.real.create_dir_all(path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.real.list(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.real.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.real.remove(path)
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

impl DiskFile for Draft<Arc<dyn DiskFile>> {
    fn len(&self) -> io::Result<u64> {
        self.real.len()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        interrupt::check()?;
        self.real.read_at(offset, out)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.written(self.real.write_at(offset, data))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.written(self.real.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.written(self.real.allocate(len))
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        self.written(self.real.reserve(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.written(self.real.write_back())
    }
}
