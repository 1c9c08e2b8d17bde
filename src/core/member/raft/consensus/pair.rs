//! Answers a follower's read-index request at once, if the leader and that follower are a majority.
//!
//! A read index is valid if no leader of a later term was elected before the read began. Usually, the leader proves
//! this with a round of heartbeats: a majority still has its term. But the follower that asks confirms the term, too.
//! The answer has the leader's term, and a follower with a later term ignores it. So if the follower accepts the
//! answer, neither of the two had a later term when the read began. If they are two of at most three voters, no
//! election succeeds without one of them.
//!
//! The read then takes one round trip instead of two, and two messages instead of six. No clock is involved.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::super::stamp::Stamp;
use super::Consensus;

impl Consensus {
    /// Whether this member may answer a read-index request without a round of heartbeats.
    pub(super) fn is_majority_with_reader(&self, request: &Message) -> bool {
        let raft = &self.node.raft;
        // The confirming follower must be the one that serves the read. An etcd's request does not name that member.
        let is_readers_own = Stamp::decode(&request.entries[0].data).is_some_and(|stamp| stamp.member == request.from);
        let is_majority = || raft.prs().has_quorum(&[raft.id, request.from].into_iter().collect());
        let is_learner = || !raft.prs().conf().voters().contains(request.from);
        raft.state == StateRole::Leader
            && raft.commit_to_current_term()
            && request.from != raft.id
            && is_readers_own
            && (is_majority() || mutation!(PairIsNoMajority) || mutation!(ReplicaConfirmsRead) && is_learner())
    }

    pub(super) fn answer_read_index(&mut self, request: Message) {
        sometimes!("read index confirmed by the leader and the reader alone");
        let raft = &mut self.node.raft;
        let answer = Message {
            msg_type: MessageType::MsgReadIndexResp,
            from: raft.id,
            to: request.from,
            term: raft.term,
            index: raft.raft_log.committed,
            entries: request.entries,
            ..Default::default()
        };
        raft.msgs.push(answer);
    }
}
