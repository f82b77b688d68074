//! The owners of the world's slots, and the routing tables that the nodes get in place of gossip.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use larder_base::Slot;
use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::membership::{Core, Settings, Start};
use larder_cluster::routing::{ClusterState, RoutingTable, ServicePorts};
use larder_commands::Args;
use larder_engine::execution::Origin;
use larder_protocol::reply::Version;
use larder_store::DbIndex;
use larder_testing::Reply;
use parking_lot::Mutex;

use super::network::port_of;
use super::{Node, World, millis};
use crate::server::Server;
use crate::system::clock::{Instant, now};

/// The nodes that take no part in a slot move learn of it this much later.
const GOSSIP: Duration = millis(20);
const SLOTS: u16 = 16384;

pub struct Layout {
    nodes: usize,
    /// The first slot of each run of slots, and its owner.
    runs: BTreeMap<u16, Node>,
    failed: Vec<Node>,
}

impl Layout {
    pub fn new(slots: &[u16]) -> Layout {
        let runs = (0..slots.len())
            .filter(|at| slots[*at] > 0)
            .map(|at| (slots[..at].iter().sum(), Node(at)));
        Layout { nodes: slots.len(), runs: runs.collect(), failed: Vec::new() }
    }

    fn owner(&self, slot: u16) -> Node {
        self.runs.range(..=slot).next_back().map_or(Node(0), |(_, node)| *node)
    }

    fn assign(&mut self, slot: u16, node: Node) {
        if slot + 1 < SLOTS {
            self.runs.insert(slot + 1, self.owner(slot + 1));
        }
        self.runs.insert(slot, node);
    }

    fn nodes_conf(&self, myself: Node) -> String {
        let mut text = String::new();
        for node in (0..self.nodes).map(Node) {
            let (number, port) = (node.0 + 1, port_of(node));
            let flags = if node == myself { "myself,master" } else { "master" };
            text +=
                &format!("{number:040} 127.0.0.1:{port}@1{port} {flags} - 0 0 {number} connected");
            let ends = self.runs.keys().skip(1).chain([&SLOTS]);
            for ((first, _), end) in
                self.runs.iter().zip(ends).filter(|((_, owner), _)| **owner == node)
            {
                text += &format!(" {first}-{}", end - 1);
            }
            text += "\n";
        }
        text + &format!("vars currentEpoch {} lastVoteEpoch 0\n", self.nodes)
    }

    fn table(&self, myself: Node, settings: Settings) -> Arc<RoutingTable> {
        /// Building the same few tables again would take a third of a seeded run.
        static BUILT: Mutex<BTreeMap<String, Arc<RoutingTable>>> = Mutex::new(BTreeMap::new());
        let build = |text: &String| {
            let start = Start { nodes_conf: Some(text.clone()), ..Start::default() };
            Core::new(settings, start, Millis(0)).unwrap().routing()
        };
        let mut table = RoutingTable::clone(
            BUILT.lock().entry(self.nodes_conf(myself)).or_insert_with_key(build),
        );
        table.state = ClusterState::Ok;
        for (at, node) in table.nodes.iter_mut().map(Arc::make_mut).enumerate() {
            node.services = Some(ServicePorts::default());
            node.is_failed = self.failed.contains(&Node(at));
        }
        Arc::new(table)
    }
}

impl World {
    pub fn owner(&self, key: &str) -> Node {
        self.layout.owner(Slot::of_key(key.as_bytes()).get())
    }

    /// Moves the slot of a key with its data in database 0, once both nodes have ended their long work.
    pub fn move_slot(&mut self, key: &str, to: Node) {
        let (slot, from) = (Slot::of_key(key.as_bytes()), self.owner(key));
        let is_idle = |world: &World, node| {
            let scheduler = &world.server(node).node.scheduler;
            scheduler.rules().want_exclusive(Instant::now());
            !scheduler.has_long_work()
        };
        let are_idle = |world: &mut World| is_idle(world, from) & is_idle(world, to);
        // Without long work, the move may come between any two steps.
        if !are_idle(self) {
            self.until("long work has ended", are_idle);
        }
        self.note(format!("the slot of {key} moves from {from:?} to {to:?}"));
        let (source, target) = (self.server(from), self.server(to));
        for key in source.node.engine.keyspace.keys_in_slot(DbIndex(0), slot, usize::MAX) {
            let (value, expiry) =
                (run(source, &[b"dump", &key]), run(source, &[b"pexpiretime", &key]));
            let expiry = expiry.integer().max(0).to_string();
            run(source, &[b"del", &key]);
            assert_eq!(
                run(target, &[b"restore", &key, expiry.as_bytes(), value.bytes(), b"ABSTTL"]),
                "OK"
            );
        }
        self.layout.assign(slot.get(), to);
        self.announce_layout(
            |node| if node == from || node == to { Duration::ZERO } else { GOSSIP },
        );
        self.settle();
    }

    /// The cluster agrees that a node has failed.
    pub fn declare_failed(&mut self, node: Node) {
        self.note(format!("{node:?} has failed"));
        self.layout.failed.push(node);
        self.announce_layout(|_| Duration::ZERO);
        self.settle();
    }

    pub(super) fn announce_layout(&mut self, delay: impl Fn(Node) -> Duration) {
        for machine in self.machines.iter_mut().take(self.layout.nodes) {
            let settings = crate::cluster::settings::settings(&machine.server.node.config());
            let table = self.layout.table(machine.node, settings);
            machine.next_table = Some((self.clock.elapsed() + delay(machine.node), table));
            if !machine.is_frozen {
                machine.run_background(&self.clock);
            }
        }
    }
}

/// Runs a command past all gates.
fn run(server: &Server, words: &[&[u8]]) -> Reply {
    let (engine, mut reply) = (&server.node.engine, Vec::new());
    engine.run_waiter(
        engine.registry.find(words[0]).unwrap(),
        DbIndex(0),
        Version::Resp2,
        Args::new(words),
        Origin::Server,
        now(),
        &mut server.node.applier_state.lock().stats,
        &mut Rng::new(1),
        &mut |bytes: &[u8]| reply.extend_from_slice(bytes),
        &mut Vec::new(),
    );
    Reply::read_from(&mut reply.as_slice()).unwrap()
}
