//! Memory budgets for the reads of all clients, and estimates of what a request needs.
//!
//! There are four independent pools, so that one kind of read cannot exhaust the memory of another:
//!
//! * `buffered`: the gathered rows of long answers, as the file has them. No request waits for this pool: without it,
//!   an answer gathers few rows at a time.
//! * `whole`: the answers of txns, and of deletions that return the deleted pairs. One that is larger than its permit
//!   is not held as a whole, but sent in chunks.
//! * `single_key`: answers that concern only one key. They need a permit only on a connection with many open
//!   requests.
//! * `selections`: memory for selecting the rows of a range. It holds the revision of each row, and what is needed
//!   to sort and filter the rows.
//!
//! Before a request starts, it acquires all the memory that it needs from a pool in one step. It never waits for a
//! pool from which it holds memory already. So requests cannot deadlock. Waiting requests take turns by caller.
//! One that waits for longer than the request timeout is refused.
//!
//! Long ranges are not assembled in memory. The server selects the rows, then unpacks them into chunks, as
//! fast as the client reads.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::range;
use lockstep_core::member::fair::{Flow, work};
use lockstep_core::mvcc::read::Error;
use lockstep_core::mvcc::{Size, View};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use tonic::Status;

use crate::connection::limits::{Account, Expected, exhausted};
use crate::pool::turns::{Held, Turns};

/// The size of each pool.
const POOL_BYTES: u64 = 256 << 20;
/// An amount up to this size needs no permit, because every open request takes about as much memory anyway.
pub(crate) const FREE_BYTES: u64 = 64 << 10;
/// An answer up to this size is charged to its connection only when it exists.
const UNEXPECTED_BYTES: u64 = 1 << 10;
/// Memory for a selected row of which only the revision is remembered.
const REVISION_BYTES: u64 = 16;
/// Memory for a selected row whose metadata is needed for sorting or filtering.
const SORTED_ROW_BYTES: u64 = 96;
/// A page up to this size is taken to be full, because counting the rest of a list takes longer than reading it.
const PAGE_ROWS: usize = 16_384;
/// So many long answers at a time are unpacked by the threads of their connections, which saves two wake-ups for each
/// chunk. The others take turns on the blocking pool, so that they do not delay short requests.
const INLINE_ANSWERS: u64 = 2;
/// An answer that is held whole takes twice its size, because it is in memory as a message and in its encoded form.
const WHOLE_FACTOR: u64 = 2;

/// The four memory pools.
pub struct Budget {
    buffered: Turns,
    whole: Turns,
    single_key: Turns,
    selections: Turns,
    inline_answers: Turns,
    /// How long a request waits for memory before it is refused.
    limit: Duration,
}

/// Memory acquired from a pool, released on drop. Empty if the amount is so small that it needs no permit.
#[derive(Debug, Default)]
pub struct Permit(Option<Box<Held>>, Option<Expected>);

impl Budget {
    pub fn new(limit: Duration) -> Arc<Budget> {
        let pool = || Turns::new(POOL_BYTES);
        let inline_answers = Turns::new(INLINE_ANSWERS);
        Arc::new(Budget {
            buffered: pool(),
            whole: pool(),
            single_key: pool(),
            selections: pool(),
            inline_answers,
            limit,
        })
    }

    /// See [`INLINE_ANSWERS`].
    pub(super) fn inline_turn(&self) -> Option<Held> {
        self.inline_answers.try_take(1)
    }

    /// Acquires memory for the rows of a long answer; `None` if the pool is exhausted.
    pub(crate) fn buffered(&self, bytes: usize) -> Option<Permit> {
        Some(Permit(Some(self.buffered.try_take(bytes as u64)?.into()), None))
    }

    /// Acquires memory for an answer of `bytes` bytes that is held whole. If the pool is too small for the answer,
    /// this acquires the whole pool.
    pub async fn whole(&self, flow: Flow, bytes: u64) -> Result<Permit, Status> {
        self.acquire(flow, &self.whole, bytes.saturating_mul(WHOLE_FACTOR)).await
    }

    /// Acquires memory for an answer with these rows. Answers with one key have their own pool, so they do not wait
    /// for long answers.
    pub(super) async fn answer(&self, flow: Flow, rows: Size, account: Option<&Account>) -> Result<Permit, Status> {
        let (pool, bytes) = (if rows.keys > 1 { &self.whole } else { &self.single_key }, work::memory_bytes(rows));
        Ok(self.acquire(flow, pool, bytes.saturating_mul(WHOLE_FACTOR)).await?.or_expected(bytes, account).await)
    }

