//! Moves the leadership away from a leader that has stalled, and to a member that operators prefer.
//!
//! Heartbeats do not wait for the disk, and they are small. So Raft itself keeps a leader whose disk hangs, or whose
//! large messages are lost. Such a leader yields, but only if the others would do better: the followers that answer,
//! and report a quick disk, must be a quorum without it. If all disks are slow, the leader stays.
//!
//! Nothing here affects safety. A transfer and a step down are always allowed, and so is a late campaign.
//!
//! # When a leader yields
//!
//! E is the election timeout. A write to the log is *slow* after 0.5 E, and any work has *stalled* after 1.5 E.
//!
//! * A stalled leader transfers its leadership, and steps down if the transfer takes 0.5 E. It does so only if the fit
//!   followers form a quorum without it, because if all disks are slow, an election would only cost more fsyncs. A
//!   follower is *fit* if it responds, its log is not slow, and its other work has taken at most a third as long as the
//!   leader's stall.
//! * A leader steps down if no new entry reaches a quorum for 1.5 E, although a quorum of followers is idle: they have
//!   nothing to write, are not being sent a snapshot, and have no entry in transit. The leader's entries are then being
//!   lost on the way. A proxy may hide that entries are in transit, so from the third consecutive time the leader waits
//!   twice as long, and then four times as long.
//!
//! # Which members hold back in an election
//!
//! These rules keep a member from winning, only to fail again:
//!
//! * A member that has stepped down does not campaign for 4 E.
//! * A member whose log has stalled does not campaign. A member whose store has stalled or is damaged campaigns 2 E
//!   late.
//! * A follower claims its `--leader-priority` only after 5 E without lag or slow work, and never while it is damaged
//!   or needs a detour. After it has lost a campaign, or lost entries as the leader, it claims no priority for 60 E,
//!   because some faults show only while a member leads.

use std::collections::BTreeMap;
use std::fmt;

use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, ProgressState, StateRole};

use super::super::report::Report;
use super::{Consensus, Effect, Trial};
use crate::ports::clock::Instant;

/// A member that has yielded does not campaign for this many election time-outs, unless it sees another leader first.
/// It has the longest log, so it would often win.
const ABSTAIN_ELECTIONS: u64 = 4;
/// A member that is damaged, or whose store or apply machine has stalled, campaigns this many election time-outs late.
const LATE_ELECTIONS: u64 = 2;
/// A candidate whose votes come too late doubles its election time-out at most this often.
const MAX_DOUBLINGS: usize = 3;
/// The store and the apply machine of a successor must be this many times quicker than the work that has stalled.
const QUICKER: u64 = 3;
/// A preferred member claims the leadership when it has kept up with the same leader for this many election time-outs.
const STEADY_ELECTIONS: u64 = 5;
/// A leader with slow links gives its successor this many election time-outs to catch up.
const DRAIN_ELECTIONS: u64 = 4;
/// A failure that only shows when a member leads, or tries to, counts against it for this many election time-outs.
const PENALTY_ELECTIONS: u64 = 60;

/// Why a leader gives up its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    LogStalled,
    StoreStalled,
    ApplyStalled,
    NothingCommitted,
    Priority,
    Damaged,
    Detour,
    SlowLinks,
    Removal,
}

/// A transfer of the leadership that a leader has begun of its own accord.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Yielded {
    pub to: u64,
    pub reason: Reason,
}

/// All times are ticks since boot.
#[derive(Debug, Default)]
pub(super) struct Handover {
    pub(super) priority: u64,
    /// Whether the next `Ready` is written even if it has nothing new, to time the log.
    pub(super) wants_write: bool,
    now: u64,
    /// The successor, and when this leader stops waiting for it to catch up.
    yielding: Option<(u64, u64)>,
    /// For the caller's log.
    news: Option<Yielded>,
    /// The index up to which a quorum has this leader's log, for how long it has not grown although the log is longer,
    /// and for how much of this time neither the disks of the followers nor slow links explain that.
    quorum_index: u64,
    without_quorum: u64,
    unexplained: u64,
    /// How often this member has yielded for [`Reason::NothingCommitted`], and until when that is remembered.
    futile_terms: u32,
    futile_until: u64,
    /// Until then, this member claims no leadership.
    penalty_until: u64,
    /// Until then, this leader ignores claims.
    ignores_claims_until: u64,
    abstains_until: u64,
    /// How many campaigns since the last leader were granted a vote after their end, and the term of the last one.
    late_campaigns: usize,
    late_term: u64,
    /// The last word of each voter on a campaign of this member: its term, and whether it backs the campaign.
    answers: BTreeMap<u64, (u64, bool)>,
    /// When this member last knew a leader, and since when it has kept up with that one.
    led_at: u64,
    steady_since: u64,
}

