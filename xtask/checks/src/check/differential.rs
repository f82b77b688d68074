//! Differential test: the same random commands go to Larder and to Redis 7.4, and every reply is compared.
//! A difference is shrunk to the fewest commands that still show it, on emptied servers. Deliberate differences
//! are listed with their reasons in `tests/differential-waivers.txt`.
//!
//! `--scripts` plays only scripts and functions, and `--fields` only hashes whose fields have deadlines. `--redis-8` plays the
//! commands that Redis 7.4 lacks, beside Redis 8.8. With `--storage`, Larder moves all values to its storage tier
//! before every few commands. A seed and a number of replies always give the same commands.

mod compare;
mod coverage;
mod event;
mod fields;
pub mod generator;
mod redis_8;
mod scripts;
mod shrink;
mod stage;
mod templates;
pub mod waivers;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Peer, Server};

use crate::foreign;
use coverage::Coverage;
use event::{Event, name, script};
use generator::Generator;
use shrink::shrink;
use stage::{Servers, Stage};
use templates::Group;
use waivers::Waivers;

/// Events between two FLUSHALL, on one connection and on three: what a shrink starts from.
const SOLO: usize = 4_000;
const CROWD: usize = 1_500;
const LANES: usize = 3;
const WAIT: Duration = Duration::from_secs(60);
/// Different commands with differences after which a run gives up.
const FOUND_MAX: usize = 30;

/// Small forms left early: every encoding is met with few members.
const TINY: &[&str] = &[
    "--hash-max-listpack-entries",
    "4",
    "--hash-max-listpack-value",
    "8",
    "--set-max-intset-entries",
    "4",
    "--zset-max-listpack-entries",
    "4",
    "--zset-max-listpack-value",
    "8",
    "--list-max-listpack-size",
    "4",
    "--hll-sparse-max-bytes",
    "40",
    "--set-max-listpack-entries",
    "4",
    "--stream-node-max-entries",
    "4",
];

/// A tier that takes every value, and is so small that it must reclaim space during a run.
const STORAGE: &[&str] =
    &["--storage-provider", "flash", "tier", "--maxstorage", "32mb", "--storage-spill-all", "yes"];

/// What a run is about.
struct Subjects {
    groups: &'static [&'static [Group]],
    /// As COMMAND DOCS names them: each of their commands must be met.
    families: &'static [&'static str],
    waivers: &'static str,
    oracle: Peer,
    /// The default number of replies. A run of at least this many must have met every command and option.
    replies: usize,
}

const ALL: Subjects = Subjects {
    groups: &[templates::GROUPS, fields::DEADLINES],
    families: coverage::GROUPS,
    waivers: "tests/differential-waivers.txt",
    oracle: Peer::Redis74,
    replies: 300_000,
};
const SCRIPTS: Subjects =
    Subjects { groups: &[&templates::SCRIPTS], families: &["scripting"], replies: 20_000, ..ALL };
const FIELDS: Subjects = Subjects {
    groups: &[fields::DEADLINES, fields::OTHERS],
    families: &["hash"],
    replies: 20_000,
    ..ALL
};
const REDIS_8: Subjects = Subjects {
    groups: &[redis_8::GROUPS],
    families: &[],
    waivers: "tests/differential-redis-8-waivers.txt",
    oracle: Peer::Redis88,
    replies: 50_000,
};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Another server to compare with.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    peer: Option<String>,
    /// The number of replies to compare.
    #[arg(long)]
    commands: Option<usize>,
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Larder's worker threads.
    #[arg(long, default_value = "1")]
    workers: String,
    /// Lower the limits of the compact encodings.
    #[arg(long)]
    tiny: bool,
    /// Move all values to the storage tier every few commands.
    #[arg(long)]
    storage: bool,
    /// Treat every request as long.
    #[arg(long)]
    all_long: bool,
    /// Use one shard, with each connection on the forwarding port of another node.
    #[arg(long)]
    across_nodes: bool,
    /// With --across-nodes: use three shards whose databases are unsharded.
    #[arg(long, requires = "across_nodes")]
    unsharded: bool,
    /// With --across-nodes: connect through `larder proxy`.
    #[arg(long, requires = "across_nodes")]
    proxy: bool,
    /// Play only scripts and functions.
    #[arg(long, group = "subjects")]
    scripts: bool,
    /// Play only hashes whose fields expire.
    #[arg(long, group = "subjects")]
    fields: bool,
    /// Play the commands that Redis 7.4 lacks, beside Redis 8.8.
    #[arg(long, group = "subjects")]
    redis_8: bool,
}

