//! Sends the requests of clients to members.
//!
//! A request that has not reached a member goes to the next one. After that, only a read can be repeated: a write may
//! have been carried out, and could then undo the change of another client.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::response::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use bytes::Bytes;
use http_body_util::Full;
use lockstep_server::connection::app::{App, Pings};
use lockstep_server::connection::limits::Account;
use lockstep_server::http;
use lockstep_server::http::access::Access;
use lockstep_server::telemetry::process::METRICS;
use lockstep_server::v2::read_body;
use serde_json::json;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::member::{Answer, Failure, Member};
use super::members::Members;
use super::watch::{self, Watch};

/// The size of the longest request. A member accepts no longer form.
const REQUEST_BYTES_MAX: usize = 12 << 20;
/// How much of the answer to a read must have arrived before the client gets the first byte. If the member fails
/// earlier, another one answers.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// Errors of a member that has no part in the cluster at the moment. Another one may have.
const MEMBERS_FAULTS: [&str; 4] =
    ["etcdserver: request timed out", "etcdserver: no leader", "etcdserver: server stopped", "During election"];

/// Headers that belong to one connection.
const HOP_HEADERS: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailers",
    "transfer-encoding",
    "upgrade",
    // The proxy has already asked the client for the body.
    "expect",
];
/// The proxy sets these itself. With those of the member in addition, browsers would refuse the response.
const CORS_HEADERS: [header::HeaderName; 3] =
    [header::ACCESS_CONTROL_ALLOW_HEADERS, header::ACCESS_CONTROL_ALLOW_METHODS, header::ACCESS_CONTROL_ALLOW_ORIGIN];

/// By this header, a member knows that the certificate of the connection is not that of the client. Otherwise every
/// client of the proxy would be the v3 user in the proxy's certificate, such as for backups and profiles.
const RELAYED: &str = "grpcgateway-accept";

struct Proxy {
    members: Arc<Members>,
    /// What this proxy adds to the header `Via`, by which it recognises its own requests.
    via: HeaderValue,
}

/// A request that can be sent to several members.
#[derive(Clone)]
pub(super) struct Asked {
    pub method: Method,
    /// Path and query.
    pub target: Uri,
    pub headers: HeaderMap,
    pub body: Bytes,
}

pub(super) fn app(members: Arc<Members>, access: Access, is_readonly: bool) -> App {
    let id = RandomState::new().hash_one("via");
    let via = HeaderValue::try_from(format!("1.1 lockstep-{id:016x}")).expect("it has only letters and digits");
    let pages = Router::new().route("/v2/config/local/proxy", any(endpoints)).fallback(answer);
    let mut pages = http::guarded(pages.with_state(Arc::new(Proxy { members, via })), access.clone());
    if is_readonly {
        pages = pages.layer(from_fn(refuse_writes));
    }
    let pages = http::host_checked(Router::new().route("/metrics", any(metrics)), access).fallback_service(pages);
    App::of_services(None, Router::new().route("/{*method}", any(refuse_call)), pages, Pings::Unlimited)
}

async fn refuse_call() -> Response {
    tonic::Status::unimplemented("this proxy serves only the v2 API; use grpc-proxy or gateway").into_http()
}

async fn refuse_writes(request: Request, next: Next) -> Response {
    match *request.method() {
        Method::GET => next.run(request).await,
        _ => StatusCode::NOT_IMPLEMENTED.into_response(),
    }
}

async fn metrics() -> Response {
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], METRICS.page_with(Vec::new())).into_response()
}

/// Lists the members that have not failed.
async fn endpoints(State(proxy): State<Arc<Proxy>>, method: Method) -> Response {
    if let Err(refusal) = http::only(Method::GET, &method) {
        return *refusal;
    }
    let members = proxy.members.in_order();
    let urls: Vec<_> = members.iter().filter(|member| member.is_available()).map(|member| &member.url).collect();
    let kind = "text/plain; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], format!("{}\n", json!({ "endpoints": urls }))).into_response()
}

async fn answer(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let (method, began) = (label(request.method()), Instant::now());
    METRICS.v2_proxy_requests.with_label_values(&[method]).inc();
    let vias = request.headers().get_all(header::VIA);
    if vias.iter().any(|via| via == proxy.via) {
        warn!("a member's --advertise-client-urls lead to this proxy itself");
        return refuse(StatusCode::LOOP_DETECTED, "the URL of a member leads to this proxy itself");
    }
    let account = request.extensions().get::<Account>().cloned();
    let (asked, _held) = match proxy.read(request, account).await {
        Ok(read) => read,
        Err(error) => {
            let text = format!("failed to read request body: {error}");
            return refuse(StatusCode::INTERNAL_SERVER_ERROR, &text);
        }
    };
    let response = proxy.pass_on(asked).await;
    let (status, response) = match response {
        Ok(response) => (response.status(), response),
        Err(Refusal { status, text, metric }) => {
            METRICS.v2_proxy_dropped.with_label_values(&[method, metric]).inc();
            return refuse(status, &text);
        }
    };
    METRICS.v2_proxy_handled.with_label_values(&[method, status.as_str()]).inc();
    METRICS.v2_proxy_seconds.with_label_values(&[method]).observe(began.elapsed().as_secs_f64());
    response
}

/// Why the proxy itself answers with an error.
struct Refusal {
    status: StatusCode,
    text: String,
    /// The value of a label.
    metric: &'static str,
}