impl fmt::Display for Reason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Reason::LogStalled => "a write to the write-ahead log hangs, or waits for disk space",
            Reason::StoreStalled => "a commit of the store hangs, or waits for disk space",
            Reason::ApplyStalled => "committed entries are not being applied",
            Reason::NothingCommitted => "the followers answer heartbeats, but do not receive entries",
            Reason::Priority => "another member has a higher --leader-priority",
            Reason::Damaged => "the store is damaged",
            Reason::Detour => "a link is dead, and another member has more direct links",
            Reason::SlowLinks => "replication is slow since this member took over from one with a dead link",
            Reason::Removal => "the remaining voter must commit this member's removal",
        })
    }
}

impl Handover {
    pub(super) fn ticks_without_quorum(&self) -> u64 {
        self.without_quorum
    }

    pub(super) fn ticks_without_leader(&self) -> u64 {
        self.now - self.led_at
    }

    pub(super) fn leader_changed(&mut self, is_other: bool) {
        self.led_at = self.now;
        self.steady_since = self.now;
        self.late_campaigns = 0;
        (self.yielding, self.quorum_index, self.without_quorum, self.unexplained) = (None, 0, 0, 0);
        if is_other {
            self.abstains_until = 0;
        }
    }
}

impl Consensus {
    /// Sets `--leader-priority`. A leader transfers its leadership to a member with a higher one.
    pub fn set_priority(&mut self, priority: u64) {
        self.handover.priority = priority;
    }

    /// The transfer that this member has begun of its own accord since the last call.
    pub(crate) fn take_yielded(&mut self) -> Option<Yielded> {
        self.handover.news.take()
    }

    /// What this member tells its leader.
    pub(super) fn report(&self) -> Report {
        let Handover { priority, now, steady_since, penalty_until, .. } = self.handover;
        let is_ready = now >= penalty_until && now - steady_since >= STEADY_ELECTIONS * self.limits.election;
        Report {
            is_slow: self.paces.log.is_slow(self.limits),
            is_busy: self.paces.log.waited >= self.limits.slow || self.waits_for_disk(),
            is_installing: self.is_installing(),
            is_receiving: Some(self.is_receiving()),
            cannot_store: self.diversion.has_ailment
                || self.paces.log.waited >= self.limits.stall
                || self.standing.is_blocked,
            is_damaged: self.is_damaged,
            reach: self.own_reach(),
            has_failed: now < penalty_until,
            work_ticks: self.paces.work_ticks(self.limits),
            claim: if is_ready { priority } else { 0 },
        }
    }

    /// The leader has asked this member to campaign. If it does not win, it must not ask for that again and again.
    pub(super) fn asked_to_campaign(&mut self) {
        self.handover.penalty_until = self.handover.now + PENALTY_ELECTIONS * self.limits.election;
    }

    /// Whether this member leaves the next election to the others.
    pub(super) fn abstains(&self) -> bool {
        let (raft, handover, limits) = (&self.node.raft, &self.handover, self.limits);
        let is_late = handover.ticks_without_leader() < LATE_ELECTIONS * limits.election;
        let patience =
            handover.late_campaigns.checked_sub(1).map_or(0, |it| self.election_timeout << it.min(MAX_DOUBLINGS));
        raft.state != StateRole::Leader
            && (handover.now < handover.abstains_until
                // Its requests for votes would only wait behind the write.
                || self.paces.log.waited >= limits.stall
                || (self.paces.longest_wait() >= limits.stall || self.is_damaged) && is_late
                // A vote takes an fsync at the voter, too.
                || raft.state == StateRole::Candidate
                    && (self.paces.log.waited >= limits.slow
                        || self.paces.log.may_last_elsewhere(limits) && !self.is_vote_split()
                        || raft.election_elapsed + 1 < patience))
    }

    /// Handles a granted pre-vote or a refused vote.
    pub(super) fn note_answer(&mut self, answer: &Message) {
        if self.node.raft.prs().conf().voters().contains(answer.from) {
            let last = self.handover.answers.entry(answer.from).or_default();
            if answer.term > last.0 || answer.term == last.0 && answer.reject {
                *last = (answer.term, !answer.reject);
            }
        }
    }

    /// Whether a voter has refused this campaign, and the others that have granted its pre-vote are too few. A pre-vote
    /// needs no fsync, so slow disks do not explain the silence of the rest.
    fn is_vote_split(&self) -> bool {
        let raft = &self.node.raft;
        let with = |backs| self.handover.answers.iter().filter(move |(_, last)| **last == (raft.term, backs));
        let backers = with(true).map(|(id, _)| *id).chain([raft.id]).collect();
        with(false).next().is_some() && !raft.prs().has_quorum(&backers)
    }

