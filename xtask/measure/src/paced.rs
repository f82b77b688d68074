//! `cargo xtask measure paced`: the CPU time of a whole shard under steady loads far below saturation, which is how most caches
//! run. Larder has the recommended options, and Valkey has two replicas and an AOF. Both caches are full.

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use larder_base::rng::Rng;
use larder_checks::{Subject, positive, servers, transport};
use larder_net::TlsConfig;
use larder_testing::{Client, PATIENCE, Peer, Server, Setup, free_ports};

use crate::compare::cpu;
use crate::foreign;
use crate::tls::Certificates;

/// Requests per second, and the percentage of SETs among them.
const LOADS: [(u32, u64); 4] = [(0, 0), (1000, 10), (8000, 10), (3000, 100)];
const CONNECTIONS: usize = 100;
const KEYS: u64 = 100_000;
/// Both servers take turns so often, so that a change in the machine's speed meets both.
const TURNS: u32 = 3;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The length of one of the three turns that each server gets for each load.
    #[arg(long, default_value_t = 5, value_parser = positive::<u32>())]
    seconds: u32,
    /// Uses TLS for the clients and for replication.
    #[arg(long)]
    tls: bool,
    /// Runs Larder without io_uring, which the default profile of containers refuses.
    #[arg(long)]
    without_io_uring: bool,
}

struct Shard {
    nodes: Vec<Server>,
    clients: Vec<Client>,
    rng: Rng,
}

#[derive(Default)]
struct Figures {
    cpu: Duration,
    elapsed: Duration,
    round_trips: Vec<Duration>,
}

/// Prints a table in Markdown.
pub fn run(args: &Args) -> Result<()> {
    let program = args.subject.measured()?;
    let certificates = args.tls.then(|| Certificates::create(&program)).transpose()?;
    let tls = certificates.as_ref().map(|it| &it.client);
    let common = format!(
        "maxmemory 64mb\nappendonly yes\nsave \"\"\n{}",
        certificates.as_ref().map_or(String::new(), Certificates::config)
    );
    let own = format!("{common}\n{}", if args.without_io_uring { "io-uring no" } else { "" });
    let mut shards = [larder(&program, &own, tls)?, valkey(&common, tls)?];
    // The rewrites of the AOFs that the filling has caused must be over.
    sleep(Duration::from_secs(12));
    println!(
        "| Requests a second | SETs | CPU of Larder | Of Valkey | Ratio | p50 | Of Valkey | p99 | Of Valkey |"
    );
    println!("|{}", "--:|".repeat(9));
    for (rate, sets) in LOADS {
        let mut figures = [Figures::default(), Figures::default()];
        for _ in 0..TURNS {
            for (shard, figures) in shards.iter_mut().zip(&mut figures) {
                shard.play(rate, sets, args.seconds, figures)?;
            }
        }
        let [ours, theirs] =
            figures.each_ref().map(|it| 100.0 * it.cpu.div_duration_f64(it.elapsed));
        let [p50, p99] =
            [50, 99].map(|share| figures.each_mut().map(|it| it.percentile(share)).join(" | "));
        println!(
            "| {rate} | {sets} % | {ours:.2} % | {theirs:.2} % | {:.2} | {p50} | {p99} |",
            ours / theirs
        );
    }
    Ok(())
}

fn larder(program: &str, common: &str, tls: Option<&TlsConfig>) -> Result<Shard> {
    let file = std::fs::read_to_string(foreign::root().join("packaging/recommended/larder.conf"))?;
    let is_local = |name: &str| {
        name.ends_with("port") || ["dir", "bind", "aclfile", "masteruser"].contains(&name)
    };
    let lines: Vec<&str> =
        file.lines().filter(|line| !line.split(' ').next().is_some_and(is_local)).collect();
    let setup = Setup::new(program)
        .config(&lines.join("\n"))
        .config(common)
        .option("cluster-secret", "of-the-paced-measurement");
    let forward = if tls.is_some() { "forward-tls-port" } else { "forward-port" };
    let mut nodes = Vec::new();
    for zone in 0..3 {
        let port = free_ports(6);
        let options = [forward, "reader-port", "sentinel-port", "http-port"]
            .into_iter()
            .chain(tls.map(|_| "tls-port"));
        let setup = setup.clone().port(port).option("availability-zone", zone);
        nodes.push(
            options
                .zip(port + 1..)
                .fold(setup, |it, (name, port)| it.option(name, port))
                .try_start()?,
        );
    }
    let mut apply = Command::new(program);
    apply.args("cluster apply --shards 1 --replicas 2 --yes".split(' '));
    foreign::run(apply.args(nodes.iter().map(Server::address)).stdout(Stdio::null()))?;
    nodes.sort_by_cached_key(|node| node.field("role") != "master");
    Shard::fill(nodes[0].port + 1, nodes, tls)
}

