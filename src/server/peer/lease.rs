//! Requests about leases between members. A follower asks the leader to renew a lease (`POST /leases`), or for the
//! remaining time of a lease (`POST /leases/internal`). Bodies, status codes and texts are etcd's, in requests and
//! in responses. Members of this release prefer [`super::lease_messages`].
//!
//! The [`Handler`](super::Handler) must answer within [`ANSWER_LIMIT`], and every body has a size limit. The
//! handler ensures that only the leader renews a lease or reports its remaining time.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use lockstep_host::net::dialer::Dialer;
use lockstep_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};
use lockstep_proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::client::{Link, RequestError, read_body_up_to, within};
use super::conn::PeerUrl;
use super::http::{Answer, BodyError, collect};
use super::identity::{X_ETCD_CLUSTER_ID, X_SERVER_FROM, hex_value};
use super::own::Peers;
use super::{Shared, relayed_requests};

pub(super) const RENEW_PATH: &str = "/leases";
pub(super) const INTERNAL_PATH: &str = "/leases/internal";

/// The size limit of a request, which contains little more than the id of a lease.
pub(super) const MAX_REQUEST_BYTES: usize = 64 * 1024;
/// The size limit of a response, which may list every key of a lease.
const MAX_ANSWER_BYTES: usize = 100 * 1024 * 1024;
/// Time limit for the handler's answer. etcd has the same limit for applying the entries that the answer depends
/// on.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// A question on an open connection is taken for lost after this time.
pub(super) const SILENCE_LIMIT: Duration = Duration::from_secs(2);
/// How many requests to the leader may be in flight at a time. Further requests wait.
const CONNECTIONS: usize = 32;

/// A peer's question to the leader about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseQuestion {
    Renew { id: i64 },
    TimeToLive(LeaseTimeToLiveRequest),
}

/// The handler's answer to a [`LeaseQuestion`].
#[derive(Clone, Debug, PartialEq)]
pub enum LeaseAnswer {
    Renewed {
        ttl_s: i64,
    },
    TimeToLive(LeaseTimeToLiveResponse),
    NotFound,
    /// This member does not lead.
    NotPrimary,
    /// The member could not confirm its leadership in time.
    NotReady,
}

/// The future that [`Handler::lease`](super::Handler::lease) returns.
pub(crate) type LeaseFuture<'a> = Pin<Box<dyn Future<Output = LeaseAnswer> + Send + 'a>>;

const NOT_FOUND: &str = "lease not found";
const NOT_PRIMARY: &str = "not a primary lessor";
const NOT_READY: &str = "waiting for node to catch up its applied index has timed out";

