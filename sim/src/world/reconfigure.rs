//! Proposes changes of the membership. With the knob `strict_reconfig`, the core's [`Checks`] come first.

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::reconfigure::{Change, Checks, Readiness};
use lockstep_core::member::membership::replica;

use super::events::What;
use super::site::Site;
use crate::facts::{ChangeCheck, Fact};
use crate::fault::change;

const POLL_US: u64 = 100_000;

impl Site {
    /// Returns the ID of the request.
    pub(super) fn propose(&mut self, by: u64, change: &Change, is_replica: bool) -> Result<u64, EtcdError> {
        if self.knobs.strict_reconfig > 0
            && let Err(error) = self.judge_change(by, change)
        {
            self.say(&format!("{by:x} refuses the change: {}", error.message()));
            return Err(error);
        }
        let (mut entry, expires) = (change.to_conf_change(), self.expires_at(by));
        if is_replica && matches!(change, Change::Add { .. }) {
            replica::mark(&mut entry);
        }
        self.say(&format!("{by:x} proposes {:?} {:x}", entry.r#type(), entry.node_id()));
        let request = self.machine(by).member.propose_conf_change(entry, expires).ok_or(EtcdError::Timeout)?;
        if let Change::Remove { id } | Change::Vacate { id } = change {
            self.tell(by, Fact::RemovalProposed(*id));
        }
        self.wake(by);
        Ok(request)
    }

    /// The machine of this learner's leader, if that would promote it now.
    pub(super) fn promoter(&self, at: u64) -> Option<u64> {
        let (id, by) = self.running(at).map(|it| (it.local.member_id, self.home_of(it.status().leader)))?;
        let progress = self.reach(at, by).filter(|leader| leader.streams.contains_key(&id))?.member.progress(id);
        (self.checks(by)?.readiness(id, progress, u64::MAX) == Readiness::Ready).then_some(by)
    }

    /// Has members judge changes that are never proposed. Real changes are too rare to meet each state.
    pub(super) fn try_changes(&mut self) {
        use change::What::{Add, Learner, Promote, Remove};
        // Strict runs refuse most learners, so changes are tried in the other runs with spares, too.
        if self.knobs.strict_reconfig == 0 && (self.knobs.spares == 0 || self.knobs.publish == 0) {
            return;
        }
        self.after(POLL_US, 0, 0, What::TryChanges);
        for leader in self.leaders() {
            let checks = self.checks(leader).map(|checks| Checks { strict: true, ..checks });
            let learners = checks.map(|it| it.learners_to_promote()).unwrap_or_default();
            learners.into_iter().for_each(|id| self.judge_promotion(id, "--auto-promote-learners"));
        }
        let (members, turn) = (self.members(), (self.now_us / POLL_US) as usize);
        let nth = |nth: usize| members.get(nth % members.len().max(1)).copied();
        let (Some(by), Some(member)) = (nth(turn / 7), nth(turn / 4)) else { return };
        let learner = members.iter().find(|id| !self.cluster.is_voter(**id)).map(|id| (Promote, *id));
        for (what, member) in learner.into_iter().chain([([Add, Learner, Remove, Promote][turn % 4], member)]) {
            let _ = self.judge_change(by, &change::Change { what, member }.request());
        }
    }

    /// What a member knows; `None` if it is down.
    pub(super) fn checks(&self, at: u64) -> Option<Checks<'_>> {
        let running = self.running(at)?;
        Some(Checks {
            local: running.local.member_id,
            leader: running.status().leader,
            membership: running.membership(),
            connected_ms: self.connected_ms(at),
            strict: self.knobs.strict_reconfig > 0,
        })
    }

    fn judge_change(&mut self, by: u64, change: &Change) -> Result<(), EtcdError> {
        let Some(checks) = self.checks(by).map(|checks| Checks { strict: true, ..checks }) else { return Ok(()) };
        let mut progress = None;
        let change = match *change {
            Change::Promote { id, .. } => {
                let at = Some(self.home_of(checks.leader)).filter(|at| *at == by || self.can_ask(by, *at));
                let (at, leader) = at.zip(at.and_then(|at| self.checks(at))).ok_or(EtcdError::Timeout)?;
                let known = self.machines[&at].member.progress(id);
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
        self.tell(by, Fact::Change(&ChangeCheck { change, membership, connected_ms, progress, verdict }));
        verdict
    }
}
