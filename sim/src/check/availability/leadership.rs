//! A leader is replaced within the time that the manual gives for its failure, and a working leader only for a cause.

use std::collections::{BTreeMap, BTreeSet};

use lockstep_core::member::raft::{Role, Status};
use lockstep_core::sometimes;
use lockstep_proto::raftpb::EntryType;

use super::cluster::{Change, Cluster};
use super::duties::Duty;
use super::{Bounds, Scene};
use crate::check::{Objection, Seen, object};
use crate::facts::Fact;
use crate::health::{Condition, LinkState};

/// A leader bears a detour for three election timeouts. Finding the detour and a successor takes two more.
const DETOUR_ELECTIONS: u64 = 5;
/// A preferred member must keep up for five election timeouts. Losing its detours and its lag takes three more.
const PRIORITY_ELECTIONS: u64 = 8;
/// A member whose transfer has failed is not chosen again for so many election timeouts.
const PENALTY_ELECTIONS: u64 = 60;

#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// The last leader that has worked for an election timeout, and until when no majority can have missed it.
    firm: Option<(Status, u64)>,
    /// The failure of that leader, until anything else changes.
    vacancy: Option<Vacancy>,
    /// When any leader last made a step.
    led_us: u64,
    /// The term of the last change of the membership. Its leader may have to go.
    reconfigured: u64,
    /// The members whose removal was proposed. One of two voters may hand over for that, once.
    pub removals: BTreeSet<u64>,
    /// When a leader last transferred its leadership, or stepped down.
    transferred_us: Option<u64>,
    /// The number of faulty links, and when it has last fallen.
    links: (usize, u64),
    /// When each member last became healthy in the middle of a pre-vote. Grants from before may still wait for it.
    woke_us: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct Vacancy {
    leader: Status,
    due_us: u64,
    /// The other voters that have not found the leader gone yet.
    unaware: BTreeSet<u64>,
}

