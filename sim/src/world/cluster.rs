//! The membership of the cluster: pending changes, and machines that join and leave.
//!
//! The world learns the membership from the reports of its members. When a member is added, the world starts that
//! member's machine. When a member has applied its own removal, its process ends, as that of a real server does.
//! So it does when a peer tells it. The world stops a removed member that has learnt nothing when the last phase of the
//! run begins, as an operator would.
//!
//! The fault budget, which refuses faults that no cluster could survive, needs all former configurations: a member
//! that was down, or has lost unsynced entries, may still use the voters of an older configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockstep_core::member::error::EtcdError;
use lockstep_core::member::membership::{Membership, reconfigure, replica};
use lockstep_core::member::repair::Part;
use lockstep_proto::raftpb::{ConfChange, Entry, EntryType};
use prost::Message;

use super::Simulation;
use super::site::{Failure, Site};
use crate::check::Seen;
use crate::facts::{Fact, RepairFact};
use crate::fault::budget::Standing;
use crate::fault::change::{self, Change};
use crate::limits::{Circumstance, NEEDS_OPERATOR};
use crate::machine::{Machine, Place};

/// The delay before the machine of an added member starts, counted from the first report of the addition.
pub(super) const JOIN_US: u64 = 100_000;

#[derive(Debug, Default)]
pub(super) struct Cluster {
    /// All configurations, oldest first.
    history: Vec<Config>,
    open: Vec<Open>,
    /// All proposed changes, by the member that was asked and the id of the request.
    asked: BTreeMap<(u64, u64), Change>,
}

#[derive(Clone, Debug)]
struct Config {
    index: u64,
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
}

/// A requested membership change that no member has applied yet.
#[derive(Debug)]
struct Open {
    /// The id in the `ConfChange`.
    id: u64,
    change: Change,
    /// The log index of the committed change; `None` until the change is committed.
    index: Option<u64>,
}

impl Cluster {
    pub(super) fn new(members: u64) -> Cluster {
        // The log begins with one bootstrap entry for each initial member, so the last bootstrap entry has the index
        // `members`.
        let initial = Config { index: members, voters: (1..=members).collect(), learners: BTreeSet::new() };
        Cluster { history: vec![initial], open: Vec::new(), asked: BTreeMap::new() }
    }

    fn newest(&self) -> &Config {
        self.history.last().expect("the initial configuration is there")
    }

    pub(super) fn belongs(&self, id: u64) -> bool {
        let newest = self.newest();
        newest.voters.contains(&id) || newest.learners.contains(&id)
    }

    pub(super) fn is_voter(&self, id: u64) -> bool {
        self.newest().voters.contains(&id)
    }

    /// The log index of the oldest configuration that contains this member.
    pub(super) fn since(&self, id: u64) -> u64 {
        let is_here = |config: &&Config| config.voters.contains(&id) || config.learners.contains(&id);
        self.history.iter().find(is_here).map_or(u64::MAX, |config| config.index)
    }

    /// Records the log indexes at which requested changes were committed.
    pub(super) fn committed(&mut self, entries: &[Entry]) {
        for entry in entries.iter().filter(|entry| entry.r#type() == EntryType::EntryConfChange) {
            let Ok(change) = ConfChange::decode(entry.data.clone().unwrap_or_default()) else { continue };
            if let Some(open) = self.open.iter_mut().find(|open| open.id == change.id()) {
                open.index = Some(entry.index());
            }
        }
    }

    /// A member has applied all entries up to `index`, so changes up to this index are no longer pending.
    pub(super) fn applied(&mut self, index: u64) {
        self.open.retain(|open| open.index.is_none_or(|at| at > index));
    }
}

impl Site {
    /// Whether this machine is used by a member that was neither removed nor lost. The member may be down.
    pub(super) fn takes_part(&self, id: u64) -> bool {
        self.machines.get(&id).is_some_and(|machine| machine.place == Place::Member)
    }

