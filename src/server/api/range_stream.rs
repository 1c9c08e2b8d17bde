//! `KV.RangeStream`: a range as a stream of small answers, all of the same revision.
//!
//! The first answer has at most ten keys. This limit is then doubled or halved to keep the size of each answer near
//! `--max-request-bytes`. As in etcd 3.7, only the last answer has the header, `more` and `count`.

use lockstep_core::member::apply::outline::{ChunkSource, Rows, begin_field};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Error;
use lockstep_proto::etcdserverpb as pb;
use prost::Message;

use super::asked::Asked;
use super::chunked_range::begin_message;

const FIRST_MESSAGE_KEYS: usize = 10;
/// A message ends at so many times `--max-request-bytes`, because large values may follow many small ones.
const LONGEST_MESSAGE: usize = 16;
/// The number of the field `range_response` in `RangeStreamResponse`.
const RANGE_RESPONSE: u32 = 1;

/// The encoded messages of a stream.
pub(super) struct RangeMessages {
    asked: Asked<'static>,
    rows: Rows,
    /// The fields of the last message beside its rows.
    last: pb::RangeResponse,
    max_keys: usize,
    target_bytes: usize,
    /// If a message has begun: the number of rows that come after it.
    left_after: Option<usize>,
}

impl RangeMessages {
    pub(super) fn new(
        asked: Asked<'static>,
        rows: Rows,
        last: pb::RangeResponse,
        target_bytes: usize,
    ) -> RangeMessages {
        RangeMessages { asked, rows, last, max_keys: FIRST_MESSAGE_KEYS, target_bytes, left_after: None }
    }

    /// Appends what precedes the rows of the next message. Returns the number of rows that come after that message.
    fn begin(&mut self, view: &View, chunk: &mut Vec<u8>) -> Result<usize, Error> {
        let max_bytes = self.target_bytes.saturating_mul(LONGEST_MESSAGE).min(1 << 30);
        let (count, row_bytes) = self.rows.measure_next(view, self.max_keys, max_bytes)?;
        let left_after = self.rows.left() - count;
        let bytes = row_bytes + if left_after == 0 { self.last.encoded_len() } else { 0 };
        self.asked.count_bytes(bytes);
        begin_message((1 + prost::length_delimiter_len(bytes) + bytes) as u64, chunk);
        begin_field(RANGE_RESPONSE, bytes as u64, chunk);
        if left_after == 0 {
            pb::RangeResponse { header: self.last.header.take(), ..Default::default() }.encode_raw(chunk);
        }
        if bytes < self.target_bytes / 2 && count == self.max_keys {
            self.max_keys *= 2;
        } else if bytes > self.target_bytes.saturating_mul(2) {
            self.max_keys = (self.max_keys / 2).max(1);
        }
        Ok(left_after)
    }
}

impl ChunkSource for RangeMessages {
    fn next_rows(&mut self) -> Option<&mut Rows> {
        Some(&mut self.rows)
    }

    /// A chunk ends with its message, so an error cannot take a complete message with it.
    fn fill(&mut self, view: &View, chunk: &mut Vec<u8>) -> Result<bool, Error> {
        let left_after = match self.left_after {
            Some(left_after) => left_after,
            None => self.begin(view, chunk)?,
        };
        self.left_after = Some(left_after);
        if !self.rows.read(view, left_after, chunk)? {
            return Ok(false);
        }
        if left_after > 0 {
            self.left_after = None;
            return Ok(false);
        }
        std::mem::take(&mut self.last).encode_raw(chunk);
        Ok(true)
    }
}
