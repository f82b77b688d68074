//! Speed of Larder beside a peer: same load in alternating slices, medians, and the server's CPU time
//! per command, which says more than requests per second when the generator is the slower side.
//!
//! The generator is one thread of its own core; a server has core 0, with several workers both cores.
//! A run is many short slices of each server in turn, since the speed of a virtual machine swings
//! within a second; figures are medians of the runs, ratios included.

pub mod cores;
pub mod cpu;
pub mod instructions;
pub mod load;
pub mod no_loss;
pub mod proxy;
pub mod steady;
pub mod table;

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use larder_base::rng::Rng;
use larder_checks::{Subject, positive, servers};
use larder_testing::{Reply, Server};

use crate::foreign;
pub use cpu::Cpu;
use load::{Lanes, Pipeline, WORKLOADS, Workload};

/// One server's share of a run, in turns.
const SLICE: Duration = Duration::from_millis(100);

fn workloads(names: &str) -> Result<Vec<Workload>> {
    names.split(',').map(workload).collect()
}

fn workload(name: &str) -> Result<Workload> {
    let known = WORKLOADS.iter().copied().find(|known| known.name == name);
    known.with_context(|| format!("no workload {name}"))
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The server to compare with.
    #[arg(long, default_value = "redis-server", value_name = "PROGRAM", value_parser = foreign::absolute)]
    peer: String,
    /// Use fewer and shorter runs, and fewer keys.
    #[arg(long)]
    quick: bool,
    /// The workloads.
    #[arg(long, default_value = "get,set,incr,hset,lpush,zadd,mget10", value_delimiter = ',', value_parser = workload)]
    workloads: Vec<Workload>,
    /// Another workload for the peer.
    #[arg(long, value_parser = workload)]
    peer_workload: Option<Workload>,
    /// The depths of the pipelines.
    #[arg(long, default_value = "1,16,64", value_delimiter = ',', value_parser = positive::<usize>())]
    pipelines: Vec<usize>,
    /// The number of connections.
    #[arg(long, default_value_t = 50, value_parser = positive::<usize>())]
    connections: usize,
    /// The number of runs.
    #[arg(long, default_value_t = 5, default_value_if("quick", "true", "3"), value_parser = positive::<usize>())]
    runs: usize,
    /// The length of a run.
    #[arg(long, default_value_t = 1.0, default_value_if("quick", "true", "0.6"))]
    seconds: f64,
    /// The number of keys.
    #[arg(long, default_value_t = 1_000_000, default_value_if("quick", "true", "200000"), value_parser = positive::<u64>())]
    keys: u64,
    /// Larder's worker threads.
    #[arg(long, default_value_t = 1)]
    workers: usize,
    /// The worker threads of a peer that is another build of Larder.
    #[arg(long, default_value_t = 1)]
    peer_workers: usize,
    /// Further options for Larder, separated by spaces.
    #[arg(long, allow_hyphen_values = true, value_delimiter = ' ')]
    with: Vec<String>,
    /// Further options for the peer.
    #[arg(long, allow_hyphen_values = true, value_delimiter = ' ')]
    peer_with: Vec<String>,
    /// Let Larder feed a replica.
    #[arg(long)]
    replica: bool,
    /// Let the peer feed a replica.
    #[arg(long)]
    peer_replica: bool,
}

/// Runs every workload at every pipeline depth and prints a table. With `--table` it runs the broad table instead.
pub fn run(options: &Args) -> Result<()> {
    let servers = start(options)?;
    let fed =
        servers.iter().zip([options.replica, options.peer_replica]).filter(|(_, feeds)| *feeds);
    let _replicas = fed.map(|(server, _)| replica(server)).collect::<Result<Vec<_>>>()?;
    println!(
        "{} connections, {} keys of 16 bytes, values of 32; {} runs of {} s in slices of {} ms, medians; \
         latency of a whole pipeline in us; CPU of the server in us a command",
        options.connections,
        options.keys,
        options.runs,
        options.seconds,
        SLICE.as_millis()
    );
    println!(
        "workload   depth server      requests/s     p50     p99   p99.9     CPU    user  system"
    );
    for workload in &options.workloads {
        for &depth in &options.pipelines {
            compare(options, &servers, *workload, depth)
                .with_context(|| format!("{} at depth {depth}", workload.name))?;
        }
    }
    for (server, name) in servers.iter().zip(NAMES) {
        idle(server, name)?;
    }
    Ok(())
}

