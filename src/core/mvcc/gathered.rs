//! Rows that are read in the order of the file, and kept as the file has them until an answer needs them.
//!
//! Packed rows stay compressed, so they take a fraction of their size. They need no view: a compaction may remove them
//! from the store meanwhile.

use super::read::{Error, Revision};
use super::values::{Known, Stored, UNCOMPRESSED, unpack};
use super::view::View;

/// The lengths of some rows, and the stored bytes of the small ones.
pub(crate) struct GatheredRows {
    bytes: Vec<u8>,
    /// The most that `bytes` may grow to.
    max_bytes: usize,
    places: Vec<Place>,
    dictionaries: Known,
}

#[derive(Clone, Copy, Default)]
struct Place {
    start: u32,
    /// The length in `bytes`, or 0 if the row is not there.
    len: u32,
    row_len: u32,
    dictionary: u32,
}

impl GatheredRows {
    /// A row that the file has in more bytes shares no read with others, and is read straight into its answer.
    pub(crate) const LARGEST_BYTES: usize = 4 << 10;
    /// The memory for a row beside its bytes, including that for sorting the rows.
    pub(crate) const PLACE_BYTES: usize = 48;

    /// Makes room for `count` rows of `view`. Their bytes are kept up to `max_bytes`, which is below 4 GiB.
    pub(crate) fn new(view: &View, count: usize, expected_bytes: usize, max_bytes: usize) -> GatheredRows {
        GatheredRows {
            bytes: Vec::with_capacity(expected_bytes.min(max_bytes)),
            max_bytes,
            places: vec![Place::default(); count],
            dictionaries: view.base().reader.values().dictionaries.clone(),
        }
    }

    /// Reads the rows at these revisions, of which there is one for each place. It verifies those that it does not keep
    /// as [`View::with_lengths`] does.
    pub(crate) fn read(&mut self, view: &View, revisions: &[Revision]) -> Result<(), Error> {
        let mut scan = view.base().reader.values().scan();
        let is_damaged = view.known_damage() > 0;
        let explain = |revision, error| view.explain(revision, error);
        view.base().each_placed_stored(revisions.iter().copied().zip(0..), &explain, |revision, nth, stored| {
            match stored {
                Stored::Row(row) => self.set(nth, row),
                Stored::Stub(stub) if self.has_room(stub.len as usize) => {
                    self.set(nth, &scan.packed(&stub).map_err(|error| explain(revision, error))?);
                    self.places[nth] = Place { row_len: stub.row_len, dictionary: stub.dictionary, ..self.places[nth] };
                }
                Stored::Stub(stub) => {
                    if is_damaged {
                        scan.packed(&stub).map_err(|error| explain(revision, error))?;
                    }
                    self.places[nth].row_len = stub.row_len;
                }
            }
            Ok(true)
        })
    }

    /// Records the length of a row, and keeps the row if there is room.
    pub(crate) fn set(&mut self, nth: usize, row: &[u8]) {
        let start = self.bytes.len();
        let kept = if self.has_room(row.len()) { row } else { &[] };
        if self.bytes.capacity() < start + kept.len() {
            self.bytes.reserve_exact(start.max(Self::LARGEST_BYTES).min(self.max_bytes - start));
        }
        self.bytes.extend_from_slice(kept);
        let (start, len, row_len) = (start as u32, kept.len() as u32, row.len() as u32);
        self.places[nth] = Place { start, len, row_len, dictionary: UNCOMPRESSED };
    }

    pub(crate) fn len(&self) -> usize {
        self.places.len()
    }

    /// The size of the rows that are kept.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + size_of_val(&*self.places)
    }

    pub(crate) fn row_len(&self, nth: usize) -> usize {
        self.places[nth].row_len as usize
    }

    /// Unpacks a row to the end of `out`. Returns `false`, with `out` as it was, if the store must be asked for it.
    pub(crate) fn append(&self, nth: usize, out: &mut Vec<u8>) -> bool {
        let Place { start, len, row_len, dictionary } = self.places[nth];
        let packed = &self.bytes[start as usize..][..len as usize];
        let before = out.len();
        let is_unpacked = len > 0 && unpack(&self.dictionaries, dictionary, packed, row_len as usize, out);
        if !is_unpacked {
            out.truncate(before);
        }
        is_unpacked
    }

    fn has_room(&self, bytes: usize) -> bool {
        bytes <= Self::LARGEST_BYTES && self.bytes.len() + bytes <= self.max_bytes
    }
}
