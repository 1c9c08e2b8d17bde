//! `etcdserverpb.KV`: reads from a view, writes through the log.

use std::convert::identity;
use std::sync::Arc;
use std::time::Instant;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::outline::Rows;
use lockstep_core::member::apply::range::Selection;
use lockstep_core::member::apply::{Response as Applied, kv, range, txn};
use lockstep_core::member::check;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::{SMALL_BYTES, cost, work};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Overtaken;
use lockstep_core::tunable::Tunable;
use lockstep_host::os::cached_reads;
use lockstep_proto::etcdserverpb::request_op::Request as Op;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest, kv_server};
use prost::Message;
use tonic::{Request, Response, Status};

use super::asked::Asked;
use super::budget::{self, Budget, Permit};
use super::chunked_range::LongAnswer;
use super::damage::revealed;
use super::range_stream::RangeMessages;
use super::reader::{Reader, TxnAnswer, excess_status, read_from};
use super::{status, store_status};
use crate::auth::caller::{Caller, Source};
use crate::connection::limits::Account;
use crate::node::{Clearance, Consistency, Node, Sealed};
use crate::pool::blocking::run_in_turn;
use crate::telemetry::metrics::requests;
use crate::telemetry::traces::{Span, requests as spans};

pub(crate) struct Kv {
    pub node: Arc<Node>,
    pub max_txn_ops: usize,
    /// Bounds the memory of long answers.
    pub budget: Arc<Budget>,
}

