//! Chooses the successor of a leader, whatever its reason to go, and moves the leadership away from a leader that
//! works, but has a handicap:
//!
//! * Its store is damaged, so it cannot send snapshots or take backups.
//! * It needs a detour, so entries cross one of its links twice.
//!
//! Without a better successor such a leader stays. A successor has no damage, and more direct links unless the reason
//! is damage.
//!
//! Probes do not show how wide a link is. So the successor of a leader that had a direct quorum leads *on trial*: if it
//! replicates too slowly, it hands the leadership back, and does not take it again while the link is dead.
//!
//! A leader with a handicap never just steps down, because it is better than none. Its successor must keep up. The
//! pause between attempts doubles from 4 to 64 election timeouts.
//!
//! A leader that stops or is removed prefers followers without damage or slow work. Among the possible successors, one
//! rule always chooses: an answer within two ticks, then the longest log, an intact store, the most direct links, the
//! highest priority.
//!
//! # A leader with a detour
//!
//! E is the election timeout. While the leader has a detour, all members probe all their links, and report them. A
//! successor must reach a quorum directly. A leader without such a quorum hands over after E / 2. Any other is more
//! careful, because a transfer delays writes by three round trips:
//!
//! * It waits for 3 E, unless a member behind a detour lacks 1 MiB. It never yields to a lower `--leader-priority`.
//! * The successor's round trip to a quorum may be at most twice its own, plus 10 ms.
//! * If a successor on trial takes E to bring an entry to a quorum or to the former leader, it hands back, and is not
//!   chosen again while the link is dead. Writes wait for some seconds then.

use lockstep_proto::raftpb;
use raft::StateRole;
use raft::eraftpb::Message;

use super::super::report::Report;
use super::{Consensus, Reason, Yielded};

/// Proposals wait during a transfer. So the pause before the next one doubles, between these election time-outs.
const FIRST_PAUSE_ELECTIONS: u64 = 4;
const LONGEST_PAUSE_ELECTIONS: u64 = 64;
/// A leader with a direct quorum bears a light detour for this long, because each election extends all leases.
const DETOUR_ELECTIONS: u64 = 3;
/// The flag in `reject_hint` of `MsgTimeoutNow`. Raft does not use that field there.
const ON_TRIAL: u64 = 1;

/// The search of a leader with a handicap.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// The ticks since the handicap began, and until the next attempt.
    pub(super) age: u64,
    wait: u64,
    pause_elections: u64,
    /// The commit index at the last attempt. A follower that has it keeps up, even if it is never the first.
    committed: Option<u64>,
    /// The term of the last transfer on trial, and its receiver.
    offered: Option<(u64, u64)>,
}

#[derive(Debug)]
pub(super) enum Trial {
    None,
    /// For `ticks`, the entry `awaited` has not reached both a quorum and the predecessor.
    Running {
        term: u64,
        predecessor: u64,
        awaited: u64,
        ticks: u64,
    },
    Failed,
}

impl Consensus {
    /// The followers that tell this leader of damage.
    pub fn damaged_followers(&self) -> Vec<u64> {
        let reports = self.followers.reports(self.limits.election);
        reports.filter(|(_, report)| report.is_damaged).map(|(id, _)| id).collect()
    }

    /// Must be called before each tick.
    pub(crate) fn set_damaged(&mut self, is_damaged: bool) {
        self.is_damaged = is_damaged;
    }

    /// The best of these voters: one that has just answered, with the longest log, which makes the transfer short.
    pub(super) fn successor(&self, candidates: impl Iterator<Item = (u64, Report)>) -> Option<u64> {
        let rank = |&(id, report): &(u64, Report)| {
            let is_alive = self.followers.has_responded(id, 2 * self.config.heartbeat_ticks as u64);
            let is_chosen = self.node.raft.lead_transferee == Some(id);
            (is_alive, self.matched(id), is_chosen, !report.is_damaged, report.reach.links(), report.claim, id)
        };
        candidates.max_by_key(rank).map(|(id, _)| id)
    }

    /// The successor of a leader that goes in any case. An unsound one is better than an election.
    pub(super) fn any_successor(&self, is_possible: impl Fn(u64) -> bool) -> Option<u64> {
        if self.node.raft.state != StateRole::Leader {
            return None;
        }
        let others = self.voters().into_iter().filter(|id| *id != self.config.id && is_possible(*id));
        self.successor(self.sound_voters().filter(|(id, _)| is_possible(*id)))
            .or_else(|| self.successor(others.map(|id| (id, Report::default()))))
    }

