//! Carries out what the core's [`Relay`] decides: Raft's messages take a detour through a third member while a direct
//! link is dead. [`super::relayed_requests`] does the same for snapshots.
//!
//! Envelopes travel only in streams, and only to a peer that has sent [`X_RELAY`] when it opened its stream. So an etcd
//! or an earlier release never gets one. A stream is dialled by its reader, so an envelope comes from the member at a
//! peer URL, with the certificate that this takes. The queues of the streams bound the memory for them.
//!
//! The queue of each stream holds 4,096 messages or 8 MiB. An envelope takes one hop, and only between members that the
//! relaying member knows. A member with `--peer-relay=false` gets none.
//!
//! Three requests take a detour by HTTP. The third member answers 403 unless the sender's probes take the same detour.
//!
//! * `POST /lockstep/relay/ID/raft/snapshot` is streamed in bursts, four transfers at a time.
//! * `POST /lockstep/relay/ID/leases` carries lease requests, 32 at a time.
//! * `GET /lockstep/relay/ID/members` is the question of a member without data, which asks each peer once at a time.

use http::{HeaderMap, HeaderName, HeaderValue};
use lockstep_core::member::relay::{Effect, Envelope, Relay};
use lockstep_core::ports::clock::Instant;
use lockstep_core::ports::network::Links;
use lockstep_host::net::peer_codec::decode_message;
use lockstep_proto::raftpb::Message;
use parking_lot::{Mutex, MutexGuard};
use tracing::{info, warn};

use super::identity::hex;
use super::{Shared, Transport};

const X_RELAY: HeaderName = HeaderName::from_static("x-lockstep-relay");

/// Whether the peer that opens a stream with these headers takes envelopes.
pub(super) fn is_offered(headers: &HeaderMap) -> bool {
    headers.contains_key(X_RELAY)
}

impl Transport {
    /// Switches `--peer-relay` on. Call this before the first peer is added.
    pub(crate) fn relay(&self, election_ticks: u64) {
        let _ = self.shared.relay.set(Mutex::new(Relay::new(self.shared.identity.member_id, election_ticks)));
    }

    pub(crate) fn set_replicas(&self, replicas: Vec<u64>) {
        if let Some(mut relay) = self.shared.relay() {
            relay.set_replicas(replicas);
        }
    }

    pub(crate) fn links(&self) -> Links {
        self.shared.relay().map(|relay| relay.links()).unwrap_or_default()
    }

    /// See [`Relay::stranded_without`].
    pub(crate) fn stranded_without(&self, removed: u64, voters: &[u64]) -> Vec<u64> {
        self.shared.relay().map(|relay| relay.stranded_without(removed, voters)).unwrap_or_default()
    }

    /// Handles a tick of consensus.
    pub(crate) fn tick(&self, leader: u64) {
        let shared = &self.shared;
        let peers = Vec::from_iter(shared.peers.read().values().filter(|it| it.has_streams()).map(|peer| peer.id()));
        let effects = shared.relay().map(|mut relay| relay.tick(shared.now(), &peers, leader));
        effects.into_iter().flatten().for_each(|effect| drop(shared.carry_out(effect)));
    }
}

impl Shared {
    /// `None` if this member does not relay. Take no other lock while this one is held.
    pub(super) fn relay(&self) -> Option<MutexGuard<'_, Relay>> {
        self.relay.get().map(Mutex::lock)
    }

    pub(super) fn offer_relay(&self, headers: &mut HeaderMap) {
        if self.relay.get().is_some() {
            headers.insert(X_RELAY, HeaderValue::from_static("1"));
        }
    }

    pub(super) fn heard(&self, peer: u64) {
        if let Some(mut relay) = self.relay() {
            relay.heard(peer);
        }
    }

    /// Handles an envelope from the stream of `from`. Returns the message in it, if that is for this member.
    pub(super) fn open_envelope(&self, from: u64, envelope: Envelope) -> Option<Message> {
        if self.is_paused() || [from, envelope.origin].into_iter().any(|id| self.handler.is_removed(id)) {
            return None;
        }
        let effect = self.relay()?.receive(self.now(), from, envelope)?;
        self.carry_out(effect)
    }

    fn now(&self) -> Instant {
        Instant(self.started.elapsed().as_millis() as u64)
    }

    fn carry_out(&self, effect: Effect) -> Option<Message> {
        match effect {
            // The stream stays open after a bad message, because its writer has only carried it.
            Effect::Deliver(bytes) => {
                return decode_message(bytes, self.max_message_bytes)
                    .ok()
                    .filter(|message| self.check(message).is_ok());
            }
            Effect::Send(hop) => {
                let peer = self.peer(hop.to()).filter(|_| !self.is_paused())?;
                peer.push(*hop);
                peer.wake();
            }
            Effect::Routed { peer, via } => {
                let (local, remote) = (self.identity.member(), hex(peer));
                match via {
                    Some(via) => warn!(
                        "local-member-id" = %local, "remote-peer-id" = %remote, "relay-member-id" = %hex(via),
                        "the direct link to a peer is dead; another member relays"
                    ),
                    None => info!("local-member-id" = %local, "remote-peer-id" = %remote, "stopped relaying to a peer"),
                }
                self.handler.routed(peer, via);
                self.handler.unreachable(peer);
            }
        }
        None
    }
}
