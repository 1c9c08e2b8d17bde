//! Objects as files.
//!
//! A file is written and synced under a temporary name, and then linked to its own, which fails if that exists. A call
//! to a file system cannot be cancelled, so each runs on a thread of its own, and is given up after a time.
//!
//! An unmounted share looks like an empty directory. So each call fails once the directory has left its mount.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use lockstep_core::ports::bucket::{Error, Listed};

use crate::os::shares::sync_folder;
use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::envelope::HEAD_BYTES;
use super::{Extent, Objects, too_large};
use crate::os::errno_text;

const UNFINISHED: &str = "unfinished";
const FOREIGN: [&str; 3] = [UNFINISHED, "lost+found", "System Volume Information"];
const HANG: Duration = Duration::from_secs(60);
/// An unfinished file of this age was left by a process that was killed.
const ABANDONED: Duration = Duration::from_secs(86_400);

pub(super) struct Directory {
    root: PathBuf,
    /// The innermost mount point below which `root` has been seen. Empty before the first call.
    mount: Arc<Mutex<PathBuf>>,
    /// The calls that were given up. No other call begins until they have ended.
    hung: Mutex<Vec<JoinHandle<()>>>,
}

impl Directory {
    pub(super) fn new(root: PathBuf) -> Directory {
        Directory { root, mount: Arc::default(), hung: Mutex::default() }
    }

    fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let hangs = || Error::Failed(format!("{} does not answer; check its disk or its mount", self.root.display()));
        let mut hung = self.hung.lock();
        hung.retain(|thread| !thread.is_finished());
        if !hung.is_empty() {
            return Err(hangs());
        }
        drop(hung);
        let ((done, result), root, mount) = (channel(), self.root.clone(), self.mount.clone());
        let work = move |root: &Path| {
            check_mount(root, &mount)?;
            let result = work(root);
            check_mount(root, &mount).and(result)
        };
        let thread = std::thread::Builder::new().name("archive".into()).spawn(move || drop(done.send(work(&root))));
        let thread = thread.map_err(failed("starting a thread for", &self.root))?;
        result.recv_timeout(HANG).unwrap_or_else(|error| {
            if error == RecvTimeoutError::Timeout {
                self.hung.lock().push(thread);
            }
            Err(hangs())
        })
    }
}

impl Objects for Directory {
    /// The kernel repeats the requests to a share.
    fn patient(self: Arc<Self>) -> Arc<dyn Objects> {
        self
    }

    fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        let (folder, after) = (if folder.is_empty() { String::new() } else { format!("{folder}/") }, after.to_owned());
        self.call(move |root| {
            let mut found = Vec::new();
            walk(root, &folder, &after, limit, &mut found).map_err(failed("reading", &root.join(&folder)))?;
            Ok(found)
        })
    }

    fn read(&self, name: &str, extent: Extent) -> Result<Bytes, Error> {
        let name = name.to_owned();
        self.call(move |root| {
            let (path, mut bytes) = (root.join(&name), Vec::new());
            let (limit, most_bytes) = match extent {
                Extent::Head => (HEAD_BYTES, HEAD_BYTES),
                Extent::Whole { most_bytes } => (most_bytes + 1, most_bytes),
            };
            let read = File::open(&path).and_then(|file| {
                bytes.reserve(file.metadata()?.len().min(limit) as usize);
                file.take(limit).read_to_end(&mut bytes)
            });
            match read {
                Err(error) if error.kind() == ErrorKind::NotFound && root.is_dir() => Err(Error::Missing(name)),
                Err(error) => Err(failed("reading", &path)(error)),
                Ok(count) if count as u64 > most_bytes => Err(too_large(&name, most_bytes)),
                Ok(_) => Ok(bytes.into()),
            }
        })
    }

    fn create(&self, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        let name = name.to_owned();
        self.call(move |root| {
            let mut random = [0; 16];
            aws_lc_rs::rand::fill(&mut random).map_err(|_| Error::Failed("there are no random numbers".into()))?;
            let unfinished = root.join(UNFINISHED).join(format!("{:032x}", u128::from_le_bytes(random)));
            let path = root.join(&name);
            let written = write(&unfinished, &bytes).map_err(failed("writing to", root));
            let linked = written.and_then(|()| match link(&unfinished, &path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_file() => Err(Error::Exists(name)),
                linked => linked.map_err(failed("linking", &path)),
            });
            let _ = fs::remove_file(&unfinished);
            linked
        })
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        let names = names.to_vec();
        self.call(move |root| {
            let mut folders: Vec<PathBuf> = Vec::new();
            for path in names.iter().map(|name| root.join(name)) {
                absent_is_fine(fs::remove_file(&path)).map_err(failed("removing", &path))?;
                folders.extend(
                    path.parent().filter(|parent| folders.last().is_none_or(|last| last != parent)).map(Into::into),
                );
            }
            for folder in folders {
                absent_is_fine(sync_folder(&folder)).map_err(failed("syncing", &folder))?;
                // Only an empty folder can be removed.
                let _ = folder.ancestors().take_while(|folder| *folder != root).try_for_each(fs::remove_dir);
            }
            remove_abandoned(&root.join(UNFINISHED));
            Ok(())
        })
    }
}

