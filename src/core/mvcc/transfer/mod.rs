//! Sends a store to another Lockstep member in one pass. Packed rows travel as they are, with their dictionaries.
//!
//! A transfer is [`MAGIC`] and a series of frames. Each has a length and a CRC-32 (u32, little-endian), and a `Frame`.
//!
//! **Resuming.** The row of a revision is the same in every store of a cluster. So a receiver keeps its rows when a
//! transfer breaks, and the next sender begins behind them, even with a newer view or as another leader. Of the rows
//! before, it sends only revisions and hashes. The receiver deletes those that a compaction has removed meanwhile. If
//! it lacks one, or has another hash, it fails, and the next transfer begins anew.

mod receive;
mod send;

use bytes::Bytes;

pub use self::receive::{Failure, Receiver};
pub use self::send::send;
use super::read::Revision;

/// The last byte is the version. An etcd database begins with zeros.
pub const MAGIC: [u8; 8] = *b"LSTPSND1";
/// A row or an entry is no larger than the entry of the log that has made it.
const MOST_FRAME_BYTES: u32 = 128 << 20;

/// The receiver takes the fields in this order. No `known` row follows a row of `rows`, also not in a later frame.
/// The tag 1 is reserved.
#[derive(prost::Message)]
struct Frame {
    #[prost(message, repeated, tag = "2")]
    dictionaries: Vec<Dictionary>,
    #[prost(message, repeated, tag = "3")]
    known: Vec<Row>,
    #[prost(message, repeated, tag = "4")]
    rows: Vec<Row>,
    #[prost(message, repeated, tag = "5")]
    entries: Vec<Entry>,
    #[prost(bool, tag = "6")]
    is_last: bool,
}

#[derive(prost::Message)]
struct Dictionary {
    #[prost(uint32, tag = "1")]
    number: u32,
    #[prost(bytes = "bytes", tag = "2")]
    bytes: Bytes,
}

#[derive(prost::Message)]
struct Row {
    #[prost(int64, tag = "1")]
    main: i64,
    #[prost(uint32, tag = "2")]
    sub: u32,
    /// The CRC-32C of a known row, which has no further fields.
    #[prost(fixed32, tag = "3")]
    hash: u32,
    /// The row, or its stub.
    #[prost(bytes = "bytes", tag = "4")]
    stored: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    packed: Bytes,
}

#[derive(prost::Message)]
struct Entry {
    #[prost(string, tag = "1")]
    bucket: String,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
}

impl Row {
    fn revision(&self) -> Revision {
        Revision { main: self.main, sub: self.sub.into() }
    }
}
