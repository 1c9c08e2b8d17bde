//! Reads one file of etcd's log. The file is a sequence of frames, and each frame contains one record.
//!
//! A frame begins with a little-endian u64; the record and its padding follow. The bits of the u64 are:
//!
//! ```text
//! bits 0 to 55    length of the record in bytes; 0 marks the end of the log in this file
//! bits 56 to 58   number of padding bytes after the record, so that each frame begins at a multiple of eight
//! bit 63          whether there is padding
//! ```
//!
//! A torn write is detected as in etcd. The files are preallocated, so the bytes after the last record are zeros.
//! Sectors of 512 bytes are written completely or not at all. So after a torn write, at least one sector of the
//! record is still all zeros, or the file ends within the record.

use std::ops::Range;

use bytes::Bytes;
use prost::Message;

use super::{Error, File, MAX_RECORD_BYTES};
use crate::interop::ReadAt;

pub(super) const METADATA: i64 = 1;
pub(super) const ENTRY: i64 = 2;
pub(super) const STATE: i64 = 3;
pub(super) const CRC: i64 = 4;
pub(super) const SNAPSHOT: i64 = 5;

/// The bit that says that there is padding, and the position of its length.
const PADDED: u64 = 1 << 63;
const PADDING_SHIFT: u32 = 56;
const SECTOR: u64 = 512;
const LENGTH_BYTES: u64 = 8;
const READ_AHEAD_BYTES: u64 = 256 << 10;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(uint32, tag = "2")]
    pub crc: u32,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub data: Option<Bytes>,
}

/// The number before a record of `bytes` bytes, which `padding` bytes follow.
pub(super) fn length_field(bytes: u64, padding: u64) -> u64 {
    if padding == 0 { bytes } else { bytes | PADDED | padding << PADDING_SHIFT }
}

/// The result of reading the record at an offset.
pub(super) enum Next {
    Record {
        record: Record,
        /// The rolling checksum after this record.
        crc: u32,
    },
    End,
    Torn,
    Damaged(String),
}

/// Reads frames from the beginning of a file, or from a known offset.
pub(super) struct Frames<'a, S> {
    file: &'a File<S>,
    offset: u64,
    /// The part of the file that begins at the offset `start`.
    buffer: Vec<u8>,
    start: u64,
    read_ahead: u64,
}

impl<'a, S: ReadAt> Frames<'a, S> {
    pub(super) fn new(file: &'a File<S>) -> Frames<'a, S> {
        Frames { file, offset: 0, buffer: Vec::new(), start: 0, read_ahead: READ_AHEAD_BYTES }
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the record at a known offset. The checksum is not verified again, because [`Frames::next`] verified it
    /// when the log was read.
    pub(super) fn at(mut self, offset: u64) -> Result<Next, Error> {
        self.offset = offset;
        self.read_ahead = 0;
        Ok(match self.frame()? {
            Ok((range, _)) => match Record::decode(self.slice(range)?) {
                Ok(record) => Next::Record { crc: record.crc, record },
                Err(error) => Next::Damaged(error.to_string()),
            },
            Err(next) => next,
        })
    }

    /// Reads the next record. `crc` is the rolling checksum after the previous record.
    pub(super) fn next(&mut self, crc: u32) -> Result<Next, Error> {
        let (range, end) = match self.frame()? {
            Ok(found) => found,
            Err(next) => return Ok(next),
        };
        let wrong = match Record::decode(self.slice(range.clone())?) {
            Ok(record) => match check(&record, crc) {
                Ok(crc) => {
                    self.offset = end;
                    return Ok(Next::Record { record, crc });
                }
                Err(wrong) => wrong,
            },
            Err(error) => format!("not a record: {error}"),
        };
        let is_torn = self.has_empty_sector(range.start..end)?;
        Ok(if is_torn { Next::Torn } else { Next::Damaged(wrong) })
    }

    /// Returns the range of the record in the frame at the current offset, and the end of the frame.
    fn frame(&mut self) -> Result<Result<(Range<u64>, u64), Next>, Error> {
        let begin = self.offset + LENGTH_BYTES;
        if self.offset == self.file.bytes {
            return Ok(Err(Next::End));
        }
        if begin > self.file.bytes {
            return Ok(Err(Next::Torn));
        }
        let length = self.slice(self.offset..begin)?;
        let length = u64::from_le_bytes(length.try_into().expect("eight bytes"));
        if length == 0 {
            return Ok(Err(Next::End));
        }
        let bytes = length & !(0xff << PADDING_SHIFT);
        let padding = if length & PADDED != 0 { (length >> PADDING_SHIFT) & 7 } else { 0 };
        if bytes > MAX_RECORD_BYTES {
            return Ok(Err(Next::Damaged(format!("a record of {bytes} bytes"))));
        }
        let end = begin + bytes + padding;
        Ok(if end > self.file.bytes { Err(Next::Torn) } else { Ok((begin..begin + bytes, end)) })
    }

    fn has_empty_sector(&mut self, frame: Range<u64>) -> Result<bool, Error> {
        let mut at = frame.start;
        while at < frame.end {
            let sector_end = (at / SECTOR + 1) * SECTOR;
            let sector = at..sector_end.min(frame.end);
            at = sector.end;
            if self.slice(sector)?.iter().all(|byte| *byte == 0) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the bytes in a range of the file. The range must lie within the file.
    fn slice(&mut self, range: Range<u64>) -> Result<&[u8], Error> {
        if range.start < self.start || range.end > self.start + self.buffer.len() as u64 {
            let wanted = (range.end - range.start).max(self.read_ahead).min(self.file.bytes - range.start);
            self.buffer.resize(wanted as usize, 0);
            self.start = range.start;
            let read = self.file.data.read_at(range.start, &mut self.buffer);
            read.map_err(|source| Error::Io { file: self.file.name.clone(), source })?;
        }
        let from = (range.start - self.start) as usize;
        Ok(&self.buffer[from..from + (range.end - range.start) as usize])
    }
}

/// Verifies a record and returns the rolling checksum after it. Each file begins with a CRC record, which holds the
/// rolling checksum at the end of the previous file.
fn check(record: &Record, crc: u32) -> Result<u32, String> {
    if record.kind == CRC {
        return match crc == 0 || crc == record.crc {
            true => Ok(record.crc),
            false => Err("its checksum does not continue the previous file".to_owned()),
        };
    }
    let found = crc32c::crc32c_append(crc, record.data());
    if found == record.crc { Ok(found) } else { Err("a record's checksum is wrong".to_owned()) }
}
