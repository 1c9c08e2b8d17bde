//! Reads packed rows, and verifies each against the checksum in its stub.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use zstd::zstd_safe::DCtx;

use super::dictionary::{Known, UNCOMPRESSED};
use super::hot::Hot;
use super::stub::{Stored, Stub};
use crate::mvcc::ahead::Ahead;
use crate::mvcc::blocks::Blocks;
use crate::mvcc::read::{Error, Revision};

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

impl Source {
    pub(in crate::mvcc) fn row(&self, revision: Revision, stub: &Stub<'_>) -> Result<Bytes, Error> {
        self.hot.get(revision, || self.unpack(stub, self.packed(stub)?).map(Bytes::from))
    }

    pub(in crate::mvcc) fn scan(&self) -> Scan<'_> {
        Scan { source: self, ahead: None }
    }

    pub(super) fn packed(&self, stub: &Stub<'_>) -> Result<Vec<u8>, Error> {
        let mut packed = vec![0; stub.len as usize];
        let read = self.file.read_value(stub.offset, &mut packed, stub.checksum);
        read.map(|()| packed).map_err(|error| Error::Storage(error.to_string()))
    }

    fn unpack(&self, stub: &Stub<'_>, packed: Vec<u8>) -> Result<Vec<u8>, Error> {
        if stub.dictionary == UNCOMPRESSED {
            return Ok(packed);
        }
        let mut row = Vec::with_capacity(stub.row_len as usize);
        let unpacked = CONTEXT.with_borrow_mut(|context| match self.dictionaries.get(&stub.dictionary) {
            Some(dictionary) => context.decompress_using_ddict(&mut row, &packed, &dictionary.prepared),
            None => context.decompress(&mut row, &packed),
        });
        match unpacked == Ok(stub.row_len as usize) {
            true => Ok(row),
            false => {
                Err(Error::Storage(self.file.damaged(packed.len(), stub.offset, "cannot be decompressed").to_string()))
            }
        }
    }
}

impl Scan<'_> {
    pub(in crate::mvcc) fn row<'a>(&mut self, stored: Stored<'a>) -> Result<Cow<'a, [u8]>, Error> {
        match stored {
            Stored::Row(row) => Ok(row.into()),
            Stored::Stub(stub) => self.source.unpack(&stub, self.packed(&stub)?).map(Cow::Owned),
        }
    }

    /// The verified bytes of a row as the file has them.
    pub(in crate::mvcc) fn packed(&mut self, stub: &Stub<'_>) -> Result<Vec<u8>, Error> {
        let (file, mut packed) = (&self.source.file, vec![0; stub.len as usize]);
        let ahead = self.ahead.get_or_insert_with(|| Ahead::new(file.len().unwrap_or(0)));
        let is_read = ahead.read(file.file(), stub.offset, &mut packed) && crc32fast::hash(&packed) == stub.checksum;
        if is_read { Ok(packed) } else { self.source.packed(stub) }
    }
}
