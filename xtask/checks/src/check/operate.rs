//! The life of a cluster, with one `larder cluster` command for each job: form six nodes, grow to ten, shrink to six, restart,
//! change the password, back up, and restore into four shards. Clients check every reply meanwhile.

mod clients;

use anyhow::{Context, Result, ensure};
use larder_checks::Subject;
use larder_testing::Peer;

use self::clients::{FixedKeys, LIBRARY, Undisturbed};
use crate::foreign;
use crate::stage::events::cluster;
use crate::stage::features::{Features, ONE_PASSWORD, THREE_SHARDS, VOTES};
use crate::stage::ledger::Keeps;
use crate::stage::recipe::{Recipe, Route};
use crate::stage::round::{Actor, Round};
use crate::stage::shared::{HOME, Port};
use crate::stage::world::{World, address, addresses};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of clusters, each with the next seed.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// The number of keys.
    #[arg(long, default_value_t = 50_000)]
    keys: usize,
    /// Kill each command once, and run it again.
    #[arg(long)]
    kills: bool,
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Make every other node a Valkey.
    #[arg(long)]
    mixed: bool,
    /// A further program for the nodes.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    peer: Vec<String>,
}

/// Runs it.
pub fn run(args: &Args) -> Result<()> {
    let mut peers = args.peer.clone();
    if args.mixed {
        peers.push(foreign::peer(Peer::Valkey91)?);
    }
    for seed in (args.seed..).take(args.rounds) {
        let mut recipe = Recipe {
            // No node fails, so a failover would only mean that the machine is busy.
            options: "cluster-node-timeout 5000".to_owned(),
            kills_tools: args.kills,
            seed,
            ..Recipe::deployed(&args.subject.tested(), "operate")
        };
        recipe.servers.extend_from_slice(&peers);
        if !peers.is_empty() {
            // Keepers, the proxy and the files of `init` need Larder on every node.
            recipe.features = Features::named(&[THREE_SHARDS, VOTES, ONE_PASSWORD]);
            recipe.route = Route::Direct;
        }
        crate::stage::play(recipe, |world| life(world, args.keys))
            .with_context(|| format!("with --seed {seed}"))?;
    }
    Ok(())
}

fn life(world: &mut World, keys: usize) -> Result<()> {
    require_healthy(world, "6 nodes, 3 shards")?;
    for shard in world.heal()? {
        world.stage.admin(shard.primary)?.try_ask(["FUNCTION", "LOAD", LIBRARY])?;
    }
    let client = Box::new(FixedKeys::write(&world.stage, keys)?);
    let mut actors = vec![Actor { name: "fixed-keys", client, ports: vec![Port::Usual] }];
    actors.push(Undisturbed::actor("cluster-client", Port::Usual));
    if world.recipe.route == Route::Proxy {
        actors.push(Undisturbed::actor("proxied-client", Port::Entrance));
    }
    let mut round = Round::new(actors);
    round.phase(world, "add", grow)?;
    round.phase(world, "remove", shrink)?;
    round.phase(world, "restart", restart)?;
    round.phase(world, "rotate-password", rotate_password)?;

    let backup = format!("cluster backup {} backup", world.address(HOME));
    round.work(world, "backup", false, |world| world.tool(&backup).map(drop))?;
    let before = world.settle()?;
    world.recipe.servers.truncate(1);
    world.form_cluster(4, 0)?;
    world.tool(&format!("cluster restore {} backup", world.address(HOME)))?;
    let stray = world.settle()?.into_keys().find(|key| !before.contains_key(key));
    ensure!(stray.is_none(), "the restored cluster has the key {stray:?}");
    // The clients went on writing after the backup had begun.
    world.weaken(Keeps::Settled);
    round.audit(world)
}

fn grow(world: &mut World) -> Result<()> {
    let seed = world.address(HOME);
    let new = addresses(&world.add_nodes(HOME, 4)?, " ");
    world.tool(&format!("cluster add {seed} {new}"))?;
    world.publish();
    require_healthy(world, "10 nodes, 5 shards")
}

/// Any two nodes of each zone stay, whatever their roles are.
fn shrink(world: &mut World) -> Result<()> {
    let mut old = Vec::new();
    for zone in 0..world.recipe.zones {
        let members = world.sites[HOME].iter().filter(|node| node.zone == Some(zone));
        let mut members: Vec<u16> = members.map(|node| node.port).collect();
        while members.len() > 2 {
            old.push(members.remove(world.rng.below_usize(members.len())));
        }
    }
    let seed = address(world.ports(HOME)[0]);
    world.tool(&format!("cluster remove {seed} {}", addresses(&old, " ")))?;
    old.into_iter().for_each(|port| world.discard(port));
    require_healthy(world, "6 nodes, 3 shards")
}

fn restart(world: &mut World) -> Result<()> {
    let before = world.stage.state().processes.len();
    cluster::restart(world)?;
    let restarts = world.stage.state().processes.len() - before;
    // A kill after the last restart leaves no trace of the first run, so the second may restart all nodes again.
    let is_repeated = world.recipe.kills_tools && restarts == 12;
    ensure!(restarts == 6 || is_repeated, "{restarts} restarts of six nodes");
    require_healthy(world, "6 nodes, 3 shards")
}

fn rotate_password(world: &mut World) -> Result<()> {
    let old = world.stage.state().app_password.clone();
    cluster::rotate_password_around(world, await_new_logins)?;
    // Among other servers the tool rewrites the configuration files, and otherwise it changes the settings.
    let is_mixed = world.sites[HOME].iter().any(|node| !node.is_larder());
    let file = if is_mixed { "larder.conf" } else { "settings.larder" };
    for node in &world.sites[HOME] {
        let saved = std::fs::read(node.folder.join(file))?;
        let has_old = String::from_utf8_lossy(&saved).contains(&old);
        ensure!(!has_old, "node {} has saved the old password", node.port);
    }
    require_healthy(world, "6 nodes, 3 shards")
}

/// Waits until no connection holds the old password.
fn await_new_logins(world: &mut World) -> Result<()> {
    let (user, password) = (world.stage.app_user, world.stage.state().app_password.clone());
    world.eventually("old-password-held", |world| {
        for node in world.sites[HOME].iter().filter(|node| node.is_larder()) {
            let holders = world.ask(node.port, &format!("CLIENT HOLDERS {user} >{password}"))?;
            // An open connection has this age.
            ensure!(!holders.texts().contains(&"-1".to_owned()), "node {}: {holders}", node.port);
        }
        Ok(())
    })
}

fn require_healthy(world: &mut World, size: &str) -> Result<()> {
    let run = world.try_tool(&format!("cluster status localhost:{}", world.ports(HOME)[0]))?;
    // Other servers may have no zones, and the planner then cannot keep the rest apart.
    let is_fine =
        run.is_success || world.recipe.servers.len() > 1 && run.output.contains("at risk");
    ensure!(
        is_fine && run.output.contains(size),
        "not a healthy cluster of {size}:\n{}",
        run.output
    );
    Ok(())
}
