//! Linearizable reads: which read waits for which read-index round.
//!
//! In a read-index round, the leader confirms its leadership and returns its commit index. Several reads can share a
//! round. But a read joins only a round that is issued **after** the read arrived: the index of an earlier round may
//! miss a write that was acknowledged before the read arrived.
//!
//! raft-rs silently drops a round when there is no leader, or when the leader has not yet committed an entry of its
//! term. So a round that takes too long is issued again with a new stamp, and answers to its old stamp are ignored.

use std::collections::BTreeMap;

use crate::ports::clock::Instant;

/// A linearizable read that waits for its read index. No client waits for the result of this read after `expires`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    pub id: u64,
    pub expires: Instant,
}

/// The maximum number of rounds in flight. If it were 1, a read that arrives during a round would wait for the end
/// of that round, and then for a round of its own.
const ROUNDS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Reads that are in no round yet.
    waiting: Vec<ReadRequest>,
    /// The rounds in flight, by the sequence number of their stamp.
    rounds: BTreeMap<u64, Round>,
}

#[derive(Debug)]
struct Round {
    reads: Vec<ReadRequest>,
    age_ticks: u64,
}

impl Reads {
    pub(super) fn push(&mut self, read: ReadRequest) {
        if mutation!(ReadJoinsRound)
            && let Some(mut round) = self.rounds.last_entry()
        {
            round.get_mut().reads.push(read);
            return;
        }
        sometimes!(!self.rounds.is_empty(), "read did not join the round under way");
        self.waiting.push(read);
    }

    /// Starts a round for all waiting reads. `sequence` provides the sequence number of the round's stamp, which is
    /// also the result. Returns `None` if no read waits, or if too many rounds are in flight.
    pub(super) fn start_round(&mut self, sequence: impl FnOnce() -> u64) -> Option<u64> {
        if self.waiting.is_empty() || self.rounds.len() >= ROUNDS {
            sometimes!(!self.waiting.is_empty(), "read waited because of too many rounds under way");
            return None;
        }
        let sequence = sequence();
        let reads = std::mem::take(&mut self.waiting);
        self.rounds.insert(sequence, Round { reads, age_ticks: 0 });
        Some(sequence)
    }

    /// Ends a round and returns its reads. Returns no reads if the round was abandoned, or has already ended.
    pub(super) fn finish(&mut self, sequence: u64) -> Vec<ReadRequest> {
        self.rounds.remove(&sequence).map(|round| round.reads).unwrap_or_default()
    }

    /// Handles one tick. Rounds older than `patience_ticks` are abandoned, and their reads wait for a new round.
    /// Waiting reads that have expired are dropped.
    pub(super) fn tick(&mut self, now: Instant, patience_ticks: u64) {
        for round in self.rounds.values_mut().filter(|_| !mutation!(ReadNeverRetried)) {
            round.age_ticks += 1;
        }
        let late: Vec<u64> =
            self.rounds.iter().filter(|(_, r)| r.age_ticks > patience_ticks).map(|(s, _)| *s).collect();
        sometimes!(!late.is_empty(), "read index retried after a time-out");
        for sequence in late {
            let reads = self.finish(sequence);
            self.waiting.extend(reads);
        }
        let waiting = self.waiting.len();
        self.waiting.retain(|read| read.expires > now);
        sometimes!(self.waiting.len() < waiting, "read expired before it had its index");
    }

    /// Must be called after each change of leader. Abandons all rounds, because the previous leader may never answer
    /// them. Their reads wait for a new round.
    pub(super) fn restart(&mut self) {
        if mutation!(ReadNeverRetried) {
            return;
        }
        sometimes!(!self.rounds.is_empty(), "read index retried after leader change");
        for (_, round) in std::mem::take(&mut self.rounds) {
            self.waiting.extend(round.reads);
        }
    }
}
