//! The rows of a long answer, which are unpacked into its chunks while its client takes them.
//!
//! Few keys were written in the order of the answer, so each row is on another page than the one before. So the next
//! rows are *gathered*: read in the order of the file, and kept until it is their turn. That also tells their lengths.
//! The more memory there is for it, the more rows share a read.

use std::ops::Range;

use lockstep_proto::etcdserverpb::RangeRequest;
use prost::encoding::{encoded_len_varint, key_len};

use super::outline::{CHUNK, RANGE_KVS, begin_field};
use super::range;
use crate::mvcc::read::{Error, Revision};
use crate::mvcc::{GatheredRows, View, damaged_row};
use crate::tunable::Tunable;

const MAX_GATHERED_BYTES: Tunable = Tunable::new(64 << 20, 800);
/// So many rows, with so many bytes, are gathered without a permit. Each open request takes about as much.
const FREE_ROWS: Tunable = Tunable::new(128, 2);
const FREE_BYTES: Tunable = Tunable::new(56 << 10, 200);
/// So many rows tell the size of the others.
const SAMPLED_ROWS: usize = 8;
/// So many rows are sorted at a time, to read them for their length.
const MEASURED_ROWS: Tunable = Tunable::new(1 << 20, 3);

/// The `KeyValue`s in one field of a message.
pub struct Rows {
    field: u32,
    request: RangeRequest,
    revisions: Vec<Revision>,
    /// The number of rows that were read.
    at: usize,
    window: Option<Window>,
}

/// Consecutive rows that are gathered. The next row is among them.
struct Window {
    first: usize,
    rows: GatheredRows,
    /// What pays for their memory.
    permit: Option<Box<dyn Send>>,
}

impl Window {
    fn positions(&self) -> Range<usize> {
        self.first..self.first + self.rows.len()
    }
}

impl Rows {
    pub fn of_range(request: RangeRequest, mut revisions: Vec<Revision>) -> Rows {
        revisions.shrink_to_fit();
        Rows { field: RANGE_KVS, request, revisions, at: 0, window: None }
    }

    pub(super) fn in_field(self, field: u32) -> Rows {
        Rows { field, ..self }
    }

    /// The number of rows that are not read yet.
    pub fn left(&self) -> usize {
        self.revisions.len() - self.at
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Rows>() + size_of_val(&*self.revisions)
    }

    /// The memory with which [`Rows::gather`] would speed up the next reads.
    pub fn wanted_bytes(&self) -> Option<usize> {
        let is_gathered = self.window.as_ref().is_some_and(|window| window.permit.is_some());
        let wanted = self.left().saturating_mul(GatheredRows::LARGEST_BYTES + GatheredRows::PLACE_BYTES);
        (!is_gathered && self.left() > FREE_ROWS.get()).then(|| wanted.min(MAX_GATHERED_BYTES.get()))
    }

