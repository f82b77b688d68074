//! `cargo xtask check upgrade`: a cluster, a no-loss cluster, two regions and the recommended set-up of the previous release are upgraded
//! node by node while checking clients write, and then go back.
//! Every handover is planned, so no mode may lose or double an acknowledged write.

mod clients;
mod databases;
mod features;
mod recommended;

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_base::release::Release;
use larder_checks::{Subject, is_chosen};

use crate::foreign;
use crate::stage::features::{AOF_EVERYSEC, Features, NO_LOSS, REGIONS, THREE_SHARDS};
use crate::stage::recipe::{Recipe, Route};
use crate::stage::round::Round;
use crate::stage::shared::{ABROAD, HOME, Port};
use crate::stage::world::{Shard, World};
use features::Stored;

/// The commit of [`Release::OLDEST_PEER`].
pub const PREVIOUS_COMMIT: &str = "4ae40376fd74045e527ab00e91a39ffacfa429a1";

/// Each with its shards and its features. Without an AOF, nodes restart from their snapshots.
const DEPLOYMENTS: [(&str, usize, &[&str]); 3] =
    [("cluster", 3, &[]), ("no-loss", 2, &[NO_LOSS, AOF_EVERYSEC]), ("regions", 2, &[REGIONS])];
/// A busy machine must not cause a failover that was not planned.
const OPTIONS: &str = "workers 1\nsave 3600 1\ncluster-databases 2\ncluster-node-timeout 20000";

/// The deployment on the files of `larder init`.
const PROFILE: &str = "profile";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// A program of the previous release. By default, it is built from the Git history once.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute, env = "LARDER_UPGRADE_FROM")]
    from: Option<String>,
    /// Only builds that release.
    #[arg(long)]
    build_only: bool,
    /// The deployments to upgrade; all by default.
    #[arg(value_parser = [DEPLOYMENTS.map(|(name, ..)| name).as_slice(), &[PROFILE]].concat())]
    deployments: Vec<String>,
}

/// Upgrades the deployments that the arguments name, or all.
pub fn run(args: &Args) -> Result<()> {
    let new = args.subject.tested();
    let old = args.from.clone().map_or_else(|| build_release(PREVIOUS_COMMIT), Ok)?;
    let version = Command::new(&old).arg("--version").output().with_context(|| old.clone())?.stdout;
    let (version, wanted) = (String::from_utf8_lossy(&version), Release::OLDEST_PEER);
    ensure!(
        version.split([' ', '=']).any(|word| word.starts_with(&format!("{wanted}."))),
        "{old} is {}, not {wanted}",
        version.trim()
    );
    if args.build_only {
        return Ok(());
    }
    for (name, shards, features) in DEPLOYMENTS {
        if is_chosen(&args.deployments, name) {
            crate::stage::play(recipe(&old, shards, features), |world| upgrade(world, &old, &new))
                .with_context(|| format!("upgrading: {name}"))?;
            println!("{name}: no write is lost or doubled");
        }
    }
    if is_chosen(&args.deployments, "regions") {
        mixed_groups(&old, &new).context("creating a group of both releases")?;
        println!("regions: new groups of both releases share documents");
    }
    if is_chosen(&args.deployments, PROFILE) {
        let summary = recommended::upgrade(&old, &new).context("upgrading: profile")?;
        println!("{PROFILE}: {summary}");
    }
    Ok(())
}

fn recipe(program: &str, shards: usize, features: &[&str]) -> Recipe {
    Recipe {
        features: Features::named(&[features, &[THREE_SHARDS]].concat()),
        shape: Some((shards, 1)),
        route: Route::Direct,
        options: OPTIONS.to_owned(),
        ..Recipe::deployed(program, "upgrade")
    }
}

/// The second region is a primary with a replica and an AOF.
fn add_region(world: &mut World, program: &str) -> Result<()> {
    world.recipe.servers = vec![program.to_owned()];
    world.recipe.options += "\nappendonly yes";
    world.form_lone(ABROAD, 1)?;
    let (home, abroad) = (world.address(HOME), world.address(ABROAD));
    world.tool(&format!("geo create --shared s: --invalidate p: home={home} abroad={abroad}"))?;
    await_links(world)
}

fn await_links(world: &mut World) -> Result<()> {
    let status = format!("geo status {}", world.address(HOME));
    world.eventually("link-stays-down", |world| run_tool(world, &status))
}

/// Runs a command line as it is.
fn run_tool(world: &mut World, line: &str) -> Result<()> {
    let run = world.try_tool(line)?;
    ensure!(run.is_success, "larder {line}:\n{}", run.output);
    Ok(())
}

