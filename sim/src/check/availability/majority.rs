//! Decides since when a member has been obliged to serve.
//!
//! A member is obliged while it belongs to a healthy majority: voters that are all healthy, that all reach each other
//! by healthy links, and that are a majority in the membership of each of them. The other members may be in any
//! state. If members relay, a link that is cut counts as healthy while a third member bridges it. The time begins anew
//!
//! * when a fault of the leader or of one of its links begins or ends, because recovery from it begins then. While
//!   there is no leader, any fault counts;
//! * as long as a limit of Raft applies (`docs/internals/fault-model.md`): a leader works, but has no healthy links
//!   to this member or to a majority; it keeps its quorum, but is cut from the healthy majority that could replace it;
//!   or it runs with a wrong clock or a damaged disk.

use std::collections::BTreeMap;

use lockstep_core::member::raft::{Role, Status};

use crate::check::voters::Newest;
use crate::check::{Seen, is_majority};
use crate::health::{Condition, Health, LinkState};
use crate::knobs::Knobs;

#[derive(Debug)]
pub(super) struct Majorities {
    health: Health,
    cluster: Newest,
    /// Whether some members relay, and whether all do.
    some_relay: bool,
    all_relay: bool,
    /// When the state of any member or link, or the voters of a member, changed last.
    changed_us: u64,
    /// The members that run, and have made a step.
    members: BTreeMap<u64, Member>,
    /// When the state of each link changed last.
    link_changed_us: BTreeMap<(u64, u64), u64>,
    /// When the last fault began or ended that concerned the leadership.
    disturbed_us: u64,
    /// The same, without stalls and without changes of members that do not lead.
    leader_failed_us: u64,
}

#[derive(Debug, Default)]
struct Member {
    status: Status,
    voters: Vec<u64>,
    /// When the member's condition or its `voters` changed last.
    changed_us: u64,
    /// When a limit of Raft last applied to this member.
    excused_us: u64,
}

impl Majorities {
    pub(super) fn new(knobs: &Knobs) -> Majorities {
        Majorities {
            health: Health::default(),
            cluster: Newest::initial(knobs.members),
            some_relay: knobs.relay > 0,
            all_relay: knobs.relay > 0 && knobs.plain_member == 0,
            changed_us: 0,
            members: BTreeMap::new(),
            link_changed_us: BTreeMap::new(),
            disturbed_us: 0,
            leader_failed_us: 0,
        }
    }

    pub(super) fn see(&mut self, now_us: u64, seen: &Seen) {
        self.cluster.see(seen);
        match seen {
            Seen::Health(health) => self.health_changed(now_us, health),
            Seen::Stepped { status, voters } => self.stepped(now_us, status, voters),
            Seen::Ended { member } => {
                self.fault_changed(now_us, &[*member], false);
                self.members.remove(member);
            }
            _ => {}
        }
    }

    /// Since when this member has been obliged to serve; `None` if it is not obliged now.
    pub(super) fn obliged_since_us(&self, id: u64) -> Option<u64> {
        let since_us = self.disturbed_us.max(self.members.get(&id)?.excused_us);
        Some(since_us.max(self.healthy_since_us(id)?))
    }

    /// Like [`Majorities::obliged_since_us`], but stalls do not restart the time.
    pub(super) fn obliged_through_stalls_since_us(&self, id: u64) -> Option<u64> {
        let since_us = self.leader_failed_us.max(self.members.get(&id)?.excused_us);
        Some(since_us.max(self.healthy_since_us(id)?))
    }

    /// Since when any member has been obliged to serve.
    pub(super) fn any_obliged_since_us(&self) -> Option<u64> {
        self.members.keys().filter_map(|id| self.obliged_since_us(*id)).min()
    }

    /// The leader of the newest term.
    pub(super) fn leader(&self) -> Option<&Status> {
        self.statuses().filter(|status| status.role == Role::Leader).max_by_key(|status| status.term)
    }

