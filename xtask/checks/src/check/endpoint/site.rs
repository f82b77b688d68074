//! Three shards with default timeouts behind HAProxy, and what an operator or a fault does to them.

use std::ops::RangeInclusive;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use larder_checks::servers::eventually;
use larder_testing::{Client, Folder, Reply, Server, Setup, free_port, free_ports, try_settled};

/// The nodes at the start, and after growing.
pub const FIRST_NODES: usize = 6;
const ALL_NODES: u16 = 8;

const HAPROXY: &str = include_str!("../../../../../packaging/recommended/haproxy.cfg");

/// A node's ports, by their distance from its usual one.
const FORWARD: u16 = 1;
const HTTP: u16 = 2;
const SENTINEL: u16 = 3;
const PORTS: u16 = 4;

pub struct Site {
    pub proxy: Server,
    nodes: Vec<Server>,
    /// The nodes that have yet to join.
    spares: Vec<Setup>,
    program: String,
    pub folder: Folder,
}

impl Site {
    pub fn start(program: &str, has_sentinel: bool) -> Result<Site> {
        let (folder, port) = (Folder::new("endpoint"), free_port());
        let (head, _) = HAPROXY.split_once("    server ").context("haproxy.cfg names no server")?;
        let mut lines = vec![head.replace("bind :6379", &format!("bind 127.0.0.1:{port}"))];
        let mut spares = Vec::new();
        for first in (0..ALL_NODES).map(|_| free_ports(PORTS)) {
            let (forward, http) = (first + FORWARD, first + HTTP);
            lines.push(format!("    server n{first} 127.0.0.1:{forward} check port {http}\n"));
            let setup = Setup::new(program).port(first).option("cluster-enabled", "yes");
            let setup = setup.option("forward-port", forward).option("http-port", http);
            let setup = setup.option("forward-follow-primary", "yes");
            spares.push(if has_sentinel {
                setup.option("sentinel-port", first + SENTINEL)
            } else {
                setup
            });
        }
        let nodes =
            spares.drain(..FIRST_NODES).map(|it| it.try_start()).collect::<Result<_, _>>()?;
        let mut command = Command::new("haproxy");
        command
            .args(["-q", "-n", "200", "-f", &folder.file("haproxy.cfg", &lines.concat())])
            .stdout(Stdio::null());
        let proxy = Server::launch(command, port)?;
        let site = Site { proxy, nodes, spares, program: program.to_owned(), folder };
        site.operate(
            &["create", "--replicas", "1", "--no-keepers", "--allow-risk"],
            0..FIRST_NODES,
        )?;
        site.settle()?;
        Ok(site)
    }

    pub fn sentinel_ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port + SENTINEL).collect()
    }

    /// A connection to the forwarding port of a primary. That of a replica may be closed for a moment.
    pub fn connect(&self) -> Result<Client> {
        Ok(Client::try_to(self.proxy.port)?)
    }

    pub fn settle(&self) -> Result<()> {
        try_settled(&self.nodes)?;
        eventually(|| Ok(Client::try_to(self.proxy.port)?.try_ask("DBSIZE").map(drop)?))
    }

    pub fn restart(&mut self, at: usize) -> Result<()> {
        self.nodes[at].signal("-TERM")?;
        Ok(self.nodes[at].start_again()?)
    }

    /// Returns when the process is gone.
    pub fn kill(&mut self, at: usize) -> Result<()> {
        Ok(self.nodes[at].kill()?)
    }

    /// Starts a killed primary again, after its replica `heir` has taken over.
    pub fn revive(&mut self, at: usize, heir: usize) -> Result<()> {
        eventually(|| {
            ensure!(self.nodes[heir].try_ask("ROLE")?.starts_with("master"), "no failover");
            Ok(())
        })?;
        Ok(self.nodes[at].start_again()?)
    }

    /// Returns when the former primaries have closed their clients, so that HAProxy spreads them over all shards.
    pub fn grow(&mut self) -> Result<()> {
        let mut primaries: Vec<usize> =
            self.ranges()?.iter().filter_map(|(_, shard)| shard.first().copied()).collect();
        primaries.sort_unstable();
        primaries.dedup();
        let connect = |at: &usize| Client::try_to(self.nodes[*at].port + FORWARD);
        let mut idle = primaries.iter().map(connect).collect::<Result<Vec<_>, _>>()?;
        for setup in self.spares.drain(..) {
            self.nodes.push(setup.try_start()?);
        }
        self.operate(&["add"], [0].into_iter().chain(FIRST_NODES..self.nodes.len()))?;
        ensure!(idle.iter_mut().all(Client::is_closed), "a primary has kept its clients");
        Ok(())
    }

    /// The removed nodes keep running until they have closed their clients.
    pub fn shrink(&mut self, leaving: &[usize]) -> Result<()> {
        let stays = (0..self.nodes.len()).find(|at| !leaving.contains(at));
        self.operate(&["remove"], stays.into_iter().chain(leaving.iter().copied()))?;
        eventually(|| {
            let clients = self.clients_of(leaving)?;
            ensure!(clients.is_empty(), "removed nodes keep {clients:?}");
            Ok(())
        })?;
        let ports: Vec<u16> = leaving.iter().map(|at| self.nodes[*at].port).collect();
        self.nodes.retain(|node| !ports.contains(&node.port));
        Ok(())
    }

    /// The names of the applications' connections to the forwarding ports of these nodes.
    pub fn clients_of(&self, nodes: &[usize]) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for node in nodes.iter().map(|at| &self.nodes[*at]) {
            let (list, port) = (node.try_ask("CLIENT LIST")?.text(), node.port + FORWARD);
            let lines =
                list.lines().filter(|line| line.contains(&format!("laddr=127.0.0.1:{port} ")));
            let given =
                lines.flat_map(|line| line.split(' ')).filter_map(|it| it.strip_prefix("name="));
            names.extend(given.filter(|name| !name.is_empty()).map(str::to_owned));
        }
        Ok(names)
    }

    /// The owner of a slot, and then its replicas.
    pub fn shard_of(&self, slot: i64) -> Result<Vec<usize>> {
        let found = self.ranges()?.into_iter().find(|(slots, _)| slots.contains(&slot));
        Ok(found.context("the slot has no owner")?.1)
    }

    pub fn slots_of(&self, at: usize) -> Result<Vec<RangeInclusive<i64>>> {
        let own = self.ranges()?.into_iter().filter(|(_, shard)| shard.first() == Some(&at));
        Ok(own.map(|(slots, _)| slots).collect())
    }

    fn ranges(&self) -> Result<Vec<(RangeInclusive<i64>, Vec<usize>)>> {
        let position = |entry: &Reply| {
            self.nodes.iter().position(|node| i64::from(node.port) == entry.array()[1].integer())
        };
        let range = |it: &[Reply]| {
            (it[0].integer()..=it[1].integer(), it[2..].iter().filter_map(position).collect())
        };
        Ok(self.nodes[0]
            .try_ask("CLUSTER SLOTS")?
            .array()
            .iter()
            .map(Reply::array)
            .map(range)
            .collect())
    }

    fn operate(&self, words: &[&str], nodes: impl Iterator<Item = usize>) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.arg("cluster").args(words).arg("--yes");
        let output = command.args(nodes.map(|at| self.nodes[at].address())).output()?;
        let said = [output.stdout, output.stderr].concat();
        ensure!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&said));
        Ok(())
    }
}
