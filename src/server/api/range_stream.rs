//! `KV.RangeStream`: a range as a stream of small answers, all of the same revision.
//!
//! The first answer has at most ten keys. This limit is then doubled or halved to keep the size of each answer near
//! `--max-request-bytes`. As in etcd 3.7, only the last answer has the header, `more` and `count`. Each answer is
//! read from the store while the previous one is being sent.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use lockstep_core::member::apply::outline::Rows;
use lockstep_core::member::apply::range::Selection;
use lockstep_core::mvcc::decode_row;
use lockstep_core::mvcc::read::Error;
use lockstep_proto::etcdserverpb as pb;
use prost::Message;
use tonic::Status;

use super::asked::Asked;
use super::budget::Permit;
use super::held_view::HeldView;
use super::reader::Reader;
use super::store_status;
use crate::pool::blocking::{BlockingJob, Share, run_in_turn};

const FIRST_CHUNK_KEYS: usize = 10;
/// A chunk ends at so many times `--max-request-bytes`, because large values may follow many small ones.
const LONGEST_CHUNK: usize = 16;

/// The stream of answers. One chunk at a time is read, on the blocking pool.
pub(crate) struct RangeStream {
    /// The read of the next chunk; `None` after the last chunk.
    next: Option<BlockingJob<Step>>,
}

type Step = Result<(pb::RangeResponse, Option<Box<Chunks>>), Error>;

struct Chunks {
    reader: Reader,
    asked: Asked<'static>,
    view: HeldView,
    rows: Rows,
    /// The fields of the last answer.
    last: pb::RangeResponse,
    keys: usize,
    /// The permit for the memory of `rows`.
    _permit: Permit,
}

impl RangeStream {
    /// `selection` must have been made on `view`.
    pub(super) fn new(
        reader: Reader,
        asked: Asked<'static>,
        view: HeldView,
        request: pb::RangeRequest,
        Selection { revisions, more, count, rev }: Selection,
        permit: Permit,
    ) -> RangeStream {
        let last = pb::RangeResponse { header: reader.node.header(rev), more, count, kvs: Vec::new() };
        let rows = Rows::of_range(request, revisions);
        let chunks = Chunks { reader, asked, view, rows, last, keys: FIRST_CHUNK_KEYS, _permit: permit };
        RangeStream { next: Some(start(Box::new(chunks))) }
    }
}

fn start(mut chunks: Box<Chunks>) -> BlockingJob<Step> {
    // The first chunks are too few keys to tell the size of the others.
    let room = (chunks.keys > 8 * FIRST_CHUNK_KEYS).then(|| chunks.reader.room_for(&chunks.rows)).flatten();
    let cost = chunks.reader.node.max_request_bytes + room.as_ref().map_or(0, |(bytes, _)| *bytes);
    run_in_turn(Share { flow: chunks.asked.flow, cost: cost as u64 }, move || {
        if let Some((bytes, permit)) = room {
            chunks.rows.gather(&chunks.view.get(), bytes, permit);
        }
        chunks.chunk()
    })
}

impl Chunks {
    fn chunk(mut self: Box<Self>) -> Step {
        let (mut chunk, mut bytes, target) = (pb::RangeResponse::default(), 0, self.reader.node.max_request_bytes);
        self.rows.each(&self.view.get(), |revision, row| {
            chunk.kvs.push(decode_row(revision, Bytes::copy_from_slice(row))?);
            bytes += row.len();
            Ok(chunk.kvs.len() < self.keys && bytes / LONGEST_CHUNK < target)
        })?;
        let size = chunk.encoded_len();
        self.asked.count_bytes(size);
        if self.rows.is_read() {
            return Ok((pb::RangeResponse { kvs: chunk.kvs, ..self.last }, None));
        }
        if size < target / 2 {
            self.keys *= 2;
        } else if size > target.saturating_mul(2) {
            self.keys = (self.keys / 2).max(1);
        }
        Ok((chunk, Some(self)))
    }
}

impl tokio_stream::Stream for RangeStream {
    type Item = Result<pb::RangeStreamResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(reading) = &mut self.next else { return Poll::Ready(None) };
        let read = ready!(Pin::new(reading).poll(cx));
        self.next = None;
        Poll::Ready(Some(match read {
            Ok(Ok((chunk, rest))) => {
                self.next = rest.map(start);
                Ok(pb::RangeStreamResponse { range_response: Some(chunk) })
            }
            Ok(Err(error)) => Err(store_status(error)),
            Err(lost) => Err(Status::internal(format!("the read did not complete: {lost}"))),
        }))
    }
}
