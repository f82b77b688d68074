//! The random runs, and the broken variants that they must catch.

use super::rounds::{run, run_dying_candidates};
use crate::roster::flaws::{CURRENT, Flaw};
use crate::sim::scenarios::{for_each_seed, variable};

/// Each broken variant, with a seed that catches it. If a change moves that seed, later ones are tried. To search further,
/// name the variant in `LARDER_SIM_FLAWS`, and set `LARDER_SIM_FIRST`.
const FLAWS: [(Flaw, u64); 10] = [
    (Flaw::SuccessorIgnoresLease, 94),
    (Flaw::ReplacedNodeIsNotTold, 2),
    (Flaw::RescueForgetsSilentNodes, 16),
    (Flaw::AppointedNodeSkipsComparison, 130),
    (Flaw::LostMajorityIsNotReported, 212),
    (Flaw::LostWritesAreJudgedByFlags, 16),
    (Flaw::CandidatesOutbidEachOther, 450),
    (Flaw::AbandonedProposalLingers, 0),
    (Flaw::EqualNumbersMeanEqualRosters, 2004),
    (Flaw::FailureOutlastsReturn, 4931),
];

#[test]
fn failover_keeps_its_promises_under_random_faults() {
    for_each_seed(20, run);
}

#[test]
fn a_replica_that_dies_in_its_planned_failover_loses_nothing_under_random_faults() {
    for_each_seed(5, run_dying_candidates);
}

#[test]
#[ignore = "the step `simulator` of the gate runs it"]
fn random_runs_catch_every_broken_variant_of_failover() {
    let mut missed = Vec::new();
    let only = std::env::var("LARDER_SIM_FLAWS").ok();
    let is_wanted = |flaw: &Flaw| only.as_ref().is_none_or(|it| it.contains(&format!("{flaw:?}")));
    for (flaw, first) in FLAWS.into_iter().filter(|(flaw, _)| is_wanted(flaw)) {
        let first = variable("LARDER_SIM_FIRST").unwrap_or(first);
        let run = if flaw == Flaw::AbandonedProposalLingers { run_dying_candidates } else { run };
        CURRENT.set(Some(flaw));
        match (first..first + 400).find_map(|seed| Some((seed, run(seed, false).err()?))) {
            Some((seed, why)) => println!("{flaw:?} fails seed {seed}: {why}"),
            None => missed.push(flaw),
        }
    }
    assert_eq!(missed, []);
}
