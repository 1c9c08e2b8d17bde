//! The receiver of a transfer. It checks each row as the opening of a store will, because a member cannot go on if
//! it has accepted a store that does not open.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use redb::{ReadableTable, WriteTransaction};

use super::{Frame, MAGIC, MOST_FRAME_BYTES, Row};
use crate::mvcc::backend::{ROWS, append_rows};
use crate::mvcc::bulk::Loader;
use crate::mvcc::overlay::Bucket;
use crate::mvcc::read::{Error, Revision};
use crate::mvcc::row::{RowKey, row_key};
use crate::mvcc::values::{NO_DICTIONARY, Stored, Stub, UNCOMPRESSED, Values};
use crate::mvcc::view::after;
use crate::ports::disk::Disk;

const AFTER_ALL: Revision = Revision { main: i64::MAX, sub: 0 };

/// A store that is being received. Dropping it removes its file.
pub struct Receiver {
    loader: Loader,
    /// The revision after the last row.
    next: Revision,
}

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Only after this failure can the receiver take another transfer.
    #[error("the transfer broke off: {0}")]
    Broken(#[from] io::Error),
    #[error("the transfer is invalid: {0}")]
    Invalid(String),
    #[error("{}", .0.detail())]
    Store(#[from] Error),
}

impl Receiver {
    /// `path` is as for [`Loader::create`].
    pub fn create(disk: &Arc<dyn Disk>, path: &str) -> Result<Receiver, Error> {
        Ok(Receiver { loader: Loader::create(disk, path)?, next: Revision::default() })
    }

    /// The revision from which a sender has to send rows.
    pub fn wanted(&self) -> Revision {
        self.next
    }

    /// Stores the rows of a transfer. Returns the entries of its buckets, which the caller checks and adds.
    pub fn read(&mut self, input: &mut dyn Read) -> Result<Vec<(Bucket, Bytes, Bytes)>, Failure> {
        if read_array(input)? != MAGIC {
            return Err(invalid("it has another version"));
        }
        // This file's numbers for the sender's dictionaries.
        let mut numbers = BTreeMap::from([UNCOMPRESSED, NO_DICTIONARY].map(|number| (number, number)));
        // The rows below this revision are confirmed. `None` once all others are removed.
        let (mut confirmed, mut entries) = (Some(Revision::default()), Vec::new());
        loop {
            let frame = read_frame(input)?;
            for dictionary in &frame.dictionaries {
                let own = self.loader.write(0, |_, values| Ok(values.adopt(&dictionary.bytes)))?;
                numbers.insert(dictionary.number, own.ok_or_else(|| invalid("a dictionary cannot be read"))?);
            }
            if !frame.known.is_empty() {
                let from = confirmed.ok_or_else(|| invalid("a known row follows a new one"))?;
                confirmed = Some(self.confirm(from, &frame.known)?);
            }
            if let Some(from) = confirmed.take_if(|_| frame.is_last || !frame.rows.is_empty()) {
                self.loader.write(0, |txn, values| remove(txn, values, from, AFTER_ALL, |_, _| false))?;
                self.next = from;
            }
            self.append(&frame.rows, &numbers)?;
            for entry in frame.entries {
                let bucket = Bucket::EVERY.into_iter().find(|bucket| bucket.name() == entry.bucket);
                entries.push((bucket.ok_or_else(|| invalid("a bucket is unknown"))?, entry.key, entry.value));
            }
            if frame.is_last {
                return Ok(entries);
            }
        }
    }

    pub fn into_loader(self) -> Loader {
        self.loader
    }

    /// Of the rows from `from` up to the last known one, keeps only the known. Returns the revision after them.
    fn confirm(&mut self, from: Revision, known: &[Row]) -> Result<Revision, Failure> {
        sometimes!("transfer of a store resumed");
        let (end, mut known) = (check_order(from, known)?, known.iter().peekable());
        let is_known = |key: &RowKey, stored: Stored<'_>| {
            known.next_if(|row| row_key(row.revision()) == *key && row.hash == stored.row_hash()).is_some()
        };
        self.loader.write(0, |txn, values| remove(txn, values, from, end, is_known))?;
        match known.next() {
            Some(Row { main, .. }) => Err(invalid(format!("it resumes one that did not have this revision {main}"))),
            None => Ok(end),
        }
    }

    fn append(&mut self, rows: &[Row], numbers: &BTreeMap<u32, u32>) -> Result<(), Failure> {
        let next = check_order(self.next, rows)?;
        let checked: Vec<Stored<'_>> = rows.iter().map(|row| check(row, numbers)).collect::<Result<_, _>>()?;
        let bytes = rows.iter().map(|row| row.stored.len() + row.packed.len()).sum();
        self.loader.write(bytes, |txn, values| {
            let stored = checked.into_iter().zip(rows).map(|(stored, row)| match stored {
                Stored::Row(row) => values.pack(row),
                Stored::Stub(stub) => values.place(stub, &row.packed).map(Cow::Owned),
            });
            let stored: Vec<_> = stored.collect::<io::Result<_>>()?;
            values.flush()?;
            append_rows(txn, rows.iter().zip(&stored).map(|(row, stored)| (row_key(row.revision()), &**stored)))
        })?;
        self.next = next;
        Ok(())
    }
}

