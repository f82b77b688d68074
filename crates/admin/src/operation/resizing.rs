//! The mark that nodes carry while a change of the set of shards moves slots. Without it, `apply` could not tell an interrupted
//! change from the unequal shares that `rebalance` has chosen.

use larder_cluster::layout::Address;

use super::failure::Failure;
use super::session::Session;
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
        // A new replica may still be loading.
        let words = ["CLUSTER", "RESIZING", if is_on { "ON" } else { "OFF" }];
        match session.insist(&address, &words, |_| false) {
            // Users of earlier releases may lack the right, and must still be able to resize.
            Err(error) if error.has_code("NOPERM") => {}
            result => drop(result?),
        }
    }
    Ok(())
}
