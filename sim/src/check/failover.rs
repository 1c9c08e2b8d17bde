//! Checks what members promise beyond plain Raft, if their knobs switch it on: a quick election, no election without a
//! cause, an answer to each write of a lost leader, and detours exactly while they are needed.
//!
//! These bounds are milliseconds, so each rule applies only while nothing else is wrong, and only if the knobs make no
//! message or step late by much. [`super::availability`] has the wider bounds that hold in every run.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::raft::{Role, Status};
use lockstep_proto::raftpb::{EntryType, MessageType};

use super::{Checker, Objection, Seen, object};
use crate::facts::Fact;
use crate::health::{Condition, Health, LinkState};
use crate::knobs::Knobs;

/// The messages, each with an fsync, from the last sign until there is a leader.
const HOPS: u64 = 6;
/// A dead link costs up to six ticks.
const DETOUR_TICKS: u64 = 6;
/// If a message and its fsync may take longer, no rule applies.
const LONGEST_HOP_US: u64 = 40_000;

#[derive(Debug, Default)]
pub(super) struct Failover {
    is_on: bool,
    elects_early: bool,
    proposes_again: bool,
    relays: bool,
    hop_us: u64,
    tick_us: u64,
    election_us: u64,
    health: Health,
    /// The members that run, and their voters.
    members: BTreeMap<u64, (Status, Vec<u64>)>,
    /// Since when all voters have been healthy, connected, and led by the same leader.
    calm: Option<Calm>,
    /// What has ended the last calm of an election timeout or more, until anything else happens.
    upset: Option<Upset>,
    /// Until when a message or a member is out of the ordinary in a way that `health` does not show.
    disturbed_us: u64,
    /// When the link between two members, or one of them, last changed.
    changed_us: BTreeMap<(u64, u64), u64>,
    /// By sender: until when a late message may be on its way. Unlike one over TCP, it can arrive after the sender was
    /// found gone, and make the receiver follow that leader again.
    late_until_us: BTreeMap<u64, u64>,
    /// The first and the last of the heartbeats that a leader has sent in vain, by the link.
    in_vain_us: BTreeMap<(u64, u64), (u64, u64)>,
    /// The member and the time of each write without an answer.
    writes: BTreeMap<u64, (u64, u64)>,
}

#[derive(Clone, Debug)]
struct Calm {
    since_us: u64,
    leader: u64,
    term: u64,
    voters: Vec<u64>,
}

#[derive(Debug)]
struct Upset {
    calm: Calm,
    at_us: u64,
    /// The members that have found the leader gone, and when the last one has.
    finders: BTreeSet<u64>,
    found_us: u64,
    /// When the leader last sent a message.
    spoke_us: u64,
    /// No link has failed, so only the leader has.
    has_links: bool,
    elected_us: Option<u64>,
}

impl Failover {
    pub(super) fn new(knobs: &Knobs) -> Failover {
        let hop_us = knobs.worst_hop_us();
        let all_have = |knob| knob > 0 && knobs.plain_member == 0;
        Failover {
            is_on: hop_us <= LONGEST_HOP_US && knobs.early_election + knobs.relay > 0,
            elects_early: all_have(knobs.early_election) && knobs.pre_vote > 0 && knobs.check_quorum > 0,
            proposes_again: all_have(knobs.propose_again) && knobs.backlog_bytes == 0,
            relays: all_have(knobs.relay),
            hop_us,
            tick_us: knobs.heartbeat_ms * 1_000,
            election_us: knobs.election_ms * 1_000,
            ..Failover::default()
        }
    }

    /// The leader that all voters follow, if they and their links are healthy.
    fn find_calm(&self, now_us: u64) -> Option<Calm> {
        let (leader, voters) = self.members.values().find(|(status, _)| status.role == Role::Leader)?;
        let is_calm = |id: &u64| {
            let follows =
                |(own, its): &(Status, Vec<u64>)| (own.term, own.leader, its) == (leader.term, leader.id, voters);
            self.members.get(id).is_some_and(follows)
                && self.health.of(*id) == Condition::Healthy
                && voters.iter().all(|other| self.health.connects(*id, *other))
        };
        let calm = || Calm { since_us: now_us, leader: leader.id, term: leader.term, voters: voters.clone() };
        (voters.contains(&leader.id) && voters.iter().all(is_calm)).then(calm)
    }

    fn end_calm(&mut self, now_us: u64) {
        let Some(calm) = self.calm.take() else { return };
        if calm.since_us.max(self.disturbed_us) + self.election_us <= now_us {
            let (finders, elected_us) = Default::default();
            let (at_us, found_us, spoke_us) = (now_us, now_us, now_us);
            self.upset = Some(Upset { calm, at_us, finders, found_us, spoke_us, has_links: true, elected_us });
        }
    }

