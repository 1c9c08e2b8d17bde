//! Defragments, hashes and verifies the store in the data directory of a stopped member. Also computes the hash and
//! the status of a single file, such as a snapshot.

use std::path::Path;
use std::sync::Arc;

use lockstep_core::interop::status::{self, Status};
use lockstep_core::interop::store::{self, Everything, Export, For};
use lockstep_core::member::boot;
use lockstep_core::mvcc::{self, HashKv, Store};
use lockstep_core::ports::disk::Disk;
use lockstep_host::os::disk::{DirLock, RealDisk};

use super::archive;
use super::archive::draft::with_temporary_draft;
use super::file::{self, Snapshot};
use super::inspect::{self, Stopped, is_store, open_file};
use super::replay::Replay;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Refused(String),
    #[error("{}", .0.advised())]
    Look(#[from] inspect::Error),
    #[error(transparent)]
    File(#[from] file::Error),
    #[error(transparent)]
    Load(#[from] store::Error),
    #[error(transparent)]
    Temporary(#[from] archive::Error),
    #[error(transparent)]
    Open(#[from] mvcc::OpenError),
    #[error(transparent)]
    Store(#[from] mvcc::read::Error),
}

const DEFRAG_CACHE_BYTES: usize = 256 << 20;

/// Defragments the store, so that the file system gets unused disk space back. Returns the length of the store's
/// file in bytes, before and after.
pub(crate) fn defrag(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(u64, u64), Error> {
    // Defragmenting renames a new file to the store's path. If that path is a symbolic link, the rename would
    // replace the link, and the file that the link points to would keep its size.
    let store = data_dir.join(boot::STORE_PATH);
    if let Ok(target) = store.read_link() {
        return Err(Error::Refused(mvcc::link_refusal(store.display(), target.display())));
    }
    // If a boot would refuse this directory, one of these checks fails. The directory then stays as it is, so that
    // it can be inspected.
    let stopped = Stopped::open(data_dir, wal_dir)?;
    if !store.exists() {
        stopped.store()?;
    }
    let failed = |error: std::io::Error| Error::Refused(error.to_string());
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(data_dir).map_err(failed)?);
    let options = mvcc::Options { cache_bytes: DEFRAG_CACHE_BYTES, ..Default::default() };
    // Nothing is written before `keep`.
    let (store, mut backend) = Store::open(disk, boot::STORE_PATH, options).map_err(inspect::Error::from)?;
    stopped.check(&store, &stopped.log()?.1)?;
    // `stopped` holds the lock of any directory that has one.
    let member = data_dir.join(super::directory::MEMBER);
    let _lock =
        (!member.join(DirLock::FILE).exists()).then(|| DirLock::acquire(&member)).transpose().map_err(failed)?;
    backend.keep()?;
    let done = backend.defragment()?;
    drop(store);
    Ok((done.before_bytes, done.after_bytes))
}

/// What [`verify`] has found in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Verified {
    pub member_id: u64,
    pub cluster_id: u64,
    pub revision: i64,
    pub compact_revision: i64,
    pub keys: usize,
    pub consistent_index: u64,
    pub first_index: u64,
    pub last_index: u64,
    pub commit: u64,
    /// Describes the torn tail of the log, which the next boot will cut off. `None` if there is no torn tail.
    pub torn: Option<String>,
}

/// Verifies every page of the store and every record of the log, and that the log continues where the store ends.
pub(crate) fn verify(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Verified, Error> {
    let stopped = Stopped::open(data_dir, wal_dir)?;
    let looked = stopped.store()?;
    let (_, log) = stopped.log()?;
    stopped.check(&looked.store, &log)?;
    looked.store.view().hash().map_err(inspect::Error::from)?;
    Ok(Verified {
        member_id: log.metadata.member_id,
        cluster_id: log.metadata.cluster_id,
        revision: looked.store.revision(),
        compact_revision: looked.store.compact_revision(),
        keys: looked.store.keys(),
        consistent_index: looked.store.consistent_index(),
        first_index: log.first_index,
        last_index: log.last_index,
        commit: log.hard_state.commit().max(looked.store.consistent_index()),
        torn: log.repaired,
    })
}

/// The KV hash of a data directory's store up to `revision`; 0 means up to the newest revision.
pub(crate) fn hash_kv_of_dir(data_dir: &Path, revision: i64) -> Result<HashKv, Error> {
    let stopped = Stopped::open(data_dir, None)?;
    Ok(stopped.store()?.store.view().hash_kv(revision)?)
}

/// The KV hash of a file up to `revision`. The file is a snapshot, the database of a stopped etcd, or a Lockstep
/// store.
pub(crate) fn hash_kv_of_file(path: &Path, revision: i64) -> Result<HashKv, Error> {
    let snapshot = Snapshot::open(path, "stat")?;
    if is_store(path) {
        return Ok(open_file(path)?.store.view().hash_kv(revision)?);
    }
    snapshot.lock()?;
    // The hash is computed from a key index, which an etcd database does not have. So the database is loaded into a
    // temporary store.
    let replay = with_temporary_draft(&std::env::temp_dir(), |disk| {
        store::load(&disk, "db", &snapshot, snapshot.database_bytes(), &mut Everything)?;
        Ok(Replay::open_written(disk, "db")?)
    })?;
    Ok(replay.applier.view().hash_kv(revision)?)
}

/// The result of `snapshot status` for a snapshot, the database of a stopped etcd, or a Lockstep store.
pub(crate) fn status_of_file(path: &Path) -> Result<Status, Error> {
    let snapshot = Snapshot::open(path, "stat")?;
    if is_store(path) {
        let looked = open_file(path)?;
        return Ok(Export::new(looked.store.view(), For::Restore)?.status()?);
    }
    snapshot.lock()?;
    Ok(status::status(&snapshot.database()?).map_err(file::Error::from)?)
}
