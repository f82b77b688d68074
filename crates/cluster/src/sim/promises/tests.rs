//! The random runs, and the broken variants that they must catch.

use super::rounds::run;
use crate::roster::flaws::{CURRENT, Flaw};
use crate::sim::scenarios::for_each_seed;

/// Each broken variant, with a seed that catches it. If a change moves that seed, later ones are tried.
const FLAWS: [(Flaw, u64); 12] = [
    (Flaw::SuccessorIgnoresLease, 0),
    (Flaw::PauseEndsUnconfirmed, 0),
    (Flaw::ReplacedNodeIsNotTold, 0),
    (Flaw::RescueForgetsSilentNodes, 0),
    (Flaw::AppointedNodeSkipsComparison, 0),
    (Flaw::LostMajorityIsNotReported, 0),
    (Flaw::OffsetsAloneDecide, 0),
    (Flaw::LostWritesAreJudgedByFlags, 0),
    (Flaw::CandidatesOutbidEachOther, 0),
    (Flaw::PauseEndsBeforeDecision, 0),
    (Flaw::AbandonedProposalLingers, 0),
    (Flaw::IncompleteAofCounts, 0),
];

#[test]
fn failover_keeps_its_promises_under_random_faults() {
    for_each_seed(20, run);
}

#[test]
#[ignore = "takes a minute"]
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
