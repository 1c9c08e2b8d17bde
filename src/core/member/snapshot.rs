//! Snapshots between members: the leader exports a view of its store as an etcd database, and the follower imports
//! the database as its own store.
//!
//! The leader [writes](write()) the view for a follower that needs released log entries. The follower [`receive`]s the
//! snapshot into a new file. Consensus is notified once this file is complete and durable, and restarts the log
//! after the snapshot. Only then [`install`] replaces the follower's store by the new file. After a crash at any
//! point, `boot` looks at the log: if the log already starts after the snapshot, `boot` completes the replacement,
//! otherwise it deletes the new file.
//!
//! Two Lockstep members need no conversion: see [`transfer`].
//!
//! The leader or the follower may be an etcd. Up to release 3.6, etcd restores the members from the [`v2_store`], which
//! is sent beside the database. Up to release 3.5, this is also where the keys of the v2 API are.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::apply::v2;
use super::boot::{SNAP_DIR, STORE_PATH};
use super::membership::{self, Member, Membership};
use super::raft::SnapshotMeta;
use crate::interop::etcd;
use crate::interop::store::{self, Export, For, Keep, Loaded};
use crate::interop::v2_store::V2Store;
use crate::interop::{ReadAt, snapshot};
use crate::mvcc::{self, Backend, Bucket, Loader, Store, View, read};
use crate::ports::disk::{Disk, Open};

const SUFFIX: &str = ".snap.store";

/// The path of the store that was built from a received snapshot. `index` is the log index of the snapshot. The file
/// stays there until it replaces the member's store.
pub fn path(index: u64) -> String {
    format!("{SNAP_DIR}/{index:016x}{SUFFIX}")
}

/// Whether a name in [`SNAP_DIR`] belongs to a snapshot that is not installed yet.
pub fn is_unfinished(name: &str) -> bool {
    name.contains(".snap.")
}

/// Replaces the member's store by the store of a received snapshot. The log must already start after the snapshot,
/// so that the next boot can complete the replacement if a crash interrupts it.
pub(crate) fn put_in_place(disk: &dyn Disk, index: u64) -> io::Result<()> {
    if mutation!(StoreReplacedInPlace) {
        return write_over_store(disk, index);
    }
    disk.rename(&path(index), STORE_PATH)?;
    disk.sync_dir(SNAP_DIR)
}

/// The deliberate bug `store-replaced-in-place`.
fn write_over_store(disk: &dyn Disk, index: u64) -> io::Result<()> {
    let (from, to) = (disk.open(&path(index), Open::Existing)?, disk.open(STORE_PATH, Open::CreateOrExisting)?);
    let mut bytes = vec![0; from.len()? as usize];
    from.read_at(0, &mut bytes)?;
    to.set_len(bytes.len() as u64)?;
    to.write_at(0, &bytes)?;
    to.sync_data()?;
    disk.remove(&path(index))
}

/// Installs a received snapshot in a running member: calls [`put_in_place`], and opens the new store. Readers of the
/// previous store are not affected.
pub fn install(
    disk: &dyn Disk,
    index: u64,
    former: &Backend,
    options: mvcc::Options,
) -> Result<(Store, Backend), mvcc::OpenError> {
    let io = |source| mvcc::OpenError::Io { path: path(index), doing: "installing", source };
    if !mutation!(InstalledBeforeLog) {
        put_in_place(disk, index).map_err(io)?;
    }
    sometimes!("received snapshot installed");
    Store::open_after(former, STORE_PATH, options)
}

/// Deletes the store of a received snapshot that was refused.
pub(crate) fn discard(disk: &dyn Disk, index: u64) -> io::Result<()> {
    if !mutation!(InstalledBeforeLog) {
        disk.remove(&path(index))?;
    }
    disk.sync_dir(SNAP_DIR)
}

/// Writes a view to `out` as an etcd database, for another member.
pub fn write(view: &Arc<View>, out: &mut dyn io::Write) -> Result<(), store::Error> {
    Export::new(view.clone(), For::Member)?.write(out).map(drop)
}

/// Completes the store of a [`transfer`] with its entries, at the path where [`install`] expects it.
pub(super) fn complete(
    disk: &dyn Disk,
    mut loader: Loader,
    entries: Vec<(Bucket, Bytes, Bytes)>,
    meta: &SnapshotMeta,
) -> io::Result<()> {
    let mut contents = Contents::default();
    for (bucket, key, value) in entries {
        let invalid = |why| io::Error::other(format!("{} in bucket {}: {why}", key.escape_ascii(), bucket.name()));
        if let Some(value) = contents.entry(bucket, &key, value).map_err(invalid)? {
            loader.entry(bucket, &key, &value).map_err(io::Error::other)?;
        }
    }
    contents.verify(meta).map_err(io::Error::other)?;
    loader.finish_as(&path(meta.index)).map_err(io::Error::other)?;
    if mutation!(InstalledBeforeLog) { put_in_place(disk, meta.index) } else { Ok(()) }
}

