//! The part of the checker that looks at all machines. Above all, caution must not cost the cluster: in the end, the
//! members of one history accept each other, and each replacement that can finish has finished.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockstep_core::member::membership::Member;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{RangeOptions, Read};
use lockstep_core::sometimes;

use super::Scene;
use super::host::Host;
use super::ledger::{Lineage, Past, Truth, Writes, writes_in};
use crate::limits::Circumstance;
use crate::world::state::naming::home;

/// The end is judged if the operator has done nothing for so many election timeouts, and no less than by default.
pub(super) const QUIET_TIMEOUTS: u64 = 20;

/// A machine, and the rule that it breaks.
type Objection = Option<(u64, &'static str)>;

impl Scene<'_> {
    pub(in crate::world) fn check_the_end(&mut self) {
        let quiet_ms = self.timeouts_ms(QUIET_TIMEOUTS);
        let is_quiet = self.now.saturating_since(self.operator.last_act.max(self.operator.calm_since)) >= quiet_ms;
        self.demand_all_writes(is_quiet);
        if !is_quiet {
            let note = format!("who serves in the end is not judged: an act or a fault was in the last {quiet_ms} ms");
            return self.site.counted.notes.push(note);
        }
        self.demand_service();
        for at in 1..=self.site.knobs.machines() {
            if let Some(place) = self.wrong_answers(at) {
                self.judge(at, |ledger, _| ledger.object(place, "still serves so at the end"));
            }
            for rival in self.rivals_of(at) {
                let circumstance = (!self.site.are_linked(at, rival)).then_some(Circumstance::RivalIsCutOff);
                let story = format!("serves beside machine {rival}");
                self.judge(at, |ledger, _| ledger.object_in(circumstance, "two forced survivors serve", &story));
            }
        }
    }

    /// The writes of which these machines have a sound copy.
    pub(super) fn readable(&self, is_counted: impl Fn(u64) -> bool) -> Writes {
        let truths = self.hosts.iter().filter(|(at, _)| is_counted(**at)).map(|(_, host)| &host.volume.truth);
        truths.filter(|it| !it.is_damaged() && !it.lacks_values).flat_map(|truth| &truth.writes).copied().collect()
    }

    pub(super) fn has_data(&self, at: u64) -> bool {
        !self.hosts[&at].volume.truth.writes.is_empty()
    }

    /// A machine whose data must keep the empty machine `at` from bootstrapping. That is one which calls it, and
    /// with `--auto-rejoin` also one which the flags name. Unmounted volumes are invisible.
    pub(super) fn witness(&self, at: u64) -> Option<u64> {
        let is_steady = |at: u64| self.steady_ms(at) > 2 * self.site.knobs.heartbeat_ms;
        self.hosts.keys().copied().filter(|other| *other != at && self.has_data(*other)).find(|other| {
            let named = &self.site.machines[&at].flags.named;
            let is_named = named.contains(other);
            // Flags that name several members of another cluster may take over an address.
            let is_own =
                |cluster_id| is_named || named.len() == 1 || cluster_id == self.site.initial(at, named).0.cluster_id;
            let caller = self.reach(at, *other).filter(|it| is_own(it.local.cluster_id));
            let lists = caller.is_some_and(|it| it.membership().members().any(|own| home(own) == at));
            let calls = lists && is_steady(at) && is_steady(*other);
            calls || is_named && self.site.repair_flags().auto_rejoin
        })
    }

    /// Once the members have compared their data, agree, and have all served, their history is judged in full again.
    pub(super) fn end_amnesia(&mut self, at: u64) -> Option<()> {
        let past = self.hosts[&at].volume.truth.past.clone();
        let since = self.ledger.lineage(&past)?.amnesia.as_ref()?.since;
        let (view, membership) = self.running(at).map(|own| (own.view(), own.membership().clone()))?;
        let agrees = |other: u64| {
            let Host { client, volume, .. } = &self.hosts[&other];
            let running = self.running(other).filter(|it| membership.member(it.local.member_id).is_some());
            let has_served = volume.truth.past == past && client.served[0] > Some(since);
            has_served
                && !volume.truth.is_rolled_back
                && running.is_some_and(|it| !self.is_unchecked(other) && are_equal(&it.view(), &view))
        };
        let volumes = self.hosts.iter().filter(|(_, host)| host.volume.truth.past == past).map(|(other, _)| *other);
        let is_hidden = self.hosts.values().flat_map(|host| &host.unmounted).any(|it| it.truth.past == past);
        (!is_hidden && volumes.chain(membership.members().map(home)).all(agrees)).then_some(())?;
        self.say(at, "agrees with all members again");
        // A leader has overwritten the others.
        let (writes, truths) = (writes_in(&view), self.hosts.values_mut().map(|host| &mut host.volume.truth));
        truths.filter(|truth| truth.past == past).for_each(|truth| truth.writes.retain(|it| writes.contains(it)));
        self.judge(at, |ledger, truth| ledger.agrees(truth, view.applied_index(), &membership, &writes));
        Some(())
    }

    fn demand_service(&mut self) {
        let of_history = |index| Some((self.idle_member(index)?, self.hindrances(index)));
        let mut idle = Vec::from_iter((0..self.ledger.lineages.len()).filter_map(of_history));
        idle.extend(self.idle_restore().map(|(at, place)| {
            let is_left_out = self.is_left_out(&self.hosts[&at].volume.truth.past);
            ((at, place), Vec::from_iter(is_left_out.then_some(Circumstance::RestoredTwice)))
        }));
        idle.extend(self.idle_copies().map(|objection| (objection, Vec::new())));
        // Each sound majority has had its objection.
        if idle.is_empty() && !self.hosts.keys().any(|at| self.serves(*at)) {
            idle.push(((1, "no member serves"), vec![Circumstance::MajorityIsLost]));
        }
        for ((at, place), circumstances) in idle {
            let (client, trouble) = (&self.hosts[&at].client, &self.site.machines[&at].trouble);
            let served_ms = client.served.map(|last| last.map_or(0, |last| last.0));
            let story = format!("has last served writes and reads at {served_ms:?} ms, and said it {trouble}");
            self.judge(at, |ledger, _| ledger.object_in(circumstances, place, &story));
        }
    }

    /// If no member serves, a write counts as kept while a sound volume has it. Until the quiet time has passed, so it
    /// does on each volume of a history that serves.
    fn demand_all_writes(&mut self, is_quiet: bool) {
        let (mut serving, mut shown) = (BTreeSet::new(), Writes::new());
        for (at, host) in self.hosts.iter().filter(|(at, _)| self.serves(**at)) {
            if let (Past::Of(index), Some(running)) = (&host.volume.truth.past, self.running(*at)) {
                serving.insert(*index);
                shown.extend(writes_in(&running.view()));
            }
        }
        if serving.is_empty() {
            shown = self.readable(|_| true);
            shown.extend(self.hosts.values().flat_map(|host| &host.unmounted).flat_map(|it| &it.truth.writes));
        }
        let mut truths = self.hosts.values().map(|host| &host.volume.truth);
        let may_serve_soon = |truth: &&Truth| !is_quiet && matches!(truth.past, Past::Of(it) if serving.contains(&it));
        shown.extend(truths.clone().filter(may_serve_soon).flat_map(|truth| &truth.writes));
        let is_restored = truths.any(|truth| matches!(truth.past, Past::Restored(_)));
        let idle = if is_restored { Circumstance::Restored } else { Circumstance::MajorityIsLost };
        self.judge(1, |ledger, _| ledger.ends(&serving, idle, &shown));
    }

    /// What may keep the sound majority of this history from serving.
    fn hindrances(&self, index: usize) -> Vec<Circumstance> {
        let past = Past::Of(index);
        let Lineage { members: (_, members), standbys, .. } = &self.ledger.lineages[index];
        let has_standby = members.iter().any(|member| member.is_learner && standbys.contains(&home(member)));
        let found = [
            has_standby.then_some(Circumstance::LearnersAreFull),
            self.ledger.amnesia(&past),
            self.is_left_out(&past).then_some(Circumstance::Forced),
        ];
        found.into_iter().flatten().collect()
    }

    /// The voters of this history that are fit, and the others.
    fn voters(&self, index: usize) -> (Vec<&Member>, Vec<&Member>) {
        let voters = self.ledger.lineages[index].members.1.iter().filter(|member| !member.is_learner);
        voters.partition(|member| self.is_fit(member, index))
    }

    fn is_fit(&self, member: &Member, index: usize) -> bool {
        self.is_sound(home(member)) && self.has_its_volume(member, index)
    }

    fn has_its_volume(&self, member: &Member, index: usize) -> bool {
        let truth = &self.hosts[&home(member)].volume.truth;
        truth.past == Past::Of(index) && truth.member_id == member.id
    }

    fn idle_member(&self, index: usize) -> Objection {
        let (lineage, past, (fit, unfit)) = (&self.ledger.lineages[index], Past::Of(index), self.voters(index));
        if fit.len() <= unfit.len() {
            return None;
        }
        let is_fit = |member: &&Member| self.is_fit(member, index);
        sometimes!("judged: fleet's sound majority serves");
        // Otherwise nobody can send a snapshot, and the check before a removal must refuse: the files that would be
        // given up may be the last copy.
        let has_source = fit.iter().any(|voter| !self.hosts[&home(voter)].volume.truth.lacks_values);
        let lacks_snapshot = |at: u64| {
            let leader = self.leader_of(at).filter(|_| !has_source);
            leader
                .zip(self.running(at))
                .is_some_and(|(leader, own)| own.status().last_index < leader.member.log_first())
        };
        let is_idle = |at: &u64| !self.serves(*at) && !lacks_snapshot(*at);
        if let Some(at) = fit.iter().copied().map(home).find(is_idle) {
            return Some((at, "a sound majority does not serve"));
        }

        let is_replica =
            |member: &&Member| lineage.replicas.contains(&member.id) && self.site.has_replica_flag(home(member));
        let replicas = Vec::from_iter(lineage.members.1.iter().filter(|member| member.is_learner).filter(is_replica));
        sometimes!(replicas.iter().any(is_fit), "judged: fleet's replica serves");
        if let Some(at) = replicas.iter().copied().filter(is_fit).map(home).find(is_idle) {
            return Some((at, "a replica does not serve"));
        }

        let can_fetch = |member: &&&Member| {
            let at = home(member);
            let Truth { lacks_store, lacks_log, .. } = self.hosts[&at].volume.truth;
            self.site.repair_flags().auto_repair && lacks_store && !lacks_log && !self.forces(at) && self.may_vote(at)
        };
        let listed = || unfit.iter().chain(&replicas);
        if let Some(member) = listed().filter(|member| self.has_its_volume(member, index)).find(can_fetch) {
            return Some((home(member), "a member with a sound log fetches no store"));
        }

        let can_rejoin = |at: &u64| {
            let host = &self.hosts[at];
            let is_only_one = unfit.iter().all(|voter| home(voter) == *at);
            // An image from before the first entry may be refused, and then has to be emptied.
            let truth = &host.volume.truth;
            let is_kin = truth.past == past || truth.past == Past::Empty && !truth.is_rolled_back;
            let is_wanted = self.is_available(*at) && !self.forces(*at) && !truth.is_left_out;
            self.site.repair_flags().auto_rejoin && is_wanted && is_only_one && is_kin && has_source
        };
        sometimes!(lineage.unseated.iter().any(can_rejoin), "judged: fleet's member has rejoined");
        let removed = lineage.unseated.iter().copied().filter(can_rejoin).find(|at| !self.serves(*at));
        let listed = listed().map(|member| home(member)).filter(can_rejoin).find(|at| !self.serves(*at));
        removed.map(|at| (at, "a voter is removed and not added")).or(listed.map(|at| (at, "a member does not rejoin")))
    }

    fn idle_restore(&self) -> Objection {
        let pasts = || self.hosts.iter().map(|(at, host)| (*at, &host.volume.truth.past));
        let unused = || pasts().filter(|(at, past)| self.is_sound(*at) && matches!(past, Past::Restored(_)));
        let is_majority =
            |past| 2 * unused().filter(|(_, other)| *other == past).count() as u64 > self.site.knobs.members;
        unused().find(|(_, past)| is_majority(*past)).map(|(at, _)| (at, "a restored majority does not serve"))
    }

    /// If all members have returned to old copies, nobody has anything better to wait for.
    fn idle_copies(&self) -> Objection {
        let reverted = Some(&self.operator.reverted).filter(|all| all.iter().all(|at| self.is_available(*at)))?;
        let first = *reverted.first()?;
        sometimes!("judged: fleet serves after all were reverted");
        (!reverted.iter().any(|at| self.serves(*at))).then_some((first, "a reverted cluster does not serve"))
    }

    /// The voters of this one's cluster, if each has its member's sound volume, and all are rolled back.
    pub(super) fn all_reverted(&self, at: u64) -> Option<Vec<u64>> {
        let past @ Past::Of(index) = &self.hosts[&at].volume.truth.past else { return None };
        let members = &self.ledger.lineages[*index].members.1;
        let is_reverted = |member: &Member| {
            let (truth, forces) = (&self.hosts[&home(member)].volume.truth, self.forces(home(member)));
            let is_sound = !truth.is_damaged() && !truth.lacks_values && !truth.is_left_out && !forces;
            let knows_all = members.iter().all(|it| it.id == member.id || truth.peers.contains(&home(it)));
            let is_own = (&truth.past, truth.member_id) == (past, member.id);
            truth.is_rolled_back && is_own && is_sound && knows_all && truth.peers.len() + 1 == members.len()
        };
        // A known old copy waits as long as a learner, or a later image, has what it lacks.
        let is_known = members.iter().any(|member| self.hosts[&home(member)].volume.truth.is_shown_old);
        let counted = || members.iter().filter(|member| is_known || !member.is_learner);
        let imaged_ms = |at: u64| self.hosts[&at].volume.imaged_ms;
        let has_nothing_better = !is_known || counted().all(|member| imaged_ms(home(member)) == imaged_ms(at));
        (counted().all(is_reverted) && has_nothing_better && !self.is_left_out(past))
            .then(|| counted().map(home).collect())
    }

    /// These rules hold in spite of an amnesia.
    fn wrong_answers(&self, at: u64) -> Option<&'static str> {
        let (running, volume) = (self.running(at)?, &self.hosts[&at].volume);
        let dismisses = |other: u64| {
            let is_successor = self.ledger.succeeds(&self.hosts[&other].volume.truth.past, &volume.truth.past);
            is_successor && self.reach(at, other).is_some_and(|it| it.membership().is_removed(running.local.member_id))
        };
        let is_steady = self.steady_ms(at) > self.timeouts_ms(2);
        if is_steady && running.membership().members().map(home).any(dismisses) {
            return Some("a former member runs beside the recovered cluster");
        }
        let (view, leader) = (running.view(), self.leader_of(at).filter(|_| self.serves(at))?);
        // A replica compares itself after two reads.
        let led_ms = self.now.saturating_since(self.hosts[&at].process.jobs.leader_since);
        (led_ms > self.timeouts_ms(3)).then_some(())?;
        sometimes!("judged: fleet's member equals its leader");
        (!are_equal(&view, &leader.view())).then_some("a member has other data than its leader")
    }

    fn is_left_out(&self, past: &Past) -> bool {
        self.hosts
            .iter()
            .any(|(at, host)| self.site.is_wanted(*at) && self.ledger.is_left_out(past, &host.volume.truth.past))
    }

    /// Whether its client gets answers to writes and reads.
    fn serves(&self, at: u64) -> bool {
        let is_recent = |last| self.now.saturating_since(last) < self.timeouts_ms(5);
        self.hosts[&at].client.served.iter().all(|last| last.is_some_and(is_recent))
    }

    fn timeouts_ms(&self, count: u64) -> u64 {
        count * self.site.knobs.election_ms.max(1_000)
    }

    fn forces(&self, at: u64) -> bool {
        self.site.machines[&at].flags.forces
    }

    fn is_available(&self, at: u64) -> bool {
        let Host { is_isolated, volume, .. } = &self.hosts[&at];
        self.site.is_wanted(at) && !is_isolated && volume.capacity_bytes.is_none() && !volume.truth.is_diverged
    }

    fn may_vote(&self, at: u64) -> bool {
        let Truth { is_rolled_back, is_refused, is_left_out, has_spent_force, .. } = self.hosts[&at].volume.truth;
        // The operator has to remove a force that is refused. One that is left over must not keep its member out.
        let refuses_force = self.forces(at) && !has_spent_force && !self.site.machines[&at].has_process();
        self.is_available(at) && !is_rolled_back && !is_refused && !is_left_out && !refuses_force
    }

    fn is_sound(&self, at: u64) -> bool {
        self.may_vote(at) && !self.hosts[&at].volume.truth.is_damaged()
    }
}

/// Compares the keys at the newest revision that both have.
fn are_equal(one: &View, other: &View) -> bool {
    let revision = one.rev().min(other.rev());
    revision >= one.compact_rev().max(other.compact_rev()) && keys_at(one, revision) == keys_at(other, revision)
}

fn keys_at(view: &View, rev: i64) -> Vec<(Bytes, i64)> {
    let found = view.heads(&[0], &[0], RangeOptions { rev, ..RangeOptions::default() });
    found.expect("only values are damaged").kvs.into_iter().map(|kv| (kv.key, kv.mod_revision)).collect()
}
