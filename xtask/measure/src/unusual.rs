//! `cargo xtask measure unusual`: work that everyday benchmarks leave out, beside Valkey 9.1 and Redis 8.8. The three servers
//! take turns, and each figure is the median of those.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use larder_base::limits::MIB;
use larder_base::rng::Rng;
use larder_checks::{Subject, is_chosen, positive, servers, transport};
use larder_testing::{Client, PATIENCE, Peer, Server, Setup, free_ports};

use crate::compare::cpu;
use crate::crowds::allow_many_files;
use crate::foreign;
use crate::tls::Certificates;

type Scene = fn(&Bench) -> Result<()>;

const SCENES: &[(&str, Scene)] = &[
    ("info", info),
    ("listeners", listeners),
    ("large", large_values),
    ("replicated", replicated_values),
    ("tls", over_tls),
    ("neighbour", neighbour),
    ("small", small_caches),
];
const FULL_BYTES: usize = 300 * MIB;
/// The bytes of the large values of one turn.
const TURN_BYTES: usize = 64 * MIB;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The turns of each server in a row.
    #[arg(long, default_value_t = 5, value_parser = positive::<usize>())]
    turns: usize,
    /// The scenes to measure; all by default.
    #[arg(value_parser = SCENES.iter().map(|(name, _)| *name).collect::<Vec<_>>())]
    scenes: Vec<String>,
}

struct Bench {
    /// Larder, and then the peers.
    programs: [String; 3],
    turns: usize,
}

/// One of the three servers, with its replicas.
struct Side {
    nodes: Vec<Server>,
    client: Client,
    crowd: Vec<Client>,
    /// The number of the next new key.
    next_key: usize,
}

/// Prints a table in Markdown.
pub fn run(args: &Args) -> Result<()> {
    allow_many_files()?;
    let programs =
        [args.subject.measured()?, foreign::peer(Peer::Valkey91)?, foreign::peer(Peer::Redis88)?];
    let bench = Bench { programs, turns: args.turns };
    println!(
        "| Work | Larder | Valkey 9.1 | Redis 8.8 | Over the better peer |\n|---|--:|--:|--:|--:|"
    );
    SCENES.iter().filter(|it| is_chosen(&args.scenes, it.0)).try_for_each(|it| it.1(&bench))
}

impl Bench {
    fn start(&self, configure: impl Fn(Setup) -> Setup) -> Result<Vec<Side>> {
        let start = |program: &String| {
            let server =
                configure(servers::setup(program).option("maxclients", 11_000)).try_start()?;
            let client = server.try_connect()?;
            Ok(Side { nodes: vec![server], client, crowd: Vec::new(), next_key: 0 })
        };
        self.programs.iter().map(start).collect()
    }

    /// Prints the medians of a figure of which less is better.
    fn row(
        &self,
        title: &str,
        sides: &mut [Side],
        figure: impl Fn(&mut Side) -> Result<f64>,
    ) -> Result<()> {
        let mut turns = [const { Vec::new() }; 3];
        for _ in 0..self.turns {
            for (side, figures) in sides.iter_mut().zip(&mut turns) {
                figures.push(figure(side)?);
            }
        }
        print_row(title, turns.map(|mut figures| percentile(&mut figures, 50)));
        Ok(())
    }

    /// Prints the CPU time per request of some work, which returns its number of requests.
    fn cost(
        &self,
        title: &str,
        sides: &mut [Side],
        work: impl Fn(&mut Side) -> Result<usize>,
    ) -> Result<()> {
        self.row(&format!("{title}, µs of CPU"), sides, |side| {
            let (before, requests) = (side.cpu()?, work(side)?);
            Ok((side.cpu()? - before).as_secs_f64() * 1e6 / requests as f64)
        })
    }
}

fn print_row(title: &str, [own, valkey, redis]: [f64; 3]) {
    println!("| {title} | {own:.2} | {valkey:.2} | {redis:.2} | {:.2} |", own / valkey.min(redis));
}

fn percentile(figures: &mut [f64], share: usize) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() * share / 100]
}

impl Side {
    /// The CPU time so far, once the servers sleep. The peers rewrite their AOF in a child process.
    fn cpu(&self) -> Result<Duration> {
        let of = |pid| {
            while cpu::is_runnable(pid)? {
                sleep(Duration::from_millis(1));
            }
            Ok(cpu::total(pid)? + cpu::of_children(pid)?)
        };
        self.nodes.iter().map(|node| of(node.child.id())).sum()
    }

