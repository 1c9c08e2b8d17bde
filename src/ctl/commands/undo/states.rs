//! Reads the selected keys as they were at one moment, and compares two moments.
//!
//! Keys are listed without values. Values are read only for selected keys that may differ. Changes are passed on as
//! they are found.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{RangeOptions, Read};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use lockstep_proto::mvccpb::KeyValue;

use super::requests::patiently;
use super::selection::Selection;
use crate::Failure;
use crate::client::Client;
use crate::commands::difference::{COMPACTED, FUTURE, Keys, TOO_LARGE, says};
use crate::commands::snapshot::failed;
use crate::commands::widen;
use crate::progress::Stages;

const PAGE_KEYS: i64 = 2_000;
/// Values are read in batches, which grow up to these limits.
const BATCH_KEYS: usize = 64;
const BATCH_BYTES: usize = 8 << 20;
/// So many keys that may differ are collected before their values are read.
const CANDIDATES: usize = 8_192;

/// Where keys come from, and at which revision.
pub(crate) enum State<'a> {
    Cluster(&'a Client, i64),
    Store(Arc<View>, i64),
}

/// A key whose value or lease differs between two moments.
#[derive(prost::Message)]
pub(crate) struct Change {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(message, optional, tag = "2")]
    pub old: Option<KeyValue>,
    /// The revision of its value at the later moment; 0 if it does not exist then.
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    /// Its lease at the later moment.
    #[prost(int64, tag = "4")]
    pub lease: i64,
    /// Its value at the later moment.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    /// Whether it exists at both moments, but was deleted in between.
    #[prost(bool, tag = "6")]
    pub is_recreated: bool,
}

/// Which changes have values and leases.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Values {
    All,
    /// Those of keys that exist at both moments, which must be read anyway.
    Compared,
}

/// Whether a key is compared, given its old and its new revisions.
pub(super) type KeyFilter<'a> = &'a mut dyn FnMut(&[u8], Option<&KeyValue>, Option<&KeyValue>) -> bool;

pub(super) struct Comparison {
    /// Whether the later state cannot have come from the earlier one.
    pub has_diverged: bool,
}

impl State<'_> {
    /// One result for each key.
    pub(super) fn get(&self, keys: &[Bytes]) -> Result<Vec<Option<KeyValue>>, Failure> {
        let (&State::Cluster(client, revision), 2..) = (self, keys.len()) else {
            return keys.iter().map(|key| self.get_one(key)).collect();
        };
        let read = |key: &Bytes| RequestOp {
            request: Some(Request::RequestRange(RangeRequest { key: key.clone(), revision, ..Default::default() })),
        };
        let found = |response| if let Some(Response::ResponseRange(mut it)) = response { it.kvs.pop() } else { None };
        match patiently(|| client.txn(TxnRequest { success: keys.iter().map(read).collect(), ..Default::default() })) {
            Ok(answer) => Ok(answer.responses.into_iter().map(|one| found(one.response)).collect()),
            Err(failure) if says(&failure, TOO_LARGE) => {
                let (first, second) = keys.split_at(keys.len() / 2);
                Ok([self.get(first)?, self.get(second)?].concat())
            }
            Err(failure) => Err(explained(failure, revision)),
        }
    }

    pub(super) fn get_one(&self, key: &Bytes) -> Result<Option<KeyValue>, Failure> {
        Ok(self.range(key.clone(), Bytes::new(), false)?.pop())
    }

    pub(super) fn value(&self, key: &Bytes) -> Result<Option<Bytes>, Failure> {
        Ok(self.get_one(key)?.map(|kv| kv.value))
    }

    /// Passes on those of these keys that exist, until `take` returns `false`. Returns whether it has never done that.
    pub(super) fn for_each_of(
        &self,
        mut keys: &[Bytes],
        take: &mut dyn FnMut(KeyValue) -> bool,
    ) -> Result<bool, Failure> {
        let mut batch_keys = 1;
        while let Some(batch) = keys.split_off(..batch_keys.min(keys.len())).filter(|batch| !batch.is_empty()) {
            let found = self.get(batch)?;
            batch_keys = next_batch_keys(batch_keys, found.iter());
            if !found.into_iter().flatten().all(&mut *take) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Passes on the keys with a prefix, until `take` returns `false`.
    pub(super) fn for_each_value(&self, prefix: &[u8], take: &mut dyn FnMut(KeyValue) -> bool) -> Result<(), Failure> {
        let (mut from, end) = widen(prefix, None, true, false);
        loop {
            let keys = Vec::from_iter(self.range(from, end.clone(), true)?.into_iter().map(|kv| kv.key));
            match keys.get(PAGE_KEYS as usize - 1) {
                _ if !self.for_each_of(&keys, take)? => return Ok(()),
                Some(last) => from = [last, &b"\0"[..]].concat().into(),
                None => return Ok(()),
            }
        }
    }

    fn range(&self, key: Bytes, range_end: Bytes, keys_only: bool) -> Result<Vec<KeyValue>, Failure> {
        let revision = self.revision();
        match self {
            State::Cluster(client, _) => {
                let request =
                    RangeRequest { key, range_end, revision, keys_only, limit: PAGE_KEYS, ..Default::default() };
                Ok(patiently(|| client.range(request.clone())).map_err(|failure| explained(failure, revision))?.kvs)
            }
            State::Store(view, _) => {
                let options = RangeOptions { rev: revision, limit: PAGE_KEYS as usize, keys_only, count_only: false };
                Ok(view.range(&key, &range_end, options).map_err(failed)?.kvs)
            }
        }
    }

    fn keys(&self, (key, end): (Bytes, Bytes)) -> Keys<'_> {
        Keys::new(key, 0, move |key| {
            let page = self.range(key, end.clone(), true)?;
            let is_full = page.len() == PAGE_KEYS as usize;
            Ok((page, is_full))
        })
    }

    fn revision(&self) -> i64 {
        let (State::Cluster(_, revision) | State::Store(_, revision)) = self;
        *revision
    }
}

