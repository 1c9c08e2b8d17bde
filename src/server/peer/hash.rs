//! `GET /members/hashkv`: members ask each other for the hash of their key-value history. Requests and responses
//! are etcd's JSON, and both have a size limit.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use lockstep_core::member::jobs::corruption::Landmark;
use lockstep_core::member::jobs::data_check::HashKind;
use lockstep_core::member::membership::Member;
use lockstep_host::net::dialer::Dialer;
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use super::Shared;
use super::border;
use super::client::{Link, RequestError, exchange, read_body};
use super::conn::PeerUrl;
use super::http::{Answer, collect};
use super::identity::{Incompatible, X_ETCD_CLUSTER_ID, hex_value, text};
use super::own::Peers;
use super::stand_in;

pub(super) const PATH: &str = "/members/hashkv";
const MAX_REQUEST_BYTES: usize = 4 * 1024;

/// The hash of a member's key-value history up to `hash_revision` (inclusive).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerHash {
    pub cluster_id: u64,
    pub member_id: u64,
    /// The newest revision of the member.
    pub revision: i64,
    pub raft_term: u64,
    pub hash: u32,
    pub compact_revision: i64,
    pub hash_revision: i64,
}

/// Why a peer returned no hash.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    #[error("the peer has compacted that revision")]
    Compacted,
    #[error("the peer does not have that revision yet")]
    FutureRev,
    #[error("{0}")]
    Failed(String),
}

/// The future that [`Handler::hash_kv`](super::Handler::hash_kv) returns.
pub(crate) type HashFuture<'a> = Pin<Box<dyn Future<Output = Result<PeerHash, String>> + Send + 'a>>;

/// The JSON of a request. A field may be missing, because Go leaves out fields that are zero.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Question {
    revision: i64,
    /// Only a replica sends any, with revision 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    landmarks: Vec<Landmark>,
    /// The data check asks, so a member that awaits a repair refuses. An etcd ignores this.
    #[serde(rename = "by_changes", skip_serializing_if = "std::ops::Not::not")]
    is_data_check: bool,
    /// The data check prefers [`HashKind::Running`]. The response says whether it has that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    running: bool,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct HashResponse {
    header: Header,
    hash: u32,
    compact_revision: i64,
    hash_revision: i64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    contradicts_landmark: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    running: bool,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Header {
    cluster_id: u64,
    member_id: u64,
    revision: i64,
    raft_term: u64,
}

/// Answers a peer's request for a hash.
pub(super) async fn serve(shared: &Arc<Shared>, request: Request<Incoming>) -> Response<Answer> {
    if text(request.headers(), &X_ETCD_CLUSTER_ID).is_some_and(|id| shared.identity.cluster() != id) {
        return Answer::refuse(StatusCode::PRECONDITION_FAILED, &Incompatible::ClusterId.to_string());
    }
    let Ok(body) = collect(shared, request.into_body(), MAX_REQUEST_BYTES).await else {
        return Answer::refuse(StatusCode::BAD_REQUEST, "error reading body");
    };
    let Ok(question) = serde_json::from_slice::<Question>(&body) else {
        return Answer::refuse(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };
    let running = question.is_data_check && question.running;
    let hashing = match question.is_data_check {
        true => shared.handler.hash_for_data_check(question.revision, kind_of(running)),
        false => shared.handler.hash_kv(question.revision),
    };
    match hashing.await {
        Ok(hash) => {
            let header = Header {
                cluster_id: hash.cluster_id,
                member_id: hash.member_id,
                revision: hash.revision,
                raft_term: hash.raft_term,
            };
            let PeerHash { hash, compact_revision, hash_revision, .. } = hash;
            let contradicts_landmark =
                !question.landmarks.is_empty() && shared.handler.contradicts(question.landmarks).await;
            let response =
                HashResponse { header, hash, compact_revision, hash_revision, contradicts_landmark, running };
            Answer::ok("application/json", serde_json::to_vec(&response).expect("numbers"))
        }
        Err(reason) => Answer::refuse(StatusCode::BAD_REQUEST, &reason),
    }
}

impl Peers<'_> {
    /// Asks a member for its hash. Tries its URLs one after the other, and returns the first hash that is its own.
    pub(crate) async fn hash_kv(self, member: &Member, revision: i64, limit: Duration) -> Result<PeerHash, HashError> {
        if let Some(answer) = stand_in::ask(member.id, stand_in::Question::Hash { revision }, limit) {
            return answer.await.unwrap_or_else(|| Err("no answer".to_owned())).map_err(HashError::Failed);
        }
        let question = Question { revision, ..Question::default() };
        Ok(first_hash(self.dialer, Some((self, member.id)), &member.peer_urls, question, limit).await?.into_hash())
    }

    /// Like [`Peers::hash_kv`], and also returns the kind of the voter's hash. A peer that is down or behind is no
    /// reason for a warning.
    pub(crate) async fn hash_for_data_check(
        self,
        voter: &Member,
        revision: i64,
        kind: HashKind,
        limit: Duration,
    ) -> Option<(PeerHash, HashKind)> {
        if let Some(answer) = stand_in::ask(voter.id, stand_in::Question::DataCheck { revision, kind }, limit) {
            return answer.await.and_then(Result::<_, String>::ok).map(|hash| (hash, kind));
        }
        let question =
            Question { revision, is_data_check: true, running: kind == HashKind::Running, ..Question::default() };
        let response = first_hash(self.dialer, Some((self, voter.id)), &voter.peer_urls, question, limit).await.ok()?;
        let kind = kind_of(response.running);
        Some((response.into_hash(), kind))
    }

    /// Asks a voter for the hash of its whole history. `None` if its log contradicts a landmark.
    pub(crate) async fn hash_for_replica(
        self,
        voter: &Member,
        landmarks: &[Landmark],
        limit: Duration,
    ) -> Result<Option<PeerHash>, HashError> {
        let question = Question { landmarks: landmarks.to_vec(), ..Question::default() };
        let response = first_hash(self.dialer, Some((self, voter.id)), &voter.peer_urls, question, limit).await?;
        Ok((!response.contradicts_landmark).then(|| response.into_hash()))
    }
}

