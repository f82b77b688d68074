//! Gives the cluster's secret to the nodes that lack it, over the tool's own login. Nodes exchange settings only after they
//! have proved that secret to each other. It must never show the secret.

use std::cmp::Reverse;

use larder_cluster::NodeId;

use crate::definitions::ask;
use crate::operation::failure::Failure;
use crate::operation::session::{Session, Task};

const SECRET_BYTES: usize = 32;

/// The step that gives all nodes one secret; `None` if they have it. The members' secret counts before that of a `new` node,
/// and a new secret is made only if no node has one.
pub fn task(session: &mut Session, new: &[NodeId]) -> Result<Option<Task<'static>>, Failure> {
    let survey = session.survey().clone();
    let is_configured =
        |id| survey.info(id).is_some_and(|it| it.text("settings_secret") == "configured");
    let mut nodes = survey.answering();
    nodes.retain(|node| survey.settings_state(node.id).is_some());
    nodes.sort_by_key(|node| {
        let version = survey.info(node.id).and_then(|info| info.number("settings_version"));
        (new.contains(&node.id), Reverse(version), !is_configured(node.id))
    });
    let secrets = ask(&mut session.pool, &nodes, |connection| {
        Ok(connection.call(&["SETTINGS", "SECRET"])?.as_bytes().map(<[u8]>::to_vec))
    })?;
    let secret = match secrets.iter().find_map(|(_, secret)| secret.clone()) {
        Some(secret) => secret,
        None => new_secret()?,
    };
    let lacking = secrets.iter().filter(|(_, own)| own.as_ref() != Some(&secret));
    let lacking: Vec<NodeId> = lacking.map(|(id, _)| *id).collect();
    if let Some(id) = lacking.iter().find(|id| is_configured(**id)) {
        let problem = format!(
            "Node {} has another cluster-secret than the cluster.",
            survey.layout.name(*id)
        );
        return Err(Failure::new(problem).advise(
            "Start it without that option, or with the secret that SETTINGS SECRET shows on a node of the cluster. Then run the command again.",
        ));
    }
    if lacking.is_empty() {
        return Ok(None);
    }
    let text = match lacking.len() == survey.layout.nodes.len() {
        true => "Give all nodes the secret with which they exchange settings".to_owned(),
        false => format!(
            "Give {} the secret with which nodes exchange settings",
            survey.layout.names(&lacking)
        ),
    };
    Ok(Some(Task::new(text, move |session| {
        let request: [&[u8]; 4] = [b"SETTINGS", b"SECRET", &secret, b"REPLACE"];
        for id in &lacking {
            session.call(*id, &request).map_err(|failure| {
                failure.or_advise(
                    "The node stores the secret in its data folder, which must be writable.",
                )
            })?;
        }
        Ok(())
    })))
}

/// A random secret for a new cluster.
///
/// # Errors
/// The system gives no randomness.
pub fn new_secret() -> Result<Vec<u8>, Failure> {
    let mut bytes = [0; SECRET_BYTES];
    getrandom::fill(&mut bytes)
        .map_err(|error| Failure::new(format!("The system gives no randomness: {error}.")))?;
    Ok(hex::encode(bytes).into_bytes())
}
