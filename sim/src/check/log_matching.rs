//! Checks log matching (Raft, section 5.3): if two logs contain an entry with the same index and term, the logs are
//! identical up to this entry. Also checks what a crash does to a log: it may remove unsynced entries from the end,
//! and nothing else.
//!
//! The checker keeps a copy of each member's log, built from what the member persists and from the log that it
//! finds at boot. One table for all members and boots contains, for each index and term, the digest of the entry
//! and the term of the preceding entry. If all logs agree with the table, log matching follows by induction over
//! the index. This costs one lookup for each entry. Entries that were released from a log, or replaced by a
//! snapshot, are not compared.

use std::collections::BTreeMap;

use lockstep_core::member::raft::Persist;
use lockstep_proto::raftpb::Entry;

use super::digest::Digest;
use super::expected_log::{Mirror, Misfit};
use super::{Checker, Objection, PerMember, Seen, object};
use crate::facts::{Fact, RepairFact};

#[derive(Debug, Default)]
pub(crate) struct LogMatching {
    /// For each index, the different entries that logs have had at this index, one for each term.
    entries: BTreeMap<u64, Vec<Version>>,
    mirrors: PerMember<Mirror>,
}

#[derive(Clone, Copy, Debug)]
struct Version {
    term: u64,
    digest: u64,
    /// The term of the preceding entry, if it is known.
    term_before: Option<u64>,
    member: u64,
}

impl LogMatching {
    pub(crate) fn new() -> LogMatching {
        LogMatching::default()
    }

    fn persist(&mut self, member: u64, persist: &Persist) -> Result<(), Objection> {
        let mut before = persist.snapshot.map(|mark| (mark.index, mark.term));
        if let Some(first) = persist.entries.first().filter(|_| before.is_none()) {
            let log = self.mirrors.of(member).written();
            if first.index() < log.first() || first.index() > log.last() + 1 {
                let story = format!(
                    "member {member} writes entry {} to its log, which contains entries {} to {}",
                    first.index(),
                    log.first(),
                    log.last()
                );
                return object("gap in the log", story);
            }
            before = log.term(first.index() - 1).map(|term| (first.index() - 1, term));
        }
        self.mirrors.of(member).persist(persist);
        self.compare(member, before, &persist.entries)
    }

    fn booted(&mut self, member: u64, first: u64, log: &[Entry], term: u64) -> Result<(), Objection> {
        // If the member had entries of a higher term than its term at boot, the crash has removed them. No other
        // member has received them, because a member sends nothing in a term before this term is durable. So other
        // entries may get the same index and term later.
        for versions in self.entries.values_mut() {
            versions.retain(|version| version.member != member || version.term <= term);
        }
        match self.mirrors.of(member).booted(first, log) {
            Ok(()) => {}
            Err(Misfit::Lost { index, term }) => {
                let story = format!(
                    "member {member} boots, and entry {term}/{index}, which it had synced, is missing or different; \
                     its log ends at {}",
                    log.last().map_or(0, Entry::index)
                );
                return object("synced entry lost", story);
            }
            Err(Misfit::Foreign { last }) => {
                let story = format!("member {member} boots with a log that it never wrote, which ends at {last}");
                return object("log that nobody wrote", story);
            }
        }
        let before = log.first().filter(|first| first.index() == 1).map(|_| (0, 0));
        self.compare(member, before, log)
    }

    /// Compares entries with those of all other logs. `before` is the index and the term of the entry before the
    /// first one; `None` if they are unknown.
    fn compare(&mut self, member: u64, mut before: Option<(u64, u64)>, entries: &[Entry]) -> Result<(), Objection> {
        for entry in entries {
            let (index, term) = (entry.index(), entry.term());
            let term_before = before.map(|(_, term)| term);
            if before.is_some_and(|(at, _)| at + 1 != index) {
                return object(
                    "gap in the log",
                    format!("member {member} has entry {index} directly after {before:?}"),
                );
            }
            if term_before.is_some_and(|before| before > term) {
                let story = format!("member {member} has entry {term}/{index} after one of term {term_before:?}");
                return object("terms go back in a log", story);
            }
            before = Some((index, term));
            self.compare_one(Version { term, digest: digest(entry), term_before, member }, index)?;
        }
        Ok(())
    }

    fn compare_one(&mut self, found: Version, index: u64) -> Result<(), Objection> {
        let versions = self.entries.entry(index).or_default();
        let Some(known) = versions.iter_mut().find(|version| version.term == found.term) else {
            versions.push(found);
            return Ok(());
        };
        let (term, one, other) = (found.term, known.member, found.member);
        if known.digest != found.digest {
            let story = format!("members {one} and {other} have different entries {term}/{index}");
            return object("two entries of one index and term", story);
        }
        let both = known.term_before.zip(found.term_before);
        if let Some((before_one, before_other)) = both.filter(|(a, b)| a != b) {
            let story = format!(
                "members {one} and {other} both have entry {term}/{index}, but before it one has an entry of term \
                 {before_one}, the other of term {before_other}"
            );
            return object("logs differ before a common entry", story);
        }
        known.term_before = known.term_before.or(found.term_before);
        Ok(())
    }
}

impl Checker for LogMatching {
    fn name(&self) -> &'static str {
        "log-matching"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Booted { member, first, log, hard_state, .. } => self.booted(*member, *first, log, hard_state.term()),
            Seen::Persist { member, persist } => self.persist(*member, persist),
            Seen::Within { member, fact: Fact::Repair(RepairFact::Offered { index, term, .. }) } => {
                self.mirrors.of(*member).offered(*index, *term);
                Ok(())
            }
            Seen::Synced { member, number } => {
                self.mirrors.of(*member).synced(*number);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// The digest of an entry's type and data, without its index and term.
pub(super) fn digest(entry: &Entry) -> u64 {
    Digest::new().number(entry.r#type() as u64).bytes(entry.data()).finish()
}
