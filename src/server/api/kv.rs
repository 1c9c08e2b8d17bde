//! `etcdserverpb.KV`: reads from a view, writes through the log.

use std::sync::Arc;
use std::time::Instant;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::{Response as Applied, kv, range, txn};
use lockstep_core::member::check;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::fair::{Flow, cost};
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::mvcc::read::{Error as StoreError, Overtaken, RangeOptions, Read};
use lockstep_core::mvcc::{View, read_newest};
use lockstep_host::os::cached_reads;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest, kv_server};
use lockstep_proto::schema;
use parking_lot::Mutex;
use prost::Message;
use tonic::{Request, Response, Status};

use super::asked::Asked;
use super::budget::{self, Budget, Permit};
use super::chunked_range::{self, LongAnswer};
use super::range_stream::RangeStream;
use super::{status, store_status};
use crate::auth::caller::{Caller, Source};
use crate::auth::denied::deny_message;
use crate::connection::limits::Account;
use crate::node::releases::all_decode_nested_txns;
use crate::node::{Consistency, Node};
use crate::pool::blocking::{Share, run_in_turn};
use crate::telemetry::metrics::METRICS;
use crate::telemetry::metrics::requests::Op;
use crate::telemetry::request_text::text;
use crate::telemetry::traces::{Span, requests as spans};

pub struct Kv {
    pub node: Arc<Node>,
    pub max_txn_ops: usize,
    /// Bounds the memory of long answers.
    pub budget: Arc<Budget>,
}

