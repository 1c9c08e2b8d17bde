//! etcd's v2 API, with `--enable-v2`: keys, members, statistics and users. Paths, statuses, headers and bodies are
//! those of etcd 3.4.
//!
//! ```text
//! keys      /v2/keys
//! members   /v2/members, /v2/machines
//! stats     /v2/stats
//! auth      /v2/auth, and who may do what
//! form      the fields of a request, as Go reads them
//! print     the JSON of nodes, events and errors
//! record    the audit log, and the statistics of callers
//! source    where the keys are
//! v2v3      the keys in the v3 store, with `--experimental-enable-v2v3`
//! ```

pub mod auth;
pub mod form;
mod keys;
mod members;
pub mod print;
mod record;
mod source;
pub(crate) mod stats;
pub mod v2v3;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use http_body_util::BodyExt;
use lockstep_core::member::v2::path;
use lockstep_host::golang::{escape_path, unescape_url};

use self::stats::Stats;
use self::v2v3::V3Keys;
use crate::cluster::reconfigure::Reconfigure;
use crate::connection::limits::Account;
use crate::http::{access, after, drain, fallback, plain};
use crate::node::Node;

/// A request fails if no bytes of its body arrive for this long.
const IDLE_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct Api {
    node: Arc<Node>,
    reconfigure: Arc<Reconfigure>,
    stats: Arc<Stats>,
    /// With `--experimental-enable-v2v3`, the keys of the v3 store that are served.
    v3_keys: Option<Arc<V3Keys>>,
}

pub(crate) fn router(
    node: Arc<Node>,
    reconfigure: Arc<Reconfigure>,
    stats: Arc<Stats>,
    v3_keys: Option<V3Keys>,
) -> Router {
    let api = Api { node, reconfigure, stats, v3_keys: v3_keys.map(Arc::new) };
    let recorded = move |request| record::record(api.node.telemetry.clone(), request, |request| answer(api, request));
    Router::new().route("/v2/{*path}", any(recorded))
}

async fn answer(api: Api, request: Request) -> Response {
    // Go decodes the path before it looks for the page.
    let Ok(decoded) = unescape_url(request.uri().path().as_bytes(), false) else {
        // As in Go, the connection is closed after this response.
        return (StatusCode::BAD_REQUEST, [(header::CONNECTION, "close")], "400 Bad Request").into_response();
    };
    let clean = path::clean_with_slash(&decoded);
    if clean != decoded {
        let moved =
            access::moved(StatusCode::MOVED_PERMANENTLY, request.method(), &escape_path(&clean), request.uri().query());
        return after(request, moved).await;
    }
    let below = |page: &str| {
        let rest = decoded.strip_prefix(page.as_bytes())?;
        (rest.is_empty() || rest[0] == b'/').then(|| rest.to_vec())
    };
    if let Some(key) = below("/v2/keys") {
        return keys::answer(api, key, request).await;
    }
    if let Some(rest) = below("/v2/members") {
        return members::answer(api, &rest, request).await;
    }
    if let Some(page) = below("/v2/auth") {
        return auth::answer(api, &page, request).await;
    }
    match &*decoded {
        b"/v2/machines" => members::machines(&api, request.method()),
        b"/v2/stats/store" | b"/v2/stats/self" | b"/v2/stats/leader" => {
            stats::answer(&api, &decoded["/v2/stats/".len()..], request.method()).await
        }
        _ => fallback(request).await,
    }
}

impl Api {
    fn add_cluster(&self, response: &mut Response) {
        let id = HeaderValue::from_str(&format!("{:x}", self.node.cluster_id)).expect("digits");
        response.headers_mut().insert("x-etcd-cluster-id", id);
    }
}

/// Refuses a method that is not in the list.
fn allow(methods: &[Method], method: &Method) -> Result<(), Box<Response>> {
    if methods.contains(method) {
        return Ok(());
    }
    let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    let names: Vec<&str> = methods.iter().map(Method::as_str).collect();
    let names = HeaderValue::from_str(&names.join(",")).expect("methods are header values");
    response.headers_mut().insert(header::ALLOW, names);
    Err(Box::new(response))
}

fn json(status: StatusCode, body: impl Into<Body>) -> Response {
    let mut response = (status, body.into()).into_response();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Reads the whole body of a request. Returns `None` if it has more than `most` bytes. The bytes are charged to the
/// client's connection until this function returns.
pub async fn read_body(mut body: Body, most: usize, account: Option<&Account>) -> Result<Option<Vec<u8>>, String> {
    if body.size_hint().lower() > most as u64 {
        drain(body).await;
        return Ok(None);
    }
    let mut charge = Charge { account, bytes: 0 };
    let mut received = Vec::new();
    loop {
        let frame = match tokio::time::timeout(IDLE_LIMIT, body.frame()).await {
            Ok(Some(Ok(frame))) => frame,
            Ok(None) => return Ok(Some(received)),
            // The client has disconnected, or has sent nothing for too long.
            Ok(Some(Err(_))) | Err(_) => return Err("unexpected EOF".to_owned()),
        };
        let data: Bytes = frame.into_data().unwrap_or_default();
        if received.len() + data.len() > most {
            return Ok(None);
        }
        if !charge.grow(data.len()) {
            return Err("etcdserver: too many requests".to_owned());
        }
        received.extend_from_slice(&data);
    }
}

struct Charge<'a> {
    account: Option<&'a Account>,
    bytes: usize,
}

impl Charge<'_> {
    fn grow(&mut self, bytes: usize) -> bool {
        let is_allowed = self.account.is_none_or(|account| account.receive(bytes));
        self.bytes += if is_allowed { bytes } else { 0 };
        is_allowed
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        if let Some(account) = self.account {
            account.release(self.bytes);
        }
    }
}
