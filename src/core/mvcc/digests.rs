//! Makes the hash before a compaction, and that of the routine comparison, cost by the changes, not by the store.
//!
//! Below the former compaction, that hash covers the values that still exist. These rows are cut into short runs, and
//! the CRC of each run is kept. CRCs can be concatenated, so only a run that has lost a row is read again.
//!
//! A kept CRC would hide a later fault of the key index. So each hash also reads some further runs again, in turn: all
//! of a small store, and those of ten million keys within 300 compactions. The first hash of a process reads all rows.
//!
//! The comparison uses the [running hash](View::running_hash). Unlike `HashKV`, it only grows at its end until the next
//! compaction, so it continues from a checkpoint.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::crc::concatenated;
use super::hash::{ROWS_NAME, Survivors, append_stored};
use super::index::Pruned;
use super::read::{Error, Revision};
use super::revisions::{Ascending, Revisions};
use super::row::Rows;
use super::values::Stored;
use super::view::{View, after};
use crate::tunable::Tunable;

const RUN_ROWS: Tunable = Tunable::new(64, 2);
/// A run of large rows ends sooner. Its length must fit into 32 bits.
const RUN_BYTES: u32 = 1 << 24;
/// So many runs without a change are read again for each hash.
const CHECKED_RUNS: Tunable = Tunable::new(512, 1);
/// If more than this part of the runs must be read again, one pass over all rows is faster.
const MOST_READ_PART: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Digests {
    values: Values,
    /// In ascending order, from a compaction on. A running hash holds this lock while it reads.
    checkpoints: Arc<Mutex<Vec<Checkpoint>>>,
}

/// The runs of the rows that are the values of keys at revision `at`.
#[derive(Debug, Default)]
struct Values {
    at: i64,
    runs: Runs,
    /// The runs from here on are read again next.
    unchecked: Revision,
}

type Runs = Vec<Run>;

/// The rows from `first` up to the first one of the next run.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    first: Revision,
    rows: u32,
    bytes: u32,
    crc: u32,
}

/// The running hash at a revision.
#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    revision: i64,
    crc: u32,
}

/// What the keys have done since the revision of the digests.
struct Changes {
    /// The values that were replaced or deleted, and the new ones that still exist.
    superseded: Ascending,
    live: Ascending,
}

impl View {
    /// The hash of the values at revision `at` that are not above `compacted`, and of all later rows up to `at`. `None`
    /// if no key exists then, for which etcd has other rules.
    pub(super) fn hash_by_digests(&self, at: i64, compacted: i64) -> Result<Option<u32>, Error> {
        let kept = std::mem::take(&mut self.index().digests.lock().values);
        let renewed = (kept.at <= compacted && !kept.runs.is_empty()).then(|| self.renewed(kept, at)).flatten();
        let (mut digests, live) = match renewed {
            Some(renewed) => renewed,
            None => (Values::default(), self.changes(0, at, at).map_err(|Pruned| Error::Overtaken)?.live),
        };
        if digests.runs.is_empty() && live.peek().is_none() {
            return Ok(None);
        }
        let mut crc = digests.runs.iter().fold(crc32c::crc32c(ROWS_NAME), Run::after);
        let from = Revision { main: digests.at + 1, sub: 0 };
        self.each_kept_row_from(from, at, &Survivors::new(compacted, live), |revision, stored, is_live| {
            append_stored(&mut crc, revision, stored);
            if is_live {
                add(&mut digests.runs, revision, stored);
            }
            Ok(())
        })?;
        digests.runs.shrink_to_fit();
        self.index().digests.lock().values = Values { at, ..digests };
        Ok(Some(crc))
    }

    /// The hash of the values at the compaction revision, and of all later rows up to revision `at`. It reads only
    /// the rows that no earlier call has read since that compaction, and at most one run more.
    pub fn running_hash(&self, at: i64) -> Result<u32, Error> {
        let compacted = self.stamp().compact_rev.max(0);
        if at < compacted {
            return Err(Error::Compacted);
        }
        if at > self.stamp().rev {
            return Err(Error::FutureRev);
        }
        let checkpoints = self.index().digests.lock().checkpoints.clone();
        let mut checkpoints = checkpoints.lock();
        if checkpoints.first().is_none_or(|first| first.revision != compacted) {
            *checkpoints = vec![Checkpoint { revision: compacted, crc: self.hash_of_values(compacted)? }];
        }
        let mut reached = checkpoints[checkpoints.partition_point(|it| it.revision <= at) - 1];
        let mut keep = |new: Checkpoint| {
            if checkpoints.last().is_some_and(|last| last.revision < new.revision) {
                checkpoints.push(new);
            }
        };
        let from = Revision { main: reached.revision + 1, sub: 0 };
        let mut rows = 0;
        self.each_kept_row_from(from, at, &Survivors::new(-1, Ascending::default()), |revision, stored, _| {
            // Members ask for slightly different revisions, so a checkpoint at the end alone would seldom fit.
            if rows >= RUN_ROWS.get() && revision.main > reached.revision {
                keep(reached);
                rows = 0;
            }
            append_stored(&mut reached.crc, revision, stored);
            reached.revision = revision.main;
            rows += 1;
            Ok(())
        })?;
        keep(reached);
        Ok(reached.crc)
    }