    /// Handles a vote for this member. If a voter needs longer for its fsync than a campaign lasts, each vote comes too
    /// late. So from the second such campaign on, the next one lasts twice as long.
    pub(super) fn note_vote(&mut self, term: u64) {
        let (raft, handover) = (&self.node.raft, &mut self.handover);
        let is_over = term < raft.term || raft.state != StateRole::Candidate;
        if is_over && raft.leader_id == INVALID_ID && term > handover.late_term {
            (handover.late_campaigns, handover.late_term) = (handover.late_campaigns + 1, term);
        }
    }

    /// Handles a request for a pre-vote. Its sender is not busy with a vote, so the request of a candidate that waits
    /// for slow disks may have been lost. A timer would not do: each copy restarts its receiver's election timeout.
    pub(super) fn repeat_vote_request(&mut self, to: u64) {
        let raft = &mut self.node.raft;
        let waits = raft.state == StateRole::Candidate && self.paces.log.may_last_elsewhere(self.limits);
        if waits && self.unpersisted.is_empty() {
            sometimes!("slow candidate asked for a vote again");
            let (index, log_term) = (raft.raft_log.last_index(), raft.raft_log.last_term());
            let msg_type = MessageType::MsgRequestVote;
            raft.msgs.push(Message {
                msg_type,
                from: raft.id,
                to,
                term: raft.term,
                index,
                log_term,
                ..Default::default()
            });
        }
    }

    /// Handles a tick.
    pub(super) fn consider_handover(&mut self, effects: &mut Vec<Effect>) {
        self.tick_search();
        let has_handicap = self.has_handicap();
        let (raft, handover) = (&self.node.raft, &mut self.handover);
        handover.now += 1;
        if raft.leader_id != INVALID_ID {
            handover.led_at = handover.now;
        }
        let (paces, limits) = (self.paces, self.limits);
        let is_slow = paces.log.is_slow(limits) || paces.work_ticks(limits) >= limits.stall;
        if is_slow || has_handicap || self.standing.lag.is_some() || self.chase.ticks() > limits.slow {
            handover.steady_since = handover.now;
        }
        if let Trial::Failed = self.trial {
            if self.detours.are_near() {
                handover.penalty_until = handover.now + PENALTY_ELECTIONS * limits.election;
            } else if handover.now >= handover.penalty_until {
                self.trial = Trial::None;
            }
        }
        if raft.state != StateRole::Leader {
            return;
        }
        if self.early.withholds() {
            // The last voter's heartbeats wait for its fsync. It needs no answers, so its quorum check must not fail.
            self.node.raft.election_elapsed = 0;
        }
        if let Some((to, until)) = handover.yielding {
            // raft-rs would give the transfer up after an election time-out.
            self.node.raft.election_elapsed = 0;
            if handover.now >= until {
                self.step_down(to, effects);
            }
            return;
        }
        handover.penalty_until = 0;
        self.follow_quorum();
        let urgent = self.stall().or_else(|| self.failed_trial());
        if let Some(yielded) = urgent.or_else(|| self.better_successor()).or_else(|| self.preference()) {
            self.yield_to(yielded, effects);
        }
    }

    /// Begins a transfer if this leader is to be removed, and only one voter would stay. An idle leader first times a
    /// write, to learn whether its log is slow.
    pub(super) fn yield_to_last_voter(&mut self, now: Instant, is_retry: bool, effects: &mut Vec<Effect>) {
        let is_slow = self.paces.log.is_slow_now(self.limits);
        let Some(to) = self.changes.next_leader(now, &self.node.raft, is_slow == Some(true)) else { return };
        if is_slow.is_some() || is_retry {
            self.yield_to(Yielded { to, reason: Reason::Removal }, effects);
        } else if self.unpersisted.is_empty() && !self.handover.wants_write {
            self.handover.wants_write = true;
            // The heartbeat makes raft-rs return a `Ready`.
            self.node.ping();
        }
    }

    /// Counts the ticks in which no further entry reaches a quorum.
    fn follow_quorum(&mut self) {
        let (raft, last) = (&self.node.raft, self.node.raft.raft_log.last_index());
        let has = |id| if id == raft.id { last } else { raft.prs().get(id).map_or(0, |progress| progress.matched) };
        let mut indexes: Vec<u64> = self.voters().into_iter().map(has).collect();
        indexes.sort_unstable();
        let index = indexes[(indexes.len() - 1) / 2];
        // A follower that is being sent a snapshot cannot acknowledge anything, however long that takes.
        let waits = |id| raft.prs().get(id).is_some_and(|progress| progress.state == ProgressState::Snapshot);
        let receives = |id, report| self.is_in_transit(id, report, self.handover.without_quorum);
        let is_unexplained =
            self.successor_with_quorum(|id, report| !report.is_busy && !waits(id) && !receives(id, report)).is_some();
        let progresses = !is_unexplained && self.reporting_voters().any(|(id, report)| receives(id, report));
        let handover = &mut self.handover;
        if index == last || index != handover.quorum_index {
            (handover.quorum_index, handover.without_quorum, handover.unexplained) = (index, 0, 0);
        } else {
            handover.without_quorum += 1;
            handover.unexplained = if progresses { 0 } else { handover.unexplained + u64::from(is_unexplained) };
        }
    }

