//! Up to three servers with their clients, network and time, all on the test's thread. Loop turns,
//! long requests and deliveries are steps, whose order follows from a seed. When no step is
//! possible, the clock jumps to the next timer.
//!
//! There is no replication, bus or disk: the test sets the routing table and the commit watermark.
//! Data takes no memory, and a script must be short, because a long one would start a thread.

mod clients;
mod machine;
mod network;
mod routing;
mod socket;

use std::time::Duration;

use larder_base::rng::Rng;
use larder_engine::journal::Mode;
use larder_testing::Folder;

pub use self::clients::Client;
use self::clients::Peer;
use self::machine::Machine;
use self::network::{Network, Path};
use self::routing::Layout;
use crate::durability::gate::{Promise, Watermark};
use crate::server::Server;
use crate::system::clock::simulated::VirtualClock;

/// One of the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node(pub usize);

/// The only node of `World::standalone`.
pub const SERVER: Node = Node(0);
/// The nodes of a cluster.
pub const ENTRY: Node = Node(0);
pub const OWNER: Node = Node(1);
pub const SPARE: Node = Node(2);

/// `World::until` fails after this much virtual time.
const PATIENCE: Duration = seconds(30);
/// A world that does not come to rest within so many rounds has a worker that spins.
const ROUNDS_MAX: usize = 20_000;

pub const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// The number in an environment variable.
pub fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// A request that counts as long and holds the slot of a key, but does nothing. It answers 0.
pub fn long_request(key: &str) -> String {
    format!("SETRANGE {{{key}}}:absent 3000000 ''")
}

pub struct World {
    machines: Vec<Machine>,
    peers: Vec<Peer>,
    network: Network,
    layout: Layout,
    turns: socket::Turns,
    pub rng: Rng,
    /// All requests, replies and faults with their times. A failing test prints them.
    pub trace: Vec<(Duration, String)>,
    folder: Folder,
    pub clock: VirtualClock,
}

#[derive(Clone, Copy)]
enum Step {
    Turn(Node, usize),
    Background(Node),
    Deliver(usize),
}

impl World {
    /// One server outside a cluster. Options are written as `name value, name value`.
    pub fn standalone(options: &str) -> World {
        World::new(variable("LARDER_SIM_SEED").unwrap_or(0), &[], options)
    }

    /// `OWNER` has all slots, and `ENTRY` forwards to it.
    pub fn forwarding(options: &str) -> World {
        World::new(variable("LARDER_SIM_SEED").unwrap_or(0), &[0, 16384], options)
    }

    /// `ENTRY` has the keys `b` and `c`, `OWNER` has `a` and `d`, and `SPARE` has none.
    pub fn two_shards(options: &str) -> World {
        World::new(variable("LARDER_SIM_SEED").unwrap_or(0), &[8192, 8192, 0], options)
    }

    /// A cluster whose nodes have so many slots each, or a standalone server if `slots` is empty.
    pub fn new(seed: u64, slots: &[u16], options: &str) -> World {
        let (clock, folder, mut rng) =
            (VirtualClock::start(), Folder::new("world"), Rng::new(seed));
        let start = |at| Machine::start(Node(at), !slots.is_empty(), options, &folder, &mut rng);
        let mut world = World {
            machines: (0..slots.len().max(1)).map(start).collect(),
            peers: Vec::new(),
            network: Network::new(&folder),
            layout: Layout::new(slots),
            turns: [0; 3],
            rng,
            trace: Vec::new(),
            folder,
            clock,
        };
        world.announce_layout(|_| Duration::ZERO);
        world.settle();
        world
    }

    pub fn server(&self, node: Node) -> &Server {
        &self.machines[node.0].server
    }

    /// The time since the world began.
    pub fn now(&self) -> Duration {
        self.clock.elapsed()
    }

    /// Lets time pass. All that becomes due meanwhile happens at its time.
    pub fn advance(&mut self, time: Duration) {
        let end = self.now() + time;
        self.settle();
        while self.now() < end {
            self.run_next_timer(end);
        }
    }

    /// Lets time pass until a condition holds.
    #[track_caller]
    pub fn until(&mut self, what: &str, mut holds: impl FnMut(&mut World) -> bool) {
        let end = self.now() + PATIENCE;
        self.settle();
        while !holds(self) {
            assert!(self.now() < end, "waited in vain until {what}");
            self.run_next_timer(end);
        }
    }

    /// Takes all steps that wait for no timer.
    pub fn settle(&mut self) {
        assert!((0..ROUNDS_MAX).any(|_| !self.take_steps(usize::MAX)), "a worker never sleeps");
    }