    /// Stores new values of so many bytes in all, and returns their number.
    fn store(&mut self, value: &[u8], bytes: usize) -> Result<usize> {
        let count = bytes.div_ceil(value.len());
        for key in self.next_key..self.next_key + count {
            self.client.try_ask([b"SET", key.to_string().as_bytes(), value])?;
            if self.nodes.len() > 1 {
                self.client.try_ask("WAIT 2 60000")?;
            }
        }
        self.next_key += count;
        Ok(count)
    }

    /// Reads the last value again and again.
    fn read(&mut self, value: &[u8], bytes: usize) -> Result<usize> {
        let count = bytes.div_ceil(value.len());
        for _ in 0..count {
            let reply = self.client.try_ask(format!("GET {}", self.next_key - 1))?;
            ensure!(reply.as_bytes() == Some(value), "the last value is gone");
        }
        Ok(count)
    }
}

fn full(setup: Setup, bytes: usize) -> Setup {
    setup.option("maxmemory", bytes).option("maxmemory-policy", "allkeys-lru")
}

/// Bytes that no snapshot can compress.
fn random_value(len: usize) -> Vec<u8> {
    let mut rng = Rng::new(1);
    std::iter::repeat_with(|| rng.below(u64::MAX).to_le_bytes()).flatten().take(len).collect()
}

fn info(bench: &Bench) -> Result<()> {
    for (databases, connections) in [(1, 100), (16, 100), (16, 10_000)] {
        let mut sides = bench.start(|setup| setup)?;
        let title = format!("INFO, databases: {databases}, connections: {connections}");
        for Side { client, .. } in &mut sides {
            for db in 0..databases {
                client.try_ask(format!("SELECT {db}"))?;
                client.try_pipeline((0..3000).map(|key| format!("SET {key} value EX 3600")))?;
            }
        }
        // One process cannot hold the crowds of all three servers at once.
        bench.row(&format!("{title}, µs of CPU"), &mut sides, |side| {
            let crowd = (0..connections).map(|_| side.nodes[0].try_connect());
            let _crowd = crowd.collect::<Result<Vec<_>, _>>()?;
            side.nodes[0].try_ask("INFO")?;
            let before = side.cpu()?;
            (0..1000).try_for_each(|_| side.client.try_ask("INFO").map(drop))?;
            Ok((side.cpu()? - before).as_secs_f64() * 1e3)
        })?;
    }
    Ok(())
}

fn listeners(bench: &Bench) -> Result<()> {
    let mut sides = bench.start(|setup| setup)?;
    for Side { nodes, crowd, .. } in &mut sides {
        for _ in 0..1000 {
            let mut listener = nodes[0].try_connect()?;
            listener.try_pipeline(["HELLO 3", "CLIENT TRACKING ON BCAST PREFIX front:"])?;
            crowd.push(listener);
        }
    }
    for (title, prefix, count) in [("other keys", "other", 50_000), ("their keys", "front", 1000)] {
        bench.cost(
            &format!("Pipelined SET beside 1,000 listeners, of {title}"),
            &mut sides,
            |side| {
                side.client
                    .try_pipeline((0..count).map(|key| format!("SET {prefix}:{key} value")))?;
                // Full sockets would spare the server its writes. A reply follows all invalidations, and is the same work for all three.
                for listener in side.crowd.iter_mut().filter(|_| prefix == "front") {
                    listener.try_send("PING")?;
                    while listener.try_read()? != "PONG" {}
                }
                Ok(count)
            },
        )?;
    }
    Ok(())
}

fn large_values(bench: &Bench) -> Result<()> {
    for mib in [1, 4, 32] {
        let mut sides = bench.start(|setup| full(setup, FULL_BYTES))?;
        stores_and_reads(bench, &format!("{mib} MiB in a full cache"), &mut sides, mib)?;
    }
    Ok(())
}

fn replicated_values(bench: &Bench) -> Result<()> {
    let logged = |setup| {
        let lines =
            "appendonly yes\nrepl-diskless-sync-delay 0\nclient-output-buffer-limit replica 0 0 0";
        full(setup, FULL_BYTES).config(lines)
    };
    for mib in [1, 4, 32] {
        let mut sides = bench.start(logged)?;
        for _ in 0..2 {
            for (side, mut replica) in sides.iter_mut().zip(bench.start(logged)?) {
                replica.client.try_ask(format!("REPLICAOF 127.0.0.1 {}", side.nodes[0].port))?;
                servers::wait_for(&replica.nodes[0], "INFO replication", "master_link_status:up")?;
                side.nodes.append(&mut replica.nodes);
            }
        }
        stores_and_reads(bench, &format!("{mib} MiB with two replicas and AOFs"), &mut sides, mib)?;
    }
    Ok(())
}

