//! Starts the servers that give one node its role.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use larder_testing::{PATIENCE, Server, free_port};

use super::case::{PASSWORD, Port};
use super::written::LIBRARY;
use crate::process::{Client, Patience};

/// The slot of the hash tag `{b}`. Like that of `{c}`, it belongs to the first shard.
pub const SLOT: &str = "3300";

/// A busy machine must not cause a failover.
const CLUSTER: &str = "--cluster-enabled yes --cluster-databases 16 --cluster-node-timeout 30000";

/// A tier that takes every value, however small, and gives none back.
const STORAGE: &str = "--storage-provider flash tier --maxstorage 64mb --storage-spill-all yes";

/// A server with its three ports.
pub struct Node {
    server: Server,
    forwarding: u16,
    memcached: u16,
}

impl Node {
    pub fn port(&self, port: Port) -> u16 {
        match port {
            Port::Usual => self.server.port,
            Port::Forwarding => self.forwarding,
            Port::Memcached => self.memcached,
        }
    }

    /// A connection of the default user to the usual port.
    pub fn connect(&self) -> Result<Client> {
        let mut client = Client::connect(self.server.port)?;
        client.expect(&["AUTH", PASSWORD])?;
        Ok(client)
    }

    /// Sends a command that must succeed. Its words are separated by spaces.
    pub fn ask(&self, line: &str) -> Result<String> {
        self.connect()?.text(&line.split(' ').collect::<Vec<_>>())
    }

    /// Describes the end of its process, if it has ended.
    pub fn exit(&mut self) -> Option<String> {
        let status = match self.connect() {
            Ok(_) => self.server.child.try_wait().ok()??,
            Err(_) => self.server.wait().ok()?,
        };
        Some(format!("a server exited ({status})"))
    }