    /// Tries up to so many different steps, in random order. Returns whether anything happened.
    pub fn take_steps(&mut self, most: usize) -> bool {
        let mut steps: Vec<Step> = (0..self.network.connections()).map(Step::Deliver).collect();
        for machine in self.machines.iter().filter(|it| !it.is_frozen) {
            steps.push(Step::Background(machine.node));
            steps.extend((0..machine.workers.len()).map(|at| Step::Turn(machine.node, at)));
        }
        let mut has_happened = false;
        for _ in 0..most.min(steps.len()) {
            has_happened |= match steps.swap_remove(self.rng.below_usize(steps.len())) {
                Step::Turn(node, worker) => {
                    self.network.set_caller(node);
                    let has_turned = self.machines[node.0].turn(worker, &self.clock, &mut self.rng);
                    self.turns[node.0] += u64::from(has_turned);
                    has_turned
                }
                Step::Background(node) => self.machines[node.0].run_background(&self.clock),
                Step::Deliver(connection) => {
                    self.network.deliver(connection, &self.turns, &mut self.rng)
                }
            };
        }
        self.network.forget_closed();
        has_happened || self.serve_clients()
    }

    fn run_next_timer(&mut self, latest: Duration) {
        let timers = self.machines.iter().filter(|it| !it.is_frozen).map(Machine::next_timer);
        self.clock.advance(timers.fold(latest, Duration::min).saturating_sub(self.now()));
        self.settle();
    }

    fn note(&mut self, event: String) {
        self.trace.push((self.now(), event));
    }
}

/// Faults and delays.
impl World {
    /// Stops a node between two loop turns. Its kernel still accepts connections and bytes.
    pub fn freeze(&mut self, node: Node) {
        self.note(format!("{node:?} freezes"));
        self.machines[node.0].is_frozen = true;
    }

    /// Stops one worker, as a slow command would. New clients are dealt to the workers in turn.
    pub fn freeze_worker(&mut self, node: Node, worker: usize) {
        self.note(format!("worker {worker} of {node:?} freezes"));
        self.machines[node.0].workers[worker].is_frozen = true;
    }

    pub fn resume(&mut self, node: Node) {
        self.note(format!("{node:?} resumes"));
        let machine = &mut self.machines[node.0];
        machine.is_frozen = false;
        machine.workers.iter_mut().for_each(|worker| worker.is_frozen = false);
        self.settle();
    }

    /// Delays all bytes between two nodes until the link heals.
    pub fn hold_link(&mut self, one: Node, other: Node) {
        self.set_path(one, other, Path::Held);
    }

    /// Breaks the connections between two nodes, and refuses new ones until the link heals.
    pub fn cut_link(&mut self, one: Node, other: Node) {
        self.set_path(one, other, Path::Cut);
    }

    pub fn heal_link(&mut self, one: Node, other: Node) {
        self.set_path(one, other, Path::Open);
    }

    fn set_path(&mut self, one: Node, other: Node, path: Path) {
        self.note(format!("the link of {one:?} and {other:?} is {path:?}"));
        self.network.set_path(one, other, path);
        self.settle();
    }

    /// Starts a long request that holds the slot of a key until `release_slots`. Returns its client.
    pub fn hold_slot(&mut self, node: Node, key: &str) -> Client {
        let before = self.machines[node.0].jobs.len();
        let client = self.send(node, &long_request(key));
        let job = self.machines[node.0].jobs.get_mut(before).expect("the request gets a thread");
        job.ends = Duration::MAX;
        client
    }

    /// Ends the long requests that are running on a node.
    pub fn release_slots(&mut self, node: Node) {
        self.machines[node.0].jobs.iter_mut().for_each(|job| job.ends = Duration::ZERO);
        self.settle();
    }

    /// Makes the replies of a node wait for `commit` from now on.
    pub fn require_commits(&mut self, node: Node) {
        let server = self.server(node);
        server.set_journal(Mode::Own, None);
        server.node.engine.journal.keep_slot_ends();
        server.durability.gate.promise(Watermark::Replicas, Promise::All);
    }

    /// Moves the commit watermark past all writes so far.
    pub fn commit(&mut self, node: Node) {
        let Server { node, durability, .. } = self.server(node);
        durability.gate.reach(Watermark::Replicas, node.engine.journal.end());
        for (number, worker) in node.workers.iter().enumerate() {
            if durability.gate.has_waiting(number) {
                worker.mailbox.wake();
            }
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (time, event) in &self.trace {
                println!("{:10.6} {event}", time.as_secs_f64());
            }
        } else {
            self.machines.iter_mut().for_each(Machine::end_jobs);
        }
    }
}
