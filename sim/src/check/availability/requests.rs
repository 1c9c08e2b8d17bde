//! A member that is obliged to serve answers writes, linearizable reads and keep-alives.
//!
//! A single request may be lost at any change of the leader, and clients give up long before the bound. So the rule is
//! about gaps: a member must not leave all requests of one kind unanswered that it receives during the bound.

use std::collections::BTreeMap;

use lockstep_core::member::error::EtcdError;

use super::Bounds;
use super::majority::Majorities;
use crate::check::{Objection, Seen};
use crate::history::Outcome;

/// A gap consists of at least this many unanswered requests.
const LEAST_UNANSWERED: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The member and the time of each open request, by its kind and number.
    open: BTreeMap<(Kind, u64), (u64, u64)>,
    gaps: BTreeMap<(u64, Kind), Gap>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Write,
    Read,
    KeepAlive,
}

/// What a member has done with requests of one kind since its last answer to one.
#[derive(Debug, Default)]
struct Gap {
    answered_us: u64,
    /// For each unanswered request: when it was sent, and how long its client has waited.
    unanswered: Vec<(u64, u64)>,
}

impl Requests {
    pub(super) fn see(&mut self, now_us: u64, seen: &Seen, bounds: &Bounds) {
        let kind = |is_read| if is_read { Kind::Read } else { Kind::Write };
        match seen {
            Seen::Asked { number, member, operation, .. } if operation.shows_progress() => {
                self.open.insert((kind(operation.is_read()), *number), (*member, now_us));
            }
            Seen::Answered { number, operation, outcome, .. } => {
                let request = (kind(operation.is_read()), *number);
                match outcome {
                    Outcome::Unknown { why: error } | Outcome::Refused { error }
                        if error == EtcdError::NoSpace.message() =>
                    {
                        self.answered(now_us, request);
                    }
                    Outcome::Unknown { .. } => self.unanswered(now_us, request, bounds.round_trip_us),
                    Outcome::Refused { error } if error == EtcdError::TooManyRequests.message() => {
                        self.unanswered(now_us, request, 0);
                    }
                    // A member may refuse a request without asking any other, so this proves nothing.
                    Outcome::Refused { .. } => drop(self.open.remove(&request)),
                    _ => self.answered(now_us, request),
                }
            }
            Seen::RenewsAt { number, member, .. } => {
                self.open.insert((Kind::KeepAlive, *number), (*member, now_us));
            }
            Seen::Renewed { number, .. } => self.answered(now_us, (Kind::KeepAlive, *number)),
            _ => {}
        }
    }

    pub(super) fn judge(&mut self, now_us: u64, majorities: &Majorities, bounds: &Bounds) -> Result<(), Objection> {
        let keep_alives = self.open.range((Kind::KeepAlive, 0)..);
        let given_up = keep_alives.filter(|(_, (_, sent_us))| sent_us + bounds.patience_us < now_us);
        for (request, (_, sent_us)) in given_up.map(|(request, open)| (*request, *open)).collect::<Vec<_>>() {
            self.unanswered(sent_us + bounds.patience_us, request, bounds.round_trip_us);
        }
        for ((member, kind), gap) in &self.gaps {
            if gap.too_long(0, bounds).is_none() {
                continue;
            }
            let Some(since_us) = majorities.obliged_since_us(*member) else { continue };
            let Some((count, first_us, last_us)) = gap.too_long(since_us, bounds) else { continue };
            let (place, requests) = match kind {
                Kind::Write => ("writes are not answered", "writes"),
                Kind::Read => ("reads are not answered", "linearizable reads"),
                Kind::KeepAlive => ("keep-alives are not answered", "keep-alives"),
            };
            let story = format!(
                "member {member} has been in a healthy majority since {} ms, but has answered none of the {count} \
                 {requests} that it received from {} ms to {} ms; the bound is {} ms",
                since_us / 1_000,
                first_us / 1_000,
                last_us / 1_000,
                bounds.recovery_us / 1_000
            );
            return Err(Objection::new(place, story));
        }
        Ok(())
    }

    fn answered(&mut self, now_us: u64, request: (Kind, u64)) {
        if let Some((member, _)) = self.open.remove(&request) {
            self.gaps.insert((member, request.0), Gap { answered_us: now_us, unanswered: Vec::new() });
        }
    }

    /// The request counts only if its client has waited for `least_us`.
    fn unanswered(&mut self, now_us: u64, request: (Kind, u64), least_us: u64) {
        let Some((member, sent_us)) = self.open.remove(&request) else { return };
        let gap = self.gaps.entry((member, request.0)).or_default();
        if sent_us >= gap.answered_us && now_us - sent_us >= least_us {
            gap.unanswered.push((sent_us, now_us - sent_us));
        }
    }
}

impl Gap {
    /// If the requests from `since_us` on exceed the bound: their number, and the times of the first and the last.
    fn too_long(&self, since_us: u64, bounds: &Bounds) -> Option<(usize, u64, u64)> {
        let counted = || self.unanswered.iter().filter(|(sent_us, _)| *sent_us >= since_us);
        let (first_us, last_us) = (counted().min()?.0, counted().max()?.0);
        // If messages are often late, a few requests in a row may time out in a cluster that works.
        let waited_us: u64 = counted().map(|(_, waited_us)| bounds.round_trip_us.max(*waited_us)).sum();
        let is_proven = counted().count() >= LEAST_UNANSWERED && waited_us >= bounds.worst_round_trip_us;
        (is_proven && last_us - first_us > bounds.recovery_us).then(|| (counted().count(), first_us, last_us))
    }
}
