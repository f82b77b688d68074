//! `cargo xtask measure crowds`: whether a client or a subscription costs more in a larger crowd. The figures are sums over a
//! primary and its replica. The task fails if one of them more than doubles from N to 10 N. [`beside`] adds the cost for a bystander.

mod beside;

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use larder_base::rng::Rng;
use larder_checks::{Subject, is_chosen, positive, servers};
use larder_testing::{Client, Server, until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::compare::cpu;

/// Members come and go in groups of this size, so that both crowds share system calls alike.
const GROUP: usize = 100;

/// What the members of a crowd do. `#` stands for a member's number.
enum Crowd {
    /// Each is a connection that sends these commands, and later closes.
    Clients(&'static [&'static str]),
    /// The same with a command that blocks.
    Blocked(&'static str),
    /// Each is a name that one connection adds with the first command, and later removes with the second.
    Names(&'static str, &'static str),
    /// Each is created by these commands of one connection, and stays.
    Definitions(&'static [&'static str]),
    /// Each is a library with one function, and stays.
    Functions,
}

const CROWDS: &[(&str, Crowd)] = &[
    ("connecting", Crowd::Clients(&["GET key"])),
    ("subscribing", Crowd::Clients(&["SUBSCRIBE news"])),
    ("shard-subscribing", Crowd::Clients(&["SSUBSCRIBE news"])),
    ("blocking", Crowd::Blocked("BLPOP jobs 0")),
    ("watching", Crowd::Clients(&["WATCH key"])),
    ("tracking", Crowd::Clients(&["HELLO 3", "CLIENT TRACKING ON", "GET key"])),
    ("broadcast-tracking", Crowd::Clients(&["CLIENT TRACKING ON BCAST PREFIX #:"])),
    ("channels", Crowd::Names("SUBSCRIBE #", "UNSUBSCRIBE #")),
    ("shard-channels", Crowd::Names("SSUBSCRIBE #", "SUNSUBSCRIBE #")),
    (
        "event-patterns",
        Crowd::Names("PSUBSCRIBE __keyspace@0__:#", "PUNSUBSCRIBE __keyspace@0__:#"),
    ),
    ("watched-keys", Crowd::Names("WATCH #", "UNWATCH")),
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The size of the smaller crowd.
    #[arg(long, default_value_t = 1000, value_parser = positive::<usize>())]
    size: usize,
    /// Each figure is the median of so many rounds.
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>())]
    rounds: usize,
    /// Measures only the cost for a bystander.
    #[arg(long)]
    only_bystander: bool,
    /// The crowds to measure; all by default.
    #[arg(value_parser = CROWDS.iter().map(|it| it.0).chain(beside::DEFINITIONS.iter().map(|it| it.0)).collect::<Vec<_>>())]
    crowds: Vec<String>,
}

/// Prints the costs for a bystander, and then those for the members.
pub fn run(args: &Args) -> Result<()> {
    allow_many_files()?;
    beside::run(args)?;
    if args.only_bystander { Ok(()) } else { members(args) }
}

/// Raises this process's limit of open files as far as it may.
pub fn allow_many_files() -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

/// Prints one line for each crowd and port.
fn members(args: &Args) -> Result<()> {
    let setup =
        servers::setup(&args.subject.measured()?).option("maxclients", 11 * args.size + GROUP);
    let setup = setup.option("workers", 2).option("cluster-node-timeout", 60_000).cluster(1, 1);
    println!("Per member at N, at 10 N, and their ratio: µs to join | µs to leave | bytes");
    let mut steep = Vec::new();
    for (name, crowd) in CROWDS.iter().filter(|(name, _)| is_chosen(&args.crowds, name)) {
        for (port_name, forwards) in [("client port", false), ("forwarding port", true)] {
            let nodes = setup.try_start()?.nodes;
            let port =
                if forwards { servers::open_forwarding_port(&nodes[1])? } else { nodes[0].port };
            // The first members pay for the links between the nodes, and for the workers' buffers.
            play(crowd, GROUP, &nodes, port)?;
            let costs = |size| -> Result<[f64; 3]> {
                let rounds = (0..args.rounds).map(|_| play(crowd, size, &nodes, port));
                let rounds = rounds.collect::<Result<Vec<_>>>()?;
                // Tables keep their size, so only the first round shows all memory.
                Ok([median(&rounds, 0), median(&rounds, 1), rounds[0][2]])
            };
            let (small, large) = (costs(args.size)?, costs(10 * args.size)?);
            print!("{name:<19}{port_name:<16}");
            for (small, large) in small.into_iter().zip(large) {
                print!(" | {small:>7.1} {large:>7.1} {:>5.2}", large / small);
                steep.extend((large > 2.0 * small).then(|| format!("{name} on the {port_name}")));
            }
            println!();
        }
    }
    steep.dedup();
    ensure!(steep.is_empty(), "the cost per member more than doubles for {}", steep.join(", "));
    Ok(())
}

