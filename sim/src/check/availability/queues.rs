//! A member's memory stays bounded while its disk is slow or hangs.
//!
//! The backlog consists of the entries that a member has given to its log, and that its store has not committed. While
//! the backlog is full and the disk has work, the member must take no more. Its queues may grow with the backlog, but
//! not with time or with reads.

use std::collections::VecDeque;

use lockstep_core::member::raft::Persist;
use lockstep_proto::raftpb::Entry;

use crate::check::{Objection, PerMember, Seen, object};
use crate::knobs::Knobs;

/// The limit of a backlog if the knobs set none.
const SERVER_BACKLOG_BYTES: u64 = 64 << 20;
/// A member knows sizes in steps of 16 KiB, at both ends of its backlog.
const ROUNDING_BYTES: u64 = 32 << 10;
/// How often in a row a member may add to a full backlog: for a new term, or for a change of the membership.
const MOST_EXCESSES: u64 = 4;
/// The messages that may wait for the stages of a member: for each entry of its backlog, and besides.
const MESSAGES_PER_ENTRY: usize = 6;
const OTHER_MESSAGES: usize = 256;

#[derive(Debug)]
pub(super) struct Queues {
    limit_bytes: u64,
    of: PerMember<Backlog>,
}

#[derive(Debug, Default)]
struct Backlog {
    /// The index of each entry, and the size of its data.
    entries: VecDeque<(u64, u64)>,
    bytes: u64,
    /// The number of entries that a snapshot has replaced. Their messages wait until the store has that snapshot.
    replaced: usize,
    stored: u64,
    committed: u64,
    /// The numbers of the newest [`Persist`], and of the newest durable one.
    persisted: u64,
    synced: u64,
    excesses: u64,
}

impl Queues {
    pub(super) fn new(knobs: &Knobs) -> Queues {
        let limit_bytes = if knobs.backlog_bytes > 0 { knobs.backlog_bytes } else { SERVER_BACKLOG_BYTES };
        Queues { limit_bytes, of: PerMember::default() }
    }

    pub(super) fn see(&mut self, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::Booted { member, log, view, .. } => {
                let backlog = self.of.of(*member);
                *backlog = Backlog::default();
                backlog.append(log);
                backlog.store(view.applied_index());
            }
            Seen::Persist { member, persist } => return self.persist(*member, persist),
            Seen::Synced { member, number } => self.of.of(*member).synced = *number,
            Seen::Committed { member, entries } => {
                self.of.of(*member).committed = entries.last().map_or(0, Entry::index);
            }
            Seen::Stored { member, index } => self.of.of(*member).store(*index),
            Seen::Queued { member, messages } => {
                let backlog = self.of.of(*member);
                let entries = backlog.entries.len() + backlog.replaced;
                if *messages > OTHER_MESSAGES + MESSAGES_PER_ENTRY * entries {
                    let story = format!(
                        "{messages} messages wait for log, apply and store of member {member}, whose backlog has only \
                         {entries} entries"
                    );
                    return object("queues grow", story);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn persist(&mut self, member: u64, persist: &Persist) -> Result<(), Objection> {
        let backlog = self.of.of(member);
        if let Some(mark) = persist.snapshot {
            backlog.replaced = backlog.replaced.max(backlog.entries.len());
            (backlog.entries, backlog.bytes, backlog.stored) = (VecDeque::new(), 0, mark.index);
        }
        let before = backlog.bytes;
        let has_work = backlog.persisted > backlog.synced || backlog.committed > backlog.stored;
        backlog.persisted = persist.number;
        backlog.append(&persist.entries);
        if before <= self.limit_bytes + ROUNDING_BYTES {
            backlog.excesses = 0;
        } else if has_work && backlog.bytes > before {
            backlog.excesses += 1;
        }
        if backlog.excesses <= MOST_EXCESSES {
            return Ok(());
        }
        let story = format!(
            "member {member} keeps taking entries, although {} bytes wait for its store; the limit is {}",
            backlog.bytes, self.limit_bytes
        );
        object("backlog grows", story)
    }
}

impl Backlog {
    fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        while let Some((_, bytes)) = self.entries.pop_back_if(|(index, _)| *index >= first.index()) {
            self.bytes -= bytes;
        }
        for entry in entries {
            let bytes = entry.data().len() as u64;
            self.entries.push_back((entry.index(), bytes));
            self.bytes += bytes;
        }
    }

    fn store(&mut self, stored: u64) {
        if stored >= self.stored {
            (self.stored, self.replaced) = (stored, 0);
        }
        while let Some((_, bytes)) = self.entries.pop_front_if(|(index, _)| *index <= stored) {
            self.bytes -= bytes;
        }
    }
}
