//! Implements etcd's `Txn` on any [`Write`] transaction: evaluates all compares, checks the operations, and only
//! then writes.
//!
//! There are three passes, as in etcd:
//!
//! 1. The compares are evaluated on the state *before* the txn, those of nested txns included. They decide whether
//!    each txn takes its `success` or its `failure` branch.
//! 2. The operations in the chosen branches are checked against the same state, so that a refused txn changes
//!    nothing.
//! 3. The operations in the chosen branches are applied in order. Each operation sees the writes of the earlier
//!    ones.
//!
//! The second pass also refuses a txn that first deletes a key, and then puts the same key with `ignore_value` or
//! `ignore_lease`. The put must keep the current value or lease, but there is none any more, so the third pass
//! would fail. etcd accepts such a txn if the deletion has the range end `\0`, because etcd does not notice that
//! this range contains the key of the put. Every etcd member then stops when it applies the txn, and stops again at
//! each restart.
//!
//! The functions here are recursive. The depth of the recursion is the nesting depth of the txn, which every
//! decoder limits. A txn that is nested too deeply for prost is applied on a separate, larger stack
//! ([`crate::interop::wal::nested`]).
//!
//! Two more details are etcd's. The header of a nested txn is present and empty, and those of the operations have only
//! a revision. A negative revision means the newest one, but a txn refuses it if it is below the compacted revision.

use std::sync::Arc;

use lockstep_proto::etcdserverpb::compare::CompareTarget;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};

use super::compares::Compares;
use super::deferred::{Deferred, Executor};
use super::kv::{self, KvError};
use super::{Operations, range};
use crate::member::error::EtcdError;
use crate::member::intervals::Intervals;
use crate::mvcc::View;
use crate::mvcc::read::{self, Read, Write};

/// Applies a txn, or refuses the txn and changes nothing. There is one exception: if the error is
/// [`EtcdError::AnswerLost`], the txn is applied.
///
/// `w` must not contain any writes yet. The header of the response contains the revision of the store after the
/// txn. Each response to a range, put or delete in the txn has a header with the revision right after this
/// operation. The response to a nested txn has an empty header.
pub fn txn<W: Write + ?Sized>(
    w: &mut W,
    req: &TxnRequest,
    lease_exists: &dyn Fn(i64) -> bool,
) -> Result<TxnResponse, KvError> {
    txn_counted(w, &mut Executor::new(None), req, lease_exists, &mut Operations::default())
}

/// Like [`txn`], and adds its operations to `count`.
pub(super) fn txn_counted<W: Write + ?Sized>(
    w: &mut W,
    executor: &mut Executor<W>,
    req: &TxnRequest,
    lease_exists: &dyn Fn(i64) -> bool,
    count: &mut Operations,
) -> Result<TxnResponse, KvError> {
    assert!(!w.changed(), "a txn begins on a fresh write transaction");
    let begin = w.rev();
    let mut check = Check::new(&*w, lease_exists);
    let path = check.txn(req);
    count.add_txn(Operations { ranges: check.reads, ..Operations::default() });
    let path = path?;
    count.add_txn(check.chosen);
    let mut response = execute(w, executor, req, &mut path.iter())?;
    response.header = Some(kv::header(begin + i64::from(w.changed())));
    Ok(response)
}

/// Answers a read-only txn (see [`is_readonly`]) from a view. Such a txn needs no log entry.
pub fn txn_readonly<R: Read + ?Sized>(reader: &R, req: &TxnRequest) -> Result<TxnResponse, KvError> {
    txn_readonly_counted(reader, req).map(|(response, _)| response)
}

/// Like [`txn_readonly`], and also returns its operations.
pub fn txn_readonly_counted<R: Read + ?Sized>(
    reader: &R,
    req: &TxnRequest,
) -> Result<(TxnResponse, Operations), KvError> {
    readonly(reader, req, |r| range::range(reader, r))
}

/// Like [`txn_readonly_counted`], but leaves the rows to be read later.
pub fn txn_deferred(view: &Arc<View>, req: &TxnRequest) -> Result<(Deferred, Operations), KvError> {
    let mut ranges = Vec::new();
    let (response, count) = readonly(&**view, req, |r| {
        ranges.push(r.clone());
        Ok(RangeResponse::default())
    })?;
    Ok((Deferred::of_ranges(response, view, ranges), count))
}

