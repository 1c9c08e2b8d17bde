//! Writes, linearizable reads and keep-alives are answered as the [`Duty`] of their member demands.
//!
//! A request that was sent before its member had to serve is owed, too, unless the manual allows its loss. Clients may
//! give up before the bound of recovery, so that bound limits the time in which a member lets any of them wait in vain.

use std::collections::BTreeMap;
use std::ops::Range;

use lockstep_core::member::error::EtcdError;
use lockstep_core::sometimes;

use super::duties::{Duties, Duty};
use super::{HOPS, Scene};
use crate::check::{Objection, Seen, object};
use crate::facts::Fact;
use crate::health::LinkState;
use crate::history::Outcome;
use crate::knobs::DAWDLE_MOST_US;
use crate::network::HEALTHY_QUEUE_US;

/// These errors are no answers.
const UNAVAILABLE: [EtcdError; 3] = [EtcdError::Timeout, EtcdError::NoLeader, EtcdError::TooManyRequests];

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// By kind and number.
    open: BTreeMap<(Kind, u64), Open>,
    gaps: Gaps,
    /// The same, but a limit of Raft does not end a gap.
    limited_gaps: Gaps,
    /// The objection to such a gap, until it is taken.
    pub at_limit: Option<Objection>,
}

/// By member and kind: when a request first waited after the last answer, and for how long any have waited.
#[derive(Debug, Default)]
struct Gaps(BTreeMap<(u64, Kind), (u64, u64)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Write,
    Read,
    KeepAlive,
}

#[derive(Debug)]
struct Open {
    member: u64,
    sent_us: u64,
    /// A message may have been lost, which the member repeats after half an election timeout.
    is_repeated: bool,
    may_be_lost: bool,
}

