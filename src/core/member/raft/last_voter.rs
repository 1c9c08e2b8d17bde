//! The removal of one of two voters, after which the *last voter* must be able to lead alone.
//!
//! The last voter needs the vote of its *partner* until it knows that the partner's removal is committed. But the
//! partner stops for good once it knows that. So the last voter must know first, and must not forget:
//!
//! 1. A leader of two does not append its own removal. It transfers its leadership, and forwards the change.
//!    A leader with a slow log is exempt: writes would pause for several elections, until its vote comes in time.
//! 2. While the removal is not committed, the last voter does not elect its partner, if it can win itself. So that it
//!    can win after a crash, too, it sends entries only after its own fsync.
//! 3. The last voter makes the commit index durable before it tells anybody, or applies the removal.
//!
//! Nothing here affects safety: a transfer, a refused vote, a late message and a further write are always allowed.

use std::ops::RangeInclusive;

use bytes::Bytes;
use lockstep_proto::raftpb::{ConfChange, ConfChangeType};
use prost::Message as _;
use raft::Raft;
use raft::eraftpb::{EntryType, Message, MessageType};

use super::log::Log;

/// Rule 1: the member that must append this change in place of this leader.
pub(super) fn must_lead(raft: &Raft<Log>, is_slow: bool, change: &Bytes) -> Option<u64> {
    // An etcd reports no commit index. Right after its election, it may drop a change without an answer.
    let is_etcd = |id| raft.prs().get(id).is_some_and(|it| it.matched > 0 && it.committed_index == 0);
    partner(raft).filter(|id| removes(change, raft.id) && !is_slow && !is_etcd(*id))
}

/// Rule 2: makes the partner's log look empty in a request for a vote. raft-rs then refuses, but learns the term.
pub(super) fn refuse_partner(raft: &Raft<Log>, message: &mut Message) {
    let log = &raft.raft_log;
    if matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
        && (message.log_term, message.index) == (log.last_term(), log.last_index())
        && awaits_commit(raft)
    {
        (message.log_term, message.index) = (0, 0);
    }
}

/// Whether rule 2 applies.
pub(super) fn awaits_commit(raft: &Raft<Log>) -> bool {
    removes_partner(raft, raft.raft_log.committed + 1..=u64::MAX)
}

/// Whether one of these entries, which are not applied yet, makes this member the last voter.
pub(super) fn removes_partner(raft: &Raft<Log>, indexes: RangeInclusive<u64>) -> bool {
    let Some(partner) = partner(raft) else { return false };
    let stored = raft.store().in_memory_from(*indexes.start()).take_while(|entry| entry.index <= *indexes.end());
    stored
        .chain(raft.raft_log.unstable_entries())
        .filter(|entry| entry.get_entry_type() == EntryType::EntryConfChange && indexes.contains(&entry.index))
        .any(|entry| removes(&entry.data, partner))
}

/// The other voter, if this member is one of two.
fn partner(raft: &Raft<Log>) -> Option<u64> {
    let voters = raft.prs().conf().voters().ids();
    let is_pair = voters.len() == 2 && voters.contains(raft.id) && !mutation!(LeaderLeavesAtOnce);
    if is_pair { voters.iter().find(|id| *id != raft.id) } else { None }
}

fn removes(change: &Bytes, id: u64) -> bool {
    ConfChange::decode(change.clone())
        .is_ok_and(|change| change.r#type() == ConfChangeType::ConfChangeRemoveNode && change.node_id() == id)
}
