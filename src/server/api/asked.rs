//! A request on keys or leases while it is being answered: who asks, when it is its turn, and what the logs and the
//! statistics say about it.

use std::borrow::Cow;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::{Response as Applied, alarm};
use lockstep_core::member::driver::admission::Demand;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::{Flow, SMALL_BYTES, cost, work};
use lockstep_core::member::tenants::{Access, Pace, Tenant};
use lockstep_core::mutation;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use lockstep_proto::method::Method;
use lockstep_proto::schema;
use prost::Message;
use tonic::{Response, Status};

use super::damage;
use crate::auth::caller::{Caller, Source};
use crate::auth::denied::Denials;
use crate::connection::limits::{Account, exhausted};
use crate::environment::{self, Observation, observe};
use crate::node::{Clearance, Encoded, Node};
use crate::pool::blocking::Share;
use crate::telemetry::load::Load;
use crate::telemetry::request_text::text;
use crate::telemetry::slow::{Outcome, Sizes};
use crate::telemetry::stages::Stage;
use crate::telemetry::{Telemetry, Who, audit};

pub(super) struct Asked<'a> {
    /// Borrowed, except by a stream. All threads would contend for the count of references.
    telemetry: Cow<'a, Arc<Telemetry>>,
    pub caller: Caller,
    /// The path of the method, such as `/etcdserverpb.KV/Put`.
    method: &'static str,
    pub began: Instant,
    /// When the read from the store began.
    pub reading: OnceLock<Instant>,
    pub account: Option<Account>,
    pub flow: Flow,
    /// Set if the request must wait for the rate of its tenant.
    pace: Option<Box<Pacing>>,
    first_key: Option<Bytes>,
    put_bytes: u64,
    /// Of the request and its answer.
    bytes: AtomicU64,
    /// How long the answer took, once it exists.
    took_us: AtomicU64,
}

/// The rates of a tenant for which a request must still wait.
struct Pacing {
    tenant: Arc<Tenant>,
    paces: Vec<(Access, Pace)>,
    /// Whether the request asks again instead of failing.
    is_patient: bool,
}

