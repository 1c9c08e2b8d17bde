//! Metrics of gRPC calls: counters and latencies by method, and the number of requests by the client's version.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lockstep_proto::schema::METHODS;
use parking_lot::RwLock;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry};

use super::maker::Maker;

#[derive(Clone)]
pub struct Calls {
    methods: Vec<MethodMetrics>,
    handling: HistogramVec,
    /// Whether the latency histograms are exported. Otherwise nothing is added to them.
    has_handling: Arc<AtomicBool>,
    client_requests: IntCounterVec,
    /// One entry for each value of the label `client_api_version` that has been used so far.
    clients: Arc<RwLock<Vec<ClientMetrics>>>,
}

/// Names a method without borrowing its metrics.
#[derive(Clone, Copy)]
pub(crate) struct MethodId(usize);

/// Requests from clients of one version.
struct ClientMetrics {
    version: Box<str>,
    unary: IntCounter,
    stream: IntCounter,
}

/// Limits on the number and the length of the values of the label `client_api_version`. Clients choose the value, and
/// each new value takes memory until the member stops. Requests with a value beyond the limits are counted as
/// `unknown`.
const MAX_CLIENT_VERSIONS: usize = 32;
const MAX_CLIENT_VERSION_BYTES: usize = 16;

/// The metrics of one gRPC method.
#[derive(Clone)]
pub(crate) struct MethodMetrics {
    pub path: &'static str,
    /// The values of the labels `grpc_type`, `grpc_service` and `grpc_method`.
    labels: [&'static str; 3],
    pub started: IntCounter,
    pub received: IntCounter,
    pub sent: IntCounter,
    /// The number of calls that have ended: one counter for each gRPC status code, indexed by the code's number.
    handled: Vec<IntCounter>,
    handling: Histogram,
}

impl MethodMetrics {
    pub(crate) fn is_unary(&self) -> bool {
        self.labels[0] == UNARY
    }
}

impl Calls {
    pub(crate) fn new(make: &mut Maker) -> Calls {
        let labels = ["grpc_type", "grpc_service", "grpc_method"];
        let vec = |name: &str, help: &str, labels: &[&str]| {
            IntCounterVec::new(Opts::new(name, help), labels).expect("the name is well-formed")
        };
        let started = vec("grpc_server_started_total", "Total number of RPCs started on the server.", &labels);
        let received = vec(
            "grpc_server_msg_received_total",
            "Total number of RPC stream messages received on the server.",
            &labels,
        );
        let sent =
            vec("grpc_server_msg_sent_total", "Total number of gRPC stream messages sent by the server.", &labels);
        let handled = vec(
            "grpc_server_handled_total",
            "Total number of RPCs completed on the server, regardless of success or failure.",
            &["grpc_type", "grpc_service", "grpc_method", "grpc_code"],
        );
        let handling = HistogramOpts::new(
            "grpc_server_handling_seconds",
            "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.",
        );
        let handling = HistogramVec::new(handling, &labels).expect("the name is well-formed");
        let client_requests = vec(
            "etcd_server_client_requests_total",
            "The total number of client requests per client version.",
            &["type", "client_api_version"],
        );
        for vec in [&started, &received, &sent, &handled, &client_requests] {
            make.register(vec.clone());
        }
        let known = METHODS.iter().map(|method| (method.path, method.client_streams, method.server_streams));
        let methods = known.chain(HEALTH).map(|(path, client_streams, server_streams)| {
            let labels = labels_of(path, client_streams, server_streams);
            let [kind, service, name] = labels;
            MethodMetrics {
                path,
                labels,
                started: started.with_label_values(&labels),
                received: received.with_label_values(&labels),
                sent: sent.with_label_values(&labels),
                // Creates the series of all status codes now, with the value 0. If a series were created only by the
                // first call with its code, Prometheus would see it begin at 1, and `rate` would miss that call.
                handled: CODES.iter().map(|code| handled.with_label_values(&[kind, service, name, code])).collect(),
                handling: handling.with_label_values(&labels),
            }
        });
        let methods = methods.collect();
        Calls { methods, handling, has_handling: Arc::default(), client_requests, clients: Arc::default() }
    }

