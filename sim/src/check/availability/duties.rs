//! What each member owes its clients now.
//!
//! Each exemption covers one member, one link or one election, and ends by itself:
//!
//! ```text
//! a member has become healthy       6 ticks, and then while it gains on what was committed by then
//! a member is sent a snapshot       the transfer, and the pause before the next attempt
//! a link has failed or returned     6 or 8 ticks; an election timeout more if a detour must be replaced
//! a member campaigns                the bound of recovery begins anew, for a few elections
//! ```
//!
//! A limit of Raft is no exemption. It restarts the bound whose violation is a failure, but not a second one.

use std::collections::BTreeMap;

use lockstep_core::member::raft::{Role, Status};
use lockstep_core::sometimes;
use lockstep_proto::raftpb::MessageType;

use super::Bounds;
use super::cluster::{Change, Cluster};
use crate::check::Seen;
use crate::facts::Fact;
use crate::health::LinkState;
use crate::knobs::SNAPSHOT_PATIENCE_US;

/// A dead link costs up to so many ticks.
const DETOUR_TICKS: u64 = 6;
/// A leader rests at most so long between two bursts on a narrow or erratic detour.
const LONGEST_REST_US: u64 = 3_000_000;
/// So many split votes in a row are no longer bad luck.
const MOST_ELECTIONS: u64 = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    /// The member is in no healthy majority, or is exempt.
    #[default]
    None,
    /// The member must answer some request within [`Bounds::recovery_us`].
    Recover,
    /// The member must answer each request within [`Bounds::answer_us`].
    Serve,
}

#[derive(Debug, Default)]
pub(super) struct Duties {
    members: BTreeMap<u64, Owed>,
    /// Until when two members may look for a route. The lower ID is first.
    routes_us: BTreeMap<(u64, u64), u64>,
    /// The leader that has a healthy majority without exemptions, and since when.
    pub working: Option<(Status, u64)>,
    newest_term: u64,
    /// When that term began.
    pub campaign_us: u64,
    /// The elections since the last change.
    elections: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Owed {
    pub duty: Duty,
    /// Since when the member has had [`Duty::Serve`].
    pub serves_since_us: u64,
    /// When its bound of recovery began.
    pub recovers_since_us: u64,
    /// The same, but stalls and elections do not count.
    pub undisturbed_since_us: u64,
    /// The same as `recovers_since_us`, but limits of Raft do not count. `None` while it owes nothing anyway.
    pub obliged_since_us: Option<u64>,
    pub snapshot_until_us: u64,
    snapshots: u32,
    exempt_until_us: u64,
    /// The member catches up until it has applied this index.
    target: u64,
}

impl Duties {
    pub(super) fn of(&self, id: u64) -> Owed {
        self.members.get(&id).copied().unwrap_or_default()
    }

    pub(super) fn any(&self, duty: Duty) -> bool {
        self.members.values().any(|owed| owed.duty >= duty)
    }

    /// When the oldest bound of recovery began.
    pub(super) fn obliged_since_us(&self) -> Option<u64> {
        self.members.values().filter(|owed| owed.duty > Duty::None).map(|owed| owed.recovers_since_us).min()
    }

    /// The cluster has not seen this event yet.
    pub(super) fn see(&mut self, now_us: u64, seen: &Seen, cluster: &Cluster, bounds: &Bounds) {
        match seen {
            Seen::Stepped { status, .. } if let Some(member) = cluster.members.get(&status.id) => {
                self.stepped(now_us, &member.status, status, cluster, bounds);
            }
            Seen::Sent { message, .. } if message.r#type() == MessageType::MsgSnap => {
                let owed = self.members.entry(message.to()).or_default();
                let transfer_us =
                    SNAPSHOT_PATIENCE_US + (bounds.knobs.transfer_most_ms + bounds.knobs.install_most_ms) * 1_000;
                owed.snapshot_until_us = now_us + transfer_us + (bounds.election_us << owed.snapshots.min(6));
                owed.snapshots += 1;
            }
            Seen::Within { member, fact: Fact::Installed } => {
                let owed = self.members.entry(*member).or_default();
                (owed.snapshot_until_us, owed.snapshots) = (now_us + DETOUR_TICKS * bounds.tick_us, 0);
            }
            _ => {}
        }
    }

