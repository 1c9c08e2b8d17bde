//! Writes a log of etcd in one file. An etcd that starts with it continues in this file, and begins the next one when
//! this one is large enough.
//!
//! The log begins with the index and term of a snapshot. The `.snap` file and the database in etcd's directory must
//! reach at least to this index.

use std::io::{self, Write};

use lockstep_proto::raftpb::{Entry, HardState};
use prost::Message;

use super::frames::{self, Record};
use super::{Mark, Metadata};

/// The name of the first file of a log.
pub const FIRST_FILE: &str = "0000000000000000-0000000000000000.wal";

/// The records that are written with the same rolling checksum.
pub struct Writer<W> {
    out: W,
    crc: u32,
}

impl<W: Write> Writer<W> {
    /// Begins the log. `mark` needs a configuration, without which etcd does not accept it.
    pub fn new(out: W, metadata: Metadata, mark: &Mark) -> io::Result<Writer<W>> {
        let mut writer = Writer { out, crc: 0 };
        writer.record(frames::CRC, &())?;
        writer.record(frames::METADATA, &metadata)?;
        writer.record(frames::SNAPSHOT, mark)?;
        Ok(writer)
    }

    pub fn entry(&mut self, entry: &Entry) -> io::Result<()> {
        self.record(frames::ENTRY, entry)
    }

    /// Ends the log with the hard state, and returns `out`.
    pub fn finish(mut self, state: &HardState) -> io::Result<W> {
        self.record(frames::STATE, state)?;
        self.out.flush()?;
        Ok(self.out)
    }

    fn record(&mut self, kind: i64, content: &impl Message) -> io::Result<()> {
        let data = content.encode_to_vec();
        self.crc = crc32c::crc32c_append(self.crc, &data);
        let record = Record { kind, crc: self.crc, data: Some(data.into()) }.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        self.out.write_all(&frames::length_field(record.len() as u64, padding as u64).to_le_bytes())?;
        self.out.write_all(&record)?;
        self.out.write_all(&[0; 8][..padding])
    }
}