impl Requests {
    pub(super) fn see(&mut self, seen: &Seen, scene: Scene) -> Result<(), Objection> {
        let Scene { now_us, cluster, duties, bounds } = scene;
        let kind = |is_read| if is_read { Kind::Read } else { Kind::Write };
        let open = |member| {
            // The fault may end before the next judgement.
            let (is_unserved, links) = (duties.of(member).duty < Duty::Serve, &cluster.health.links);
            let is_lossy =
                || links.iter().any(|((from, to), it)| *it == LinkState::Impaired && [from, to].contains(&&member));
            let may_be_lost = is_unserved && (!bounds.proposes_again(member) || is_lossy());
            Open { member, sent_us: now_us, is_repeated: is_unserved && !links.is_empty(), may_be_lost }
        };
        match seen {
            Seen::Asked { number, member, operation, .. } if operation.shows_progress() => {
                self.open.insert((kind(operation.is_read()), *number), open(*member));
            }
            Seen::RenewsAt { number, member, .. } => drop(self.open.insert((Kind::KeepAlive, *number), open(*member))),
            Seen::Renewed { number, .. } => self.answered((Kind::KeepAlive, *number), duties),
            Seen::Within { fact: Fact::RenewalFails { number, why }, .. } => {
                return self.failed((Kind::KeepAlive, *number), why, scene);
            }
            Seen::Within { fact: Fact::Throttled(number), .. } => {
                for kind in [Kind::Write, Kind::Read] {
                    self.open.remove(&(kind, *number));
                }
            }
            Seen::Answered { number, operation, outcome, .. } => {
                let request = (kind(operation.is_read()), *number);
                match outcome {
                    Outcome::Unknown { why } | Outcome::Refused { error: why }
                        if why != EtcdError::NoSpace.message() =>
                    {
                        return self.failed(request, why, scene);
                    }
                    _ => self.answered(request, duties),
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn judge(&mut self, passed_us: u64, scene: Scene) -> Result<(), Objection> {
        let Scene { now_us, cluster, duties, bounds } = scene;
        let lately_us = now_us.saturating_sub(bounds.election_us);
        let answer_us = bounds.answer_us + if cluster.late_until_us > lately_us { 4 * HEALTHY_QUEUE_US } else { 0 };
        // The end of a keep-alive without an answer is not shown.
        self.open.retain(|_, open| now_us <= open.sent_us + bounds.patience_us());
        let mut waiting = BTreeMap::new();
        for (&(kind, number), open) in &mut self.open {
            let Open { member, sent_us, .. } = *open;
            let owed = duties.of(member);
            if owed.serves_since_us == now_us {
                let is_detour_unsure = |peer| {
                    cluster.detour_changed_us + bounds.recovery_us > now_us.max(bounds.recovery_us)
                        || !cluster.reaches(member, peer)
                };
                let is_unsure = |&peer: &u64| {
                    cluster.health.link(member, peer) == LinkState::Impaired
                        || cluster.has_relayed(member, peer, lately_us) && is_detour_unsure(peer)
                };
                let has_plain_member = bounds.knobs.plain_member > 0;
                open.is_repeated |= !cluster.health.links.is_empty() || owed.duty == Duty::None;
                open.may_be_lost |= !cluster.is_healthy(member);
                open.may_be_lost |= match kind {
                    // A leader without the flag gets no write twice.
                    Kind::Write if has_plain_member && open.is_repeated => true,
                    Kind::Write => !bounds.proposes_again(member) || cluster.members.keys().any(is_unsure),
                    Kind::Read => false,
                    Kind::KeepAlive => open.is_repeated,
                };
            }
            let bound_us = answer_us
                + if open.is_repeated || bounds.knobs.plain_member > 0 { bounds.election_us / 2 } else { 0 }
                + if kind == Kind::Read { DAWDLE_MOST_US } else { 0 };
            if !open.may_be_lost && now_us > sent_us.max(owed.serves_since_us) + bound_us && owed.duty == Duty::Serve {
                let [since_ms, sent_ms, bound_ms] = [owed.serves_since_us, sent_us, bound_us].map(|us| us / 1_000);
                return kind.object(format!(
                    "member {member} has had a working leader since {since_ms} ms, but has not answered #{number}, \
                     which was sent at {sent_ms} ms; the bound is {bound_ms} ms"
                ));
            }
            // A lost request shows nothing about a member that serves again.
            if !open.may_be_lost || owed.duty < Duty::Serve {
                waiting.entry((member, kind)).or_insert(passed_us.min(now_us - sent_us));
            }
        }
        let is_too_long = |first_us: u64, sum_us: u64| {
            // If messages are often late, a few requests in a row may time out in a cluster that works.
            let is_proven = sum_us > bounds.recovery_us.min(2 * bounds.patience_us()) + answer_us;
            let is_patient = bounds.patience_us() > HOPS * bounds.knobs.hop_us();
            is_proven && is_patient && now_us > first_us + bounds.recovery_us + answer_us
        };
        let (span_us, obliged) = (now_us - passed_us..now_us, |member| duties.of(member).obliged_since_us);
        let recovers =
            |member| Some(duties.of(member)).filter(|it| it.duty > Duty::None).map(|it| it.recovers_since_us);
        self.at_limit = self.limited_gaps.extend(&waiting, &span_us, obliged, is_too_long).err();
        self.gaps.extend(&waiting, &span_us, recovers, is_too_long)
    }

    fn answered(&mut self, request: (Kind, u64), duties: &Duties) {
        let Some(open) = self.open.remove(&request) else { return };
        let (kind, owed) = (request.0, duties.of(open.member));
        self.gaps.0.remove(&(open.member, kind));
        self.limited_gaps.0.remove(&(open.member, kind));
        if owed.duty > Duty::None && !open.may_be_lost {
            sometimes!(kind == Kind::Write, "judged: write answered");
            sometimes!(kind == Kind::Read, "judged: read answered");
            sometimes!(kind == Kind::KeepAlive, "judged: keep-alive answered");
            sometimes!(kind == Kind::Write && open.sent_us < duties.campaign_us, "judged: write outlives its leader");
        }
    }

    /// Other errors than [`UNAVAILABLE`] prove nothing: a member may refuse a request without asking any other.
    fn failed(&mut self, request: (Kind, u64), error: &str, scene: Scene) -> Result<(), Objection> {
        let Scene { now_us, duties, bounds, .. } = scene;
        let Some(Open { member, sent_us, may_be_lost: false, .. }) = self.open.remove(&request) else { return Ok(()) };
        let owed = duties.of(member);
        let may_doubt = bounds.knobs.plain_member > 0 || owed.snapshot_until_us > sent_us;
        let is_early =
            error == EtcdError::Timeout.message() && !may_doubt && now_us < sent_us + bounds.patience_us() / 4;
        let is_settled = owed.serves_since_us + bounds.answer_us < sent_us && bounds.knobs.gate_bytes == 0;
        if owed.duty == Duty::Serve && (is_early || is_settled) && UNAVAILABLE.iter().any(|it| it.message() == error) {
            return request
                .0
                .object(format!("member {member} has a working leader, but tells #{} {error:?}", request.1));
        }
        Ok(())
    }
}

impl Gaps {
    /// `waiting` is what was waited within this span. `since_us` tells when the bound of a member began, if it has one.
    fn extend(
        &mut self,
        waiting: &BTreeMap<(u64, Kind), u64>,
        span_us: &Range<u64>,
        since_us: impl Fn(u64) -> Option<u64>,
        is_too_long: impl Fn(u64, u64) -> bool,
    ) -> Result<(), Objection> {
        self.0.retain(|(member, _), _| since_us(*member).is_some_and(|since_us| since_us < span_us.start));
        for (&(member, kind), waited_us) in waiting {
            let Some(since_us) = since_us(member) else { continue };
            let (first_us, sum_us) = self.0.entry((member, kind)).or_insert((span_us.end, 0));
            *sum_us += waited_us;
            if is_too_long(*first_us, *sum_us) {
                let [since_ms, gap_ms] = [since_us, span_us.end - *first_us].map(|us| us / 1_000);
                return kind.object(format!(
                    "member {member} has been in a healthy majority since {since_ms} ms, but has let its clients wait \
                     for {gap_ms} ms without one answer"
                ));
            }
        }
        Ok(())
    }
}

impl Kind {
    fn object(self, story: String) -> Result<(), Objection> {
        match self {
            Kind::Write => object("writes are not answered", story),
            Kind::Read => object("reads are not answered", story),
            Kind::KeepAlive => object("keep-alives are not answered", story),
        }
    }
}