    /// Acquires memory for selecting the rows of a range; see [`selecting_bytes`].
    pub async fn selections(&self, flow: Flow, bytes: u64) -> Result<Permit, Status> {
        self.acquire(flow, &self.selections, bytes).await
    }

    async fn acquire(&self, flow: Flow, pool: &Turns, bytes: u64) -> Result<Permit, Status> {
        if bytes <= FREE_BYTES {
            return Ok(Permit::default());
        }
        let held = tokio::time::timeout(self.limit, pool.take(flow, bytes, bytes.min(POOL_BYTES)));
        Ok(Permit(Some(Box::new(Box::pin(held).await.map_err(|_| exhausted())?)), None))
    }
}

impl Permit {
    /// An answer of `bytes` that needs no memory of a pool counts as unread from now on. Otherwise thousands of
    /// requests of a client could begin before the first of their answers is charged.
    async fn or_expected(mut self, bytes: u64, account: Option<&Account>) -> Permit {
        if let Some(account) = account.filter(|_| self.is_empty() && bytes > UNEXPECTED_BYTES) {
            self.1 = Some(account.expect(bytes as usize).await);
        }
        self
    }

    /// Releases everything except the memory for this number of selected rows, of which only the revisions are
    /// remembered.
    pub(crate) fn shrink_to_rows(&mut self, rows: usize) {
        self.shrink_to(rows as u64 * REVISION_BYTES);
    }

    /// Releases everything except the memory for `bytes` bytes.
    pub(crate) fn shrink_to(&mut self, bytes: u64) {
        if let Some(permit) = &mut self.0 {
            permit.shrink_to(bytes);
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |held| held.units)
    }

    /// The size of the rows that an answer may hold as a whole. One row of `row_bytes` needs no permit.
    pub(super) fn whole_bytes(&self, row_bytes: usize) -> u64 {
        (self.bytes() / WHOLE_FACTOR + FREE_BYTES).saturating_add(row_bytes as u64)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

/// Whether [`selecting_bytes`] needs no look at the store.
pub(crate) fn is_page(req: &RangeRequest) -> bool {
    range::rows_wanted(req) <= PAGE_ROWS && !range::is_sorted_by_value(req)
}

/// Estimates the memory for selecting the rows of a range.
pub(crate) fn selecting_bytes(view: &View, req: &RangeRequest) -> Result<u64, Error> {
    if req.count_only || req.range_end.is_empty() {
        return Ok(0);
    }
    let rows = match range::rows_wanted(req) {
        page @ ..=PAGE_ROWS => page,
        wanted => view.locate(&req.key, &req.range_end, req.revision, 0)?.1.min(wanted),
    } as u64;
    if range::is_in_store_order(req) {
        return Ok(rows * REVISION_BYTES);
    }
    let values =
        if range::is_sorted_by_value(req) { rows_bytes(view, req).min(range::SORTED_VALUES_BYTES as u64) } else { 0 };
    Ok(rows * SORTED_ROW_BYTES + values)
}

/// Whether a txn may need so much memory that [`work::of_answer`] is worthwhile. Most txns read only one key,
/// and need little memory.
pub(crate) fn txn_may_be_long(req: &TxnRequest) -> bool {
    fn reads(ops: &[RequestOp]) -> usize {
        ops.iter().fold(0, |sum, op| {
            sum.saturating_add(match &op.request {
                Some(Request::RequestRange(r)) if r.count_only && r.range_end.is_empty() => 0,
                Some(Request::RequestRange(r)) if r.range_end.is_empty() => 1,
                Some(Request::RequestPut(r)) => usize::from(r.prev_kv),
                Some(Request::RequestDeleteRange(r)) if !r.prev_kv => 0,
                Some(Request::RequestDeleteRange(r)) if r.range_end.is_empty() => 1,
                None => 0,
                Some(_) => usize::MAX,
            })
        })
    }
    reads(&req.success) > 1 || reads(&req.failure) > 1
}

/// The size of the rows that a range reads.
pub(crate) fn rows_bytes(view: &View, req: &RangeRequest) -> u64 {
    work::of_answer(view, Command::Range(req), work::Limits::DEFAULT).map_or(POOL_BYTES, work::memory_bytes)
}
