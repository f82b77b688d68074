//! The random runs, and the broken variants that they must catch.

use super::restarts::{
    fail_beside_a_stale_replica, fail_over_beside_a_loading_replica,
    restart_empty_beside_loading_replicas, run_with_loading_voters, run_with_unequal_timeouts,
    serve_beside_two_loading_replicas,
};
use super::rounds::{run, run_dying_candidates};
use super::slow_disks::{abandon_a_proposal, crash_among_five_copies};
use super::world::{STEP_MS, Setup, World};
use crate::roster::flaws::{CURRENT, Flaw};
use crate::sim::scenarios::{for_each_seed, variable};

/// Each broken variant, with a seed that catches it. If a change moves that seed, later ones are tried. To search further,
/// name the variant in `LARDER_SIM_FLAWS`, and set `LARDER_SIM_FIRST`.
const FLAWS: [(Flaw, u64); 14] = [
    (Flaw::SuccessorIgnoresLease, 290),
    (Flaw::ReplacedNodeIsNotTold, 4),
    (Flaw::RescueForgetsSilentNodes, 20),
    (Flaw::AppointedNodeSkipsComparison, 219),
    (Flaw::LostMajorityIsNotReported, 212),
    (Flaw::LostWritesAreJudgedByFlags, 20),
    (Flaw::CandidatesOutbidEachOther, 0),
    (Flaw::AbandonedProposalLingers, 0),
    (Flaw::EqualNumbersMeanEqualRosters, 2004),
    (Flaw::FailureOutlastsReturn, 4931),
    (Flaw::LeaseIgnoresGrant, 0),
    (Flaw::GrantIsForgotten, 35),
    (Flaw::LoadingNodeConfirmsRestart, 0),
    (Flaw::LoadingNodeVotesForAnyCopy, 0),
];

#[test]
fn failover_keeps_its_promises_under_random_faults() {
    for_each_seed(20, run);
}

#[test]
fn loading_voters_break_no_promise_under_random_faults() {
    for_each_seed(8, run_with_loading_voters);
}

#[test]
fn unequal_timeouts_give_no_two_primaries_under_random_faults() {
    for_each_seed(5, run_with_unequal_timeouts);
}

#[test]
fn a_slow_load_costs_no_majority_and_no_data() {
    for_each_seed(1, fail_over_beside_a_loading_replica);
    for_each_seed(2, fail_beside_a_stale_replica);
    for_each_seed(1, serve_beside_two_loading_replicas);
    for_each_seed(1, restart_empty_beside_loading_replicas);
}

#[test]
fn a_replica_that_dies_in_its_planned_failover_loses_nothing_under_random_faults() {
    for_each_seed(5, run_dying_candidates);
}

#[test]
fn a_paused_primary_serves_again_without_waiting_for_a_tick() {
    for_each_seed(3, |seed, print| {
        let plain = |drawn| Setup {
            shards: 1,
            copies: 3,
            has_witness: false,
            syncs: false,
            timeout: 3000,
            fsync_ms: 0,
            delay_ms_max: 1,
            ..drawn
        };
        let mut world = World::adjusted(seed, print, plain)?;
        for _ in 0..8 {
            world.machines[0].is_frozen = true;
            world.run(1900)?;
            // The process notices the pause before it reads that its links were closed.
            world.machines[0].is_frozen = false;
            world.tell(0, None);
            world.now += STEP_MS;
            // Two round trips, of which each direction takes a step.
            world.run(6 * STEP_MS)?;
            assert_eq!(world.primary_of(0), Some(0), "seed {seed}");
            world.run(3100)?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "the step `simulator` of the gate runs it"]
fn random_runs_catch_every_broken_variant_of_failover() {
    let mut missed = Vec::new();
    let only = std::env::var("LARDER_SIM_FLAWS").ok();
    let is_wanted = |flaw: &Flaw| only.as_ref().is_none_or(|it| it.contains(&format!("{flaw:?}")));
    for (flaw, first) in FLAWS.into_iter().filter(|(flaw, _)| is_wanted(flaw)) {
        let first = variable("LARDER_SIM_FIRST").unwrap_or(first);
        let run = match flaw {
            Flaw::AbandonedProposalLingers => abandon_a_proposal,
            Flaw::CandidatesOutbidEachOther => crash_among_five_copies,
            Flaw::LeaseIgnoresGrant | Flaw::GrantIsForgotten => run_with_unequal_timeouts,
            Flaw::LoadingNodeConfirmsRestart => restart_empty_beside_loading_replicas,
            Flaw::LoadingNodeVotesForAnyCopy => fail_beside_a_stale_replica,
            _ => run,
        };
        CURRENT.set(Some(flaw));
        match (first..first + 400).find_map(|seed| Some((seed, run(seed, false).err()?))) {
            Some((seed, why)) => println!("{flaw:?} fails seed {seed}: {why}"),
            None => missed.push(flaw),
        }
    }
    assert_eq!(missed, []);
}
