//! Validates client requests on keys before they are proposed or answered: fields, sizes and duplicate keys.
//!
//! The checks depend only on the request and on the limits that the caller passes, never on the store. So all
//! members with the same limits give the same answer. The order of the checks is the same as in etcd, because it
//! decides which error a client receives if a request has several mistakes.
//!
//! As in etcd, two overlaps within a txn go unnoticed: a deletion with the range end `\0` overlaps no put, and of the
//! deletions in nested txns, a nested put is checked only against the earlier ones.

use std::collections::BTreeSet;

use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

use super::error::EtcdError;
use super::intervals::Intervals;

/// The limit comes from the decoder of client requests: it accepts at most 100 levels of messages in the outermost txn,
/// and each nested txn takes two levels.
pub const MAX_TXN_DEPTH: usize = 51;

pub fn range(req: &RangeRequest) -> Result<(), EtcdError> {
    key(&req.key)?;
    if SortOrder::try_from(req.sort_order).is_err() || SortTarget::try_from(req.sort_target).is_err() {
        return Err(EtcdError::InvalidSortOption);
    }
    Ok(())
}

/// Checks a range request whose answer is streamed. The answer must be in key order, and a revision filter is not
/// allowed.
pub fn range_stream(req: &RangeRequest) -> Result<(), EtcdError> {
    range(req)?;
    if !super::apply::range::is_default_order(req) {
        return Err(EtcdError::RangeStreamSort);
    }
    if super::apply::range::has_revision_filter(req) {
        return Err(EtcdError::RangeStreamFilter);
    }
    Ok(())
}

pub fn put(req: &PutRequest) -> Result<(), EtcdError> {
    key(&req.key)?;
    if req.ignore_value && !req.value.is_empty() {
        return Err(EtcdError::ValueProvided);
    }
    if req.ignore_lease && req.lease != 0 {
        return Err(EtcdError::LeaseProvided);
    }
    Ok(())
}

pub fn delete_range(req: &DeleteRangeRequest) -> Result<(), EtcdError> {
    key(&req.key)
}

/// Checks a txn: each operation, the number of operations, and that no branch puts a key twice, or both puts and
/// deletes it.
///
/// A txn has three lists: its compares, and the operations of each of its two branches. In the outermost txn, no
/// list may be longer than `max_txn_ops`. In a nested txn, the maximal length is that of the txn around it, minus
/// the length of the longest list there.
pub fn txn(req: &TxnRequest, max_txn_ops: usize) -> Result<(), EtcdError> {
    parts(req, max_txn_ops, MAX_TXN_DEPTH)?;
    // Run this more expensive check last, because `parts` has limited the number of operations by then.
    writes(&req.success)?;
    writes(&req.failure)?;
    Ok(())
}

/// Checks the size that a proposal has in the log.
pub fn proposal_size(encoded_len: usize, max_request_bytes: usize) -> Result<(), EtcdError> {
    if encoded_len > max_request_bytes { Err(EtcdError::RequestTooLarge) } else { Ok(()) }
}

fn key(key: &[u8]) -> Result<(), EtcdError> {
    if key.is_empty() { Err(EtcdError::EmptyKey) } else { Ok(()) }
}

fn parts(req: &TxnRequest, budget: usize, depth: usize) -> Result<(), EtcdError> {
    let ops = req.compare.len().max(req.success.len()).max(req.failure.len());
    if ops > budget || depth == 0 {
        return Err(EtcdError::TooManyOps);
    }
    for compare in &req.compare {
        key(&compare.key)?;
    }
    for op in req.success.iter().chain(&req.failure) {
        match &op.request {
            Some(Request::RequestRange(r)) => range(r)?,
            Some(Request::RequestPut(r)) => put(r)?,
            Some(Request::RequestDeleteRange(r)) => delete_range(r)?,
            Some(Request::RequestTxn(r)) => parts(r, budget - ops, depth - 1)?,
            None => return Err(EtcdError::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that a list of operations can write. Both branches of each nested txn are included.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Intervals,
}

/// Collects the writes of one branch, and refuses a put whose key is also put or deleted by another operation.
///
/// The order is the same as in etcd: first the deletes of this branch, then its nested txns one after the other,
/// then its puts. So a put in a nested txn conflicts with deletes in earlier nested txns, but not with deletes in
/// later ones.
fn writes(ops: &[RequestOp]) -> Result<Writes<'_>, EtcdError> {
    let mut all = Writes::default();
    for op in ops {
        match &op.request {
            Some(Request::RequestDeleteRange(r)) if r.range_end.is_empty() => all.deletes.add_key(&r.key),
            // The range end `\0` means "all keys from `key` on". But here etcd compares `\0` with keys as if it were
            // a key itself, and no key is smaller. So such a delete conflicts with no put.
            Some(Request::RequestDeleteRange(r)) => all.deletes.add(r.key.clone(), Some(r.range_end.clone())),
            _ => {}
        }
    }
    for op in ops {
        let Some(Request::RequestTxn(r)) = &op.request else { continue };
        let then = writes(&r.success)?;
        let otherwise = writes(&r.failure)?;
        for put in &then.puts {
            all.add_put(put)?;
        }
        for put in &otherwise.puts {
            // Only one of the two branches runs, so both may put the same key.
            if then.puts.contains(put) {
                continue;
            }
            all.add_put(put)?;
        }
        all.deletes.merge(then.deletes);
        all.deletes.merge(otherwise.deletes);
    }
    for op in ops {
        if let Some(Request::RequestPut(r)) = &op.request {
            all.add_put(&r.key)?;
        }
    }
    Ok(all)
}

impl<'a> Writes<'a> {
    fn add_put(&mut self, key: &'a [u8]) -> Result<(), EtcdError> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(EtcdError::DuplicateKey);
        }
        Ok(())
    }
}
