//! `--namespace`: every key of a client gets this prefix on its way to the cluster, and loses it on its way back.

use bytes::Bytes;
use lockstep_core::member::check;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::prefix_end;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest,
    TxnResponse,
};
use lockstep_proto::mvccpb::KeyValue;

/// The prefix. It is empty without `--namespace`, and then nothing changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Namespace(Bytes);

impl Namespace {
    pub(crate) fn new(prefix: impl Into<Bytes>) -> Namespace {
        Namespace(prefix.into())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The key in the cluster for this key of a client.
    pub(crate) fn key(&self, key: &[u8]) -> Bytes {
        [&self.0, key].concat().into()
    }

    /// The end of a range in the cluster. A range without an end ends with the namespace.
    pub(crate) fn end(&self, end: &[u8]) -> Bytes {
        match end {
            b"" => Bytes::new(),
            b"\0" => prefix_end(&self.0),
            end => self.key(end),
        }
    }

    /// The client's key for this key in the cluster. `None`: it is in another namespace.
    pub(crate) fn strip<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.strip_prefix(&*self.0)
    }

    pub(crate) fn range(&self, request: &mut RangeRequest) -> Result<(), EtcdError> {
        if self.is_empty() {
            return Ok(());
        }
        // With the prefix, a missing key would no longer be one.
        check::range(request)?;
        self.widen(&mut request.key, &mut request.range_end);
        Ok(())
    }

    pub(crate) fn put(&self, request: &mut PutRequest) -> Result<(), EtcdError> {
        if self.is_empty() {
            return Ok(());
        }
        check::put(request)?;
        request.key = self.key(&request.key);
        Ok(())
    }

    pub(crate) fn delete_range(&self, request: &mut DeleteRangeRequest) -> Result<(), EtcdError> {
        if self.is_empty() {
            return Ok(());
        }
        check::delete_range(request)?;
        self.widen(&mut request.key, &mut request.range_end);
        Ok(())
    }

    pub(crate) fn txn(&self, request: &mut TxnRequest) -> Result<(), EtcdError> {
        if self.is_empty() {
            return Ok(());
        }
        // The members check the number of operations.
        check::txn(request, usize::MAX)?;
        self.widen_txn(request);
        Ok(())
    }

    fn widen(&self, key: &mut Bytes, end: &mut Bytes) {
        *key = self.key(key);
        *end = self.end(end);
    }

    fn widen_txn(&self, request: &mut TxnRequest) {
        for compare in &mut request.compare {
            self.widen(&mut compare.key, &mut compare.range_end);
        }
        for op in request.success.iter_mut().chain(&mut request.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => self.widen(&mut range.key, &mut range.range_end),
                Some(Request::RequestPut(put)) => put.key = self.key(&put.key),
                Some(Request::RequestDeleteRange(delete)) => self.widen(&mut delete.key, &mut delete.range_end),
                Some(Request::RequestTxn(txn)) => self.widen_txn(txn),
                None => {}
            }
        }
    }

    pub(crate) fn range_response(&self, response: &mut RangeResponse) {
        response.kvs.iter_mut().for_each(|kv| self.key_value(kv));
    }

    pub(crate) fn put_response(&self, response: &mut PutResponse) {
        response.prev_kv.iter_mut().for_each(|kv| self.key_value(kv));
    }

    pub(crate) fn delete_response(&self, response: &mut DeleteRangeResponse) {
        response.prev_kvs.iter_mut().for_each(|kv| self.key_value(kv));
    }

    pub(crate) fn txn_response(&self, response: &mut TxnResponse) {
        for op in &mut response.responses {
            match &mut op.response {
                Some(Response::ResponseRange(range)) => self.range_response(range),
                Some(Response::ResponsePut(put)) => self.put_response(put),
                Some(Response::ResponseDeleteRange(delete)) => self.delete_response(delete),
                Some(Response::ResponseTxn(txn)) => self.txn_response(txn),
                None => {}
            }
        }
    }

    pub(crate) fn key_value(&self, kv: &mut KeyValue) {
        if self.strip(&kv.key).is_some() {
            kv.key = kv.key.slice(self.0.len()..);
        }
    }
}
