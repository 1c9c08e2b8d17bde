//! The data from which a history begins after a restore, a force or a rollback, and the revisions that it skips.

use std::collections::BTreeMap;
use std::ops::Range;

use lockstep_core::mvcc::read::{Error, RangeOptions, Read, Revision};
use lockstep_core::mvcc::{Bucket, View};
use lockstep_proto::leasepb::Lease;
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;

use super::users::Users;

const SKIP_PREFIX: &str = "\0skipped-from/";

/// What clients can see of a store.
#[derive(Clone, Debug, PartialEq)]
pub struct StoreContents {
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    /// Those that no compaction has removed, oldest first.
    pub(crate) rows: Vec<KeyValue>,
    /// The TTL of each lease, in seconds.
    pub(crate) leases: BTreeMap<i64, i64>,
    pub(crate) users: Users,
}

impl StoreContents {
    pub(crate) fn of(view: &View) -> Result<StoreContents, Error> {
        let oldest = view.compact_rev().max(1);
        let mut rows = view.range(b"\0", b"\0", RangeOptions { rev: oldest, ..RangeOptions::default() })?.kvs;
        rows.retain(|kv| kv.mod_revision < oldest);
        rows.sort_by_key(|kv| kv.mod_revision);
        for row in view.rows(Revision { main: oldest, sub: 0 }, usize::MAX)? {
            rows.push(row.decode()?);
        }
        let leases = records::<Lease>(view, Bucket::Lease)?.into_iter().map(|lease| (lease.id, lease.ttl)).collect();
        Ok(StoreContents { revision: view.rev(), compacted: view.compact_rev(), rows, leases, users: Users::of(view)? })
    }
}

pub(super) fn records<T: Message + Default>(view: &View, bucket: Bucket) -> Result<Vec<T>, Error> {
    let decode = |(_, value): (_, Vec<u8>)| T::decode(&value[..]).map_err(|error| Error::Storage(error.to_string()));
    view.bucket_scan(bucket)?.into_iter().map(decode).collect()
}

/// A skip shows as a put and a deletion of this key, at the last two revisions.
pub(super) fn skip_key(skipped: &Range<i64>) -> String {
    format!("{SKIP_PREFIX}{}/to/{}", skipped.start, skipped.end)
}

/// The skip that the rows of one revision belong to, if any.
pub(super) fn skip_in(rows: &[KeyValue]) -> Option<Range<i64>> {
    let (first, end) = str::from_utf8(&rows.first()?.key).ok()?.strip_prefix(SKIP_PREFIX)?.split_once("/to/")?;
    Some(first.parse().ok()?..end.parse().ok()?)
}

/// The revisions of this view from `first` on, without the skipped ones.
pub(super) fn revisions(view: &View, first: i64) -> impl Iterator<Item = i64> {
    let all = std::iter::successors(Some(view.after_skipped(first)), |last| Some(view.after_skipped(last + 1)));
    all.take_while(|revision| *revision <= view.rev())
}
