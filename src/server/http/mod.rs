//! The HTTP endpoints of the client port that are not gRPC: the JSON gateway, metrics, health, version and debug
//! pages.
//!
//! The health and version pages access the member only through the trait [`Health`]. [`router`] sets no fallback,
//! because it is merged with other pages. [`fallback`] is the fallback of the merged router.

pub mod access;
pub(crate) mod backups;
mod browsers;
pub mod debug;
pub(crate) mod facts;
pub mod gateway;
pub mod health;
pub(crate) mod log_level;
pub mod metrics;
pub(crate) mod moments;
mod probe;
pub(crate) mod recovery;
pub(crate) mod version;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt;
use lockstep_core::member::raft::Lag;
pub use lockstep_proto::etcdserverpb::AlarmType;

use crate::connection::kind::{Kind, unknown_service};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::process::METRICS;

/// What the asynchronous methods of [`Health`] return.
pub type Answer<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// The state of a member that the health and version pages show.
pub trait Health: Send + Sync + 'static {
    fn has_leader(&self) -> bool;
    /// Raised alarms: member id and type.
    fn alarms(&self) -> Vec<(u64, AlarmType)>;
    fn is_learner(&self) -> bool;
    /// The cluster version, such as `3.7.0`, or `None` if the cluster has not decided on a version yet.
    fn cluster_version(&self) -> Option<String>;
    /// The version of the store's schema, or `None` if it is not known yet.
    fn storage_version(&self) -> Option<String>;
    /// A path that cannot be written because its disk is full, or `None` if no disk is full.
    fn full_disk(&self) -> Option<String>;
    /// Why this member does not keep up with its leader or its clients, or `None` if it does.
    fn lag(&self) -> Option<Lag> {
        None
    }
    /// Whether this member knows that a part of its store is unreadable.
    fn is_damaged(&self) -> bool {
        false
    }
    /// Whether this member's store or log was deleted or replaced while it runs.
    fn has_lost_files(&self) -> bool {
        false
    }
    /// Whether a peer has this member's cluster ID, but another history.
    fn has_strangers(&self) -> bool {
        false
    }
    /// Reads one key from this member's store, without consensus. The error is the text that a client would receive
    /// for the same read.
    fn serializable_read(&self) -> Answer<'_>;
    /// Reads one key with a linearizable read.
    fn linearizable_read(&self) -> Answer<'_>;
}

/// Serves `/health`, `/livez` and `/readyz` with their sub-paths, and `/version`. A health check fails if its read
/// takes longer than `request_limit`. In etcd, this limit is 5 s plus twice the election timeout.
pub fn router(member: Arc<dyn Health>, request_limit: Duration) -> Router {
    router_with(member, request_limit, METRICS.clone())
}

/// Like [`router`], but counts in `metrics`.
pub(crate) fn router_with(member: Arc<dyn Health>, request_limit: Duration, metrics: Arc<Metrics>) -> Router {
    health::router(member.clone(), request_limit, metrics).merge(version::router(member))
}

/// Applies the checks of [`access`] to all requests for `pages`.
pub fn guarded(pages: Router, access: access::Access) -> Router {
    pages.layer(from_fn_with_state(Arc::new(access), access::control))
}

/// Applies only the check of `Host`, for pages that have no CORS headers.
pub fn host_checked(pages: Router, access: access::Access) -> Router {
    pages.layer(from_fn_with_state(Arc::new(access), access::check_host))
}

/// Answers requests that match no route: a gRPC request gets the error for an unknown service, and any other
/// request Go's 404 page.
pub async fn fallback(request: Request) -> Response {
    match Kind::of(&request) {
        Kind::Call => unknown_service(request).await,
        Kind::Page => after(request, plain(StatusCode::NOT_FOUND, "404 page not found\n".to_string())).await,
    }
}

/// Answers the requests for pages on a port that serves only gRPC.
pub(crate) async fn only_grpc(request: Request) -> Response {
    let text = "this URL serves only gRPC; --listen-client-http-urls has the URLs for other HTTP requests\n";
    after(request, plain(StatusCode::UNSUPPORTED_MEDIA_TYPE, text.to_owned())).await
}

/// Reads the rest of the request's body, if the body is small, and then returns `response`. Otherwise hyper might
/// close the connection while the client is still sending, and the client might not receive the response.
pub(crate) async fn after(request: Request, response: Response) -> Response {
    drain(request.into_body()).await;
    response
}

/// Reads the rest of a request's body, if it is small.
pub(crate) async fn drain(mut body: Body) {
    const MOST_BYTES: usize = 256 << 10;
    const LIMIT: Duration = Duration::from_secs(5);
    let rest = async {
        let mut read = 0;
        while read <= MOST_BYTES
            && let Some(Ok(frame)) = body.frame().await
        {
            read += frame.data_ref().map_or(0, |data| data.len());
        }
    };
    // If the body exceeds `MOST_BYTES` or takes longer than `LIMIT`, its rest is not read.
    let _ = tokio::time::timeout(LIMIT, rest).await;
}

/// A plain-text page, as Go's `http.Error` and etcd's health checks send it.
pub fn plain(status: StatusCode, body: String) -> Response {
    let mut response = (status, body).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Refuses a request with status 405 if its method is not `wanted`. Each page of etcd accepts only one method:
/// pages for GET do not even accept HEAD.
pub fn only(wanted: Method, method: &Method) -> Result<(), Box<Response>> {
    if *method == wanted {
        return Ok(());
    }
    let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_string());
    let name = HeaderValue::from_str(wanted.as_str()).expect("a method is a header value");
    response.headers_mut().insert(header::ALLOW, name);
    Err(Box::new(response))
}

/// The values of one query parameter, in the order in which they occur. Invalid UTF-8 in a value becomes U+FFFD.
fn query_values(query: Option<&str>, name: &str) -> Vec<String> {
    let pairs = url::form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    pairs.filter(|(key, _)| key == name).map(|(_, value)| value.into_owned()).collect()
}
