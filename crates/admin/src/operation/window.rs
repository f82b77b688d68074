//! Keeps the tools from planning for nodes that are outside the window of rolling upgrades. No plan allows for what those lack.

use larder_base::release::{self, Release};
use larder_cluster::layout::Address;

use super::failure::Failure;

/// Refuses a node by its `larder_version`, which is empty for other products.
pub(crate) fn require(node: &Address, version: &str) -> Result<(), Failure> {
    if !Release::parse(version).is_some_and(Release::is_too_old) {
        return Ok(());
    }
    let problem = release::too_old(&format!("Node {node}"));
    Err(Failure::new(format!("{problem}."))
        .advise(format!("{}. Until then, use the tool of that release.", release::THE_WAY)))
}
