//! Deliberately broken variants of the rules. The simulator switches one on at a time, to prove that its checks notice it. Outside
//! of tests [`has`] is a constant, and the variants are not compiled in.

/// One broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(test), expect(dead_code, reason = "some are flaws of the simulated server"))]
pub(crate) enum Flaw {
    KeeperForgetsPromise,
    ProposerIgnoresAccepted,
    NewKeepersDecide,
    ChangeIgnoresVersion,
    OneAcknowledgementIsEnough,
    DropEndsWaitAtOnce,
    OldTermIsAcknowledged,
    ContinuesByOffsetAlone,
    JoinerIsAwaitedLate,
    JoinerIsAddedBehind,
    NonMemberLeads,
    LivesAreNotCompared,
    RestartResumesTerm,
    RepliesOutliveTerm,
    CopyKeepsLife,
    UnsyncedReplicaCounts,
    UnsyncedPrimaryCounts,
    ReadsSkipGate,
    ReadsSkipLease,
    LeaseCountsFromAcknowledgement,
    NewPrimaryServesAtOnce,
    NewPrimaryMovesAtOnce,
    TargetIsReadyEarly,
    SourceResumesByTimer,
    RestartSkipsComparison,
    ComparisonIgnoresSilence,
    OlderFileKeepsLife,
    SoleMemberIsNotedUnsynced,
    LastDropPrecedesNote,
    SyncEndsBeforeJoinerKnows,
    // The variants below concern clusters with keepers outside of no-loss mode.
    SuccessorIgnoresLease,
    ReplacedNodeIsNotTold,
    RescueForgetsSilentNodes,
    AppointedNodeSkipsComparison,
    LostMajorityIsNotReported,
    LostWritesAreJudgedByFlags,
    CandidatesOutbidEachOther,
    AbandonedProposalLingers,
    EqualNumbersMeanEqualRosters,
    FailureOutlastsReturn,
    LeaseIgnoresGrant,
    GrantIsForgotten,
    LoadingNodeConfirmsRestart,
    LoadingNodeVotesForAnyCopy,
    RescuedNodeClaimsLate,
    UnresponsivePrimaryAcknowledges,
    // The next three keep a shard in no-loss mode down.
    StandstillEndsCandidacy,
    GuardedPrimaryIgnoresLostMajority,
    PrimaryWithoutTermFeedsReplicas,
    // The rest concern clusters without keepers.
    VotersForgetFailover,
    MisledReplicaStays,
    FormerPrimaryStaysEmpty,
}

#[cfg(test)]
thread_local! {
    pub(crate) static CURRENT: std::cell::Cell<Option<Flaw>> = const { std::cell::Cell::new(None) };
}

/// Whether this thread runs the variant with this flaw.
#[cfg(test)]
pub(crate) fn has(flaw: Flaw) -> bool {
    CURRENT.get() == Some(flaw)
}

#[cfg(not(test))]
#[inline]
pub(crate) const fn has(_: Flaw) -> bool {
    false
}
