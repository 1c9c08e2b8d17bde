//! The consensus stage: steps [`Consensus`], and addresses its effects.

use std::sync::Arc;

use super::{Confirmed, Job, Notice, Output, Received, Snapshots, ToApply, ToConsensus, ToLog, Turn};
use crate::member::apply::{self, Reply};
use crate::member::error::EtcdError;
use crate::member::raft::{Consensus, Effect, Input, Outcome};
use crate::member::repair::{Cause, Diagnosis};
use crate::mvcc::DamageSignal;
use crate::ports::clock::Instant;
use crate::ports::network::Links;

pub struct ConsensusStage {
    consensus: Consensus,
    snapshots: Arc<Snapshots>,
    damage: DamageSignal,
    diagnosis: Diagnosis,
    /// The index of the snapshot that consensus has accepted, and its turn. The turn ends when consensus knows that the
    /// snapshot is installed, because consensus cannot take the next one before that.
    installing: Option<(u64, Turn)>,
}

impl ConsensusStage {
    /// Does one step for all these messages.
    pub fn step(&mut self, now: Instant, messages: impl IntoIterator<Item = ToConsensus>, out: &mut Vec<Output>) {
        let mut inputs = Vec::new();
        let mut store_commits = false;
        for message in messages {
            self.sort(message, &mut inputs, &mut store_commits);
        }
        for effect in self.consensus.step(now, inputs) {
            out.extend(self.address(effect));
        }
        if store_commits {
            self.consensus.store_commits();
        }
        out.extend(self.consensus.take_yielded().map(|yielded| Output::Clients(Notice::Yielded(yielded))));
        let replies: Vec<Reply> = self.consensus.take_outcomes().into_iter().map(reply).collect();
        if !replies.is_empty() {
            out.push(Output::Clients(Notice::Replies(replies)));
        }
        self.installing.take_if(|(index, _)| *index <= self.consensus.status().applied);
    }

    /// Call this before each tick, and when a route has changed.
    pub fn set_links(&mut self, links: Links) {
        self.consensus.set_links(links);
    }

    /// Call this before each tick, with the [`ids`](crate::member::membership::replica::ids) that are applied.
    pub fn set_replicas(&mut self, replicas: Vec<u64>) {
        self.consensus.set_replicas(replicas);
    }

    /// Call this before each tick. An ailment is a fault of this machine for which a sole member would refuse writes.
    pub fn set_ailment(&mut self, has_ailment: bool) {
        self.consensus.set_ailment(has_ailment);
    }

    /// The leader that clients are told of, and its term. Raft forgets the leader in each routine election, but clients
    /// take `no leader` as final. So this is `None` only after an election time-out without a leader.
    pub fn recent_leader(&self) -> Option<(u64, u64)> {
        self.consensus.recent_leader()
    }

    /// Whether this member leads, and can commit without detours. Only then does a snapshot on a detour yield.
    pub fn commits_directly(&self) -> bool {
        self.consensus.commits_directly()
    }

    /// Tells why any stage of this member has stopped it.
    pub fn diagnosis(&self) -> Diagnosis {
        self.diagnosis.clone()
    }

    pub(super) fn new(consensus: Consensus, snapshots: Arc<Snapshots>, damage: DamageSignal) -> ConsensusStage {
        ConsensusStage { consensus, snapshots, damage, diagnosis: Diagnosis::default(), installing: None }
    }

    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// A further part of a large message of this peer has arrived. One call before each tick is enough.
    pub fn part_arrived(&mut self, from: u64) {
        self.consensus.part_arrived(from);
    }

    /// Stops the member. The other stages stop when they have finished the work that they have received.
    pub fn stop(self, out: &mut Vec<Output>) {
        out.extend([Output::Log(ToLog::Stop), Output::Apply(ToApply::Stop)]);
    }

    /// Adds what a message has for the next step to `inputs`.
    fn sort(&mut self, message: ToConsensus, inputs: &mut Vec<Input>, store_commits: &mut bool) {
        match message {
            ToConsensus::Input(input) => {
                *store_commits &= !matches!(input, Input::StoreDurable(_));
                if matches!(input, Input::Tick) {
                    self.consensus.set_damaged(self.damage.is_raised());
                }
                inputs.push(input);
            }
            ToConsensus::Withdraw(request_id) => self.consensus.withdraw(request_id),
            ToConsensus::Snapshot(Received { index, message, turn }) => {
                self.installing = Some((index, turn));
                inputs.push(Input::Message(message));
            }
            ToConsensus::StoreCommits => *store_commits = true,
            ToConsensus::Batch(messages) => {
                inputs.reserve(messages.len());
                messages.into_iter().for_each(|message| self.sort(message, inputs, store_commits));
            }
        }
    }

    fn address(&mut self, effect: Effect) -> Option<Output> {
        Some(match effect {
            Effect::Send(messages) => Output::Peers(messages),
            Effect::Persist(persist) => Output::Log(ToLog::Persist(persist)),
            Effect::Fetch(fetch) => Output::Log(ToLog::Fetch(fetch)),
            Effect::Release { index } => Output::Log(ToLog::Release(index)),
            Effect::Apply(entries) => Output::Apply(ToApply::Input(apply::Input::Entries(entries))),
            // No client waits for a commit of the store.
            Effect::LogDurable(index) => Output::ApplyLater(ToApply::Input(apply::Input::LogDurable(index))),
            Effect::ReadReady { reads, index, led } => Output::Clients(Notice::Reads(Confirmed { reads, index, led })),
            Effect::TakeSnapshot => Output::Apply(ToApply::Input(apply::Input::Snapshot)),
            Effect::DropSnapshot => {
                self.snapshots.keep(None);
                return None;
            }
            Effect::Install { index } => Output::Apply(ToApply::Install(index)),
            Effect::SnapshotRefused { index } => Output::Job(Job::Remove(self.installing.take()?.1.refused(index))),
            // A log that ends in term 1 is that of a restore. An etcd or an earlier release does not tell its history.
            Effect::Stop(reason) if self.consensus.term_at(self.consensus.status().last_index) == Some(1) => {
                let reason = format!("{reason} (after a restore, stop all members of the former cluster)");
                self.diagnosis.fatal(Some(Cause::FormerCluster), reason)
            }
            Effect::Stop(reason) => self.diagnosis.fatal(self.consensus.cause, reason),
        })
    }
}

/// No entry is ever answered with `LeaderChanged`. The caller proposes such a request again, if its client still
/// waits.
fn reply((id, outcome): (u64, Outcome)) -> Reply {
    let error = match outcome {
        Outcome::Lost => EtcdError::LeaderChanged,
        Outcome::Doubtful => EtcdError::Timeout,
    };
    Reply { id, result: Err(error) }
}
