//! Runs a plan that may change the set of shards. While its slots move, the nodes carry a mark. Without it, `apply` could not tell an
//! interrupted change from the unequal shares that `rebalance` has chosen.

use larder_cluster::layout::Address;

use super::failure::Failure;
use super::session::{Outcome, Plan, Session};
use super::steps;
use crate::survey::Survey;

const FIELD: &str = "cluster_resizing";

/// Whether no node can carry the mark, so that any unequal shares may be those of an interrupted change.
pub(super) fn is_unknown(survey: &Survey) -> bool {
    markable(survey).is_empty()
}

fn markable(survey: &Survey) -> Vec<(Address, bool)> {
    let nodes = survey.layout.nodes.iter();
    nodes
        .filter_map(|node| Some((node.address.clone(), survey.info(node.id)?.number(FIELD)? == 1)))
        .collect()
}

/// Sets or clears the mark on all nodes that answer.
pub(super) fn mark(session: &mut Session, is_on: bool) -> Result<(), Failure> {
    for (address, _) in markable(session.survey()).into_iter().filter(|(_, has)| *has != is_on) {
        match session
            .pool
            .call(&address, &["CLUSTER", "RESIZING", if is_on { "ON" } else { "OFF" }])
        {
            // Users of earlier releases may lack the right, and must still be able to resize.
            Err(error) if error.has_code("NOPERM") => {}
            result => drop(result?),
        }
    }
    Ok(())
}

/// Runs the plan. With `marks`, the nodes get the mark before the first slot changes its owner.
pub(super) fn execute(
    session: &mut Session,
    plan: &Plan<'_>,
    marks: bool,
) -> Result<Outcome, Failure> {
    session.must_mark_resize = marks;
    let outcome = steps::execute_and_settle(session, plan);
    session.must_mark_resize = false;
    if outcome.is_ok() && !session.options.dry_run {
        mark(session, false)?;
        session.refresh()?;
    }
    outcome
}
