//! One burst: the client fills the sockets of stopped servers, lets the servers continue, and sleeps until they are done.

use std::io::BufRead;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_base::rng::Rng;
use larder_checks::servers;
use larder_testing::{Client, PATIENCE, Server};
use rustix::process::{Pid, Signal, kill_process};

use super::rows::{KEYS, Replica, Row};
use super::threads::Thread;
use crate::compare::preload;

/// A burst is disturbed if a worker waited for its core for more than this share of its CPU time. Uneven work is no disturbance,
/// because it can be the server's fault.
const WAITING_MAX: f64 = 0.12;
const WARM_UP_BURSTS: usize = 3;
const POLL: Duration = Duration::from_millis(1);

/// A server under load.
pub struct Target {
    server: Server,
    replica: Option<Server>,
    workers: Vec<Thread>,
    /// Its CPU time counts too, because it may do a part of the journal's work.
    aof: Thread,
    clients: Vec<Client>,
    subscribers: Vec<Client>,
}

/// The figures of one burst.
#[derive(Clone, Copy)]
pub struct Burst {
    /// CPU time per request.
    pub nanos: f64,
    /// Requests per second. Unlike the CPU time, this shows workers that sleep on a lock.
    pub rate: f64,
    pub is_disturbed: bool,
}

impl Target {
    /// Starts a server with a worker on each of these cores, and warms it up.
    pub fn start(program: &str, row: &Row, cores: &[usize], rng: &mut Rng) -> Result<Target> {
        let mut setup = servers::setup(program).args(row.options);
        if let Some(policy) = row.policy {
            setup = setup.option("maxmemory", "32mb").option("maxmemory-policy", policy);
        }
        let setup = setup.option("spread-connections", "yes").option("repl-diskless-sync-delay", 0);
        let server = setup.option("workers", cores.len()).try_start()?;
        let replica = (row.replica != Replica::None)
            .then(|| servers::setup(program).option("workers", 1).try_start_replica_of(&server));
        let replica = replica.transpose()?.filter(|_| row.replica == Replica::Connected);
        preload(&server, KEYS, "SET key: VALUE")?;
        let connect = |commands: &[&str]| {
            let mut client = server.try_connect()?;
            client.try_pipeline(commands.iter().copied().chain(["PING"]))?;
            anyhow::Ok(client)
        };
        connect(row.setup)?;
        let clients = (0..row.connections * cores.len()).map(|_| connect(row.greeting));
        let subscribers = (0..row.subscribers).map(|_| connect(&["HELLO 3", "SUBSCRIBE news"]));
        let workers = cores.iter().enumerate().map(|(number, core)| {
            let worker = Thread::named(&server, &format!("worker-{number}"))?;
            worker.pin(*core).map(|()| worker)
        });
        let mut target = Target {
            clients: clients.collect::<Result<_>>()?,
            subscribers: subscribers.collect::<Result<_>>()?,
            workers: workers.collect::<Result<_>>()?,
            aof: Thread::named(&server, "aof")?,
            replica,
            server,
        };
        let mut warm = 0;
        while warm < WARM_UP_BURSTS {
            target.send(row, rng)?;
            target.receive()?;
            warm += usize::from(row.policy.is_none() || target.server.figure("evicted_keys") > 0);
        }
        target.await_replica()?;
        Ok(target)
    }

    /// Plays a burst, and returns the CPU nanoseconds per request of the replica's applier.
    pub fn time_applier(&mut self, row: &Row, rng: &mut Rng) -> Result<f64> {
        let applier = Thread::named(self.replica.as_ref().context("a replica")?, "follow")?;
        let [before, _] = applier.times()?;
        play(std::slice::from_mut(self), row, rng)?;
        Ok((applier.times()?[0] - before) / (self.clients.len() * row.depth) as f64)
    }

