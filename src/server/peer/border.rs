//! Carries the [`Claim`] of each member in a header, and refuses the members of other histories.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use lockstep_core::member::membership::border::{Claim, Known};
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::repair::DOCTOR;
use lockstep_host::net::dialer::Dialer;
use tracing::error;

use super::client::{RequestError, exchange, get_with};
use super::http::Answer;
use super::identity::{X_ETCD_CLUSTER_ID, X_SERVER_FROM, hex, hex_value, parse_hex, text};
use super::remote::Remote;
use super::{MAX_REMOTES, READ_TIMEOUT, Shared, Transport};

const X_CLAIM: HeaderName = HeaderName::from_static("x-lockstep-history");
/// Streams are dialled ten times a second, so a stranger that is silent for this long is gone.
const MEMORY: Duration = Duration::from_secs(3);

/// By member ID, with the time of the last contact.
pub(super) type Strangers = BTreeMap<u64, (History, Instant)>;

impl Transport {
    /// The members of other histories that call this member, or answer at the URLs of its peers.
    pub(crate) fn strangers(&self) -> Vec<(u64, History)> {
        let strangers = self.shared.strangers.lock();
        let recent = strangers.iter().filter(|(_, (_, at))| at.elapsed() < MEMORY);
        recent.map(|(id, (history, _))| (*id, *history)).collect()
    }

    /// Asks all peers for their claims, as after a change of this member's history, when open streams may lead to
    /// strangers. These lose their streams, and close their own after the next dial.
    pub(crate) fn review_peers(&self) {
        for peer in self.shared.peers.read().values() {
            let shared = self.shared.clone();
            let peer = peer.clone();
            self.shared.runtime.spawn(async move {
                let (shared, peer) = (&shared, &peer);
                let Some(url) = peer.urls.pick() else { return peer.close_streams() };
                let asking = exchange(&shared.dialer, &url, READ_TIMEOUT, |mut link| async move {
                    let headers = shared.headers_for(peer.id());
                    shared.meet_peer(peer, &link.send(Method::GET, "/members", headers, Default::default()).await?)
                });
                if asking.await.is_err() {
                    peer.close_streams();
                }
            });
        }
    }
}

impl Shared {
    /// The headers of a request to this peer that carries a raft message or opens a stream.
    pub(super) fn headers_for(&self, peer: u64) -> HeaderMap {
        let mut headers = self.identity.headers();
        headers.extend(self.handler.claim(peer).map(header));
        headers
    }

    /// Returns this member's claim for the response, and the refusal if the request is a stranger's.
    pub(super) fn meet_caller(&self, request: &HeaderMap) -> (Option<Claim>, Option<Response<Answer>>) {
        let from = text(request, &X_SERVER_FROM).and_then(parse_hex).unwrap_or(0);
        let own = self.handler.claim(from);
        let claims = own.zip(claim_in(request).filter(|_| self.is_of_cluster(request)));
        // A peer calls when its history changes, while its open streams bring no new answer.
        if let Some((own, theirs)) = &claims
            && !own.history.is_pending()
            && (self.peer(from).is_some() || matches!(own.peer, Known::Started | Known::Unstarted))
        {
            self.handler.answered(from, Some(theirs));
        }
        let refusal = claims.filter(|(own, theirs)| own.is_stranger_to(theirs)).map(|(own, theirs)| {
            self.note_stranger(from, own.history, theirs.history);
            self.handler.stranger_called(from, &theirs);
            match own.peer == Known::Removed && theirs.obeys_removal(Some(&own)) {
                true => Answer::refuse(StatusCode::GONE, "removed member"),
                false => Answer::refuse(StatusCode::PRECONDITION_FAILED, &mismatch(theirs.history, own.history)),
            }
        });
        (own, refusal)
    }

    /// Fails if a response from the peer's URL must be disregarded.
    pub(super) fn meet_peer<B>(&self, peer: &Remote, response: &Response<B>) -> Result<(), RequestError> {
        if !self.is_of_cluster(response.headers()) {
            // Any other foreign cluster answers that the IDs differ.
            if response.status() == StatusCode::GONE && response.headers().contains_key(X_ETCD_CLUSTER_ID) {
                self.handler.replaced();
            }
            return Ok(());
        }
        let theirs = claim_in(response.headers());
        let Some(own) = self.handler.answered(peer.id(), theirs.as_ref()) else { return Ok(()) };
        let history = theirs.unwrap_or_default().history;
        let is_stranger = match response.status() {
            StatusCode::GONE | StatusCode::FORBIDDEN => !own.obeys_removal(theirs.as_ref()),
            _ => theirs.is_some_and(|theirs| own.is_stranger_to(&theirs)),
        };
        if !is_stranger {
            self.strangers.lock().remove(&peer.id());
            return Ok(());
        }
        self.note_stranger(peer.id(), own.history, history);
        peer.close_streams();
        Err(RequestError::Incompatible(mismatch(own.history, history)))
    }

    pub(super) fn is_of_cluster(&self, headers: &HeaderMap) -> bool {
        text(headers, &X_ETCD_CLUSTER_ID).and_then(parse_hex) == Some(self.identity.cluster_id)
    }

    fn note_stranger(&self, id: u64, own: History, theirs: History) {
        let mut strangers = self.strangers.lock();
        strangers.retain(|_, (_, at)| at.elapsed() < MEMORY);
        if strangers.len() < MAX_REMOTES && strangers.insert(id, (theirs, Instant::now())).is_none() {
            error!(
                "remote-peer-id" = %hex(id), "local-history" = own.shown(), "remote-history" = theirs.shown(),
                "a peer belongs to another history, as after a restore of only some members, so nothing is exchanged \
                 with it; {DOCTOR}"
            );
        }
    }
}

/// Whether the process at these URLs, which has just answered, fails to accept a member with this claim.
pub(crate) async fn is_stranger(dialer: &Dialer, urls: &[String], local: Local, claim: Claim, limit: Duration) -> bool {
    for url in urls.iter().filter_map(|url| url.parse().ok()) {
        if get_with(dialer, &url, "/members", introduction(local, claim), limit).await.is_ok() {
            return false;
        }
    }
    true
}

/// The headers by which a peer decides whether it answers.
pub(super) fn introduction(local: Local, claim: Claim) -> HeaderMap {
    let (member, cluster) = (hex_value(local.member_id), hex_value(local.cluster_id));
    HeaderMap::from_iter([(X_SERVER_FROM, member), (X_ETCD_CLUSTER_ID, cluster), header(claim)])
}

pub(super) fn header(claim: Claim) -> (HeaderName, HeaderValue) {
    (X_CLAIM, serde_json::to_string(&claim).expect("numbers").try_into().expect("JSON without texts"))
}

pub(super) fn history_in(headers: &HeaderMap) -> History {
    claim_in(headers).unwrap_or_default().history
}

/// Whether the sender may be of the cluster from before a restore, although the identities do not differ. Its hash
/// must then raise no alarm.
pub(super) fn is_undecided(own: History, headers: &HeaderMap) -> bool {
    let is_new = !own.is_unknown() && !own.is_inherited();
    is_new && claim_in(headers).is_some_and(|theirs| theirs.has_run && theirs.history != own)
}

pub(super) fn mismatch(caller: History, called: History) -> String {
    format!("that member belongs to history {}, but this one to {}", called.shown(), caller.shown())
}

pub(super) fn claim_in(headers: &HeaderMap) -> Option<Claim> {
    serde_json::from_str(text(headers, &X_CLAIM)?).ok()
}
