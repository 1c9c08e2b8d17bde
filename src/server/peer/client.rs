//! HTTP requests to another member. A connection carries one request at a time. Every request has a time limit, and
//! every response has a size limit.
//!
//! The public functions ask other members for the list of members and for their versions. They are used to bootstrap
//! or join a cluster, and to check which versions the other members run. Raft does not use them.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use lockstep_core::member::membership::Member;
use lockstep_host::net::dialer::{Dialer, still_leads_to};
use lockstep_host::net::http1::{self, Connection};
use lockstep_host::net::limited::Limited;
use lockstep_host::net::stream::Stream;
use lockstep_host::net::tls::Certificate;
use serde::Deserialize;
use tokio::time::timeout;
use tracing::warn;

use super::conn::{PeerUrl, WRITE_TIMEOUT, answer_limit, dial, request};
use super::identity::{X_ETCD_CLUSTER_ID, parse_hex, text};
use super::kept::Kept;

/// The size limit of the responses that `read_body` reads.
const MAX_ANSWER_BYTES: usize = 1024 * 1024;

/// The members of a running cluster, as reported by one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteCluster {
    pub cluster_id: u64,
    pub members: Vec<Member>,
}

/// The versions that a member reports: its own version, and the cluster version, which is "not_decided" until a
/// leader has set it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Versions {
    #[serde(rename = "etcdserver")]
    pub server: String,
    #[serde(rename = "etcdcluster")]
    pub cluster: String,
}

/// Why no peer gave a usable answer.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("could not retrieve {what} from the given URLs ({urls}): {last}; are these members running?")]
    NoAnswer { what: &'static str, urls: String, last: String },
    #[error("{url} answered with a cluster that has no members")]
    NoMembers { url: String },
}

/// Asks the peers at these URLs, one after the other, for the members of their cluster, and returns the first
/// usable response. `limit` applies to each URL. etcd uses 10 s when a member joins a cluster, and 1 s when a
/// member only checks whether it has been bootstrapped before.
pub async fn get_cluster_from_peers(
    dialer: &Dialer,
    urls: &[String],
    limit: Duration,
) -> Result<RemoteCluster, ClusterError> {
    let (cluster, url) = ask(dialer, None, urls, "cluster information", "/members", limit, |headers, body| {
        let id = text(headers, &X_ETCD_CLUSTER_ID).and_then(parse_hex).ok_or("the response has no cluster id")?;
        let members = serde_json::from_slice::<Option<Vec<Member>>>(body).map_err(|e| e.to_string())?;
        Ok(RemoteCluster { cluster_id: id, members: members.unwrap_or_default() })
    })
    .await?;
    if cluster.members.is_empty() {
        return Err(ClusterError::NoMembers { url });
    }
    Ok(cluster)
}

/// Asks the member with these peer URLs for its versions. Tries the URLs one after the other, and returns the first
/// usable response.
pub async fn get_version(dialer: &Dialer, urls: &[String], limit: Duration) -> Result<Versions, ClusterError> {
    ask_version(dialer, None, urls, limit).await
}

pub(super) async fn ask_version(
    dialer: &Dialer,
    kept: Option<&Kept>,
    urls: &[String],
    limit: Duration,
) -> Result<Versions, ClusterError> {
    let parse = |_: &HeaderMap, body: &[u8]| serde_json::from_slice(body).map_err(|e| e.to_string());
    Ok(ask(dialer, kept, urls, "the version", "/version", limit, parse).await?.0)
}

async fn ask<T>(
    dialer: &Dialer,
    kept: Option<&Kept>,
    urls: &[String],
    what: &'static str,
    path: &str,
    limit: Duration,
    parse: impl Fn(&HeaderMap, &[u8]) -> Result<T, String>,
) -> Result<(T, String), ClusterError> {
    let mut last = "no URLs were given".to_owned();
    for url in urls {
        let answer = async {
            let url = url.parse::<PeerUrl>().map_err(|e| e.to_string())?;
            let (headers, body) = get_over(dialer, kept, &url, path, limit).await.map_err(|e| e.to_string())?;
            parse(&headers, &body)
        };
        match answer.await {
            Ok(answer) => return Ok((answer, url.clone())),
            Err(error) => {
                warn!(address = %format_args!("{url}{path}"), %error, "failed to get {what}");
                last = format!("{url}{path}: {error}");
            }
        }
    }
    Err(ClusterError::NoAnswer { what, urls: urls.join(","), last })
}

/// Sends a GET over a new connection. A response with any other status than 200 is an error.
pub(super) async fn get(
    dialer: &Dialer,
    url: &PeerUrl,
    path: &str,
    limit: Duration,
) -> Result<(HeaderMap, Bytes), RequestError> {
    get_with(dialer, url, path, HeaderMap::new(), limit).await
}

/// Like [`get`], over one of the `kept` connections if there are any.
pub(super) async fn get_over(
    dialer: &Dialer,
    kept: Option<&Kept>,
    url: &PeerUrl,
    path: &str,
    limit: Duration,
) -> Result<(HeaderMap, Bytes), RequestError> {
    match kept {
        Some(kept) => kept.get(dialer, url, path, limit).await,
        None => get(dialer, url, path, limit).await,
    }
}

pub(super) async fn get_with(
    dialer: &Dialer,
    url: &PeerUrl,
    path: &str,
    headers: HeaderMap,
    limit: Duration,
) -> Result<(HeaderMap, Bytes), RequestError> {
    exchange(dialer, url, limit, |mut link| async move { link.get(path, headers).await }).await
}

