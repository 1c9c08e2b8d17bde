//! Answers whose rows are read after their entry was applied: the ranges of a txn, and previous values.
//!
//! The new state does not depend on these rows. So the apply machine only takes a bookmark for each read. The member at
//! which the client waits reads them on another thread, and the other members never do.

use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::response_op::Response as Op;
use lockstep_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, TxnResponse,
};

use super::kv::{self, KvError};
use super::{Response, range};
use crate::member::error::EtcdError;
use crate::member::fair::cost;
use crate::mvcc::View;
use crate::mvcc::read::{Error, Write};

/// An answer that lacks its rows. Compactions wait until it is dropped.
#[derive(Clone, Debug)]
pub struct Deferred {
    answer: Response,
    reads: Vec<Later>,
    deleted: u64,
}

#[derive(Clone, Debug)]
struct Later {
    /// Counts the ranges, puts and deletions of the answer, from 1.
    operation: usize,
    view: Arc<View>,
    range: RangeRequest,
}

/// Runs the operations of one request.
pub(super) struct Executor<W: ?Sized> {
    /// Without this, rows are read at once.
    bookmark: Option<fn(&W) -> Arc<View>>,
    operations: usize,
    deleted: u64,
    reads: Vec<Later>,
}

impl Deferred {
    pub fn without_rows(&self) -> &Response {
        &self.answer
    }

    /// See [`cost`]. An estimate does not see the keys that were deleted since.
    pub fn cost(&self) -> u64 {
        self.reads.first().map_or(0, |first| cost::of_ranges(&first.view, self.ranges())) + self.deleted * cost::DELETED
    }

    fn ranges(&self) -> impl Iterator<Item = &RangeRequest> {
        self.reads.iter().map(|later| &later.range)
    }

    /// Returns the complete answer. The request has been applied even after an error.
    pub fn read(&self) -> Result<Response, EtcdError> {
        let (mut answer, mut reads, mut operation) = (self.answer.clone(), self.reads.iter().peekable(), 0);
        let mut next = || {
            operation += 1;
            let later = reads.next_if(|later| later.operation == operation);
            later.map_or(Ok(None), |later| range::short(&later.view, &later.range, usize::MAX))
        };
        let filled = match &mut answer {
            Response::Put(put) => next().map(|found| fill_put(put, found)),
            Response::DeleteRange(delete) => next().map(|found| delete.prev_kvs = found.unwrap_or_default().kvs),
            Response::Txn(txn) => fill_txn(txn, &mut next),
            _ => Ok(()),
        };
        filled.map(|()| answer).map_err(|_| EtcdError::AnswerLost)
    }
}

impl PartialEq for Deferred {
    fn eq(&self, other: &Deferred) -> bool {
        self.answer == other.answer && self.ranges().eq(other.ranges())
    }
}

fn fill_put(put: &mut PutResponse, found: Option<RangeResponse>) {
    if let Some(mut found) = found {
        put.prev_kv = found.kvs.pop();
    }
}

fn fill_txn(
    txn: &mut TxnResponse,
    next: &mut impl FnMut() -> Result<Option<RangeResponse>, Error>,
) -> Result<(), Error> {
    for op in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        match op {
            Op::ResponseRange(range) => *range = next()?.unwrap_or_default(),
            Op::ResponsePut(put) => fill_put(put, next()?),
            Op::ResponseDeleteRange(delete) => delete.prev_kvs = next()?.unwrap_or_default().kvs,
            Op::ResponseTxn(nested) => fill_txn(nested, next)?,
        }
    }
    Ok(())
}

impl<W: Write + ?Sized> Executor<W> {
    pub(super) fn new(bookmark: Option<fn(&W) -> Arc<View>>) -> Executor<W> {
        Executor { bookmark, operations: 0, deleted: 0, reads: Vec::new() }
    }

    pub(super) fn range(&mut self, w: &W, req: &RangeRequest) -> Result<RangeResponse, KvError> {
        match self.defers(w, Some(req.clone())) {
            true => Ok(RangeResponse::default()),
            false => range::range(w, req).map_err(kv::for_answer),
        }
    }

    pub(super) fn put(
        &mut self,
        w: &mut W,
        req: &PutRequest,
        lease_exists: &dyn Fn(i64) -> bool,
    ) -> Result<PutResponse, KvError> {
        match self.defers(w, (req.prev_kv && !kv::needs_previous(req)).then(|| plain(&req.key, &Bytes::new()))) {
            true => kv::put(w, &PutRequest { prev_kv: false, ..req.clone() }, lease_exists),
            false => kv::put(w, req, lease_exists),
        }
    }

    pub(super) fn delete(&mut self, w: &mut W, req: &DeleteRangeRequest) -> Result<DeleteRangeResponse, KvError> {
        let answer = match self.defers(w, req.prev_kv.then(|| plain(&req.key, &req.range_end))) {
            true => kv::delete_range(w, &DeleteRangeRequest { prev_kv: false, ..req.clone() }),
            false => kv::delete_range(w, req),
        };
        answer.inspect(|answer| self.deleted += answer.deleted as u64)
    }

    pub(super) fn answer(self, answer: Response) -> Response {
        if self.reads.is_empty() {
            answer
        } else {
            Response::Deferred(Box::new(Deferred { answer, reads: self.reads, deleted: self.deleted }))
        }
    }

    /// Begins an operation whose answer needs `range`. Returns whether that is read later.
    fn defers(&mut self, w: &W, range: Option<RangeRequest>) -> bool {
        self.operations += 1;
        let Some((bookmark, range)) = self.bookmark.zip(range) else { return false };
        self.reads.push(Later { operation: self.operations, view: bookmark(w), range });
        true
    }
}

fn plain(key: &Bytes, range_end: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() }
}
