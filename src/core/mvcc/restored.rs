//! Rebuilds what a store keeps in memory, in one pass over redb's rows and stubs.

use bytes::Bytes;

use super::backend::{
    Backend, Live, META_CONSISTENT_INDEX, META_FINISHED_COMPACT, META_SCHEDULED_COMPACT, META_TERM, OpenError, Pages,
};
use super::index::{Builder, Index};
use super::key_index::Mark;
use super::overlay::Bucket;
use super::read::{Error, Revision};
use super::reader::Reader;
use super::row::{ROW_KEY_LEN, damaged_row, parse_row_key};
use super::sorter::Sorter;
use super::values::Stored;

/// The state that is read from the file when the store is opened.
pub(super) struct Restored {
    pub reader: Reader,
    pub index: Index,
    pub attachments: Vec<(Bytes, i64)>,
    pub live: Live,
    pub rev: i64,
    pub finished: i64,
    pub scheduled: i64,
    pub consistent_index: u64,
    pub term: u64,
}

impl Restored {
    pub(super) fn read(backend: &mut Backend, pages: Pages, former: Option<&Index>) -> Result<Restored, OpenError> {
        let path = backend.path().to_string();
        let damaged = |detail: String| OpenError::Damaged { path: path.clone(), detail };
        let reader = backend.reader().map_err(|e| damaged(e.to_string()))?;
        let text = |e: Error| damaged(e.to_string());

        let mut live = Live::default();
        let mut sorter = Sorter::default();
        let (mut rev, mut skipped) = (1, Vec::new());
        let (gaps, mut scan) = (backend.values.gaps().map_err(|e| damaged(e.to_string()))?, reader.values().scan());
        let scanned = reader.for_each_stored(Revision::default(), i64::MAX, |revision, stored| {
            let stored = Stored::parse(stored);
            let found = stored.header(revision).map_err(Error::Storage)?;
            if let Stored::Stub(stub) = stored {
                if !backend.values.restore(&stub, &gaps) {
                    return Err(damaged_row(revision, "its value is not in the file"));
                }
                if pages == Pages::CheckAll && scan.packed(&stub).is_err() {
                    return Err(damaged_row(revision, format!("its value at offset {} is unreadable", stub.offset)));
                }
            }
            live.add(ROW_KEY_LEN, stored.row_len());
            sorter.push(revision, &found, stored.row_len());
            skipped.extend(super::skipped::of_row(found.key, revision.main, rev));
            rev = revision.main;
            Ok(true)
        });
        scanned.map_err(text)?;
        backend.values.restored(gaps);
        // This reader knows the size of the values.
        let reader = backend.reader().map_err(|e| damaged(e.to_string()))?;

        for bucket in Bucket::EVERY {
            for (key, value) in reader.entries(bucket).map_err(text)? {
                live.add(key.len(), value.len());
            }
        }
        let meta = |key: &[u8]| reader.entry(Bucket::Meta, key).map_err(text);
        let number = |key: &[u8]| -> Result<u64, OpenError> {
            let Some(value) = meta(key)? else { return Ok(0) };
            let bytes = value.try_into().map_err(|_| damaged(format!("{} is not a number", key.escape_ascii())))?;
            Ok(u64::from_be_bytes(bytes))
        };
        let revision = |key: &[u8]| -> Result<i64, OpenError> {
            let Some(value) = meta(key)? else { return Ok(-1) };
            let parsed = parse_row_key(&value);
            Ok(parsed.ok_or_else(|| damaged(format!("{} is not a revision", key.escape_ascii())))?.main)
        };
        let (finished, scheduled) = (revision(META_FINISHED_COMPACT)?, revision(META_SCHEDULED_COMPACT)?);
        let (mut consistent_index, term) = (number(META_CONSISTENT_INDEX)?, number(META_TERM)?);
        if mutation!(AppliedAgainAfterRestart) && consistent_index > 1 {
            consistent_index -= 1;
        }
        // The store's revision may be higher than that of every row. In etcd before 3.5.16, a compaction can remove
        // the newest row if it is a tombstone. And a restore with `--bump-revision` schedules a compaction at the
        // new revision, which has no row. In both cases, the store's revision is that of the compaction.
        let rev = if mutation!(RevisionOfRowsAlone) { rev } else { rev.max(finished).max(scheduled) };
        let (index, attachments) = index(sorter, former);
        *index.skipped.write() = skipped;
        Ok(Restored { reader, index, attachments, live, rev, finished, scheduled, consistent_index, term })
    }
}

/// Returns the index, and the keys whose newest row has a lease.
fn index(rows: Sorter, former: Option<&Index>) -> (Index, Vec<(Bytes, i64)>) {
    let (mut index, mut leased) = (Builder::after(former), Vec::<(Bytes, i64)>::new());
    rows.finish(|revision, row, row_bytes| {
        let mark = Mark::new(revision, row.value_bytes(row_bytes)).with_lease(row.lease);
        index.push(row.key, mark, row.create_revision, row.version);
        leased.pop_if(|(key, _)| **key == *row.key);
        if row.lease != 0 {
            leased.push((Bytes::copy_from_slice(row.key), row.lease));
        }
    });
    (index.finish(), leased)
}