/// Sends a POST without a body over a new connection, and returns the response, whatever its status is.
pub(super) async fn post(
    dialer: &Dialer,
    url: &PeerUrl,
    path: &str,
    headers: HeaderMap,
    limit: Duration,
) -> Result<(StatusCode, Bytes), RequestError> {
    exchange(dialer, url, limit, |mut link| async move {
        let response = link.send(Method::POST, path, headers, Bytes::new()).await?;
        let status = response.status();
        Ok((status, read_body(response).await?))
    })
    .await
}

/// Why a request to a peer failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("the peer has no URL that can be dialled")]
    NoUrl,
    #[error(transparent)]
    Dial(#[from] io::Error),
    #[error("{}", chain(.0))]
    Http(#[from] hyper::Error),
    #[error("timed out waiting for {0}")]
    TimedOut(&'static str),
    #[error("the answer is over the limit of {0} bytes")]
    TooLarge(usize),
    /// The peer answered with status 412, because it belongs to another cluster or runs an incompatible version.
    /// The text is the body of the response.
    #[error("{0}")]
    Incompatible(String),
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("unexpected http status {status}: {body}")]
    Refused { status: StatusCode, body: String },
}

impl RequestError {
    /// Whether nothing listens at the URL. A proxy says so by closing the connection, or by its status.
    pub(super) fn is_refusal(&self) -> bool {
        match self {
            // A process that is just ending closes what it has accepted. A Unix socket may have lost its file.
            RequestError::Dial(error) => {
                use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
                matches!(error.kind(), ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof | NotFound)
            }
            RequestError::Http(error) => !error.is_parse() && !error.is_timeout(),
            RequestError::Refused { status, .. } => {
                [StatusCode::BAD_GATEWAY, StatusCode::SERVICE_UNAVAILABLE].contains(status)
            }
            _ => false,
        }
    }

    pub(super) fn refused(status: StatusCode, body: &[u8]) -> RequestError {
        const SHOWN: usize = 256;
        let body = String::from_utf8_lossy(&body[..body.len().min(SHOWN)]).trim_end().to_owned();
        match status {
            StatusCode::GONE => RequestError::Removed,
            StatusCode::PRECONDITION_FAILED => RequestError::Incompatible(body),
            _ => RequestError::Refused { status, body },
        }
    }
}

/// A connection that this member has dialled. Dropping the `Link` closes the connection.
pub(super) struct Link {
    host: http::HeaderValue,
    /// `None` for a Unix socket.
    remote: Option<SocketAddr>,
    /// The serial number of the certificate at the other end. Empty without TLS.
    pub serial: String,
    connection: Connection,
}

impl Link {
    pub(super) async fn open(dialer: &Dialer, url: &PeerUrl) -> Result<Link, RequestError> {
        let stream = dial(dialer, url).await?;
        let remote = if let Stream::Tcp(socket) = stream.socket() { socket.peer_addr().ok() } else { None };
        let serial = stream.peer_certificate().map(Certificate::serial_text).unwrap_or_default();
        let connection = Connection::new(Limited::new(stream, None, Some(WRITE_TIMEOUT))).await?;
        Ok(Link { host: url.host(), remote, serial, connection })
    }

    /// Whether a dial of this URL could lead to the other end of this connection.
    pub(super) async fn is_at(&self, dialer: &Dialer, url: &PeerUrl) -> bool {
        let Some(remote) = self.remote else { return false };
        still_leads_to(dialer, url.address(), remote).await
    }

    /// A response with any other status than 200 is an error.
    pub(super) async fn get(&mut self, path: &str, headers: HeaderMap) -> Result<(HeaderMap, Bytes), RequestError> {
        let response = self.send(Method::GET, path, headers, Bytes::new()).await?;
        let (status, headers) = (response.status(), response.headers().clone());
        let body = read_body(response).await?;
        if status != StatusCode::OK {
            return Err(RequestError::refused(status, &body));
        }
        Ok((headers, body))
    }

    /// Waits until the last request has ended, and returns whether another one can be sent. Returns false if the
    /// peer has closed the connection.
    pub(super) async fn is_usable(&mut self) -> bool {
        self.connection.is_usable().await
    }

    /// Sends one request, and waits for the status and the headers of its response.
    pub(super) async fn send(
        &mut self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Incoming>, RequestError> {
        Ok(self.connection.send(request(method, self.host.clone(), path, headers, Full::new(body))).await?)
    }
}

/// Reads the body of a response, which may have at most `MAX_ANSWER_BYTES`.
pub(super) async fn read_body(response: Response<Incoming>) -> Result<Bytes, RequestError> {
    read_body_up_to(response, MAX_ANSWER_BYTES).await
}

/// Reads the body of a response, which may have at most `limit` bytes.
pub(super) async fn read_body_up_to(response: Response<Incoming>, limit: usize) -> Result<Bytes, RequestError> {
    let body = http1::read_body(response.into_body(), limit.saturating_add(1)).await?;
    if body.len() > limit { Err(RequestError::TooLarge(limit)) } else { Ok(body) }
}

/// Dials, and then gives `talk` at least `limit`.
pub(super) async fn exchange<T, F: Future<Output = Result<T, RequestError>>>(
    dialer: &Dialer,
    url: &PeerUrl,
    limit: Duration,
    talk: impl FnOnce(Link) -> F,
) -> Result<T, RequestError> {
    let link = Link::open(dialer, url).await?;
    within(answer_limit(dialer, url, limit), "the answer", talk(link)).await
}

pub(super) async fn within<T>(
    limit: Duration,
    what: &'static str,
    work: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    timeout(limit, work).await.unwrap_or(Err(RequestError::TimedOut(what)))
}

/// The text of an error and of all its causes. hyper's own text covers only the outermost error.
pub(super) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        next = cause.source();
    }
    text
}
