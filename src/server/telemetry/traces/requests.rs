//! The spans of requests within the span of their call, with the names and the attributes that etcd gives them. Like
//! etcd's, they contain keys, and no values. Each function returns `None` if the current call is not recorded.

use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, RangeRequest, TxnRequest};

use super::calls::current;
use super::{Parent, Span};

/// `name` is `range` or `range_streaming`.
pub fn range(name: &str, request: &RangeRequest) -> Option<Span> {
    let mut span = current()?.begin(name);
    span.set("range_begin", &*request.key);
    span.set("range_end", &*request.range_end);
    span.set("rev", request.revision);
    span.set("limit", request.limit);
    span.set("count_only", request.count_only);
    span.set("keys_only", request.keys_only);
    Some(span)
}

pub(crate) fn readonly_txn(request: &TxnRequest) -> Option<Span> {
    Some(txn(&current()?, request, true))
}

/// The span of a request that goes through the log.
pub(crate) fn proposal(request: &InternalRaftRequest) -> Option<Span> {
    let call = current()?;
    if let Some(put) = &request.put {
        let mut span = call.begin("put");
        span.set("key", &*put.key);
        return Some(span);
    }
    if let Some(delete) = &request.delete_range {
        let mut span = call.begin("delete_range");
        span.set("range_begin", &*delete.key);
        span.set("range_end", &*delete.range_end);
        return Some(span);
    }
    if let Some(request) = &request.txn {
        return Some(txn(&call, request, false));
    }
    if let Some(compaction) = &request.compaction {
        let mut span = call.begin("compact");
        span.set("is_physical", compaction.physical);
        span.set("rev", compaction.revision);
        return Some(span);
    }
    if let Some(grant) = &request.lease_grant {
        let mut span = call.begin("lease_grant");
        span.set("id", grant.id);
        span.set("ttl", grant.ttl);
        return Some(span);
    }
    if let Some(revoke) = &request.lease_revoke {
        let mut span = call.begin("lease_revoke");
        span.set("id", revoke.id);
        return Some(span);
    }
    // etcd has no span for the other requests.
    Some(call.begin("propose"))
}

/// The spans of keep-alives that are answered together. `call` is the span of their stream.
pub(crate) fn renewals(call: Option<&Parent>, leases: &[i64]) -> Vec<Span> {
    let renewal = |call: &Parent, lease: i64| {
        let mut span = call.begin("lease_renew");
        span.set("id", lease);
        span
    };
    call.map(|call| leases.iter().map(|lease| renewal(call, *lease)).collect()).unwrap_or_default()
}

fn txn(call: &Parent, request: &TxnRequest, is_readonly: bool) -> Span {
    let mut span = call.begin("txn");
    let first = request.success.first().and_then(|op| op.request.as_ref());
    let (kind, key): (&str, &[u8]) = match first {
        Some(Op::RequestRange(range)) => ("range", &range.key),
        Some(Op::RequestPut(put)) => ("put", &put.key),
        Some(Op::RequestDeleteRange(delete)) => ("delete_range", &delete.key),
        Some(Op::RequestTxn(_)) => ("txn", b""),
        None => ("", b""),
    };
    // The lease of the first put, which need not be the first operation.
    let lease = request.success.iter().find_map(|op| match &op.request {
        Some(Op::RequestPut(put)) => Some(put.lease),
        _ => None,
    });
    span.set("compare_first_key", request.compare.first().map_or(&b""[..], |compare| &compare.key));
    span.set("success_first_key", key);
    span.set("success_first_type", kind);
    span.set("success_first_lease", lease.unwrap_or(-1));
    span.set("compare_len", request.compare.len() as i64);
    span.set("success_len", request.success.len() as i64);
    span.set("failure_len", request.failure.len() as i64);
    span.set("read_only", is_readonly);
    span
}
