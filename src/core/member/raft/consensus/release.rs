//! Releases the log: decides which entries are kept for followers, and when the snapshot for lagging followers is
//! dropped.
//!
//! Beyond `--snapshot-count`, a leader keeps these entries:
//!
//! * For a member that answers: up to `--snapshot-catchup-entries` more, at most 256 MiB in all.
//! * For a member that is being sent a snapshot: all entries after the snapshot.
//! * For a member that has received a snapshot: the same, until it has installed it and caught up. That ends after five
//!   minutes, or 30 s after its last answer.
//! * For a member that has not answered for an election timeout: none.
//! * For a replica: never more than 256 MiB in all. If more is written during its snapshot, it needs another one.
//!
//! After a cluster downgrade, the entries from before the downgrade are released as soon as the durable store contains
//! them. One of these entries sets the former cluster version, which would stop an older etcd. Members that need them
//! are sent a snapshot.

use raft::{ProgressState, SnapshotStatus, StateRole};

use super::{Consensus, Effect};
use crate::ports::clock::Instant;

/// At most about this many bytes of the log are kept below the store's durable index, and at most
/// `log_slack_entries` entries. The limit in bytes matters if entries are large. For followers that lag but
/// respond, this limit is twice as high.
pub(super) const SLACK_BYTES: u64 = 128 << 20;

impl Consensus {
    /// Releases the part of the log that no member needs. The newest entries below the store's durable index always
    /// stay. Older entries stay only for two kinds of followers: for those that respond and can catch up from these
    /// entries, and for those that are waiting for a snapshot or have just received it. The latter need the entries
    /// after the snapshot.
    pub(super) fn release(&mut self, effects: &mut Vec<Effect>) {
        let stored = if mutation!(LogReleasedTooFar) { self.applied } else { self.store_durable };
        let stored = stored.min(self.applied);
        self.release_obsolete(stored, effects);
        let needed = self.needed_by_followers(stored);
        let log = self.node.mut_store();
        let slack =
            stored.saturating_sub(self.config.log_slack_entries).max(log.step_back(stored, self.log_slack_bytes));
        // Always keep the entry at the store's durable index. After a restart, the member continues with the next
        // entry, and consensus needs the term of this one.
        let index = slack.min(stored.saturating_sub(1)).min(needed);
        // Release many entries at once, so that the cost per entry is negligible.
        let step = (self.config.log_slack_entries / 4).max(1);
        let is_step = index >= log.released() + step || log.step_back(index, self.log_slack_bytes / 4) > log.released();
        if is_step && index > log.released() && index <= log.last() {
            sometimes!("log released that nobody needs");
            self.release_up_to(index, effects);
        }
    }

    /// Releases the entries that must not be sent to followers, whether or not a follower needs them.
    fn release_obsolete(&mut self, stored: u64, effects: &mut Vec<Effect>) {
        let index = self.node.store().obsolete.min(stored.saturating_sub(1));
        if index <= self.node.store().released() || index > self.node.store().last() {
            return;
        }
        sometimes!("log released that is obsolete");
        self.release_up_to(index, effects);
    }

    fn release_up_to(&mut self, index: u64, effects: &mut Vec<Effect>) {
        assert!(index < self.store_durable || mutation!(LogReleasedTooFar), "a restart needs entry {index}");
        self.node.mut_store().release(index);
        effects.push(Effect::Release { index });
    }

    /// The index up to which no follower needs the log. If a snapshot is kept for followers, the entries after it
    /// count as needed, too: a follower that receives the snapshot continues with them. If this member does not
    /// lead, the index is `u64::MAX`, because it has no followers.
    fn needed_by_followers(&self, stored: u64) -> u64 {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return u64::MAX;
        }
        let needed = self.followers.needed(raft, self.catch_up_floor(stored), self.config.election_ticks as u64);
        let bounded = |(id, index): (u64, u64)| {
            if self.replicas.contains(&id) { index.max(self.byte_floor(stored)) } else { index }
        };
        needed.map(bounded).chain(self.node.store().prepared.index()).min().unwrap_or(u64::MAX)
    }

    /// The index up to which the log has arrived at all followers that are sent new entries. If this member does not
    /// lead, the index is `u64::MAX`, because it has no followers.
    pub(super) fn received_by_followers(&self) -> u64 {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return u64::MAX;
        }
        let followers = raft.prs().iter().filter(|(_, progress)| progress.state == ProgressState::Replicate);
        followers.map(|(_, progress)| progress.matched).min().unwrap_or(u64::MAX)
    }

    /// The index after which the log is kept for followers that respond. A follower that needs earlier entries is
    /// sent a snapshot.
    pub(super) fn catch_up_floor(&self, stored: u64) -> u64 {
        let entries = self.config.log_slack_entries + self.config.log_catch_up_entries;
        stored.saturating_sub(entries).max(self.byte_floor(stored))
    }

    fn byte_floor(&self, stored: u64) -> u64 {
        self.node.store().step_back(stored, 2 * self.log_slack_bytes)
    }

    pub(super) fn drop_idle_snapshot(&mut self, effects: &mut Vec<Effect>) {
        let raft = &self.node.raft;
        let is_recent = || self.node.store().prepared.index() >= Some(self.byte_floor(self.applied));
        let counts = |id| !self.replicas.contains(id) || is_recent();
        let is_used = raft.state == StateRole::Leader
            && raft.prs().iter().any(|(id, progress)| progress.state == ProgressState::Snapshot && counts(id));
        if self.node.mut_store().prepared.tick(is_used, self.config.election_ticks) {
            self.drop_snapshot(effects);
        }
    }

    /// Stops offering the kept snapshot to followers. Transfers that are in progress continue.
    pub(super) fn drop_snapshot(&mut self, effects: &mut Vec<Effect>) {
        // The caller keeps only one snapshot. If the next one was already requested, the caller may have it by now,
        // and `Effect::DropSnapshot` would drop it.
        if self.node.mut_store().prepared.drop_kept() && !self.snapshot_requested {
            effects.push(Effect::DropSnapshot);
        }
    }

    /// Handles the end of a snapshot transfer to the member `to`.
    pub(super) fn snapshot_sent(&mut self, now: Instant, to: u64, ok: bool, effects: &mut Vec<Effect>) {
        sometimes!(ok, "snapshot sent to a member that was too far behind");
        let progress = self.node.raft.prs().get(to);
        let is_awaited = progress.is_some_and(|progress| progress.state == ProgressState::Snapshot);
        if ok {
            self.followers.received_snapshot(now, to, &self.node.raft);
            self.node.mut_store().prepared.sent(to, true);
        } else if is_awaited {
            sometimes!("snapshot did not arrive");
            self.node.mut_store().prepared.sent(to, false);
            self.drop_snapshot(effects);
        }
        let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(to, status);
    }
}