fn readonly<R: Read + ?Sized>(
    reader: &R,
    req: &TxnRequest,
    mut read: impl FnMut(&RangeRequest) -> Result<RangeResponse, read::Error>,
) -> Result<(TxnResponse, Operations), KvError> {
    let mut check = Check::new(reader, &|_| true);
    let path = check.txn(req)?;
    let mut count = Operations::default();
    count.add_txn(Operations { ranges: check.reads + check.chosen.ranges, ..count });
    let mut responses = Vec::new();
    for op in branch(req, path[0]) {
        let Some(Request::RequestRange(r)) = &op.request else {
            unreachable!("a read-only txn contains only ranges");
        };
        responses.push(ResponseOp { response: Some(Response::ResponseRange(read(r)?)) });
    }
    Ok((TxnResponse { header: Some(kv::header(reader.rev())), succeeded: path[0], responses }, count))
}

/// Whether the effect of the txn depends on values or leases, for which rows must be read. Versions and revisions
/// are in the key index, too.
pub fn depends_on_rows(req: &TxnRequest) -> bool {
    let by_row =
        |c: &Compare| [CompareTarget::Value, CompareTarget::Lease].iter().any(|target| c.target == *target as i32);
    req.compare.iter().any(by_row)
        || all_ops(req).any(|op| match &op.request {
            Some(Request::RequestPut(r)) => kv::needs_previous(r),
            Some(Request::RequestTxn(r)) => depends_on_rows(r),
            _ => false,
        })
}

/// Checks that the rows on which the effect of the txn depends can be read. A member must stop if it cannot read
/// them while it applies the txn. So the member that receives the txn calls this function first, and proposes the
/// txn only if there is no error.
pub fn check_readable<R: Read + ?Sized>(reader: &R, req: &TxnRequest) -> Result<(), KvError> {
    match Check::new(reader, &|_| true).txn(req) {
        Err(KvError::Refused(_)) => Ok(()),
        checked => checked.map(drop),
    }
}

/// Whether the txn contains only ranges. A txn that contains a nested txn is not read-only, even if the nested txn
/// contains only ranges.
pub fn is_readonly(req: &TxnRequest) -> bool {
    all_ops(req).all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Whether the txn contains only serializable ranges. Any member may answer such a txn from its own state.
pub fn is_serializable(req: &TxnRequest) -> bool {
    all_ops(req).all(|op| matches!(&op.request, Some(Request::RequestRange(r)) if r.serializable))
}

/// Removes the most deeply nested responses from an answer, so that dropping the answer cannot overflow the stack of
/// any thread. No client waits for them, because this member refuses client requests that are nested so deeply.
pub(super) fn shallow(mut answer: TxnResponse) -> TxnResponse {
    fn cut(answer: &mut TxnResponse, levels: usize) {
        if levels == 0 {
            answer.responses.clear();
        }
        for op in &mut answer.responses {
            if let Some(Response::ResponseTxn(inner)) = &mut op.response {
                cut(inner, levels - 1);
            }
        }
    }
    cut(&mut answer, ANSWERED_LEVELS);
    answer
}

/// How many levels of nested responses [`shallow`] keeps. This is more than the levels of any client request that
/// this member can decode.
const ANSWERED_LEVELS: usize = 64;

fn all_ops(req: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    req.success.iter().chain(&req.failure)
}

fn branch(req: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &req.success } else { &req.failure }
}

/// The first two passes: evaluates the compares, and checks the operations in the branches that the txn takes.
struct Check<'a, R: ?Sized> {
    reader: &'a R,
    lease_exists: &'a dyn Fn(i64) -> bool,
    /// The keys that are deleted by the operations that were already checked. A key stays in this set even if a
    /// later operation puts the key again. This does no harm: only another put of the same key could keep the new
    /// value, and a txn puts each key only once.
    deleted: Intervals,
    /// The number of reads that etcd makes in these passes.
    reads: u64,
    /// The operations of the third pass.
    chosen: Operations,
}

impl<'a, R: Read + ?Sized> Check<'a, R> {
    fn new(reader: &'a R, lease_exists: &'a dyn Fn(i64) -> bool) -> Self {
        Check { reader, lease_exists, deleted: Intervals::default(), reads: 0, chosen: Operations::default() }
    }

