//! Keeps members of different [histories](super::history) apart, although they have the same cluster ID.
//!
//! Each request between members, and each response, carries a [`Claim`]. Both ends compare the same two claims. An etcd
//! or an earlier release makes none, and is accepted by its cluster ID.
//!
//! Members are strangers only on one of these proofs:
//!
//! * Both know a part of the identity, and it differs. This shows any two histories that have served, and restores of
//!   different data.
//! * One has restored data and has never had a leader, but the other knows its ID as started or removed. This shows a
//!   second restore of the same file.
//! * One has run without an identity, but the other, whose history began with one, lists it as never started. This
//!   shows a directory of an earlier release beside a restored cluster.
//!
//! A second cluster has no identity until its first commit. So a member that has one [refuses](Border::refuses) a
//! leader that claims none, unless it has voted for that leader, and not for a former process with its ID.
//!
//! Until its history has a seal, a restored member keeps the peers that it has refused in `member/former.json`. It asks
//! for no repair while it has such peers, or no entry: it must be restored again.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_proto::etcdserverpb::InternalRaftRequest;
use lockstep_proto::raftpb::{EntryType, Message, MessageType};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::Membership;
use super::guard::Guard;
use super::history::History;
use crate::member::raft::Status;
use crate::member::repair::files::Files;
use crate::wal;

/// The log is searched for publications in chunks of this size.
const CHUNK_BYTES: u64 = 1 << 20;

/// What a member tells one peer about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claim {
    pub history: History,
    /// It has restored data, and has never had a leader with it.
    pub is_unused: bool,
    /// Its store has its own publication.
    pub has_run: bool,
    pub has_leader: bool,
    pub peer: Known,
    /// A sponsor has removed the peer, and has not added its successor yet.
    pub is_peer_awaited: bool,
}

/// What a member's store and log say about the peer's ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Known {
    #[default]
    Unlisted,
    Unstarted,
    Started,
    Removed,
}

/// What a running member remembers between two requests.
#[derive(Debug)]
pub struct Border {
    files: Files,
    /// From the note beside the log. After a crash, the store may be behind it.
    noted: History,
    /// The peers that were strangers while this member was unused. They stay so until their history changes, because
    /// this member's first leader comes before its seal. A note keeps them for a restart between the two.
    former: BTreeMap<u64, History>,
    /// The last answer of each peer.
    answers: BTreeMap<u64, Option<Claim>>,
    /// The members whose publications were in the log at boot, but not in the store, which a crash sets back.
    logged: BTreeSet<u64>,
    /// The peers whose last answer has not shown the identity that this member had then, each with the first term in
    /// which a vote for its ID is one for that process.
    unproven: BTreeMap<u64, u64>,
    is_awaited: bool,
}

impl Claim {
    /// Whether the peer with this claim belongs to a cluster that was forced out of this history, without this member.
    pub fn is_left_out_by(&self, theirs: &Claim) -> bool {
        theirs.peer == Known::Removed && theirs.history.succeeds(self.history)
    }

    /// That of a damaged member, which knows only the note beside its log. Earlier releases have left none.
    pub fn of_note(noted: Option<History>) -> Claim {
        Claim { history: noted.unwrap_or_default(), has_run: noted.is_none(), ..Claim::default() }
    }

    /// A member that has just rejoined has no note either, but is not of an earlier release.
    pub fn of_files(files: &Files) -> Claim {
        let has_rejoined = files.peers().is_some_and(|noted| noted.is_aside);
        Claim::of_note(files.history().or(has_rejoined.then(History::default)))
    }

    /// Whether the two members belong to different histories. They then exchange nothing.
    pub fn is_stranger_to(&self, other: &Claim) -> bool {
        let are_named = self.history.is_named() && other.history.is_named();
        let are_apart = !are_named && (self.is_later_than(other) || other.is_later_than(self));
        (are_apart || self.history.differs(other.history)) && !mutation!(HistoriesMixed)
    }

    /// Whether this member stops if the peer calls it removed. The members that a recovery has left out must stop, or
    /// they could form a quorum beside it.
    pub fn obeys_removal(&self, by: Option<&Claim>) -> bool {
        match by {
            _ if mutation!(StrangerRemoves) => true,
            Some(peer) => !self.is_stranger_to(peer) || peer.history.succeeds(self.history),
            None => self.history.is_unknown() || self.peer != Known::Unstarted,
        }
    }

    /// Whether this member has bootstrapped a cluster of its own, because its directory was empty and its flags name
    /// nobody else, while a member or a replica of its real cluster runs. It must then stop.
    pub fn is_second_cluster(&self, membership: &Membership, caller: &Claim) -> bool {
        let is_alone = self.history.began_empty() && membership.members().count() == 1 && self.peer == Known::Unlisted;
        is_alone && self.is_stranger_to(caller) && caller.peer == Known::Started
    }

    /// Evidence other than two identities: one store has a start that the other history has not seen.
    fn is_later_than(&self, other: &Claim) -> bool {
        let is_restored_again = self.is_unused && matches!(other.peer, Known::Started | Known::Removed);
        let began_here = self.history.is_named() && !self.history.is_inherited();
        let is_older_than_identities = other.has_run && other.history.is_unknown();
        is_restored_again || began_here && self.peer == Known::Unstarted && is_older_than_identities
    }
}

