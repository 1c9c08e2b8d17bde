//! The write-ahead log: makes raft's entries and hard state durable before a member acknowledges them. See also
//! [`lockstep_core::wal`].

pub use lockstep_core::wal::{
    Error, HEADER_BYTES, MAX_DATA_BYTES, MAX_RECORD_BYTES, Metadata, Options, Reader, Recovered, SnapshotMark, Spare,
    VERSION, Wal,
};
