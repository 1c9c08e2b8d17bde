//! Sends finished spans to the collector, from a thread of its own.
//!
//! Requests only append their spans to a queue of limited length. If the collector is slow, missing or refuses spans,
//! the queue fills up, and further spans are dropped and counted.

use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use lockstep_core::VERSION;
use lockstep_host::net::dialer::{Address, Dialer, Socket};
use lockstep_host::net::tls::Protocol;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, sleep_until, timeout};
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Status};

use super::Settings;
use super::messages::{
    Attribute, EXPORT_PATH, ExportRequest, ExportResponse, Resource, ResourceSpans, Scope, ScopeSpans, SpanRecord,
    retry_delay,
};
use crate::telemetry::metrics::Metrics;
use crate::wire::raw::Raw;

/// The maximum number of spans in the queue. A span takes a few hundred bytes, and at most 5 KiB.
const QUEUE_SPANS: usize = 8_192;
/// The maximum number of spans in one request to the collector.
const BATCH_SPANS: usize = 512;
/// Spans are sent at this interval, and as soon as there are enough for a batch.
const INTERVAL: Duration = Duration::from_secs(1);
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// The time limit of a request to the collector.
const SEND_LIMIT: Duration = Duration::from_secs(10);
/// The pause after a failed request, unless the collector asks for a longer one.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A wrong answer of the collector must not end all tracing.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// A batch that could not be sent for this long is dropped, so that the collector gets recent spans when it is back.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// The time limit for sending the remaining spans at shutdown.
const FINISH_LIMIT: Duration = Duration::from_secs(1);

pub(super) struct Queue {
    metrics: Arc<Metrics>,
    spans: Mutex<VecDeque<SpanRecord>>,
    /// Notified when there are enough spans for a batch.
    has_batch: Notify,
}

impl Queue {
    pub(super) fn new(metrics: Arc<Metrics>) -> Queue {
        Queue { metrics, spans: Mutex::default(), has_batch: Notify::new() }
    }

    pub(super) fn push(&self, span: SpanRecord) {
        let mut spans = self.spans.lock();
        if spans.len() >= QUEUE_SPANS {
            drop(spans);
            self.metrics.trace_spans_dropped.inc();
            return;
        }
        spans.push_back(span);
        if spans.len() == BATCH_SPANS {
            self.has_batch.notify_one();
        }
    }

    /// Removes the oldest spans.
    fn take(&self) -> Vec<SpanRecord> {
        let mut spans = self.spans.lock();
        let count = spans.len().min(BATCH_SPANS);
        spans.drain(..count).collect()
    }
}

