//! The part of the checker that looks at all machines. Above all, caution must not cost the cluster: in the end, the
//! members of one history accept each other, and each replacement that can finish has finished.

use lockstep_core::member::membership::Member;

use super::Fleet;
use super::host::{Host, home};
use super::ledger::{Ledger, Past, Truth, Writes};
use crate::world::site::Failure;

/// The end is judged if the operator has done nothing for so many election timeouts, and no less than by default.
pub(super) const QUIET_TIMEOUTS: u64 = 20;

impl Fleet {
    pub(in crate::world) fn check_the_end(&mut self) -> Result<(), Failure> {
        if self.now.saturating_since(self.last_act) < QUIET_TIMEOUTS * self.knobs.election_ms.max(1_000) {
            return Ok(());
        }
        let idle = (0..self.ledger.lineages.len()).find_map(|index| self.idle_member(index));
        if let Some((at, place)) = idle.or_else(|| self.idle_restore()) {
            let story = format!("acknowledges no writes; it last said that it {}", self.hosts[&at].trouble);
            self.judge(at, |ledger, _| ledger.object(place, &story));
        }
        self.ledger.verdict()
    }

    /// Shows the ledger what a machine does with its volume.
    pub(super) fn judge(&mut self, at: u64, deed: impl FnOnce(&mut Ledger, &mut Truth)) {
        self.ledger.at = at;
        deed(&mut self.ledger, &mut self.hosts.get_mut(&at).expect("a machine of this fleet").volume.truth);
    }

    /// The writes of which these machines have a sound copy.
    pub(super) fn readable(&self, is_counted: impl Fn(u64) -> bool) -> Writes {
        let truths = self.hosts.iter().filter(|(at, _)| is_counted(**at)).map(|(_, host)| &host.volume.truth);
        truths.filter(|it| !it.is_damaged && !it.lacks_values).flat_map(|truth| &truth.writes).copied().collect()
    }

    pub(super) fn has_data(&self, at: u64) -> bool {
        !self.hosts[&at].volume.truth.writes.is_empty()
    }

    /// A machine whose data must keep the empty machine `at` from bootstrapping. Without `--auto-rejoin` that is one
    /// which the flags name and which answers. With it, either is enough. Unmounted volumes are invisible.
    pub(super) fn witness(&self, at: u64) -> Option<u64> {
        let is_steady = |at: u64| self.now.saturating_since(self.hosts[&at].steady_since) > 2 * self.knobs.heartbeat_ms;
        self.hosts.keys().copied().filter(|other| *other != at && self.has_data(*other)).find(|other| {
            let lists = self.reach(at, *other).is_some_and(|it| it.membership().members().any(|own| home(own) == at));
            let (is_named, calls) =
                (self.hosts[&at].named.contains(other), lists && is_steady(at) && is_steady(*other));
            if self.flags().auto_rejoin { is_named || calls } else { is_named && calls }
        })
    }

    fn idle_member(&self, index: usize) -> Option<(u64, &'static str)> {
        let (lineage, past) = (&self.ledger.lineages[index], Past::Of(index));
        // Rows are not repaired here, so a leader that lacks values may be unable to send a snapshot.
        let lacks_values = self.hosts.values().any(|host| host.volume.truth.lacks_values);
        let is_fit = |member: &&Member| {
            let (host, truth) = self.hosts.get(&home(member)).map(|it| (it, &it.volume.truth)).expect("a machine");
            is_sound(host) && truth.past == past && truth.member_id == member.id
        };
        let (learners, voters): (Vec<_>, Vec<_>) = lineage.members.1.iter().partition(|member| member.is_learner);
        let (fit, unfit): (Vec<&Member>, Vec<_>) = voters.into_iter().partition(is_fit);
        if fit.len() <= unfit.len() || lineage.has_amnesia || lacks_values || self.is_left_out(&past) {
            return None;
        }
        // A limit of Raft: only the lost leader knew that the change which makes them a majority is committed.
        let is_unaware = |member: &&Member| {
            let voters = self.running(home(member)).map(|running| running.member.voters()).unwrap_or_default();
            !voters.is_empty() && 2 * fit.iter().filter(|it| voters.contains(&it.id)).count() <= voters.len()
        };
        if fit.iter().all(is_unaware) {
            return None;
        }
        if let Some(at) = fit.into_iter().map(home).find(|at| !self.serves(*at)) {
            return Some((at, "a sound majority does not serve"));
        }
        let can_rejoin = |at: &u64| {
            let host = &self.hosts[at];
            let is_only_one = unfit.iter().all(|voter| home(voter) == *at);
            // An image from before the first entry is refused, and has to be emptied.
            let truth = &host.volume.truth;
            let is_kin = truth.past == past || truth.past == Past::Empty && !truth.is_rolled_back;
            self.flags().auto_rejoin && is_available(host) && !host.forces && is_only_one && is_kin && !self.serves(*at)
        };
        let removed = lineage.unseated.iter().copied().find(can_rejoin);
        let listed = unfit.iter().map(|voter| home(voter)).find(can_rejoin).filter(|_| learners.is_empty());
        removed.map(|at| (at, "a voter is removed and not added")).or(listed.map(|at| (at, "a member does not rejoin")))
    }

    fn idle_restore(&self) -> Option<(u64, &'static str)> {
        let is_unused = |host: &Host| is_sound(host) && matches!(host.volume.truth.past, Past::Restored(_));
        let unused = || self.hosts.iter().filter(|it| is_unused(it.1)).map(|(at, host)| (*at, &host.volume.truth.past));
        let is_majority = |past| 2 * unused().filter(|(_, other)| *other == past).count() as u64 > self.knobs.members;
        unused()
            .find(|(_, past)| is_majority(*past) && !self.is_left_out(past))
            .map(|(at, _)| (at, "a restored majority does not serve"))
    }

    fn is_left_out(&self, past: &Past) -> bool {
        self.hosts.values().any(|host| host.is_enabled && self.ledger.is_left_out(past, &host.volume.truth.past))
    }

    fn serves(&self, at: u64) -> bool {
        self.hosts[&at]
            .served
            .is_some_and(|last| self.now.saturating_since(last) < 5 * self.knobs.election_ms.max(1_000))
    }
}

fn is_available(host: &Host) -> bool {
    host.is_enabled && !host.is_isolated && host.volume.capacity_bytes.is_none()
}

fn is_sound(host: &Host) -> bool {
    is_available(host)
        && !host.volume.truth.is_damaged
        && !host.volume.truth.is_rolled_back
        && !host.volume.truth.is_refused
}
