//! Frameworks that stand on search, on one server and on three shards.

use anyhow::Result;
use larder_checks::servers;

use super::{last_line, python_command};
use crate::foreign::SEARCH_FRAMEWORKS;

/// Runs the frameworks against the program under test.
pub type Setting = fn(&str) -> Result<String>;

/// The checks, which run only when `search` is named.
pub const CHECKS: &[(&str, Setting)] = &[
    ("search-alone", |subject| frameworks(servers::start(subject, &[])?.port, &[])),
    ("search-cluster", with_cluster_client),
    ("search-forwarded", on_forwarding_port),
];

fn frameworks(port: u16, args: &[&str]) -> Result<String> {
    let mut command = python_command(SEARCH_FRAMEWORKS, "search_frameworks.py")?;
    last_line(command.arg(port.to_string()).args(args))
}

fn with_cluster_client(subject: &str) -> Result<String> {
    let cluster = servers::forwarding_setup(subject).cluster(3, 1).try_start()?;
    frameworks(cluster.nodes[0].port, &["cluster"])
}

/// The entry node is a replica. The frameworks send MULTI with keys of several slots.
fn on_forwarding_port(subject: &str) -> Result<String> {
    let setup = servers::forwarding_setup(subject).option("forward-split-transactions", "yes");
    let cluster = setup.cluster(3, 1).try_start()?;
    frameworks(servers::open_forwarding_port(&cluster.nodes[5])?, &[])
}
