//! A request on keys or leases while it is being answered: who asks, when it is its turn, and what the logs and the
//! statistics say about it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockstep_core::member::apply::Response as Applied;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::touched::Touch;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::{Flow, cost};
use lockstep_core::member::tenants::{Access, Pace, Tenant};
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use lockstep_proto::schema;
use prost::Message;
use tonic::{Response, Status};

use super::damage;
use crate::auth::caller::{Caller, Source};
use crate::auth::denied;
use crate::connection::limits::{Account, exhausted};
use crate::node::{Encoded, Node};
use crate::pool::blocking::Share;
use crate::telemetry::load::{self, Load};
use crate::telemetry::metrics::METRICS;
use crate::telemetry::request_text::text;
use crate::telemetry::slow::{self, Outcome, Sizes};
use crate::telemetry::stages::{self, Stage};
use crate::telemetry::{Who, audit};

pub(super) struct Asked {
    pub caller: Caller,
    /// The path of the method, such as `/etcdserverpb.KV/Put`.
    method: &'static str,
    pub began: Instant,
    /// When the read from the store began.
    pub reading: OnceLock<Instant>,
    account: Option<Account>,
    pub flow: Flow,
    pace: Pace,
    first_key: Option<Bytes>,
    /// Of the request and its answer.
    bytes: AtomicU64,
    /// How long the answer took, once it exists.
    took_us: AtomicU64,
}

impl Asked {
    /// Counts the request against the rate of its tenant. The caller must wait for [`Asked::paced`].
    pub(super) fn new(
        node: &Node,
        caller: Caller,
        method: &'static str,
        source: &impl Source,
        command: Command<'_>,
    ) -> Asked {
        let (mut first_key, mut writes, mut puts, mut lists) = (None, false, false, false);
        command.touches(&mut |touch| {
            first_key.get_or_insert_with(|| touch.keys().0.clone());
            writes |= touch.writes();
            puts |= matches!(touch, Touch::Put(_));
            lists |= !touch.writes() && !touch.keys().1.is_empty();
        });
        let accesses: &[Access] = match (writes || first_key.is_none(), lists) {
            // A lock that has entered its queue must be able to wait in it, and to leave it.
            _ if !puts && source.caller().is_some() => &[],
            (true, true) => &[Access::Read, Access::Write],
            (true, false) => &[Access::Write],
            (false, _) => &[Access::Read],
        };
        let began = Instant::now();
        let limit = |tenant: &Tenant| accesses.iter().map(|access| tenant.pace(*access, node.clock.at(began))).max();
        let (flow, pace) = node.flow(&caller, source.account(), Some(command), limit);
        let (pace, account) = (pace.flatten().unwrap_or_default(), source.account().cloned());
        let (reading, bytes, took_us) = Default::default();
        Asked { caller, method, began, reading, account, flow, pace, first_key, bytes, took_us }
    }

    /// The wait is not counted as the request's time: it is no load, and does not make the request slow.
    pub(super) async fn paced(&mut self) -> Result<(), Status> {
        if self.pace.wait_ms > 0 {
            self.began += Duration::from_millis(self.pace.wait_ms);
            Box::pin(tokio::time::sleep_until(self.began.into())).await;
        }
        if !self.pace.is_refused {
            return Ok(());
        }
        self.end();
        METRICS.tenant_refusals.with_label_values(&["rate"]).inc();
        Err(exhausted())
    }

    pub(super) fn share(&self, cost: u64) -> Share {
        Share { flow: self.flow, cost }
    }

    pub(super) fn count_bytes(&self, bytes: usize) {
        // One task has the request at a time.
        self.bytes.store(self.bytes.load(Relaxed) + bytes as u64, Relaxed);
    }

    /// The answer exists, or its stream begins. Returns how long that took.
    pub(super) fn end(&self) -> Duration {
        let took = self.began.elapsed();
        self.took_us.store((took.as_micros() as u64).max(1), Relaxed);
        took
    }

    /// Passes on the result of a wait before the request's own work. An error ends the request.
    pub(super) fn waited<T>(&self, result: Result<T, Status>) -> Result<T, Status> {
        result.inspect_err(|refusal| self.end_early(refusal.message()))
    }

    fn end_early(&self, error: &str) {
        if slow::is_slow_answer(self.end()) && slow::may_write() {
            let stage = stages::of_write(self.began, Stage::Other);
            slow::answered(self.began, stage, self.who(), self.method, Sizes::UNKNOWN, "", Some(error));
        }
    }

