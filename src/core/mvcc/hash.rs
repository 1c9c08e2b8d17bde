//! Computes the hashes by which replicas are compared. As in etcd, they are CRC-32C checksums: `HashKV` covers the
//! rows of the key history in the order of their revisions, and `Hash` covers the whole store.
//!
//! `HashKV` at revision `rev` covers the rows up to `rev`. But a row at or below the compaction revision is
//! included only if it holds the value that its key has at `rev`. A compaction removes rows gradually, and the hash
//! must not depend on how many rows it has removed already.
//!
//! Two corner cases follow etcd. If no key exists at `rev`, the hash includes the values that the keys had at the
//! compaction revision. And a tombstone exactly at the compaction revision is never included: a compaction removes
//! it in etcd before 3.5.16 and keeps it in later releases, but all releases must compute the same hash.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use super::backend::{META_CONSISTENT_INDEX, META_FINISHED_COMPACT, META_TERM};
use super::compact::Pass;
use super::crc::concatenated;
use super::index::{KeyRange, Pruned};
use super::key_index::Mark;
use super::overlay::Bucket;
use super::read::{Error, Revision};
use super::revisions::{Ascending, Revisions};
use super::row::{ROW_KEY_LEN, Rows, is_tombstone, row_key};
use super::values::Stored;
use super::view::{View, after};
use crate::tunable::Tunable;

/// The name of etcd's bucket of rows. The hash starts with these bytes.
pub(super) const ROWS_NAME: &[u8] = b"key";
/// The suffix of a tombstone's row key in etcd.
const TOMBSTONE_MARK: &[u8] = b"t";
/// Rows that redb does not have yet are read from memory, from an overlay. This is the maximum number of rows that
/// are read while the overlay is locked.
const CHUNK: Tunable = Tunable::new(1_000, 17);

/// The response of `Maintenance.HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    pub compact_revision: i64,
    pub hash_revision: i64,
}

/// Whether a hash reads packed rows. Either way, the hashes in their stubs stand for them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Packed {
    /// Their packed bytes are compared with their checksums, so damage is noticed.
    Verified,
    Trusted,
}

impl View {
    /// The hash of the history up to `rev`, or up to this view's revision if `rev` is 0. If `rev` is negative, the
    /// result is the hash of an empty history, as in etcd.
    pub fn hash_kv(&self, rev: i64) -> Result<HashKv, Error> {
        self.hash_up_to(rev, Packed::Verified)
    }

    /// [`View::hash_kv`] without reading packed rows, and so without noticing damage in them.
    pub(crate) fn hash_by_stubs(&self, rev: i64) -> Result<HashKv, Error> {
        self.hash_up_to(rev, Packed::Trusted)
    }

    fn hash_up_to(&self, rev: i64, packed: Packed) -> Result<HashKv, Error> {
        let stamp = self.stamp();
        let at = if rev == 0 { stamp.rev } else { rev };
        if at < 0 {
            let hash = crc32c::crc32c(ROWS_NAME);
            return Ok(HashKv { hash, compact_revision: stamp.compact_rev, hash_revision: at });
        }
        if at < stamp.compact_rev {
            return Err(Error::Compacted);
        }
        if at > stamp.rev {
            return Err(Error::FutureRev);
        }
        self.refuse_skipped(rev)?;
        let overtaken = if rev == 0 { Error::Overtaken } else { Error::Compacted };
        let kept = self.kept(at, stamp.compact_rev, |mark| !mark.is_tombstone()).map_err(|Pruned| overtaken)?;
        self.hash_history(at, &kept, packed)
    }

    /// The hash that `pass` leaves behind: the hash up to its revision, before the pass has removed anything. Fails
    /// with [`Error::Overtaken`] if the pass has begun.
    pub fn hash_before(&self, pass: &Pass) -> Result<HashKv, Error> {
        let at = pass.revision;
        let former = pass.former.ok_or(Error::Overtaken)?;
        if let Some(hash) = self.hash_by_digests(at, former)? {
            return Ok(HashKv { hash, compact_revision: former, hash_revision: at });
        }
        // The compaction keeps a tombstone at its revision, so in etcd that key counts as existing.
        let exists = |mark: Mark| !mark.is_tombstone() || mark.main == at;
        let kept = self.kept(at, former, exists).map_err(|Pruned| Error::Overtaken)?;
        self.hash_history(at, &kept, Packed::Trusted)
    }

    /// Whether [`View::hash_kv`] and [`View::hash_before`] may differ at revision `at`, as they do in etcd. That is so
    /// if this revision has deleted the last key.
    pub fn has_two_hashes(&self, at: i64) -> bool {
        if self.index().first(KeyRange::From(b""), at, 1, |_, _| ()).is_ok_and(|(found, _)| !found.is_empty()) {
            return false;
        }
        let (mut has_keys, mut is_deletion) = (false, false);
        let walked = self.index().for_each_mark(at, |mark| {
            has_keys |= !mark.is_tombstone();
            is_deletion |= mark.main == at;
        });
        walked.is_err() || is_deletion && !has_keys
    }

