//! `cargo xtask check forwarding`: the conformance scripts through the forwarding port of three shards, beside a lone Redis.
//!
//! The entry node is a replica, so every data command is forwarded. Both servers skip what `script` leaves out.

mod script;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Client, Folder, PATIENCE, Patience, Peer, Reply, Server};

use super::conformance::{self, Observer, Tally};
use crate::foreign;

/// These scripts administer one node, which the forwarding port does not change.
const OF_ONE_NODE: [&str; 6] =
    ["acl", "config", "debug", "persistence", "propagation", "replication"];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Uses one shard, and opens each connection of a script on another node.
    #[arg(long)]
    one_shard: bool,
    /// Like --one-shard, but on three shards whose databases are unsharded.
    #[arg(long, conflicts_with = "one_shard")]
    unsharded: bool,
    /// Connects through `larder proxy`.
    #[arg(long)]
    proxy: bool,
    /// The scripts to play, such as `string`; all by default.
    families: Vec<String>,
}

/// Plays the named families, or all.
pub fn run(args: &Args) -> Result<()> {
    let (subject, families) = (args.subject.tested(), &args.families);
    let (shards, replicas) = if args.one_shard { (1, 2) } else { (3, 1) };
    let mut cluster = servers::forwarding_setup(&subject).cluster(shards, replicas).try_start()?;
    if args.unsharded {
        servers::unshard_all(&subject, &cluster.nodes[0])?;
    }
    let takes_any_keys = args.one_shard || args.unsharded;
    let mut entry = cluster.nodes.pop().context("a replica")?;
    let own_port = entry.try_connect()?;
    let proxy =
        args.proxy.then(|| servers::start_proxy(&subject, &entry.address(), &[])).transpose()?;
    entry.port = match &proxy {
        Some(proxy) => proxy.port,
        None => servers::open_forwarding_port(&entry)?,
    };
    let oracle = servers::start(&foreign::peer(Peer::Redis74)?, &[])?;
    let others = cluster.nodes.iter().map(Server::try_connect).collect::<Result<_, _>>()?;
    let ports = cluster
        .nodes
        .iter()
        .take(2)
        .filter(|_| takes_any_keys && !args.proxy)
        .map(servers::open_forwarding_port)
        .collect::<Result<_>>()?;
    let mut operator = Operator { entry: own_port, others, ports, oracle: oracle.try_connect()? };
    let (folder, mut tally) = (Folder::new("forwarding"), Tally::default());
    let of_modules = conformance::play_modules(&entry, families, &mut tally)?;
    let mut scripts = conformance::scripts(families)?;
    scripts.retain(|(family, _)| !OF_ONE_NODE.contains(&family.as_str()));
    conformance::require_all(families, &[of_modules, scripts.clone()].concat())?;
    for (family, path) in scripts {
        let (text, left_out) = script::reduced(
            &family,
            &std::fs::read_to_string(path)?,
            takes_any_keys,
            &mut operator.oracle,
        )?;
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

/// Sends a script's administrative commands to the nodes' own ports, since the forwarding port refuses them.
struct Operator {
    entry: Client,
    others: Vec<Client>,
    /// The forwarding ports that further connections use in turn.
    ports: Vec<u16>,
    oracle: Client,
}

impl Observer for Operator {
    fn connect(&mut self, ours: &Server) -> Result<Client> {
        self.ports.reverse();
        Ok(Client::try_to(*self.ports.first().unwrap_or(&ours.port))?)
    }

    fn amend(&mut self, command: &str, reply: Reply) -> Result<Reply> {
        if !(reply.is_error("ERR") && reply.contains("would reach only one node")) {
            return Ok(reply);
        }
        Ok(self.entry.try_ask_any(conformance::split(command).context("quotes")?)?)
    }

    fn played(&mut self, _: &str, command: &str) -> Result<()> {
        if ["CONFIG SET", "DEBUG SET-ACTIVE-EXPIRE"].iter().any(|start| command.starts_with(start))
        {
            let words = conformance::split(command).context("quotes")?;
            self.others.iter_mut().try_for_each(|node| node.try_ask_any(&words).map(drop))?;
        }
        Ok(())
    }

    fn played_alone(&mut self) -> Result<()> {
        Ok(())
    }

    /// The command has been met by the entry node, but must also have reached its owner.
    fn began_waiting(&mut self) -> Result<()> {
        let blocked = |node: &mut Client| -> Result<usize> {
            // A replica counts its client as soon as it forwards the command.
            if node.try_ask("ROLE")?[0] != "master" {
                return Ok(0);
            }
            // INFO does not wait for a stalled worker, whose last count may include a client that has since been served.
            let list = node.try_ask("CLIENT LIST")?.text();
            Ok(list.split(' ').filter(|it| it.starts_with("flags=") && it.contains('b')).count())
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
