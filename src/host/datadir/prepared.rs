//! A store that is prepared for an import while the etcd still runs. The import then only applies the entries that the
//! store lacks, so the member is away for seconds, whatever the size of its database.
//!
//! ```text
//! member.prepared/lock         locked by the command that uses the directory
//! member.prepared/snapshot     a snapshot of the etcd, until it is converted
//! member.prepared/db           the store
//! member.prepared/about.json   the `Origin`, written last: without it, the preparation was interrupted
//! ```
//!
//! The store has all that the snapshot has, except its position in the log. `EtcdDir` decides at the import what the
//! new member takes over.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::os::background::Background;
use crate::os::disk::DirLock;
use bytes::Bytes;
use lockstep_core::interop::bbolt::Db;
use lockstep_core::interop::etcd::{self, Etcd};
use lockstep_core::interop::store::{self, Keep};
use lockstep_core::member::boot::PREPARED_DIR;
use lockstep_core::mvcc::{Bucket, META_CONSISTENT_INDEX, META_TERM};
use lockstep_core::ports::disk::{Disk, DiskFile, Open};
use serde::{Deserialize, Serialize};

use super::damage::Damage;
use super::directory::{self, Unfinished, real_disk};
use super::file::{self, Snapshot, Watched, reason};

const SNAPSHOT: &str = "snapshot";
const STORE: &str = "db";
const ABOUT: &str = "about.json";
/// The snapshot is dropped from the page cache whenever this much of it has been converted.
const CACHED_BYTES: u64 = 16 << 20;

