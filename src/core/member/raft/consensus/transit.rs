//! Tells a slow link from one that loses messages.
//!
//! Raft sees only whole messages, and a large one can take several election time-outs. So the transport reports from
//! whom a part of a message has arrived, and a follower passes that on in its [`Report`]. Every rule that waits for a
//! message asks here whether it is still in transit.
//!
//! Nothing here affects safety: a part of a message acknowledges no entry, and confirms no read.
//!
//! # Timeouts
//!
//! E is the election timeout.
//!
//! * A leader waits for its entries to reach a quorum while the followers report incoming data, up to 30 E.
//! * The quorum check waits for responses that are queued after a forwarded proposal while that proposal is arriving,
//!   up to 30 E.
//! * A leader does not repeat the first append to a member that catches up while the member reports incoming data. It
//!   waits for at least three ticks if the member lacks 256 KiB.
//! * A read waits for its index until it expires. The request is repeated after 0.5 E, and the first answer counts.
//! * A write to a peer's connection waits while the peer acknowledges bytes, and then for 5 s; 30 s for a snapshot.
//! * A message by POST has 5 s, and 1 s for each 16 KiB.
//!
//! An etcd or an older release does not report incoming data, so the leader allows it 1 E for each 64 KiB that it
//! lacks.
//!
//! Heartbeats do not share a stream with appends. A follower that receives no heartbeat for an election timeout
//! campaigns, whatever else arrives.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::super::report::Report;
use super::Consensus;
use crate::tunable::Tunable;

/// A message counts as lost after this many election time-outs, even if its bytes still arrive. Its client has long
/// given up, and another leader may have better links.
const LONGEST_ELECTIONS: u64 = 30;
/// The bandwidth that is assumed for a follower that does not report what it receives.
const BYTES_PER_ELECTION: u64 = 64 << 10;
/// A probe of this size is not repeated before the follower can have reported it, which takes `REPORT_TICKS`.
const LARGE_PROBE_BYTES: Tunable = Tunable::new(256 << 10, 2 << 10);
const REPORT_TICKS: u64 = 3;

/// All times are ticks since boot.
#[derive(Debug, Default)]
pub(super) struct Transit {
    now: u64,
    /// The leader from which a part of a message has last arrived, and when.
    arrived: Option<(u64, u64)>,
    /// The followers that have just been sent a large probe, and when.
    probed: BTreeMap<u64, u64>,
}

impl Transit {
    pub(super) fn tick(&mut self) {
        self.now += 1;
        self.probed.retain(|_, at| self.now - *at < REPORT_TICKS);
    }
}

impl Consensus {
    /// Tells consensus that a further part of a message of this peer has arrived since the last tick.
    pub(crate) fn part_arrived(&mut self, from: u64) {
        let raft = &mut self.node.raft;
        if from == raft.leader_id {
            self.transit.arrived = Some((from, self.transit.now));
        }
        // A follower's responses wait behind the proposals that it forwards. It still counts for the quorum check.
        if raft.state == StateRole::Leader
            && self.followers.has_responded(from, LONGEST_ELECTIONS * self.limits.election)
            && let Some(progress) = raft.mut_prs().get_mut(from)
        {
            progress.recent_active = true;
        }
    }

    /// Whether a large message of the leader is arriving at this member.
    pub(super) fn is_receiving(&self) -> bool {
        let Transit { now, arrived, .. } = self.transit;
        arrived.is_some_and(|(from, at)| from == self.node.raft.leader_id && now - at <= self.limits.slow)
    }

    /// Whether the entries for which this leader has waited for `ticks` may still be on their way to a follower.
    pub(super) fn is_in_transit(&self, to: u64, report: Report, ticks: u64) -> bool {
        let election = self.limits.election;
        let needs_longer = || self.bytes_missing_at(to) / BYTES_PER_ELECTION * election > ticks;
        ticks < LONGEST_ELECTIONS * election && report.is_receiving.unwrap_or_else(needs_longer)
    }

    /// Passes a peer's message to raft-rs.
    pub(super) fn step_message(&mut self, message: Message) {
        let may_cause_probe = message.get_msg_type() == MessageType::MsgHeartbeatResponse || message.reject;
        if may_cause_probe && self.node.raft.state == StateRole::Leader && message.term == self.node.raft.term {
            return self.step_response(message);
        }
        // An error means that raft-rs ignores the message, for example because the sender was removed from the cluster.
        let _ = self.node.step(message);
    }

    /// Passes a follower's response to raft-rs. While it probes that follower, raft-rs repeats its append for each
    /// response to a heartbeat. On a slow link the copies would take many times as long as the entries themselves.
    fn step_response(&mut self, response: Message) {
        let from = response.from;
        let is_in_transit = response.get_msg_type() == MessageType::MsgHeartbeatResponse
            && (Report::read(&response).is_receiving == Some(true) || self.transit.probed.contains_key(&from))
            && self.node.raft.prs().get(from).is_some_and(|progress| progress.paused);
        let queued = self.node.raft.msgs.len();
        let _ = self.node.step(response);
        let raft = &mut self.node.raft;
        let Some(progress) = raft.mut_prs().get_mut(from).filter(|it| it.state == ProgressState::Probe) else { return };
        if is_in_transit {
            progress.pause();
            raft.msgs.extract_if(queued.., |message| message.get_msg_type() == MessageType::MsgAppend).for_each(drop);
        } else if self.bytes_missing_at(from) >= LARGE_PROBE_BYTES.get_u64() {
            self.transit.probed.insert(from, self.transit.now);
        }
    }

    pub(super) fn bytes_missing_at(&self, follower: u64) -> u64 {
        let Some(progress) = self.node.raft.prs().get(follower) else { return 0 };
        // A new leader knows no match index yet.
        let has = if progress.state == ProgressState::Probe { progress.next_idx - 1 } else { progress.matched };
        self.node.store().bytes_after(has)
    }
}