    fn disturb(&mut self, until_us: u64) {
        (self.disturbed_us, self.upset) = (self.disturbed_us.max(until_us), None);
    }

    fn health_changed(&mut self, now_us: u64, health: &Health) {
        let old = std::mem::replace(&mut self.health, health.clone());
        let ids = Vec::from_iter(self.members.keys().copied());
        for (one, other) in ids.iter().flat_map(|one| ids.iter().map(move |other| (*one, *other))) {
            let state = |health: &Health| (health.of(one), health.of(other), health.connects(one, other));
            if state(&old) != state(health) {
                self.changed_us.insert((one, other), now_us);
                self.in_vain_us.clear();
            }
        }
        if self.find_calm(now_us).is_none() {
            self.end_calm(now_us);
        }
        let Some(Upset { calm, has_links, .. }) = &mut self.upset else { return };
        *has_links &= calm.voters.iter().all(|one| calm.voters.iter().all(|other| health.connects(*one, *other)));
        let is_other_fault = |id: &u64| match (*id == calm.leader, old.of(*id), health.of(*id)) {
            (true, Condition::Healthy, Condition::Faulty) => false,
            (_, before, now) => before != now,
        };
        if calm.voters.iter().any(is_other_fault) {
            self.upset = None;
        }
    }

    fn stepped(&mut self, now_us: u64, status: &Status, voters: &[u64]) -> Result<(), Objection> {
        let known = self.members.get(&status.id);
        let view = |status: &Status| (status.term, status.leader, status.role);
        if known.is_some_and(|(before, its)| view(before) == view(status) && its == voters) && self.calm.is_some() {
            return Ok(());
        }
        self.members.insert(status.id, (*status, voters.to_vec()));
        match self.find_calm(now_us) {
            Some(calm) => drop(self.calm.get_or_insert(calm)),
            None => self.end_calm(now_us),
        }
        let Some(upset) = self.upset.as_mut().filter(|upset| status.term > upset.calm.term) else { return Ok(()) };
        if status.role == Role::Leader {
            upset.elected_us.get_or_insert(now_us);
        }
        // Nobody can have missed the leader for an election timeout yet.
        let Upset { calm, at_us, finders, .. } = upset;
        let is_early = now_us + 3 * self.tick_us + 2 * self.hop_us < *at_us + self.election_us;
        let is_hasty = status.role == Role::Candidate
            && calm.voters.contains(&status.id)
            && self.members.contains_key(&calm.leader)
            && self.health.of(calm.leader) == Condition::Healthy
            && 2 * finders.len() <= calm.voters.len();
        if !(self.elects_early && is_early && is_hasty) {
            return Ok(());
        }
        let story = format!(
            "member {} campaigns in term {}, although leader {} is healthy, all heard it until {} ms, and only members \
             {finders:?} have found it gone",
            status.id,
            status.term,
            calm.leader,
            *at_us / 1_000
        );
        object("leader deposed without a cause", story)
    }

    /// With more than three voters, an early election can still end in a split vote.
    fn judge(&mut self, now_us: u64) -> Result<(), Objection> {
        let applies = |upset: &&Upset| self.elects_early && upset.has_links && upset.calm.voters.len() == 3;
        let Some(upset) = self.upset.as_ref().filter(applies) else { return Ok(()) };
        let leader = upset.calm.leader;
        let Some(elected_us) = upset.elected_us else {
            let are_all_told = upset.finders.len() == 2 && !self.members.contains_key(&leader);
            let due_us = if are_all_told { upset.found_us } else { upset.spoke_us + self.election_us + self.tick_us };
            if now_us <= due_us + (HOPS + 1) * self.hop_us || self.health.of(leader) != Condition::Faulty {
                return Ok(());
            }
            let story = format!(
                "leader {leader} has failed at {} ms, and the other members could know that at {} ms, but they have no \
                 leader yet",
                upset.at_us / 1_000,
                due_us / 1_000
            );
            return object("election is late", story);
        };
        if now_us <= elected_us + self.election_us {
            return Ok(());
        }
        let is_lost = |member: &u64| self.proposes_again && *member != leader && upset.calm.voters.contains(member);
        let lost = self.writes.iter().find(|(_, (member, at_us))| *at_us <= elected_us && is_lost(member));
        let story = lost.map(|(number, (member, _))| {
            let elected_ms = elected_us / 1_000;
            format!(
                "member {member} has had a new leader since {elected_ms} ms, but a write waits; operations: {number}"
            )
        });
        self.upset = None;
        story.map_or(Ok(()), |story| object("write is lost with its leader", story))
    }