    /// Gathers as many of the next rows as fit into `bytes`. `pay` gets the memory that they take, and returns what is
    /// dropped with them.
    pub fn gather<P: Send + 'static>(
        &mut self,
        view: &View,
        bytes: usize,
        pay: impl FnOnce(usize) -> P,
    ) -> Result<(), Error> {
        let rest = &self.revisions[self.at..];
        let sampled = Vec::from_iter(rest.iter().copied().step_by(rest.len().div_ceil(SAMPLED_ROWS).max(1)));
        let sample = self.read_window(view, &sampled, 0, SAMPLED_ROWS * GatheredRows::LARGEST_BYTES)?;
        let usual_bytes = sample.kept_bytes() / sample.len().max(1) * 9 / 8;
        let count = rest.len().min(bytes / (usual_bytes + GatheredRows::PLACE_BYTES));
        if count > 0 {
            let max_bytes = bytes - count * GatheredRows::PLACE_BYTES;
            let rows = self.read_window(view, &rest[..count], count * usual_bytes, max_bytes)?;
            let permit = Box::new(pay(rows.memory_bytes()));
            self.window = Some(Window { first: self.at, rows, permit: Some(permit) });
        }
        Ok(())
    }

    /// Chooses some of the next rows for one message: at most `max_rows`, and none after the one that reaches
    /// `max_bytes`. Returns their number, and what [`Rows::read`] appends for them.
    pub fn measure_next(&mut self, view: &View, max_rows: usize, max_bytes: usize) -> Result<(usize, usize), Error> {
        self.cover_next(view)?;
        let mut count = 0;
        let mut bytes = 0;
        for row_bytes in self.gathered_lengths().take(max_rows) {
            count += 1;
            bytes += self.field_bytes(row_bytes);
            if bytes >= max_bytes {
                break;
            }
        }
        Ok((count, bytes))
    }

    /// Appends the next rows, until `left` rows remain or the chunk is full. Returns whether the former is the case.
    /// After an error the chunk ends with a whole row, and a further call continues there.
    pub fn read(&mut self, view: &View, left: usize, chunk: &mut Vec<u8>) -> Result<bool, Error> {
        while self.left() > left {
            self.cover_next(view)?;
            let row_bytes = self.gathered_lengths().next().expect("the window has the next row");
            let (before, bytes) = (chunk.len(), self.field_bytes(row_bytes));
            // A long row shares its chunk with the few bytes that begin its message.
            if before > CHUNK.get() / 64 && before + bytes > CHUNK.get() {
                return Ok(false);
            }
            if chunk.capacity() < before + bytes {
                let expected = (2 * bytes).saturating_mul(self.left()).max(before);
                chunk.reserve_exact(expected.min(CHUNK.get().saturating_sub(before)).max(bytes));
            }
            begin_field(self.field, row_bytes as u64, chunk);
            self.append_next(view, row_bytes, chunk).inspect_err(|_| chunk.truncate(before))?;
            self.at += 1;
            self.window.take_if(|window| window.positions().end == self.at);
        }
        Ok(true)
    }

    /// What [`Rows::read`] will still append.
    pub(super) fn encoded_bytes(&self, view: &View) -> Result<u64, Error> {
        let mut bytes = 0;
        let mut add = |row_bytes: usize| bytes += self.field_bytes(row_bytes) as u64;
        self.gathered_lengths().for_each(&mut add);
        let rest = &self.revisions[self.window.as_ref().map_or(self.at, |window| window.positions().end)..];
        if self.request.keys_only {
            range::each_selected(view, &self.request, rest, |_, row| {
                add(row.len());
                Ok(true)
            })?;
        } else {
            rest.chunks(MEASURED_ROWS.get()).try_for_each(|revisions| view.with_lengths(revisions, &mut add))?;
        }
        Ok(bytes)
    }

    fn field_bytes(&self, row_bytes: usize) -> usize {
        key_len(self.field) + encoded_len_varint(row_bytes as u64) + row_bytes
    }

    /// The lengths of the next rows, as far as they are gathered.
    fn gathered_lengths(&self) -> impl Iterator<Item = usize> {
        let windows = self.window.iter();
        windows.flat_map(|window| (self.at - window.first..window.rows.len()).map(|nth| window.rows.row_len(nth)))
    }

    /// Gathers a few rows, unless the next one is gathered.
    fn cover_next(&mut self, view: &View) -> Result<(), Error> {
        if self.window.is_none() && self.left() > 0 {
            let next = &self.revisions[self.at..][..self.left().min(FREE_ROWS.get())];
            let rows = self.read_window(view, next, 0, FREE_BYTES.get())?;
            self.window = Some(Window { first: self.at, rows, permit: None });
        }
        Ok(())
    }

    fn read_window(
        &self,
        view: &View,
        revisions: &[Revision],
        expected_bytes: usize,
        max_bytes: usize,
    ) -> Result<GatheredRows, Error> {
        let mut rows = GatheredRows::new(view, revisions.len(), expected_bytes, max_bytes);
        if self.request.keys_only {
            range::each_placed(view, &self.request, revisions, |nth, row| {
                rows.set(nth, row);
                Ok(true)
            })?;
        } else {
            rows.read(view, revisions)?;
        }
        Ok(rows)
    }

    fn append_next(&self, view: &View, row_bytes: usize, chunk: &mut Vec<u8>) -> Result<(), Error> {
        if self.window.as_ref().is_some_and(|window| window.rows.append(self.at - window.first, chunk)) {
            return Ok(());
        }
        let (before, revision) = (chunk.len(), self.revisions[self.at]);
        if self.request.keys_only {
            range::each_selected(view, &self.request, &[revision], |_, row| {
                chunk.extend_from_slice(row);
                Ok(true)
            })?;
        } else {
            view.append_row(revision, chunk)?;
        }
        // The message has announced its length.
        if chunk.len() == before + row_bytes { Ok(()) } else { Err(damaged_row(revision, "its length has changed")) }
    }
}
