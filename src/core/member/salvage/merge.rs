//! Makes one store of a damaged commit and an older exact state.
//!
//! The row of a revision is the same in all copies. So the exact state has the rows up to its revision, and the commit
//! only tells which of them a compaction has removed since. All later rows are the commit's. An unreadable value is
//! searched in the log. If it is not there, its row gets an empty value until the log is applied: later entries
//! need its revisions and its lease, and an older value must not take its place.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::follow::{CHUNK_BYTES, touches};
use super::survey::Survey;
use super::usable::{self, Decisions};
use super::{Error, STORE, Scratch, State, Work};
use crate::member::apply::touched::Touch;
use crate::member::apply::v2::is_of_the_tree;
use crate::member::replay::Replay;
use crate::mvcc::read::{self, Read, Revision};
use crate::mvcc::salvage::{Found, Head};
use crate::mvcc::{Bucket, Loader, Options, Store, View, header};
use crate::ports::disk::Disk;
use crate::wal::salvage::Log;

const BATCH_BYTES: usize = 1 << 20;

/// Passes rows to a loader in batches.
struct Rows {
    loader: Loader,
    batch: Vec<(Revision, Bytes)>,
    bytes: usize,
}

pub(super) fn merge(survey: &Survey, exact: State, log: &Log, work: &mut Work<'_>) -> Result<State, Error> {
    let Scratch { disk, folder } = work.host.scratch()?;
    let mut rows = Rows { loader: Loader::create(&disk, STORE)?, batch: Vec::new(), bytes: 0 };
    let view = exact.replay.applier.view();
    let floor = if view.consistent_index() == 0 { 0 } else { view.rev() };
    older_rows(survey, &view, &mut rows, work)?;
    let heads = survey.heads.iter().chain(&survey.loose_heads).filter(|head| head.revision.main > floor);
    let values = values_in_log(&Vec::from_iter(heads), log)?;
    let is_log_used = !values.is_empty();
    later_rows(survey, floor, values, &mut rows, work)?;
    rows.flush()?;
    for hole in survey.holes.iter().filter(|hole| hole.up_to.is_none_or(|up_to| up_to.main > floor)) {
        // A transaction may have rows on both sides of a bound.
        let first = hole.after.map_or(0, |after| after.main).max(floor + 1);
        work.report.lose_revisions(first, hole.up_to.map(|up_to| up_to.main), survey.revision().max(survey.last_loose));
    }
    buckets(survey, &view, &mut rows.loader, work)?;
    rows.loader.finish()?;
    work.report.is_searched = survey.commit.is_searched;
    if work.report.has_diverged() {
        work.report.decisions = reconcile(survey, disk.clone())?;
    }
    let mut sources = [&["store"][..], &exact.sources[..]].concat();
    if is_log_used && !sources.contains(&"log") {
        sources.push("log");
    }
    Ok(State { replay: Replay::open_written(disk, STORE)?, sources, _folder: folder })
}

fn reconcile(survey: &Survey, disk: Arc<dyn Disk>) -> Result<Decisions, Error> {
    let (mut store, mut backend) = Store::open_written(disk, STORE, Options::default())?;
    backend.keep()?;
    let decisions = usable::reconcile(&mut store, |key| survey.commit.table(Bucket::Meta).entries.contains_key(key))?;
    if let Some(batch) = store.seal() {
        store.committed(backend.commit(&batch)?);
    }
    Ok(decisions)
}

/// Takes the newest row of each key from the exact state, unless the commit shows that it was compacted.
fn older_rows(survey: &Survey, exact: &View, rows: &mut Rows, work: &mut Work<'_>) -> Result<(), Error> {
    // Such a compaction may have removed a key with its tombstone, and in a hole nothing shows that.
    let is_compacted = survey.commit.compacted().is_none_or(|compacted| compacted > exact.rev());
    exact.for_each_row(&exact.survivors_of_compaction()?, |revision, row| {
        work.host.show("merging", revision.main as u64, exact.rev() as u64);
        let key = header(row).unwrap_or_default().key;
        // The tombstones of the last revision stay, because a store takes its revision from its rows.
        let is_needed = revision.main == exact.rev() || exact.locate(key, b"", 0, 1)?.0 == [revision];
        let is_missing = survey.hash_at(revision).is_none();
        if !is_needed || is_missing && !survey.is_in_hole(revision) {
            return Ok(());
        }
        if is_missing && is_compacted {
            work.report.unconfirmed.push((Bytes::copy_from_slice(key), revision.main));
        }
        rows.push(revision, Bytes::copy_from_slice(row))
    })?;
    Ok(())
}

