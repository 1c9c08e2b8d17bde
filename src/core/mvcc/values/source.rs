//! Reads packed rows, and verifies each against the checksum in its stub.

use std::borrow::Cow;
use std::cell::RefCell;
use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;
use zstd::zstd_safe::DCtx;

use super::dictionary::{Known, UNCOMPRESSED};
use super::hot::Hot;
use super::stub::{Stored, Stub};
use crate::mvcc::ahead::Ahead;
use crate::mvcc::blocks::Blocks;
use crate::mvcc::read::{Error, Revision};
use crate::mvcc::row::damaged_row;

thread_local! {
    static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// The values of one commit. Their blocks are not reused while this exists.
pub(in crate::mvcc) struct Source {
    pub file: Blocks,
    /// redb's header after this commit.
    pub header: Vec<u8>,
    pub dictionaries: Known,
    /// How much smaller the packed rows are, with their stubs, than the rows themselves.
    pub saved_bytes: i64,
    pub(super) hot: Arc<Hot>,
    pub(super) _pin: Arc<()>,
}

/// Reads rows in the order of their revisions, which is mostly that of the file.
pub(in crate::mvcc) struct Scan<'a> {
    source: &'a Source,
    ahead: Option<Ahead>,
}

/// A compressed row that is read and verified. It needs no view, so a compaction may remove it from the store.
#[derive(Clone)]
pub(crate) struct PackedRow {
    revision: Revision,
    packed: Bytes,
    row_len: u32,
    dictionary: u32,
    dictionaries: Known,
}

impl std::fmt::Debug for PackedRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("PackedRow").field(&self.revision).finish()
    }
}

impl PackedRow {
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    pub(crate) fn row_len(&self) -> usize {
        self.row_len as usize
    }

    /// Unpacks the row to the end of `out`. After an error, a part of it may be there.
    pub(crate) fn append(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        let is_unpacked = unpack(&self.dictionaries, self.dictionary, &self.packed, self.row_len(), out);
        if is_unpacked { Ok(()) } else { Err(damaged_row(self.revision, "it cannot be decompressed")) }
    }

    pub(crate) fn unpack(&self) -> Result<Bytes, Error> {
        let mut row = Vec::with_capacity(self.row_len());
        self.append(&mut row).map(|()| row.into())
    }
}

impl Source {
    /// Takes the verified bytes of a row, and returns the row. If it is compressed, that is only its head, and the row
    /// as it is packed.
    pub(in crate::mvcc) fn keep(
        &self,
        revision: Revision,
        stub: &Stub<'_>,
        packed: Bytes,
    ) -> (Bytes, Option<PackedRow>) {
        let &Stub { row_len, dictionary, header, .. } = stub;
        if dictionary == UNCOMPRESSED {
            return (packed, None);
        }
        let dictionaries = self.dictionaries.clone();
        (Bytes::copy_from_slice(header), Some(PackedRow { revision, packed, row_len, dictionary, dictionaries }))
    }

    /// A row that may be read again soon.
    pub(in crate::mvcc) fn row(&self, revision: Revision, stub: &Stub<'_>) -> Result<Bytes, Error> {
        self.hot.get(revision, || {
            let mut row = Vec::with_capacity(stub.row_len as usize);
            self.append(stub, &mut row).map(|()| row.into())
        })
    }

    /// Unpacks a row to the end of `out`. After an error, a part of the row may be there.
    pub(in crate::mvcc) fn append(&self, stub: &Stub<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        match stub.dictionary {
            UNCOMPRESSED => self.append_packed(stub, out),
            _ => self.unpack(stub, &self.packed(stub)?, out),
        }
    }

    pub(in crate::mvcc) fn scan(&self) -> Scan<'_> {
        Scan { source: self, ahead: None }
    }

    pub(in crate::mvcc) fn packed(&self, stub: &Stub<'_>) -> Result<Vec<u8>, Error> {
        let mut packed = Vec::new();
        self.append_packed(stub, &mut packed).map(|()| packed)
    }

    fn append_packed(&self, stub: &Stub<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        let start = out.len();
        out.resize(start + stub.len as usize, 0);
        let read = self.file.read_value(stub.offset, &mut out[start..], stub.checksum);
        read.map_err(|error| Error::Storage(error.to_string()))
    }

    fn unpack(&self, stub: &Stub<'_>, packed: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
        if unpack(&self.dictionaries, stub.dictionary, packed, stub.row_len as usize, out) {
            return Ok(());
        }
        Err(Error::Storage(self.file.damaged(packed.len(), stub.offset, "cannot be decompressed").to_string()))
    }
}

impl Scan<'_> {
    /// Returns the row: a packed one in `buffer`, whose content it replaces.
    pub(in crate::mvcc) fn row<'a>(&mut self, stored: Stored<'a>, buffer: &'a mut Vec<u8>) -> Result<&'a [u8], Error> {
        let Stored::Stub(stub) = stored else { return Ok(stored.head()) };
        buffer.clear();
        self.source.unpack(&stub, &self.packed(&stub)?, buffer)?;
        Ok(buffer)
    }

    pub(in crate::mvcc) fn owned_row(&mut self, stored: Stored<'_>) -> Result<Vec<u8>, Error> {
        let Stored::Stub(stub) = stored else { return Ok(stored.head().to_vec()) };
        let mut row = Vec::new();
        self.source.unpack(&stub, &self.packed(&stub)?, &mut row).map(|()| row)
    }

    /// The verified bytes of a row as the file has them.
    pub(in crate::mvcc) fn packed(&mut self, stub: &Stub<'_>) -> Result<Cow<'_, [u8]>, Error> {
        let file = &self.source.file;
        let ahead = self.ahead.get_or_insert_with(|| Ahead::new(file.len().unwrap_or(0)));
        match ahead.read(file.file(), stub.offset, stub.len as usize) {
            Some(packed) if crc32fast::hash(packed) == stub.checksum => Ok(packed.into()),
            _ => self.source.packed(stub).map(Cow::Owned),
        }
    }
}

/// Appends the row that was packed with this dictionary. Returns `false` unless that gives `row_len` bytes.
pub(in crate::mvcc) fn unpack(
    known: &Known,
    dictionary: u32,
    packed: &[u8],
    row_len: usize,
    out: &mut Vec<u8>,
) -> bool {
    if dictionary == UNCOMPRESSED {
        out.extend_from_slice(packed);
        return packed.len() == row_len;
    }
    out.reserve(row_len);
    let start = out.len() as u64;
    let mut end = Cursor::new(out);
    end.set_position(start);
    let unpacked = CONTEXT.with_borrow_mut(|context| match known.get(&dictionary) {
        Some(dictionary) => context.decompress_using_ddict(&mut end, packed, &dictionary.prepared),
        None => context.decompress(&mut end, packed),
    });
    unpacked == Ok(row_len)
}
