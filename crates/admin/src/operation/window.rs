//! Keeps the tools from planning for nodes that are outside the window of rolling upgrades. No plan allows for what those lack.

use larder_base::release;

use super::failure::Failure;
use crate::info::Info;
use crate::survey::Survey;

/// Refuses the first node that has reported such a release.
pub(crate) fn require(survey: &Survey) -> Result<(), Failure> {
    let mut nodes = survey.layout.nodes.iter();
    let old = nodes.find(|node| survey.info(node.id).is_some_and(Info::is_too_old));
    let Some(node) = old else { return Ok(()) };
    let problem = release::too_old(&format!("Node {}", node.address));
    Err(Failure::new(format!("{problem}."))
        .advise(format!("{}. Until then, use the tool of that release.", release::the_way())))
}
