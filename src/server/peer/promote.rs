//! `POST /members/promote/ID`: a member asks the leader to promote a learner, because only the leader knows the
//! learner's progress. Paths, status codes and texts are etcd's, in requests and in responses. With
//! authentication enabled, the header `Authorization` must have a token of `root`.
//!
//! `GET /members/caught-up/ID` is Lockstep's own, and changes nothing: it tells that progress. A follower that has
//! checked its client then proposes the promotion itself. This also works for a user who has only a certificate.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use lockstep_host::net::dialer::Dialer;

use super::Shared;
use super::client::{RequestError, get, post};
use super::conn::PeerUrl;
use super::http::{Answer, only, with_cluster_id};

pub(super) const PREFIX: &str = "/members/promote/";
pub(super) const PROGRESS_PREFIX: &str = "/members/caught-up/";

/// The leader's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PromoteAnswer {
    /// The learner was promoted. The bytes are the list of members in etcd's JSON.
    Members(Vec<u8>),
    NotFound,
    NotLearner,
    NotReady,
    /// The member that was asked does not lead, or the promotion failed for another reason.
    Failed(String),
}

/// The future that [`Handler::promote`](super::Handler::promote) returns.
pub(crate) type PromoteFuture<'a> = Pin<Box<dyn Future<Output = PromoteAnswer> + Send + 'a>>;

const NOT_FOUND: &str = "membership: ID not found";
const NOT_LEARNER: &str = "membership: can only promote a learner member";
const NOT_READY: &str = "etcdserver: can only promote a learner member which is in sync with leader";
const NO_URL: &str = "the leader has no peer URL";

/// Answers a member's request for a promotion.
pub(super) async fn serve(shared: &Arc<Shared>, request: Request<Incoming>) -> Response<Answer> {
    if let Err(answer) = only(Method::POST, request.method()) {
        return *answer;
    }
    let id = request.uri().path().strip_prefix(PREFIX).unwrap_or_default();
    let token = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes).filter(|token| !token.is_empty());
    let answer = match id.parse().ok().filter(|_| !id.starts_with('+')) {
        None => Answer::say(StatusCode::NOT_FOUND, &format!("member {id} not found in cluster")),
        Some(id) => match promote_for(shared, token, id).await {
            PromoteAnswer::Members(json) => Answer::ok("application/json", json),
            PromoteAnswer::NotFound => Answer::say(StatusCode::NOT_FOUND, NOT_FOUND),
            PromoteAnswer::NotLearner => Answer::say(StatusCode::PRECONDITION_FAILED, NOT_LEARNER),
            PromoteAnswer::NotReady => Answer::say(StatusCode::PRECONDITION_FAILED, NOT_READY),
            PromoteAnswer::Failed(error) => {
                tracing::warn!("member-id" = %format_args!("{id:x}"), %error, "failed to promote a member");
                let mut answer = Answer::ok("application/json", br#"{"message":"Internal Server Error"}"#.to_vec());
                *answer.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
                answer
            }
        },
    };
    with_cluster_id(shared, answer)
}

async fn promote_for(shared: &Shared, token: Option<&[u8]>, id: u64) -> PromoteAnswer {
    match shared.handler.may_promote(token).await {
        Ok(()) => shared.handler.promote(id).await,
        Err(error) => PromoteAnswer::Failed(error),
    }
}

/// Answers a member's question whether a learner has caught up.
pub(super) async fn serve_progress(shared: &Arc<Shared>, request: Request<Incoming>) -> Response<Answer> {
    if let Err(answer) = only(Method::GET, request.method()) {
        return *answer;
    }
    let id = request.uri().path().strip_prefix(PROGRESS_PREFIX).unwrap_or_default();
    let answer = match id.parse() {
        Err(_) => Answer::say(StatusCode::NOT_FOUND, &format!("member {id} not found in cluster")),
        Ok(id) => match shared.handler.has_caught_up(id).await {
            Some(is_ready) => Answer::ok("text/plain", is_ready.to_string().into_bytes()),
            None => Answer::say(StatusCode::SERVICE_UNAVAILABLE, "etcdserver: not leader"),
        },
    };
    with_cluster_id(shared, answer)
}

/// Asks the leader, which has these peer URLs, whether a learner has caught up.
pub(crate) async fn has_caught_up(dialer: &Dialer, urls: &[String], id: u64, limit: Duration) -> Result<bool, String> {
    let mut last = NO_URL.to_owned();
    for url in urls {
        let Ok(parsed) = url.parse::<PeerUrl>() else { continue };
        match get(dialer, &parsed, &format!("{PROGRESS_PREFIX}{id}"), limit).await {
            Ok((_, body)) => return Ok(body == "true"),
            Err(error) => last = error.to_string(),
        }
    }
    Err(last)
}

/// Asks the member with these peer URLs to promote a learner, for the client that has sent `token`. Tries the URLs one
/// after the other, and returns the first answer that is not a failure.
pub(crate) async fn promote_as(
    dialer: &Dialer,
    urls: &[String],
    id: u64,
    token: Option<&HeaderValue>,
    limit: Duration,
) -> PromoteAnswer {
    let headers = HeaderMap::from_iter(token.map(|token| (AUTHORIZATION, token.clone())));
    let mut last = NO_URL.to_owned();
    for url in urls {
        let Ok(parsed) = url.parse::<PeerUrl>() else { continue };
        match post(dialer, &parsed, &format!("{PREFIX}{id}"), headers.clone(), limit).await {
            Ok((status, body)) => {
                let says = |text: &str| body.starts_with(text.as_bytes());
                match status {
                    StatusCode::OK => return PromoteAnswer::Members(body.to_vec()),
                    StatusCode::NOT_FOUND if says(NOT_FOUND) => return PromoteAnswer::NotFound,
                    StatusCode::PRECONDITION_FAILED if says(NOT_READY) => return PromoteAnswer::NotReady,
                    StatusCode::PRECONDITION_FAILED if says(NOT_LEARNER) => return PromoteAnswer::NotLearner,
                    _ => last = RequestError::refused(status, &body).to_string(),
                }
            }
            Err(error) => last = error.to_string(),
        }
    }
    PromoteAnswer::Failed(last)
}
