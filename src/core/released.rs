//! Earlier names of this crate's variants, and released entry points that convert to its own types. They belong to
//! `src/released/`, but only this crate can add to its types.
#![allow(non_upper_case_globals)]

use crate::interop::raft_snapshot;
use crate::member::boot;
use crate::member::driver::{ConsensusMessage, ConsensusStage, Failover, Output, ToConsensus};
use crate::member::membership::{Member, Membership, generation};
use crate::mutation::Mutation;
use crate::ports::clock::Instant;

impl ConsensusStage {
    /// Does one step for all these messages.
    pub fn step(&mut self, now: Instant, messages: impl IntoIterator<Item = ToConsensus>, out: &mut Vec<Output>) {
        self.step_with(now, messages.into_iter().map(ConsensusMessage::from), out);
    }
}

impl From<ToConsensus> for ConsensusMessage {
    fn from(message: ToConsensus) -> ConsensusMessage {
        match message {
            ToConsensus::Input(input) => ConsensusMessage::Input(input),
            ToConsensus::Inputs(inputs) => {
                ConsensusMessage::Batch(inputs.into_iter().map(ConsensusMessage::Input).collect())
            }
            ToConsensus::Snapshot(received) => ConsensusMessage::Snapshot(received),
            ToConsensus::StoreCommits => ConsensusMessage::StoreCommits,
        }
    }
}

/// Extensions of the log's entries, up to release 0.4.0. A release that knows one also knows all before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Generation {
    NestedTxns = 1,
    Users = 2,
    V2Keys = 3,
    GuardedPromotions = 4,
    PackedRows = 5,
    Tenants = 6,
    EtcdRules = 7,
}

impl Generation {
    /// The newest variant.
    pub const NEWEST: Generation = Generation::EtcdRules;

    fn inner(self) -> generation::Generation {
        match self {
            Generation::NestedTxns => generation::Generation::NestedTxns,
            Generation::Users => generation::Generation::Users,
            Generation::V2Keys => generation::Generation::V2Keys,
            Generation::GuardedPromotions => generation::Generation::GuardedPromotions,
            Generation::PackedRows => generation::Generation::PackedRows,
            Generation::Tenants => generation::Generation::Tenants,
            Generation::EtcdRules => generation::Generation::EtcdRules,
        }
    }
}

impl Membership {
    /// Whether every member, learners included, has announced this generation.
    pub fn all_apply(&self, generation: Generation) -> bool {
        generation.inner().is_known_to_all(self)
    }

    /// Whether this member has announced this generation.
    pub fn knows(&self, id: u64, generation: Generation) -> bool {
        generation.inner().is_known_to(self, id)
    }

    /// The members that have not announced this generation.
    pub fn without(&self, generation: Generation) -> impl Iterator<Item = &Member> {
        generation.inner().unknown_to(self)
    }

    /// The members that have not announced this generation, by name, or by id if they have not started.
    pub fn lacking(&self, generation: Generation) -> Vec<String> {
        self.without(generation).map(Member::shown).collect()
    }

    /// The members that have run, and have not announced this generation.
    #[doc(hidden)]
    pub fn running_without(&self, generation: Generation) -> impl Iterator<Item = &Member> {
        generation.inner().unknown_to_running(self)
    }
}

#[doc(hidden)]
impl Mutation {
    pub const FormerLifeAnswers: Self = Self::PreviousBootAnswers;
    pub const RotCutOff: Self = Self::CorruptionCutOff;
    pub const RottedPageAccepted: Self = Self::CorruptPageAccepted;
    pub const RottedRecordAccepted: Self = Self::CorruptRecordAccepted;
}

/// For the released macro `mutation!`.
#[doc(hidden)]
impl crate::Mutant {
    pub const FormerLifeAnswers: Self = Self::PreviousBootAnswers;
    pub const RotCutOff: Self = Self::CorruptionCutOff;
    pub const RottedPageAccepted: Self = Self::CorruptPageAccepted;
    pub const RottedRecordAccepted: Self = Self::CorruptRecordAccepted;
}

#[doc(hidden)]
impl boot::Error {
    pub const Unfounded: Self = Self::NotBootstrapped;
}

#[doc(hidden)]
impl raft_snapshot::Error {
    pub const Members: fn(String) -> Self = Self::V2;
}
