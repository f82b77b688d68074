//! A node's options as they will be while the keys arrive. It must never write.

use larder_cluster::NodeId;

use crate::backup::settings::Map;
use crate::eviction_rules::{EvictionRules, POLICY};
use crate::info::Info;
use crate::operation::Session;

/// The value of a node's option while the keys arrive; `None` if the node lacks it, or refuses CONFIG.
pub fn option(session: &mut Session, planned: &Map, id: NodeId, name: &str) -> Option<String> {
    planned.get(name).cloned().or_else(|| session.option(id, name).ok().flatten())
}

/// A node's INFO with the policy that it has while the keys arrive.
pub fn with_policy(info: &Info, planned: &Map) -> Info {
    let mut info = info.clone();
    if let Some(policy) = planned.get("maxmemory-policy") {
        info.assume("maxmemory_policy", policy.clone());
    }
    info
}

/// The rules of eviction on a node while the keys arrive, whether or not it has a limit.
pub fn eviction_rules(session: &mut Session, planned: &Map, id: NodeId) -> EvictionRules {
    let policy = session.survey().info(id).map(|info| info.text("maxmemory_policy").to_owned());
    EvictionRules::of(|name| {
        option(session, planned, id, name).or(policy.clone().filter(|_| name == POLICY))
    })
}