/// Runs until the wanted number of replies has been compared.
pub fn run(args: &Args) -> Result<()> {
    let subjects = match args {
        Args { scripts: true, .. } => &SCRIPTS,
        Args { fields: true, .. } => &FIELDS,
        Args { redis_8: true, .. } => &REDIS_8,
        _ => &ALL,
    };
    let waivers = Waivers::read(subjects.waivers)?;
    let peer = args.peer.clone().map_or_else(|| foreign::peer(subjects.oracle), Ok)?;
    println!(
        "seed {}, {} workers{}, beside {peer}",
        args.seed,
        args.workers,
        if args.tiny { ", tiny" } else { "" }
    );
    let tiny = if args.tiny { TINY } else { &[] };
    let mut own = vec!["--workers", &args.workers, "--spread-connections", "yes"];
    own.extend(tiny);
    own.extend(["--offload-long-requests", if args.all_long { "all" } else { "auto" }]);
    own.extend(if args.storage { STORAGE } else { &[] });
    let (ours, others) = start_larder(args, &own)?;
    let servers = Servers {
        spills: args.storage,
        ours,
        others,
        // It looks at the deadlines of those who wait by its tick only.
        oracle: servers::start(&peer, &[tiny, &["--hz", "500"]].concat())?,
    };
    println!("Larder on port {}, redis-server on {}", servers.ours.port, servers.oracle.port);
    let required = coverage::required(&servers.oracle, subjects.families)?;
    let mut search = Search {
        servers: &servers,
        waivers: &waivers,
        has_several_shards: args.unsharded,
        generator: Generator::new(args.seed, &subjects.groups.concat()),
        coverage: Coverage::default(),
        found: BTreeMap::new(),
    };
    search.generator.announce(&mut search.coverage);
    let mut epoch = 0_u64;
    // Both servers are there: what had to be fetched and started for that does not count.
    let started = Instant::now();
    let wanted = args.commands.unwrap_or(subjects.replies);
    while search.coverage.compared < wanted && search.found.len() < FOUND_MAX {
        search.epoch(epoch)?;
        epoch += 1;
    }
    let compared = search.coverage.compared;
    let rate = compared as f64 / started.elapsed().as_secs_f64();
    let missing = search.coverage.print(&required);
    waivers.print();
    ensure!(compared > 0, "nothing was compared");
    if args.storage {
        check_storage(&servers.ours)?;
    }
    let lists: u64 =
        servers.ours.try_connect()?.try_info("memory")?.parse("shared_field_name_lists")?;
    println!("{lists} lists of field names were shared");
    let expects_lists = args.fields && compared >= subjects.replies;
    ensure!(lists > 0 || !expects_lists, "no hash has shared its field names");
    let mut failures = search.found.len();
    if !missing.is_empty() {
        println!("never compared with success: {}", missing.join(", "));
        if compared >= subjects.replies {
            failures += missing.len();
        }
    }
    for (name, times) in &search.found {
        println!("differs {times} times: {name}");
    }
    println!(
        "{compared} replies compared, {rate:.0}/s, {} differences, seed {}",
        search.found.len(),
        args.seed
    );
    ensure!(failures == 0, "Larder and redis-server differ");
    Ok(())
}

/// The server, and the further nodes of its shard.
fn start_larder(args: &Args, options: &[&str]) -> Result<(Server, Vec<Server>)> {
    if !args.across_nodes {
        return Ok((servers::start(&args.subject.tested(), options)?, Vec::new()));
    }
    let (subject, (shards, replicas)) =
        (args.subject.tested(), if args.unsharded { (3, 0) } else { (1, 2) });
    let setup = servers::forwarding_setup(&subject).args(options);
    let mut nodes = setup.cluster(shards, replicas).try_start()?.nodes;
    if args.unsharded {
        servers::unshard_all(&subject, &nodes[0])?;
    }
    if args.proxy {
        let proxy = servers::start_proxy(&subject, &nodes[0].address(), &[])?;
        nodes.iter_mut().for_each(|node| node.port = proxy.port);
        return Ok((proxy, nodes));
    }
    for node in &mut nodes {
        node.port = servers::open_forwarding_port(node)?;
    }
    // SCRIPT FLUSH reaches all nodes only from one that forwards it.
    nodes.reverse();
    Ok((nodes.remove(0), nodes))
}