/// Creates a group while one region is on each release, with either tool and with either release in the cluster.
fn mixed_groups(old: &str, new: &str) -> Result<()> {
    for (tool, [first, second]) in [(old, [old, new]), (old, [new, old]), (new, [old, new])] {
        crate::stage::play(recipe(first, 2, &[REGIONS]), |world| {
            tool.clone_into(&mut world.recipe.subject);
            add_region(world, second)?;
            for port in [world.ports(HOME), world.ports(ABROAD)].concat() {
                world.eventually("old-rules", |world| {
                    ensure!(world.info(port, "regions")?.has("region_rules", "3"), "node {port}");
                    Ok(())
                })?;
            }
            let ask = |world: &World, site, line: &str| {
                Ok(world.stage.admin_at(world.ports(site)[0], Port::Forwarding)?.try_ask(line)?)
            };
            // Only the newer rules share documents.
            for (from, to, key) in [(HOME, ABROAD, "s:there"), (ABROAD, HOME, "s:back")] {
                ask(world, from, &format!("JSON.SET {key} $ []"))?;
                let append = format!("JSON.ARRAPPEND {key} $ 1");
                world.eventually("not-shared", |world| ask(world, to, &append))?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Each shard runs under load in all mixes: an old primary with a new replica, then a new primary with an old replica.
/// The sites are upgraded one after the other, so old and new regions meet too.
fn upgrade(world: &mut World, old: &str, new: &str) -> Result<()> {
    let has_regions = world.features.has(REGIONS);
    if has_regions {
        add_region(world, old)?;
    }
    let mut round = Round::new(clients::actors(world)?);
    // Every handover is planned, so a stall excuses no loss.
    round.has_excused = true;
    let sites = (0..world.sites.len()).map(|site| Stored::create(world, site));
    let mut sites = sites.collect::<Result<Vec<_>>>()?;
    for (direction, program) in [("up", new), ("back", old)] {
        program.clone_into(&mut world.recipe.subject);
        for (site, stored) in sites.iter_mut().enumerate() {
            for Shard { primary, replicas } in world.shards(site)? {
                let replica = replicas[0];
                let steps: [(_, Step, _); 3] = [
                    ("restart", restart, replica),
                    ("hand over to", hand_over, replica),
                    ("restart", restart, primary),
                ];
                for (name, step, node) in steps {
                    round.phase(world, &format!("{direction}: {name} {node}"), |world| {
                        step(world, site, node)?;
                        world.eventually("does-not-heal", |world| world.shards(site))?;
                        if has_regions {
                            databases::check_apart(world)?;
                        }
                        stored.exercise(world)
                    })?;
                }
            }
        }
    }
    if has_regions { await_links(world) } else { Ok(()) }
}

/// What an operator does to a replica of a site.
type Step = fn(&mut World, usize, u16) -> Result<()>;

/// Shuts it down, and starts the tools' program on its files.
fn restart(world: &mut World, _site: usize, replica: u16) -> Result<()> {
    world.shut_down(replica)?;
    world.node(replica)?.program = world.recipe.subject.clone();
    world.start(&[replica])
}

/// Makes it the primary by a planned failover.
fn hand_over(world: &mut World, site: usize, replica: u16) -> Result<()> {
    let primary = world.info(replica, "replication")?.parse("master_port")?;
    let (node, command) = match world.is_cluster(site) {
        true => (replica, "CLUSTER FAILOVER"),
        false => (primary, "FAILOVER"),
    };
    world.ask(node, command)?;
    let mut asked = Instant::now();
    world.eventually("no-failover", |world| {
        let is_primary = |port| world.info(port, "replication").map(|it| it.has("role", "master"));
        // A cluster gives a failover up after five seconds, which can pass on a busy machine.
        if node == replica && asked.elapsed() > Duration::from_secs(10) && !is_primary(replica)? {
            asked = Instant::now();
            world.ask(node, command)?;
        }
        ensure!(is_primary(replica)? && !is_primary(primary)?, "{replica} does not take over");
        Ok(())
    })?;
    if world.is_cluster(site) { Ok(()) } else { world.appoint(replica) }
}

/// Builds a release from the repository's history, unless an earlier run has. A commit never changes, so its program is kept in the
/// user's cache folder, where it outlasts `cargo clean` and serves all clones.
pub fn build_release(commit: &str) -> Result<String> {
    let cache = std::env::var_os("XDG_CACHE_HOME").filter(|it| !it.is_empty()).map(PathBuf::from);
    let cache = cache.or_else(|| Some(std::env::home_dir()?.join(".cache")));
    let folder = cache.context("set XDG_CACHE_HOME or HOME")?.join("larder/releases").join(commit);
    let program = folder.join("larder").display().to_string();
    if folder.join("larder").exists() {
        return Ok(program);
    }
    let (source, archive) = (folder.join("source"), folder.join("source.tar"));
    std::fs::create_dir_all(&source)?;
    let mut git = Command::new("git");
    git.current_dir(foreign::root()).args(["archive", "--output"]).arg(&archive).arg(commit);
    ensure!(
        git.status().context("git does not start")?.success(),
        "this clone lacks the commit {commit}: run `git fetch --unshallow`, or pass --from PROGRAM"
    );
    foreign::run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&source))?;
    let build = ["build", "--release", "--locked", "--target-dir", "target"];
    foreign::run(Command::new("cargo").current_dir(&source).args(build))?;
    std::fs::rename(source.join("target/release/larder"), &program)?;
    std::fs::remove_dir_all(source)?;
    std::fs::remove_file(archive)?;
    Ok(program)
}
