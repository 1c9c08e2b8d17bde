//! An overlay holds the changes of one batch in memory until redb has them. The writer adds changes to the overlay,
//! and views read them.
//!
//! A view shares the overlay with the writer, so publishing a view copies nothing. But the view ignores changes
//! that are newer than itself. These are rows with a higher revision than the view's, and changes of buckets with a
//! higher sequence number than the view's.
//!
//! An overlay does not record which rows a compaction deletes. A view that may still read such a row finds it in
//! its redb transaction or in one of its overlays.
//!
//! Each method releases its lock before it returns.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Weak;

use bytes::Bytes;
use parking_lot::RwLock;

use super::index::Span;
use super::read::Revision;
use super::row::{Row, Rows};
use super::tombstones::{Tombstones, merged};

/// The tables other than the key history. Except for the last one, they have the names of etcd's buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bucket {
    Alarm,
    Auth,
    AuthRoles,
    AuthUsers,
    Cluster,
    Lease,
    Members,
    MembersRemoved,
    Meta,
    /// The keys of the v2 API. A store has this table only after the first write to it.
    V2,
}

impl Bucket {
    /// The buckets that a store can have. Those that every store has come first, in the order of their names.
    pub const EVERY: [Bucket; 10] = [
        Bucket::Alarm,
        Bucket::Auth,
        Bucket::AuthRoles,
        Bucket::AuthUsers,
        Bucket::Cluster,
        Bucket::Lease,
        Bucket::Members,
        Bucket::MembersRemoved,
        Bucket::Meta,
        Bucket::V2,
    ];

    /// The buckets that every store has.
    pub const ALL: [Bucket; 9] = *Bucket::EVERY.first_chunk().expect("there are more");

    /// The name of the bucket, in the store and in snapshots.
    pub const fn name(self) -> &'static str {
        match self {
            Bucket::Alarm => "alarm",
            Bucket::Auth => "auth",
            Bucket::AuthRoles => "authRoles",
            Bucket::AuthUsers => "authUsers",
            Bucket::Cluster => "cluster",
            Bucket::Lease => "lease",
            Bucket::Members => "members",
            Bucket::MembersRemoved => "members_removed",
            Bucket::Meta => "meta",
            Bucket::V2 => "lockstepV2",
        }
    }
}

/// A key of a bucket and its value.
pub type BucketEntry = (Vec<u8>, Vec<u8>);

/// A key of a bucket and its new value. `None` means that the key is deleted.
pub(super) type BucketChange = (Bytes, Option<Bytes>);

/// The sequence number of a change, counted since the store was opened.
pub(super) type Seq = u64;

/// The changes of one batch.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    rows: RwLock<Vec<Row>>,
    /// In the order of their revisions.
    swept: RwLock<Vec<Tombstones>>,
    buckets: RwLock<BTreeMap<Bucket, Entries>>,
    pub sweeps: RwLock<Vec<LargeDeletion>>,
}

#[derive(Clone, Debug)]
pub(crate) struct LargeDeletion {
    pub revision: i64,
    pub keys: Span,
    /// The last compaction before it, and what makes later ones wait.
    pub(super) compact_rev: i64,
    pub(super) pin: Weak<()>,
}

/// The changes of one bucket.
#[derive(Debug, Default)]
struct Entries {
    /// The successive versions of each entry, oldest first.
    chains: BTreeMap<Bytes, Vec<Version>>,
    /// Deletions of many entries at once, each with its sorted keys. They take no allocation for each entry.
    purges: Vec<(Version, Vec<Bytes>)>,
}

/// The sequence number of a change, and the entry's value after it. `None` means that the entry is deleted.
type Version = (Seq, Option<Bytes>);

impl Overlay {
    pub(super) fn push_row(&self, row: Row) {
        let mut rows = self.rows.write();
        assert!(rows.last().is_none_or(|last| last.revision < row.revision), "rows of a batch ascend");
        rows.push(row);
    }

    /// Adds the rows of a step of a sweep. Later transactions may have rows already.
    pub(super) fn push_tombstones(&self, step: Tombstones) {
        let mut swept = self.swept.write();
        assert!(swept.last().is_none_or(|last| last.end() <= step.first), "sweeps run in the order of their revisions");
        swept.extend((step.count > 0).then_some(step));
    }

    pub(super) fn row(&self, revision: Revision) -> Option<Bytes> {
        let rows = self.rows.read();
        if let Ok(at) = rows.binary_search_by_key(&revision, |r| r.revision) {
            return Some(rows[at].value.clone());
        }
        let swept = self.swept.read();
        let step = swept.get(swept.partition_point(|step| step.end() <= revision))?;
        (step.first <= revision).then(|| step.rows_from(revision).next()).flatten().map(|row| row.value)
    }

