//! Reads the store's file as of one commit.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable};

use super::backend::{BucketReader, ROWS, Trouble, read_bucket, read_guarded};
use super::findings::Place;
use super::lost::Lost;
use super::overlay::{Bucket, BucketEntry};
use super::read::{Error, Revision};
use super::row::{ROW_KEY_LEN, Row, Rows, header, parse_row_key, row_key};
use super::values::{Source, Stored};
use super::view::after;

type Visitor<'a> = dyn FnMut(Revision, &[u8]) -> Result<bool, Error> + 'a;

/// A redb read transaction with its tables open. redb cannot reuse the pages of the transaction's snapshot, so a
/// reader should be short-lived.
pub(super) struct Reader {
    rows: ReadOnlyTable<&'static [u8; ROW_KEY_LEN], &'static [u8]>,
    /// In the order of [`Bucket::EVERY`]. The last one may be missing.
    buckets: Vec<BucketReader>,
    /// The damaged parts of the file. A replaced file stays open while a reader holds this reference.
    file: Arc<Lost>,
    values: Source,
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Reader")
    }
}

impl Reader {
    pub(super) fn new(txn: &ReadTransaction, values: Source, file: Arc<Lost>) -> Result<Reader, redb::Error> {
        let rows = txn.open_table(ROWS)?;
        let mut buckets = Vec::with_capacity(Bucket::EVERY.len());
        for bucket in Bucket::EVERY {
            buckets.extend(read_bucket(txn, bucket)?);
        }
        Ok(Reader { rows, buckets, file, values })
    }

    pub(super) fn values(&self) -> &Source {
        &self.values
    }

    /// The damaged parts of the file that reads have found.
    pub(super) fn lost(&self) -> &Lost {
        &self.file
    }

    pub(super) fn shared_lost(&self) -> Arc<Lost> {
        self.file.clone()
    }

    /// Whether a scan of the file can begin with this row. A lookup would not tell, because redb keeps the root for it.
    pub(super) fn has_in_file(&self, revision: Revision) -> bool {
        let mut first = None;
        let scanned = self.scan_file(revision, i64::MAX, |found, _| {
            first = Some(found);
            Ok(false)
        });
        scanned.is_ok() && first == Some(revision)
    }

    pub(super) fn row(&self, revision: Revision) -> Result<Option<Bytes>, Error> {
        let row = self.with_stored(revision, |stored| match stored {
            Stored::Row(row) => Ok(Bytes::copy_from_slice(row)),
            Stored::Stub(stub) => self.values.row(revision, &stub),
        });
        row?.transpose()
    }