/// A read of at most this many keys is tried first on the thread that serves the connection.
const SHORT_RANGE_KEYS: i64 = 1_000;
/// If a read on the connection's thread finds more bytes than this, or needs the disk, it is repeated on the blocking
/// pool.
const SHORT_RANGE_BYTES: usize = 256 << 10;
/// The clients of the v2 API take turns as one caller.
const OF_V2: Share = Share { flow: Flow::MEMBER, cost: cost::REQUEST };

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl kv_server::Kv for Kv {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Answer<pb::RangeResponse> {
        let (source, request) = taken_apart(request);
        self.answer_range(&source, request).await
    }

    type RangeStreamStream = RangeStream;

    async fn range_stream(&self, request: Request<pb::RangeRequest>) -> Answer<RangeStream> {
        let caller = self.node.admit(&request).await?;
        let (ref source, request) = taken_apart(request);
        let mut asked =
            Asked::new(&self.node, caller, "/etcdserverpb.KV/RangeStream", source, Command::Range(&request));
        asked.paced().await?;
        check::range_stream(&request).map_err(status)?;
        let span = spans::range("range_streaming", &request);
        let view = asked.waited(self.view(&asked.caller, request.serializable, &span).await)?;
        let permitted = self.node.permit(&asked.caller, |auth, by| auth.may_read(by, &request.key, &request.range_end));
        permitted.map_err(|error| deny_message(&asked.caller, source.account(), &request, error))?;
        METRICS.ranged();
        let share = asked.share(cost::of_ranges(&view, [&request]));
        let waiting = self.selection_permit(share, &view, &request);
        let mut permit = asked.waited(waiting.await)?;
        let select = {
            let request = request.clone();
            move |view: &Arc<View>| Ok((range::select(view, &request)?, view.clone()))
        };
        let (selection, view) = self.read_blocking(share, view, select).await?.map_err(store_status)?;
        permit.shrink_to_rows(selection.revisions.len());
        asked.end();
        Ok(Response::new(RangeStream::new(self.node.clone(), asked, view, request, selection, permit)))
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
    pub async fn answer_range(
        &self,
        source: &(impl Source + Sync),
        request: pb::RangeRequest,
    ) -> Answer<pb::RangeResponse> {
        let caller = match request.serializable {
            true => self.node.admit_at_learner(source).await?,
            false => self.node.admit(source).await?,
        };
        let mut asked = Asked::new(&self.node, caller, "/etcdserverpb.KV/Range", source, Command::Range(&request));
        asked.paced().await?;
        check::range(&request).map_err(status)?;
        let answer = self.read(&asked, request.clone(), source.account(), takes_body(source)).await;
        asked.count_bytes(request.key.len() + answer.as_ref().map_or(0, |answer| answer.get_ref().encoded_len()));
        METRICS.requests.served(Op::Range, answer.is_ok(), asked.began);
        asked.ranged(&request, &answer);
        answer.map_err(|why| super::damage::revealed(&self.node, &asked.caller, why))
    }

    pub async fn answer_put(&self, source: &(impl Source + Sync), put: pb::PutRequest) -> Answer<pb::PutResponse> {
        let caller = self.node.admit(source).await?;
        let (takes_body, is_crowded) = (takes_body(source), is_crowded(source));
        let mut asked = Asked::new(&self.node, caller, "/etcdserverpb.KV/Put", source, Command::Put(&put));
        asked.paced().await?;
        check::put(&put).map_err(status)?;
        if kv::needs_previous(&put) {
            // Applying this put reads the previous row, and a member that cannot read it then has to stop. So the
            // row is read here first, and the put is refused if that fails.
            let key = put.key.clone();
            let read = move |view: &Arc<View>| view.range(&key, b"", RangeOptions::default());
            self.read_blocking(asked.share(cost::REQUEST), self.node.local_view(), read)
                .await?
                .map_err(store_status)?;
        }
        let mut permit = Permit::default();
        if put.prev_kv && is_crowded {
            let previous = pb::DeleteRangeRequest { key: put.key.clone(), prev_kv: true, ..Default::default() };
            let waiting =
                self.single_key_permit(asked.flow, source.account(), |view| budget::delete_bytes(view, &previous));
            permit = asked.waited(waiting.await)?;
        }
        match asked.propose(&self.node, InternalRaftRequest { put: Some(put), ..Default::default() }).await? {
            Applied::Put(mut response) => {
                self.node.fill(&mut response.header);
                answer_whole(&asked, response, permit, takes_body).await
            }
            other => Err(unexpected(other)),
        }
    }

    pub async fn answer_delete_range(
        &self,
        source: &(impl Source + Sync),
        delete_range: pb::DeleteRangeRequest,
    ) -> Answer<pb::DeleteRangeResponse> {
        let caller = self.node.admit(source).await?;
        let (takes_body, is_crowded) = (takes_body(source), is_crowded(source));
        let mut asked =
            Asked::new(&self.node, caller, "/etcdserverpb.KV/DeleteRange", source, Command::DeleteRange(&delete_range));
        asked.paced().await?;
        check::delete_range(&delete_range).map_err(status)?;
        let mut permit = Permit::default();
        if delete_range.prev_kv && !delete_range.range_end.is_empty() {
            let (request, share) = (delete_range.clone(), self.share(&asked, Command::DeleteRange(&delete_range)));
            let waiting = self.whole_permit(share, source.account(), move |view| budget::delete_bytes(view, &request));
            permit = asked.waited(waiting.await)?;
        } else if is_crowded {
            let waiting =
                self.single_key_permit(asked.flow, source.account(), |view| budget::delete_bytes(view, &delete_range));
            permit = asked.waited(waiting.await)?;
        }
        let delete_range = Some(delete_range);
        match asked.propose(&self.node, InternalRaftRequest { delete_range, ..Default::default() }).await? {
            Applied::DeleteRange(mut response) => {
                self.node.fill(&mut response.header);
                answer_whole(&asked, response, permit, takes_body).await
            }
            other => Err(unexpected(other)),
        }
    }

    pub async fn answer_txn(&self, source: &(impl Source + Sync), request: pb::TxnRequest) -> Answer<pb::TxnResponse> {
        let caller = self.node.admit(source).await?;
        let (takes_body, is_crowded) = (takes_body(source), is_crowded(source));
        let mut asked = Asked::new(&self.node, caller, "/etcdserverpb.KV/Txn", source, Command::Txn(&request));
        asked.paced().await?;
        self.check_txn(&request).await.map_err(status)?;
        let mut permit = Permit::default();
        if budget::txn_may_be_long(&request) {
            let (request, share) = (request.clone(), self.share(&asked, Command::Txn(&request)));
            let waiting = self.whole_permit(share, source.account(), move |view| budget::txn_bytes(view, &request));
            permit = asked.waited(waiting.await)?;
        } else if is_crowded {
            let waiting =
                self.single_key_permit(asked.flow, source.account(), |view| budget::txn_bytes(view, &request));
            permit = asked.waited(waiting.await)?;
        }
        if txn::depends_on_rows(&request) {
            let (request, share) = (request.clone(), self.share(&asked, Command::Txn(&request)));
            let read = move |view: &Arc<View>| txn::check_readable(&**view, &request);
            self.read_blocking(share, self.node.local_view(), read).await?.map_err(kv_status)?;
        }
        let mut response = if txn::is_readonly(&request) {
            let began = Instant::now();
            let request = Arc::new(request);
            let answer = self.read_txn(&asked, request.clone()).await;
            METRICS.requests.served(Op::ReadonlyTxn, answer.is_ok(), began);
            asked.count_bytes(request.encoded_len() + answer.as_ref().map_or(0, Message::encoded_len));
            asked.read_txn(&request, &answer);
            answer?
        } else {
            match asked.propose(&self.node, InternalRaftRequest { txn: Some(request), ..Default::default() }).await? {
                Applied::Txn(response) => response,
                other => return Err(unexpected(other)),
            }
        };
        self.node.fill(&mut response.header);
        answer_whole(&asked, response, permit, takes_body).await
    }

    pub async fn answer_compact(
        &self,
        source: &(impl Source + Sync),
        request: pb::CompactionRequest,
    ) -> Answer<pb::CompactionResponse> {
        let caller = self.node.admit(source).await?;
        let mut asked = Asked::new(&self.node, caller, "/etcdserverpb.KV/Compact", source, Command::Compact(&request));
        asked.paced().await?;
        let compaction = Some(request);
        match asked.propose(&self.node, InternalRaftRequest { compaction, ..Default::default() }).await? {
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
    async fn check_txn(&self, request: &pb::TxnRequest) -> Result<(), EtcdError> {
        let is_read_by_all = self.node.membership().all_apply(Generation::NestedTxns);
        let check = |is_read_by_all| check::nested_txn(request, self.max_txn_ops, is_read_by_all);
        match check(is_read_by_all) {
            Err(_) if !is_read_by_all && check(true).is_ok() && all_decode_nested_txns(&self.node).await => Ok(()),
            checked => checked,
        }
    }

    async fn read(
        &self,
        asked: &Asked,
        request: pb::RangeRequest,
        account: Option<&Account>,
        takes_body: bool,
    ) -> Answer<pb::RangeResponse> {
        let (span, caller) = (spans::range("range", &request), &asked.caller);
        let mut view = self.view(caller, request.serializable, &span).await?;
        // The read must wait until the client has read enough of its earlier responses. `Account::serve` has
        // checked this before. But since then, many requests of this client may have waited for the same view.
        // Without a second check, they would now all be answered at once.
        if let Some(account) = account.filter(|account| !account.is_drained()) {
            // The view is released during the wait, because it pins pages of the store's file, and the client may
            // not read for a long time.
            drop(view);
            account.wait_until_drained().await;
            view = self.node.local_view();
        }
        // The check comes after the view is chosen, so that it uses permissions at least as new as the data.
        let permitted = self.node.permit(caller, |auth, by| auth.may_read(by, &request.key, &request.range_end));
        permitted.map_err(|error| deny_message(caller, account, &request, error))?;
        METRICS.ranged();
        let _reading = span.as_ref().map(|span| span.begin("read"));
        let began = *asked.reading.get_or_init(Instant::now);
        let answer = self.read_view(asked, view, request, takes_body, account.is_some_and(Account::is_crowded)).await;
        METRICS.requests.ranged(answer.is_ok(), began);
        answer
    }

    /// The view for a read of `area` that the v2 API sends. Its clients have no users of the v3 API.
    pub async fn permitted_view(&self, area: &pb::RangeRequest) -> Result<Arc<View>, Status> {
        let caller = Caller::Client;
        let view = self.view(&caller, area.serializable, &None).await?;
        let permitted = self.node.permit(&caller, |auth, by| auth.may_read(by, &area.key, &area.range_end));
        permitted.map_err(|error| deny_message(&caller, None, area, error))?;
        Ok(view)
    }

    /// Reads a few rows: on this thread, unless that would wait for the disk.
    pub async fn read_few<T: Send + 'static>(
        &self,
        view: Arc<View>,
        read: impl Fn(&Arc<View>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Status> {
        match cached_reads::only(|| read_from(&self.node, view.clone(), &read)) {
            Some(result) => result.map_err(store_status),
            None => self.read_blocking(OF_V2, view, read).await?.map_err(store_status),
        }
    }

    /// Reads what may take much memory, for which the permit is. `weigh` estimates its size.
    pub async fn read_whole<T: Send + 'static>(
        &self,
        view: Arc<View>,
        weigh: impl Fn(&Arc<View>) -> Result<u64, StoreError> + Send + 'static,
        read: impl Fn(&Arc<View>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<(T, Permit), Status> {
        let permit = self.whole_permit(OF_V2, None, weigh).await?;
        Ok((
            self.read_blocking(Share { cost: permit.bytes(), ..OF_V2 }, view, read).await?.map_err(store_status)?,
            permit,
        ))
    }

    async fn read_view(
        &self,
        asked: &Asked,
        view: Arc<View>,
        request: pb::RangeRequest,
        takes_body: bool,
        is_crowded: bool,
    ) -> Answer<pb::RangeResponse> {
        let is_short = request.range_end.is_empty() || (1..=SHORT_RANGE_KEYS).contains(&request.limit);
        let is_plain = range::is_default_order(&request) && !range::has_revision_filter(&request);
        let share = || asked.share(cost::of_ranges(&view, [&request]));
        let mut short = None;
        if is_short && is_plain {
            let read = |view: &Arc<View>| range::short(view, &request, SHORT_RANGE_BYTES);
            // Hundreds of lists in a row would keep the other connections of this thread waiting.
            let is_inline = request.range_end.is_empty() || !is_crowded;
            short = match is_inline.then(|| cached_reads::only(|| read_from(&self.node, view.clone(), read))).flatten()
            {
                Some(result) => result.map_err(store_status)?,
                None => {
                    let request = request.clone();
                    let read = move |view: &Arc<View>| range::short(view, &request, SHORT_RANGE_BYTES);
                    Box::pin(self.read_blocking(share(), view.clone(), read)).await?.map_err(store_status)?
                }
            };
        }
        let mut response = match short {
            Some(response) => response,
            None if takes_body => return Box::pin(self.long(asked, share(), view, request)).await,
            // An in-process caller needs the message itself. Such callers read little, so the message may be held
            // whole.
            None => {
                let share = share();
                let read = move |view: &Arc<View>| range::short(view, &request, usize::MAX);
                self.read_blocking(share, view, read).await?.map_err(store_status)?.unwrap_or_default()
            }
        };
        self.node.fill(&mut response.header);
        Ok(Response::new(response))
    }

    /// Answers with a body that is read and sent in chunks.
    async fn long(
        &self,
        asked: &Asked,
        share: Share,
        view: Arc<View>,
        request: pb::RangeRequest,
    ) -> Answer<pb::RangeResponse> {
        let permit = self.selection_permit(share, &view, &request).await?;
        let (node, budget, request) = (self.node.clone(), self.budget.clone(), Arc::new(request));
        let permit = Mutex::new(Some(permit));
        let prepare = move |view: &Arc<View>| {
            // If a compaction overtakes the first attempt, this closure is called again. The first call has used up
            // the permit, so later calls continue without one.
            let permit = permit.lock().take().unwrap_or_default();
            LongAnswer::prepare(node.clone(), &budget, share.flow, permit, view.clone(), request.clone())
        };
        let answer = self.read_blocking(share, view, prepare).await?.map_err(store_status)??;
        asked.count_bytes(answer.bytes());
        Ok(answer.into_response())
    }

    async fn read_txn(&self, asked: &Asked, request: Arc<pb::TxnRequest>) -> Result<pb::TxnResponse, Status> {
        let span = spans::readonly_txn(&request);
        let view = self.view(&asked.caller, txn::is_serializable(&request), &span).await?;
        let permitted = self.node.permit(&asked.caller, |auth, by| auth.may_run(by, &|_| Vec::new(), &request));
        let shown = || text(&schema::ETCDSERVERPB_TXNREQUEST, &request.encode_to_vec());
        permitted.map_err(|error| asked.deny(error, shown))?;
        let _reading = span.as_ref().map(|span| span.begin("read"));
        asked.reading.get_or_init(Instant::now);
        let share = self.share(asked, Command::Txn(&request));
        let read = move |view: &Arc<View>| txn::txn_readonly_counted(&**view, &request);
        let (response, operations) = self.read_blocking(share, view, read).await?.map_err(kv_status)?;
        METRICS.operations(operations);
        Ok(response)
    }

    /// Acquires the memory for selecting the rows of a range.
    async fn selection_permit(
        &self,
        share: Share,
        view: &Arc<View>,
        request: &pb::RangeRequest,
    ) -> Result<Permit, Status> {
        let request = request.clone();
        let weigh = move |view: &Arc<View>| budget::selecting_bytes(view, &request);
        // An error of `weigh` is ignored, because the read itself reports it.
        let bytes = self.read_blocking(share, view.clone(), weigh).await?.unwrap_or(0);
        self.budget.selections(share.flow, bytes).await
    }

    /// Acquires the memory for an answer that has to be held whole. `weigh` estimates the answer's size on the
    /// newest view. The answer may become a little larger than that, because the store may change until the request
    /// is applied.
    async fn whole_permit(
        &self,
        share: Share,
        account: Option<&Account>,
        weigh: impl Fn(&Arc<View>) -> Result<u64, StoreError> + Send + 'static,
    ) -> Result<Permit, Status> {
        // An error of `weigh` is ignored, because the request itself reports it.
        let bytes = self.read_blocking(share, self.node.local_view(), weigh).await?.unwrap_or(0);
        chunked_range::check_length(bytes)?;
        Ok(self.budget.whole(share.flow, bytes).await?.or_expected(bytes, account).await)
    }

    /// Acquires the memory for an answer with one key. A few such answers take little memory, so this is called
    /// only if the connection has many open requests.
    async fn single_key_permit(
        &self,
        flow: Flow,
        account: Option<&Account>,
        weigh: impl Fn(&View) -> Result<u64, StoreError>,
    ) -> Result<Permit, Status> {
        // An error of `weigh` is ignored, because the request itself reports it. A row that is not cached may be as
        // large as any.
        let weighed = cached_reads::only(|| weigh(&self.node.local_view()).unwrap_or(0));
        let bytes = weighed.unwrap_or(self.node.max_request_bytes as u64);
        Ok(self.budget.single_key(flow, bytes).await?.or_expected(bytes, account).await)
    }

    /// Runs a read on the blocking pool, because it may take long and would delay the other requests of this
    /// thread.
    async fn read_blocking<T: Send + 'static, E: Overtaken + Send + 'static>(
        &self,
        share: Share,
        view: Arc<View>,
        read: impl Fn(&Arc<View>) -> Result<T, E> + Send + 'static,
    ) -> Result<Result<T, E>, Status> {
        let node = self.node.clone();
        let reading = run_in_turn(share, move || read_from(&node, view, read));
        reading.await.map_err(|e| Status::internal(format!("the read did not complete: {e}")))
    }

    /// `span` is that of the request, if it is recorded. It gets a span for the confirmation of a linearizable read.
    async fn view(&self, caller: &Caller, serializable: bool, span: &Option<Span>) -> Result<Arc<View>, Status> {
        let _confirming = span.as_ref().filter(|_| !serializable).map(|span| span.begin("confirm"));
        let consistency = if serializable { Consistency::Serializable } else { Consistency::Linearizable };
        self.node.view(caller, consistency).await.map_err(status)
    }

    /// What the reads of a request cost.
    fn share(&self, asked: &Asked, command: Command<'_>) -> Share {
        asked.share(cost::of_reads(&self.node.local_view(), command))
    }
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

/// Whether the client's connection has many requests open.
fn is_crowded(source: &impl Source) -> bool {
    source.account().is_some_and(Account::is_crowded)
}

/// Answers with a complete message. `permit` provides the memory for that message.
async fn answer_whole<M: Message + Default + Clone + Send + Sync + 'static>(
    asked: &Asked,
    response: M,
    permit: Permit,
    takes_body: bool,
) -> Answer<M> {
    if permit.is_empty() || !takes_body {
        return Ok(Response::new(response));
    }
    let marshalled = run_in_turn(asked.share(permit.bytes()), move || LongAnswer::whole(response, permit)).await;
    Ok(marshalled.map_err(|e| Status::internal(format!("encoding the answer did not complete: {e}")))??.into_response())
}

/// Reads from `view`. Whenever a compaction overtakes the read, it is repeated on a newer view.
fn read_from<T, E: Overtaken>(node: &Node, view: Arc<View>, read: impl Fn(&Arc<View>) -> Result<T, E>) -> Result<T, E> {
    let mut first = Some(view);
    read_newest(|| first.take().unwrap_or_else(|| node.local_view()), read)
}

fn kv_status(error: kv::KvError) -> Status {
    match error {
        kv::KvError::Refused(error) => status(error),
        kv::KvError::Overtaken => store_status(StoreError::Overtaken),
        kv::KvError::Storage(error) => store_status(StoreError::Storage(error)),
    }
}

/// The error for a response that does not belong to the type of its request. Such a response is a bug.
pub(super) fn unexpected(response: Applied) -> Status {
    Status::internal(format!("unexpected response from the log: {response:?}"))
}
