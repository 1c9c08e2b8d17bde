//! The rows of a long answer, which are read while its client takes them.
//!
//! Few keys were written in the order of the answer, so each row is on another page than the one before. With memory to
//! spare, many rows are *gathered*: read in the order of the file, and kept until it is their turn.

use bytes::{BufMut, BytesMut};
use lockstep_proto::etcdserverpb::RangeRequest;
use prost::encoding::{encoded_len_varint, key_len};

use super::outline::{CHUNK, CHUNK_BYTES, RANGE_KVS, begin_field};
use super::range;
use crate::mvcc::read::{Error, Revision};
use crate::mvcc::{Gathered, View};
use crate::tunable::Tunable;

const MOST_GATHERED_BYTES: Tunable = Tunable::new(64 << 20, 400);
/// Fewer rows seldom share a page.
const LEAST_GATHERED_ROWS: Tunable = Tunable::new(1_000, 2);
/// Nor do larger ones.
const LARGEST_GATHERED_ROW: usize = 4 << 10;
/// The memory of a gathered row, besides its bytes.
const PLACE_BYTES: usize = 32;
/// So many rows are sorted at a time, to read them for their length.
const MEASURED_ROWS: Tunable = Tunable::new(1 << 20, 3);

/// The `KeyValue`s in one field of a message.
pub struct Rows {
    field: u32,
    request: RangeRequest,
    revisions: Vec<Revision>,
    /// The number of rows that were read.
    pub at: usize,
    /// The rows and bytes that were read so far, for the size of a usual row.
    seen: (usize, usize),
    /// The position of the first gathered row, these rows, and what pays for their memory.
    gathered: Option<(usize, Gathered, Box<dyn Send>)>,
}

impl Rows {
    pub fn of_range(request: RangeRequest, mut revisions: Vec<Revision>) -> Rows {
        revisions.shrink_to_fit();
        Rows { field: RANGE_KVS, request, revisions, at: 0, seen: (0, 0), gathered: None }
    }

    pub(super) fn in_field(self, field: u32) -> Rows {
        Rows { field, ..self }
    }

    pub fn is_read(&self) -> bool {
        self.at == self.revisions.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Rows>() + size_of_val(&*self.revisions)
    }

    /// The memory with which [`Rows::gather`] would speed up the next reads.
    pub fn wanted_bytes(&self) -> Option<usize> {
        let rest = &self.revisions[self.at..];
        let row_bytes = self.row_bytes().filter(|bytes| *bytes <= LARGEST_GATHERED_ROW)?;
        let next = rest.get(..LEAST_GATHERED_ROWS.get()).filter(|_| self.gathered.is_none())?;
        let wanted = rest.len().saturating_mul(row_bytes + PLACE_BYTES).min(MOST_GATHERED_BYTES.get());
        (!self.request.keys_only && !next.is_sorted()).then_some(wanted)
    }

    /// Reads as many of the next rows as fit into `bytes`. `permit` is dropped with them.
    pub fn gather(&mut self, view: &View, bytes: usize, permit: impl Send + 'static) {
        let rest = &self.revisions[self.at..];
        let count = rest.len().min(bytes / (self.row_bytes().unwrap_or(0) + PLACE_BYTES));
        let rows = view.gather(&rest[..count], bytes - count * PLACE_BYTES);
        self.gathered = Some((self.at, rows, Box::new(permit)));
    }

    /// Frees the gathered rows.
    pub fn release(&mut self) {
        self.gathered = None;
    }

    /// A little more than the average so far.
    fn row_bytes(&self) -> Option<usize> {
        self.seen.1.checked_div(self.seen.0).map(|bytes| bytes + bytes / 16)
    }

    /// Calls `f` with the next rows, up to the one for which it returns `false`.
    pub fn each(
        &mut self,
        view: &View,
        mut f: impl FnMut(Revision, &[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let Rows { request, revisions, at, seen, gathered, .. } = self;
        let mut goes_on = true;
        while goes_on && *at < revisions.len() {
            let row = gathered.as_ref().filter(|(first, rows, _)| (*first..first + rows.len()).contains(at));
            let (row, rest) = (row.map(|(first, rows, _)| rows.row(*at - first)), &revisions[*at..]);
            let mut take = |revision, row: &[u8]| {
                (*at, *seen) = (*at + 1, (seen.0 + 1, seen.1 + row.len()));
                goes_on = f(revision, row)?;
                Ok(goes_on)
            };
            match row {
                Some([]) => range::each_selected(view, request, &rest[..1], take)?,
                Some(row) => drop(take(rest[0], row)?),
                None => range::each_selected(view, request, rest, take)?,
            }
        }
        gathered.take_if(|(first, rows, _)| *at >= *first + rows.len());
        Ok(())
    }

    /// Appends the next rows, until the chunk is full.
    pub fn read(&mut self, view: &View, chunk: &mut BytesMut) -> Result<(), Error> {
        let (field, left) = (self.field, self.revisions.len() - self.at);
        self.each(view, |_, row| {
            if chunk.capacity() == 0 {
                chunk.reserve(left.saturating_mul(row.len() + 8).min(CHUNK_BYTES) + row.len() + 8);
            }
            begin_field(field, row.len() as u64, chunk);
            chunk.put_slice(row);
            Ok(chunk.len() < CHUNK.get())
        })
    }

    /// What [`Rows::read`] will still append. This reads each row.
    pub(super) fn encoded_bytes(&self, view: &View) -> Result<u64, Error> {
        let mut bytes = 0;
        let mut add =
            |row_bytes: usize| bytes += (key_len(self.field) + encoded_len_varint(row_bytes as u64) + row_bytes) as u64;
        let rest = &self.revisions[self.at..];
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
}
