//! The revision that members give for a time, as for `undo --to-time`, is that of this time.
//!
//! It has no later write. If it counts as proven, a majority remembers it, and it has each write that any member had
//! applied 1.5 s earlier. A majority dates a revision only if one of its processes ran when the revision was written. A
//! clock that is not steady adds a second to both bounds. Times before the last change of the voters are judged by the
//! first rule only.

use lockstep_core::mvcc::read::Read;
use lockstep_core::sometimes;

use super::{Checker, Objection, PerMember, Seen, is_majority, object};
use crate::facts::Fact;
use crate::knobs::Knobs;

/// A member notices no shorter delay, in addition to its ticks, and no smaller jump of its clock.
const TOLERANCE_US: u64 = 500_000;

pub(super) struct Times {
    late_us: u64,
    /// Both bounds are wider by this.
    skew_us: u64,
    /// When any member has first shown a revision, in the order of both.
    shown: Vec<(u64, i64)>,
    booted_us: PerMember<u64>,
    /// The newest voters, with the index and the time at which they were first reported.
    voters: (Vec<u64>, u64, u64),
}

impl Times {
    pub(super) fn new(knobs: &Knobs) -> Times {
        let (shown, booted_us, voters) = Default::default();
        Times { late_us: 2 * TOLERANCE_US + 5_000 * knobs.heartbeat_ms, skew_us: 0, shown, booted_us, voters }
    }

    fn revision_at(&self, at_us: u64) -> i64 {
        self.shown[..self.shown.partition_point(|(shown_us, _)| *shown_us <= at_us)].last().map_or(0, |it| it.1)
    }

    fn judge(&self, at_us: u64, revision: i64, proven_by: &[u64]) -> Result<(), Objection> {
        let most = self.revision_at(at_us + 1_000 + self.skew_us);
        if revision > most {
            return object("a time has a later write", format!("at {at_us} µs it was {most}, not {revision}"));
        }
        let before_us = at_us.saturating_sub(self.late_us + self.skew_us);
        let is_proven = !proven_by.is_empty() && before_us > self.voters.2;
        if is_proven && !is_majority(proven_by, &self.voters.0) {
            return object("a minority proves a time", format!("members {proven_by:?} vouch for {revision}"));
        }
        let least = if is_proven { self.revision_at(before_us) } else { 0 };
        sometimes!(least > 0, "judged: revision at a time");
        if revision < least {
            let story = format!("members vouch for {revision} at {at_us} µs, but {least} was shown by {before_us} µs");
            return object("a time lacks an earlier write", story);
        }
        Ok(())
    }
}

impl Checker for Times {
    fn name(&self) -> &'static str {
        "times"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Booted { member, .. } => *self.booted_us.of(*member) = now_us,
            Seen::Published { view, .. } if view.rev() > self.revision_at(now_us) => {
                self.shown.push((now_us, view.rev()))
            }
            Seen::Members { index, membership, .. } if *index > self.voters.1 => {
                let voters = Vec::from_iter(membership.voters().map(|voter| voter.id));
                if voters != self.voters.0 {
                    self.voters = (voters, *index, now_us);
                }
            }
            Seen::Within { fact: Fact::ClockIsAltered, .. } => self.skew_us = 2 * TOLERANCE_US,
            Seen::Within { fact: Fact::RevisionAt { at_us, revision, proven_by }, .. } => {
                return self.judge(*at_us, *revision, proven_by);
            }
            Seen::Within { fact: Fact::Dated { revision, by }, .. } => {
                let first = self.shown.iter().find(|(_, shown)| shown >= revision);
                let written_us = first.map(|it| it.0).filter(|written_us| *written_us > self.voters.2);
                if written_us.is_some_and(|written_us| by.iter().all(|id| *self.booted_us.of(*id) > written_us)) {
                    let story = format!("members {by:?} date revision {revision}, but have started after it");
                    return object("a replay dates a write", story);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