/// Answers a peer's request about a lease.
pub(super) async fn serve(shared: &Arc<Shared>, request: Request<Incoming>) -> Response<Answer> {
    if request.method() != Method::POST {
        return Answer::refuse(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    }
    let is_renewal = request.uri().path() == RENEW_PATH;
    let body = match collect(shared, request.into_body(), MAX_REQUEST_BYTES).await {
        Ok(body) => body,
        Err(BodyError::TooLarge(_)) => {
            return Answer::refuse(StatusCode::PAYLOAD_TOO_LARGE, "request body too large");
        }
        Err(BodyError::Broken(_)) => return Answer::refuse(StatusCode::BAD_REQUEST, "error reading body"),
    };
    let question = match is_renewal {
        true => LeaseKeepAliveRequest::decode(body).ok().map(|r| LeaseQuestion::Renew { id: r.id }),
        // etcd's server crashes on a `LeaseInternalRequest` that contains no request. Here it is rejected like any
        // other malformed message.
        false => LeaseInternalRequest::decode(body)
            .ok()
            .and_then(|r| r.lease_time_to_live_request)
            .map(LeaseQuestion::TimeToLive),
    };
    let Some(question) = question else {
        return Answer::refuse(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };
    let body = match (question, answer(shared, question).await) {
        (LeaseQuestion::Renew { id }, LeaseAnswer::Renewed { ttl_s: ttl }) => {
            LeaseKeepAliveResponse { header: None, id, ttl }.encode_to_vec()
        }
        (_, LeaseAnswer::TimeToLive(mut response)) => {
            response.header = Some(ResponseHeader::default());
            LeaseInternalResponse { lease_time_to_live_response: Some(response) }.encode_to_vec()
        }
        (_, LeaseAnswer::NotFound) => return Answer::say(StatusCode::NOT_FOUND, NOT_FOUND),
        (LeaseQuestion::Renew { .. }, LeaseAnswer::NotPrimary) => {
            return Answer::say(StatusCode::BAD_REQUEST, NOT_PRIMARY);
        }
        (_, LeaseAnswer::NotReady) => return Answer::say(StatusCode::REQUEST_TIMEOUT, NOT_READY),
        _ => return Answer::say(StatusCode::INTERNAL_SERVER_ERROR, NOT_PRIMARY),
    };
    Answer::ok("application/protobuf", body)
}

pub(super) async fn answer(shared: &Shared, question: LeaseQuestion) -> LeaseAnswer {
    timeout(ANSWER_LIMIT, shared.handler.lease(question)).await.unwrap_or(LeaseAnswer::NotReady)
}

/// Asks leaders about leases. Connections are reused, and clones share them.
#[derive(Clone)]
pub struct LeaseClient {
    pool: Arc<Pool>,
    /// This member and the leader, if the URLs are those of a third member that relays.
    relayed: Option<(u64, u64)>,
}

struct Pool {
    dialer: Dialer,
    /// The cluster to which the leader must belong.
    cluster_id: Option<u64>,
    idle: Mutex<BTreeMap<String, Vec<Link>>>,
    slots: Semaphore,
}

/// Why a leader returned no usable response.
#[derive(Debug, thiserror::Error)]
pub enum LeaseError {
    #[error("requested lease not found")]
    NotFound,
    #[error("{0}")]
    Failed(String),
}

impl LeaseClient {
    /// A client that believes the leader of any cluster.
    pub fn new(dialer: Dialer) -> LeaseClient {
        LeaseClient::with(dialer, None)
    }

    pub(crate) fn of(peers: Peers<'_>) -> LeaseClient {
        LeaseClient::with(peers.dialer.clone(), Some(peers.cluster_id))
    }

    fn with(dialer: Dialer, cluster_id: Option<u64>) -> LeaseClient {
        let pool = Pool { dialer, cluster_id, idle: Mutex::default(), slots: Semaphore::new(CONNECTIONS) };
        LeaseClient { pool: Arc::new(pool), relayed: None }
    }

    /// With the ids of this member and of the leader, a client that asks another member to pass its requests on.
    pub(crate) fn relayed(&self, relayed: Option<(u64, u64)>) -> LeaseClient {
        LeaseClient { pool: self.pool.clone(), relayed }
    }

    /// Asks the member with these peer URLs to renew a lease, and returns the lease's new TTL.
    pub async fn renew(&self, urls: &[String], id: i64, limit: Duration) -> Result<i64, LeaseError> {
        let request = LeaseKeepAliveRequest { id }.encode_to_vec();
        let body = self.ask(urls, RENEW_PATH, request, limit).await?;
        match LeaseKeepAliveResponse::decode(body) {
            Ok(response) if response.id == id => Ok(response.ttl),
            Ok(_) => Err(LeaseError::Failed("the answer is about another lease".to_owned())),
            Err(error) => Err(LeaseError::Failed(error.to_string())),
        }
    }

    /// Asks the member with these peer URLs for the remaining time of a lease.
    pub async fn time_to_live(
        &self,
        urls: &[String],
        request: LeaseTimeToLiveRequest,
        limit: Duration,
    ) -> Result<LeaseTimeToLiveResponse, LeaseError> {
        let body = LeaseInternalRequest { lease_time_to_live_request: Some(request) }.encode_to_vec();
        let body = self.ask(urls, INTERNAL_PATH, body, limit).await?;
        let response = LeaseInternalResponse::decode(body).map_err(|e| LeaseError::Failed(e.to_string()))?;
        match response.lease_time_to_live_response {
            Some(response) if response.id == request.id => Ok(response),
            _ => Err(LeaseError::Failed("the answer is about another lease".to_owned())),
        }
    }

    /// Sends the request to these URLs, one after the other, and returns the first usable response.
    async fn ask(
        &self,
        urls: &[String],
        path: &'static str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Bytes, LeaseError> {
        let body = Bytes::from(body);
        let mut last = "the leader has no peer URL".to_owned();
        let (mut path, mut headers) = (path.to_owned(), HeaderMap::new());
        if let Some(((own, leader), cluster_id)) = self.relayed.zip(self.pool.cluster_id) {
            path = relayed_requests::path(leader, &path);
            headers.extend([(X_SERVER_FROM, hex_value(own)), (X_ETCD_CLUSTER_ID, hex_value(cluster_id))]);
        }
        for url in urls {
            match self.post(url, &path, headers.clone(), body.clone(), limit).await {
                Ok((StatusCode::OK, answer)) => return Ok(answer),
                Ok((StatusCode::NOT_FOUND, text)) if text.starts_with(NOT_FOUND.as_bytes()) => {
                    return Err(LeaseError::NotFound);
                }
                Ok((status, text)) => last = RequestError::refused(status, &text).to_string(),
                Err(error) => last = error.to_string(),
            }
        }
        Err(LeaseError::Failed(last))
    }

    pub(super) async fn post(
        &self,
        url: &str,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
        limit: Duration,
    ) -> Result<(StatusCode, Bytes), RequestError> {
        within(limit, "the answer about a lease", self.exchange(url, path, headers, body, limit)).await
    }

    async fn exchange(
        &self,
        url: &str,
        path: &str,
        mut headers: HeaderMap,
        body: Bytes,
        limit: Duration,
    ) -> Result<(StatusCode, Bytes), RequestError> {
        let _slot = self.pool.slots.acquire().await.map_err(|_| RequestError::NoUrl)?;
        let (mut link, limit) = match self.idle(url).await {
            Some(link) => (link, SILENCE_LIMIT),
            None => (self.connect(url, limit).await?, limit),
        };
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/protobuf"));
        let response = within(limit, "the answer about a lease", link.send(Method::POST, path, headers, body)).await;
        // The peer may have a new address, and then the other connections are dead too.
        let response = response.inspect_err(|_| drop(self.pool.idle.lock().remove(url)))?;
        let status = response.status();
        let answer = read_body_up_to(response, MAX_ANSWER_BYTES).await?;
        let mut idle = self.pool.idle.lock();
        // Drops the idle connections to other URLs, because these usually belong to a former leader.
        idle.retain(|known, _| known == url);
        idle.entry(url.to_owned()).or_default().push(link);
        Ok((status, answer))
    }

    /// The leader of another cluster would say that the lease does not exist, or renew one of its own.
    async fn connect(&self, url: &str, limit: Duration) -> Result<Link, RequestError> {
        let dialer = &self.pool.dialer;
        if let Some(cluster_id) = self.pool.cluster_id {
            Peers::of(dialer, cluster_id).check(url, limit).await?;
        }
        Link::open(dialer, &url.parse::<PeerUrl>().map_err(|_| RequestError::NoUrl)?).await
    }

    /// Returns an idle connection to this URL that the peer has not closed.
    async fn idle(&self, url: &str) -> Option<Link> {
        loop {
            let mut link = self.pool.idle.lock().get_mut(url)?.pop()?;
            if link.is_usable().await {
                return Some(link);
            }
        }
    }
}
