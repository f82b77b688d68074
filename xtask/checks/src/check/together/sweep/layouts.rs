//! Starts the servers that give one node its role.

use std::process::Command;

use anyhow::{Result, ensure};
use larder_checks::servers;
use larder_testing::{Client, ClusterSetup, Server, Setup, free_port, free_ports, try_settled};

use super::case::{PASSWORD, Port};
use super::written::LIBRARY;

/// The slot of the hash tag `{b}`. Like that of `{c}`, it belongs to the first shard.
pub const SLOT: &str = "3300";

/// A tier that takes every value, however small, and gives none back.
const STORAGE: &str = "--storage-provider flash tier --maxstorage 64mb --storage-spill-all yes";

/// A server with its ports, which lie in a row.
pub struct Node {
    server: Server,
}

impl Node {
    fn new(server: Server) -> Result<Node> {
        let node = Node { server };
        node.wait_for("INFO persistence", "\nloading:0")?;
        node.add_limited_user()?;
        Ok(node)
    }

    pub fn port(&self, port: Port) -> u16 {
        match port {
            Port::Usual => self.server.port,
            Port::Forwarding => self.server.port + 1,
            Port::Memcached => self.server.port + 2,
            Port::Reader => self.server.port + 3,
            Port::Sentinel => self.server.port + 4,
        }
    }

    /// A connection of the default user to the usual port.
    pub fn connect(&self) -> Result<Client> {
        Ok(self.server.try_connect()?)
    }

    /// Sends a command that must succeed. Its words are separated by spaces.
    pub fn ask(&self, line: &str) -> Result<String> {
        Ok(self.server.try_ask(line)?.text())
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
        servers::end_of_log(&self.server, 4)
    }

    fn wait_for(&self, line: &str, wanted: &str) -> Result<()> {
        servers::wait_for(&self.server, line, wanted)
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
    /// The ID of the second node, if the first is migrating the slot of the keys to it.
    pub migrates_to: Option<String>,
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
        client.try_ask("SET example 2")?;
        client.try_ask(["FUNCTION", "LOAD", LIBRARY])?;
        let mut bytes = |words: [&str; 2]| {
            client.try_ask(words).map(|reply| reply.as_bytes().unwrap_or_default().to_vec())
        };
        let (dump, functions) = (bytes(["DUMP", "example"])?, bytes(["FUNCTION", "DUMP"])?);
        let source = start(&program, "")?;
        Ok(Launcher { program, sink, source, dump, functions })
    }

    fn start(&self, count: usize, options: &str) -> Result<Layout> {
        let nodes = (0..count).map(|_| start(&self.program, options)).collect::<Result<_>>()?;
        Ok(Layout { nodes, is_replicated: false, migrates_to: None })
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
        // Without a login, the wait for the start ends at NOAUTH and not at the end of loading.
        let login = std::mem::take(&mut node.server.login);
        node.server.restart()?;
        node.server.login = login;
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
        try_settled(layout.nodes.iter().map(|node| &node.server))?;
        Ok(Layout { is_replicated: true, ..layout })
    }

    /// A cluster of so many shards, to which `extend` may add nodes.
    fn cluster(&self, shards: usize, extend: fn(ClusterSetup) -> ClusterSetup) -> Result<Layout> {
        let cluster =
            extend(setup(&self.program).option("cluster-databases", 16).cluster(shards, 0));
        let with_all_ports = |_, setup| {
            let port = free_ports(5);
            with_ports(setup, port)
                .option("reader-port", port + 3)
                .option("sentinel-port", port + 4)
        };
        let servers = cluster.each(with_all_ports).try_start()?.nodes;
        Ok(Layout {
            nodes: servers.into_iter().map(Node::new).collect::<Result<_>>()?,
            is_replicated: false,
            migrates_to: None,
        })
    }

    /// A primary with all slots, and one with none.
    pub fn one_shard(&self) -> Result<Layout> {
        self.cluster(1, |cluster| cluster.primary(""))
    }

    /// Two primaries.
    pub fn two_shards(&self) -> Result<Layout> {
        self.cluster(2, |cluster| cluster)
    }

    /// Two primaries whose databases are all unsharded.
    pub fn unsharded(&self) -> Result<Layout> {
        let layout = self.two_shards()?;
        let all: Vec<String> = (0..16).map(|db| db.to_string()).collect();
        let (node, all) = (layout.nodes[0].server.address(), all.join(","));
        self.tool(&format!("cluster database unshard {node} {all} --yes"))?;
        Ok(layout)
    }

    /// Two primaries, and a replica of the first.
    pub fn two_shards_and_replica(&self) -> Result<Layout> {
        Ok(Layout { is_replicated: true, ..self.cluster(2, |cluster| cluster.replica_of(0))? })
    }

    /// A primary, a witness and a replica in no-loss mode.
    pub fn no_loss(&self) -> Result<Layout> {
        let layout = self.cluster(1, |cluster| cluster.primary("").replica_of(0))?;
        let port = layout.nodes[0].server.port;
        self.tool(&format!("cluster no-loss 127.0.0.1:{port} on --yes"))?;
        layout.nodes[2].wait_for("INFO cluster", "no_loss_in_sync:1")?;
        try_settled(layout.nodes.iter().map(|node| &node.server))?;
        Ok(Layout { is_replicated: true, ..layout })
    }

    /// The target and the source of a slot that moves key by key. The keys have arrived.
    pub fn importing(&self) -> Result<Layout> {
        let mut layout = self.migrating()?;
        layout.nodes.reverse();
        Ok(Layout { migrates_to: None, ..layout })
    }

    /// The source and the target of a slot that moves key by key. The keys have not left yet.
    pub fn migrating(&self) -> Result<Layout> {
        let layout = self.two_shards()?;
        let (source, target) = (&layout.nodes[0], &layout.nodes[1]);
        target.ask(&format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", source.ask("CLUSTER MYID")?))?;
        let id = target.ask("CLUSTER MYID")?;
        source.ask(&format!("CLUSTER SETSLOT {SLOT} MIGRATING {id}"))?;
        Ok(Layout { migrates_to: Some(id), ..layout })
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
        }
        Ok(layout)
    }
}

fn start(program: &str, options: &str) -> Result<Node> {
    let options: Vec<&str> = options.split_whitespace().collect();
    Node::new(with_ports(setup(program), free_ports(3)).args(&options).try_start()?)
}

fn setup(program: &str) -> Setup {
    servers::setup(program).password(PASSWORD).option("workers", 1)
}

fn with_ports(setup: Setup, port: u16) -> Setup {
    setup.port(port).option("forward-port", port + 1).option("memcached-port", port + 2)
}
