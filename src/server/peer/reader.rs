//! Reads the streams that this member dials. For each stream, one task keeps a GET to the peer open, decodes the
//! messages in the response, and passes them to the member.
//!
//! A stream is closed when it breaks, when no data arrives for too long, or when the peer violates the protocol.
//! Each time the reason is logged, and the stream is dialled again, at most ten times a second. A misbehaving peer
//! can cause nothing worse.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use lockstep_core::member::relay::Envelope;
use lockstep_host::net::peer_codec::{DecodeError, Decoder, MessageDecoder, MsgAppV2Decoder, is_link_heartbeat};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{info, warn};

use super::client::{Link, RequestError, chain, exchange, read_body};
use super::identity::{X_RAFT_TO, hex_value};
use super::lease_messages::{self, X_LEASES};
use super::outbox::StreamKind;
use super::remote::Remote;
use super::{READ_TIMEOUT, Refusal, Shared, kept, older};

/// The minimum time between two dials of the same stream, as in etcd.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);
const OLDER_LIMIT: Duration = Duration::from_secs(1);

/// Why a stream ended.
#[derive(Debug, thiserror::Error)]
enum Lost {
    #[error("EOF")]
    Closed,
    #[error("read: no data for {0:?}")]
    Silent(Duration),
    #[error("read: {0}")]
    Read(String),
    #[error("decode: {0}")]
    Decode(#[from] DecodeError),
    #[error("{0}")]
    Refused(#[from] Refusal),
}

/// Keeps a stream open until this task is aborted, which happens when the peer is removed.
pub(super) async fn run(shared: Arc<Shared>, peer: Arc<Remote>, kind: StreamKind) {
    let (local, remote) = (shared.identity.member(), peer.hex());
    info!(
        "stream-reader-type" = kind.name(), "local-member-id" = %local, "remote-peer-id" = %remote,
        "started stream reader with remote peer"
    );
    let mut refused = String::new();
    // A removed member's connections linger, but a new process at its address must not be taken for it, or be called.
    while !shared.handler.is_removed(peer.id()) {
        let dialled = Instant::now();
        let opened = dial(&shared, &peer, kind).await;
        peer.dialled(&shared, kind, opened.is_ok(), opened.as_ref().is_err_and(RequestError::is_refusal));
        match opened {
            Ok((_link, body)) => {
                refused.clear();
                peer.status.activate();
                shared.handler.connected(peer.id());
                info!(
                    "stream-reader-type" = kind.name(), "local-member-id" = %local, "remote-peer-id" = %remote,
                    "established TCP streaming connection with remote peer"
                );
                let lost = read(&shared, &peer, kind, body).await;
                peer.disconnected(&shared);
                warn!(
                    "stream-reader-type" = kind.name(), "local-member-id" = %local, "remote-peer-id" = %remote,
                    error = %lost, "lost TCP streaming connection with remote peer"
                );
                if !matches!(lost, Lost::Closed) {
                    peer.status.deactivate(kind.name(), "read", &lost.to_string());
                }
            }
            Err(failure) => {
                let reason = failure.to_string();
                peer.status.deactivate(kind.name(), "dial", &reason);
                // The dial is repeated ten times a second, so a refusal is logged only if its reason differs from
                // the last one.
                if let RequestError::Incompatible(_) | RequestError::Refused { .. } | RequestError::Removed = failure
                    && reason != refused
                {
                    warn!(
                        "stream-reader-type" = kind.name(), "local-member-id" = %local, "remote-peer-id" = %remote,
                        error = %reason, "request sent was ignored by remote peer"
                    );
                    if let RequestError::Removed = failure {
                        shared.handler.removed_from_cluster(peer.id());
                    }
                    refused = reason;
                }
            }
        }
        sleep_until(dialled + REDIAL_INTERVAL).await;
    }
}

/// Opens the stream. The connection closes when the returned [`Link`] is dropped.
async fn dial(shared: &Shared, peer: &Remote, kind: StreamKind) -> Result<(Link, Incoming), RequestError> {
    let url = peer.urls.pick().ok_or(RequestError::NoUrl)?;
    let opened = exchange(&shared.dialer, &url, READ_TIMEOUT, |mut link| async move {
        let mut headers = shared.headers_for(peer.id());
        headers.extend(kept::question(&link));
        headers.insert(X_RAFT_TO, hex_value(peer.id()));
        headers.insert(X_LEASES, 1.into());
        shared.offer_relay(&mut headers);
        let path = format!("/raft/stream/{}/{}", kind.path(), shared.identity.member());
        let response = link.send(Method::GET, &path, headers, Default::default()).await?;
        shared.meet_peer(peer, &response)?;
        let status = response.status();
        if status != StatusCode::OK {
            return Err(RequestError::refused(status, &read_body(response).await?));
        }
        Ok((link, response))
    });
    let (link, response) = opened.await.inspect_err(|_| peer.urls.unreachable(&url))?;
    let is_older = !response.headers().contains_key(older::X_RELEASE)
        && older::answers_at(&shared.dialer, &url, OLDER_LIMIT).await;
    peer.is_older.store(is_older, Ordering::Relaxed);
    if is_older {
        peer.close_streams();
        return Err(RequestError::Incompatible(format!("the peer {}", older::REFUSAL)));
    }
    Ok((link, response.into_body()))
}

/// Reads messages until the stream ends, and returns why it ended.
async fn read(shared: &Arc<Shared>, peer: &Remote, kind: StreamKind, mut body: Incoming) -> Lost {
    let limit = shared.max_message_bytes;
    let mut decoder = match kind {
        StreamKind::MsgApp => Decoder::MsgAppV2(MsgAppV2Decoder::new(shared.identity.member_id, peer.id(), limit)),
        StreamKind::Message => Decoder::Message(MessageDecoder::new(limit)),
    };
    let mut buffer = BytesMut::new();
    let mut arriving_since = None;
    loop {
        let data = match timeout(shared.timeouts.read, body.frame()).await {
            Err(_) => return Lost::Silent(shared.timeouts.read),
            Ok(None) => return Lost::Closed,
            Ok(Some(Err(error))) => return Lost::Read(chain(&error)),
            Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
        };
        peer.counters.received_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        buffer.extend_from_slice(&data);
        let mut batch = Vec::new();
        let (mut is_part, mut is_heard) = (true, false);
        let end = loop {
            let decoded = decoder.decode(&mut buffer);
            is_part &= matches!(decoded, Ok(None));
            match decoded {
                Ok(None) => break None,
                Ok(Some(message)) if is_link_heartbeat(&message) => {}
                Ok(Some(hop)) if let Some(envelope) = Envelope::read(&hop) => {
                    batch.extend(shared.open_envelope(peer.id(), envelope));
                }
                Ok(Some(message)) => match shared.check(&message) {
                    Ok(()) => {
                        is_heard = true;
                        batch.push(message);
                    }
                    Err(refusal) => break Some(Lost::Refused(refusal)),
                },
                Err(error) => break Some(Lost::Decode(error)),
            }
        };
        if is_part {
            shared.part_arrived(peer.id(), &mut arriving_since);
        } else {
            arriving_since = None;
        }
        if is_heard {
            shared.heard(peer.id());
        }
        let about_leases = batch.extract_if(.., |message| lease_messages::is_one(message));
        about_leases.for_each(|message| lease_messages::receive(shared, message));
        if !batch.is_empty() && !shared.is_paused() {
            shared.handler.messages(batch);
        }
        if let Some(lost) = end {
            peer.counters.received_failures.fetch_add(1, Ordering::Relaxed);
            return lost;
        }
    }
}
