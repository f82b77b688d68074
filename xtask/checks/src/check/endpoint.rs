//! `cargo xtask check endpoint`: four client libraries with default settings work through HAProxy and through the Sentinel
//! port, while a cluster is restarted, grown and shrunk, and while its primaries crash. It prints what each library saw.

mod application;

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_checks::Subject;
use larder_testing::Client;

use self::application::{Application, Impact, LIBRARIES, Route};
use crate::stage::features::{FOLLOW_PRIMARY, Features, THREE_SHARDS};
use crate::stage::recipe::{self, Recipe};
use crate::stage::shared::{HOME, Port};
use crate::stage::world::{Shard, World, address, addresses};

/// Gives an application its next number: as the value that it caches, as a job and as a message. It is repeated after an error.
const FEED: &str = "local n = redis.call('INCR', KEYS[1]) redis.call('RPUSH', KEYS[2], n) redis.call('PUBLISH', KEYS[1], n)";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// How many nodes are restarted in turn.
    #[arg(long, default_value_t = 6)]
    restarts: usize,
    /// How often a primary is killed.
    #[arg(long, default_value_t = 20)]
    crashes: usize,
    /// The pause of each client between two rounds of requests, in milliseconds.
    #[arg(long, default_value_t = 10)]
    pause_ms: u64,
    /// How the clients find the cluster.
    #[arg(long, value_delimiter = ',', default_value = "haproxy,sentinel")]
    routes: Vec<Route>,
}

/// Runs it.
pub fn run(args: &Args) -> Result<()> {
    let sentinel = if args.routes.contains(&Route::Sentinel) { "" } else { "\nsentinel-port 0" };
    let recipe = Recipe {
        // The libraries keep their defaults, which have neither TLS nor a login. So do the nodes' timeouts.
        features: Features::named(&[THREE_SHARDS, FOLLOW_PRIMARY]),
        route: recipe::Route::Haproxy,
        options: format!("cluster-node-timeout 15000{sentinel}"),
        zones: 0,
        ..Recipe::deployed(&args.subject.tested(), "endpoint")
    };
    crate::stage::play(recipe, |world| {
        let mut applications = Vec::new();
        for route in &args.routes {
            for library in LIBRARIES {
                applications.push(Application::start(world, library, *route, args.pause_ms)?);
            }
        }
        let names: Vec<String> = applications.iter().map(|it| it.name.clone()).collect();
        let (port, ends) = (world.stage.entrance, AtomicBool::new(false));
        let played = std::thread::scope(|scope| {
            scope.spawn(|| feed(port, &names, Duration::from_millis(args.pause_ms), &ends));
            let played = play(world, &mut applications, args);
            ends.store(true, Ordering::Release);
            played
        });
        applications.iter().for_each(Application::report);
        played
    })
}

fn play(world: &mut World, applications: &mut [Application], args: &Args) -> Result<()> {
    audit(world, applications, "the start", Impact::default())?;
    for node in world.ports(HOME).into_iter().cycle().take(args.restarts) {
        let impact = Impact { clients: clients_of(world, &[node])?, crashed_slots: None };
        world.shut_down(node)?;
        world.start(&[node])?;
        audit(world, applications, &format!("the restart of node {node}"), impact)?;
    }
    grow(world)?;
    audit(world, applications, "growing", Impact::default())?;
    // The Sentinel port sends its clients to the owner of slot 0.
    let leaving = shard_of(world, 0)?.0.nodes();
    let impact = Impact { clients: clients_of(world, &leaving)?, crashed_slots: None };
    shrink(world, &leaving)?;
    audit(world, applications, "shrinking", impact)?;
    for (number, slot) in (1..=args.crashes).zip([0, 8000, 16000].into_iter().cycle()) {
        let (shard, slots) = shard_of(world, slot)?;
        let impact =
            Impact { clients: clients_of(world, &[shard.primary])?, crashed_slots: Some(slots) };
        applications.iter_mut().try_for_each(Application::note_kill_begins)?;
        world.kill(&[shard.primary])?;
        applications.iter_mut().try_for_each(Application::note_kill_ended)?;
        world.await_heir(&shard)?;
        world.start(&[shard.primary])?;
        audit(world, applications, &format!("crash {number}"), impact)?;
    }
    Ok(())
}

