//! The traits through which API requests read and write the store, with their types.

use bytes::Bytes;
use lockstep_proto::mvccpb::KeyValue;

/// A position in the store's history: `main` is the revision of a transaction, and `sub` the number of a change
/// within the transaction, counted from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    pub main: i64,
    pub sub: i64,
}

/// Why a read or a compaction failed. The texts of `Compacted` and `FutureRev` are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    #[error("mvcc: required revision is a future revision")]
    FutureRev,
    /// A compaction may have removed index entries that the read needs. The caller did not ask for a certain
    /// revision, so it should retry on a fresh view, as [`read_newest`](super::read_newest) does.
    #[error("mvcc: the view is older than the last compaction, take a fresh one")]
    Overtaken,
    /// The disk failed, or the file is damaged. If a commit fails, or a log entry cannot be applied without the
    /// unreadable data, the member must stop. Otherwise, only the request that needs the data fails.
    ///
    /// The text is for operators: it may name the keys of any user.
    #[error("the store cannot be read: {0}")]
    Storage(String),
}

impl Error {
    /// The text without the prefix that `Display` adds, for use in another error.
    pub(super) fn detail(&self) -> String {
        match self {
            Error::Storage(text) => text.clone(),
            other => other.to_string(),
        }
    }
}

/// An error of a read. It tells whether the read should be repeated on a fresh view.
pub trait Overtaken {
    fn is_overtaken(&self) -> bool;

    /// Whether the read has met damage, and should be repeated after a repair.
    fn is_unreadable(&self) -> bool {
        false
    }
}

impl Overtaken for Error {
    fn is_overtaken(&self) -> bool {
        matches!(self, Error::Overtaken)
    }

    fn is_unreadable(&self) -> bool {
        matches!(self, Error::Storage(_))
    }
}

/// Options of a range read.
#[derive(Clone, Copy, Debug, Default)]
pub struct RangeOptions {
    /// The maximum number of keys returned; 0 means all. It does not limit [`RangeResult::count`].
    pub limit: usize,
    /// The revision to read at. 0 or less means the newest revision of this reader.
    pub rev: i64,
    pub count_only: bool,
    /// Leaves out values and leases, so that most results come from the key index alone.
    pub keys_only: bool,
}

impl RangeOptions {
    /// The most keys in the result.
    pub(super) fn wanted(self) -> usize {
        match self {
            RangeOptions { count_only: true, .. } => 0,
            RangeOptions { limit: 0, .. } => usize::MAX,
            RangeOptions { limit, .. } => limit,
        }
    }
}

/// What [`Read::scan`] must know about each key. Other fields, and the key itself, may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Its version and revisions.
    Index,
    /// Also its lease.
    Head,
    /// Also its value.
    Row,
}

/// The result of a range read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeResult {
    /// The keys that were found, in key order.
    pub kvs: Vec<KeyValue>,
    /// The number of keys in the range at the revision that was read, regardless of the limit.
    pub count: i64,
    /// The newest revision of this reader.
    pub rev: i64,
}

/// Reads the store, at the reader's newest revision or at an older one. A reader is a view, or a write transaction,
/// which also sees its own writes.
///
/// `end` is etcd's `range_end`. If it is empty, the range is only `key`. If it is `\0`, the range is every key from
/// `key` on. Any other `end` is the first key after the range.
pub trait Read {
    /// The newest revision of this reader.
    fn rev(&self) -> i64;
    /// The revision up to which the history is compacted. If there was no compaction, this is 0 or less.
    fn compact_rev(&self) -> i64;
    fn range(&self, key: &[u8], end: &[u8], options: RangeOptions) -> Result<RangeResult, Error>;

    /// Calls `f` for the keys of a range at the newest revision, in order, until `f` returns `false`.
    fn scan(&self, key: &[u8], end: &[u8], detail: Detail, f: &mut dyn FnMut(&KeyValue) -> bool) -> Result<(), Error> {
        let options = RangeOptions { keys_only: detail == Detail::Index, ..Default::default() };
        self.range(key, end, options).map(|found| _ = found.kvs.iter().all(f))
    }
    /// Like [`Read::range`], but values may be missing. So a damaged value does not fail this read.
    fn heads(&self, key: &[u8], end: &[u8], options: RangeOptions) -> Result<RangeResult, Error> {
        self.range(key, end, options)
    }
}

/// A write transaction: all its changes share one main revision.
pub trait Write: Read {
    /// Returns the revision of the put. `lease` is a lease id, or 0 for a key without a lease.
    fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> i64;
    /// Deletes all keys in the range, in key order. Returns the number of deleted keys.
    fn delete_range(&mut self, key: &[u8], end: &[u8]) -> i64;
    /// Whether this transaction has changed anything. If so, the store's revision increases when the transaction
    /// ends.
    fn changed(&self) -> bool;
}

/// The `range_end` for all keys with this prefix. If every byte of the prefix is 0xff, no other key can follow
/// these keys, and the result is `\0` (no end).
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|&byte| byte < 0xff) {
        Some(last) => {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end.into()
        }
        None => Bytes::from_static(b"\0"),
    }
}