/// Whether an event has one right outcome across nodes. Waits and messages would race with the next connection's turn, so
/// `check forwarding --one-shard` plays those. docs/reference/forwarding.md lists how these commands differ.
fn is_comparable_across_nodes(event: &Event) -> bool {
    const DIFFERENT: &str = "AUTH CLIENT CONFIG DEBUG EVALSHA EVALSHA_RO HELLO PUBSUB RESET SCRIPT SELECT SWAPDB WAIT WAITAOF";
    let is_different =
        |name: &Vec<u8>| DIFFERENT.split(' ').any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
    matches!(event.kind, event::Kind::Plain | event::Kind::Pause)
        && !event.words.first().is_some_and(is_different)
}

/// These commands belong to no database, so a transaction refuses them even in an unsharded one.
fn leave_out_queued_commands_for_all_shards(events: &mut Vec<Event>) {
    let mut queues = [false; LANES];
    events.retain(|Event { lane, words, .. }| {
        let is =
            |name: &str| words.first().is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        if words.len() == 1 && (is("MULTI") || is("EXEC") || is("DISCARD")) {
            queues[*lane] = is("MULTI");
        }
        !(queues[*lane] && (is("FUNCTION") || is("FLUSHALL")))
    });
}

/// A run with the tier proves something only if commands have read values from it.
fn check_storage(server: &Server) -> Result<()> {
    let info = server.try_connect()?.try_info("storage")?;
    let hits: u64 = info.parse("storage_disk_hits")?;
    println!("{hits} values were read from the storage tier");
    let is_sound = info.has("storage_damaged_values", "0");
    ensure!(hits > 0 && is_sound, "the tier was not used, or has damaged values:\n{info:?}");
    Ok(())
}

struct Search<'s> {
    servers: &'s Servers,
    waivers: &'s Waivers,
    has_several_shards: bool,
    generator: Generator,
    coverage: Coverage,
    /// Names of commands that differed, and how often.
    found: BTreeMap<String, usize>,
}

impl Search<'_> {
    /// From emptied servers to the first difference or the events' end.
    fn epoch(&mut self, number: u64) -> Result<()> {
        let version = if number & 1 == 0 { "2" } else { "3" };
        let lanes = if number & 2 == 0 { 1 } else { LANES };
        let mut events = self.generator.events(lanes, if lanes == 1 { SOLO } else { CROWD });
        events.retain(|event| self.servers.others.is_empty() || is_comparable_across_nodes(event));
        if self.has_several_shards {
            leave_out_queued_commands_for_all_shards(&mut events);
        }
        let mut stage = Stage::open(self.servers, self.waivers, version, lanes, WAIT)?;
        self.generator.announce(&mut stage.coverage);
        let found = stage.play(&events);
        if found.is_err() {
            println!("{}", script(&events));
        }
        let found = found?;
        stage.close()?;
        self.coverage.add(std::mem::take(&mut stage.coverage));
        let Some(found) = found else { return Ok(()) };
        let name = name(&found.words);
        let times = self.found.entry(name.clone()).or_default();
        *times += 1;
        if *times > 1 {
            return Ok(());
        }
        let events: Vec<Event> = events.into_iter().take(found.at + 1).collect();
        let played = events.clone();
        match shrink(events, &name, version, self.servers, self.waivers)? {
            Some((events, text)) => {
                println!("-- {name} (RESP{version})\n{}{text}", script(&events))
            }
            None => {
                let last = script(&played[played.len().saturating_sub(60)..]);
                println!("-- {name} (RESP{version}), not again, after\n{last}{}", found.text());
            }
        }
        Ok(())
    }
}
