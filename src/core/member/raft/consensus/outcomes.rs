//! Finds out which of this member's proposals are lost for good, so that they can be proposed again.
//!
//! A proposal is sent for one term, and only the leader of that term may append it. Terms ascend along the log. So a
//! proposal is **lost** if an entry of a later term is committed, and the proposal was not among the entries before it.
//! That conclusion has two conditions. If one is not met, the proposal is **doubtful**, and its client gets an error:
//!
//! * The leader has promised not to pass the proposal on to its successor, as an earlier release does. The promise is a
//!   flag in its appends and heartbeats. It covers the proposals that have the same flag.
//! * This member has seen each committed entry since. A snapshot hides them.
//!
//! A proposal can also be lost with a connection, while its leader stays. It is then sent again with its first stamp,
//! which that leader accepts only once.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockstep_proto::raftpb;
use raft::eraftpb::{Entry, Message, MessageType};

use super::super::stamp::Stamp;
use super::{Consensus, Effect, Proposal};
use crate::member::membership::ids;
use crate::ports::clock::Instant;

/// The flag in `reject_hint` of appends, heartbeats and forwarded proposals. Raft does not use that field there.
const BOUND: u64 = 1;
/// A doubtful proposal is given up after so many ticks. Until then it may still arrive, by way of the former leader.
const DOUBT_TICKS: u64 = 3;

/// What has become of a proposal that will not be answered by its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It has not been applied, and never will be.
    Lost,
    Doubtful,
}

/// All times are ticks since boot.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    is_on: bool,
    now: u64,
    /// The proposals that were appended or forwarded, and have not been seen committed, by their request ids.
    open: BTreeMap<u64, Open>,
    settled: Vec<(u64, Outcome)>,
    committed_term: u64,
    /// The newest term whose leader has promised.
    promised_term: u64,
    /// Messages to the leader may have been lost, and when this member may next send proposals again.
    must_resend: bool,
    resends_from: u64,
}

#[derive(Debug)]
struct Open {
    term: u64,
    expires: Instant,
    /// The stamp of its message and its data, if it was forwarded and its client still waits.
    forwarded: Option<(Stamp, Bytes)>,
    is_promised: bool,
    doubted: Option<u64>,
}

impl Outcomes {
    /// Marks a message that this member sends.
    pub(super) fn mark(&self, message: &mut raftpb::Message) {
        if self.is_on {
            message.reject_hint = Some(BOUND);
        }
    }

    /// Whether this member must not pass on the proposals of this message.
    pub(super) fn binds(&self, proposals: &Message) -> bool {
        self.is_on && proposals.reject_hint & BOUND != 0 && !mutation!(BoundProposalPassedOn)
    }

    /// Notes a proposal of this member's own. It has a stamp if it was forwarded.
    pub(super) fn sent(&mut self, proposal: Proposal, term: u64, stamp: Option<Stamp>) {
        let is_followed = self.is_on && proposal.term.is_none();
        let Some(id) = is_followed.then(|| ids::of_request(&proposal.data)).flatten() else { return };
        let is_promised = stamp.is_none() || self.promised_term == term || mutation!(UnpromisedLeaderTrusted);
        let forwarded = stamp.map(|stamp| (stamp, proposal.data));
        self.open.insert(id, Open { term, expires: proposal.expires, forwarded, is_promised, doubted: None });
    }

    pub(super) fn never_sent(&mut self, id: u64) {
        self.settled.push((id, Outcome::Lost));
    }

    pub(super) fn do_not_resend(&mut self, id: u64) {
        self.open.entry(id).and_modify(|open| open.forwarded = None);
    }

    /// A connection has failed. That with any peer counts, because the peer may relay to the leader.
    pub(super) fn may_have_lost_messages(&mut self) {
        self.must_resend = !self.open.is_empty();
    }

    /// This member has accepted a snapshot in place of entries.
    pub(super) fn skipped_entries(&mut self) {
        for open in self.open.values_mut().filter(|_| !mutation!(SnapshotHidesNothing)) {
            open.doubted = Some(self.now);
        }
    }