    /// Adds the latency histograms of all methods to `registry`.
    pub(crate) fn register_handling(&self, registry: &Registry) {
        // An error means that an earlier call has already registered the histograms.
        let _ = registry.register(Box::new(self.handling.clone()));
        self.has_handling.store(true, Ordering::Relaxed);
    }

    pub(crate) fn method(&self, path: &str) -> Option<&MethodMetrics> {
        self.id(path).map(|id| self.get(id))
    }

    pub(crate) fn id(&self, path: &str) -> Option<MethodId> {
        self.methods.iter().position(|method| method.path == path).map(MethodId)
    }

    pub(crate) fn get(&self, id: MethodId) -> &MethodMetrics {
        &self.methods[id.0]
    }

    /// Whether a service has this name, such as `etcdserverpb.KV`.
    pub(crate) fn has_service(&self, service: &str) -> bool {
        self.methods.iter().any(|method| method.path[1..].split('/').next() == Some(service))
    }

    /// Records the end of a call.
    pub(crate) fn handled(&self, of: &MethodMetrics, code: tonic::Code, seconds: f64) {
        if self.has_handling.load(Ordering::Relaxed) {
            of.handling.observe(seconds);
        }
        // etcd's middleware counts the error of a unary call as a sent message, and the end of a client's stream as a
        // received one.
        match of.labels[0] {
            UNARY if code != tonic::Code::Ok => of.sent.inc(),
            "bidi_stream" => of.received.inc(),
            _ => {}
        }
        of.handled[code as usize].inc();
    }

    /// Records the start of a call, with the version that the client sent.
    pub(crate) fn requested(&self, of: &MethodMetrics, version: Option<&str>) {
        let version = version.unwrap_or("unknown");
        let is_stream = !of.is_unary();
        let count = |client: &ClientMetrics| if is_stream { client.stream.inc() } else { client.unary.inc() };
        if let Some(client) = self.clients.read().iter().find(|client| *client.version == *version) {
            return count(client);
        }
        let mut clients = self.clients.write();
        // Invented versions cannot take the places of those that etcd's clients send.
        let is_etcd = matches!(version.strip_suffix(".0").unwrap_or(version).as_bytes(), [b'3', b'.', b'0'..=b'9']);
        let is_plain = is_etcd || version.len() <= MAX_CLIENT_VERSION_BYTES && clients.len() < MAX_CLIENT_VERSIONS;
        let version = if is_plain { version } else { "unknown" };
        if let Some(client) = clients.iter().find(|client| *client.version == *version) {
            return count(client);
        }
        let counter = |kind| self.client_requests.with_label_values(&[kind, version]);
        clients.push(ClientMetrics { version: version.into(), unary: counter("unary"), stream: counter("stream") });
        clients.last().into_iter().for_each(count);
    }
}

/// The methods of gRPC's health service, which `METHODS` does not contain: the path, whether the client streams,
/// and whether the server streams.
const HEALTH: [(&str, bool, bool); 3] = [
    ("/grpc.health.v1.Health/Check", false, false),
    ("/grpc.health.v1.Health/List", false, false),
    ("/grpc.health.v1.Health/Watch", false, true),
];

const UNARY: &str = "unary";

/// The names of the gRPC status codes in Go, indexed by the code's number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Returns the label values of a method: its kind, service and name, as in go-grpc-prometheus.
fn labels_of(path: &'static str, client_streams: bool, server_streams: bool) -> [&'static str; 3] {
    let kind = match (client_streams, server_streams) {
        (false, false) => UNARY,
        (false, true) => "server_stream",
        (true, false) => "client_stream",
        (true, true) => "bidi_stream",
    };
    let (service, name) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    [kind, service, name]
}
