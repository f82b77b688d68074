//! `cargo xtask check size`: the deployed shard, with a full cache of incompressible values and steady writes, goes through
//! everything whose duration grows with the data. After each scene all copies must be equal, and within the promised memory.

mod copies;
mod gauges;
mod writer;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, is_chosen, positive};
use larder_testing::{Patience, Peer, Setup};

use self::copies::primary;
use self::gauges::Gauges;
use crate::foreign;
use crate::stage::features::{Features, INIT_FILES, ONE_SHARD};
use crate::stage::recipe::Recipe;
use crate::stage::shared::{HOME, nap};
use crate::stage::world::{World, address};

const WAIT_MAX: Duration = Duration::from_mins(10);
/// With `--slow`, a snapshot and a load each take at least this long, and the timeouts are half as long.
const SLOW_SECONDS: u64 = 10;

type Scene = fn(&mut World, &Args) -> Result<()>;

const SCENES: [(&str, Scene); 7] = [
    ("crash", crash),
    ("rolling-restart", rolling_restart),
    ("new-replica", |world, args| add_node(world, args, true)),
    ("rewrite", rewrite),
    ("second-shard", |world, args| add_node(world, args, false)),
    ("backup", |world, args| operate(world, args, "backup", "backup")),
    (RESTORE, restore),
];
/// It replaces all data, so no client writes meanwhile.
const RESTORE: &str = "restore";
const BESIDE_VALKEY: &str = "beside-valkey";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The `maxmemory` of each node. The machine needs five times as much, or three times for the first two scenes.
    #[arg(long, default_value_t = 200, value_parser = positive::<u64>())]
    megabytes: u64,
    /// How often the primary crashes.
    #[arg(long, default_value_t = 1)]
    crashes: usize,
    /// Delays each key and shortens the timeouts, so that each snapshot and each load outlasts them.
    #[arg(long)]
    slow: bool,
    /// The scenes to play; by default all but `beside-valkey`, which times a restart and a full sync of both servers.
    #[arg(value_parser = SCENES.iter().map(|it| it.0).chain([BESIDE_VALKEY]).collect::<Vec<_>>())]
    scenes: Vec<String>,
}

impl Args {
    fn maxmemory(&self) -> u64 {
        self.megabytes << 20
    }

    fn options(&self) -> String {
        let mut lines = format!("maxmemory {}", self.maxmemory());
        if self.slow {
            let micros =
                (SLOW_SECONDS * 1_000_000 * writer::VALUE_BYTES as u64).div_ceil(self.maxmemory());
            lines += &format!(
                "\nrdb-key-save-delay {micros}\nkey-load-delay {micros}\nrepl-timeout {}\nrepl-ping-replica-period 1",
                SLOW_SECONDS / 2
            );
        }
        lines
    }
}

/// Plays the scenes, and prints a table in Markdown.
pub fn run(args: &Args) -> Result<()> {
    let program = args.subject.tested();
    if args.scenes.iter().any(|name| name == BESIDE_VALKEY) {
        println!("| Server | Keys | Restart | Full sync |\n|---|--:|--:|--:|");
        time_alone("Larder", &program, args.maxmemory())?;
        time_alone("Valkey", &foreign::peer(Peer::Valkey91)?, args.maxmemory())?;
    }
    let chosen: Vec<_> = SCENES.iter().filter(|(name, _)| is_chosen(&args.scenes, name)).collect();
    if chosen.is_empty() {
        return Ok(());
    }
    let recipe = Recipe {
        features: Features::named(&[ONE_SHARD, INIT_FILES]),
        options: args.options(),
        // Each node has a zone of its own.
        zones: usize::MAX,
        patience: WAIT_MAX,
        ..Recipe::deployed(&program, "size")
    };
    crate::stage::play(recipe, |world| {
        println!("Filling three nodes of {} MB", args.megabytes);
        copies::fill(world)?;
        println!(
            "| Scene | Time | CPU time | Writes | Peak resident memory |\n|---|--:|--:|--:|--:|"
        );
        let mut gauges = Gauges::default();
        chosen.iter().try_for_each(|(name, scene)| {
            play(world, args, name, *scene, &mut gauges).context(*name)
        })
    })
}

fn play(
    world: &mut World,
    args: &Args,
    name: &str,
    scene: Scene,
    gauges: &mut Gauges,
) -> Result<()> {
    let stage = &*std::sync::Arc::clone(&world.stage);
    gauges.read(stage);
    let (begun, cpu_before) = (Instant::now(), gauges.cpu_time());
    let mut whole_scene = || scene(world, args).and_then(|()| world.heal().map(drop));
    let written = std::thread::scope(|scope| {
        let played = scope.spawn(|| match name {
            RESTORE => whole_scene().map(|()| 0),
            _ => writer::during(stage, whole_scene),
        });
        while !played.is_finished() {
            nap(50);
            gauges.read(stage);
        }
        played.join().ok().context("the scene panicked")?
    })?;
    let took = begun.elapsed().as_secs_f64();
    println!(
        "| {name} | {took:.1} s | {:.1} s | {:.1} MB/s | {} MB |",
        gauges.cpu_time().saturating_sub(cpu_before).as_secs_f64(),
        written as f64 / took / 1e6,
        gauges.peak >> 20
    );
    // The manual promises this for containers of at least 256 MiB.
    let allowed = (args.maxmemory() * 100 / 70).max(256 << 20);
    ensure!(gauges.peak <= allowed, "maxmemory is less than 70 % of the peak");
    copies::compare(world, args.maxmemory()).map(drop)
}