/// Removes the rows in `from..end` for which `stays` is false.
fn remove(
    txn: &WriteTransaction,
    values: &mut Values,
    from: Revision,
    end: Revision,
    mut stays: impl FnMut(&RowKey, Stored<'_>) -> bool,
) -> Result<(), redb::Error> {
    let (mut table, mut gone) = (txn.open_table(ROWS)?, Vec::new());
    for entry in table.range::<&RowKey>(&row_key(from)..&row_key(end))? {
        let (key, stored) = entry?;
        if !stays(key.value(), Stored::parse(stored.value())) {
            values.remove(stored.value());
            gone.push(*key.value());
        }
    }
    Ok(gone.iter().try_for_each(|key| table.remove(key).map(drop))?)
}

/// Checks that the rows ascend from `from` on. Returns the revision after them.
fn check_order(from: Revision, rows: &[Row]) -> Result<Revision, Failure> {
    let mut revisions = rows.iter().map(Row::revision);
    let next = revisions.try_fold(from, |next, at| (next..AFTER_ALL).contains(&at).then(|| after(at)));
    next.ok_or_else(|| invalid("its revisions do not ascend"))
}

/// Returns the row, or its stub with this file's number of the dictionary.
fn check<'a>(row: &'a Row, numbers: &BTreeMap<u32, u32>) -> Result<Stored<'a>, Failure> {
    let stored = Stored::parse(&row.stored);
    let header = stored.header(row.revision()).map_err(invalid)?;
    let Stored::Stub(stub) = stored else { return Ok(stored) };
    let fits = !header.tombstone
        && (1..=stub.row_len).contains(&stub.len)
        && stub.row_len <= MOST_FRAME_BYTES
        && (stub.len as usize, stub.checksum) == (row.packed.len(), crc32fast::hash(&row.packed));
    match numbers.get(&stub.dictionary) {
        Some(&dictionary) if fits => Ok(Stored::Stub(Stub { dictionary, ..stub })),
        _ => Err(invalid(format!("a value of revision {} does not fit its stub", row.main))),
    }
}

fn read_frame(input: &mut dyn Read) -> Result<Frame, Failure> {
    let [len, checksum] = [read_array(input)?, read_array(input)?].map(u32::from_le_bytes);
    if len > MOST_FRAME_BYTES {
        return Err(invalid(format!("a frame has {len} bytes")));
    }
    let mut encoded = vec![0; len as usize];
    input.read_exact(&mut encoded)?;
    if crc32fast::hash(&encoded) != checksum {
        return Err(io::Error::other("the checksum of a frame is wrong").into());
    }
    Frame::decode(Bytes::from(encoded)).map_err(invalid)
}

fn read_array<const N: usize>(input: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

fn invalid(why: impl ToString) -> Failure {
    Failure::Invalid(why.to_string())
}
