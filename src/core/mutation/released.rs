//! The deliberate bugs of release 0.4.0, as the library exports them. The enum is exhaustive, so its list is final.

use crate::Mutant;

macro_rules! released {
    ($($variant:ident)+) => {
        /// One deliberate bug. Later ones have no variant: a scenario names them in its line `mutation`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutation {
            $($variant,)+
        }

        impl Mutation {
            pub const ALL: &[Mutation] = &[$(Mutation::$variant,)+];
        }

        impl Mutant {
            pub const fn of(mutation: Mutation) -> Mutant {
                match mutation {
                    $(Mutation::$variant => Mutant::$variant,)+
                }
            }
        }
    };
}

released! {
    AckBeforeFsync FsyncCoversLaterWrites VoteNotDurable VoteForgotten FsyncErrorIgnored DiskFullIgnored
    SegmentNameNotSynced TornTailRefused CorruptionCutOff CorruptRecordAccepted CorruptPageAccepted ConsistentIndexApart
    DefragmentedIndexStale RevisionOfRowsAlone CompactionNotResumed AlarmIgnored AlarmForgotten AppliedAgainAfterRestart
    CommitNotRaised EpochReused NonceIgnored LogReleasedTooFar StoreAheadOfLog InstalledBeforeLog ReceivedNameNotSynced
    CampaignsWhileInstalling StoreReplacedInPlace OldStoreReported SnapshotTurnKept ForcedLogCut ConflictingSuffixKept
    CommitOfOldTerm CommitWithoutMajority BatchAppend ConfChangeUnguarded RemovedMemberHeard LeaderLeavesAtOnce
    LearnerRefusesToVote SnapshotWithoutReceiver UpdateForgetsLearner WipedMemberUnguarded AppendsReversed NoPreVote
    OldPreVoteIgnored NoCheckQuorum ReadIndexBeforeOwnCommit StockReadIndex PairIsNoMajority LeaseReads ReadJoinsRound
    ReadBeforeApply PreviousBootAnswers ReadNeverRetried ReplyBeforeCommit ProposalTwice RequestIdsShared
    CompactionByMember CorruptionCheckWithoutRead RangesOnlyAtProposer ModCompareReadsCreate CompactionIgnoresAnswers
    ProgressAhead WatchGoesBack SlowStreamLosesEvents CompactionLosesEvents FutureWatchBeginsNow TxnEventTwice
    FullStreamLosesShield ProgressRequestForgotten TombstoneCompacted LoneTombstoneCompacted CallsUnchecked
    NestedTxnUnchecked TxnPutHalfChecked WatchEndRewritten LeaseKeysUnchecked LoginOutlivesSnapshot V2PrevIndexIgnored
    V2HistoryForgotten V2SnapshotSkipsEvents V2ExpiryByFollowers RevokedAfterStall CheckpointLost LockNotRechecked
    LockAfterOneWait LockNotFenced ExpiredLeaseRenewed RenewalKeepsCheckpoint InheritedLeaseStays ElectionCostsLeaseTime
    LockKeyByName WaiterMissesDeletion CanceledCallTakesKey ProclaimNotFenced StalledLeaderStays IdleLeaderStays
    BacklogUnbounded ArchiveGapHidden ArchiveUncommitted RetentionCutsChain RetentionTooShort PartsRemovedAfterError
    ArchiverStopsAfterError GapAfterElection FollowerKeepsNoLog ConflictTakenForSuccess ChainNeverRead PrunedUnverified
    RetentionTrustsClock InheritedTimesTrusted CompactorKeepsTooLittle AlarmBelowQuota DisarmedWithoutSpace
    ValuesNotFlushed LearnerPromotedEarly WipedMemberRaisesTerm FirstComeFirstServed LostWritesKeepTheirTurn
    QuotaWithoutReservation TimeoutFreesQuota RefusedWriteKeepsQuota EarlyPreVoteForgotten EarlyElectionUnordered
    EarlyElectionWithoutPreVote ResetTakenForDeath LostWriteForgotten BoundProposalPassedOn UnpromisedLeaderTrusted
    SnapshotHidesNothing LostAtNewLeader ResentWithNewStamp DetourNeverTried DetourKept SilenceFounds WipedMemberKeepsId
    RemovedMemberRejoins TwinReplacesMember AnyErrorIsDamage SponsorWithoutQuorum FetchedStoreCutsLog
    FetchedStoreKeepsTerm MendedRowsNotWritten
}

impl Mutation {
    pub fn parse(name: &str) -> Option<Mutation> {
        Mutation::ALL.iter().copied().find(|mutation| mutation.name() == name)
    }

    pub fn name(self) -> &'static str {
        Mutant::of(self).name()
    }

    pub fn about(self) -> &'static str {
        Mutant::of(self).about()
    }

    pub fn source(self) -> &'static str {
        Mutant::of(self).source()
    }

    pub fn checkers(self) -> &'static [&'static str] {
        Mutant::of(self).checkers()
    }

    pub fn trigger(self) -> &'static [&'static str] {
        Mutant::of(self).trigger()
    }

    pub fn faults(self) -> &'static [&'static str] {
        Mutant::of(self).faults()
    }

    pub fn members(self) -> u64 {
        Mutant::of(self).members()
    }

    pub fn knobs(self) -> &'static [(&'static str, u64)] {
        Mutant::of(self).knobs()
    }

    #[cfg(feature = "simulation")]
    pub fn is_on(self) -> bool {
        Mutant::of(self).is_on()
    }

    #[cfg(not(feature = "simulation"))]
    pub const fn is_on(self) -> bool {
        Mutant::of(self).is_on()
    }
}

/// Switches this mutation, if any, on for this thread, and all others off. Panics in a build without mutations.
pub fn set(mutation: Option<Mutation>) {
    Mutant::set(mutation.map(Mutant::of));
}
