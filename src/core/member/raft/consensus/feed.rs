//! Thins out the messages between a leader and its replicas, for which no write waits.
//!
//! Raft spends four messages on an entry: the append, the commit index, and a response to each. A replica needs one:
//!
//! * It cannot apply an entry before its commit. So the append waits for the commit index, and both travel together.
//! * It responds to the first append after a quiet tick, and then once in a tick.
//!
//! Nothing here affects safety. Messages are only delayed or dropped, and a merged append is one that the leader could
//! have sent.

use std::collections::BTreeMap;

use lockstep_proto::raftpb::{Message, MessageType};
use raft::eraftpb;

use super::{Consensus, Effect, MAX_INFLIGHT_MESSAGES, MAX_MESSAGE_BYTES};

#[derive(Debug, Default)]
pub(super) struct Feed {
    /// The append that waits for each replica, or a replica's response that waits for the leader.
    held: BTreeMap<u64, Message>,
    /// The responses since the last tick.
    responses: usize,
    /// The term and the index of the last response that was sent; `None` if that was a rejection.
    acknowledged: Option<(u64, u64)>,
}

impl Feed {
    fn append(&mut self, mut append: Message, out: &mut Vec<Message>) {
        let is_early = !append.entries.is_empty() && append.index() >= append.commit();
        match self.held.remove(&append.to()) {
            Some(mut earlier) if continues(&earlier, &append) => {
                earlier.entries.append(&mut append.entries);
                append = Message { commit: append.commit, ..earlier };
            }
            earlier => out.extend(earlier),
        }
        if is_early { drop(self.held.insert(append.to(), append)) } else { out.push(append) }
    }

    fn respond(&mut self, response: Message, out: &mut Vec<Message>) {
        let is_covered = |earlier: &Message| {
            !response.reject() && earlier.term == response.term && earlier.index() <= response.index()
        };
        out.extend(self.held.remove(&response.to()).filter(|earlier| !is_covered(earlier)));
        self.responses += 1;
        // The leader stops sending if too many appends lack a response. Each of them has at least one entry.
        let is_near = |index| response.index().abs_diff(index) < MAX_INFLIGHT_MESSAGES.get_u64() / 8;
        // In a new term and after a rejection, the leader sends nothing more until it has a response.
        let may_wait = self.acknowledged.is_some_and(|(term, index)| term == response.term() && is_near(index));
        if response.reject() || self.responses == 1 || !may_wait {
            self.acknowledged = (!response.reject()).then_some((response.term(), response.index()));
            out.push(response);
        } else {
            self.held.insert(response.to(), response);
        }
    }

    /// Handles a tick, and returns the messages that have waited.
    fn tick(&mut self) -> Vec<Message> {
        self.responses = self.held.len();
        std::mem::take(&mut self.held).into_values().collect()
    }
}

impl Consensus {
    /// Must be called at the end of each step.
    pub(super) fn thin_out(&mut self, has_ticked: bool, effects: &mut Vec<Effect>) {
        let (feed, replicas) = (&mut self.feed, &self.replicas);
        if replicas.is_empty() && feed.held.is_empty() {
            return;
        }
        effects.retain_mut(|effect| {
            let Effect::Send(out) = effect else { return true };
            for message in std::mem::take(out) {
                match message.r#type() {
                    MessageType::MsgApp if replicas.contains(&message.to()) => feed.append(message, out),
                    MessageType::MsgAppResp if replicas.contains(&message.from()) => feed.respond(message, out),
                    _ => out.push(message),
                }
            }
            !out.is_empty()
        });
        // Raft sends no commit index to a follower that it probes, or whose window is full.
        let committed = self.node.raft.raft_log.committed;
        let is_due = |_: &u64, held: &mut Message| !held.entries.is_empty() && held.index() < committed;
        let due = if has_ticked { feed.tick() } else { feed.held.extract_if(.., is_due).map(|(_, it)| it).collect() };
        effects.extend((!due.is_empty()).then_some(Effect::Send(due)));
    }

    /// A replica confirms no read, so the round of heartbeats that begins at the message `queued` leaves it out.
    pub(super) fn spare_replicas(&mut self, queued: usize) {
        let is_needless = |it: &mut eraftpb::Message| {
            it.msg_type == eraftpb::MessageType::MsgHeartbeat && self.replicas.contains(&it.to)
        };
        self.node.raft.msgs.extract_if(queued.., is_needless).for_each(drop);
    }
}

/// Whether the two are consecutive appends of one leader, and fit into one message.
fn continues(earlier: &Message, later: &Message) -> bool {
    let bytes: usize = earlier.entries.iter().chain(&later.entries).map(|entry| entry.data().len()).sum();
    earlier.term == later.term
        && earlier.entries.last().is_some_and(|last| last.index() == later.index())
        && bytes <= MAX_MESSAGE_BYTES.get()
}
