//! Distributed tracing (`--enable-distributed-tracing`): records the spans of requests, and sends them to an
//! OpenTelemetry collector. The crate `tracing` has nothing to do with this; it writes the log.
//!
//! ```text
//! context     the trace context that a client sends
//! calls       the span of a gRPC call
//! requests    within it, the span of the request: `put`, `range`, `txn`
//! passage     within that, the time that a proposal spent in each of the member's threads
//! export      the queue of finished spans, and the thread that sends them
//! messages    OpenTelemetry's protobuf messages
//! ```
//!
//! As in etcd, a client that sends a trace context decides whether its call is recorded. For other calls, the sampling
//! rate decides. Without the flag, the member has no `Tracer`, and no call has a span.
//!
//! OpenTelemetry's own crates are not used, for three reasons. Their API has changed incompatibly five times in two
//! years. They do not tell how many spans they have dropped, which is a metric here. And little is missing without
//! them, because a gRPC client is there already: the messages in `messages.rs` and a queue.

pub(crate) mod calls;
pub mod context;
mod export;
pub mod messages;
pub(crate) mod passage;
pub mod requests;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

pub(crate) use self::export::Exporter;
use self::export::Queue;
use self::messages::{Attribute, Event, SpanRecord, Value};
use self::passage::Passages;
use super::metrics::Metrics;

/// The values of the flags `--distributed-tracing-*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The collector: `host:port`.
    pub address: String,
    pub service_name: String,
    pub instance_id: String,
    /// How many of a million calls are recorded, if their clients do not decide about it.
    pub sampling_rate: u64,
}

pub(crate) const MAX_SAMPLING_RATE: u64 = 1_000_000;

/// Records the spans of one member.
pub(crate) struct Tracer {
    metrics: Arc<Metrics>,
    /// A new trace is recorded if the last 63 bits of its id are below this number.
    sampled_below: u64,
    queue: Arc<Queue>,
    passages: Passages,
    /// Ids are hashes of a counter, with a random key.
    id_key: RandomState,
    id_count: AtomicU64,
}

impl Tracer {
    /// Begins to record spans.
    pub(crate) fn start(settings: &Settings, metrics: Arc<Metrics>) -> Result<(Arc<Tracer>, Exporter), String> {
        let queue = Arc::new(Queue::new(metrics.clone()));
        let exporter = Exporter::start(settings, queue.clone())?;
        let sampled_below = (u128::from(settings.sampling_rate) << 63) / u128::from(MAX_SAMPLING_RATE);
        let tracer = Arc::new(Tracer {
            metrics,
            sampled_below: sampled_below as u64,
            queue,
            passages: Passages::default(),
            id_key: RandomState::new(),
            id_count: AtomicU64::new(0),
        });
        tracing::info!(
            address = settings.address,
            "samples-per-million" = settings.sampling_rate,
            "distributed tracing setup enabled"
        );
        Ok((tracer, exporter))
    }

    pub(crate) fn passages(&self) -> &Passages {
        &self.passages
    }

    /// A random id, which is not 0.
    fn id(&self) -> [u8; 8] {
        let id = self.id_key.hash_one(self.id_count.fetch_add(1, Ordering::Relaxed));
        id.max(1).to_be_bytes()
    }

    fn trace_id(&self) -> [u8; 16] {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.id());
        id[8..].copy_from_slice(&self.id());
        id
    }

    fn samples(&self, trace_id: [u8; 16]) -> bool {
        let [.., a, b, c, d, e, f, g, h] = trace_id;
        u64::from_be_bytes([a, b, c, d, e, f, g, h]) >> 1 < self.sampled_below
    }
}

/// What the spans of one call have in common.
struct Trace {
    tracer: Arc<Tracer>,
    id: [u8; 16],
    state: String,
    flags: u32,
    /// The same moment on both clocks. Spans are measured with the first one, which is never set back.
    began: Instant,
    began_unix_ns: u64,
}

impl Trace {
    fn new(tracer: Arc<Tracer>, id: [u8; 16], state: String, flags: u8) -> Trace {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let began_unix_ns = since_epoch.as_nanos() as u64;
        Trace { tracer, id, state, flags: flags.into(), began: Instant::now(), began_unix_ns }
    }

    fn unix_ns(&self, at: Instant) -> u64 {
        self.began_unix_ns + at.saturating_duration_since(self.began).as_nanos() as u64
    }
}

/// A span to which others can be added.
#[derive(Clone)]
pub(crate) struct Parent {
    trace: Arc<Trace>,
    span_id: [u8; 8],
}

impl Parent {
    pub(crate) fn begin(&self, name: &str) -> Span {
        self.begin_at(name, Instant::now())
    }

    fn begin_at(&self, name: &str, at: Instant) -> Span {
        let mut span = Span::new(self.trace.clone(), name, at);
        span.record.parent_span_id = self.span_id.to_vec();
        span
    }

    /// Adds a span that has ended already.
    fn add(&self, name: &str, from: Instant, to: Instant) -> Parent {
        let mut span = self.begin_at(name, from);
        span.record.end_time_unix_nano = self.trace.unix_ns(to);
        span.here.clone()
    }
}

/// A span in progress. Dropping this value ends the span and queues it for the collector.
pub struct Span {
    here: Parent,
    /// In a box, because requests that are not recorded have space for a span, too.
    record: Box<SpanRecord>,
}

impl Span {
    fn new(trace: Arc<Trace>, name: &str, at: Instant) -> Span {
        let span_id = trace.tracer.id();
        let record = SpanRecord {
            trace_id: trace.id.to_vec(),
            span_id: span_id.to_vec(),
            trace_state: trace.state.clone(),
            name: name.to_owned(),
            kind: messages::INTERNAL,
            start_time_unix_nano: trace.unix_ns(at),
            flags: trace.flags | messages::KNOWS_PARENT,
            ..SpanRecord::default()
        };
        Span { here: Parent { trace, span_id }, record: Box::new(record) }
    }

    /// Begins a span within this one.
    pub fn begin(&self, name: &str) -> Span {
        self.here.begin(name)
    }

    fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.record.attributes.push(Attribute::new(key, value));
    }

    fn event(&mut self, name: &str, attributes: Vec<Attribute>) {
        let time_unix_nano = self.here.trace.unix_ns(Instant::now());
        self.record.events.push(Event { time_unix_nano, name: name.to_owned(), attributes });
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let mut record = std::mem::take(&mut *self.record);
        if record.end_time_unix_nano == 0 {
            record.end_time_unix_nano = self.here.trace.unix_ns(Instant::now());
        }
        self.here.trace.tracer.queue.push(record);
    }
}
