//! Middleware of all HTTP requests that are not gRPC: checks the `Host` header of requests without TLS
//! (`--host-whitelist`, CVE-2018-5702), refuses [web pages](super::browsers) unless `--cors` names
//! them, and redirects paths that are not clean, such as `/v3//kv/range`.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Version, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use lockstep_core::member::error::EtcdError;

use super::{after, plain};
use crate::auth::caller::ClientAt;
use crate::connection::limits::Account;
use crate::node::Node;
use crate::telemetry::audit;

/// Who may send HTTP requests.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// `--cors`: origins as browsers send them, or `*` for all.
    pub(crate) origins: BTreeSet<String>,
    /// `--host-whitelist`. An empty set, or a set with `*`, allows all.
    pub(crate) hosts: BTreeSet<String>,
    /// The hosts of this server's own URLs.
    pub(crate) own_hosts: BTreeSet<String>,
}

pub(super) async fn check_host(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    match host_refusal(&access, &request) {
        Some(refused) => after(request, refused).await,
        None => next.run(request).await,
    }
}

/// All checks are one layer, because axum clones the inner layers for each request at each layer.
pub(super) async fn control(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    if let Some(refused) = host_refusal(&access, &request) {
        return after(request, refused).await;
    }
    let origin = access.named_origin(request.headers());
    let mut response = if let (None, Some(why)) = (&origin, access.refuses_page(&request)) {
        after(request, plain(StatusCode::FORBIDDEN, why.to_owned())).await
    } else if request.method() == Method::OPTIONS {
        after(request, StatusCode::OK.into_response()).await
    } else if let Some(to) = tidy_path(request.uri().path()) {
        let moved = moved(StatusCode::TEMPORARY_REDIRECT, request.method(), &to, request.uri().query());
        after(request, moved).await
    } else {
        next.run(request).await
    };
    if let Some(origin) = origin {
        let headers = response.headers_mut();
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        headers.append(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        headers.append(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let allowed = HeaderValue::from_static("accept, content-type, authorization");
        headers.append(header::ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    }
    response
}

/// Middleware of the JSON gateway. While authentication is enabled, a client whose certificate has a common name is
/// refused unless it logs in, with etcd's text: it would expect to be this user, but the gateway needs a token. This
/// only explains the refusal. The gateway itself keeps the name from counting.
pub(crate) async fn refuse_named(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    let is_gateway = ["/v3/", "/v3beta/"].iter().any(|prefix| request.uri().path().starts_with(prefix));
    let name = request.extensions().get().and_then(Account::user).filter(|name| is_gateway && !name.is_empty());
    if name.is_some() && node.auth().is_enabled() && !super::gateway::uses_login(&request) {
        let text = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
        return after(request, plain(StatusCode::BAD_REQUEST, text.to_owned())).await;
    }
    next.run(request).await
}

fn host_refusal(access: &Access, request: &Request) -> Option<Response> {
    if let Some(fault) = host_fault(request) {
        let mut refused = (StatusCode::BAD_REQUEST, format!("400 Bad Request: {fault}")).into_response();
        // As in Go, the connection is closed after this response.
        refused.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        return Some(refused);
    }
    // A browser that was tricked into a request to this server would refuse the server's certificate.
    let is_encrypted = request.extensions().get::<Account>().is_some_and(Account::is_encrypted);
    let host = host_name(request);
    if is_encrypted || allows(&access.hosts, &host) {
        return None;
    }
    tracing::warn!(host = host.as_str(), "rejecting HTTP request to prevent DNS rebinding attacks");
    Some(plain(StatusCode::MISDIRECTED_REQUEST, format!("{}\n", refusal(&host))))
}

fn allows(list: &BTreeSet<String>, who: &str) -> bool {
    list.is_empty() || list.contains("*") || list.contains(who)
}

/// Returns Go's error text if the `Host` header of an HTTP/1 request is missing, repeated or malformed.
fn host_fault(request: &Request) -> Option<&'static str> {
    if !matches!(request.version(), Version::HTTP_10 | Version::HTTP_11) {
        return None;
    }
    let is_needed = request.version() == Version::HTTP_11 && request.method() != Method::CONNECT;
    let mut hosts = request.headers().get_all(header::HOST).iter();
    match (hosts.next(), hosts.next()) {
        (None, _) => is_needed.then_some("missing required Host header"),
        (Some(_), Some(_)) => Some("too many Host headers"),
        (Some(host), None) => {
            let is_sound = |b: &u8| b.is_ascii_alphanumeric() || b"!$%&'()*+,-.:;=[]_~".contains(b);
            (!host.as_bytes().iter().all(is_sound)).then_some("malformed Host header")
        }
    }
}

/// The host that a request is for, without the port. As in Go, that of an absolute URL comes before the header.
pub(super) fn host_name(request: &Request) -> String {
    let named = request.headers().get(header::HOST).and_then(|v| v.to_str().ok());
    let host = request.uri().authority().map(|a| a.as_str()).or(named).unwrap_or_default();
    without_port(host).to_owned()
}

/// Removes the port from a host as Go does: cuts the text at the last colon, and removes the brackets of an IPv6
/// address. If the result is not a valid host, returns the whole text.
fn without_port(host: &str) -> &str {
    let Some((name, port)) = host.rsplit_once(':') else { return host };
    let bracketed = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    let is_odd = |c: char| matches!(c, '[' | ']') || (c == ':' && bracketed.is_none());
    let bare = bracketed.unwrap_or(name);
    if bare.contains(is_odd) || port.contains(['[', ']']) { host } else { bare }
}

fn refusal(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {host:?}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n"
    )
}

/// Returns the clean path to which a request is redirected, as in Go's router. Returns `None` if `path` is clean
/// already. A path is not clean if it has empty, `.` or `..` parts, or if it is the gateway's prefix without the
/// slash at its end. The v2 API has redirects of its own.
fn tidy_path(path: &str) -> Option<String> {
    if path == "/v3" || path == "/v3beta" {
        return Some("/v3/".to_owned());
    }
    if path.starts_with("/v2/") || !path.starts_with('/') || !(path.contains("//") || path.contains("/.")) {
        return None;
    }
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let mut tidy = format!("/{}", parts.join("/"));
    if path.ends_with('/') && !parts.is_empty() {
        tidy.push('/');
    }
    (tidy != path).then_some(tidy)
}

/// The response that redirects a client, as Go sends it.
pub(crate) fn moved(status: StatusCode, method: &Method, to: &str, query: Option<&str>) -> Response {
    let to = query.map_or_else(|| to.to_owned(), |query| format!("{to}?{query}"));
    let mut response = status.into_response();
    if matches!(*method, Method::GET | Method::HEAD) {
        let escaped = to.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&#34;");
        let reason = status.canonical_reason().unwrap_or_default();
        *response.body_mut() = Body::from(format!("<a href=\"{escaped}\">{reason}</a>.\n\n"));
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    }
    if let Ok(to) = HeaderValue::from_str(&to) {
        response.headers_mut().insert(header::LOCATION, to);
    }
    response
}

/// Middleware for pages that only a user with the role `root` may open. The header `Authorization` has the token.
/// Each request has a line in the audit log.
pub(crate) async fn root_only(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    if node.cannot_tell_root() {
        let text = "this member has not served yet, so it cannot tell who may do this\n".to_owned();
        return after(request, plain(StatusCode::SERVICE_UNAVAILABLE, text)).await;
    }
    let (account, uri) = (request.extensions().get::<Account>().cloned(), request.uri().clone());
    let identifying = node.identify(&ClientAt(request.headers(), account.as_ref(), uri.path()));
    let permitted = identifying.await.and_then(|caller| {
        let report =
            |error: &EtcdError| node.users.denials.report(&caller, account.as_ref(), uri.path(), *error, &String::new);
        node.require_root(&caller).inspect_err(report).map(|()| caller)
    });
    let caller = match permitted {
        Ok(caller) => caller,
        Err(error) => return (StatusCode::FORBIDDEN, format!("{error}\n")).into_response(),
    };
    if !request.method().is_safe()
        && let Err(error) = node.telemetry.audit.check()
    {
        return after(request, plain(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))).await;
    }
    let (method, query) = (format!("{} {}", request.method(), uri.path()), uri.query().unwrap_or_default());
    let mut entry = node.telemetry.audit.begin(caller.who(account.as_ref()), &method, || query.to_owned());
    let response = next.run(request).await;
    let status = response.status().to_string();
    entry.end(None, if response.status().is_success() { audit::OK } else { &status });
    response
}
