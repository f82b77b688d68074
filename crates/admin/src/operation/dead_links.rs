//! Closes the replication links of silent machines that have left the cluster. Their primaries would report them as lagging
//! replicas until `repl-timeout`. It must never close the link of a member, or make a removal fail.

use std::time::Duration;

use larder_cluster::NodeId;

use super::session::Session;
use crate::survey::Survey;

/// A primary reviews its replicas several times in this time.
const REVIEW: Duration = Duration::from_secs(3);

/// The IP addresses of those `leaving` nodes that do not answer, unless another node has the same one.
pub(super) fn silent_hosts(survey: &Survey, leaving: &[NodeId]) -> Vec<String> {
    let view = survey.state(survey.seed).map(|state| state.view.as_slice()).unwrap_or_default();
    let is_dead = |id| leaving.contains(&id) && survey.info(id).is_none();
    let is_abandoned = |host: &String| view.iter().all(|it| it.host != *host || is_dead(it.id));
    view.iter().map(|line| line.host.clone()).filter(is_abandoned).collect()
}

/// Closes the links of all replicas on these hosts.
pub(super) fn close(session: &mut Session, hosts: &[String]) {
    let survey = session.survey();
    let is_fed = |survey: &Survey, id| {
        survey.info(id).is_some_and(|it| it.replicas().iter().any(|it| hosts.contains(&it.host)))
    };
    let primaries = survey.layout.owners().filter(|node| is_fed(survey, node.id));
    let primaries: Vec<_> = primaries.map(|node| node.address.clone()).collect();
    for primary in &primaries {
        let list = session.pool.text(primary, &["CLIENT", "LIST", "TYPE", "replica"]);
        let list = list.unwrap_or_default();
        for address in list.split_whitespace().filter_map(|field| field.strip_prefix("addr=")) {
            let host = address.rsplit_once(':').unwrap_or_default().0.trim_matches(['[', ']']);
            if hosts.iter().any(|it| it == host) {
                // The link may have timed out meanwhile.
                let _ = session.pool.call(primary, &["CLIENT", "KILL", "ADDR", address]);
            }
        }
    }
    if !primaries.is_empty() {
        session.wait_at_most(REVIEW, |survey| {
            let node = survey.layout.owners().find(|node| node.lagging_replicas.is_some())?;
            Some(format!("Primary {} still reports a lagging replica.", node.address))
        });
    }
}