    /// Looks at the committed entries among the effects of a step.
    pub(super) fn follow(&mut self, effects: &[Effect]) {
        for effect in effects {
            let Effect::Apply(entries) = effect else { continue };
            for entry in entries {
                if !self.open.is_empty()
                    && entry.r#type() == raftpb::EntryType::EntryNormal
                    && let Some(id) = ids::of_request(entry.data())
                {
                    self.open.remove(&id);
                }
                if entry.term() > self.committed_term {
                    self.committed_term = entry.term();
                    self.end_terms_before(entry.term());
                }
            }
        }
    }

    fn end_terms_before(&mut self, term: u64) {
        self.open.retain(|id, open| {
            let is_lost = open.term < term && open.is_promised && open.doubted.is_none();
            if is_lost && !mutation!(LostWriteForgotten) {
                sometimes!("proposal known to be lost");
                self.settled.push((*id, Outcome::Lost));
            } else if open.term < term {
                open.doubted.get_or_insert(self.now);
            }
            !is_lost
        });
    }
}

impl Consensus {
    /// Sets `--propose-again`, which is off unless this is called. Call it before the first step: a promise holds for a
    /// whole term.
    pub fn set_propose_again(&mut self, is_on: bool) {
        self.outcomes.is_on = is_on;
    }

    /// The request ids whose outcome has become known since the last call.
    pub(crate) fn take_outcomes(&mut self) -> Vec<(u64, Outcome)> {
        std::mem::take(&mut self.outcomes.settled)
    }

    /// Handles a tick.
    pub(super) fn age_proposals(&mut self, now: Instant) {
        // The entries after a snapshot may have the proposal.
        let catches_up = self.is_installing() || self.early.passed() < self.chase.leader_applied;
        let outcomes = &mut self.outcomes;
        outcomes.now += 1;
        outcomes.open.retain(|id, open| {
            open.doubted = open.doubted.map(|since| if catches_up { outcomes.now } else { since });
            let is_given_up = open.doubted.is_some_and(|since| outcomes.now - since >= DOUBT_TICKS);
            if is_given_up {
                sometimes!("proposal given up as doubtful");
                outcomes.settled.push((*id, Outcome::Doubtful));
            }
            !is_given_up && open.expires > now
        });
    }

    /// Handles an append or a heartbeat, before raft-rs does.
    pub(super) fn leader_spoke(&mut self, message: &Message) {
        let (outcomes, term) = (&mut self.outcomes, message.term);
        if message.reject_hint & BOUND != 0 && term > outcomes.promised_term {
            outcomes.promised_term = term;
            outcomes.open.values_mut().for_each(|open| open.is_promised |= open.term == term);
        }
        if mutation!(LostAtNewLeader) {
            outcomes.end_terms_before(term);
        }
        if outcomes.must_resend && term == self.node.raft.term && outcomes.now >= outcomes.resends_from {
            (outcomes.must_resend, outcomes.resends_from) = (false, outcomes.now + self.limits.slow);
            self.resend(message.from, term);
        }
    }

    /// An etcd would append each copy, so only a leader that has promised gets one.
    fn resend(&mut self, leader: u64, term: u64) {
        let mut messages: BTreeMap<Stamp, Vec<Entry>> = BTreeMap::new();
        let repeatable = self.outcomes.open.values().filter(|open| open.term == term && open.is_promised);
        for (stamp, data) in repeatable.filter_map(|open| open.forwarded.clone()) {
            messages.entry(stamp).or_default().push(Entry { data, ..Default::default() });
        }
        for (stamp, entries) in messages {
            sometimes!("proposal sent again to the same leader");
            let stamp = if mutation!(ResentWithNewStamp) { self.stamp() } else { stamp };
            self.node.raft.msgs.push(Message {
                msg_type: MessageType::MsgPropose,
                from: self.config.id,
                to: leader,
                term,
                reject_hint: BOUND,
                context: stamp.encode(),
                entries: entries.into(),
                ..Default::default()
            });
        }
    }
}
