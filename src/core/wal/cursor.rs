//! Reads the records of one segment in order, through a bounded buffer.
//!
//! A cursor only reports that a record is invalid. The module `recovery` decides whether such a record is torn or
//! corrupt.

use super::error::{Error, WRONG_MAGIC};
use super::format::{HEADER_BYTES, Header, HeaderError, Kind, PREFIX_BYTES, Position, Prefix, VERSION, verify_record};
use super::sectors::Sectors;
use crate::tunable::Tunable;

/// No format will have a higher version.
const MOST_VERSION: u32 = 255;

const READ_AHEAD_BYTES: Tunable = Tunable::new(256 << 10, 4 << 10);

/// One verified record. The payload is borrowed from the cursor's buffer.
pub(super) struct Record<'a> {
    pub kind: Kind,
    pub payload: &'a [u8],
    /// The position of the next record.
    pub next: Position,
}

pub(super) struct Cursor {
    file: Sectors,
    path: String,
    len: u64,
    /// A part of the file. It begins at the offset `start`.
    buffer: Vec<u8>,
    start: u64,
    read_ahead: u64,
}

impl Cursor {
    pub(super) fn new(file: Sectors, path: &str) -> Result<Cursor, Error> {
        let len = file.len().map_err(Error::io("get the length of", path))?;
        Ok(Cursor {
            file,
            path: path.to_owned(),
            len,
            buffer: Vec::new(),
            start: 0,
            read_ahead: READ_AHEAD_BYTES.get_u64(),
        })
    }

    /// Limits how many bytes are read in advance, for callers that need only a few records.
    pub(super) fn with_read_ahead(mut self, bytes: u64) -> Cursor {
        self.read_ahead = bytes.clamp(4096, READ_AHEAD_BYTES.get_u64());
        self
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Returns `count` bytes at `offset`, or `None` if the file ends before the last of them.
    pub(super) fn bytes(&mut self, offset: u64, count: u64) -> Result<Option<&[u8]>, Error> {
        let Some(end) = offset.checked_add(count).filter(|end| *end <= self.len) else { return Ok(None) };
        if offset < self.start || end > self.start + self.buffer.len() as u64 {
            let stop = self.len.min(offset + count.max(self.read_ahead));
            // The buffer usually has the beginning of the record already.
            let passed = offset.checked_sub(self.start).unwrap_or(u64::MAX).min(self.buffer.len() as u64);
            self.buffer.drain(..passed as usize);
            let kept = self.buffer.len();
            self.buffer.resize((stop - offset) as usize, 0);
            self.start = offset;
            let read = self.file.read_at(offset + kept as u64, &mut self.buffer[kept..]);
            read.inspect_err(|_| self.buffer.clear()).map_err(Error::io("read", &self.path))?;
        }
        let from = (offset - self.start) as usize;
        Ok(Some(&self.buffer[from..from + count as usize]))
    }

    /// Returns the record at `at`. Returns `None` if there is no valid record at this position, or if the record
    /// there does not continue the chain of checksums.
    pub(super) fn record(&mut self, at: Position) -> Result<Option<Record<'_>>, Error> {
        let Some(prefix) = self.bytes(at.offset, PREFIX_BYTES)? else { return Ok(None) };
        let Some(prefix) = Prefix::decode(prefix, at.sequence) else { return Ok(None) };
        let total = prefix.record_bytes();
        let Some(record) = self.bytes(at.offset, total)? else { return Ok(None) };
        let Some(chain) = verify_record(record, at.sequence, at.offset, at.chain) else { return Ok(None) };
        let payload = &record[PREFIX_BYTES as usize..(PREFIX_BYTES + prefix.payload) as usize];
        let next = Position { offset: at.offset + total, chain, ..at };
        Ok(Some(Record { kind: prefix.kind, payload, next }))
    }

    /// Returns the file offset of the first corrupt sector in the record at `at`, if there is one. If the prefix of
    /// the record is invalid, the record's length is unknown. Then only the sectors of the prefix are checked.
    pub(super) fn corrupt_sector(&mut self, at: Position) -> Result<Option<u64>, Error> {
        let prefix = self.bytes(at.offset, PREFIX_BYTES)?.and_then(|prefix| Prefix::decode(prefix, at.sequence));
        let end = at.offset + prefix.map_or(PREFIX_BYTES, |prefix| prefix.record_bytes());
        self.file.corrupt_sector(at.offset, end).map_err(Error::io("read", &self.path))
    }

    pub(super) fn header(&mut self) -> Result<Header, Error> {
        let path = self.path.clone();
        let Some(bytes) = self.bytes(0, HEADER_BYTES)? else {
            return Err(Error::corrupt(&path, 0, "the file is shorter than a segment's header"));
        };
        let bytes = *bytes.first_chunk().expect("a header's length");
        Header::decode(&bytes).map_err(|error| match error {
            // Another format may have other checksums, so a wrong one alone is no proof of damage.
            HeaderError::Version(version) | HeaderError::Older(version)
                if (version > MOST_VERSION
                    || Header::is_sound_but_for_version(bytes)
                    || self.file.has_sound_sector())
                    && matches!(self.file.corrupt_sector(0, HEADER_BYTES), Ok(Some(_))) =>
            {
                Error::corrupt(&path, 0, "the version in its header is wrong")
            }
            HeaderError::Magic => Error::NotOurs { file: path, what: WRONG_MAGIC.into() },
            HeaderError::Version(version) => Error::NewerFormat { file: path, version, known: VERSION },
            HeaderError::Older(version) => Error::OlderFormat { file: path, version, known: VERSION },
            HeaderError::Check => Error::corrupt(&path, 0, "the checksum of its header is wrong"),
        })
    }
}
