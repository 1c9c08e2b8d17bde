//! What all connections of one member hold together. [`limits`](super::limits) charges each connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The limits that the connections of one member or proxy share, on all of its ports.
pub struct Limits {
    pub(super) streams: Pool,
    /// Bytes of large headers and of unfinished messages.
    pub(super) received: Pool,
    /// Bytes of large requests that are complete, and have no answer yet.
    pub(super) pending: Pool,
    /// Bytes of responses that clients have not read yet.
    pub(super) unread: Pool,
    /// Bytes of memory of the events that wait on watch streams.
    pub(super) queued: Pool,
    /// Bytes of memory that watches occupy.
    pub(super) watched: Pool,
    connections: Arc<AtomicUsize>,
    next_connection: AtomicU64,
    warned: Mutex<Vec<(&'static str, Instant)>>,
}

/// The limit of one resource for all connections together, in bytes or in streams.
pub(super) struct Pool {
    limit: usize,
    /// The amount that every connection may hold, even when the limit is reached.
    guaranteed: usize,
    held: AtomicUsize,
    connections: Arc<AtomicUsize>,
}

impl Default for Limits {
    fn default() -> Limits {
        let connections = Arc::<AtomicUsize>::default();
        let pool =
            |limit, guaranteed| Pool { limit, guaranteed, held: AtomicUsize::new(0), connections: connections.clone() };
        Limits {
            streams: pool(100_000, 8),
            received: pool(512 << 20, 64 << 10),
            pending: pool(1 << 30, 64 << 10),
            unread: pool(512 << 20, 64 << 10),
            queued: pool(256 << 20, 64 << 10),
            watched: pool(1 << 30, 64 << 10),
            connections,
            next_connection: AtomicU64::new(1),
            warned: Mutex::default(),
        }
    }
}

impl Limits {
    /// Counts a new connection, and returns its number.
    pub(super) fn connect(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.next_connection.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn disconnect(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Logs a warning, but each text at most once per [`WARNING_INTERVAL`].
    pub(super) fn warn_rarely(&self, what: &'static str) {
        let mut warned = self.warned.lock();
        warned.retain(|(_, at)| at.elapsed() < WARNING_INTERVAL);
        if warned.iter().all(|(known, _)| *known != what) {
            warned.push((what, Instant::now()));
            tracing::warn!("{what}");
        }
    }
}

impl Pool {
    pub(super) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Whether the fair shares are used up, too.
    pub(super) fn is_exhausted(&self) -> bool {
        self.held() > 2 * self.limit
    }

    /// Whether a connection may hold `own` while all connections together hold `held`. Above the total limit, each
    /// connection may still hold its fair share: the limit divided by the number of connections. All fair shares
    /// together are as large as the limit, so the total can reach twice the limit. Beyond that, a connection may
    /// hold only its guaranteed amount.
    pub(super) fn allows(&self, own: usize, own_limit: usize, held: usize) -> bool {
        let limit = self.limit.max(own_limit);
        let fair_share = || limit / self.connections.load(Ordering::Relaxed).max(1);
        own <= own_limit && (held <= limit || own <= self.guaranteed || (held <= 2 * limit && own <= fair_share()))
    }

    pub(super) fn take(&self, own: &AtomicUsize, own_limit: usize, more: usize) -> bool {
        let own_sum = own.fetch_add(more, Ordering::Relaxed).saturating_add(more);
        let sum = self.held.fetch_add(more, Ordering::Relaxed).saturating_add(more);
        let is_allowed = self.allows(own_sum, own_limit, sum);
        if !is_allowed {
            self.release(own, more);
        }
        is_allowed
    }

    /// Takes an amount whatever the limits are.
    pub(super) fn add(&self, own: &AtomicUsize, more: usize) {
        own.fetch_add(more, Ordering::Relaxed);
        self.held.fetch_add(more, Ordering::Relaxed);
    }

    pub(super) fn release(&self, own: &AtomicUsize, less: usize) {
        own.fetch_sub(less, Ordering::Relaxed);
        self.held.fetch_sub(less, Ordering::Relaxed);
    }
}