/// A handle to the thread that sends spans. The thread ends when the handle is dropped.
pub(crate) struct Exporter {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl Exporter {
    pub(super) fn start(settings: &Settings, queue: Arc<Queue>) -> Result<Exporter, String> {
        let failed = |error: io::Error| format!("starting the thread that sends traces: {error}");
        let sender = Sender {
            address: settings.address.clone(),
            resource: resource(settings),
            queue,
            batch: None,
            channel: None,
            is_failing: false,
            paused_until: Instant::now(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let run = move || {
            runtime.block_on(sender.run(stopped));
            // A lookup of the collector's name may still be in progress.
            runtime.shutdown_background();
            let _ = end.send(());
        };
        std::thread::Builder::new().name("traces".to_owned()).spawn(run).map_err(failed)?;
        Ok(Exporter { stop, ended })
    }

    /// Sends the remaining spans, for at most [`FINISH_LIMIT`].
    pub(crate) async fn finish(self) {
        let _ = self.stop.send(());
        let _ = self.ended.await;
    }
}

/// As in etcd, an empty instance id is left out, and an empty service name is not.
fn resource(settings: &Settings) -> Resource {
    let instance = Attribute::new("service.instance.id", settings.instance_id.as_str());
    let mut attributes = vec![Attribute::new("service.name", settings.service_name.as_str())];
    attributes.extend((!settings.instance_id.is_empty()).then_some(instance));
    Resource { attributes }
}

struct Sender {
    address: String,
    resource: Resource,
    queue: Arc<Queue>,
    /// The spans that are sent next.
    batch: Option<Batch>,
    channel: Option<Channel>,
    /// Whether the last request has failed. Only the first failure is logged.
    is_failing: bool,
    /// The end of the pause that the collector has asked for.
    paused_until: Instant,
}

struct Batch {
    request: Bytes,
    spans: u64,
    since: Instant,
}

/// Why a batch was not accepted.
struct Failure {
    reason: String,
    /// Whether the same batch may be accepted later.
    is_passing: bool,
    /// How long the collector wants no further request.
    pause: Duration,
}

impl Sender {
    async fn run(mut self, stopped: oneshot::Receiver<()>) {
        tokio::select! {
            _ = stopped => {}
            () = self.send_always() => {}
        }
        let rest = async { while self.fill_batch() && self.send_batch().await {} };
        let _ = timeout(FINISH_LIMIT, rest).await;
        let unsent = self.batch.map_or(0, |batch| batch.spans) + self.queue.spans.lock().len() as u64;
        if unsent > 0 {
            tracing::warn!(spans = unsent, "stopped before the collector had all traces");
        }
    }

    async fn send_always(&mut self) {
        loop {
            // Both outcomes mean that it is time to send.
            let _ = timeout(INTERVAL, self.queue.has_batch.notified()).await;
            while self.fill_batch() {
                if !self.send_batch().await {
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Returns `false` if there is nothing to send.
    fn fill_batch(&mut self) -> bool {
        if self.batch.is_some() {
            return true;
        }
        let spans = self.queue.take();
        let count = spans.len() as u64;
        let scope = Scope { name: "lockstep".to_owned(), version: VERSION.to_owned() };
        let scope_spans = vec![ScopeSpans { scope: Some(scope), spans }];
        let resource_spans = vec![ResourceSpans { resource: Some(self.resource.clone()), scope_spans }];
        let request = ExportRequest { resource_spans };
        let batch = || Batch { request: request.encode_to_vec().into(), spans: count, since: Instant::now() };
        self.batch = (count > 0).then(batch);
        self.batch.is_some()
    }

    /// Sends the batch. Returns `false` if that has failed. The batch is then kept only if a later attempt may
    /// succeed.
    async fn send_batch(&mut self) -> bool {
        let Some(Batch { request, spans, since }) = &self.batch else { return true };
        let (request, spans, since) = (request.clone(), *spans, *since);
        sleep_until(self.paused_until.into()).await;
        let channel = self.channel.get_or_insert_with(|| connect(&self.address)).clone();
        let rejected = match send(channel, request).await {
            Ok(ExportResponse { partial_success: Some(partial) }) if partial.rejected_spans > 0 => {
                self.report(&partial.error_message);
                spans.min(partial.rejected_spans as u64)
            }
            Ok(_) => {
                if std::mem::take(&mut self.is_failing) {
                    tracing::info!(address = self.address, "the collector accepts traces again");
                }
                0
            }
            Err(failure) => {
                // The connection may be dead without an error.
                self.channel = None;
                self.report(&failure.reason);
                let pause = failure.pause.min(LONGEST_PAUSE);
                self.paused_until = Instant::now() + pause;
                if !failure.is_passing || since.elapsed() + pause >= KEPT_FOR {
                    self.queue.metrics.trace_spans_dropped.inc_by(spans);
                    self.batch = None;
                }
                return false;
            }
        };
        self.queue.metrics.trace_spans_sent.inc_by(spans - rejected);
        self.queue.metrics.trace_spans_dropped.inc_by(rejected);
        self.batch = None;
        true
    }

    fn report(&mut self, error: &str) {
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::warn!(
                address = self.address,
                error,
                "cannot send traces to the collector; requests are not affected"
            );
        }
    }
}

async fn send(channel: Channel, request: Bytes) -> Result<ExportResponse, Failure> {
    let passing = |reason: String| Failure { reason, is_passing: true, pause: Duration::ZERO };
    let call = async {
        let mut client = Grpc::new(channel);
        client.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
        client.unary(Request::new(request), PathAndQuery::from_static(EXPORT_PATH), Raw).await
    };
    // tonic panics if an error of the collector has invalid details.
    let call = timeout(SEND_LIMIT, AssertUnwindSafe(call).catch_unwind()).await;
    let call = call.map_err(|_| passing(format!("no answer within {} s", SEND_LIMIT.as_secs())))?;
    let answer = call.map_err(|_| passing("invalid answer".to_owned()))?.map_err(|status| failure(&status))?;
    // The collector has the spans, even if its answer cannot be read.
    Ok(ExportResponse::decode(answer.into_inner()).unwrap_or_default())
}

/// Judges an error by OTLP's rules.
fn failure(status: &Status) -> Failure {
    let pause = retry_delay(status.details());
    let is_passing = match status.code() {
        // An error with a source does not come from the collector, but from the connection.
        _ if status.source().is_some() => true,
        Code::Cancelled | Code::DeadlineExceeded | Code::Aborted | Code::OutOfRange => true,
        Code::Unavailable | Code::DataLoss => true,
        // Without a time to wait, this code means that the batch is too large.
        Code::ResourceExhausted => pause.is_some(),
        _ => false,
    };
    Failure { reason: reason(status), is_passing, pause: pause.filter(|_| is_passing).unwrap_or_default() }
}

/// The text of an error, with its code or its first cause.
fn reason(status: &Status) -> String {
    let mut cause: &dyn Error = status;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    let (message, cause) = (status.message(), cause.to_string());
    match status.source() {
        Some(_) if !message.contains(&cause) => format!("{message}: {cause}"),
        Some(_) => message.to_owned(),
        None => format!("{:?}: {message}", status.code()),
    }
}

/// Creates a channel that connects when it is used.
fn connect(address: &str) -> Channel {
    let address = Address::of(address, false);
    // The URI only sets the `:authority` of the requests.
    let uri = match &address.socket {
        Socket::Tcp(text) => Uri::try_from(format!("http://{text}")).ok(),
        Socket::Unix(_) => None,
    };
    let endpoint = Endpoint::from(uri.unwrap_or(Uri::from_static("http://localhost")));
    let endpoint = endpoint.user_agent(format!("lockstep/{VERSION}")).expect("a version is a valid header");
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
        let address = address.clone();
        async move {
            if address.is_tls {
                return Err(io::Error::other("traces are sent without TLS: write the address as host:port"));
            }
            let dialer = Dialer { timeout: Some(CONNECT_LIMIT), ..Dialer::default() };
            dialer.dial(&address, Protocol::Http2).await.map(TokioIo::new).map_err(io::Error::other)
        }
    }))
}
