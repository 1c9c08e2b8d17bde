//! The membership of the cluster: pending changes, and machines that join and leave.
//!
//! The world learns the membership from the reports of its members. When a member is added, the world starts that
//! member's machine. When a member has applied its own removal, its process ends, as that of a real server does.
//! So it does when a peer tells it. The world stops a removed member that has learnt nothing when the last phase of the
//! run begins, as an operator would.

use std::collections::BTreeSet;
use std::sync::Arc;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::{Membership, reconfigure, replica};
use lockstep_core::member::repair::Part;

use super::Simulation;
use super::state::cluster::{Config, Open};
use crate::fault::change::{self, Change};
use crate::limits::{Circumstance, NEEDS_OPERATOR};
use crate::machine::Place;

/// The delay before the machine of an added member starts, counted from the first report of the addition.
pub(super) const JOIN_US: u64 = 100_000;

impl Simulation {
    /// Proposes a membership change at the member `by`. A proposal that fails is not repeated.
    pub(crate) fn change_membership(&mut self, by: u64, change: Change) {
        let mut request = change.request();
        if let reconfigure::Change::Add { max_learners, .. } = &mut request {
            *max_learners = self.site.learner_limit(by);
        }
        self.propose_change(by, change, &request, false);
    }

    /// `request` has the details of `change`. Returns the id of the proposal.
    pub(super) fn propose_change(
        &mut self,
        by: u64,
        change: Change,
        request: &reconfigure::Change,
        is_replica: bool,
    ) -> Option<u64> {
        let id = match self.site.propose(by, request, is_replica) {
            Ok(id) => id,
            Err(error) => {
                self.note_refusal(by, change, &error);
                return None;
            }
        };
        self.site.cluster.open.push(Open { id, change, index: None });
        self.site.cluster.asked.insert((by, id), change);
        Some(id)
    }

    /// The request may be a change that was refused when it was applied.
    pub(super) fn request_failed(&mut self, by: u64, request: u64, error: &EtcdError) {
        if let Some(change) = self.site.cluster.asked.remove(&(by, request)) {
            self.note_refusal(by, change, error);
        }
    }

    fn note_refusal(&mut self, by: u64, change: Change, error: &EtcdError) {
        if !self.schedule.is_drawn() {
            self.site.director.note(self.site.now_us, &change::line(change, by), error.message());
        }
    }

    /// A member reports the membership as of `index`.
    pub(super) fn members_shown(&mut self, id: u64, index: u64, membership: &Arc<Membership>) {
        self.site.machine(id).unaudited_members = Some((index, membership.clone()));
        self.site.wiped.members_shown(index, membership);
        let newest = self.site.cluster.newest();
        let voters: BTreeSet<u64> = membership.voters().map(|member| member.id).collect();
        let learners: BTreeSet<u64> = membership.learners().map(|member| member.id).collect();
        // An initial member first reports an empty membership, because it has not applied the bootstrap entries
        // yet.
        if index <= newest.index || voters.is_empty() || (&voters, &learners) == (&newest.voters, &newest.learners) {
            return;
        }
        let coming: Vec<u64> = voters.union(&learners).copied().collect();
        self.site.cluster.history.push(Config { index, voters, learners });
        for id in coming {
            if let Some(machine) = self.site.machines.get_mut(&id).filter(|machine| machine.place == Place::Spare) {
                let has_own_url = |url: &String| url.starts_with(&format!("http://m{id}:"));
                if membership.member(id).is_some_and(|member| !member.peer_urls.iter().any(has_own_url)) {
                    machine.place = Place::Awaited;
                    continue;
                }
                machine.place = Place::Member;
                machine.member.has_replica_flag &= replica::lacks_vote(membership, id);
                self.site.start_after(id, JOIN_US);
            }
        }
    }

    /// Stops removed members that do not know of their removal, and members that cannot rejoin, as an operator
    /// would. Called when the rest phase begins.
    pub(super) fn retire_removed(&mut self) {
        // Beside a voter that is lost for good, the strict checks may refuse each change.
        let is_lost = |id: &u64| self.site.cluster.is_voter(*id) && self.site.machines[id].place == Place::Lost;
        let lost = self.site.ids().into_iter().filter(is_lost).count();
        let is_blocked = self.site.knobs.strict_reconfig > 0 && lost > 0;
        let rejoins = self.site.knobs.auto_rejoin > 0 && !is_blocked;
        for id in self.site.ids() {
            // A sponsor makes the strict check of an addition in any case.
            let others = self.site.cluster.newest().voters.iter().filter(|voter| **voter != id).count();
            let lacks_sponsor = lost > 0 && 2 * lost + 1 >= others;
            if self.site.takes_part(id) && !self.site.cluster.belongs(id) {
                self.site.say(&format!("{id:x} was removed, and is taken out"));
                self.retire(id, Place::Gone, "removed");
            } else if self.site.machines[&id].place == Place::Wiped && (!rejoins || lacks_sponsor) {
                self.retire(id, Place::Lost, "wiped");
            } else if self.site.takes_part(id) && self.site.machines[&id].needs == Some(Part::Log) && lacks_sponsor {
                self.lose(id);
            }
        }
    }

    /// New voters and members without a log may wait for a quorum that needs one of them. The operator then starts the
    /// new ones without `--auto-rejoin`, as `docs/reference/known-problems.md` says, and the verdict is `limit`.
    pub(super) fn start_awaited_voters(&mut self) {
        let site = &mut self.site;
        let waiting = |id: &u64| site.machines[id].patient.is_some();
        let is_new = |id: &u64| waiting(id) && site.machines[id].needs.is_none() && !site.machines[id].has_entries;
        let lacks_log = |id: &u64| waiting(id) && site.machines[id].needs == Some(Part::Log);
        let (new, old): (Vec<u64>, Vec<u64>) = site.voters().into_iter().partition(is_new);
        let sound = Vec::from_iter(old.into_iter().filter(|id| !lacks_log(id)));
        let has_wiped = site.machines.values().any(|machine| machine.place == Place::Wiped);
        // One added voter alone must start by itself, and so must any number of initial members.
        let added = site.members().iter().filter(|id| is_new(id) && **id > site.knobs.members).count();
        let is_one_of_two = has_wiped || added > 1 || site.members().iter().any(lacks_log);
        if site.is_operated() || !is_one_of_two || site.has_quorum_of(&sound) {
            return;
        }
        for id in new {
            site.limits.excuses(NEEDS_OPERATOR, &[Circumstance::NewVoterIsUnproven], &[]);
            site.say(&format!("{id:x} is started without --auto-rejoin"));
            let machine = site.machine(id);
            (machine.patient, machine.flags.needs_no_sponsor) = (None, true);
            site.start_after(id, JOIN_US);
        }
    }
}