    fn hash_history(&self, at: i64, kept: &Survivors, packed: Packed) -> Result<HashKv, Error> {
        let mut crc = crc32c::crc32c(ROWS_NAME);
        self.hash_rows(&mut crc, at, kept, packed)?;
        Ok(HashKv { hash: crc, compact_revision: kept.compacted, hash_revision: at })
    }

    /// The hash of the whole store, except the consistent index, its term, and the revision of the last finished
    /// compaction.
    pub fn hash(&self) -> Result<u32, Error> {
        let mut crc = 0;
        let mut names: Vec<(&[u8], Option<Bucket>)> =
            self.buckets().map(|b| (b.name().as_bytes(), Some(b))).chain([(ROWS_NAME, None)]).collect();
        names.sort_unstable_by_key(|(name, _)| *name);
        for (name, bucket) in names {
            crc = crc32c::crc32c_append(crc, name);
            let Some(bucket) = bucket else {
                let kept = self.survivors(self.stamp().compact_rev).map_err(|Pruned| Error::Overtaken)?;
                self.hash_rows(&mut crc, self.stamp().rev, &kept, Packed::Verified)?;
                continue;
            };
            for (key, value) in self.bucket_scan(bucket)? {
                let progress = [META_CONSISTENT_INDEX, META_TERM, META_FINISHED_COMPACT].contains(&&*key);
                if bucket != Bucket::Meta || !progress {
                    crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, &key), &value);
                }
            }
        }
        Ok(crc)
    }

    /// Selects the rows at or below the compaction revision `compacted` that the hash at revision `at` includes.
    /// `exists` says whether a key with this newest mark exists at `at`.
    fn kept(&self, at: i64, compacted: i64, exists: impl Fn(Mark) -> bool) -> Result<Survivors, Pruned> {
        if compacted <= 0 {
            return Ok(Survivors::new(compacted, Ascending::default()));
        }
        let mut any = false;
        let mut revisions = Revisions::default();
        self.index().for_each_mark(at, |mark| {
            any |= exists(mark);
            if !mark.is_tombstone() && mark.main <= compacted {
                revisions.push(mark.revision());
            }
        })?;
        if !any {
            return self.survivors(compacted);
        }
        Ok(Survivors::new(compacted, revisions.sorted()))
    }

    /// For each key that exists at the compaction revision `compacted`, the revision of its value.
    fn survivors(&self, compacted: i64) -> Result<Survivors, Pruned> {
        let mut revisions = Revisions::default();
        if compacted > 0 {
            self.index().for_each_mark(compacted, |mark| {
                if !mark.is_tombstone() {
                    revisions.push(mark.revision());
                }
            })?;
        }
        Ok(Survivors::new(compacted, revisions.sorted()))
    }

    /// Adds the rows up to revision `upto` to the hash `crc`, except those that `kept` leaves out.
    fn hash_rows(&self, crc: &mut u32, upto: i64, kept: &Survivors, packed: Packed) -> Result<(), Error> {
        let mut scan = self.base().reader.values().scan();
        self.each_kept_row(upto, kept, |revision, stored| {
            if let (Stored::Stub(stub), Packed::Verified) = (&stored, packed) {
                scan.packed(stub).map_err(|error| self.explain(revision, error))?;
            }
            append_stored(crc, revision, stored);
            Ok(())
        })
    }

    /// Selects the rows at or below the compaction revision that the compaction keeps. If a later compaction may have
    /// removed some of them from the key index, this reads the rows of the view, which takes longer.
    pub fn survivors_of_compaction(&self) -> Result<Survivors, Error> {
        let at = self.stamp().compact_rev;
        let mut revisions = Revisions::default();
        if at > 0 {
            // A tombstone exactly at the compaction revision is kept, because a watch that starts there has to
            // report the deletion.
            let mut keep = |mark: Mark| {
                if !mark.is_tombstone() || mark.main == at {
                    revisions.push(mark.revision());
                }
            };
            if self.index().for_each_mark(at, &mut keep).is_err() {
                // An unreadable page may have only obsolete rows, which the index of a newer view can tell.
                return Ok(Survivors::new(at, self.survivors_among_rows(at).map_err(|_| Error::Overtaken)?));
            }
        }
        Ok(Survivors::new(at, revisions.sorted()))
    }

    /// A compaction deletes its rows in ascending order, so no key has lost its tombstone before its older rows.
    fn survivors_among_rows(&self, at: i64) -> Result<Ascending, Error> {
        let mut newest = BTreeMap::<Box<[u8]>, Revision>::new();
        self.each_kept_row(at, &Survivors::new(-1, Ascending::default()), |revision, stored| {
            let row = stored.header(revision).map_err(Error::Storage)?;
            match row.tombstone && revision.main < at {
                true => newest.remove(row.key),
                false => newest.insert(row.key.into(), revision),
            };
            Ok(())
        })?;
        Ok(newest.into_values().collect())
    }

    /// Calls `f` with every row that belongs in a snapshot of this view, in the order of revisions. Rows that the
    /// compaction does not keep are left out, even if it has not removed them yet.
    pub fn for_each_row(
        &self,
        survivors: &Survivors,
        mut f: impl FnMut(Revision, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut scan = self.base().reader.values().scan();
        let mut buffer = Vec::new();
        self.each_kept_row(self.stamp().rev, survivors, |revision, stored| {
            f(revision, scan.row(stored, &mut buffer).map_err(|error| self.explain(revision, error))?)
        })
    }

    /// Like [`View::for_each_row`], but calls `f` as [`View::with_heads`] does.
    pub(crate) fn for_each_head(
        &self,
        survivors: &Survivors,
        mut f: impl FnMut(Revision, &[u8], usize) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.each_kept_row(self.stamp().rev, survivors, |revision, stored| f(revision, stored.head(), stored.row_len()))
    }

    pub(super) fn each_kept_row(
        &self,
        upto: i64,
        kept: &Survivors,
        mut f: impl FnMut(Revision, Stored<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.each_kept_row_from(Revision::default(), upto, kept, |revision, stored, _| f(revision, stored))
    }

    /// `f` is also told whether `kept` lists the row.
    pub(super) fn each_kept_row_from(
        &self,
        first: Revision,
        upto: i64,
        kept: &Survivors,
        mut f: impl FnMut(Revision, Stored<'_>, bool) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let listed = RefCell::new(kept.revisions.clone());
        let next = Cell::new(first);
        let mut take = |revision: Revision, value: &[u8]| {
            next.set(after(revision));
            let is_listed = listed.borrow_mut().seek(revision) == Some(revision);
            if is_listed || revision.main > kept.compacted {
                f(revision, Stored::parse(value), is_listed)
            } else {
                Ok(())
            }
        };
        let mut from = first;
        let was_read = Cell::new(false);
        while let Err(error) = self.base().reader.for_each_stored(from, upto, |revision, value| {
            was_read.set(true);
            take(revision, value)?;
            was_read.set(false);
            Ok(true)
        }) {
            if was_read.get() {
                return Err(error);
            }
            let needed = kept.after_unneeded(next.get(), listed.borrow_mut().seek(next.get()));
            from = needed.ok_or_else(|| self.explain(next.get(), error))?;
            next.set(from);
        }
        self.index().sweep_up_to(upto);
        for overlay in &self.base().overlays {
            let mut from = first;
            loop {
                let mut chunk = Rows::at_most(CHUNK.get(), usize::MAX);
                overlay.rows_from(from, upto, &mut chunk);
                for row in &chunk.rows {
                    take(row.revision, &row.value)?;
                }
                match chunk.rows.last() {
                    Some(last) if chunk.more => from = after(last.revision),
                    _ => break,
                }
            }
        }
        Ok(())
    }
}

/// Which rows a reader of the whole history needs. Above the compaction revision `compacted` it needs all rows; up to
/// this revision it needs only those in `revisions`.
#[derive(Debug)]
pub struct Survivors {
    compacted: i64,
    revisions: Ascending,
}

impl Survivors {
    pub(super) fn new(compacted: i64, revisions: Ascending) -> Survivors {
        Survivors { compacted, revisions }
    }

    /// Finds out where reading can continue when the row at `next` is unreadable. Returns the first needed revision
    /// after `next`, or `None` if the row at `next` itself is needed. So an unreadable page does no harm if it has
    /// only obsolete rows, which a compaction could not remove. `listed` is the first of `revisions` from `next` on.
    fn after_unneeded(&self, next: Revision, listed: Option<Revision>) -> Option<Revision> {
        let uncompacted = Revision { main: self.compacted + 1, sub: 0 };
        Some(listed.map_or(uncompacted, |needed| needed.min(uncompacted))).filter(|needed| *needed > next)
    }
}

/// Adds a row to a hash, as etcd has it. The hash in a stub stands for its row. Returns the number of bytes.
pub(super) fn append_stored(crc: &mut u32, revision: Revision, stored: Stored<'_>) -> u32 {
    *crc = crc32c::crc32c_append(*crc, &row_key(revision));
    let mark = if matches!(stored, Stored::Row(row) if is_tombstone(row)) { TOMBSTONE_MARK } else { b"" };
    *crc = match stored {
        Stored::Stub(stub) => concatenated(*crc, stub.row_hash, stub.row_len),
        Stored::Row(row) if mark.is_empty() => crc32c::crc32c_append(*crc, row),
        Stored::Row(row) => crc32c::crc32c_append(crc32c::crc32c_append(*crc, mark), row),
    };
    (ROW_KEY_LEN + mark.len() + stored.row_len()) as u32
}
