//! Converts between Lockstep's store and etcd's database: [`Export`] writes a view of the store as a database, and
//! [`load`] creates a store from a database.
//!
//! Both conversions stream the rows, so neither holds the whole database in memory. An export makes two passes over
//! an immutable view: the first computes the length of the database, and the second writes the database. A load
//! validates the whole database. The new store gets its final name only if the database is valid.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::leasepb::Lease;
use prost::Message;
use serde::Deserialize;
use serde_json::{Value, json};

use super::ReadAt;
use super::bbolt::{self, Db, Layout, PAGE_BYTES, Plan, Writer};
use super::etcd::{self, CLUSTER_VERSION, CONF_STATE, Etcd, KEY, STORAGE_VERSION, key_of};
use super::release::Release;
use super::snapshot::Sealed;
use super::status::{Counter, Status};
use crate::mvcc::read::{Error as StoreError, Read, Revision};
use crate::mvcc::{
    Bucket, BucketEntry, Loader, META_CONSISTENT_INDEX, META_TERM, Store, Survivors, View, is_tombstone,
};
use crate::ports::disk::Disk;

/// Rows are written to the store in batches. A batch is complete when it has this many rows, or this many bytes.
const BATCH_ROWS: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;
/// The keys in the bucket `meta` that only Lockstep reads begin with this name.
pub(super) const OWN_META: &[u8] = b"lockstep";

/// A field that etcd ignores.
const ADDED: &str = "lockstepAdded";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Etcd(#[from] etcd::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("writing the snapshot: {0}")]
    Database(#[from] bbolt::Error),
    #[error("writing the snapshot: {0}")]
    Io(#[from] io::Error),
}

/// The purpose of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum For {
    /// The export goes to a member of the same cluster, which may be an etcd. That member loads it and continues with
    /// the next log entry.
    Member,
    /// The export becomes the database of a stopped etcd that was the same member. What only Lockstep reads is left
    /// out.
    Etcd,
    /// The export is a snapshot file for a restore. The cluster version is left out: an older release of etcd would
    /// refuse to start with a newer cluster version, and the restored cluster negotiates its own.
    Restore,
}

/// Writes a view as an etcd database.
pub struct Export {
    view: Arc<View>,
    reader: For,
    survivors: Survivors,
    plan: Plan,
}

impl Export {
    /// Makes the first pass, which computes the length of the database.
    pub fn new(view: Arc<View>, reader: For) -> Result<Export, Error> {
        let survivors = view.survivors_of_compaction()?;
        let mut layout = Layout::new(PAGE_BYTES);
        walk(&view, reader, &survivors, false, |item| match item {
            Item::Bucket(name) => layout.bucket(name),
            Item::Entry(key, value) => layout.row(key.len(), value.len()),
            Item::Row(revision, head, bytes) => layout.row(key_of(revision, is_tombstone(head)).len(), bytes),
        })?;
        Ok(Export { plan: layout.finish()?, view, reader, survivors })
    }

    /// How many bytes [`Export::write`] writes, including the digest at the end.
    pub fn bytes(&self) -> u64 {
        self.database_bytes() + super::snapshot::DIGEST_BYTES as u64
    }

    /// How many bytes [`Export::write_database`] writes.
    pub fn database_bytes(&self) -> u64 {
        self.plan.bytes()
    }

    /// The newest revision in the export.
    pub fn revision(&self) -> i64 {
        self.view.rev()
    }

    /// The result of `snapshot status` for the file that [`Export::write`] writes.
    pub fn status(&self) -> Result<Status, Error> {
        let mut counter = Counter::default();
        walk(&self.view, self.reader, &self.survivors, true, |item| {
            match item {
                Item::Bucket(name) => counter.bucket(name.as_bytes()),
                Item::Entry(key, value) => counter.row(key, value),
                Item::Row(revision, value, _) => counter.row(&key_of(revision, is_tombstone(value)), value),
            }
            Ok(())
        })?;
        Ok(counter.finish(self.plan.bytes()))
    }

    /// Makes the second pass: writes the database and its digest, and returns `out`.
    pub fn write<W: io::Write>(&self, out: W) -> Result<W, Error> {
        Ok(self.write_database(Sealed::new(out))?.finish()?)
    }

    /// Like [`Export::write`], but without the digest.
    pub fn write_database<W: io::Write>(&self, out: W) -> Result<W, Error> {
        let mut writer = Writer::new(self.plan, out)?;
        walk(&self.view, self.reader, &self.survivors, true, |item| match item {
            Item::Bucket(name) => writer.bucket(name),
            Item::Entry(key, value) => writer.row(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)),
            Item::Row(revision, value, _) => {
                writer.row(key_of(revision, is_tombstone(value)), Bytes::copy_from_slice(value))
            }
        })?;
        Ok(writer.finish()?)
    }
}

