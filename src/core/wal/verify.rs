//! Verifies a log while it is written, to find the damage for which the next boot would refuse it.
//!
//! The verification drops each segment from the page cache, and checks its header and its chain of records. A damaged
//! segment is retired: the next append begins a new one. Consensus then releases its entries as soon as the durable
//! store has a later one, and the file is removed, not recycled.

use std::ops::RangeInclusive;

use super::cursor::Cursor;
use super::error::Error;
use super::format::{PREFIX_BYTES, Position};
use super::index::{Reader, Segment};
use super::writer::first_position;

/// One pass over the segments that a log had when the pass began.
#[derive(Debug)]
pub struct Verifier {
    log: Reader,
    sequences: RangeInclusive<u64>,
    /// Within the first of these segments.
    at: Option<Position>,
    pub read_bytes: u64,
    /// The newest damaged segment so far.
    pub damaged: Option<Damaged>,
}

#[derive(Debug)]
#[non_exhaustive]
pub struct Damaged {
    pub error: Error,
    log: Reader,
    sequence: u64,
}

impl Verifier {
    pub fn new(log: Reader) -> Verifier {
        let sequences = {
            let segments = &log.index.read().segments;
            *segments.keys().next().unwrap_or(&1)..=*segments.keys().next_back().unwrap_or(&0)
        };
        Verifier { log, sequences, at: None, read_bytes: 0, damaged: None }
    }

    /// Verifies about this many bytes. Returns whether the pass goes on.
    pub fn step(&mut self, bytes: u64) -> bool {
        let (sequence, from) = (*self.sequences.start(), self.at.take());
        let segment = self.log.index.read().segments.get(&sequence).cloned();
        if let Some(segment) = segment {
            // The page cache would hide what the disk has.
            if from.is_none() {
                segment.file.uncache();
            }
            match self.verify(&segment, from, bytes) {
                Ok(next) => self.at = next,
                Err(error) => {
                    let damaged = Damaged { error, log: self.log.clone(), sequence };
                    // A segment may be recycled while it is read.
                    if !damaged.is_released() {
                        self.damaged = Some(damaged);
                    }
                }
            }
            if self.at.is_some() {
                return true;
            }
            segment.file.uncache();
        }
        self.sequences.next();
        !self.sequences.is_empty()
    }

    /// Returns where the next step begins; `None` at the end of the segment.
    fn verify(&mut self, segment: &Segment, from: Option<Position>, bytes: u64) -> Result<Option<Position>, Error> {
        let Segment { file, path, end } = segment;
        let sequence = *self.sequences.start();
        let mut cursor = Cursor::new(file.clone(), path)?.with_read_ahead(*end);
        let mut at = match from {
            Some(at) => at,
            None => Position { sequence, ..first_position(&cursor.header()?) },
        };
        let pause_at = at.offset.saturating_add(bytes);
        while at.offset < pause_at.min(*end) {
            let record = cursor.record(at)?;
            let next = record.ok_or_else(|| Error::corrupt(path, at.offset, "a record's checksum is wrong"))?.next;
            self.read_bytes += next.offset - at.offset;
            at = next;
        }
        if at.offset < *end {
            return Ok(Some(at));
        }
        let is_last = sequence == *self.sequences.end();
        if is_last && file.is_corrupt_at_rest(*end, end + PREFIX_BYTES).map_err(Error::io("read", path))? {
            return Err(Error::corrupt(path, *end, "the checksum of the last sector is wrong"));
        }
        Ok(None)
    }
}

impl Damaged {
    /// Makes the next append begin a new segment, if the damaged one is the last. Returns the first index after the
    /// damaged segment, once it has a successor.
    pub fn retire(&self) -> Option<u64> {
        let mut index = self.log.index.write();
        index.retired = index.retired.max(self.sequence);
        index.segments.contains_key(&(self.sequence + 1)).then(|| index.first_from(self.sequence + 1))
    }

    pub fn is_released(&self) -> bool {
        !self.log.index.read().segments.contains_key(&self.sequence)
    }
}
