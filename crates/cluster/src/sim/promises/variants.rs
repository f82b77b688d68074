//! The broken variants of the rules, each with a kind of run and a seed that catches it. If a change moves that seed, later ones
//! are tried. To search further, name the variant in `LARDER_SIM_FLAWS`, and set `LARDER_SIM_FIRST` or `LARDER_SIM_SEEDS`.

use super::diverging::{forget_a_vote, return_unheard};
use super::no_loss_disks::{crash_a_sole_member, return_with_an_older_aof, shorten_most_files};
use super::no_loss_races::{
    cut_a_primary_from_the_keepers, depose_a_primary, move_beside_a_lagging_replica,
    rescue_beside_a_firewall, split_while_the_keepers_change, stall_a_joining_replica,
    switch_off_beside_a_restarted_primary,
};
use super::no_loss_rounds::run_storm;
use super::restarts::{
    fail_beside_a_stale_replica, restart_empty_beside_loading_replicas, run_with_unequal_timeouts,
};
use super::rounds::run;
use super::setup::Mode;
use super::slow_disks::{abandon_a_proposal, crash_among_five_copies, crash_beside_standstills};
use super::unresponsive::replace_an_unresponsive_primary;
use super::votes::{
    lose_a_primary_without_keepers, restart_without_the_successor, return_with_fewer_slots,
};
use crate::roster::flaws::{CURRENT, Flaw};
use crate::sim::scenarios::variable;

type Run = fn(u64, bool) -> Result<(), String>;

const OF_FAILOVER: &[(Flaw, Run, u64)] = &[
    (Flaw::SuccessorIgnoresLease, run_with_keepers, 328),
    (Flaw::ReplacedNodeIsNotTold, run_with_keepers, 5),
    (Flaw::RescueForgetsSilentNodes, run_with_keepers, 25),
    (Flaw::AppointedNodeSkipsComparison, run_with_keepers, 450),
    (Flaw::LostMajorityIsNotReported, run_with_keepers, 306),
    (Flaw::LostWritesAreJudgedByFlags, run_with_keepers, 25),
    (Flaw::CandidatesOutbidEachOther, crash_among_five_copies, 0),
    (Flaw::AbandonedProposalLingers, abandon_a_proposal, 0),
    (Flaw::EqualNumbersMeanEqualRosters, forget_a_vote, 0),
    (Flaw::FailureOutlastsReturn, return_unheard, 0),
    (Flaw::LeaseIgnoresGrant, run_with_unequal_timeouts, 0),
    (Flaw::GrantIsForgotten, run_with_unequal_timeouts, 37),
    (Flaw::LoadingNodeConfirmsRestart, restart_empty_beside_loading_replicas, 0),
    (Flaw::LoadingNodeVotesForAnyCopy, fail_beside_a_stale_replica, 0),
    (Flaw::RescuedNodeClaimsLate, rescue_beside_a_firewall, 0),
    (Flaw::UnresponsivePrimaryAcknowledges, replace_an_unresponsive_primary, 0),
    (Flaw::StandstillEndsCandidacy, crash_beside_standstills, 0),
    (Flaw::GuardedPrimaryIgnoresLostMajority, cut_a_primary_from_the_keepers, 0),
    (Flaw::PrimaryWithoutTermFeedsReplicas, switch_off_beside_a_restarted_primary, 0),
    (Flaw::VotersForgetFailover, restart_without_the_successor, 0),
    (Flaw::MisledReplicaStays, lose_a_primary_without_keepers, 112),
    (Flaw::FormerPrimaryStaysEmpty, return_with_fewer_slots, 0),
];