fn median(rounds: &[[f64; 3]], column: usize) -> f64 {
    let mut figures: Vec<f64> = rounds.iter().map(|round| round[column]).collect();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

fn numbered(line: &str, number: &usize) -> String {
    line.replace('#', &number.to_string())
}

/// The connections of a crowd.
struct Members {
    /// The connection that adds names and definitions.
    first: Client,
    clients: Vec<Client>,
}

impl Members {
    fn to(port: u16) -> Result<Members> {
        Ok(Members { first: Client::try_to(port)?, clients: Vec::new() })
    }

    fn join(&mut self, crowd: &Crowd, group: &[usize]) -> Result<()> {
        let Members { first, clients } = self;
        let mut add = |lines: &[&str]| {
            let all = group.iter().flat_map(|it| lines.iter().map(move |line| numbered(line, it)));
            Ok(first.try_pipeline(all).map(drop)?)
        };
        let (lines, replies) = match crowd {
            Crowd::Names(line, _) => return add(&[line]),
            Crowd::Definitions(lines) => return add(lines),
            Crowd::Functions => {
                let code = |it| {
                    format!("#!lua name=l{it}\nredis.register_function('f{it}', function() end)")
                };
                let load = |it| ["FUNCTION".to_owned(), "LOAD".to_owned(), code(it)];
                return Ok(first.try_pipeline(group.iter().map(load)).map(drop)?);
            }
            Crowd::Clients(lines) => (lines.to_vec(), lines.len()),
            Crowd::Blocked(line) => (vec!["PING", line], 1),
        };
        let port = first.socket().peer_addr()?.port();
        for number in group {
            clients.push(Client::try_to(port)?);
            clients[*number].try_send_all(lines.iter().map(|line| numbered(line, number)))?;
        }
        for number in group {
            (0..replies).try_for_each(|_| clients[*number].try_read().map(drop))?;
        }
        Ok(())
    }
}

/// Returns the microseconds to join and to leave, and the bytes, for each member.
fn play(crowd: &Crowd, size: usize, nodes: &[Server], port: u16) -> Result<[f64; 3]> {
    let memory = || nodes.iter().map(|node| node.figure("used_memory") as f64).sum::<f64>();
    let mut members = Members::to(port)?;
    let (numbers, empty): (Vec<usize>, _) = ((0..size).collect(), memory());
    let joining = micros_of(nodes, &numbers, |group| members.join(crowd, group))?;
    let Members { mut first, mut clients } = members;
    if let Crowd::Blocked(_) = crowd {
        until("all are blocked", || nodes[0].figure("blocked_clients") == size as u64);
    }
    let (bytes, mut rng) = (memory() - empty, Rng::new(1));
    let leaving = micros_of(nodes, &numbers, |group| {
        if let Crowd::Names(_, remove) = crowd {
            first.try_pipeline(group.iter().map(|it| numbered(remove, it)))?;
        } else {
            group.iter().for_each(|_| drop(clients.swap_remove(rng.below_usize(clients.len()))));
            first.try_ask("GET key")?;
        }
        Ok(())
    })?;
    Ok([joining, leaving, bytes].map(|sum| sum / size as f64))
}

/// The nodes' CPU time for a step of all groups. It ends when the nodes sleep, because asking them would cost time per client.
fn micros_of(
    nodes: &[Server],
    numbers: &[usize],
    step: impl FnMut(&[usize]) -> Result<()>,
) -> Result<f64> {
    let spent = || nodes.iter().map(|node| cpu::total(node.child.id())).sum::<Result<Duration>>();
    let before = spent()?;
    numbers.chunks(GROUP).try_for_each(step)?;
    for node in nodes.iter().rev() {
        while cpu::is_runnable(node.child.id())? {
            sleep(Duration::from_millis(1));
        }
    }
    Ok((spent()? - before).as_secs_f64() * 1e6)
}