    pub(super) fn has_handicap(&self) -> bool {
        self.is_damaged || self.detours.exist()
    }

    pub(super) fn tick_search(&mut self) {
        self.search.wait = self.search.wait.saturating_sub(1);
        self.search.age += 1;
        if !self.has_handicap() {
            self.search = Search::default();
        }
    }

    /// Marks a `MsgTimeoutNow` that this member sends.
    pub(super) fn offer_trial(&self, request: &mut raftpb::Message) {
        if self.search.offered == Some((request.term(), request.to())) {
            request.reject_hint = Some(ON_TRIAL);
        }
    }

    pub(super) fn begin_trial(&mut self, request: &Message) {
        let running = Trial::Running { term: request.term + 1, predecessor: request.from, awaited: 0, ticks: 0 };
        self.trial = if request.reject_hint & ON_TRIAL != 0 { running } else { Trial::None };
    }

    /// The transfer with which a leader on trial gives up at this tick.
    pub(super) fn failed_trial(&mut self) -> Option<Yielded> {
        let (raft, election) = (&self.node.raft, self.limits.election);
        let Trial::Running { term, predecessor, awaited, ticks } = self.trial else { return None };
        let is_slow = ticks >= election;
        let is_fit = |(id, report): (u64, Report)| id == predecessor && !report.reach.lacks_quorum();
        if term != raft.term || is_slow && !self.sound_voters().any(is_fit) {
            self.trial = Trial::None;
            return None;
        }
        if !is_slow {
            let has_arrived = raft.raft_log.committed.min(self.matched(predecessor)) >= awaited;
            let (awaited, ticks) = if has_arrived { (raft.raft_log.last_index(), 0) } else { (awaited, ticks + 1) };
            self.trial = Trial::Running { term, predecessor, awaited, ticks };
            return None;
        }
        self.trial = Trial::Failed;
        Some(Yielded { to: predecessor, reason: Reason::SlowLinks })
    }

    /// The transfer that a leader with a handicap begins at this tick.
    pub(super) fn better_successor(&mut self) -> Option<Yielded> {
        let (committed, limits) = (self.node.raft.raft_log.committed, self.limits);
        if !self.has_handicap() || self.search.wait > 0 || self.node.raft.lead_transferee.is_some() {
            return None;
        }
        let needed = self.search.committed.unwrap_or(committed);
        let (own, is_optional) = (self.own_reach(), !self.is_damaged && self.has_direct_quorum());
        let is_better = |report: &Report| {
            let matters = self.search.age >= DETOUR_ELECTIONS * limits.election || self.has_relayed_backlog();
            let is_wanted = !is_optional || matters && report.claim >= self.handover.priority;
            // After the first attempt, all members have had time to test their links.
            self.is_damaged || is_wanted && self.search.committed.is_some() && report.reach.is_better_than(own)
        };
        let best =
            self.successor(self.sound_voters().filter(|(id, report)| self.matched(*id) >= needed && is_better(report)));
        let search = &mut self.search;
        (search.wait, search.committed) = (limits.slow, best.is_none().then_some(committed));
        let to = best?;
        search.offered = is_optional.then_some((self.node.raft.term, to));
        search.pause_elections = (2 * search.pause_elections).clamp(FIRST_PAUSE_ELECTIONS, LONGEST_PAUSE_ELECTIONS);
        search.wait = search.pause_elections * limits.election;
        Some(Yielded { to, reason: if self.is_damaged { Reason::Damaged } else { Reason::Detour } })
    }

    /// The other voters that answer heartbeats, and what they say.
    pub(super) fn reporting_voters(&self) -> impl Iterator<Item = (u64, Report)> {
        let within = self.limits.slow.max(2 * self.config.heartbeat_ticks as u64);
        self.followers.reports(within).filter(|(id, _)| self.node.raft.prs().conf().voters().contains(*id))
    }

    fn sound_voters(&self) -> impl Iterator<Item = (u64, Report)> {
        self.reporting_voters().filter(|&(_, report)| {
            let Report { is_damaged, has_failed, is_slow, is_busy, is_installing, work_ticks, .. } = report;
            !(is_damaged || has_failed || is_slow || is_busy || is_installing) && work_ticks < self.limits.stall
        })
    }

    fn matched(&self, id: u64) -> u64 {
        self.node.raft.prs().get(id).map_or(0, |progress| progress.matched)
    }
}