    fn send(&mut self, row: &Row, rng: &mut Rng) -> Result<()> {
        let mut bytes = Vec::new();
        for client in &mut self.clients {
            bytes.clear();
            row.encode(&mut bytes, rng);
            bytes.extend_from_slice(b"*1\r\n$4\r\nPING\r\n");
            client.try_send_bytes(&bytes).context("a burst must fit into the sockets")?;
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<()> {
        self.clients.iter_mut().try_for_each(read_to_pong)?;
        self.subscribers.iter_mut().try_for_each(|subscriber| {
            subscriber.try_send("PING")?;
            read_to_pong(subscriber)
        })
    }

    fn await_replica(&mut self) -> Result<()> {
        if let Some(replica) = &self.replica {
            resume(replica)?;
            self.clients[0].try_pipeline(["SET last 1", "WAIT 1 0"])?;
        }
        Ok(())
    }
}

/// Plays one burst on all targets at the same time.
pub fn play(targets: &mut [Target], row: &Row, rng: &mut Rng) -> Result<Burst> {
    for target in targets.iter_mut() {
        target.replica.iter().chain([&target.server]).try_for_each(|it| it.signal("-STOP"))?;
        target.send(row, rng)?;
    }
    let (before, aof_before) = times(targets)?;
    let took = run_until_idle(targets)?;
    targets.iter_mut().try_for_each(Target::receive)?;
    let (after, aof_after) = times(targets)?;
    targets.iter_mut().try_for_each(Target::await_replica)?;

    let spent = after.iter().zip(before).map(|(new, old)| [new[0] - old[0], new[1] - old[1]]);
    let spent: Vec<[f64; 2]> = spent.collect();
    let (ran, aof) = (spent.iter().map(|[ran, _]| *ran), aof_after - aof_before);
    let requests = (spent.len() * row.connections * row.depth) as f64;
    let is_disturbed = |[ran, waited]: &[f64; 2]| waited - aof > WAITING_MAX * ran;
    Ok(Burst {
        nanos: (ran.sum::<f64>() + aof) / requests,
        rate: requests / took.as_secs_f64(),
        is_disturbed: spent.iter().any(is_disturbed),
    })
}

/// The times of each worker, and the CPU time of the AOF threads.
fn times(targets: &[Target]) -> Result<(Vec<[f64; 2]>, f64)> {
    let workers = targets.iter().flat_map(|target| &target.workers).map(Thread::times);
    let aof = targets.iter().map(|target| Ok(target.aof.times()?[0]));
    Ok((workers.collect::<Result<_>>()?, aof.sum::<Result<_>>()?))
}

/// Lets the servers continue, and returns for how long their workers were busy.
fn run_until_idle(targets: &[Target]) -> Result<Duration> {
    let (begun, mut busy_for) = (Instant::now(), Duration::ZERO);
    targets.iter().try_for_each(|target| resume(&target.server))?;
    // All workers may sleep for a moment before they are done.
    let mut idle_polls = 0;
    while idle_polls < 3 {
        ensure!(busy_for < PATIENCE, "the workers never rest");
        std::thread::sleep(POLL);
        if idle_polls == 0 {
            busy_for = begun.elapsed();
        }
        let is_busy = targets.iter().flat_map(|target| &target.workers).any(Thread::is_busy);
        idle_polls = if is_busy { 0 } else { idle_polls + 1 };
    }
    Ok(busy_for - POLL / 2)
}

/// Sends SIGCONT. [`Server::signal`] would start a shell, which takes a core from the workers.
fn resume(server: &Server) -> Result<()> {
    Ok(kill_process(Pid::from_child(&server.child), Signal::CONT)?)
}

/// Reads replies up to that of a PING, and fails at an error.
fn read_to_pong(client: &mut Client) -> Result<()> {
    let mut line = Vec::new();
    while line != b"+PONG\r\n" {
        line.clear();
        ensure!(client.read_until(b'\n', &mut line)? > 0, "the server closed the connection");
        ensure!(!line.starts_with(b"-"), "the server answered {}", line.escape_ascii());
    }
    Ok(())
}
