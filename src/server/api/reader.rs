//! The reads of a request that may take long or need much memory. They run on the blocking pool, in their caller's
//! turn and within the memory budgets.

use std::sync::Arc;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::{Deferred, kv, txn};
use lockstep_core::member::fair::work::{self, Excess};
use lockstep_core::member::fair::{Flow, cost};
use lockstep_core::mvcc::read::{Error as StoreError, Overtaken};
use lockstep_core::mvcc::{View, read_newest};
use lockstep_host::os::cached_reads;
use lockstep_proto::etcdserverpb as pb;
use parking_lot::Mutex;
use tonic::Status;

use super::budget::{self, Budget, Permit};
use super::chunked_range::{LongAnswer, check_length};
use super::held_view::HeldView;
use super::{status, store_status};
use crate::connection::limits::Account;
use crate::node::{Clearance, Node};
use crate::pool::blocking::{Share, run_in_turn};

#[derive(Clone)]
pub struct Reader {
    pub(super) node: Arc<Node>,
    pub(super) budget: Arc<Budget>,
    pub(super) flow: Flow,
    pub(super) clearance: Clearance,
}

impl Reader {
    /// Reads a few rows: on this thread, unless that would wait for the disk.
    pub(crate) async fn few<T: Send + 'static>(
        &self,
        view: Arc<View>,
        read: impl Fn(&Arc<View>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Status> {
        match cached_reads::only(|| read_from(&self.node, self.clearance, view.clone(), &read)) {
            Some(result) => result.map_err(store_status),
            None => self.read(cost::REQUEST, view, read).await?.map_err(store_status),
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

    pub(super) fn newest(&self) -> Arc<View> {
        self.node.newest(self.clearance)
    }

    pub(super) fn hold(&self, view: Arc<View>) -> HeldView {
        HeldView::new(self.node.clone(), self.clearance, view)
    }

    /// Checks a txn against the limits on work, and acquires the memory for its answer. The store may change until
    /// the txn is carried out; an answer that has outgrown its permit is sent in chunks.
    pub(super) async fn admit(
        &self,
        account: Option<&Account>,
        request: Arc<pb::TxnRequest>,
    ) -> Result<Permit, Status> {
        let cost = cost::of_reads(&self.newest(), Command::Txn(&request));
        let examine = move |reader: &Reader| {
            let (view, command) = (reader.newest(), Command::Txn(&request));
            let rows = work::of_answer(&view, command).map_err(excess_status)?;
            check_length(rows.bytes)?;
            if !txn::is_readonly(&request) && txn::depends_on_rows(&request) {
                work::check_applied(&view, command, reader.node.max_request_bytes).map_err(excess_status)?;
                let read = |view: &Arc<View>| txn::check_readable(&**view, &request);
                read_from(&reader.node, reader.clearance, view, read).map_err(kv_status)?;
            }
            Ok::<_, Status>(rows)
        };
        let rows = self.run(cost, examine).await??;
        self.budget.answer(self.flow, rows, account).await
    }

    /// Acquires the memory for selecting the rows of a range.
    pub(super) async fn selection_permit(
        &self,
        cost: u64,
        view: &Arc<View>,
        request: &pb::RangeRequest,
    ) -> Result<Permit, Status> {
        let request = request.clone();
        let weigh = move |view: &Arc<View>| budget::selecting_bytes(view, &request);
        // An error of `weigh` is ignored, because the read itself reports it.
        let bytes = self.read(cost, view.clone(), weigh).await?.unwrap_or(0);
        self.budget.selections(self.flow, bytes).await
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

    /// Like [`Reader::long_range`], for the answer to another request.
    pub(super) async fn long_answer(&self, answer: Box<Deferred>, permit: Permit) -> Result<LongAnswer, Status> {
        self.run(answer.cost(), move |reader| LongAnswer::deferred(reader, permit, &answer)).await?
    }

    /// Runs [`read_from`] on the blocking pool.
    pub(super) async fn read<T: Send + 'static, E: Overtaken + Send + 'static>(
        &self,
        cost: u64,
        view: Arc<View>,
        read: impl Fn(&Arc<View>) -> Result<T, E> + Send + 'static,
    ) -> Result<Result<T, E>, Status> {
        self.run(cost, move |reader| read_from(&reader.node, reader.clearance, view, read)).await
    }

    pub(super) async fn run<T: Send + 'static>(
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

pub(super) fn kv_status(error: kv::KvError) -> Status {
    match error {
        kv::KvError::Refused(error) => status(error),
        kv::KvError::Overtaken => store_status(StoreError::Overtaken),
        kv::KvError::Storage(error) => store_status(StoreError::Storage(error)),
    }
}
