//! Records whether a peer is reachable, and since when. Each change is logged with etcd's messages. The transport
//! also tries to send messages to peers that are recorded as unreachable.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tracing::{debug, info, warn};

#[derive(Debug)]
pub(super) struct PeerStatus {
    peer: String,
    /// Whether the peer is active, and since when it is or is not.
    state: Mutex<(bool, Instant)>,
    disconnected: AtomicU64,
    /// When a stream has last ended. The peer stays active if the next one is open at once.
    stream_ended: Mutex<Option<Instant>>,
}

impl PeerStatus {
    pub(super) fn new(peer: String) -> PeerStatus {
        let state = Mutex::new((false, Instant::now()));
        PeerStatus { peer, state, disconnected: AtomicU64::new(0), stream_ended: Mutex::default() }
    }

    pub(super) fn since(&self) -> Option<Instant> {
        let (is_active, since) = self.state();
        is_active.then_some(since)
    }

    pub(super) fn unbroken_since(&self) -> Option<Instant> {
        Some(self.since()?).max(*self.stream_ended.lock())
    }

    pub(super) fn end_stream(&self) {
        *self.stream_ended.lock() = Some(Instant::now());
    }

    pub(super) fn state(&self) -> (bool, Instant) {
        *self.state.lock()
    }

    /// How often the peer became inactive.
    pub(super) fn disconnected(&self) -> u64 {
        self.disconnected.load(Ordering::Relaxed)
    }

    pub(super) fn activate(&self) {
        let mut state = self.state.lock();
        if !state.0 {
            *state = (true, Instant::now());
            info!("peer-id" = %self.peer, "peer became active");
        }
    }

    /// Marks the peer as inactive. `source` and `action` become part of the log line, as in etcd: with the source
    /// "stream Message" and the action "dial", it says "failed to dial 8e9e05c52164694d on stream Message (...)".
    pub(super) fn deactivate(&self, source: &str, action: &str, reason: &str) {
        let was_active = {
            let mut state = self.state.lock();
            let was_active = state.0;
            if was_active {
                *state = (false, Instant::now());
            }
            was_active
        };
        let error = format!("failed to {action} {} on {source} ({reason})", self.peer);
        if was_active {
            self.disconnected.fetch_add(1, Ordering::Relaxed);
            warn!("peer-id" = %self.peer, %error, "peer became inactive (message send to peer failed)");
        } else {
            debug!("peer-id" = %self.peer, %error, "peer deactivated again");
        }
    }
}