    /// Calls `f` with a row or its stub, without copying it.
    pub(super) fn with_stored<T>(
        &self,
        revision: Revision,
        f: impl FnOnce(Stored<'_>) -> T,
    ) -> Result<Option<T>, Error> {
        if let Some(row) = self.file.mended.row(revision) {
            return Ok(Some(f(Stored::Row(&row))));
        }
        read_guarded(|| {
            let found = self.rows.get(&row_key(revision))?;
            Ok(found.map(|stored| f(Stored::parse(stored.value()))))
        })
    }

    /// The revision of the first row from `from` on, if there is one and its page is readable.
    pub(super) fn first_from(&self, from: Revision) -> Option<Revision> {
        let mut first = None;
        let read = self.for_each_stored(from, i64::MAX, |revision, _| {
            first = Some(revision);
            Ok(false)
        });
        read.ok().and(first)
    }

    /// Calls `f` with every row or stub from `from` on, up to the main revision `upto`, until `f` returns `false`.
    pub(super) fn for_each_stored(
        &self,
        from: Revision,
        upto: i64,
        mut f: impl FnMut(Revision, &[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        if self.file.mended.is_used() { self.scan_mended(from, upto, &mut f) } else { self.scan_file(from, upto, f) }
    }

    #[cold]
    fn scan_mended(&self, mut from: Revision, upto: i64, f: &mut Visitor<'_>) -> Result<(), Error> {
        let mended = &self.file.mended;
        loop {
            let mut is_refused = false;
            let scanned = self.scan_file(from, upto, |revision, stored| {
                from = after(revision);
                f(revision, mended.row(revision).as_deref().unwrap_or(stored)).inspect_err(|_| is_refused = true)
            });
            let Err(error) = scanned else { return Ok(()) };
            let gap = mended.gap_at(from, self).filter(|_| !is_refused).ok_or(error)?;
            for &revision in &gap.revisions[gap.revisions.partition_point(|at| *at < from)..] {
                if revision.main > upto || !f(revision, &mended.row(revision).expect("a gap has all its rows"))? {
                    return Ok(());
                }
            }
            from = gap.to;
        }
    }

    fn scan_file(
        &self,
        from: Revision,
        upto: i64,
        mut f: impl FnMut(Revision, &[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let from = row_key(from);
        let range = (Bound::Included(&from), Bound::<&[u8; ROW_KEY_LEN]>::Unbounded);
        read_guarded(|| {
            for entry in self.rows.range::<&[u8; ROW_KEY_LEN]>(range)? {
                let (key, value) = entry?;
                let revision = parse_row_key(key.value()).ok_or(Trouble::Shape("a row key is not a revision"))?;
                if revision.main > upto || !f(revision, value.value()).map_err(Trouble::Ours)? {
                    break;
                }
            }
            Ok(())
        })
    }

    /// A compressed row stays packed. The value of a stub is left out unless `is_needed` holds for its key, and the
    /// value is readable.
    pub(super) fn rows_from(
        &self,
        from: Revision,
        upto: i64,
        is_needed: impl Fn(&[u8]) -> bool,
        into: &mut Rows,
    ) -> Result<(), Error> {
        if into.more {
            return Ok(());
        }
        let mut scan = self.values.scan();
        self.for_each_stored(from, upto, |revision, stored| {
            let (value, packed) = match Stored::parse(stored) {
                Stored::Row(row) => (Bytes::copy_from_slice(row), None),
                Stored::Stub(stub) if header(stub.header).is_some_and(|row| !is_needed(row.key)) => {
                    (Bytes::copy_from_slice(stub.header), None)
                }
                Stored::Stub(stub) => match scan.packed(&stub) {
                    Ok(packed) => self.values.keep(revision, &stub, packed.into_owned().into()),
                    Err(_) => {
                        self.suspect(Place::Row(revision));
                        into.unreadable.push(into.rows.len());
                        (Bytes::copy_from_slice(stub.header), None)
                    }
                },
            };
            into.packed.extend(packed.map(|packed| (into.rows.len(), packed)));
            Ok(into.push(Row { revision, value }))
        })
    }

    /// Whether the store has this bucket.
    pub(super) fn has(&self, bucket: Bucket) -> bool {
        self.buckets.len() > bucket as usize
    }

    pub(super) fn entry(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let Some(table) = self.buckets.get(bucket as usize) else { return Ok(None) };
        read_guarded(|| {
            let found = table.get(key)?;
            Ok(found.map(|value| value.value().to_vec()))
        })
        .inspect_err(|_| _ = self.suspect(Place::Bucket(bucket)))
    }

    pub(super) fn entries(&self, bucket: Bucket) -> Result<Vec<BucketEntry>, Error> {
        self.read_entries(bucket).inspect_err(|_| _ = self.suspect(Place::Bucket(bucket)))
    }

    pub(super) fn read_entries(&self, bucket: Bucket) -> Result<Vec<BucketEntry>, Error> {
        let Some(table) = self.buckets.get(bucket as usize) else { return Ok(Vec::new()) };
        read_guarded(|| {
            let mut entries = Vec::new();
            for entry in table.iter()? {
                let (key, value) = entry?;
                entries.push((key.value().to_vec(), value.value().to_vec()));
            }
            Ok(entries)
        })
    }
}