    pub(super) fn standing(&self) -> Standing {
        let newest = self.cluster.newest();
        let of = |place| self.machines.iter().filter(move |(_, m)| m.place == place).map(|(id, _)| *id);
        // With `--auto-rejoin`, a member without entries cannot start beside a damaged one.
        let is_missing = |machine: &Machine| match machine.place {
            Place::Spare => false,
            Place::Member => machine.needs.is_some() || self.knobs.auto_rejoin > 0 && !machine.has_entries,
            Place::Awaited | Place::Gone | Place::Lost | Place::Wiped => true,
        };
        // `oldest` is the log index up to which the stores of all voters are durable. A configuration that was
        // replaced at or before this index is no longer in use. Voters whose store does not contain their own
        // addition yet are ignored: they know no configuration, and are unlikely to be elected.
        let oldest = of(Place::Member)
            .filter(|id| newest.voters.contains(id))
            .map(|id| (self.machines[&id].stored, self.cluster.since(id)))
            .filter(|(stored, since)| stored >= since)
            .map(|(stored, _)| stored)
            .min()
            .unwrap_or(newest.index);
        let first = self.cluster.history.iter().rposition(|config| config.index <= oldest).unwrap_or(0);
        Standing {
            voters: self.cluster.history[first..].iter().map(|config| config.voters.clone()).collect(),
            learners: newest.learners.clone(),
            lost: self.machines.iter().filter(|(_, machine)| is_missing(machine)).map(|(id, _)| *id).collect(),
            open: self.cluster.open.iter().map(|open| open.change).collect(),
            least: (self.knobs.members as usize).div_ceil(2),
        }
    }

    /// Machines that were never used. Those that a pending membership change is about to use come last.
    pub(super) fn spares(&self) -> Vec<u64> {
        let is_asked_for = |id: u64| self.cluster.open.iter().any(|open| open.change.member == id);
        let spares = self.machines.iter().filter(|(_, machine)| machine.place == Place::Spare);
        let mut spares: Vec<u64> = spares.map(|(id, _)| *id).collect();
        spares.sort_by_key(|id| (is_asked_for(*id), *id));
        spares
    }

    /// The voters of the newest known membership, except those whose machines were stopped for good.
    pub(super) fn voters(&self) -> Vec<u64> {
        self.ids().into_iter().filter(|id| self.cluster.is_voter(*id) && self.takes_part(*id)).collect()
    }

    /// All members of the newest known membership, except those whose machines were stopped for good.
    pub(super) fn members(&self) -> Vec<u64> {
        self.ids().into_iter().filter(|id| self.cluster.belongs(*id) && self.takes_part(*id)).collect()
    }

    /// The member that the operator tries after the member `after`: the voter with the next higher id, or else the
    /// first voter.
    pub(super) fn next_voter(&self, after: u64) -> u64 {
        let voters = self.voters();
        voters.iter().copied().find(|id| *id > after).or(voters.first().copied()).unwrap_or(after)
    }

    /// Whether these members contain a majority of the voters.
    pub(super) fn has_quorum_of(&self, members: &[u64]) -> bool {
        let voters = &self.cluster.newest().voters;
        2 * members.iter().filter(|id| voters.contains(id)).count() > voters.len()
    }
}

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
        if let reconfigure::Change::Remove { id } = request {
            self.site.tell(by, Fact::RemovalProposed(*id));
        }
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

    /// Removes a machine permanently, together with its disk.
    pub(crate) fn lose(&mut self, id: u64) {
        self.site.say(&format!("{id:x} is lost, and its disk with it"));
        self.retire(id, Place::Lost, "lost");
        let shown = self.site.show(&Seen::Lost { member: id });
        self.site.note(shown);
    }

    /// A member reports the membership as of `index`.
    pub(super) fn members_shown(&mut self, id: u64, index: u64, membership: &Arc<Membership>) -> Result<(), Failure> {
        self.site.show(&Seen::Members { member: id, index, membership })?;
        self.site.machine(id).unaudited_members = Some((index, membership.clone()));
        self.site.wiped.members_shown(index, membership);
        let newest = self.site.cluster.newest();
        let voters: BTreeSet<u64> = membership.voters().map(|member| member.id).collect();
        let learners: BTreeSet<u64> = membership.learners().map(|member| member.id).collect();
        // An initial member first reports an empty membership, because it has not applied the bootstrap entries
        // yet.
        if index <= newest.index || voters.is_empty() || (&voters, &learners) == (&newest.voters, &newest.learners) {
            return Ok(());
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
        Ok(())
    }

    /// Stops a machine for good. `place` says whether its member was removed or the machine was lost.
    pub(super) fn retire(&mut self, id: u64, place: Place, why: &str) {
        let machine = self.site.machine(id);
        (machine.patient, machine.callers) = (None, None);
        if place != Place::Wiped {
            self.site.tell(id, Fact::Repair(RepairFact::GivenUp));
        }
        let machine = self.site.machine(id);
        machine.place = place;
        machine.member.disk().crash_after(u64::MAX);
        if machine.member.is_up() {
            machine.member.kill();
            self.ended(id, why);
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
