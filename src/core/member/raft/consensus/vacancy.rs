//! Elects a new leader as soon as a majority knows that the old one is gone.
//!
//! A follower takes its leader for gone if the leader's process has ended ([`Input::Gone`](super::Input)), or after one
//! election time-out of silence. It then forgets the leader, and begins a pre-vote at once. A member that has not come
//! to the same conclusion ignores that pre-vote, so one wrong sign deposes nobody.
//!
//! Followers notice at about the same time, and no random wait separates them. An order does: of two members that both
//! ask, the one with the longer log goes on, or else the one with the lower id. Their requests cross before any answer
//! arrives. All this lasts for one election time-out. After that, Raft's random timers take over.
//!
//! Nothing here affects safety. A member may begin, ignore or give up a pre-vote at any time.
//!
//! # Special cases
//!
//! E is the election timeout. A follower waits for one tick more than E, because its first tick of silence was partial.
//! The leader counts as gone if all four streams have ended, and both attempts to reconnect were refused or closed. A
//! proxy's 502 or 503 counts as a refusal; an attempt that hangs does not.
//!
//! * **A proxy may reset all connections.** The signal counts only if the follower's connections to a quorum of the
//!   other voters have survived.
//! * **A pre-vote may arrive before its receiver has noticed the failure.** The receiver keeps the request for two
//!   ticks, and answers as soon as it notices.
//! * **The preferred member may be unable to win, or its request may be lost.** Pre-votes are repeated at each tick.
//!   The order of preference ends after E / 2, and Raft's random timers take over after E.
//!
//! A member that has stalled votes early, but does not campaign early.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raft::eraftpb::Message;
use raft::{INVALID_ID, StateRole};

use super::Consensus;

/// Events that are at most so many ticks apart count as simultaneous.
const TOGETHER_TICKS: u64 = 2;

/// All times are ticks since boot.
#[derive(Debug, Default)]
pub(super) struct Signs {
    is_on: bool,
    now: u64,
    /// When a connection with each peer last ended.
    broken: BTreeMap<u64, u64>,
    /// The pre-votes that came while this member still had a leader, by their senders, and when they came.
    early: BTreeMap<u64, (Message, u64)>,
    vacancy: Option<Vacancy>,
}

/// The time after this member has lost the leader of `term`.
#[derive(Clone, Copy, Debug)]
struct Vacancy {
    term: u64,
    since: u64,
    /// The leader, if it was its connections that ended. `None` after silence.
    gone: Option<u64>,
    /// This member has granted a pre-vote, and leaves the election to that candidate.
    has_yielded: bool,
}

impl Consensus {
    /// Sets `--early-election`, which is off unless this is called. It has no effect without pre-vote.
    pub fn set_early_election(&mut self, is_on: bool) {
        self.signs.is_on = is_on && self.config.pre_vote;
    }

    pub(super) fn connection_broke(&mut self, peer: u64) {
        if !self.signs.is_on {
            return;
        }
        self.signs.broken.insert(peer, self.signs.now);
        if self.vacancy().is_some_and(|vacancy| !self.is_credible(vacancy)) {
            self.signs.vacancy = None;
            self.give_up_pre_vote();
        }
    }

    pub(super) fn peer_is_gone(&mut self, peer: u64) {
        let raft = &self.node.raft;
        let vacancy = Vacancy { term: raft.term, since: self.signs.now, gone: Some(peer), has_yielded: false };
        if self.signs.is_on && peer == raft.leader_id && raft.state == StateRole::Follower && self.is_credible(vacancy)
        {
            sometimes!("leader given up because its connections ended");
            self.begin_vacancy(vacancy);
        }
    }

    /// Handles a tick, after raft-rs. `followed` is the leader from before the tick.
    pub(super) fn watch_leader(&mut self, followed: u64) {
        if !self.signs.is_on {
            return;
        }
        self.signs.now += 1;
        let (now, limits, raft) = (self.signs.now, self.limits, &self.node.raft);
        self.signs.broken.retain(|_, at| now - *at <= limits.election + TOGETHER_TICKS);
        self.signs.early.retain(|_, (_, at)| now - *at <= TOGETHER_TICKS);
        // The first tick of the silence was only a part of one.
        let is_silent = raft.leader_id == INVALID_ID || raft.election_elapsed as u64 > limits.election;
        if ![INVALID_ID, raft.id].contains(&followed) && is_silent {
            self.begin_silent_vacancy();
        } else if self.vacancy().is_some_and(|vacancy| !vacancy.has_yielded || now - vacancy.since >= limits.slow) {
            self.campaign_early();
        }
    }