/// A part of a database. [`walk`] passes the parts in the order in which the file contains them. A `Row` belongs to
/// the bucket `key`, an `Entry` to any other bucket.
enum Item<'a> {
    Bucket(&'static str),
    Entry(&'a [u8], &'a [u8]),
    /// With the length that the row has with its value.
    Row(Revision, &'a [u8], usize),
}

fn walk(
    view: &View,
    reader: For,
    survivors: &Survivors,
    needs_values: bool,
    mut f: impl FnMut(Item<'_>) -> Result<(), bbolt::Error>,
) -> Result<(), Error> {
    let buckets = view.buckets().filter(|bucket| reader != For::Etcd || *bucket != Bucket::V2);
    let mut names: Vec<(&'static str, Option<Bucket>)> =
        buckets.map(|bucket| (bucket.name(), Some(bucket))).chain([(KEY, None)]).collect();
    names.sort_unstable_by_key(|(name, _)| *name);
    for (name, bucket) in names {
        f(Item::Bucket(name))?;
        let Some(bucket) = bucket else {
            let mut failed = None;
            let mut show = |revision, row: &[u8], bytes| {
                f(Item::Row(revision, row, bytes)).map_err(|error| {
                    let text = StoreError::Storage(error.to_string());
                    failed = Some(error);
                    text
                })
            };
            let shown = match needs_values {
                true => view.for_each_row(survivors, |revision, row| show(revision, row, row.len())),
                false => view.for_each_head(survivors, show),
            };
            match failed {
                Some(error) => return Err(error.into()),
                None => shown?,
            }
            continue;
        };
        for (key, value) in entries(view, reader, bucket)? {
            f(Item::Entry(&key, &value))?;
        }
    }
    Ok(())
}

/// The entries that a bucket has for `reader`, in key order.
fn entries(view: &View, reader: For, bucket: Bucket) -> Result<Vec<BucketEntry>, Error> {
    let mut entries = view.bucket_scan(bucket)?;
    match bucket {
        Bucket::Cluster if reader == For::Restore => entries.retain(|(key, _)| key != CLUSTER_VERSION.as_bytes()),
        Bucket::Lease if reader != For::Member => entries.iter_mut().for_each(|(_, lease)| remove_checkpoint(lease)),
        Bucket::Meta => {
            entries.retain(|(key, _)| key != STORAGE_VERSION && (reader != For::Etcd || !key.starts_with(OWN_META)));
            let added = match reader {
                For::Restore => {
                    Vec::from_iter(storage_version(view)?.map(|_| (STORAGE_VERSION, OLDEST_RECORDED.into())))
                }
                _ => state_of_etcd(view)?,
            };
            for (key, value) in added {
                let at = entries.partition_point(|(other, _)| &other[..] < key);
                if entries.get(at).is_none_or(|(other, _)| other != key) {
                    entries.insert(at, (key.to_vec(), value));
                }
            }
        }
        _ => {}
    }
    Ok(entries)
}

/// Gives a lease its full TTL. An etcd would cut every renewal to the time in the checkpoint, and the client may have
/// renewed the lease since a snapshot was saved.
fn remove_checkpoint(record: &mut Vec<u8>) {
    if let Some(lease) = Lease::decode(&record[..]).ok().filter(|lease| lease.remaining_ttl != 0) {
        *record = Lease { remaining_ttl: 0, ..lease }.encode_to_vec();
    }
}

/// The key and the value of an entry.
type KnownEntry = (&'static [u8], Vec<u8>);

/// Whether an export has added this entry of the bucket `meta`. A Lockstep member that receives it leaves it out, so
/// that its store equals that of the sender.
pub fn is_added(key: &[u8], value: &[u8]) -> bool {
    let has_mark = |value| serde_json::from_slice::<Value>(value).is_ok_and(|json| json.get(ADDED).is_some());
    key == STORAGE_VERSION || key == CONF_STATE && has_mark(value)
}

/// What a member of etcd records in the bucket `meta`, and Lockstep does not always: the members by their role in
/// consensus and, from etcd 3.6 on, the storage version. That is the cluster version, so every release that can be a
/// member of the cluster can read the database. etcd 3.5 has no storage version, and an etcd 3.6 that finds none adds
/// it.
fn state_of_etcd(view: &View) -> Result<Vec<KnownEntry>, Error> {
    let (mut voters, mut learners) = (Vec::new(), Vec::new());
    for (key, member) in view.bucket_scan(Bucket::Members)? {
        let Role { id, is_learner } = serde_json::from_slice(&member)
            .map_err(|e| StoreError::Storage(format!("member {} is not JSON: {e}", String::from_utf8_lossy(&key))))?;
        if is_learner { &mut learners } else { &mut voters }.push(id);
    }
    let conf_state = json!({ "voters": voters, "learners": learners, "auto_leave": false, ADDED: true });
    let mut state = vec![(CONF_STATE, conf_state.to_string().into_bytes())];
    state.extend(storage_version(view)?.map(|version| (STORAGE_VERSION, version)));
    Ok(state)
}

/// The storage version of a saved snapshot, if etcd would record one. etcd 3.6 does not start on a higher one, although
/// the format is the same. Older releases do not look at it.
const OLDEST_RECORDED: &str = "3.6.0";

/// The cluster version, if etcd records it as its storage version.
fn storage_version(view: &View) -> Result<Option<Vec<u8>>, Error> {
    let version = view.bucket_get(Bucket::Cluster, CLUSTER_VERSION.as_bytes())?;
    let is_recorded = |version: &Vec<u8>| Release::parse(version).is_some_and(|version| version >= Release(3, 6, 0));
    Ok(version.filter(is_recorded))
}

#[derive(Deserialize)]
struct Role {
    id: u64,
    #[serde(rename = "isLearner", default)]
    is_learner: bool,
}

/// Selects what a new store takes over from a database or from another store.
pub trait Keep {
    /// Returns the value that the new store gets for an entry of a bucket, or `None` to leave out the entry.
    fn entry(&mut self, bucket: Bucket, key: &[u8], value: Bytes) -> Result<Option<Bytes>, String>;

    /// Returns additional rows for the new store. They are newer than its other rows, and in the order of their
    /// revisions. Only [`copy`] asks for them.
    fn extra_rows(&mut self) -> Vec<(Revision, Bytes)> {
        Vec::new()
    }

    /// Returns additional entries for the new store. They replace existing entries with the same keys.
    fn extra_entries(&mut self, _loaded: &Loaded) -> Vec<(Bucket, Bytes, Bytes)> {
        Vec::new()
    }
}

/// Returns the entries that record a store's position in the log: the index and term of the last applied entry.
pub fn progress((index, term): (u64, u64)) -> [(Bucket, Bytes, Bytes); 2] {
    [(META_CONSISTENT_INDEX, index), (META_TERM, term)]
        .map(|(key, number)| (Bucket::Meta, Bytes::from_static(key), Bytes::copy_from_slice(&number.to_be_bytes())))
}

/// Returns the entry that records a cluster member in the store.
pub fn member_entry(id: u64, json: Bytes) -> (Bucket, Bytes, Bytes) {
    (Bucket::Members, Bytes::from(format!("{id:x}")), json)
}

/// Keeps every entry.
pub struct Everything;

impl Keep for Everything {
    fn entry(&mut self, _: Bucket, _: &[u8], value: Bytes) -> Result<Option<Bytes>, String> {
        Ok(Some(value))
    }
}

/// The number of rows in a new store, and its newest revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loaded {
    pub rows: u64,
    pub revision: i64,
}

/// Creates a store at `path` from a view of another store. The result is the same as if a snapshot of the view were
/// loaded with [`load`]. `report` receives the number of bytes copied so far.
pub fn copy(
    disk: &Arc<dyn Disk>,
    path: &str,
    view: &View,
    report: &mut dyn FnMut(u64),
    keep: &mut impl Keep,
) -> Result<Loaded, Error> {
    let mut loader = Loader::create(disk, path)?;
    let mut loaded = Loaded { revision: view.rev(), ..Loaded::default() };
    let (mut batch, mut bytes) = (Batch::default(), 0);
    view.for_each_row(&view.survivors_of_compaction()?, |revision, value| {
        loaded.rows += 1;
        bytes += value.len() as u64;
        if batch.push(&mut loader, revision, Bytes::copy_from_slice(value))? {
            report(bytes);
        }
        Ok(())
    })?;
    for (revision, value) in keep.extra_rows() {
        loaded.rows += 1;
        loaded.revision = revision.main;
        batch.push(&mut loader, revision, value)?;
    }
    batch.flush(&mut loader)?;
    for bucket in view.buckets() {
        for (key, value) in view.bucket_scan(bucket)? {
            if let Some(value) = kept(keep, bucket, &key, value.into())? {
                loader.entry(bucket, &key, &value)?;
            }
        }
    }
    finish(loader, loaded, keep)
}

/// Creates a store at `path` from a database of `bytes` bytes. Unknown buckets are left out.
pub fn load(
    disk: &Arc<dyn Disk>,
    path: &str,
    database: impl ReadAt,
    bytes: u64,
    keep: &mut impl Keep,
) -> Result<Loaded, Error> {
    let etcd = Etcd::new(Db::open(database, bytes).map_err(etcd::Error::from)?)?;
    load_etcd(disk, path, &etcd, keep)
}

/// Creates a store without keys.
pub fn create(disk: &Arc<dyn Disk>, path: &str, keep: &mut impl Keep) -> Result<Loaded, Error> {
    finish(Loader::create(disk, path)?, Loaded::default(), keep)
}

/// Gives an open store the entries that it would have if it had been loaded with `keep`. `loaded` describes how it was
/// loaded.
pub fn revise(store: &mut Store, loaded: &Loaded, keep: &mut impl Keep) -> Result<(), Error> {
    for bucket in Bucket::EVERY {
        for (key, value) in store.bucket_scan(bucket)? {
            let value = Bytes::from(value);
            match kept(keep, bucket, &key, value.clone())? {
                Some(new) if new == value => {}
                Some(new) => store.bucket_put(bucket, &key, &new),
                None => store.bucket_delete(bucket, &key),
            }
        }
    }
    for (bucket, key, value) in keep.extra_entries(loaded) {
        store.bucket_put(bucket, &key, &value);
    }
    Ok(())
}

/// Like [`load`], from a database that is open.
pub fn load_etcd(
    disk: &Arc<dyn Disk>,
    path: &str,
    etcd: &Etcd<impl ReadAt>,
    keep: &mut impl Keep,
) -> Result<Loaded, Error> {
    let mut loader = Loader::create(disk, path)?;
    let mut loaded = Loaded::default();
    let mut batch = Batch::default();
    for row in etcd.key_rows()? {
        let row = row?;
        loaded.revision = row.revision.main;
        if row.is_marker() {
            continue;
        }
        loaded.rows += 1;
        batch.push(&mut loader, row.revision, row.value)?;
    }
    batch.flush(&mut loader)?;
    etcd.check_entries()?;
    for bucket in Bucket::EVERY {
        let Some(rows) = etcd.db().bucket(bucket.name()).map_err(etcd::Error::from)? else { continue };
        for row in rows.rows() {
            let (key, value) = row.map_err(etcd::Error::from)?;
            if let Some(value) = kept(keep, bucket, &key, value)? {
                loader.entry(bucket, &key, &value)?;
            }
        }
    }
    finish(loader, loaded, keep)
}

/// Rows that will be written to the store together.
#[derive(Default)]
struct Batch {
    rows: Vec<(Revision, Bytes)>,
    bytes: usize,
}

impl Batch {
    /// Adds a row. If the batch is then full, writes the batch to the store and returns `true`.
    fn push(&mut self, loader: &mut Loader, revision: Revision, value: Bytes) -> Result<bool, StoreError> {
        self.bytes += value.len();
        self.rows.push((revision, value));
        let is_full = self.rows.len() == BATCH_ROWS || self.bytes >= BATCH_BYTES;
        if is_full {
            self.flush(loader)?;
        }
        Ok(is_full)
    }

    fn flush(&mut self, loader: &mut Loader) -> Result<(), StoreError> {
        loader.rows(self.rows.iter().map(|(revision, value)| (*revision, &value[..])))?;
        self.rows.clear();
        self.bytes = 0;
        Ok(())
    }
}

fn kept(keep: &mut impl Keep, bucket: Bucket, key: &[u8], value: Bytes) -> Result<Option<Bytes>, Error> {
    let wrong =
        |detail| etcd::Error::Row { bucket: bucket.name().to_owned(), row: key.escape_ascii().to_string(), detail };
    Ok(keep.entry(bucket, key, value).map_err(wrong)?)
}

fn finish(mut loader: Loader, loaded: Loaded, keep: &mut impl Keep) -> Result<Loaded, Error> {
    for (bucket, key, value) in keep.extra_entries(&loaded) {
        loader.entry(bucket, &key, &value)?;
    }
    loader.finish()?;
    Ok(loaded)
}
