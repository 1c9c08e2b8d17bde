//! Decodes txns that are nested too deeply for prost. prost decodes messages up to 100 levels deep, but Go decodes
//! up to 10,000. If a member refused a txn that the etcd members of its cluster apply, its state would diverge.
//!
//! Each txn is decoded separately, and the txns nested in it are first left as bytes. So prost's limit applies to
//! each txn alone. Recursion that is 10,000 levels deep would overflow the stack of a normal thread, both here and
//! when the txn is applied, cloned or dropped. So [`with`] runs all of this on a larger stack.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestHeader, RequestOp, TxnRequest,
    request_op,
};
use prost::{Message, Oneof};

/// The number of message levels that Go decodes, including the outermost message.
const GO_MESSAGES: usize = 10_000;
/// The size of the allocated stack. A nested txn takes two levels of messages: the operation and the txn itself.
/// While the txn is applied, these two levels together take up to about 10 KiB of stack, in a build without
/// optimizations. Stack memory that is never touched costs nothing.
const STACK_BYTES: usize = 128 << 20;

/// A request, with its txn left as bytes.
#[derive(Clone, PartialEq, Message)]
struct Outermost {
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(bytes = "bytes", optional, tag = "6")]
    txn: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct Flat {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<FlatOp>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<FlatOp>,
}

#[derive(Clone, PartialEq, Message)]
struct FlatOp {
    #[prost(oneof = "FlatRequest", tags = "1, 2, 3, 4")]
    request: Option<FlatRequest>,
}

#[derive(Clone, PartialEq, Oneof)]
enum FlatRequest {
    #[prost(message, tag = "1")]
    Range(RangeRequest),
    #[prost(message, tag = "2")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    DeleteRange(DeleteRangeRequest),
    #[prost(bytes = "bytes", tag = "4")]
    Txn(Bytes),
}

/// Decodes a request with a deeply nested txn, and calls `f` with the request. Returns `None` if the request has no
/// txn, or a txn that Go could not decode either.
pub fn with<T>(data: &[u8], f: impl FnOnce(InternalRaftRequest) -> T) -> Option<T> {
    let Outermost { header, id, txn } = Outermost::decode(Bytes::copy_from_slice(data)).ok()?;
    let txn = txn?;
    stacker::grow(STACK_BYTES, || {
        let txn = Some(decode(txn, GO_MESSAGES - 1)?);
        Some(f(InternalRaftRequest { header, id, txn, ..Default::default() }))
    })
}

/// Decodes a txn and all txns nested in it, with at most `messages` levels of messages, including this txn.
fn decode(txn: Bytes, messages: usize) -> Option<TxnRequest> {
    let left = messages.checked_sub(1)?;
    let Flat { compare, success, failure } = Flat::decode(txn).ok()?;
    Some(TxnRequest { compare, success: operations(success, left)?, failure: operations(failure, left)? })
}

fn operations(ops: Vec<FlatOp>, messages: usize) -> Option<Vec<RequestOp>> {
    use request_op::Request;
    if ops.is_empty() {
        return Some(Vec::new());
    }
    let left = messages.checked_sub(1)?;
    let operation = |op: FlatOp| {
        let request = match op.request {
            Some(FlatRequest::Txn(txn)) => Some(Request::RequestTxn(decode(txn, left)?)),
            Some(_) if left == 0 => return None,
            Some(FlatRequest::Range(range)) => Some(Request::RequestRange(range)),
            Some(FlatRequest::Put(put)) => Some(Request::RequestPut(put)),
            Some(FlatRequest::DeleteRange(delete)) => Some(Request::RequestDeleteRange(delete)),
            None => None,
        };
        Some(RequestOp { request })
    };
    ops.into_iter().map(operation).collect()
}