    /// Returns whether raft-rs should get this request for a pre-vote now.
    pub(super) fn admits_pre_vote(&mut self, request: &Message) -> bool {
        let raft = &self.node.raft;
        if !self.signs.is_on || request.term != raft.term + 1 || raft.state == StateRole::Leader {
            return true;
        }
        if raft.leader_id != INVALID_ID {
            if raft.prs().conf().voters().contains(request.from) && !mutation!(EarlyPreVoteForgotten) {
                self.signs.early.insert(request.from, (request.clone(), self.signs.now));
            }
            // From here on raft-rs would grant the request, and this member would still campaign at its next tick.
            if raft.election_elapsed as u64 >= self.limits.election {
                self.begin_silent_vacancy();
                return false;
            }
            return true;
        }
        // A candidate that cannot win, because it receives nothing, must not keep the others from campaigning.
        let is_ordered = |vacancy: &Vacancy| self.signs.now - vacancy.since < self.limits.slow;
        let Some(vacancy) = self.vacancy().filter(is_ordered).filter(|_| !mutation!(EarlyElectionUnordered)) else {
            return true;
        };
        let (theirs, own) =
            ((request.log_term, request.index), (raft.raft_log.last_term(), raft.raft_log.last_index()));
        if theirs < own {
            return true;
        }
        if raft.state == StateRole::PreCandidate && (theirs, Reverse(request.from)) < (own, Reverse(raft.id)) {
            sometimes!("pre-vote ignored in favour of the member's own");
            return false;
        }
        self.signs.vacancy = Some(Vacancy { has_yielded: true, ..vacancy });
        self.give_up_pre_vote();
        true
    }

    fn vacancy(&self) -> Option<Vacancy> {
        let raft = &self.node.raft;
        let lasts =
            |vacancy: &Vacancy| vacancy.term == raft.term && self.signs.now - vacancy.since < self.limits.election;
        self.signs.vacancy.filter(|vacancy| raft.leader_id == INVALID_ID && lasts(vacancy))
    }

    /// If the connections with the other voters have ended too, the cause is a proxy or the network, not the leader.
    fn is_credible(&self, vacancy: Vacancy) -> bool {
        let Some(gone) = vacancy.gone.filter(|_| !mutation!(ResetTakenForDeath)) else { return true };
        let is_steady = |id: &u64| self.signs.broken.get(id).is_none_or(|at| at + TOGETHER_TICKS < vacancy.since);
        let steady = self.voters().into_iter().filter(|id| *id != gone && is_steady(id)).collect();
        let is_credible = self.node.raft.prs().has_quorum(&steady);
        sometimes!(!is_credible, "end of the leader's connections not trusted");
        is_credible
    }

    fn begin_silent_vacancy(&mut self) {
        let (term, since) = (self.node.raft.term, self.signs.now);
        self.begin_vacancy(Vacancy { term, since, gone: None, has_yielded: false });
    }

    fn begin_vacancy(&mut self, vacancy: Vacancy) {
        if self.node.raft.leader_id != INVALID_ID {
            self.node.raft.become_follower(vacancy.term, INVALID_ID);
        }
        self.signs.vacancy = Some(vacancy);
        for (request, _) in std::mem::take(&mut self.signs.early).into_values() {
            if request.term == vacancy.term + 1 && self.admits_pre_vote(&request) {
                sometimes!("pre-vote answered that had come before the leader was given up");
                self.step_message(request);
            }
        }
        if self.node.raft.state == StateRole::Follower && self.vacancy().is_some_and(|vacancy| !vacancy.has_yielded) {
            self.campaign_early();
        }
    }

    fn campaign_early(&mut self) {
        let raft = &self.node.raft;
        // raft-rs leaves these checks to its own timer.
        if raft.promotable() && !raft.prs().is_singleton() && !self.must_not_campaign() && !self.abstains() {
            self.node.raft.pre_vote = !mutation!(NoPreVote) && !mutation!(EarlyElectionWithoutPreVote);
            let _ = self.node.campaign();
        }
    }

    fn give_up_pre_vote(&mut self) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::PreCandidate {
            let term = raft.term;
            raft.become_follower(term, INVALID_ID);
        }
    }
}
