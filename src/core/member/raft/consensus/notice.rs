//! Leaves an append unanswered if it only tells the commit index.
//!
//! Such a *notice* follows each entry that is sent alone. Its response would repeat the follower's last one, and is one
//! of the four messages that the entry costs. Nothing here affects safety: the leader takes the response for lost.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::Consensus;

impl Consensus {
    /// Passes a peer's message on, like [`Consensus::step_message`].
    pub(super) fn step_silently(&mut self, message: Message) {
        let (raft, log) = (&self.node.raft, &self.node.raft.raft_log);
        // This leader has sent the entry before the notice, and this member has acknowledged it.
        let is_notice = message.get_msg_type() == MessageType::MsgAppend
            && message.entries.is_empty()
            && (message.term, message.log_term) == (raft.term, raft.term)
            && message.index <= log.persisted;
        let (queued, before) = (raft.msgs.len(), log.committed);
        self.step_message(message);
        let committed = self.node.raft.raft_log.committed;
        // If the acknowledgement was lost, the leader repeats the append, with a commit index that is no news.
        if !is_notice || committed == before {
            return;
        }
        // A leader that removes itself waits until a follower reports the commit.
        let is_normal = |entry: &Entry| entry.get_entry_type() == EntryType::EntryNormal;
        if self.node.store().in_memory(before + 1, committed + 1).all(is_normal) {
            self.node.raft.msgs.truncate(queued);
        }
    }
}
