//! Notices that an open file is no longer at its path: it or a directory above it was deleted, replaced, renamed or
//! mounted over. Writes and fsyncs of such a file still succeed, but the next boot will not find them.
//!
//! The process's own renames are followed, and the inode of each open file is compared with the one at its path. Only a
//! missing path or another inode, seen twice, counts as a loss.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

/// A file counts as lost if it is still missing after this time.
const SECOND_LOOK: Duration = Duration::from_millis(200);

/// The paths at which this process has left its open files.
#[derive(Debug, Default)]
pub struct Names {
    open: Mutex<Vec<Arc<Name>>>,
    is_lost: AtomicBool,
}

#[derive(Debug)]
struct Name {
    path: PathBuf,
    file: Weak<File>,
}

/// A path that no longer leads to its open file.
#[derive(Debug)]
pub struct Lost {
    pub path: PathBuf,
    /// Another file is there. It may be the right one, as after a late mount or a restore.
    pub is_replaced: bool,
}

impl Names {
    /// Returns a path that matters, and no longer leads to its file. Until a later call finds none, the disks refuse
    /// to open, rename and remove files: what is at their paths now belongs to somebody else.
    pub fn find_lost(&self, matters: impl Fn(&Path) -> bool) -> Option<Lost> {
        let mut suspects = self.open.lock().clone();
        suspects.retain(|name| matters(&name.path) && name.is_lost());
        if !suspects.is_empty() {
            std::thread::sleep(SECOND_LOOK);
        }
        // In this order: this process takes a name off the list before it changes the name.
        let is_listed = |name| self.open.lock().iter().any(|listed| Arc::ptr_eq(listed, name));
        let lost = suspects.iter().filter(|name| name.is_lost() && is_listed(name));
        let lost = lost.map(|name| Lost { path: name.path.clone(), is_replaced: name.path.exists() });
        let lost = lost.min_by_key(|lost| !lost.is_replaced);
        self.is_lost.store(lost.is_some(), Ordering::Relaxed);
        lost
    }

    /// The result of the last [`Names::find_lost`].
    pub fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    pub(super) fn check(&self) -> io::Result<()> {
        if self.is_lost() { Err(io::Error::other("this member's files were deleted or replaced")) } else { Ok(()) }
    }

    pub(super) fn opened(&self, path: &Path, file: Weak<File>) {
        let name = Name { path: absolute(path), file };
        // Some file systems have no stable inode numbers.
        if !name.is_lost() {
            let mut open = self.open.lock();
            open.retain(|name| name.file.strong_count() > 0);
            open.push(Arc::new(name));
        }
    }

    /// Runs a change that renames `from` to `to`, or removes it.
    pub(super) fn change(
        &self,
        from: &Path,
        to: Option<&Path>,
        change: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.check()?;
        let (from, to) = (absolute(from), to.map(absolute));
        let is_affected = |name: &mut Arc<Name>| name.path == from || Some(&name.path) == to.as_ref();
        let affected = Vec::from_iter(self.open.lock().extract_if(.., is_affected));
        if let Err(error) = change() {
            self.open.lock().extend(affected);
            return Err(error);
        }
        if let Some(to) = to {
            affected.iter().filter(|name| name.path == from).for_each(|name| self.opened(&to, name.file.clone()));
        }
        Ok(())
    }
}

impl Name {
    /// Other errors, such as a missing permission, prove nothing.
    fn is_lost(&self) -> bool {
        let Some(Ok(own)) = self.file.upgrade().map(|file| file.metadata()) else { return false };
        match self.path.metadata() {
            Ok(found) => (found.dev(), found.ino()) != (own.dev(), own.ino()),
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        }
    }
}

/// The path itself if the working directory is unknown.
pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
