//! The filter in front of raft-rs for messages from peers.
//!
//! raft-rs trusts its peers. It panics on messages that no correct peer sends, such as a proposal without entries.
//! It also acknowledges entries that it does not have, in two cases: if the entries of an append have a gap, or if
//! an append names term 0 for its log position and this position is beyond the end of the receiver's log. A faulty
//! peer must not stop a member or make it acknowledge entries that it lacks, so such messages are dropped here. A
//! message from a correct member, be it an etcd or a Lockstep of this version, may be dropped only if it is
//! outdated.

use lockstep_proto::raftpb;
use prost::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{Raft, StateRole};

use super::log::Log;

/// The highest term that a message may have. No cluster reaches this term by elections. raft-rs would adopt any term
/// that a message names, and later increment it without checking for overflow.
const MAX_TERM: u64 = u64::MAX / 2;

/// Whether raft-rs can safely process this message.
pub(super) fn is_sound(message: &Message, raft: &Raft<Log>) -> bool {
    use MessageType::*;
    let kind = message.get_msg_type();
    // A forwarded read-index request has no term. A forwarded proposal has none if an etcd sent it; a Lockstep
    // member puts in the term of the leader that it sends the proposal to. All other messages must have a term:
    // raft-rs would take a message without one for a message that this member has sent to itself.
    let is_request = matches!(kind, MsgPropose | MsgReadIndex);
    let may_have_term = kind != MsgReadIndex;
    if message.from == 0 || (message.term == 0 && !is_request) || (message.term != 0 && !may_have_term) {
        return false;
    }
    if message.term > MAX_TERM {
        return false;
    }
    match kind {
        MsgPropose => !message.entries.is_empty() && message.entries.iter().all(is_proposal),
        MsgReadIndex | MsgReadIndexResp => message.entries.len() == 1,
        MsgAppend => is_consecutive(message) || mutation!(BatchAppend),
        MsgAppendResponse if raft.state == StateRole::Leader && message.term == raft.term => {
            // A correct response never names an index beyond the end of this leader's log.
            let is_known = message.index.max(message.reject_hint) <= raft.raft_log.last_index();
            let is_late = message.reject && is_acknowledged(message, raft);
            sometimes!(is_late, "rejection came after its position was acknowledged");
            is_known && !is_late
        }
        // A follower would forward this message to its leader, and raft-rs panics when it forwards a message that
        // has a term.
        MsgTransferLeader => raft.state == StateRole::Leader,
        // This message asks this member to campaign at once. If the cluster has only one voter, no correct member
        // sends it. raft-rs would panic if the only voter campaigned before its whole log is persisted.
        MsgTimeoutNow => !raft.prs().is_singleton(),
        MsgSnapshot => is_snapshot(message),
        _ => true,
    }
}

/// Whether this rejection is outdated: it rejects a log position that the same follower has already acknowledged in
/// this term. While raft-rs probes the follower, it would take the rejection for a current one, and set the
/// follower's next index back to entries that may already be released.
fn is_acknowledged(message: &Message, raft: &Raft<Log>) -> bool {
    raft.prs().get(message.from).is_some_and(|progress| message.index <= progress.matched)
}

/// Checks the log position and the entries of an append. The entries must directly follow the position, and one
/// another. Their terms must be possible in the log of a leader that has the message's term.
fn is_consecutive(message: &Message) -> bool {
    let is_next = |(entry, offset): (&Entry, u64)| {
        message.index.checked_add(offset) == Some(entry.index) && (1..=message.term).contains(&entry.term)
    };
    (message.index == 0) == (message.log_term == 0) && message.entries.iter().zip(1..).all(is_next)
}

/// Whether the metadata of this snapshot is valid. raft-rs would panic if the membership in it were invalid. Joint
/// configurations are refused too: no member uses them.
fn is_snapshot(message: &Message) -> bool {
    let meta = message.get_snapshot().get_metadata();
    let conf = meta.get_conf_state();
    let mut ids: Vec<u64> = conf.voters.iter().chain(&conf.learners).copied().collect();
    let count = ids.len();
    ids.sort_unstable();
    ids.dedup();
    let is_joint = conf.auto_leave || !conf.voters_outgoing.is_empty() || !conf.learners_next.is_empty();
    (1..u64::MAX).contains(&meta.index)
        && (1..=message.term).contains(&meta.term)
        && !conf.voters.is_empty()
        && ids.len() == count
        && ids[0] != 0
        && !is_joint
}

/// Whether the leader may append this entry of a proposal. A conf change that cannot be decoded must not enter the
/// log: every member would stop when it applies the entry. The change is decoded with prost, because the decoder of
/// raft-rs has no limit for nested messages, so it must not be the first to see bytes from outside.
fn is_proposal(entry: &Entry) -> bool {
    match entry.get_entry_type() {
        EntryType::EntryNormal => true,
        EntryType::EntryConfChange => raftpb::ConfChange::decode(&entry.data[..]).is_ok(),
        EntryType::EntryConfChangeV2 => false,
    }
}
