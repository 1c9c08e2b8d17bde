//! What a salvage has made, what is lost, and what may be wrong.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::usable::Decisions;
use crate::member::membership::Member;
use crate::member::summary::Summary;
use crate::mvcc::View;
use crate::mvcc::read::{self, RangeOptions, Read};

/// Ranges include both ends. One without a last number has an unknown end.
#[derive(Debug, Default)]
pub struct Report {
    pub sources: Vec<&'static str>,
    pub corrected_bits: usize,
    /// The revision of the salvaged state.
    pub revision: i64,
    pub summary: Summary,
    pub members: Vec<Member>,
    pub is_auth_enabled: bool,
    /// The keys whose newest value is lost, with its revision. They are left out.
    pub lost_keys: Vec<(Bytes, i64)>,
    /// Lost values that later revisions have replaced. Until [`Report::settle`], all lost values.
    pub lost_values: Vec<(Bytes, i64)>,
    /// Revisions of which rows are lost, with their keys.
    pub lost_revisions: Vec<(i64, Option<i64>)>,
    pub lost_entries: Vec<(u64, Option<u64>)>,
    pub damaged_tables: Vec<&'static str>,
    /// A lost row or entry may have changed or deleted each key whose revision is at most this one.
    pub doubtful_up_to: Option<i64>,
    /// Entries that were applied, but may have had another result.
    pub doubtful_entries: Option<(u64, u64)>,
    /// Keys, each with etcd's `range_end`, that those entries may write, or that may have been deleted.
    pub doubtful_keys: BTreeSet<(Bytes, Bytes)>,
    /// A source that was used, although nothing proves that it is of the same history.
    pub unproven_copy: Option<&'static str>,
    /// Whether the store's commit was found without its header.
    pub is_searched: bool,
    /// Whether rows of lost revisions were taken from the leaves of a lost branch.
    pub has_unverified_rows: bool,
    pub decisions: Decisions,
    pub removed_alarms: usize,
    /// Rows of an older copy that the store may have compacted.
    pub(super) unconfirmed: Vec<(Bytes, i64)>,
    /// The keys that doubtful entries may put with `ignore_value`.
    pub(super) copied: BTreeSet<Bytes>,
    pub notes: Vec<String>,
}

impl Report {
    /// Whether the keys are exactly those that the member had.
    pub fn is_complete(&self) -> bool {
        !self.has_diverged() && self.lost_keys.is_empty() && !self.is_searched
    }

    /// Whether the state may differ from the original one in more than lost values.
    pub(super) fn has_diverged(&self) -> bool {
        self.doubtful_up_to.is_some()
            || self.doubtful_entries.is_some()
            || !self.damaged_tables.is_empty()
            || !self.unconfirmed.is_empty()
    }

    /// `highest` is the highest revision that the store is known to have had.
    pub(super) fn lose_revisions(&mut self, first: i64, last: Option<i64>, highest: i64) {
        let adjacent = self.lost_revisions.pop_if(|(_, before)| before.is_some_and(|before| before + 1 >= first));
        self.lost_revisions.push((adjacent.map_or(first, |(first, _)| first), last));
        self.doubtful_up_to = self.doubtful_up_to.max(Some(last.unwrap_or(highest)));
    }

    /// `before` is the state to which these entries should have been applied.
    pub(super) fn lose_entries(&mut self, first: u64, last: Option<u64>, before: &View) {
        self.lost_entries.push((first, last));
        self.doubtful_up_to = self.doubtful_up_to.max(Some(before.rev()));
    }

    /// Decides which of the lost values and unconfirmed rows still matter in the final state.
    pub(super) fn settle(&mut self, view: &View) -> Result<(), read::Error> {
        let newest = |key: &[u8]| view.range(key, b"", RangeOptions::default()).map(|mut found| found.kvs.pop());
        // The newest lost value of a key comes first.
        let mut seen = BTreeSet::new();
        for (key, revision) in std::mem::take(&mut self.lost_values).into_iter().rev() {
            // A doubtful put with `ignore_value` may have copied the empty value.
            let may_be_it = |written: i64| written == revision || self.copied.contains(&key);
            let is_lost = newest(&key)?.is_some_and(|kv| kv.value.is_empty() && may_be_it(kv.mod_revision));
            let list = if is_lost && seen.insert(key.clone()) { &mut self.lost_keys } else { &mut self.lost_values };
            list.push((key, revision));
        }
        self.lost_keys.reverse();
        self.lost_values.reverse();
        for (key, revision) in std::mem::take(&mut self.unconfirmed) {
            if newest(&key)?.is_some_and(|kv| kv.mod_revision == revision) {
                self.doubtful_keys.insert((key.clone(), Bytes::new()));
                self.unconfirmed.push((key, revision));
            }
        }
        self.revision = view.rev();
        self.doubtful_up_to = self.doubtful_up_to.max(self.unproven_copy.map(|_| self.revision));
        Ok(())
    }
}
