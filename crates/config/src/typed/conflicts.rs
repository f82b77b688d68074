//! The rules that concern several options at once.

use super::Config;
use crate::key_groups;

impl Config {
    /// An option whose value the other options do not allow, and the reason.
    pub(crate) fn conflict(&self) -> Option<(&'static str, &'static str)> {
        let last_db = self.key_groups.rules().into_iter().filter_map(|rule| rule.db).max();
        if last_db.is_some_and(|db| usize::from(db) >= self.databases_in_use()) {
            return Some((
                key_groups::OPTION,
                "db= names a database that this server lacks. Raise databases, or cluster-databases in a cluster",
            ));
        }
        if self.cluster_enabled && self.cluster_bus_port_protected_mode && !self.tls_cluster {
            return Some((
                "cluster-bus-port-protected-mode",
                "cluster-bus-port-protected-mode needs tls-cluster. Switch that on, or this off",
            ));
        }
        (!self.cluster_seeds.is_empty() && self.cluster_secret.is_empty()).then_some((
            "cluster-seeds",
            "cluster-seeds needs a cluster-secret, so that only your own nodes join. Set the same secret on all nodes",
        ))
    }
}
