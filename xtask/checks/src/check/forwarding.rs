//! `cargo xtask forwarding`: the conformance scripts through the forwarding port of three shards, beside a lone Redis.
//!
//! The entry node is a replica, so every data command is forwarded. Both servers skip what `script` leaves out.

mod script;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_testing::{Folder, PATIENCE, Peer, free_port};

use super::conformance::{self, Observer, Tally};
use crate::cluster::Cluster;
use crate::foreign;
use crate::process::{Client, Patience, Server};

/// These scripts administer one node, which the forwarding port does not change.
const OF_ONE_NODE: [&str; 6] =
    ["acl", "config", "debug", "persistence", "propagation", "replication"];

/// A busy machine must not cause a failover.
pub const NODE_OPTIONS: &[&str] = &["--cluster-node-timeout", "20000", "--cluster-databases", "16"];

/// Opens a node's forwarding port, and returns it.
pub fn open_port(node: &Server) -> Result<u16> {
    let port = free_port();
    node.connect()?.expect(&["CONFIG", "SET", "forward-port", &port.to_string()])?;
    Ok(port)
}

/// A primary with all slots and an empty primary, whose `port` is its forwarding port.
pub fn one_shard(subject: &str) -> Result<[Server; 2]> {
    let options = [&["--cluster-enabled", "yes"], NODE_OPTIONS].concat();
    let (owner, mut entry) =
        (Server::start_with(subject, &options)?, Server::start_with(subject, &options)?);
    owner.connect()?.expect(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    entry.connect()?.expect(&["CLUSTER", "MEET", "127.0.0.1", &owner.port.to_string()])?;
    let mut patience = Patience::of(PATIENCE);
    for node in [&owner, &entry] {
        while !node.connect()?.text(&["CLUSTER", "INFO"])?.contains("cluster_state:ok") {
            ensure!(patience.nap(Duration::from_millis(20)), "the cluster does not serve");
        }
    }
    entry.port = open_port(&entry)?;
    Ok([owner, entry])
}

/// Plays the named families, or all.
pub fn run(args: &[String]) -> Result<()> {
    let (subject, families) = conformance::options(args)?;
    let mut cluster = Cluster::start(&subject, NODE_OPTIONS)?;
    let mut entry = cluster.nodes.pop().context("a replica")?;
    entry.port = open_port(&entry)?;
    let oracle = Server::start(&foreign::peer(Peer::Redis74)?)?;
    let others = cluster.nodes.iter().map(Server::connect).collect::<Result<_>>()?;
    let mut operator = Operator { others, oracle: oracle.connect()? };
    let (folder, mut tally) = (Folder::new("forwarding"), Tally::default());
    conformance::play_modules(&entry, &families, &mut tally)?;
    for (family, path) in conformance::scripts(&families)? {
        if OF_ONE_NODE.contains(&family.as_str()) {
            continue;
        }
        let (text, left_out) =
            script::reduced(&family, &std::fs::read_to_string(path)?, &mut operator.oracle)?;
        let (reduced, before) =
            (folder.file(&format!("{family}.resp"), &text), (tally.passed, tally.failed));
        for version in ["2", "3"] {
            conformance::play(
                Path::new(&reduced),
                version,
                (&entry, &oracle),
                &mut tally,
                &mut operator,
            )?;
        }
        let (equal, different) = (tally.passed - before.0, tally.failed - before.1);
        println!("{family}: {equal} equal, {different} different, {left_out} lines left out");
    }
    println!("{} passed, {} failed", tally.passed, tally.failed);
    ensure!(tally.failed == 0, "the forwarding port and a lone redis-server differ");
    Ok(())
}

/// Repeats on the other nodes what a script configures on the entry node.
struct Operator {
    others: Vec<Client>,
    oracle: Client,
}

impl Observer for Operator {
    fn played(&mut self, _: &str, command: &str) -> Result<()> {
        if ["CONFIG SET", "DEBUG SET-ACTIVE-EXPIRE"].iter().any(|start| command.starts_with(start))
        {
            let words = conformance::split(command).context("quotes")?;
            self.others.iter_mut().try_for_each(|node| node.call(&words).map(drop))?;
        }
        Ok(())
    }

    fn played_alone(&mut self) -> Result<()> {
        Ok(())
    }

    /// The command has been met by the entry node, but must also have reached its owner.
    fn began_waiting(&mut self) -> Result<()> {
        let blocked = |node: &mut Client| -> Result<usize> {
            let info = node.text(&["INFO", "clients"])?;
            let count = info.lines().find_map(|line| line.strip_prefix("blocked_clients:"));
            Ok(count.context("no blocked_clients")?.parse()?)
        };
        let mut patience = Patience::of(PATIENCE);
        while blocked(&mut self.oracle)? > self.others.iter_mut().map(blocked).sum::<Result<_>>()? {
            ensure!(
                patience.nap(Duration::from_millis(1)),
                "a command does not block on its owner"
            );
        }
        Ok(())
    }
}