    pub(super) fn changed(&mut self, now_us: u64, change: &Change, cluster: &Cluster, bounds: &Bounds) {
        let soon_us = now_us + DETOUR_TICKS * bounds.tick_us + bounds.hops_us;
        for id in &change.members {
            self.members.entry(*id).or_default().exempt_until_us = soon_us;
        }
        self.reroute(now_us, &change.links, cluster, bounds);
        for &(from, to) in &change.links {
            let until_us = self.routes_us.entry(pair(from, to)).or_default();
            let was_usable =
                *until_us < now_us && !cluster.has_relayed(from, to, now_us.saturating_sub(bounds.election_us));
            // If only one direction is cut, its sender learns of that from the other member.
            let hint_us = if cluster.health.link(to, from) == LinkState::Healthy { 2 * bounds.tick_us } else { 0 };
            *until_us = if was_usable { soon_us + hint_us } else { soon_us + bounds.election_us };
        }
        self.elections = 0;
        if self.find_working(now_us, cluster, bounds).is_none() {
            self.members.values_mut().for_each(|owed| owed.restart(now_us, !change.is_stall));
        }
    }

    pub(super) fn update(&mut self, now_us: u64, cluster: &Cluster, bounds: &Bounds) {
        let leader = self.find_working(now_us, cluster, bounds);
        let before = self.working.filter(|(before, _)| leader.is_some_and(|leader| leader.term == before.term));
        self.working = leader.map(|leader| (leader, before.map_or(now_us, |(_, since_us)| since_us)));
        let committed = cluster.members.values().map(|member| member.status.commit).max().unwrap_or(0);
        let is_bounded = bounds.has_stable_leaders() || leader.is_some() || cluster.health.links.is_empty();
        // Late heartbeats of a former leader keep their receiver from voting.
        let is_bounded = is_bounded && (cluster.leader().is_some() || cluster.late_until_us <= now_us);
        let has_majority = cluster.are_majority(|id| cluster.majority.contains(&id) && !self.of(id).is_exempt(now_us));
        for id in Vec::from_iter(self.members.keys().copied()) {
            let is_served = cluster.leader().is_none_or(|it| self.is_served(now_us, it.status.id, id, cluster));
            let is_replica = leader.is_some() && cluster.newest.replicas.contains(&id);
            let is_obliged = is_replica || cluster.majority.contains(&id);
            let is_free = is_bounded && has_majority && is_obliged && !self.of(id).is_exempt(now_us);
            let may_lag = cluster.leader().is_some_and(|it| is_throttled(now_us, it.status.id, id, cluster, bounds));
            let duty = match leader {
                Some(_) if !is_served => Duty::None,
                Some(leader) if is_free && !may_lag && self.keeps_up(id, &leader, cluster) => Duty::Serve,
                _ if is_free => Duty::Recover,
                _ => Duty::None,
            };
            sometimes!(is_replica && duty == Duty::Serve, "judged: replica serves");
            let owed = self.members.entry(id).or_default();
            if duty == Duty::None || !is_served || may_lag {
                owed.target = committed;
            }
            if duty.min(owed.duty) == Duty::None {
                owed.excuse(now_us);
            }
            let is_out_of_reach = is_free && leader.is_some_and(|leader| !cluster.reaches(leader.id, id));
            owed.obliged_since_us =
                (duty > Duty::None || is_out_of_reach).then(|| owed.obliged_since_us.unwrap_or(now_us));
            if duty.min(owed.duty) < Duty::Serve || before.is_none() {
                owed.serves_since_us = now_us;
            }
            owed.duty = duty;
        }
    }

