//! The KV service of the proxy.
//!
//! ```text
//! cache      answers to reads, for later serializable reads
//! leasing    keys that belong to this proxy, so that it can answer linearizable reads
//! session    the lease behind these keys
//! store      the cluster's keys in the clients' namespace, and in order
//! ```

pub(crate) mod cache;
pub(crate) mod leasing;
pub(crate) mod session;
pub mod store;

use std::sync::Arc;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest,
};
use lockstep_server::telemetry::process::METRICS;
use prost::Message;
use tonic::Status;

use self::cache::Cache;
use self::leasing::Leasing;
use self::store::{Store, only_reads, revision};
use super::caller::Caller;
use super::raw::{decode, encode};

pub(crate) struct Kv {
    store: Arc<Store>,
    /// With `--experimental-leasing-prefix`.
    leasing: Option<Arc<Leasing>>,
    cache: Cache,
}

impl Kv {
    pub(crate) fn new(store: Arc<Store>, leasing: Option<Arc<Leasing>>) -> Kv {
        Kv { store, leasing, cache: Cache::default() }
    }

    /// Answers a unary call. `method` is its name, such as `Range`.
    pub(crate) async fn answer(&self, method: &str, caller: &Caller, message: Bytes) -> Result<Bytes, Status> {
        let answer = match method {
            "Range" => self.range(caller, decode(message)?).await,
            "Put" => self.put(caller, decode(message)?).await,
            "DeleteRange" => self.delete_range(caller, decode(message)?).await,
            "Txn" => self.txn(caller, decode(message)?).await,
            "Compact" => self.compact(caller, decode(message)?).await,
            _ => Err(Status::unimplemented("")),
        };
        METRICS.proxy_cache_keys.set(self.cache.count() as i64);
        answer
    }

    /// Authentication was enabled: requests without a user must not get answers from before.
    pub(crate) fn users_enabled(&self) {
        self.cache.clear();
    }

    async fn range(&self, caller: &Caller, request: RangeRequest) -> Result<Bytes, Status> {
        let may_be_known = caller.rights().are_anonymous();
        if request.serializable && may_be_known {
            if let Some(known) = self.cache.get(&request, self.store.oldest()) {
                METRICS.proxy_cache_hits.inc();
                return known.map_err(Status::from);
            }
            METRICS.proxy_cache_misses.inc();
        }
        let response = match &self.leasing {
            Some(leasing) => leasing.range(caller, request.clone()).await?,
            None => self.store.range(caller, request.clone()).await?,
        };
        let answer = encode(&response);
        if may_be_known {
            self.cache.add(request, answer.clone(), revision(&response.header));
        }
        Ok(answer)
    }

    async fn put(&self, caller: &Caller, request: PutRequest) -> Result<Bytes, Status> {
        let key = request.key.clone();
        let mut write = Write::new(|revision| self.cache.written(&key, b"", revision));
        let response = match &self.leasing {
            Some(leasing) => leasing.put(caller, request).await,
            None => self.store.put(caller, request).await,
        };
        write.revision = written_at(&response, |response| &response.header);
        Ok(encode(&response?))
    }

    async fn delete_range(&self, caller: &Caller, request: DeleteRangeRequest) -> Result<Bytes, Status> {
        let (key, end) = (request.key.clone(), request.range_end.clone());
        let mut write = Write::new(|revision| self.cache.written(&key, &end, revision));
        let response = match &self.leasing {
            Some(leasing) => leasing.delete_range(caller, request).await,
            None => self.store.delete_range(caller, request).await,
        };
        write.revision = written_at(&response, |response| &response.header);
        Ok(encode(&response?))
    }

    async fn txn(&self, caller: &Caller, request: TxnRequest) -> Result<Bytes, Status> {
        let writes = (!only_reads(&request)).then(|| request.clone());
        let mut write = Write::new(|revision| writes.iter().for_each(|txn| self.cache.written_by(txn, revision)));
        let response = match self.leasing.as_ref().filter(|_| writes.is_some()) {
            Some(leasing) => leasing.txn(caller, request).await,
            None => self.store.txn(caller, request).await,
        };
        write.revision = written_at(&response, |response| &response.header);
        Ok(encode(&response?))
    }

    async fn compact(&self, caller: &Caller, request: CompactionRequest) -> Result<Bytes, Status> {
        let response = self.store.compact(caller, request).await?;
        self.cache.compacted(request.revision);
        Ok(encode(&response))
    }
}

/// A write under way. Dropping it tells the cache: the member may carry out a write whose client has gone away.
struct Write<F: Fn(i64)> {
    tell: F,
    /// 0 while the result is not known.
    revision: i64,
}

impl<F: Fn(i64)> Write<F> {
    fn new(tell: F) -> Write<F> {
        Write { tell, revision: 0 }
    }
}

impl<F: Fn(i64)> Drop for Write<F> {
    fn drop(&mut self) {
        (self.tell)(self.revision);
    }
}

/// The revision of a write, or 0 if it is not known.
fn written_at<R: Message>(response: &Result<R, Status>, header: impl Fn(&R) -> &Option<ResponseHeader>) -> i64 {
    response.as_ref().map_or(0, |response| revision(header(response)))
}
