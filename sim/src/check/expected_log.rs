//! The expected content of a member's write-ahead log, derived from what the member has submitted to the log, and
//! from what was synced.
//!
//! Only the terms of entries are stored, because index and term identify an entry if log matching holds, which
//! [`super::log_matching`] checks. A `Mirror` judges a log only at boot: it decides whether the log that the member
//! finds can be the result of a crash.

use std::collections::VecDeque;

use lockstep_core::member::raft::Persist;
use lockstep_proto::raftpb::Entry;

/// The terms of a log's entries from the index `first` on. Earlier entries were released from the log or replaced
/// by a snapshot; the store contains their effects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    first: u64,
    terms: Vec<u64>,
}

/// One member's log: everything that was written, and the part of it that is durable.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mirror {
    written: Terms,
    durable: Terms,
    /// For each `Persist` that is not synced yet, oldest first: its number, and how many items of `unsynced` belong
    /// to it.
    persists: VecDeque<(u64, usize)>,
    /// The unsynced writes, in order.
    unsynced: VecDeque<Written>,
    /// The entries, by index and term, whose stores peers have offered since the last boot.
    offers: Vec<(u64, u64)>,
}

#[derive(Clone, Copy, Debug)]
enum Written {
    Entry {
        index: u64,
        term: u64,
    },
    /// The log is replaced by a snapshot, and continues after this index.
    Snapshot {
        index: u64,
    },
}

/// What is wrong with the log that a member finds at boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Misfit {
    /// The first synced entry that is missing or different.
    Lost { index: u64, term: u64 },
    /// The log contains all synced entries, but also entries that the member never wrote.
    Foreign { last: u64 },
}

impl Default for Terms {
    fn default() -> Terms {
        Terms { first: 1, terms: Vec::new() }
    }
}

impl Terms {
    /// The terms of a log that begins at the index `first`. If the log is empty, its next entry will have this
    /// index.
    pub(crate) fn of(first: u64, log: &[Entry]) -> Terms {
        Terms { first, terms: log.iter().map(Entry::term).collect() }
    }

    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn last(&self) -> u64 {
        self.first + self.terms.len() as u64 - 1
    }

    /// The term of the entry at this index; 0 for index 0, and `None` outside of the log.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index == 0 {
            return Some(0);
        }
        self.terms.get(usize::try_from(index.checked_sub(self.first)?).ok()?).copied()
    }

    /// Whether this entry is in the log, or was released from it.
    pub(crate) fn holds(&self, index: u64, term: u64) -> bool {
        index < self.first || self.term(index) == Some(term)
    }

    /// Writes an entry, which replaces all entries from its index on. An entry before the start of the log is
    /// ignored, and so is one that would leave a gap.
    pub(crate) fn put(&mut self, index: u64, term: u64) {
        if (self.first..=self.last() + 1).contains(&index) {
            self.terms.truncate((index - self.first) as usize);
            self.terms.push(term);
        }
    }

    /// Removes all entries; the log continues after this index.
    pub(crate) fn restart_behind(&mut self, index: u64) {
        *self = Terms { first: index + 1, terms: Vec::new() };
    }

    fn write(&mut self, written: Written) {
        match written {
            Written::Entry { index, term } => self.put(index, term),
            Written::Snapshot { index } => self.restart_behind(index),
        }
    }

    fn agrees(&self, other: &Terms) -> bool {
        let from = self.first.max(other.first);
        self.last() == other.last() && (from..=self.last()).rev().all(|index| self.term(index) == other.term(index))
    }
}

impl Mirror {
    /// Everything that was written to the log, whether it is synced or not.
    pub(crate) fn written(&self) -> &Terms {
        &self.written
    }

    /// The part of the log that survives every crash.
    pub(crate) fn durable(&self) -> &Terms {
        &self.durable
    }

    pub(crate) fn persist(&mut self, persist: &Persist) {
        let snapshot = persist.snapshot.map(|mark| Written::Snapshot { index: mark.index });
        let entries = persist.entries.iter().map(|e| Written::Entry { index: e.index(), term: e.term() });
        let before = self.unsynced.len();
        for written in snapshot.into_iter().chain(entries) {
            self.written.write(written);
            self.unsynced.push_back(written);
        }
        self.persists.push_back((persist.number, self.unsynced.len() - before));
    }

    /// If the log lacks this entry, it may begin anew behind it.
    pub(super) fn offered(&mut self, index: u64, term: u64) {
        self.offers.push((index, term));
    }

    pub(crate) fn synced(&mut self, number: u64) {
        while let Some((_, count)) = self.persists.pop_front_if(|persist| persist.0 <= number) {
            for written in self.unsynced.drain(..count) {
                self.durable.write(written);
            }
        }
    }

    /// Replaces the mirror by the log that the member has found at boot, which is durable now. This log must be the
    /// result of all synced writes, possibly followed by the first few unsynced ones: the log is written in order,
    /// so no write survives a crash without the earlier ones.
    pub(crate) fn booted(&mut self, first: u64, log: &[Entry]) -> Result<(), Misfit> {
        let found = Terms::of(first, log);
        let outcome = self.fits(&found);
        self.durable = found.clone();
        self.written = found;
        self.persists.clear();
        self.unsynced.clear();
        self.offers.clear();
        outcome
    }

    fn fits(&self, found: &Terms) -> Result<(), Misfit> {
        let mut possible = self.durable.clone();
        let is_possible = |log: &Terms| {
            let is_behind = |&(index, term): &(u64, u64)| found.first == index + 1 && !log.holds(index, term);
            log.agrees(found) || found.terms.is_empty() && self.offers.iter().any(is_behind)
        };
        // A member's first boot creates the log, so there is nothing to compare with.
        if possible.last() == 0 || is_possible(&possible) {
            return Ok(());
        }
        for written in &self.unsynced {
            possible.write(*written);
            if is_possible(&possible) {
                return Ok(());
            }
        }
        let lost = (found.first..=self.durable.last()).find(|index| {
            let term = self.durable.term(*index);
            term.is_some() && term != found.term(*index)
        });
        match lost {
            Some(index) => Err(Misfit::Lost { index, term: self.durable.term(index).unwrap_or(0) }),
            None => Err(Misfit::Foreign { last: found.last() }),
        }
    }
}
