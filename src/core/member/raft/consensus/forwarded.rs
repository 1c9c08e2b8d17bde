//! Requests that an etcd forwards. They have neither a stamp nor a term, so this member adds what keeps them safe.

use lockstep_proto::raftpb;
use raft::StateRole;
use raft::eraftpb::{Entry, Message, MessageType};

use super::super::stamp::Stamp;
use super::Consensus;

impl Consensus {
    /// Gives a read-index request without a stamp a round of its own. An etcd without the fix of etcd #20418 repeats
    /// an unanswered request with the same context, and late acknowledgements of the first round would complete the
    /// second one. The repeat cannot be dropped, because the first answer may be lost.
    ///
    /// raft-rs identifies a round by the first entry of the request, and copies all entries into the answer. So the
    /// leader puts a new stamp in front, which [`remove_added_stamp`] takes out of the answer.
    pub(super) fn stamp_read_of_etcd(&mut self, request: &mut Message) {
        if self.node.raft.state == StateRole::Leader && Stamp::decode(&request.entries[0].data).is_none() {
            request.entries.insert(0, Entry { data: self.stamp().encode(), ..Default::default() });
        }
    }

    /// Gives the current term to the proposals that raft-rs has queued for the leader, from the position `first` on.
    /// A later input of the same step may raise the term. The receiver may be a follower in that term, and an etcd
    /// panics when it forwards a proposal that has a term.
    pub(super) fn bind_proposals_to_term(&mut self, first: usize) {
        let term = self.node.raft.term;
        for message in self.node.raft.msgs.iter_mut().skip(first) {
            if message.get_msg_type() == MessageType::MsgPropose {
                message.term = term;
            }
        }
    }
}

/// Undoes [`Consensus::stamp_read_of_etcd`] in an answer. All other answers have one entry.
pub(super) fn remove_added_stamp(answer: &mut raftpb::Message) {
    if answer.entries.len() > 1 {
        answer.entries.remove(0);
    }
}
