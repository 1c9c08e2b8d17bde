//! Bounds the memory of a member whose disk is slower than its clients, or hangs.
//!
//! An entry stays in memory until the store has committed it. These entries are the backlog. When it is full, a leader
//! holds proposals back, and a follower drops appends; its leader sends them again later. Large proposals are
//! held back from half of the limit on, so that they leave room for the others.
//!
//! raft-rs holds back all messages of a follower until the log has caught up, and keeps a record of each step until
//! then. While the log is slow, what does not depend on it takes a way around that. So a slow disk costs no memory for
//! each read, and no leader its quorum.
//!
//! If the backlog is full and the disk has also stalled, writes are refused.
//!
//! A follower with a slow log answers the newest heartbeat at each tick, once its term is durable. That answer promises
//! nothing about entries, and the leader needs it for its quorum and for reads.

use std::collections::VecDeque;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::super::last_voter;
use super::{Consensus, Effect, Queued};
use crate::member::fair::SMALL_BYTES;

/// The size of a full backlog.
pub(super) const BACKLOG_BYTES: u64 = 64 << 20;
/// A backlog is also full when this many steps wait for the log, because a step without entries costs memory, too.
const BACKLOG_STEPS: usize = 16_384;
/// When a write has waited for this many ticks, messages take the way around it.
const BYPASS_TICKS: u64 = 2;

impl Consensus {
    /// Replaces the limit of 64 MiB, which is too large for a simulation. Sizes are known in steps of 16 KiB.
    pub fn set_backlog_bytes(&mut self, bytes: u64) {
        self.backlog_bytes = bytes;
    }

    /// Whether the backlog is full, and the disk has work that will shrink it. Without such work, only more messages
    /// can help: the backlog then consists of entries that are not committed.
    pub(super) fn waits_for_disk(&self) -> bool {
        let has_work = !self.unpersisted.is_empty() || self.node.raft.raft_log.committed > self.store_durable;
        has_work && self.is_backlog_full()
    }

    pub(super) fn is_backlog_full(&self) -> bool {
        let log = self.node.store();
        let stored = self.store_durable.max(self.installing.unwrap_or(0));
        let is_full = log.step_back(log.last(), self.backlog_bytes) > stored || self.unpersisted.len() >= BACKLOG_STEPS;
        is_full && !mutation!(BacklogUnbounded)
    }

    /// Whether this member leads, and must not append another proposal now. The backlog does not include the entries of
    /// the current step yet, so they have a limit of their own.
    pub(super) fn holds_proposals(&self) -> bool {
        let raft = &self.node.raft;
        raft.state == StateRole::Leader
            && (raft.raft_log.unstable.entries_size as u64 > self.backlog_bytes / 4 || self.is_backlog_full())
    }

    /// Whether this member leads, and must not append a large proposal now. Some pass after each commit of the store,
    /// so small ones cannot starve them.
    pub(super) fn holds_large(&self) -> bool {
        let log = self.node.store();
        self.node.raft.state == StateRole::Leader
            // Otherwise a stalled store would never fill the backlog, and nothing would be refused.
            && self.paces.longest_wait() < self.limits.stall
            && self.large_passed == self.store_durable
            && log.step_back(log.last(), self.backlog_bytes / 2) > self.store_durable
    }

    /// Removes the proposals that must wait for their size from the queue. Those of a term keep their order.
    pub(super) fn set_large_aside(&mut self) -> VecDeque<Queued> {
        let is_large =
            |Queued { proposal, .. }: &Queued| proposal.term.is_none() && proposal.data.len() as u64 > SMALL_BYTES;
        let mut large = VecDeque::new();
        if self.proposals.iter().any(is_large) {
            if self.holds_large() {
                (large, self.proposals) = self.proposals.drain(..).partition(is_large);
            } else if !self.holds_proposals() {
                self.large_passed = self.store_durable;
            }
        }
        large
    }

    /// Whether the proposals that are held back take as much memory as they may.
    pub(super) fn holds_too_much(&self) -> bool {
        self.held_bytes >= self.backlog_bytes / 4
    }

    /// Whether to drop a message because it would add to a full backlog.
    pub(super) fn has_no_room_for(&self, message: &Message) -> bool {
        use MessageType::*;
        match message.get_msg_type() {
            MsgAppend => self.waits_for_disk(),
            MsgRequestVote | MsgRequestPreVote => self.unpersisted.len() >= BACKLOG_STEPS,
            MsgPropose if self.paces.longest_wait() >= self.limits.stall => {
                self.holds_too_much() && self.is_backlog_full()
            }
            _ => false,
        }
    }

    /// While the disk is slow, takes the messages and read indexes that need not wait for it out of raft-rs. Of the
    /// responses to heartbeats, only the newest is kept, for the next tick: it confirms all earlier rounds of reads,
    /// and each response may make the leader repeat a large append.
    pub(super) fn bypass_slow_log(&mut self, effects: &mut Vec<Effect>) {
        if (self.paces.log.waited < BYPASS_TICKS && !self.standing.is_blocked) || self.stopped {
            return;
        }
        let leads = self.node.raft.state == StateRole::Leader && self.is_vote_durable() && !self.must_write_commit();
        let may_propose = self.is_vote_durable() || self.has_taken_part();
        let mut at_once = Vec::new();
        for message in std::mem::take(&mut self.node.raft.msgs) {
            match message.get_msg_type() {
                MessageType::MsgHeartbeatResponse => self.heartbeat_response = Some(message),
                MessageType::MsgPropose if may_propose => at_once.push(message),
                MessageType::MsgReadIndex => at_once.push(message),
                MessageType::MsgAppend if last_voter::awaits_commit(&self.node.raft) => {
                    self.node.raft.msgs.push(message)
                }
                _ if leads => at_once.push(message),
                _ => self.node.raft.msgs.push(message),
            }
        }
        if !at_once.is_empty() {
            effects.push(Effect::Send(self.outbound(&at_once)));
        }
        let states = std::mem::take(&mut self.node.raft.read_states);
        self.finish_reads(states, effects);
    }

    /// Sends the response that [`Consensus::bypass_slow_log`] has kept. It promises only that this member has no later
    /// term, so it need not wait for entries.
    pub(super) fn answer_heartbeat(&mut self, effects: &mut Vec<Effect>) {
        let is_durable = self.is_vote_durable();
        if let Some(response) = self.heartbeat_response.take().filter(|_| is_durable) {
            sometimes!("heartbeat answered before a slow write");
            effects.push(Effect::Send(self.outbound(&[response])));
        }
    }

    /// Whether the durable log shows that this member has taken part in its cluster. Until then, its proposals wait
    /// for its term. The first one publishes its attributes: if that were committed, and a crash then destroyed the
    /// member's first write, its peers would take it for a wiped member.
    pub(super) fn has_taken_part(&self) -> bool {
        let log = &self.node.raft.raft_log;
        log.term(log.persisted).is_ok_and(|term| term > 1)
    }

    pub(super) fn is_vote_durable(&self) -> bool {
        self.latest_vote == (self.node.raft.term, self.node.raft.vote)
            && self.unpersisted.front().is_none_or(|oldest| oldest.number > self.latest_vote_persist)
    }
}
