//! Checks that each member has the membership that follows from the log, and that membership changes do not
//! overlap.
//!
//! etcd #21694 violated the first rule: an update of a learner made it a voter in the member list, but not in the
//! raft configuration. The second rule is Ongaro's correction (2015) of thesis section 4.1: a leader accepts a
//! change only once it has committed an entry of its own term and has applied all earlier changes. Without this
//! rule, two overlapping changes may have majorities that do not intersect.
//!
//! The checker has a model of the membership. It applies each committed change to the model once, by etcd's rules.
//! These conditions must hold:
//!
//! * The membership that a member reports equals the model at the member's applied index: voters, learners, peer
//!   URLs and removed members. Names and client URLs are not compared, because members publish these themselves.
//! * The voters in a member's raft configuration equal those of the model at the member's applied index. They may
//!   differ only before the end of the run: the configuration may still lack the last change that the member has
//!   applied, or already contain changes that the member has not applied yet.
//! * A member does not vote for a candidate whose removal it has applied (thesis 4.2.3).
//! * The configuration in a snapshot contains the member to which the snapshot is sent. Otherwise the receiver
//!   would refuse the snapshot every time, and never catch up.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::membership::{ChangeContext, DEFAULT_MAX_LEARNERS, Membership};
use lockstep_core::member::raft::{Persist, Role, Status};
use lockstep_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message};
use prost::Message as _;

use super::{Checker, Objection, PerMember, Seen, object, unseen};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    members: BTreeMap<u64, Known>,
    removed: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Known {
    peer_urls: Vec<String>,
    is_learner: bool,
}

#[derive(Debug, Default)]
pub(crate) struct MembershipModel {
    /// The membership before this index is unknown.
    first: u64,
    /// The index of the last committed entry that this checker has processed.
    looked: u64,
    /// Log index of a committed change -> the membership after the change. Changes without effect are omitted.
    changes: BTreeMap<u64, Model>,
    /// Removed member -> the index of the entry that removed it.
    removals: BTreeMap<u64, u64>,
    of: PerMember<Member>,
}

#[derive(Debug, Default)]
struct Member {
    /// The member's status after the last step of its consensus; `None` before the first step of this boot.
    status: Option<Status>,
    voters: Vec<u64>,
    /// The indexes of all membership changes in the member's log, applied or not.
    pending: BTreeSet<u64>,
    /// The last term that the member led, and the index of the member's first entry in this term.
    own: (u64, u64),
}

impl Model {
    /// Applies a change by etcd's rules. A change that these rules reject has no effect.
    fn change(&mut self, change: &ConfChange) {
        let id = change.node_id();
        let context: Option<ChangeContext> = serde_json::from_slice(change.context()).ok();
        let context = context.filter(|context| context.member.id == id);
        if id == 0 || self.removed.contains(&id) {
            return;
        }
        let kind = change.r#type();
        let known = self.members.get(&id).cloned();
        let others_vote = self.members.iter().any(|(other, known)| *other != id && !known.is_learner);
        let free = |urls: &[String]| {
            let others = self.members.iter().filter(|(other, _)| **other != id);
            !others.flat_map(|(_, known)| &known.peer_urls).any(|url| urls.contains(url))
        };
        match (kind, known, context) {
            (ConfChangeType::ConfChangeRemoveNode, Some(_), _) if others_vote => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
            (ConfChangeType::ConfChangeUpdateNode, Some(known), Some(context)) if free(&context.member.peer_urls) => {
                self.members.insert(id, Known { peer_urls: context.member.peer_urls, ..known });
            }
            (_, Some(known), Some(context)) if context.is_promote && known.is_learner => {
                self.members.insert(id, Known { is_learner: false, ..known });
            }
            (ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode, None, Some(context))
                if !context.is_promote && free(&context.member.peer_urls) =>
            {
                let is_learner = kind == ConfChangeType::ConfChangeAddLearnerNode;
                let learners = self.members.values().filter(|known| known.is_learner).count() as u64;
                let most = context.max_learners.unwrap_or(DEFAULT_MAX_LEARNERS);
                if !is_learner || others_vote && learners < most {
                    self.members.insert(id, Known { peer_urls: context.member.peer_urls, is_learner });
                }
            }
            _ => {}
        }
    }

    fn of(membership: &Membership) -> Model {
        let known = |member: &lockstep_core::member::membership::Member| Known {
            peer_urls: member.peer_urls.clone(),
            is_learner: member.is_learner,
        };
        Model {
            members: membership.members().map(|member| (member.id, known(member))).collect(),
            removed: membership.removed().collect(),
        }
    }

    fn voters(&self) -> Vec<u64> {
        self.members.iter().filter(|(_, known)| !known.is_learner).map(|(id, _)| *id).collect()
    }
}

impl MembershipModel {
    fn committed(&mut self, entry: &Entry) {
        let Some(change) = change_of(entry) else { return };
        let before = self.as_of(entry.index());
        let mut after = before.clone();
        after.change(&change);
        for id in after.removed.difference(&before.removed) {
            self.removals.insert(*id, entry.index());
        }
        if after != before {
            self.changes.insert(entry.index(), after);
        }
    }

    fn as_of(&self, index: u64) -> Model {
        self.changes.range(..=index).next_back().map(|(_, model)| model.clone()).unwrap_or_default()
    }

