//! Forced members: how they watch for rivals, and the checker's rules for a force.

use lockstep_core::member::life_cycle::force::{RIVAL_PAUSE_MS, yields};
use lockstep_core::member::membership::Member;
use lockstep_core::sometimes;

use super::Scene;
use super::ledger::{Past, Writes};
use crate::machine::Flags;
use crate::world::events::What;
use crate::world::state::naming::{home, number_in};
use crate::world::state::peering::Running;

impl Scene<'_> {
    /// At each tick, as `src/server/jobs/rivals.rs` does.
    pub(super) fn watch_rivals(&mut self, at: u64, ticks: u64) -> Option<()> {
        let pause_ticks = RIVAL_PAUSE_MS.div_ceil(self.site.knobs.heartbeat_ms);
        let own = self.running(at).filter(|_| ticks.is_multiple_of(pause_ticks))?;
        let wins = |url: &String| yields(own.local, own.membership(), url, &self.site.sight(at, url, None));
        let rival = number_in(&self.site.files_of(at).rivals().into_iter().find(wins)?);
        let by = self.hosts[&rival].volume.truth.past.clone();
        self.say(at, format_args!("yields to its rival {rival}"));
        self.judge(at, |ledger, truth| ledger.yields(truth, &by));
        self.site.running_mut(at)?.0.is_left_out = true;
        self.site.after(0, at, self.site.boot_of(at), What::Leave);
        Some(())
    }

    /// The rule that `--force-new-cluster` would break if it took effect at this start.
    pub(super) fn objection_to_force(&self, at: u64) -> Option<&'static str> {
        let Flags { forces, order, .. } = &self.site.machines[&at].flags;
        let truth =
            Some(&self.hosts[&at].volume.truth).filter(|it| *forces && order.is_none() && it.original.is_none())?;
        let peer = |other: u64| self.known_peer(at, other);
        let runs = |it: &&Member| it.id == truth.member_id || peer(home(it)).is_some();
        let has_majority = |it: Running| {
            let votes = it.membership().voters().any(|voter| voter.id == it.local.member_id);
            votes && 2 * it.membership().voters().filter(runs).count() > it.membership().voters().count()
        };
        if truth.has_spent_force {
            sometimes!("judged: fleet's force flag is stale");
            return Some("a stale flag splits a cluster");
        }
        truth.peers.iter().copied().filter_map(peer).any(has_majority).then(|| {
            sometimes!("judged: fleet's force is beside a majority");
            "a force overrules a majority"
        })
    }

    /// What a force at this machine must not lose.
    pub(super) fn writes_of_peers(&self, at: u64) -> Writes {
        let peers = self.hosts.iter().filter(|(other, _)| self.known_peer(at, **other).is_some());
        peers.flat_map(|(_, host)| &host.volume.truth.writes).copied().collect()
    }

    /// The single members that serve beside this one, were forced out of the same history, and had the time to meet it.
    pub(super) fn rivals_of(&self, at: u64) -> Vec<u64> {
        let truth = |at: u64| &self.hosts[&at].volume.truth;
        let former = |at: u64| {
            let Past::Of(index) = truth(at).past else { return None };
            let is_steady = self.steady_ms(at) > 3 * RIVAL_PAUSE_MS;
            let is_alone = self.running(at).is_some_and(|it| it.membership().members().count() == 1);
            Some(&self.ledger.lineages[index].former).filter(|it| matches!(it, Past::Of(_)) && is_steady && is_alone)
        };
        let is_rival = |other: &u64| truth(*other).left.contains(&at) && former(*other) == former(at);
        truth(at).left.iter().copied().filter(|other| former(at).is_some() && is_rival(other)).collect()
    }

    /// The member at `other`, if the volume of `at` lists it, and it has the same history, answers, and has published.
    fn known_peer(&self, at: u64, other: u64) -> Option<Running<'_>> {
        let truth = &self.hosts[&at].volume.truth;
        let is_known = truth.peers.contains(&other) && self.hosts[&other].volume.truth.past == truth.past;
        self.reach(at, other).filter(|it| is_known && it.is_published)
    }
}
