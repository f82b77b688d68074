//! The builder of clusters. Nodes join by commands that Larder, Redis and Valkey all have. Three or more nodes of Larder then
//! get keepers, as they do from the tools.

use std::io;
use std::ops::{Deref, DerefMut};

use crate::or_fail;
use crate::redirected::ClusterClient;
use crate::server::{Server, connect_as};
use crate::settle::{require, try_settled};
use crate::setup::Setup;
use crate::wait::try_until;

const SLOTS: usize = 16_384;
const KEEPERS_MIN: usize = 3;

/// How to start a cluster. Its nodes are numbered from 0, in the order in which they are added.
#[derive(Clone, Debug)]
#[must_use]
pub struct ClusterSetup {
    common: Setup,
    nodes: Vec<(Setup, Role)>,
    has_votes: bool,
}

#[derive(Clone, Debug)]
enum Role {
    Primary { ranges: String },
    Replica { primary: usize },
}

impl Setup {
    /// A cluster of such servers: first the primaries, with equal ranges of slots, and then `replicas` rounds of one
    /// replica for each primary. A [`Setup::port`] is the first of a row, and a [`Setup::dir`] gets a folder per node.
    pub fn cluster(&self, shards: usize, replicas: usize) -> ClusterSetup {
        let mut cluster = ClusterSetup {
            common: self.clone().cluster_enabled(),
            nodes: Vec::new(),
            has_votes: false,
        };
        for shard in 0..shards {
            let (first, end) = (shard * SLOTS / shards, (shard + 1) * SLOTS / shards);
            cluster = cluster.primary(&format!("{first} {}", end - 1));
        }
        (0..shards * replicas).fold(cluster, |cluster, number| cluster.replica_of(number % shards))
    }
}

impl ClusterSetup {
    /// Adds a primary with these arguments of CLUSTER ADDSLOTSRANGE, or with no slots for an empty string.
    /// Begin with `cluster(0, 0)` to choose all ranges.
    pub fn primary(self, ranges: &str) -> ClusterSetup {
        self.with(Role::Primary { ranges: ranges.to_owned() })
    }

    /// Adds a replica of the node with this number.
    pub fn replica_of(self, primary: usize) -> ClusterSetup {
        self.with(Role::Replica { primary })
    }

    /// Lets the primaries vote on failovers, as in Redis. No tool forms such a cluster unasked, so the caller must say what it
    /// needs of one, such as a slot that moves key by key.
    pub fn with_votes(self, _reason: &str) -> ClusterSetup {
        ClusterSetup { has_votes: true, ..self }
    }

    /// Changes the options or the program of one node.
    #[track_caller]
    pub fn node(mut self, number: usize, change: impl FnOnce(Setup) -> Setup) -> ClusterSetup {
        let (setup, _) = or_fail(self.nodes.get_mut(number).ok_or("the cluster has no such node"));
        *setup = change(setup.clone());
        self
    }

    /// Changes each node that has been added so far. The function also gets the node's number.
    pub fn each(mut self, mut change: impl FnMut(usize, Setup) -> Setup) -> ClusterSetup {
        for (number, (setup, _)) in self.nodes.iter_mut().enumerate() {
            *setup = change(number, setup.clone());
        }
        self
    }

    /// Starts and joins the nodes, and waits until they have [settled](crate::settled).
    #[track_caller]
    pub fn start(&self) -> Cluster {
        or_fail(self.try_start())
    }

    /// Starts and joins the nodes, and waits until they have [settled](crate::settled).
    pub fn try_start(&self) -> io::Result<Cluster> {
        let launched = self.nodes.iter().map(|(setup, _)| setup.try_launch());
        let mut nodes = launched.collect::<io::Result<Vec<Server>>>()?;
        for (epoch, node) in (1..).zip(&mut nodes) {
            node.wait_until_serving()?;
            // Equal epochs would be resolved at some later time, in the middle of the test.
            node.try_ask(format!("CLUSTER SET-CONFIG-EPOCH {epoch}"))?;
        }
        for (node, (_, role)) in nodes.iter().zip(&self.nodes) {
            if let Role::Primary { ranges } = role
                && !ranges.is_empty()
            {
                node.try_ask(format!("CLUSTER ADDSLOTSRANGE {ranges}"))?;
            }
        }
        let cluster = Cluster { nodes };
        cluster.introduce()?;
        for (number, (_, role)) in self.nodes.iter().enumerate() {
            if let Role::Replica { primary } = role {
                cluster.replicate(number, *primary)?;
            }
        }
        if !self.has_votes && cluster.can_have_keepers()? {
            cluster.appoint_keepers()?;
        }
        cluster.finish_joining()?;
        Ok(cluster)
    }

