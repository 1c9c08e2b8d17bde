//! An OpenTelemetry collector, which keeps the spans that it receives.

use std::collections::BTreeMap;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Instant;

use axum::Router;
use axum::extract::Request;
use axum::routing::post;
use lockstep_server::telemetry::traces::messages::{
    Attribute, EXPORT_PATH, ExportRequest, ExportResponse, SpanRecord, Value,
};
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tonic::server::{Grpc, UnaryService};
use tonic::{Code, Response, Status};
use tonic_prost::ProstCodec;

use super::port::Port;
use super::wait::eventually;

/// How a collector answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mood {
    Accepts,
    Refuses,
    /// Never answers.
    Hangs,
    /// Never answers the first request, and accepts all others.
    HangsOnce,
    /// Refuses the first request with this code, and accepts all others. The error asks for a pause of so many seconds.
    Busy(Code, Option<u8>),
}

/// A span, and the attributes of the process that has sent it.
#[derive(Clone, Debug)]
pub struct Received {
    pub resource: BTreeMap<String, String>,
    pub span: SpanRecord,
}

pub struct Collector {
    pub address: String,
    shared: Arc<Shared>,
    /// Runs the server until it is dropped.
    _runtime: Runtime,
}

struct Shared {
    mood: Mood,
    spans: Mutex<Vec<Received>>,
    /// The newest request that [`Mood::Hangs`] has received.
    held: Mutex<Weak<usize>>,
    requests: Mutex<Vec<Instant>>,
}

impl Collector {
    pub fn start(port: &Port, mood: Mood) -> Collector {
        let shared =
            Arc::new(Shared { mood, spans: Mutex::default(), held: Mutex::default(), requests: Mutex::default() });
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let service = Service(shared.clone());
        let export = move |request: Request| {
            let service = service.clone();
            let codec = ProstCodec::<ExportResponse, ExportRequest>::default();
            async move { Grpc::new(codec).unary(service, request).await }
        };
        let listener = runtime.block_on(tokio::net::TcpListener::bind(port.address())).expect("a free port");
        let app = Router::new().route(EXPORT_PATH, post(export));
        runtime.spawn(async move { axum::serve(listener, app).await });
        Collector { address: port.address(), shared, _runtime: runtime }
    }

    /// Waits until the spans that have arrived fulfil a condition, and returns them.
    pub fn wait_for(&self, what: &str, is_enough: impl Fn(&[Received]) -> bool) -> Vec<Received> {
        eventually(what, || {
            let spans = self.spans();
            if is_enough(&spans) { Ok(spans) } else { Err(names(&spans).join(", ")) }
        })
    }

    /// The number, from 1, of the request that [`Mood::Hangs`] holds. `None` if the member waits for no answer.
    pub fn held_request(&self) -> Option<usize> {
        self.shared.held.lock().upgrade().map(|number| *number)
    }

    /// When each request has arrived.
    pub fn requests(&self) -> Vec<Instant> {
        self.shared.requests.lock().clone()
    }

    /// The spans that have arrived so far.
    pub fn spans(&self) -> Vec<Received> {
        self.shared.spans.lock().clone()
    }
}

fn names(spans: &[Received]) -> Vec<&str> {
    spans.iter().map(|received| received.span.name.as_str()).collect()
}

/// The attributes by key. Texts are in quotes, to distinguish them from numbers.
pub fn attributes(attributes: &[Attribute]) -> BTreeMap<String, String> {
    let text = |attribute: &Attribute| match attribute.value.clone().and_then(|value| value.value) {
        Some(Value::Text(text)) => format!("{text:?}"),
        Some(Value::Int(number)) => number.to_string(),
        Some(Value::Bool(value)) => value.to_string(),
        None => "nothing".to_owned(),
    };
    attributes.iter().map(|attribute| (attribute.key.clone(), text(attribute))).collect()
}

/// A `google.rpc.Status` with a `RetryInfo`.
fn retry_info(seconds: u8) -> Vec<u8> {
    let field = |number: u8, bytes: &[u8]| [&[number << 3 | 2, bytes.len() as u8], bytes].concat();
    let info = field(1, &[1 << 3, seconds]);
    field(3, &[field(1, b"type.googleapis.com/google.rpc.RetryInfo"), field(2, &info)].concat())
}

#[derive(Clone)]
struct Service(Arc<Shared>);

impl UnaryService<ExportRequest> for Service {
    type Response = ExportResponse;
    type Future = Pin<Box<dyn Future<Output = Result<Response<ExportResponse>, Status>> + Send>>;

    fn call(&mut self, request: tonic::Request<ExportRequest>) -> Self::Future {
        self.0.requests.lock().push(Instant::now());
        match self.0.mood {
            Mood::Busy(code, pause_s) if self.0.requests.lock().len() == 1 => {
                let details = pause_s.map(retry_info).unwrap_or_default();
                return Box::pin(async move { Err(Status::with_details(code, "busy", details.into())) });
            }
            Mood::HangsOnce if self.0.requests.lock().len() == 1 => return Box::pin(pending()),
            Mood::Hangs => {
                let number = Arc::new(self.0.requests.lock().len());
                *self.0.held.lock() = Arc::downgrade(&number);
                // The server drops this future when the member cancels the request.
                return Box::pin(async move {
                    let _held = number;
                    pending().await
                });
            }
            Mood::Refuses => return Box::pin(async { Err(Status::permission_denied("no token")) }),
            Mood::Accepts | Mood::HangsOnce | Mood::Busy(..) => {}
        }
        let mut spans = self.0.spans.lock();
        for of_process in request.into_inner().resource_spans {
            let resource = attributes(&of_process.resource.unwrap_or_default().attributes);
            let of_scopes = of_process.scope_spans.into_iter().flat_map(|scope| scope.spans);
            for span in of_scopes {
                // A member that stops sends a batch again if it has no answer yet.
                if spans.iter().all(|known| known.span.span_id != span.span_id) {
                    spans.push(Received { resource: resource.clone(), span });
                }
            }
        }
        Box::pin(async { Ok(Response::new(ExportResponse::default())) })
    }
}
