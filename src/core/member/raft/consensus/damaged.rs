//! Keeps the leadership away from a member that knows that its store is damaged.
//!
//! Such a leader cannot send snapshots, or take backups. But its log and its vote are sound, so one sound follower is
//! enough for a transfer, and without one it leads on. It never steps down, and only transfers to members that report
//! no damage, so the leadership cannot go round in circles.

use super::super::report::Report;
use super::{Consensus, Reason, Yielded};

/// Proposals wait during a transfer. So the pause before the next one doubles, between these election time-outs.
const FIRST_PAUSE_ELECTIONS: u64 = 4;
const LONGEST_PAUSE_ELECTIONS: u64 = 64;

/// Exists while the store is damaged.
#[derive(Debug, Default)]
pub(super) struct Damaged {
    /// The ticks until a leader looks for a successor again.
    wait: u64,
    pause_elections: u64,
    /// The commit index at the last search. A follower that has it keeps up, even if it is never the first.
    committed: Option<u64>,
}

impl Consensus {
    /// The followers that tell this leader of damage.
    pub fn damaged_followers(&self) -> Vec<u64> {
        let reports = self.followers.reports(self.limits.election);
        reports.filter(|(_, report)| report.is_damaged).map(|(id, _)| id).collect()
    }

    /// Must be called before each tick.
    pub(crate) fn set_damaged(&mut self, is_damaged: bool) {
        self.damaged = is_damaged.then(|| self.damaged.take().unwrap_or_default());
        if let Some(damaged) = &mut self.damaged {
            damaged.wait = damaged.wait.saturating_sub(1);
        }
    }

    /// The transfer that a damaged leader begins at this tick.
    pub(super) fn sound_successor(&mut self) -> Option<Yielded> {
        let (raft, limits) = (&self.node.raft, self.limits);
        let damaged = self.damaged.as_ref().filter(|damaged| damaged.wait == 0 && raft.lead_transferee.is_none())?;
        let needed = damaged.committed.unwrap_or(raft.raft_log.committed);
        let matched = |id| raft.prs().get(id).map_or(0, |progress| progress.matched);
        let is_fit = |Report { is_damaged, has_failed, is_slow, is_busy, is_installing, work_ticks, .. }| {
            !(is_damaged || has_failed || is_slow || is_busy || is_installing) && work_ticks < limits.stall
        };
        let fit = self.reporting_voters().filter(|(id, report)| is_fit(*report) && matched(*id) >= needed);
        let best = fit.max_by_key(|(id, report)| (report.claim, matched(*id), *id));
        let damaged = self.damaged.as_mut()?;
        (damaged.wait, damaged.committed) = (limits.slow, best.is_none().then_some(raft.raft_log.committed));
        let (to, _) = best?;
        damaged.pause_elections = (2 * damaged.pause_elections).clamp(FIRST_PAUSE_ELECTIONS, LONGEST_PAUSE_ELECTIONS);
        damaged.wait = damaged.pause_elections * limits.election;
        Some(Yielded { to, reason: Reason::Damaged })
    }
}
