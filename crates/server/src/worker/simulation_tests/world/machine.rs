//! One server of the world. The work of its threads is done in steps that the world takes.

use std::sync::Arc;
use std::time::Duration;

use larder_base::rng::Rng;
use larder_cluster::routing::RoutingTable;
use larder_net::{Mailbox, Reactor, Wait};
use larder_testing::Folder;

use super::network::{port_of, socket_path};
use super::{Node, millis};
use crate::client::connection::Service;
use crate::cluster;
use crate::config::RawConfig;
use crate::control::table;
use crate::durability::apply::tests::NO_MEMORY;
use crate::node::listening::BoundListeners;
use crate::node::worker_messages::WorkerHandle;
use crate::server::Server;
use crate::system::clock::Instant;
use crate::system::clock::simulated::VirtualClock;
use crate::worker::Worker;

const DEFAULTS: &str = "workers 1, offload-long-requests yes, spread-connections yes, io-uring no, \
                        enable-debug-command yes, bind 127.0.0.1";
/// A long request takes between one and so many milliseconds.
const JOB_MS_MAX: u64 = 8;

pub struct Machine {
    pub node: Node,
    pub server: Arc<Server>,
    pub workers: Vec<EventLoop>,
    pub jobs: Vec<Job>,
    /// A routing table, and when the node learns of it.
    pub next_table: Option<(Duration, Arc<RoutingTable>)>,
    pub is_frozen: bool,
}

pub struct EventLoop {
    worker: Box<Worker>,
    next_tick: Instant,
    /// When the worker has asked to be woken if no event comes.
    wakes: Duration,
    pub is_frozen: bool,
}

/// A long request. It holds its slots until it ends, and does all its work at that moment.
pub struct Job {
    pub ends: Duration,
    run: Box<dyn FnOnce() + Send>,
}

impl Machine {
    pub fn start(
        node: Node,
        is_cluster: bool,
        options: &str,
        folder: &Folder,
        rng: &mut Rng,
    ) -> Machine {
        let (port, cluster) = (port_of(node), if is_cluster { "yes" } else { "no" });
        let options = format!("{DEFAULTS}, port {port}, cluster-enabled {cluster}, {options}");
        let pairs = options.split_terminator(", ").map(|it| it.split_once(' ').unwrap());
        let arguments: Vec<_> =
            pairs.flat_map(|(name, value)| [format!("--{name}"), value.to_owned()]).collect();
        let raw = RawConfig::from_arguments(&arguments).unwrap();
        let (config, listeners) = (raw.parse().unwrap(), BoundListeners::default());
        for service in [Service::Resp, Service::Forwarding, Service::Memcached] {
            listeners.add_unix(&socket_path(&folder.0, node, service), service);
        }
        let reactors: Vec<_> = (0..config.workers).map(|_| Reactor::new().unwrap()).collect();
        let handles =
            reactors.iter().map(|it| WorkerHandle::new(Mailbox::new(it.waker()))).collect();
        let (commands, seed) = (table::command_set(&[]), [rng.next_u64(), rng.next_u64()]);
        let server =
            Server::new(config, raw, commands, listeners, handles, NO_MEMORY, seed).share();
        if is_cluster {
            server.node.connected.count_from(larder_forward::clients::first_id(rng.next_u64()));
        }
        // From now on the pool starts no thread.
        server.node.scheduler.pool.take_jobs();
        let workers = reactors.into_iter().enumerate().map(|(number, reactor)| {
            let worker =
                Box::new(Worker::new(Arc::clone(&server), number, reactor, rng.next_u64()));
            worker.watch_listeners().unwrap();
            let next_tick = Instant::now() + worker.period();
            EventLoop { worker, next_tick, wakes: Duration::ZERO, is_frozen: false }
        });
        let workers = workers.collect();
        Machine { node, server, workers, jobs: Vec::new(), next_table: None, is_frozen: false }
    }

    /// Runs one loop turn, unless the worker's thread would be asleep. A lost wake-up therefore
    /// delays a request here as it does in production.
    pub fn turn(&mut self, number: usize, clock: &VirtualClock, rng: &mut Rng) -> bool {
        let EventLoop { worker, next_tick, wakes, is_frozen: false } = &mut self.workers[number]
        else {
            return false;
        };
        let mut events = Vec::new();
        let is_woken = worker.reactor.poll(Wait::Now, &mut events).unwrap();
        if !is_woken && events.is_empty() && clock.elapsed() < *wakes {
            return false;
        }
        let node = &self.server.node;
        worker.turn(&self.server, &node.workers[number].state, &events, next_tick);
        *wakes = match worker
            .untimed_wait()
            .unwrap_or_else(|| Wait::AtMost(worker.sleep_time(*next_tick)))
        {
            Wait::Now => Duration::ZERO,
            Wait::AtMost(time) => clock.elapsed() + time,
            Wait::Forever => Duration::MAX,
        };
        for run in node.scheduler.pool.take_jobs() {
            self.jobs.push(Job { ends: clock.elapsed() + millis(1 + rng.below(JOB_MS_MAX)), run });
        }
        true
    }

    /// Ends a long request or installs a routing table, if one is due.
    pub fn run_background(&mut self, clock: &VirtualClock) -> bool {
        let now = clock.elapsed();
        if let Some(at) = self.jobs.iter().position(|job| job.ends <= now) {
            (self.jobs.remove(at).run)();
            return true;
        }
        let Some((_, table)) = self.next_table.take_if(|(due, _)| *due <= now) else {
            return false;
        };
        if !cluster::testing::try_install(&*self.server, &table) {
            self.next_table = Some((now + millis(2), table));
        }
        true
    }

    /// Runs the long requests that are left, since dropping one would leave its slots locked.
    pub fn end_jobs(&mut self) {
        self.jobs.drain(..).for_each(|job| (job.run)());
    }

    pub fn next_timer(&self) -> Duration {
        let workers = self.workers.iter().filter(|it| !it.is_frozen).map(|it| it.wakes);
        let table = self.next_table.as_ref().map_or(Duration::MAX, |(due, _)| *due);
        workers.chain(self.jobs.iter().map(|job| job.ends)).fold(table, Duration::min)
    }
}
