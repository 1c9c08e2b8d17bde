//! Collects the facts for the core's [`Checks`] before a membership change, in runs with the knob `strict_reconfig`.
//!
//! Two members are connected while both run and neither link between them is cut. The connections are polled.

use std::collections::BTreeMap;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::reconfigure::{Change, Checks, Readiness};

use super::{What, World};

const POLL_US: u64 = 100_000;

/// For each ordered pair of connected members: the boots that are connected, and since when they are.
pub(super) type Connections = BTreeMap<(u64, u64), ((u64, u64), u64)>;

impl World {
    pub(super) fn poll_connections(&mut self) {
        if self.knobs.strict_reconfig > 0 {
            self.note_connections();
            self.after(POLL_US, 0, 0, What::PollConnections);
        }
    }

    /// Whether the member `by` proposes this change.
    pub(super) fn check_change(&mut self, by: u64, change: &Change) -> Result<(), EtcdError> {
        if self.knobs.strict_reconfig == 0 {
            return Ok(());
        }
        self.note_connections();
        let Some(checks) = self.checks(by) else { return Ok(()) };
        let change = match *change {
            Change::Promote { id, .. } => {
                let leader = Some(checks.leader).filter(|leader| *leader == by || self.can_ask(by, *leader));
                let leader = leader.and_then(|leader| self.checks(leader)).ok_or(EtcdError::Timeout)?;
                // The simulated progress is never outdated, so there is no reason to wait.
                match leader.readiness(id, self.machines[&leader.local].member.progress(id), u64::MAX) {
                    Readiness::NotLeader => return Err(EtcdError::Timeout),
                    readiness => &Change::Promote { id, is_ready: readiness == Readiness::Ready },
                }
            }
            _ => change,
        };
        checks.change(change).map_err(|refusal| refusal.error)
    }

    /// What a member knows; `None` if it is down.
    fn checks(&self, id: u64) -> Option<Checks<'_>> {
        let member = &self.machines.get(&id)?.member;
        let peers = self.connections.range((id, 0)..=(id, u64::MAX));
        Some(Checks {
            local: id,
            leader: member.status()?.leader,
            membership: member.membership()?,
            connected_ms: peers.map(|((_, peer), (_, since_us))| (*peer, (self.now_us - since_us) / 1_000)).collect(),
            strict: self.knobs.strict_reconfig > 0,
        })
    }

    fn note_connections(&mut self) {
        let before = std::mem::take(&mut self.connections);
        let running: Vec<u64> = self.ids().into_iter().filter(|id| self.is_running(*id)).collect();
        for (one, other) in running.iter().flat_map(|one| running.iter().map(move |other| (*one, *other))) {
            if one == other || self.network.is_cut(one, other) || self.network.is_cut(other, one) {
                continue;
            }
            let boots = (self.boot_of(one), self.boot_of(other));
            let lasting = before.get(&(one, other)).filter(|(connected, _)| *connected == boots);
            self.connections.insert((one, other), lasting.copied().unwrap_or((boots, self.now_us)));
        }
    }
}