    fn stepped(&mut self, now_us: u64, before: &Status, status: &Status, cluster: &Cluster, bounds: &Bounds) {
        if status.term > self.newest_term {
            (self.newest_term, self.campaign_us) = (status.term, now_us);
            self.elections += 1;
            if self.elections <= MOST_ELECTIONS || !bounds.has_stable_leaders() {
                self.members.values_mut().for_each(|owed| owed.restart(now_us, false));
            }
        }
        let gains = status.applied > before.applied && before.applied < self.of(status.id).target;
        for (_, owed) in
            self.members.iter_mut().filter(|(id, _)| gains && (**id == status.id || self.working.is_none()))
        {
            owed.restart(now_us, false);
        }
        if status.role == Role::Leader && before.role != Role::Leader {
            self.reroute(now_us, &[], cluster, bounds);
        }
        if status.role == Role::Leader && self.working.is_none() {
            let is_excused = |id| cluster.is_at_limit(status, status.commit > before.commit, id);
            self.members.iter_mut().filter(|(id, _)| is_excused(**id)).for_each(|(_, owed)| owed.excuse(now_us));
        }
    }

    /// Any change may have broken a detour, or made one possible. `fresh` are the links that have just changed.
    fn reroute(&mut self, now_us: u64, fresh: &[(u64, u64)], cluster: &Cluster, bounds: &Bounds) {
        let until_us = now_us + bounds.election_us + DETOUR_TICKS * bounds.tick_us + bounds.hops_us;
        let ids = || cluster.members.keys().copied();
        for (one, other) in ids().flat_map(|one| ids().map(move |other| (one, other))) {
            let was_faulty = cluster.health.links.contains_key(&(one, other)) && !fresh.contains(&(one, other));
            if was_faulty || cluster.has_relayed(one, other, now_us.saturating_sub(bounds.election_us)) {
                self.routes_us.insert(pair(one, other), until_us);
            }
        }
    }

    fn find_working(&self, now_us: u64, cluster: &Cluster, bounds: &Bounds) -> Option<Status> {
        let leader = cluster.leader().filter(|it| cluster.is_newest(&it.voters) && it.status.transferee == 0)?.status;
        let helps = |id| {
            self.is_served(now_us, leader.id, id, cluster)
                && self.keeps_up(id, &leader, cluster)
                && !is_throttled(now_us, leader.id, id, cluster, bounds)
        };
        (cluster.majority.contains(&leader.id) && helps(leader.id) && cluster.are_majority(helps)).then_some(leader)
    }

    /// Whether neither a fault nor an exemption stands between a leader and this member.
    fn is_served(&self, now_us: u64, leader: u64, id: u64, cluster: &Cluster) -> bool {
        cluster.is_healthy(id)
            && cluster.reaches(leader, id)
            && !self.of(id).is_exempt(now_us)
            && self.routes_us.get(&pair(leader, id)).is_none_or(|until_us| *until_us < now_us)
    }

    fn keeps_up(&self, id: u64, leader: &Status, cluster: &Cluster) -> bool {
        let status = &cluster.members[&id].status;
        status.applied >= self.of(id).target && status.term <= leader.term
    }
}

impl Owed {
    fn is_exempt(&self, now_us: u64) -> bool {
        now_us <= self.exempt_until_us.max(self.snapshot_until_us)
    }

    fn excuse(&mut self, now_us: u64) {
        (self.recovers_since_us, self.undisturbed_since_us) = (now_us, now_us);
    }

    fn restart(&mut self, now_us: u64, is_disturbed: bool) {
        (self.recovers_since_us, self.obliged_since_us) = (now_us, self.obliged_since_us.and(Some(now_us)));
        if is_disturbed {
            self.undisturbed_since_us = now_us;
        }
    }
}

fn is_throttled(now_us: u64, leader: u64, id: u64, cluster: &Cluster, bounds: &Bounds) -> bool {
    let is_erratic = bounds.knobs.worst_hop_us() > bounds.knobs.hop_us();
    (is_erratic || cluster.late_until_us > now_us.saturating_sub(LONGEST_REST_US))
        && cluster.has_relayed(leader, id, now_us.saturating_sub(bounds.election_us))
}

fn pair(one: u64, other: u64) -> (u64, u64) {
    (one.min(other), one.max(other))
}
