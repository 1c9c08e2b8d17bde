//! The reads of a request that may take long or need much memory. They run on the blocking pool, in their caller's
//! turn and within the memory budgets.

use std::convert::identity;
use std::sync::Arc;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::outline::Rows;
use lockstep_core::member::apply::{Deferred, kv, txn};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::work::{self, Excess};
use lockstep_core::member::fair::{Flow, cost};
use lockstep_core::mvcc::read::{Error as StoreError, Overtaken};
use lockstep_core::mvcc::{View, read_newest};
use lockstep_host::os::cached_reads;
use lockstep_proto::etcdserverpb as pb;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;
use tonic::Status;

use super::budget::{self, Budget, Permit};
use super::chunked_range::{LongAnswer, check_length};
use super::held_view::{FOR_READS, FOR_WRITES, HeldView};
use super::{status, store_status};
use crate::connection::limits::Account;
use crate::node::{Clearance, Node};
use crate::pool::blocking::{Share, run_in_turn};
use crate::pool::turns::{Held, Turns};

#[derive(Clone)]
pub(crate) struct Reader {
    pub(super) node: Arc<Node>,
    pub(super) budget: Arc<Budget>,
    /// See [`Account::buffered`].
    pub(super) buffered: Option<Turns>,
    pub(super) flow: Flow,
    pub(super) clearance: Clearance,
}

/// The answer to a read-only txn.
pub(super) enum TxnAnswer {
    Whole(pb::TxnResponse, Permit),
    Long(LongAnswer),
}

impl TxnAnswer {
    pub(super) fn bytes(&self) -> usize {
        match self {
            TxnAnswer::Whole(response, _) => response.encoded_len(),
            TxnAnswer::Long(answer) => answer.bytes(),
        }
    }
}

/// Memory for gathering rows: of the member, and of the connection.
pub(super) struct GatherRoom {
    pub(super) bytes: usize,
    of_member: Permit,
    of_connection: Option<Held>,
}

impl GatherRoom {
    /// Gathers the next rows, and gives back the memory that they do not take.
    pub(super) fn gather(mut self, rows: &mut Rows, view: &View) -> Result<(), StoreError> {
        rows.gather(view, self.bytes, |used| {
            self.of_member.shrink_to(used as u64);
            self.of_connection.iter_mut().for_each(|held| held.shrink_to(used as u64));
            self
        })
    }
}

impl Reader {
    /// As much as there is of the memory in which these rows want to be gathered.
    pub(super) fn room_for(&self, rows: &Rows) -> Option<GatherRoom> {
        let take = |bytes: usize| {
            let of_connection = match &self.buffered {
                Some(buffered) => Some(buffered.try_take(bytes as u64)?),
                None => None,
            };
            Some(GatherRoom { bytes, of_member: self.budget.buffered(bytes)?, of_connection })
        };
        let wanted = rows.wanted_bytes()?;
        [wanted, wanted / 2, wanted / 8].into_iter().find_map(take)
    }

