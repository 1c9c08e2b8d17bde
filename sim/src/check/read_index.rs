//! A read index covers all that any member had published when consensus took the read.
//!
//! [`super::stale_reads`] sees an outdated index only if the member also lags, and the client still waits. Scenarios
//! show what clients see, so this checker takes part only in runs with audits.

use std::collections::BTreeMap;

use super::{Checker, Objection, PerMember, Seen, object};
use crate::facts::Fact;
use crate::knobs::Knobs;

pub(super) struct ReadIndex {
    is_on: bool,
    published: u64,
    /// The least index of each read.
    waiting: PerMember<BTreeMap<u64, u64>>,
}

impl ReadIndex {
    pub(super) fn new(knobs: &Knobs) -> ReadIndex {
        ReadIndex { is_on: knobs.audit_seed > 0, published: 0, waiting: PerMember::default() }
    }
}

impl Checker for ReadIndex {
    fn name(&self) -> &'static str {
        "read-index"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            _ if !self.is_on => {}
            Seen::Published { view, .. } => self.published = self.published.max(view.applied_index()),
            Seen::Ended { member } => self.waiting.of(*member).clear(),
            Seen::Within { member, fact: Fact::ReadWaits(read) } => {
                self.waiting.of(*member).insert(*read, self.published);
            }
            Seen::Within { member, fact: Fact::ReadIndex { reads, index } } => {
                let least = reads.iter().filter_map(|read| self.waiting.of(*member).remove(read)).max().unwrap_or(0);
                if *index < least {
                    let story = format!("member {member} gives a read the index {index}, after {least} was published");
                    return object("outdated read index", story);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