    /// Returns the path: for each txn, `true` if it takes its `success` branch. A txn comes before the txns that are
    /// nested in the branch that it takes; txns in the other branch are left out. All passes visit the txns in this
    /// order.
    fn txn(&mut self, req: &TxnRequest) -> Result<Vec<bool>, KvError> {
        let mut path = Vec::new();
        self.decide(req, &mut Compares::of(req), &mut path)?;
        self.branch(req, &mut path.iter())?;
        Ok(path)
    }

    /// Evaluates the compares of the txn and of its nested txns.
    fn decide(
        &mut self,
        req: &TxnRequest,
        compares: &mut Compares<'_>,
        path: &mut Vec<bool>,
    ) -> Result<(), read::Error> {
        let mut succeeded = true;
        for c in &req.compare {
            self.reads += 1;
            if !compares.holds(self.reader, c)? {
                succeeded = false;
                break;
            }
        }
        path.push(succeeded);
        for op in branch(req, succeeded) {
            if let Some(Request::RequestTxn(r)) = &op.request {
                self.decide(r, compares, path)?;
            }
        }
        Ok(())
    }

    fn branch(&mut self, req: &TxnRequest, path: &mut std::slice::Iter<'_, bool>) -> Result<(), KvError> {
        let succeeded = *path.next().expect("the path names every txn on it");
        for op in branch(req, succeeded) {
            match &op.request {
                Some(Request::RequestRange(r)) => self.range(r)?,
                Some(Request::RequestPut(r)) => self.put(r)?,
                Some(Request::RequestDeleteRange(r)) => self.delete(r),
                Some(Request::RequestTxn(r)) => self.branch(r, path)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Checks the revision of a range in a txn. As in etcd, a negative revision is refused here if it is lower than
    /// the compacted revision. Outside a txn, every negative revision means the newest one.
    fn range(&mut self, req: &RangeRequest) -> Result<(), KvError> {
        self.chosen += Operations::RANGE;
        if req.revision > self.reader.rev() {
            return Err(EtcdError::FutureRev.into());
        }
        if req.revision != 0 && req.revision < self.reader.compact_rev() {
            return Err(EtcdError::Compacted.into());
        }
        Ok(())
    }

    fn put(&mut self, req: &PutRequest) -> Result<(), KvError> {
        kv::check_lease(req, self.lease_exists)?;
        let operations = Operations::of_put(req);
        self.reads += operations.ranges;
        self.chosen += operations;
        if kv::needs_previous(req) && (kv::previous(self.reader, req)?.is_none() || self.deleted.contains(&req.key)) {
            return Err(EtcdError::KeyNotFound.into());
        }
        Ok(())
    }

    fn delete(&mut self, req: &DeleteRangeRequest) {
        self.chosen += Operations::of_delete(req);
        match req.range_end.as_ref() {
            b"" => self.deleted.add_key(&req.key),
            b"\0" => self.deleted.add(req.key.clone(), None),
            _ => self.deleted.add(req.key.clone(), Some(req.range_end.clone())),
        }
    }
}

/// The last of the three passes: applies the operations in the branches that the txn takes. None of these
/// operations can be refused any more. If data that only the answer needs cannot be read, the txn is still applied
/// completely, and the result is [`EtcdError::AnswerLost`].
fn execute<W: Write + ?Sized>(
    w: &mut W,
    executor: &mut Executor<W>,
    req: &TxnRequest,
    path: &mut std::slice::Iter<'_, bool>,
) -> Result<TxnResponse, KvError> {
    let succeeded = *path.next().expect("the path names every txn on it");
    let ops = branch(req, succeeded);
    let mut responses = Vec::with_capacity(ops.len());
    let mut lost = None;
    for op in ops {
        let done = match &op.request {
            Some(Request::RequestRange(r)) => executor.range(w, r).map(Response::ResponseRange).map(Some),
            // `Check` has already verified that the lease exists.
            Some(Request::RequestPut(r)) => executor.put(w, r, &|_| true).map(Response::ResponsePut).map(Some),
            Some(Request::RequestDeleteRange(r)) => executor.delete(w, r).map(Response::ResponseDeleteRange).map(Some),
            Some(Request::RequestTxn(r)) => execute(w, executor, r, path).map(Response::ResponseTxn).map(Some),
            None => Ok(None),
        };
        match done {
            Ok(response) => responses.push(ResponseOp { response }),
            Err(KvError::Refused(EtcdError::AnswerLost)) => lost = Some(EtcdError::AnswerLost),
            Err(error) => return Err(error),
        }
    }
    if let Some(error) = lost {
        return Err(error.into());
    }
    Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
}
