//! The servers that one disaster strikes, and the steps of a disaster.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{Context, Result, ensure};
use larder_testing::{Client, Folder, Server, Setup, free_port, try_until};

const PASSWORD: &str = "of-the-administrator";
const NEW_PASSWORD: &str = "after-the-rotation";
/// Its slot, 3300, belongs to the first shard.
const KEY: &str = "b";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Product {
    Larder,
    Valkey,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// So many shards, with so many replicas each.
    Cluster(usize, usize),
    /// One shard of three nodes, which are keepers in Larder.
    Keepers,
    /// A primary and a replica.
    Pair,
    /// The same with three Sentinels.
    Watched,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Kill(&'static [usize]),
    Start(&'static [usize]),
    /// The node's folder is lost.
    Wipe(usize),
    /// The node's folder is replaced by a copy from before the last change of users.
    Rewind(usize),
    /// The node gets another port.
    Move(usize),
    /// One more node starts from the template.
    Join,
    /// The administrator repeats a command until the node accepts it. `@N` is the port of node N, and `#N` its first ID.
    Send(usize, &'static str),
    /// The one command with which the last node of a cluster takes over.
    Override(usize),
    /// Waits until the replica's link is up, and all primaries know it.
    Synced(usize),
    /// The administrator's password changes on this node and in the Sentinels, and for Valkey in all files.
    Rotate(usize),
    /// Waits until a former primary replicates, after a rotation.
    Demoted(usize),
    /// Waits until the application can read there.
    Reads(usize),
    /// Waits until the application can write there.
    Writes(usize),
}

pub struct Site {
    product: Product,
    program: String,
    template: Setup,
    nodes: Vec<Server>,
    /// How each node starts the next time.
    setups: Vec<Setup>,
    /// Empty outside a cluster.
    ids: Vec<String>,
    sentinels: Vec<Server>,
    folder: Folder,
}

fn require(holds: bool, otherwise: &str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(otherwise)) }
}

impl Site {
    pub fn start(product: Product, program: &str, shape: Shape, sentinel: &str) -> Result<Site> {
        let users = match product {
            Product::Larder => "user leaver on >word ~* +@all",
            Product::Valkey => "user shop on >basket ~* +@all",
        };
        let template = Setup::new(program)
            .password(PASSWORD)
            .config(users)
            .config("appendonly yes\ncluster-node-timeout 2000");
        let mut site = Site {
            product,
            program: program.to_owned(),
            template,
            nodes: Vec::new(),
            setups: Vec::new(),
            ids: Vec::new(),
            sentinels: Vec::new(),
            folder: Folder::new("disaster"),
        };
        match shape {
            Shape::Cluster(shards, replicas) => site.form_cluster(shards, replicas, false)?,
            Shape::Keepers => site.form_cluster(1, 2, true)?,
            Shape::Pair | Shape::Watched => {
                site.join("")?;
                site.join(&format!("replicaof 127.0.0.1 {}", site.nodes[0].port))?;
                site.take(Step::Synced(1))?;
            }
        }
        site.operate("user set 127.0.0.1:@0 shop on >former ~* +@all")?;
        for (number, node) in site.nodes.iter().enumerate() {
            // Paused, so that no file changes during the copy.
            node.signal("-STOP")?;
            let copied = Command::new("cp")
                .arg("-R")
                .arg(site.dir(number))
                .arg(site.dir(number).with_extension("old"))
                .status();
            node.signal("-CONT")?;
            ensure!(copied?.success(), "the folder of node {number} was not copied");
        }
        site.operate("user set 127.0.0.1:@0 shop resetpass >basket")?;
        site.operate("user delete 127.0.0.1:@0 leaver")?;
        if shape == Shape::Watched {
            site.start_sentinels(sentinel)?;
        }
        Ok(site)
    }

    /// Returns the time that the steps took.
    pub fn play(&mut self, steps: &[Step]) -> Result<Duration> {
        let begun = Instant::now();
        for step in steps {
            self.take(*step).with_context(|| format!("{step:?}"))?;
        }
        Ok(begun.elapsed())
    }

    fn take(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Kill(nodes) => nodes.iter().try_for_each(|node| self.nodes[*node].kill())?,
            Step::Start(nodes) => {
                for node in nodes {
                    self.nodes[*node] = self.setups[*node].try_launch()?;
                }
            }
            Step::Wipe(node) => fs::remove_dir_all(self.dir(node))?,
            Step::Rewind(node) => {
                fs::remove_dir_all(self.dir(node))?;
                fs::rename(self.dir(node).with_extension("old"), self.dir(node))?;
            }
            Step::Move(node) => self.setups[node] = self.setups[node].clone().port(free_port()),
            Step::Join => self.join("")?,
            Step::Send(node, line) => {
                try_until(line, || self.nodes[node].try_ask(self.fill_in(line)))?;
            }
            Step::Override(node) if self.product == Product::Larder => {
                try_until("the node listens", || Client::try_to(self.nodes[node].port))?;
                self.operate(&format!("fix 127.0.0.1:@{node} --accept-loss"))?;
            }
            Step::Override(node) => self.take(Step::Send(node, "CLUSTER FAILOVER TAKEOVER"))?,
            Step::Synced(_) if !self.ids.is_empty() => larder_testing::try_settled(&self.nodes)?,
            Step::Synced(node) => try_until("the replica is in sync", || {
                let info = self.nodes[node].try_connect()?.try_info("replication")?;
                require(info.has("master_link_status", "up"), "its link is down")
            })?,
            Step::Rotate(node) => self.rotate(node)?,
            Step::Demoted(node) => try_until("the node replicates", || {
                let mut client = Client::try_to(self.nodes[node].port)?;
                client.try_ask(["AUTH", NEW_PASSWORD])?;
                require(
                    client.try_info("replication")?.has("master_link_status", "up"),
                    "it has no link",
                )
            })?,
            Step::Reads(node) => self.wait_for_service(node, &["GET", KEY])?,
            Step::Writes(node) => self.wait_for_service(node, &["SET", KEY, "value"])?,
        }
        Ok(())
    }

    fn rotate(&mut self, node: usize) -> Result<()> {
        for sentinel in &self.sentinels {
            try_until("the failover has ended", || {
                let address = sentinel.try_ask("INFO sentinel")?;
                require(address.contains(format!(":{},", self.nodes[node].port)), "it goes on")
            })?;
        }
        self.operate(&format!("rotate-password 127.0.0.1:@{node} --new-pass {NEW_PASSWORD}"))?;
        if self.product == Product::Valkey {
            self.nodes[node].try_ask(["CONFIG", "SET", "requirepass", NEW_PASSWORD])?;
            self.setups.iter_mut().for_each(|setup| *setup = setup.clone().password(NEW_PASSWORD));
        }
        for sentinel in &self.sentinels {
            sentinel.try_ask(["SENTINEL", "SET", "main", "auth-pass", NEW_PASSWORD])?;
        }
        Ok(())
    }

    fn wait_for_service(&self, node: usize, request: &[&str]) -> Result<()> {
        let mut client = try_until("the application is served", || {
            let mut client = Client::try_to(self.nodes[node].port)?;
            client.try_ask("AUTH shop basket")?;
            client.try_ask(request)?;
            Ok(client)
        })?;
        for login in ["AUTH leaver word", "AUTH shop former"] {
            // Sentinel closes all connections when it changes a node's role.
            let reply = client
                .try_ask_any(login)
                .or_else(|_| Client::try_to(self.nodes[node].port)?.try_ask_any(login))?;
            ensure!(reply.is_error("WRONGPASS"), "{login} gets {reply}");
        }
        Ok(())
    }

    fn dir(&self, node: usize) -> PathBuf {
        self.folder.path(&node.to_string())
    }

    fn form_cluster(&mut self, shards: usize, replicas: usize, has_keepers: bool) -> Result<()> {
        self.template = self.template.clone().cluster_enabled();
        let mut setup = self.template.clone().dir(&self.folder).cluster(shards, replicas);
        if !has_keepers {
            setup = setup.with_votes("both products are repaired by the same commands of Redis");
        }
        self.nodes = setup.try_start()?.nodes;
        for (number, node) in self.nodes.iter().enumerate() {
            self.setups.push(self.template.clone().dir(self.dir(number)).port(node.port));
            self.ids.push(node.try_ask("CLUSTER MYID")?.text());
        }
        Ok(())
    }

    fn join(&mut self, lines: &str) -> Result<()> {
        let setup =
            self.template.clone().dir(self.dir(self.nodes.len())).port(free_port()).config(lines);
        self.nodes.push(setup.try_start()?);
        self.setups.push(setup);
        Ok(())
    }

    fn start_sentinels(&mut self, program: &str) -> Result<()> {
        let lines = self.fill_in(&format!(
            "sentinel monitor main 127.0.0.1 @0 2\nsentinel auth-pass main {PASSWORD}\n\
             sentinel down-after-milliseconds main 2000\nsentinel failover-timeout main 2000"
        ));
        let setup = Setup::new(program).config(&lines).args(&["--sentinel"]);
        self.sentinels = (0..3).map(|_| setup.try_start()).collect::<io::Result<_>>()?;
        for sentinel in &self.sentinels {
            try_until("the Sentinels know all servers", || {
                require(
                    sentinel.try_ask("INFO sentinel")?.contains("slaves=1,sentinels=3"),
                    "some are unknown",
                )
            })?;
        }
        Ok(())
    }

    /// Runs `larder cluster` on Larder. Valkey has the result in its files.
    fn operate(&self, line: &str) -> Result<()> {
        if self.product == Product::Larder {
            let mut command = Command::new(&self.program);
            command.arg("cluster").args(self.fill_in(line).split(' ')).arg("--yes");
            let output = command.env("LARDER_PASSWORD", PASSWORD).output()?;
            ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(())
    }

    fn fill_in(&self, text: &str) -> String {
        let ports = self
            .nodes
            .iter()
            .enumerate()
            .map(|(at, node)| (format!("@{at}"), node.port.to_string()));
        let ids = self.ids.iter().enumerate().map(|(at, id)| (format!("#{at}"), id.clone()));
        ports.chain(ids).fold(text.to_owned(), |text, (name, value)| text.replace(&name, &value))
    }
}
