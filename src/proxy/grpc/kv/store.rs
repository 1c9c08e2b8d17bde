//! The cluster's keys as the clients of this proxy see them: in their namespace, and never older than before.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use tonic::{Code, Status};
use tracing::{info, warn};

use crate::grpc::caller::Caller;
use crate::grpc::namespace::Namespace;
use crate::grpc::upstream::{Repeat, Upstream};

const RECOVERY_PAUSE: Duration = Duration::from_secs(1);

pub struct Store {
    pub upstream: Arc<Upstream>,
    pub(crate) namespace: Namespace,
    /// With `--experimental-serializable-ordering`: the newest revision that a client has seen.
    newest: Option<AtomicI64>,
}

impl Store {
    pub(crate) fn new(upstream: Arc<Upstream>, namespace: Namespace, is_ordered: bool) -> Store {
        Store { upstream, namespace, newest: is_ordered.then(AtomicI64::default) }
    }

    /// Answers must not be older than this revision.
    pub(crate) fn oldest(&self) -> i64 {
        self.newest.as_ref().map_or(0, |newest| newest.load(Ordering::Relaxed))
    }

    fn seen(&self, header: &Option<ResponseHeader>) {
        if let Some(newest) = &self.newest {
            newest.fetch_max(revision(header), Ordering::Relaxed);
        }
    }

    /// Learns the current revision, so that answers are not older than those before a restart of the proxy.
    pub(crate) async fn recover(&self) {
        if self.newest.is_none() {
            return;
        }
        info!("waiting for linearized read from cluster to recover ordering");
        let request = RangeRequest { key: "_".into(), keys_only: true, ..Default::default() };
        while let Err(error) = self.range(&Caller::default(), request.clone()).await {
            if matches!(error.code(), Code::InvalidArgument | Code::PermissionDenied) {
                warn!(%error, "the cluster has users; ordering begins with the first answer to one of them");
                return;
            }
            warn!(%error, "ordering recovery failed, retrying in 1s");
            tokio::time::sleep(RECOVERY_PAUSE).await;
        }
    }

    pub async fn range(&self, caller: &Caller, mut request: RangeRequest) -> Result<RangeResponse, Status> {
        self.namespace.range(&mut request)?;
        let oldest = self.oldest();
        let mut response: RangeResponse = self.read(caller, "/etcdserverpb.KV/Range", &request).await?;
        if revision(&response.header) < oldest {
            // The member lags. A linearizable read is as new as everything that was read before.
            request.serializable = false;
            response = self.read(caller, "/etcdserverpb.KV/Range", &request).await?;
        }
        self.seen(&response.header);
        self.namespace.range_response(&mut response);
        Ok(response)
    }

    async fn read<A: prost::Message + Default>(
        &self,
        caller: &Caller,
        path: &'static str,
        request: &impl prost::Message,
    ) -> Result<A, Status> {
        self.upstream.ask(caller, path, request, Repeat::Yes).await
    }

    pub async fn put(&self, caller: &Caller, mut request: PutRequest) -> Result<PutResponse, Status> {
        self.namespace.put(&mut request)?;
        let mut response: PutResponse = self.upstream.ask(caller, "/etcdserverpb.KV/Put", &request, Repeat::No).await?;
        self.seen(&response.header);
        self.namespace.put_response(&mut response);
        Ok(response)
    }

    pub async fn delete_range(
        &self,
        caller: &Caller,
        mut request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        self.namespace.delete_range(&mut request)?;
        let mut response: DeleteRangeResponse =
            self.upstream.ask(caller, "/etcdserverpb.KV/DeleteRange", &request, Repeat::No).await?;
        self.seen(&response.header);
        self.namespace.delete_response(&mut response);
        Ok(response)
    }

    pub async fn txn(&self, caller: &Caller, mut request: TxnRequest) -> Result<TxnResponse, Status> {
        const PATH: &str = "/etcdserverpb.KV/Txn";
        self.namespace.txn(&mut request)?;
        let oldest = self.oldest();
        let mut response: TxnResponse = match only_reads(&request) {
            true => self.read(caller, PATH, &request).await?,
            false => self.upstream.ask(caller, PATH, &request, Repeat::No).await?,
        };
        // A txn is that old only if all its operations are serializable reads.
        if revision(&response.header) < oldest && only_reads(&request) {
            make_linearizable(&mut request);
            response = self.read(caller, PATH, &request).await?;
        }
        self.seen(&response.header);
        self.namespace.txn_response(&mut response);
        Ok(response)
    }

    pub async fn compact(&self, caller: &Caller, request: CompactionRequest) -> Result<CompactionResponse, Status> {
        self.upstream.ask(caller, "/etcdserverpb.KV/Compact", &request, Repeat::No).await
    }
}

pub fn revision(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}

/// Whether the txn changes nothing.
pub(crate) fn only_reads(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(txn)) => only_reads(txn),
        _ => false,
    })
}

fn make_linearizable(txn: &mut TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestRange(range)) => range.serializable = false,
            Some(Request::RequestTxn(txn)) => make_linearizable(txn),
            _ => {}
        }
    }
}
