//! Membership changes in consensus: when a change may be proposed, and how a leader that is removed steps down.
//!
//! A change takes effect on each member when that member applies it. So a leader may propose a change only when it
//! has applied all earlier changes and committed an entry of its own term (Ongaro's thesis, section 4.1, and his
//! later correction of it). Until then the change waits in a queue here, because raft-rs would replace it by an
//! empty entry without reporting an error.
//!
//! A leader that is removed continues to lead for a short time (section 4.2.2 of the thesis). If it left at once,
//! the other members might not know yet that the removal is committed, and might need the vote of the removed
//! leader to elect a new one. So the leader first waits until another voter knows that the removal is committed,
//! and transfers its leadership to that voter. Only then is raft-rs told of the removal, because it does not expect
//! to lead a cluster that it is not part of. With two voters that is not enough: see [`last_voter`].

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use lockstep_proto::raftpb;
use prost::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};
use raft::{Raft, StateRole};

use super::consensus::Proposal;
use super::last_voter;
use super::log::Log;
use crate::ports::clock::Instant;

/// The maximal number of changes in the queue. Further changes are dropped, as if their messages had been lost.
const MAX_WAITING: usize = 64;
/// The expiry of a peer's change, which waits as long as this member leads.
const FORWARDED: Instant = Instant(u64::MAX);
/// How long a peer's change may wait for the next leader. The peer cannot withdraw it.
const NEXT_LEADER_MS: u64 = 5_000;
/// A removed leader transfers its leadership. If the transfer has not succeeded after this many ticks, it tries
/// again.
const RETRY_TICKS: u64 = 3;
/// When this many ticks have passed since the leader applied its own removal, it assumes that every follower with
/// the entry of the removal knows that this entry is committed. This is needed for etcd members, which do not
/// report their commit index.
const ASSUME_COMMITTED_TICKS: u64 = 5;

/// The queue of membership changes, the removed members, and this member's own removal.
#[derive(Debug, Default)]
pub(super) struct Changes {
    waiting: VecDeque<Proposal>,
    removed: BTreeSet<u64>,
    leaving: Option<Leaving>,
}

/// The removal of this leader from the cluster. The removal is committed, but raft-rs has not been told of it yet.
#[derive(Debug)]
struct Leaving {
    change: ConfChange,
    /// A member whose commit index is at least this high knows that the removal is committed.
    index: u64,
    ticks: u64,
}

impl Changes {
    pub(super) fn new(removed: impl IntoIterator<Item = u64>) -> Changes {
        Changes { removed: removed.into_iter().collect(), ..Changes::default() }
    }

    /// Adds the members that a received snapshot lists as removed. This member does not apply the log entries that
    /// removed them, because the snapshot replaces these entries.
    pub(super) fn learn_removed(&mut self, removed: impl IntoIterator<Item = u64>) {
        self.removed.extend(removed);
    }

    pub(super) fn push(&mut self, change: Proposal) {
        if self.waiting.len() < MAX_WAITING {
            self.waiting.push_back(change);
        }
    }

    pub(super) fn withdraw(&mut self, request_ids: &BTreeSet<u64>) {
        let is_withdrawn = |change: raftpb::ConfChange| request_ids.contains(&change.id());
        self.waiting.retain(|change| !raftpb::ConfChange::decode(change.data.clone()).is_ok_and(is_withdrawn));
    }

    /// If this member leads, appends to the log the queued changes that may be proposed now. Otherwise forwards all
    /// of them to the leader, if there is one; `context` creates the stamp of each forwarded change.
    pub(super) fn propose(
        &mut self,
        now: Instant,
        raft: &mut Raft<Log>,
        is_slow: bool,
        mut context: impl FnMut() -> Bytes,
    ) {
        let led = (raft.state == StateRole::Leader).then_some(raft.term);
        self.waiting.retain(|change| change.expires > now && (change.term.is_none() || change.term == led));
        while let Some(change) = self.waiting.front().filter(|_| raft.leader_id != 0) {
            let data = change.data.clone();
            let is_taken = match led {
                Some(_) => {
                    self.may_append(raft) && last_voter::must_lead(raft, is_slow, &data).is_none() && append(raft, data)
                }
                None => raft.step(forwarded(data, raft.id, context())).is_ok(),
            };
            if !is_taken {
                sometimes!("change of the membership waited for its turn");
                return;
            }
            self.waiting.pop_front();
        }
    }

