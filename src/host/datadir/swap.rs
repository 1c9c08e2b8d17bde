//! Exchanges the files of etcd for those of Lockstep, or the reverse, inside one data directory.
//!
//! Only files move, and each stays on its file system, because `snap` and the log's directory may be mount points. From
//! etcd to Lockstep, the steps are:
//!
//! 1. The new files are built in a folder `lockstep.new` of each of the two directories.
//! 2. The new log moves beside the old one. etcd ignores it.
//! 3. `snap/db` gets a second name in `snap/etcd.moving`.
//! 4. **The new store replaces `snap/db`.**
//! 5. The [fence] is raised.
//! 6. The other old files move to `etcd.moving`, which then becomes `etcd.old`.
//!
//! After a crash, [`resume`] undoes the steps before the fourth one, or completes those after it. At no point does etcd
//! find an empty directory, or outdated files on which it can start.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};

use lockstep_core::member::boot;
use lockstep_core::member::repair::DOCTOR;
use lockstep_core::mvcc;

use super::directory::{Error, MEMBER, real_disk};
use super::{fence, leftovers};
use crate::os::disk::DirLock;

pub(super) const DATABASE: &str = "db";
/// bbolt's magic number follows the header of its first page.
const BBOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Etcd,
    Lockstep,
}

/// The directories of a member.
#[derive(Clone, Debug)]
pub struct Place {
    pub data_dir: PathBuf,
    /// `--wal-dir`
    pub wal_dir: Option<PathBuf>,
}

/// An exchange of files that has begun. Dropping it before [`Swap::commit`] leaves the old files as they were.
#[derive(Debug)]
pub struct Swap {
    place: Place,
    to: Program,
}

impl Program {
    fn other(self) -> Program {
        if self == Program::Etcd { Program::Lockstep } else { Program::Etcd }
    }

    fn folder(self, state: &str) -> String {
        format!("{}.{state}", if self == Program::Etcd { "etcd" } else { "lockstep" })
    }

    /// Whether a conversion for this program creates such a file, beside the database.
    fn gets(self, name: &str) -> bool {
        match self {
            Program::Etcd => name.ends_with(".wal") || name.ends_with(".snap"),
            Program::Lockstep => name.ends_with(".seg") || name.ends_with(".spare"),
        }
    }

    /// Like [`Program::gets`], with the files that the running program adds.
    pub(super) fn owns(self, name: &str) -> bool {
        self.gets(name)
            || match self {
                Program::Etcd => {
                    [".snap.db", ".snap.broken", ".wal.broken"].iter().any(|end| name.ends_with(end))
                        || ["0.tmp", "1.tmp"].contains(&name)
                }
                Program::Lockstep => name.contains(".snap.store") || ["next.tmp", "fresh.tmp"].contains(&name),
            }
    }
}

impl Place {
    /// Keeps `lockstepd` and other commands out.
    pub fn lock(&self) -> Result<DirLock, Error> {
        let member = self.data_dir.join(MEMBER);
        let lock = DirLock::acquire(&member).map_err(|error| Error::Refused(error.to_string()))?;
        self.give_to_owner(&member.join(DirLock::FILE));
        Ok(lock)
    }

