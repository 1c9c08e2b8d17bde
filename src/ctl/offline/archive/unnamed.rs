//! Temporary files without names. The kernel frees them when they are closed, so even SIGKILL leaves no copy of the
//! keys behind.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use lockstep_core::ports::disk::{Disk, DiskFile, Open};
use lockstep_host::os::disk::RealDisk;

use super::Scratch;

/// A disk whose files lie in the file system of a folder, and have their names only in memory.
#[derive(Debug)]
pub(super) struct UnnamedDisk {
    folder: PathBuf,
    files: Mutex<BTreeMap<String, Arc<dyn DiskFile>>>,
}

/// Creates a file without a name in the file system of `folder`.
pub(super) fn unnamed_file(folder: &Path) -> io::Result<File> {
    let scratch = Scratch::new(folder).map_err(io::Error::other)?;
    File::create_new(scratch.0.join("file"))
}

impl UnnamedDisk {
    pub(super) fn new(folder: &Path) -> UnnamedDisk {
        UnnamedDisk { folder: folder.to_owned(), files: Mutex::default() }
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Arc<dyn DiskFile>>> {
        self.files.lock().expect("nothing panics under this lock")
    }
}

impl Disk for UnnamedDisk {
    fn open(&self, path: &str, how: Open) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = self.files();
        match (files.get(path), how) {
            (Some(_), Open::CreateNew) => Err(ErrorKind::AlreadyExists.into()),
            (Some(file), _) => Ok(file.clone()),
            (None, Open::Existing) => Err(ErrorKind::NotFound.into()),
            (None, _) => {
                let scratch = Scratch::new(&self.folder).map_err(io::Error::other)?;
                let file = RealDisk::new(&scratch.0)?.open("file", Open::CreateNew)?;
                files.insert(path.to_owned(), file.clone());
                Ok(file)
            }
        }
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        Ok(self.files().contains_key(path))
    }

    fn create_dir_all(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    /// A store knows the names of its files.
    fn list(&self, _: &str) -> io::Result<Vec<String>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files();
        let file = files.remove(from).ok_or(ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.files().remove(path).map(drop).ok_or(ErrorKind::NotFound.into())
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}