impl Leadership {
    /// The cluster has not seen this event yet.
    pub(super) fn see(&mut self, seen: &Seen, scene: Scene) -> Result<(), Objection> {
        let Scene { now_us, cluster, bounds, .. } = scene;
        match seen {
            Seen::Stepped { status, voters } if cluster.is_newest(voters) || status.role == Role::Leader => {
                self.follow_vacancy(now_us, status, cluster, bounds);
                return self.demand_cause(status, scene);
            }
            Seen::Persist { persist, .. } => {
                let changes = persist.entries.iter().filter(|entry| entry.r#type() != EntryType::EntryNormal);
                self.reconfigured = changes.fold(self.reconfigured, |term, entry| term.max(entry.term()));
            }
            Seen::Within { member, fact: Fact::Gone(peer) } => {
                // Together with members that are cut off, one that is wrong can be a majority.
                self.firm.take_if(|_| !cluster.is_calm() || now_us < cluster.changed_us + bounds.election_us);
                if let Some(vacancy) = self.vacancy.as_mut().filter(|vacancy| vacancy.leader.id == *peer)
                    && vacancy.unaware.remove(member)
                    && vacancy.unaware.is_empty()
                    && bounds.knobs.latest_message_us() == 0
                    // A member that has just lost another connection, too, distrusts the sign for up to three ticks.
                    && self.links.1 + 3 * bounds.tick_us < now_us
                {
                    vacancy.due_us = vacancy.due_us.min(now_us + bounds.hops_us + 10_000);
                }
            }
            Seen::Within { member, fact: Fact::Detour(to) } if bounds.knobs.worst_hop_us() < bounds.tick_us / 2 => {
                sometimes!("judged: detour is needed");
                let since_us = cluster.changed_us.max(cluster.late_until_us);
                let works =
                    cluster.is_healthy(*member) && cluster.is_healthy(*to) && cluster.health.connects(*member, *to);
                if works && now_us > since_us + 2 * bounds.election_us {
                    let story =
                        format!("member {member} relays to {to}; their link has worked since {} ms", since_us / 1_000);
                    return object("needless detour", story);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The duties are still those from before the change.
    pub(super) fn changed(&mut self, change: &Change, scene: Scene) {
        let Scene { now_us, cluster, duties, bounds } = scene;
        self.vacancy = None;
        let faulty = cluster.health.links.len();
        self.links = (faulty, if faulty < self.links.0 { now_us } else { self.links.1 });
        let has_woken = |id: &&u64| cluster.is_healthy(**id) && cluster.members[*id].status.role == Role::PreCandidate;
        self.woke_us.extend(change.members.iter().filter(has_woken).map(|id| (*id, now_us)));
        let Some((leader, _)) = self.firm else { return };
        let others = cluster.without_replicas().filter(|id| *id != leader.id);
        let is_silent = !cluster.members.contains_key(&leader.id)
            || cluster.health.of(leader.id) == Condition::Faulty
            || others.clone().all(|id| cluster.health.link(leader.id, id) == LinkState::Cut);
        let is_ready = |id| {
            duties.of(id).duty == Duty::Serve
                && duties.of(id).serves_since_us + bounds.election_us < now_us
                && cluster.majority.contains(&id)
                && !cluster.members[&id].may_be_damaged
                && others.clone().all(|other| cluster.health.connects(id, other))
        };
        let is_prompt = bounds.all_have(bounds.knobs.early_election) && cluster.late_until_us < now_us;
        if is_prompt && is_silent && !cluster.majority.is_empty() && others.clone().all(is_ready) {
            let due_us = now_us + bounds.election_us + 2 * bounds.tick_us + bounds.hops_us;
            self.vacancy = Some(Vacancy { leader, due_us, unaware: others.collect() });
        }
        // A member that starts, or whose clock is wrong, does not wait for its leader. A paused leader changes nothing.
        let is_pause =
            change.members == [leader.id] && self.vacancy.is_some() && cluster.members.contains_key(&leader.id);
        if !is_pause && (!change.members.is_empty() || cluster.members.keys().any(|id| !cluster.is_healthy(*id))) {
            self.firm = None;
        }
    }

    pub(super) fn judge(&mut self, scene: Scene) -> Result<(), Objection> {
        let Scene { now_us, cluster, duties, bounds } = scene;
        self.firm.take_if(|(_, until_us)| *until_us < now_us);
        if let Some((leader, since_us)) = duties.working {
            let is_followed =
                |id| duties.of(id).serves_since_us + bounds.election_us < now_us && cluster.is_healthy(id);
            let is_newest = cluster.members.values().all(|member| member.status.term <= leader.term);
            if bounds.has_stable_leaders() && is_newest && cluster.are_majority(is_followed) {
                let margin_us = 3 * bounds.tick_us + 2 * bounds.knobs.worst_hop_us();
                self.firm = Some((leader, (now_us + bounds.election_us).saturating_sub(margin_us)));
                sometimes!("judged: working leader stays");
            }
            return self.demand_handover(leader.id, since_us, scene);
        }
        let general_us = duties.obliged_since_us().map(|since_us| since_us.max(self.led_us) + bounds.recovery_us);
        match self.vacancy.as_ref().map(|vacancy| vacancy.due_us).or(general_us) {
            Some(due_us) if due_us < now_us => {
                let story = format!("members {:?} had to elect a leader by {} ms", cluster.majority, due_us / 1_000);
                object("election is late", story)
            }
            _ => Ok(()),
        }
    }

    fn follow_vacancy(&mut self, now_us: u64, status: &Status, cluster: &Cluster, bounds: &Bounds) {
        if status.role == Role::Leader {
            sometimes!(now_us > self.led_us + 2 * bounds.tick_us && self.led_us > 0, "judged: time without a leader");
            self.led_us = now_us;
        }
        let Some(Vacancy { leader, unaware, .. }) = &self.vacancy else { return };
        let is_elected = status.role == Role::Leader && status.term > leader.term;
        sometimes!(is_elected && unaware.is_empty(), "judged: leader replaced after its exit");
        sometimes!(is_elected && !unaware.is_empty(), "judged: leader replaced after its silence");
        let still_runs = status.id == leader.id && !cluster.is_healthy(leader.id);
        // With more than three voters, or with late messages, an early election can end in a split vote.
        let may_split = cluster.newest.voters.len() > 3 || bounds.knobs.worst_hop_us() > bounds.tick_us / 2;
        let is_rival = |other: &Status| other.role == Role::Candidate && other.id != status.id;
        let is_split = status.role == Role::Candidate && cluster.members.values().any(|it| is_rival(&it.status));
        if is_elected || still_runs || (may_split && is_split) {
            self.vacancy = None;
            self.firm = None;
        }
    }

    fn demand_cause(&mut self, status: &Status, scene: Scene) -> Result<(), Objection> {
        let Scene { now_us, cluster, duties, bounds } = scene;
        let Status { id, term, transferee, .. } = *status;
        let transferred_us = self.transferred_us;
        let has_led = cluster.members.get(&id).filter(|it| it.status.role == Role::Leader && it.status.term == term);
        let steps_down = has_led.filter(|_| status.role != Role::Leader);
        self.transferred_us = if transferee != 0 || steps_down.is_some() { Some(now_us) } else { transferred_us };
        // Even a new leader stays for its first check of the quorum, unless it hears of a later term.
        if let Some(member) = steps_down
            && cluster.is_calm()
            && cluster.members.values().all(|other| other.status.term <= term)
            && now_us < duties.campaign_us + bounds.election_us / 2
            && !member.may_be_damaged
            && cluster.newest.voters.contains(&id)
        {
            return object("needless elections", format!("member {id} steps down as soon as it leads term {term}"));
        }
        let Some((leader, _)) = self.firm.filter(|(_, until_us)| now_us <= *until_us) else { return Ok(()) };
        let yields = id == leader.id && (transferee != 0 || status.role != Role::Leader);
        if !(yields || status.role == Role::Candidate && term > leader.term) {
            return Ok(());
        }
        self.firm = None;
        let member = &cluster.members[&leader.id];
        // What members report about their links may be an election timeout or two old.
        let lately_us = now_us.saturating_sub(2 * bounds.election_us);
        let is_unsure = cluster.changed_us.max(cluster.late_until_us) > lately_us || !has_plain_links(cluster, bounds);
        let has_detour = member.relayed_us.values().any(|at_us| *at_us > lately_us);
        let rank = bounds.knobs.priority(transferee.max(1)).cmp(&bounds.knobs.priority(id));
        let may_follow =
            rank.is_ge() || !cluster.are_majority(|it| cluster.is_healthy(it) && cluster.health.connects(id, it));
        let has_more_links = direct_links(cluster, transferee) > direct_links(cluster, id);
        let is_better = rank.is_gt() || has_detour && (is_unsure || may_follow && has_more_links);
        // A successor leads on trial, and the request to campaign may arrive late.
        let follows_transfer = transferred_us.is_some() && (is_unsure || !cluster.is_calm());
        let has_old_grant = !yields && self.woke_us.get(&id).is_some_and(|at_us| now_us < at_us + bounds.tick_us);
        let has_cause = member.may_be_damaged || self.reconfigured == leader.term || follows_transfer || has_old_grant;
        let must_go = cluster.newest.voters.len() == 2 && self.removals.remove(&id);
        if has_cause || transferee != 0 && (is_better || must_go) || yields && duties.working.is_none() {
            return Ok(());
        }
        let deed = if yields { "gives up its leadership" } else { "campaigns" };
        let story =
            format!("member {id} {deed} in term {term}, although {} has just led a healthy majority", leader.id);
        object("needless elections", story)
    }

    fn demand_handover(&self, leader: u64, since_us: u64, scene: Scene) -> Result<(), Objection> {
        let Scene { now_us, cluster, bounds, .. } = scene;
        let penalty_us = self.transferred_us.map_or(0, |at_us| at_us + PENALTY_ELECTIONS * bounds.election_us);
        let since_us = since_us.max(cluster.changed_us).max(penalty_us);
        let (knobs, all) = (&bounds.knobs, cluster.without_replicas().count());
        let is_better = |id: &&u64| match knobs.priorities {
            0 => direct_links(cluster, **id) == all && direct_links(cluster, leader) < all,
            _ => knobs.priority(**id) > knobs.priority(leader) && cluster.is_calm(),
        };
        let is_sound = |id: &u64| {
            cluster.majority.contains(id) && cluster.reaches(leader, *id) && !cluster.members[id].may_be_damaged
        };
        let Some(better) = cluster.majority.iter().find(is_better).filter(|_| since_us < now_us) else { return Ok(()) };
        if !has_plain_links(cluster, bounds) || !cluster.without_replicas().all(|id| is_sound(&id)) {
            return Ok(());
        }
        sometimes!("judged: leader hands over to a better member");
        let elections = if knobs.priorities == 0 { DETOUR_ELECTIONS } else { PRIORITY_ELECTIONS };
        if now_us > since_us + elections * bounds.election_us + bounds.answer_us {
            let story = format!("member {better} has been a better leader than {leader} since {} ms", since_us / 1_000);
            return object("leader does not hand over", story);
        }
        Ok(())
    }
}

/// Whether each link either works promptly or is cut, so that members can count their links.
fn has_plain_links(cluster: &Cluster, bounds: &Bounds) -> bool {
    bounds.knobs.worst_hop_us() < bounds.tick_us / 2
        && bounds.knobs.latest_message_us() == 0
        && bounds.knobs.plain_member == 0
        && cluster.members.keys().all(|id| cluster.is_healthy(*id))
        && cluster.health.links.values().all(|state| *state == LinkState::Cut)
}

/// The running members that this one reaches directly, including itself.
fn direct_links(cluster: &Cluster, id: u64) -> usize {
    cluster.without_replicas().filter(|other| cluster.health.connects(id, *other)).count()
}
