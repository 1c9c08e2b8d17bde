//! The fault budget: refuses drawn faults that no Raft cluster could survive.
//!
//! Raft keeps acknowledged entries as long as members come back with what they synced, and makes progress as long
//! as a majority works. So there is no limit on
//!
//! * crashes, of any number of members at once and with any loss of unsynced data: every member comes back with
//!   what it synced;
//! * partitions, message loss, pauses and wrong clocks: they only delay progress.
//!
//! The budget limits damage: corruption, misdirected writes, unreadable files, failing calls, full or hung disks,
//! and machines that are lost permanently. A damaged member may be unable to read what it has synced. It is then down
//! until its disk is repaired. If a majority were damaged at the same time, an acknowledged entry could exist only
//! on damaged disks. The simulator repairs these disks, but nobody repairs real ones, and the entry would be lost.
//!
//! So a majority of the voters must be healthy at any time (`Standing::bears`). This must hold whether or not the
//! pending membership changes are applied. It must also hold for former sets of voters, because a member that has
//! not applied the latest changes still uses such a set. Clusters of one or two members get no damage, because
//! their majority consists of all members.
//!
//! Faults that are listed in a scenario are injected without asking the budget.

use std::collections::{BTreeMap, BTreeSet};

use super::Fault;
use super::change::{Change, MOST_MEMBERS, What};
use crate::words::print_members;

/// The kinds of fault that count as damage: a member may need help to recover from them.
const DAMAGE: &[&str] =
    &["full", "fsync-error", "read-error", "rot-wal", "rot-store", "corrupt", "misdirect", "error-once", "stall"];

#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// Damaged member -> the number of damaging faults on this member that have not ended.
    damaged: BTreeMap<u64, u64>,
}

/// The voters of the cluster, and how pending changes may alter them.
#[derive(Clone, Debug)]
pub(crate) struct Standing {
    /// All sets of voters that the raft configuration of some member may still contain, the newest last.
    pub voters: Vec<BTreeSet<u64>>,
    pub learners: BTreeSet<u64>,
    /// Members that will not run again: their machine is lost permanently, or they were removed.
    pub lost: BTreeSet<u64>,
    /// Membership changes that were requested, and that no member has applied yet.
    pub open: Vec<Change>,
    /// The smallest number of voters that may remain after removals.
    pub least: usize,
}

impl Standing {
    /// Whether the cluster has a healthy majority although the members `unwell` are damaged, whichever of the
    /// pending changes are applied.
    pub(crate) fn bears(&self, unwell: &BTreeSet<u64>) -> bool {
        self.voters.iter().all(|voters| {
            let may_come = |id: &u64| self.may(*id, |what| matches!(what, What::Add | What::Promote));
            let coming: BTreeSet<u64> = self.open.iter().map(|change| change.member).filter(may_come).collect();
            let is_unwell = |id: &&u64| unwell.contains(*id) || self.lost.contains(*id);
            let may_leave = |id: &&u64| self.may(**id, |what| what == What::Remove);
            let well = voters.iter().filter(|id| !is_unwell(id) && !may_leave(id)).count();
            let not = voters.union(&coming).filter(is_unwell).count();
            well > not
        })
    }

    fn may(&self, id: u64, change: impl Fn(What) -> bool) -> bool {
        self.open.iter().any(|open| open.member == id && change(open.what))
    }

    /// Whether the cluster is neither too large nor too small, whichever of the pending changes are applied.
    fn has_sound_size(&self) -> bool {
        let Some(voters) = self.voters.last() else { return true };
        let stay = voters.iter().filter(|id| !self.may(**id, |what| what == What::Remove)).count();
        let all: BTreeSet<u64> = voters.union(&self.learners).copied().collect();
        let come = |change: &&Change| matches!(change.what, What::Add | What::Learner) && !all.contains(&change.member);
        let coming: BTreeSet<u64> = self.open.iter().filter(come).map(|change| change.member).collect();
        stay >= self.least.min(voters.len()) && (coming.is_empty() || all.len() + coming.len() <= MOST_MEMBERS)
    }
}

impl Budget {
    /// Admits a fault, or returns why the fault is refused. An admitted fault counts until [`Budget::over`] is
    /// called for it.
    pub(crate) fn admit(&mut self, fault: &dyn Fault, mut standing: Standing) -> Result<(), String> {
        let is_damage = DAMAGE.contains(&fault.kind());
        let (changes, loses) = (fault.changes(), fault.loses());
        if !is_damage && changes.is_empty() && loses.is_none() {
            return Ok(());
        }
        standing.lost.extend(loses);
        standing.open.extend(changes.iter().copied());
        if !changes.is_empty() && !standing.has_sound_size() {
            return Err(format!("there would be more than {MOST_MEMBERS} members, or too few"));
        }
        let mut unwell: BTreeSet<u64> = self.damaged.keys().copied().collect();
        if is_damage {
            unwell.extend(fault.members());
        }
        if !standing.bears(&unwell) {
            let all: Vec<u64> = unwell.union(&standing.lost).copied().collect();
            return Err(format!("a majority is to be well at any time, and {} would not be", print_members(&all)));
        }
        if is_damage {
            for member in fault.members() {
                *self.damaged.entry(member).or_default() += 1;
            }
        }
        Ok(())
    }

    /// Stops counting an admitted fault, which has ended or had no effect.
    pub(crate) fn over(&mut self, fault: &dyn Fault) {
        if !DAMAGE.contains(&fault.kind()) {
            return;
        }
        for member in fault.members() {
            let left = self.damaged.get(&member).map_or(0, |count| count - 1);
            if left == 0 {
                self.damaged.remove(&member);
            } else {
                self.damaged.insert(member, left);
            }
        }
    }
}
