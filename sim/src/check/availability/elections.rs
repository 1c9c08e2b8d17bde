//! No member holds one election after another while a healthy majority has a leader.
//!
//! Each such election raises the member's term, and that term deposes the leader as soon as the two exchange a
//! message. Pre-vote prevents it: the majority refuses, and the term stays.

use std::collections::BTreeMap;

use lockstep_core::member::raft::{Role, Status};

use super::majority::Majorities;
use crate::check::{Objection, object};

/// A leadership transfer, or pre-votes from before the leader's time, can explain an election or two.
const MOST_ELECTIONS: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Elections {
    /// The term of the leader under which `begun` were held.
    leader_term: u64,
    /// For each member, the term and the time of each election that it has begun.
    begun: BTreeMap<u64, Vec<(u64, u64)>>,
}

impl Elections {
    pub(super) fn stepped(
        &mut self,
        now_us: u64,
        status: &Status,
        voters: &[u64],
        majorities: &Majorities,
    ) -> Result<(), Objection> {
        // A member with an old membership may find its majority among other members.
        if status.role != Role::Candidate || !majorities.is_newest(voters) {
            return Ok(());
        }
        let Some(leader) = majorities.leader().filter(|leader| leader.term < status.term) else { return Ok(()) };
        if std::mem::replace(&mut self.leader_term, leader.term) != leader.term {
            self.begun.clear();
        }
        let begun = self.begun.entry(status.id).or_default();
        if begun.last().is_some_and(|(term, _)| *term == status.term) {
            return Ok(());
        }
        begun.push((status.term, now_us));
        let Some(since_us) = majorities.obliged_since_us(leader.id) else { return Ok(()) };
        let count = begun.iter().filter(|(_, at_us)| *at_us > since_us).count();
        if count <= MOST_ELECTIONS {
            return Ok(());
        }
        let story = format!(
            "member {} has begun {count} elections, up to term {}, while member {} leads a healthy majority in term {}",
            status.id, status.term, leader.id, leader.term
        );
        object("needless elections", story)
    }
}
