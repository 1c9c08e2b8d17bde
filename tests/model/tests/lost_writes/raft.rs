//! Raft for three members, with elections, replication and commits as atomic steps.
//!
//! There is one committed log instead of a commit index for each member. A member may learn of any part of it that its
//! own log has, which includes all that a real leader could tell it.

pub(crate) type Id = u8;
pub(crate) type Term = u8;

pub(crate) const MEMBERS: [Id; 3] = [0, 1, 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Entry {
    pub(crate) term: Term,
    /// Which attempt to write the request this is, from 1. The empty entry of a new leader has 0.
    pub(crate) attempt: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Member {
    pub(crate) term: Term,
    pub(crate) leads: bool,
    pub(crate) log: Vec<Entry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Raft {
    members: [Member; 3],
    pub(crate) committed: Vec<Entry>,
}

impl Member {
    pub(crate) fn last_term(&self) -> Term {
        self.log.last().map_or(0, |entry| entry.term)
    }
}

impl Raft {
    pub(crate) fn member(&self, id: Id) -> &Member {
        &self.members[usize::from(id)]
    }

    fn member_mut(&mut self, id: Id) -> &mut Member {
        &mut self.members[usize::from(id)]
    }

    pub(crate) fn highest_term(&self) -> Term {
        self.members.iter().map(|member| member.term).max().unwrap_or(0)
    }

    /// Raft's election restriction: the candidate's log is at least as up to date as the voter's.
    pub(crate) fn may_elect(&self, candidate: Id, voter: Id) -> bool {
        let end = |id| (self.member(id).last_term(), self.member(id).log.len());
        candidate != voter && end(candidate) >= end(voter)
    }

    /// The third member does not hear of the election, and may go on leading an earlier term.
    pub(crate) fn elect(&mut self, candidate: Id, voter: Id) {
        let term = self.highest_term() + 1;
        for id in [candidate, voter] {
            let member = self.member_mut(id);
            (member.term, member.leads) = (term, id == candidate);
        }
        self.append(candidate, 0);
    }

    pub(crate) fn step_down(&mut self, id: Id) {
        self.member_mut(id).leads = false;
    }

    pub(crate) fn append(&mut self, leader: Id, attempt: u8) {
        let leader = self.member_mut(leader);
        leader.log.push(Entry { term: leader.term, attempt });
    }

    pub(crate) fn may_replicate(&self, leader: Id, follower: Id) -> bool {
        leader != follower && self.member(leader).leads && self.member(follower).term <= self.member(leader).term
    }

    /// Gives the follower the leader's first `length` entries. It keeps its later entries unless there is a conflict.
    pub(crate) fn replicate(&mut self, leader: Id, follower: Id, length: usize) {
        let [leader, follower] =
            self.members.get_disjoint_mut([leader, follower].map(usize::from)).expect("two members");
        (follower.term, follower.leads) = (leader.term, false);
        if !follower.log.starts_with(&leader.log[..length]) {
            follower.log = leader.log[..length].to_vec();
        }
    }

    /// Raft's commit rule: the last of the `length` entries is of the leader's term, and a majority in that term
    /// has it.
    pub(crate) fn may_commit(&self, leader: Id, length: usize) -> bool {
        let Member { term, leads, log } = self.member(leader);
        let has_acknowledged = |other: &Member| other.term == *term && other.log.starts_with(&log[..length]);
        *leads
            && length > self.committed.len()
            && log[length - 1].term == *term
            && self.members.iter().filter(|other| has_acknowledged(other)).count() >= 2
    }

    pub(crate) fn commit(&mut self, leader: Id, length: usize) {
        self.committed = self.member(leader).log[..length].to_vec();
    }

    /// Checks this model of Raft itself: a majority and the newest leader have all committed entries.
    pub(crate) fn keeps_committed_entries(&self) -> bool {
        let has_them = |member: &Member| member.log.starts_with(&self.committed);
        let mut newest_leader = self.members.iter().filter(|m| m.leads && m.term == self.highest_term());
        self.members.iter().filter(|member| has_them(member)).count() >= 2 && newest_leader.all(has_them)
    }
}
