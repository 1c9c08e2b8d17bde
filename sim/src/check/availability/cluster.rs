//! The state of members and links, and who belongs to a healthy majority.
//!
//! A healthy majority consists of voters that are all healthy, that all reach each other, and that are a majority in
//! the membership of each of them. If members relay, a link that is cut counts while a third member bridges it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use lockstep_core::member::raft::{Role, Status};

use crate::check::voters::Newest;
use crate::check::{Seen, is_majority};
use crate::facts::Fact;
use crate::health::{Condition, Health, LinkState};
use crate::knobs::Knobs;
use crate::notation;

#[derive(Debug, Default)]
pub(super) struct Cluster {
    pub health: Health,
    pub newest: Newest,
    /// The members that run, and have made a step.
    pub members: BTreeMap<u64, Member>,
    /// The members that belong to any healthy majority.
    pub majority: BTreeSet<u64>,
    pub changed_us: u64,
    /// When a change last came while a detour was in use. It may have lost messages on the second link.
    pub detour_changed_us: u64,
    /// Until when a message is on its way that has waited in a queue, or for a fault.
    pub late_until_us: u64,
    election_us: u64,
    some_relay: bool,
    all_relay: bool,
}

#[derive(Debug, Default)]
pub(super) struct Member {
    pub status: Status,
    pub voters: Vec<u64>,
    pub stepped_us: u64,
    /// When the member last sent through a detour, by the receiver.
    pub relayed_us: BTreeMap<u64, u64>,
    /// This process has had a faulty disk, and may know of damage.
    pub may_be_damaged: bool,
}

/// The members and links whose state has changed.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub members: Vec<u64>,
    pub links: Vec<(u64, u64)>,
    /// Only stalls have begun or ended.
    pub is_stall: bool,
}

impl Cluster {
    pub(super) fn new(knobs: &Knobs) -> Cluster {
        let some_relay = knobs.relay > 0;
        let all_relay = some_relay && knobs.plain_member == 0;
        Cluster {
            newest: Newest::initial(knobs.members),
            election_us: knobs.election_ms * 1_000,
            some_relay,
            all_relay,
            ..Cluster::default()
        }
    }

    pub(super) fn see(&mut self, now_us: u64, seen: &Seen) -> Option<Change> {
        let of_member = |id| Change { members: vec![id], ..Change::default() };
        self.newest.see(seen);
        let change = match seen {
            Seen::Health(health) => self.health_changed(health)?,
            Seen::Ended { member } => self.members.remove(member).map(|_| of_member(*member))?,
            Seen::Members { .. } => Change::default(),
            Seen::Stepped { status, voters } => {
                let member = self.members.entry(status.id).or_default();
                let is_new = member.status.id == 0 || member.voters != *voters;
                (member.status, member.stepped_us) = (**status, now_us);
                member.voters = is_new.then(|| voters.to_vec())?;
                of_member(status.id)
            }
            Seen::Within { member, fact } => {
                match fact {
                    Fact::Straggler { until_us } => self.late_until_us = self.late_until_us.max(*until_us),
                    Fact::Detour(to) => drop(self.members.get_mut(member)?.relayed_us.insert(*to, now_us)),
                    Fact::FaultyDisk => self.members.get_mut(member)?.may_be_damaged = true,
                    _ => {}
                }
                return None;
            }
            _ => return None,
        };
        self.changed_us = now_us;
        if self
            .members
            .values()
            .flat_map(|member| member.relayed_us.values())
            .any(|at_us| at_us + self.election_us > now_us)
        {
            self.detour_changed_us = now_us;
        }
        self.majority = self.find_majorities();
        Some(change)
    }

    /// The leader of the newest term.
    pub(super) fn leader(&self) -> Option<&Member> {
        self.members.values().filter(|it| it.status.role == Role::Leader).max_by_key(|it| it.status.term)
    }

    /// The running members that are no replicas. Only they matter for the choice of a leader.
    pub(super) fn without_replicas(&self) -> impl Iterator<Item = u64> + Clone {
        self.members.keys().copied().filter(|id| !self.newest.replicas.contains(id))
    }

    pub(super) fn is_healthy(&self, id: u64) -> bool {
        self.health.of(id) == Condition::Healthy && self.members.contains_key(&id)
    }

    pub(super) fn is_calm(&self) -> bool {
        self.health.links.is_empty() && self.newest.voters.iter().all(|id| self.is_healthy(*id))
    }

    pub(super) fn is_newest(&self, voters: &[u64]) -> bool {
        self.newest.voters.iter().eq(voters)
    }

    pub(super) fn are_majority(&self, counts: impl Fn(u64) -> bool) -> bool {
        2 * self.newest.voters.iter().filter(|id| counts(**id)).count() > self.newest.voters.len()
    }

