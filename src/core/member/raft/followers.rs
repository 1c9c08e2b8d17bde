//! What a leader records about its followers in addition to raft-rs: when each follower last responded, what it
//! reported, and which part of the log it still needs.
//!
//! raft-rs records which followers were active, but clears this record at every quorum check. So it does not know
//! when a follower last responded.
//!
//! raft-rs also does not know that a follower needs the log after a snapshot that it has just received. If that
//! part of the log were released, the follower would need another snapshot, and then another, for as long as
//! clients write. etcd has `releaseDelayAfterSnapshot` for this case.

use std::collections::BTreeMap;

use raft::{ProgressState, Raft, StateRole};

use super::log::Log;
use super::report::Report;
use crate::ports::clock::Instant;

/// How long the log after a snapshot is kept for a follower that has received the snapshot and does not respond.
/// The value is the same as in etcd.
const CATCH_UP_MS: u64 = 30_000;
/// How long it is kept for one that responds. A large store takes longer than `CATCH_UP_MS` to install.
const INSTALL_MS: u64 = 300_000;

/// What this member knows about its followers while it leads; empty on other members.
#[derive(Debug, Default)]
pub(super) struct Followers {
    ticks: u64,
    known: BTreeMap<u64, Follower>,
}

#[derive(Debug)]
struct Follower {
    /// The tick of the follower's last response. Before the first response, it is the tick at which the leader
    /// began to track the follower.
    last_response: u64,
    after_snapshot: Option<AfterSnapshot>,
    /// Whether the follower was installing a snapshot at the last tick.
    was_installing: bool,
    /// The follower's last report, and its tick.
    report: Option<(Report, u64)>,
}

/// The follower has received a snapshot, and the log after `index` is kept for it.
#[derive(Clone, Copy, Debug)]
struct AfterSnapshot {
    index: u64,
    received: Instant,
    responded: Instant,
}

impl Follower {
    fn new(ticks: u64) -> Follower {
        Follower { last_response: ticks, after_snapshot: None, was_installing: false, report: None }
    }
}

impl Followers {
    /// Handles a tick. Stops keeping the log after a snapshot for followers that have installed it and caught up
    /// to `catch_up_floor`, or whose time is over.
    pub(super) fn tick(&mut self, now: Instant, raft: &Raft<Log>, catch_up_floor: u64) {
        self.ticks += 1;
        if raft.state != StateRole::Leader {
            self.known.clear();
            return;
        }
        let prs = raft.prs();
        self.known.retain(|id, _| prs.get(*id).is_some());
        for (id, progress) in prs.iter() {
            let follower = self.known.entry(*id).or_insert(Follower::new(self.ticks));
            let is_installing = follower.report.is_some_and(|(report, _)| report.is_installing);
            // The snapshot may be from an earlier leader, or the follower may have seemed done before this report.
            if is_installing && !follower.was_installing {
                follower.after_snapshot.get_or_insert(AfterSnapshot { index: 0, received: now, responded: now });
            }
            follower.was_installing = is_installing;
            if let Some(after) = follower.after_snapshot.as_mut().filter(|_| follower.last_response + 1 == self.ticks) {
                after.responded = now;
            }
            follower.after_snapshot = follower.after_snapshot.filter(|after| {
                (is_installing || progress.matched < catch_up_floor)
                    && now.saturating_since(after.responded) < CATCH_UP_MS
                    && now.saturating_since(after.received) < INSTALL_MS
            });
        }
    }

    /// Records that a follower has responded to this leader.
    pub(super) fn responded(&mut self, id: u64) {
        let ticks = self.ticks;
        self.known.entry(id).or_insert(Follower::new(ticks)).last_response = ticks;
    }

    /// Whether a follower has responded within the last `ticks`.
    pub(super) fn has_responded(&self, id: u64, ticks: u64) -> bool {
        self.known.get(&id).is_some_and(|follower| self.ticks - follower.last_response <= ticks)
    }

    /// Records the report in a response that [`Followers::responded`] has seen.
    pub(super) fn reported(&mut self, id: u64, report: Report) {
        if let Some(follower) = self.known.get_mut(&id) {
            follower.report = Some((report, self.ticks));
        }
    }

    /// The followers that have reported within the last `ticks`, and their reports.
    pub(super) fn reports(&self, ticks: u64) -> impl Iterator<Item = (u64, Report)> {
        let recent = move |follower: &Follower| follower.report.filter(|(_, at)| self.ticks - at <= ticks);
        self.known.iter().filter_map(move |(id, follower)| Some((*id, recent(follower)?.0)))
    }

    /// Records that a follower has received a snapshot and needs the log after this snapshot next.
    pub(super) fn received_snapshot(&mut self, now: Instant, id: u64, raft: &Raft<Log>) {
        let Some(progress) = raft.prs().get(id).filter(|_| raft.state == StateRole::Leader) else { return };
        self.responded(id);
        if let Some(follower) = self.known.get_mut(&id) {
            let index = progress.pending_snapshot.max(progress.matched);
            follower.after_snapshot = Some(AfterSnapshot { index, received: now, responded: now });
        }
    }

    /// For each follower that needs a part of the log: its id, and the index up to which it does not. A
    /// follower that has responded within the last `patience_ticks` needs the entries after its match index. But
    /// entries up to `catch_up_floor` are not kept for it: if it needs them, it is sent a snapshot.
    pub(super) fn needed(
        &self,
        raft: &Raft<Log>,
        catch_up_floor: u64,
        patience_ticks: u64,
    ) -> impl Iterator<Item = (u64, u64)> {
        raft.prs().iter().filter_map(move |(id, progress)| {
            let follower = self.known.get(id);
            let responds = follower.is_none_or(|follower| self.ticks - follower.last_response <= patience_ticks);
            let needed = match follower.and_then(|follower| follower.after_snapshot) {
                _ if progress.state == ProgressState::Snapshot => Some(progress.pending_snapshot),
                Some(after) => Some(progress.matched.max(after.index)),
                None => responds.then(|| progress.matched.max(catch_up_floor)),
            };
            Some((*id, needed?))
        })
    }
}