impl Proxy {
    /// Reads a request, and charges its body to the client.
    async fn read(&self, request: Request, account: Option<Account>) -> Result<(Asked, Held), String> {
        let (head, body) = request.into_parts();
        let body = read_body(body, REQUEST_BYTES_MAX, account.as_ref()).await?;
        let body = Bytes::from(body.ok_or("http: request body too large")?);
        let mut headers = head.headers;
        HOP_HEADERS.iter().for_each(|name| drop(headers.remove(*name)));
        // The proxy's own flags have admitted this browser.
        [header::ORIGIN, header::ACCEPT_LANGUAGE].iter().for_each(|name| drop(headers.remove(name)));
        // These would contradict the body in the case of HTTP/2.
        headers.remove(header::CONTENT_LENGTH);
        headers.append(header::VIA, self.via.clone());
        headers.insert(RELAYED, HeaderValue::from_static("*/*"));
        if let Some(value) = account.as_ref().and_then(|account| forwarded_for(&headers, account.remote())) {
            headers.insert("x-forwarded-for", value);
        }
        // In HTTP/2, the host is a part of the URI.
        if let Some(host) = head.uri.authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok()) {
            headers.entry(header::HOST).or_insert(host);
        }
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let target = target.parse().map_err(|error| format!("{error}"))?;
        let held = Held::new(account, body.len())?;
        Ok((Asked { method: head.method, target, headers, body }, held))
    }

    async fn pass_on(&self, asked: Asked) -> Result<Response, Refusal> {
        let members = self.members.in_order();
        if members.is_empty() {
            let (status, text) = (StatusCode::SERVICE_UNAVAILABLE, "zero endpoints currently available".to_owned());
            return Err(Refusal { status, text, metric: "zero_endpoints" });
        }
        let is_repeatable = [Method::GET, Method::HEAD].contains(&asked.method);
        let mut refused = None;
        for member in &members {
            let error = match member.send(asked.request()).await {
                Ok(response) => match self.examine(&asked, member, response.into_parts()).await {
                    Ok(response) if is_repeatable && response.status().is_server_error() => {
                        refused = Some(response);
                        continue;
                    }
                    Ok(response) => return Ok(response),
                    Err(error) => Failure::Lost(error),
                },
                Err(error) => error,
            };
            METRICS.v2_proxy_dropped.with_label_values(&[label(&asked.method), "failed_sending_request"]).inc();
            let (Failure::Unsent(why) | Failure::Lost(why)) = &error;
            debug!(endpoint = member.url, error = why, "failed to direct request");
            member.fail(why);
            if let (Failure::Lost(why), false) = (&error, is_repeatable) {
                let text = format!("the member has failed, and may have processed the request: {why}");
                return Err(Refusal { status: StatusCode::BAD_GATEWAY, text, metric: "failed_getting_response" });
            }
        }
        refused.ok_or_else(|| {
            let text = format!("unable to get response from {} endpoint(s)", members.len());
            Refusal { status: StatusCode::BAD_GATEWAY, text, metric: "failed_getting_response" }
        })
    }

    /// Makes the response for the client. Fails if the member has failed before that.
    async fn examine(
        &self,
        asked: &Asked,
        member: &Arc<Member>,
        (mut head, mut answer): (Parts, Answer),
    ) -> Result<Response, String> {
        HOP_HEADERS.iter().for_each(|name| drop(head.headers.remove(*name)));
        CORS_HEADERS.iter().for_each(|name| drop(head.headers.remove(name)));
        if head.status == StatusCode::OK && watch::is_watch(asked) {
            // If another member sends the event, its length can differ, because a TTL has become shorter.
            head.headers.remove(header::CONTENT_LENGTH);
            let watch = Watch::new(self.members.clone(), asked.clone(), &head.headers, answer);
            return Ok(Response::from_parts(head, watch.into_body()));
        }
        let (start, is_complete) = answer.start(READ_AHEAD_BYTES).await?;
        if head.status.is_server_error() {
            let text = String::from_utf8_lossy(&start);
            if let Some(fault) = MEMBERS_FAULTS.iter().find(|fault| text.contains(**fault)) {
                member.fail(fault);
            }
        }
        let body = if is_complete { Body::from(start) } else { answer.into_body(start) };
        Ok(Response::from_parts(head, body))
    }
}

impl Asked {
    pub(super) fn request(&self) -> axum::http::Request<Full<Bytes>> {
        let mut request = axum::http::Request::new(Full::new(self.body.clone()));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.target.clone();
        *request.headers_mut() = self.headers.clone();
        request
    }
}

/// The body of a request, charged to the client's connection until a member has answered.
struct Held {
    account: Option<Account>,
    bytes: usize,
}

impl Held {
    fn new(account: Option<Account>, bytes: usize) -> Result<Held, String> {
        match account.as_ref().is_none_or(|account| account.receive(bytes)) {
            true => Ok(Held { account, bytes }),
            false => Err("too many requests".to_owned()),
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account.release(self.bytes);
        }
    }
}

/// Adds the client's address to those of the proxies before this one.
fn forwarded_for(headers: &HeaderMap, remote: &str) -> Option<HeaderValue> {
    let host = remote.rsplit_once(':')?.0.trim_matches(['[', ']']);
    let earlier = headers.get_all("x-forwarded-for").iter().filter_map(|value| value.to_str().ok());
    HeaderValue::try_from(earlier.chain([host]).collect::<Vec<_>>().join(", ")).ok()
}

/// An error of the proxy, in etcd's format.
fn refuse(status: StatusCode, text: &str) -> Response {
    let body = json!({ "message": format!("httpproxy: {text}") }).to_string();
    (status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// The method as the value of a label. Clients can invent methods, and each value would stay in memory.
fn label(method: &Method) -> &'static str {
    let known = ["GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS", "PATCH"];
    known.into_iter().find(|name| method == *name).unwrap_or("other")
}