    /// The member that must lead, because this leader must not append the next change. The queue is then kept for it.
    pub(super) fn next_leader(&mut self, now: Instant, raft: &Raft<Log>, is_slow: bool) -> Option<u64> {
        let is_due =
            |change: &&Proposal| change.expires > now && raft.state == StateRole::Leader && self.may_append(raft);
        let to = last_voter::must_lead(raft, is_slow, &self.waiting.front().filter(is_due)?.data)?;
        for change in self.waiting.iter_mut().filter(|change| change.expires == FORWARDED) {
            (change.term, change.expires) = (None, Instant(now.0 + NEXT_LEADER_MS));
        }
        Some(to)
    }

    /// Moves the membership changes in a forwarded proposal from the message to the queue, where they wait until
    /// they may be proposed.
    pub(super) fn take_from(&mut self, message: &mut Message, raft: &Raft<Log>) {
        if message.entries.iter().all(|entry| entry.get_entry_type() == EntryType::EntryNormal) {
            return;
        }
        let (kept, changes): (Vec<Entry>, Vec<Entry>) = std::mem::take(&mut message.entries)
            .into_iter()
            .partition(|entry| entry.get_entry_type() == EntryType::EntryNormal);
        message.entries = kept.into();
        for Entry { data, .. } in changes {
            self.push(Proposal { data, expires: FORWARDED, term: Some(raft.term) });
        }
    }

    /// Whether to refuse this message because its sender was removed. Only requests for votes and forwarded requests
    /// are refused. Appends and heartbeats are accepted, because a leader that was removed continues to lead until
    /// it has transferred its leadership.
    pub(super) fn refuses(&self, message: &Message) -> bool {
        use MessageType::*;
        self.removed.contains(&message.from)
            && matches!(message.get_msg_type(), MsgRequestVote | MsgRequestPreVote | MsgPropose | MsgReadIndex)
    }

    /// Handles a change that the apply machine has applied. Returns the change, because raft-rs must apply it now,
    /// too. Returns `None` only for the removal of this member while it leads.
    pub(super) fn applied(&mut self, change: ConfChange, raft: &Raft<Log>) -> Option<ConfChange> {
        if change.get_change_type() == ConfChangeType::RemoveNode {
            self.removed.insert(change.node_id);
            if change.node_id == raft.id && raft.state == StateRole::Leader && !mutation!(LeaderLeavesAtOnce) {
                sometimes!("leader removed");
                self.leaving = Some(Leaving { change, index: raft.raft_log.committed, ticks: 0 });
                return None;
            }
        }
        Some(change)
    }

    /// Handles a tick. Returns the members that know that this leader's removal is committed, so that they can succeed
    /// it. Returns `None` if this member is not a leader that was removed, or must wait for a transfer in progress.
    pub(super) fn possible_transferees(&mut self, raft: &Raft<Log>) -> Option<BTreeSet<u64>> {
        let leaving = self.leaving.as_mut().filter(|_| raft.state == StateRole::Leader)?;
        leaving.ticks += 1;
        if !leaving.ticks.is_multiple_of(RETRY_TICKS) && raft.lead_transferee.is_some() {
            return None;
        }
        let assume_committed = leaving.ticks > ASSUME_COMMITTED_TICKS;
        let ready = raft
            .prs()
            .iter()
            .filter(|(_, p)| p.committed_index >= leaving.index || assume_committed && p.matched >= leaving.index);
        Some(ready.map(|(id, _)| *id).collect())
    }

    /// This member's own removal, once the member no longer leads. raft-rs must apply it now.
    pub(super) fn take_own_removal(&mut self, raft: &Raft<Log>) -> Option<ConfChange> {
        if raft.state == StateRole::Leader { None } else { self.leaving.take().map(|leaving| leaving.change) }
    }

    fn may_append(&self, raft: &Raft<Log>) -> bool {
        let is_free = !raft.has_pending_conf() && raft.commit_to_current_term() && self.leaving.is_none();
        raft.lead_transferee.is_none() && (is_free || mutation!(ConfChangeUnguarded))
    }
}

/// Appends a change to the leader's log. raft-rs's own function for this is not used, because it parses the change
/// and does not know etcd's number for adding a learner.
fn append(raft: &mut Raft<Log>, data: Bytes) -> bool {
    let index = raft.raft_log.last_index() + 1;
    if !raft.append_entry(&mut [entry(data)]) {
        return false;
    }
    raft.pending_conf_index = index;
    raft.bcast_append();
    true
}

fn forwarded(data: Bytes, from: u64, context: Bytes) -> Message {
    let mut message = Message { from, context, ..Default::default() };
    message.set_msg_type(MessageType::MsgPropose);
    message.entries.push(entry(data));
    message
}

fn entry(data: Bytes) -> Entry {
    let mut entry = Entry { data, ..Default::default() };
    entry.set_entry_type(EntryType::EntryConfChange);
    entry
}