    /// Proposes the request in its turn, if the quotas have room for it.
    pub(super) fn propose(
        &self,
        node: &Node,
        request: InternalRaftRequest,
    ) -> impl Future<Output = Result<Applied, Status>> + Send {
        let command = Command::of(&request).expect("services propose what is applied");
        let entry = audit::Entry::begin(self.who(), self.method, command);
        // A stranger must not be able to raise an alarm, or to fill the log with requests that will be refused.
        let permitted = node.permit(&self.caller, |auth, by| auth.may_propose(by, &request));
        let reserved = permitted.map_err(Status::from).and_then(|()| node.reserve(&self.caller, command));
        let share = self.share(cost::of_write(command, || node.local_view()));
        let within_quota = node.check_quota(&request);
        let mut encoded = node.encode(&self.caller, request);
        async move {
            let mut entry = entry?;
            if let Some(entry) = &mut entry {
                node.audit_lease_keys(entry).await;
            }
            let mut answer = async {
                let _reserved = reserved?;
                within_quota.await?;
                Ok::<_, Status>(node.propose_in_turn(encoded.as_mut().map_err(|error| *error)?, share).await?)
            }
            .await;
            if let Some(entry) = &mut entry {
                entry.end(answer.as_ref().ok(), answer.as_ref().map_or_else(Status::message, |_| audit::OK));
            }
            if let Ok(Applied::Deferred(deferred)) = answer {
                answer = Box::pin(node.read_deferred(self.flow, deferred)).await.map_err(Status::from);
            }
            if let Ok(encoded) = &encoded {
                self.count_bytes(encoded.data.len() + answer.as_ref().map_or(0, Applied::encoded_len));
                self.proposed(node, &encoded.data, &answer);
            }
            answer.map_err(|refusal| self.refused(node, encoded.ok(), entry.is_some(), refusal))
        }
    }

    /// Reports a write that was denied, and says what is unreadable if its answer is lost.
    fn refused(&self, node: &Node, encoded: Option<Encoded>, is_audited: bool, refusal: Status) -> Status {
        let shown =
            || encoded.map(|entry| text(&schema::ETCDSERVERPB_INTERNALRAFTREQUEST, &entry.data)).unwrap_or_default();
        match EtcdError::from_message(refusal.message()) {
            Some(error @ (EtcdError::PermissionDenied | EtcdError::UserEmpty | EtcdError::UserNotFound)) => {
                let report = if is_audited { denied::report_audited } else { denied::report };
                report(&self.caller, self.account.as_ref(), self.method, error, shown);
                refusal
            }
            Some(error @ EtcdError::AnswerLost) => {
                let details = format!("{error}: {}", node.local_view().lost());
                damage::revealed(node, &self.caller, damage::concealed(error.message(), details))
            }
            _ => refusal,
        }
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
        let took = self.end();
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
            slow::applied(took, stage, self.who(), prefix, &outcome);
        }
        if is_slow_answer {
            let (request, error) = (&outcome.request, outcome.error.as_deref());
            slow::answered(self.began, stage, self.who(), self.method, sizes, request, error);
        }
    }

    /// Reports a write that took long. `entry` is the data of its log entry.
    fn proposed(&self, node: &Node, entry: &Bytes, answer: &Result<Applied, Status>) {
        if !slow::is_slow_answer(self.end()) || !slow::may_write() {
            return;
        }
        let has_peers = node.membership().voters().count() > 1;
        let stage = stages::of_write(self.began, if has_peers { Stage::Quorum } else { Stage::Other });
        let mut sizes = Sizes::UNKNOWN;
        let error = answer.as_ref().err().map(Status::message);
        let request = InternalRaftRequest::decode(entry.clone()).unwrap_or_default();
        let (message, bytes) = match &request {
            InternalRaftRequest { put: Some(put), .. } => (&schema::ETCDSERVERPB_PUTREQUEST, put.encode_to_vec()),
            InternalRaftRequest { delete_range: Some(delete), .. } => {
                (&schema::ETCDSERVERPB_DELETERANGEREQUEST, delete.encode_to_vec())
            }
            InternalRaftRequest { txn: Some(txn), .. } => (&schema::ETCDSERVERPB_TXNREQUEST, txn.encode_to_vec()),
            // As in etcd, nothing is said about a compaction or a lease.
            _ => return slow::answered(self.began, stage, self.who(), self.method, sizes, "", error),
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
        slow::answered(self.began, stage, self.who(), self.method, sizes, &text(message, &bytes), error);
    }

    fn who(&self) -> Who<'_> {
        self.caller.who(self.account.as_ref())
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        if self.took_us.load(Relaxed) == 0 {
            self.end_early("the client has given up");
        }
        let (bytes, time_us) = (self.bytes.load(Relaxed), self.took_us.load(Relaxed));
        load::count(self.who(), self.first_key.as_deref(), Load { requests: 1, bytes, time_us, watch_events: 0 });
    }
}
