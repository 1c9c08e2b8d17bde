//! Computes what etcd's `snapshot status` prints, in one pass over all rows of all buckets.

use std::collections::BTreeSet;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::ReadAt;
use super::bbolt::{self, Db};
use super::etcd::{KEY, STORAGE_VERSION};
use super::release::Release;
use crate::mvcc::{header, parse_row_key};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// CRC-32C of the names, keys and values of all buckets.
    pub hash: u32,
    pub revision: i64,
    /// The number of keys that exist at `revision`.
    pub total_keys: u64,
    /// Length of the database, without the digest.
    pub total_bytes: u64,
    /// The `storageVersion`: the oldest release that can read the database. Releases before 3.6 do not record it.
    pub version: Option<Release>,
}

/// Computes the status of a database. The caller passes all buckets in the order of their names, and after each
/// bucket its rows.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    status: Status,
    is_history: bool,
    is_meta: bool,
    /// The hashes of the keys that exist as of the last row. The keys themselves are not kept, because they could
    /// be as large as the database.
    keys: BTreeSet<u64>,
}

impl Counter {
    pub(crate) fn bucket(&mut self, name: &[u8]) {
        self.add(name);
        self.is_history = name == KEY.as_bytes();
        self.is_meta = name == b"meta";
    }

    pub(crate) fn row(&mut self, key: &[u8], value: &[u8]) {
        self.add(key);
        self.add(value);
        if self.is_history {
            // The row key of a put has 17 bytes. The row key of a deletion is longer: a 't' follows the revision.
            let place = key.get(..17).and_then(parse_row_key);
            self.status.revision = place.map_or(self.status.revision, |revision| revision.main);
            let digest = Sha256::digest(header(value).map_or(&b""[..], |header| header.key));
            let hash = u64::from_le_bytes(*digest.first_chunk().expect("32 bytes"));
            match key.len() > 17 {
                true => self.keys.remove(&hash),
                false => self.keys.insert(hash),
            };
        } else if self.is_meta && key == STORAGE_VERSION {
            self.status.version = Release::parse(value);
        }
    }

    pub(crate) fn finish(self, total_bytes: u64) -> Status {
        Status { total_bytes, total_keys: self.keys.len() as u64, ..self.status }
    }

    fn add(&mut self, bytes: &[u8]) {
        self.status.hash = crc32c::crc32c_append(self.status.hash, bytes);
    }
}

/// Computes the status of a database. This reads and validates every page that contains rows.
pub fn status<S: ReadAt>(db: &Db<S>) -> Result<Status, bbolt::Error> {
    let mut counter = Counter::default();
    for (name, bucket) in db.buckets()? {
        counter.bucket(&name);
        for row in bucket.rows() {
            let (key, value): (Bytes, Bytes) = row?;
            counter.row(&key, &value);
        }
    }
    Ok(counter.finish(db.bytes()))
}
