//! A cluster of real processes for checks and measurements: three primaries, then one replica of each.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::process::{Patience, Server};

const NODES: usize = 6;
const SHARDS: usize = 3;
/// `cluster-node-timeout` of all nodes.
pub const NODE_TIMEOUT_MS: u64 = 1000;
/// A key in slot 12182, which belongs to the last shard.
pub const KEY: &str = "foo";

/// The running nodes.
pub struct Cluster {
    /// In the order in which they were started.
    pub nodes: Vec<Server>,
}

impl Cluster {
    /// Starts and joins the nodes, each with `more` options.
    pub fn start(program: &str, more: &[&str]) -> Result<Cluster> {
        let timeout = NODE_TIMEOUT_MS.to_string();
        let options = ["--cluster-enabled", "yes", "--cluster-node-timeout", &timeout];
        let options = [&options[..], &["--repl-diskless-sync-delay", "0"], more].concat();
        let nodes: Result<Vec<Server>> =
            (0..NODES).map(|_| Server::start_with(program, &options)).collect();
        let cluster = Cluster { nodes: nodes? };
        let first = cluster.nodes.first().context("a node")?.port.to_string();
        for (number, node) in cluster.nodes.iter().enumerate() {
            let mut client = node.connect()?;
            if number < SHARDS {
                let range = [number * 16_384 / SHARDS, (number + 1) * 16_384 / SHARDS - 1];
                let [from, to] = range.map(|slot| slot.to_string());
                client.expect(&["CLUSTER", "ADDSLOTSRANGE", &from, &to])?;
            }
            client.expect(&["CLUSTER", "MEET", "127.0.0.1", &first])?;
        }
        cluster.wait("all know each other", |info, _| {
            info.contains("cluster_known_nodes:6") && info.contains("cluster_state:ok")
        })?;
        for (number, node) in cluster.nodes.iter().enumerate().skip(SHARDS) {
            let primary = cluster.nodes.get(number - SHARDS).context("a primary")?;
            let id = primary.connect()?.text(&["CLUSTER", "MYID"])?;
            node.connect()?.expect(&["CLUSTER", "REPLICATE", &id])?;
        }
        cluster.wait_until_whole()?;
        Ok(cluster)
    }

    fn wait(&self, what: &str, is_so: impl Fn(&str, &str) -> bool) -> Result<()> {
        let mut patience = Patience::of(Duration::from_secs(60));
        let look = |node: &Server| -> Result<bool> {
            let mut client = node.connect()?;
            let info = client.text(&["CLUSTER", "INFO"])?;
            let role = client.text(&["INFO", "replication"])?;
            Ok(is_so(&info, &role))
        };
        while !self.nodes.iter().all(|node| look(node).unwrap_or(false)) {
            ensure!(patience.nap(Duration::from_millis(20)), "waited in vain: {what}");
        }
        Ok(())
    }

    /// Every primary has its replica, and nobody thinks ill of anybody.
    pub fn wait_until_whole(&self) -> Result<()> {
        self.wait("each shard has a replica", |info, role| {
            let follows = role.contains("role:slave") && role.contains("master_link_status:up");
            let leads = role.contains("role:master") && role.contains("state=online");
            info.contains("cluster_state:ok") && (follows || leads)
        })?;
        let mut patience = Patience::of(Duration::from_secs(60));
        loop {
            let views = self.nodes.iter().map(|node| node.connect()?.text(&["CLUSTER", "NODES"]));
            let views: Vec<String> = views.collect::<Result<_>>()?;
            if !views.iter().any(|view| view.contains("fail")) {
                return Ok(());
            }
            ensure!(patience.nap(Duration::from_millis(20)), "a node is thought to have failed");
        }
    }
}

/// Sends a signal, written as an option of `kill`.
pub fn signal(node: &Server, signal: &str) -> Result<()> {
    let sent = Command::new("kill").args([signal, &node.pid().to_string()]).status()?;
    ensure!(sent.success(), "kill {signal}");
    Ok(())
}