    /// Whose database is here. An etcd 2 has none, and is known by its log.
    pub fn program(&self) -> Result<Option<Program>, Error> {
        let (path, mut start) = (self.snap().join(DATABASE), [0; 20]);
        match File::open(&path).and_then(|file| file.read_exact_at(&mut start, 0)) {
            Ok(()) if mvcc::is_store(&start) => Ok(Some(Program::Lockstep)),
            Ok(()) => Ok(start.ends_with(&BBOLT_MAGIC).then_some(Program::Etcd)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => {
                Ok(names(&self.wal())?.iter().any(|name| name.ends_with(".wal")).then_some(Program::Etcd))
            }
            Err(source) => Err(Error::Io { doing: "reading", path, source }),
        }
    }

    /// Whether a member has left a database or a log here.
    pub fn has_files(&self) -> Result<bool, Error> {
        let is_log = |name: &String| Program::Etcd.gets(name) || Program::Lockstep.gets(name);
        Ok(exists(&self.snap().join(DATABASE))? || names(&self.wal())?.iter().any(is_log))
    }

    /// Whether a crash has interrupted an exchange.
    pub fn is_interrupted(&self) -> bool {
        let has = |of: Program| ["new", "moving"].iter().any(|state| self.snap().join(of.folder(state)).exists());
        has(Program::Etcd) || has(Program::Lockstep)
    }

    /// Where the files of this program are after an exchange. They are outdated once the other program has run.
    pub fn old_files(&self, of: Program) -> [PathBuf; 2] {
        self.folders(of, "old")
    }

    /// Fails if the log's directory is missing.
    pub(crate) fn check_log(&self) -> Result<(), Error> {
        if self.wal().is_dir() {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "the log's directory {} does not exist: pass the member's --wal-dir. If the log is lost, `lockstepctl \
             snapshot restore --skip-hash-check {}` makes a new cluster of the database",
            self.wal().display(),
            self.snap().join(DATABASE).display()
        )))
    }

    pub(super) fn snap(&self) -> PathBuf {
        self.data_dir.join(boot::SNAP_DIR)
    }

    pub(super) fn wal(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join(boot::WAL_DIR))
    }

    /// The folder in the log's directory comes first, because that in `snap` tells the state, and has to go last.
    fn folders(&self, of: Program, state: &str) -> [PathBuf; 2] {
        [self.wal(), self.snap()].map(|dir| dir.join(of.folder(state)))
    }

    fn new_database(&self, to: Program) -> PathBuf {
        self.snap().join(to.folder("new")).join(boot::STORE_PATH)
    }

    /// An init container may run as root, and the member as another user.
    pub(super) fn give_to_owner(&self, path: &Path) {
        if let Ok(owner) = fs::metadata(self.snap().join(DATABASE)).or_else(|_| fs::metadata(self.snap())) {
            // Only root may do this, and nobody else needs to.
            let _ = lchown(path, Some(owner.uid()), Some(owner.gid()));
        }
    }

    pub(super) fn create(&self, folder: &Path) -> Result<(), Error> {
        real_disk(folder)?;
        self.give_to_owner(folder);
        Ok(())
    }

    fn settle(&self, to: Program) -> Result<(), Error> {
        let [new, moving] = [to.folder("new"), to.other().folder("moving")].map(|name| self.snap().join(name));
        if !exists(&new)? && !exists(&moving)? {
            return Ok(());
        }
        self.check_log()?;
        match self.program()? {
            Some(program) if program == to => self.complete(to),
            Some(_) => self.undo(to),
            None => Err(Error::Refused(format!(
                "{} is damaged, so it does not tell how far the interrupted conversion has come; {DOCTOR}",
                self.snap().join(DATABASE).display()
            ))),
        }
    }

    fn undo(&self, to: Program) -> Result<(), Error> {
        for dir in [self.wal(), self.snap()] {
            for path in names(&dir)?.iter().filter(|name| to.gets(name)).map(|name| dir.join(name)) {
                fs::remove_file(&path).map_err(failed("removing", &path))?;
            }
            sync(&dir)?;
        }
        remove(&self.snap().join(to.other().folder("moving")))?;
        self.folders(to, "new").iter().try_for_each(|folder| remove(folder))
    }

    fn complete(&self, to: Program) -> Result<(), Error> {
        let from = to.other();
        // The process may have ended right after the rename.
        sync(&self.snap())?;
        if to == Program::Etcd {
            fence::lower(self)?;
        } else {
            leftovers::temporaries(self)?.iter().try_for_each(|file| remove(file))?;
            // The member works without a fence. Its start tries again, and warns.
            let _ = fence::raise(self);
        }
        self.folders(to, "new").iter().try_for_each(|folder| remove(folder))?;
        for dir in [self.wal(), self.snap()] {
            let [moving, old] = ["moving", "old"].map(|state| dir.join(from.folder(state)));
            let files = Vec::from_iter(names(&dir)?.into_iter().filter(|name| from.owns(name)));
            if files.is_empty() && !exists(&moving)? {
                continue;
            }
            self.create(&moving)?;
            files.iter().try_for_each(|name| rename(&dir.join(name), &moving.join(name)))?;
            sync(&moving)?;
            sync(&dir)?;
            remove(&old)?;
            rename(&moving, &old)?;
            sync(&dir)?;
        }
        Ok(())
    }
}

