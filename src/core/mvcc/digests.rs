//! Makes the hash before a compaction, and that of the routine comparison, cost by the changes, not by the store.
//!
//! Below the former compaction, that hash covers the values that still exist. These rows are cut into short runs, and
//! the CRC of each run is kept. CRCs can be concatenated, so only a run that has lost a row is read again.
//!
//! A kept CRC would hide a later fault of the key index. So each hash also reads some further runs again, in turn: all
//! of a small store, and those of ten million keys within 300 compactions. The first hash of a process reads all rows.
//!
//! The rows above the compaction never change. The comparison keeps runs of them, too, and so reads each only once.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::crc::concatenated;
use super::hash::{HashKv, ROWS_NAME, Survivors, append_stored};
use super::index::{KeyRange, Pruned};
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
    /// The runs of all rows above a compaction, as far as they were hashed. A hash holds this lock while it reads.
    history: Arc<Mutex<Runs>>,
}

/// The runs of the rows that are the values of keys at revision `at`.
#[derive(Clone, Debug, Default)]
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

    /// The result of [`View::hash_kv`], without reading the rows that an earlier hash of this process has read.
    pub fn hash_by_changes(&self, rev: i64) -> Result<HashKv, Error> {
        let (at, compact_revision) = (if rev == 0 { self.stamp().rev } else { rev }, self.stamp().compact_rev);
        let compacted = compact_revision.max(0);
        // etcd has other rules if no key exists.
        let has_keys = || self.index().first(KeyRange::From(b""), at, 1, |_, _| ()).is_ok_and(|it| !it.0.is_empty());
        if !(compacted.max(1)..=self.stamp().rev).contains(&at) || compacted > 0 && !has_keys() {
            return self.hash_by_stubs(rev);
        }
        let history = self.index().digests.lock().history.clone();
        let mut history = history.lock();
        let Some(mut hash) = self.hash_of_values(at, compacted) else { return self.hash_by_stubs(rev) };
        self.append_history(&mut hash, &mut history, at, compacted)?;
        Ok(HashKv { hash, compact_revision, hash_revision: at })
    }

    /// The hash of the values at revision `at` that are not above `compacted`. `None` if a pass over all rows is
    /// faster, or needed.
    fn hash_of_values(&self, at: i64, compacted: i64) -> Option<u32> {
        let mut crc = crc32c::crc32c(ROWS_NAME);
        if compacted == 0 {
            return Some(crc);
        }
        let (runs, end) = (self.values_at(compacted)?.runs, Revision { main: compacted + 1, sub: 0 });
        let mut superseded = self.changes(compacted, at, compacted).ok()?.superseded;
        let rows_of = |nth: usize| runs[nth].first..runs.get(nth + 1).map_or(end, |next| next.first);
        let has_changed = |rows: Range<Revision>| superseded.seek(rows.start).is_some_and(|gone| gone < rows.end);
        let is_read = Vec::from_iter((0..runs.len()).map(rows_of).map(has_changed));
        if is_read.iter().filter(|is_read| **is_read).count() * MOST_READ_PART > runs.len() {
            return None;
        }
        for (nth, run) in runs.iter().enumerate() {
            match is_read[nth] {
                true => self.each_live_row(rows_of(nth), at, |it, row| _ = append_stored(&mut crc, it, row)).ok()?,
                false => crc = Run::after(crc, run),
            }
        }
        Some(crc)
    }

    /// Those that the compaction has left, unless it was before this process started.
    fn values_at(&self, compacted: i64) -> Option<Values> {
        let kept = self.index().digests.lock().values.clone();
        if kept.at == compacted {
            return Some(kept);
        }
        let (mut values, live) =
            (Values { at: compacted, ..Values::default() }, self.changes(0, compacted, compacted).ok()?.live);
        let take = |revision, stored: Stored<'_>| {
            add(&mut values.runs, revision, stored);
            Ok(())
        };
        self.each_kept_row(compacted, &Survivors::new(compacted, live), take).ok()?;
        let mut digests = self.index().digests.lock();
        if digests.values.at < compacted {
            digests.values.clone_from(&values);
        }
        Some(values)
    }

    /// Adds the rows above `compacted`, up to revision `at`, to a hash, and those that `runs` lack to them.
    fn append_history(&self, crc: &mut u32, runs: &mut Runs, at: i64, compacted: i64) -> Result<(), Error> {
        runs.drain(..runs.partition_point(|run| run.first.main <= compacted));
        let (mut from, all) = (Revision { main: compacted + 1, sub: 0 }, Survivors::new(-1, Ascending::default()));
        // A run counts if the next one shows that it is complete, and ends at `at` or before.
        let whole = runs.partition_point(|run| run.first.main <= at).saturating_sub(1);
        if whole > 0 {
            let first = runs[0].first;
            self.each_kept_row_from(from, first.main, &all, |revision, stored, _| {
                if revision < first {
                    append_stored(crc, revision, stored);
                }
                Ok(())
            })?;
            (*crc, from) = (runs[..whole].iter().fold(*crc, Run::after), runs[whole].first);
        }
        let extends = whole + 1 >= runs.len();
        if extends {
            runs.truncate(whole);
        }
        self.each_kept_row_from(from, at, &all, |revision, stored, _| {
            append_stored(crc, revision, stored);
            if extends {
                add(runs, revision, stored);
            }
            Ok(())
        })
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
