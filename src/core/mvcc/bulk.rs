//! Writes a whole new store from sorted input: from a snapshot, from the database of an etcd, or from another
//! store.
//!
//! The file has a temporary name until it is complete and durable, so a crash leaves either the whole store or
//! none. The caller validates the contents.

use std::io;
use std::sync::Arc;

use redb::{Database, WriteTransaction};

use super::backend::{begin, write_bucket};
use super::blocks::{Blocks, directory};
use super::layout::StoreFile;
use super::overlay::Bucket;
use super::read::{Error, Revision};
use super::row::row_key;
use super::values::Values;
use crate::ports::disk::Disk;
use crate::tunable::Tunable;

/// The size of redb's cache while the store is loaded. Half of it takes new pages.
const CACHE_BYTES: usize = 4 << 20;
/// The loader commits after this many bytes, which limits its memory use.
/// The number is smaller than the cache, so that the cache still has all new pages when redb commits. redb computes
/// their checksums only then, and has to read and write a page again if the cache has evicted it.
const COMMIT_BYTES: Tunable = Tunable::new(1 << 20, 4 << 10);
/// One of so many commits syncs the file, which limits how long others wait for the same disk.
const SYNCED_COMMITS: usize = 4;

/// Writes a new store. Dropping a loader before [`Loader::finish`] removes the unfinished file.
pub struct Loader {
    disk: Arc<dyn Disk>,
    path: String,
    blocks: Blocks,
    values: Values,
    db: Option<Database>,
    txn: Option<WriteTransaction>,
    uncommitted_bytes: usize,
    commits: usize,
}

impl Loader {
    /// Begins a new store. The finished file will be at `path`, where no file may exist yet.
    pub fn create(disk: &Arc<dyn Disk>, path: &str) -> Result<Loader, Error> {
        let failed = |error: io::Error| Error::Storage(format!("creating the store {path}: {error}"));
        let temporary = temporary(path);
        if disk.exists(&temporary).map_err(failed)? {
            disk.remove(&temporary).map_err(failed)?;
        }
        let blocks = Blocks::unfinished(disk, &temporary).map_err(failed)?;
        let file = StoreFile::new(blocks.clone());
        let values = Values::new(file.clone());
        let mut loader = Loader {
            disk: disk.clone(),
            path: path.to_owned(),
            blocks,
            values,
            db: None,
            txn: None,
            uncommitted_bytes: 0,
            commits: 0,
        };
        loader.guarded(|loader| {
            let mut builder = Database::builder();
            builder.set_cache_size(CACHE_BYTES);
            let db = loader.db.insert(builder.create_with_backend(file)?);
            let txn = db.begin_write()?;
            begin(&txn)?;
            loader.txn = Some(txn);
            Ok(())
        })?;
        Ok(loader)
    }

    /// Adds rows, which must arrive in the order of their revisions.
    pub fn rows<'a>(&mut self, rows: impl IntoIterator<Item = (Revision, &'a [u8])>) -> Result<(), Error> {
        let rows: Vec<_> = rows.into_iter().map(|(revision, value)| (row_key(revision), value)).collect();
        self.write(rows.iter().map(|(_, value)| value.len()).sum(), |txn, values| values.append(txn, rows.into_iter()))
    }

    /// Runs `change`, which adds about `bytes` bytes.
    pub(super) fn write<T>(
        &mut self,
        bytes: usize,
        change: impl FnOnce(&WriteTransaction, &mut Values) -> Result<T, redb::Error>,
    ) -> Result<T, Error> {
        self.guarded(|loader| {
            let changed = change(loader.txn.as_ref().expect("it is open"), &mut loader.values)?;
            loader.uncommitted_bytes += bytes;
            if loader.uncommitted_bytes >= COMMIT_BYTES.get() {
                // This commit is durable, because redb computes checksums only in durable commits. If only the last
                // commit were durable, that commit would have to read and write all pages again.
                loader.commits += 1;
                loader.blocks.skip_syncs(!loader.commits.is_multiple_of(SYNCED_COMMITS));
                loader.commit()?;
                loader.blocks.skip_syncs(false);
                loader.txn = Some(loader.db.as_ref().expect("it is open").begin_write()?);
            }
            Ok(changed)
        })
    }

    /// Adds an entry to a bucket.
    pub fn entry(&mut self, bucket: Bucket, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.guarded(|loader| {
            write_bucket(loader.txn(), bucket)?.insert(key, value)?;
            Ok(())
        })
    }

    /// Syncs the store, and renames it from its temporary name to its final one.
    pub fn finish(self) -> Result<(), Error> {
        let path = self.path.clone();
        self.finish_as(&path)
    }

    /// Like [`Loader::finish`], with another name in the same directory.
    pub(crate) fn finish_as(mut self, path: &str) -> Result<(), Error> {
        self.guarded(|loader| {
            loader.commit()?;
            Ok(loader.db.take().expect("it is open").close()?)
        })?;
        let failed = |error: io::Error| Error::Storage(format!("finishing the store {path}: {error}"));
        self.blocks.finish().map_err(failed)?;
        self.disk.rename(&temporary(&self.path), path).map_err(failed)?;
        if !mutation!(ReceivedNameNotSynced) {
            self.disk.sync_dir(directory(&self.path)).map_err(failed)?;
        }
        self.path.clear();
        Ok(())
    }

    fn txn(&self) -> &WriteTransaction {
        self.txn.as_ref().expect("a transaction is open until the store is finished")
    }

    fn commit(&mut self) -> Result<(), redb::Error> {
        self.values.commit(self.txn.take().expect("a transaction is open"))?;
        self.uncommitted_bytes = 0;
        Ok(())
    }

    fn guarded<T>(&mut self, f: impl FnOnce(&mut Loader) -> Result<T, redb::Error>) -> Result<T, Error> {
        f(self).map_err(|error| Error::Storage(format!("writing the store {}: {error}", self.path)))
    }
}

impl Drop for Loader {
    /// Removes the file of an unfinished store.
    fn drop(&mut self) {
        if !self.path.is_empty() {
            self.blocks.poison().set();
            self.txn = None;
            self.db = None;
            let _ = self.disk.remove(&temporary(&self.path));
        }
    }
}

fn temporary(path: &str) -> String {
    format!("{path}.creating")
}