fn valkey(common: &str, tls: Option<&TlsConfig>) -> Result<Shard> {
    let setup = Setup::new(foreign::peer(Peer::Valkey91)?)
        .config(common)
        .config("maxmemory-policy volatile-lru\nrepl-diskless-sync-delay 0");
    let start = |_| {
        let port = free_ports(2);
        setup.clone().port(port).option("tls-port", tls.map_or(0, |_| port + 1)).try_start()
    };
    let nodes = (0..3).map(start).collect::<Result<Vec<_>, _>>()?;
    let port = nodes[0].port + u16::from(tls.is_some());
    for replica in &nodes[1..] {
        replica.try_ask(format!("REPLICAOF 127.0.0.1 {port}"))?;
        servers::wait_for(replica, "INFO replication", "master_link_status:up")?;
    }
    Shard::fill(port, nodes, tls)
}

fn set(key: u64) -> [String; 5] {
    ["SET".into(), format!("key:{key}"), "x".repeat(1000), "EX".into(), "3600".into()]
}

impl Shard {
    fn fill(port: u16, nodes: Vec<Server>, tls: Option<&TlsConfig>) -> Result<Shard> {
        let connect = |_| transport::connect(port, tls, PATIENCE);
        let mut clients = (0..CONNECTIONS).map(connect).collect::<Result<Vec<_>, _>>()?;
        for first in (0..KEYS).step_by(500) {
            clients[0].try_pipeline((first..first + 500).map(set))?;
            clients[0].try_ask("WAIT 2 5000")?;
        }
        Ok(Shard { nodes, clients, rng: Rng::new(1) })
    }

    fn cpu(&self) -> Result<Duration> {
        // Valkey rewrites its AOF in a child process.
        let of = |pid| Ok(cpu::total(pid)? + cpu::of_children(pid)?);
        self.nodes.iter().map(|node| of(node.child.id())).sum()
    }

    /// Sends single requests on random connections. Times count as if the rate had been kept, so a slow server gains nothing.
    fn play(&mut self, rate: u32, sets: u64, seconds: u32, figures: &mut Figures) -> Result<()> {
        let (before, begun, span) =
            (self.cpu()?, Instant::now(), Duration::from_secs(seconds.into()));
        for number in 0..rate * seconds {
            sleep((Duration::from_secs(1) * number / rate).saturating_sub(begun.elapsed()));
            let (key, client) =
                (self.rng.below(KEYS), &mut self.clients[self.rng.below_usize(CONNECTIONS)]);
            let sent = Instant::now();
            match self.rng.below(100) < sets {
                true => client.try_ask(set(key))?,
                false => client.try_ask(format!("GET key:{key}"))?,
            };
            figures.round_trips.push(sent.elapsed());
        }
        sleep(span.saturating_sub(begun.elapsed()));
        // A rewrite that the load has caused is part of its cost, and must not disturb the other server's turn.
        for node in self.nodes.iter().filter(|_| rate > 0) {
            servers::wait_for(node, "INFO persistence", "aof_rewrite_in_progress:0")?;
        }
        figures.cpu += self.cpu()? - before;
        figures.elapsed += span;
        Ok(())
    }
}

impl Figures {
    fn percentile(&mut self, share: usize) -> String {
        self.round_trips.sort_unstable();
        let time = self.round_trips.get(self.round_trips.len() * share / 100);
        time.map_or(String::new(), |it| format!("{} µs", it.as_micros()))
    }
}
