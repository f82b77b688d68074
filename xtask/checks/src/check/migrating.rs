//! `cargo xtask check migrating`: for each way of docs/migrate, a live application with a full cache moves to Larder and back by
//! the manual's own commands. They must succeed, and the application must have lost nothing by its own records.

mod manual;
mod shop;

use std::path::Path;
use std::process::Command;
use std::slice;

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Peer, Server, Setup, free_port};

use super::import::tool::Tool;
use crate::foreign;
use manual::{Manual, Shell};
use shop::Shop;

type Play = fn(&mut Scene<'_>) -> Result<()>;

const SCENES: [(&str, Peer, Play); 9] = [
    ("cache", Peer::Valkey91, cache),
    ("import", Peer::Redis88, |scene| import(scene, 0)),
    ("import-cluster", Peer::Valkey91, |scene| import(scene, 2)),
    ("managed", Peer::Valkey91, managed),
    ("replica", Peer::Valkey91, replica),
    ("cluster", Peer::Valkey91, cluster),
    ("program", Peer::Valkey91, |scene| program(scene, "no")),
    ("program-aof", Peer::Valkey91, |scene| program(scene, "yes")),
    ("program-redis", Peer::Redis88, |scene| program(scene, "yes")),
];
/// The old server's `maxmemory`. As the manual advises, a target has a third more than its source.
const OLD_MB: u64 = 24;
const NEW_MB: u64 = 32;
const LOWERED_MB: u64 = 18;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Prints the output of the commands.
    #[arg(long)]
    verbose: bool,
    /// The scenes; by default all.
    #[arg(value_parser = SCENES.map(|(name, ..)| name))]
    scenes: Vec<String>,
}

struct Scene<'a> {
    shell: Shell<'a>,
    larder: String,
    peer: String,
}

/// Plays the scenes that the arguments name, or all.
pub fn run(args: &Args) -> Result<()> {
    let manual = Manual::read()?;
    for (name, peer, play) in SCENES {
        if !args.scenes.is_empty() && !args.scenes.iter().any(|it| it == name) {
            continue;
        }
        let (larder, mut shell) = (args.subject.tested(), manual.shell(name, args.verbose));
        let client = Path::new(&foreign::peer(Peer::Valkey91)?).with_file_name("valkey-cli");
        shell.replace("larder ", format!("'{larder}' "));
        shell.replace("redis-cli ", format!("'{}' -e ", client.display()));
        shell.replace("3gb", format!("{LOWERED_MB}mb"));
        play(&mut Scene { shell, larder, peer: foreign::peer(peer)? }).context(name)?;
        println!("{name}: passed");
    }
    if args.scenes.is_empty() { manual.require_all_used() } else { Ok(()) }
}

fn setup(program: &str, megabytes: u64) -> Setup {
    Setup::new(program).config(&format!(
        "maxmemory {megabytes}mb\nmaxmemory-policy volatile-ttl\nmaxmemory-samples 64\nrepl-diskless-sync-delay 0\nrepl-backlog-size 1mb"
    ))
}

/// With 0 shards, it is no cluster.
fn start(setup: &Setup, shards: usize) -> Result<Vec<Server>> {
    Ok(match shards {
        0 => vec![setup.try_start()?],
        _ => setup.cluster(shards, 0).try_start()?.nodes,
    })
}

impl Scene<'_> {
    fn name(&mut self, name: &str, server: &Server) {
        self.shell.replace(&format!("{name}:6379"), server.address());
        self.shell.replace(&format!("{name} 6379"), format!("127.0.0.1 {}", server.port));
        self.shell.replace(&format!("-h {name} "), format!("-p {} ", server.port));
    }

    fn start_sides(&mut self, old: &Setup, shards: usize) -> Result<[Vec<Server>; 2]> {
        let (old, new) = (start(old, shards)?, start(&setup(&self.larder, NEW_MB), shards)?);
        self.name("OLD", &old[0]);
        self.name("NEW", &new[0]);
        Ok([old, new])
    }

    /// The steps of a switch without loss.
    fn follow(&self, block: &str, shop: &mut Shop, source: &Server, target: &Server) -> Result<()> {
        let mut tool = Tool::run(self.shell.command(block)?, &self.shell.folder)?;
        tool.wait_unless("The copy is complete", || shop.work().map(|()| false))?;
        (0..20).try_for_each(|_| shop.work())?;
        // A stall of the application may have looked like the end of its writes.
        tool.skip_output()?;
        shop.work()?;
        tool.wait_unless("Safe to switch", || shop.idle().map(|()| false))?;
        self.shell.run("compare")?;
        let copied = shop.switch_to(target)?;
        // The source is read last, because it may still evict pages, which the target then loses too.
        ensure!(copied.is_superset(&shop.switch_to(source)?), "pages are missing");
        shop.connect(target);
        (0..20).try_for_each(|_| shop.work())?;
        self.shell.show(&tool.interrupt()?);
        shop.switch_to(target).map(drop)
    }

    fn lower_maxmemory(&mut self, nodes: &[Server], shop: &mut Shop) -> Result<()> {
        for node in nodes.iter().rev() {
            self.shell.replace("-h NEW ", format!("-p {} ", node.port));
            self.shell.run("lower")?;
        }
        shop.fill(nodes)
    }

    fn import_and_return(&mut self, block: &str, old: &[Server], new: &[Server]) -> Result<()> {
        let mut shop = Shop::open(old)?;
        self.follow(block, &mut shop, &old[0], &new[0])?;
        shop.fill(new)?;
        self.lower_maxmemory(new, &mut shop)?;
        self.follow("back", &mut shop, &new[0], &old[0]).context("the way back")
    }
}