/// `take` gets the changes in parts, in the order of their keys.
pub(super) fn compare(
    ranges: Vec<(Bytes, Bytes)>,
    picks: KeyFilter<'_>,
    (old, new): (&State<'_>, &State<'_>),
    values: Values,
    stages: &mut Stages,
    take: &mut dyn FnMut(Vec<Change>) -> Result<(), Failure>,
) -> Result<Comparison, Failure> {
    let (is_one_history, then) = (matches!((old, new), (State::Cluster(..), State::Cluster(..))), old.revision());
    let (mut found, mut count) = (Comparison { has_diverged: then > new.revision() }, 0);
    let (both, mut candidates) = ((old, new), Vec::new());
    for range in ranges {
        let (mut olds, mut news) = (old.keys(range.clone()), new.keys(range));
        while let Some((key, old, new)) = olds.next_with(&mut news)? {
            count += 1;
            stages.count("keys compared", count);
            let [before, after] =
                [&old, &new].map(|kv| kv.as_ref().map_or((0, 0), |kv| (kv.create_revision, kv.mod_revision)));
            let contradicts = |before, after| (1..=then).contains(&after) && before != after;
            found.has_diverged |= contradicts(before.0, after.0) || contradicts(before.1, after.1);
            if !picks(&key, old.as_ref(), new.as_ref()) {
                continue;
            }
            if !is_one_history || before != after {
                let is_recreated = old.is_some() && new.is_some() && before.0 != after.0;
                let (key, old) = (Bytes::copy_from_slice(&key), old.map(|_| KeyValue::default()));
                candidates.push(Change { key, old, mod_revision: after.1, is_recreated, ..Change::default() });
            }
            if candidates.len() == CANDIDATES {
                compare_values(std::mem::take(&mut candidates), both, values, &mut found, take)?;
            }
        }
    }
    compare_values(candidates, both, values, &mut found, take)?;
    Ok(found)
}