/// Compares mount points, not devices: a share that is mounted again may get another device number.
fn check_mount(root: &Path, known: &Mutex<PathBuf>) -> Result<(), Error> {
    let Some(existing) = root.ancestors().find_map(|folder| folder.canonicalize().ok()) else { return Ok(()) };
    let device = |folder: &Path| fs::metadata(folder).map(|metadata| metadata.dev()).ok();
    let Some(own) = device(&existing) else { return Ok(()) };
    let above = existing.ancestors().skip(1).take_while(|folder| device(folder).is_none_or(|device| device == own));
    let mount = above.last().unwrap_or(&existing);
    let mut known = known.lock();
    if !mount.starts_with(&*known) {
        return Err(Error::Failed(format!(
            "{} is no longer on the file system that was mounted at {}; mount it again, or restart if it has moved",
            root.display(),
            known.display()
        )));
    }
    mount.clone_into(&mut known);
    Ok(())
}

/// `folder` is empty, or ends with a slash.
fn walk(root: &Path, folder: &str, after: &str, limit: usize, found: &mut Vec<Listed>) -> io::Result<()> {
    let Some(entries) = absent_is_fine(fs::read_dir(root.join(folder)))? else { return Ok(()) };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        // The root of a share has folders of the file system, such as `.snapshot` and `#recycle`.
        if folder.is_empty() && (name.starts_with(['.', '#', '@', '$', '~']) || FOREIGN.contains(&name.as_str())) {
            continue;
        }
        let name = format!("{folder}{name}{}", if entry.file_type()?.is_dir() { "/" } else { "" });
        if name.as_str() > after || name.ends_with('/') && after.starts_with(&name) {
            names.push(name);
        }
    }
    names.sort_unstable();
    for name in names {
        if found.len() >= limit {
            break;
        }
        if name.ends_with('/') {
            let is_foreign = folder.is_empty() && !name.starts_with(|c: char| c.is_ascii_digit());
            match walk(root, &name, after, limit, found) {
                Err(error) if is_foreign && error.kind() == ErrorKind::PermissionDenied => {}
                walked => walked?,
            }
        } else if let Some(metadata) = absent_is_fine(fs::metadata(root.join(&name)))?.filter(fs::Metadata::is_file) {
            found.push(Listed { name, bytes: metadata.len() });
        }
    }
    Ok(())
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    make_parent(path)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_data()
}

fn link(from: &Path, to: &Path) -> io::Result<()> {
    let parent = make_parent(to)?;
    let lacks_call = |error: &io::Error| {
        let codes = [Errno::PERM, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOSYS, Errno::MLINK, Errno::INVAL];
        Errno::from_io_error(error).is_some_and(|code| codes.contains(&code))
    };
    let mut linked = fs::hard_link(from, to);
    if linked.as_ref().is_err_and(lacks_call) {
        linked = renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).map_err(Into::into);
    }
    if linked.as_ref().is_err_and(lacks_call) {
        return Err(io::Error::other(
            "the file system allows neither hard links nor a rename that refuses to overwrite; use another share, or \
             a bucket",
        ));
    }
    linked.and_then(|()| sync_folder(parent))
}

/// Creates the folders above a path, durably.
fn make_parent(path: &Path) -> io::Result<&Path> {
    let parent = path.parent().ok_or(ErrorKind::NotFound)?;
    if !parent.is_dir() {
        let above = make_parent(parent)?;
        DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
        sync_folder(above)?;
    }
    Ok(parent)
}

fn remove_abandoned(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED)) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn absent_is_fine<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn failed(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> Error + use<> {
    let what = format!("{doing} {}", path.display());
    move |error| Error::Failed(format!("{what}: {}", errno_text(&error)))
}