    /// The hash of the values at this view's compaction revision.
    fn hash_of_values(&self, compacted: i64) -> Result<u32, Error> {
        // An outdated view would read all rows, and discard the digests of the newer compaction.
        if self.index().digests.lock().values.at > compacted {
            return Err(Error::Overtaken);
        }
        let hash = if compacted > 0 { self.hash_by_digests(compacted, compacted)? } else { None };
        Ok(hash.unwrap_or(crc32c::crc32c(ROWS_NAME)))
    }

    /// Takes the rows that are gone at revision `at` out of the runs. Also returns the newer values. `None` if a pass
    /// over all rows is needed, which reports an error if there is one.
    fn renewed(&self, old: Values, at: i64) -> Option<(Values, Ascending)> {
        let Changes { mut superseded, live } = self.changes(old.at, at, old.at).ok()?;
        let end = Revision { main: old.at + 1, sub: 0 };
        let end_of = |nth: usize| old.runs.get(nth + 1).map_or(end, |next| next.first);
        let first_checked = old.runs.partition_point(|run| run.first < old.unchecked) % old.runs.len();
        let checked = first_checked..old.runs.len().min(first_checked + CHECKED_RUNS.get());
        let mut has_changed = |nth: usize| superseded.seek(old.runs[nth].first).is_some_and(|gone| gone < end_of(nth));
        let is_read = Vec::from_iter((0..old.runs.len()).map(|nth| has_changed(nth) || checked.contains(&nth)));
        if is_read.iter().filter(|is_read| **is_read).count() * MOST_READ_PART > old.runs.len() {
            return None;
        }
        sometimes!("hash of a compaction used kept digests");
        let mut new =
            Values { at: old.at, runs: Vec::with_capacity(old.runs.len()), unchecked: end_of(checked.end - 1) };
        for (nth, run) in old.runs.iter().enumerate() {
            match is_read[nth] {
                true => self
                    .each_live_row(run.first..end_of(nth), at, |revision, row| add(&mut new.runs, revision, row))
                    .ok()?,
                false => push(&mut new.runs, *run),
            }
        }
        Some((new, live))
    }

    /// Looks at the keys that have changed after revision `since`, up to `at`. Fails if a compaction beyond `needed`
    /// has begun.
    fn changes(&self, since: i64, at: i64, needed: i64) -> Result<Changes, Pruned> {
        let mut superseded = Revisions::default();
        let mut live = Revisions::default();
        self.index().for_each_changed_key(since, at, needed, |old, new| {
            old.filter(|mark| !mark.is_tombstone()).into_iter().for_each(|mark| superseded.push(mark.revision()));
            if !new.is_tombstone() {
                live.push(new.revision());
            }
        })?;
        Ok(Changes { superseded: superseded.sorted(), live: live.sorted() })
    }

    /// Calls `f` with those of these rows that are the value of their key at revision `at`.
    fn each_live_row(
        &self,
        rows: Range<Revision>,
        at: i64,
        mut f: impl FnMut(Revision, Stored<'_>),
    ) -> Result<(), Error> {
        let mut take = |revision: Revision, row: &[u8]| {
            let stored = Stored::parse(row);
            let key = stored.header(revision).map_err(Error::Storage)?.key;
            if revision < rows.end && self.index().get(key, at).map_err(|Pruned| Error::Overtaken)? == Some(revision) {
                f(revision, stored);
            }
            Ok(revision < rows.end)
        };
        self.base().reader.for_each_stored(rows.start, rows.end.main, &mut take)?;
        for overlay in &self.base().overlays {
            let mut from = Some(rows.start);
            while let Some(next) = from.filter(|next| *next < rows.end) {
                let mut chunk = Rows::at_most(RUN_ROWS.get(), usize::MAX);
                overlay.rows_from(next, rows.end.main, &mut chunk);
                chunk.rows.iter().try_for_each(|row| take(row.revision, &row.value).map(drop))?;
                from = chunk.rows.last().filter(|_| chunk.more).map(|last| after(last.revision));
            }
        }
        Ok(())
    }
}

impl Run {
    fn after(crc: u32, run: &Run) -> u32 {
        concatenated(crc, run.crc, run.bytes)
    }
}

fn add(runs: &mut Runs, revision: Revision, stored: Stored<'_>) {
    if runs.last().is_none_or(|last| last.rows as usize >= RUN_ROWS.get() || last.bytes >= RUN_BYTES) {
        runs.push(Run { first: revision, ..Run::default() });
    }
    let last = runs.last_mut().expect("there is a run");
    last.bytes += append_stored(&mut last.crc, revision, stored);
    last.rows += 1;
}

/// Joins short runs.
fn push(runs: &mut Runs, run: Run) {
    let has_room = |last: &&mut Run| (last.rows + run.rows) as usize <= RUN_ROWS.get() && last.bytes < RUN_BYTES;
    match runs.last_mut().filter(has_room) {
        Some(last) => {
            let crc = concatenated(last.crc, run.crc, run.bytes);
            *last = Run { first: last.first, rows: last.rows + run.rows, bytes: last.bytes + run.bytes, crc };
        }
        None => runs.push(run),
    }
}
