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
use crate::member::fair::work::Scale;
use crate::member::intervals::Intervals;
use crate::mvcc::read::{Error, Write};
use crate::mvcc::{Span, View};

/// An answer that lacks its rows. Compactions wait until it is dropped.
#[derive(Clone, Debug)]
pub struct Deferred {
    answer: Response,
    reads: Vec<Later>,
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
    /// The ranges that the request has deleted, without the keys that it has put since.
    deleted: Intervals,
    reads: Vec<Later>,
}

impl Deferred {
    /// `answer` is that of a txn which has only these ranges.
    pub(super) fn of_ranges(answer: TxnResponse, view: &Arc<View>, ranges: Vec<RangeRequest>) -> Deferred {
        let reads = (1..).zip(ranges).map(|(operation, range)| Later { operation, view: view.clone(), range });
        Deferred { answer: Response::Txn(answer), reads: reads.collect() }
    }

    pub fn without_rows(&self) -> &Response {
        &self.answer
    }

    /// See [`cost`](crate::member::fair::cost).
    pub fn cost(&self) -> u64 {
        self.weigh(Scale::quick()).cost()
    }

    pub(crate) fn each_read(&self) -> impl Iterator<Item = (&View, &RangeRequest)> {
        self.reads.iter().map(|later| (&*later.view, &later.range))
    }

    pub(crate) fn weigh(&self, mut scale: Scale) -> Scale {
        self.reads.iter().for_each(|later| _ = scale.add_range(&later.view, &later.range, true));
        scale
    }

    /// Each call of the result returns the read of the next range, put or deletion of the answer.
    pub(super) fn reads<'a>(&'a self) -> impl FnMut() -> Option<(&'a View, &'a RangeRequest)> {
        let (mut reads, mut operation) = (self.reads.iter().peekable(), 0);
        move || {
            operation += 1;
            reads.next_if(|later| later.operation == operation).map(|later| (&*later.view, &later.range))
        }
    }

    fn ranges(&self) -> impl Iterator<Item = &RangeRequest> {
        self.reads.iter().map(|later| &later.range)
    }

    /// Returns the complete answer. The request has been applied even after an error.
    pub fn read(&self) -> Result<Response, EtcdError> {
        let (mut answer, mut reads) = (self.answer.clone(), self.reads());
        let mut next = || reads().map_or(Ok(None), |(view, range)| range::short(view, range, usize::MAX));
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
        Executor { bookmark, operations: 0, deleted: Intervals::default(), reads: Vec::new() }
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
        self.deleted.remove_key(&req.key);
        match self.defers(w, (req.prev_kv && !req.ignore_value).then(|| plain(&req.key, &Bytes::new()))) {
            true => kv::put(w, &PutRequest { prev_kv: false, ..req.clone() }, lease_exists),
            false => kv::put(w, req, lease_exists),
        }
    }

    pub(super) fn delete(&mut self, w: &mut W, req: &DeleteRangeRequest) -> Result<DeleteRangeResponse, KvError> {
        if !self.defers(w, req.prev_kv.then(|| plain(&req.key, &req.range_end))) && req.prev_kv {
            return kv::delete_range(w, req);
        }
        let deleted = if req.range_end.is_empty() {
            w.delete_range(&req.key, b"")
        } else {
            // Thousands of deletions in a txn must not each pass the same deleted keys.
            let rest = self.deleted.fill(Span::new(&req.key, &req.range_end));
            rest.iter().map(|span| w.delete_range(&span.begin, span.range_end())).sum()
        };
        Ok(DeleteRangeResponse { header: Some(kv::header(w.rev())), deleted, prev_kvs: Vec::new() })
    }

    pub(super) fn answer(self, answer: Response) -> Response {
        if self.reads.is_empty() {
            answer
        } else {
            Response::Deferred(Box::new(Deferred { answer, reads: self.reads }))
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
