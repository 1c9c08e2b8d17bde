//! The keys that a request may read or change, for what decides before it is proposed.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};

use super::command::Command;
use super::compares;
use crate::mvcc::read::Detail;

#[derive(Clone, Copy, Debug)]
pub enum Touch<'a> {
    Compare(&'a Compare),
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
}

impl<'a> Touch<'a> {
    pub fn writes(self) -> bool {
        matches!(self, Touch::Put(_) | Touch::Delete(_))
    }

    /// What the new state depends on, of each of its keys.
    pub(crate) fn depends_on(self) -> Detail {
        match self {
            Touch::Compare(compare) => compares::detail(compare.target()),
            Touch::Put(PutRequest { ignore_value: true, .. }) => Detail::Row,
            Touch::Put(PutRequest { ignore_lease: true, .. }) => Detail::Head,
            Touch::Put(_) | Touch::Range(_) | Touch::Delete(_) => Detail::Index,
        }
    }

    /// The key, and etcd's `range_end`.
    pub fn keys(self) -> (&'a Bytes, &'a [u8]) {
        match self {
            Touch::Compare(compare) => (&compare.key, &compare.range_end),
            Touch::Range(range) => (&range.key, &range.range_end),
            Touch::Put(put) => (&put.key, b""),
            Touch::Delete(delete) => (&delete.key, &delete.range_end),
        }
    }
}

impl<'a> Command<'a> {
    /// Calls `f` with each operation on keys. In a txn, those of both branches come before the compares.
    pub fn touches(self, f: &mut impl FnMut(Touch<'a>)) {
        match self {
            Command::Range(range) => f(Touch::Range(range)),
            Command::Put(put) => f(Touch::Put(put)),
            Command::DeleteRange(delete) => f(Touch::Delete(delete)),
            Command::Txn(TxnRequest { compare, success, failure }) => {
                let ops = success.iter().chain(failure).filter_map(|op| op.request.as_ref());
                ops.for_each(|op| Command::of_op(op).touches(f));
                compare.iter().for_each(|compare| f(Touch::Compare(compare)));
            }
            _ => {}
        }
    }

    pub(crate) fn of_op(op: &'a Request) -> Command<'a> {
        match op {
            Request::RequestRange(range) => Command::Range(range),
            Request::RequestPut(put) => Command::Put(put),
            Request::RequestDeleteRange(delete) => Command::DeleteRange(delete),
            Request::RequestTxn(txn) => Command::Txn(txn),
        }
    }
}
