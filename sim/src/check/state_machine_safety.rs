//! State machine safety (Raft, section 5.4.3): no two members, and no two boots of one member, commit different
//! entries at the same index.
//!
//! This rule depends on two others, which are checked here as well:
//!
//! * An entry is committed only when a majority has it durably (section 5.3). A leader may count itself as part of
//!   this majority only once its own write is durable (thesis 10.2.1).
//! * A committed entry is never overwritten.
//!
//! The checker sees every entry that is passed to an apply machine. It also sees the commit index of each leader
//! after each step, because leaders decide which entries are committed. An entry counts as durable on a member only
//! if the member has synced the entry before the commit. So if members acknowledge an entry before they have synced
//! it, the checker notices this at the commit, without a crash (etcd #14370).
//!
//! The majority is counted among the voters in the raft configuration of the member that commits. One step can both
//! commit entries and change this configuration, and the checker does not see in which order. So it accepts a
//! majority of the voters from before the member's last step, or of those from after it. [`super::membership`]
//! checks the configuration itself.

use std::collections::BTreeMap;

use lockstep_core::member::raft::{Persist, Role, Status};
use lockstep_core::wal::SnapshotMark;
use lockstep_proto::raftpb::Entry;

use super::expected_log::Mirror;
use super::log_matching::digest;
use super::{Checker, Objection, PerMember, Seen, is_majority, object};
use crate::facts::Fact;

#[derive(Debug, Default)]
pub(crate) struct StateMachineSafety {
    /// The entries up to this index were committed before the history began.
    inherited: Option<u64>,
    /// By index.
    committed: BTreeMap<u64, Committed>,
    /// The checker has found the entries up to this index to be durable on a majority.
    settled: u64,
    of: PerMember<Member>,
}

#[derive(Clone, Copy, Debug)]
struct Committed {
    term: u64,
    digest: u64,
    /// The first member that committed this entry.
    member: u64,
}

#[derive(Debug, Default)]
struct Member {
    mirror: Mirror,
    /// Entries up to this index were passed to the apply machine, or were in the store at boot.
    handed_out: u64,
    /// The voters of the member's raft configuration: before its last step, and after that step.
    voters: [Vec<u64>; 2],
    /// It takes part after a wipe, which [`super::admission`] judges. Its log is not shown.
    is_hidden: bool,
}

impl StateMachineSafety {
    fn booted(&mut self, member: u64, first: u64, log: &[Entry], applied: u64) -> Result<(), Objection> {
        let this = self.of.of(member);
        // If the log is wrong, this is ignored here, because the checker `log_matching` objects to it.
        let _ = this.mirror.booted(first, log);
        this.handed_out = applied;
        self.applied(member, applied)
    }

    fn stepped(&mut self, status: &Status, voters: &[u64]) -> Result<(), Objection> {
        let this = self.of.of(status.id);
        this.voters.swap(0, 1);
        voters.clone_into(&mut this.voters[1]);
        if status.role != Role::Leader || status.commit <= self.settled {
            return Ok(());
        }
        match self.of.of(status.id).mirror.written().term(status.commit) {
            Some(term) => self.settle(status.id, status.commit, term),
            None => Ok(()),
        }
    }

    fn committed(&mut self, member: u64, entries: &[Entry]) -> Result<(), Objection> {
        for entry in entries {
            let (index, term) = (entry.index(), entry.term());
            let this = self.of.of(member);
            if index != this.handed_out + 1 && member != 0 {
                let story = format!("member {member} commits entry {index} after entry {}", this.handed_out);
                return object("commits out of order", story);
            }
            this.handed_out = index;
            let found = Committed { term, digest: digest(entry), member };
            match self.committed.get(&index) {
                Some(known) if (known.term, known.digest) != (found.term, found.digest) => {
                    let story = format!(
                        "member {member} commits entry {term}/{index}, where member {} committed {}/{index}{}",
                        known.member,
                        known.term,
                        if known.term == term { ", another one" } else { "" }
                    );
                    return object("different entries committed", story);
                }
                Some(_) => {}
                None => drop(self.committed.insert(index, found)),
            }
            if index > self.settled {
                self.settle(member, index, term)?;
            }
        }
        Ok(())
    }

    /// Checks that a majority has this entry durably, because `member` considers the entry committed.
    fn settle(&mut self, member: u64, index: u64, term: u64) -> Result<(), Objection> {
        let durable = |of: &Member| of.mirror.durable().last() > 0 && of.mirror.durable().holds(index, term);
        let having: Vec<u64> = self.of.iter().filter(|(_, of)| of.is_hidden || durable(of)).map(|(id, _)| id).collect();
        let voters = &self.of.of(member).voters;
        // There are no voters yet: this is an initial member that has not applied the bootstrap entries.
        if voters[1].is_empty() {
            return Ok(());
        }
        if !voters.iter().any(|voters| is_majority(&having, voters)) {
            let story = format!(
                "member {member} considers entry {term}/{index} committed, but of {} voters only {having:?} have it \
                 synced",
                voters[1].len()
            );
            return object("committed without a durable majority", story);
        }
        self.settled = index;
        Ok(())
    }

    fn persist(&mut self, member: u64, persist: &Persist) -> Result<(), Objection> {
        let this = self.of.of(member);
        if let Some(SnapshotMark { index, term }) = persist.snapshot {
            if self.committed.get(&index).map_or(Some(index) > self.inherited, |committed| committed.term != term) {
                let story =
                    format!("member {member} accepts a snapshot at entry {term}/{index}, which was never committed");
                return object("snapshot of what was not committed", story);
            }
            this.handed_out = index;
        }
        for entry in &persist.entries {
            let (index, term) = (entry.index(), entry.term());
            let Some(committed) = self.committed.get(&index) else { break };
            if term != committed.term && this.mirror.written().term(index) == Some(committed.term) {
                let story = format!(
                    "member {member} overwrites entry {}/{index}, which member {} committed, with {term}/{index}",
                    committed.term, committed.member
                );
                return object("committed entry overwritten", story);
            }
        }
        this.mirror.persist(persist);
        Ok(())
    }

    fn applied(&mut self, member: u64, index: u64) -> Result<(), Objection> {
        let handed_out = self.of.of(member).handed_out;
        let known =
            handed_out.min(self.committed.keys().next_back().map_or(0, |last| *last).max(self.inherited.unwrap_or(0)));
        if index > known {
            let story =
                format!("member {member} has applied entry {index}, but only entries up to {known} were committed");
            return object("applied what was not committed", story);
        }
        Ok(())
    }
}

impl Checker for StateMachineSafety {
    fn name(&self) -> &'static str {
        "state-machine-safety"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Booted { member, first, log, view, hard_state } => {
                if self.inherited.is_some() && !self.of.0.contains_key(member) {
                    // The members that had these entries may not run yet, or belong to the former history.
                    self.settled = self.settled.max(hard_state.commit());
                }
                self.booted(*member, *first, log, view.applied_index())
            }
            Seen::Begins { index, .. } => {
                self.inherited = Some(*index);
                Ok(())
            }
            Seen::Stepped { status, voters } => self.stepped(status, voters),
            Seen::Persist { member, persist } => self.persist(*member, persist),
            Seen::Synced { member, number } => {
                self.of.of(*member).mirror.synced(*number);
                Ok(())
            }
            Seen::Committed { member, entries } => self.committed(*member, entries),
            Seen::Published { member, view } => self.applied(*member, view.applied_index()),
            Seen::Within { member, fact: Fact::WipedHears { .. } } => {
                self.of.of(*member).is_hidden = true;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
