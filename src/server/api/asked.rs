//! A request to the KV service while it is being answered: who asks, since when, and what the log says about it if
//! the answer takes long.

use std::sync::OnceLock;
use std::time::Instant;

use bytes::Bytes;
use lockstep_core::member::apply::Response as Applied;
use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use lockstep_proto::schema;
use prost::Message;
use tonic::{Response, Status};

use crate::auth::caller::{Caller, Source};
use crate::auth::denied;
use crate::connection::limits::Account;
use crate::node::Node;
use crate::telemetry::metrics::METRICS;
use crate::telemetry::request_text::text;
use crate::telemetry::slow::{self, Outcome, Sizes};
use crate::telemetry::stages::{self, Stage};

pub(super) struct Asked {
    pub caller: Caller,
    /// The path of the method, such as `/etcdserverpb.KV/Put`.
    method: &'static str,
    pub began: Instant,
    /// When the read from the store began.
    pub reading: OnceLock<Instant>,
    account: Option<Account>,
}

impl Asked {
    pub(super) fn new(caller: Caller, method: &'static str, source: &impl Source) -> Asked {
        let (reading, account) = (OnceLock::new(), source.account().cloned());
        Asked { caller, method, began: Instant::now(), reading, account }
    }

    /// Reports that the request was denied, and returns the error. `request` describes its content.
    pub(super) fn deny(&self, error: EtcdError, request: impl FnOnce() -> String) -> EtcdError {
        denied::report(&self.caller, self.account.as_ref(), self.method, error, request);
        error
    }

    /// Reports a range that took long.
    pub(super) fn ranged(&self, request: &pb::RangeRequest, answer: &Result<Response<pb::RangeResponse>, Status>) {
        self.read("read-only range ", answer.as_ref().map(Response::get_ref), |outcome, sizes| {
            outcome.request = text(&schema::ETCDSERVERPB_RANGEREQUEST, &request.encode_to_vec());
            sizes.request = (0, request.encoded_len() as i64);
            // The message of a long answer is empty here, because the answer is sent in chunks.
            if let Ok(response) = answer.as_ref().map(Response::get_ref)
                && response.header.is_some()
            {
                let count = response.kvs.len();
                outcome.response = format!("range_response_count:{count} size:{}", response.encoded_len());
                sizes.response = (count as i64, response.encoded_len() as i64);
            }
        });
    }

    /// Reports a txn without writes that took long.
    pub(super) fn read_txn(&self, request: &pb::TxnRequest, answer: &Result<pb::TxnResponse, Status>) {
        self.read("read-only txn ", answer.as_ref(), |outcome, sizes| {
            outcome.request = text(&schema::ETCDSERVERPB_TXNREQUEST, &request.encode_to_vec());
            sizes.request = (0, request.encoded_len() as i64);
            if let Ok(response) = answer {
                outcome.response = format!("size:{}", response.encoded_len());
                sizes.response = (0, response.encoded_len() as i64);
            }
        });
    }

    fn read<T>(
        &self,
        prefix: &'static str,
        answer: Result<T, &Status>,
        describe: impl FnOnce(&mut Outcome, &mut Sizes),
    ) {
        let took = self.began.elapsed();
        let (is_slow_apply, is_slow_answer) = (slow::is_slow_apply(took), slow::is_slow_answer(took));
        if is_slow_apply {
            METRICS.slow_apply.inc();
        }
        if !(is_slow_apply || is_slow_answer) || !slow::may_write() {
            return;
        }
        let (mut outcome, mut sizes) = (Outcome::default(), Sizes::UNKNOWN);
        describe(&mut outcome, &mut sizes);
        outcome.error = answer.err().map(|status| status.message().to_owned());
        let stage = stages::of_read(self.began, self.reading.get().copied());
        if is_slow_apply {
            slow::applied(took, stage, prefix, &outcome);
        }
        if is_slow_answer {
            let (request, error) = (&outcome.request, outcome.error.as_deref());
            slow::answered(self.began, stage, self.remote(), self.method, sizes, request, error);
        }
    }

    /// Reports a write that took long. `entry` is the data of its log entry.
    pub(super) fn proposed(&self, node: &Node, entry: &Bytes, answer: &Result<Applied, EtcdError>) {
        if !slow::is_slow_answer(self.began.elapsed()) || !slow::may_write() {
            return;
        }
        let has_peers = node.membership().voters().count() > 1;
        let stage = stages::of_write(self.began, if has_peers { Stage::Quorum } else { Stage::Other });
        let mut sizes = Sizes::UNKNOWN;
        let error = answer.as_ref().err().map(EtcdError::to_string);
        let error = error.as_deref();
        let request = InternalRaftRequest::decode(entry.clone()).unwrap_or_default();
        let (message, bytes) = match &request {
            InternalRaftRequest { put: Some(put), .. } => (&schema::ETCDSERVERPB_PUTREQUEST, put.encode_to_vec()),
            InternalRaftRequest { delete_range: Some(delete), .. } => {
                (&schema::ETCDSERVERPB_DELETERANGEREQUEST, delete.encode_to_vec())
            }
            InternalRaftRequest { txn: Some(txn), .. } => (&schema::ETCDSERVERPB_TXNREQUEST, txn.encode_to_vec()),
            // As in etcd, nothing is said about a compaction.
            _ => return slow::answered(self.began, stage, self.remote(), self.method, sizes, "", error),
        };
        sizes.request = (0, bytes.len() as i64);
        sizes.response = (0, 0);
        match answer {
            Ok(Applied::Put(response)) => sizes.response.1 = response.encoded_len() as i64,
            Ok(Applied::DeleteRange(response)) => sizes.response = (response.deleted, response.encoded_len() as i64),
            Ok(Applied::Txn(response)) => {
                sizes.request.0 = response.responses.len() as i64;
                sizes.response.1 = response.encoded_len() as i64;
            }
            _ => {}
        }
        if request.put.is_some() {
            sizes.request.0 = 1;
        }
        slow::answered(self.began, stage, self.remote(), self.method, sizes, &text(message, &bytes), error);
    }

    fn remote(&self) -> &str {
        self.account.as_ref().map_or("", Account::remote)
    }
}
