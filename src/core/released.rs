//! Earlier names of this crate's variants. They belong to `src/released/`, but only this crate can add to its types.
#![allow(non_upper_case_globals)]

use crate::interop::raft_snapshot;
use crate::member::boot;
use crate::mutation::Mutation;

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