/// Takes the rows above `floor` from the commit. `values` has rows that are unreadable there.
fn later_rows(
    survey: &Survey,
    floor: i64,
    mut values: BTreeMap<Revision, Bytes>,
    rows: &mut Rows,
    work: &mut Work<'_>,
) -> Result<(), Error> {
    let (mut done, mut holes) = (0, Vec::new());
    let mut take = |found: Found<'_>| {
        match found {
            Found::Row(revision, row) if revision.main > floor => rows.push(revision, Bytes::copy_from_slice(row))?,
            Found::Head(Head { revision, kv, .. }) if revision.main > floor => {
                let row = values.remove(&revision).unwrap_or_else(|| {
                    work.report.lost_values.push((kv.key.clone(), revision.main));
                    kv.encode_to_vec().into()
                });
                rows.push(revision, row)?;
            }
            Found::Row(..) | Found::Head(_) | Found::Hole(_) => {}
        }
        done += 1;
        work.at("copying the store", done, survey.commit.row_count())
    };
    survey.commit.for_each_row(|found| {
        let Found::Hole(hole) = found else { return take(found) };
        holes.push(hole);
        survey.commit.for_each_loose_row(hole, |_, found| take(found))
    })?;
    work.report.has_unverified_rows = survey.last_loose > floor;
    if holes != survey.holes {
        let text =
            "a second read of the store gives other data: copy the directory to a sound disk, and salvage the copy";
        return Err(Error::Unusable(text.to_owned()));
    }
    Ok(())
}

/// Completes rows with the values of puts in the log. The hash in a stub tells which put it was.
fn values_in_log(heads: &[&Head], log: &Log) -> Result<BTreeMap<Revision, Bytes>, Error> {
    let mut by_key: BTreeMap<Bytes, Vec<&Head>> = BTreeMap::new();
    for head in heads {
        by_key.entry(head.kv.key.clone()).or_default().push(head);
    }
    let (mut rows, mut next) = (BTreeMap::new(), 1);
    while rows.len() < heads.len() {
        let entries = log.entries(next, CHUNK_BYTES)?;
        let Some(last) = entries.last() else { break };
        next = last.index() + 1;
        for entry in &entries {
            touches(entry, |touch| {
                if let Touch::Put(put) = touch {
                    let heads = by_key.get(&put.key).into_iter().flatten();
                    rows.extend(heads.filter_map(|head| Some((head.revision, head.row_with(&put.value)?))));
                }
            });
        }
    }
    Ok(rows)
}

/// Takes the buckets from the commit, and fills their holes with the older entries of the exact state.
fn buckets(survey: &Survey, exact: &View, loader: &mut Loader, work: &mut Work<'_>) -> Result<(), Error> {
    // Parts of two trees of the v2 API make no tree.
    let lacks_tree = !survey.commit.table(Bucket::V2).holes.is_empty();
    for bucket in Bucket::EVERY {
        let table = survey.commit.table(bucket);
        let is_replaced = |key: &[u8]| lacks_tree && is_of_the_tree(bucket, key);
        for (key, value) in exact.bucket_scan(bucket)? {
            // An alarm that was disarmed since would refuse the writes in the log.
            let is_outdated = bucket == Bucket::Alarm || bucket == Bucket::Meta && !key.starts_with(b"lockstep");
            if is_replaced(&key) || !is_outdated && table.holes.iter().any(|hole| hole.contains(&key)) {
                loader.entry(bucket, &key, &value)?;
            }
        }
        for (key, value) in &table.entries {
            if !is_replaced(key) {
                loader.entry(bucket, key, value)?;
            }
        }
        if !table.holes.is_empty() {
            work.report.damaged_tables.push(bucket.name());
        }
    }
    Ok(())
}

impl Rows {
    fn push(&mut self, revision: Revision, row: Bytes) -> Result<(), read::Error> {
        self.bytes += row.len();
        self.batch.push((revision, row));
        if self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), read::Error> {
        self.loader.rows(self.batch.iter().map(|(revision, row)| (*revision, &row[..])))?;
        self.batch.clear();
        self.bytes = 0;
        Ok(())
    }
}
