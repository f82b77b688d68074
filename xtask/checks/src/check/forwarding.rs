//! `cargo xtask check forwarding`: the conformance scripts through the forwarding port of three shards, beside a lone Redis.
//!
//! The entry node is a replica, so every data command is forwarded. Both servers skip what `script` leaves out.

mod deployed;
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
    /// Uses the files of `larder init` with their TLS and their proxy, and logs in as this user.
    #[arg(long, value_name = "USER", conflicts_with_all = ["one_shard", "unsharded", "proxy"])]
    deployed: Option<String>,
    /// The scripts to play, such as `string`; all by default.
    families: Vec<String>,
}

/// The servers that a script is played on.
struct Site {
    /// Its port is a forwarding port or a proxy.
    entry: Server,
    oracle: Server,
    operator: Operator,
    _nodes: Vec<Server>,
}

fn start(args: &Args) -> Result<Site> {
    let subject = args.subject.tested();
    let (shards, replicas) = if args.one_shard { (1, 2) } else { (3, 1) };
    let cluster = servers::forwarding_setup(&subject).cluster(shards, replicas).try_start()?;
    let mut nodes = cluster.nodes;
    if args.unsharded {
        servers::unshard_all(&subject, &nodes[0])?;
    }
    let mut entry = nodes.pop().context("a replica")?;
    let own_port = entry.try_connect()?;
    let oracle = servers::start(&foreign::peer(Peer::Redis74)?, &[])?;
    let others = nodes.iter().map(Server::try_connect).collect::<Result<_, _>>()?;
    let ports = nodes
        .iter()
        .take(2)
        .filter(|_| (args.one_shard || args.unsharded) && !args.proxy)
        .map(servers::open_forwarding_port)
        .collect::<Result<_>>()?;
    if args.proxy {
        let proxy = servers::start_proxy(&subject, &entry.address(), &[])?;
        nodes.push(std::mem::replace(&mut entry, proxy));
    } else {
        entry.port = servers::open_forwarding_port(&entry)?;
    }
    let operator = Operator { entry: own_port, others, ports, oracle: oracle.try_connect()? };
    Ok(Site { entry, oracle, operator, _nodes: nodes })
}

/// Plays the named families, or all.
pub fn run(args: &Args) -> Result<()> {
    let (home, families) = (Folder::new("forwarding-profile"), &args.families);
    let Site { entry, oracle, mut operator, _nodes } = match &args.deployed {
        Some(user) => deployed::start(&args.subject.tested(), user, &home)?,
        None => start(args)?,
    };
    let takes_any_keys = args.one_shard || args.unsharded;
    let (folder, mut tally) = (Folder::new("forwarding"), Tally::default());
    let of_modules = conformance::play_modules(&entry, families, &mut tally)?;
    let mut scripts = conformance::scripts(families)?;
    scripts.retain(|(family, _)| !OF_ONE_NODE.contains(&family.as_str()));
    conformance::require_all(families, &[of_modules, scripts.clone()].concat())?;
    for (family, path) in scripts {
        let (text, left_out) = script::reduced(
            &family,
            &std::fs::read_to_string(path)?,
            (takes_any_keys, args.deployed.is_some()),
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
    args.deployed.as_ref().map_or(Ok(()), |_| deployed::check_no_denials(&mut operator))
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
        Ok(self.ports.first().map_or_else(|| ours.try_connect(), |port| Client::try_to(*port))?)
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
            // The script's user may lack the right on the oracle too.
            let mut servers = self.others.iter_mut().chain([&mut self.oracle]);
            servers.try_for_each(|server| server.try_ask_any(&words).map(drop))?;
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