    fn stall(&mut self) -> Option<Yielded> {
        let (paces, limit) = (self.paces, self.limits.stall);
        let stages =
            [(paces.log, Reason::LogStalled), (paces.store, Reason::StoreStalled), (paces.apply, Reason::ApplyStalled)];
        if let Some((pace, reason)) = stages.into_iter().find(|(pace, _)| pace.waited >= limit)
            && !mutation!(StalledLeaderStays)
        {
            let to = self.successor_with_quorum(|_, report| {
                !report.is_slow && !report.is_busy && report.work_ticks <= pace.waited / QUICKER
            });
            sometimes!(to.is_none(), "stalled leader stayed because the others were no better");
            if let Some(to) = to {
                return Some(Yielded { to, reason });
            }
        }
        let handover = &mut self.handover;
        if handover.now >= handover.futile_until {
            handover.futile_terms = 0;
        }
        // Behind a proxy that passes on only whole messages, a follower cannot see that a large entry is in transit.
        let patience = limit << handover.futile_terms.saturating_sub(1).min(2);
        if handover.unexplained < patience || mutation!(IdleLeaderStays) {
            return None;
        }
        Some(Yielded { to: self.successor_with_quorum(|_, report| !report.is_busy)?, reason: Reason::NothingCommitted })
    }

    fn preference(&self) -> Option<Yielded> {
        let handover = &self.handover;
        if handover.now < handover.ignores_claims_until || self.node.raft.lead_transferee.is_some() {
            return None;
        }
        let highest =
            self.reporting_voters().map(|(_, report)| report.claim).max().filter(|it| *it > handover.priority)?;
        let to = self.successor(self.reporting_voters().filter(|(_, report)| report.claim == highest))?;
        Some(Yielded { to, reason: Reason::Priority })
    }

    fn yield_to(&mut self, Yielded { to, reason }: Yielded, effects: &mut Vec<Effect>) {
        self.handover.news = Some(Yielded { to, reason });
        let has_direct_quorum = self.has_direct_quorum();
        let (handover, limits) = (&mut self.handover, self.limits);
        match reason {
            Reason::Damaged | Reason::Removal => {}
            // Without relays this leader would step down. So it does if the detour is too slow for the transfer.
            Reason::Detour => handover.yielding = (!has_direct_quorum).then_some((to, handover.now + limits.election)),
            Reason::SlowLinks => {
                handover.penalty_until = handover.now + PENALTY_ELECTIONS * limits.election;
                handover.yielding = Some((to, handover.now + DRAIN_ELECTIONS * limits.election));
            }
            Reason::Priority => {
                sometimes!("leadership transferred to a preferred member");
                // Proposals wait during a transfer, so one that fails is not repeated soon.
                handover.ignores_claims_until = handover.now + STEADY_ELECTIONS * limits.election;
            }
            Reason::NothingCommitted => {
                sometimes!("leader yielded because it committed nothing");
                handover.futile_terms += 1;
                handover.penalty_until = handover.now + PENALTY_ELECTIONS * limits.election;
                handover.futile_until = handover.penalty_until;
                return self.step_down(to, effects);
            }
            Reason::LogStalled | Reason::StoreStalled | Reason::ApplyStalled => {
                sometimes!("leader yielded because it had stalled");
                handover.yielding = Some((to, handover.now + limits.slow));
            }
        }
        self.node.raft.abort_leader_transfer();
        self.node.transfer_leader(to);
    }

    /// Ends this leadership, and asks the successor to campaign at once, although it may lack entries: it has the
    /// longest log of those that vote for it. In raft-rs, the request would wait for this member's disk.
    fn step_down(&mut self, to: u64, effects: &mut Vec<Effect>) {
        let (from, term) = (self.config.id, self.node.raft.term);
        let request = Message { msg_type: MessageType::MsgTimeoutNow, from, to, term, ..Default::default() };
        effects.push(Effect::Send(self.outbound(&[request])));
        self.node.raft.become_follower(term, INVALID_ID);
        self.handover.abstains_until = self.handover.now + ABSTAIN_ELECTIONS * self.limits.election;
    }

    /// The best of the voters that are fit. `None` unless they are a quorum without this leader.
    fn successor_with_quorum(&self, is_fit: impl Fn(u64, Report) -> bool) -> Option<u64> {
        let fit = || self.reporting_voters().filter(|(id, report)| is_fit(*id, *report));
        self.successor(fit()).filter(|_| self.node.raft.prs().has_quorum(&fit().map(|(id, _)| id).collect()))
    }
}
