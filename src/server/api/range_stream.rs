//! `KV.RangeStream`: a range as a stream of small answers, all of the same revision.
//!
//! The first answer has at most ten keys. This limit is then doubled or halved to keep the size of each answer near
//! `--max-request-bytes`. As in etcd 3.7, only the last answer has the header, `more` and `count`. Each answer is
//! read from the store while the previous one is being sent.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use lockstep_core::member::apply::range::{self, Selection};
use lockstep_core::mvcc::decode_row;
use lockstep_core::mvcc::read::Error;
use lockstep_proto::etcdserverpb as pb;
use prost::Message;
use tonic::Status;

use super::asked::Asked;
use super::budget::Permit;
use super::held_view::HeldView;
use super::store_status;
use crate::node::Node;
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
    node: Arc<Node>,
    asked: Asked<'static>,
    view: HeldView,
    request: pb::RangeRequest,
    selection: Selection,
    at: usize,
    keys: usize,
    /// The permit for the memory of `selection`.
    _permit: Permit,
}

impl RangeStream {
    /// `selection` must have been made on `view`.
    pub(super) fn new(
        node: Arc<Node>,
        asked: Asked<'static>,
        view: HeldView,
        request: pb::RangeRequest,
        selection: Selection,
        permit: Permit,
    ) -> RangeStream {
        let chunks = Chunks { node, asked, view, request, selection, at: 0, keys: FIRST_CHUNK_KEYS, _permit: permit };
        RangeStream { next: Some(start(Box::new(chunks))) }
    }
}

fn start(chunks: Box<Chunks>) -> BlockingJob<Step> {
    run_in_turn(Share { flow: chunks.asked.flow, cost: chunks.node.max_request_bytes as u64 }, move || chunks.chunk())
}

impl Chunks {
    fn chunk(mut self: Box<Self>) -> Step {
        let view = self.view.get();
        let rows = &self.selection.revisions[self.at..];
        let rows = &rows[..rows.len().min(self.keys)];
        let mut chunk = pb::RangeResponse { kvs: Vec::with_capacity(rows.len()), ..Default::default() };
        let mut bytes = 0;
        range::each_selected(&view, &self.request, rows, |revision, row| {
            chunk.kvs.push(decode_row(revision, row)?);
            bytes += row.len();
            Ok(bytes / LONGEST_CHUNK < self.node.max_request_bytes)
        })?;
        self.at += chunk.kvs.len();
        let size = chunk.encoded_len();
        self.asked.count_bytes(size);
        if self.at == self.selection.revisions.len() {
            chunk.header = self.node.header(self.selection.rev);
            chunk.more = self.selection.more;
            chunk.count = self.selection.count;
            return Ok((chunk, None));
        }
        let target = self.node.max_request_bytes;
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
