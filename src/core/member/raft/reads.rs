//! Linearizable reads: which read waits for which read-index round.
//!
//! In a read-index round, the leader confirms its leadership and returns its commit index. Several reads can share a
//! round. But a read joins only a round that is issued **after** the read arrived: the index of an earlier round may
//! miss a write that was acknowledged before the read arrived.
//!
//! raft-rs silently drops a round when there is no leader, or when the leader has not yet committed an entry of its
//! term. So rounds wait for both, and one that takes too long is issued again with a new stamp. It may only be slow, so
//! the first answer to either stamp counts: both were issued after its reads had arrived.

use std::collections::BTreeMap;

use lockstep_proto::raftpb::Message;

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
/// A follower repeats a request that finds no room.
const MOST_POSTPONED: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Reads that are in no round yet.
    waiting: Vec<ReadRequest>,
    /// The rounds in flight, by the sequence number of their stamp.
    rounds: BTreeMap<u64, Round>,
    /// The reads of the rounds that are overdue. The answer to their own round or to any later one completes them.
    late: BTreeMap<u64, Vec<ReadRequest>>,
    /// A round has become overdue since the last one was started.
    must_repeat: bool,
    /// The requests of followers that have reached this leader before its first commit.
    postponed: Vec<Message>,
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

    pub(super) fn postpone(&mut self, request: Message) {
        sometimes!("read index of a follower waited for the leader's first commit");
        self.postponed.extend((self.postponed.len() < MOST_POSTPONED).then_some(request));
    }

    pub(super) fn take_postponed(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.postponed)
    }

    /// Starts a round for all waiting reads. `sequence` provides the sequence number of the round's stamp, which is
    /// also the result. Returns `None` if no read waits, or if too many rounds are in flight.
    pub(super) fn start_round(&mut self, sequence: impl FnOnce() -> u64) -> Option<u64> {
        if (self.waiting.is_empty() && !self.must_repeat) || self.rounds.len() >= ROUNDS {
            sometimes!(!self.waiting.is_empty(), "read waited because of too many rounds under way");
            return None;
        }
        let sequence = sequence();
        self.must_repeat = false;
        let reads = std::mem::take(&mut self.waiting);
        self.rounds.insert(sequence, Round { reads, age_ticks: 0 });
        Some(sequence)
    }

    /// Ends a round and the overdue ones before it, and returns their reads. Returns no reads if the round was
    /// abandoned, or has already ended.
    pub(super) fn finish(&mut self, sequence: u64) -> Vec<ReadRequest> {
        let own = self.rounds.remove(&sequence).map(|round| round.reads).or_else(|| self.late.remove(&sequence));
        let Some(mut reads) = own else { return Vec::new() };
        while let Some(earlier) = self.late.first_entry().filter(|late| *late.key() < sequence) {
            reads.extend(earlier.remove());
        }
        reads
    }

    /// Handles one tick. Rounds older than `patience_ticks` are overdue, and a new round repeats them. Reads that have
    /// expired are dropped.
    pub(super) fn tick(&mut self, now: Instant, patience_ticks: u64) {
        for round in self.rounds.values_mut().filter(|_| !mutation!(ReadNeverRetried)) {
            round.age_ticks += 1;
        }
        while let Some(oldest) = self.rounds.first_entry().filter(|round| round.get().age_ticks > patience_ticks) {
            sometimes!("read index retried after a time-out");
            let (sequence, round) = oldest.remove_entry();
            self.late.insert(sequence, round.reads);
            self.must_repeat = true;
        }
        for reads in self.late.values_mut().chain([&mut self.waiting]) {
            let count = reads.len();
            reads.retain(|read| read.expires > now);
            sometimes!(reads.len() < count, "read expired before it had its index");
        }
        while let Some(oldest) = self.late.first_entry().filter(|late| late.get().is_empty()) {
            oldest.remove();
        }
        self.must_repeat &= !self.late.is_empty();
    }

    /// Must be called after each change of leader. Abandons all rounds, because the previous leader may never answer
    /// them. Their reads wait for a new round.
    pub(super) fn restart(&mut self) {
        self.postponed.clear();
        if mutation!(ReadNeverRetried) {
            return;
        }
        sometimes!(!self.rounds.is_empty(), "read index retried after leader change");
        self.waiting.extend(std::mem::take(&mut self.late).into_values().flatten());
        for (_, round) in std::mem::take(&mut self.rounds) {
            self.waiting.extend(round.reads);
        }
    }
}
