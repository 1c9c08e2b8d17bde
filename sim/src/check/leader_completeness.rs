//! Checks leader completeness (Raft, section 5.4.3): a leader has every entry that was committed in an earlier
//! term. Also checks the rule on which this depends (section 5.4.2, figure 8): when a leader commits entries by
//! counting replicas, the last of them must be of its own term.
//!
//! The checker learns of commits only from the steps of leaders, because followers commit what a leader tells them.
//! By log matching, the last committed entry stands for all entries before it. So each election costs one lookup in
//! a copy of the new leader's log, which the checker builds from what the member persists. The checker does not see
//! intermediate states of a step. So a member that becomes leader and steps down within one step is not checked;
//! such a member has sent nothing as a leader.

use std::collections::BTreeMap;

use lockstep_core::member::raft::{Role, Status};

use super::expected_log::Terms;
use super::{Checker, Objection, PerMember, Seen, object};

#[derive(Debug, Default)]
pub(crate) struct LeaderCompleteness {
    /// For each term, the index and the term of the last entry that the leader of this term has committed.
    commits: BTreeMap<u64, (u64, u64)>,
    of: PerMember<Member>,
}

#[derive(Debug, Default)]
struct Member {
    log: Terms,
    /// The member's state after its last step. Each boot resets it.
    last: Status,
    /// The last term in which this member was leader and its log was checked.
    compared: u64,
    /// The last commit index of this member that was recorded in `commits`.
    recorded: u64,
}

impl LeaderCompleteness {
    pub(crate) fn new() -> LeaderCompleteness {
        LeaderCompleteness::default()
    }

    fn stepped(&mut self, status: &Status) -> Result<(), Objection> {
        let this = self.of.of(status.id);
        let before = std::mem::replace(&mut this.last, *status);
        if status.role != Role::Leader {
            return Ok(());
        }
        if this.compared != status.term {
            // The checker may see this step before the log write that the step has caused. So it waits until the
            // log contains the first entry of the leader's term.
            if this.log.term(status.last_index) != Some(status.term) {
                return Ok(());
            }
            this.compared = status.term;
            let earlier = self.commits.range(..status.term).max_by_key(|(_, (index, _))| *index);
            if let Some((term, (index, entry_term))) = earlier
                && !this.log.holds(*index, *entry_term)
            {
                let story = format!(
                    "member {} leads term {}, but its log, which ends at {}, lacks entry {entry_term}/{index}, which \
                     the leader of term {term} committed",
                    status.id,
                    status.term,
                    this.log.last()
                );
                return object("leader lacks a committed entry", story);
            }
        }
        if status.commit == this.recorded {
            return Ok(());
        }
        let Some(entry_term) = this.log.term(status.commit) else { return Ok(()) };
        let led_before = before.role == Role::Leader && before.term == status.term;
        if led_before && status.commit != before.commit && entry_term != status.term {
            let story = format!(
                "member {} leads term {} and commits up to entry {entry_term}/{} by counting replicas; entries of \
                 earlier terms are only safe once an entry of its own term is committed",
                status.id, status.term, status.commit
            );
            return object("entry of an earlier term committed by count", story);
        }
        this.recorded = status.commit;
        let last = self.commits.entry(status.term).or_default();
        *last = (*last).max((status.commit, entry_term));
        Ok(())
    }
}

impl Checker for LeaderCompleteness {
    fn name(&self) -> &'static str {
        "leader-completeness"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Booted { member, first, log, .. } => {
                *self.of.of(*member) = Member { log: Terms::of(*first, log), ..Member::default() };
                Ok(())
            }
            Seen::Persist { member, persist } => {
                let log = &mut self.of.of(*member).log;
                if let Some(mark) = persist.snapshot {
                    log.restart_behind(mark.index);
                }
                for entry in &persist.entries {
                    log.put(entry.index(), entry.term());
                }
                Ok(())
            }
            Seen::Stepped { status, .. } => self.stepped(status),
            _ => Ok(()),
        }
    }
}