impl HashResponse {
    fn into_hash(self) -> PeerHash {
        let HashResponse { hash, compact_revision, hash_revision, .. } = self;
        let Header { cluster_id, member_id, revision, raft_term } = self.header;
        PeerHash { cluster_id, member_id, revision, raft_term, hash, compact_revision, hash_revision }
    }
}

fn kind_of(running: bool) -> HashKind {
    if running { HashKind::Running } else { HashKind::HashKv }
}

/// `ids` are those of the cluster and of the member that must answer.
async fn first_hash(
    dialer: &Dialer,
    ids: Option<(Peers<'_>, u64)>,
    urls: &[String],
    question: Question,
    limit: Duration,
) -> Result<HashResponse, HashError> {
    let mut last = HashError::Failed("it has no peer URL".to_owned());
    for url in urls {
        let asking = async {
            let url = url.parse::<PeerUrl>().map_err(|_| RequestError::NoUrl)?;
            exchange(dialer, &url, limit, |link| ask(link, ids, &question)).await
        };
        match asking.await {
            Ok(response) => return Ok(response),
            Err(error) if question.is_data_check => debug!("remote-peer-endpoint" = %url, %error, "got no hash"),
            Err(error) => {
                warn!(
                    "requested-revision" = question.revision, "remote-peer-endpoint" = %url, error = %error,
                    "failed hash kv request"
                );
                let text = error.to_string();
                last = match text {
                    _ if text.contains("required revision has been compacted") => HashError::Compacted,
                    _ if text.contains("required revision is a future revision") => HashError::FutureRev,
                    _ => HashError::Failed(text),
                };
            }
        }
    }
    Err(last)
}

async fn ask(mut link: Link, ids: Option<(Peers<'_>, u64)>, question: &Question) -> Result<HashResponse, RequestError> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.extend(ids.map(|(peers, _)| (X_ETCD_CLUSTER_ID, hex_value(peers.cluster_id))));
    let question = Bytes::from(serde_json::to_vec(question).expect("numbers"));
    let response = link.send(Method::GET, PATH, headers, question).await?;
    // Early releases of etcd 3.5 ignore the header of the request.
    ids.map_or(Ok(()), |(peers, _)| peers.check_answer(response.headers()))?;
    if ids.is_some_and(|(peers, _)| border::is_undecided(peers.history, response.headers())) {
        return Err(RequestError::Incompatible("it is not known yet whether it has this member's history".to_owned()));
    }
    let status = response.status();
    let body = read_body(response).await?;
    if status != StatusCode::OK {
        return Err(RequestError::refused(status, &body));
    }
    let answer: HashResponse = serde_json::from_slice(&body)
        .map_err(|e| RequestError::Refused { status, body: format!("the answer cannot be read: {e}") })?;
    // An etcd does not name itself.
    match (answer.header.member_id, ids) {
        (other @ 1.., Some((_, member_id))) if other != member_id => {
            Err(RequestError::Incompatible(format!("the process at this URL is member {other:x}, not {member_id:x}")))
        }
        _ => Ok(answer),
    }
}