    /// Adds the rows from revision `from` on to `into`, until `into` is full. Stops after the rows of the main
    /// revision `upto`.
    pub(super) fn rows_from(&self, from: Revision, upto: i64, into: &mut Rows) {
        if into.more {
            return;
        }
        self.with_rows(|rows, swept| {
            let rows = rows[rows.partition_point(|r| r.revision < from)..].iter().cloned();
            let swept = swept[swept.partition_point(|step| step.end() <= from)..].iter();
            let all = merged(rows, swept.flat_map(|step| step.rows_from(from)), |row| row.revision);
            all.take_while(|row| row.revision.main <= upto).all(|row| into.push(row));
        });
    }

    /// Calls `f` with the rows that transactions have written at once, and with those of sweeps.
    pub(super) fn with_rows<T>(&self, f: impl FnOnce(&[Row], &[Tombstones]) -> T) -> T {
        f(&self.rows.read(), &self.swept.read())
    }

    /// Records a change of an entry. `published` is the sequence number of the last published view. If the previous
    /// change of the entry has a higher number, no view can see that change, and the new one replaces it.
    pub(super) fn set(&self, bucket: Bucket, key: &[u8], value: Option<Bytes>, seq: Seq, published: Seq) {
        let mut buckets = self.buckets.write();
        let entries = &mut buckets.entry(bucket).or_default().chains;
        match entries.get_mut(key) {
            Some(chain) => match chain.last_mut() {
                Some(last) if last.0 > published => *last = (seq, value),
                _ => chain.push((seq, value)),
            },
            None => drop(entries.insert(Bytes::copy_from_slice(key), vec![(seq, value)])),
        }
    }

    /// Records the deletion of the entries with these keys, which must be sorted.
    pub(super) fn purge(&self, bucket: Bucket, keys: Vec<Bytes>, seq: Seq) {
        assert!(keys.is_sorted(), "the keys of a purge ascend");
        self.buckets.write().entry(bucket).or_default().purges.push(((seq, None), keys));
    }

    /// The last change of a key up to the sequence number `seq`. `None` if this batch has no such change, and
    /// `Some(None)` if the change deletes the key.
    pub(super) fn entry(&self, bucket: Bucket, key: &[u8], seq: Seq) -> Option<Option<Bytes>> {
        let buckets = self.buckets.read();
        let entries = buckets.get(&bucket)?;
        let chained = entries.chains.get(key).and_then(|chain| newest(chain, seq));
        let purged = entries.purges_upto(seq).filter(|(_, keys)| keys.binary_search_by(|it| it[..].cmp(key)).is_ok());
        let versions = purged.map(|(version, _)| version).chain(chained);
        versions.max_by_key(|(seq, _)| *seq).map(|(_, value)| value.clone())
    }

    /// For each entry of a bucket that this batch changes, the last change up to the sequence number `seq`, in key
    /// order.
    pub(super) fn entries(&self, bucket: Bucket, seq: Seq) -> Vec<BucketChange> {
        let buckets = self.buckets.read();
        let Some(entries) = buckets.get(&bucket) else {
            return Vec::new();
        };
        let chained = entries.chains.iter().filter_map(|(key, chain)| Some((key, newest(chain, seq)?)));
        let purged = entries.purges_upto(seq).flat_map(|(version, keys)| keys.iter().map(move |key| (key, version)));
        let mut changes: Vec<(&Bytes, &Version)> = chained.chain(purged).collect();
        // The stable sort merges runs that are sorted already.
        changes.sort_by_key(|&(key, (seq, _))| (key, Reverse(*seq)));
        changes.dedup_by_key(|(key, _)| *key);
        changes.into_iter().map(|(key, (_, value))| (key.clone(), value.clone())).collect()
    }

    /// Whether this batch changes a bucket, up to the sequence number `seq`.
    pub(super) fn changes(&self, bucket: Bucket, seq: Seq) -> bool {
        let buckets = self.buckets.read();
        let Some(entries) = buckets.get(&bucket) else { return false };
        entries.chains.values().any(|chain| chain[0].0 <= seq) || entries.purges_upto(seq).next().is_some()
    }

    /// For each bucket that this batch changes, the last change of each changed entry. The buckets are in the order
    /// of [`Bucket::EVERY`].
    pub(super) fn buckets(&self) -> Vec<(Bucket, Vec<BucketChange>)> {
        let touched: Vec<Bucket> = self.buckets.read().keys().copied().collect();
        touched.into_iter().map(|b| (b, self.entries(b, Seq::MAX))).collect()
    }
}

impl Entries {
    fn purges_upto(&self, seq: Seq) -> impl Iterator<Item = &(Version, Vec<Bytes>)> {
        self.purges.iter().take_while(move |((at, _), _)| *at <= seq)
    }
}

fn newest(chain: &[Version], seq: Seq) -> Option<&Version> {
    chain.iter().rev().find(|(at, _)| *at <= seq)
}
