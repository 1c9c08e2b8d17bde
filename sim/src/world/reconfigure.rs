//! Collects the facts for the core's [`Checks`] before a membership change, in runs with the knob `strict_reconfig`.
//!
//! Two members are connected while both run and neither link between them is cut. The connections are polled.

use std::collections::BTreeMap;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::reconfigure::{Change, Checks, Readiness};

use super::events::What;
use super::site::Site;
use crate::facts::{ChangeCheck, Fact};
use crate::fault::change;

const POLL_US: u64 = 100_000;

/// For each ordered pair of connected members: the boots that are connected, and since when they are.
#[derive(Default)]
pub(super) struct Connections {
    pairs: BTreeMap<(u64, u64), ((u64, u64), u64)>,
}

impl Connections {
    pub(super) fn poll_connections(&mut self, site: &mut Site) {
        // Strict runs refuse most learners, so changes are tried in the other runs with spares, too.
        if site.knobs.strict_reconfig > 0 || site.knobs.spares > 0 && site.knobs.publish > 0 {
            self.note_connections(site);
            self.try_change(site);
            for leader in site.leaders() {
                let learners = self.checks(site, leader).map(|it| it.learners_to_promote()).unwrap_or_default();
                learners.into_iter().for_each(|id| site.judge_promotion(id, "--auto-promote-learners"));
            }
            site.after(POLL_US, 0, 0, What::PollConnections);
        }
    }

    /// Whether the member `by` proposes this change.
    pub(super) fn check_change(&mut self, site: &mut Site, by: u64, change: &Change) -> Result<(), EtcdError> {
        if site.knobs.strict_reconfig == 0 {
            return Ok(());
        }
        self.note_connections(site);
        self.judge(site, by, change)
    }

    fn judge(&self, site: &mut Site, by: u64, change: &Change) -> Result<(), EtcdError> {
        let Some(checks) = self.checks(site, by) else { return Ok(()) };
        let mut progress = None;
        let change = match *change {
            Change::Promote { id, .. } => {
                let leader = Some(checks.leader).filter(|leader| *leader == by || site.can_ask(by, *leader));
                let leader = leader.and_then(|leader| self.checks(site, leader)).ok_or(EtcdError::Timeout)?;
                let known = site.machines[&leader.local].member.progress(id);
                progress =
                    leader.membership.learners().any(|learner| learner.id == id).then(|| known.unwrap_or((0, 1)));
                // The simulated progress is never outdated, so there is no reason to wait.
                match leader.readiness(id, known, u64::MAX) {
                    Readiness::NotLeader => return Err(EtcdError::Timeout),
                    readiness => &Change::Promote { id, is_ready: readiness == Readiness::Ready },
                }
            }
            _ => change,
        };
        let verdict = checks.change(change).map_err(|refusal| refusal.error);
        let (membership, connected_ms) = (checks.membership.clone(), checks.connected_ms);
        site.tell(by, Fact::Change(&ChangeCheck { change, membership, connected_ms, progress, verdict }));
        verdict
    }

    /// Has one member judge changes that are never proposed. Real changes are too rare to meet each state.
    fn try_change(&self, site: &mut Site) {
        use change::What::{Add, Learner, Promote, Remove};
        let (members, turn) = (site.members(), (site.now_us / POLL_US) as usize);
        let nth = |nth: usize| members.get(nth % members.len().max(1)).copied();
        let (Some(by), Some(member)) = (nth(turn / 7), nth(turn / 4)) else { return };
        let learner = members.iter().find(|id| !site.cluster.is_voter(**id)).map(|id| (Promote, *id));
        for (what, member) in learner.into_iter().chain([([Add, Learner, Remove, Promote][turn % 4], member)]) {
            let _ = self.judge(site, by, &change::Change { what, member }.request());
        }
    }

    /// What a member knows; `None` if it is down.
    fn checks<'a>(&self, site: &'a Site, id: u64) -> Option<Checks<'a>> {
        let member = &site.machines.get(&id)?.member;
        let peers = self.pairs.range((id, 0)..=(id, u64::MAX));
        Some(Checks {
            local: id,
            leader: member.status()?.leader,
            membership: member.membership()?,
            connected_ms: peers.map(|((_, peer), (_, since_us))| (*peer, (site.now_us - since_us) / 1_000)).collect(),
            strict: true,
        })
    }

    fn note_connections(&mut self, site: &mut Site) {
        let before = std::mem::take(&mut self.pairs);
        let running: Vec<u64> = site.ids().into_iter().filter(|id| site.is_running(*id)).collect();
        for (one, other) in running.iter().flat_map(|one| running.iter().map(move |other| (*one, *other))) {
            if one == other || site.network.is_cut(one, other) || site.network.is_cut(other, one) {
                continue;
            }
            let boots = (site.boot_of(one), site.boot_of(other));
            let lasting = before.get(&(one, other)).filter(|(connected, _)| *connected == boots);
            self.pairs.insert((one, other), lasting.copied().unwrap_or((boots, site.now_us)));
        }
    }
}
