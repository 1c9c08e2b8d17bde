//! What redb has of a row: the row itself, or a stub that says where it is.
//!
//! ```text
//!  0   1        9        13         17           21        25         29
//!  +---+--------+--------+----------+------------+---------+----------+------------------------------+
//!  | 0 | offset | length | checksum | dictionary | row_len | row_hash | the KeyValue, without value  |
//!  +---+--------+--------+----------+------------+---------+----------+------------------------------+
//! ```
//!
//! Numbers are little-endian. No row begins with a zero, which is not a tag of protobuf.
//!
//! Dictionary 0 means that the row is not compressed, and 1 that it is compressed without a dictionary.

use std::ops::Range;

use bytes::{Buf, BufMut};

use crate::mvcc::read::Revision;
use crate::mvcc::row::{Header, header};

const FIXED_BYTES: usize = 29;

/// A value of the table of rows.
#[derive(Clone, Copy, Debug)]
pub(in crate::mvcc) enum Stored<'a> {
    Row(&'a [u8]),
    Stub(Stub<'a>),
}

/// Describes a packed row, well enough to index, count and hash it.
#[derive(Clone, Copy, Debug)]
pub(in crate::mvcc) struct Stub<'a> {
    /// The position, the length and the CRC-32 of the packed bytes.
    pub offset: u64,
    pub len: u32,
    pub checksum: u32,
    /// How they are compressed: see [`super::dictionary`].
    pub dictionary: u32,
    /// The length and the CRC-32C of the row itself.
    pub row_len: u32,
    pub row_hash: u32,
    pub header: &'a [u8],
}

impl<'a> Stored<'a> {
    pub(in crate::mvcc) fn parse(bytes: &'a [u8]) -> Stored<'a> {
        let Some(([0, numbers @ ..], header)) = bytes.split_at_checked(FIXED_BYTES) else { return Stored::Row(bytes) };
        let mut numbers = numbers;
        let offset = numbers.get_u64_le();
        let [len, checksum, dictionary, row_len, row_hash] = [(); 5].map(|()| numbers.get_u32_le());
        Stored::Stub(Stub { offset, len, checksum, dictionary, row_len, row_hash, header })
    }

    pub(in crate::mvcc) fn row_len(&self) -> usize {
        match self {
            Stored::Row(row) => row.len(),
            Stored::Stub(stub) => stub.row_len as usize,
        }
    }

    pub(in crate::mvcc) fn row_hash(&self) -> u32 {
        match self {
            Stored::Row(row) => crc32c::crc32c(row),
            Stored::Stub(stub) => stub.row_hash,
        }
    }

    /// The marshalled `KeyValue`, with or without its value.
    pub(in crate::mvcc) fn head(&self) -> &'a [u8] {
        let (Stored::Row(bytes) | Stored::Stub(Stub { header: bytes, .. })) = self;
        bytes
    }

    /// The fields beside the value. An error says that this is no row of this revision.
    pub(in crate::mvcc) fn header(&self, Revision { main, sub }: Revision) -> Result<Header<'a>, String> {
        let found = header(self.head()).filter(|found| found.tombstone || found.mod_revision == main);
        found.ok_or_else(|| format!("the row of revision {main}.{sub} is not a KeyValue of that revision"))
    }
}

impl Stub<'_> {
    /// Where the packed bytes are in the file.
    pub(in crate::mvcc) fn place(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.len.into())
    }

    /// How much smaller the packed row and this stub are than the row.
    pub(super) fn saved_bytes(&self) -> i64 {
        i64::from(self.row_len) - i64::from(self.len) - (FIXED_BYTES + self.header.len()) as i64
    }

    pub(in crate::mvcc) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FIXED_BYTES + self.header.len());
        out.put_u8(0);
        out.put_u64_le(self.offset);
        for number in [self.len, self.checksum, self.dictionary, self.row_len, self.row_hash] {
            out.put_u32_le(number);
        }
        out.put_slice(self.header);
        out
    }
}

/// Encodes the `KeyValue` of a put without its value.
pub(super) fn encode_header(header: &Header<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(header.key.len() + 48);
    header.encode(&mut out);
    out
}
