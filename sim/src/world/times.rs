//! Members date their revisions as servers do, and are asked what `undo`, `diff` and `history` ask.
//!
//! The clock that faults alter serves as the wall clock, and here it can go back. Of two answers of a member whose
//! clock has jumped, the commands take none unless they agree.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::doubts::{Claim, Doubts, Proof, Reading};
use lockstep_core::member::moments::{Moment, Moments};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;

use super::site::Site;
use crate::clock::Clock;
use crate::facts::Fact;

/// Members are asked about times that are so far apart, and about so many revisions.
const STEP_MS: usize = 170;
const REVISIONS: i64 = 20;

/// Of each member's newest process.
#[derive(Default)]
pub(super) struct Times(BTreeMap<u64, (Doubts, Moments)>);

impl Times {
    pub(super) fn boot(&mut self, site: &Site, id: u64) {
        let mut doubts = Doubts::new(read(site, id));
        doubts.replays(site.machines[&id].member.status().expect("it has booted").last_index);
        self.0.insert(id, (doubts, Moments::default()));
    }

    pub(super) fn publish(&mut self, site: &Site, id: u64, view: &View) {
        let Some((doubts, moments)) = self.0.get_mut(&id) else { return };
        let index = view.applied_index();
        moments.record(Moment { index, revision: view.rev(), unix_ms: doubts.date(index, || read(site, id)) });
    }

    pub(super) fn tick(&mut self, site: &Site, id: u64) {
        if let Some(((doubts, _), status)) = self.0.get_mut(&id).zip(site.machines[&id].member.status()) {
            let now = Instant(site.now_us / 1_000);
            doubts.tick(now, status, site.knobs.heartbeat_ms, site.knobs.request_timeout_ms);
        }
    }

    /// Asks the members that run, and shows the checkers what their claims prove.
    pub(super) fn ask(&mut self, site: &mut Site) {
        if site.machines.values().any(|machine| machine.clock.was_altered()) {
            site.tell(0, Fact::ClockIsAltered);
        }
        let voters = BTreeSet::from_iter(site.ids().into_iter().filter(|id| site.cluster.is_voter(*id)));
        let running = self.0.iter_mut().filter(|(id, _)| site.is_up(**id));
        let now_ms = true_unix_ms(site.now_us / 1_000);
        let asked = Vec::from_iter(running.map(|(id, (doubts, moments))| {
            let ahead_ms = doubts.unix_ms(|| read(site, *id)) as i64 - now_ms;
            (*id, &*doubts, &*moments, ahead_ms)
        }));
        for at_ms in (0..site.now_us / 1_000).step_by(STEP_MS) {
            let claims = Vec::from_iter(asked.iter().filter_map(|&(id, doubts, moments, ahead_ms)| {
                let at = doubts.at_time(moments, true_unix_ms(at_ms) + ahead_ms);
                let is_clear =
                    !doubts.has_jumped() || doubts.at_time(moments, true_unix_ms(at_ms)).revision == at.steady;
                let value = at.steady.filter(|_| is_clear)?;
                Some(Claim { id, value, was_current: at.was_current, had_backlog: at.had_backlog })
            }));
            if let Some(revision) = claims.iter().map(|claim| claim.value).max() {
                let is_proven = Proof::of(&claims, &voters) == Proof::Majority;
                let proven_by = &Vec::from_iter(claims.iter().map(|claim| claim.id).filter(|_| is_proven));
                site.tell(0, Fact::RevisionAt { at_us: at_ms * 1_000, revision, proven_by });
            }
        }
        let newest = asked.iter().filter_map(|it| it.2.after(0).last()).map(|moment| moment.revision).max();
        for revision in (1..=REVISIONS).filter_map(|nth| Some(newest? * nth / REVISIONS)) {
            let knows = asked.iter().filter(|(_, doubts, moments, _)| doubts.moment_of(moments, revision).is_some());
            let claims =
                Vec::from_iter(knows.map(|it| Claim { id: it.0, value: 0, was_current: false, had_backlog: false }));
            if Proof::of(&claims, &voters) == Proof::Majority {
                site.tell(0, Fact::Dated { revision, by: &Vec::from_iter(claims.iter().map(|claim| claim.id)) });
            }
        }
    }
}

fn true_unix_ms(at_ms: u64) -> i64 {
    Clock::new().now(at_ms * 1_000).0 as i64
}

fn read(site: &Site, id: u64) -> Reading {
    Reading { unix_ms: site.machines[&id].clock.wall_ms(site.now_us), now: Instant(site.now_us / 1_000) }
}
