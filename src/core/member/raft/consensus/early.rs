//! Passes committed entries to the apply machine, without waiting for this member's own disk.
//!
//! A committed entry is durable on a majority, so it may be applied and acknowledged, even if this member is not yet
//! part of that majority. Then one slow disk does not delay clients, not even that of the leader. But raft-rs returns a
//! committed entry only once it is durable here. So entries that are committed before that are taken from the log in
//! memory, and are skipped when raft-rs returns them later.
//!
//! Two things still follow the member's own disk:
//!
//! * The store must not be durable beyond the log, because boot takes that for a lost log. [`Effect::LogDurable`] tells
//!   the apply machine how far it may commit the store.
//! * raft-rs is told that an entry is applied only after it has returned the entry. Membership changes, which change
//!   the state of raft-rs, are never applied early.

use raft::StateRole;
use raft::eraftpb::{Entry, EntryType};

use super::super::log::cost;
use super::super::translate as tr;
use super::{Consensus, Effect};
use crate::tunable::Tunable;

/// At most about this many bytes of entries are applied and not durable here. They and their changes stay in memory, so
/// if the disk is slower than that, clients wait for it.
const EARLY_BYTES: Tunable = Tunable::new(16 << 20, 128);

/// How far the apply machine is ahead of the write-ahead log.
pub(super) struct Early {
    /// The entries up to this index are committed, and durable here.
    durable: u64,
    /// The entries up to this index were passed to the apply machine.
    passed: u64,
    /// The size of the entries between the two.
    bytes: u64,
    /// The number of a persist, and the committed entries that wait for it.
    withheld: Option<(u64, Vec<Entry>)>,
}

impl Early {
    /// The state after boot or after a snapshot, when the store has all entries up to `index`.
    pub(super) fn at(index: u64) -> Early {
        Early { durable: index, passed: index, bytes: 0, withheld: None }
    }

    pub(super) fn passed(&self) -> u64 {
        self.passed
    }

    fn is_ahead(&self) -> bool {
        self.passed > self.durable
    }

    /// Makes [`Early::pass_durable`] keep its entries until this persist is durable.
    pub(super) fn withhold_until(&mut self, number: u64) {
        self.withheld.get_or_insert_default().0 = number;
    }

    pub(super) fn withholds(&self) -> bool {
        self.withheld.is_some()
    }

    pub(super) fn persisted(&mut self, number: u64, effects: &mut Vec<Effect>) {
        if let Some((_, entries)) = self.withheld.take_if(|(awaited, _)| *awaited <= number) {
            self.pass_durable(&entries, effects);
        }
    }

    /// Takes the entries that raft-rs returns as committed, and passes on those that were not passed on early.
    pub(super) fn pass_durable(&mut self, entries: &[Entry], effects: &mut Vec<Effect>) {
        if let Some((_, withheld)) = &mut self.withheld {
            return withheld.extend_from_slice(entries);
        }
        let Some(last) = entries.last() else { return };
        let (early, new) = entries.split_at(entries.partition_point(|entry| entry.index <= self.passed));
        self.bytes = self.bytes.saturating_sub(early.iter().map(cost).sum());
        self.durable = last.index;
        self.passed = self.passed.max(last.index);
        if !early.is_empty() {
            effects.push(Effect::LogDurable(self.is_ahead().then_some(self.durable)));
        }
        if !new.is_empty() {
            effects.push(Effect::Apply(new.iter().map(tr::entry_out).collect()));
        }
    }
}

impl Consensus {
    /// Passes on the entries that are committed, but not durable here. Must be called when no `Ready` is left, because
    /// only then the log in memory has all entries.
    pub(super) fn pass_early(&mut self, effects: &mut Vec<Effect>) {
        let (early, log) = (&mut self.early, &self.node.raft.raft_log);
        let is_hasty = mutation!(ReplyBeforeCommit) && self.node.raft.state == StateRole::Leader;
        let committed = if is_hasty { log.last_index() } else { log.committed };
        // The entries after a snapshot must follow its installation, which waits for the disk.
        if committed <= early.passed || self.installing.is_some() || self.stopped {
            return;
        }
        let mut entries = Vec::new();
        for entry in self.node.store().in_memory(early.passed + 1, committed + 1) {
            if entry.get_entry_type() != EntryType::EntryNormal || early.bytes >= EARLY_BYTES.get_u64() {
                break;
            }
            early.bytes += cost(entry);
            entries.push(tr::entry_out(entry));
        }
        if entries.is_empty() {
            return;
        }
        sometimes!("entry applied before it was durable here");
        if !early.is_ahead() {
            effects.push(Effect::LogDurable(Some(early.durable)));
        }
        early.passed += entries.len() as u64;
        effects.push(Effect::Apply(entries));
    }

    /// Tells raft-rs which of the entries that it has returned are applied, and evicts them from memory.
    pub(super) fn report_applied(&mut self) {
        let log = &self.node.raft.raft_log;
        // While a snapshot is being persisted, `durable` is already its index.
        let index = self.applied.min(self.early.durable).min(log.persisted);
        if index > log.applied {
            self.node.advance_apply_to(index);
            let received = self.received_by_followers();
            self.node.mut_store().evict(index, received);
        }
    }
}