    /// The last lines of its log.
    pub fn end_of_log(&self) -> String {
        let log = std::fs::read_to_string(self.server.home.path("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(4)..].join("\n    ")
    }

    fn wait_for(&self, line: &str, wanted: &str) -> Result<()> {
        let mut patience = Patience::of(PATIENCE);
        while !self.ask(line)?.contains(wanted) {
            ensure!(patience.nap(Duration::from_millis(50)), "{line} never shows {wanted}");
        }
        Ok(())
    }

    fn add_limited_user(&self) -> Result<()> {
        self.ask(&format!("ACL SETUSER limited on >{PASSWORD} ~?:* &* +@all -@admin")).map(drop)
    }
}

/// The servers of a role. The first node stores the keys of the sweep.
pub struct Layout {
    pub nodes: Vec<Node>,
    /// The first node has a replica, which must have received the keys before a request is sent.
    pub is_replicated: bool,
}

/// Starts servers of the program under test.
pub struct Launcher {
    program: String,
    /// Servers outside all roles: the target of MIGRATE, and the primary for REPLICAOF. They are two, because MIGRATE
    /// waits for the replicas of its target.
    pub sink: Node,
    pub source: Node,
    /// The replies to DUMP of a string, and to FUNCTION DUMP.
    pub dump: Vec<u8>,
    pub functions: Vec<u8>,
}

impl Launcher {
    pub fn new(program: String) -> Result<Launcher> {
        let sink = start(&program, "")?;
        let mut client = sink.connect()?;
        client.expect(&["SET", "example", "2"])?;
        client.expect(&["FUNCTION", "LOAD", LIBRARY])?;
        let mut bytes = |words: [&str; 2]| {
            client.expect(&words).map(|reply| reply.as_bytes().unwrap_or_default().to_vec())
        };
        let (dump, functions) = (bytes(["DUMP", "example"])?, bytes(["FUNCTION", "DUMP"])?);
        let source = start(&program, "")?;
        Ok(Launcher { program, sink, source, dump, functions })
    }

    fn start(&self, count: usize, options: &str) -> Result<Layout> {
        let nodes = (0..count).map(|_| start(&self.program, options)).collect::<Result<_>>()?;
        Ok(Layout { nodes, is_replicated: false })
    }

    /// Runs a subcommand of the program.
    fn tool(&self, line: &str) -> Result<()> {
        let mut command = Command::new(&self.program);
        let output = command.args(line.split(' ')).env("LARDER_PASSWORD", PASSWORD).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "larder {line}: {said}");
        Ok(())
    }

    pub fn lone(&self) -> Result<Layout> {
        self.start(1, "")
    }

    /// A server with a storage tier.
    pub fn tiered(&self) -> Result<Layout> {
        self.start(1, STORAGE)
    }

    /// A server that loads its file for hours.
    pub fn loading(&self) -> Result<Layout> {
        let mut layout = self.start(1, "--key-load-delay 1800000000")?;
        let node = &mut layout.nodes[0];
        node.ask("MSET a 1 b 1 c 1")?;
        node.ask("SAVE")?;
        node.server.kill()?;
        node.server.start_again()?;
        node.wait_for("INFO persistence", "\nloading:1")?;
        node.add_limited_user()?;
        Ok(layout)
    }

    /// A replica that has lost its primary, and may not serve old data.
    pub fn stale(&self) -> Result<Layout> {
        self.start(
            1,
            &format!("--replica-serve-stale-data no --replicaof 127.0.0.1 {}", free_port()),
        )
    }

    /// A primary and its replica, outside a cluster.
    pub fn pair(&self) -> Result<Layout> {
        let layout = self.start(2, "")?;
        layout.nodes[1].ask(&format!("REPLICAOF 127.0.0.1 {}", layout.nodes[0].server.port))?;
        layout.nodes[1].wait_for("INFO replication", "master_link_status:up")?;
        Ok(Layout { is_replicated: true, ..layout })
    }

    /// A cluster whose first nodes own these ranges of slots.
    fn cluster(&self, count: usize, ranges: &[&str]) -> Result<Layout> {
        let layout = self.start(count, CLUSTER)?;
        for (number, node) in layout.nodes.iter().enumerate() {
            node.ask(&format!("CLUSTER SET-CONFIG-EPOCH {}", number + 1))?;
            if let Some(range) = ranges.get(number) {
                node.ask(&format!("CLUSTER ADDSLOTSRANGE {range}"))?;
            }
            for other in &layout.nodes[..number] {
                other.ask(&format!("CLUSTER MEET 127.0.0.1 {}", node.server.port))?;
            }
        }
        for node in &layout.nodes {
            for other in &layout.nodes {
                node.wait_for("CLUSTER NODES", &other.ask("CLUSTER MYID")?)?;
            }
            node.wait_for("CLUSTER INFO", "cluster_state:ok")?;
        }
        Ok(layout)
    }

    /// A primary with all slots, and one with none.
    pub fn one_shard(&self) -> Result<Layout> {
        self.cluster(2, &["0 16383"])
    }

    /// Two primaries.
    pub fn two_shards(&self) -> Result<Layout> {
        self.cluster(2, &["0 8191", "8192 16383"])
    }

    /// Two primaries, and a replica of the first.
    pub fn two_shards_and_replica(&self) -> Result<Layout> {
        replicate(self.cluster(3, &["0 8191", "8192 16383"])?)
    }

    /// A primary, a witness and a replica in no-loss mode.
    pub fn no_loss(&self) -> Result<Layout> {
        let layout = replicate(self.cluster(3, &["0 16383"])?)?;
        let port = layout.nodes[0].server.port;
        self.tool(&format!("cluster no-loss 127.0.0.1:{port} on --yes"))?;
        layout.nodes[2].wait_for("INFO cluster", "no_loss_in_sync:1")?;
        for node in &layout.nodes {
            node.wait_for("CLUSTER INFO", "cluster_state:ok")?;
        }
        Ok(layout)
    }

    /// The target and the source of a slot that moves key by key. The keys have arrived.
    pub fn importing(&self) -> Result<Layout> {
        let mut layout = self.two_shards()?;
        let (source, target) = (&layout.nodes[0], &layout.nodes[1]);
        target.ask(&format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", source.ask("CLUSTER MYID")?))?;
        source.ask(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", target.ask("CLUSTER MYID")?))?;
        layout.nodes.reverse();
        Ok(layout)
    }

    /// Two regions of one server each. Keys with the prefix `s:` are shared, and those with `i:` are invalidated.
    pub fn regions(&self) -> Result<Layout> {
        self.regions_with("")
    }

    /// The same, each with a storage tier.
    pub fn tiered_regions(&self) -> Result<Layout> {
        self.regions_with(STORAGE)
    }

    fn regions_with(&self, options: &str) -> Result<Layout> {
        let layout = self.start(2, options)?;
        let [eu, us] = [0, 1].map(|number| layout.nodes[number].server.port);
        self.tool(&format!(
            "geo create --shared s: --invalidate i: eu=127.0.0.1:{eu} us=127.0.0.1:{us} --yes"
        ))?;
        for node in &layout.nodes {
            node.wait_for("INFO regions", "state=up")?;
            node.wait_for("INFO regions", "region_rules:2")?;
        }
        Ok(layout)
    }
}

/// Makes the third node a replica of the first.
fn replicate(layout: Layout) -> Result<Layout> {
    let replica = &layout.nodes[2];
    replica.ask(&format!("CLUSTER REPLICATE {}", layout.nodes[0].ask("CLUSTER MYID")?))?;
    replica.wait_for("INFO replication", "master_link_status:up")?;
    for node in &layout.nodes {
        node.wait_for("CLUSTER NODES", "slave")?;
    }
    Ok(Layout { is_replicated: true, ..layout })
}

fn start(program: &str, options: &str) -> Result<Node> {
    let [port, forwarding, memcached] = [(); 3].map(|()| free_port());
    let line = format!(
        "--port {port} --forward-port {forwarding} --memcached-port {memcached} --workers 1 \
         --requirepass {PASSWORD} --masterauth {PASSWORD} --enable-debug-command yes \
         --repl-diskless-sync-delay 0 --logfile log {options}"
    );
    let mut command = Command::new(program);
    command.args(line.split_whitespace()).args(["--save", ""]).stdout(Stdio::null());
    let node = Node { server: Server::start(command, port)?, forwarding, memcached };
    node.wait_for("INFO persistence", "\nloading:0")?;
    node.add_limited_user()?;
    Ok(node)
}
