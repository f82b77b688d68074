//! The servers of one cluster or one primary with its replica, and the steps by which an operator upgrades them.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use larder_checks::servers;
use larder_checks::servers::{end_of_log, eventually};
use larder_testing::{Folder, Server, Setup, free_ports};

/// Shards of two nodes each.
pub struct Site {
    /// The forwarding port of each follows its usual port.
    pub nodes: Vec<Server>,
    /// The files of the nodes, which outlast their processes.
    folder: Folder,
    is_cluster: bool,
    is_no_loss: bool,
}

impl Site {
    /// Creates a cluster with the program's own tool.
    pub fn cluster(program: &str, shards: usize, is_no_loss: bool) -> Result<Site> {
        let mut site = Site::new(true, is_no_loss);
        let mut line = "cluster create".to_owned();
        for _ in 0..2 * shards {
            let node = site.setup(program, free_ports(2)).try_start()?;
            line += &format!(" {}", node.address());
            site.nodes.push(node);
        }
        let mode = if is_no_loss { "--no-loss" } else { "" };
        tool(program, &format!("{line} --replicas 1 --yes --allow-risk {mode}"))?;
        site.wait_until_whole()?;
        Ok(site)
    }

    /// Starts a primary and its replica outside a cluster.
    pub fn pair(program: &str) -> Result<Site> {
        let mut site = Site::new(false, false);
        let primary = site.setup(program, free_ports(2)).try_start()?;
        let replica = site.setup(program, free_ports(2)).try_start_replica_of(&primary)?;
        site.nodes = vec![primary, replica];
        Ok(site)
    }

    fn new(is_cluster: bool, is_no_loss: bool) -> Site {
        Site { nodes: Vec::new(), folder: Folder::new("upgrade"), is_cluster, is_no_loss }
    }

    /// A cluster in the default mode restarts from RDB files, and the others from append-only files.
    fn setup(&self, program: &str, port: u16) -> Setup {
        let setup = servers::setup(program).port(port).dir(self.folder.path(&port.to_string()));
        let mut setup =
            setup.option("forward-port", port + 1).option("workers", 1).option("save", "3600 1");
        if self.is_cluster {
            // A busy machine must not cause a failover that was not planned.
            setup = setup.cluster_enabled().option("cluster-node-timeout", 20_000);
            setup = setup.option("cluster-databases", 2);
        }
        if self.is_cluster && !self.is_no_loss { setup } else { setup.option("appendonly", "yes") }
    }

    /// The address of its first node.
    pub fn address(&self) -> String {
        self.nodes[0].address()
    }

    /// The usual ports of all nodes, and their forwarding ports.
    pub fn ports(&self) -> [Vec<u16>; 2] {
        <[_; 2]>::from(self.nodes.iter().map(|node| (node.port, node.port + 1)).unzip())
    }

    /// The numbers of each shard's primary and replica.
    pub fn shards(&self) -> Result<Vec<(usize, usize)>> {
        let mut shards = Vec::new();
        for (replica, node) in self.nodes.iter().enumerate() {
            let port = primary_of(node)?;
            let primary = self.nodes.iter().position(|node| Some(node.port.into()) == port);
            shards.extend(primary.map(|primary| (primary, replica)));
        }
        ensure!(2 * shards.len() == self.nodes.len(), "some primary has no replica");
        Ok(shards)
    }

    /// Shuts a replica down, and starts another program on its files.
    pub fn restart(&mut self, replica: usize, program: &str, primary: usize) -> Result<()> {
        let mut setup = self.setup(program, self.nodes[replica].port);
        if !self.is_cluster {
            setup =
                setup.args(&["--replicaof", "127.0.0.1", &self.nodes[primary].port.to_string()]);
        }
        let mut node = self.nodes.remove(replica);
        node.signal("-TERM")?;
        let status = node.wait()?;
        ensure!(status.success(), "a shutdown ends with {status} on {}", end_of_log(&node, 10));
        drop(node);
        self.nodes.insert(replica, setup.try_start()?);
        self.wait_until_whole()
    }

    /// Makes a replica the primary by a planned failover.
    pub fn hand_over(&self, primary: usize, replica: usize) -> Result<()> {
        let (primary, replica) = (&self.nodes[primary], &self.nodes[replica]);
        if !self.is_cluster {
            primary.try_ask("FAILOVER")?;
        }
        let mut looks = 0;
        eventually(|| {
            // A cluster gives a failover up after five seconds, which can pass on a busy machine.
            if self.is_cluster && looks % 100 == 0 && primary_of(replica)?.is_some() {
                replica.try_ask("CLUSTER FAILOVER")?;
            }
            looks += 1;
            let has_swapped = primary_of(replica)?.is_none() && primary_of(primary)?.is_some();
            ensure!(has_swapped, "no failover to {}", end_of_log(replica, 10));
            Ok(())
        })?;
        self.wait_until_whole()
    }

    /// Waits until all nodes serve, and all replicas are in sync.
    pub fn wait_until_whole(&self) -> Result<()> {
        servers::wait_until_whole(&self.nodes)?;
        for node in self.nodes.iter().filter(|_| self.is_no_loss) {
            servers::wait_for(node, "INFO cluster", "no_loss_in_sync:1")
                .with_context(|| end_of_log(node, 10))?;
        }
        Ok(())
    }

    /// Fails unless each replica has the data of its primary.
    pub fn compare_copies(&self) -> Result<()> {
        for (primary, replica) in self.shards()? {
            let (primary, replica) = (&self.nodes[primary], &self.nodes[replica]);
            let (ours, theirs) = (digests(primary)?, digests(replica)?);
            let differing: Vec<_> = ours.symmetric_difference(&theirs).take(6).collect();
            ensure!(differing.is_empty(), "a replica differs from its primary in {differing:?}");
        }
        Ok(())
    }
}

/// The port of a node's primary, if it is a replica.
fn primary_of(node: &Server) -> Result<Option<i64>> {
    Ok(node.try_ask("ROLE")?.as_array().and_then(|role| role.get(2)?.as_integer()))
}

/// Each key with the digest of its value.
fn digests(node: &Server) -> Result<BTreeSet<(String, String)>> {
    let keys = node.try_ask("KEYS *")?.texts();
    let digests = node.try_ask(format!("DEBUG DIGEST-VALUE {}", keys.join(" ")))?.texts();
    Ok(keys.into_iter().zip(digests).collect())
}

/// Runs a subcommand of a program.
pub fn tool(program: &str, line: &str) -> Result<()> {
    let output = Command::new(program).args(line.split_whitespace()).output()?;
    let said = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "larder {line}:\n{}", String::from_utf8_lossy(&said));
    Ok(())
}
