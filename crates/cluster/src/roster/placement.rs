//! Chooses the keepers, so that the loss of one zone leaves a majority of them. It knows nothing but its candidates.

use larder_base::sort::CompactSort;

use crate::node_id::NodeId;

/// With fewer keepers, the loss of one would leave no majority.
pub const KEEPERS_MIN: usize = 3;
const KEEPERS_MAX: usize = 5;

/// A node that could be a keeper.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// The node.
    pub id: NodeId,
    /// Its zone, or its machine if it names no zone.
    pub domain: &'a str,
    /// It is a keeper already.
    pub is_keeper: bool,
    /// It is a primary with slots. Other nodes are preferred, so that the cluster survives the loss of most primaries.
    pub owns_slots: bool,
}

/// The keepers, ascending by ID; `None` if there are too few candidates. Present keepers stay unless another node improves the
/// spread, so the result is stable.
#[must_use]
pub fn place_keepers(candidates: &[Candidate<'_>]) -> Option<Vec<NodeId>> {
    let mut chosen: Vec<&Candidate<'_>> = Vec::new();
    let in_domain = |chosen: &[&Candidate<'_>], domain: &str| {
        chosen.iter().filter(|other| other.domain == domain).count()
    };
    while chosen.len() < KEEPERS_MAX {
        let rest = candidates.iter().filter(|one| chosen.iter().all(|other| other.id != one.id));
        let best = rest.min_by_key(|one| {
            (in_domain(&chosen, one.domain), !one.is_keeper, one.owns_slots, one.id)
        });
        let Some(best) = best else { break };
        chosen.push(best);
    }
    let survives_any_domain = |count: usize| {
        let keepers = chosen.get(..count).unwrap_or_default();
        keepers.iter().all(|one| in_domain(keepers, one.domain) <= count / 2)
    };
    let takes_five = chosen.len() == KEEPERS_MAX
        && (survives_any_domain(KEEPERS_MAX) || !survives_any_domain(KEEPERS_MIN));
    let chosen = chosen.get(..if takes_five { KEEPERS_MAX } else { KEEPERS_MIN })?;
    let mut keepers: Vec<NodeId> = chosen.iter().map(|one| one.id).collect();
    keepers.compact_sort();
    Some(keepers)
}
