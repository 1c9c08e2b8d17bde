//! A write transaction. Its changes share one main revision and are numbered within it. The transaction itself sees
//! its changes at once.
//!
//! A transaction writes directly to the shared key index and to the open batch. Views do not show its changes,
//! because its revision is higher than that of every published view. There is no rollback, because raft has already
//! committed the log entries that are applied here. When a transaction ends or is dropped, the store's revision
//! increases by one if anything was changed.

use bytes::Bytes;
use lockstep_proto::mvccpb::KeyValue;

use super::index::KeyRange;
use super::read::{Error, RangeOptions, RangeResult, Read, Revision, Write};
use super::row::{encode, sharing};
use super::store::Store;

#[derive(Debug)]
pub struct WriteTxn<'a> {
    store: &'a mut Store,
    /// The main revision of all changes in this transaction.
    main: i64,
    changes: Vec<KeyValue>,
}

impl<'a> WriteTxn<'a> {
    pub(super) fn new(store: &'a mut Store) -> WriteTxn<'a> {
        let main = store.revision() + 1;
        WriteTxn { store, main, changes: Vec::new() }
    }

    /// The changes so far, in order. A deletion is a `KeyValue` that has only the key and the revision, so its
    /// `version` is 0.
    pub fn changes(&self) -> &[KeyValue] {
        &self.changes
    }

    /// Ends the transaction. Returns its changes in the form of [`WriteTxn::changes`].
    pub fn end(mut self) -> Vec<KeyValue> {
        let changes = std::mem::take(&mut self.changes);
        if !changes.is_empty() {
            self.store.advance();
        }
        changes
    }

    fn next(&self) -> Revision {
        Revision { main: self.main, sub: self.changes.len() as i64 }
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        if !self.changes.is_empty() {
            self.store.advance();
        }
    }
}

impl Read for WriteTxn<'_> {
    fn rev(&self) -> i64 {
        if self.changed() { self.main } else { self.main - 1 }
    }

    fn compact_rev(&self) -> i64 {
        self.store.compact_revision()
    }

    fn range(&self, key: &[u8], end: &[u8], options: RangeOptions) -> Result<RangeResult, Error> {
        let mut stamp = *self.store.stamp();
        stamp.rev = self.rev();
        self.store.base().range(&self.store.index, &stamp, KeyRange::new(key, end), options)
    }
}

impl Write for WriteTxn<'_> {
    fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> i64 {
        let revision = self.next();
        let (create_revision, version) = self.store.index.put(&key, revision);
        let kv = KeyValue { key, create_revision, mod_revision: self.main, version, value, lease };
        let row = encode(&kv);
        // Most transactions have one change, and `push` would make room for four.
        self.changes.reserve_exact(usize::from(self.changes.is_empty()));
        self.changes.push(sharing(&row, kv));
        self.store.push_row(revision, row);
        self.main
    }

    fn delete_range(&mut self, key: &[u8], end: &[u8]) -> i64 {
        let found = self.store.index.keys(KeyRange::new(key, end), self.rev());
        let keys = found.expect("the writer is never behind a compaction");
        for key in &keys {
            let revision = self.next();
            let deleted = self.store.index.tombstone(key, revision);
            debug_assert!(deleted, "the key was just found");
            let mut kv = KeyValue { key: key.clone(), ..KeyValue::default() };
            self.store.push_row(revision, encode(&kv));
            kv.mod_revision = self.main;
            self.changes.push(kv);
        }
        keys.len() as i64
    }

    fn changed(&self) -> bool {
        !self.changes.is_empty()
    }
}