    fn with(mut self, role: Role) -> ClusterSetup {
        let number = or_fail(u16::try_from(self.nodes.len()));
        self.nodes.push((self.common.clone().numbered(number), role));
        self
    }
}

/// A running cluster. It is used as a slice of its nodes: `cluster[0].ask("PING")`.
pub struct Cluster {
    /// The nodes, by their numbers.
    pub nodes: Vec<Server>,
}

impl Cluster {
    /// Waits until all nodes have [settled](crate::settled), for example after a failover or a restart.
    #[track_caller]
    pub fn settled(&self) {
        or_fail(self.try_settled());
    }

    /// Waits until all nodes have [settled](crate::settled).
    pub fn try_settled(&self) -> io::Result<()> {
        try_settled(&self.nodes)
    }

    /// A client that starts at the first node, logs in as that node's clients do, and follows redirections.
    #[track_caller]
    pub fn client(&self) -> ClusterClient {
        let first = or_fail(self.node(0));
        let login = first.login.clone();
        ClusterClient::with(first.port, move |port| connect_as(port, &login))
    }

    /// Starts one more node, as a replica of `primary` or else as a primary without slots, and waits until all nodes
    /// have settled.
    #[track_caller]
    pub fn add(&mut self, setup: &Setup, primary: Option<usize>) {
        or_fail(self.try_add(setup, primary));
    }

    /// Starts one more node as [`Cluster::add`] does.
    pub fn try_add(&mut self, setup: &Setup, primary: Option<usize>) -> io::Result<()> {
        self.nodes.push(setup.clone().cluster_enabled().try_start()?);
        self.introduce()?;
        if let Some(primary) = primary {
            self.replicate(self.nodes.len() - 1, primary)?;
        }
        self.finish_joining()
    }

    fn can_have_keepers(&self) -> io::Result<bool> {
        self.iter().try_fold(self.len() >= KEEPERS_MIN, |can, node| {
            Ok(can && node.try_connect()?.try_info("server")?.has("server_name", "larder"))
        })
    }

    fn appoint_keepers(&self) -> io::Result<()> {
        self.try_settled()?;
        try_until("the keepers are on", || self.node(0)?.try_ask("CLUSTER KEEPERS ON"))?;
        try_until("all nodes have the roster", || {
            self.iter().try_for_each(|node| {
                let info = node.try_connect()?.try_info("cluster")?;
                require(info.get("cluster_keepers").is_some(), node.port, "has no roster")
            })
        })
    }

    /// CLUSTER NODES is ahead of nodes.conf, and of the routing that waits for that file. Both have caught up when
    /// SAVECONFIG answers, so a test finds the same cluster however soon it uses or kills a node.
    fn finish_joining(&self) -> io::Result<()> {
        self.try_settled()?;
        self.iter().try_for_each(|node| node.try_ask("CLUSTER SAVECONFIG").map(drop))
    }

    /// Introduces every pair of nodes, which is quicker than gossip. A handshake that has timed out is repeated.
    fn introduce(&self) -> io::Result<()> {
        let ids = self.iter().map(|node| node.try_ask("CLUSTER MYID").map(|id| id.text()));
        let ids = ids.collect::<io::Result<Vec<String>>>()?;
        try_until("all nodes know each other", || {
            let mut outcome = Ok(());
            for node in self.iter() {
                let view = node.try_ask("CLUSTER NODES")?.text();
                let is_known = |id: &str| view.lines().any(|line| line.starts_with(id));
                for (other, _) in self.iter().zip(&ids).filter(|(_, id)| !is_known(id)) {
                    if !view.contains("handshake") {
                        node.try_ask(format!("CLUSTER MEET 127.0.0.1 {}", other.port))?;
                    }
                    outcome = require(false, node.port, &format!("knows only\n{view}"));
                }
            }
            outcome
        })
    }

    fn replicate(&self, replica: usize, primary: usize) -> io::Result<()> {
        let id = self.node(primary)?.try_ask("CLUSTER MYID")?;
        self.node(replica)?.try_ask(format!("CLUSTER REPLICATE {id}")).map(drop)
    }

    fn node(&self, number: usize) -> io::Result<&Server> {
        self.get(number)
            .ok_or_else(|| io::Error::other(format!("the cluster has no node {number}")))
    }
}

impl Deref for Cluster {
    type Target = [Server];

    fn deref(&self) -> &[Server] {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Server] {
        &mut self.nodes
    }
}