    pub(super) fn reaches(&self, one: u64, other: u64) -> bool {
        self.health.connects(one, other) || self.is_bridged(one, other)
    }

    /// Whether no message passes between two members, in one direction at least.
    pub(super) fn is_cut(&self, one: u64, other: u64) -> bool {
        self.health.link(one, other) == LinkState::Cut || self.health.link(other, one) == LinkState::Cut
    }

    pub(super) fn has_relayed(&self, one: u64, other: u64, since_us: u64) -> bool {
        let has = |from, to| self.members.get(&from).and_then(|it| it.relayed_us.get(&to)) >= Some(&since_us);
        has(one, other) || has(other, one)
    }

    /// Whether a limit of Raft (`docs/internals/fault-model.md`) excuses the member `id` under this leader.
    pub(super) fn is_at_limit(&self, status: &Status, has_committed: bool, id: u64) -> bool {
        let leader = status.id;
        let is_heard = |id| !self.is_cut(leader, id) || self.is_bridged(leader, id);
        let may_be_heard = |id| is_heard(id) || (self.some_relay && self.between(leader, id).next().is_some());
        let keeps_quorum = || self.are_majority(may_be_heard);
        let has_majority = self.are_majority(|id| self.is_healthy(id) && self.reaches(leader, id));
        let sees_successors = || self.are_majority(|id| id != leader && self.is_healthy(id) && is_heard(id));
        let works = || has_committed || (status.commit == status.last_index && keeps_quorum());
        self.health.of(leader) == Condition::Faulty
            || (!has_majority && !sees_successors() && keeps_quorum())
            || (!(has_majority && self.reaches(leader, id)) && works())
    }

    fn health_changed(&mut self, new: &Health) -> Option<Change> {
        let old = std::mem::replace(&mut self.health, new.clone());
        let members = Vec::from_iter(self.members.keys().copied().filter(|id| old.of(*id) != new.of(*id)));
        let links = old.links.keys().chain(new.links.keys()).copied();
        let links = Vec::from_iter(links.filter(|(from, to)| old.link(*from, *to) != new.link(*from, *to)));
        let is_stall = links.is_empty() && members.iter().all(|id| old.of(*id).max(new.of(*id)) == Condition::Stalled);
        (members.len() + links.len() > 0).then_some(Change { members, links, is_stall })
    }

    fn find_majorities(&self) -> BTreeSet<u64> {
        let healthy = Vec::from_iter(self.newest.voters.iter().copied().filter(|id| self.is_healthy(*id)));
        let subset = |bits: u32| (0..healthy.len()).filter(|at| bits >> at & 1 == 1).map(|at| healthy[at]).collect();
        let is_healthy_majority = |some: &Vec<u64>| {
            let agrees = |id| is_majority(some, &self.members[id].voters);
            self.are_majority(|id| some.contains(&id))
                && some.iter().all(|id| agrees(id) && some.iter().all(|other| self.reaches(*id, *other)))
        };
        (0..1 << healthy.len()).map(subset).filter(is_healthy_majority).flatten().collect()
    }

    /// The running members whose links to these two are not cut.
    fn between(&self, one: u64, other: u64) -> impl Iterator<Item = u64> {
        let is_between = move |via: &u64| [one, other].iter().all(|end| end != via && !self.is_cut(*end, *via));
        self.members.keys().copied().filter(is_between)
    }

    /// Whether the link between two members is cut, and each detour that they could choose is sound.
    fn is_bridged(&self, one: u64, other: u64) -> bool {
        let is_current = |id| self.members.get(&id).is_some_and(|member| self.is_newest(&member.voters));
        let is_sound = |via| {
            self.health.of(via) != Condition::Faulty
                && is_current(via)
                && self.newest.present().any(|id| id == via)
                && [one, other].iter().all(|end| self.health.connects(*end, via))
        };
        self.all_relay
            && self.is_cut(one, other)
            && [one, other].iter().all(|end| is_current(*end) && self.newest.voters.contains(end))
            && self.between(one, other).any(|via| self.newest.voters.contains(&via))
            && self.between(one, other).all(is_sound)
    }
}

impl fmt::Display for Cluster {
    /// A line for each running member, and one with the links that are not healthy.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (id, member) in &self.members {
            write!(out, "\n  {} ({:?})", notation::status(&member.status), self.health.of(*id))?;
        }
        let links = Vec::from_iter(self.health.links.keys().map(|(from, to)| format!("{from}->{to}")));
        if links.is_empty() { Ok(()) } else { write!(out, "\n  links with faults: {}", links.join(" ")) }
    }
}