/// Runs `larder cluster`, with `--slow` under a timeout that its work outlasts.
fn operate(world: &mut World, args: &Args, command: &str, rest: &str) -> Result<()> {
    let timeout =
        if args.slow { format!(" --timeout {}", SLOW_SECONDS / 2) } else { String::new() };
    let line = format!("cluster {command} --yes{timeout} {} {rest}", world.address(HOME));
    let run = world.try_tool(line.trim_end())?;
    ensure!(run.is_success, "{line}:\n{}", run.output);
    Ok(())
}

/// How many full syncs each node has begun. INFO would forget them at a restart.
fn full_syncs(world: &World) -> Vec<(u16, usize)> {
    world.sites[HOME]
        .iter()
        .map(|it| (it.port, it.log().matches("Full resync from").count()))
        .collect()
}

fn crash(world: &mut World, args: &Args) -> Result<()> {
    for _ in 0..args.crashes {
        nap(2000);
        let shard = world.heal()?.remove(0);
        let before = full_syncs(world);
        world.kill(&[shard.primary])?;
        let heir = world.await_heir(&shard)?;
        let fork: u64 = world.info(heir, "replication")?.parse("second_repl_offset")?;
        world.start(&[shard.primary])?;
        world.heal()?;
        let log = world.node(heir)?.log();
        let refused = log
            .rsplit_once("cannot continue from offset ")
            .and_then(|it| it.1.split(' ').next()?.parse().ok());
        let has_diverged = refused.is_some_and(|offset: u64| offset >= fork);
        for (node, _) in full_syncs(world).into_iter().filter(|now| !before.contains(now)) {
            ensure!(
                node == shard.primary && has_diverged,
                "node {node} took a full sync after the crash of {}",
                shard.primary
            );
        }
        if has_diverged {
            println!("The old primary's AOF held writes that the new one lacks.");
        }
        copies::await_rewrites(world)?;
    }
    Ok(())
}

fn rolling_restart(world: &mut World, args: &Args) -> Result<()> {
    let before = full_syncs(world);
    operate(world, args, "restart", "")?;
    ensure!(full_syncs(world) == before, "a restart has caused a full sync");
    Ok(())
}

fn add_node(world: &mut World, args: &Args, is_replica: bool) -> Result<()> {
    let primary = address(primary(world)?);
    let role =
        if is_replica { format!("--replica-of {primary}") } else { "--replicas 0".to_owned() };
    let new = address(world.add_nodes(HOME, 1)?[0]);
    operate(world, args, "add", &format!("{new} {role}"))
}

fn rewrite(world: &mut World, _: &Args) -> Result<()> {
    let primary = primary(world)?;
    let mut client = world.stage.admin(primary)?;
    let before: u64 = client.try_field("aof_rewrites")?;
    // An automatic rewrite may have begun already.
    client.try_ask_any("BGREWRITEAOF")?;
    world.eventually("rewrite-does-not-end", |_| {
        ensure!(client.try_field::<u64>("aof_rewrites")? > before);
        Ok(())
    })
}

/// A backup under writes cannot be compared with anything, so this scene takes its own.
fn restore(world: &mut World, args: &Args) -> Result<()> {
    // A cache that is full to the last byte would have to evict some of the restored keys.
    copies::make_room(world, args.maxmemory())?;
    let before = copies::compare(world, args.maxmemory())?;
    operate(world, args, "backup", "quiet")?;
    operate(world, args, "restore", "quiet --replace")?;
    ensure!(copies::compare(world, args.maxmemory())? == before, "the restored data differs");
    Ok(())
}

/// Times a restart from a rewritten AOF, and a full sync, of one server without clients.
fn time_alone(name: &str, program: &str, bytes: u64) -> Result<()> {
    let setup = Setup::new(program)
        .config("appendonly yes\nauto-aof-rewrite-percentage 0\nrepl-diskless-sync-delay 0");
    let mut server = setup.try_start()?;
    writer::fill(&mut server.try_connect()?, bytes)?;
    server.try_ask("BGREWRITEAOF")?;
    patiently(|| copies::require_no_rewrite(&mut server.try_connect()?))?;
    let begun = Instant::now();
    server.signal("-TERM")?;
    server.start_again()?;
    let (restart, replica, begun) = (begun.elapsed(), setup.try_start()?, Instant::now());
    replica.try_ask(format!("REPLICAOF 127.0.0.1 {}", server.port))?;
    patiently(|| {
        ensure!(replica.try_ask("INFO replication")?.contains("link_status:up"), "no sync");
        Ok(())
    })?;
    println!(
        "| {name} | {} | {restart:.1?} | {:.1?} |",
        replica.try_ask("DBSIZE")?,
        begun.elapsed()
    );
    Ok(())
}

/// Repeats a check until it passes, for far longer than the kit would.
fn patiently(mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let mut patience = Patience::of(WAIT_MAX);
    loop {
        match check() {
            Err(_) if patience.nap(Duration::from_millis(50)) => {}
            result => return result,
        }
    }
}