/// The v2 store of an etcd that has the same state as this view.
pub fn v2_store(view: &View) -> Result<V2Store, read::Error> {
    let (keys, membership) = (v2::store_of(view)?, Membership::load(view)?);
    let members = membership.members().map(|member| etcd::Member { id: member.id, json: member.to_json().into() });
    Ok(V2Store {
        members: members.collect(),
        removed: membership.removed().collect(),
        cluster_version: membership.version().map(str::to_owned),
        ..keys
    })
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Digest(#[from] snapshot::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error("the snapshot is at entry {found}, but its sender reports entry {expected}")]
    OtherIndex { expected: u64, found: u64 },
    #[error("the members in the snapshot differ from those that its sender reports")]
    OtherMembers,
}

/// Converts a received snapshot of `bytes` bytes into a store, at the path where [`install`] expects it.
pub fn receive(disk: &Arc<dyn Disk>, image: &dyn ReadAt, bytes: u64, meta: &SnapshotMeta) -> Result<(), Error> {
    receive_with(disk, image, bytes, meta, None)
}

/// Like [`receive`], with the v2 store that an etcd has sent beside the database.
pub(crate) fn receive_with(
    disk: &Arc<dyn Disk>,
    image: &dyn ReadAt,
    bytes: u64,
    meta: &SnapshotMeta,
    v2: Option<V2Store>,
) -> Result<(), Error> {
    let (database, is_sealed) = snapshot::database_bytes(bytes);
    if is_sealed {
        snapshot::verify(&image, bytes)?;
    }
    // Only an etcd 3.5 has the keys of the v2 API there. Another leader has them in the database, unless it is an etcd
    // that has no v2 API at all.
    let mut v2 = v2.unwrap_or_default();
    let published = std::mem::take(&mut v2.members).into_iter().map(|member| (member.id, member.json)).collect();
    let mut contents = Contents { published, v2: Some(v2).filter(V2Store::is_used), ..Contents::default() };
    let path = path(meta.index);
    // The file exists if an earlier transfer of the same snapshot was completed, but consensus did not learn of it.
    if disk.exists(&path).map_err(store::Error::from)? {
        disk.remove(&path).map_err(store::Error::from)?;
    }
    store::load(disk, &path, image, database, &mut contents)?;
    let verified = contents.verify(meta);
    if verified.is_ok() && mutation!(InstalledBeforeLog) {
        put_in_place(&**disk, meta.index).map_err(store::Error::from)?;
    }
    if verified.is_err() {
        discard(&**disk, meta.index).map_err(store::Error::from)?;
    }
    verified
}

/// The contents of a received database that decide whether the snapshot is accepted. The index and the members must
/// be those that the sender has reported.
#[derive(Default)]
struct Contents {
    index: u64,
    members: Vec<Member>,
    /// The members of the v2 store, as JSON. In the database of an etcd 3.5, some lack names and client URLs.
    published: BTreeMap<u64, Bytes>,
    /// What the new store takes over instead of the keys of the v2 API in the database.
    v2: Option<V2Store>,
}

impl Keep for Contents {
    fn entry(&mut self, bucket: Bucket, key: &[u8], value: Bytes) -> Result<Option<Bytes>, String> {
        match bucket {
            // An etcd keeps what an earlier leader has sent, and does not update it.
            _ if self.v2.is_some() && v2::is_of_the_tree(bucket, key) => return Ok(None),
            Bucket::Meta if store::is_added(key, &value) => return Ok(None),
            Bucket::Meta if key == b"consistent_index" => {
                let index = <[u8; 8]>::try_from(&value[..]).map_err(|_| "it is not a 64-bit number".to_owned())?;
                self.index = u64::from_be_bytes(index);
            }
            Bucket::Members => {
                let invalid = |e| format!("it is not a member: {e}");
                let mut member: Member = serde_json::from_slice(&value).map_err(invalid)?;
                let value = match self.published.get(&member.id) {
                    Some(json) => {
                        member = serde_json::from_slice(json).map_err(invalid)?;
                        membership::with_member(&value, &member).map_err(invalid)?.into()
                    }
                    None => value,
                };
                self.members.push(member);
                return Ok(Some(value));
            }
            _ => {}
        }
        Ok(Some(value))
    }

    fn extra_entries(&mut self, _: &Loaded) -> Vec<(Bucket, Bytes, Bytes)> {
        self.v2.take().map(v2::entries_of).unwrap_or_default()
    }
}

impl Contents {
    fn verify(&self, meta: &SnapshotMeta) -> Result<(), Error> {
        if self.index != meta.index {
            return Err(Error::OtherIndex { expected: meta.index, found: self.index });
        }
        let ids = |is_learner| {
            let mut ids: Vec<u64> = self.members.iter().filter(|m| m.is_learner == is_learner).map(|m| m.id).collect();
            ids.sort_unstable();
            ids
        };
        let sorted = |ids: &[u64]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        let conf_state = &meta.conf_state;
        match ids(false) == sorted(&conf_state.voters) && ids(true) == sorted(&conf_state.learners) {
            true => Ok(()),
            false => Err(Error::OtherMembers),
        }
    }
}
