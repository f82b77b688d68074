//! The steps of a disaster, and the stage on which they are played. Nodes are named by their numbers.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::servers;
use larder_testing::{Server, Setup};

use crate::foreign;
use crate::stage::features::{AOF_EVERYSEC, Features, LONE, ONE_PASSWORD, THREE_SHARDS, VOTES};
use crate::stage::node::Node;
use crate::stage::recipe::{Recipe, Route};
use crate::stage::shared::{HOME, Port};
use crate::stage::world::World;

const NEW_PASSWORD: &str = "after-the-rotation";
/// Its slot, 3300, belongs to the first shard.
const KEY: &str = "b";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// So many shards, with so many replicas each. The primaries vote, so the same commands of Redis repair both products.
    Cluster(usize, usize),
    /// The same with keepers in Larder.
    Keepers(usize, usize),
    /// A primary and a replica.
    Pair,
    /// The same with three Sentinels.
    Watched,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Kill(&'static [usize]),
    Start(&'static [usize]),
    /// The node's folder is lost.
    Wipe(usize),
    /// The node's folder is replaced by a copy from before the last change of users.
    Rewind(usize),
    /// The node gets another port.
    Move(usize),
    /// One more node starts.
    Join,
    /// The administrator repeats a command until the node accepts it. `@N` is the port of node N, and `#N` its first ID.
    Send(usize, &'static str),
    /// The one command with which the last node of a cluster takes over.
    Override(usize),
    /// Waits until the replica's link is up, and all primaries know it.
    Synced(usize),
    /// The administrator's password changes on this node and in the Sentinels, and for Valkey in all files.
    Rotate(usize),
    /// Waits until the application can read there.
    Reads(usize),
    /// Waits until the application can write there.
    Writes(usize),
}

struct Site<'w> {
    world: &'w mut World,
    is_larder: bool,
    ports: Vec<u16>,
    /// Empty outside a cluster.
    ids: Vec<String>,
    /// The administrator's password, as the nodes' files have it.
    password_in_files: String,
    sentinels: Vec<Server>,
}

/// Plays the steps on nodes of `server`, which is one of the other two programs, and returns the time that they took.
pub fn play(
    server: &str,
    [larder, valkey]: [&str; 2],
    shape: Shape,
    steps: &[Step],
) -> Result<Duration> {
    let is_larder = server == larder;
    let (topology, size): (&[&str], _) = match shape {
        Shape::Keepers(shards, replicas) if is_larder => {
            (&[THREE_SHARDS], Some((shards, replicas)))
        }
        Shape::Keepers(shards, replicas) | Shape::Cluster(shards, replicas) => {
            (&[THREE_SHARDS, VOTES], Some((shards, replicas)))
        }
        Shape::Pair | Shape::Watched => (&[LONE], None),
    };
    let user = if is_larder { "leaver on >word" } else { "shop on >basket" };
    let recipe = Recipe {
        features: Features::named(&[topology, &[ONE_PASSWORD, AOF_EVERYSEC]].concat()),
        shape: size,
        route: Route::Direct,
        options: format!("user {user} ~* +@all"),
        servers: vec![server.to_owned()],
        ..Recipe::deployed(larder, "disaster")
    };
    let mut took = Duration::ZERO;
    crate::stage::play(recipe, |world| {
        let mut site = Site::new(world, is_larder)?;
        site.change_users()?;
        if shape == Shape::Watched {
            site.start_sentinels(valkey)?;
        }
        let begun = Instant::now();
        steps.iter().try_for_each(|step| site.take(*step).with_context(|| format!("{step:?}")))?;
        took = begun.elapsed();
        Ok(())
    })?;
    Ok(took)
}

impl Site<'_> {
    fn new(world: &mut World, is_larder: bool) -> Result<Site<'_>> {
        let ports = world.nodes_in_order()?;
        let members = ports.iter().filter(|_| world.is_cluster(HOME));
        let ids = members.map(|port| Ok(world.ask(*port, "CLUSTER MYID")?.text()));
        let ids = ids.collect::<Result<_>>()?;
        let password_in_files = world.stage.operator_password();
        Ok(Site { world, is_larder, ports, ids, password_in_files, sentinels: Vec::new() })
    }

    /// Leaves a copy of each folder in which the application has a former password, and a deleted user still exists.
    fn change_users(&mut self) -> Result<()> {
        self.operate("user set 127.0.0.1:@0 shop on >former ~* +@all")?;
        for port in self.ports.clone() {
            let folder = self.world.node(port)?.folder.clone();
            // Paused, so that no file changes during the copy.
            self.world.pause(&[port])?;
            foreign::run(
                Command::new("cp").arg("-R").args([&folder, &folder.with_extension("old")]),
            )?;
            self.world.resume(&[port])?;
        }
        self.operate("user set 127.0.0.1:@0 shop resetpass >basket")?;
        self.operate("user delete 127.0.0.1:@0 leaver")
    }

    fn take(&mut self, step: Step) -> Result<()> {
        let ports = self.ports.clone();
        let ports_of = |nodes: &[usize]| nodes.iter().map(|node| ports[*node]).collect::<Vec<_>>();
        match step {
            Step::Kill(nodes) => self.world.kill(&ports_of(nodes))?,
            Step::Start(nodes) => {
                for port in ports_of(nodes) {
                    self.world.configure(HOME, port, &self.password_in_files)?;
                    self.world.launch(&[port])?;
                }
            }
            Step::Wipe(node) => fs::remove_dir_all(&self.world.node(ports[node])?.folder)?,
            Step::Rewind(node) => {
                self.take(Step::Wipe(node))?;
                let folder = &self.world.node(ports[node])?.folder;
                fs::rename(folder.with_extension("old"), folder)?;
            }
            Step::Move(node) => {
                self.ports[node] = Node::free_ports();
                self.world.node(ports[node])?.port = self.ports[node];
            }
            Step::Join => self.ports.extend(self.world.add_nodes(HOME, 1)?),
            Step::Send(node, line) => {
                let line = self.fill_in(line);
                self.world.eventually("refused", |world| world.ask(ports[node], &line))?;
            }
            Step::Override(node) if self.is_larder => {
                self.world
                    .eventually("does-not-start", |it| it.stage.open(ports[node], Port::Usual))?;
                self.operate(&format!("fix 127.0.0.1:@{node} --accept-loss"))?;
            }
            Step::Override(node) => self.take(Step::Send(node, "CLUSTER FAILOVER TAKEOVER"))?,
            Step::Synced(_) if self.world.is_cluster(HOME) => drop(self.world.heal()?),
            Step::Synced(node) => self.world.eventually("does-not-heal", |world| {
                let info = world.info(ports[node], "replication")?;
                ensure!(info.has("master_link_status", "up"), "its link is down");
                Ok(())
            })?,
            Step::Rotate(node) => self.rotate(node)?,
            Step::Reads(node) => self.await_service(ports[node], &["GET", KEY])?,
            Step::Writes(node) => self.await_service(ports[node], &["SET", KEY, "value"])?,
        }
        Ok(())
    }

    fn rotate(&mut self, node: usize) -> Result<()> {
        self.await_sentinels(&self.fill_in(&format!(":@{node},")))?;
        self.operate(&format!("rotate-password 127.0.0.1:@{node} --new-pass {NEW_PASSWORD}"))?;
        if !self.is_larder {
            self.world.ask(self.ports[node], &format!("CONFIG SET requirepass {NEW_PASSWORD}"))?;
            NEW_PASSWORD.clone_into(&mut self.password_in_files);
        }
        NEW_PASSWORD.clone_into(&mut self.world.stage.state().app_password);
        for sentinel in &self.sentinels {
            sentinel.try_ask(["SENTINEL", "SET", "main", "auth-pass", NEW_PASSWORD])?;
        }
        Ok(())
    }

    fn await_service(&mut self, port: u16, request: &[&str]) -> Result<()> {
        let mut client = self.world.eventually("not-served", |world| {
            let mut client = world.stage.open(port, Port::Usual)?;
            client.try_ask("AUTH shop basket")?;
            client.try_ask(request)?;
            Ok(client)
        })?;
        for login in ["AUTH leaver word", "AUTH shop former"] {
            let reply = match client.try_ask_any(login) {
                Ok(reply) => reply,
                // Sentinel closes all connections when it changes a node's role.
                Err(_) => self.world.stage.open(port, Port::Usual)?.try_ask_any(login)?,
            };
            ensure!(reply.is_error("WRONGPASS"), "{login} gets {reply}");
        }
        Ok(())
    }

    fn start_sentinels(&mut self, program: &str) -> Result<()> {
        let lines = self.fill_in(&format!(
            "sentinel monitor main 127.0.0.1 @0 2\nsentinel auth-pass main {}\n\
             sentinel down-after-milliseconds main 2000\nsentinel failover-timeout main 2000",
            self.password_in_files
        ));
        let setup = Setup::new(program).config(&lines).args(&["--sentinel"]);
        self.sentinels = (0..3).map(|_| setup.try_start()).collect::<Result<_, _>>()?;
        self.await_sentinels("slaves=1,sentinels=3")
    }

    /// Waits until the INFO of every Sentinel has these words.
    fn await_sentinels(&self, words: &str) -> Result<()> {
        self.sentinels.iter().try_for_each(|it| servers::wait_for(it, "INFO sentinel", words))
    }

    /// Runs `larder cluster` on Larder. Valkey has the result in its files.
    fn operate(&mut self, line: &str) -> Result<()> {
        if self.is_larder {
            self.world.tool(&format!("cluster {}", self.fill_in(line)))?;
        }
        Ok(())
    }

    fn fill_in(&self, text: &str) -> String {
        let ports =
            self.ports.iter().enumerate().map(|(at, port)| (format!("@{at}"), port.to_string()));
        let ids = self.ids.iter().enumerate().map(|(at, id)| (format!("#{at}"), id.clone()));
        ports.chain(ids).fold(text.to_owned(), |text, (name, value)| text.replace(&name, &value))
    }
}
