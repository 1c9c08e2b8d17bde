//! Applies the readable entries of the log, and notes those that may have had another result.
//!
//! That is every entry once the state differs from the original one: after a lost entry, row or table, or from the
//! first entry on that needs a lost value. Uncommitted entries are applied, too, as by a restore from a directory.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::etcdserverpb::compare::CompareTarget;
use lockstep_proto::mvccpb::KeyValue;
use lockstep_proto::raftpb::{Entry, EntryType};
use prost::Message;

use super::{Error, State, Work};
use crate::member::apply::command::Command;
use crate::member::apply::touched::Touch;
use crate::member::auth::Change;
use crate::mvcc::View;
use crate::mvcc::read::{RangeOptions, Read};
use crate::mvcc::salvage::Head;
use crate::wal::salvage::Log;

pub(super) const CHUNK_BYTES: usize = 4 << 20;

pub(super) fn until_gap(state: &mut State, log: &Log, work: &mut Work<'_>) -> Result<(), Error> {
    let last = log.reach(state.replay.applier.applied());
    while state.replay.applier.applied() < last {
        let entries = log.entries(state.replay.applier.applied() + 1, CHUNK_BYTES)?;
        apply(state, entries)?;
        work.at("applying the log", state.replay.applier.applied(), last)?;
    }
    Ok(())
}

/// Applies all entries after `index`. Returns the last of them.
pub(super) fn over_gaps(state: &mut State, log: &Log, mut index: u64, work: &mut Work<'_>) -> Result<u64, Error> {
    let lost: BTreeSet<Bytes> = work.report.lost_values.iter().map(|(key, _)| key.clone()).collect();
    loop {
        let entries = log.entries(index + 1, CHUNK_BYTES)?;
        let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(index) };
        let report = &mut work.report;
        if first.index() > index + 1 {
            report.lose_entries(index + 1, Some(first.index() - 1), &state.replay.applier.view());
        }
        index = last.index();
        for entry in &entries {
            if report.has_diverged() || needs_value(entry, &lost) {
                let from = report.doubtful_entries.map_or(entry.index(), |(from, _)| from);
                report.doubtful_entries = Some((from, entry.index()));
                touches(entry, |touch| {
                    let (key, end) = touch.keys();
                    report.doubtful_keys.extend(touch.writes().then(|| (key.clone(), Bytes::copy_from_slice(end))));
                    if matches!(touch, Touch::Put(put) if put.ignore_value) {
                        report.copied.insert(key.clone());
                    }
                });
            }
        }
        apply(state, entries)?;
        work.at("applying the log", index, log.last_index)?;
    }
}

/// The last entry after `index` that a store may contain, or else `index`. `row` is the store's newest verified put.
///
/// That is the last entry that may have written the row. But if a later one has written an older row, the right entry
/// may be lost, and the store may contain the log up to its next gap or its end.
pub(super) fn last_contained(row: &Head, store: &View, log: &Log, index: u64) -> Result<u64, Error> {
    let (mut writer, mut older) = (index, index);
    for_each_entry(log, index + 1, |entry| {
        touches(entry, |touch| {
            let Touch::Put(put) = touch else { return };
            let is_older = |kv: &KeyValue| kv.value == put.value && kv.mod_revision <= row.revision.main;
            if put.key == row.kv.key && (put.ignore_value && row.kv.version > 1 || row.row_with(&put.value).is_some()) {
                writer = entry.index();
            } else if store.range(&put.key, b"", RangeOptions::default()).is_ok_and(|it| it.kvs.iter().any(is_older)) {
                older = entry.index();
            }
        });
    })?;
    Ok(if older > writer { log.reach(older) } else { writer })
}

/// Calls `f` with the operations of an entry, in both branches of a txn. Returns `false` if they are unknown.
pub(super) fn touches(entry: &Entry, mut f: impl FnMut(Touch<'_>)) -> bool {
    if entry.r#type() != EntryType::EntryNormal {
        return true;
    }
    let Ok(request) = InternalRaftRequest::decode(entry.data()) else { return false };
    if let Some(command) = Command::of(&request) {
        command.touches(&mut f);
    }
    true
}

/// Whether the readable entries show that authentication was on at their end. After a loss, the state may not show it.
pub(super) fn shows_auth_on(log: &Log) -> Result<bool, Error> {
    let mut is_on = false;
    for_each_entry(log, 1, |entry| {
        if entry.r#type() == EntryType::EntryNormal
            && let Ok(request) = InternalRaftRequest::decode(entry.data())
        {
            let has_user = request.header.as_ref().is_some_and(|header| !header.username.is_empty());
            is_on = match Command::of(&request) {
                Some(Command::ChangeAuth(Change::Disable)) => false,
                Some(Command::ChangeAuth(Change::Enable) | Command::LogIn(_)) => true,
                Some(Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_)) => is_on || has_user,
                _ => is_on,
            };
        }
    })?;
    Ok(is_on)
}

/// Calls `f` with each readable entry from `next` on.
fn for_each_entry(log: &Log, mut next: u64, mut f: impl FnMut(&Entry)) -> Result<(), Error> {
    while let entries @ [.., last] = &log.entries(next, CHUNK_BYTES)?[..] {
        next = last.index() + 1;
        entries.iter().for_each(&mut f);
    }
    Ok(())
}

/// Whether the result of an entry may depend on the value of one of these keys.
fn needs_value(entry: &Entry, keys: &BTreeSet<Bytes>) -> bool {
    if keys.is_empty() {
        return false;
    }
    let mut needs = false;
    let is_known = touches(entry, |touch| {
        let reads = match touch {
            Touch::Compare(compare) => compare.target() == CompareTarget::Value,
            Touch::Put(put) => put.ignore_value,
            Touch::Range(_) | Touch::Delete(_) => false,
        };
        let (key, end) = touch.keys();
        let next = keys.range(key.clone()..).next();
        needs |= reads && next.is_some_and(|next| next == key || end == b"\0" || next[..] < *end);
    });
    needs || !is_known
}

/// The entries get the indexes that the store expects, so that a gap does not stop it.
fn apply(state: &mut State, mut entries: Vec<Entry>) -> Result<(), Error> {
    for (entry, index) in entries.iter_mut().zip(state.replay.applier.applied() + 1..) {
        entry.index = Some(index);
    }
    if !state.sources.contains(&"log") {
        state.sources.push("log");
    }
    Ok(state.replay.follow(entries)?)
}
