//! The snapshot for followers that need released log entries. One snapshot is kept at a time, for all such
//! followers.
//!
//! raft-rs asks for a snapshot again with every response of such a follower. Under load this happens thousands of
//! times a second, even if the last transfer has just failed. So after a failed transfer, the follower is offered no
//! snapshot for a while. This pause grows with every failure.
//!
//! A snapshot whose transfer failed is never offered again, to any follower. The transfer may have failed because a
//! compaction has removed data that the snapshot's view needs, and then every further transfer would fail too. A new
//! snapshot costs almost nothing, because it is only a newer view.

use std::cell::Cell;
use std::collections::BTreeMap;

use raft::eraftpb::{ConfState, SnapshotMetadata};

/// After a failed transfer, the follower is offered no snapshot for one tick. This pause doubles with each further
/// failure, at most this many times.
const MOST_DOUBLINGS: u32 = 5;

/// The kept snapshot, and the followers whose last snapshot transfer failed.
#[derive(Debug, Default)]
pub(super) struct Prepared {
    snapshot: Option<SnapshotMetadata>,
    /// The next result of [`Prepared::take_wanted`].
    wanted: Cell<bool>,
    /// Ticks since the snapshot was kept, or since a follower was last being sent a snapshot, whichever is later.
    idle_ticks: usize,
    failed: BTreeMap<u64, Failed>,
}

/// A follower whose last snapshot transfer failed.
#[derive(Debug, Default)]
struct Failed {
    times: u32,
    pause_ticks: u32,
}

impl Prepared {
    /// The log index of the kept snapshot.
    pub(super) fn index(&self) -> Option<u64> {
        self.snapshot.as_ref().map(|snapshot| snapshot.index)
    }

    pub(super) fn keep(&mut self, snapshot: SnapshotMetadata) {
        self.snapshot = Some(snapshot);
        self.idle_ticks = 0;
    }

    /// Drops the kept snapshot; returns whether there was one.
    pub(super) fn drop_kept(&mut self) -> bool {
        self.snapshot.take().is_some()
    }

    /// Whether raft-rs has asked for a snapshot since the last call of this function, and none was suitable. So a
    /// new snapshot is needed. Requests for followers that must pause do not count.
    pub(super) fn take_wanted(&mut self) -> bool {
        self.wanted.take()
    }

    /// Returns the kept snapshot if it may be sent to follower `to` now, and if its index is at least
    /// `request_index`.
    pub(super) fn offer(&self, request_index: u64, to: u64) -> Option<&SnapshotMetadata> {
        if self.failed.get(&to).is_some_and(|failed| failed.pause_ticks > 0) {
            return None;
        }
        // A member that was added after the snapshot was taken is not in the snapshot's conf state. It would refuse
        // the snapshot every time.
        let knows = |conf: &ConfState| conf.voters.contains(&to) || conf.learners.contains(&to);
        let names = |conf: &ConfState| knows(conf) || mutation!(SnapshotWithoutReceiver);
        let kept = self.snapshot.as_ref().filter(|kept| kept.index >= request_index);
        sometimes!(kept.is_some_and(|kept| !names(kept.get_conf_state())), "kept snapshot did not name its receiver");
        let kept = kept.filter(|kept| names(kept.get_conf_state()));
        self.wanted.set(self.wanted.get() || kept.is_none());
        kept
    }

    /// Whether the last transfer to some follower has failed.
    pub(super) fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Records that the transfer of a snapshot to follower `to` has ended, and whether it was successful.
    pub(super) fn sent(&mut self, to: u64, ok: bool) {
        if ok {
            self.failed.remove(&to);
            return;
        }
        let failed = self.failed.entry(to).or_default();
        failed.pause_ticks = 1 << failed.times;
        failed.times = (failed.times + 1).min(MOST_DOUBLINGS);
    }

    /// Handles one tick. `is_used` says whether a follower is being sent a snapshot. Returns true if a snapshot is
    /// kept that has been unused for more than `patience_ticks` ticks.
    pub(super) fn tick(&mut self, is_used: bool, patience_ticks: usize) -> bool {
        for failed in self.failed.values_mut() {
            failed.pause_ticks = failed.pause_ticks.saturating_sub(1);
        }
        self.idle_ticks = if is_used { 0 } else { self.idle_ticks + 1 };
        self.snapshot.is_some() && self.idle_ticks > patience_ticks
    }
}