    /// Reads a few rows: on this thread, unless that would wait for the disk.
    pub(crate) async fn few<T: Send + 'static>(
        &self,
        view: Arc<View>,
        read: impl Fn(&Arc<View>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Status> {
        match cached_reads::only(|| read_from(&self.node, self.clearance, view.clone(), &read)) {
            Some(result) if !result.as_ref().is_err_and(Overtaken::is_unreadable) => result.map_err(store_status),
            _ => self.read(cost::REQUEST, view, read).await?.map_err(store_status),
        }
    }

    /// Reads what may take much memory, for which the permit is. `weigh` estimates its size.
    pub(crate) async fn whole<T: Send + 'static>(
        &self,
        view: Arc<View>,
        weigh: impl Fn(&Arc<View>) -> u64 + Send + 'static,
        read: impl Fn(&Arc<View>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<(T, Permit), Status> {
        let bytes = self.run(cost::REQUEST, move |reader| weigh(&reader.newest())).await?;
        check_length(bytes)?;
        let permit = self.budget.whole(self.flow, bytes).await?;
        Ok((self.read(bytes, view, read).await?.map_err(store_status)?, permit))
    }

    fn newest(&self) -> Arc<View> {
        self.node.newest(self.clearance)
    }

    pub(super) fn hold(&self, view: Arc<View>) -> HeldView {
        HeldView::new(self.node.clone(), self.clearance, view, FOR_READS)
    }

    /// Checks a txn against the limits on work, and acquires the memory for its answer. The store may change until
    /// the txn is carried out; an answer that has outgrown its permit is sent in chunks.
    pub(super) async fn admit(
        &self,
        account: Option<&Account>,
        request: Arc<pb::TxnRequest>,
    ) -> Result<Permit, Status> {
        let cost = cost::of_reads(&self.newest(), Command::Txn(&request));
        let (limits, max_request_bytes) = (self.node.txn_limits, self.node.max_request_bytes);
        let examine = move |view: &Arc<View>| {
            let (command, reads) =
                (Command::Txn(&request), !txn::is_readonly(&request) && txn::depends_on_rows(&request));
            let rows = work::of_answer(view, command, limits).map_err(excess_status).and_then(|rows| {
                check_length(rows.bytes).or_else(|_| check_length(work::returned_bytes(view, command)))?;
                if reads {
                    work::check_applied(view, command, limits, max_request_bytes).map_err(excess_status)?;
                }
                Ok(rows)
            });
            if reads && rows.is_ok() {
                txn::check_readable(&**view, &request)?;
            }
            Ok::<_, kv::KvError>(rows)
        };
        let rows = self.read(cost, self.newest(), examine).await?.map_err(kv_status)??;
        self.budget.answer(self.flow, rows, account).await
    }

    /// Acquires the memory for selecting the rows of a range.
    pub(super) async fn selection_permit(
        &self,
        cost: u64,
        view: &Arc<View>,
        request: &pb::RangeRequest,
    ) -> Result<Permit, Status> {
        let bytes = if budget::is_page(request) {
            budget::selecting_bytes(view, request)
        } else {
            let request = request.clone();
            self.read(cost, view.clone(), move |view| budget::selecting_bytes(view, &request)).await?
        };
        // The read itself reports an error.
        self.budget.selections(self.flow, bytes.unwrap_or(0)).await
    }

    /// The answer to a range, as a body that is read and sent in chunks.
    pub(super) async fn long_range(
        &self,
        cost: u64,
        view: Arc<View>,
        request: pb::RangeRequest,
    ) -> Result<LongAnswer, Status> {
        let (reader, permit) = (self.clone(), Mutex::new(Some(self.selection_permit(cost, &view, &request).await?)));
        let prepare = move |view: &Arc<View>| {
            // If a compaction overtakes the first attempt, this closure is called again. The first call has used up
            // the permit, so later calls continue without one.
            LongAnswer::prepare(&reader, permit.lock().take().unwrap_or_default(), view.clone(), request.clone())
        };
        self.read(cost, view, prepare).await?.map_err(store_status)?
    }

    /// Like [`Reader::long_range`], for the answer to a write.
    pub(super) async fn long_answer(&self, answer: Box<Deferred>, mut permit: Permit) -> Result<LongAnswer, Status> {
        // This view has all rows of the answer, and unlike the answer's own views it delays no compaction.
        let view = HeldView::new(self.node.clone(), self.clearance, self.newest(), FOR_WRITES);
        let cost = answer.cost();
        let made = self.run(cost, move |reader| LongAnswer::deferred(reader, view, &mut permit, &answer, answer_lost));
        made.await?.map_err(store_status).flatten().map_err(answer_lost)
    }

    /// Answers a read-only txn, in chunks if its rows take more than `memory_bytes`.
    pub(super) async fn txn(
        &self,
        view: Arc<View>,
        request: Arc<pb::TxnRequest>,
        permit: Permit,
        memory_bytes: u64,
    ) -> Result<TxnAnswer, Status> {
        // The job holds the permit, because it goes on when its client leaves.
        let (reader, cost, permit) = (self.clone(), cost::of_reads(&view, Command::Txn(&request)), Mutex::new(permit));
        let read = move |view: &Arc<View>| {
            let (fits, permit) = (|rows| work::memory_bytes(rows) <= memory_bytes, &mut *permit.lock());
            if !budget::txn_may_be_long(&request)
                || work::of_answer(view, Command::Txn(&request), reader.node.txn_limits).is_ok_and(fits)
            {
                let (response, operations) = txn::txn_readonly_counted(&**view, &request)?;
                return Ok((Ok(TxnAnswer::Whole(response, std::mem::take(permit))), operations));
            }
            let (deferred, operations) = txn::txn_deferred(view, &request)?;
            let answer = LongAnswer::deferred(&reader, reader.hold(view.clone()), permit, &deferred, identity)?;
            Ok((answer.map(TxnAnswer::Long), operations))
        };
        let (answer, operations) = self.read(cost, view, read).await?.map_err(kv_status)?;
        self.node.telemetry.metrics.operations(operations);
        answer
    }

    /// Runs [`read_from`] on the blocking pool. If that meets damage, it is repeated when a peer has sent the rows.
    pub(super) async fn read<T: Send + 'static, E: Overtaken + Send + 'static>(
        &self,
        cost: u64,
        view: Arc<View>,
        read: impl Fn(&Arc<View>) -> Result<T, E> + Send + 'static,
    ) -> Result<Result<T, E>, Status> {
        let (mut job, mut deadline) = ((view, read), None);
        loop {
            let progress = self.node.mending.progress();
            // The view is kept only for another attempt.
            let attempt = move |reader: &Reader| {
                let result = read_from(&reader.node, reader.clearance, job.0.clone(), &job.1);
                (result.as_ref().is_err_and(E::is_unreadable).then_some(job), result)
            };
            let (again, result) = self.run(cost, attempt).await?;
            let Some(again) = again else { return Ok(result) };
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + self.node.request_timeout);
            if !self.node.mending.wait(progress, deadline).await {
                return Ok(result);
            }
            job = again;
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        cost: u64,
        work: impl FnOnce(&Reader) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let reader = self.clone();
        let running = run_in_turn(Share { flow: self.flow, cost }, move || work(&reader));
        running.await.map_err(|e| Status::internal(format!("the read did not complete: {e}")))
    }
}

/// Reads from `view`. Whenever a compaction overtakes the read, it is repeated on a newer view.
pub(super) fn read_from<T, E: Overtaken>(
    node: &Node,
    clearance: Clearance,
    view: Arc<View>,
    read: impl Fn(&Arc<View>) -> Result<T, E>,
) -> Result<T, E> {
    let mut first = Some(view);
    read_newest(|| first.take().unwrap_or_else(|| node.newest(clearance)), read)
}

pub(super) fn excess_status(excess: Excess) -> Status {
    Status::invalid_argument(excess.to_string())
}

fn kv_status(error: kv::KvError) -> Status {
    match error {
        kv::KvError::Refused(error) => status(error),
        kv::KvError::Overtaken => store_status(StoreError::Overtaken),
        kv::KvError::Storage(error) => store_status(StoreError::Storage(error)),
    }
}

/// The error for a write that was applied, although its answer cannot be sent.
fn answer_lost(cause: Status) -> Status {
    Status::data_loss(format!("{}: {}", EtcdError::AnswerLost, cause.message()))
}