impl Swap {
    /// `database_bytes` is about the size of the new database. The caller holds a lock that keeps the running program
    /// out, until the swap has ended.
    pub fn begin(place: &Place, to: Program, database_bytes: u64) -> Result<Swap, Error> {
        let database = place.snap().join(DATABASE);
        if database.is_symlink() {
            let database = database.display();
            return Err(Error::Refused(format!("{database} is a symbolic link: link or mount its directory instead")));
        }
        // `undo` would remove such a file.
        for dir in [place.wal(), place.snap()] {
            if let Some(name) = names(&dir)?.into_iter().find(|name| to.gets(name)) {
                let path = dir.join(name);
                return Err(Error::Refused(format!("{} is of the other program: move it away", path.display())));
            }
        }
        leftovers::check_space(place, to, database_bytes)?;
        let swap = Swap { place: place.clone(), to };
        place.folders(to, "new").iter().rev().try_for_each(|folder| place.create(folder))?;
        Ok(swap)
    }

    /// The data directory to fill, and the log's directory to create.
    pub fn new_directories(&self) -> (PathBuf, PathBuf) {
        let [wal, snap] = self.place.folders(self.to, "new");
        (snap, wal.join("log"))
    }

    /// Puts the new files in place, and the old ones aside.
    pub fn commit(self) -> Result<(), Error> {
        let (Swap { place, to }, (data_dir, wal_dir)) = (&self, self.new_directories());
        for (from, dir) in [(wal_dir, place.wal()), (data_dir.join(boot::SNAP_DIR), place.snap())] {
            for name in names(&from)? {
                place.give_to_owner(&from.join(&name));
                if to.gets(&name) {
                    rename(&from.join(&name), &dir.join(&name))?;
                }
            }
            sync(&dir)?;
        }
        let (database, moving) = (place.snap().join(DATABASE), place.snap().join(to.other().folder("moving")));
        place.create(&moving)?;
        if exists(&database)? {
            fs::hard_link(&database, moving.join(DATABASE)).map_err(failed("making a hard link to", &database))?;
            sync(&moving)?;
        }
        rename(&place.new_database(*to), &database)?;
        place.complete(*to)
    }
}

impl Drop for Swap {
    fn drop(&mut self) {
        // The caller reports the error that has made this necessary, and the next `resume` tries again.
        let _ = self.place.settle(self.to);
    }
}

/// Undoes or completes an exchange that a crash has interrupted.
pub fn resume(place: &Place, _: &DirLock) -> Result<(), Error> {
    place.settle(Program::Lockstep).and_then(|()| place.settle(Program::Etcd))
}

/// Empty if the directory is missing.
pub(super) fn names(dir: &Path) -> Result<Vec<String>, Error> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed("reading", dir))?,
    };
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    entries.map(name).collect::<io::Result<_>>().map_err(failed("reading", dir))
}

fn exists(path: &Path) -> Result<bool, Error> {
    path.try_exists().map_err(failed("reading", path))
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    fs::rename(from, to).map_err(failed("renaming to", to))
}

/// Removes a file or a folder durably, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), Error> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        removed => removed.map_err(failed("removing", path))?,
    }
    path.parent().map_or(Ok(()), sync)
}

pub(super) fn sync(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed("syncing", dir))
}

pub(super) fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { doing, path: path.to_owned(), source }
}
