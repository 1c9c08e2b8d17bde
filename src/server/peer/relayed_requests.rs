//! Passes a peer's requests about leases and members, and its snapshots, on to a member that the peer cannot reach.
//!
//! `/lockstep/relay/ID/PATH` is the request `PATH` for the member `ID`. It is served only while the sender's messages
//! of Raft take the same detour, so a healthy cluster serves none. A snapshot passes through chunk by chunk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::border::Claim;
use lockstep_core::member::membership::guard::Local;
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::http1::Connection;

use super::client::{RequestError, get, get_with, read_body, within};
use super::conn::{PeerUrl, connect, request};
use super::http::{Answer, collect};
use super::identity::{X_ETCD_CLUSTER_ID, X_SERVER_FROM, hex, parse_hex, text};
use super::own::Peers;
use super::remote::Remote;
use super::{READ_TIMEOUT, Shared, border, lease, snapshot};

pub(super) const PREFIX: &str = "/lockstep/relay/";
const MEMBERS_PATH: &str = "/members";
/// How many snapshots may pass through a member at a time.
pub(super) const TRANSFERS: usize = 4;
/// How often a transfer looks whether both of its ends are still connected.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// The path with which a member asks another to pass a request on to `destination`.
pub(super) fn path(destination: u64, path: &str) -> String {
    format!("{PREFIX}{}{path}", hex(destination))
}

/// Asks the member at `url` for the members that `destination` lists, which it has found to be of this cluster.
pub(crate) async fn members_through(
    dialer: &Dialer,
    (local, claim): (Local, Claim),
    (url, destination): (&str, u64),
    limit: Duration,
) -> Option<Vec<Member>> {
    let (url, path) = (url.parse().ok()?, path(destination, MEMBERS_PATH));
    let (_, body) = get_with(dialer, &url, &path, border::introduction(local, claim), limit).await.ok()?;
    serde_json::from_slice::<Option<_>>(&body).ok().map(Option::unwrap_or_default)
}

/// `rest` is the path after [`PREFIX`].
pub(super) async fn serve(shared: &Shared, request: Request<Incoming>, rest: &str) -> Response<Answer> {
    let (destination, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let id = |name| text(request.headers(), &name).and_then(parse_hex);
    let ends = id(X_SERVER_FROM).zip(parse_hex(destination)).filter(|(origin, destination)| {
        id(X_ETCD_CLUSTER_ID) == Some(shared.identity.cluster_id)
            && shared.relay().is_some_and(|relay| relay.carries(*origin, *destination))
    });
    let Some((origin, destination)) = ends.and_then(|(from, to)| shared.peer(from).zip(shared.peer(to))) else {
        return Answer::refuse(StatusCode::FORBIDDEN, "this member does not relay between these members");
    };
    let Some(url) = destination.urls.pick() else {
        return Answer::refuse(StatusCode::BAD_GATEWAY, &RequestError::NoUrl.to_string());
    };
    let answered = match (request.method().clone(), path) {
        (Method::POST, lease::RENEW_PATH | lease::INTERNAL_PATH) => {
            match collect(shared, request.into_body(), lease::MAX_REQUEST_BYTES).await {
                Ok(body) => shared.leases.post(&url.to_string(), path, Default::default(), body, READ_TIMEOUT).await,
                Err(error) => return Answer::refuse(StatusCode::BAD_REQUEST, &error.to_string()),
            }
        }
        (Method::GET, MEMBERS_PATH) => {
            // With the origin's claim, a member of another history refuses as it would on the direct link.
            let local = Local { member_id: origin.id(), cluster_id: shared.identity.cluster_id };
            let claim = border::claim_in(request.headers()).filter(|claim| !claim.history.is_unknown());
            let headers = claim.map(|claim| border::introduction(local, claim)).unwrap_or_default();
            let answer = get_with(&shared.dialer, &url, path, headers, READ_TIMEOUT).await;
            answer.and_then(|(headers, body)| {
                Peers::of(&shared.dialer, shared.identity.cluster_id)
                    .check_answer(&headers)
                    .map(|()| (StatusCode::OK, body))
            })
        }
        (Method::GET, snapshot::WANTED_PATH) => {
            get(&shared.dialer, &url, path, READ_TIMEOUT).await.map(|(_, body)| (StatusCode::OK, body))
        }
        (Method::POST, snapshot::PATH) => {
            let Ok(_permit) = shared.relayed_transfers.try_acquire() else {
                return Answer::refuse(StatusCode::SERVICE_UNAVAILABLE, "too many snapshots are being relayed");
            };
            let headers = shared.headers_for(destination.id());
            tokio::select! {
                answered = transfer(shared, headers, &url, request.into_body()) => answered,
                () = until_one_is_lost([origin, destination]) => Err(RequestError::TimedOut("an end of the transfer")),
            }
        }
        _ => return Answer::refuse(StatusCode::NOT_FOUND, "404 page not found"),
    };
    match answered {
        // The sender would conclude that it was removed itself.
        Ok((StatusCode::GONE, _)) => Answer::refuse(StatusCode::BAD_GATEWAY, "the relaying member was removed"),
        Ok((status, body)) => {
            let mut answer = Response::new(Answer::Full(body));
            *answer.status_mut() = status;
            answer
        }
        Err(error) => Answer::refuse(StatusCode::BAD_GATEWAY, &error.to_string()),
    }
}

/// Sender and receiver have the time limits of the transfer.
async fn transfer(
    shared: &Shared,
    headers: HeaderMap,
    url: &PeerUrl,
    body: Incoming,
) -> Result<(StatusCode, Bytes), RequestError> {
    let mut connection = Connection::new(connect(&shared.dialer, url, snapshot::STALL_LIMIT).await?).await?;
    let request = request(Method::POST, url.host(), snapshot::PATH, headers, body);
    let response = connection.send(request).await?;
    Ok((response.status(), within(READ_TIMEOUT, "the rest of the answer", read_body(response)).await?))
}

async fn until_one_is_lost(ends: [Arc<Remote>; 2]) {
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        if ends.iter().any(|end| end.status.since().is_none()) {
            return;
        }
    }
}
