//! A sparse index of the positions of entries, and the reader that uses it.
//!
//! The index describes entries in runs. A run covers about 64 KiB of consecutive entries, so the index of a log of
//! one gigabyte needs about one MiB of memory. The index does not cache entries: they are read from the files, and
//! verified each time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use lockstep_proto::raftpb::Entry;
use parking_lot::RwLock;
use prost::Message;

use super::cursor::Cursor;
use super::error::Error;
use super::format::{Kind, Position, u32_at};
use super::sectors::Sectors;
use crate::tunable::Tunable;

const RUN_BYTES: Tunable = Tunable::new(64 << 10, 1 << 10);

/// The entries `first..=last`, which are in ascending order in the segment `sequence`, without overwritten entries
/// in between. The first entry is at `offset`.
#[derive(Clone, Debug)]
struct Run {
    first: u64,
    last: u64,
    sequence: u64,
    offset: u64,
    /// Whether overwritten entries may follow `last` in the file. If so, no entry can be added to this run.
    closed: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub file: Sectors,
    pub path: String,
    /// The offset after its last record, not counting the one that names the next segment.
    pub end: u64,
}

#[derive(Debug)]
pub(super) struct Index {
    pub first: u64,
    pub last: u64,
    pub segments: BTreeMap<u64, Segment>,
    /// The segments up to this one get no more entries, and their files are not recycled.
    pub retired: u64,
    runs: VecDeque<Run>,
}

impl Index {
    /// Creates the index of an empty log, whose first entry will be `first`.
    pub(super) fn new(first: u64) -> Index {
        Index { first, last: first.saturating_sub(1), segments: BTreeMap::new(), retired: 0, runs: VecDeque::new() }
    }

    /// Adds the entry `index`, which is at `offset` in the segment `sequence`. If the log already has entries from
    /// `index` on, they are removed first. The caller has checked that there is no gap.
    pub(super) fn push(&mut self, index: u64, sequence: u64, offset: u64) {
        assert!(index <= self.last + 1, "a log has no gaps");
        self.truncate_from(index);
        assert!(self.runs.back().is_none_or(|run| run.last + 1 == index), "the runs end just before entry {index}");
        self.first = self.first.min(index);
        self.last = index;
        match self.runs.back_mut() {
            Some(run) if run.sequence == sequence && !run.closed && offset - run.offset < RUN_BYTES.get_u64() => {
                run.last = index
            }
            _ => self.runs.push_back(Run { first: index, last: index, sequence, offset, closed: false }),
        }
    }

    /// Removes all entries. The next entry will have the index `index + 1`.
    pub(super) fn restart_after(&mut self, index: u64) {
        self.runs.clear();
        self.first = index + 1;
        self.last = index;
    }

    /// Whether segment `sequence` contains any entries from `index` on that were not overwritten.
    pub(super) fn needs(&self, sequence: u64, index: u64) -> bool {
        self.runs
            .iter()
            .take_while(|run| run.sequence <= sequence)
            .any(|run| run.sequence == sequence && run.last >= index)
    }

    /// The first index in segment `sequence` or a later one.
    pub(super) fn first_from(&self, sequence: u64) -> u64 {
        let at = self.runs.partition_point(|run| run.sequence < sequence);
        self.runs.get(at).map_or(self.last + 1, |run| run.first)
    }

    /// For each run: the index of its last entry, and the run's approximate size in bytes.
    pub(super) fn sizes(&self) -> Vec<(u64, u64)> {
        let next = self.runs.iter().skip(1).map(Some).chain([None]);
        let sizes = self.runs.iter().zip(next).map(|(run, next)| {
            // The size of the last run in a segment is not known, so `RUN_BYTES` is used.
            let next = next.filter(|next| next.sequence == run.sequence);
            (run.last, next.map_or(RUN_BYTES.get_u64(), |next| next.offset - run.offset))
        });
        sizes.collect()
    }

    /// Removes the segment `sequence`, which is the oldest, and its entries.
    pub(super) fn release(&mut self, sequence: u64) -> Option<Segment> {
        while self.runs.front().is_some_and(|run| run.sequence <= sequence) {
            self.runs.pop_front();
        }
        self.first = self.runs.front().map_or(self.last + 1, |run| run.first);
        self.segments.remove(&sequence)
    }

