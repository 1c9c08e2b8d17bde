//! Which machines are members, voters and spares, by the newest configuration that any member has reported.

use super::site::Site;
use crate::fault::budget::Standing;
use crate::machine::{Machine, Place};

impl Site {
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
