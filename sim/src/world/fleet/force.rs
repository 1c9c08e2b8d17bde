//! Forced members: what they find at the URLs of their peers, and the checker's rules for a force.
//!
//! A start takes no time here, so no two members bid at once.

use lockstep_core::member::life_cycle::force::{Bid, RIVAL_PAUSE_MS, Runner, Sighting, yields};
use lockstep_core::member::life_cycle::{Reply, Start};
use lockstep_core::member::membership::Member;
use lockstep_core::sometimes;

use super::Fleet;
use super::host::{Host, Running, home, machine_at};
use super::ledger::Past;

impl Fleet {
    pub(super) fn survey(&self, at: u64, start: &mut Start, urls: &[String]) {
        let sight = |url: &String| self.sight(at, machine_at(url), start.bid());
        start.hear_cluster(&Vec::from_iter(urls.iter().map(sight)));
    }

    /// At each tick, as `src/server/jobs/rivals.rs` does.
    pub(super) fn watch_rivals(&mut self, at: u64) -> Option<()> {
        let pause_ticks = RIVAL_PAUSE_MS.div_ceil(self.knobs.heartbeat_ms);
        let own = self.running(at).filter(|it| it.ticks % pause_ticks == 0)?;
        let wins = |url: &String| yields(own.local, own.membership(), url, &self.sight(at, machine_at(url), None));
        let rival = machine_at(&self.hosts[&at].files().rivals().into_iter().find(wins)?);
        let by = self.hosts[&rival].volume.truth.past.clone();
        self.say(at, format_args!("yields to its rival {rival}"));
        self.judge(at, |ledger, truth| ledger.yields(truth, &by));
        self.running_mut(at)?.is_left_out = true;
        self.leave(at)
    }

    /// The rule that `--force-new-cluster` would break if it took effect at this start.
    pub(super) fn objection_to_force(&self, at: u64) -> Option<&'static str> {
        let Host { volume, forces, order, .. } = &self.hosts[&at];
        let truth = Some(&volume.truth).filter(|it| *forces && order.is_none() && it.original.is_none())?;
        let peer = |other: u64| {
            let is_known = truth.peers.contains(&other) && self.hosts[&other].volume.truth.past == truth.past;
            self.reach(at, other).filter(|it| is_known && it.publications.is_none())
        };
        let runs = |it: &&Member| it.id == truth.member_id || peer(home(it)).is_some();
        let has_majority = |it: &Running| {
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

    /// The single members that serve beside this one, were forced out of the same history, and had the time to meet it.
    pub(super) fn rivals_of(&self, at: u64) -> Vec<u64> {
        let truth = |at: u64| &self.hosts[&at].volume.truth;
        let former = |at: u64| {
            let Past::Of(index) = truth(at).past else { return None };
            let is_steady = self.now.saturating_since(self.hosts[&at].steady_since) > 3 * RIVAL_PAUSE_MS;
            let is_alone = self.running(at).is_some_and(|it| it.membership().members().count() == 1);
            Some(&self.ledger.lineages[index].former).filter(|it| matches!(it, Past::Of(_)) && is_steady && is_alone)
        };
        let is_rival = |other: &u64| truth(*other).left.contains(&at) && former(*other) == former(at);
        truth(at).left.iter().copied().filter(|other| former(at).is_some() && is_rival(other)).collect()
    }

    /// `own` is the bid of the process that asks.
    fn sight(&self, from: u64, to: u64, own: Option<Bid>) -> Sighting {
        let Some(peer) = self.reach(from, to) else {
            return own.filter(|_| from == to).map_or(Sighting::Nobody, Sighting::Bids);
        };
        let claim = peer.claim(0);
        Sighting::Runs(Runner {
            member_id: Some(peer.local.member_id),
            cluster_id: peer.local.cluster_id,
            members: peer.membership().members().cloned().collect(),
            history: claim.history,
            has_leader: claim.has_leader,
            log_end: if let Reply::End(end) = self.log_end(from, to) { Some(end) } else { None },
        })
    }
}
