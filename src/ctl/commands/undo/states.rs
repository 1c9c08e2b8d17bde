//! Reads the selected keys as they were at one moment, and compares two moments. Only the differences stay in memory.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{RangeOptions, Read};
use lockstep_proto::etcdserverpb::RangeRequest;
use lockstep_proto::mvccpb::KeyValue;

use super::selection::Selection;
use crate::Failure;
use crate::client::Client;
use crate::commands::snapshot::failed;
use crate::progress::Stages;

const PAGE_KEYS: i64 = 500;

/// Where keys come from, and at which revision.
pub(super) enum State<'a> {
    Cluster(&'a Client, i64),
    Store(Arc<View>, i64),
}

/// A key whose value or lease differs between two moments.
pub(super) struct Change {
    pub key: Bytes,
    pub old: Option<KeyValue>,
    /// The revision of its value at the later moment; 0 if it does not exist then.
    pub mod_revision: i64,
}

/// The keys of one range, in order.
struct Keys<'a> {
    state: &'a State<'a>,
    /// The next page begins with this key. `None` after the last page.
    from: Option<Bytes>,
    end: Bytes,
    page: std::iter::Peekable<std::vec::IntoIter<KeyValue>>,
}

impl<'a> Keys<'a> {
    fn new(state: &'a State<'a>, (key, end): (Bytes, Bytes)) -> Keys<'a> {
        Keys { state, from: Some(key), end, page: Vec::new().into_iter().peekable() }
    }

    fn peek(&mut self) -> Result<Option<Bytes>, Failure> {
        if self.page.peek().is_none()
            && let Some(key) = self.from.take()
        {
            let page = match self.state {
                State::Cluster(client, revision) => {
                    let (range_end, revision) = (self.end.clone(), *revision);
                    let request = RangeRequest { key, range_end, revision, limit: PAGE_KEYS, ..Default::default() };
                    client.range(request).map_err(|failure| explained(failure, revision))?.kvs
                }
                State::Store(view, revision) => {
                    let options = RangeOptions { rev: *revision, limit: PAGE_KEYS as usize, ..RangeOptions::default() };
                    view.range(&key, &self.end, options).map_err(failed)?.kvs
                }
            };
            self.from = page.get(PAGE_KEYS as usize - 1).map(|last| [&last.key[..], b"\0"].concat().into());
            self.page = page.into_iter().peekable();
        }
        Ok(self.page.peek().map(|next| next.key.clone()))
    }
}

/// The differences, in the order of their keys, and the number of selected keys.
pub(super) fn compare(
    selection: &Selection,
    old: &State<'_>,
    new: &State<'_>,
    stages: &mut Stages,
) -> Result<(Vec<Change>, u64), Failure> {
    let (mut changes, mut count, mut selected) = (Vec::new(), 0, 0);
    for range in selection.ranges() {
        let (mut olds, mut news) = (Keys::new(old, range.clone()), Keys::new(new, range));
        while let Some(key) = olds.peek()?.into_iter().chain(news.peek()?).min() {
            let (old, new) = (olds.page.next_if(|old| old.key == key), news.page.next_if(|new| new.key == key));
            count += 1;
            stages.count("keys compared", count);
            if !selection.has(&key) {
                continue;
            }
            selected += 1;
            if !is_same(old.as_ref(), new.as_ref()) {
                // A slice would keep its whole page in memory.
                let key = Bytes::copy_from_slice(&key);
                let old =
                    old.map(|old| KeyValue { key: key.clone(), value: Bytes::copy_from_slice(&old.value), ..old });
                changes.push(Change { key, old, mod_revision: new.map_or(0, |new| new.mod_revision) });
            }
        }
    }
    Ok((changes, selected))
}

pub(super) fn is_same(one: Option<&KeyValue>, other: Option<&KeyValue>) -> bool {
    one.map(|one| (&one.value, one.lease)) == other.map(|other| (&other.value, other.lease))
}

/// The cluster's revision. The request is for a selected key, because the user may have no right to others.
pub(super) fn revision(client: &Client, selection: &Selection) -> Result<i64, Failure> {
    revision_of(client, selection.ranges().swap_remove(0).0, 0)
}

pub(super) fn check_revision(client: &Client, selection: &Selection, revision: i64) -> Result<(), Failure> {
    revision_of(client, selection.ranges().swap_remove(0).0, revision).map(drop)
}

pub(super) fn revision_of(client: &Client, key: Bytes, revision: i64) -> Result<i64, Failure> {
    let answer = client.range(RangeRequest { key, revision, count_only: true, ..Default::default() });
    Ok(answer.map_err(|failure| explained(failure, revision))?.header.unwrap_or_default().revision)
}

fn explained(failure: Failure, revision: i64) -> Failure {
    let says = |text| failure.message.as_ref().is_some_and(|message| message.contains(text));
    if says("has been compacted") {
        failed(format!(
            "revision {revision} has been compacted; `undo --from` reads older states from an archive or a snapshot"
        ))
    } else if says("is a future revision") {
        failed(format!("the cluster has not reached revision {revision}"))
    } else {
        failure
    }
}
