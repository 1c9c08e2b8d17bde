//! The newest membership of the cluster. At first it consists of the initial members. Later it is the membership
//! that a member has reported at the highest applied index so far.

use std::collections::BTreeSet;

use lockstep_core::member::membership::replica;

use super::Seen;

#[derive(Clone, Debug, Default)]
pub(crate) struct Newest {
    /// The applied index at which a member has reported `voters` and `learners`.
    index: u64,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// These are among the learners.
    pub(crate) replicas: Vec<u64>,
    /// Members whose machines are lost, with their disks.
    pub lost: BTreeSet<u64>,
}

impl Newest {
    pub(crate) fn initial(members: u64) -> Newest {
        Newest { index: members, voters: (1..=members).collect(), ..Newest::default() }
    }

    pub(crate) fn see(&mut self, seen: &Seen) {
        match seen {
            Seen::Lost { member } => drop(self.lost.insert(*member)),
            Seen::Begins { index, membership, .. } | Seen::Members { index, membership, .. } if *index > self.index => {
                self.index = *index;
                self.replicas = replica::ids(membership);
                self.voters = membership.voters().map(|member| member.id).collect();
                self.learners = membership.learners().map(|member| member.id).collect();
            }
            _ => {}
        }
    }

    /// All voters and learners whose machines are not lost.
    pub(crate) fn present(&self) -> impl Iterator<Item = u64> {
        self.voters.union(&self.learners).copied().filter(|id| !self.lost.contains(id))
    }
}