/// A read of at most this many keys is tried first on the thread that serves the connection.
const SHORT_RANGE_KEYS: i64 = 1_000;
/// A range of a higher cost is read on the blocking pool. So is a key with more bytes, and a read that needs the disk.
const SHORT_RANGE_BYTES: Tunable = Tunable::new(256 << 10, 300);

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl kv_server::Kv for Kv {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Answer<pb::RangeResponse> {
        let (source, request) = taken_apart(request);
        self.answer_range(&source, request).await
    }

    /// A [`LongAnswer`] takes its place.
    type RangeStreamStream = tokio_stream::Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(&self, request: Request<pb::RangeRequest>) -> Answer<Self::RangeStreamStream> {
        let caller = self.node.admit(&request).await?;
        let (ref source, request) = taken_apart(request);
        let mut asked =
            Asked::streamed(&self.node, caller, "/etcdserverpb.KV/RangeStream", source, Some(Command::Range(&request)));
        asked.paced(&self.node).await?;
        check::range_stream(&request).map_err(status)?;
        let span = spans::range("range_streaming", &request);
        let view = asked.waited(self.view(request.serializable, &span).await)?;
        let reader = self.reader(&asked, asked.clear_read(&self.node, Command::Range(&request), &request)?);
        let view = view.open(reader.clearance);
        self.node.telemetry.metrics.ranged();
        let cost = cost::of_ranges(&view, [&request]);
        let mut permit = asked.waited(reader.selection_permit(cost, &view, &request).await)?;
        let select = {
            let request = request.clone();
            move |view: &Arc<View>| Ok((range::select(view, &request)?, view.clone()))
        };
        let (Selection { revisions, more, count, rev }, view) =
            reader.read(cost, view, select).await?.map_err(store_status)?;
        permit.shrink_to_rows(revisions.len());
        asked.end();
        let last = pb::RangeResponse { header: self.node.header(rev), more, count, kvs: Vec::new() };
        let messages = RangeMessages::new(asked, Rows::of_range(request, revisions), last, self.node.max_request_bytes);
        let answer = LongAnswer::of_source(&reader, reader.hold(view), messages, permit, identity);
        Ok(answer.in_place_of(tokio_stream::empty()))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Answer<pb::PutResponse> {
        let (source, request) = taken_apart(request);
        self.answer_put(&source, request).await
    }

    async fn delete_range(&self, request: Request<pb::DeleteRangeRequest>) -> Answer<pb::DeleteRangeResponse> {
        let (source, request) = taken_apart(request);
        self.answer_delete_range(&source, request).await
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Answer<pb::TxnResponse> {
        let (source, request) = taken_apart(request);
        self.answer_txn(&source, request).await
    }

    async fn compact(&self, request: Request<pb::CompactionRequest>) -> Answer<pb::CompactionResponse> {
        let (source, request) = taken_apart(request);
        self.answer_compact(&source, request).await
    }
}

/// The calls, whatever the layers that they have passed.
impl Kv {
    pub(crate) async fn answer_range(
        &self,
        source: &(impl Source + Sync),
        request: pb::RangeRequest,
    ) -> Answer<pb::RangeResponse> {
        let caller = match request.serializable {
            true => self.node.admit_at_learner(source).await?,
            false => self.node.admit(source).await?,
        };
        let mut asked =
            Asked::new(&self.node, caller, "/etcdserverpb.KV/Range", source, Some(Command::Range(&request)));
        asked.paced(&self.node).await?;
        check::range(&request).map_err(status)?;
        let answer = self.read(&asked, request.clone(), source.account(), takes_body(source)).await;
        asked.count_bytes(request.key.len() + answer.as_ref().map_or(0, |answer| answer.get_ref().encoded_len()));
        self.node.telemetry.metrics.requests.served(requests::Op::Range, answer.is_ok(), asked.began);
        asked.ranged(&request, &answer);
        answer.map_err(|why| revealed(&self.node, &asked.caller, why))
    }

    pub(crate) async fn answer_put(
        &self,
        source: &(impl Source + Sync),
        put: pb::PutRequest,
    ) -> Answer<pb::PutResponse> {
        let caller = self.node.admit(source).await?;
        let mut asked = Asked::new(&self.node, caller, "/etcdserverpb.KV/Put", source, Some(Command::Put(&put)));
        asked.paced(&self.node).await?;
        check::put(&put).map_err(status)?;
        let (clearance, permit) = self.admit_write(&asked, source, Command::Put(&put)).await?;
        let (put, memory_bytes) = (Some(put), self.whole_bytes(source, &permit));
        match asked
            .propose(&self.node, clearance, InternalRaftRequest { put, ..Default::default() }, memory_bytes)
            .await?
        {
            Applied::Put(mut response) => {
                self.node.fill(&mut response.header);
                answer_whole(&asked, response, permit, source).await
            }
            other => Box::pin(self.answer_long(&asked, clearance, other, permit)).await,
        }
    }

    pub(crate) async fn answer_delete_range(
        &self,
        source: &(impl Source + Sync),
        delete_range: pb::DeleteRangeRequest,
    ) -> Answer<pb::DeleteRangeResponse> {
        let caller = self.node.admit(source).await?;
        let mut asked = Asked::new(
            &self.node,
            caller,
            "/etcdserverpb.KV/DeleteRange",
            source,
            Some(Command::DeleteRange(&delete_range)),
        );
        asked.paced(&self.node).await?;
        check::delete_range(&delete_range).map_err(status)?;
        let (clearance, permit) = self.admit_write(&asked, source, Command::DeleteRange(&delete_range)).await?;
        let (delete_range, memory_bytes) = (Some(delete_range), self.whole_bytes(source, &permit));
        match asked
            .propose(&self.node, clearance, InternalRaftRequest { delete_range, ..Default::default() }, memory_bytes)
            .await?
        {
            Applied::DeleteRange(mut response) => {
                self.node.fill(&mut response.header);
                answer_whole(&asked, response, permit, source).await
            }
            other => Box::pin(self.answer_long(&asked, clearance, other, permit)).await,
        }
    }

    pub(crate) async fn answer_txn(
        &self,
        source: &(impl Source + Sync),
        request: pb::TxnRequest,
    ) -> Answer<pb::TxnResponse> {
        let caller = self.node.admit(source).await?;
        let mut asked = Asked::new(&self.node, caller, "/etcdserverpb.KV/Txn", source, Some(Command::Txn(&request)));
        asked.paced(&self.node).await?;
        self.check_txn(&asked, &request).await.map_err(status)?;
        if txn::is_readonly(&request) {
            return Box::pin(self.answer_readonly(&asked, source, Arc::new(request))).await;
        }
        let (clearance, permit) = self.admit_write(&asked, source, Command::Txn(&request)).await?;
        let (txn, memory_bytes) = (Some(request), self.whole_bytes(source, &permit));
        match asked
            .propose(&self.node, clearance, InternalRaftRequest { txn, ..Default::default() }, memory_bytes)
            .await?
        {
            Applied::Txn(mut response) => {
                self.node.fill(&mut response.header);
                answer_whole(&asked, response, permit, source).await
            }
            other => Box::pin(self.answer_long(&asked, clearance, other, permit)).await,
        }
    }

    pub(crate) async fn answer_compact(
        &self,
        source: &(impl Source + Sync),
        request: pb::CompactionRequest,
    ) -> Answer<pb::CompactionResponse> {
        let caller = self.node.admit(source).await?;
        let mut asked =
            Asked::new(&self.node, caller, "/etcdserverpb.KV/Compact", source, Some(Command::Compact(&request)));
        asked.paced(&self.node).await?;
        let clearance = asked.clear_write(&self.node, Command::Compact(&request)).await?;
        let compaction = Some(request);
        match asked.propose(&self.node, clearance, InternalRaftRequest { compaction, ..Default::default() }, 0).await? {
            Applied::Compaction(mut response) => {
                self.node.fill(&mut response.header);
                Ok(Response::new(response))
            }
            other => Err(unexpected(other)),
        }
    }
}

impl Kv {
    /// Checks a txn. A deeply nested one is valid only if all members can decode it.
    async fn check_txn(&self, asked: &Asked<'_>, request: &pb::TxnRequest) -> Result<(), EtcdError> {
        let mut ops = request.success.iter().chain(&request.failure);
        match ops.any(|op| matches!(op.request, Some(Op::RequestTxn(_)))) {
            true => Box::pin(self.check_nested(asked, request)).await,
            false => check::txn(request, self.max_txn_ops),
        }
    }

    async fn check_nested(&self, asked: &Asked<'_>, request: &pb::TxnRequest) -> Result<(), EtcdError> {
        let (max_ops, bytes, request) = (self.max_txn_ops, request.encoded_len() as u64, request.clone());
        let check = move || check::txn(&request, max_ops);
        // The search for duplicate keys passes each put once for each level.
        match bytes <= SMALL_BYTES {
            true => check(),
            false => run_in_turn(asked.share(bytes * 16), check).await.map_err(|_| EtcdError::Stopped)?,
        }
    }

    /// Checks the rights for a write, and only then what it would read.
    async fn admit_write(
        &self,
        asked: &Asked<'_>,
        source: &(impl Source + Sync),
        command: Command<'_>,
    ) -> Result<(Clearance, Permit), Status> {
        let clearance = asked.clear_write(&self.node, command).await?;
        if needs_no_rows(command) {
            return Ok((clearance, Permit::default()));
        }
        Ok((clearance, asked.waited(self.admit(asked, clearance, source.account(), command).await)?))
    }

    /// Checks the limits on work, and acquires the memory for the answer.
    async fn admit(
        &self,
        asked: &Asked<'_>,
        clearance: Clearance,
        account: Option<&Account>,
        command: Command<'_>,
    ) -> Result<Permit, Status> {
        if let Some(txn) = to_examine(command) {
            let admitted = Box::pin(self.reader(asked, clearance).admit(account, txn)).await;
            return admitted.map_err(|why| revealed(&self.node, &asked.caller, why));
        }
        // A few answers with one key take little memory.
        if !account.is_some_and(Account::is_crowded) {
            return Ok(Permit::default());
        }
        let rows =
            work::of_answer(&self.node.newest(clearance), command, self.node.txn_limits).map_err(excess_status)?;
        self.budget.answer(asked.flow, rows, account).await
    }

    async fn read(
        &self,
        asked: &Asked<'_>,
        request: pb::RangeRequest,
        account: Option<&Account>,
        takes_body: bool,
    ) -> Answer<pb::RangeResponse> {
        let span = spans::range("range", &request);
        let mut view = self.view(request.serializable, &span).await?;
        // The read must wait until the client has read enough of its earlier responses. `Account::serve` has
        // checked this before. But since then, many requests of this client may have waited for the same view.
        // Without a second check, they would now all be answered at once.
        if let Some(account) = account.filter(|account| !account.is_drained()) {
            // The view is released during the wait, because it pins pages of the store's file, and the client may
            // not read for a long time.
            drop(view);
            account.wait_until_drained().await;
            view = self.view(true, &None).await?;
        }
        let clearance = asked.clear_read(&self.node, Command::Range(&request), &request)?;
        self.node.telemetry.metrics.ranged();
        let _reading = span.as_ref().map(|span| span.begin("read"));
        let began = *asked.reading.get_or_init(Instant::now);
        let answer = self
            .read_view(
                asked,
                clearance,
                view.open(clearance),
                request,
                takes_body,
                account.is_some_and(Account::is_crowded),
            )
            .await;
        self.node.telemetry.metrics.requests.ranged(answer.is_ok(), began);
        answer
    }

    /// The view for a read of `area` that the v2 API sends. Its clients have no users of the v3 API.
    pub(crate) async fn permitted_view(&self, area: &pb::RangeRequest) -> Result<(Reader, Arc<View>), Status> {
        let (method, command) = ("/etcdserverpb.KV/Range", Command::Range(area));
        let mut asked = Asked::new(&self.node, Caller::Client, method, &Request::new(()), Some(command));
        asked.paced(&self.node).await?;
        let view = asked.waited(self.view(area.serializable, &None).await)?;
        asked.end();
        let clearance = asked.clear_read(&self.node, command, area)?;
        Ok((self.reader(&asked, clearance), view.open(clearance)))
    }

    async fn read_view(
        &self,
        asked: &Asked<'_>,
        clearance: Clearance,
        view: Arc<View>,
        request: pb::RangeRequest,
        takes_body: bool,
        is_crowded: bool,
    ) -> Answer<pb::RangeResponse> {
        let is_plain = range::is_default_order(&request) && !range::has_revision_filter(&request);
        let is_page = is_plain && !request.range_end.is_empty() && (1..=SHORT_RANGE_KEYS).contains(&request.limit);
        // The index knows the size of a page, so that no long one is begun here and read again on the pool.
        let cost = is_page.then(|| cost::of_ranges(&view, [&request]));
        let is_short = cost.map_or(request.range_end.is_empty(), |cost| cost <= SHORT_RANGE_BYTES.get_u64());
        let mut short = Some(Ok(None));
        if is_short && is_plain {
            let read = |view: &Arc<View>| range::short(view, &request, SHORT_RANGE_BYTES.get());
            // Hundreds of lists in a row would keep the other connections of this thread waiting.
            let is_inline = request.range_end.is_empty() || !is_crowded;
            short = is_inline
                .then(|| cached_reads::only(|| read_from(&self.node, clearance, view.clone(), read)))
                .flatten()
                .filter(|read| !read.as_ref().is_err_and(Overtaken::is_unreadable));
        }
        match short.transpose().map_err(store_status)? {
            Some(Some(mut response)) => {
                self.node.fill(&mut response.header);
                Ok(Response::new(response))
            }
            short => {
                let cost = cost.unwrap_or_else(|| cost::of_ranges(&view, [&request]));
                let reader = self.reader(asked, clearance);
                Box::pin(self.read_on_pool(asked, (reader, cost), view, request, takes_body, short.is_none())).await
            }
        }
    }

    /// Reads a range on the blocking pool.
    async fn read_on_pool(
        &self,
        asked: &Asked<'_>,
        (reader, cost): (Reader, u64),
        view: Arc<View>,
        request: pb::RangeRequest,
        takes_body: bool,
        may_be_short: bool,
    ) -> Answer<pb::RangeResponse> {
        // An in-process caller needs the message itself. Such callers read little, so the message may be held whole.
        if may_be_short || !takes_body {
            let (request, bytes) = (request.clone(), if takes_body { SHORT_RANGE_BYTES.get() } else { usize::MAX });
            let read = move |view: &Arc<View>| range::short(view, &request, bytes);
            if let Some(mut response) = reader.read(cost, view.clone(), read).await?.map_err(store_status)? {
                self.node.fill(&mut response.header);
                return Ok(Response::new(response));
            }
        }
        let answer = reader.long_range(cost, view, request).await?;
        asked.count_bytes(answer.bytes());
        Ok(answer.into_response())
    }

    async fn answer_readonly(
        &self,
        asked: &Asked<'_>,
        source: &(impl Source + Sync),
        request: Arc<pb::TxnRequest>,
    ) -> Answer<pb::TxnResponse> {
        let began = Instant::now();
        let read = self.read_txn(asked, source, request.clone()).await;
        self.node.telemetry.metrics.requests.served(requests::Op::ReadonlyTxn, read.is_ok(), began);
        let answer_bytes = read.as_ref().map(TxnAnswer::bytes);
        asked.count_bytes(request.encoded_len() + answer_bytes.unwrap_or(0));
        asked.read_txn(&request, answer_bytes);
        match read? {
            TxnAnswer::Whole(mut response, permit) => {
                self.node.fill(&mut response.header);
                answer_whole(asked, response, permit, source).await
            }
            TxnAnswer::Long(answer) => Ok(answer.into_response()),
        }
    }

    async fn read_txn(
        &self,
        asked: &Asked<'_>,
        source: &(impl Source + Sync),
        request: Arc<pb::TxnRequest>,
    ) -> Result<TxnAnswer, Status> {
        let (span, command) = (spans::readonly_txn(&request), Command::Txn(&request));
        let clear = || asked.clear_read(&self.node, command, &*request);
        // No view is held during the wait for memory. The one after it is at least as new.
        self.view(txn::is_serializable(&request), &span).await?;
        let permit = self.admit(asked, clear()?, source.account(), command).await?;
        let (view, clearance) = (self.view(true, &None).await?, clear()?);
        let view = view.open(clearance);
        let memory_bytes = if takes_body(source) { SHORT_RANGE_BYTES.get_u64() } else { u64::MAX };
        let _reading = span.as_ref().map(|span| span.begin("read"));
        asked.reading.get_or_init(Instant::now);
        let answer = self.reader(asked, clearance).txn(view, request, permit, memory_bytes).await;
        answer.map_err(|why| revealed(&self.node, &asked.caller, why))
    }

    /// Sends an answer that was too large for its permit in chunks.
    async fn answer_long<M: Default>(
        &self,
        asked: &Asked<'_>,
        clearance: Clearance,
        answer: Applied,
        permit: Permit,
    ) -> Answer<M> {
        let Applied::Deferred(answer) = answer else { return Err(unexpected(answer)) };
        let answer = self.reader(asked, clearance).long_answer(answer, permit).await?;
        asked.count_bytes(answer.bytes());
        Ok(answer.into_response())
    }

    /// The size up to which the rows of an answer are held as a whole.
    fn whole_bytes(&self, source: &impl Source, permit: &Permit) -> u64 {
        if takes_body(source) { permit.whole_bytes(self.node.max_request_bytes) } else { u64::MAX }
    }

    fn reader(&self, asked: &Asked<'_>, clearance: Clearance) -> Reader {
        let buffered = asked.account.as_ref().map(Account::buffered);
        Reader { node: self.node.clone(), budget: self.budget.clone(), buffered, flow: asked.flow, clearance }
    }

    /// `span` is that of the request, if it is recorded. It gets a span for the confirmation of a linearizable read.
    async fn view(&self, serializable: bool, span: &Option<Span>) -> Result<Sealed, Status> {
        let _confirming = span.as_ref().filter(|_| !serializable).map(|span| span.begin("confirm"));
        let consistency = if serializable { Consistency::Serializable } else { Consistency::Linearizable };
        self.node.sealed_view(consistency).await.map_err(status)
    }
}

fn needs_no_rows(command: Command<'_>) -> bool {
    match command {
        Command::Put(put) => !put.prev_kv && !kv::needs_previous(put),
        Command::DeleteRange(delete) => !delete.prev_kv,
        _ => false,
    }
}

/// The request as a txn, if its effect depends on stored rows, or if its answer may have several.
fn to_examine(command: Command<'_>) -> Option<Arc<pb::TxnRequest>> {
    let alone = |op| pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() };
    Some(Arc::new(match command {
        Command::Put(put) if kv::needs_previous(put) => alone(Op::RequestPut(put.clone())),
        Command::DeleteRange(delete) if !delete.range_end.is_empty() => alone(Op::RequestDeleteRange(delete.clone())),
        Command::Txn(txn) if budget::txn_may_be_long(txn) || txn::depends_on_rows(txn) => txn.clone(),
        _ => return None,
    }))
}

/// Whether the answer may be an encoded body, which is sent in chunks, instead of a message. gRPC clients and the JSON
/// gateway accept such a body. Services that call in process need the message; their requests have no content type.
fn takes_body(source: &impl Source) -> bool {
    source.headers().contains_key(http::header::CONTENT_TYPE)
}

/// The message of a request, and the rest.
fn taken_apart<T>(request: Request<T>) -> (Request<()>, T) {
    let (metadata, extensions, message) = request.into_parts();
    (Request::from_parts(metadata, extensions, ()), message)
}

/// Answers with a complete message. `permit` provides the memory for that message.
async fn answer_whole<M: Message + Default + Clone + Send + Sync + 'static>(
    asked: &Asked<'_>,
    response: M,
    permit: Permit,
    source: &(impl Source + Sync),
) -> Answer<M> {
    if permit.is_empty() || !takes_body(source) {
        return Ok(Response::new(response));
    }
    let marshalled = run_in_turn(asked.share(permit.bytes()), move || LongAnswer::whole(response, permit)).await;
    Ok(marshalled.map_err(|e| Status::internal(format!("encoding the answer did not complete: {e}")))??.into_response())
}

/// The error for a response that does not belong to the type of its request. Such a response is a bug.
pub(super) fn unexpected(response: Applied) -> Status {
    Status::internal(format!("unexpected response from the log: {response:?}"))
}
