//! Programs for Valkey's search, and LangChain.js, with the vectors of a real embedding model: on one server, and on one shard and three.

use std::process::Command;

use anyhow::Result;
use larder_checks::servers;

use super::output;
use super::search::Setting;
use crate::foreign::{self, VALKEY_SEARCH, root};

/// The checks, which run only when `valkey-search` is named.
pub const CHECKS: &[(&str, Setting)] = &[
    ("valkey-alone", |subject| programs(servers::start(subject, &[])?.port, &[])),
    ("valkey-one-shard", |subject| on_forwarding_port(subject, 1)),
    ("valkey-cluster", with_cluster_clients),
    ("valkey-forwarded", |subject| on_forwarding_port(subject, 3)),
];

fn programs(port: u16, args: &[&str]) -> Result<String> {
    let source = root().join("tests/clients/valkey_search");
    let folder = foreign::node("clients/valkey-search/node", &source)?;
    let interpreter = foreign::python(VALKEY_SEARCH)?;
    let python = |script: &str| {
        let mut command = Command::new(&interpreter);
        command.arg(source.join(script)).env("PYTHONPATH", root().join("tests/search"));
        // The frameworks would report their use, and write to the home folder.
        command.env("HAYSTACK_TELEMETRY_ENABLED", "False").env("MEM0_TELEMETRY", "False");
        command.env("MEM0_DIR", folder.join("mem0"));
        command
    };
    let corpus = output(&mut python("corpus.py"), b"")?;
    let mut node = Command::new("node");
    node.arg(folder.join("programs.mjs"));
    let mut said = Vec::new();
    for mut command in [python("programs.py"), node] {
        let text = output(command.arg(port.to_string()).args(args), corpus.as_bytes())?;
        said.extend(text.lines().last().map(str::to_owned));
    }
    Ok(said.join("; "))
}

fn with_cluster_clients(subject: &str) -> Result<String> {
    let cluster = servers::forwarding_setup(subject).cluster(3, 1).try_start()?;
    programs(cluster.nodes[0].port, &["cluster"])
}

/// The entry node is a replica, so all replies come over links. LangChain.js sends MULTI with keys of several slots.
fn on_forwarding_port(subject: &str, shards: usize) -> Result<String> {
    let setup = servers::forwarding_setup(subject).option("forward-split-transactions", "yes");
    let cluster = setup.cluster(shards, 1).try_start()?;
    programs(servers::open_forwarding_port(&cluster.nodes[shards])?, &[])
}