const OF_NO_LOSS_MODE: &[(Flaw, Run, u64)] = &[
    (Flaw::KeeperForgetsPromise, run_storm, 0),
    (Flaw::ProposerIgnoresAccepted, run_storm, 19),
    (Flaw::NewKeepersDecide, split_while_the_keepers_change, 0),
    (Flaw::ChangeIgnoresVersion, run_storm, 29),
    (Flaw::OneAcknowledgementIsEnough, run_storm, 0),
    (Flaw::DropEndsWaitAtOnce, run_storm, 0),
    (Flaw::OldTermIsAcknowledged, depose_a_primary, 25),
    (Flaw::ContinuesByOffsetAlone, run_storm, 1),
    (Flaw::JoinerIsAwaitedLate, run_storm, 7),
    (Flaw::JoinerIsAddedBehind, stall_a_joining_replica, 0),
    (Flaw::NonMemberLeads, run_storm, 1),
    (Flaw::LivesAreNotCompared, run_storm, 4),
    (Flaw::RestartResumesTerm, run_storm, 0),
    (Flaw::RepliesOutliveTerm, run_storm, 0),
    (Flaw::CopyKeepsLife, run_storm, 0),
    (Flaw::UnsyncedReplicaCounts, run_storm, 24),
    (Flaw::UnsyncedPrimaryCounts, run_storm, 14),
    (Flaw::ReadsSkipGate, run_storm, 0),
    (Flaw::ReadsSkipLease, depose_a_primary, 2),
    (Flaw::LeaseCountsFromAcknowledgement, depose_a_primary, 15),
    (Flaw::NewPrimaryServesAtOnce, depose_a_primary, 9),
    (Flaw::NewPrimaryMovesAtOnce, depose_a_primary, 2),
    (Flaw::TargetIsReadyEarly, move_beside_a_lagging_replica, 0),
    (Flaw::SourceResumesByTimer, run_storm, 17),
    (Flaw::SoleMemberIsNotedUnsynced, crash_a_sole_member, 6),
    (Flaw::LastDropPrecedesNote, crash_a_sole_member, 3),
    (Flaw::SyncEndsBeforeJoinerKnows, crash_a_sole_member, 8),
    (Flaw::OlderFileKeepsLife, return_with_an_older_aof, 0),
    (Flaw::RestartSkipsComparison, shorten_most_files, 0),
    (Flaw::ComparisonIgnoresSilence, shorten_most_files, 0),
];

fn run_with_keepers(seed: u64, print: bool) -> Result<(), String> {
    run(Mode::Keepers, seed, print)
}

/// The variants for which no run fails with a reason that `counts`.
fn missed(variants: &[(Flaw, Run, u64)], counts: fn(&str) -> bool) -> Vec<Flaw> {
    let only = std::env::var("LARDER_SIM_FLAWS").ok();
    let seeds = variable("LARDER_SIM_SEEDS").unwrap_or(400);
    let mut missed = Vec::new();
    for (flaw, run, first) in variants.iter().copied() {
        if only.as_ref().is_some_and(|names| !names.contains(&format!("{flaw:?}"))) {
            continue;
        }
        let first = variable("LARDER_SIM_FIRST").unwrap_or(first);
        let failure = |seed| Some((seed, run(seed, false).err().filter(|why| counts(why))?));
        CURRENT.set(Some(flaw));
        let caught = (first..first + seeds).find_map(failure);
        CURRENT.set(None);
        match caught {
            Some((seed, why)) => {
                println!("{flaw:?} fails seed {seed}: {why}");
                assert_eq!(run(seed, true), Ok(()), "seed {seed} also fails without {flaw:?}");
            }
            None => missed.push(flaw),
        }
    }
    missed
}

#[test]
#[ignore = "the step `simulator` of the gate runs it"]
fn runs_catch_every_broken_variant_of_failover() {
    assert_eq!(missed(OF_FAILOVER, |_| true), []);
}

#[test]
#[ignore = "the step `simulator` of the gate runs it"]
fn runs_catch_every_broken_variant_of_no_loss_mode() {
    // Each of these variants breaks a rule of safety, so a cluster that merely stays down does not count.
    let is_unsafe = |why: &str| {
        ["waiting until", "stays down", "has no lease"].iter().all(|it| !why.contains(it))
    };
    assert_eq!(missed(OF_NO_LOSS_MODE, is_unsafe), []);
}
