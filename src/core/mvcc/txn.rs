//! A write transaction. Its changes share one main revision and are numbered within it. The transaction itself sees
//! its changes at once.
//!
//! A transaction writes directly to the shared key index and to the open batch. Views do not show its changes,
//! because its revision is higher than that of every published view. There is no rollback, because raft has already
//! committed the log entries that are applied here. When a transaction ends or is dropped, the store's revision
//! increases by one if anything was changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::mvccpb::KeyValue;

use super::index::{Doomed, KeyRange, Span};
use super::key_index::Mark;
use super::read::{Detail, Error, RangeOptions, RangeResult, Read, Revision, Write};
use super::row::{encode, sharing};
use super::store::{MOST_SWEEPS, Store};
use super::view::View;

/// A range of this size is left to a sweep even if it has few keys, so that watchers read its values in steps.
const SWEEP_BYTES: u64 = 16 << 20;

#[derive(Debug)]
pub struct WriteTxn<'a> {
    store: &'a mut Store,
    /// The main revision of all changes in this transaction.
    main: i64,
    changes: Vec<KeyValue>,
    /// The number of changes, with those that are left to a sweep.
    count: i64,
}

impl<'a> WriteTxn<'a> {
    pub(super) fn new(store: &'a mut Store) -> WriteTxn<'a> {
        let main = store.revision() + 1;
        WriteTxn { store, main, changes: Vec::new(), count: 0 }
    }

    /// The changes so far, in order. A deletion is a `KeyValue` that has only the key and the revision, so its
    /// `version` is 0. Those that are left to a sweep are missing.
    pub fn changes(&self) -> &[KeyValue] {
        &self.changes
    }

    /// Ends the transaction. Returns its changes in the form of [`WriteTxn::changes`].
    pub fn end(mut self) -> Vec<KeyValue> {
        std::mem::take(&mut self.changes)
    }

    /// A view in which [`View::locate`] finds what this transaction sees now. Later compactions wait for its end.
    pub(crate) fn bookmark(&self) -> Arc<View> {
        self.store.bookmark(self.rev(), self.next())
    }

    /// Whether the deletion of so many more keys is left to a sweep.
    pub(crate) fn is_large(&self, keys: usize) -> bool {
        // Small deletions must not use up the sweeps that a large one needs.
        let earlier = if self.store.sweeps() < MOST_SWEEPS.get() / 2 { self.changes.len() } else { 0 };
        keys > 0 && self.store.sweep_keys().is_some_and(|least| earlier + keys >= least)
    }

    /// Leaves the deletion of these keys to a sweep. No other change may follow, because they are not counted.
    pub(crate) fn sweep(&mut self, keys: BTreeSet<Bytes>) {
        if keys.iter().any(|key| self.store.has(key)) {
            self.store.doom(Doomed::Listed(keys), self.next());
            self.count += 1;
        }
    }

    fn next(&self) -> Revision {
        Revision { main: self.main, sub: self.count }
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        if self.changed() {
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

    fn scan(&self, key: &[u8], end: &[u8], detail: Detail, f: &mut dyn FnMut(&KeyValue) -> bool) -> Result<(), Error> {
        self.store.base().scan(&self.store.index, self.rev(), (key, end), detail, f)
    }

    fn range(&self, key: &[u8], end: &[u8], options: RangeOptions) -> Result<RangeResult, Error> {
        let mut stamp = *self.store.stamp();
        stamp.rev = self.rev();
        self.store.base().range(&self.store.index, &stamp, KeyRange::new(key, end), options)
    }

    fn heads(&self, key: &[u8], end: &[u8], options: RangeOptions) -> Result<RangeResult, Error> {
        let mut stamp = *self.store.stamp();
        stamp.rev = self.rev();
        self.store.base().heads(&self.store.index, &stamp, KeyRange::new(key, end), options)
    }
}

impl Write for WriteTxn<'_> {
    fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> i64 {
        let revision = self.next();
        let (create_revision, version) =
            self.store.index.put(&key, Mark::new(revision, Some(value.len())).with_lease(lease));
        self.count += 1;
        let kv = KeyValue { key, create_revision, mod_revision: self.main, version, value, lease };
        let row = encode(&kv);
        // Most transactions have one change, and `push` would make room for four.
        self.changes.reserve_exact(usize::from(self.changes.is_empty()));
        self.changes.push(sharing(&row, kv));
        self.store.push_row(revision, row);
        self.main
    }

    fn delete_range(&mut self, key: &[u8], end: &[u8]) -> i64 {
        // Only the simulator leaves single keys to a sweep.
        if self.store.sweep_keys().is_some_and(|least| !end.is_empty() || least == 1) {
            let found = self.store.index.revisions(KeyRange::new(key, end), self.rev(), 0);
            let (_, count) = found.expect("the writer is never behind a compaction");
            let bytes = || self.store.index.estimate(KeyRange::new(key, end), u64::MAX).bytes;
            if self.is_large(count) || count > 1 && bytes() >= SWEEP_BYTES {
                self.store.doom(Doomed::Range(Span::new(key, end)), self.next());
                self.count += count as i64;
                return count as i64;
            }
        }
        let found = self.store.index.keys(KeyRange::new(key, end), self.rev());
        let keys = found.expect("the writer is never behind a compaction");
        for key in &keys {
            let revision = self.next();
            let deleted = self.store.index.tombstone(key, revision);
            assert!(deleted, "the key was just found");
            let mut kv = KeyValue { key: key.clone(), ..KeyValue::default() };
            self.store.push_row(revision, encode(&kv));
            kv.mod_revision = self.main;
            self.changes.push(kv);
            self.count += 1;
        }
        keys.len() as i64
    }

    fn changed(&self) -> bool {
        self.count > 0
    }
}
