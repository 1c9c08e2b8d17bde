//! The operator's changes of the membership.

use lockstep_core::member::membership::reconfigure::{Change, newcomer};
use lockstep_core::member::membership::{DEFAULT_MAX_LEARNERS, Member, replica};
use lockstep_core::member::raft::Role;
use lockstep_core::member::repair::precheck::{self, Condition};

use super::Retention;
use super::Scene;
use super::host::Volume;
use crate::fault::change::peer_url;
use crate::fault::operator::Verb;
use crate::machine::Place;
use crate::world::Simulation;
use crate::world::cluster::JOIN_US;
use crate::world::state::naming::home;

pub(super) const KILLED: &str = "operator";

impl Scene<'_> {
    /// `member add`, and the flags that it prints.
    pub(super) fn add(&mut self, at: u64, verb: Verb) -> Result<(), String> {
        let mut running = self.hosts.keys().filter_map(|by| Some((*by, self.reach(at, *by)?)));
        let (by, leader) = running.find(|(_, it)| it.status().role == Role::Leader).ok_or("nobody leads")?;
        let named = leader.membership().members().map(home).chain([at]).collect();
        let member = newcomer(leader.membership(), vec![peer_url(at)], verb != Verb::Add, self.now.0 / 1_000);
        let is_listed = self.running(at).is_some_and(|it| leader.membership().member(it.local.member_id).is_some());
        let is_replica = verb == Verb::Replica;
        let replicas = replica::ids(leader.membership()).len() + usize::from(is_replica);
        let max_learners = Some(replica::limit_with(leader.membership(), DEFAULT_MAX_LEARNERS, replicas));
        self.site.propose(by, &Change::Add { member, max_learners }, is_replica).map_err(|it| it.to_string())?;
        // The cluster will refuse the URL of a member, so the process keeps its flags.
        if is_listed {
            return Ok(());
        }
        self.judge(by, |ledger, truth| match ledger.lineage(&truth.past) {
            Some(lineage) if verb == Verb::Standby => _ = lineage.standbys.insert(at),
            _ => ledger.is_reconfigured(truth),
        });
        let machine = self.site.machine(at);
        (machine.flags.named, machine.flags.joins, machine.member.has_replica_flag) = (named, true, is_replica);
        self.enable(at, JOIN_US);
        Ok(())
    }

    pub(super) fn promote(&mut self, at: u64) -> Result<(), String> {
        let by = self.site.promoter(at).ok_or("it is no learner that has caught up")?;
        let change = Change::Promote { id: self.site.id_at(at), is_ready: true };
        self.site.propose(by, &change, false).map_err(|it| it.to_string())?;
        self.site.machine(at).member.has_replica_flag = false;
        Ok(())
    }

    /// `member retain`
    pub(super) fn retain(&mut self, kept: &[u64]) -> Result<(), String> {
        let by = kept[0];
        let membership = self.running(by).filter(|it| it.status().leader != 0).ok_or("nobody leads")?.membership();
        let examine = |voter: &Member| {
            let condition = match self.reach(by, home(voter)).filter(|peer| peer.local.member_id == voter.id) {
                None => Condition::Absent,
                Some(peer) if peer.view().known_damage() > 0 => Condition::Damaged,
                Some(_) => Condition::Sound,
            };
            (voter.name.clone(), condition)
        };
        let stays = |member: &&Member| kept.contains(&home(member)) || replica::is_replica(membership, member.id);
        precheck::check(&Vec::from_iter(membership.voters().filter(stays).map(examine)), None)?;
        let mut surplus = Vec::from_iter(membership.members().filter(|member| !stays(member)).cloned());
        surplus.sort_by_key(|member| self.reach(by, home(member)).map(|peer| peer.status().role == Role::Leader));
        self.operator.retention = Some(Retention { by, surplus });
        self.judge(by, |ledger, truth| ledger.is_reconfigured(truth));
        Ok(())
    }
}

impl Simulation {
    /// At each tick. Once they are all removed, their volumes are deleted, as the chart does.
    pub(in crate::world) fn remove_surplus(&mut self, at: u64) -> Option<()> {
        let mut scene = self.fleet.as_mut()?.at(&mut self.site);
        let retention = scene.operator.retention.as_ref().filter(|it| it.by == at)?;
        let membership = scene.running(at)?.membership();
        if let Some(id) = retention.surplus.iter().map(|member| member.id).find(|id| !membership.is_removed(*id)) {
            return scene.site.propose(at, &Change::Remove { id }, false).ok().map(drop);
        }
        let surplus = Vec::from_iter(scene.operator.retention.take()?.surplus.iter().map(home));
        let (before, after) = (scene.readable(|_| true), scene.readable(|other| !surplus.contains(&other)));
        scene.judge(at, |ledger, truth| ledger.destroys(&truth.past, &before, &after));
        for other in surplus {
            self.disable(other);
            self.scene().host(other).volume = Volume::default();
            self.scene().mount(other);
        }
        Some(())
    }

    /// The process ends, and its supervisor starts no other one.
    pub(super) fn disable(&mut self, at: u64) {
        self.site.machine(at).place = Place::Spare;
        self.kill(at, KILLED);
    }
}
