//! Finds the nodes whose users, options or functions are not those of the majority. Values are only compared, and never
//! kept, because they may be secrets. It must never know how the nodes were asked.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::NodeId;

/// A sentence lists at most so many users, options or libraries.
const NAMES_SHOWN: usize = 8;

/// The values of one node by name. A node that is known only by a digest has one value with an empty name.
pub type Definitions = BTreeMap<String, String>;

/// The way in which nodes are unlike the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// ACL users with their passwords and rights.
    Users,
    /// The options that do not belong to a node or its machine.
    Options,
    /// Function libraries.
    Functions,
    /// Settings of the cluster that a node's command line overrides.
    Overridden,
    /// Settings of the cluster that a node cannot apply.
    Refused,
    /// A node was started to ignore the cluster's settings.
    Ignored,
    /// A node lacks the secret with which it would get the cluster's settings.
    NoSecret,
    /// A node goes by stored settings that it could not compare since its start.
    Unconfirmed,
    /// A node applies settings that it cannot write to its disk.
    Unstored,
    /// A replica outside a cluster holds settings that its primary lacks.
    Diverged,
    /// A node cannot read a value type that another node uses.
    Unreadable,
}

/// Nodes that differ from the others in the same users, options or libraries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// What differs.
    pub topic: Topic,
    /// The nodes in the minority.
    pub nodes: Vec<NodeId>,
    /// The names of what differs; empty if they are not known.
    pub names: Vec<String>,
}

impl Difference {
    /// Names separated by commas. A long list is cut short, and control characters are escaped.
    #[must_use]
    pub fn list(names: &[String]) -> String {
        let shown = names.iter().take(NAMES_SHOWN).map(|name| name.escape_debug().to_string());
        let shown = shown.collect::<Vec<_>>().join(", ");
        match names.len().saturating_sub(NAMES_SHOWN) {
            0 => shown,
            more => format!("{shown} and {more} more"),
        }
    }
}

/// Compares nodes name by name. The value that most nodes have counts as right, and in a tie that of the earlier node. A
/// missing name is a value too.
#[must_use]
pub fn differences(topic: Topic, nodes: &[(NodeId, Definitions)]) -> Vec<Difference> {
    let names: BTreeSet<&String> = nodes.iter().flat_map(|(_, own)| own.keys()).collect();
    let mut by_nodes: BTreeMap<Vec<NodeId>, Vec<String>> = BTreeMap::new();
    for name in names {
        let mut counts: BTreeMap<Option<&String>, usize> = BTreeMap::new();
        nodes.iter().for_each(|(_, own)| *counts.entry(own.get(name)).or_default() += 1);
        let values = nodes.iter().map(|(_, own)| own.get(name));
        let usual = values.min_by_key(|value| Reverse(counts.get(value))).flatten();
        let others = nodes.iter().filter(|(_, own)| own.get(name) != usual);
        let others: Vec<NodeId> = others.map(|(id, _)| *id).collect();
        if !others.is_empty() {
            by_nodes.entry(others).or_default().extend((!name.is_empty()).then(|| name.clone()));
        }
    }
    by_nodes.into_iter().map(|(nodes, names)| Difference { topic, nodes, names }).collect()
}

#[cfg(test)]
mod tests {
    use larder_base::Rng;

    use super::*;

    fn nodes(all: &[&[(&str, &str)]]) -> Vec<(NodeId, Definitions)> {
        let mut rng = Rng::new(1);
        let own = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        all.iter().map(|pairs| (NodeId::random(&mut rng), own(pairs))).collect()
    }

    #[test]
    fn the_minority_is_named_for_changed_missing_and_extra_names() {
        let usual: &[_] = &[("app", "new"), ("ops", "x")];
        let all = nodes(&[&[("app", "old"), ("left", "y")], usual, usual]);
        let names = ["app", "left", "ops"].map(str::to_owned).to_vec();
        let expected = Difference { topic: Topic::Users, nodes: vec![all[0].0], names };
        assert_eq!(differences(Topic::Users, &all), [expected]);
        assert_eq!(differences(Topic::Users, &all[1..]), []);
    }

    #[test]
    fn the_earlier_node_wins_a_tie_and_a_digest_has_no_name() {
        let all = nodes(&[&[("", "9")], &[("", "1")]]);
        let expected = Difference { topic: Topic::Options, nodes: vec![all[1].0], names: vec![] };
        assert_eq!(differences(Topic::Options, &all), [expected]);
    }
}