    pub(super) fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.members.values().map(|member| &member.status)
    }

    pub(super) fn health(&self) -> &Health {
        &self.health
    }

    pub(super) fn is_newest(&self, voters: &[u64]) -> bool {
        voters.len() == self.cluster.voters.len() && voters.iter().all(|id| self.cluster.voters.contains(id))
    }

    /// Since when the oldest healthy majority with this member has existed.
    fn healthy_since_us(&self, id: u64) -> Option<u64> {
        let voters: Vec<u64> = self.cluster.voters.iter().copied().collect();
        let is_healthy = |id: &u64| self.health.of(*id) == Condition::Healthy && self.members.contains_key(id);
        let healthy: Vec<u64> = voters.iter().copied().filter(is_healthy).collect();
        let subset = |bits: u32| (0..healthy.len()).filter(|at| bits >> at & 1 == 1).map(|at| healthy[at]).collect();
        let subsets = (0..1 << healthy.len()).map(subset);
        let majorities = subsets.filter(|some: &Vec<u64>| some.contains(&id) && is_majority(some, &voters));
        majorities.filter_map(|some| self.together_since_us(&some)).min()
    }

    fn together_since_us(&self, some: &[u64]) -> Option<u64> {
        let mut since_us = 0;
        for id in some {
            let member = &self.members[id];
            if !member.voters.contains(id) || !is_majority(some, &member.voters) {
                return None;
            }
            since_us = since_us.max(member.changed_us);
            for to in some {
                if self.is_bridged(*id, *to) {
                    since_us = since_us.max(self.changed_us);
                } else if self.health.link(*id, *to) != LinkState::Healthy {
                    return None;
                }
                since_us = since_us.max(self.link_changed_us.get(&(*id, *to)).copied().unwrap_or(0));
            }
        }
        Some(since_us)
    }

    /// Whether no message passes between two members, in one direction at least.
    fn is_cut(&self, one: u64, other: u64) -> bool {
        self.health.link(one, other) == LinkState::Cut || self.health.link(other, one) == LinkState::Cut
    }

    /// The running members whose links to these two are not cut.
    fn between(&self, one: u64, other: u64) -> impl Iterator<Item = (&u64, &Member)> {
        let ends = [one, other];
        self.members.iter().filter(move |(via, _)| ends.iter().all(|end| end != *via && !self.is_cut(*end, **via)))
    }

    /// Whether the link between two members is cut, and each detour that they could choose is sound.
    fn is_bridged(&self, one: u64, other: u64) -> bool {
        let is_sound = |(via, member): (&u64, &Member)| {
            self.health.of(*via) != Condition::Faulty
                && self.is_newest(&member.voters)
                && self.cluster.present().any(|id| id == *via)
                && [one, other].iter().all(|end| self.health.connects(*end, *via) && member.voters.contains(end))
        };
        let is_known = |end: &u64| self.members.get(end).is_some_and(|member| self.is_newest(&member.voters));
        self.all_relay
            && self.is_cut(one, other)
            && [one, other].iter().all(is_known)
            && self.between(one, other).any(|(via, _)| self.cluster.voters.contains(via))
            && self.between(one, other).all(is_sound)
    }

    fn health_changed(&mut self, now_us: u64, new: &Health) {
        let old = std::mem::replace(&mut self.health, new.clone());
        for id in old.members.keys().chain(new.members.keys()).filter(|id| old.of(**id) != new.of(**id)) {
            let is_stall = old.of(*id).max(new.of(*id)) == Condition::Stalled;
            self.fault_changed(now_us, &[*id], is_stall);
            self.members.entry(*id).and_modify(|member| member.changed_us = now_us);
        }
        for &(from, to) in old.links.keys().chain(new.links.keys()) {
            if old.link(from, to) != new.link(from, to) {
                self.fault_changed(now_us, &[from, to], false);
                self.link_changed_us.insert((from, to), now_us);
            }
        }
    }

    fn fault_changed(&mut self, now_us: u64, ids: &[u64], is_stall: bool) {
        self.changed_us = now_us;
        let leads = |status: &Status| status.role == Role::Leader && ids.contains(&status.id);
        // Any member or link may be a part of the leader's detours.
        let has_detours = |status: &Status| {
            self.some_relay && status.role == Role::Leader && self.members.keys().any(|id| self.is_cut(status.id, *id))
        };
        if self.leader().is_none() || self.statuses().any(|status| leads(status) || has_detours(status)) {
            self.disturbed_us = now_us;
            self.leader_failed_us = if is_stall { self.leader_failed_us } else { now_us };
        }
    }

    fn stepped(&mut self, now_us: u64, status: &Status, voters: &[u64]) {
        let member =
            self.members.entry(status.id).or_insert_with(|| Member { changed_us: now_us, ..Member::default() });
        let before = std::mem::replace(&mut member.status, *status);
        if member.voters != voters {
            (member.voters, member.changed_us) = (voters.to_vec(), now_us);
            self.fault_changed(now_us, &[status.id], false);
        }
        if status.role != Role::Leader {
            return;
        }
        let (health, leader) = (&self.health, status.id);
        let are_majority = |is: &dyn Fn(u64) -> bool| 2 * voters.iter().filter(|id| is(**id)).count() > voters.len();
        let connects = |id| health.connects(leader, id) || self.is_bridged(leader, id);
        let is_heard = |id| !self.is_cut(leader, id) || self.is_bridged(leader, id);
        let may_be_heard = |id| is_heard(id) || (self.some_relay && self.between(leader, id).next().is_some());
        let works =
            status.commit > before.commit || (status.commit == status.last_index && are_majority(&may_be_heard));
        let is_faulty = health.of(leader) == Condition::Faulty;
        let has_majority = are_majority(&|id| health.of(id) == Condition::Healthy && connects(id));
        let sees_successors = are_majority(&|id| id != leader && health.of(id) == Condition::Healthy && is_heard(id));
        let is_blind = !has_majority && !sees_successors && are_majority(&may_be_heard);
        let is_excused = |id: &u64| is_faulty || is_blind || (works && !(has_majority && connects(*id)));
        for id in Vec::from_iter(self.members.keys().copied().filter(is_excused)) {
            self.members.entry(id).and_modify(|member| member.excused_us = now_us);
        }
    }
}