    fn truncate_from(&mut self, index: u64) {
        if index > self.last {
            return;
        }
        while self.runs.back().is_some_and(|run| run.first >= index) {
            self.runs.pop_back();
        }
        // The run is closed even if it already ends just below `index`, because overwritten entries may follow it
        // in the file.
        if let Some(run) = self.runs.back_mut() {
            run.last = run.last.min(index - 1);
            run.closed = true;
        }
    }

    /// The runs that contain entries of `low..high`, each with its segment.
    fn find(&self, low: u64, high: u64) -> Vec<(Run, Segment)> {
        let from = self.runs.partition_point(|run| run.last < low);
        let runs = self.runs.range(from..).take_while(|run| run.first < high);
        runs.map(|run| (run.clone(), self.segments[&run.sequence].clone())).collect()
    }
}

/// Reads entries of the log. Any thread can use a reader, even while the log is being written.
#[derive(Clone, Debug)]
pub struct Reader {
    pub(super) index: Arc<RwLock<Index>>,
}

impl Reader {
    pub(super) fn new(index: Arc<RwLock<Index>>) -> Reader {
        Reader { index }
    }

    pub fn first_index(&self) -> u64 {
        self.index.read().first
    }

    pub fn last_index(&self) -> u64 {
        self.index.read().last
    }

    /// Reads the entries `low..high`, but stops before their encoded size exceeds `max_bytes`. Always returns at
    /// least one entry, unless the range is empty.
    pub fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, Error> {
        let runs = {
            let index = self.index.read();
            if low < index.first {
                return Err(Error::Released { index: low, first: index.first });
            }
            if high > index.last + 1 {
                return Err(Error::Unavailable { index: high - 1, last: index.last });
            }
            if low >= high {
                return Ok(Vec::new());
            }
            index.find(low, high)
        };
        let mut out = Output { low, high, max_bytes, bytes: 0, entries: Vec::new() };
        for (run, segment) in runs {
            match read_run(&run, &segment, &mut out) {
                Ok(true) => {}
                Ok(false) => break,
                // If the segment was released and recycled while it was read, the error does not mean that the log
                // is corrupt.
                Err(error) => {
                    let first = self.first_index();
                    sometimes!(low < first, "segment released while it was read");
                    return Err(if low < first { Error::Released { index: low, first } } else { error });
                }
            }
        }
        let end = out.entries.last().map(|last| last.index() + 1);
        assert_eq!(end, Some(low + out.entries.len() as u64), "the runs have each entry from {low} on once");
        Ok(out.entries)
    }

    pub fn term(&self, index: u64) -> Result<u64, Error> {
        let entries = self.read(index, index.saturating_add(1), 0)?;
        Ok(entries[0].term())
    }
}

struct Output {
    low: u64,
    high: u64,
    max_bytes: u64,
    bytes: u64,
    entries: Vec<Entry>,
}

/// Adds the entries of one run to `out`. Returns `false` if no further run is needed.
fn read_run(run: &Run, segment: &Segment, out: &mut Output) -> Result<bool, Error> {
    let mut cursor = Cursor::new(segment.file.clone(), &segment.path)?.with_read_ahead(RUN_BYTES.get_u64());
    let damaged = |offset| Error::corrupt(&segment.path, offset, "a record that was read before no longer verifies");
    let chain = cursor.bytes(run.offset - 4, 4)?.map(|bytes| u32_at(bytes, 0));
    let chain = chain.ok_or_else(|| damaged(run.offset))?;
    let mut at = Position { sequence: run.sequence, offset: run.offset, chain };
    let mut expected = run.first;
    while expected <= run.last {
        let Some(record) = cursor.record(at)? else { return Err(damaged(at.offset)) };
        let next = record.next;
        if record.kind == Kind::Entry {
            let entry = Entry::decode(record.payload).map_err(|_| damaged(at.offset))?;
            if entry.index() != expected {
                return Err(damaged(at.offset));
            }
            if expected >= out.low {
                let bytes = record.payload.len() as u64;
                if !out.entries.is_empty() && out.bytes.saturating_add(bytes) > out.max_bytes {
                    return Ok(false);
                }
                out.bytes += bytes;
                out.entries.push(entry);
            }
            expected += 1;
            if expected >= out.high {
                return Ok(false);
            }
        }
        at = next;
    }
    Ok(true)
}
