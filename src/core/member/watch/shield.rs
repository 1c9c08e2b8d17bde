//! Protects the watchers that keep up from large revisions.
//!
//! A compaction cancels the watchers that are behind, and it often follows a large deletion. But a large revision would
//! put even the fastest watcher behind, in two ways. Its response fills the stream: [`Bursts`] prevents that. And the
//! events of a large deletion are read from the history, which [`Shielded`] keeps meanwhile.

use std::collections::BTreeSet;

use crate::mvcc::KeptHistory;
use crate::ports::clock::Instant;
use crate::tunable::Tunable;

/// Compactions wait at most this long for the watchers of a large deletion.
const SHIELD_MS: u64 = 60_000;
/// They wait this long if the streams of all these watchers stay full.
const STALLED_MS: u64 = 5_000;
/// A response of this size is a burst.
const BURST_BYTES: Tunable = Tunable::new(1 << 20, 1_200);
/// Further bursts fill the stream, until the client has taken these.
const MOST_BURSTS: usize = 4;

/// The watchers that were synced at a large deletion, and have fallen behind at it or since.
#[derive(Debug, Default)]
pub(super) struct Shielded {
    pub watchers: BTreeSet<usize>,
    pub history: Option<KeptHistory>,
    since: Option<Instant>,
    stalled_since: Option<Instant>,
}

/// The large responses that wait on a stream, and do not count against its limit.
#[derive(Debug, Default)]
pub(super) struct Bursts {
    pub bytes: usize,
    count: usize,
}

impl Shielded {
    pub(super) fn keep(&mut self, history: Option<KeptHistory>) {
        self.history = self.history.take().or(history);
    }

    /// A watcher that has kept up falls behind.
    pub(super) fn add(&mut self, watcher: usize) {
        if self.history.is_some() {
            self.watchers.insert(watcher);
        }
    }

    /// The stream of a stalled watcher has capacity again.
    pub(super) fn resumed(&mut self, watcher: usize) {
        self.stalled_since.take_if(|_| self.watchers.contains(&watcher));
    }

    pub(super) fn tick(&mut self, now: Instant, is_stalled: impl Fn(usize) -> bool) {
        self.stalled_since = self.watchers.iter().copied().all(is_stalled).then(|| self.stalled_since.unwrap_or(now));
        if self.stalled_since.is_some_and(|since| now.saturating_since(since) >= STALLED_MS) {
            self.watchers.clear();
        }
    }

    /// Must be called after each input.
    pub(super) fn expire(&mut self, now: Instant) {
        if self.watchers.is_empty() || now.saturating_since(*self.since.get_or_insert(now)) >= SHIELD_MS {
            *self = Shielded::default();
        }
    }
}

impl Bursts {
    pub(super) fn accepts(&self, bytes: usize) -> bool {
        bytes >= BURST_BYTES.get() && self.count < MOST_BURSTS
    }

    pub(super) fn add(&mut self, bytes: usize) {
        (self.bytes, self.count) = (self.bytes + bytes, self.count + 1);
    }

    /// Whatever the client takes counts as a part of the bursts.
    pub(super) fn taken(&mut self, charge: usize) {
        self.bytes = self.bytes.saturating_sub(charge);
        if self.bytes == 0 {
            self.count = 0;
        }
    }
}
