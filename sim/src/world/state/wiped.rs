//! The members that have lost their data directory.
//!
//! For the checkers, such a member is lost: of its later processes, they see only whether one takes part. A member that
//! had nothing to forget is judged like any other.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::membership::Membership;

use crate::check::Seen;
use crate::facts::{ArchiverFact, Fact};

#[derive(Debug, Default)]
pub(in crate::world) struct Wiped {
    pub members: BTreeSet<u64>,
    /// The members that have voted, or have left the term of the bootstrap.
    pub experienced: BTreeSet<u64>,
    /// For each member, the lowest applied index at which a member has reported its client URLs.
    pub published: BTreeMap<u64, u64>,
}

impl Wiped {
    pub(in crate::world) fn members_shown(&mut self, index: u64, membership: &Membership) {
        for member in membership.members().filter(|member| !member.client_urls.is_empty()) {
            let first = self.published.entry(member.id).or_insert(index);
            *first = index.min(*first);
        }
    }

    pub(in crate::world) fn see(&mut self, seen: &Seen) {
        if let Seen::Stepped { status, .. } = seen
            && (status.term > 1 || status.vote != 0)
        {
            self.experienced.insert(status.id);
        }
    }

    /// Whether this is a report of a wiped member about itself.
    pub(in crate::world) fn hides(&self, seen: &Seen) -> bool {
        let is_wiped = |member: u64| self.members.contains(&member);
        match seen {
            Seen::Within { fact: Fact::WipedIsUnknown | Fact::WipedHears { .. } | Fact::Repair(_), .. } => false,
            // The request of an earlier process may reach the bucket late.
            Seen::Within { fact: Fact::Archiver(ArchiverFact::Removed(_) | ArchiverFact::Lost(_)), .. } => false,
            Seen::Lost { .. } | Seen::Watch { .. } | Seen::Asked { .. } | Seen::Answered { .. } => false,
            Seen::Stepped { status, .. } => is_wiped(status.id),
            Seen::Sent { message, .. } => is_wiped(message.from()),
            _ => !self.members.is_empty() && seen.clone().member_mut().is_some_and(|member| is_wiped(*member)),
        }
    }
}