/// What a prepared store contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub cluster_id: u64,
    /// The member that has sent the snapshot. 0 in preparations by earlier builds.
    #[serde(default)]
    pub member_id: u64,
    /// The index of the last log entry whose changes the store has.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    pub rows: u64,
    pub revision: i64,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Directory(#[from] directory::Error),
    #[error("{0}")]
    Lock(io::Error),
    #[error("{doing} {}: {}", path.display(), reason(source))]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Snapshot(#[from] file::Error),
    #[error("{}", .0.advised())]
    Database(#[from] etcd::Error),
    #[error("{}", .0.advised())]
    Load(#[from] store::Error),
    #[error("the snapshot does not say at which log entry it was taken: import the directory without --prepare")]
    NoPosition,
}

/// A preparation that is under way. Dropping it removes what was created, unless [`Preparation::convert`] has
/// completed it.
pub struct Preparation {
    data_dir: PathBuf,
    /// Whether the data directory existed before.
    did_exist: bool,
    is_complete: bool,
    disk: Arc<dyn Disk>,
    _lock: DirLock,
}

impl Preparation {
    /// Replaces an earlier preparation in the same data directory, which must have nothing else.
    pub fn begin(data_dir: &Path) -> Result<Preparation, Error> {
        check(data_dir)?;
        directory::remove_unused_member(data_dir)?;
        let (did_exist, dir) = (data_dir.exists(), data_dir.join(PREPARED_DIR));
        let disk: Arc<dyn Disk> = Arc::new(Background::new(real_disk(&dir)?));
        let lock = DirLock::acquire(&dir).map_err(Error::Lock)?;
        let begun = Preparation { data_dir: data_dir.to_owned(), did_exist, is_complete: false, disk, _lock: lock };
        // The store is no longer valid without its description, so that goes first.
        for name in [ABOUT, STORE, SNAPSHOT] {
            if begun.disk.exists(name).map_err(begun.failed("reading", name))? {
                begun.disk.remove(name).map_err(begun.failed("removing", name))?;
            }
        }
        Ok(begun)
    }

    /// Creates the file for the snapshot. Writing to it takes its time, so that a running etcd gets the disk first.
    pub fn snapshot(&self) -> Result<Arc<dyn DiskFile>, Error> {
        self.disk.open(SNAPSHOT, Open::CreateNew).map_err(self.failed("creating", SNAPSHOT))
    }

    /// Converts the snapshot, and deletes it. `loading` receives the number of bytes that were read, and the length of
    /// the database.
    pub fn convert(
        mut self,
        (member_id, cluster_id): (u64, u64),
        loading: &mut dyn FnMut(u64, u64),
    ) -> Result<Origin, Error> {
        let path = self.dir().join(SNAPSHOT);
        let file = Snapshot::open(&path, "open")?;
        let of = file.database_bytes();
        let progress = file.etcd()?.progress()?;
        let (index, term) = progress.consistent_index.zip(progress.term).ok_or(Error::NoPosition)?;
        let snapshot = self.disk.open(SNAPSHOT, Open::Existing).map_err(self.failed("opening", SNAPSHOT))?;
        let mut uncached_at = 0;
        let mut report = |bytes| {
            if bytes >= uncached_at + CACHED_BYTES {
                snapshot.uncache();
                uncached_at = bytes;
            }
            loading(bytes, of);
        };
        let database = Db::open(Watched::new(&file, &mut report), of).map_err(etcd::Error::from)?;
        let loaded = store::load_etcd(&self.disk, STORE, &Etcd::new(database)?, &mut AllButPosition)?;
        self.disk.remove(SNAPSHOT).map_err(self.failed("removing", SNAPSHOT))?;
        let origin = Origin { cluster_id, member_id, index, term, rows: loaded.rows, revision: loaded.revision };
        self.describe(&origin).map_err(self.failed("writing", ABOUT))?;
        self.is_complete = true;
        Ok(origin)
    }

    fn describe(&self, origin: &Origin) -> io::Result<()> {
        let text = serde_json::to_vec(origin).expect("numbers");
        let file = self.disk.open(ABOUT, Open::CreateNew)?;
        file.write_at(0, &text)?;
        file.sync_data()?;
        self.disk.sync_dir("")
    }

    fn dir(&self) -> PathBuf {
        self.data_dir.join(PREPARED_DIR)
    }

    fn failed(&self, doing: &'static str, name: &str) -> impl FnOnce(io::Error) -> Error + use<> {
        let path = self.dir().join(name);
        move |source| Error::Io { doing, path, source }
    }
}

impl Drop for Preparation {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        // Errors of the clean-up are ignored, because the caller reports the error that made it necessary.
        let _ = fs::remove_dir_all(self.dir());
        if !self.did_exist {
            let _ = fs::remove_dir(&self.data_dir);
        }
    }
}

/// Checks that a data directory can take a preparation or an import. Changes nothing.
pub fn check(data_dir: &Path) -> Result<(), directory::Error> {
    Unfinished::check_beside(PREPARED_DIR, data_dir, None)
}

/// A preparation that an import has found.
pub(crate) struct Prepared {
    dir: PathBuf,
    /// `None`: the preparation was interrupted.
    origin: Option<Origin>,
    _lock: DirLock,
}

impl Prepared {
    /// Finds the preparation in a data directory, and locks it.
    pub(crate) fn find(data_dir: &Path) -> Result<Option<Prepared>, Error> {
        let dir = data_dir.join(PREPARED_DIR);
        if !dir.is_dir() {
            return Ok(None);
        }
        let lock = DirLock::acquire(&dir).map_err(Error::Lock)?;
        let text = match fs::read(dir.join(ABOUT)) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                return Err(Error::Io { doing: "reading", path: dir.join(ABOUT), source });
            }
            text => text.unwrap_or_default(),
        };
        let origin = serde_json::from_slice(&text).ok().filter(|_| dir.join(STORE).is_file());
        Ok(Some(Prepared { dir, origin, _lock: lock }))
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn origin(&self) -> Option<&Origin> {
        self.origin.as_ref()
    }

    /// Gives the store another path, and removes the rest of the preparation.
    pub(crate) fn take(self, to: &Path) -> Result<(), Error> {
        let about = self.dir.join(ABOUT);
        fs::remove_file(&about).map_err(|source| Error::Io { doing: "removing", path: about, source })?;
        let renamed = fs::rename(self.dir.join(STORE), to);
        renamed.map_err(|source| Error::Io { doing: "renaming to", path: to.to_owned(), source })?;
        self.remove()
    }

    pub(crate) fn remove(self) -> Result<(), Error> {
        fs::remove_dir_all(&self.dir).map_err(|source| Error::Io { doing: "removing", path: self.dir, source })
    }
}

/// Keeps every entry but those about the position in the log. The import sets a position that may be an earlier one.
struct AllButPosition;

impl Keep for AllButPosition {
    fn entry(&mut self, bucket: Bucket, key: &[u8], value: Bytes) -> Result<Option<Bytes>, String> {
        let is_position = bucket == Bucket::Meta && [META_CONSISTENT_INDEX, META_TERM].contains(&key);
        Ok((!is_position).then_some(value))
    }
}
