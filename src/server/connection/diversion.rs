//! Makes clients use another member, while the port stays open for probes and for operators.
//!
//! Clients leave a member whose connections break, and few leave it for any error. So while a member diverts them:
//!
//! * Open connections take no further requests. Those under way get a second to end.
//! * A new connection is closed unless it sends a request without waiting for the server's first frame. gRPC's clients
//!   wait for that frame, so they never use the connection. Clients of pages do not wait, and neither does
//!   `lockstepctl` at its second attempt.
//! * That of a [Go client](is_go_client) stays open instead, and gets no frame until the diversion ends.
//! * A new connection that sends nothing at all is closed soon, even before TLS. The TCP gateway probes for that.
//! * On a new connection, an application's request is refused with the reason, and ends the connection.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, StreamExt};
use lockstep_host::client::CANNOT_SERVE;
use lockstep_host::net::acceptor::{Accepted, stays_silent};
use lockstep_http2::PREFACE;
use lockstep_http2::frame::SETTINGS;
use tokio::sync::{SetOnce, watch};
use tokio::time::sleep;
use tonic::Status;

use super::app::App;
use super::kind::Kind;

/// Marks a refusal over HTTP, so that a proxy knows that the request was not carried out.
pub const DIVERTED_HEADER: &str = "lockstep-diverted";
/// How long a new connection may stay silent. A member that serves waits for ten seconds, and an etcd for longer.
pub const SILENCE_LIMIT: Duration = Duration::from_millis(500);
const DRAIN_LIMIT: Duration = Duration::from_secs(1);
/// The time in which a refusal is written, before its connection breaks.
const BREAK_DELAY: Duration = Duration::from_millis(10);
/// What operators need: status, snapshots, alarms, members, and a login for these.
const OPERATORS_CALLS: &[&str] = &[
    "/etcdserverpb.Maintenance/",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Auth/AuthStatus",
];
/// The same in the gateway, after `/v3/` or `/v3beta/`, and in the v2 API.
const OPERATORS_PAGES: &[&str] = &["maintenance/", "cluster/", "auth/authenticate", "auth/status", "members", "stats/"];

/// Why a member diverts its clients; `None` while it serves them.
pub(crate) type Reason = Option<&'static str>;

/// One connection's part in a diversion.
pub(super) struct Visit {
    reason: watch::Receiver<Reason>,
    /// The connection was opened during a diversion that still lasts.
    is_late: AtomicBool,
    /// Set by the first request of an application.
    is_applications: SetOnce<()>,
}

impl Visit {
    pub(super) fn new(reason: watch::Receiver<Reason>) -> Arc<Visit> {
        Arc::new(Visit { reason, is_late: AtomicBool::new(false), is_applications: SetOnce::new() })
    }

    /// Returns whether a connection is closed without being opened.
    pub(super) async fn turns_away(&self, accepted: &Accepted) -> bool {
        let diverts = self.reason.borrow().is_some();
        diverts && stays_silent(accepted, SILENCE_LIMIT).await
    }

    /// Call this before the connection is served. Returns whether that is during a diversion.
    pub(super) fn begin(&self) -> bool {
        let is_late = self.reason.borrow().is_some();
        self.is_late.store(is_late, Ordering::Relaxed);
        is_late
    }

    /// Takes note of a request. Returns what must answer it, if it is refused.
    pub(super) fn refuses(&self, kind: Kind, path: &str) -> Option<App> {
        if !is_applications(kind, path) {
            return None;
        }
        let _ = self.is_applications.set(());
        let reason = self.is_late.load(Ordering::Relaxed).then(|| *self.reason.borrow())??;
        Some(Router::new().fallback(async move |request: Request| refusal(Kind::of(&request), reason)).into())
    }

    /// Waits until the connection must take no further requests.
    pub(super) async fn dismissed(&self) {
        if self.is_late.load(Ordering::Relaxed) {
            tokio::select! {
                () = self.used() => return,
                () = self.until(false) => self.is_late.store(false, Ordering::Relaxed),
            }
        }
        self.until(true).await;
    }

    /// Waits until the connection must end. That never happens to an operator's, which may be saving the last copy.
    pub(super) async fn overdue(&self) {
        self.used().await;
        loop {
            self.until(true).await;
            if tokio::time::timeout(DRAIN_LIMIT, self.until(false)).await.is_err() {
                return;
            }
        }
    }

    /// Waits for the first request of an application.
    pub(super) async fn used(&self) {
        self.is_applications.wait().await;
    }

    pub(super) async fn until(&self, diverts: bool) {
        if self.reason.clone().wait_for(|reason| reason.is_some() == diverts).await.is_err() {
            pending().await
        }
    }
}

/// Whether these are the first bytes of grpc-go, whose `SETTINGS` frame is empty. etcd's client dials all its endpoints
/// at once, so a silent one delays nothing. But each closed connection would lengthen its pause, up to two minutes,
/// and a client without another endpoint would return that much later than its member. Other libraries try their
/// endpoints in turn, and need the close.
pub(super) fn is_go_client(received: &[u8]) -> bool {
    matches!(received.strip_prefix(PREFACE), Some([0, 0, 0, SETTINGS, ..]))
}

fn is_applications(kind: Kind, path: &str) -> bool {
    let is_among = |path: &str, list: &[&str]| list.iter().any(|start| path.starts_with(start));
    match kind {
        Kind::Call => !is_among(path, OPERATORS_CALLS),
        Kind::Page => match path.trim_start_matches('/').split_once('/') {
            Some((api, rest)) => (api == "v2" || api.starts_with("v3")) && !is_among(rest, OPERATORS_PAGES),
            None => false,
        },
    }
}

fn refusal(kind: Kind, reason: &str) -> Response {
    let message = format!("{CANNOT_SERVE}, because {reason}; use another endpoint");
    if kind == Kind::Call {
        return Status::unavailable(message).into_http();
    }
    let json = serde_json::json!({ "error": message, "code": tonic::Code::Unavailable as i32, "message": message });
    // The body breaks off after its text, because no status makes a Patroni before 4.0.6 change members.
    let end = stream::once(sleep(BREAK_DELAY)).map(|()| Err(io::Error::other("the client is diverted")));
    let body = Body::from_stream(stream::iter([Ok(format!("{json}\n"))]).chain(end));
    let headers = [(header::CONTENT_TYPE.as_str(), "application/json"), (DIVERTED_HEADER, "true")];
    (StatusCode::SERVICE_UNAVAILABLE, headers, body).into_response()
}