/// The short path promises a warm cache, and not the latest writes.
fn cache(scene: &mut Scene<'_>) -> Result<()> {
    let [old, new] = scene.start_sides(&setup(&scene.peer, OLD_MB), 0)?;
    old[0].try_ask("ACL SETUSER shop on >word ~* +@all")?;
    let mut shop = Shop::open(&old)?;
    let before = shop.cached_pages()?;
    scene.shell.run_while("cache", 3, || shop.work())?;
    new[0].try_ask("AUTH shop word")?;
    let lasting = &before & &shop.cached_pages()?;
    shop.connect(&new[0]);
    ensure!(shop.cached_pages()?.is_superset(&lasting), "pages are missing");
    Ok(())
}

fn import(scene: &mut Scene<'_>, shards: usize) -> Result<()> {
    let [old, new] = scene.start_sides(&setup(&scene.peer, OLD_MB), shards)?;
    scene.import_and_return("import", &old, &new)
}

/// A server with TLS, and without the commands that services take away.
fn managed(scene: &mut Scene<'_>) -> Result<()> {
    let (tls, port) = (scene.shell.folder.path("tls"), free_port());
    let made = Command::new(&scene.larder).arg("tls-init").arg(&tls).output()?;
    ensure!(made.status.success(), "tls-init fails");
    let mut old = setup(&scene.peer, OLD_MB)
        .option("tls-port", port)
        .option("tls-auth-clients", "no")
        .option("tls-cert-file", tls.join("server.crt").display())
        .option("tls-key-file", tls.join("server.key").display());
    for name in ["PSYNC", "SYNC", "CONFIG", "MIGRATE"] {
        old = old.args(&["--rename-command", name, ""]);
    }
    let [old, new] = scene.start_sides(&old, 0)?;
    for url in ["redis://OLD:6379", "rediss://OLD:6379"] {
        scene.shell.replace(url, format!("rediss://localhost:{port}"));
    }
    scene.import_and_return("managed", &old, &new)
}

fn replica(scene: &mut Scene<'_>) -> Result<()> {
    let [old, new] = scene.start_sides(&setup(&scene.peer, OLD_MB), 0)?;
    let mut shop = Shop::open(&old)?;
    scene.shell.run_while("replicate", 0, || shop.work())?;
    for (block, from, to) in [("failover", &old[0], &new[0]), ("failback", &new[0], &old[0])] {
        shop.fill(slice::from_ref(from))?;
        servers::wait_for(to, "INFO replication", "master_link_status:up")?;
        servers::wait_for(from, "INFO replication", "state=online")?;
        shop.work()?;
        scene.shell.run(block)?;
        servers::wait_for(to, "INFO replication", "role:master")?;
        shop.switch_to(to).context(block)?;
    }
    shop.work()
}

fn cluster(scene: &mut Scene<'_>) -> Result<()> {
    let mut nodes = start(&setup(&scene.peer, OLD_MB), 3)?;
    let mut shop = Shop::open(&nodes)?;
    for (next, is_return) in
        [(setup(&scene.larder, NEW_MB), false), (setup(&scene.peer, OLD_MB), true)]
    {
        if is_return {
            scene.lower_maxmemory(&nodes, &mut shop)?;
        }
        let next = next.cluster_enabled();
        let added = nodes.iter().map(|_| next.try_start()).collect::<Result<Vec<_>, _>>()?;
        for (number, (old, new)) in (1..).zip(nodes.iter().zip(&added)) {
            scene.name(&format!("OLD{number}"), old);
            scene.name(&format!("NEW{number}"), new);
        }
        scene.shell.run_while("add", 0, || shop.work())?;
        shop.connect(&added[0]);
        scene.shell.run_while("remove", 0, || shop.work())?;
        nodes = added;
        shop.switch_to(&nodes[0])?;
    }
    Ok(())
}

fn program(scene: &mut Scene<'_>, appendonly: &str) -> Result<()> {
    let lines = format!("save 3600 1\nappendonly {appendonly}");
    let mut old = setup(&scene.peer, OLD_MB).config(&lines).try_start()?;
    scene.name("OLD", &old);
    scene.shell.replace("sudo -u redis ", "");
    scene.shell.replace("/etc/redis/redis.conf", old.path("server.conf").display());
    scene.shell.replace("/var/lib/redis/dump.rdb", old.path("dump.rdb").display());
    let mut shop = Shop::open(slice::from_ref(&old))?;
    old.try_ask("SAVE")?;
    scene.shell.run("check")?;
    scene.shell.run("shutdown")?;
    old.wait()?;

    let mut new = Server::start(scene.shell.command("start")?, old.port)?;
    shop.switch_to(&new)?;
    if appendonly == "yes" {
        new.try_ask("BGREWRITEAOF")?;
        servers::wait_for(&new, "INFO persistence", "aof_rewrite_in_progress:0")?;
    }
    shop.fill(slice::from_ref(&new))?;
    scene.shell.run("shutdown")?;
    new.wait()?;
    old.start_again().with_context(|| servers::end_of_log(&old, 10))?;
    shop.switch_to(&old).map(drop)
}
