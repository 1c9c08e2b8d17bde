//! Computes what etcd's `snapshot status` prints, in one pass over all rows of all buckets.

use bytes::Bytes;
use twox_hash::XxHash3_128;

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
    keys: LiveKeys,
}

/// Counts the keys that exist after a sequence of puts and deletions. It keeps their hashes, because the keys could be
/// as large as the database. Sorting those in batches is several times faster than a tree.
#[derive(Debug, Default)]
struct LiveKeys {
    /// The lowest bit of each hash is set for a put. Of equal hashes, the last one counts.
    hashes: Vec<u64>,
    /// So many of the first hashes are sorted, distinct, and of puts.
    settled: usize,
}

impl LiveKeys {
    fn push(&mut self, key: &[u8], is_put: bool) {
        self.hashes.push((XxHash3_128::oneshot(key) as u64) << 1 | u64::from(is_put));
        if self.hashes.len() > 2 * self.settled {
            self.count();
        }
    }

    fn count(&mut self) -> usize {
        self.hashes.sort_by_key(|hash| hash >> 1);
        self.hashes.dedup_by(|later, kept| {
            let is_same = *later >> 1 == *kept >> 1;
            if is_same {
                *kept = *later;
            }
            is_same
        });
        self.hashes.retain(|hash| hash & 1 == 1);
        self.settled = self.hashes.len();
        self.settled
    }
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
            self.keys.push(header(value).map_or(&b""[..], |header| header.key), key.len() <= 17);
        } else if self.is_meta && key == STORAGE_VERSION {
            self.status.version = Release::parse(value);
        }
    }

    pub(crate) fn finish(mut self, total_bytes: u64) -> Status {
        Status { total_bytes, total_keys: self.keys.count() as u64, ..self.status }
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
