//! A server whose threads are steps that the simulation takes, and its clients' ends of Unix sockets.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder_base::rng::Rng;
use larder_net::{Mailbox, Reactor, Wait};
use larder_protocol::response::{self, Value};
use larder_testing::Folder;

use crate::config::Config;
use crate::durability::apply::tests::server_with;
use crate::node::listening::BoundListeners;
use crate::node::worker_messages::WorkerHandle;
use crate::server::Server;
use crate::system::clock::Instant;
use crate::worker::Worker;
use crate::working_memory::Account;

pub struct World {
    server: Arc<Server>,
    workers: Vec<Worker>,
    jobs: Vec<Box<dyn FnOnce() + Send>>,
    folder: Folder,
    own: Option<Peer>,
    /// Whether clients ask for the exclusive section, which frees all slots and so could hide starvation.
    pub has_exclusive: bool,
}

impl World {
    pub fn new(seed: u64) -> World {
        // With a small budget, long requests also wait for room for their results.
        let maxmemory: &[u8] = if seed % 3 == 1 { b"64mb" } else { b"0" };
        let mut config = Config::default().set(&[(b"maxmemory".as_slice(), maxmemory)]).unwrap().0;
        let folder = Folder::new("waits");
        (config.port, config.unixsocket) = (0, Some(folder.path("socket").display().to_string()));
        let mut server = server_with(config.clone());
        server.listeners = BoundListeners::open(&config, None).unwrap();
        let reactors = [(); 2].map(|()| Reactor::new().unwrap());
        server.node.set_workers(
            reactors.iter().map(|it| WorkerHandle::new(Mailbox::new(it.waker()))).collect(),
        );
        let server = Arc::new(server);
        let workers = (0..)
            .zip(reactors)
            .map(|(number, it)| Worker::new(Arc::clone(&server), number, it, seed))
            .collect();
        let jobs = server.node.scheduler.pool.take_jobs();
        let mut world =
            World { server, workers, jobs, folder, own: None, has_exclusive: seed % 4 == 3 };
        world.own = Some(world.connect(0));
        world
    }

    pub fn connect(&mut self, worker: usize) -> Peer {
        let socket = UnixStream::connect(self.folder.path("socket")).unwrap();
        socket.set_nonblocking(true).unwrap();
        for bound in self.server.listeners.all().iter_mut() {
            let stream = bound.listener.accept().unwrap();
            let admitted = self.server.admit(&stream, bound.service).unwrap();
            self.server.assign(stream, admitted, worker);
        }
        Peer { worker, socket, input: Vec::new(), expected: VecDeque::new(), last: None }
    }

    pub fn clients(&self) -> usize {
        self.server.node.connected.open.load(Ordering::Relaxed)
    }

    /// Closes a connection, and lets its worker see that.
    pub fn hang_up(&mut self, peer: Peer) {
        peer.socket.shutdown(std::net::Shutdown::Both).unwrap();
        self.settle(peer.worker);
    }

    pub fn turn(&mut self, number: usize) {
        self.try_turn(number);
    }

    /// Returns false if the worker would sleep.
    fn try_turn(&mut self, number: usize) -> bool {
        let (worker, mut events) = (&mut self.workers[number], Vec::new());
        worker.reactor.poll(Wait::Now, &mut events).unwrap();
        worker.waits.expire(|| u64::MAX);
        let is_awake = worker.has_work() || !events.is_empty();
        if is_awake {
            let never = &mut (Instant::now() + Duration::from_secs(3600));
            worker.turn(&self.server, &self.server.node.workers[number].state, &events, never);
            self.jobs.extend(self.server.node.scheduler.pool.take_jobs());
        }
        is_awake
    }

    /// Turns a worker until it sleeps.
    pub fn settle(&mut self, number: usize) {
        assert!(
            (0..1000).any(|_| !self.try_turn(number)),
            "a waiting request keeps its worker busy"
        );
        assert_eq!(
            self.server.node.workers[number].mail_bytes(),
            0,
            "a client's messages are charged to its worker"
        );
    }

    pub fn end_a_job(&mut self, rng: &mut Rng) {
        if let Some(at) = rng.next_u64().checked_rem(self.jobs.len() as u64) {
            self.jobs.remove(usize::try_from(at).unwrap())();
        }
    }

    /// Runs until nothing happens any more.
    pub fn finish(&mut self) {
        while self.try_turn(0) | self.try_turn(1) | !self.jobs.is_empty() {
            self.jobs.drain(..).for_each(|job| job());
        }
    }

    /// Sends a request over the simulation's own connection.
    pub fn tell(&mut self, request: &str) {
        let own = self.own.as_mut().unwrap();
        own.receive();
        own.send(request, None);
    }

    pub fn ask(&mut self, request: &str) -> Value {
        self.tell(request);
        self.finish();
        let own = self.own.as_mut().unwrap();
        own.receive();
        own.last.take().unwrap()
    }

    pub fn assert_nothing_is_left(&self) {
        assert_eq!(self.server.node.ledger.of(Account::Messages), 0);
        let rules = self.server.node.scheduler.rules();
        assert!(rules.started() > 50, "the run must have long requests");
        assert!(rules.parked() == 0 && rules.departed.is_empty() && rules.running().is_empty());
    }
}

pub struct Peer {
    pub worker: usize,
    socket: UnixStream,
    input: Vec<u8>,
    /// The replies that are due, where they are known.
    expected: VecDeque<Option<Value>>,
    last: Option<Value>,
}

impl Peer {
    pub fn send(&mut self, request: &str, expected: Option<Value>) {
        self.socket.write_all(format!("{request}\r\n").as_bytes()).unwrap();
        self.expected.push_back(expected);
    }

    pub fn pending(&self) -> usize {
        self.expected.len()
    }

    /// Checks the replies that have arrived. Returns whether there were any.
    pub fn receive(&mut self) -> bool {
        let before = self.pending();
        self.socket.read_to_end(&mut self.input).expect_err("the connection stays open");
        while let Some((reply, len)) = response::parse(&self.input).unwrap() {
            let kind = self.input.drain(..len).next();
            assert_ne!(kind, Some(b'-'), "{reply:?}");
            if kind != Some(b'>') {
                if let Some(expected) = self.expected.pop_front().unwrap() {
                    assert_eq!(reply, expected, "a write was lost or overtaken");
                }
                self.last = Some(reply);
            }
        }
        self.pending() < before
    }
}