/// A server with the options that were asked for; a Larder has so many workers.
fn server(program: &str, workers: usize, with: &[String]) -> Result<Server> {
    let workers = ["--workers".to_owned(), workers.to_string()];
    let is_larder = !program.ends_with("-server");
    let options = workers.iter().filter(|_| is_larder).chain(with);
    servers::start(program, &options.map(String::as_str).collect::<Vec<_>>())
}

/// A replica of it, on the generator's core, once it has everything.
fn replica(of: &Server) -> Result<Server> {
    let port = of.port.to_string();
    let replica = servers::start("redis-server", &["--replicaof", "127.0.0.1", &port])?;
    pin(replica.child.id(), "1")?;
    servers::wait_for(&replica, "INFO replication", "master_link_status:up")?;
    Ok(replica)
}

const NAMES: [&str; 2] = ["larder", "peer"];

/// Starts both servers, binds everybody to cores, and fills the keyspaces.
fn start(options: &Args) -> Result<[Server; 2]> {
    let ours = server(&options.subject.measured()?, options.workers, &options.with)?;
    let peer = server(&options.peer, options.peer_workers, &options.peer_with)?;
    if options.workers > 1 {
        // Two workers and the generator share both cores, and so does whoever is compared.
        for pid in [ours.child.id(), peer.child.id(), std::process::id()] {
            pin(pid, "0-1")?;
        }
    } else {
        pin(ours.child.id(), "0")?;
        pin(peer.child.id(), "0")?;
        pin(std::process::id(), "1")?;
    }
    let servers = [ours, peer];
    for server in &servers {
        preload(server, options.keys, "SET key: VALUE")?;
    }
    if options.workloads.iter().any(|workload| workload.name == "cache-get") {
        preload(&servers[0], options.keys, "CACHE.SET ent: VALUE TTL 86400000")?;
    }
    Ok(servers)
}

/// Binds all threads of a process to cores.
fn pin(pid: u32, cores: &str) -> Result<()> {
    let status = Command::new("taskset")
        .args(["-a", "-p", "-c", cores, &pid.to_string()])
        .stdout(std::process::Stdio::null())
        .status()
        .context("taskset of util-linux is needed")?;
    if status.success() { Ok(()) } else { bail!("cannot bind {pid} to core {cores}") }
}

/// Loads the script of the workloads, and sends a request once for each key. Its word that ends in a colon gets the key's number.
fn preload(server: &Server, keys: u64, request: &str) -> Result<()> {
    let mut client = server.try_connect()?;
    // A node of a cluster gets all slots, and redis-server serves them after two seconds. Others refuse.
    if !matches!(client.try_ask_any("CLUSTER ADDSLOTSRANGE 0 16383")?, Reply::Error(_)) {
        std::thread::sleep(Duration::from_secs(3));
    }
    client.try_ask(["SCRIPT", "LOAD", load::SCRIPT])?;
    let mut number = 0;
    while number < keys {
        let until = (number + 1_000).min(keys);
        let word = |word: &str, number: u64| match word {
            "VALUE" => vec![b'x'; 32],
            _ if word.ends_with(':') => format!("{word}{number:012}").into_bytes(),
            _ => word.into(),
        };
        let words = |number| request.split(' ').map(|text| word(text, number)).collect();
        let batch: Vec<Vec<Vec<u8>>> = (number..until).map(words).collect();
        client.try_pipeline(&batch)?;
        number = until;
    }
    Ok(())
}