/// Leaves out the keys that have the same value and lease in both states.
fn compare_values(
    candidates: Vec<Change>,
    (old, new): (&State<'_>, &State<'_>),
    values: Values,
    found: &mut Comparison,
    take: &mut dyn FnMut(Vec<Change>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut bytes = 0;
    let (mut candidates, mut changes, mut batch_keys) = (candidates.into_iter(), Vec::new(), 4);
    let is_in_both = |change: &Change| change.old.is_some() && change.mod_revision != 0;
    let needs_old = |change: &Change| is_in_both(change) || (change.old.is_some() && values == Values::All);
    // A list of keys has no leases.
    let needs_new = |change: &Change| is_in_both(change) || (change.mod_revision != 0 && values == Values::All);
    while candidates.len() > 0 {
        let batch: Vec<Change> = candidates.by_ref().take(batch_keys).collect();
        let keys = |picks: &dyn Fn(&Change) -> bool| -> Vec<Bytes> {
            batch.iter().filter(|change| picks(change)).map(|change| change.key.clone()).collect()
        };
        let (olds, news) = (old.get(&keys(&needs_old))?, new.get(&keys(&needs_new))?);
        batch_keys = next_batch_keys(batch_keys, olds.iter().chain(&news));
        bytes += olds.iter().chain(&news).flatten().map(|kv| kv.value.len()).sum::<usize>();
        let (mut olds, mut news) = (olds.into_iter(), news.into_iter());
        for mut change in batch {
            let now = if needs_new(&change) { news.next().flatten() } else { None };
            change.lease = now.as_ref().map_or(0, |now| now.lease);
            if needs_old(&change) {
                let then = olds.next().flatten().ok_or_else(|| failed("a key that was listed cannot be read"))?;
                if is_same(Some(&then), now.as_ref()) {
                    continue;
                }
                found.has_diverged |= then.mod_revision == change.mod_revision;
                change.old = Some(KeyValue { key: change.key.clone(), ..then });
            }
            changes.push(Change { value: now.map(|now| now.value).unwrap_or_default(), ..change });
        }
        if bytes >= BATCH_BYTES {
            take(std::mem::take(&mut changes))?;
            bytes = 0;
        }
    }
    take(changes)
}

fn next_batch_keys<'a>(batch_keys: usize, read: impl Iterator<Item = &'a Option<KeyValue>>) -> usize {
    let largest = read.flatten().map(|kv| kv.value.len()).max().unwrap_or(0);
    (BATCH_BYTES / largest.max(1)).clamp(1, BATCH_KEYS.min(2 * batch_keys))
}

pub(super) fn is_same(one: Option<&KeyValue>, other: Option<&KeyValue>) -> bool {
    one.map(|one| (&one.value, one.lease)) == other.map(|other| (&other.value, other.lease))
}

/// The cluster's revision. The request is for a selected key, because the user may have no right to others.
pub(super) fn revision(client: &Client, selection: &Selection) -> Result<i64, Failure> {
    revision_of(client, selection.ranges().swap_remove(0).0, 0)
}

/// Fails if the revision is in the future.
pub(super) fn is_compacted(client: &Client, selection: &Selection, revision: i64) -> Result<bool, Failure> {
    is_compacted_at(client, &selection.ranges().swap_remove(0).0, revision)
}

pub(super) fn is_compacted_at(client: &Client, key: &[u8], revision: i64) -> Result<bool, Failure> {
    match revision_of(client, Bytes::copy_from_slice(key), revision) {
        Err(failure) if says(&failure, COMPACTED) => Ok(true),
        read => read.map(|_| false),
    }
}

pub(super) fn revision_of(client: &Client, key: Bytes, revision: i64) -> Result<i64, Failure> {
    let answer = client.range(RangeRequest { key, revision, count_only: true, ..Default::default() });
    Ok(answer.map_err(|failure| explained(failure, revision))?.header.unwrap_or_default().revision)
}

pub(super) fn compacted(revision: i64) -> Failure {
    failed(format!("revision {revision} has been compacted; --source reads older states from an archive or a snapshot"))
}

fn explained(failure: Failure, revision: i64) -> Failure {
    if says(&failure, COMPACTED) {
        compacted(revision)
    } else if says(&failure, FUTURE) {
        failed(format!("the cluster has not reached revision {revision}"))
    } else {
        failure
    }
}
