//! Frameworks that stand on search, on one server and on three shards.

use anyhow::Result;

use super::{last_line, python_command};
use crate::check::forwarding::{NODE_OPTIONS, open_port};
use crate::cluster::Cluster;
use crate::foreign::SEARCH_FRAMEWORKS;
use crate::process::Server;

/// Runs the frameworks against the program under test.
type Setting = fn(&str) -> Result<String>;

/// The checks, which run only when `search` is named.
pub const CHECKS: &[(&str, Setting)] = &[
    ("search-alone", |subject| frameworks(Server::start(subject)?.port, &[])),
    ("search-cluster", with_cluster_client),
    ("search-forwarded", on_forwarding_port),
];

fn frameworks(port: u16, args: &[&str]) -> Result<String> {
    let mut command = python_command(SEARCH_FRAMEWORKS, "search_frameworks.py")?;
    last_line(command.arg(port.to_string()).args(args))
}

fn with_cluster_client(subject: &str) -> Result<String> {
    let cluster = Cluster::start(subject, NODE_OPTIONS)?;
    frameworks(cluster.nodes[0].port, &["cluster"])
}

/// The entry node is a replica. The frameworks send MULTI with keys of several slots.
fn on_forwarding_port(subject: &str) -> Result<String> {
    let options = [NODE_OPTIONS, &["--forward-split-transactions", "yes"]].concat();
    let cluster = Cluster::start(subject, &options)?;
    frameworks(open_port(&cluster.nodes[5])?, &[])
}
