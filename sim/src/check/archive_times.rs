//! A restore by time gives the state of that time, or refuses for a cause.
//!
//! The state has no entry that was first applied later. It has the next write if that write's own leader had applied it
//! by then. A refusal needs a change of leader, a wrong clock or a lost object.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::archive::catalog::{self, Contents};
use lockstep_core::member::archive::times::{self, Located};
use lockstep_core::member::raft::Role;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::sometimes;

use super::contents::revisions;
use super::digest::Digest;
use super::{Checker, Objection, PerMember, Seen, object};
use crate::bucket::{EPOCH_MS, MemBucket, unix_ms};
use crate::facts::{ArchiverFact, Fact};

/// So many times are looked up in each timeline, whenever the bucket is shown.
const SAMPLES: u64 = 16;
/// A deposed leader may date its last entries after those of its successor, which then get this date, too.
const SKEW_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct ArchiveTimes {
    is_harmed: bool,
    /// By term.
    leaders: BTreeMap<u64, u64>,
    /// The last view of each process.
    last: PerMember<Published>,
    /// By index. The time is the first at which any member had reached this index.
    published: BTreeMap<u64, Published>,
    /// By revision: when the leader of its term applied it.
    written_ms: BTreeMap<i64, u64>,
    /// When a member applied entries of a term that had a successor.
    overlaps_ms: BTreeSet<u64>,
}

#[derive(Clone, Copy, Default)]
struct Published {
    term: u64,
    revision: i64,
    unix_ms: u64,
}

impl ArchiveTimes {
    fn take(&mut self, unix_ms: u64, member: u64, view: &View) {
        let new = Published { term: view.term(), revision: view.rev(), unix_ms };
        let first_ms = self.published.range(view.applied_index()..).next().map_or(unix_ms, |(_, it)| it.unix_ms);
        self.published.insert(view.applied_index(), Published { unix_ms: first_ms, ..new });
        if self.leaders.keys().next_back() > Some(&new.term) {
            self.overlaps_ms.insert(unix_ms);
        }
        let old = std::mem::replace(self.last.of(member), new);
        if old.term == new.term && self.leaders.get(&new.term) == Some(&member) {
            for revision in revisions(view, old.revision + 1) {
                self.written_ms.entry(revision).or_insert(unix_ms);
            }
        }
    }

    fn check(&self, now_ms: u64, bucket: &MemBucket, contents: &Contents) -> Result<(), Objection> {
        let Some((first, last)) = contents.stretches.first().zip(contents.stretches.last()) else { return Ok(()) };
        let (from_ms, to_ms) = (first.from().unix_ms, last.to.unix_ms);
        // A wrong clock shows only beside a correct one.
        if ![from_ms, to_ms].iter().all(|time_ms| (EPOCH_MS..=now_ms).contains(time_ms)) {
            return Ok(());
        }
        for sample in 0..SAMPLES {
            let time_ms = from_ms + Digest::new().number(now_ms).number(sample).finish() % (now_ms - from_ms + 1);
            let located = times::locate(bucket, contents, time_ms);
            let has_cause = match located {
                Ok(Located::At(index)) => {
                    sometimes!("archive vouched for a time");
                    self.compare(time_ms, index)?;
                    continue;
                }
                Ok(Located::After(before) | Located::Twice(before, _)) => {
                    sometimes!("archive refused a time");
                    self.published.get(&before.index).map(|it| &it.term) < self.leaders.keys().next_back()
                }
                Ok(Located::Outside) => {
                    !contents.stretches.iter().any(|it| (it.from().unix_ms..=it.to.unix_ms).contains(&time_ms))
                }
                Err(_) => bucket.is_overtaken(&first.snapshots[0].name(contents.timeline.number)),
            };
            if !has_cause && !self.is_harmed {
                return object("time is refused without a cause", format!("{time_ms} ms gives {located:?}"));
            }
        }
        Ok(())
    }

    fn compare(&self, time_ms: u64, index: u64) -> Result<(), Objection> {
        let Some(state) = self.published.get(&index).filter(|state| state.unix_ms <= time_ms) else {
            return object("restored state is too new", format!("no member had entry {index} at {time_ms} ms"));
        };
        let is_skewed = self.overlaps_ms.range(time_ms..=time_ms + SKEW_MS).next().is_some();
        let skew_ms = if is_skewed { SKEW_MS } else { 0 };
        match self.written_ms.get(&(state.revision + 1)).filter(|next_ms| **next_ms + skew_ms < time_ms) {
            None => Ok(()),
            Some(next_ms) => {
                let story = format!("{time_ms} ms is restored up to entry {index}, without a write of {next_ms} ms");
                object("restored state is too old", story)
            }
        }
    }
}

impl Checker for ArchiveTimes {
    fn name(&self) -> &'static str {
        "archive-times"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Stepped { status, .. } if status.role == Role::Leader => {
                self.leaders.insert(status.term, status.id);
            }
            Seen::Ended { member } => *self.last.of(*member) = Published::default(),
            Seen::Published { member, view } => self.take(unix_ms(now_us), *member, view),
            Seen::Within { fact: Fact::Archiver(ArchiverFact::Lost(_) | ArchiverFact::Misdates), .. } => {
                self.is_harmed = true;
            }
            // `archive` objects to a timeline that cannot be read.
            Seen::Bucket { bucket, .. } => {
                let numbers = catalog::timelines(*bucket).unwrap_or_default();
                for contents in numbers.into_iter().flat_map(|number| Contents::read(*bucket, number)) {
                    self.check(unix_ms(now_us), bucket, &contents)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}
