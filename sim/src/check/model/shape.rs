//! What follows from a request alone: its parts, and whether it is valid.

use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::Size;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest};

#[derive(Clone, Copy)]
pub(in crate::check) enum Part<'a> {
    Compare(&'a pb::Compare),
    Range(&'a pb::RangeRequest),
    Put(&'a pb::PutRequest),
    Delete(&'a pb::DeleteRangeRequest),
}

/// Whether the range from `key` to etcd's `range_end` contains `other`.
pub(in crate::check) fn contains(key: &[u8], end: &[u8], other: &[u8]) -> bool {
    match end {
        [] => key == other,
        [0] => key <= other,
        end => key <= other && other < end,
    }
}

/// The operations on keys in a request, at all levels and in both branches.
pub(in crate::check) fn parts(request: &InternalRaftRequest) -> Vec<Part<'_>> {
    let mut parts = request.txn.as_ref().map(parts_of_txn).unwrap_or_default();
    parts.extend(request.range.as_ref().map(Part::Range));
    parts.extend(request.put.as_ref().map(Part::Put));
    parts.extend(request.delete_range.as_ref().map(Part::Delete));
    parts
}

fn parts_of_txn(txn: &pb::TxnRequest) -> Vec<Part<'_>> {
    let operations = txn.success.iter().chain(&txn.failure).flat_map(parts_of_operation);
    txn.compare.iter().map(Part::Compare).chain(operations).collect()
}

fn parts_of_operation(operation: &pb::RequestOp) -> Vec<Part<'_>> {
    match &operation.request {
        Some(Request::RequestRange(range)) => vec![Part::Range(range)],
        Some(Request::RequestPut(put)) => vec![Part::Put(put)],
        Some(Request::RequestDeleteRange(delete)) => vec![Part::Delete(delete)],
        Some(Request::RequestTxn(txn)) => parts_of_txn(txn),
        None => Vec::new(),
    }
}

fn nested(operation: &pb::RequestOp) -> Option<&pb::TxnRequest> {
    if let Some(Request::RequestTxn(txn)) = &operation.request { Some(txn) } else { None }
}

/// Adds up the operations of a request. A txn counts with the larger of its branches.
pub(super) fn weigh(request: &InternalRaftRequest, of: &dyn Fn(Part) -> Size) -> Size {
    fn of_txn(txn: &pb::TxnRequest, of: &dyn Fn(Part) -> Size) -> Size {
        let of_operation = |operation| match nested(operation) {
            Some(txn) => of_txn(txn, of),
            None => parts_of_operation(operation).into_iter().map(of).sum(),
        };
        let [one, other]: [Size; 2] = [&txn.success, &txn.failure].map(|branch| branch.iter().map(of_operation).sum());
        Size { keys: one.keys.max(other.keys), bytes: one.bytes.max(other.bytes) }
    }
    request.txn.as_ref().map_or_else(|| parts(request).into_iter().map(of).sum(), |txn| of_txn(txn, of))
}

/// The txn that the client has sent. An envelope around it has an empty operation, which no client can send.
pub(super) fn unwrapped(txn: &pb::TxnRequest) -> &pb::TxnRequest {
    let is_envelope = txn.failure.first().is_some_and(|operation| operation.request.is_none());
    txn.success.first().and_then(nested).filter(|_| is_envelope).unwrap_or(txn)
}

pub(super) fn needs_space(request: &InternalRaftRequest) -> bool {
    request.lease_grant.is_some() || parts(request).iter().any(|part| matches!(part, Part::Put(_)))
}

/// Whether a read may use an old state. As in etcd, a txn without operations may.
pub(super) fn is_serializable(request: &InternalRaftRequest) -> bool {
    parts(request).iter().all(|part| !matches!(part, Part::Range(range) if !range.serializable))
}

/// What counts for `--max-txn-ops`: the longest list, plus what counts of the longest nested txn.
pub(super) fn length(txn: &pb::TxnRequest) -> usize {
    let inner = txn.success.iter().chain(&txn.failure).filter_map(nested).map(length).max();
    txn.compare.len().max(txn.success.len()).max(txn.failure.len()) + inner.unwrap_or(0)
}

/// The error for a request that is invalid in every state.
pub(super) fn mistake(request: &InternalRaftRequest) -> Option<EtcdError> {
    let of_part = parts(request).into_iter().find_map(|part| match part {
        Part::Compare(pb::Compare { key, .. })
        | Part::Range(pb::RangeRequest { key, .. })
        | Part::Put(pb::PutRequest { key, .. })
        | Part::Delete(pb::DeleteRangeRequest { key, .. })
            if key.is_empty() =>
        {
            Some(EtcdError::EmptyKey)
        }
        Part::Put(put) if put.ignore_value && !put.value.is_empty() => Some(EtcdError::ValueProvided),
        Part::Put(put) if put.ignore_lease && put.lease != 0 => Some(EtcdError::LeaseProvided),
        _ => None,
    });
    // etcd overlooks a deletion with an open end, and a nested one after a nested put.
    let deletes = |delete: &pb::DeleteRangeRequest, put: &pb::PutRequest| {
        delete.range_end != "\0" && contains(&delete.key, &delete.range_end, &put.key)
    };
    let is_duplicate = |earlier: Part, later: Part, are_nested: bool| match (earlier, later) {
        (Part::Put(one), Part::Put(other)) => one.key == other.key,
        (Part::Delete(delete), Part::Put(put)) => deletes(delete, put),
        (Part::Put(put), Part::Delete(delete)) => !are_nested && deletes(delete, put),
        _ => false,
    };
    of_part.or_else(|| has_pair(request.txn.as_ref()?, &is_duplicate).then_some(EtcdError::DuplicateKey))
}

/// Whether a txn may keep the value or lease of a key that it has deleted. etcd would panic.
pub(super) fn keeps_deleted(txn: &pb::TxnRequest) -> bool {
    has_pair(txn, &|earlier, later, _| match (earlier, later) {
        (Part::Delete(delete), Part::Put(put)) => {
            (put.ignore_value || put.ignore_lease) && contains(&delete.key, &delete.range_end, &put.key)
        }
        _ => false,
    })
}

/// Whether two parts that can run after each other clash. The flag says that each is in a nested txn of its own.
pub(super) fn has_pair(txn: &pb::TxnRequest, clash: &dyn Fn(Part, Part, bool) -> bool) -> bool {
    let operations_clash = |earlier: &pb::RequestOp, later: &pb::RequestOp| {
        let (are_nested, others) = (nested(earlier).and(nested(later)).is_some(), parts_of_operation(later));
        parts_of_operation(earlier).into_iter().any(|one| others.iter().any(|other| clash(one, *other, are_nested)))
    };
    [&txn.success, &txn.failure].into_iter().any(|branch| {
        branch.iter().enumerate().any(|(at, later)| {
            nested(later).is_some_and(|txn| has_pair(txn, clash))
                || branch[..at].iter().any(|earlier| operations_clash(earlier, later))
        })
    })
}
