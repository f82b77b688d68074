//! The random runs, and the broken variants that they must catch.

use super::rounds::run;
use crate::roster::flaws::{CURRENT, Flaw};
use crate::sim::scenarios::for_each_seed;

/// Each broken variant, with a seed that catches it. If a change moves that seed, later ones are tried.
const FLAWS: [(Flaw, u64); 10] = [
    (Flaw::SuccessorIgnoresLease, 94),
    (Flaw::ReplacedNodeIsNotTold, 2),
    (Flaw::RescueForgetsSilentNodes, 3),
    (Flaw::AppointedNodeSkipsComparison, 130),
    (Flaw::LostMajorityIsNotReported, 212),
    (Flaw::LostWritesAreJudgedByFlags, 3),
    (Flaw::CandidatesOutbidEachOther, 17),
    (Flaw::AbandonedProposalLingers, 359),
    (Flaw::EqualNumbersMeanEqualRosters, 2004),
    (Flaw::FailureOutlastsReturn, 4931),
];

#[test]
fn failover_keeps_its_promises_under_random_faults() {
    for_each_seed(20, run);
}

#[test]
#[ignore = "the step `simulator` of the gate runs it"]
fn random_runs_catch_every_broken_variant_of_failover() {
    let mut missed = Vec::new();
    for (flaw, first) in FLAWS {
        CURRENT.set(Some(flaw));
        match (first..first + 400).find_map(|seed| Some((seed, run(seed, false).err()?))) {
            Some((seed, why)) => println!("{flaw:?} fails seed {seed}: {why}"),
            None => missed.push(flaw),
        }
    }
    assert_eq!(missed, []);
}
