//! What is left of one commit of the damaged store, and whether another copy has the same history.

use std::cmp::Reverse;

use lockstep_proto::mvccpb::KeyValue;
use prost::Message;

use super::{Error, Work};
use crate::mvcc::read::{Read, Revision};
use crate::mvcc::salvage::{Commit, Found, Head, Hole, hash_of};
use crate::mvcc::{Bucket, View, is_tombstone};
use crate::wal::salvage::Log;

/// All lists are in the order of revisions.
pub(super) struct Survey {
    pub commit: Commit,
    /// The hash of each row, also of those in `heads`.
    hashes: Vec<(Revision, u32)>,
    pub heads: Vec<Head>,
    pub holes: Vec<Hole<Revision>>,
    /// The highest revision of the unverified rows in the holes, or 0.
    pub last_loose: i64,
    /// Those of these rows whose value is unreadable.
    pub loose_heads: Vec<Head>,
    /// For a commit without an index: its newest verified row that is no tombstone.
    pub last_put: Option<Head>,
}

impl Survey {
    /// Reads the commits up to the first intact one.
    pub(super) fn all(commits: Vec<Commit>, work: &mut Work<'_>) -> Result<Vec<Survey>, Error> {
        let mut surveys: Vec<Survey> = Vec::new();
        for commit in commits {
            if surveys.last().is_some_and(|newer| newer.damage() == 0) {
                break;
            }
            let (mut hashes, mut heads, mut holes) = (Vec::new(), Vec::new(), Vec::new());
            let (lacks_index, mut last_put) = (commit.index().is_none(), None);
            commit.for_each_row(|found| {
                if lacks_index && let Some(put) = put_of(&found) {
                    last_put = Some(put);
                }
                match found {
                    Found::Row(revision, row) => hashes.push((revision, hash_of(row))),
                    Found::Head(head) => {
                        hashes.push((head.revision, head.hash));
                        heads.push(head);
                    }
                    Found::Hole(hole) => holes.push(hole),
                }
                work.at("reading the store", hashes.len() as u64, commit.row_count())
            })?;
            let (mut last_loose, mut loose_heads) = (0, Vec::new());
            for hole in &holes {
                commit.for_each_loose_row(*hole, |revision, found| {
                    last_loose = revision.main;
                    if let Found::Head(head) = found {
                        loose_heads.push(head);
                    }
                    work.check()
                })?;
            }
            surveys.push(Survey { commit, hashes, heads, holes, last_loose, loose_heads, last_put });
        }
        Ok(surveys)
    }

    /// The commit that adds most to an exact state. A crash may have left the newest one incomplete.
    pub(super) fn best_after<'a>(surveys: &'a [Survey], exact: &View, log: &Log) -> Option<&'a Survey> {
        let newer = surveys.iter().filter(|survey| survey.adds_to(exact));
        newer.min_by_key(|survey| {
            (survey.lacks_end(), Reverse(survey.commit.index().map(|index| log.reach(index))), survey.damage())
        })
    }

    /// The number of unreadable values and pages.
    pub(super) fn damage(&self) -> usize {
        let of_buckets: usize = Bucket::EVERY.into_iter().map(|bucket| self.commit.table(bucket).holes.len()).sum();
        self.heads.len() + self.holes.len() + of_buckets
    }

    /// The highest revision that the store is known to have had.
    pub(super) fn revision(&self) -> i64 {
        let bounds = self.holes.iter().flat_map(|hole| [hole.after, hole.up_to]).flatten();
        let known = bounds.chain(self.hashes.last().map(|(revision, _)| *revision));
        known.map(|revision| revision.main).chain(self.commit.compacted()).fold(1, i64::max)
    }

    /// Whether [`Survey::revision`] includes every bump: the newest rows or the bump's compaction are readable.
    pub(super) fn shows_revision(&self) -> bool {
        self.revision() > 1 && (!self.lacks_end() || self.commit.compacted().is_some())
    }

    pub(super) fn has_only_loose_rows(&self) -> bool {
        self.hashes.is_empty() && self.commit.index().is_none()
    }

    /// Whether the table `auth` is current and readable, and has authentication off.
    pub(super) fn shows_auth_off(&self) -> bool {
        let table = self.commit.table(Bucket::Auth);
        !self.commit.is_searched
            && table.holes.is_empty()
            && table.entries.get(b"authEnabled".as_slice()).is_none_or(|value| *value != [1])
    }

    pub(super) fn hash_at(&self, revision: Revision) -> Option<u32> {
        let at = self.hashes.binary_search_by_key(&revision, |(revision, _)| *revision).ok()?;
        Some(self.hashes[at].1)
    }

    pub(super) fn is_in_hole(&self, revision: Revision) -> bool {
        let at = self.holes.partition_point(|hole| hole.up_to.is_some_and(|up_to| up_to < revision));
        self.holes.get(at).is_some_and(|hole| hole.contains(&revision))
    }

    /// The highest revision of which both have a row, or 0. `None` if the state is of another history: its revision
    /// does not fit its index, or a row differs.
    pub(super) fn shared_with(&self, other: &View) -> Result<Option<i64>, Error> {
        let is_known = !self.lacks_end() && self.commit.compacted().is_some() && !self.commit.is_searched;
        let mut shared = 0;
        let (index, revision) = (other.consistent_index(), other.rev());
        let mut agrees = self.commit.index().is_none_or(|own| {
            (own > index || self.revision() <= revision) && (own < index || !is_known || self.revision() >= revision)
        });
        other.for_each_row(&other.survivors_of_compaction()?, |revision, row| {
            if let Some(hash) = self.hash_at(revision) {
                agrees &= hash == hash_of(row);
                shared = revision.main;
            }
            Ok(())
        })?;
        Ok(agrees.then_some(shared))
    }

    /// If all later rows are lost, the log's entries tell more than this commit.
    fn adds_to(&self, exact: &View) -> bool {
        let has_later_row = self.last_loose > exact.rev()
            || self.hashes.last().is_some_and(|(revision, _)| revision.main > exact.rev());
        let has_later_hole = self.holes.iter().any(|hole| hole.up_to.is_none_or(|up_to| up_to.main > exact.rev()));
        let is_later = self.commit.index().map_or(has_later_row, |index| index > exact.consistent_index());
        is_later && (has_later_row || !has_later_hole)
    }

    /// Whether the newest rows are lost.
    fn lacks_end(&self) -> bool {
        self.holes.iter().any(|hole| hole.up_to.is_none())
    }
}

fn put_of(found: &Found<'_>) -> Option<Head> {
    match *found {
        Found::Row(revision, row) if !is_tombstone(row) => {
            Some(Head { revision, kv: KeyValue::decode(row).ok()?, hash: hash_of(row) })
        }
        Found::Head(ref head) => Some(head.clone()),
        Found::Row(..) | Found::Hole(_) => None,
    }
}