fn stores_and_reads(bench: &Bench, title: &str, sides: &mut [Side], mib: usize) -> Result<()> {
    let value = random_value(mib * MIB);
    sides.iter_mut().try_for_each(|side| side.store(&value, FULL_BYTES).map(drop))?;
    bench.cost(&format!("SET of {title}"), sides, |side| side.store(&value, TURN_BYTES))?;
    bench.cost(&format!("GET of {title}"), sides, |side| side.read(&value, TURN_BYTES))
}

fn over_tls(bench: &Bench) -> Result<()> {
    let certificates = Certificates::create(&bench.programs[0])?;
    let mut sides = bench.start(|setup| {
        let port = free_ports(2);
        setup.config(&certificates.config()).port(port).option("tls-port", port + 1)
    })?;
    for Side { nodes, client, .. } in &mut sides {
        *client = transport::connect(nodes[0].port + 1, Some(&certificates.client), PATIENCE)?;
    }
    for (title, len) in [("30 KB", 30_000), ("1 MiB", MIB)] {
        let value = random_value(len);
        sides.iter_mut().try_for_each(|side| side.store(&value, len).map(drop))?;
        bench.cost(&format!("GET of {title} with TLS"), &mut sides, |it| {
            it.read(&value, TURN_BYTES)
        })?;
    }
    Ok(())
}

fn neighbour(bench: &Bench) -> Result<()> {
    let (value, mut sides) = (random_value(32 * MIB), bench.start(|it| full(it, FULL_BYTES))?);
    bench.row("p99 of small GETs beside SETs and GETs of 32 MiB, µs", &mut sides, |side| {
        let (mut small, is_over) = (side.nodes[0].try_connect()?, AtomicBool::new(false));
        let mut round_trips = Vec::new();
        std::thread::scope(|scope| {
            let mover = scope.spawn(|| {
                let mut round =
                    |_| side.store(&value, 1).and_then(|_| side.read(&value, 1)).map(drop);
                let result = (0..10).try_for_each(&mut round);
                is_over.store(true, Ordering::Relaxed);
                result
            });
            while !is_over.load(Ordering::Relaxed) {
                sleep(Duration::from_millis(1));
                let sent = Instant::now();
                small.try_ask("GET small")?;
                round_trips.push(sent.elapsed().as_secs_f64() * 1e6);
            }
            mover.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        Ok(percentile(&mut round_trips, 99))
    })
}

/// Each server gets three times its limit, in values of mixed sizes with a mean of about 500 bytes.
fn small_caches(bench: &Bench) -> Result<()> {
    for mib in [32, 64] {
        let (mut bytes, mut micros) = ([0.0; 3], [0.0; 3]);
        for (at, mut side) in bench.start(|setup| full(setup, mib * MIB))?.into_iter().enumerate() {
            let (mut rng, mut peak, before) = (Rng::new(1), 0, side.cpu()?);
            let count = 3 * mib * MIB / 500;
            for first in (0..count).step_by(200) {
                side.client.try_pipeline((first..first + 200).map(|key| {
                    let scale = 32 << rng.below(7);
                    let value = "x".repeat(scale / 4 + rng.below_usize(scale * 5 / 4));
                    ["SET".into(), format!("key:{key}"), value, "EX".into(), "3600".into()]
                }))?;
                peak = peak.max(anonymous_bytes(side.nodes[0].child.id())?);
            }
            micros[at] = (side.cpu()? - before).as_secs_f64() * 1e6 / count as f64;
            bytes[at] = peak as f64 / side.client.try_ask("DBSIZE")?.integer() as f64;
        }
        print_row(&format!("Peak resident bytes per key with a limit of {mib} MiB"), bytes);
        print_row("µs of CPU per SET there", micros);
    }
    Ok(())
}

/// The resident memory without the program's own file, which the system can drop and load again.
fn anonymous_bytes(pid: u32) -> Result<u64> {
    servers::memory_field(pid, "RssAnon:")
}