    fn detour(&self, now_us: u64, from: u64, to: u64) -> Result<(), Objection> {
        let is_sound =
            [from, to].iter().all(|id| self.health.of(*id) == Condition::Healthy && self.members.contains_key(id));
        let since_us = self.changed_us.get(&(from, to)).copied().unwrap_or(0).max(self.disturbed_us);
        if !is_sound || !self.health.connects(from, to) || now_us <= since_us + 2 * self.election_us {
            return Ok(());
        }
        let story =
            format!("member {from} relays to {to}, although their link has worked since {} ms", since_us / 1_000);
        object("needless detour", story)
    }

    /// Whether the direct link is cut, while a third voter could carry the messages.
    fn needs_detour(&self, from: u64, to: u64) -> bool {
        let Some((_, voters)) = self.members.get(&from) else { return false };
        let is_sound = |id: &u64| {
            voters.contains(id)
                && self.health.of(*id) == Condition::Healthy
                && self.members.get(id).is_some_and(|(_, its)| its == voters)
        };
        let carries = |id: &u64| is_sound(id) && [from, to].iter().all(|end| self.health.connects(*id, *end));
        self.health.link(from, to) == LinkState::Cut && [from, to].iter().all(is_sound) && voters.iter().any(carries)
    }

    fn heartbeat(&mut self, now_us: u64, from: u64, to: u64) -> Result<(), Objection> {
        if !self.relays || now_us <= self.disturbed_us + self.election_us || !self.needs_detour(from, to) {
            self.in_vain_us.remove(&(from, to));
            return Ok(());
        }
        let (first_us, last_us) = self.in_vain_us.entry((from, to)).or_insert((now_us, now_us));
        if now_us > *last_us + 2 * self.tick_us {
            *first_us = now_us;
        }
        *last_us = now_us;
        // A link that has long been silent on all paths is probed only now and then.
        if now_us <= *first_us + self.election_us + DETOUR_TICKS * self.tick_us {
            return Ok(());
        }
        let since_ms = *first_us / 1_000;
        let story =
            format!("leader {from} has sent into the cut link to {to} since {since_ms} ms, beside a way around");
        object("detour is missing", story)
    }
}

impl Checker for Failover {
    fn name(&self) -> &'static str {
        "failover"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        if !self.is_on {
            return Ok(());
        }
        match seen {
            Seen::Health(health) => self.health_changed(now_us, health),
            Seen::Stepped { status, voters } => {
                self.stepped(now_us, status, voters)?;
                return self.judge(now_us);
            }
            Seen::Ended { member } => {
                self.members.remove(member);
                if self.find_calm(now_us).is_none() {
                    self.end_calm(now_us);
                }
                self.upset.take_if(|upset| upset.calm.leader != *member);
            }
            Seen::Booted { .. } => self.disturb(now_us),
            Seen::Persist { persist, .. } if persist.entries.iter().any(|e| e.r#type() != EntryType::EntryNormal) => {
                self.disturb(now_us);
            }
            Seen::Sent { message, in_time } => match message.r#type() {
                MessageType::MsgTimeoutNow | MessageType::MsgSnap => self.disturb(now_us),
                kind => {
                    if !in_time {
                        self.late_until_us.insert(message.from(), now_us + self.hop_us);
                    }
                    let upset = self.upset.iter_mut().filter(|upset| upset.calm.leader == message.from());
                    upset.for_each(|upset| upset.spoke_us = now_us);
                    if kind == MessageType::MsgHeartbeat {
                        return self.heartbeat(now_us, message.from(), message.to());
                    }
                }
            },
            Seen::Within { member, fact: Fact::Gone(peer) } => {
                if let Some(upset) = self.upset.as_mut().filter(|upset| upset.calm.voters.contains(member)) {
                    if *peer != upset.calm.leader || self.late_until_us.get(peer) > Some(&now_us) {
                        self.disturb(now_us);
                    } else if upset.finders.insert(*member) {
                        upset.found_us = now_us;
                    }
                }
            }
            Seen::Within { fact: Fact::Straggler { until_us }, .. } => self.disturb(*until_us),
            Seen::Within { member, fact: Fact::Detour(to) } => {
                self.in_vain_us.remove(&(*member, *to));
                return self.detour(now_us, *member, *to);
            }
            Seen::Asked { number, member, operation, .. } if operation.shows_progress() && !operation.is_read() => {
                self.writes.insert(*number, (*member, now_us));
            }
            Seen::Answered { number, .. } => drop(self.writes.remove(number)),
            _ => {}
        }
        Ok(())
    }
}