/// Returns when the former primaries have closed their clients, so that HAProxy spreads them over all shards.
fn grow(world: &mut World) -> Result<()> {
    let connect = |shard: &Shard| Client::try_to(Port::Forwarding.of(shard.primary));
    let mut idle = world.heal()?.iter().map(connect).collect::<Result<Vec<_>, _>>()?;
    let new = addresses(&world.add_nodes(HOME, 2)?, " ");
    world.tool(&format!("cluster add {} {new}", world.address(HOME)))?;
    ensure!(idle.iter_mut().all(Client::is_closed), "a primary has kept its clients");
    Ok(())
}

/// The removed nodes keep running until they have closed their clients.
fn shrink(world: &mut World, leaving: &[u16]) -> Result<()> {
    let stays = world.ports(HOME).into_iter().find(|port| !leaving.contains(port));
    let seed = address(stays.context("no node stays")?);
    world.tool(&format!("cluster remove {seed} {}", addresses(leaving, " ")))?;
    world.eventually("removed-node-keeps-clients", |world| {
        let clients = clients_of(world, leaving)?;
        ensure!(clients.is_empty(), "{clients:?}");
        Ok(())
    })?;
    leaving.iter().for_each(|port| world.discard(*port));
    Ok(())
}

/// The names of the applications' connections to the forwarding ports of these nodes.
fn clients_of(world: &World, nodes: &[u16]) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for node in nodes {
        let list = world.ask(*node, "CLIENT LIST")?.text();
        let local = format!("laddr={} ", address(Port::Forwarding.of(*node)));
        let fields =
            list.lines().filter(|line| line.contains(&local)).flat_map(|line| line.split(' '));
        let given = fields.filter_map(|it| it.strip_prefix("name="));
        names.extend(given.filter(|name| !name.is_empty()).map(str::to_owned));
    }
    Ok(names)
}

/// The shard that owns a slot, and all its slots.
fn shard_of(world: &mut World, slot: i64) -> Result<(Shard, Vec<RangeInclusive<i64>>)> {
    let with_slots = |world: &World, shard: Shard| {
        let ranges = world.ask(shard.primary, "CLUSTER SLOTS").ok()?;
        let own = ranges.array().iter().filter(|it| it[2][1].number::<u16>() == shard.primary);
        let slots: Vec<_> = own.map(|it| it[0].integer()..=it[1].integer()).collect();
        slots.iter().any(|range| range.contains(&slot)).then_some((shard, slots))
    };
    world
        .heal()?
        .into_iter()
        .find_map(|shard| with_slots(world, shard))
        .context("the slot has no owner")
}

fn audit(
    world: &mut World,
    applications: &mut [Application],
    event: &str,
    impact: Impact,
) -> Result<()> {
    world.heal().with_context(|| format!("after {event}"))?;
    for application in applications {
        let mut client = world.eventually("not-served", |world| {
            let mut client = Client::try_to(world.stage.entrance)?;
            Ok(client.try_ask("DBSIZE").map(|_| client)?)
        })?;
        let audited = application.audit(&mut client, &impact);
        audited.with_context(|| format!("{} after {event}", application.name))?;
    }
    println!("passed: {event}");
    Ok(())
}

fn feed(port: u16, names: &[String], pause: Duration, ends: &AtomicBool) {
    let call = |name: &String| format!("EVAL \"{FEED}\" 2 {name} {{{name}}}jobs");
    let mut connection = None;
    while !ends.load(Ordering::Acquire) {
        connection = connection.or_else(|| Client::try_to(port).ok());
        connection.take_if(|client| client.try_pipeline_any(names.iter().map(call)).is_err());
        std::thread::sleep(pause);
    }
}
