//! Revisions never decrease, and no two writes have the same revision. These are guarantees of etcd's KV API. In
//! etcd #17780, a member that crashed during a compaction restarted with a lower revision than it had reported.
//!
//! The checker verifies these rules:
//!
//! * The revisions in the response headers that a client receives from a member never decrease until that member
//!   restarts.
//! * The views that a member publishes never go back until it restarts: neither the applied index nor the revision
//!   nor the compact revision decreases.
//! * Two writes never have the same revision.
//! * A member does not answer with a revision that it has not applied yet.
//! * When a member boots, its store has at least the revision that belongs to the store's applied index. The
//!   store's revision may be lower than the newest one that the member *showed* before the restart, because the
//!   member gets the missing revisions back from the log.
//!
//! The checker sees the headers of answers and the revisions of views. It does not see `mod_revision`s, because
//! outcomes do not contain them. But [`super::stale_reads`] checks that the values of a read fit the revision of
//! the read, and [`super::applied_hash`] checks that all members have the same rows at each revision.

use std::collections::BTreeMap;

use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;

use super::writes;
use super::{Checker, Objection, PerMember, Seen, object, object_naming};
use crate::history::{Operation, Outcome};

#[derive(Debug, Default)]
pub(crate) struct Revisions {
    /// Revision -> the number of the operation that created it.
    made_by: BTreeMap<i64, u64>,
    /// (member, client) -> the newest revision that the client has received from this member since the member's
    /// last boot.
    told: BTreeMap<(u64, u64), i64>,
    /// Applied index -> the revision of the store at this index, taken from the first published view with this
    /// index. Views with the same revision as the member's previous view are omitted.
    at_index: BTreeMap<u64, i64>,
    of: PerMember<Shown>,
}

/// The applied index and the revisions of the view that a member currently shows to readers.
#[derive(Clone, Copy, Debug)]
struct Shown {
    applied: u64,
    revision: i64,
    compacted: i64,
    /// The newest revision that the member has shown in the whole run, including its earlier boots.
    newest_revision: i64,
}

impl Default for Shown {
    fn default() -> Shown {
        // The compact revision of a store that was never compacted is -1.
        Shown { applied: 0, revision: 0, compacted: -1, newest_revision: 0 }
    }
}

impl Revisions {
    pub(crate) fn new() -> Revisions {
        Revisions::default()
    }

    fn booted(&mut self, member: u64, view: &View) -> Result<(), Objection> {
        self.told.retain(|(at, _), _| *at != member);
        let (applied, revision) = (view.applied_index(), view.rev());
        let this = self.of.of(member);
        let newest_revision = this.newest_revision.max(revision);
        *this = Shown { applied, revision, compacted: view.compact_rev(), newest_revision };
        match self.at_index.range(..=applied).next_back() {
            Some((index, known)) if revision < *known => {
                let story = format!(
                    "member {member} boots with a store that has applied entries up to {applied} and is at revision \
                     {revision}, but at index {index} the revision was already {known}"
                );
                object("revision went back over a restart", story)
            }
            _ => Ok(()),
        }
    }

    fn published(&mut self, member: u64, view: &View) -> Result<(), Objection> {
        let this = self.of.of(member);
        let (applied, revision, compacted) = (view.applied_index(), view.rev(), view.compact_rev());
        if applied < this.applied || revision < this.revision || compacted < this.compacted {
            let story = format!(
                "member {member} shows index {applied}, revision {revision}, compacted {compacted}, after {this:?}"
            );
            return object("revision went back", story);
        }
        if revision != this.revision {
            self.at_index.entry(applied).or_insert(revision);
        }
        let newest_revision = this.newest_revision.max(revision);
        *this = Shown { applied, revision, compacted, newest_revision };
        Ok(())
    }

    fn answered(
        &mut self,
        number: u64,
        client: u64,
        member: u64,
        operation: &Operation,
        outcome: &Outcome,
    ) -> Result<(), Objection> {
        let Some(revision) = writes::revision(outcome) else { return Ok(()) };
        let shown = self.of.of(member).newest_revision;
        if revision > shown {
            let story = format!(
                "operation {number} ({operation}) of client {client} is answered with revision {revision} by member \
                 {member}, which has shown nothing newer than {shown}"
            );
            return object_naming("answered before it was applied", story, &[number]);
        }
        let told = self.told.entry((member, client)).or_insert(revision);
        if revision < *told {
            let story = format!(
                "operation {number} ({operation}) of client {client} is answered with revision {revision} by member \
                 {member}, which had already answered it with {told}"
            );
            return object_naming("a client's revision went back", story, &[number]);
        }
        *told = revision;
        if let Some(made) = writes::changed_at(operation, outcome)
            && let Some(other) = self.made_by.insert(made, number)
        {
            let story = format!("operations {other} and {number} ({operation}) were both done at revision {made}");
            return object_naming("two writes at one revision", story, &[other, number]);
        }
        Ok(())
    }
}

impl Checker for Revisions {
    fn name(&self) -> &'static str {
        "revisions"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Booted { member, view, .. } => self.booted(*member, view),
            Seen::Published { member, view } => self.published(*member, view),
            Seen::Answered { number, client, member, operation, outcome } => {
                self.answered(*number, *client, *member, operation, outcome)
            }
            _ => Ok(()),
        }
    }
}