    fn shown(&self, member: u64, index: u64, membership: &Membership) -> Result<(), Objection> {
        let (found, expected) = (Model::of(membership), self.as_of(index));
        if found == expected || index < self.first {
            return Ok(());
        }
        let story = format!(
            "member {member} has applied entries up to {index} and reports the membership {found:?}, but by the log up \
             to there it is {expected:?}"
        );
        object("different members", story)
    }

    fn stepped(&mut self, status: &Status, voters: &[u64]) -> Result<(), Objection> {
        let this = self.of.of(status.id);
        let before = this.status.replace(*status);
        let is_new = this.voters != voters;
        if is_new {
            voters.clone_into(&mut this.voters);
        }
        if let Some(before) = before
            && (before.term, before.vote) != (status.term, status.vote)
            && let Some(removed) = self.removals.get(&status.vote).filter(|index| **index <= before.applied)
        {
            let Status { id, vote, term, .. } = status;
            let story = format!(
                "member {id} votes for member {vote} in term {term}, and has applied its removal (entry {removed})"
            );
            return object("vote for a removed member", story);
        }
        // The voters in raft's configuration may differ from those at the applied index. They are newer while a
        // received snapshot is not installed yet, because the snapshot's configuration is already in force. They
        // are older while a leader that was removed still leads, because it keeps the previous configuration until
        // it has transferred its leadership.
        let from = self.changes.range(..=status.applied).rev().nth(1).map_or(0, |(index, _)| *index);
        let is_known = || self.changes.range(from..).any(|(_, model)| model.voters() == voters) || voters.is_empty();
        if is_new && status.applied >= self.first && !is_known() {
            let Status { id, applied, .. } = status;
            let story = format!(
                "member {id} has applied entries up to {applied} and counts with the voters {voters:?}; the log makes \
                 them {:?}",
                self.as_of(*applied).voters()
            );
            return object("voters that nobody agreed on", story);
        }
        Ok(())
    }

    fn persist(&mut self, member: u64, persist: &Persist) -> Result<(), Objection> {
        let this = self.of.of(member);
        let Some(first) = persist.entries.first() else { return Ok(()) };
        let _ = this.pending.split_off(&first.index());
        let leads = this.status.filter(|status| status.role == Role::Leader);
        for entry in &persist.entries {
            let index = entry.index();
            let own = leads.filter(|status| status.term == entry.term());
            if let Some(status) = own
                && this.own.0 != status.term
            {
                this.own = (status.term, index);
            }
            if change_of(entry).is_none() {
                continue;
            }
            if let Some(Status { id, term, applied, commit, .. }) = own {
                if let Some(other) = this.pending.last().filter(|other| **other > applied) {
                    let story = format!(
                        "leader {id} of term {term} takes the change {index} while it has not applied the one at \
                         {other}"
                    );
                    return object("changes of the membership overlap", story);
                }
                if commit < this.own.1 {
                    let story = format!(
                        "leader {id} of term {term} takes the change {index} before its first entry, {}, is committed",
                        this.own.1
                    );
                    return object("change before an entry of the own term", story);
                }
            }
            this.pending.insert(index);
        }
        Ok(())
    }

    fn at_rest(&self, status: &Status) -> Result<(), Objection> {
        let Some(voters) = self.of.0.get(&status.id).map(|member| &member.voters) else { return Ok(()) };
        let expected = self.as_of(status.applied).voters();
        if *voters == expected {
            return Ok(());
        }
        let story = format!(
            "at the end member {} counts with the voters {voters:?}; the log makes them {expected:?}",
            status.id
        );
        object("different voters at rest", story)
    }
}

impl Checker for MembershipModel {
    fn name(&self) -> &'static str {
        "membership"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Begins { index, membership, .. } => {
                (self.first, self.looked) = (*index, *index);
                self.changes.insert(*index, Model::of(membership));
                Ok(())
            }
            Seen::Booted { member, log, .. } => {
                let changes = log.iter().filter(|entry| change_of(entry).is_some());
                let pending = changes.map(Entry::index).collect();
                *self.of.of(*member) = Member { pending, ..Member::default() };
                Ok(())
            }
            Seen::Committed { entries, .. } => {
                unseen(&mut self.looked, entries).iter().for_each(|entry| self.committed(entry));
                Ok(())
            }
            Seen::Members { member, index, membership } => self.shown(*member, *index, membership),
            Seen::Stepped { status, voters } => self.stepped(status, voters),
            Seen::Persist { member, persist } => self.persist(*member, persist),
            Seen::Sent { message, .. } => check_snapshot(message),
            Seen::AtRest { status, .. } => self.at_rest(status),
            _ => Ok(()),
        }
    }
}

fn check_snapshot(message: &Message) -> Result<(), Objection> {
    let Some(snapshot) = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref()) else {
        return Ok(());
    };
    let conf = snapshot.conf_state.clone().unwrap_or_default();
    let (from, to) = (message.from(), message.to());
    if snapshot.index() == 0 || conf.voters.contains(&to) || conf.learners.contains(&to) {
        return Ok(());
    }
    let story =
        format!("member {from} sends member {to} a snapshot at entry {} that does not name it", snapshot.index());
    object("snapshot without its receiver", story)
}

fn change_of(entry: &Entry) -> Option<ConfChange> {
    let data = entry.data.as_ref().filter(|_| entry.r#type() == EntryType::EntryConfChange)?;
    ConfChange::decode(data.clone()).ok()
}
