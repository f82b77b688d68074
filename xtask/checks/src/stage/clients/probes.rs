//! The probes of an orchestrator: `/readyz` must not say 200 for a replica that could not take over.

use anyhow::Result;

use super::super::app::App;
use super::super::shared::{HOME, Stage};
use super::Workload;

/// Probes the nodes in turn.
#[derive(Default)]
pub struct Readiness(usize);

/// The state can change between two requests, so only this many contradictions in a row are a finding.
const REPEATS: usize = 4;

impl Workload for Readiness {
    fn step(&mut self, app: &mut App<'_>) {
        let nodes = app.stage.state().sites[HOME].nodes.clone();
        self.0 += 1;
        let node = nodes[self.0 % nodes.len()];
        if let Ok(contradiction) = probe(app.stage, node) {
            app.served += 1;
            if let Some(field) = contradiction {
                app.stage.report("ready-too-early", format!("node {node} is ready with {field}"));
            }
        }
    }
}

/// Returns the field of INFO that contradicts the node's readiness.
fn probe(stage: &Stage, node: u16) -> Result<Option<String>> {
    let (mut wire, mut contradiction) = (stage.admin(node)?, None);
    for _ in 0..REPEATS {
        if stage.readiness(node)? != 200 {
            return Ok(None);
        }
        let info = wire.try_info("replication cluster")?;
        // A shard without slots has no in-sync set, and nothing to take over.
        let is_no_loss = stage.state().is_no_loss
            && info.has("role", "slave")
            && !info.has("no_loss_members", "0");
        contradiction = match (info.get("master_link_status"), info.get("no_loss_in_sync")) {
            (Some("down"), _) => Some("master_link_status:down".to_owned()),
            (_, Some("0")) if is_no_loss => Some("no_loss_in_sync:0".to_owned()),
            _ => return Ok(None),
        };
    }
    Ok(contradiction)
}