impl<'a> Asked<'a> {
    /// Counts the request against the rate of its tenant. The caller must wait for [`Asked::paced`]. A request
    /// without a `command` reads leases.
    pub(super) fn new(
        node: &'a Node,
        caller: Caller,
        method: &'static str,
        source: &impl Source,
        command: Option<Command<'_>>,
    ) -> Asked<'a> {
        Asked::begin(Cow::Borrowed(&node.telemetry), node, caller, method, source, command)
    }

    /// Like [`Asked::new`], for a request whose answer outlives its handler.
    pub(super) fn streamed(
        node: &Node,
        caller: Caller,
        method: &'static str,
        source: &impl Source,
        command: Option<Command<'_>>,
    ) -> Asked<'static> {
        Asked::begin(Cow::Owned(node.telemetry.clone()), node, caller, method, source, command)
    }

    fn begin(
        telemetry: Cow<'a, Arc<Telemetry>>,
        node: &Node,
        caller: Caller,
        method: &'static str,
        source: &impl Source,
        command: Option<Command<'_>>,
    ) -> Asked<'a> {
        let Demand { first_key, puts, put_bytes, accesses } = Demand::of(command);
        // The key is a slice of the whole message, which is not needed once the request is encoded.
        let first_key =
            first_key.map(|key| if put_bytes > SMALL_BYTES { Bytes::copy_from_slice(key) } else { key.clone() });
        let began = environment::now();
        // A lock that has entered its queue must be able to wait in it, and to leave it.
        let is_patient = !puts && source.caller().is_some();
        let limit = |tenant: &Arc<Tenant>| {
            let pace = if is_patient { Tenant::pace_patiently } else { Tenant::pace };
            let paces = accesses.iter().map(|access| (*access, pace(tenant, *access, node.clock.at(began))));
            let paces = Vec::from_iter(paces.filter(|(_, pace)| *pace != Pace::default()));
            (!paces.is_empty()).then(|| Box::new(Pacing { tenant: tenant.clone(), paces, is_patient }))
        };
        let (flow, pace) = node.flow(&caller, source.account(), command, limit);
        let (pace, account) = (pace.flatten(), source.account().cloned());
        observe(|| {
            let longest = pace.iter().flat_map(|pacing| &pacing.paces).map(|(_, pace)| *pace).max();
            let (user, by) = (caller.who(source.account()).user, caller.identity());
            Observation::Paced { user, by, command, weight: flow.weight, pace: longest.unwrap_or_default(), is_patient }
        });
        let (reading, bytes, took_us) = Default::default();
        Asked { telemetry, caller, method, began, reading, account, flow, pace, first_key, put_bytes, bytes, took_us }
    }

    /// The wait is not counted as the request's time: it is no load, and does not make the request slow.
    pub(super) async fn paced(&mut self, node: &Node) -> Result<(), Status> {
        match self.pace.take() {
            None => Ok(()),
            Some(pacing) => Box::pin(self.wait_for_rates(node, *pacing)).await,
        }
    }

    async fn wait_for_rates(&mut self, node: &Node, mut pacing: Pacing) -> Result<(), Status> {
        while let Some(wait_ms) = pacing.paces.iter().map(|(_, pace)| pace.wait_ms).max() {
            self.began += Duration::from_millis(wait_ms);
            tokio::time::sleep_until(self.began.into()).await;
            pacing.paces.retain(|(_, pace)| pace.is_refused);
            if !pacing.is_patient && !pacing.paces.is_empty() {
                self.end();
                self.telemetry.metrics.tenant_refusals.with_label_values(&["rate"]).inc();
                return Err(exhausted());
            }
            for (access, pace) in &mut pacing.paces {
                *pace = pacing.tenant.pace_patiently(*access, node.now());
            }
        }
        Ok(())
    }

    /// Checks the rights for a read. `request` is what the log says about a denial.
    pub(super) fn clear_read(
        &self,
        node: &Node,
        command: Command<'_>,
        request: &(impl Method + Message),
    ) -> Result<Clearance, EtcdError> {
        let cleared = node.clear(&self.caller, |auth, by| auth.may_touch(by, command));
        cleared.map_err(|error| node.users.denials.deny_message(&self.caller, self.account.as_ref(), request, error))
    }

    /// Checks the rights for a write. Each member does so again when it applies the entry.
    pub(super) async fn clear_write(&self, node: &Node, command: Command<'_>) -> Result<Clearance, EtcdError> {
        match self.try_clear(node, command) {
            Ok(clearance) => Ok(clearance),
            Err(error) => Box::pin(self.reconsider(node, command, error)).await,
        }
    }

    fn try_clear(&self, node: &Node, command: Command<'_>) -> Result<Clearance, EtcdError> {
        node.require_user(&self.caller)?;
        let is_unchecked = mutation!(CallsUnchecked) && matches!(command, Command::Compact(_));
        node.clear(&self.caller, |auth, by| if is_unchecked { Ok(()) } else { auth.may_touch(by, command) })
    }

    /// Answers a write as its entry would be answered: with the newest rights, and with alarms before rights.
    async fn reconsider(
        &self,
        node: &Node,
        command: Command<'_>,
        mut error: EtcdError,
    ) -> Result<Clearance, EtcdError> {
        let mut alarm = None;
        if error != EtcdError::UserEmpty && self.first_key.is_some() {
            node.confirm().await.inspect_err(|error| self.end_early(error.message()))?;
            error = match self.try_clear(node, command) {
                Ok(clearance) => return Ok(clearance),
                Err(error) => error,
            };
            alarm = alarm::refusal(&node.raised_alarms(), command);
        }
        self.end();
        node.users
            .denials
            .report_write(&self.caller, self.account.as_ref(), self.method, error, command, &|| shown(command));
        Err(alarm.unwrap_or(error))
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
        if self.telemetry.slow.is_slow_answer(self.end()) && self.telemetry.slow.may_write() {
            let stage = self.telemetry.stages.of_write(self.began, Stage::Other);
            self.answered_slowly(stage, Sizes::UNKNOWN, &Outcome::new(String::new(), Some(error)));
        }
    }

    /// Proposes the request in its turn, if the quotas have room for it. An answer whose rows would take more than
    /// `memory_bytes` stays deferred.
    pub(super) fn propose(
        &self,
        node: &Arc<Node>,
        clearance: Clearance,
        request: InternalRaftRequest,
        memory_bytes: u64,
    ) -> impl Future<Output = Result<Applied, Status>> + Send {
        let command = Command::of(&request).expect("services propose what is applied");
        let entry = self.telemetry.audit.begin_write(self.who(), self.method, command);
        // For a request on keys, the clearance covers all that `may_propose` checks.
        let permitted = match self.first_key {
            Some(_) => Ok(()),
            None => node.permit(&self.caller, |auth, by| auth.may_propose(by, &request)),
        };
        let holds = permitted.map_err(Status::from).and_then(|()| node.reserve(clearance, command));
        let share = self.share(cost::of_write(command, || node.newest(clearance)));
        let size_of = |key: &[u8]| node.newest(clearance).estimate(key, b"", 1);
        let rewritten_bytes = if share.cost > SMALL_BYTES { work::rewritten_bytes(command, &size_of) } else { 0 };
        let within_quota = node.check_quota(&request);
        let mut encoded = node.encode(&self.caller, request);
        if let (Ok(Encoded { id, data, .. }), Some(_)) = (&encoded, &self.first_key) {
            observe(|| Observation::Weighed {
                id: *id,
                entry: data,
                fits: holds.is_ok(),
                cost: share.cost,
                rewritten_bytes,
            });
        }
        async move {
            let mut entry = entry?;
            if let Some(entry) = &mut entry {
                node.audit_lease_keys(&self.caller, entry).await;
            }
            let mut answer = async {
                let mut holds = holds?;
                within_quota.await?;
                let encoded = encoded.as_mut().map_err(|error| *error)?;
                if rewritten_bytes > SMALL_BYTES {
                    holds.rewriting = Some(Box::pin(node.rewrite(clearance, self.flow, rewritten_bytes)).await?.into());
                }
                Ok::<_, Status>(node.propose_in_turn(encoded, share, holds).await?)
            }
            .await;
            if let Some(entry) = &mut entry {
                entry.end(answer.as_ref().ok(), answer.as_ref().map_or_else(Status::message, |_| audit::OK));
            }
            if let Ok(Applied::Deferred(deferred)) = answer {
                answer = Box::pin(node.read_deferred(self.flow, deferred, memory_bytes)).await.map_err(Status::from);
            }
            if let Ok(encoded) = &encoded {
                self.count_bytes(encoded.data.len() + answer.as_ref().map_or(0, Applied::encoded_len));
                self.proposed(node, &encoded.data, &answer);
            }
            answer.map_err(|refusal| self.refused(node, clearance, encoded.ok(), entry.is_some(), refusal))
        }
    }

    /// Reports a write that was denied, and says what is unreadable if its answer is lost.
    fn refused(
        &self,
        node: &Node,
        clearance: Clearance,
        encoded: Option<Encoded>,
        is_audited: bool,
        refusal: Status,
    ) -> Status {
        let shown = || {
            encoded
                .as_ref()
                .map(|entry| text(&schema::ETCDSERVERPB_INTERNALRAFTREQUEST, &entry.data))
                .unwrap_or_default()
        };
        match EtcdError::from_message(refusal.message()) {
            Some(error @ (EtcdError::PermissionDenied | EtcdError::UserEmpty | EtcdError::UserNotFound)) => {
                let report = if is_audited { Denials::report_audited } else { Denials::report };
                report(&node.users.denials, &self.caller, self.account.as_ref(), self.method, error, &shown);
                refusal
            }
            Some(error @ EtcdError::AnswerLost) => {
                let details = format!("{error}: {}", node.newest(clearance).lost());
                damage::revealed(node, &self.caller, damage::concealed(error.message(), details))
            }
            _ => refusal,
        }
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
    pub(super) fn read_txn(&self, request: &pb::TxnRequest, answer_bytes: Result<usize, &Status>) {
        self.read("read-only txn ", answer_bytes, |outcome, sizes| {
            outcome.request = text(&schema::ETCDSERVERPB_TXNREQUEST, &request.encode_to_vec());
            sizes.request = (0, request.encoded_len() as i64);
            if let Ok(bytes) = answer_bytes {
                outcome.response = format!("size:{bytes}");
                sizes.response = (0, bytes as i64);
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
        let (is_slow_apply, is_slow_answer) =
            (self.telemetry.slow.is_slow_apply(took), self.telemetry.slow.is_slow_answer(took));
        if is_slow_apply {
            self.telemetry.metrics.slow_apply.inc();
        }
        if !(is_slow_apply || is_slow_answer) || !self.telemetry.slow.may_write() {
            return;
        }
        let (mut outcome, mut sizes) = (Outcome::default(), Sizes::UNKNOWN);
        describe(&mut outcome, &mut sizes);
        outcome.error = answer.err().map(|status| status.message().to_owned());
        let stage = self.telemetry.stages.of_read(self.began, self.reading.get().copied());
        if is_slow_apply {
            self.telemetry.slow.applied(took, stage, self.who(), prefix, &outcome);
        }
        if is_slow_answer {
            self.answered_slowly(stage, sizes, &outcome);
        }
    }

    /// Reports a write that took long. `entry` is the data of its log entry.
    fn proposed(&self, node: &Node, entry: &Bytes, answer: &Result<Applied, Status>) {
        if !self.telemetry.slow.is_slow_answer(self.end()) || !self.telemetry.slow.may_write() {
            return;
        }
        let has_peers = node.membership().voters().count() > 1;
        let stage = self.telemetry.stages.of_write(self.began, if has_peers { Stage::Quorum } else { Stage::Other });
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
            _ => return self.answered_slowly(stage, sizes, &Outcome::new(String::new(), error)),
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
        self.answered_slowly(stage, sizes, &Outcome::new(text(message, &bytes), error));
    }

    fn answered_slowly(&self, stage: Stage, sizes: Sizes, outcome: &Outcome) {
        self.telemetry.slow.answered(self.began, stage, self.who(), self.method, sizes, outcome);
    }

    fn who(&self) -> Who<'_> {
        self.caller.who(self.account.as_ref())
    }
}

/// A write as the log shows its entry.
fn shown(command: Command<'_>) -> String {
    let mut entry = InternalRaftRequest::default();
    match command {
        Command::Put(put) => entry.put = Some(put.clone()),
        Command::DeleteRange(delete) => entry.delete_range = Some(delete.clone()),
        Command::Txn(txn) => entry.txn = Some(txn.clone()),
        Command::Compact(compaction) => entry.compaction = Some(*compaction),
        _ => {}
    }
    text(&schema::ETCDSERVERPB_INTERNALRAFTREQUEST, &entry.encode_to_vec())
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        if self.took_us.load(Relaxed) == 0 {
            self.end_early("the client has given up");
        }
        let (bytes, time_us) = (self.bytes.load(Relaxed), self.took_us.load(Relaxed));
        self.telemetry.load.count(
            self.who(),
            self.first_key.as_deref(),
            Load { requests: 1, bytes, time_us, written_bytes: self.put_bytes, ..Load::default() },
        );
    }
}
