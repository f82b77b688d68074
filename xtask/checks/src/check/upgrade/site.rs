//! The servers of one cluster or one primary with its replica, and the steps by which an operator upgrades them.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_protocol::response::Value;
use larder_testing::{Folder, PATIENCE, Server, free_port};

use crate::process::{Client, text_of};

/// A busy machine must not cause a failover that was not planned.
const CLUSTER: &str = "--cluster-enabled yes --cluster-node-timeout 20000";

/// A server whose ports and files outlast its process.
struct Node {
    port: u16,
    forwarding_port: u16,
    server: Option<Server>,
    folder: Folder,
}

/// Shards of two nodes each.
pub struct Site {
    nodes: Vec<Node>,
    is_cluster: bool,
    is_no_loss: bool,
}

impl Node {
    fn new() -> Node {
        let port = free_port();
        let folder = Folder::new(&format!("upgrade-{port}"));
        Node { port, forwarding_port: free_port(), server: None, folder }
    }

    fn start(&mut self, program: &str, options: &str) -> Result<()> {
        let Node { port, forwarding_port, .. } = self;
        let line = format!(
            "--port {port} --forward-port {forwarding_port} --workers 1 --enable-debug-command yes \
             --repl-diskless-sync-delay 0 --logfile log {options}"
        );
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).current_dir(&self.folder.0).stdout(Stdio::null());
        let started = Server::start(command, self.port).with_context(|| self.end_of_log());
        self.server = Some(started?);
        Ok(())
    }

    fn ask(&self, line: &str) -> Result<String> {
        Client::connect(self.port)?.text(&line.split(' ').collect::<Vec<_>>())
    }

    /// The port of its primary, if it is a replica.
    fn primary(&self) -> Result<Option<i64>> {
        let role = Client::connect(self.port)?.expect(&["ROLE"])?;
        Ok(match role.as_array() {
            Some([_, _, Value::Integer(port), ..]) => Some(*port),
            _ => None,
        })
    }

    /// Each key with the digest of its value.
    fn digests(&self) -> Result<BTreeSet<(String, String)>> {
        let mut client = Client::connect(self.port)?;
        let texts = |reply: Value| {
            reply.as_array().unwrap_or_default().iter().cloned().map(text_of).collect()
        };
        let keys: Vec<String> = texts(client.expect(&["KEYS", "*"])?);
        let command = [vec!["DEBUG".to_owned(), "DIGEST-VALUE".to_owned()], keys.clone()].concat();
        Ok(keys.into_iter().zip(texts(client.expect(&command)?)).collect())
    }

    fn end_of_log(&self) -> String {
        let log = std::fs::read_to_string(self.folder.path("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        format!("port {}:\n{}", self.port, lines[lines.len().saturating_sub(10)..].join("\n"))
    }
}

impl Site {
    /// Creates a cluster with the program's own tool.
    pub fn cluster(program: &str, shards: usize, is_no_loss: bool) -> Result<Site> {
        let nodes = (0..2 * shards).map(|_| Node::new()).collect();
        let mut site = Site { nodes, is_cluster: true, is_no_loss };
        let (mut line, options) = ("cluster create".to_owned(), site.options());
        for node in &mut site.nodes {
            node.start(program, &options)?;
            line += &format!(" 127.0.0.1:{}", node.port);
        }
        let mode = if is_no_loss { "--no-loss" } else { "" };
        tool(program, &format!("{line} --replicas 1 --yes --allow-risk {mode}"))?;
        site.wait_until_whole()?;
        Ok(site)
    }

    /// Starts a primary and its replica outside a cluster.
    pub fn pair(program: &str) -> Result<Site> {
        let nodes = vec![Node::new(), Node::new()];
        let mut site = Site { nodes, is_cluster: false, is_no_loss: false };
        let (options, replica_options) = (site.options(), site.replica_options(0));
        site.nodes[0].start(program, &options)?;
        site.nodes[1].start(program, &replica_options)?;
        site.wait_until_whole()?;
        Ok(site)
    }

    /// A cluster in the default mode restarts from RDB files, and the others from append-only files.
    fn options(&self) -> String {
        match (self.is_cluster, self.is_no_loss) {
            (true, false) => format!("{CLUSTER} --save 3600 1"),
            (true, true) => format!("{CLUSTER} --appendonly yes"),
            (false, _) => "--appendonly yes".to_owned(),
        }
    }

    fn replica_options(&self, primary: usize) -> String {
        match self.is_cluster {
            true => self.options(),
            false => {
                format!("{} --replicaof 127.0.0.1 {}", self.options(), self.nodes[primary].port)
            }
        }
    }

    /// The address of its first node.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.nodes[0].port)
    }

    /// The usual ports of all nodes, and their forwarding ports.
    pub fn ports(&self) -> [Vec<u16>; 2] {
        <[_; 2]>::from(self.nodes.iter().map(|node| (node.port, node.forwarding_port)).unzip())
    }

    /// The numbers of each shard's primary and replica.
    pub fn shards(&self) -> Result<Vec<(usize, usize)>> {
        let mut shards = Vec::new();
        for (replica, node) in self.nodes.iter().enumerate() {
            let port = node.primary()?;
            let primary = self.nodes.iter().position(|node| Some(node.port.into()) == port);
            shards.extend(primary.map(|primary| (primary, replica)));
        }
        ensure!(2 * shards.len() == self.nodes.len(), "some primary has no replica");
        Ok(shards)
    }

    /// Shuts a replica down, and starts another program on its files.
    pub fn restart(&mut self, replica: usize, program: &str, primary: usize) -> Result<()> {
        let options = self.replica_options(primary);
        let node = &mut self.nodes[replica];
        let mut server = node.server.take().context("the node is not running")?;
        server.signal("-TERM")?;
        let status = server.wait()?;
        ensure!(status.success(), "a shutdown ends with {status} on {}", node.end_of_log());
        drop(server);
        node.start(program, &options)?;
        self.wait_until_whole()
    }

    /// Makes a replica the primary by a planned failover.
    pub fn hand_over(&self, primary: usize, replica: usize) -> Result<()> {
        let (primary, replica) = (&self.nodes[primary], &self.nodes[replica]);
        if !self.is_cluster {
            primary.ask("FAILOVER")?;
        }
        let mut looks = 0;
        eventually(|| {
            // A cluster gives a failover up after five seconds, which can pass on a busy machine.
            if self.is_cluster && looks % 100 == 0 && replica.primary()?.is_some() {
                replica.ask("CLUSTER FAILOVER")?;
            }
            looks += 1;
            let has_swapped = replica.primary()?.is_none() && primary.primary()?.is_some();
            ensure!(has_swapped, "no failover to {}", replica.end_of_log());
            Ok(())
        })?;
        self.wait_until_whole()
    }

    /// Waits until all nodes serve, and all replicas are in sync.
    fn wait_until_whole(&self) -> Result<()> {
        let check = |node: &Node| {
            let mut info = node.ask("INFO replication cluster")?;
            let mut wanted = vec![if node.primary()?.is_some() {
                "master_link_status:up"
            } else {
                "state=online"
            }];
            if self.is_cluster {
                info += &node.ask("CLUSTER INFO")?;
                wanted.push("cluster_state:ok");
            }
            wanted.extend(self.is_no_loss.then_some("no_loss_in_sync:1"));
            wanted.retain(|field| !info.contains(field));
            ensure!(wanted.is_empty(), "INFO lacks {wanted:?}");
            Ok(())
        };
        let check_all = || {
            self.nodes.iter().try_for_each(|node| check(node).with_context(|| node.end_of_log()))
        };
        eventually(check_all)
    }

    /// Fails unless each replica has the data of its primary.
    pub fn compare_copies(&self) -> Result<()> {
        for (primary, replica) in self.shards()? {
            let (primary, replica) = (&self.nodes[primary], &self.nodes[replica]);
            let (ours, theirs) = (primary.digests()?, replica.digests()?);
            let differing: Vec<_> = ours.symmetric_difference(&theirs).take(6).collect();
            ensure!(differing.is_empty(), "a replica differs from its primary in {differing:?}");
        }
        Ok(())
    }
}

/// Runs a subcommand of a program.
pub fn tool(program: &str, line: &str) -> Result<()> {
    let output = Command::new(program).args(line.split_whitespace()).output()?;
    let said = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "larder {line}:\n{}", String::from_utf8_lossy(&said));
    Ok(())
}

/// Repeats a check until it passes. Returns its last error if it does not. A slow check still gets several attempts.
pub fn eventually(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    const ATTEMPTS_MIN: u32 = 3;
    let (began, mut attempts) = (Instant::now(), 1);
    loop {
        let result = check();
        if result.is_ok() || attempts >= ATTEMPTS_MIN && began.elapsed() > PATIENCE {
            return result;
        }
        attempts += 1;
        std::thread::sleep(Duration::from_millis(100));
    }
}