/// All runs of one workload at one depth; prints three lines.
fn compare(options: &Args, servers: &[Server; 2], workload: Workload, depth: usize) -> Result<()> {
    let mut pipelines = [workload, options.peer_workload.unwrap_or(workload)]
        .map(|workload| Pipeline::new(workload, depth, options.keys));
    let mut rng = Rng::new(7);
    // Beside one worker a core is free for a generator that never sleeps.
    let spin = options.workers == 1;
    let connect = |server: &Server| Lanes::connect(server.port, options.connections, spin);
    let mut lanes = [connect(&servers[0])?, connect(&servers[1])?];
    for (lanes, pipeline) in lanes.iter_mut().zip(&mut pipelines) {
        lanes.drive(pipeline, &mut rng, SLICE, &mut Vec::new())?;
    }
    let mut runs: [Vec<Figures>; 2] = Default::default();
    for _ in 0..options.runs {
        let mut totals = [Total::default(), Total::default()];
        for _ in 0..slices(options.seconds) {
            for (side, total) in totals.iter_mut().enumerate() {
                total.slice(&servers[side], &mut lanes[side], &mut pipelines[side], &mut rng)?;
            }
        }
        for (runs, total) in runs.iter_mut().zip(totals) {
            runs.push(total.figures(depth)?);
        }
    }
    let name = workload.name;
    for (server, runs) in NAMES.iter().zip(&runs) {
        let [rate, p50, p99, p999, cpu, user, system] = median(runs.iter().map(|run| run.0));
        println!(
            "{name:<10} {depth:>5} {server:<11} {rate:>10.0} {p50:>7.0} {p99:>7.0} {p999:>7.0} \
             {cpu:>7.3} {user:>7.3} {system:>7.3}"
        );
    }
    let [ours, peer] = &runs;
    let ratio = |(ours, peer): (&Figures, &Figures)| {
        std::array::from_fn(|at| ours.0[at] / peer.0[at].max(1e-9))
    };
    let [rate, p50, p99, p999, cpu, user, system] = median(ours.iter().zip(peer).map(ratio));
    println!(
        "{name:<10} {depth:>5} ratio       {rate:>10.2} {p50:>7.2} {p99:>7.2} {p999:>7.2} {cpu:>7.2} \
         {user:>7.2} {system:>7.2}"
    );
    Ok(())
}

fn slices(seconds: f64) -> u64 {
    let slices = Duration::from_secs_f64(seconds.max(0.1)).as_millis() / SLICE.as_millis();
    u64::try_from(slices).unwrap_or(1).max(1)
}

/// Requests a second; p50, p99, p99.9 of a pipeline; CPU, user, system a command.
struct Figures([f64; 7]);

/// What one server did in the slices of one run.
#[derive(Default)]
struct Total {
    took: Vec<u32>,
    time: Duration,
    cpu: Cpu,
}

impl Total {
    fn slice(
        &mut self,
        server: &Server,
        lanes: &mut Lanes,
        pipeline: &mut Pipeline,
        rng: &mut Rng,
    ) -> Result<()> {
        let (before, begun) = (Cpu::of(server.child.id())?, Instant::now());
        lanes.drive(pipeline, rng, SLICE, &mut self.took)?;
        self.time += begun.elapsed();
        self.cpu.add(&before, &Cpu::of(server.child.id())?);
        Ok(())
    }

    fn figures(mut self, depth: usize) -> Result<Figures> {
        if self.took.is_empty() {
            bail!("no reply");
        }
        self.took.sort_unstable();
        let at = |thousandths: usize| {
            f64::from(self.took[(self.took.len() - 1) * thousandths / 1000]) / 1e3
        };
        let commands = (self.took.len() * depth) as f64;
        let [cpu, user, system] = self.cpu.micros().map(|micros| micros / commands);
        let rate = commands / self.time.as_secs_f64();
        Ok(Figures([rate, at(500), at(990), at(999), cpu, user, system]))
    }
}

fn median(runs: impl Iterator<Item = [f64; 7]> + Clone) -> [f64; 7] {
    std::array::from_fn(|at| {
        let mut values: Vec<f64> = runs.clone().map(|run| run[at]).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    })
}

/// What a server costs that nobody asks anything.
fn idle(server: &Server, name: &str) -> Result<()> {
    let before = Cpu::of(server.child.id())?;
    std::thread::sleep(Duration::from_secs(5));
    let mut spent = Cpu::default();
    spent.add(&before, &Cpu::of(server.child.id())?);
    let [micros, ..] = spent.micros();
    println!("idle             {name:<11} {:.2} % of a core", micros / 5e6 * 100.0);
    Ok(())
}