impl Border {
    pub fn new(files: Files) -> Border {
        Border {
            noted: files.history().unwrap_or_default(),
            former: files.former(),
            answers: BTreeMap::new(),
            logged: BTreeSet::new(),
            unproven: BTreeMap::new(),
            is_awaited: false,
            files,
        }
    }

    /// Call this at boot, with the membership of the store and its applied index. A publication proves a start even if
    /// it is not known to be committed. Reads the log only if a member seems to have never run.
    pub fn with_log(mut self, log: &wal::Reader, applied: u64, membership: &Membership) -> Border {
        let is_complete = membership.members().all(|member| membership.has_run(member.id));
        let (mut next, end) = (log.first_index().max(applied + 1), log.last_index() + 1);
        while !is_complete
            && next < end
            && let Ok(entries) = log.read(next, end, CHUNK_BYTES)
        {
            next += entries.len() as u64;
            let normal = entries.into_iter().filter(|entry| entry.r#type() == EntryType::EntryNormal);
            let requests = normal.filter_map(|entry| InternalRaftRequest::decode(entry.data?).ok());
            self.logged.extend(requests.filter_map(|request| Some(request.cluster_member_attr_set?.member_id)));
        }
        self
    }

    pub fn claim(&self, guard: &Guard, status: &Status, membership: &Membership, peer: u64) -> Claim {
        // A joining member applies the log from its beginning, which may be that of an earlier history.
        let is_listed = membership.member(status.id).is_some() || membership.is_removed(status.id);
        let history = if is_listed { membership.history_with(self.noted) } else { self.noted };
        Claim {
            history,
            is_unused: history.is_pending() && guard.is_unused(status) || self.former.contains_key(&peer),
            has_run: membership.has_run(status.id),
            has_leader: status.leader != 0,
            peer: match membership.member(peer) {
                Some(_) if membership.has_run(peer) || self.logged.contains(&peer) => Known::Started,
                Some(_) => Known::Unstarted,
                None if membership.is_removed(peer) => Known::Removed,
                None => Known::Unlisted,
            },
            is_peer_awaited: membership.is_awaited(peer),
        }
    }

    /// Whether this member drops a message, because its sender may lead another cluster. The host then asks that peer
    /// for its claim again, which may be outdated.
    ///
    /// A member of this history can win an election before it has applied the identity, and need this member for its
    /// first commit. Its log has all that this member has committed, so it gets the vote, and is then followed.
    pub fn refuses(&self, message: &Message, status: impl FnOnce() -> Status) -> bool {
        use MessageType::{MsgApp, MsgHeartbeat, MsgPreVote, MsgSnap, MsgVote};
        let Some(&first_term) = self.unproven.get(&message.from()) else { return false };
        let status = status();
        match message.r#type() {
            MsgPreVote | MsgVote => message.index() < status.commit,
            MsgApp | MsgHeartbeat | MsgSnap => {
                message.term() < first_term || (status.term, status.vote) != (message.term(), message.from())
            }
            _ => false,
        }
    }

    /// Whether a peer of this history has told that a sponsor has removed this member, which has no successor yet.
    pub fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Whether a member whose guard is closed drops this peer's messages. Empty initial members must not elect each
    /// other while a restored one waits for their votes.
    pub fn disregards(&self, membership: &Membership, peer: u64) -> bool {
        let is_empty = |claim: &Claim| claim.history.is_unknown() && !claim.has_run;
        membership.history().is_unknown()
            && self.answers.get(&peer).is_some_and(|answer| answer.as_ref().is_some_and(is_empty))
            && self.answers.values().flatten().any(|claim| claim.history.is_pending())
            && !mutation!(EmptyOutvotesRestore)
    }

    /// The process at a peer's URL has answered. Returns this member's claim, for the comparison. Writes to the disk
    /// when a restored member meets a former peer for the first time, and when that peer's history changes.
    pub fn answered(
        &mut self,
        guard: &Guard,
        status: &Status,
        membership: &Membership,
        peer: u64,
        theirs: Option<&Claim>,
    ) -> Claim {
        let is_blank = |claim: &Claim| !claim.history.is_named() && !claim.has_run;
        let was_blank = self.answers.insert(peer, theirs.copied()).flatten().as_ref().is_some_and(is_blank);
        let before = self.former.get(&peer).copied();
        if before != theirs.map(|claim| claim.history) {
            self.former.remove(&peer);
        }
        let own = self.claim(guard, status, membership, peer);
        if own.history.is_named() && theirs.is_some_and(|theirs| own.is_stranger_to(theirs) || is_blank(theirs)) {
            // A second cluster has the same IDs, and goes through the same terms.
            let is_old_vote = status.vote == peer && !was_blank;
            self.unproven.entry(peer).or_insert(status.term + u64::from(is_old_vote));
        } else {
            self.unproven.remove(&peer);
        }
        self.is_awaited |= theirs.is_some_and(|theirs| theirs.is_peer_awaited && !own.is_stranger_to(theirs));
        match theirs.filter(|theirs| own.is_unused && own.is_stranger_to(theirs)) {
            Some(theirs) => self.former.insert(peer, theirs.history),
            None => self.former.remove(&peer),
        };
        if self.former.get(&peer) != before.as_ref() {
            // This process refuses the peer without the note, too.
            let _ = self.files.set_former(&self.former);
        }
        own
    }
}
