//! Keeps the connections of periodic requests, because a TLS handshake costs more than all else that an idle member
//! does.
//!
//! A new connection for each request would notice a changed certificate, a changed address and a dead peer. So a kept
//! connection counts only while a new one would do the same:
//!
//! * The TLS files of both members are those of its handshake, and none of their certificates has expired since. The
//!   peer confirms that in each response. An etcd does not, and gets a new connection for each request.
//!   So does a peer behind a proxy that has a certificate of its own.
//! * The peer's name still has the connection's address.
//! * The answer comes about as fast as it did with the dial.
//! * The connection is younger than a minute. Only a dial notices a proxy or a firewall that refuses new connections.
//!
//! Otherwise the request is repeated on a new connection, whose result counts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use lockstep_host::net::dialer::Dialer;
use lockstep_host::net::tls::{self, Epoch, HasEpoch, Reload};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::client::{Link, RequestError, within};
use super::conn::{PeerUrl, answer_limit};

/// In a request: the caller wants to keep the connection, at whose other end it has seen a certificate with this serial
/// number. In a response: the handshake is still current.
pub(super) const X_KEEP: HeaderName = HeaderName::from_static("x-lockstep-keep");
/// What an answer on a kept connection may take beyond the first one with its dial.
const MARGIN: Duration = Duration::from_millis(100);
const MOST_AGE: Duration = Duration::from_secs(60);

/// At most one idle connection for each URL. Dropping this value closes them.
#[derive(Default)]
pub(crate) struct Kept(Mutex<HashMap<String, Idle>>);

struct Idle {
    link: Link,
    epoch: Option<Epoch>,
    patience: Duration,
    dialled: Instant,
}

/// The peer's side of a connection that may be kept.
pub(super) struct Handshake(Option<(Arc<tls::Server>, Epoch)>);

impl Kept {
    /// Like [`get`](super::client::get). The request may be sent twice.
    pub(super) async fn get(
        &self,
        dialer: &Dialer,
        url: &PeerUrl,
        path: &str,
        limit: Duration,
    ) -> Result<(HeaderMap, Bytes), RequestError> {
        let epoch = dialer.tls.as_ref().map(|tls| tls.epoch());
        if let Some(mut idle) = self.take(url).filter(|idle| idle.epoch == epoch)
            && let Ok(Some(answer)) = timeout(idle.patience, ask_again(&mut idle.link, dialer, url, path)).await
        {
            self.put(url, idle);
            return Ok(answer);
        }
        let dialled = Instant::now();
        let mut link = Link::open(dialer, url).await?;
        let answer = within(answer_limit(dialer, url, limit), "the answer", ask(&mut link, path)).await?;
        if answer.0.contains_key(X_KEEP) {
            self.put(url, Idle { link, epoch, patience: dialled.elapsed() + MARGIN, dialled });
        }
        Ok(answer)
    }

    fn take(&self, url: &PeerUrl) -> Option<Idle> {
        let mut all = self.0.lock();
        all.retain(|_, idle| idle.dialled.elapsed() < MOST_AGE);
        all.remove(&url.to_string())
    }

    fn put(&self, url: &PeerUrl, idle: Idle) {
        self.0.lock().insert(url.to_string(), idle);
    }
}

impl Handshake {
    /// Call this before the handshake. `tls` is `None` for a listener without TLS.
    pub(super) fn begin(tls: Option<Arc<tls::Server>>) -> Handshake {
        Handshake(tls.map(|tls| (tls.clone(), tls.epoch())))
    }

    /// The header for the response to this request, if the caller wants to keep the connection and may do so.
    pub(super) fn confirmation(&self, request: &HeaderMap) -> Option<(HeaderName, HeaderValue)> {
        let seen = request.get(X_KEEP)?;
        let is_current = self.0.as_ref().map_or(seen.is_empty(), |(tls, epoch)| {
            tls.epoch() == *epoch && tls.certificates().iter().any(|own| *seen == own.certificate.serial_text())
        });
        is_current.then_some((X_KEEP, HeaderValue::from_static("1")))
    }
}

/// The header that asks whether this connection may be kept.
pub(super) fn question(link: &Link) -> HeaderMap {
    HeaderMap::from_iter(HeaderValue::from_str(&link.serial).map(|serial| (X_KEEP, serial)))
}

async fn ask(link: &mut Link, path: &str) -> Result<(HeaderMap, Bytes), RequestError> {
    link.get(path, question(link)).await
}

async fn ask_again(link: &mut Link, dialer: &Dialer, url: &PeerUrl, path: &str) -> Option<(HeaderMap, Bytes)> {
    if !link.is_at(dialer, url).await || !link.is_usable().await {
        return None;
    }
    ask(link, path).await.ok().filter(|(headers, _)| headers.contains_key(X_KEEP))
}
